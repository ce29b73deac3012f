//! The kinds of faults: what each is called, and what it needs (pure). `schedule.rs` draws them, `inject.rs`
//! carries them out. A fault whose need is missing is skipped, and the report names it.

use std::fmt;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "`about` describes each")]
pub enum Kind {
    KillWorker,
    KillAllWorkers,
    KillLeader,
    KillFollower,
    KillAllCoordinators,
    PauseWorker,
    PauseLeader,
    PartitionWorker,
    PartitionLeader,
    OneWayWorker,
    OneWayLeader,
    Delay,
    Loss,
    SlowLink,
    Reset,
    FullDisk,
    StoreErrors,
    StoreSlow,
    StoreGone,
    KillBroker,
    KillDatabase,
    LostAnswers,
    ClockJump,
    MemoryPressure,
    StopJob,
    RescaleJob,
    UpgradeJob,
}

/// What a fault needs besides the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// Several coordinators.
    Coordinators,
    /// Checkpoints in an S3 store.
    Store,
    /// A workload with Kafka.
    Broker,
    /// A workload with tables.
    Database,
    /// The library that gives processes another clock.
    Faketime,
    /// Control groups that this process may make.
    MemoryGroup,
    /// The program that limits the files of another process.
    Prlimit,
    /// A named job.
    NamedJob,
}

/// What a fault changes, or relies on, while it lasts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    /// The processes of the workers: one that is dead or frozen cannot be hit again.
    Workers,
    /// The processes of the coordinators, and who leads: it cannot be asked while they elect.
    Coordinators,
    /// All links: any two nodes share one, and they are healed at once.
    Links,
    Store,
    Broker,
    Database,
    Clocks,
}

use Kind::*;

impl Kind {
    /// What an operator does to a job on purpose.
    pub const ORDERS: [Kind; 3] = [StopJob, RescaleJob, UpgradeJob];

    /// All others.
    pub const ALL: [Kind; 24] = [
        KillWorker,
        KillAllWorkers,
        KillLeader,
        KillFollower,
        KillAllCoordinators,
        PauseWorker,
        PauseLeader,
        PartitionWorker,
        PartitionLeader,
        OneWayWorker,
        OneWayLeader,
        Delay,
        Loss,
        SlowLink,
        Reset,
        FullDisk,
        StoreErrors,
        StoreSlow,
        StoreGone,
        KillBroker,
        KillDatabase,
        LostAnswers,
        ClockJump,
        MemoryPressure,
    ];

    /// Its name in scenarios, on the command line and in reports, and what it does.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            KillWorker => ("kill-worker", "SIGKILL of a worker"),
            KillAllWorkers => ("kill-all-workers", "SIGKILL of all workers at once"),
            KillLeader => ("kill-leader", "SIGKILL of the coordinator that leads"),
            KillFollower => ("kill-follower", "SIGKILL of another coordinator"),
            KillAllCoordinators => ("kill-all-coordinators", "SIGKILL of all coordinators at once"),
            PauseWorker => ("pause-worker", "a worker stands still (SIGSTOP) and wakes up later"),
            PauseLeader => ("pause-leader", "the coordinator that leads stands still and wakes up later"),
            PartitionWorker => ("partition-worker", "no packet reaches or leaves a worker"),
            PartitionLeader => ("partition-leader", "no packet reaches or leaves the leader"),
            OneWayWorker => ("one-way-worker", "a worker hears, or is heard, but not both"),
            OneWayLeader => ("one-way-leader", "the leader hears, or is heard, but not both"),
            Delay => ("delay", "packets of a node arrive later"),
            Loss => ("loss", "some packets of a node are lost"),
            SlowLink => ("slow-link", "a node has a slow line"),
            Reset => ("reset", "connections of a node are reset"),
            FullDisk => ("full-disk", "a worker cannot write to its disk"),
            StoreErrors => ("store-errors", "the checkpoint store answers 503"),
            StoreSlow => ("store-slow", "the checkpoint store answers late"),
            StoreGone => ("store-gone", "the checkpoint store breaks every connection"),
            KillBroker => ("kill-broker", "SIGKILL of the Kafka broker"),
            KillDatabase => ("kill-database", "the server that has the tables ends at once"),
            LostAnswers => ("lost-answers", "commits to tables take effect, and get no answer"),
            ClockJump => ("clock-jump", "the clock of a node jumps"),
            MemoryPressure => ("memory-pressure", "a worker gets less memory than it has in use"),
            StopJob => ("stop-job", "the job is stopped with a savepoint, and resumed"),
            RescaleJob => ("rescale-job", "the job gets another parallelism"),
            UpgradeJob => ("upgrade-job", "a new revision of the job is applied"),
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// What it does.
    pub fn about(self) -> &'static str {
        self.words().1
    }

    /// What it needs.
    pub fn need(self) -> Option<Need> {
        match self {
            KillFollower => Some(Need::Coordinators),
            StoreErrors | StoreSlow | StoreGone => Some(Need::Store),
            KillBroker => Some(Need::Broker),
            KillDatabase | LostAnswers => Some(Need::Database),
            ClockJump => Some(Need::Faketime),
            MemoryPressure => Some(Need::MemoryGroup),
            FullDisk => Some(Need::Prlimit),
            StopJob | RescaleJob | UpgradeJob => Some(Need::NamedJob),
            _ => None,
        }
    }

    fn occupies(self) -> &'static [Part] {
        match self {
            KillWorker | KillAllWorkers | PauseWorker | FullDisk | MemoryPressure => &[Part::Workers],
            KillLeader | KillFollower | KillAllCoordinators | PauseLeader => &[Part::Coordinators],
            PartitionLeader | OneWayLeader => &[Part::Links, Part::Coordinators],
            PartitionWorker | OneWayWorker | Delay | Loss | SlowLink | Reset => &[Part::Links],
            StoreErrors | StoreSlow | StoreGone => &[Part::Store],
            KillBroker => &[Part::Broker],
            KillDatabase | LostAnswers => &[Part::Database],
            ClockJump => &[Part::Clocks],
            StopJob | RescaleJob | UpgradeJob => &[Part::Workers, Part::Coordinators, Part::Links],
        }
    }

    /// Whether both can be held at the same time: neither undoes the other, or takes away what it needs to
    /// begin. Links and clocks need no process; they also hold for a node that comes back.
    pub fn goes_with(self, other: Kind) -> bool {
        self.occupies().iter().all(|part| !other.occupies().contains(part))
    }

    /// The kinds that a list names. `kill` names all whose names begin with it, `all` every kind but
    /// the orders.
    ///
    /// **Errors**: a word that names nothing.
    pub fn chosen(words: &[String]) -> Result<Vec<Kind>, String> {
        let (mut chosen, known) = (Vec::new(), [&Kind::ALL[..], &Kind::ORDERS].concat());
        for word in words {
            let is_named = |kind: &Kind| {
                let name = kind.name();
                (word == "all" && Kind::ALL.contains(kind))
                    || name == word
                    || name.starts_with(&format!("{word}-"))
            };
            let named: Vec<Kind> = known.iter().copied().filter(is_named).collect();
            if named.is_empty() {
                let all = Vec::from_iter(known.iter().map(|kind| kind.name())).join(", ");
                return Err(format!("there is no fault '{word}'; there are: {all}"));
            }
            chosen.extend(named);
        }
        chosen.sort();
        chosen.dedup();
        Ok(chosen)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(words: &[&str]) -> Result<Vec<Kind>, String> {
        Kind::chosen(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn words_name_kinds_and_families() {
        assert_eq!(chosen(&["all"]), Ok(Kind::ALL.into()));
        assert_eq!(chosen(&["pause", "delay", "pause-leader"]), Ok(vec![PauseWorker, PauseLeader, Delay]));
        assert_eq!(chosen(&["kill"]).map(|kinds| kinds.len()), Ok(7));
        assert!(chosen(&["kil"]).is_err_and(|why| why.contains("kill-worker")));
    }

    #[test]
    fn faults_go_together_unless_they_occupy_the_same() {
        assert!(Kind::ALL.into_iter().all(|kind| !kind.goes_with(kind)));
        let apart =
            [(Delay, Reset), (StoreSlow, StoreGone), (KillAllWorkers, FullDisk), (KillLeader, OneWayLeader)];
        assert!(apart.into_iter().all(|(one, other)| !one.goes_with(other) && !other.goes_with(one)));
        let together = [(KillWorker, KillLeader), (PartitionLeader, FullDisk), (StoreGone, ClockJump)];
        assert!(together.into_iter().all(|(one, other)| one.goes_with(other) && other.goes_with(one)));
    }
}
