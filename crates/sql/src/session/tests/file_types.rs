//! Which columns of a file a statement gets as text, and what it is told of them.

use std::collections::BTreeMap;

use super::{Session, Step, prepare};
use crate::session::FileTable;
use crate::sql_type::{Column, SqlType};

/// Its files have numbers with `n/a` in `amount` and `serial`, dates in `paid`, and a stray cell in `fee`.
/// The file `large` goes on beyond the sample.
fn session() -> Session {
    Session::new().with_files(|path, _| {
        let format = if path.ends_with(".json") { "json" } else { "csv" };
        let options = [("connector", "filesystem"), ("format", format), ("path", path)];
        let text =
            |name: &str| Column { name: name.to_owned(), sql_type: SqlType::String, is_nullable: true };
        let guessed = [("amount", SqlType::Double), ("serial", SqlType::Double), ("paid", SqlType::Date)];
        let mut options = BTreeMap::from(options.map(|(key, value)| (key.to_owned(), value.to_owned())));
        options.insert("weir.source.convert".to_owned(), "none".to_owned());
        Ok(FileTable {
            columns: ["amount", "serial", "paid", "fee", "note"].map(text).into(),
            partitioned_by: Vec::new(),
            options,
            guessed_types: guessed.map(|(name, sql_type)| (name.to_owned(), sql_type)).into(),
            date_patterns: [("paid".to_owned(), "M/d/yyyy".to_owned())].into(),
            rounded: ["serial".to_owned()].into(),
            doubts: [("fee".to_owned(), "'fee' has a stray cell".to_owned())].into(),
            is_partial: path.starts_with("large"),
        })
    })
}

/// The columns that the last job of a script reads as numbers or dates, and its warnings.
fn typed_and_warnings(script: &str) -> (String, String) {
    let steps = prepare(&mut session(), script).expect(script);
    let Some(Step::Insert(prepared) | Step::Select(prepared, _)) = steps.last() else { panic!("{script}") };
    let source = prepared.job.operators.iter().find(|of| of.kind == "file_source").expect("a source");
    let weir_core::Value::List(columns) = &source.settings["schema"] else { panic!("{script}") };
    let columns = columns.iter().map(|column| column.as_map().expect("a column"));
    let typed = columns.filter(|column| column["type"].as_text() != Some("STRING"));
    let typed: Vec<&str> = typed.filter_map(|column| column["name"].as_text()).collect();
    assert_eq!(source.settings.contains_key("timestamps"), typed.contains(&"paid"), "{script}");
    let warnings: Vec<&str> = prepared.warnings.iter().map(|warning| warning.reason.as_str()).collect();
    (typed.join(" "), warnings.join("\n"))
}

#[test]
fn field_beyond_the_sample_is_refused_only_if_all_fields_are_asked_for() {
    for (script, refuses) in [
        ("SELECT * FROM 'large.json' WHERE note <> ''", true),
        ("SELECT note FROM (SELECT * FROM 'large.json')", false),
        ("SELECT amount, serial, paid, fee, note FROM 'large.json'", false),
        ("SELECT * FROM 'small.json'", false),
        ("SELECT * FROM 'large.json' WHERE CONCAT(amount, serial, paid, fee) <> note", true),
        ("SELECT * FROM (SELECT amount, serial, paid, fee, note FROM 'large.json')", false),
        ("SELECT * FROM 'large'", true),
        ("WITH w AS (SELECT * FROM 'large') SELECT w.* FROM w", true),
        ("CREATE VIEW v AS SELECT * FROM 'large'; SELECT * FROM v", true),
        ("CREATE VIEW v AS SELECT * FROM 'large'; SELECT note FROM v", false),
        ("SELECT COUNT(*) FROM (SELECT DISTINCT * FROM 'large')", true),
        ("SELECT COUNT(*) FROM 'large'", false),
        ("SELECT * FROM 'small'", false),
    ] {
        let steps = prepare(&mut session(), script).expect(script);
        let Some(Step::Select(prepared, _)) = steps.last() else { panic!("{script}") };
        let setting = if script.contains(".json") { "unknown_fields" } else { "refuses_other_columns" };
        let found = prepared.job.operators.iter().any(|of| of.settings.contains_key(setting));
        assert_eq!(found, refuses, "{script}");
    }
}

#[test]
fn column_has_its_guessed_type_unless_the_statement_uses_its_text() {
    let view = "CREATE VIEW v AS SELECT amount AS a, paid FROM 'f'; SELECT MAX(a), MAX(paid) FROM v;";
    for (script, expected) in [
        ("SELECT MAX(amount), MAX(paid) FROM 'f'", "amount paid"),
        ("SELECT * FROM 'f'", "amount serial paid"),
        ("SELECT COUNT(*) FROM 'f'", ""),
        ("SELECT CAST(amount AS INT), TRY_CAST(paid AS DATE) FROM 'f'", "amount paid"),
        ("SELECT CAST(serial AS DECIMAL(38, 20)) FROM 'f'", ""),
        ("SELECT TRY_CAST(amount AS DOUBLE), paid FROM 'f'", "paid"),
        ("SELECT SUM(amount), MAX(TO_DATE(paid, 'M/d/yyyy')) FROM 'f'", "amount"),
        ("SELECT NULLIF(amount, 'n/a'), serial FROM 'f' WHERE paid LIKE '3/%'", "serial"),
        ("SELECT paid FROM 'f' WHERE amount <> 'n/a'", "paid"),
        ("SELECT amount || '!', CAST(paid AS VARCHAR(4)) FROM 'f'", ""),
        ("SELECT amount || '!', amount + 1 FROM 'f'", "amount"),
        ("SELECT paid FROM 'f' WHERE amount = note", "paid"),
        (format!("{view} SELECT CONCAT(a, '!'), paid FROM v").as_str(), "paid"),
        (format!("{view} SELECT a, TO_DATE(paid, 'M/d/yyyy') FROM v").as_str(), "amount"),
        ("CREATE TABLE o (s STRING) WITH ('connector' = 'print'); INSERT INTO o SELECT paid FROM 'f'", ""),
    ] {
        assert_eq!(typed_and_warnings(script).0, expected, "{script}");
    }
}

#[test]
fn text_is_found_behind_subqueries_choices_and_other_names() {
    for (script, expected) in [
        ("SELECT paid FROM 'f' WHERE amount IN (SELECT note FROM 'f')", "paid"),
        ("SELECT serial FROM 'f' WHERE amount = TRIM(note) OR paid = UPPER(note)", "serial"),
        ("SELECT paid FROM 'f' WHERE amount NOT IN ('1', '2')", "paid"),
        ("SELECT CASE amount WHEN note THEN paid END FROM 'f'", "paid"),
        ("SELECT note FROM 'f' WHERE amount = 7 AND paid = '2026-03-14'", "amount paid"),
        ("SELECT COALESCE(amount, serial) || '!', paid FROM 'f'", "paid"),
        ("SELECT MAX(CASE WHEN note = 'x' THEN amount END) FROM 'f'", "amount"),
        ("SELECT JSON_OBJECT('a' VALUE amount), PRINTF('%s', paid) FROM 'f'", ""),
        ("SELECT amount || '!', amount + 1, TO_DATE(paid, 'M/d/yyyy') FROM 'f'", "amount"),
        ("WITH t (a) AS (SELECT amount FROM 'f') SELECT a || '!' FROM t", ""),
    ] {
        assert_eq!(typed_and_warnings(script).0, expected, "{script}");
    }
}

#[test]
fn column_that_is_only_passed_on_stays_text_in_a_large_file_and_a_new_table() {
    let copy = "WITH ('connector' = 'print') AS SELECT amount, paid FROM 'f'";
    for (script, expected) in [
        ("SELECT * FROM 'large'".to_owned(), ""),
        ("SELECT paid, MAX(amount) FROM 'large' GROUP BY paid".to_owned(), "amount"),
        ("SELECT * FROM 'large' WHERE amount IS NULL".to_owned(), "amount"),
        ("SELECT amount FROM 'large' ORDER BY 1 LIMIT 3".to_owned(), "amount"),
        ("CREATE VIEW v (a) AS SELECT amount FROM 'large'; SELECT MAX(a) FROM v".to_owned(), "amount"),
        ("WITH t (note) AS (SELECT amount FROM 'large') SELECT MAX(note) FROM t".to_owned(), "amount"),
        (format!("CREATE TABLE o {copy}"), ""),
        (format!("CREATE TABLE o (amount DOUBLE, paid STRING) {copy}"), "amount"),
    ] {
        assert_eq!(typed_and_warnings(&script).0, expected, "{script}");
    }
    let (_, warnings) = typed_and_warnings(&format!("CREATE TABLE o {copy}"));
    assert!(
        warnings.contains("'amount' of 'f' is copied as text: if you declare it as DOUBLE"),
        "{warnings}"
    );
}

#[test]
fn column_is_followed_by_its_position_and_no_other_gets_a_type() {
    let other = "CREATE TABLE k (price DOUBLE, n STRING) WITH ('connector' = 'datagen');";
    let sink = "CREATE TABLE o (x DOUBLE) WITH ('connector' = 'print');";
    for (script, expected) in [
        ("SELECT MAX(c) FROM 'large' AS t (a, b, c, d, e)", "paid"),
        ("WITH t (a, b, c, d, e) AS (SELECT * FROM 'large') SELECT MAX(b) FROM t", "serial"),
        (
            "WITH t (a, b) AS (SELECT paid, amount FROM 'large') SELECT * FROM (SELECT * FROM t) ORDER BY 2",
            "amount",
        ),
        ("CREATE VIEW v (note, b) AS SELECT amount, paid FROM 'large'; SELECT MAX(note) FROM v", "amount"),
        ("SELECT MAX(amount) FROM (SELECT * FROM 'large' UNION ALL SELECT * FROM 'large')", "amount"),
        (
            "SELECT MAX(x) FROM (SELECT amount AS x, paid FROM 'large' \
             UNION SELECT serial, paid FROM 'large')",
            "amount serial",
        ),
        (
            format!("{other} SELECT amount, serial FROM 'large' UNION ALL SELECT * FROM k WHERE price > 1")
                .as_str(),
            "amount",
        ),
        ("SELECT * FROM 'large' ORDER BY 3 LIMIT 1", "paid"),
        ("SELECT b.* FROM 'large' a JOIN 'large' b USING (note) ORDER BY 1 LIMIT 1", "amount"),
        ("SELECT MAX(amount0) FROM (SELECT * FROM 'large' a JOIN 'large' b ON a.note = b.note)", "amount"),
        ("SELECT * FROM 'large' NATURAL JOIN (SELECT amount FROM 'large')", "amount"),
        ("SELECT MAX(x) FROM 'large', UNNEST(ARRAY[amount]) AS t (x)", "amount"),
        ("SELECT * FROM 'large' WHERE TIMESTAMPDIFF(DAY, paid, CURRENT_DATE) > 1", "paid"),
        (format!("{sink} INSERT INTO o SELECT amount FROM (SELECT * FROM 'large')").as_str(), "amount"),
    ] {
        assert_eq!(typed_and_warnings(script).0, expected, "{script}");
    }
}

#[test]
fn statement_is_told_of_the_text_that_it_does_not_parse() {
    assert!(typed_and_warnings("SELECT * FROM 'f'").1.contains("'fee' has a stray cell"));
    for (query, expected) in [
        ("SELECT MAX(fee) FROM 'f' WHERE TRY_CAST(fee AS DOUBLE) > 0", "'fee' has a stray cell"),
        ("SELECT note FROM 'f' WHERE fee > '10'", "CAST(`fee` AS STRING)"),
        ("SELECT MAX(amount) FROM 'f' WHERE amount <> 'n/a'", "'amount' of 'f' is text, because"),
    ] {
        let problems = prepare(&mut session(), query).expect_err("it would order letters");
        assert!(problems.iter().any(|problem| problem.reason.contains(expected)), "{problems:?}");
    }
    typed_and_warnings("SELECT MAX(CAST(fee AS STRING)) FROM 'f'");
    typed_and_warnings("SELECT note FROM 'f' WHERE amount <> 'n/a' AND amount > 10");
    for query in [
        "SELECT MAX(amount) FROM 'f'",
        "SELECT MAX(TRY_CAST(fee AS DOUBLE)) FROM 'f'",
        "SELECT TRY_CAST(amount AS DOUBLE) AS amount FROM 'f' ORDER BY amount",
    ] {
        assert_eq!(typed_and_warnings(query).1, "", "{query}");
    }
    let problems = prepare(&mut session(), "SELECT SUM(fee) FROM 'f'").expect_err("it is text");
    assert!(problems.iter().any(|problem| problem.reason == "'fee' has a stray cell"), "{problems:?}");
}

#[test]
fn instants_of_text_are_read_in_the_zone_of_the_session() {
    let script = "SET 'table.local-time-zone' = 'Europe/Berlin';
        CREATE TABLE t (paid TIMESTAMP_LTZ(6), wall TIMESTAMP(6), r ROW<seen TIMESTAMP_LTZ(6)>)
          WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
        SELECT * FROM t";
    let steps = prepare(&mut session(), script).expect(script);
    let Some(Step::Select(prepared, _)) = steps.last() else { panic!("no query") };
    let source = prepared.job.operators.iter().find(|of| of.kind == "file_source").expect("a source");
    let zones = ["paid", "r.seen"].map(|path| (path, weir_core::Value::from("Europe/Berlin")));
    assert_eq!(source.settings["time_zones"], weir_core::Value::from(zones));
}
