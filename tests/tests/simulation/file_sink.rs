//! The product's file sink, watched for the invariants. The user can make it slow, or unable to publish. A
//! loader may take its files away.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, OutputLocation, SinkProperties};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::sink::{PreparedOutput, SinkCommitter, SinkCut, SinkReport};
use weir_connector_api::{
    BadRecord, CommitContext, Committable, CommittedCut, OperatorError, PinnedOutput, Sink, SinkContext,
    SinkFactory, SinkLeftovers, SinkState, SinkWriter,
};
use weir_core::{Batch, JobId, Settings};

use crate::golden;
use crate::invariants::{Invariant, OpenWriter};
use crate::world::{ms_below, world};

/// How long a slow sink takes to publish.
const SLOW: Duration = Duration::from_millis(200);

/// The file sinks of a run, by their uids.
#[derive(Default)]
pub struct FileSinks {
    /// A sink whose output cannot be published.
    pub refuses_to_publish: Option<&'static str>,
    /// A sink that takes long to publish.
    pub slow: Option<&'static str>,
    /// Sinks that have been told to publish.
    pub asked_to_publish: BTreeSet<String>,
    pub loader: Option<Loader>,
    /// The single files that the loader has got from each job that is not swept yet, as they were described.
    pub taken: BTreeMap<JobId, BTreeSet<String>>,
}

/// A reader that takes all files away at the worst moment: before their publisher has answered.
pub struct Loader {
    /// Where the files of the job are.
    pub directory: PathBuf,
    /// So many publishers of the last output of a subtask die then.
    pub publishers_to_kill: u64,
}

/// Lets the loader work, if there is one. `joined` is the single file that the publisher had to show. Returns
/// whether the publisher dies.
fn load(job: JobId, joined: Option<String>, is_last_output: bool) -> bool {
    world(|world| {
        let Some(loader) = &mut world.file_sinks.loader else { return false };
        let has_file = golden::take_away(&loader.directory);
        let dies = is_last_output && loader.publishers_to_kill > 0 && world.begun_at.is_some();
        if dies {
            loader.publishers_to_kill -= 1;
            world.count("fault: CrashBehindLoader", "");
            world.kill(world.host(), ms_below(1500));
        }
        if let Some(joined) = joined.filter(|_| has_file)
            && !world.file_sinks.taken.entry(job).or_default().insert(joined)
        {
            world.violate(Invariant::NothingTwice, "the loader gets the single file twice".to_owned());
        }
        dies
    })
}

/// Takes the place of `file_sink`.
pub struct FileSink {
    pub inner: Arc<dyn SinkFactory>,
}

impl SinkFactory for FileSink {
    fn kind(&self) -> &'static str {
        self.inner.kind()
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(ConfiguredFileSink { inner: self.inner.configure(settings)? }))
    }

    fn commit_rules(&self) -> CommitRules {
        self.inner.commit_rules()
    }
}

struct ConfiguredFileSink {
    inner: Box<dyn Sink>,
}

#[async_trait]
impl Sink for ConfiguredFileSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.inner.describe(settings, input)
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        self.inner.divide_state(division)
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>, OperatorError> {
        let open = OpenWriter::new(&context);
        Ok(Box::new(Writer { inner: self.inner.writer(context).await?, _open: open }))
    }

    fn check_restore(&self, input: &Schema, restored: &[SinkState]) -> Result<(), OperatorError> {
        self.inner.check_restore(input, restored)
    }

    fn output_location(&self) -> Option<OutputLocation> {
        self.inner.output_location()
    }

    fn slots(&self) -> Option<u32> {
        self.inner.slots()
    }

    async fn committer(
        self: Box<Self>,
        context: CommitContext,
    ) -> Result<Box<dyn SinkCommitter>, OperatorError> {
        Ok(Box::new(Committer { inner: self.inner.committer(context.clone()).await?, context }))
    }
}

struct Writer {
    inner: Box<dyn SinkWriter>,
    _open: OpenWriter,
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>, OperatorError> {
        self.inner.write(batch).await
    }

    async fn flush(&mut self) -> Result<(), OperatorError> {
        self.inner.flush().await
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput, OperatorError> {
        self.inner.prepare(cut).await
    }

    fn report(&self) -> SinkReport {
        self.inner.report()
    }

    async fn abort(&mut self) {
        self.inner.abort().await;
    }
}

struct Committer {
    context: CommitContext,
    inner: Box<dyn SinkCommitter>,
}

#[async_trait]
impl SinkCommitter for Committer {
    async fn fence(&mut self) -> Result<(), OperatorError> {
        self.inner.fence().await
    }

    async fn publish(
        &mut self,
        cut: &CommittedCut,
        committables: Vec<Committable>,
    ) -> Result<(), OperatorError> {
        let sink = committables.first().map_or("", |committable| committable.sink.as_str());
        let (refuses, is_slow) = world(|world| {
            world.committed(self.context.job, cut);
            world.ordered_to_publish(&self.context, cut);
            let sinks = &mut world.file_sinks;
            sinks.asked_to_publish.insert(sink.to_owned());
            (sinks.refuses_to_publish == Some(sink), sinks.slow == Some(sink))
        });
        if is_slow {
            tokio::time::sleep(SLOW).await;
        }
        if refuses {
            return Err(OperatorError::external("sink-io", "the file system is read-only"));
        }
        let mut descriptions = committables.iter().filter_map(|committable| committable.description.as_map());
        let joined = descriptions.clone().find(|map| map.contains_key("join")).map(|map| format!("{map:?}"));
        let is_last_output = descriptions.any(|map| map.contains_key("close") || map.contains_key("join"));
        self.inner.publish(cut, committables).await?;
        if load(self.context.job, joined, is_last_output) {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn pin(&mut self, pin: PinnedOutput) -> Result<(), OperatorError> {
        self.inner.pin(pin).await
    }

    async fn release(&mut self, pin: PinnedOutput) -> Result<(), OperatorError> {
        self.inner.release(pin).await
    }

    async fn discard(&mut self, committables: Vec<Committable>) -> Result<(), OperatorError> {
        let is_same = |one: &Committable, other: &Committable| {
            (&one.sink, one.subtask, &one.description) == (&other.sink, other.subtask, &other.description)
        };
        let twice = committables
            .iter()
            .enumerate()
            .find(|(at, one)| committables[..*at].iter().any(|known| is_same(known, one)));
        if let Some((_, twice)) = twice {
            let details = format!("an order to discard names output of sink {} twice", twice.sink);
            world(|world| world.violate(Invariant::NothingTwice, details));
        }
        self.inner.discard(committables).await
    }

    async fn sweep(&mut self, leftovers: SinkLeftovers) -> Result<(), OperatorError> {
        world(|world| world.file_sinks.taken.remove(&self.context.job));
        self.inner.sweep(leftovers).await
    }
}
