//! Reads the table as it was after a set of transactions, in the order of its key, and without a lock.
//!
//! A transaction sees all that `gtid_executed` had before it began, and an unknown part of what was committed
//! meanwhile. The log has the rows as they were before those commits, and they replace what the queries find.

use std::collections::BTreeSet;

use futures::{Stream, TryStreamExt};
use mysql_async::binlog::events::{Event, EventData};
use mysql_async::prelude::Queryable;
use weir_connector_jdbc::mysql_client::print;
use weir_operator_api::Result;
use weir_postgres::unreachable;

use crate::column::{Column, is_after};
use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, inspect};
use crate::layout::{Change, CharacterSets, Layout};
use crate::position::{Key, Row};
use crate::session::{ANEW, Session, Until, changed, in_time, quote};
use crate::settings::SourceSettings;
use crate::statement::{Effect, effect};

/// Most memory for what was changed as a view began.
const UNDONE_BYTES_MAX: usize = 32 << 20;

/// Takes the rows of a view.
pub trait Rows: Send {
    /// Returns whether it wants a [`Rows::reach`].
    fn push(&mut self, row: Row) -> Result<bool>;

    /// It has now got all rows up to this key, and no others.
    fn reach(&mut self, key: &Key) -> impl Future<Output = Result<()>> + Send;
}

/// What the log says of the rows that were changed as a view began.
#[derive(Default)]
pub struct Undone {
    keys: BTreeSet<Row>,
    /// Those that were there before, and are not given out yet.
    rows: Vec<Row>,
    bytes: usize,
}

impl Undone {
    fn add(&mut self, change: Change, table: &Table) {
        let size = |row: &Key| size_of_val(row) + row.iter().flatten().map(String::capacity).sum::<usize>();
        for (row, is_old) in change.into_iter().zip([true, false]) {
            if let Some(row) = row.filter(|row| self.keys.insert(table.key_of(row).to_vec())) {
                self.bytes += 2 * size(table.key_of(&row)) + if is_old { size(&row) } else { 0 };
                self.rows.extend(is_old.then_some(row));
            }
        }
    }

    async fn take_up_to(&mut self, last: &Key, table: &Table, session: &mut Session<'_>) -> Result<Vec<Row>> {
        let keys: Vec<_> = self.rows.iter().map(|row| table.key_of(row)).collect();
        let mut answers = session.are_after(table, &keys, last).await?.into_iter();
        Ok(self.rows.extract_if(.., |_| answers.next() == Some(false)).collect())
    }
}

pub struct View<'a> {
    pub session: Session<'a>,
    pub table: Table,
    /// Compares keys while a page is read.
    comparer: Session<'a>,
    undone: Undone,
    last_key: Option<Row>,
}

impl<'a> View<'a> {
    /// The rows after `last_key`. `gtids` is a recent `gtid_executed`; `None` if too much has happened since.
    pub async fn open(
        mut session: Session<'a>,
        gtids: &GtidSet,
        last_key: Option<Row>,
    ) -> Result<Option<View<'a>>> {
        let (settings, table) = (session.settings, inspect(&mut session).await?);
        session.ask("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
        session.ask("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY").await?;
        let undone = match settings.follows_log() {
            true => undo(&mut session, &table, gtids.clone()).await?,
            false => Some(Undone::default()),
        };
        let Some(mut undone) = undone else { return Ok(None) };
        let mut comparer = Session::open(settings).await?;
        for waits_for_job in [&mut session, &mut comparer] {
            waits_for_job.ask("SET wait_timeout = 86400, max_execution_time = 0").await?;
        }
        if let Some(last) = &last_key {
            undone.take_up_to(last, &table, &mut comparer).await?;
        }
        Ok(Some(View { session, table, comparer, undone, last_key }))
    }

    /// Returns whether more follow. The last one ends without a [`Rows::reach`].
    pub async fn page(&mut self, output: &mut impl Rows) -> Result<bool> {
        let View { session: Session { connection, settings, .. }, table, comparer, undone, last_key } = self;
        let limit = if table.key.iter().all(Column::is_ordered) { settings.page_rows } else { u64::MAX };
        // Only prepared statements give all digits of a float.
        let query = connection.exec_iter(page(table, last_key.as_ref(), limit), ());
        let (mut rows, mut count) = (in_time(settings, query).await?, 0);
        while let Some(row) = in_time(settings, rows.next()).await?.map(print) {
            count += 1;
            let key = last_key.get_or_insert_default();
            table.key_of(&row).clone_into(key);
            let is_full = !undone.keys.contains(key) && output.push(row)?;
            if is_full || count == limit {
                for row in undone.take_up_to(key, table, comparer).await? {
                    output.push(row)?;
                }
                output.reach(key).await?;
            }
        }
        if count < limit {
            undone.rows.drain(..).try_for_each(|row| output.push(row).map(drop))?;
        }
        Ok(count == limit)
    }
}

/// How much of the log a transaction may see.
pub struct Horizon {
    owned: GtidSet,
    executed: GtidSet,
    /// Where the log ended. What is owned and not logged by then was not visible.
    file: String,
    offset: u64,
}

impl Horizon {
    pub async fn of(session: &mut Session<'_>) -> Result<Horizon> {
        // A commit is owned before it is visible, and until it is executed. So the order of these matters.
        let (owned, executed) = (session.gtids("owned").await?, session.gtids("executed").await?);
        let mut status = session.log_status().await?.into_iter();
        let end = status.next().zip(status.next().and_then(|offset| offset.parse().ok()));
        let (file, offset) = end.ok_or_else(|| unreachable("the server does not say where its log ends"))?;
        Ok(Horizon { owned, executed, file, offset })
    }

    fn is_within(&self, read: &GtidSet) -> bool {
        read.includes(&self.owned) && read.includes(&self.executed)
    }

    /// Whether an event shows that all of it is read. `read` has the transactions that are begun.
    fn is_reached(&self, event: &Event, data: &EventData<'_>, read: &GtidSet) -> bool {
        match data {
            EventData::XidEvent(_) => self.is_within(read),
            // Commits become visible in the order of the log, and this one had not begun.
            EventData::GtidEvent(next) => {
                read.includes(&self.executed) && !self.owned.contains(&Gtid::of_event(next))
            }
            // It names the place up to which the log is sent. The numbers of files outgrow their padding.
            EventData::HeartbeatEvent => {
                let (file, offset) = (event.data(), u64::from(event.header().log_pos()));
                (file.len(), file, offset) >= (self.file.len(), self.file.as_bytes(), self.offset)
            }
            _ => false,
        }
    }
}

/// Reads the log after `read` until it has all that the session may see.
async fn undo(session: &mut Session<'_>, table: &Table, read: GtidSet) -> Result<Option<Undone>> {
    let (settings, horizon) = (session.settings, Horizon::of(session).await?);
    if read == horizon.executed && horizon.is_within(&read) {
        return Ok(Some(Undone::default()));
    }
    let (mut other, server) = (Session::open(settings).await?, "SELECT @@server_uuid");
    if other.ask_one(server).await? != session.ask_one(server).await? || !horizon.executed.includes(&read) {
        return Err(unreachable(format!("{} leads to several servers: name one", settings.server)));
    }
    let sets = other.character_sets().await?;
    let log = other.into_log(&read, Until::Dropped).await?;
    undo_events(log, read, &horizon, table, &sets, settings).await
}

/// Whatever else is wrong with these transactions stops the job when its changes reach them.
pub async fn undo_events(
    mut log: impl Stream<Item = mysql_async::Result<Event>> + Unpin,
    mut read: GtidSet,
    horizon: &Horizon,
    table: &Table,
    sets: &CharacterSets,
    settings: &SourceSettings,
) -> Result<Option<Undone>> {
    let (mut undone, mut layout) = (Undone::default(), None);
    let unreadable = |error| changed(table, format!("has changes that cannot be read: {error}; {ANEW}"));
    while let Some(event) = in_time(settings, log.try_next()).await? {
        match event.read_data().map_err(unreadable)? {
            Some(data) if horizon.is_reached(&event, &data, &read) => {
                return Ok(read.includes(&horizon.executed).then_some(undone));
            }
            Some(EventData::GtidEvent(event)) => read.add(&Gtid::of_event(&event)),
            Some(EventData::QueryEvent(query)) => {
                if let Effect::Migrates | Effect::Converts(_) = effect(&query.query(), &query.schema(), table)
                {
                    return Ok(None);
                }
            }
            Some(EventData::TableMapEvent(map)) if table.is(&map.database_name(), &map.table_name()) => {
                layout = Some(Layout::new(map.into_owned(), table, sets).map_err(unreadable)?);
            }
            Some(EventData::RowsEvent(rows)) => {
                let Some(of) = layout.as_ref().filter(|of| of.map.table_id() == rows.table_id()) else {
                    continue;
                };
                of.changes(&rows)
                    .map_err(unreadable)?
                    .into_iter()
                    .for_each(|change| undone.add(change, table));
                if undone.bytes > UNDONE_BYTES_MAX {
                    return Ok(None);
                }
            }
            _ => {}
        }
    }
    // A dump thread that is killed ends without an error.
    Err(unreachable(format!(
        "{} has ended its log before {}:{}",
        settings.server, horizon.file, horizon.offset
    )))
}

fn page(table: &Table, last_key: Option<&Row>, rows: u64) -> String {
    let values: Vec<_> = table.columns.iter().chain(&table.key).map(Column::selected).collect();
    let key: Vec<_> = table.key.iter().map(|of| format!("t.{}", quote(&of.name))).collect();
    let after = last_key.map_or("TRUE".to_owned(), |last| is_after(&key, &table.constants(last)));
    format!(
        "SELECT {} FROM {table} t WHERE {after} ORDER BY {} LIMIT {rows}",
        values.join(", "),
        key.join(", ")
    )
}
