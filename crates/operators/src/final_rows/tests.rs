//! Tests of `final_rows.rs`: a script, a re-computation, and cuts.

use expect_test::expect;
use proptest::prelude::*;

use crate::cut_runs::runs;
use crate::updating_runs::*;

proptest! {
    #![proptest_config(weir_testkit::cases(24))]

    #[test]
    fn rows_that_are_left_leave_at_the_end(batches in batches()) {
        let planned = operator(UPDATING, "kind: final_rows");
        check_model(&planned, &batches, |rows| rows.iter().map(print_row).collect());
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(6))]

    #[test]
    fn runs_go_on_wherever_they_are_cut(run in runs(1, print_updating)) {
        check_cut(UPDATING, "kind: final_rows", &run);
    }
}

#[test]
fn rows_of_any_type_are_counted_and_sorted() {
    let columns = "v BIGINT, list ARRAY<INT>, __weir_change TINYINT NOT NULL";
    let script = "rows 1 [1] 0 | 1 [2] 0 | 2 - 0 | 2 - 0\nwm 1\nrows 1 [1] 3 | 3 [] 3\nwm max\nend";
    expect![[r#"
        > rows 1 [1] 0 | 1 [2] 0 | 2 - 0 | 2 - 0
        > wm 1
          wm 1
        > rows 1 [1] 3 | 3 [] 3
          bad bad-record-retraction: a row is taken back that is not there: it never came, or its state has expired <- {"v":3,"list":[],"__weir_change":3}
        > wm max
        > end
          main (v list)
          main 2 -
          main 2 -
          main 1 [2]
          wm max
    "#]].assert_eq(&transcript(columns, "kind: final_rows, order_by: [v DESC]", script));
}

#[test]
fn stop_without_drain_emits_nothing() {
    let columns = "v BIGINT, __weir_change TINYINT NOT NULL";
    assert_eq!(transcript(columns, "kind: final_rows", "rows 1 0\nend"), "> rows 1 0\n> end\n");
}
