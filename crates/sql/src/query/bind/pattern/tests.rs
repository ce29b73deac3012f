//! What `MATCH_RECOGNIZE` becomes, what is refused, and which changes keep its state. `weir-graph` checks
//! each job, with real expressions.

use std::collections::BTreeMap;

use expect_test::expect;
use weir_graph::state_change::state_changes;

use crate::session::tests::FakeConnectors;
use crate::session::{PreparedJob, ResultStream, Session, Step};

const TABLES: &str = "
    CREATE TABLE a (k INT, v BIGINT, tags ARRAY<STRING>, place ROW<x INT>, t TIMESTAMP_LTZ(3),
      p AS PROCTIME(), WATERMARK FOR t AS t)
    WITH ('connector' = 'filesystem', 'path' = 'a', 'format' = 'json');
    CREATE TABLE sink (k INT, n BIGINT) WITH ('connector' = 'blackhole');";

/// The last step of a script whose first line is 1, or its problems.
fn prepare(script: &str) -> Result<Step, String> {
    let mut session = Session::new();
    session.prepare(TABLES, &BTreeMap::new(), &FakeConnectors).expect("the tables are right");
    match session.prepare(script, &BTreeMap::new(), &FakeConnectors) {
        Ok(mut steps) => Ok(steps.pop().expect("a step")),
        Err(problems) => Err(problems.iter().map(|problem| format!("{problem}\n")).collect()),
    }
}

/// The columns of a query, the settings of its pattern, and its warnings.
fn planned(query: &str) -> String {
    let Step::Select(PreparedJob { job, warnings, .. }, ResultStream { columns, .. }) =
        prepare(query).unwrap_or_else(|problems| panic!("{problems}"))
    else {
        panic!("it is a query")
    };
    let columns: Vec<String> =
        columns.iter().map(|column| format!("{} {}", column.name, column.sql_type)).collect();
    let kinds: Vec<&str> = job.operators.iter().map(|operator| operator.kind.as_str()).collect();
    let mut lines = vec![columns.join(", "), kinds.join(" ")];
    for (name, value) in job.operators.iter().filter(|is| is.kind == "pattern").flat_map(|is| &is.settings) {
        lines.push(format!("{name}: {}", value.to_string().replace(['"', '\\'], "")));
    }
    lines.extend(warnings.iter().map(ToString::to_string));
    lines.join("\n") + "\n"
}

#[test]
fn clause_becomes_the_settings_of_a_pattern() {
    let query = "SET 'pattern.preference' = 'flink'; SELECT * FROM a MATCH_RECOGNIZE (
        PARTITION BY k ORDER BY t, v DESC
        MEASURES CLASSIFIER() AS c, MATCH_NUMBER() AS n, FINAL COUNT(U.*) AS u, RUNNING AVG(END.v) AS mean,
          PREV(FIRST(A.place.x, 1), 2) AS x, NEXT(B.tags[1]) AS tag, FINAL LAST(CLASSIFIER()) AS last_one
        ALL ROWS PER MATCH OMIT EMPTY MATCHES AFTER MATCH SKIP TO END
        PATTERN (A+?(B|C){2,}{- B?? -} /* both */ PERMUTE(C, END*?))
        SUBSET U = (A, B) DEFINE A AS v > PREV(v), END AS SUM(U.v) > END.v)";
    expect![[r#"
        k INT, t TIMESTAMP_LTZ(3), v BIGINT, c STRING, n BIGINT, u BIGINT, mean BIGINT, x INT, tag STRING, last_one STRING, tags ARRAY<STRING>, place ROW<x INT>, p TIMESTAMP_LTZ(3)
        file_source project watermark processing_time project pattern project
        after_match_skip: to END
        define: {A: (v > prev(v)), END: (sum(U.v) > END.v)}
        measures: [classifier() AS c, match_number() AS n, FINAL count(U.*) AS u, (sum(END.v) / count(END.v)) AS mean, prev(first(sql_field(A.place, 'x'), 1), 2) AS x, next(sql_item(B.tags, 1)) AS tag, FINAL last(classifier()) AS last_one]
        order_by: [v DESC NULLS LAST]
        partition: [k]
        pattern: A+?(B|C){2,}{- B?? -} PERMUTE(C, END*?)
        preference: flink
        rows: all_omit_empty
        subsets: {U: [A, B]}
    "#]].assert_eq(&planned(query));
}

#[test]
fn time_of_a_match_is_a_time_attribute() {
    let query = "WITH m AS (SELECT * FROM a MATCH_RECOGNIZE (ORDER BY p MEASURES MATCH_PROCTIME() AS found
          PATTERN (A B) WITHIN INTERVAL '1' MINUTE EMIT TIMEOUT DEFINE B AS v > 0) AS r WHERE r.is_timeout)
        SELECT COUNT(*) AS n FROM TABLE(TUMBLE(TABLE m, DESCRIPTOR(found), INTERVAL '1' HOUR))
        GROUP BY window_start, window_end";
    expect![[r#"
        n BIGINT
        file_source project watermark processing_time project pattern filter project window project
        after_match_skip: to next row
        define: {B: (v > 0)}
        emit_timeout: true
        measures: [match_rowtime() AS found]
        pattern: A B
        rows: one
        within: 1 min
    "#]]
    .assert_eq(&planned(query));
}

#[test]
fn provisional_matches_are_upserts() {
    let query =
        "SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES MATCH_ROWTIME(t) AS found
        PATTERN (A{3}) WITHIN INTERVAL '5' SECOND EMIT EARLY)";
    expect![[r#"
        k INT, found TIMESTAMP_LTZ(3), match_id STRING, is_final BOOLEAN
        file_source project watermark project pattern project
        after_match_skip: to next row
        emit_early: true
        measures: [match_rowtime() AS found]
        partition: [k]
        pattern: A{3}
        rows: one
        within: 5 s
    "#]]
    .assert_eq(&planned(query));
}

#[test]
fn mistakes_are_refused_at_their_place() {
    let clauses = [
        "ORDER BY v MEASURES A.v AS x PATTERN (A)",
        "ORDER BY t DESC MEASURES A.v AS x PATTERN (A)",
        "PARTITION BY k + 1 ORDER BY t PATTERN (A)",
        "ORDER BY t MEASURES A.v AS x PATTERN (A B{2,1})",
        "ORDER BY t MEASURES A.v AS x PATTERN (A $)",
        "ORDER BY t MEASURES Up.v AS x PATTERN (UP B)",
        "ORDER BY t MEASURES A.vv AS x PATTERN (A)",
        "ORDER BY t MEASURES SUM(A.v + B.v) AS x PATTERN (A B)",
        "ORDER BY t MEASURES SUM(PREV(v)) AS x PATTERN (A)",
        "ORDER BY t MEASURES LAST(v, k) AS x PATTERN (A)",
        "ORDER BY t MEASURES A.v AS x PATTERN (A) DEFINE A AS FINAL MAX(v) > 0",
        "ORDER BY t MEASURES A.v AS x PATTERN (A) DEFINE C AS v > 0",
        "ORDER BY t MEASURES A.v AS v ALL ROWS PER MATCH PATTERN (A)",
        "ORDER BY t MEASURES A.v AS x PATTERN (A) WITHIN INTERVAL '1' MONTH",
        "ORDER BY t MEASURES A.v AS x PATTERN (A) EMIT TIMEOUT",
        "ORDER BY t MEASURES A.v AS x PATTERN (A) DEFINED A AS TRUE",
    ];
    let problems = |clause| prepare(&format!("SELECT * FROM a MATCH_RECOGNIZE (\n{clause})")).err();
    expect![[r#"
        line 2, column 10: ORDER BY of MATCH_RECOGNIZE needs a time attribute, and this is none; its input has p, t
        line 2, column 10: a pattern sees rows from old to new; leave out DESC
        line 2, column 14: a pattern is partitioned and ordered by columns; compute this in a view before
        line 2, column 46: at least 2 and at most 1 times is never
        line 2, column 41: a stream has no anchors; say in a condition that PREV(x) or NEXT(x) IS NULL
        line 2, column 21: the pattern has no variable 'Up'; it has UP, B (did you mean 'UP'?)
        line 2, column 23: there is no column 'vv' (did you mean 'v'?)
        line 2, column 31: one argument reads the rows of one variable, and this one reads those of A
        line 2, column 25: PREV cannot stand inside an aggregate or another navigation
        line 2, column 21: LAST takes a value, and after it may have a number up to 1000
        line 2, column 60: FINAL MAX needs the whole match; it may stand in MEASURES, not in DEFINE
        line 2, column 49: the pattern has no variable 'C'; it has A (did you mean 'A'?)
        line 2, column 28: the result has a column 'v' already
        line 2, column 58: WITHIN takes an interval of days to seconds above zero, like INTERVAL '10' MINUTE
        line 1, column 17: EMIT TIMEOUT needs WITHIN after the pattern
        line 2, column 42: expected WITHIN, EMIT TIMEOUT, EMIT EARLY, SUBSET or DEFINE, found DEFINED
    "#]].assert_eq(&clauses.map(|clause| problems(clause).expect("it is wrong")).concat());
}

#[test]
fn constants_may_change_with_a_savepoint_and_variables_may_not() {
    let query =
        "INSERT INTO sink SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES B.v AS n
        PATTERN (S{3,} B) WITHIN INTERVAL '10' MINUTE DEFINE S AS v < 2, B AS v > SUM(S.v) * 100)";
    let plan = |query: &str| {
        let Ok(Step::Insert(prepared)) = prepare(query) else { panic!("it is right: {query}") };
        weir_graph::plan::plan(&prepared.job, &FakeConnectors).expect("it was checked")
    };
    let refused = |from: &str, to: &str| {
        let problems = state_changes(&plan(query), &plan(&query.replace(from, to)), &FakeConnectors);
        problems.into_iter().map(|problem| problem.field).collect::<Vec<_>>().join(" ")
    };
    let allowed =
        [("< 2", "< 2.5"), ("100", "50"), ("{3,}", "{4,9}"), ("'10'", "'20'"), ("B.v AS", "COUNT(*) AS")];
    assert_eq!(allowed.map(|(from, to)| refused(from, to)).concat(), "");
    assert_eq!([refused("S{3,} B", "B S{3,}"), refused("SUM(S.v) *", "")], ["pattern", "define.B"]);
    let named = query.replace("SELECT *", "SELECT k, n");
    let all_rows = named.replace("AS n", "AS n ALL ROWS PER MATCH");
    let problems = state_changes(&plan(&named), &plan(&all_rows), &FakeConnectors);
    assert!(problems.iter().any(|problem| problem.field == "rows"), "{problems:?}");
}
