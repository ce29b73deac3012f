//! Functions of `DOUBLE`s as Java has them, where nothing fails; percentiles; and the extremes of any values.
//! The table of `sql_functions` lists them.

use std::sync::Arc;

use arrow::compute::kernels::cmp;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, BooleanArray, Datum, Float64Array};
use arrow_schema::ArrowError;
use arrow_select::{nullif::nullif, zip::zip};
use datafusion_common::{DataFusionError, Result, exec_err};

use super::Takes::{Any, Double, List, Long, More, Text};
use super::call::{Call, Outcome};
use super::collection::{Lists, give_lists};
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
    Kernel(
        "sql_split_variance",
        &[Double, Double, Double, Double, Long, Long],
        Gives::Double,
        Nulls::Also,
        split_variance,
    ),
    Kernel("sql_percentile", &[List, Double], Gives::Double, Nulls::Also, |call| {
        let (lists, shares, mut own) = (Lists::of(call, 0), call.double(1), Vec::new());
        let numbers = doubles(&lists)?;
        call.give::<Float64Type>(|row| {
            numbers[lists.at(row)].clone_into(&mut own);
            percentile(&mut own, shares.at(row))
        })
    }),
    Kernel("sql_percentiles", &[List, List], Gives::First, Nulls::Strict, percentiles),
    Kernel("sql_greatest", &[Any, More], Gives::First, Nulls::Strict, |call| extreme(call, cmp::gt)),
    Kernel("sql_least", &[Any, More], Gives::First, Nulls::Strict, |call| extreme(call, cmp::lt)),
];

/// `sql_math(x, 'SIN')`.
fn math(call: &Call) -> Result<ArrayRef> {
    let function: fn(f64) -> f64 = match call.constant(1)? {
        "SQUARE" => |x| x * x,
        "HEAD" => head,
        "HEAD SQUARE" => |x| head(x) * head(x),
        "TAIL" => |x| x - head(x),
        "TAIL SQUARE" => |x| (x - head(x)) * (x + head(x)),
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

/// The first 16 bits of a number. The squares of millions of these add up without rounding.
fn head(number: f64) -> f64 {
    f64::from_bits(number.to_bits() & (u64::MAX << 37))
}

/// `sql_split_variance(four sums, count, 1 for a sample or 0)`. The sums are of the `HEAD SQUARE`, `HEAD`,
/// `TAIL SQUARE` and `TAIL` of the values. A variance is the small difference of two large numbers; here the
/// large parts of both are exact, so that it loses 15 bits less than from a plain sum of squares.
fn split_variance(call: &Call) -> Result<ArrayRef> {
    let (sums, counts, lost) = ([0, 1, 2, 3].map(|index| call.double(index)), call.long(4), call.long(5));
    call.give::<Float64Type>(|row| {
        let [squares, heads, tail_squares, tails] = sums.map(|sum| sum.at(row));
        let (count, level) = (counts.at(row) as f64, heads * heads);
        let of_heads = count.mul_add(squares, -level) - heads.mul_add(heads, -level);
        let spread = (of_heads + (count * tail_squares - tails * (2.0 * heads + tails))) / count;
        // Of equal values rounding leaves a little more or less than nothing, and a root makes much of that.
        let spread = if spread < squares * f64::EPSILON * 2.0 { 0.0 } else { spread };
        Ok((counts.at(row) > lost.at(row)).then(|| spread / (count - lost.at(row) as f64)))
    })
}

/// The value below which this share of the numbers lies. Between two of them it is on the line that joins
/// them. The numbers get another order.
fn percentile(numbers: &mut [f64], share: f64) -> Outcome<f64> {
    if !(0.0..=1.0).contains(&share) {
        return Err(format!("the share of a percentile is from 0 to 1, not {share}"));
    }
    let Some(last) = numbers.len().checked_sub(1) else { return Ok(None) };
    let place = share * last as f64 + 1.0;
    let (_, lower, above) = numbers.select_nth_unstable_by(place as usize - 1, f64::total_cmp);
    Ok(Some(match above.iter().copied().min_by(f64::total_cmp) {
        Some(upper) if upper != *lower && place.fract() > 0.0 => {
            (place.ceil() - place) * *lower + place.fract() * upper
        }
        _ => *lower,
    }))
}

fn doubles<'a>(lists: &Lists<'a>) -> Result<&'a [f64]> {
    match lists.items().as_primitive_opt::<Float64Type>() {
        Some(numbers) => Ok(numbers.values()),
        None => exec_err!("expected an array of DOUBLE"),
    }
}

/// `sql_percentiles(numbers, shares)`.
fn percentiles(call: &Call) -> Result<ArrayRef> {
    let (lists, wanted) = (Lists::of(call, 0), Lists::of(call, 1));
    let (numbers, shares) = (doubles(&lists)?, doubles(&wanted)?);
    let (mut own, mut found, mut lengths) = (Vec::new(), Vec::new(), vec![0; call.rows]);
    for row in (0..call.rows).filter(|row| !call.is_null(*row)) {
        numbers[lists.at(row)].clone_into(&mut own);
        for share in &shares[wanted.at(row)] {
            found.push(percentile(&mut own, *share).map_err(DataFusionError::Execution)?);
        }
        lengths[row] = wanted.at(row).len();
    }
    give_lists(call, lengths, Arc::new(Float64Array::from(found)), call.nulls.clone())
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
