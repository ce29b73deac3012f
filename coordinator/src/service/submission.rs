//! The two steps of a submission, as the service for clients answers them: a job is checked, then it is
//! started. A script checks all its jobs before it starts the first.

use tonic::Status;
use weir_core::Problem;
use weir_core::error::report;
use weir_proto::{convert, v1};

use crate::feature_level;
use crate::job::launch::{self, NotLaunched};
use crate::job::master::CoordinatorContext;
use crate::job::request_key::RequestKey;
use crate::job::submit::{
    PreparedJob, RestorePoint, RestoreRequest, examine, only_followed, prepare, repeated_output,
    taken_sessions,
};
use crate::job::table::NotAdmitted;
use crate::meta::Origin;
use crate::recovery::plan::UnclaimedState;
use crate::sealing::{Owner, sealed};
use crate::wire;

/// A step that was taken, or all problems of the job.
pub(super) type Verdict<T> = Result<T, Vec<Problem>>;

/// A job without problems.
pub(super) enum CheckedJob {
    /// It can be started.
    Ready { job: Box<PreparedJob>, found: Option<(Origin, RestorePoint)>, key: Option<RequestKey> },
    /// The same request has started it before. Its input or savepoint may be gone by now.
    Started(StartedJob),
}

/// A job that was accepted.
pub(super) struct StartedJob {
    pub(super) job_id: String,
    pub(super) risks: Vec<Problem>,
}

/// Checks a job. One that is sent again is checked again: only that tells a new leader its risks.
pub(super) async fn check(
    request: v1::SubmitJobRequest,
    key: Option<RequestKey>,
    context: &CoordinatorContext,
) -> Result<Verdict<CheckedJob>, Status> {
    let (graph, request) = read(request)?;
    if let Some(taken) = name_conflict(&graph, context) {
        return Ok(started_earlier(key, context).await.map(CheckedJob::Started).ok_or(vec![taken]));
    }
    let graph = match sealed(graph, Owner::Job, context.meta.as_ref()).await.and_then(only_followed) {
        Ok(graph) => graph,
        Err(all) => return Ok(started_earlier(key, context).await.map(CheckedJob::Started).ok_or(all)),
    };
    let mut prepared = prepare(graph, request, context).await;
    if let Ok((job, found)) = &prepared {
        let mut problems = feature_level::problems(&job.graph, context);
        if let Some((origin, point)) = found {
            problems.extend(taken_sessions(job, (origin, &point.manifest), None, context));
        }
        if !problems.is_empty() {
            prepared = Err(problems);
        }
    }
    Ok(match prepared {
        Ok((mut job, found)) => {
            if let Some((origin, point)) = &found {
                let repeats = repeated_output(&job, (origin, &point.manifest), key, context);
                job.risks.extend(repeats);
            }
            Ok(CheckedJob::Ready { job: Box::new(job), found, key })
        }
        Err(problems) => started_earlier(key, context).await.map(CheckedJob::Started).ok_or(problems),
    })
}

/// Says what a submission would do with the state that it restores.
pub(super) async fn verdicts(
    request: v1::SubmitJobRequest,
    context: &CoordinatorContext,
) -> Result<v1::CheckJobResponse, Status> {
    let (graph, request) = read(request)?;
    let examined = match sealed(graph, Owner::Job, context.meta.as_ref()).await.and_then(only_followed) {
        Ok(graph) => examine(graph, request, context).await,
        Err(problems) => Err(problems),
    };
    let (verdicts, problems, risks) = match examined {
        Ok((job, found, mut judgement)) => {
            if let Some((origin, point)) = &found {
                judgement.risks.extend(repeated_output(&job, (origin, &point.manifest), None, context));
            }
            judgement.problems.extend(feature_level::problems(&job.graph, context));
            (judgement.verdicts, judgement.problems, judgement.risks)
        }
        Err(problems) => (Vec::new(), problems, Vec::new()),
    };
    let [problems, risks] = [problems, risks].map(|all| all.iter().map(wire::problem).collect());
    Ok(v1::CheckJobResponse { verdicts, problems, risks })
}

/// A job beside the named job of its name is nearly always the same script, and would double its rows.
fn name_conflict(graph: &v1::JobGraph, context: &CoordinatorContext) -> Option<Problem> {
    let is_query = graph.operators.iter().any(|operator| operator.kind == weir_proto::RESULT_SINK);
    context.named.book(&graph.name).filter(|book| !is_query && !book.is_deleted())?;
    let reason = format!(
        "'{}' is a named job: change it with `weir apply`, delete it first, or choose another name",
        graph.name
    );
    Some(Problem { operator: String::new(), field: "name".to_owned(), reason, nearest: None })
}

fn read(request: v1::SubmitJobRequest) -> Result<(v1::JobGraph, Option<RestoreRequest>), Status> {
    let graph = request.job.ok_or_else(|| Status::invalid_argument("field 'job' is missing"))?;
    let unclaimed =
        if request.allow_non_restored_state { UnclaimedState::LeftOut } else { UnclaimedState::Refused };
    let request = match request.restore_path {
        path if path.is_empty() => None,
        path => Some(RestoreRequest::Path { path, unclaimed }),
    };
    Ok((graph, request))
}

async fn started_earlier(key: Option<RequestKey>, context: &CoordinatorContext) -> Option<StartedJob> {
    let (key, table) = (key?, &context.table);
    let _guard = table.resume_lock().await;
    let id = table.started_by(key)?;
    let risks = table.details(id).unwrap_or_default().risks.into_iter().map(convert::problem_from_proto);
    Some(StartedJob { job_id: id.to_string(), risks: risks.collect() })
}

/// Starts a job, unless its request has started it before.
pub(super) async fn start(
    checked: CheckedJob,
    client: &str,
    context: &CoordinatorContext,
) -> Result<Verdict<StartedJob>, Status> {
    let (job, found, key) = match checked {
        CheckedJob::Ready { job, found, key } => (job, found, key),
        CheckedJob::Started(started) => return Ok(Ok(started)),
    };
    let (risks, client, context) = (job.risks.clone(), client.to_owned(), context.clone());
    // In a task of its own: if the client disconnects, the job would be on disk without a master.
    let launch = async move { launch::submitted(*job, found, (&client, key), None, &context).await };
    let error = match tokio::spawn(launch).await.map_err(|error| Status::unknown(report(&error)))? {
        Ok(id) => return Ok(Ok(StartedJob { job_id: id.to_string(), risks })),
        Err(error) => error,
    };
    Err(match &error {
        NotLaunched::NotAdmitted(NotAdmitted::OutputConflict(taken)) => {
            return Ok(Err(vec![taken.problem()]));
        }
        NotLaunched::NotAdmitted(NotAdmitted::Full) => Status::resource_exhausted(error.to_string()),
        NotLaunched::NotAdmitted(NotAdmitted::Closed) => Status::unavailable(error.to_string()),
        NotLaunched::NotDurable(_) => Status::internal(report(&error)),
        NotLaunched::Unknown(_) => Status::unknown(report(&error)),
    })
}
