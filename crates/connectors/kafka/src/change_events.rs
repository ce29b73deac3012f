//! Topics of change events, where a record gives any number of rows, and Debezium's tombstones. `reader`
//! calls it. It must not know the broker.
//!
//! ```text
//! deletion, tombstone of its key    one deletion: the tombstone only lets compaction forget the key
//! a lone tombstone                  deletes the row of its key: compaction has removed the deletion
//! ```
//! A tombstone has neither the old row nor the time of the change, and its key may have another format than
//! the job expects. So it counts only where it is alone, and only then is its key decoded.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, Int8Array, RecordBatch, UInt32Array, new_null_array};
use arrow_schema::{FieldRef, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use arrow_select::take::take_record_batch;
use weir_connector_api::{ReaderContext, Result, Stall};
use weir_core::ChangeKind;
use weir_core::batch::CHANGE_COLUMN;
use weir_formats::messages::{Framing, frame};
use weir_formats::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition};
use xxhash_rust::xxh3::xxh3_64;

use crate::fetched::{FetchedRun, RecordFault, ValueKind};
use crate::key_columns::MessageRows;
use crate::source_settings::{RECORD_BYTES_MAX, SourceSettings};

/// Code of lone tombstones that name no row.
const CODE: &str = "bad-record-debezium";

/// Decodes the messages of a run from the `first` on, as [`Decode::decode`] does. Returns how many rows each
/// value gave that was not bad.
///
/// **Errors**: an event cannot be applied; internal ones.
pub fn decode(
    decoder: &mut dyn Decode,
    (run, first): (&FetchedRun, usize),
    at: &mut DecodePosition,
    rows_max: usize,
    bad: &mut Vec<BadText>,
) -> Result<Vec<usize>> {
    let mut counts = Vec::new();
    for number in (first..run.messages.len()).filter(|number| run.messages[*number].kind == ValueKind::Line) {
        let (rows, bad_count) = (decoder.rows(), bad.len());
        if rows >= rows_max || decoder.is_large() || bad_count >= BAD_TEXTS_MAX {
            break;
        }
        decoder.decode(&run.lines[..run.place(number).end], at, rows_max, bad).map_err(|mut error| {
            error.message = format!("offset {}: {}", run.messages[number].offset, error.message);
            error
        })?;
        if bad.len() == bad_count {
            counts.push(decoder.rows() - rows);
        }
    }
    Ok(counts)
}

/// Decodes one record with a decoder that has no rows buffered.
fn decode_alone(decoder: &mut dyn Decode, record: &[u8]) -> Result<(RecordBatch, Option<BadText>)> {
    let mut bad = Vec::new();
    decoder.decode(record, &mut DecodePosition::default(), usize::MAX, &mut bad)?;
    Ok((decoder.take()?, bad.pop()))
}

/// If a message is a deletion: the hash of its key. The decoder has no rows buffered.
///
/// **Errors**: internal ones.
pub fn deleted_key(decoder: &mut dyn Decode, run: &FetchedRun, number: usize) -> Result<Option<u64>> {
    let Some(key) = &run.keys[number] else { return Ok(None) };
    let (rows, _) = decode_alone(decoder, &run.lines[run.place(number)])?;
    let kinds = rows.column_by_name(CHANGE_COLUMN).map(|kinds| kinds.as_primitive::<Int8Type>().values());
    let is_deletion = kinds.and_then(|kinds| kinds.last()) == Some(&(ChangeKind::Delete as i8));
    Ok(is_deletion.then(|| xxh3_64(key)))
}

/// The numbers of the tombstones that do not follow the deletion of their key. `before_run` is the
/// [`deleted_key`] of the message before the run.
///
/// **Errors**: internal ones.
pub fn lone_tombstones(
    decoder: &mut dyn Decode,
    run: &FetchedRun,
    before_run: Option<u64>,
) -> Result<Vec<usize>> {
    let mut lone = Vec::new();
    for (number, message) in run.messages.iter().enumerate() {
        // Without a key it names no row, and its topic is not compacted.
        let Some(key) = run.keys[number].as_ref().filter(|_| message.is_tombstone()) else { continue };
        let deleted = if number == 0 { before_run } else { deleted_key(decoder, run, number - 1)? };
        if deleted != Some(xxh3_64(key)) {
            lone.push(number);
        }
    }
    Ok(lone)
}

/// Turns the lone tombstones of one reader into deletions.
pub struct Tombstones {
    /// Of keys; `None` if the table has none.
    decoder: Option<Box<dyn Decode>>,
    framing: Framing,
    changelog: SchemaRef,
}

/// For each lone tombstone of a run: the number of its message, and its row or why it has none.
#[derive(Default)]
pub struct Deletions(Vec<(usize, Result<RecordBatch, String>)>);

impl Tombstones {
    /// `None` for formats without tombstones.
    ///
    /// **Errors**: a secret of the registry is missing; internal ones.
    pub fn new(settings: &SourceSettings, context: &ReaderContext) -> Result<Option<Tombstones>> {
        let Some(format) = settings.format.of_tombstones(&settings.topics) else { return Ok(None) };
        let (changelog, key) = (settings.format.rows(&settings.values), settings.format.change_key());
        let is_key = |field: &&FieldRef| key.is_some_and(|key| key.contains(field.name()));
        let fields: Vec<FieldRef> = changelog.fields().iter().filter(is_key).cloned().collect();
        let fields = (!fields.is_empty()).then(|| Arc::new(Schema::new(fields)));
        let decoder = fields.map(|fields| format.decoder(&fields, context, RECORD_BYTES_MAX)).transpose()?;
        Ok(Some(Tombstones { decoder, framing: format.framing(), changelog }))
    }

    /// Decodes the keys of these messages. `stall` is on while it waits for their schemas.
    ///
    /// **Errors**: those of the registry.
    ///
    /// **Cancel safety**: a dropped call can be repeated.
    pub async fn deletions(
        &mut self,
        run: &FetchedRun,
        lone: Vec<usize>,
        stall: &Stall,
    ) -> Result<Deletions> {
        let Some(decoder) = self.decoder.as_mut().filter(|_| !lone.is_empty()) else {
            let reason = "no key says which row is gone: declare the table's key";
            return Ok(Deletions(lone.into_iter().map(|number| (number, Err(reason.to_owned()))).collect()));
        };
        let (mut keys, mut places) = (Vec::new(), Vec::new());
        for number in &lone {
            let start = keys.len();
            frame(run.keys[*number].as_deref().unwrap_or_default(), self.framing, &mut keys);
            places.push(start..keys.len());
        }
        stall.set(true);
        decoder.prepare(&keys).await?;
        stall.set(false);
        let mut deletions = Vec::new();
        for (number, place) in lone.into_iter().zip(places) {
            let row = match decode_alone(decoder.as_mut(), &keys[place])? {
                (_, Some(bad)) => Err(format!("its key cannot be read: {}", bad.message)),
                (key, None) if key.num_rows() == 0 => Err("its key is empty".to_owned()),
                (key, None) => Ok(deletion(&self.changelog, &key)?),
            };
            deletions.push((number, row));
        }
        Ok(Deletions(deletions))
    }
}

/// The row that deletes a key.
fn deletion(changelog: &SchemaRef, key: &RecordBatch) -> Result<RecordBatch> {
    let column = |field: &FieldRef| match key.column_by_name(field.name()) {
        Some(column) => Arc::clone(column),
        None if field.name() == CHANGE_COLUMN => {
            Arc::new(Int8Array::from(vec![ChangeKind::Delete as i8])) as ArrayRef
        }
        None => new_null_array(field.data_type(), 1),
    };
    Ok(RecordBatch::try_new(Arc::clone(changelog), changelog.fields().iter().map(column).collect())?)
}

impl Deletions {
    /// The rows of some messages, each with the number of its message, given the rows of their values and the
    /// `counts` of [`decode`]. Tombstones that give no row are added to `faults`.
    ///
    /// **Errors**: internal ones.
    pub fn join(
        &self,
        messages: Range<usize>,
        (values, with_value): MessageRows,
        counts: &[usize],
        faults: &mut Vec<RecordFault>,
    ) -> Result<MessageRows> {
        let each_row = |(number, count): (usize, &usize)| std::iter::repeat_n(number, *count);
        let mut numbers: Vec<usize> = with_value.into_iter().zip(counts).flat_map(each_row).collect();
        let mut deletions = Vec::new();
        let first = self.0.partition_point(|(number, _)| *number < messages.start);
        for (number, row) in self.0[first..].iter().take_while(|(number, _)| *number < messages.end) {
            match row {
                Ok(row) => {
                    deletions.push(row);
                    numbers.push(*number);
                }
                Err(reason) => {
                    let reason = format!("a tombstone without its deletion, and {reason}");
                    faults.push(RecordFault::new(*number, CODE, reason));
                }
            }
        }
        let Some(schema) = deletions.first().map(|row| row.schema()) else { return Ok((values, numbers)) };
        let rows = concat_batches(&schema, values.iter().chain(deletions))?;
        let mut order: Vec<u32> = (0..numbers.len() as u32).collect();
        order.sort_by_key(|row| numbers[*row as usize]);
        numbers.sort_unstable();
        Ok((Some(take_record_batch(&rows, &UInt32Array::from(order))?), numbers))
    }
}
