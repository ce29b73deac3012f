//! Makes the job of a query or of inserts: the planner gives the operators of the queries, the tables give
//! the sinks, and `weir-graph` checks the whole as it checks any job. The session calls it. It must not know
//! what the queries do.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::batch::dead_letter_schema;
use weir_core::{Problem, data_type};
use weir_graph::limits::INPUTS_MAX;
use weir_graph::topology::ALL_DEAD_LETTERS;
use weir_graph::{JobPlan, SubmittedJob, SubmittedOperator};

use super::declare::{constant, find, once_each};
use super::lifetimes::bound_upserts;
use super::{Checked, Preparation, PreparedJob, ResultStream, Step, constants, overwrite};
use crate::catalog::Table;
use crate::job::{JobBuilder, texts};
use crate::problem::{Position, Result, SqlProblem};
use crate::query::{self, Corrections, QueryInput, QueryOutput, QueryPlan};
use crate::scalar::{self, Scalar, quoted};
use crate::settings::{DEAD_LETTERS, JOB_NAME};
use crate::sql_type::{Column, SqlType};
use crate::syntax::statement::{Insert, Work, beginning};
use crate::syntax::{Name, Path};
use crate::tables::{self, SinkRows};
use crate::{every_change, lateness, limits};

/// The sink that stands for the caller while the job of a query is checked.
pub(super) const CALLER: &str = "caller";

/// A job with all that is known of it.
pub(super) struct PlannedJob {
    pub(super) prepared: PreparedJob,
    pub(super) result: Option<ResultStream>,
    pub(super) logical: String,
    pub(super) physical: JobPlan,
}

impl PlannedJob {
    pub(super) fn step(self) -> Step {
        match self.result {
            Some(result) => Step::Select(self.prepared, result),
            None => Step::Insert(self.prepared),
        }
    }
}

/// What the value of a key may name: a table of the database in use, or else one by its periods.
pub(super) fn paths_of_letters(text: &str, position: Position) -> [Path; 2] {
    let named = |text: &str| Name { text: text.to_owned(), position };
    let mut within: Vec<Name> = text.splitn(3, '.').map(named).collect();
    let name = within.pop().unwrap_or_else(|| named(text));
    [Path::bare(named(text)), Path { within, name, is_file: false }]
}

impl Preparation<'_> {
    /// Checks queries that cannot become a job, because of a problem that was reported.
    pub(super) fn check(&self, work: &Work) -> Checked<()> {
        let queries = match work {
            Work::Query(tokens) => vec![tokens],
            Work::Inserts(inserts) => inserts.iter().map(|insert| &insert.query).collect(),
        };
        let (catalog, settings) = (&self.session.catalog, &self.session.settings);
        all(queries.into_iter().map(|tokens| query::describe(tokens, catalog, settings))).map(drop)
    }

    pub(super) fn plan(&mut self, work: &Work) -> Checked<PlannedJob> {
        if !matches!(work, Work::Inserts(inserts) if inserts.iter().any(Insert::overwrites)) {
            return self.plan_as_set(work);
        }
        // Flink overwrites only in this mode. In the other, late rows would be lost with the old ones.
        let batch = self.session.settings.in_batch_mode();
        let settings = std::mem::replace(&mut self.session.settings, batch);
        let planned = self.plan_as_set(work);
        self.session.settings = settings;
        planned
    }

    fn plan_as_set(&self, work: &Work) -> Checked<PlannedJob> {
        let mut builder = JobBuilder::default();
        let (name, plan, result) = match work {
            Work::Query(tokens) => {
                let owner = "query".to_owned();
                let tokens = tokens.clone();
                let input =
                    QueryInput { owner, tokens, target: None, version: None, replaced_by: Vec::new() };
                let plan = self.queries(&[input], &mut builder).map_err(|problem| vec![problem])?;
                let result = plan.outputs.first().map(|output| ResultStream {
                    uid: output.uid.clone(),
                    columns: output.columns.clone(),
                    is_updating: output.is_updating,
                    rows_max: output.rows_max,
                });
                (crate::submission::QUERY_NAME.to_owned(), plan, result)
            }
            Work::Inserts(inserts) => {
                let mut names: Vec<&str> = inserts.iter().map(|insert| insert.table.text.as_str()).collect();
                names.dedup();
                let name: String = format!("insert into {}", names.join(", ")).chars().take(50).collect();
                (name, self.inserts(inserts, &mut builder)?, None)
            }
        };
        let is_bounded = plan.outputs.iter().all(|output| output.is_bounded);
        self.add_dead_letters(is_bounded, &mut builder).map_err(|problem| vec![problem])?;
        builder.check_size().map_err(|problem| vec![problem])?;
        for operator in builder.operators.iter_mut().filter(|_| result.is_some()) {
            self.session.catalog.connectors.rules_of_kind(&operator.kind).for_select(&mut operator.settings);
        }
        lateness::follow_order_of_files(&mut builder.operators, &self.session.catalog.connectors);
        let settings = &self.session.settings;
        // A batch gives only final rows.
        if settings.has_mini_batches_off() && !(settings.is_batch() && is_bounded) {
            every_change::everywhere(&mut builder.operators);
        }
        let name = settings.get(JOB_NAME).map_or(name, str::to_owned);
        let job = SubmittedJob { name, config: settings.job_config(), operators: builder.operators.clone() };
        let mut checked = job.clone();
        checked.operators.extend(result.iter().map(|result| SubmittedOperator {
            uid: CALLER.to_owned(),
            kind: weir_connector_spec::DISCARDING_SINK.to_owned(),
            inputs: vec![result.uid.clone()],
            ..SubmittedOperator::default()
        }));
        let physical = weir_graph::plan::plan(&checked, self.connectors).map_err(|problems| {
            let problems = problems.into_iter().map(|found| self.placed(found, &builder));
            Vec::from_iter(problems.map(|problem| constants::placed(problem, work, settings.time_zone())))
        })?;
        let prepared = PreparedJob {
            sampled_files: Vec::new(),
            job,
            warnings: [settings.overruled_keys(), plan.warnings, builder.warnings].concat(),
            is_bounded,
            settings: settings.clone(),
            positions: builder.positions,
            read_tables: builder.read_tables,
            journal: Default::default(),
        };
        Ok(PlannedJob { prepared, result, logical: plan.logical, physical })
    }

    fn queries(&self, inputs: &[QueryInput], builder: &mut JobBuilder) -> Result<QueryPlan> {
        query::plan(inputs, &self.session.catalog, &self.session.settings, builder)
    }

    fn inserts(&self, inserts: &[Insert], builder: &mut JobBuilder) -> Checked<QueryPlan> {
        check_inputs_of_sinks(inserts).map_err(|problem| vec![problem])?;
        overwrite::check_alone(inserts).map_err(|problem| vec![problem])?;
        let planned = all(inserts.iter().map(|insert| self.target(insert))).and_then(|targets| {
            let (tables, inputs): (Vec<Table>, Vec<QueryInput>) = targets.into_iter().unzip();
            Ok((tables, self.queries(&inputs, builder).map_err(|problem| vec![problem])?))
        });
        let (tables, plan) = planned.map_err(|problems| {
            if limits::has_too_large(&problems) {
                return problems;
            }
            // The planner stops at its first problem. Each insert by itself shows those of the others.
            let alone = |insert: &Insert| {
                let plan = self.queries(&[self.target(insert)?.1], &mut JobBuilder::default());
                plan.map_err(|problem| problem.or_at(beginning(&insert.query)))
            };
            all(inserts.iter().map(alone)).err().unwrap_or(problems)
        })?;
        let settings = &self.session.settings;
        // Inserts into one table share its sink, unless their hints or the written columns differ.
        let mut sinks: Vec<(&Table, Vec<SinkRows>)> = Vec::new();
        let values = |table: &Table| -> BTreeMap<String, String> {
            table.options.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect()
        };
        for ((insert, table), output) in inserts.iter().zip(&tables).zip(&plan.outputs) {
            let fixed = self.fixed_values(insert, table).map_err(|problem| vec![problem])?;
            let rows = with_all_columns(table, output, (&fixed, insert.table.position), builder);
            if insert.overwrites() {
                let partition = overwrite::partition(insert, table, &plan, settings.time_zone());
                partition
                    .and_then(|partition| {
                        tables::sink_of_partition(table, rows, partition, settings, builder)
                    })
                    .map_err(|problem| vec![problem])?;
                continue;
            }
            let is_same = |known: &Table| {
                known.name == table.name
                    && values(known) == values(table)
                    && tables::written_columns(known) == tables::written_columns(table)
            };
            match sinks.iter_mut().find(|(known, _)| is_same(known)) {
                Some((_, others)) => others.push(rows),
                None => sinks.push((table, vec![rows])),
            }
        }
        all(sinks
            .into_iter()
            .map(|(table, rows)| tables::sink(table, together(table, &rows, builder), settings, builder)))?;
        bound_upserts(&mut builder.operators);
        Ok(plan)
    }

    /// The values that `PARTITION` gives to columns.
    fn fixed_values(&self, insert: &Insert, table: &Table) -> Result<BTreeMap<String, Scalar>> {
        let (mut columns, zone) = (tables::written_columns(table), self.session.settings.time_zone());
        columns.retain(|column| table.partitioned_by.contains(&column.name));
        let mut values = BTreeMap::new();
        for (name, expr) in &insert.fixed {
            let column = find(&columns, name, "column of partitions")?;
            let value = constant(expr, zone, &self.session.catalog.functions)
                .and_then(|value| scalar::cast(value, &column.sql_type, zone));
            values.insert(name.text.clone(), value.map_err(|problem| problem.or_at(name.position))?);
        }
        Ok(values)
    }

    fn table_of_letters(&self, text: &str, position: Position) -> Result<Table> {
        let [bare, whole] = paths_of_letters(text, position);
        let found = self.session.declared("table", &bare).or_else(|_| self.session.declared("table", &whole));
        tables::with_options(found?.0, [])
    }

    /// The table of an insert with its hints, and what the planner is asked for.
    fn target(&self, insert: &Insert) -> Result<(Table, QueryInput)> {
        let hints =
            insert.options.iter().map(|(key, value)| (key.text.clone(), (value.clone(), key.position)));
        let mut table = tables::with_options(self.session.declared("table", &insert.path)?.0, hints)?;
        let version = tables::result_version(&table)?;
        table.options.remove(tables::SINK_RESULTS);
        once_each(insert.fixed.iter().map(|(name, _)| name).chain(&insert.columns))?;
        let (mut columns, fixed) = (tables::written_columns(&table), self.fixed_values(insert, &table)?);
        columns.retain(|column| !fixed.contains_key(&column.name));
        if !insert.columns.is_empty() {
            let is_left_out = |column: &&Column| insert.columns.iter().all(|name| name.text != column.name);
            let named = insert.columns.iter().map(|name| find(&columns, name, "writable column").cloned());
            let named = named.collect::<Result<Vec<_>>>()?;
            tables::drop_unnamed_columns(&mut table, |name| {
                fixed.contains_key(name) || named.iter().any(|column| column.name == name)
            });
            let written = tables::written_columns(&table);
            let mut nulls = written.iter().filter(|of| is_left_out(of) && !fixed.contains_key(&of.name));
            if let Some(column) = nulls.find(|column| !column.is_nullable) {
                let reason = format!("the column '{}' is NOT NULL, so it cannot be left out", column.name);
                return Err(SqlProblem::new(insert.table.position, reason));
            }
            columns = named;
        }
        let owner = table.name.clone();
        let replaced_by = tables::key_of_newest_rows(&table);
        let input =
            QueryInput { owner, tokens: insert.query.clone(), target: Some(columns), version, replaced_by };
        Ok((table, input))
    }

    /// Writes the dead letters of all operators into the table that the settings name.
    fn add_dead_letters(&self, is_bounded: bool, builder: &mut JobBuilder) -> Result<()> {
        let settings = &self.session.settings;
        let Some(name) = settings.get(DEAD_LETTERS).filter(|name| !name.is_empty()) else { return Ok(()) };
        let position = settings.position(DEAD_LETTERS).unwrap_or_default();
        let table = &self.table_of_letters(name, position)?;
        let schema = dead_letter_schema();
        let letters = schema.fields().iter().map(|field| {
            let sql_type = match data_type::name(field.data_type()).as_str() {
                "STRING" => SqlType::String,
                "BIGINT" => SqlType::BigInt,
                _ => SqlType::TimestampLtz(6),
            };
            Column { name: field.name().clone(), sql_type, is_nullable: true }
        });
        let (letters, mut items): (Vec<Column>, _) = (letters.collect(), Vec::new());
        for Column { name, sql_type, .. } in tables::written_columns(table) {
            let name = Name { text: name, position: table.position };
            let value = Scalar::column(find(&letters, &name, "column of dead letters")?);
            let value = scalar::assign(value, &sql_type, settings.time_zone())
                .map_err(|p| p.or_at(table.position))?;
            items.push(format!("{} AS {}", value.text(), quoted(&name.text)));
        }
        let first = builder.operators.len();
        let uid =
            builder.add((&table.name, position), "project", &[ALL_DEAD_LETTERS], [("columns", texts(items))]);
        // A letter that its own sink refused would come again as a letter, so nulls are not looked for.
        let (keys, nullable) = (Vec::new(), BTreeSet::new());
        let rows =
            SinkRows { uid, position, is_updating: false, corrections: None, keys, nullable, is_bounded };
        tables::sink(table, rows, settings, builder)?;
        // Letters are few, and each subtask costs files or a transaction per checkpoint.
        builder.operators[first..].iter_mut().for_each(|operator| _ = operator.parallelism.get_or_insert(1));
        Ok(())
    }

    /// A problem of a job graph at the place of the script that it comes from.
    fn placed(&self, problem: Problem, builder: &JobBuilder) -> SqlProblem {
        let Problem { operator, field, reason, nearest } = problem;
        // What the graph inserts has the uid of its owner before a `~`.
        let uid = operator.split('~').next().unwrap_or_default();
        let origins = builder.origins.iter().filter(|((of, setting), _)| {
            let rest = field.strip_prefix(setting.as_str());
            of == uid
                && rest
                    .is_some_and(|rest| setting.is_empty() || rest.is_empty() || rest.starts_with(['.', '[']))
        });
        let field_first = if field.is_empty() { reason.clone() } else { format!("{field}: {reason}") };
        let (position, reason) = match origins.max_by_key(|((_, setting), _)| setting.len()) {
            Some(((_, setting), (what, position))) if !setting.is_empty() => {
                (*position, format!("{what}{reason}"))
            }
            Some((_, (what, position))) => (*position, format!("{what}{field_first}")),
            None if uid.is_empty() => {
                (self.session.settings.position(&field).unwrap_or_default(), field_first)
            }
            None => (
                builder.positions.get(uid).copied().unwrap_or_default(),
                format!("operator '{operator}', {field_first}"),
            ),
        };
        SqlProblem { position, reason, nearest }
    }
}

/// Refuses more inserts into one sink than the union before it can have inputs.
fn check_inputs_of_sinks(inserts: &[Insert]) -> Result<()> {
    let mut counts = BTreeMap::new();
    for Insert { table, options, .. } in inserts {
        let options: Vec<_> = options.iter().map(|(key, value)| (&key.text, value)).collect();
        let count = counts.entry((&table.text, options)).or_insert(0);
        *count += 1;
        if *count > INPUTS_MAX {
            let why = format!("at most {INPUTS_MAX} inserts of a statement set write one table");
            return Err(limits::too_large(table.position, format!("{why}; join their queries by UNION ALL")));
        }
    }
    Ok(())
}

/// All values, or all problems.
fn all<T>(results: impl Iterator<Item = Result<T>>) -> Checked<Vec<T>> {
    let (mut values, mut problems) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() { Ok(values) } else { Err(problems) }
}

/// The result of a query with the columns of its table in their order. The others have their fixed
/// values, or are null.
fn with_all_columns(
    table: &Table,
    output: &QueryOutput,
    (fixed, position): (&BTreeMap<String, Scalar>, Position),
    builder: &mut JobBuilder,
) -> SinkRows {
    let (columns, mut uid) = (tables::written_columns(table), output.uid.clone());
    let value = |column: &Column| match output.columns.iter().find(|given| given.name == column.name) {
        Some(given) => Scalar::column(given),
        None => fixed.get(&column.name).cloned().unwrap_or_else(|| scalar::null(&column.sql_type)),
    };
    if !columns.iter().map(|column| &column.name).eq(output.columns.iter().map(|column| &column.name)) {
        let item = |column: &Column| format!("{} AS {}", value(column).text(), quoted(&column.name));
        uid = builder.add(
            (&table.name, position),
            "project",
            &[&uid],
            [("columns", texts(columns.iter().map(item)))],
        );
    }
    SinkRows {
        uid,
        position,
        is_updating: output.is_updating,
        corrections: output.corrections.clone(),
        keys: output.keys.clone(),
        nullable: columns.iter().filter(|of| value(of).is_nullable).map(|of| of.name.clone()).collect(),
        is_bounded: output.is_bounded,
    }
}

/// The rows of all inserts into a table.
fn together(table: &Table, parts: &[SinkRows], builder: &mut JobBuilder) -> SinkRows {
    if let [only] = parts {
        return only.clone();
    }
    let position =
        parts.iter().find(|rows| rows.is_updating).or(parts.first()).map_or(table.position, |r| r.position);
    let inputs: Vec<&str> = parts.iter().map(|rows| rows.uid.as_str()).collect();
    let updating = parts.iter().filter(|rows| rows.is_updating);
    let corrections: Option<Vec<_>> = updating.map(|rows| rows.corrections.as_ref()).collect();
    let corrections = corrections.and_then(|all| all.first().copied());
    SinkRows {
        uid: builder.add((&table.name, position), "union", &inputs, []),
        position,
        is_updating: parts.iter().any(|rows| rows.is_updating),
        corrections: corrections.map(|first| Corrections { event_time: None, ..*first }),
        keys: Vec::new(),
        nullable: parts.iter().flat_map(|rows| rows.nullable.clone()).collect(),
        is_bounded: parts.iter().all(|rows| rows.is_bounded),
    }
}
