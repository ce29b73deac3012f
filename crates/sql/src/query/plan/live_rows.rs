//! Windows over rows that update, where signs cannot be added up: sessions, and calls that collect values or
//! go by their order.
//!
//! ```text
//! collect         a window keeps its signed rows until it ends
//! sql_live_rows   leaves those that were not taken back, in the order of time
//! sql_sessions    cuts them at their gaps
//! aggregate       the calls of the query, over rows that no longer change
//! ```
//! A session of the changes has all rows that were ever there, so it only grows, and each session of the live
//! rows lies within one. These leave when it ends. Their own bounds may be behind the watermark by then, and
//! so are no time attributes.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::Ident;

use super::{Aggregate, Call, Items, NodeId, ONLY_GROUPED, Op, Plan, Span, Windowing};
use crate::problem::Result;
use crate::query::formula::{column_of, formula, free_name, named, number};
use crate::scalar::{self, Scalar};
use crate::sql_type::{Column, SqlType};

/// What the column with one live row begins with.
const LIVE_ROW: &str = "$live_row";

const ONLY_BY_PARTITION: &str = "the input of SESSION updates its rows: GROUP BY window_start, window_end \
    and exactly the columns of PARTITION BY, and read the bounds only after that";

impl Plan<'_> {
    /// Whether the rows of a node are those that windows have left. Rows of one window have one event time,
    /// so only the order in which they come says which is the first.
    pub(in crate::query) fn has_live_rows(&self, node: NodeId) -> bool {
        matches!(&self.nodes[node].op, Op::Unnest { element, .. } if element.name.starts_with(LIVE_ROW))
    }

    /// As [`Plan::aggregate`], by the windows of rows that update.
    pub(super) fn aggregate_live_rows(
        &mut self,
        input: NodeId,
        windowing: &Windowing,
        keys: Items,
        calls: &[Call],
    ) -> Result<NodeId> {
        let gap_us = windowing.window.lengths.get("gap").copied();
        let names: BTreeSet<&str> = keys
            .iter()
            .map(|key| key.0.as_str())
            .chain(calls.iter().map(|call| &*call.result.name))
            .collect();
        let free = |name: &str| free_name(name, |name| names.contains(name));
        let (rows, [sign, time]) = self.signed_in_windows(input, windowing)?;
        // Gaps lie between instants. Only the bounds become wall times.
        let time = match gap_us {
            Some(_) => scalar::cast(time, &SqlType::Timestamp(6), "UTC")?,
            None => time,
        };
        let mut fields = vec![sign, time.clone()];
        fields.extend(gap_us.map(|_| time));
        let first_value = fields.len();
        let read: BTreeSet<&str> = calls.iter().flat_map(Call::scalars).flat_map(Scalar::columns).collect();
        let values = read.into_iter().filter_map(|name| self.facts(rows).value(name));
        fields.extend(values.filter(|value| value.sql_type != SqlType::Null));
        let operands = Vec::from_iter((0..fields.len()).map(|index| format!("_{index}"))).join(", ");
        let change = formula(&format!("ROW({operands})"), &Vec::from_iter(&fields), self.zone)?;

        let (mut outer_keys, of_bounds) = match gap_us {
            Some(_) => self.keys_of_sessions(input, windowing, &keys, free)?,
            None => (keys.clone(), Items::new()),
        };
        let sql_type = SqlType::Array(Box::new(change.sql_type.clone()));
        let changes = Column { name: free("$changes"), sql_type: sql_type.clone(), is_nullable: true };
        let collect = Call::new("collect", vec![change.clone()], changes.clone());
        let collected = self.aggregate(rows, outer_keys.clone(), vec![collect], None)?;
        let base = &self.nodes[self.flatten(collected).base].op;
        if gap_us.is_some() && !matches!(base, Op::Aggregate(Aggregate { span: Span::Windows(_), .. })) {
            return Err(self.problem(ONLY_BY_PARTITION));
        }
        let mut array =
            Scalar::template("sql_live_rows({})", &[&Scalar::column(&changes)], sql_type.clone(), true);
        if let Some(gap_us) = gap_us {
            array = Scalar::template("sql_sessions({}, {})", &[&array, &number(gap_us)], sql_type, true);
        }
        let element = column_of(free(LIVE_ROW), &change);
        let row = Scalar::column(&element);
        let live = self.add(Op::Unnest { array, element, keeps_empty: false }, vec![collected])?;

        let field = |index: usize| scalar::field(row.clone(), &Ident::new(format!("EXPR${index}")));
        let mut values = BTreeMap::new();
        for (index, value) in fields.iter().enumerate().skip(first_value) {
            values.insert(value.as_column().unwrap_or_default(), field(index)?);
        }
        let of_row =
            |name: &str| Some(values.get(name).cloned().unwrap_or_else(|| scalar::null(&SqlType::Null)));
        let calls = calls.iter().map(|call| call.map(|scalar| scalar.substitute(of_row))).collect();
        outer_keys.iter_mut().for_each(|(name, value)| *value = named(name, value));
        if gap_us.is_some() {
            let zone = if windowing.window.is_zoned { self.zone } else { "UTC" };
            let bounds = [field(1)?, field(2)?].map(|bound| scalar::wall_time(bound, zone));
            let bound = |name: &str| Some(bounds[usize::from(name == windowing.bounds[1])].clone());
            outer_keys.extend(of_bounds.into_iter().map(|(name, value)| (name, value.substitute(bound))));
        }
        self.aggregate(live, outer_keys, calls, None)
    }

    /// The keys of the sessions of changes; and those that follow from the bounds of a session of live rows,
    /// as expressions over these bounds.
    fn keys_of_sessions(
        &self,
        input: NodeId,
        windowing: &Windowing,
        keys: &Items,
        free: impl Fn(&str) -> String,
    ) -> Result<(Items, Items)> {
        let (facts, flat) = (self.facts(input), self.flatten(input));
        let is_bound = |name: &&str| windowing.bounds.iter().any(|bound| bound == name);
        let (mut own, mut of_bounds) = (Items::new(), Items::new());
        for (name, value) in keys {
            let lowered = flat.lower(value);
            let read = lowered.columns();
            if !read.iter().any(is_bound) {
                own.push((name.clone(), value.clone()));
            } else if read.iter().all(is_bound) {
                of_bounds.push((name.clone(), lowered.clone()));
            } else {
                return Err(self.problem(ONLY_BY_PARTITION));
            }
        }
        let window = facts.window_among(keys.iter().map(|(_, value)| value));
        let (start, end) = window.ok_or_else(|| self.problem(ONLY_GROUPED))?;
        for (name, column) in [("$changes_start", start), ("$changes_end", end)] {
            own.extend(facts.value(column).map(|value| (free(name), value)));
        }
        Ok((own, of_bounds))
    }
}
