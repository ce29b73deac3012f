//! Which jobs may leave bad records out, and where their dead letters go.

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
fn switch_for_the_first_bad_record_is_refused_unless_it_is_off() {
    let planned = |value: &str| {
        let mut job = job(1, vec![source(), operator("out", "out", &["src"], &[])]);
        job.config.insert("dead-letters.fail-on-first".to_owned(), value.into());
        job.config.insert("dead-letters.tolerated-operators".to_owned(), "src".into());
        plan(&job, &FakeCatalog).map(|plan| plan.options.budget)
    };
    assert_eq!(planned("false").unwrap(), None);
    assert!(planned("true").unwrap_err()[0].reason.contains("'dead-letters.budget.share' to '0%'"));
}

/// Also of both phases of a window, of sinks, and of what the planner inserts; not of what is read by name,
/// nor of its own sink, whose refused letters would come back for ever.
#[test]
fn one_operator_takes_the_dead_letters_that_nobody_else_reads() {
    let newest = operator("newest", "last_by_key", &["wm"], &[("key", "a".into())]);
    let kept = operator("kept", "out", &["newest"], &[("keep", "a".into())]);
    let named = operator("named", "out", &["wm.dead_letter"], &[]);
    let all = operator("all", "filter", &["*.dead_letter"], &[("predicate", "code = x".into())]);
    let letters = SubmittedOperator { parallelism: Some(1), ..operator("letters", "out", &["all"], &[]) };
    let counts = operator("counts", "out", &["win"], &[]);
    check(
        &job(
            2,
            vec![all, letters, source(), watermark(), window("win", "wm", "a"), counts, newest, kept, named],
        ),
        expect_test::expect![[r#"
            src -> wm -> win -> named x2
              src Whole (a, b, c, t) Main->[1].0; DeadLetter->v3.0 Forward
              wm Whole (a, b, c, t) Main->[2].0; Main->v2.0 Hash { columns: [0] }; DeadLetter->[3].0
              win Local (a, slice_start, n) Raw->v1.0 Hash { columns: [0] }; Main->v1.1 Hash { columns: [0] }; DeadLetter->v3.0 Forward
              named Whole (code, operator, message, source, position, original, event_time, failed_at, job, job_id) DeadLetter->v3.0 Forward
            win -> counts x2
              win Final (a, window_start, window_end, window_time, n) Main->[1].0; DeadLetter->v3.0 Forward
              counts Whole (a, window_start, window_end, window_time, n) DeadLetter->v3.0 Forward
            newest -> kept~last_rows -> kept x2
              newest Whole (a, b, c, t, __weir_change) Main->[1].0; DeadLetter->v3.0 Forward
              kept~last_rows Whole (a, b, c, t) Main->[2].0; DeadLetter->v3.0 Forward
              kept Whole (a, b, c, t) DeadLetter->v3.0 Forward
            all x2
              all Whole (code, operator, message, source, position, original, event_time, failed_at, job, job_id) Main->v4.0 Rescale
            letters x1
              letters Whole (code, operator, message, source, position, original, event_time, failed_at, job, job_id) 
        "#]],
    );
}

#[test]
fn all_dead_letters_have_one_reader_and_no_other_input_beside_them() {
    let sink = |uid: &str, inputs: &[&str]| operator(uid, "out", inputs, &[]);
    check(
        &job(
            1,
            vec![
                source(),
                sink("out", &["src"]),
                sink("a", &["*.dead_letter"]),
                sink("b", &["*.dead_letter"]),
            ],
        ),
        expect_test::expect![[r#"
            operator 'b', inputs: 'a' takes all dead letters already: read them from one operator
        "#]],
    );
    let both = operator("both", "union", &["*.dead_letter", "src.dead_letter"], &[]);
    check(
        &job(1, vec![source(), sink("out", &["src"]), both, sink("a", &["both"])]),
        expect_test::expect![[r#"
            operator 'both', inputs: '*.dead_letter' takes the place of all other inputs: name it alone
        "#]],
    );
    let own =
        [sink("a", &["src.dead_letter"]), sink("b", &["out.dead_letter"]), sink("c", &["a.dead_letter"])];
    let all = [sink("d", &["b.dead_letter"]), sink("e", &["c.dead_letter"]), sink("f", &["d.dead_letter"])];
    let more =
        [sink("all", &["*.dead_letter"]), sink("g", &["e.dead_letter"]), sink("h", &["f.dead_letter"])];
    let operators = [source(), sink("out", &["src"])].into_iter().chain(own).chain(all).chain(more);
    assert!(plan(&job(1, operators.collect()), &FakeCatalog).is_ok(), "those of the last ones are left");
}

#[test]
fn records_go_only_where_a_letter_can_have_them() {
    let carried = |letters: &[&str], more: &[(&str, &str)]| {
        let mut operators = vec![
            source(),
            watermark(),
            operator("last", "last_by_key", &["wm"], &[("key", "a".into())]),
            operator("kept", "out", &["last"], &[("any", true.into())]),
            operator("keyed", "out", &["wm"], &[("key", "b".into())]),
        ];
        let reads = |input: &&str| operator("letters", "out", &[input], &[]);
        operators.extend(letters.iter().map(reads));
        let mut job = job(2, operators);
        job.config.extend(more.iter().map(|(key, value)| (key.to_string(), Value::from(*value))));
        let plan = plan(&job, &FakeCatalog).expect("it is a job");
        let head = |vertex: &weir_graph::Vertex| vertex.operators[0].uid.to_string();
        let edges = plan.edges.iter().filter(|edge| plan.carries_provenance(edge));
        let targets: Vec<_> = edges.map(|edge| head(&plan.vertices[edge.target.index()])).collect();
        (plan.notes_provenance(&plan.vertices[0]), targets.join(" "))
    };
    assert_eq!(carried(&["*.dead_letter"], &[]), (true, "keyed".to_owned()));
    assert_eq!(carried(&["wm.dead_letter"], &[]), (true, String::new()));
    let nothing = (false, String::new());
    assert_eq!(carried(&[], &[]), nothing);
    assert_eq!(carried(&["src.dead_letter"], &[]), nothing, "a source has its records");
    assert_eq!(carried(&["kept.dead_letter"], &[]), nothing, "its rows come from state");
    assert_eq!(carried(&["*.dead_letter"], &[("dead-letters.provenance", "false")]), nothing);
}
