//! Notices when a foreign key may have changed the table. Before 9.6, only the parent's change is logged.

use std::collections::BTreeSet;

use futures::FutureExt;
use mysql_async::binlog::RowsEventFlags;
use mysql_async::binlog::events::{RowsEventData, TableMapEvent};
use mysql_async::prelude::Queryable;
use mysql_async::{Error, Row};
use weir_connector_api::Result;

use crate::definition::Definition;
use crate::inspect::{Table, TableName, read_definition};
use crate::layout::{CharacterSets, Layout};
use crate::session::{Session, explain, in_time, not_ready};
use crate::statement::{ForeignKey, Rule, foreign_keys};

/// The user has no right to the whole table.
const DENIED_CODE: u16 = 1142;
/// There is no such database, or no such table.
const MISSING_CODES: [u16; 2] = [1049, 1146];

/// A table whose changes can lead to changes of the followed one, maybe through others.
struct Parent {
    name: TableName,
    /// Whether the deletion of a row can.
    at_delete: bool,
    /// The columns whose updates can.
    columns: BTreeSet<String>,
    /// Both are empty while there is no such table.
    definition: Definition,
    keys: Vec<ForeignKey>,
    /// Its last map, and where that has the `columns`, if that is known.
    mapped: Option<(TableMapEvent<'static>, Option<Layout>)>,
}

#[derive(Default)]
pub struct Parents(Vec<Parent>);

impl Parent {
    async fn read(session: &mut Session<'_>, name: TableName) -> Result<Parent> {
        // The catalog hides the rules of foreign keys from a user that may only read.
        let settings = session.settings;
        let shown = session.connection.query_first(format!("SHOW CREATE TABLE {name}")).map(Ok);
        let keys = match in_time(settings, shown).await? {
            Ok(row) => {
                let sql = row.and_then(|row: Row| row.get::<Vec<u8>, _>(1)).unwrap_or_default();
                foreign_keys(&String::from_utf8_lossy(&sql), &name)
            }
            // A dump drops a parent before it creates it again.
            Err(Error::Server(said)) if MISSING_CODES.contains(&said.code) => Vec::new(),
            Err(Error::Server(said)) if said.code == DENIED_CODE => {
                let grant = session.grant(&format!("SELECT ON {name}"));
                return Err(not_ready(
                    format!("the user may not see the foreign keys of {name}, whose cascades are not logged"),
                    format!("{grant}, or set 'cascades' = 'ignore' to miss them"),
                ));
            }
            Err(error) => return Err(explain(settings, error)),
        };
        let definition = read_definition(session, &name).await?;
        Ok(Parent { name, at_delete: false, columns: BTreeSet::new(), definition, keys, mapped: None })
    }

    /// The changes of its own parents that can lead to one of its changes that matter, each as the parent,
    /// whether its deletions can, and the columns whose updates can.
    fn causes(&self) -> Vec<(TableName, bool, Vec<String>)> {
        let cause = |key: &ForeignKey| {
            let matters = key.columns.iter().any(|column| self.columns.contains(column));
            let at_delete = match key.on_delete {
                Rule::Cascade => self.at_delete,
                Rule::SetNull => matters,
                Rule::Restrict => false,
            };
            let at_update = matters && key.on_update != Rule::Restrict;
            let columns = if at_update { key.referenced.clone() } else { Vec::new() };
            (at_delete || at_update).then(|| (key.parent.clone(), at_delete, columns))
        };
        self.keys.iter().filter_map(cause).collect()
    }

    fn may_cascade(&self, rows: &RowsEventData<'_>, layout: Option<&Layout>) -> bool {
        if rows.columns_before_image().is_none()
            || rows.flags().contains(RowsEventFlags::NO_FOREIGN_KEY_CHECKS)
        {
            return false;
        }
        if rows.columns_after_image().is_none() {
            return self.at_delete;
        }
        if self.columns.is_empty() {
            return false;
        }
        let changes = layout.and_then(|layout| layout.changes(rows).ok());
        changes.is_none_or(|changes| changes.iter().any(|[old, new]| old != new))
    }
}

impl Parents {
    /// **Errors**: `mysql-cdc-setup` if the user may not see the keys of the table, or of one of them.
    pub async fn read(session: &mut Session<'_>, table: &Table) -> Result<Parents> {
        let mut parents: Vec<Parent> = Vec::new();
        if !table.has_unlogged_cascades {
            return Ok(Parents(parents));
        }
        let columns = table.columns.iter().chain(&table.key).map(|column| column.name.clone()).collect();
        let child = Parent { at_delete: true, columns, ..Parent::read(session, table.name.clone()).await? };
        let mut causes = child.causes();
        while let Some((name, at_delete, columns)) = causes.pop() {
            let known = parents.iter().position(|parent| parent.name.is(&name.database, &name.table));
            let index = known.unwrap_or(parents.len());
            if known.is_none() {
                parents.push(Parent::read(session, name).await?);
            }
            let parent = &mut parents[index];
            let before = (parent.at_delete, parent.columns.len());
            parent.at_delete |= at_delete;
            parent.columns.extend(columns);
            if before != (parent.at_delete, parent.columns.len()) {
                causes.extend(parent.causes());
            }
        }
        Ok(Parents(parents))
    }

    pub fn names(&self) -> impl Iterator<Item = &TableName> {
        self.0.iter().map(|parent| &parent.name)
    }

    /// Takes the map of any table.
    pub fn map(&mut self, map: &TableMapEvent<'static>, sets: &CharacterSets) {
        for parent in &mut self.0 {
            if !parent.name.is(&map.database_name(), &map.table_name()) {
                parent.mapped.take_if(|(known, _)| known.table_id() == map.table_id());
            } else if parent.mapped.as_ref().is_none_or(|(known, _)| known != map) {
                let names = Vec::from_iter(parent.columns.iter().cloned().map(Some));
                let layout = Layout::new(map, &names, Some(&parent.definition), sets).ok();
                parent.mapped = Some((map.clone(), layout));
            }
        }
    }

    /// The parent of these rows, if their changes may have led to others.
    pub fn cascading(&self, rows: &RowsEventData<'_>) -> Option<&TableName> {
        let cascades = |parent: &&Parent| {
            let mapped = parent.mapped.as_ref().filter(|(map, _)| map.table_id() == rows.table_id());
            mapped.is_some_and(|(_, layout)| parent.may_cascade(rows, layout.as_ref()))
        };
        self.0.iter().find(cascades).map(|parent| &parent.name)
    }
}
