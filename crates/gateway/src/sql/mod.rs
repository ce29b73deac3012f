//! Runs scripts for the web editor and for Flink's SQL Gateway protocol. As in `weir sql`, they are planned
//! in this process, and their jobs are submitted like any other.

mod catalog;
mod commands;
mod dbt;
mod dbt_seed;
mod left_out;
mod operation;
mod protocol;
mod query;
mod rows;
mod sessions;
mod show_warnings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_client::catalog::ask_outside;
use weir_graph::SubmittedOperator;
use weir_graph::time_zone::TimeZone;
use weir_proto::{convert, v1};
use weir_sql::{Position, PreparedJob, ResultStream, Session, SqlProblem, Step};

use self::catalog::declare;
pub(crate) use self::catalog::{NOT_ASKED, Planned, with_catalog};
pub(crate) use self::protocol::{keep_for_editor, routes};
use self::query::Query;
pub(crate) use self::sessions::{Sessions, expire_sessions};
use crate::error::{ApiError, Result};
use crate::route::Call;
use crate::{Gateway, GatewayConfig, random_id};

/// Scripts and job files that are planned at a time. The process may be that of the leader.
pub(crate) const PLANNERS_MAX: usize = 2;
const PLANNER_TIMEOUT: Duration = Duration::from_secs(10);
/// Most jobs that one script starts.
const JOBS_MAX: usize = 20;

/// Does work that may take long on a thread of its own.
pub(crate) async fn planning<T: Send + 'static>(
    gateway: &Arc<Gateway>,
    work: impl FnOnce(&GatewayConfig) -> T + Send + 'static,
) -> Result<T> {
    let turn = gateway.within(PLANNER_TIMEOUT, Arc::clone(&gateway.planners).acquire_owned()).await;
    let turn = turn.ok_or_else(|| ApiError::too_many("other scripts are being planned: try again"))?;
    let gateway = Arc::clone(gateway);
    let planned = tokio::task::spawn_blocking(move || (work(&gateway.config), turn).0);
    planned.await.map_err(|error| ApiError::internal(format!("planning broke: {error}")))
}

/// What a statement has led to.
pub(crate) enum Outcome {
    /// Something was declared or set.
    Done(String),
    Text(String),
    Rows {
        columns: Vec<String>,
        rows: Vec<Vec<String>>,
    },
    /// `is_awaited` is `table.dml-sync`.
    Job {
        job_id: String,
        is_awaited: bool,
    },
    Query(Query),
}

/// What a script has led to.
#[derive(Default)]
pub(crate) struct Run {
    /// Of the statements that were carried out.
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) problems: Vec<SqlProblem>,
    pub(crate) warnings: Vec<SqlProblem>,
}

/// Ends the job of a `SELECT` in the sink that [`Query`] reads.
pub(crate) fn with_result_sink(mut job: PreparedJob, result: &ResultStream) -> PreparedJob {
    let mut result = result.clone();
    // In batch mode, Flink's clients take each change for a row of the result.
    if job.settings.is_batch() && job.is_bounded && result.is_updating {
        let uid = "result-final-rows".to_owned();
        let (inputs, kind) = (vec![std::mem::replace(&mut result.uid, uid.clone())], "final_rows".to_owned());
        job.job.operators.push(SubmittedOperator { uid, kind, inputs, ..SubmittedOperator::default() });
    }
    job.send_result(&result, weir_proto::RESULT_SINK);
    if let Some(sink) = job.job.operators.last_mut() {
        sink.settings.insert(weir_proto::NESTED_AS_JSON.to_owned(), true.into());
    }
    job
}

pub(crate) fn warnings(steps: &[Step]) -> Vec<SqlProblem> {
    steps.iter().flat_map(Step::warnings).collect()
}

fn check_jobs(steps: &[Step]) -> Result<(), &'static str> {
    let jobs = steps.iter().filter(|step| matches!(step, Step::Insert(_) | Step::Select(..)));
    if steps.iter().rev().skip(1).any(|step| matches!(step, Step::Select(..))) {
        return Err("only one result can be shown: keep one SELECT, as the last statement");
    }
    if jobs.count() > JOBS_MAX { Err("a script starts at most 20 jobs: use a STATEMENT SET") } else { Ok(()) }
}

/// Checks all statements of a script, and then carries them out in their order. Its jobs run side by side.
/// With the same `key`, its inserts start no second job.
pub(crate) async fn run(
    call: &Call,
    session: &mut Session,
    script: String,
    parameters: BTreeMap<String, String>,
    key: Option<String>,
) -> Result<Run> {
    let mut run = Run::default();
    let script = dbt_seed::with_exact_numbers(call, session, script).await;
    let Some(script) = run.note(script, Position::default()) else { return Ok(run) };
    let (steps, changes) = match declare(call, session, (&script, &parameters), check_jobs).await? {
        Ok(planned) => planned,
        Err(problems) => return Ok(Run { problems, ..Run::default() }),
    };
    run.warnings = warnings(&steps);
    for (index, step) in steps.into_iter().enumerate() {
        for change in changes.iter().filter(|change| change.step == index) {
            let made = ask_outside(call.cluster.jobs()?, change.request.clone(), tonic::Request::new).await;
            if let Err(reason) = made {
                run.problems.push(change.problem(&reason));
                return Ok(run);
            }
        }
        let outcome = match step {
            Step::Done(text, _) => Outcome::Done(text),
            Step::Text(text) => Outcome::Text(text),
            Step::Rows { columns, rows } => Outcome::Rows { columns, rows },
            Step::Command(command, at) => {
                let Some(outcome) = run.note(commands::carry_out(&call.cluster, command).await, at) else {
                    break;
                };
                outcome
            }
            Step::Insert(mut job) => {
                let path = dbt::prepare_restore(&call.cluster, &script, &mut job).await;
                let Some(path) = run.note(path, Position::default()) else { break };
                let key = key.as_ref().map_or_else(random_id, |key| Ok(format!("{key}/{index}")))?;
                let Some(job_id) = run.submit(call, &job, path, key).await? else { break };
                let is_awaited =
                    job.settings.get("table.dml-sync").is_some_and(|of| of.eq_ignore_ascii_case("true"));
                Outcome::Job { job_id, is_awaited }
            }
            Step::Select(job, result) => {
                let Some(query) = run.query(call, job, result).await? else { break };
                Outcome::Query(query)
            }
        };
        run.outcomes.push(outcome);
    }
    run.note(dbt_seed::check(call, session, &script).await, Position::default());
    Ok(run)
}

impl Run {
    /// Records an error as a problem of the script, so that the caller learns of the statements before it.
    fn note<T>(&mut self, result: Result<T>, at: Position) -> Option<T> {
        result.map_err(|error| self.problems.push(SqlProblem::new(at, error.message()))).ok()
    }

    /// Starts a `SELECT`; `None` after recording why it was refused.
    async fn query(&mut self, call: &Call, job: PreparedJob, result: ResultStream) -> Result<Option<Query>> {
        let job = with_result_sink(job, &result);
        // The rows of a job go to one reader, so a query that is sent again needs a new job.
        let key = random_id()?;
        let Some(job_id) = self.submit(call, &job, String::new(), key).await? else { return Ok(None) };
        let zone =
            TimeZone::parse(job.settings.time_zone()).ok_or_else(|| ApiError::internal("no time zone"))?;
        Ok(Some(Query::new(call.cluster.clone(), job_id, result.columns, zone)))
    }

    /// The id of the job; `None` after recording why it was refused.
    async fn submit(
        &mut self,
        call: &Call,
        job: &PreparedJob,
        restore_path: String,
        key: String,
    ) -> Result<Option<String>> {
        let submission = v1::SubmitJobRequest {
            job: Some(convert::job_to_proto(&job.job)),
            restore_path,
            allow_non_restored_state: job.settings.ignores_unclaimed_state(),
        };
        let has_results =
            self.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Job { .. } | Outcome::Rows { .. }));
        let answer = match call.cluster.submit(key, submission).await {
            // The caller must learn of the jobs and savepoints before it.
            Err(error) if has_results => return Ok(self.note(Err(error), Position::default())),
            answer => answer?,
        };
        let placed = |problem| job.placed(&convert::problem_from_proto(problem));
        self.warnings.extend(answer.risks.into_iter().map(placed));
        self.problems.extend(answer.problems.into_iter().map(placed));
        if let Some(script) = job.script().filter(|_| self.problems.is_empty()) {
            call.cluster.attach(&answer.job_id, weir_client::documents::of_script(script)).await;
        }
        Ok(self.problems.is_empty().then_some(answer.job_id))
    }
}
