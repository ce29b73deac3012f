//! Turns a change into rows and bad records. An update whose new row is a bad record changes nothing: the job
//! keeps the row before it, and the position remembers that row until it is retracted.

use std::sync::Arc;

use bytes::Bytes;
use weir_connector_api::{BadRecord, OperatorError, Result};
use weir_core::ChangeKind;

use crate::decoder::{Change, Transaction};
use crate::inspect::{CHANGED, REBUILD};
use crate::output::Output;
use crate::settings::SourceSettings;
use crate::wire::Row;

pub const TOO_MANY_BAD_ROWS: &str = "rows whose updates are bad records, more than the job can remember";

/// Most rows that a position remembers, and the most bytes of their values. Every checkpoint stores them.
const KEPT_ROWS_MAX: usize = 1000;
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Emits the rows of a change and then its bad records, as far as the position is not past them.
pub async fn emit(change: &Change, settings: &SourceSettings, output: &mut Output) -> Result<()> {
    let Transaction { commit, time_unix_us, change_count, .. } = change.transaction;
    let (done, with_rows) = (output.position.steps_done(commit), 2 * change_count + 1);
    if done > with_rows {
        return Ok(());
    }
    let replayed = (done == with_rows).then(|| (output.rows.row_count(), output.position.clone()));
    let bad = if settings.is_upsert {
        upsert(change, settings, output)
    } else {
        retract(change, settings, output)?
    };
    if let Some((row_count, position)) = replayed {
        output.rows.truncate(row_count);
        output.position = position;
    } else {
        change.old.iter().for_each(|row| output.position.sum(row, settings, -1));
        change.new.iter().for_each(|row| output.position.sum(row, settings, 1));
    }
    output.position.depend_on(commit, time_unix_us);
    output.position.open = Some((commit, with_rows + u64::from(bad.is_empty())));
    if !bad.is_empty() {
        return output.reject(bad, |position| position.open = Some((commit, with_rows + 1))).await;
    }
    if output.rows.is_full() { output.flush().await } else { Ok(()) }
}

/// A row that was inserted as a bad record was never emitted, so the update that mends it is an insertion.
fn retract(change: &Change, settings: &SourceSettings, output: &mut Output) -> Result<Vec<BadRecord>> {
    let (row_count, time) = (output.rows.row_count(), change.transaction.time_unix_us);
    let kept = change.old.as_ref().and_then(|old| take_kept(old, settings, output));
    let old = kept.as_ref().or(change.old.as_ref());
    let bad_old = old.and_then(|row| output.push(ChangeKind::Delete, row, time));
    let bad_new = change.new.as_ref().and_then(|row| output.push(ChangeKind::Insert, row, time));
    if change.keeps_key && output.rows.row_count() == row_count + 2 {
        output.rows.join_update();
    } else if let (true, Some(old), None, Some(bad)) = (change.keeps_key, old, &bad_old, &bad_new) {
        output.rows.truncate(row_count);
        keep(old, bad, settings, output)?;
    } else {
        let absent = &mut output.position.absent_count;
        *absent = absent.saturating_sub(bad_old.is_some().into()) + u64::from(bad_new.is_some());
    }
    Ok(bad_old.into_iter().chain(bad_new).collect())
}

/// The row that the job has in place of an old row that it refused.
fn take_kept(old: &Row, settings: &SourceSettings, output: &mut Output) -> Option<Row> {
    let kept = &output.position.kept;
    let key = (!kept.is_empty()).then(|| output.key_of(old)).filter(|key| kept.contains_key(key))?;
    let mut values = Arc::make_mut(&mut output.position.kept).remove(&key)?;
    let declared = settings.fields.iter().map(|field| values.remove(field.name()).map(Bytes::from));
    Some(declared.chain(old[settings.fields.len()..].iter().cloned()).collect())
}

fn keep(row: &Row, bad: &BadRecord, settings: &SourceSettings, output: &mut Output) -> Result<()> {
    let values = settings.fields.iter().zip(row).filter_map(|(field, value)| {
        Some((field.name().clone(), String::from_utf8_lossy(value.as_ref()?).into_owned()))
    });
    let (key, kept) = (output.key_of(row), Arc::make_mut(&mut output.position.kept));
    kept.insert(key, values.collect());
    let bytes: usize = kept.values().flatten().map(|(name, value)| name.len() + value.len()).sum();
    if kept.len() <= KEPT_ROWS_MAX && bytes <= KEPT_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the table {} has {} {TOO_MANY_BAD_ROWS} (the last is {}); declare a type that fits, and {REBUILD}",
        settings.table,
        kept.len(),
        bad.message
    );
    Err(OperatorError::user(CHANGED, message))
}

fn upsert(change: &Change, settings: &SourceSettings, output: &mut Output) -> Vec<BadRecord> {
    let (time, mut bad) = (change.transaction.time_unix_us, Vec::new());
    if let Some(old) = change.old.as_ref().filter(|_| !change.keeps_key)
        && output.push(ChangeKind::Delete, old, time).is_some()
    {
        let values = old.iter().zip(settings.fields.iter());
        let key = values.map(|(value, field)| value.clone().filter(|_| settings.key.contains(field.name())));
        bad.extend(output.push(ChangeKind::Delete, &key.collect(), time));
    }
    let kind = if change.keeps_key { ChangeKind::UpdateAfter } else { ChangeKind::Insert };
    bad.extend(change.new.as_ref().and_then(|new| output.push(kind, new, time)));
    bad
}
