//! Variances and standard deviations as expressions over sums and a count, which every operator can add up,
//! merge and take back. `aggregate` calls it.

use weir_expr::MOMENT_PIECES;

use super::aggregate::{Parts, mean_type};
use super::write::{self, fill, long};
use super::{Scalar, arithmetic, cast, compare};
use crate::problem::Result;
use crate::sql_type::SqlType;

/// Whether the aggregate of this name, in capitals, is a variance or its root.
pub(super) fn is_variance(name: &str) -> bool {
    name.starts_with("STDDEV") || name.starts_with("VAR")
}

/// Whether a running variance is computed in this type. The squares of wide decimals would overflow.
pub(super) fn is_rounded(sql_type: &SqlType) -> bool {
    const WHOLE_DIGITS_MAX: u8 = 12;
    match sql_type {
        SqlType::Decimal(precision, scale) => *precision <= scale + WHOLE_DIGITS_MAX,
        other => other.is_integer(),
    }
}

impl Parts<'_> {
    /// The sum of the squared distances from the mean, and the number of values.
    fn spread(&mut self, value: &Scalar) -> Result<[Scalar; 2]> {
        let double = as_double(value)?;
        let piece =
            |index: usize| write::call("sql_moment", &[&double, &long(index as i64)], SqlType::Double);
        let sums: Vec<Scalar> = (0..MOMENT_PIECES).map(|index| self.sum(&piece(index))).collect();
        let count = self.count(Some(value.clone()));
        let operands: Vec<&Scalar> = sums.iter().chain([&count]).collect();
        let mut spread = write::call("sql_spread", &operands, SqlType::Double);
        if has_more_digits_than_double(&value.sql_type) {
            spread = beyond_rounding(&spread, &sums[0], &count);
        }
        Ok([spread, count])
    }

    /// A variance or a standard deviation.
    pub(super) fn variance(&mut self, name: &str, value: &Scalar) -> Result<Scalar> {
        let [spread, count] = self.spread(value)?;
        result(name, mean_spread(name, &spread, &count), value)
    }

    /// The same with divisions that cut integers off and round decimals.
    pub(super) fn rounded_variance(&mut self, name: &str, value: &Scalar) -> Result<Scalar> {
        if value.sql_type.is_integer() {
            let [spread, count] = self.spread(value)?;
            // What is subtracted from the sum of squares is cut off, so the rest is rounded up.
            let spread = fill("sql_math({}, 'CEIL')", &[&spread], SqlType::Double);
            return result(name, mean_spread(name, &spread, &count), value);
        }
        let binary = arithmetic::binary;
        let wide = cast::cast(value.clone(), &mean_type(&value.sql_type), "UTC")?;
        let squares = self.sum(&binary(wide.clone(), '*', wide.clone())?);
        let sum = self.sum(&wide);
        let count = self.count(Some(value.clone()));
        // The types of Flink's divisors differ, and with them the digits of the quotients.
        let divisor = match name.ends_with("_POP") {
            true => cast::cast(count.clone(), &wide.sql_type, "UTC")?,
            false => fill("nullif({} - {}, 0)", &[&count, &lost(name)], SqlType::BigInt).or_null(),
        };
        let level = binary(binary(sum.clone(), '*', sum)?, '/', count)?;
        let spread = cast::cast(binary(squares, '-', level)?, &wide.sql_type, "UTC")?;
        // Rounding may leave a little less than nothing of equal values.
        let is_below = fill("({} < 0)", &[&spread], SqlType::Boolean);
        let zero = cast::cast(long(0), &spread.sql_type, "UTC")?;
        let spread = compare::case(None, vec![is_below], vec![zero, spread], "UTC")?;
        result(name, binary(spread, '/', divisor)?, value)
    }
}

/// Whether the whole part of a value may be rounded on its way to a `DOUBLE`.
fn has_more_digits_than_double(sql_type: &SqlType) -> bool {
    match sql_type {
        SqlType::Decimal(precision, scale) => u32::from(*precision) > u32::from(*scale) + f64::DIGITS,
        other => *other == SqlType::BigInt,
    }
}

/// The spread, or a bad record if the values were rounded by more than a thousandth of their deviation.
/// `squares` is the sum of the first 20 bits of their squares. Exact squares would not fit the sums.
fn beyond_rounding(spread: &Scalar, squares: &Scalar, count: &Scalar) -> Scalar {
    /// The first 20 bits of the square of 2^53 - 1. No smaller value is rounded.
    const EXACT_SQUARE_MAX: f64 = ((1u128 << 106) - (1 << 86)) as f64;
    /// Rounding moves a value by up to 2^-53 of itself. This is the square of 2^10 times that.
    const SPREAD_SHARE_MIN: f64 = 1.0 / (1u128 << 86) as f64;
    const TOO_CLOSE: &str = "the values of a variance have more than 15 digits, and lie too close together \
                             to be told apart after rounding: subtract a constant from them";
    let template = format!(
        "CASE WHEN sql_fail(CASE WHEN {{}} > 1 \
         AND {{}} > CAST({{}} AS DOUBLE) * CAST('{EXACT_SQUARE_MAX:e}' AS DOUBLE) \
         AND {{}} < {{}} * CAST('{SPREAD_SHARE_MIN:e}' AS DOUBLE) THEN '{TOO_CLOSE}' END) \
         IS NULL THEN {{}} END"
    );
    fill(&template, &[count, squares, count, spread, squares, spread], SqlType::Double).or_null()
}

fn as_double(value: &Scalar) -> Result<Scalar> {
    cast::cast(value.clone(), &SqlType::Double, "UTC")
}

/// By how much the divisor of a variance is less than the number of values.
fn lost(name: &str) -> Scalar {
    long(i64::from(!name.ends_with("_POP")))
}

/// The variance, which is null for too few values.
fn mean_spread(name: &str, spread: &Scalar, count: &Scalar) -> Scalar {
    fill("sql_variance({}, CAST(0 AS DOUBLE), {}, {})", &[spread, count, &lost(name)], SqlType::Double)
}

/// The result of the aggregate of this name over a value, given the variance.
fn result(name: &str, variance: Scalar, value: &Scalar) -> Result<Scalar> {
    let mut result = variance.or_null();
    if name.starts_with("STDDEV") {
        result = fill("sql_math({}, 'SQRT')", &[&as_double(&result)?], SqlType::Double);
    }
    cast::cast(result, &mean_type(&value.sql_type), "UTC")
}
