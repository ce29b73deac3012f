//! Lets the partitions of a reader take turns (pure). `fetcher` tells what came, and pauses those that rest.
//!
//! An answer of a broker has room for one or two partitions with a backlog, and whenever its queue was full,
//! librdkafka asks for the same ones first. The others would get nothing until those are read to their end,
//! would become idle, and their rows would be late. So:
//!
//! - A partition with records that was passed over is owed a turn. While any is, those that have had theirs
//!   rest. A reader that keeps up passes nobody over, and pauses nothing.
//! - One that does not take its turn is out of reach, or in an open transaction. It is excused for a while.
//! - A partition with records is not silent, however long it waits for its turn.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::SplitIndex;

use crate::fetched::FetchedRun;

/// A turn: several answers, because a pause throws away what was fetched ahead. **Units**: bytes.
const TURN_BYTES: usize = 8 << 20;
/// The ends of partitions are looked at after so many bytes, or so much time.
const LOOK_BYTES: usize = TURN_BYTES / 4;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the others rest while no partition that is owed a turn gives anything.
const PATIENCE: Duration = Duration::from_secs(3);
/// The same if these have all been read to their end once: their records are likely in open transactions.
const PATIENCE_AT_END: Duration = Duration::from_millis(200);
/// How long nobody rests for a partition that has not taken its turn.
const EXCUSED_FOR: Duration = Duration::from_secs(30);

/// Whose turn it is.
#[derive(Debug, Default)]
pub struct Turns {
    partitions: BTreeMap<SplitIndex, PartitionTurn>,
    /// Partitions that were passed over, each with the offset at which its turn ends early.
    owed: BTreeMap<SplitIndex, i64>,
    /// When one of them has last given something, or nobody rested for them.
    owed_heard_at: Duration,
    resting: BTreeSet<SplitIndex>,
    /// All bytes that came; the same at the last look; when a look was last due.
    bytes: usize,
    looked_bytes: usize,
    looked_at: Option<Duration>,
}

#[derive(Debug, Default)]
struct PartitionTurn {
    /// Nothing before this offset is left to fetch, or it is in an open transaction.
    seen: i64,
    /// Where it ends, as far as a broker has told.
    end: Option<i64>,
    /// The last that came of it was its end.
    was_at_end: bool,
    /// Its bytes since the last round of turns.
    taken: usize,
    /// [`Turns::bytes`] when it last gave something, or had nothing to give.
    served_at: usize,
    /// It is owed no turn before this time.
    excused_until: Duration,
}

impl PartitionTurn {
    fn has_records(&self) -> bool {
        self.end.map_or(!self.was_at_end, |end| end > self.seen)
    }
}

impl Turns {
    /// Notes a fetch. `ends` has the partitions that are wanted, and is read only now and then.
    pub fn on_fetched(
        &mut self,
        runs: &[FetchedRun],
        now: Duration,
        ends: impl Iterator<Item = (SplitIndex, Option<i64>)>,
    ) {
        if self.resting.is_empty() || runs.iter().any(|run| self.owed.contains_key(&run.split)) {
            self.owed_heard_at = now;
        }
        runs.iter().for_each(|run| self.note(run));
        let is_due = self.looked_at.is_none_or(|at| now.saturating_sub(at) >= LOOK_INTERVAL);
        if is_due || self.bytes - self.looked_bytes >= LOOK_BYTES {
            self.look(&ends.collect(), now);
        }
        let has_excused = self.excuse_silent(now);
        if runs.is_empty() || has_excused {
            // Nobody is in the way: what follows the end of a partition is in an open transaction.
            for known in self.partitions.values_mut().filter(|known| known.was_at_end) {
                known.seen = known.seen.max(known.end.unwrap_or(0));
            }
        }
        if is_due {
            self.looked_at = Some(now);
        }
        if !self.owed.is_empty() {
            let served = self.partitions.iter().filter(|(_, known)| known.taken >= TURN_BYTES);
            self.resting.extend(served.map(|(split, _)| *split));
        } else if !self.resting.is_empty() {
            self.resting.clear();
            self.partitions.values_mut().for_each(|known| known.taken = 0);
        }
    }

    /// Partitions that have had their turn.
    pub fn resting(&self) -> &BTreeSet<SplitIndex> {
        &self.resting
    }

    /// Partitions with records that have not come yet: they must not become idle.
    pub fn backlogged(&self) -> impl Iterator<Item = SplitIndex> {
        self.partitions.iter().filter(|(_, known)| known.has_records()).map(|(split, _)| *split)
    }

    /// Ends the turns of partitions that give nothing while the others rest. Returns whether it did.
    fn excuse_silent(&mut self, now: Duration) -> bool {
        let is_at_end = |split| self.partitions.get(split).is_some_and(|known| known.was_at_end);
        let patience = if self.owed.keys().all(is_at_end) { PATIENCE_AT_END } else { PATIENCE };
        if self.owed.is_empty() || now.saturating_sub(self.owed_heard_at) < patience {
            return false;
        }
        for split in std::mem::take(&mut self.owed).into_keys() {
            self.partitions.entry(split).or_default().excused_until = now + EXCUSED_FOR;
        }
        true
    }

    fn note(&mut self, run: &FetchedRun) {
        let known = self.partitions.entry(run.split).or_default();
        self.bytes += run.lines.len();
        known.taken += run.lines.len();
        (known.seen, known.served_at) = (known.seen.max(run.seen), self.bytes);
        (known.was_at_end, known.excused_until) = (run.is_at_end, Duration::ZERO);
        let is_over = |until: &i64| run.is_at_end || known.seen >= *until || known.taken >= TURN_BYTES;
        if self.owed.get(&run.split).is_some_and(is_over) {
            self.owed.remove(&run.split);
        }
    }

    fn look(&mut self, ends: &BTreeMap<SplitIndex, Option<i64>>, now: Duration) {
        self.looked_bytes = self.bytes;
        self.partitions.retain(|split, _| ends.contains_key(split));
        self.owed.retain(|split, _| ends.contains_key(split));
        for (split, end) in ends {
            let new = || PartitionTurn { served_at: self.bytes, ..PartitionTurn::default() };
            let known = self.partitions.entry(*split).or_insert_with(new);
            known.end = *end;
            if !known.has_records() {
                known.served_at = self.bytes;
                self.owed.remove(split);
            } else if self.bytes - known.served_at >= TURN_BYTES
                && !self.resting.contains(split)
                && now >= known.excused_until
            {
                known.taken = 0;
                self.owed.entry(*split).or_insert(end.unwrap_or(i64::MAX));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_api::{MemoryBudget, ReaderContext, SourceEvent};
    use weir_testkit::source_contract::context;
    use weir_testkit::{KafkaBroker, TestSource};

    use super::*;
    use crate::KafkaSource;
    use crate::tests::{source, splits, tokio_run};

    /// A broker that always serves the first partition it may, a megabyte in each interval.
    #[test]
    fn backlogs_are_read_side_by_side_and_none_is_taken_for_silent() {
        let (mut turns, mut read) = (Turns::default(), [0; 16]);
        for step in 0..1000 {
            let served = (0..16).find(|at| !turns.resting().contains(&SplitIndex(*at))).expect("one goes on");
            read[served as usize] += 1;
            let (lines, seen) = (vec![0; 1 << 20], read[served as usize]);
            let run = FetchedRun { split: SplitIndex(served), lines, seen, ..FetchedRun::default() };
            let ends = (0..17).map(|at| (SplitIndex(at), Some(if at < 16 { 10_000 } else { 0 })));
            turns.on_fetched(&[run], LOOK_INTERVAL * step, ends);
            assert!(turns.backlogged().eq((0..16).map(SplitIndex)), "the empty one may become idle");
        }
        assert!(read.iter().all(|mib| (50..=75).contains(mib)), "{read:?}");
    }

    #[test]
    fn open_transaction_keeps_nobody_waiting() {
        let mut turns = Turns::default();
        let ends = || [(SplitIndex(0), Some(9)), (SplitIndex(1), Some(9))].into_iter();
        let end = FetchedRun { split: SplitIndex(1), seen: 5, is_at_end: true, ..FetchedRun::default() };
        turns.on_fetched(&[end], Duration::ZERO, ends());
        let busy = FetchedRun { lines: vec![0; TURN_BYTES], seen: 9, ..FetchedRun::default() };
        turns.on_fetched(&[busy], LOOK_INTERVAL, ends());
        assert_eq!((turns.resting().len(), turns.backlogged().count()), (1, 1));
        turns.on_fetched(&[], LOOK_INTERVAL + PATIENCE_AT_END, ends());
        assert_eq!((turns.resting().len(), turns.backlogged().count()), (0, 0));
    }

    /// The busy one rested until a fetch was empty: beside the trickle for an hour, and too briefly for a
    /// slow broker.
    #[test]
    fn partition_out_of_reach_holds_a_busy_one_up_for_a_while_and_no_longer() {
        for has_trickle in [true, false] {
            let (mut turns, mut rested) = (Turns::default(), Duration::ZERO);
            for step in 0..200 {
                let run = |split, bytes| {
                    let (split, lines) = (SplitIndex(split), vec![0; bytes]);
                    FetchedRun { split, lines, seen: i64::from(step), ..FetchedRun::default() }
                };
                let is_resting = turns.resting().contains(&SplitIndex(0));
                rested += LOOK_INTERVAL * u32::from(is_resting);
                let runs = [(!is_resting).then(|| run(0, 1 << 20)), has_trickle.then(|| run(2, 100))];
                let ends =
                    [10_000, 10_000, 0].into_iter().zip(0..).map(|(end, at)| (SplitIndex(at), Some(end)));
                turns.on_fetched(&Vec::from_iter(runs.into_iter().flatten()), LOOK_INTERVAL * step, ends);
            }
            assert_eq!(rested, PATIENCE, "with a trickle: {has_trickle}");
        }
    }

    #[test]
    fn small_worker_reads_of_every_partition_before_the_first_has_ended() {
        const COUNT: usize = 2400;
        let broker = KafkaBroker::start();
        tokio_run(async {
            broker.create_topic("in", 4).await;
            let row = format!("{{\"id\":1,\"name\":\"{}\"}}", "x".repeat(10_000));
            for partition in 0..4 {
                broker.produce("in", &vec![(partition, "k", Some(row.as_str())); COUNT]);
            }
            // As with small records: each answer fills the queue.
            let properties = weir_core::Value::from([("queued.min.messages", "10".into())]);
            let map = source(&broker, "in", &[("end", "latest".into()), ("properties", properties)]);
            let memory = MemoryBudget::new(96 << 20);
            let context = ReaderContext { memory, ..context(&map, splits(&map).await, 4, 10) };
            let mut reader = KafkaSource.reader(context).await.expect("opens");
            let mut read = [0; 4];
            loop {
                match reader.next().await.expect("reads") {
                    SourceEvent::Batch(batch) => {
                        read[batch.split.expect("of a partition").0 as usize] += batch.num_rows();
                    }
                    SourceEvent::EndOfInput => break,
                    _ => assert!(!read.contains(&0), "{read:?}"),
                }
            }
            assert_eq!(read, [COUNT; 4], "pauses lose and repeat nothing");
        });
    }
}
