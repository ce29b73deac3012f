//! Splits a condition into parts that must all be true, in the forms in which joins find their keys and
//! bounds (pure). A part may be false where the whole is unknown, so this serves only where rows are kept or
//! dropped.

use sqlparser::ast::{BinaryOperator, Expr};

use super::rows::bare;

/// The parts of an expression that `AND` connects. `BETWEEN` is two, and rows are compared by their parts.
pub(super) fn conjuncts(expr: &Expr) -> Vec<Expr> {
    let compare = |left: &Expr, op, right: &Expr| Expr::BinaryOp {
        left: Box::new(left.clone()),
        op,
        right: Box::new(right.clone()),
    };
    let mut parts = Vec::new();
    for part in operands(expr, &BinaryOperator::And) {
        match part {
            Expr::Between { expr, negated: false, low, high } => {
                parts.extend([
                    compare(expr, BinaryOperator::GtEq, low),
                    compare(expr, BinaryOperator::LtEq, high),
                ]);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => match (&**left, &**right) {
                (Expr::Tuple(left), Expr::Tuple(right)) if left.len() == right.len() => {
                    parts.extend(
                        left.iter().zip(right).map(|(left, right)| compare(left, BinaryOperator::Eq, right)),
                    );
                }
                _ => parts.push(part.clone()),
            },
            Expr::BinaryOp { op: BinaryOperator::Or, .. } => parts.extend(of_alternatives(part)),
            other => parts.push(other.clone()),
        }
    }
    parts
}

/// What a chain of one operator connects, from left to right.
fn operands<'a>(expr: &'a Expr, operator: &BinaryOperator) -> Vec<&'a Expr> {
    let (mut found, mut open) = (Vec::new(), vec![expr]);
    while let Some(expr) = open.pop() {
        match bare(expr) {
            Expr::BinaryOp { left, op, right } if op == operator => open.extend([&**right, &**left]),
            other => found.push(other),
        }
    }
    found
}

/// An `OR`, after the equalities of columns that all its alternatives have.
fn of_alternatives(whole: &Expr) -> Vec<Expr> {
    let alternatives: Vec<Vec<Expr>> =
        operands(whole, &BinaryOperator::Or).into_iter().map(conjuncts).collect();
    if let [one, other] = alternatives.as_slice()
        && let Some(same) = equal_or_both_null(one, other).or_else(|| equal_or_both_null(other, one))
    {
        return vec![same];
    }
    let is_column = |expr: &Expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    let is_common = |part: &&Expr| {
        equality(part).is_some_and(|(left, right)| {
            let is_it = |other: &Expr| [Some((left, right)), Some((right, left))].contains(&equality(other));
            is_column(left) && is_column(right) && alternatives.iter().all(|parts| parts.iter().any(is_it))
        })
    };
    alternatives[0].iter().filter(is_common).chain([whole]).cloned().collect()
}

fn equality(expr: &Expr) -> Option<(&Expr, &Expr)> {
    let Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = expr else { return None };
    Some((bare(left), bare(right)))
}

/// `a IS NOT DISTINCT FROM b`, if one is `a = b` and the other `a IS NULL AND b IS NULL`.
fn equal_or_both_null(one: &[Expr], other: &[Expr]) -> Option<Expr> {
    let ([only], [Expr::IsNull(first), Expr::IsNull(second)]) = (one, other) else { return None };
    let (first, second) = (bare(first), bare(second));
    let is_so = [(first, second), (second, first)].contains(&equality(only)?);
    is_so.then(|| Expr::IsNotDistinctFrom(Box::new(first.clone()), Box::new(second.clone())))
}
