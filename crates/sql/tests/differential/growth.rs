//! Runs queries with a TTL over keys that never come again, and checks that no operator's state grows, and
//! that `EXPLAIN` marks the steps whose state would.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::{Batch, OutputTag, SplitIndex};
use weir_graph::config::{DERIVED_TTL, ENABLED};
use weir_graph::state_change::{StateBounds, verdicts};
use weir_graph::{JobPlan, SubmittedJob, SubmittedOperator};
use weir_operator_api::SplitEvent;
use weir_sql::session::{Session, Step};
use weir_testkit::read_rows;

use crate::attempt::{Attempt, Element};
use crate::catalog::{FakeConnectors, SINKS};
use crate::dice::Dice;
use crate::ledger::Ledger;

const TTL_S: i64 = 4;
const TABLES: &str = "
    CREATE TABLE a (k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
    WITH ('connector' = 'datagen');
    CREATE TABLE timeless (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');";
const GROUPS: &str = "SELECT SUM(v), COUNT(DISTINCT v) FROM a GROUP BY k";
const LEADERS: &str = "SELECT k, v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) = 1";
const LATEST: &str = "SELECT k, v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1";
const HAVING: &str = "SELECT k, MAX(v) FROM a GROUP BY k HAVING MAX(v) > 1";
const STAMPED: &str =
    "SELECT v, NOW() FROM (SELECT v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) <= 2)";
const FLAT: [&str; 7] = [
    GROUPS,
    LEADERS,
    LATEST,
    "SELECT n, COUNT(*) FROM (SELECT SUM(v) AS n FROM a GROUP BY k) GROUP BY n",
    "SELECT x.k, COUNT(y.v) FROM a x LEFT JOIN a y ON x.k = y.k GROUP BY x.k",
    "SELECT k, MAX(v) FROM a GROUP BY k UNION ALL SELECT v, COUNT(*) FROM a GROUP BY v",
    HAVING,
];

fn last_step(script: &str) -> Option<Step> {
    let script = format!("{TABLES} SET 'table.exec.state.ttl' = '{TTL_S} s'; {script}");
    Session::new().prepare(&script, &BTreeMap::new(), &FakeConnectors).expect("it is right").pop()
}

/// The job of a query into a sink that needs retractions.
fn job(query: &str, derived_ttl: &str) -> SubmittedJob {
    let Some(Step::Select(prepared, result)) = last_step(query) else { panic!("{query} is no query") };
    let (mut job, uid, kind) = (prepared.job, "result".to_owned(), SINKS[1].to_owned());
    job.operators.push(SubmittedOperator { uid, kind, inputs: vec![result.uid], ..Default::default() });
    job.config.insert(DERIVED_TTL.to_owned(), derived_ttl.into());
    job
}

fn plan(query: &str, derived_ttl: &str) -> JobPlan {
    weir_graph::plan::plan(&job(query, derived_ttl), &FakeConnectors).expect("it was planned before")
}

fn start(plan: &JobPlan) -> Attempt {
    with_splits(built(plan), 1)
}

fn built(plan: &JobPlan) -> Attempt {
    Attempt::new(plan, Dice::new(1)).expect("its operators can be built")
}

fn with_splits(mut attempt: Attempt, split_count: u32) -> Attempt {
    // Expired rows leave the disk only with a compaction.
    attempt.may_spill = false;
    let added = (0..split_count).map(|split| SplitEvent::Added(SplitIndex(split)));
    for event in added.chain([SplitEvent::Waited { waited_us: 0 }]) {
        attempt.send(0, OutputTag::Main, &Element::Split(event));
    }
    attempt.start().expect("it starts");
    attempt
}

fn feed(attempt: &mut Attempt, row: (i64, i64, i64)) {
    feed_split(attempt, 0, row);
}

fn feed_split(attempt: &mut Attempt, split: u32, (k, v, second): (i64, i64, i64)) {
    let (row, schema) =
        (BTreeMap::from([("k", k), ("v", v), ("ts", second)]), &attempt.subtasks[0].planned.output);
    let values = Vec::from_iter(schema.fields().iter().map(|field| row[field.name().as_str()].to_string()));
    let batch = Batch::of_split(read_rows(schema, &values.join(" ")), SplitIndex(split), 0);
    attempt.send(0, OutputTag::Main, &Element::Rows(batch));
    attempt.drain().expect("every retraction finds its row");
}

/// The kinds of the operators that hold clearly more after 30 TTLs than after 10.
fn growing(plan: &JobPlan) -> Vec<String> {
    let mut attempt = start(plan);
    let [early, late] = [0..10 * TTL_S, 10 * TTL_S..30 * TTL_S].map(|seconds| {
        seconds.for_each(|second| feed(&mut attempt, (second / 2, second, second)));
        Vec::from_iter(attempt.subtasks.iter_mut().map(|subtask| subtask.state_rows()))
    });
    assert!(early.iter().any(|rows| *rows > 1), "the job has no state");
    let grown = (0..early.len()).filter(|at| late[*at] > early[*at] + 2 * TTL_S as usize);
    grown.map(|at| attempt.subtasks[at].planned.kind.clone()).collect()
}

fn marks(settings: &str, query: &str) -> Vec<String> {
    let Some(Step::Text(text)) = last_step(&format!("{settings} EXPLAIN {query}")) else { panic!("no plan") };
    text.lines().filter_map(|line| Some(line.split_once("[UNBOUNDED: ")?.1.to_owned())).collect()
}

#[test]
fn state_of_every_operator_stays_flat_under_a_ttl() {
    for query in FLAT {
        assert_eq!(growing(&plan(query, ENABLED)), [""; 0], "{query}");
        assert_eq!(marks(&format!("SET '{DERIVED_TTL}' = '{ENABLED}';"), query), [""; 0], "{query}");
    }
}

#[test]
fn stored_job_without_derived_ttls_keeps_its_plan() {
    assert_eq!(growing(&plan(GROUPS, "auto")), ["changelog"]);
}

#[test]
fn state_of_a_plan_without_derived_ttls_is_refused_only_for_dropped_rows() {
    for query in FLAT {
        for verdict in verdicts(&plan(query, "auto"), &plan(query, ENABLED), &FakeConnectors) {
            let others = verdict.problems.iter().filter(|problem| !problem.reason.contains(DERIVED_TTL));
            let remarks = others.count() + verdict.risks.len() + verdict.notes.len();
            assert!(!verdict.is_new && remarks == 0, "{query}: {}", verdict.uid);
        }
    }
}

#[test]
fn row_far_ahead_of_the_watermark_is_retracted_also_after_a_restore_of_an_older_plan() {
    for (query, before) in [(HAVING, ENABLED), (LATEST, ENABLED), (LATEST, "auto")] {
        let mut old = with_splits(built(&plan(query, before)), 2);
        feed_split(&mut old, 1, (7, 2, 100 * TTL_S));
        let new = old.restart(&plan(query, ENABLED), &BTreeSet::new()).expect("the state fits");
        let mut new = with_splits(new, 2);
        // The streams before the changelog may have another form.
        for (_, ledger) in new.ledgers.iter_mut().filter(|(uid, _)| *uid != "result") {
            *ledger = Ledger::without_past();
        }
        feed_split(&mut new, 1, (8, 2, 100 * TTL_S));
        (0..10 * TTL_S).for_each(|second| feed(&mut new, (1, 5, second)));
        for k in [7, 8] {
            feed_split(&mut new, 1, (k, 3, 100 * TTL_S + 1));
        }
        // Only the watermark makes the groups flush here.
        (10 * TTL_S..12 * TTL_S).for_each(|second| feed(&mut new, (1, 5, second)));
        let rows = new.ledgers.remove("result").expect("rows have come").close();
        assert_eq!(rows.expect("each key has one row"), ["1 5", "7 3", "8 3"], "{query}, {before}");
    }
}

#[test]
fn changelog_that_has_kept_no_rows_cannot_begin_to() {
    let found = verdicts(&plan(HAVING, ENABLED), &plan(HAVING, "disabled"), &FakeConnectors);
    assert!(found.iter().any(|verdict| !verdict.problems.is_empty()));
}

/// Whether a `changelog` of the plan follows the TTL of its input.
fn has_derived_ttl(plan: &JobPlan) -> bool {
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.any(|operator| operator.kind == "changelog" && operator.settings.contains_key("feeder"))
}

#[test]
fn feeder_with_a_reader_of_upserts_keeps_its_plan() {
    let mut job = job(HAVING, ENABLED);
    let result = job.operators.last().expect("it has a sink").clone();
    job.operators.push(SubmittedOperator { uid: "other".to_owned(), kind: SINKS[0].to_owned(), ..result });
    let shared = weir_graph::plan::plan(&job, &FakeConnectors).expect("both sinks fit");
    assert_eq!([&plan(HAVING, ENABLED), &shared].map(has_derived_ttl), [true, false]);
}

#[test]
fn row_that_leads_for_many_ttls_is_retracted() {
    let mut attempt = start(&plan(LEADERS, ENABLED));
    for second in 0..12 * TTL_S {
        feed(&mut attempt, (7, if second == 10 * TTL_S { 1 } else { -second }, second));
    }
    let result = attempt.ledgers.remove("result").expect("rows have come");
    assert_eq!(result.close().expect("the key has one row"), ["7 1"]);
}

#[test]
fn only_an_endless_input_without_a_watermark_needs_running_time() {
    let (ending, groups) = ("(VALUES (1), (2)) AS e(k)", "(SELECT k, COUNT(*) AS n FROM a GROUP BY k) e");
    for (left, right, needs_clock, risk) in [
        ("a", "a e", false, None),
        ("a", ending, false, None),
        ("timeless", "a e", true, None),
        ("timeless", ending, true, None),
        ("timeless", groups, true, Some("count event time")),
    ] {
        let plan = plan(&format!("SELECT x.v, e.* FROM {left} x JOIN {right} ON x.k = e.k"), "auto");
        let bounds = StateBounds::of(&plan, &FakeConnectors);
        let steps = bounds.timeless_steps();
        assert_eq!(steps.len(), usize::from(needs_clock), "{left}, {right}");
        let found = steps.first().and_then(|uid| bounds.clock_risks.get(*uid));
        assert_eq!(found.is_some(), risk.is_some(), "{left}, {right}");
        assert!(found.zip(risk).is_none_or(|(found, risk)| found.contains(risk)), "{found:?}");
    }
}

#[test]
fn side_of_a_join_that_ends_has_no_ttl() {
    for stream in ["a", "timeless"] {
        let query = format!("SELECT x.v FROM {stream} x JOIN (VALUES (1), (2)) AS e(k) ON x.k = e.k");
        let plan = plan(&query, "auto");
        let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        let join = operators.find(|operator| operator.kind == "join").expect("it joins");
        let has_ttl = ["left_state_ttl", "right_state_ttl"].map(|name| join.settings.contains_key(name));
        assert_eq!(has_ttl, [true, false], "{stream}");
    }
}

#[test]
fn explain_marks_state_without_a_bound() {
    let (no_ttl, not_derived) =
        ("RESET 'table.exec.state.ttl';", format!("SET '{DERIVED_TTL}' = 'disabled';"));
    let drawn = STAMPED.replace("NOW()", "UUID()");
    let with_own = format!("{not_derived} SET 'table.exec.state.changelog-ttl' = '1 d';");
    for (settings, query, expected) in [
        (no_ttl, "SELECT k, COUNT(*) FROM a GROUP BY k", Some("no TTL]")),
        (no_ttl, "SELECT COUNT(DISTINCT k) FROM a", Some("no TTL]")),
        (no_ttl, "SELECT COUNT(k) FROM a", None),
        ("", "SELECT k, COUNT(*) FROM timeless GROUP BY k", None),
        ("", "SELECT MAX(n) FROM (SELECT COUNT(*) AS n FROM a GROUP BY k)", Some("while it is active")),
        (not_derived.as_str(), GROUPS, Some("changelog-ttl")),
        (with_own.as_str(), GROUPS, None),
        ("", STAMPED, Some("changelog-ttl")),
        (with_own.as_str(), STAMPED, None),
        ("", drawn.as_str(), Some("changelog-ttl")),
        (with_own.as_str(), drawn.as_str(), None),
    ] {
        let found = marks(settings, query);
        assert_eq!(found.len(), usize::from(expected.is_some()), "{query}: {found:?}");
        assert!(expected.is_none_or(|part| found[0].contains(part)), "{query}: {found:?}");
    }
}
