//! How far each range of hash keys has come through the shards of a stream (pure).
//!
//! ```text
//! keys      0 ......... subtask 0 | subtask 1 ......... 2^128
//! before    [ shard 0             | shard 1                 ]
//! after     [ shard 2   | shard 3           | shard 4       ]    both read shard 3, each for its keys
//! ```
//! A key stays in its subtask, so a child only has to wait for parents that the same reader reads.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use weir_connector_api::{OperatorError, Result, Split};
use weir_core::Value;
use weir_formats::SchemaVersions;

/// Hash keys. The greatest key counts as the one before it.
pub type Keys = Range<u128>;
pub const ALL_KEYS: Keys = 0..u128::MAX;

fn overlap(one: &Keys, other: &Keys) -> bool {
    one.start < other.end && other.start < one.end
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// Greater than those of its parents.
    pub number: u32,
    pub keys: Keys,
    pub parents: Vec<u32>,
}

impl Shard {
    pub fn id(&self) -> String {
        format!("shardId-{:012}", self.number)
    }

    /// Its part of these keys. A boundary next to its edge moves there: after rounding, a subtask could read
    /// a shard for a few keys that no record has, and hold the watermark. Both neighbours move it alike.
    fn part_of(&self, keys: &Keys) -> Keys {
        let Range { start, end } = self.keys;
        let slack = (end - start) >> 32;
        let moved = |key| match key {
            _ if key <= start + slack => start,
            _ if key >= end - slack => end,
            _ => key,
        };
        moved(keys.start)..moved(keys.end)
    }
}

/// A sequence number: its length first, so that it compares as a number.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Sequence(usize, String);

impl Sequence {
    pub fn new(digits: String) -> Sequence {
        Sequence(digits.len(), digits)
    }

    pub fn as_str(&self) -> &str {
        &self.1
    }
}

/// The place of a message in its shard.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Mark {
    pub sequence: Sequence,
    /// Its number in an aggregated record, or [`WHOLE`].
    pub item: u32,
    /// The bytes of that message before it, or [`WHOLE`]. An array with bad items takes several events.
    #[serde(default = "whole", skip_serializing_if = "is_whole")]
    pub bytes: u32,
    pub arrival_ms: i64,
}

/// After all items of a record, or all bytes of a message.
pub const WHOLE: u32 = u32::MAX;

fn whole() -> u32 {
    WHOLE
}

fn is_whole(bytes: &u32) -> bool {
    *bytes == WHOLE
}

/// A position in a shard. Times are milliseconds since 1970, and 0 if they are unknown.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cursor {
    pub last: Option<Mark>,
    /// Records that arrived before this may expire.
    pub safe_ms: i64,
    /// When the shard last had no record after `last`.
    pub caught_up_ms: i64,
    /// The stream's retention when an empty page last moved `safe_ms`.
    pub retention_hours: Option<i64>,
}

impl Cursor {
    pub fn before_all(safe_ms: i64) -> Cursor {
        Cursor { safe_ms, ..Cursor::default() }
    }

    pub fn after(last: Mark) -> Cursor {
        Cursor { safe_ms: last.arrival_ms, last: Some(last), ..Cursor::default() }
    }

    /// How many bytes of a message were emitted; `None` if all were.
    pub fn emitted_of(&self, sequence: &Sequence, item: u32) -> Option<u32> {
        let Some(last) = &self.last else { return Some(0) };
        match (&last.sequence, last.item).cmp(&(sequence, item)) {
            Ordering::Less => Some(0),
            Ordering::Equal if last.bytes != WHOLE => Some(last.bytes),
            _ => None,
        }
    }
}

/// The keys of a shard that one reader has. Their positions differ if several readers had them before.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Claim {
    pub shard: Shard,
    pub pieces: Vec<(Keys, Cursor)>,
}

impl Claim {
    /// Where fetching begins.
    pub fn least(&self) -> Cursor {
        self.pieces.iter().map(|(_, cursor)| cursor).min().cloned().unwrap_or_default()
    }

    /// The position of a key, unless another reader has it. A producer can send any key to any shard.
    pub fn cursor_of(&self, hash: impl FnOnce() -> u128) -> Option<&Cursor> {
        if let [(keys, cursor)] = &self.pieces[..]
            && *keys == self.shard.keys
        {
            return Some(cursor);
        }
        let hash = hash().clamp(self.shard.keys.start, self.shard.keys.end - 1);
        self.pieces.iter().find(|(keys, _)| keys.contains(&hash)).map(|(_, cursor)| cursor)
    }

    /// About how many readers the shard has.
    pub fn reader_count(&self) -> u32 {
        let width = |keys: &Keys| keys.end - keys.start;
        let (own, all) =
            (self.pieces.iter().map(|(keys, _)| width(keys)).sum::<u128>(), width(&self.shard.keys));
        if own == all { 1 } else { (all / own).clamp(2, 10) as u32 }
    }

    pub fn advance(&mut self, to: &Cursor) {
        self.pieces
            .iter_mut()
            .filter(|(_, cursor)| *cursor < *to)
            .for_each(|(_, cursor)| cursor.clone_from(to));
        self.coalesce();
    }

    fn coalesce(&mut self) {
        self.pieces.sort_by_key(|(keys, _)| keys.start);
        self.pieces.dedup_by(|next, before| {
            let joins = before.0.end == next.0.start && before.1 == next.1;
            if joins {
                before.0.end = next.0.end;
            }
            joins
        });
    }
}

/// For each of these keys, the first shard that has it. `None` if a key has none, as in a stale listing.
pub fn cover<'s>(keys: &Keys, shards: impl IntoIterator<Item = &'s Shard>) -> Option<Vec<(&'s Shard, Keys)>> {
    let (mut gaps, mut covered) = (vec![keys.clone()], Vec::new());
    for shard in shards {
        for gap in Vec::from_iter(gaps.extract_if(.., |gap| overlap(gap, &shard.keys))) {
            covered.push((shard, shard.part_of(&gap)));
            let beside = [gap.start..shard.keys.start, shard.keys.end..gap.end];
            gaps.extend(beside.into_iter().filter(|keys| !keys.is_empty()));
        }
    }
    covered.retain(|(_, keys)| !keys.is_empty());
    gaps.is_empty().then_some(covered)
}

/// The claims of a reader, by the numbers of their shards.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Frontier(pub BTreeMap<u32, Claim>);

impl Frontier {
    fn add(&mut self, shard: &Shard, piece: (Keys, Cursor)) {
        let claim =
            self.0.entry(shard.number).or_insert_with(|| Claim { shard: shard.clone(), pieces: Vec::new() });
        claim.pieces.push(piece);
        claim.coalesce();
    }

    /// Puts keys at the beginning of the shards that [`cover`] them.
    pub fn enter(&mut self, keys: &Keys, shards: &[Shard], safe_ms: i64) -> Option<()> {
        for (shard, keys) in cover(keys, shards)? {
            self.add(shard, (keys, Cursor::before_all(safe_ms)));
        }
        Some(())
    }

    /// Pairs of shards in which the first has to be read to its end before the second.
    pub fn waits(&self) -> Vec<(&Shard, &Shard)> {
        let mut waits = Vec::new();
        for later in self.0.values() {
            let earlier = self.0.range(..later.shard.number).map(|(_, claim)| claim);
            let leads_here =
                |claim: &&Claim| claim.pieces.iter().any(|(keys, _)| overlap(keys, &later.shard.keys));
            waits.extend(earlier.filter(leads_here).map(|claim| (&claim.shard, &later.shard)));
        }
        waits
    }

    /// The smallest parts that share no shard, ordered so that dealing them in turn gives each subtask
    /// neighbours: only those can merge.
    fn divide(self, parallelism: usize) -> Vec<Frontier> {
        let mut claims = Vec::from_iter(self.0.into_values());
        claims.sort_by_key(|claim| claim.shard.keys.start);
        let (mut parts, mut end) = (Vec::<Frontier>::new(), 0);
        for claim in claims {
            let mut part = parts.pop_if(|_| claim.shard.keys.start < end).unwrap_or_default();
            end = end.max(claim.shard.keys.end);
            part.0.insert(claim.shard.number, claim);
            parts.push(part);
        }
        let count = parts.len();
        let turns = (0..parallelism).flat_map(|subtask| (subtask..count).step_by(parallelism));
        BTreeMap::from_iter(turns.zip(parts)).into_values().collect()
    }
}

/// What is fixed when the job is first submitted. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Origin {
    pub stream: String,
    pub created_ms: i64,
    pub retention_hours: i64,
    pub start_ms: Option<i64>,
    pub end_ms: Option<i64>,
    pub schema_versions: SchemaVersions,
}

/// A description or a position.
#[derive(Serialize, Deserialize)]
enum Stored {
    V1(Origin, Frontier),
}

impl Origin {
    pub fn store(&self, frontier: Frontier) -> Value {
        Value::Text(serde_json::to_string(&Stored::V1(self.clone(), frontier)).expect("it is plain data"))
    }

    /// The descriptions of splits.
    pub fn divide(&self, frontier: Frontier, parallelism: u32) -> Vec<Value> {
        frontier.divide(parallelism.max(1) as usize).into_iter().map(|part| self.store(part)).collect()
    }
}

pub fn load(stored: &Value) -> Result<(Origin, Frontier)> {
    let read = serde_json::from_str(stored.as_text().unwrap_or_default());
    read.map(|Stored::V1(origin, frontier)| (origin, frontier)).map_err(|error| {
        OperatorError::user("state-incompatible", "this version cannot read the position in Kinesis")
            .because(error)
    })
}

/// All that these splits have yet to read.
pub fn join(splits: &[Split]) -> Result<(Option<Origin>, Frontier)> {
    let (mut origin, mut all) = (None, Frontier::default());
    for split in splits {
        let (own, frontier) = load(split.position.as_ref().unwrap_or(&split.description))?;
        origin = Some(own);
        for Claim { shard, pieces } in frontier.0.into_values() {
            pieces.into_iter().for_each(|piece| all.add(&shard, piece));
        }
    }
    Ok((origin, all))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(number: u32, keys: Keys) -> Shard {
        Shard { number, keys, parents: Vec::new() }
    }

    #[test]
    fn subtasks_get_neighbours_and_share_no_shard() {
        let mut frontier = Frontier::default();
        let shards = [shard(0, 0..10), shard(1, 20..30), shard(2, 30..40), shard(3, 40..50), shard(7, 0..20)];
        assert_eq!(cover(&(0..51), &shards), None);
        frontier.enter(&(0..50), &shards, 0).unwrap();
        assert_eq!(frontier.waits(), [(&shards[0], &shards[4])]);
        let parts = frontier.divide(2).into_iter().map(|part| Vec::from_iter(part.0.into_keys()));
        assert_eq!(Vec::from_iter(parts), [vec![0, 7], vec![2], vec![1], vec![3]]);
    }

    #[test]
    fn boundary_that_is_rounded_differently_shares_no_shard() {
        let half = 1 << 127;
        let shards = [shard(0, 0..half - 2), shard(1, half - 2..u128::MAX)];
        for (keys, own) in [0..half, half..u128::MAX].iter().zip(&shards) {
            assert_eq!(cover(keys, &shards).unwrap(), [(own, own.keys.clone())]);
        }
    }
}
