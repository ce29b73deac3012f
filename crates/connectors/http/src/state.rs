//! What `http_sink` saves in a checkpoint, and takes back from one (pure): the requests that are not
//! settled, and how far the idempotency keys are.
//!
//! Requests belong to key groups, so that at another parallelism each goes to one subtask: those that stay in
//! order to the one that gets the later rows of their lane.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, UInt32Type};
use arrow_array::{Array, ArrayRef, BinaryArray, Int64Array, RecordBatch, StringArray};
use bytes::Bytes;
use weir_core::{KeyGroup, Value};
use weir_operator_api::{OperatorError, PreparedOutput, Result, SinkContext, StateTable};
use xxhash_rust::xxh3::xxh3_64;

use crate::idempotency::{KeyMaker, Round};
use crate::queue::Request;

const REQUESTS: &str = weir_operator_api::sink::REQUESTS_TABLE;
const SEEN: &str = "seen";
/// A column of requests that older versions neither write nor read.
const PROVENANCE: &str = "provenance";
const VERSION: u32 = 1;

/// The state at a cut.
///
/// **Errors**: internal.
pub fn save(requests: &[Arc<Request>], keys: &KeyMaker, key_group_count: u32) -> Result<PreparedOutput> {
    let mut tables = Vec::new();
    if !requests.is_empty() {
        let group = |request: &Arc<Request>| {
            let hash = request.lane.unwrap_or_else(|| xxh3_64(request.key.as_bytes()));
            u32::from(KeyGroup::of(hash, key_group_count).0)
        };
        let lanes: Int64Array = requests.iter().map(|request| request.lane.map(|lane| lane as i64)).collect();
        let created: Int64Array = requests.iter().map(|request| Some(request.created_us)).collect();
        let provenance = requests.iter().map(|request| &request.provenance);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("place", Arc::new(Int64Array::from_iter_values(0..requests.len() as i64))),
            ("key", Arc::new(StringArray::from_iter_values(requests.iter().map(|request| &request.key)))),
            ("body", Arc::new(BinaryArray::from_iter_values(requests.iter().map(|request| &request.body)))),
            ("lane", Arc::new(lanes)),
            ("created_us", Arc::new(created)),
            (PROVENANCE, Arc::new(BinaryArray::from_iter_values(provenance))),
        ];
        tables.push(StateTable::keyed(REQUESTS, VERSION, requests.iter().map(group).collect(), columns)?);
    }
    let mut value = vec![("scope", Value::from(keys.scope.as_str()))];
    if let Some(round) = &keys.round {
        value.extend([("round", Value::Integer(round.number)), ("rows", Value::Integer(round.rows.into()))]);
        let hashes = round.seen.keys().map(|hash| *hash as i64);
        let counts = round.seen.values().map(|count| i64::from(*count));
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("hash", Arc::new(Int64Array::from_iter_values(hashes))),
            ("count", Arc::new(Int64Array::from_iter_values(counts))),
        ];
        tables.push(StateTable::shared(SEEN, VERSION, columns)?);
    }
    let values = vec![Value::Map(value.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())];
    Ok(PreparedOutput { values, tables, ..PreparedOutput::default() })
}

/// The requests of all subtasks at the restored cut that are of this one now, in their order.
///
/// **Errors**: internal, when another sink wrote the state.
pub fn requests(context: &SinkContext) -> Result<Vec<Request>> {
    let tables = context.restored.iter().flat_map(|state| &state.tables);
    let batches = tables.filter(|table| table.name == REQUESTS).flat_map(|table| &table.batches);
    let mut requests = Vec::new();
    for rows in batches {
        let groups = rows.column(0).as_primitive_opt::<UInt32Type>().ok_or_else(foreign)?;
        let (places, lanes, created) = (numbers(rows, 1)?, numbers(rows, 4)?, numbers(rows, 5)?);
        let keys = rows.column(2).as_string_opt::<i32>().ok_or_else(foreign)?;
        let bodies = rows.column(3).as_binary_opt::<i32>().ok_or_else(foreign)?;
        let provenance = rows.column_by_name(PROVENANCE).and_then(|column| column.as_binary_opt::<i32>());
        for row in 0..rows.num_rows() {
            let group = KeyGroup(u16::try_from(groups.value(row)).map_err(|_| foreign())?);
            if context.key_groups.contains(group) {
                let request = Request {
                    key: keys.value(row).to_owned(),
                    body: Bytes::copy_from_slice(bodies.value(row)),
                    lane: lanes.is_valid(row).then(|| lanes.value(row) as u64),
                    created_us: created.value(row),
                    provenance: provenance.map_or_else(Vec::new, |column| column.value(row).to_vec()),
                };
                requests.push((places.value(row), request));
            }
        }
    }
    // Those of one lane come from one subtask.
    requests.sort_by_key(|(place, _)| *place);
    Ok(requests.into_iter().map(|(_, request)| request).collect())
}

/// Where the keys of this subtask go on; the scope and the round.
///
/// At another parallelism, rows come to other subtasks, and all of them begin a round that none has had.
///
/// **Errors**: internal, when another sink wrote the state.
pub fn round(context: &SinkContext) -> Result<Option<(String, Round)>> {
    let mut greatest = None;
    for state in &context.restored {
        let Some(value) = state.values.first() else { continue };
        let fields = value.as_map().ok_or_else(foreign)?;
        let integer = |name| match fields.get(name) {
            Some(Value::Integer(number)) => Some(*number),
            _ => None,
        };
        let (Some(number), Some(rows)) = (integer("round"), integer("rows")) else { continue };
        let scope = fields.get("scope").and_then(Value::as_text).ok_or_else(foreign)?.to_owned();
        if context.restored.len() == context.parallelism as usize && state.subtask == context.subtask {
            let mut seen = BTreeMap::new();
            let tables = state.tables.iter().filter(|table| table.name == SEEN);
            for rows in tables.flat_map(|table| &table.batches) {
                let (hashes, counts) = (numbers(rows, 0)?, numbers(rows, 1)?);
                let counts = counts.values().iter().map(|count| u32::try_from(*count).unwrap_or(u32::MAX));
                seen.extend(hashes.values().iter().map(|hash| *hash as u64).zip(counts));
            }
            let rows = u32::try_from(rows).map_err(|_| foreign())?;
            return Ok(Some((scope, Round { number, rows, seen })));
        }
        greatest = greatest.max(Some((number, scope)));
    }
    Ok(greatest.map(|(number, scope)| (scope, Round { number: number + 1, ..Round::default() })))
}

fn numbers(rows: &RecordBatch, column: usize) -> Result<&Int64Array> {
    let column = rows.columns().get(column).and_then(|column| column.as_primitive_opt::<Int64Type>());
    column.ok_or_else(foreign)
}

fn foreign() -> OperatorError {
    OperatorError::internal("this is not the state of an HTTP sink")
}
