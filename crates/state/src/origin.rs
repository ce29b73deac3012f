//! Where rows of a keyed table were at the barrier (pure). [`crate::KeyedState`] writes it into the schema of
//! their batch, and restores faster with it.
//!
//! Part of the format of checkpoints, but only a hint: rows without it restore too. So whoever puts batches
//! of different origins together must drop it, as the worker does when it encodes a table.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::Schema;

use crate::Result;

/// The key in the metadata of a schema. Its value is `memory`, `cold`, or `run NUMBER ROW_COUNT`.
const KEY: &str = "origin";

/// Where some rows were.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// In memory. Each is the newest row of its key, and no key has two of them.
    Memory,
    /// On disk, in a block of cold keys. What holds for rows in memory holds for them and these together.
    Cold,
    /// On disk, sorted by the hashes of their keys.
    Run(RunOrigin),
}

/// The run that some rows were in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RunOrigin {
    /// Of two runs that have a key, the one with the greater number has the newer row.
    pub(crate) number: u64,
    /// Rows of the whole run.
    pub(crate) row_count: usize,
}

impl Origin {
    /// The origin of the rows of this schema, if it has one that this version knows.
    pub(crate) fn of(schema: &Schema) -> Option<Origin> {
        match schema.metadata().get(KEY)?.split(' ').collect::<Vec<_>>()[..] {
            ["memory"] => Some(Origin::Memory),
            ["cold"] => Some(Origin::Cold),
            ["run", number, rows] => {
                Some(Origin::Run(RunOrigin { number: number.parse().ok()?, row_count: rows.parse().ok()? }))
            }
            _ => None,
        }
    }

    /// The rows with this origin.
    pub(crate) fn mark(self, rows: RecordBatch) -> Result<RecordBatch> {
        let value = match self {
            Origin::Memory => "memory".to_owned(),
            Origin::Cold => "cold".to_owned(),
            Origin::Run(RunOrigin { number, row_count }) => format!("run {number} {row_count}"),
        };
        let (fields, metadata) = (rows.schema_ref().fields().clone(), [(KEY.to_owned(), value)].into());
        Ok(rows.with_schema(Arc::new(Schema::new_with_metadata(fields, metadata)))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_read_as_checkpoints_have_them() {
        let read = |value: &str| {
            Origin::of(&Schema::empty().with_metadata([("origin".to_owned(), value.to_owned())].into()))
        };
        assert_eq!(read("memory"), Some(Origin::Memory));
        assert_eq!(read("run 7 1200"), Some(Origin::Run(RunOrigin { number: 7, row_count: 1200 })));
        assert_eq!([read("run 7"), read("run 7 1200 more"), Origin::of(&Schema::empty())], [None; 3]);
    }
}
