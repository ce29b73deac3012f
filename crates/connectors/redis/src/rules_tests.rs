//! The rules of all sinks, against a real server.

use std::cell::RefCell;

use weir_connector_api::promotion::Effect;
use weir_testkit::rules::{FaultySetup, History, Outcome, RefusedUpdate, SinkCheck, Values, updating};
use weir_testkit::{RedisServer, schema};

use crate::RedisSink;
use crate::tests::{keys, settings};

weir_testkit::sink_rules!(redis_sink {
    values: values,
    migration: "Redis has no schema.",
    refused_update: latitude_of_95,
    equal_keys: "Redis compares bytes. Values that make the same key are the subject of composite_tests.rs.",
    faulty_setup: revoked_right,
    history: older_data,
});

fn entries(server: &RedisServer) -> Vec<String> {
    keys(server).iter().map(|key| format!("{key}={}", server.command(&["GET", key]).concat())).collect()
}

async fn values() -> Values {
    let server = RedisServer::start();
    let map = settings(&server, &["SET {id} '{n} {d} {x} {t}'"]);
    let input = schema("id STRING, n BIGINT, d DECIMAL(38, 18), x DOUBLE, t TIMESTAMP*");
    let rows = r#""Ł {ü}" -9223372036854775808 "0.333333333333333333" NaN -1us"#;
    let shown = ["Ł {ü}=-9223372036854775808 0.333333333333333333 NaN 1969-12-31T23:59:59.999999Z"];
    SinkCheck::new(&RedisSink, map, input, async || entries(&server)).values(rows, &shown).await
}

async fn latitude_of_95() -> RefusedUpdate {
    let server = RedisServer::start();
    let map = settings(&server, &["GEOADD places 13 {lat} {id}"]);
    let read = async || server.command(&["ZRANGE", "places", "0", "-1", "WITHSCORES"]);
    let check = SinkCheck::new(&RedisSink, map, updating("id STRING, lat DOUBLE"), read);
    check.refused_update("+I a 52", "-U a 52 | +U a 95").await
}

async fn revoked_right() -> FaultySetup {
    let server = RedisServer::start();
    let map = settings(&server, &["SET {id} 1"]);
    let revoke = async || drop(server.command(&["ACL", "SETUSER", "default", "-mset"]));
    let check = SinkCheck::new(&RedisSink, map, schema("id STRING, t TIMESTAMP*"), async || entries(&server));
    check.faulty_setup("a 1", revoke, "b 2", "give the user the rights").await
}

/// Counters know what Redis has of them. Other rows come again from the operator before the sink.
async fn older_data() -> History {
    let server = RefCell::new(RedisServer::start());
    let map = settings(&server.borrow(), &["INCRBY {id} 1"]);
    let check = SinkCheck::new(&RedisSink, map, schema("id STRING"), async || entries(&server.borrow()));
    let empty = async || server.borrow_mut().start_empty();
    check.history("a | a | b", empty, "a", Outcome::GoesOn(&["a=3", "b=1"])).await
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_retires_the_primary() {
    let rows = ["a 1", "a 2", "b 3", "a 2 | c 4"];
    for (command, at_copy, shown) in
        [("SET {id} 1", Effect::Repeats, ["a=1", "c=1"]), ("INCRBY {id} 1", Effect::Exact, ["a=2", "c=1"])]
    {
        let (server, input) = (RedisServer::start(), schema("id STRING, t TIMESTAMP*"));
        let check =
            SinkCheck::new(&RedisSink, settings(&server, &[command]), input, async || entries(&server));
        check.promotion(rows, at_copy, &shown).await;
    }
}
