//! The state that a file sink saves in a checkpoint (pure): which parts the checkpoint covers and, for a
//! single file, the parts to join.
//!
//! A hidden part that no checkpoint covers is a leftover of an attempt that died. The next attempt writes its
//! rows again, so the part is removed. A covered part may still have to be published and is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use weir_connector_api::division::{Division, Share, Shares};
use weir_connector_api::{OperatorError, Result, SinkState};
use weir_core::{AttemptNumber, FencingToken, SubtaskIndex, Value};

use crate::names::PartId;
use crate::success::WaitingPartitions;

/// Writers of earlier attempts that are saved. Parts of a directory are published before the next attempt has
/// a checkpoint, so the last attempt would be enough. But a checkpoint that is kept for long may need older
/// parts of a single file, which has one writer per attempt.
const WRITERS_MAX: usize = 1024;

/// The parts that a checkpoint covers: per attempt and subtask, all parts with a number below a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoveredParts(BTreeMap<(FencingToken, SubtaskIndex), u32>);

impl CoveredParts {
    /// Adds the parts of a writer with numbers below `limit`.
    pub fn cover(&mut self, token: FencingToken, subtask: SubtaskIndex, limit: u32) {
        let entry = self.0.entry((token, subtask)).or_default();
        *entry = limit.max(*entry);
    }

    /// Whether there is any.
    pub(crate) fn has_parts(&self) -> bool {
        self.0.values().any(|limit| *limit > 0)
    }

    /// The last parts of each subtask, at most `count` of them.
    pub(crate) fn newest(&self, count: usize) -> BTreeSet<PartId> {
        let mut newest = BTreeMap::<_, Vec<_>>::new();
        for (&(token, subtask), limit) in self.0.iter().rev() {
            let own = newest.entry(subtask).or_default();
            let numbers = (0..*limit).rev().take(count - own.len());
            own.extend(numbers.map(|number| PartId { token, subtask, number }));
        }
        newest.into_values().flatten().collect()
    }

    /// Whether a part is among them.
    pub fn covers(&self, part: PartId) -> bool {
        self.0.get(&(part.token, part.subtask)).is_some_and(|limit| part.number < *limit)
    }

    /// Drops the oldest attempts when there are many, but never the newest one.
    fn forget_old(&mut self) {
        let newest = self.0.keys().next_back().map(|(token, _)| *token);
        while self.0.len() > WRITERS_MAX {
            match self.0.keys().next().map(|(token, _)| *token) {
                Some(oldest) if Some(oldest) != newest => self.0.retain(|(token, _), _| *token != oldest),
                _ => return,
            }
        }
    }
}

/// A finished, hidden part of a single file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePart {
    /// Its hidden name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// xxh3-64 of its bytes, in a bucket, to check what is read back.
    pub hash: Option<u64>,
    /// How often it was joined from smaller parts.
    pub level: u32,
}

impl FilePart {
    /// Encodes it for a checkpoint.
    pub fn to_value(&self) -> Value {
        let mut value = vec![
            ("name", self.name.as_str().into()),
            ("bytes", Value::Integer(self.bytes as i64)),
            ("level", Value::Integer(self.level.into())),
        ];
        // As text: a JSON number does not hold 64 bits everywhere.
        value.extend(self.hash.map(|hash| ("hash", Value::Text(hash.to_string()))));
        Value::Map(value.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Decodes it; `None` when another sink wrote the value.
    pub fn of_value(value: &Value) -> Option<FilePart> {
        let fields = value.as_map()?;
        let number = |name: &str| match fields.get(name) {
            Some(Value::Integer(number)) => u64::try_from(*number).ok(),
            _ => None,
        };
        let hash = match fields.get("hash") {
            Some(hash) => Some(hash.as_text()?.parse().ok()?),
            None => None,
        };
        Some(FilePart {
            name: fields.get("name")?.as_text()?.to_owned(),
            bytes: number("bytes")?,
            hash,
            level: u32::try_from(number("level")?).ok()?,
        })
    }
}

/// The path of a part. The name of a part that another job wrote elsewhere contains its directory.
pub fn part_path(directory: &Path, name: &str) -> PathBuf {
    if name.contains('/') { PathBuf::from(name) } else { directory.join(name) }
}

/// The state of a file sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSinkState {
    /// The mark of the job and sink that wrote the covered parts.
    pub mark: String,
    /// The directory of the output; missing in checkpoints of older versions.
    pub directory: Option<PathBuf>,
    /// The format of the parts, like `csv.gz (a, b)`; missing in checkpoints of older versions.
    pub kind: Option<String>,
    /// The parts that the checkpoint covers, of this attempt and earlier ones.
    pub covered: CoveredParts,
    /// What [`FileSinkState::last_written`] found at the restore, if an earlier job wrote that here.
    pub earlier: Option<Box<FileSinkState>>,
    /// The parts of a single file, in order.
    pub parts: Vec<FilePart>,
    /// The format and the partitioning of the held parts. A checkpoint has it only if it has such parts.
    pub held_kind: Option<String>,
    /// The partitions that wait for their success files.
    pub waiting: WaitingPartitions,
    /// The input has ended, everything was prepared, and no more rows can follow.
    pub is_finished: bool,
}

impl FileSinkState {
    /// Encodes it for a checkpoint.
    pub fn to_value(&self) -> Value {
        let covered = self.covered.0.iter().map(|((token, subtask), limit)| {
            Value::from([
                ("term", Value::Text(token.term.to_string())),
                ("attempt", Value::Integer(token.attempt.0.into())),
                ("subtask", Value::Integer(subtask.0.into())),
                ("parts", Value::Integer((*limit).into())),
            ])
        });
        let parts = self.parts.iter().map(FilePart::to_value);
        let mut value = vec![
            ("mark", self.mark.as_str().into()),
            ("covered", Value::List(covered.collect())),
            ("parts", Value::List(parts.collect())),
            ("is_finished", self.is_finished.into()),
        ];
        let directory = self.directory.as_ref().and_then(|directory| directory.to_str());
        value.extend(directory.map(|directory| ("directory", directory.into())));
        value.extend(self.earlier.as_ref().map(|earlier| ("earlier", earlier.to_value())));
        if !self.waiting.is_empty() {
            let waiting =
                self.waiting.iter().map(|(name, since_us)| (name.clone(), Value::Text(since_us.to_string())));
            value.push(("waiting", Value::Map(waiting.collect())));
        }
        value.extend(self.held_kind.as_deref().map(|kind| ("held_kind", kind.into())));
        value.extend(self.kind.as_deref().map(|kind| ("kind", kind.into())));
        Value::Map(value.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Merges the states of all subtasks into `own`, the state of a sink that has not written yet. A job that
    /// starts from a savepoint of another job continues with its parts, wherever they are. The covered parts
    /// of that job are not its own.
    ///
    /// **Errors**: internal, when another sink wrote the state; `sink-state` when `own` has another format.
    pub fn of_restored(own: FileSinkState, restored: &[SinkState]) -> Result<FileSinkState> {
        let values: Vec<&Value> = restored.iter().flat_map(|state| &state.values).collect();
        let mut saved = FileSinkState { is_finished: !values.is_empty(), ..own };
        let all = values.iter().filter_map(|value| FileSinkState::of_value(value));
        let last =
            FileSinkState::last_written(&Vec::from_iter(all.filter(|of| of.directory == saved.directory)));
        saved.earlier = last.filter(|last| last.mark != saved.mark).map(Box::new);
        for value in values {
            let one = FileSinkState::of_value(value)
                .ok_or_else(|| OperatorError::internal(format!("not the state of a file sink: {value}")))?;
            if one.mark == saved.mark {
                let covered = &mut saved.covered;
                one.covered
                    .0
                    .iter()
                    .for_each(|((token, subtask), limit)| covered.cover(*token, *subtask, *limit));
            }
            if !one.parts.is_empty() {
                saved.fits(&one)?;
            }
            if let (Some(now), Some(then)) = (&saved.held_kind, &one.held_kind)
                && now != then
            {
                let message = format!(
                    "the checkpoint holds unfinished parts of {then}, which cannot go on as {now}: restore \
                     it with the old settings, and stop that job with a savepoint, which ends all parts"
                );
                return Err(OperatorError::user("sink-state", message));
            }
            if one.directory == saved.directory {
                saved.waiting.extend(one.waiting);
            }
            let elsewhere = one.directory.filter(|directory| Some(directory) != saved.directory.as_ref());
            saved.parts.extend(one.parts.into_iter().map(|part| match &elsewhere {
                Some(directory) => {
                    FilePart { name: part_path(directory, &part.name).display().to_string(), ..part }
                }
                None => part,
            }));
            saved.is_finished &= one.is_finished;
        }
        saved.covered.forget_old();
        Ok(saved)
    }

    /// The mark and the covered parts of the last job that had any. A promotion looks for them.
    pub(crate) fn last_written(states: &[FileSinkState]) -> Option<FileSinkState> {
        let Some(first) = states.iter().find(|state| state.covered.has_parts()) else {
            return states.iter().find_map(|state| state.earlier.as_deref().cloned());
        };
        let mut last = FileSinkState { mark: first.mark.clone(), ..FileSinkState::default() };
        for ((token, subtask), limit) in states.iter().flat_map(|state| &state.covered.0) {
            last.covered.cover(*token, *subtask, *limit);
        }
        Some(last)
    }

    /// Checks that the parts can be joined with new ones.
    fn fits(&self, before: &FileSinkState) -> Result<()> {
        let wrong = |now: &str| {
            let location = before
                .directory
                .as_deref()
                .map_or_else(String::new, |location| format!(" in '{}'", location.display()));
            let count = before.parts.len();
            let message = format!("the checkpoint holds {count} parts of one file{location}, {now}");
            Err(OperatorError::user("sink-state", message))
        };
        match (&self.kind, &before.kind) {
            (None, _) => wrong("and the path names a directory now: give the path of a file"),
            (Some(now), Some(then)) if now != then => wrong(&format!(
                "as {then}, and they cannot go on as {now}: keep the ending of the path and the columns"
            )),
            _ => Ok(()),
        }
    }

    /// Decodes it; `None` when another sink wrote the value.
    pub fn of_value(value: &Value) -> Option<FileSinkState> {
        let map = value.as_map()?;
        let list = |name: &str| match map.get(name) {
            Some(Value::List(items)) => Some(items),
            _ => None,
        };
        let mark = map.get("mark").and_then(Value::as_text)?.to_owned();
        let is_finished = map.get("is_finished") == Some(&Value::Bool(true));
        let text = |name: &str| map.get(name).and_then(Value::as_text);
        let (directory, kind) = (text("directory").map(PathBuf::from), text("kind").map(str::to_owned));
        let mut saved = FileSinkState { mark, directory, kind, is_finished, ..FileSinkState::default() };
        saved.held_kind = text("held_kind").map(str::to_owned);
        saved.earlier = map.get("earlier").and_then(FileSinkState::of_value).map(Box::new);
        for item in list("covered")? {
            let fields = item.as_map()?;
            let number = |name: &str| match fields.get(name) {
                Some(Value::Integer(number)) => u32::try_from(*number).ok(),
                _ => None,
            };
            let term = fields.get("term")?.as_text()?.parse().ok()?;
            let token = FencingToken { term, attempt: AttemptNumber(number("attempt")?) };
            saved.covered.cover(token, SubtaskIndex(number("subtask")?), number("parts")?);
        }
        for (partition, since_us) in map.get("waiting").and_then(Value::as_map).into_iter().flatten() {
            saved.waiting.insert(partition.clone(), since_us.as_text()?.parse().ok()?);
        }
        for item in list("parts")? {
            saved.parts.push(FilePart::of_value(item)?);
        }
        Some(saved)
    }
}

/// The first subtask sweeps, and saves what earlier attempts have covered. The others only need to know
/// whether all had finished.
pub(crate) fn divide(division: &Division<'_>) -> Shares {
    let values = division.saved.iter().flat_map(|state| &state.values);
    let finished = values.map(|value| FileSinkState::of_value(value).is_some_and(|one| one.is_finished));
    division.to_first(finished.min().map(|is_finished| {
        Share::value(SubtaskIndex(0), FileSinkState { is_finished, ..FileSinkState::default() }.to_value())
    }))
}

/// Parts of a single file that are joined at once. So each level has at most 31 parts, and a row is written
/// again once per level: four times in a million cuts.
pub const MERGED_PARTS: usize = 32;
/// Parts that are larger than this together are not joined, because the stream waits for it.
pub const MERGED_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The last parts, if they are to be joined: enough of one level, not larger than `bytes_max` together, and
/// all written by this job. The pins of parts of another job are derived from the list, so those must stay in
/// it.
pub fn parts_to_merge(
    parts: &[FilePart],
    bytes_max: u64,
    is_own: impl Fn(&str) -> bool,
) -> Option<std::ops::Range<usize>> {
    let start = parts.len().checked_sub(MERGED_PARTS)?;
    let last = &parts[start..];
    if !last.iter().all(|part| is_own(&part.name)) {
        return None;
    }
    let is_level = last.iter().all(|part| part.level == last[0].level);
    let bytes: u64 = last.iter().map(|part| part.bytes).sum();
    (is_level && bytes <= bytes_max).then_some(start..parts.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(term: u64, attempt: u32) -> FencingToken {
        FencingToken { term, attempt: AttemptNumber(attempt) }
    }

    fn own(mark: &str) -> FileSinkState {
        let kind = Some("csv".to_owned());
        FileSinkState {
            mark: mark.to_owned(),
            directory: Some("/out".into()),
            kind,
            ..FileSinkState::default()
        }
    }

    fn state(subtask: u32, saved: &FileSinkState) -> SinkState {
        SinkState { subtask: SubtaskIndex(subtask), values: vec![saved.to_value()], tables: Vec::new() }
    }

    #[test]
    fn only_the_first_subtask_restores_the_parts_of_all() {
        for (parallelism, finished_count) in [(512, 512), (512, 511), (300, 0), (700, 512)] {
            let states = Vec::from_iter((0..512).map(|subtask| {
                let mut saved = FileSinkState { is_finished: subtask < finished_count, ..own("m") };
                saved.covered.cover(token(1, 1), SubtaskIndex(subtask), 3);
                state(subtask, &saved)
            }));
            let divided = weir_testkit::sink_contract::divided(|of| Some(divide(of)), &states, parallelism);
            assert!(format!("{divided:?}").len() < 3 * format!("{states:?}").len());
            let read = |states: &[SinkState]| FileSinkState::of_restored(own("m"), states).expect("ours");
            assert_eq!(read(&divided[0]), read(&states));
            let other = FileSinkState { is_finished: finished_count == 512, ..own("m") };
            assert!(divided[1..].iter().all(|states| read(states) == other));
        }
    }

    #[test]
    fn states_of_all_subtasks_are_merged() {
        let ours = FileSinkState { mark: "m".to_owned(), ..FileSinkState::default() };
        let mut states = [ours.clone(), ours];
        states[0].covered.cover(token(u64::MAX, 1), SubtaskIndex(0), 3);
        states[0].parts.push(FilePart { name: "a".to_owned(), bytes: 7, hash: Some(u64::MAX), level: 2 });
        states[0].is_finished = true;
        states[1].covered.cover(token(1, 2), SubtaskIndex(1), 5);
        let restored: Vec<_> = states.iter().zip(0..).map(|(saved, subtask)| state(subtask, saved)).collect();
        let whole = FileSinkState::of_restored(own("m"), &restored).expect("ours");
        assert_eq!(whole.parts, states[0].parts);
        assert!(
            !whole.is_finished
                && FileSinkState::of_restored(own("m"), &restored[..1]).expect("ours").is_finished
        );
        let part = |token, subtask, number| PartId { token, subtask: SubtaskIndex(subtask), number };
        for (covered, part) in [
            (true, part(token(u64::MAX, 1), 0, 2)),
            (false, part(token(u64::MAX, 1), 0, 3)),
            (false, part(token(u64::MAX, 1), 1, 0)),
            (true, part(token(1, 2), 1, 4)),
            (false, part(token(1, 3), 1, 4)),
        ] {
            assert_eq!(whole.covered.covers(part), covered, "{part:?}");
        }
        let nothing = own("m");
        assert_eq!(FileSinkState::of_restored(own("m"), &[]).expect("nothing"), nothing);
        let other = FileSinkState::of_restored(own("n"), &restored).expect("ours");
        assert_eq!(
            (other.parts, other.covered),
            (whole.parts, CoveredParts::default()),
            "another job wrote them"
        );
        let strange = SinkState { values: vec![Value::Integer(1)], ..state(0, &states[0]) };
        assert!(FileSinkState::of_restored(own("m"), &[strange]).is_err());
    }

    #[test]
    fn old_attempts_are_dropped() {
        let mut saved = FileSinkState { mark: "m".to_owned(), ..FileSinkState::default() };
        let tokens = (1..20)
            .flat_map(|attempt| (0..100).map(move |subtask| (token(1, attempt), SubtaskIndex(subtask))));
        tokens.for_each(|(token, subtask)| saved.covered.cover(token, subtask, 1));
        let kept = FileSinkState::of_restored(own("m"), &[state(0, &saved)]).expect("ours").covered.0;
        let attempts: BTreeSet<u32> = kept.keys().map(|(token, _)| token.attempt.0).collect();
        assert_eq!((kept.len(), attempts), (1_000, (10..20).collect()));
    }

    #[test]
    fn small_parts_are_joined_and_rows_are_written_again_once_per_level() {
        let (mut parts, mut written) = (Vec::new(), 0);
        let part = |bytes, level| FilePart { name: String::new(), bytes, hash: None, level };
        for cuts in 1..=40_000u64 {
            parts.push(part(7, 0));
            while let Some(range) = parts_to_merge(&parts, MERGED_BYTES_MAX, |_| true) {
                let (bytes, level) =
                    (parts[range.clone()].iter().map(|part| part.bytes).sum(), parts[range.start].level);
                written += bytes;
                parts.splice(range, [part(bytes, level + 1)]);
            }
            assert!(
                parts.len() <= 31 * 4 && written <= 3 * 7 * cuts,
                "{} parts, {written} bytes",
                parts.len()
            );
            assert_eq!(parts.iter().map(|part| part.bytes).sum::<u64>(), 7 * cuts);
        }
        assert!(
            parts_to_merge(&vec![part(1 << 30, 0); 100], MERGED_BYTES_MAX, |_| true).is_none(),
            "large parts are left alone"
        );
    }
}
