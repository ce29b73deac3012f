//! CSV as in RFC 4180. `decode.rs` reads it, `encode.rs` writes it, and `record.rs` finds the ends of
//! records.

mod decode;
mod encode;
mod record;

use weir_core::Settings;

pub use decode::{CsvOptions, Decoder};
pub use encode::{CsvHeader, CsvMarks, Encoder};
pub use record::{blank_lines, last_record_end};

/// Reads a setting that separates fields; `None` if it is not given, or after recording a problem.
pub fn read_delimiter(settings: &Settings<'_>, field: &str) -> Option<u8> {
    match settings.text(field)?.as_bytes() {
        b"\\t" => Some(b'\t'),
        [byte] if byte.is_ascii() && !matches!(byte, b'"' | b'\n' | b'\r') => Some(*byte),
        _ => {
            settings
                .problem(field, "expected one ASCII character (\\t for a tab) that is no quote or line end");
            None
        }
    }
}
