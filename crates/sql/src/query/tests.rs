//! Snapshots of plans, of the jobs that they become, and of refusals. `weir-graph` checks each job, with real
//! expressions. `tests/` holds results to Flink's.
//!
//! In the files of `tests/`, lines with `>` are a script, and what follows is what it gives: the logical
//! plan, the kinds of the operators after `=`, warnings after `?`, problems after `!`.

use std::collections::BTreeMap;

use expect_test::{ExpectFile, expect_file};

use crate::session::tests::FakeConnectors;
use crate::session::tests::python::FUNCTIONS;
use crate::session::{Session, Step};

const TABLES: &str = "
    CREATE TABLE a (k INT, v BIGINT, s STRING, tags ARRAY<STRING>, place ROW<x INT, y INT>,
      m MAP<STRING, INT>, t TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR t AS t - INTERVAL '5' SECOND)
    WITH ('connector' = 'filesystem', 'path' = 'a', 'format' = 'json');
    CREATE TABLE b (k INT, w INT, u TIMESTAMP(3), WATERMARK FOR u AS u, PRIMARY KEY (k) NOT ENFORCED)
    WITH ('connector' = 'filesystem', 'path' = 'b', 'format' = 'json');
    CREATE TABLE z (k INT, t TIMESTAMP_LTZ(3), WATERMARK FOR t AS t)
    WITH ('connector' = 'filesystem', 'path' = 'z', 'format' = 'json');
    CREATE TABLE endless (k INT, v INT) WITH ('connector' = 'datagen');
    CREATE TABLE sink (k INT, n BIGINT) WITH ('connector' = 'blackhole');
    CREATE VIEW hours AS SELECT k, window_start, window_end, window_time, COUNT(*) AS n
    FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(t), INTERVAL '1' HOUR))
    GROUP BY k, window_start, window_end, window_time;";

fn declared() -> Session {
    let mut session = Session::new();
    session.prepare(TABLES, &BTreeMap::new(), &FakeConnectors).expect("the tables are right");
    session
}

/// What the last statement of a script becomes.
fn outcome(session: &Session, script: &str) -> Vec<String> {
    let (before, query) = script.rsplit_once(";\n").unwrap_or(("", script));
    let script = format!("{before}{}EXPLAIN {query}", if before.is_empty() { "" } else { ";\n" });
    let steps = match session.clone().prepare(&script, &BTreeMap::new(), &FakeConnectors) {
        Ok(steps) => steps,
        Err(problems) => return problems.iter().map(|problem| format!("! {problem}")).collect(),
    };
    let Some(Step::Text(text)) = steps.last() else { panic!("EXPLAIN gives a text") };
    let section = |title: &'static str| {
        text.lines().skip_while(move |line| *line != title).skip(1).take_while(|line| !line.is_empty())
    };
    let operators =
        section("== Physical plan ==").filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    let kinds: Vec<&str> =
        operators.filter_map(|line| line.split_once(": ")?.1.split([' ', ',']).next()).collect();
    let logical = section("== Logical plan ==").map(|line| line.replace('"', ""));
    let warnings = section("== Warnings ==").map(|line| format!("? {line}"));
    logical.chain([format!("= {}", kinds.join(" "))]).chain(warnings).collect()
}

fn check(cases: &str, expected: ExpectFile) {
    check_in(&declared(), cases, expected);
}

fn check_in(session: &Session, cases: &str, expected: ExpectFile) {
    let case = |case: &str| {
        let written = case.lines().filter(|line| line.starts_with("> ") || line.starts_with("-- "));
        let script: Vec<&str> = case.lines().filter_map(|line| line.strip_prefix("> ")).collect();
        written.map(str::to_owned).chain(outcome(session, &script.join("\n"))).collect::<Vec<_>>().join("\n")
    };
    expected.assert_eq(&(cases.split("\n\n").map(case).collect::<Vec<_>>().join("\n\n") + "\n"));
}

#[test]
fn other_spellings_in_from_give_the_same_plans() {
    let (session, partners) = (declared(), "(SELECT w FROM b WHERE b.k = a.k)");
    for (other, usual) in [
        ("(TABLE a) x".to_owned(), "a x".to_owned()),
        (format!("a CROSS APPLY {partners}"), format!("a, LATERAL {partners}")),
        (format!("a OUTER APPLY {partners} x"), format!("a LEFT JOIN LATERAL {partners} x ON TRUE")),
        ("a OUTER APPLY UNNEST(tags) x (g)".to_owned(), "a LEFT JOIN UNNEST(tags) x (g) ON TRUE".to_owned()),
    ] {
        let [found, expected] =
            [other, usual].map(|from| outcome(&session, &format!("SELECT * FROM {from}")));
        assert!(!expected[0].starts_with('!'), "{expected:?}");
        assert_eq!(found, expected);
    }
}

#[test]
fn queries_without_time_become_their_operators() {
    check(include_str!("tests/relations.txt"), expect_file!["tests/relations.txt"]);
}

#[test]
fn time_attributes_choose_the_operators() {
    check(include_str!("tests/time.txt"), expect_file!["tests/time.txt"]);
}

#[test]
fn rows_that_update_have_sessions_temporal_joins_and_random_values() {
    check(include_str!("tests/changelogs.txt"), expect_file!["tests/changelogs.txt"]);
}

#[test]
fn over_emits_on_arrival_and_has_frames_that_end_before_the_row() {
    check(include_str!("tests/over.txt"), expect_file!["tests/over.txt"]);
}

#[test]
fn late_rows_correct_a_step_or_it_is_refused() {
    let mut session = declared();
    let script = "SET 'table.exec.emit.allow-lateness' = '6 h';
        CREATE TABLE live (k INT, v BIGINT, t TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR t AS t)
        WITH ('connector' = 'datagen');
        CREATE TABLE pager (k INT, n BIGINT) WITH ('connector' = 'http', 'url' = 'http://localhost/');
        CREATE TABLE keyed (k INT, t TIMESTAMP(3), n BIGINT, PRIMARY KEY (k, t) NOT ENFORCED)
        WITH ('connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:1',
          'key.format' = 'json', 'value.format' = 'json');
        CREATE VIEW steps AS SELECT k, t, p, v - LAG(v) OVER (PARTITION BY k ORDER BY t) AS n FROM a;";
    session.prepare(script, &BTreeMap::new(), &FakeConnectors).expect("the tables are right");
    check_in(&session, include_str!("tests/lateness.txt"), expect_file!["tests/lateness.txt"]);
}

#[test]
fn geofence_takes_constant_fences_as_a_setting_and_others_as_an_input() {
    let mut session = declared();
    let tables = "
        CREATE TABLE depots (id INT, geometry STRING, valid_from TIMESTAMP(3), town STRING)
        WITH ('connector' = 'filesystem', 'path' = 'depots', 'format' = 'json');
        CREATE VIEW shops (id, geometry, radius_m)
        AS VALUES ('a', 'POINT (1 2)', 50), ('b', 'POINT (3 4)', 7.5);";
    session.prepare(tables, &BTreeMap::new(), &FakeConnectors).expect("the tables are right");
    check_in(&session, include_str!("tests/geofence.txt"), expect_file!["tests/geofence.txt"]);
}

#[test]
fn corrected_rows_before_a_sink_expire_only_if_its_key_has_their_event_time() {
    let lifetime = |key: &str| {
        let script = format!(
            "SET 'table.exec.emit.allow-lateness' = '6 h';
            CREATE TABLE keyed (k INT, t TIMESTAMP(3), n BIGINT, PRIMARY KEY ({key}) NOT ENFORCED)
            WITH ('connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'b:1',
              'key.format' = 'json', 'value.format' = 'json');
            INSERT INTO keyed SELECT k, t, SUM(v) OVER (PARTITION BY k ORDER BY t) FROM a"
        );
        let steps = declared().prepare(&script, &BTreeMap::new(), &FakeConnectors).expect("a job");
        let Some(Step::Insert(prepared)) = steps.last() else { panic!("an insert") };
        let mut steps = prepared.job.operators.iter();
        let keeper = steps.find(|operator| ["upsert_by_key", "top_n"].contains(&operator.kind.as_str()));
        let keeper = keeper.expect("the key is not proven");
        (keeper.kind.clone(), keeper.settings.get("state_ttl").cloned())
    };
    assert_eq!(lifetime("k, t"), ("upsert_by_key".to_owned(), Some("21660001 ms".into())));
    assert_eq!(lifetime("k"), ("top_n".to_owned(), None));
}

#[test]
fn batches_wait_for_their_final_rows() {
    check(include_str!("tests/batch.txt"), expect_file!["tests/batch.txt"]);
}

#[test]
fn calls_of_python_become_steps() {
    let mut session = declared();
    session.prepare(FUNCTIONS, &BTreeMap::new(), &FakeConnectors).expect("the functions exist");
    check_in(&session, include_str!("tests/calls.txt"), expect_file!["tests/calls.txt"]);
}

#[test]
fn what_is_wrong_or_not_supported_is_refused_at_its_place() {
    check(include_str!("tests/refusals.txt"), expect_file!["tests/refusals.txt"]);
}

#[test]
fn views_that_are_read_twice_at_each_level_are_planned_once() {
    let mut script = "WITH v0 AS (SELECT k, v FROM a)".to_owned();
    for level in 1..=24 {
        let (before, test) = (level - 1, format!("x.v > {level} AND y.v < {level}"));
        let query = format!("SELECT x.k, y.v FROM v{before} x, v{before} y WHERE x.k = y.k AND {test}");
        script += &format!(", v{level} AS ({query})");
    }
    let lines = outcome(&declared(), &format!("{script} SELECT * FROM v24"));
    let kinds = lines.last().expect("a plan");
    assert_eq!((kinds.matches("join").count(), kinds.matches("source").count()), (24, 1), "{kinds}");
}

#[test]
fn views_at_the_same_place_of_two_scripts_draw_their_own_values() {
    let mut session = declared();
    for name in ["v", "w"] {
        let view = format!("CREATE VIEW {name} AS SELECT UUID() AS id FROM a");
        session.prepare(&view, &BTreeMap::new(), &FakeConnectors).expect("a view");
    }
    let lines = outcome(&session, "TABLE v UNION ALL TABLE w");
    assert_eq!(lines.last().expect("a plan").matches("random").count(), 2, "{lines:?}");
}

#[test]
fn values_are_drawn_anew_for_repeated_rows_and_refused_where_rows_are_looked_up() {
    let last = |script: &str| outcome(&declared(), script).pop().expect("a line");
    let found = [
        "SELECT UUID() FROM (SELECT ROW_NUMBER() OVER (ORDER BY t) AS n FROM a) WHERE n <= 2",
        "SELECT UUID() FROM a JOIN b ON a.k = b.k AND RAND() < 0.5, UNNEST(tags),
            LATERAL (SELECT COUNT(*) FROM z WHERE z.k = a.k)",
        "CREATE TABLE l (k INT, id AS UUID())
            WITH ('connector' = 'filesystem', 'path' = 'l', 'format' = 'json');
            SELECT id FROM a JOIN l FOR SYSTEM_TIME AS OF a.p ON a.k = l.k",
    ]
    .map(last);
    let expected = ["over random filter", "join project random project", "leave 'id' out"];
    assert!(found.iter().zip(expected).all(|(found, part)| found.contains(part)), "{found:#?}");
}

#[test]
fn random_condition_leaves_updating_rows_the_key_of_their_join_and_the_limit_of_their_rank() {
    let groups = "(SELECT k, MAX(v) AS v FROM a GROUP BY k)";
    let ranked = "(SELECT k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) AS n FROM a)";
    for (query, expected) in [
        (format!("SELECT g.v FROM {groups} g, z WHERE g.k = z.k AND RAND() < 0.5"), "on (k = k0)"),
        (format!("SELECT k FROM {ranked} WHERE n = 1 AND RAND() < 0.5"), "Deduplicate of [k]"),
    ] {
        let plan = outcome(&declared(), &query).join("\n");
        assert!(plan.contains(expected), "{plan}");
    }
}

#[test]
fn processing_time_of_updating_rows_serves_a_lookup() {
    let session = declared();
    for left in [
        "SELECT k, COUNT(*) AS n, CLOCK AS now FROM a GROUP BY k HAVING COUNT(*) > 1",
        "SELECT k, CLOCK AS now FROM (SELECT k, SUM(v) AS n FROM a GROUP BY k) WHERE n > 1",
        "SELECT a.k, CLOCK AS now FROM a LEFT JOIN z ON a.k = z.k",
        "SELECT n.k, now FROM (SELECT k, t, CLOCK AS now FROM a
            QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1) n
        JOIN b FOR SYSTEM_TIME AS OF n.t ON n.k = b.k",
    ] {
        let [found, refused] = ["PROCTIME()", "NOW()"].map(|clock| {
            let left = left.replace("CLOCK", clock);
            let query = format!("SELECT w FROM ({left}) s JOIN b FOR SYSTEM_TIME AS OF s.now ON s.k = b.k");
            outcome(&session, &query).join("\n")
        });
        assert!(found.contains("Lookup (inner) in b"), "{found}");
        assert!(refused.contains("needs a time attribute"), "{refused}");
    }
}

#[test]
fn sorted_rows_stay_in_one_subtask_up_to_their_sink() {
    let script = "INSERT INTO sink SELECT k, v + 1 FROM a ORDER BY v";
    let steps = declared().prepare(script, &BTreeMap::new(), &FakeConnectors).expect("a job");
    let Some(Step::Insert(prepared)) = steps.last() else { panic!("an insert") };
    let after = prepared.job.operators.iter().skip_while(|operator| operator.kind != "final_rows").skip(1);
    assert_eq!(after.map(|operator| operator.parallelism).collect::<Vec<_>>(), [Some(1); 2]);
}

#[test]
fn ranking_by_the_key_of_a_join_needs_no_exchange_if_no_result_lacks_it() {
    let exchanges = |join: &str| {
        let script = format!(
            "SET 'parallelism.default' = '2'; INSERT INTO sink SELECT w, v FROM a {join} b ON a.k = b.k
            QUALIFY ROW_NUMBER() OVER (PARTITION BY a.k ORDER BY v, b.k) = 1"
        );
        let steps = declared().prepare(&script, &BTreeMap::new(), &FakeConnectors).expect("a job");
        let Some(Step::Insert(prepared)) = steps.last() else { panic!("an insert") };
        weir_graph::plan::plan(&prepared.job, &FakeConnectors).expect("it was checked").edges.len()
    };
    assert_eq!(["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"].map(exchanges), [2, 2, 3, 3]);
}

/// A savepoint opens only with the `ties` that it was taken with.
#[test]
fn ranking_by_processing_time_sets_ties_only_for_the_time_of_changes() {
    let sets_ties = |rows: &str| {
        let script = format!(
            "CREATE TABLE c (k INT PRIMARY KEY NOT ENFORCED, v INT, tags ARRAY<STRING>, p AS PROCTIME())
            WITH ('connector' = 'filesystem', 'path' = 'c', 'format' = 'debezium-json');
            EXPLAIN SELECT k, v FROM {rows}, UNNEST(tags) x (tag)
            QUALIFY ROW_NUMBER() OVER (PARTITION BY tag ORDER BY p DESC) = 1"
        );
        let steps = declared().prepare(&script, &BTreeMap::new(), &FakeConnectors).expect("a plan");
        let Some(Step::Text(text)) = steps.last() else { panic!("EXPLAIN gives a text") };
        text.lines().rfind(|line| line.contains("top_n {")).expect("a ranking").contains("ties: last")
    };
    let latest = "(SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1)";
    assert_eq!(["c", latest].map(sets_ties), [true, false]);
}

#[test]
fn projections_that_double_a_value_do_not_double_its_text() {
    let query =
        (0..40).fold("SELECT v FROM a".to_owned(), |inner, _| format!("SELECT v + v AS v FROM ({inner})"));
    // One more cuts the times of the table.
    assert_eq!(outcome(&declared(), &query).last().expect("a plan").matches("project").count(), 41);
}

#[test]
fn escape_ends_after_its_character_in_queries_and_computed_columns() {
    let matches = "s LIKE 'a!%' ESCAPE '!'";
    for script in [
        "SELECT k FROM a WHERE ~ IN (SELECT w > 0 FROM b)",
        "SELECT k FROM a WHERE ~ = ANY (SELECT w > 0 FROM b)",
        "CREATE TABLE c (s STRING, x AS ~ = TRUE) WITH ('connector' = 'datagen');\nSELECT x FROM c",
    ] {
        let plan = |operand: &str| outcome(&declared(), &script.replace('~', operand));
        let expected = plan(&format!("({matches})"));
        assert!(!expected[0].starts_with('!'), "{expected:?}");
        assert_eq!(plan(matches), expected);
    }
}

#[test]
fn deep_nesting_is_refused_and_overflows_no_stack() {
    let subqueries = format!("{}SELECT 1{}", "SELECT * FROM (".repeat(5_000), ")".repeat(5_000));
    let sum = format!("SELECT {}1", "1 + ".repeat(20_000));
    let escapes = format!("SELECT s{} FROM a", format!(" LIKE s ESCAPE '!'{}", " = s".repeat(40)).repeat(40));
    let chain = "1000 operators in one chain";
    for (query, reason) in [(subqueries, "100 parentheses"), (sum, chain), (escapes, chain)] {
        let lines = outcome(&declared(), &query);
        assert!(lines[0].contains(reason), "{lines:?}");
    }
}

#[test]
fn joins_as_of_processing_time_look_rows_up() {
    check(include_str!("tests/lookups.txt"), expect_file!["tests/lookups.txt"]);
}

#[test]
fn options_of_a_lookup_become_its_settings() {
    let script = "
        CREATE TABLE r (k INT, w INT, x INT, PRIMARY KEY (k) NOT ENFORCED)
        WITH ('connector' = 'redis', 'url' = 'redis://r', 'format' = 'json', 'lookup.cache' = 'partial',
          'lookup.partial-cache.max-rows' = '10', 'lookup.partial-cache.expire-after-write' = '1min');
        SELECT w FROM a JOIN r /*+ OPTIONS('lookup.max-retries' = '7') */ FOR SYSTEM_TIME AS OF p USING (k)";
    let steps = declared().prepare(script, &BTreeMap::new(), &FakeConnectors).expect("it is right");
    let Some(Step::Select(prepared, _)) = steps.last() else { panic!("a SELECT gives a job") };
    let lookup = prepared.job.operators.iter().find(|operator| operator.kind == "lookup").expect("a lookup");
    let lines = lookup.settings.iter().map(|(name, value)| format!("{name}: {value}\n"));
    expect_test::expect![[r#"
        cache: {"rows": 10, "ttl": "1 min"}
        columns: ["\"w\" AS \"r.w\""]
        join: "inner"
        left_key: ["k"]
        retries: 7
        right_key: ["k"]
        table: {"key": "\"r:{k}\"", "kind": "redis", "schema": [{"name": "k", "type": "INT NOT NULL"}, {"name": "w", "type": "INT"}, {"name": "x", "type": "INT"}], "url": "redis://r", "value": "json"}
    "#]].assert_eq(&lines.collect::<String>());
}

#[test]
fn wall_clock_beside_the_total_of_a_batch_needs_no_row() {
    let lines =
        outcome(&declared(), "SET 'execution.runtime-mode' = 'batch';\nSELECT COUNT(*), NOW() FROM a");
    let kinds = lines.last().expect("a plan");
    assert!(kinds.contains("final_rows processing_time"), "{lines:#?}");
}

#[test]
fn mistakes_of_all_clauses_come_at_once_and_bring_no_others() {
    let session = declared();
    let check = |query: &str, expected: &[&str]| {
        let found = outcome(&session, query);
        let fits = found.iter().zip(expected).all(|(found, part)| found.contains(part));
        assert!(fits && found.len() == expected.len(), "{query}: {found:#?}");
    };
    check("SELECT kk, vv FROM a WHERE ss = 1", &["'kk'", "'vv'", "'ss'"]);
    check(
        "SELECT first1 + 1, SUM(second2 * third3), NOW(), tags[k] FROM a WHERE t = k AND fourth4
        GROUP BY fifth5, TUMBLE(sixth6, INTERVAL '1' HOUR) HAVING MAX(a.seventh7) > 1",
        &["first1", "second2", "third3", "cannot be compared", "fourth4", "fifth5", "sixth6", "seventh7"],
    );
    check("SELECT v, s, COUNT(*) FROM a GROUP BY k", &["'v' must be in GROUP BY", "'s' must be in GROUP BY"]);
    check(
        "SELECT CARDINALITY(ARRAY_AGG(v)), TUMBLE_END(t, INTERVAL '1' HOUR), GROUPING(k), RAND(), first1
        FROM a WHERE EXISTS (SELECT 1 FROM b WHERE w = v AND second2)
        GROUP BY k, TUMBLE(t, INTERVAL '1' HOUR)",
        &["first1", "second2"],
    );
    check(
        "SELECT first1 FROM a LEFT JOIN b ON a.k = b.k AND EXISTS (SELECT 1 FROM z WHERE z.k = v)",
        &["first1"],
    );
}

/// A table of upserts by `k` in Kafka.
fn upserts(name: &str, columns: &str) -> String {
    format!(
        "CREATE TABLE {name} (k INT PRIMARY KEY NOT ENFORCED, {columns}) WITH ('connector' = 'upsert-kafka',
        'topic' = '{name}', 'properties.bootstrap.servers' = 'a:1', 'key.format' = 'json',
        'value.format' = 'json');\n"
    )
}

#[test]
fn rows_that_update_look_up_any_table() {
    let tables = upserts("c", "v INT, p AS PROCTIME()")
        + "CREATE TABLE r (k INT PRIMARY KEY NOT ENFORCED, w INT)
        WITH ('connector' = 'redis', 'url' = 'redis://r');
        CREATE VIEW n AS SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY s ORDER BY t DESC) = 1;
        CREATE VIEW o AS SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY s ORDER BY p DESC) = 1;\n";
    for (items, left, right, expected) in [
        ("v, w", "c", "b", "changelog lookup"),
        ("v, w, p", "n", "b", "last_by_key"),
        ("v, w", "o", "b", "top_n"),
        ("v, w", "c", "r", "changelog lookup"),
        ("v, w", "n", "b /*+ OPTIONS('lookup.join.cache.ttl' = '1 h') */", "last_by_key"),
        ("v, w, p", "c", "b", "change_time"),
    ] {
        let query = format!("SELECT {items} FROM {left} LEFT JOIN {right} FOR SYSTEM_TIME AS OF p USING (k)");
        let lines = outcome(&declared(), &format!("{tables}{query}"));
        let found = lines.iter().find(|line| line.starts_with(['=', '!'])).expect("a plan or a problem");
        assert!(
            found.contains(expected) && found.contains(" lookup ") != found.ends_with("result"),
            "{found}"
        );
    }
}

#[test]
fn wall_clock_is_read_before_rows_update_or_as_they_change() {
    let counts = "(SELECT k, COUNT(*) AS n FROM a GROUP BY k) g";
    let ranked = "(SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) AS r FROM a)";
    for (from, clocks) in [
        ("a LEFT JOIN b ON a.k = b.k".to_owned(), 2),
        (format!("{counts} LEFT JOIN b ON g.k = b.k"), 2),
        (format!("{ranked} WHERE r = 1"), 1),
        (format!("{ranked} WHERE r <= 2"), 0),
        (format!("b LEFT JOIN {counts} ON g.k = b.k"), 0),
        ("c".to_owned(), 0),
    ] {
        let query = format!("{}SELECT PROCTIME(), NOW(), CURRENT_DATE FROM {from}", upserts("c", "v INT"));
        let lines = outcome(&declared(), &query);
        let kinds = lines.iter().find(|line| line.starts_with('=')).unwrap_or_else(|| panic!("{lines:#?}"));
        assert_eq!(kinds.matches("processing_time").count(), clocks, "{lines:#?}");
        assert_eq!(kinds.matches("change_time").count(), usize::from(clocks == 0), "{lines:#?}");
    }
}

#[test]
fn clocks_of_changes_watermarks_and_endless_orders_become_their_operators() {
    check(include_str!("tests/clocks.txt"), expect_file!["tests/clocks.txt"]);
}

#[test]
fn join_by_the_keys_of_its_sides_keeps_them_for_a_topic() {
    let tables = ["x", "y", "o"].map(|name| upserts(name, "n BIGINT")).concat()
        + "CREATE TABLE r (k INT PRIMARY KEY NOT ENFORCED, n BIGINT)
        WITH ('connector' = 'redis', 'url' = 'redis://r');
        CREATE VIEW d AS SELECT k, PROCTIME() AS p FROM (SELECT DISTINCT k FROM a);
        CREATE VIEW hops AS SELECT k FROM HOP(TABLE d, DESCRIPTOR(p), INTERVAL '1' HOUR, INTERVAL '2' HOUR);
        CREATE VIEW g AS SELECT k, COUNT(*) AS n FROM a GROUP BY k;
        CREATE VIEW h AS SELECT /*+ STATE_TTL('a' = '1 h') */ k, COUNT(*) AS n FROM a GROUP BY k;\n";
    for (insert, keeps_rows) in [
        ("o SELECT x.k, x.n + y.n FROM x JOIN y ON x.k = y.k", false),
        ("o SELECT y.k, x.n + g.n FROM x JOIN y ON x.k = y.k JOIN g ON g.k = y.k", false),
        ("o SELECT * FROM x WHERE k IN (SELECT k FROM b)", false),
        ("o SELECT * FROM x WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.k = x.k)", false),
        ("o SELECT * FROM x WHERE NOT EXISTS (SELECT 1 FROM y WHERE y.k = x.k)", true),
        ("o SELECT * FROM x WHERE n IN (SELECT v FROM a)", true),
        ("o SELECT x.k, y.n FROM x JOIN y ON x.k = y.k AND x.n = y.n", true),
        ("o SELECT x.k, y.n FROM x LEFT JOIN y ON x.k = y.k", true),
        ("o SELECT x.k, v FROM x JOIN a ON x.k = a.k", true),
        ("o SELECT x.k, n FROM x JOIN hops ON x.k = hops.k", true),
        ("o SELECT x.k, h.n FROM x JOIN h ON x.k = h.k", true),
        ("o SELECT /*+ STATE_TTL('x' = '1 h') */ x.k, y.n FROM x JOIN y ON x.k = y.k", true),
        ("r SELECT x.k, y.n FROM x JOIN y ON x.k = y.k", true),
    ] {
        let lines = outcome(&declared(), &format!("{tables}INSERT INTO {insert}"));
        let kinds = lines.iter().find(|line| line.starts_with('=')).unwrap_or_else(|| panic!("{lines:#?}"));
        assert_eq!(kinds.contains("upsert_by_key"), keeps_rows, "{insert}: {kinds}");
    }
}

#[test]
fn groups_that_forget_sooner_than_their_input_bring_a_warning() {
    let groups = "SELECT k, MAX(v) AS n FROM a GROUP BY k";
    let ranked = "SELECT v AS n FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) = 1";
    let priced = "SELECT w AS n
        FROM (SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1) AS l
        JOIN b FOR SYSTEM_TIME AS OF l.t ON l.k = b.k";
    for (all, own, input, is_warned) in [
        ("1 d", "1 h", priced, true),
        ("1 d", "1 h", groups, true),
        ("0", "1 h", groups, true),
        ("1 h", "1 h", groups, false),
        ("1 h", "1 d", groups, false),
        ("1 d", "1 h", ranked, true),
        ("1 h", "1 h", "SELECT /*+ STATE_TTL('b' = '1 d') */ a.v AS n FROM a LEFT JOIN b USING (k)", false),
        ("1 d", "1 h", "SELECT COUNT(*) AS n FROM a LEFT JOIN b ON a.k = b.k", false),
        ("1 h", "1 h", "SELECT /*+ STATE_TTL('a' = '0 s') */ k, MAX(v) AS n FROM a GROUP BY k", true),
        ("1 d", "1 h", "SELECT k, MAX(v) AS n FROM endless GROUP BY k", true),
        ("1 d", "1 h", "SELECT a.v AS n FROM a LEFT JOIN b ON a.k = b.k", true),
        ("1 h", "1 h", "SELECT /*+ STATE_TTL('a' = '1 d') */ a.v AS n FROM a LEFT JOIN b ON a.k = b.k", true),
        ("1 d", "1 h", "SELECT a.v AS n FROM a JOIN b ON a.k = b.k", false),
    ] {
        let query = format!("SELECT /*+ STATE_TTL('j' = '{own}') */ n, COUNT(*) FROM ({input}) j GROUP BY n");
        let lines = outcome(&declared(), &format!("SET 'table.exec.state.ttl' = '{all}';\n{query}"));
        assert!(lines.iter().any(|line| line.starts_with('=')), "{lines:#?}");
        assert_eq!(lines.iter().any(|line| line.contains("forgotten sooner")), is_warned, "{all}: {query}");
    }
}

#[test]
fn distinct_maps_are_refused_at_their_aggregate() {
    let lines = outcome(&declared(), "SELECT COUNT(DISTINCT (k, m)) FROM a");
    assert!(lines[0].starts_with("! line 1, column 16: COUNT(DISTINCT ...) cannot compare"), "{lines:?}");
}

#[test]
fn watermark_by_timestampadd_is_a_constant_delay() {
    let operators = |watermark: &str| {
        let script = format!(
            "CREATE TABLE w (n INT, t TIMESTAMP(3), WATERMARK FOR t AS {watermark})
            WITH ('connector' = 'filesystem', 'path' = 'w', 'format' = 'json'); TABLE w"
        );
        let steps = Session::new().prepare(&script, &BTreeMap::new(), &FakeConnectors).ok()?;
        let Some(Step::Select(prepared, _)) = steps.last() else { panic!("a query") };
        Some(Vec::from_iter(prepared.job.operators.iter().map(|operator| operator.settings.clone())))
    };
    let expected = operators("t - INTERVAL '5' SECOND").expect("it is right");
    assert_eq!(operators("TIMESTAMPADD(SECOND, -5, t)"), Some(expected));
    for other in ["TIMESTAMPADD(SECOND, 5, t)", "TIMESTAMPADD(MONTH, -1, t)", "TIMESTAMPADD(SECOND, -n, t)"] {
        let settings = operators(other).expect("it is a time");
        assert!(settings.iter().any(|settings| settings.contains_key("progress")), "{other}");
    }
}

#[test]
fn unnest_of_an_outer_column_is_refused_as_that() {
    for (from, reason) in [
        ("UNNEST(a.tags) x(tag), b", "only if it is alone in its FROM"),
        ("b, UNNEST(tags) x(tag)", "ARRAY_CONTAINS"),
        ("UNNEST(other.tags) x(tag)", "there is no table or column 'other'"),
    ] {
        let query = format!("SELECT k FROM a WHERE EXISTS (SELECT 1 FROM {from} WHERE tag = 'x')");
        let lines = outcome(&declared(), &query);
        assert!(lines.len() == 1 && lines[0].contains(reason), "{lines:?}");
    }
}

#[test]
fn query_in_from_is_refused_where_its_conditions_on_the_outer_query_cannot_wait() {
    let own = "(SELECT k FROM b WHERE b.k = a.k) x";
    for (from, reason) in [
        (format!("z LEFT JOIN {own} ON z.k = x.k"), "an outer join may leave it out"),
        (format!("{own} RIGHT JOIN z ON z.k = x.k"), "an outer join may leave it out"),
        ("(SELECT COUNT(*) FROM b WHERE b.k = a.k)".to_owned(), "aggregates and no GROUP BY"),
        ("(SELECT k FROM b WHERE b.k = a.k UNION SELECT k FROM z)".to_owned(), "compare them outside"),
        ("(SELECT k FROM z UNION ALL (SELECT a.k FROM b))".to_owned(), "compare them outside"),
        ("(SELECT k FROM b WHERE b.k = other.k UNION SELECT k FROM z)".to_owned(), "no table or column"),
    ] {
        let lines = outcome(&declared(), &format!("SELECT k FROM a WHERE EXISTS (SELECT 1 FROM {from})"));
        assert!(lines.len() == 1 && lines[0].contains(reason), "{lines:?}");
    }
}
