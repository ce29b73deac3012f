//! Finds the input that a source leaves out when it starts from a checkpoint: it opens no finished file
//! again, and without `watch` it looks for no new one. Blocks its thread.

use std::collections::BTreeMap;

use weir_connector_api::{Result, Split};

use crate::enumerate::{FilePiece, NOT_FOUND, discover, files};
use crate::position::FilePosition;
use crate::settings::{Format, SourceSettings};

/// One sentence for the files that have changed, and one for those that are new.
///
/// **Errors**: `file-read`.
pub fn warnings(settings: &SourceSettings, finished: &[Split], unfinished: &[Split]) -> Result<Vec<String>> {
    let (mut changed, mut new) = (Vec::new(), Vec::new());
    let sizes: BTreeMap<String, u64> = match files(settings) {
        // Files that were read may be removed.
        Err(error) if error.code == NOT_FOUND => return Ok(Vec::new()),
        listed => listed?.into_iter().map(|file| (file.path, file.size_bytes)).collect(),
    };
    for split in finished.iter().filter(|split| split.position.is_some()) {
        let (piece, read) =
            (FilePiece::of_value(&split.description)?, FilePosition::of_split(split)?.resume_point);
        // Parquet without rows notes no size. Text may have grown while it was read.
        let has_size = settings.format != Format::Parquet || read.size_bytes > 0;
        let is_other = |size: &u64| *size != read.size_bytes && Some(*size) != read.offset;
        if has_size && piece.end.is_none() && sizes.get(&piece.path).is_some_and(is_other) {
            changed.push(piece.path);
        }
    }
    if settings.watch.is_none() {
        let known: Vec<_> =
            finished.iter().chain(unfinished).map(|split| split.description.clone()).collect();
        for piece in discover(settings, &known)? {
            new.push(FilePiece::of_value(&piece)?.path);
        }
        new.dedup();
    }
    let said = |files: Vec<String>, what: &str| {
        let more =
            if files.len() > 1 { format!(" (one of {} such files)", files.len()) } else { String::new() };
        Some(format!(
            "'{}'{more} {what}: put new rows into new files and set 'watch' (in SQL, \
             'source.monitor-interval'), or start this source without state to read everything again",
            files.first()?
        ))
    };
    let changed = said(changed, "has changed since it was read to its end, and the change is not read");
    Ok(changed.into_iter().chain(said(new, "is new since the first start, and is not read")).collect())
}
