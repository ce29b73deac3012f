//! The decisions of the job, as a reader gets them: which, how often, and when.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::surroundings::Surroundings;
use crate::truth::{DETECTORS, Detector, Hits};

/// The revision of the rules is the sum of their versions: seven rules as the job begins, then a shadow of
/// one, then its promotion.
pub const FIRST_REVISION: i64 = 7;
pub const SHADOW_REVISION: i64 = 8;
pub const PROMOTED_REVISION: i64 = 9;
/// Cards of the probes that `feed` sends: enough for every partition and subtask to get some.
pub const PROBES: u32 = 16;

/// How far the run is, for all its threads.
#[derive(Default)]
pub struct Progress {
    pub sent: AtomicUsize,
    /// Transactions that have a decision.
    pub decided: AtomicUsize,
    /// The greatest that a decision had.
    pub revision: AtomicI64,
    /// A bit for each card of a probe that was decided with its status.
    pub known_probes: AtomicU32,
    pub has_ended: AtomicBool,
}

/// What came for one transaction: of several decisions the last, with the time of the first.
#[derive(Clone, Copy, Default)]
pub struct Decided {
    pub count: u8,
    pub revision: u8,
    pub hits: Hits,
    /// The rule that gave the action.
    pub rule: Option<Detector>,
    pub is_block: bool,
    /// **Units**: microseconds since the start of the run.
    pub seen_us: u64,
}

#[derive(Deserialize)]
struct Decision<'t> {
    txn_id: i64,
    status_since: Option<&'t str>,
    action: &'t str,
    rule: Option<&'t str>,
    #[serde(borrow)]
    fired: Vec<Fired<'t>>,
    skipped: Option<&'t str>,
    revision: u8,
}

#[derive(Deserialize)]
struct Fired<'t> {
    rule: &'t str,
}

impl Decision<'_> {
    fn detector(&self, rule: &str) -> anyhow::Result<Detector> {
        let found = DETECTORS.iter().find(|(_, name, _)| *name == rule);
        Ok(match found.with_context(|| format!("the rule '{rule}' has fired, whose truth is not known"))?.0 {
            Detector::StrictTravel if i64::from(self.revision) >= PROMOTED_REVISION => Detector::Travel,
            detector => detector,
        })
    }
}

/// Reads decisions until the run has ended. Returns what came for each of `count` transactions.
pub fn follow(
    surroundings: &dyn Surroundings,
    progress: &Progress,
    count: usize,
    start: Instant,
) -> anyhow::Result<Vec<Decided>> {
    let mut all = vec![Decided::default(); count];
    let mut take = |text: &str| {
        let decision: Decision<'_> =
            serde_json::from_str(text).with_context(|| format!("not a decision: {text}"))?;
        ensure!(decision.skipped.is_none(), "a rule has failed: {text}");
        let Ok(id) = usize::try_from(decision.txn_id) else {
            let probe = decision.txn_id.rem_euclid(PROBES.into());
            progress.known_probes.fetch_or(u32::from(decision.status_since.is_some()) << probe, Relaxed);
            return Ok(());
        };
        let decided = all.get_mut(id).with_context(|| format!("a decision about nothing: {text}"))?;
        if decided.count == 0 {
            decided.seen_us = start.elapsed().as_micros() as u64;
            progress.decided.fetch_add(1, Relaxed);
        }
        let fired = decision.fired.iter().map(|fired| decision.detector(fired.rule));
        *decided = Decided {
            count: decided.count.saturating_add(1),
            revision: decision.revision,
            hits: Hits::of(fired.collect::<anyhow::Result<Vec<_>>>()?),
            rule: decision.rule.map(|rule| decision.detector(rule)).transpose()?,
            is_block: decision.action == "block",
            seen_us: decided.seen_us,
        };
        progress.revision.fetch_max(decision.revision.into(), Relaxed);
        Ok(())
    };
    surroundings.follow(&mut take, &|| progress.has_ended.load(Relaxed))?;
    Ok(all)
}
