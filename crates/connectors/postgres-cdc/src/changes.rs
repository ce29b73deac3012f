//! Follows the stream of the slot, and emits the changes of a source that neither the snapshot nor an earlier
//! attempt has emitted.
//!
//! A doubt about a table pauses the source while it is scanned. When they have reached the point of that
//! scan, the position must have its checksum.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use weir_connector_api::{Result, Stall};
use weir_connector_kit::shared_log::{Delivery, Member};

use crate::checksum::Checksum;
use crate::decoder::{Change, Decoder, Event};
use crate::discovery::Discovery;
use crate::emit::emit;
use crate::guard::{self, Fact, Guard};
use crate::identity::{Doubt, Identity};
use crate::inspect::{Followed, ask_about_keys};
use crate::log::{SlotLog, StreamStart};
use crate::output::{Outlet, Output};
use crate::pgoutput::Message;
use crate::position::{Lsn, Position};
use crate::progress::Progress;
use crate::wire::{Dialer, malformed};
use crate::{reselect, snapshot, storage};

/// The changes of all tables of a source.
pub struct SourceStream<'a> {
    /// In the order of their outputs.
    pub tables: Vec<Stream<'a>>,
    pub dialer: &'a Dialer,
    pub outlet: &'a Outlet,
    pub discovery: &'a Discovery<'a>,
    /// Is on until the stream has reached the positions, and while it pauses.
    pub stall: &'a Stall,
    pub progress: &'a Progress,
}

/// The changes of one table.
pub struct Stream<'a> {
    pub dialer: &'a Dialer,
    pub submitted: &'a Identity,
    pub followed: &'a Followed,
    pub guard: &'a Guard<'a>,
    pub stall: &'a Stall,
    pub progress: &'a Progress,
}

/// The source's part in the stream.
struct Following<'a> {
    member: &'a mut Member<SlotLog>,
    /// Whether it has stepped aside from the present pass.
    has_left: bool,
    /// By the id of the table.
    scans: BTreeMap<u32, Scan>,
}

/// A scan of the table that waits for the changes to reach it.
struct Scan {
    checksum: Checksum,
    lsn: Lsn,
    /// The doubts from before it, which it settles.
    doubts: Vec<Doubt>,
}

async fn flush(outputs: &mut [Output]) -> Result<()> {
    for output in outputs {
        output.flush().await?;
    }
    Ok(())
}

impl SourceStream<'_> {
    /// Runs until it fails, has read a round of a rebuild, or has stepped aside for new shards.
    pub async fn run(&self, member: &mut Member<SlotLog>, outputs: &mut [Output]) -> Result<()> {
        let mut first_values = Vec::new();
        for Stream { guard, followed, submitted, .. } in &self.tables {
            let first = storage::first_values(guard.client, &followed.table, &followed.identity, submitted);
            first_values.push(self.dialer.in_time(first).await?);
        }
        let mut following = Following { member, has_left: false, scans: BTreeMap::new() };
        while !self.has_ended(outputs) {
            self.stall.set(true);
            if self.discovery.has_found() {
                following.member.step_aside();
                return Ok(());
            }
            let (mut starts, mut decoders) = (Vec::new(), Vec::new());
            for ((table, output), first) in self.tables.iter().zip(&*outputs).zip(&first_values) {
                let (settings, Position { lsn, timeline, .. }) = (&*table.dialer.settings, &output.position);
                let (publication, id) = (settings.publication.clone(), table.followed.table.oid);
                starts.push(StreamStart { lsn: *lsn, timeline: *timeline, publication, table: id });
                decoders.push(Decoder::new(settings, table.followed, first, &output.position));
            }
            following.member.follow(starts);
            following.has_left = false;
            self.follow_pass(&mut decoders, &mut following, outputs).await?;
            flush(outputs).await?;
        }
        self.stall.set(false);
        self.progress.set_commit_time(None);
        Ok(())
    }

    fn has_ended(&self, outputs: &[Output]) -> bool {
        self.tables.iter().zip(outputs).all(|(table, output)| table.has_ended(&output.position))
    }

    async fn follow_pass(
        &self,
        decoders: &mut [Decoder<'_>],
        following: &mut Following<'_>,
        outputs: &mut [Output],
    ) -> Result<()> {
        let (clock, mut events, mut flush_at) = (&self.dialer.clock, Vec::new(), None::<Duration>);
        let furthest = outputs.iter().map(|output| output.position.lsn).max().unwrap_or_default();
        while !self.has_ended(outputs) {
            let is_in_transaction = decoders.iter().any(Decoder::is_in_transaction);
            if !is_in_transaction && self.discovery.has_found() {
                break;
            }
            let delivery = match flush_at.map(|at| at.saturating_sub(clock.monotonic())) {
                None => following.member.next().await?,
                Some(Duration::ZERO) => {
                    flush_at = None;
                    flush(outputs).await?;
                    continue;
                }
                Some(left) => tokio::select! {
                    delivery = following.member.next() => delivery?,
                    () = clock.sleep(left) => continue,
                },
            };
            let messages = match delivery {
                Delivery::Chunk(messages) => messages,
                Delivery::Cut(cut) => {
                    flush(outputs).await?;
                    self.outlet.wait_at(following.member, cut).await;
                    continue;
                }
                Delivery::End => break,
            };
            self.show_progress(&messages, furthest, is_in_transaction);
            for ((table, decoder), output) in self.tables.iter().zip(&mut *decoders).zip(&mut *outputs) {
                if table.has_ended(&output.position) {
                    continue;
                }
                messages.iter().try_for_each(|message| decoder.decode(message, &mut events))?;
                if !events.is_empty() {
                    flush_at.get_or_insert_with(|| clock.monotonic() + self.outlet.flush_interval);
                }
                table.drop_rows_of_snapshot(&mut events, output).await?;
                for some in events.chunks_mut(reselect::CHANGES_MAX) {
                    table.take(some, following, output).await?;
                    if following.has_left {
                        return Ok(());
                    }
                }
                events.clear();
            }
        }
        Ok(())
    }

    /// A pass may begin long before the `furthest` position. Up to there, silence does not mean idleness.
    fn show_progress(&self, messages: &[Message], furthest: Lsn, is_in_transaction: bool) {
        let point = |message: &Message| match message {
            Message::Begin { commit: lsn, .. } | Message::Commit(lsn) | Message::Keepalive(lsn) => Some(*lsn),
            _ => None,
        };
        if messages.iter().filter_map(point).any(|lsn| lsn >= furthest) {
            self.stall.set(false);
        }
        let time = |message: &Message| match message {
            Message::Begin { time_unix_us, .. } => Some(*time_unix_us),
            _ => None,
        };
        let is_quiet = messages.iter().all(|message| matches!(message, Message::Keepalive(_)));
        match messages.iter().find_map(time) {
            Some(unix_us) => self.progress.set_commit_time(Some(unix_us)),
            None if is_quiet && !is_in_transaction => self.progress.set_commit_time(None),
            None => {}
        }
    }
}

impl Stream<'_> {
    fn has_ended(&self, position: &Position) -> bool {
        self.dialer.settings.round.is_some_and(|round| position.has_reached(round.end))
    }

    async fn take(
        &self,
        events: &mut [Event],
        following: &mut Following<'_>,
        output: &mut Output,
    ) -> Result<()> {
        self.scan_if_in_doubt(following, output).await?;
        if following.has_left {
            return Ok(());
        }
        reselect::complete(events, self.guard, self.followed, output).await?;
        for event in events {
            if let Entry::Occupied(scan) = following.scans.entry(self.followed.table.oid)
                && scan.get().lsn <= event.lsn()
            {
                self.compare(scan.remove(), output)?;
            }
            match event {
                Event::Change(change) => {
                    emit(change, &self.dialer.settings, output).await?;
                    // Frees the values that were read from the table.
                    change.new = None;
                }
                Event::Told(transaction, fact) => {
                    self.guard.check(fact, Some(transaction.id)).await?;
                    if matches!(fact, Fact::Truncation) {
                        output.position.depend_on(transaction.commit, transaction.time_unix_us);
                    }
                    self.scan_if_in_doubt(following, output).await?;
                    if following.has_left {
                        break;
                    }
                }
                Event::Passed(lsn) => output.position.pass(*lsn),
            }
        }
        Ok(())
    }

    async fn scan_if_in_doubt(&self, following: &mut Following<'_>, output: &mut Output) -> Result<()> {
        let (settings, doubts) = (&*self.dialer.settings, self.guard.known.lock().doubts.clone());
        // A round ends before the point of a scan, and leaves its doubts to the run after it.
        let is_due = !following.scans.contains_key(&self.followed.table.oid) && settings.round.is_none();
        let Some(first) = doubts.first().filter(|_| is_due) else { return Ok(()) };
        let lacks = |name: &String| {
            let sum = output.position.checksum.as_ref().and_then(|own| own.of_column(name));
            sum.is_none() && settings.fields.find(name).is_some()
        };
        let is_summed = self.guard.known.lock().is_summed;
        for doubt in doubts.iter().filter(|of| !is_summed || of.column.as_ref().is_some_and(lacks)) {
            if !doubt.is_routine {
                return Err(guard::unverifiable(settings, doubt));
            }
            let text = guard::unverified(settings, doubt);
            tracing::warn!("{text}");
            self.progress.gauges.warn("postgres-cdc-unverified-rows", &text);
        }
        if !is_summed {
            self.guard.known.lock().doubts.drain(..doubts.len());
            return Ok(());
        }
        tracing::warn!("the table {} {}; its changes wait while it is scanned", settings.table, first.what);
        output.flush().await?;
        self.stall.set(true);
        // A temporary slot would end with its stream.
        if !settings.is_slot_temporary {
            following.member.step_aside();
            following.has_left = true;
        }
        let (checksum, lsn) = snapshot::checksum(self.followed, self.guard, &output.position).await?;
        following.scans.insert(self.followed.table.oid, Scan { checksum, lsn, doubts });
        Ok(())
    }

    fn compare(&self, scan: Scan, output: &mut Output) -> Result<()> {
        let (settings, position) = (&*self.dialer.settings, &mut output.position);
        if !self.guard.known.lock().is_summed {
            // An ignored truncation has outdated the checksum since the scan, so the doubts stay.
            return Ok(());
        }
        if !position.checksum.as_ref().is_some_and(|own| own.agrees_with(&scan.checksum)) {
            return Err(guard::confirmed(settings, &scan.doubts));
        }
        tracing::info!("the job's rows equal those of the table {} at {}", settings.table, scan.lsn);
        position.checksum = Some(scan.checksum);
        self.guard.known.lock().doubts.drain(..scan.doubts.len());
        Ok(())
    }

    /// Takes out each row whose segment was read after its commit. The server compares the keys: only it
    /// knows their order.
    async fn drop_rows_of_snapshot(&self, events: &mut [Event], output: &Output) -> Result<()> {
        let (mut places, mut keys) = (Vec::new(), Vec::new());
        for event in events {
            let Event::Change(Change { transaction, old, new, .. }) = event else { continue };
            let Some(bound) = output.position.new_up_to(transaction.commit) else { continue };
            for place in [old, new] {
                let Some(row) = place else { continue };
                keys.push([output.key_of(row), bound.clone()].concat());
                places.push(place);
            }
        }
        let sql = |from: &str, keys: &[String]| {
            format!("SELECT k.n FROM {from} WHERE ({}) > ({})", keys[0], keys[1])
        };
        for (index, _) in
            self.dialer.in_time(ask_about_keys(self.guard.client, self.followed, &keys, sql)).await?
        {
            **places.get_mut(index).ok_or_else(malformed)? = None;
        }
        Ok(())
    }
}
