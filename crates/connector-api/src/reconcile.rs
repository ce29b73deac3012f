//! What a sink adds so that a rebuild or a rewind can correct the rows that it has written.

use std::collections::BTreeMap;

use arrow_schema::{Field, FieldRef};
use weir_core::{Settings, Value};

use crate::rehearsal::{changed, declared};

/// The setting by which a source knows that it reads a [`KeyedTarget`]: the columns of the key. A row whose
/// other values do not fit their types exactly should come with all of them null. It then counts as changed.
pub const TARGET_KEY: &str = "rebuild.target";

/// In the metadata of the schema of such a source: its target may keep a key in another spelling, and a
/// deletion there loses more than writing the row restores. Before any deletion, its sink then gets each row
/// whose key was not read as an `UpdateBefore`. It must not write those, nor delete the rows that they find.
pub const RESPELLS_KEYS: &str = "weir.respells-keys";

/// The target of a sink that keeps one row for each key.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyedTarget {
    /// The columns of the sink's input that identify a row there.
    pub key: Vec<String>,
    /// How its present rows are read, or why they cannot be, as a clause.
    pub reading: Result<TargetReading, String>,
}

impl KeyedTarget {
    /// A target that `source` reads with the sink's own `settings`, as these columns.
    pub fn read_as_written(
        key: Vec<String>,
        source: &'static str,
        settings: &BTreeMap<String, Value>,
        columns: &[FieldRef],
    ) -> Self {
        let nullable = |field: &FieldRef| FieldRef::new(Field::clone(field).with_nullable(true));
        let schema = declared(&Vec::from_iter(columns.iter().map(nullable)));
        let names = Value::List(key.iter().cloned().map(Value::Text).collect());
        let settings = changed(settings, &[], [("schema", schema), (TARGET_KEY, names)]);
        KeyedTarget { key, reading: Ok(TargetReading { source, settings }) }
    }
}

/// The key of the sink, if a source with these settings reads a [`KeyedTarget`].
pub fn target_key(settings: &Settings<'_>) -> Option<Vec<String>> {
    settings.internal(TARGET_KEY).and_then(|_| settings.texts(TARGET_KEY))
}

/// A source that gives the rows of a [`KeyedTarget`], and ends. It may give them as upserts by the key.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetReading {
    /// Its kind.
    pub source: &'static str,
    /// Its settings. It has at least the key's columns, with the names and types of the sink's input. Without
    /// all the others, every row is written again. Settings that it does not know are left out.
    pub settings: BTreeMap<String, Value>,
}
