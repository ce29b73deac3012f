//! One dead letter as it is read back, and its id.

use std::fmt;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, RecordBatch};
use weir_connector_api::dead_letter::split_message;
use weir_connector_api::equal_items::place_in;
use xxhash_rust::xxh3::Xxh3;

/// A dead letter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Letter {
    /// Page in `docs/errors`, or `replayed` for the mark of a replay.
    pub code: String,
    /// The operator that met the record.
    pub operator: String,
    /// What is wrong.
    pub message: String,
    /// File or partition of the record, if it is known.
    pub source: Option<String>,
    /// Line or offset.
    pub position: Option<i64>,
    /// The record.
    pub original: Option<String>,
    /// **Units**: microseconds since 1970.
    pub event_time_us: Option<i64>,
    /// **Units**: microseconds since 1970.
    pub failed_at_us: Option<i64>,
    /// Name of the job.
    pub job: Option<String>,
    /// The job's id. Older letters have none.
    pub job_id: Option<String>,
}

/// Identifies a letter by its content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LetterId(pub u64);

impl fmt::Display for LetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Letter {
    /// The letters of a batch with the columns of dead letters. Older letters lack the last ones.
    pub fn all(records: &RecordBatch) -> Vec<Letter> {
        let text = |name: &str, row: usize| {
            let column = records.column_by_name(name)?.as_string_opt::<i32>()?;
            column.is_valid(row).then(|| column.value(row).to_owned())
        };
        let time = |name: &str, row: usize| {
            let column = records.column_by_name(name)?.as_primitive_opt::<TimestampMicrosecondType>()?;
            column.is_valid(row).then(|| column.value(row))
        };
        let positions =
            records.column_by_name("position").and_then(|column| column.as_primitive_opt::<Int64Type>());
        let letter = |row: usize| Letter {
            code: text("code", row).unwrap_or_default(),
            operator: text("operator", row).unwrap_or_default(),
            message: text("message", row).unwrap_or_default(),
            source: text("source", row),
            position: positions.filter(|column| column.is_valid(row)).map(|column| column.value(row)),
            original: text("original", row),
            event_time_us: time("event_time", row),
            failed_at_us: time("failed_at", row),
            job: text("job", row),
            job_id: text("job_id", row),
        };
        (0..records.num_rows()).map(letter).collect()
    }

    /// What is wrong, without the row that the message may show.
    pub fn reason(&self) -> &str {
        split_message(&self.message).0
    }

    /// The row that was refused, if `original` is the record that it was made of.
    pub fn refused_row(&self) -> Option<&str> {
        split_message(&self.message).1
    }

    /// Whether it is about a row that an operator or sink has refused, and not about a record that could not
    /// be read.
    pub fn is_of_row(&self) -> bool {
        self.source.is_none() || self.refused_row().is_some()
    }

    /// Whether its record has a place that no other one ever takes: an offset of a topic, or a line of a file
    /// for one job. Files are replaced by others of the same name, which other jobs read, and their letters
    /// were once taken for old ones.
    pub fn has_place(&self) -> bool {
        self.position.is_some() && self.source.is_some() && (self.is_of_topic() || self.job_id.is_some())
    }

    fn is_of_topic(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.ends_with(']'))
    }

    /// Its id. A record with a place is the same however often it was refused: an at-least-once sink writes
    /// some letters again after a failure. All others are told apart by the time too: a row that is refused
    /// again after a replay is another letter.
    pub fn id(&self) -> LetterId {
        let time = self.failed_at_us.map(i64::to_le_bytes);
        match (self.has_place(), self.is_of_topic()) {
            (true, true) => self.hashed(None),
            (true, false) => self.hashed(Some(self.job_id.as_ref().map(String::as_bytes))),
            (false, _) => self.hashed(Some(time.as_ref().map(<[u8; 8]>::as_slice))),
        }
    }

    /// The same for all letters about rows of one record, whoever has refused them. Others have none.
    pub fn record_id(&self) -> Option<LetterId> {
        self.refused_row().filter(|_| self.has_place())?;
        // With `original`: where that is the row, each row of a record is replayed.
        let (operator, message) = Default::default();
        // Each of the equal items of an array is a record.
        let code = place_in(&self.message).unwrap_or_default().to_owned();
        Some(Letter { code, operator, message, ..self.clone() }.id())
    }

    /// What the mark of its replay names. Two sinks may refuse the same row, whose record is replayed once.
    pub fn mark(&self) -> LetterId {
        self.record_id().unwrap_or_else(|| self.id())
    }

    /// The id that an older version gave to a letter about a line of a file, if it has another one now. Marks
    /// of replays have it.
    pub fn older_id(&self) -> Option<LetterId> {
        let is_older = self.position.is_some() && self.source.is_some() && !self.has_place();
        is_older.then(|| self.hashed(None))
    }

    /// The number of an unreadable item in its JSON array, which the message has first, or after the line.
    fn item_number(&self) -> Option<&str> {
        let mut numbers = self.message.split(": ").take(2).filter_map(|part| part.strip_prefix("item "));
        numbers.find(|number| !self.is_of_row() && number.parse::<u64>().is_ok())
    }

    /// Hashes its content, and what else tells it apart.
    fn hashed(&self, more: Option<Option<&[u8]>>) -> LetterId {
        let mut hash = Xxh3::new();
        let mut add = |part: Option<&[u8]>| {
            hash.update(&part.map_or(u64::MAX, |part| part.len() as u64).to_le_bytes());
            hash.update(part.unwrap_or_default());
        };
        add(Some(self.code.as_bytes()));
        add(Some(self.operator.as_bytes()));
        add(self.source.as_ref().map(String::as_bytes));
        add(self.original.as_ref().map(String::as_bytes));
        add(self.position.map(i64::to_le_bytes).as_ref().map(<[u8; 8]>::as_slice));
        // One record may make several rows.
        let row = self.refused_row().map(|row| Some(row.as_bytes()));
        // One array may have equal items.
        let item = self.item_number().or(place_in(&self.message)).map(|number| Some(number.as_bytes()));
        more.into_iter().chain(row).chain(item).for_each(add);
        LetterId(hash.digest())
    }
}
