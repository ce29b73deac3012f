//! Tests of the `history` and the late rows of a temporal join. `join/tests.rs` has the others.

use weir_core::EventTime;
use weir_graph::descriptor::JoinType;
use weir_graph::join::{JoinTiming, WHOLE_HISTORY};
use weir_testkit::Runner;

use crate::join::tests::Case;

fn with_history(history: i64) -> Case {
    let timing = JoinTiming::Temporal { max_wait: None, flag_column: None, is_on_arrival: false, history };
    Case::new(JoinType::Inner, timing)
}

/// A version of one key for each even second up to 40.
fn versions() -> String {
    let rows = Vec::from_iter((1..=20).map(|number| format!("x {number} {}", 2 * number)));
    format!("rows@1 {}", rows.join(" | "))
}

/// The main rows of a transcript, and how many were late.
fn results(transcript: &str) -> (Vec<&str>, usize) {
    let rows = transcript.lines().filter_map(|line| line.strip_prefix("  main x "));
    (rows.collect(), transcript.matches("late {").count())
}

#[test]
fn rows_within_the_history_meet_the_versions_of_their_times_and_older_ones_are_late() {
    let mut runner = with_history(30_000_000).runner();
    runner.run(&format!("{}\nwm 41", versions()));
    runner.operator().spill().expect("the store is there");
    let transcript = runner.run("rows x 0 39 | x 0 11 | x 0 12 | x 0 25");
    assert_eq!(
        results(&transcript),
        (vec!["0 12 x 6 12", "0 25 x 12 24", "0 39 x 19 38"], 1),
        "{transcript}"
    );
}

#[test]
fn history_outlasts_the_end_of_the_input() {
    for history in [60_000_000, WHOLE_HISTORY] {
        let [mut drained, mut runner] = [(); 2].map(|()| with_history(history).runner());
        drained.run(&format!("{}\nwm 41\nwm max", versions()));
        runner.restore(drained.snapshot(), EventTime::MIN).expect("its own state");
        let transcript = runner.run("wm 42\nrows x 0 1 | x 0 3");
        assert_eq!(results(&transcript), (vec!["0 3 x 1 2"], 0), "{transcript}");
    }
}

#[test]
fn late_row_meets_the_current_version_if_that_was_valid_and_downstream_takes_the_result() {
    for (may_emit_late, expected) in [(true, (vec!["0 5 x 2 5", "0 7 x 2 5"], 2)), (false, (vec![], 4))] {
        let case = with_history(0);
        let (mut context, clock) = case.context();
        context.may_emit_late = may_emit_late;
        let operator = crate::join::create(&case.join, &context).expect("it was planned");
        let mut runner = Runner::new(operator, &context, clock);
        runner.run("rows@1 x 1 1 | x 2 5 | x 3 20\nwm 9");
        let transcript = runner.run("rows x 0 7 | x 0 4 | y 0 7 | x 0 5");
        assert_eq!(results(&transcript), expected, "{transcript}");
    }
}

/// So a restore, after which such a row is late too, loses no version that the subtask would have had.
#[test]
fn row_behind_a_replaced_version_is_late_once_the_join_has_stopped_waiting() {
    for (max_wait, is_on_arrival) in [(Some(5_000_000), false), (None, true)] {
        let timing = JoinTiming::Temporal { max_wait, flag_column: None, is_on_arrival, history: 0 };
        let mut runner = Case::new(JoinType::Inner, timing).runner();
        runner.run("rows@1 x 1 1 | x 2 8");
        runner.input_watermarks(&[EventTime(9_000_000), EventTime(0)]);
        runner.run("clock 6");
        let transcript = runner.run("rows x 1 7");
        assert_eq!(results(&transcript), (vec![], 1), "{transcript}");
    }
}
