//! What the editors of the web UI ask: check a job file or a script and show its plan, or run it. A text with
//! problems is no failed request: the answer lists them, each with its place.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weir_core::Problem;
use weir_graph::plan::{PlannedRole, plan};
use weir_graph::{JobPlan, SubmittedJob, document};
use weir_proto::{convert, v1};
use weir_sql::{Session, SqlProblem, Step};

use crate::error::Result;
use crate::route::{Call, Json, Nothing};
use crate::sql::{self, Outcome, Planned};
use crate::{GatewayConfig, random_id};

/// Something that is wrong or risky.
#[derive(Default, Serialize, JsonSchema)]
struct Finding {
    /// In a script: its line, from 1; 0 if it concerns the whole.
    line: u32,
    /// In a script: the character of that line, from 1.
    column: u32,
    /// In a job file: the uid of its operator.
    operator: String,
    /// In a job file: the path of its field.
    field: String,
    reason: String,
    /// The nearest right name.
    nearest: Option<String>,
}

impl From<Problem> for Finding {
    fn from(Problem { operator, field, reason, nearest }: Problem) -> Finding {
        Finding { operator, field, reason, nearest, ..Finding::default() }
    }
}

impl From<SqlProblem> for Finding {
    fn from(SqlProblem { position, reason, nearest }: SqlProblem) -> Finding {
        Finding { line: position.line, column: position.column, reason, nearest, ..Finding::default() }
    }
}

/// What has become of a job file or a script.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct Verdict {
    /// With any of these, only the jobs in `results` were started.
    problems: Vec<Finding>,
    warnings: Vec<Finding>,
    /// Of a check: the plan of each job.
    plans: Vec<Plan>,
    /// Of a check of a script: its tables, views and columns.
    names: Vec<String>,
    /// Of a run: what each statement has led to.
    results: Vec<StatementResult>,
}

fn findings<T: Into<Finding>>(all: impl IntoIterator<Item = T>) -> Vec<Finding> {
    all.into_iter().map(Into::into).collect()
}

fn refusal<T: Into<Finding>>(problems: Vec<T>) -> Result<Json<Verdict>> {
    Ok(Json(Verdict { problems: findings(problems), ..Verdict::default() }))
}

#[derive(Default, Serialize, JsonSchema)]
struct StatementResult {
    /// What was done, or the text of `EXPLAIN`.
    text: String,
    /// The job that was started.
    job_id: Option<String>,
    /// Of `SHOW`, `DESCRIBE` and `SELECT`.
    columns: Vec<String>,
    /// Of `SHOW` and `DESCRIBE`.
    rows: Vec<Vec<String>>,
    /// Of `SELECT`: the first page of its rows, in the SQL Gateway protocol.
    result_uri: Option<String>,
}

/// A job in the shape of `JobDetails`, without figures.
#[derive(Serialize, JsonSchema)]
struct Plan {
    vertices: Vec<v1::VertexDetails>,
    edges: Vec<v1::EdgeDetails>,
}

impl Plan {
    fn of(plan: &JobPlan) -> Plan {
        let operator = |of: &weir_graph::PlannedOperator| v1::OperatorMetrics {
            operator: of.uid.0.clone(),
            kind: of.kind.clone(),
            ..Default::default()
        };
        let vertex = |of: &weir_graph::Vertex| v1::VertexDetails {
            vertex_id: of.id.0,
            name: of.name.clone(),
            parallelism: of.parallelism,
            metrics: Some(v1::TaskMetrics {
                operators: of.operators.iter().map(operator).collect(),
                ..Default::default()
            }),
            roles: of.operators.iter().map(|of| PlannedRole::name(of.role).to_owned()).collect(),
            ..Default::default()
        };
        let edge = |of: &weir_graph::Edge| v1::EdgeDetails {
            source_vertex_id: of.source.0,
            target_vertex_id: of.target.0,
            partitioning: of.partitioning.name().to_owned(),
            ..Default::default()
        };
        Plan {
            vertices: plan.vertices.iter().map(vertex).collect(),
            edges: plan.edges.iter().map(edge).collect(),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JobFile {
    /// The job in YAML or JSON.
    text: String,
    /// Values for `${name}`, and configuration keys.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    /// The savepoint or checkpoint that it starts from.
    #[serde(default)]
    restore_path: String,
    /// Whether state that no operator takes is left out.
    #[serde(default)]
    allow_non_restored_state: bool,
    /// With the same key, a request that is sent again starts no second job.
    key: Option<String>,
}

impl JobFile {
    fn read(&self) -> Result<SubmittedJob, Vec<Problem>> {
        document::read(&self.text, &self.parameters, "job.yaml").map(|document| document.job)
    }
}

pub(super) async fn check(call: Call, file: JobFile) -> Result<Json<Verdict>> {
    let planned = move |config: &GatewayConfig| {
        let mut job = file.read()?;
        weir_graph::call::complete(&mut job, config.catalog.as_ref())?;
        plan(&job, config.catalog.as_ref())
    };
    match sql::planning(call.gateway(), planned).await? {
        Ok(plan) => Ok(Json(Verdict { plans: vec![Plan::of(&plan)], ..Verdict::default() })),
        Err(problems) => refusal(problems),
    }
}

pub(super) async fn submit(call: Call, file: JobFile) -> Result<Json<Verdict>> {
    let (job, file) = match sql::planning(call.gateway(), move |_| file.read().map(|job| (job, file))).await?
    {
        Ok(read) => read,
        Err(problems) => return refusal(problems),
    };
    let JobFile { restore_path, allow_non_restored_state, key, text, parameters } = file;
    let submission = v1::SubmitJobRequest {
        job: Some(convert::job_to_proto(&job)),
        restore_path,
        allow_non_restored_state,
    };
    let answer = call.cluster.submit(key.map_or_else(random_id, Ok)?, submission).await?;
    if answer.problems.is_empty() {
        call.cluster.attach(&answer.job_id, weir_client::documents::of_job_file(text, parameters)).await;
    }
    let [problems, warnings] =
        [answer.problems, answer.risks].map(|all| findings(all.into_iter().map(convert::problem_from_proto)));
    let started =
        problems.is_empty().then(|| StatementResult { job_id: Some(answer.job_id), ..Default::default() });
    Ok(Json(Verdict { problems, warnings, results: started.into_iter().collect(), ..Verdict::default() }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Script {
    /// The statements. Of what they declare or set, only the catalog `cluster` outlives a run.
    text: String,
    /// Values for `${name}`, and configuration keys.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    /// With the same key, an `INSERT` that is sent again starts no second job. Another script needs another.
    key: Option<String>,
}

pub(super) async fn words(call: Call, _: Nothing) -> Result<Json<Value>> {
    let config = &call.gateway().config;
    let shown = config.session.clone().prepare("SHOW FUNCTIONS", &BTreeMap::new(), config.catalog.as_ref());
    let functions = match shown.unwrap_or_default().pop() {
        Some(Step::Rows { rows, .. }) => rows.concat(),
        _ => Vec::new(),
    };
    let connectors = weir_connector_spec::reference::json(&config.catalog.descriptions());
    Ok(Json(json!({"functions": functions, "connectors": connectors})))
}

pub(super) async fn check_sql(call: Call, script: Script) -> Result<Json<Verdict>> {
    let gateway = call.gateway();
    let session =
        sql::with_catalog(&call, &gateway.config.session, &script.text, &script.parameters, Planned::Draft)
            .await?;
    sql::planning(gateway, move |config| checked(&script, session, config)).await.map(Json)
}

fn checked(script: &Script, mut session: Session, config: &GatewayConfig) -> Verdict {
    let steps = match session.prepare(&script.text, &script.parameters, config.catalog.as_ref()) {
        Ok(steps) => steps,
        Err(mut problems) => {
            // The later ones may only follow from it.
            let unasked = problems.iter().position(|problem| problem.reason.contains(sql::NOT_ASKED));
            let warnings = findings(unasked.and_then(|at| problems.drain(at..).next()));
            return Verdict { problems: findings(problems), warnings, ..Verdict::default() };
        }
    };
    let mut verdict =
        Verdict { names: session.names(), warnings: findings(sql::warnings(&steps)), ..Verdict::default() };
    for step in steps {
        let job = match step {
            Step::Insert(job) => job,
            Step::Select(job, result) => sql::with_result_sink(job, &result),
            _ => continue,
        };
        match plan(&job.job, config.catalog.as_ref()) {
            Ok(plan) => verdict.plans.push(Plan::of(&plan)),
            Err(problems) => {
                verdict.problems.extend(problems.iter().map(|problem| job.placed(problem).into()))
            }
        }
    }
    verdict
}

pub(super) async fn run_sql(call: Call, script: Script) -> Result<Json<Verdict>> {
    let mut session = call.gateway().config.session.clone();
    let run = sql::run(&call, &mut session, script.text, script.parameters, script.key).await?;
    let mut results = Vec::new();
    for outcome in run.outcomes {
        results.push(match outcome {
            Outcome::Done(text) | Outcome::Text(text) => StatementResult { text, ..Default::default() },
            Outcome::Rows { columns, rows } => StatementResult { columns, rows, ..Default::default() },
            Outcome::Job { job_id, .. } => StatementResult { job_id: Some(job_id), ..Default::default() },
            Outcome::Query(query) => StatementResult {
                job_id: Some(query.job_id.clone()),
                columns: query.columns.iter().map(|column| column.name.clone()).collect(),
                result_uri: Some(sql::keep_for_editor(&call, query)?),
                ..Default::default()
            },
        });
    }
    Ok(Json(Verdict {
        problems: findings(run.problems),
        warnings: findings(run.warnings),
        results,
        ..Verdict::default()
    }))
}
