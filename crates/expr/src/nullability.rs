//! Decides whether the result of an expression is declared nullable.
//!
//! The answer is part of the schemas of state and of sinks, so it must stay the same from release to release.
//! DataFusion's answer changes whenever it learns to prove more, or less. A test pins these rules.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::{DataType, Field, Schema};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::ReturnFieldArgs;
use datafusion_physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, InListExpr, LikeExpr, Literal, NegativeExpr, NotExpr,
};
use datafusion_physical_expr::{PhysicalExpr, ScalarFunctionExpr};

use crate::functions::FirstValid;
use crate::precision::InPrecision;
use crate::simplify::REWRITTEN_BRANCHES_MAX;

/// Whether the result is declared nullable. Some that are declared so are never null.
pub(crate) fn is_nullable(expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Result<bool> {
    if let Some(case) = expr.downcast_ref::<CaseExpr>() {
        return is_case_nullable(case, schema);
    }
    if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        return is_call_nullable(call, schema);
    }
    if expr.downcast_ref::<FirstValid>().is_some() {
        return Ok(!nullable_operands(expr.as_ref(), schema)?.contains(&false));
    }
    // `IS DISTINCT FROM` and `IS TRUE` are binary operators too.
    let follows_operands = expr.downcast_ref::<BinaryExpr>().is_some()
        || expr.downcast_ref::<CastExpr>().is_some()
        || expr.downcast_ref::<InListExpr>().is_some()
        || expr.downcast_ref::<InPrecision>().is_some()
        || expr.downcast_ref::<LikeExpr>().is_some()
        || expr.downcast_ref::<NegativeExpr>().is_some()
        || expr.downcast_ref::<NotExpr>().is_some();
    if follows_operands {
        return Ok(nullable_operands(expr.as_ref(), schema)?.contains(&true));
    }
    expr.nullable(schema)
}

fn nullable_operands(expr: &dyn PhysicalExpr, schema: &Schema) -> Result<Vec<bool>> {
    expr.children().into_iter().map(|operand| is_nullable(operand, schema)).collect()
}

fn constant(expr: &Arc<dyn PhysicalExpr>) -> Option<&ScalarValue> {
    expr.downcast_ref::<Literal>().map(Literal::value)
}

fn is_call_nullable(call: &ScalarFunctionExpr, schema: &Schema) -> Result<bool> {
    match (call.name(), call.args()) {
        ("lower" | "upper" | "named_struct" | "struct", _) => Ok(true),
        ("date_part", [part, time]) if !may_overflow(part, &time.data_type(schema)?) => {
            is_nullable(time, schema)
        }
        (_, arguments) => {
            let mut fields = Vec::with_capacity(arguments.len());
            for argument in arguments {
                let nullable = is_nullable(argument, schema)?;
                fields.push(Arc::new(Field::new("", argument.data_type(schema)?, nullable)));
            }
            let constants: Vec<_> = arguments.iter().map(constant).collect();
            let arguments = ReturnFieldArgs { arg_fields: &fields, scalar_arguments: &constants };
            Ok(call.fun().return_field_from_args(arguments)?.is_nullable())
        }
    }
}

/// `date_part` gives null for a length of time that has more of the unit than its result holds.
fn may_overflow(part: &Arc<dyn PhysicalExpr>, time: &DataType) -> bool {
    let part = constant(part).and_then(|part| part.try_as_str().flatten()).unwrap_or_default().to_lowercase();
    let always_fits = ["epoch", "d", "day", "days", "w", "week", "weeks"].contains(&part.as_str());
    matches!(time, DataType::Duration(_)) && !always_fits
}

fn is_case_nullable(case: &CaseExpr, schema: &Schema) -> Result<bool> {
    let Some(otherwise) = case.else_expr() else { return Ok(true) };
    if case.data_type(schema)? == DataType::Boolean && is_like_and_or(case) {
        return Ok(nullable_operands(case, schema)?.contains(&true));
    }
    for (when, then) in case.when_then_expr() {
        if is_nullable(then, schema)? && (case.expr().is_some() || may_hold_for_null(when, then, schema)?) {
            return Ok(true);
        }
    }
    is_nullable(otherwise, schema)
}

/// Whether a `CASE` of booleans amounts to a few `AND`s and `OR`s. It is nullable if they would be, whether
/// or not the simplifier writes it so.
fn is_like_and_or(case: &CaseExpr) -> bool {
    let branches = case.when_then_expr();
    let is_rare = |truth: bool| {
        let truth = ScalarValue::Boolean(Some(truth));
        branches.iter().filter(|(_, then)| constant(then) == Some(&truth)).count() < 3
    };
    let has_few_outcomes = branches.len() <= REWRITTEN_BRANCHES_MAX
        && branches.iter().all(|(_, then)| constant(then).is_some())
        && (is_rare(true) || (is_rare(false) && case.else_expr().and_then(constant).is_some()));
    case.expr().is_none() && (branches.len() < 3 || has_few_outcomes)
}

/// Whether a branch may be taken although its result is null. `WHEN x IS NOT NULL THEN x` is not.
fn may_hold_for_null(
    when: &Arc<dyn PhysicalExpr>,
    then: &Arc<dyn PhysicalExpr>,
    schema: &Schema,
) -> Result<bool> {
    let source = source_of_null(then);
    let with_null = Arc::clone(when).transform_down(|node| {
        if !node.eq(source) {
            return Ok(Transformed::no(node));
        }
        let null = ScalarValue::try_new_null(&node.data_type(schema)?)?;
        Ok(Transformed::yes(Arc::new(Literal::new(null)) as _))
    })?;
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    let row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)?;
    // It fails if it needs another column.
    let Ok(truth) = with_null.data.evaluate(&row) else { return Ok(true) };
    let truth = truth.into_array(1)?;
    Ok(truth.as_boolean_opt().is_none_or(|truth| truth.iter().any(|truth| truth == Some(true))))
}

/// The innermost operand that is null exactly when the whole is.
fn source_of_null(expr: &Arc<dyn PhysicalExpr>) -> &Arc<dyn PhysicalExpr> {
    let operand = expr
        .downcast_ref::<CastExpr>()
        .map(CastExpr::expr)
        .or_else(|| expr.downcast_ref::<NotExpr>().map(NotExpr::arg))
        .or_else(|| expr.downcast_ref::<NegativeExpr>().map(NegativeExpr::arg));
    operand.map_or(expr, source_of_null)
}
