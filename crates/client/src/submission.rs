//! Submits a job once, whichever coordinator leads, or only checks it.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::Context;
use tonic::Code;
use weir_connector_api::SystemClock;
use weir_core::{Clock, Problem};
use weir_graph::SubmittedJob;
use weir_proto::convert::{job_to_proto, problem_from_proto};
use weir_proto::{leader, v1};

use crate::connection::{Client, connect, refused, signed};
use crate::jobs;

/// Pause before another try to find a leader.
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// How long several coordinators may be without one.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// What a user hears when the outcome of a submission is not known.
pub const MAY_BE_ACCEPTED: &str =
    "the job may have been accepted: look at `weir list` before you submit it again";

/// A job that was accepted.
#[derive(Debug)]
pub struct Accepted {
    /// Its id.
    pub job_id: String,
    /// What its user should know.
    pub risks: Vec<Problem>,
}

/// A job that was not accepted.
#[derive(Debug, thiserror::Error)]
#[error("{}", refusal(problems))]
pub struct RefusedJob {
    /// All its problems.
    pub problems: Vec<Problem>,
}

fn refusal(problems: &[Problem]) -> String {
    let count = match problems.len() {
        1 => "a problem".to_owned(),
        count => format!("{count} problems"),
    };
    problems
        .iter()
        .fold(format!("the job was refused for {count}:"), |text, problem| format!("{text}\n  {problem}"))
}

/// The request that submits a job, which may start from a savepoint or checkpoint.
pub fn request(job: &SubmittedJob, restore_path: Option<&str>) -> anyhow::Result<v1::SubmitJobRequest> {
    let (job, restore_path) = (Some(job_to_proto(job)), jobs::absolute_or_empty(restore_path)?);
    Ok(v1::SubmitJobRequest { job, restore_path, allow_non_restored_state: false })
}

/// Reads the answer to a submission.
///
/// **Errors**: [`RefusedJob`] with all its problems.
pub fn accepted(answer: v1::SubmitJobResponse) -> anyhow::Result<Accepted> {
    if !answer.problems.is_empty() {
        let problems = answer.problems.into_iter().map(problem_from_proto).collect();
        return Err(RefusedJob { problems }.into());
    }
    Ok(Accepted { job_id: answer.job_id, risks: answer.risks.into_iter().map(problem_from_proto).collect() })
}

/// Asks what would become of a job and of each operator's state. Nothing is started.
pub async fn check(address: &str, submission: v1::SubmitJobRequest) -> anyhow::Result<v1::CheckJobResponse> {
    jobs::answer(connect(address).await?.check_job(submission).await)
}

/// Submits a job. If its coordinator goes before it has answered and there are others, the next leader gets
/// the same request: the key in it keeps that from starting a second job.
///
/// **Errors**: [`RefusedJob`] with all its problems, or no answer.
pub async fn submit(address: &str, submission: v1::SubmitJobRequest) -> anyhow::Result<(Client, Accepted)> {
    let request = v1::SubmitJobOnceRequest { key: new_key(), submission: Some(submission) };
    let clock = SystemClock::default();
    let deadline = clock.monotonic() + LEADER_TIMEOUT;
    let has_others = leader::addresses(address).len() > 1;
    let mut client = connect(address).await?;
    let mut is_in_doubt = false;
    loop {
        let status = match client.submit_job_once(signed(request.clone())).await {
            Ok(answer) => return Ok((client, accepted(answer.into_inner())?)),
            Err(status) => status,
        };
        let is_lost = is_unanswered(status.code());
        is_in_doubt |= is_lost;
        if !is_in_doubt {
            return Err(refused(&status));
        }
        if !is_lost || !has_others || clock.monotonic() > deadline {
            return Err(refused(&status).context(MAY_BE_ACCEPTED));
        }
        clock.sleep(RECONNECT_PAUSE).await;
        client = connect(address).await.context(MAY_BE_ACCEPTED)?;
    }
}

/// A key by which a leader recognises a request that is sent again.
pub(crate) fn new_key() -> String {
    // The standard library draws its keys from the operating system.
    let draw = || RandomState::new().hash_one(());
    format!("{:016x}{:016x}", draw(), draw())
}

pub(crate) fn is_unanswered(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled)
}
