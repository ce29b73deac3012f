//! The task beside a reader: checks its tables, takes the slot together with the other sources of that, reads
//! their snapshots when it has its turn, and follows the changes. A new shard pauses those for its snapshot.

use std::sync::Arc;

use tokio_postgres::Client;
use weir_connector_api::{OperatorError, Result, Stall};
use weir_connector_kit::shared_log::Member;
use weir_core::metric;

use crate::changes::{SourceStream, Stream};
use crate::checksum::Checksum;
use crate::discovery::Discovery;
use crate::guard::{Guard, SharedKnown};
use crate::identity::{Doubt, Known};
use crate::inspect::{Followed, inspect, inspect_again};
use crate::log::{Need, SharedSlot, SlotLog, WATCH_INTERVAL, lock};
use crate::output::{Outlet, Output};
use crate::position::{Position, Submission};
use crate::progress::Progress;
use crate::same_log::{self, Resumed};
use crate::settings::{SourceSettings, Start};
use crate::shards::{self, ShardName};
use crate::wire::{Dialer, Mode};
use crate::{slot, snapshot, timeline};

/// The work of the task.
pub struct Follower {
    pub dialer: Dialer,
    pub slot: Arc<SharedSlot>,
    /// Its number among the sources of the slot.
    pub seat: usize,
    pub outlet: Arc<Outlet>,
    pub stall: Stall,
    pub progress: Progress,
}

/// One table of a source. The reader shares it with its task.
pub struct SourceTable {
    /// Its number among them.
    pub index: usize,
    pub name: Option<ShardName>,
    /// Has the settings for this table.
    pub dialer: Dialer,
    pub submission: Submission,
    pub known: SharedKnown,
}

/// A table that has passed its checks.
struct Opened {
    table: Arc<SourceTable>,
    followed: Followed,
    /// Whether it has no position yet.
    is_new: bool,
    needs_snapshot: bool,
}

/// The tables of the source, and the output of each.
#[derive(Default)]
struct Tables {
    opened: Vec<Opened>,
    outputs: Vec<Output>,
}

impl Tables {
    fn names(&self) -> impl Iterator<Item = &ShardName> {
        self.opened.iter().filter_map(|opened| opened.table.name.as_ref())
    }
}

impl Follower {
    /// Runs until it fails, or has read snapshots without changes, or a round of a rebuild.
    pub async fn run(
        &self,
        mut member: Member<SlotLog>,
        saved: Vec<(Arc<SourceTable>, Option<Position>)>,
    ) -> Result<()> {
        let (settings, client) = (&*self.dialer.settings, self.slot.client().await?);
        let mut tables = Tables::default();
        for (table, position) in saved {
            self.open(client, &mut tables, table, position).await?;
        }
        self.discovery(client, &tables).check_known().await?;
        let missing = settings.shard_ends.0.keys().filter(|name| tables.names().all(|own| own != *name));
        let missing = missing.cloned().collect();
        self.add(client, &mut tables, missing).await?;
        if settings.start == Start::Snapshot {
            return self.read_once(client, &mut tables).await;
        }
        self.take_slot().await?;
        self.begin(client, &mut tables).await?;
        self.mark_for_failover(tables.opened[0].followed.version).await?;
        let restored = tables.opened.iter().zip(&tables.outputs).filter(|(opened, _)| !opened.is_new);
        let least = restored.map(|(_, output)| &output.position).min_by_key(|position| position.lsn);
        if let Some(least) = least.filter(|_| settings.round.is_some()) {
            // A round may end before its first checkpoint, and never goes behind the one that it restores.
            self.set_need(Need::From(least.timeline, least.lsn));
        }
        loop {
            let found = self.follow(client, &mut member, &mut tables).await?;
            if settings.round.is_some() {
                return Ok(());
            }
            for opened in &mut tables.opened {
                (opened.is_new, opened.needs_snapshot) = (false, false);
            }
            self.add(client, &mut tables, found).await?;
            self.begin(client, &mut tables).await?;
        }
    }

    fn guard<'a>(&'a self, client: &'a Client, table: &'a SourceTable) -> Guard<'a> {
        Guard {
            dialer: &table.dialer,
            client,
            slot: &self.slot,
            known: &table.known,
            turn: Default::default(),
        }
    }

    fn discovery<'a>(&'a self, client: &'a Client, tables: &Tables) -> Discovery<'a> {
        let known = tables.names().cloned().collect();
        Discovery { dialer: &self.dialer, client, known, found: Default::default() }
    }

    /// Checks a table and its position, and makes it one of the `tables`.
    async fn open(
        &self,
        client: &Client,
        tables: &mut Tables,
        table: Arc<SourceTable>,
        position: Option<Position>,
    ) -> Result<()> {
        let settings = &*table.dialer.settings;
        let was = match position {
            Some(_) => table.known.lock().identity.clone(),
            None => table.submission.identity.clone(),
        };
        let mut followed = self.dialer.in_time(inspect_again(client, settings, &was.key)).await?;
        followed.check_same(&was, settings)?;
        let mut output = Output::new(Arc::clone(&table), Arc::clone(&self.outlet))?;
        output.rows.trim(&followed.identity.trimmed);
        let is_new = position.is_none();
        let mut needs_snapshot = matches!(settings.start, Start::Initial | Start::Snapshot);
        if let Some(mut position) = position {
            needs_snapshot = position.snapshot_key().is_some();
            if settings.start != Start::Snapshot {
                followed = self.check_position(&self.guard(client, &table), &followed, &mut position).await?;
            }
            output.position = position;
        }
        tables.opened.push(Opened { table, followed, is_new, needs_snapshot });
        tables.outputs.push(output);
        Ok(())
    }

    /// Adds shards that are younger than the submission. Whatever the job began with, they need a snapshot:
    /// the log lacks their changes from before they are published.
    async fn add(&self, client: &Client, tables: &mut Tables, names: Vec<ShardName>) -> Result<()> {
        let source = &*self.dialer.settings;
        shards::check_key(source, tables.names().chain(&names))?;
        for name in names {
            tracing::info!("the table {} joins with a snapshot", name.in_catalog());
            let start = if source.start == Start::Snapshot { Start::Snapshot } else { Start::Initial };
            let settings = Arc::new(SourceSettings { start, ..source.of_table(Some(&name)) });
            let identity = self.dialer.in_time(inspect(client, &settings)).await?.identity;
            let table = SourceTable {
                index: tables.opened.len(),
                name: Some(name),
                dialer: Dialer { settings, ..self.dialer.clone() },
                submission: Submission { identity, start: None, ..tables.opened[0].table.submission.clone() },
                known: SharedKnown::new(Known::default()),
            };
            self.open(client, tables, Arc::new(table), None).await?;
        }
        Ok(())
    }

    /// Reads the snapshots that are due, and then the changes. Returns the shards that wait to join.
    async fn follow(
        &self,
        client: &Client,
        member: &mut Member<SlotLog>,
        tables: &mut Tables,
    ) -> Result<Vec<ShardName>> {
        let discovery = self.discovery(client, tables);
        let Tables { opened, outputs } = tables;
        let guards = Vec::from_iter(opened.iter().map(|opened| self.guard(client, &opened.table)));
        let memberships = Vec::from_iter(outputs.iter().map(|output| output.position.membership.clone()));
        let (stall, progress) = (&self.stall, &self.progress);
        let mut streams = Vec::new();
        for (Opened { table, followed, .. }, guard) in opened.iter().zip(&guards) {
            let (dialer, submitted) = (&table.dialer, &table.submission.identity);
            streams.push(Stream { dialer, submitted, followed, guard, stall, progress });
        }
        let (dialer, outlet) = (&self.dialer, &*self.outlet);
        let stream = SourceStream { tables: streams, dialer, outlet, discovery: &discovery, stall, progress };
        let read = async {
            if opened.iter().any(|opened| opened.needs_snapshot) {
                member.step_aside();
                self.read_snapshots(opened, &guards, outputs).await?;
            }
            stream.run(member, outputs).await
        };
        tokio::select! {
            read = read => read?,
            watched = self.watch(client, &guards, &memberships) => watched?,
            watched = discovery.watch() => watched?,
        }
        if discovery.has_found() {
            // A new name may stand for rows that the job has: those of a renamed shard, or of a new parent.
            for guard in &guards {
                guard.look().await?;
            }
            discovery.check_known().await?;
        }
        Ok(std::mem::take(&mut *lock(&discovery.found)))
    }

    fn set_need(&self, need: Need) {
        self.slot.needs.send_modify(|needs| needs[self.seat] = need);
    }

    /// Checks that the server has all that follows a position.
    async fn check_position(
        &self,
        guard: &Guard<'_>,
        followed: &Followed,
        position: &mut Position,
    ) -> Result<Followed> {
        let (dialer, settings) = (guard.dialer, &*guard.dialer.settings);
        timeline::follow(position, self.slot.history().await?, settings)?;
        let state = dialer.in_time(slot::check(guard.client, settings, Some(position.lsn))).await?;
        followed.check_published(&position.membership, settings)?;
        if position.absent_count > 0 && !settings.is_upsert {
            followed.check_declared(&guard.known.lock().identity, settings)?;
        }
        // A snapshot does not tell its transactions, so `same_log` cannot look for them.
        let is_unproven = position.reach_unix_us.is_none() && state.confirmed < position.reach;
        if is_unproven && followed.identity.is_restamped(&guard.known.lock().identity, "started") {
            let what = "is on a server that was restarted or restored as the job began";
            guard.known.lock().doubts.push(Doubt::of_rows(what));
        }
        let followed = guard.look().await?;
        let settings = Arc::clone(&dialer.settings);
        let resumed = Resumed { settings, table: followed.table.oid, position: position.clone() };
        lock(&self.slot.resumed).push(resumed);
        Ok(followed)
    }

    /// One source takes the slot for all, after all have passed their checks: a job from an outdated
    /// savepoint must not disturb the one that runs.
    async fn take_slot(&self) -> Result<()> {
        let slot = &*self.slot;
        if slot.meeting.wait().await.is_leader() {
            slot.take().await?;
            let resumed = std::mem::take(&mut *lock(&slot.resumed));
            same_log::check(slot, &resumed).await?;
            if !resumed.is_empty() {
                slot.created.get_or_init(async || ()).await;
            }
        }
        slot.meeting.wait().await;
        Ok(())
    }

    /// Begins the tables that have no rows yet, so that nothing before now can be in doubt.
    async fn begin(&self, client: &Client, tables: &mut Tables) -> Result<()> {
        let (dialer, source) = (&self.dialer, &*self.dialer.settings);
        let Some(first) = tables.opened.iter().find(|opened| opened.is_new) else { return Ok(()) };
        let named_slot = first.table.submission.slot.clone();
        let _turn = self.slot.changing.lock().await;
        if source.is_slot_temporary && source.publication == source.slot {
            slot::drop_publication_later(dialer).await?;
        }
        for Opened { table, followed, .. } in tables.opened.iter_mut().filter(|opened| opened.is_new) {
            // Since the first look, another source may have created the publication, or an earlier attempt
            // may have dropped its own.
            let key = &followed.identity.key;
            let inspected = dialer.in_time(inspect_again(client, &table.dialer.settings, key)).await?;
            *followed = slot::publish(client, &table.dialer, inspected).await?;
        }
        let timeline = self.slot.history().await?.last().copied();
        let create = async || {
            let mut wire = timeline::open(dialer, timeline).await?;
            slot::create(client, dialer, &mut wire, &named_slot).await?;
            self.slot.sender().await.kept = source.is_slot_temporary.then_some(wire);
            Ok::<(), OperatorError>(())
        };
        self.slot.created.get_or_try_init(create).await?;
        for (opened, output) in tables.opened.iter().zip(&mut tables.outputs) {
            let Opened { table, followed, is_new: true, .. } = opened else { continue };
            let settings = &*table.dialer.settings;
            output.position = slot::first_position(client, &table.dialer, followed, timeline).await?;
            let is_summed = settings.start == Start::Initial && settings.needs_old_rows;
            output.position.checksum = is_summed.then(|| Checksum::empty(&settings.fields));
            *table.known.lock() =
                Known { identity: followed.identity.clone(), doubts: Vec::new(), is_summed };
        }
        Ok(())
    }

    /// The slot must be idle for this, and it is until all sources follow or step aside.
    async fn mark_for_failover(&self, version: i32) -> Result<()> {
        let settings = &*self.dialer.settings;
        if !settings.has_failover || settings.is_slot_temporary {
            return Ok(());
        }
        let mark = async || {
            slot::mark_for_failover(&mut self.dialer.open(Mode::Replication).await?, settings, version).await
        };
        self.slot.marked.get_or_try_init(mark).await.copied()
    }

    /// Waits for its turn, and reads one table after the other. Until then a new source keeps no log.
    async fn read_snapshots(
        &self,
        tables: &[Opened],
        guards: &[Guard<'_>],
        outputs: &mut [Output],
    ) -> Result<()> {
        let due = || tables.iter().zip(guards).filter(|(opened, _)| opened.needs_snapshot);
        let mut estimate = self.progress.snapshot_row_count();
        for (opened, guard) in due() {
            estimate += self.dialer.in_time(snapshot::estimate(guard.client, &opened.followed)).await?;
        }
        self.progress.begin_snapshot(estimate);
        let is_new = tables.iter().all(|opened| opened.is_new);
        if is_new {
            self.set_need(Need::Nothing);
        }
        let _turn = self.slot.scans.acquire().await;
        if is_new {
            self.set_need(Need::Everything);
        }
        for (opened, guard) in due() {
            self.progress.begin_snapshot(estimate);
            snapshot::read(&opened.followed, guard, &self.progress, &mut outputs[opened.table.index]).await?;
        }
        Ok(())
    }

    /// Reads snapshots that no changes follow.
    async fn read_once(&self, client: &Client, Tables { opened, outputs }: &mut Tables) -> Result<()> {
        for Opened { table, followed, .. } in opened.iter().filter(|opened| opened.is_new) {
            table.known.lock().identity.clone_from(&followed.identity);
        }
        if opened.iter().any(|opened| opened.needs_snapshot) {
            let guards = Vec::from_iter(opened.iter().map(|opened| self.guard(client, &opened.table)));
            self.read_snapshots(opened, &guards, outputs).await?;
        }
        for output in outputs {
            output.position.segments.clear();
            output.flush().await?;
        }
        Ok(())
    }

    /// Looks for what sends no change, keeps the slot alive, and shows the lags. Runs until it fails.
    async fn watch(&self, client: &Client, guards: &[Guard<'_>], memberships: &[String]) -> Result<()> {
        let (dialer, settings) = (&self.dialer, &*self.dialer.settings);
        let mut told = vec![None; guards.len()];
        loop {
            let state = dialer.in_time(slot::check(client, settings, None)).await?;
            self.slot.keep_alive().await?;
            let labels = [("slot", settings.slot.as_str())];
            self.progress.gauges.set(metric::SLOT_LAG_BYTES, &labels, state.retained_bytes() as f64);
            self.progress.show_lag();
            dialer.clock.sleep(WATCH_INTERVAL).await;
            for ((guard, membership), told) in guards.iter().zip(memberships).zip(&mut told) {
                let followed = guard.look().await?;
                followed.check_published(membership, &guard.dialer.settings)?;
                if *told != followed.publication.harm {
                    *told = followed.publication.harm.inspect(|harm| tracing::error!("{harm}"));
                }
            }
        }
    }
}
