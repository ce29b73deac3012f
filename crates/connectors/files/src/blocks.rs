//! Reads one split as blocks of whole records. [`BlockReader`] blocks its thread and knows only bytes.
//! [`TextBlocks`] runs it away from the data threads, one block ahead.
//!
//! A record belongs to the split in which its line starts, wherever the file is cut:
//! ```text
//! bytes      {"a":1}\n{"a":2}\n{"a":3}\n
//! cut at               ^ start = end = 10
//! split ..10  reads lines 1 and 2 (2 starts at 8, before 10)
//! split 10..  begins after the first newline at or after byte 9: line 3
//! ```
//! Offsets count bytes of text, after decompression and transcoding.

use std::io::{self, Read, Seek, SeekFrom};

use encoding_rs::{Encoding, UTF_8};
use tokio::task::JoinHandle;
use weir_connector_api::bad_record::BEGINNING_BYTES_MAX;
use weir_connector_api::{OperatorError, Result};
use weir_formats::csv::CsvSyntax;
use weir_formats::json::values::{before_value, last_value_end};
use weir_formats::messages::last_frame_end;

use crate::compression::Compression;
use crate::encoding::{MARK_BYTES_MAX, Transcoding, as_utf8, foreign_encoding};
use crate::enumerate::FilePiece;
use crate::input::{Input, InputFile, Reading};
use crate::layout::{FRONT_BYTES, Layout, Sniffer, replace_returns};
use crate::position::{ResumePoint, file_changed};

/// Bytes read at once, after decompression. Tests use few, so that small files have many blocks.
pub const CHUNK_BYTES: usize = if cfg!(test) { 4096 } else { 1024 * 1024 };

/// Where records end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// At every newline.
    Lines,
    /// At newlines outside quotes.
    QuotedCsv(CsvSyntax),
    /// After each value of JSON, wherever the lines end.
    JsonValues,
    /// Each has its length before it.
    Frames,
    /// Each has its length before it as a varint, and the lengths are as the file has them.
    #[cfg(feature = "schemas")]
    Delimited,
}

/// What to read and how.
#[derive(Clone, Debug)]
pub struct BlockOptions {
    /// The split.
    pub piece: FilePiece,
    /// Opens its file.
    pub input: Input,
    /// How the file is compressed.
    pub compression: Compression,
    /// Its encoding, unless it has a byte order mark; `None` if it is no text.
    pub encoding: Option<&'static Encoding>,
    /// Where records end.
    pub framing: Framing,
    /// Whether the file starts with a header. Splits in the middle of the file read it too.
    pub has_header: bool,
    /// Finds how the file was saved, which may change the framing.
    pub sniffer: Option<Sniffer>,
    /// Longest line that is kept whole.
    pub line_bytes_max: usize,
    /// Where to continue, if the split was read in part before a restore.
    pub resumed: Option<ResumePoint>,
}

impl BlockOptions {
    /// Bytes at the beginning of the file that a reader needs wherever it starts.
    fn front_bytes(&self) -> usize {
        let header = if self.has_header { self.line_bytes_max } else { 0 };
        if self.sniffer.is_some() { header.max(FRONT_BYTES) } else { header }
    }

    /// Whether the setting names another encoding than UTF-8.
    fn declares_foreign_encoding(&self) -> bool {
        self.encoding.is_some_and(|encoding| encoding != UTF_8)
    }
}

/// Whole records of a split, in order.
#[derive(Debug, Default)]
pub struct TextBlock {
    /// The records. Only the last one of the file may have no line end.
    pub bytes: Vec<u8>,
    /// Offset of the first byte in the file.
    pub offset: u64,
    /// Size of the file when it was opened.
    pub size_bytes: u64,
    /// The encoding from which the file is transcoded.
    pub encoding: Option<&'static Encoding>,
    /// The beginning of the file with its header; only in the first block of a split in the middle of the
    /// file.
    pub header: Option<Vec<u8>>,
    /// How the file was saved; only in the first block.
    pub layout: Option<Layout>,
    /// A line after the records that was too long to be kept.
    pub oversized: Option<OversizedLine>,
}

/// A line that was too long to be kept.
#[derive(Debug)]
pub struct OversizedLine {
    /// Where it starts in the file.
    pub offset: u64,
    /// Its whole length, without the newline.
    pub len: u64,
    /// Offset after its newline, or the end of the file.
    pub end: u64,
    /// Whether it ends with a carriage return and a newline.
    pub is_crlf: bool,
    /// Its beginning, as much as a bad record keeps.
    pub beginning: Vec<u8>,
}

/// Reads one split. Blocks the thread it runs on.
pub struct BlockReader {
    options: BlockOptions,
    input: Option<Box<dyn Read + Send>>,
    /// Present if `input` transcodes the file.
    transcoding: Option<Transcoding>,
    /// Whether only the first split of the file can tell where its records begin. That split reads them all.
    is_indivisible: bool,
    /// Offset of the first byte of `tail` in the file.
    offset: u64,
    /// The beginning of a record that was read and not returned.
    tail: Vec<u8>,
    /// What was read only to find the layout, and follows `tail`.
    ahead: Vec<u8>,
    /// The layout, until the first block takes it.
    layout: Option<Layout>,
    has_returns: bool,
    /// The bytes that the file may end with; empty if any.
    endings: &'static [u8],
    /// The last byte that was read, apart from white space.
    last_byte: Option<u8>,
    size_bytes: u64,
    /// Offset in the file up to which it could be read. Says where a file is damaged or ends.
    read_until: u64,
    is_finished: bool,
}

/// Why a block cannot be read.
enum ReadError {
    Io(io::Error),
    /// The file has changed since it was listed or read before, and how.
    Changed(String),
    /// The file was cut or read in another encoding before a restore.
    OtherEncoding,
    /// The record at this offset is too long, and no line end says where the next one begins.
    Endless(u64),
    /// An array of JSON is not closed.
    Unclosed,
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        ReadError::Io(error)
    }
}

impl BlockReader {
    /// A reader that opens the file when the first block is read.
    pub fn new(options: BlockOptions) -> Self {
        BlockReader {
            options,
            input: None,
            transcoding: None,
            is_indivisible: false,
            offset: 0,
            tail: Vec::new(),
            ahead: Vec::new(),
            layout: None,
            has_returns: false,
            endings: &[],
            last_byte: None,
            size_bytes: 0,
            read_until: 0,
            is_finished: false,
        }
    }

    /// The next block, in the memory of an old one; `None` at the end of the split.
    ///
    /// **Errors**: `file-read`; permanent ones are `file-damaged`, when the compressed data is truncated or
    /// damaged, and `file-changed`, when it is not the file that was listed or read before.
    pub fn next(&mut self, memory: Vec<u8>) -> Result<Option<TextBlock>> {
        self.try_next(memory).map_err(|error| {
            let path = &self.options.piece.path;
            match error {
                ReadError::Changed(how) => file_changed(path, &how),
                ReadError::OtherEncoding => {
                    let how = "it has another encoding now: set 'encoding' as it was, or start this source \
                               without state to read everything again";
                    file_changed(path, how)
                }
                ReadError::Endless(at) => {
                    let cure = "raise 'max_line_bytes' if the file is right, else copy it again";
                    let what = if self.options.framing == Framing::JsonValues { "record" } else { "message" };
                    let message = format!("the {what} at byte {at} of '{path}' is too long: {cure}");
                    OperatorError::user("file-damaged", message)
                }
                ReadError::Unclosed => {
                    let message = format!("'{path}' ends before the ']' of its array: copy it again, whole");
                    OperatorError::user("file-damaged", message)
                }
                ReadError::Io(error) if self.options.compression.is_damage(&error) => self.damaged(error),
                // A disk or mount may come back by itself, but permissions do not.
                ReadError::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    OperatorError::user("file-read", format!("the worker may not read '{path}'"))
                        .because(error)
                }
                ReadError::Io(error) => {
                    OperatorError::external("file-read", format!("cannot read '{path}'")).because(error)
                }
            }
        })
    }

    fn damaged(&self, error: io::Error) -> OperatorError {
        let (path, end) = (&self.options.piece.path, self.read_until);
        let message = match error.kind() {
            io::ErrorKind::UnexpectedEof => format!(
                "'{path}' ends in the middle of its compressed data, after {end} bytes of text: \
                 copy it again, whole"
            ),
            #[cfg(feature = "schemas")]
            _ if end == 0 && self.options.compression == Compression::Container => {
                format!("'{path}' is no container file of Avro, or one that cannot be read")
            }
            _ if end == 0 => format!(
                "'{path}' does not begin with the compressed data that its name or the setting \
                 'compression' says: set 'compression: none' if it is plain text, else copy it again"
            ),
            _ => {
                format!("the compressed data of '{path}' is damaged after {end} bytes of text: copy it again")
            }
        };
        OperatorError::user("file-damaged", message).because(error)
    }

    fn try_next(&mut self, memory: Vec<u8>) -> std::result::Result<Option<TextBlock>, ReadError> {
        let mut block = TextBlock { bytes: memory, ..TextBlock::default() };
        if self.is_finished {
            return Ok(None);
        }
        if self.input.is_none() {
            block.header = self.open()?;
            block.layout = self.layout.take();
        }
        block.offset = self.offset;
        block.size_bytes = self.size_bytes;
        block.encoding = self.transcoded_from();
        block.bytes.clear();
        block.bytes.append(&mut self.tail);
        if self.is_indivisible {
            self.options.piece.end = None;
            if self.options.piece.start > 0 {
                // An empty block still tells the size of the file, by which a restore notices a change.
                self.is_finished = true;
                return Ok(Some(block));
            }
        }
        loop {
            if self.piece_end().is_some_and(|end| block.offset >= end) {
                self.is_finished = true;
                return Ok(None);
            }
            let is_at_end = self.fill(&mut block.bytes)? == 0;
            let is_open = |last: u8| !self.endings.is_empty() && !self.endings.contains(&last);
            if is_at_end && self.last_byte.is_some_and(is_open) {
                return Err(ReadError::Unclosed);
            }
            if let Some(cut) = self.cut(&block, is_at_end) {
                self.tail.extend_from_slice(&block.bytes[cut..]);
                block.bytes.truncate(cut);
                self.offset = block.offset + cut as u64;
                return Ok((!block.bytes.is_empty()).then_some(block));
            }
            #[cfg(feature = "schemas")]
            if block.bytes.len() > self.options.line_bytes_max && self.options.framing == Framing::Delimited {
                return Err(ReadError::Endless(block.offset));
            }
            if self.options.framing == Framing::JsonValues {
                let gap = before_value(&block.bytes);
                if block.bytes.len() - gap > self.options.line_bytes_max {
                    return Err(ReadError::Endless(block.offset + gap as u64));
                }
                continue;
            }
            let has_lines = self.options.framing != Framing::Frames;
            if block.bytes.len() > self.options.line_bytes_max && has_lines {
                self.skip_line(&mut block)?;
                return Ok(Some(block));
            }
        }
    }

    fn transcoded_from(&self) -> Option<&'static Encoding> {
        self.transcoding.as_ref().map(|transcoding| transcoding.encoding)
    }

    fn piece_end(&self) -> Option<u64> {
        self.options.piece.end
    }

    /// Where the last whole record of this split ends in the block; `None` when more bytes are needed to
    /// know.
    fn cut(&mut self, block: &TextBlock, is_at_end: bool) -> Option<usize> {
        let bytes = &block.bytes;
        if let Some(end) = self.piece_end() {
            // The last line of this split contains byte `end - 1`.
            let last = (end - 1 - block.offset).min(bytes.len() as u64) as usize;
            if let Some(len) = memchr::memchr(b'\n', &bytes[last..]) {
                self.is_finished = true;
                return Some(last + len + 1);
            }
        }
        if is_at_end {
            self.is_finished = true;
            return Some(bytes.len());
        }
        match self.options.framing {
            Framing::Lines => memchr::memrchr(b'\n', bytes).map(|at| at + 1),
            Framing::JsonValues => last_value_end(bytes),
            Framing::Frames => last_frame_end(bytes),
            #[cfg(feature = "schemas")]
            Framing::Delimited => weir_formats::protobuf::delimited::last_message_end(bytes),
            Framing::QuotedCsv(syntax) => syntax.last_record_end(bytes).or_else(|| {
                // A quote that is not closed for so long is an error of its line: returns that line alone.
                let is_long = bytes.len() > self.options.line_bytes_max;
                if is_long { memchr::memchr(b'\n', bytes).map(|at| at + 1) } else { None }
            }),
        }
    }

    /// Reads a chunk; 0 bytes at the end. A log was emptied while it was read (`copytruncate`), and the job
    /// finished without its last lines.
    fn fill(&mut self, bytes: &mut Vec<u8>) -> std::result::Result<usize, ReadError> {
        let Some(input) = &mut self.input else { return Ok(0) };
        if !self.ahead.is_empty() {
            let ahead = std::mem::take(&mut self.ahead);
            bytes.extend_from_slice(&ahead);
            return Ok(ahead.len());
        }
        bytes.reserve(CHUNK_BYTES + 64);
        let before = bytes.len();
        let read = input.take(CHUNK_BYTES as u64).read_to_end(bytes);
        self.read_until += (bytes.len() - before) as u64;
        let read = read?;
        self.last_byte = bytes[before..].trim_ascii_end().last().copied().or(self.last_byte);
        if self.has_returns {
            replace_returns(&mut bytes[before..]);
        }
        let end = self.transcoding.as_ref().map_or(self.read_until, Transcoding::consumed_bytes);
        if read == 0 && self.options.compression == Compression::None && end < self.size_bytes {
            let was = self.size_bytes;
            return Err(ReadError::Changed(format!("it had {was} bytes, and ended after {end}")));
        }
        Ok(read)
    }

    /// Finds the layout, once the input is at `offset`. `front` is what was read of the beginning of the
    /// file. Returns it if it has a header.
    fn sniff(&mut self, mut front: Vec<u8>) -> std::result::Result<Option<Vec<u8>>, ReadError> {
        if let Some(sniffer) = self.options.sniffer.take() {
            if front.len() as u64 == self.offset && front.len() < FRONT_BYTES {
                let mut ahead = Vec::new();
                self.fill(&mut ahead)?;
                front.extend_from_slice(&ahead[..ahead.len().min(FRONT_BYTES)]);
                self.ahead = ahead;
            }
            let layout = sniffer.layout(&front);
            self.has_returns = layout.has_returns;
            if layout.is_array {
                self.endings = if layout.has_array_line { b"]}" } else { b"]" };
            }
            if layout.has_returns {
                replace_returns(&mut front);
                replace_returns(&mut self.ahead);
            }
            self.options.framing = match (self.options.framing, &layout.dialect) {
                (Framing::QuotedCsv(_), Some(dialect)) => Framing::QuotedCsv(dialect.syntax),
                _ if layout.has_spread_values => Framing::JsonValues,
                (framing, _) => framing,
            };
            self.is_indivisible |= self.options.framing == Framing::JsonValues;
            self.layout = Some(layout);
        }
        Ok(self.options.has_header.then_some(front))
    }

    /// Reads to the end of a line that is longer than the block, and keeps only its beginning.
    fn skip_line(&mut self, block: &mut TextBlock) -> std::result::Result<(), ReadError> {
        let mut beginning = Vec::new();
        let (mut len, mut newline, mut last) = (0, 0, 0);
        loop {
            let end = memchr::memchr(b'\n', &block.bytes);
            let part = &block.bytes[..end.unwrap_or(block.bytes.len())];
            beginning.extend_from_slice(
                &part[..part.len().min(BEGINNING_BYTES_MAX.saturating_sub(beginning.len()))],
            );
            len += part.len() as u64;
            last = part.last().copied().unwrap_or(last);
            if let Some(at) = end {
                self.tail.extend_from_slice(&block.bytes[at + 1..]);
                newline = 1;
                break;
            }
            block.bytes.clear();
            if self.fill(&mut block.bytes)? == 0 {
                self.is_finished = true;
                break;
            }
        }
        block.bytes.clear();
        self.offset = block.offset + len + newline;
        block.oversized = Some(OversizedLine {
            offset: block.offset,
            len,
            end: self.offset,
            is_crlf: newline == 1 && last == b'\r',
            beginning,
        });
        Ok(())
    }

    /// Opens the file and seeks to the first record. Returns the beginning of the file if the header is there
    /// and the split starts after it.
    fn open(&mut self) -> std::result::Result<Option<Vec<u8>>, ReadError> {
        let piece = &self.options.piece;
        // With such a setting no file is cut, so other splits of this one have read it as UTF-8.
        if (piece.start > 0 || piece.end.is_some()) && self.options.declares_foreign_encoding() {
            return Err(ReadError::OtherEncoding);
        }
        let file = self.options.input.open(Reading::InOrder)?;
        self.size_bytes = file.size_bytes()?;
        if let Some(resume_point) = self.options.resumed.clone() {
            if self.size_bytes < resume_point.size_bytes {
                let (was, is) = (resume_point.size_bytes, self.size_bytes);
                return Err(ReadError::Changed(format!("it shrank from {was} to {is} bytes")));
            }
            if let Some(offset) = resume_point.offset {
                return self.resume(file, offset, &resume_point);
            }
        }
        let listed = piece.end.unwrap_or(piece.start);
        if self.size_bytes < listed {
            let is = self.size_bytes;
            return Err(ReadError::Changed(format!("it has {is} bytes, and had more than {listed}")));
        }
        if piece.start == 0 {
            self.input = Some(self.open_from_beginning(file)?);
            return self.sniff(Vec::new()).map(|_| None);
        }
        self.open_inside(file)
    }

    /// Decompresses a file, and transcodes it if it is text.
    fn open_from_beginning(
        &mut self,
        file: InputFile,
    ) -> std::result::Result<Box<dyn Read + Send>, ReadError> {
        let mut input = self.options.compression.reader(file)?;
        if let Some(declared) = self.options.encoding {
            (input, self.transcoding) = as_utf8(input, declared)?;
        }
        if self.options.resumed.as_ref().is_some_and(|resumed| resumed.encoding != self.transcoded_from()) {
            return Err(ReadError::OtherEncoding);
        }
        self.is_indivisible = self.transcoding.is_some();
        Ok(input)
    }

    /// Continues at a known record. Compressed and transcoded files are read again from their beginning.
    fn resume(
        &mut self,
        mut file: InputFile,
        offset: u64,
        resume_point: &ResumePoint,
    ) -> std::result::Result<Option<Vec<u8>>, ReadError> {
        let check_bytes = resume_point.check.map_or(0, |check| check.len.min(offset));
        let front_bytes = self.options.front_bytes();
        let mut front = Vec::new();
        let mut left = offset;
        let can_seek = self.options.compression == Compression::None
            && resume_point.encoding.is_none()
            && !self.options.declares_foreign_encoding();
        let mut input = if can_seek {
            (&mut file).take(front_bytes as u64).read_to_end(&mut front)?;
            left = check_bytes;
            self.read_until = offset - check_bytes;
            file.seek(SeekFrom::Start(self.read_until))?;
            file.into_stream()
        } else {
            self.open_from_beginning(file)?
        };
        let (mut chunk, mut seen) = (Vec::new(), Vec::new());
        while left > 0 {
            chunk.clear();
            let read = (&mut input).take(left.min(CHUNK_BYTES as u64)).read_to_end(&mut chunk)?;
            self.read_until += read as u64;
            if read == 0 {
                return Err(ReadError::Changed(format!(
                    "it ends before byte {offset}, up to which it was read"
                )));
            }
            left -= read as u64;
            if !can_seek {
                front.extend_from_slice(&chunk[..read.min(front_bytes.saturating_sub(front.len()))]);
            }
            seen.extend_from_slice(&chunk);
            let forgotten = seen.len().saturating_sub(check_bytes as usize);
            seen.drain(..forgotten);
        }
        self.offset = offset;
        self.last_byte = seen.trim_ascii_end().last().copied();
        self.input = Some(input);
        let header = self.sniff(front)?;
        if self.has_returns {
            replace_returns(&mut seen);
        }
        if resume_point.check.is_some_and(|check| !check.holds(&seen)) {
            return Err(ReadError::Changed(format!("the text before byte {offset} is another one")));
        }
        Ok(header)
    }

    /// Seeks to the first line of a split in the middle of the file.
    fn open_inside(&mut self, mut file: InputFile) -> std::result::Result<Option<Vec<u8>>, ReadError> {
        let mut front = Vec::new();
        let mark_bytes = if self.options.encoding.is_some() { MARK_BYTES_MAX } else { 0 };
        (&mut file).take(self.options.front_bytes().max(mark_bytes) as u64).read_to_end(&mut front)?;
        // Files are cut without a look into them, so also one with the byte order mark of UTF-16 is.
        if self.options.encoding.is_some_and(|declared| foreign_encoding(&front, declared).is_some()) {
            self.is_indivisible = true;
            return Ok(None);
        }
        self.offset = self.options.piece.start - 1;
        self.read_until = self.offset;
        file.seek(SeekFrom::Start(self.offset))?;
        self.input = Some(self.options.compression.reader(file)?);
        let header = self.sniff(front)?;
        if self.is_indivisible {
            return Ok(header);
        }
        let mut bytes = Vec::new();
        loop {
            bytes.clear();
            if self.fill(&mut bytes)? == 0 {
                self.is_finished = self.options.piece.end.is_none();
                return Ok(header);
            }
            if let Some(at) = memchr::memchr(b'\n', &bytes) {
                self.tail.extend_from_slice(&bytes[at + 1..]);
                self.offset += at as u64 + 1;
                return Ok(header);
            }
            self.offset += bytes.len() as u64;
        }
    }
}

type ReadAhead = (BlockReader, Result<Option<TextBlock>>);

/// The blocks of one split, read one ahead on threads that may block.
pub struct TextBlocks {
    pending: Option<JoinHandle<ReadAhead>>,
}

impl TextBlocks {
    /// Starts reading.
    pub fn start(options: BlockOptions) -> Self {
        TextBlocks { pending: Some(spawn(BlockReader::new(options), Vec::new())) }
    }

    /// The next block; `None` at the end of the split. Reuses the memory in `used`.
    ///
    /// **Cancel safety**: a dropped call loses no block, only the memory in `used`.
    pub async fn next(&mut self, used: Vec<u8>) -> Result<Option<TextBlock>> {
        let Some(pending) = &mut self.pending else { return Ok(None) };
        let joined = pending.await;
        self.pending = None;
        let (reader, result) =
            joined.map_err(|error| OperatorError::internal("a file reader panicked").because(error))?;
        let block = result?;
        if block.is_some() {
            self.pending = Some(spawn(reader, used));
        }
        Ok(block)
    }
}

fn spawn(mut reader: BlockReader, memory: Vec<u8>) -> JoinHandle<ReadAhead> {
    weir_blocking::spawn(move || {
        let result = reader.next(memory);
        let result = reader.options.input.checked(result);
        (reader, result)
    })
}
