//! Decodes files of text into UTF-8, after decompression. A byte order mark says the encoding of its file.
//! Other files have that of the setting `encoding`.
//!
//! Offsets in a transcoded file count bytes of UTF-8, as those in a compressed file count bytes of its text.
//! So a reader cannot seek in it, and starts at its beginning.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use weir_core::Settings;

use crate::signature::{SIGNATURE_BYTES_MAX, of_binary};

/// The name of the setting.
pub const ENCODING: &str = "encoding";

/// Bytes of the longest byte order mark.
pub const MARK_BYTES_MAX: usize = 3;

/// Stands in transcoded text for each malformed sequence of the file. UTF-8 never has this byte, so every
/// format refuses its record. U+FFFD would not do, because a sound file may contain that character.
pub const MALFORMED: u8 = 0xff;

/// Most bytes of text that are decoded at once.
const TEXT_BYTES_MAX: usize = 16 * 1024;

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

/// Reads the bytes of a file, from its beginning, as UTF-8. A file in UTF-8 is passed on untouched. In
/// another encoding, invalid bytes and a truncated last character become [`MALFORMED`].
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
    let text = Transcoder::new(BufReader::new(input), encoding);
    let consumed_bytes = Arc::clone(&text.consumed_bytes);
    Ok((Box::new(text), Some(Transcoding { encoding, consumed_bytes })))
}

/// Reads its input as UTF-8. The text does not depend on how many bytes each read asks for or gets.
struct Transcoder<R> {
    input: R,
    decoder: Decoder,
    consumed_bytes: Arc<AtomicU64>,
    /// Has one byte more than the decoder may fill, for [`MALFORMED`].
    text: Vec<u8>,
    /// The part of `text` that is decoded and was not returned yet.
    unread: Range<usize>,
    /// The input is not read again after its end, since a file that grows may go on within a character.
    has_input_ended: bool,
    is_finished: bool,
}

impl<R: BufRead> Transcoder<R> {
    fn new(input: R, encoding: &'static Encoding) -> Self {
        Transcoder {
            input,
            decoder: encoding.new_decoder_with_bom_removal(),
            consumed_bytes: Arc::default(),
            text: vec![0; TEXT_BYTES_MAX + 1],
            unread: 0..0,
            has_input_ended: false,
            is_finished: false,
        }
    }

    /// Replaces `text` with what follows it, which may be nothing if the input stops within a character.
    fn decode(&mut self) -> io::Result<()> {
        let bytes: &[u8] = if self.has_input_ended { &[] } else { self.input.fill_buf()? };
        self.has_input_ended = bytes.is_empty();
        let room = &mut self.text[..TEXT_BYTES_MAX];
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(bytes, room, self.has_input_ended);
        self.input.consume(read);
        self.consumed_bytes.fetch_add(read as u64, Relaxed);
        self.unread = 0..written;
        match result {
            DecoderResult::InputEmpty => self.is_finished = self.has_input_ended,
            DecoderResult::OutputFull => {}
            DecoderResult::Malformed(..) => {
                self.text[written] = MALFORMED;
                self.unread.end += 1;
            }
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !self.is_finished {
            self.decode()?;
        }
        let mut unread = &self.text[self.unread.clone()];
        let read = unread.read(buffer)?;
        self.unread.start += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{GB18030, SHIFT_JIS, UTF_16BE, UTF_16LE, WINDOWS_1252};

    use super::*;

    /// The text of `bytes`, when the input gives `step` bytes at a time and the caller takes as many.
    fn transcoded(bytes: &[u8], encoding: &'static Encoding, step: usize) -> Vec<u8> {
        let mut reader = Transcoder::new(BufReader::with_capacity(step, bytes), encoding);
        let mut text = Vec::new();
        while (&mut reader).take(step as u64).read_to_end(&mut text).expect("reads") > 0 {}
        assert_eq!(reader.consumed_bytes.load(Relaxed), bytes.len() as u64);
        text
    }

    #[test]
    fn each_malformed_sequence_is_one_invalid_byte_however_the_file_is_read() {
        let cases: [(&'static Encoding, &[u8], &[u8]); 10] = [
            // Surrogates without their partners. The line end after one is kept.
            (UTF_16LE, b"\xff\xfea\0\x3d\xd8\n\0\xa9\xdcb\0", b"a\xff\n\xffb"),
            (UTF_16BE, b"\xd8\x3d\xd8\x3d\xde\x9a", b"\xff\xf0\x9f\x9a\x9a"),
            (SHIFT_JIS, b"a\x95\nb", b"a\xff\nb"),
            // Truncated last characters.
            (UTF_16LE, b"a\0b", b"a\xff"),
            (UTF_16LE, b"a\0\x3d\xd8", b"a\xff"),
            (UTF_16BE, b"\0a\xd8\x3d\xde", b"a\xff"),
            (SHIFT_JIS, b"a\x95", b"a\xff"),
            (GB18030, b"a\x84\x31\xa4", b"a\xff"),
            // U+FFFD itself.
            (UTF_16LE, b"\xfd\xff", b"\xef\xbf\xbd"),
            (GB18030, b"\x84\x31\xa4\x37", b"\xef\xbf\xbd"),
        ];
        for (encoding, bytes, expected) in cases {
            for step in 1..=bytes.len() {
                assert_eq!(transcoded(bytes, encoding, step), expected, "{bytes:x?}, {step} at a time");
            }
        }
    }

    #[test]
    fn text_that_fills_the_buffer_loses_nothing() {
        let euros = transcoded(&vec![0x80; TEXT_BYTES_MAX], WINDOWS_1252, TEXT_BYTES_MAX);
        assert_eq!(euros, "€".repeat(TEXT_BYTES_MAX).into_bytes());
        for len in TEXT_BYTES_MAX - 4..=TEXT_BYTES_MAX + 1 {
            let bytes = [b"a\0".repeat(len), b"\xa9\xdcb\0".to_vec()].concat();
            let expected = [b"a".repeat(len), b"\xffb".to_vec()].concat();
            assert_eq!(transcoded(&bytes, UTF_16LE, bytes.len()), expected, "after {len} characters");
        }
    }
}
