//! Arithmetic and rounding as Flink does them: the exact result is rounded once, half up, to the type that
//! the call names, and is null if it has too many digits. The table of `sql_functions` lists these functions.
//!
//! A row is computed in 64 bits if it can be, else in 128, else in 256.

use arrow::datatypes::i256;
use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type};
use arrow_schema::DataType;
use datafusion_common::{Result, exec_err};

use super::Takes::{Double, Exact, Long, Text};
use super::call::Call;
use super::{Gives, Kernel, Nulls, Takes};
use crate::number_text;

const OPERANDS: &[Takes] = &[Exact, Exact, Text];

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_add", OPERANDS, Gives::Named, Nulls::Also, |call| arithmetic(call, Operation::Add)),
    Kernel("sql_subtract", OPERANDS, Gives::Named, Nulls::Also, |call| arithmetic(call, Operation::Subtract)),
    Kernel("sql_multiply", OPERANDS, Gives::Named, Nulls::Also, |call| arithmetic(call, Operation::Multiply)),
    Kernel("sql_divide", OPERANDS, Gives::Named, Nulls::Also, |call| arithmetic(call, Operation::Divide)),
    Kernel("sql_modulo", OPERANDS, Gives::Named, Nulls::Also, |call| arithmetic(call, Operation::Modulo)),
    Kernel("sql_round", &[Exact, Long, Text, Text], Gives::Named, Nulls::Also, round),
    Kernel("sql_round_double", &[Double, Long, Text], Gives::Double, Nulls::Strict, round_double),
    Kernel("sql_variance", &[Double, Double, Long, Long], Gives::Double, Nulls::Also, variance),
];

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
}

/// An operation with its powers of ten in one width: `((left * left_factor) op (right * right_factor)) /
/// divisor`.
struct Scaled<N> {
    operation: Operation,
    left_factor: N,
    right_factor: N,
    divisor: N,
}

/// Gives `Scaled` its methods for one width. They return `None` where that width is too narrow.
macro_rules! scaled_in {
    ($number:ty, $from:expr) => {
        impl Scaled<$number> {
            fn new(operation: Operation, [left, right, divisor]: [u32; 3]) -> Option<Self> {
                let power = |zeros| $from(10_i64).checked_pow(zeros);
                let (left_factor, right_factor) = (power(left)?, power(right)?);
                Some(Scaled { operation, left_factor, right_factor, divisor: power(divisor)? })
            }

            #[inline(always)]
            fn apply(&self, left: $number, right: $number) -> Option<$number> {
                let (left, right) =
                    (left.checked_mul(self.left_factor)?, right.checked_mul(self.right_factor)?);
                let (zero, one) = ($from(0_i64), $from(1_i64));
                let (dividend, divisor) = match self.operation {
                    Operation::Add => (left.checked_add(right)?, self.divisor),
                    Operation::Subtract => (left.checked_sub(right)?, self.divisor),
                    Operation::Multiply => (left.checked_mul(right)?, self.divisor),
                    Operation::Modulo => (left.checked_rem(right)?, self.divisor),
                    Operation::Divide => (left, right),
                };
                if divisor == one {
                    return Some(dividend);
                }
                let quotient = dividend.checked_div(divisor)?;
                let rest = dividend.checked_rem(divisor)?.checked_abs()?;
                if rest < divisor.checked_abs()? - rest {
                    Some(quotient)
                } else if (dividend < zero) == (divisor < zero) {
                    quotient.checked_add(one)
                } else {
                    quotient.checked_sub(one)
                }
            }
        }
    };
}

scaled_in!(i64, i64::from);
scaled_in!(i128, i128::from);
scaled_in!(i256, i256::from);

/// The digits of an argument, how far their index moves per row, and their scale.
pub(super) fn digits(call: &Call, index: usize) -> (arrow::buffer::ScalarBuffer<i128>, usize, i32) {
    let (array, step) = call.argument(index);
    match array.data_type() {
        DataType::Decimal128(_, scale) => {
            (array.as_primitive::<Decimal128Type>().values().clone(), step, i32::from(*scale))
        }
        _ => (array.as_primitive::<Int64Type>().values().iter().map(|n| i128::from(*n)).collect(), step, 0),
    }
}

/// The first number that is too large for the result, and the scale of the result.
fn bounds(call: &Call) -> Result<(u128, i32)> {
    match call.gives {
        DataType::Decimal128(precision, scale) => Ok((10_u128.pow(u32::from(precision)), i32::from(scale))),
        _ => exec_err!("the result must be a DECIMAL"),
    }
}

fn arithmetic(call: &Call, operation: Operation) -> Result<ArrayRef> {
    let ((left, left_step, left_scale), (right, right_step, right_scale)) =
        (digits(call, 0), digits(call, 1));
    let (limit, scale) = bounds(call)?;
    let common = left_scale.max(right_scale).max(scale);
    let zeros = match operation {
        Operation::Multiply => [scale - left_scale - right_scale, 0, left_scale + right_scale - scale],
        Operation::Divide => [scale + right_scale - left_scale, left_scale - right_scale - scale, 0],
        _ => [common - left_scale, common - right_scale, common - scale],
    };
    let zeros = zeros.map(|zeros| zeros.max(0).unsigned_abs());
    let narrow = Scaled::<i64>::new(operation, zeros);
    let (wide, widest) = (Scaled::<i128>::new(operation, zeros), Scaled::<i256>::new(operation, zeros));
    let divides = matches!(operation, Operation::Divide | Operation::Modulo);
    call.give::<Decimal128Type>(|row| {
        let (left, right) = (left[row * left_step], right[row * right_step]);
        if divides && right == 0 {
            return Err("division by zero".to_owned());
        }
        let result = match (&narrow, i64::try_from(left), i64::try_from(right)) {
            (Some(narrow), Ok(left), Ok(right)) => narrow.apply(left, right).map(i128::from),
            _ => None,
        };
        let result = result
            .or_else(|| wide.as_ref()?.apply(left, right))
            .or_else(|| widest.as_ref()?.apply(i256::from_i128(left), i256::from_i128(right))?.to_i128());
        Ok(result.filter(|result| result.unsigned_abs() < limit))
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Rounding {
    HalfUp,
    Down,
    Floor,
    Ceiling,
}

impl Rounding {
    fn named(name: &str) -> Result<Rounding> {
        Ok(match name {
            "ROUND" => Rounding::HalfUp,
            "TRUNCATE" => Rounding::Down,
            "FLOOR" => Rounding::Floor,
            "CEIL" => Rounding::Ceiling,
            other => return exec_err!("'{other}' is no way to round"),
        })
    }

    /// Takes digits off the end of a number.
    fn shorten(self, number: i128, count: i64) -> i128 {
        let unit = u32::try_from(count).ok().and_then(|count| 10_i128.checked_pow(count));
        let (quotient, rest) = unit.map_or((0, number), |unit| (number / unit, number % unit));
        let goes_on = match self {
            Rounding::HalfUp => unit.is_some_and(|unit| rest.abs() >= unit - rest.abs()),
            Rounding::Down => false,
            Rounding::Floor => rest < 0,
            Rounding::Ceiling => rest > 0,
        };
        if goes_on { quotient + rest.signum() } else { quotient }
    }
}

/// `sql_round(x, places, 'ROUND', 'DECIMAL(p,s)')`.
fn round(call: &Call) -> Result<ArrayRef> {
    let ((numbers, step, from), places) = (digits(call, 0), call.long(1));
    let (rounding, (limit, to)) = (Rounding::named(call.constant(2)?)?, bounds(call)?);
    call.give::<Decimal128Type>(|row| {
        let places = places.at(row).clamp(-100, i64::from(from.min(to)));
        let short = rounding.shorten(numbers[row * step], i64::from(from) - places);
        let unit = 10_i128.checked_pow((i64::from(to) - places) as u32);
        let result = if short == 0 { Some(0) } else { unit.and_then(|unit| short.checked_mul(unit)) };
        Ok(result.filter(|result| result.unsigned_abs() < limit))
    })
}

/// Rounds the shortest text of a number, as Java does: 0.285 to two places is 0.29.
fn round_double(call: &Call) -> Result<ArrayRef> {
    let (numbers, places, rounding) = (call.double(0), call.long(1), Rounding::named(call.constant(2)?)?);
    let mut buffer = ryu::Buffer::new();
    call.give::<Float64Type>(|row| {
        let (number, places) = (numbers.at(row), places.at(row).clamp(-100, 100) as i8);
        let quick = number_text::float_decimal(number, number_text::DOUBLE_ERROR, 38, places);
        if let Some(digits) = quick.filter(|_| rounding == Rounding::HalfUp) {
            return Ok(Some(number_text::float(digits, places)));
        }
        Ok(Some(match number_text::exact(number_text::float_text(number, &mut buffer)) {
            Some((digits, _, scale)) if scale > places => {
                number_text::float(rounding.shorten(digits, i64::from(scale) - i64::from(places)), places)
            }
            None if number.abs() < 1.0 && places < 22 => 0.0,
            _ => number,
        }))
    })
}

/// `sql_variance(sum of squares, sum, count, 1 for a sample or 0)`.
fn variance(call: &Call) -> Result<ArrayRef> {
    let (squares, sums, counts, lost) = (call.double(0), call.double(1), call.long(2), call.long(3));
    call.give::<Float64Type>(|row| {
        let (sum, count) = (sums.at(row), counts.at(row));
        let spread = squares.at(row) - sum * sum / count as f64;
        // Of equal values rounding leaves a little more or less than nothing, and a root makes much of that.
        let noise = squares.at(row) * f64::EPSILON * 2.0;
        let spread = if spread < noise { 0.0 } else { spread };
        Ok((count > lost.at(row)).then(|| spread / (count - lost.at(row)) as f64))
    })
}
