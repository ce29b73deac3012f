//! Splits that are found while a job runs (files in a watched directory, new partitions of a topic).
//!
//! ```text
//! interval -> Source::discover(known) --------> numbered and assigned -> AddSplits to their tasks
//!       ^                                                                   |
//!       +-- sent again until a checkpoint contains them <-------------------+
//! ```
//! Checkpoints decide which splits are known. A split that is not in the restored checkpoint is found again
//! by the next attempt, and read from its beginning. So nothing needs to be durable between discovery and
//! reading.
//!
//! An attempt that follows a stop or a failure discovers once before its tasks are placed, so the splits that
//! it has missed hold the watermark back from the start. If a source does not answer, the attempt waits,
//! although it holds slots and committed output meanwhile. An error that cannot pass fails the job.
//!
//! Beside each later discovery the source sees the finished splits of the last checkpoint, since only their
//! positions tell how much was read. If one of them has got more input, the job fails.
//!
//! A coordinator that has adopted tasks learns their splits from their first checkpoint, and discovers new
//! ones only then. It triggers that checkpoint at once: a job without periodic checkpoints never saw a new
//! file again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join_all};
use weir_checkpoint::Manifest;
use weir_connector_api::{OperatorError, Split};
use weir_core::error::report;
use weir_core::{Clock, ErrorDomain, FencingToken, OperatorUid, RetryHint, Value};
use weir_graph::JobPlan;
use weir_graph::plan::{PlannedOperator, PlannedRole};
use weir_graph::rebuild::is_paused;
use weir_proto::v1;

use super::attempt::Attempt;
use super::background::{Background, BackgroundResult};
use super::plans::Plans;
use super::quiet_sources::discovery_pause;
use super::state::TaskKey;
use crate::config::seconds;
use crate::splits::enumerate::SplitListing;
use crate::splits::positions::{owned, splits_in};
use crate::splits::source::SourceSplits;
use crate::wire;

/// How long the first look for missed splits may take. Kafka's client gives its reason after 10 s.
const MISSED_TIMEOUT_MIN: Duration = Duration::from_secs(15);
/// How long later looks may take. Each gets twice the time of the slowest, so that a long listing ends.
const MISSED_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The splits of each source.
pub(super) type Splits = BTreeMap<OperatorUid, SourceSplits>;

/// The descriptions of the new splits of a source.
pub(super) type Discovered = Result<Vec<Value>, NotDiscovered>;

/// Why a source could not tell its new splits.
pub(super) struct NotDiscovered {
    pub(super) reason: String,
    /// The error code, unless the outside system may answer later.
    pub(super) lasting_code: Option<&'static str>,
    /// The error code, if the job must fail because it has missed input.
    pub(super) fatal_code: Option<&'static str>,
}

impl From<OperatorError> for NotDiscovered {
    fn from(error: OperatorError) -> Self {
        let may_heal = error.domain == ErrorDomain::External && error.retry != RetryHint::GiveUp;
        let reason = format!("{} [{}]", report(&error), error.code);
        NotDiscovered { reason, lasting_code: (!may_heal).then_some(error.code), fatal_code: None }
    }
}

async fn in_time<T>(
    clock: &dyn Clock,
    timeout: Duration,
    asked: impl Future<Output = Result<T, OperatorError>>,
) -> Result<T, NotDiscovered> {
    tokio::select! {
        biased;
        answer = asked => answer.map_err(NotDiscovered::from),
        () = clock.sleep(timeout) => {
            let reason = format!("it took longer than {}", seconds(timeout));
            Err(NotDiscovered { reason, lasting_code: None, fatal_code: None })
        }
    }
}

/// Runs a discovery beside the check for missed input. A check that fails or times out loses no new splits.
async fn found_unless_missed(
    uid: &OperatorUid,
    clock: &dyn Clock,
    timeout: Duration,
    found: impl Future<Output = Result<Vec<Value>, OperatorError>>,
    missed: impl Future<Output = Result<Option<OperatorError>, OperatorError>>,
) -> Discovered {
    let (found, missed) = join(in_time(clock, timeout, found), in_time(clock, timeout, missed)).await;
    match missed {
        Ok(None) => found,
        Ok(Some(missed)) => {
            let code = Some(missed.code);
            Err(NotDiscovered { reason: report(&missed), lasting_code: code, fatal_code: code })
        }
        Err(error) => {
            tracing::warn!(source = %uid, "cannot check finished splits for more input: {}", error.reason);
            found
        }
    }
}

/// The splits of the sources of one job.
pub(super) struct Discovery {
    listing: SplitListing,
    splits: Splits,
    /// The finished splits in the last checkpoint of the attempt, of each source that discovers.
    finished: BTreeMap<OperatorUid, Vec<Split>>,
    /// The tasks were adopted. Their first checkpoint tells which splits they have.
    awaits_checkpoint: bool,
    /// How long the next look for missed splits may take.
    missed_timeout: Duration,
    /// The sources whose last discovery has failed.
    failing: BTreeSet<OperatorUid>,
}

impl Discovery {
    pub(super) fn new(listing: SplitListing) -> Self {
        Discovery {
            listing,
            splits: Splits::new(),
            finished: BTreeMap::new(),
            awaits_checkpoint: false,
            missed_timeout: MISSED_TIMEOUT_MIN,
            failing: BTreeSet::new(),
        }
    }

    pub(super) fn splits(&self) -> &Splits {
        &self.splits
    }

    /// For a restart of regions, which resets the splits of their tasks.
    pub(super) fn splits_mut(&mut self) -> &mut Splits {
        &mut self.splits
    }

    /// Starts over with restored splits.
    pub(super) fn restore(&mut self, splits: Splits) {
        self.splits = splits;
    }

    /// Starts over with the splits of a checkpoint, which sources may divide anew.
    pub(super) fn redivide(&mut self, plan: &JobPlan, splits: Splits) {
        self.splits = splits;
        for vertex in &plan.vertices {
            if let Some(source) = vertex.operators.first().filter(|source| !is_paused(source))
                && let Some(splits) = self.splits.get_mut(&source.uid)
                && let Ok(source) = self.listing.registry.configured_source(&source.kind, &source.settings)
            {
                splits.redivide(|open| source.redivide(open, vertex.parallelism));
            }
        }
    }

    /// Gives sources without restored splits those that were listed. Returns whether all have theirs.
    pub(super) fn add_listed(&mut self, job: &Plans) -> bool {
        for source in job.operators(PlannedRole::Source) {
            if let Some(open) = job.splits.get(&source.uid) {
                let fresh = || SourceSplits { open: open.clone(), ..SourceSplits::default() };
                self.splits.entry(source.uid.clone()).or_insert_with(fresh);
            }
        }
        job.operators(PlannedRole::Source).all(|source| self.splits.contains_key(&source.uid))
    }

    pub(super) fn reset_missed_wait(&mut self) {
        self.missed_timeout = MISSED_TIMEOUT_MIN;
    }

    /// Discovers, after `pause`, the splits that came while no task ran. `false` if there can be none.
    pub(super) fn discover_missed(
        &self,
        job: &Plans,
        token: FencingToken,
        pause: Duration,
        background: &Background,
    ) -> bool {
        let timeout = self.missed_timeout;
        let sources = job.operators(PlannedRole::Source);
        let asked = sources.filter(|source| self.interval(source).is_some()).map(|source| {
            let (uid, found) = (source.uid.clone(), self.discover(source, Vec::new(), pause, timeout));
            async move { (uid, found.await) }
        });
        let asked: Vec<_> = asked.collect();
        if asked.is_empty() {
            return false;
        }
        let asked_at = self.listing.clock.monotonic();
        background
            .run(async move { BackgroundResult::MissedSplitsFound(token, asked_at, join_all(asked).await) });
        true
    }

    /// Adds the missed splits to those that the tasks start with. Returns the sources that did not answer.
    pub(super) fn add_missed(
        &mut self,
        plan: &JobPlan,
        waited: Duration,
        all: Vec<(OperatorUid, Discovered)>,
    ) -> Vec<(OperatorUid, NotDiscovered)> {
        self.missed_timeout = waited.saturating_mul(2).clamp(self.missed_timeout, MISSED_TIMEOUT_MAX);
        let mut unknown = Vec::new();
        for (uid, found) in all {
            let mut vertices = plan.vertices.iter();
            let vertex = vertices.find(|vertex| vertex.operators.iter().any(|source| source.uid == uid));
            match found {
                Ok(found) if found.is_empty() => {}
                Ok(found) => {
                    tracing::info!(source = %uid, count = found.len(), "new splits found");
                    let parallelism = vertex.map_or(1, |vertex| vertex.parallelism);
                    self.splits.entry(uid).or_default().add_open(found, parallelism);
                }
                Err(failure) => {
                    tracing::warn!(source = %uid, "cannot discover new splits: {}", failure.reason);
                    unknown.push((uid, failure));
                }
            }
        }
        unknown
    }

    /// The tasks of an attempt run: starts to discover splits, or waits for a checkpoint of adopted tasks.
    pub(super) fn begin(
        &mut self,
        job: &Plans,
        token: FencingToken,
        is_adopted: bool,
        background: &Background,
    ) {
        // It may be left from an earlier attempt. A file was read twice because two discoveries ran.
        self.awaits_checkpoint = false;
        self.finished.clear();
        for source in job.operators(PlannedRole::Source) {
            if !is_adopted {
                self.discover_later(&job.plan, source, token, background);
            } else if let (Some(_), Some(splits)) = (self.interval(source), self.splits.get_mut(&source.uid))
            {
                splits.may_be_more = true;
                self.awaits_checkpoint = true;
            }
        }
    }

    /// Whether a checkpoint is needed to learn which splits the tasks have.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.awaits_checkpoint
    }

    /// `None` unless the source can get new splits.
    fn interval(&self, source: &PlannedOperator) -> Option<Duration> {
        let properties = self.listing.registry.describe_source(&source.kind, &source.settings)?;
        properties.discovery_interval.filter(|_| !is_paused(source))
    }

    /// Discovers new splits of one source after its interval.
    fn discover_later(
        &self,
        plan: &JobPlan,
        source: &PlannedOperator,
        token: FencingToken,
        background: &Background,
    ) {
        let Some(interval) = self.interval(source) else { return };
        let uid = source.uid.clone();
        let pause = discovery_pause(plan, &uid, interval).max(Duration::from_millis(1));
        let finished = self.finished.get(&uid).cloned().unwrap_or_default();
        let found = self.discover(source, finished, pause, self.listing.timeout);
        background.run(async move { BackgroundResult::SplitsFound(token, uid, found.await) });
    }

    /// Asks a source, after `pause`, for missed input of the `finished` splits, and for splits other than
    /// those that are known now.
    fn discover(
        &self,
        source: &PlannedOperator,
        finished: Vec<Split>,
        pause: Duration,
        timeout: Duration,
    ) -> impl Future<Output = Discovered> + use<> {
        let configure = || self.listing.registry.configured_source(&source.kind, &source.settings);
        let checker = (!finished.is_empty()).then(configure);
        let configured = configure();
        let known = self.splits.get(&source.uid).map(|splits| splits.descriptions()).unwrap_or_default();
        let found = async move {
            let configured = configured?;
            configured.discover(known).await
        };
        let missed = async move {
            let Some(checker) = checker else { return Ok(None) };
            let checker = checker?;
            checker.missed_input(finished).await
        };
        let clock = self.listing.clock.clone();
        let uid = source.uid.clone();
        async move {
            if !pause.is_zero() {
                clock.sleep(pause).await;
            }
            found_unless_missed(&uid, &*clock, timeout, found, missed).await
        }
    }

    /// How many splits of a source were discovered in this attempt; `None` while it may have unknown ones.
    pub(super) fn found_count(&self, uid: &OperatorUid) -> Option<usize> {
        let splits = self.splits.get(uid);
        let is_unsure = self.failing.contains(uid) || splits.is_some_and(|splits| splits.may_be_more);
        (!is_unsure).then(|| splits.map_or(0, |splits| splits.found.len()))
    }

    /// What to tell the user, if discovery has just begun to fail. The job goes on with the splits it has.
    pub(super) fn new_failure(&mut self, uid: &OperatorUid, found: &Discovered) -> Option<String> {
        let Err(NotDiscovered { reason, .. }) = found else {
            self.failing.remove(uid);
            return None;
        };
        let is_new = self.failing.insert(uid.clone());
        is_new.then(|| format!("source '{uid}' cannot list new splits, and keeps trying: {reason}"))
    }

    /// Assigns the splits that were found, and schedules the next discovery.
    pub(super) fn found(
        &mut self,
        plan: &JobPlan,
        attempt: &Attempt,
        uid: &OperatorUid,
        found: Discovered,
        background: &Background,
    ) {
        let sources = plan
            .vertices
            .iter()
            .flat_map(|vertex| vertex.operators.iter().map(move |source| (vertex, source)));
        let Some((vertex, source)) = sources.into_iter().find(|(_, source)| source.uid == *uid) else {
            return;
        };
        let splits = self.splits.entry(uid.clone()).or_default();
        match found {
            Ok(found) if found.is_empty() => {}
            Ok(found) => {
                tracing::info!(source = %uid, count = found.len(), "new splits found");
                splits.add(found, vertex.parallelism);
            }
            Err(error) => tracing::warn!(source = %uid, "cannot discover new splits: {}", error.reason),
        }
        let split_count = (splits.open.len() + splits.finished.len() + splits.found.len()) as u32;
        for (subtask, own) in splits.found_by_owner() {
            let own = own.into_iter().filter(|found| !found.is_taken);
            let own: Vec<_> = own.map(|found| wire::split(&found.split)).collect();
            let task = TaskKey { vertex: vertex.id, subtask };
            if let (false, Some(link)) = (own.is_empty(), attempt.link_of(task)) {
                let (task, operator) = (Some(task.into()), uid.0.clone());
                let assignment = v1::SplitAssignment { task, operator, split_count, splits: own };
                link.add_splits(v1::AddSplits {
                    token: Some(attempt.wire_token()),
                    assignment: Some(assignment),
                });
            }
        }
        self.discover_later(plan, source, attempt.token(), background);
    }

    /// A checkpoint has all its answers. The splits in it need not be sent again.
    pub(super) fn taken(&mut self, job: &Plans, manifest: &Manifest, background: &Background) {
        for source in &manifest.operators {
            if let Some(splits) = self.splits.get_mut(&source.uid) {
                splits.taken(source);
            }
        }
        if self.awaits_checkpoint {
            self.begin(job, manifest.attempt, false, background);
        }
        for source in job.operators(PlannedRole::Source) {
            if self.interval(source).is_some() {
                let mut finished = splits_in(manifest, &source.uid);
                finished.retain(|split| split.is_finished);
                self.finished.insert(source.uid.clone(), owned(finished));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use weir_connector_api::SystemClock;

    use super::*;

    async fn beside(
        missed: impl Future<Output = Result<Option<OperatorError>, OperatorError>>,
    ) -> Result<Vec<Value>, Option<&'static str>> {
        let uid = OperatorUid::from("in");
        let clock = SystemClock::default();
        let found = ready(Ok(vec![Value::from("new")]));
        let found = found_unless_missed(&uid, &clock, Duration::from_millis(1), found, missed).await;
        found.map_err(|error| error.fatal_code)
    }

    #[tokio::test]
    async fn new_splits_are_found_although_the_check_for_missed_input_fails_or_hangs() {
        let new = Ok(vec![Value::from("new")]);
        assert_eq!(beside(ready(Err(OperatorError::external("file-read", "no answer")))).await, new);
        assert_eq!(beside(pending()).await, new);
        let changed = OperatorError::user("file-changed", "it has grown");
        assert_eq!(beside(ready(Ok(Some(changed)))).await, Err(Some("file-changed")));
    }
}
