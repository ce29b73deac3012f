//! Which transactions a server has, by their GTIDs or by their places in its log.

use weir_connector_api::{OperatorError, Result};
use weir_postgres::unreachable;

use crate::gtid::{FILE_START, GtidSet, Naming, Place};
use crate::position::{LogFile, Position};
use crate::session::{Session, literal, log_lost, not_ready};

/// How often one end of the log is tested for being visible, and the pause between two tests.
const POLLS: u64 = 50;
const POLL_PAUSE: &str = "DO SLEEP(0.02)";
/// Most events among which later transactions are counted.
const COUNTED_EVENTS_MAX: usize = 5000;

impl Session<'_> {
    /// How a new job names transactions.
    pub async fn naming(&mut self) -> Result<Naming> {
        let has_gtids = self.ask_one("SELECT @@global.gtid_mode").await? == "ON";
        Ok(if has_gtids { Naming::Gtids } else { Naming::Places })
    }

    /// `which` is `executed`, `purged` or `owned`.
    pub async fn gtids(&mut self, which: &str) -> Result<GtidSet> {
        let text = self.ask_one(&format!("SELECT @@global.gtid_{which}")).await?;
        GtidSet::parse(&text).ok_or_else(|| OperatorError::internal(format!("'{text}' is no set of GTIDs")))
    }

    /// The log's last file, its size, the only databases that are logged, and those that are not.
    pub async fn log_status(&mut self) -> Result<Vec<String>> {
        let is_renamed = self.connection.server_version() >= (8, 2, 0);
        let sql = if is_renamed { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" };
        let needs = self.needs("REPLICATION CLIENT, REPLICATION SLAVE ON *.*");
        Ok(self.ask(sql).await.map_err(needs)?.concat())
    }

    pub async fn place(&mut self, file: &str, offset: u64) -> Result<Place> {
        let server = self.ask_one("SELECT @@server_uuid").await?;
        Place::new(&server, file, offset).ok_or_else(|| {
            not_ready(format!("'{file}' is no file of a log"), "name one that SHOW BINARY LOGS lists")
        })
    }

    /// Queries may not see the last transactions before it yet.
    pub async fn log_end(&mut self) -> Result<Place> {
        let mut status = self.log_status().await?.into_iter();
        let end = status.next().zip(status.next().and_then(|offset| offset.parse().ok()));
        let (file, offset) = end.ok_or_else(|| unreachable("the server does not say where its log ends"))?;
        self.place(&file, offset).await
    }

    /// The file in which a set of places ends; `None` for one of GTIDs.
    pub async fn file_of(&mut self, done: &GtidSet) -> Result<Option<LogFile>> {
        let Some(Place { number, .. }) = done.place() else { return Ok(None) };
        Ok(Some(LogFile { number, exists_unix_s: self.now_unix_s().await? }))
    }

    pub async fn now_unix_s(&mut self) -> Result<u64> {
        let now = self.ask_one("SELECT UNIX_TIMESTAMP()").await?;
        now.parse().map_err(|_| unreachable("the server does not tell its time"))
    }

    /// The names of the log's files, oldest first.
    pub async fn log_files(&mut self) -> Result<Vec<String>> {
        let needs = self.needs("REPLICATION CLIENT ON *.*");
        let files = self.ask("SHOW BINARY LOGS").await.map_err(needs)?;
        Ok(files.into_iter().filter_map(|file| file.into_iter().next()).collect())
    }

    /// The first events from a place on, each as its file, start, type, server, end and text.
    async fn events(&mut self, from: &Place, count: usize) -> Result<Vec<Vec<String>>> {
        let file = from.file().replace('\\', r"\\").replace('\'', "''");
        let sql = format!("SHOW BINLOG EVENTS IN '{file}' FROM {} LIMIT {count}", from.offset);
        let needs = self.needs("REPLICATION SLAVE ON *.*");
        self.ask(&sql).await.map_err(needs)
    }

    /// The GTIDs of all files before the one that starts here, which its second event lists.
    pub async fn gtids_before(&mut self, start: &Place) -> Result<GtidSet> {
        let events = self.events(start, 2).await?;
        let listing = events.iter().find(|event| event[2] == "Previous_gtids");
        let gtids = listing.and_then(|event| GtidSet::parse(event.last()?));
        gtids.ok_or_else(|| unreachable(format!("{} does not list the GTIDs before it", start.file())))
    }

    /// Recent transactions, of which each later query sees all.
    pub async fn executed(&mut self, naming: Naming) -> Result<GtidSet> {
        if naming == Naming::Gtids {
            return self.gtids("executed").await;
        }
        let limit = self.settings.silence_timeout;
        for _ in 0..limit.as_secs() {
            let end = self.log_end().await?;
            for poll in 0..POLLS {
                if self.is_visible(&end, poll > 0).await? {
                    return Ok(end.into());
                }
                self.ask(POLL_PAUSE).await?;
            }
        }
        Err(unreachable(format!("{} has not finished its commits for {limit:?}", self.settings.server)))
    }

    /// Commits become visible in the order of the log. So if one before `end` is not, neither is any after
    /// it, and more are unfinished than follow `end`. The server finishes all before it begins a new file.
    async fn is_visible(&mut self, end: &Place, may_count: bool) -> Result<bool> {
        let later = self.log_end().await?;
        let status = self.ask("SHOW GLOBAL STATUS LIKE 'Ongoing_anonymous_transaction_count'").await?;
        let anonymous = status.concat().pop().and_then(|count| count.parse::<usize>().ok());
        let anonymous = anonymous.ok_or_else(|| unreachable("the server does not count its commits"))?;
        let unfinished = anonymous + self.ask_one("SELECT @@global.gtid_owned").await?.matches('#').count();
        if unfinished == 0 || later.file() != end.file() {
            return Ok(true);
        }
        if !may_count {
            return Ok(false);
        }
        let events = self.events(end, COUNTED_EVENTS_MAX).await?;
        let begins = events.iter().filter(|event| event[2].contains("Gtid"));
        let following = begins.filter(|event| event[1].parse().is_ok_and(|start: u64| start < later.offset));
        Ok(following.count() >= unfinished)
    }

    /// The transactions that are no longer in the log.
    pub async fn purged(&mut self, naming: Naming) -> Result<GtidSet> {
        if naming == Naming::Gtids {
            return self.gtids("purged").await;
        }
        let files = self.log_files().await?;
        let oldest = files.first().map_or("", String::as_str);
        Ok(self.place(oldest, FILE_START).await?.into())
    }

    /// Checks that the server has all that was emitted, and the log of all else.
    pub async fn check_history(&mut self, position: &Position) -> Result<()> {
        let Some(naming) = position.naming() else { return Ok(()) };
        let server = &self.settings.server;
        if naming == Naming::Gtids && self.naming().await? != naming {
            let fix = "start it with --gtid-mode=ON --enforce-gtid-consistency=ON";
            return Err(not_ready(format!("{server} has no GTIDs, by which the job knows its place"), fix));
        }
        if let Some(lack) = self.lack(position, naming).await? {
            return Err(log_lost(self.settings, format!("{server} {lack}")));
        }
        let missed = self.purged(naming).await?.without(&position.done);
        if missed.is_empty() {
            return Ok(());
        }
        Err(log_lost(self.settings, format!("{server} has purged transactions that the job needs: {missed}")))
    }

    /// What the server lacks of all that was emitted, as a predicate.
    async fn lack(&mut self, position: &Position, naming: Naming) -> Result<Option<String>> {
        let open: GtidSet = position.open.iter().map(|(gtid, _)| gtid).collect();
        let seen =
            position.segments.iter().fold(position.done.with(&open), |all, last| all.with(&last.gtids));
        let has = match naming {
            Naming::Gtids => self.gtids("executed").await?,
            Naming::Places => self.log_end().await?.into(),
        };
        let lacking = seen.without(&has);
        if lacking.is_empty() {
            return Ok(None);
        }
        if naming == Naming::Gtids {
            // The log shows a commit before queries do, and a replica may be about to apply it.
            let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET({}, 1)", literal(&lacking.to_string()));
            if self.ask_one(&wait).await? == "0" {
                return Ok(None);
            }
        } else if !seen.shares_origin(&has) {
            return Ok(Some(format!("has another log than the one that the job has read up to {seen}")));
        }
        Ok(Some(format!("lacks transactions that the job has read: {lacking}")))
    }

    /// Whether the server has all that was emitted, and still names it in this way.
    pub async fn has_all_of(&mut self, position: &Position, naming: Naming) -> Result<bool> {
        let can_name = naming == Naming::Places || self.naming().await? == naming;
        Ok(can_name && self.lack(position, naming).await?.is_none())
    }

    /// As [`Session::executed`], with all that was emitted.
    pub async fn executed_after(&mut self, position: &Position) -> Result<GtidSet> {
        let naming = position.done.naming();
        match self.lack(position, naming).await? {
            Some(lack) => Err(unreachable(format!("{} {lack}", self.settings.server))),
            None => self.executed(naming).await,
        }
    }
}
