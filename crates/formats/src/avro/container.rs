//! Avro object container files: a schema, then blocks of records. `file_source` reads them as frames, one per
//! record, and `file_sink` writes them.
//!
//! ```text
//! file     "Obj" 1 | metadata: schema, codec | mark | block | block ...
//! block    number of records | bytes | records, maybe compressed | mark
//! frames   length, schema | length, record | length, record ...
//! ```
//! The mark follows from the schema, so that the parts of a file can be joined: all have the same mark, and
//! only the first has the beginning.

use std::io::{self, Read, Write};

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use weir_connector_api::{BadRecord, OperatorError, Result};
use xxhash_rust::xxh3::xxh3_128;

use super::debezium::EventPlan;
use super::decode::Input;
use super::encode::{AvroEncoder, write_bytes, write_whole};
use super::output::{OutputSchema, RECORD};
use super::resolve::RootPlan;
use super::schema::AvroSchema;
use super::{AvroRecords, DebeziumRecords};
use crate::messages::{EncodeMessages, LENGTH_BYTES, next_frame};
use crate::registry::WriterFormat;
use crate::rows::RowsBuilder;
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition, Encode};

const MAGIC: &[u8] = b"Obj\x01";
const MARK_BYTES: usize = 16;
/// Longest block. Writers make them of some ten kilobytes.
const BLOCK_BYTES_MAX: u64 = 512 << 20;
/// Most rows that are written as one block.
const BLOCK_ROWS: usize = 4_096;

/// How blocks are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// Not at all.
    #[default]
    None,
    /// As in gzip.
    Deflate,
    /// Zstandard.
    Zstd,
    /// Snappy, with a checksum.
    Snappy,
}

impl Codec {
    fn name(self) -> &'static str {
        match self {
            Codec::None => "null",
            Codec::Deflate => "deflate",
            Codec::Zstd => "zstandard",
            Codec::Snappy => "snappy",
        }
    }

    fn of_name(name: &[u8]) -> io::Result<Codec> {
        let known = [Codec::None, Codec::Deflate, Codec::Zstd, Codec::Snappy];
        let found = known.into_iter().find(|codec| codec.name().as_bytes() == name);
        found.ok_or_else(|| damaged(format!("the codec '{}' is not known", String::from_utf8_lossy(name))))
    }

    fn unpack(self, block: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        match self {
            Codec::None => return Ok(block),
            Codec::Deflate => {
                _ = DeflateDecoder::new(&*block).take(BLOCK_BYTES_MAX).read_to_end(&mut plain)?
            }
            Codec::Zstd => {
                _ = zstd::Decoder::new(&*block)?.take(BLOCK_BYTES_MAX).read_to_end(&mut plain)?;
            }
            Codec::Snappy => {
                let (packed, sum) =
                    block.split_last_chunk().ok_or_else(|| damaged("a block is too short"))?;
                if snap::raw::decompress_len(packed).map_err(damaged)? as u64 > BLOCK_BYTES_MAX {
                    return Err(damaged("a length is wrong"));
                }
                plain = snap::raw::Decoder::new().decompress_vec(packed).map_err(damaged)?;
                let mut found = flate2::Crc::new();
                found.update(&plain);
                if found.sum() != u32::from_be_bytes(*sum) {
                    return Err(damaged("a block does not have its checksum"));
                }
            }
        }
        Ok(plain)
    }

    fn pack(self, records: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Codec::Deflate => {
                let mut packed = DeflateEncoder::new(Vec::new(), flate2::Compression::new(6));
                packed.write_all(records)?;
                packed.finish()
            }
            Codec::Zstd => zstd::encode_all(records, 3),
            Codec::Snappy => {
                let mut packed = snap::raw::Encoder::new().compress_vec(records)?;
                let mut sum = flate2::Crc::new();
                sum.update(records);
                packed.extend(sum.sum().to_be_bytes());
                Ok(packed)
            }
            Codec::None => Ok(records.to_vec()),
        }
    }
}

fn damaged(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Reads a container file as frames. The first one is the schema.
pub struct ContainerFrames<R> {
    file: R,
    /// Known once the beginning is read.
    beginning: Option<Beginning>,
    frames: Vec<u8>,
    /// How much of `frames` was read.
    at: usize,
}

struct Beginning {
    schema: AvroSchema,
    codec: Codec,
    mark: [u8; MARK_BYTES],
}

impl<R: Read> ContainerFrames<R> {
    /// Reads a file from its beginning.
    pub fn new(file: R) -> Self {
        ContainerFrames { file, beginning: None, frames: Vec::new(), at: 0 }
    }

    /// Fills `frames` with the records of the next block. Returns `false` at the end of the file.
    fn fill(&mut self) -> io::Result<bool> {
        (self.frames, self.at) = (Vec::new(), 0);
        let Some(Beginning { schema, codec, mark }) = &self.beginning else {
            let (beginning, text) = read_beginning(&mut self.file)?;
            push_frame(&mut self.frames, &text)?;
            self.beginning = Some(beginning);
            return Ok(true);
        };
        let Some(count) = read_number(&mut self.file, true)? else { return Ok(false) };
        let block = read_sized(&mut self.file)?;
        let mut end = [0; MARK_BYTES];
        self.file.read_exact(&mut end)?;
        if end != *mark {
            return Err(damaged("a block does not end with the mark of the file"));
        }
        let records = codec.unpack(block)?;
        // Records of nothing but nulls have no bytes; nobody has use for many of them.
        if usize::try_from(count).map_or(true, |count| count > records.len().max(1)) {
            return Err(damaged("a block has more records than bytes"));
        }
        let mut input = Input::new(&records);
        for _ in 0..count {
            let start = records.len() - input.len();
            input.skip_record(schema).map_err(damaged)?;
            push_frame(&mut self.frames, &records[start..records.len() - input.len()])?;
        }
        if input.len() > 0 { Err(damaged("a block has bytes after its last record")) } else { Ok(true) }
    }
}

impl<R: Read> Read for ContainerFrames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // A block may have no records.
        while self.at == self.frames.len() {
            if !self.fill()? {
                return Ok(0);
            }
        }
        let read = (&self.frames[self.at..]).read(buffer)?;
        self.at += read;
        Ok(read)
    }
}

fn push_frame(frames: &mut Vec<u8>, value: &[u8]) -> io::Result<()> {
    let len = u32::try_from(value.len()).map_err(damaged)?;
    frames.extend_from_slice(&len.to_le_bytes());
    frames.extend_from_slice(value);
    Ok(())
}

/// Reads what comes before the blocks. Returns the text of the schema too.
fn read_beginning(file: &mut impl Read) -> io::Result<(Beginning, Vec<u8>)> {
    let mut magic = Vec::new();
    file.take(MAGIC.len() as u64).read_to_end(&mut magic)?;
    if magic != MAGIC {
        return Err(damaged("it does not begin like a container file of Avro"));
    }
    let (mut text, mut codec) = (Vec::new(), Codec::None);
    loop {
        let count = read_number(file, false)?.unwrap_or_default();
        if count < 0 {
            // The length of what follows.
            read_number(file, false)?;
        }
        if count == 0 {
            break;
        }
        for _ in 0..count.unsigned_abs() {
            let (name, value) = (read_sized(file)?, read_sized(file)?);
            match name.as_slice() {
                b"avro.schema" => text = value,
                b"avro.codec" => codec = Codec::of_name(&value)?,
                _ => {}
            }
        }
    }
    let mut mark = [0; MARK_BYTES];
    file.read_exact(&mut mark)?;
    let schema = AvroSchema::parse(&String::from_utf8_lossy(&text), &[]).map_err(damaged)?;
    Ok((Beginning { schema, codec, mark }, text))
}

/// Reads a number; `None` if the file ends there and may.
fn read_number(file: &mut impl Read, may_end: bool) -> io::Result<Option<i64>> {
    let (mut number, mut shift, mut byte) = (0u64, 0, [0]);
    loop {
        if file.read(&mut byte)? == 0 {
            let is_end = may_end && shift == 0;
            return if is_end { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
        }
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            return Ok(Some((number >> 1) as i64 ^ -((number & 1) as i64)));
        }
        shift += 7;
        if shift > 63 {
            return Err(damaged("a number has more than ten bytes"));
        }
    }
}

fn read_sized(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let len = read_number(file, false)?.and_then(|len| u64::try_from(len).ok());
    let len = len.filter(|len| *len <= BLOCK_BYTES_MAX).ok_or_else(|| damaged("a length is wrong"))?;
    let mut bytes = Vec::new();
    match file.take(len).read_to_end(&mut bytes)? as u64 == len {
        true => Ok(bytes),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Decodes the frames of a container file.
pub struct ContainerDecoder {
    content: FileContent,
    /// How to read the records, or why they cannot be read.
    plan: Result<FilePlan, String>,
    rows: RowsBuilder,
}

/// What the records of a file are.
enum FileContent {
    Rows(AvroRecords),
    Changes(DebeziumRecords),
}

enum FilePlan {
    Rows(RootPlan),
    Changes(Box<EventPlan>),
}

impl ContainerDecoder {
    /// A decoder of rows with these columns. It needs [`ContainerDecoder::set_schema`] first.
    ///
    /// **Errors**: internal only.
    pub fn new(columns: SchemaRef) -> Result<Self> {
        Self::of(FileContent::Rows(AvroRecords::new(columns.clone())), columns)
    }

    /// The same for the events of Debezium. The last column is the kind of change.
    ///
    /// **Errors**: internal only.
    pub fn of_changes(changelog: SchemaRef) -> Result<Self> {
        Self::of(FileContent::Changes(DebeziumRecords::new(&changelog)), changelog)
    }

    fn of(content: FileContent, columns: SchemaRef) -> Result<Self> {
        let plan = Err("the file has no schema".to_owned());
        Ok(ContainerDecoder { content, plan, rows: RowsBuilder::new(columns)? })
    }

    /// Takes the schema from the first frame of the file. Returns the length of that frame; `None` if it is
    /// not whole.
    pub fn set_schema(&mut self, frames: &[u8]) -> Option<usize> {
        let text = next_frame(frames)?;
        let schema = String::from_utf8_lossy(text);
        self.plan = match &self.content {
            FileContent::Rows(records) => super::plan(&schema, &[], records.columns()).map(FilePlan::Rows),
            FileContent::Changes(events) => AvroSchema::parse(&schema, &[])
                .and_then(|schema| events.plan_of(schema))
                .map(|plan| FilePlan::Changes(Box::new(plan))),
        };
        Some(LENGTH_BYTES + text.len())
    }
}

impl Decode for ContainerDecoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while self.rows.len() < rows_max && !self.rows.is_large() && bad.len() < BAD_TEXTS_MAX {
            let Some(record) = next_frame(&block[position.at..]) else { break };
            let at = DecodePosition { at: position.at + LENGTH_BYTES, lines: position.lines };
            let refused = match &self.plan {
                Ok(plan) => self
                    .rows
                    .add_or_stop(record.len(), |columns| match plan {
                        FilePlan::Rows(plan) => AvroRecords::read(plan, record, columns),
                        FilePlan::Changes(plan) => DebeziumRecords::read(plan, record, columns),
                    })?
                    .map(|reason| (AvroRecords::DAMAGED, reason)),
                Err(reason) => Some(("bad-record-schema", format!("the schema of the file: {reason}"))),
            };
            if let Some((code, message)) = refused {
                bad.push(BadText { code, message, position: at, len: record.len() });
            }
            position.at += LENGTH_BYTES + record.len();
            position.lines += 1;
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn is_large(&self) -> bool {
        self.rows.is_large()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.rows.take()
    }
}

/// Writes rows as a container file.
pub struct ContainerEncoder {
    schema: String,
    codec: Codec,
    encoder: AvroEncoder,
    refused: Vec<(usize, BadRecord)>,
}

impl ContainerEncoder {
    /// An encoder of rows with these columns.
    ///
    /// **Errors**: internal: a schema that was not refused.
    pub fn new(schema: &OutputSchema, columns: &Schema, codec: Codec) -> Result<Self> {
        let encoder = schema.encoder(columns)?;
        Ok(ContainerEncoder { schema: schema.text(columns, RECORD), codec, encoder, refused: Vec::new() })
    }

    fn mark(&self) -> [u8; MARK_BYTES] {
        xxh3_128(self.schema.as_bytes()).to_le_bytes()
    }
}

impl Encode for ContainerEncoder {
    fn header(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(MAGIC);
        write_whole(2, out);
        for text in ["avro.schema", self.schema.as_str(), "avro.codec", self.codec.name()] {
            write_bytes(text.as_bytes(), out);
        }
        write_whole(0, out);
        out.extend_from_slice(&self.mark());
    }

    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        for start in (0..rows.num_rows()).step_by(BLOCK_ROWS) {
            let part = rows.slice(start, BLOCK_ROWS.min(rows.num_rows() - start));
            let messages = self.encoder.messages(&part)?;
            let (records, refused) = messages.split(&part, AvroRecords::DAMAGED)?;
            self.refused.extend(refused.into_iter().map(|(row, refused)| (start + row, refused)));
            if records.is_empty() {
                continue;
            }
            let block = self.codec.pack(&records.concat());
            let failed = |error| OperatorError::internal("a block cannot be compressed").because(error);
            write_whole(records.len() as i64, out);
            write_bytes(&block.map_err(failed)?, out);
            out.extend_from_slice(&self.mark());
        }
        Ok(())
    }

    fn take_refused(&mut self) -> Vec<(usize, BadRecord)> {
        std::mem::take(&mut self.refused)
    }
}
