//! Plays the coordinator of one sink slot whose publishers, brokers and network fail: the tests that the sink
//! is exactly once. Rows are numbered by key. At the end a reader of committed records must see the numbers
//! of each key one after the other, none missing and none twice.
//!
//! The publishers are the real ones. As in the engine, an order that is not answered in time is given again
//! while its publisher may still be at work, sometimes by a new attempt, which fences the slot first.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::timeout;
use weir_connector_api::{
    CommitContext, CommitControl, Committable, CommittedCut, MemoryBudget, OperatorError, OutputPiece,
    SinkCommitter, SystemClock, WriteAheadLog, checked,
};
use weir_core::random::SplitMix64;
use weir_core::{
    AttemptNumber, CheckpointId, Clock, FencingToken, Incarnation, JobId, Random, RetryHint, SubtaskIndex,
    Value,
};
use weir_testkit::kafka_proxy::REPEATED;
use weir_testkit::{KafkaBroker, MemoryLog};

use crate::publish::{KafkaCommitter, description};
use crate::records::{self, OutputRecord, partition_of};
use crate::sink_settings::SinkSettings;

pub(super) const PARTITIONS: i32 = 3;
const KEYS: u64 = 6;
/// Checkpoints without output in a row.
const IDLE_CUTS: usize = 6;
/// How long the coordinator waits for the first answer at least, and then twice as long each time. A new
/// producer ends the transaction of the one before within half a second.
const PATIENCE: Duration = Duration::from_millis(800);
/// Times as long as the last order has taken: a busy machine is not a broken one.
const PATIENCE_FACTOR: u32 = 5;
/// Longest wait for a publisher that nothing hinders.
const UNHINDERED_MAX: Duration = Duration::from_secs(15);
/// Pause between two looks at the topic.
const PAUSE: Duration = Duration::from_millis(200);
/// How often an order is given at least, and for how long: a broker that was killed must come back.
const TRIES_MIN: u32 = 12;
const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// How often the end is looked at: a transaction that nobody ends hides what comes after it for a while.
const LOOKS_MAX: u32 = 200;

/// What is said when an order is given up.
pub(super) const UNANSWERED: &str = "orders have failed";

/// A committed cut and its output.
pub(super) type Cut = (CommittedCut, Vec<Committable>);

/// Where a job starts from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Savepoint {
    /// The end of the old job, whose output is not published yet.
    Last,
    /// An older one, so that the new job gives checkpoint ids that the old one has given.
    Older,
}

/// What a frozen publisher finds when it wakes up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waking {
    /// A network that loses nothing, and all the time that it needs: only the fence is in its way.
    Unhindered,
    /// The same, and a successor that has frozen in its turn, after its first step.
    BesideSuccessor,
    /// The faults of the proxy, and the publishers of the next cut.
    AmongOthers,
}

/// One job after the other, each from a savepoint of the one before, with one sink slot.
pub(super) struct Publishing<'b> {
    broker: &'b KafkaBroker,
    topic: String,
    pub(super) settings: SinkSettings,
    /// Draws what the jobs do.
    random: SplitMix64,
    /// Draws what happens to orders. How many there are depends on the machine.
    luck: SplitMix64,
    /// Jobs go on with the incarnation of the one before.
    keeps_incarnation: bool,
    last_committer: Arc<parking_lot::Mutex<Option<KafkaCommitter>>>,
    job: u64,
    attempt: u32,
    checkpoint: u64,
    /// Output that was prepared and is in no completed checkpoint yet.
    waiting: Vec<Committable>,
    /// The cut that was published last, and its output.
    before: Option<Cut>,
    /// Known to be published.
    pub(super) published: CheckpointId,
    /// The next number of each key.
    next: BTreeMap<String, u64>,
    /// Counts the reads of output: each is some milliseconds before a commit.
    reads: watch::Sender<u64>,
    /// After so many cuts the topic is read.
    pub(super) cuts_per_look: usize,
    /// How long an order takes.
    usual: Duration,
}

/// Output that tells when it is read.
#[derive(Debug)]
struct Noticed {
    piece: Arc<dyn OutputPiece>,
    reads: watch::Sender<u64>,
}

#[async_trait]
impl OutputPiece for Noticed {
    async fn read(&self) -> Result<Bytes, OperatorError> {
        self.reads.send_modify(|reads| *reads += 1);
        self.piece.read().await
    }
}

/// Output whose reader stands still until it is woken.
#[derive(Debug)]
struct Freezing {
    piece: Arc<dyn OutputPiece>,
    is_frozen: watch::Sender<bool>,
}

#[async_trait]
impl OutputPiece for Freezing {
    async fn read(&self) -> Result<Bytes, OperatorError> {
        self.is_frozen.send_replace(true);
        self.is_frozen.closed().await;
        self.piece.read().await
    }
}

/// The same output, whose reader freezes until the receiver is dropped. That tells when it has frozen.
fn freezing(output: &[Committable]) -> (Vec<Committable>, watch::Receiver<bool>) {
    let (is_frozen, sleeper) = watch::channel(false);
    let mut output = output.to_vec();
    for piece in output.iter_mut().flat_map(|committable| &mut committable.pieces) {
        *piece = Arc::new(Freezing { piece: Arc::clone(piece), is_frozen: is_frozen.clone() });
    }
    (output, sleeper)
}

/// Lets a publisher make its first call to the brokers, and no other. Returns whether it has ended.
async fn first_step(publisher: &mut (impl Future + Unpin)) -> bool {
    let mut is_begun = false;
    poll_fn(|context| match std::mem::replace(&mut is_begun, true) {
        true => Poll::Ready(false),
        false => std::pin::pin!(&mut *publisher).poll(context).map(|_| true),
    })
    .await
}

impl<'b> Publishing<'b> {
    /// A job whose clients have the topic's name, and give up after `timeout`.
    pub(super) async fn start(broker: &'b KafkaBroker, topic: &str, seed: u64, timeout: Duration) -> Self {
        broker.create_topic(topic, PARTITIONS).await;
        let properties = Value::from([
            ("client.id", topic.into()),
            ("socket.timeout.ms", "3000".into()),
            ("transaction.timeout.ms", "10000".into()),
        ]);
        let settings = super::tests::settings(broker, topic, &[("properties", properties)]);
        let settings = checked(&settings, SinkSettings::read).expect("the settings are right");
        Publishing {
            broker,
            topic: topic.to_owned(),
            settings: SinkSettings { timeout, ..settings },
            random: SplitMix64::new(seed),
            luck: SplitMix64::new(!seed),
            keeps_incarnation: false,
            last_committer: Arc::default(),
            job: 1,
            attempt: 1,
            checkpoint: 0,
            waiting: Vec::new(),
            before: None,
            published: CheckpointId(0),
            next: BTreeMap::new(),
            reads: watch::Sender::default(),
            cuts_per_look: 10,
            usual: Duration::ZERO,
        }
    }

    /// Plants the mistake that is the coordinator's.
    pub(super) fn keep_incarnation(&mut self) {
        self.keeps_incarnation = true;
    }

    /// Counts the reads of output.
    pub(super) fn reads(&self) -> watch::Receiver<u64> {
        self.reads.subscribe()
    }

    /// An attempt begins.
    pub(super) async fn fence(&mut self) -> Result<(), String> {
        self.order(None).await
    }

    /// Publishes this many cuts. **Errors**: what a reader sees instead, or why a job cannot go on.
    pub(super) async fn play(&mut self, cuts: usize) -> Result<(), String> {
        for cut in 1..=cuts {
            // Left to chance alone, these did not come for forty cuts.
            match (cut % 6, self.random.below(8)) {
                (1, _) => {
                    self.publish_beside_frozen(Waking::Unhindered).await?;
                    self.publish_beside_frozen(Waking::BesideSuccessor).await?;
                    self.publish_with_late_commit().await?;
                }
                (3, _) => self.publish_beside_frozen(Waking::AmongOthers).await?,
                (5, _) => self.publish_idle_cuts().await?,
                (4, _) => self.start_from_savepoint(Savepoint::Older).await?,
                (_, 0 | 1) => self.start_from_savepoint(Savepoint::Last).await?,
                _ => self.publish_cut().await?,
            }
            if cut % self.cuts_per_look == 0 {
                self.is_complete().map_err(|difference| format!("after {cut} cuts: {difference}"))?;
            }
        }
        Ok(())
    }

    /// Ends what is in doubt, and looks until nothing is hidden any more.
    pub(super) async fn end(&mut self) -> Result<(), String> {
        self.fence().await?;
        for _ in 0..LOOKS_MAX {
            if self.is_complete()? {
                return Ok(());
            }
            SystemClock::default().sleep(PAUSE).await;
        }
        Err("numbers are missing".to_owned())
    }

    /// Commits a checkpoint and publishes its output. Sometimes checkpoints before it have failed, or the
    /// tasks did not know yet that the cut before was published: then it has their output too.
    pub(super) async fn publish_cut(&mut self) -> Result<(), String> {
        for _ in 0..1 + self.random.below(3) {
            self.prepare().await;
        }
        let (cut, mut output) = self.complete();
        let before = self.before.take().filter(|(cut, _)| cut.attempt == self.token());
        if let Some((_, before)) = before.filter(|_| self.random.below(3) == 0) {
            output.splice(0..0, before);
        }
        self.order(Some((cut, output.clone()))).await?;
        (self.published, self.before) = (cut.checkpoint, Some((cut, output)));
        Ok(())
    }

    /// Checkpoints without output, whose marker one producer renews, and then one with output.
    async fn publish_idle_cuts(&mut self) -> Result<(), String> {
        for _ in 0..IDLE_CUTS {
            self.prepare_rows(&[]).await;
            let (cut, output) = self.complete();
            self.order(Some((cut, output.clone()))).await?;
            (self.published, self.before) = (cut.checkpoint, Some((cut, output)));
        }
        self.publish_cut().await
    }

    /// A publisher freezes after it has read the marker, and wakes up when another has published its cut. A
    /// request that the proxy holds does that too, but only if its client has not given up by then.
    async fn publish_beside_frozen(&mut self, waking: Waking) -> Result<(), String> {
        while self.waiting.is_empty() {
            self.prepare().await;
        }
        let (cut, output) = self.complete();
        let (freezing, mut sleeper) = freezing(&output);
        let mut settings = self.settings.clone();
        let mut patience = self.patience();
        if waking != Waking::AmongOthers {
            // The proxy leaves clients without a name alone.
            settings.connection.properties.remove("client.id");
            patience = UNHINDERED_MAX;
        }
        let frozen = tokio::spawn(self.publisher_with(settings.clone(), Some((cut, freezing))));
        // It may fail before.
        let _ = timeout(patience, sleeper.wait_for(|is_frozen| *is_frozen)).await;
        // Whatever these publishers say, the topic tells what they have done.
        if waking == Waking::BesideSuccessor {
            let mut successor = Box::pin(self.publisher_with(settings, Some((cut, output.clone()))));
            let has_ended = first_step(&mut successor).await;
            drop(sleeper);
            let _ = timeout(patience, frozen).await;
            if !has_ended {
                let _ = timeout(patience, successor).await;
            }
            self.order(Some((cut, output.clone()))).await?;
        } else {
            self.order(Some((cut, output.clone()))).await?;
            drop(sleeper);
            if waking == Waking::Unhindered {
                let _ = timeout(patience, frozen).await;
            }
        }
        (self.published, self.before) = (cut.checkpoint, Some((cut, output)));
        Ok(())
    }

    /// Two checkpoints are published in one go, and the request to commit the first arrives once more when
    /// the records of the second are there, and their marker is not.
    async fn publish_with_late_commit(&mut self) -> Result<(), String> {
        while self.waiting.len() < 2 {
            self.prepare().await;
        }
        let cut = self.complete();
        let mut settings = self.settings.clone();
        settings.connection.properties.insert("client.id".to_owned(), format!("{}{REPEATED}", self.topic));
        // Whatever it says, the topic tells what it has done.
        let _ = timeout(UNHINDERED_MAX, tokio::spawn(self.publisher_with(settings, Some(cut.clone())))).await;
        self.order(Some(cut.clone())).await?;
        (self.published, self.before) = (cut.0.checkpoint, Some(cut));
        Ok(())
    }

    /// A user starts another job from a savepoint while publishers of the old job may be at work.
    async fn start_from_savepoint(&mut self, savepoint: Savepoint) -> Result<(), String> {
        let (mut cut, mut output) = (self.cut(), Vec::new());
        if savepoint == Savepoint::Last {
            for _ in 0..1 + self.random.below(3) {
                self.prepare().await;
            }
            (cut, output) = self.complete();
            if self.random.below(2) == 0 {
                tokio::spawn(self.publisher(Some((cut, output.clone()))));
            }
        } else {
            self.checkpoint = 1 + self.random.below(self.checkpoint.max(1));
            cut.checkpoint = CheckpointId(self.checkpoint);
        }
        self.next_job();
        self.fence().await?;
        self.order(Some((cut, output))).await?;
        self.published = cut.checkpoint;
        Ok(())
    }

    /// A job starts from a savepoint. While it publishes the output of that, a fence that was given up reads
    /// the marker, and writes it back afterwards.
    pub(super) async fn start_beside_late_fence(&mut self) -> Result<(), String> {
        while self.waiting.is_empty() {
            self.prepare().await;
        }
        let (cut, output) = self.complete();
        self.next_job();
        // `fence` stops waiting for a slow broker, and the abandoned call would shut out the publisher below.
        self.publisher(None).await.map_err(|error| error.to_string())?;
        let (freezing, mut sleeper) = freezing(&output);
        let publisher = tokio::spawn(self.publisher(Some((cut, freezing))));
        sleeper.wait_for(|is_frozen| *is_frozen).await.map_err(|_| "the output was not read")?;
        let mut late_fence = Box::pin(self.publisher(None));
        assert!(!first_step(&mut late_fence).await, "a fence takes more than one call");
        drop(sleeper);
        publisher.await.expect("no panic").map_err(|error| error.to_string())?;
        self.published = cut.checkpoint;
        // Whatever it says, the next cut tells what it has done.
        let _ = late_fence.await;
        Ok(())
    }

    /// Prepares the next numbers of some keys for a checkpoint.
    async fn prepare(&mut self) {
        let mut rows = Vec::new();
        for _ in 0..self.random.below(9) {
            let key = format!("k{}", self.random.below(KEYS));
            let next = self.next.entry(key.clone()).or_default();
            rows.push((key, next.to_string()));
            *next += 1;
        }
        let rows: Vec<(&str, &str)> =
            rows.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        // Two pieces, so that the output can be divided.
        let (first, second) = rows.split_at(rows.len().min(6));
        self.prepare_pieces(&[first, second]).await;
    }

    /// Prepares keys and values for a checkpoint.
    pub(super) async fn prepare_rows(&mut self, rows: &[(&str, &str)]) {
        self.prepare_pieces(&[rows]).await;
    }

    /// The same with a piece for each list.
    pub(super) async fn prepare_pieces(&mut self, lists: &[&[(&str, &str)]]) {
        self.checkpoint += 1;
        let mut pieces: Vec<Arc<dyn OutputPiece>> = Vec::new();
        for rows in lists.iter().filter(|rows| !rows.is_empty()) {
            let mut piece = Vec::new();
            for (key, value) in *rows {
                let (key, value) = (key.as_bytes(), value.as_bytes());
                let partition = partition_of(key, PARTITIONS);
                let (key, value) = (Some(key), Some(value));
                let record = OutputRecord { partition, time_ms: 0, key, value, headers: &[] };
                records::write(record, &mut piece);
            }
            let piece = MemoryLog.append(piece.into()).await.expect("it is memory");
            pieces.push(Arc::new(Noticed { piece, reads: self.reads.clone() }));
        }
        if !pieces.is_empty() {
            self.waiting.push(Committable {
                sink: "out".into(),
                subtask: SubtaskIndex(0),
                checkpoint: CheckpointId(self.checkpoint),
                sequence: 0,
                description: description(&self.topic),
                pieces,
            });
        }
    }

    /// Completes the last checkpoint: what is to be published of it.
    pub(super) fn complete(&mut self) -> Cut {
        (self.cut(), std::mem::take(&mut self.waiting))
    }

    /// The next job, from a savepoint of this one.
    pub(super) fn next_job(&mut self) {
        (self.job, self.attempt, self.published, self.before) = (self.job + 1, 1, CheckpointId(0), None);
    }

    /// The consumer group with the slot's marker.
    pub(super) fn group(&self) -> String {
        format!("weir-{}-out-0", self.incarnation())
    }

    fn token(&self) -> FencingToken {
        FencingToken { term: self.job, attempt: AttemptNumber(self.attempt) }
    }

    fn incarnation(&self) -> Incarnation {
        let name = self.topic.bytes().fold(0, |name, byte| name << 8 | u128::from(byte));
        Incarnation(name << 16 | if self.keeps_incarnation { 0 } else { u128::from(self.job) })
    }

    fn cut(&self) -> CommittedCut {
        let checkpoint = CheckpointId(self.checkpoint);
        CommittedCut { incarnation: self.incarnation(), attempt: self.token(), checkpoint }
    }

    /// A publisher of this attempt; without a cut it fences the slot.
    pub(super) fn publisher(
        &self,
        cut: Option<Cut>,
    ) -> impl Future<Output = Result<(), OperatorError>> + Send + 'static {
        self.publisher_with(self.settings.clone(), cut)
    }

    /// What a committer of this attempt gets.
    pub(super) fn context(&self) -> CommitContext {
        CommitContext {
            job: JobId(u128::from(self.job)),
            sink: "out".into(),
            settings: BTreeMap::new(),
            incarnation: self.incarnation(),
            token: self.token(),
            slot: Some(SubtaskIndex(0)),
            published: self.published,
            control: CommitControl::default(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(SystemClock::default()),
        }
    }

    fn publisher_with(
        &self,
        settings: SinkSettings,
        cut: Option<Cut>,
    ) -> impl Future<Output = Result<(), OperatorError>> + Send + 'static {
        let mut committer =
            KafkaCommitter { context: self.context(), settings, slot: SubtaskIndex(0), kept: None };
        let last = Arc::clone(&self.last_committer);
        async move {
            let Some((cut, output)) = cut else { return committer.fence().await };
            // Tests change settings within an attempt, so only the client is passed on.
            let owner = |of: &KafkaCommitter| (of.context.token, of.settings.connection.clone());
            let before = last.lock().take();
            committer.kept =
                before.filter(|before| owner(before) == owner(&committer)).and_then(|before| before.kept);
            committer.publish(&cut, output).await?;
            *last.lock() = Some(committer);
            Ok(())
        }
    }

    fn patience(&self) -> Duration {
        PATIENCE.max(self.usual * PATIENCE_FACTOR)
    }

    /// Gives an order until it is confirmed.
    async fn order(&mut self, cut: Option<Cut>) -> Result<(), String> {
        let (mut patience, mut said) = (self.patience(), String::new());
        let (begun, mut tries) = (SystemClock::default(), 0);
        while tries < TRIES_MIN || begun.monotonic() < OUTAGE_MAX {
            tries += 1;
            let (clock, publisher) = (SystemClock::default(), tokio::spawn(self.publisher(cut.clone())));
            match timeout(patience, publisher).await {
                // The worker is lost, and its publisher goes on.
                Err(_) => patience *= 2,
                // Now and then nobody hears of the success.
                Ok(Ok(Ok(()))) if self.luck.below(10) > 0 => {
                    self.usual = clock.monotonic();
                    return Ok(());
                }
                Ok(Ok(Ok(()))) => {}
                Ok(Ok(Err(error))) if error.retry == RetryHint::GiveUp => {
                    return Err(error.to_string());
                }
                Ok(Ok(Err(error))) => said = error.to_string(),
                Ok(Err(panic)) => return Err(panic.to_string()),
            }
            if cut.is_some() && self.luck.below(2) == 0 {
                self.attempt += 1;
                Box::pin(self.fence()).await?;
            }
        }
        Err(format!("{tries} {UNANSWERED}; the last error: {said}"))
    }

    /// Whether a reader sees everything that was published. **Errors**: the numbers of a key are not those
    /// from 0 on, one after the other.
    fn is_complete(&self) -> Result<bool, String> {
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (key, value) in self.broker.committed(&self.topic, PARTITIONS).into_values().flatten() {
            found.entry(key).or_default().push(value);
        }
        let mut is_complete = true;
        for (key, next) in &self.next {
            let numbers = found.remove(key).unwrap_or_default();
            let wrong = (0..).zip(&numbers).find(|(expected, number)| expected.to_string() != **number);
            if let Some((expected, number)) = wrong {
                return Err(format!("{key} goes on with {number} in place of {expected}"));
            }
            is_complete &= numbers.len() as u64 == *next;
        }
        Ok(is_complete)
    }
}
