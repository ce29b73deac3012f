//! Notices changes that the log does not have as rows. The position has a checksum of all that was read. A
//! scan beside the stream, plus the changes after its view, must come to the same.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use weir_connector_api::{OperatorError, Result};
use weir_core::{Clock, RetryHint};
use weir_postgres::checksum::Checksum;
use weir_postgres::unreachable;

use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, TableName, epoch, inspect_again};
use crate::layout::Change;
use crate::position::Position;
use crate::session::{Session, changed};
use crate::settings::SourceSettings;
use crate::shared::Shared;
use crate::view::View;

/// Migrations and bulk writes break a scan. So many failures in a row restart the job, which shows them.
const FAILURES_MAX: u32 = 8;
const EPOCH_INTERVAL: Duration = Duration::from_secs(30);

struct Scan {
    /// Gives the checksum and `end`. Ends when it is dropped.
    task: JoinSet<Result<(Checksum, GtidSet)>>,
    seen: GtidSet,
    epoch: String,
    /// The declared columns that it reads under other names.
    renamed: BTreeMap<String, String>,
    /// The changes outside `seen`, and the scanned rows once there is an `end`.
    checksum: Checksum,
    /// What was executed by then. A statement among it may have spoiled the scan.
    end: Option<GtidSet>,
}

pub struct Verifier {
    settings: Arc<SourceSettings>,
    shared: Shared,
    clock: Arc<dyn Clock>,
    scan: Option<Scan>,
    failure_count: u32,
    not_before: Duration,
    /// The epoch of the table, and when to ask for it again.
    epoch: String,
    epoch_due: Duration,
}

impl Verifier {
    pub fn new(settings: Arc<SourceSettings>, shared: Shared, clock: Arc<dyn Clock>) -> Verifier {
        let now = clock.monotonic();
        Verifier {
            settings,
            shared,
            clock,
            scan: None,
            failure_count: 0,
            not_before: now,
            epoch: String::new(),
            epoch_due: now + EPOCH_INTERVAL,
        }
    }

    /// Takes a change that is emitted.
    pub fn add(&mut self, change: &Change, gtid: &Gtid, position: &mut Position) {
        let scan = self.scan.as_mut().filter(|scan| !scan.seen.contains(gtid));
        for checksum in position.checksum.iter_mut().chain(scan.map(|scan| &mut scan.checksum)) {
            for (row, count) in change.iter().zip([-1, 1]) {
                row.iter().for_each(|row| checksum.add(row, &self.settings.fields, count));
            }
        }
    }

    /// Goes on with the table as it is defined now.
    pub fn adopt(&mut self, table: &Table, position: &mut Position) -> Result<()> {
        self.epoch.clone_from(&table.epoch);
        self.scan.take_if(|scan| scan.renamed != table.renamed(&self.settings));
        if std::mem::replace(&mut position.summed_key, table.key_names()) != position.summed_key {
            return self.forget(table, position);
        }
        self.check_doubt(table, position)
    }

    /// Drops the checksum. The next scan begins another.
    pub fn forget(&mut self, table: &Table, position: &mut Position) -> Result<()> {
        (self.scan, position.checksum) = (None, None);
        self.check_doubt(table, position)
    }

    pub fn drop_scan(&mut self) {
        self.scan = None;
    }

    /// Asks for a scan, because of what has happened to the table.
    pub fn doubt(&self, what: String, table: &Table, position: &mut Position) -> Result<()> {
        if !self.settings.trusts_migrations {
            position.doubt.get_or_insert(what);
        }
        self.check_doubt(table, position)
    }

    fn check_doubt(&self, table: &Table, position: &Position) -> Result<()> {
        let Some(what) = position.doubt.as_ref().filter(|_| !is_summed(position)) else { return Ok(()) };
        let fix = self.settings.cure_or_trust();
        Err(changed(table, format!("{what}, and the job has no checksum to verify its rows; {fix}")))
    }

    /// Begins a scan that is due, or judges one that has ended.
    pub async fn step(&mut self, table: &Table, position: &mut Position) -> Result<()> {
        match self.try_step(table, position).await {
            Err(error) if error.retry != RetryHint::GiveUp && self.failure_count < FAILURES_MAX => {
                tracing::warn!("the scan that verifies {table} will begin again: {}", error.message);
                self.not_before = self.clock.monotonic() + Duration::from_secs(1 << self.failure_count);
                (self.scan, self.failure_count) = (None, self.failure_count + 1);
                Ok(())
            }
            other => other,
        }
    }

    async fn try_step(&mut self, table: &Table, position: &mut Position) -> Result<()> {
        let Some(scan) = &mut self.scan else { return self.begin_if_due(table, position).await };
        if let Some(outcome) = scan.task.try_join_next() {
            let broke = |error| OperatorError::internal("the scan has broken off").because(error);
            let (checksum, end) = outcome.map_err(broke)??;
            scan.checksum.merge(&checksum);
            scan.end = Some(end);
        }
        let is_passed = |scan: &mut Scan| scan.end.as_ref().is_some_and(|end| position.done.includes(end));
        let Some(scan) = self.scan.take_if(is_passed) else { return Ok(()) };
        if position.checksum.as_ref().is_some_and(|own| !own.agrees_with(&scan.checksum)) {
            let cause = position
                .doubt
                .as_deref()
                .unwrap_or("was written outside the log, as by a dump or sql_log_bin = 0");
            let fix = format!(
                "{}, or set 'migrations' = 'trust' to go on with the difference",
                self.settings.cure()
            );
            return Err(changed(table, format!("{cause}, and its rows differ from the job's; {fix}")));
        }
        tracing::info!("the scan that verifies {table} has ended");
        (position.checksum, position.doubt, position.epoch) = (Some(scan.checksum), None, scan.epoch);
        position.cleared = scan.seen;
        (position.verified_us, self.failure_count) = (self.clock.wall_unix_us(), 0);
        Ok(())
    }

    async fn begin_if_due(&mut self, table: &Table, position: &Position) -> Result<()> {
        let settings = &self.settings;
        let now = self.clock.monotonic();
        // A round would end before the scan.
        let may_scan = settings.verifies() && (settings.round_end.is_none() || position.doubt.is_some());
        if !may_scan || !position.is_past_snapshot() || now < self.not_before {
            return Ok(());
        }
        let age = Duration::from_micros(self.clock.wall_unix_us().abs_diff(position.verified_us));
        let is_suspect = position.doubt.is_some() || position.epoch != self.epoch;
        if is_suspect || !is_summed(position) || age >= settings.verify_interval {
            let Some(turn) = self.shared.free_turn() else { return Ok(()) };
            // The view must have all that was emitted, which the log shows before queries do.
            let seen = self.shared.session(settings).await?.executed_after(position).await?;
            let renamed = table.renamed(settings);
            let mut task = JoinSet::new();
            let name = table.name.clone();
            let key = table.key_names();
            task.spawn(scan(Arc::clone(settings), name, renamed.clone(), key, seen.clone(), turn));
            let checksum = Checksum::empty(&settings.fields);
            self.scan = Some(Scan { task, seen, epoch: self.epoch.clone(), renamed, checksum, end: None });
        } else if now >= self.epoch_due {
            self.epoch = epoch(&mut *self.shared.session(settings).await?, &table.name).await?;
            (self.epoch_due, self.failure_count) = (now + EPOCH_INTERVAL, 0);
        }
        Ok(())
    }
}

fn is_summed(position: &Position) -> bool {
    position.checksum.as_ref().is_some_and(Checksum::is_complete)
}

async fn scan(
    settings: Arc<SourceSettings>,
    name: TableName,
    renamed: BTreeMap<String, String>,
    key: Vec<String>,
    gtids: GtidSet,
    _turn: OwnedSemaphorePermit,
) -> Result<(Checksum, GtidSet)> {
    let spoiled = || unreachable("a migration or a bulk write has come between");
    let mut session = Session::open(&settings).await?;
    // The changes judge a migration when they reach it.
    let table = inspect_again(&mut session, &name, &renamed, &key).await;
    let table = table.map_err(|error| unreachable(error.message))?;
    let mut view = View::open(session, table, &gtids, None).await?.ok_or_else(spoiled)?;
    let mut checksum = Checksum::empty(&settings.fields);
    if !view.scan(|row| checksum.add(row, &settings.fields, 1)).await? {
        return Err(spoiled());
    }
    Ok((checksum, view.session.executed(gtids.naming()).await?))
}
