//! What checkpoints store: the table that a job was submitted for, and how far it was read. *Pure*.
//!
//! A snapshot dies with its connection, so the table is read in *segments* of the key order, each as of its
//! own point in the log. A change is new only if it was committed at or after the point of its key's segment.
//!
//! ```text
//! keys      1 ........ 400 | 401 ....... 900 | 901 ...
//! as of     0/A0           | 0/C0            | 0/F0
//! a commit at 0/D0 is new for keys up to 900; the third segment contains it already
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use weir_connector_api::{OperatorError, Result};
use weir_core::Value;

use crate::checksum::Checksum;
use crate::identity::{Identity, Known};
use crate::settings::SourceSettings;
use crate::stored::{count, field, items, list, map, of_list, of_map, optional, text};
use crate::wire::Row;

/// The version of both stored forms. Fields were added as optional ones, which older workers skip.
const VERSION: i64 = 1;

/// A place in the write-ahead log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Lsn(pub u64);

/// A place among the changes of a table: after all commits before `lsn`, and some changes of that one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Point {
    pub lsn: Lsn,
    pub change_count: u64,
}

/// A branch of the write-ahead log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timeline {
    /// Its number.
    pub id: u32,
    /// Where it left its parent, if the server knows one.
    pub begin: Option<Lsn>,
}

/// The values of a key, as the server prints them.
pub type Key = Vec<String>;

/// A range of keys that was read as of one point in the log. It begins after the segment before it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// It contains all transactions that were committed before this point.
    pub lsn: Lsn,
    /// Its last key; `None` for the segment that ends the snapshot.
    pub last_key: Option<Key>,
}

/// How far a table was read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// All transactions that were committed before this point are emitted.
    pub lsn: Lsn,
    /// The next transaction, if it is partly emitted: its commit, and the steps done. Each change is two
    /// steps, its rows and its bad records. Changes have no usable LSN of their own: they share them.
    pub open: Option<(Lsn, u64)>,
    /// The segments, oldest first, until the changes have passed all of them.
    pub segments: Vec<Segment>,
    /// The id of the table's entry in the publication. With another one, it was unpublished for a time.
    pub membership: String,
    /// The timeline of these points. Weir 0.1 stored none.
    pub timeline: Option<Timeline>,
    /// No emitted row depends on the log from here on. `lsn` also passes the changes of other tables.
    pub reach: Lsn,
    /// The time of the commit just before `reach`, if a change has set that.
    pub reach_unix_us: Option<i64>,
    /// That of all rows so far, good and bad, if the job has seen all and gets old rows.
    pub checksum: Option<Checksum>,
    /// How many rows of the table were never emitted, because they are bad records.
    pub absent_count: u64,
    /// How many rows the snapshot has had so far.
    pub snapshot_row_count: u64,
    /// The emitted rows whose updates were bad records: their values by column, without nulls.
    pub kept: Arc<BTreeMap<Key, BTreeMap<String, String>>>,
    /// Only the stored form has it: the reader adds it at a checkpoint.
    pub known: Option<Box<Known>>,
}

/// The description of the split with the rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Submission {
    /// A random text that tells the connections of this source from those of all others.
    pub token: String,
    /// The slot.
    pub slot: String,
    /// The table at that time.
    pub identity: Identity,
    /// Where a job without a snapshot begins.
    pub start: Option<Position>,
}

impl Lsn {
    /// Reads `16/B374D848`.
    pub fn parse(text: &str) -> Option<Lsn> {
        let (high, low) = text.split_once('/')?;
        let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
        Some(Lsn(half(high)? << 32 | half(low)?))
    }

    /// The stored form.
    pub fn to_value(self) -> Value {
        Value::Text(self.to_string())
    }

    /// Reads the stored form.
    pub fn of_value(value: &Value) -> Option<Lsn> {
        Lsn::parse(value.as_text()?)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

impl Position {
    /// The key after which the snapshot goes on; `None` if it is complete.
    pub fn snapshot_key(&self) -> Option<&Key> {
        self.segments.last()?.last_key.as_ref()
    }

    /// Notes that the snapshot as of `lsn` was read up to a key, or to its end.
    pub fn read_up_to(&mut self, lsn: Lsn, last_key: Option<Key>) {
        self.reach = lsn;
        match self.segments.last_mut() {
            Some(segment) if segment.lsn == lsn => segment.last_key = last_key,
            Some(_) => self.segments.push(Segment { lsn, last_key }),
            None => (self.lsn, self.segments) = (lsn, vec![Segment { lsn, last_key }]),
        }
    }

    /// Adds a row to the checksum `count` times.
    pub fn sum(&mut self, row: &Row, settings: &SourceSettings, count: i64) {
        if let Some(checksum) = &mut self.checksum {
            checksum.add(row, &settings.fields, count);
        }
    }

    /// Notes that the job has read a change of this transaction.
    pub fn depend_on(&mut self, commit: Lsn, time_unix_us: i64) {
        if commit >= self.reach {
            (self.reach, self.reach_unix_us) = (Lsn(commit.0 + 1), Some(time_unix_us));
        }
    }

    /// The greatest key for which a transaction is new; `None` if it is new for all. No transaction is older
    /// than the first segment, where the changes begin.
    pub fn new_up_to(&self, commit: Lsn) -> Option<&Key> {
        let passed_count = self.segments.partition_point(|segment| segment.lsn <= commit);
        self.segments[..passed_count].last()?.last_key.as_ref()
    }

    /// The point up to which the rows of changes are emitted.
    pub fn point(&self) -> Point {
        let (lsn, steps) = self.open.unwrap_or((self.lsn, 0));
        Point { lsn, change_count: steps.div_ceil(2) }
    }

    /// Whether the rows are those of the table at this point, or at a later one.
    pub fn has_reached(&self, point: Point) -> bool {
        self.segments.is_empty() && self.point() >= point
    }

    /// The steps of a transaction that are emitted.
    pub fn steps_done(&self, commit: Lsn) -> u64 {
        self.open.filter(|(open, _)| *open == commit).map_or(0, |(_, steps)| steps)
    }

    /// Notes that all commits before `lsn` are emitted. After a restart the server reports older points too.
    pub fn pass(&mut self, lsn: Lsn) {
        self.lsn = self.lsn.max(lsn);
        self.open = self.open.filter(|(commit, _)| *commit >= self.lsn);
        if self.segments.last().is_some_and(|last| last.lsn <= self.lsn) {
            self.segments.clear();
        }
    }

    /// The stored form.
    pub fn to_value(&self) -> Value {
        let segment = |of: &Segment| {
            let last_key = of.last_key.as_deref().map_or(Value::Null, list);
            Value::from([("lsn", of.lsn.to_value()), ("last_key", last_key)])
        };
        let open = |(commit, steps): (Lsn, u64)| {
            Value::from([("commit", commit.to_value()), ("steps", Value::Integer(steps as i64))])
        };
        let timeline = |of: Timeline| {
            Value::from([
                ("id", i64::from(of.id).into()),
                ("begin", of.begin.map_or(Value::Null, Lsn::to_value)),
            ])
        };
        let kept = self.kept.iter().map(|(key, row)| Value::from([("key", list(key)), ("row", map(row))]));
        Value::from([
            ("version", VERSION.into()),
            ("lsn", self.lsn.to_value()),
            ("timeline", self.timeline.map_or(Value::Null, timeline)),
            ("reach", self.reach.to_value()),
            ("reach_unix_us", self.reach_unix_us.map_or(Value::Null, |time| Value::Text(time.to_string()))),
            ("checksum", self.checksum.as_ref().map_or(Value::Null, Checksum::to_value)),
            ("absent_count", Value::Integer(self.absent_count as i64)),
            ("snapshot_row_count", Value::Integer(self.snapshot_row_count as i64)),
            ("kept", Value::List(kept.collect())),
            ("known", self.known.as_deref().map_or(Value::Null, Known::to_value)),
            ("open", self.open.map_or(Value::Null, open)),
            ("segments", Value::List(self.segments.iter().map(segment).collect())),
            ("membership", self.membership.as_str().into()),
        ])
    }

    /// Reads the stored form.
    ///
    /// **Errors**: it is of another version, or damaged.
    pub fn of_value(value: &Value) -> Result<Position> {
        let segment = |of: &Value| {
            let lsn = Lsn::of_value(field(of, "lsn")?)?;
            Some(Segment { lsn, last_key: optional(of, "last_key", of_list)? })
        };
        let open = |of: &Value| Some((Lsn::of_value(field(of, "commit")?)?, count(field(of, "steps")?)?));
        let timeline = |of: &Value| {
            let id = count(field(of, "id")?)?.try_into().ok()?;
            Some(Timeline { id, begin: optional(of, "begin", Lsn::of_value)? })
        };
        let kept = |of: &Value| Some((of_list(field(of, "key")?)?, of_map(field(of, "row")?)?));
        versioned(value, || {
            Some(Position {
                reach: Lsn::of_value(field(value, "reach")?)?,
                reach_unix_us: optional(value, "reach_unix_us", |of| of.as_text()?.parse::<i64>().ok())?,
                lsn: Lsn::of_value(field(value, "lsn")?)?,
                open: optional(value, "open", open)?,
                segments: items(field(value, "segments")?, segment)?,
                timeline: optional(value, "timeline", timeline)?,
                checksum: optional(value, "checksum", Checksum::of_value)?,
                absent_count: optional(value, "absent_count", count)?.unwrap_or_default(),
                snapshot_row_count: optional(value, "snapshot_row_count", count)?.unwrap_or_default(),
                kept: Arc::new(
                    optional(value, "kept", |all| items(all, kept))?.into_iter().flatten().collect(),
                ),
                known: optional(value, "known", Known::of_value)?.map(Box::new),
                membership: text(field(value, "membership")?)?,
            })
        })
    }
}

impl Submission {
    /// The stored form.
    pub fn to_value(&self) -> Value {
        self.identity.to_value([
            ("version", VERSION.into()),
            ("token", self.token.as_str().into()),
            ("slot", self.slot.as_str().into()),
            ("start", self.start.as_ref().map_or(Value::Null, Position::to_value)),
        ])
    }

    /// Reads the stored form.
    ///
    /// **Errors**: it is of another version, or damaged.
    pub fn of_value(value: &Value) -> Result<Submission> {
        versioned(value, || {
            Some(Submission {
                token: text(field(value, "token")?)?,
                slot: text(field(value, "slot")?)?,
                identity: Identity::of_value(value)?,
                start: optional(value, "start", |start| Position::of_value(start).ok())?,
            })
        })
    }
}

fn versioned<T>(value: &Value, read: impl FnOnce() -> Option<T>) -> Result<T> {
    let is_known = field(value, "version") == Some(&Value::Integer(VERSION));
    is_known.then(read).flatten().ok_or_else(damaged)
}

/// The error for a stored form that cannot be read.
pub fn damaged() -> OperatorError {
    let message = "the position of postgres-cdc is damaged, or a newer version of Weir wrote it";
    OperatorError::user("state-incompatible", message)
}
