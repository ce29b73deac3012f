//! Tests of composite keys that different rows fill in alike, for the sink and for lookups.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use weir_connector_api::lookup::{LookupContext, LookupFactory, LookupTable};
use weir_connector_api::{Result, SystemClock};
use weir_core::{Clock, SubtaskIndex, Value};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{RedisServer, read_rows, schema};

use crate::RedisLookup;
use crate::composite::COLLISION;
use crate::tests::{Subtask, keys, settings, tokio_run};

const PAIRS: &str = "a STRING, b STRING, v BIGINT, t TIMESTAMP*";
const CHANGING_PAIRS: &str = "a STRING, b STRING, v BIGINT, t TIMESTAMP*, __weir_change TINYINT NOT NULL";

/// A table of rows with `v` by `a` and `b`, at the address of a sink.
pub(super) fn table(sink: &SettingsMap, key: &str, value: &str) -> Arc<dyn LookupTable> {
    table_with_clock(sink, key, value, Arc::new(SystemClock::default()))
}

pub(super) fn table_with_clock(
    sink: &SettingsMap,
    key: &str,
    value: &str,
    clock: Arc<dyn Clock>,
) -> Arc<dyn LookupTable> {
    let mut settings = sink.clone();
    let columns = Value::List(["a STRING", "b STRING", "v BIGINT"].map(Value::from).to_vec());
    let more = [("key", key.into()), ("value", value.into()), ("schema", columns)];
    settings.extend(more.map(|(name, value)| (name.to_owned(), value)));
    let key = vec!["a".to_owned(), "b".to_owned()];
    let context = LookupContext { uid: "op".into(), settings, key, subtask: SubtaskIndex(0), clock };
    RedisLookup.open(context).expect("the settings are right")
}

/// How many rows each key has.
pub(super) async fn counts(table: &dyn LookupTable, keys: &str) -> Result<Vec<u32>> {
    Ok(table.find(&read_rows(&schema("a STRING, b STRING"), keys)).await?.counts)
}

/// Writes rows, and returns the `v` of those that collide.
async fn collisions(sink: &mut Subtask, rows: &str) -> Vec<i64> {
    let bad = sink.try_write(rows).await.expect("writes");
    assert!(bad.iter().all(|bad| bad.message.starts_with(COLLISION)), "{bad:?}");
    let row = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok()?["v"].as_i64();
    bad.iter().map(|bad| bad.original.as_deref().and_then(row).expect("it has the row")).collect()
}

#[test]
fn place_belongs_to_its_first_row_until_that_is_gone() {
    let server = RedisServer::start();
    for (command, read) in [
        ("HSET k:{a}:{b} v {v}", &["HGET", "k:x:y:z", "v"][..]),
        ("SET k:{a}:{b} {v}", &["GET", "k:x:y:z"]),
        ("HSET k {a}:{b} {v}", &["HGET", "k", "x:y:z"]),
        ("ZADD k {v} {a}:{b}", &["ZSCORE", "k", "x:y:z"]),
    ] {
        server.command(&["FLUSHALL"]);
        let map = settings(&server, &[command]);
        let has = |value: &[&str]| assert_eq!(server.command(read), value, "{command}");
        tokio_run(async {
            let mut sink = Subtask::open(&map, CHANGING_PAIRS, 1, Vec::new()).await;
            let rows = "x:y z 1 1 0 | x y:z 2 2 0 | p:q r 3 3 0 | p q:r 4 4 0 | s t 5 5 0";
            assert_eq!(collisions(&mut sink, rows).await, [2, 4], "{command}");
            has(&["1"]);
            // Also for another attempt, and the removal of the refused row removes nothing.
            let mut sink = Subtask::open(&map, CHANGING_PAIRS, 2, Vec::new()).await;
            assert_eq!(collisions(&mut sink, "x y:z 2 2 1 | x y:z 6 6 2 | x y:z 6 6 3").await, [6]);
            has(&["1"]);
            sink.write("x:y z 1 1 1 | x:y z 7 7 2").await;
            has(&["7"]);
            // The removal of the owner holds older rows off, and that is said too.
            assert_eq!(collisions(&mut sink, "x:y z 7 7 3 | x y:z 8 6 0").await, [8]);
            has(&[]);
            sink.write("x y:z 9 9 0").await;
            has(&["9"]);
            // A row whose key changes to the other values takes the place along.
            sink.write("x y:z 9 9 1 | x:y z 10 10 2").await;
            has(&["10"]);
        });
    }
}

#[test]
fn keys_stay_where_they_were_and_owners_expire_with_them() {
    let server = RedisServer::start();
    // As a version without owners has left it.
    server.command(&["HSET", "k:x:y:z", "v", "0", "~v", "0"]);
    let map = settings(&server, &["HSET k:{a}:{b} v {v}", "EXPIRE k:{a}:{b} 600"]);
    tokio_run(async {
        Subtask::open(&map, PAIRS, 1, Vec::new()).await.write("x:y z 1 1 | s t 2 2").await;
    });
    assert_eq!(keys(&server), ["k:s:t", "k:x:y:z"]);
    assert_eq!(server.command(&["HGET", "k:x:y:z", "v"]), ["1"]);
    assert_eq!(server.command(&["KEYS", "*~owner*"]), ["k:x:y:z~owner"]);
    let ttl: u32 = server.command(&["TTL", "k:x:y:z~owner"])[0].parse().expect("a number");
    assert!((500..=600).contains(&ttl), "{ttl}");
}

#[test]
fn counter_counts_the_rows_of_its_first_values_also_after_a_restore() {
    let server = RedisServer::start();
    let map = settings(&server, &["INCRBY all 1", "INCRBY k:{a}:{b} {v}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, PAIRS, 1, Vec::new()).await;
        assert_eq!(collisions(&mut sink, "x:y z 1 1 | x y:z 2 2 | x:y z 3 3").await, [2]);
        let mut sink = Subtask::open(&map, PAIRS, 2, sink.checkpoint().await).await;
        assert_eq!(collisions(&mut sink, "x y:z 4 4 | x:y z 5 5").await, [4]);
    });
}

#[test]
fn lookup_does_not_find_the_row_of_other_values() {
    let server = RedisServer::start();
    let map = settings(&server, &["HSET own:{a}:{b} v {v}"]);
    server.command(&["HSET", "hash:x:y:z", "a", "x:y", "b", "z", "v", "1"]);
    server.command(&["SET", "json:x:y:z", r#"{"a": "x:y", "b": "z", "v": 1}"#]);
    server.command(&["HSET", "unknown:x:y:z", "v", "1"]);
    tokio_run(async {
        Subtask::open(&map, PAIRS, 1, Vec::new()).await.write("x:y z 1 1").await;
        let find = async |map: &SettingsMap, prefix: &str, value: &str| {
            let table = table(map, &format!("{prefix}:{{a}}:{{b}}"), value);
            counts(table.as_ref(), "x y:z | s t | x:y z").await.expect("it answers")
        };
        for (prefix, value) in [("own", "hash"), ("hash", "hash"), ("json", "json")] {
            assert_eq!(find(&map, prefix, value).await, [0, 0, 1], "{prefix}");
        }
        assert_eq!(find(&map, "unknown", "hash").await, [1, 0, 1], "nothing says whose it is");
        // The one right that such a table has always needed is still enough.
        server.command(&["ACL", "SETUSER", "default", "-@all", "+hgetall"]);
        assert_eq!(find(&map, "hash", "hash").await, [0, 0, 1]);
    });
}

#[test]
fn owner_lives_as_long_as_other_entries_keep_the_key() {
    let server = RedisServer::start();
    for (command, key, other) in [
        ("ZADD k {v} {a}:{b}", "k", "s t 2 2"),
        ("HSET k {a}:{b} {v}", "k", "s t 2 2"),
        // The first row owns the key, the other one only its member.
        ("ZADD {a}:{b} 1 {v}{v}", "{a}:{b}", "x:y z 2 2"),
    ] {
        server.command(&["FLUSHALL"]);
        let first = command.replace("{v}{v}", "m");
        tokio_run(async {
            let map = settings(&server, &[&first, &format!("EXPIRE {key} 60")]);
            Subtask::open(&map, PAIRS, 1, Vec::new()).await.write("x:y z 1 1").await;
            let longer = settings(&server, &[command, &format!("EXPIRE {key} 600")]);
            Subtask::open(&longer, PAIRS, 2, Vec::new()).await.write(other).await;
            // A minute passes.
            for name in server.command(&["KEYS", "*"]) {
                if (0..=60).contains(&server.command(&["TTL", &name])[0].parse::<i64>().expect("a number")) {
                    server.command(&["DEL", &name]);
                }
            }
            let mut sink = Subtask::open(&map, PAIRS, 3, Vec::new()).await;
            assert_eq!(collisions(&mut sink, "x y:z 3 3").await, [3], "{command}");
        });
    }
}

#[test]
fn owners_of_entries_go_with_them_whatever_removes_them() {
    let server = RedisServer::start();
    for (write, remove) in [
        ("ZADD k {v} {a}:{b}", "DEL k"),
        ("ZADD k {v} {a}:{b}", "ZREM k x:y:z"),
        ("HSET k {a}:{b} {v}", "DEL k"),
        ("HSET k {a}:{b} {v}", "HDEL k x:y:z"),
    ] {
        server.command(&["FLUSHALL"]);
        tokio_run(async {
            for (attempt, command) in [(1, write), (2, remove)] {
                let map = settings(&server, &[command]);
                Subtask::open(&map, PAIRS, attempt, Vec::new()).await.write("x:y z 1 1").await;
            }
        });
        let mut left = server.command(&["KEYS", "k*"]);
        left.retain(|key| !key.starts_with("k~gone:"));
        assert_eq!(left, [""; 0], "{write}, {remove}");
    }
}

#[test]
fn row_is_set_aside_if_another_has_taken_the_name_of_its_owner_or_time() {
    let server = RedisServer::start();
    server.command(&["ZADD", "set", "1", "m"]);
    server.command(&["SET", "set~times", "1"]);
    tokio_run(async {
        for (attempt, command, rows, refused) in [
            (1, "HSET {a}:{b} v {v}", "x:y z~owner 1 1 | x:y z 2 2 | s t~time 3 3", 1),
            (2, "DEL {a}", "s:t b 4 4 | set b 5 5 | other b 6 6", 2),
        ] {
            let mut sink = Subtask::open(&settings(&server, &[command]), PAIRS, attempt, Vec::new()).await;
            let bad = sink.try_write(rows).await.expect("the job goes on");
            assert_eq!(bad.len(), refused, "{bad:?}");
            assert!(bad.iter().all(|bad| bad.message.contains("WRONGTYPE")), "{bad:?}");
        }
    });
    assert_eq!(server.command(&["HGET", "x:y:z~owner", "v"]), ["1"]);
}

#[test]
fn counter_that_was_restored_without_an_owner_takes_back_all_its_rows() {
    let server = RedisServer::start();
    tokio_run(async {
        // It counts both values and stores no owner, as a version without owners did.
        let map = settings(&server, &["INCRBY k:x:y:z {v}"]);
        let mut sink = Subtask::open(&map, CHANGING_PAIRS, 1, Vec::new()).await;
        sink.write("x:y z 1 1 0 | x y:z 20 2 0").await;
        let map = settings(&server, &["INCRBY k:{a}:{b} {v}"]);
        let mut sink = Subtask::open(&map, CHANGING_PAIRS, 2, sink.checkpoint().await).await;
        sink.write("x:y z 300 3 0 | x y:z 20 2 3").await;
        let saved = sink.checkpoint().await;
        assert_eq!(saved[0].tables[0].batches[0].column(1).as_primitive::<Int64Type>().value(0), 301);
    });
}
