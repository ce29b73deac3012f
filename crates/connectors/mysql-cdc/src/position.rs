//! What checkpoints store. It names no file of the log, so it holds on every replica. *Pure*.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weir_core::Value;
use weir_operator_api::{OperatorError, Result};
use weir_postgres::checksum::Checksum;
use weir_postgres::stored::optional;

use crate::column::Shape;
use crate::gtid::{Gtid, GtidSet};

const VERSION: i64 = 1;

/// Printed values: those of the declared columns, and then those of the primary key.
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

/// What has been emitted.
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
}

impl Position {
    pub fn to_value(&self) -> Result<Value> {
        let json = serde_json::to_string(self).map_err(|error| OperatorError::internal(error.to_string()))?;
        let checksum = self.checksum.as_ref().map_or(Value::Null, Checksum::to_value);
        Ok(Value::from([("version", VERSION.into()), ("json", Value::Text(json)), ("checksum", checksum)]))
    }

    pub fn of_value(value: &Value) -> Result<Position> {
        let known = value.as_map().filter(|map| map.get("version") == Some(&Value::Integer(VERSION)));
        let read = known.and_then(|map| {
            let rest: Position = serde_json::from_str(map.get("json")?.as_text()?).ok()?;
            Some(Position { checksum: optional(value, "checksum", Checksum::of_value)?, ..rest })
        });
        read.ok_or_else(|| {
            let message = "the position in MySQL's log has an unknown form: use the release that stored it";
            OperatorError::user("state-incompatible", message)
        })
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

    pub fn commit(&mut self, gtid: &Gtid) {
        self.done.add(gtid);
        self.open.retain(|(open, _)| open != gtid);
        self.drop_passed_segments();
    }
}
