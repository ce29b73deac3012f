//! Leads rows through their frames as they arrive, and dates back those that prove to be from the future
//! (pure). A batch is cut before each row that takes a [leap](crate::leaps) back, so results do not depend on
//! batches.

use arrow_array::ArrayRef;
use arrow_array::builder::BinaryBuilder;
use arrow_select::concat::concat;
use weir_operator_api::Result;

use super::call::{Arguments, Call, Pass};
use super::keys::{Frames, KeyedRows};
use super::undo::{DatedBack, Journal, put_bytes, put_number, take_bytes, take_number};

/// The columns of the calls for rows with these keys and event times.
///
/// **Errors**: those of [`Call::run`].
pub(super) fn run(
    calls: &[Call],
    frames: &mut Frames,
    ids: &[u32],
    times: &[i64],
    arguments: &[Arguments],
) -> Result<Vec<ArrayRef>> {
    let mut pieces = vec![Vec::new(); calls.len()];
    let mut start = 0;
    while start < ids.len() {
        date_back(calls, frames, ids[start], times[start])?;
        let rows = frames.count_on_arrival(&ids[start..], &times[start..]);
        let arguments = Vec::from_iter(arguments.iter().map(|all| all.slice(start, rows.ids.len())));
        let results = frames.run(calls, &rows, &arguments, Pass::Whole)?;
        pieces.iter_mut().zip(results).for_each(|(pieces, result)| pieces.push(result));
        for id in log(frames, &rows, &arguments) {
            shorten_journal(calls, frames, id)?;
            frames.undos.tidy(id, frames.now);
        }
        start += rows.ids.len();
    }
    let whole = |pieces: &Vec<ArrayRef>| Ok(concat(&Vec::from_iter(pieces.iter().map(AsRef::as_ref)))?);
    pieces.iter().map(whole).collect()
}

/// Adds rows to the journals of their keys. Returns the keys among them that have anything to undo.
fn log(frames: &mut Frames, rows: &KeyedRows, arguments: &[Arguments]) -> Vec<u32> {
    let mut ids = Vec::new();
    for (row, id) in rows.ids.iter().enumerate() {
        let Some(undo) = frames.undos.get_mut(*id) else { continue };
        ids.push(*id);
        let Some(journal) = &mut undo.journal else { continue };
        put_number(&mut journal.rows, rows.times[row]);
        put_number(&mut journal.rows, rows.numbers[row]);
        for of_call in arguments {
            put_bytes(&mut journal.rows, of_call.entering_value(row));
        }
        journal.row_count += 1;
    }
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// The oldest rows of a journal, and how many of its bytes they take.
struct Logged {
    rows: KeyedRows,
    arguments: Vec<Arguments>,
    bytes: usize,
}

fn read(journal: &Journal, id: u32, row_count: usize, call_count: usize) -> Logged {
    let mut rows = KeyedRows { ids: vec![id; row_count], times: Vec::new(), numbers: Vec::new() };
    let mut values = Vec::from_iter((0..call_count).map(|_| BinaryBuilder::with_capacity(row_count, 0)));
    let mut rest = &journal.rows[..];
    for _ in 0..row_count {
        rows.times.push(take_number(&mut rest));
        rows.numbers.push(take_number(&mut rest));
        values.iter_mut().for_each(|of_call| of_call.append_option(take_bytes(&mut rest)));
    }
    let arguments = values.iter_mut().map(|of_call| Arguments::logged(of_call.finish())).collect();
    Logged { rows, arguments, bytes: journal.rows.len() - rest.len() }
}

/// If a row with this event time takes a leap of its key back, builds the key's queues as if the rows since
/// the leap had come with that time.
fn date_back(calls: &[Call], frames: &mut Frames, id: u32, time: i64) -> Result<()> {
    let watermark = frames.now;
    let tolerance = frames.undos.tolerance;
    let Some(journal) = frames.undos.journal(id) else { return Ok(()) };
    let Some(present) = journal.leaps.take_back(time, watermark, tolerance) else { return Ok(()) };
    let mut journal = std::mem::take(journal);
    let Logged { mut rows, arguments, .. } = read(&journal, id, journal.row_count, calls.len());
    let mut newest = journal.previous;
    for (time, number) in rows.times.iter_mut().zip(&mut rows.numbers) {
        if *time > present {
            *time = present;
            *number = frames.number_after(newest, present);
        }
        newest = (*time, *number);
    }
    frames.set_queues(id, &journal.queues);
    frames.run(calls, &rows, &arguments, Pass::Replay)?;
    let greatest_time = frames.greatest_time(id);
    frames.newest[id as usize] = newest;
    journal.rows.clear();
    journal.row_count = 0;
    let undo = frames.undos.get_or_insert(id);
    undo.dated_back = Some(DatedBack { greatest_time, version: undo.version() + 1 });
    undo.journal = Some(journal);
    log(frames, &rows, &arguments);
    Ok(())
}

/// Moves the rows that can no longer be dated back into the copy of the queues. It waits until they are
/// most of the journal, so that a row costs a constant time on average.
fn shorten_journal(calls: &[Call], frames: &mut Frames, id: u32) -> Result<()> {
    let Some(journal) = frames.undos.journal(id) else { return Ok(()) };
    let open_rows = journal.leaps.open_rows();
    if open_rows == 0 || journal.row_count <= 2 * open_rows || journal.rows.len() < journal.queues.len() {
        return Ok(());
    }
    let mut journal = std::mem::take(journal);
    let closed_rows = journal.row_count - open_rows;
    let Logged { rows, arguments, bytes } = read(&journal, id, closed_rows, calls.len());
    let current = frames.copy_queues(id);
    frames.set_queues(id, &journal.queues);
    frames.run(calls, &rows, &arguments, Pass::Replay)?;
    journal.queues = frames.copy_queues(id);
    frames.set_queues(id, &current);
    journal.previous = (rows.times[closed_rows - 1], rows.numbers[closed_rows - 1]);
    journal.rows.drain(..bytes);
    journal.row_count = open_rows;
    frames.undos.get_or_insert(id).journal = Some(journal);
    Ok(())
}
