//! Reads the letters of a place from beginning to end, as a source of a job would.

use super::letter::Letter;
use super::place::LetterPlace;
use crate::source_rows::SourceRows;

/// Reads letters.
pub struct LetterReader(SourceRows);

impl LetterReader {
    /// Opens a place. A place without files has no letters yet.
    ///
    /// **Errors**: settings that no job could have; a place that cannot be reached.
    pub async fn open(place: &LetterPlace) -> anyhow::Result<LetterReader> {
        let what = format!("the dead letters in '{}'", place.name);
        SourceRows::open(place.kind, &place.settings, what).await.map(LetterReader)
    }

    /// The next letters; `None` at the end.
    ///
    /// **Errors**: those of the source.
    pub async fn next(&mut self) -> anyhow::Result<Option<Vec<Letter>>> {
        Ok(self.0.next().await?.map(|records| Letter::all(&records)))
    }

    /// Records that are no dead letters.
    pub fn unreadable(&self) -> u64 {
        self.0.unreadable()
    }
}
