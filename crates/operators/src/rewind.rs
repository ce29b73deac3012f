//! Takes the times of a watermark that has run away out of the tables of a checkpoint, before an operator
//! restores them. The coordinator has reset the operator's watermark already.
//!
//! Tables hold such times in two ways. Some are clocks, which would keep all rows late. Others date a key,
//! whose later rows would be ignored or get that date. Rows that only wait for a watermark stay, and so does
//! the table of [`crate::forgotten`]: what has expired must not come back in an older version.

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, UInt32Array};
use arrow_cast::cast;
use arrow_schema::{DataType, Field, FieldRef, SchemaRef};
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take;
use arrow_select::zip::zip;
use weir_core::EventTime;
use weir_core::batch::{event_time_index, is_changing};
use weir_expr::order_item;
use weir_graph::descriptor::LastByKey;
use weir_graph::over::{Frame, Over};
use weir_graph::rules::RULES;
use weir_graph::window_schema::WINDOW_END;
use weir_graph::{OperatorKind, PlannedOperator};
use weir_operator_api::Result;
use weir_state::expiry::TOUCHED;
use weir_state::{StateScope, StateTable};

use crate::over::{frame_column, gap_column};

/// The date of a key that was dated in the future. Every row is newer.
pub(crate) const REWOUND: i64 = EventTime::SANE_MIN.0;

/// Shared tables that hold clocks, each with such a column. Rows with a time in the future are dropped.
const CLOCKS: &[(&str, &str)] = &[
    ("splits", "watermark_unix_us"),
    ("splits", "said_unix_us"),
    ("ended", "watermark_unix_us"),
    ("~input-end", "greatest_unix_us"),
    ("drained-at", "watermark"),
    ("marks", "mark_unix_us"),
    ("time", "time"),
    ("leaps", "end"),
    ("past", WINDOW_END),
];

/// The rewind of one operator.
pub struct Rewind {
    latest: EventTime,
    dated_keys: Vec<DatedKeys>,
}

/// The keyed tables of an operator in which a time in the future harms later rows of the key.
struct DatedKeys {
    tables: &'static [&'static str],
    /// The column with the time of a key, or with a list of times.
    date: String,
    /// `None` drops the key.
    reset: Option<Reset>,
}

/// The new value of each column that changes. The key stays, so it still wins against its older versions.
type Reset = Box<dyn Fn(&Field) -> Option<ResetValue> + Send + Sync>;

enum ResetValue {
    Empty,
    Number(i64),
}

impl Rewind {
    /// Forgets the times after `latest`.
    pub fn new(planned: &PlannedOperator, latest: EventTime) -> Self {
        let history = (planned.kind == RULES).then(|| DatedKeys::dropped(&[crate::rules::EVENTS]));
        Rewind { latest, dated_keys: DatedKeys::of(planned).into_iter().chain(history).collect() }
    }

    /// Rewrites a table, or a part of one.
    ///
    /// **Errors**: a column of times that has another type.
    pub fn apply(&self, table: &mut StateTable) -> Result<()> {
        crate::correction::note_rewind(table, self.latest)?;
        if table.scope == StateScope::Shared {
            return forget_clocks(table, self.latest);
        }
        let Some(keys) = self.dated_keys.iter().find(|keys| keys.tables.contains(&&*table.name)) else {
            return Ok(());
        };
        // What is taken whole cannot be rewritten. Its rows follow.
        table.offered = None;
        for rows in &mut table.batches {
            let Some(is_ahead) = rows_ahead(rows, &keys.date, self.latest)? else { continue };
            *rows = match &keys.reset {
                Some(reset) => reset_rows(rows, &is_ahead, reset)?,
                None => without(rows, &is_ahead)?,
            };
        }
        Ok(())
    }
}

impl DatedKeys {
    fn of(planned: &PlannedOperator) -> Option<Self> {
        let input = planned.inputs.first()?;
        Some(match planned.read_kind()? {
            OperatorKind::Over(over) => of_over(&over, &planned.output.fields()[input.fields().len()..]),
            OperatorKind::LastByKey(last) => of_last_by_key(&last, input)?,
            OperatorKind::FirstByKey(first) if first.state_ttl.is_some() => {
                DatedKeys::dropped(&["emitted-keys", "arrived-keys"])
            }
            // Where rows only append, the version of a key is the time of its newest row.
            OperatorKind::NewestRows(_) if !is_changing(input) => {
                DatedKeys { tables: &["rows"], date: "version".to_owned(), reset: None }
            }
            OperatorKind::Quality(_) => DatedKeys::dropped(&["seen"]),
            OperatorKind::Pattern(_) => DatedKeys::reset(&["pattern-partitions"], "newest", no_rows),
            OperatorKind::Rules(_) => DatedKeys::reset(&["partial-matches"], "start", empty_list),
            OperatorKind::Geofence(_) => DatedKeys::reset(&["stays"], "entered_at", empty_list),
            _ => return None,
        })
    }

    fn dropped(tables: &'static [&'static str]) -> Self {
        DatedKeys { tables, date: TOUCHED.to_owned(), reset: None }
    }

    fn reset(
        tables: &'static [&'static str],
        date: &str,
        reset: impl Fn(&Field) -> Option<ResetValue> + Send + Sync + 'static,
    ) -> Self {
        DatedKeys { tables, date: date.to_owned(), reset: Some(Box::new(reset)) }
    }
}

/// A key that can expire does so now. Any other keeps its totals, and its ranges of time begin anew.
fn of_over(over: &Over, results: &[FieldRef]) -> DatedKeys {
    if over.horizon_us().is_some() {
        return DatedKeys::dropped(&["frames"]);
    }
    let ranges =
        over.calls.iter().zip(results).filter(|(call, _)| matches!(call.frame, Frame::Range(Some(_))));
    let ranges: Vec<String> =
        ranges.flat_map(|(_, result)| [frame_column(result.name()), gap_column(result.name())]).collect();
    DatedKeys::reset(&["frames"], TOUCHED, move |field| match field.name().as_str() {
        TOUCHED => Some(ResetValue::Number(REWOUND)),
        _ => ranges.contains(field.name()).then_some(ResetValue::Empty),
    })
}

/// Without a time to live the key must stay known, so that its next row leaves as an update.
fn of_last_by_key(last: &LastByKey, input: &SchemaRef) -> Option<DatedKeys> {
    if last.state_ttl.is_some() {
        return Some(DatedKeys::dropped(&["newest"]));
    }
    let time = input.field(event_time_index(input)?).name();
    if let Some(first) = last.order_by.first() {
        order_item(first, input).ok().filter(|item| item.column == *time && !item.is_descending)?;
    }
    let date = format!("order.0.{time}");
    let column = date.clone();
    let oldest = move |field: &Field| (*field.name() == column).then_some(ResetValue::Number(REWOUND));
    Some(DatedKeys::reset(&["newest"], &date, oldest))
}

fn empty_list(field: &Field) -> Option<ResetValue> {
    matches!(field.data_type(), DataType::List(_)).then_some(ResetValue::Empty)
}

/// A partition of a pattern that has kept nothing.
fn no_rows(field: &Field) -> Option<ResetValue> {
    match field.name().as_str() {
        "newest" => Some(ResetValue::Number(REWOUND)),
        "match_count" | "rows_before_front" | "rows_waiting" => Some(ResetValue::Number(0)),
        _ => empty_list(field),
    }
}

/// Drops the rows of a shared table whose clock is past `latest`.
pub(crate) fn forget_clocks(table: &mut StateTable, latest: EventTime) -> Result<()> {
    for (_, column) in CLOCKS.iter().filter(|(name, _)| *name == table.name) {
        for rows in &mut table.batches {
            if let Some(is_ahead) = rows_ahead(rows, column, latest)? {
                *rows = without(rows, &is_ahead)?;
            }
        }
    }
    Ok(())
}

/// Which rows have a time after `latest` in a column of times, or of lists of times. `None` if no row has.
fn rows_ahead(rows: &RecordBatch, column: &str, latest: EventTime) -> Result<Option<BooleanArray>> {
    let Some(column) = rows.column_by_name(column) else { return Ok(None) };
    let is_ahead = |time: Option<i64>| time.is_some_and(|time| time > latest.0);
    let ahead: Vec<bool> = match column.as_list_opt::<i32>() {
        Some(lists) => {
            let times = cast(lists.values(), &DataType::Int64)?;
            let times = times.as_primitive::<Int64Type>();
            let has_one = |ends: &[i32]| {
                times.slice(ends[0] as usize, (ends[1] - ends[0]) as usize).iter().any(is_ahead)
            };
            lists.value_offsets().windows(2).map(has_one).collect()
        }
        None => cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().iter().map(is_ahead).collect(),
    };
    Ok(ahead.contains(&true).then(|| ahead.into()))
}

fn without(rows: &RecordBatch, is_dropped: &BooleanArray) -> Result<RecordBatch> {
    Ok(filter_record_batch(rows, &BooleanArray::new(!is_dropped.values(), None))?)
}

fn reset_rows(rows: &RecordBatch, is_reset: &BooleanArray, reset: &Reset) -> Result<RecordBatch> {
    let others: UInt32Array = (0..).zip(is_reset.values()).map(|(row, is)| (!is).then_some(row)).collect();
    let mut columns: Vec<ArrayRef> = Vec::new();
    for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        columns.push(match reset(field) {
            None => column.clone(),
            // Unlike a mask of nulls, this leaves no values behind the null.
            Some(ResetValue::Empty) => take(column, &others, None)?,
            Some(ResetValue::Number(number)) => {
                let numbers = cast(&Int64Array::from_value(number, column.len()), field.data_type())?;
                zip(is_reset, &numbers, column)?
            }
        });
    }
    Ok(RecordBatch::try_new(rows.schema(), columns)?)
}
