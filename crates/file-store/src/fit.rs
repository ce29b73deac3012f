//! Rows and columns that do not fit between a job and a table (pure).

use std::fmt::Display;

use arrow_array::RecordBatch;
use weir_connector_api::{BadRecord, JsonRows, Result};
use weir_connector_kit::change_buffer::Refusal;
use weir_core::Batch;

/// Gives `keep` the rows that a table can hold, in their order, and finds the others by halving. `keep` takes
/// all rows that it gets, or says why it takes none. Dead letters have this `code`, and the `shown` columns.
pub fn keep_fitting_rows(
    batch: &Batch,
    code: &'static str,
    shown: &[usize],
    mut keep: impl FnMut(&Batch) -> Result<(), String>,
) -> Result<Vec<Refusal>> {
    let mut refused = Vec::new();
    let mut untried = vec![(0, batch.num_rows())];
    while let Some((start, count)) = untried.pop() {
        let part = batch.slice(start, count);
        let Err(reason) = keep(&part) else { continue };
        if count > 1 {
            let half = count / 2;
            untried.extend([(start + half, count - half), (start, half)]);
            continue;
        }
        let line = json_line(&part.records.project(shown)?);
        let record = BadRecord::of_row((code, reason), line.as_deref(), part.source_record(0));
        refused.push(Refusal { row: start, record });
    }
    Ok(refused)
}

/// The bad record of a row that has this number in the file at `path`.
pub fn bad_stored_row(
    code: &'static str,
    reason: String,
    row: &RecordBatch,
    path: &str,
    number: u64,
) -> BadRecord {
    BadRecord {
        source: Some(path.to_owned()),
        position: Some(number as i64),
        ..BadRecord::of_row((code, reason), json_line(row).as_deref(), None)
    }
}

/// One row as a dead letter shows it. Some types of other programs have no JSON.
pub fn json_line(row: &RecordBatch) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    JsonRows::new(row.schema_ref()).write(row, &mut line).ok()?;
    Some(line.trim_ascii_end().to_vec())
}

/// What a person should know before a sink adds columns to a table, or leaves some of them unwritten.
pub fn column_risks(table: impl Display, added: &[&str], unwritten: &[&str]) -> Vec<String> {
    let risks = [
        ("gets these new columns", added),
        ("has more columns than the sink, whose rows have null in them", unwritten),
    ];
    let risks = risks.into_iter().filter(|(_, names)| !names.is_empty());
    risks.map(|(risk, names)| format!("{table} {risk}: {}", names.join(", "))).collect()
}
