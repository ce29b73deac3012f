//! Converts the state that earlier releases stored. *Pure*.

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use weir_connector_api::{Result, SinkContext};
use weir_core::KeyGroup;

use crate::piece::{Buffer, unreadable};
use crate::settings::SinkSettings;

/// The buffer with which a writer begins. Weir 0.2 saved the documents whose retraction it had not sent, as
/// `first-halves`. Those of the subtask's keys become deletes. A second half that was in flight comes first,
/// and takes the place of its delete. A job with another `index` deletes nothing in the former.
pub fn unsent_deletes(context: &SinkContext, settings: &SinkSettings) -> Result<Buffer> {
    let tables = context.restored.iter().flat_map(|state| &state.tables);
    let mut buffer = Buffer::default();
    for rows in tables.filter(|table| table.name == "first-halves").flat_map(|table| &table.batches) {
        let texts = ["id", "index", "pattern"].map(|name| rows.column_by_name(name)?.as_string_opt::<i32>());
        let hashes = rows.column_by_name("key_hash").and_then(|of| of.as_primitive_opt::<Int64Type>());
        let ([Some(ids), Some(indexes), Some(patterns)], Some(hashes)) = (texts, hashes) else {
            return Err(unreadable());
        };
        for (row, hash) in hashes.values().iter().map(|hash| hash.cast_unsigned()).enumerate() {
            let saved = (patterns.value(row) == settings.index).then(|| indexes.value(row));
            if let Some(index) = saved.or(settings.fixed_index())
                && context.key_groups.contains(KeyGroup::of(hash, context.key_group_count))
            {
                buffer.set(ids.value(row).as_bytes(), index, &[]);
            }
        }
    }
    Ok(buffer)
}
