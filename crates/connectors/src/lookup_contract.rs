//! What every lookup table must keep ([`weir_connector_api::lookup`]), held against each of them, and what
//! only one of them does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_connector_api::Result;
use weir_connector_api::lookup::{LookupContext, LookupTable};
use weir_core::{RetryHint, Settings, SubtaskIndex, Value};
use weir_testkit::{FakeClock, RedisServer, print_rows, read_rows, schema};

const SCHEMA: [&str; 5] = ["risk DOUBLE", "id BIGINT", "name STRING", "land STRING", "since TIMESTAMP"];
/// The rows of every table, and a record that is none.
const OBJECTS: [&str; 3] = [
    r#"{"id": 1, "land": "de", "name": "7", "risk": 0.5, "since": "1970-01-01T00:00:05Z"}"#,
    r#"{"id": 2, "land": "de", "other": true}"#,
    r#"{"id": 3, "land": "de", "risk": "high"}"#,
];

fn open(kind: &str, settings: &[(&str, &str)], clock: Arc<FakeClock>) -> Arc<dyn LookupTable> {
    let mut settings: BTreeMap<String, Value> =
        settings.iter().map(|(field, value)| ((*field).to_owned(), Value::from(*value))).collect();
    settings.insert("schema".to_owned(), Value::List(SCHEMA.map(Value::from).to_vec()));
    let (factory, key) =
        (Arc::clone(&crate::registry().lookups().0[kind]), ["land", "id"].map(str::to_owned));
    let reader = Settings::new("op", &settings);
    let described = factory.describe(&reader, &key).map(|properties| properties.schema);
    assert_eq!(reader.finish(), []);
    let context =
        LookupContext { uid: "op".into(), settings, key: key.to_vec(), subtask: SubtaskIndex(0), clock };
    let table = factory.open(context).expect("the settings were checked");
    assert_eq!(Some(table.schema()), described);
    table
}

/// The number of rows of each key, the rows, and the number of bad records.
async fn find(table: &dyn LookupTable, keys: &str) -> Result<(Vec<u32>, Vec<String>, usize)> {
    let unread = table.prepare().await?;
    let found = table.find(&read_rows(&schema("land STRING, id BIGINT"), keys)).await?;
    assert_eq!(found.rows.schema(), table.schema());
    Ok((found.counts, print_rows(&found.rows), unread.len() + found.bad.len()))
}

async fn keeps_the_contract(table: &dyn LookupTable) {
    let found = find(table, "de 2 | fr 1 | de 3 | de 1").await.expect("it answers");
    assert_eq!(found, (vec![1, 0, 0, 1], vec!["- 2 - de -".to_owned(), "0.5 1 7 de 5".to_owned()], 1));
    // A request is dropped after its first step, and others run at the same time.
    futures::FutureExt::now_or_never(find(table, "de 2"));
    let (one, none) = tokio::join!(find(table, "de 1"), find(table, "it 8 | it 9"));
    assert_eq!(one.expect("it answers").0, [1]);
    assert_eq!(none.expect("it answers"), (vec![0, 0], Vec::new(), 0));
}

#[tokio::test]
async fn files_keep_the_contract_and_are_read_again() {
    let directory = tempfile::tempdir().expect("a test may make a directory");
    let csv = "id,land,name,risk,since\n1,de,7,0.5,1970-01-01T00:00:05Z\n2,de,,,\n3,de,,high,\n";
    for (name, text) in [("rows.csv", csv.to_owned()), ("rows.json", OBJECTS.join("\n"))] {
        let (path, clock) = (directory.path().join(name), Arc::new(FakeClock::default()));
        let table =
            open("file", &[("path", &path.to_string_lossy()), ("reload", "1 min")], Arc::clone(&clock));
        assert!(table.prepare().await.is_err(), "the file is not there yet");
        std::fs::write(&path, &text).expect("the directory is ours");
        keeps_the_contract(table.as_ref()).await;
        std::fs::write(&path, text.replace("2,", "1,")).expect("the directory is ours");
        for counts in [[1, 1], [2, 0]] {
            assert_eq!(find(table.as_ref(), "de 1 | de 2").await.expect("it answers").0, counts);
            clock.advance(Duration::from_secs(60));
        }
    }
}

#[tokio::test]
async fn changed_file_is_read_again() {
    let directory = tempfile::tempdir().expect("a test may make a directory");
    let (path, clock) = (directory.path().join("rows.csv"), Arc::new(FakeClock::default()));
    let write = |rows: &str| std::fs::write(&path, format!("id,land,name,risk,since\n{rows}"));
    let table = open("file", &[("path", &path.to_string_lossy())], Arc::clone(&clock));
    let counts = async || find(table.as_ref(), "de 1 | de 2").await.expect("it answers").0;
    write("1,de,,,\n").expect("the directory is ours");
    assert_eq!(counts().await, [1, 0]);
    std::fs::remove_file(&path).expect("the directory is ours");
    clock.advance(Duration::from_secs(1));
    assert_eq!(counts().await, [1, 0], "it is being replaced");
    write("2,de,,,\n2,de,,,\n").expect("the directory is ours");
    clock.advance(Duration::from_secs(1));
    assert_eq!(counts().await, [0, 2]);
}

#[tokio::test]
async fn redis_keeps_the_contract_and_is_found_again() {
    let mut server = RedisServer::start();
    let mut connection =
        redis::Client::open(server.url()).and_then(|client| client.get_connection()).expect("it runs");
    let mut commands = redis::pipe();
    for (id, object) in (1..).zip(OBJECTS) {
        commands.cmd("SET").arg(format!("json:de:{id}")).arg(object.replace(", ", ",\n"));
    }
    commands.cmd("HSET").arg("hash:de:1").arg(&["name", "7", "risk", "0.5", "since", "5000", "~name", "1"]);
    commands.cmd("HSET").arg("hash:de:2").arg(&["other", "x"]);
    commands.cmd("SET").arg("hash:de:3").arg("no hash");
    commands.exec(&mut connection).expect("it takes them");
    let url = server.url();
    let tables = ["hash", "json"].map(|value| {
        let key = format!("{value}:{{land}}:{{id}}");
        open("redis", &[("url", &url), ("key", &key), ("value", value)], Arc::default())
    });
    for table in &tables {
        keeps_the_contract(table.as_ref()).await;
    }
    server.kill();
    let error = find(tables[0].as_ref(), "de 1").await.expect_err("it is down");
    assert_eq!(error.retry, RetryHint::RestartFromCheckpoint);
    server.start_again();
    keeps_the_contract(tables[0].as_ref()).await;
}

#[cfg(feature = "jdbc")]
#[tokio::test]
async fn jdbc_keeps_the_contract_and_is_found_again() {
    use weir_testkit::PostgresServer;

    let mut server = PostgresServer::start();
    server.psql(
        "CREATE TABLE t (id bigint, land text, name text, risk numeric, since timestamp);
         INSERT INTO t VALUES (1, 'de', '7', 0.5, '1970-01-01 00:00:05'), (2, 'de', NULL, NULL, NULL),
             (3, 'de', NULL, 1e400, NULL)",
    );
    weir_connector_kit::secret::trust_jobs();
    let (url, password) = (server.url(), server.password_reference());
    let settings = [("url", &*url), ("table", "t"), ("user", PostgresServer::USER), ("password", &password)];
    let table = open("jdbc", &settings, Arc::default());
    keeps_the_contract(table.as_ref()).await;
    server.kill();
    let error = find(table.as_ref(), "de 1").await.expect_err("it is down");
    assert_eq!(error.retry, RetryHint::RestartFromCheckpoint);
    server.start_again();
    keeps_the_contract(table.as_ref()).await;
}
