//! Binds the calls of functions in Python. Each becomes a node before the expression around it is lowered,
//! which then finds the result among the columns.
//!
//! A call stands under **guards**: the conditions of the `CASE`, `IF`, `COALESCE`, `AND` and `OR` around it
//! under which its value counts. Other rows are not called, so that they cannot fail. Equal calls share one
//! column, which a later one fills in where its guards let further rows through.

use std::ops::ControlFlow;
use std::sync::Arc;

use sqlparser::ast::{
    BinaryOperator, CaseWhen, Expr, Function, FunctionArguments, Ident, Spanned, Visit, Visitor,
};

use super::Binder;
use super::from::field;
use super::join::Renaming;
use super::over::has_over;
use super::rows::{Field, Rows, arguments, called, first_parts, is_subquery, parts, reads_outer};
use crate::catalog::external::{External, Loaded};
use crate::problem::{Position, Result, SqlProblem};
use crate::query::ast::{Item, Select, TableCall};
use crate::query::formula::all_of;
use crate::query::parse::TABLE_FUNCTIONS;
use crate::query::plan::{Call, Invocation, JoinKind, Results, UserFunction};
use crate::scalar::{self, Scalar};
use crate::sql_type::{Column, SqlType};
use crate::unknown_name;

/// The calls whose results some rows have.
#[derive(Default)]
pub(super) struct Calls {
    made: Vec<Made>,
    /// After `GROUP BY`: those of the rows before it, of which keys may be made.
    ungrouped: Vec<Made>,
}

struct Made {
    name: String,
    arguments: Vec<Scalar>,
    position: Position,
    /// The column has the result for the rows that meet all guards of one of these lists.
    covers: Vec<Vec<Scalar>>,
    value: Scalar,
}

impl Calls {
    /// The rows become groups.
    pub(super) fn group(&mut self) {
        self.ungrouped = std::mem::take(&mut self.made);
    }

    pub(super) fn has_ungrouped(&self) -> bool {
        !self.ungrouped.is_empty()
    }

    pub(super) fn swap_with_ungrouped(&mut self) {
        std::mem::swap(&mut self.made, &mut self.ungrouped);
    }

    /// Those of both sides of a join, for its condition.
    pub(super) fn beside(mut self, right: Calls, renaming: &Renaming) -> Calls {
        self.made.extend(right.made.into_iter().map(|made| Made {
            arguments: made.arguments.iter().map(|argument| renaming.apply(argument)).collect(),
            value: renaming.apply(&made.value),
            ..made
        }));
        self
    }

    /// The index of an equal call; that at this place, if there is one.
    fn find(&self, name: &str, arguments: &[Scalar], position: Position) -> Option<usize> {
        let is_equal = |made: &Made| {
            made.name == name
                && made.arguments.iter().map(|of| &of.pieces).eq(arguments.iter().map(|of| &of.pieces))
        };
        let equal = (0..self.made.len()).filter(|index| is_equal(&self.made[*index]));
        equal.min_by_key(|index| self.made[*index].position != position)
    }
}

impl<'a> Rows<'a> {
    /// The function in Python that an expression calls. Only a table function can have a built-in's name.
    pub(super) fn external<'e>(&self, expr: &'e Expr) -> Option<(&'a External, &'e Function)> {
        let Expr::Function(call) = expr else { return None };
        let external = self.externals.get(&call.name.0.last()?.as_ident()?.value.to_lowercase())?;
        (!external.has_built_in_name && !external.is_aggregate()).then_some((external, call))
    }

    fn external_aggregate(&self, name: &str) -> Option<&'a External> {
        self.externals.get(&name.to_lowercase()).filter(|external| external.is_aggregate())
    }

    /// Whether a name in capitals is that of an aggregate in Rust or Python.
    pub(super) fn is_user_aggregate(&self, name: &str) -> bool {
        self.functions.aggregates().contains_key(name) || self.external_aggregate(name).is_some()
    }

    /// The call of such an aggregate over all rows, given the values of its arguments.
    pub(super) fn user_aggregate(
        &mut self,
        (name, call): (&str, &Function),
        values: &[Scalar],
    ) -> Result<Option<Call>> {
        let at: Position = call.name.span().into();
        let (arguments, sql_type, carried) = if let Some(added) = self.functions.aggregates().get(name) {
            let converted = scalar::converted(&added.arguments, values.to_vec(), self.zone);
            (converted.map_err(|problem| problem.or_at(at))?, scalar::declared(name, &added.result)?, None)
        } else if let Some(external) = self.external_aggregate(name) {
            let given = self.arguments_of(external, &arguments(call)?, at)?;
            let mut call = invocation(external, external.loaded(at)?, given, Results::One);
            let of = call.results.remove(0).sql_type;
            (scalar::carried_arguments(call.arguments, &external.identifier, &of)?, of, Some(call.function))
        } else {
            return Ok(None);
        };
        let result = Column { name: String::new(), sql_type, is_nullable: true };
        let user = Some(UserFunction { name: name.to_lowercase(), carried });
        Ok(Some(Call { user, ..Call::new("", arguments, result) }))
    }

    pub(super) fn has_calls(&self, expr: &Expr) -> bool {
        !self.externals.is_empty() && !first_parts([expr], |part| self.external(part).is_some(), 1).is_empty()
    }

    /// The value of a call that has been planned.
    pub(super) fn result_of(&mut self, external: &External, call: &Function) -> Result<Scalar> {
        let (position, given) = (call.name.span().into(), scalar_arguments(external, call)?);
        let (values, _) = self.arguments_of(external, &given, position)?;
        let found = self.calls.find(&external.name, &values, position);
        found.map(|index| self.calls.made[index].value.clone()).ok_or_else(|| external.misplaced(position))
    }

    /// The arguments of a call, in the types of their parameters; and the time zone, if that makes a local
    /// time of an instant.
    fn arguments_of(
        &mut self,
        external: &External,
        given: &[&Expr],
        at: Position,
    ) -> Result<(Vec<Scalar>, Option<String>)> {
        let (name, signature) = (&external.name, &external.loaded(at)?.signature);
        let (least, most) = (signature.required, signature.parameters.len());
        if given.len() < least || given.len() > most && !signature.is_variadic {
            let count = match signature.is_variadic {
                true => format!("at least {least}"),
                false if least == most => least.to_string(),
                false => format!("{least} to {most}"),
            };
            return Err(SqlProblem::new(
                at,
                format!("'{name}' takes {count} argument(s), not {}", given.len()),
            ));
        }
        let (mut values, mut is_localized) = (Vec::new(), false);
        for (index, expr) in given.iter().enumerate() {
            let value = self.lower(expr)?;
            let wrong = |reason: &str| {
                SqlProblem::new(expr.span(), format!("argument {} of '{name}': {reason}", index + 1))
                    .or_at(at)
            };
            if reads_outer(&value) {
                return Err(wrong("it cannot read the outer query; call the function there"));
            }
            values.push(match signature.parameters.get(index).or(signature.parameters.last()) {
                Some(Some(of)) => {
                    is_localized |= instants(&value.sql_type) > instants(of);
                    scalar::assign(value, of, self.zone).map_err(|why| wrong(&why.reason))?
                }
                // A column needs a type.
                _ if value.sql_type == SqlType::Null => scalar::null(&SqlType::String),
                _ => value,
            });
        }
        is_localized |= gets_zoned_instants(external, &values);
        Ok((values, (is_localized && self.zone != "UTC").then(|| self.zone.to_owned())))
    }
}

/// How often `TIMESTAMP_LTZ` occurs in a type.
fn instants(of: &SqlType) -> usize {
    match of {
        SqlType::TimestampLtz(_) => 1,
        SqlType::Array(item) | SqlType::Multiset(item) => instants(item),
        SqlType::Map(key, value) => instants(key) + instants(value),
        SqlType::Row(fields) | SqlType::Structured(_, fields) => {
            fields.iter().map(|(_, of)| instants(of)).sum()
        }
        _ => 0,
    }
}

fn gets_zoned_instants(external: &External, arguments: &[Scalar]) -> bool {
    external.takes_zoned_instants() && arguments.iter().any(|argument| instants(&argument.sql_type) > 0)
}

/// The arguments of a call in an expression. **Errors**: it is not a plain call of a scalar function.
fn scalar_arguments<'e>(external: &External, call: &'e Function) -> Result<Vec<&'e Expr>> {
    let (name, at) = (&external.name, call.name.span());
    if external.loaded(at.into())?.signature.is_table {
        let reason = format!("'{name}' is a table function: write FROM ..., LATERAL TABLE({name}(...))");
        return Err(SqlProblem::new(at, reason));
    }
    let given = arguments(call)?;
    let is_plain = |list: &sqlparser::ast::FunctionArgumentList| {
        list.duplicate_treatment.is_none() && list.args.len() == given.len()
    };
    let is_plain = matches!(&call.args, FunctionArguments::List(list) if is_plain(list));
    if !is_plain || call.filter.is_some() || call.over.is_some() {
        let reason = format!("'{name}' is no aggregate, and takes only values with commas between them");
        return Err(SqlProblem::new(at, reason));
    }
    Ok(given)
}

fn invocation(
    external: &External,
    loaded: &Loaded,
    (arguments, zone): (Vec<Scalar>, Option<String>),
    rows: Results,
) -> Invocation {
    let mut function = loaded.settings.clone();
    let is_zoned = gets_zoned_instants(external, &arguments);
    if is_zoned {
        // The columns of instants and of other timestamps look alike.
        let types =
            Vec::from_iter(arguments.iter().map(|of| weir_core::Value::Text(of.sql_type.to_string())));
        Arc::make_mut(&mut function).insert("argument_types".to_owned(), weir_core::Value::List(types));
    }
    // A function that gets instants as local times also returns them so.
    let returns_instants = loaded.signature.results.iter().any(|of| instants(&of.sql_type) > 0);
    if let Some(zone) = zone.filter(|_| is_zoned || returns_instants) {
        Arc::make_mut(&mut function).insert("time_zone".to_owned(), weir_core::Value::Text(zone));
    }
    Invocation {
        name: external.name.clone(),
        function,
        arguments,
        results: loaded.signature.results.clone(),
        rows,
        is_deterministic: loaded.signature.is_deterministic,
        when: None,
    }
}

/// Does something with each expression right within another.
fn each_operand(expr: &Expr, work: impl FnMut(&Expr) -> Result<()>) -> Result<()> {
    struct Operands<F> {
        work: F,
        depth: usize,
    }
    impl<F: FnMut(&Expr) -> Result<()>> Visitor for Operands<F> {
        type Break = SqlProblem;

        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<SqlProblem> {
            self.depth += 1;
            let done = if self.depth == 2 { (self.work)(expr) } else { Ok(()) };
            done.map_or_else(ControlFlow::Break, ControlFlow::Continue)
        }

        fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<SqlProblem> {
            self.depth -= 1;
            ControlFlow::Continue(())
        }
    }
    expr.visit(&mut Operands { work, depth: 0 }).break_value().map_or(Ok(()), Err)
}

/// The expressions that a `SELECT` lists.
pub(super) fn items(select: &Select) -> impl Iterator<Item = &Expr> {
    select.items.iter().filter_map(|item| match item {
        Item::One(expr, _) => Some(&**expr),
        Item::All(..) => None,
    })
}

fn boxed(expr: &Expr) -> Box<Expr> {
    Box::new(expr.clone())
}

/// The condition under which a branch of `CASE` is taken, if none before it is.
fn taken(tested: Option<&Expr>, branch: &CaseWhen) -> Expr {
    let Some(tested) = tested else { return branch.condition.clone() };
    match &branch.condition {
        Expr::Tuple(list) => Expr::InList { expr: boxed(tested), list: list.clone(), negated: false },
        value => Expr::BinaryOp { left: boxed(tested), op: BinaryOperator::Eq, right: boxed(value) },
    }
}

impl<'a> Binder<'a> {
    /// Gives the rows the results of the calls in these expressions, except of those within aggregates and
    /// window functions.
    pub(super) fn calls<'e>(
        &mut self,
        rows: &mut Rows<'a>,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<()> {
        exprs.into_iter().try_for_each(|expr| self.calls_under(rows, expr, &mut Vec::new()))
    }

    /// Those within aggregates or window functions. A `FILTER` guards the arguments.
    pub(super) fn calls_within(&mut self, rows: &mut Rows<'a>, functions: &[Expr]) -> Result<()> {
        for expr in functions {
            let Some((_, call)) = called(expr).filter(|_| rows.has_calls(expr)) else { continue };
            if let Some((external, call)) = rows.external(expr) {
                scalar_arguments(external, call)?;
            }
            let mut guards = Vec::from_iter(call.filter.as_deref().cloned());
            self.calls(rows, &guards)?;
            let given = arguments(call)?;
            given.iter().try_for_each(|argument| self.calls_under(rows, argument, &mut guards))?;
            let is_argument = |part: &Expr| given.iter().any(|argument| std::ptr::eq(*argument, part));
            each_operand(expr, |part| if is_argument(part) { Ok(()) } else { self.calls(rows, [part]) })?;
        }
        Ok(())
    }

    /// The calls in items with subqueries, which may compare their results.
    pub(super) fn calls_beside_subqueries(&mut self, rows: &mut Rows<'a>, select: &Select) -> Result<()> {
        for expr in items(select) {
            let has = |is_wanted: fn(&Expr) -> bool| !first_parts([expr], is_wanted, 1).is_empty();
            if rows.has_calls(expr) && has(is_subquery) && !has(has_over) {
                self.calls(rows, [expr])?;
            }
        }
        Ok(())
    }

    /// The calls that the window functions of a `SELECT` need: in them, in their windows, and in the items
    /// that they name.
    pub(super) fn calls_of_windows(
        &mut self,
        rows: &mut Rows<'a>,
        select: &Select,
        shown: &[&Expr],
    ) -> Result<()> {
        if rows.externals.is_empty() {
            return Ok(());
        }
        let functions = parts(shown.iter().copied(), has_over);
        let windows = select.windows.iter().map(|(_, spec)| spec);
        let of_windows: Vec<&Expr> = windows
            .flat_map(|spec| spec.partition_by.iter().chain(spec.order_by.iter().map(|by| &by.expr)))
            .collect();
        for item in &select.items {
            let Item::One(expr, Some(name)) = item else { continue };
            let is_name = |part: &Expr| matches!(part, Expr::Identifier(own) if own.value == name.value);
            let is_named = !parts(functions.iter().chain(of_windows.iter().copied()), is_name).is_empty();
            let is_new = rows.column(std::slice::from_ref(name)).is_err();
            if is_named && is_new && parts([&**expr], has_over).is_empty() {
                self.calls(rows, [&**expr])?;
            }
        }
        self.calls(rows, of_windows)?;
        self.calls_within(rows, &functions)
    }

    /// Plans the calls in a part of `ON` on the sides of the join, so that it can compare their results.
    /// Returns whether each reads only one side. The parts before it are guards where they read the same.
    pub(super) fn calls_on_sides(
        &mut self,
        sides: &mut [&mut Rows<'a>],
        part: &Expr,
        before: &[Expr],
    ) -> bool {
        let mistake_count = self.mistakes.len();
        let mut on_one_side = |expr: &Expr, sides: &mut [&mut Rows<'a>]| {
            sides.iter_mut().any(|side| {
                let mut guards = before.to_vec();
                guards.retain(|guard| side.condition(guard).is_ok());
                self.calls_under(side, expr, &mut guards).is_ok()
            })
        };
        // As a whole, it keeps the guards within it.
        let is_planned = on_one_side(part, sides) || {
            let calls = parts([part], |expr| sides[0].external(expr).is_some());
            calls.iter().all(|call| on_one_side(call, sides))
        };
        self.mistakes.truncate(mistake_count);
        is_planned
    }

    /// Gives the rows one for each result of a table function. Returns the new fields.
    pub(super) fn table_function(
        &mut self,
        rows: &mut Rows<'a>,
        TableCall { name, arguments }: &TableCall,
        kind: JoinKind,
    ) -> Result<Vec<Field>> {
        let (external, at) = (self.table_function_named(name)?, name.span.into());
        let (loaded, given) = (external.loaded(at)?, Vec::from_iter(arguments));
        self.outside_values(rows, arguments)?;
        self.calls(rows, arguments)?;
        self.subqueries(rows, &given)?;
        let results = if kind == JoinKind::Left { Results::AnyOrNulls } else { Results::Any };
        let call = invocation(external, loaded, rows.arguments_of(external, &given, at)?, results);
        let (node, values) = self.at(at, |binder| binder.plan.call(rows.node, call))?;
        // Each copy of a row draws its own values.
        (rows.node, rows.planned, rows.random_bytes) = (node, Vec::new(), None);
        let names = loaded.signature.results.iter().map(|result| result.name.clone());
        Ok(names.zip(values).map(|(name, value)| field(None, name, value)).collect())
    }

    fn table_function_named(&self, name: &Ident) -> Result<&'a External> {
        let (externals, text) = (&self.plan.catalog.external, &name.value);
        let Some(external) = externals.get(&text.to_lowercase()) else {
            let known = TABLE_FUNCTIONS.split(' ').map(str::to_owned);
            let known = Vec::from_iter(known.chain(externals.keys().map(|name| name.to_uppercase())));
            let problem = unknown_name::problem(name.span, format!("table function '{text}'"));
            return Err(problem.near(&text.to_uppercase(), known.iter().map(String::as_str)));
        };
        if !external.loaded(name.span.into())?.signature.is_table {
            let each = if external.is_aggregate() { "group" } else { "row" };
            let reason = format!("'{text}' gives one value for each {each}: call it in SELECT");
            return Err(SqlProblem::new(name.span, reason));
        }
        Ok(external)
    }

    fn calls_under(&mut self, rows: &mut Rows<'a>, expr: &Expr, guards: &mut Vec<Expr>) -> Result<()> {
        let is_apart = || rows.is_aggregate(expr) || has_over(expr);
        if !rows.has_calls(expr) || is_apart() || rows.key(expr).is_some() {
            return Ok(());
        }
        let depth = guards.len();
        let done = self.calls_of_operands(rows, expr, guards);
        guards.truncate(depth);
        done?;
        let Some((external, call)) = rows.external(expr) else { return Ok(()) };
        self.at(call.name.span(), |binder| binder.scalar_call(rows, (external, call), guards))
    }

    /// Leaves guards of its own behind.
    fn calls_of_operands(&mut self, rows: &mut Rows<'a>, expr: &Expr, guards: &mut Vec<Expr>) -> Result<()> {
        let function = called(expr).and_then(|(name, call)| Some((name, arguments(call).ok()?)));
        let function = function.as_ref().map(|(name, given)| (name.as_str(), given.as_slice()));
        match (expr, function) {
            (Expr::BinaryOp { left, op: op @ (BinaryOperator::And | BinaryOperator::Or), right }, _) => {
                self.calls_under(rows, left, guards)?;
                let is_open = if *op == BinaryOperator::And { Expr::IsNotFalse } else { Expr::IsNotTrue };
                guards.extend(rows.has_calls(right).then(|| is_open(boxed(left))));
                self.calls_under(rows, right, guards)
            }
            (Expr::Case { operand, conditions, else_result, .. }, _) => {
                operand.iter().try_for_each(|tested| self.calls_under(rows, tested, guards))?;
                for branch in conditions {
                    self.calls_under(rows, &branch.condition, guards)?;
                    self.calls_of_branch(rows, taken(operand.as_deref(), branch), &branch.result, guards)?;
                }
                else_result.iter().try_for_each(|other| self.calls_under(rows, other, guards))
            }
            (_, Some(("IF", [condition, result, other]))) => {
                self.calls_under(rows, condition, guards)?;
                self.calls_of_branch(rows, (*condition).clone(), result, guards)?;
                self.calls_under(rows, other, guards)
            }
            (_, Some(("COALESCE" | "IFNULL" | "NVL", values))) => values.iter().try_for_each(|value| {
                self.calls_under(rows, value, guards)?;
                guards.push(Expr::IsNull(boxed(value)));
                Ok(())
            }),
            _ => each_operand(expr, |operand| self.calls_under(rows, operand, guards)),
        }
    }

    /// Leaves the guard behind that the branch is not taken.
    fn calls_of_branch(
        &mut self,
        rows: &mut Rows<'a>,
        condition: Expr,
        result: &Expr,
        guards: &mut Vec<Expr>,
    ) -> Result<()> {
        let otherwise = Expr::IsNotTrue(boxed(&condition));
        guards.push(condition);
        self.calls_under(rows, result, guards)?;
        guards.pop();
        guards.push(otherwise);
        Ok(())
    }

    fn scalar_call(
        &mut self,
        rows: &mut Rows<'a>,
        (external, call): (&External, &Function),
        guards: &[Expr],
    ) -> Result<()> {
        let (position, given) = (call.name.span().into(), scalar_arguments(external, call)?);
        let loaded = external.loaded(position)?;
        self.subqueries(rows, &Vec::from_iter(given.iter().copied().chain(guards)))?;
        let (arguments, zone) = rows.arguments_of(external, &given, position)?;
        let guards = guards.iter().map(|guard| Ok(rows.condition(guard)?.holds));
        let mut guards: Vec<Scalar> = guards.collect::<Result<_>>()?;
        // The rows of a subquery meet those of the outer query only later.
        guards.retain(|guard| !reads_outer(guard));
        let equal = rows.calls.find(&external.name, &arguments, position);
        let equal = equal.filter(|index| {
            loaded.signature.is_deterministic || rows.calls.made[*index].position == position
        });
        let mut when = guards.clone();
        if let Some(made) = equal.map(|index| &rows.calls.made[index]) {
            if made.covers.iter().any(|known| known.iter().all(|guard| guards.contains(guard))) {
                return Ok(());
            }
            when.push(self.formula("_0 IS NULL", &[&made.value])?);
        }
        let mut call = invocation(external, loaded, (arguments.clone(), zone), Results::One);
        call.when = (!when.is_empty()).then(|| all_of(&when));
        call.results =
            call.results.into_iter().map(|of| Column { name: external.name.clone(), ..of }).collect();
        let (node, mut values) = self.plan.call(rows.node, call)?;
        let value = values.pop().ok_or_else(|| self.plan.problem("the function has no result"))?;
        rows.node = node;
        let Some(made) = equal.map(|index| &mut rows.calls.made[index]) else {
            let name = external.name.clone();
            rows.calls.made.push(Made { name, arguments, position, covers: vec![guards], value });
            return Ok(());
        };
        made.covers.push(guards);
        let filled = self.formula("COALESCE(_0, _1)", &[&made.value, &value])?;
        let mut items = self.plan.facts(node).items();
        let own = items.iter_mut().filter(|(name, _)| Some(name.as_str()) == made.value.as_column());
        own.for_each(|(_, own)| own.clone_from(&filled));
        rows.node = self.plan.project(node, items)?;
        Ok(())
    }
}
