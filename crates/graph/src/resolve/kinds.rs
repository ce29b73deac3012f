//! The output schema of each kind of operator, and what it reads of its input.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_core::batch::{
    CHANGE_COLUMN, EVENT_TIME_KEY, change_field, event_time_index, event_time_type, is_changing,
    with_event_time,
};
use weir_core::key_hash::is_key_type;
use weir_core::{Changes, Settings, TypedAggregate};

use self::aggregate::Span;
use super::{JobOptions, ResolvedInput, ResolvedOperator, deletions, no_column};
use crate::catalog::Catalog;
use crate::correction::{AppendOnly, Results};
use crate::descriptor::{FlatMap, OperatorKind, Project, WatermarkStrategy, WindowAggregate, WindowTopN};
use crate::reconcile::Reconcile;
use crate::window_schema::{self, WINDOW_END, WINDOW_START, WINDOW_TIME};
use crate::{changes, row_schema};

mod aggregate;
mod call;
mod geofence;
mod join;
mod lookup;
mod over;
mod pattern;
mod process;
mod quality;
mod rules;
mod time;
mod updating;

/// The context in which one operator is resolved. Problems are recorded in `settings`.
pub(super) struct Context<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) options: &'a JobOptions,
    pub(super) settings: &'a Settings<'a>,
    pub(super) inputs: &'a [ResolvedInput],
    /// The operators that are resolved already.
    pub(super) upstream: &'a [ResolvedOperator],
}

/// The schema and properties of one operator.
pub(super) struct TypedOperator {
    pub(super) output: SchemaRef,
    /// Only for windows whose functions are all built in.
    pub(super) aggregates: Option<Vec<TypedAggregate>>,
    pub(super) reads: Option<BTreeSet<String>>,
    pub(super) parallelism_max: Option<u32>,
    pub(super) can_project: bool,
    /// Only for sinks.
    pub(super) partition_by: Option<Vec<String>>,
    /// Only for sinks: operators to insert before it.
    pub(super) inserted_before: Vec<OperatorKind>,
    /// Only for sources and sinks.
    pub(super) takes_store_keys: bool,
}

impl TypedOperator {
    fn new(output: SchemaRef) -> Self {
        TypedOperator {
            output,
            aggregates: None,
            reads: None,
            parallelism_max: None,
            can_project: false,
            partition_by: None,
            inserted_before: Vec::new(),
            takes_store_keys: false,
        }
    }

    fn reading(mut self, columns: impl IntoIterator<Item = String>) -> Self {
        self.reads = Some(columns.into_iter().collect());
        self
    }
}

/// Types one operator; `None` when its output cannot be known (problems say why).
pub(super) fn resolve(kind: &OperatorKind, kind_name: &str, context: &Context<'_>) -> Option<TypedOperator> {
    match kind {
        OperatorKind::Source => context.source(kind_name),
        OperatorKind::Sink => context.sink(kind_name),
        OperatorKind::Filter(filter) => {
            let columns =
                context.expression("predicate", &filter.predicate, Some(&DataType::Boolean))?.columns;
            Some(TypedOperator::new(context.schema().clone()).reading(columns))
        }
        OperatorKind::Project(project) => context.project(project),
        OperatorKind::FlatMap(flat_map) => context.flat_map(flat_map),
        OperatorKind::Union => context.union(),
        OperatorKind::KeyBy(key_by) => {
            context.keys("key", &key_by.key, 0)?;
            let changes = changes::of_key_by(&context.changes(), &key_by.key);
            Some(TypedOperator::new(changes.annotate(context.schema())).reading(key_by.key.iter().cloned()))
        }
        OperatorKind::Watermark(strategy) => context.watermark(strategy),
        OperatorKind::Time(time) => context.time(time),
        OperatorKind::ChangeTime(time) => context.change_time(time),
        OperatorKind::Window(window) => context.window(window),
        OperatorKind::WindowJoin(join) => context.window_join(join),
        OperatorKind::Join(join) => context.join(join),
        OperatorKind::Lookup(lookup) => context.lookup(lookup),
        OperatorKind::Call(call) => context.call(call),
        OperatorKind::WindowTopN(top) => context.window_top_n(top),
        OperatorKind::LastByKey(last) => {
            context.keys("key", &last.key, 0)?;
            for item in &last.order_by {
                context.order_item("order_by", item)?;
            }
            let schema = row_schema::last_by_key(context.schema());
            context.known(schema.map(|schema| changes::of_last_by_key(last).annotate(&schema)))
        }
        OperatorKind::GroupAggregate(group) => context.group_aggregate(group),
        OperatorKind::TopN(top) => context.top_n("partition", top),
        OperatorKind::UpsertByKey(upsert) => context.top_n("key", &upsert.as_top_n()),
        OperatorKind::FinalRows(last) => context.final_rows(last),
        OperatorKind::AppendOnly(append) => context.append_only(append),
        OperatorKind::FirstByKey(first) => {
            context.keys("key", &first.key, 0)?;
            context.known(row_schema::first_by_key(context.schema()))
        }
        OperatorKind::Absence(absence) => {
            context.keys("key", &absence.key, 0)?;
            context.known(row_schema::absence(context.schema(), absence))
        }
        OperatorKind::Rules(rules) => context.rules(rules),
        OperatorKind::Geofence(geofence) => context.geofence(geofence),
        OperatorKind::Over(over) => context.over(over),
        OperatorKind::Pattern(pattern) => context.pattern(pattern),
        OperatorKind::Process(process) => context.process(process),
        OperatorKind::PythonProcess(stage) => context.python_process(stage),
        OperatorKind::Quality(quality) => context.quality(quality),
        OperatorKind::Reconcile(reconcile) => context.reconcile(reconcile),
        // The planner inserts them with their schemas.
        OperatorKind::Changelog(_)
        | OperatorKind::LastRows(_)
        | OperatorKind::NewestRows(_)
        | OperatorKind::KeptIds(_)
        | OperatorKind::RulesSample
        | OperatorKind::RulesCheck(_)
        | OperatorKind::FencesCheck(_)
        | OperatorKind::QualityResults(_) => None,
    }
}

impl Context<'_> {
    fn schema(&self) -> &SchemaRef {
        &self.inputs[0].schema
    }

    fn changes(&self) -> Changes {
        Changes::of(self.schema())
    }

    fn known(&self, schema: Result<SchemaRef, String>) -> Option<TypedOperator> {
        match schema {
            Ok(schema) => Some(TypedOperator::new(schema)),
            // A stream that updates its rows was already rejected, with a better message.
            Err(_) if self.inputs.iter().any(|input| is_changing(&input.schema)) => None,
            Err(reason) => {
                self.settings.problem("", reason);
                None
            }
        }
    }

    /// Records an error as a problem of `field`.
    fn check<T>(&self, field: &str, result: Result<T, String>) -> Option<T> {
        result.map_err(|reason| self.settings.problem(field, reason)).ok()
    }

    fn expression(
        &self,
        field: &str,
        sql: &str,
        wanted: Option<&DataType>,
    ) -> Option<weir_core::TypedExpression> {
        let typed = self.check(field, self.catalog.expression(sql, self.schema()))?;
        match wanted {
            Some(wanted) if *wanted != typed.data_type => {
                self.settings.problem(field, format!("must be {wanted}, but '{sql}' is {}", typed.data_type));
                None
            }
            _ => Some(typed),
        }
    }

    fn order_item(&self, field: &str, sql: &str) -> Option<weir_core::OrderItem> {
        self.check(field, self.catalog.order_item(sql, self.schema()))
    }

    /// The fields of key columns; all wrong names are reported.
    fn keys(&self, field: &str, names: &[String], input: usize) -> Option<Vec<Field>> {
        let schema = &self.inputs[input].schema;
        let mut fields = Vec::new();
        for name in names {
            match schema.field_with_name(name) {
                Ok(column) if !is_key_type(column.data_type()) => {
                    let reason = format!(
                        "'{name}' is {} and cannot be a key",
                        weir_core::data_type::name(column.data_type())
                    );
                    self.settings.problem(field, reason);
                }
                Ok(_) if fields.iter().any(|f: &Field| f.name() == name) => {
                    self.settings.problem(field, format!("'{name}' is named twice"));
                }
                Ok(column) => fields.push(column.clone()),
                Err(_) => {
                    let (reason, near) = no_column(schema, name);
                    self.settings.problem_near(field, reason, near);
                }
            }
        }
        (fields.len() == names.len()).then_some(fields)
    }

    /// A source that has met a problem, such as a wrong schema, may not have come to read its other settings.
    /// They are not unknown for that.
    fn allow_declared_settings(&self, kind_name: &str) {
        let Some((connector, kind)) = self.catalog.descriptions().of_kind(kind_name) else { return };
        let groups = connector.formats.iter().map(|format| format.read).chain([kind.settings]);
        groups.flatten().copied().flatten().for_each(|setting| self.settings.allow(setting.name));
    }

    fn source(&self, kind_name: &str) -> Option<TypedOperator> {
        let Some(source) = self.catalog.source(kind_name, self.settings) else {
            self.allow_declared_settings(kind_name);
            return None;
        };
        let mut typed = TypedOperator::new(source.schema);
        typed.parallelism_max = source.parallelism_max;
        typed.can_project = source.can_project;
        typed.takes_store_keys = source.takes_store_keys;
        Some(typed)
    }

    fn sink(&self, kind_name: &str) -> Option<TypedOperator> {
        let sink = self.catalog.sink(kind_name, self.settings, self.schema())?;
        let mut typed = TypedOperator::new(self.schema().clone());
        let may_delete = deletions::may_delete(self.upstream, self.inputs[0].from);
        match changes::inserted_before_sink(&sink.takes, &self.changes(), may_delete) {
            // Corrections are in their final form, and only they may restore state.
            _ if matches!(self.upstream[self.inputs[0].from].kind, OperatorKind::Reconcile(_)) => {}
            Ok(inserted) => typed.inserted_before = inserted,
            Err(reason) => self.settings.problem("inputs", reason),
        }
        // Without checkpoints, sinks get other defaults at submission, which a client's plan lacks.
        if let Some(reason) = sink.refuses_deletions.filter(|_| self.options.checkpoints.interval.is_some())
            && let Some(operator) = deletions::deleter(self, sink.partition_by.clone().unwrap_or_default())
        {
            let reason = format!("changes from '{}' may delete a key here, and {reason}", operator.uid);
            self.settings.problem("inputs", reason);
        }
        typed.parallelism_max = sink.parallelism_max;
        typed.partition_by = sink.partition_by;
        typed.takes_store_keys = sink.takes_store_keys;
        Some(typed)
    }

    fn reconcile(&self, reconcile: &Reconcile) -> Option<TypedOperator> {
        if !self.inputs.is_empty() {
            self.keys("key", &reconcile.key, 0)?;
        }
        let output = reconcile.output().ok_or_else(|| "is missing: expected those of the sink".to_owned());
        self.check("columns", output).map(TypedOperator::new)
    }

    fn project(&self, project: &Project) -> Option<TypedOperator> {
        let schema = self.schema();
        let event_time = event_time_index(schema).map(|index| schema.field(index).name().clone());
        let changes = changes::of_project(&self.changes(), &project.columns);
        // A deletion only has its key columns. What is computed from other columns is null.
        let may_lack = |sql: &str, columns: &[String]| {
            matches!(changes, Changes::Upsert { .. })
                && !columns.iter().any(|column| changes::passed_on(sql, column).is_some())
        };
        let mut fields: Vec<Field> = Vec::new();
        let (mut names, mut names_twice) = (BTreeSet::new(), BTreeSet::new());
        let mut reads = BTreeSet::new();
        let mut new_event_time = None;
        let mut is_complete = true;
        for sql in &project.columns {
            let Some(items) = self.check("columns", self.catalog.select_item(sql, schema)) else {
                is_complete = false;
                continue;
            };
            for item in items.into_iter().filter(|item| item.name != CHANGE_COLUMN) {
                if !names.insert(item.name.clone()) {
                    names_twice.insert(item.name);
                    continue;
                }
                if event_time.as_deref().and_then(|column| changes::passed_on(sql, column)).as_ref()
                    == Some(&item.name)
                {
                    new_event_time = Some(item.name.clone());
                }
                let is_nullable = item.expression.nullable || may_lack(sql, &item.expression.columns);
                reads.extend(item.expression.columns);
                fields.push(Field::new(item.name, item.expression.data_type, is_nullable));
            }
        }
        for name in names_twice {
            self.settings.problem("columns", format!("two columns are named '{name}'"));
        }
        if is_changing(schema) {
            fields.push(change_field());
            reads.insert(CHANGE_COLUMN.to_owned());
        }
        let output = changes.annotate(&with_event_time(&Schema::new(fields), new_event_time.as_deref()));
        is_complete.then(|| TypedOperator::new(output).reading(reads))
    }

    fn flat_map(&self, flat_map: &FlatMap) -> Option<TypedOperator> {
        let schema = self.schema();
        let Ok(index) = schema.index_of(&flat_map.array) else {
            let (reason, near) = no_column(schema, &flat_map.array);
            self.settings.problem_near("array", reason, near);
            return None;
        };
        let DataType::List(item) = schema.field(index).data_type() else {
            let found = weir_core::data_type::name(schema.field(index).data_type());
            self.settings.problem("array", format!("'{}' is {found}, not an array", flat_map.array));
            return None;
        };
        let mut fields: Vec<Field> = schema.fields().iter().map(|field| field.as_ref().clone()).collect();
        fields[index] = Field::new(&flat_map.name, item.data_type().clone(), true);
        if fields.iter().filter(|field| *field.name() == flat_map.name).count() > 1 {
            self.settings.problem("as", format!("there is a column '{}' already", flat_map.name));
        }
        // The elements of one row share its key, so no key is left: as if several streams came together.
        let changes = changes::of_union([&self.changes()]);
        Some(TypedOperator::new(
            changes.annotate(&Schema::new_with_metadata(fields, schema.metadata().clone())),
        ))
    }

    fn union(&self) -> Option<TypedOperator> {
        fn visible(schema: &Schema) -> impl Iterator<Item = &Arc<Field>> {
            schema.fields().iter().filter(|field| field.name() != CHANGE_COLUMN)
        }
        let first = self.schema();
        let mut fields: Vec<Field> = visible(first).map(|field| field.as_ref().clone()).collect();
        for (number, input) in self.inputs.iter().enumerate().skip(1) {
            let columns = |schema: &Schema| -> Vec<String> {
                let name = |field: &Arc<Field>| {
                    format!("{} {}", field.name(), weir_core::data_type::name(field.data_type()))
                };
                visible(schema).map(name).collect()
            };
            let (own, other) = (columns(first), columns(&input.schema));
            if own != other {
                let reason = format!(
                    "input {number} has columns ({}), input 0 has ({}); they must be the same",
                    other.join(", "),
                    own.join(", ")
                );
                self.settings.problem("inputs", reason);
                return None;
            }
            if first.metadata().get(EVENT_TIME_KEY) != input.schema.metadata().get(EVENT_TIME_KEY) {
                let reason = format!("input {number} and input 0 do not have the same event-time column");
                self.settings.problem("inputs", reason);
                return None;
            }
            for (field, other) in fields.iter_mut().zip(visible(&input.schema)) {
                field.set_nullable(field.is_nullable() || other.is_nullable());
            }
        }
        let inputs: Vec<Changes> = self.inputs.iter().map(|input| Changes::of(&input.schema)).collect();
        let changes = changes::of_union(&inputs);
        fields.extend((changes != Changes::Append).then(change_field));
        Some(TypedOperator::new(
            changes.annotate(&Schema::new_with_metadata(fields, first.metadata().clone())),
        ))
    }

    fn watermark(&self, strategy: &WatermarkStrategy) -> Option<TypedOperator> {
        let schema = self.schema();
        let (data_type, mut columns) = match &strategy.time {
            Some(sql) => {
                let typed = self.expression("time", sql, None)?;
                (typed.data_type, typed.columns)
            }
            None => match schema.field_with_name(&strategy.column) {
                Ok(field) => (field.data_type().clone(), vec![strategy.column.clone()]),
                Err(_) => {
                    let (reason, near) = no_column(schema, &strategy.column);
                    self.settings.problem_near("column", reason, near);
                    return None;
                }
            },
        };
        if !matches!(data_type, DataType::Timestamp(_, _)) {
            let found = weir_core::data_type::name(&data_type);
            let cure = "give a timestamp in 'time', like from_epoch_millis(event_time_ms)";
            self.settings.problem("time", format!("event time must be a timestamp, not {found}; {cure}"));
            return None;
        }
        let field = Field::new(&strategy.column, event_time_type(), false);
        let mut fields: Vec<Field> = schema.fields().iter().map(|field| field.as_ref().clone()).collect();
        match fields.iter_mut().find(|field| *field.name() == strategy.column) {
            Some(existing) => *existing = field,
            None => fields.push(field),
        }
        let output = with_event_time(&Schema::new(fields), Some(&strategy.column));
        if let Some(sql) = &strategy.progress {
            let typed = self.check("progress", self.catalog.expression(sql, &output))?;
            if !matches!(typed.data_type, DataType::Timestamp(_, _)) {
                let found = weir_core::data_type::name(&typed.data_type);
                self.settings.problem("progress", format!("must be a timestamp, but '{sql}' is {found}"));
            }
            columns.extend(typed.columns.into_iter().filter(|name| *name != strategy.column));
        }
        if let Some(name) = &strategy.arrival_time {
            match schema.field_with_name(name).map(Field::data_type) {
                Ok(DataType::Timestamp(_, _) | DataType::Int64) => columns.push(name.clone()),
                Ok(other) => {
                    let found = weir_core::data_type::name(other);
                    let reason = format!("must be a timestamp or a BIGINT of milliseconds, not {found}");
                    self.settings.problem("arrival_time", reason);
                }
                Err(_) => {
                    let (reason, near) = no_column(schema, name);
                    self.settings.problem_near("arrival_time", reason, near);
                }
            }
        }
        Some(TypedOperator::new(self.changes().annotate(&output)).reading(columns))
    }

    fn window(&self, window: &WindowAggregate) -> Option<TypedOperator> {
        let schema = self.schema();
        let keys = self.keys("key", &window.key, 0);
        let (mut aggregates, mut has_users) = (Vec::new(), false);
        for sql in &window.aggregates {
            has_users |= self.check_user_aggregate("aggregates", sql, Span::Windows(window.window));
            aggregates.extend(self.check("aggregates", self.catalog.aggregate(sql, schema)));
        }
        let keys = keys.filter(|_| aggregates.len() == window.aggregates.len())?;
        if keys.is_empty() && aggregates.is_empty() {
            self.settings.problem("aggregates", "a window without key needs at least one aggregate");
        }
        let mut names: BTreeSet<&str> = [WINDOW_START, WINDOW_END, WINDOW_TIME].into();
        let own =
            keys.iter().map(|key| key.name().as_str()).chain(aggregates.iter().map(|a| a.name.as_str()));
        for name in own {
            if !names.insert(name) {
                self.settings.problem("aggregates", format!("two columns of the result are named '{name}'"));
            }
        }
        let mut reads: BTreeSet<String> = window.key.iter().cloned().collect();
        for aggregate in &aggregates {
            let parts = aggregate.argument.iter().chain(&aggregate.filter);
            reads.extend(parts.flat_map(|expression| expression.columns.iter().cloned()));
        }
        reads.extend(event_time_index(schema).map(|index| schema.field(index).name().clone()));
        let output = window_schema::output_schema(&keys, &aggregates, window.allowed_lateness);
        let mut typed = TypedOperator::new(changes::of_window(window).annotate(&output));
        typed.aggregates = (!has_users).then_some(aggregates);
        Some(typed.reading(reads))
    }

    fn append_only(&self, append: &AppendOnly) -> Option<TypedOperator> {
        self.keys("key", &append.key, 0)?;
        Some(TypedOperator::new(match append.results {
            // A result that only late rows bring about appears behind the watermark.
            Results::First => with_event_time(self.schema(), None),
            Results::Final => Arc::clone(self.schema()),
        }))
    }

    fn window_columns(&self, schema: &Schema) {
        for name in [WINDOW_START, WINDOW_END] {
            if schema.field_with_name(name).ok().map(Field::data_type) != Some(&event_time_type()) {
                let reason = format!("needs results of a window: there is no column '{name}'");
                self.settings.problem("inputs", reason);
            }
        }
    }

    fn window_top_n(&self, top: &WindowTopN) -> Option<TypedOperator> {
        self.window_columns(self.schema());
        self.keys("partition", &top.partition, 0)?;
        for item in &top.order_by {
            self.order_item("order_by", item)?;
        }
        self.known(row_schema::top_n(self.schema(), top.rank_column.as_deref()))
    }
}
