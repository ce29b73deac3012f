//! What the sink writes, refuses and sets aside, as the database's own client reads it.

use std::sync::Arc;

use arrow_array::{ArrayRef, BinaryArray, Int8Array, RecordBatch};
use arrow_schema::Schema;
use weir_connector_api::sink::Lull;
use weir_connector_api::{Result, SinkContext, SinkCut};
use weir_core::batch::{AGAIN_KEY, change_field};
use weir_core::{Batch, CheckpointId};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, SystemClock, TestSink, read_rows, schema, sink_contract};

use crate::JdbcSink;
use crate::tests::{Database, error_of, on_both};

on_both!(
    odd_names_and_bytes_arrive,
    rebuild_spares_the_rows_whose_keys_the_table_respells,
    advised_table_keeps_keys_apart,
    g12_values_arrive_rounded_or_as_dead_letters,
    g12_rows_that_break_constraints_stop_the_job_or_are_set_aside,
    g13_upserts_fold_changes_and_survive_each_other,
    g13_what_is_missing_is_refused_with_the_statement_that_adds_it
);

const AT_ONCE: (&str, &str) = ("delivery", "at_least_once");

/// Writes rows at least once, and returns why some are dead letters.
async fn write(settings: &SettingsMap, rows: RecordBatch) -> Result<Vec<String>> {
    let (input, clock) = (rows.schema(), Arc::new(SystemClock::default()));
    let mut writer = JdbcSink::default()
        .writer(SinkContext { input, clock, ..sink_contract::context(settings, 1) })
        .await?;
    let mut bad = writer.write(Batch::new(rows, 0)).await?;
    bad.extend(writer.write_held_rows(Lull::NothingInFlight).await?);
    writer.prepare(SinkCut::Checkpoint(CheckpointId(1))).await?;
    Ok(bad.into_iter().map(|bad| bad.message).collect())
}

fn with_changes(rows: &RecordBatch, kinds: &[i8]) -> RecordBatch {
    let fields: Vec<_> = rows.schema().fields().iter().cloned().chain([change_field().into()]).collect();
    let columns = rows.columns().iter().cloned().chain([Arc::new(Int8Array::from(kinds.to_vec())) as _]);
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns.collect()).unwrap()
}

async fn rebuild_spares_the_rows_whose_keys_the_table_respells(database: Database) {
    let uuids = ["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"];
    let collated = database.pick("CITEXT", "VARCHAR(9) COLLATE utf8mb4_general_ci");
    let exact = database.pick("TEXT", "VARCHAR(9) COLLATE utf8mb4_nopad_bin");
    database.sql(database.pick("CREATE EXTENSION citext", "SELECT 1"));
    // The column, the job's type, its key, that key as it is read back, another one, and the rows left.
    for (column, declared, [wanted, stored], other, left) in [
        ("UUID", "STRING", uuids, "b0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "2 7"),
        (collated, "STRING", ["Bob", "bob"], "eve", "2 7"),
        ("CHAR(5)", "STRING", ["\"ab \"", "ab"], "cd", "2 7"),
        ("TIME(0)", "TIME", ["01:02:03.6", "01:02:04"], "01:02:03", "2 7"),
        (exact, "STRING", ["Bob", "bob"], "eve", "2 0"),
    ] {
        database.sql(&format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (k {column} PRIMARY KEY, v INT, own INT DEFAULT 0);
             INSERT INTO t VALUES ('{stored}', 1, 7), ('{other}', 1, 7)"
        ));
        let rows = format!("{wanted} 2 | {stored} - | {other} - | {wanted} 2");
        let rows = read_rows(&schema(&format!("k {declared}, v INT")), &rows);
        let changes = with_changes(&rows, &[1, 3, 3, 2]);
        let mut corrections = Schema::clone(&changes.schema());
        corrections.metadata.insert(AGAIN_KEY.to_owned(), String::new());
        let settings = database.settings("t", &[("key", "k"), AT_ONCE]);
        let bad = write(&settings, changes.with_schema(Arc::new(corrections)).unwrap()).await.unwrap();
        assert_eq!(bad, [""; 0]);
        assert_eq!(database.sql("SELECT CONCAT(v, ' ', own) FROM t"), left, "{column}");
    }
}

async fn g12_values_arrive_rounded_or_as_dead_letters(database: Database) {
    let stamp = database.pick("TIMESTAMP(3)", "DATETIME(3)");
    // The column, the type in the job, values that fit and then ones that do not, and what the client shows.
    let mut cases = vec![
        ("SMALLINT NOT NULL", "BIGINT", "-32768 | 32767", "32768 | -", "-32768\n32767"),
        ("VARCHAR(3)", "STRING", r#"äöü | "\\N" | "'\n;""#, r#"abcd | "abc ""#, "äöü\n\\N\n'\n;"),
        ("DECIMAL(4,2)", "DECIMAL(9, 3)", "-99.994 | 0.005 | 0.001", "100 | 99.995", "-99.99\n0.01\n0.00"),
        ("DECIMAL(4,2)", "DECIMAL(9, 2)", "-99.99 | 99.99", "100 | -100", "-99.99\n99.99"),
        ("DECIMAL(30,0)", "DECIMAL(30, 0)", "-20000000000000000000", "", "-20000000000000000000"),
        ("SMALLINT", "INT", "-32768", "-32769", "-32768"),
        (
            "DOUBLE PRECISION",
            "DOUBLE",
            "0.1 | -2.5 | 1e300",
            "",
            database.pick("0.1\n-2.5\n1e+300", "0.1\n-2.5\n1e300"),
        ),
        ("BOOLEAN", "BOOLEAN", "true | false", "", database.pick("t\nf", "1\n0")),
        (stamp, "TIMESTAMP", "-0.0014", "-300000000000", "1969-12-31 23:59:59.999"),
        ("TIME(0)", "TIME", "01:02:03.6 | 23:59:59.9", "", "01:02:04\n23:59:59"),
        ("DATE", "DATE", "2024-02-29", "", "2024-02-29"),
        (
            "UUID",
            "STRING",
            "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11",
            "a0ee",
            "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
        ),
    ];
    if database.pick(true, false) {
        database.sql("CREATE TYPE mood AS ENUM ('a', 'b'); CREATE DOMAIN short AS VARCHAR(1)");
        cases.extend([
            ("TEXT", "STRING", r#""\\.""#, r#""a\u0000""#, "\\."),
            ("JSONB", "STRING", r#""[1]""#, r#"nonsense | "\"\\u0000\"""#, "[1]"),
            ("REAL", "FLOAT", "NaN | -inf | 1e-7", "", "NaN\n-Infinity\n1e-07"),
            ("TIMESTAMP", "TIMESTAMP", "-62135596801", "", "0001-12-31 23:59:59 BC"),
            ("mood", "STRING", "b", "c", "b"),
            ("short", "STRING", "b", "bb", "b"),
            ("VARCHAR(2)[]", "ARRAY<STRING>", r#"["\"\\",null]"#, r#"["abc"]"#, r#"{"\"\\",NULL}"#),
        ]);
    } else {
        cases.extend([
            ("TEXT CHARACTER SET utf8mb3", "STRING", "ä", "😀", "ä"),
            ("DOUBLE(5,2)", "DOUBLE", "0.251", "999.996", "0.25"),
            ("ENUM('a', 'b')", "STRING", "b", "c", "b"),
            ("TIMESTAMP NULL", "TIMESTAMP", "", "-1 | 2147483648", ""),
        ]);
    }
    for (index, (column, declared, fitting, refused, shown)) in cases.into_iter().enumerate() {
        let values: Vec<&str> =
            fitting.split(" | ").chain(refused.split(" | ")).filter(|of| !of.is_empty()).collect();
        let rows: Vec<String> =
            values.iter().enumerate().map(|(id, value)| format!("{id} {value}")).collect();
        let rows = read_rows(&schema(&format!("id INT, v {declared}")), &rows.join("\n"));
        let table = format!("t{index}");
        database.sql(&format!("CREATE TABLE {table} (id INT PRIMARY KEY, v {column})"));
        for more in [&[AT_ONCE][..], &[AT_ONCE, ("key", "id")]] {
            let bad = write(&database.settings(&table, more), rows.clone()).await.expect(column);
            assert_eq!(
                bad.len(),
                refused.split(" | ").filter(|of| !of.is_empty()).count(),
                "{column}: {bad:?}"
            );
            assert_eq!(
                database.sql(&format!("SELECT v FROM {table} ORDER BY id; DELETE FROM {table}")),
                shown
            );
        }
    }
}

async fn odd_names_and_bytes_arrive(database: Database) {
    let (table, name) = (r#""a""`; DROP""#, "x\"`'?$1");
    database.sql(&format!(r#"CREATE TABLE {table} ("x""`'?$1" {})"#, database.pick("BYTEA", "BLOB")));
    let bytes: ArrayRef = Arc::new(BinaryArray::from_iter_values([b"\0\t\xff"]));
    write(&database.settings(table, &[AT_ONCE]), RecordBatch::try_from_iter([(name, bytes)]).unwrap())
        .await
        .unwrap();
    let shown = database.pick(r#"encode("x""`'?$1", 'hex')"#, r#"LOWER(HEX("x""`'?$1"))"#);
    assert_eq!(database.sql(&format!("SELECT {shown} FROM {table}")), "0009ff");
}

async fn g12_rows_that_break_constraints_stop_the_job_or_are_set_aside(database: Database) {
    let factory = JdbcSink::default();
    database.sql("CREATE TABLE t (k BIGINT, n BIGINT PRIMARY KEY CHECK (n <> 4))");
    for rejects in ["false", "true"] {
        let settings = database.settings("t", &[("slots", "1"), ("rejects", rejects)]);
        let mut sink = sink_contract::SinkHarness::open(&factory, settings, 1).await;
        sink.write(0, vec![1, 2, 4, 5, 2, 6, 7]).await;
        sink.run(&[sink_contract::SinkStep::Checkpoint { completes: true }], |_| ()).await;
        if rejects == "false" {
            assert!(
                error_of(sink.try_publish().await, "database-constraint").message.contains("sink.rejects")
            );
            assert_eq!(database.sql("SELECT n FROM t"), "");
        } else {
            sink.end(false).await;
        }
    }
    assert_eq!(database.numbers("SELECT n FROM t ORDER BY n"), [1, 2, 5, 6, 7]);
    let rejected = database.sql("SELECT target, action, line FROM weir_rejects ORDER BY line");
    assert_eq!(rejected.replace('\t', "|"), "t|insert|2|2\nt|insert|4|4");
}

async fn g13_upserts_fold_changes_and_survive_each_other(database: Database) {
    database.sql(
        "CREATE TABLE t (a INT, b VARCHAR(9), v INT, kept INT, PRIMARY KEY (b, a));
         INSERT INTO t VALUES (1, 'x', 0, 7), (2, 'x', 0, 7); CREATE TABLE ids (id UUID PRIMARY KEY)",
    );
    let columns = schema("a INT, b STRING, v INT");
    let rows = read_rows(&columns, "1 x 0 | 1 x 1 | 2 x - | 3 x 1 | 3 x 2 | 4 x 1 | 4 x 1 | 5 - 1");
    for flush_rows in ["0", "1"] {
        let settings = database.settings("t", &[AT_ONCE, ("key", "a, b"), ("flush_rows", flush_rows)]);
        assert_eq!(write(&settings, with_changes(&rows, &[1, 2, 3, 0, 2, 0, 3, 0])).await.unwrap().len(), 1);
        assert_eq!(database.sql("SELECT a, v, COALESCE(kept, 0) FROM t ORDER BY a"), "1|1|7\n3|2|0");
    }

    // Other rows lie between the halves of an update when the buffer is full.
    database.sql("UPDATE t SET kept = 8");
    let settings = database.settings("t", &[AT_ONCE, ("key", "a, b"), ("flush_rows", "1")]);
    let apart = read_rows(&columns, "1 x 1 | 3 x 2 | 1 x 4 | 3 x 5");
    write(&settings, with_changes(&apart, &[1, 1, 2, 2])).await.unwrap();
    assert_eq!(database.sql("SELECT a, v, COALESCE(kept, 0) FROM t ORDER BY a"), "1|4|8\n3|5|8");

    // The halves are in different batches, and another subtask's batch comes between them.
    let (clock, input) = (FakeClock::default(), with_changes(&apart, &[1, 1, 2, 2]).schema());
    let context =
        SinkContext { input, clock: Arc::new(clock.clone()), ..sink_contract::context(&settings, 1) };
    let mut writer = JdbcSink::default().writer(context).await.unwrap();
    let mut send = async |rows: &str, kinds: &[i8]| {
        writer.write(Batch::new(with_changes(&read_rows(&columns, rows), kinds), 0)).await.unwrap();
        database.sql("SELECT a, v, COALESCE(kept, 0) FROM t ORDER BY a")
    };
    assert_eq!(send("1 x 4", &[1]).await, "1|4|8\n3|5|8");
    assert_eq!(send("3 x 5 | 3 x 6", &[1, 2]).await, "1|4|8\n3|5|8");
    assert_eq!(send("1 x 7", &[2]).await, "1|7|8\n3|6|8");
    // A second half that never comes holds the others up for a while only.
    assert_eq!(send("1 x 7 | 3 x 8", &[1, 2]).await, "1|7|8\n3|6|8");
    for _ in 0..3 {
        clock.advance(std::time::Duration::from_millis(250));
        assert_eq!(send("3 x 8", &[2]).await, "1|7|8\n3|6|8");
    }
    clock.advance(std::time::Duration::from_millis(250));
    assert_eq!(send("3 x 9", &[2]).await, "3|9|8");

    // MySQL fills a short value up, and the delete must find it all the same.
    database.sql(&format!("CREATE TABLE padded (id {} PRIMARY KEY)", database.pick("BYTEA", "BINARY(4)")));
    let short: ArrayRef = Arc::new(BinaryArray::from_iter_values([b"ab"]));
    let short = RecordBatch::try_from_iter([("id", short)]).unwrap();
    for (kind, count) in [(0, "1"), (3, "0")] {
        let settings = database.settings("padded", &[AT_ONCE, ("key", "id")]);
        write(&settings, with_changes(&short, &[kind])).await.unwrap();
        assert_eq!(database.sql("SELECT COUNT(*) FROM padded"), count);
    }

    // All columns are the key, and two keys of the job are one for the table.
    let id = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let ids = read_rows(&schema("id STRING"), &format!("{id} | {}", id.to_uppercase()));
    for _ in 0..2 {
        write(&database.settings("ids", &[AT_ONCE, ("key", "id")]), ids.clone()).await.unwrap();
    }
    assert_eq!(database.sql("SELECT id FROM ids"), id);

    // The first try is the victim of a deadlock. A sequence is not rolled back.
    database.sql(database.pick(
        "CREATE SEQUENCE tries; CREATE FUNCTION once() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF nextval('tries') = 1 THEN RAISE deadlock_detected; END IF; RETURN NEW; END $$;
         CREATE TRIGGER once BEFORE INSERT ON ids FOR EACH ROW EXECUTE FUNCTION once()",
        "CREATE SEQUENCE tries;\nDELIMITER //\nCREATE TRIGGER once BEFORE INSERT ON ids FOR EACH ROW
             IF NEXTVAL(tries) = 1 THEN SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; END IF //",
    ));
    write(&database.settings("ids", &[AT_ONCE, ("key", "id")]), ids.slice(0, 1)).await.unwrap();
    assert_eq!(database.sql(database.pick("SELECT nextval('tries')", "SELECT NEXTVAL(tries)")), "3");

    // Each deletes first what the other updates later, which may deadlock.
    let many: Vec<String> = (0..2400).map(|a| format!("{a} y 1")).collect();
    let many = read_rows(&columns, &many.join("\n"));
    let settings = database.settings("t", &[AT_ONCE, ("key", "a, b"), ("retries", "10")]);
    write(&settings, many.clone()).await.unwrap();
    let changes =
        |odd| with_changes(&many, &(0..2400).map(|a| if a % 2 == odd { 3 } else { 2 }).collect::<Vec<_>>());
    tokio::try_join!(write(&settings, changes(0)), write(&settings, changes(1))).unwrap();
    let left = database.numbers("SELECT COUNT(*) FROM t WHERE b = 'y'")[0];
    assert!(left >= 1200, "{left}");
}

async fn g13_what_is_missing_is_refused_with_the_statement_that_adds_it(database: Database) {
    database.sql(database.pick(
        "CREATE USER job PASSWORD 'test-secret'",
        "CREATE USER job@'127.0.0.1' IDENTIFIED BY 'test-secret';
         GRANT CREATE VIEW ON weir.* TO job@'127.0.0.1'",
    ));
    let input = schema("id STRING, at TIMESTAMP, amount DECIMAL(9, 2), Note STRING");
    let cure = async |user: &str, expected: &str| {
        let settings = database.settings("t", &[("key", "id"), ("user", user)]);
        let message =
            error_of(JdbcSink::default().configured(&settings).preflight(&input).await, "database-refused")
                .message;
        let statement = message.rsplit_once("run ").expect(&message).1;
        assert!(statement.contains(expected), "{message}");
        database.sql(statement.split(", and grant").next().unwrap());
    };
    let owner = database.pick("postgres", "weir");
    cure(owner, "CREATE TABLE").await;
    database.sql("ALTER TABLE t DROP amount");
    cure(owner, "DECIMAL(9,2)").await;
    database.sql(database.pick("ALTER TABLE t DROP CONSTRAINT t_pkey", "ALTER TABLE t DROP PRIMARY KEY"));
    cure(owner, "ADD UNIQUE").await;
    database.sql(database.pick("ALTER TABLE t SET UNLOGGED", "ALTER TABLE t ENGINE = Aria"));
    cure(owner, database.pick("SET LOGGED", "InnoDB")).await;
    let job = database.pick("job", "job@'127.0.0.1'");
    database.sql(&format!("GRANT SELECT ON t TO {job}{}", database.pick("; ALTER TABLE t ADD n SERIAL", "")));
    cure("job", "GRANT INSERT, UPDATE ON").await;
    cure("job", "weir_commits").await;
    database.sql(&format!("GRANT SELECT, INSERT, UPDATE ON weir_commits TO {job}"));
    let settings = database.settings("t", &[("key", "id"), ("user", "job")]);
    assert_eq!(JdbcSink::default().configured(&settings).preflight(&input).await.unwrap(), [""; 0]);
    let settings = database.settings("t", &[AT_ONCE, ("key", "id"), ("user", "job")]);
    write(&settings, read_rows(&input, "a 1 2 b")).await.unwrap();

    let refusals = [
        ("", "id INT, at STRING", "the job has STRING"),
        ("DELETE FROM t; ALTER TABLE t ADD needed INT NOT NULL", "id STRING", "give it a default"),
    ];
    for (change, input, reason) in refusals {
        database.sql(&format!("SELECT 1; {change}"));
        let error = error_of(
            JdbcSink::default().configured(&settings).preflight(&schema(input)).await,
            "database-refused",
        );
        assert!(error.message.contains(reason), "{error}");
    }
}

async fn advised_table_keeps_keys_apart(database: Database) {
    let input = schema("k STRING, at TIMESTAMP");
    let risks = async |more: &[(&str, &str)]| {
        let settings = database.settings("t", &[&[AT_ONCE, ("key", "k")], more].concat());
        JdbcSink::default().configured(&settings).preflight(&input).await
    };
    let refusal = error_of(risks(&[]).await, "database-refused").message;
    database.sql(refusal.split_once(": run ").unwrap().1);
    database.sql("INSERT INTO t (k) VALUES ('tea'), ('tea '), ('Tea')");

    let zone = ("time_zone", "Europe/Berlin");
    assert_eq!(risks(&[zone]).await.unwrap().concat(), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn mysql_numbers_a_null_and_gets_its_nearest_time_for_a_placeholder() {
    let database = Database::MariaDb(weir_testkit::MariaDbServer::start());
    database.sql("CREATE TABLE t (id BIGINT AUTO_INCREMENT PRIMARY KEY, changed TIMESTAMP NULL)");
    let rows = read_rows(&schema("id BIGINT, changed TIMESTAMP"), "- 0\n- -62135596800");
    assert_eq!(write(&database.settings("t", &[AT_ONCE]), rows).await.unwrap().concat(), "");
    assert_eq!(database.sql("SELECT id, UNIX_TIMESTAMP(changed) FROM t ORDER BY id"), "1|1\n2|1");
}
