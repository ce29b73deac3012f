//! CSV files. The first two bytes of an input choose columns and settings. Rows survive a round trip.

use std::sync::LazyLock;

use arrow_schema::SchemaRef;
use weir_formats::convert::Conversion;
use weir_formats::csv::{CsvHeader, CsvMarks, CsvOptions, CsvSyntax, Decoder, Dialect, Encoder, Guesses};
use weir_formats::notation::Notation;
use weir_formats::schema::columns;

use crate::blocks::{Decoded, LINE_BYTES_MAX, last_line_end};

/// The last one can only be read with a conversion.
static SCHEMAS: LazyLock<[SchemaRef; 4]> = LazyLock::new(|| {
    [
        columns(&["s STRING", "n BIGINT NOT NULL", "f DOUBLE", "b BOOLEAN"]),
        columns(&["d DECIMAL(9, 2)", "t TIMESTAMP", "day DATE", "s STRING"]),
        columns(&["s STRING"]),
        columns(&["a ARRAY<INT>", "r ROW<x FLOAT, y STRING>"]),
    ]
});

pub fn check(input: &[u8]) -> usize {
    let [choice, marks, text @ ..] = input else { return 0 };
    let is_set = |bit: u8| marks & (1 << bit) != 0;
    let syntax = CsvSyntax {
        delimiter: if is_set(0) { b'\t' } else { b',' },
        quote: (!is_set(1)).then_some(b'"'),
        escape: is_set(2).then_some(b'\\'),
        has_comments: is_set(3),
        skips_empty_rows: is_set(7),
        ..CsvSyntax::default()
    };
    let mut options = CsvOptions {
        syntax,
        null: is_set(4).then(|| "\\N".to_owned()),
        conversion: crate::json::conversion(choice >> 2),
        zones: Default::default(),
        quoted_newlines: is_set(5),
        line_bytes_max: LINE_BYTES_MAX,
    };
    let schema = &SCHEMAS[usize::from(choice & 3)];
    let (has_header, mut text) = (choice & 16 != 0, text);
    if has_header {
        let dialect = Dialect::of(text, schema, &options, Guesses { delimiter: true, padding: true });
        (options.syntax, text) = (dialect.syntax, &text[dialect.title_bytes..]);
    }
    let syntax = options.syntax;
    let open = || {
        let mut decoder =
            Decoder::new(schema.clone(), options.clone()).ok()?.with_notation(&Notation::default());
        let start = if has_header { decoder.set_header(text).ok()? } else { 0 };
        decoder.learn_notations(&text[start..]);
        Some((decoder, start))
    };
    let Some((_, start)) = open() else { return 0 };
    let last_end = |bytes: &[u8]| {
        if options.quoted_newlines { syntax.last_record_end(bytes) } else { last_line_end(bytes) }
    };
    let decoded = Decoded::however_cut(|| open().expect("it has opened before").0, &text[start..], last_end);

    // Not every value can be written without quotes, and a conversion cannot tell some texts from null.
    if syntax.quote.is_some() && options.conversion == Conversion::None {
        let syntax = CsvSyntax { has_comments: false, is_padded: false, skips_empty_rows: false, ..syntax };
        let marks = CsvMarks { syntax, null: options.null.clone().unwrap_or_default() };
        let written = decoded.encoded(Encoder::new(schema, CsvHeader::None).with(marks));
        let options = CsvOptions { syntax, quoted_newlines: true, line_bytes_max: usize::MAX, ..options };
        let decoder = Decoder::new(schema.clone(), options).expect("the columns fit");
        decoded.assert_round_trip(&Decoded::whole(decoder, &written));
    }
    decoded.rows()
}
