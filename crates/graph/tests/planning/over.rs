//! The default lead after which `over` dates a row back.

use super::*;

/// The `date_back_after` of a count on arrival over this range, behind a watermark with this delay.
fn planned_lead(range: &str, delay: &str, given: Option<&str>) -> Option<Value> {
    let call = Value::from([("call", "count(*) AS n".into()), ("range", range.into())]);
    let settings = [("emit", "on_arrival".into()), ("calls", Value::List(vec![call]))];
    let mut frames = operator("frames", "over", &["wm"], &settings);
    frames.settings.extend(given.map(|lead| ("date_back_after".to_owned(), Value::from(lead))));
    let mut timed = watermark();
    timed.settings.insert("max_out_of_orderness".to_owned(), delay.into());
    let sink = operator("sink", "out", &["frames"], &[]);
    let planned = plan(&job(1, vec![source(), timed, frames, sink]), &FakeCatalog).expect("it is valid");
    let mut operators = planned.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.find_map(|step| planned.with_clock_settings(step).settings.get("date_back_after").cloned())
}

#[test]
fn rows_are_dated_back_after_the_longest_of_range_delay_and_a_minute() {
    assert_eq!(planned_lead("5 min", "5 s", None), Some(Value::from("5 min")));
    assert_eq!(planned_lead("5 min", "1 h", None), Some(Value::from("1 h")));
    assert_eq!(planned_lead("5 s", "5 s", None), Some(Value::from("1 min")));
    assert_eq!(planned_lead("5 min", "1 h", Some("10 s")), Some(Value::from("10 s")));
    assert_eq!(planned_lead("5 min", "unbounded", None), None);
}
