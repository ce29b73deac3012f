//! Decodes lines with one change event each. An event gives any number of rows, or is bad as a whole.
//!
//! **Source**: the flat messages of Canal's `MQMessageUtils`, Maxwell's "Data format", and Flink's formats
//! `canal-json` and `maxwell-json`.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use regex::bytes::Regex;
use weir_connector_api::{OperatorError, Result};

use super::connect::{KnownSchemas, Meaning};
use super::envelope::{RowCells, each_field, fields, items, not_null, text};
use super::values::ValueReader;
use super::{ChangeOptions, Envelope, whole_name};
use crate::changes::{Change, ChangeTable, Operation, truncated, unusable};
use crate::column::ColumnBuilder;
use crate::convert::Conversion;
use crate::json::scan::{ScanError, ScanResult, byte, fault, skip_space, skip_value};
use crate::rows::{RowsBuilder, ValueFault};
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition, too_long};

/// Codes of events that are no changes of rows.
const CODE_DEBEZIUM: &str = "bad-record-debezium";
const CODE_BINLOG: &str = "bad-record-binlog";
/// Code of values that do not fit their columns.
const CODE_VALUE: &str = "bad-record-json";
/// Code of lines that are too long.
const CODE_TOO_LONG: &str = "bad-record-too-long";

/// Decodes change events into the rows of a changelog.
pub struct ChangeDecoder {
    events: EventReader,
    rows: RowsBuilder,
    line_bytes_max: usize,
}

/// Reads one event after the other.
struct EventReader {
    envelope: Envelope,
    conversion: Conversion,
    table: ChangeTable,
    /// Per column.
    time_units: Vec<Option<i64>>,
    includes: [Option<Regex>; 2],
    /// Of Canal and Maxwell, without a pattern for tables: the database and the table of the first change.
    first_table: Option<[Vec<u8>; 2]>,
    schemas: KnownSchemas,
    before: RowCells,
    after: RowCells,
    /// Whether the event was bad for one of its values.
    has_bad_value: bool,
}

/// What an event of Debezium has. Its rows are in the reader's cells.
#[derive(Default)]
struct DebeziumEvent {
    op: Option<usize>,
    has_before: bool,
    has_after: bool,
    meanings: Option<Arc<[Meaning]>>,
}

impl From<ScanError> for ValueFault {
    fn from(fault: ScanError) -> ValueFault {
        ValueFault::new(format!("byte {}: {}", fault.at + 1, fault.reason))
    }
}

type Added = std::result::Result<(), ValueFault>;

impl ChangeDecoder {
    /// A decoder of rows of `schema`, which [`crate::changes::changelog`] made.
    ///
    /// **Errors**: internal: a column type that JSON cannot be read into, options that were not checked.
    pub fn new(schema: SchemaRef, options: &ChangeOptions, line_bytes_max: usize) -> Result<Self> {
        let columns = &schema.fields()[..schema.fields().len() - 1];
        let names: Vec<&str> = columns.iter().map(|field| field.name().as_str()).collect();
        let include = |index: usize| {
            let regex = options.includes[index].as_deref().map(whole_name).transpose();
            regex.map_err(|error| OperatorError::internal("a pattern was not checked").because(error))
        };
        let cells = || RowCells::new(&names, options.envelope.is_of_debezium());
        let events = EventReader {
            envelope: options.envelope,
            conversion: options.conversion,
            table: ChangeTable::of(&schema),
            time_units: names.iter().map(|name| options.time_units.get(*name).copied()).collect(),
            includes: [include(0)?, include(1)?],
            first_table: None,
            schemas: KnownSchemas::new(columns.into()),
            before: cells(),
            after: cells(),
            has_bad_value: false,
        };
        Ok(ChangeDecoder { events, rows: RowsBuilder::new(schema)?.in_zones(&options.zones), line_bytes_max })
    }

    /// Decodes an event. Returns code and reason if it is bad.
    ///
    /// **Errors**: results would be wrong without the event.
    fn line(&mut self, line: &[u8]) -> Result<Option<(&'static str, String)>> {
        if line.len() > self.line_bytes_max {
            return Ok(Some((CODE_TOO_LONG, too_long(line.len() as u64, self.line_bytes_max))));
        }
        let events = &mut self.events;
        events.has_bad_value = false;
        let reason = self.rows.add_or_stop(line.len(), |columns| events.read(line, columns))?;
        let code = if events.envelope.is_of_debezium() { CODE_DEBEZIUM } else { CODE_BINLOG };
        Ok(reason.map(|reason| (if events.has_bad_value { CODE_VALUE } else { code }, reason)))
    }
}

/// Checks that nothing follows the event that ends here: a second one would be lost.
fn check_end(line: &[u8], end: usize) -> ScanResult<()> {
    let end = skip_space(line, end);
    if end < line.len() { fault("unexpected text after the object", end) } else { Ok(()) }
}

impl EventReader {
    fn read(&mut self, line: &[u8], columns: &mut [ColumnBuilder]) -> Added {
        if let Err(error) = std::str::from_utf8(line) {
            return Err(ScanError { reason: "not UTF-8", at: error.valid_up_to() }.into());
        }
        let at = skip_space(line, 0);
        match self.envelope {
            Envelope::Debezium => {
                let mut event = DebeziumEvent::default();
                check_end(line, self.find_parts(line, at, &mut event, true)?)?;
                let op = event.op.map(|at| text(line, at)).transpose()?.unwrap_or_default().0;
                let operation = Operation::of_debezium(&op)?;
                let has = [event.has_before, event.has_after];
                self.add(line, (operation, has), event.meanings.as_deref(), columns)
            }
            Envelope::DebeziumKey => self.key(line, at, columns),
            Envelope::Canal | Envelope::Maxwell => self.binlog_event(line, at, columns),
        }
    }

    /// Finds the parts of Debezium's event at `at`. With its schema it is one level deeper, as `payload`.
    fn find_parts(
        &mut self,
        line: &[u8],
        at: usize,
        event: &mut DebeziumEvent,
        is_outer: bool,
    ) -> ScanResult<usize> {
        each_field(line, at, |name, at| match (name, byte(line, at)) {
            (b"before", b'{') => {
                event.has_before = true;
                self.before.find(line, at)
            }
            (b"after", b'{') => {
                event.has_after = true;
                self.after.find(line, at)
            }
            (b"before" | b"after", first) if first != b'n' => fault("expected a row as an object", at),
            (b"payload", b'{') if is_outer => self.find_parts(line, at, event, false),
            (b"schema", b'{') if is_outer => {
                let (meanings, end) = self.schemas.read(line, at, false)?;
                event.meanings = Some(meanings);
                Ok(end)
            }
            (b"op", _) => {
                event.op = not_null(line, at);
                skip_value(line, at)
            }
            _ => skip_value(line, at),
        })
    }

    /// Deletes the row of a key.
    fn key(&mut self, line: &[u8], at: usize, columns: &mut [ColumnBuilder]) -> Added {
        let (parts, end) = fields(line, at, ["schema", "payload"])?;
        check_end(line, end)?;
        let (row, meanings) = match parts.map(|part| part.filter(|at| byte(line, *at) == b'{')) {
            [Some(schema), Some(row)] => (row, Some(self.schemas.read(line, schema, true)?.0)),
            _ => (at, None),
        };
        self.before.find(line, row)?;
        self.add(line, (Operation::Delete, [true, false]), meanings.as_deref(), columns)
    }

    /// Reads an event of Canal or Maxwell. `old` has only the columns that an update has changed.
    fn binlog_event(&mut self, line: &[u8], at: usize, columns: &mut [ColumnBuilder]) -> Added {
        let names = ["type", "data", "old", "database", "table", "sql"];
        let ([kind, data, old, database, table, sql], end) = fields(line, at, names)?;
        check_end(line, end)?;
        let content =
            |at: Option<usize>| at.map(|at| text(line, at)).transpose().map(Option::unwrap_or_default);
        let kind = content(kind)?.0;
        if kind.is_empty() {
            return Err("it has no 'type': expected an event with its envelope".into());
        }
        for (include, name) in self.includes.iter().zip([database, table]) {
            if let Some(include) = include
                && !include.is_match(&content(name)?.0)
            {
                return Ok(());
            }
        }
        let is_canal = self.envelope == Envelope::Canal;
        if is_canal && *kind == *b"TRUNCATE" {
            self.check_table([&*content(database)?.0, &*content(table)?.0])?;
        }
        let operation = match is_canal {
            // With `binlog_rows_query_log_events`, each statement comes as text before its rows.
            true if data.is_none() && *kind != *b"TRUNCATE" && !content(sql)?.0.is_empty() => None,
            true => canal_operation(&kind)?,
            false => maxwell_operation(&kind)?,
        };
        let Some(operation) = operation else { return Ok(()) };
        self.check_table([&*content(database)?.0, &*content(table)?.0])?;
        let rows = |at| if is_canal { items(line, at) } else { Ok(vec![at]) };
        let data = rows(data.ok_or("a change without 'data'")?)?;
        let old = old.filter(|_| operation == Operation::Update).map(rows).transpose()?.unwrap_or_default();
        if !old.is_empty() && old.len() != data.len() {
            return Err(ValueFault::new(format!("'data' has {} rows, and 'old' {}", data.len(), old.len())));
        }
        for (index, row) in data.into_iter().enumerate() {
            self.after.find(line, row)?;
            self.before.cells.copy_from_slice(&self.after.cells);
            if let Some(old) = old.get(index).and_then(|at| not_null(line, *at)) {
                self.before.overwrite(line, old)?;
            }
            self.add(line, (operation, [true, true]), None, columns)?;
        }
        Ok(())
    }

    /// Checks that all changes are of one table, unless a pattern chooses the tables. A pattern for databases
    /// chooses shards, whose tables have one name.
    fn check_table(&mut self, names: [&[u8]; 2]) -> Added {
        if self.includes[1].is_some() || names[1].is_empty() {
            return Ok(());
        }
        let first = self.first_table.get_or_insert_with(|| names.map(<[u8]>::to_vec));
        let first = [first[0].as_slice(), first[1].as_slice()];
        if first[1] == names[1] && (self.includes[0].is_some() || first[0] == names[0]) {
            return Ok(());
        }
        let shown = |names: [&[u8]; 2]| names.map(String::from_utf8_lossy).join(".");
        Err(unusable(format!(
            "the events are of several tables, {} and {}, whose rows would be mixed: choose with \
             'include_table' and 'include_database' (in SQL: the format's 'table.include' and \
             'database.include'), and start the job without state",
            shown(first),
            shown(names)
        )))
    }

    /// Adds the rows of a change. `has`: whether the cells before and after it are of this event.
    fn add(
        &mut self,
        line: &[u8],
        (operation, has): (Operation, [bool; 2]),
        meanings: Option<&[Meaning]>,
        columns: &mut [ColumnBuilder],
    ) -> Added {
        let change = Change {
            operation,
            before: has[0].then_some(&mut self.before.cells),
            after: has[1].then_some(&mut self.after.cells),
        };
        let added = self.table.add((line, change), columns, |index, cell, column| {
            let is_required = self.table.is_required(index);
            let conversion = if is_required { self.conversion.never_null() } else { self.conversion };
            let values =
                ValueReader { line, envelope: self.envelope, conversion, time_unit: self.time_units[index] };
            values.read(column, cell.start, meanings.map_or(&Meaning::Plain, |all| &all[index]))
        });
        self.has_bad_value = added
            .as_ref()
            .is_err_and(|fault| fault.column.is_some() && fault.reason != crate::changes::UNAVAILABLE);
        added
    }
}

/// What an event of this type does to its rows; `None` if it changes none.
fn canal_operation(kind: &[u8]) -> std::result::Result<Option<Operation>, ValueFault> {
    Ok(match kind {
        b"INSERT" => Some(Operation::Insert),
        b"UPDATE" => Some(Operation::Update),
        b"DELETE" => Some(Operation::Delete),
        b"TRUNCATE" => return Err(truncated()),
        b"CREATE" | b"ALTER" | b"ERASE" | b"RENAME" | b"CINDEX" | b"DINDEX" | b"QUERY" | b"GTID"
        | b"XACOMMIT" | b"XAROLLBACK" | b"MHEARTBEAT" | b"TIDB_WATERMARK" => None,
        _ => return Err(unknown_type(kind)),
    })
}

/// The same for Maxwell.
fn maxwell_operation(kind: &[u8]) -> std::result::Result<Option<Operation>, ValueFault> {
    Ok(match kind {
        b"insert" | b"bootstrap-insert" => Some(Operation::Insert),
        b"update" => Some(Operation::Update),
        b"delete" => Some(Operation::Delete),
        b"bootstrap-start"
        | b"bootstrap-complete"
        | b"table-create"
        | b"table-alter"
        | b"table-drop"
        | b"database-create"
        | b"database-alter"
        | b"database-drop" => None,
        _ => return Err(unknown_type(kind)),
    })
}

fn unknown_type(kind: &[u8]) -> ValueFault {
    ValueFault::new(format!("this format has no events of type '{}'", String::from_utf8_lossy(kind)))
}

impl Decode for ChangeDecoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while position.at < block.len()
            && self.rows.len() < rows_max
            && !self.rows.is_large()
            && bad.len() < BAD_TEXTS_MAX
        {
            let rest = &block[position.at..];
            let len = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
            if !rest[..len].trim_ascii().is_empty()
                && let Some((code, message)) = self.line(&rest[..len])?
            {
                bad.push(BadText { code, message, position: *position, len });
            }
            position.at += (len + 1).min(rest.len());
            position.lines += 1;
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn is_large(&self) -> bool {
        self.rows.is_large()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.rows.take()
    }
}
