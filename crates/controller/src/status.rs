//! The status of a `WeirJob`, from what the coordinators say (pure). It holds no rates or counters, and a
//! rebuild's progress only in whole percent, so it is written only when something has happened.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use weir_client::named::rebuild::percent_read;
use weir_core::Problem;
use weir_proto::v1::{self, JobState, NamedJobPhase, RevisionStatus};

use crate::resource::JobSpec;

/// The cluster has taken the spec.
pub(crate) const ACCEPTED: &str = "Accepted";
/// The job is as the spec says.
pub(crate) const READY: &str = "Ready";
/// The spec's revision has passed its probation.
pub(crate) const STABLE: &str = "Stable";
const RETRY: &str = "change the job, or raise spec.retry";
const RESTORE_PATHS_MAX: usize = 100;
const MESSAGE_CHARS_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct JobStatus {
    pub(crate) observed_generation: i64,
    pub(crate) phase: String,
    pub(crate) revision: u32,
    /// The revision of the last spec that was accepted.
    pub(crate) declared_revision: u32,
    pub(crate) job_id: String,
    state_path: String,
    alarm: String,
    /// `spec.retry` of that spec.
    pub(crate) retry: i64,
    /// The last values of `spec.restorePath` that the job has started from.
    pub(crate) restored_from: Vec<String>,
    pub(crate) rebuild: Option<RebuildStatus>,
    conditions: Vec<Condition>,
}

/// The rebuild, rewind or reread that is under way.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct RebuildStatus {
    kind: String,
    revision: u32,
    percent: Option<u32>,
}

/// A condition without its type and times.
#[derive(Clone, Debug)]
pub(crate) struct Verdict {
    status: &'static str,
    reason: String,
    message: String,
}

impl Verdict {
    pub(crate) fn yes(reason: &str, message: &str) -> Verdict {
        Verdict { status: "True", reason: reason.to_owned(), message: bounded(message) }
    }

    pub(crate) fn no(reason: &str, message: &str) -> Verdict {
        Verdict { status: "False", ..Verdict::yes(reason, message) }
    }

    pub(crate) fn unknown(reason: &str, message: &str) -> Verdict {
        Verdict { status: "Unknown", ..Verdict::yes(reason, message) }
    }
}

impl JobStatus {
    /// The condition, unless it is about an earlier generation.
    pub(crate) fn condition(&self, kind: &str) -> Option<&Condition> {
        let generation = Some(self.observed_generation);
        self.conditions.iter().find(|one| one.type_ == kind && one.observed_generation == generation)
    }

    /// Whether a condition holds; `None` if that is not known.
    pub(crate) fn holds(&self, kind: &str) -> Option<bool> {
        self.condition(kind).filter(|one| one.status != "Unknown").map(|one| one.status == "True")
    }

    pub(crate) fn set(&mut self, kind: &str, verdict: Verdict, now: Timestamp) {
        let same = self.conditions.iter().find(|one| one.type_ == kind && one.status == verdict.status);
        let condition = Condition {
            last_transition_time: same.map_or(Time(now), |one| one.last_transition_time.clone()),
            message: verdict.message,
            observed_generation: Some(self.observed_generation),
            reason: verdict.reason,
            status: verdict.status.to_owned(),
            type_: kind.to_owned(),
        };
        match self.conditions.iter_mut().find(|one| one.type_ == kind) {
            Some(old) => *old = condition,
            None => self.conditions.push(condition),
        }
    }

    /// Sets all conditions to false.
    pub(crate) fn refuse(&mut self, reason: &str, message: &str, now: Timestamp) {
        for kind in [ACCEPTED, READY, STABLE] {
            self.set(kind, Verdict::no(reason, message), now);
        }
    }

    pub(crate) fn note_start(&mut self, spec: &JobSpec) {
        if !spec.restore_path.is_empty() && !self.restored_from.contains(&spec.restore_path) {
            self.restored_from.insert(0, spec.restore_path.clone());
            self.restored_from.truncate(RESTORE_PATHS_MAX);
        }
    }

    pub(crate) fn copy(&mut self, job: &v1::NamedJob) {
        self.phase = format!("{:?}", job.phase());
        self.revision = job.revision;
        self.job_id.clone_from(&job.job_id);
        self.state_path.clone_from(&job.state_path);
        self.alarm = bounded(&job.alarm);
        self.rebuild = job.rebuild.as_ref().map(|rebuild| RebuildStatus {
            kind: rebuild.kind.clone(),
            revision: rebuild.revision,
            percent: percent_read(&rebuild.sources),
        });
    }

    fn declared<'a>(&self, job: &'a v1::NamedJob) -> Option<&'a v1::Revision> {
        job.revisions.iter().find(|revision| revision.number == self.declared_revision)
    }

    /// The condition [`READY`] of an accepted spec.
    pub(crate) fn readiness(&self, spec: &JobSpec, job: &v1::NamedJob, run: &v1::JobDetails) -> Verdict {
        let (phase, target) = (job.phase(), job.target_revision);
        if let Some(failed) = self.declared(job).filter(|one| one.status() == RevisionStatus::Failed) {
            let reason = if target == failed.number { "Failed" } else { "RolledBack" };
            return Verdict::no(reason, &format!("{RETRY}: {}", failed.failure));
        }
        let is_skipped = self.declared(job).is_some_and(|one| one.status() == RevisionStatus::Skipped);
        if is_skipped && target < self.declared_revision {
            let message = format!("its rebuild was cancelled, and revision {target} goes on: {RETRY}");
            return Verdict::no("Cancelled", &message);
        }
        if target != self.declared_revision {
            let message = format!("revision {target} was applied by hand, and stays until the spec changes");
            return Verdict::no("Overridden", &message);
        }
        let state = run.summary.as_ref().map(v1::JobSummary::state);
        // A table is read again beside the run, which serves on.
        let is_rereading = phase == NamedJobPhase::Building && job.revision == target && !spec.suspend;
        match phase {
            _ if is_rereading && state == Some(JobState::Running) => Verdict::yes("Running", ""),
            NamedJobPhase::Suspended if spec.suspend => Verdict::yes(&self.phase, ""),
            NamedJobPhase::Finished if job.revision == target => Verdict::yes(&self.phase, ""),
            NamedJobPhase::Probation | NamedJobPhase::Running if spec.suspend || job.revision != target => {
                Verdict::no("Pending", "")
            }
            NamedJobPhase::Probation | NamedJobPhase::Running if state == Some(JobState::Running) => {
                Verdict::yes("Running", "")
            }
            NamedJobPhase::Probation | NamedJobPhase::Running => Verdict::no("Restarting", &run.waiting_for),
            NamedJobPhase::Failed => Verdict::no(&self.phase, &format!("{RETRY}: {}", job.alarm)),
            _ => Verdict::no(&self.phase, &run.waiting_for),
        }
    }

    /// The condition [`STABLE`] of an accepted spec.
    pub(crate) fn stability(&self, job: &v1::NamedJob) -> Verdict {
        match self.declared(job).map(v1::Revision::status) {
            Some(RevisionStatus::Stable) => Verdict::yes("Stable", ""),
            Some(other) => Verdict::no(&format!("{other:?}"), ""),
            None => Verdict::no("Overridden", ""),
        }
    }
}

/// One problem per line, each with its place.
pub(crate) fn listed(problems: Vec<v1::DocumentProblem>) -> String {
    let placed = |problem: v1::DocumentProblem| {
        let v1::DocumentProblem { line, column, operator, field, reason, nearest } = problem;
        let nearest = Some(nearest).filter(|name| !name.is_empty());
        let problem = Problem { operator, field, reason, nearest };
        if line == 0 { problem.to_string() } else { format!("line {line}, column {column}: {problem}") }
    };
    problems.into_iter().map(placed).collect::<Vec<_>>().join("\n")
}

/// The problems of a spec, and then the ways on for which it has a field.
pub(crate) fn refusal(problems: Vec<v1::DocumentProblem>, ways: &[v1::WayOn]) -> String {
    let mut text = listed(problems);
    for way in ways {
        let setting = match way.field.as_str() {
            "rebuild" => "spec.rebuild: true".to_owned(),
            "from_now_on" => "spec.fromNowOn: true".to_owned(),
            "discard" => format!("spec.discard: [{}]", way.discard.join(", ")),
            _ => continue,
        };
        text += &format!("\nWith `{setting}`: {}", way.effects.join("\n  "));
    }
    text
}

fn bounded(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}
