//! Values of binary formats on their way into columns (pure). Decimals with more digits than their column are
//! rounded and times are cut, as in Flink. The formats `avro`, `protobuf` and `parquet` use it; text has
//! rules of its own.

use arrow_buffer::i256;
use weir_connector_api::text;

use crate::column::ColumnBuilder;
use crate::convert::read_rounded;

/// A number that a column has no room for.
pub const TOO_LARGE: &str = "the number is too large for its type";

/// A value, or what is wrong with it.
pub type Read<T> = Result<T, String>;

/// Checks that bytes are text.
pub fn utf8(bytes: &[u8]) -> Read<&[u8]> {
    std::str::from_utf8(bytes).map(str::as_bytes).map_err(|_| "the text is not UTF-8".to_owned())
}

/// Adds a whole number to a column of any type of numbers, or 0 and 1 to one of booleans.
pub fn whole(number: i64, column: &mut ColumnBuilder) -> Read<()> {
    let too_large = |_| TOO_LARGE.to_owned();
    match column {
        ColumnBuilder::Int64(numbers) => numbers.push(number),
        ColumnBuilder::Int32(numbers) => numbers.push(number.try_into().map_err(too_large)?),
        ColumnBuilder::Int16(numbers) => numbers.push(number.try_into().map_err(too_large)?),
        ColumnBuilder::Int8(numbers) => numbers.push(number.try_into().map_err(too_large)?),
        ColumnBuilder::Float64(numbers) => numbers.push(number as f64),
        ColumnBuilder::Float32(numbers) => numbers.push(number as f32),
        ColumnBuilder::Decimal(numbers, precision, scale) => {
            numbers.push(rescaled(number.into(), 0, (*precision, *scale))?);
        }
        ColumnBuilder::Boolean(booleans) if matches!(number, 0 | 1) => booleans.push(number == 1),
        ColumnBuilder::Boolean(_) => return Err("the number is neither 0 nor 1".to_owned()),
        _ => return Err("the column takes no numbers".to_owned()),
    }
    Ok(())
}

/// A time in microseconds. Finer units are cut, as a column has no room for them.
pub fn timestamp(time: i64, units: i64) -> Read<i64> {
    let micros = match units {
        1_000_000 => Some(time),
        1_000 => time.checked_mul(1_000),
        _ => Some(time.div_euclid(1_000)),
    };
    // The rule for milliseconds knows which years are valid.
    let is_valid = |time: &i64| text::timestamp_from_millis(time.div_euclid(1_000)).is_some();
    micros.filter(is_valid).ok_or_else(|| "the timestamp is no valid time of the years 1 to 9999".to_owned())
}

/// A decimal with another number of digits after the point, rounded half up.
pub fn rescaled(number: i128, scale: i32, (precision, to_scale): (u8, u8)) -> Read<i128> {
    let shift = i32::from(to_scale) - scale;
    let number = match (shift, 10i128.checked_pow(shift.unsigned_abs())) {
        (0.., factor) => factor.and_then(|factor| number.checked_mul(factor)).ok_or(TOO_LARGE)?,
        (_, Some(factor)) => number / factor + number % factor / (factor / 2),
        (_, None) => 0,
    };
    let most = 10i128.checked_pow(precision.into()).ok_or(TOO_LARGE)?;
    if number.unsigned_abs() < most.unsigned_abs() { Ok(number) } else { Err(TOO_LARGE.to_owned()) }
}

/// The number in bytes, the highest first, with its sign.
pub fn unscaled(bytes: &[u8]) -> Read<i128> {
    wide_unscaled(bytes)?.to_i128().ok_or_else(|| TOO_LARGE.to_owned())
}

/// As [`unscaled`], with twice the digits.
pub(crate) fn wide_unscaled(bytes: &[u8]) -> Read<i256> {
    let sign = if bytes.first().is_some_and(|byte| *byte >= 0x80) { 0xff } else { 0 };
    let (more, last) = bytes.split_at(bytes.len().saturating_sub(32));
    let mut number = [sign; 32];
    number[32 - last.len()..].copy_from_slice(last);
    let is_same_sign = (number[0] >= 0x80) == (sign == 0xff);
    if more.iter().any(|byte| *byte != sign) || !is_same_sign {
        return Err(TOO_LARGE.to_owned());
    }
    Ok(i256::from_be_bytes(number))
}

/// As [`rescaled`], for the bytes of a number that may have more digits than any column.
pub fn decimal(bytes: &[u8], scale: i32, digits: (u8, u8)) -> Read<i128> {
    if let Ok(number) = unscaled(bytes) {
        return rescaled(number, scale, digits);
    }
    let number = wide_unscaled(bytes)?;
    let shift =
        u32::try_from(scale - i32::from(digits.1)).ok().filter(|shift| *shift > 0).ok_or(TOO_LARGE)?;
    let factor = i256::from(10).checked_pow(shift).ok_or(TOO_LARGE)?;
    let rounded = number / factor + number % factor / (factor / i256::from(2));
    rescaled(rounded.to_i128().ok_or(TOO_LARGE)?, digits.1.into(), digits)
}

/// A time of day in microseconds. Finer units are cut.
pub fn time_of_day(time: i64, units: i64) -> Read<i64> {
    match (0..86_400 * units).contains(&time) {
        true => Ok((i128::from(time) * 1_000_000 / i128::from(units)) as i64),
        false => Err("the time is not within a day".to_owned()),
    }
}

/// Adds a text to a column of dates, times or decimals. Debezium ends dates and times of day with a `Z`.
pub fn spelled(value: &[u8], column: &mut ColumnBuilder) -> Read<()> {
    let local = value.strip_suffix(b"Z").unwrap_or(value);
    match column {
        ColumnBuilder::Timestamp(times) => {
            let time = text::read_timestamp(value);
            times.push(time.ok_or("the text is no RFC 3339 time of the years 1 to 9999")?);
        }
        ColumnBuilder::Date(days) => {
            days.push(text::read_date(local).ok_or("the text is no date like 2024-01-31")?);
        }
        ColumnBuilder::Time(times) => {
            times.push(crate::convert::read_time(local).ok_or("the text is no time like 06:30:00")?);
        }
        ColumnBuilder::Decimal(numbers, precision, scale) => {
            numbers.push(read_rounded(value, *precision, *scale)?);
        }
        _ => return Err("the column takes no texts".to_owned()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use arrow_array::cast::AsArray;
    use arrow_array::types::Decimal128Type;
    use arrow_schema::DataType;

    use super::*;

    #[test]
    fn decimals_are_rounded_half_up_in_every_form() {
        for (thousandths, cents) in
            [(1234, Some(123)), (1235, Some(124)), (-1235, Some(-124)), (-4, Some(0)), (9995, None)]
        {
            for more in [0, 50] {
                let wide = i256::from(thousandths) * i256::from(10).wrapping_pow(more);
                assert_eq!(decimal(&wide.to_be_bytes(), 3 + more as i32, (3, 2)).ok(), cents);
            }
            let mut column = ColumnBuilder::new(&DataType::Decimal128(3, 2)).expect("a type");
            let read = spelled(format!("{thousandths}e-3").as_bytes(), &mut column).ok();
            let numbers = column.finish().expect("an array");
            assert_eq!(read.map(|()| numbers.as_primitive::<Decimal128Type>().value(0)), cents);
        }
    }
}
