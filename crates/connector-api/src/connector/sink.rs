//! A kind of sink, and a sink with parsed settings.

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_core::{Settings, SinkInput};

use super::{SettingsMap, checked};
use crate::commit::{CommitContext, CommittedCut};
use crate::division::{Division, Shares};
use crate::places::Places;
use crate::promotion::{Outlook, PrimarySink, Step};
use crate::reconcile::KeyedTarget;
use crate::rehearsal::{Scratch, ScratchContext};
use crate::sink::{Committable, SinkCommitter, SinkContext, SinkState, SinkWriter};
use crate::{OperatorError, Result};

/// A kind of sink. It holds what comes from the process, like credentials.
pub trait SinkFactory: Send + Sync {
    /// The kind in a job graph, like `file_sink`.
    fn kind(&self) -> &'static str;

    /// Parses and checks the settings; `None` after recording problems. Pure: touches no file or network.
    /// The `settings` name their operator only at planning, so take no name from that.
    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>>;

    /// Parses the settings of a planned job. The default goes on despite problems that leave a sink.
    fn configure_checked(&self, settings: &SettingsMap) -> Result<Box<dyn Sink>> {
        checked(settings, |settings| self.configure(settings))
    }

    /// Its data sets, and all that it connects to. With `None`, a cluster with a residency list refuses it
    /// unless its kind is listed. Pure.
    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        None
    }

    /// How all sinks of this kind take part in checkpoints.
    fn commit_rules(&self) -> CommitRules {
        CommitRules::default()
    }

    /// Adds the defaults that differ in a job without checkpoints. The settings are not checked yet. Pure.
    fn add_defaults_without_checkpoints(&self, _settings: &mut SettingsMap) {}
}

/// How a kind of sink takes part in checkpoints, whatever its settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitRules {
    /// Whether it has hidden output that must be pinned for savepoints, and swept when the job ends.
    pub has_hidden_output: bool,
    /// Whether one subtask can go back to the last checkpoint while the others write on
    /// ([`SinkContext::restarted_within`]). Otherwise its failure restarts the whole job.
    pub restarts_by_subtask: bool,
    /// Whether the committer gets a restored cut also without output, provided that the sink has had rows. It
    /// can then check that those are still there. A published cut comes again only if the sink has saved no
    /// [target](crate::target).
    pub checks_restored_cut: bool,
    /// Whether its system forgets the markers of a job that has ended. The next run of a named job then gets
    /// no output that is known to be published.
    pub markers_expire: bool,
    /// Whether rows of one such sink may refer to rows of another, as by a foreign key. The sinks of this
    /// kind in a job then publish each checkpoint together. Other sinks do not wait for each other.
    pub publishes_in_step: bool,
    /// Whether each commit adds a version to a table, whose metadata keeps it for days.
    pub adds_versions: bool,
}

/// What the engine must know of a sink with a given input.
#[derive(Clone, Debug, Default)]
pub struct SinkProperties {
    /// Most subtasks it can run with, if limited (1 for a single output file).
    pub parallelism_max: Option<u32>,
    /// Which changes it takes.
    pub takes: SinkInput,
    /// Whether it takes the job's keys for object stores (`s3.*`) where its settings have none.
    pub takes_store_keys: bool,
    /// Columns by which its input must be partitioned, if any.
    pub partition_by: Option<Vec<String>>,
    /// Columns whose equal values must stay in the order in which a subtask has sent them. Unlike
    /// `partition_by`, this adds no exchange.
    pub order_key: Vec<String>,
    /// Refuses a job with checkpoints whose input may delete a key of `partition_by`: says why, and what to
    /// set.
    pub refuses_deletions: Option<String>,
    /// Whether a part of the input would do harm, because the output replaces other rows. All sources of the
    /// job must then be bounded, and it cannot be stopped: a writer cannot tell that from the end of its
    /// input.
    pub needs_whole_input: bool,
    /// Whether its output goes through the write-ahead log, and shows only after a commit, although it has no
    /// [slots](Sink::slots). With slots it always does.
    pub writes_ahead_without_slots: bool,
    /// What can go wrong when a job with this sink changes its parallelism, and how to avoid it.
    pub rescale_risk: Option<&'static str>,
}

/// A sink with parsed settings. It needs `describe` and `writer`.
#[async_trait]
pub trait Sink: Send + 'static {
    /// Checks the sink against its input, and describes it; `None` after recording problems in the `settings`
    /// that it was parsed from. Pure.
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties>;

    /// Opens a writer in a worker.
    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>>;

    /// Opens a committer in a worker; if the sink has slots, for one of them. The default is for a sink that
    /// prepares no output.
    async fn committer(self: Box<Self>, _context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(NothingToCommit))
    }

    /// The number of sink slots, which is not smaller than its greatest parallelism; `None` for a sink
    /// without slots. Pure.
    fn slots(&self) -> Option<u32> {
        None
    }

    /// Where the sink writes; `None` when other sinks cannot interfere. May look at the disk.
    fn output_location(&self) -> Option<OutputLocation> {
        None
    }

    /// Looks at the outside system before the job is accepted. Returns risks, as sentences for the person who
    /// submits it. The coordinator calls it once per submission.
    ///
    /// **Errors**: what would stop the job later. The job is refused with this message.
    async fn preflight(self: Box<Self>, _input: &Schema) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Settings to add to the `given` ones, which record the outside system as the job finds it, like the
    /// version of a table. The coordinator asks once per submission, before any source lists its splits, and
    /// keeps them in the job.
    ///
    /// **Errors**: the job is refused with this message.
    async fn settings_at_submission(self: Box<Self>, _given: &SettingsMap) -> Result<SettingsMap> {
        Ok(SettingsMap::new())
    }

    /// Checks that the sink can restore the state of a checkpoint. A job whose sink cannot is refused when it
    /// is submitted. Pure.
    ///
    /// **Errors**: why it cannot. The default checks that each subtask of the checkpoint has a sink slot.
    fn check_restore(&self, _input: &Schema, restored: &[SinkState]) -> Result<()> {
        check_slots(self.slots(), restored)
    }

    /// Says which subtask restores what. With `None` each gets the state of all. A writer must still take
    /// that: nothing is divided for one subtask. Pure.
    fn divide_state(&self, _division: &Division<'_>) -> Option<Shares> {
        None
    }

    /// For a standby site: shuts a run of the primary site out for good, and says what it has published after
    /// the standby's copy. The standby's coordinator calls it at a [promotion](crate::promotion). The default
    /// is for a sink without markers.
    ///
    /// **Errors**: the outside system does not answer, or refuses. The job is not promoted.
    async fn retire(self: Box<Self>, primary: &PrimarySink, _step: Step) -> Result<Outlook> {
        Ok(primary.unmarked())
    }

    /// For a rebuild: describes its target if that keeps one row for each key; `None` if the sink appends.
    /// `given` are the settings that it was parsed from. Pure.
    fn keyed_target(&self, _given: &SettingsMap, _input: &Schema) -> Option<KeyedTarget> {
        None
    }

    /// For `weir chaos --scratch`: describes a place that stands in for the destination. Pure.
    ///
    /// **Errors**: why there is none. The sink's rows are captured then.
    fn scratch(self: Box<Self>, _context: ScratchContext<'_>) -> Result<Scratch, String> {
        Err("this kind of sink has no scratch place".to_owned())
    }
}

/// The committer of a sink whose output is visible at once or never.
struct NothingToCommit;

#[async_trait]
impl SinkCommitter for NothingToCommit {
    async fn publish(&mut self, _cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        match committables.first() {
            None => Ok(()),
            Some(first) => {
                Err(OperatorError::internal(format!("'{}' never prepares anything to publish", first.sink)))
            }
        }
    }
}

/// Checks that each subtask of a checkpoint has a sink slot of its own. Otherwise its output would go through
/// the slot of another subtask, whose marker says nothing about it: it would be left out, or published twice.
fn check_slots(slots: Option<u32>, restored: &[SinkState]) -> Result<()> {
    let subtasks = restored.iter().map(|state| state.subtask.0 + 1).max().unwrap_or(0);
    match slots {
        Some(slots) if subtasks > slots => Err(OperatorError::user(
            "sink-state",
            format!(
                "{subtasks} subtasks wrote the output of the checkpoint, and the sink has room for {slots} \
                 now: keep its settings, or rescale the job before the savepoint is taken"
            ),
        )),
        _ => Ok(()),
    }
}

/// Where a sink writes, to find out whether another sink writes there too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputLocation {
    /// Its canonical address, with slashes between segments.
    pub address: String,
    /// Whether the sink owns the location, because it replaces a file. Otherwise several sinks may write
    /// there, under different names.
    pub is_exclusive: bool,
}

impl OutputLocation {
    /// Whether two sinks that run at the same time would overwrite each other's output.
    pub fn collides(&self, other: &OutputLocation) -> bool {
        let (one, two) = (self.address.trim_end_matches('/'), other.address.trim_end_matches('/'));
        let is_below =
            |place: &str, above: &str| place.strip_prefix(above).is_some_and(|rest| rest.starts_with('/'));
        match one == two {
            true => self.is_exclusive || other.is_exclusive,
            // Nothing can be below a file.
            false => self.is_exclusive && is_below(two, one) || other.is_exclusive && is_below(one, two),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_of_a_subtask_without_a_slot_is_refused() {
        let state = |subtask| SinkState {
            subtask: weir_core::SubtaskIndex(subtask),
            values: Vec::new(),
            tables: Vec::new(),
        };
        let restored = [state(0), state(3)];
        for (slots, fits) in [(None, true), (Some(4), true), (Some(3), false)] {
            assert_eq!(check_slots(slots, &restored).is_ok(), fits, "{slots:?}");
        }
        assert!(check_slots(Some(1), &[]).is_ok(), "a job that starts without a checkpoint");
    }

    #[test]
    fn sinks_collide_where_one_would_lose_rows() {
        let file = |address: &str| OutputLocation { address: address.to_owned(), is_exclusive: true };
        let directory = |address: &str| OutputLocation { address: address.to_owned(), is_exclusive: false };
        for (collide, one, two) in [
            (true, file("/out/a.csv"), file("/out/a.csv")),
            (true, file("/out/a.csv"), directory("/out/a.csv/")),
            (true, file("/out/a.csv"), file("/out/a.csv/b.csv")),
            (false, file("/out/a.csv"), file("/out/a.csv.gz")),
            (false, file("/out/a.csv"), directory("/out")),
            (false, directory("/out"), directory("/out")),
            (false, directory("/out"), directory("/out/b")),
        ] {
            assert_eq!((one.collides(&two), two.collides(&one)), (collide, collide), "{one:?} {two:?}");
        }
    }
}
