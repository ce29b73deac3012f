//! Carries the punctual senders of splits through checkpoints (pure). Without them, a job that restarts at
//! night would follow a wrong clock that reports alone.
//!
//! They are a hint in the metadata of a table, since a worker of the release before refuses unknown tables
//! and columns. Its text is a list of `SPLIT:HASH`, with the hash of a sender's key.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::SplitIndex;
use weir_state::StateTable;

/// The key in the metadata of a schema.
const METADATA_KEY: &str = "punctual-senders";

/// Where senders were seen.
#[derive(Clone, Copy, Debug)]
pub enum SeenIn {
    /// A split that is not finished; `None` for rows without one.
    Split(Option<SplitIndex>),
    /// The split that was finished last, whose senders the next one inherits.
    Finished,
}

impl SeenIn {
    fn name(self) -> String {
        match self {
            SeenIn::Split(Some(split)) => split.0.to_string(),
            SeenIn::Split(None) => "none".to_owned(),
            SeenIn::Finished => "finished".to_owned(),
        }
    }
}

/// The senders in a checkpoint.
#[derive(Default, Debug)]
pub struct StoredSenders {
    by_split: BTreeMap<String, BTreeSet<u64>>,
}

impl StoredSenders {
    /// Adds those in the tables of a restore. A checkpoint of an earlier release has none.
    pub fn read(&mut self, tables: &[StateTable]) {
        let batches = tables.iter().flat_map(|table| &table.batches);
        let texts = batches.filter_map(|rows| rows.schema_ref().metadata().get(METADATA_KEY));
        for entry in texts.flat_map(|text| text.split(' ')) {
            if let Some((name, hash)) = entry.split_once(':')
                && let Ok(sender) = hash.parse::<u64>()
            {
                self.by_split.entry(name.to_owned()).or_default().insert(sender);
            }
        }
    }

    /// Stores them with a table that has rows.
    pub fn write(&self, table: &mut StateTable) {
        let mut entries = Vec::new();
        for (name, senders) in &self.by_split {
            entries.extend(senders.iter().map(|sender| format!("{name}:{sender}")));
        }
        if let Some(rows) = table.batches.first_mut().filter(|_| !entries.is_empty()) {
            rows.schema_metadata_mut().insert(METADATA_KEY.to_owned(), entries.join(" "));
        }
    }

    /// Adds the senders of a split.
    pub fn add(&mut self, seen_in: SeenIn, senders: Vec<u64>) {
        self.by_split.entry(seen_in.name()).or_default().extend(senders);
    }

    /// At most two senders of a split, since one of two differs from any other sender.
    pub fn get(&self, seen_in: SeenIn) -> Vec<u64> {
        self.by_split.get(&seen_in.name()).into_iter().flatten().copied().take(2).collect()
    }
}
