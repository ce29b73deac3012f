//! What each connector says of its data sets and destinations. Nothing here connects.

use serde_json::{Value as Json, json};
use weir_connector_api::places::Places;
use weir_core::{Settings, Value};

fn value(json: &Json) -> Value {
    match json {
        Json::Object(map) => Value::Map(map.iter().map(|(name, of)| (name.clone(), value(of))).collect()),
        Json::Array(items) => Value::List(items.iter().map(value).collect()),
        text => text.as_str().expect("settings are texts").into(),
    }
}

fn places(kind: &str, settings: &Json) -> Option<Places> {
    let (engine, settings) = (weir::Engine::default(), value(settings));
    let (registry, settings) = (engine.registry(), Settings::new("", settings.as_map()?));
    match (registry.source(kind), registry.sink(kind)) {
        (Some(source), _) => source.places(&settings),
        (_, Some(sink)) => sink.places(&settings),
        _ => registry.lookups().0[kind].places(&settings),
    }
}

#[track_caller]
fn check(kinds: &str, settings: Json, data_sets: &str, destinations: &str) {
    for kind in kinds.split(' ') {
        let places = places(kind, &settings).expect(kind);
        let named = Vec::from_iter(places.data_sets.iter().map(|of| format!("{} {}", of.namespace, of.name)));
        let reached = Vec::from_iter(places.destinations.iter().map(|(name, of)| format!("{name}={of}")));
        assert_eq!([named.join(", "), reached.join(" ")], [data_sets, destinations], "{kind}");
    }
}

#[test]
fn every_connector_says_where_it_goes() {
    let settings =
        json!({"url": "jdbc:mysql://db/shop", "table": "t", "schema": ["id INT"], "region": "eu-west-1"});
    let registry = weir::Engine::default().registry().clone();
    let lookups = registry.lookups().0.keys().copied().collect();
    for kind in [registry.source_kinds(), registry.sink_kinds(), lookups].concat() {
        assert!(places(kind, &settings).is_some(), "{kind}");
    }
}

#[test]
fn stream_is_named_with_its_region() {
    let settings = json!({"stream": "arn:aws:kinesis:eu-west-1:1:stream/s", "schema": ["id INT"]});
    let reached = "endpoint=kinesis.eu-west-1.amazonaws.com:443";
    check("kinesis_source kinesis_sink", settings, "kinesis://eu-west-1 s", reached);
}

#[test]
fn filter_of_mqtt_is_named_with_its_broker() {
    let settings = json!({"url": "mqtts://Broker", "topic": "trucks/+", "schema": ["id INT"]});
    check("mqtt_source", settings, "mqtt://broker:8883 trucks/+", "url=broker:8883");
}

#[test]
fn topic_has_one_name_and_all_its_servers_are_named() {
    let (both, topic) = ("kafka_source kafka_sink", "kafka://a:9092 t");
    check(both, json!({"brokers": "b:1, SSL://A", "topic": "t"}), topic, "brokers=b:1 brokers=a:9092");
    let issuer = "sasl.oauthbearer.token.endpoint.url";
    let settings = json!({
        "brokers": ["a:9092", "b:1"], "topic": "t", "properties": {issuer: "https://id/token"},
        "schema_registry": {"url": ["http://r1", "http://r2"]},
        "key_format": {"schema_registry": "http://r3:1"},
    });
    let reached = format!(
        "brokers=a:9092 brokers=b:1 properties.{issuer}=id:443 schema_registry=r1:80 schema_registry=r2:80 \
         key_format.schema_registry=r3:1"
    );
    check(both, settings, topic, &reached);
    let settings = json!({"brokers": "a", "topic": "t", "properties": {issuer: "${env:ISSUER}"}});
    check(both, settings, topic, &format!("brokers=a:9092 properties.{issuer}=unknown"));
    let settings = json!({"brokers": "a", "topic": ["t", "tx.?*"], "topic_regex": ".*eu"});
    let topics = places("kafka_source", &settings).unwrap().data_sets;
    assert_eq!(Vec::from_iter(topics.iter().map(|of| of.patterns.join(" "))), ["", r"tx\...* .*eu"]);
}

#[test]
fn dynamodb_is_reached_in_its_region() {
    let (settings, host) = (json!({"region": "eu-west-1", "table": "t"}), "dynamodb.eu-west-1.amazonaws.com");
    check("dynamodb_sink", settings, &format!("dynamodb://{host}:443 t"), &format!("endpoint={host}:443"));
}

#[test]
fn table_has_one_name_in_source_sink_lookup_and_change_capture() {
    let (all, orders) = ("jdbc_source jdbc_sink jdbc", "postgres://db:5432 shop.public.orders");
    check(all, json!({"url": "jdbc:postgresql://me@DB/shop?ssl", "table": "ORDERS"}), orders, "url=db:5432");
    let settings = json!({
        "hostname": "db", "database_name": "shop", "schema_name": "public", "table_name": "orders",
        "schema": ["id INT"],
    });
    check("mysql_cdc_source", settings.clone(), "mysql://db:3306 shop.orders", "hostname=db:3306");
    check("postgres_cdc_source", settings, orders, "hostname=db:5432");
    let settings = json!({"url": "jdbc:postgresql://[::1]:1/shop?currentSchema=eu", "table": "t"});
    check(all, settings, "postgres://[::1]:1 shop.eu.t", "url=[::1]:1");
    check(all, json!({"url": "jdbc:mariadb://db/a", "table": "b.T"}), "mysql://db:3306 b.T", "url=db:3306");
}

#[test]
fn dynamic_index_is_one_data_set_and_all_its_hosts_are_named() {
    let settings = json!({"hosts": ["https://b", "a:9200"], "index": "logs-{day}"});
    check("elasticsearch_sink", settings, "elasticsearch://a:9200 logs-*", "hosts=b:443 hosts=a:9200");
}

#[test]
fn bucket_is_named_with_its_endpoint_also_the_default_one() {
    let (files, name) = ("file_source file_sink file savepoint", "s3://lake a");
    let settings = json!({"path": "s3a://lake/a/", "s3.region": "eu-west-1"});
    check(files, settings, name, "path=s3://lake@s3.eu-west-1.amazonaws.com:443");
    let settings = json!({"table_path": "s3://lake/a", "s3.endpoint": "http://minio:9000/"});
    check("delta_source delta_sink", settings, name, "table_path=s3://lake@minio:9000");
    check(files, json!({"path": "s3://key:sec/ret@lake/a"}), name, "path=unknown");
    check("file_source", json!({"path": ["/a/./b/*.csv", "/a/b/"]}), "file /a/b", "");
    let settings = json!({
        "uri": "https://rest/key", "warehouse": "eu", "database": "shop", "table": "t",
        "credential": "${env:C}", "oauth2_server_uri": "https://id/token",
    });
    let reached = "uri=rest:443 oauth2_server_uri=id:443";
    check("iceberg_source iceberg_sink", settings, "iceberg://rest:443/eu shop.t", reached);
}

#[test]
fn webhooks_and_redis_are_named_without_secrets() {
    for url in ["https://hooks/T0/KEY?sig=KEY", "https://hooks?KEY", "https://hooks/${env:KEY}"] {
        check("http_sink", json!({"url": url}), "https://hooks:443 webhook", "url=hooks:443");
    }
    check("http_sink", json!({"url": "${env:URL}/KEY"}), "https://unknown ${env:URL}", "url=unknown");
    check("http_sink", json!({"url": "https://hooks${env:REST}"}), "https://unknown webhook", "url=unknown");
    let (keys, commands) = ("redis://r:6379/2 user:*", ["SET user:{id} {*}", "EXPIRE \"user:{id}\" 9"]);
    check("redis_sink", json!({"url": "redis://r/2?pass=KEY", "commands": commands}), keys, "url=r:6379");
    let settings = json!({"url": "redis://r/2", "key": "user:{k}", "sentinels": ["redis://s:1"]});
    check("redis", settings, keys, "sentinels=s:1");
}
