//! JSON lines, files and change events. The first byte of an input chooses columns and settings. Rows
//! survive a round trip, and `serde_json` agrees with what was read.

use std::sync::LazyLock;

use arrow_schema::SchemaRef;
use serde::de::IgnoredAny;
use serde_json::Value;
use weir_formats::Decode;
use weir_formats::changes::changelog;
use weir_formats::convert::Conversion;
use weir_formats::json::{ChangeDecoder, ChangeOptions, Decoder, Envelope, values};
use weir_formats::notation::Notation;
use weir_formats::schema::columns;

use crate::blocks::{Decoded, LINE_BYTES_MAX, last_line_end};

/// Columns without nesting, which the decoder reads many lines at a time, and columns with it.
static SCHEMAS: LazyLock<[SchemaRef; 2]> = LazyLock::new(|| {
    let flat = ["n BIGINT NOT NULL", "s STRING", "b BOOLEAN", "f DOUBLE", "d DECIMAL(9, 2)", "t TIMESTAMP"];
    let nested = [
        "n INT",
        "s STRING",
        "f FLOAT",
        "day DATE",
        "a ARRAY<ARRAY<BIGINT>>",
        "r ROW<x DECIMAL(38, 10), y ARRAY<STRING>>",
        "m MAP<STRING, DOUBLE>",
    ];
    [columns(&flat), columns(&nested)]
});

/// The conversion that two bits choose.
pub fn conversion(bits: u8) -> Conversion {
    [Conversion::None, Conversion::None, Conversion::Cast, Conversion::CastOrNull][usize::from(bits & 3)]
}

pub fn check(input: &[u8]) -> usize {
    let Some((&choice, text)) = input.split_first() else { return 0 };
    let (schema, conversion) = (&SCHEMAS[usize::from(choice & 1)], conversion(choice >> 1));
    if choice & 16 != 0 {
        let key = if choice & 8 == 0 { vec!["n".to_owned()] } else { Vec::new() };
        let envelopes = [Envelope::Canal, Envelope::Maxwell, Envelope::Debezium, Envelope::DebeziumKey];
        let envelope = envelopes[usize::from((choice >> 5) & 3)];
        let options = ChangeOptions {
            envelope,
            conversion,
            zones: Default::default(),
            time_units: [].into(),
            includes: [None, None],
        };
        let changes = changelog(schema, &key);
        let decoder =
            || ChangeDecoder::new(changes.clone(), &options, LINE_BYTES_MAX).expect("the columns fit");
        return Decoded::however_cut(decoder, text, last_line_end).rows();
    }
    let decoder = |line_bytes_max| Decoder::new(schema.clone(), line_bytes_max).expect("the columns fit");
    let chosen = || decoder(LINE_BYTES_MAX).converting(conversion).refusing_unknown(choice & 8 != 0);
    if choice & 32 != 0 {
        return check_as_saved(chosen, schema, text);
    }
    let decoded = Decoded::however_cut(chosen, text, last_line_end);
    let written = decoded.text();
    decoded.assert_round_trip(&Decoded::whole(decoder(usize::MAX), written.as_bytes()));

    // Only without arrays is each line one record.
    let mut without_arrays = chosen();
    without_arrays.refuse_arrays();
    let decoded = Decoded::whole(without_arrays, text);
    let written = decoded.text();
    let is_good = |(number, line): &(u64, &[u8])| {
        !line.iter().all(|byte| b" \t\r".contains(byte)) && decoded.bad.iter().all(|bad| bad.1 != *number)
    };
    let good: Vec<_> = (0..).zip(text.split(|byte| *byte == b'\n')).filter(is_good).collect();
    assert_eq!(good.len(), decoded.rows(), "each line is blank, a row or a bad record");
    if conversion == Conversion::None {
        good.iter().zip(written.lines()).for_each(|((_, line), row)| compare_with_serde(line, row));
    }
    decoded.rows()
}

/// As files are read: with other spellings of dates, and perhaps as an array.
fn check_as_saved(decoder: impl Fn() -> Decoder, schema: &SchemaRef, text: &[u8]) -> usize {
    let is_spread = values::has_spread_values(text, schema);
    let decoder = || {
        let mut decoder = decoder().with_notation(&Notation::default());
        if is_spread {
            decoder.set_spread_values();
        }
        decoder
    };
    Decoded::however_cut(decoder, text, if is_spread { values::last_value_end } else { last_line_end }).rows()
}

fn compare_with_serde(line: &[u8], row: &str) {
    serde_json::from_slice::<IgnoredAny>(line).expect("a line that became a row is JSON");
    // As a value, `serde_json` refuses huge numbers and lone surrogates even in fields that nobody reads.
    let Ok(expected) = serde_json::from_slice::<Value>(line) else { return };
    let row: Value = serde_json::from_str(row).expect("rows are written as JSON");
    let field = |name: &str| expected.get(name).unwrap_or(&expected[name.to_uppercase()]);
    assert_eq!(row["s"], *field("s"));
    assert_eq!(row["n"].as_f64(), field("n").as_f64());
}
