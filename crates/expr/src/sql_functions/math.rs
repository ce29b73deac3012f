//! Functions of `DOUBLE`s as Java has them, where nothing fails, and the extremes of any values. The table of
//! `sql_functions` lists them.

use arrow::compute::kernels::cmp;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, BooleanArray, Datum};
use arrow_schema::ArrowError;
use arrow_select::{nullif::nullif, zip::zip};
use datafusion_common::{Result, exec_err};

use super::Takes::{Any, Double, More, Text};
use super::call::Call;
use super::{Gives, Kernel, Nulls};

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_math", &[Double, Text], Gives::Double, Nulls::Strict, math),
    Kernel("sql_power", &[Double, Double], Gives::Double, Nulls::Strict, |call| {
        let (bases, exponents) = (call.double(0), call.double(1));
        call.give::<Float64Type>(|row| {
            let (base, exponent) = (bases.at(row), exponents.at(row));
            Ok(Some(if exponent == 2.0 { base * base } else { base.powf(exponent) }))
        })
    }),
    Kernel("sql_greatest", &[Any, More], Gives::First, Nulls::Strict, |call| extreme(call, cmp::gt)),
    Kernel("sql_least", &[Any, More], Gives::First, Nulls::Strict, |call| extreme(call, cmp::lt)),
];

/// `sql_math(x, 'SIN')`.
fn math(call: &Call) -> Result<ArrayRef> {
    let function: fn(f64) -> f64 = match call.constant(1)? {
        "SQUARE" => |x| x * x,
        "SQRT" => f64::sqrt,
        "EXP" => f64::exp,
        "LN" => f64::ln,
        "LOG10" => f64::log10,
        "LOG2" => |x| x.ln() / std::f64::consts::LN_2,
        "SIN" => f64::sin,
        "COS" => f64::cos,
        "TAN" => f64::tan,
        "COT" => |x| 1.0 / x.tan(),
        "ASIN" => f64::asin,
        "ACOS" => f64::acos,
        "ATAN" => f64::atan,
        "SINH" => f64::sinh,
        "COSH" => f64::cosh,
        "TANH" => f64::tanh,
        "DEGREES" => f64::to_degrees,
        "RADIANS" => f64::to_radians,
        "FLOOR" => f64::floor,
        "CEIL" => f64::ceil,
        "SIGN" => |x| if x == 0.0 { x } else { x.signum() },
        other => return exec_err!("there is no function {other}"),
    };
    let numbers = call.double(0);
    call.give::<Float64Type>(|row| Ok(Some(function(numbers.at(row)))))
}

type Comparison = fn(&dyn Datum, &dyn Datum) -> Result<BooleanArray, ArrowError>;

fn extreme(call: &Call, wins: Comparison) -> Result<ArrayRef> {
    let mut best = call.column(0)?;
    for index in 1..call.argument_count() {
        let other = call.column(index)?;
        best = zip(&wins(&other, &best)?, &other, &best)?;
    }
    match &call.nulls {
        Some(nulls) => Ok(nullif(&best, &BooleanArray::new(!nulls.inner(), None))?),
        None => Ok(best),
    }
}
