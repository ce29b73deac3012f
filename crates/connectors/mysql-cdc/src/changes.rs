//! Takes the entries of the log for one table, and emits the changes that its snapshot does not contain. Any
//! session can override the server's settings, so whatever is not understood stops the job.

use std::fmt::Display;
use std::sync::Arc;

use mysql_async::binlog::events::{RowsEventData, TableMapEvent};
use weir_connector_api::{OperatorError, Result};
use weir_core::ChangeKind;

use crate::cascade::Parents;
use crate::column::Shape;
use crate::definition::{Alteration, Definition};
use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, TableName, read_definition};
use crate::layout::{Change, CharacterSets, Layout, column_names};
use crate::locate::{Need, locate, renamed_within_pattern};
use crate::log::Entry;
use crate::output::{Origin, Output};
use crate::position::{LogFile, Position, Row};
use crate::prepared::spares;
use crate::session::{Comparer, changed, log_lost};
use crate::settings::SourceSettings;
use crate::shared::Shared;
use crate::statement::{Effect, alteration, effect, new_name};
use crate::verify::Verifier;

struct Transaction {
    gtid: Gtid,
    commit_us: u64,
    /// Whether it comes for another table, or only to have its time compared.
    is_done: bool,
    /// The name of an XA transaction.
    xid: Option<String>,
    /// The changes of the table so far.
    row_count: u64,
}

/// Follows one table.
pub struct Follower<'a> {
    settings: &'a SourceSettings,
    shared: &'a Shared,
    /// That of its position in the output.
    index: usize,
    table: Table,
    parents: Parents,
    character_sets: Arc<CharacterSets>,
    layout: Option<Layout>,
    /// The catalog's columns when the position's were last related to them.
    located: Option<Definition>,
    transaction: Option<Transaction>,
    /// Compares keys until the snapshot is passed.
    comparer: Comparer<'a>,
    verifier: Verifier,
    /// Whether each declared column is in the declared key.
    is_key: Vec<bool>,
    /// The last transaction of an earlier run, until the log has repeated it.
    repeated: Option<Gtid>,
    is_at_round_end: bool,
}

impl<'a> Follower<'a> {
    pub async fn new(
        settings: &'a Arc<SourceSettings>,
        shared: &'a Shared,
        index: usize,
        output: &mut Output,
    ) -> Result<Follower<'a>> {
        let position = &mut output.positions[index];
        let mut session = shared.session(settings).await?;
        session.check_history(position).await?;
        let done = position.done.clone();
        let table = locate(&mut session, position, &done, Need::Names).await?;
        table.check_position(position, settings)?;
        let mut verifier = Verifier::new(Arc::clone(settings), shared.clone(), Arc::clone(&output.clock));
        verifier.adopt(&table, position)?;
        let purged = session.purged(done.naming()).await?;
        Ok(Follower {
            settings,
            shared,
            index,
            parents: Parents::read(&mut session, &table).await?,
            table,
            character_sets: shared.character_sets(&mut session).await?,
            layout: None,
            located: None,
            transaction: None,
            comparer: Comparer::new(settings),
            verifier,
            is_key: settings.fields.iter().map(|field| settings.key.contains(field.name())).collect(),
            repeated: position.last.clone().map(|(gtid, _)| gtid).filter(|gtid| !purged.contains(gtid)),
            is_at_round_end: !output.is_muted && settings.is_at_round_end(position),
        })
    }

    /// Prepares for a new read of the log, and returns the transactions that this may leave out.
    pub fn begin_pass(&mut self, output: &Output) -> GtidSet {
        self.transaction = None;
        let done = &output.positions[self.index].done;
        self.repeated.as_ref().map_or_else(|| done.clone(), |gtid| done.before(gtid))
    }

    pub fn is_at_round_end(&self) -> bool {
        self.is_at_round_end
    }

    /// Begins a scan that is due, or judges one that has ended.
    pub async fn verify(&mut self, output: &mut Output) -> Result<()> {
        self.verifier.step(&self.table, &mut output.positions[self.index]).await
    }

    pub fn drop_scan(&mut self) {
        self.verifier.drop_scan();
    }

    pub async fn take(&mut self, entry: &Entry, output: &mut Output) -> Result<()> {
        if self.is_at_round_end {
            return Ok(());
        }
        // A log that was reset or cut short may have no transaction at that place.
        if let Some((gtid, end)) = self.repeated.as_ref().zip(entry.end())
            && GtidSet::from_iter([end]).contains(gtid)
        {
            return Err(self.set_back(gtid));
        }
        let position = &mut output.positions[self.index];
        match entry {
            Entry::Begin { gtid, commit_us } => self.begin(gtid, *commit_us, position)?,
            Entry::File(file) => self.enter(*file, position)?,
            _ if self.transaction.as_ref().is_some_and(|transaction| transaction.is_done) => {}
            Entry::XaStart(xid) => self.transaction.iter_mut().for_each(|open| open.xid = Some(xid.clone())),
            Entry::Map(map) => self.map(map, position).await?,
            Entry::Rows(rows) => self.rows(rows, output).await?,
            Entry::Statement { sql, database, end } => {
                self.judge(sql, database, end.as_ref(), position).await?
            }
            Entry::Prepare(_) => position.prepared.extend(self.transaction.take().and_then(|open| open.xid)),
            Entry::End(_) => {}
            // At the end of the log it costs little.
            Entry::Heartbeat { .. } if self.located.is_none() && self.transaction.is_none() => {
                if !position.definition.as_ref().is_some_and(Definition::is_complete) {
                    self.relocate(None, Need::Definition, position).await?;
                }
            }
            Entry::Heartbeat { .. } => {}
            Entry::Unreadable(reason) => return Err(self.unreadable(reason)),
        }
        if let Some(end) = entry.end() {
            self.commit(end, output);
        }
        Ok(())
    }

    fn placed(&self, what: impl Display) -> String {
        let place = self.transaction.as_ref().map(|open| format!(" (transaction {})", open.gtid));
        format!("{what}{}", place.unwrap_or_default())
    }

    fn stop(&self, what: impl Display, fix: &str) -> OperatorError {
        changed(&self.table, format!("{}; {fix}", self.placed(what)))
    }

    fn unreadable(&self, reason: impl Display) -> OperatorError {
        self.stop(format!("may have changes that cannot be read: {reason}"), self.settings.cure())
    }

    fn set_back(&self, part: impl Display) -> OperatorError {
        let server = &self.settings.server;
        log_lost(self.settings, format!("{server} was set back: its {part} is not what the job has read"))
    }

    fn enter(&self, file: LogFile, position: &mut Position) -> Result<()> {
        match position.file {
            Some(known) if known.number == file.number && known.exists_unix_s < file.exists_unix_s => {
                return Err(self.set_back(format!("log file number {}", file.number)));
            }
            Some(known) if known.number >= file.number => {}
            _ => position.file = Some(file),
        }
        Ok(())
    }

    fn begin(&mut self, gtid: &Gtid, commit_us: u64, position: &mut Position) -> Result<()> {
        // To the client, a compressed transaction that it cannot unpack is empty.
        if self.transaction.as_ref().is_some_and(|open| !open.is_done) {
            return Err(self.unreadable("a transaction has no commit"));
        }
        if position.last.as_ref().is_some_and(|(last, us)| last == gtid && *us != commit_us) {
            return Err(self.set_back(gtid));
        }
        self.repeated.take_if(|repeated| repeated == gtid);
        let is_done = position.done.contains(gtid);
        if !is_done {
            position.last = Some((gtid.clone(), commit_us));
        }
        self.transaction =
            Some(Transaction { gtid: gtid.clone(), commit_us, is_done, xid: None, row_count: 0 });
        Ok(())
    }

    /// Transactions of other tables count too, so that the position of an idle table is never purged.
    fn commit(&mut self, end: &Gtid, output: &mut Output) {
        let position = &mut output.positions[self.index];
        self.transaction = None;
        position.commit(end);
        if position.is_past_snapshot() {
            self.comparer.disconnect();
        }
        self.note_round_end(output);
    }

    /// A scan needs the changes after that end too.
    fn note_round_end(&mut self, output: &Output) {
        self.is_at_round_end =
            !output.is_muted && self.settings.is_at_round_end(&output.positions[self.index]);
    }

    async fn judge(
        &mut self,
        sql: &str,
        database: &str,
        end: Option<&Gtid>,
        position: &mut Position,
    ) -> Result<()> {
        let settings = self.settings;
        if sql.starts_with("ROLLBACK") && self.transaction.as_ref().is_some_and(|open| open.row_count > 0) {
            return Err(self.stop("has logged rows that may have been rolled back", settings.cure()));
        }
        if let Some(xid) = sql.strip_prefix("XA ROLLBACK ") {
            position.prepared.remove(xid);
        }
        if let Some(xid) = sql.strip_prefix("XA COMMIT ")
            && !position.prepared.remove(xid)
            && !settings.trusts_migrations
            && !spares(&self.table.name, xid, &position.done, settings).await?
        {
            let what = "may have been written by an XA transaction from before the job's start";
            return self.doubt(what, position);
        }
        if let Some(new) = new_name(sql, database, &self.table.name)
            && settings.pattern.matches(&new.database, &new.table)
        {
            return Err(renamed_within_pattern(settings, &self.table.name, &new));
        }
        self.follow_parents(sql, database, position).await?;
        let altered = || alteration(sql, database, &self.table.name);
        match effect(sql, database, &self.table.name) {
            Effect::Truncates if !settings.ignores_truncate => {
                let fix = format!("{}, or set 'truncate' = 'ignore' to keep the rows", settings.cure());
                Err(self.stop("was truncated, or has lost a partition", &fix))
            }
            Effect::Truncates => self.verifier.forget(&self.table, position),
            Effect::Rewrites(what) if !settings.trusts_migrations => {
                Err(self.stop(what, &settings.cure_or_trust()))
            }
            Effect::Migrates => self.migrate(altered(), end, position).await,
            Effect::Converts(what) => {
                self.migrate(altered(), end, position).await?;
                self.doubt(what, position)
            }
            // There may be no table for a while. Its next row asks for its columns.
            Effect::Rewrites(_) | Effect::None => {
                if altered().is_some() {
                    (position.definition, self.layout, self.located) = (None, None, None);
                    position.renamed.clear();
                }
                Ok(())
            }
        }
    }

    async fn follow_parents(&mut self, sql: &str, database: &str, position: &mut Position) -> Result<()> {
        let Some(altered) = self.parents.names().find_map(|parent| alteration(sql, database, parent)) else {
            return Ok(());
        };
        // Its earlier rows may have been read by today's order of columns. This makes a scan due.
        if !altered.keeps_order() {
            position.epoch.clear();
        }
        self.parents = Parents::read(&mut *self.shared.session(self.settings).await?, &self.table).await?;
        Ok(())
    }

    async fn migrate(
        &mut self,
        alteration: Option<Alteration>,
        end: Option<&Gtid>,
        position: &mut Position,
    ) -> Result<()> {
        let alteration = alteration.unwrap_or(Alteration::Edits(Vec::new()));
        let old = position.definition.take();
        position.definition = old.as_ref().and_then(|old| old.after(&alteration));
        position.renamed.clear();
        let mut is_lost = false;
        let mut redefined = Vec::new();
        for (own, name) in self.settings.field_names().into_iter().zip(&self.table.logged) {
            let Some(name) = name else { continue };
            // A column is followed under another name only while no other has the declared one.
            match alteration.name_after(name).filter(|new| *new == own || alteration.edit_to(&own).is_none())
            {
                Some(new) if new != own => drop(position.renamed.insert(own, new.to_owned())),
                Some(_) => {}
                None => is_lost = true,
            }
            redefined.extend(alteration.edit_of(name).filter(|edit| edit.is_redefined));
        }
        self.relocate(end, Need::Definition, position).await?;
        self.parents = Parents::read(&mut *self.shared.session(self.settings).await?, &self.table).await?;
        if is_lost && !self.settings.trusts_migrations {
            return Err(self.stop("has lost a declared column", &self.settings.cure_or_trust()));
        }
        // The next change, which would show the new types, may never come.
        self.check_shapes(self.table.columns.iter().map(|column| Some(column.shape)), position)?;
        if redefined.iter().all(|edit| edit.keeps_values(old.as_ref(), position.definition.as_ref())) {
            return Ok(());
        }
        self.doubt("was altered", position)
    }

    /// Inspects the table for the part of the log after the position, and after `end`.
    async fn relocate(&mut self, end: Option<&Gtid>, need: Need, position: &mut Position) -> Result<()> {
        let done = position.done.with(&end.into_iter().collect());
        self.table = locate(&mut *self.shared.session(self.settings).await?, position, &done, need).await?;
        self.layout = None;
        self.located = (need == Need::Definition).then(|| self.table.definition.clone());
        self.table.check_position(position, self.settings)?;
        self.verifier.adopt(&self.table, position)
    }

    fn is_cleared(&self, position: &Position) -> bool {
        self.transaction.as_ref().is_some_and(|open| position.cleared.contains(&open.gtid))
    }

    fn doubt(&mut self, what: &str, position: &mut Position) -> Result<()> {
        if self.is_cleared(position) {
            return Ok(());
        }
        self.verifier.drop_scan();
        self.verifier.doubt(self.placed(what), &self.table, position)
    }

    /// Unlike a migration, it spoils no scan. That clears the transactions which it sees.
    fn doubt_cascade(&self, parent: &TableName, position: &mut Position) -> Result<()> {
        let what =
            format!("may have been changed by a foreign key from {parent}, which MySQL logs from 9.6 on");
        if self.settings.trusts_migrations {
            let fix = format!("{}, or set 'cascades' = 'ignore' to miss that", self.settings.cure());
            return Err(self.stop(what, &fix));
        }
        if self.is_cleared(position) {
            return Ok(());
        }
        self.verifier.doubt(self.placed(what), &self.table, position)
    }

    async fn map(&mut self, map: &TableMapEvent<'static>, position: &mut Position) -> Result<()> {
        self.parents.map(map, &self.character_sets);
        if !self.table.name.is(&map.database_name(), &map.table_name()) {
            // A restart of the server hands out the ids anew.
            self.layout.take_if(|layout| layout.map.table_id() == map.table_id());
            return Ok(());
        }
        if self.layout.as_ref().is_some_and(|layout| layout.map == *map) {
            return Ok(());
        }
        let names = column_names(map).map_err(|error| self.unreadable(error))?;
        if names.is_empty() {
            self.check_definition(position).await?;
        } else if !position.definition.as_ref().is_some_and(|known| known.names().eq(&names)) {
            position.definition = Some(Definition::of_names(names));
            self.relocate(None, Need::Names, position).await?;
        }
        let logged = &self.table.logged;
        let layout = Layout::new(map, logged, position.definition.as_ref(), &self.character_sets);
        let layout = layout.map_err(|error| self.unreadable(error))?;
        let shapes = layout.shapes.iter().zip(logged).map(|(shape, name)| name.as_ref().map(|_| *shape));
        self.check_shapes(shapes.clone(), position)?;
        let named = self.settings.field_names().into_iter().zip(shapes);
        position.shapes.extend(named.filter_map(|(name, shape)| Some((name, shape?))));
        self.layout = Some(layout);
        Ok(())
    }

    /// Each migration gives the table a new map, also one that is not logged. So before a map without names
    /// is trusted, the logged statements must lead from the position's columns to those of the catalog.
    async fn check_definition(&mut self, position: &mut Position) -> Result<()> {
        let catalog =
            read_definition(&mut *self.shared.session(self.settings).await?, &self.table.name).await?;
        if position.definition.as_ref() != Some(&catalog) && self.located.as_ref() != Some(&catalog) {
            self.relocate(None, Need::Definition, position).await?;
        }
        match self.table.is_astray {
            true => {
                Err(self.unreadable("its columns were altered outside the log, which does not name them"))
            }
            false => Ok(()),
        }
    }

    /// Checks that the declared columns keep their values in these types.
    fn check_shapes(&self, shapes: impl Iterator<Item = Option<Shape>>, position: &Position) -> Result<()> {
        for (field, shape) in self.settings.fields.iter().zip(shapes) {
            let Some(shape) = shape else { continue };
            let name = field.name().to_lowercase();
            let what = format!("has another type for '{name}', which may have changed its values");
            shape
                .check(field)
                .map_err(|fix| self.stop(&what, &format!("{fix}, and run `weir apply --rebuild`")))?;
            let old = position.shapes.get(&name).copied().unwrap_or(shape);
            if !shape.keeps(old, field.data_type()) && !self.settings.trusts_migrations {
                return Err(self.stop(what, &self.settings.cure_or_trust()));
            }
        }
        Ok(())
    }

    async fn rows(&mut self, event: &RowsEventData<'_>, output: &mut Output) -> Result<()> {
        let position = &mut output.positions[self.index];
        if let Some(parent) = self.parents.cascading(event) {
            if self.transaction.as_ref().is_some_and(|open| open.xid.is_some()) {
                // A scan would come before its commit.
                let what = format!("may be changed by a foreign key from {parent} in an XA transaction");
                return Err(self.stop(what, self.settings.cure()));
            }
            self.doubt_cascade(parent, position)?;
            if position.doubt.is_some() && !output.is_muted {
                return Ok(());
            }
        }
        let Some(layout) = self.layout.take_if(|layout| layout.map.table_id() == event.table_id()) else {
            return Ok(());
        };
        let mut changes = layout.changes(event).map_err(|error| self.unreadable(error))?;
        let Some(mut transaction) = self.transaction.take_if(|open| open.xid.is_none()) else {
            return Err(self.unreadable("rows are logged without a commit, as by an XA transaction"));
        };
        if let Some(last) = position.new_up_to(&transaction.gtid).cloned() {
            self.drop_rows_after(&last, &mut changes).await?;
        }
        for change in changes {
            transaction.row_count += 1;
            let position = &mut output.positions[self.index];
            if position.advance(&transaction.gtid, transaction.row_count) {
                self.verifier.add(&change, &transaction.gtid, position);
                self.emit(change, &layout, transaction.commit_us as i64, output)?;
                self.note_round_end(output);
            }
            if self.is_at_round_end {
                break;
            }
            if output.is_full() {
                output.flush().await?;
            }
        }
        (self.layout, self.transaction) = (Some(layout), Some(transaction));
        Ok(())
    }

    async fn drop_rows_after(&mut self, last_key: &Row, changes: &mut [Change]) -> Result<()> {
        let keys: Vec<_> = changes.iter().flatten().flatten().map(|row| self.table.key_of(row)).collect();
        let mut answers = self.comparer.are_after(&self.table, &keys, last_key).await?.into_iter();
        for row in changes.as_flattened_mut() {
            row.take_if(|_| answers.next() == Some(true));
        }
        Ok(())
    }

    fn emit(&self, [old, new]: Change, layout: &Layout, commit_us: i64, output: &mut Output) -> Result<()> {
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
            let origin = Origin { kind, table: self.index, commit_us };
            output.push(origin, row, &layout.shapes, &self.table.columns)?;
        }
        Ok(())
    }
}
