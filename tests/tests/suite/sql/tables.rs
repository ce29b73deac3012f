//! The tables of SQL with the systems behind them: files, Kafka, Redis and a webhook.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;

use weir_testkit::{KafkaBroker, RedisServer, SchemaRegistry};
use weir_tests::{DROP_BAD_RECORDS, command, defining, fail, files_below, run, succeed};

/// Replays files as streams, so that their rows can be late.
const REPLAY: (&str, &str) = ("pipeline.auto-watermark-interval", "0");

fn sql(script: &str, definitions: &[(&str, &str)]) -> Command {
    defining(command(&["sql", "-e", script]), definitions)
}

/// The rows of all tables that a script shows, without their headings, sorted.
fn rows(script: Command) -> Vec<String> {
    let shown = succeed(script);
    // The first border of a table is above its heading.
    let mut borders = 0;
    let bodies = shown.lines().filter(|line| {
        borders =
            if line.starts_with('+') { borders + 1 } else { borders * usize::from(line.starts_with('|')) };
        borders == 2 && line.starts_with('|')
    });
    let words =
        |line: &str| line.split_whitespace().filter(|word| *word != "|").collect::<Vec<_>>().join(" ");
    let mut rows: Vec<String> = bodies.map(words).collect();
    rows.sort();
    rows
}

#[test]
fn partitions_are_directories_and_bytes_are_base64() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().display().to_string();
    let script = "
        CREATE TABLE t (`day` DATE, n INT NOT NULL, b BYTES, shop STRING) PARTITIONED BY (`day`, shop)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        INSERT INTO t PARTITION (`day` = '2025-03-24')
        VALUES (1, x'ff00', 'a/b'), (2, NULL, NULL), (NULL, NULL, 'a/b');
        CREATE TABLE whole (n INT, b STRING)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        SELECT * FROM t; SELECT shop FROM t WHERE shop <> ''; SELECT * FROM whole WHERE n = 1;";
    let expected = ["1 /wA=", "2025-03-24 1 x'ff00' a/b", "2025-03-24 2 x'' <NULL>", "a/b"];
    assert_eq!(rows(sql(script, &[("path", &path), DROP_BAD_RECORDS])), expected);
    assert_eq!(files_below(&directory.path().join("day=2025-03-24/shop=a%2Fb")).len(), 1);
}

#[test]
fn geofence_gives_the_same_events_for_values_and_a_table_and_windows_follow() {
    let directory = tempfile::tempdir().expect("a directory");
    // Eastwards along a road, with a stray position, one without a fix, a detour, and a customer.
    let report = |minute: u32| {
        let lat = if minute == 5 || (20..30).contains(&minute) { 48.01 } else { 48.0005 };
        let position = if minute == 10 { "0,0".to_owned() } else { format!("{lat},11.{minute:02}") };
        format!("a,2027-01-01 06:{minute:02}:00,{position}\n")
    };
    std::fs::write(directory.path().join("reports"), (0..60).map(report).collect::<String>())
        .expect("is written");
    // Positions and fences have no zone, so that of the session must not shift one against the other.
    let script = "
        SET 'table.local-time-zone' = 'Europe/Berlin';
        CREATE TABLE reports (truck STRING, t TIMESTAMP(3), y DOUBLE, x DOUBLE, WATERMARK FOR t AS t)
        WITH ('connector' = 'filesystem', 'path' = '${path}/reports', 'format' = 'csv');
        CREATE VIEW listed (id, geometry, radius_m, valid_from) AS VALUES
          ('road', 'LINESTRING (11 48, 11.3 48, 11.6 48)', 200, TIMESTAMP '2027-01-01 06:02:00'),
          ('customer', 'POINT (11.5 48)', 150, NULL);
        CREATE TABLE ${stored}
        WITH ('connector' = 'filesystem', 'path' = '${path}/${stored}', 'format' = 'json')
        AS SELECT * FROM listed;
        CREATE VIEW visits AS SELECT * FROM GEOFENCE(TABLE reports PARTITION BY truck, DESCRIPTOR(t),
          DESCRIPTOR(y, x), TABLE ${fences}, LEAVE_AFTER => INTERVAL '2' MINUTE);
        SELECT MINUTE(event_time), event, fence, MINUTE(entered_at) FROM visits;
        SELECT 'from', MINUTE(window_start), COUNT(*)
        FROM TUMBLE(TABLE visits, DESCRIPTOR(event_time), INTERVAL '30' MINUTE)
        GROUP BY window_start, window_end;";
    let path = directory.path().display().to_string();
    let events = [
        "2 enter road 2",
        "22 leave road 2",
        "30 enter road 30",
        "50 enter customer 50",
        "53 leave customer 50",
    ];
    for (stored, fences) in [("unread", "listed"), ("stored", "stored")] {
        let definitions = [("path", path.as_str()), ("stored", stored), ("fences", fences), DROP_BAD_RECORDS];
        let found = rows(sql(script, &definitions));
        assert_eq!(found, [&events[..], &["from 0 2", "from 30 3"]].concat(), "{fences}");
    }
}

#[test]
fn rows_and_changes_say_which_file_they_are_from() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().display().to_string();
    for (name, n) in [("a.json", 1), ("b.json", 22)] {
        let path = directory.path().join(name);
        std::fs::write(&path, format!(r#"{{"n":{n},"after":{{"n":{n}}},"op":"c"}}"#))
            .expect("write the input");
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(n);
        std::fs::File::open(path).and_then(|file| file.set_modified(time)).expect("set its time");
    }
    let script = "
        CREATE TABLE t (`file.name` STRING NOT NULL METADATA, n INT PRIMARY KEY NOT ENFORCED,
          p STRING METADATA FROM 'file.path',
          z INT METADATA FROM 'file.size' VIRTUAL, m TIMESTAMP_LTZ(3) METADATA FROM 'file.modification-time')
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = '${format}');
        SELECT n, `file.name`, REPLACE(p, '${path}', ''), z, EXTRACT(EPOCH FROM m) FROM t;";
    for format in ["json", "debezium-json"] {
        let found = rows(sql(script, &[("path", &path), ("format", format)]));
        assert_eq!(found, ["1 a.json /a.json 32 1", "22 b.json /b.json 34 22"], "{format}");
    }
}

#[test]
fn changes_are_read_from_files_of_avro() {
    const ENVELOPE: &str = r#"{"type":"record","name":"Envelope","fields":[
        {"name":"before","type":["null",{"type":"record","name":"Value","fields":[
            {"name":"n","type":"long"},{"name":"s","type":["null","string"]}]}]},
        {"name":"after","type":["null","Value"]},{"name":"op","type":"string"}]}"#;
    // Rows 1 and 2 are created, then the first is updated and the second deleted.
    let events = b"\0\x02\x02\x02\x02a\x02c\0\x02\x04\x02\x02a\x02c\0\x02\x02\x02\x02b\x02u\x02\x04\0\0\x02d";
    let sized = |bytes: &[u8]| [&[(2 * bytes.len()) as u8 | 0x80, (bytes.len() >> 6) as u8], bytes].concat();
    let head = [b"Obj\x01\x02", &*sized(b"avro.schema"), &sized(ENVELOPE.as_bytes()), &[0]].concat();
    let directory = tempfile::tempdir().expect("a directory");
    let file = [&*head, &[7; 16], &[2 * 4], &sized(events), &[7; 16]].concat();
    std::fs::write(directory.path().join("a.avro"), file).expect("write the input");
    let script = "
        CREATE TABLE t (n BIGINT PRIMARY KEY NOT ENFORCED, s STRING)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'debezium-avro');
        SELECT s, COUNT(*) FROM t GROUP BY s;";
    assert_eq!(rows(sql(script, &[("path", &directory.path().display().to_string())])), ["b 1"]);
}

#[test]
fn values_are_drawn_for_each_row_and_late_rows_see_their_watermark() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("in.csv").display().to_string();
    std::fs::write(&path, "# seconds\n'10';1|1\n70;2\n20;3|1\n").expect("write the input");
    let script = "
        CREATE TABLE t (s INT, a ARRAY<INT>, id AS UUID(), t AS TO_TIMESTAMP_LTZ(s, 0),
          WATERMARK FOR t AS t - INTERVAL '5' SECOND)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv', 'csv.field-delimiter' = ';',
          'csv.quote-character' = '''', 'csv.allow-comments' = 'true', 'csv.array-element-delimiter' = '|');
        SELECT s, EXTRACT(EPOCH FROM CURRENT_WATERMARK(t)) FROM t WHERE t <= CURRENT_WATERMARK(t);
        SELECT 'ids', COUNT(DISTINCT id), MIN(CHAR_LENGTH(id)) FROM t WHERE RAND() <> RAND();
        SELECT 'item', e FROM (SELECT COLLECT(n) AS c FROM t, UNNEST(a) AS u (n)), UNNEST(c) AS u (e);";
    let expected = ["20 65", "ids 3 36", "item 1", "item 1", "item 1", "item 2", "item 3"];
    assert_eq!(rows(sql(script, &[("path", &path), ("parallelism.default", "2"), REPLAY])), expected);
}

/// Which rows are late where two tables meet depends on timing. But each is either in the result or among the
/// late rows of its own table.
#[test]
fn rows_that_a_query_misses_are_the_late_rows_of_their_tables() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("in.csv").display().to_string();
    let line = |n: u32| format!("{n},{n},{}\n", if n.is_multiple_of(1000) { 0 } else { n });
    std::fs::write(&path, (1..=20_000).map(line).collect::<String>()).expect("write the input");
    let script = "
        CREATE TABLE a (n INT, own INT, s INT, t AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR t AS t)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        CREATE TABLE b (m INT, own STRING, s INT, t AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR t AS t)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        CREATE TEMPORARY VIEW split AS SELECT e, t FROM a, UNNEST(ARRAY[n]) AS u (e);
        CREATE TEMPORARY VIEW two AS SELECT * FROM split UNION ALL SELECT -m, t FROM b WHERE m < 9500;
        CREATE TEMPORARY VIEW v AS SELECT -m AS n, t FROM b WHERE m >= 9500 UNION ALL SELECT * FROM two;
        SELECT COUNT(*), COUNT(DISTINCT n), SUM(n), MAX(late) FROM (
          SELECT own AS n, 1 AS late FROM a$late UNION ALL SELECT -CAST(own AS INT), 1 FROM b$late
          UNION ALL SELECT n, 0 FROM (QUERY));";
    for query in [
        "SELECT n FROM TUMBLE(TABLE v, DESCRIPTOR(t), INTERVAL '1' MINUTE) \
         GROUP BY n, window_start, window_end",
        "SELECT MAX(n) OVER (PARTITION BY n ORDER BY t) AS n FROM v",
        "SELECT n FROM v QUALIFY ROW_NUMBER() OVER (PARTITION BY n ORDER BY t) = 1",
    ] {
        let script = sql(&script.replace("QUERY", query), &[("path", &path), REPLAY]);
        assert_eq!(rows(script), ["40000 40000 0 1"], "{query}");
    }
}

/// The result of a query over the replay of one file with the columns `k`, `n` and `s`, a time in seconds.
fn over_file(format: &str, content: &str, query: &str) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("in.txt").display().to_string();
    std::fs::write(&path, content).expect("write the input");
    let table = "
        CREATE TABLE a (k INT, n INT, s INT, t AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR t AS t)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = '${format}',
          'scan.watermark.emit.strategy' = 'on-event');";
    rows(sql(&format!("{table}{query}"), &[("path", &path), ("format", format)]))
}

const IN_MINUTES: &str = "SELECT n FROM TUMBLE(TABLE v, DESCRIPTOR(t), INTERVAL '1' MINUTE) \
                          GROUP BY n, window_start, window_end";

#[test]
fn late_rows_are_found_behind_operators_that_let_them_pass() {
    let line = |n: u32| format!("{n},{n},{}\n", if n.is_multiple_of(1000) { 0 } else { n });
    let content: String = (1..=20_000).map(line).collect();
    let kept = |order| format!("QUALIFY ROW_NUMBER() OVER (PARTITION BY n ORDER BY {order}) = 1");
    for (ttl, view, query) in [
        ("0 s", "QUALIFY COUNT(*) OVER (PARTITION BY n ORDER BY p) = 1".to_owned(), IN_MINUTES),
        ("0 s", kept("p"), IN_MINUTES),
        ("0 s", kept("t DESC"), IN_MINUTES),
        ("3 h", kept("p"), IN_MINUTES),
        ("1 h", kept("t DESC"), "SELECT n FROM v"),
    ] {
        let script = format!(
            "SET 'table.exec.state.ttl' = '{ttl}';
             CREATE TEMPORARY VIEW v AS SELECT n, t FROM (SELECT *, PROCTIME() AS p FROM a) {view};
             SELECT -k FROM a$late UNION ALL {query};"
        );
        let found = over_file("csv", &content, &script);
        let mut found: Vec<i32> = found.iter().map(|n| n.parse().expect("a number")).collect();
        found.sort_by_key(|n| n.abs());
        assert!(found.iter().map(|n| n.abs()).eq(1..=20_000), "{} rows of {script}", found.len());
        assert!(found.iter().any(|n| *n < 0), "no row is late in {script}");
    }
}

#[test]
fn join_in_a_replay_keeps_the_groups_that_are_busy() {
    let content: String = (0..30_000).map(|n| format!("{},{n},{n}\n", n % 3)).collect();
    let (distinct, grouped) = ("DISTINCT k, 0 FROM a", "k, MIN(n) FROM a GROUP BY k");
    for (groups, batch_rows) in [(grouped, 64), (grouped, 4096), (distinct, 64)] {
        let script = format!(
            "SET 'table.exec.state.ttl' = '10 min'; SET 'execution.batch.target-rows' = '{batch_rows}';
             SELECT GREATEST(n, m) FROM a JOIN (SELECT {groups}) g (k, m) ON a.k = g.k
             WHERE MOD(n, 100) = 0;"
        );
        let mut expected: Vec<String> = (0..300).map(|n| (n * 100).to_string()).collect();
        expected.sort();
        assert_eq!(over_file("csv", &content, &script), expected, "{script}");
    }
}

#[test]
fn busy_distinct_row_keeps_its_result_when_its_quiet_partner_expires() {
    let content: String = (0..30_000).map(|n| format!("{},{n},{n}\n", n % 2)).collect();
    let from = "FROM (SELECT DISTINCT k FROM a) d";
    for (query, expected) in [
        (format!("n {from} LEFT JOIN (SELECT * FROM a WHERE n < 2) q ON d.k = q.k"), &["0", "1"][..]),
        (format!("k {from} WHERE k IN (SELECT k FROM a WHERE n = 1)"), &["1"]),
    ] {
        let script = format!(
            "SET 'table.exec.state.ttl' = '1 h'; SET 'execution.batch.target-rows' = '64'; SELECT {query};"
        );
        assert_eq!(over_file("csv", &content, &script), expected, "{script}");
    }
}

#[test]
fn group_that_comes_again_replaces_its_result_in_a_join_that_still_has_it() {
    let line = |n: u32| format!("{},{n},{n}\n", u32::from(n.is_multiple_of(20_000)));
    let content: String = (0..30_000).map(line).collect();
    let script = "
        SET 'table.exec.state.ttl' = '1 d'; SET 'execution.batch.target-rows' = '64';
        SELECT n, m FROM a
        JOIN (SELECT /*+ STATE_TTL('a' = '10 min') */ k, MIN(n) AS m FROM a GROUP BY k) g ON a.k = g.k
        WHERE a.k = 1;";
    assert_eq!(over_file("csv", &content, script), ["0 20000", "20000 20000"]);
}

#[test]
fn pi_needs_no_parentheses_in_patterns_and_computed_columns() {
    let script = "
        CREATE TABLE b (m AS CAST(n * PI AS INT)) LIKE a;
        SELECT * FROM b MATCH_RECOGNIZE (ORDER BY t MEASURES X.m AS m PATTERN (X) DEFINE X AS X.n > PI);";
    assert_eq!(over_file("csv", "1,3,1\n1,100,2\n", script), ["314"]);
}

#[test]
fn except_with_a_time_to_live_deletes_no_row_that_it_has_not_given() {
    let script = "
        SET 'table.exec.state.ttl' = '1 h';
        CREATE TABLE t (n INT PRIMARY KEY NOT ENFORCED) WITH ('connector' = 'print');
        INSERT INTO t SELECT 1 EXCEPT SELECT 2;";
    assert_eq!(succeed(sql(script, &[])), "+I[1]\n");
}

#[test]
fn late_changes_have_their_signs() {
    let row = |k: u32, n: u32| format!(r#"{{"k":{k},"n":{n},"s":{k}}}"#);
    let added: String = (1..=20_000).map(|k| format!("{{\"op\":\"c\",\"after\":{}}}\n", row(k, 1))).collect();
    let content = format!("{added}{{\"op\":\"u\",\"before\":{},\"after\":{}}}\n", row(7, 1), row(7, 2));
    let query = format!(
        "CREATE TABLE v (PRIMARY KEY (k) NOT ENFORCED) LIKE a;
         SELECT k, n, `$sign` FROM v$late UNION ALL SELECT DISTINCT 0, n, 0 FROM ({IN_MINUTES});"
    );
    assert_eq!(over_file("debezium-json", &content, &query), ["0 1 0", "7 1 -1", "7 2 1"]);
}

#[test]
fn row_behind_the_watermark_is_in_an_open_session_or_late() {
    let query = "
        SELECT n, EXTRACT(EPOCH FROM window_end)
        FROM SESSION(TABLE a PARTITION BY k, DESCRIPTOR(t), INTERVAL '10' SECOND)
        UNION ALL SELECT n, -s FROM a$late;";
    let found = over_file("csv", "1,1,0\n1,2,9\n1,3,18\n1,4,1\n2,5,2\n1,6,40\n", query);
    assert_eq!(found, ["1 28", "2 28", "3 28", "4 28", "5 -2", "6 50"]);
}

#[test]
fn reading_late_rows_does_not_break_ties_otherwise() {
    let first = "
        CREATE TEMPORARY VIEW v AS SELECT n + 0 AS n, s, t FROM a;
        SELECT n FROM TUMBLE(TABLE v, DESCRIPTOR(t), INTERVAL '1' MINUTE)
        QUALIFY ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY s) = 1";
    for late in ["", "UNION ALL SELECT k FROM a$late"] {
        assert_eq!(over_file("csv", "1,2,0\n2,1,0\n", &format!("{first} {late};")), ["1"]);
    }
}

#[test]
fn null_for_a_column_that_is_not_null_is_a_bad_record() {
    let script = "
        CREATE TABLE t (n INT NOT NULL) WITH ('connector' = 'print');
        INSERT INTO t VALUES (1), (NULL);";
    let said = fail(sql(script, &[]));
    assert!(said.contains("met a bad record"), "{said}");
    for (enforcer, bad) in [("ERROR", " 1 bad"), ("DROP", " 0 bad")] {
        let output = run(sql(script, &[("table.exec.sink.not-null-enforcer", enforcer), DROP_BAD_RECORDS]));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.stdout == b"+I[1]\n" && said.contains(bad), "{output:?}");
    }
}

#[test]
fn lengths_of_columns_are_enforced_on_request() {
    let script = "
        CREATE TABLE t (v VARCHAR(2), c CHAR(2), w VARBINARY(2), b BINARY(2)) WITH ('connector' = 'print');
        INSERT INTO t VALUES ('é', 'üb', x'01', x'0102'), (NULL, NULL, NULL, NULL),
          ('äöü', NULL, NULL, NULL), (NULL, 'c', NULL, NULL), (NULL, NULL, x'010203', NULL),
          (NULL, NULL, NULL, x'01');";
    let printed = |enforcer: &str| {
        let output =
            run(sql(script, &[("table.exec.sink.type-length-enforcer", enforcer), DROP_BAD_RECORDS]));
        String::from_utf8_lossy(&output.stdout).replace("null", "").replace(", ", ",").replace('\n', "")
    };
    let fitting = "+I[é,üb,01,0102]+I[,,,]";
    assert_eq!(printed("IGNORE"), format!("{fitting}+I[äöü,,,]+I[,c,,]+I[,,010203,]+I[,,,01]"));
    assert_eq!(printed("TRIM_PAD"), format!("{fitting}+I[äö,,,]+I[,c ,,]+I[,,0102,]+I[,,,0100]"));
    assert_eq!(printed("ERROR"), fitting);
}

#[test]
fn json_can_leave_out_the_null_fields_of_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("out.json");
    let script = format!(
        "CREATE TABLE t (n INT, r ROW<a INT, b INT>, l ARRAY<ROW<a INT, b INT>>,
           m MAP<STRING, ROW<a INT, b INT>>)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json',
           'json.encode.ignore-null-fields' = 'true');
         INSERT INTO t SELECT NULL, r, ARRAY[r], MAP['k', r] FROM (
           SELECT CASE WHEN n = 1 THEN ROW(CAST(NULL AS INT), n) END AS r FROM (VALUES (1), (2)) AS v (n));",
        path.display()
    );
    let output = run(sql(&script, &[]));
    assert!(output.status.success(), "{output:?}");
    let lines = [r#"{"r":{"b":1},"l":[{"b":1}],"m":{"k":{"b":1}}}"#, r#"{"l":[null],"m":{"k":null}}"#];
    assert_eq!(Vec::from_iter(std::fs::read_to_string(path).expect("reads").lines()), lines);
}

#[test]
fn lookup_as_of_the_tables_own_time_prints_as_flink_does() {
    let script = "
        CREATE TABLE trucks (id INT, kind STRING, asked AS PROCTIME()) // it's looked up
        WITH ('connector' = 'faker', 'fields.kind.expression' = 'van');
        CREATE TABLE shown WITH ('connector' = 'print', 'nested' = 'flink', 'standard-error' = 'true') AS
        SELECT MAP[n, kind] AS m, ROW(n, asked IS NULL) AS r
        FROM (VALUES (7)) AS v (n) JOIN trucks FOR SYSTEM_TIME AS OF asked ON n = id;
        QUIT; SELECT nothing;";
    let printed = String::from_utf8(sql(script, &[]).output().expect("it starts").stderr).expect("text");
    assert!(printed.contains("+I[{7=van}, +I[7, false]]\n"), "{printed}");
}

#[test]
fn settings_count_when_a_query_runs_and_a_misspelled_one_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("in.csv").display().to_string();
    std::fs::write(&path, "0\n7200\n1\n").expect("write the input");
    let script = "
        CREATE TABLE t (s BIGINT, t AS TO_TIMESTAMP(FROM_UNIXTIME(s)), WATERMARK FOR t AS t)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        SET 'table.local-time-zone' = 'Asia/Tokyo';
        SELECT HOUR(window_start), COUNT(*) FROM TUMBLE(TABLE t, DESCRIPTOR(t), INTERVAL '1' HOUR)
        GROUP BY window_start, window_end;";
    let with = |key, value| sql(script, &[("path", &path), (key, value)]);
    assert_eq!(rows(with(REPLAY.0, REPLAY.1)), ["11 1", "9 1"], "the last row is late");
    assert_eq!(rows(with("execution.batch.target-rows", "1")), ["11 1", "9 2"], "a file has no late rows");
    assert_eq!(rows(with("execution.runtime-mode", "BATCH")), ["11 1", "9 2"]);
    assert!(fail(with("execution.runtime-mod", "batch")).contains("did you mean 'execution.runtime-mode'"));
}

#[tokio::test]
async fn topics_are_read_from_the_offsets_of_a_group_and_hold_upserts() {
    let broker = KafkaBroker::start();
    for topic in ["in", "copy", "totals"] {
        broker.create_topic(topic, 1).await;
    }
    let values = [r#"{"k":"a","n":100}"#, r#"{"k":"a","n":1}"#, r#"{"k":"b","n":2}"#, r#"{"k":"a","n":3}"#];
    broker.produce("in", &values.map(|value| (0, "key", Some(value))));
    broker.set_group_offset("g", "in", (1, ""));
    let kafka = format!(
        "'properties.bootstrap.servers' = '{}', 'value.format' = 'json',
         'scan.bounded.mode' = 'latest-offset'",
        broker.address()
    );
    let tables = format!(
        "SET 'table.local-time-zone' = 'Asia/Tokyo';
         CREATE TABLE source (k STRING, n INT) WITH ('connector' = 'kafka', 'topic' = 'in', {kafka},
           'properties.group.id' = 'g', 'properties.max.poll.records' = '10');
         CREATE TABLE copy (k STRING, t TIMESTAMP(0) METADATA FROM 'timestamp',
           headers MAP<STRING, BYTES> METADATA)
         WITH ('connector' = 'kafka', 'topic' = 'copy', {kafka});
         CREATE TABLE totals (k STRING PRIMARY KEY NOT ENFORCED, n INT)
         WITH ('connector' = 'upsert-kafka', 'topic' = 'totals', {kafka}, 'key.format' = 'json');"
    );
    let script = "
        EXECUTE STATEMENT SET BEGIN
          INSERT INTO copy SELECT k, TIMESTAMP '2025-03-24 09:00:00', MAP['h', x'41'] FROM source WHERE n = 2;
          INSERT INTO totals SELECT k, SUM(n) FROM source GROUP BY k;
        END;
        SELECT k, t, headers['h'] FROM copy; SELECT * FROM totals;";
    assert_eq!(rows(sql(&(tables.clone() + script), &[])), ["a 4", "b 2", "b 2025-03-24 09:00:00 x'41'"]);
    assert!(broker.end_of("copy", 0) > 1, "the end of a transaction follows the record");
    let script = "SELECT * FROM source
        /*+ OPTIONS('properties.group.id' = 'new', 'properties.auto.offset.reset' = 'none') */";
    assert!(fail(sql(&(tables + script), &[])).contains("the group 'new' has no offset"));
}

#[tokio::test]
async fn topic_gets_every_change_of_rows_that_come_together() {
    let broker = KafkaBroker::start();
    for topic in ["users", "joined", "copied", "counted"] {
        broker.create_topic(topic, 1).await;
    }
    let versions = [Some(r#"{"n":1}"#), Some(r#"{"n":2}"#), None, Some(r#"{"n":3}"#)];
    broker.produce("users", &versions.map(|value| (0, "ada", value)));
    let table = |topic: &str| {
        format!(
            "CREATE TABLE {topic} (k STRING PRIMARY KEY NOT ENFORCED, n BIGINT)
             WITH ('connector' = 'upsert-kafka', 'topic' = '{topic}',
               'properties.bootstrap.servers' = '{}', 'scan.bounded.mode' = 'latest-offset',
               'key.format' = 'raw', 'value.format' = 'json', 'value.fields-include' = 'EXCEPT_KEY');",
            broker.address()
        )
    };
    let script = ["users", "joined", "copied", "counted"].map(table).concat()
        + "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen',
             'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '3');
           INSERT INTO copied SELECT * FROM users;
           INSERT INTO joined SELECT 'ada', a.n FROM numbers a LEFT JOIN numbers b ON a.n = b.n + 10;
           SET 'table.exec.mini-batch.enabled' = 'false';
           INSERT INTO counted SELECT 'ada', COUNT(*) FROM numbers;";
    succeed(sql(&script, &[]));
    let values = |topic: &str| {
        let records = broker.committed(topic, 1);
        Vec::from_iter(records[&0].iter().map(|(_, value)| value.as_str())).join(" ")
    };
    assert_eq!(values("copied"), r#"{"n":1} {"n":2} - {"n":3}"#);
    assert_eq!(["joined", "counted"].map(values), [r#"{"n":1} {"n":2} {"n":3}"#; 2]);
}

#[test]
fn times_are_read_in_the_precision_of_their_columns_also_by_a_lookup() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("pings").display().to_string();
    std::fs::write(&path, "a,2026-03-02 08:00:05.123456\na,2026-03-02 08:00:05.123999\n")
        .expect("is written");
    let script = "
        CREATE TABLE pings (k STRING, ts TIMESTAMP(3), p AS PROCTIME())
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        CREATE TABLE known (k STRING, ts TIMESTAMP(3))
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        SELECT b.ts, COUNT(*) FROM pings a JOIN known FOR SYSTEM_TIME AS OF a.p b ON a.k = b.k AND a.ts >= b.ts
        GROUP BY a.ts, b.ts;";
    assert_eq!(rows(sql(script, &[("path", &path)])), ["2026-03-02 08:00:05.123 4"]);
}

/// The key of the second table is not that of its query: several groups may have one count.
#[tokio::test]
#[ignore = "make test-long"]
async fn changes_that_are_written_as_events_of_debezium_are_read_as_the_same_table() {
    let broker = KafkaBroker::start();
    let mut script = "SET 'parallelism.default' = '3';
        CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '2000',
          'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '2800');
        CREATE VIEW counts AS SELECT CAST(SQRT(MOD(n, 16)) AS BIGINT) AS k, COUNT(*) AS c FROM numbers
          GROUP BY CAST(SQRT(MOD(n, 16)) AS BIGINT);"
        .to_owned();
    for key in ["k", "c"] {
        broker.create_topic(key, 3).await;
        script += &format!(
            "CREATE TABLE by_{key} (k BIGINT, c BIGINT, PRIMARY KEY ({key}) NOT ENFORCED)
             WITH ('connector' = 'kafka', 'topic' = '{key}', 'properties.bootstrap.servers' = '{}',
               'format' = 'debezium-json', 'scan.bounded.mode' = 'latest-offset');
             INSERT INTO by_{key} SELECT * FROM counts; SELECT * FROM by_{key};",
            broker.address()
        );
    }
    let expected = ["0 175", "1 525", "2 875", "3 1225"].map(|row| [row, row]).concat();
    assert_eq!(rows(sql(&script, &[])), expected);
    for (options, cure) in [
        ("'key.format' = 'json', 'key.fields' = 'c'", "take columns of the PRIMARY KEY"),
        ("'debezium-json.schema-include' = 'true'", "leave the option out"),
        ("'weir.upsert' = 'true'", "take 'json'"),
        ("'weir.partition' = 'c'", "must stay in the partition"),
    ] {
        let insert = format!("INSERT INTO by_k /*+ OPTIONS({options}) */ SELECT * FROM counts;");
        let error = fail(sql(&(script.clone() + &insert), &[]));
        assert!(error.contains(cure), "{error}");
    }
}

#[test]
fn redis_is_written_and_looked_up() {
    let server = RedisServer::start();
    let script = "
        CREATE TABLE totals (k STRING PRIMARY KEY NOT ENFORCED, n INT, note STRING)
        WITH ('connector' = 'redis', 'url' = '${url}');
        INSERT INTO totals (k, n) SELECT k, SUM(n) FROM (VALUES ('a', 1), ('a', 2)) AS v (k, n) GROUP BY k;
        SELECT v.k, n, note FROM (SELECT k, PROCTIME() AS p FROM (VALUES ('a'), ('b')) AS v (k)) AS v
        LEFT JOIN totals FOR SYSTEM_TIME AS OF v.p ON v.k = totals.k;";
    assert_eq!(rows(sql(script, &[("url", &server.url())])), ["a 3 <NULL>", "b <NULL> <NULL>"]);
    assert_eq!(server.command(&["HGET", "totals:a", "n"]), ["3"]);
}

#[test]
fn redis_has_the_keys_and_values_of_flinks_connector() {
    let server = RedisServer::start();
    let script = "
        CREATE TABLE days (k INT, d DATE) WITH (${server}, 'command' = 'SET', 'ttl' = '7200');
        CREATE TABLE scores (k STRING PRIMARY KEY NOT ENFORCED, f STRING, x DOUBLE, t TIMESTAMP(3))
        WITH (${server}, 'command' = 'hset', 'value.data.structure' = 'row');
        CREATE TABLE ranks (k STRING, score DOUBLE, m STRING) WITH (${server}, 'command' = 'zadd');
        BEGIN STATEMENT SET;
        INSERT INTO days VALUES (1, DATE '2020-01-01'), (1, DATE '1970-01-03'), (2, NULL);
        INSERT INTO scores VALUES ('a', 'f', 1e7, TIMESTAMP '1970-01-01 00:00:01.5'), ('a', 'g', NULL, NULL);
        INSERT INTO ranks SELECT 'z', SUM(n), m FROM (VALUES ('f', 1), ('f', 2)) AS v (m, n) GROUP BY m;
        END;
        SELECT v.n, d, x, t, score
        FROM (SELECT *, PROCTIME() AS p FROM (VALUES (1, 'f'), (2, 'g'), (3, 'h')) AS v (n, f)) AS v
        LEFT JOIN days FOR SYSTEM_TIME AS OF v.p ON v.n = days.k
        LEFT JOIN scores FOR SYSTEM_TIME AS OF v.p ON v.f = scores.f AND scores.k = 'a'
        LEFT JOIN ranks FOR SYSTEM_TIME AS OF v.p ON ranks.k = 'z' AND v.f = ranks.m;";
    let port = server.address().port();
    let options = format!("'connector' = 'redis', 'host' = '127.0.0.1', 'port' = '{port}', 'password' = ''");
    let expected = [
        "1 1970-01-03 10000000.0 1970-01-01 00:00:01.500 3.0",
        "2 <NULL> <NULL> <NULL> <NULL>",
        "3 <NULL> <NULL> <NULL> <NULL>",
    ];
    assert_eq!(rows(sql(&script.replace("${server}", &options), &[])), expected);
    assert_eq!(server.command(&["GET", "1"]), ["2"]);
    assert_eq!(server.command(&["EXISTS", "2"]), ["1"]);
    assert!(server.command(&["TTL", "1"])[0].parse::<i64>().is_ok_and(|seconds| seconds > 3600));
    let joined = server.command(&["HMGET", "a", "f", "g"]).join(" ").replace('\u{1}', "|");
    assert_eq!(joined, "a|f|1.0E7|1500 a|g|null|null");
    assert_eq!(server.command(&["HLEN", "a"]), ["2"]);
}

#[test]
fn redis_table_of_flink_deletes_writes_again_and_joins_missing_entries() {
    let server = RedisServer::start();
    let script = "
        CREATE TABLE names (k STRING, name STRING) WITH (${server}, 'command' = 'set');
        CREATE TABLE keyed (k STRING NOT NULL, name STRING) WITH (${server}, 'command' = 'get');
        CREATE TABLE gone (k STRING) WITH (${server}, 'command' = 'del');
        INSERT INTO names VALUES ('a', 'old'), ('b', 'old');
        INSERT INTO gone VALUES ('a'), ('b');
        INSERT INTO names VALUES ('a', 'new');
        SELECT v.k, names.k AS plain, names.name, i.k AS inner_key, l.k AS left_key
        FROM (SELECT *, PROCTIME() AS p FROM (VALUES ('a'), ('b')) AS v (k)) AS v
        JOIN names FOR SYSTEM_TIME AS OF v.p ON v.k = names.k
        JOIN keyed FOR SYSTEM_TIME AS OF v.p AS i ON v.k = i.k
        LEFT JOIN keyed FOR SYSTEM_TIME AS OF v.p AS l ON v.k = l.k;";
    let options = format!("'connector' = 'redis', 'url' = '{}'", server.url());
    let found = rows(sql(&script.replace("${server}", &options), &[]));
    assert_eq!(found, ["a a new a a", "b <NULL> <NULL> b <NULL>"]);
}

/// Otherwise a key that is set, deleted and set to the same value stays away.
#[test]
fn redis_table_of_flink_gets_unchanged_rows_without_a_ttl() {
    let script = "
        CREATE TABLE events (k STRING, name STRING) WITH ('connector' = 'datagen');
        CREATE TABLE names WITH ('connector' = 'redis', 'host' = '127.0.0.1', 'command' = 'set')
        LIKE events (EXCLUDING OPTIONS);
        EXPLAIN INSERT INTO names SELECT * FROM events;";
    let plan = succeed(sql(script, &[]));
    assert!(plan.lines().any(|line| line.contains("top_n {") && line.contains("state_ttl")), "{plan}");
}

#[test]
fn correction_of_an_old_window_does_not_replace_the_newest_row_of_its_key() {
    let server = RedisServer::start();
    let directory = tempfile::tempdir().expect("a directory");
    let reports = directory.path().join("reports");
    let times = ["06:00", "06:10", "06:20", "06:30", "06:05"];
    let lines = times.map(|time| format!("a,2025-01-01 {time}:00\n"));
    std::fs::write(&reports, lines.concat()).expect("is written");
    let script = "
        SET 'table.exec.emit.allow-lateness' = '1 h';
        CREATE TABLE reports (truck STRING, t TIMESTAMP(3), WATERMARK FOR t AS t)
        WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        CREATE TABLE latest (truck STRING PRIMARY KEY NOT ENFORCED, began BIGINT, n BIGINT)
        WITH ('connector' = 'redis', 'url' = '${url}');
        INSERT INTO latest SELECT truck, MINUTE(window_start), COUNT(*)
        FROM TUMBLE(TABLE reports, DESCRIPTOR(t), INTERVAL '10' MINUTE)
        GROUP BY truck, window_start, window_end;";
    succeed(sql(script, &[("path", &reports.display().to_string()), ("url", &server.url()), REPLAY]));
    assert_eq!(server.command(&["HMGET", "latest:a", "began", "n"]), ["30", "1"]);
}

#[test]
fn webhook_gets_a_row_with_its_key() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let url = format!("http://{}/", listener.local_addr().expect("it has an address"));
    let webhook = std::thread::spawn(move || {
        let (mut request, mut reader) = (String::new(), BufReader::new(listener.accept()?.0));
        while reader.read_line(&mut request)? > "\r\n".len() {}
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        reader.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request)?;
        reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").map(|()| request)
    });
    let script = "
        CREATE TABLE hook (id INT PRIMARY KEY NOT ENFORCED, s STRING)
        WITH ('connector' = 'http', 'url' = '${url}', 'headers.x-team' = 'risk');
        INSERT INTO hook VALUES (7, 'seven');";
    let mut script = sql(script, &[("url", &url)]);
    script.env("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1");
    succeed(script);
    let request = webhook.join().expect("it does not panic").expect("a request");
    for part in ["x-team: risk", "idempotency-key: ", r#"{"id":7,"s":"seven"}"#] {
        assert!(request.contains(part), "{request}");
    }
}

/// No `upsert_by_key` puts these changes in order: the join and the exchanges have to.
#[tokio::test]
async fn join_by_the_keys_of_its_sides_leaves_the_last_row_of_each_in_a_topic() {
    let broker = KafkaBroker::start();
    broker.create_topic("joined", 3).await;
    let script = format!(
        "SET 'parallelism.default' = '3';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '2000',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '2999');
         CREATE TABLE joined (k INT PRIMARY KEY NOT ENFORCED, c BIGINT, m BIGINT)
         WITH ('connector' = 'upsert-kafka', 'topic' = 'joined', 'properties.bootstrap.servers' = '{}',
           'key.format' = 'json', 'value.format' = 'json', 'scan.bounded.mode' = 'latest-offset');
         CREATE VIEW a AS SELECT MOD(n, 50) AS k, COUNT(*) AS c FROM numbers GROUP BY MOD(n, 50);
         CREATE VIEW b AS SELECT MOD(n, 30) AS k, MAX(n) AS m FROM numbers GROUP BY MOD(n, 30);",
        broker.address()
    );
    let insert = "INSERT INTO joined SELECT a.k, c, m FROM a JOIN b ON a.k = b.k;";
    assert!(!succeed(sql(&format!("{script} EXPLAIN {insert}"), &[])).contains("upsert_by_key"));
    let mut expected: Vec<String> = (0..30).map(|key| format!("{key} 60 {}", 2970 + key)).collect();
    expected.sort();
    assert_eq!(rows(sql(&format!("{script} {insert} SELECT * FROM joined;"), &[])), expected);
}

#[test]
fn changes_look_up_a_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let changes = r#"{"after":{"id":1,"k":"a"},"op":"c"}
        {"after":{"id":2,"k":"a"},"op":"c"}
        {"before":{"id":1,"k":"a"},"after":{"id":1,"k":"b"},"op":"u"}
        {"after":{"id":3,"k":"b"},"op":"c"}
        {"before":{"id":3,"k":"b"},"op":"d"}"#;
    std::fs::write(directory.path().join("changes.json"), changes).expect("write the input");
    std::fs::write(directory.path().join("names.csv"), "a,Ann\nb,Bob\n").expect("write the table");
    let script = "
        CREATE TABLE c (id INT PRIMARY KEY NOT ENFORCED, k STRING, now AS PROCTIME())
        WITH ('connector' = 'filesystem', 'path' = '${path}/changes.json', 'format' = 'debezium-json');
        CREATE TABLE names (k STRING, name STRING)
        WITH ('connector' = 'filesystem', 'path' = '${path}/names.csv', 'format' = 'csv');
        SELECT id, name FROM c JOIN names FOR SYSTEM_TIME AS OF c.now ON c.k = names.k;";
    assert_eq!(rows(sql(script, &[("path", &directory.path().display().to_string())])), ["1 Bob", "2 Ann"]);
}

/// The name changes between a row and its retraction, which must take back the old one.
#[test]
fn changes_look_up_a_table_that_changes() {
    let (postgres, redis) = (weir_testkit::PostgresServer::start(), RedisServer::start());
    postgres.psql("CREATE TABLE c (id int PRIMARY KEY, k text); ALTER TABLE c REPLICA IDENTITY FULL");
    postgres.psql("INSERT INTO c VALUES (1, 'a'), (2, 'a')");
    redis.command(&["HSET", "names:a", "k", "a", "name", "Ann"]);
    let script = "
        CREATE TABLE c (id INT PRIMARY KEY NOT ENFORCED, k STRING, now AS PROCTIME())
        WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '${port}', 'slot.name' = 'c',
          'database-name' = 'postgres', 'table-name' = 'c', 'username' = 'postgres',
          'password' = '${env:PG_PASSWORD}');
        CREATE TABLE names (k STRING PRIMARY KEY NOT ENFORCED, name STRING)
        WITH ('connector' = 'redis', 'url' = '${url}');
        CREATE TABLE counts (name STRING PRIMARY KEY NOT ENFORCED, n BIGINT)
        WITH ('connector' = 'redis', 'url' = '${url}');
        INSERT INTO counts SELECT name, COUNT(*)
        FROM c JOIN names FOR SYSTEM_TIME AS OF c.now ON c.k = names.k GROUP BY name;";
    let mut job = sql(script, &[("port", &postgres.address().port().to_string()), ("url", &redis.url())]);
    job.env("PG_PASSWORD", weir_testkit::PostgresServer::PASSWORD);
    let _job = weir_tests::Process::spawn(job);
    let counts = || ["counts:Ann", "counts:Eve"].map(|key| redis.command(&["HGET", key, "n"]).concat());
    weir_tests::eventually("both rows are counted", || counts()[0] == "2");
    redis.command(&["HSET", "names:a", "name", "Eve"]);
    postgres.psql("DELETE FROM c WHERE id = 1; INSERT INTO c VALUES (3, 'a')");
    weir_tests::eventually("the old name is taken back", || counts() == ["1", "1"]);
}

/// A deletion has the old row, so only its envelope says when it was made.
#[tokio::test]
async fn versions_have_the_time_of_their_database_and_topics_are_chosen_by_a_regular_expression() {
    let broker = KafkaBroker::start();
    let changes = [
        Some(r#"{"after":{"k":1,"ts_ms":7},"source":{"db":"a\"b","ts_ms":1000},"op":"c","ts_ms":9000}"#),
        Some("no event"),
        Some(r#"{"before":{"k":1},"source":{"ts_ms":3000},"op":"d"}"#),
        None,
        Some("{\"payload\":\n{\"source\":{\"db\":4,\"ts_ms\":5000},\"after\":{\"k\":1},\"op\":\"c\"}}"),
    ];
    broker.create_topic("cards", 1).await;
    broker.produce("cards", &changes.map(|value| (0, "key", value)));
    for (topic, second) in [("tx-1", 2), ("tx-22", 4), ("old", 6), ("tx-1-dead", 7), ("cold", 8)] {
        broker.create_topic(topic, 1).await;
        broker.produce(topic, &[(0, "key", Some(&format!(r#"{{"k":1,"s":{second}}}"#)))]);
    }
    let kafka = format!(
        "'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'scan.bounded.mode' = 'latest-offset'",
        broker.address()
    );
    let script = format!(
        "CREATE TABLE cards (k INT PRIMARY KEY NOT ENFORCED, db STRING METADATA FROM 'value.source.database',
           seen TIMESTAMP_LTZ(3) METADATA FROM 'value.ingestion-timestamp' VIRTUAL,
           t TIMESTAMP(3) METADATA FROM 'value.source.timestamp' VIRTUAL, WATERMARK FOR t AS t)
         WITH ({kafka}, 'topic' = 'cards', 'value.format' = '${{format}}');
         CREATE TABLE tx (k INT, s INT, t AS CAST(TO_TIMESTAMP_LTZ(s, 0) AS TIMESTAMP(3)),
           WATERMARK FOR t AS t - INTERVAL '1' HOUR)
         WITH ({kafka}, 'topic-pattern' = '${{topics}}', 'format' = 'json');
         SELECT s, SECOND(c.t), SECOND(seen), db
         FROM tx JOIN cards FOR SYSTEM_TIME AS OF tx.t AS c ON tx.k = c.k;"
    );
    let with = |format, topics| sql(&script, &[("format", format), ("topics", topics), DROP_BAD_RECORDS]);
    assert_eq!(rows(with("debezium-json", "tx-[0-9]+|old")), ["2 1 9 a\"b", "6 5 <NULL> <NULL>"]);
    assert!(fail(with("debezium-json", "tx)(")).contains("unopened group"));
    assert!(fail(with("json", "old")).contains("there is no metadata 'value.source.database'"));
}

#[tokio::test(flavor = "multi_thread")]
async fn table_of_upserts_in_avro_loses_the_rows_that_were_taken_back() {
    let (broker, registry) = (KafkaBroker::start(), SchemaRegistry::start().await);
    broker.create_topic("small-1", 2).await;
    let script = format!(
        "CREATE TABLE small (k_shop STRING, k_day DATE, n BIGINT, PRIMARY KEY (k_shop, k_day) NOT ENFORCED)
         WITH ('connector' = 'upsert-kafka', 'properties.bootstrap.servers' = '{}',
           'key.format' = 'avro-confluent', 'key.avro-confluent.url' = '{url}', 'key.fields-prefix' = 'k_',
           'value.format' = 'avro-confluent', 'value.avro-confluent.url' = '{url}',
           'value.fields-include' = 'EXCEPT_KEY', 'scan.bounded.mode' = 'latest-offset');
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '8',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '8');
         INSERT INTO small /*+ OPTIONS('topic' = 'small-1') */
         SELECT CAST(MOD(n, 3) AS STRING), DATE '2025-03-24', SUM(n) FROM numbers
         GROUP BY CAST(MOD(n, 3) AS STRING) HAVING SUM(n) < 13;
         SELECT * FROM small /*+ OPTIONS('topic-pattern' = 'small.1.*') */;",
        broker.address(),
        url = registry.url()
    );
    assert_eq!(rows(sql(&script, &[])), ["0 2025-03-24 9", "1 2025-03-24 12"]);
    let of_keys = registry.latest("small-1-key").expect("keys have their own subject");
    assert!(of_keys.contains(r#""name":"shop""#) && !of_keys.contains(r#""name":"n""#), "{of_keys}");
}
