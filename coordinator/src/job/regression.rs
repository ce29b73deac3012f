//! Judges each checkpoint of a stream: has a step turned most of its records into dead letters? Pure.
//!
//! It reads the counters of a manifest before that is committed, so the next run reads those records again.
//! A few records prove nothing, and are committed as dead letters. Only on probation, where a commit would
//! keep them from the revision before, are their checkpoints held back until more records decide, or until
//! the wait does harm. A stream without checkpoints is judged by the counters that its tasks report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message;
use weir_checkpoint::{CheckpointKind, Manifest, OperatorState};
use weir_core::{CheckpointId, OperatorUid, Value};
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, OutputTag, PlannedOperator, Target};
use weir_proto::v1;

use super::counters::{BAD_RECORDS, RECORDS_IN, total};
use super::rejections::{Rejection, TO_GO_ON};

/// Fewer bad records may be chance.
const BAD_MIN: u64 = 10;
/// After a hold, so many are enough if none was good. One update of a row is two records.
const ALL_BAD_MIN: u64 = 3;
/// How long a hold may keep output or a request waiting.
const AWAITED_HOLD_MAX: Duration = Duration::from_secs(15);
/// How long it lasts otherwise. Sources keep their input meanwhile, and a restart reads it again.
const HOLD_MAX: Duration = Duration::from_secs(300);
/// How often a stream without checkpoints is judged.
const REPORTS_INTERVAL: Duration = Duration::from_secs(5);

/// What becomes of a checkpoint.
#[derive(Debug)]
pub(super) enum Verdict {
    Commit,
    /// It is given up, and the job goes on.
    Hold(Rejection),
    Fail(Rejection),
}

/// A checkpoint or savepoint that all tasks have answered.
pub(super) struct Candidate<'a> {
    pub(super) manifest: &'a Manifest,
    /// What a rollback would go on from.
    pub(super) last: Option<&'a Manifest>,
    pub(super) plan: &'a JobPlan,
    /// Whether a request or a source waits for it.
    pub(super) is_awaited: bool,
    /// The steps whose bad records are lost.
    pub(super) watched: &'a [OperatorUid],
    /// Then the other steps count too.
    pub(super) is_on_probation: bool,
}

/// Judges the checkpoints of one master.
#[derive(Default)]
pub(super) struct RegressionWatch {
    /// Those of the checkpoint that the master began with.
    shares_before: Option<BadShares>,
    /// The steps of the revision before. A master that began with a checkpoint of this run knows none.
    steps_before: Vec<v1::Operator>,
    /// The counts of each step at the last checkpoint up to which most of its records were good. On a slow
    /// stream, the bad records of many checkpoints add up from there.
    shares_when_well: BadShares,
    hold: Option<Hold>,
}

struct Hold {
    /// The last checkpoint before it.
    after: CheckpointId,
    ends_at: Duration,
}

impl RegressionWatch {
    pub(super) fn judge(&mut self, candidate: &Candidate<'_>, now: Duration) -> Verdict {
        let Candidate { manifest, last, plan, is_awaited, watched, is_on_probation } = *candidate;
        let shares = BadShares::of(manifest);
        let last_shares = last.map(BadShares::of).unwrap_or_default();
        let before = self.shares_before.get_or_insert_with(|| {
            self.steps_before = last.filter(|last| last.job != manifest.job).map(steps).unwrap_or_default();
            self.shares_when_well = last_shares.clone();
            last_shares.clone()
        });
        // SQL renumbers its steps, so a revision is not to blame if any step used to reject many.
        let is_to_blame = is_on_probation
            && !before.0.values().any(|share| share.bad >= BAD_MIN && share.bad > share.all() / 4);
        for (step, share) in last_shares.since(&self.shares_when_well).0 {
            if !share.is_mostly_bad() {
                self.shares_when_well.0.insert(step.clone(), last_shares.0[&step]);
            }
        }
        let mut certain = shares.since(&self.shares_when_well).0;
        certain.retain(|_, share| share.bad >= BAD_MIN && share.is_mostly_bad());
        let is_failing = |(step, share): &(&OperatorUid, &Share)| {
            is_to_blame || watched.contains(step) && share.stops_stream(step, plan)
        };
        if let Some(certain) = certain.iter().find(is_failing) {
            return Verdict::Fail(failure(certain));
        }
        // A savepoint commits nothing.
        if !is_to_blame || manifest.kind == CheckpointKind::Savepoint {
            return Verdict::Commit;
        }
        let mut suspects = shares.since(before).0;
        suspects.retain(|_, share| share.is_mostly_bad());
        let recent = shares.since(&last_shares);
        suspects.retain(|step, _| {
            recent.0[step].is_all_bad() && !is_unchanged(step, &steps(manifest), &self.steps_before)
        });
        let Some(suspect) = suspects.keys().next() else { return Verdict::Commit };
        let after = last.map_or(CheckpointId(0), |last| last.checkpoint);
        self.hold.take_if(|hold| hold.after != after);
        let hold = self.hold.get_or_insert(Hold { after, ends_at: now + HOLD_MAX });
        let has_taken_rows = |sink| recent.0.get(sink).is_some_and(|share| share.all() > share.bad);
        if is_awaited || sinks_of_results(plan).into_iter().any(has_taken_rows) {
            hold.ends_at = hold.ends_at.min(now + AWAITED_HOLD_MAX);
        }
        if now < hold.ends_at {
            let sentence = "it has rejected all its records since the last checkpoint. Checkpoints wait for \
                            more records, so that a rollback could read these again";
            return Verdict::Hold(Rejection { operator: suspect.clone(), sentence: sentence.to_owned() });
        }
        let failed = suspects.iter().find(|(_, share)| share.bad >= ALL_BAD_MIN && share.is_all_bad());
        failed.map_or(Verdict::Commit, |failed| Verdict::Fail(failure(failed)))
    }
}

/// Judges one attempt of a stream without checkpoints.
#[derive(Default)]
pub(super) struct ReportWatch {
    /// The counts of each step when most of its records were last good.
    shares_when_well: BadShares,
    /// The steps that the last judgement found failing. A report can come between the bad records of a batch
    /// and its rows, so only the next judgement confirms that.
    suspects: BTreeSet<OperatorUid>,
    due_at: Duration,
}

impl ReportWatch {
    /// For an attempt that begins with the counters of `restored`.
    pub(super) fn new(restored: Option<&Manifest>, now: Duration) -> Self {
        ReportWatch {
            shares_when_well: restored.map(BadShares::of).unwrap_or_default(),
            suspects: BTreeSet::new(),
            due_at: now + REPORTS_INTERVAL,
        }
    }

    /// The first of the `watched` steps that rejects most records. `reported` has the counters of all
    /// subtasks of all steps.
    pub(super) fn judge<'a>(
        &mut self,
        reported: impl Iterator<Item = &'a v1::OperatorMetrics>,
        plan: &JobPlan,
        watched: &[OperatorUid],
        now: Duration,
    ) -> Option<Rejection> {
        if now < self.due_at {
            return None;
        }
        self.due_at = now + REPORTS_INTERVAL;
        let reported = Vec::from_iter(reported);
        let shares = BadShares::of_reports(&reported);
        let suspects = std::mem::take(&mut self.suspects);
        for (step, share) in shares.since(&self.shares_when_well).0 {
            let counts = shares.0[&step];
            // A region that restarts alone goes back to the counts of a checkpoint, which hides good rows.
            let has_fallen = self.shares_when_well.0.get(&step).is_some_and(|well| counts.is_behind(*well));
            if has_fallen || !share.is_mostly_bad() {
                self.shares_when_well.0.insert(step, counts);
            } else if watched.contains(&step) && share.stops_stream(&step, plan) {
                if suspects.contains(&step) {
                    return Some(reported_failure(step, share, &reported));
                }
                self.suspects.insert(step);
            }
        }
        None
    }
}

/// It gives a reason, since without checkpoints no letters are kept.
fn reported_failure(operator: OperatorUid, share: Share, reported: &[&v1::OperatorMetrics]) -> Rejection {
    let subtasks = reported.iter().filter(|subtask| subtask.operator == operator.as_str());
    let reason = subtasks.flat_map(|subtask| &subtask.bad_reasons).max_by_key(|reason| reason.count);
    let reason = reason.map(|reason| format!(", one because {} [{}]", reason.first_message, reason.code));
    let sentence = format!(
        "'{operator}' rejected {} of its last {} records{}. Correct the job, and run it again. {TO_GO_ON}",
        share.bad,
        share.all(),
        reason.unwrap_or_default()
    );
    Rejection { operator, sentence }
}

/// How many rows of a step may still wait for their time. A source with `rate` or `pace` reports the bad
/// records of a batch at once.
fn unreported_rows_max(step: &OperatorUid, plan: &JobPlan) -> u64 {
    let is_paced = |source: &PlannedOperator| {
        let mut paces = ["rate", "pace"].into_iter().filter_map(|name| source.settings.get(name));
        source.role == PlannedRole::Source
            && paces.any(|pace| *pace != Value::Integer(0) && *pace != "0".into())
    };
    let mut vertices = plan.vertices.iter();
    let paced = vertices.find(|vertex| vertex.operators.iter().any(|of| of.uid == *step && is_paced(of)));
    paced.map_or(0, |vertex| u64::from(vertex.parallelism) * plan.options.batch_rows as u64)
}

fn failure((operator, share): (&OperatorUid, &Share)) -> Rejection {
    let sentence = format!(
        "'{operator}' rejected {} of its last {} records: `weir dlq list` with this run's id shows why. \
         Correct the job and apply it, with --rebuild or --from-now-on if a refusal asks for one, or run it \
         from its last checkpoint: it reads the records since then again. {TO_GO_ON}",
        share.bad,
        share.all()
    );
    Rejection { operator: operator.clone(), sentence }
}

/// The records of an operator.
#[derive(Clone, Copy, Default)]
struct Share {
    bad: u64,
    received: u64,
    emitted: u64,
}

impl Share {
    /// A source receives nothing, and a window rejects results long after it has received their rows.
    fn all(self) -> u64 {
        self.received.max(self.emitted.saturating_add(self.bad))
    }

    fn is_behind(self, earlier: Share) -> bool {
        self.received < earlier.received || self.emitted < earlier.emitted
    }

    fn is_mostly_bad(self) -> bool {
        self.bad > self.all() / 2
    }

    /// Whether most records of a step are certainly bad.
    fn stops_stream(self, step: &OperatorUid, plan: &JobPlan) -> bool {
        self.bad >= BAD_MIN && self.bad > self.all().saturating_add(unreported_rows_max(step, plan)) / 2
    }

    fn is_all_bad(self) -> bool {
        self.bad > 0 && self.bad >= self.all()
    }
}

#[derive(Clone, Default)]
struct BadShares(BTreeMap<OperatorUid, Share>);

impl BadShares {
    /// Over the life of each operator's state.
    fn of(manifest: &Manifest) -> Self {
        let share = |operator: &OperatorState| {
            let sum = |name: &str| {
                total(operator.subtasks.iter().filter_map(|subtask| subtask.counters.get(name).copied()))
            };
            Share { bad: sum(BAD_RECORDS), received: sum(RECORDS_IN), emitted: sum("records-out") }
        };
        BadShares(manifest.operators.iter().map(|operator| (operator.uid.clone(), share(operator))).collect())
    }

    fn of_reports(subtasks: &[&v1::OperatorMetrics]) -> Self {
        let mut shares = BadShares::default();
        for subtask in subtasks {
            let share = shares.0.entry(subtask.operator.as_str().into()).or_default();
            share.bad = share.bad.saturating_add(subtask.bad_records);
            share.received = share.received.saturating_add(subtask.records_in);
            share.emitted = share.emitted.saturating_add(subtask.records_out);
        }
        shares
    }

    fn since(&self, earlier: &BadShares) -> BadShares {
        let growth = |(operator, share): (&OperatorUid, &Share)| {
            let earlier = earlier.0.get(operator).copied().unwrap_or_default();
            let bad = share.bad.saturating_sub(earlier.bad);
            let received = share.received.saturating_sub(earlier.received);
            let emitted = share.emitted.saturating_sub(earlier.emitted);
            (operator.clone(), Share { bad, received, emitted })
        };
        BadShares(self.0.iter().map(growth).collect())
    }
}

/// None if the graph cannot be read, so that every step counts as changed.
fn steps(manifest: &Manifest) -> Vec<v1::Operator> {
    v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default().operators
}

/// Whether the revision before has this step and all that lead to it. It would reject the same records.
fn is_unchanged(step: &OperatorUid, steps: &[v1::Operator], steps_before: &[v1::Operator]) -> bool {
    let mut open = vec![step.as_str()];
    let mut seen = BTreeSet::new();
    while let Some(uid) = open.pop() {
        let pair = [steps, steps_before].map(|steps| steps.iter().find(|step| step.uid == uid));
        let [Some(new), Some(old)] = pair else { return false };
        if (&new.kind, &new.inputs, &new.settings) != (&old.kind, &old.inputs, &old.settings) {
            return false;
        }
        // A side output is named `uid.late`.
        let inputs = new.inputs.iter().filter_map(|input| input.split('.').next());
        open.extend(inputs.filter(|input| seen.insert(*input)));
    }
    true
}

/// The sinks that get more than dead letters.
fn sinks_of_results(plan: &JobPlan) -> Vec<&OperatorUid> {
    let mut reached = BTreeSet::new();
    let mut sinks = Vec::new();
    for vertex in &plan.vertices {
        for (index, operator) in vertex.operators.iter().enumerate() {
            if operator.role != PlannedRole::Source && !reached.contains(&(vertex.id, index)) {
                continue;
            }
            if operator.role == PlannedRole::Sink {
                sinks.push(&operator.uid);
            }
            let routes = operator.routes.iter().filter(|route| route.output != OutputTag::DeadLetter);
            reached.extend(routes.map(|route| match route.target {
                Target::Operator { index, .. } => (vertex.id, index),
                Target::Edge(edge) => (plan.edges[edge.index()].target, 0),
            }));
        }
    }
    sinks
}

#[cfg(test)]
mod tests;
