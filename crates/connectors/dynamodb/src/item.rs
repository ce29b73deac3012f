//! Prints rows as keys and items, and refuses those that DynamoDB would (pure). Once a checkpoint has an
//! item, it can no longer become a dead letter.

use arrow_array::RecordBatch;
use weir_connector_api::Result;
use weir_core::batch::CHANGE_COLUMN;

use crate::publish::VERSION_BYTES_MAX;
use crate::sink::SinkSettings;
use crate::table::Table;
use crate::value::Column;

const ITEM_BYTES_MAX: usize = 400 * 1024;

/// Prints the rows of a batch.
pub struct Items<'a> {
    attributes: Vec<Attribute<'a>>,
    settings: &'a SinkSettings,
}

struct Attribute<'a> {
    name: &'a str,
    column: Column<'a>,
    is_key: bool,
    /// Also for the keys of indexes.
    key_bytes_max: Option<usize>,
}

impl<'a> Items<'a> {
    pub fn new(rows: &'a RecordBatch, table: &Table, settings: &'a SinkSettings) -> Result<Self> {
        let named = rows.schema_ref().fields().iter().map(|field| field.name()).zip(rows.columns());
        let attributes = named.filter(|(name, _)| *name != CHANGE_COLUMN).map(|(name, array)| {
            let (is_key, key_bytes_max) = (settings.key.contains(name), table.key_bytes_max(name));
            Ok(Attribute { name, column: Column::new(array, name, settings)?, is_key, key_bytes_max })
        });
        Ok(Items { attributes: attributes.collect::<Result<_>>()?, settings })
    }

    /// Replaces `out` by the key of a row.
    pub fn key(&self, row: usize, out: &mut String) -> Result<(), String> {
        self.print(|one| one.is_key, row, out)
    }

    /// Replaces `out` by the item of a row.
    pub fn item(&self, row: usize, out: &mut String) -> Result<(), String> {
        self.print(|_| true, row, out)
    }

    fn print(&self, takes: fn(&&Attribute<'_>) -> bool, row: usize, out: &mut String) -> Result<(), String> {
        out.replace_range(.., "{");
        let mut total = if self.settings.writes_ahead { VERSION_BYTES_MAX } else { 0 };
        for Attribute { name, column, is_key, key_bytes_max } in self.attributes.iter().filter(takes) {
            match column.is_null(row) {
                true if *is_key => return Err(format!("the key '{name}' is null")),
                true if self.settings.ignores_nulls || key_bytes_max.is_some() => continue,
                _ => {}
            }
            let size = column.print_named(name, row, out).map_err(|unfit| format!("'{name}' {unfit}"))?;
            if let Some(max) = key_bytes_max.filter(|max| !(1..=*max).contains(&size)) {
                let of = if *is_key { "the table" } else { "an index" };
                return Err(format!(
                    "'{name}' has {size} bytes, and as a key of {of} it must have 1 to {max}"
                ));
            }
            total += name.len() + size;
        }
        out.push('}');
        match total > ITEM_BYTES_MAX {
            true => Err(format!("the item has {total} bytes, and DynamoDB takes {ITEM_BYTES_MAX}")),
            false => Ok(()),
        }
    }
}
