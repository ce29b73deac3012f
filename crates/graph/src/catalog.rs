//! What the planner has to know from outside: types of expressions, and which connectors exist. The
//! coordinator implements it with `weir-expr` and the connector registry, tests with small fakes.

use std::collections::BTreeMap;

use arrow_schema::{Schema, SchemaRef};
use weir_connector_spec::Connectors;
use weir_connector_spec::call::Completion;
use weir_core::{OrderItem, Settings, SinkInput, TypedAggregate, TypedExpression, TypedItem, Value};

use crate::call::aggregate::UserAggregate;
use crate::call::{CalleeDescription, provider_of};
use crate::lookup::LookupDescription;

/// What a connector says about a source with given settings.
#[derive(Clone, Debug)]
pub struct SourceDescription {
    /// Schema of its rows.
    pub schema: SchemaRef,
    /// Whether it ends by itself.
    pub is_bounded: bool,
    /// Whether it can leave out columns that nothing reads, without missing an error.
    pub can_project: bool,
    /// The most subtasks it can use, if limited.
    pub parallelism_max: Option<u32>,
    /// Whether the job's object store keys (`s3.*`) are its defaults.
    pub takes_store_keys: bool,
}

/// What a connector says about a sink with given settings and input.
#[derive(Clone, Debug, Default)]
pub struct SinkDescription {
    /// The most subtasks it can run with, if limited (1 for a single output file).
    pub parallelism_max: Option<u32>,
    /// Which changes it accepts.
    pub takes: SinkInput,
    /// Whether the job's object store keys (`s3.*`) are its defaults.
    pub takes_store_keys: bool,
    /// Columns whose equal values must reach the same subtask, if it matters.
    pub partition_by: Option<Vec<String>>,
    /// Why no value of these columns may be deleted in a job with checkpoints, and what to set.
    pub refuses_deletions: Option<String>,
}

/// Whether an operator kind begins or ends a graph.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Produces rows.
    Source,
    /// Writes rows to the outside.
    Sink,
}

/// Answers the planner's questions. Errors are sentences for the user.
pub trait Catalog {
    /// Types one SQL expression over the columns of `schema`.
    fn expression(&self, sql: &str, schema: &Schema) -> Result<TypedExpression, String>;

    /// Types one item of a select list: `*`, `column`, `expression AS name`. `*` returns several.
    fn select_item(&self, sql: &str, schema: &Schema) -> Result<Vec<TypedItem>, String>;

    /// Types one aggregate call: `count(*) AS reports`, `sum(x) FILTER (WHERE y > 0) AS total`.
    fn aggregate(&self, sql: &str, schema: &Schema) -> Result<TypedAggregate, String>;

    /// The function of an aggregate call, if it is a user's. Such a call is typed as a `collect`.
    fn user_aggregate(&self, _sql: &str, _schema: &Schema) -> Option<UserAggregate> {
        None
    }

    /// Reads one ordering: `column`, `column ASC`, `column DESC NULLS FIRST`.
    fn order_item(&self, sql: &str, schema: &Schema) -> Result<OrderItem, String>;

    /// Checks a shape in WKT or GeoJSON, and that it covers something with this radius.
    fn check_area(&self, _text: &str, _radius_m: f64) -> Result<(), String> {
        Ok(())
    }

    /// What a process function declares with this configuration, whose problems it records in `config`.
    fn process_function(
        &self,
        name: &str,
        _version: u32,
        _config: &Settings<'_>,
    ) -> Result<weir_core::Value, String> {
        Err(format!("there is no process function '{name}'"))
    }

    /// The connector kinds that exist.
    fn connectors(&self) -> Vec<(&'static str, Role)>;

    /// The descriptions of the connectors, which SQL needs for its tables.
    fn descriptions(&self) -> Connectors {
        Connectors::default()
    }

    /// Describes a source; `None` after recording problems in `settings`. The caller finishes `settings`.
    fn source(&self, kind: &str, settings: &Settings<'_>) -> Option<SourceDescription>;

    /// Whether the job's object store keys (`s3.*`) are the defaults of a lookup table or function.
    fn takes_store_keys(&self, _kind: &str, _settings: &Settings<'_>) -> bool {
        false
    }

    /// Describes a sink; `None` after recording problems in `settings`. The caller finishes `settings`.
    fn sink(&self, kind: &str, settings: &Settings<'_>, input: &Schema) -> Option<SinkDescription>;

    /// Describes a table in which rows are looked up by the columns `key`; `None` after recording problems in
    /// `settings`. The caller finishes `settings`.
    fn lookup_table(
        &self,
        kind: &str,
        settings: &Settings<'_>,
        _key: &[String],
    ) -> Option<LookupDescription> {
        settings.problem("kind", format!("'{kind}' is not a kind of table"));
        None
    }

    /// Describes a function that gets the arguments `given`; `None` after recording problems in `settings`.
    /// The caller finishes `settings`.
    fn callee(&self, kind: &str, settings: &Settings<'_>, _given: &Schema) -> Option<CalleeDescription> {
        settings.problem("kind", format!("'{kind}' is not a kind of function"));
        None
    }

    /// Has the provider of a function complete its settings. `config` is the job's. Unlike the other
    /// questions, this one may block and look at the outside, so planning never asks it.
    fn complete_callee(
        &self,
        function: &BTreeMap<String, Value>,
        _config: &BTreeMap<String, Value>,
    ) -> Result<Completion, String> {
        Err(format!("'{}' is not a kind of function", provider_of(function)))
    }
}
