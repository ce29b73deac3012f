//! Which jobs may leave bad records out.

use weir_graph::bad_records::{SHARE_OF_REPLAYS, needs_every_record};

use super::*;

#[test]
fn only_a_job_that_ends_and_allows_no_bad_record_needs_every_record() {
    let needs_all = |budget: &[(&str, &str)], is_bounded: bool| {
        let mut job = job(1, vec![source(), operator("out", "out", &["src"], &[])]);
        let keys = budget.iter().map(|(key, value)| (format!("dead-letters.budget.{key}"), (*value).into()));
        job.config.extend(keys);
        needs_every_record(&plan(&job, &FakeCatalog).unwrap(), |_| is_bounded)
    };
    let no_bad_record = [("share", "0 %"), ("min-bad-records", "1"), ("then", "fail")];
    assert!(needs_all(&[], true));
    assert!(needs_all(&no_bad_record, true));
    assert!(!needs_all(&[], false));
    assert!(!needs_all(&no_bad_record, false));
    assert!(!needs_all(&no_bad_record[..2], true), "an alarm lets the job go on");
    assert!(!needs_all(&[("share", SHARE_OF_REPLAYS)], true));
}

#[test]
fn stored_keys_for_the_first_bad_record_become_a_budget_unless_the_job_has_one() {
    let allows_none = |keys: &[(&str, &str)]| {
        let mut job = job(1, vec![source(), operator("out", "out", &["src"], &[])]);
        job.config.extend(keys.iter().map(|(key, value)| (format!("dead-letters.{key}"), (*value).into())));
        plan(&job, &FakeCatalog).unwrap().options.budget.map(|budget| budget.allows_no_bad_record())
    };
    assert_eq!(allows_none(&[("fail-on-first", "true")]), Some(true));
    assert_eq!(allows_none(&[("fail-on-first", "false")]), None);
    assert_eq!(allows_none(&[("fail-on-first", "true"), ("tolerated-operators", "src")]), Some(true));
    assert_eq!(allows_none(&[("fail-on-first", "true"), ("budget.share", "1 %")]), Some(false));
}
