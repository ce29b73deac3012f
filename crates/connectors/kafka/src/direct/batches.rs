//! Reads the record batches of one partition where they lie in the answer of a broker (pure).
//! `kafka-protocol` would make an object of each record, which is the cost that this path avoids.
//!
//! **Source**: Kafka's documentation, "Message Format", for version 2 of record batches.

use std::collections::BTreeSet;
use std::io::Read;

use bytes::{Buf, Bytes};
use lz4_flex::block::DecompressError::OutputTooSmall;
use zstd::zstd_safe::DCtx;

use super::{Unserved, require};
use crate::fetched::Message;
use crate::headers::MessageHeaders;

/// The offset and the length of a batch, which the length does not count.
const PREFIX_BYTES: usize = 12;
const HEADER_BYTES: usize = 61;
/// The checksum covers a batch from here on.
const CHECKED_FROM: usize = 21;
/// Bits of the attributes of a batch.
const CODEC: i16 = 0b111;
const HAS_APPEND_TIME: i16 = 1 << 3;
const IS_TRANSACTIONAL: i16 = 1 << 4;
const IS_CONTROL: i16 = 1 << 5;
/// Most bytes of a decompressed batch.
const DECOMPRESSED_MAX: usize = if cfg!(test) { 2 << 20 } else { 32 << 20 };
/// Most memory that is kept for the next compressed batch.
const KEPT_MAX: usize = 2 << 20;
/// Java's producer cuts Snappy into blocks, behind this mark and two versions.
const SNAPPY_BLOCKS: &[u8] = b"\x82SNAPPY\0";
/// How Java's producer and librdkafka begin a frame of LZ4: independent blocks of 64 KiB, without checksums.
const LZ4_BLOCKS: &[u8] = b"\x04\x22\x4d\x18\x60\x40\x82";
/// The default of Go's `pierrec/lz4`: independent blocks of 4 MiB, and a checksum of four bytes behind them.
const LZ4_LARGE_BLOCKS: &[u8] = b"\x04\x22\x4d\x18\x64\x70\xb9";
/// The least room that a block is given.
const LZ4_BLOCK_BYTES: usize = 64 << 10;
/// The bit in the length of a block that is not compressed.
const LZ4_IS_STORED: u32 = 1 << 31;

/// A record in its batch.
#[derive(Clone, Copy, Debug)]
pub struct Record<'b> {
    offset: i64,
    epoch: i32,
    time_ms: i64,
    key: Option<&'b [u8]>,
    value: Option<&'b [u8]>,
    /// Their count, then names and values. They were checked.
    headers: &'b [u8],
}

impl<'b> Message<'b> for Record<'b> {
    fn offset(self) -> i64 {
        self.offset
    }

    fn payload(self) -> Option<&'b [u8]> {
        self.value
    }

    fn key(self) -> Option<&'b [u8]> {
        self.key
    }

    fn headers(self) -> MessageHeaders {
        let mut headers = Vec::new();
        for_each_header(self.headers, |name, value| {
            // librdkafka hands names over as C strings, and both paths must give the same rows.
            let name = name.split(|byte| *byte == 0).next().unwrap_or(name);
            headers.push((String::from_utf8_lossy(name).into_owned(), value.map(<[u8]>::to_vec)));
        });
        headers
    }

    fn timestamp_ms(self) -> Option<i64> {
        (self.time_ms >= 0).then_some(self.time_ms)
    }

    fn leader_epoch(self) -> i32 {
        self.epoch
    }
}

/// Where a partition is fetched from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchPosition {
    /// The next offset.
    pub next: i64,
    /// The leader epoch of the batch before; -1 if it is not known.
    pub epoch: i32,
}

/// The batches of one partition in one answer. The last may be cut off.
#[derive(Debug)]
pub struct Batches {
    rest: Bytes,
    /// First offsets and producers of the aborted transactions that have not begun yet, the next one last.
    aborted: Vec<(i64, i64)>,
    /// Producers whose open transaction is aborted.
    aborting: BTreeSet<i64>,
}

/// Checks and decompresses batches.
pub struct BatchReader {
    checks_sums: bool,
    decompressed: Vec<u8>,
    zstd: Option<DCtx<'static>>,
}

impl Batches {
    /// `aborted` has the first offset and the producer of each transaction whose records are left out.
    pub fn new(bytes: Bytes, mut aborted: Vec<(i64, i64)>) -> Batches {
        aborted.sort_unstable_by(|one, other| other.cmp(one));
        Batches { rest: bytes, aborted, aborting: BTreeSet::new() }
    }

    /// Whether a whole batch is left.
    pub fn has_more(&self) -> bool {
        self.next_length().is_some()
    }

    fn next_length(&self) -> Option<usize> {
        let length = PREFIX_BYTES + self.rest.get(8..PREFIX_BYTES)?.get_u32() as usize;
        (length <= self.rest.len()).then_some(length)
    }

    /// Calls `take` with the records of the next batch from the position on, and moves the position behind
    /// the batch.
    ///
    /// **Errors**: the batch is damaged, too large, or of another version.
    pub fn read_next(
        &mut self,
        reader: &mut BatchReader,
        position: &mut FetchPosition,
        mut take: impl FnMut(Record<'_>),
    ) -> Result<(), Unserved> {
        let Some(length) = self.next_length() else { return Ok(()) };
        let batch = self.rest.split_to(length);
        let header = Header::of(&batch, reader.checks_sums)?;
        let last = header.offset.saturating_add(header.last_delta.into());
        require((position.next..i64::MAX).contains(&last), "a batch ends before the position")?;
        while let Some((_, producer)) = self.aborted.pop_if(|(first, _)| *first <= last) {
            self.aborting.insert(producer);
        }
        let mut is_whole = Some(());
        if header.attributes & IS_CONTROL != 0 {
            let records = reader.decompress(header.attributes, &batch[HEADER_BYTES..])?;
            is_whole = header.for_each_record(records, |marker| {
                // The key has a version and a type, which is 0 for an abort.
                if marker.key.and_then(|key| key.get(2..4)) == Some(&[0, 0]) {
                    self.aborting.remove(&header.producer);
                }
            });
        } else if header.attributes & IS_TRANSACTIONAL == 0 || !self.aborting.contains(&header.producer) {
            let (records, from) =
                (reader.decompress(header.attributes, &batch[HEADER_BYTES..])?, position.next);
            is_whole = header.for_each_record(records, |record| {
                if record.offset >= from {
                    take(record);
                }
            });
        }
        require(is_whole.is_some(), "the records of a batch are damaged")?;
        *position = FetchPosition { next: last + 1, epoch: header.epoch };
        Ok(())
    }
}

struct Header {
    offset: i64,
    epoch: i32,
    attributes: i16,
    last_delta: i32,
    first_time_ms: i64,
    greatest_time_ms: i64,
    producer: i64,
    count: u32,
}

impl Header {
    fn of(batch: &[u8], checks_sum: bool) -> Result<Header, Unserved> {
        require(batch.len() >= HEADER_BYTES, "a batch is shorter than its header")?;
        let mut rest = batch;
        let (offset, _length, epoch) = (rest.get_i64(), rest.get_i32(), rest.get_i32());
        require(rest.get_i8() == 2, "a batch has another version than 2")?;
        let sum = rest.get_u32();
        require(!checks_sum || sum == crc_fast::crc32_iscsi(&batch[CHECKED_FROM..]), "a checksum is wrong")?;
        let (attributes, last_delta) = (rest.get_i16(), rest.get_i32());
        let (first_time_ms, greatest_time_ms, producer) = (rest.get_i64(), rest.get_i64(), rest.get_i64());
        let (_producer_epoch, _sequence, count) = (rest.get_i16(), rest.get_i32(), rest.get_u32());
        Ok(Header { offset, epoch, attributes, last_delta, first_time_ms, greatest_time_ms, producer, count })
    }

    /// `None` at the first record that is malformed or out of order, or if bytes are left.
    #[inline]
    fn for_each_record<'b>(&self, mut records: &'b [u8], mut take: impl FnMut(Record<'b>)) -> Option<()> {
        let mut least = 0;
        for _ in 0..self.count {
            // The first byte has attributes, of which none is defined.
            let mut rest = sized(&mut records)??.get(1..)?;
            let (time_delta, delta) = (varint(&mut rest)?, varint(&mut rest)?);
            let (key, value) = (sized(&mut rest)?, sized(&mut rest)?);
            if rest != [0] {
                for_each_header(rest, |_, _| {})?;
            }
            if delta < least || delta > self.last_delta.into() {
                return None;
            }
            least = delta + 1;
            let time_ms = match self.attributes & HAS_APPEND_TIME {
                0 => self.first_time_ms.wrapping_add(time_delta),
                _ => self.greatest_time_ms,
            };
            let offset = self.offset.saturating_add(delta);
            take(Record { offset, epoch: self.epoch, time_ms, key, value, headers: rest });
        }
        records.is_empty().then_some(())
    }
}

fn for_each_header(mut rest: &[u8], mut take: impl FnMut(&[u8], Option<&[u8]>)) -> Option<()> {
    for _ in 0..u64::try_from(varint(&mut rest)?).ok()? {
        take(sized(&mut rest)??, sized(&mut rest)?);
    }
    rest.is_empty().then_some(())
}

/// A zigzag number of seven bits per byte.
#[inline(always)]
fn varint(rest: &mut &[u8]) -> Option<i64> {
    let (mut bits, mut shift) = (0_u64, 0);
    while shift < u64::BITS {
        let byte = *rest.split_off_first()?;
        bits |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((bits >> 1) as i64 ^ -((bits & 1) as i64));
        }
        shift += 7;
    }
    None
}

/// Bytes behind their length, which is -1 for null.
#[inline(always)]
fn sized<'b>(rest: &mut &'b [u8]) -> Option<Option<&'b [u8]>> {
    match varint(rest)? {
        -1 => Some(None),
        length => rest.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

impl BatchReader {
    /// A reader that verifies checksums, or not.
    pub fn new(checks_sums: bool) -> BatchReader {
        BatchReader { checks_sums, decompressed: Vec::new(), zstd: None }
    }

    fn decompress<'b>(&'b mut self, attributes: i16, records: &'b [u8]) -> Result<&'b [u8], Unserved> {
        let out = &mut self.decompressed;
        out.truncate(KEPT_MAX);
        out.shrink_to(KEPT_MAX);
        match (attributes & CODEC, records.split_at_checked(LZ4_BLOCKS.len())) {
            (0, _) => return Ok(records),
            (3, Some((LZ4_BLOCKS, blocks))) => return lz4(blocks, out),
            // As in Java's consumer, the checksum of the batch stands in for that of the frame.
            (3, Some((LZ4_LARGE_BLOCKS, [blocks @ .., _, _, _, _]))) if self.checks_sums => {
                return lz4(blocks, out);
            }
            _ => out.clear(),
        }
        let mut read = |from: &mut dyn Read| from.take(DECOMPRESSED_MAX as u64 + 1).read_to_end(out);
        match attributes & CODEC {
            1 => _ = read(&mut flate2::bufread::MultiGzDecoder::new(records))?,
            2 => snappy(records, out)?,
            3 => _ = read(&mut lz4_flex::frame::FrameDecoder::new(records))?,
            4 => {
                _ = read(&mut zstd::Decoder::with_context(
                    records,
                    self.zstd.get_or_insert_with(DCtx::create),
                ))?
            }
            codec => return Err(format!("a batch has the compression {codec}").into()),
        }
        require(out.len() <= DECOMPRESSED_MAX, "a batch is too large")?;
        Ok(out)
    }
}

/// Writes over what `out` has, so that nothing is zeroed again. The crate's decoder of frames would allocate
/// two buffers of the largest block for each batch, and copy through both.
fn lz4<'o>(mut blocks: &[u8], out: &'o mut Vec<u8>) -> Result<&'o [u8], Unserved> {
    let mut at = 0;
    while let length @ 1.. = blocks.try_get_u32_le()? {
        let block =
            blocks.split_off(..(length & !LZ4_IS_STORED) as usize).ok_or("a block of LZ4 is cut off")?;
        out.resize(out.len().max(at + block.len().max(LZ4_BLOCK_BYTES)), 0);
        at += if length & LZ4_IS_STORED == 0 {
            loop {
                match lz4_flex::block::decompress_into(block, &mut out[at..]) {
                    Err(OutputTooSmall { .. }) if out.len() < DECOMPRESSED_MAX => {
                        out.resize(DECOMPRESSED_MAX.min(2 * out.len()), 0);
                    }
                    written => break written?,
                }
            }
        } else {
            out[at..at + block.len()].copy_from_slice(block);
            block.len()
        };
        require(at <= DECOMPRESSED_MAX, "a batch is too large")?;
    }
    require(blocks.is_empty(), "bytes follow a frame of LZ4")?;
    Ok(&out[..at])
}

fn snappy(compressed: &[u8], out: &mut Vec<u8>) -> Result<(), Unserved> {
    let mut append = |block: &[u8]| -> Result<(), Unserved> {
        let (at, length) = (out.len(), snap::raw::decompress_len(block)?);
        require(at + length <= DECOMPRESSED_MAX, "a batch is too large")?;
        out.resize(at + length, 0);
        snap::raw::Decoder::new().decompress(block, &mut out[at..])?;
        Ok(())
    };
    let Some(mut blocks) = compressed.strip_prefix(SNAPPY_BLOCKS).and_then(|rest| rest.get(8..)) else {
        return append(compressed);
    };
    while !blocks.is_empty() {
        let length = blocks.try_get_u32()? as usize;
        append(blocks.split_off(..length).ok_or("a block of Snappy is cut off")?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
