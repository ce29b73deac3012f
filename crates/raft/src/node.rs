//! The node of a member: an event loop around the raft crate, which decides. It takes requests and messages,
//! writes to disk what the decisions need, sends messages, and applies committed entries to the table.
//!
//! Everything that arrives while the disk is busy is written together with the next sync. Nothing that
//! answers for an entry or a vote is sent before it is on disk. If the disk fails, the node ends, and its
//! process with it: a member that cannot remember must not take part.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, HardState, Message, MessageType, Snapshot};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use weir_core::planted::{self, planted};
use weir_core::random::{Random, SplitMix64};
use weir_core::{Clock, fail_point};

use crate::disk::Disk;
use crate::handle::{Answer, Handle, NotChanged, NotLeading, Progress, Request, Status};
use crate::membership::{self, MemberChange, MemberId, member_address};
use crate::output::logger;
use crate::storage::{LogStorage, Position};
use crate::table::{Command, Diverged, Effect, Table};

/// Requests and messages that may wait for the node.
const REQUESTS_MAX: usize = 1024;
/// Changes that may wait for a majority. More are refused.
const PROPOSALS_MAX: usize = 4096;
/// How many requests are handled together.
const BATCH_MAX: usize = 256;
/// Most bytes of entries in one message, unless a single one has more.
const MESSAGE_BYTES: u64 = 1024 * 1024;
/// Entries that stay in memory after they have become part of a snapshot, for members that are a little
/// behind.
const TAIL_ENTRIES: u64 = 1000;
/// A start applies the log again, and a command takes as long as the values that it changes, however short it
/// is. So many bytes of these count as one of the log.
const VALUE_BYTES_PER_LOG_BYTE: usize = 8;
/// A learner that lacks no more than this may vote.
const CAUGHT_UP_WITHIN: u64 = 100;
/// A snapshot that was not answered for so many election timeouts is sent again.
const SNAPSHOT_TIMEOUTS: usize = 8;

/// Sends an encoded message to a member at this address. Never waits; a message may be lost.
pub type SendMessage = Arc<dyn Fn(MemberId, &str, Vec<u8>) + Send + Sync>;

/// How a node runs.
#[derive(Clone, Copy, Debug)]
pub struct NodeOptions {
    /// Number of the member.
    pub id: MemberId,
    /// A member that hears nothing from the leader for this long, and up to twice as long, calls an election.
    pub election_timeout: Duration,
    /// Draws the exact timeouts.
    pub seed: u64,
    /// After so many bytes of commands, or twice the size of the table, a snapshot replaces the log.
    pub snapshot_after_bytes: usize,
}

/// Ticks of the election timeout; the leader gives a sign of life every second one.
const ELECTION_TICKS: usize = 15;
const HEARTBEAT_TICKS: usize = 2;

/// Why a node ends.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The log cannot be written.
    #[error("cannot write the log")]
    Disk(#[source] io::Error),
    /// Its table is wrong.
    #[error(transparent)]
    Diverged(#[from] Diverged),
    /// An entry or a snapshot cannot be read; perhaps a later version wrote it.
    #[error("cannot read an entry of the log: {0}")]
    Unreadable(String),
    /// It is no member any more.
    #[error("it was removed from the cluster; with an empty data directory it can join again")]
    Removed,
}

/// Who waits for an entry.
type Waiting = BTreeMap<u64, Answer<Effect>>;

/// The node of a member.
pub struct Node<D> {
    options: NodeOptions,
    raw: RawNode<LogStorage>,
    /// `None` while it is being written.
    disk: Option<D>,
    clock: Arc<dyn Clock>,
    tick: Pin<Box<dyn Future<Output = ()> + Send>>,
    random: SplitMix64,
    send: SendMessage,
    /// Where those who have sent something are reached. The table may not have it yet.
    senders: BTreeMap<MemberId, String>,
    requests: mpsc::Receiver<Request>,
    table: Arc<RwLock<Table>>,
    status: watch::Sender<Status>,
    /// The term that it leads in, or led in until now.
    led_term: Option<u64>,
    /// The last term of which it has applied its own first entry, and with it everything before.
    ready_term: u64,
    waiting: Waiting,
    /// Changes that came while another member was asked to lead.
    delayed: Vec<Request>,
    /// Who waits for a majority to confirm that this member leads, by number of the question.
    reads: BTreeMap<u64, Vec<Answer<()>>>,
    next_reads: Vec<Answer<()>>,
    last_read: u64,
    bytes_since_snapshot: usize,
    staging: Option<JoinHandle<io::Result<u64>>>,
    /// Ticks since a snapshot was sent to a member.
    installing: BTreeMap<MemberId, usize>,
    /// Ticks since each member was last known to answer, while this one leads.
    silence: BTreeMap<MemberId, usize>,
    /// Only with a planted bug.
    outdated: Table,
}

impl<D: Disk> Node<D> {
    /// Opens the log of a member. [`Node::run`] takes part in its cluster.
    ///
    /// **Errors**: a log that cannot be read.
    pub fn open(
        options: NodeOptions,
        mut disk: D,
        clock: Arc<dyn Clock>,
        send: SendMessage,
    ) -> io::Result<(Self, Handle)> {
        let kept = disk.load()?;
        let table = match &kept.snapshot {
            Some(snapshot) => Table::decode(snapshot.data.clone().into()).map_err(io::Error::other)?,
            None => Table::default(),
        };
        let table = Arc::new(RwLock::new(table));
        let storage = LogStorage::new(kept, Arc::clone(&table));
        let config = Config {
            id: options.id,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: storage.applied().index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: 64,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: 4 * crate::handle::COMMAND_BYTES_MAX as u64,
            ..Config::default()
        };
        let raw = RawNode::new(&config, storage, &logger()).map_err(io::Error::other)?;
        let (requests_tx, requests) = mpsc::channel(REQUESTS_MAX);
        let (status, status_rx) = watch::channel(Status { id: options.id, ..Status::default() });
        let handle =
            Handle { id: options.id, requests: requests_tx, table: Arc::clone(&table), status: status_rx };
        let tick = clock.sleep(options.election_timeout / ELECTION_TICKS as u32);
        let node = Node {
            options,
            raw,
            disk: Some(disk),
            clock,
            tick,
            random: SplitMix64::new(options.seed),
            send,
            senders: BTreeMap::new(),
            requests,
            table,
            status,
            led_term: None,
            ready_term: 0,
            waiting: Waiting::new(),
            delayed: Vec::new(),
            reads: BTreeMap::new(),
            next_reads: Vec::new(),
            last_read: 0,
            bytes_since_snapshot: 0,
            staging: None,
            installing: BTreeMap::new(),
            silence: BTreeMap::new(),
            outdated: Table::default(),
        };
        Ok((node, handle))
    }

    /// Takes part in the cluster until something is wrong with this member, and returns what.
    pub async fn run(mut self) -> NodeError {
        // First what is committed: it may have added members.
        if let Err(error) = self.work().await {
            return error;
        }
        if self.raw.raft.prs().conf().to_conf_state().voters == [self.options.id] {
            // There is nobody to wait for.
            let _ = self.raw.campaign();
        }
        loop {
            if let Err(error) = self.turn().await {
                return error;
            }
        }
    }

    /// Waits for something to do, and does it.
    async fn turn(&mut self) -> Result<(), NodeError> {
        self.work().await?;
        tokio::select! {
            biased;
            () = &mut self.tick => self.ticked(),
            Some(request) = self.requests.recv() => self.take(request),
        }
        for _ in 1..BATCH_MAX {
            let Ok(request) = self.requests.try_recv() else { break };
            self.take(request);
        }
        Ok(())
    }

    /// Works off everything that the raft crate has decided.
    async fn work(&mut self) -> Result<(), NodeError> {
        self.ask_majority();
        while self.raw.has_ready() {
            self.handle_ready().await?;
        }
        self.update_status();
        self.keep_log_short().await
    }

    /// Replaces the raft crate's unseeded election timeout, so that a simulation replays its elections. The
    /// crate draws only when it restarts its timer, and reads the timeout only in a tick.
    fn draw_election_timeout(&mut self) {
        if self.raw.raft.election_elapsed == 0 {
            let jitter = self.random.below(ELECTION_TICKS as u64) as usize;
            self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS + jitter);
        }
    }

    fn ticked(&mut self) {
        std::mem::take(&mut self.delayed).into_iter().for_each(|request| self.take(request));
        self.tick = self.clock.sleep(self.options.election_timeout / ELECTION_TICKS as u32);
        self.draw_election_timeout();
        self.raw.tick();
        if self.raw.raft.state == StateRole::Leader {
            self.listen();
            self.watch_members();
        } else {
            self.silence.clear();
        }
    }

    /// Counts how long each member has been silent. The raft crate forgets at every election timeout who has
    /// answered, so for a moment after it everybody would seem to be down.
    fn listen(&mut self) {
        let before = std::mem::take(&mut self.silence);
        let ticks = |(id, progress): (&MemberId, &raft::Progress)| {
            let ticks = if progress.recent_active { 0 } else { before.get(id).map_or(1, |ticks| ticks + 1) };
            (*id, ticks)
        };
        self.silence = self.raw.raft.prs().iter().map(ticks).collect();
    }

    /// Whether a member has answered within an election timeout, or this one has not led for so long.
    fn is_active(&self, id: MemberId) -> bool {
        id == self.options.id || self.silence.get(&id).is_none_or(|ticks| *ticks <= ELECTION_TICKS)
    }

    /// Lets learners vote that have caught up, and repeats snapshots that were lost.
    fn watch_members(&mut self) {
        let last = self.raw.raft.raft_log.last_index();
        let learners = self.raw.raft.prs().conf().to_conf_state().learners;
        let mut ready = None;
        let mut installing = BTreeMap::new();
        for (id, progress) in self.raw.raft.prs().iter() {
            let has_caught_up = progress.matched + CAUGHT_UP_WITHIN >= last && progress.matched > 0;
            if learners.contains(id) && self.is_active(*id) && has_caught_up {
                ready = ready.min(Some(*id)).or(Some(*id));
            }
            if progress.state == raft::ProgressState::Snapshot {
                installing.insert(*id, self.installing.get(id).map_or(1, |ticks| ticks + 1));
            }
        }
        for (id, ticks) in &mut installing {
            if *ticks > SNAPSHOT_TIMEOUTS * ELECTION_TICKS {
                *ticks = 0;
                self.raw.report_snapshot(*id, SnapshotStatus::Failure);
            }
        }
        self.installing = installing;
        if let Some(id) = ready.filter(|_| !self.raw.raft.has_pending_conf()) {
            tracing::info!(member = id, "a coordinator has caught up, and votes from now on");
            // If it is dropped, the next tick tries again.
            let _ = self.raw.propose_conf_change(Vec::new(), MemberChange::Voter(id).to_raft());
        }
    }

    fn leads(&self, term: u64) -> Result<(), NotChanged> {
        let raft = &self.raw.raft;
        let is_leader = raft.state == StateRole::Leader && raft.term == term;
        if is_leader { Ok(()) } else { Err(NotLeading { term: raft.term }.into()) }
    }

    fn take(&mut self, request: Request) {
        match request {
            // If it has lost its data and begun anew, its old cluster still sends to it. The two logs must
            // never meet.
            Request::Received { sender_address, message } if self.status.borrow().is_alone() => {
                if self.senders.insert(message.from, sender_address.clone()).is_none() {
                    tracing::warn!(sender_address, "ignores a coordinator that is no member of this cluster");
                }
            }
            // The raft crate panics on it. A leader sends it only to a member that has lost entries.
            Request::Received { message, .. }
                if message.get_msg_type() == MessageType::MsgHeartbeat
                    && message.commit > self.raw.raft.raft_log.last_index() =>
            {
                tracing::warn!(from = message.from, "ignored a sign of life that is ahead of the log");
            }
            Request::Received { sender_address, message } => {
                self.senders.insert(message.from, sender_address);
                if let Err(error) = self.raw.step(*message) {
                    tracing::debug!(%error, "ignored a message of another member");
                }
            }
            Request::Change { answer, .. } if self.waiting.len() + self.delayed.len() >= PROPOSALS_MAX => {
                let reason = format!("{PROPOSALS_MAX} changes wait for a majority of the coordinators");
                drop(answer.send(Err(NotChanged::Refused(reason))));
            }
            // It waits until another member leads, or has not taken over in time.
            Request::Change { .. } if self.raw.raft.lead_transferee.is_some() => self.delayed.push(request),
            Request::Change { term, command, answer } => match self.leads(term) {
                Ok(()) => {
                    let proposed = self.raw.propose(Vec::new(), command);
                    self.await_entry(proposed, answer);
                }
                Err(error) => drop(answer.send(Err(error))),
            },
            Request::Confirm { term, answer } => match self.leads(term) {
                Ok(()) if planted(planted::STALE_LEADER_ACTS) => drop(answer.send(Ok(()))),
                Ok(()) => self.next_reads.push(answer),
                Err(error) => drop(answer.send(Err(error))),
            },
            Request::ChangeMembers { change, answer } => match self.may_change(&change) {
                Ok(()) => {
                    let proposed = self.raw.propose_conf_change(Vec::new(), change.to_raft());
                    self.await_entry(proposed, answer);
                }
                Err(error) => drop(answer.send(Err(error))),
            },
            Request::HandOver { to } => self.raw.transfer_leader(to),
        }
    }

    fn may_change(&self, change: &MemberChange) -> Result<(), NotChanged> {
        self.leads(self.raw.raft.term)?;
        if *change == MemberChange::Removed(self.options.id) {
            return Err(NotChanged::Refused(
                "the leader cannot be removed: another one must lead first".to_owned(),
            ));
        }
        if self.raw.raft.has_pending_conf() {
            return Err(NotChanged::Refused("another change of the members is under way".to_owned()));
        }
        match change {
            MemberChange::Removed(id) => self.may_remove(*id),
            _ => Ok(()),
        }
    }

    /// Those who vote without this member must have a majority that answers. Otherwise nobody could lead any
    /// more, and nobody could add a member again.
    fn may_remove(&self, removed: MemberId) -> Result<(), NotChanged> {
        let progress = self.raw.raft.prs();
        let mut voters = progress.conf().to_conf_state().voters;
        if !voters.contains(&removed) {
            return Ok(());
        }
        voters.retain(|id| *id != removed);
        // Every member that is up has answered for the first entry of this leader.
        let has_answered = |id: MemberId| progress.get(id).is_some_and(|progress| progress.matched > 0);
        let is_active = |id: &&MemberId| self.is_active(**id) && has_answered(**id);
        let (active, all) = (voters.iter().filter(is_active).count(), voters.len());
        match active > all / 2 {
            true => Ok(()),
            false => Err(NotChanged::Refused(format!(
                "only {active} of the {all} coordinators that would be left and vote answer, and none could \
                 lead: start the silent ones again, or remove them first"
            ))),
        }
    }

    fn await_entry(&mut self, proposed: raft::Result<()>, answer: Answer<Effect>) {
        match proposed {
            Ok(()) => drop(self.waiting.insert(self.raw.raft.raft_log.last_index(), answer)),
            Err(error) => {
                drop(answer.send(Err(NotChanged::Refused(format!("the log takes nothing now: {error}")))))
            }
        }
    }

    /// Asks a majority once for everybody who wants to know whether this member leads.
    fn ask_majority(&mut self) {
        if !self.next_reads.is_empty() && self.raw.raft.commit_to_current_term() {
            self.last_read += 1;
            self.reads.insert(self.last_read, std::mem::take(&mut self.next_reads));
            self.raw.read_index(self.last_read.to_be_bytes().to_vec());
        }
    }

    async fn handle_ready(&mut self) -> Result<(), NodeError> {
        let mut ready = self.raw.ready();
        self.send(ready.take_messages());
        for confirmed in ready.take_read_states() {
            let number = <[u8; 8]>::try_from(&confirmed.request_ctx[..]).map_or(0, u64::from_be_bytes);
            let later = self.reads.split_off(&(number + 1));
            let answers = std::mem::replace(&mut self.reads, later).into_values().flatten();
            answers.for_each(|answer| drop(answer.send(Ok(()))));
        }
        let hard_state = ready.hs().cloned();
        if !ready.snapshot().is_empty() {
            let hard_state = hard_state.clone().unwrap_or_else(|| self.raw.store().hard_state().clone());
            self.install(ready.snapshot().clone(), hard_state).await?;
        }
        let entries = ready.take_entries();
        let mut early = Vec::new();
        if planted(planted::ACKNOWLEDGED_BEFORE_SYNC) {
            early = ready.take_persisted_messages();
        }
        self.send(early);
        if ready.must_sync() {
            let hard_state = hard_state.clone().filter(|_| !planted(planted::VOTE_NOT_DURABLE));
            let written = entries.clone();
            self.on_disk(move |disk| disk.append(hard_state.as_ref(), &written)).await?;
            fail_point::reached(fail_point::LOG_WRITTEN).await;
        }
        let store = self.raw.mut_store();
        store.append(&entries);
        if let Some(hard_state) = hard_state {
            store.set_hard_state(hard_state);
        }
        self.send(ready.take_persisted_messages());
        self.apply(ready.take_committed_entries()).await?;
        let mut more = self.raw.advance(ready);
        if let Some(commit) = more.commit_index() {
            self.raw.mut_store().set_commit(commit);
        }
        self.send(more.take_messages());
        self.apply(more.take_committed_entries()).await?;
        self.raw.advance_apply();
        Ok(())
    }

    /// Runs work that waits for the disk. Everything that arrives meanwhile is handled afterwards, together.
    async fn on_disk(
        &mut self,
        work: impl FnOnce(&mut D) -> io::Result<()> + Send + 'static,
    ) -> Result<(), NodeError> {
        let gone = || NodeError::Disk(io::Error::other("an earlier write was interrupted"));
        let mut disk = self.disk.take().ok_or_else(gone)?;
        let (disk, done) = if disk.is_instant() {
            let done = work(&mut disk);
            (disk, done)
        } else {
            let written = weir_blocking::spawn(move || {
                let done = work(&mut disk);
                (disk, done)
            });
            written.await.map_err(|error| NodeError::Disk(io::Error::other(error)))?
        };
        self.disk = Some(disk);
        done.map_err(NodeError::Disk)
    }

    fn send(&self, messages: Vec<Message>) {
        let table = self.table.read();
        for message in messages {
            let address = member_address(&table, message.to);
            match address.or_else(|| self.senders.get(&message.to).cloned()) {
                Some(address) => {
                    (self.send)(message.to, &address, raft_prost::Message::encode_to_vec(&message));
                }
                None => tracing::debug!(to = message.to, "a member without an address"),
            }
        }
    }

    /// The leader's snapshot replaces everything that this member has.
    async fn install(&mut self, snapshot: Snapshot, mut hard_state: HardState) -> Result<(), NodeError> {
        if let Some(staging) = self.staging.take() {
            // It writes to the same file. What it wrote is no longer needed.
            let _ = staging.await;
        }
        let table = Table::decode(snapshot.data.clone().into()).map_err(NodeError::Unreadable)?;
        let index = snapshot.get_metadata().index;
        tracing::info!(index, "takes over the state of the leader");
        hard_state.commit = hard_state.commit.max(index);
        self.raw.mut_store().restore(&snapshot);
        *self.table.write() = table;
        self.bytes_since_snapshot = 0;
        self.on_disk(move |disk| {
            disk.stage()(&snapshot)?;
            disk.adopt(&hard_state, &[])
        })
        .await
    }

    async fn apply(&mut self, entries: Vec<Entry>) -> Result<(), NodeError> {
        let unreadable = |error: raft_prost::DecodeError| NodeError::Unreadable(error.to_string());
        for entry in entries {
            let waiting = self.waiting.remove(&entry.index);
            let mut conf_state = None;
            let effect = match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => {
                    // The first entry of a leader, or a change of the members that raced with another one.
                    self.ready_term = entry.term;
                    Err(NotChanged::Refused("another change of the members is under way".to_owned()))
                }
                EntryType::EntryNormal => {
                    let command = Command::read(&entry.data).map_err(NodeError::Unreadable)?;
                    let mut table = self.table.write();
                    if planted(planted::SNAPSHOT_WITHOUT_LAST) {
                        self.outdated.clone_from(&table);
                    }
                    let values = command.changes.iter().filter_map(|change| table.get(&change.key));
                    self.bytes_since_snapshot +=
                        values.map(|value| value.len()).sum::<usize>() / VALUE_BYTES_PER_LOG_BYTE;
                    Ok(table.apply(&command)?)
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    let change: ConfChangeV2 =
                        raft_prost::Message::decode(&entry.data[..]).map_err(unreadable)?;
                    self.remember_commit(entry.index).await?;
                    let members = self.raw.apply_conf_change(&change);
                    let members = members.map_err(|error| NodeError::Unreadable(error.to_string()))?;
                    membership::apply(&mut self.table.write(), &change);
                    let own = self.options.id;
                    if !members.voters.contains(&own) && !members.learners.contains(&own) {
                        return Err(NodeError::Removed);
                    }
                    conf_state = Some(members);
                    Ok(Effect::Changed)
                }
            };
            let position = Position { index: entry.index, term: entry.term };
            self.raw.mut_store().set_applied(position, conf_state);
            self.bytes_since_snapshot += entry.data.len() + 64;
            if let Some(answer) = waiting {
                // Whoever asked may be gone.
                let _ = answer.send(effect);
            }
        }
        Ok(())
    }

    /// Writes down that this change of the members is committed, before it counts. Otherwise a member that
    /// starts again could believe in members of long ago, and elect itself with their votes, or alone.
    async fn remember_commit(&mut self, index: u64) -> Result<(), NodeError> {
        let mut hard_state = self.raw.store().hard_state().clone();
        hard_state.commit = hard_state.commit.max(index);
        self.on_disk(move |disk| disk.append(Some(&hard_state), &[])).await
    }

    /// Replaces the log by a snapshot when it has become long. The snapshot is written in the background.
    async fn keep_log_short(&mut self) -> Result<(), NodeError> {
        if let Some(staging) = self.staging.take_if(|staging| staging.is_finished()) {
            let index = staging.await.map_err(io::Error::other).flatten().map_err(NodeError::Disk)?;
            let (hard_state, rest) =
                (self.raw.store().hard_state().clone(), self.raw.store().after(index).to_vec());
            self.on_disk(move |disk| disk.adopt(&hard_state, &rest)).await?;
            self.raw.mut_store().compact(index.saturating_sub(TAIL_ENTRIES));
        }
        let is_long = self.bytes_since_snapshot > self.options.snapshot_after_bytes
            && self.bytes_since_snapshot / 2 > self.table.read().size_bytes();
        let Some(disk) = self.disk.as_ref().filter(|_| is_long && self.staging.is_none()) else {
            return Ok(());
        };
        self.bytes_since_snapshot = 0;
        let (mut snapshot, stage) = (self.raw.store().current(), disk.stage());
        if planted(planted::SNAPSHOT_WITHOUT_LAST) {
            snapshot.data = self.outdated.encode();
        }
        if planted(planted::APPLIED_AHEAD) {
            let last = self.raw.raft.raft_log.last_index();
            let term = self.raw.raft.raft_log.term(last).unwrap_or_default();
            (snapshot.mut_metadata().index, snapshot.mut_metadata().term) = (last, term);
        }
        let index = snapshot.get_metadata().index;
        let work = move || stage(&snapshot).map(|()| index);
        self.staging = Some(match disk.is_instant() {
            true => tokio::spawn(async move { work() }),
            false => weir_blocking::spawn(work),
        });
        Ok(())
    }

    /// Tells everybody what has changed. Those who wait for a leadership that is over learn that.
    fn update_status(&mut self) {
        let raft = &self.raw.raft;
        let led_term = (raft.state == StateRole::Leader).then_some(raft.term);
        let term = raft.term;
        if led_term != self.led_term {
            self.led_term = led_term;
            let over = || NotChanged::from(NotLeading { term });
            for answer in std::mem::take(&mut self.waiting).into_values() {
                let _ = answer.send(Err(over()));
            }
            let reads = std::mem::take(&mut self.reads).into_values().flatten();
            for answer in reads.chain(self.next_reads.drain(..)) {
                let _ = answer.send(Err(over()));
            }
        }
        let raft = &self.raw.raft;
        let is_leading = led_term.is_some() && self.ready_term == term;
        let conf = raft.prs().conf().to_conf_state();
        let voters = conf.voters.iter().map(|id| (*id, true));
        let own = (self.options.id, Progress { matched_index: raft.raft_log.last_index(), is_active: true });
        let progress = raft.prs().iter().filter(|(id, _)| **id != self.options.id).map(|(id, progress)| {
            (*id, Progress { matched_index: progress.matched, is_active: self.is_active(*id) })
        });
        let status = Status {
            id: self.options.id,
            term,
            leader: Some(raft.leader_id).filter(|leader| *leader != raft::INVALID_ID),
            is_leading,
            last_index: raft.raft_log.last_index(),
            applied_index: self.raw.store().applied().index,
            members: voters.chain(conf.learners.iter().map(|id| (*id, false))).collect(),
            progress: if is_leading { progress.chain([own]).collect() } else { BTreeMap::new() },
        };
        self.status.send_if_modified(|known| {
            let is_new = *known != status;
            *known = status;
            is_new
        });
    }
}

#[cfg(test)]
mod tests;
