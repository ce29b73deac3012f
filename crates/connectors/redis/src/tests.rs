//! Tests of `redis_sink` against a real server, which is killed, emptied, frozen and set back.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use weir_connector_api::{
    BadRecord, OperatorError, SinkContext, SinkCut, SinkState, SinkWriter, SystemClock,
};
use weir_core::batch::AGAIN_KEY;
use weir_core::{Batch, Settings, SinkInput, SubtaskIndex, Value};
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, SinkStep, context, script};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{RedisServer, TestSink, read_rows, schema};

use crate::RedisSink;

pub(super) const ROWS: &str = "id STRING, v BIGINT, t TIMESTAMP*";
pub(super) const CHANGING: &str = "id STRING, v BIGINT, t TIMESTAMP*, __weir_change TINYINT NOT NULL";

pub(super) fn settings(server: &RedisServer, commands: &[&str]) -> SettingsMap {
    // Passwords are in temporary directories.
    weir_connector_kit::secret::trust_jobs();
    let commands = commands.iter().map(|command| Value::from(*command)).collect();
    let url = server.url();
    SettingsMap::from([
        ("url".to_owned(), Value::from(url.as_str())),
        ("commands".to_owned(), Value::List(commands)),
        ("pipeline".to_owned(), Value::Integer(3)),
        // A sink that opens and a lookup try only once.
        ("timeout".to_owned(), "30 s".into()),
    ])
}

/// Runs a future that needs timers.
pub(super) fn tokio_run<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(work)
}

/// One subtask, as the engine runs it.
pub(super) struct Subtask {
    pub(super) writer: Box<dyn SinkWriter>,
    pub(super) columns: &'static str,
}

impl Subtask {
    pub(super) async fn open(
        map: &SettingsMap,
        columns: &'static str,
        attempt: u32,
        restored: Vec<SinkState>,
    ) -> Subtask {
        Subtask::try_open(map, columns, attempt, restored).await.expect("opens")
    }

    pub(super) async fn try_open(
        map: &SettingsMap,
        columns: &'static str,
        attempt: u32,
        restored: Vec<SinkState>,
    ) -> Result<Subtask, OperatorError> {
        let context = SinkContext {
            input: schema(columns),
            clock: Arc::new(SystemClock::default()),
            restored,
            ..context(map, attempt)
        };
        Ok(Subtask { writer: RedisSink.writer(context).await?, columns })
    }

    pub(super) async fn try_write(&mut self, rows: &str) -> Result<Vec<BadRecord>, OperatorError> {
        self.writer.write(Batch::new(read_rows(&schema(self.columns), rows), 0)).await
    }

    pub(super) async fn write(&mut self, rows: &str) {
        assert_eq!(self.try_write(rows).await.expect("writes"), []);
    }

    /// Writes the rows that an operator kept, if the sink asks for them. Returns whether it did.
    pub(super) async fn write_again(&mut self, rows: &str) -> bool {
        let has_lost = self.writer.has_lost_rows();
        if has_lost {
            let records = read_rows(&schema(self.columns), rows);
            let mut metadata = records.schema_ref().metadata().clone();
            metadata.insert(AGAIN_KEY.to_owned(), String::new());
            let again = records.schema().as_ref().clone().with_metadata(metadata);
            let records = records.with_schema(Arc::new(again)).expect("the same columns");
            assert_eq!(self.writer.write(Batch::new(records, 0)).await.expect("writes"), []);
        }
        has_lost
    }

    pub(super) async fn checkpoint(&mut self) -> Vec<SinkState> {
        let cut = SinkCut::Checkpoint(weir_core::CheckpointId(1));
        let prepared = self.writer.prepare(cut).await.expect("prepares");
        vec![SinkState { subtask: SubtaskIndex(0), values: prepared.values, tables: prepared.tables }]
    }
}

/// What `redis-cli` prints, without the sink's own keys.
pub(super) fn keys(server: &RedisServer) -> Vec<String> {
    let mut keys = server.command(&["KEYS", "*"]);
    keys.retain(|key| !key.starts_with("weir:") && !key.contains('~'));
    keys.sort_unstable();
    keys
}

#[test]
fn commands_of_dashboards() {
    let server = RedisServer::start();
    let commands = [
        "HSET truck:{id} v {v} 'at time' {t} all {*}",
        "EXPIRE truck:{id} 600",
        "ZADD delays {v} shipment:{id}",
        "GEOADD places {v} 52.5 {id}",
        "SET last:{id} \"{v} at {t:ms}\"",
        "PUBLISH rows {id}",
    ];
    let map = settings(&server, &commands);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        sink.write("a 7 10 | b 8 11 | a 9 12 | a 1 9").await;
        let get = |words: &[&str]| server.command(words).join(" ");
        assert_eq!(keys(&server), ["delays", "last:a", "last:b", "places", "truck:a", "truck:b"]);
        assert_eq!(get(&["HMGET", "truck:a", "v", "at time"]), "9 1970-01-01T00:00:12Z");
        assert_eq!(get(&["HGET", "truck:b", "all"]), r#"{"id":"b","v":8,"t":"1970-01-01T00:00:11Z"}"#);
        let ttl: u32 = get(&["TTL", "truck:a"]).parse().expect("a number");
        assert!((500..=600).contains(&ttl), "{ttl}");
        assert_eq!(get(&["ZRANGE", "delays", "0", "-1", "WITHSCORES"]), "shipment:b 8 shipment:a 9");
        assert_eq!(get(&["GET", "last:a"]), "9 at 12000");
        assert!(get(&["GEOPOS", "places", "b"]).starts_with("8.0"));
    });
}

#[test]
fn entry_from_the_future_gives_way_to_the_next_row_that_is_on_time() {
    let server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}", "ZADD delays {v} {id}", "SET last:{id} {v}"]);
    let now = weir_core::Clock::wall_unix_us(&SystemClock::default()) / 1_000_000;
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        // Ahead; also ahead; too old to be on time; on time; older than that.
        let rows = [(1, 9000, "1"), (2, 8000, "1"), (3, -9000, "1"), (4, 0, "4"), (5, -10, "4")];
        for (value, lead, expected) in rows {
            sink.write(&format!("a {value} {}", now + lead)).await;
            let reads: [&[&str]; 3] =
                [&["HGET", "truck:a", "v"], &["ZSCORE", "delays", "a"], &["GET", "last:a"]];
            assert_eq!(reads.map(|words| server.command(words).concat()), [expected; 3], "row {value}");
        }
    });
}

#[test]
fn retracted_rows_go_and_null_removes_a_field() {
    let server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v} t {t}", "ZADD delays 5 {v}", "SET x:{id} {t}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, CHANGING, 1, Vec::new()).await;
        sink.write("a 1 10 0 | b 2 10 0 | a 1 10 1 | a 3 11 2").await;
        assert_eq!(server.command(&["ZRANGE", "delays", "0", "-1"]), ["2", "3"], "the member has moved");
        assert_eq!(server.command(&["HMGET", "truck:a", "v"]), ["3"]);
        // A correction has an earlier time, and replaces the row nevertheless.
        sink.write("a 3 11 1 | a 4 9 2 | b 2 10 3").await;
        assert_eq!(keys(&server), ["delays", "truck:a", "x:a"]);
        assert_eq!(server.command(&["HMGET", "truck:a", "v"]), ["4"]);
        assert_eq!(server.command(&["ZRANGE", "delays", "0", "-1"]), ["4"]);
        // The row comes again after an outage, and does not bring the entry back.
        sink.write("b 2 9 0").await;
        assert_eq!(keys(&server), ["delays", "truck:a", "x:a"]);
        let map = settings(&server, &["HSET truck:{id} v {v} t {t}"]);
        let mut sink = Subtask::open(&map, ROWS, 2, Vec::new()).await;
        sink.write("a - 12").await;
        assert_eq!(server.command(&["HGETALL", "truck:a"]).len(), 4, "t, and the time");
    });
}

#[test]
fn rows_that_cannot_be_written_are_set_aside() {
    let server = RedisServer::start();
    server.command(&["SET", "truck:bad", "1"]);
    let map = settings(&server, &["HSET truck:{id} v {v}", "GEOADD places {v} 0 {id}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        let bad =
            sink.try_write("a 1 1 | - 2 2 | b 3 3 | bad 4 4 | far 500 5 | c 6 6").await.expect("writes");
        let found: Vec<_> = bad.iter().map(|bad| (bad.code, bad.original.as_deref().unwrap_or(""))).collect();
        let row = |id: &str, v, t| format!(r#"{{"id":{id},"v":{v},"t":"1970-01-01T00:00:0{t}Z"}}"#);
        let rows = [row("null", 2, 2), row("\"bad\"", 4, 4), row("\"far\"", 500, 5)];
        assert_eq!(found, rows.iter().map(|row| ("bad-record-redis", row.as_str())).collect::<Vec<_>>());
        assert!(bad[1].message.contains("WRONGTYPE"), "{}", bad[1].message);
        assert_eq!(keys(&server), ["places", "truck:a", "truck:b", "truck:bad", "truck:c", "truck:far"]);
    });
}

/// Plain rows take a shorter way through the script, on which times are compared as texts.
#[test]
fn times_of_any_length_and_sign_are_compared_as_numbers() {
    let server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}"]);
    let times = [-50i64, -30, -5, 0, 9, 10, 99, 100];
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        for (first, second) in times.iter().flat_map(|first| times.map(|second| (*first, second))) {
            sink.write(&format!("of{first}and{second} 1 {first}us")).await;
            sink.write(&format!("of{first}and{second} 2 {second}us")).await;
            let shown = server.command(&["HGET", &format!("truck:of{first}and{second}"), "v"]);
            assert_eq!(shown, [if second < first { "1" } else { "2" }], "{second} after {first}");
        }
        // The right row is set aside on that way too.
        server.command(&["SET", "truck:bad", "1"]);
        let bad = sink.try_write("a 1 1 | bad 2 2 | c 3 3").await.expect("writes");
        let originals: Vec<_> = bad.iter().filter_map(|bad| bad.original.as_deref()).collect();
        assert_eq!(originals, [r#"{"id":"bad","v":2,"t":"1970-01-01T00:00:02Z"}"#]);
    });
}

/// A row that was set aside comes again when somebody has corrected it: `all` once had it twice.
#[test]
fn row_counts_everywhere_or_nowhere() {
    let server = RedisServer::start();
    let map = settings(&server, &["INCRBY all 1", "HINCRBY by:{id} rows 1"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        assert_eq!(sink.try_write("- 1 1").await.expect("writes").len(), 1);
        assert_eq!(sink.checkpoint().await[0].tables[0].batches[0].num_rows(), 0, "nothing was counted");
        sink.write("a 1 1").await;
        assert_eq!(sink.checkpoint().await[0].tables[0].batches[0].num_rows(), 2);
    });
}

/// Carries e12 of the failure list: rows come again, and from an attempt that wakes up late.
#[test]
fn e12_no_row_replaces_a_newer_one() {
    let server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}", "ZADD all {v} {id}"]);
    let batches = prop::collection::vec((prop::collection::vec((0u8..4, 0i64..20), 1..9), 0u8..6), 1..9);
    let ran = TestRunner::new(weir_testkit::cases(20)).run(&batches, |batches| {
        server.command(&["FLUSHALL"]);
        tokio_run(async {
            let (mut newest, mut attempt, mut value) = (BTreeMap::new(), 1, 0i64);
            let (mut sink, mut old) = (Subtask::open(&map, ROWS, 1, Vec::new()).await, Vec::new());
            let mut since_checkpoint: Vec<String> = Vec::new();
            let mut states = Vec::new();
            for (rows, what) in batches {
                let row = |(id, time): (u8, i64)| {
                    value += 1;
                    let time = time * 1000 + value;
                    let known = newest.entry(format!("{id}")).or_insert((time, value));
                    *known = (*known).max((time, value));
                    format!("{id} {value} {time}us")
                };
                let rows: Vec<String> = rows.into_iter().map(row).collect();
                sink.write(&rows.join(" | ")).await;
                since_checkpoint.extend(rows);
                match what {
                    0 => {
                        states = sink.checkpoint().await;
                        since_checkpoint.clear();
                    }
                    1 => {
                        attempt += 1;
                        let next = Subtask::open(&map, ROWS, attempt, states.clone()).await;
                        old.push(std::mem::replace(&mut sink, next));
                        for rows in since_checkpoint.chunks(2) {
                            sink.write(&rows.join(" | ")).await;
                            assert_newest(&server, &newest);
                        }
                    }
                    2 if !old.is_empty() => {
                        let woken = old.pop().expect("there is one").try_write("0 -1 99999").await;
                        assert_eq!(woken.expect_err("it is shut out").code, "sink-fenced");
                    }
                    _ => {}
                }
                assert_newest(&server, &newest);
            }
        });
        Ok(())
    });
    ran.expect("Redis always has the newest rows");
}

fn assert_newest(server: &RedisServer, newest: &BTreeMap<String, (i64, i64)>) {
    for (id, (_, value)) in newest {
        assert_eq!(server.command(&["HGET", &format!("truck:{id}"), "v"]), [value.to_string()]);
        assert_eq!(server.command(&["ZSCORE", "all", id]), [value.to_string()]);
    }
}

#[test]
fn lost_rows_are_noticed_and_written_again() {
    let mut server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}", "EXPIRE truck:{id} 100", "PUBLISH all {id}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        assert!(sink.write_again("").await, "a new job has nothing to write again, but it is asked");
        sink.write("a 1 10 | b 2 90").await;
        let states = sink.checkpoint().await;
        assert!(!sink.writer.has_lost_rows());
        // A restart with its data loses nothing, and neither does one of the job.
        server.start_again();
        sink.write("c 3 30").await;
        let mut sink = Subtask::open(&map, ROWS, 2, states).await;
        assert!(!sink.writer.has_lost_rows());
        let old = server.copy_data();
        sink.write("c 4 100 | d 5 115").await;
        let states = sink.checkpoint().await;
        let kept = "a 1 10 | b 2 90 | c 4 100 | d 5 115";

        // A replica that was behind takes over.
        server.restore(&old);
        assert_eq!(server.command(&["HGET", "truck:c", "v"]), ["3"]);
        sink.write("e 6 116").await;
        assert!(sink.write_again(kept).await);
        assert_eq!(server.command(&["HGET", "truck:c", "v"]), ["4"]);

        // Empty, while no row comes: the next checkpoint finds out. The life of 'a' was over.
        server.start_empty();
        let incomplete = sink.checkpoint().await;
        assert!(sink.write_again(kept).await);
        assert_eq!(keys(&server), ["truck:b", "truck:c", "truck:d"]);
        let ttl: u32 = server.command(&["TTL", "truck:b"])[0].parse().expect("a number");
        assert!(ttl <= 74, "its life goes on: {ttl}");

        // The job may die before all is there again.
        for states in [incomplete, states] {
            let mut sink = Subtask::open(&map, ROWS, 3, states).await;
            assert!(sink.writer.has_lost_rows());
        }
        let states = sink_after_loss(&map).await;
        assert!(!Subtask::open(&map, ROWS, 5, states).await.writer.has_lost_rows());
    });
}

/// The state of a checkpoint after all rows were written again.
async fn sink_after_loss(map: &SettingsMap) -> Vec<SinkState> {
    let mut sink = Subtask::open(map, ROWS, 4, Vec::new()).await;
    assert!(sink.write_again("a 1 10").await);
    sink.checkpoint().await
}

#[test]
fn rows_wait_for_a_server_that_is_down_or_frozen() {
    let mut server = RedisServer::start();
    let mut map = settings(&server, &["SET truck:{id} {v}"]);
    map.insert("timeout".to_owned(), "500 ms".into());
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        sink.write("a 1 1").await;
        server.kill();
        // A checkpoint does not wait: what was written is written.
        sink.checkpoint().await;
        let waits = tokio::time::timeout(std::time::Duration::from_millis(300), sink.write("a 2 2")).await;
        assert!(waits.is_err());
        server.start_again();
        sink.write("a 2 2").await;
        assert_eq!(server.command(&["GET", "truck:a"]), ["2"]);
        server.freeze();
        let waits = tokio::time::timeout(std::time::Duration::from_millis(800), sink.write("a 3 3")).await;
        assert!(waits.is_err());
        server.thaw();
        sink.write("a 4 4").await;
        assert_eq!(server.command(&["GET", "truck:a"]), ["4"]);
        // No memory left: also a wait, and no bad record.
        server.command(&["CONFIG", "SET", "maxmemory", "1"]);
        let waits = tokio::time::timeout(std::time::Duration::from_millis(300), sink.write("b 5 5")).await;
        assert!(waits.is_err());
        server.command(&["CONFIG", "SET", "maxmemory", "0"]);
        sink.write("b 5 5").await;
        assert_eq!(server.command(&["GET", "truck:b"]), ["5"]);
    });
}

#[test]
fn servers_are_reached_with_password_and_by_socket_and_clusters_refused() {
    let server = RedisServer::start_with(&["--requirepass", "secret"]);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("password").display().to_string();
    let mut map = settings(&server, &["SET a {v}"]);
    let wrong = |map: SettingsMap| async move {
        Subtask::try_open(&map, ROWS, 1, Vec::new()).await.err().expect("it is refused")
    };
    tokio_run(async {
        assert_eq!(wrong(map.clone()).await.code, "redis-refused");
        map.insert("password".to_owned(), Value::from(format!("${{file:{path}}}").as_str()));
        assert!(wrong(map.clone()).await.to_string().contains("cannot be read"));
        std::fs::write(&path, "wrong\n").expect("writes");
        assert_eq!(wrong(map.clone()).await.code, "redis-refused");
        std::fs::write(&path, "secret\n").expect("writes");
        Subtask::open(&map, ROWS, 1, Vec::new()).await.write("a 1 1").await;
        // A right that is missing is no fault of the row.
        let rights = ["on", "nopass", "~*", "&*", "+@all", "-mset"];
        server.command_as("secret", &[&["ACL", "SETUSER", "half"], &rights[..]].concat());
        let mut half = map.clone();
        half.insert("user".to_owned(), "half".into());
        let mut sink = Subtask::open(&half, ROWS, 2, Vec::new()).await;
        let refused = sink.try_write("a 1 1").await.expect_err("it may not MSET");
        assert_eq!(refused.code, "redis-refused", "{refused}");
        let socket = format!("unix://{}?db=3", server.socket().display());
        map.insert("url".to_owned(), Value::from(socket.as_str()));
        Subtask::open(&map, ROWS, 1, Vec::new()).await.write("a 1 1").await;
        let cluster = RedisServer::start_with(&["--cluster-enabled", "yes"]);
        let slots: Vec<String> = (0..16384).map(|slot| slot.to_string()).collect();
        let words = ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str));
        cluster.command(&words.collect::<Vec<_>>());
        let error = wrong(settings(&cluster, &["SET a {v}"])).await;
        assert_eq!(error.code, "redis-refused");
        assert!(error.to_string().contains("Redis Cluster"), "{error}");
    });
}

#[test]
fn mistakes_are_found_at_submission() {
    let problems = |more: &[(&str, Value)], columns: &str| {
        let mut map = SettingsMap::from([("url".to_owned(), "redis://localhost".into())]);
        map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        let settings = Settings::new("out", &map);
        let takes = RedisSink.describe(&settings, &schema(columns)).map(|properties| properties.takes);
        let found: Vec<String> = settings.finish().iter().map(ToString::to_string).collect();
        (takes, found.join("\n"))
    };
    let commands = |commands: &[&str]| {
        ("commands", Value::List(commands.iter().map(|command| Value::from(*command)).collect()))
    };
    let (takes, found) = problems(&[commands(&["HSET t:{id} v {v}", "ZADD z {v} {v}:{id}"])], ROWS);
    let place = vec!["id".to_owned(), "v".to_owned()];
    assert_eq!(takes, Some(SinkInput::NewestRows { place, state_ttl: None }));
    let state_ttl = |columns| {
        let set = [commands(&["HSET t:{id} v {v}", "EXPIRE t:{id} 60", "ZADD z 1 {id}", "EXPIRE z 90"])];
        match problems(&set, columns).0 {
            Some(SinkInput::NewestRows { state_ttl, .. }) => state_ttl,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(state_ttl(ROWS), Some(std::time::Duration::from_secs(90)));
    assert_eq!(state_ttl(CHANGING), None, "a member may be taken back as long as the set lives");
    assert_eq!(found, "");
    assert_eq!(problems(&[commands(&["INCRBY a 1"])], ROWS).0, Some(SinkInput::FullChanges));
    for (more, columns, expected) in [
        (vec![commands(&["SET a 1", "HSET t:{it} v {v}"])], ROWS, "commands[1]"),
        (vec![commands(&["SET a 1", "INCRBY b 1"])], ROWS, "a sink of their own"),
        (vec![commands(&["SET a {id}"])], "id STRING", "needs event time"),
        (vec![commands(&["DEL a:{id}"])], CHANGING, "for streams that only append"),
        (vec![commands(&["SET a 1"]), ("password", "secret".into())], ROWS, "write ${env:NAME}"),
        (
            vec![commands(&["SET a 1"]), ("url", "redis://u:secret@host".into())],
            ROWS,
            "job graphs are stored",
        ),
        (vec![commands(&["SET a 1"]), ("url", "http://host".into())], ROWS, "expected redis://"),
        (vec![commands(&["SET a 1"]), ("client_key", "key.pem".into())], ROWS, "needs 'client_certificate'"),
        (vec![commands(&["SET a 1"]), ("client_certificate", "c.pem".into())], ROWS, "is for rediss://"),
        (vec![commands(&["SET a 1"]), ("sentinels", "host:26379".into())], ROWS, "expected redis://"),
        (
            vec![commands(&["SET a 1"]), ("sentinels", "redis://:secret@host".into())],
            ROWS,
            "'sentinel_password'",
        ),
        (vec![commands(&["SET a 1"]), ("sentinel_password", "secret".into())], ROWS, "write ${env:NAME}"),
        (vec![], ROWS, "commands"),
    ] {
        let (_, found) = problems(&more, columns);
        assert!(found.contains(expected), "{expected}: {found}");
        assert!(!found.contains("secret@"), "{found}");
    }
}

pub(super) const COUNTERS: [&str; 4] =
    ["HINCRBY by:{k} rows 1", "HINCRBYFLOAT by:{k} half 0.5", "INCRBY sum {n}", "ZINCRBY top 1 {k}"];

/// What counters must be after these rows.
pub(super) fn assert_counted(server: &RedisServer, rows: &[i64]) {
    for key in 0..5 {
        let count = rows.iter().filter(|row| weir_testkit::sink_contract::key_of(**row) == key).count();
        let found = server.command(&["HMGET", &format!("by:{key}"), "rows", "half"]);
        if count > 0 {
            assert_eq!(found, [count.to_string(), (count as f64 / 2.0).to_string()]);
            assert_eq!(server.command(&["ZSCORE", "top", &key.to_string()]), [count.to_string()]);
        } else {
            assert_eq!(found.iter().filter(|found| found.as_str() != "0").count(), 0, "{found:?}");
        }
    }
    let sum = server.command(&["GET", "sum"]);
    let sum: i64 = sum.first().map_or(0, |sum| sum.parse().expect("a number"));
    assert_eq!(sum, rows.iter().sum::<i64>());
}

#[test]
fn a3_a4_a7_a8_a11_a12_a13_increments_are_applied_once() {
    let server = RefCell::new(RedisServer::start());
    let map = settings(&server.borrow(), &COUNTERS);
    let steps = (script(14), script(8), any::<bool>(), 0u8..4);
    let ran = TestRunner::new(weir_testkit::cases(20)).run(&steps, |(one, two, again, loss)| {
        server.borrow().command(&["FLUSHALL"]);
        let old = server.borrow().copy_data();
        tokio_run(async {
            let mut harness = SinkHarness::open(&RedisSink, map.clone(), 1).await;
            let exact = |harness: &SinkHarness<'_>| {
                assert_counted(&server.borrow(), &harness.covered[..harness.published_rows]);
            };
            harness.run(&one, exact).await;
            // There is always something to lose.
            let publish = SinkStep::Publish { twice: true };
            let write = SinkStep::Write { subtask: 0, rows: 6 };
            harness.run(&[write, SinkStep::Checkpoint { completes: true }, publish], exact).await;
            // Redis loses all, or goes back to an earlier state. Once the next checkpoint is published,
            // and one more, all is exact again.
            match loss {
                0 => _ = server.borrow().command(&["FLUSHALL"]),
                1 => server.borrow_mut().restore(&old),
                _ => {}
            }
            // The fence may be lost too. A publisher that wakes up then writes totals that are soon
            // corrected.
            let is_lost = loss < 2;
            let two: Vec<SinkStep> =
                two.into_iter().filter(|step| !is_lost || !matches!(step, SinkStep::Zombie { .. })).collect();
            harness.run(&two, |_| {}).await;
            harness.end(again).await;
            assert_counted(&server.borrow(), &harness.covered);
        });
        Ok(())
    });
    ran.expect("every script keeps the contract");
}

/// A job that starts from a savepoint goes on with the counters, whatever the old one published after it.
#[test]
fn a3_counters_belong_to_the_newest_job() {
    let server = RedisServer::start();
    let map = settings(&server, &COUNTERS);
    let write = |rows| SinkStep::Write { subtask: 0, rows };
    let (checkpoint, publish) =
        (SinkStep::Checkpoint { completes: true }, SinkStep::Publish { twice: false });
    tokio_run(async {
        let mut first = SinkHarness::open(&RedisSink, map.clone(), 1).await;
        first.run(&[write(7), checkpoint.clone(), publish.clone(), write(3)], |_| {}).await;
        let savepoint = first.savepoint().await;
        first.run(&[write(4), checkpoint.clone(), publish.clone()], |_| {}).await;
        assert_counted(&server, &first.covered);
        let mut second = SinkHarness::begin_with(&RedisSink, map.clone(), (&savepoint, 0xdc)).await;
        second.run(&[write(2), checkpoint.clone(), publish], |_| {}).await;
        assert_counted(&server, &second.covered);
        first.run(&[write(1), checkpoint], |_| {}).await;
        let error = first.try_publish().await.expect_err("another job goes on");
        assert_eq!(error.code, "sink-fenced");
        second.end(true).await;
        assert_counted(&server, &second.covered);
        second_life(&server, &map).await;
    });
}

/// A job that starts without a savepoint adds to what is there.
async fn second_life(server: &RedisServer, map: &SettingsMap) {
    server.command(&["FLUSHALL"]);
    server.command(&["SET", "sum", "1000"]);
    let mut harness = SinkHarness::open(&RedisSink, map.clone(), 1).await;
    harness.run(&[SinkStep::Write { subtask: 0, rows: 3 }], |_| {}).await;
    harness.cancel(AttemptEnd::Killed, false).await;
    assert_eq!(server.command(&["GET", "sum"]), ["1000"], "nothing of it was committed");
}

/// A replica takes over that has not heard of a removal.
#[test]
fn lost_removals_are_made_again() {
    let mut server = RedisServer::start();
    let map = settings(&server, &["ZADD delays {v} {id}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, CHANGING, 1, Vec::new()).await;
        sink.write("a 1 1 0 | b 2 2 0").await;
        let old = server.copy_data();
        sink.write("a 1 1 3 | c 3 3 0").await;
        server.restore(&old);
        assert_eq!(server.command(&["ZRANGE", "delays", "0", "-1"]), ["a", "b"]);
        sink.write("d 4 4 0").await;
        assert!(sink.write_again("b 2 2 0 | c 3 3 0 | d 4 4 0").await);
        assert_eq!(server.command(&["ZRANGE", "delays", "0", "-1"]), ["b", "c", "d"]);
    });
}

/// The operator before the sink repeats such a row if its input has a time to live.
#[tokio::test]
async fn unchanged_row_only_prolongs_what_expires() {
    let server = RedisServer::start();
    let has_published = |count: u32| {
        server.command(&["INFO", "commandstats"])[0].contains(&format!("cmdstat_publish:calls={count},"))
    };
    let commands =
        ["HSET {id} v {v}", "HSET {id} id {id}", "EXPIRE {id} 600", "SET last {id}", "PUBLISH all {id}"];
    let mut sink = Subtask::open(&settings(&server, &commands), CHANGING, 1, Vec::new()).await;
    sink.write("a 1 10 0 | b 1 10 0").await;
    server.command(&["DEL", "a"]);
    sink.write("b 1 10 1 | b 2 10 2 | a 1 10 1 | a 1 10 2").await;
    assert_eq!(server.command(&["HMGET", "a", "v", "id"]), ["1", "a"]);
    assert_eq!(server.command(&["GET", "last"]), ["b"]);
    assert!(has_published(3));
    // No operator is before a sink that only publishes, so every row is a message.
    let mut sink = Subtask::open(&settings(&server, &["PUBLISH all {id}"]), CHANGING, 2, Vec::new()).await;
    sink.write("a 1 10 1 | a 1 10 2").await;
    assert!(has_published(4));
}
