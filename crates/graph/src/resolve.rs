//! Schemas and types: walks a job from its sources to its sinks, types every expression, checks every column,
//! and removes columns from sources that nothing reads. This is the second step of planning, after
//! [`crate::topology`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_schema::{Schema, SchemaRef};
use weir_core::batch::event_time_index;
use weir_core::key_group::KEY_GROUP_COUNT_DEFAULT;
use weir_core::settings::nearest;
use weir_core::{Changes, OutputTag, Problem, Settings, TypedAggregate, Value};

use self::corrections::CorrectedStream;
use crate::catalog::Catalog;
use crate::changes;
use crate::config::JobOptions;
use crate::descriptor::{CHANGELOG, LAST_ROWS, NEWEST_ROWS, NewestRows, OperatorKind, QUALITY_RESULTS};
use crate::limits::STREAM_COLUMNS_MAX;
use crate::quality::results_schema;
use crate::row_schema::SILENT_UNTIL;
use crate::submitted::{SubmittedJob, SubmittedOperator};
use crate::topology::{Topology, takes_all_dead_letters};

mod broadcast;
mod corrections;
mod deletions;
mod kinds;
mod prune;
mod push;
mod rules;
mod window_keys;

/// A job with all schemas known. Operators come after the ones they read from.
#[derive(Debug)]
pub struct StreamGraph {
    /// The operators.
    pub operators: Vec<ResolvedOperator>,
}

/// One operator with schemas.
#[derive(Debug)]
pub struct ResolvedOperator {
    /// The user's name.
    pub uid: String,
    /// Kind as submitted.
    pub kind_name: String,
    /// Kind with its settings.
    pub kind: OperatorKind,
    /// Settings as submitted.
    pub settings: BTreeMap<String, Value>,
    /// Subtasks.
    pub parallelism: u32,
    /// Its inputs.
    pub inputs: Vec<ResolvedInput>,
    /// Schema of its main output; a sink's is its input's.
    pub output: SchemaRef,
    /// Aggregate calls of a window.
    pub aggregates: Option<Vec<TypedAggregate>>,
    /// Columns of its input (by input) that its own expressions read; `None` when it reads all.
    pub reads: Option<BTreeSet<String>>,
    /// Columns a source is to produce, when it may leave some out.
    pub projection: Option<Vec<String>>,
    /// Whether the source can leave columns out.
    pub can_project: bool,
    /// Columns by which the input of a sink must be partitioned, when it matters.
    pub partition_by: Option<Vec<String>>,
}

impl ResolvedOperator {
    /// Whether the planner has inserted it. Users cannot choose uids with a `~`.
    fn is_inserted(&self) -> bool {
        self.uid.contains('~')
    }
}

/// One input with its schema.
#[derive(Clone, Debug)]
pub struct ResolvedInput {
    /// Index of the operator it comes from.
    pub from: usize,
    /// Which of its outputs.
    pub output: OutputTag,
    /// Further operators whose dead letters come by this input.
    pub also: Vec<usize>,
    /// Schema of the rows.
    pub schema: SchemaRef,
}

/// Resolves a job whose topology is known. `None` when something is missing.
///
/// Operators after a problem are skipped because their schemas are unknown. All others are checked, so that a
/// user sees every problem that can be known.
pub fn resolve(
    job: &SubmittedJob,
    topology: &Topology,
    options: &JobOptions,
    catalog: &dyn Catalog,
    problems: &mut Vec<Problem>,
) -> Option<StreamGraph> {
    let (projections, take_upserts) = (BTreeMap::new(), BTreeSet::new());
    let mut resolver = Resolver { job, topology, options, catalog, projections, take_upserts };
    let graph = resolver.walk(problems)?;
    if !problems.is_empty() {
        return None;
    }
    resolver.take_upserts = window_keys::projects(&graph, catalog);
    let graph = if resolver.take_upserts.is_empty() { graph } else { resolver.walk(problems)? };
    resolver.projections = prune::projections(&graph);
    let graph = if resolver.projections.is_empty() { graph } else { resolver.walk(problems)? };
    let widths = graph.operators.iter().map(|operator| (&operator.uid, operator.output.fields().len()));
    problems.extend(widths.filter(|(_, width)| *width > STREAM_COLUMNS_MAX).map(too_wide));
    problems.is_empty().then_some(graph)
}

fn too_wide((uid, width): (&String, usize)) -> Problem {
    let reason = format!("its rows have {width} columns; at most {STREAM_COLUMNS_MAX}");
    Problem { operator: uid.clone(), field: String::new(), reason, nearest: None }
}

struct Resolver<'a> {
    job: &'a SubmittedJob,
    topology: &'a Topology,
    options: &'a JobOptions,
    catalog: &'a dyn Catalog,
    /// Columns to produce, by position in topological order.
    projections: BTreeMap<usize, Vec<String>>,
    /// The uids of the projects that take upserts although they keep no key of them.
    take_upserts: BTreeSet<String>,
}

impl Resolver<'_> {
    fn walk(&self, problems: &mut Vec<Problem>) -> Option<StreamGraph> {
        // Index in `operators` by submitted index; absent for operators that could not be resolved.
        let mut positions: BTreeMap<usize, usize> = BTreeMap::new();
        let mut operators: Vec<ResolvedOperator> = Vec::new();
        for &index in &self.topology.order {
            let node = &self.topology.nodes[index];
            let inputs: Option<Vec<ResolvedInput>> = node
                .inputs
                .iter()
                .map(|input| {
                    let from = *positions.get(&input.from)?;
                    let schema = crate::plan::output_schema(&operators[from], input.output);
                    let also = node.also.iter().map(|also| positions.get(also).copied());
                    let mut also: Vec<usize> = also.collect::<Option<_>>()?;
                    if takes_all_dead_letters(&self.job.operators[index]) {
                        // Everything before it in the topological order, also what the planner has inserted.
                        also.extend((0..operators.len()).filter(|at| operators[*at].is_inserted()));
                    }
                    Some(ResolvedInput { from, output: input.output, also, schema })
                })
                .collect();
            let (Some(kind), Some(mut inputs), true) = (&node.kind, inputs, node.is_connected) else {
                continue;
            };
            let submitted = &self.job.operators[index];
            let corrected = self.fit_inputs(&mut operators, submitted, kind, &mut inputs);
            rules::insert_check(&mut operators, (submitted, kind), &mut inputs, problems);
            let resolved_operator =
                self.operator(operators.len(), submitted, (kind, inputs, &operators), problems);
            if let Some((mut resolved, inserted_before)) = resolved_operator {
                for inserted in inserted_before {
                    let input = resolved.inputs[0].clone();
                    resolved.inputs[0] =
                        self.insert_between(&mut operators, input, inserted, Some(&resolved));
                    resolved.output = Arc::clone(&resolved.inputs[0].schema);
                    if operators.last().is_some_and(|last| last.kind_name == NEWEST_ROWS) {
                        // The sink asks it for rows, so both run in one task.
                        resolved.parallelism = resolved.parallelism.min(self.options.key_group_count);
                    }
                }
                problems.extend(push::complete(&mut resolved, &mut operators).err());
                rules::choose_switch(&mut resolved, self.options);
                rules::choose_wait(&mut resolved, &operators, self.catalog);
                problems.extend(corrections::complete(&mut resolved, corrected, &operators).err());
                if matches!(kind, OperatorKind::AppendOnly(_)) {
                    // It has got its key only now.
                    resolved.parallelism = resolved.parallelism.min(self.options.key_group_count);
                }
                broadcast::insert_sender(&mut operators, &mut resolved);
                positions.insert(index, operators.len());
                operators.push(resolved);
            }
        }
        (positions.len() == self.job.operators.len()).then_some(StreamGraph { operators })
    }

    /// Inserts the operators that give the inputs the form that their reader takes. If the first input is a
    /// corrected stream for a step that takes one, returns it, and leaves its columns in its place.
    fn fit_inputs(
        &self,
        operators: &mut Vec<ResolvedOperator>,
        submitted: &SubmittedOperator,
        kind: &OperatorKind,
        inputs: &mut [ResolvedInput],
    ) -> Option<(ResolvedInput, CorrectedStream)> {
        for input in inputs.iter_mut() {
            push::drop_repeated(operators, input);
            if input.output == OutputTag::Counts {
                *input = insert_results(operators, input);
            }
            if let Ok(Some(inserted)) = changes::inserted_before(kind, &Changes::of(&input.schema))
                && !self.take_upserts.contains(&submitted.uid)
            {
                *input = self.insert_between(operators, input.clone(), inserted, None);
            }
        }
        let first = inputs.first_mut().filter(|_| corrections::takes_corrections(kind))?;
        let stream = corrections::of_input(operators, first)?;
        if let Changes::Upsert { keys, .. } = Changes::of(&first.schema) {
            *first = self.insert_between(operators, first.clone(), changes::changelog(&keys).ok()?, None);
            corrections::bound_changelog(&mut operators[first.from], &stream);
        }
        let appending = corrections::as_appending(first);
        Some((std::mem::replace(first, appending), stream))
    }

    /// Inserts an operator between an input and its reader and returns the reader's new input.
    ///
    /// A `changelog` operator is shared by all that need full changes of the same stream. The others belong
    /// to one sink.
    fn insert_between(
        &self,
        operators: &mut Vec<ResolvedOperator>,
        input: ResolvedInput,
        inserted: OperatorKind,
        sink: Option<&ResolvedOperator>,
    ) -> ResolvedInput {
        let (kind_name, owner) = match (&inserted, sink) {
            (OperatorKind::LastRows(_), Some(sink)) => (LAST_ROWS, sink),
            (OperatorKind::NewestRows(_), Some(sink)) => (NEWEST_ROWS, sink),
            (OperatorKind::UpsertByKey(_), Some(sink)) => ("upsert_by_key", sink),
            _ => (CHANGELOG, &operators[input.from]),
        };
        let uid = format!("{}~{kind_name}", owner.uid);
        let is_single = matches!(&inserted, OperatorKind::Changelog(rows) if rows.key.is_empty());
        let parallelism = if is_single { 1 } else { owner.parallelism.min(self.options.key_group_count) };
        let known = operators.iter().position(|operator| operator.uid == uid);
        let from = known.unwrap_or(operators.len());
        if known.is_none() {
            let output = changes::output_of_inserted(&inserted, &input.schema);
            let key = inserted.partition_key().unwrap_or_default().into_iter().map(Value::Text).collect();
            let mut settings = BTreeMap::from([("key".to_owned(), Value::List(key))]);
            if let OperatorKind::NewestRows(NewestRows { state_ttl: Some(ttl_us), .. }) = &inserted {
                settings.insert("state_ttl".to_owned(), Value::Text(format!("{ttl_us} us")));
            }
            if let OperatorKind::UpsertByKey(_) = &inserted {
                settings.insert("on_conflict".to_owned(), "newest".into());
            }
            operators.push(ResolvedOperator {
                uid,
                kind_name: kind_name.to_owned(),
                kind: inserted,
                settings,
                parallelism,
                inputs: vec![input],
                output,
                aggregates: None,
                reads: None,
                projection: None,
                can_project: false,
                partition_by: None,
            });
        }
        let schema = Arc::clone(&operators[from].output);
        ResolvedInput { from, output: OutputTag::Main, also: Vec::new(), schema }
    }

    /// Resolves one operator. For a sink also returns the operators to insert before it.
    fn operator(
        &self,
        position: usize,
        submitted: &SubmittedOperator,
        (kind, inputs, upstream): (&OperatorKind, Vec<ResolvedInput>, &[ResolvedOperator]),
        problems: &mut Vec<Problem>,
    ) -> Option<(ResolvedOperator, Vec<OperatorKind>)> {
        let settings = Settings::new(&submitted.uid, &submitted.settings);
        let Resolver { catalog, options, .. } = *self;
        let context = kinds::Context { catalog, options, settings: &settings, inputs: &inputs, upstream };
        check_stream(kind, &context, upstream);
        let projection = self.projections.get(&position);
        let typed = kinds::resolve(kind, &submitted.kind, &context);
        let parallelism = self.parallelism(submitted, kind, typed.as_ref(), &settings);
        // The topology step has read the settings of built-in kinds and reported unknown fields.
        let is_connector = matches!(kind, OperatorKind::Source | OperatorKind::Sink);
        if matches!(kind, OperatorKind::Source) {
            settings.internal(crate::rebuild::PAUSED);
        }
        let found = settings.finish();
        let is_of_connector = |problem: &Problem| {
            is_connector || ["table.", "function."].iter().any(|part| problem.field.starts_with(part))
        };
        let is_unknown_field = |problem: &Problem| !is_of_connector(problem) && problem.is_unknown_field();
        problems.extend(found.into_iter().filter(|problem| !is_unknown_field(problem)));
        // An operator with problems may still have a schema; then the operators after it can be checked too.
        // Not when it is too wide: each project can add a thousand columns to those of the one before. A wide
        // source, and what passes its rows on, may still be narrow without the columns that nobody reads.
        let typed = typed?;
        let width = typed.output.fields().len();
        let widest_input = inputs.iter().map(|input| input.schema.fields().len()).max();
        if width > STREAM_COLUMNS_MAX && widest_input.is_some_and(|widest| width > widest) {
            problems.push(too_wide((&submitted.uid, width)));
            return None;
        }
        let output = match projection {
            Some(columns) => project(&typed.output, columns),
            None => typed.output,
        };
        let (mut kind, mut settings) = (kind.clone(), submitted.settings.clone());
        if typed.takes_store_keys {
            self.add_store_keys(&mut settings);
        }
        // Only the planner knows whether the table can change.
        if let (OperatorKind::Lookup(_), Some(_)) = (&kind, &typed.partition_by) {
            settings.insert("keep_results".to_owned(), Value::Bool(true));
        }
        let nested = match &mut kind {
            OperatorKind::Lookup(lookup) => Some(("table", &lookup.table_kind, &mut lookup.table)),
            OperatorKind::Call(call) => Some(("function", &call.provider, &mut call.function)),
            _ => None,
        };
        if let Some((field, kind, nested)) = nested
            && self.catalog.takes_store_keys(kind, &Settings::new("", nested))
        {
            self.add_store_keys(nested);
            settings.insert(field.to_owned(), Value::Map(nested.clone()));
        }
        if self.options.watermark_interval.is_zero() {
            watermark_per_row(&mut kind, &mut settings);
        }
        let resolved = ResolvedOperator {
            uid: submitted.uid.clone(),
            kind_name: submitted.kind.clone(),
            kind,
            settings,
            parallelism,
            inputs,
            output,
            aggregates: typed.aggregates,
            reads: typed.reads,
            projection: projection.cloned(),
            can_project: typed.can_project,
            partition_by: typed.partition_by,
        };
        Some((resolved, typed.inserted_before))
    }

    /// Adds the job's keys for object stores where a connector has none. The key of the job's encryption
    /// does not fit another kind.
    fn add_store_keys(&self, settings: &mut BTreeMap<String, Value>) {
        let is_encryption = |key: &String| key.starts_with("s3.sse.");
        let has_encryption = settings.keys().any(is_encryption);
        let keys = self.options.checkpoints.store.iter();
        for (key, value) in keys.filter(|(key, _)| !(has_encryption && is_encryption(key))) {
            settings.entry(key.clone()).or_insert_with(|| Value::Text(value.clone()));
        }
    }

    fn parallelism(
        &self,
        submitted: &SubmittedOperator,
        kind: &OperatorKind,
        typed: Option<&kinds::TypedOperator>,
        settings: &Settings<'_>,
    ) -> u32 {
        let parallelism_max = typed.and_then(|typed| typed.parallelism_max);
        let is_partitioned =
            kind.input_key(0).is_some() || typed.is_some_and(|typed| typed.partition_by.is_some());

        let wanted = submitted.parallelism.unwrap_or(self.options.parallelism);
        let groups = self.options.key_group_count;
        if is_partitioned && wanted > groups {
            let cure = format!(
                "raise pipeline.max-parallelism (default {KEY_GROUP_COUNT_DEFAULT}) or lower the parallelism"
            );
            settings.problem(
                "parallelism",
                format!("{wanted} is more than the job's {groups} key groups; {cure}"),
            );
        }
        let key = kind.input_key(0).or_else(|| typed?.partition_by.clone());
        let is_single = key.is_some_and(|key| key.is_empty());
        let max = if is_single { 1 } else { parallelism_max.unwrap_or(u32::MAX) };
        match submitted.parallelism {
            Some(set) if set > max && !is_single => {
                settings.problem(
                    "parallelism",
                    format!("{set} is more than this {} can use: at most {max}", submitted.kind),
                );
                max
            }
            _ => wanted.min(max),
        }
    }
}

/// Changes an operator for a job that has a watermark after every row.
fn watermark_per_row(kind: &mut OperatorKind, settings: &mut BTreeMap<String, Value>) {
    match kind {
        OperatorKind::Watermark(strategy) => {
            strategy.per_row = true;
            settings.insert("per_row".to_owned(), Value::Bool(true));
        }
        // A final phase hears each watermark on two inputs, and a late row can come between the two.
        OperatorKind::Window(window) => window.two_phase = false,
        _ => {}
    }
}

/// Inserts the operator that adds up the counts of a quality operator, once for all that read its results.
/// Its only subtask gets a few rows per window.
fn insert_results(operators: &mut Vec<ResolvedOperator>, counts: &ResolvedInput) -> ResolvedInput {
    let checked = &operators[counts.from];
    let uid = format!("{}~results", checked.uid);
    let known = operators.iter().position(|operator| operator.uid == uid);
    let from = known.unwrap_or(operators.len());
    if let (None, OperatorKind::Quality(quality)) = (known, &checked.kind) {
        operators.push(ResolvedOperator {
            uid,
            kind_name: QUALITY_RESULTS.to_owned(),
            kind: OperatorKind::QualityResults(quality.clone()),
            settings: checked.settings.clone(),
            parallelism: 1,
            inputs: vec![counts.clone()],
            output: results_schema(),
            aggregates: None,
            reads: None,
            projection: None,
            can_project: false,
            partition_by: None,
        });
    }
    ResolvedInput { from, output: OutputTag::Main, also: Vec::new(), schema: results_schema() }
}

/// Checks that the kind accepts these streams at all: event time where it is needed, and no updates where
/// they would be counted twice.
fn check_stream(kind: &OperatorKind, context: &kinds::Context<'_>, upstream: &[ResolvedOperator]) {
    for (index, input) in context.inputs.iter().enumerate() {
        let needs_event_time = kind.needs_event_time() && !kind.is_broadcast(index);
        if needs_event_time && event_time_index(&input.schema).is_none() {
            context.settings.problem("inputs", no_event_time(upstream, input.from));
        }
        if let ResolvedOperator { kind: OperatorKind::QualityResults(_), inputs, .. } = &upstream[input.from]
            && let checked = &upstream[inputs[0].from]
            && event_time_index(&checked.inputs[0].schema).is_none()
        {
            let reason = format!(
                "'{}' counts in windows of event time, and its rows have none: put a watermark \
                 operator before it",
                checked.uid
            );
            context.settings.problem("inputs", reason);
        }
        // Changes that a source has read come in the order of their splits, as new rows do.
        if matches!(kind, OperatorKind::Watermark(_)) && is_as_read(upstream, input.from) {
            continue;
        }
        if let Err(reason) = changes::inserted_before(kind, &Changes::of(&input.schema)) {
            let uid = &upstream[input.from].uid;
            context.settings.problem("inputs", format!("'{uid}' {reason}"));
        }
    }
}

/// Whether the rows of `from` come from a source through projects only, and the wall clock of upserts.
fn is_as_read(upstream: &[ResolvedOperator], mut from: usize) -> bool {
    while matches!(upstream[from].kind, OperatorKind::Project(_) | OperatorKind::ChangeTime(_))
        && upstream[from].partition_by.is_none()
    {
        from = upstream[from].inputs[0].from;
    }
    matches!(upstream[from].kind, OperatorKind::Source)
}

/// Why the rows of `from` have no event time, and what to do about it. Visits every operator once: a search
/// along every path takes 2^n steps when n unions each read the one before twice.
fn no_event_time(upstream: &[ResolvedOperator], from: usize) -> String {
    let mut is_above = vec![false; from + 1];
    is_above[from] = true;
    for index in (0..=from).rev() {
        if !is_above[index] {
            continue;
        }
        let ResolvedOperator { uid, kind, output, inputs, .. } = &upstream[index];
        if matches!(kind, OperatorKind::Absence(absence) if absence.processing_time) {
            return format!(
                "needs event time, but '{uid}' measures silence by the wall clock: put a watermark operator \
                 on '{SILENT_UNTIL}' between them"
            );
        }
        if matches!(
            kind,
            OperatorKind::GroupAggregate(_)
                | OperatorKind::TopN(_)
                | OperatorKind::UpsertByKey(_)
                | OperatorKind::FinalRows(_)
        ) {
            return format!(
                "needs event time, but the results of '{uid}' have none: use a window in its place"
            );
        }
        if event_time_index(output).is_some() {
            return "needs event time, but a project before it has dropped the event-time column: keep that \
                    column under its name"
                .to_owned();
        }
        inputs.iter().for_each(|input| is_above[input.from] = true);
    }
    "needs event time: put a watermark operator before it".to_owned()
}

/// A schema with only these columns.
fn project(schema: &Schema, columns: &[String]) -> SchemaRef {
    let fields: Vec<_> =
        columns.iter().filter_map(|name| schema.field_with_name(name).ok().cloned()).collect();
    Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
}

/// The message for a missing column, and the nearest name.
fn no_column(schema: &Schema, name: &str) -> (String, Option<String>) {
    let names: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
    let near = nearest(name, names.iter().copied());
    (format!("there is no column '{name}'; the input has {}", names.join(", ")), near)
}
