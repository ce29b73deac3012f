//! Streams the changes of a table from its slot, and emits those that neither the snapshot nor an earlier
//! attempt has emitted. The status goes to the server beside that, so backpressure does not silence it.
//!
//! A doubt about the table pauses the changes while the table is scanned. When they have reached the point of
//! that scan, the position must have its checksum.

use std::time::Duration;

use tokio::sync::watch;
use weir_operator_api::{Gauges, Result, Stall};
use weir_postgres::{quote, unreachable};

use crate::checksum::Checksum;
use crate::decoder::{Change, Decoder, Event};
use crate::emit::emit;
use crate::guard::{self, Fact, Guard};
use crate::identity::{Doubt, Identity};
use crate::inspect::{Followed, ask_about_keys};
use crate::output::Output;
use crate::position::{Lsn, Timeline};
use crate::settings::SourceSettings;
use crate::wire::{Dialer, Incoming, Outgoing, Wire, malformed};
use crate::{pgoutput, reselect, slot, snapshot, storage};

/// Longest pause between two reports to the server, which ends a stream after `wal_sender_timeout`.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// What the stream needs.
pub struct Stream<'a> {
    pub dialer: &'a Dialer,
    pub submitted: &'a Identity,
    pub followed: &'a Followed,
    pub guard: &'a Guard<'a>,
    /// What the server may forget.
    pub confirmed: watch::Receiver<(Option<Timeline>, Lsn)>,
    /// Is on until the stream has begun, and while it pauses.
    pub stall: &'a Stall,
    pub gauges: &'a Gauges,
}

/// A scan of the table that waits for the changes to reach it.
struct Scan {
    checksum: Checksum,
    lsn: Lsn,
    /// The doubts from before it, which it settles.
    doubts: Vec<Doubt>,
}

/// Asks for the transactions that were committed at or after a point.
pub async fn start(wire: &mut Wire, settings: &SourceSettings, from: Lsn) -> Result<()> {
    let (slot, publication) = (quote(&settings.slot), quote(&settings.publication));
    let options = format!("proto_version '1', publication_names '{publication}'");
    wire.command(&format!("START_REPLICATION SLOT {slot} LOGICAL {from} ({options})")).await.map(drop)
}

/// Tells the server what it may forget. Runs until it fails.
pub async fn report(
    mut outgoing: Outgoing,
    dialer: &Dialer,
    mut confirmed: watch::Receiver<(Option<Timeline>, Lsn)>,
    timeline: Option<Timeline>,
) -> Result<()> {
    let clock = &dialer.clock;
    loop {
        // A checkpoint may still have the position from before a failover.
        let (of, lsn) = *confirmed.borrow_and_update();
        let lsn = if of == timeline { lsn } else { Lsn::default() };
        let status = |out: &mut _| {
            pgoutput::write_status(lsn, clock.wall_unix_us(), out);
            Ok(())
        };
        outgoing.send(status).await?;
        tokio::select! {
            Ok(()) = confirmed.changed() => {}
            () = clock.sleep(STATUS_INTERVAL) => {}
        }
    }
}

impl Stream<'_> {
    /// Runs until it fails.
    pub async fn run(&self, mut wire: Wire, output: &mut Output) -> Result<()> {
        let (settings, from) = (&*self.dialer.settings, output.position.lsn);
        let check = || self.dialer.in_time(slot::check(self.guard.client, settings, Some(from)));
        check().await?;
        start(&mut wire, settings, from).await?;
        // Only now can nobody else move the slot.
        check().await?;
        self.stall.set(false);
        let (Wire { incoming, outgoing, .. }, timeline) = (wire, output.position.timeline);
        let reports = report(outgoing, self.dialer, self.confirmed.clone(), timeline);
        tokio::try_join!(self.receive(incoming, output), reports).map(drop)
    }

    async fn receive(&self, mut incoming: Incoming, output: &mut Output) -> Result<()> {
        let (settings, followed, clock) = (&*self.dialer.settings, self.followed, &self.dialer.clock);
        let first =
            storage::first_values(self.guard.client, &followed.table, &followed.identity, self.submitted);
        let mut decoder = Decoder::new(settings, followed, self.dialer.in_time(first).await?);
        let (mut events, mut flush_at, mut scan) = (Vec::new(), None, None);
        loop {
            while let Some((tag, body)) = incoming.buffered()? {
                if tag != b'd' {
                    return Err(unreachable(format!("{} has ended the replication", settings.server)));
                }
                decoder.decode(pgoutput::parse(body).ok_or_else(malformed)?, &mut events)?;
            }
            if !events.is_empty() {
                flush_at.get_or_insert_with(|| clock.monotonic() + output.flush_interval);
            }
            self.drop_rows_of_snapshot(&mut events, output).await?;
            for some in events.chunks_mut(reselect::CHANGES_MAX) {
                self.take(some, &mut scan, output).await?;
            }
            events.clear();
            match flush_at.map(|at| at.saturating_sub(clock.monotonic())) {
                None => incoming.fill().await?,
                Some(Duration::ZERO) => {
                    flush_at = None;
                    output.flush().await?;
                }
                Some(left) => tokio::select! {
                    filled = incoming.fill() => filled?,
                    () = clock.sleep(left) => {}
                },
            }
        }
    }

    async fn take(&self, events: &mut [Event], scan: &mut Option<Scan>, output: &mut Output) -> Result<()> {
        self.scan_if_in_doubt(scan, output).await?;
        reselect::complete(events, self.guard, self.followed, output).await?;
        for event in events {
            if let Some(reached) = scan.take_if(|scan| scan.lsn <= event.lsn()) {
                self.compare(reached, output)?;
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
                    self.scan_if_in_doubt(scan, output).await?;
                }
                Event::Passed(lsn) => output.position.pass(*lsn),
            }
        }
        Ok(())
    }

    async fn scan_if_in_doubt(&self, scan: &mut Option<Scan>, output: &mut Output) -> Result<()> {
        let (settings, doubts) = (&*self.dialer.settings, self.guard.known.lock().doubts.clone());
        let Some(first) = doubts.first().filter(|_| scan.is_none()) else { return Ok(()) };
        let lacks = |name: &String| {
            let sum = output.position.checksum.as_ref().and_then(|own| own.of_column(name));
            sum.is_none() && settings.fields.find(name).is_some()
        };
        let is_summed = self.guard.known.lock().is_summed;
        for doubt in doubts.iter().filter(|of| !is_summed || of.column.as_ref().is_some_and(lacks)) {
            if !doubt.is_routine {
                return Err(guard::unverifiable(settings, doubt));
            }
            // Only the first text of a code shows, and a new partition must not hide a conversion.
            let code = match doubt {
                Doubt { column: Some(_), .. } => "postgres-cdc-unverified-column",
                Doubt { is_removal: true, .. } => "postgres-cdc-unverified-removal",
                _ => "postgres-cdc-unverified-rows",
            };
            let text = guard::unverified(settings, doubt);
            tracing::warn!("{text}");
            self.gauges.warn(code, &text);
        }
        if !is_summed {
            self.guard.known.lock().doubts.drain(..doubts.len());
            return Ok(());
        }
        tracing::warn!("the table {} {}; its changes wait while it is scanned", settings.table, first.what);
        output.flush().await?;
        self.stall.set(true);
        let (checksum, lsn) = snapshot::checksum(self.followed, self.guard, &output.position).await?;
        self.stall.set(false);
        *scan = Some(Scan { checksum, lsn, doubts });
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
