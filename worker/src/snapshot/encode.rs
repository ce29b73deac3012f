//! Encodes state tables as sections of state objects. Each section is a packed Arrow IPC stream (see
//! `packed`) of consecutive rows. `pieces` writes with it, `restore` reads.
//!
//! Rows are not sorted by key group. At the same parallelism a subtask restores all its rows. At another one
//! it reads the sections of all old subtasks with which it shares key groups, and drops the rows of other key
//! groups. A row of a file table belongs to a range of key groups, and is never dropped here.

use arrow_array::cast::AsArray;
use arrow_array::types::UInt32Type;
use arrow_array::{RecordBatch, UInt32Array};
use arrow_schema::ArrowError;
use arrow_select::concat::concat_batches;
use arrow_select::take::take_record_batch;
use bytes::Bytes;
use weir_checkpoint::CheckpointError;
use weir_checkpoint::state_object::SectionHeader;
use weir_core::KeyGroupRange;
use weir_state::StateScope;
use weir_state::native::is_file_table;
use weir_state::packed::{self, PackedRows};
use weir_state::state_table::KEY_GROUP_COLUMN;

use super::objects::{SectionPosition, StateObjects};
use crate::error::TaskError;

/// Size of a section without its rows, about. **Units**: bytes.
const SCHEMA_BYTES: usize = 4096;
/// Code of state that cannot be encoded or decoded.
pub const STATE_ENCODING: &str = "state-encoding";

/// Appends rows of a table to objects. Returns the positions of their sections. Many small batches become few
/// sections.
///
/// **Errors**: rows that Arrow cannot write, or an upload that has failed.
pub fn append(
    table: &str,
    scope: StateScope,
    batches: Vec<RecordBatch>,
    objects: &mut StateObjects,
) -> Result<Vec<SectionPosition>, TaskError> {
    // Metadata holds for the rows of its batch only: a restore trusts it to say where they were.
    let alike = batches.chunk_by(|a, b| a.schema_ref().metadata() == b.schema_ref().metadata());
    let merge = |alike: &[RecordBatch]| match alike {
        [rows] => Ok(rows.clone()),
        _ => concat_batches(alike[0].schema_ref(), alike).map_err(|error| encoding(table, &error)),
    };
    let merged: Vec<RecordBatch> = alike.map(merge).collect::<Result<_, _>>()?;
    drop(batches);
    let mut sections = Vec::new();
    for rows in merged {
        sections.extend(append_batch(table, scope, &rows, objects)?);
    }
    Ok(sections)
}

/// The least and the greatest key group of some rows.
fn bounds(table: &str, rows: &RecordBatch) -> Result<(u32, u32), TaskError> {
    let first = key_groups(table, rows)?;
    let last = if is_file_table(table) { rows.column(1).as_primitive::<UInt32Type>() } else { first };
    let greatest = last.values().iter().copied().fold(0, u32::max);
    Ok((first.values().iter().copied().fold(greatest, u32::min), greatest))
}

fn append_batch(
    table: &str,
    scope: StateScope,
    rows: &RecordBatch,
    objects: &mut StateObjects,
) -> Result<Vec<SectionPosition>, TaskError> {
    let row_bytes = rows.get_array_memory_size().div_ceil(rows.num_rows().max(1)).max(1);
    let piece_rows = match is_file_table(table) {
        // Else the last row of each chunk would be a section of its own, and manifests twice as long.
        true => objects.section_bytes().div_ceil(row_bytes),
        false => (objects.section_bytes() / row_bytes).max(1),
    };
    let mut sections = Vec::new();
    for start in (0..rows.num_rows()).step_by(piece_rows) {
        let count = piece_rows.min(rows.num_rows() - start);
        let piece = rows.slice(start, count);
        let (first_key_group, last_key_group) =
            if scope == StateScope::Keyed { bounds(table, &piece)? } else { (0, 0) };
        let header =
            SectionHeader { table: table.to_owned(), rows: count as u64, first_key_group, last_key_group };
        let write =
            |buffer: &mut Vec<u8>| packed::write(&piece, buffer).map_err(|error| encoding(table, &error));
        sections.push(objects.append(header, count * row_bytes + SCHEMA_BYTES, write)?);
    }
    Ok(sections)
}

/// The rows of one section that belong to these key groups; all of a shared table or a file table.
///
/// **Errors**: a payload that is not such a stream.
pub fn read(
    table: &str,
    payload: &Bytes,
    scope: StateScope,
    range: KeyGroupRange,
) -> Result<Option<RecordBatch>, TaskError> {
    unpack(table, read_packed(table, payload)?, scope, range)
}

/// The first half of [`read`], which checks the rows and leaves them packed.
///
/// **Errors**: as [`read`].
pub fn read_packed(table: &str, payload: &Bytes) -> Result<Option<PackedRows>, TaskError> {
    packed::read(payload).map_err(|error| encoding(table, &error))
}

/// The second half of [`read`].
///
/// **Errors**: as [`read`].
pub fn unpack(
    table: &str,
    rows: Option<PackedRows>,
    scope: StateScope,
    range: KeyGroupRange,
) -> Result<Option<RecordBatch>, TaskError> {
    let failed = |error: ArrowError| encoding(table, &error);
    let Some(rows) = rows.map(PackedRows::unpack).transpose().map_err(failed)? else { return Ok(None) };
    if scope == StateScope::Shared || is_file_table(table) {
        return Ok(Some(rows));
    }
    own_rows(table, rows, range)
}

/// The rows of a keyed table that belong to these key groups; `None` if there are none.
///
/// **Errors**: the table does not begin with key groups.
pub fn own_rows(
    table: &str,
    rows: RecordBatch,
    range: KeyGroupRange,
) -> Result<Option<RecordBatch>, TaskError> {
    let groups = key_groups(table, &rows)?;
    let is_own = |group: &u32| (range.start..range.end).contains(group);
    // Without a branch, so that many are looked at in one instruction.
    if groups.values().iter().fold(true, |all, group| all & (range.start <= *group) & (*group < range.end)) {
        return Ok(Some(rows));
    }
    let own: UInt32Array =
        (0..).zip(groups.values()).filter(|(_, group)| is_own(group)).map(|(row, _): (u32, _)| row).collect();
    if own.is_empty() {
        return Ok(None);
    }
    take_record_batch(&rows, &own).map(Some).map_err(|error| encoding(table, &error))
}

fn key_groups<'a>(table: &str, rows: &'a RecordBatch) -> Result<&'a UInt32Array, TaskError> {
    let is_named = rows.schema_ref().fields().first().is_some_and(|field| field.name() == KEY_GROUP_COLUMN);
    let groups = is_named.then(|| rows.column(0).as_primitive_opt::<UInt32Type>()).flatten();
    groups.ok_or_else(|| {
        TaskError::internal(STATE_ENCODING, format!("table '{table}' does not begin with key groups"))
    })
}

/// The error of state that Arrow cannot encode or decode.
pub fn encoding(table: &str, error: &ArrowError) -> TaskError {
    TaskError::internal(STATE_ENCODING, format!("state table '{table}': {error}"))
}

/// A failure of the checkpoint store as the failure of a task.
pub fn of_store(error: &CheckpointError) -> TaskError {
    TaskError {
        code: error.code(),
        domain: error.domain(),
        // A restart may heal damage, which can happen on the network, but not a missing object.
        is_final: matches!(error, CheckpointError::NotFound { .. } | CheckpointError::NewerFormat { .. }),
        chain: weir_core::error::chain(error),
        operator: None,
        suspects: None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Int64Array, StringArray};
    use arrow_schema::Schema;
    use proptest::prelude::*;
    use weir_checkpoint::state_object::read_object;
    use weir_state::StateTable;

    use super::*;
    use crate::snapshot::buffers::ObjectBuffers;

    fn table(groups: &[u32]) -> StateTable {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..groups.len() as i64));
        let texts: ArrayRef =
            Arc::new(StringArray::from_iter_values(groups.iter().map(|group| format!("of group {group}"))));
        StateTable::keyed("t", 1, groups.to_vec(), vec![("n", numbers), ("text", texts)]).expect("one length")
    }

    fn numbers(rows: &RecordBatch) -> Vec<i64> {
        rows.column(1).as_primitive::<arrow_array::types::Int64Type>().values().to_vec()
    }

    fn append_table(table: &StateTable, objects: &mut StateObjects) -> Vec<SectionPosition> {
        append(&table.name, table.scope, table.batches.clone(), objects).expect("it can be written")
    }

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime")
    }

    #[test]
    fn large_tables_are_cut_into_sections_and_objects() {
        let groups: Vec<u32> = (0..200_000).map(|n| n * 7919 % 128).collect();
        let runtime = runtime();
        let (mut objects, mut full) =
            StateObjects::new(ObjectBuffers::new(2 << 20, 2), runtime.handle().clone());
        let (sections, seen) = std::thread::scope(|scope| {
            let uploads = scope.spawn(move || {
                let mut seen = Vec::new();
                while let Some(object) = full.blocking_recv() {
                    assert!(object.len_bytes() <= 2 << 20);
                    seen.push(object.finish("x").1);
                }
                seen
            });
            let sections = append_table(&table(&groups), &mut objects);
            objects.finish().expect("nothing failed");
            (sections, uploads.join().expect("the uploads end"))
        });
        assert!(sections.len() > 3 && seen.len() > 1);
        let sections: Vec<_> = sections.iter().map(|place| &seen[place.object][place.section]).collect();
        assert_eq!(sections.iter().map(|section| section.rows).sum::<u64>(), 200_000);
        assert!(sections.iter().all(|section| (section.first_key_group, section.last_key_group) == (0, 127)));
    }

    /// The object in which a small table is written.
    fn one_object(table: &StateTable) -> bytes::Bytes {
        let runtime = runtime();
        let buffers = ObjectBuffers::new(1 << 20, 2);
        let (mut objects, mut full) = StateObjects::new(buffers, runtime.handle().clone());
        append_table(table, &mut objects);
        objects.finish().expect("nothing failed");
        full.try_recv().expect("one object").finish("x").0
    }

    #[test]
    fn rows_of_different_origins_share_no_section() {
        let origin_of = |origins: [&str; 2]| {
            let mut table = table(&[0, 1]);
            let marked = origins.map(|origin| {
                let (rows, metadata) = (&table.batches[0], [("origin".to_owned(), origin.to_owned())]);
                let schema = Schema::new_with_metadata(rows.schema().fields().clone(), metadata);
                rows.clone().with_schema(Arc::new(schema)).expect("the columns are the same")
            });
            table.batches = marked.to_vec();
            let bytes = one_object(&table);
            let mut found = Vec::new();
            for (_, payload) in read_object(&bytes, "x").expect("it is whole") {
                let rows = packed::read(&payload).expect("it can be read").expect("it has rows");
                let rows = rows.unpack().expect("its frame fits");
                found.push(format!("{} {:?}", rows.schema_ref().metadata()["origin"], numbers(&rows)));
            }
            found
        };
        assert_eq!(origin_of(["memory", "memory"]), ["memory [0, 1, 0, 1]"]);
        assert_eq!(origin_of(["disk", "memory"]), ["disk [0, 1]", "memory [0, 1]"]);
    }

    proptest! {
        /// Carries c4 of the failure list: at any parallelism each row is restored exactly once, by the owner
        /// of its key group.
        #[test]
        fn c4_every_row_is_restored_by_one_owner(
            groups in prop::collection::vec(0u32..16, 1..200),
            parallelism in 1u32..6,
        ) {
            let table = table(&groups);
            let bytes = one_object(&table);
            let mut seen = vec![0; groups.len()];
            for subtask in 0..parallelism {
                let range = KeyGroupRange::of_subtask(subtask, parallelism, 16);
                for (header, payload) in read_object(&bytes, "x").expect("it is whole") {
                    let rows = read(&header.table, &payload, StateScope::Keyed, range);
                    let rows = rows.expect("it can be read");
                    for n in rows.iter().flat_map(numbers) {
                        prop_assert!((range.start..range.end).contains(&groups[n as usize]));
                        seen[n as usize] += 1;
                    }
                }
            }
            prop_assert!(seen.iter().all(|count| *count == 1));
        }
    }
}
