//! Which watermarks wait for the end of their input.

use weir_core::EventTime;
use weir_graph::OperatorKind;
use weir_graph::late_rows::{waits_for_end, with_watermark_held};
use weir_graph::plan::PlannedRole;
use weir_graph::rebuild::Ceiling;

use super::*;

/// Windows over the union of the sources `src` and `other`.
fn windowed(is_per_row: bool) -> JobPlan {
    let operators = vec![
        source(),
        SubmittedOperator { uid: "other".into(), ..source() },
        operator("both", "union", &["src", "other"], &[]),
        operator("wm", "watermark", &["both"], &[("column", "t".into()), ("per_row", is_per_row.into())]),
        window("win", "wm", "a"),
        operator("sink", "out", &["win"], &[]),
    ];
    plan(&job(2, operators), &FakeCatalog).expect("the job is right")
}

#[test]
fn watermark_waits_only_if_all_its_input_ends_and_is_not_replayed() {
    let uid = "wm".into();
    assert!(waits_for_end(&windowed(false), &uid, |_| true));
    assert!(!waits_for_end(&windowed(true), &uid, |_| true));
    assert!(!waits_for_end(&windowed(false), &uid, |source| source.uid.as_str() == "src"));
    let untimed = job(2, vec![source(), watermark(), operator("sink", "out", &["wm"], &[])]);
    assert!(!waits_for_end(&plan(&untimed, &FakeCatalog).unwrap(), &uid, |_| true));
}

#[test]
fn waiting_watermark_gets_the_lowest_ceiling() {
    let plan = windowed(false);
    let planned = plan.operators_in(PlannedRole::Operator).find(|of| of.kind == "watermark").unwrap();
    let Some(OperatorKind::Watermark(strategy)) = with_watermark_held(&plan, planned, |_| true).read_kind()
    else {
        panic!("it is a watermark");
    };
    assert_eq!(strategy.ceiling, Some(Ceiling::At(EventTime::MIN)));
}
