//! One value of a database is the same SQL value by scan, lookup, snapshot and change.

use std::sync::Arc;

use weir_connector_api::lookup::{LookupContext, LookupFactory};
use weir_connector_spec::texts;
use weir_core::{ChangeKind, SubtaskIndex, Value};
use weir_testkit::rules::SourceCheck;
use weir_testkit::source_contract::{SettingsMap, lines};
use weir_testkit::{FakeClock, PostgresServer, read_rows, schema};

use crate::jdbc::{JdbcLookup, JdbcSource};
use crate::postgres_cdc::PostgresCdcSource;

/// An expression of PostgreSQL, its declared type, and its value in a job at +08:00.
const VALUES: &[(&str, &str, &str)] = &[
    ("1", "INT", "1"),
    ("2 / 3.0", "DECIMAL(4,2)", "0.67"),
    ("'NaN'::numeric", "DECIMAL(4,2)", ""),
    ("0.1::float8 + 0.2", "DOUBLE", "0.30000000000000004"),
    ("'a'::char(3)", "STRING", "a"),
    ("'10.0.0.1'::inet", "STRING", "10.0.0.1"),
    ("true", "STRING", "t"),
    ("true", "BOOLEAN", "true"),
    ("'ab'::bytea", "BYTES", "6162"),
    ("'[1,\"Ł\"]'::jsonb", "STRING", "[1, \"Ł\"]"),
    ("'2024-02-29'::date", "DATE", "2024-02-29"),
    ("'infinity'::date", "DATE", "9999-12-31"),
    ("'24:00'::time", "TIME", "23:59:59.999999"),
    ("'2025-01-01 08:00'::timestamp", "TIMESTAMP", "2025-01-01T00:00:00Z"),
    ("'2025-01-01 08:00+01'::timestamptz", "TIMESTAMP", "2025-01-01T07:00:00Z"),
    ("'2025-01-01 08:00+01'::timestamptz", "STRING", "2025-01-01 07:00:00+00"),
];

fn settings(server: &PostgresServer, own: &[(&str, &str)]) -> SettingsMap {
    let password = server.password_reference();
    let shared = [("password", password.as_str()), ("time_zone", "Asia/Shanghai")];
    let columns = VALUES.iter().enumerate().map(|(index, value)| format!("c{index} {}", value.1));
    let all = own.iter().chain(&shared).map(|(name, text)| ((*name).to_owned(), Value::from(*text)));
    all.chain([("schema".to_owned(), texts(columns))]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_lookup_and_cdc_give_the_same_values() {
    crate::secret::trust_jobs();
    let server = PostgresServer::start();
    let row: Vec<_> =
        VALUES.iter().enumerate().map(|(index, value)| format!("{} c{index}", value.0)).collect();
    let (row, shown) = (row.join(", "), VALUES.iter().map(|value| value.2).collect::<Vec<_>>().join(","));
    server.psql(&format!(
        "CREATE TABLE t AS SELECT {row}; ALTER TABLE t ADD PRIMARY KEY (c0), REPLICA IDENTITY FULL;
         ALTER DATABASE postgres SET DateStyle = German; ALTER DATABASE postgres SET TimeZone = 'Asia/Tokyo';
         ALTER DATABASE postgres SET extra_float_digits = 0"
    ));

    let jdbc =
        settings(&server, &[("url", server.url().as_str()), ("table", "t"), ("user", PostgresServer::USER)]);
    SourceCheck::new(&JdbcSource, jdbc.clone()).values(&[shown.as_str()]).await;

    let (key, clock) = (vec!["c0".to_owned()], Arc::new(FakeClock::default()));
    let context = LookupContext { uid: "op".into(), settings: jdbc, key, subtask: SubtaskIndex(0), clock };
    let found = JdbcLookup.open(context).unwrap().find(&read_rows(&schema("c0 INT"), "1")).await.unwrap();
    assert_eq!(lines(&found.rows), [shown.as_str()]);

    let cdc = |slot: &str| {
        let own = [
            ("hostname", "127.0.0.1"),
            ("username", PostgresServer::USER),
            ("database_name", PostgresServer::DATABASE),
            ("table_name", "t"),
            ("slot_name", slot),
        ];
        let mut map = settings(&server, &own);
        map.insert("port".to_owned(), i64::from(server.address().port()).into());
        map.insert("key".to_owned(), texts(["c0"]));
        SourceCheck::new(&PostgresCdcSource, map)
    };
    let [inserted, deleted] =
        [ChangeKind::Insert, ChangeKind::Delete].map(|kind| format!("{shown},{}", kind as i8));
    cdc("snapshot").values(&[inserted.as_str()]).await;
    let change = async || drop(server.psql(&format!("DELETE FROM t; INSERT INTO t SELECT {row}")));
    cdc("changes").migration(1, change, &[deleted.as_str(), inserted.as_str()]).await;
}
