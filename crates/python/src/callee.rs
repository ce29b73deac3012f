//! A function in one subtask: sends rows to its child, and replaces a child that hangs or crashes.
//!
//! The rows of a request that was not answered are sent again one by one. Halving would find the row with
//! fewer requests, but would wait for the timeout at every step.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, SchemaRef};
use arrow_select::concat::concat_batches;
use async_trait::async_trait;
use serde_json::{Value as Json, json};
use weir_connector_api::call::{Callee, CalleeContext, FailedRow, Returned};
use weir_connector_api::{OperatorError, Result};
use weir_core::Clock;

use crate::bundle::to_json;
use crate::child::{Broken, Child, Reply};
use crate::settings::{Function, LOAD_CODE, Runtime, unsealed};

const RAISED_CODE: &str = "bad-record-python";
const CRASHED_CODE: &str = "bad-record-python-crash";
const AGGREGATE_CODE: &str = "aggregate-function";
/// How often a row is tried alone, after it was in a request without an answer.
const ATTEMPTS_ALONE: usize = 2;
/// How often a child is started that ends before it is ready.
const START_ATTEMPTS: usize = 3;
/// A function that breaks its child with so many rows, and has answered none, is the cause itself.
const FIRST_CRASHES_MAX: usize = 10;
/// Rows of a request while the function's speed is not known.
const FIRST_REQUEST_ROWS: usize = 16;
/// A request should take this many times less than the timeout, and grows by at most this factor.
const HEADROOM: usize = 8;
/// A call ends once it has so many bytes of results, and a request should bring no more.
const RESULTS_BYTES: usize = 8 << 20;
/// What a result costs beside its values: an object in Python, and its places in the operator.
const RESULT_OVERHEAD_BYTES: usize = 32;

pub(crate) struct PythonCallee {
    name: String,
    /// The operator and the subtask.
    label: String,
    /// What a child is told when it starts.
    task: Json,
    runtime: Runtime,
    results: SchemaRef,
    is_table: bool,
    is_local: bool,
    clock: Arc<dyn Clock>,
    child: Option<Child>,
    cpu_time: Duration,
    request_rows: usize,
    /// How many of the next rows were in a request without an answer.
    suspects: usize,
    /// How many rows were given up before the first answer; `None` after it.
    first_crashes: Option<usize>,
}

impl PythonCallee {
    pub(crate) fn new(context: CalleeContext, is_embedded: bool) -> Result<PythonCallee> {
        let function = Function::of(&context.settings)?;
        let is_local = is_embedded && function.is_local;
        let results = function.results();
        let task = json!({
            "name": function.name,
            "code": unsealed(function.code)?,
            "sha256": function.sha256,
            "signature": context.settings.get("signature").map(to_json),
            "memory_bytes": function.runtime.memory_bytes,
            "time_zone": function.runtime.time_zone,
            "argument_types": function.argument_types,
            "job_parameters": function.runtime.job_parameters,
            "uid": context.uid.as_str(),
            "subtask_index": context.subtask.0,
            "is_local": is_local,
        });
        Ok(PythonCallee {
            label: format!("{} in {}[{}]", function.name, context.uid, context.subtask.0),
            task,
            results,
            is_table: function.signature.is_table,
            is_local,
            name: function.name,
            runtime: function.runtime,
            clock: context.clock,
            child: None,
            cpu_time: Duration::ZERO,
            request_rows: FIRST_REQUEST_ROWS,
            suspects: 0,
            first_crashes: Some(0),
        })
    }

    async fn start(&mut self) -> Result<Child> {
        let (executable, clock) = (&self.runtime.executable, &*self.clock);
        let message = |reason: &str| format!("the worker cannot load '{}': {reason}", self.name);
        let mut reason = String::new();
        for _ in 0..START_ATTEMPTS {
            let mut child =
                Child::spawn_as(executable, &self.label, self.is_local).await.map_err(|error| {
                    use std::io::ErrorKind::{NotFound, PermissionDenied};
                    let reason = format!("cannot run '{executable}' ({error})");
                    match error.kind() {
                        NotFound | PermissionDenied => OperatorError::user(
                            LOAD_CODE,
                            message(&format!("{reason}: set python.executable")),
                        ),
                        _ => OperatorError::external(LOAD_CODE, message(&reason)),
                    }
                })?;
            let broken = match child.begin(&self.task, clock, self.runtime.start_timeout()).await {
                Ok(Reply { header, .. }) => {
                    let Some(reason) = header["error"].as_str() else { return Ok(child) };
                    let error = if header["is_transient"] == true {
                        OperatorError::external(LOAD_CODE, message(reason))
                    } else {
                        OperatorError::user(LOAD_CODE, message(reason))
                    };
                    return Err(error);
                }
                Err(broken) => broken,
            };
            let has_ended = matches!(broken, Broken::Ended);
            reason = format!("'{executable}' {}", child.explain(broken, clock).await);
            if !has_ended {
                break;
            }
        }
        Err(OperatorError::external(LOAD_CODE, message(&reason)))
    }

    /// The results of one request, or what has happened to the child instead.
    async fn request(&mut self, rows: &RecordBatch) -> Result<Result<Returned, String>> {
        let mut child = match self.child.take() {
            Some(child) => child,
            None => self.start().await?,
        };
        let (request, began) = (encode(rows)?, self.clock.monotonic());
        let reply = child.exchange(&request, &*self.clock, self.runtime.timeout).await;
        if let Some(reason) = reply.as_ref().ok().and_then(|reply| reply.header["error"].as_str()) {
            return Err(OperatorError::user(
                LOAD_CODE,
                format!("the worker cannot run '{}': {reason}", self.name),
            ));
        }
        let returned = reply.and_then(|reply| {
            let cpu_time = Duration::from_nanos(reply.header["cpu_ns"].as_u64().unwrap_or(0));
            self.cpu_time = self.cpu_time.saturating_add(cpu_time);
            let decoded = self.decode(&reply, rows.num_rows());
            decoded.map_err(|error| Broken::Wrong(format!("sent a damaged reply ({error})")))
        });
        match returned {
            Ok(returned) => {
                let took = self.clock.monotonic() - began;
                let by_time = took.as_secs_f64() * HEADROOM as f64 / self.runtime.timeout.as_secs_f64();
                let by_size = size_bytes(&returned) as f64 / RESULTS_BYTES as f64;
                self.request_rows = next_rows(self.request_rows, rows.num_rows(), by_time.max(by_size));
                (self.child, self.first_crashes) = (Some(child), None);
                Ok(Ok(returned))
            }
            Err(broken) => {
                let reason = child.explain(broken, &*self.clock).await;
                let first_line = reason.split([';', '\n']).next().unwrap_or_default();
                tracing::warn!("{} {first_line}; a new process takes its rows one by one", self.label);
                Ok(Err(reason))
            }
        }
    }

    /// The result of a row that may have broken a child.
    async fn alone(&mut self, row: &RecordBatch) -> Result<Returned> {
        let mut reason = String::new();
        for _ in 0..ATTEMPTS_ALONE {
            match self.request(row).await? {
                Ok(returned) => return Ok(returned),
                Err(again) => reason = again,
            }
        }
        let name = &self.name;
        self.first_crashes = self.first_crashes.map(|count| count + 1);
        if self.first_crashes >= Some(FIRST_CRASHES_MAX) {
            let message =
                format!("'{name}' has answered none of its first {FIRST_CRASHES_MAX} rows: it {reason}");
            return Err(OperatorError::external("python-crashes", message));
        }
        let message = format!("at every attempt, the process of '{name}' {reason}");
        Ok(Returned {
            rows: RecordBatch::new_empty(Arc::clone(&self.results)),
            counts: self.is_table.then(|| vec![0]),
            failed: vec![FailedRow { row: 0, code: CRASHED_CODE, message }],
            postponed: 0,
        })
    }

    /// The results of all groups of an aggregate. A child keeps no accumulator, so a new one can go on.
    pub(crate) async fn aggregate(&mut self, groups: &RecordBatch) -> Result<RecordBatch> {
        let (mut pieces, mut start, mut breaks) = (Vec::new(), 0, 0);
        while start < groups.num_rows() {
            let count = self.request_rows.min(groups.num_rows() - start);
            match self.request(&groups.slice(start, count)).await? {
                Ok(Returned { rows, mut failed, .. }) => {
                    if let Some(failed) = failed.pop() {
                        return Err(OperatorError::user(AGGREGATE_CODE, failed.message));
                    }
                    pieces.push(rows);
                    (start, breaks) = (start + count, 0);
                }
                Err(_) if breaks < ATTEMPTS_ALONE => (self.request_rows, breaks) = (1, breaks + 1),
                Err(reason) => {
                    let message = format!("at every attempt, the process of '{}' {reason}", self.name);
                    return Err(OperatorError::external(AGGREGATE_CODE, message));
                }
            }
        }
        Ok(concat_batches(&self.results, &pieces)?)
    }

    /// Checks everything that the operator relies on, since the user's code shares the child's process.
    fn decode(&self, reply: &Reply, row_count: usize) -> Result<Returned, Box<dyn std::error::Error>> {
        let batch = StreamReader::try_new(reply.rows.as_slice(), None)?.next().ok_or("no results")??;
        let rows = RecordBatch::try_new(Arc::clone(&self.results), batch.columns().to_vec())?;
        let failed: Vec<(usize, String)> = serde_json::from_value(reply.header["failed"].clone())?;
        let counts: Vec<u32> = reply.counts.as_chunks().0.iter().copied().map(u32::from_ne_bytes).collect();
        let is_consistent = failed.is_sorted_by(|earlier, later| earlier.0 < later.0)
            && failed.last().is_none_or(|(row, _)| *row < row_count)
            && if self.is_table {
                counts.len() == row_count
                    && counts.iter().map(|count| *count as usize).sum::<usize>() == rows.num_rows()
                    && failed.iter().all(|(row, _)| counts[*row] == 0)
            } else {
                rows.num_rows() + failed.len() == row_count
            };
        if !is_consistent {
            return Err("its numbers of rows do not add up".into());
        }
        let failed = failed.into_iter().map(|(row, reason)| FailedRow {
            row,
            code: RAISED_CODE,
            message: format!("'{}' {reason}", self.name),
        });
        Ok(Returned { rows, counts: self.is_table.then_some(counts), failed: failed.collect(), postponed: 0 })
    }
}

#[async_trait]
impl Callee for PythonCallee {
    async fn call(&mut self, arguments: RecordBatch) -> Result<Returned> {
        let (mut pieces, mut counts, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        let (mut start, mut bytes) = (0, 0);
        while start < arguments.num_rows() && bytes < RESULTS_BYTES {
            let (count, piece) = if self.suspects > 0 {
                self.suspects -= 1;
                (1, self.alone(&arguments.slice(start, 1)).await?)
            } else {
                let count = self.request_rows.min(arguments.num_rows() - start);
                let Ok(piece) = self.request(&arguments.slice(start, count)).await? else {
                    (self.suspects, self.request_rows) = (count, self.request_rows.min(FIRST_REQUEST_ROWS));
                    continue;
                };
                (count, piece)
            };
            bytes += size_bytes(&piece);
            pieces.push(piece.rows);
            counts.extend(piece.counts.into_iter().flatten());
            failed.extend(piece.failed.into_iter().map(|of| FailedRow { row: start + of.row, ..of }));
            start += count;
        }
        let (rows, postponed) = (concat_batches(&self.results, &pieces)?, arguments.num_rows() - start);
        Ok(Returned { rows, counts: self.is_table.then_some(counts), failed, postponed })
    }

    fn cpu_time(&self) -> Duration {
        self.cpu_time
    }
}

fn size_bytes(returned: &Returned) -> usize {
    // The columns of a reply share one allocation, which the size of each would count again.
    let values = returned.rows.columns().iter().flat_map(|column| column.to_data().get_slice_memory_size());
    let messages = returned.failed.iter().map(|failed| failed.message.len());
    values.chain(messages).sum::<usize>() + returned.rows.num_rows() * RESULT_OVERHEAD_BYTES
}

/// How many rows the next request may have, so that a function that is only slow or returns much does not
/// break its child. `used` is the share of a request's time or bytes that the `sent` rows took (pure).
fn next_rows(allowed: usize, sent: usize, used: f64) -> usize {
    ((sent as f64 / used) as usize).clamp(1, allowed.max(sent * HEADROOM))
}

fn encode(rows: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    const PREFIX: usize = size_of::<u64>();
    let mut writer = StreamWriter::try_new(vec![0; PREFIX], rows.schema_ref())?;
    writer.write(rows)?;
    let mut request = writer.into_inner()?;
    let length = (request.len() - PREFIX) as u64;
    request[..PREFIX].copy_from_slice(&length.to_le_bytes());
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_grow_until_they_use_what_they_may() {
        let sizes = |per_row: f64| {
            let next = |rows: &usize| Some(next_rows(*rows, *rows, per_row * *rows as f64));
            std::iter::successors(Some(FIRST_REQUEST_ROWS), next).take(4).collect::<Vec<_>>()
        };
        assert_eq!(sizes(0.0), [16, 128, 1024, 8192]);
        assert_eq!(sizes(1.0 / 512.0), [16, 128, 512, 512]);
        assert_eq!(sizes(5.0), [16, 1, 1, 1]);
    }
}
