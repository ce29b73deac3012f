//! Converts values in text that do not have the type of their column (pure). The decoders of JSON and CSV ask
//! here after their own, exact reading has failed, so that right values cost nothing more. It must not know a
//! format.
//!
//! A value becomes what `CAST` makes of it, and only if it keeps its meaning. Flink's formats differ: they
//! cut a fraction, and read an unknown word as false and a decimal that is too large as null.

use weir_core::Settings;
use weir_core::boolean_text::read_boolean;
pub use weir_core::time_text::read_time;

use crate::column::ColumnBuilder;
use crate::text;

/// What becomes of a value that does not have the type of its column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Conversion {
    /// Its record is bad. No setting chooses this: it is for text whose types are known to be exact.
    #[default]
    None,
    /// As [`Conversion::Cast`], but dates and numbers of files may have other [notations](crate::notation),
    /// and an empty field of CSV is null. Job files, and paths in SQL, are read so.
    Guessing,
    /// It is converted if it keeps its meaning. Otherwise its record is bad.
    Cast,
    /// It is converted if it keeps its meaning. Otherwise it is null.
    CastOrNull,
}

impl Conversion {
    /// Reads the setting `convert`. Users choose only `flink_or_null`. By the other values the planner tells
    /// a declared table from a guessed one, in the words that stored jobs and workers of 0.3 have.
    pub fn read(settings: &Settings<'_>) -> Conversion {
        match settings.choice("convert", &["none", "text", "flink", "flink_or_null"]) {
            Some("flink") => Conversion::Cast,
            Some("flink_or_null") => Conversion::CastOrNull,
            _ => Conversion::Guessing,
        }
    }

    /// Whether text is read as for a declared table of SQL: no notation is guessed, and CSV has empty texts,
    /// arrays and rows.
    pub fn has_sql_rules(self) -> bool {
        matches!(self, Conversion::Cast | Conversion::CastOrNull)
    }

    /// The same for a column that is `NOT NULL`.
    pub fn never_null(self) -> Conversion {
        if self == Conversion::CastOrNull { Conversion::Cast } else { self }
    }

    /// Adds the text of a value to a column. Returns false, and adds nothing, if its record is bad.
    pub fn push(self, column: &mut ColumnBuilder, raw: &[u8]) -> bool {
        if self == Conversion::None {
            return false;
        }
        if converted(column, raw).is_some() {
            return true;
        }
        if self == Conversion::CastOrNull {
            column.push_null();
        }
        self == Conversion::CastOrNull
    }
}

fn converted(column: &mut ColumnBuilder, raw: &[u8]) -> Option<()> {
    let word = std::str::from_utf8(raw).ok()?.trim_ascii();
    match column {
        ColumnBuilder::Text(texts) => texts.push(raw),
        ColumnBuilder::Boolean(booleans) => booleans.push(read_boolean(word)?),
        ColumnBuilder::Int8(numbers) => numbers.push(read_whole(word)?),
        ColumnBuilder::Int16(numbers) => numbers.push(read_whole(word)?),
        ColumnBuilder::Int32(numbers) => numbers.push(read_whole(word)?),
        ColumnBuilder::Int64(numbers) => numbers.push(read_whole(word)?),
        ColumnBuilder::Float32(numbers) => numbers.push(read_float(word.as_bytes()).ok()?),
        ColumnBuilder::Float64(numbers) => numbers.push(read_float(word.as_bytes()).ok()?),
        ColumnBuilder::Decimal(numbers, precision, scale) => {
            numbers.push(read_rounded(word.as_bytes(), *precision, *scale).ok()?);
        }
        ColumnBuilder::Date(days) => days.push(text::read_date(word.as_bytes())?),
        ColumnBuilder::Time(times) => times.push(read_time(word.as_bytes())?),
        ColumnBuilder::Timestamp(times) => times.read(word.as_bytes()).map(|time| times.push(time))?,
        ColumnBuilder::Bytes(_) | ColumnBuilder::List(_) | ColumnBuilder::Row(_) => return None,
    }
    Some(())
}

/// Reads a decimal number, rounded half up to `scale`. Further digits do not make it a value of another type,
/// so this holds for every [`Conversion`].
///
/// **Errors**: the reason, when it is no number or too large.
pub fn read_rounded(number: &[u8], precision: u8, scale: u8) -> Result<i128, &'static str> {
    text::read_decimal(number, precision, scale).or_else(|reason| {
        let word = std::str::from_utf8(number).map_err(|_| reason)?;
        let rounded = scaled(word, scale).ok_or(reason)?;
        let fitting = rounded.filter(|number| number.abs() < 10i128.pow(u32::from(precision)));
        fitting.ok_or("the number has more digits than the DECIMAL's precision")
    })
}

/// Reads a whole number that fits its type, also one written like `12.0` or `1.2e3`.
fn read_whole<T: std::str::FromStr + TryFrom<i128>>(word: &str) -> Option<T> {
    word.parse().ok().or_else(|| {
        let (mantissa, exponent) = word.split_once(['e', 'E']).unwrap_or((word, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let places = (fraction.len() as i64 - i64::from(exponent.parse::<i16>().ok()?)).max(0);
        let digits = whole.bytes().chain(fraction.bytes()).filter(u8::is_ascii_digit);
        let is_whole = digits.rev().take(places as usize).all(|digit| digit == b'0');
        T::try_from(scaled(word, 0)?.filter(|_| is_whole)?).ok()
    })
}

/// Reads a `FLOAT` or a `DOUBLE`. Only a word stands for infinity.
///
/// **Errors**: the reason, when it is no number or too large.
#[inline]
pub(crate) fn read_float<T>(word: &[u8]) -> Result<T, &'static str>
where
    T: fast_float2::FastFloat + Copy + Into<f64>,
{
    let number = fast_float2::parse::<T, _>(word).map_err(|_| "expected a number")?;
    if f64::is_infinite(number.into()) && word.iter().any(u8::is_ascii_digit) {
        return Err("the number is too large for its type");
    }
    Ok(number)
}

/// Checks a whole number that a `TIMESTAMP` takes for milliseconds since 1970.
///
/// **Errors**: the reason, when it needs a unit because it has 9 to 11 digits. As seconds, those are the
/// years 1973 to 5138, and those before 1967. Longer ones are out of the question as seconds. Or
/// when it spells a date.
#[inline]
pub(crate) fn check_millis(number: i64) -> Result<i64, &'static str> {
    if (100_000_000..100_000_000_000).contains(&number.unsigned_abs()) {
        return Err("the number needs a unit to be a time: declare a BIGINT, and convert seconds with \
                    TO_TIMESTAMP_LTZ(n, 0) and milliseconds with TO_TIMESTAMP_LTZ(n, 3); in a job file, with \
                    to_timestamp_seconds(n) and to_timestamp_millis(n)");
    }
    if spells_date(number) {
        return Err("the number may spell a date: declare a STRING, and convert it with \
                    TO_TIMESTAMP(s, 'yyyyMMdd') or 'yyyyMMddHHmmss'; in a job file, with \
                    to_timestamp(s, '%Y%m%d'). For milliseconds, declare a BIGINT, and \
                    convert it with TO_TIMESTAMP_LTZ(n, 3) or to_timestamp_millis(n)");
    }
    Ok(number)
}

/// Whether a number reads as `yyyyMMdd` or `yyyyMMddHHmmss` of the years 1900 to 2099. As milliseconds, those
/// are the morning of 1 January 1970, and the years around 2600.
#[inline]
fn spells_date(number: i64) -> bool {
    let date = match number {
        19_000_101..=20_991_231 => number,
        19_000_101_000_000..=20_991_231_235_959 => number / 1_000_000,
        _ => return false,
    };
    (1..=12).contains(&(date / 100 % 100)) && (1..=31).contains(&(date % 100))
}

/// A decimal number times ten to the power of `scale`, rounded half up. The outer `None` is for what is no
/// number, the inner one for a number that is too large.
fn scaled(number: &str, scale: u8) -> Option<Option<i128>> {
    let (sign, number) = match number.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, number.strip_prefix('+').unwrap_or(number)),
    };
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = || whole.bytes().chain(fraction.bytes());
    if digits().next().is_none() || !digits().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let kept = whole.len() as i64 + i64::from(exponent.parse::<i16>().ok()?) + i64::from(scale);
    let Ok(kept) = usize::try_from(kept) else { return Some(Some(0)) };
    let padded = || digits().map(|digit| i128::from(digit - b'0')).chain(std::iter::repeat(0));
    let value = padded().take(kept).try_fold(0i128, |value, digit| value.checked_mul(10)?.checked_add(digit));
    let is_up = padded().nth(kept) >= Some(5);
    Some(value.and_then(|value| value.checked_add(i128::from(is_up))).map(|value| sign * value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::columns;
    use crate::{Decode, DecodePosition, Encode, csv, json};

    /// The rows as JSON, then the numbers of the bad lines.
    fn read(mut decoder: impl Decode, text: &str) -> String {
        let (mut position, mut bad, mut out) = (DecodePosition::default(), Vec::new(), Vec::new());
        decoder.decode(text.as_bytes(), &mut position, 100, &mut bad).expect("decodes");
        let rows = decoder.take().expect("a batch");
        json::Encoder::new(rows.schema_ref()).rows(&rows, &mut out).expect("encodes");
        let bad: Vec<u64> = bad.iter().map(|bad| bad.position.lines + 1).collect();
        format!("{}bad: {bad:?}\n", String::from_utf8_lossy(&out))
    }

    fn csv_options(conversion: Conversion) -> csv::CsvOptions {
        csv::CsvOptions {
            syntax: csv::CsvSyntax::default(),
            null: None,
            conversion,
            zones: Default::default(),
            quoted_newlines: true,
            line_bytes_max: 1000,
        }
    }

    #[test]
    fn json_values_are_converted_and_wrong_ones_are_null_by_choice() {
        let schema = columns(&["n INT NOT NULL", "s STRING", "d DECIMAL(4,2)", "a ARRAY<INT>", "t TIME"]);
        let text = r#"{"n":"7","s":12.50,"d":1.005,"a":[1.0,"2"],"t":"06:30:15.5"}
            {"n":-7.0,"s":{"x": [1]},"d":99.995}
            {"n":1,"d":"x1","a":[1,"two",{"b":3},4],"t":"25:00:00"}
            {"n":2,"a":"none"}
            {"n":"seven"}
            {"n":3,"s":"cut
            [1,2]"#;
        let with = |conversion| {
            read(json::Decoder::new(schema.clone(), 1000).expect("types fit").converting(conversion), text)
        };
        expect_test::expect![[r#"
            {"n":7,"s":"12.50","d":1.01,"a":[1,2],"t":"06:30:15.500"}
            bad: [2, 3, 4, 5, 6, 7]
            {"n":7,"s":"12.50","d":1.01,"a":[1,2],"t":"06:30:15.500"}
            {"n":-7,"s":"{\"x\":[1]}","d":null,"a":null,"t":null}
            {"n":1,"s":null,"d":null,"a":[1,null,null,4],"t":null}
            {"n":2,"s":null,"d":null,"a":null,"t":null}
            bad: [5, 6, 7]
        "#]]
        .assert_eq(&(with(Conversion::Cast) + &with(Conversion::CastOrNull)));
        assert_eq!(with(Conversion::None), "bad: [1, 2, 3, 4, 5, 6, 7]\n");
    }

    #[test]
    fn value_keeps_its_meaning_or_is_bad() {
        let cases: [(&str, &[&str], Option<&str>); 9] = [
            ("BOOLEAN", &["t", "Yes", "Y", "1"], Some("true")),
            ("BOOLEAN", &["F", "no", "n", "0"], Some("false")),
            ("BOOLEAN", &["maybe", "2", ""], None),
            ("TINYINT", &["-120", "-120.00", "-1.2e2", "-1200e-1"], Some("-120")),
            ("TINYINT", &["128", "128.0", "1.9", "-0.01", "15e-1", "1e-9", "1e99", ".", ""], None),
            ("BIGINT", &["9007199254740993.0"], Some("9007199254740993")),
            ("FLOAT", &["1e39"], None),
            ("DOUBLE", &["-1e999"], None),
            ("DECIMAL(4,2)", &["100", "99.995"], None),
        ];
        for (type_name, words, expected) in cases {
            let schema = columns(&[&format!("v {type_name}")]);
            let expected =
                expected.map_or("bad: [1]\n".to_owned(), |value| format!("{{\"v\":{value}}}\nbad: []\n"));
            for word in words {
                let decoder = json::Decoder::new(schema.clone(), 1000).expect("types fit");
                let found = read(decoder.converting(Conversion::Cast), &format!("{{\"v\":\"{word}\"}}"));
                assert_eq!(found, expected, "{word} as {type_name}");
            }
        }
    }

    #[test]
    fn seconds_since_1970_are_not_taken_for_milliseconds() {
        let numbers = ["1780300800", "1780300800000", "1000", "1728000000", "915148800", "-315619200"];
        let expected = "{\"t\":\"2026-06-01T08:00:00Z\"}\n{\"t\":\"1970-01-01T00:00:01Z\"}\n\
                        bad: [1, 4, 5, 6]\n";
        let schema = columns(&["t TIMESTAMP"]);
        for conversion in [Conversion::None, Conversion::Cast] {
            let decoder = json::Decoder::new(schema.clone(), 1000).expect("types fit");
            let lines = numbers.map(|number| format!("{{\"t\":{number}}}\n")).concat();
            assert_eq!(read(decoder.converting(conversion), &lines), expected);
            let options = csv_options(conversion);
            let decoder = csv::Decoder::new(schema.clone(), options).expect("types fit");
            assert_eq!(read(decoder, &(numbers.join("\n") + "\n")), expected);
        }
    }

    #[test]
    fn digits_of_a_date_are_not_taken_for_milliseconds() {
        let numbers = ["20240131", "20240131120000", "19991231", "20240000", "20241301", "86399999"];
        let lines = numbers.map(|number| format!("{{\"t\":{number}}}\n")).concat();
        let decoder = json::Decoder::new(columns(&["t TIMESTAMP"]), 1000).expect("types fit");
        let found = read(decoder.converting(Conversion::Cast), &lines);
        assert!(found.starts_with("{\"t\":\"1970-01-01T05:37:20Z\"}\n"), "{found}");
        assert!(found.ends_with("bad: [1, 2, 3]\n"), "{found}");
    }

    #[test]
    fn job_file_converts_a_value_only_if_it_keeps_its_meaning() {
        let conversion = Conversion::read(&Settings::new("in", &Default::default()));
        let schema = columns(&["n INT", "b BOOLEAN"]);
        let decoder = json::Decoder::new(schema.clone(), 1000).expect("types fit").converting(conversion);
        let expected = "{\"n\":12,\"b\":true}\nbad: [2]\n";
        assert_eq!(read(decoder, "{\"n\":\"12\",\"b\":\"yes\"}\n{\"n\":1.9}"), expected);
        let options = csv_options(conversion);
        let decoder = csv::Decoder::new(schema, options).expect("types fit");
        // The second may be a thousand.
        assert_eq!(read(decoder.with_notation(&Default::default()), "12.0,yes\n1.000,no\n"), expected);
    }

    #[test]
    fn fraction_of_json_is_not_cut() {
        let decoder = json::Decoder::new(columns(&["n INT"]), 1000).expect("types fit");
        let found = read(decoder.converting(Conversion::Cast), "{\"n\":1.9}\n{\"n\":2.0}");
        assert_eq!(found, "{\"n\":2}\nbad: [1]\n");
    }

    #[test]
    fn an_empty_field_of_csv_is_a_text_unless_null_is_named() {
        let schema = columns(&["s STRING", "n INT", "a ARRAY<INT>"]);
        let with = |conversion, null: Option<&str>| {
            let options = csv::CsvOptions { null: null.map(str::to_owned), ..csv_options(conversion) };
            let decoder = csv::Decoder::new(schema.clone(), options).expect("types fit");
            read(decoder, ",,\n\"\",1,1;2\nb,x,1;x\nc\nd,1,1,1\n")
        };
        expect_test::expect![[r#"
            {"s":"","n":null,"a":null}
            {"s":"","n":1,"a":[1,2]}
            bad: [3, 4, 5]
            {"s":null,"n":null,"a":null}
            {"s":null,"n":1,"a":[1,2]}
            {"s":"b","n":null,"a":[1,null]}
            {"s":"c","n":null,"a":null}
            bad: [5]
        "#]]
        .assert_eq(&(with(Conversion::Cast, None) + &with(Conversion::CastOrNull, Some(""))));
    }

    #[test]
    fn decimals_are_rounded_without_a_conversion() {
        let schema = columns(&["d DECIMAL(4,2)", "a ARRAY<DECIMAL(4,2)>"]);
        let text = r#"{"d":0.35000000000000004,"a":["-1.005",0.666666666666666666666666666666666666666666]}
            {"d":99.995}
            {"d":"1.005x"}"#;
        let decoder = json::Decoder::new(schema, 1000).expect("types fit");
        assert_eq!(read(decoder, text), "{\"d\":0.35,\"a\":[-1.01,0.67]}\nbad: [2, 3]\n");
    }

    #[test]
    fn decimals_are_rounded_half_up() {
        let cases = [("-1.005", -101), ("0.004", 0), ("5e-3", 1), ("5e-4", 0), ("1.5e1", 1500), (".5", 50)];
        for (number, expected) in cases {
            assert_eq!(scaled(number, 2), Some(Some(expected)), "{number}");
        }
        assert_eq!(scaled("1e99", 2), Some(None));
        assert_eq!(scaled("-.", 2), None);
    }
}
