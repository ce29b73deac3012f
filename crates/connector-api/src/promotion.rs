//! What the promotion of a standby site asks of connectors.
//!
//! A sink *retires* a run of the primary: it writes a fence beside the run's markers that no attempt can
//! pass. The markers cannot move after that, so they tell what the standby will publish a second time.
//!
//! Runs are retired from the newest to the oldest, because a run publishes its first cut through the markers
//! of the run before it.

use weir_core::{AttemptNumber, CheckpointId, FencingToken, Incarnation, SubtaskIndex};

use crate::{CommitContext, CommittedCut, OperatorError, PinnedOutput, Result};

/// The token that retires a run. It is greater than that of any attempt.
pub const RETIRED: FencingToken = FencingToken { term: u64::MAX, attempt: AttemptNumber(u32::MAX) };

/// The code of [`retired`].
pub const SITE_FENCED: &str = "site-fenced";

/// The error of a run that finds itself retired at `target`.
pub fn retired(target: &str) -> OperatorError {
    let message =
        format!("a standby site was promoted, and has taken over {target}: this job must not run here again");
    OperatorError::external(SITE_FENCED, message).permanent()
}

/// How far a promotion goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Changes nothing, and does not disturb a primary that still runs.
    Preview,
    /// Retires the run. It may be repeated.
    Fence,
}

/// When a sink last had output, up to some checkpoint. A target without its marker is a replica that lags.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastOutput {
    /// It has had none.
    Never,
    /// At this checkpoint of this run, which may be one that the job has gone on from.
    At(Incarnation, CheckpointId),
    /// Under a release that did not record it.
    Unknown,
}

/// One sink of one run of the primary.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PrimarySink {
    /// Has the job and incarnation of the run, the token [`RETIRED`], and no slot. `published` is the last
    /// checkpoint of this run that the standby takes for published; 0 for none.
    pub context: CommitContext,
    /// What the copied checkpoint has of the sink. `None` for a later run, all of whose output repeats.
    pub copy: Option<PinnedOutput>,
    /// Whether the run is known to have stopped at the copied checkpoint, with no row after it.
    pub has_stopped: bool,
    /// The last output up to the copy, which the standby does not write again.
    pub last_output: LastOutput,
}

impl PrimarySink {
    /// The sink of a run that may have gone on after the copy.
    pub fn new(context: CommitContext, copy: Option<PinnedOutput>) -> PrimarySink {
        let context = CommitContext { token: RETIRED, slot: None, ..context };
        let last_output = if copy.is_some() { LastOutput::Unknown } else { LastOutput::Never };
        PrimarySink { context, copy, has_stopped: false, last_output }
    }

    /// The context for one of its slots.
    pub fn slot(&self, slot: u32) -> CommitContext {
        CommitContext { slot: Some(SubtaskIndex(slot)), ..self.context.clone() }
    }

    /// The copied checkpoint; 0 if it is not of this run.
    pub fn copied(&self) -> CheckpointId {
        self.copy.as_ref().map_or(CheckpointId(0), |copy| copy.checkpoint)
    }

    /// Whether a target may lack output from before the copy, where only cuts with output move a marker.
    /// `reached` reads the checkpoint in the marker of a run; 0 for none.
    ///
    /// **Errors**: those of `reached`.
    pub fn may_lack(&self, reached: impl Fn(Incarnation) -> Result<CheckpointId>) -> Result<bool> {
        let own = reached(self.context.incarnation)?;
        Ok(match self.last_output {
            LastOutput::Never => false,
            LastOutput::At(run, last) if run == self.context.incarnation => own < last,
            // A run publishes nothing before all output of earlier runs.
            LastOutput::At(run, last) => own == CheckpointId(0) && reached(run)? < last,
            LastOutput::Unknown => own < self.context.published,
        })
    }

    /// The checkpoint of a marker's cut; 0 if that is the cut which the run started from.
    pub fn checkpoint_of(&self, cut: Option<CommittedCut>) -> CheckpointId {
        let own = cut.filter(|cut| cut.incarnation == self.context.incarnation);
        own.map_or(CheckpointId(0), |cut| cut.checkpoint)
    }

    /// The outlook of a fenced `target` that has output of the run up to the checkpoint `last`.
    pub fn published_until(&self, last: CheckpointId, target: &str) -> Outlook {
        let first = self.copied().0 + 1;
        let which = match &self.copy {
            _ if last.0 < first => {
                return Outlook::new(Effect::Exact, format!("{target} has no output from after the copy"));
            }
            None => format!("a later run, up to its checkpoint {last}"),
            Some(_) if last.0 == first => format!("checkpoint {last}"),
            Some(_) => format!("checkpoints {first} to {last}"),
        };
        Outlook::new(Effect::Repeats, format!("{target} already has the output of {which}"))
    }

    /// The outlook of a `target` that does not show all output up to the copy, such as a replica.
    pub fn behind(&self, target: &str) -> Outlook {
        let text = format!(
            "{target} does not show the output up to checkpoint {}: if it is a mirror or a replica, it \
             lacks what has not reached it, and may get later output twice",
            self.copied()
        );
        Outlook::new(Effect::MayLack, text).unfenced()
    }

    /// The outlook of a `target` that does not exist. A later run may not have created it yet.
    pub fn absent(&self, target: &str) -> Outlook {
        let effect = if self.copy.is_some() { Effect::MayLack } else { Effect::Exact };
        Outlook::new(effect, format!("the standby's coordinator does not find {target}")).unfenced()
    }

    /// The outlook of a sink without markers.
    pub fn unmarked(&self) -> Outlook {
        match self.has_stopped {
            true => Outlook::new(Effect::Exact, "the primary has stopped at the copy"),
            false => Outlook::new(Effect::Repeats, "what the primary sent after the copy is sent again"),
        }
        .unfenced()
    }
}

/// What a promotion does to rows, from the mildest effect to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    /// Each row counts once.
    Exact,
    /// Some rows may count twice. A person has to agree.
    Repeats,
    /// Some rows may be missing, and others count twice. A person has to agree.
    MayLack,
}

/// What a source or sink expects of a promotion.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Outlook {
    /// What happens to rows.
    pub effect: Effect,
    /// Why, for a person; lowercase, no full stop.
    pub text: String,
    /// Whether a primary that still runs can write on after [`Step::Fence`].
    pub is_unfenced: bool,
}

impl Outlook {
    /// The outlook of a source, or of a sink that can be fenced.
    pub fn new(effect: Effect, text: impl Into<String>) -> Outlook {
        Outlook { effect, text: text.into(), is_unfenced: false }
    }

    /// The outlook of a sink whose rows never leave its cluster.
    pub fn local() -> Outlook {
        Outlook::new(Effect::Exact, "the sites share none of its output")
    }

    /// The same outlook for a sink that cannot be fenced.
    pub fn unfenced(self) -> Outlook {
        Outlook { is_unfenced: true, ..self }
    }
}

/// What a source does if the standby reads a mirror, in which its positions mean nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnMirror {
    /// It refuses the promotion.
    Refuse,
    /// It finds its positions again by the timestamps of records, and may read some twice.
    ResumeByTimestamp,
}
