//! Reads the log, and emits the changes that the snapshot does not contain. Any session can override the
//! server's settings, so whatever is not understood stops the job.

use std::fmt::Display;
use std::time::Duration;

use futures::TryStreamExt;
use mysql_async::binlog::EventFlags;
use mysql_async::binlog::events::{
    Event, EventData, GtidEvent, QueryEvent, RowsEventData, StatusVarVal, TableMapEvent,
};
use mysql_async::consts::SqlMode;
use weir_core::ChangeKind;
use weir_operator_api::{OperatorError, Result, Stall};
use weir_postgres::unreachable;

use crate::column::{Shape, is_after};
use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, inspect};
use crate::layout::{CharacterSets, Layout};
use crate::output::Output;
use crate::position::Row;
use crate::session::{Session, changed, in_time, log_lost};
use crate::settings::SourceSettings;
use crate::statement::{Effect, effect};

/// Most keys that one query compares.
const COMPARED_KEYS_MAX: usize = 500;
const ANEW: &str = "submit the job without its state";
const TRUST: &str =
    "submit the job without its state, or set 'migrations' = 'trust' if its rows are the same";

/// The old row and the new one.
type Change = [Option<Row>; 2];

struct Transaction {
    gtid: Gtid,
    commit_us: u64,
    /// Whether it was asked for only to compare its time.
    is_done: bool,
    /// Without a `BEGIN`, its only statement ends it.
    has_begun: bool,
    is_xa: bool,
    /// The changes of the table so far.
    row_count: u64,
}

struct Stream<'a> {
    settings: &'a SourceSettings,
    output: &'a mut Output,
    table: Table,
    character_sets: CharacterSets,
    layout: Option<Layout>,
    transaction: Option<Transaction>,
    /// Compares keys until the snapshot is passed.
    comparer: Option<Session<'a>>,
}

/// Runs until it fails.
pub async fn follow(settings: &SourceSettings, output: &mut Output, stall: &Stall) -> Result<()> {
    let mut session = Session::open(settings).await?;
    let table = inspect(&mut session).await?;
    table.check_position(&output.position)?;
    session.check_history(&output.position).await?;
    let sets = session.ask("SELECT id, character_set_name FROM information_schema.collations").await?;
    let character_sets = sets.iter().filter_map(|row| Some((row[0].parse().ok()?, row[1].clone()))).collect();
    let purged = session.gtids("purged").await?;
    let again: GtidSet =
        output.position.last.iter().map(|(gtid, _)| gtid).filter(|of| !purged.contains(of)).collect();
    let mut log = session.into_log(&output.position.done.without(&again)).await?;
    stall.set(false);
    let mut stream =
        Stream { settings, output, table, character_sets, layout: None, transaction: None, comparer: None };
    let mut due: Option<Duration> = None;
    loop {
        let next = in_time(settings, log.try_next());
        let event = match due.map(|due| due.saturating_sub(stream.output.clock.monotonic())) {
            None => Some(next.await),
            Some(Duration::ZERO) => None,
            Some(left) => tokio::time::timeout(left, next).await.ok(),
        };
        if let Some(event) = event {
            let event =
                event?.ok_or_else(|| unreachable(format!("{} has ended its log", settings.server)))?;
            stream.take(&event).await?;
            due.get_or_insert_with(|| stream.output.clock.monotonic() + stream.output.flush_interval);
        } else {
            stream.output.flush().await?;
            due = None;
        }
    }
}

impl Stream<'_> {
    fn stop(&self, what: impl Display, fix: &str) -> OperatorError {
        let place = self.transaction.as_ref().map(|of| format!(" (transaction {})", of.gtid));
        changed(&self.table, format!("{what}{}; {fix}", place.unwrap_or_default()))
    }

    fn unreadable(&self, reason: impl Display) -> OperatorError {
        self.stop(format!("may have changes that cannot be read: {reason}"), ANEW)
    }

    fn is_replay(&self) -> bool {
        self.transaction.as_ref().is_some_and(|of| of.is_done)
    }

    async fn take(&mut self, event: &Event) -> Result<()> {
        match event.read_data().map_err(|error| self.unreadable(error))?.unwrap_or(EventData::UnknownEvent) {
            EventData::GtidEvent(event) => self.begin(&event)?,
            EventData::XidEvent(_) | EventData::XaPrepareLogEvent(_) => self.commit(),
            EventData::QueryEvent(event) => self.query(&event).await?,
            _ if self.is_replay() => {}
            EventData::ExecuteLoadQueryEvent(load) => self.judge(&load.query(), &load.schema(), true).await?,
            EventData::TableMapEvent(map) => self.map(map)?,
            EventData::RowsEvent(rows) => self.rows(&rows).await?,
            // The events of a compressed transaction follow it.
            EventData::TransactionPayloadEvent(_)
            | EventData::RotateEvent(_)
            | EventData::FormatDescriptionEvent(_)
            | EventData::PreviousGtidsEvent(_)
            | EventData::HeartbeatEvent
            | EventData::StopEvent
            | EventData::RowsQueryEvent(_)
            | EventData::IntvarEvent(_)
            | EventData::RandEvent(_)
            | EventData::UserVarEvent(_)
            | EventData::BeginLoadQueryEvent(_)
            | EventData::AppendBlockEvent(_)
            | EventData::ViewChangeEvent(_) => {}
            _ if event.header().flags().contains(EventFlags::LOG_EVENT_IGNORABLE_F) => {}
            _ => {
                let kind = event.header().event_type_raw();
                return Err(self.unreadable(format!("the log has an event of type {kind}")));
            }
        }
        Ok(())
    }

    fn begin(&mut self, event: &GtidEvent) -> Result<()> {
        // To the client, a compressed transaction that it cannot unpack is empty.
        if self.transaction.is_some() {
            return Err(self.unreadable("a transaction has no commit"));
        }
        let gtid =
            Gtid::new(u128::from_be_bytes(event.sid()), event.tag().map(|tag| tag.as_str()), event.gno());
        let (position, commit_us) = (&mut self.output.position, event.original_commit_timestamp());
        if position.last.as_ref().is_some_and(|(last, us)| *last == gtid && *us != commit_us) {
            let server = &self.settings.server;
            return Err(log_lost(format!("{server} was set back: its {gtid} is not what the job has read")));
        }
        position.last = Some((gtid.clone(), commit_us));
        let is_done = position.done.contains(&gtid);
        self.transaction =
            Some(Transaction { gtid, commit_us, is_done, has_begun: false, is_xa: false, row_count: 0 });
        Ok(())
    }

    /// Transactions of other tables count too, so that the position of an idle table is never purged.
    fn commit(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            self.output.position.commit(&transaction.gtid);
        }
        if self.output.position.is_past_snapshot() {
            self.comparer = None;
        }
    }

    async fn query(&mut self, event: &QueryEvent<'_>) -> Result<()> {
        let (sql, database, is_strict) = (&*event.query(), &*event.schema(), is_strict(event));
        let Some(transaction) = &mut self.transaction else {
            return self.judge(sql, database, is_strict).await;
        };
        let is_xa = sql.starts_with("XA START");
        if is_xa || sql == "BEGIN" {
            (transaction.has_begun, transaction.is_xa) = (true, is_xa);
            return Ok(());
        }
        if sql.starts_with("ROLLBACK") && transaction.row_count > 0 {
            return Err(self.stop("has logged rows that may have been rolled back", ANEW));
        }
        let is_last = !transaction.has_begun || matches!(sql, "COMMIT" | "ROLLBACK");
        if !transaction.is_done {
            self.judge(sql, database, is_strict).await?;
        }
        if is_last {
            self.commit();
        }
        Ok(())
    }

    async fn judge(&mut self, sql: &str, database: &str, is_strict: bool) -> Result<()> {
        match effect(sql, database, is_strict, &self.table) {
            Effect::Truncates if !self.settings.ignores_truncate => {
                let fix = format!("{ANEW}, or set 'truncate' = 'ignore' to keep the rows");
                Err(self.stop("was truncated, or has lost a partition", &fix))
            }
            Effect::Rewrites(what) if !self.settings.trusts_migrations => Err(self.stop(what, TRUST)),
            Effect::Migrates => {
                self.table = inspect(&mut Session::open(self.settings).await?).await?;
                self.layout = None;
                // The next change, which would show the new types, may never come.
                self.check_shapes(self.table.columns.iter().map(|of| &of.shape))?;
                self.table.check_position(&self.output.position)
            }
            _ => Ok(()),
        }
    }

    fn map(&mut self, map: TableMapEvent<'_>) -> Result<()> {
        let (database, name) = (map.database_name(), map.table_name());
        if !self.table.is(&database, &name) {
            if self.table.pattern_matches(&database, &name) {
                return Err(
                    self.stop(format!("shares its pattern with {database}.{name}"), "name it exactly")
                );
            }
            // A restart of the server hands out the ids anew.
            self.layout.take_if(|layout| layout.map.table_id() == map.table_id());
            return Ok(());
        }
        let map = map.into_owned();
        if self.layout.as_ref().is_some_and(|layout| layout.map == map) {
            return Ok(());
        }
        let layout =
            Layout::new(map, &self.table, &self.character_sets).map_err(|error| self.unreadable(error))?;
        self.check_shapes(layout.shapes.iter())?;
        let names = self.settings.fields.iter().map(|field| field.name().to_lowercase());
        self.output.position.shapes.extend(names.zip(layout.shapes.iter().copied()));
        self.layout = Some(layout);
        Ok(())
    }

    /// Checks that the declared columns keep their values in these types.
    fn check_shapes<'s>(&self, shapes: impl Iterator<Item = &'s Shape>) -> Result<()> {
        for (field, &shape) in self.settings.fields.iter().zip(shapes) {
            let name = field.name().to_lowercase();
            let what = format!("has another type for '{name}', which may have changed its values");
            shape.check(field).map_err(|fix| self.stop(&what, &fix))?;
            let old = self.output.position.shapes.get(&name).copied().unwrap_or(shape);
            if !shape.keeps(old, field.data_type()) && !self.settings.trusts_migrations {
                return Err(self.stop(what, TRUST));
            }
        }
        Ok(())
    }

    async fn rows(&mut self, event: &RowsEventData<'_>) -> Result<()> {
        let Some(layout) = self.layout.take_if(|of| of.map.table_id() == event.table_id()) else {
            return Ok(());
        };
        let mut changes = read_changes(event, &layout).map_err(|error| self.unreadable(error))?;
        let Some(mut transaction) = self.transaction.take_if(|of| !of.is_xa) else {
            return Err(self.unreadable("an XA transaction logs its rows before it is decided"));
        };
        if let Some(last) = self.output.position.new_up_to(&transaction.gtid).cloned() {
            self.drop_rows_after(&last, &mut changes).await?;
        }
        for change in changes {
            transaction.row_count += 1;
            if self.output.position.advance(&transaction.gtid, transaction.row_count) {
                self.emit(change, &layout, transaction.commit_us as i64)?;
            }
            if self.output.is_full() {
                self.output.flush().await?;
            }
        }
        (self.layout, self.transaction) = (Some(layout), Some(transaction));
        Ok(())
    }

    /// The server compares, since only it knows its collations.
    async fn drop_rows_after(&mut self, last_key: &Row, changes: &mut [Change]) -> Result<()> {
        let session = match &mut self.comparer {
            Some(session) => session,
            none => none.insert(Session::open(self.settings).await?),
        };
        let (table, last) = (&self.table, self.table.constants(last_key));
        for rows in changes.as_flattened_mut().chunks_mut(COMPARED_KEYS_MAX) {
            let test = |row: &Option<Row>| match row {
                Some(row) => is_after(&table.constants(&row[table.columns.len()..]), &last),
                None => "0".to_owned(),
            };
            let sql = format!("SELECT {}", rows.iter().map(test).collect::<Vec<_>>().join(", "));
            let answers = session.ask(&sql).await?.concat();
            for (row, answer) in rows.iter_mut().zip(answers) {
                row.take_if(|_| answer == "1");
            }
        }
        Ok(())
    }

    fn emit(&mut self, [old, new]: Change, layout: &Layout, commit_us: i64) -> Result<()> {
        let SourceSettings { fields, key, is_upsert, .. } = self.settings;
        let is_key = |at: usize| fields.get(at).is_none_or(|field| key.contains(field.name()));
        let both = old.as_ref().zip(new.as_ref());
        let keeps_key =
            both.is_some_and(|(old, new)| (0..old.len()).all(|at| !is_key(at) || old[at] == new[at]));
        let rows = match keeps_key {
            true => [(ChangeKind::UpdateBefore, old.filter(|_| !is_upsert)), (ChangeKind::UpdateAfter, new)],
            false => [(ChangeKind::Delete, old), (ChangeKind::Insert, new)],
        };
        for (kind, row) in rows {
            row.map_or(Ok(()), |row| self.output.push(kind, row, &layout.shapes, commit_us))?;
        }
        Ok(())
    }
}

fn is_strict(event: &QueryEvent<'_>) -> bool {
    let strict = || SqlMode::MODE_STRICT_TRANS_TABLES | SqlMode::MODE_STRICT_ALL_TABLES;
    let mut variables = event.status_vars().iter();
    variables
        .any(|of| matches!(of.get_value(), Ok(StatusVarVal::SqlMode(on)) if on.get().intersects(strict())))
}

fn read_changes(event: &RowsEventData<'_>, layout: &Layout) -> std::io::Result<Vec<Change>> {
    let print = |row: Option<_>| row.map(|row| layout.print(row)).transpose();
    event.rows(&layout.map).map(|rows| rows.and_then(|(old, new)| Ok([print(old)?, print(new)?]))).collect()
}
