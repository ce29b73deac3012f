//! Reads the log, and emits the changes that the snapshot does not contain. Any session can override the
//! server's settings, so whatever is not understood stops the job.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use mysql_async::binlog::EventFlags;
use mysql_async::binlog::events::{Event, EventData, GtidEvent, QueryEvent, RowsEventData, TableMapEvent};
use weir_core::ChangeKind;
use weir_operator_api::{OperatorError, Result, Stall};
use weir_postgres::unreachable;

use crate::column::Shape;
use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, inspect};
use crate::layout::{Change, CharacterSets, Layout};
use crate::output::Output;
use crate::position::{Position, Row};
use crate::prepared::spares;
use crate::session::{ANEW, Session, TRUST, Until, changed, explain, in_time, log_lost};
use crate::settings::SourceSettings;
use crate::statement::{Effect, effect};
use crate::verify::Verifier;

/// Most events between two looks at the clock.
const EVENTS_AT_ONCE: usize = 64;

struct Transaction {
    gtid: Gtid,
    commit_us: u64,
    /// Whether it was asked for only to compare its time.
    is_done: bool,
    /// Without a `BEGIN`, its only statement ends it.
    has_begun: bool,
    /// The name of an XA transaction.
    xid: Option<String>,
    /// The changes of the table so far.
    row_count: u64,
}

struct Stream<'a> {
    settings: &'a SourceSettings,
    output: &'a mut Output,
    table: Table,
    character_sets: CharacterSets,
    layout: Option<Layout>,
    /// The event that it was made of.
    mapped: Vec<u8>,
    transaction: Option<Transaction>,
    /// Compares keys until the snapshot is passed.
    comparer: Option<Session<'a>>,
    verifier: Verifier,
    /// Whether each declared column is in the declared key.
    is_key: Vec<bool>,
}

/// Runs until it fails. Nothing after a doubtful event is emitted until a scan has cleared it, so the output
/// is right wherever the job ends. The scan needs the changes up to its view, so these are read twice.
pub async fn follow(settings: &Arc<SourceSettings>, output: &mut Output, stall: &Stall) -> Result<()> {
    loop {
        if let Some(what) = &output.position.doubt {
            tracing::warn!("the table {} {what}: its changes wait for a scan", output.position.table);
            let emitted = output.position.clone();
            output.is_muted = true;
            read(settings, output, stall).await?;
            let Position { done: cleared, verified_us, epoch, .. } = std::mem::take(&mut output.position);
            output.position = Position { doubt: None, cleared, verified_us, epoch, ..emitted };
            output.is_muted = false;
        }
        read(settings, output, stall).await?;
        stall.set(true);
    }
}

/// Reads until a doubt arises, or with a muted output, until it is cleared.
async fn read(settings: &Arc<SourceSettings>, output: &mut Output, stall: &Stall) -> Result<()> {
    let mut session = Session::open(settings).await?;
    let table = inspect(&mut session).await?;
    table.check_position(&output.position)?;
    session.check_history(&output.position).await?;
    let mut verifier = Verifier::new(Arc::clone(settings), output.clock.monotonic());
    verifier.adopt(&table, &mut output.position)?;
    let character_sets = session.character_sets().await?;
    let purged = session.gtids("purged").await?;
    let again: GtidSet =
        output.position.last.iter().map(|(gtid, _)| gtid).filter(|of| !purged.contains(of)).collect();
    let mut log = session.into_log(&output.position.done.without(&again), Until::Dropped).await?;
    stall.set(output.is_muted);
    let is_key = settings.fields.iter().map(|field| settings.key.contains(field.name())).collect();
    let mut stream = Stream {
        settings,
        output,
        table,
        character_sets,
        layout: None,
        mapped: Vec::new(),
        transaction: None,
        comparer: None,
        verifier,
        is_key,
    };
    let mut due: Option<Duration> = None;
    loop {
        let now = stream.output.clock.monotonic();
        // Heartbeats lead here too.
        if due.take_if(|due| *due <= now).is_some() {
            stream.verifier.step(&stream.table, stream.output).await?;
            if stream.output.is_muted && stream.output.position.doubt.is_none() {
                return Ok(());
            }
            stream.output.flush().await?;
        }
        let next = in_time(settings, log.try_next());
        let mut next = match due {
            None => Some(next.await),
            Some(due) => tokio::time::timeout(due - now, next).await.ok(),
        };
        let mut count = 0;
        while let Some(event) = next.take() {
            let ended = || unreachable(format!("{} has ended its log", settings.server));
            stream.take(&event?.ok_or_else(ended)?).await?;
            if !stream.output.is_muted && stream.output.position.doubt.is_some() {
                return stream.output.flush().await;
            }
            count += 1;
            if count < EVENTS_AT_ONCE {
                next = log.try_next().now_or_never().map(|event| event.map_err(|of| explain(settings, of)));
            }
        }
        due.get_or_insert_with(|| stream.output.clock.monotonic() + stream.output.flush_interval);
    }
}

impl Stream<'_> {
    fn placed(&self, what: impl Display) -> String {
        let place = self.transaction.as_ref().map(|of| format!(" (transaction {})", of.gtid));
        format!("{what}{}", place.unwrap_or_default())
    }

    fn stop(&self, what: impl Display, fix: &str) -> OperatorError {
        changed(&self.table, format!("{}; {fix}", self.placed(what)))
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
            EventData::XidEvent(_) => self.commit(),
            EventData::XaPrepareLogEvent(_) => {
                let is_one_phase = event.data().first() != Some(&0);
                let undecided = self.transaction.as_mut().filter(|_| !is_one_phase);
                self.output.position.prepared.extend(undecided.and_then(|of| of.xid.take()));
                self.commit();
            }
            EventData::QueryEvent(event) => self.query(&event).await?,
            _ if self.is_replay() => {}
            EventData::ExecuteLoadQueryEvent(load) => self.judge(&load.query(), &load.schema()).await?,
            EventData::TableMapEvent(map) => self.map(map, event.data())?,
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
        let gtid = Gtid::of_event(event);
        let (position, commit_us) = (&mut self.output.position, event.original_commit_timestamp());
        if position.last.as_ref().is_some_and(|(last, us)| *last == gtid && *us != commit_us) {
            let server = &self.settings.server;
            return Err(log_lost(format!("{server} was set back: its {gtid} is not what the job has read")));
        }
        position.last = Some((gtid.clone(), commit_us));
        let is_done = position.done.contains(&gtid);
        self.transaction =
            Some(Transaction { gtid, commit_us, is_done, has_begun: false, xid: None, row_count: 0 });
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
        let (sql, database) = (&*event.query(), &*event.schema());
        let Some(transaction) = &mut self.transaction else {
            return self.judge(sql, database).await;
        };
        let xid = sql.strip_prefix("XA START ");
        if xid.is_some() || sql == "BEGIN" {
            (transaction.has_begun, transaction.xid) = (true, xid.map(str::to_owned));
            return Ok(());
        }
        if sql.starts_with("ROLLBACK") && transaction.row_count > 0 {
            return Err(self.stop("has logged rows that may have been rolled back", ANEW));
        }
        let is_last = !transaction.has_begun || matches!(sql, "COMMIT" | "ROLLBACK");
        if !transaction.is_done {
            self.judge(sql, database).await?;
        }
        if is_last {
            self.commit();
        }
        Ok(())
    }

    async fn judge(&mut self, sql: &str, database: &str) -> Result<()> {
        if let Some(xid) = sql.strip_prefix("XA ROLLBACK ") {
            self.output.position.prepared.remove(xid);
        }
        let position = &mut self.output.position;
        if let Some(xid) = sql.strip_prefix("XA COMMIT ")
            && !position.prepared.remove(xid)
            && !self.settings.trusts_migrations
            && !spares(&self.table, xid, &position.done, self.settings).await?
        {
            return self.doubt("may have been written by an XA transaction from before the job's start");
        }
        match effect(sql, database, &self.table) {
            Effect::Truncates if !self.settings.ignores_truncate => {
                let fix = format!("{ANEW}, or set 'truncate' = 'ignore' to keep the rows");
                Err(self.stop("was truncated, or has lost a partition", &fix))
            }
            Effect::Truncates => self.verifier.forget(&self.table, &mut self.output.position),
            Effect::Rewrites(what) if !self.settings.trusts_migrations => Err(self.stop(what, TRUST)),
            Effect::Migrates => self.migrate().await,
            Effect::Converts(what) => self.migrate().await.and_then(|()| self.doubt(what)),
            Effect::Rewrites(_) | Effect::None => Ok(()),
        }
    }

    async fn migrate(&mut self) -> Result<()> {
        self.table = inspect(&mut Session::open(self.settings).await?).await?;
        self.layout = None;
        // The next change, which would show the new types, may never come.
        self.check_shapes(self.table.columns.iter().map(|of| &of.shape))?;
        self.table.check_position(&self.output.position)?;
        self.verifier.adopt(&self.table, &mut self.output.position)
    }

    fn doubt(&mut self, what: &str) -> Result<()> {
        if self.transaction.as_ref().is_some_and(|of| self.output.position.cleared.contains(&of.gtid)) {
            return Ok(());
        }
        let what = self.placed(what);
        self.verifier.doubt(what, &self.table, &mut self.output.position)
    }

    fn map(&mut self, map: TableMapEvent<'_>, bytes: &[u8]) -> Result<()> {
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
        if self.layout.is_some() && self.mapped == bytes {
            return Ok(());
        }
        bytes.clone_into(&mut self.mapped);
        let map = map.into_owned();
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
        let mut changes = layout.changes(event).map_err(|error| self.unreadable(error))?;
        let Some(mut transaction) = self.transaction.take_if(|of| of.xid.is_none()) else {
            return Err(self.unreadable("an XA transaction logs its rows before it is decided"));
        };
        if let Some(last) = self.output.position.new_up_to(&transaction.gtid).cloned() {
            self.drop_rows_after(&last, &mut changes).await?;
        }
        for change in changes {
            transaction.row_count += 1;
            if self.output.position.advance(&transaction.gtid, transaction.row_count) {
                self.verifier.add(&change, &transaction.gtid, &mut self.output.position);
                self.emit(change, &layout, transaction.commit_us as i64)?;
            }
            if self.output.is_full() {
                self.output.flush().await?;
            }
        }
        (self.layout, self.transaction) = (Some(layout), Some(transaction));
        Ok(())
    }

    async fn drop_rows_after(&mut self, last_key: &Row, changes: &mut [Change]) -> Result<()> {
        let session = match &mut self.comparer {
            Some(session) => session,
            none => none.insert(Session::open(self.settings).await?),
        };
        let keys: Vec<_> = changes.iter().flatten().flatten().map(|row| self.table.key_of(row)).collect();
        let mut answers = session.are_after(&self.table, &keys, last_key).await?.into_iter();
        for row in changes.as_flattened_mut() {
            row.take_if(|_| answers.next() == Some(true));
        }
        Ok(())
    }

    fn emit(&mut self, [old, new]: Change, layout: &Layout, commit_us: i64) -> Result<()> {
        let is_upsert = self.settings.is_upsert;
        let is_key = |at: usize| self.is_key.get(at) != Some(&false);
        let both = old.as_ref().zip(new.as_ref());
        let keeps_key =
            both.is_some_and(|(old, new)| (0..old.len()).all(|at| !is_key(at) || old[at] == new[at]));
        let rows = match keeps_key {
            true => [(ChangeKind::UpdateBefore, old.filter(|_| !is_upsert)), (ChangeKind::UpdateAfter, new)],
            false => [(ChangeKind::Delete, old), (ChangeKind::Insert, new)],
        };
        for (kind, row) in rows {
            let Some(row) = row else { continue };
            self.output.push(kind, row, &layout.shapes, &self.table.columns, commit_us)?;
        }
        Ok(())
    }
}
