//! The partitions of a round of a rebuild, and how far each is read (pure). `rebuild` lists them.
//!
//! Bounds are a setting, and no part of a split: the splits of a round are those of an ordinary job.

use std::collections::BTreeMap;

use weir_connector_api::Result;
use weir_connector_api::replay::{ReplayProgress, SavedSplit};
use weir_core::{Settings, Value};

use crate::partitions::PartitionSplit;
use crate::reader::group_offset;

/// The setting with a [`Round`].
pub const ROUND: &str = "rebuild.partitions";

/// A topic, a partition, and the id of the topic.
pub type PartitionKey = (String, i32, Option<String>);

/// A partition in a round.
#[derive(Clone, Debug, PartialEq)]
pub struct RoundPartition {
    /// Its split, if this round is the first.
    pub split: PartitionSplit,
    /// Where it begins if earlier rounds did not have it.
    pub found_start: i64,
    /// The first offset that the round does not read.
    pub bound: i64,
    /// If compaction removes tombstones that the source needs: the topic's `delete.retention.ms`.
    pub tombstone_retention_ms: Option<i64>,
}

/// All partitions of a round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Round(pub Vec<RoundPartition>);

/// The splits of a checkpoint, each with the offset before which it is read.
#[derive(Default)]
pub struct Reached(pub BTreeMap<PartitionKey, (PartitionSplit, i64)>);

impl Reached {
    /// **Errors**: internal, for splits of another source.
    pub fn of(splits: &[SavedSplit]) -> Result<Reached> {
        let mut reached = Reached::default();
        for saved in splits {
            let split = PartitionSplit::of_value(&saved.split.description)?;
            let offset = saved.split.position.as_ref().and_then(group_offset).unwrap_or(split.start);
            reached.0.insert((split.topic.clone(), split.partition, split.topic_id.clone()), (split, offset));
        }
        Ok(reached)
    }

    /// The entry of the same partition.
    pub fn find(&self, wanted: &PartitionSplit) -> Option<&(PartitionSplit, i64)> {
        let key = |partition| (wanted.topic.clone(), partition, None);
        let namesakes = self.0.range(key(wanted.partition)..key(wanted.partition + 1));
        namesakes.map(|(_, entry)| entry).find(|(split, _)| split.is_same_partition(wanted))
    }
}

impl Round {
    /// Reads [`ROUND`].
    pub fn read(settings: &Settings<'_>) -> Option<Round> {
        let partition = |value: &Value| {
            let number = |name: &str| value.as_map()?.get(name)?.as_text()?.parse().ok();
            let split = PartitionSplit::of_value(value.as_map()?.get("split")?).ok()?;
            Some(RoundPartition {
                split,
                found_start: number("found_start")?,
                bound: number("bound")?,
                tombstone_retention_ms: number("tombstone_retention_ms"),
            })
        };
        let partitions = match settings.internal(ROUND)? {
            Value::List(partitions) => partitions.iter().map(partition).collect(),
            _ => None,
        };
        if partitions.is_none() {
            settings.problem(ROUND, "only a rebuild sets this field");
        }
        partitions.map(Round)
    }

    /// Encodes it for [`ROUND`].
    pub fn to_value(&self) -> Value {
        let partition = |listed: &RoundPartition| {
            let text = |number: i64| Value::Text(number.to_string());
            Value::from([
                ("split", listed.split.to_value()),
                ("found_start", text(listed.found_start)),
                ("bound", text(listed.bound)),
                ("tombstone_retention_ms", listed.tombstone_retention_ms.map_or(Value::Null, text)),
            ])
        };
        Value::List(self.0.iter().map(partition).collect())
    }

    /// The first offset of a split that the round does not read. One that it does not have is not read.
    pub fn bound_of(&self, split: &PartitionSplit) -> i64 {
        let listed = self.0.iter().find(|listed| listed.split.is_same_partition(split));
        listed.map_or(0, |listed| listed.bound).min(split.end.unwrap_or(i64::MAX))
    }

    /// Until when the tombstone of a row that is read from a split now is sure to be there. Compaction
    /// removes the row first, and the tombstone a retention later. `earlier_ms` is from the round before.
    pub fn deadline_ms(&self, split: &PartitionSplit, now_ms: i64, earlier_ms: Option<i64>) -> Option<i64> {
        let listed = self.0.iter().find(|listed| listed.split.is_same_partition(split));
        let own_ms = listed.and_then(|listed| Some(now_ms.saturating_add(listed.tombstone_retention_ms?)));
        own_ms.into_iter().chain(earlier_ms).min()
    }

    /// Describes the partitions that earlier rounds did not have.
    ///
    /// **Errors**: internal, for splits of another source.
    pub fn discover(&self, known: &[Value]) -> Result<Vec<Value>> {
        let known = known.iter().map(PartitionSplit::of_value).collect::<Result<Vec<_>>>()?;
        let schema_versions = known.first().map(|split| split.schema_versions.clone()).unwrap_or_default();
        let is_new = |listed: &&RoundPartition| !known.iter().any(|old| old.is_same_partition(&listed.split));
        let describe = |listed: &RoundPartition| {
            let schema_versions = schema_versions.clone();
            PartitionSplit { start: listed.found_start, schema_versions, ..listed.split.clone() }.to_value()
        };
        Ok(self.0.iter().filter(is_new).map(describe).collect())
    }

    /// How far a checkpoint has come, in offsets.
    pub fn progress(&self, built: &Reached) -> ReplayProgress {
        let mut progress = ReplayProgress { unit: "records", is_done: true, ..ReplayProgress::default() };
        for listed in &self.0 {
            let found = built.find(&listed.split);
            let (split, offset) = found.map_or((&listed.split, 0), |(split, offset)| (split, *offset));
            let bound = listed.bound.min(split.end.unwrap_or(i64::MAX));
            progress.read += (offset - split.start).max(0).unsigned_abs();
            progress.total += (bound.max(offset) - split.start).max(0).unsigned_abs();
            progress.is_done &= found.is_some() && offset >= bound;
        }
        progress
    }
}
