//! Casts the operands of a construct to one type before DataFusion does, wherever its choice would change
//! values. Called by `compile` on the planned tree.
//!
//! DataFusion casts a `DOUBLE` beside a decimal literal to `DECIMAL(30,15)`. So `f > 0.5` failed for 1e15 and
//! for NaN, and `f = 0.1` was true for 0.10000000000000002. These rules are those of SQL:2016 9.5, PostgreSQL
//! and Flink:
//!
//! | operands | compared as | combined as (`CASE`, `COALESCE`, `greatest`, arrays) |
//! |---|---|---|
//! | integers | the widest | the widest |
//! | integers and decimals | all digits of both, even beyond 38 | `DECIMAL` that keeps the digits before the point |
//! | `FLOAT` or `DOUBLE` and anything else | `DOUBLE` | `DOUBLE` |
//! | text and decimals | `DECIMAL` if the text is a literal, else `DOUBLE` | left to DataFusion |
//! | `TIMESTAMP` and `DATE` | `TIMESTAMP` | `TIMESTAMP` |
//! | a difference of timestamps and an `INTERVAL` | a length in microseconds | cannot be |

use std::sync::Arc;

use arrow_schema::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Field, FieldRef, TimeUnit};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::{Between, BinaryExpr, Case, InList, ScalarFunction};
use datafusion_expr::type_coercion::functions::fields_with_udf;
use datafusion_expr::{Cast, Expr, ExprSchemable, Operator, ScalarUDF};
use weir_core::batch::event_time_type;

use crate::cast::is_ours;
use crate::functions::{Comparable, NullIf};
use crate::number_text;

/// The type of a length of time: the difference of two timestamps.
pub(crate) const LENGTH: DataType = DataType::Duration(TimeUnit::Microsecond);

/// Why the operands of a construct need one type.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    /// They are compared: the result is true or false, and nothing may be lost.
    Compare,
    /// The result is one of them, so it needs a type that a column can have.
    Unite,
}

/// Inserts the casts.
pub(crate) fn coerce(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(expr.transform_up(|node| construct(node, schema))?.data)
}

fn construct(node: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    Ok(Transformed::yes(match node {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let operands = vec![*left, *right];
            let operands = match op {
                _ if is_comparison(op) => alike(operands, schema, Purpose::Compare),
                Operator::Plus
                | Operator::Minus
                | Operator::Multiply
                | Operator::Divide
                | Operator::Modulo => approximate(operands, schema),
                _ => operands,
            };
            let [left, right] = boxes(operands);
            Expr::BinaryExpr(BinaryExpr { left, op, right })
        }
        Expr::Between(Between { expr, negated, low, high }) => {
            let [expr, low, high] = boxes(alike(vec![*expr, *low, *high], schema, Purpose::Compare));
            Expr::Between(Between { expr, negated, low, high })
        }
        Expr::InList(InList { expr, mut list, negated }) => {
            list.insert(0, *expr);
            let mut operands = alike(list, schema, Purpose::Compare);
            let expr = Box::new(operands.remove(0));
            Expr::InList(InList { expr, list: operands, negated })
        }
        Expr::Case(case) => Expr::Case(branches(case, schema)),
        Expr::ScalarFunction(ScalarFunction { func, args }) => {
            if let Some(compared_as) = null_if(func.name(), &args, schema) {
                let func = Arc::new(ScalarUDF::from(NullIf::new(compared_as)));
                return Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction { func, args })));
            }
            if func.name() == "nvl2" && args.len() == 3 {
                return construct(if_not_null(args), schema);
            }
            let args = cast_literals(&func, arguments(func.name(), args, schema), schema);
            call(func, args, schema)
        }
        other => return Ok(Transformed::no(other)),
    }))
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

fn boxes<const N: usize>(operands: Vec<Expr>) -> [Box<Expr>; N] {
    let mut operands = operands.into_iter();
    std::array::from_fn(|_| Box::new(operands.next().unwrap_or_default()))
}

fn branches(case: Case, schema: &DFSchema) -> Case {
    let (whens, thens): (Vec<_>, Vec<_>) =
        case.when_then_expr.into_iter().map(|(when, then)| (*when, *then)).unzip();
    let (expr, whens) = match case.expr {
        Some(expr) => {
            let operands = std::iter::once(*expr).chain(whens).collect();
            let mut operands = alike(operands, schema, Purpose::Compare);
            (Some(Box::new(operands.remove(0))), operands)
        }
        None => (None, whens),
    };
    let count = thens.len();
    let results = thens.into_iter().chain(case.else_expr.map(|other| *other)).collect();
    let mut results = alike(results, schema, Purpose::Unite);
    let else_expr = results.drain(count..).next().map(Box::new);
    let when_then_expr = whens.into_iter().map(Box::new).zip(results.into_iter().map(Box::new)).collect();
    Case { expr, when_then_expr, else_expr }
}

/// `nvl2(a, b, c)` is `CASE WHEN a IS NOT NULL THEN b ELSE c END`.
fn if_not_null(args: Vec<Expr>) -> Expr {
    let [tested, then, other] = boxes(args);
    Expr::Case(Case {
        expr: None,
        when_then_expr: vec![(Box::new(Expr::IsNotNull(tested)), then)],
        else_expr: Some(other),
    })
}

fn arguments(function: &str, args: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    match function {
        "coalesce" | "greatest" | "least" | "make_array" => alike(args, schema, Purpose::Unite),
        "encode" => padded(args),
        _ => beside_array(args, schema),
    }
}

/// Writes out the casts of literal arguments that `cast` does itself. DataFusion would convert them at once,
/// by Arrow's rules.
fn cast_literals(function: &ScalarUDF, args: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    if !args.iter().any(|arg| matches!(arg, Expr::Literal(..))) {
        return args;
    }
    let Some(found) = types(&args, schema) else { return args };
    let fields: Vec<_> = found.into_iter().map(|found| Arc::new(Field::new("", found, true))).collect();
    let Ok(targets) = fields_with_udf(&fields, function) else { return args };
    let to_target = |(arg, target): (Expr, FieldRef)| {
        let needs_cast =
            arg.as_literal().is_some_and(|value| is_ours(&value.data_type(), target.data_type()));
        if needs_cast { cast(arg, target.data_type()) } else { arg }
    };
    args.into_iter().zip(targets).map(to_target).collect()
}

/// `floor` and `ceil` keep the type of a decimal. DataFusion drops its scale, on which the hash of a key and
/// the schemas of state and sinks depend.
fn call(func: Arc<ScalarUDF>, args: Vec<Expr>, schema: &DFSchema) -> Expr {
    let kept = match (func.name(), args.as_slice()) {
        ("floor" | "ceil", [number]) => number.get_type(schema).ok().filter(DataType::is_decimal),
        _ => None,
    };
    let call = Expr::ScalarFunction(ScalarFunction { func, args });
    match kept {
        Some(decimal) => cast(call, &decimal),
        None => call,
    }
}

/// Base64 with padding, as in RFC 4648. Strict readers require it.
fn padded(mut args: Vec<Expr>) -> Vec<Expr> {
    if let Some(Expr::Literal(ScalarValue::Utf8(Some(encoding)), _)) = args.get_mut(1)
        && encoding.eq_ignore_ascii_case("base64")
    {
        *encoding = "base64pad".to_owned();
    }
    args
}

/// The type in which `NULLIF` must compare its arguments. `None` if they have the same type, or one that only
/// DataFusion knows.
fn null_if(function: &str, args: &[Expr], schema: &DFSchema) -> Option<DataType> {
    match types(args, schema)?.as_slice() {
        [left, right] if function == "nullif" && !left.is_null() && !right.is_null() => {
            common(left, right, Purpose::Compare).filter(|common| left != right || common.is_floating())
        }
        _ => None,
    }
}

/// A decimal beside an array of floats is an element of the array: `array_has(loads, 2.5)`.
fn beside_array(args: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    let Some(types) = types(&args, schema) else { return args };
    let item = types.iter().find_map(|data_type| match data_type {
        DataType::List(item) if item.data_type().is_floating() => Some(item.data_type().clone()),
        _ => None,
    });
    let Some(item) = item else { return args };
    let to_item =
        |(arg, data_type): (Expr, DataType)| if data_type.is_decimal() { cast(arg, &item) } else { arg };
    args.into_iter().zip(types).map(to_item).collect()
}

/// Arithmetic of a `FLOAT` with a decimal is done in `DOUBLE`. In `FLOAT`, 0.1 would lose most of its digits.
fn approximate(operands: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    match types(&operands, schema) {
        Some(types) if types.iter().any(DataType::is_decimal) && types.iter().any(DataType::is_floating) => {
            operands.into_iter().map(|operand| cast(operand, &DataType::Float64)).collect()
        }
        _ => operands,
    }
}

/// The types of expressions. `None` if one of them has none; DataFusion explains why.
fn types(exprs: &[Expr], schema: &DFSchema) -> Option<Vec<DataType>> {
    exprs.iter().map(|expr| expr.get_type(schema).ok()).collect()
}

/// Casts operands to their common type. Where DataFusion's choice is as good, they stay as they are.
fn alike(operands: Vec<Expr>, schema: &DFSchema, purpose: Purpose) -> Vec<Expr> {
    let Some(mut found) = types(&operands, schema) else { return operands };
    let mut operands = operands;
    if purpose == Purpose::Compare && found.iter().any(DataType::is_decimal) {
        operands = operands.into_iter().map(exact_text).collect();
        found = types(&operands, schema).unwrap_or(found);
    }
    if found.iter().all(|data_type| data_type.is_integer() || data_type.is_null()) {
        return operands;
    }
    let mut kinds = found.iter().cloned();
    let first = kinds.next().unwrap_or(DataType::Null);
    let Some(target) = kinds.try_fold(first, |left, right| common(&left, &right, purpose)) else {
        return operands;
    };
    if target.is_null() {
        return operands;
    }
    let is_order_of_floats = purpose == Purpose::Compare && target.is_floating();
    let to_target = |(operand, from): (Expr, DataType)| {
        let is_literal = matches!(operand, Expr::Literal(..));
        let operand = if from == target { operand } else { cast(operand, &target) };
        if is_order_of_floats && !is_literal { comparable(operand) } else { operand }
    };
    operands.into_iter().zip(found).map(to_target).collect()
}

fn comparable(operand: Expr) -> Expr {
    let function = Arc::new(ScalarUDF::from(Comparable::new()));
    Expr::ScalarFunction(ScalarFunction::new_udf(function, vec![operand]))
}

fn cast(expr: Expr, to: &DataType) -> Expr {
    Expr::Cast(Cast::new(Box::new(expr), to.clone()))
}

/// A text literal that is a number becomes that number: `price > '12.50'` means it so.
fn exact_text(operand: Expr) -> Expr {
    match &operand {
        Expr::Literal(ScalarValue::Utf8(Some(text)), _) => match number_text::exact(text) {
            Some((digits, precision, scale)) => {
                Expr::Literal(ScalarValue::Decimal128(Some(digits), precision, scale), None)
            }
            None => operand,
        },
        _ => operand,
    }
}

/// The type that both operands are cast to. `None` leaves them to DataFusion.
fn common(left: &DataType, right: &DataType, purpose: Purpose) -> Option<DataType> {
    use DataType::{Date32, Duration, Float64, Interval, List, Null, Timestamp};
    if left == right {
        return Some(left.clone());
    }
    let compares = purpose == Purpose::Compare;
    match (left, right) {
        (Null, other) | (other, Null) => Some(other.clone()),
        _ if left.is_numeric() && right.is_numeric() => Some(number(left, right, purpose)),
        (text, number) | (number, text) if compares && text.is_string() && number.is_decimal() => {
            Some(Float64)
        }
        (text, Timestamp(..)) | (Timestamp(..), text) if compares && text.is_string() => {
            Some(event_time_type())
        }
        (Timestamp(_, Some(left)), Timestamp(_, Some(right))) if left == right => {
            Some(Timestamp(TimeUnit::Microsecond, Some(left.clone())))
        }
        (Timestamp(..), Timestamp(..) | Date32) | (Date32, Timestamp(..)) => Some(event_time_type()),
        (Duration(_), Interval(_) | Duration(_)) | (Interval(_), Duration(_)) if compares => Some(LENGTH),
        (List(left), List(right)) => {
            let item = common(left.data_type(), right.data_type(), purpose)?;
            Some(List(Field::new(left.name(), item, true).into()))
        }
        _ => None,
    }
}

fn number(left: &DataType, right: &DataType, purpose: Purpose) -> DataType {
    let (Some(a), Some(b)) = (exact(left), exact(right)) else { return DataType::Float64 };
    if a.1 == 0 && b.1 == 0 && left.is_integer() && right.is_integer() {
        return integer(a.0.max(b.0));
    }
    let (whole, scale) = (a.0.max(b.0), a.1.max(b.1));
    if whole + scale <= DECIMAL128_MAX_PRECISION {
        return DataType::Decimal128(whole + scale, scale as i8);
    }
    match purpose {
        Purpose::Compare => DataType::Decimal256((whole + scale).min(DECIMAL256_MAX_PRECISION), scale as i8),
        Purpose::Unite => {
            let whole = whole.min(DECIMAL128_MAX_PRECISION);
            DataType::Decimal128(DECIMAL128_MAX_PRECISION, (DECIMAL128_MAX_PRECISION - whole) as i8)
        }
    }
}

/// Digits before and after the point. `None` for approximate numbers.
fn exact(data_type: &DataType) -> Option<(u8, u8)> {
    use DataType::{
        Decimal32, Decimal64, Decimal128, Decimal256, Int8, Int16, Int32, Int64, UInt8, UInt16, UInt32,
        UInt64,
    };
    Some(match data_type {
        Int8 | UInt8 => (3, 0),
        Int16 | UInt16 => (5, 0),
        Int32 | UInt32 => (10, 0),
        Int64 | UInt64 => (20, 0),
        Decimal32(precision, scale)
        | Decimal64(precision, scale)
        | Decimal128(precision, scale)
        | Decimal256(precision, scale) => {
            let scale = u8::try_from(*scale).unwrap_or(0);
            (precision.saturating_sub(scale), scale)
        }
        _ => return None,
    })
}

fn integer(digits: u8) -> DataType {
    match digits {
        0..=3 => DataType::Int16,
        4..=5 => DataType::Int32,
        _ => DataType::Int64,
    }
}
