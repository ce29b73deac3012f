//! The task of a source: it takes the snapshots of its tables, and hands them the log that it shares with the
//! other sources of its job. For a snapshot or a pause it steps aside, so that those go on.

use std::sync::Arc;
use std::time::Duration;

use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{Result, Stall};
use weir_connector_kit::shared_log::{Delivery, Member};
use weir_core::metric::CHANGE_LAG_MS;

use crate::changes::Follower;
use crate::gtid::{GtidSet, Naming};
use crate::inspect::{find, list, read_definition};
use crate::locate::check_renames;
use crate::log::{Entry, Log, Until};
use crate::output::Output;
use crate::position::Position;
use crate::session::{Session, changed};
use crate::settings::SourceSettings;
use crate::shared::Shared;
use crate::snapshot;
use crate::statement::may_create;

struct Source<'a> {
    settings: &'a Arc<SourceSettings>,
    shared: &'a Shared,
    output: &'a mut Output,
    stall: &'a Stall,
    /// One for each position, once its table is past its snapshot.
    followers: Vec<Follower<'a>>,
    /// The time of the transaction that is read; `None` at the end of the log.
    commit_us: Option<u64>,
}

/// Runs until it fails, or until a bounded snapshot or a round is over.
pub async fn run(
    settings: &Arc<SourceSettings>,
    seat: LogSeat,
    output: &mut Output,
    stall: &Stall,
) -> Result<()> {
    let mut member = Member::join(seat, || Shared::new(Arc::clone(settings)))?;
    let shared = &member.log().clone();
    if output.positions.is_empty() {
        return Ok(());
    }
    let mut source = Source { settings, shared, output, stall, followers: Vec::new(), commit_us: None };
    let naming = source.open().await?;
    if !shared.admits(naming) {
        member = Member::join(LogSeat::alone(), || shared.clone())?;
    }
    loop {
        settings.check_key(&source.output.positions)?;
        if source.output.positions.iter().any(|position| position.is_in_snapshot || position.doubt.is_some())
        {
            member.step_aside();
            stall.set(true);
        }
        snapshot::read(settings, shared, naming, source.output).await?;
        if !settings.follows_log() {
            return source.output.flush().await;
        }
        source.prepare_followers().await?;
        source.output.flush().await?;
        if settings.is_round_over(&source.output.positions) {
            return Ok(());
        }
        let going = source.followers.iter_mut().filter(|follower| !follower.is_at_round_end());
        member.follow(GtidSet::common(going.map(|follower| follower.begin_pass(source.output))));
        source.pass(&mut member).await?;
    }
}

impl<'a> Source<'a> {
    /// Brings the positions in line with the tables that there are.
    async fn open(&mut self) -> Result<Naming> {
        let settings = self.settings;
        let mut session = self.shared.session(settings).await?;
        let found = find(&mut session).await?;
        if settings.round_end.is_none() {
            check_renames(&mut session, &self.output.positions, &found).await?;
        }
        let mut kept = Vec::new();
        for position in std::mem::take(&mut self.output.positions) {
            let name = session.name_of(&position);
            if found.iter().any(|table| table.is(&name.database, &name.table)) {
                kept.push(position);
            } else if !settings.pattern.matches(&name.database, &name.table)
                || !read_definition(&mut session, &name).await?.columns().is_empty()
            {
                let fix = "name that, or run `weir apply --rebuild`";
                return Err(changed(&found[0], format!("is not {name}, which the job has read; {fix}")));
            } else if !settings.trusts_migrations && !position.is_before_snapshot() {
                return Err(changed(name, format!("was dropped or renamed; {}", settings.cure_or_trust())));
            }
        }
        self.output.positions = kept;
        let ends = settings.round_end.as_deref().unwrap_or_default();
        let known = self.output.positions.iter().chain(ends).find_map(Position::naming);
        if settings.round_end.is_some() {
            self.output.add_tables(ends.iter().map(Position::anew));
        } else if settings.follows_log() {
            let new = found.iter().map(|name| Position::before_snapshot(&name.database, &name.table, true));
            self.output.add_tables(new);
        }
        match known {
            Some(naming) => Ok(naming),
            None if settings.follows_log() => session.naming().await,
            None => Ok(Naming::Gtids),
        }
    }

    async fn prepare_followers(&mut self) -> Result<()> {
        for index in 0..self.output.positions.len() {
            let is_paused = self.output.positions[index].doubt.is_some();
            if is_paused {
                self.clear_doubt(index).await?;
            }
            if is_paused || index == self.followers.len() {
                let follower = Follower::new(self.settings, self.shared, index, self.output).await?;
                self.followers.splice(index..self.followers.len().min(index + 1), [follower]);
            }
        }
        Ok(())
    }

    /// Nothing after a doubtful event is emitted until a scan has cleared it, so the output is right wherever
    /// the job ends. The scan needs the changes up to its view, so these are read twice.
    async fn clear_doubt(&mut self, index: usize) -> Result<()> {
        let emitted = self.output.positions[index].clone();
        let what = emitted.doubt.as_deref().unwrap_or_default();
        tracing::warn!("the table {} {what}: its changes wait for a scan", emitted.table);
        self.commit_us = emitted.last.as_ref().map(|(_, commit_us)| *commit_us);
        // Its own scan would keep its turn.
        self.followers.get_mut(index).into_iter().for_each(Follower::drop_scan);
        self.output.is_muted = true;
        let mut follower = Follower::new(self.settings, self.shared, index, self.output).await?;
        let known = follower.begin_pass(self.output);
        let mut log = Log::open(Session::open(self.settings).await?, &known, Until::Dropped).await?;
        follower.verify(self.output).await?;
        while self.output.positions[index].doubt.is_some() {
            // Heartbeats lead here too.
            for entry in &log.chunk().await?.0 {
                follower.take(entry, self.output).await?;
            }
            follower.verify(self.output).await?;
            self.show_lag();
        }
        let Position { cleared, verified_us, epoch, .. } = std::mem::take(&mut self.output.positions[index]);
        self.output.positions[index] = Position { doubt: None, cleared, verified_us, epoch, ..emitted };
        self.output.is_muted = false;
        Ok(())
    }

    /// Reads until the pass ends, a table needs a snapshot or a pause, or the round is over.
    async fn pass(&mut self, member: &mut Member<Shared>) -> Result<()> {
        let mut due: Option<Duration> = None;
        loop {
            let now = self.output.clock.monotonic();
            // Heartbeats lead here too.
            if due.take_if(|due| *due <= now).is_some() {
                for follower in &mut self.followers {
                    follower.verify(self.output).await?;
                }
                self.show_lag();
                self.output.flush().await?;
            }
            let delivery = match due {
                None => Ok(member.next().await),
                Some(due) => tokio::time::timeout(due - now, member.next()).await,
            };
            let Ok(delivery) = delivery else { continue };
            match delivery? {
                Delivery::Chunk(entries) => {
                    if !self.take(&entries).await? {
                        return self.output.flush().await;
                    }
                    due.get_or_insert_with(|| self.output.clock.monotonic() + self.output.flush_interval);
                }
                Delivery::Cut(cut) => {
                    self.output.flush().await?;
                    member.wait_at(cut, &self.output.steps).await;
                }
                Delivery::End => return Ok(()),
            }
        }
    }

    /// Returns whether the pass goes on.
    async fn take(&mut self, entries: &[Entry]) -> Result<bool> {
        for entry in entries {
            self.note_progress(entry);
            let mut has_doubt = false;
            for (index, follower) in self.followers.iter_mut().enumerate() {
                follower.take(entry, self.output).await?;
                has_doubt |= self.output.positions[index].doubt.is_some();
            }
            if has_doubt || self.followers.iter().all(Follower::is_at_round_end) {
                return Ok(false);
            }
            if let Entry::Statement { sql, .. } = entry
                && self.discover(sql).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// While the log repeats transactions for another source, the own ones may be waiting behind them.
    fn note_progress(&mut self, entry: &Entry) {
        match entry {
            Entry::Begin { gtid, commit_us } => {
                self.commit_us = Some(*commit_us);
                self.stall.set(self.output.positions.iter().all(|position| position.done.contains(gtid)));
            }
            Entry::Heartbeat { .. } => {
                self.commit_us = None;
                self.stall.set(false);
            }
            _ => {}
        }
    }

    fn show_lag(&self) {
        let lag_us =
            self.commit_us.map_or(0, |commit_us| self.output.clock.wall_unix_us() - commit_us as i64);
        self.output.gauges.set(CHANGE_LAG_MS, &[], (lag_us.max(0) / 1000) as f64);
    }

    /// Adds the tables that match after a statement, and returns whether there are any. Their snapshots make
    /// up for whatever they have got meanwhile.
    async fn discover(&mut self, sql: &str) -> Result<bool> {
        let settings = self.settings;
        if settings.round_end.is_some() || !may_create(sql, |name| settings.pattern.matches_table(name)) {
            return Ok(false);
        }
        let mut session = self.shared.session(settings).await?;
        session.executed_after(&self.output.positions[0]).await?;
        let found = list(&mut session).await?;
        check_renames(&mut session, &self.output.positions, &found).await?;
        let new = found.iter().map(|name| Position::before_snapshot(&name.database, &name.table, true));
        Ok(self.output.add_tables(new))
    }
}
