//! Tests of `rules.rs` and of its check: scripts, and a model that decides each event by itself.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, Clock, EventTime, OutputTag};
use weir_graph::OperatorKind;
use weir_graph::document::read_value;
use weir_graph::rules::{Rules, appended, decision_fields, switch_off_notice, verdict_schema};
use weir_operator_api::{Gauges, OperatorContext};
use weir_testkit::{FakeClock, Runner, context, schema};

mod aggregates;
mod patterns;

const EVENTS: &str = "k STRING, v BIGINT, t TIMESTAMP*";

fn settings(text: &str) -> Rules {
    let fields = read_value(text, "test").expect("it is YAML");
    match OperatorKind::read_planned("rules", "op", fields.as_map().expect("it is a map")) {
        Ok(OperatorKind::Rules(rules)) => rules,
        other => panic!("{other:?}"),
    }
}

/// A clock on which everything takes a second.
#[derive(Debug, Default)]
struct SlowMachine {
    clock: FakeClock,
    /// The thread waits for a processor all that time.
    is_starved: bool,
    /// An evaluation takes a second, and not a tenth.
    is_very_slow: bool,
}

impl Clock for SlowMachine {
    fn wall_unix_us(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        self.clock.advance(Duration::from_millis(if self.is_very_slow { 1000 } else { 100 }));
        self.clock.monotonic()
    }

    fn thread_time(&self) -> Duration {
        if self.is_starved { Duration::ZERO } else { self.monotonic() }
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.clock.sleep(duration)
    }
}

fn subtask_with(text: &str, change: impl FnOnce(&mut OperatorContext)) -> Runner {
    let output = appended(&schema(EVENTS), decision_fields());
    let (mut context, clock) = context(vec![schema(EVENTS), verdict_schema()], output);
    change(&mut context);
    Runner::new(super::create(&settings(text), &context).expect("it was planned"), &context, clock)
}

fn subtask(text: &str) -> Runner {
    subtask_with(text, |_| {})
}

fn offered_schema() -> SchemaRef {
    schema("rule STRING")
}

fn check_with(text: &str, change: impl FnOnce(&mut OperatorContext)) -> Runner {
    let (mut context, clock) = context(vec![schema(EVENTS), offered_schema()], verdict_schema());
    change(&mut context);
    Runner::new(super::check::create(&settings(text), &context).expect("it was planned"), &context, clock)
}

/// Leads rules through the check to some subtasks.
fn offer(check: &mut Runner, rules: &[impl AsRef<str>], subtasks: &mut [&mut Runner]) {
    let texts = Arc::new(StringArray::from_iter_values(rules));
    check.batch(1, Batch::new(RecordBatch::try_new(offered_schema(), vec![texts]).expect("it fits"), 0));
    for verdicts in check.recorder.batches(OutputTag::Main) {
        subtasks.iter_mut().for_each(|subtask| subtask.batch(1, Batch::new(verdicts.clone(), 0)));
    }
    check.recorder.take();
}

/// The action for one event.
fn action(subtask: &mut Runner, value: i64) -> String {
    let transcript = subtask.run(&format!("rows a {value} 1"));
    let decision = transcript.lines().rfind(|line| line.starts_with("  main")).expect("it is decided");
    decision.split_whitespace().nth(4).expect("it has an action").to_owned()
}

#[test]
fn decisions_name_rules_and_values_and_shadows_their_differences() {
    let mut subtask = subtask(
        "rules:
        - {id: big, when: 'v > :limit', parameters: {limit: 10}, action: block, score: 2}
        - {id: big, version: 2, mode: shadow, when: 'v BETWEEN 8 AND 20', action: review}
        - {id: known, when: \"k IN (:keys) OR k = ':keys'\", parameters: {keys: [b, c]}, action: review, score: 1}",
    );
    expect![[r#"
        > rows a 1 1 | a 9 2 | b 11 3 | a 30 4 | a - 5
          main (k v t* action score rule rule_version fired skipped revision)
          main a 1 1 allow 0.0 - - [] - 3
          main a 9 2 allow 0.0 - - [] - 3
          shadow (k v t* rule rule_version active_version difference action shadow_action shadow_values)
          shadow a 9 2 big 2 1 shadow_only allow review "{\"v\":9}"
          (more)
          main b 11 3 block 3.0 big 1 [{rule: big, version: 1, action: block, score: 2.0, values: {"v":11}}, {rule: known, version: 1, action: review, score: 1.0, values: {"k":"b"}}] - 3
          main a 30 4 block 2.0 big 1 [{rule: big, version: 1, action: block, score: 2.0, values: {"v":30}}] - 3
          shadow b 11 3 big 2 1 both block review "{\"v\":11}"
          shadow a 30 4 big 2 1 active_only block allow "{\"v\":30}"
          (more)
          main a - 5 allow 0.0 - - [] - 3
    "#]].assert_eq(&subtask.run("rows a 1 1 | a 9 2 | b 11 3 | a 30 4 | a - 5"));
}

#[test]
fn rules_wait_for_the_barrier_except_before_the_first() {
    let (mut check, mut subtask) = (check_with("{}", |_| {}), subtask("{}"));
    assert_eq!(action(&mut subtask, 5), "-", "no rule has come yet");
    offer(&mut check, &["{id: a, when: v > 1, action: review}"], &mut [&mut subtask]);
    assert_eq!(action(&mut subtask, 5), "review");
    subtask.snapshot();
    offer(&mut check, &["{id: a, version: 2, when: v > 1, action: block}"], &mut [&mut subtask]);
    assert_eq!(action(&mut subtask, 5), "review");
    subtask.snapshot();
    assert_eq!(action(&mut subtask, 5), "block");
}

#[test]
fn subtask_that_a_barrier_does_not_pass_switches_like_the_others() {
    let (mut check, mut passed, mut aborted) = (check_with("{}", |_| {}), subtask("{}"), subtask("{}"));
    for (version, wanted, before) in [(1, "review", "review"), (2, "block", "review")] {
        let rule = format!("{{id: a, version: {version}, when: v > 1, action: {wanted}}}");
        offer(&mut check, &[rule], &mut [&mut passed, &mut aborted]);
        assert_eq!([action(&mut passed, 5), action(&mut aborted, 5)], [before; 2]);
        passed.snapshot();
        aborted
            .operator()
            .as_coordinated()
            .expect("it is provided")
            .on_lost_barrier()
            .expect("the rule was accepted");
        assert_eq!([action(&mut passed, 5), action(&mut aborted, 5)], [wanted; 2]);
    }
}

#[test]
fn refused_rules_leave_the_old_version_running() {
    let initial = "rules: [{id: a, when: v > 1, action: review}]";
    let (mut check, mut subtask) = (check_with(initial, |_| {}), subtask(initial));
    check.run("rows a 0 1 | a 0 2");
    let rules = [
        "no rule",
        "{id: a, when: v > 1, action: review}",
        "{id: a, when: v > 2}",
        "{id: a, version: 2, when: w > 2}",
        "{id: a, version: 2, when: v > 2, action: burn}",
        "{id: a, version: 2, when: 'v > :limt', parameters: {limit: 1}}",
        "{id: a, version: 2, when: 10 / v > 2}",
    ];
    offer(&mut check, &rules, &mut [&mut subtask]);
    expect![[r#"
          bad bad-record-rule-refused: a record is no rule: expected a rule with id, version and when, found text <- no rule
          bad bad-record-rule-refused: version 1 of the rule 'a' is refused: there is another version 1 of the rule 'a' already; give this one a greater version <- {id: a, when: v > 2}
          bad bad-record-rule-refused: version 2 of the rule 'a' is refused: no column 'w'; did you mean 'k'?; there are: k, v, t <- {id: a, version: 2, when: w > 2}
          bad bad-record-rule-refused: version 2 of the rule 'a' is refused: the action 'burn' is not one of allow, review, block <- {id: a, version: 2, when: v > 2, action: burn}
          bad bad-record-rule-refused: version 2 of the rule 'a' is refused: there is no parameter 'limt'; did you mean 'limit'? <- {id: a, version: 2, when: 'v > :limt', parameters: {limit: 1}}
          bad bad-record-rule-refused: version 2 of the rule 'a' is refused: it fails for 2 of 2 recent events: division by zero <- {id: a, version: 2, when: 10 / v > 2}
    "#]].assert_eq(&subtask.recorder.transcript().replace("  bad ", "bad "));
    assert_eq!(action(&mut subtask, 5), "review");
}

#[test]
fn failing_rule_is_switched_off_alone_until_its_next_version() {
    let initial = "rules: [{id: a, when: 10 / v > 0, action: block}, {id: b, when: v < 9, action: review}]";
    let (mut first, mut second) = (subtask(initial), subtask(initial));
    first.run(&"rows a 0 1\n".repeat(9));
    assert_eq!(action(&mut first, 5), "block");
    expect![[r#"
        > rows a 0 1
          main a 0 1 review 0.0 b 1 [{rule: b, version: 1, action: review, score: 0.0, values: {"v":0}}] a 2
          bad bad-record-rule-switched-off: version 1 of the rule 'a' is switched off: it failed for 10 of the last 11 events: division by zero <- {"action":"block","id":"a","mode":"active","version":1,"when":"10 / v > 0"}
        > rows a 5 1
          main a 5 1 review 0.0 b 1 [{rule: b, version: 1, action: review, score: 0.0, values: {"v":5}}] a 2
    "#]].assert_eq(&first.run("rows a 0 1\nrows a 5 1"));
    let mut restored = subtask(initial);
    restored.restore([second.snapshot(), first.snapshot()].concat(), EventTime::MIN).expect("it fits");
    assert_eq!(action(&mut restored, 5), "review");
    let mended = "{id: a, version: 2, when: v > 0, action: block}";
    offer(&mut check_with(initial, |_| {}), &[mended], &mut [&mut restored]);
    restored.snapshot();
    assert_eq!(action(&mut restored, 5), "block");
}

#[test]
fn slow_rule_is_refused_or_switched_off() {
    let slow = |context: &mut OperatorContext| context.clock = Arc::new(SlowMachine::default());
    let mut subtask = subtask_with("rules: [{id: a, when: v > 1, action: block}]", slow);
    let actions: Vec<String> = (0..6).map(|_| action(&mut subtask, 5)).collect();
    assert_eq!(actions, ["block", "block", "block", "block", "block", "allow"]);
    offer(&mut check_with("{}", slow), &["{id: b, when: v > 1}"], &mut [&mut subtask]);
    assert!(subtask.recorder.transcript().contains("more than 50 us per row"));
}

/// Without recent events there is no dry run, and a rule could take minutes for each of five batches.
#[test]
fn very_slow_rule_never_gets_a_whole_batch() {
    let slow = |context: &mut OperatorContext| {
        context.clock = Arc::new(SlowMachine { is_very_slow: true, ..SlowMachine::default() });
    };
    let mut subtask = subtask_with("rules: [{id: a, when: v > 1, action: block}]", slow);
    let transcript = subtask.run("rows a 5 1 | a 5 1");
    assert!(transcript.contains("when it was tried on 1"), "{transcript}");
    assert_eq!(action(&mut subtask, 5), "allow");
}

#[test]
fn rule_is_not_slow_because_its_thread_waits_for_a_processor() {
    let starved = |context: &mut OperatorContext| {
        context.clock = Arc::new(SlowMachine { is_starved: true, ..SlowMachine::default() });
    };
    let mut subtask = subtask_with("rules: [{id: a, when: v > 1, action: review}]", starved);
    assert!((0..20).all(|_| action(&mut subtask, 5) == "review"));
    offer(&mut check_with("{}", starved), &["{id: b, when: v > 1, action: block}"], &mut [&mut subtask]);
    assert_eq!(action(&mut subtask, 5), "block");
}

#[test]
fn thread_time_of_the_system_counts_work_and_no_waiting() {
    let clock = weir_operator_api::SystemClock::default();
    let began = clock.thread_time();
    std::thread::park_timeout(Duration::from_millis(50));
    let (spent, passed) = (clock.thread_time() - began, clock.monotonic());
    let is_known = cfg!(all(target_os = "linux", target_pointer_width = "64"));
    assert!(!is_known || spent < passed / 2, "{spent:?} of {passed:?}");
    assert!((0..10_000_000).any(|_| clock.thread_time() > began + spent));
}

/// One event in a batch that failed excused any time.
#[test]
fn slow_rule_is_slow_also_where_it_fails() {
    let slow = |context: &mut OperatorContext| context.clock = Arc::new(SlowMachine::default());
    let mut subtask = subtask_with("rules: [{id: a, when: 10 / v > 0}]", slow);
    assert!(subtask.run(&"rows a 0 1 | a 1 1\n".repeat(5)).contains("more than 50 us per row"));
    let mut check = check_with("{}", slow);
    check.run("rows a 0 1 | a 1 1");
    offer(&mut check, &["{id: b, when: 10 / v > 0}"], &mut [&mut subtask]);
    assert!(subtask.recorder.transcript().contains("more than 50 us per row"));
}

/// Counting began anew after 10,000 events, and ten failures right after that were all that it knew.
#[test]
fn few_failures_are_few_wherever_they_come() {
    let rules = settings("rules: [{id: a, when: 10 / v > 0}]");
    let mut running = super::Running::new(&rules.initial[0], &rules, &schema(EVENTS), &Default::default());
    for (row, count) in [("a 1 1", 10_000), ("a 0 1", 10)] {
        let records = weir_testkit::rows::read_rows(&schema(EVENTS), &vec![row; count].join(" | "));
        running.evaluate(&Batch::new(records, 0), &[], &rules, &FakeClock::default());
    }
    assert_eq!(running.off_reason(), None);
}

#[test]
fn rule_that_another_subtask_has_switched_off_is_off_here_too() {
    let initial = "rules: [{id: a, version: 2, when: v > 1, action: block}]";
    let mut told = subtask(initial);
    told.operator().as_coordinated().expect("it is provided").on_notice(&switch_off_notice("a", "1"));
    assert_eq!(action(&mut told, 5), "block", "that was another version");
    told.operator().as_coordinated().expect("it is provided").on_notice(&switch_off_notice("a", "2"));
    assert!(told.run("rows a 5 1").ends_with("allow 0.0 - - [] a 2\n"), "skipped, and no second alarm");
}

/// The check accepted it, and every subtask failed on its text, again after each restart.
#[test]
fn rule_that_grows_too_long_is_refused() {
    let (mut check, mut subtask) = (check_with("{}", |_| {}), subtask("{}"));
    let as_json = format!("{{id: a, when: v > 1, note: '{}'}}", "\"".repeat(40_000));
    let (when, list) = ("v IN (:l) OR ".repeat(1000), "1, ".repeat(1000));
    let filled = format!("{{id: b, when: '{when} false', parameters: {{l: [{list}]}}}}");
    offer(&mut check, &[as_json, filled], &mut [&mut subtask]);
    let messages = subtask.recorder.bad_records().into_iter().map(|bad| bad.message + "\n");
    expect![[r#"
        version 1 of the rule 'a' is refused: as JSON it cannot be read: a rule of 80063 bytes; at most 65536
        version 1 of the rule 'b' is refused: with its parameters the condition has more than 65536 bytes; put long lists into a table, and look them up before the rules
    "#]].assert_eq(&messages.collect::<String>());
}

/// The versions that have some gauge.
fn shown(gauges: &Gauges) -> BTreeSet<String> {
    let labels = gauges.all().into_iter().flat_map(|(name, _)| name.labels);
    labels.filter(|(label, _)| *label == "version").map(|(_, version)| version).collect()
}

/// `weir rules rollback` passed over a version that had run, or wrote one again that never had.
#[test]
fn version_is_refused_or_accepted_and_never_both() {
    let (gauges, mut subtask) = (Gauges::default(), subtask("{}"));
    let mut check = check_with("{}", |context| context.gauges = gauges.clone());
    let rules = [
        "{id: a, when: v > 1, action: review}",
        "{id: a, when: v > 2}",
        "{id: a, version: 2, when: w > 1}",
        "{id: a, version: 2, when: v > 1, action: block}",
    ];
    offer(&mut check, &rules, &mut [&mut subtask]);
    assert_eq!(Vec::from_iter(shown(&gauges)), ["2"]);
    assert_eq!(action(&mut subtask, 5), "review");
}

/// Each heartbeat carried the gauges of all versions that had ever run.
#[test]
fn replaced_versions_leave_no_gauges() {
    let (gauges, mut check) = (Gauges::default(), check_with("{}", |_| {}));
    let mut subtask = subtask_with("{}", |context| context.gauges = gauges.clone());
    for version in 1..=3 {
        offer(&mut check, &[format!("{{id: a, version: {version}, when: v > 1}}")], &mut [&mut subtask]);
    }
    assert_eq!(Vec::from_iter(shown(&gauges)), ["3"]);
}

/// Before the first barrier, and with `switch: on_arrival`, subtasks get a rule at different moments.
#[test]
fn restored_subtasks_have_the_rules_of_all() {
    let (mut check, mut early, mut late) = (check_with("{}", |_| {}), subtask("{}"), subtask("{}"));
    offer(&mut check, &["{id: a, when: v > 1, action: review}"], &mut [&mut early, &mut late]);
    let newer = "{id: a, version: 2, when: v > 1, action: block}";
    offer(&mut check, &[newer], &mut [&mut late]);
    let mut restored = subtask("{}");
    restored.restore([late.snapshot(), early.snapshot()].concat(), EventTime::MIN).expect("it fits");
    assert_eq!(action(&mut restored, 5), "block");
    let mut restored_check = check_with("{}", |_| {});
    restored_check.restore(check.snapshot(), EventTime::MIN).expect("it fits");
    offer(&mut restored_check, &["{id: a, version: 2, when: v > 9}"], &mut [&mut restored]);
    assert_eq!(restored.recorder.bad_records().len(), 1, "the check remembers the versions");
}

proptest! {
    #![proptest_config(weir_testkit::cases(40))]
    /// Of the versions that are no shadows and are valid for the time of an event, the greatest decides.
    #[test]
    fn decisions_do_not_depend_on_the_order_of_versions(
        versions in prop::collection::vec((0usize..4, prop::option::of(0i64..6), 0i64..4), 1..7)
            .prop_map(|versions| versions.into_iter().zip(1i64..).collect::<Vec<_>>())
            .prop_shuffle(),
    ) {
        let modes = ["active", "active", "shadow", "off"];
        let text = |((mode, from, limit), version): &((usize, Option<i64>, i64), i64)| {
            let from = from.map(|from| format!(", valid_from: '1970-01-01T00:00:0{from}Z'"));
            let (from, mode) = (from.unwrap_or_default(), modes[*mode]);
            format!("{{id: a, version: {version}, mode: {mode}, when: v > {limit}, action: block{from}}}")
        };
        let (mut check, mut subtask) = (check_with("{}", |_| {}), subtask("{}"));
        offer(&mut check, &versions.iter().map(text).collect::<Vec<_>>(), &mut [&mut subtask]);
        let rows: Vec<String> = (0..7).map(|time| format!("a 2 {time}")).collect();
        subtask.apply(&weir_testkit::events(&format!("rows {}", rows.join(" | ")), &[schema(EVENTS)])[0]);
        let decisions = subtask.recorder.rows(OutputTag::Main);
        prop_assert_eq!(decisions.len(), 7);
        for (time, decision) in (0i64..).zip(decisions) {
            let valid = versions.iter();
            let valid = valid.filter(|((mode, from, _), _)| *mode != 2 && from.unwrap_or(0) <= time);
            let expected = match valid.max_by_key(|(_, version)| *version) {
                None | Some(((3, ..), _)) => "- 0.0 - -".to_owned(),
                Some(((.., limit), version)) if 2 > *limit => format!("block 0.0 a {version}"),
                Some(_) => "allow 0.0 - -".to_owned(),
            };
            let expected = format!("a 2 {time} {expected} ");
            prop_assert!(decision.starts_with(&expected), "{decision}, not {expected}");
        }
    }
}

/// With 64 of 100 rows, one huge event in the middle was in all tries, and switched the rule off.
#[test]
fn no_event_is_in_all_tries_of_a_rule() {
    let counts = |rows_max, row_count| super::running::tried_counts(rows_max, row_count).collect::<Vec<_>>();
    assert_eq!([counts(0, 100), counts(0, 2), counts(10, 1000)], [vec![1, 8, 50], vec![1], vec![80, 500]]);
    assert_eq!([counts(0, 1), counts(100, 800)].concat(), [0; 0]);
}
