//! Turns new files into upserts: finds the rows that they replace, and deletes those by deletion vectors.
//! Every call blocks.

use delta_kernel::actions::deletion_vector_writer::{KernelDeletionVector, StreamingDeletionVectorWriter};
use roaring::RoaringTreemap;
use serde_json::Value as Json;
use uuid::Uuid;
use weir_connector_api::{CommitContext, Result};
use weir_file_store::key_index::{ChangedKeys, FileKeys, KeyIndex};

use crate::action::{DataFile, DeletionVector, Effect};
use crate::columns;
use crate::commit::Flush;
use crate::data_file::{BATCH_ROWS, FileReader, deleted_rows};
use crate::version::{Version, of_kernel};

fn keys_of(version: &Version, file: &DataFile, index: &mut KeyIndex) -> Result<FileKeys> {
    if let Some(keys) = index.get(&file.path) {
        return Ok(keys);
    }
    let mut hasher = index.hasher()?;
    let mut reader = FileReader::open(&version.store, file, index.key(), (0, BATCH_ROWS))?;
    while let Some((_, rows)) = reader.next_rows()? {
        hasher.add(&rows)?;
    }
    let too_long = || version.store.refused(format!("has too many rows in '{}' for upserts", file.path));
    let keys = hasher.finish().ok_or_else(too_long)?;
    index.insert(&file.path, &keys);
    Ok(keys)
}

/// What upserts do to the files of a version.
pub struct Upserted {
    /// The files that have a row of a changed key.
    pub removed: Vec<DataFile>,
    /// The new files, and those that were removed, as far as they have rows left.
    pub added: Vec<DataFile>,
}

impl Upserted {
    pub fn actions(&self, now_ms: i64) -> impl Iterator<Item = Json> {
        let removals = self.removed.iter().map(move |file| file.remove(Effect::ChangesRows, now_ms));
        removals.chain(self.added.iter().map(|file| file.add(Effect::ChangesRows)))
    }
}

/// Applies flushes, oldest first, to a version.
pub fn resolve(
    version: &Version,
    (key, flushes): (&[String], &[&Flush]),
    index: &mut KeyIndex,
    context: &CommitContext,
) -> Result<Upserted> {
    version.check_upserts()?;
    let (table, old) = (version.schema()?, version.files()?);
    let column = |name: &String| {
        let missing = || version.store.refused(format!("no longer has the column '{name}' of the key"));
        columns::position(table.fields(), name).ok_or_else(missing)
    };
    let key = table.project(&key.iter().map(column).collect::<Result<Vec<_>>>()?)?;
    let paths = old.iter().chain(flushes.iter().flat_map(|flush| flush.all_files()));
    index.keep((version.metadata().id().to_owned(), key), &paths.map(|file| file.path.as_str()).collect());

    let mut changed = ChangedKeys::new(&context.memory);
    let (mut added, mut removed) = (Vec::new(), Vec::new());
    for flush in flushes.iter().rev() {
        for file in flush.all_files() {
            context.control.advance()?;
            let keys = keys_of(version, file, index)?;
            if flush.removed_keys.as_ref().is_none_or(|keys| keys.path != file.path) {
                added.push((file, keys.row_count(), changed.rows_in(&keys)));
            }
            changed.add(&keys);
        }
        changed.end_flush();
    }
    added.reverse();
    for file in &old {
        context.control.advance()?;
        let keys = keys_of(version, file, index)?;
        let replaced = changed.rows_in(&keys);
        if replaced.is_empty() {
            continue;
        }
        let deleted = deleted_rows(&version.store, file)?;
        if !replaced.is_subset(&deleted) {
            removed.push(file.clone());
            added.push((file, keys.row_count(), deleted | replaced));
        }
    }
    Ok(Upserted { removed, added: with_vectors(version, added)? })
}

/// Stores the deleted rows of files, which come with their row counts. Returns those that have rows left.
fn with_vectors(version: &Version, files: Vec<(&DataFile, u64, RoaringTreemap)>) -> Result<Vec<DataFile>> {
    let (mark, id, mut bytes, mut left) = (version.mark(), Uuid::new_v4(), Vec::new(), Vec::new());
    let mut writer = StreamingDeletionVectorWriter::new(&mut bytes);
    for (file, row_count, deleted) in files.into_iter().filter(|(_, rows, deleted)| deleted.len() < *rows) {
        let mut file = file.clone();
        if !deleted.is_empty() {
            let mut vector = KernelDeletionVector::new();
            vector.add_deleted_row_indexes(deleted);
            let written =
                writer.write_deletion_vector(vector).map_err(|error| of_kernel(&version.store, error))?;
            file.deletion_vector = Some(DeletionVector {
                storage_type: "u".to_owned(),
                path_or_inline_dv: format!("{mark}{}", z85::encode(id.as_bytes())),
                offset: Some(written.offset),
                size_in_bytes: written.size_in_bytes,
                cardinality: written.cardinality,
            });
            file.stats = Some(widened(&file, row_count));
        }
        left.push(file);
    }
    if !bytes.is_empty() {
        version.store.write(&format!("{mark}/deletion_vector_{id}.bin"), bytes)?;
    }
    Ok(left)
}

/// The statistics of a file with deleted rows: they must count its rows, and say that no row may be at the
/// bounds. They are edited as text, which keeps all digits of decimals.
fn widened(file: &DataFile, row_count: u64) -> String {
    const WIDE: &str = "\"tightBounds\":false";
    let stats = file.stats.as_deref().filter(|_| file.row_count() == Some(row_count)).unwrap_or_default();
    let tightness = |stats: &str| Some(serde_json::from_str::<Json>(stats).ok()?.get("tightBounds").cloned());
    let wide = match tightness(stats) {
        Some(Some(Json::Bool(false))) => Some(stats.to_owned()),
        // The word may also be the bound of a column.
        Some(Some(_)) => (stats.rmatch_indices("true"))
            .map(|(at, word)| format!("{}false{}", &stats[..at], &stats[at + word.len()..]))
            .find(|edited| tightness(edited) == Some(Some(Json::Bool(false)))),
        Some(None) => stats.trim_end().strip_suffix('}').map(|open| format!("{open},{WIDE}}}")),
        None => None,
    };
    wide.unwrap_or_else(|| format!("{{\"numRecords\":{row_count},{WIDE}}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tight_bounds_become_wide_and_keep_their_digits() {
        let stats = r#"{"numRecords":2,"tightBounds": true,"maxValues":{"tightBounds":true,"d":0.10}}"#;
        let file = DataFile { stats: Some(stats.to_owned()), ..DataFile::default() };
        assert_eq!(widened(&file, 2), stats.replacen("true", "false", 1));
    }
}
