//! One run: members, clients, failures, and what must hold at its end.

mod client;
mod machine;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType};
use tokio::task::JoinHandle;
use weir_core::planted;
use weir_core::random::{Random, SplitMix64};
use weir_raft::{Disk, Handle, MemberId, Node, NodeError, NodeOptions, first_snapshot, member_address};

use client::Counters;
use machine::{Network, SimulatedClock, SimulatedDisk};

/// How long failures and clients go on.
const LENGTH: Duration = Duration::from_secs(20);
/// How long the members may take to agree after the last failure.
const HEALING: Duration = Duration::from_secs(40);

/// What happened in a run.
#[derive(PartialEq, Eq, Debug)]
pub struct Outcome {
    /// Answered changes.
    pub changes: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Simulated seconds.
    pub seconds: u64,
    /// Over the table at the end.
    pub digest: Vec<u8>,
}

/// The leaders of each term, as the members say.
pub type Leaders = Arc<Mutex<BTreeMap<u64, MemberId>>>;

/// Everything that a run consists of.
pub struct Cluster {
    pub handles: Arc<Mutex<BTreeMap<MemberId, Handle>>>,
    pub network: Network,
    pub leaders: Leaders,
    disks: BTreeMap<MemberId, SimulatedDisk>,
    running: BTreeMap<MemberId, JoinHandle<NodeError>>,
    /// When members start again that are down.
    down: BTreeMap<MemberId, tokio::time::Instant>,
    random: SplitMix64,
}

/// Plays the run of a seed.
///
/// **Errors**: what must never happen, and did.
pub fn play(seed: u64, bug: Option<&'static str>) -> Result<Outcome, String> {
    planted::plant_here(bug);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let outcome = runtime.expect("a runtime").block_on(Cluster::new(seed).run());
    planted::plant_here(None);
    outcome
}

/// Starts one member, adds two, and starts the first again where it reaches neither of them.
///
/// **Errors**: it leads, or a majority could be lost by removing a member.
pub fn grow_from_one(seed: u64) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let mut cluster = Cluster::of(1, SplitMix64::new(seed));
        cluster.disks.values().for_each(SimulatedDisk::heal);
        cluster.start(1);
        let first = cluster.handles.lock()[&1].clone();
        let voters = async |cluster: &mut Cluster, count: usize| {
            let votes = |handle: &Handle| handle.status().borrow().members.values().filter(|v| **v).count();
            for _ in 0..600 {
                cluster.wait(Duration::from_millis(100)).await?;
                if votes(&first) == count && first.status().borrow().is_leading {
                    return Ok(());
                }
            }
            Err(format!("there are never {count} voters: {:?}", first.status().borrow()))
        };
        voters(&mut cluster, 1).await?;
        for id in [2, 3] {
            first.add_member(id, format!("host:{id}")).await.map_err(|error| error.to_string())?;
            // Without an answer of the new member it does not vote, and so cannot be missed.
            cluster.wait(Duration::from_secs(5)).await?;
            assert!(!first.status().borrow().members[&id], "a member that never ran votes");
            let disk = SimulatedDisk::new(cluster.random.next_u64(), None);
            disk.heal();
            cluster.disks.insert(id, disk);
            cluster.start(id);
            voters(&mut cluster, id as usize).await?;
        }
        for _ in 0..200 {
            cluster.wait(Duration::from_millis(10)).await?;
            let active = first.status().borrow().progress.values().all(|progress| progress.is_active);
            assert!(active, "a member that runs seems to be down");
        }
        cluster.send_what_kills().await;
        cluster.wait(Duration::from_secs(2)).await?;
        cluster.stop(2);
        cluster.down.clear();
        cluster.wait(Duration::from_secs(2)).await?;
        first.remove_member(3).await.expect_err("1 could not lead without 2");
        cluster.start(2);
        cluster.wait(Duration::from_secs(2)).await?;
        cluster.running.remove(&1).expect("it runs").abort();
        for id in [2, 3] {
            cluster.network.part(1, id);
            cluster.network.part(id, 1);
        }
        cluster.start(1);
        for _ in 0..100 {
            cluster.wait(Duration::from_millis(100)).await?;
            let status = cluster.handles.lock()[&1].status().borrow().clone();
            if status.leader == Some(1) {
                return Err(format!("it leads alone: {status:?}"));
            }
        }
        Ok(())
    })
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let mut random = SplitMix64::new(seed);
        let count = [3, 3, 5][random.below(3) as usize];
        Self::of(count, random)
    }

    fn of(count: MemberId, mut random: SplitMix64) -> Cluster {
        let handles = Arc::default();
        let network = Network::new(random.next_u64(), Arc::clone(&handles));
        let members: BTreeMap<MemberId, String> = (1..=count).map(|id| (id, format!("host:{id}"))).collect();
        let first = first_snapshot(&members, Default::default(), 1);
        let disk = |id: &MemberId| (*id, SimulatedDisk::new(random.next_u64(), Some(first.clone())));
        let disks = members.keys().map(disk).collect();
        let (running, down) = (BTreeMap::new(), BTreeMap::new());
        Cluster { handles, network, leaders: Leaders::default(), disks, running, down, random }
    }

    async fn run(mut self) -> Result<Outcome, String> {
        for id in self.disks.keys().copied().collect::<Vec<_>>() {
            self.start(id);
        }
        let counters = Counters::default();
        let (clients, began) = (3, tokio::time::Instant::now());
        let clients: Vec<_> = (0..clients)
            .map(|_| {
                let seed = self.random.next_u64();
                tokio::spawn(client::count(seed, Arc::clone(&self.handles), counters.clone()))
            })
            .collect();
        while began.elapsed() < LENGTH {
            self.fail_somewhere().await?;
            let pause = Duration::from_millis(20 + self.random.below(800));
            self.wait(pause).await?;
            counters.check()?;
        }
        counters.close();
        self.network.heal();
        for client in clients {
            client.await.map_err(|error| format!("a client panicked: {error}"))?;
        }
        let digest = self.until_all_agree(&counters).await?;
        let leaders = self.leaders.lock().len() as u64;
        Ok(Outcome { changes: counters.answered(), leaders, seconds: began.elapsed().as_secs(), digest })
    }

    fn start(&mut self, id: MemberId) {
        let options = NodeOptions {
            id,
            election_timeout: Duration::from_millis(750),
            seed: self.random.next_u64(),
            snapshot_after_bytes: 2000,
        };
        let disk = self.disks[&id].clone();
        let opened = Node::open(options, disk, Arc::new(SimulatedClock::start()), self.network.sender(id));
        let (node, handle) = opened.expect("its disk is whole");
        tokio::spawn(watch_leaders(handle.clone(), Arc::clone(&self.leaders), self.network.clone()));
        self.handles.lock().insert(id, handle);
        self.running.insert(id, tokio::spawn(node.run()));
    }

    /// Sends messages to every member on which the raft crate panics.
    async fn send_what_kills(&self) {
        let handles = self.handles.lock().clone();
        for (to, handle) in handles {
            let term = handle.status().borrow().term;
            for kind in [MessageType::MsgReadIndex, MessageType::MsgReadIndexResp, MessageType::MsgHeartbeat]
            {
                let from = if to == 1 { 2 } else { 1 };
                let mut message = Message { from, to, term, commit: 1 << 40, ..Message::default() };
                message.set_msg_type(kind);
                handle.receive(&format!("host:{from}"), &raft_prost::Message::encode_to_vec(&message)).await;
            }
        }
    }

    fn stop(&mut self, id: MemberId) {
        if let Some(task) = self.running.remove(&id) {
            task.abort();
            self.handles.lock().remove(&id);
            let down = Duration::from_millis(self.random.below(3000));
            self.down.insert(id, tokio::time::Instant::now() + down);
        }
    }

    fn some_member(&mut self) -> MemberId {
        let ids: Vec<MemberId> = self.disks.keys().copied().collect();
        ids[self.random.below(ids.len() as u64) as usize]
    }

    async fn fail_somewhere(&mut self) -> Result<(), String> {
        match self.random.below(10) {
            0 | 1 => {
                let id = self.some_member();
                self.stop(id);
            }
            // The leader is the most interesting one.
            2 => {
                let leading = self.leading();
                leading.into_iter().for_each(|handle| self.stop(handle.id()));
            }
            3..=5 => {
                let (one, other) = (self.some_member(), self.some_member());
                self.network.part(one, other);
            }
            6 => {
                let cut_off = self.leading().map_or(1, |leader| leader.id());
                for id in self.disks.keys() {
                    self.network.part(cut_off, *id);
                    self.network.part(*id, cut_off);
                }
            }
            7 => self.network.heal(),
            8 => {
                let to = self.some_member();
                if let Some(leader) = self.leading() {
                    leader.hand_over(to).await;
                }
            }
            _ => self.change_members().await,
        }
        Ok(())
    }

    fn leading(&self) -> Option<Handle> {
        let handles = self.handles.lock();
        handles.values().find(|handle| handle.status().borrow().is_leading).cloned()
    }

    /// Adds a member with an empty disk, or removes one.
    async fn change_members(&mut self) {
        let Some(leader) = self.leading() else { return };
        let next = self.disks.keys().max().map_or(1, |last| last + 1);
        let patience = Duration::from_secs(2);
        if self.disks.len() <= 5 {
            let adding = leader.add_member(next, format!("host:{next}"));
            // Without an answer it may be a member or not; it is started, as an operator would.
            let _ = tokio::time::timeout(patience, adding).await;
            self.disks.insert(next, SimulatedDisk::new(self.random.next_u64(), None));
            self.start(next);
        } else {
            let removed = self.some_member();
            if let Ok(Ok(())) = tokio::time::timeout(patience, leader.remove_member(removed)).await {
                self.stop(removed);
                self.disks.remove(&removed);
                self.down.remove(&removed);
            }
        }
    }

    /// Lets time pass, and starts members again that are down.
    async fn wait(&mut self, length: Duration) -> Result<(), String> {
        let until = tokio::time::Instant::now() + length;
        while tokio::time::Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let ended = self.running.extract_if(.., |_, task| task.is_finished()).collect::<Vec<_>>();
            for (id, task) in ended {
                self.handles.lock().remove(&id);
                match task.await {
                    Ok(NodeError::Disk(_)) => {
                        let down = Duration::from_millis(self.random.below(2000));
                        self.down.insert(id, tokio::time::Instant::now() + down);
                    }
                    Ok(NodeError::Removed) => drop(self.disks.remove(&id)),
                    Ok(error) => return Err(format!("member {id} ended: {error}")),
                    Err(error) => return Err(format!("member {id} panicked: {error}")),
                }
            }
            let now = tokio::time::Instant::now();
            let back = self.down.extract_if(.., |_, at| *at <= now).collect::<Vec<_>>();
            for (id, _) in back {
                if self.disks.contains_key(&id) {
                    self.start(id);
                }
            }
            if let Some(broken) = self.network.broken() {
                return Err(broken);
            }
        }
        Ok(())
    }

    /// All members that the leader knows have the same table; its bytes.
    async fn until_all_agree(&mut self, counters: &Counters) -> Result<Vec<u8>, String> {
        self.disks.values().for_each(SimulatedDisk::heal);
        let began = tokio::time::Instant::now();
        loop {
            self.wait(Duration::from_millis(100)).await?;
            self.network.heal();
            if began.elapsed() > HEALING {
                let all = self.handles.lock();
                let all: Vec<_> = all.values().map(|handle| handle.status().borrow().clone()).collect();
                return Err(format!("the members do not agree: {all:?}"));
            }
            let Some(leader) = self.leading() else { continue };
            let status = leader.status().borrow().clone();
            let handles = self.handles.lock().clone();
            let members = status.members.keys().map(|id| handles.get(id));
            let Some(members) = members.collect::<Option<Vec<_>>>() else { continue };
            let is_done = |handle: &&Handle| handle.status().borrow().applied_index == status.last_index;
            if !members.iter().all(is_done) {
                continue;
            }
            let table = leader.read(Clone::clone);
            for member in members {
                if member.read(|other| *other != table) {
                    return Err(format!("member {} has another table than the leader", member.id()));
                }
            }
            assert!(status.members.keys().all(|id| member_address(&table, *id).is_some()), "all are reached");
            counters.check_at_end(&table)?;
            return Ok(table.encode());
        }
    }
}

/// No term has two leaders.
async fn watch_leaders(handle: Handle, leaders: Leaders, network: Network) {
    let mut status = handle.status();
    loop {
        let now = status.borrow_and_update().clone();
        if now.leader == Some(now.id) {
            let first = *leaders.lock().entry(now.term).or_insert(now.id);
            if first != now.id {
                network.report(format!("term {} has two leaders: {first} and {}", now.term, now.id));
            }
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps the compiler from calling the trait unused: [`SimulatedDisk`] is one.
const _: fn() = || {
    fn is_disk<T: Disk>() {}
    is_disk::<SimulatedDisk>();
};
