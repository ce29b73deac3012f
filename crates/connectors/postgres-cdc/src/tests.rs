//! What the tests share: a job that checks every change against the rows so far. And tests without a server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use tokio::time::timeout;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{
    BadRecord, Gauges, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition,
    Stall, SystemClock, checked,
};
use weir_core::{ChangeKind, Changes, CheckpointId, Clock, RetryHint, Settings, Value};
use weir_postgres::Connection;
use weir_postgres::cdc::options::KEY_BY_TABLE;
use weir_postgres::cdc::{HOLD, ROWS};
use weir_testkit::source_contract::{SettingsMap, context, lines, resume};
use weir_testkit::{PostgresServer, TestSource};

use crate::inspect::CHANGED;
use crate::position::{Lsn, Position, Segment, Timeline};
use crate::settings::SourceSettings;
use crate::shards::{self, SavedTable};
use crate::{PostgresCdcSource, pgoutput};

pub const DEADLINE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// Counts the creations of slots that wait for an open transaction.
pub const WAITING_FOR_SLOT: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid'";

/// A server that asks for no password: unoptimized SCRAM would take most of a test's time.
pub fn server(settings: &[&str]) -> PostgresServer {
    let server = PostgresServer::start_with(settings);
    let file = server.psql("SHOW hba_file");
    std::fs::write(file, "local all all trust\nhost all all 127.0.0.1/32 trust\n").unwrap();
    server.psql("SELECT pg_reload_conf()");
    server
}

/// Settings for a table, with a slot of the same name. The first `key_count` columns are its key.
pub fn settings(server: &PostgresServer, table: &str, columns: &[&str], key_count: usize) -> SettingsMap {
    weir_connector_kit::secret::trust_jobs();
    let key = columns[..key_count].iter().map(|column| column.split(' ').next().unwrap().into());
    let all = Value::from([
        ("hostname", "127.0.0.1".into()),
        ("port", i64::from(server.address().port()).into()),
        ("username", PostgresServer::USER.into()),
        ("password", server.password_reference().as_str().into()),
        ("database_name", PostgresServer::DATABASE.into()),
        ("connect_timeout", "60 s".into()),
        ("table_name", table.into()),
        ("slot_name", table.into()),
        ("schema", Value::List(columns.iter().map(|column| (*column).into()).collect())),
        ("key", Value::List(key.collect())),
    ]);
    all.as_map().unwrap().clone()
}

/// The same settings with some more.
pub fn with(settings: &SettingsMap, more: &[(&str, &str)]) -> SettingsMap {
    let more = more.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
    settings.clone().into_iter().chain(more).collect()
}

/// A connection that can keep a transaction open.
pub async fn connect(settings: &SettingsMap) -> Connection {
    checked(settings, SourceSettings::read).unwrap().server.connect().await.unwrap()
}

/// Creates a table with the key `id` that logs old rows.
pub fn create(server: &PostgresServer, table: &str, columns: &str) {
    server.psql(&format!(
        "CREATE TABLE {table} (id int PRIMARY KEY, {columns}); ALTER TABLE {table} REPLICA IDENTITY FULL"
    ));
}

/// Waits until a query says true.
pub async fn until(server: &PostgresServer, query: &str) {
    let wait = async {
        while server.psql(query) != "t" {
            SystemClock::default().sleep(POLL).await;
        }
    };
    timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("never true: {query}"));
}

/// Reads until the job stops because its table has changed.
pub async fn assert_changed(job: &mut Job, reason: &str) {
    let error = job.failure().await;
    assert_eq!((error.code, error.retry), (CHANGED, RetryHint::GiveUp), "{error}");
    assert!(error.message.contains(reason), "{error}");
}

/// What a job has got.
#[derive(Clone, Default, Debug)]
pub struct Seen {
    /// The rows, by their key.
    pub rows: BTreeMap<String, String>,
    /// All changes, like `+I 1,a`.
    pub changes: Vec<String>,
    pub bad: Vec<BadRecord>,
    pub is_released: bool,
    /// Whether the split with the rows has ended.
    pub is_at_end: bool,
    pub has_ended: bool,
}

/// A checkpoint.
#[derive(Clone)]
pub struct Saved {
    pub splits: Vec<Split>,
    positions: Vec<SplitPosition>,
    pub seen: Seen,
}

/// A source and the operator after it.
pub struct Job {
    pub settings: SettingsMap,
    pub seen: Seen,
    pub batch_rows: usize,
    pub gauges: Gauges,
    /// Its seat, if it shares its slot.
    pub seat: Option<LogSeat>,
    splits: Vec<Split>,
    reader: Option<Box<dyn SourceReader>>,
}

impl Saved {
    pub fn position(&self) -> Option<Position> {
        self.tables().remove(0).position
    }

    pub fn tables(&self) -> Vec<SavedTable> {
        shards::of_stored(&self.splits[0].description, self.splits[0].position.as_ref()).unwrap()
    }
}

impl Job {
    pub async fn submit(settings: &SettingsMap) -> Result<Job> {
        let splits = PostgresCdcSource.configured(settings).enumerate(1).await?;
        let (seen, gauges) = Default::default();
        Ok(Job { settings: settings.clone(), seen, batch_rows: 64, gauges, splits, seat: None, reader: None })
    }

    /// Submits a job, and reads the snapshot.
    pub async fn started(server: &PostgresServer, settings: &SettingsMap) -> Job {
        let mut job = Job::submit(settings).await.unwrap();
        job.catch_up(server).await;
        job
    }

    /// Opens the reader, unless it is open.
    pub async fn open(&mut self) -> Result<()> {
        if self.reader.is_none() {
            let context = context(&self.settings, self.splits.clone(), 2, self.batch_rows);
            let (clock, gauges) = (Arc::new(SystemClock::default()), self.gauges.clone());
            let (context, seat) = (ReaderContext { clock, gauges, ..context }, self.seat.clone());
            self.reader = Some(PostgresCdcSource.reader(ReaderContext { log_seat: seat, ..context }).await?);
        }
        Ok(())
    }

    /// Takes one event, if one comes soon. Calls of `next` are dropped all the time, as barriers do it.
    pub async fn poll(&mut self) -> Result<bool> {
        self.open().await?;
        let Ok(event) = timeout(POLL, self.reader.as_mut().unwrap().next()).await else { return Ok(false) };
        match event? {
            SourceEvent::Batch(batch) => {
                let is_upsert = matches!(Changes::of(batch.records.schema_ref()), Changes::Upsert { .. });
                let kind = if batch.changes().is_some() {
                    String::new()
                } else {
                    format!(",{}", ChangeKind::Insert as i8)
                };
                lines(&batch.records).into_iter().for_each(|line| self.apply(&(line + &kind), is_upsert));
                assert!(!self.seen.changes.last().unwrap().starts_with("-U"), "half of an update");
            }
            SourceEvent::Bad(bad) => self.seen.bad.extend(bad),
            SourceEvent::SplitFinished(HOLD) if !self.seen.is_released => self.seen.is_released = true,
            SourceEvent::SplitFinished(ROWS) => self.seen.is_at_end = true,
            SourceEvent::EndOfInput => self.seen.has_ended = true,
            other => panic!("unexpected: {other:?}"),
        }
        Ok(true)
    }

    fn apply(&mut self, line: &str, is_upsert: bool) {
        let (row, kind) = line.rsplit_once(',').unwrap();
        let kind = ChangeKind::from_i8(kind.parse().unwrap()).unwrap();
        let Value::List(key) = &self.settings["key"] else { panic!("a key is a list") };
        let mut key = row.split(',').take(key.len().max(1)).collect::<Vec<_>>().join(",");
        if self.settings.contains_key(KEY_BY_TABLE) {
            key.extend(row.rsplit(',').take(2));
        }
        let before = match kind.is_addition() {
            true => self.seen.rows.insert(key, row.to_owned()),
            false => self.seen.rows.remove(&key),
        };
        let change = format!("{} {row}", kind.symbol());
        if !is_upsert {
            assert_eq!(before.as_deref(), (!kind.is_addition()).then_some(row), "the row before {change}");
            let follows_old = self.seen.changes.last().is_some_and(|last| last.starts_with("-U"));
            assert_eq!(follows_old, kind == ChangeKind::UpdateAfter, "{change}");
        }
        self.seen.changes.push(change);
    }

    /// Reads until a condition holds.
    pub async fn read_until(&mut self, is_done: impl FnMut(&mut Job) -> bool) {
        self.try_read_until(is_done).await.unwrap();
    }

    /// Reads until a condition holds, or the source fails.
    pub async fn try_read_until(&mut self, mut is_done: impl FnMut(&mut Job) -> bool) -> Result<()> {
        let read = async {
            while !is_done(self) {
                self.poll().await?;
            }
            Ok(())
        };
        timeout(DEADLINE, read).await.expect("the job gets there")
    }

    /// Reads all that is committed now, and until no doubt is left.
    pub async fn catch_up(&mut self, server: &PostgresServer) {
        let end = Lsn::parse(&server.psql("SELECT pg_current_wal_flush_lsn()")).unwrap();
        self.read_until(|job| job.seen.is_released && job.is_past(end)).await;
    }

    /// Whether it has read all commits before a point, and has no doubt left.
    pub fn is_past(&self, end: Lsn) -> bool {
        let is_past = |at: Position| at.lsn >= end && at.known.unwrap().doubts.is_empty();
        self.checkpoint().tables().into_iter().all(|table| table.position.is_some_and(is_past))
    }

    /// Reads until the source fails.
    pub async fn failure(&mut self) -> OperatorError {
        self.try_read_until(|_| false).await.unwrap_err()
    }

    pub fn checkpoint(&self) -> Saved {
        let positions = self.reader.as_ref().map(|reader| reader.positions().unwrap());
        let splits = positions.clone().map_or(self.splits.clone(), |at| resume(&self.splits, at));
        Saved { splits, positions: positions.unwrap_or_default(), seen: self.seen.clone() }
    }

    pub fn stall(&self) -> Stall {
        self.reader.as_ref().unwrap().stall()
    }

    pub fn complete(&mut self, saved: &Saved) {
        if let Some(reader) = &mut self.reader {
            reader.checkpoint_completed(CheckpointId(1), &saved.positions);
        }
    }

    /// Goes back to a checkpoint. Returns the old reader, which lives until it is dropped.
    pub fn restore(&mut self, saved: &Saved) -> Option<Box<dyn SourceReader>> {
        (self.splits, self.seen) = (saved.splits.clone(), saved.seen.clone());
        self.reader.take()
    }

    /// Compares the rows with those of a query, as `psql` prints them.
    pub fn assert_rows(&self, server: &PostgresServer, query: &str) {
        let mut expected: Vec<String> = server.psql(query).lines().map(|row| row.replace('|', ",")).collect();
        let mut rows: Vec<String> = self.seen.rows.values().cloned().collect();
        expected.sort();
        rows.sort();
        assert_eq!(rows, expected);
    }
}

#[test]
fn wrong_settings_name_their_field() {
    let given = Value::from([
        ("hostname", "db".into()),
        ("username", "weir".into()),
        ("password", "hunter2".into()),
        ("database_name", "shop".into()),
        ("table_name", "orders".into()),
        ("slot_name", "a'b".into()),
        ("schema", vec!["id INT".into(), "tags MAP<STRING, INT>".into()].into()),
        ("metadata", Value::from([("at", "op_ts".into())])),
    ]);
    let settings = Settings::new("orders", given.as_map().unwrap());
    PostgresCdcSource.describe(&settings);
    let problems = settings.finish();
    let mut fields: Vec<&str> = problems.iter().map(|problem| problem.field.as_str()).collect();
    fields.sort_unstable();
    assert_eq!(fields, ["metadata.at", "password", "schema", "slot_name"]);
    assert!(!format!("{problems:?}").contains("hunter2"));
}

#[test]
fn position_is_stored_with_its_version() {
    let segments = vec![
        Segment { lsn: Lsn(16), last_key: Some(vec!["a".to_owned(), String::new()]) },
        Segment { lsn: Lsn(1 << 32), last_key: None },
    ];
    let membership = "7".to_owned();
    let (open, timeline) = (Some((Lsn(20), 3)), Some(Timeline { id: 2, begin: Some(Lsn(8)) }));
    let position = Position { lsn: Lsn(17), open, timeline, segments, membership, ..Position::default() };
    assert_eq!(Position::of_value(&position.to_value()).unwrap(), position);
    let is_bounded = |commit| position.new_up_to(Lsn(commit)).is_some();
    assert_eq!([16, (1 << 32) - 1, 1 << 32].map(is_bounded), [true, true, false]);
    let mut newer = position.to_value().as_map().unwrap().clone();
    newer.insert("version".to_owned(), 2.into());
    assert_eq!(Position::of_value(&Value::Map(newer)).unwrap_err().code, "state-incompatible");
}

proptest! {
    #[test]
    fn no_message_panics(kind in "[BCRIUDT]", rest in "[\\x00\\x01NKOtun]{0,40}") {
        pgoutput::parse(Bytes::from([b"w", &[0; 24][..], kind.as_bytes(), rest.as_bytes()].concat()));
    }
}
