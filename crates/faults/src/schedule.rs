//! Which fault comes when (pure). Everything follows from the seed: the order of the kinds, how long each
//! lasts, how long the cluster is left alone afterwards, and what the injection draws for itself.

use std::time::Duration;

use weir_core::Random;
use weir_core::random::SplitMix64;

use crate::fault::Kind;

/// One fault that is to come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Planned {
    /// What.
    pub kind: Kind,
    /// How long it lasts.
    pub lasts: Duration,
    /// Whether the cluster may recover before the next one; otherwise that comes at once.
    pub then_recovers: bool,
    /// Where the injection takes its choices from.
    pub seed: u64,
}

/// All faults of a run, without end: each kind once in each turn, in another order every time.
pub struct Schedule {
    kinds: Vec<Kind>,
    turn: Vec<Kind>,
    random: SplitMix64,
}

impl Schedule {
    /// Begins with a seed.
    pub fn new(kinds: Vec<Kind>, seed: u64) -> Schedule {
        Schedule { kinds, turn: Vec::new(), random: SplitMix64::new(seed) }
    }

    /// The next faults that are held at the same time: the next one, and those of the rest of its turn that
    /// go with it and with each other, up to `most` in all. Empty if there are no kinds.
    pub fn next_together(&mut self, most: usize) -> Vec<Planned> {
        let mut group: Vec<Planned> = self.next().into_iter().collect();
        while group.len() < most {
            let fits = |kind: &Kind| group.iter().all(|held| held.kind.goes_with(*kind));
            let Some(place) = self.turn.iter().rposition(fits) else { break };
            let kind = self.turn.remove(place);
            group.push(self.draw(kind));
        }
        group
    }

    fn draw(&mut self, kind: Kind) -> Planned {
        let (least, most) = bounds(kind);
        let lasts = Duration::from_millis(least + self.random.below(most - least));
        let (then_recovers, seed) = (self.random.below(4) != 0, self.random.next_u64());
        Planned { kind, lasts, then_recovers, seed }
    }
}

impl Iterator for Schedule {
    type Item = Planned;

    fn next(&mut self) -> Option<Planned> {
        if self.turn.is_empty() {
            self.turn = self.kinds.clone();
            for last in (1..self.turn.len()).rev() {
                self.turn.swap(last, self.random.below(last as u64 + 1) as usize);
            }
        }
        let kind = self.turn.pop()?;
        Some(self.draw(kind))
    }
}

/// How long a fault lasts, in milliseconds. With the default lease of 2.75 s, some pauses and
/// partitions end before anybody is declared dead, and some after.
fn bounds(kind: Kind) -> (u64, u64) {
    match kind {
        // How long the process is away.
        Kind::KillWorker | Kind::KillAllWorkers | Kind::KillFollower | Kind::KillLeader => (100, 2500),
        Kind::KillAllCoordinators => (100, 4000),
        Kind::KillBroker | Kind::KillDatabase => (100, 1500),
        Kind::FullDisk | Kind::MemoryPressure => (1000, 3000),
        Kind::Reset | Kind::StopJob => (100, 1000),
        Kind::RescaleJob | Kind::UpgradeJob => (0, 1),
        _ => (1000, 7000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_turn_has_each_kind_once_and_follows_from_the_seed() {
        let schedule =
            |seed| Schedule::new(Kind::ALL.into(), seed).take(2 * Kind::ALL.len()).collect::<Vec<_>>();
        let first = schedule(7);
        for turn in first.chunks(Kind::ALL.len()) {
            let mut kinds: Vec<Kind> = turn.iter().map(|planned| planned.kind).collect();
            kinds.sort();
            assert_eq!(kinds, Kind::ALL);
        }
        assert_eq!(first, schedule(7));
        assert_ne!(first, schedule(8));
        assert_eq!(Schedule::new(Vec::new(), 1).next(), None);
    }

    #[test]
    fn one_at_a_time_is_the_plain_schedule() {
        let mut schedule = Schedule::new(Kind::ALL.into(), 7);
        for planned in Schedule::new(Kind::ALL.into(), 7).take(50) {
            assert_eq!(schedule.next_together(1), [planned]);
        }
        assert!(Schedule::new(Vec::new(), 1).next_together(2).is_empty());
    }

    #[test]
    fn faults_at_the_same_time_go_together_and_a_turn_still_has_each_kind_once() {
        for seed in 0..50 {
            let mut schedule = Schedule::new(Kind::ALL.into(), seed);
            let mut kinds: Vec<Kind> = Vec::new();
            while kinds.len() < Kind::ALL.len() {
                let group = schedule.next_together(3);
                assert!(group.len() == 3 || (group.len() < 3 && !kinds.is_empty()), "seed {seed}");
                for (place, one) in group.iter().enumerate() {
                    assert!(group[..place].iter().all(|other| other.kind.goes_with(one.kind)), "seed {seed}");
                }
                kinds.extend(group.iter().map(|planned| planned.kind));
            }
            kinds.sort();
            assert_eq!(kinds, Kind::ALL, "seed {seed}");
        }
    }
}
