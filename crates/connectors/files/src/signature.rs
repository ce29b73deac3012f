//! Recognizes files that are not UTF-8 text by their first bytes (pure): compressed files without the
//! extension, spreadsheets, and UTF-16 that nothing declares. `text.rs` refuses them and says what to do.
//! Read line by line, such a file would give thousands of bad records and a job that finishes with no row.

/// First bytes, the format, and what to do.
const SIGNATURES: [(&[u8], &str, &str); 7] = [
    (b"\x1f\x8b", "gzip data", "set 'compression: gzip', or let its name end in .gz"),
    (b"\x28\xb5\x2f\xfd", "Zstandard data", "set 'compression: zstd', or let its name end in .zst"),
    (b"BZh", "bzip2 data", "unpack it, or pack it with gzip or zstd"),
    (b"\xfd7zXZ\0", "xz data", "unpack it, or pack it with gzip or zstd"),
    (b"PK\x03\x04", "a zip archive or a spreadsheet", "unpack it, or save the sheet as CSV UTF-8"),
    (b"PAR1", "Parquet", "set 'format: parquet', or let its name end in .parquet"),
    (b"Obj\x01", "Avro", "set 'format: avro', or let its name end in .avro"),
];

/// Bytes of the longest signature.
pub const SIGNATURE_BYTES_MAX: usize = 6;

/// The binary format of a file with these first bytes, and what to do.
pub fn of_binary(bytes: &[u8]) -> Option<(&'static str, &'static str)> {
    let known = SIGNATURES.iter().find(|(signature, ..)| bytes.starts_with(signature));
    known.map(|(_, what, cure)| (*what, *cure))
}

/// The format of a file with these first bytes, and what to do; `None` for text in UTF-8.
pub fn of_no_text(bytes: &[u8]) -> Option<(&'static str, &'static str)> {
    of_binary(bytes).or_else(|| {
        // Every other byte of UTF-16 is zero if the text begins with ASCII characters.
        let is_wide = matches!(bytes, [0, a, 0, b, ..] | [a, 0, b, 0, ..] if *a > 0 && *b > 0);
        let cure = "set 'encoding' (in SQL, 'weir.encoding') to utf-16le or utf-16be, or save it as UTF-8";
        is_wide.then_some(("UTF-16 without a byte order mark, or UTF-32", cure))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_text() {
        for text in ["", "{", "{\"a\":1}", "BZ,h\n", "PK,PAR\n", "\u{feff}a,b", "é,b"] {
            assert_eq!(of_no_text(text.as_bytes()), None, "{text}");
        }
        let wide: Vec<u8> = "a,b\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(of_no_text(&wide).is_some_and(|(what, _)| what.starts_with("UTF-16")));
    }
}
