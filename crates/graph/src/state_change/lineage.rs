//! Follows the rows and columns of a plan from its sources to each operator (pure). It judges nothing.
//!
//! The names and uids of operators without state leave no trace, nor do the options of connectors. Behind an
//! operator that is restored, the columns in its state mean what they meant in the old plan: a change is
//! judged once, by the first operator that holds the column.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use arrow_schema::{DataType, Schema};
use weir_core::batch::is_changing;
use weir_core::widening::fits;
use weir_core::{OutputTag, Settings, Value};

use super::call;
use super::coverage::mark_coverage;
use super::derived_ttl::is_relay;
use super::meaning::{Columns, Digest, Lack, Meaning, cast_column, digest, is_distinct, name_of, read_by};
use super::padding::{
    PaddedColumn, deciding_lack, gathered_lacks, mark_padded, mark_results, padded_columns, summed_span,
};
use crate::call::kept::{self, Keeping, KeptResults};
use crate::catalog::Catalog;
use crate::descriptor::OperatorKind;
use crate::join::{event_time_name, visible};
use crate::join_schema::WINDOW_COLUMNS;
use crate::plan::{JobPlan, Phase, PlannedOperator, PlannedRole, Target};
use crate::time::{ProcessingTime, TimeOperator};

/// Settings that name columns.
const NAMING: [&str; 8] = [
    "key",
    "partition",
    "left_key",
    "right_key",
    "null_equal",
    "left_unique_key",
    "right_unique_key",
    "array",
];
/// Settings that are expressions.
const COMPUTING: [&str; 2] = ["condition", "order_by"];
/// Settings that do not decide which rows an operator gives.
pub(super) const INCIDENTAL: [&str; 21] = [
    "aggregates",
    // The same job has it or not, depending on the release that plans it.
    "date_back_after",
    "functions",
    "calls",
    "measures",
    "columns",
    "column",
    "as",
    "rank_column",
    "schema",
    "changes",
    "feeder",
    "flush_interval",
    "every_change",
    "running_time",
    "two_phase",
    "cache",
    "request_keys",
    "in_flight",
    "timeout",
    "retries",
];

/// What flows from one operator to the next.
#[derive(Clone, Default)]
pub(super) struct Stream {
    pub(super) columns: Columns,
    /// Which rows these are: their sources, and every filter and step on their way.
    pub(super) rows: Digest,
    /// If rows are taken back: the operators that do it, and every filter and step since.
    pub(super) updates: Option<Digest>,
    /// Whether rows from before the restore may be updated.
    pub(super) has_old_updates: bool,
    /// The uids of its sources.
    pub(super) sources: Rc<BTreeSet<String>>,
    /// How many more streams than one were united into it.
    pub(super) united_count: u64,
    /// The position of the last union, unless an operator has held its columns since.
    pub(super) last_union: Option<usize>,
    /// In an input, the position of the step that sends it.
    pub(super) sender: Option<usize>,
    /// The sum of the conditions that its rows have passed since the last operator that emits updates.
    pub(super) filters: Digest,
    /// How many streams, tables and arrays were joined to it. It tells their columns of one name apart.
    joined_count: u64,
}

/// An operator with what reaches it and what leaves it.
pub(super) struct Step<'a> {
    pub(super) operator: &'a PlannedOperator,
    pub(super) kind: OperatorKind,
    pub(super) inputs: Vec<Stream>,
    /// The settings that decide which rows it gives.
    pub(super) rule: Digest,
    /// A column that they read, and that restored rows lack.
    pub(super) deciding_lack: Option<Rc<Lack>>,
    /// The columns that some of its stored rows lack.
    pub(super) padded: Vec<PaddedColumn>,
    /// As [`summed_span`] gives it.
    pub(super) summed_span: i64,
    pub(super) output: Stream,
}

/// The steps of a plan.
pub(super) struct Lineage<'a> {
    /// Each after those that it reads.
    pub(super) steps: Vec<Step<'a>>,
    positions: BTreeMap<&'a str, usize>,
    /// Whether the SQL planner has chosen the uids, and so the names of columns in state.
    pub(super) is_generated: bool,
}

impl<'a> Lineage<'a> {
    /// `before` is the plan whose state this one restores.
    pub(super) fn of(plan: &'a JobPlan, before: Option<&Lineage<'_>>, catalog: &dyn Catalog) -> Self {
        Lineage::follow(plan, before, &[], catalog, None)
    }

    /// Of a plan whose state has these padded columns.
    pub(super) fn with_padding(plan: &'a JobPlan, padded: &[PaddedColumn], catalog: &dyn Catalog) -> Self {
        Lineage::follow(plan, None, padded, catalog, None)
    }

    /// As [`Lineage::of`], if the step with the uid `changed` computes something else than its settings
    /// suggest.
    pub(super) fn with_other_results(
        plan: &'a JobPlan,
        before: Option<&Lineage<'_>>,
        catalog: &dyn Catalog,
        changed: Option<&str>,
    ) -> Self {
        Lineage::follow(plan, before, &[], catalog, changed)
    }

    fn follow(
        plan: &'a JobPlan,
        before: Option<&Lineage<'_>>,
        padded: &[PaddedColumn],
        catalog: &dyn Catalog,
        changed: Option<&str>,
    ) -> Self {
        let operators = || {
            let all = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
            all.filter(|operator| operator.phase != Phase::Local)
        };
        let is_generated = is_generated(plan);
        let mut lineage = Lineage { steps: Vec::new(), positions: BTreeMap::new(), is_generated };
        let senders = senders(plan);
        for operator in operators() {
            let uid = operator.uid.as_str();
            let kind = match operator.role {
                PlannedRole::Source => OperatorKind::Source,
                PlannedRole::Sink => OperatorKind::Sink,
                // What cannot be read is reported by `state_changes`.
                PlannedRole::Operator => OperatorKind::read_planned(&operator.kind, uid, &operator.settings)
                    .unwrap_or(OperatorKind::RulesSample),
            };
            let own = senders.range((uid, 0)..=(uid, usize::MAX));
            let inputs = own.map(|((_, side), sender)| lineage.input(*sender, operator, *side)).collect();
            let output = Stream::default();
            let mut step = Step {
                operator,
                kind,
                inputs,
                rule: 0,
                deciding_lack: None,
                padded: Vec::new(),
                summed_span: 0,
                output,
            };
            step.summed_span = summed_span(&step, &lineage.steps);
            let old = before.and_then(|before| before.restored_by(operator));
            let mut inputs = old.map_or_else(|| step.inputs.clone(), |old| step.inputs_in_state(old));
            let padded = old.map_or(padded, |old| &old.padded);
            mark_padded(uid, &mut inputs, padded);
            let gathered = gathered_lacks(&step, old, padded, catalog);
            let joined = joined(&step.kind, &inputs);
            step.rule = rule(&step, &joined.columns).wrapping_add((changed == Some(uid)).into());
            step.deciding_lack = deciding_lack(&step, &inputs, &gathered, catalog);
            step.output = step.output(&inputs, joined);
            mark_results(&mut step, &inputs, &gathered);
            mark_coverage(&mut step, old, &gathered);
            step.padded = padded_columns(&step, &inputs, &gathered);
            step.note_updates(old.is_some());
            if let Some(old) = old.filter(|_| step.kind == OperatorKind::Source) {
                for (name, meaning) in &mut step.output.columns {
                    meaning.is_finer = is_finer(name, &old.operator.output, &operator.output);
                }
                if !is_generated {
                    step.follow_renamed_columns(old, catalog);
                }
            }
            if step.kind == OperatorKind::Union {
                step.output.last_union = Some(lineage.steps.len());
            }
            lineage.positions.insert(uid, lineage.steps.len());
            lineage.steps.push(step);
        }
        lineage
    }

    pub(super) fn step(&self, uid: &str) -> Option<&Step<'a>> {
        self.positions.get(uid).map(|position| &self.steps[*position])
    }

    /// The step whose state an operator of another plan gets.
    pub(super) fn restored_by(&self, operator: &PlannedOperator) -> Option<&Step<'a>> {
        self.step(operator.uid.as_str())
            .filter(|step| step.operator.kind == operator.kind && step.has_state() && !is_relay(operator))
    }

    fn input(&self, (sender, output): (&str, OutputTag), reader: &PlannedOperator, side: usize) -> Stream {
        let schema = &reader.inputs[side];
        let mut stream = match (self.step(sender), output) {
            (Some(sender), OutputTag::Main | OutputTag::Side(_)) => sender.output.clone(),
            (Some(sender), OutputTag::Late | OutputTag::Shadow) => {
                let rows = digest((sender.output.rows, output == OutputTag::Late));
                Stream { rows, ..sender.inputs.first().cloned().unwrap_or_default() }
            }
            _ => Stream::default(),
        };
        stream.columns = columns_of(schema, |name| stream.columns.get(name).cloned(), "side output");
        stream.sender = self.positions.get(sender).copied();
        // To a sink, signed rows are new rows.
        if reader.role == PlannedRole::Sink && !is_changing(schema) {
            (stream.updates, stream.has_old_updates) = (None, false);
        }
        stream
    }
}

/// What the uids of the operators of one view and kind share, if it has the form that the SQL planner gives:
/// `<owner>-<kind>`, with a number from the second one on.
pub(super) fn family(operator: &PlannedOperator) -> Option<&str> {
    family_of(operator.uid.as_str(), &operator.kind)
}

/// Whether a planner has named all operators, as that of SQL does.
pub(super) fn is_generated(plan: &JobPlan) -> bool {
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.all(|operator| operator.phase == Phase::Local || family(operator).is_some())
}

/// The uid without its number, if it has the form that a planner gives to an operator of this kind.
pub fn family_of<'a>(uid: &'a str, kind: &str) -> Option<&'a str> {
    if uid.contains('~') {
        return Some(uid);
    }
    let numbered = uid.rsplit_once('-').filter(|(_, number)| number.parse::<u32>().is_ok());
    let stem = numbered.map_or(uid, |(stem, _)| stem);
    stem.strip_suffix(kind)?.ends_with('-').then_some(stem)
}

/// The operator and its output that feed each input of each operator. The two phases of a window are one.
fn senders(plan: &JobPlan) -> BTreeMap<(&str, usize), (&str, OutputTag)> {
    let mut senders = BTreeMap::new();
    for vertex in &plan.vertices {
        for sender in &vertex.operators {
            for route in &sender.routes {
                let (reader, side) = match route.target {
                    Target::Operator { index, input } => (&vertex.operators[index], input),
                    Target::Edge(edge) => {
                        let edge = &plan.edges[edge.index()];
                        (&plan.vertices[edge.target.index()].operators[0], edge.input)
                    }
                };
                if reader.phase != Phase::Final {
                    senders.insert((reader.uid.as_str(), side), (sender.uid.as_str(), route.output));
                }
            }
        }
    }
    senders
}

/// The columns of a schema. One that is not `known` is told by its name and its `origin`.
fn columns_of(schema: &Schema, known: impl Fn(&str) -> Option<Meaning>, origin: &str) -> Columns {
    let column = |name: &String| known(name).unwrap_or_else(|| Meaning::new((origin, name), name));
    visible(schema).iter().map(|field| (field.name().clone(), column(field.name()))).collect()
}

/// Whether a column was `FLOAT` and is now `DOUBLE`, or an array of them.
pub(super) fn is_finer(name: &str, old: &Schema, new: &Schema) -> bool {
    let element = |schema: &Schema| {
        let mut data_type = schema.field_with_name(name).ok()?.data_type();
        while let DataType::List(item) = data_type {
            data_type = item.data_type();
        }
        Some(data_type.clone())
    };
    element(old) == Some(DataType::Float32) && element(new) == Some(DataType::Float64)
}

/// The first input, and for a join the columns of the second one beside its own.
fn joined(kind: &OperatorKind, inputs: &[Stream]) -> Stream {
    let mut stream = inputs.first().cloned().unwrap_or_default();
    if let (OperatorKind::Join(_) | OperatorKind::WindowJoin(_), [left, right]) = (kind, inputs) {
        for (name, own) in &right.columns {
            let meaning = Meaning::new(("joined", left.joined_count, own.digest), &own.text);
            let meaning = Meaning {
                is_padded: own.is_padded,
                is_finer: own.is_finer,
                lack: own.lack.clone(),
                ..meaning
            };
            stream.columns.entry(name.clone()).or_insert(meaning);
        }
        stream.filters = left.filters.wrapping_add(right.filters);
        stream.joined_count = left.joined_count.saturating_add(right.joined_count).saturating_add(1);
        Rc::make_mut(&mut stream.sources).extend(right.sources.iter().cloned());
    }
    stream
}

/// The texts of a setting that is one, or a list of them.
fn texts(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::List(items)) => items.iter().filter_map(Value::as_text).collect(),
        other => other.and_then(Value::as_text).into_iter().collect(),
    }
}

/// Another password gives the same rows. Another user may not. The table itself checks the padding.
fn lookup_table(mut table: BTreeMap<String, Value>) -> Digest {
    let is_of_padding = |name: &str| matches!(name, "char_padding" | "compared_columns");
    table.retain(|name, _| !name.ends_with("password") && !is_of_padding(name));
    digest(format!("{:?}", Value::Map(table)))
}

fn rule(step: &Step<'_>, columns: &Columns) -> Digest {
    if let OperatorKind::Call(own) = &step.kind {
        return call::rule(own, columns);
    }
    // New code is the same stage, so that it can be mended without losing the state in it and behind it.
    if let OperatorKind::PythonProcess(stage) = &step.kind {
        return digest(&stage.key);
    }
    let setting = |(name, value): (&String, &Value)| {
        let each = texts(Some(value)).into_iter();
        let value = if NAMING.contains(&name.as_str()) {
            digest(Vec::from_iter(each.map(|column| columns.get(column).map(|meaning| meaning.digest))))
        } else if COMPUTING.contains(&name.as_str()) {
            digest(Vec::from_iter(each.map(|sql| Meaning::of(sql, columns).digest)))
        } else if let (OperatorKind::Lookup(lookup), "table") = (&step.kind, name.as_str()) {
            lookup_table(lookup.table.clone())
        } else {
            digest(format!("{value:?}"))
        };
        digest((name, value))
    };
    // The same script gives a changelog a TTL or not, depending on the release that plans it.
    let is_changelog = matches!(step.kind, OperatorKind::Changelog(_));
    let is_incidental = |name: &str| {
        INCIDENTAL.contains(&name)
            || name.starts_with(crate::rebuild::PREFIX)
            || is_changelog && name == "state_ttl"
            || step.keeping().is_some() && kept::SETTINGS.contains(&name)
    };
    let deciding = step.operator.settings.iter().filter(|(name, _)| !is_incidental(name));
    digest(Vec::from_iter(deciding.map(setting)))
}

impl Step<'_> {
    /// Whether it remembers anything, in Weir or in the system that it writes to.
    pub(super) fn has_state(&self) -> bool {
        use OperatorKind::*;
        if let ChangeTime(_) = self.kind {
            return ProcessingTime::key_of_changes(&self.operator.inputs[0]).is_some();
        }
        if let PythonProcess(stage) = &self.kind {
            return !stage.key.is_empty() || self.operator.inputs.len() > 1;
        }
        if is_relay(self.operator) {
            return false;
        }
        if let Call(_) | Lookup(_) | Time(_) = self.kind {
            return self.kept_results().is_some();
        }
        !matches!(
            self.kind,
            Filter(_) | Project(_) | FlatMap(_) | Union | KeyBy(_) | Watermark(_) | RulesSample
        )
    }

    /// Its settings, if it can keep the results of rows that update.
    pub(super) fn keeping(&self) -> Option<Keeping> {
        Keeping::of(&self.kind, self.operator.inputs.first()?)
    }

    pub(super) fn kept_results(&self) -> Option<KeptResults> {
        KeptResults::of(&self.kind, self.operator.inputs.first()?)
    }

    /// Whether it restores the results of all rows that are live in the job `before`.
    pub(super) fn has_all_results_of(&self, before: &Lineage<'_>) -> bool {
        before.restored_by(self.operator).and_then(Step::keeping).is_some_and(Keeping::is_complete)
    }

    /// Whether whole rows are in its state.
    pub(super) fn keeps_rows(&self) -> bool {
        use OperatorKind::*;
        match &self.kind {
            Window(_) | GroupAggregate(_) | LastByKey(_) | KeptIds(_) => false,
            Rules(_) | RulesCheck(_) | Quality(_) | QualityResults(_) => false,
            Geofence(_) | FencesCheck(_) | Process(_) | PythonProcess(_) | Call(_) | Lookup(_) => false,
            Time(_) => false,
            FirstByKey(first) => !first.processing_time,
            Over(over) => !over.is_on_arrival,
            Sink => self.inputs[0].updates.is_some(),
            _ => self.has_state(),
        }
    }

    /// The columns of an input by which its state is found or ordered.
    pub(super) fn key_columns(&self, side: usize) -> BTreeSet<&str> {
        let (columns, key) = (&self.inputs[side].columns, self.kind.input_key(side).unwrap_or_default());
        let keys = key.iter().filter_map(|name| Some(columns.get_key_value(name)?.0.as_str()));
        let orders = texts(self.operator.settings.get("order_by"));
        keys.chain(orders.into_iter().flat_map(|sql| read_by(sql, columns))).collect()
    }

    /// The columns that its calls with `DISTINCT` read.
    pub(super) fn distinct_columns(&self, side: usize) -> BTreeSet<&str> {
        let calls = self.calls().into_iter().filter(|(sql, _)| is_distinct(sql));
        calls.flat_map(|(sql, _)| read_by(sql, &self.inputs[side].columns)).collect()
    }

    /// What decides, in a step without state, which rows it gives.
    pub(super) fn conditions(&self) -> Vec<Digest> {
        use OperatorKind::*;
        match &self.kind {
            Filter(filter) => Meaning::conditions(&filter.predicate, &self.inputs[0].columns),
            FlatMap(_) | Lookup(_) | Time(TimeOperator::WindowAssign(_)) => vec![self.rule],
            Call(_) if call::chooses_rows(self.operator) => vec![self.rule],
            _ => Vec::new(),
        }
    }

    /// The event time of an input, if its state depends on that.
    pub(super) fn time_column(&self, side: usize) -> Option<&str> {
        event_time_name(&self.operator.inputs[side])
            .filter(|_| self.kind.needs_event_time())
            .map(String::as_str)
    }

    /// All columns of an input that its state is made of.
    pub(super) fn held_columns(&self, side: usize) -> BTreeSet<&str> {
        let (columns, mut held) = (&self.inputs[side].columns, self.key_columns(side));
        if self.keeps_rows() {
            return columns.keys().map(String::as_str).collect();
        }
        held.extend(self.calls().into_iter().flat_map(|(sql, _)| read_by(sql, columns)));
        held.extend(self.time_column(side));
        if let OperatorKind::Process(process) = &self.kind {
            held.extend(process.read_of(side).iter().map(|field| field.name().as_str()));
        }
        held
    }

    /// Its aggregates or measures, each with a description of its window or frame.
    pub(super) fn calls(&self) -> Vec<(&str, String)> {
        let (calls, span) = match &self.kind {
            OperatorKind::Window(window) => (&window.aggregates, format!("{:?}", window.window)),
            OperatorKind::GroupAggregate(group) => (&group.aggregates, String::new()),
            OperatorKind::Pattern(pattern) => (&pattern.measures, String::new()),
            OperatorKind::Over(over) => {
                let spans = over.calls.iter().map(|call| match call.gap {
                    0 => format!("{:?}", call.frame),
                    gap => format!("{:?} to {gap}", call.frame),
                });
                return over.calls.iter().map(|call| call.sql.as_str()).zip(spans).collect();
            }
            _ => return Vec::new(),
        };
        calls.iter().map(|sql| (sql.as_str(), span.clone())).collect()
    }

    /// Whether its state has the values of its aggregates, and not only the rows that they are computed from.
    pub(super) fn has_totals(&self) -> bool {
        match &self.kind {
            OperatorKind::Over(over) => over.order_by.is_none(),
            kind => matches!(kind, OperatorKind::Window(_) | OperatorKind::GroupAggregate(_)),
        }
    }

    /// The names of the aggregates in its state.
    pub(super) fn aggregates(&self) -> Vec<String> {
        self.calls().iter().filter(|_| self.has_totals()).filter_map(|(sql, _)| name_of(sql)).collect()
    }

    /// Its inputs as the state of `old` has them.
    fn inputs_in_state(&self, old: &Step<'_>) -> Vec<Stream> {
        let mut inputs = self.inputs.clone();
        for (side, (input, before)) in inputs.iter_mut().zip(&old.inputs).enumerate() {
            let held = old.held_columns(side);
            for (name, meaning) in &mut input.columns {
                match before.columns.get(name) {
                    Some(was) if held.contains(name.as_str()) => {
                        let lack = meaning.lack.take();
                        *meaning = Meaning { is_finer: meaning.is_finer, lack, ..was.clone() };
                    }
                    None if self.keeps_rows() => {
                        let padded = Meaning::new(("padded", meaning.digest), &meaning.text);
                        let uid = self.operator.uid.to_string();
                        let lack = Some(Rc::new(Lack { uid, column: name.clone(), is_aggregate: false }));
                        *meaning = Meaning { is_padded: true, is_finer: meaning.is_finer, lack, ..padded };
                    }
                    _ => {}
                }
            }
        }
        inputs
    }

    fn output(&self, inputs: &[Stream], mut stream: Stream) -> Stream {
        use OperatorKind::*;
        let (uid, kind) = (self.operator.uid.as_str(), self.operator.kind.as_str());
        let computed = self.computed(&stream);
        let known = |name: &str| computed.get(name).or(stream.columns.get(name)).cloned();
        let columns =
            columns_of(&self.operator.output, known, if inputs.is_empty() { "source" } else { kind });
        let mut select = |by: &dyn Fn(Digest) -> Digest| {
            (stream.rows, stream.updates) = (by(stream.rows), stream.updates.map(by));
        };
        match &self.kind {
            Union => return united(inputs),
            Source => (stream.rows, stream.sources) = (digest(uid), Rc::new([uid.to_owned()].into())),
            Filter(filter) => {
                let Meaning { conjuncts, is_finer, .. } = Meaning::of(&filter.predicate, &inputs[0].columns);
                select(&|rows| rows.wrapping_add(conjuncts));
                stream.filters = stream.filters.wrapping_add(conjuncts);
                // The retraction of a row that passed as a `FLOAT` may not pass as a `DOUBLE`.
                stream.updates = stream.updates.map(|updates| updates.wrapping_add(is_finer.into()));
            }
            FlatMap(_) | Lookup(_) | Time(TimeOperator::WindowAssign(_)) => {
                select(&|rows| digest((kind, rows, self.rule)));
                stream.joined_count = stream.joined_count.saturating_add(1);
            }
            Call(_) if call::chooses_rows(self.operator) => {
                select(&|rows| digest((kind, rows, self.rule)));
                stream.joined_count = stream.joined_count.saturating_add(1);
            }
            // A `changelog` comes and goes with the plan, while the rows stay the same.
            Changelog(_) | NewestRows(_) | Call(_) | Time(TimeOperator::Random(..)) => {}
            _ if self.has_state() => {
                if !matches!(self.kind, LastByKey(_)) {
                    stream.last_union = None;
                }
                stream.rows = digest((uid, self.rule, Vec::from_iter(inputs.iter().map(|input| input.rows))));
            }
            _ => {}
        }
        Stream { columns, ..stream }
    }

    /// An operator with state takes back just what it has emitted, whatever has happened to its input.
    fn note_updates(&mut self, is_restored: bool) {
        let (uid, has_state) = (self.operator.uid.as_str(), self.has_state());
        let output = &mut self.output;
        match self.kind {
            OperatorKind::Changelog(_) if is_restored => output.has_old_updates = true,
            // It does not know the rows that have left.
            OperatorKind::Changelog(_) if has_state && output.has_old_updates => {
                output.updates = Some(digest(uid))
            }
            OperatorKind::Changelog(_) | OperatorKind::NewestRows(_) => {}
            // A change is an ordinary row to it.
            OperatorKind::PythonProcess(_) => (output.updates, output.has_old_updates) = (None, false),
            // They take back only what their input does.
            OperatorKind::Call(_)
            | OperatorKind::Lookup(_)
            | OperatorKind::Time(TimeOperator::Random(..)) => {}
            _ if has_state => {
                output.updates = is_changing(&self.operator.output).then(|| digest(uid));
                let has_old = is_restored || self.inputs.iter().any(|input| input.has_old_updates);
                output.has_old_updates = has_old && output.updates.is_some();
                if output.updates.is_some() {
                    output.filters = 0;
                }
            }
            _ => {}
        }
    }

    /// The columns that it does not pass on as they are.
    fn computed(&self, input: &Stream) -> Columns {
        let (kind, columns) = (self.operator.kind.as_str(), &input.columns);
        let of = |name: &String| columns.get(name).map(|meaning| meaning.digest);
        let time = self.operator.inputs.first().and_then(|schema| of(event_time_name(schema)?));
        let keys: Vec<_> = self.kind.input_key(0).unwrap_or_default().iter().map(of).collect();
        let mut computed = Columns::new();
        for (sql, span) in self.calls() {
            let call = Meaning::of(sql, columns);
            let result = Meaning::new((kind, call.digest, span, &keys), &call.text);
            let result = Meaning { is_finer: call.is_finer, lack: call.lack, ..result };
            computed.insert(name_of(sql).unwrap_or_default(), result);
        }
        let mut add = |name: &str, parts: Digest, text: &str| {
            computed.insert(name.to_owned(), Meaning::new(parts, text));
        };
        match &self.kind {
            OperatorKind::Project(project) => return self.projected(&project.columns, columns),
            OperatorKind::Watermark(strategy) => {
                let time = strategy.time.as_ref().map(|sql| Meaning::of(sql, columns));
                return time.map(|time| (strategy.column.clone(), time)).into_iter().collect();
            }
            OperatorKind::Window(crate::descriptor::WindowAggregate { window, .. })
            | OperatorKind::Time(TimeOperator::WindowAssign(window)) => {
                let window = format!("{window:?}");
                WINDOW_COLUMNS.iter().for_each(|name| add(name, digest((name, &window, time)), name));
            }
            OperatorKind::Time(TimeOperator::Shift(shift)) => {
                add(&shift.column, digest((kind, time, self.rule)), "a shifted event time");
            }
            OperatorKind::Time(other) => {
                other.columns().iter().for_each(|name| add(name, digest(kind), kind))
            }
            OperatorKind::FlatMap(flat_map) => {
                let text = format!("an element of {}", flat_map.array);
                add(&flat_map.name, digest((kind, input.joined_count, of(&flat_map.array))), &text);
            }
            OperatorKind::Call(own) => {
                return call::results(own, self.operator, self.rule, input.joined_count);
            }
            OperatorKind::Lookup(lookup) => {
                let key: Vec<_> = lookup.left_key.iter().map(of).collect();
                for item in lookup.columns.iter().flatten() {
                    let column = Meaning::of(item, &Columns::new());
                    let parts = digest((kind, input.joined_count, &key, column.digest));
                    add(&name_of(item).unwrap_or_default(), parts, &column.text);
                }
            }
            _ => {}
        }
        computed
    }

    fn projected(&self, items: &[String], columns: &Columns) -> Columns {
        let (input, output) = (&self.operator.inputs[0], &self.operator.output);
        let item = |sql: &String| {
            let name = name_of(sql)?;
            // A wider number is the same number.
            let widened = cast_column(sql).filter(|column| {
                let types = input.field_with_name(column).ok().zip(output.field_with_name(&name).ok());
                types.is_some_and(|(from, to)| {
                    from.data_type().is_numeric() && fits(from.data_type(), to.data_type())
                })
            });
            let widened = widened.and_then(|column| columns.get(&column).cloned());
            Some((name, widened.unwrap_or_else(|| Meaning::of(sql, columns))))
        };
        items.iter().filter_map(item).collect()
    }

    /// A column that a source declares in the place of one that it no longer declares is that one, renamed.
    /// SQL declares only the columns that are read, so there it could be any other.
    fn follow_renamed_columns(&mut self, old: &Step<'_>, catalog: &dyn Catalog) {
        if old.output.columns.keys().all(|name| self.output.columns.contains_key(name)) {
            return;
        }
        let declared = |operator: &PlannedOperator| {
            let settings = Settings::new(operator.uid.as_str(), &operator.settings);
            catalog.source(&operator.kind, &settings).map(|source| source.schema)
        };
        let Some((was, is)) = declared(old.operator).zip(declared(self.operator)) else { return };
        for (before, now) in was.fields().iter().zip(is.fields()) {
            if is.index_of(before.name()).is_err()
                && was.index_of(now.name()).is_err()
                && let Some(meaning) = old.output.columns.get(before.name())
            {
                self.output.columns.insert(now.name().clone(), meaning.clone());
            }
        }
    }
}

/// The order of branches does not matter, unless two of them have the same updates: only their order says
/// which values of different columns make a row.
fn united(inputs: &[Stream]) -> Stream {
    let mut counts: BTreeMap<Digest, u32> = BTreeMap::new();
    let mut tag = |updates: Digest| {
        let count = counts.entry(updates).or_default();
        *count += 1;
        digest((updates, *count))
    };
    let tags: Vec<Option<Digest>> = inputs.iter().map(|input| input.updates.map(&mut tag)).collect();
    let column = |name: &String| {
        let (mut branches, mut texts, mut is_padded) = (BTreeSet::new(), BTreeSet::new(), true);
        for (own, tag) in inputs.iter().zip(&tags).filter_map(|(of, tag)| Some((of.columns.get(name)?, tag)))
        {
            match tag {
                Some(tag) => _ = branches.insert(digest((tag, own.digest))),
                None => branches.extend(own.alternatives()),
            }
            texts.insert(&*own.text);
            is_padded &= own.is_padded;
        }
        let united = Meaning::new(&branches, &Vec::from_iter(texts).join(" or "));
        let own = || inputs.iter().filter_map(|input| input.columns.get(name));
        let is_finer = own().any(|meaning| meaning.is_finer);
        let lack = own().find_map(|meaning| meaning.lack.clone());
        match branches.len() {
            1 => Meaning { is_finer, lack, ..inputs[0].columns[name].clone() },
            _ => Meaning { branches: branches.into_iter().collect(), is_padded, is_finer, lack, ..united },
        }
    };
    let rows = |input: &Stream| {
        digest((input.rows, Vec::from_iter(input.columns.values().map(|meaning| meaning.digest))))
    };
    let more = |count: u64, input: &Stream| count.saturating_add(input.united_count).saturating_add(1);
    let columns: Columns = inputs[0].columns.keys().map(|name| (name.clone(), column(name))).collect();
    Stream {
        columns,
        last_union: None,
        sender: None,
        filters: inputs.iter().map(|input| input.filters).fold(0, Digest::wrapping_add),
        rows: inputs.iter().map(rows).fold(0, Digest::wrapping_add),
        updates: tags.iter().flatten().copied().reduce(Digest::wrapping_add),
        has_old_updates: inputs.iter().any(|input| input.has_old_updates),
        sources: Rc::new(inputs.iter().flat_map(|input| input.sources.iter().cloned()).collect()),
        united_count: inputs.iter().fold(0, more) - 1,
        joined_count: inputs.iter().map(|input| input.joined_count).max().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_and_compared_columns_of_a_lookup_leave_no_trace() {
        for (name, is_same) in [("password", true), ("sentinel_password", true), ("url", false)] {
            let with = |value: &str| lookup_table([(name.to_owned(), Value::from(value))].into());
            assert_eq!(with("a") == with("b"), is_same, "{name}");
        }
        let compared = [("compared_columns".to_owned(), Value::from("a"))];
        assert!(lookup_table(compared.into()) == lookup_table(BTreeMap::new()));
    }
}
