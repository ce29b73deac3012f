//! Carries faults out, and takes them back. `run.rs` says which and when; what a fault chooses (the victim,
//! the direction, how slow) follows from its seed, and from who leads and who has tasks at that moment.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_launcher::{Process, limit_files};

use crate::cluster::{Cluster, Role};
use crate::fault::{Kind, Need};
use crate::ground::Machine;
use crate::network::{Link, Links};
use crate::schedule::Planned;
use crate::subject::Subject;
use crate::watch;

/// What a squeezed worker may take in addition to what it has.
const SQUEEZED_BYTES: u64 = 16 << 20;
/// How often to ask who leads: on a busy machine an answer may be late.
const LEADER_QUESTIONS: usize = 5;
/// How long a kill waits for a compaction, where state has spilled.
const COMPACTION_WAIT: Duration = Duration::from_secs(30);

/// Everything that can be broken.
pub struct World<'a> {
    /// The nodes.
    pub cluster: Cluster,
    /// The jobs and their servers.
    pub subject: &'a dyn Subject,
    /// What the machine has.
    pub machine: Machine,
}

/// How a fault is taken back.
enum Undo {
    Return(Vec<usize>),
    Wake(usize),
    Links,
    Disk(usize),
    Subject(Kind),
    Clock(usize),
    Memory,
}

/// A fault that is there.
pub struct Active {
    /// What it hit, and how hard.
    pub target: String,
    undo: Undo,
}

impl World<'_> {
    /// Why a kind of fault cannot be had here; `None` if it can.
    pub fn lacks(&self, kind: Kind) -> Option<String> {
        let coordinators = self.cluster.with_role(Role::Coordinator).len();
        match kind.need()? {
            Need::Coordinators => (coordinators < 2).then(|| "needs several coordinators".to_owned()),
            Need::Store | Need::Broker | Need::Database | Need::NamedJob => {
                self.subject.lacks(kind).map(str::to_owned)
            }
            Need::Prlimit => {
                let is_missing = Command::new("prlimit").arg("--version").output().is_err();
                is_missing.then(|| "needs prlimit: apt-get install util-linux".to_owned())
            }
            Need::Faketime => {
                let is_missing = self.machine.faketime.is_none();
                is_missing.then(|| "needs libfaketime: apt-get install faketime".to_owned())
            }
            Need::MemoryGroup => {
                let is_missing = self.machine.memory_group.is_none();
                is_missing.then(|| "needs the right to make control groups for memory".to_owned())
            }
        }
    }

    /// The coordinator that leads, by its own word; the first one if nobody does at the moment.
    fn leader(&self) -> usize {
        let coordinators = self.cluster.with_role(Role::Coordinator);
        let term = |index: &usize| {
            let text = watch::fetch(self.cluster.nodes[*index].address)?;
            let leads = watch::value(&text, "weir_coordinator_isLeader")? > 0.0;
            leads.then(|| watch::value(&text, "weir_coordinator_leaderTerm").unwrap_or(0.0) as u64)
        };
        let newest = |_| coordinators.iter().filter_map(|index| Some((term(index)?, *index))).max();
        (0..LEADER_QUESTIONS).find_map(newest).map_or(coordinators[0], |(_, index)| index)
    }

    /// Begins a fault. `at_work` are the nodes with running tasks.
    ///
    /// **Errors**: it could not be done, with the reason.
    pub fn begin(&mut self, planned: &Planned, at_work: &[usize]) -> Result<Active, String> {
        // A kill must not hide that its victim had ended already.
        self.cluster.notice_endings();
        let mut random = SplitMix64::new(planned.seed);
        let (workers, coordinators) =
            (self.cluster.with_role(Role::Worker), self.cluster.with_role(Role::Coordinator));
        let is_up = |index: usize| self.cluster.nodes[index].process.is_some();
        let victims = worth_hitting(&workers, is_up, at_work);
        let worker = victims[random.below(victims.len() as u64) as usize];
        match planned.kind {
            Kind::KillWorker => Ok(self.kill_worker(worker)),
            Kind::KillAllWorkers => Ok(self.kill(workers)),
            Kind::KillLeader => Ok(self.kill(vec![self.leader()])),
            Kind::KillAllCoordinators => Ok(self.kill(coordinators)),
            Kind::KillFollower => {
                let leader = self.leader();
                let others: Vec<usize> = coordinators.into_iter().filter(|index| *index != leader).collect();
                Ok(self.kill(vec![others[random.below(others.len() as u64) as usize]]))
            }
            Kind::PauseWorker => self.pause(worker),
            Kind::PauseLeader => self.pause(self.leader()),
            Kind::PartitionWorker | Kind::OneWayWorker | Kind::Delay | Kind::Loss => {
                Ok(self.link(planned.kind, worker, &mut random))
            }
            Kind::PartitionLeader | Kind::OneWayLeader => {
                Ok(self.link(planned.kind, self.leader(), &mut random))
            }
            Kind::SlowLink | Kind::Reset => {
                let victim = random.below(self.cluster.nodes.len() as u64) as usize;
                Ok(self.link(planned.kind, victim, &mut random))
            }
            Kind::FullDisk => self.fill_disk(worker),
            Kind::ClockJump => self.set_clock(&mut random),
            Kind::MemoryPressure => self.squeeze(worker),
            kind => Ok(Active { target: self.subject.begin(kind, &mut random)?, undo: Undo::Subject(kind) }),
        }
    }

    /// One with spilled state is killed during a compaction, if one comes soon.
    fn kill_worker(&mut self, victim: usize) -> Active {
        let (node, begun) = (&self.cluster.nodes[victim], Instant::now());
        let metrics = watch::fetch(node.address).unwrap_or_default();
        let has_spilled = watch::value(&metrics, weir_core::metric::ROCKSDB_LIVE_SST_FILES_SIZE) > Some(0.0);
        let mut is_compacting = false;
        while has_spilled
            && !is_compacting
            && begun.elapsed() < COMPACTION_WAIT
            && !self.subject.is_interrupted()
        {
            std::thread::sleep(Duration::from_millis(10));
            is_compacting = node.process.as_ref().is_some_and(compacts);
        }
        let mut fault = self.kill(vec![victim]);
        if is_compacting {
            fault.target += " during a compaction";
        }
        fault
    }

    fn kill(&mut self, victims: Vec<usize>) -> Active {
        victims.iter().for_each(|index| self.cluster.kill(*index));
        let target = match victims[..] {
            [victim] => self.cluster.nodes[victim].name.clone(),
            _ => format!("all {}", victims.len()),
        };
        Active { target, undo: Undo::Return(victims) }
    }

    fn pause(&mut self, victim: usize) -> Result<Active, String> {
        let node = &self.cluster.nodes[victim];
        node.process.as_ref().ok_or("the process is down")?.signal(Signal::SIGSTOP);
        Ok(Active { target: node.name.clone(), undo: Undo::Wake(victim) })
    }

    fn link(&self, kind: Kind, victim: usize, random: &mut SplitMix64) -> Active {
        let node = &self.cluster.nodes[victim];
        let (both, mut how) = ((true, true), String::new());
        let ((out, back), link) = match kind {
            Kind::OneWayWorker | Kind::OneWayLeader => {
                let is_deaf = random.below(2) == 0;
                how = if is_deaf { " hears nothing" } else { " is not heard" }.to_owned();
                ((!is_deaf, is_deaf), Link::CUT)
            }
            Kind::Delay => {
                let delay = Duration::from_millis(10 + random.below(190));
                how = format!(" {} ms each way", delay.as_millis());
                (both, Link { delay, ..Link::default() })
            }
            Kind::Loss => {
                let percent = 1 + random.below(10);
                how = format!(" {percent} %");
                (both, Link { loss: percent as f64 / 100.0, ..Link::default() })
            }
            Kind::SlowLink => {
                let speed = 50_000 + random.below(450_000);
                how = format!(" {} kB/s", speed / 1000);
                (both, Link { speed, ..Link::default() })
            }
            Kind::Reset => (both, Link { resets: true, ..Link::default() }),
            _ => (both, Link::CUT),
        };
        set_links(&*self.cluster.network, node.place, (out, back), link);
        Active { target: format!("{}{how}", node.name), undo: Undo::Links }
    }

    fn fill_disk(&mut self, victim: usize) -> Result<Active, String> {
        let node = &mut self.cluster.nodes[victim];
        let is_starting = watch::get(node.address, "/healthz").is_none();
        limit_files(node.process.as_ref().ok_or("the worker is down")?, "0")?;
        node.exposure.had_no_disk_at_start |= is_starting;
        node.diskless_until = None;
        Ok(Active { target: node.name.clone(), undo: Undo::Disk(victim) })
    }

    fn set_clock(&self, random: &mut SplitMix64) -> Result<Active, String> {
        let victim = random.below(self.cluster.nodes.len() as u64) as usize;
        let seconds = 1 + random.below(600);
        let sign = if random.below(2) == 0 { '+' } else { '-' };
        let node = &self.cluster.nodes[victim];
        write_clock(&node.clock, &format!("{sign}{seconds}s\n"))?;
        Ok(Active { target: format!("{} {sign}{seconds} s", node.name), undo: Undo::Clock(victim) })
    }

    fn squeeze(&mut self, victim: usize) -> Result<Active, String> {
        let node = &mut self.cluster.nodes[victim];
        let process = node.process.as_ref().ok_or("the worker is down")?;
        let group = self.machine.memory_group.as_ref().ok_or("there is no control group")?;
        group.squeeze(process.id(), SQUEEZED_BYTES).map_err(|error| error.to_string())?;
        (node.exposure.was_squeezed, node.squeezed_until) = (true, None);
        Ok(Active { target: format!("{}, 16 MiB more", node.name), undo: Undo::Memory })
    }

    /// The process of a node, unless it has ended.
    fn running(&mut self, index: usize) -> Option<&mut Process> {
        let process = self.cluster.nodes[index].process.as_mut()?;
        (!process.has_ended()).then_some(process)
    }

    /// Takes a fault back.
    ///
    /// **Errors**: that could not be done.
    pub fn end(&mut self, fault: &Active) -> Result<(), String> {
        match &fault.undo {
            Undo::Return(nodes) => {
                nodes.iter().for_each(|index| self.cluster.nodes[*index].is_held = false);
            }
            Undo::Wake(index) => {
                // It may have been killed meanwhile.
                self.running(*index).into_iter().for_each(|process| process.signal(Signal::SIGCONT));
            }
            Undo::Links => self.cluster.network.heal(),
            Undo::Disk(index) => {
                self.cluster.end_full_disk(*index);
                // A worker that has ended for want of a disk is started again without the limit.
                let process = self.running(*index);
                return process.map_or(Ok(()), |process| limit_files(process, "unlimited"));
            }
            Undo::Subject(kind) => return self.subject.end(*kind),
            Undo::Clock(index) => return write_clock(&self.cluster.nodes[*index].clock, "+0s\n"),
            Undo::Memory => {
                self.cluster.end_squeeze();
                let mut group = self.machine.memory_group.iter();
                return group.try_for_each(|group| group.release()).map_err(|error| error.to_string());
            }
        }
        Ok(())
    }
}

/// Whether one of RocksDB's compaction threads is running. Its metric would tell too late.
fn compacts(process: &Process) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.id())).into_iter().flatten().flatten();
    let mut states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    states.any(|state| state.contains("(rocksdb:low) R"))
}

/// The workers that a fault chooses from: those with tasks, else those that are up, else all.
fn worth_hitting(workers: &[usize], is_up: impl Fn(usize) -> bool, at_work: &[usize]) -> Vec<usize> {
    let up: Vec<usize> = workers.iter().copied().filter(|index| is_up(*index)).collect();
    let with_tasks: Vec<usize> = up.iter().copied().filter(|index| at_work.contains(index)).collect();
    [with_tasks, up].into_iter().find(|some| !some.is_empty()).unwrap_or_else(|| workers.to_vec())
}

/// Replaces the file of a clock at once: libfaketime ends a process that reads what is no time.
fn write_clock(clock: &Path, deviation: &str) -> Result<(), String> {
    let next = clock.with_extension("next");
    let written = std::fs::write(&next, deviation).and_then(|()| std::fs::rename(&next, clock));
    written.map_err(|error| error.to_string())
}

/// Sets the links between a place and all others.
fn set_links(network: &dyn Links, place: u8, (out, back): (bool, bool), link: Link) {
    for other in network.places().filter(|other| *other != place) {
        if out {
            network.set(place, other, link);
        }
        if back {
            network.set(other, place, link);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_prefer_workers_with_tasks() {
        assert_eq!(worth_hitting(&[3, 4, 5], |_| true, &[3, 5]), [3, 5]);
        assert_eq!(worth_hitting(&[3, 4, 5], |index| index != 3, &[3]), [4, 5]);
        assert_eq!(worth_hitting(&[3, 4, 5], |_| false, &[3]), [3, 4, 5]);
    }
}
