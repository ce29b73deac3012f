//! What checkpoints store: a position for each table of the source. *Pure*.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weir_connector_api::{OperatorError, Result};
use weir_core::Value;
use weir_postgres::checksum::Checksum;
use weir_postgres::stored::{field, items, optional};

use crate::column::Shape;
use crate::definition::Definition;
use crate::gtid::{Gtid, GtidSet, Naming};
use crate::migrate;

/// The version with which the position of each table is marked.
pub const ONE_TABLE: i64 = 1;
/// The version of the stored form, which is a list of those.
pub const TABLES: i64 = 2;

/// Printed values: those of the declared columns, and then those of the key.
pub type Row = Vec<Option<String>>;
/// The end of a row.
pub type Key = [Option<String>];

/// A range of keys that one transaction has read. It begins after that of the segment before it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Segment {
    /// What that transaction saw. It includes what earlier segments saw.
    pub gtids: GtidSet,
    /// `None` if the range has no end.
    pub last_key: Option<Row>,
}

/// A file of the log. A log that is reset uses its name again, for a younger one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogFile {
    pub number: u64,
    /// A time at which it was there, by the server's clock. **Units**: seconds since 1970.
    pub exists_unix_s: u64,
}

/// What has been emitted of one table.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Position {
    pub database: String,
    pub table: String,
    /// Whether changes follow the snapshot. Otherwise all sets are empty.
    pub follows_log: bool,
    /// Whether the snapshot has rows left.
    pub is_in_snapshot: bool,
    /// Empty once the changes have passed them all.
    pub segments: Vec<Segment>,
    /// The columns and collations by which the segments are sorted.
    pub order: String,
    /// The transactions that are emitted whole.
    pub done: GtidSet,
    /// Those that are emitted in part, with their counts of rows. A replica may log another one first.
    pub open: Vec<(Gtid, u64)>,
    /// The last one that was begun, and the time of its commit. A restored backup uses its name again.
    pub last: Option<(Gtid, u64)>,
    /// Without GTIDs, the file in which `done` ends. It shows a reset where the log has no `last` to repeat.
    #[serde(default)]
    pub file: Option<LogFile>,
    /// The types in which the columns were last seen.
    pub shapes: BTreeMap<String, Shape>,
    /// The XA transactions that are prepared, and have not written the table.
    pub prepared: BTreeSet<String>,
    /// That of the table, if all its changes were logged. Only a snapshot or a scan can begin one.
    #[serde(skip)]
    pub checksum: Option<Checksum>,
    /// The columns of the key by which it is hashed.
    pub summed_key: Vec<String>,
    /// When the table last had it.
    pub verified_us: i64,
    /// Its [epoch](crate::inspect::epoch) at that time.
    pub epoch: String,
    /// What has happened to the table since, and may have changed its rows.
    pub doubt: Option<String>,
    /// The transactions that a scan has cleared of doubt before they were emitted.
    pub cleared: GtidSet,
    /// The columns after `done`, if they are known.
    #[serde(default)]
    pub definition: Option<Definition>,
    /// The declared columns that have another name after `done`. All are in lower case.
    #[serde(default)]
    pub renamed: BTreeMap<String, String>,
    /// The rows of the snapshot so far, and how many the server has expected.
    #[serde(default)]
    pub snapshot_rows: u64,
    #[serde(default)]
    pub estimated_rows: u64,
}

pub fn to_value(positions: &[Position]) -> Result<Value> {
    let tables = positions.iter().map(Position::to_value).collect::<Result<_>>()?;
    Ok(Value::from([("version", TABLES.into()), ("tables", Value::List(tables))]))
}

pub fn of_value(value: &Value) -> Result<Vec<Position>> {
    let value = migrate::positions(value.clone());
    let is_known = field(&value, "version") == Some(&Value::Integer(TABLES));
    let tables = field(&value, "tables").filter(|_| is_known);
    let read = tables.and_then(|tables| items(tables, Position::of_value));
    read.ok_or_else(|| {
        let message = "the position in MySQL's log has an unknown form: use the release that stored it";
        OperatorError::user("state-incompatible", message)
    })
}

impl Position {
    fn to_value(&self) -> Result<Value> {
        let json = serde_json::to_string(self).map_err(|error| OperatorError::internal(error.to_string()))?;
        let checksum = self.checksum.as_ref().map_or(Value::Null, Checksum::to_value);
        Ok(Value::from([("version", ONE_TABLE.into()), ("json", Value::Text(json)), ("checksum", checksum)]))
    }

    fn of_value(value: &Value) -> Option<Position> {
        let rest: Position = serde_json::from_str(field(value, "json")?.as_text()?).ok()?;
        Some(Position { checksum: optional(value, "checksum", Checksum::of_value)?, ..rest })
    }

    /// That of a table whose snapshot is still to begin.
    pub fn before_snapshot(database: &str, table: &str, follows_log: bool) -> Position {
        let (database, table) = (database.to_owned(), table.to_owned());
        Position { database, table, follows_log, is_in_snapshot: true, ..Position::default() }
    }

    /// That of the same table before another snapshot.
    pub fn anew(&self) -> Position {
        let renamed = self.renamed.clone();
        Position { renamed, ..Position::before_snapshot(&self.database, &self.table, self.follows_log) }
    }

    pub fn is_same_table(&self, other: &Position) -> bool {
        self.table == other.table && self.database == other.database
    }

    /// `None` if it depends on no log.
    pub fn naming(&self) -> Option<Naming> {
        (self.follows_log && !self.is_before_snapshot()).then(|| self.done.naming())
    }

    /// The name that a declared column has after `done`.
    pub fn name_of<'a>(&'a self, declared: &'a str) -> &'a str {
        self.renamed.get(declared).map_or(declared, String::as_str)
    }

    /// Whether it has emitted all changes that the other one has, and its snapshot.
    pub fn covers(&self, other: &Position) -> bool {
        let has = |(gtid, row_count): &(Gtid, u64)| {
            self.done.contains(gtid) || self.open.iter().any(|(own, count)| own == gtid && count >= row_count)
        };
        self.is_past_snapshot() && self.done.includes(&other.done) && other.open.iter().all(has)
    }

    /// Whether nothing is read yet, so that the job depends on no history.
    pub fn is_before_snapshot(&self) -> bool {
        self.is_in_snapshot && self.segments.is_empty()
    }

    pub fn is_past_snapshot(&self) -> bool {
        !self.is_in_snapshot && self.segments.is_empty()
    }

    /// The last key for which a transaction is not in the snapshot; `None` if it is new for all keys.
    pub fn new_up_to(&self, gtid: &Gtid) -> Option<&Row> {
        self.segments.iter().rfind(|segment| !segment.gtids.contains(gtid))?.last_key.as_ref()
    }

    pub fn drop_passed_segments(&mut self) {
        if self.segments.last().is_some_and(|last| self.done.includes(&last.gtids)) {
            self.segments.clear();
        }
    }

    /// Notes that a transaction is emitted up to this row. Returns whether that is further than before.
    pub fn advance(&mut self, gtid: &Gtid, row_count: u64) -> bool {
        match self.open.iter_mut().find(|(open, _)| open == gtid) {
            Some((_, emitted)) if *emitted >= row_count => return false,
            Some((_, emitted)) => *emitted = row_count,
            None => self.open.push((gtid.clone(), row_count)),
        }
        true
    }

    /// Notes the end of a transaction, or a place between two.
    pub fn commit(&mut self, end: &Gtid) {
        self.done.add(end);
        self.open.retain(|(open, _)| !self.done.contains(open));
        self.drop_passed_segments();
    }
}
