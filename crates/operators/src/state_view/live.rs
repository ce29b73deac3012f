//! Which stored rows are neither deletions nor expired (pure).

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, UInt32Type};
use arrow_array::{Array, BooleanArray, Int64Array, RecordBatch};
use arrow_cast::cast;
use arrow_schema::DataType;
use arrow_select::filter::filter_record_batch;
use weir_core::EventTime;
use weir_graph::OperatorKind;
use weir_graph::join::{JoinTiming, LEFT, SIDES};
use weir_operator_api::Result;
use weir_state::expiry::TOUCHED;
use weir_state::state_table::KEY_GROUP_COLUMN;

use super::{Barrier, ENTRIES, column, unexpected};
use crate::join::cutoffs;
use crate::rules;

/// See [`crate::forgotten`].
const FORGOTTEN: &str = "forgotten";

/// The time to live of a table whose operator does not store what it has forgotten.
pub(super) fn ttl_of(kind: Option<&OperatorKind>, table: &str) -> Option<i64> {
    match (kind?, table) {
        (OperatorKind::FirstByKey(first), "emitted-keys" | "arrived-keys") => first.state_ttl,
        (OperatorKind::Quality(quality), "seen") => quality.unique().map(|(_, within_us)| within_us),
        // The first release did not store it.
        (OperatorKind::LastByKey(last), "newest") => last.state_ttl,
        // A restore keeps expired entries until the next watermark.
        (OperatorKind::Process(process), _) if table.ends_with(ENTRIES) => process.state_ttl,
        _ => None,
    }
}

/// The last time that the watermark has passed by a time to live. The last watermark expires nothing.
fn passed(barrier: &Barrier, ttl_us: Option<i64>) -> Option<i64> {
    barrier.watermark.0.checked_sub(ttl_us?).filter(|_| barrier.watermark < EventTime::MAX)
}

/// Some tables have no deletions. Instead, a key stays with nothing in these lists and counts.
fn contents(table: &str) -> &'static [&'static str] {
    match table {
        "stays" => &["fence"],
        "partial-matches" => &["family"],
        "pattern-partitions" => &["time", "announced_time", "match_count"],
        _ => &[],
    }
}

fn has_nothing(column: &dyn Array, row: usize) -> bool {
    column.as_list_opt::<i32>().is_some_and(|of| of.value_length(row) == 0)
        || column.as_primitive_opt::<Int64Type>().is_some_and(|of| of.value(row) == 0)
}

pub(super) fn rows(
    table: &str,
    rows: &RecordBatch,
    ttl_us: Option<i64>,
    barrier: &Barrier,
) -> Result<RecordBatch> {
    let named = |name: &str| rows.column_by_name(name);
    let versions = named("version").and_then(|of| of.as_primitive_opt::<Int64Type>());
    let is_gone = named("is-gone").and_then(|of| of.as_boolean_opt());
    let contents: Vec<_> = contents(table).iter().copied().filter_map(named).collect();
    let values = named("value").filter(|_| table.ends_with(ENTRIES));
    let is_deleted = |row: usize| {
        versions.is_some_and(|of| of.value(row) < 0)
            || is_gone.is_some_and(|of| of.value(row))
            || (!contents.is_empty() && contents.iter().all(|of| has_nothing(of.as_ref(), row)))
            || values.is_some_and(|of| of.is_null(row))
    };
    let groups = column(rows, KEY_GROUP_COLUMN)?.as_primitive_opt::<UInt32Type>();
    let groups = groups.ok_or_else(|| unexpected(KEY_GROUP_COLUMN))?;
    let forgotten = if table == rules::EVENTS { rules::EVENTS_FORGOTTEN } else { FORGOTTEN };
    let (starts, ends) =
        (barrier.numbers(forgotten, "first_key_group")?, barrier.numbers(forgotten, "end_key_group")?);
    let untils = barrier.numbers(forgotten, "until_unix_us")?;
    let times = if values.is_some() && ttl_us.is_some() { named("time") } else { named(TOUCHED) };
    let times = times.or_else(|| named("expires")).map(|of| cast(of, &DataType::Int64)).transpose()?;
    let times = times.as_ref().map(|of| of.as_primitive::<Int64Type>());
    let is_expired = |row: usize| {
        let group = i64::from(groups.value(row));
        let range = starts.iter().zip(&ends).position(|(start, end)| (*start..*end).contains(&group));
        let until = range.map(|at| untils[at]).max(passed(barrier, ttl_us)).filter(|until| *until > i64::MIN);
        times.zip(until).is_some_and(|(times, until)| times.is_valid(row) && times.value(row) <= until)
    };
    let is_live: Vec<bool> = (0..rows.num_rows()).map(|row| !is_deleted(row) && !is_expired(row)).collect();
    Ok(filter_record_batch(rows, &BooleanArray::from(is_live))?)
}

/// For the rows of one side of a join with these times, whether they can still find partners.
pub(super) fn of_join(
    timing: &JoinTiming,
    side: usize,
    times: &Int64Array,
    barrier: &Barrier,
) -> Result<BooleanArray> {
    let time = barrier.shared.get("time").and_then(|rows| rows.first());
    if let Some((_, cutoffs)) = time.map(cutoffs::stored).transpose()?.flatten() {
        return Ok(times.iter().map(|time| Some(!cutoffs[side].covers(time.unwrap_or(i64::MIN)))).collect());
    }
    // Older releases store no cutoffs.
    let until = match timing {
        JoinTiming::Regular { state_ttls } => passed(barrier, state_ttls[side]),
        JoinTiming::Interval { lower, upper, .. } => {
            passed(barrier, Some(if side == LEFT { *upper } else { -lower }))
        }
        JoinTiming::Temporal { .. } => None,
    };
    let forgotten = barrier.numbers(&format!("{}-unindexed-{FORGOTTEN}", SIDES[side]), "until_unix_us")?;
    let until = until.max(forgotten.into_iter().max());
    // Rows without a time are as old as the first watermark, and none expires within a leap.
    let first = barrier.numbers("time", "time")?.into_iter().max().unwrap_or(i64::MAX);
    let leaps = barrier.numbers("leaps", "side")?.into_iter().zip(barrier.numbers("leaps", "start")?);
    let held = leaps.filter(|(of, _)| *of == side as i64).map(|(_, start)| start).min().unwrap_or(i64::MAX);
    let is_live = |time: i64| time >= held || until.is_none_or(|until| time > until);
    Ok(times.iter().map(|time| Some(is_live(time.unwrap_or(first)))).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use arrow_array::{ArrayRef, ListArray, UInt32Array};
    use weir_core::Value;

    use super::*;

    fn numbers(values: [i64; 3]) -> ArrayRef {
        Arc::new(Int64Array::from_iter_values(values))
    }

    fn lists(lengths: [usize; 3]) -> ArrayRef {
        Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(
            lengths.map(|len| Some(vec![Some(1); len])),
        ))
    }

    /// Which of three rows are live at the watermark 15.
    fn live(kind: Option<&OperatorKind>, table: &str, mut columns: Vec<(&str, ArrayRef)>) -> Vec<u32> {
        columns.insert(0, (KEY_GROUP_COLUMN, Arc::new(UInt32Array::from_iter_values(0..3)) as ArrayRef));
        let stored = RecordBatch::try_from_iter(columns).expect("they are equally long");
        let barrier = Barrier::new(EventTime(15), BTreeMap::new());
        let live = rows(table, &stored, ttl_of(kind, table), &barrier).expect("they have key groups");
        live.column(0).as_primitive::<UInt32Type>().values().to_vec()
    }

    #[test]
    fn empty_keys_stand_for_deletions() {
        assert_eq!(live(None, "stays", vec![("fence", lists([0, 1, 0]))]), [1]);
        assert_eq!(live(None, "partial-matches", vec![("family", lists([1, 0, 2]))]), [0, 2]);
        let partitions = vec![("time", lists([0, 1, 0])), ("match_count", numbers([0, 0, 1]))];
        assert_eq!(live(None, "pattern-partitions", partitions), [1, 2]);
    }

    #[test]
    fn rows_expire_by_the_ttl_where_nothing_says_what_is_forgotten() {
        let kind = |kind: &str, more: &[(&str, &str)]| {
            let all = [("key", "k"), ("state_ttl", "10 us")].into_iter().chain(more.iter().copied());
            let settings: BTreeMap<_, _> =
                all.map(|(name, text)| (name.to_owned(), Value::from(text))).collect();
            OperatorKind::read_planned(kind, "op", &settings).expect("they are valid")
        };
        let (last, process) = (kind("last_by_key", &[]), kind("process", &[("function", "f")]));
        let times = || numbers([5, 6, i64::MAX]);
        assert_eq!(live(Some(&last), "newest", vec![(TOUCHED, times())]), [1, 2]);
        let entries = vec![("time", times()), ("value", times())];
        assert_eq!(live(Some(&process), "large-map-m-entries", entries), [1, 2]);
        assert_eq!(live(Some(&process), "keys", vec![(TOUCHED, times())]), [0, 1, 2], "timers stay");
    }
}
