//! Aggregates and `LAG` in another order than that of time. A row may come before any other, so results
//! are updated. Each place in the order is joined with the rows of its frame, these are grouped, and each row
//! gets the result of its place.
//!
//! A batch sorts instead where that saves pairing each row with all before it.

use super::at_end::UNBOUNDED;
use crate::problem::{Position, Result, SqlProblem};
use crate::query::bind::{Binder, carried};
use crate::query::formula::{detached, free_name, named, number};
use crate::query::plan::{
    Between, Call, Condition, Frame, Items, Join, JoinKind, NodeId, Op, Ordering, OverAtEnd, Rank, Test,
};
use crate::scalar::Scalar;

/// The aggregates whose results do not depend on the order of their rows.
const ORDERLESS: &str = "AVG COLLECT COUNT JSON_OBJECTAGG MAX MIN PERCENTILE STDDEV STDDEV_POP STDDEV_SAMP \
                         SUM VARIANCE VAR_POP VAR_SAMP";

/// The calls over one frame.
#[derive(Clone)]
pub(super) struct ByValue {
    pub(super) at: Position,
    pub(super) partition: Vec<Scalar>,
    pub(super) order: Vec<Ordering>,
    pub(super) reach: Reach,
    pub(super) calls: Vec<Call>,
}

impl ByValue {
    /// Whether each row is paired with all before it, so that the work grows with the square of a partition.
    fn pairs_rows(&self) -> bool {
        matches!(self.reach, Reach::Frame(_)) && !self.order.is_empty()
    }
}

/// The rows that the calls of a row read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reach {
    Frame(Frame),
    /// The one that is so many rows before it. Without one the results are null.
    RowBefore(i64),
}

/// Whether a function can be computed over this frame. A length of time needs a time attribute.
pub(super) fn can_compute(name: &str, order: &[Ordering], frame: Frame) -> bool {
    let has_frame = match frame {
        Frame::Range(length) => length.is_none(),
        Frame::Rows(_) => !order.is_empty(),
        Frame::RowsBefore(..) | Frame::RangeBefore(..) => false,
    };
    has_frame && ORDERLESS.split(' ').any(|known| known == name)
}

/// Whether the result of a call follows from its results over parts of its rows.
fn has_subtotals(call: &Call) -> bool {
    matches!(call.function, "count" | "sum" | "min" | "max") && !call.is_distinct
}

impl Binder<'_> {
    /// The rows with a column for each call.
    pub(super) fn over_values(&mut self, mut node: NodeId, windows: Vec<ByValue>) -> Result<NodeId> {
        for window in windows {
            if window.pairs_rows() && !self.plan.facts(node).is_bounded {
                let reason = "this OVER does not follow a time attribute, so it pairs each row with all \
                              before it in its partition, and updates its results";
                self.warnings.push(SqlProblem::new(window.at, reason));
            }
            let may_sort = window.pairs_rows() && self.is_batch(node);
            node = self.at(window.at, |binder| match window.reach {
                Reach::Frame(Frame::Rows(rows)) if may_sort => binder.over_sorted_rows(node, window, rows),
                _ if may_sort && window.calls.iter().all(has_subtotals) => {
                    binder.over_subtotals(node, window)
                }
                _ => binder.over_value(node, window),
            })?;
        }
        Ok(node)
    }

    /// Sorts the rows of each partition, for frames that count them. The partition must fit in memory, but
    /// one that does not could never be paired with itself.
    fn over_sorted_rows(&mut self, node: NodeId, window: ByValue, rows: Option<i64>) -> Result<NodeId> {
        let start = rows.map_or(UNBOUNDED.to_owned(), |rows| format!("-{rows}"));
        let frame = Between { unit: "rows", ends: [start, "0".to_owned()] };
        let over = OverAtEnd {
            partition: window.partition.iter().map(|value| self.as_key(value)).collect::<Result<_>>()?,
            order: window.order,
            calls: window.calls.into_iter().map(|call| (call, Some(frame.clone()))).collect(),
        };
        self.plan.add(Op::OverAtEnd(over), vec![node])
    }

    /// Sorts one subtotal for each place in the order, and gives each row the result of its place. The rows
    /// wait in a join, which spills, so any number of them may tie.
    fn over_subtotals(&mut self, mut node: NodeId, window: ByValue) -> Result<NodeId> {
        let (mut partition, mut order) = (Vec::new(), Vec::new());
        for value in &window.partition {
            let key = detached(&self.as_key(value)?);
            partition.push(self.plan.extend(&mut node, "$partition", key)?);
        }
        for by in &window.order {
            order
                .push(Ordering { value: self.plan.extend(&mut node, "$place", detached(&by.value))?, ..*by });
        }
        let keys = Vec::from_iter(partition.iter().chain(order.iter().map(|by| &by.value)).cloned());
        let groups = keys.iter().map(|key| (key.as_column().unwrap_or_default().to_owned(), key.clone()));
        let frame = Between { unit: "rows", ends: [UNBOUNDED.to_owned(), "0".to_owned()] };
        let (mut subtotals, mut calls) = (Vec::new(), Vec::new());
        for mut call in window.calls {
            let result = call.result.clone();
            call.result.name = format!("$subtotal.{}", result.name);
            let function = if call.function == "count" { "sum" } else { call.function };
            calls
                .push((Call::new(function, vec![Scalar::column(&call.result)], result), Some(frame.clone())));
            subtotals.push(call);
        }
        let places = self.plan.aggregate(node, groups.collect(), subtotals, None)?;
        let totals = self.plan.add(Op::OverAtEnd(OverAtEnd { partition, order, calls }), vec![places])?;
        let (totals, renaming) = self.beside(node, totals)?;
        let conditions = self.same(&keys, |key| renaming.apply(key))?;
        self.plan.join([node, totals], Join::new(JoinKind::Inner, conditions, [None; 2]))
    }

    fn over_value(&mut self, mut node: NodeId, window: ByValue) -> Result<NodeId> {
        // Times are values like any other here: no row is late, and there are no windows.
        let (mut keys, mut place) = (Vec::new(), None);
        for value in &window.partition {
            keys.push(self.plan.extend(&mut node, "$partition", detached(value))?);
        }
        if !window.order.is_empty() {
            place = Some(self.place(&mut node, &keys, &window)?);
        }
        let mut own = Items::new();
        keys.iter().chain(&place).for_each(|value| _ = carried(&mut own, "key", value.clone()));
        let ttl_us = self.settings.state_ttl_us();
        let (mut framed, mut groups) = (node, own.clone());
        if let Some(place) = &place {
            let places = self.distinct(node, own, ttl_us)?;
            let (places, renaming) = self.beside(node, places)?;
            let mut conditions = self.same(&keys, |key| renaming.apply(key))?;
            conditions.push(self.is_read(&window, place, &renaming.apply(place))?);
            framed = self.plan.join([node, places], Join::new(JoinKind::Inner, conditions, [ttl_us; 2]))?;
            groups.iter_mut().for_each(|(_, value)| *value = renaming.apply(value));
        }
        let kind = if matches!(window.reach, Reach::Frame(_)) { JoinKind::Inner } else { JoinKind::Left };
        let results = self.plan.aggregate(framed, groups, window.calls, ttl_us)?;
        let (results, renaming) = self.beside(node, results)?;
        keys.extend(place);
        let conditions = self.same(&keys, |key| renaming.apply(key))?;
        self.plan.join([node, results], Join::new(kind, conditions, [ttl_us; 2]))
    }

    /// Adds the column that says where a row stands. Rows that are in each other's frame have the same value.
    fn place(&mut self, node: &mut NodeId, keys: &[Scalar], window: &ByValue) -> Result<Scalar> {
        if let Some(by) = only_order(window) {
            return self.plan.extend(node, "$place", detached(&by.value));
        }
        let function =
            if window.reach == Reach::Frame(Frame::Range(None)) { "dense_rank" } else { "row_number" };
        let order = window.order.iter().map(|by| Ordering { value: detached(&by.value), ..*by }).collect();
        let column = free_name("$place", |name| self.plan.facts(*node).has(name));
        let place = named(&column, &number(0));
        let rank = Rank { function, partition: keys.to_vec(), order, column, offset: 0, last: None };
        *node = self.plan.add(Op::Rank(rank), vec![*node])?;
        Ok(place)
    }

    /// That a row at one place is read by the calls of the rows at another.
    fn is_read(&self, window: &ByValue, place: &Scalar, reader: &Scalar) -> Result<Condition> {
        let sql = match (only_order(window), window.reach) {
            (Some(by), _) => {
                let (test, null) =
                    (if by.is_descending { ">=" } else { "<=" }, u8::from(!by.has_nulls_first));
                format!("_0 {test} _1 OR _{null} IS NULL")
            }
            (None, Reach::Frame(Frame::Rows(Some(rows)))) => format!("_0 BETWEEN _1 - {rows} AND _1"),
            (None, Reach::Frame(_)) => "_0 <= _1".to_owned(),
            (None, Reach::RowBefore(rows)) => {
                let before = self.formula(&format!("_0 - {rows}"), &[reader])?;
                return Condition::equal(place, Test::Equal, &before, self.plan.zone);
            }
        };
        self.formula(&sql, &[place, reader]).map(Condition::plain)
    }

    /// That each value is the same on both sides of a join.
    fn same(&self, values: &[Scalar], other: impl Fn(&Scalar) -> Scalar) -> Result<Vec<Condition>> {
        values.iter().map(|own| Condition::equal(own, Test::Same, &other(own), self.plan.zone)).collect()
    }
}

/// The order, if its one value can be the place of a row. Unlike a rank, other rows do not change it.
fn only_order(window: &ByValue) -> Option<&Ordering> {
    match (window.order.as_slice(), window.reach) {
        ([only], Reach::Frame(Frame::Range(_))) => Some(only),
        _ => None,
    }
}
