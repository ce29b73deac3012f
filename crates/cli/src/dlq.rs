//! `weir dlq`: looks at the dead letters of a job, and has records processed again. It reads what the job's
//! sinks have written, by the connectors that jobs read with, so it needs no running cluster.
//!
//! ```text
//! place    job file -> where its dead letters are, and where the records came from
//! reader   files, bucket or topic -> letters
//! letter   one letter, and its id
//! marks    which letters were replayed
//! notes    marks in a bucket
//! choice   which letters are meant (pure)
//! listing  the output of `list` and `show` (pure)
//! origin   letter -> the topic that its record came from (pure)
//! topics   records -> their topics
//! replay   letters -> their topic, or a file
//! ```

pub mod arguments;
mod choice;
mod letter;
mod listing;
mod marks;
mod notes;
mod origin;
mod place;
mod reader;
mod replay;
mod topics;

use std::io::Write;

use anyhow::bail;
use weir_operator_api::BadRecord;

use self::arguments::{DlqCommand, ListOptions, ShowOptions};
use self::choice::Choice;
use self::listing::Listing;
use self::marks::Marks;
use self::place::Places;
use self::reader::LetterReader;
use crate::output::line;

/// `weir dlq`.
pub async fn run(command: DlqCommand) -> anyhow::Result<()> {
    match command {
        DlqCommand::List(options) => list(&options).await,
        DlqCommand::Show(options) => show(&options).await,
        DlqCommand::Replay(options) => replay::replay(&options).await,
    }
}

async fn list(options: &ListOptions) -> anyhow::Result<()> {
    let places = Places::find(&options.place)?;
    let mut listing = Listing::default();
    for place in &places.letters {
        let marks = Marks::read(place).await?;
        let mut choice = Choice::new(&options.filter, marks);
        let mut reader = LetterReader::open(place).await?;
        while let Some(letters) = reader.next().await? {
            letters.iter().for_each(|letter| listing.add(letter, choice.of(letter)));
        }
        listing.unreadable += reader.unreadable();
    }
    line(&listing.text());
    Ok(())
}

async fn show(options: &ShowOptions) -> anyhow::Result<()> {
    let places = Places::find(&options.place)?;
    let wanted = options.id.to_ascii_lowercase();
    for place in &places.letters {
        let mut reader = LetterReader::open(place).await?;
        while let Some(letters) = reader.next().await? {
            let Some(letter) = letters.iter().find(|letter| letter.id().to_string().starts_with(&wanted))
            else {
                continue;
            };
            if !options.original {
                line(&listing::one(letter));
            }
            // The bytes as they came, also when they are no text.
            let text = letter.original.as_deref().unwrap_or_default();
            let original = BadRecord::original_bytes(text).unwrap_or_else(|| text.as_bytes().to_vec());
            let mut out = std::io::stdout().lock();
            // A closed pipe is not an error.
            let _ = out.write_all(&original).and_then(|()| out.write_all(b"\n"));
            return Ok(());
        }
    }
    bail!("there is no dead letter whose id begins with '{wanted}'; `weir dlq list` shows some")
}
