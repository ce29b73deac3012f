//! Brings one named job in line with its resource, and works out the resource's next status.

#[cfg(test)]
mod tests;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use tonic::{Code, Status};
use weir_proto::net::reason;
use weir_proto::v1::{self, ApplyOutcome, NamedJobPhase};

use crate::resource::{WeirJob, apply_request, owner, unused_restore_path};
use crate::status::{ACCEPTED, JobStatus, READY, STABLE, Verdict, listed, refusal};

const LOST: &str = "the coordinators no longer know this job, and a start without its state would repeat or \
                    skip rows: set spec.restorePath to its newest checkpoint";
const DELETING: &str = "the job stops at a checkpoint and publishes it; `weir info` shows what it waits for";

/// The named jobs of a cluster, and their runs.
pub(crate) trait NamedJobs {
    async fn get(&self, name: String) -> Result<v1::NamedJob, Status>;
    async fn apply(&self, request: v1::ApplyJobRequest) -> Result<v1::ApplyJobResponse, Status>;
    async fn suspend(&self, name: String) -> Result<v1::NamedJob, Status>;
    async fn delete(&self, request: v1::DeleteJobRequest) -> Result<v1::NamedJob, Status>;
    async fn run(&self, job_id: String) -> Result<v1::JobDetails, Status>;
}

/// Applies the spec unless the cluster has accepted it already.
pub(crate) async fn declare(resource: &WeirJob, jobs: &impl NamedJobs, now: Timestamp) -> JobStatus {
    let mut status = observed(resource);
    if let Err(error) = update(&mut status, resource, jobs, now).await {
        status.set(READY, unanswered(&error), now);
    }
    status
}

/// Deletes the job and keeps its state. Returns `None` once the resource may go.
pub(crate) async fn retire(resource: &WeirJob, jobs: &impl NamedJobs, now: Timestamp) -> Option<JobStatus> {
    let mut status = observed(resource);
    let verdict = match found(delete(resource, jobs).await) {
        Ok(job) => {
            status.copy(&job.filter(|job| job.phase() != NamedJobPhase::Deleted)?);
            Verdict::no("Deleting", DELETING)
        }
        Err(error) => unanswered(&error),
    };
    status.set(READY, verdict, now);
    Some(status)
}

async fn delete(resource: &WeirJob, jobs: &impl NamedJobs) -> Result<v1::NamedJob, Status> {
    let (name, owner) = (resource.name_any(), owner(resource));
    let job = jobs.get(name.clone()).await?;
    // The leader's mark of an order that it has taken. Each repetition would be in the audit log.
    let is_ordered = job.owner.as_ref().is_some_and(|of| of.uid == owner.uid && of.generation == i64::MAX);
    if is_ordered && job.phase() == NamedJobPhase::Cutting {
        return Ok(job);
    }
    jobs.delete(v1::DeleteJobRequest { name, purge: false, owner: Some(owner) }).await
}

fn observed(resource: &WeirJob) -> JobStatus {
    let mut status = resource.status.clone().unwrap_or_default();
    status.observed_generation = owner(resource).generation;
    status
}

async fn update(
    status: &mut JobStatus,
    resource: &WeirJob,
    jobs: &impl NamedJobs,
    now: Timestamp,
) -> Result<(), Status> {
    let mut job = found(jobs.get(resource.name_any()).await)?;
    let is_accepted = status.holds(ACCEPTED) == Some(true);
    let has_new_start = !is_accepted && !unused_restore_path(resource).is_empty();
    if job.is_none() && status.declared_revision > 0 && !has_new_start {
        "Lost".clone_into(&mut status.phase);
        status.note_start(&resource.spec);
        status.refuse("Lost", LOST, now);
        return Ok(());
    }
    if !is_accepted {
        job = apply(status, resource, jobs, now).await?.or(job);
    }
    // Until a spec is accepted, a job of this name is somebody else's.
    let Some(job) = job.filter(|_| status.declared_revision > 0) else { return Ok(()) };
    status.copy(&job);
    if status.holds(ACCEPTED) == Some(true) {
        // While a new revision is built, the resource waits for what the build waits for.
        let build = job.rebuild.as_ref().filter(|rebuild| rebuild.revision != job.revision);
        let job_id = build.map_or(&job.job_id, |rebuild| &rebuild.job_id);
        let run = if job_id.is_empty() { None } else { found(jobs.run(job_id.clone()).await)? };
        status.set(READY, status.readiness(&resource.spec, &job, &run.unwrap_or_default()), now);
        status.set(STABLE, status.stability(&job), now);
        if status.holds(READY) == Some(true) && !resource.spec.suspend {
            status.note_start(&resource.spec);
        }
    } else if resource.spec.suspend && may_suspend(resource, &job) {
        // What has broken a job can also keep its text from being planned.
        status.copy(&jobs.suspend(resource.name_any()).await?);
    }
    Ok(())
}

fn may_suspend(resource: &WeirJob, job: &v1::NamedJob) -> bool {
    use NamedJobPhase::{Building, Probation, Running, Starting};
    let own = owner(resource);
    matches!(job.phase(), Building | Starting | Probation | Running)
        && job.owner.as_ref().is_some_and(|of| of.uid == own.uid && of.generation < own.generation)
}

async fn apply(
    status: &mut JobStatus,
    resource: &WeirJob,
    jobs: &impl NamedJobs,
    now: Timestamp,
) -> Result<Option<v1::NamedJob>, Status> {
    let request = match apply_request(resource, now) {
        Ok(request) => request,
        Err(reason) => {
            status.refuse("Refused", &reason, now);
            return Ok(None);
        }
    };
    // Dry runs keep a spec that stays wrong out of the audit log.
    let dry_run = status.holds(ACCEPTED) == Some(false);
    let mut answer = jobs.apply(v1::ApplyJobRequest { dry_run, ..request.clone() }).await;
    if dry_run && answer.as_ref().is_ok_and(|answer| answer.outcome() != ApplyOutcome::Refused) {
        answer = jobs.apply(request).await;
    }
    let answer = match answer {
        Err(error) if matches!(error.code(), Code::FailedPrecondition | Code::InvalidArgument) => {
            status.refuse("Refused", &reason(&error), now);
            return Ok(None);
        }
        answer => answer?,
    };
    match answer.outcome() {
        ApplyOutcome::Applied | ApplyOutcome::Unchanged | ApplyOutcome::FailedBefore => {
            (status.declared_revision, status.retry) = (answer.revision, resource.spec.retry);
            let mut notes = listed(answer.warnings);
            if !answer.one_way.is_empty() {
                notes = format!("it cannot be rolled back: {}\n{notes}", answer.one_way);
            }
            status.set(ACCEPTED, Verdict::yes("Applied", notes.trim_end()), now);
        }
        ApplyOutcome::Stale => status.refuse("Stale", "the cluster has a later order of this resource", now),
        ApplyOutcome::Refused | ApplyOutcome::Unspecified => {
            status.refuse("Refused", &refusal(answer.problems, &answer.ways), now);
        }
    }
    Ok(answer.job)
}

/// Only the leader's word makes a job missing.
fn found<T>(answer: Result<T, Status>) -> Result<Option<T>, Status> {
    match answer {
        Err(error) if error.code() == Code::NotFound => Ok(None),
        answer => answer.map(Some),
    }
}

fn unanswered(error: &Status) -> Verdict {
    match error.code() {
        Code::Unauthenticated | Code::PermissionDenied => Verdict::unknown("Unauthorized", &reason(error)),
        _ => Verdict::unknown("Unreachable", &reason(error)),
    }
}
