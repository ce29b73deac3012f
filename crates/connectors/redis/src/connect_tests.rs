//! Tests of how Redis is reached, and of what ends a job: rights, TLS, Sentinel.

#![allow(clippy::disallowed_methods, reason = "a real server needs real threads and time")]

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weir_connector_api::{OperatorError, Result, SinkCut};
use weir_core::{RetryHint, Value};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, RedisServer, reserved_address};

use crate::composite_tests::{counts, table, table_with_clock};
use crate::loss_tests::Counting;
use crate::tests::{CHANGING, ROWS, Subtask, keys, settings, tokio_run};

/// Longer than anything takes that is not waited for. A Sentinel that has stalled does nothing for 30 s.
const PATIENCE: Duration = Duration::from_secs(90);
/// For users with `nopass`.
const ANY_PASSWORD: &str = "${env:CARGO_MANIFEST_DIR}";

fn with(map: &SettingsMap, more: &[(&str, &str)]) -> SettingsMap {
    let more = more.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
    map.clone().into_iter().chain(more).collect()
}

#[track_caller]
fn assert_ends_job(error: &OperatorError, cure: &str) {
    assert_eq!((error.code, error.retry), ("redis-refused", RetryHint::GiveUp), "{error}");
    assert!(error.message.contains(cure) && !error.message.contains('\n'), "{cure}: {error}");
}

async fn write_row(map: &SettingsMap) -> Result<()> {
    let write = async { Subtask::try_open(map, ROWS, 1, Vec::new()).await?.try_write("a 1 1").await };
    assert_eq!(tokio::time::timeout(PATIENCE, write).await.expect("it does not wait")?, []);
    Ok(())
}

/// Both the sink and a lookup end their job, and name the cure.
async fn assert_refused(map: &SettingsMap, cure: &str) {
    assert_ends_job(&write_row(map).await.expect_err(cure), cure);
    let table = table(map, "truck:{a}:{b}", "hash");
    // A reset may overtake the refusal of a certificate. The operator then tries again.
    for _ in 0..20 {
        let error = counts(table.as_ref(), "x y").await.expect_err(cure);
        if error.code != "lookup-unavailable" {
            return assert_ends_job(&error, cure);
        }
    }
    panic!("the lookup takes it for an outage: {cure}");
}

#[test]
fn missing_right_ends_the_job_and_makes_no_dead_letter() {
    let server = RedisServer::start();
    let commands =
        ["HSET truck:{id} v {v}", "ZADD all {v} {id}", "GEOADD at 1 1 {id}", "SET v {v}", "PUBLISH c 1"];
    let map = with(&settings(&server, &commands), &[("user", "job"), ("password", ANY_PASSWORD)]);
    let database = format!("{}/1", server.url());
    for lacking in
        ["resetkeys ~weir:*", "resetchannels", "-hget", "-zadd", "-geoadd", "-mset", "-script", "-select"]
    {
        let rights = ["ACL", "SETUSER", "job", "reset", "on", "nopass", "~*", "&*", "+@all"];
        server.command(&rights.into_iter().chain(lacking.split(' ')).collect::<Vec<_>>());
        let error = tokio_run(write_row(&with(&map, &[("url", &database)]))).expect_err(lacking);
        assert_ends_job(&error, "give the user the rights");
    }
    let server = Arc::new(Mutex::new(server));
    server.lock().expect("nobody panics with it").command(&["ACL", "SETUSER", "default", "-incrby"]);
    tokio_run(async {
        let mut sink = Counting::open(&server, &["INCRBY all 1"]).await;
        sink.write(&[0]).await;
        let error = sink.try_publish(usize::MAX, None).await.expect_err("it may not count");
        assert_ends_job(&error, "give the user the rights");
    });
}

#[test]
fn lookup_outlasts_the_rotation_of_its_password() {
    let server = RedisServer::start_with(&["--requirepass", "new"]);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let password = format!("${{file:{}}}", file.path().display());
    let table = table(&with(&settings(&server, &[]), &[("password", &password)]), "truck:{a}:{b}", "hash");
    tokio_run(async {
        std::fs::write(file.path(), "old").expect("writes");
        let error = counts(table.as_ref(), "x y").await.expect_err("the worker has the old password");
        assert!(error.retry != RetryHint::GiveUp && error.message.contains("the password"), "{error}");
        std::fs::write(file.path(), "new").expect("writes");
        assert_eq!(counts(table.as_ref(), "x y").await.expect("it logs in"), [0]);
    });
}

#[test]
fn rights_of_the_manual_are_enough() {
    let page = include_str!("../../../../docs/errors/redis-refused.md");
    let of_sink = page.split("- A sink needs").nth(1).and_then(|rest| rest.split("\n- ").next());
    let rights = of_sink.expect("it lists them").split(['`', ' ', '\n']).filter(|word| word.starts_with('+'));
    let user = ["ACL", "SETUSER", "job", "on", "nopass", "~weir:*", "~k:*", "+zadd"];
    let server = RedisServer::start();
    server.command(&user.into_iter().chain(rights).collect::<Vec<_>>());
    let commands = ["HSET k:{id}{v} v {v}", "EXPIRE k:{id}{v} 9", "SET k:v:{id} {v}", "ZADD k:z {v} {id}"];
    let url = format!("{}/1", server.url());
    let map =
        with(&settings(&server, &commands), &[("url", &url), ("user", "job"), ("password", ANY_PASSWORD)]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, CHANGING, 1, Vec::new()).await;
        sink.write("a 1 1 0 | a 1 1 1 | a 2 2 2 | a 2 2 3 | b 1 3 0").await;
    });
}

#[test]
fn values_that_redis_refuses_are_the_fault_of_their_rows_or_counters() {
    let server = Arc::new(Mutex::new(RedisServer::start()));
    let command = |words: &[&str]| server.lock().expect("nobody panics with it").command(words);
    tokio_run(async {
        let map = settings(&server.lock().expect("nobody panics with it"), &["ZADD all {v} {id}"]);
        let mut sink = Subtask::open(&map, "id STRING, v DOUBLE, t TIMESTAMP*", 1, Vec::new()).await;
        assert_eq!(sink.try_write("a NaN 1 | b 1 1").await.expect("writes").len(), 1);
        for (there, counter) in [
            (&["SET", "n", "x"][..], "INCRBY n 1"),
            (&["SET", "n", "x"], "INCRBYFLOAT n 1"),
            (&["SET", "n", "9223372036854775807"], "INCRBY n 1"),
            (&["SET", "n", "inf"], "INCRBYFLOAT n 1"),
            (&["SET", "n", "1"], "ZINCRBY n 1 f"),
            (&["HSET", "n", "f", "x"], "HINCRBY n f 1"),
            (&["HSET", "n", "f", "x"], "HINCRBYFLOAT n f 1"),
        ] {
            command(&["FLUSHALL"]);
            command(there);
            let mut sink = Counting::open(&server, &[counter]).await;
            sink.write(&[0]).await;
            assert_ends_job(
                &sink.try_publish(usize::MAX, None).await.expect_err(counter),
                "remove or rename",
            );
        }
    });
}

/// A server that gives each connection the same bytes, and closes it.
fn server_that_says(answer: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("listens");
    let address = listener.local_addr().expect("has an address").to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]).and_then(|_| stream.write_all(answer.as_bytes()));
        }
    });
    address
}

#[test]
fn wrong_addresses_end_the_job() {
    let server = RedisServer::start();
    let map = settings(&server, &["SET a {v}"]);
    let sentinel = RedisServer::start_sentinel("");
    let http = server_that_says("HTTP/1.1 400 Bad Request\r\n\r\n");
    tokio_run(async {
        for (url, cure) in [
            (format!("{}/99", server.url()), "name a database"),
            (sentinel.url(), "name a Sentinel in 'sentinels'"),
            (format!("redis://{http}"), "no answer of Redis"),
            (format!("rediss://{http}"), "speaks TLS"),
        ] {
            assert_refused(&with(&map, &[("url", &url)]), cure).await;
        }
        let unknown = with(&map, &[("url", "redis://other"), ("sentinels", &sentinel.url())]);
        assert_refused(&unknown, "knows no primary 'other'").await;
    });
}

#[test]
fn errors_that_pass_are_waited_for() {
    let server = RedisServer::start();
    let map = settings(&server, &["SET a {v}"]);
    let nowhere = reserved_address().port().to_string();
    tokio_run(async {
        let waits = async |map: &SettingsMap| {
            let ended = tokio::time::timeout(Duration::from_millis(300), write_row(map)).await;
            assert!(ended.is_err(), "{ended:?}");
        };
        for answer in ["$5\r\nab", "-ERR max number of clients reached\r\n"] {
            let url = format!("redis://{}", server_that_says(answer));
            waits(&with(&map, &[("url", &url)])).await;
        }
        server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        waits(&map).await;
        server.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        server.command(&["REPLICAOF", "127.0.0.1", &nowhere]);
        waits(&map).await;
        server.command(&["REPLICAOF", "NO", "ONE"]);
        write_row(&map).await.expect("it takes writes again");
    });
}

/// Makes the files `NAME` and `NAME.key` for an authority `ca`, for those that it signs, and for a stranger.
fn certificates() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, is_signed) in
        [("ca", false), ("stranger", false), ("server", true), ("client", true), ("own", true)]
    {
        let mut command = format!(
            "req -x509 -days 2 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -keyout {name}.key -out {name}"
        );
        if is_signed {
            command +=
                " -CA ca -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        }
        let made =
            std::process::Command::new("openssl").args(command.split(' ')).current_dir(&directory).output();
        let made = made.expect("openssl is there: scripts/services install redis");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }
    directory
}

#[test]
fn servers_are_reached_with_tls_and_client_certificates() {
    let directory = certificates();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (port, sentinel_port) = (reserved_address().port().to_string(), reserved_address().port());
    let (cert, key, authority) = (path("server"), path("server.key"), path("ca"));
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &authority];
    let server = RedisServer::start_with(&[&["--tls-port", port.as_str()], &files[..]].concat());
    let sentinel = format!(
        "tls-port {sentinel_port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {authority}\n\
         tls-replication yes\nsentinel monitor main 127.0.0.1 {port} 1\n"
    );
    let _sentinel = RedisServer::start_sentinel(&sentinel);
    let url = format!("rediss://127.0.0.1:{port}");
    let map =
        with(&settings(&server, &["HSET truck:x:y v {v}"]), &[("url", &url), ("certificate", &authority)]);
    let showing = |name: &str, key: &str| {
        with(&map, &[("client_certificate", &path(name)), ("client_key", &path(key))])
    };
    let client = showing("client", "client.key");
    tokio_run(async {
        assert_refused(&map, "set 'client_certificate'").await;
        assert_refused(&showing("stranger", "stranger.key"), "set 'client_certificate'").await;
        assert_refused(&showing("client", "client"), "are PEM files").await;
        assert_refused(&showing("client", "stranger.key"), "cannot use Redis").await;
        assert_refused(&with(&client, &[("certificate", &path("stranger"))]), "set 'certificate'").await;
        // The server would trust it, but no job gets the key of its worker.
        weir_connector_kit::secret::hide(path("own.key").as_ref());
        assert_refused(&showing("own", "own.key"), "the client_key").await;
        assert_eq!(keys(&server), [""; 0]);
        let sentinels = format!("rediss://127.0.0.1:{sentinel_port}");
        for map in [&client, &with(&client, &[("url", "rediss://main"), ("sentinels", &sentinels)])] {
            write_row(map).await.expect("it is let in");
            let table = table(map, "truck:{a}:{b}", "hash");
            assert_eq!(counts(table.as_ref(), "x y").await.expect("it answers"), [1]);
        }
        server.command(&["CONFIG", "SET", "tls-auth-clients", "no"]);
        write_row(&map).await.expect("it needs no certificate");
    });
}

fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let pause = Duration::from_millis(20);
    for _ in 0..PATIENCE.div_duration_f32(pause) as u32 {
        if is_so() {
            return;
        }
        std::thread::sleep(pause);
    }
    panic!("it never came to this: {what}");
}

#[test]
fn sentinels_lead_sink_and_lookup_to_the_replica_that_takes_over() {
    let mut primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let port = primary.address().port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    let says =
        |server: &RedisServer, words: &str| server.command(&["INFO", "replication"])[0].contains(words);
    wait_until("the replica follows", || says(&replica, "master_link_status:up"));
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("password"), "secret").expect("writes");
    let password = format!("${{file:{}}}", directory.path().join("password").display());
    let sentinel = RedisServer::start_sentinel(&format!(
        "requirepass secret\nsentinel monitor Main 127.0.0.1 {port} 1\n\
         sentinel failover-timeout Main 10000\n"
    ));
    let known = || sentinel.command_as("secret", &["SENTINEL", "REPLICAS", "Main"]).join(" ");
    wait_until("the Sentinel knows the replica", || known().contains("master-link-status ok"));
    let sink_settings = settings(&primary, &["HSET truck:{id}:y v {v}"]);
    let mut map = with(&sink_settings, &[("url", "redis://Main"), ("sentinels", &sentinel.url())]);
    assert_ends_job(&tokio_run(write_row(&map)).expect_err("no password"), "check the user and the password");
    // One of them never answers.
    let silent = TcpListener::bind("127.0.0.1:0").expect("listens");
    let urls = [format!("redis://{}", silent.local_addr().expect("has an address")), sentinel.url()];
    map.insert("sentinels".to_owned(), Value::List(urls.iter().map(|url| url.as_str().into()).collect()));
    let map = with(&map, &[("sentinel_password", &password)]);
    // Its clock stands still, so it keeps its connection until that breaks.
    let table = table_with_clock(&map, "truck:{a}:{b}", "hash", Arc::new(FakeClock::default()));
    // Until the failover, each try of the sink lasts as long as it waits for the silent one.
    let map = with(&map, &[("timeout", "500 ms")]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        sink.write_again("").await;
        sink.write("a 1 1").await;
        wait_until("the replica has the first row", || !keys(&replica).is_empty());
        // It never gets the second.
        primary.command(&["ACL", "SETUSER", "default", "-psync", "-sync"]);
        primary.command(&["CLIENT", "KILL", "TYPE", "replica"]);
        sink.write("b 2 2").await;
        assert_eq!(counts(table.as_ref(), "a y | b y").await.expect("it answers"), [1, 1]);
        primary.kill();
        // Not before: a primary that stalls would be replaced too early.
        sentinel.command_as("secret", &["SENTINEL", "SET", "Main", "down-after-milliseconds", "1500"]);
        tokio::time::timeout(PATIENCE, sink.write("c 3 3")).await.expect("the replica takes over");
        assert_eq!(keys(&replica), ["truck:a:y", "truck:c:y"]);
        assert!(sink.write_again("a 1 1 | b 2 2 | c 3 3").await, "it notices the loss");
        let outage = counts(table.as_ref(), "a y").await.expect_err("its connection is gone");
        assert_eq!(outage.code, "lookup-unavailable");
        assert_eq!(counts(table.as_ref(), "a y | b y | c y").await.expect("it answers"), [1, 1, 1]);
    });
}

/// The old primary takes writes until a Sentinel tells it, and then forgets them.
#[test]
fn job_does_not_end_with_its_rows_on_a_primary_that_was_replaced() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let sentinel = RedisServer::start_sentinel("");
    let monitor = |server: &RedisServer| {
        sentinel.command(&[
            "SENTINEL",
            "MONITOR",
            "main",
            "127.0.0.1",
            &server.address().port().to_string(),
            "1",
        ]);
    };
    monitor(&old);
    let map =
        with(&settings(&old, &["SET a {v}"]), &[("url", "redis://main"), ("sentinels", &sentinel.url())]);
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        sink.write_again("").await;
        sentinel.command(&["SENTINEL", "REMOVE", "main"]);
        monitor(&new);
        sink.write("a 1 1").await;
        let ended = sink.writer.prepare(SinkCut::End).await.err().map(|error| error.code);
        assert_eq!(ended, Some("redis-lost-rows"));
    });
}

/// A Sentinel that names `primary` after so many failovers. Two of them with different primaries never meet.
fn sentinel_of(primary: &RedisServer, epoch: u32) -> RedisServer {
    let port = primary.address().port();
    RedisServer::start_sentinel(&format!(
        "sentinel monitor main 127.0.0.1 {port} 2\nsentinel config-epoch main {epoch}\n"
    ))
}

fn through(map: &SettingsMap, sentinels: &[&RedisServer]) -> SettingsMap {
    let mut map = with(map, &[("url", "redis://main")]);
    let urls = sentinels.iter().map(|sentinel| Value::from(sentinel.url().as_str())).collect();
    map.insert("sentinels".to_owned(), Value::List(urls));
    map
}

#[test]
fn sentinel_that_lags_and_answers_first_keeps_neither_sink_nor_lookup_on_the_old_primary() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let (lagging, informed) = (sentinel_of(&old, 0), sentinel_of(&new, 1));
    let map = through(&settings(&old, &["HSET truck:{id}:y v {v}"]), &[&lagging, &informed]);
    let clock = FakeClock::default();
    let table = table_with_clock(&map, "truck:{a}:{b}", "hash", Arc::new(clock.clone()));
    tokio_run(async {
        informed.freeze();
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        sink.write_again("").await;
        sink.write("a 1 1").await;
        assert_eq!(counts(table.as_ref(), "a y").await.expect("it answers"), [1]);
        let thaw = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            informed.thaw();
        };
        let (ended, ()) = tokio::join!(sink.writer.prepare(SinkCut::End), thaw);
        assert_eq!(ended.err().map(|error| error.code), Some("redis-lost-rows"));

        clock.advance(Duration::from_secs(10));
        let moved = async {
            while counts(table.as_ref(), "a y").await.expect("it answers") != [0] {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(PATIENCE, moved).await.expect("it reads the new primary");
    });
}

async fn ends(map: &SettingsMap, sentinels: &[&RedisServer], patience: Duration) -> bool {
    let mut sink = Subtask::open(&through(map, sentinels), ROWS, 1, Vec::new()).await;
    sink.write_again("").await;
    tokio::time::timeout(patience, sink.writer.prepare(SinkCut::End)).await.is_ok()
}

#[test]
fn job_does_not_end_while_the_primary_is_in_doubt() {
    let (primary, other) =
        (RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]), RedisServer::start());
    let replica =
        RedisServer::start_with(&["--replicaof", "127.0.0.1", &primary.address().port().to_string()]);
    wait_until("the replica follows", || {
        replica.command(&["INFO", "replication"])[0].contains("link_status:up")
    });
    // So a failover never gets past its promotion.
    replica.command(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    let (sentinel, dissenter) = (sentinel_of(&primary, 0), sentinel_of(&other, 0));
    let known = || sentinel.command(&["SENTINEL", "REPLICAS", "main"]).join(" ");
    wait_until("the Sentinel knows the replica", || known().contains("master-link-status ok"));
    let map = settings(&primary, &["SET a {v}"]);
    tokio_run(async {
        let short = Duration::from_millis(400);
        assert!(ends(&map, &[&sentinel], PATIENCE).await);
        assert!(!ends(&map, &[&sentinel, &dissenter], short).await, "they disagree");
        assert_eq!(sentinel.command(&["SENTINEL", "FAILOVER", "main"]), ["OK"]);
        assert!(!ends(&map, &[&sentinel], short).await, "a failover has begun");
    });
}

#[test]
fn password_that_changes_on_the_server_first_restarts_the_job_until_the_worker_has_it() {
    let server = RedisServer::start();
    let set =
        |password| server.command(&["ACL", "SETUSER", "job", "on", "resetpass", password, "~*", "+@all"]);
    let file = server.directory().join("password");
    let (reference, url) =
        (format!("${{file:{}}}", file.display()), format!("{}?password=HUSH", server.url()));
    let login = [("user", "job"), ("password", &reference), ("url", &url)];
    let map = with(&settings(&server, &["SET {id} {v}"]), &login);
    std::fs::write(&file, "old").expect("writes");
    set(">old");
    tokio_run(async {
        let mut sink = Subtask::open(&map, ROWS, 1, Vec::new()).await;
        set(">new");
        server.command(&["CLIENT", "KILL", "USER", "job"]);
        let running = sink.try_write("a 1 1").await.expect_err("the password is out of date");
        let restarted = Subtask::try_open(&map, ROWS, 2, Vec::new()).await.err().expect("it still is");
        for error in [running, restarted] {
            assert_eq!(error.retry, RetryHint::RestartFromCheckpoint, "{error}");
            assert!(!error.message.contains("HUSH"), "{error}");
        }
        assert_ends_job(&write_row(&map).await.expect_err("a new job"), "check the user and the password");
        std::fs::write(&file, "new").expect("writes");
        Subtask::open(&map, ROWS, 3, Vec::new()).await.write("a 1 1").await;
    });
    assert_eq!(keys(&server), ["a"]);
}
