//! Numbers as text and back, exactly (*pure*). Casts between text, decimals and floats use it.

use arrow_schema::DECIMAL128_MAX_PRECISION;

/// The parts of a number: `-12.5e3` has the digits `12.5`, the power 3 and a sign.
struct Parts<'a> {
    is_negative: bool,
    whole: &'a [u8],
    fraction: &'a [u8],
    power: i32,
}

fn parts(text: &str) -> Option<Parts<'_>> {
    let text = text.trim().as_bytes();
    let (is_negative, text) = match text.split_first()? {
        (b'-', rest) => (true, rest),
        (b'+', rest) => (false, rest),
        _ => (false, text),
    };
    let (number, power) = match text.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        Some(at) => (&text[..at], std::str::from_utf8(&text[at + 1..]).ok()?.parse().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = match number.iter().position(|byte| *byte == b'.') {
        Some(at) => (&number[..at], &number[at + 1..]),
        None => (number, &[][..]),
    };
    let is_number = whole.iter().chain(fraction).all(u8::is_ascii_digit) && whole.len() + fraction.len() > 0;
    is_number.then_some(Parts { is_negative, whole, fraction, power })
}

/// Parses a number as `DECIMAL(precision, scale)`. Digits beyond the scale are rounded half up.
///
/// **Errors**: `None` if it is not a number, or has too many digits before the point.
pub(crate) fn decimal(text: &str, precision: u8, scale: i8) -> Option<i128> {
    let Parts { is_negative, whole, fraction, power } = parts(text)?;
    // The result has this many of the written digits, or needs zeros at the end.
    let kept = i64::try_from(whole.len()).ok()? + i64::from(power) + i64::from(scale);
    let mut value = 0_i128;
    let mut read = 0;
    for digit in whole.iter().chain(fraction).map(|digit| i128::from(digit - b'0')) {
        if read >= kept {
            if read == kept && digit >= 5 {
                value = value.checked_add(1)?;
            }
            break;
        }
        value = value.checked_mul(10)?.checked_add(digit)?;
        read += 1;
    }
    if value != 0 && read < kept {
        let zeros = u32::try_from(kept - read).ok()?;
        value = value.checked_mul(10_i128.checked_pow(zeros)?)?;
    }
    let limit = 10_i128.pow(u32::from(precision.min(DECIMAL128_MAX_PRECISION)));
    (value < limit).then_some(if is_negative { -value } else { value })
}

/// As [`decimal`], but `None` also if a digit would be lost.
pub(crate) fn exact_decimal(text: &str, precision: u8, scale: i8) -> Option<i128> {
    let Parts { whole, fraction, power, .. } = parts(text)?;
    let kept = i64::try_from(whole.len()).ok()? + i64::from(power) + i64::from(scale);
    let mut lost = whole.iter().chain(fraction).skip(usize::try_from(kept).unwrap_or(0));
    if lost.any(|digit| *digit != b'0') { None } else { decimal(text, precision, scale) }
}

/// The same number as `decimal` gives for the shortest text of `number`, without writing the text.
///
/// Multiplying is inexact, and the shortest text differs from the number by up to half of its last bit. Both
/// together are less than `error` times the result, and matter only beside a half.
///
/// **Errors**: `None` if it is beside a half, too large or not finite; its text then decides.
#[inline(always)]
pub(crate) fn float_decimal(number: f64, error: f64, precision: u8, scale: i8) -> Option<i128> {
    const LARGEST: f64 = (1_u64 << 50) as f64;
    if !(0..=22).contains(&scale) {
        return None;
    }
    let scaled = number.abs() * 10_f64.powi(i32::from(scale));
    let fraction = scaled - scaled.floor();
    // A comparison with NaN is false.
    if !(scaled < LARGEST && (fraction - 0.5).abs() > scaled * error) {
        return None;
    }
    let value = scaled.round() as i128;
    let limit = 10_i128.pow(u32::from(precision.min(DECIMAL128_MAX_PRECISION)));
    (value < limit).then_some(if number < 0.0 { -value } else { value })
}

/// What `float_decimal` takes as `error`: four times the last bit of a `DOUBLE`.
pub(crate) const DOUBLE_ERROR: f64 = 4.0 * f64::EPSILON;

/// The same for a `FLOAT`.
pub(crate) const FLOAT_ERROR: f64 = 4.0 * f32::EPSILON as f64;

/// The digits, precision and scale of a number, if a `DECIMAL` can hold it without rounding.
pub(crate) fn exact(text: &str) -> Option<(i128, u8, i8)> {
    let number = parts(text)?;
    let scale =
        u8::try_from((i64::try_from(number.fraction.len()).ok()? - i64::from(number.power)).max(0)).ok()?;
    if scale > DECIMAL128_MAX_PRECISION {
        return None;
    }
    let digits = decimal(text, DECIMAL128_MAX_PRECISION, scale as i8)?;
    let precision = digits.unsigned_abs().checked_ilog10().map_or(1, |log| log as u8 + 1).max(scale).max(1);
    Some((digits, precision, scale as i8))
}

/// The float nearest to `digits / 10^scale`.
pub(crate) fn float(digits: i128, scale: i8) -> f64 {
    const EXACT: u128 = 1 << f64::MANTISSA_DIGITS;
    // Both numbers are exact, so the division rounds once. Powers of ten are exact up to 22.
    if (0..=22).contains(&scale) && digits.unsigned_abs() <= EXACT {
        return digits as f64 / 10_f64.powi(i32::from(scale));
    }
    format!("{digits}e{}", -i32::from(scale)).parse().unwrap_or(f64::NAN)
}

/// The shortest text that parses as the same number, always with a fraction or an exponent, as sinks write
/// it. `NaN`, `Infinity` and `-Infinity` have these names.
pub(crate) fn float_text<F: ryu::Float + Into<f64> + Copy>(number: F, buffer: &mut ryu::Buffer) -> &str {
    let wide: f64 = number.into();
    if wide.is_finite() {
        buffer.format_finite(number)
    } else if wide.is_nan() {
        "NaN"
    } else if wide > 0.0 {
        "Infinity"
    } else {
        "-Infinity"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_read_exactly_and_rounded_half_up() {
        for (text, expected) in [
            ("1e3", Some(100_000)),
            (" -7.5 ", Some(-750)),
            ("0.005", Some(1)),
            ("0.00499999", Some(0)),
            ("-0.005", Some(-1)),
            (".5", Some(50)),
            ("5.", Some(500)),
            ("+1.25E-1", Some(13)),
            ("1e-400", Some(0)),
            ("0e999", Some(0)),
            ("9999.994", Some(999_999)),
            ("9999.995", None),
            ("1e4", None),
            ("1e999999999", None),
            ("", None),
            ("-", None),
            (".", None),
            ("1e", None),
            ("1 2", None),
            ("NaN", None),
            ("0x10", None),
        ] {
            assert_eq!(decimal(text, 6, 2), expected, "{text}");
        }
        assert_eq!(decimal(&"9".repeat(38), 38, 0), Some(10_i128.pow(38) - 1));
        assert_eq!(decimal(&"9".repeat(39), 38, 0), None);
        assert_eq!(decimal(&format!("0.{}", "9".repeat(60)), 38, 2), Some(100));
    }

    /// Numbers whose scaled value is beside a half are where the two ways could differ.
    #[test]
    fn floats_become_the_same_decimals_with_and_without_text() {
        let mut seed = 7_u64;
        let mut decided = 0;
        for round in 0..200_000_u32 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let scale = (round % 9) as i8;
            let halves = ((seed >> 20) % 2_000_001) as f64 - 1_000_000.0;
            let near = halves / 2.0 / 10_f64.powi(i32::from(scale));
            let number = match round % 4 {
                0 => near,
                1 => f64::from_bits(near.to_bits() + 1),
                2 => f64::from_bits(near.to_bits().saturating_sub(1)),
                _ => (seed >> 11) as f64 / 1e9,
            };
            if let Some(value) = float_decimal(number, DOUBLE_ERROR, 18, scale) {
                decided += 1;
                assert_eq!(Some(value), decimal(ryu::Buffer::new().format(number), 18, scale), "{number}");
            }
            let narrow = number as f32;
            if let Some(value) = float_decimal(narrow.into(), FLOAT_ERROR, 18, scale) {
                assert_eq!(Some(value), decimal(ryu::Buffer::new().format(narrow), 18, scale), "{narrow}");
            }
        }
        assert!(decided > 80_000, "only {decided} numbers need no text");
        assert_eq!(float_decimal(0.285, DOUBLE_ERROR, 18, 2), None);
        for number in [f64::NAN, f64::INFINITY, 1e18] {
            assert_eq!(float_decimal(number, DOUBLE_ERROR, 38, 0), None);
        }
        assert_eq!(float_decimal(1000.0, DOUBLE_ERROR, 3, 0), None);
    }

    #[test]
    fn literals_keep_their_digits() {
        assert_eq!(exact("12.50"), Some((1250, 4, 2)));
        assert_eq!(exact("1e3"), Some((1000, 4, 0)));
        assert_eq!(exact("0.001"), Some((1, 3, 3)));
        assert_eq!(exact("0"), Some((0, 1, 0)));
        assert_eq!(exact(&format!("0.{}1", "0".repeat(40))), None);
        assert_eq!(exact("abc"), None);
    }

    #[test]
    fn floats_are_the_nearest() {
        for text in
            ["0.1", "0.30000000000000004", "12345678901234567.89", "0.12345678901234567", "9007199254740993"]
        {
            let (digits, _, scale) = exact(text).expect("a number");
            assert_eq!(Ok(float(digits, scale)), text.parse(), "{text}");
        }
    }
}
