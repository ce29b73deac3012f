//! The rules of a running job, and the limits on reading a job's files. As `weir rules` does, the gateway
//! reads the files or topics with the rights of its own process.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use weir_client::rules::RulesJob;
use weir_connector_api::job_files;
use weir_core::metric;
use weir_graph::SubmittedJob;
use weir_graph::rules::{RULES, Rule};
use weir_proto::{convert, v1};

use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing};

/// Requests that read files or topics at a time.
pub(crate) const SCANS_MAX: usize = 2;
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
const WARNINGS_MAX: usize = 200;

/// The job as it was submitted, if this process may read its files.
pub(super) async fn submitted(call: &Call) -> Result<SubmittedJob> {
    let request = v1::GetJobRequest { job_id: call.job_id().to_owned() };
    let graph = call.cluster.jobs()?.get_job_graph(request).await?.into_inner();
    let job = convert::job_from_proto(graph).map_err(ApiError::internal)?;
    check_files(call, &job).map(|()| job)
}

pub(super) fn check_files(call: &Call, job: &SubmittedJob) -> Result<()> {
    let connectors = call.gateway().config.catalog.descriptions();
    for operator in &job.operators {
        job_files::check(&connectors, &operator.kind, &operator.settings)
            .map_err(|error| ApiError::conflict(error.message))?;
    }
    Ok(())
}

/// `None` if it takes too long.
pub(super) async fn scan<T>(
    call: &Call,
    reading: impl Future<Output = anyhow::Result<T>>,
) -> Result<Option<T>> {
    let gateway = call.gateway();
    let turn = gateway.within(SCAN_TIMEOUT, gateway.scans.acquire()).await;
    let _turn = turn.ok_or_else(|| ApiError::too_many("others read files or topics now: try again"))?;
    gateway.within(SCAN_TIMEOUT, reading).await.transpose().map_err(ApiError::conflict)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Rules {
    /// By operator, rule and version.
    versions: Vec<RuleVersion>,
    /// Records among the rules that are none.
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct RuleVersion {
    operator: String,
    rule: String,
    version: i64,
    mode: &'static str,
    action: Option<String>,
    condition: String,
    note: Option<String>,
    /// Whether it runs, was replaced or was refused, in words.
    state: String,
    /// Events for which it was evaluated since the job's last restart.
    records: u64,
    fired_records: u64,
    failed_records: u64,
}

pub(super) async fn rules(call: Call, _: Nothing) -> Result<Json<Rules>> {
    let (job, details) = tokio::try_join!(submitted(&call), call.job())?;
    let (mut versions, mut warnings) = (Vec::new(), Vec::new());
    for operator in job.operators.iter().filter(|operator| operator.kind == RULES) {
        let rules =
            RulesJob::of(job.clone(), Some(&details), Some(&operator.uid)).map_err(ApiError::internal)?;
        let history = scan(&call, rules.history(|text| warnings.push(text.to_owned()))).await?;
        let history =
            history.ok_or_else(|| ApiError::unavailable("the rules were not read within ten seconds"))?;
        let book = history.book();
        let sum =
            |metric, rule: &Rule| rules.figures.as_ref().map_or(0, |figures| figures.sum(metric, rule, None));
        versions.extend(history.versions.iter().map(|(rule, is_refused)| RuleVersion {
            operator: operator.uid.clone(),
            rule: rule.id.clone(),
            version: rule.version,
            mode: rule.mode.name(),
            action: rule.action.clone(),
            condition: weir_client::rules::condition(rule),
            note: rule.note.clone(),
            state: weir_client::rules::state((rule, *is_refused), &book, rules.figures.as_ref()),
            records: sum(metric::RULE_RECORDS, rule),
            fired_records: sum(metric::RULE_FIRED_RECORDS, rule),
            failed_records: sum(metric::RULE_FAILED_RECORDS, rule),
        }));
    }
    warnings.truncate(WARNINGS_MAX);
    Ok(Json(Rules { versions, warnings }))
}
