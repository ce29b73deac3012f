//! The tables of a source: one with an exact name, or the *shards* that match a pattern. Each has its own
//! submission and position.
//!
//! Names are patterns only if no table has them when the job is submitted. The stored form tells which holds.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use weir_connector_api::{Result, Split};
use weir_core::{Settings, Value};
use weir_postgres::cdc::MetadataField;
use weir_postgres::{Table, TableName, failure};

use crate::inspect::{REBUILD, ask, changed, not_ready};
use crate::migrate;
use crate::position::{Lsn, Point, Position, Submission, damaged};
use crate::settings::{SourceSettings, Start};
use crate::stored::{count, field, items, text};

/// The version of the stored form of shards. That of a single table is 1.
const VERSION: i64 = 2;

const EXACT: &str = "
    SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname = $1::text::name AND c.relname = $2::text::name";

/// A partition is read through its parent if that matches too.
const MATCHING: &str = "
    WITH matching AS (
        SELECT c.oid, n.nspname::text, c.relname::text
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relkind IN ('r', 'p') AND n.nspname !~ '^(pg_|information_schema$)'
            AND (n.nspname = $1::text OR n.nspname ~* ('^(?:' || $1::text || ')$'))
            AND (c.relname = $2::text OR c.relname ~* ('^(?:' || $2::text || ')$')))
    SELECT nspname, relname, oid::text FROM matching own WHERE NOT EXISTS (
        SELECT FROM pg_partition_ancestors(own.oid::regclass) parent
        WHERE parent.relid <> own.oid AND parent.relid IN (SELECT oid FROM matching))
    ORDER BY 1, 2";

const DESCENDANTS: &str = "
    WITH RECURSIVE tree(oid) AS (
        SELECT inhrelid FROM pg_inherits WHERE inhparent = $1
      UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid)
    SELECT n.nspname::text, c.relname::text
    FROM tree JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 1, 2";

/// The name of a table that matches a pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ShardName {
    pub schema: String,
    pub table: String,
}

/// A table as a checkpoint has it.
#[derive(Clone, Debug)]
pub struct SavedTable {
    /// `None` for the table that the settings name exactly.
    pub name: Option<ShardName>,
    pub submission: Submission,
    /// `None` before the first row of its snapshot.
    pub position: Option<Position>,
}

/// The shards that a round of a rebuild reads, each with its end.
#[derive(Clone, Default, Debug)]
pub struct ShardEnds(pub BTreeMap<ShardName, Point>);

/// Whether a name has a character by which a regular expression matches other names.
pub fn may_be_pattern(name: &str) -> bool {
    name.contains(['.', '[', '|', '?', '*', '+', '\\', '(', '{'])
}

/// The tables that match the names as patterns.
///
/// **Errors**: `postgres-cdc-setup` if they are no regular expressions.
pub async fn matching(client: &Client, settings: &SourceSettings) -> Result<Vec<ShardName>> {
    Ok(matching_with_ids(client, settings).await?.into_iter().map(|(name, _)| name).collect())
}

/// Checks that none of the partitions that a shard has `lost` is a shard of its own since.
///
/// **Errors**: `postgres-cdc-changed`, whatever the settings ignore or trust.
pub async fn check_detached(client: &Client, settings: &SourceSettings, lost: &[&String]) -> Result<()> {
    if settings.pattern.is_none() || lost.is_empty() {
        return Ok(());
    }
    let matching = matching_with_ids(client, settings).await?;
    let Some((name, _)) = matching.iter().find(|(_, id)| lost.contains(&id)) else { return Ok(()) };
    let name = name.in_catalog();
    Err(changed(settings, format!("has lost the partition {name}, which would be read as a new table")))
}

/// Checks that each table that inherits from this one is a shard. A query of the parent has their rows, but
/// the log has those under their own names, and the parent's key does not cover them.
///
/// **Errors**: `postgres-cdc-setup`, with the pattern that reads them.
pub async fn check_children(client: &Client, settings: &SourceSettings, table: &Table) -> Result<()> {
    if table.kind == 'p' {
        return Ok(());
    }
    let rows = ask(client, DESCENDANTS, &[&table.oid]).await?;
    let mut unread =
        Vec::from_iter(rows.iter().map(|row| ShardName { schema: row.get(0), table: row.get(1) }));
    if settings.pattern.is_some() && !unread.is_empty() {
        let shards = BTreeSet::from_iter(matching(client, settings).await?);
        unread.retain(|child| !shards.contains(child));
    }
    let Some(first) = unread.first() else { return Ok(()) };
    let named = settings.pattern.as_ref().unwrap_or(&settings.table);
    let is_pattern = settings.pattern.is_some();
    let own_schema = named.schema.as_deref().unwrap_or_default();
    let schemas = widened(own_schema, is_pattern, unread.iter().map(|child| &child.schema));
    let tables = widened(&named.name, is_pattern, unread.iter().map(|child| &child.table));
    Err(not_ready(
        format!("the rows of {}, which inherits from {}, would be left out", first.in_catalog(), table.name),
        format!(
            "read them as shards, with 'schema-name' = '{schemas}' and 'table-name' = '{tables}', and if the \
             job has run, {REBUILD}"
        ),
    ))
}

/// A pattern for all that a setting selects, and for these names.
fn widened<'a>(setting: &str, is_pattern: bool, names: impl Iterator<Item = &'a String>) -> String {
    let own = if is_pattern { setting.to_owned() } else { escaped(setting) };
    let mut others = BTreeSet::from_iter(names.map(String::as_str).map(escaped));
    others.remove(&own);
    Vec::from_iter([own].into_iter().chain(others)).join("|")
}

/// The regular expression for a name.
fn escaped(name: &str) -> String {
    let mut pattern = String::new();
    for character in name.chars() {
        if r"\.[]{}()|?*+^$".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

async fn matching_with_ids(client: &Client, settings: &SourceSettings) -> Result<Vec<(ShardName, String)>> {
    let names = settings.pattern.as_ref().unwrap_or(&settings.table);
    let rows = client.query(MATCHING, &[&names.schema, &names.name]).await.map_err(|error| {
        match error.as_db_error().filter(|refusal| *refusal.code() == SqlState::INVALID_REGULAR_EXPRESSION) {
            Some(refusal) => not_ready(
                format!("{} has no table {names}", settings.server),
                format!("correct the name, or the pattern ({})", refusal.message()),
            ),
            None => failure("query PostgreSQL", error),
        }
    })?;
    Ok(rows.iter().map(|row| (ShardName { schema: row.get(0), table: row.get(1) }, row.get(2))).collect())
}

/// The tables of a new source, of which there is at least one.
///
/// **Errors**: `postgres-cdc-setup`.
pub async fn find(client: &Client, settings: &SourceSettings) -> Result<Vec<Option<ShardName>>> {
    let TableName { schema, name } = &settings.table;
    let is_plain = !may_be_pattern(name) && !schema.as_deref().is_some_and(may_be_pattern);
    if is_plain || !ask(client, EXACT, &[schema, name]).await?.is_empty() {
        return Ok(vec![None]);
    }
    let mut found = Vec::from_iter(settings.shard_ends.0.keys().cloned());
    if found.is_empty() {
        found = matching(client, settings).await?;
    }
    if found.is_empty() {
        let problem = format!("{} has no table that matches {}", settings.server, settings.table);
        return Err(not_ready(problem, "create the first one, or correct the pattern"));
    }
    check_key(settings, &found)?;
    Ok(found.into_iter().map(Some).collect())
}

/// Checks that the key of the changes tells the rows of these tables apart.
///
/// **Errors**: `postgres-cdc-setup`.
pub fn check_key<'a>(
    settings: &SourceSettings,
    names: impl IntoIterator<Item = &'a ShardName>,
) -> Result<()> {
    if settings.key.is_empty() || settings.has_unique_keys || settings.start == Start::Snapshot {
        return Ok(());
    }
    let is_in_key = |part| settings.has_key_by_table && settings.metadata.contains(part);
    let mut seen = BTreeMap::new();
    for name in names {
        let schema = is_in_key(MetadataField::Schema).then_some(&name.schema);
        let table = is_in_key(MetadataField::Table).then_some(&name.table);
        let Some(other) = seen.insert((schema, table), name) else { continue };
        let (key, one, another) = (settings.key.join(", "), other.in_catalog(), name.in_catalog());
        return Err(not_ready(
            format!("the key ({key}) may repeat in {one} and {another}"),
            "leave out the PRIMARY KEY, or set 'unique-keys' = 'true' if no value is ever in two tables",
        ));
    }
    Ok(())
}

/// The tables in the split with the rows, of which there is at least one.
///
/// **Errors**: it is of another version, or damaged.
pub fn of_split(rows: &Split) -> Result<Vec<SavedTable>> {
    let mut tables = of_stored(&rows.description, rows.position.as_ref())?;
    for table in tables.iter_mut().filter(|table| table.position.is_none()) {
        table.position.clone_from(&table.submission.start);
    }
    Ok(tables)
}

/// The same from the description and the position of that split.
pub fn of_stored(description: &Value, position: Option<&Value>) -> Result<Vec<SavedTable>> {
    if field(description, "version") != Some(&Value::Integer(VERSION)) {
        return Ok(vec![saved_table(None, description, position)?]);
    }
    let table = |stored: &Value| {
        let name = ShardName::of_value(stored)?;
        saved_table(Some(name), field(stored, "submission")?, field(stored, "position")).ok()
    };
    let tables = field(position.unwrap_or(description), "shards").and_then(|all| items(all, table));
    tables.filter(|tables| !tables.is_empty()).ok_or_else(damaged)
}

fn saved_table(name: Option<ShardName>, submission: &Value, position: Option<&Value>) -> Result<SavedTable> {
    let submission = Submission::of_value(&migrate::submission(submission.clone()))?;
    let position = position.map(|stored| migrate::position(stored.clone(), &submission.identity));
    Ok(SavedTable { name, submission, position: position.as_ref().map(Position::of_value).transpose()? })
}

/// The description of the split with these tables.
pub fn description(tables: &[SavedTable]) -> Value {
    match tables {
        [SavedTable { name: None, submission, .. }] => submission.to_value(),
        shards => to_value(shards, |_| None),
    }
}

/// Its position. That of shards has their submissions too, since the description lacks later ones.
pub fn position(tables: &[SavedTable]) -> Option<Value> {
    match tables {
        [SavedTable { name: None, position, .. }] => position.as_ref().map(Position::to_value),
        shards => Some(to_value(shards, |shard| shard.position.as_ref())),
    }
}

fn to_value(shards: &[SavedTable], position: fn(&SavedTable) -> Option<&Position>) -> Value {
    let stored = |shard: &SavedTable| {
        let ShardName { schema, table } = shard.name.as_ref()?;
        Some(Value::from([
            ("schema", schema.as_str().into()),
            ("table", table.as_str().into()),
            ("submission", shard.submission.to_value()),
            ("position", position(shard).map_or(Value::Null, Position::to_value)),
        ]))
    };
    let shards = Value::List(shards.iter().filter_map(stored).collect());
    Value::from([("version", VERSION.into()), ("shards", shards)])
}

/// The position that is furthest back. A table without one needs no earlier log: the snapshots of a source
/// are read one after the other.
pub fn least(tables: &[SavedTable]) -> Option<&Position> {
    let positions = tables.iter().filter_map(|table| table.position.as_ref());
    positions.min_by_key(|position| (position.timeline.map(|timeline| timeline.id), position.lsn))
}

impl ShardName {
    /// The name for queries and messages.
    pub fn in_catalog(&self) -> TableName {
        TableName { schema: Some(self.schema.clone()), name: self.table.clone() }
    }

    fn of_value(value: &Value) -> Option<ShardName> {
        Some(ShardName { schema: text(field(value, "schema")?)?, table: text(field(value, "table")?)? })
    }
}

impl ShardEnds {
    /// The setting that the rebuild adds.
    pub const SETTING: &str = "rebuild.shards";

    /// The value of that setting.
    pub fn to_value(&self) -> Value {
        let stored = |(name, end): (&ShardName, &Point)| {
            Value::from([
                ("schema", name.schema.as_str().into()),
                ("table", name.table.as_str().into()),
                ("lsn", Value::Text(end.lsn.to_string())),
                ("change_count", Value::Integer(end.change_count as i64)),
            ])
        };
        Value::List(self.0.iter().map(stored).collect())
    }

    /// Reads the setting; none if it is not given.
    pub fn read(settings: &Settings<'_>) -> ShardEnds {
        let Some(given) = settings.internal(ShardEnds::SETTING) else { return ShardEnds::default() };
        let entry = |stored: &Value| {
            let lsn = Lsn::parse(field(stored, "lsn")?.as_text()?)?;
            let change_count = count(field(stored, "change_count")?)?;
            Some((ShardName::of_value(stored)?, Point { lsn, change_count }))
        };
        let ends = items(given, entry);
        if ends.is_none() {
            settings.problem(ShardEnds::SETTING, "is not one that a rebuild has written");
        }
        ShardEnds(ends.into_iter().flatten().collect())
    }

    /// The end of a shard that the round names.
    pub fn of(&self, name: Option<&ShardName>) -> Option<Point> {
        self.0.get(name?).copied()
    }

    /// Whether all its shards are there and at their ends, and all other tables at `end`.
    pub fn are_reached(&self, tables: &[SavedTable], end: Point) -> bool {
        let own_end = |table: &SavedTable| self.of(table.name.as_ref());
        let has_ended = |table: &SavedTable| {
            table.position.as_ref().is_some_and(|at| at.has_reached(own_end(table).unwrap_or(end)))
        };
        tables.iter().all(has_ended) && tables.iter().filter_map(own_end).count() == self.0.len()
    }
}
