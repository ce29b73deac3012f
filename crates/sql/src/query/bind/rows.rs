//! The rows that the clauses of a `SELECT` work on, and what the names in its expressions mean there. The
//! binder plans aggregates, window functions and subqueries before it lowers the expressions around them, so
//! here they are only looked up.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, Ident, NullTreatment, Spanned, Value, Visit, Visitor,
};
use weir_expr::Functions;

use super::call::Calls;
use super::correlation::Outer;
use crate::catalog::external::External;
use crate::catalog::namespace::Database;
use crate::problem::{Position, Result, SqlProblem};
use crate::query::formula::{detached, renamed};
use crate::query::plan::{Comparison, Condition, Items, NodeId, Plan, Term, Test};
use crate::scalar::{self, Scalar, Scope};
use crate::sql_type::SqlType;
use crate::syntax;
use crate::unknown_name;

/// What the columns of the outer query begin with in a subquery, until the two are joined.
pub(super) const OUTER: &str = "$outer.";

/// A column as a query names it.
#[derive(Clone)]
pub(super) struct Field {
    /// The database of the table or view that qualifies it, unless that has an alias.
    pub(super) database: Option<Database>,
    pub(super) qualifier: Option<String>,
    pub(super) name: String,
    pub(super) value: Scalar,
    /// Whether it is found only with its qualifier: `USING` has merged it, or a join has added it.
    pub(super) is_hidden: bool,
}

impl Field {
    /// Whether it belongs to `table`, `database.table` or `catalog.database.table`.
    pub(super) fn is_of(&self, table: &[Ident]) -> bool {
        let within = self.database.iter().flat_map(|database| [&database.name, &database.catalog]);
        let mut own = self.qualifier.iter().chain(within);
        table.iter().rev().all(|name| own.next() == Some(&name.value))
    }
}

pub(super) struct Rows<'a> {
    pub(super) node: NodeId,
    pub(super) fields: Vec<Field>,
    /// The columns of the outer query.
    pub(super) outer: Vec<Field>,
    /// The conditions on the outer query that come of `FROM`, until `WHERE` adds its own.
    pub(super) correlated: Vec<Condition>,
    /// The names that `SELECT` gives, in the clauses that see them.
    pub(super) aliases: Items,
    /// The calls and subqueries that have been planned, with their values.
    pub(super) planned: Vec<(Expr, Scalar)>,
    /// After `GROUP BY`: each key as a value of the fields, and as a value of the node.
    pub(super) keys: Option<Vec<(Scalar, Scalar)>>,
    /// The column with random bytes, once an expression has asked for it.
    pub(super) random_bytes: Option<Scalar>,
    /// The places of the calls that read it, if it was added to rows that update.
    pub(super) kept_draws: Vec<Position>,
    /// The column that counts the rows, for a call with a seed. It is valid only while `random_bytes` is.
    pub(super) row_counter: Option<Scalar>,
    /// The calls of functions in Python that have been planned.
    pub(super) calls: Calls,
    pub(super) externals: &'a BTreeMap<String, External>,
    pub(super) zone: &'a str,
    pub(super) functions: &'a Functions,
    /// The name of the database in use.
    database: &'a str,
}

impl<'a> Rows<'a> {
    pub(super) fn new(node: NodeId, fields: Vec<Field>, plan: &Plan<'a>) -> Self {
        let (zone, functions) = (plan.zone, &plan.catalog.functions);
        let (outer, correlated, aliases, planned) = Default::default();
        Rows {
            node,
            fields,
            outer,
            correlated,
            aliases,
            planned,
            keys: None,
            random_bytes: None,
            kept_draws: Vec::new(),
            row_counter: None,
            calls: Calls::default(),
            externals: &plan.catalog.external,
            zone,
            functions,
            database: &plan.catalog.namespace.current.name,
        }
    }

    pub(super) fn lower(&mut self, expr: &Expr) -> Result<Scalar> {
        scalar::lower(expr, self).map_err(|problem| problem.or_at(expr.span()))
    }

    pub(super) fn is_aggregate(&self, expr: &Expr) -> bool {
        called(expr).is_some_and(|(name, call)| {
            call.over.is_none()
                && (scalar::is_aggregate_among(&name, self.functions) || self.is_user_aggregate(&name))
        })
    }

    /// The rows as a subquery sees them.
    pub(super) fn as_outer(&self) -> Outer {
        let visible =
            |field: &Field| Some(Field { value: outer(&self.grouped(&field.value)?), ..field.clone() });
        Outer { node: self.node, fields: self.fields.iter().filter_map(visible).collect() }
    }

    /// A value of the fields as a value of the node; `None` if groups do not have it.
    pub(super) fn grouped(&self, value: &Scalar) -> Option<Scalar> {
        let Some(keys) = &self.keys else { return Some(value.clone()) };
        let (_, key) = keys.iter().find(|(key, _)| key.pieces == value.pieces)?;
        Some(Scalar { sql_type: value.sql_type.clone(), ..key.clone() })
    }

    pub(super) fn condition(&mut self, expr: &Expr) -> Result<Condition> {
        let holds = scalar::condition(expr, self).map_err(|problem| problem.or_at(expr.span()))?;
        let (left, test, right) = match expr {
            Expr::IsNotDistinctFrom(left, right) => (left, Test::Same, right),
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => (left, Test::Equal, right),
            Expr::BinaryOp { left, op: BinaryOperator::Lt, right } => (left, Test::Less, right),
            Expr::BinaryOp { left, op: BinaryOperator::LtEq, right } => (left, Test::AtMost, right),
            Expr::BinaryOp { left, op: BinaryOperator::Gt, right } => (left, Test::Greater, right),
            Expr::BinaryOp { left, op: BinaryOperator::GtEq, right } => (left, Test::AtLeast, right),
            _ => return Ok(Condition::plain(holds)),
        };
        let comparison =
            self.term(left).zip(self.term(right)).map(|(left, right)| Comparison { left, test, right });
        Ok(Condition { holds, comparison })
    }

    fn term(&mut self, expr: &Expr) -> Option<Term> {
        let (mut term, mut base) = (Term::of(scalar::lower(expr, self).ok()?), bare(expr));
        if let Expr::Value(value) = base
            && let Value::Number(digits, _) = &value.value
            && let Ok(shift) = digits.parse()
        {
            return Some(Term { base: None, shift, ..term });
        }
        while let Some((rest, shift)) = shifted(base) {
            (base, term.shift) = (bare(rest), term.shift.checked_add(shift)?);
            term.base = Some(scalar::lower(base, self).ok()?);
        }
        Some(term)
    }

    /// The value of `column`, `table.column`, or a field of one of them.
    pub(super) fn column(&self, parts: &[Ident]) -> Result<Scalar> {
        let fields = |value: &Scalar, path: &[Ident]| path.iter().try_fold(value.clone(), scalar::field);
        if let Some((_, value)) =
            self.aliases.iter().find(|(name, _)| parts.len() == 1 && *name == parts[0].value)
        {
            return Ok(value.clone());
        }
        if let Some((field, path)) = find(&self.fields, parts)? {
            // A group has a field of a row if it has the field or the row.
            for length in 0..=path.len() {
                if let Some(value) = self.grouped(&fields(&field.value, &path[..length])?) {
                    return fields(&value, &path[length..]);
                }
            }
            return Err(ungrouped(&field.name).or_at(parts[0].span));
        }
        match find(&self.outer, parts)? {
            Some((field, path)) => fields(&field.value, path),
            None => Err(self.unknown(parts)),
        }
    }

    fn unknown(&self, parts: &[Ident]) -> SqlProblem {
        let (all, first) = (|| self.fields.iter().chain(&self.outer), &parts[0].value);
        let of_table =
            || all().filter(|field| field.qualifier.as_ref() == Some(first)).map(|field| field.name.as_str());
        if let Some(table) = (2..parts.len()).find(|length| all().any(|field| field.is_of(&parts[..*length])))
        {
            return self.unknown(&parts[table - 1..=table]);
        }
        match parts.get(1) {
            None => unknown_name::problem(parts[0].span, format!("column '{first}'"))
                .near(first, all().map(|field| field.name.as_str())),
            Some(column) if of_table().next().is_some() => {
                unknown_name::column_of_table(column.span, first, &column.value)
                    .near(&column.value, of_table())
            }
            Some(_) => unknown_name::problem(parts[0].span, format!("table or column '{first}' here")).near(
                first,
                all().flat_map(|field| field.qualifier.iter().chain([&field.name])).map(String::as_str),
            ),
        }
    }

    /// The value of an expression that is a key of the groups.
    pub(super) fn key(&mut self, expr: &Expr) -> Option<Scalar> {
        let has_computed_key = self.keys.as_ref()?.iter().any(|(key, _)| key.as_column().is_none());
        if !has_computed_key && !self.calls.has_ungrouped() || matches!(expr, Expr::Value(_)) {
            return None;
        }
        let held = (self.keys.take(), std::mem::take(&mut self.planned), std::mem::take(&mut self.aliases));
        self.calls.swap_with_ungrouped();
        let value = scalar::lower(expr, self);
        self.calls.swap_with_ungrouped();
        (self.keys, self.planned, self.aliases) = held;
        self.grouped(&value.ok()?)
    }

    /// As in Flink, a cast makes a plain timestamp of a time attribute, even if it changes no value.
    fn cast(&mut self, cast: &Expr, operand: &Expr) -> Result<Option<Scalar>> {
        if !matches!(bare(operand), Expr::Identifier(_) | Expr::CompoundIdentifier(_)) {
            return Ok(None);
        }
        let value = self.lower(operand)?;
        if !matches!(value.sql_type, SqlType::Timestamp(_) | SqlType::TimestampLtz(_)) {
            return Ok(None);
        }
        let value = scalar::lower(cast, &mut Operand { value, zone: self.zone })?;
        Ok(Some(if value.as_column().is_some() { detached(&value) } else { value }))
    }

    /// sqlparser reads `t.tags[1]` as accesses to `t`.
    fn access(&mut self, root: &Expr, chain: &[AccessExpr]) -> Result<Option<Scalar>> {
        let Expr::Identifier(first) = root else { return Ok(None) };
        let name = |access: &AccessExpr| match access {
            AccessExpr::Dot(Expr::Identifier(name)) => Some(name.clone()),
            _ => None,
        };
        let parts: Vec<Ident> = [first.clone()].into_iter().chain(chain.iter().map_while(name)).collect();
        let access_chain = chain[parts.len() - 1..].to_vec();
        if parts.len() == 1 {
            return Ok(None);
        }
        self.lower(&Expr::CompoundFieldAccess {
            root: Box::new(Expr::CompoundIdentifier(parts)),
            access_chain,
        })
        .map(Some)
    }
}

impl Scope for Rows<'_> {
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>> {
        match expr {
            Expr::Identifier(name) => {
                let is_column = self.fields.iter().any(|field| field.name == name.value);
                return match self.column(std::slice::from_ref(name)) {
                    Err(problem) if !is_column => scalar::named_constant(name).map(Some).ok_or(problem),
                    found => found.map(Some),
                };
            }
            Expr::CompoundIdentifier(parts) => return self.column(parts).map(Some),
            _ => {}
        }
        if let Some(value) = self.planned.iter().find(|(own, _)| own == expr).map(|(_, value)| value.clone())
        {
            return Ok(Some(value));
        }
        if let Some(value) = self.key(expr) {
            return Ok(Some(value));
        }
        if let Some((external, call)) = self.external(expr) {
            return self.result_of(external, call).map(Some);
        }
        let refused = |what: &str| Err(SqlProblem::new(expr.span(), format!("{what} is not allowed here")));
        match expr {
            Expr::Cast { expr: operand, .. } => self.cast(expr, operand),
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Expr::Function(call) if is_current_database(call) => {
                let name = Value::SingleQuotedString(self.database.to_owned()).with_span(expr.span());
                scalar::lower(&Expr::Value(name), self).map(Some)
            }
            Expr::Function(call) if call.over.is_some() => refused("a function with OVER"),
            _ if self.is_aggregate(expr) => refused("an aggregate"),
            _ if is_subquery(expr) => refused("a subquery"),
            _ => Ok(None),
        }
    }

    fn time_zone(&self) -> &str {
        self.zone
    }

    fn functions(&self) -> &Functions {
        self.functions
    }

    fn random_bytes(&self) -> Option<Scalar> {
        self.random_bytes.clone()
    }

    fn kept_draws(&self) -> &[Position] {
        &self.kept_draws
    }

    fn row_counter(&self) -> Option<Scalar> {
        self.random_bytes.as_ref().and(self.row_counter.clone())
    }
}

/// The scope of an expression with a single column.
struct Operand<'a> {
    value: Scalar,
    zone: &'a str,
}

impl Scope for Operand<'_> {
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>> {
        Ok(matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)).then(|| self.value.clone()))
    }

    fn time_zone(&self) -> &str {
        self.zone
    }
}

/// A time and the microseconds that are added to it, if that is what an expression does.
pub(crate) fn shifted(expr: &Expr) -> Option<(&Expr, i64)> {
    let interval = |expr: &Expr| scalar::interval_us(expr).ok().flatten();
    if let Expr::BinaryOp { left, op, right } = expr {
        return match (op, interval(left), interval(right)) {
            (BinaryOperator::Plus, _, Some(us)) => Some((left, us)),
            (BinaryOperator::Plus, Some(us), _) => Some((right, us)),
            (BinaryOperator::Minus, _, Some(us)) => Some((left, us.checked_neg()?)),
            _ => None,
        };
    }
    let (_, call) = called(expr).filter(|(name, _)| name == "TIMESTAMPADD")?;
    let [Expr::Value(unit), count, time] = *arguments(call).ok()?.as_slice() else { return None };
    let (unit, count) = (unit.clone().into_string()?, count.to_string().parse::<i64>().ok()?);
    let one = syntax::parser(syntax::tokenize(&format!("INTERVAL '1' {unit}")).ok()?).parse_expr().ok()?;
    Some((time, interval(&one)?.checked_mul(count)?))
}

fn is_current_database(call: &Function) -> bool {
    call.name.to_string().eq_ignore_ascii_case("CURRENT_DATABASE") && call.args.to_string() == "()"
}

/// The field that a name begins with, and the rest of the name.
fn find<'a>(fields: &'a [Field], parts: &'a [Ident]) -> Result<Option<(&'a Field, &'a [Ident])>> {
    let qualified = |length: usize| -> (Vec<&'a Field>, usize) {
        let is_meant = |field: &&Field| {
            parts.len() >= length
                && field.name == parts[length - 1].value
                && field.is_of(&parts[..length - 1])
        };
        (fields.iter().filter(is_meant).collect(), length)
    };
    let (mut found, mut length) = qualified(2);
    if found.is_empty() {
        let is_meant = |field: &&Field| {
            !field.is_hidden
                && field.name == parts[0].value
                && (parts.len() == 1
                    || matches!(field.value.sql_type, SqlType::Row(_) | SqlType::Structured(..)))
        };
        (found, length) = (fields.iter().filter(is_meant).collect(), 1);
    }
    for longer in [3, 4] {
        if found.is_empty() {
            (found, length) = qualified(longer);
        }
    }
    match found.as_slice() {
        [] => Ok(None),
        [only] => Ok(Some((only, &parts[length..]))),
        [first, ..] => {
            let table = found.iter().find_map(|field| field.qualifier.as_deref()).unwrap_or("table");
            let database =
                first.database.as_ref().filter(|_| found.iter().all(|of| of.qualifier == first.qualifier));
            let example = database.map_or(table.to_owned(), |database| format!("{database}.{table}"));
            let reason =
                format!("'{0}' is ambiguous: write which one is meant, like {example}.{0}", first.name);
            Err(SqlProblem::new(parts[0].span, reason))
        }
    }
}

pub(super) fn ungrouped(name: &str) -> SqlProblem {
    SqlProblem::new(Position::default(), format!("'{name}' must be in GROUP BY, or in an aggregate"))
}

/// A value of a query as its subqueries have it.
pub(super) fn outer(value: &Scalar) -> Scalar {
    renamed(value, |name| Some(format!("{OUTER}{name}")))
}

pub(super) fn reads_outer(value: &Scalar) -> bool {
    value.columns().iter().any(|name| name.starts_with(OUTER))
}

/// An expression without the parentheses around it.
pub(super) fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// The name of the function that an expression calls, in capitals.
pub(super) fn called(expr: &Expr) -> Option<(String, &Function)> {
    let Expr::Function(call) = expr else { return None };
    Some((call.name.0.last()?.as_ident()?.value.to_uppercase(), call))
}

pub(super) fn is_subquery(expr: &Expr) -> bool {
    match expr {
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => matches!(**right, Expr::Subquery(_)),
        _ => matches!(expr, Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. }),
    }
}

/// The arguments of a call; `*` is none. **Errors**: the call has a clause that none of ours takes.
pub(super) fn arguments(call: &Function) -> Result<Vec<&Expr>> {
    let refused =
        |what: &str| SqlProblem::new(call.name.span(), format!("{} does not take {what}", call.name));
    let FunctionArguments::List(list) = &call.args else { return Err(refused("these arguments")) };
    // A call may say what its function does anyway. `ARRAY_AGG` has the choice.
    let usual = match call.name.to_string().to_uppercase().as_str() {
        "FIRST_VALUE" | "LAST_VALUE" => Some(NullTreatment::IgnoreNulls),
        "ARRAY_AGG" if ignores_nulls(call) => Some(NullTreatment::IgnoreNulls),
        "LAG" | "LEAD" | "ARRAY_AGG" => Some(NullTreatment::RespectNulls),
        _ => None,
    };
    let is_usual =
        |clause: &&_| usual.map(FunctionArgumentClause::IgnoreOrRespectNulls).as_ref() == Some(*clause);
    if let Some(clause) = list.clauses.iter().find(|clause| !is_usual(clause)) {
        return Err(refused(&clause.to_string()));
    }
    if let Some(treatment) = call.null_treatment.filter(|treatment| Some(*treatment) != usual) {
        return Err(refused(&treatment.to_string()));
    }
    if !call.within_group.is_empty() || call.parameters != FunctionArguments::None {
        return Err(refused("WITHIN GROUP or parameters"));
    }
    if let [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] = list.args.as_slice() {
        return Ok(Vec::new());
    }
    let plain = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr),
        other => Err(refused(&other.to_string())),
    });
    plain.collect()
}

/// Whether a call says `IGNORE NULLS`, within its parentheses or after them.
pub(super) fn ignores_nulls(call: &Function) -> bool {
    let clause = FunctionArgumentClause::IgnoreOrRespectNulls(NullTreatment::IgnoreNulls);
    call.null_treatment == Some(NullTreatment::IgnoreNulls)
        || matches!(&call.args, FunctionArguments::List(list) if list.clauses.contains(&clause))
}

/// The outermost parts of expressions that are wanted, each once.
pub(super) fn parts<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
    is_wanted: impl Fn(&Expr) -> bool,
) -> Vec<Expr> {
    first_parts(exprs, is_wanted, usize::MAX)
}

/// As [`parts`], but stops at `count` of them.
pub(super) fn first_parts<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
    is_wanted: impl Fn(&Expr) -> bool,
    count: usize,
) -> Vec<Expr> {
    struct Search<F> {
        count: usize,
        is_wanted: F,
        found: Vec<Expr>,
        /// How deep within a part that was found.
        depth: usize,
    }
    impl<F: Fn(&Expr) -> bool> Visitor for Search<F> {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
            if self.depth > 0 || (self.is_wanted)(expr) {
                if self.depth == 0 && !self.found.contains(expr) {
                    self.found.push(expr.clone());
                }
                self.depth += 1;
            }
            if self.found.len() == self.count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }

        fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
            self.depth = self.depth.saturating_sub(1);
            ControlFlow::Continue(())
        }
    }
    let mut search = Search { count, is_wanted, found: Vec::new(), depth: 0 };
    let _ = exprs.into_iter().try_for_each(|expr| expr.visit(&mut search));
    search.found
}
