//! Binds `GROUP BY` and aggregates. Each grouping set is an aggregate of its own, and a union puts them
//! together.

use std::collections::BTreeSet;

use sqlparser::ast::{DuplicateTreatment, Expr, Function, FunctionArguments, Spanned};

use super::clock::is_clock;
use super::rows::{Rows, arguments, called, ignores_nulls, parts, reads_outer};
use super::window::{is_window, property};
use super::{Binder, carried};
use crate::problem::{Result, SqlProblem};
use crate::query::ast::Select;
use crate::query::formula::{all_of, free_name, named, number};
use crate::query::parse::GROUPING_SETS_MAX;
use crate::query::plan::{Call, Condition, Items, Join, JoinKind, NodeId, Op, Ready};
use crate::scalar::{self, AggregatePart, Scalar};
use crate::sql_type::Column;

/// What the columns begin with that say whether a key is left out of a row's grouping set.
const LEFT_OUT: &str = "$grouping.";

/// The keys of all grouping sets.
#[derive(Default)]
struct Groups {
    keys: Items,
    /// The names of the keys of each set.
    sets: Vec<Vec<String>>,
    /// A window in `GROUP BY`, and its start, end and time.
    window: Option<(Expr, [Scalar; 3])>,
}

impl Groups {
    /// The name of the key with this value.
    fn key(&mut self, value: Scalar) -> String {
        carried(&mut self.keys, "key", value).as_column().unwrap_or_default().to_owned()
    }

    /// Adds a key to every set, and returns its value after the aggregate.
    fn common_key(&mut self, value: Scalar) -> Scalar {
        let name = self.key(value.clone());
        self.sets.iter_mut().for_each(|set| set.push(name.clone()));
        named(&name, &value)
    }
}

impl<'a> Binder<'a> {
    /// Groups the rows. Conditions on the outer query, which are equalities, become keys.
    pub(super) fn group(
        &mut self,
        rows: &mut Rows<'a>,
        select: &Select,
        after: &[&Expr],
        correlated: &mut [Condition],
        ttl_us: Option<i64>,
    ) -> Result<()> {
        let aggregates = parts(after.iter().copied(), |expr| rows.is_aggregate(expr));
        for aggregate in aggregates.iter().filter_map(called) {
            let filter = aggregate.1.filter.as_deref();
            self.subqueries(rows, &arguments(aggregate.1)?.into_iter().chain(filter).collect::<Vec<_>>())?;
        }
        let mut groups = self.groups(rows, select)?;
        self.rekey(correlated, |value| groups.common_key(value))?;
        let (mut calls, mut planned) = (Vec::new(), Vec::new());
        for expr in &aggregates {
            let Some((name, call)) = called(expr) else { continue };
            let is_taken = |name: &str| groups.keys.iter().any(|key| key.0 == name);
            planned.push((
                expr.clone(),
                aggregate(rows, (&name, call), &mut |call| register(&mut calls, call, is_taken))?,
            ));
        }
        // As in Flink, a stream without rows has no total, and `ROLLUP` has none.
        let is_total = groups.keys.is_empty() && groups.sets.len() == 1 && correlated.is_empty();
        if is_total && self.is_batch(rows.node) {
            rows.node = self.total_of_batch(rows.node, calls)?;
        } else {
            planned.extend(self.times_of_change(&mut rows.node, &groups, &mut calls, after)?);
            rows.node = self.grouping_sets(rows.node, &groups, &calls, ttl_us)?;
        }
        let facts = self.plan.facts(rows.node);
        let keys = groups
            .keys
            .iter()
            .filter_map(|(name, value)| Some((value.clone(), facts.value(name)?)))
            .collect();
        for expr in parts(after.iter().copied(), is_grouping) {
            let value = self.grouping(rows, &groups, &expr)?;
            planned.push((expr, value));
        }
        let properties = parts(after.iter().copied(), |expr| property(expr).is_some());
        let values: Vec<_> = properties.iter().map(|expr| window_property(rows, &groups, expr)).collect();
        rows.keys = Some(keys);
        for (expr, value) in properties.iter().zip(values) {
            let value = value.and_then(|value| rows.grouped(value));
            let reason = "this needs the same window, with the same arguments, in GROUP BY";
            planned.push((expr.clone(), value.ok_or_else(|| SqlProblem::new(expr.span(), reason))?));
        }
        (rows.planned, rows.random_bytes) = (planned, None);
        Ok(())
    }

    /// The calls of the wall clock, where results are updated. They give the time at which the newest row of
    /// their group came, so that a result is taken back as it was.
    fn times_of_change(
        &mut self,
        input: &mut NodeId,
        groups: &Groups,
        calls: &mut Vec<Call>,
        after: &[&Expr],
    ) -> Result<Vec<(Expr, Scalar)>> {
        let (facts, clocks) = (self.plan.facts(*input), parts(after.iter().copied(), is_clock));
        let has_windows = facts.window_among(groups.keys.iter().map(|(_, value)| value)).is_some();
        if clocks.is_empty() || calls.is_empty() || has_windows || facts.is_updating {
            return Ok(Vec::new());
        }
        let newest = call("max", Some(&self.wall_clock(input)?), None);
        self.readings(clocks, &register(calls, newest, |name| groups.keys.iter().any(|key| key.0 == name)))
    }

    /// The one row of aggregates over a batch, also over one without rows. It comes at the end of the batch.
    ///
    /// The row is that of a source, which gives it once, whatever ends first and is restored.
    fn total_of_batch(&mut self, input: NodeId, calls: Vec<Call>) -> Result<NodeId> {
        let total =
            (!calls.is_empty()).then(|| self.plan.aggregate(input, Items::new(), calls.clone(), None));
        // Under the name of the query, the join of this row would take the uid of a join that a user wrote.
        let own = format!("{}_total", self.plan.place.0);
        let owner = std::mem::replace(&mut self.plan.place.0, own);
        let row = total.transpose().and_then(|total| self.one_row_of(total, &calls));
        self.plan.place.0 = owner;
        row
    }

    fn one_row_of(&mut self, total: Option<NodeId>, calls: &[Call]) -> Result<NodeId> {
        let one = self.plan.add(Op::OneRow, Vec::new())?;
        let Some(total) = total else { return Ok(one) };
        let mut items = Items::new();
        for call in calls {
            let value = Scalar { is_nullable: true, ..Scalar::column(&call.result) };
            let value =
                if call.function == "count" { self.formula("COALESCE(_0, 0)", &[&value])? } else { value };
            items.push((call.result.name.clone(), value));
        }
        let joined = self.plan.join([one, total], Join::new(JoinKind::Left, Vec::new(), [None; 2]))?;
        let row = self.plan.project(joined, items)?;
        let last = Ready {
            kind: "final_rows",
            settings: Vec::new(),
            reads: self.plan.facts(row).names().map(str::to_owned).collect(),
            time: None,
            columns: self.plan.facts(row).columns.clone(),
            times: Vec::new(),
            is_updating: false,
            keys: Vec::new(),
        };
        self.plan.add(Op::Ready(last), vec![row])
    }

    fn groups(&mut self, rows: &mut Rows<'a>, select: &Select) -> Result<Groups> {
        let mut groups = Groups { sets: vec![Vec::new()], ..Groups::default() };
        let mut window = None;
        for item in &select.group_by {
            if let [set] = item.as_slice()
                && let [only] = set.as_slice()
                && is_window(only)
                && window.is_none()
            {
                window = Some(only);
                continue;
            }
            if groups.sets.len() * item.len() > GROUPING_SETS_MAX {
                return Err(self
                    .plan
                    .problem(format!("these are more than {GROUPING_SETS_MAX} grouping sets")));
            }
            let mut sets = Vec::new();
            for set in item {
                let names =
                    set.iter().map(|expr| Ok(groups.key(rows.lower(expr)?))).collect::<Result<Vec<_>>>()?;
                sets.extend(groups.sets.iter().map(|before| [before.clone(), names.clone()].concat()));
            }
            groups.sets = sets;
        }
        if let Some(expr) = window {
            let keys = groups.keys.iter().map(|(_, value)| value.clone()).collect();
            let values = self.at(expr.span(), |binder| binder.group_window(rows, expr, keys))?;
            for value in &values {
                groups.common_key(value.clone());
            }
            groups.window = Some((expr.clone(), values));
        }
        Ok(groups)
    }

    fn grouping_sets(
        &mut self,
        input: NodeId,
        groups: &Groups,
        calls: &[Call],
        ttl_us: Option<i64>,
    ) -> Result<NodeId> {
        let mut nodes = Vec::new();
        for set in &groups.sets {
            let keys = groups.keys.iter().filter(|(name, _)| set.contains(name)).cloned().collect();
            let node = self.plan.aggregate(input, keys, calls.to_vec(), ttl_us)?;
            if groups.sets.len() == 1 {
                return Ok(node);
            }
            let mut items = Items::new();
            for (name, value) in &groups.keys {
                let is_in = set.contains(name);
                items.push((
                    name.clone(),
                    if is_in { named(name, value) } else { scalar::null(&value.sql_type) },
                ));
                items.push((format!("{LEFT_OUT}{name}"), number((!is_in).into())));
            }
            items.extend(calls.iter().map(|call| (call.result.name.clone(), Scalar::column(&call.result))));
            nodes.push(self.plan.project(node, items)?);
        }
        self.union(nodes)
    }

    /// `GROUPING(a, b, ...)`: one bit for each key, set if the row's grouping set leaves it out.
    fn grouping(&self, rows: &mut Rows<'a>, groups: &Groups, expr: &Expr) -> Result<Scalar> {
        if called(expr).is_some_and(|(name, _)| name == "GROUP_ID") {
            let sets: BTreeSet<BTreeSet<&String>> = groups.sets.iter().map(BTreeSet::from_iter).collect();
            let reason = "GROUP_ID tells equal grouping sets apart, which is not supported; name each once";
            let zero = (sets.len() == groups.sets.len()).then(|| number(0));
            return zero.ok_or_else(|| SqlProblem::new(expr.span(), reason));
        }
        let mut bits = None;
        for argument in called(expr).map(|(_, call)| arguments(call)).transpose()?.unwrap_or_default() {
            let value = rows.lower(argument)?;
            let key = groups.keys.iter().find(|(_, key)| key.pieces == value.pieces);
            let (name, _) = key.ok_or_else(|| SqlProblem::new(argument.span(), "this is not in GROUP BY"))?;
            let bit =
                self.plan.facts(rows.node).value(&format!("{LEFT_OUT}{name}")).unwrap_or_else(|| number(0));
            bits = Some(match bits {
                Some(higher) => self.formula("_0 * 2 + _1", &[&higher, &bit])?,
                None => bit,
            });
        }
        bits.ok_or_else(|| SqlProblem::new(expr.span(), "GROUPING takes keys of GROUP BY"))
    }

    /// One row for each combination of these values.
    pub(super) fn distinct(&mut self, input: NodeId, items: Items, ttl_us: Option<i64>) -> Result<NodeId> {
        let columns = items.iter().map(|(name, value)| (name.clone(), named(name, value))).collect();
        let node = self.plan.aggregate(input, items, Vec::new(), ttl_us)?;
        self.plan.project(node, columns)
    }

    /// These values as the right side of a semi or anti join. With a time to live it gets all rows: it keeps
    /// equal ones once, and each of them renews that one. A join of windows would keep them all.
    pub(super) fn partners(&mut self, input: NodeId, items: Items) -> Result<NodeId> {
        let has_windows = self.plan.facts(input).window_among(items.iter().map(|item| &item.1)).is_some();
        match self.settings.state_ttl_us() {
            Some(_) if !has_windows => self.plan.project(input, items),
            ttl_us => self.distinct(input, items, ttl_us),
        }
    }
}

pub(super) fn is_grouping(expr: &Expr) -> bool {
    called(expr).is_some_and(|(name, _)| matches!(&*name, "GROUPING" | "GROUPING_ID" | "GROUP_ID"))
}

/// The value of `TUMBLE_START(...)` and its like, before the aggregate.
fn window_property<'a>(rows: &mut Rows<'_>, groups: &'a Groups, expr: &Expr) -> Option<&'a Scalar> {
    let ((window, values), (function, index)) = (groups.window.as_ref()?, property(expr)?);
    let ((name, window), (_, call)) = (called(window)?, called(expr)?);
    let mut lowered = |call: &Function| -> Option<Vec<Scalar>> {
        arguments(call).ok()?.into_iter().map(|argument| rows.lower(argument).ok()).collect()
    };
    (name == function && lowered(window)? == lowered(call)?).then(|| &values[index])
}

/// The value of an aggregate of SQL, as an expression over calls that `register` gives a column each.
pub(super) fn aggregate(
    rows: &mut Rows<'_>,
    (name, call): (&str, &Function),
    register: &mut dyn FnMut(Call) -> Scalar,
) -> Result<Scalar> {
    let values = arguments(call)?.into_iter().map(|expr| rows.lower(expr)).collect::<Result<Vec<_>>>()?;
    let mut filter =
        call.filter.as_ref().map(|filter| rows.condition(filter)).transpose()?.map(|filter| filter.holds);
    if let ("ARRAY_AGG", [value], true) = (name, values.as_slice(), ignores_nulls(call)) {
        let is_there = Scalar::template("({} IS NOT NULL)", &[value], crate::SqlType::Boolean, false);
        filter = Some(all_of(filter.iter().chain([&is_there])));
    }
    if values.iter().chain(&filter).any(reads_outer) {
        return Err(SqlProblem::new(call.name.span(), "an aggregate cannot read columns of the outer query"));
    }
    let is_distinct = match &call.args {
        FunctionArguments::List(list) => list.duplicate_treatment == Some(DuplicateTreatment::Distinct),
        _ => false,
    };
    if let Some(own) = rows.user_aggregate((name, call), &values)? {
        return Ok(register(Call { is_distinct, filter, ..own }));
    }
    let mut part = |part: AggregatePart| {
        let AggregatePart { function, is_distinct, argument, sql_type, is_nullable } = part;
        let result = Column { name: String::new(), sql_type, is_nullable };
        let call = Call::new(function, argument.into_iter().collect(), result);
        register(Call { is_distinct, filter: filter.clone(), ..call })
    };
    let compute = if call.over.is_some() { scalar::running_aggregate } else { scalar::aggregate };
    compute(name, is_distinct, values, &mut part).map_err(|problem| problem.or_at(call.name.span()))
}

/// A name for the result of a call. It is made of what is computed, so that state is found again when others
/// are added.
pub(super) fn result_name(call: &Call, is_taken: impl Fn(&str) -> bool) -> String {
    let column = call.arguments.first().and_then(|argument| argument.columns().first().copied());
    let words = [
        Some(call.name()),
        call.is_distinct.then_some("distinct"),
        column,
        call.filter.as_ref().map(|_| "if"),
    ];
    free_name(&words.into_iter().flatten().collect::<Vec<_>>().join("_"), is_taken)
}

/// The column of a call, which is added unless an equal one is there.
pub(super) fn register(calls: &mut Vec<Call>, mut call: Call, is_taken: impl Fn(&str) -> bool) -> Scalar {
    let (text, first) = (call.text(), call.arguments.first().map(|value| &value.pieces));
    let may_be_equal = |own: &&Call| own.arguments.first().map(|value| &value.pieces) == first;
    if let Some(equal) = calls.iter().filter(may_be_equal).find(|own| own.text() == text) {
        call.result.name.clone_from(&equal.result.name);
        return Scalar::column(&call.result);
    }
    let names: BTreeSet<&str> = calls.iter().map(|own| own.result.name.as_str()).collect();
    call.result.name = result_name(&call, |name| names.contains(name) || is_taken(name));
    let value = Scalar::column(&call.result);
    calls.push(call);
    value
}

/// A call of the planner's own.
pub(super) fn call(function: &'static str, argument: Option<&Scalar>, filter: Option<Scalar>) -> Call {
    let sql_type = argument
        .filter(|_| function != "count")
        .map_or(crate::SqlType::BigInt, |value| value.sql_type.clone());
    let result = Column { name: String::new(), sql_type, is_nullable: function != "count" };
    Call { filter, ..Call::new(function, argument.into_iter().cloned().collect(), result) }
}
