//! Tests of what Redis has and the sink does not know: later rows from before a restart, keys that have
//! expired, strange values, calls that take long.

#![allow(clippy::disallowed_methods, reason = "a real server needs real threads and time")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weir_connector_api::{SinkContext, SinkState, SystemClock};
use weir_core::{Changes, JobId, RowKeys, SubtaskIndex, Value};
use weir_testkit::sink_contract::context;
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{RedisServer, TestSink, schema};

use crate::RedisSink;
use crate::loss_tests::{Counting, Event};
use crate::tests::{CHANGING, COUNTERS, ROWS, Subtask, assert_counted, keys, settings, tokio_run};

/// The checkpoint is older than what Redis has, and the rows between are not seen one by one again.
#[test]
fn e12_removals_after_a_restart_reach_later_entries() {
    let server = RedisServer::start();
    let map = settings(&server, &["ZADD delays {v} {id}", "HSET truck:{id} v {v}", "ZADD at:{v} 1 {id}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, CHANGING, 1, Vec::new()).await;
        sink.write("known 1 5 0 | unknown 1 5 0 | moved 1 5 0").await;
        let mut sink = Subtask::open(&map, CHANGING, 2, Vec::new()).await;
        sink.write("known 1 3 3 | known 1 6 1 | unknown 1 6 1 | moved 1 3 1 | moved 2 6 2").await;
        assert_eq!(keys(&server), ["at:2", "delays", "truck:moved"]);
        assert_eq!(server.command(&["ZRANGE", "delays", "0", "-1"]), ["moved"]);
        // A later entry stays: its row comes again.
        sink.write("moved 2 4 3 | moved 2 5 1").await;
        assert_eq!(keys(&server), ["at:2", "delays", "truck:moved"]);
    });
}

#[test]
fn checkpoint_notices_a_server_that_was_down_and_comes_back_empty_while_no_row_comes() {
    let mut server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}"]);
    tokio_run(async {
        // Its clock stands still, so no pause follows the look that fails.
        let clock = Arc::new(weir_testkit::FakeClock::default());
        let context = SinkContext { input: schema(CHANGING), clock, ..context(&map, 1) };
        let mut sink = Subtask { writer: RedisSink.writer(context).await.expect("opens"), columns: CHANGING };
        sink.write("a 1 5 0").await;
        sink.write_again("a 1 5 0").await;
        server.kill();
        sink.checkpoint().await;
        server.start_empty();
        sink.checkpoint().await;
        assert!(sink.write_again("a 1 5 0").await, "it asks for its rows");
        assert_eq!(keys(&server), ["truck:a"]);
    });
}

/// Trucks change docks. The one that leaves last must not take the other with it.
#[test]
fn removals_leave_the_rows_of_others_in_shared_places() {
    let server = RedisServer::start();
    let map = settings(&server, &["SET dock:{v} {id}"]);
    tokio_run(async {
        let keys = RowKeys(vec![vec!["id".to_owned()]]);
        let input = Changes::Full { keys }.annotate(&schema(CHANGING));
        let clock = Arc::new(SystemClock::default());
        let context = SinkContext { input, clock, ..context(&map, 1) };
        let writer = RedisSink.writer(context).await.expect("opens");
        let mut sink = Subtask { writer, columns: CHANGING };
        sink.write("a 1 3 0 | b 2 3 0").await;
        sink.write("b 2 3 1 | b 1 5 2").await;
        sink.write("a 1 3 1 | a 2 6 2").await;
        assert_eq!(server.command(&["MGET", "dock:1", "dock:2"]), ["b", "a"]);
        sink.write("c 1 7 1").await;
        assert_eq!(server.command(&["MGET", "dock:1", "dock:2"]), ["b", "a"]);
    });
}

/// Memory is used up between two calls of a publication. It once failed the job for good.
#[test]
fn a7_publication_waits_for_a_server_that_takes_no_writes() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    tokio_run(async {
        let mut sink = Counting::open(&server, &COUNTERS).await;
        sink.write(&[0, 1, 2]).await;
        let full = Event::Command(&["CONFIG", "SET", "maxmemory", "1"]);
        let free = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            server.lock().expect("nobody panics with it").command(&["CONFIG", "SET", "maxmemory", "0"]);
        };
        tokio::join!(sink.publish(0, Some(full)), free);
        assert_counted(&server.lock().expect("nobody panics with it"), &[0, 1, 2]);
    });
}

#[test]
fn strange_values_do_not_stop_the_sink() {
    let server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}", "ZADD all {v} {id}", "SET last:{id} {v}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        server.command(&["HSET", "truck:a", "~v", "strange"]);
        server.command(&["HSET", "all~times", "a", "strange"]);
        server.command(&["SET", "last:a~time", "strange"]);
        sink.write("a 1 1").await;
        assert_eq!(server.command(&["HGET", "truck:a", "v"]), ["1"]);
        assert_eq!(server.command(&["ZSCORE", "all", "a"]), ["1"]);
        assert_eq!(server.command(&["GET", "last:a"]), ["1"]);
        // What a script cannot cope with is no outage.
        let home = server.command(&["KEYS", "weir:0*"]).pop();
        server.command(&["HSET", &home.expect("it is there"), "n0", "strange"]);
        let write = tokio::time::timeout(Duration::from_secs(60), sink.try_write("a 2 2"));
        let error = write.await.expect("it does not wait").expect_err("the script fails");
        assert_eq!(error.code, "redis-refused", "{error}");
    });
}

/// Redis comes back with older data, and the time of a key was over in it.
#[test]
fn a7_counters_that_have_expired_in_older_data_come_back_whole() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    tokio_run(async {
        let mut sink = Counting::open(&server, &["INCRBY all 1", "EXPIRE all 100"]).await;
        let command = |words: &[&str]| server.lock().expect("nobody panics with it").command(words);
        sink.write(&[0, 1, 2]).await;
        sink.publish(usize::MAX, None).await;
        let old = server.lock().expect("nobody panics with it").copy_data();
        sink.write(&[3, 4]).await;
        sink.publish(usize::MAX, None).await;
        server.lock().expect("nobody panics with it").restore(&old);
        command(&["DEL", "all"]);
        for _ in 0..2 {
            sink.publish(usize::MAX, None).await;
        }
        assert_eq!(command(&["GET", "all"]), ["5"]);
        // Without a loss, its end is the end of what it had.
        sink.clock.advance(Duration::from_secs(200));
        command(&["DEL", "all"]);
        sink.write(&[5]).await;
        sink.publish(usize::MAX, None).await;
        assert_eq!(command(&["GET", "all"]), ["1"]);
        command(&["FLUSHALL"]);
        for _ in 0..2 {
            sink.publish(usize::MAX, None).await;
        }
        assert_eq!(command(&["GET", "all"]), ["1"]);
    });
}

async fn subtask(map: &SettingsMap, index: u32, attempt: u32, restored: Vec<SinkState>) -> Subtask {
    let clock = Arc::new(SystemClock::default());
    let subtask = SubtaskIndex(index);
    let context = SinkContext { input: schema(ROWS), clock, subtask, restored, ..context(map, attempt) };
    Subtask { writer: RedisSink.writer(context).await.expect("opens"), columns: ROWS }
}

/// After a rescale nobody goes on with the numbers of some subtasks. A replica takes over that lacks their
/// rows.
#[test]
fn losses_of_subtasks_that_are_no_more_are_noticed() {
    let mut server = RedisServer::start();
    let map = settings(&server, &["HSET truck:{id} v {v}"]);
    tokio_run(async {
        let (mut one, mut two) =
            (subtask(&map, 0, 1, Vec::new()).await, subtask(&map, 1, 1, Vec::new()).await);
        one.write_again("").await;
        two.write_again("").await;
        one.write("a 1 1").await;
        let old = server.copy_data();
        two.write("b 2 2").await;
        let mut states = one.checkpoint().await;
        states.extend(
            two.checkpoint().await.into_iter().map(|state| SinkState { subtask: SubtaskIndex(1), ..state }),
        );
        let mut sink = subtask(&map, 0, 2, states).await;
        assert!(!sink.writer.has_lost_rows());
        server.restore(&old);
        sink.write("c 3 3").await;
        assert!(sink.write_again("a 1 1 | b 2 2 | c 3 3").await);
        assert_eq!(keys(&server), ["truck:a", "truck:b", "truck:c"]);
    });
}

/// Passes everything on to a server, but of each connection only the answers to two writes.
fn start_slow(server: SocketAddr) -> SocketAddr {
    const DONE: &[u8] = b"$2\r\nok\r\n";
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let address = listener.local_addr().expect("a bound socket has an address");
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.expect("accepts");
            let mut server = TcpStream::connect(server).expect("the server runs");
            let (mut to, mut from) =
                (server.try_clone().expect("clones"), client.try_clone().expect("clones"));
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            std::thread::spawn(move || {
                let (mut answers, mut sent, mut bytes) = (Vec::new(), 0, [0; 4096]);
                while let Ok(count @ 1..) = server.read(&mut bytes) {
                    answers.extend_from_slice(&bytes[..count]);
                    let mut ends = (0..answers.len()).filter(|end| answers[..*end].ends_with(DONE));
                    let end = ends.nth(1).unwrap_or(answers.len());
                    // The client may have given up.
                    _ = client.write_all(&answers[sent.min(end)..end]);
                    sent = end;
                }
            });
        }
    });
    address
}

/// A batch takes longer than the timeout. It was once sent again for ever.
#[test]
fn slow_servers_get_on() {
    let server = RedisServer::start();
    let mut map = settings(&server, &["SET truck:{id} {v}"]);
    let address = start_slow(server.address());
    map.insert("url".to_owned(), Value::from(format!("redis://{address}").as_str()));
    map.insert("timeout".to_owned(), "200 ms".into());
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        // Six calls of three rows.
        let rows: Vec<String> = (10..28).map(|row| format!("r{row} {row} {row}")).collect();
        let rows = rows.join(" | ");
        let written = tokio::time::timeout(Duration::from_secs(90), sink.write(&rows));
        written.await.expect("each try brings it further");
        assert_eq!(keys(&server).len(), 18);
    });
}

/// A row that Redis cannot show must not be the newest one after a loss, while Redis shows an older one.
#[test]
fn null_as_value_removes_the_entry() {
    let server = RedisServer::start();
    let map = settings(&server, &["ZADD delays {v} {id}", "GEOADD places {v} 0 {id}", "SET last:{id} {v}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        assert!(sink.write_again("a - 1 | - 1 1").await, "and nothing is set aside once more");
        sink.write("a 1 5 | b 2 5").await;
        sink.write("a - 6 | b - 4").await;
        assert_eq!(keys(&server), ["delays", "last:b", "places"]);
        assert_eq!(server.command(&["ZRANGE", "delays", "0", "-1"]), ["b"]);
        assert_eq!(server.command(&["ZRANGE", "places", "0", "-1"]), ["b"]);
    });
}

#[test]
fn removals_that_redis_has_lost_are_repeated_after_a_restore_or_stop_the_job() {
    let mut server = RedisServer::start();
    let mut map = settings(&server, &["SET truck:{id} {v}"]);
    map.insert("pipeline".to_owned(), 500.into());
    tokio_run(async {
        let mut sink = Subtask::open(&map, CHANGING, 1, Vec::new()).await;
        sink.write("a 1 1 0 | b 1 1 0").await;
        let older = server.copy_data();
        // The second is too old to stand in for the first.
        sink.write("a 1 1 3 | a 0 0 3").await;
        let many = 0..crate::removals::KEPT_MAX;
        let of_one_entry: Vec<_> = many.clone().map(|time| format!("c {time} {time} 3")).collect();
        sink.write(&of_one_entry.join(" | ")).await;
        let saved = sink.checkpoint().await;
        server.restore(&older);
        let mut sink = Subtask::open(&map, CHANGING, 2, saved).await;
        assert!(sink.write_again("b 1 1 0").await);
        assert_eq!(keys(&server), ["truck:b"]);

        sink.write(&many.map(|id| format!("c{id} 1 1 3")).collect::<Vec<_>>().join(" | ")).await;
        let saved = sink.checkpoint().await;
        server.restore(&older);
        let running = sink.try_write("b 2 2 0").await.expect_err("truck:a is back");
        let restored = Subtask::try_open(&map, CHANGING, 3, saved.clone()).await.err().expect("it stays");
        for error in [running, restored] {
            assert_eq!(
                (error.code, error.retry),
                ("redis-lost-rows", weir_core::RetryHint::GiveUp),
                "{error}"
            );
        }
        server.start_empty();
        assert!(Subtask::open(&map, CHANGING, 4, saved).await.write_again("b 1 1 0").await);
        assert_eq!(keys(&server), ["truck:b"]);
    });
}

#[test]
fn lost_removals_of_an_earlier_job_or_a_removed_subtask_stop_the_job() {
    for (job, subtask) in
        [(JobId(1), SubtaskIndex(0)), (context(&SettingsMap::new(), 1).job, SubtaskIndex(1))]
    {
        let mut server = RedisServer::start();
        let map = settings(&server, &["SET truck:{id} {v}"]);
        tokio_run(async {
            let earlier = SinkContext { job, subtask, input: schema(CHANGING), ..context(&map, 1) };
            let mut sink =
                Subtask { writer: RedisSink.writer(earlier).await.expect("opens"), columns: CHANGING };
            sink.write("a 1 1 0").await;
            let older = server.copy_data();
            sink.write("a 1 1 3").await;
            let mut saved = sink.checkpoint().await;
            saved[0].subtask = subtask;
            let mut sink = Subtask::open(&map, CHANGING, 2, saved).await;
            let saved = sink.checkpoint().await;

            server.restore(&older);
            let running = sink.try_write("b 2 2 0").await.expect_err("truck:a is back");
            let restored = Subtask::try_open(&map, CHANGING, 3, saved.clone()).await.err().expect("it stays");
            let tally = format!("weir:removals:{job}:out");
            for error in [running, restored] {
                assert!(error.code == "redis-lost-rows" && error.message.contains(&tally), "{error}");
            }
            server.command(&["DEL", "truck:a", &tally]);
            assert!(Subtask::open(&map, CHANGING, 4, saved).await.write_again("b 2 2 0").await);
            assert_eq!(keys(&server), ["truck:b"]);
        });
    }
}

#[test]
fn job_goes_on_without_the_keys_that_its_error_names() {
    let mut server = RedisServer::start();
    let map = settings(&server, &["SET truck:{id} {v}"]);
    tokio_run(async {
        let earlier = SinkContext { job: JobId(1), input: schema(CHANGING), ..context(&map, 1) };
        let mut sink = Subtask { writer: RedisSink.writer(earlier).await.expect("opens"), columns: CHANGING };
        sink.write("a 1 1 0").await;
        let older = server.copy_data();
        let mut sink = Subtask::open(&map, CHANGING, 2, sink.checkpoint().await).await;
        sink.write("a 1 1 3").await;
        let saved = sink.checkpoint().await;
        server.restore(&older);

        let rescaled = || SinkContext {
            parallelism: 2,
            restored: saved.clone(),
            input: schema(CHANGING),
            ..context(&map, 3)
        };
        let error = RedisSink.writer(rescaled()).await.err().expect("truck:a is back");
        for key in error.message.split('\'').skip(1).step_by(2) {
            server.command(&["DEL", "truck:a", key]);
        }
        assert!(RedisSink.writer(rescaled()).await.is_ok(), "{error}");
    });
}

#[test]
fn refused_update_warns_if_it_has_left_its_old_place() {
    let server = RedisServer::start();
    let map = settings(&server, &["GEOADD at:{id} 0 {v} truck"]);
    tokio_run(async {
        for (new, bad_count, warning_count) in [("a 95", 1, 0), ("b 1", 0, 0), ("b 95", 1, 1), ("- 1", 1, 1)]
        {
            let context = SinkContext { input: schema(CHANGING), ..context(&map, 1) };
            let gauges = context.gauges.clone();
            let mut sink =
                Subtask { writer: RedisSink.writer(context).await.expect("opens"), columns: CHANGING };
            let bad = sink.try_write(&format!("a 1 1 0 | a 1 1 1 | {new} 1 2")).await.expect("writes");
            assert_eq!((bad.len(), gauges.warnings().len()), (bad_count, warning_count), "{new}");
        }
    });
}
