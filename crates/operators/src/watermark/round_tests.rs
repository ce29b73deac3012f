//! Tests of the watermark in the rounds of a rebuild.

use weir_core::EventTime;
use weir_graph::descriptor::WatermarkStrategy;
use weir_graph::rebuild::Ceiling;
use weir_operator_api::OperatorContext;
use weir_testkit::{Runner, context, schema};

use super::tests::strategy;

/// One of two subtasks. Rows may be 5 s out of order, and splits are idle after 10 s.
fn subtask(ceiling: Option<Ceiling>) -> Runner {
    subtask_with(&WatermarkStrategy { ceiling, ..strategy() })
}

fn subtask_with(strategy: &WatermarkStrategy) -> Runner {
    let (context, clock) = context(vec![schema("t TIMESTAMP")], schema("t TIMESTAMP* NOT NULL"));
    let context = OperatorContext { parallelism: 2, ..context };
    let operator = super::create(strategy, &context);
    Runner::new(operator.expect("the strategy was planned"), &context, clock)
}

fn after(before: &mut Runner, ceiling: Option<Ceiling>) -> Runner {
    let mut next = subtask(ceiling);
    next.restore(before.snapshot(), EventTime::MIN).expect("the state fits");
    next
}

fn at(seconds: i64) -> Option<Ceiling> {
    Some(Ceiling::At(EventTime(seconds * 1_000_000)))
}

const NO_CEILING: Option<Ceiling> = Some(Ceiling::OfSplits);

/// The watermarks and the changes of idleness that follow from a script.
fn said(runner: &mut Runner, script: &str) -> String {
    let output = runner.run(script);
    let lines = output.lines().map(str::trim);
    lines.filter(|line| line.starts_with("wm") || line.starts_with("idle")).collect::<Vec<_>>().join(", ")
}

#[test]
fn silent_split_holds_the_watermark_which_ends_at_the_ceiling() {
    let mut round = subtask(at(50));
    assert_eq!(said(&mut round, "split add 0\nsplit add 1\nrows#0 90\nsplit wait 60\nsplit wait 60"), "");
    assert_eq!(said(&mut round, "rows#1 20"), "wm 14.999999");
    assert_eq!(said(&mut round, "split bound 1"), "wm 50");
    assert_eq!(said(&mut round, "split bound 0\nsplit none 60\nsplit none 60"), "");
}

#[test]
fn lowest_ceiling_holds_the_watermark_and_never_lets_the_subtask_idle() {
    let mut held = subtask(Some(Ceiling::At(EventTime::MIN)));
    let reads = "split add 0\nrows#0 90\nsplit wait 60\nsplit wait 60\nrows#0 20\nsplit finish 0";
    assert_eq!(said(&mut held, reads), "");
    assert_eq!(said(&mut held, "split none 60\nsplit none 60"), "");
}

#[test]
fn empty_split_holds_nothing_back_until_its_first_rows_except_in_a_round() {
    let reads = "split add 0\nsplit add 1\nrows#0 20\nsplit empty 1";
    assert_eq!(said(&mut subtask(at(50)), reads), "");
    let mut ordinary = subtask(None);
    assert_eq!(said(&mut ordinary, reads), "wm 14.999999");
    assert_eq!(said(&mut ordinary, "rows#1 21\nsplit empty 1\nrows#0 22"), "wm 15.999999");
}

#[test]
fn times_of_splits_outlast_rounds_without_rows() {
    let mut first = subtask(at(10));
    let reads = "split add 0\nsplit add 1\nrows#0 90\nrows#1 40\nsplit bound 0\nsplit bound 1\nsplit none 0";
    assert_eq!(said(&mut first, reads), "wm 10");
    let mut second = after(&mut first, at(20));
    let reads_nothing = "split add 0\nsplit add 1\nsplit bound 0\nsplit bound 1\nsplit none 0";
    assert_eq!(said(&mut second, reads_nothing), "wm 10, wm 20");
    let mut ordinary = after(&mut second, None);
    assert_eq!(said(&mut ordinary, "split add 0\nsplit add 1\nrows#1 99"), "wm 20, wm 84.999999");
    // No split has ended, so a subtask without splits does not wait for the next one.
    assert_eq!(said(&mut after(&mut second, None), "split none 0"), "wm 20, idle");
}

#[test]
fn split_that_turns_out_to_be_finished_is_not_kept() {
    let mut round = subtask(at(10));
    round.run("split add 0\nrows#0 90\nsplit bound 0\nsplit none 0\nsplit finish 0");
    assert_eq!(said(&mut after(&mut round, None), "split none 0\nwm max"), "wm 84.999999, wm max");
}

#[test]
fn subtask_that_has_read_everything_holds_no_other() {
    let ends = |ceiling, script: &str| said(&mut subtask(ceiling), &format!("{script}split none 0"));
    let two_splits = "split add 0\nsplit add 1\nrows#0 30\nsplit bound 0\nsplit bound 1\n";
    assert_eq!(ends(at(50), ""), "wm 50");
    assert_eq!(ends(at(50), two_splits), "wm 50");
    assert_eq!(ends(Some(Ceiling::At(EventTime::MAX)), two_splits), "wm 24.999999, wm max");
}

#[test]
fn without_a_ceiling_the_slowest_split_holds_the_watermark_for_the_next_round_and_run() {
    for [early, late] in [[0, 1], [1, 0]] {
        let bounds = format!("split bound {early}\nsplit bound {late}\nsplit none 0\nsplit none 60");
        let mut first = subtask(NO_CEILING);
        let reads = format!("split add 0\nsplit add 1\nrows#0 30\nrows#1 90\n{bounds}");
        assert_eq!(said(&mut first, &reads), "wm 24.999999");
        let mut second = after(&mut first, NO_CEILING);
        let reads = format!("split add 0\nsplit add 1\nrows#0 31\n{bounds}");
        assert_eq!(said(&mut second, &reads), "wm 24.999999, wm 25.999999");
        let reads = "split add 0\nsplit add 1\nrows#0 32\nrows#0 99";
        assert_eq!(said(&mut after(&mut second, None), reads), "wm 25.999999, wm 26.999999, wm 84.999999");
    }
}

#[test]
fn without_a_ceiling_only_an_idle_timeout_releases_an_empty_split() {
    let ends = |script: &str| {
        let timed = WatermarkStrategy { ceiling: NO_CEILING, ..strategy() };
        let patient = WatermarkStrategy { idle_timeout: None, ..timed.clone() };
        [timed, patient].map(|given| said(&mut subtask_with(&given), &format!("{script}split none 60")))
    };
    let reads = "split add 0\nrows#0 30\nsplit bound 1\nsplit bound 0\n";
    assert_eq!(ends(&format!("split add 1\n{reads}")), ["wm 24.999999", ""]);
    assert_eq!(ends(&format!("split queue 1\n{reads}")), ["", ""]);
    assert_eq!(ends("split add 0\nsplit bound 0\n"), ["idle", ""]);
    assert_eq!(ends(""), ["idle", "idle"]);
}

#[test]
fn without_a_ceiling_the_watermark_stays_at_the_last_finished_split() {
    let mut round = subtask(NO_CEILING);
    let reads =
        "split add 0\nsplit queue 1\nrows#0 90\nsplit bound 0\nrows#1 30\nsplit bound 1\nsplit none 0";
    assert_eq!(said(&mut round, reads), "wm 24.999999");
    assert_eq!(said(&mut round, "split finish 0\nsplit finish 1\nsplit none 60\nsplit none 60"), "");
}
