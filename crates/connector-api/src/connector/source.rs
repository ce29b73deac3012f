//! A kind of source, and a source with parsed settings.

use std::time::Duration;

use arrow_schema::SchemaRef;
use async_trait::async_trait;
use weir_core::{Settings, Value};

use super::{SettingsMap, checked};
use crate::places::Places;
use crate::promotion::{Effect, OnMirror, Outlook};
use crate::rehearsal::{Reading, RehearsalInput, RehearsalRequest};
use crate::replay::Replay;
use crate::source::{ReaderContext, SourceReader, Split};
use crate::{OperatorError, Result};

/// A kind of source. It holds what comes from the process, like credentials.
pub trait SourceFactory: Send + Sync {
    /// The kind in a job graph, like `file_source`.
    fn kind(&self) -> &'static str;

    /// Parses and checks the settings; `None` after recording problems. Pure: touches no file or network.
    /// The `settings` name their operator only at planning, so take no name from that.
    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>>;

    /// Parses the settings of a planned job. The default goes on despite problems that leave a source.
    fn configure_checked(&self, settings: &SettingsMap) -> Result<Box<dyn Source>> {
        checked(settings, |settings| self.configure(settings))
    }

    /// Its data sets, and all that it connects to. With `None`, a cluster with a residency list refuses it
    /// unless its kind is listed. Pure.
    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        None
    }

    /// For a rebuild: how it reads the history again; `None` if it cannot.
    fn replay(&self) -> Option<&dyn Replay> {
        None
    }
}

/// What the engine must know of a source.
#[derive(Clone, Debug)]
pub struct SourceProperties {
    /// Schema of its rows. That of a source whose rows are updated has the column of changes, and names them
    /// ([`weir_core::Changes::annotate`]).
    pub schema: SchemaRef,
    /// Whether it ends by itself.
    pub is_bounded: bool,
    /// Whether it plays a stream although it ends, as a generator or a paced file does. Its watermark then
    /// moves with its rows, which can be late. That of any other bounded source waits for the end.
    pub is_replay: bool,
    /// Whether it can skip columns that nobody reads, without missing an error in them.
    pub can_project: bool,
    /// Most subtasks that can read, if limited.
    pub parallelism_max: Option<u32>,
    /// How often to [look for new splits](Source::discover); `None` when all are known at the start. A
    /// source with an interval never ends by itself.
    pub discovery_interval: Option<Duration>,
    /// Whether it takes the job's keys for object stores (`s3.*`) where its settings have none.
    pub takes_store_keys: bool,
    /// Whether the settings ask to skip records that cannot be decoded, so that all of them may be bad.
    pub ignores_parse_errors: bool,
    /// Whether its readers [say when they are caught up](crate::source::Stall::set_caught_up), which
    /// `advance_when_idle` requires.
    pub confirms_caught_up: bool,
    /// Whether it [holds the watermark](crate::source::Stall::hold_watermark), which must then run in its
    /// task.
    pub watermark_hold: Option<WatermarkHold>,
    /// Names the log that it reads, if that has the changes of other sources too. The sources of a job that
    /// give the same name run in one process, restart together, and [read the log once](crate::shared_log).
    /// Each must have one subtask.
    pub shared_log: Option<String>,
}

impl SourceProperties {
    /// The properties of a source that has no limits and asks for nothing.
    pub fn new(schema: SchemaRef, is_bounded: bool) -> Self {
        SourceProperties {
            schema,
            is_bounded,
            is_replay: false,
            can_project: false,
            parallelism_max: None,
            discovery_interval: None,
            takes_store_keys: false,
            ignores_parse_errors: false,
            confirms_caught_up: false,
            watermark_hold: None,
            shared_log: None,
        }
    }
}

/// When a source holds the watermark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatermarkHold {
    /// Whenever its reader says so.
    AnyTime,
    /// Only for a snapshot, which lasts until one of its splits is finished. After that, its rows may be late
    /// like any others.
    DuringSnapshot,
}

/// A source with parsed settings. It needs `describe`, `enumerate` and `reader`.
#[async_trait]
pub trait Source: Send + 'static {
    /// Its properties. Pure.
    fn describe(&self) -> SourceProperties;

    /// Lists the splits. The coordinator calls it once per job start. It may look at the outside system, for
    /// example list files.
    ///
    /// **Errors**: for example a missing file. The job is refused with this message.
    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>>;

    /// Opens a reader in a worker.
    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>>;

    /// Checks that the input is there, beside a job that may read it. A source whose
    /// [`enumerate`](Source::enumerate) changes or claims anything must replace this.
    ///
    /// **Errors**: as those of `enumerate`. A revision of a named job is refused with this message.
    async fn check_input(self: Box<Self>) -> Result<()> {
        self.enumerate(1).await.map(drop)
    }

    /// Says, in sentences, which input these settings leave out although their author may not expect it. The
    /// coordinator asks at submission, and shows them as warnings. May look at the outside system briefly.
    async fn input_warnings(self: Box<Self>) -> Vec<String> {
        Vec::new()
    }

    /// Describes splits that are new, in their natural order. `known` are the descriptions of all earlier
    /// splits, also of finished ones. The coordinator calls it before the tasks of a restored or restarted
    /// job start, and at every discovery interval. New splits are read from their beginning: rows that came
    /// before the split was found would be lost otherwise.
    ///
    /// **Errors**: are logged, and the next interval tries again. One that may heal delays the start of
    /// tasks by some seconds.
    async fn discover(self: Box<Self>, _known: Vec<Value>) -> Result<Vec<Value>> {
        Ok(Vec::new())
    }

    /// Looks for input that was added to the `finished` splits of the last checkpoint, and that no reader
    /// will get. The job fails with the answer. The coordinator asks beside each discovery of a running job.
    ///
    /// **Errors**: are logged, and the next interval tries again.
    async fn missed_input(self: Box<Self>, _finished: Vec<Split>) -> Result<Option<OperatorError>> {
        Ok(None)
    }

    /// Checks that the source can go on with the unfinished splits of a checkpoint. A job whose source
    /// cannot is refused when it is submitted. May look at the disk.
    ///
    /// **Errors**: why it cannot.
    fn check_restore(&self, _descriptions: &[Value]) -> Result<()> {
        Ok(())
    }

    /// Says, in sentences, which input a job that starts from a checkpoint with these splits will not read.
    /// The coordinator asks at submission, and shows them as warnings. May look at the outside system.
    ///
    /// **Errors**: are shown as warnings too.
    async fn restore_warnings(
        self: Box<Self>,
        _finished: Vec<Split>,
        _unfinished: Vec<Split>,
    ) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Divides the unfinished splits of a checkpoint anew, before all subtasks start from it. Returns the
    /// descriptions of those that replace them; `None` keeps them. They have no positions, and are dealt to
    /// the subtasks in turn. Not called for a checkpoint with rows in flight. Pure.
    fn redivide(&self, _splits: &[Split], _parallelism: u32) -> Option<Vec<Value>> {
        None
    }

    /// A job with periodic checkpoints has finished at these positions, and its output is published. Its
    /// readers are gone by then, so the coordinator calls this in the place of a last
    /// [`SourceReader::checkpoint_completed`]. The call may be repeated.
    ///
    /// **Errors**: are logged.
    async fn job_finished(self: Box<Self>, _splits: Vec<Split>) -> Result<()> {
        Ok(())
    }

    /// For a standby site: says what it would read after the unfinished splits of a copied checkpoint. For a
    /// mirror it rewrites them. It changes nothing in the outside system.
    ///
    /// **Errors**: the input has moved past these positions, or is a mirror. The job is not promoted.
    async fn resume_at_standby(self: Box<Self>, _splits: &mut [Split], _mirror: OnMirror) -> Result<Outlook> {
        Ok(Outlook::new(Effect::Exact, "it goes on as from a savepoint, if both sites share its input"))
    }

    /// For `weir chaos`: the input as it is now. By default the source is recorded for a while, and hears of
    /// no checkpoint. One that claims or consumes anything by listing or reading must replace this.
    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        request.input(request.given.clone(), Reading::Open).await
    }
}
