//! The dead letters that jobs keep in their checkpoint store: which objects count, and which are deleted. It
//! must not know what a letter says.
//!
//! Letters are JSON lines in *segments*. Objects cannot be appended to, so a segment that has grown is
//! written again under a name with its new length. All decisions follow from a listing, and no checkpoint
//! refers to a segment. So workers and coordinators may delete at the same time, and without fencing.

use std::cmp::Reverse;

use bytes::Bytes;
use weir_core::JobId;

use crate::layout::{self, LetterSegment};
use crate::{CheckpointError, CheckpointStore, ListedObject, Result};

/// A segment counts as this long at least, which bounds the objects of a job that restarts often.
const COUNTED_BYTES_MIN: u64 = 16 << 10;
/// An unfinished file of this age has no writer any more.
const UNFINISHED_AGE_MS: i64 = 86_400_000;

/// What a segment holds. Each class has its own bound, so that a flood of one displaces no other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LetterClass {
    /// Bad records that the job may drop, or at which it has failed. The oldest are deleted.
    Expendable,
    /// Bad records that a stream has passed although nobody has allowed their loss. None is deleted.
    Needed,
    /// Late rows. A healthy stream may have any number, so the oldest are deleted.
    Late,
}

impl LetterClass {
    /// The first id of a series of segments. Its top bits tell the class, and never change by counting up.
    pub fn first_id(self, random: u64) -> u64 {
        let top_bits: u64 = match self {
            LetterClass::Expendable => 0b00,
            LetterClass::Needed => 0b10,
            LetterClass::Late => 0b11,
        };
        (top_bits << 62) | (random >> 3)
    }

    fn of(segment: &LetterSegment) -> LetterClass {
        match segment.id >> 62 {
            0b10 => LetterClass::Needed,
            0b11 => LetterClass::Late,
            _ => LetterClass::Expendable,
        }
    }
}

/// The longest whole version of each segment that has not expired, with the time of its write.
fn current(listed: &[ListedObject], now_unix_ms: i64) -> Vec<(LetterSegment, i64)> {
    let whole = listed.iter().filter_map(|object| {
        let segment = LetterSegment::parse(&object.path).filter(|of| of.length == object.length)?;
        (segment.expires_unix_ms > now_unix_ms).then_some((segment, object.modified_unix_ms))
    });
    let mut segments = Vec::from_iter(whole);
    segments.sort_by_key(|(of, _)| (of.expires_unix_ms, of.id, Reverse(of.length)));
    segments.dedup_by_key(|(of, _)| (of.expires_unix_ms, of.id));
    segments
}

/// The segments of a job, oldest first.
pub async fn list(store: &dyn CheckpointStore, job: JobId, now_unix_ms: i64) -> Result<Vec<LetterSegment>> {
    let listed = store.list(&layout::letters_prefix(job)).await?;
    Ok(current(&listed, now_unix_ms).into_iter().map(|(segment, _)| segment).collect())
}

/// The lines of a segment, or of the version that has replaced it; none if it was deleted.
pub async fn read(store: &dyn CheckpointStore, mut segment: LetterSegment) -> Result<Bytes> {
    loop {
        match store.get_small(&segment.path()).await {
            Err(CheckpointError::NotFound { .. }) => {}
            read => return read,
        }
        let mut all = list(store, segment.job, i64::MIN).await?.into_iter();
        match all.find(|other| other.id == segment.id && other.length > segment.length) {
            Some(longer) => segment = longer,
            None => return Ok(Bytes::new()),
        }
    }
}

/// Deletes the segments of a class that are replaced, torn or expired, and the oldest beyond `bytes_max`
/// unless they are needed. Returns the bytes that counted against that bound.
pub async fn trim(
    store: &dyn CheckpointStore,
    job: JobId,
    class: LetterClass,
    bytes_max: u64,
    now_unix_ms: i64,
) -> Result<u64> {
    let mut listed = store.list(&layout::letters_prefix(job)).await?;
    listed
        .retain(|object| LetterSegment::parse(&object.path).is_some_and(|of| LetterClass::of(&of) == class));
    let mut segments = current(&listed, now_unix_ms);
    // By their last write: one that began long ago may have the newest letter.
    segments.sort_by_key(|(_, written_unix_ms)| *written_unix_ms);
    let (mut kept, mut bytes) = (std::collections::BTreeSet::new(), 0);
    for (segment, _) in segments.into_iter().rev() {
        bytes += segment.length.max(COUNTED_BYTES_MIN);
        if bytes <= bytes_max || kept.is_empty() || class == LetterClass::Needed {
            kept.insert(segment);
        }
    }
    for object in &listed {
        if LetterSegment::parse(&object.path).is_some_and(|segment| !kept.contains(&segment)) {
            store.delete(&object.path).await?;
        }
    }
    Ok(bytes)
}

/// Deletes the expired segments of all jobs, also of those that no coordinator knows.
pub async fn expire(store: &dyn CheckpointStore, now_unix_ms: i64) -> Result<()> {
    for ListedObject { path, modified_unix_ms, .. } in store.list(layout::LETTERS).await? {
        let is_abandoned =
            layout::is_unfinished_segment(&path) && modified_unix_ms < now_unix_ms - UNFINISHED_AGE_MS;
        if is_abandoned || LetterSegment::parse(&path).is_some_and(|of| of.expires_unix_ms <= now_unix_ms) {
            store.delete(&path).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryCheckpoints;

    const JOB: JobId = JobId(1);

    async fn put(store: &MemoryCheckpoints, job: JobId, id: u64, length: u64) -> LetterSegment {
        let segment = LetterSegment { job, expires_unix_ms: 100 * id as i64, id, length };
        store.create(&segment.path(), vec![b'\n'; length as usize].into()).await.expect("stored");
        segment
    }

    async fn paths(store: &MemoryCheckpoints) -> Vec<String> {
        store.list("").await.expect("listed").into_iter().map(|object| object.path).collect()
    }

    #[tokio::test]
    async fn only_the_longest_whole_version_counts_and_a_reader_follows_it() {
        let store = MemoryCheckpoints::new();
        let (short, long) = (put(&store, JOB, 1, 9).await, put(&store, JOB, 1, 10).await);
        store.damage(&put(&store, JOB, 1, 20).await.path(), Some(Bytes::from_static(b"torn")));
        assert_eq!(list(&store, JOB, 0).await.expect("listed"), [long]);
        trim(&store, JOB, LetterClass::Expendable, 1 << 20, 0).await.expect("trimmed");
        let name = "dead-letters/00000000000000000000000000000001/100-0000000000000001-10.jsonl";
        assert_eq!(paths(&store).await, [name]);
        assert_eq!(read(&store, short).await.expect("read").len(), 10);
    }

    #[tokio::test]
    async fn oldest_segments_beyond_the_bound_are_deleted() {
        let store = MemoryCheckpoints::new();
        let oldest = put(&store, JOB, 1, 1).await;
        let kept = [put(&store, JOB, 2, 1).await, put(&store, JOB, 3, 20_000).await];
        let other = put(&store, JobId(2), 1, 50_000).await;
        trim(&store, JOB, LetterClass::Expendable, 40_000, 0).await.expect("trimmed");
        assert_eq!(paths(&store).await, [kept[0].path(), kept[1].path(), other.path()]);
        assert!(read(&store, oldest).await.expect("read").is_empty());
    }

    #[tokio::test]
    async fn segments_of_any_job_expire_and_other_files_stay() {
        let store = MemoryCheckpoints::new();
        put(&store, JOB, 1, 5).await;
        put(&store, JobId(2), 2, 5).await;
        let young = put(&store, JOB, 3, 5).await;
        let foreign = "dead-letters/part-0.jsonl".to_owned();
        store.create(&foreign, Bytes::from_static(b"{}")).await.expect("stored");
        assert_eq!(list(&store, JOB, 200).await.expect("listed"), [young]);
        expire(&store, 200).await.expect("expired");
        assert_eq!(paths(&store).await, [young.path(), foreign]);
    }
}
