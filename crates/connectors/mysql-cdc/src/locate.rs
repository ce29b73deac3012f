//! Relates today's catalog to a position in the log, by the statements that lie between the two.

use std::collections::BTreeMap;

use weir_connector_api::{OperatorError, Result};

use crate::definition::{Alteration, Definition};
use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, TableName, inspect_again, read_definition, read_key_names};
use crate::log::{Entry, Log, Until};
use crate::position::Position;
use crate::session::{Session, changed};
use crate::settings::SourceSettings;
use crate::statement::{alteration, new_name};

/// What is needed of the table at a position. To find it out may take a read of the rest of the log.
#[derive(Clone, Copy, PartialEq)]
pub enum Need {
    /// The names that the columns of a row have there.
    Names,
    /// Also all that can be known of [`Position::definition`].
    Definition,
}

/// Inspects the table, and sets [`Table::logged`] for the point after `done`, of which the position has the
/// columns.
pub async fn locate(
    session: &mut Session<'_>,
    position: &mut Position,
    done: &GtidSet,
    need: Need,
) -> Result<Table> {
    let name = session.name_of(position);
    if position.naming().is_none() {
        return inspect_again(session, &name, &position.renamed, &position.summed_key).await;
    }
    let declared = session.settings.field_names();
    if need == Need::Names {
        let catalog = read_definition(session, &name).await?;
        let mut names = read_key_names(session, &name, &position.summed_key).await?;
        names.extend(declared.iter().map(|own| position.name_of(own).to_owned()));
        let is_kept = |name: &String| {
            catalog.has(name) && position.definition.as_ref().is_none_or(|definition| definition.has(name))
        };
        if names.iter().all(is_kept) {
            let mut table = inspect_again(session, &name, &position.renamed, &position.summed_key).await?;
            for (logged, own) in table.logged.iter_mut().zip(&declared) {
                *logged = Some(position.name_of(own).to_owned());
            }
            return Ok(table);
        }
    }
    let (later, catalog) = look_ahead(session, &name, done).await?;
    let (logged, renamed_now) = trace(&declared, position, &later, &catalog);
    let mut table = inspect_again(session, &name, &renamed_now, &position.summed_key).await?;
    let key = table.key.iter().map(|column| name_before(&column.name, position, &later));
    table.logged = logged.into_iter().chain(key).collect();
    position.renamed = declared.into_iter().zip(&table.logged).filter_map(as_rename).collect();
    let foreseen = position.definition.clone().and_then(|known| later.iter().try_fold(known, after));
    table.is_astray = foreseen.is_some_and(|foreseen| !foreseen.names().eq(catalog.names()));
    if !table.is_astray {
        let derived =
            || later.iter().try_rfold(catalog.clone(), |newer, alteration| newer.before(alteration));
        let known = position.definition.take().or_else(derived);
        position.definition = known.map(|known| known.completed(&later, &catalog));
    }
    Ok(table)
}

fn after(definition: Definition, alteration: &Alteration) -> Option<Definition> {
    definition.after(alteration)
}

fn as_rename((own, name): (String, &Option<String>)) -> Option<(String, String)> {
    name.clone().filter(|name| *name != own).map(|name| (own, name))
}

/// The names of the declared columns at the position, and those that the same columns have today.
fn trace(
    declared: &[String],
    position: &Position,
    later: &[Alteration],
    catalog: &Definition,
) -> (Vec<Option<String>>, BTreeMap<String, String>) {
    let mut logged = Vec::new();
    let mut renamed_now = BTreeMap::new();
    for own in declared {
        let name = position.name_of(own);
        let is_there = match &position.definition {
            Some(definition) => definition.has(name),
            None => name != own || position.shapes.contains_key(own) || !catalog.has(own),
        };
        if is_there {
            let name_now = later.iter().try_fold(name, |name, alteration| alteration.name_after(name));
            renamed_now.extend(name_now.map(|name_now| (own.clone(), name_now.to_owned())));
            logged.push(Some(name.to_owned()));
        } else {
            logged.push(name_before(own, position, later));
        }
    }
    (logged, renamed_now)
}

/// What a column of the catalog is called at the position; `None` if it is added later.
fn name_before(name_now: &str, position: &Position, later: &[Alteration]) -> Option<String> {
    let name = later.iter().try_rfold(name_now, |name, alteration| alteration.name_before(name))?;
    let is_missing = position.definition.as_ref().is_some_and(|definition| !definition.has(name));
    let comes_with_copy = is_missing && later.contains(&Alteration::Replaces);
    (!comes_with_copy).then(|| name.to_owned())
}

/// What has happened to the columns after `done`, and what they are after that.
async fn look_ahead(
    session: &mut Session<'_>,
    name: &TableName,
    done: &GtidSet,
) -> Result<(Vec<Alteration>, Definition)> {
    // A migration locks the table until it is visible and executed.
    let await_migration = format!("SELECT 1 FROM {name} LIMIT 0");
    let (end, catalog) = loop {
        let catalog = read_definition(session, name).await?;
        if catalog.columns().is_empty() {
            return Ok((Vec::new(), catalog));
        }
        session.ask(&await_migration).await?;
        let end = session.executed(done.naming()).await?;
        if read_definition(session, name).await? == catalog {
            break (end, catalog);
        }
    };
    let mut later = Vec::new();
    let note = |sql: &str, database: &str, _: &Gtid| later.extend(alteration(sql, database, name));
    read_statements(session.settings, done, &end, note).await?;
    Ok((later, catalog))
}

/// The error for a table whose rows would come a second time, whatever the settings trust.
pub fn renamed_within_pattern(settings: &SourceSettings, old: &TableName, new: &TableName) -> OperatorError {
    changed(
        old,
        format!("was renamed to {new}, which the source would read as a new table; {}", settings.cure()),
    )
}

/// Checks that none of the tables that are `found` is one of the `positions` under a new name. The catalog is
/// ahead of those, so this cannot wait until the changes reach the statement.
pub async fn check_renames(
    session: &mut Session<'_>,
    positions: &[Position],
    found: &[TableName],
) -> Result<()> {
    let is_new = |name: &&TableName| !positions.iter().any(|known| name.is(&known.database, &known.table));
    let new = Vec::from_iter(found.iter().filter(is_new));
    let begun = Vec::from_iter(positions.iter().filter(|position| position.naming().is_some()));
    if new.is_empty() || begun.is_empty() {
        return Ok(());
    }
    for position in &begun {
        session.check_history(position).await?;
    }
    let done = GtidSet::common(begun.iter().map(|position| position.done.clone()));
    let end = session.executed(begun[0].done.naming()).await?;
    let mut names = Vec::from_iter(begun.iter().map(|position| session.name_of(position)));
    let follow = |sql: &str, database: &str, gtid: &Gtid| {
        for (name, _) in names.iter_mut().zip(&begun).filter(|(_, position)| !position.done.contains(gtid)) {
            if let Some(next) = new_name(sql, database, name) {
                *name = next;
            }
        }
    };
    read_statements(session.settings, &done, &end, follow).await?;
    match names.iter().zip(begun).find(|(name, _)| new.iter().any(|new| name.is(&new.database, &new.table))) {
        Some((name, position)) => {
            Err(renamed_within_pattern(session.settings, &session.name_of(position), name))
        }
        None => Ok(()),
    }
}

/// Gives the statements after `done` and up to `end` that end a transaction, each with its default database.
async fn read_statements(
    settings: &SourceSettings,
    done: &GtidSet,
    end: &GtidSet,
    mut take: impl FnMut(&str, &str, &Gtid) + Send,
) -> Result<()> {
    if done.includes(end) {
        return Ok(());
    }
    let mut log = Log::open(Session::open(settings).await?, done, Until::ItsEnd).await?;
    let mut read = done.clone();
    while !read.includes(end) {
        let entry = log.next().await?;
        if let Entry::Statement { sql, database, end: Some(gtid) } = &entry
            && end.contains(gtid)
            && !done.contains(gtid)
        {
            take(sql, database, gtid);
        }
        entry.end().into_iter().for_each(|gtid| read.add(gtid));
    }
    Ok(())
}
