//! Which changes the rows of a stream may have. This is a property of every edge of a plan. It travels in the
//! metadata of the edge's schema, so that operators see what the planner derived.
//!
//! ```text
//! append   +I              every row is new; the batch has no column of changes, and costs nothing
//! upsert   +I +U -D        a row replaces the row with the same key; of a -D only the key is valid
//! full     +I -U +U -D     a row is retracted, as it was, before another one replaces it
//! ```
//! A filter that drops an update of an upsert stream must also say so downstream: otherwise the old row stays
//! in the sink for ever. So every operator that handles changes must know which of these it gets.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow_schema::{Schema, SchemaRef};

use crate::batch::is_changing;

/// Schema metadata key for the changes of a stream. Streams that only append do not have it.
pub const CHANGES_KEY: &str = "weir.changes";

/// The changes that a stream may have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Changes {
    /// New rows only.
    Append,
    /// The newest row of each key counts.
    Upsert {
        /// The keys of its rows.
        keys: RowKeys,
        /// Whether a `+I` is always new. Otherwise its key may have been forgotten, and it replaces a row.
        inserts: Inserts,
    },
    /// Every row that is no longer valid is retracted as it was.
    Full {
        /// The keys of its rows, as far as they are known.
        keys: RowKeys,
    },
}

/// What a `+I` of an upsert stream means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inserts {
    /// There is no row with this key.
    New,
    /// There may be a row with this key.
    MayReplace,
}

/// Sets of columns. Each set is a key of the rows that are valid at one time. The columns of a key never
/// change for a row: with another value it is another row.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RowKeys(pub Vec<Vec<String>>);

impl RowKeys {
    /// One key.
    pub fn one(columns: &[String]) -> Self {
        RowKeys(vec![columns.to_vec()])
    }

    /// The first key, if one is known.
    pub fn first(&self) -> Option<&[String]> {
        self.0.first().map(Vec::as_slice)
    }

    /// All columns that never change for a row.
    pub fn fixed_columns(&self) -> BTreeSet<&str> {
        self.0.iter().flatten().map(String::as_str).collect()
    }

    /// Whether these columns contain a key: no two rows that are valid at one time have the same values in
    /// them.
    pub fn is_unique_by(&self, columns: &[String]) -> bool {
        self.0.iter().any(|key| key.iter().all(|column| columns.contains(column)))
    }

    /// The keys after columns were renamed. Keys that lose a column are dropped.
    pub fn renamed(&self, name: impl Fn(&str) -> Option<String>) -> Self {
        let renamed = |key: &Vec<String>| key.iter().map(|column| name(column)).collect::<Option<Vec<_>>>();
        RowKeys(self.0.iter().filter_map(renamed).collect())
    }
}

impl Changes {
    /// The changes that a schema names. A changing stream whose schema names none retracts rows as they were.
    pub fn of(schema: &Schema) -> Changes {
        if !is_changing(schema) {
            return Changes::Append;
        }
        let text = schema.metadata().get(CHANGES_KEY).map_or("", String::as_str);
        // A blank and nothing after it is the key without columns: the stream has at most one row.
        let (word, keys) =
            text.split_once(' ').map_or((text, RowKeys::default()), |(word, keys)| (word, read_keys(keys)));
        match word {
            "upsert" => Changes::Upsert { keys, inserts: Inserts::New },
            "upsert-forgetful" => Changes::Upsert { keys, inserts: Inserts::MayReplace },
            _ => Changes::Full { keys },
        }
    }

    /// The schema with these changes in its metadata. Its change column must fit them.
    pub fn annotate(&self, schema: &Schema) -> SchemaRef {
        let (word, keys) = match self {
            Changes::Append => ("", None),
            Changes::Upsert { keys, inserts: Inserts::New } => ("upsert", Some(keys)),
            Changes::Upsert { keys, inserts: Inserts::MayReplace } => ("upsert-forgetful", Some(keys)),
            Changes::Full { keys } => ("full", Some(keys)),
        };
        let mut metadata = schema.metadata().clone();
        metadata.remove(CHANGES_KEY);
        if let Some(keys) = keys {
            let text =
                if keys.0.is_empty() { word.to_owned() } else { format!("{word} {}", write_keys(keys)) };
            metadata.insert(CHANGES_KEY.to_owned(), text);
        }
        SchemaRef::new(Schema::new_with_metadata(schema.fields().clone(), metadata))
    }

    /// The keys of the rows. Nothing is known of streams that only append.
    pub fn keys(&self) -> Option<&RowKeys> {
        match self {
            Changes::Append => None,
            Changes::Upsert { keys, .. } | Changes::Full { keys } => Some(keys),
        }
    }
}

/// The changes that a sink takes. The planner adds operators before the sink where it would get others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SinkInput {
    /// New rows only; a stream that updates its rows is refused.
    #[default]
    NewRows,
    /// Any changes: the sink only shows or counts rows.
    AnyChanges,
    /// New rows, and changes that retract every row as it was.
    FullChanges,
    /// The last row of each key, as new rows at the end of the input, sorted by key.
    LastRows(Vec<String>),
    /// Changes as they come, spread by these columns, which say where a row is written. An operator before
    /// the sink keeps the newest row of each, for an outside system that may lose them.
    NewestRows {
        /// The columns.
        place: Vec<String>,
        /// The outside system forgets rows that are older than this, in event time, and so does the operator.
        state_ttl: Option<Duration>,
    },
}

/// Writes keys as `a, b; a, c`. Commas, semicolons and backslashes in names get a backslash.
fn write_keys(keys: &RowKeys) -> String {
    let name = |column: &String| column.replace('\\', "\\\\").replace(',', "\\,").replace(';', "\\;");
    let key = |key: &Vec<String>| key.iter().map(name).collect::<Vec<_>>().join(", ");
    keys.0.iter().map(key).collect::<Vec<_>>().join("; ")
}

fn read_keys(text: &str) -> RowKeys {
    let mut keys = RowKeys::default();
    let (mut key, mut name) = (Vec::new(), String::new());
    let mut marks = text.chars();
    while let Some(mark) = marks.next() {
        match mark {
            '\\' => name.extend(marks.next()),
            ',' | ';' => {
                key.extend(Some(std::mem::take(&mut name)).filter(|name| !name.is_empty()));
                if mark == ';' {
                    keys.0.push(std::mem::take(&mut key));
                }
                marks.next(); // The blank after it.
            }
            _ => name.push(mark),
        }
    }
    key.extend(Some(name).filter(|name| !name.is_empty()));
    keys.0.push(key);
    keys
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::change_field;

    fn keys(keys: &[&[&str]]) -> RowKeys {
        RowKeys(keys.iter().map(|key| key.iter().map(ToString::to_string).collect()).collect())
    }

    proptest! {
        #[test]
        fn changes_travel_in_the_schema(
            names in prop::collection::vec(prop::collection::vec("[a,; \\\\é]{1,4}", 0..4), 0..4),
            kind in 0..3,
        ) {
            let keys = RowKeys(names);
            let changes = match kind {
                0 => Changes::Upsert { keys, inserts: Inserts::New },
                1 => Changes::Upsert { keys, inserts: Inserts::MayReplace },
                _ => Changes::Full { keys },
            };
            let schema = changes.annotate(&Schema::new(vec![change_field()]));
            prop_assert_eq!(Changes::of(&schema), changes);
            prop_assert_eq!(Changes::Append.annotate(&schema).metadata().len(), 0);
        }
    }

    #[test]
    fn rows_are_told_apart_by_whatever_holds_a_key() {
        let keys = keys(&[&["k", "start"], &["k", "end"]]);
        let is_key = |columns: &[&str]| {
            keys.is_unique_by(&columns.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        assert!(is_key(&["start", "k"]) && is_key(&["end", "k", "v"]));
        assert!(!is_key(&["k"]) && !is_key(&["start", "end"]));
        let renamed = keys.renamed(|name| (name != "end").then(|| name.to_uppercase()));
        assert_eq!(renamed, RowKeys(vec![vec!["K".into(), "START".into()]]));
    }
}
