//! What a source adds so that a named job can be rebuilt: it reads its history once more, beside the run that
//! serves.
//!
//! A rebuild goes in **rounds**. Each is an ordinary job that starts from the last checkpoint of the round
//! before it, and reads up to the positions of a checkpoint of the serving run. The last round reads up to
//! the cut, and the next run goes on from there.

use std::collections::BTreeMap;

use async_trait::async_trait;
use weir_core::{OperatorUid, Value};

use crate::{Result, Split};

/// A split as a checkpoint has it.
#[derive(Clone, Debug, PartialEq)]
pub struct SavedSplit {
    /// Its description and position.
    pub split: Split,
    /// Whether it was read to its end.
    pub is_finished: bool,
}

/// The source that a rebuild reads again.
#[derive(Clone, Copy, Debug)]
pub struct ReplayRequest<'a> {
    /// Its name.
    pub uid: &'a OperatorUid,
    /// Its settings in the revision that is built, already checked.
    pub settings: &'a BTreeMap<String, Value>,
    /// Its splits in a checkpoint of the serving run; `None` if that run does not have the source.
    pub served: Option<&'a [SavedSplit]>,
    /// Its settings in that run, if it has [`ReplayRequest::served`]. They tell which input the revision
    /// adds. Their sealed secrets may not open any more, so they only serve to compare names.
    pub served_settings: Option<&'a BTreeMap<String, Value>>,
    /// The user accepts a history that begins at this time, or later if no more is left. Without it, the
    /// source begins where the job once began. **Units**: microseconds since 1970.
    pub since_unix_us: Option<i64>,
    /// A name for what the rebuild must create on a server, of at most 50 lowercase letters, digits and `_`.
    /// It is the same in all rounds and for all sources of one rebuild.
    pub scratch_name: &'a str,
}

/// How much of its history a source still has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Which records are gone although the job has read them, or may have, as a clause.
    pub expired: Option<String>,
    /// If some are gone: the time from which all records are left. **Units**: microseconds since 1970.
    pub complete_since_unix_us: Option<i64>,
    /// Whether it gives the present rows of a table, and not the changes that have led to them.
    pub is_snapshot: bool,
}

/// How far a source has come in a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayProgress {
    /// What it has read in all rounds so far.
    pub read: u64,
    /// What it will have read at the end of this round; 0 if that is not known.
    pub total: u64,
    /// What the two count, like `records`.
    pub unit: &'static str,
    /// Whether it reads nothing more in this round.
    pub is_done: bool,
}

/// Reads the history of a source again. The coordinator calls it, and may repeat every call.
#[async_trait]
pub trait Replay: Send + Sync {
    /// Looks at what is left of the history, and changes nothing.
    ///
    /// **Errors**: the source cannot be read again with these settings. The rebuild is refused with this
    /// message.
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History>;

    /// The settings of the source in a round. With them it has the same schema, and neither moves nor claims
    /// anything that the serving run uses. Without a checkpoint it begins at the start of its history.
    ///
    /// It reads exactly up to [`ReplayRequest::served`], or without them up to the present end of its input.
    /// A snapshot may take it further. At that point its reader returns `SplitFinished` for each split, so
    /// that the watermark can go to where the round ends. It never returns `EndOfInput`, and its positions
    /// call a split finished only if an ordinary reader's would.
    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<BTreeMap<String, Value>>;

    /// Judges the splits in a checkpoint of the round that has these settings. Pure.
    fn progress(&self, round_settings: &BTreeMap<String, Value>, built: &[SavedSplit]) -> ReplayProgress;

    /// Whether the build has read something that the serving run has not. That run is not cut then. Pure.
    fn is_ahead(&self, _built: &[SavedSplit], _served: &[SavedSplit]) -> bool {
        false
    }

    /// Rewrites the splits in the last checkpoint of the last round, so that the source goes on from there
    /// with [`ReplayRequest::settings`]. No run serves any more, and what the rounds have created is still
    /// there.
    async fn resume(&self, _request: ReplayRequest<'_>, _built: &mut [SavedSplit]) -> Result<()> {
        Ok(())
    }

    /// Checks that the source can go back to the splits of an older checkpoint, and changes nothing.
    ///
    /// **Errors**: the input behind them is gone. A rewind is refused with this message.
    async fn check_rewind(&self, settings: &BTreeMap<String, Value>, splits: &[SavedSplit]) -> Result<()>;

    /// Moves the `listed` splits of a source without state back to where the served ones began. The
    /// coordinator asks if the source starts at offsets that its own job has committed.
    ///
    /// **Errors**: its system does not answer.
    async fn start_as_served(&self, _request: ReplayRequest<'_>, _listed: &mut [Split]) -> Result<()> {
        Ok(())
    }

    /// Whether a split that was saved under the settings `before` is of data that `now` does not name. A
    /// restore leaves it out.
    fn is_unnamed(
        &self,
        _before: &BTreeMap<String, Value>,
        _now: &BTreeMap<String, Value>,
        _description: &Value,
    ) -> bool {
        false
    }

    /// Whether a snapshot would get the source past this failure, as after a truncation. Pure.
    fn is_cured_by_snapshot(&self, _code: &str, _message: &str) -> bool {
        false
    }

    /// Removes what the rounds have created on a server. Also called if there never was a round.
    async fn release(&self, _request: ReplayRequest<'_>) -> Result<()> {
        Ok(())
    }
}
