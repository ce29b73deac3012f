//! Computes the parts of an expression that read no column, once, while compiling. Called by `compile` before
//! DataFusion's simplifier, which would compute them without a check for overflow and without a bound on
//! their size.

use std::sync::Arc;

use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::{DECIMAL128_MAX_PRECISION, DataType, Field, FieldRef, Schema};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{DFSchema, DataFusionError, Result, ScalarValue, exec_err};
use datafusion_expr::execution_props::ExecutionProps;
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion_expr::{
    ColumnarValue, Expr, ExprSchemable, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use datafusion_physical_expr::create_physical_expr;

use crate::cast::CastTo;
use crate::error::{ExpressionError, message};
use crate::{CONSTANT_BYTES_MAX, checked};

/// Characters that an error shows of a constant that fails.
const PART_CHARS_MAX: usize = 200;
/// Most bytes of all constants that are computed for one expression.
const ALL_CONSTANTS_BYTES_MAX: usize = 128 << 20;

/// Replaces constant parts by their values, innermost first. A part that fails becomes a [`FailingConstant`]:
/// no row may ever reach it, as in `CASE WHEN id > 0 THEN id ELSE 42 / 0 END`.
///
/// **Errors**: a part that is too big.
pub(crate) fn fold(expr: Expr, schema: &DFSchema) -> Result<Expr, ExpressionError> {
    // A long list that is written out is a large constant, and a cast may double it.
    let (one_max, mut left) = (CONSTANT_BYTES_MAX.max(2 * literal_bytes(&expr)?), ALL_CONSTANTS_BYTES_MAX);
    let mut too_big = None;
    let folded = expr.transform_up(|node| {
        if !is_constant(&node)? {
            return Ok(Transformed::no(node));
        }
        let allowed = one_max.min(left);
        match value(&node) {
            Ok(value) if value.size() <= allowed => {
                left -= value.size();
                Ok(Transformed::yes(Expr::Literal(value, None)))
            }
            Ok(value) => {
                let message = format!("it has {} bytes, more than the {allowed} allowed", value.size());
                too_big = Some(ExpressionError::ConstantFails { part: part(&node), message });
                Err(DataFusionError::Plan("stopped".to_owned()))
            }
            Err(error) => {
                let fails = FailingConstant::new(part(&node), message(&error), node.get_type(schema)?);
                let fails = ScalarFunction::new_udf(Arc::new(ScalarUDF::from(fails)), Vec::new());
                Ok(Transformed::yes(Expr::ScalarFunction(fails)))
            }
        }
    });
    match (folded, too_big) {
        (_, Some(too_big)) => Err(too_big),
        (folded, None) => Ok(folded?.data),
    }
}

fn literal_bytes(expr: &Expr) -> Result<usize> {
    let mut bytes = 0;
    expr.apply(|node| {
        if let Expr::Literal(value, _) = node {
            bytes += value.size();
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(bytes)
}

/// Refuses an expression with a constant that fails for every row.
pub(crate) fn refuse_certain_failure(expr: &Expr) -> Result<(), ExpressionError> {
    let refuse_first = |parts: &[&Expr]| parts.first().map_or(Ok(()), |part| refuse_certain_failure(part));
    match expr {
        Expr::ScalarFunction(call) => {
            if let Some(fails) = call.func.inner().downcast_ref::<FailingConstant>() {
                let (part, message) = (fails.part.clone(), fails.message.clone());
                return Err(ExpressionError::ConstantFails { part, message });
            }
            if call.func.short_circuits() {
                return refuse_first(&call.args.iter().collect::<Vec<_>>());
            }
        }
        Expr::BinaryExpr(binary) if matches!(binary.op, Operator::And | Operator::Or) => {
            return refuse_certain_failure(&binary.left);
        }
        Expr::Case(case) => {
            let first_when = case.when_then_expr.first().map(|(when, _)| when);
            return refuse_first(&case.expr.iter().chain(first_when).map(AsRef::as_ref).collect::<Vec<_>>());
        }
        _ => {}
    }
    let mut outcome = Ok(());
    expr.apply_children(|child| {
        outcome = refuse_certain_failure(child);
        Ok(if outcome.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    })?;
    outcome
}

/// A constant part that fails. It fails for each row that reaches it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct FailingConstant {
    part: String,
    message: String,
    data_type: DataType,
    signature: Signature,
}

impl FailingConstant {
    fn new(part: String, message: String, data_type: DataType) -> Self {
        // Volatile functions are not computed while planning.
        FailingConstant { part, message, data_type, signature: Signature::nullary(Volatility::Volatile) }
    }
}

impl ScalarUDFImpl for FailingConstant {
    fn name(&self) -> &str {
        "fails"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(self.data_type.clone())
    }

    fn return_field_from_args(&self, _arguments: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        // Were it never null, the simplifier would answer `IS NULL` without it, and so hide the failure.
        Ok(Arc::new(Field::new(self.name(), self.data_type.clone(), true)))
    }

    fn invoke_with_args(&self, _arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        exec_err!("{}", self.message)
    }
}

/// Gives numbers types that columns can have. `1e3` is parsed as 1 with a scale of -3, and becomes 1000.
/// Whole numbers beyond `BIGINT` are parsed as unsigned, and become decimals.
pub(crate) fn plain_numbers(expr: Expr) -> Result<Expr, ExpressionError> {
    let mut too_big = false;
    let plain = expr.transform_up(|node| match &node {
        Expr::Literal(ScalarValue::UInt64(Some(number)), _) => {
            let digits = number.checked_ilog10().map_or(1, |log| log as u8 + 1);
            let value = ScalarValue::Decimal128(Some(i128::from(*number)), digits, 0);
            Ok(Transformed::yes(Expr::Literal(value, None)))
        }
        Expr::Literal(ScalarValue::Decimal256(..), _) => {
            too_big = true;
            Ok(Transformed::no(node))
        }
        Expr::Literal(ScalarValue::Decimal128(Some(digits), precision, scale), _) if *scale < 0 => {
            let zeros = scale.unsigned_abs();
            let power = 10_i128.checked_pow(u32::from(zeros));
            match power.and_then(|power| digits.checked_mul(power)) {
                Some(number) if precision + zeros <= DECIMAL128_MAX_PRECISION => {
                    let value = ScalarValue::Decimal128(Some(number), precision + zeros, 0);
                    Ok(Transformed::yes(Expr::Literal(value, None)))
                }
                _ => {
                    too_big = true;
                    Ok(Transformed::no(node))
                }
            }
        }
        _ => Ok(Transformed::no(node)),
    })?;
    if too_big {
        return Err(ExpressionError::typing(
            "a number has more than 38 digits; write it as a DOUBLE, for example CAST('1e40' AS DOUBLE)",
        ));
    }
    Ok(plain.data)
}

/// Whether a node computes something from constants only. Its children are folded already.
fn is_constant(node: &Expr) -> Result<bool> {
    let computes = matches!(
        node,
        Expr::BinaryExpr(_)
            | Expr::Between(_)
            | Expr::Case(_)
            | Expr::Cast(_)
            | Expr::InList(_)
            | Expr::IsFalse(_)
            | Expr::IsNotFalse(_)
            | Expr::IsNotNull(_)
            | Expr::IsNotTrue(_)
            | Expr::IsNotUnknown(_)
            | Expr::IsNull(_)
            | Expr::IsTrue(_)
            | Expr::IsUnknown(_)
            | Expr::Like(_)
            | Expr::Negative(_)
            | Expr::Not(_)
            | Expr::ScalarFunction(_)
            | Expr::SimilarTo(_)
            | Expr::TryCast(_)
    );
    let mut is_constant = computes;
    if computes {
        node.apply_children(|child| {
            is_constant &= matches!(child, Expr::Literal(..));
            Ok(if is_constant { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        })?;
    }
    Ok(is_constant)
}

fn value(node: &Expr) -> Result<ScalarValue> {
    let schema = Arc::new(Schema::empty());
    let df_schema = DFSchema::try_from(schema.clone())?;
    let expr =
        create_physical_expr(node, &df_schema, &ExecutionProps::new(), &PhysicalPlanningContext::default())?;
    let expr = checked::checked(expr, &schema)?;
    let row = RecordBatch::try_new_with_options(
        schema,
        vec![],
        &RecordBatchOptions::new().with_row_count(Some(1)),
    )?;
    match expr.evaluate(&row)? {
        ColumnarValue::Scalar(value) => Ok(value),
        ColumnarValue::Array(values) => ScalarValue::try_from_array(&values, 0),
    }
}

/// The text of a part, for messages.
fn part(node: &Expr) -> String {
    let cast = match node {
        Expr::Cast(cast) => Some((cast.expr.as_ref(), cast.field.data_type())),
        Expr::ScalarFunction(call) => {
            let target = call.func.inner().downcast_ref::<CastTo>().map(CastTo::target);
            call.args.first().zip(target)
        }
        _ => None,
    };
    let part = match cast {
        Some((value, to)) => {
            let to = weir_core::data_type::name(to);
            match value {
                Expr::Literal(ScalarValue::Utf8(Some(text)), _) => format!("CAST('{text}' AS {to})"),
                other => format!("CAST({} AS {to})", other.human_display()),
            }
        }
        None => node.human_display().to_string(),
    };
    // Nobody reads the whole text of a long constant.
    part.chars().take(PART_CHARS_MAX).collect()
}
