//! Where the `ESCAPE` of a pattern ends (*pure*). Job files and SQL scripts call this after parsing.

use std::mem;
use std::ops::ControlFlow;

use datafusion_sql::sqlparser::ast::{CastKind, Expr, Value, VisitMut, visit_expressions_mut};

/// In `a LIKE p ESCAPE '!' = TRUE`, sqlparser takes `'!' = TRUE` for the escape. This regroups such
/// expressions as `(a LIKE p ESCAPE '!') = TRUE`. It recurses over the tree and can make it deeper, so check
/// the depth both before and after.
pub fn end_escapes(tree: &mut impl VisitMut) {
    let _: ControlFlow<()> = visit_expressions_mut(tree, |expr| {
        if let Expr::Like { escape_char: Some(escape), .. }
        | Expr::ILike { escape_char: Some(escape), .. }
        | Expr::SimilarTo { escape_char: Some(escape), .. } = expr
        {
            let mut chain = mem::replace(&mut **escape, Expr::Value(Value::Null.into()));
            let first = first_operand(&mut chain);
            mem::swap(&mut **escape, first);
            mem::swap(expr, first);
            *expr = chain;
        }
        ControlFlow::Continue(())
    });
}

/// What a chain of operators begins with.
fn first_operand(expr: &mut Expr) -> &mut Expr {
    match expr {
        Expr::BinaryOp { left: first, .. }
        | Expr::AnyOp { left: first, .. }
        | Expr::AllOp { left: first, .. }
        | Expr::InList { expr: first, .. }
        | Expr::InSubquery { expr: first, .. }
        | Expr::Between { expr: first, .. }
        | Expr::AtTimeZone { timestamp: first, .. }
        | Expr::Cast { kind: CastKind::DoubleColon, expr: first, .. } => first_operand(first),
        _ => expr,
    }
}
