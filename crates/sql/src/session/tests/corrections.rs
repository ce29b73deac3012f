//! Which changes reach a sink, times in their precision, and the plans of batches.

use weir_graph::SubmittedOperator;
use weir_graph::plan::plan;
use weir_graph::state_change::verdicts;
use weir_graph::updating::EVERY_CHANGE;

use super::*;

const SINKS: &str = "
    CREATE TABLE topic (page STRING PRIMARY KEY NOT ENFORCED, n BIGINT) WITH ('connector' = 'upsert-kafka',
      'topic' = 't', 'properties.bootstrap.servers' = 'localhost:1', 'key.format' = 'json', 'value.format' = 'json');
    CREATE TABLE cache (page STRING PRIMARY KEY NOT ENFORCED, n BIGINT)
    WITH ('connector' = 'redis', 'url' = 'redis://localhost:1');
    CREATE TABLE shown (page STRING, n BIGINT) WITH ('connector' = 'print');";

fn planned(script: &str) -> PreparedJob {
    let steps = prepare(&mut Session::new(), &format!("{TABLES}{SINKS}{script}"));
    match steps.unwrap_or_else(|problems| panic!("{script}: {problems:?}")).pop() {
        Some(Step::Insert(prepared) | Step::Select(prepared, _)) => prepared,
        other => panic!("no job: {other:?}"),
    }
}

fn operators(script: &str) -> Vec<SubmittedOperator> {
    planned(script).job.operators
}

fn setting(operators: &[SubmittedOperator], name: &str) -> String {
    let values = operators.iter().filter_map(|operator| operator.settings.get(name));
    values.map(|value| value.to_string().replace(['"', '\\'], "")).collect()
}

#[test]
fn kafka_gets_every_change_unless_mini_batches_merge_an_aggregate_or_a_ranking() {
    let joined = "SELECT a.page, b.id FROM clicks a LEFT JOIN clicks b ON a.id = b.id";
    let counted = "SELECT page, COUNT(*) FROM clicks GROUP BY page, id";
    let latest =
        "SELECT page, id FROM clicks QUALIFY ROW_NUMBER() OVER (PARTITION BY page ORDER BY t DESC) = 1";
    let enriched = format!("SELECT a.page, b.id FROM clicks a LEFT JOIN ({latest}) b ON a.page = b.page");
    let off = "SET 'table.exec.mini-batch.enabled' = 'false';";
    let no_latency = "SET 'table.exec.mini-batch.allow-latency' = '0';";
    for (settings, table, query, expected) in [
        ("", "topic", joined, "join upsert_by_key"),
        ("", "topic", enriched.as_str(), "join upsert_by_key"),
        ("", "cache", joined, ""),
        ("", "topic", counted, ""),
        ("", "topic", latest, ""),
        (off, "topic", counted, "group_aggregate upsert_by_key"),
        (off, "topic", latest, "last_by_key"),
        (no_latency, "shown", counted, "group_aggregate"),
    ] {
        let all = operators(&format!("{settings} INSERT INTO {table} {query}"));
        let unmerged = all.iter().filter(|operator| operator.settings.contains_key(EVERY_CHANGE));
        let kinds = Vec::from_iter(unmerged.map(|operator| operator.kind.as_str()));
        assert_eq!(kinds.join(" "), expected, "{settings} {table} {query}");
    }
}

#[test]
fn conflict_clause_holds_for_new_rows_or_warns() {
    for (table, action, rule, warns) in [
        ("topic", "NOTHING", "first", false),
        ("cache", "ERROR", "error", false),
        ("topic", "DEDUPLICATE", "", false),
        ("shown", "NOTHING", "", true),
    ] {
        let prepared =
            planned(&format!("INSERT INTO {table} SELECT page, id FROM clicks ON CONFLICT DO {action}"));
        assert_eq!(setting(&prepared.job.operators, "on_conflict"), rule, "{table} {action}");
        let has_warning = prepared.warnings.iter().any(|warning| warning.reason.contains("ON CONFLICT"));
        assert_eq!(has_warning, warns, "{table} {action}");
    }
}

#[test]
fn times_are_cut_unless_they_have_six_digits() {
    let script = |digits: u8| {
        format!(
            "CREATE TABLE pings (ts TIMESTAMP({digits}), stops ARRAY<ROW<opens TIMESTAMP({digits})>>)
             WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
             INSERT INTO shown SELECT 'all', COUNT(stops) FROM pings GROUP BY ts"
        )
    };
    let columns = setting(&operators(&script(3)), "columns");
    assert!(columns.contains("sql_cut(ts, ") && columns.contains("sql_cut|3"), "{columns}");
    assert!(!setting(&operators(&script(6)), "columns").contains("sql_cut"));
}

#[test]
fn restore_warns_of_texts_that_are_read_in_another_zone() {
    let plan_in = |zone: &str, option: &str| {
        let script = format!(
            "SET 'table.local-time-zone' = '{zone}';
             CREATE TABLE pings (truck STRING, ts TIMESTAMP_LTZ(3))
             WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json'{option});
             INSERT INTO shown SELECT truck, COUNT(DISTINCT ts) FROM pings GROUP BY truck"
        );
        plan(&planned(&script).job, &FakeConnectors).expect("it is right")
    };
    let warns = |new| {
        let found = verdicts(&plan_in("UTC", ""), &new, &FakeConnectors);
        found.iter().flat_map(|verdict| &verdict.risks).any(|risk| risk.reason.contains("'ts' in another"))
    };
    assert!(warns(plan_in("Asia/Tokyo", "")));
    assert!(!warns(plan_in("Asia/Tokyo", ", 'weir.source.time_zones' = '{ts: UTC}'")));
}

#[test]
fn another_precision_is_refused_only_for_times_in_state() {
    let refusals = |query: &str, digits: u8| {
        let [old, new] = [3, digits].map(|digits| {
            let script = format!(
                "CREATE TABLE pings (truck STRING, ts TIMESTAMP({digits}))
                 WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
                 INSERT INTO shown {query}"
            );
            plan(&planned(&script).job, &FakeConnectors).expect("it is right")
        });
        let problems = verdicts(&old, &new, &FakeConnectors).into_iter().flat_map(|verdict| verdict.problems);
        String::from_iter(problems.map(|problem| problem.reason))
    };
    for digits in [0, 6] {
        for key in ["ts", "ts + INTERVAL '1' HOUR"] {
            let reason = refusals(&format!("SELECT 'all', COUNT(*) FROM pings GROUP BY {key}"), digits);
            assert!(reason.contains(&format!("precision was 3 and is now {digits}")), "{reason}");
        }
        let filtered = "SELECT truck, COUNT(*) FROM pings WHERE ts IS NOT NULL GROUP BY truck";
        assert_eq!(refusals(filtered, digits), "");
    }
}

#[test]
fn only_times_that_meet_a_whole_key_keep_their_microseconds() {
    let tables = "
        CREATE TABLE pings (ts TIMESTAMP(3), sent TIMESTAMP(3),
          later AS ts + INTERVAL '1' HOUR, seen AS PROCTIME())
        WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
        CREATE TABLE changes (day_ts TIMESTAMP(3) PRIMARY KEY NOT ENFORCED, edited TIMESTAMP(3))
        WITH ('connector' = 'filesystem', 'path' = 'changes.json', 'format' = 'debezium-json');
        CREATE TABLE stored (day_ts TIMESTAMP(3), edited TIMESTAMP(3))
        WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://localhost:1/db', 'table-name' = 'stored');";
    let lookup = "stored FOR SYSTEM_TIME AS OF p.seen";
    for (other, condition, expected) in [
        ("stored", "p.ts = o.day_ts", "day_ts edited sent ts"),
        ("changes", "p.ts = o.day_ts", "edited sent"),
        ("changes", "p.later = o.day_ts", "edited sent"),
        ("changes", "p.ts = o.edited", "edited sent ts"),
        (
            "(SELECT MAX(day_ts) AS day_ts, MAX(edited) AS edited FROM changes)",
            "p.sent = o.day_ts",
            "edited ts",
        ),
        ("(SELECT * FROM changes UNION ALL SELECT * FROM stored)", "p.ts = o.day_ts", "edited sent"),
        (lookup, "p.ts = o.day_ts", "edited sent"),
    ] {
        let query = format!("SELECT ts, sent, day_ts, edited FROM pings p JOIN {other} AS o ON {condition}");
        // A lookup names its columns after their table.
        let columns = setting(&operators(&format!("{tables} {query}")), "columns").replace("stored.", "");
        let names = ["day_ts", "edited", "sent", "ts"].into_iter();
        let cut = Vec::from_iter(names.filter(|name| columns.contains(&format!("sql_cut({name},"))));
        assert_eq!(cut.join(" "), expected, "{query}");
    }
}

#[test]
fn time_of_day_keeps_its_fraction() {
    let all = operators(
        "CREATE TABLE shops (opens TIME, breaks ARRAY<TIME(3)>)
         WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
         SELECT * FROM shops",
    );
    assert!(!setting(&all, "columns").contains("sql_cut"));
}

#[test]
fn row_with_a_forbidden_null_does_not_take_its_key() {
    let all = operators(
        "CREATE TABLE firsts (page STRING PRIMARY KEY NOT ENFORCED, n BIGINT NOT NULL)
         WITH ('connector' = 'redis', 'url' = 'redis://localhost:1');
         INSERT INTO firsts SELECT page, NULLIF(id, 0) FROM clicks ON CONFLICT DO NOTHING",
    );
    let kinds = Vec::from_iter(all.iter().map(|operator| operator.kind.as_str()));
    assert!(kinds.ends_with(&["filter", "upsert_by_key", "redis_sink"]), "{kinds:?}");
}

#[test]
fn source_skips_no_row_whose_cut_time_meets_a_condition() {
    let table = "CREATE TABLE pings (ts TIMESTAMP(3))
        WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://localhost:1/db', 'table-name' = 'pings');";
    for (test, time, expected) in [
        ("=", "05.123", "[[AND, [>=, ts, 05.123], [<=, ts, 05.999999]]]"),
        ("<=", "05.123", "[[<=, ts, 05.999999]]"),
        ("<", "05.123", "[[<, ts, 05.123]]"),
        ("<", "05.1235", "[[<=, ts, 05.999999]]"),
        ("<>", "05.1235", "[[IS NOT NULL, ts]]"),
    ] {
        let query = format!("SELECT ts FROM pings WHERE ts {test} TIMESTAMP '2026-03-14 08:00:{time}'");
        let pushed = setting(&operators(&format!("{table}{query}")), "needed_rows");
        assert_eq!(pushed.replace("2026-03-14 08:00:", ""), expected, "{query}");
    }
}

#[test]
fn source_that_refuses_fields_knows_the_columns_that_the_query_leaves_out() {
    for (option, knows_all) in [
        ("'weir.source.unknown_fields' = 'refuse'", true),
        ("'weir.unknown_fields' = 'refuse'", true),
        ("'weir.source.unknown_fields' = 'ignore'", false),
    ] {
        let script = format!(
            "CREATE TABLE pings (truck STRING, speed INT)
             WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json', {option});
             SELECT truck FROM pings"
        );
        assert_eq!(setting(&operators(&script), "schema").contains("speed"), knows_all, "{option}");
    }
}

#[test]
fn rounded_sums_of_a_variance_are_refused() {
    let job =
        |call: &str| planned(&format!("INSERT INTO shown SELECT page, {call} FROM clicks GROUP BY page")).job;
    // The aggregates that Weir 0.2 had for `VAR_POP(id)`.
    let mut old = job("COUNT(id) * 2");
    let aggregates = old.operators.iter_mut().find_map(|operator| operator.settings.get_mut("aggregates"));
    let Some(weir_core::Value::List(aggregates)) = aggregates else { panic!("it has no aggregates") };
    let sums =
        ["sum(sql_math(CAST(id AS DOUBLE), 'SQUARE')) AS sum_id", "sum(CAST(id AS DOUBLE)) AS sum_id0"];
    aggregates.splice(..0, sums.map(weir_core::Value::from));

    let [old, new] = [old, job("VAR_POP(id)")].map(|job| plan(&job, &FakeConnectors).expect("it is right"));
    let found = verdicts(&old, &new, &FakeConnectors);
    let group = found.iter().find(|verdict| verdict.kind == "group_aggregate").expect("it has state");
    assert!(!group.problems.is_empty(), "{group:?}");
}

#[test]
fn sessions_that_were_measured_in_local_time_are_refused() {
    let job = |window: &str| {
        let script = format!(
            "SET 'table.local-time-zone' = 'Europe/Berlin';
             CREATE TABLE pings (truck STRING, t TIMESTAMP_LTZ(3), WATERMARK FOR t AS t)
             WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
             INSERT INTO shown SELECT truck, COUNT(*) FROM pings
             GROUP BY truck, {window}(t, INTERVAL '5' MINUTE)"
        );
        planned(&script).job
    };
    // Weir 0.3 put sessions behind the same shift to local time as other windows.
    let (mut old, new) = (job("TUMBLE"), job("SESSION"));
    let sessions = new.operators.iter().find_map(|operator| operator.settings.get("window"));
    let window = old.operators.iter_mut().find_map(|operator| operator.settings.get_mut("window"));
    window.expect("it has windows").clone_from(sessions.expect("it has sessions"));

    let [old, new] = [old, new].map(|job| plan(&job, &FakeConnectors).expect("it is right"));
    let problems = verdicts(&old, &new, &FakeConnectors).into_iter().flat_map(|verdict| verdict.problems);
    let reasons = String::from_iter(problems.map(|problem| problem.reason));
    assert!(reasons.contains("its event time was a shifted event time"), "{reasons}");
}

#[test]
fn key_or_option_without_effect_gives_a_warning() {
    let keyed = "CREATE TABLE best (page STRING PRIMARY KEY NOT ENFORCED, n BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv');
        INSERT INTO best SELECT page, COUNT(*) FROM clicks GROUP BY page";
    let idle = "CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'scan.watermark.idle-timeout' = '1 s');
        SELECT n FROM g";
    let latency = "SET 'table.exec.mini-batch.allow-latency' = '5 s';";
    for (script, expected) in [
        (format!("{latency} SELECT 1"), Some("mini-batch.enabled")),
        (format!("{latency} SET 'table.exec.mini-batch.enabled' = 'true'; SELECT 1"), None),
        ("SET 'table.exec.emit.early-fire.delay' = '5 s'; SELECT 1".to_owned(), Some("early-fire.enabled")),
        (idle.to_owned(), Some("no WATERMARK")),
        (format!("{keyed}, id"), Some("PRIMARY KEY has no effect")),
        (keyed.to_owned(), None),
    ] {
        let warnings = planned(&script).warnings;
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{script}: {warnings:?}");
        assert!(expected.is_none_or(|part| warnings[0].reason.contains(part)), "{warnings:?}");
    }
}

const BATCH: &str = "SET 'execution.runtime-mode' = 'batch';
    CREATE TABLE sales (page STRING, id BIGINT) WITH ('connector' = 'filesystem', 'path' = 's', 'format' = 'csv');";

#[test]
fn batch_sorts_for_a_running_total() {
    let insert = "INSERT INTO shown SELECT page, SUM(id) OVER (PARTITION BY page ORDER BY id) FROM sales";
    let operators = operators(&format!("{BATCH}{insert}"));
    assert_eq!(operators.iter().filter(|operator| operator.kind == "join").count(), 1);
}

/// A sort holds whole partitions in memory, so it gets no rows that joins could spill.
#[test]
fn running_total_sorts_only_its_subtotals_and_leaves_other_functions_their_plans() {
    let insert = "INSERT INTO shown SELECT page,
        SUM(id) OVER (ORDER BY page) + COUNT(*) OVER (ORDER BY p) + MAX(id) OVER ()
        FROM (SELECT *, PROCTIME() AS p FROM sales)";
    let operators = planned(&format!("{BATCH}{insert}")).job.operators;
    let sorts = operators.iter().filter(|operator| operator.settings.get("emit") == Some(&"at_end".into()));
    let inputs = Vec::from_iter(sorts.map(|sort| sort.inputs[0].as_str()));
    assert!(matches!(inputs[..], [only] if only.contains("final_rows")), "{inputs:?}");
}

#[test]
fn batch_avoids_a_cross_product_on_request() {
    let reorder = "SET 'table.optimizer.join-reorder-enabled' = 'true';";
    let insert = "INSERT INTO shown SELECT a.page, b.id FROM sales a, sales b, sales c
        WHERE c.page = a.page AND b.id = c.id";
    let products = |operators: &[SubmittedOperator]| {
        let has_no_key = |join: &&SubmittedOperator| {
            join.settings.get("left_key") == Some(&weir_core::Value::List(Vec::new()))
        };
        operators.iter().filter(has_no_key).count()
    };
    assert_eq!(products(&operators(&format!("{BATCH}{reorder}{insert}"))), 0);
    assert_eq!(products(&operators(&format!("{BATCH}{insert}"))), 1);
    let stream = planned(&format!("{BATCH}{reorder} RESET 'execution.runtime-mode'; {insert}"));
    assert_eq!(products(&stream.job.operators), 1);
    assert!(stream.warnings.iter().any(|warning| warning.reason.contains("is 'batch'")));
}
