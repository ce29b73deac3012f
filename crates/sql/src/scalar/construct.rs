//! Walks the syntax tree of an expression: asks the scope about each part, lowers the operands of the others,
//! and hands them to the file that knows their rules. It gives every problem its place.

use sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, CastKind, Expr, Spanned, Subscript, UnaryOperator, Value,
    ValueWithSpan,
};
use weir_expr::CONDITIONS_MAX;
use weir_graph::limits::GRAPH_BYTES_MAX;

use super::write::{self, fill, refuse};
use super::{
    Scalar, Scope, arithmetic, cast, collection, compare, function, interval, literal, written_cast,
};
use crate::limits::too_large;
use crate::problem::{Position, Result, SqlProblem};
use crate::sql_type::SqlType;
use crate::unknown_name;

/// Types an expression and writes it in the language of job graphs.
pub fn lower(expr: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    let lowered = scope.resolve(expr).transpose().unwrap_or_else(|| construct(expr, scope));
    let lowered = lowered.and_then(|value| fits(value.bytes()).map(|()| value));
    lowered.map_err(|problem| placed(problem, expr))
}

/// Refuses a text that no job can hold. Some constructs repeat an operand, so nested ones double their text.
fn fits(bytes: usize) -> Result<()> {
    if bytes <= GRAPH_BYTES_MAX {
        return Ok(());
    }
    let why = format!("written out, this expression has more than the {GRAPH_BYTES_MAX} bytes of a job");
    Err(too_large(Position::default(), format!("{why}; compute a part in a subquery")))
}

/// Lowers an expression that must be `BOOLEAN`.
pub fn condition(expr: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    compare::truth(lower(expr, scope)?, "a condition").map_err(|problem| placed(problem, expr))
}

/// Finding the place of an expression walks all of it, so that is done only if the problem has none.
fn placed(problem: SqlProblem, expr: &Expr) -> SqlProblem {
    if problem.position.line == 0 { problem.or_at(expr.span()) } else { problem }
}

pub(super) fn lower_all<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
    scope: &mut dyn Scope,
) -> Result<Vec<Scalar>> {
    exprs.into_iter().map(|expr| lower(expr, scope)).collect()
}

fn construct(expr: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    let zone = scope.time_zone().to_owned();
    match expr {
        Expr::Nested(inner) => lower(inner, scope),
        Expr::Value(value) => literal::value(&value.value),
        Expr::Interval(written) => interval::lower_interval(written, scope),
        Expr::Named { expr, .. } => interval::lower_before_alias(expr, scope),
        Expr::TypedString(typed) => {
            let text = typed.value.value.clone().into_string().unwrap_or_default();
            literal::typed(&typed.data_type.to_string(), &text)
        }
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
            Err(unknown_name::problem(Position::default(), format!("column '{expr}'")))
        }
        Expr::CompoundFieldAccess { root, access_chain } => access(root, access_chain, scope),
        Expr::BinaryOp { .. } => chain(expr, scope),
        Expr::UnaryOp { op, expr } => unary(*op, expr, scope),
        Expr::Cast { kind: kind @ (CastKind::Cast | CastKind::TryCast), expr, data_type, .. } => {
            let convert = if *kind == CastKind::Cast { cast::cast } else { cast::try_cast };
            written_cast::lower_cast(expr, data_type, convert, scope)
        }
        Expr::Case { operand, conditions, else_result, .. } => {
            case(operand.as_deref(), conditions, else_result.as_deref(), scope)
        }
        Expr::Function(call) => function::lower(call, scope),
        Expr::Tuple(parts) => collection::row(lower_all(parts, scope)?),
        Expr::Array(array) => collection::array(lower_all(&array.elem, scope)?, &zone),
        Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => {
            refuse("a subquery cannot stand here; write a join")
        }
        _ => predicate(expr, scope, &zone),
    }
}

fn predicate(expr: &Expr, scope: &mut dyn Scope, zone: &str) -> Result<Scalar> {
    let not = |negated: &bool| if *negated { "NOT " } else { "" };
    let test = |value: Scalar, test: &str| {
        Ok(fill(&format!("({{}} IS {test})"), &[&value], SqlType::Boolean).never_null())
    };
    match expr {
        Expr::IsNull(value) => test(lower(value, scope)?, "NULL"),
        Expr::IsNotNull(value) => test(lower(value, scope)?, "NOT NULL"),
        Expr::IsUnknown(value) => test(condition(value, scope)?, "NULL"),
        Expr::IsNotUnknown(value) => test(condition(value, scope)?, "NOT NULL"),
        Expr::IsTrue(value) => test(condition(value, scope)?, "TRUE"),
        Expr::IsNotTrue(value) => test(condition(value, scope)?, "NOT TRUE"),
        Expr::IsFalse(value) => test(condition(value, scope)?, "FALSE"),
        Expr::IsNotFalse(value) => test(condition(value, scope)?, "NOT FALSE"),
        Expr::IsDistinctFrom(left, right) => {
            compare::comparison(lower(left, scope)?, "IS DISTINCT FROM", lower(right, scope)?, zone)
        }
        Expr::IsNotDistinctFrom(left, right) => {
            compare::comparison(lower(left, scope)?, "IS NOT DISTINCT FROM", lower(right, scope)?, zone)
        }
        Expr::InList { expr, list, negated } if matches!(**expr, Expr::Tuple(_)) => {
            let is_among = row_among(expr, list, scope)?;
            Ok(fill(&format!("({}{{}})", not(negated)), &[&is_among], SqlType::Boolean))
        }
        Expr::InList { expr, list, negated } => {
            compare::within(lower_all(std::iter::once(&**expr).chain(list), scope)?, not(negated), zone)
        }
        Expr::Between { expr, negated, low, high } => {
            compare::between(lower_all([&**expr, low, high], scope)?, not(negated), zone)
        }
        Expr::Like { negated, any: false, expr: text, pattern, escape_char }
        | Expr::ILike { negated, any: false, expr: text, pattern, escape_char }
        | Expr::SimilarTo { negated, expr: text, pattern, escape_char } => {
            let operator = match expr {
                Expr::Like { .. } => "LIKE",
                Expr::ILike { .. } => "ILIKE",
                _ => "SIMILAR TO",
            };
            let escape = match escape_char.as_deref() {
                Some(Expr::Value(value)) => value.clone().into_string(),
                _ => None,
            };
            if escape_char.is_some() && escape.is_none() {
                return refuse(
                    "ESCAPE takes one character in quotes, such as ESCAPE '!'; if BETWEEN SYMMETRIC follows, \
                     put the test of the pattern in parentheses",
                );
            }
            let matches =
                compare::matches(lower(text, scope)?, operator, lower(pattern, scope)?, escape.as_deref())?;
            Ok(if *negated { fill("(NOT {})", &[&matches], SqlType::Boolean) } else { matches })
        }
        Expr::AtTimeZone { .. } => {
            refuse("Flink's SQL has no AT TIME ZONE; use CONVERT_TZ or table.local-time-zone")
        }
        Expr::Cast { .. } => refuse("a cast is written CAST(value AS type)"),
        other => refuse(format!("'{other}' is no expression that Weir knows; see docs/sql/functions.md")),
    }
}

/// `(a, b) IN ((1, 2), ...)`, as chains of `OR` that are not too long for a job graph.
fn row_among(row: &Expr, list: &[Expr], scope: &mut dyn Scope) -> Result<Scalar> {
    let any = |tests: &[Scalar]| write::list(["(", " OR ", ")"], &Vec::from_iter(tests), SqlType::Boolean);
    let (mut tests, mut bytes) = (Vec::new(), 0);
    for other in list {
        let test = rows_equal(row, other, scope)?;
        bytes += test.bytes();
        fits(bytes)?;
        tests.push(test);
    }
    if tests.len() > CONDITIONS_MAX {
        tests = tests.chunks(CONDITIONS_MAX).map(any).collect();
    }
    Ok(any(&tests))
}

/// Rows that are written out are equal if all their fields are; a null field makes that unknown.
fn rows_equal(left: &Expr, right: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    let (Expr::Tuple(left), Expr::Tuple(right)) = (left, right) else {
        return refuse("a row in parentheses is compared with rows in parentheses");
    };
    if left.len() != right.len() {
        return refuse(format!("a row of {} values is compared with one of {}", left.len(), right.len()));
    }
    let mut fields = Vec::new();
    for (left, right) in left.iter().zip(right) {
        fields.push(compare::comparison(lower(left, scope)?, "=", lower(right, scope)?, scope.time_zone())?);
    }
    Ok(write::list(["(", " AND ", ")"], &fields.iter().collect::<Vec<_>>(), SqlType::Boolean))
}

/// `(start, end) OVERLAPS (start, end)`. An end may be an interval; periods that touch overlap.
fn overlaps(left: &Expr, right: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    let zone = scope.time_zone().to_owned();
    let mut period = |expr: &Expr| {
        let times = match expr {
            Expr::Tuple(times) => lower_all(times, scope)?,
            _ => Vec::new(),
        };
        let times = match times.as_slice() {
            [start, end] if start.sql_type.is_temporal() && end.sql_type.is_temporal() => times,
            [start, length] if start.sql_type.is_temporal() && length.sql_type.is_interval() => {
                vec![start.clone(), arithmetic::shift(start.clone(), length.clone())?]
            }
            _ => return refuse("each side of OVERLAPS is (a time, a time or an interval)"),
        };
        Ok((function::apply("LEAST", times.clone(), &zone)?, function::apply("GREATEST", times, &zone)?))
    };
    let ((start, end), (other_start, other_end)) = (period(left)?, period(right)?);
    let ends_later = compare::comparison(end, ">=", other_start, &zone)?;
    let starts_earlier = compare::comparison(start, "<=", other_end, &zone)?;
    Ok(fill("({} AND {})", &[&ends_later, &starts_earlier], SqlType::Boolean))
}

fn unary(operator: UnaryOperator, operand: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    match (operator, operand) {
        (UnaryOperator::Not, _) => Ok(fill("(NOT {})", &[&condition(operand, scope)?], SqlType::Boolean)),
        // The least INT and the least BIGINT have no positive partner.
        (UnaryOperator::Minus, Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. })) => {
            literal::number(&format!("-{digits}"))
        }
        (UnaryOperator::Minus, _) => arithmetic::negate(lower(operand, scope)?),
        (UnaryOperator::Plus, _) => {
            let value = lower(operand, scope)?;
            arithmetic::negate(value.clone()).map(|_| value)
        }
        _ => refuse(format!("Flink's SQL has no operator {operator}")),
    }
}

/// Lowers `a op b op c ...` in a loop: the tree of a long chain is too deep for recursion. A run of `AND`,
/// `OR` or `||` is written flat.
fn chain(whole: &Expr, scope: &mut dyn Scope) -> Result<Scalar> {
    let (mut steps, mut expr) = (Vec::new(), whole);
    let first = loop {
        let Expr::BinaryOp { left, op, right } = expr else { break lower(expr, scope)? };
        if !steps.is_empty()
            && let Some(known) = scope.resolve(expr)?
        {
            break known;
        }
        if let (Expr::Tuple(_), Expr::Tuple(_), BinaryOperator::Eq | BinaryOperator::NotEq) =
            (&**left, &**right, op)
        {
            let equal = rows_equal(left, right, scope)?;
            break if *op == BinaryOperator::Eq {
                equal
            } else {
                fill("(NOT {})", &[&equal], SqlType::Boolean)
            };
        }
        if *op == BinaryOperator::Overlaps {
            break overlaps(left, right, scope)?;
        }
        steps.push((op, right.as_ref()));
        expr = left;
    };
    steps.reverse();
    let mut value = first;
    for run in steps.chunk_by(|a, b| a.0 == b.0) {
        let operator = run[0].0;
        let operands = lower_all(run.iter().map(|step| step.1), scope)?;
        value = apply(value, operator, operands, scope.time_zone())
            .map_err(|problem| placed(problem, run[0].1))?;
    }
    Ok(value)
}

fn apply(first: Scalar, operator: &BinaryOperator, others: Vec<Scalar>, zone: &str) -> Result<Scalar> {
    use BinaryOperator::{
        And, Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Or, Plus, StringConcat,
    };
    let mark = operator.to_string();
    match operator {
        And | Or => {
            let what = format!("an operand of {mark}");
            let truths = std::iter::once(first).chain(others).map(|value| compare::truth(value, &what));
            let truths = truths.collect::<Result<Vec<_>>>()?;
            Ok(write::list(
                ["(", &format!(" {mark} "), ")"],
                &truths.iter().collect::<Vec<_>>(),
                SqlType::Boolean,
            ))
        }
        StringConcat => function::apply("CONCAT", std::iter::once(first).chain(others).collect(), zone),
        Eq | NotEq | Lt | LtEq | Gt | GtEq => {
            others.into_iter().try_fold(first, |left, right| compare::comparison(left, &mark, right, zone))
        }
        Plus | Minus | Multiply | Divide | Modulo => {
            let mark = mark.chars().next().unwrap_or_default();
            others.into_iter().try_fold(first, |left, right| arithmetic::binary(left, mark, right))
        }
        _ => refuse(format!("Flink's SQL has no operator {mark}")),
    }
}

fn case(
    tested: Option<&Expr>,
    branches: &[CaseWhen],
    other: Option<&Expr>,
    scope: &mut dyn Scope,
) -> Result<Scalar> {
    let tested = tested.map(|tested| lower(tested, scope)).transpose()?;
    let (mut whens, mut results, mut bytes) = (Vec::new(), Vec::new(), 0);
    for branch in branches {
        // `WHEN 1, 2 THEN` is parsed as a row, and means a branch for each of its values.
        let values = match (&tested, &branch.condition) {
            (Some(tested), Expr::Tuple(values)) if !tested.sql_type.is_nested() => lower_all(values, scope)?,
            (Some(_), value) => vec![lower(value, scope)?],
            (None, value) => vec![condition(value, scope)?],
        };
        let result = lower(&branch.result, scope)?;
        bytes += result.bytes() * values.len();
        fits(bytes)?;
        results.extend(vec![result; values.len()]);
        whens.extend(values);
    }
    results.push(other.map_or(Ok(cast::null(&SqlType::Null)), |other| lower(other, scope))?);
    compare::case(tested, whens, results, scope.time_zone())
}

/// `t.items[1].name`. The names before the first bracket are for the scope to resolve.
fn access(root: &Expr, mut steps: &[AccessExpr], scope: &mut dyn Scope) -> Result<Scalar> {
    let mut names = match root {
        Expr::Identifier(name) => vec![name.clone()],
        Expr::CompoundIdentifier(names) => names.clone(),
        _ => Vec::new(),
    };
    while let (false, [AccessExpr::Dot(Expr::Identifier(name)), rest @ ..]) = (names.is_empty(), steps) {
        names.push(name.clone());
        steps = rest;
    }
    let mut value =
        if names.len() > 1 { lower(&Expr::CompoundIdentifier(names), scope)? } else { lower(root, scope)? };
    for step in steps {
        value = match step {
            AccessExpr::Dot(Expr::Identifier(name)) => collection::field(value, name)?,
            AccessExpr::Dot(Expr::CompoundIdentifier(names)) => {
                names.iter().try_fold(value, collection::field)?
            }
            AccessExpr::Subscript(Subscript::Index { index }) => {
                collection::item(value, lower(index, scope)?, scope.time_zone())?
            }
            other => {
                return refuse(format!("'{other}' names no field and no item; for a slice use ARRAY_SLICE"));
            }
        };
    }
    Ok(value)
}
