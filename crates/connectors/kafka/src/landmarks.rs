//! *Landmarks* are records that a source has read, and can recognise in a mirror by timestamp and value
//! (pure). Whatever it has not read comes after each of them, in whatever order the timestamps are.
//!
//! A position keeps several at growing distances, because a mirror may lag, or have compacted the newest.

use weir_core::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::fetched::FetchedRun;

/// The field of a position, with texts `<offset> <timestamp> <hash>`. Earlier releases have none.
pub const FIELD: &str = "landmarks";
const COUNT_MAX: usize = 8;
/// A landmark is dropped while the one before it is less than so many times as far back as the one after it.
const SPREAD: i64 = 16;
/// Shorter distances count as so many records.
const NEAR: i64 = 64;

/// A record that was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Landmark {
    pub offset: i64,
    /// **Units**: milliseconds since 1970.
    pub time_ms: i64,
    hash: u64,
}

impl Landmark {
    /// `None` for a tombstone, which looks like any other, and for a record without a timestamp.
    pub fn of_record(offset: i64, time_ms: Option<i64>, value: Option<&[u8]>) -> Option<Landmark> {
        Some(Landmark { offset, time_ms: time_ms.filter(|time| *time >= 0)?, hash: xxh3_64(value?) })
    }

    /// The last record of a run.
    pub fn of_run(run: &FetchedRun) -> Option<Landmark> {
        let last = run.messages.last()?;
        let value = (!last.is_tombstone()).then(|| run.value(run.messages.len() - 1));
        Landmark::of_record(last.offset, run.time_ms, value)
    }

    /// Whether both have the same timestamp and value.
    pub fn is_like(self, other: Landmark) -> bool {
        (self.time_ms, self.hash) == (other.time_ms, other.hash)
    }
}

/// The landmarks of a partition, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Landmarks(pub Vec<Landmark>);

impl Landmarks {
    /// Adds the newest, and thins out the others.
    pub fn push(&mut self, new: Landmark) {
        let all = &mut self.0;
        // A reader goes back when the log was truncated.
        all.retain(|known| known.offset < new.offset);
        all.push(new);
        let distance = |known: Landmark| (new.offset - known.offset).max(NEAR);
        for at in (1..all.len() - 1).rev() {
            if distance(all[at - 1]) / SPREAD < distance(all[at + 1]) {
                all.remove(at);
            }
        }
        if all.len() > COUNT_MAX {
            all.remove(0);
        }
    }

    /// Encodes them for [`FIELD`].
    pub fn to_value(&self) -> Value {
        let text = |of: &Landmark| Value::Text(format!("{} {} {:x}", of.offset, of.time_ms, of.hash));
        Value::List(self.0.iter().map(text).collect())
    }

    /// Those of a position. One that cannot be read only makes a mirror replay more.
    pub fn of_position(position: &Value) -> Landmarks {
        let read = |text: &Value| {
            let mut words = text.as_text()?.split(' ');
            let (offset, time_ms) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            Some(Landmark { offset, time_ms, hash: u64::from_str_radix(words.next()?, 16).ok()? })
        };
        match position.as_map().and_then(|fields| fields.get(FIELD)) {
            Some(Value::List(texts)) => Landmarks(texts.iter().filter_map(read).collect()),
            _ => Landmarks::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_landmarks_bound_the_replay_of_a_mirror_that_lags() {
        for step in [1, 50, 1000] {
            let mut landmarks = Landmarks::default();
            for offset in (0..20_000).map(|run| run * step) {
                landmarks.push(Landmark { offset, time_ms: 0, hash: 0 });
                assert!(landmarks.0.len() <= COUNT_MAX);
                for lag in [0, 100, 5000, 100_000].into_iter().filter(|lag| *lag <= offset) {
                    let found = landmarks.0.iter().rfind(|known| known.offset <= offset - lag);
                    let replayed = offset - found.expect("one has arrived").offset;
                    assert!(replayed <= lag * SPREAD, "{step} {offset} {lag}: {landmarks:?}");
                }
            }
        }
    }

    /// Positions outlive the program that wrote them.
    #[test]
    fn golden_text() {
        let landmarks = Landmarks(Vec::from_iter(Landmark::of_record(7, Some(12), Some(b""))));
        assert_eq!(landmarks.to_value(), Value::List(vec!["7 12 2d06800538d394c2".into()]));
        assert_eq!(Landmarks::of_position(&Value::from([(FIELD, landmarks.to_value())])), landmarks);
    }
}
