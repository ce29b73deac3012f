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
use weir_connector_api::division::{Division, Shares, saved_parallelism};
use weir_connector_api::{OperatorError, PreparedOutput, Result, SinkContext, SinkState, StateTable};
use weir_core::{KeyGroup, KeyGroupRange, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::idempotency::{KeyMaker, Round};
use crate::queue::Request;

const REQUESTS: &str = weir_connector_api::sink::REQUESTS_TABLE;
const SEEN: &str = "seen";
const VERSION: u32 = 1;

/// The state at a cut.
///
/// **Errors**: internal.
pub fn save(requests: &[Arc<Request>], keys: &KeyMaker, context: &SinkContext) -> Result<PreparedOutput> {
    let mut tables = Vec::new();
    if !requests.is_empty() {
        let group = |request: &Arc<Request>| key_group(request, context);
        let lanes: Int64Array = requests.iter().map(|request| request.lane.map(|lane| lane as i64)).collect();
        let created: Int64Array = requests.iter().map(|request| Some(request.created_us)).collect();
        let provenance = requests.iter().map(|request| &request.provenance);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("place", Arc::new(Int64Array::from_iter_values(0..requests.len() as i64))),
            ("key", Arc::new(StringArray::from_iter_values(requests.iter().map(|request| &request.key)))),
            ("body", Arc::new(BinaryArray::from_iter_values(requests.iter().map(|request| &request.body)))),
            ("lane", Arc::new(lanes)),
            ("created_us", Arc::new(created)),
            ("provenance", Arc::new(BinaryArray::from_iter_values(provenance))),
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

/// A request without a lane stays in the key groups of its subtask. If they were spread over all, every
/// subtask would read the requests of every other.
fn key_group(request: &Request, context: &SinkContext) -> u32 {
    let (KeyGroupRange { start, end }, count) = (context.key_groups, context.key_group_count);
    let among = |hash, count| u32::from(KeyGroup::of(hash, count).0);
    match request.lane {
        Some(lane) => among(lane, count),
        // With more subtasks than key groups, the last ranges are empty and begin at `count`.
        None => (start + among(xxh3_64(request.key.as_bytes()), end - start)).min(count - 1),
    }
}

/// Gives each subtask what [`round`] takes: its own round, or else the greatest.
pub fn divide(division: &Division<'_>) -> Shares {
    fn order(state: &SinkState) -> Option<(i64, &str)> {
        let fields = state.values.first()?.as_map()?;
        let Value::Integer(number) = fields.get("round")? else { return None };
        Some((*number, fields.get("scope")?.as_text()?))
    }
    let greatest = division.saved.iter().max_by_key(|&state| order(state));
    let shares = |subtask: u32| {
        let own = division.saved.get(subtask as usize);
        let own = own.filter(|own| !division.is_rescaled() && order(own).is_some());
        Vec::from_iter(own.or(greatest).map(|state| division.counted(state, subtask)))
    };
    (0..division.parallelism).map(shares).collect()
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
        let provenance = rows.column(6).as_binary_opt::<i32>().ok_or_else(foreign)?;
        for row in 0..rows.num_rows() {
            let group = KeyGroup(u16::try_from(groups.value(row)).map_err(|_| foreign())?);
            if context.key_groups.contains(group) {
                let request = Request {
                    key: keys.value(row).to_owned(),
                    body: Bytes::copy_from_slice(bodies.value(row)),
                    lane: lanes.is_valid(row).then(|| lanes.value(row) as u64),
                    created_us: created.value(row),
                    provenance: provenance.value(row).to_vec(),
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
    let is_rescaled = saved_parallelism(&context.restored) != context.parallelism;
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
        if !is_rescaled && state.subtask == context.subtask {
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

#[cfg(test)]
mod tests {
    use weir_core::SubtaskIndex;
    use weir_testkit::sink_contract::{context, divided};

    use super::*;

    fn subtask(index: u32, parallelism: u32, restored: &[SinkState]) -> SinkContext {
        let first = context(&BTreeMap::new(), 1);
        let key_groups = KeyGroupRange::of_subtask(index, parallelism, first.key_group_count);
        let restored = restored.to_vec();
        SinkContext { subtask: SubtaskIndex(index), parallelism, key_groups, restored, ..first }
    }

    fn saved(parallelism: u32, request_count: u32) -> Vec<SinkState> {
        let state = |index: u32| {
            let request = |number| {
                let (body, lane, created_us, provenance) = Default::default();
                Arc::new(Request { key: format!("{index}/{number}"), body, lane, created_us, provenance })
            };
            let context = subtask(index, parallelism, &[]);
            let round = Round { number: (index % 5).into(), rows: 1, seen: [(index.into(), 1)].into() };
            let keys = KeyMaker { scope: "job/out".to_owned(), subtask: context.subtask, round: Some(round) };
            let requests = Vec::from_iter((0..request_count).map(request));
            let PreparedOutput { values, tables, .. } = save(&requests, &keys, &context).expect("saves");
            SinkState { subtask: context.subtask, values, tables }
        };
        (0..parallelism).map(state).collect()
    }

    #[test]
    fn one_share_gives_the_round_that_the_whole_state_gives() {
        for (before, now) in [(32, 32), (32, 7), (7, 32), (1, 2)] {
            let whole = saved(before, 0);
            for (index, own) in (0..).zip(divided(|of| Some(divide(of)), &whole, now)) {
                assert_eq!((own.len(), own[0].tables.len()), (1, usize::from(before == now)));
                let read = |states| format!("{:?}", round(&subtask(index, now, states)).expect("ours"));
                assert_eq!(read(&own), read(&whole));
            }
        }
    }

    #[test]
    fn requests_of_a_subtask_are_restored_by_one_subtask() {
        for parallelism in [8, 300] {
            for state in saved(parallelism, 20).chunks(1).rev().take(8) {
                let count = |index| requests(&subtask(index, parallelism, state)).expect("ours").len();
                assert_eq!(Vec::from_iter((0..parallelism).map(count).filter(|count| *count > 0)), [20]);
            }
        }
    }
}
