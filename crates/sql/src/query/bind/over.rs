//! Binds functions with `OVER`. Aggregates and `LAG` follow a time attribute, and those of one partition
//! share an operator. A rank may have any order; a filter on it later makes it a Top-N or a deduplication.

use sqlparser::ast::{
    Expr, Function, Ident, Spanned, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
};

use super::group::{aggregate, result_name};
use super::rows::{Rows, arguments, called, parts};
use super::{Binder, ordering};
use crate::problem::{Result, SqlProblem};
use crate::query::ast::Select;
use crate::query::formula::{column_of, free_name, named, number};
use crate::query::plan::{Call, Frame, NodeId, Op, Ordering, Over, Rank};
use crate::scalar::{self, Scalar};
use crate::sql_type::SqlType;

const RANKS: [&str; 3] = ["row_number", "rank", "dense_rank"];

pub(super) fn has_over(expr: &Expr) -> bool {
    called(expr).is_some_and(|(_, call)| call.over.is_some())
}

impl<'a> Binder<'a> {
    /// All partitions are cut further by `keys`.
    pub(super) fn window_functions(
        &mut self,
        rows: &mut Rows<'a>,
        select: &Select,
        exprs: &[&Expr],
        keys: &[Scalar],
    ) -> Result<()> {
        let found = parts(exprs.iter().copied(), has_over);
        let (mut overs, mut ranks, mut planned): (Vec<Over>, Vec<(_, Rank)>, _) =
            (Vec::new(), Vec::new(), Vec::new());
        for expr in &found {
            let Some((name, call)) = called(expr) else { continue };
            let (spec, at) = (spec_of(call, select)?, call.name.span());
            let partition = spec.partition_by.iter().map(|expr| rows.lower(expr));
            let partition = keys.iter().cloned().map(Ok).chain(partition).collect::<Result<Vec<_>>>()?;
            let order = spec
                .order_by
                .iter()
                .map(|by| ordering(by, rows.lower(&by.expr)?))
                .collect::<Result<Vec<_>>>()?;
            if let Some(function) = RANKS.into_iter().find(|function| function.eq_ignore_ascii_case(&name)) {
                let has_more = spec.window_frame.is_some() || call.filter.is_some();
                if order.is_empty() || has_more || !arguments(call)?.is_empty() {
                    let reason = format!("write {name}() OVER ([PARTITION BY ...] ORDER BY ...)");
                    return Err(SqlProblem::new(at, reason));
                }
                let is_taken = |name: &str| {
                    self.plan.facts(rows.node).has(name) || ranks.iter().any(|own| own.1.column == name)
                };
                let column = free_name(function, is_taken);
                planned.push((expr.clone(), named(&column, &number(0))));
                ranks.push((at, Rank { function, partition, order, column, offset: 0, last: None }));
                continue;
            }
            let time = self.at(at, |binder| binder.time_order(rows.node, &name, &order))?;
            let index = overs
                .iter()
                .position(|over| (&over.partition, &over.time) == (&partition, &time))
                .unwrap_or(overs.len());
            if index == overs.len() {
                overs.push(Over { partition, time, calls: Vec::new() });
            }
            let frame = frame(spec.window_frame.as_ref()).map_err(|problem| problem.or_at(at))?;
            let node = rows.node;
            let mut register =
                |call: Call| add(&mut overs, index, (call, frame), |name| self.plan.facts(node).has(name));
            let value = match name.as_str() {
                "LAG" => register(self.lag(rows, call)?),
                _ if scalar::is_aggregate(&name) => aggregate(rows, (&name, call), &mut register)?,
                "LEAD" => return Err(SqlProblem::new(at, "LEAD is not supported; use LAG in the later row")),
                _ => return Err(SqlProblem::new(at, format!("{name} cannot be used with OVER"))),
            };
            planned.push((expr.clone(), value));
        }
        // A range of processing time replaces the event time, so it comes last.
        overs.sort_by_key(Over::has_range);
        for over in overs {
            let input = self.plan.timed_by(rows.node, &over.time)?;
            self.time_attribute(input, &named(&over.time, &number(0)), "ORDER BY in OVER")?;
            rows.node = self.plan.add(Op::Over(over), vec![input])?;
        }
        for (at, rank) in ranks {
            let input = self.plan.timed_by(rows.node, rank.order[0].value.as_column().unwrap_or_default())?;
            rows.node = self.at(at, |binder| binder.plan.add(Op::Rank(rank), vec![input]))?;
        }
        rows.planned.extend(planned);
        Ok(())
    }

    /// The time attribute that a function follows.
    fn time_order(&self, node: NodeId, function: &str, order: &[Ordering]) -> Result<String> {
        match order {
            [only] if !only.is_descending => self.time_attribute(node, &only.value, "ORDER BY in OVER"),
            _ => Err(self.plan.problem(format!("{function} needs ORDER BY one time attribute, ascending"))),
        }
    }

    fn lag(&self, rows: &mut Rows<'a>, call: &Function) -> Result<Call> {
        let wrong = || {
            SqlProblem::new(
                call.name.span(),
                "write LAG(value [, rows back [, default]]), with a number of rows",
            )
        };
        let (value, distance, default) = match arguments(call)?.as_slice() {
            _ if call.filter.is_some() => return Err(wrong()),
            [value] => (*value, Some(1), None),
            [value, distance] => (*value, whole_number(distance), None),
            [value, distance, default] => (*value, whole_number(distance), Some(*default)),
            _ => return Err(wrong()),
        };
        let value = rows.lower(value)?;
        let distance =
            Scalar::template(&distance.ok_or_else(wrong)?.to_string(), &[], SqlType::BigInt, false);
        let default = default
            .map(|default| scalar::cast(rows.lower(default)?, &value.sql_type, self.plan.zone))
            .transpose()?;
        let result = column_of("", &Scalar { is_nullable: true, ..value.clone() });
        let arguments = [value, distance].into_iter().chain(default).collect();
        Ok(Call { function: "lag", is_distinct: false, arguments, filter: None, result })
    }
}

/// The column of a call of one of the operators, which gets it unless it has an equal one.
fn add(
    overs: &mut [Over],
    index: usize,
    (mut call, frame): (Call, Frame),
    is_taken: impl Fn(&str) -> bool,
) -> Scalar {
    if let Some((equal, _)) =
        overs[index].calls.iter().find(|(own, its)| own.text() == call.text() && *its == frame)
    {
        call.result.name.clone_from(&equal.result.name);
        return Scalar::column(&call.result);
    }
    let is_used =
        |name: &str| overs.iter().flat_map(|over| &over.calls).any(|(own, _)| own.result.name == name);
    call.result.name = result_name(&call, |name| is_taken(name) || is_used(name));
    let value = Scalar::column(&call.result);
    overs[index].calls.push((call, frame));
    value
}

/// The window of a call, with what it takes from the named windows that it builds on.
fn spec_of(call: &Function, select: &Select) -> Result<WindowSpec> {
    let empty = |name: Option<&Ident>| WindowSpec {
        window_name: name.cloned(),
        partition_by: Vec::new(),
        order_by: Vec::new(),
        window_frame: None,
    };
    let mut spec = match &call.over {
        Some(WindowType::WindowSpec(spec)) => spec.clone(),
        Some(WindowType::NamedWindow(name)) => empty(Some(name)),
        None => empty(None),
    };
    // A window builds only on those before it.
    let mut visible = select.windows.as_slice();
    while let Some(name) = spec.window_name.take() {
        let Some(index) = visible.iter().position(|(own, _)| own.value == name.value) else {
            let problem = SqlProblem::new(name.span, format!("there is no window '{}'", name.value));
            return Err(problem.near(&name.value, visible.iter().map(|(own, _)| own.value.as_str())));
        };
        let base = visible[index].1.clone();
        let is_said_twice = !spec.partition_by.is_empty()
            || (!spec.order_by.is_empty() && !base.order_by.is_empty())
            || (spec.window_frame.is_some() && base.window_frame.is_some());
        if is_said_twice {
            return Err(SqlProblem::new(
                name.span,
                "a window can add an order or a frame to a named one, and change nothing",
            ));
        }
        let order_by = if spec.order_by.is_empty() { base.order_by } else { spec.order_by };
        spec = WindowSpec { order_by, window_frame: spec.window_frame.or(base.window_frame), ..base };
        visible = &visible[..index];
    }
    Ok(spec)
}

fn frame(frame: Option<&WindowFrame>) -> Result<Frame> {
    let Some(WindowFrame { units, start_bound, end_bound }) = frame else { return Ok(Frame::Range(None)) };
    let found = match (units, start_bound) {
        _ if end_bound.as_ref().is_some_and(|end| *end != WindowFrameBound::CurrentRow) => None,
        (WindowFrameUnits::Rows, WindowFrameBound::CurrentRow) => Some(Frame::Rows(Some(0))),
        (WindowFrameUnits::Range, WindowFrameBound::CurrentRow) => Some(Frame::Range(Some(0))),
        (WindowFrameUnits::Rows, WindowFrameBound::Preceding(None)) => Some(Frame::Rows(None)),
        (WindowFrameUnits::Range, WindowFrameBound::Preceding(None)) => Some(Frame::Range(None)),
        (WindowFrameUnits::Rows, WindowFrameBound::Preceding(Some(rows))) => {
            whole_number(rows).map(|rows| Frame::Rows(Some(rows)))
        }
        (WindowFrameUnits::Range, WindowFrameBound::Preceding(Some(length))) => {
            scalar::interval_us(length)?.filter(|us| *us >= 0).map(|us| Frame::Range(Some(us)))
        }
        _ => None,
    };
    let reason = "a frame begins a number of ROWS, an interval of RANGE, or UNBOUNDED PRECEDING, \
                  and ends with the CURRENT ROW";
    found.ok_or_else(|| SqlProblem::new(crate::Position::default(), reason))
}

fn whole_number(expr: &Expr) -> Option<i64> {
    expr.to_string().parse::<u32>().ok().map(i64::from)
}
