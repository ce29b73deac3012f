//! Dead letters: bad records as rows of a dead-letter output. The chain of a task makes them. It must not
//! know which sink takes them.
//!
//! Whoever reports a bad record need not know its event time: the text of a row that was refused has it, in
//! the event-time column of the operator's input.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray, UInt32Array,
};
use arrow_schema::{ArrowError, Schema, SchemaRef};
use weir_core::batch::{dead_letter_schema, event_time_index};
use weir_core::time_text::read_timestamp;

use crate::bad_record::{BEGINNING_BYTES_MAX, BadRecord};
use crate::json_rows::JsonRows;

/// What all dead letters of an operator have in common.
#[derive(Clone, Debug)]
pub struct Sender {
    /// Name of the job.
    pub job: String,
    /// Its id, which restarts do not change. It tells a letter that was written again from one about another
    /// file of the same name.
    pub job_id: String,
    /// The operator that met the bad records.
    pub operator: String,
    /// The event-time columns of its inputs.
    pub event_times: BTreeSet<String>,
}

impl Sender {
    /// A sender whose inputs have these schemas.
    pub fn new<'s>(job: &str, operator: &str, inputs: impl IntoIterator<Item = &'s Schema>) -> Sender {
        let column = |schema: &'s Schema| Some(schema.field(event_time_index(schema)?).name().clone());
        let event_times = inputs.into_iter().filter_map(column).collect();
        Sender { job: job.to_owned(), job_id: String::new(), operator: operator.to_owned(), event_times }
    }

    /// Bad records as rows for the dead-letter output. **Units**: wall time in microseconds since 1970.
    pub fn letters(&self, bad: &[BadRecord], failed_at_us: i64) -> RecordBatch {
        let text = |values: Vec<Option<&str>>| -> ArrayRef { Arc::new(StringArray::from(values)) };
        let messages: Vec<String> = bad.iter().map(message).collect();
        let positions: Int64Array = bad.iter().map(|record| record.position).collect();
        let event_times: TimestampMicrosecondArray =
            bad.iter().map(|record| self.event_time_us(record)).collect();
        let failed_at = TimestampMicrosecondArray::from_value(failed_at_us, bad.len());
        let columns = vec![
            text(bad.iter().map(|record| Some(record.code)).collect()),
            text(bad.iter().map(|_| Some(self.operator.as_str())).collect()),
            text(messages.iter().map(|message| Some(message.as_str())).collect()),
            text(bad.iter().map(|record| record.source.as_deref()).collect()),
            Arc::new(positions),
            text(bad.iter().map(|record| record.original.as_deref()).collect()),
            Arc::new(event_times.with_timezone("UTC")),
            Arc::new(failed_at.with_timezone("UTC")),
            text(bad.iter().map(|_| Some(self.job.as_str())).collect()),
            text(bad.iter().map(|_| Some(self.job_id.as_str())).collect()),
        ];
        RecordBatch::try_new(dead_letter_schema(), columns)
            .expect("columns are built to the dead-letter schema")
    }

    /// The event time of a row that was refused. A record that a source has refused never was a row.
    fn event_time_us(&self, record: &BadRecord) -> Option<i64> {
        if self.event_times.is_empty() {
            return None;
        }
        let row = if record.source.is_some() { &record.refused } else { &record.original };
        let row: serde_json::Value = serde_json::from_str(row.as_deref()?).ok()?;
        let text = self.event_times.iter().find_map(|column| row.get(column)?.as_str())?;
        read_timestamp(text.as_bytes())
    }
}

/// Stands in a letter's message between the reason and the row that was refused, if `original` is the record
/// that the row was made of.
const REFUSED_MARK: &str = "; refused as ";
/// Most bytes of a row in a message.
const REFUSED_BYTES_MAX: usize = 16 * 1024;

fn message(record: &BadRecord) -> String {
    // A reason may quote a record, or the answer of a webhook.
    let reason = record.message.replace(REFUSED_MARK, ", refused as ");
    let Some(row) = &record.refused else { return reason };
    let shown = &row[..row.floor_char_boundary(REFUSED_BYTES_MAX)];
    let rest = if shown.len() < row.len() { " ..." } else { "" };
    format!("{reason}{REFUSED_MARK}{shown}{rest}")
}

/// The reason in the message of a letter, and the row if it has one.
pub fn split_message(message: &str) -> (&str, Option<&str>) {
    message.split_once(REFUSED_MARK).map_or((message, None), |(reason, row)| (reason, Some(row)))
}

/// Whether rows of this schema are dead letters.
pub fn are_letters(schema: &Schema) -> bool {
    static LETTERS: LazyLock<SchemaRef> = LazyLock::new(dead_letter_schema);
    schema.fields() == LETTERS.fields()
}

/// Letters that a sink has refused, probably because they are too long, with only the beginning of their
/// originals; `None` if there are none. The others stay in `refused`.
///
/// A record that was too long for one topic makes a letter that is too long for another. Such letters were
/// only counted, and nobody could see what was lost.
///
/// **Errors**: rows that cannot be written as text.
pub fn shortened(
    letters: &RecordBatch,
    refused: &mut Vec<BadRecord>,
) -> Result<Option<RecordBatch>, ArrowError> {
    let mut texts = Vec::new();
    JsonRows::new(letters.schema_ref()).write(letters, &mut texts)?;
    let originals = letters.column_by_name("original").and_then(|column| column.as_string_opt::<i32>());
    let Some(originals) = originals else { return Ok(None) };
    let mut rows = Vec::new();
    for (row, text) in texts.split(|byte| *byte == b'\n').take(letters.num_rows()).enumerate() {
        let is_long = originals.is_valid(row) && originals.value(row).len() > BEGINNING_BYTES_MAX;
        let text = if is_long { BadRecord::original_text(text) } else { continue };
        if let Some(at) = refused.iter().position(|record| record.original.as_ref() == Some(&text)) {
            refused.remove(at);
            rows.push(row as u32);
        }
    }
    if rows.is_empty() {
        return Ok(None);
    }
    let beginning = |row: &u32| {
        let original = originals.value(*row as usize).as_bytes();
        BadRecord::beginning_text(original, original.len() as u64)
    };
    let beginnings: ArrayRef = Arc::new(StringArray::from_iter_values(rows.iter().map(beginning)));
    let indices = UInt32Array::from(rows);
    let columns = letters.columns().iter().zip(letters.schema_ref().fields()).map(|(column, field)| {
        if field.name() == "original" {
            return Ok(Arc::clone(&beginnings));
        }
        arrow_select::take::take(column, &indices, None)
    });
    let columns = columns.collect::<Result<Vec<_>, _>>()?;
    RecordBatch::try_new(letters.schema(), columns).map(Some)
}

#[cfg(test)]
mod tests {
    use arrow_schema::{DataType, Field};
    use weir_core::batch::{event_time_type, with_event_time};

    use super::*;

    fn sender() -> Sender {
        let fields = vec![Field::new("at", event_time_type(), false), Field::new("n", DataType::Int64, true)];
        Sender::new("trucks", "speeds", [with_event_time(&Schema::new(fields), Some("at")).as_ref()])
    }

    fn refused(original: &str) -> BadRecord {
        BadRecord {
            code: "bad-record-expression",
            message: "division by zero".to_owned(),
            source: None,
            position: None,
            original: Some(original.to_owned()),
            refused: None,
        }
    }

    #[test]
    fn event_time_is_that_of_the_row_if_it_has_one() {
        let read =
            BadRecord { source: Some("a.json".to_owned()), ..refused(r#"{"at":"2026-01-01T00:00:00Z"}"#) };
        let bad = [
            refused(r#"{"n":{"at":"1999-01-01T00:00:00Z"},"at":"2026-03-01T06:00:00.000007Z"}"#),
            refused(r#"{"n":0}"#),
            refused("no JSON"),
            read,
        ];
        let letters = sender().letters(&bad, 5);
        let times = letters.column_by_name("event_time").expect("a column");
        let times = times.as_primitive::<arrow_array::types::TimestampMicrosecondType>();
        assert_eq!(times.iter().collect::<Vec<_>>(), [Some(1_772_344_800_000_007), None, None, None]);
        assert!(are_letters(letters.schema_ref()));
    }

    #[test]
    fn refused_letters_are_shortened_once() {
        let long = "x".repeat(BEGINNING_BYTES_MAX + 1);
        let letters = sender().letters(&[refused("short"), refused(&long), refused(&long)], 5);
        let mut texts = Vec::new();
        JsonRows::new(letters.schema_ref()).write(&letters, &mut texts).expect("text");
        let texts: Vec<&[u8]> = texts.split(|byte| *byte == b'\n').collect();
        let of_sink = |row: usize| refused(&BadRecord::original_text(texts[row]));
        let mut bad = vec![of_sink(0), of_sink(1)];
        let short = shortened(&letters, &mut bad).expect("text").expect("one is long");
        assert_eq!(short.num_rows(), 1, "the other one was taken");
        assert_eq!(bad, [of_sink(0)], "a short one is not refused for its length");
        let original =
            short.column_by_name("original").expect("a column").as_string::<i32>().value(0).to_owned();
        assert!(original.ends_with("x ... (65537 bytes in all)"), "{}", original.len());
        assert_eq!(shortened(&short, &mut vec![of_sink(0)]).expect("text"), None);
    }
}
