//! Takes one sample: waits for rows from the taps, and writes them as text away from the data threads.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::Status;
use weir_connector_api::job_log::cut;
use weir_connector_api::text::TextColumn;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{ChangeKind, Clock, JobId, data_type};
use weir_proto::v1;

use super::tap::{TappedRows, Taps};
use crate::results::value;

const ROWS_MAX: u32 = 200;
const WAIT_MS_MAX: u32 = 60_000;
/// How long a sample that is not full goes on after its first row.
const LINGER: Duration = Duration::from_millis(500);
const VALUE_BYTES_MAX: usize = 1000;
/// No row is added to an answer of this size.
const ANSWER_BYTES: usize = 1 << 20;

/// The next rows that a request asks for. **Cancel safety**: the tasks stop sending them.
pub(super) async fn take(
    taps: &Taps,
    job: JobId,
    request: &v1::SampleRowsRequest,
    clock: &dyn Clock,
) -> Result<Vec<v1::SampledOutput>, Status> {
    if !(1..=ROWS_MAX).contains(&request.limit) {
        return Err(Status::invalid_argument(format!("'limit' must be 1 to {ROWS_MAX}")));
    }
    if request.wait_ms > WAIT_MS_MAX {
        return Err(Status::invalid_argument(format!("'wait_ms' must be at most {WAIT_MS_MAX}")));
    }
    let rx = taps.read(job, request);
    let mut rx = rx.ok_or_else(|| Status::not_found("no task of this vertex runs on this worker"))?;
    let mut timeout = clock.sleep(Duration::from_millis(request.wait_ms.into()));
    let (mut taken, mut rows_left) = (Vec::new(), request.limit as usize);
    while rows_left > 0 {
        let next = tokio::select! {
            biased;
            next = rx.recv() => next,
            () = &mut timeout => None,
        };
        let Some(mut rows) = next else { break };
        if taken.is_empty() {
            timeout = clock.sleep(LINGER);
        }
        rows.batch = rows.batch.slice(0, rows_left.min(rows.batch.num_rows()));
        rows_left -= rows.batch.num_rows();
        taken.push(rows);
    }
    drop(rx);
    weir_blocking::spawn(move || as_text(taken)).await.map_err(|error| Status::internal(error.to_string()))
}

fn as_text(taken: Vec<TappedRows>) -> Vec<v1::SampledOutput> {
    let (mut outputs, mut bytes) = (BTreeMap::new(), 0);
    for TappedRows { operator, output, subtask_index, batch } in taken {
        let all = batch.records.schema_ref().fields().iter().zip(batch.records.columns());
        let (mut columns, mut texts) = (Vec::new(), Vec::new());
        for (field, array) in all.filter(|(field, _)| field.name() != CHANGE_COLUMN) {
            columns.push(v1::SqlColumn {
                name: field.name().clone(),
                sql_type: data_type::name(field.data_type()),
            });
            texts.push(TextColumn::new(array).ok());
        }
        // The late rows of a join have the columns of either input.
        let key = (operator.clone(), output.clone(), batch.records.schema_ref().fields().clone());
        let new = v1::SampledOutput { operator: operator.0, output, columns, rows: Vec::new() };
        let sampled = outputs.entry(key).or_insert(new);
        for row in 0..batch.num_rows() {
            if bytes >= ANSWER_BYTES {
                break;
            }
            let values: Vec<_> = texts.iter().map(|column| shown(column.as_ref(), row)).collect();
            bytes += values.iter().map(|value| size_of_val(value) + value.text.len()).sum::<usize>();
            let change = batch.changes().and_then(|kinds| ChangeKind::from_i8(kinds.value(row)));
            let change = change.unwrap_or(ChangeKind::Insert).symbol().to_owned();
            sampled.rows.push(v1::SampledRow { subtask_index, change, values });
        }
    }
    outputs.into_values().collect()
}

/// A column is `None` if its type has no text.
fn shown(column: Option<&TextColumn>, row: usize) -> v1::ResultValue {
    let Some(column) = column else { return v1::ResultValue { text: "…".to_owned(), is_null: false } };
    let whole = value(column, row);
    v1::ResultValue { text: cut(&whole.text, VALUE_BYTES_MAX), is_null: whole.is_null }
}
