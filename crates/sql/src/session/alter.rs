//! `ALTER TABLE` and `ALTER VIEW`. A table is changed as it was written, and then checked like a new one. It
//! must not know how a table is read or written.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, visit_expressions_mut};
use sqlparser::tokenizer::Token;
use weir_connector_spec::PartitionTransform;

use super::declare::once_each;
use super::relations::Relation;
use super::{Checked, Session, Step, done};
use crate::catalog::namespace::Address;
use crate::problem::{Result, SqlProblem};
use crate::query::BoundViews;
use crate::syntax::alter::{Alter, Change, ColumnPlace, Elements, TableChange};
use crate::syntax::statement::Creation;
use crate::syntax::table::{Definition, Expression, TableDeclaration};
use crate::syntax::{Name, Path};

impl Session {
    pub(super) fn alter(&mut self, alter: Alter) -> Checked<Step> {
        let (Alter { what, path, may_be_missing, change }, one) = (alter, |problem| vec![problem]);
        let address = self.address(&path).map_err(one)?;
        if may_be_missing && !self.catalog.namespace.addresses.contains_key(&address.key()) {
            return Ok(Step::done(format!("there was no '{}'", address.key())));
        }
        let key = self.key_of(what, &path).map_err(one)?;
        let (mut warnings, is_temporary) = (Vec::new(), self.temporary.contains_key(&key));
        match change {
            Change::Rename(mut new) => {
                // As in Flink, a name alone stays in the database of the old one.
                if new.within.is_empty() {
                    new.within = path.within;
                }
                self.rename(&address, new).map_err(one)?;
            }
            Change::Query(query) => {
                let view = self.view(&key, query, &[], &mut BoundViews::default()).map_err(one)?;
                let view =
                    self.admitted(&address, Relation::View(Box::new(view)), is_temporary).map_err(one)?;
                self.keep_columns_for_views(&key);
                self.set_visible(address, view);
                self.check_view_ends(&key, &path.name).map_err(one)?;
            }
            Change::Table(change) => {
                let mut declaration = self.declared(what, &path).map_err(one)?.1.clone();
                if !matches!(change, TableChange::Options(_)) {
                    self.keep_columns_for_views(&key);
                }
                let changed = apply(change, &mut declaration);
                changed.map_err(|problem| one(problem.or_at(path.name.position)))?;
                // What no longer fits was written in another statement, or even in another script.
                let (table, found) = self.checked_table(&declaration).map_err(|mut problems| {
                    let earlier = problems.iter_mut().filter(|problem| problem.position < path.name.position);
                    for problem in earlier {
                        (problem.position, problem.nearest) = (path.name.position, None);
                        problem.reason = format!("'{key}' would be wrong after this: {}", problem.reason);
                    }
                    problems
                })?;
                warnings = found;
                let table = Relation::Table(Box::new((table, declaration)));
                let table = self.admitted(&address, table, is_temporary).map_err(one)?;
                self.set_visible(address, table);
            }
        }
        Ok(done(format!("{what} '{key}' is changed"), warnings))
    }

    fn rename(&mut self, old: &Address, path: Path) -> Result<()> {
        let key = &old.key();
        let is_temporary = self.temporary.contains_key(key);
        let (name, creation) = (path.name.clone(), Creation { path, is_temporary, may_exist: true });
        let address = self.free_address(&creation)?.ok_or_else(|| {
            SqlProblem::new(name.position, format!("'{}' exists already: DROP it first", name.text))
        })?;
        let [leaves, enters] = [old, &address].map(|of| self.is_in_cluster(of.database.as_ref()));
        if !is_temporary && leaves != enters {
            let reason =
                "nothing is renamed into or out of the cluster's catalog: CREATE it there, as with LIKE";
            return Err(SqlProblem::new(name.position, reason));
        }
        self.keep_columns_for_views(key);
        let Some(mut relation) = self.take_visible(key) else { return Ok(()) };
        self.forget(key);
        match &mut relation {
            Relation::Table(both) => {
                (both.0.name, both.1.name.text) = (address.key(), address.key());
                (both.0.own_name, both.1.own_name) = (address.name.clone(), address.name.clone());
            }
            Relation::View(view) => view.name = address.key(),
        }
        self.store(address, relation, is_temporary);
        Ok(())
    }
}

fn apply(change: TableChange, table: &mut TableDeclaration) -> Result<()> {
    match change {
        TableChange::Options(options) => {
            for (key, value) in options {
                table.options.retain(|(known, _)| known.text != key.text);
                table.options.extend(value.map(|value| (key, value)));
            }
        }
        TableChange::Add(elements) => put(*elements, table, true)?,
        TableChange::Modify(elements) => put(*elements, table, false)?,
        TableChange::DropColumns(names) => {
            for name in &names {
                table.columns.remove(index_of(table, name)?);
            }
        }
        TableChange::DropKey(name) => {
            check_presence(table, ("PRIMARY KEY", !table.primary_key.is_empty()), false)?;
            let own = table.constraint.take().unwrap_or_else(|| {
                // The name that Flink gives to a key without one.
                table
                    .primary_key
                    .iter()
                    .fold("PK".to_owned(), |name, column| format!("{name}_{}", column.text))
            });
            if let Some(name) = name.filter(|name| name.text != own) {
                let reason = format!("there is no constraint '{}': the primary key is '{own}'", name.text);
                return Err(SqlProblem::new(name.position, reason));
            }
            table.primary_key.clear();
        }
        TableChange::DropWatermark => {
            check_presence(table, ("WATERMARK", table.watermark.is_some()), false)?;
            table.watermark = None;
        }
        TableChange::RenameColumn(old, new) => rename_column(table, &old, &new)?,
    }
    Ok(())
}

/// `ADD` if the elements `are_new`, and else `MODIFY`.
fn put(elements: Elements, table: &mut TableDeclaration, are_new: bool) -> Result<()> {
    let Elements { declared, places } = elements;
    once_each(declared.columns.iter().map(|column| &column.name))?;
    for (mut column, place) in declared.columns.into_iter().zip(places) {
        let mut at = table.columns.len();
        if are_new {
            check_free(table, &column.name)?;
        } else {
            at = index_of(table, &column.name)?;
            let old = table.columns.remove(at);
            column.comment = column.comment.or(old.comment);
        }
        let at = match place {
            Some(ColumnPlace::First) => 0,
            Some(ColumnPlace::After(other)) => index_of(table, &other)? + 1,
            None => at,
        };
        table.columns.insert(at, column);
    }
    if !declared.primary_key.is_empty() {
        check_presence(table, ("PRIMARY KEY", !table.primary_key.is_empty()), are_new)?;
        (table.primary_key, table.constraint) = (declared.primary_key, declared.constraint);
    }
    if declared.watermark.is_some() {
        check_presence(table, ("WATERMARK", table.watermark.is_some()), are_new)?;
        table.watermark = declared.watermark;
    }
    Ok(())
}

fn check_presence(table: &TableDeclaration, (what, is_there): (&str, bool), is_new: bool) -> Result<()> {
    let reason = match (is_there, is_new) {
        (true, true) => format!("'{}' has a {what} already: write MODIFY", table.name.text),
        (false, false) => format!("'{}' has no {what}", table.name.text),
        _ => return Ok(()),
    };
    Err(SqlProblem::new(crate::Position::default(), reason))
}

fn check_free(table: &TableDeclaration, name: &Name) -> Result<()> {
    let reason = format!("'{}' has a column '{}' already", table.name.text, name.text);
    index_of(table, name).map_or(Ok(()), |_| Err(SqlProblem::new(name.position, reason)))
}

fn index_of(table: &TableDeclaration, name: &Name) -> Result<usize> {
    let names = || table.columns.iter().map(|column| column.name.text.as_str());
    names().position(|own| own == name.text).ok_or_else(|| {
        let reason = format!("'{}' has no column '{}'", table.name.text, name.text);
        SqlProblem::new(name.position, reason).near(&name.text, names())
    })
}

/// Renames a column, also in the key, the partitions, the watermark and the computed columns.
fn rename_column(table: &mut TableDeclaration, old: &Name, new: &Name) -> Result<()> {
    index_of(table, old)?;
    check_free(table, new)?;
    for (index, item) in table.partitioned_by.clone().iter().enumerate() {
        if let Some(of) = table.transform(item).filter(|of| of.column == old.text) {
            table.partitioned_by[index].text = PartitionTransform { column: &new.text, ..of }.to_string();
        }
    }
    let (mut names, mut exprs): (Vec<&mut Name>, Vec<&mut Expression>) = (Vec::new(), Vec::new());
    for column in &mut table.columns {
        names.push(&mut column.name);
        if let Definition::Computed(expr) = &mut column.definition {
            exprs.push(expr);
        }
    }
    if let Some((name, expr)) = &mut table.watermark {
        names.push(name);
        exprs.push(expr);
    }
    names.extend(table.primary_key.iter_mut().chain(&mut table.partitioned_by));
    names.into_iter().filter(|name| name.text == old.text).for_each(|name| name.text.clone_from(&new.text));
    for Expression { expr, tokens } in exprs {
        _ = visit_expressions_mut(expr, |part| {
            let first = match part {
                Expr::Identifier(name) => Some(name),
                Expr::CompoundIdentifier(path) => path.first_mut(),
                _ => None,
            };
            if let Some(name) = first.filter(|name| name.value == old.text) {
                name.value.clone_from(&new.text);
                name.quote_style = Some('`');
                let is_old = |token: &Token| matches!(token, Token::Word(word) if word.value == old.text);
                for written in tokens.iter_mut().filter(|of| of.span == name.span && is_old(&of.token)) {
                    written.token = Token::make_word(&new.text, Some('`'));
                }
            }
            ControlFlow::<()>::Continue(())
        });
    }
    Ok(())
}
