//! Finds the Delta or Iceberg table that a file is of. Such a directory also has files that its table has
//! replaced or never committed, so `infer.rs` must not read them all. Blocks its thread.

use std::path::Path;

use weir_s3::address::is_bucket;

use crate::input::InputStorage;

/// The formats of tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LakeFormat {
    /// Delta Lake.
    Delta,
    /// Apache Iceberg.
    Iceberg,
}

/// The table of a file below `top`, with its directory. Above `top` it looks only through what tables have
/// between their directory and their files.
pub fn table_of<'f>(file: &'f Path, top: &Path, storage: &InputStorage) -> Option<(LakeFormat, &'f Path)> {
    for directory in file.ancestors().skip(1) {
        if has_file(&directory.join("_delta_log"), ".json", storage) {
            return Some((LakeFormat::Delta, directory));
        }
        if has_file(&directory.join("metadata"), ".metadata.json", storage) {
            return Some((LakeFormat::Iceberg, directory));
        }
        let name = directory.file_name()?.to_str()?;
        if !(directory.starts_with(top) && directory != top || name == "data" || name.contains('=')) {
            break;
        }
    }
    None
}

/// Whether a directory has a file with this ending. The right to read plain files may not reach that far.
fn has_file(directory: &Path, ending: &str, storage: &InputStorage) -> bool {
    let url = directory.to_string_lossy();
    if is_bucket(&url) {
        let objects = storage.objects_to_list(&url);
        let found =
            objects.and_then(|objects| objects.list((&url, ""), false, |name| name.ends_with(ending)));
        return found.is_ok_and(|found| !found.is_empty());
    }
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().ends_with(ending))
}
