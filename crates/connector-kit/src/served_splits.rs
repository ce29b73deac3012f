//! The [rounds of a rebuild](weir_connector_api::replay) for a source with fixed splits (pure).
//! A round begins with the descriptions of the serving run's splits, and reads up to their positions.

use weir_connector_api::replay::{ReplayProgress, SavedSplit};
use weir_connector_api::{SettingsMap, Split};
use weir_core::{Settings, SplitIndex, Value};

const SETTING: &str = "rebuild.splits";

/// The splits that a round follows. There are none if the serving run lacks the source.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServedSplits(pub Vec<SavedSplit>);

impl ServedSplits {
    /// Those in the settings of a source; `None` outside of a round.
    pub fn read(settings: &Settings<'_>) -> Option<ServedSplits> {
        let saved = |value: &Value| {
            let field =
                |name: &str| value.as_map()?.get(name).filter(|value| **value != Value::Null).cloned();
            let Value::Integer(index) = field("index")? else { return None };
            let index = SplitIndex(index.try_into().ok()?);
            let split = Split { index, description: field("description")?, position: field("position") };
            Some(SavedSplit { split, is_finished: field("is_finished")? == Value::Bool(true) })
        };
        let splits = match settings.internal(SETTING)? {
            Value::List(splits) => splits.iter().map(saved).collect(),
            _ => None,
        };
        if splits.is_none() {
            settings.problem(SETTING, "only a rebuild sets this field");
        }
        splits.map(ServedSplits)
    }

    /// The settings of a round that follows them.
    pub fn added_to(mut self, settings: &SettingsMap) -> SettingsMap {
        self.0.sort_by_key(|saved| saved.split.index);
        let value = |SavedSplit { split, is_finished }| {
            Value::from([
                ("index", Value::Integer(split.index.0.into())),
                ("description", split.description),
                ("position", split.position.unwrap_or(Value::Null)),
                ("is_finished", Value::Bool(is_finished)),
            ])
        };
        let mut settings = settings.clone();
        settings.insert(SETTING.to_owned(), Value::List(self.0.into_iter().map(value).collect()));
        settings
    }

    /// The splits from their beginning, if there are any.
    pub fn unread(&self) -> Option<Vec<Split>> {
        let splits = self.0.iter().map(|saved| Split { position: None, ..saved.split.clone() });
        (!self.0.is_empty()).then(|| splits.collect())
    }

    /// The split with this index.
    pub fn get(&self, index: SplitIndex) -> Option<&SavedSplit> {
        self.0.iter().find(|saved| saved.split.index == index)
    }

    /// The split with this index, unless a round reads it to its end.
    pub fn unfinished(&self, index: SplitIndex) -> Option<&Split> {
        self.get(index).filter(|saved| !saved.is_finished).map(|saved| &saved.split)
    }

    /// Counts the splits of a checkpoint that are finished, or have reached the served one.
    pub fn progress(
        &self,
        built: &[SavedSplit],
        has_reached: impl Fn(&Split, &Split) -> bool,
    ) -> ReplayProgress {
        let is_read = |SavedSplit { split, is_finished }: &&SavedSplit| {
            *is_finished || self.unfinished(split.index).is_some_and(|served| has_reached(split, served))
        };
        let (read, total) = (built.iter().filter(is_read).count() as u64, built.len() as u64);
        ReplayProgress { read, total, unit: "splits", is_done: total > 0 && read == total }
    }
}
