//! Scans and lookups, of what the database's own client has written.

use std::sync::Arc;

use weir_connector_api::Result;
use weir_connector_api::lookup::{LookupContext, LookupFactory, LookupTable};
use weir_connector_spec::texts;
use weir_core::{SubtaskIndex, Value};
use weir_testkit::source_contract::{self, ReadAttempt, SettingsMap, SourceOutput, lines};
use weir_testkit::{FakeClock, TestSource, read_rows, schema};

use crate::tests::{Database, error_of, on_all};
use crate::{JdbcLookup, JdbcSink, JdbcSource};

on_all!(
    scans_resume_anywhere,
    rebuild_reads_unfit_rows_as_their_keys,
    strict_types_stop_at_a_value_that_they_lack,
    lookups_find_the_rows_of_each_key,
    only_keys_that_the_table_cannot_hold_find_nothing,
    database_applies_the_conditions_that_drop_no_needed_row
);

async fn scan(settings: &SettingsMap) -> Result<(Vec<String>, usize)> {
    let splits = JdbcSource.configured(settings).enumerate(2).await?;
    let attempt = |parallelism, batch_rows, events| ReadAttempt { parallelism, batch_rows, events };
    let attempts = [attempt(1, 3, 2), attempt(2, 1, 3), attempt(1, 7, 0), attempt(3, 4, 2)];
    let output = source_contract::check(&JdbcSource, settings, splits, None, &attempts).await;
    Ok((output.rows.into_values().flatten().collect(), output.bad.len()))
}

async fn rebuild_reads_unfit_rows_as_their_keys(database: Database) {
    database.sql(
        "CREATE TABLE t (k CHAR(4) PRIMARY KEY, n BIGINT, d DECIMAL(9, 2), s VARCHAR(9));
         INSERT INTO t VALUES ('fits', 1, 1.5, '7'), ('big', 9999999999, 1, '7'), ('fine', 1, 1.26, '7'),
             ('word', 1, 1, 'x')",
    );
    let (settings, input) =
        (database.settings("t", &[("key", "k")]), schema("k STRING, n INT, d DECIMAL(5,1), s INT"));
    let rows = source_contract::read_target(&JdbcSink::default(), &JdbcSource, &settings, &input).await;
    assert_eq!(rows, ["big,,,", "fine,,,", "fits,1,1.5,7", "word,,,"]);
}

async fn scans_resume_anywhere(database: Database) {
    // In this collation, the order of the keys is not that of their bytes.
    let collation = database.pick("\"en-x-icu\"", "utf8mb4_general_ci");
    let row = |n: i64| format!("('{}', {}, {n})", ["a", "B", "c", "D"][n as usize % 4], i64::MAX - n);
    database.sql(&format!(
        "CREATE TABLE t (name VARCHAR(9) COLLATE {collation}, id BIGINT, n INT, PRIMARY KEY (name, id));
         INSERT INTO t VALUES {}, ('c', 0, 999), ('a', 0, NULL); CREATE VIEW v AS SELECT n FROM t",
        (0..40).map(row).collect::<Vec<_>>().join(", ")
    ));
    let plain = [("schema", "n TINYINT NOT NULL"), ("page_rows", "5")];
    let ranges =
        [("partition_column", "n"), ("partitions", "3"), ("lower_bound", "5"), ("upper_bound", "9999999999")];
    let close = [("partition_column", "n"), ("partitions", "3"), ("lower_bound", "0"), ("upper_bound", "39")];
    for (table, more, first, bad) in
        [("t", &[][..], 0, 2), ("v", &[], 0, 2), ("t", &ranges, 5, 1), ("t", &close, 0, 0)]
    {
        let (rows, bad_count) = scan(&database.settings(table, &[&plain, more].concat())).await.unwrap();
        let mut rows: Vec<i64> = rows.iter().map(|row| row.parse().unwrap()).collect();
        rows.sort_unstable();
        assert_eq!((rows, bad_count), ((first..40).collect(), bad), "{table} {more:?}");
    }

    let wide = database.settings("t", &[&plain[..], &ranges[..], &[("lower_bound", "-1")]].concat());
    assert!(
        JdbcSource
            .configured(&wide)
            .input_warnings()
            .await
            .concat()
            .contains("rows that the scan does not read")
    );
    database.sql("DELETE FROM t WHERE n IS NULL");
    assert_eq!(JdbcSource.configured(&wide).input_warnings().await, [""; 0]);

    let settings = database.settings("v", &[("schema", "n INT")]);
    let splits = JdbcSource.configured(&settings).enumerate(1).await.unwrap();
    let open =
        async |splits| JdbcSource.reader(source_contract::context(&settings, splits, 1, 30)).await.unwrap();
    let mut reader = open(splits.clone()).await;
    source_contract::read(reader.as_mut(), 1, &mut SourceOutput::default()).await.unwrap();
    database.sql("DELETE FROM t WHERE n < 20");
    let mut reader = open(source_contract::resume(&splits, reader.positions().unwrap())).await;
    let changed = source_contract::read(reader.as_mut(), usize::MAX, &mut SourceOutput::default()).await;
    assert!(error_of(changed, "database-refused").message.contains("has changed"));

    for (table, columns, reason) in
        [("t", "name INT", "as STRING"), ("t", "m INT", "no column"), ("u", "n INT", "no table")]
    {
        let error =
            error_of(scan(&database.settings(table, &[("schema", columns)])).await, "database-refused");
        assert!(error.message.contains(reason), "{error}");
    }

    let (bytes, stamp) = database.pick(("BYTEA", "TIMESTAMPTZ"), ("VARBINARY(9)", "DATETIME(6)"));
    database.sql(&format!(
        "CREATE TABLE kinds (a {bytes} PRIMARY KEY, b BOOLEAN, c DECIMAL(30, 2), d DATE, e TIME(3), f {stamp},
             g DOUBLE PRECISION);
         INSERT INTO kinds VALUES ('ab', TRUE, -1234567890123456789.25, '2024-02-29', '01:02:03.5',
             '2024-01-02 03:04:05.000006', 0.1), ('b', NULL, NULL, NULL, NULL, NULL, NULL)"
    ));
    let columns = "a BYTES, b BOOLEAN, c DECIMAL(30,2), d DATE, e TIME, f TIMESTAMP, g DOUBLE";
    let (rows, _) =
        scan(&database.settings("kinds", &[("schema", columns), ("page_rows", "1")])).await.unwrap();
    let first = "6162,true,-1234567890123456789.25,2024-02-29,01:02:03.500,";
    assert!(
        rows[0].starts_with(first) && rows[0].contains(":05.000006") && rows[0].ends_with(",0.1"),
        "{rows:?}"
    );
    assert_eq!(rows[1..], ["62,,,,,,"]);
}

async fn strict_types_stop_at_a_value_that_they_lack(database: Database) {
    let (column, columns, rows, lacking) = database.pick(
        ("numeric", "id INT, v DECIMAL(3,1)", ["1,0.0", "2,1.0", "3,"], ["0.25", "100", "'NaN'"]),
        ("tinyint(1)", "id INT, v BOOLEAN", ["1,false", "2,true", "3,"], ["2", "-1", "10"]),
    );
    database.sql(&format!(
        "CREATE TABLE t (id INT PRIMARY KEY, v {column}); INSERT INTO t VALUES (1, 0), (2, 1.000), (3, NULL)"
    ));
    let strict = database.settings("t", &[("schema", columns), ("strict_types", "true")]);
    assert_eq!(scan(&strict).await.unwrap().0, rows);
    let (settings, key, clock) = (strict.clone(), vec!["id".to_owned()], Arc::new(FakeClock::default()));
    let context = LookupContext { uid: "l".into(), settings, key, subtask: SubtaskIndex(0), clock };
    let (table, keys) = (JdbcLookup.open(context).unwrap(), read_rows(&schema("id INT"), "1 | 2 | 3"));
    assert_eq!(lines(&table.find(&keys).await.unwrap().rows), rows);
    for value in lacking {
        database.sql(&format!("UPDATE t SET v = {value} WHERE id = 3"));
        error_of(table.find(&keys).await, "database-refused");
        let splits = JdbcSource.configured(&strict).enumerate(1).await.unwrap();
        let mut reader = JdbcSource.reader(source_contract::context(&strict, splits, 1, 30)).await.unwrap();
        let read = source_contract::read(reader.as_mut(), usize::MAX, &mut SourceOutput::default()).await;
        assert!(error_of(read, "database-refused").message.contains("column 'v' has the value"));
    }
    assert_eq!(scan(&database.settings("t", &[("schema", columns)])).await.unwrap().0.len(), 3);
}

async fn lookups_find_the_rows_of_each_key(mut database: Database) {
    database.sql(
        "CREATE TABLE t (id SMALLINT, name VARCHAR(9), n INT);
         INSERT INTO t VALUES (1, 'a''', 10), (2, 'b', 20), (2, 'b', 20), (3, 'c', 1), (3, 'c', 999), (249, 'z', 5)",
    );
    let (settings, key) =
        (database.settings("t", &[("schema", "n TINYINT, name STRING, id BIGINT")]), ["id", "name"]);
    let key = key.map(str::to_owned).to_vec();
    assert_eq!(JdbcLookup.preflight(&settings, &key).await.unwrap(), [""; 0]);
    error_of(
        JdbcLookup.preflight(&database.settings("u", &[("schema", "id INT")]), &[]).await,
        "database-refused",
    );
    let clock = Arc::new(FakeClock::default());
    let table = JdbcLookup
        .open(LookupContext { uid: "l".into(), settings, key, subtask: SubtaskIndex(0), clock })
        .unwrap();

    let absent: String = (0..250).map(|id| format!("\n{id} z")).collect();
    let keys =
        read_rows(&schema("id BIGINT, name STRING"), &format!("2 b | 99999 b | 3 c | 1 a' | 2 b{absent}"));
    let found = table.find(&keys).await.unwrap();
    assert_eq!(found.counts, [vec![2, 0, 0, 1, 2], vec![0; 249], vec![1]].concat());
    assert_eq!(lines(&found.rows), ["20,b,2", "20,b,2", "10,a',1", "20,b,2", "20,b,2", "5,z,249"]);
    assert_eq!(found.bad.len(), 1);
    assert_eq!(table.find(&keys.slice(1, 1)).await.unwrap().counts, [0]);

    database.start_again();
    error_of(table.find(&keys).await, "database-unreachable");
    assert_eq!(table.find(&keys).await.unwrap().counts, found.counts);
}

pub fn lookup(settings: &SettingsMap, key: &str) -> Arc<dyn LookupTable> {
    let (settings, key, clock) = (settings.clone(), vec![key.to_owned()], Arc::new(FakeClock::default()));
    JdbcLookup
        .open(LookupContext { uid: "l".into(), settings, key, subtask: SubtaskIndex(0), clock })
        .unwrap()
}

pub async fn counts(table: &dyn LookupTable, column: &str, keys: &str) -> Vec<u32> {
    table.find(&read_rows(&schema(column), keys)).await.unwrap().counts
}

async fn only_keys_that_the_table_cannot_hold_find_nothing(database: Database) {
    let open = |table: &str| lookup(&database.settings(table, &[("schema", "k STRING")]), "k");
    database.sql("CREATE TABLE t (k VARCHAR(1))");
    let table = open("t");
    assert_eq!(counts(&*table, "k STRING", "ab").await, [0]);
    database.sql(database.pick("ALTER TABLE t ALTER k TYPE TEXT", "ALTER TABLE t MODIFY k TEXT"));
    database.sql("INSERT INTO t VALUES ('ab')");
    assert_eq!(counts(&*table, "k STRING", "ab").await, [1]);

    if database.pick(true, false) {
        database.sql("CREATE TABLE hosts (k INET); INSERT INTO hosts VALUES ('10.0.0.1'), ('1::/32')");
        assert_eq!(
            counts(&*open("hosts"), "k STRING", "10.0.0.1 | 10.0.0.1/32 | 1::/32 | x").await,
            [1, 1, 1, 0]
        );
        return;
    }
    for (set, own, foreign) in [("latin1", "€", "Ł"), ("latin2", "Ł", "€")] {
        database.sql(&format!(
            "CREATE TABLE {set} (k VARCHAR(1) CHARSET {set} PRIMARY KEY);
             INSERT INTO {set} VALUES ('?'), ('{own}')"
        ));
        assert_eq!(counts(&*open(set), "k STRING", &format!("{own} | {foreign} | ?")).await, [1, 0, 1]);
    }
}

async fn database_applies_the_conditions_that_drop_no_needed_row(database: Database) {
    let stamp = database.pick("TIMESTAMP", "DATETIME");
    database.sql(&format!(
        "CREATE TABLE t (k SMALLINT PRIMARY KEY, s VARCHAR(9), n DECIMAL(5, 3), d {stamp});
         INSERT INTO t VALUES (1, 'a''', 0.996, '2024-01-01'), (2, 'B', 2, '2025-01-01'), (3, NULL, 3, NULL);
         CREATE VIEW v AS SELECT * FROM t"
    ));
    let test = |items: &str| texts(items.split(", "));
    let either = |one, other| Value::List(vec!["OR".into(), test(one), test(other)]);
    for (table, condition, expected) in [
        ("t", test("=, k, 1, 3"), "13"),
        ("v", test("<>, k, 2"), "13"),
        ("t", either("=, s, a'", "IS NULL, s"), "13"),
        ("t", test(">, d, 2024-06-01"), "2"),
        // The database would sort by its collation, would not round, and would refuse the number.
        ("t", either("=, k, 1", "<, s, a"), "123"),
        ("t", test("=, n, 1"), "123"),
        ("t", test("<, k, 99999"), "123"),
        ("t", test("= 1 OR, k, 1"), "123"),
    ] {
        let mut settings = database.settings(
            table,
            &[("schema", "k INT, s STRING, n DECIMAL(5,2), d TIMESTAMP"), ("page_rows", "1")],
        );
        settings.insert("needed_rows".to_owned(), Value::List(vec![condition.clone()]));
        let mut keys: Vec<char> =
            scan(&settings).await.unwrap().0.iter().filter_map(|row| row.chars().next()).collect();
        keys.sort_unstable();
        assert_eq!(String::from_iter(keys), expected, "{condition}");
    }
}

/// That position is a hash of casts to text, and counts the rows that a condition would drop.
#[tokio::test]
async fn scan_without_a_key_goes_on_from_a_released_position() {
    let database = Database::Postgres(weir_testkit::PostgresServer::start());
    database.sql("CREATE TABLE t (c CHAR(2)); INSERT INTO t VALUES ('a'), ('b')");
    let mut settings = database.settings("t", &[("schema", "c STRING")]);
    settings.insert("needed_rows".to_owned(), Value::List(vec![texts(["=", "c", "b "])]));
    let mut splits = JdbcSource.configured(&settings).enumerate(1).await.unwrap();
    splits[0].position = Some(texts(["1 e6c632b61e964e1f"]));
    let mut reader = JdbcSource.reader(source_contract::context(&settings, splits, 1, 30)).await.unwrap();
    let mut output = SourceOutput::default();
    source_contract::read(reader.as_mut(), usize::MAX, &mut output).await.unwrap();
    assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), ["b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn char_columns_lose_their_padding_and_never_mix_with_padded_ones() {
    let database = Database::Postgres(weir_testkit::PostgresServer::start());
    database.sql("CREATE TABLE t (a CHAR(3), b CHAR(3), c TEXT); INSERT INTO t VALUES ('a', 'b', 'c ')");
    let schema = ("schema", "a STRING, b STRING, c STRING");
    let keeping = database.settings("t", &[schema, ("char_padding", "keep")]);
    let error = JdbcSource.configured(&keeping).enumerate(1).await.expect_err("refused");
    assert!(error.message.contains("remove 'char-padding'"), "{error}");

    let mut settings = database.settings("t", &[schema]);
    let splits = JdbcSource.configured(&settings).enumerate(1).await.unwrap();
    settings.insert("compared_columns".to_owned(), texts(["a", "c"]));
    let mut reader = JdbcSource.reader(source_contract::context(&settings, splits, 1, 30)).await.unwrap();
    let mut output = SourceOutput::default();
    let Err(error) = source_contract::read(reader.as_mut(), usize::MAX, &mut output).await else {
        panic!("the scan went on");
    };
    assert!(error.message.contains("'b' is read without its padding, but"), "{error}");
    // As in a rebuild.
    settings.insert("char_padding".to_owned(), "trim".into());
    weir_testkit::rules::SourceCheck::new(&JdbcSource, settings).values(&["a,b,c "]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn text_that_is_not_utf8_is_a_bad_record() {
    let database = Database::MariaDb(weir_testkit::MariaDbServer::start());
    database.sql(
        "CREATE TABLE t (k INT PRIMARY KEY, s VARCHAR(9)) CHARACTER SET utf8mb4;
         INSERT INTO t VALUES (1, 'a'), (2, X'EDA080'), (3, X'EFBFBD')",
    );
    let (rows, bad_count) = scan(&database.settings("t", &[("schema", "k INT, s STRING")])).await.unwrap();
    assert_eq!(rows, ["1,a", "3,\u{fffd}"]);
    assert_eq!(bad_count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn byte_beyond_ascii_is_a_bad_record_and_stops_the_scan_in_a_key() {
    let database = Database::MariaDb(weir_testkit::MariaDbServer::start());
    database.sql(
        "SET sql_mode = '';
         CREATE TABLE t (k VARCHAR(9) PRIMARY KEY, s CHAR(9)) CHARACTER SET ascii;
         INSERT INTO t VALUES ('a', '?'), ('b', X'E9'), (X'E9', 'x')",
    );
    let settings = database.settings("t", &[("schema", "k STRING, s STRING")]);
    let splits = JdbcSource.configured(&settings).enumerate(1).await.unwrap();
    let mut reader = JdbcSource.reader(source_contract::context(&settings, splits, 1, 30)).await.unwrap();
    let mut output = SourceOutput::default();
    let error = source_contract::read(reader.as_mut(), usize::MAX, &mut output).await.unwrap_err();
    assert!(error.message.contains("is not valid ASCII: correct it"), "{error}");

    database.sql("UPDATE t SET k = 'c' WHERE s = 'x'");
    let (rows, bad_count) = scan(&settings).await.unwrap();
    assert_eq!(rows, ["a,?", "c,x"]);
    assert_eq!(bad_count, 1);
}
