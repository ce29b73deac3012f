//! The splits of a round of a rebuild, and how far each is read (pure). `rebuild.rs` lists them.
//!
//! Bounds are a setting, and no part of a split: the splits of a round are those of an ordinary job.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_api::Result;
use weir_connector_api::replay::{ReplayProgress, SavedSplit};
use weir_core::{Settings, Value};

use crate::enumerate::FilePiece;
use crate::position::FilePosition;

/// The setting with a [`Round`]: a text `START END BOUND VERSION PATH` for each split, with `-` for what is
/// absent. It is short because the size of a job is limited.
pub const ROUND: &str = "rebuild.splits";

/// The splits of a round, in their order, each with the offset at which its last record in this round ends.
/// One without it is read to its end.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pieces: Vec<(FilePiece, Option<u64>)>,
    /// By path, and by the start of a split.
    bounds: BTreeMap<String, BTreeMap<u64, Option<u64>>>,
}

impl Round {
    /// One with these splits and bounds.
    pub fn new(pieces: Vec<(FilePiece, Option<u64>)>) -> Round {
        let mut bounds: BTreeMap<String, BTreeMap<u64, Option<u64>>> = BTreeMap::new();
        for (piece, bound) in &pieces {
            bounds.entry(piece.path.clone()).or_default().insert(piece.start, *bound);
        }
        Round { pieces, bounds }
    }

    /// Reads [`ROUND`].
    pub fn read(settings: &Settings<'_>) -> Option<Round> {
        let piece = |text: &String| {
            let [start, end, bound, version, path] = text.splitn(5, ' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let version = (version != "-").then(|| version.to_owned());
            let (start, end) = (start.parse().ok()?, end.parse().ok());
            Some((FilePiece { path: path.to_owned(), start, end, version }, bound.parse().ok()))
        };
        settings.internal(ROUND)?;
        let pieces: Option<Vec<_>> = settings.texts(ROUND)?.iter().map(piece).collect();
        if pieces.is_none() {
            settings.problem(ROUND, "only a rebuild sets this field");
        }
        pieces.map(Round::new)
    }

    /// The texts of [`ROUND`].
    pub fn texts(&self) -> impl Iterator<Item = String> {
        self.pieces.iter().map(|(FilePiece { path, start, end, version }, bound)| {
            let [end, bound] = [end, bound].map(|offset| offset.map_or("-".to_owned(), |at| at.to_string()));
            format!("{start} {end} {bound} {} {path}", version.as_deref().unwrap_or("-"))
        })
    }

    /// The offset after which a split is not read. A file that the round does not have is not read at all.
    pub fn bound_of(&self, piece: &FilePiece) -> Option<u64> {
        self.bounds.get(&piece.path).map_or(Some(0), |bounds| *bounds.get(&piece.start)?)
    }

    /// Describes the splits of the files that earlier rounds did not have.
    ///
    /// **Errors**: internal, for splits of another source.
    pub fn discover(&self, known: &[Value]) -> Result<Vec<Value>> {
        let known = known.iter().map(|piece| Ok(FilePiece::of_value(piece)?.path));
        let known = known.collect::<Result<BTreeSet<String>>>()?;
        let new = self.pieces.iter().filter(|(piece, _)| !known.contains(&piece.path));
        Ok(new.map(|(piece, _)| piece.to_value()).collect())
    }

    /// How far a checkpoint has come, in files.
    ///
    /// **Errors**: internal, for splits of another source.
    pub fn progress(&self, built: &[SavedSplit]) -> Result<ReplayProgress> {
        let mut are_read: BTreeMap<String, bool> = BTreeMap::new();
        for SavedSplit { split, is_finished } in built {
            let piece = FilePiece::of_value(&split.description)?;
            let reached = FilePosition::of_split(split)?.reached();
            let is_read = *is_finished || self.bound_of(&piece).is_some_and(|bound| reached >= bound);
            *are_read.entry(piece.path).or_insert(true) &= is_read;
        }
        let read = self.bounds.keys().filter(|path| are_read.get(*path) == Some(&true)).count() as u64;
        let total = self.bounds.len() as u64;
        Ok(ReplayProgress { read, total, unit: "files", is_done: read == total })
    }
}
