//! Encodes and uploads the snapshots of tasks while the stream goes on. `agent` calls it and answers the
//! coordinator. A slow or failing store costs the checkpoint and never the task; the answer says why.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesOrdered, StreamExt};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use weir_checkpoint::layout;
use weir_checkpoint::state_object::{ALIGNMENT, SectionHeader};
use weir_checkpoint::{
    CheckpointError, CheckpointStore, Incarnation, SectionRef, StateObjectWriter, TaskState,
};
use weir_core::fail_point::{self, reached};
use weir_core::planted::{self, planted};
use weir_core::random::SplitMix64;
use weir_core::{Backoff, CheckpointId, Clock, FencingToken, JobId, Random};
use weir_graph::config::LetterOptions;
use weir_proto::v1;

use super::copies::{CopiedStore, LocalCopies, RestoredBytes};
use super::encode::of_store;
use super::letters::{LetterKeeper, LetterKeepers};
use super::lost_objects::{CHECK_INTERVAL, StoreListings};
use super::objects::{FullObject, StateObjects};
use super::pieces::{EncodedTask, encode_all, section_at};
use super::plan_hash::OperatorHashes;
use super::recent_output::RecentOutput;
use super::reuse::{CheckpointHistory, EncodedObject, StoredState, WrittenPieces};
use super::rollback::KeptState;
use super::stores::CheckpointStores;
use super::take::TaskSnapshot;
use super::throttle::{CpuShare, Throttle};
use super::unread::UnreadSections;
use crate::error::TaskError;

/// Trigger orders that are remembered for barriers that arrive later.
const ORDERS_REMEMBERED: usize = 16;

/// Objects that one task uploads at once, if it gets buffers for them.
const UPLOADS_MAX: usize = 4;

/// Pauses before write-ahead output is stored again, or state that is due is read again.
pub const STORE_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(30));

/// Smaller pieces of output are not worth the room that alignment takes. **Units**: bytes.
const ALIGNED_BYTES_MIN: usize = 512 << 10;

/// How late an object is stored by the planted mistake `manifest-before-last-object`.
const PLANTED_PAUSE: Duration = Duration::from_millis(500);

/// An order to take a checkpoint.
#[derive(Clone, Debug, Default)]
pub struct TriggerOrder {
    /// When it arrived, monotonic.
    pub arrived_at: Duration,
    /// Directory of a savepoint; empty for a checkpoint.
    pub savepoint_directory: String,
    /// The newest completed checkpoint; 0 for none.
    pub base: CheckpointId,
    /// A task that writes no more than this puts it into its answer. **Units**: bytes.
    pub inline_bytes_max: usize,
    /// Whether it first checks that the store still has the objects of its base.
    pub checks_objects: bool,
}

/// What the tasks of one attempt share for their checkpoints.
#[derive(Clone)]
pub struct Checkpointing {
    inner: Arc<Inner>,
    cancel: CancellationToken,
    cpu_share: Option<Arc<CpuShare>>,
    plans: Arc<OperatorHashes>,
    letters: Option<LetterKeepers>,
    /// Held while a checkpoint of the task is uploaded, so that the next one can build on it.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Cancelled when the task takes no further checkpoint.
    task_ended: CancellationToken,
}

struct Inner {
    job: JobId,
    token: FencingToken,
    incarnation: Incarnation,
    url: String,
    options: BTreeMap<String, String>,
    first_checkpoint: CheckpointId,
    stores: CheckpointStores,
    /// The job's own store, open for as long as the attempt lives.
    store: Arc<dyn CheckpointStore>,
    /// Copies on the worker's disk, when the job wants them and the store is remote.
    copies: Option<Arc<LocalCopies>>,
    /// Objects that each checkpoint of this attempt refers to.
    written: Arc<Mutex<BTreeMap<CheckpointId, BTreeSet<String>>>>,
    clock: Arc<dyn Clock>,
    random: Mutex<SplitMix64>,
    orders: watch::Sender<BTreeMap<CheckpointId, TriggerOrder>>,
    given_up: watch::Sender<CheckpointId>,
    /// When an order has last checked for lost objects, monotonic.
    checked_at: Mutex<Duration>,
    listings: tokio::sync::Mutex<StoreListings>,
}

/// The objects of one snapshot on their way to the store.
#[derive(Default)]
struct UploadProgress {
    /// Those of the checkpoint before. Each can stand for one new object with the same bytes.
    earlier: Vec<EncodedObject>,
    stored: Vec<EncodedObject>,
    /// Whether it has had to wait for the upload of an aborted checkpoint.
    is_delayed: bool,
}

impl UploadProgress {
    /// Whether it goes on after an abort. A delayed one would pass its delay on to the next checkpoint.
    fn is_worth_finishing(&self) -> bool {
        !self.stored.is_empty() && !self.is_delayed
    }

    /// Moves the sections of a new object to an earlier one with the same bytes, if there is one.
    fn refer_to_earlier(&mut self, sections: &mut [SectionRef]) -> bool {
        let new = &sections[0].object;
        let is_same = |earlier: &mut EncodedObject| {
            earlier.object.length == new.length && earlier.object.checksum == new.checksum
        };
        let Some(earlier) = self.earlier.extract_if(.., is_same).next() else { return false };
        sections.iter_mut().for_each(|section| section.object.clone_from(&earlier.object));
        self.stored.push(earlier);
        true
    }
}

/// One object of a snapshot that needs nothing more.
struct FinishedObject {
    sections: Vec<SectionRef>,
    new_bytes: usize,
    /// When it waited for the store, monotonic; empty if it did not.
    waited: Range<Duration>,
}

/// The part of a checkpoint that a task has written.
#[derive(Debug)]
pub struct WrittenSnapshot {
    /// The state for the manifest.
    pub state: TaskState,
    /// What it cost.
    pub stats: v1::CheckpointStats,
    /// The newest completed checkpoint when it was ordered.
    pub base: CheckpointId,
    /// What this worker can keep of it; `None` for a savepoint.
    pub kept: Option<Vec<KeptState>>,
}

impl Checkpointing {
    /// Reads the checkpoint setup of a deploy order.
    ///
    /// **Errors**: an invalid incarnation or store address.
    pub fn new(
        (job, token): (JobId, FencingToken),
        setup: &v1::CheckpointSetup,
        stores: CheckpointStores,
        clock: Arc<dyn Clock>,
        cancel: CancellationToken,
    ) -> Result<Self, TaskError> {
        let incarnation = setup.incarnation.parse::<Incarnation>().map_err(|error| {
            TaskError::internal(crate::error::DEPLOY_INVALID, format!("unreadable order to deploy: {error}"))
        })?;
        let options: BTreeMap<String, String> = setup.store_options.clone().into_iter().collect();
        let stores = stores.of_job(job);
        let store = stores.get(&setup.store, &options).map_err(|error| of_store(&error))?;
        let inner = Inner {
            job,
            token,
            incarnation,
            url: setup.store.clone(),
            options,
            copies: stores.copies(store.url()).filter(|_| setup.keeps_local_copies),
            first_checkpoint: CheckpointId(setup.first_checkpoint_id),
            written: Arc::default(),
            random: Mutex::new(stores.random()),
            stores,
            store,
            orders: watch::channel(BTreeMap::new()).0,
            given_up: watch::channel(CheckpointId(0)).0,
            checked_at: Mutex::new(clock.monotonic()),
            listings: tokio::sync::Mutex::default(),
            clock,
        };
        Ok(Checkpointing {
            inner: Arc::new(inner),
            cancel,
            cpu_share: None,
            plans: Arc::default(),
            letters: None,
            turn: Arc::default(),
            task_ended: CancellationToken::new(),
        })
    }

    /// The same, whose checkpoints are encoded with this share of a core.
    pub fn with_cpu_share(self, share: Option<CpuShare>) -> Self {
        Checkpointing { cpu_share: share.map(Arc::new), ..self }
    }

    /// The same for a job with these operators.
    pub fn with_plans(self, plans: OperatorHashes) -> Self {
        Checkpointing { plans: Arc::new(plans), ..self }
    }

    /// The hashes of the job's operators.
    pub fn plans(&self) -> Arc<OperatorHashes> {
        Arc::clone(&self.plans)
    }

    /// The same, whose store also keeps dead letters if the job wants that.
    pub fn with_letters(self, options: &LetterOptions, control: tokio::runtime::Handle) -> Self {
        let Inner { job, token, store, stores, clock, .. } = &*self.inner;
        let keepers = LetterKeepers::new(|class| {
            let stores = (Arc::clone(store), stores.clone());
            let job = (*job, options.clone());
            LetterKeeper::new(job, token.attempt, class, stores, Arc::clone(clock), control.clone())
        });
        Checkpointing { letters: options.are_kept.then_some(keepers), ..self }
    }

    /// Takes the dead letters that no sink does.
    pub fn letters(&self) -> Option<LetterKeepers> {
        self.letters.clone()
    }

    /// The same for one task, whose uploads end with `cancel` while those of other regions go on.
    pub fn of_task(&self, cancel: CancellationToken) -> Self {
        Checkpointing { cancel, turn: Arc::default(), task_ended: CancellationToken::new(), ..self.clone() }
    }

    /// Aborted checkpoints are uploaded for the task's next one only until this is dropped.
    pub fn while_task_runs(&self) -> DropGuard {
        self.task_ended.clone().drop_guard()
    }

    /// Other tasks of the attempt run on this worker already: neither removes the local copies of the other,
    /// and they have one share of the CPU.
    ///
    /// **Panics** if it was cloned before.
    pub fn share_with(&mut self, other: &Checkpointing) {
        let inner = Arc::get_mut(&mut self.inner).expect("no task has it yet");
        inner.written = Arc::clone(&other.inner.written);
        self.letters.clone_from(&other.letters);
        self.cpu_share.clone_from(&other.cpu_share);
    }

    /// A trigger order arrived: snapshots of this checkpoint may be uploaded.
    pub fn ordered(&self, checkpoint: CheckpointId, mut order: TriggerOrder) {
        if order.savepoint_directory.is_empty() {
            let mut checked_at = self.inner.checked_at.lock();
            order.checks_objects |= order.arrived_at >= *checked_at + CHECK_INTERVAL;
            if order.checks_objects {
                *checked_at = order.arrived_at;
            }
        }
        self.inner.orders.send_modify(|orders| {
            orders.insert(checkpoint, order);
            while orders.len() > ORDERS_REMEMBERED {
                orders.pop_first();
            }
        });
    }

    /// This checkpoint and older ones will not be completed: gives them up, and removes the local copies
    /// of this one. Copies were once kept until the next checkpoint completed, and grew with each failed
    /// checkpoint of an outage.
    pub fn abort(&self, checkpoint: CheckpointId) -> impl Future<Output = ()> + Send + use<> {
        self.inner.given_up.send_modify(|given_up| *given_up = checkpoint.max(*given_up));
        self.inner.written.lock().remove(&checkpoint);
        self.remove_copies()
    }

    /// The checkpoint is committed: removes the local copies that only older ones refer to.
    pub fn completed(&self, checkpoint: CheckpointId) -> impl Future<Output = ()> + Send + use<> {
        {
            let mut written = self.inner.written.lock();
            *written = written.split_off(&checkpoint);
        }
        self.remove_copies()
    }

    /// Removes the copies that no checkpoint in `written` refers to.
    fn remove_copies(&self) -> impl Future<Output = ()> + Send + use<> {
        let (copies, job) = (self.inner.copies.clone(), self.inner.job);
        let kept: BTreeSet<String> = self.inner.written.lock().values().flatten().cloned().collect();
        async move {
            if let Some(copies) = copies {
                // A run of a named job also has copies of the runs before it.
                let writers = kept.iter().filter_map(|path| path.split('/').next()?.parse().ok());
                for job in BTreeSet::<JobId>::from_iter(writers.chain([job])) {
                    copies.retain(job, &kept).await;
                }
            }
        }
    }

    /// The store of a checkpoint that a task restores. Local copies are read first. What is read is counted
    /// in `restored`.
    ///
    /// **Errors**: an invalid address.
    pub fn restore_store(
        &self,
        url: &str,
        restored: &Arc<RestoredBytes>,
    ) -> Result<Arc<dyn CheckpointStore>, TaskError> {
        let (store, copies) = (self.store(url)?, self.inner.copies.clone());
        Ok(Arc::new(CopiedStore::new(store, copies, Arc::clone(restored))))
    }

    /// Keeps the local copies of what a task has written or restores, until a newer checkpoint completes.
    pub fn keep_copies(&self, checkpoint: CheckpointId, state: &TaskState) {
        self.inner
            .written
            .lock()
            .entry(checkpoint)
            .or_default()
            .extend(state.object_paths().map(str::to_owned));
    }

    /// Whether its tasks restore objects of this job, or have written any.
    pub fn uses_copies_of(&self, job: JobId) -> bool {
        let prefix = layout::job_prefix(job);
        let written = self.inner.written.lock();
        let mut first_paths = written.values().filter_map(|paths| paths.range(prefix.clone()..).next());
        first_paths.any(|path| path.starts_with(&prefix))
    }

    /// Whether the checkpoints of this attempt can name the objects of a state in `store`. Those of a
    /// savepoint or of another job are deleted without regard to this one, unless they are inherited.
    pub fn can_name(&self, state: &TaskState, store: &dyn CheckpointStore, is_inherited: bool) -> bool {
        let own_prefix = layout::incarnation_prefix(self.inner.job, self.inner.incarnation);
        let is_own = state.object_paths().all(|path| path.starts_with(&own_prefix));
        store.url() == self.inner.store.url() && (is_inherited || is_own)
    }

    /// The store at an address; the job's own when the address is empty.
    ///
    /// **Errors**: an invalid address.
    pub fn store(&self, url: &str) -> Result<Arc<dyn CheckpointStore>, TaskError> {
        let url = if url.is_empty() { &self.inner.url } else { url };
        self.inner.stores.get(url, &self.inner.options).map_err(|error| of_store(&error))
    }

    /// Encodes and uploads the snapshot of one task; `None` when it is cancelled or the checkpoint is
    /// aborted meanwhile. `history` is the task's.
    ///
    /// An aborted checkpoint that has stored an object is uploaded to its end. Otherwise state that takes
    /// longer than one time-out would start from nothing each time.
    pub async fn write(
        &self,
        snapshot: TaskSnapshot,
        history: &Mutex<CheckpointHistory>,
    ) -> Option<Result<WrittenSnapshot, TaskError>> {
        let checkpoint = snapshot.checkpoint;
        let mut given_up = self.inner.given_up.subscribe();
        let progress = Mutex::<UploadProgress>::default();
        let is_given_up = async {
            let is_closed = given_up.wait_for(|given_up| *given_up >= checkpoint).await.is_err();
            if is_closed || progress.lock().is_worth_finishing() {
                self.task_ended.cancelled().await;
            }
        };
        let written = tokio::select! {
            biased;
            () = self.cancel.cancelled() => None,
            () = is_given_up => None,
            written = self.carry_out(snapshot, history, &progress) => Some(written),
        }?;
        if self.is_aborted(checkpoint) {
            if let Err(error) = written {
                tracing::warn!(%checkpoint, "the upload of an aborted checkpoint has failed: {error}");
            }
            return None;
        }
        Some(written.map(|mut written| {
            written.stats.lost_object_count = std::mem::take(&mut history.lock().lost_count);
            written
        }))
    }

    fn is_aborted(&self, checkpoint: CheckpointId) -> bool {
        *self.inner.given_up.borrow() >= checkpoint
    }

    async fn carry_out(
        &self,
        snapshot: TaskSnapshot,
        history: &Mutex<CheckpointHistory>,
        progress: &Mutex<UploadProgress>,
    ) -> Result<WrittenSnapshot, TaskError> {
        let inner = &self.inner;
        let checkpoint = snapshot.checkpoint;
        let order = self.order(checkpoint).await?;
        reached(fail_point::PREPARED).await;
        let mut snapshot = snapshot;
        let (mut channels, is_unaligned) = (Vec::new(), snapshot.in_flight.is_some());
        if let Some(in_flight) = snapshot.in_flight.take() {
            channels = in_flight.complete().await?;
            snapshot.alignment = inner.clock.monotonic().saturating_sub(snapshot.began_at);
        }
        let micros = |duration: Duration| duration.as_micros() as u64;
        let mut stats = v1::CheckpointStats {
            start_delay_us: micros(snapshot.began_at.saturating_sub(order.arrived_at)),
            alignment_us: micros(snapshot.alignment),
            freeze_us: micros(snapshot.freeze),
            is_unaligned,
            ..v1::CheckpointStats::default()
        };
        for output in snapshot.operators.iter_mut().flat_map(|operator| &mut operator.committables) {
            output.refer(&order.savepoint_directory).await?;
        }
        let unread = std::mem::take(&mut snapshot.unread);
        let is_savepoint = !order.savepoint_directory.is_empty();
        progress.lock().is_delayed = self.turn.try_lock().is_err();
        let turn = if is_savepoint { None } else { Some(self.turn.lock().await) };
        let known = self.reusable(checkpoint, &order, history).await;
        progress.lock().earlier = known.encoded;
        let began = inner.clock.monotonic();
        let (objects, full) = StateObjects::new(inner.stores.buffers().clone(), Handle::current());
        // Somebody waits for a savepoint.
        let (share, clock) = (self.cpu_share.clone().filter(|_| !is_savepoint), Arc::clone(&inner.clock));
        let plans = (!is_savepoint).then(|| self.plans());
        let encoding = weir_blocking::spawn(move || {
            let objects =
                objects.throttled(share.map(|share| Throttle::begin(share, clock, order.arrived_at)));
            encode_all(snapshot, channels, plans.as_deref(), &known.pieces, objects)
        });
        let uploaded = self.upload(full, &order, progress, &mut stats).await;
        let uploaded_at = inner.clock.monotonic();
        let encoded = encoding
            .await
            .map_err(|error| TaskError::internal("internal", format!("encoding broke: {error}")));
        // An upload that failed also stops the encoding, so its error comes first.
        let sections = uploaded?;
        let EncodedTask { operators, in_flight_bytes } = encoded??;
        stats.in_flight_bytes = in_flight_bytes;
        stats.write_us = micros(uploaded_at.saturating_sub(began)).saturating_sub(stats.upload_us);
        let (mut pieces, mut kept) = (WrittenPieces::new(), Vec::new());
        let operators = operators.into_iter().map(|own| own.finish(&sections, &mut pieces, &mut kept));
        let operators = operators.collect::<Result<_, _>>()?;
        let mut state = TaskState { operators };
        self.unread_for(&order, unread, &mut stats).await?.add_to(&mut state)?;
        stats.bytes = state.section_bytes();
        if !is_savepoint {
            let encoded = std::mem::take(&mut progress.lock().stored);
            history.lock().record(checkpoint, StoredState { pieces, encoded });
            if !self.is_aborted(checkpoint) {
                self.keep_copies(checkpoint, &state);
            }
        }
        drop(turn);
        reached(fail_point::UPLOADED).await;
        let kept = (!is_savepoint).then_some(kept);
        Ok(WrittenSnapshot { state, stats, base: order.base, kept })
    }

    /// What the checkpoint of this order need not write. A savepoint refers to no earlier objects.
    async fn reusable(
        &self,
        checkpoint: CheckpointId,
        order: &TriggerOrder,
        history: &Mutex<CheckpointHistory>,
    ) -> StoredState {
        let inner = &self.inner;
        if !order.savepoint_directory.is_empty() {
            return StoredState::default();
        }
        // A restore may not have read its pieces, so they count only once they are checked.
        let restored = history.lock().unchecked(order.base).map(StoredState::from);
        let objects_of = |stored: &StoredState| Vec::from_iter(stored.objects().cloned());
        let of_failed = history.lock().failed(order.base).map(objects_of);
        let of_base = history.lock().stored(order.base).filter(|_| order.checks_objects).map(objects_of);
        let store = inner.store.as_ref();
        let lost = match (of_failed, restored.as_ref().map(objects_of).or(of_base)) {
            // Nobody knows that these are needed, and they may be newer than the listing of another task.
            (Some(objects), _) => StoreListings::default().lost(store, checkpoint, objects).await,
            (None, Some(objects)) => {
                let lost = inner.listings.lock().await.lost(store, checkpoint, objects).await;
                if let Some(checked) = restored.filter(|_| lost.is_ok()) {
                    history.lock().record(order.base, checked);
                }
                lost
            }
            (None, None) => Ok(BTreeSet::new()),
        };
        match lost {
            Ok(lost) => history.lock().forget(&lost),
            Err(error) => tracing::warn!("cannot check that the store still has earlier state: {error}"),
        }
        let full_bytes = inner.stores.buffers().object_bytes() as u64;
        history.lock().reusable(order.base, full_bytes, order.arrived_at)
    }

    /// Unread sections as the checkpoint of this order can name them: a savepoint gets copies.
    async fn unread_for(
        &self,
        order: &TriggerOrder,
        unread: UnreadSections,
        stats: &mut v1::CheckpointStats,
    ) -> Result<UnreadSections, TaskError> {
        if order.savepoint_directory.is_empty() {
            return Ok(unread);
        }
        let (objects, full) = StateObjects::new(self.inner.stores.buffers().clone(), Handle::current());
        let progress = Mutex::default();
        let (uploaded, positions) =
            tokio::join!(self.upload(full, order, &progress, stats), unread.copy_to(objects));
        // An upload that failed also stops the copying, so its error comes first.
        let sections = uploaded?;
        let copies = positions?.into_iter().map(|position| section_at(&sections, position));
        Ok(unread.in_copies(copies.collect::<Result<_, _>>()?))
    }

    /// The order for a checkpoint. Waits for it: a barrier from another worker may arrive earlier.
    async fn order(&self, checkpoint: CheckpointId) -> Result<TriggerOrder, TaskError> {
        let mut orders = self.inner.orders.subscribe();
        let orders =
            orders.wait_for(|orders| orders.keys().next_back().is_some_and(|last| *last >= checkpoint)).await;
        let orders = orders.map_err(|_| TaskError::internal("internal", "the attempt is gone"))?;
        let missing =
            || TaskError::internal("internal", format!("checkpoint {checkpoint} was not ordered here"));
        orders.get(&checkpoint).cloned().ok_or_else(missing)
    }

    /// Uploads objects as they are filled, several at once. Returns the sections of each.
    async fn upload(
        &self,
        mut full: mpsc::Receiver<FullObject>,
        order: &TriggerOrder,
        progress: &Mutex<UploadProgress>,
        stats: &mut v1::CheckpointStats,
    ) -> Result<Vec<Vec<SectionRef>>, TaskError> {
        let store = self.store(&order.savepoint_directory)?;
        let mut uploads = FuturesOrdered::new();
        let mut uploaded = Vec::new();
        let mut waited_until = Duration::ZERO;
        loop {
            // The first goes alone: until one is stored, a time-out loses all that a slow link has carried.
            let is_first = uploaded.is_empty();
            let has_room = uploads.len() < if is_first { 1 } else { UPLOADS_MAX };
            let finished: Result<FinishedObject, TaskError> = tokio::select! {
                biased;
                Some(finished) = uploads.next() => finished,
                Some(object) = full.recv(), if has_room => {
                    uploads.push_back(self.finish_object(object, is_first, &store, order, progress));
                    continue;
                }
                else => break,
            };
            let FinishedObject { sections, new_bytes, waited } = finished?;
            stats.new_bytes += new_bytes as u64;
            stats.upload_us += waited.end.saturating_sub(waited.start.max(waited_until)).as_micros() as u64;
            waited_until = waited_until.max(waited.end);
            uploaded.push(sections);
        }
        Ok(uploaded)
    }

    /// Stores an object, unless it is small enough for the manifest or the store has its bytes.
    async fn finish_object(
        &self,
        object: FullObject,
        is_first: bool,
        store: &Arc<dyn CheckpointStore>,
        order: &TriggerOrder,
        progress: &Mutex<UploadProgress>,
    ) -> Result<FinishedObject, TaskError> {
        let path = self.path(&order.savepoint_directory);
        let (bytes, mut sections) = object.finish(&path);
        let new_bytes = bytes.len();
        // A small first object is the only one. A later one may end a large piece, which could not be reused.
        if is_first && new_bytes <= order.inline_bytes_max {
            sections.iter_mut().for_each(|section| section.make_inline(&bytes, &self.path("")));
            return Ok(FinishedObject { sections, new_bytes, waited: Range::default() });
        }
        if progress.lock().refer_to_earlier(&mut sections) {
            return Ok(FinishedObject { sections, new_bytes: 0, waited: Range::default() });
        }
        let began = self.inner.clock.monotonic();
        if planted(planted::MANIFEST_BEFORE_LAST_OBJECT) {
            let (store, pause) = (Arc::clone(store), self.inner.clock.sleep(PLANTED_PAUSE));
            tokio::spawn(async move {
                pause.await;
                store.create(&path, bytes).await
            });
            return Ok(FinishedObject { sections, new_bytes, waited: Range::default() });
        }
        let copied = bytes.clone();
        store.create(&path, bytes).await.map_err(|error: CheckpointError| of_store(&error))?;
        if order.savepoint_directory.is_empty() {
            let object = sections[0].object.clone();
            progress.lock().stored.push(EncodedObject { object, uploaded_at: began });
            if let Some(copies) = &self.inner.copies {
                copies.keep(&path, copied).await;
            }
        }
        Ok(FinishedObject { sections, new_bytes, waited: began..self.inner.clock.monotonic() })
    }

    /// Stores a piece of write-ahead output as an object of the job's checkpoints, or of a savepoint. Returns
    /// its section, and the payload of that. `copied` gets the payload before the upload, so that the caller
    /// can free the original.
    ///
    /// **Errors**: those of the store.
    pub(super) async fn store_output(
        &self,
        bytes: Bytes,
        savepoint_directory: &str,
        copied: impl FnOnce(Bytes),
    ) -> Result<(SectionRef, Bytes), CheckpointError> {
        let inner = &self.inner;
        let url = if savepoint_directory.is_empty() { &inner.url } else { savepoint_directory };
        let (store, path) = (inner.stores.get(url, &inner.options)?, self.path(savepoint_directory));
        let mut object = StateObjectWriter::new();
        // Aligned, it goes to a disk without a copy in the page cache. The second block is for the headers.
        if bytes.len() >= ALIGNED_BYTES_MIN {
            object.continue_in(Vec::with_capacity(bytes.len() + 2 * ALIGNMENT));
        }
        let header =
            SectionHeader { table: "output".to_owned(), rows: 0, first_key_group: 0, last_key_group: 0 };
        let index = object.append(header, &bytes)?;
        let (object, mut sections) = object.finish(&path);
        let payload = object.slice(object.len() - bytes.len()..);
        drop(bytes);
        copied(payload.clone());
        store.create(&path, object).await?;
        Ok((sections.swap_remove(index), payload))
    }

    /// The worker's output in memory.
    pub(super) fn recent_output(&self) -> RecentOutput {
        self.inner.stores.recent_output()
    }

    /// The worker's clock.
    pub(super) fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.inner.clock)
    }

    /// Completes when the task is cancelled.
    pub(super) async fn cancelled(&self) {
        self.cancel.cancelled().await;
    }

    /// Waits before the next try to store output, after this many failures.
    pub(super) async fn back_off(&self, failures: u32) {
        let pause = STORE_BACKOFF.pause(failures, self.inner.random.lock().unit());
        self.inner.clock.sleep(pause).await;
    }

    /// No checkpoint of the attempt has a smaller id.
    pub fn first_checkpoint(&self) -> CheckpointId {
        self.inner.first_checkpoint
    }

    /// A path for a new object.
    fn path(&self, savepoint_directory: &str) -> String {
        let inner = &self.inner;
        let mut random = inner.random.lock();
        if savepoint_directory.is_empty() {
            layout::state_object(inner.job, inner.incarnation, inner.token, &mut *random)
        } else {
            layout::savepoint_object(&mut *random)
        }
    }
}
