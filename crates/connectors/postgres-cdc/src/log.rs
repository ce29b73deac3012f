//! What the sources of a job share when they name one slot: a connection for queries, the lock on the slot,
//! turns at snapshots, and the stream. The server may forget only what none of them needs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{Barrier, OnceCell, Semaphore, watch};
use weir_connector_api::Result;
use weir_connector_kit::shared_log::{Feed, Log};
use weir_postgres::{Connection, quote, unreachable};

use crate::inspect::{ask, connect};
use crate::pgoutput::{self, Message};
use crate::position::{Lsn, Timeline};
use crate::same_log::Resumed;
use crate::wire::{Dialer, Incoming, Mode, Outgoing, Wire, malformed};
use crate::{publication, slot, timeline};

/// Longest pause between two reports to the server, which ends a stream after `wal_sender_timeout`.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the catalog and the slot are checked.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Most tables that are scanned at once, each on a connection of its own.
const SCANS_MAX: usize = 4;

/// The slot as the hub reads it.
pub struct SlotLog(pub Arc<SharedSlot>);

/// The slot of one or more sources.
pub struct SharedSlot {
    /// That of the first source.
    pub dialer: Dialer,
    /// What each source needs of the log, by its seat.
    pub needs: watch::Sender<Vec<Need>>,
    /// The turns at reading whole tables.
    pub scans: Semaphore,
    /// Is held while a source publishes its table, or creates a slot. So all together need one spare slot.
    pub changing: tokio::sync::Mutex<()>,
    /// Is set once the slot is known to exist.
    pub created: OnceCell<()>,
    /// Is set once the slot is marked for standbys.
    pub marked: OnceCell<()>,
    /// Lets the sources start in step.
    pub meeting: Barrier,
    /// The sources that have a position, until the slot is taken.
    pub resumed: Mutex<Vec<Resumed>>,
    /// The `application_name` of each source.
    applications: Mutex<Vec<String>>,
    client: OnceCell<Connection>,
    history: OnceCell<Vec<Timeline>>,
    sender: tokio::sync::Mutex<Sender>,
}

/// Which part of the log a source may ask for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// All that the slot has.
    Everything,
    /// The commits from this point on.
    From(Option<Timeline>, Lsn),
    /// Nothing: its snapshot has not begun.
    Nothing,
}

/// Where a table goes on.
pub struct StreamStart {
    pub lsn: Lsn,
    pub timeline: Option<Timeline>,
    pub publication: String,
    /// The id of its table.
    pub table: u32,
}

/// The server's process that streams from the slot. There is one at a time.
#[derive(Default)]
pub struct Sender {
    process_id: Option<u32>,
    /// The connection with which a temporary slot ends.
    pub kept: Option<Wire>,
}

/// Locks a mutex for a moment.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of the lock panics")
}

/// The point before which no source needs the log. A checkpoint may still have one from before a failover.
pub fn least_needed(needs: &[Need], timeline: Option<Timeline>) -> Lsn {
    let point = |need: &Need| match *need {
        Need::From(own, lsn) if own == timeline => Some(lsn),
        Need::From(..) | Need::Everything => Some(Lsn::default()),
        Need::Nothing => None,
    };
    needs.iter().filter_map(point).min().unwrap_or_default()
}

impl SharedSlot {
    /// The slot of so many sources, which is not taken yet.
    pub fn new(dialer: Dialer, source_count: usize) -> SharedSlot {
        SharedSlot {
            dialer,
            needs: watch::Sender::new(vec![Need::Everything; source_count]),
            scans: Semaphore::new(SCANS_MAX),
            changing: tokio::sync::Mutex::default(),
            created: OnceCell::new(),
            marked: OnceCell::new(),
            meeting: Barrier::new(source_count),
            resumed: Mutex::default(),
            applications: Mutex::default(),
            client: OnceCell::new(),
            history: OnceCell::new(),
            sender: tokio::sync::Mutex::default(),
        }
    }

    /// Notes the name under which a source connects, in this attempt and in earlier ones.
    pub fn enrol(&self, dialer: &Dialer) {
        lock(&self.applications).push(dialer.application.clone());
    }

    /// The connection for queries.
    pub async fn client(&self) -> Result<&Connection> {
        self.client.get_or_try_init(|| connect(&self.dialer.settings)).await
    }

    /// The server's timeline and its ancestors, as the attempt began.
    pub async fn history(&self) -> Result<&[Timeline]> {
        let ask = async || timeline::history(&mut self.dialer.open(Mode::Replication).await?).await;
        Ok(self.history.get_or_try_init(ask).await?)
    }

    /// Takes the slot. It ends all other connections of the sources, so none may be at work.
    ///
    /// **Errors**: `postgres-cdc-slot-in-use`.
    pub async fn take(&self) -> Result<()> {
        let applications = lock(&self.applications).clone();
        self.dialer.in_time(slot::take(self.client().await?, &self.dialer, &applications)).await
    }

    /// Waits until no other stream uses the slot.
    pub async fn sender(&self) -> tokio::sync::MutexGuard<'_, Sender> {
        self.sender.lock().await
    }

    /// Keeps the server from invalidating the slot as idle while nobody streams, as during a snapshot.
    pub async fn keep_alive(&self) -> Result<()> {
        let Ok(mut sender) = self.sender.try_lock() else { return Ok(()) };
        let statement = slot::keep_alive_statement(&self.dialer.settings);
        match &mut sender.kept {
            // Only its own connection may use a temporary slot.
            Some(wire) => wire.command(&statement).await.map(drop),
            None => self.dialer.in_time(ask(self.client().await?, &statement, &[])).await.map(drop),
        }
    }

    /// Asks for the transactions that were committed at or after a point.
    ///
    /// **Errors**: `postgres-cdc-slot-lost`.
    pub async fn stream(
        &self,
        sender: &mut Sender,
        (timeline, from): (Option<Timeline>, Lsn),
        publications: &BTreeSet<&str>,
    ) -> Result<Wire> {
        let (dialer, client) = (&self.dialer, self.client().await?);
        self.end_stream(sender).await?;
        let mut wire = match sender.kept.take() {
            Some(wire) => wire,
            None => timeline::open(dialer, timeline).await?,
        };
        sender.process_id = Some(wire.process_id);
        let check = || dialer.in_time(slot::check(client, &dialer.settings, Some(from)));
        check().await?;
        let names = Vec::from_iter(publications.iter().map(|name| quote(name))).join(",");
        let options = format!("proto_version '1', publication_names '{names}'");
        let slot = quote(&dialer.settings.slot);
        wire.command(&format!("START_REPLICATION SLOT {slot} LOGICAL {from} ({options})")).await?;
        // Only now can nobody else move the slot.
        check().await?;
        Ok(wire)
    }

    /// Waits until the server has ended the last stream, whose connection is closed.
    pub async fn end_stream(&self, sender: &mut Sender) -> Result<()> {
        let Some(process_id) = sender.process_id else { return Ok(()) };
        self.dialer.in_time(slot::end_stream(self.client().await?, &self.dialer, process_id)).await?;
        sender.process_id = None;
        Ok(())
    }

    /// Tells the server what it may forget, so backpressure does not silence that. Runs until it fails.
    pub async fn report(&self, mut outgoing: Outgoing, confirmed: impl Fn(&[Need]) -> Lsn) -> Result<()> {
        let (clock, mut needs) = (&self.dialer.clock, self.needs.subscribe());
        loop {
            let lsn = confirmed(&needs.borrow_and_update());
            let status = |out: &mut _| {
                pgoutput::write_status(lsn, clock.wall_unix_us(), out);
                Ok(())
            };
            outgoing.send(status).await?;
            tokio::select! {
                Ok(()) = needs.changed() => {}
                () = clock.sleep(STATUS_INTERVAL) => {}
            }
        }
    }

    /// Checks that no source's changes come under the name of a parent. Each has checked its own publication.
    async fn check_parents(&self, starts: &[StreamStart]) -> Result<()> {
        if starts.iter().all(|start| start.publication == starts[0].publication) {
            return Ok(());
        }
        let tables = Vec::from_iter(starts.iter().map(|start| start.table));
        let publications = Vec::from_iter(starts.iter().map(|start| start.publication.as_str()));
        self.dialer.in_time(publication::check_parents(self.client().await?, &tables, &publications)).await
    }

    /// Repeats that check. Runs until it fails.
    async fn watch_parents(&self, starts: &[StreamStart]) -> Result<()> {
        loop {
            self.dialer.clock.sleep(WATCH_INTERVAL).await;
            self.check_parents(starts).await?;
        }
    }

    /// Feeds the stream until all commits before `end` have come.
    async fn forward(&self, mut incoming: Incoming, end: Option<Lsn>, feed: &Feed<SlotLog>) -> Result<()> {
        let (mut is_in_transaction, mut has_ended) = (false, false);
        loop {
            let (mut messages, mut whole_count) = (Vec::new(), 0);
            while let Some((tag, body)) = incoming.buffered()? {
                if tag != b'd' {
                    let server = &self.dialer.settings.server;
                    return Err(unreachable(format!("{server} has ended the replication")));
                }
                let message = pgoutput::parse(body).ok_or_else(malformed)?;
                if let Message::Begin { commit: lsn, .. } | Message::Keepalive(lsn) = message {
                    has_ended = !is_in_transaction && end.is_some_and(|end| lsn >= end);
                }
                match message {
                    _ if has_ended => break,
                    Message::Begin { .. } => is_in_transaction = true,
                    Message::Commit(_) => is_in_transaction = false,
                    _ => {}
                }
                messages.push(message);
                whole_count = if is_in_transaction { whole_count } else { messages.len() };
            }
            let open = messages.split_off(whole_count);
            for (chunk, ends_in_transaction) in [(messages, false), (open, true)] {
                if !chunk.is_empty() {
                    feed.send(chunk, ends_in_transaction).await;
                }
            }
            if has_ended {
                return Ok(());
            }
            incoming.fill().await?;
        }
    }
}

#[async_trait]
impl Log for SlotLog {
    type Position = Vec<StreamStart>;
    type Chunk = Vec<Message>;

    /// A publication joins the stream where its first source goes on. Before that it may not exist, and the
    /// server decodes each change with the catalog of its time.
    async fn read(&self, sources: Vec<Vec<StreamStart>>, feed: &Feed<Self>) -> Result<()> {
        let starts = Vec::from_iter(sources.into_iter().flatten());
        let (slot, timeline) = (&*self.0, starts[0].timeline);
        let mut sender = slot.sender().await;
        slot.check_parents(&starts).await?;
        let mut next = starts.iter().map(|start| start.lsn).min();
        while let Some(from) = next {
            let begun = starts.iter().filter(|start| start.lsn <= from);
            let publications: BTreeSet<&str> = begun.map(|start| start.publication.as_str()).collect();
            let later = starts.iter().filter(|start| !publications.contains(start.publication.as_str()));
            next = later.map(|start| start.lsn).min();
            let Wire { incoming, outgoing, .. } =
                slot.stream(&mut sender, (timeline, from), &publications).await?;
            tokio::select! {
                forwarded = slot.forward(incoming, next, feed) => forwarded?,
                reported = slot.report(outgoing, |needs| least_needed(needs, timeline)) => reported?,
                watched = slot.watch_parents(&starts) => watched?,
            }
        }
        Ok(())
    }
}
