//! The contract tests of sinks. Whatever fails, each row is in the output exactly once, nothing is visible
//! before it is published, and nothing hidden is left at the end. [`SinkHarness`] plays the coordinator and
//! the source of one sink: it takes checkpoints, crashes, restores, replays and publishes as a script says.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use proptest::prelude::*;
use weir_connector_api::committers::Committers;
use weir_connector_api::division::{Division, Share, Shares};
use weir_connector_api::sink::Lull;
use weir_connector_api::target::TARGET_TABLE;
use weir_connector_api::{
    CommitContext, CommitControl, Committable, CommittedCut, Gauges, MemoryBudget, PinnedOutput,
    PreparedItem, PreparedOutput, Result, SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkLeftovers,
    SinkReport, SinkState, SinkWriter,
};
use weir_core::{
    AttemptNumber, Batch, CheckpointId, FencingToken, Incarnation, JobId, KeyGroup, KeyGroupRange,
    SubtaskIndex,
};

use crate::TestSink;
use crate::source_contract::SettingsMap;
use crate::{FakeClock, MemoryLog};

/// Key groups of all scripts.
pub(crate) const KEY_GROUPS: u32 = 128;

/// One step of a script.
#[derive(Clone, Debug)]
pub enum SinkStep {
    /// A subtask writes rows.
    Write { subtask: usize, rows: usize },
    /// A checkpoint. It may fail after all subtasks have prepared it.
    Checkpoint { completes: bool },
    /// Time passes.
    Wait,
    /// Publishes the oldest completed cut that is not published; with `twice`, first only some of its output.
    Publish { twice: bool },
    /// Publishes the same cut, but the order is cancelled before the committer starts.
    CancelledPublish,
    /// Publishes a cut again.
    Republish { which: usize },
    /// The attempt ends, after some subtasks have prepared a cut that is never completed.
    Crash { prepared: usize, at_end: bool, how: AttemptEnd, parallelism: usize },
    /// A subtask of an attempt that was given up is still running.
    Zombie { which: usize, prepares: bool },
}

/// How an attempt ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AttemptEnd {
    /// Its process is killed.
    Killed,
    /// It is cancelled, and its prepared output is discarded.
    Cancelled,
    /// The coordinator loses it, and it runs on for a while.
    GivenUp,
}

/// Scripts of up to `steps` steps.
pub fn script(steps: usize) -> impl Strategy<Value = Vec<SinkStep>> {
    let death = prop_oneof![Just(AttemptEnd::Killed), Just(AttemptEnd::Cancelled), Just(AttemptEnd::GivenUp)];
    let step = prop_oneof![
        8 => (0usize..3, 1usize..9).prop_map(|(subtask, rows)| SinkStep::Write { subtask, rows }),
        4 => any::<bool>().prop_map(|completes| SinkStep::Checkpoint { completes }),
        1 => Just(SinkStep::Wait),
        3 => any::<bool>().prop_map(|twice| SinkStep::Publish { twice }),
        1 => any::<usize>().prop_map(|which| SinkStep::Republish { which }),
        1 => Just(SinkStep::CancelledPublish),
        2 => (0usize..3, any::<bool>(), death, 1usize..4).prop_map(|(prepared, at_end, how, parallelism)| {
            SinkStep::Crash { prepared, at_end, how, parallelism }
        }),
        1 => (any::<usize>(), any::<bool>())
            .prop_map(|(which, prepares)| SinkStep::Zombie { which, prepares }),
    ];
    proptest::collection::vec(step, 0..steps)
}

/// The columns of all scripts: a key that repeats, and the number of the row.
pub fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("k", DataType::Int64, false),
        Field::new("n", DataType::Int64, false),
    ]))
}

/// The key of a row.
pub fn key_of(row: i64) -> i64 {
    row % 5
}

/// The subtask that gets the key of this row.
fn owner(row: i64, parallelism: usize) -> usize {
    let mut hashes = Vec::new();
    let keys: ArrayRef = Arc::new(Int64Array::from(vec![key_of(row)]));
    weir_core::key_hash::hash_columns(&[keys], &mut hashes).expect("numbers are keys");
    KeyGroup::of(hashes[0], KEY_GROUPS).subtask(parallelism as u32, KEY_GROUPS) as usize
}

pub fn batch(rows: &[i64]) -> Batch {
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| key_of(*row))));
    let columns = vec![keys, Arc::new(Int64Array::from(rows.to_vec()))];
    Batch::new(RecordBatch::try_new(schema(), columns).expect("fits"), 0)
}

/// What each subtask restores of these states, as in a job. Keyed tables are not cut.
pub fn divided(
    divide: impl FnOnce(&Division<'_>) -> Option<Shares>,
    states: &[SinkState],
    parallelism: u32,
) -> Vec<Vec<SinkState>> {
    let division = Some(Division::new(states, parallelism, KEY_GROUPS));
    let division = division.filter(|_| parallelism > 1 && !states.is_empty());
    let Some(shares) = division.and_then(|division| divide(&division)) else {
        return vec![states.to_vec(); parallelism as usize];
    };
    let has_target = |state: &&SinkState| state.tables.iter().any(|table| table.name == TARGET_TABLE);
    let first_target = states.iter().find(has_target).map(|state| state.subtask);
    let part = |shares: &[Share], state: &SinkState| {
        let share = shares.iter().find(|share| share.subtask == state.subtask);
        let mut tables = state.tables.clone();
        tables.retain(|table| {
            table.scope == weir_connector_api::StateScope::Keyed
                || share.is_some_and(|share| share.has_tables)
                || (table.name == TARGET_TABLE && first_target == Some(state.subtask))
        });
        let values = share.map(|share| share.values.clone()).unwrap_or_default();
        (share.is_some() || !tables.is_empty()).then_some(SinkState { values, tables, ..*state })
    };
    shares.iter().map(|shares| states.iter().filter_map(|state| part(shares, state)).collect()).collect()
}

/// The context of a sink with one subtask and no restored state.
pub fn context(settings: &SettingsMap, attempt: u32) -> SinkContext {
    SinkContext {
        job: JobId(0xdb),
        job_name: "job".to_owned(),
        uid: "out".into(),
        settings: settings.clone(),
        subtask: SubtaskIndex(0),
        parallelism: 1,
        key_group_count: KEY_GROUPS,
        key_groups: KeyGroupRange::of_subtask(0, 1, KEY_GROUPS),
        input: schema(),
        token: FencingToken { term: 1, attempt: AttemptNumber(attempt) },
        restarted_within: None,
        restored: Vec::new(),
        log: Arc::new(MemoryLog),
        memory: MemoryBudget::unlimited(),
        clock: Arc::new(FakeClock::default()),
        gauges: Gauges::default(),
    }
}

pub(crate) fn token(attempt: u32) -> FencingToken {
    FencingToken { term: 1, attempt: AttemptNumber(attempt) }
}

/// What the engine makes of the output that a subtask has prepared.
pub(crate) fn committables(
    subtask: SubtaskIndex,
    checkpoint: CheckpointId,
    items: Vec<PreparedItem>,
) -> Vec<Committable> {
    let committable = |(sequence, PreparedItem { description, pieces })| Committable {
        sink: "out".into(),
        subtask,
        checkpoint,
        sequence,
        description,
        pieces,
    };
    (0..).zip(items).map(committable).collect()
}

/// A savepoint of a sink.
pub struct SinkSavepoint {
    pub pin: PinnedOutput,
    cut: CommittedCut,
    pub states: Vec<SinkState>,
    /// All rows before the savepoint.
    pub rows: Vec<i64>,
}

/// Output of a completed cut.
#[derive(Clone)]
struct CompletedCut {
    cut: CommittedCut,
    output: Vec<Committable>,
    /// How many rows are covered up to it.
    rows: usize,
}

/// A sink that runs a script.
pub struct SinkHarness<'a> {
    factory: &'a dyn SinkFactory,
    settings: SettingsMap,
    pub job: JobId,
    /// Most subtasks of the sink.
    parallelism_max: usize,
    /// Whether rows go to subtasks by their key.
    is_keyed: bool,
    clock: FakeClock,
    /// The memory of all writers.
    pub memory: Arc<MemoryBudget>,
    attempt: u32,
    checkpoint: u64,
    writers: Vec<Box<dyn SinkWriter>>,
    zombies: Vec<Box<dyn SinkWriter>>,
    committers: Committers,
    /// Rows since the last completed cut. A restored source reads them again.
    uncovered: Vec<i64>,
    /// Rows of completed cuts.
    pub covered: Vec<i64>,
    states: Vec<SinkState>,
    /// Output that this attempt prepared and that is in no completed cut.
    unconfirmed: Vec<Committable>,
    completed: VecDeque<CompletedCut>,
    published: Vec<CompletedCut>,
    /// How many covered rows are published.
    pub published_rows: usize,
}

impl<'a> SinkHarness<'a> {
    /// Opens all subtasks of a sink.
    pub async fn open(
        factory: &'a dyn SinkFactory,
        settings: SettingsMap,
        parallelism: usize,
    ) -> SinkHarness<'a> {
        let mut harness = SinkHarness::new(factory, settings);
        harness.start(parallelism).await;
        harness
    }

    /// The sink of another job that starts from a savepoint: publishes the savepoint's output, then opens.
    pub async fn begin_with(
        factory: &'a dyn SinkFactory,
        settings: SettingsMap,
        savepoint: (&SinkSavepoint, u128),
    ) -> SinkHarness<'a> {
        let begun = SinkHarness::try_begin_with(factory, settings, savepoint).await;
        begun.expect("what the savepoint holds is there")
    }

    /// As [`SinkHarness::begin_with`], with a savepoint whose output may be lost.
    pub async fn try_begin_with(
        factory: &'a dyn SinkFactory,
        settings: SettingsMap,
        (savepoint, job): (&SinkSavepoint, u128),
    ) -> Result<SinkHarness<'a>> {
        let mut harness = SinkHarness::new(factory, settings);
        harness.job = JobId(job);
        harness.states.clone_from(&savepoint.states);
        harness.covered.clone_from(&savepoint.rows);
        harness.checkpoint = savepoint.cut.checkpoint.0;
        harness.fence().await;
        let output = savepoint.pin.committables.clone();
        let held = CompletedCut { cut: savepoint.cut, output, rows: savepoint.rows.len() };
        harness.publish_cut(&held, usize::MAX).await?;
        harness.start(1).await;
        Ok(harness)
    }

    fn new(factory: &'a dyn SinkFactory, settings: SettingsMap) -> SinkHarness<'a> {
        let reader = weir_core::Settings::new("out", &settings);
        let properties = factory.describe(&reader, &schema()).expect("the settings are right");
        assert_eq!(reader.finish(), []);
        if let Some(slots) = factory.configured(&settings).slots() {
            assert!(properties.parallelism_max.is_some_and(|most| most <= slots), "each subtask has a slot");
        }
        SinkHarness {
            factory,
            settings,
            job: JobId(0xdb),
            parallelism_max: properties.parallelism_max.map_or(usize::MAX, |max| max as usize),
            is_keyed: properties.partition_by.is_some(),
            clock: FakeClock::default(),
            memory: MemoryBudget::unlimited(),
            attempt: 0,
            checkpoint: 0,
            writers: Vec::new(),
            zombies: Vec::new(),
            committers: Committers::default(),
            uncovered: Vec::new(),
            covered: Vec::new(),
            states: Vec::new(),
            unconfirmed: Vec::new(),
            completed: VecDeque::new(),
            published: Vec::new(),
            published_rows: 0,
        }
    }

    /// Starts the next attempt from the last completed cut. The source reads the rows after it again.
    async fn start(&mut self, parallelism: usize) {
        self.attempt += 1;
        self.fence().await;
        let parallelism = parallelism.min(self.parallelism_max);
        let states = divided(
            |division| self.factory.configured(&self.settings).divide_state(division),
            &self.states,
            parallelism as u32,
        );
        for (subtask, restored) in states.into_iter().enumerate() {
            let context = SinkContext {
                job: self.job,
                subtask: SubtaskIndex(subtask as u32),
                parallelism: parallelism as u32,
                key_groups: KeyGroupRange::of_subtask(subtask as u32, parallelism as u32, KEY_GROUPS),
                restored,
                memory: Arc::clone(&self.memory),
                clock: Arc::new(self.clock.clone()),
                ..context(&self.settings, self.attempt)
            };
            self.writers.push(self.factory.writer(context).await.expect("opens"));
        }
        let again = std::mem::take(&mut self.uncovered);
        for rows in again.chunks(3) {
            let subtask = rows[0] as usize % parallelism;
            self.write(subtask, rows.to_vec()).await;
        }
    }

    pub async fn write(&mut self, subtask: usize, rows: Vec<i64>) {
        let mut dealt: Vec<Vec<i64>> = vec![Vec::new(); self.writers.len()];
        for row in &rows {
            let target = if self.is_keyed { owner(*row, dealt.len()) } else { subtask % dealt.len() };
            dealt[target].push(*row);
        }
        for (writer, rows) in self.writers.iter_mut().zip(dealt).filter(|(_, rows)| !rows.is_empty()) {
            assert_eq!(writer.write(batch(&rows)).await.expect("writes"), []);
        }
        self.uncovered.extend(rows);
    }

    async fn prepare(&mut self, subtasks: usize, cut: SinkCut) -> Vec<SinkState> {
        let mut states = Vec::new();
        for (subtask, writer) in self.writers.iter_mut().enumerate().take(subtasks) {
            assert_eq!(writer.write_held_rows(Lull::NothingInFlight).await.expect("writes"), []);
            let PreparedOutput { items, values, tables } = writer.prepare(cut).await.expect("prepares");
            // The end has the id after the last checkpoint.
            let checkpoint = match cut {
                SinkCut::Checkpoint(checkpoint) => checkpoint,
                SinkCut::End => CheckpointId(self.checkpoint + 1),
            };
            self.unconfirmed.extend(committables(SubtaskIndex(subtask as u32), checkpoint, items));
            states.push(SinkState { subtask: SubtaskIndex(subtask as u32), values, tables });
        }
        states
    }

    fn next_checkpoint(&mut self) -> SinkCut {
        self.checkpoint += 1;
        SinkCut::Checkpoint(CheckpointId(self.checkpoint))
    }

    /// Commits the cut that was prepared last.
    fn complete(&mut self, states: Vec<SinkState>) {
        self.states = states;
        self.covered.append(&mut self.uncovered);
        let (cut, output) = (self.cut(), std::mem::take(&mut self.unconfirmed));
        self.completed.push_back(CompletedCut { cut, output, rows: self.covered.len() });
    }

    fn cut(&self) -> CommittedCut {
        let (incarnation, checkpoint) = (self.incarnation(), CheckpointId(self.checkpoint));
        CommittedCut { incarnation, attempt: token(self.attempt), checkpoint }
    }

    fn incarnation(&self) -> Incarnation {
        Incarnation(self.job.0 << 8)
    }

    async fn publish(&mut self, twice: bool) {
        let Some(mut completed) = self.completed.pop_front() else { return };
        // The tasks do not know yet that the cut before is published, so this one repeats its output.
        if let Some(before) =
            self.published.last().filter(|before| before.cut.attempt == completed.cut.attempt)
        {
            completed.output.splice(0..0, before.output.clone());
        }
        if twice {
            // The first publisher dies half-way.
            self.publish_cut(&completed, completed.output.len() / 2).await.expect("publishes some");
        }
        self.publish_cut(&completed, usize::MAX).await.expect("publishes");
        self.published_rows = completed.rows;
        self.published.push(completed);
    }

    /// Publishes as the engine does, but `most` committables or sink slots at most. Every committer reports
    /// progress, or its order would run into its time limit.
    async fn publish_cut(&self, completed: &CompletedCut, most: usize) -> Result<()> {
        let control = CommitControl::default();
        let published = self.publish_with(&control, completed, most).await;
        let is_idle = most == 0 || completed.output.is_empty() || published.is_err();
        assert!(is_idle || control.steps() > 0, "publishing reports progress");
        published
    }

    async fn publish_with(
        &self,
        control: &CommitControl,
        completed: &CompletedCut,
        most: usize,
    ) -> Result<()> {
        let CompletedCut { cut, output, .. } = completed;
        let Some(slots) = self.factory.configured(&self.settings).slots() else {
            let some = output.iter().take(most).cloned().collect();
            let context = self.commit_context(self.attempt, None, control);
            return self.committers.order(self.factory, context, Some((cut, some))).await;
        };
        let mut by_slot: BTreeMap<SubtaskIndex, Vec<Committable>> =
            (0..slots).map(|slot| (SubtaskIndex(slot), Vec::new())).collect();
        for committable in output {
            by_slot.entry(committable.subtask).or_default().push(committable.clone());
        }
        for (slot, output) in by_slot.into_iter().take(most) {
            let context = self.commit_context(self.attempt, Some(slot), control);
            self.committers.order(self.factory, context, Some((cut, output))).await?;
        }
        Ok(())
    }

    /// A committer whose order is cancelled makes nothing visible.
    async fn cancelled_publish(&self) {
        let Some(completed) = self.completed.front() else { return };
        let control = CommitControl::default();
        control.cancel();
        let published = self.publish_with(&control, completed, usize::MAX).await;
        assert!(published.is_err() || completed.output.is_empty(), "it reports the cancellation");
    }

    /// Fences all sink slots for a new attempt.
    async fn fence(&self) {
        self.try_fence().await.expect("shuts others out");
    }

    /// Shuts older attempts out of all sink slots.
    pub async fn try_fence(&self) -> Result<()> {
        for slot in 0..self.factory.configured(&self.settings).slots().unwrap_or(0) {
            let control = CommitControl::default();
            let context = self.commit_context(self.attempt, Some(SubtaskIndex(slot)), &control);
            self.committers.order(self.factory, context, None).await?;
        }
        Ok(())
    }

    /// Publishes the newest completed cut, which may fail.
    pub async fn try_publish(&self) -> Result<()> {
        self.publish_cut(self.completed.back().expect("one is completed"), usize::MAX).await
    }

    /// The same, with a control that the test can look at afterwards.
    pub async fn try_publish_under(&self, control: &CommitControl) -> Result<()> {
        self.publish_with(control, self.completed.back().expect("one is completed"), usize::MAX).await
    }

    /// The answer to the last publication is lost, so its cut waits again.
    pub fn forget_last_publication(&mut self) {
        self.completed.extend(self.published.pop());
        self.published_rows = self.published.last().map_or(0, |published| published.rows);
    }

    /// Publishers of an attempt that was given up are still running.
    async fn zombie_publishes(&self) {
        let cuts = self.completed.front().into_iter().chain(self.published.last());
        for (cut, slot) in cuts.flat_map(|cut| cut.output.iter().map(move |output| (cut, output.subtask))) {
            if self.factory.configured(&self.settings).slots().is_some() && self.attempt > 1 {
                let output = cut.output.iter().filter(|output| output.subtask == slot).cloned().collect();
                let control = CommitControl::default();
                let mut zombie = self.committer_of(self.attempt - 1, Some(slot), &control).await;
                assert!(zombie.publish(&cut.cut, output).await.is_err(), "it is fenced");
            }
        }
    }

    async fn crash(&mut self, prepared: usize, at_end: bool, how: AttemptEnd) {
        let cut = if at_end { SinkCut::End } else { self.next_checkpoint() };
        self.prepare(prepared, cut).await;
        let lost = std::mem::take(&mut self.unconfirmed);
        match how {
            AttemptEnd::Killed => self.writers.clear(),
            AttemptEnd::Cancelled => {
                for mut writer in self.writers.drain(..) {
                    writer.abort().await;
                }
                // Output that was written ahead is removed with the checkpoints.
                if self.factory.configured(&self.settings).slots().is_none() {
                    self.committer().await.discard(lost).await.expect("discards");
                }
            }
            AttemptEnd::GivenUp => self.zombies.append(&mut self.writers),
        }
    }

    async fn zombie(&mut self, which: usize, prepares: bool) {
        self.zombie_publishes().await;
        let count = self.zombies.len();
        if count == 0 {
            return;
        }
        // Nobody hears its answers, so errors do not matter.
        let zombie = &mut self.zombies[which % count];
        let wrote = zombie.write(batch(&[-1, -2, -3])).await.is_ok();
        if wrote && prepares {
            zombie.prepare(SinkCut::Checkpoint(CheckpointId(self.checkpoint + 1))).await.ok();
        }
    }

    /// Runs a script and calls `look` after each step.
    pub async fn run(&mut self, script: &[SinkStep], look: impl Fn(&SinkHarness<'_>)) {
        let mut next_row = 0;
        for step in script {
            match step.clone() {
                SinkStep::Write { subtask, rows } => {
                    let rows: Vec<i64> = (next_row..).take(rows).collect();
                    next_row += rows.len() as i64;
                    self.write(subtask, rows).await;
                }
                SinkStep::Checkpoint { completes } => {
                    let cut = self.next_checkpoint();
                    let states = self.prepare(usize::MAX, cut).await;
                    if completes {
                        self.complete(states);
                    }
                }
                SinkStep::Wait => self.clock.advance(std::time::Duration::from_secs(60)),
                SinkStep::Publish { twice } => self.publish(twice).await,
                SinkStep::CancelledPublish => self.cancelled_publish().await,
                SinkStep::Republish { which } if !self.published.is_empty() => {
                    let again = &self.published[which % self.published.len()];
                    self.publish_cut(again, usize::MAX).await.expect("publishes again");
                }
                SinkStep::Republish { .. } => {}
                SinkStep::Crash { prepared, at_end, how, parallelism } => {
                    self.crash(prepared, at_end, how).await;
                    self.start(parallelism).await;
                }
                SinkStep::Zombie { which, prepares } => self.zombie(which, prepares).await,
            }
            look(self);
        }
    }

    /// Prepares the end and returns what is to be published.
    pub async fn prepare_end(&mut self) -> Vec<Committable> {
        self.complete_end().await;
        self.completed.drain(..).flat_map(|completed| completed.output).collect()
    }

    /// Cancels the job: publishes what is completed, discards what is not, and sweeps. `keeps` says whether
    /// the last checkpoint is kept.
    pub async fn cancel(&mut self, how: AttemptEnd, keeps: bool) {
        self.crash(1, false, how).await;
        while !self.completed.is_empty() {
            self.publish(false).await;
        }
        let last = Some(self.last_pin());
        let leftovers = SinkLeftovers { job: self.job, sink: "out".into(), last, keeps_last: keeps };
        self.committer().await.sweep(leftovers).await.expect("sweeps");
    }

    /// Ends the input and commits the end.
    async fn complete_end(&mut self) {
        let states = self.prepare(usize::MAX, SinkCut::End).await;
        self.checkpoint += 1;
        self.complete(states);
    }

    /// A committer of this attempt, for a sink without slots.
    pub async fn committer(&self) -> Box<dyn SinkCommitter> {
        self.committer_of(self.attempt, None, &CommitControl::default()).await
    }

    async fn committer_of(
        &self,
        attempt: u32,
        slot: Option<SubtaskIndex>,
        control: &CommitControl,
    ) -> Box<dyn SinkCommitter> {
        self.factory.committer(self.commit_context(attempt, slot, control)).await.expect("opens")
    }

    fn commit_context(
        &self,
        attempt: u32,
        slot: Option<SubtaskIndex>,
        control: &CommitControl,
    ) -> CommitContext {
        let published = self.published.iter().map(|published| published.cut.checkpoint).max();
        CommitContext {
            job: self.job,
            sink: "out".into(),
            settings: self.settings.clone(),
            incarnation: self.incarnation(),
            token: token(attempt),
            slot,
            published: published.unwrap_or_default(),
            control: control.clone(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(self.clock.clone()),
        }
    }

    fn pin(&self, checkpoint: u64, committables: Vec<Committable>, states: &[SinkState]) -> PinnedOutput {
        let values = |state: &SinkState| SinkState { tables: Vec::new(), ..state.clone() };
        let states = states.iter().map(values).collect();
        PinnedOutput {
            job: self.job,
            sink: "out".into(),
            checkpoint: CheckpointId(checkpoint),
            committables,
            states,
        }
    }

    /// Takes a savepoint. It commits nothing, and the job goes on.
    pub async fn savepoint(&mut self) -> SinkSavepoint {
        let cut = self.next_checkpoint();
        let states = self.prepare(usize::MAX, cut).await;
        let waiting = self.completed.iter().flat_map(|completed| &completed.output);
        let committables = waiting.chain(&self.unconfirmed).cloned().collect();
        let pin = self.pin(self.checkpoint, committables, &states);
        if self.factory.commit_rules().has_hidden_output {
            self.committer().await.pin(pin.clone()).await.expect("pins");
        }
        let rows = self.covered.iter().chain(&self.uncovered).copied().collect();
        SinkSavepoint { pin, cut: self.cut(), states, rows }
    }

    /// The output that the last checkpoint needs, when it is kept after a cancel.
    pub fn last_pin(&self) -> PinnedOutput {
        self.pin(self.checkpoint, Vec::new(), &self.states)
    }

    /// The owner of a savepoint disposes of it.
    pub async fn release(&self, pin: &PinnedOutput) {
        for _ in 0..2 {
            self.committer().await.release(pin.clone()).await.expect("releases");
        }
    }

    /// Ends the input after a savepoint, which is the last completed cut. Publishes everything and keeps the
    /// output that the savepoint needs. `is_final` says whether the savepoint contains the end of the sink,
    /// which can come first.
    pub async fn end_kept(&mut self, is_final: bool) -> PinnedOutput {
        let states = self.prepare(usize::MAX, SinkCut::End).await;
        if is_final {
            self.states = states;
        }
        let pin = self.pin(self.checkpoint, Vec::new(), &self.states);
        self.committer().await.pin(pin.clone()).await.expect("pins");
        let before = self.completed.drain(..).flat_map(|completed| completed.output);
        let output: Vec<Committable> = before.chain(std::mem::take(&mut self.unconfirmed)).collect();
        for _ in 0..2 {
            self.publish_all(&output).await.expect("publishes");
        }
        self.writers.clear();
        self.sweep_finished().await;
        pin
    }

    /// It is durable that all output is published.
    pub async fn sweep_finished(&self) {
        if self.factory.commit_rules().has_hidden_output {
            let leftovers =
                SinkLeftovers { job: self.job, sink: "out".into(), last: None, keeps_last: false };
            self.committer().await.sweep(leftovers).await.expect("sweeps");
        }
    }

    /// Starts again from the last completed cut.
    pub async fn resume(&mut self) {
        self.start(1).await;
    }

    /// Publishes output.
    pub async fn publish_all(&self, output: &[Committable]) -> Result<()> {
        self.publish_under(&CommitControl::default(), output).await
    }

    /// The same, for a test that steers the publisher.
    pub async fn publish_under(&self, control: &CommitControl, output: &[Committable]) -> Result<()> {
        self.committer_of(self.attempt, None, control).await.publish(&self.cut(), output.to_vec()).await
    }

    /// Ends the input, publishes everything and returns the totals of all subtasks. With `again`, the job
    /// dies before its end is committed, and reaches the end a second time.
    pub async fn end(&mut self, again: bool) -> SinkReport {
        self.complete_end().await;
        if again {
            let parallelism = self.writers.len();
            self.writers.clear();
            self.start(parallelism).await;
            self.complete_end().await;
        }
        while !self.completed.is_empty() {
            self.publish(true).await;
        }
        for published in &self.published {
            self.publish_cut(published, usize::MAX).await.expect("publishes again");
        }
        self.sweep_finished().await;
        let mut totals = SinkReport::new();
        for (name, total) in self.writers.iter().flat_map(|writer| writer.report()) {
            let sum: &mut u64 = totals.entry(name).or_default();
            *sum = sum.wrapping_add(total);
        }
        (self.writers, self.zombies) = (Vec::new(), Vec::new());
        assert_eq!(self.memory.used(), 0, "writers that are gone hold no memory");
        totals
    }
}

/// Runs a future on a runtime of its own.
pub fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(work)
}
