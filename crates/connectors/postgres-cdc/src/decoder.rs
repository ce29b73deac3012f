//! Turns the messages of the log into changes of the columns that a job reads. *Pure*.

use std::collections::BTreeMap;

use bytes::Bytes;
use weir_connector_api::Result;

use crate::guard::Fact;
use crate::identity::type_signature;
use crate::inspect::{Followed, changed};
use crate::pgoutput::{Column, Datum, Message};
use crate::position::{Lsn, Point, Position};
use crate::settings::SourceSettings;
use crate::wire::{Row, malformed};

const WITHOUT_OLD_ROWS: &str = "was written without REPLICA IDENTITY FULL";

/// What the log says of the table.
pub enum Event {
    /// A row has changed.
    Change(Change),
    /// A transaction has told this, before the changes that depend on it.
    Told(Transaction, Fact),
    /// All commits before this point have come.
    Passed(Lsn),
}

/// An insertion, an update or a deletion.
pub struct Change {
    pub transaction: Transaction,
    pub old: Option<Row>,
    pub new: Option<Row>,
    /// The indexes of the large values that the new row lacks.
    pub missing: Vec<usize>,
    /// Whether it is an update that keeps the key. Otherwise its rows have nothing to do with each other.
    pub keeps_key: bool,
}

/// The transaction of an event.
#[derive(Clone, Copy)]
pub struct Transaction {
    pub commit: Lsn,
    pub time_unix_us: i64,
    pub id: u32,
    /// Its changes of the table before this one.
    pub change_count: u64,
}

/// Where a column of a row comes from.
enum Place {
    /// From this index of the server's tuples.
    At(usize),
    /// It was added later, with this value.
    Added(Option<Bytes>),
}

/// Turns messages into events.
pub struct Decoder<'a> {
    settings: &'a SourceSettings,
    followed: &'a Followed,
    /// The values that columns got when they were added.
    first_values: &'a BTreeMap<String, Option<String>>,
    /// The source has seen all commits before this point.
    from: Lsn,
    /// Where a round of a rebuild ends.
    end: Option<Point>,
    has_ended: bool,
    places: Vec<Place>,
    transaction: Option<Transaction>,
    /// Whether the table has the identity `FULL`, and its columns, as described since its last change.
    relation: Option<(bool, Vec<Column>)>,
    /// Another table that was described since the last change. If the next change is ours, it is a partition.
    described: Option<(u32, Vec<Column>)>,
    /// The partitions that were last described without some columns of a row in their replica identity, each
    /// with the indexes of those columns.
    unlogged: BTreeMap<u32, Vec<usize>>,
}

impl Event {
    /// All commits before this point have come before the event.
    pub fn lsn(&self) -> Lsn {
        match self {
            Event::Change(Change { transaction, .. }) | Event::Told(transaction, _) => transaction.commit,
            Event::Passed(lsn) => *lsn,
        }
    }
}

impl<'a> Decoder<'a> {
    /// A decoder for a stream that begins at or before a position.
    pub fn new(
        settings: &'a SourceSettings,
        followed: &'a Followed,
        first_values: &'a BTreeMap<String, Option<String>>,
        position: &Position,
    ) -> Self {
        let snapshot_end = position.segments.last().map(|last| Point { lsn: last.lsn, change_count: 0 });
        Decoder {
            settings,
            followed,
            first_values,
            from: position.lsn,
            end: settings.round.map(|round| round.end.max(snapshot_end.unwrap_or_default())),
            has_ended: false,
            places: Vec::new(),
            transaction: None,
            relation: None,
            described: None,
            unlogged: BTreeMap::new(),
        }
    }

    /// Adds the events of a message.
    ///
    /// **Errors**: `postgres-cdc-changed` if it lacks something that the job needs.
    pub fn decode(&mut self, message: &Message, events: &mut Vec<Event>) -> Result<()> {
        let own = self.followed.table.oid;
        let is_seen = self.transaction.is_some_and(|open| open.commit < self.from);
        match message {
            _ if self.has_ended => {}
            Message::Keepalive(lsn) if self.transaction.is_none() => self.pass(*lsn, events),
            &Message::Begin { commit, time_unix_us, id } => {
                self.transaction = Some(Transaction { commit, time_unix_us, id, change_count: 0 });
                self.end_if_at(Point { lsn: commit, change_count: 0 }, events);
            }
            Message::Commit(end) => {
                self.transaction = None;
                self.pass(*end, events);
            }
            Message::Relation { table, is_identity_full, columns } if *table == own => {
                (self.relation, self.described) = (Some((*is_identity_full, columns.clone())), None);
            }
            Message::Relation { table, columns, .. } => self.described = Some((*table, columns.clone())),
            Message::Change { table, .. } if *table == own && is_seen => drop(self.take_partition()),
            Message::Change { table, is_update, old, new } if *table == own => {
                self.apply_relation(events)?;
                self.add_change(*is_update, old.as_deref(), new.as_deref(), events)?;
            }
            Message::Truncate(tables) if tables.contains(&own) && !is_seen => {
                if !self.settings.ignores_truncate {
                    let what = "was truncated, which deletes no single rows (set 'truncate' to 'ignore' to \
                                keep them)";
                    return Err(changed(self.settings, what));
                }
                self.described = None;
                events.push(self.told(Fact::Truncation)?);
            }
            Message::Change { .. } | Message::Truncate(_) => self.described = None,
            Message::Keepalive(_) | Message::Other => {}
        }
        Ok(())
    }

    /// Whether the last message was within a transaction.
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    fn pass(&mut self, lsn: Lsn, events: &mut Vec<Event>) {
        self.end_if_at(Point { lsn, change_count: 0 }, events);
        match events.last_mut() {
            _ if self.has_ended => {}
            // Most transactions are about other tables.
            Some(Event::Passed(last)) => *last = lsn.max(*last),
            _ => events.push(Event::Passed(lsn)),
        }
    }

    /// Ends a round whose end the stream has reached.
    fn end_if_at(&mut self, reached: Point, events: &mut Vec<Event>) {
        let Some(end) = self.end.filter(|end| reached >= *end) else { return };
        // A transaction may have fewer changes than the serving run has read, if that reads another table.
        events.push(Event::Passed(if end.change_count == 0 { end.lsn } else { reached.lsn }));
        self.has_ended = true;
    }

    /// Takes on the last description of the table. One that only seen changes have used need not fit.
    fn apply_relation(&mut self, events: &mut Vec<Event>) -> Result<()> {
        let Some((is_identity_full, columns)) = self.relation.take() else { return Ok(()) };
        if self.settings.needs_old_rows && !is_identity_full {
            return Err(changed(self.settings, WITHOUT_OLD_ROWS));
        }
        let places = self.followed.columns.iter().map(|name| self.place(name, &columns));
        self.places = places.collect::<Result<_>>()?;
        for column in columns.into_iter().filter(|column| self.followed.columns.contains(&column.name)) {
            let signature = type_signature(column.type_oid, column.type_modifier);
            events.push(self.told(Fact::Type { column: column.name, signature })?);
        }
        Ok(())
    }

    /// The partition that was described for a change of the table.
    fn take_partition(&mut self) -> Option<u32> {
        let (partition, columns) = self.described.take()?;
        self.note_identity(partition, &columns);
        Some(partition)
    }

    fn add_change(
        &mut self,
        is_update: bool,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
        events: &mut Vec<Event>,
    ) -> Result<()> {
        let mut change = self.change(old, new)?;
        if let Some(partition) = self.take_partition() {
            events.push(self.told(Fact::Partition(partition.to_string()))?);
        }
        if self.settings.needs_old_rows && change.old.as_ref().is_some_and(|old| self.may_be_cut(old)) {
            return Err(changed(self.settings, format!("has a partition that {WITHOUT_OLD_ROWS}")));
        }
        let key = self.settings.fields.len()..;
        change.keeps_key = match (&change.old, &change.new) {
            (Some(old), Some(new)) => old[key.clone()] == new[key],
            (None, _) if is_update && self.settings.needs_old_rows => {
                return Err(changed(self.settings, WITHOUT_OLD_ROWS));
            }
            _ => is_update,
        };
        let Transaction { commit, change_count, .. } = change.transaction;
        events.push(Event::Change(change));
        self.end_if_at(Point { lsn: commit, change_count: change_count + 1 }, events);
        Ok(())
    }

    fn told(&self, fact: Fact) -> Result<Event> {
        Ok(Event::Told(self.transaction.ok_or_else(malformed)?, fact))
    }

    /// With the identity `FULL`, all columns are marked as part of it.
    fn note_identity(&mut self, partition: u32, columns: &[Column]) {
        let names = &self.followed.columns;
        let is_unlogged =
            |index: &usize| columns.iter().any(|of| !of.is_identity && of.name == names[*index]);
        let indexes: Vec<usize> = (0..names.len()).filter(is_unlogged).collect();
        match indexes.is_empty() {
            true => self.unlogged.remove(&partition),
            false => self.unlogged.insert(partition, indexes),
        };
    }

    /// Whether an old row may be of a partition that has not logged all of it. Such a row has nulls for the
    /// rest, and is marked as whole like those of the root. A change does not name its partition.
    fn may_be_cut(&self, old: &Row) -> bool {
        self.unlogged.values().any(|indexes| indexes.iter().all(|index| old[*index].is_none()))
    }

    fn place(&self, name: &String, columns: &[Column]) -> Result<Place> {
        let identity = &self.followed.identity;
        let what = match columns.iter().enumerate().find(|(_, column)| column.name == *name) {
            None => match self.first_values.get(name).filter(|_| self.is_newer(name, columns)) {
                Some(value) => return Ok(Place::Added(value.clone().map(Bytes::from))),
                None => "was written without the column",
            },
            Some((_, of)) if !of.is_identity && identity.key.contains(name) => {
                "was written with a replica identity that lacks the column"
            }
            Some((place, _)) => return Ok(Place::At(place)),
        };
        Err(changed(self.settings, format!("{what} '{name}'")))
    }

    /// Whether a column was added after all of these. They come in that order, so it is not among them under
    /// another name.
    fn is_newer(&self, name: &String, columns: &[Column]) -> bool {
        let table = &self.followed.table;
        let mut older = table.columns.iter().take_while(|of| of.name != *name);
        !self.followed.identity.key.contains(name)
            && columns.last().is_some_and(|last| older.any(|of| of.name == last.name))
    }

    fn change(&mut self, old: Option<&[Datum]>, new: Option<&[Datum]>) -> Result<Change> {
        let open = self.transaction.as_mut().filter(|_| !self.places.is_empty()).ok_or_else(malformed)?;
        let transaction = *open;
        open.change_count += 1;
        let mut missing = Vec::new();
        let old = old.map(|tuple| self.row(tuple, None, &mut missing)).transpose()?;
        let new = new.map(|tuple| self.row(tuple, old.as_ref(), &mut missing)).transpose()?;
        // The table has a value only for a key, and only as it is now, which a retraction could not match.
        let is_lost = |index: &&usize| self.settings.needs_old_rows || **index >= self.settings.fields.len();
        if let Some(index) = missing.iter().find(is_lost) {
            let (column, table) = (&self.followed.columns[*index], &self.settings.table);
            let fix = format!("first run: ALTER TABLE {table} REPLICA IDENTITY FULL");
            let what = format!("has an update without its large value in '{column}' ({fix})");
            return Err(changed(self.settings, what));
        }
        Ok(Change { transaction, keeps_key: false, old, new, missing })
    }

    /// The row of a tuple. A large value that an update has left alone is in its old row, if that is whole.
    fn row(&self, tuple: &[Datum], old: Option<&Row>, missing: &mut Vec<usize>) -> Result<Row> {
        let mut row = Row::with_capacity(self.places.len());
        for (index, place) in self.places.iter().enumerate() {
            row.push(match place {
                Place::Added(value) => value.clone(),
                Place::At(place) => match tuple.get(*place).ok_or_else(malformed)? {
                    Datum::Null => None,
                    Datum::Text(text) => Some(text.clone()),
                    Datum::Unchanged => {
                        let value = old.and_then(|old| old[index].clone());
                        missing.extend(value.is_none().then_some(index));
                        value
                    }
                },
            });
        }
        Ok(row)
    }
}
