//! Reads the table as it was after a set of transactions, in the order of its key, and without a lock.
//!
//! A transaction sees all that was executed before it began, and an unknown part of what was committed
//! meanwhile. The log has the rows as they were before those commits, and they replace what the queries find.

use std::collections::BTreeSet;

use futures::{FutureExt, Stream, TryStreamExt};
use mysql_async::Error;
use mysql_async::prelude::Queryable;
use weir_connector_api::Result;
use weir_connector_jdbc::mysql_client::print;
use weir_postgres::unreachable;

use crate::column::{Column, is_after};
use crate::gtid::{GtidSet, Naming, Place};
use crate::inspect::Table;
use crate::layout::{Change, CharacterSets, Layout};
use crate::log::{Entry, Log, Until};
use crate::position::{Key, Row};
use crate::session::{Comparer, Session, WAIT_FOR_JOB, changed, in_time, not_ready, quote};
use crate::settings::SourceSettings;
use crate::statement::alteration;

/// Most memory for what was changed as a view began.
const UNDONE_BYTES_MAX: usize = 32 << 20;
/// A page ends with the row that makes it this large.
const PAGE_BYTES: usize = 16 << 20;
/// The table was rebuilt after the transaction began, lacks a column, or is gone.
const MIGRATION_CODES: [u16; 3] = [1412, 1054, 1146];

fn size(row: &Key) -> usize {
    size_of_val(row) + row.iter().flatten().map(String::capacity).sum::<usize>()
}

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
        for (row, is_old) in change.into_iter().zip([true, false]) {
            if let Some(row) = row.filter(|row| self.keys.insert(table.key_of(row).to_vec())) {
                self.bytes += 2 * size(table.key_of(&row)) + if is_old { size(&row) } else { 0 };
                self.rows.extend(is_old.then_some(row));
            }
        }
    }

    async fn take_up_to(
        &mut self,
        last: &Key,
        table: &Table,
        comparer: &mut Comparer<'_>,
    ) -> Result<Vec<Row>> {
        let keys: Vec<_> = self.rows.iter().map(|row| table.key_of(row)).collect();
        let mut answers = comparer.are_after(table, &keys, last).await?.into_iter();
        Ok(self.rows.extract_if(.., |_| answers.next() == Some(false)).collect())
    }
}

/// Rows that are read, and not given out yet.
pub struct Page {
    rows: Vec<Row>,
    has_more: bool,
}

pub struct View<'a> {
    pub session: Session<'a>,
    pub table: Table,
    comparer: Comparer<'a>,
    undone: Undone,
    last_key: Option<Row>,
    /// Fewer than the settings allow while rows are large.
    page_rows: u64,
}

impl<'a> View<'a> {
    /// The rows after `last_key`. `gtids` were executed just before the table was inspected.
    /// `None` if too much has happened since.
    pub async fn open(
        mut session: Session<'a>,
        mut table: Table,
        gtids: &GtidSet,
        last_key: Option<Row>,
    ) -> Result<Option<View<'a>>> {
        let settings = session.settings;
        table.log_as_in_catalog();
        session.ask("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
        session.ask("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY").await?;
        let undone = match settings.follows_log() {
            true => undo(&mut session, &table, gtids.clone()).await?,
            false => Some(Undone::default()),
        };
        let Some(mut undone) = undone else { return Ok(None) };
        session.ask(WAIT_FOR_JOB).await?;
        session.ask("SAVEPOINT page").await?;
        let mut comparer = Comparer::new(settings);
        if let Some(last) = &last_key {
            undone.take_up_to(last, &table, &mut comparer).await?;
        }
        Ok(Some(View { session, table, comparer, undone, last_key, page_rows: settings.page_rows }))
    }

    /// Reads the next page, with no wait for the job. `None` if a migration has come between.
    pub async fn fetch(&mut self) -> Result<Option<Page>> {
        let limit = self.page_rows;
        let sql = page(&self.table, self.last_key.as_ref(), limit);
        let mut rows = Vec::new();
        let mut bytes = 0;
        let keep = |row: Row| {
            if bytes < PAGE_BYTES {
                bytes += size(&row);
                rows.push(row);
            }
        };
        let Some(count) = query(&mut self.session, &self.table, sql, keep).await? else { return Ok(None) };
        let kept = rows.len() as u64;
        let fitting = kept * PAGE_BYTES as u64 / (2 * bytes as u64 + 1);
        self.page_rows = fitting.clamp(1, self.session.settings.page_rows);
        Ok(Some(Page { rows, has_more: count == limit || kept < count }))
    }

    /// Returns whether more pages follow. The last one ends without a [`Rows::reach`].
    pub async fn give(&mut self, Page { rows, has_more }: Page, output: &mut impl Rows) -> Result<bool> {
        let View { table, comparer, undone, last_key, .. } = self;
        let count = rows.len();
        for (index, row) in rows.into_iter().enumerate() {
            let key = last_key.get_or_insert_default();
            table.key_of(&row).clone_into(key);
            let is_full = !undone.keys.contains(key) && output.push(row)?;
            if is_full || has_more && index + 1 == count {
                for row in undone.take_up_to(key, table, comparer).await? {
                    output.push(row)?;
                }
                output.reach(key).await?;
            }
        }
        if !has_more {
            undone.rows.drain(..).try_for_each(|row| output.push(row).map(drop))?;
        }
        Ok(has_more)
    }

    /// Reads all rows, in no order. Returns whether it has got them before a migration.
    pub async fn scan(&mut self, mut take: impl FnMut(&Row) + Send) -> Result<bool> {
        let View { session, table, undone, last_key, .. } = self;
        let limit =
            if table.key.iter().all(Column::is_ordered) { session.settings.page_rows } else { u64::MAX };
        undone.rows.iter().for_each(&mut take);
        loop {
            let sql = page(table, last_key.as_ref(), limit);
            let keep = |row: Row| {
                let key = last_key.get_or_insert_default();
                table.key_of(&row).clone_into(key);
                if !undone.keys.contains(key) {
                    take(&row);
                }
            };
            let count = query(session, table, sql, keep).await?;
            if count != Some(limit) {
                return Ok(count.is_some());
            }
        }
    }
}

/// Reads a page, and returns the count of its rows; `None` if a migration has come between.
async fn query(
    session: &mut Session<'_>,
    table: &Table,
    sql: String,
    mut take: impl FnMut(Row) + Send,
) -> Result<Option<u64>> {
    fn unless_migrated<T>(result: mysql_async::Result<T>) -> mysql_async::Result<Option<T>> {
        match result {
            Err(Error::Server(said)) if MIGRATION_CODES.contains(&said.code) => Ok(None),
            other => other.map(Some),
        }
    }

    let settings = session.settings;
    // Only prepared statements give all digits of a float.
    let asked = session.connection.exec_iter(sql, ()).map(unless_migrated);
    let Some(mut rows) = in_time(settings, asked).await? else { return Ok(None) };
    let mut count = 0;
    loop {
        match in_time(settings, rows.next().map(unless_migrated)).await? {
            Some(Some(row)) => {
                check_texts(table, &row)?;
                take(print(row));
            }
            Some(None) => break,
            None => return Ok(None),
        }
        count += 1;
    }
    // Frees the table's definition. Otherwise a migration would wait, and all queries behind it.
    session.ask("ROLLBACK TO page").await?;
    Ok(Some(count))
}

/// Refuses a text of a page that is not valid in its character set.
fn check_texts(table: &Table, row: &mysql_async::Row) -> Result<()> {
    const BINARY: u16 = 63;
    let columns = table.columns.iter().chain(&table.key).zip(row.columns_ref());
    for (index, (column, sent)) in columns.enumerate() {
        if sent.character_set() != BINARY
            && let Some(mysql_async::Value::Bytes(text)) = row.as_ref(index)
            && let Some(character_set) = column.violated_character_set(text)
        {
            let cause = format!("a text in {table}.{} is not valid {character_set}", quote(&column.name));
            return Err(not_ready(cause, "correct it"));
        }
    }
    Ok(())
}

/// How much of the log a transaction may see.
pub struct Horizon {
    owned: GtidSet,
    executed: GtidSet,
    /// Where the log ended. What is owned and not logged by then was not visible.
    end: Place,
}

impl Horizon {
    pub async fn of(session: &mut Session<'_>, naming: Naming) -> Result<Horizon> {
        if naming == Naming::Places {
            let end = session.log_end().await?;
            return Ok(Horizon { owned: GtidSet::default(), executed: end.clone().into(), end });
        }
        // A commit is owned before it is visible, and until it is executed. So the order of these matters.
        let owned = session.gtids("owned").await?;
        let executed = session.gtids("executed").await?;
        Ok(Horizon { owned, executed, end: session.log_end().await? })
    }

    fn is_within(&self, read: &GtidSet) -> bool {
        read.includes(&self.owned) && read.includes(&self.executed)
    }

    /// Whether an entry shows that all of it is read. `read` has the transactions up to it.
    fn is_reached(&self, entry: &Entry, read: &GtidSet) -> bool {
        match entry {
            // Commits become visible in the order of the log, and this one had not begun.
            Entry::Begin { gtid, .. } => read.includes(&self.executed) && !self.owned.contains(gtid),
            // The numbers of files outgrow their padding.
            Entry::Heartbeat { file, offset } => {
                let last = self.end.file();
                (file.len(), &file[..], *offset) >= (last.len(), last.as_bytes(), self.end.offset)
            }
            _ => entry.end().is_some() && self.is_within(read),
        }
    }
}

/// Reads the log after `read` until it has all that the session may see.
async fn undo(session: &mut Session<'_>, table: &Table, read: GtidSet) -> Result<Option<Undone>> {
    let settings = session.settings;
    let horizon = Horizon::of(session, read.naming()).await?;
    if read == horizon.executed && horizon.is_within(&read) {
        return Ok(Some(Undone::default()));
    }
    let mut other = Session::open(settings).await?;
    if other.ask_one("SELECT @@server_uuid").await? != horizon.end.server || !horizon.executed.includes(&read)
    {
        return Err(unreachable(format!("{} leads to several servers: name one", settings.server)));
    }
    let sets = other.character_sets().await?;
    let log = Log::open(other, &read, Until::Dropped).await?;
    undo_entries(std::pin::pin!(log.entries()), read, &horizon, table, &sets, settings).await
}

/// Whatever else is wrong with these transactions stops the job when its changes reach them.
pub async fn undo_entries(
    mut log: impl Stream<Item = Result<Entry>> + Unpin,
    mut read: GtidSet,
    horizon: &Horizon,
    table: &Table,
    sets: &CharacterSets,
    settings: &SourceSettings,
) -> Result<Option<Undone>> {
    let mut undone = Undone::default();
    let mut layout: Option<Layout> = None;
    // A migration that follows would explain it.
    let mut problem = None;
    let mut is_known = false;
    while let Some(entry) = log.try_next().await? {
        match &entry {
            Entry::Begin { gtid, .. } => is_known = read.contains(gtid),
            _ if is_known => {}
            Entry::Statement { sql, database, .. } if alteration(sql, database, &table.name).is_some() => {
                return Ok(None);
            }
            Entry::Map(map) if table.name.is(&map.database_name(), &map.table_name()) => {
                let made = Layout::new(map, &table.logged, Some(&table.definition), sets);
                layout = made.map_err(|error| problem = Some(error.to_string())).ok();
            }
            Entry::Rows(rows) => {
                match layout
                    .iter()
                    .find(|own| own.map.table_id() == rows.table_id())
                    .map(|own| own.changes(rows))
                {
                    Some(Ok(changes)) => changes.into_iter().for_each(|change| undone.add(change, table)),
                    Some(Err(error)) => problem = Some(error.to_string()),
                    None => {}
                }
            }
            _ => {}
        }
        entry.end().into_iter().for_each(|end| read.add(end));
        if undone.bytes > UNDONE_BYTES_MAX {
            return Ok(None);
        }
        if horizon.is_reached(&entry, &read) {
            let cure = settings.cure();
            let unreadable =
                |problem| changed(table, format!("has changes that cannot be read: {problem}; {cure}"));
            let undone = read.includes(&horizon.executed).then_some(undone);
            return problem.map_or(Ok(undone), |problem| Err(unreadable(problem)));
        }
    }
    Err(unreachable(format!("{} has ended its log before {}", settings.server, horizon.end)))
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
