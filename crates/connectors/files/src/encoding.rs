//! Decodes files of text into UTF-8, after decompression. A byte order mark says the encoding of its file.
//! Other files have that of the setting `encoding`.
//!
//! Offsets in a transcoded file count bytes of UTF-8, as those in a compressed file count bytes of its text.
//! So a reader cannot seek in it, and starts at its beginning.

use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use weir_core::Settings;

use crate::signature::{SIGNATURE_BYTES_MAX, of_binary};

/// The name of the setting.
pub const ENCODING: &str = "encoding";

/// Bytes of the longest byte order mark.
pub const MARK_BYTES_MAX: usize = 3;

/// Reads the setting, after recording problems. It is `None` unless the records `are_text`.
pub fn read_encoding(settings: &Settings<'_>, are_text: bool) -> Option<&'static Encoding> {
    let Some(label) = settings.text(ENCODING) else { return are_text.then_some(UTF_8) };
    let named = Encoding::for_label_no_replacement(label.as_bytes());
    if !are_text {
        settings.problem(ENCODING, "these records are bytes, not text: leave it out");
    } else if named.is_none() {
        let examples = "utf-16le, windows-1252 or shift_jis";
        settings
            .problem(ENCODING, format!("there is no encoding '{label}': expected one such as {examples}"));
    }
    named
}

/// The encoding of a file that begins with `front`; `None` for UTF-8, which is read as it is.
pub fn foreign_encoding(front: &[u8], declared: &'static Encoding) -> Option<&'static Encoding> {
    let encoding = Encoding::for_bom(front).map_or(declared, |(marked, _)| marked);
    (encoding != UTF_8).then_some(encoding)
}

/// Says how a file that is not in UTF-8 is being read.
pub struct Transcoding {
    /// The encoding of the file.
    pub encoding: &'static Encoding,
    consumed_bytes: Arc<AtomicU64>,
}

impl Transcoding {
    /// How many bytes were read in that encoding.
    pub fn consumed_bytes(&self) -> u64 {
        self.consumed_bytes.load(Relaxed)
    }
}

/// Reads the bytes of a file, from its beginning, as UTF-8. A file in UTF-8 is passed on untouched, so that
/// invalid bytes make a bad record. In another encoding they become U+FFFD.
///
/// **Errors**: those of reading the first bytes.
pub fn as_utf8(
    mut bytes: Box<dyn Read + Send>,
    declared: &'static Encoding,
) -> io::Result<(Box<dyn Read + Send>, Option<Transcoding>)> {
    let mut front = Vec::new();
    (&mut bytes).take(MARK_BYTES_MAX as u64).read_to_end(&mut front)?;
    // Text in UTF-8 from a pipe should not wait for more bytes.
    if foreign_encoding(&front, declared).is_some() {
        (&mut bytes).take((SIGNATURE_BYTES_MAX - MARK_BYTES_MAX) as u64).read_to_end(&mut front)?;
    }
    // A binary file keeps the signature by which it is refused.
    let encoding = foreign_encoding(&front, declared).filter(|_| of_binary(&front).is_none());
    // A pipe cannot be rewound.
    let input = Cursor::new(front).chain(bytes);
    let Some(encoding) = encoding else { return Ok((Box::new(input), None)) };
    let consumed_bytes = Arc::<AtomicU64>::default();
    let counted = CountingReader { input, count: Arc::clone(&consumed_bytes) };
    let text = DecodeReaderBytesBuilder::new().encoding(Some(encoding)).build(counted);
    Ok((Box::new(text), Some(Transcoding { encoding, consumed_bytes })))
}

struct CountingReader<R> {
    input: R,
    count: Arc<AtomicU64>,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        self.count.fetch_add(read as u64, Relaxed);
        Ok(read)
    }
}
