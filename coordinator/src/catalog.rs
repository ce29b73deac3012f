//! The planner's questions, answered by `weir-expr` (types of expressions) and the connector registry (what
//! sources and sinks exist and what they say about themselves). Part of the wiring: it knows both and decides
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::Schema;
use weir_connector_api::Registry;
use weir_connector_api::call::{CalleeFactory, Completion};
use weir_core::error::report;
use weir_core::{OrderItem, Settings, TypedAggregate, TypedExpression, TypedItem, Value};
use weir_expr::Functions;
use weir_graph::call::aggregate::{Abilities, UserAggregate};
use weir_graph::call::{CalleeDescription, provider_of};
use weir_graph::catalog::Role;
use weir_graph::lookup::LookupDescription;
use weir_graph::{Catalog, SinkDescription, SourceDescription};

const NO_USERS_CODE: &str = "this function must be loaded to learn its types, and coordinators and gateways \
                             run no code of users: submit the job with `weir sql` or `weir run`, on a \
                             machine that has the code";

/// The settings of a function.
pub(crate) type Function = BTreeMap<String, Value>;
/// Completes a function in another process. It blocks.
pub(crate) type Import = Box<dyn Fn(&Function) -> Result<Function, String> + Send + Sync>;

/// Answers the planner.
pub struct ConnectorCatalog {
    registry: Registry,
    functions: Functions,
    runs_users_code: bool,
    import: Option<Import>,
}

impl ConnectorCatalog {
    /// Answers with the connectors of `registry` and the built-in functions.
    pub fn new(registry: Registry) -> Self {
        ConnectorCatalog { registry, functions: Functions::default(), runs_users_code: false, import: None }
    }

    /// Sets the functions that expressions may call.
    #[must_use]
    pub fn with_functions(self, functions: Functions) -> Self {
        ConnectorCatalog { functions, ..self }
    }

    /// Lets providers run the code of a function to complete its settings. Only for the user's own process.
    #[must_use]
    pub fn running_users_code(self) -> Self {
        ConnectorCatalog { runs_users_code: true, ..self }
    }

    /// Leaves the functions whose code has to run to another process.
    pub(crate) fn importing_by(self, import: Import) -> Self {
        ConnectorCatalog { import: Some(import), ..self }
    }

    fn provider(&self, kind: &str) -> Result<&Arc<dyn CalleeFactory>, String> {
        let known = &self.registry.callees().0;
        known.get(kind).ok_or_else(|| {
            let kinds: Vec<&str> = known.keys().copied().collect();
            format!("'{kind}' is not a kind of function; known are {}", kinds.join(", "))
        })
    }
}

impl Catalog for ConnectorCatalog {
    fn expression(&self, sql: &str, schema: &Schema) -> Result<TypedExpression, String> {
        let compiled = self.functions.expression(sql, &Arc::new(schema.clone()));
        compiled.map(|expression| expression.typed().clone()).map_err(|error| report(&error))
    }

    fn select_item(&self, sql: &str, schema: &Schema) -> Result<Vec<TypedItem>, String> {
        let items =
            self.functions.select_item(sql, &Arc::new(schema.clone())).map_err(|error| report(&error))?;
        Ok(items.iter().map(|item| item.typed()).collect())
    }

    fn aggregate(&self, sql: &str, schema: &Schema) -> Result<TypedAggregate, String> {
        let call =
            self.functions.aggregate_call(sql, &Arc::new(schema.clone())).map_err(|error| report(&error))?;
        Ok(call.typed())
    }

    fn user_aggregate(&self, sql: &str, schema: &Schema) -> Option<UserAggregate> {
        let call = self.functions.aggregate_call(sql, &Arc::new(schema.clone())).ok()?.user?;
        let added = self.functions.aggregates().get(&call.function);
        let abilities =
            added.map(|of| Abilities { retracts: of.retracts, merges: of.merges, takes_columns: false });
        Some(UserAggregate { function: call.function, is_distinct: call.is_distinct, abilities })
    }

    fn order_item(&self, sql: &str, schema: &Schema) -> Result<OrderItem, String> {
        weir_expr::order_item(sql, &Arc::new(schema.clone())).map_err(|error| report(&error))
    }

    fn check_area(&self, text: &str, radius_m: f64) -> Result<(), String> {
        weir_expr::Area::around(text, radius_m).map(drop)
    }

    fn process_function(
        &self,
        name: &str,
        version: u32,
        config: &Settings<'_>,
    ) -> Result<weir_core::Value, String> {
        let found = self.registry.processes().find(name, version);
        found.map_err(|lacks| format!("the cluster {lacks}"))?.declare(config)
    }

    fn connectors(&self) -> Vec<(&'static str, Role)> {
        let sources = self.registry.source_kinds().into_iter().map(|kind| (kind, Role::Source));
        sources.chain(self.registry.sink_kinds().into_iter().map(|kind| (kind, Role::Sink))).collect()
    }

    fn descriptions(&self) -> weir_connector_spec::Connectors {
        self.registry.connectors().clone()
    }

    fn source(&self, kind: &str, settings: &Settings<'_>) -> Option<SourceDescription> {
        let properties = self.registry.source(kind)?.configure(settings)?.describe();
        Some(SourceDescription {
            schema: properties.schema,
            is_bounded: properties.is_bounded,
            can_project: properties.can_project,
            parallelism_max: properties.parallelism_max,
            takes_store_keys: properties.takes_store_keys,
        })
    }

    fn takes_store_keys(&self, kind: &str, settings: &Settings<'_>) -> bool {
        self.registry.lookups().0.get(kind).is_some_and(|table| table.takes_store_keys(settings))
            || self.registry.callees().0.get(kind).is_some_and(|callee| callee.takes_store_keys(settings))
    }

    fn callee(&self, kind: &str, settings: &Settings<'_>, given: &Schema) -> Option<CalleeDescription> {
        let factory = self.provider(kind).map_err(|reason| settings.problem("kind", reason)).ok()?;
        let properties = factory.describe(settings, given)?;
        Some(CalleeDescription {
            arguments: properties.arguments,
            results: properties.results,
            is_table: properties.is_table,
            is_deterministic: properties.is_deterministic,
        })
    }

    fn complete_callee(
        &self,
        function: &BTreeMap<String, Value>,
        config: &BTreeMap<String, Value>,
    ) -> Result<Completion, String> {
        let factory = self.provider(provider_of(function))?;
        let import = self.import.as_ref().filter(|_| factory.runs_users_code(function));
        let imported = import.map(|import| import(function)).transpose()?;
        let function = imported.as_ref().unwrap_or(function);
        if !self.runs_users_code && factory.runs_users_code(function) {
            return Err(NO_USERS_CODE.to_owned());
        }
        factory.complete(function, config).map_err(|error| format!("{} [{}]", report(&error), error.code))
    }

    fn lookup_table(&self, kind: &str, settings: &Settings<'_>, key: &[String]) -> Option<LookupDescription> {
        let known = &self.registry.lookups().0;
        let Some(factory) = known.get(kind) else {
            let kinds: Vec<&str> = known.keys().copied().collect();
            let reason = format!("'{kind}' is not a kind of table; known are {}", kinds.join(", "));
            settings.problem_near("kind", reason, weir_core::settings::nearest(kind, kinds));
            return None;
        };
        let properties = factory.describe(settings, key)?;
        Some(LookupDescription { schema: properties.schema, is_constant: properties.is_constant })
    }

    fn sink(&self, kind: &str, settings: &Settings<'_>, input: &Schema) -> Option<SinkDescription> {
        let properties = self.registry.sink(kind)?.configure(settings)?.describe(settings, input)?;
        Some(SinkDescription {
            parallelism_max: properties.parallelism_max,
            takes: properties.takes,
            takes_store_keys: properties.takes_store_keys,
            partition_by: properties.partition_by,
            refuses_deletions: properties.refuses_deletions,
        })
    }
}
