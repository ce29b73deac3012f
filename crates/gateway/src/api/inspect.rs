//! A look inside a job. The leader has its text and checkpoints. Its log is merged from the leader and all
//! workers, and a sample of its rows from the workers that run them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tonic::Code;
use tonic::transport::Channel;
use weir_client::connection::{ANSWER_BYTES_MAX, Authorized};
use weir_proto::v1;
use weir_proto::v1::inspect_service_client::InspectServiceClient;
use weir_proto::v1::worker_inspect_service_client::WorkerInspectServiceClient;

use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing};

const WORKER_TIMEOUT: Duration = Duration::from_secs(3);
const LINES_DEFAULT: usize = 500;
const LINES_MAX: usize = 5000;
const ROWS_DEFAULT: u32 = 20;
const WAIT_MS_DEFAULT: u32 = 5000;
/// How long the other workers may take when one has sent rows. Their subtasks may be idle.
const LINGER: Duration = Duration::from_millis(500);
const OUTPUTS: [&str; 6] = ["main", "late", "dead_letter", "shadow", "results", "raw"];

fn leader(call: &Call) -> Result<InspectServiceClient<Authorized>> {
    Ok(InspectServiceClient::new(call.cluster.channel()?).max_decoding_message_size(ANSWER_BYTES_MAX))
}

fn worker(call: &Call, worker: &v1::WorkerDetails) -> Result<WorkerInspectServiceClient<Channel>> {
    let channel = call.gateway().worker(&worker.data_address)?;
    Ok(WorkerInspectServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
}

pub(super) async fn document(call: Call, _: Nothing) -> Result<Json<v1::JobDocument>> {
    let request = v1::GetJobRequest { job_id: call.job_id().to_owned() };
    Ok(Json(leader(&call)?.get_document(request).await?.into_inner()))
}

pub(super) async fn checkpoint(call: Call, _: Nothing) -> Result<Json<v1::CheckpointBreakdown>> {
    let id = match call.segment("checkpoint") {
        "latest" => Some(0),
        number => number.parse().ok().filter(|id| *id > 0),
    };
    let checkpoint_id =
        id.ok_or_else(|| ApiError::bad_request("a checkpoint is a number from 1, or 'latest'"))?;
    let request = v1::GetCheckpointRequest { job_id: call.job_id().to_owned(), checkpoint_id };
    Ok(Json(leader(&call)?.get_checkpoint(request).await?.into_inner()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct DataSetFilter {
    /// Only those of the job with this id or name.
    job: String,
    /// Only those that have each of these words in their namespace, their name or that of a job.
    search: String,
}

pub(super) async fn data_sets(call: Call, filter: DataSetFilter) -> Result<Json<v1::ListDataSetsResponse>> {
    let request = v1::ListDataSetsRequest { job_id: filter.job, search: filter.search };
    Ok(Json(leader(&call)?.list_data_sets(request).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LogFilter {
    /// `ERROR`, `WARN` or `INFO`, with the graver ones; or `OUTPUT` for what the job has printed.
    level: Option<String>,
    /// Only lines that contain this text, in any case.
    #[serde(default)]
    search: String,
    /// Most lines, up to 5,000; by default 500.
    limit: Option<usize>,
}

/// The last lines of a job's log.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct JobLog {
    /// Oldest first.
    lines: Vec<JobLogLine>,
    /// Whether older lines were left out or are no longer kept.
    is_truncated: bool,
    /// The workers that did not answer.
    missing_workers: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct JobLogLine {
    at_unix_ms: i64,
    /// `ERROR`, `WARN`, `INFO` or `OUTPUT`.
    level: String,
    /// `coordinator`, the id of a worker, or `local` for a process that is both.
    source: String,
    text: String,
}

pub(super) async fn logs(call: Call, filter: LogFilter) -> Result<Json<JobLog>> {
    // Workers know neither the names of jobs nor whose they are.
    let request = v1::GetJobRequest { job_id: call.job().await?.summary.unwrap_or_default().job_id };
    let of_leader = leader(&call)?.get_leader_log(request.clone()).await?.into_inner();
    // All of them: the job may have run anywhere before its last restart.
    let (workers, mut asking) = (call.cluster.workers().await?.workers, Vec::new());
    for details in &workers {
        let (worker, request) = (worker(&call, details), request.clone());
        asking.push(
            call.gateway()
                .within(WORKER_TIMEOUT, async move { worker.ok()?.get_worker_log(request).await.ok() }),
        );
    }
    let (mut logs, mut missing_workers) = (vec![("coordinator".to_owned(), of_leader)], Vec::new());
    let answers = futures::future::join_all(asking).await;
    for (details, answer) in workers.into_iter().zip(answers) {
        match answer.flatten() {
            Some(log) => logs.push((details.worker, log.into_inner())),
            None => missing_workers.push(details.worker),
        }
    }
    Ok(Json(JobLog { missing_workers, ..filter.merge(logs)? }))
}

impl LogFilter {
    fn merge(&self, logs: Vec<(String, v1::ProcessLog)>) -> Result<JobLog> {
        let levels: &[&str] = match self.level.as_deref().unwrap_or_default().to_uppercase().as_str() {
            "" => &["ERROR", "WARN", "INFO", "OUTPUT"],
            "ERROR" => &["ERROR"],
            "WARN" => &["ERROR", "WARN"],
            "INFO" => &["ERROR", "WARN", "INFO"],
            "OUTPUT" => &["OUTPUT"],
            _ => return Err(ApiError::bad_request("'level' must be ERROR, WARN, INFO or OUTPUT")),
        };
        let limit = Some(self.limit.unwrap_or(LINES_DEFAULT)).filter(|limit| *limit <= LINES_MAX);
        let limit =
            limit.ok_or_else(|| ApiError::bad_request(format!("'limit' must be at most {LINES_MAX}")))?;
        let mut processes = BTreeMap::new();
        for (source, log) in logs {
            let source = if processes.contains_key(&log.process) { "local".to_owned() } else { source };
            processes.insert(log.process, (source, log));
        }
        let search = self.search.to_lowercase();
        let is_wanted = |line: &&v1::LogLine| {
            levels.contains(&line.level.as_str())
                && (search.is_empty() || line.text.to_lowercase().contains(&search))
        };
        let mut lines = Vec::new();
        for (source, log) in processes.values() {
            lines.extend(log.lines.iter().filter(is_wanted).map(|line| (source, line)));
        }
        lines.sort_by_key(|(_, line)| line.at_unix_us);
        let last = lines[lines.len().saturating_sub(limit)..].iter().map(|&(source, line)| JobLogLine {
            at_unix_ms: line.at_unix_us / 1000,
            level: line.level.clone(),
            source: source.clone(),
            text: line.text.clone(),
        });
        let is_truncated = lines.len() > limit || processes.values().any(|(_, log)| log.dropped_count > 0);
        Ok(JobLog { lines: last.collect(), is_truncated, ..JobLog::default() })
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Place {
    /// The uid of the operator whose output is wanted, or of the sink whose input is.
    #[serde(default)]
    operator: String,
    /// Only this output: `main`, `late`, `dead_letter`, `shadow`, `results`, `raw`, or `side-0` and so on.
    #[serde(default)]
    output: String,
    /// The vertex; by default the last one that has the operator.
    vertex_id: Option<u32>,
    /// Only the rows on the edge to this vertex.
    target_vertex_id: Option<u32>,
    /// Most rows, up to 200; by default 20.
    limit: Option<u32>,
    /// Longest wait for the first row, up to 60,000; by default 5,000.
    wait_ms: Option<u32>,
}

/// The next rows that have passed a place of a job.
#[derive(Serialize, JsonSchema)]
pub(super) struct RowSample {
    /// Empty if no row has passed in time.
    outputs: Vec<SampledOutput>,
    /// The workers that could not take part.
    missing_workers: BTreeSet<String>,
}

#[derive(Serialize, JsonSchema)]
struct SampledOutput {
    operator: String,
    output: String,
    columns: Vec<v1::SqlColumn>,
    rows: Vec<SampledRow>,
}

#[derive(Serialize, JsonSchema)]
struct SampledRow {
    subtask_index: u32,
    /// `+I`, `-U`, `+U` or `-D`.
    change: String,
    /// Each is cut after 1,000 bytes.
    values: Vec<Option<String>>,
}

impl Place {
    fn vertex<'a>(&self, job: &'a v1::JobDetails) -> Result<&'a v1::VertexDetails> {
        let Place { operator, output, vertex_id, target_vertex_id, .. } = self;
        if operator.is_empty() && (vertex_id.is_none() || target_vertex_id.is_none()) {
            return Err(ApiError::bad_request("give 'operator', or 'vertex_id' and 'target_vertex_id'"));
        }
        let is_side = output.strip_prefix("side-").is_some_and(|index| index.parse::<u8>().is_ok());
        if !(output.is_empty() || is_side || OUTPUTS.contains(&output.as_str())) {
            return Err(ApiError::bad_request(format!("'output' must be {} or side-N", OUTPUTS.join(", "))));
        }
        let is_edge = |ends| job.edges.iter().any(|of| (of.source_vertex_id, of.target_vertex_id) == ends);
        let vertex = job.vertices.iter().rfind(|vertex| {
            (operator.is_empty() || vertex.name.split(" -> ").any(|uid| uid == operator))
                && vertex_id.is_none_or(|id| id == vertex.vertex_id)
                && target_vertex_id.is_none_or(|to| is_edge((vertex.vertex_id, to)))
        });
        vertex
            .ok_or_else(|| ApiError::not_found("the job has no such operator or edge; its details list them"))
    }
}

pub(super) async fn rows(call: Call, place: Place) -> Result<Json<RowSample>> {
    let (job, cluster) = tokio::try_join!(call.job(), call.cluster.workers())?;
    let vertex = place.vertex(&job)?;
    let running = vertex.subtasks.iter().filter(|subtask| subtask.state() == v1::TaskState::Running);
    let mut missing_workers: BTreeSet<String> = running.map(|subtask| subtask.worker.clone()).collect();
    if missing_workers.is_empty() {
        return Err(ApiError::conflict("no rows pass here now: no task of this vertex is running"));
    }
    let request = v1::SampleRowsRequest {
        job_id: job.summary.clone().unwrap_or_default().job_id,
        vertex_id: vertex.vertex_id,
        operator: place.operator,
        output: place.output,
        target_vertex_id: place.target_vertex_id,
        limit: place.limit.unwrap_or(ROWS_DEFAULT),
        wait_ms: place.wait_ms.unwrap_or(WAIT_MS_DEFAULT),
    };
    let (gateway, mut asking) = (call.gateway(), FuturesUnordered::new());
    let timeout = Duration::from_millis(request.wait_ms.into()) + WORKER_TIMEOUT;
    for details in cluster.workers.into_iter().filter(|details| missing_workers.remove(&details.worker)) {
        let (mut worker, request) = (worker(&call, &details)?, request.clone());
        asking.push(
            async move { (details.worker, gateway.within(timeout, worker.sample_rows(request)).await) },
        );
    }
    let mut sampled = Vec::new();
    loop {
        let next = match sampled.is_empty() {
            true => asking.next().await,
            false => gateway.within(LINGER, asking.next()).await.flatten(),
        };
        match next {
            None => break,
            Some((_, Some(Ok(answer)))) => sampled.extend(answer.into_inner().outputs),
            Some((_, Some(Err(refusal))))
                if [Code::InvalidArgument, Code::ResourceExhausted].contains(&refusal.code()) =>
            {
                return Err(refusal.into());
            }
            Some((worker, _)) => _ = missing_workers.insert(worker),
        }
    }
    Ok(Json(RowSample { outputs: merge_rows(sampled, request.limit as usize), missing_workers }))
}

/// Each worker and output gets an even share of the limit.
fn merge_rows(mut sampled: Vec<v1::SampledOutput>, mut rows_left: usize) -> Vec<SampledOutput> {
    sampled.sort_by_key(|of| of.rows.len());
    let (mut outputs, count) = (BTreeMap::new(), sampled.len());
    for (index, v1::SampledOutput { operator, output, columns, mut rows }) in sampled.into_iter().enumerate()
    {
        rows.truncate(rows_left.div_ceil(count - index));
        rows_left -= rows.len();
        let names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();
        let key = (operator.clone(), output.clone(), names);
        let merged =
            outputs.entry(key).or_insert(SampledOutput { operator, output, columns, rows: Vec::new() });
        merged.rows.extend(rows.into_iter().map(|row| SampledRow {
            subtask_index: row.subtask_index,
            change: row.change,
            values: row.values.into_iter().map(|value| (!value.is_null).then_some(value.text)).collect(),
        }));
        merged.rows.sort_by_key(|row| row.subtask_index);
    }
    outputs.into_values().filter(|output| !output.rows.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_merged_by_time_and_a_shared_process_counts_once() {
        let log = |source: &str, process, lines: &[(i64, &str)]| {
            let line = |&(at_unix_us, level): &(i64, &str)| v1::LogLine {
                at_unix_us,
                level: level.to_owned(),
                text: format!("Line {at_unix_us}"),
            };
            (
                source.to_owned(),
                v1::ProcessLog { process, lines: lines.iter().map(line).collect(), dropped_count: 0 },
            )
        };
        let shown = |query: &str| {
            let (shared, other) = ([(1, "INFO"), (3, "ERROR")], [(2, "WARN"), (4, "OUTPUT")]);
            let logs = vec![log("coordinator", 1, &shared), log("a", 1, &shared), log("b", 2, &other)];
            let log = serde_urlencoded::from_str::<LogFilter>(query).unwrap().merge(logs).unwrap();
            let lines = Vec::from_iter(log.lines.iter().map(|of| format!("{} {}", of.source, of.level)));
            format!("{}{}", if log.is_truncated { "... " } else { "" }, lines.join(", "))
        };
        assert_eq!(shown(""), "local INFO, b WARN, local ERROR, b OUTPUT");
        assert_eq!(shown("level=warn"), "b WARN, local ERROR");
        assert_eq!(shown("level=INFO&limit=1"), "... local ERROR");
        assert_eq!(shown("search=lINE+4"), "b OUTPUT");
    }

    #[test]
    fn workers_share_the_limit_of_a_sample() {
        let of = |subtask_index, count| v1::SampledOutput {
            rows: vec![v1::SampledRow { subtask_index, ..Default::default() }; count],
            ..Default::default()
        };
        let merged = merge_rows(vec![of(0, 7), of(1, 7), of(2, 1)], 7);
        assert_eq!(Vec::from_iter(merged[0].rows.iter().map(|row| row.subtask_index)), [0, 0, 0, 1, 1, 1, 2]);
    }
}
