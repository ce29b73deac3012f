//! Failures that the coordinator itself detects, as `weir info` shows them. Codes are pages in `docs/errors`.

use std::time::Duration;

use weir_core::{ErrorDomain, Problem, WorkerId};
use weir_proto::v1::Failure;

use super::state::TaskState;
use crate::config::seconds;

/// Failures that say nothing about the job, since a lost or failed peer has caused them.
pub(crate) const OF_CLUSTER: [&str; 3] = ["worker-lost", "exchange-lost", "task-canceled"];

fn failure(code: &str, domain: ErrorDomain, message: String, now_unix_us: i64) -> Failure {
    Failure {
        code: code.to_owned(),
        domain: domain.to_string(),
        chain: vec![message],
        failed_at_unix_ms: now_unix_us / 1000,
        ..Failure::default()
    }
}

/// A failure that the coordinator detects, with its code.
pub(crate) fn of_coordinator(code: &str, domain: ErrorDomain, message: String, now_unix_us: i64) -> Failure {
    failure(code, domain, message, now_unix_us)
}

/// Problems as one sentence.
pub(crate) fn listed(problems: &[Problem]) -> String {
    problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("; ")
}

/// Why a job waits, as a sentence; also part of [`no_slots`].
pub(crate) fn waiting_for(needed: u32, free: u32) -> String {
    let plural = if needed == 1 { "" } else { "s" };
    let verb = if free == 1 { "is" } else { "are" };
    format!("needs {needed} slot{plural}, {free} {verb} free")
}

/// The job waited too long for slots. If it has run before, its restart strategy decides whether it waits
/// again: lost workers may come back.
pub(crate) fn no_slots(
    (needed, free): (u32, u32),
    waited: Duration,
    has_run: bool,
    now_unix_us: i64,
) -> Failure {
    let message = format!(
        "{} after {}: start more workers, lower the parallelism or raise slot.request.timeout",
        waiting_for(needed, free),
        seconds(waited)
    );
    let domain = if has_run { ErrorDomain::External } else { ErrorDomain::User };
    failure("no-slots", domain, message, now_unix_us)
}

/// A worker with tasks of the job was lost.
pub(crate) fn worker_lost(worker: &WorkerId, why: &str, now_unix_us: i64) -> Failure {
    let message = format!("worker {worker} was lost: {why}");
    Failure {
        worker: worker.0.clone(),
        ..failure("worker-lost", ErrorDomain::External, message, now_unix_us)
    }
}

/// Tasks did not start in time.
pub(crate) fn deploy_timeout(ready: usize, all: usize, waited: Duration, now_unix_us: i64) -> Failure {
    let message = format!("only {ready} of {all} tasks started within {}", seconds(waited));
    failure("deploy-timeout", ErrorDomain::External, message, now_unix_us)
}

/// Output was not published in time.
pub(crate) fn publish_timeout(waiting: &[String], waited: Duration, now_unix_us: i64) -> Failure {
    let message =
        format!("output of sink {} was not published within {}", waiting.join(", "), seconds(waited));
    failure("publish-timeout", ErrorDomain::External, message, now_unix_us)
}

/// A worker ended a task without a reason.
pub(crate) fn unexplained(state: TaskState, worker: &WorkerId, now_unix_us: i64) -> Failure {
    let message = match state {
        TaskState::Canceled => {
            "the worker stopped the task without being told to: it is shutting down or lost its coordinator"
        }
        _ => "the task failed without giving a reason",
    };
    Failure {
        worker: worker.0.clone(),
        ..failure("task-canceled", ErrorDomain::External, message.to_owned(), now_unix_us)
    }
}
