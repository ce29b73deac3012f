//! Replaces partitions of a table in one commit. Every call blocks.
//!
//! The sink has one writer, which keeps its files in its state and hands all of them over when its input
//! ends. The commit removes the files that the replaced partitions have in the version that it follows, so
//! files that were merged meanwhile do not matter. Rows that were changed meanwhile do: the job has not seen
//! them, and nobody can say whether its rows stand for them. Then it replaces nothing.

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::{Field, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use weir_connector_api::{CommitContext, CommitControl, OperatorError, Result};
use weir_connector_spec::time_zone::TimeZone;
use weir_file_store::key_index::KeyIndex;

use crate::action::{Action, DataFile, Effect, PartitionValues};
use crate::columns::{self, partition_value, read_partition_value};
use crate::commit::{Flush, Output};
use crate::error::OVERWRITE_CONFLICT;
use crate::settings::OverwriteSettings;
use crate::upsert;
use crate::version::{Version, actions, commit_path};

/// What the files of an output replace. Checkpoints contain it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Overwrite {
    /// The last version whose changes may be replaced; -1 if there was no table.
    pub since: i64,
    /// The values that all rows have, by the table's names and in Weir's spelling.
    pub fixed: PartitionValues,
}

impl Overwrite {
    /// **Errors**: `delta-table` if the settings do not suit this version.
    pub fn new(version: &Version, settings: &OverwriteSettings) -> Result<Overwrite> {
        check_allowed(version)?;
        let (newest, store) = (version.number() as i64, &version.store);
        let since = settings.since.unwrap_or(newest);
        if since > newest {
            let reason = format!("has no version {since} to be unchanged since: its newest is {newest}");
            return Err(store.refused(reason));
        }
        let fixed = fixed_values(&version.schema()?, version.metadata().partition_columns(), settings);
        Ok(Overwrite { since, fixed: fixed.map_err(|reason| store.refused(reason))? })
    }

    /// Checks that a writer has stored only rows with the fixed values.
    pub fn check_rows(&self, flush: &Flush) -> Result<()> {
        let is_within = |file: &&DataFile| {
            self.fixed.iter().all(|(name, value)| file.partition_values.get(name) == Some(value))
        };
        flush.files.iter().find(|file| !is_within(file)).map_or(Ok(()), |file| {
            let (found, fixed) = (spelled(&file.partition_values), spelled(&self.fixed));
            let message =
                format!("the sink overwrites {fixed}, and has got a row of {found}: filter its input");
            Err(OperatorError::user(OVERWRITE_CONFLICT, message))
        })
    }

    /// The partitions that these files replace. One that is named in full is replaced even by no rows, and so
    /// is a table without partitions.
    pub fn partitions<'f>(
        &self,
        version: &Version,
        files: impl Iterator<Item = &'f DataFile>,
    ) -> BTreeSet<PartitionValues> {
        let is_named = self.fixed.len() == version.metadata().partition_columns().len();
        files.map(|file| file.partition_values.clone()).chain(is_named.then(|| self.fixed.clone())).collect()
    }

    /// Checks that no version up to this one has changed rows of these partitions.
    ///
    /// **Errors**: `delta-overwrite-conflict`.
    pub fn check_unchanged(
        &self,
        version: &Version,
        partitions: &BTreeSet<PartitionValues>,
        control: &CommitControl,
    ) -> Result<()> {
        let (store, mut spelling) = (&version.store, Spelling::of(version)?);
        for number in (self.since + 1) as u64..=version.number() {
            control.advance()?;
            let Some(text) = store.read(&commit_path(number))? else {
                return Err(conflict(
                    version,
                    format!("version {number} has expired, and may have changed it"),
                ));
            };
            for action in actions(store, number, &text) {
                let Action { add, remove, .. } = action?;
                let added = add.filter(|add| add.data_change).map(|add| Some(add.file.partition_values));
                let removed = remove.filter(|of| of.data_change).map(|remove| remove.partition_values);
                let changed = match added.or(removed) {
                    None => continue,
                    Some(Some(values)) if !values.is_empty() => spelling.own(&values)?,
                    // The table has no partitions, or an old writer does not say where a removed file was.
                    Some(_) => PartitionValues::new(),
                };
                if changed.is_empty() || partitions.contains(&changed) {
                    let reason = format!(
                        "version {number} has changed rows of {}, which would be lost: compute the new rows \
                         again, when nothing writes there any more",
                        spelled(&changed)
                    );
                    return Err(conflict(version, reason));
                }
            }
        }
        Ok(())
    }

    /// The actions that put an output in the place of its partitions. The version then counts as checked, so
    /// that another try need not read the log up to it again.
    pub fn actions(
        &mut self,
        version: &Version,
        output: &Output,
        index: &mut KeyIndex,
        context: &CommitContext,
    ) -> Result<Vec<Json>> {
        check_allowed(version)?;
        let mut new = Vec::from_iter(output.flushes.iter().flat_map(|flush| flush.files.iter().cloned()));
        let mut with_same_keys = Vec::new();
        if !output.key.is_empty() {
            let flushes = Vec::from_iter(&output.flushes);
            let upserted = upsert::resolve(version, (&output.key, &flushes), index, context)?;
            let paths = BTreeSet::from_iter(new.into_iter().map(|file| file.path));
            new = upserted.added.into_iter().filter(|file| paths.contains(&file.path)).collect();
            with_same_keys = upserted.removed;
        }
        let (partitions, mut spelling) = (self.partitions(version, new.iter()), Spelling::of(version)?);
        self.check_unchanged(version, &partitions, &context.control)?;
        self.since = version.number() as i64;
        for file in with_same_keys {
            let partition = spelling.own(&file.partition_values)?;
            if !partitions.contains(&partition) {
                let reason = format!(
                    "a key of the new rows is also in {}, which is not replaced: overwrite that too, or \
                     write the rows with INSERT INTO",
                    spelled(&partition)
                );
                return Err(conflict(version, reason));
            }
        }
        let (now_ms, mut actions) = (context.clock.wall_unix_us() / 1000, Vec::new());
        for file in version.files()? {
            if partitions.contains(&spelling.own(&file.partition_values)?) {
                actions.push(file.remove(Effect::ChangesRows, now_ms));
            }
        }
        actions.extend(new.iter().map(|file| file.add(Effect::ChangesRows)));
        Ok(actions)
    }
}

fn check_allowed(version: &Version) -> Result<()> {
    match version.snapshot.table_properties().append_only {
        Some(true) => Err(version.store.refused(
            "cannot be overwritten: run ALTER TABLE ... SET TBLPROPERTIES ('delta.appendOnly' = 'false') in \
             another client",
        )),
        _ => Ok(()),
    }
}

fn conflict(version: &Version, reason: String) -> OperatorError {
    let message = format!("the Delta table '{}' was not overwritten: {reason}", version.store.name);
    OperatorError::user(OVERWRITE_CONFLICT, message)
}

/// The values of `overwrite_partition` as the log spells them.
///
/// **Errors**: the rest of a sentence about the table.
pub fn fixed_values(
    table: &Schema,
    partition_by: &[String],
    settings: &OverwriteSettings,
) -> Result<PartitionValues, String> {
    let mut fixed = PartitionValues::new();
    for (name, text) in &settings.partition {
        let column = partition_by.iter().find(|column| columns::is_same(column, name));
        let field = column.and_then(|column| columns::position(table.fields(), column));
        let Some(field) = field.map(|index| table.field(index)) else {
            return Err(format!("is not partitioned by '{name}': only whole partitions can be overwritten"));
        };
        // The text is that of a job's `TIMESTAMP`, which is written as UTC.
        let value = respelled(field, text.as_deref(), TimeZone::UTC)
            .map_err(|reason| format!("cannot have that value in its partition column '{name}': {reason}"))?;
        if fixed.insert(field.name().clone(), value).is_some() {
            return Err(format!("ignores the case of names, so '{name}' is given twice"));
        }
    }
    Ok(fixed)
}

fn respelled(column: &Field, text: Option<&str>, zone: TimeZone) -> Result<Option<String>, String> {
    partition_value(
        &read_partition_value(text, column.data_type(), zone).map_err(|error| error.to_string())?,
        0,
    )
}

/// Other writers spell the same partition in other ways, like a time without its fraction.
struct Spelling<'v> {
    version: &'v Version,
    columns: Vec<Field>,
    known: BTreeMap<PartitionValues, PartitionValues>,
}

impl Spelling<'_> {
    fn of(version: &Version) -> Result<Spelling<'_>> {
        let (table, partition_by) = (version.schema()?, version.metadata().partition_columns());
        let found = partition_by.iter().filter_map(|name| columns::position(table.fields(), name));
        let columns = found.map(|index| table.field(index).clone()).collect();
        Ok(Spelling { version, columns, known: BTreeMap::new() })
    }

    /// The values as Weir's writer would have them.
    fn own(&mut self, values: &PartitionValues) -> Result<PartitionValues> {
        if let Some(own) = self.known.get(values) {
            return Ok(own.clone());
        }
        let mut own = PartitionValues::new();
        for column in &self.columns {
            let text = values.iter().find(|(name, _)| columns::is_same(name, column.name()));
            let text = text.and_then(|(_, text)| text.as_deref()).filter(|text| !text.is_empty());
            let value = respelled(column, text, self.version.store.zone).map_err(|reason| {
                let partition = spelled(values);
                self.version.store.refused(format!("has {partition}, which Weir cannot read: {reason}"))
            })?;
            own.insert(column.name().clone(), value);
        }
        self.known.insert(values.clone(), own.clone());
        Ok(own)
    }
}

/// A partition, for messages.
fn spelled(values: &PartitionValues) -> String {
    let value = |(name, text): (&String, &Option<String>)| match text {
        Some(text) => format!("{name} = '{text}'"),
        None => format!("{name} = NULL"),
    };
    match values.is_empty() {
        true => "the table".to_owned(),
        false => format!("the partition ({})", Vec::from_iter(values.iter().map(value)).join(", ")),
    }
}
