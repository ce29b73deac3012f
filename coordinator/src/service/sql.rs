//! `SubmitSql`: turns a script into jobs, checks all of them, and only then starts them. `admin.rs` calls it.
//! Each request is a session of its own. The rows of a `SELECT` never come here: its client reads them from
//! a worker.

use std::collections::BTreeMap;

use tonic::{Code, Status};
use weir_core::error::report;
use weir_core::{Problem, hex};
use weir_graph::Catalog;
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_proto::{convert, v1};
use weir_sql::session::OutsideChange;
use weir_sql::submission::{QUERY_NAME, RESULT_UID};
use weir_sql::{ClusterCatalog, Position, PreparedJob, Session, SessionSettings, SqlProblem, Step};

use crate::access::{Credentials, check_job};
use crate::catalog::ConnectorCatalog;
use crate::job::master::CoordinatorContext;
use crate::job::request_key::RequestKey;
use crate::service::submission::{CheckedJob, check, start};
use crate::sql_catalog::{CatalogStore, ask_catalog};

/// Most bytes of a script: as many as a job file may have.
const SCRIPT_BYTES_MAX: usize = GRAPH_BYTES_MAX;
/// Most bytes that parameters may add to it.
const FILLED_BYTES_MAX: usize = 16 << 20;
/// Most parameters, and most bytes of the name of one.
const PARAMETERS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 256;
/// Most jobs that one script starts.
const JOBS_MAX: usize = 20;

/// What a caller can do whose token does not fit the name of a new job.
pub(super) const NAME_THE_JOB: &str = "name the job with SET 'pipeline.name', or with `name` in a job file";

type Parameters = BTreeMap<String, String>;
type Checked<T> = Result<T, Vec<SqlProblem>>;

/// What a script changes in catalogs.
pub(super) struct Changes {
    cluster: Option<ClusterCatalog>,
    outside: Vec<OutsideChange>,
}

/// Runs a script.
///
/// **Errors**: those of `SubmitJob` and `ChangeCatalog`. What is wrong with the script is in the answer.
pub(super) async fn submit(
    request: v1::SubmitSqlRequest,
    sender: (&v1::Caller, &Credentials),
    store: &CatalogStore,
    context: &CoordinatorContext,
) -> Result<v1::SubmitSqlResponse, Status> {
    for _ in 1..ClusterCatalog::TRIES_MAX {
        match submit_once(&request, sender, store, context).await {
            Err(status) if status.code() == Code::Aborted => {}
            answer => return answer,
        }
    }
    submit_once(&request, sender, store, context).await
}

/// **Errors**: `ABORTED` if another change of the catalog came first. Nothing was done then.
async fn submit_once(
    request: &v1::SubmitSqlRequest,
    (caller, credentials): (&v1::Caller, &Credentials),
    store: &CatalogStore,
    context: &CoordinatorContext,
) -> Result<v1::SubmitSqlResponse, Status> {
    let mut answer = v1::SubmitSqlResponse::default();
    let (jobs, changes) = match prepare(request, store, context).await {
        Ok((steps, changes)) => (sort_out(steps, caller, &mut answer), changes),
        Err(problems) => return Ok(refusal(&problems)),
    };
    if let Some(reason) = wrong_job_count(jobs.len(), request) {
        return Ok(refusal(&[SqlProblem::new(Position::default(), reason)]));
    }
    for (_, job) in &jobs {
        check_job(caller, &job.job.name)
            .map_err(|why| Status::permission_denied(format!("{why}: {NAME_THE_JOB}")))?;
    }
    let mut checked: Vec<CheckedJob> = Vec::new();
    let mut problems = Vec::new();
    for (index, job) in &jobs {
        let own = job.settings.restore_path().filter(|_| answer.results[*index].result_sink.is_empty());
        let given = Some(request.restore_path.as_str()).filter(|path| !path.is_empty());
        let submission = v1::SubmitJobRequest {
            job: Some(convert::job_to_proto(&job.job)),
            restore_path: given.or(own).unwrap_or_default().to_owned(),
            allow_non_restored_state: request.allow_non_restored_state
                || job.settings.ignores_unclaimed_state(),
        };
        let key = (!request.key.is_empty()).then(|| request_key(request, *index, &submission));
        match check(submission, key, context).await? {
            Ok(job) => checked.push(job),
            Err(found) => problems.extend(found.iter().map(|problem| job.placed(problem))),
        }
    }
    if !problems.is_empty() {
        return Ok(refusal(&problems));
    }
    if let Some(ClusterCatalog { version, entries }) = changes.cluster {
        let key = change_key(request).map_or_else(drawn_key, Ok)?;
        let change = v1::ChangeCatalogRequest { key, version, entries: entries.into_iter().collect() };
        store.change(change, credentials.clone()).await?;
    }
    for change in changes.outside {
        let with = (&context.registry, context.clock.as_ref());
        if let Err(status) = store.ask_outside(&change.request, credentials, with).await {
            return Ok(refusal(&[change.problem(status.message())]));
        }
    }
    for ((index, job), checked) in jobs.iter().zip(checked) {
        let placed = |problem: &Problem| problem_to_proto(&job.placed(problem));
        match start(checked, &caller.name, context).await? {
            Ok(started) => {
                crate::job::documents::keep_script(&started.job_id, job, context).await;
                answer.results[*index].job_id = started.job_id;
                answer.warnings.extend(started.risks.iter().map(placed));
            }
            Err(problems) => {
                answer.problems = problems.iter().map(placed).collect();
                answer.results.truncate(*index);
                break;
            }
        }
    }
    Ok(answer)
}

/// The steps of a script, and its changes.
async fn prepare(
    request: &v1::SubmitSqlRequest,
    store: &CatalogStore,
    context: &CoordinatorContext,
) -> Checked<(Vec<Step>, Changes)> {
    let (text, parameters) = (request.script.clone(), request.parameters.clone().into_iter().collect());
    check_size("script", &text, &parameters).map_err(whole)?;
    let script = Script { text, parameters, catalog: catalog(context), change_key: change_key(request) };
    let (steps, changes) = script.plan(Session::prepare, store, context).await?;
    // All jobs are checked before any statement takes effect, so none could follow a stop.
    if let Some(Step::Command(_, at)) = steps.iter().find(|step| matches!(step, Step::Command(..))) {
        let reason = "SubmitSql only starts jobs: call ListJobs or StopJob, or use the SQL Gateway";
        return Err(vec![SqlProblem::new(*at, reason)]);
    }
    // Jobs would be checked against the old table, and a repeated request would drop the new one.
    let has_jobs = steps.iter().any(|step| matches!(step, Step::Insert(_) | Step::Select(..)));
    if let Some(change) = changes.outside.iter().find(|change| change.request.verb.is_drop())
        && (has_jobs || !request.key.is_empty())
    {
        return Err(vec![change.problem("send this in a request without jobs and without a key")]);
    }
    Ok((steps, changes))
}

fn whole(reason: String) -> Vec<SqlProblem> {
    vec![SqlProblem::new(Position::default(), reason)]
}

/// Checks the limits of a text with parameters. `what` is its kind.
pub(super) fn check_size(what: &str, text: &str, parameters: &Parameters) -> Result<(), String> {
    if text.len() > SCRIPT_BYTES_MAX {
        return Err(format!("the {what} has {} bytes; at most {SCRIPT_BYTES_MAX}", text.len()));
    }
    if parameters.len() > PARAMETERS_MAX || parameters.keys().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(format!("at most {PARAMETERS_MAX} parameters, with names of {NAME_BYTES_MAX} bytes"));
    }
    let longest = parameters.values().map(String::len).max().unwrap_or(0);
    if text.matches("${").count().saturating_mul(longest) > FILLED_BYTES_MAX {
        return Err(format!("parameters may add at most {FILLED_BYTES_MAX} bytes to a {what}"));
    }
    Ok(())
}

/// The connectors and functions of the cluster.
pub(super) fn catalog(context: &CoordinatorContext) -> ConnectorCatalog {
    ConnectorCatalog::new(context.registry.clone()).with_functions(context.functions.clone())
}

/// A script that is within the limits.
pub(super) struct Script {
    pub(super) text: String,
    pub(super) parameters: Parameters,
    pub(super) catalog: ConnectorCatalog,
    /// A request that is sent again must not stumble over what it has created under this key.
    pub(super) change_key: Option<String>,
}

impl Script {
    /// Plans it in a new session, and returns its changes of catalogs too. That may take long, so it leaves
    /// the threads of the async runtime.
    pub(super) async fn plan<T: Send + 'static>(
        self,
        prepare: fn(&mut Session, &str, &Parameters, &dyn Catalog) -> Checked<T>,
        store: &CatalogStore,
        context: &CoordinatorContext,
    ) -> Checked<(T, Changes)> {
        let Script { text, parameters, catalog, change_key } = self;
        let mut session = Session::new().with_functions(context.functions.clone());
        if session.needs_cluster_catalog(&text, &parameters) {
            let read = store.read(change_key.as_deref()).await;
            session.set_cluster_catalog(read.map_err(|status| status.message().to_owned()));
        }
        let (registry, clock) = (context.registry.clone(), context.clock.clone());
        let runtime = tokio::runtime::Handle::current();
        session.set_outside_catalogs(move |of| runtime.block_on(ask_catalog(&of, &registry, clock.as_ref())));
        let planning = weir_blocking::spawn(move || {
            let mut unused =
                parameters.keys().filter_map(|name| SessionSettings::unused_parameter(name, &[&text]));
            match unused.find(|problem| problem.nearest.is_some()) {
                Some(misspelled) => Err(vec![misspelled]),
                None => {
                    let planned = prepare(&mut session, &text, &parameters, &catalog)?;
                    let (cluster, outside) = (session.take_cluster_change(), session.take_outside_changes());
                    Ok((planned, Changes { cluster, outside }))
                }
            }
        });
        planning.await.unwrap_or_else(|error| Err(whole(format!("planning the script broke: {error}"))))
    }
}

/// The name of a query's job that fits the caller's token. A pattern without `*` has no room for one.
pub(super) fn name_query(name: &mut String, caller: &v1::Caller) {
    if name == QUERY_NAME && check_job(caller, name).is_err() && caller.jobs.contains('*') {
        *name = caller.jobs.replacen('*', QUERY_NAME, 1).replace('*', "");
    }
}

/// Adds a result for each statement to the answer. Returns the jobs, each with the index of its result.
fn sort_out(
    steps: Vec<Step>,
    caller: &v1::Caller,
    answer: &mut v1::SubmitSqlResponse,
) -> Vec<(usize, PreparedJob)> {
    let mut jobs = Vec::new();
    for (index, step) in steps.into_iter().enumerate() {
        let mut result = v1::SqlResult::default();
        match step {
            Step::Done(text, warnings) => {
                answer.warnings.extend(warnings.iter().map(problem_to_proto));
                result.text = text;
            }
            Step::Text(text) => result.text = text,
            Step::Rows { columns, rows } => {
                let column = |name| v1::SqlColumn { name, sql_type: "STRING".to_owned() };
                let row = |texts: Vec<String>| v1::ResultRow {
                    change: v1::RowChange::Insert.into(),
                    values: texts.into_iter().map(|text| v1::ResultValue { text, is_null: false }).collect(),
                };
                result.columns = columns.into_iter().map(column).collect();
                result.rows = rows.into_iter().map(row).collect();
            }
            Step::Insert(job) => jobs.push((index, job)),
            Step::Command(..) => {}
            Step::Select(mut job, stream) => {
                name_query(&mut job.job.name, caller);
                job.send_result(&stream, weir_proto::RESULT_SINK);
                result.result_sink = RESULT_UID.to_owned();
                for column in stream.columns {
                    let sql_type = column.sql_type.to_string();
                    result.columns.push(v1::SqlColumn { name: column.name, sql_type });
                }
                jobs.push((index, job));
            }
        }
        answer.results.push(result);
    }
    answer.warnings.extend(jobs.iter().flat_map(|(_, job)| &job.warnings).map(problem_to_proto));
    jobs
}

fn wrong_job_count(count: usize, request: &v1::SubmitSqlRequest) -> Option<String> {
    if count > JOBS_MAX {
        return Some(format!("the script starts {count} jobs; at most {JOBS_MAX}: use a STATEMENT SET"));
    }
    let is_ambiguous = !request.restore_path.is_empty() && count != 1;
    is_ambiguous.then(|| format!("a savepoint belongs to one job, and the script starts {count}"))
}

/// The key of one job of a request. That of a submission leaves out the settings of operators, which are all
/// that two scripts may differ in.
fn request_key(request: &v1::SubmitSqlRequest, index: usize, job: &v1::SubmitJobRequest) -> RequestKey {
    RequestKey::of(&format!("{index}\0{}", identity(request)), job)
}

/// What two requests have in common if one repeats the other. Without secrets: its hash is shown in the id
/// of the job, against which guesses could be tested.
fn identity(request: &v1::SubmitSqlRequest) -> String {
    let mut parameters: Parameters = request.parameters.clone().into_iter().collect();
    let script = weir_sql::syntax::without_secrets(&request.script, &mut parameters);
    let values = parameters.iter().flat_map(|(name, value)| [name, value]);
    let parts: Vec<&str> = [&request.key, &script].into_iter().chain(values).map(AsRef::as_ref).collect();
    parts.join("\0")
}

/// The key of a request's change of the catalog, if the request has one.
fn change_key(request: &v1::SubmitSqlRequest) -> Option<String> {
    let digest = || aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, identity(request).as_bytes());
    (!request.key.is_empty()).then(|| hex::encode(digest()))
}

fn drawn_key() -> Result<String, Status> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Status::internal(report(&error)))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

fn refusal(problems: &[SqlProblem]) -> v1::SubmitSqlResponse {
    tracing::info!(problems = problems.len(), "script refused");
    v1::SubmitSqlResponse { problems: problems.iter().map(problem_to_proto).collect(), ..Default::default() }
}

pub(super) fn problem_to_proto(problem: &SqlProblem) -> v1::SqlProblem {
    v1::SqlProblem {
        line: problem.position.line,
        column: problem.position.column,
        reason: problem.reason.clone(),
        nearest: problem.nearest.clone().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_has_all_but_the_secrets() {
        let of = |script: &str| {
            let parameters = [("p".to_owned(), "planted".to_owned())].into();
            identity(&v1::SubmitSqlRequest {
                key: "k".into(),
                script: script.into(),
                parameters,
                ..Default::default()
            })
        };
        assert!(!of("('password' = '${p}', 'token' = 'planted')").contains("planted"));
        let plain = "('password'='${env:A}', 'properties.sasl.aws.access.key.id' = '${p}'); -- é\r\n";
        assert_eq!(of(plain), format!("k\0{plain}\0p\0planted"));
    }
}
