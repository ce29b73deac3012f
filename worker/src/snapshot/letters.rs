//! Keeps the dead letters and late rows that nothing takes in the job's checkpoint store. The tasks of an
//! attempt on one worker share a keeper for each class of letters.
//!
//! Letters are stored within seconds, before a task answers a checkpoint, and before it reports its end. They
//! are no state: those that lead up to a failure stay, and a restart may write some again. A store that does
//! not take them fails a task only when needed letters have filled their bound.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use weir_checkpoint::layout::LetterSegment;
use weir_checkpoint::letters::LetterClass;
use weir_checkpoint::{CheckpointError, CheckpointStore, letters};
use weir_connector_api::BadRecord;
use weir_connector_api::dead_letter::Sender;
use weir_connector_api::json_rows::JsonRows;
use weir_core::error::report;
use weir_core::{AttemptNumber, Batch, CheckpointId, Clock, JobId, Random};
use weir_graph::config::LetterOptions;
use weir_graph::join::LATE_COLUMNS;
use weir_operators::row_texts;

use super::CheckpointStores;

const LATE_ROW: &str = "late-row";
/// A segment of this length takes no more letters.
const SEGMENT_BYTES: usize = 128 << 10;
/// A segment expires with its first letter, so it takes letters only for this part of their age.
const AGE_PARTS: u32 = 100;
/// Every segment has an expiry in its name. That of needed letters is never reached.
const NEEDED_AGE: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Of a longer record only the beginning is kept.
const RECORD_BYTES_MAX: usize = 256 << 10;
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// Letters that are encoded at a time.
const CHUNK_LETTERS: usize = 16;
/// The time in which a worker stores at most the job's bound.
const ALLOWANCE_PERIOD: Duration = Duration::from_secs(60);
/// How long a letter waits for others to be written with.
const WRITE_DELAY: Duration = Duration::from_secs(3);
/// Segments that are written at a time. After a flood, a checkpoint waits for more than a hundred.
const WRITES_MAX: usize = 8;
/// How long a checkpoint or the end of a task waits for the store.
pub const STORE_WAIT: Duration = Duration::from_secs(10);
/// The same for a task that has not finished, whose job may want to restart.
pub const RESTART_WAIT: Duration = Duration::from_secs(2);

/// The keepers of an attempt.
#[derive(Clone)]
pub struct LetterKeepers {
    /// Of [`LetterClass::Expendable`].
    pub expendable: Arc<LetterKeeper>,
    /// Of [`LetterClass::Needed`].
    pub needed: Arc<LetterKeeper>,
    late: Arc<LetterKeeper>,
}

impl LetterKeepers {
    /// `keeper` makes that of a class.
    pub fn new(keeper: impl Fn(LetterClass) -> Arc<LetterKeeper>) -> Self {
        LetterKeepers {
            expendable: keeper(LetterClass::Expendable),
            needed: keeper(LetterClass::Needed),
            late: keeper(LetterClass::Late),
        }
    }

    fn all(&self) -> [&Arc<LetterKeeper>; 3] {
        [&self.expendable, &self.needed, &self.late]
    }

    /// Takes late rows. Beyond the allowance none is encoded, so a flood costs one lock per batch.
    pub fn keep_late(&self, sender: &Sender, next: CheckpointId, late: &Batch) {
        for start in (0..late.num_rows()).step_by(CHUNK_LETTERS) {
            if !self.late.has_allowance(&mut self.late.buffer.lock()) {
                return;
            }
            let chunk = late.slice(start, CHUNK_LETTERS.min(late.num_rows() - start));
            self.late.keep(sender, next, late_records(&chunk));
        }
    }

    /// Stores the letters so far, before a checkpoint passes their records.
    pub async fn flush(&self) {
        join_all(self.all().map(|keeper| keeper.flush())).await;
    }

    /// A task has ended, and its process may end next: stores the letters so far, and applies the bounds.
    pub async fn settle(&self, wait_max: Duration) {
        join_all(self.all().map(|keeper| keeper.settle(wait_max))).await;
    }
}

/// Keeps the letters of one class.
pub struct LetterKeeper {
    job: JobId,
    attempt: AttemptNumber,
    class: LetterClass,
    options: LetterOptions,
    store: Arc<dyn CheckpointStore>,
    stores: CheckpointStores,
    clock: Arc<dyn Clock>,
    control: Handle,
    buffer: Mutex<Buffer>,
    /// Held during a write.
    writing: tokio::sync::Mutex<()>,
    /// Set once the expired letters of all jobs were deleted: some clusters do not live long enough for that.
    expiry: tokio::sync::OnceCell<()>,
}

#[derive(Default)]
struct Buffer {
    /// By id: the newest segment, and those that are not stored in full.
    segments: BTreeMap<u64, Segment>,
    /// When the period of the allowance ends, monotonic.
    renewed_at: Duration,
    /// Bytes that were taken in this period, or that were waiting when it began. Needed letters have no
    /// periods: all count, also those of other workers that the last listing has shown.
    spent_bytes: u64,
    has_timer: bool,
}

struct Segment {
    expires_unix_ms: i64,
    closes_at: Duration,
    lines: Vec<u8>,
    stored_bytes: usize,
}

impl Buffer {
    fn waiting_bytes(&self) -> usize {
        self.segments.values().map(|segment| segment.lines.len() - segment.stored_bytes).sum()
    }
}

impl LetterKeeper {
    /// A keeper that writes to `store` on the `control` threads. `stores` draws its names.
    pub fn new(
        (job, mut options): (JobId, LetterOptions),
        attempt: AttemptNumber,
        class: LetterClass,
        (store, stores): (Arc<dyn CheckpointStore>, CheckpointStores),
        clock: Arc<dyn Clock>,
        control: Handle,
    ) -> Arc<Self> {
        if class == LetterClass::Needed {
            options.age_max = NEEDED_AGE;
        }
        let (buffer, writing, expiry) = Default::default();
        Arc::new(LetterKeeper {
            job,
            attempt,
            class,
            options,
            store,
            stores,
            clock,
            control,
            buffer,
            writing,
            expiry,
        })
    }

    /// Takes bad records, as far as the allowance goes, and returns whether it took all. It never waits for
    /// the store. Each letter names its attempt and the `next` checkpoint of its task: a later attempt or run
    /// that starts from an earlier checkpoint reads the record again.
    pub fn keep(self: &Arc<Self>, sender: &Sender, next: CheckpointId, mut bad: Vec<BadRecord>) -> bool {
        let (now, wall_us) = (self.clock.monotonic(), self.clock.wall_unix_us());
        let ending = format!(",\"attempt\":{},\"next_checkpoint\":{}}}\n", self.attempt.0, next.0);
        let mut buffer = self.buffer.lock();
        for chunk in bad.chunks_mut(CHUNK_LETTERS) {
            if !self.has_allowance(&mut buffer) {
                return false;
            }
            chunk.iter_mut().for_each(shorten);
            let (rows, mut lines) = (sender.letters(chunk, wall_us), Vec::new());
            JsonRows::new(rows.schema_ref()).write(&rows, &mut lines).expect("letters have plain columns");
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                let fields = line.strip_suffix(b"}\n").expect("a letter is an object on a line");
                let line = [fields, ending.as_bytes()].concat();
                buffer.spent_bytes += line.len() as u64;
                self.open_segment(&mut buffer, now, wall_us).lines.extend(line);
            }
            if !std::mem::replace(&mut buffer.has_timer, true) {
                self.control.spawn(write_later(Arc::downgrade(self), Arc::clone(&self.clock)));
            }
        }
        true
    }

    fn has_allowance(&self, buffer: &mut Buffer) -> bool {
        let now = self.clock.monotonic();
        if now >= buffer.renewed_at && self.class != LetterClass::Needed {
            buffer.spent_bytes = buffer.waiting_bytes() as u64;
            buffer.renewed_at = now + ALLOWANCE_PERIOD;
        }
        buffer.spent_bytes < self.options.bytes_max
    }

    fn open_segment<'b>(&self, buffer: &'b mut Buffer, now: Duration, wall_us: i64) -> &'b mut Segment {
        let id = match buffer.segments.last_key_value() {
            Some((id, last)) => id + u64::from(last.lines.len() >= SEGMENT_BYTES || now >= last.closes_at),
            None => self.class.first_id(self.stores.random().next_u64()),
        };
        buffer.segments.entry(id).or_insert_with(|| Segment {
            expires_unix_ms: wall_us / 1000 + self.options.age_max.as_millis() as i64,
            closes_at: now + self.options.age_max / AGE_PARTS,
            lines: Vec::new(),
            stored_bytes: 0,
        })
    }

    async fn flush(self: &Arc<Self>) {
        if self.buffer.lock().waiting_bytes() > 0 {
            let keeper = Arc::clone(self);
            self.wait_for(async move { keeper.write().await }, STORE_WAIT).await;
        }
    }

    async fn settle(self: &Arc<Self>, wait_max: Duration) {
        if !self.buffer.lock().segments.is_empty() {
            let keeper = Arc::clone(self);
            self.wait_for(async move { keeper.write_and_trim().await }, wait_max).await;
        }
    }

    /// The work goes on after `wait_max`.
    async fn wait_for(&self, work: impl Future<Output = ()> + Send + 'static, wait_max: Duration) {
        tokio::select! {
            biased;
            _ = self.control.spawn(work) => {}
            () = self.clock.sleep(wait_max) => {
                tracing::warn!(job = %self.job, "the checkpoint store is slow to take dead letters");
            }
        }
    }

    /// What fails stays in the buffer for the next write.
    async fn write(&self) {
        let _turn = self.writing.lock().await;
        let unstored = |(id, segment): (&u64, &Segment)| {
            let (expires_unix_ms, length) = (segment.expires_unix_ms, segment.lines.len());
            let name = LetterSegment { job: self.job, expires_unix_ms, id: *id, length: length as u64 };
            (segment.stored_bytes < length).then(|| (name, Bytes::copy_from_slice(&segment.lines)))
        };
        let waiting: Vec<_> = self.buffer.lock().segments.iter().filter_map(unstored).collect();
        let create = |(name, lines): (LetterSegment, Bytes)| async move {
            (name, self.store.create(&name.path(), lines).await)
        };
        let mut writes = futures::stream::iter(waiting).map(create).buffered(WRITES_MAX);
        while let Some((name, written)) = writes.next().await {
            if let Err(error) = written {
                return self.warn("dead letters could not be stored", &error);
            }
            let segments = &mut self.buffer.lock().segments;
            segments.entry(name.id).and_modify(|segment| segment.stored_bytes = name.length as usize);
            let newest = segments.keys().next_back().copied();
            segments.retain(|id, segment| Some(*id) == newest || segment.stored_bytes < segment.lines.len());
        }
    }

    async fn write_and_trim(&self) {
        self.write().await;
        let (store, now_unix_ms) = (self.store.as_ref(), self.clock.wall_unix_us() / 1000);
        let trimmed = letters::trim(store, self.job, self.class, self.options.bytes_max, now_unix_ms).await;
        if self.class == LetterClass::Needed
            && let Ok(stored_bytes) = &trimmed
        {
            let mut buffer = self.buffer.lock();
            buffer.spent_bytes = stored_bytes + buffer.waiting_bytes() as u64;
        }
        let expired = self.expiry.get_or_try_init(|| letters::expire(store, now_unix_ms)).await;
        if let Err(error) = trimmed.and(expired) {
            self.warn("old dead letters could not be deleted", &error);
        }
    }

    fn warn(&self, what: &str, error: &CheckpointError) {
        tracing::warn!(job = %self.job, cause = report(error), "{what}");
    }
}

/// Writes until nothing has come since the last round, or the attempt is gone.
async fn write_later(keeper: Weak<LetterKeeper>, clock: Arc<dyn Clock>) {
    let end = |buffer: &Buffer| buffer.segments.last_key_value().map(|(id, last)| (*id, last.lines.len()));
    loop {
        clock.sleep(WRITE_DELAY).await;
        let Some(keeper) = keeper.upgrade() else { return };
        let before = end(&keeper.buffer.lock());
        keeper.write_and_trim().await;
        let mut buffer = keeper.buffer.lock();
        buffer.has_timer = buffer.waiting_bytes() > 0 || end(&buffer) != before;
        if !buffer.has_timer {
            return;
        }
    }
}

/// A row with a column that has no text form is kept without its original.
fn late_records(late: &Batch) -> Vec<BadRecord> {
    // A join has the rows in the column of their side, and a replay needs them as they came.
    let mut sides = LATE_COLUMNS.iter().filter_map(|name| late.records.column_by_name(name)?.as_struct_opt());
    let side = sides.find(|side| side.null_count() == 0 && side.num_columns() > 0);
    let rows = side.map_or_else(|| late.records.clone(), RecordBatch::from);
    let texts = row_texts(&rows).unwrap_or_default();
    let record = |row: usize| {
        let reason = (LATE_ROW, "the row came after the watermark had passed it".to_owned());
        BadRecord::of_row(reason, texts.get(row).map(Vec::as_slice), late.source_record(row))
    };
    (0..late.num_rows()).map(record).collect()
}

fn shorten(record: &mut BadRecord) {
    record.message.truncate(record.message.floor_char_boundary(MESSAGE_BYTES_MAX));
    if let Some(original) = record.original.as_mut().filter(|original| original.len() > RECORD_BYTES_MAX) {
        *original = BadRecord::beginning_text(original.as_bytes(), original.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::{ArrayRef, StringArray, StructArray};
    use weir_checkpoint::MemoryCheckpoints;
    use weir_testkit::FakeClock;

    use super::*;
    use crate::seed::Seeds;

    const BYTES_MAX: u64 = 1 << 20;

    /// A keeper of a directory, or else of memory.
    fn keeper(class: LetterClass, directory: Option<&str>) -> (Arc<LetterKeeper>, FakeClock) {
        let fake = FakeClock::default();
        let clock: Arc<dyn Clock> = Arc::new(fake.clone());
        let stores =
            CheckpointStores::of_process(Arc::clone(&clock), Seeds::new(Some(1), Arc::clone(&clock)));
        let store: Arc<dyn CheckpointStore> = match directory {
            Some(directory) => stores.get(directory, &BTreeMap::new()).expect("a directory"),
            None => Arc::new(MemoryCheckpoints::with_clock(Arc::clone(&clock))),
        };
        let options = LetterOptions { bytes_max: BYTES_MAX, ..LetterOptions::default() };
        let job = (JobId(1), options);
        (LetterKeeper::new(job, AttemptNumber(2), class, (store, stores), clock, Handle::current()), fake)
    }

    fn keep(keeper: &Arc<LetterKeeper>, original: &str, count: usize) -> bool {
        let record = BadRecord::of_row(("bad-record-json", "no".to_owned()), Some(original.as_bytes()), None);
        keeper.keep(&Sender::new("job", "in", []), CheckpointId(1), vec![record; count])
    }

    /// All objects of the store.
    async fn stored(keeper: &LetterKeeper) -> Vec<String> {
        let mut texts = Vec::new();
        for object in keeper.store.list("").await.expect("listed") {
            let bytes = keeper.store.get_small(&object.path).await.expect("read");
            texts.push(String::from_utf8(bytes.to_vec()).expect("text"));
        }
        texts
    }

    #[tokio::test]
    async fn trickle_fills_one_object_without_any_checkpoint() {
        let (keeper, clock) = keeper(LetterClass::Expendable, None);
        for count in 1..=5 {
            keep(&keeper, "one\nrecord", 1);
            while keeper.buffer.lock().has_timer {
                clock.advance(WRITE_DELAY);
                tokio::task::yield_now().await;
            }
            assert_eq!(Vec::from_iter(stored(&keeper).await.iter().map(|of| of.lines().count())), [count]);
        }
    }

    #[tokio::test]
    async fn flood_stays_within_the_bound_and_later_letters_displace_it() {
        let (keeper, clock) = keeper(LetterClass::Expendable, None);
        keep(&keeper, &"flood".repeat(200), 5000);
        assert!(keeper.buffer.lock().waiting_bytes() < BYTES_MAX as usize + SEGMENT_BYTES);
        keeper.flush().await;
        clock.advance(ALLOWANCE_PERIOD);
        keep(&keeper, &"x".repeat(2 << 20), 3);
        keeper.settle(STORE_WAIT).await;
        let all = stored(&keeper).await.concat();
        assert!((BYTES_MAX * 3 / 4..=BYTES_MAX).contains(&(all.len() as u64)), "{}", all.len());
        assert_eq!(all.matches("x ... (2097152 bytes in all)").count(), 3);
        assert_eq!(keeper.buffer.lock().segments.len(), 1, "stored segments leave the memory");
    }

    #[tokio::test]
    async fn needed_letters_neither_expire_nor_make_room_for_more() {
        let (keeper, clock) = keeper(LetterClass::Needed, None);
        assert!(keep(&keeper, "first", 1));
        keeper.flush().await;
        clock.advance(2 * LetterOptions::default().age_max);
        assert!(!keep(&keeper, &"flood".repeat(200), 5000));
        keeper.settle(STORE_WAIT).await;
        clock.advance(ALLOWANCE_PERIOD);
        assert!(!keep(&keeper, "last", 1));
        assert_eq!(stored(&keeper).await.concat().matches("first").count(), 1);
    }

    #[tokio::test]
    async fn flood_of_late_rows_is_bounded_and_displaces_no_bad_record() {
        let (first, clock) = keeper(LetterClass::Expendable, None);
        let keepers = LetterKeepers::new(|class| {
            let stores = (Arc::clone(&first.store), first.stores.clone());
            let job = (first.job, first.options.clone());
            LetterKeeper::new(job, first.attempt, class, stores, Arc::clone(&first.clock), Handle::current())
        });
        keep(&keepers.expendable, "broken", 1);
        for text in ["older", "newer"] {
            let texts: ArrayRef = Arc::new(StringArray::from(vec![text.repeat(200); 5000]));
            let rows = RecordBatch::try_from_iter([("text", texts)]).expect("rows");
            let side: ArrayRef = Arc::new(StructArray::from(rows));
            let of_join = RecordBatch::try_from_iter([(LATE_COLUMNS[1], side)]).expect("rows");
            keepers.keep_late(&Sender::new("job", "join", []), CheckpointId(1), &Batch::new(of_join, 0));
            keepers.settle(STORE_WAIT).await;
            clock.advance(ALLOWANCE_PERIOD);
        }
        let all = stored(&first).await.concat();
        assert!(all.len() < BYTES_MAX as usize + 1000, "{}", all.len());
        for part in [
            "broken",
            r#""attempt":2,"next_checkpoint":1}"#,
            r#""code":"late-row""#,
            r#""original":"{\"text\":\"newer"#,
        ] {
            assert!(all.contains(part), "{part}");
        }
    }

    #[tokio::test]
    async fn letters_wait_for_a_store_that_refuses_them() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keeper, _) = keeper(LetterClass::Expendable, directory.path().to_str());
        let obstacle = directory.path().join("dead-letters");
        std::fs::write(&obstacle, "").expect("written");
        keep(&keeper, "first", 1);
        keeper.flush().await;
        std::fs::remove_file(obstacle).expect("removed");
        keeper.flush().await;
        assert_eq!(stored(&keeper).await.concat().matches("first").count(), 1);
    }
}
