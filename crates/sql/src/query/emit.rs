//! Writes a logical plan as operators of a job, node by node, with only the columns that are read. This file
//! has the nodes without state. It must not know syntax, and it changes no plan: what a node becomes was
//! decided when it was made.

mod batch;
mod call;
mod clock;
mod joins;
mod keyed;
mod late;
mod lateness;
mod lookup;
mod pruning;
mod push_down;
mod shards;
mod stream;

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::NEEDED_ROWS;
use weir_core::Value;
use weir_graph::call::kept::KEEP_RESULTS;

use self::clock::ChangeTime;
use self::late::{LATE, LateValues};
use self::lateness::result_key;
use self::stream::{CLOCK, Stream, Wanted};
use super::formula::{column_of, detached, free_name, named, truth};
use super::plan::{Facts, Items, Node, NodeId, ONLY_GROUPED, Op, Place, Plan, Ready, StoredColumns, Time};
use super::{Corrections, QueryInput, QueryOutput};
use crate::catalog::{Origin, Table, TableColumn};
use crate::job::{JobBuilder, text};
use crate::problem::{Result, SqlProblem};
use crate::scalar::Scalar;
use crate::settings::SessionSettings;
use crate::sql_type::Column;
use crate::tables;

struct Emitter<'a> {
    plan: &'a Plan<'a>,
    settings: &'a SessionSettings,
    job: &'a mut JobBuilder,
    warnings: &'a mut Vec<SqlProblem>,
    /// Of the node that is being written.
    place: &'a Place,
    /// The columns that are read of the late rows of each table.
    late_columns: BTreeMap<&'a str, BTreeSet<String>>,
    /// The late outputs so far, each with its table.
    late_outputs: Vec<(String, Stream)>,
    /// The simple conditions on the rows of each scan.
    needed_rows: BTreeMap<NodeId, Vec<Value>>,
    /// For each node, the conditions outside of which a source may skip partitions.
    needed_partitions: Vec<pruning::Need>,
    /// The timestamps that are not cut to their precision.
    whole_times: StoredColumns,
}

/// A node with the columns of it that are read.
#[derive(Clone, Copy)]
struct Step<'a> {
    id: NodeId,
    node: &'a Node,
    needed: &'a BTreeSet<String>,
    /// Whether its readers want rows taken back before they are replaced.
    retracts: bool,
    /// Whether they want each change before the watermarks that came after it.
    is_prompt: bool,
    /// Whether one of them forgets rows by their event time.
    is_aging: bool,
}

/// Adds the operators that give the rows of the roots.
pub(super) fn emit(
    plan: &Plan<'_>,
    roots: &[NodeId],
    queries: &[QueryInput],
    settings: &SessionSettings,
    job: &mut JobBuilder,
    warnings: &mut Vec<SqlProblem>,
) -> Result<Vec<QueryOutput>> {
    let (needs, reader_counts) = (plan.needs(roots), plan.reader_counts(roots));
    let (retracting, prompt, aging) = (plan.retracting(roots), plan.prompt(roots), plan.aging(roots));
    let (late_columns, late_outputs) = Default::default();
    let needed_rows = push_down::needed_rows(plan, &reader_counts);
    let mut emitter = Emitter {
        plan,
        settings,
        job,
        warnings,
        place: &plan.place,
        late_columns,
        late_outputs,
        needed_rows,
        needed_partitions: pruning::needs(plan, roots),
        whole_times: plan.whole_times(&needs)?,
    };
    let (mut steps, mut reads_late) = (Vec::new(), BTreeSet::new());
    for (id, node) in plan.nodes.iter().enumerate() {
        let Some(needed) = &needs[id] else { continue };
        if let Op::Late { table } = &node.op {
            emitter.late_columns.insert(table, needed.clone());
        }
        if matches!(node.op, Op::Late { .. }) || node.inputs.iter().any(|input| reads_late.contains(input)) {
            reads_late.insert(id);
        }
        steps.push((
            id,
            Step { id, node, needed, retracts: retracting[id], is_prompt: prompt[id], is_aging: aging[id] },
        ));
    }
    // Late rows come from the operators of all other nodes.
    steps.sort_by_key(|(id, _)| reads_late.contains(id));
    let mut streams: BTreeMap<NodeId, Stream> = BTreeMap::new();
    for (id, step) in steps {
        emitter.place = &step.node.place;
        emitter.check_late_rows(step)?;
        let mut inputs: Vec<Stream> = step.node.inputs.iter().map(|input| streams[input].clone()).collect();
        if !step.node.op.passes_corrections() && !matches!(step.node.op, Op::AppendOnly(_)) {
            inputs.iter_mut().for_each(|input| input.result_key.clear());
        }
        let first = emitter.job.operators.len();
        let mut stream = emitter.node(step, inputs).map_err(|problem| problem.or_at(step.node.place.1))?;
        if let (Op::Scan { .. }, Some(key)) = (&step.node.op, stream.keys.first())
            && !shards::is_only_copied(plan, (id, key.len()), &needs, (roots, queries))
        {
            emitter.job.operators[first].settings.remove(shards::KEY_BY_TABLE);
        }
        if matches!(step.node.op, Op::Aggregate(_) | Op::Rank(_)) && step.node.facts.is_updating {
            emitter.job.summaries.insert(stream.uid.clone());
        }
        stream.values.retain(|name, _| step.needed.contains(name) || name.starts_with(LATE));
        if reader_counts[id] > 1 {
            emitter.share(&mut stream);
        }
        streams.insert(id, stream);
        emitter.job.check_size()?;
    }
    let outputs = roots.iter().zip(queries);
    Ok(outputs
        .map(|(root, query)| emitter.output(*root, &query.replaced_by, streams[root].clone()))
        .collect())
}

impl<'a> Emitter<'a> {
    fn add(&mut self, kind: &str, inputs: &[&str], settings: Vec<(&str, Value)>) -> String {
        // A key must be given even if it is empty.
        let is_given = |(name, value): &(&str, Value)| match value {
            Value::List(items) => !items.is_empty() || name.ends_with("key"),
            other => *other != Value::Null,
        };
        let given = settings.into_iter().filter(is_given);
        self.job.add((&self.place.0, self.place.1), kind, inputs, given)
    }

    fn problem(&self, reason: impl Into<String>) -> SqlProblem {
        SqlProblem::new(self.place.1, reason)
    }

    fn input_facts(&self, step: Step<'_>, side: usize) -> &'a Facts {
        self.plan.facts(step.node.inputs[side])
    }

    /// The columns of an input that an operator has to pass on. Processing time that stays one needs no value
    /// yet.
    fn passed(&self, step: Step<'_>, side: usize, stream: &Stream) -> Vec<String> {
        let is_stored = |name: &&String| {
            stream.values.contains_key(*name) || step.node.facts.times.get(*name) != Some(&Time::Processing)
        };
        step.needed
            .iter()
            .filter(|name| self.input_facts(step, side).has(name))
            .filter(is_stored)
            .cloned()
            .collect()
    }

    fn projected(&mut self, step: Step<'_>, items: &[(String, Scalar)], mut input: Stream) -> Result<Stream> {
        // Processing time is read where its value is needed.
        let is_later =
            |value: &Scalar| value.as_column().is_some_and(|name| !input.values.contains_key(name));
        let due = items.iter().filter(|(name, value)| step.needed.contains(name) && !is_later(value));
        let due = Vec::from_iter(due);
        let (mut names, mut values) = (Vec::new(), Vec::new());
        for item in due {
            names.push(item.0.clone());
            values.push(self.projected_value(step, item, &mut input)?);
        }
        let values = self.express(&mut input, &values);
        input.values.retain(|name, _| name.starts_with(LATE));
        input.values.extend(names.into_iter().zip(values));
        Ok(input)
    }

    fn node(&mut self, step: Step<'_>, mut inputs: Vec<Stream>) -> Result<Stream> {
        let mut input = if inputs.is_empty() { Stream::default() } else { inputs.remove(0) };
        match &step.node.op {
            Op::Scan { table, options } => self.scan(step, table, options),
            Op::Late { table } => self.late(table, step),
            Op::OneRow => self.one_row(),
            Op::ProcessingTime(name) | Op::ChangeClock(name) => Ok(self.wall_clock(step, name, input)),
            Op::Stamp { kind, time, column, .. } => {
                if let Some(time) = time {
                    self.set_clock(&mut input, self.input_facts(step, 0), time, 0);
                }
                if step.needed.contains(&column.name) {
                    self.stamp(step, kind, column, &mut input);
                }
                Ok(input)
            }
            Op::Signed { time, sign } => Ok(self.signed(step, (time, sign), input)),
            Op::Unsigned { sign, reads, found } => Ok(self.unsigned(step, sign, [reads, found], input)),
            Op::Project(items) => self.projected(step, items, input),
            Op::Filter(conditions) => {
                self.filter(&mut input, conditions.iter().map(|condition| &condition.holds));
                Ok(input)
            }
            Op::Unnest { array, element, keeps_empty } => {
                let passed = self.passed(step, 0, &input);
                // The operator replaces the array, so that must be a column of its own.
                let wanted = Wanted {
                    passed,
                    keys: vec![detached(array)],
                    keeps_clock: true,
                    carries_late: true,
                    ..Wanted::default()
                };
                let array = self.prepare(&mut input, wanted).remove(0);
                let settings = vec![("array", text(&array)), ("keep_empty", Value::Bool(*keeps_empty))];
                input.uid = self.add("flat_map", &[&input.uid], settings);
                input.keys.clear();
                input.values.insert(element.name.clone(), named(&array, &Scalar::column(element)));
                Ok(input)
            }
            Op::Union => Ok(self.union(step, [vec![input], inputs].concat())),
            Op::Assign(_) if step.node.facts.updates_at_any_time() => Err(self.problem(ONLY_GROUPED)),
            Op::Assign(windowing) => self.assign(step, windowing, input),
            Op::Aggregate(aggregate) => Ok(self.aggregate(step, aggregate, input)),
            Op::Over(over) => Ok(self.over(step, over, input)),
            Op::OverAtEnd(over) => Ok(self.over_at_end(step, over, input)),
            Op::Timed(time) => Ok(self.timed(step, time, input)),
            Op::Rank(rank) => Ok(self.rank(step, rank, input)),
            Op::Sort(order) => {
                let sorted = self.sort(step, order, input)?;
                self.job.sorted.insert(sorted.uid.clone());
                Ok(sorted)
            }
            Op::Join(join) => self.join(step, join, [input, inputs.remove(0)]),
            Op::Lookup(lookup) => self.lookup(step, lookup, input),
            Op::Invoke(call, _) => self.invoke(step, call, input),
            Op::Ready(ready) => Ok(self.ready(step, ready, input, inputs.pop())),
            Op::AppendOnly(version) => Ok(self.append_only(*version, input)),
        }
    }

    fn stamp(&mut self, step: Step<'_>, kind: &str, column: &Column, input: &mut Stream) {
        let mut settings = Vec::new();
        if step.node.facts.is_updating {
            // The operator finds the value of a row by all columns that it gets.
            let passed = self.passed(step, 0, input);
            let wanted = Wanted { passed, keeps_clock: true, carries_late: true, ..Wanted::default() };
            self.prepare(input, wanted);
            settings.push((KEEP_RESULTS, Value::Bool(true)));
        }
        let name = self.add_time(input, kind, settings);
        input.values.insert(column.name.clone(), named(&name, &Scalar::column(column)));
    }

    fn signed(&mut self, step: Step<'_>, (time, sign): (&str, &Column), mut stream: Stream) -> Stream {
        let keys = self.input_facts(step, 0).value(time).into_iter().collect();
        let wanted =
            Wanted { passed: self.passed(step, 0, &stream), keys, carries_late: true, ..Wanted::default() };
        let clock = self.prepare(&mut stream, wanted).remove(0);
        let settings = vec![("column", text(stream.add_column(sign))), ("event_time", text(&clock))];
        let uid = self.add("signed_rows", &[&stream.uid], settings);
        self.sign_late(&mut stream, &sign.name);
        Stream { uid, clock: Some(clock), keys: Vec::new(), ..stream }
    }

    fn scan(&mut self, step: Step<'_>, name: &str, options: &BTreeMap<String, String>) -> Result<Stream> {
        let (table, needed) = (self.plan.table(name, &BTreeMap::new())?, step.needed);
        let late = self.late_columns.get(name).cloned().unwrap_or_default();
        let stored = table.columns.iter().filter(|column| !matches!(column.origin, Origin::ProcessingTime));
        let (mut stream, mut read) = (Stream::default(), BTreeSet::new());
        for column in stored.map(|column| &column.column) {
            let names = [
                needed.contains(&column.name).then(|| column.name.clone()),
                late.contains(&column.name).then(|| format!("{LATE}{}", column.name)),
            ];
            for name in names.into_iter().flatten() {
                stream.values.insert(name, Scalar::column(column));
                read.insert(column.name.clone());
            }
        }
        if tables::source_changes(&table) && !table.primary_key.is_empty() {
            read.extend(table.primary_key.iter().cloned());
            stream.keys.push(table.primary_key.clone());
        }
        let (source, conditions) = (self.job.operators.len(), self.needed_rows.remove(&step.id));
        let whole = self.whole_times.get(name).cloned().unwrap_or_default();
        stream.uid = tables::source(&table, &read, &whole, options, self.settings, self.job)?;
        let source_uid = self.job.operators[source].uid.clone();
        self.job.note_read(&source_uid, &table);
        if let Some(conditions) = conditions.filter(|all| !all.is_empty() && tables::skips_rows(&table)) {
            let widened = conditions.into_iter().map(|condition| push_down::before_cut(condition, &table));
            self.job.operators[source]
                .settings
                .insert(NEEDED_ROWS.name.to_owned(), Value::List(widened.collect()));
        }
        pruning::tell_source(&self.needed_partitions[step.id], &table, &mut self.job.operators[source..]);
        stream.clock = table.watermark.as_ref().map(|watermark| watermark.column.clone());
        if self.late_columns.contains_key(name) {
            let column = |value: &String| Some((value.strip_prefix(LATE)?.to_owned(), value.clone()));
            let columns = stream.values.keys().filter_map(column).collect();
            stream.late_of.insert(name.to_owned(), LateValues { columns, mark: None });
        }
        let clocks: Vec<&String> = step.node.facts.lookup_times.intersection(needed).collect();
        if !clocks.is_empty() {
            self.time_changes(step, &mut stream, &clocks, ChangeTime::Value);
        }
        Ok(stream)
    }

    fn one_row(&mut self) -> Result<Stream> {
        let column = column_of("row", &truth());
        let options = [("connector", weir_connector_spec::ROW_SOURCE), ("number-of-rows", "1")];
        let table = Table {
            name: "values".to_owned(),
            own_name: "values".to_owned(),
            position: self.place.1,
            columns: vec![TableColumn { column, origin: Origin::Physical }],
            lengths: Default::default(),
            primary_key: Vec::new(),
            partitioned_by: Vec::new(),
            watermark: None,
            options: options.map(|(key, value)| (key.to_owned(), (value.to_owned(), self.place.1))).into(),
            connectors: self.plan.catalog.connectors.clone(),
        };
        let needed = ["row".to_owned()].into();
        let uid =
            tables::source(&table, &needed, &BTreeSet::new(), &BTreeMap::new(), self.settings, self.job)?;
        Ok(Stream { uid, ..Stream::default() })
    }

    fn union(&mut self, step: Step<'_>, mut inputs: Vec<Stream>) -> Stream {
        let facts = &step.node.facts;
        let mut columns: Vec<Column> =
            facts.columns.iter().filter(|column| step.needed.contains(&column.name)).cloned().collect();
        let has_time = facts.times.values().any(|time| matches!(time, Time::Event(_) | Time::FromZone(_)));
        // Without their event time, the rows of an input that is ahead would be as old as the slowest one.
        let is_aging = step.is_aging && !facts.is_updating;
        let has_clock =
            has_time || (is_aging || facts.is_corrected) && inputs.iter().all(|input| input.clock.is_some());
        let mut output = Stream::default();
        if has_clock {
            let carried;
            (output.late_of, carried) = late::united(&inputs);
            columns.extend(
                carried[0].iter().map(|(name, value)| Column { is_nullable: true, ..column_of(name, value) }),
            );
            inputs.iter_mut().zip(carried).for_each(|(input, carried)| input.values.extend(carried));
        }
        let mut uids = Vec::new();
        for (side, mut input) in inputs.into_iter().enumerate() {
            if has_time && let Some(time) = self.plan.union_time(&step.node.inputs) {
                self.set_clock(&mut input, self.input_facts(step, side), time, 0);
            }
            let values = self.express(&mut input, &columns.iter().map(Scalar::column).collect::<Vec<_>>());
            // All inputs must have the same event time, or none.
            let clock = input.clock_value();
            let value = |value: Scalar| {
                if value.as_column() == input.clock.as_deref() && value.as_column().is_some() && !has_clock {
                    detached(&value)
                } else {
                    value
                }
            };
            let mut items: Items =
                columns.iter().map(|column| column.name.clone()).zip(values.into_iter().map(value)).collect();
            let name = free_name(CLOCK, |name| facts.has(name));
            items.extend(clock.filter(|_| has_clock).map(|clock| (name, clock)));
            self.project(&mut input, items);
            uids.push(input.uid);
            (output.columns, output.clock) = (input.columns, input.clock);
        }
        output.uid = self.add("union", &uids.iter().map(String::as_str).collect::<Vec<_>>(), Vec::new());
        output.values = columns.iter().map(|column| (column.name.clone(), Scalar::column(column))).collect();
        output
    }

    fn ready(&mut self, step: Step<'_>, ready: &Ready, mut input: Stream, second: Option<Stream>) -> Stream {
        let facts = self.input_facts(step, 0);
        if let Some(time) = &ready.time {
            self.set_clock(&mut input, facts, time, 0);
        }
        // The time attribute comes last, and so is the event time.
        let names = ready.reads.iter().filter(|name| Some(*name) != ready.time.as_ref()).chain(&ready.time);
        let (names, values): (Vec<String>, Vec<Scalar>) =
            names.filter_map(|name| Some((name.clone(), facts.value(name)?))).unzip();
        let mut fixed: Items = names.into_iter().zip(self.express(&mut input, &values)).collect();
        if let (Some(_), Some(last), Some(clock)) = (&ready.time, fixed.last_mut(), input.clock_value()) {
            last.1 = clock;
        }
        self.prepare(&mut input, Wanted { fixed, carries_late: ready.time.is_some(), ..Wanted::default() });
        let settings = ready.settings.iter().cloned().chain(self.allowed_lateness(step));
        let second = second.map(|mut stream| {
            let items = self.input_facts(step, 1).items();
            let values: Vec<Scalar> = items.iter().map(|(_, value)| value.clone()).collect();
            let values = self.express(&mut stream, &values);
            self.project(&mut stream, items.into_iter().map(|(name, _)| name).zip(values).collect());
            stream.uid
        });
        let inputs: Vec<&str> = [input.uid.as_str()].into_iter().chain(second.as_deref()).collect();
        let uid = self.job.add((&self.place.0, self.place.1), ready.kind, &inputs, settings);
        self.note_late(&mut input, &uid);
        let values = step.node.facts.items().into_iter().collect();
        Stream {
            uid,
            values,
            clock: ready.times.first().cloned(),
            keys: ready.keys.clone(),
            result_key: result_key(step, &ready.result_key()),
            ..Stream::default()
        }
    }

    fn output(&mut self, root: NodeId, replaced_by: &[String], mut stream: Stream) -> QueryOutput {
        let (node, rows_max) = (&self.plan.nodes[root], self.plan.rows_max(root));
        self.place = &node.place;
        let Facts { columns, is_updating, is_bounded, .. } = node.facts.clone();
        let values = self.express(&mut stream, &columns.iter().map(Scalar::column).collect::<Vec<_>>());
        let mut items: Items = columns.iter().map(|column| column.name.clone()).zip(values).collect();
        if node.facts.is_corrected {
            items = self.newest_of_each_key(&mut stream, items, replaced_by);
        }
        self.project(&mut stream, items);
        let keys = if is_updating { stream.keys } else { Vec::new() };
        let lifetime_us = self.plan.correction_lifetime_us(&node.facts);
        let corrections =
            lifetime_us.map(|lifetime_us| Corrections { event_time: stream.clock, lifetime_us });
        QueryOutput { uid: stream.uid, columns, is_updating, corrections, keys, is_bounded, rows_max }
    }

    /// Warns if state has no bound: its input does not end, and nothing is forgotten.
    fn warn_of_growth(&mut self, step: Step<'_>, ttl_us: Option<i64>, what: &str) {
        if ttl_us.is_none() && !step.node.facts.is_bounded {
            let cure = "bound it by a window, or SET 'table.exec.state.ttl' to forget idle keys";
            self.warn(format!("{what} for ever; {cure}"));
        }
    }

    fn warn(&mut self, text: String) {
        let warning = SqlProblem::new(self.place.1, text);
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}
