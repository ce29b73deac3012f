//! What a connector says of its SQL tables where a list of options is not enough. Every method has a default,
//! which suits a connector whose options are its settings.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::Value;

use crate::{Column, Draft, MetadataColumn, Result, SqlProblem, SqlTable, SqlType};

/// How reading a table behaves.
#[derive(Clone, Copy, Default, Debug)]
pub struct Scan {
    /// Whether it comes to an end.
    pub is_bounded: bool,
    /// Whether it updates its rows.
    pub has_changes: bool,
    /// Whether a watermark follows each row, unless the script says otherwise.
    pub has_watermark_per_row: bool,
}

/// The changes that a table accepts.
#[derive(Clone, Debug)]
pub enum Accepts {
    /// All, as they come.
    AnyChanges,
    /// Only new rows. The text ends the refusal of a query that updates its rows.
    NewRows(&'static str),
    /// New rows, or the final rows of a query that ends.
    FinalRows,
    /// One row for each primary key.
    Upserts,
    /// The same, ordered by the sink by their event times.
    UpsertsByTime {
        /// Whether, of appended rows with one key, the last to arrive must win.
        keeps_last: bool,
        /// How long that row is remembered, as a duration with its unit.
        ttl: Option<String>,
    },
}

/// The columns of a source that has its own, and its watermark, as a user would declare them.
#[derive(Clone, Debug)]
pub struct OwnTable {
    /// The columns.
    pub columns: Vec<Column>,
    /// The column of the event time.
    pub event_time: &'static str,
    /// How long the watermark waits. **Units**: seconds.
    pub delay_s: u32,
}

/// Translates the tables of a connector. Each [`Draft`] already has the settings that an option gives
/// directly. All methods are pure, but for the [files of formats](crate::Format::embed_files).
pub trait TableRules: Sync {
    /// Checks more than single options, when the table is declared.
    fn check(&self, _table: &SqlTable<'_>) -> Result<()> {
        Ok(())
    }

    /// Warnings of options whose given values have no effect, though others would.
    fn warnings(&self, _table: &SqlTable<'_>) -> Vec<SqlProblem> {
        Vec::new()
    }

    /// Whether its passwords, tokens and keys may be references such as `${env:NAME}`. It then gets those
    /// that a script writes out as references too, and they are neither stored nor shown.
    fn looks_up_secrets(&self) -> bool {
        false
    }

    /// Whether `PARTITIONED BY` has an effect on what is written.
    fn is_partitioned(&self, _table: &SqlTable<'_>) -> bool {
        false
    }

    /// Whether `PARTITIONED BY` may have a [`PartitionTransform`](crate::PartitionTransform).
    fn has_partition_transforms(&self) -> bool {
        false
    }

    /// The columns that the source decides, if it does.
    fn own_table(&self, _table: &SqlTable<'_>) -> Result<Option<OwnTable>> {
        Ok(None)
    }

    /// The type in which source and sink have a `METADATA` column.
    fn metadata_type(&self, table: &SqlTable<'_>, column: MetadataColumn<'_>) -> Result<SqlType> {
        Ok((table.metadata_of(column)?.sql_type)())
    }

    /// Whether source and sink have a column of `BYTES` as a string in Base64.
    fn is_base64(&self, _table: &SqlTable<'_>, _column: &Column) -> bool {
        false
    }

    /// How reading the table behaves. By default it never ends, and only appends.
    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        Scan::default()
    }

    /// Completes the source, which must give at least the columns that are `read`. By default it gets them as
    /// its `schema`, if it has that setting.
    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        if draft.kind.has("schema") {
            draft.set_schema(draft.table.columns_to_read(|name| read.contains(name), &[]));
        }
        Ok(())
    }

    /// The setting under which a source with these settings reads all rows as one split, in their order.
    fn as_one_split(&self, _settings: &BTreeMap<String, Value>) -> Option<(&'static str, Value)> {
        None
    }

    /// Adapts the settings of an operator to the job of a `SELECT`. That is never resumed, and must not move
    /// what other jobs resume from.
    fn for_select(&self, _settings: &mut BTreeMap<String, Value>) {}

    /// The changes that the table accepts. By default, only new rows.
    fn accepts(&self, _table: &SqlTable<'_>) -> Accepts {
        Accepts::NewRows("")
    }

    /// Whether its sink leaves alone the columns that it does not get. An `INSERT` of some columns then gives
    /// it only those, instead of nulls for the others.
    fn keeps_unwritten_columns(&self) -> bool {
        false
    }

    /// Completes the sink. `is_bounded` says whether its input ends.
    fn sink(&self, _draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        Ok(())
    }

    /// Lets a source or sink that is restored keep a default that it had `before`, in the checkpoint's job.
    fn carry_over(&self, _before: &BTreeMap<String, Value>, _settings: &mut BTreeMap<String, Value>) {}

    /// The file that a sink with these settings replaces.
    fn replaced_file<'s>(&self, _settings: &'s BTreeMap<String, Value>) -> Option<&'s str> {
        None
    }

    /// The columns that identify a stored row, if the options choose them and not the primary key. Rows
    /// replace each other by these, and are looked up by them.
    fn own_key(&self, _table: &SqlTable<'_>) -> Option<Vec<String>> {
        None
    }

    /// The columns by which alone rows can be looked up; `None` if any will do.
    fn lookup_key<'a>(&self, _table: &SqlTable<'a>) -> Result<Option<&'a [String]>> {
        Ok(None)
    }

    /// Completes the lookup table. By default it gets all columns as its `schema`.
    fn lookup(&self, draft: &mut Draft<'_>) -> Result<()> {
        draft.set_schema(draft.table.columns.iter().copied());
        Ok(())
    }
}

/// The rules that are all defaults.
#[derive(Clone, Copy, Debug)]
pub struct PlainRules;

impl TableRules for PlainRules {}
