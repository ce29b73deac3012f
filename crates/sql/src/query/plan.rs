//! The logical plan: relational operators over columns with unique names. The binder builds it, the emitter
//! turns it into operators of a job. It must not know syntax, nor the settings of operators.
//!
//! Nodes are never changed, come after their inputs, and exist once: asking for an equal node gives the one
//! that is there. So views and equal subqueries are shared, and a pass over the plan is a loop. Rewrites
//! happen while the plan is built ([`rewrite`], [`join`]), because what a query may do with time depends on
//! them.

mod arrival;
mod batch;
mod call;
mod changes;
mod condition;
mod constant;
mod explain;
mod facts;
mod join;
mod lateness;
mod links;
mod live_rows;
mod lookup;
mod renewal;
mod rewrite;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use weir_core::Value;

pub(super) use batch::{Between, OverAtEnd};
pub(super) use call::{Invocation, Results};
pub(super) use changes::ONLY_GROUPED;
pub(super) use condition::{Comparison, Condition, Term, Test};
use facts::Bound;
pub(super) use facts::{Facts, LATE_SIGN, Time};
pub(super) use join::{Join, JoinKind, Method, Wait};
pub(super) use links::StoredColumns;
pub(super) use lookup::Lookup;
pub(super) use renewal::Renewal;

use crate::catalog::SqlCatalog;
use crate::limits::{RELATION_COLUMNS_MAX, too_large, too_wide};
use crate::problem::{Position, Result, SqlProblem};
use crate::query::ResultVersion;
use crate::scalar::Scalar;
use crate::settings::SessionSettings;
use crate::sql_type::Column;

/// Most nodes of a plan, those that rewrites have left behind included.
const NODES_MAX: usize = 20_000;

/// The index of a node.
pub(super) type NodeId = usize;

/// Expressions, each with the name of the column that it gives.
pub(super) type Items = Vec<(String, Scalar)>;

/// The table or view that a node belongs to, and its place in the script.
pub(super) type Place = (String, Position);

pub(super) struct Plan<'a> {
    pub(super) catalog: &'a SqlCatalog,
    settings: &'a SessionSettings,
    /// The time zone of the session.
    pub(super) zone: &'a str,
    pub(super) nodes: Vec<Node>,
    /// The place that new nodes get.
    pub(super) place: Place,
    /// The nodes by their inputs and [`Op::digest`].
    readers: BTreeMap<(Vec<NodeId>, u64), Vec<NodeId>>,
    /// The nodes that several queries may read, through a view. Rewrites avoid copies of their state.
    shared: BTreeSet<NodeId>,
    /// The nodes that give no more rows after so many, because of a `LIMIT`.
    pub(super) limits: BTreeMap<NodeId, u64>,
}

/// The nodes of a plan, for another one to go on with.
#[derive(Default)]
pub(super) struct Nodes(Vec<Node>, BTreeMap<(Vec<NodeId>, u64), Vec<NodeId>>);

pub(super) struct Node {
    pub(super) op: Op,
    pub(super) inputs: Vec<NodeId>,
    pub(super) facts: Facts,
    pub(super) place: Place,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Op {
    Scan {
        table: String,
        options: BTreeMap<String, String>,
    },
    /// The rows of a table that other operators of the job find late.
    Late {
        table: String,
    },
    OneRow,
    /// Adds `PROCTIME()` as a column of this name. A row that is taken back has the time at which it came.
    ProcessingTime(String),
    /// The same for rows that update, where the column becomes their one `row_times`.
    ChangeClock(String),
    /// Adds the column of the operator `random`, or that of `current_watermark` for this time attribute.
    Stamp {
        kind: &'static str,
        time: Option<String>,
        column: Column,
        /// The view or query that asks for it. Calls differ by their places, which two scripts can share.
        owner: String,
        /// Where rows update, calls are only counted, so each `SELECT` needs its own bytes: its first call.
        first_draw: Option<Position>,
    },
    /// A new row for each change, with its sign in a column. `time` is one of the input's `row_times`.
    Signed {
        time: String,
        sign: Column,
    },
    /// Makes changes of signed rows again. A retraction gets the values that its row had in the columns
    /// `found`, which follow from those in `reads`.
    Unsigned {
        sign: String,
        reads: BTreeSet<String>,
        found: BTreeSet<String>,
    },
    Project(Items),
    Filter(Vec<Condition>),
    /// One row for each element, which is added as a column.
    Unnest {
        array: Scalar,
        element: Column,
        keeps_empty: bool,
    },
    /// The columns of all inputs have the same names and types.
    Union,
    /// Each row once for each of its windows.
    Assign(Windowing),
    Aggregate(Aggregate),
    Over(Over),
    OverAtEnd(OverAtEnd),
    /// The final rows of a batch, with this timestamp as their clock. It stands still until they have ended.
    Timed(String),
    Rank(Rank),
    Join(Join),
    Lookup(Lookup),
    /// With its place, if it is not deterministic.
    Invoke(Invocation, Option<Place>),
    Sort(Vec<Ordering>),
    Ready(Ready),
    /// One version of each corrected row.
    AppendOnly(ResultVersion),
}

/// How time is cut into windows. **Units**: microseconds.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Window {
    /// `tumble`, `hop`, `cumulate` or `session`.
    pub(super) kind: &'static str,
    /// Under the names of the job graph: `size`, `slide`, `step`, `gap`, `offset`.
    pub(super) lengths: BTreeMap<&'static str, i64>,
    /// Whether it cuts the wall time of the session's zone, and that is not UTC.
    pub(super) is_zoned: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Windowing {
    pub(super) window: Window,
    /// The time attribute of the input.
    pub(super) time: String,
    /// Only of sessions.
    pub(super) partition: Vec<Scalar>,
    /// The names of the columns for the start and the end.
    pub(super) bounds: [String; 2],
}

/// Gives the keys, the bounds if it has windows of its own, then the calls.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Aggregate {
    pub(super) keys: Items,
    pub(super) calls: Vec<Call>,
    pub(super) span: Span,
    /// Whether it takes its rows back itself, whoever reads them.
    pub(super) retracts: bool,
}

/// For how long a group takes rows.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Span {
    /// For ever; each row updates the result.
    Unbounded {
        ttl_us: Option<i64>,
    },
    Windows(Windowing),
    /// Until the end of the window that the rows already have, which is in this column.
    Attached {
        end: String,
    },
    /// The same, and each row updates the result.
    Early {
        end: String,
    },
}

/// A call of an aggregate or window function of job graphs.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Call {
    pub(super) function: &'static str,
    pub(super) is_distinct: bool,
    pub(super) arguments: Vec<Scalar>,
    pub(super) filter: Option<Scalar>,
    pub(super) result: Column,
    /// A user's aggregate. `function` is empty then.
    pub(super) user: Option<UserFunction>,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct UserFunction {
    /// As the script names it, in lower case.
    pub(super) name: String,
    /// The completed settings of one in Python.
    pub(super) carried: Option<std::sync::Arc<BTreeMap<String, Value>>>,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Over {
    pub(super) partition: Vec<Scalar>,
    pub(super) time: String,
    pub(super) calls: Vec<(Call, Frame)>,
    /// Whether rows do not wait for the watermark, although the time is an event time.
    pub(super) skips_watermark: bool,
    /// The lead beyond which a row counts as having a wrong clock, if the hint gives one.
    pub(super) date_back_after_us: Option<i64>,
}

/// How far back from the current row a call looks; `None` is unbounded.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Frame {
    Rows(Option<i64>),
    /// **Units**: microseconds.
    Range(Option<i64>),
    /// As `Rows`, but it ends so many rows before the current one.
    RowsBefore(Option<i64>, i64),
    /// As `Range`, but it ends so long before the current row.
    RangeBefore(Option<i64>, i64),
}

/// Numbers the rows of each partition, and keeps those after `offset` and up to `last`.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Rank {
    pub(super) function: &'static str,
    pub(super) partition: Vec<Scalar>,
    pub(super) order: Vec<Ordering>,
    pub(super) column: String,
    pub(super) offset: i64,
    /// `None` until a filter on the rank is found.
    pub(super) last: Option<i64>,
}

/// Which operator a [`Rank`] needs.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Ranking<'a> {
    /// Without a limit, in the order of this time attribute.
    Running(&'a str),
    /// Without a limit and in another order: a row may move all others.
    Unlimited,
    /// Within the windows whose start and end are in these columns.
    Window(&'a str, &'a str),
    /// The first row by this time attribute.
    First(&'a str),
    /// The last row by this time attribute.
    Last(&'a str),
    Top,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Ordering {
    pub(super) value: Scalar,
    pub(super) is_descending: bool,
    pub(super) has_nulls_first: bool,
}

/// An operator whose settings the binder has written itself. A second input gives it the columns of `reads`
/// that it has, and no time.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Ready {
    pub(super) kind: &'static str,
    pub(super) settings: Vec<(&'static str, Value)>,
    /// Its input has these columns, under these names, and its event time.
    pub(super) reads: BTreeSet<String>,
    /// The time attribute that must be the event time of its input.
    pub(super) time: Option<String>,
    /// Its output.
    pub(super) columns: Vec<Column>,
    /// The columns of its output that equal its event time; the first is that column itself.
    pub(super) times: Vec<String>,
    pub(super) is_updating: bool,
    /// The sets of columns that identify a row, if it updates its rows.
    pub(super) keys: Vec<Vec<String>>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(catalog: &'a SqlCatalog, settings: &'a SessionSettings) -> Self {
        let (readers, shared, limits) = Default::default();
        let zone = settings.time_zone();
        Plan { catalog, settings, zone, nodes: Vec::new(), place: Place::default(), readers, shared, limits }
    }

    pub(super) fn into_nodes(self) -> Nodes {
        Nodes(self.nodes, self.readers)
    }

    /// Gives a new plan its first nodes.
    pub(super) fn put_nodes(&mut self, Nodes(nodes, readers): Nodes) {
        (self.nodes, self.readers) = (nodes, readers);
    }

    pub(super) fn facts(&self, node: NodeId) -> &Facts {
        &self.nodes[node].facts
    }

    /// After how many rows a node gives no more, if that is known.
    pub(super) fn rows_max(&self, mut node: NodeId) -> Option<u64> {
        // These give a row for each of their input.
        while let Op::Project(_) | Op::ProcessingTime(_) | Op::Stamp { .. } = self.nodes[node].op {
            node = self.nodes[node].inputs[0];
        }
        self.limits.get(&node).copied()
    }

    /// A problem at the place that is being planned.
    pub(super) fn problem(&self, reason: impl Into<String>) -> SqlProblem {
        SqlProblem::new(self.place.1, reason)
    }

    /// The node that does this with these inputs.
    pub(super) fn add(&mut self, op: Op, inputs: Vec<NodeId>) -> Result<NodeId> {
        let key = (inputs.clone(), op.digest());
        if let Some(equal) = self.readers.get(&key).into_iter().flatten().find(|id| self.nodes[**id].op == op)
        {
            return Ok(*equal);
        }
        if self.nodes.len() == NODES_MAX {
            let why = format!("a plan has at most {NODES_MAX} steps; split it into several jobs");
            return Err(too_large(self.place.1, why));
        }
        let facts = self.with_corrections(&op, &inputs, self.derive(&op, &inputs)?);
        if facts.columns.len() > RELATION_COLUMNS_MAX {
            return Err(too_wide(self.place.1));
        }
        self.readers.entry(key).or_default().push(self.nodes.len());
        self.nodes.push(Node { op, inputs, facts, place: self.place.clone() });
        Ok(self.nodes.len() - 1)
    }

    /// Says that a node has a name, so that several queries may read it.
    pub(super) fn share(&mut self, node: NodeId) {
        let mut open = vec![node];
        while let Some(node) = open.pop() {
            if self.shared.insert(node) {
                open.extend(&self.nodes[node].inputs);
            }
        }
    }

    /// The columns of each node that are read when all columns of the roots are; `None` for nodes that are
    /// not.
    pub(super) fn needs(&self, roots: &[NodeId]) -> Vec<Option<BTreeSet<String>>> {
        let mut needs: Vec<Option<BTreeSet<String>>> = vec![None; self.nodes.len()];
        for root in roots {
            needs[*root] = Some(self.facts(*root).names().map(str::to_owned).collect());
        }
        for (id, node) in self.nodes.iter().enumerate().rev() {
            let Some(needed) = needs[id].clone() else { continue };
            let mut read = node.op.reads(&needed);
            if !matches!(node.op, Op::Project(_) | Op::Aggregate(_) | Op::Ready(_)) {
                read.extend(needed.iter().map(String::as_str));
            }
            for input in &node.inputs {
                let own = self.facts(*input).names().filter(|name| read.contains(name));
                needs[*input].get_or_insert_default().extend(own.map(str::to_owned));
            }
        }
        needs
    }

    /// For each node, whether all who read it would have to remember its rows to take them back. Then it does
    /// so itself. A sink may do with upserts, which also replace the rows of keys that were forgotten.
    pub(super) fn retracting(&self, roots: &[NodeId]) -> Vec<bool> {
        let (mut retracts, readers) = (vec![true; self.nodes.len()], self.reader_counts(roots));
        roots.iter().for_each(|root| retracts[*root] = false);
        for (id, node) in self.nodes.iter().enumerate().rev().filter(|(id, _)| readers[*id] > 0) {
            retracts[id] |= matches!(&node.op, Op::Aggregate(groups) if groups.retracts);
            let needs_retractions = match &node.op {
                Op::Aggregate(_) | Op::Rank(_) | Op::Signed { .. } | Op::Invoke(..) => true,
                Op::Stamp { .. } if node.facts.is_updating => true,
                Op::Join(join) => join.method == Method::Regular,
                Op::Sort(_) => false,
                // Upserts get their time without state.
                Op::ProcessingTime(_) | Op::ChangeClock(_) if node.facts.is_updating => {
                    !self.gives_upserts(node.inputs[0])
                }
                _ => retracts[id],
            };
            node.inputs.iter().for_each(|input| retracts[*input] &= needs_retractions);
        }
        retracts
    }
}

impl Op {
    /// A hash that is the same for equal operators. It covers those of which one node can have thousands as
    /// its readers.
    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let values: Vec<&Scalar> = match self {
            Op::Project(items) => items.iter().map(|(_, value)| value).collect(),
            Op::Filter(conditions) => conditions.iter().map(|condition| &condition.holds).collect(),
            _ => Vec::new(),
        };
        let computed = values.into_iter().filter(|value| value.as_column().is_none());
        computed.for_each(|value| value.pieces.hash(&mut hasher));
        hasher.finish()
    }

    /// The columns of its inputs that it looks at, when these of its own are needed.
    pub(super) fn reads(&self, needed: &BTreeSet<String>) -> BTreeSet<&str> {
        let (scalars, names) = self.operands(needed);
        scalars.into_iter().flat_map(Scalar::columns).chain(names.into_iter().map(String::as_str)).collect()
    }

    /// The same as its expressions, and the columns that it names outside them.
    fn operands(&self, needed: &BTreeSet<String>) -> (Vec<&Scalar>, Vec<&String>) {
        let is_needed = |call: &&Call| needed.contains(&call.result.name);
        let (mut scalars, mut names): (Vec<&Scalar>, Vec<&String>) = (Vec::new(), Vec::new());
        match self {
            Op::Scan { .. }
            | Op::Late { .. }
            | Op::OneRow
            | Op::ProcessingTime(_)
            | Op::ChangeClock(_)
            | Op::AppendOnly(_)
            | Op::Union => {}
            Op::Stamp { time, .. } => names.extend(time),
            Op::Signed { time, .. } => names.push(time),
            Op::Unsigned { sign, reads, .. } => names.extend(reads.iter().chain([sign])),
            Op::Project(items) => {
                scalars
                    .extend(items.iter().filter(|(name, _)| needed.contains(name)).map(|(_, value)| value));
            }
            Op::Filter(conditions) => scalars.extend(conditions.iter().map(|condition| &condition.holds)),
            Op::Unnest { array, .. } => scalars.push(array),
            Op::Assign(windowing) => {
                names.push(&windowing.time);
                scalars.extend(&windowing.partition);
            }
            Op::Aggregate(aggregate) => {
                scalars.extend(aggregate.keys.iter().map(|(_, value)| value));
                scalars.extend(aggregate.calls.iter().filter(is_needed).flat_map(Call::scalars));
                if let Span::Windows(windowing) = &aggregate.span {
                    names.push(&windowing.time);
                }
            }
            Op::Over(over) => {
                scalars.extend(&over.partition);
                scalars.extend(
                    over.calls.iter().map(|(call, _)| call).filter(is_needed).flat_map(Call::scalars),
                );
                names.push(&over.time);
            }
            Op::OverAtEnd(over) => {
                scalars.extend(over.partition.iter().chain(over.order.iter().map(|by| &by.value)));
                scalars.extend(
                    over.calls.iter().map(|(call, _)| call).filter(is_needed).flat_map(Call::scalars),
                );
            }
            Op::Timed(time) => names.push(time),
            Op::Rank(rank) => {
                scalars.extend(rank.partition.iter().chain(rank.order.iter().map(|by| &by.value)))
            }
            Op::Sort(order) => scalars.extend(order.iter().map(|by| &by.value)),
            Op::Join(join) => {
                scalars.extend(join.conditions.iter().map(|condition| &condition.holds));
                if let Method::Temporal { times, .. } = &join.method {
                    names.extend(times);
                }
            }
            Op::Lookup(lookup) => {
                scalars.extend(lookup.key.iter().map(|part| &part.1).chain(&lookup.conditions))
            }
            Op::Invoke(call, _) if call.is_needed(|name| needed.contains(name)) => {
                scalars.extend(call.scalars())
            }
            Op::Invoke(..) => {}
            Op::Ready(ready) => names.extend(ready.reads.iter().chain(&ready.time)),
        }
        (scalars, names)
    }
}

impl Call {
    /// A call of a built-in function over all rows.
    pub(super) fn new(function: &'static str, arguments: Vec<Scalar>, result: Column) -> Call {
        Call { function, is_distinct: false, arguments, filter: None, result, user: None }
    }

    pub(super) fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        self.arguments.iter().chain(&self.filter)
    }

    /// The same call over other columns.
    pub(super) fn map(&self, change: impl Fn(&Scalar) -> Scalar) -> Call {
        let arguments = self.arguments.iter().map(&change).collect();
        Call { arguments, filter: self.filter.as_ref().map(&change), ..self.clone() }
    }

    /// As a job graph has it, without the name of its result.
    pub(super) fn text(&self) -> String {
        let arguments: Vec<String> = self.arguments.iter().map(Scalar::text).collect();
        let inner = match (self.function, self.is_distinct) {
            ("count", _) if arguments.is_empty() => "*".to_owned(),
            (_, true) => format!("DISTINCT {}", arguments.join(", ")),
            (_, false) => arguments.join(", "),
        };
        let filter = self.filter.as_ref().map(|filter| format!(" FILTER (WHERE {})", filter.text()));
        let is_carried = self.user.as_ref().is_some_and(|user| user.carried.is_some());
        let function = if is_carried { weir_expr::CARRIED_AGGREGATE } else { self.name() };
        format!("{function}({inner}){}", filter.unwrap_or_default())
    }

    /// The name of its function.
    pub(super) fn name(&self) -> &str {
        self.user.as_ref().map_or(self.function, |user| &user.name)
    }
}

impl Ready {
    /// The columns that tell its results of one time apart.
    pub(super) fn result_key(&self) -> Vec<String> {
        let key = match self.settings.iter().find(|(name, _)| matches!(*name, "partition" | "key")) {
            Some((_, Value::List(names))) => names.as_slice(),
            _ => &[],
        };
        let of_events =
            ["fence", "event"].into_iter().filter(|_| self.kind == weir_graph::geofence::GEOFENCE);
        key.iter().filter_map(Value::as_text).chain(of_events).map(str::to_owned).collect()
    }
}

impl Over {
    /// Whether a frame has an end that is a length of time away.
    pub(super) fn has_range(&self) -> bool {
        self.calls.iter().any(|(_, frame)| matches!(frame, Frame::Range(Some(_)) | Frame::RangeBefore(..)))
    }
}

impl Ordering {
    /// As a job graph has it, for a column of this name.
    pub(super) fn text(&self, column: &str) -> String {
        let direction = if self.is_descending { "DESC" } else { "ASC" };
        format!("{column} {direction} NULLS {}", if self.has_nulls_first { "FIRST" } else { "LAST" })
    }
}

impl Rank {
    pub(super) fn ranking<'a>(&'a self, input: &Facts) -> Ranking<'a> {
        let time = match self.order.as_slice() {
            [only] => only.value.as_column().filter(|name| input.times.contains_key(*name)),
            _ => None,
        };
        let is_descending = self.order.first().is_some_and(|by| by.is_descending);
        let is_single = self.function == "row_number" && (self.offset, self.last) == (0, Some(1));
        match (self.last, input.window_among(&self.partition), time) {
            (None, _, Some(time)) if !is_descending => Ranking::Running(time),
            (None, ..) => Ranking::Unlimited,
            (_, Some((start, end)), _) => Ranking::Window(start, end),
            (_, _, Some(time)) if is_single && is_descending => Ranking::Last(time),
            (_, _, Some(time)) if is_single => Ranking::First(time),
            _ => Ranking::Top,
        }
    }
}
