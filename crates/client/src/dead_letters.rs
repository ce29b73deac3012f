//! Reads the dead letters of a job, and has records processed again. It reads what the job's sinks have
//! written, by the connectors that jobs read with, so only kept letters need a running cluster.
//!
//! ```text
//! place    job -> where its dead letters are, and where the records came from
//! kept     cluster -> a copy of the letters that no sink has taken
//! reader   files, bucket or topic -> letters
//! letter   one letter, and its id
//! marks    which letters were replayed
//! notes    marks in a bucket
//! choice   which letters are meant (pure)
//! origin   letter -> the topic that its record came from (pure)
//! topics   records -> their topics
//! replay   letters -> their topic, or a file
//! ```

mod choice;
mod kept;
mod letter;
mod marks;
mod notes;
mod origin;
mod place;
mod reader;
mod replay;
mod restarts;
mod topics;

use self::choice::Choice;
pub use self::choice::{Chosen, Filter};
pub use self::kept::KeptLetters;
pub use self::letter::{Letter, LetterId};
use self::marks::Marks;
pub use self::marks::REPLAYED;
pub use self::place::{LetterPlace, Places};
use self::reader::LetterReader;
pub use self::replay::{Counts, ReplayOptions, replay};

/// Passes each letter to `visit`, with what it is under the filter. Returns how many records are no letters.
pub async fn scan(
    places: &Places,
    filter: &Filter,
    mut visit: impl FnMut(&Letter, Chosen),
) -> anyhow::Result<u64> {
    let mut unreadable = 0;
    for place in &places.letters {
        let mut choice = Choice::new(filter, Marks::read(place).await?);
        let mut reader = LetterReader::open(place).await?;
        while let Some(letters) = reader.next().await? {
            letters.iter().for_each(|letter| visit(letter, choice.of(letter)));
        }
        unreadable += reader.unreadable();
    }
    Ok(unreadable)
}

/// The first letter whose id begins with `prefix`, which is in lower case.
pub async fn find(places: &Places, prefix: &str) -> anyhow::Result<Option<Letter>> {
    for place in &places.letters {
        let mut reader = LetterReader::open(place).await?;
        while let Some(letters) = reader.next().await? {
            if let Some(letter) = letters.into_iter().find(|of| of.id().to_string().starts_with(prefix)) {
                return Ok(Some(letter));
            }
        }
    }
    Ok(None)
}
