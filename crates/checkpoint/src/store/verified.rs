//! Verified reads for all stores that can read a range: checks length and checksum before any byte is used.
//! The status of an answer proves nothing: servers send missing, changed and surplus bytes with a status of
//! success.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use xxhash_rust::xxh3::xxh3_128;

use super::READS_MAX;
use crate::manifest::{ObjectRef, SectionRef};
use crate::{CheckpointError, Result, layout, state_object};

/// Ranges of one object that are read in parallel; the store also limits its requests.
const RANGES_AT_ONCE: usize = 4;
/// Most memory that is allocated from the length in a reference; more only as bytes arrive.
pub(super) const TRUSTED_BYTES_MAX: u64 = 64 << 20;

/// Reads ranges of objects.
#[async_trait]
pub(crate) trait RangeReader: Send + Sync {
    /// The full address of an object, for messages.
    fn place(&self, path: &str) -> String;

    /// Reads `[start, start + length)`, which is within the object. Only the number of bytes is verified.
    ///
    /// **Errors**: `Torn` when the object or the answer has another length.
    async fn read_range(&self, object: &ObjectRef, start: u64, length: u64) -> Result<Bytes>;

    /// The same for bytes that are dropped at once, so that their buffer may be larger than they are.
    async fn read_briefly(&self, object: &ObjectRef, start: u64, length: u64) -> Result<Bytes> {
        self.read_range(object, start, length).await
    }
}

/// Reads a whole object in ranges of `range_bytes` and verifies it. Damaged bytes are read again.
pub(crate) async fn read_object(
    reader: &dyn RangeReader,
    object: &ObjectRef,
    range_bytes: u64,
) -> Result<Bytes> {
    layout::check_path(&object.path)?;
    let mut read = 1;
    loop {
        match read_once(reader, object, range_bytes.max(1)).await {
            Err(error) if error.is_damage() && read < READS_MAX => again(&error, &mut read),
            outcome => return outcome,
        }
    }
}

async fn read_once(reader: &dyn RangeReader, object: &ObjectRef, range_bytes: u64) -> Result<Bytes> {
    let place = || reader.place(&object.path);
    let starts =
        stream::iter((0..object.length.div_ceil(range_bytes).max(1)).map(|index| index * range_bytes));
    let reads = starts.map(|start| reader.read_range(object, start, range_bytes.min(object.length - start)));
    let mut reads = reads.buffered(RANGES_AT_ONCE);
    let first = reads.try_next().await?.unwrap_or_default();
    let bytes = if first.len() as u64 >= object.length {
        first
    } else {
        let mut bytes = BytesMut::with_capacity(object.length.min(TRUSTED_BYTES_MAX) as usize);
        bytes.extend_from_slice(&first);
        while let Some(range) = reads.try_next().await? {
            bytes.extend_from_slice(&range);
        }
        bytes.freeze()
    };
    if bytes.len() as u64 != object.length {
        return Err(torn(place(), object.length, bytes.len() as u64));
    }
    let actual = xxh3_128(&bytes);
    match actual == object.checksum {
        true => Ok(bytes),
        false => Err(CheckpointError::Checksum { place: place(), expected: object.checksum, actual }),
    }
}

/// Reads one section and returns its payload. Damaged bytes are read again.
pub(crate) async fn read_section(reader: &dyn RangeReader, section: &SectionRef) -> Result<Bytes> {
    Ok(read_neighbours(reader, std::slice::from_ref(section), Payloads::InBuffer).await?.remove(0))
}

/// Reads sections and returns their payloads. Those that follow each other are one range.
pub(crate) async fn read_sections(reader: &dyn RangeReader, sections: &[SectionRef]) -> Result<Vec<Bytes>> {
    let mut payloads = Vec::with_capacity(sections.len());
    for neighbours in sections.chunk_by(SectionRef::is_followed_by) {
        payloads.extend(read_neighbours(reader, neighbours, Payloads::Copied).await?);
    }
    Ok(payloads)
}

/// Where the payloads of a read are.
#[derive(Clone, Copy)]
enum Payloads {
    InBuffer,
    /// Operators keep some columns as they come. These would hold on to the whole buffer, uncounted.
    Copied,
}

/// Reads at least one section, each of which follows the one before. Damaged bytes are read again. Those of
/// an inline object need no request.
async fn read_neighbours(
    reader: &dyn RangeReader,
    sections: &[SectionRef],
    wanted: Payloads,
) -> Result<Vec<Bytes>> {
    let (first, last) = (&sections[0], &sections[sections.len() - 1]);
    let object = &first.object;
    layout::check_path(&object.path)?;
    let place = reader.place(&object.path);
    let Some(end) = last.offset.checked_add(last.length).filter(|end| *end <= object.length) else {
        let reason = format!("a section at byte {} of {} bytes does not fit it", last.offset, last.length);
        return Err(CheckpointError::Malformed { place, reason });
    };
    let open = |mut bytes: Bytes| {
        let mut payloads = Vec::with_capacity(sections.len());
        for section in sections {
            let own = bytes.split_to(bytes.len().min(section.length as usize));
            let (_, payload) = state_object::open_section(section, own, &place)?;
            payloads.push(match wanted {
                Payloads::InBuffer => payload,
                Payloads::Copied => Bytes::copy_from_slice(&payload),
            });
        }
        Ok(payloads)
    };
    if let Some(bytes) = &object.inline {
        let range = bytes.get(first.offset as usize..end as usize).unwrap_or_default();
        return open(bytes.slice_ref(range));
    }
    let mut read = 1;
    loop {
        let reading = match wanted {
            Payloads::InBuffer => reader.read_range(object, first.offset, end - first.offset),
            Payloads::Copied => reader.read_briefly(object, first.offset, end - first.offset),
        };
        match reading.await.and_then(open) {
            Err(error) if error.is_damage() && read < READS_MAX => again(&error, &mut read),
            outcome => return outcome,
        }
    }
}

fn again(error: &CheckpointError, read: &mut u32) {
    tracing::warn!(read = *read, error = %error, "an object is damaged and is read again");
    *read += 1;
}

pub(crate) fn torn(place: String, expected_bytes: u64, actual_bytes: u64) -> CheckpointError {
    CheckpointError::Torn { place, expected_bytes, actual_bytes }
}

/// Refuses objects that are too large for a manifest and its first line.
pub(crate) fn check_small(length: u64, manifest_bytes_max: usize, place: impl Fn() -> String) -> Result<()> {
    let most = small_bytes_max(manifest_bytes_max);
    match length <= most {
        true => Ok(()),
        false => Err(CheckpointError::Malformed {
            place: place(),
            reason: format!("{length} bytes; a manifest has at most {most}"),
        }),
    }
}

/// Largest manifest, with its first line.
pub(crate) fn small_bytes_max(manifest_bytes_max: usize) -> u64 {
    manifest_bytes_max as u64 + 1024
}

/// The prefix of a listing as a directory: empty, or with a slash at its end.
pub(crate) fn directory(prefix: &str) -> Result<String> {
    let prefix = prefix.trim_end_matches('/');
    if prefix.is_empty() {
        return Ok(String::new());
    }
    layout::check_path(prefix)?;
    Ok(format!("{prefix}/"))
}
