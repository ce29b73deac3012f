//! What is broken under a job, and how.

use std::fmt;
use std::time::Duration;

use nix::sys::signal::Signal;

use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_launcher::limit_files;

use super::store::BrokenStore;
use crate::Cluster;

/// Longer than a coordinator waits for a silent worker.
const PAUSE: Duration = Duration::from_millis(5500);
/// How long a disk is full.
const FULL: Duration = Duration::from_millis(1500);
/// Requests to the checkpoint store that are cut.
const CUTS: u64 = 10;
/// Lease of the workers when the coordinator is away for longer, and how long it is away then.
const SHORT_LEASE: (&str, Duration) = ("3 s", Duration::from_millis(3400));
/// Lease of the workers when it is back in time, however busy the machine is.
const LONG_LEASE: &str = "15 s";

/// What is done to a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// One of two workers dies.
    KillWorker,
    /// Both workers die.
    KillAllWorkers,
    /// The coordinator dies, and is away for longer than the workers' lease: they end their tasks.
    KillCoordinator,
    /// The coordinator dies and is back within the lease: no task may notice.
    RestartCoordinator,
    /// The same, and one of two workers dies while it is away.
    RestartCoordinatorLoseWorker,
    /// The whole cluster dies and is started again.
    KillEverything,
    /// A worker is paused for longer than its lease, then continues, and must not write.
    PauseWorker,
    /// Requests to the S3 server that holds the checkpoints are cut, and mostly a worker dies meanwhile.
    CutStore,
    /// For a while a worker can write to no disk: not its state, not its part of checkpoints, not its output.
    FullDisk,
}

impl Fault {
    /// All of them.
    pub const ALL: [Fault; 9] = [
        Fault::KillWorker,
        Fault::KillAllWorkers,
        Fault::KillCoordinator,
        Fault::RestartCoordinator,
        Fault::RestartCoordinatorLoseWorker,
        Fault::KillEverything,
        Fault::PauseWorker,
        Fault::CutStore,
        Fault::FullDisk,
    ];

    /// The lease of the workers; the default when absent.
    pub(super) fn lease(self) -> Option<&'static str> {
        match self {
            Fault::KillCoordinator => Some(SHORT_LEASE.0),
            Fault::RestartCoordinator | Fault::RestartCoordinatorLoseWorker => Some(LONG_LEASE),
            _ => None,
        }
    }

    /// Does it, and brings back as many processes as died. `store` is that of the job's checkpoints, when
    /// requests to it are to be cut.
    pub(super) fn inject(self, cluster: &mut Cluster, store: Option<&BrokenStore>, random: &mut SplitMix64) {
        let index = random.below(2) as usize;
        match self {
            Fault::KillWorker => {
                cluster.workers[index].signal(Signal::SIGKILL);
                cluster.add_worker(2);
            }
            Fault::KillAllWorkers => {
                cluster.workers.iter().take(2).for_each(|worker| worker.signal(Signal::SIGKILL));
                cluster.add_worker(2);
                cluster.add_worker(2);
            }
            Fault::KillCoordinator => cluster.restart_coordinator_after(SHORT_LEASE.1),
            Fault::RestartCoordinator => {
                cluster.restart_coordinator_after(Duration::from_millis(random.below(1000)))
            }
            Fault::RestartCoordinatorLoseWorker => {
                cluster.without_coordinator(|cluster| {
                    cluster.workers[index].signal(Signal::SIGKILL);
                    std::thread::sleep(Duration::from_millis(random.below(1000)));
                });
                cluster.add_worker(2);
            }
            Fault::KillEverything => {
                cluster.workers.iter().for_each(|worker| worker.signal(Signal::SIGKILL));
                cluster.restart_coordinator();
                cluster.add_worker(2);
                cluster.add_worker(2);
            }
            Fault::PauseWorker => {
                cluster.workers[index].signal(Signal::SIGSTOP);
                std::thread::sleep(PAUSE);
                cluster.workers[index].signal(Signal::SIGCONT);
            }
            Fault::CutStore => {
                let killed_at = random.below(CUTS * 3 / 2);
                for cut in 0..CUTS {
                    store.into_iter().for_each(|store| store.cut(random));
                    if cut == killed_at {
                        cluster.workers[index].signal(Signal::SIGKILL);
                        cluster.add_worker(2);
                    }
                    std::thread::sleep(Duration::from_millis(random.below(200)));
                }
            }
            Fault::FullDisk => {
                let limit = |bytes| limit_files(&cluster.workers[index], bytes).expect("a process of ours");
                limit("0");
                std::thread::sleep(FULL);
                limit("unlimited");
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::KillWorker => "kill a worker",
            Fault::KillAllWorkers => "kill all workers",
            Fault::KillCoordinator => "kill the coordinator",
            Fault::RestartCoordinator => "restart the coordinator in time",
            Fault::RestartCoordinatorLoseWorker => "the same, and a worker dies meanwhile",
            Fault::KillEverything => "kill the whole cluster",
            Fault::PauseWorker => "pause a worker",
            Fault::CutStore => "cut store requests",
            Fault::FullDisk => "fill a disk",
        })
    }
}
