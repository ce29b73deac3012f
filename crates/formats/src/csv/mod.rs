//! CSV as in RFC 4180. `decode.rs` reads it, `encode.rs` writes it, `record.rs` finds the ends of records
//! and fields, `dialect.rs` how a file was saved, `infer.rs` its columns, and `text_columns.rs` which
//! of its texts are numbers or dates.

mod decode;
mod dialect;
mod encode;
mod excerpt;
mod infer;
mod record;
mod text_columns;

use weir_core::Settings;

pub use decode::{CsvOptions, Decoder};
pub use dialect::{Dialect, Guesses, begins_with_names, ends_with_totals, has_return_line_ends};
pub use encode::{CsvHeader, CsvMarks, Encoder};
pub use excerpt::CsvExcerpts;
pub use infer::CsvColumns;
pub use record::{CsvSyntax, blank_lines};
pub use text_columns::CsvSample;

/// The settings that make a [`CsvSyntax`].
pub const SYNTAX_FIELDS: [&str; 5] = ["delimiter", "quote", "escape", "item_delimiter", "comments"];

/// Reads which characters mean something. After recording a problem a setting has its default.
pub fn read_syntax(settings: &Settings<'_>) -> CsvSyntax {
    let has_no_quote = settings.text("quote").is_some_and(|quote| quote == "none");
    let syntax = CsvSyntax {
        delimiter: read_character(settings, "delimiter").unwrap_or(b','),
        quote: (!has_no_quote).then(|| read_character(settings, "quote").unwrap_or(b'"')),
        escape: read_character(settings, "escape"),
        item_delimiter: read_character(settings, "item_delimiter"),
        has_comments: weir_connector_spec::Declared::new(&[crate::options::CSV_SYNTAX], settings)
            .value("comments"),
        ..CsvSyntax::default()
    };
    if [syntax.quote, syntax.escape].contains(&Some(syntax.delimiter)) {
        settings.problem("delimiter", "expected another character than that of quotes and of escapes");
        return CsvSyntax::default();
    }
    // Within quotes a quote is its own escape anyway.
    CsvSyntax { escape: syntax.escape.filter(|_| syntax.escape != syntax.quote), ..syntax }
}

fn read_character(settings: &Settings<'_>, field: &str) -> Option<u8> {
    match settings.text(field)?.as_bytes() {
        b"\\t" => Some(b'\t'),
        [byte] if byte.is_ascii() && !matches!(byte, b'\n' | b'\r') => Some(*byte),
        _ => {
            settings.problem(field, "expected one ASCII character (\\t for a tab) that is no line end");
            None
        }
    }
}
