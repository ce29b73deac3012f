//! Tests of what Redis loses between two calls, and of calls that reach it late.

#![allow(clippy::disallowed_methods, reason = "a real server needs real threads and time")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use weir_connector_api::{
    CommitContext, CommitControl, Committable, CommittedCut, MemoryBudget, OutputPiece, Result, SinkContext,
    SinkCut, SinkState, SinkWriter, SystemClock,
};
use weir_core::{CheckpointId, FencingToken, Incarnation, SubtaskIndex, Value};
use weir_testkit::sink_contract::{batch, context};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, RedisServer, TestSink};

use crate::RedisSink;
use crate::increments::read_arguments;
use crate::tests::{CHANGING, COUNTERS, ROWS, Subtask, assert_counted, keys, settings, tokio_run};

/// Passes everything on to a server, and keeps what clients have sent.
struct Tap {
    address: SocketAddr,
    server: SocketAddr,
    /// What each connection has sent.
    sent: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Tap {
    fn start(server: SocketAddr) -> Tap {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let address = listener.local_addr().expect("a bound socket has an address");
        let sent: Arc<Mutex<Vec<Vec<u8>>>> = Arc::default();
        let kept = Arc::clone(&sent);
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let (mut client, server) = (client.expect("accepts"), TcpStream::connect(server));
                let mut server = server.expect("the server runs");
                let (mut back, mut from) =
                    (client.try_clone().expect("clones"), server.try_clone().expect("clones"));
                std::thread::spawn(move || std::io::copy(&mut from, &mut back));
                let kept = Arc::clone(&kept);
                std::thread::spawn(move || {
                    let connection = {
                        let mut kept = kept.lock().expect("nobody panics with it");
                        kept.push(Vec::new());
                        kept.len() - 1
                    };
                    let mut bytes = [0; 65536];
                    while let Ok(count @ 1..) = client.read(&mut bytes) {
                        // First kept, then sent: whoever has an answer finds its question here.
                        kept.lock().expect("nobody panics with it")[connection].extend(&bytes[..count]);
                        server.write_all(&bytes[..count]).expect("the server runs");
                    }
                });
            }
        });
        Tap { address, server, sent }
    }

    /// How many bytes the first connection has sent.
    fn sent(&self) -> usize {
        self.sent.lock().expect("nobody panics with it")[0].len()
    }

    /// The first bytes of the first connection arrive once more, and then it breaks.
    fn send_again(&self, count: usize) {
        let sent = self.sent.lock().expect("nobody panics with it");
        let mut server = TcpStream::connect(self.server).expect("the server runs");
        server.write_all(&sent[0][..count]).expect("the server runs");
        server.shutdown(std::net::Shutdown::Write).expect("the server runs");
        std::io::copy(&mut server, &mut std::io::sink()).expect("it answers to the end");
    }
}

/// A connection breaks, its calls are sent again, and the first copies arrive when everything has gone on.
#[test]
fn e12_calls_that_arrive_late_change_nothing() {
    let server = RedisServer::start();
    let tap = Tap::start(server.address());
    let mut map = settings(&server, &["ZADD delays {v} {id}", "HSET truck:{id} v {v}"]);
    map.insert("url".to_owned(), Value::from(format!("redis://{}", tap.address).as_str()));
    tokio_run(async {
        let mut sink = Subtask::open(&map, CHANGING, 1, Vec::new()).await;
        // Corrections have the same event time, so that only their order tells which is newer.
        let mut ends = vec![tap.sent()];
        for rows in [
            "a 1 5 0 | b 1 5 0 | c 1 5 0 | d 1 5 0",
            "a 1 5 3 | b 1 5 1 | b 2 5 2 | c 1 5 3 | d 1 5 3",
            "a 3 5 0 | b 2 5 1 | b 3 5 2 | c 3 5 0",
        ] {
            sink.write(rows).await;
            ends.push(tap.sent());
        }
        let look = || {
            let trucks = ["a", "b", "c"].map(|id| server.command(&["HGET", &format!("truck:{id}"), "v"]));
            (server.command(&["ZRANGE", "delays", "0", "-1", "WITHSCORES"]), trucks, keys(&server))
        };
        let before = look();
        assert_eq!(before.0, ["a", "3", "b", "3", "c", "3"]);
        for end in ends {
            tap.send_again(end);
            assert_eq!(look(), before);
        }
        sink.write("a 3 5 1 | a 4 5 2").await;
        assert_eq!(server.command(&["HGET", "truck:a", "v"]), ["4"]);
        assert!(sink.write_again("a 4 5 0").await, "the loss that every job begins with");
        sink.write("a 4 5 0").await;
        assert!(!sink.writer.has_lost_rows(), "and no other one");
    });
}

/// What happens to Redis.
#[derive(Debug)]
pub(super) enum Event {
    /// A replica takes over that was behind.
    Older(Vec<(PathBuf, Vec<u8>)>),
    /// Somebody does this.
    Command(&'static [&'static str]),
}

/// A piece of output. Reading it is the moment between two calls of its publication: something happens then.
#[derive(Debug)]
struct Trap {
    bytes: Bytes,
    server: Arc<Mutex<RedisServer>>,
    event: Mutex<Option<Event>>,
}

#[async_trait]
impl OutputPiece for Trap {
    async fn read(&self) -> Result<Bytes> {
        let mut server = self.server.lock().expect("nobody panics with it");
        match self.event.lock().expect("nobody panics with it").take() {
            Some(Event::Older(older)) => server.restore(&older),
            Some(Event::Command(words)) => _ = server.command(words),
            None => {}
        }
        Ok(self.bytes.clone())
    }
}

/// A sink that counts, and its publisher.
pub(super) struct Counting {
    map: SettingsMap,
    server: Arc<Mutex<RedisServer>>,
    writer: Box<dyn SinkWriter>,
    pub(super) clock: FakeClock,
    checkpoint: u64,
    /// Whether each cut repeats the confirmed output before it, whose pieces are deleted.
    repeats_confirmed: bool,
}

/// A piece that retention has deleted.
#[derive(Debug)]
struct Deleted;

#[async_trait]
impl OutputPiece for Deleted {
    async fn read(&self) -> Result<Bytes> {
        Err(weir_connector_api::OperatorError::internal("the piece does not exist"))
    }
}

impl Counting {
    pub(super) async fn open(server: &Arc<Mutex<RedisServer>>, commands: &[&str]) -> Counting {
        Counting::restore(server, commands, Vec::new()).await
    }

    async fn restore(
        server: &Arc<Mutex<RedisServer>>,
        commands: &[&str],
        restored: Vec<SinkState>,
    ) -> Counting {
        let map = settings(&server.lock().expect("nobody panics with it"), commands);
        let clock = FakeClock::default();
        let context = SinkContext { clock: Arc::new(clock.clone()), restored, ..context(&map, 1) };
        let writer = RedisSink.writer(context).await.expect("opens");
        Counting { map, server: Arc::clone(server), writer, clock, checkpoint: 0, repeats_confirmed: false }
    }

    pub(super) async fn write(&mut self, rows: &[i64]) {
        assert_eq!(self.writer.write(batch(rows)).await.expect("writes"), []);
    }

    /// Takes a checkpoint and publishes it, each counter as a piece of its own. At the piece `trap`, the
    /// event happens. Returns how many pieces there were.
    pub(super) async fn publish(&mut self, trap: usize, event: Option<Event>) -> usize {
        self.try_publish(trap, event).await.expect("publishes")
    }

    pub(super) async fn try_publish(&mut self, trap: usize, event: Option<Event>) -> Result<usize> {
        self.checkpoint += 1;
        let checkpoint = CheckpointId(self.checkpoint);
        let prepared = self.writer.prepare(SinkCut::Checkpoint(checkpoint)).await.expect("prepares");
        let item = prepared.items.into_iter().next().expect("there is always output");
        let mut counters = Vec::new();
        for piece in &item.pieces {
            let bytes = piece.read().await.expect("it is in memory");
            for counter in read_arguments(&bytes).expect("it is whole").chunks(7) {
                let length = |part: &&[u8]| (part.len() as u32).to_le_bytes();
                counters.push(counter.iter().flat_map(|part| [&length(part)[..], part].concat()).collect());
            }
        }
        let mut event = Some(event);
        let mut piece = |(index, bytes): (usize, Bytes)| -> Arc<dyn OutputPiece> {
            let event = if index == trap { event.take().flatten() } else { None };
            Arc::new(Trap { bytes, server: Arc::clone(&self.server), event: Mutex::new(event) })
        };
        let count = counters.len();
        let pieces = counters.into_iter().enumerate().map(&mut piece).collect();
        let (incarnation, token) = (Incarnation(7), FencingToken { term: 1, ..context(&self.map, 1).token });
        let committer = CommitContext {
            job: context(&self.map, 1).job,
            sink: "out".into(),
            settings: self.map.clone(),
            incarnation,
            token,
            slot: Some(SubtaskIndex(0)),
            published: CheckpointId(self.checkpoint - 1),
            control: CommitControl::default(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(SystemClock::default()),
        };
        let output = Committable {
            sink: "out".into(),
            subtask: SubtaskIndex(0),
            checkpoint,
            sequence: 0,
            description: item.description,
            pieces,
        };
        let cut = CommittedCut { incarnation, attempt: token, checkpoint };
        let confirmed = self.repeats_confirmed.then(|| Committable {
            checkpoint: committer.published,
            pieces: vec![Arc::new(Deleted)],
            ..output.clone()
        });
        let mut committer = RedisSink.committer(committer).await.expect("opens");
        committer.publish(&cut, confirmed.into_iter().chain([output]).collect()).await?;
        Ok(count)
    }
}

/// Whatever call of a publication is the first after the loss, the next checkpoint makes up for it.
#[test]
fn a7_redis_may_fall_back_between_any_two_calls_of_a_publication() {
    let mut trap = 0;
    loop {
        let server = Arc::new(Mutex::new(RedisServer::start()));
        let pieces = tokio_run(async {
            let mut sink = Counting::open(&server, &COUNTERS).await;
            let copy = || Some(Event::Older(server.lock().expect("nobody panics with it").copy_data()));
            sink.write(&[0, 1, 2, 3, 4]).await;
            sink.publish(usize::MAX, None).await;
            let older = copy();
            sink.write(&[5, 6, 7, 8, 9]).await;
            sink.publish(usize::MAX, None).await;
            // What is counted now differs from what was lost.
            sink.write(&[10, 15]).await;
            let pieces = sink.publish(trap, older).await;
            sink.publish(usize::MAX, None).await;
            assert_counted(
                &server.lock().expect("nobody panics with it"),
                &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 15],
            );
            pieces
        });
        trap += 1;
        if trap == pieces {
            break;
        }
    }
    assert!(trap > 3, "one for each counter");
}

#[test]
fn empty_redis_gets_its_counters_back_without_the_pieces_of_confirmed_output() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    tokio_run(async {
        let mut sink = Counting::open(&server, &COUNTERS).await;
        sink.write(&[0, 1, 2]).await;
        sink.publish(usize::MAX, None).await;
        sink.repeats_confirmed = true;
        sink.write(&[3, 4]).await;
        // The checkpoint is taken before the loss, and published after it.
        sink.publish(0, Some(Event::Command(&["FLUSHALL"]))).await;
        sink.publish(usize::MAX, None).await;
        assert_counted(&server.lock().expect("nobody panics with it"), &[0, 1, 2, 3, 4]);
    });
}

/// A key lives as long as its youngest counter, and so do the totals that bring it back.
#[test]
fn counters_of_one_key_expire_together() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    tokio_run(async {
        let commands = ["HINCRBY all {k} 1", "EXPIRE all 100", "HINCRBY other {k} 1"];
        let mut sink = Counting::open(&server, &commands).await;
        for row in [0, 1, 2] {
            sink.write(&[row]).await;
            sink.publish(usize::MAX, None).await;
            sink.clock.advance(Duration::from_secs(60));
        }
        let command = |words: &[&str]| server.lock().expect("nobody panics with it").command(words);
        let ttl: i64 = command(&["TTL", "all"])[0].parse().expect("a number");
        assert!((90..=100).contains(&ttl), "{ttl}");
        assert_eq!(command(&["TTL", "other"]), ["-1"], "the other command has no EXPIRE");
        command(&["FLUSHALL"]);
        sink.publish(usize::MAX, None).await;
        assert_eq!(command(&["HGETALL", "all"]).len(), 6);
        sink.clock.advance(Duration::from_secs(60));
        sink.publish(usize::MAX, None).await;
        command(&["FLUSHALL"]);
        sink.publish(usize::MAX, None).await;
        assert_eq!(command(&["EXISTS", "all"]), ["0"], "its time is over");
        assert_eq!(command(&["HGETALL", "other"]).len(), 6);
    });
}

/// The state of a sink whose input has ended has no totals.
#[test]
fn a8_counters_go_on_when_more_input_follows_the_end() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    tokio_run(async {
        let mut sink = Counting::open(&server, &COUNTERS).await;
        sink.write(&[0, 1, 2]).await;
        sink.publish(usize::MAX, None).await;
        let values = sink.writer.prepare(SinkCut::End).await.expect("prepares").values;
        let ended = SinkState { subtask: SubtaskIndex(0), values, tables: Vec::new() };
        let mut sink = Counting { checkpoint: 2, ..Counting::restore(&server, &COUNTERS, vec![ended]).await };
        sink.write(&[5, 6]).await;
        sink.publish(usize::MAX, None).await;
        assert_counted(&server.lock().expect("nobody panics with it"), &[0, 1, 2, 5, 6]);
    });
}

/// The last rows of a job were answered and lost, and nobody would notice after its end.
#[test]
fn a8_end_waits_until_redis_has_everything() {
    let mut server = RedisServer::start();
    let map = settings(&server, &["SET truck:{id} {v}"]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        assert!(sink.write_again("").await);
        sink.write("a 1 1").await;
        let old = server.copy_data();
        sink.write("a 2 2").await;
        server.kill();
        let end = tokio::time::timeout(Duration::from_millis(300), sink.writer.prepare(SinkCut::End));
        assert!(end.await.is_err(), "it waits");
        server.start_again();
        sink.writer.prepare(SinkCut::End).await.expect("all is there");
        server.restore(&old);
        let lost = sink.writer.prepare(SinkCut::End).await.expect_err("a row is lost");
        assert_eq!(lost.code, "redis-lost-rows");
    });
}

/// One sink writes positions, another removes trucks that are gone. Rows may come in any order.
#[test]
fn removed_key_holds_against_older_rows_of_other_sinks() {
    let server = RedisServer::start();
    let writes = settings(&server, &["HSET truck:{id} v {v}", "ZADD at:{id} {v} {v}", "SET last:{id} {v}"]);
    let removes = settings(&server, &["DEL truck:{id}", "DEL at:{id}", "DEL last:{id}"]);
    tokio_run(async {
        let mut positions = Subtask::open(&writes, ROWS, 1, Vec::new()).await;
        let mut gone = Subtask::open(&removes, ROWS, 1, Vec::new()).await;
        positions.write("a 1 10").await;
        // 'b' was never there.
        gone.write("a 0 20 | b 0 20").await;
        assert_eq!(keys(&server), [""; 0]);
        positions.write("a 2 15 | b 2 15").await;
        assert_eq!(keys(&server), [""; 0]);
        positions.write("a 3 30 | b 3 20").await;
        assert_eq!(keys(&server), ["at:a", "at:b", "last:a", "last:b", "truck:a", "truck:b"]);
        // An older removal comes late, or again.
        gone.write("a 0 20 | b 0 19").await;
        assert_eq!(keys(&server).len(), 6);
    });
}

/// A set lives as long as its youngest member, also when it is written again in another order.
#[test]
fn members_of_one_key_live_as_long_as_the_youngest() {
    let mut server = RedisServer::start();
    let commands = ["ZADD delays {v} {id}", "EXPIRE delays 100", "HSET all {id} {v}", "EXPIRE all 100"];
    let map = settings(&server, &commands);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        assert!(sink.write_again("").await);
        sink.write("a 1 10 | b 2 50 | c 3 115").await;
        server.start_empty();
        sink.checkpoint().await;
        assert!(sink.write_again("c 3 115 | a 1 10 | b 2 50").await);
        assert_eq!(server.command(&["ZCARD", "delays"]), ["3"]);
        assert_eq!(server.command(&["HLEN", "all"]), ["6"], "with their times");
        for key in ["delays", "all"] {
            let ttl: i64 = server.command(&["TTL", key])[0].parse().expect("a number");
            assert!((90..=100).contains(&ttl), "{key}: {ttl}");
        }
    });
}

#[test]
fn counters_refuse_a_server_that_evicts_any_key_and_return_after_an_eviction() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    let command = |words: &[&str]| server.lock().expect("nobody panics with it").command(words);
    tokio_run(async {
        let commands = ["INCRBY rows 1", "EXPIRE rows 100"];
        let map = settings(&server.lock().expect("nobody panics with it"), &commands);
        command(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru"]);
        let refused = RedisSink.writer(context(&map, 1)).await.err().expect("it is refused");
        assert!(refused.message.contains("maxmemory-policy"), "{refused}");

        command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
        let mut sink = Counting::open(&server, &commands).await;
        sink.write(&[0, 1]).await;
        sink.publish(usize::MAX, None).await;
        command(&["CONFIG", "SET", "maxmemory", "1"]);
        assert_eq!(command(&["EXISTS", "rows"]), ["0"], "it is evicted");
        command(&["CONFIG", "SET", "maxmemory", "0"]);
        sink.publish(usize::MAX, None).await;
        assert_eq!(command(&["GET", "rows"]), ["2"]);
    });
}
