//! Checks the rules on a sink: submits, writes, checkpoints, publishes and restores as the engine does, on
//! the real clock.

mod promotion;

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{BooleanArray, Int8Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use weir_connector_api::sink::Lull;
use weir_connector_api::{
    BadRecord, CommitContext, CommitControl, Committable, CommittedCut, PreparedOutput, Result,
    SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkState, SinkWriter,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{
    Batch, ChangeKind, CheckpointId, Incarnation, JobId, KeyGroup, KeyGroupRange, Settings, SubtaskIndex,
};

use super::{
    DEADLINE, EqualKeys, FaultySetup, History, Migration, Outcome, RefusedUpdate, Values, assert_fails,
    assert_rows, assert_stops,
};
use crate::TestSink;
use crate::sink_contract::{KEY_GROUPS, committables, context, token};
use crate::source_contract::SettingsMap;
use crate::{SystemClock, read_rows};

/// A sink and its target. Rows are written as for [`read_rows`]; those of an updating input begin with their
/// kind: `+I 1 a | -D 1 a`.
pub struct SinkCheck<'a, Read> {
    job: Job<'a>,
    read: Read,
}

impl<'a, Read: AsyncFn() -> Vec<String>> SinkCheck<'a, Read> {
    /// `read` returns the rows of the target in any order, as its own client shows them.
    pub fn new(factory: &'a dyn SinkFactory, settings: SettingsMap, input: SchemaRef, read: Read) -> Self {
        SinkCheck { job: Job::new(JobId(0xdb), factory, settings, input), read }
    }

    /// All rows arrive, and the target shows them so.
    pub async fn values(mut self, rows: &str, shown: &[&str]) -> Values {
        assert!(!shown.is_empty(), "a value must arrive");
        self.job.submit().await.expect("the job starts");
        self.finish(rows, shown).await;
        Values(())
    }

    /// A writer that was open during a migration of the target takes rows that only fit since then.
    pub async fn migration(
        mut self,
        before: &str,
        migrate: impl AsyncFnOnce(),
        after: &str,
        shown: &[&str],
    ) -> Migration {
        self.begin(before).await;
        migrate().await;
        self.finish(after, shown).await;
        Migration(())
    }

    /// An update whose new row the target cannot hold is reported, and leaves the old row.
    pub async fn refused_update(mut self, before: &str, update: &str) -> RefusedUpdate {
        self.begin(before).await;
        let old = (self.read)().await;
        assert!(!old.is_empty(), "there must be a row to lose");
        let written = self.job.commit(update, SinkCut::End).await;
        assert!(written.is_err() || !self.job.bad.is_empty(), "the refusal is not reported");
        assert_rows((self.read)().await, &old);
        RefusedUpdate(())
    }

    /// As [`SinkCheck::refused_update`], with an overtaking barrier, a restart and a rescale between the
    /// halves. The old row is there all the while.
    pub async fn parted_update(mut self, before: &str, first_half: &str, second_half: &str) {
        self.begin(before).await;
        let old = (self.read)().await;
        assert!(!old.is_empty(), "there must be a row to lose");
        self.job.barrier_overtakes = true;
        self.job.commit(first_half, SinkCut::Checkpoint(CheckpointId(2))).await.expect("the half is taken");
        assert_rows((self.read)().await, &old);
        self.job.barrier_overtakes = false;
        self.job.parallelism = 2;
        self.job.describe();
        self.job.start().await.expect("it restores");
        self.job.commit(second_half, SinkCut::End).await.expect("the job goes on");
        assert_eq!(self.job.bad.len(), 1, "the new row is a dead letter");
        assert_rows((self.read)().await, &old);
    }

    /// Changes of keys that only the target takes for equal keep their order, with up to four subtasks.
    pub async fn equal_keys(mut self, before: &str, respelled: &str, shown: &[&str]) -> EqualKeys {
        self.job.parallelism = 4;
        self.begin(before).await;
        self.finish(respelled, shown).await;
        EqualKeys(())
    }

    /// When a right or the like is taken away, the job fails with the cause, and blames no record.
    pub async fn faulty_setup(
        mut self,
        before: &str,
        fault: impl AsyncFnOnce(),
        after: &str,
        cause: &str,
    ) -> FaultySetup {
        self.begin(before).await;
        fault().await;
        let written = self.job.commit(after, SinkCut::End).await;
        assert_eq!(self.job.bad, [], "a fault of the set-up is no bad record");
        assert_fails(written, cause);
        FaultySetup(())
    }

    /// The same for a fault that is there before the job.
    pub async fn faulty_from_start(mut self, rows: &str, cause: &str) -> FaultySetup {
        let mut result = self.job.submit().await;
        if result.is_ok() {
            result = self.job.commit(rows, SinkCut::End).await;
        }
        assert_eq!(self.job.bad, [], "a fault of the set-up is no bad record");
        assert_fails(result, cause);
        FaultySetup(())
    }

    /// The target is replaced or set back between a checkpoint and its restore.
    pub async fn history(
        mut self,
        before: &str,
        change: impl AsyncFnOnce(),
        after: &str,
        outcome: Outcome<'_>,
    ) -> History {
        self.begin(before).await;
        self.job.start().await.expect("it restores while nothing has changed");
        self.job.writers.clear();
        change().await;
        match (self.job.start().await, outcome) {
            (Ok(()), Outcome::Stops(cause)) => {
                assert_stops(self.job.commit(after, SinkCut::End).await, cause)
            }
            (failed, Outcome::Stops(cause)) => assert_stops(failed, cause),
            (started, Outcome::GoesOn(shown)) => {
                started.expect("nothing is lost, so the job goes on");
                self.finish(after, shown).await;
            }
        }
        History(())
    }

    async fn begin(&mut self, rows: &str) {
        self.job.submit().await.expect("the job starts");
        self.job.commit(rows, SinkCut::Checkpoint(CheckpointId(1))).await.expect("the first rows arrive");
        assert_eq!(self.job.bad, [], "a valid value is no bad record");
    }

    async fn finish(&mut self, rows: &str, shown: &[&str]) {
        self.job.commit(rows, SinkCut::End).await.expect("the rows arrive");
        assert_eq!(self.job.bad, [], "a valid value is no bad record");
        assert_rows((self.read)().await, shown);
    }
}

struct Job<'a> {
    id: JobId,
    factory: &'a dyn SinkFactory,
    settings: SettingsMap,
    input: SchemaRef,
    /// The columns by which rows are dealt to subtasks.
    key: Vec<String>,
    parallelism: u32,
    attempt: u32,
    published: u64,
    writers: Vec<Box<dyn SinkWriter>>,
    states: Vec<SinkState>,
    bad: Vec<BadRecord>,
    /// Whether rows are in flight behind those that are written, and the next barrier overtakes them.
    barrier_overtakes: bool,
}

impl<'a> Job<'a> {
    fn new(id: JobId, factory: &'a dyn SinkFactory, settings: SettingsMap, input: SchemaRef) -> Self {
        let (key, attempt, published, writers, states, bad) = Default::default();
        Job {
            id,
            factory,
            settings,
            input,
            key,
            parallelism: 1,
            attempt,
            published,
            writers,
            states,
            bad,
            barrier_overtakes: false,
        }
    }

    fn incarnation(&self) -> Incarnation {
        Incarnation(self.id.0 << 8)
    }

    async fn submit(&mut self) -> Result<()> {
        self.describe();
        let added = self.factory.settings_at_submission(&self.settings).await?;
        self.settings.extend(added);
        self.describe();
        self.factory.configured(&self.settings).preflight(&self.input).await?;
        self.start().await
    }

    fn describe(&mut self) {
        let reader = Settings::new("out", &self.settings);
        let properties = self.factory.describe(&reader, &self.input);
        assert_eq!(reader.finish(), []);
        let properties = properties.expect("the settings are right");
        self.parallelism = self.parallelism.min(properties.parallelism_max.unwrap_or(u32::MAX));
        self.key = properties.partition_by.unwrap_or_default();
    }

    /// Starts the next attempt from the last cut.
    async fn start(&mut self) -> Result<()> {
        self.attempt += 1;
        self.writers.clear();
        if !self.states.is_empty() {
            self.factory.configured(&self.settings).check_restore(&self.input, &self.states)?;
        }
        for slot in 0..self.factory.configured(&self.settings).slots().unwrap_or(0) {
            self.committer(Some(SubtaskIndex(slot))).await?.fence().await?;
        }
        let states = crate::sink_contract::divided(
            |division| self.factory.configured(&self.settings).divide_state(division),
            &self.states,
            self.parallelism,
        );
        for (subtask, restored) in (0..).zip(states) {
            let context = SinkContext {
                job: self.id,
                subtask: SubtaskIndex(subtask),
                parallelism: self.parallelism,
                key_groups: KeyGroupRange::of_subtask(subtask, self.parallelism, KEY_GROUPS),
                input: Arc::clone(&self.input),
                restored,
                clock: Arc::new(SystemClock::default()),
                ..context(&self.settings, self.attempt)
            };
            let mut writer = self.factory.writer(context).await?;
            if self.states.is_empty() {
                // The engine takes this notice, and a new job has no rows to write again.
                _ = writer.has_lost_rows();
            }
            self.writers.push(writer);
        }
        Ok(())
    }

    async fn committer(&self, slot: Option<SubtaskIndex>) -> Result<Box<dyn SinkCommitter>> {
        self.factory.committer(self.commit_context(slot)).await
    }

    fn commit_context(&self, slot: Option<SubtaskIndex>) -> CommitContext {
        let SinkContext { uid: sink, settings, token, memory, .. } = context(&self.settings, self.attempt);
        CommitContext {
            job: self.id,
            sink,
            settings,
            incarnation: self.incarnation(),
            token,
            slot,
            published: CheckpointId(self.published),
            control: CommitControl::default(),
            memory,
            clock: Arc::new(SystemClock::default()),
        }
    }

    /// Writes rows, takes a cut and publishes it.
    async fn commit(&mut self, rows: &str, cut: SinkCut) -> Result<()> {
        let work = async {
            self.write(&read_changes(&self.input, rows)).await?;
            let (cut, output) = self.prepare(cut).await?;
            self.publish(cut, &output).await
        };
        tokio::time::timeout(DEADLINE, work).await.expect("the sink neither takes the rows nor fails")
    }

    async fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let key: Vec<_> = self.key.iter().map(|name| Arc::clone(&rows[name.as_str()])).collect();
        let mut hashes = Vec::new();
        if !key.is_empty() {
            weir_core::key_hash::hash_columns(&key, &mut hashes)?;
        }
        hashes.resize(rows.num_rows(), 0);
        let owner = |hash: &_| KeyGroup::of(*hash, KEY_GROUPS).subtask(self.parallelism, KEY_GROUPS);
        for (subtask, writer) in (0..).zip(&mut self.writers) {
            let is_own: BooleanArray = hashes.iter().map(|hash| Some(owner(hash) == subtask)).collect();
            if is_own.true_count() > 0 {
                self.bad.extend(writer.write(Batch::new(filter_record_batch(rows, &is_own)?, 0)).await?);
            }
            if !self.barrier_overtakes {
                self.bad.extend(writer.write_held_rows(Lull::Pause).await?);
            }
            writer.flush().await?;
            while let Some(delivery) = writer.background() {
                delivery.settled().await?;
                let is_done = !delivery.is_under_way();
                self.bad.extend(delivery.refused());
                if is_done {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<(CommittedCut, Vec<Committable>)> {
        let (checkpoint, mut output) = (CheckpointId(self.published + 1), Vec::new());
        self.states.clear();
        for (subtask, writer) in (0..).map(SubtaskIndex).zip(&mut self.writers) {
            if !self.barrier_overtakes {
                self.bad.extend(writer.write_held_rows(Lull::NothingInFlight).await?);
            }
            let PreparedOutput { items, values, tables } = writer.prepare(cut).await?;
            output.extend(committables(subtask, checkpoint, items));
            self.states.push(SinkState { subtask, values, tables });
        }
        Ok((
            CommittedCut { incarnation: self.incarnation(), attempt: token(self.attempt), checkpoint },
            output,
        ))
    }

    async fn publish(&mut self, cut: CommittedCut, output: &[Committable]) -> Result<()> {
        let slots = match self.factory.configured(&self.settings).slots() {
            Some(count) => (0..count).map(SubtaskIndex).map(Some).collect(),
            None => vec![None],
        };
        for slot in slots {
            let own = output.iter().filter(|item| slot.is_none_or(|slot| slot == item.subtask));
            self.committer(slot).await?.publish(&cut, own.cloned().collect()).await?;
        }
        self.published = cut.checkpoint.0;
        Ok(())
    }
}

fn read_changes(input: &SchemaRef, text: &str) -> RecordBatch {
    let Ok(index) = input.index_of(CHANGE_COLUMN) else { return read_rows(input, text) };
    let mut fields = input.fields().to_vec();
    fields.remove(index);
    fields.insert(0, Field::new(CHANGE_COLUMN, DataType::Utf8, false).into());
    let mut columns = read_rows(&Schema::new(fields).into(), text).columns().to_vec();
    let number = |symbol: Option<&str>| {
        (0..4).find(|kind| ChangeKind::from_i8(*kind).map(ChangeKind::symbol) == symbol)
    };
    let kinds: Int8Array = columns.remove(0).as_string::<i32>().iter().map(number).collect();
    columns.insert(index, Arc::new(kinds));
    RecordBatch::try_new(Arc::clone(input), columns).expect("each row begins with +I, -U, +U or -D")
}
