//! Finds, stores and drops the tables and views of a session. The catalog has only those that can be seen: a
//! permanent one waits here while a temporary one has its name. It must not know how they are declared.

use super::{Session, Step};
use crate::catalog::namespace::Address;
use crate::catalog::{Table, View};
use crate::problem::{Result, SqlProblem};
use crate::syntax::Path;
use crate::syntax::statement::{Creation, Removal, Work};
use crate::syntax::table::TableDeclaration;

/// A table or a view.
#[derive(Clone, Debug)]
pub(super) enum Relation {
    Table(Box<(Table, TableDeclaration)>),
    View(Box<View>),
}

impl Session {
    /// What a path means here. It need not exist.
    pub(super) fn address(&self, path: &Path) -> Result<Address> {
        self.catalog.namespace.address(path, &self.catalog.namespace.current)
    }

    /// The problem of a path that is not that of a `what`.
    pub(super) fn missing(&self, what: &str, path: &Path) -> SqlProblem {
        self.catalog.namespace.missing(what, path, &self.catalog.namespace.current, &[])
    }

    /// The table of a path, and how it was written. `what` says what else would have been right.
    pub(super) fn declared(&self, what: &str, path: &Path) -> Result<(&Table, &TableDeclaration)> {
        let key = self.address(path)?.key();
        self.catalog.tables.get(&key).zip(self.declarations.get(&key)).ok_or_else(|| self.missing(what, path))
    }

    /// Gives the tables of inserts their keys as names, so that two names of one table are equal.
    pub(super) fn with_keys(&self, mut work: Work) -> Work {
        let Work::Inserts(inserts) = &mut work else { return work };
        for insert in inserts {
            // One that is not there is reported with the problems of the other inserts.
            if let Ok((table, _)) = self.declared("table", &insert.path) {
                insert.table.text.clone_from(&table.name);
            }
        }
        work
    }

    pub(super) fn has_permanent(&self, key: &str) -> bool {
        self.temporary.get(key).map_or(self.catalog.namespace.addresses.contains_key(key), Option::is_some)
    }

    /// Where `CREATE` puts a table or a view; `None` if one is there, and may be.
    pub(super) fn free_address(&self, creation: &Creation) -> Result<Option<Address>> {
        let (Creation { path, is_temporary, may_exist }, namespace) = (creation, &self.catalog.namespace);
        // As in Flink, a temporary name needs no database.
        if !is_temporary {
            namespace.existing_database(&path.within, &namespace.current)?;
        }
        let address = self.address(path)?;
        let key = address.key();
        let is_taken =
            if *is_temporary { self.temporary.contains_key(&key) } else { self.has_permanent(&key) };
        if is_taken && !may_exist {
            let reason = format!("'{key}' exists already: DROP it first, or write IF NOT EXISTS");
            return Err(SqlProblem::new(path.name.position, reason));
        }
        Ok((!is_taken).then_some(address))
    }

    /// Warns of `TEMPORARY ... IF NOT EXISTS` over a permanent name: it reads as if that were kept.
    pub(super) fn hiding_warning(&self, creation: &Creation, key: &str) -> Option<SqlProblem> {
        (creation.is_temporary && creation.may_exist && self.has_permanent(key)).then(|| {
            let reason = format!("this hides the permanent '{key}'; to keep that, leave TEMPORARY out");
            SqlProblem::new(creation.path.name.position, reason)
        })
    }

    /// Stores a new table or view at a free address.
    pub(super) fn store(&mut self, address: Address, relation: Relation, is_temporary: bool) {
        let key = address.key();
        if is_temporary {
            self.keep_columns_for_views(&key);
            let hidden = self.take_visible(&key);
            self.temporary.insert(key.clone(), hidden);
        } else if let Some(hidden) = self.temporary.get_mut(&key) {
            *hidden = Some(relation);
            return;
        }
        self.set_visible(address, relation);
    }

    pub(super) fn set_visible(&mut self, address: Address, relation: Relation) {
        let key = address.key();
        match relation {
            Relation::Table(both) => {
                self.catalog.tables.insert(key.clone(), both.0);
                self.declarations.insert(key.clone(), both.1);
            }
            Relation::View(view) => _ = self.catalog.views.insert(key.clone(), *view),
        }
        self.catalog.namespace.addresses.insert(key, address);
    }

    pub(super) fn take_visible(&mut self, key: &str) -> Option<Relation> {
        let table = self.catalog.tables.remove(key).zip(self.declarations.remove(key));
        let view = self.catalog.views.remove(key).map(|view| Relation::View(Box::new(view)));
        table.map(|both| Relation::Table(Box::new(both))).or(view)
    }

    /// Removes what can be seen under a key, and shows what that has hidden.
    pub(super) fn forget(&mut self, key: &str) {
        let hidden = self.temporary.remove(key).flatten();
        if hidden.is_some() {
            self.keep_columns_for_views(key);
        }
        self.take_visible(key);
        self.catalog.namespace.unreadable.remove(key);
        if let Some((address, hidden)) = self.catalog.namespace.addresses.remove(key).zip(hidden) {
            self.set_visible(address, hidden);
            // The zone may have changed while it was hidden.
            self.zone_of_tables.clear();
        }
    }

    /// Removes the permanent table or view with a key, whether or not it can be seen.
    pub(super) fn forget_permanent(&mut self, key: &str) {
        match self.temporary.get_mut(key) {
            Some(hidden) => *hidden = None,
            None => self.forget(key),
        }
    }

    /// The names of the columns of the table or view that can be seen under a key.
    pub(super) fn column_names(&self, key: &str) -> Vec<String> {
        let catalog = &self.catalog;
        let of_table =
            catalog.tables.get(key).into_iter().flat_map(|table| &table.columns).map(|of| &of.column);
        let of_view = catalog.views.get(key).into_iter().flat_map(|view| &view.columns);
        of_table.chain(of_view).map(|column| column.name.clone()).collect()
    }

    /// Lets the views that may read a table or a view go on seeing the columns that it has now.
    pub(super) fn keep_columns_for_views(&mut self, key: &str) {
        let (names, catalog) = (self.column_names(key), &mut self.catalog);
        let Some(address) = catalog.namespace.addresses.get(key).filter(|_| !names.is_empty()) else {
            return;
        };
        let hidden = self.temporary.values_mut().filter_map(|hidden| match hidden {
            Some(Relation::View(view)) => Some(&mut **view),
            _ => None,
        });
        for view in catalog.views.values_mut().chain(hidden).filter(|view| !view.is_in_cluster) {
            if view.words().any(|word| word == address.name) {
                view.seen.entry(key.to_owned()).or_insert_with(|| names.clone());
            }
        }
    }

    /// The key of the `table` or `view` that a path names.
    pub(super) fn key_of(&self, what: &str, path: &Path) -> Result<String> {
        let key = self.address(path)?.key();
        let is_there = match what {
            "table" => self.catalog.tables.contains_key(&key),
            _ => self.catalog.views.contains_key(&key),
        };
        if is_there { Ok(key) } else { Err(self.missing(what, path)) }
    }

    /// `DROP`. Where only one has the name, `TEMPORARY` need not be right.
    pub(super) fn remove(&mut self, removal: &Removal) -> Result<Step> {
        let Removal { what, path, is_temporary, may_be_missing } = removal;
        if let Some(key) = self.remove_unreadable(removal) {
            return Ok(Step::done(format!("{what} '{key}' is dropped")));
        }
        let key = self.address(path)?.key();
        let is_there = match is_temporary {
            true => self.temporary.contains_key(&key),
            false => self.catalog.namespace.addresses.contains_key(&key),
        };
        if *may_be_missing && !is_there {
            return Ok(Step::done(format!("there was no '{key}'")));
        }
        if !is_temporary && self.temporary.get(&key).is_some_and(Option::is_some) {
            let reason =
                format!("a temporary '{key}' hides the other one: drop it first, with DROP TEMPORARY");
            return Err(SqlProblem::new(path.name.position, reason));
        }
        self.key_of(what, path)?;
        self.forget(&key);
        Ok(Step::done(format!("{what} '{key}' is dropped")))
    }
}
