//! Notices changes that the log does not have as rows. The position has a checksum of all that was read. A
//! scan beside the stream, plus the changes after its view, must come to the same.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use weir_core::RetryHint;
use weir_operator_api::{OperatorError, Result};
use weir_postgres::checksum::Checksum;
use weir_postgres::unreachable;

use crate::gtid::{Gtid, GtidSet};
use crate::inspect::{Table, epoch};
use crate::layout::Change;
use crate::output::Output;
use crate::position::{Key, Position, Row};
use crate::session::{ANEW, Session, TRUST, changed};
use crate::settings::SourceSettings;
use crate::view::{Rows, View};

/// Migrations and bulk writes break a scan. So many failures in a row restart the job, which shows them.
const FAILURES_MAX: u32 = 8;
const EPOCH_INTERVAL: Duration = Duration::from_secs(30);

struct Scan {
    /// Gives the checksum and `end`. Ends when it is dropped.
    task: JoinSet<Result<(Checksum, GtidSet)>>,
    seen: GtidSet,
    epoch: String,
    /// The changes outside `seen`, and the scanned rows once there is an `end`.
    checksum: Checksum,
    /// What was executed by then. A statement among it may have spoiled the scan.
    end: Option<GtidSet>,
}

pub struct Verifier {
    settings: Arc<SourceSettings>,
    scan: Option<Scan>,
    failure_count: u32,
    not_before: Duration,
    /// The epoch of the table, and when to ask for it again.
    epoch: String,
    epoch_due: Duration,
}

impl Verifier {
    pub fn new(settings: Arc<SourceSettings>, now: Duration) -> Verifier {
        let (epoch, epoch_due) = (String::new(), now + EPOCH_INTERVAL);
        Verifier { settings, scan: None, failure_count: 0, not_before: now, epoch, epoch_due }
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
        if std::mem::replace(&mut position.summed_key, table.key_names()) != position.summed_key {
            return self.forget(table, position);
        }
        check_doubt(table, position)
    }

    /// Drops the checksum. The next scan begins another.
    pub fn forget(&mut self, table: &Table, position: &mut Position) -> Result<()> {
        (self.scan, position.checksum) = (None, None);
        check_doubt(table, position)
    }

    /// Asks for a new scan, because of what has happened to the table.
    pub fn doubt(&mut self, what: String, table: &Table, position: &mut Position) -> Result<()> {
        if !self.settings.trusts_migrations {
            self.scan = None;
            position.doubt.get_or_insert(what);
        }
        check_doubt(table, position)
    }

    /// Begins a scan that is due, or judges one that has ended.
    pub async fn step(&mut self, table: &Table, output: &mut Output) -> Result<()> {
        match self.try_step(table, output).await {
            Err(error) if error.retry != RetryHint::GiveUp && self.failure_count < FAILURES_MAX => {
                tracing::warn!("the scan that verifies {table} will begin again: {}", error.message);
                self.not_before = output.clock.monotonic() + Duration::from_secs(1 << self.failure_count);
                (self.scan, self.failure_count) = (None, self.failure_count + 1);
                Ok(())
            }
            other => other,
        }
    }

    async fn try_step(&mut self, table: &Table, output: &mut Output) -> Result<()> {
        let Some(scan) = &mut self.scan else { return self.begin_if_due(table, output).await };
        if let Some(outcome) = scan.task.try_join_next() {
            let broke = |error| OperatorError::internal("the scan has broken off").because(error);
            let (checksum, end) = outcome.map_err(broke)??;
            scan.checksum.merge(&checksum);
            scan.end = Some(end);
        }
        let position = &mut output.position;
        let is_passed = |scan: &mut Scan| scan.end.as_ref().is_some_and(|end| position.done.includes(end));
        let Some(scan) = self.scan.take_if(is_passed) else { return Ok(()) };
        if position.checksum.as_ref().is_some_and(|own| !own.agrees_with(&scan.checksum)) {
            let cause = position
                .doubt
                .as_deref()
                .unwrap_or("was written outside the log, as by a dump or sql_log_bin = 0");
            let fix = format!("{ANEW}, or set 'migrations' = 'trust' to go on with the difference");
            return Err(changed(table, format!("{cause}, and its rows differ from the job's; {fix}")));
        }
        tracing::info!("the scan that verifies {table} has ended");
        (position.checksum, position.doubt, position.epoch) = (Some(scan.checksum), None, scan.epoch);
        (position.verified_us, self.failure_count) = (output.clock.wall_unix_us(), 0);
        Ok(())
    }

    async fn begin_if_due(
        &mut self,
        table: &Table,
        Output { position, clock, .. }: &mut Output,
    ) -> Result<()> {
        let (settings, now) = (&self.settings, clock.monotonic());
        if !settings.verifies() || !position.is_past_snapshot() || now < self.not_before {
            return Ok(());
        }
        let age = Duration::from_micros(clock.wall_unix_us().abs_diff(position.verified_us));
        let is_suspect = position.doubt.is_some() || position.epoch != self.epoch;
        if is_suspect || !is_summed(position) || age >= settings.verify_interval {
            let mut session = Session::open(settings).await?;
            // The view must have all that was emitted, which the log shows before queries do.
            session.check_history(position).await.map_err(|error| unreachable(error.message))?;
            let (seen, mut task) = (session.gtids("executed").await?, JoinSet::new());
            task.spawn(scan(Arc::clone(settings), seen.clone()));
            let (epoch, checksum) = (self.epoch.clone(), Checksum::empty(&settings.fields));
            self.scan = Some(Scan { task, seen, epoch, checksum, end: None });
        } else if now >= self.epoch_due {
            self.epoch = epoch(&mut Session::open(settings).await?, table).await?;
            (self.epoch_due, self.failure_count) = (now + EPOCH_INTERVAL, 0);
        }
        Ok(())
    }
}

fn is_summed(position: &Position) -> bool {
    position.checksum.as_ref().is_some_and(Checksum::is_complete)
}

fn check_doubt(table: &Table, position: &Position) -> Result<()> {
    let Some(what) = position.doubt.as_ref().filter(|_| !is_summed(position)) else { return Ok(()) };
    Err(changed(table, format!("{what}, and the job has no checksum to verify its rows; {TRUST}")))
}

struct Sum<'a>(Checksum, &'a SourceSettings);

impl Rows for Sum<'_> {
    fn push(&mut self, row: Row) -> Result<bool> {
        self.0.add(&row, &self.1.fields, 1);
        Ok(false)
    }

    async fn reach(&mut self, _key: &Key) -> Result<()> {
        Ok(())
    }
}

async fn scan(settings: Arc<SourceSettings>, gtids: GtidSet) -> Result<(Checksum, GtidSet)> {
    let view = View::open(Session::open(&settings).await?, &gtids, None).await?;
    let mut view = view.ok_or_else(|| unreachable("a migration or a bulk write has come between"))?;
    let mut sum = Sum(Checksum::empty(&settings.fields), &settings);
    view.session.ask("SAVEPOINT page").await?;
    while view.page(&mut sum).await? {
        // Frees the table's definition. Otherwise a migration would wait, and all writers behind it.
        view.session.ask("ROLLBACK TO page").await?;
    }
    Ok((sum.0, view.session.gtids("executed").await?))
}
