//! Tests of the three joins: random runs against nested loops over all rows, with spills and restores, and
//! scripts for what such a model does not say.

use std::collections::BTreeMap;
use std::time::Duration;

use expect_test::expect;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use weir_core::{EventTime, OutputTag};
use weir_graph::descriptor::JoinType::{self, *};
use weir_graph::join::{Join, JoinTiming, LEFT, RIGHT};
use weir_operator_api::OperatorContext;
use weir_testkit::{Event, RestoreCheck, RowDistribution, Runner, context, events, schema, seconds};

use crate::cut_runs::{KEY_GROUP_COUNT, word};

/// The rows that one side has got.
type SideRows = Vec<(Row, i64, bool)>;

const COLUMNS: [&str; 2] = ["k STRING, a BIGINT, t TIMESTAMP*", "rk STRING, b BIGINT, rt TIMESTAMP*"];
const TYPES: [JoinType; 6] = [Inner, Left, Right, Full, Semi, Anti];
pub(super) const FOREVER: JoinTiming = JoinTiming::Regular { state_ttls: [None, None] };
pub(super) const TEMPORAL: JoinTiming =
    JoinTiming::Temporal { max_wait: None, flag_column: None, is_on_arrival: false, history: 0 };

/// A join with the columns of its inputs.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) join: Join,
    pub(super) columns: [String; 2],
    pub(super) batch_rows: usize,
}

impl Case {
    pub(super) fn new(join_type: JoinType, timing: JoinTiming) -> Case {
        let keys = [vec!["k".to_owned()], vec!["rk".to_owned()]];
        let (null_equal, unique_keys) = (Vec::new(), [None, None]);
        let join = Join { keys, null_equal, unique_keys, condition: None, join_type, timing };
        Case { join, columns: COLUMNS.map(str::to_owned), batch_rows: 100 }
    }

    pub(super) fn changing(mut self, side: usize) -> Case {
        self.columns[side].push_str(", __weir_change TINYINT NOT NULL");
        self
    }

    pub(super) fn context(&self) -> (OperatorContext, std::sync::Arc<weir_testkit::FakeClock>) {
        let inputs = self.columns.each_ref().map(|columns| schema(columns));
        let output = self.join.output_schema([&inputs[LEFT], &inputs[RIGHT]]).expect("the names differ");
        let (context, clock) = context(inputs.to_vec(), output);
        (OperatorContext { batch_rows: self.batch_rows, key_group_count: KEY_GROUP_COUNT, ..context }, clock)
    }

    pub(super) fn runner(&self) -> Runner {
        let (context, clock) = self.context();
        Runner::new(super::create(&self.join, &context).expect("it was planned"), &context, clock)
    }

    /// Runs a script, and again with spills, slow checkpoints and a restore. Returns what the first run gave.
    pub(super) fn run(&self, script: &[String], (place, before, after): Cut) -> weir_testkit::Recorder {
        self.check(&script.join("\n"), |check, events| {
            check.check_at(events, place.index(events.len() + 1), (before, after));
        })
    }

    pub(super) fn check(
        &self,
        script: &str,
        disturb: impl Fn(&RestoreCheck<'_>, &[Event]),
    ) -> weir_testkit::Recorder {
        let (context, _) = self.context();
        let events = events(script, &context.inputs);
        let key: Vec<usize> = (0..self.join.keys[LEFT].len()).collect();
        let make = |context: &OperatorContext| super::create(&self.join, context).expect("it was planned");
        let check = RestoreCheck { context, distribution: RowDistribution::ByKey(vec![key; 2]), make: &make };
        disturb(&check, &events);
        let mut runner = self.runner();
        events.iter().for_each(|event| runner.apply(event));
        runner.recorder
    }

    fn is_same_key(&self, left: &Row, right: &Row) -> bool {
        let is_equal = left.key == right.key && (left.key.is_some() || !self.join.null_equal.is_empty());
        is_equal || self.join.keys[LEFT].is_empty()
    }

    fn holds(&self, left: &Row, right: &Row) -> bool {
        self.join.condition.is_none() || left.value.zip(right.value).is_some_and(|(a, b)| a <= b)
    }

    /// The definition: the results if these pairs match, sorted.
    fn nested_loops(&self, rows: &[Vec<Row>; 2], meet: impl Fn(usize, usize) -> bool) -> Vec<String> {
        let ([lefts, rights], join_type) = (rows, self.join.join_type);
        let is_match = |l: usize, r: usize| {
            self.is_same_key(&lefts[l], &rights[r]) && self.holds(&lefts[l], &rights[r]) && meet(l, r)
        };
        let mut results = Vec::new();
        for (l, left) in lefts.iter().enumerate() {
            let partners: Vec<&Row> =
                (0..rights.len()).filter(|r| is_match(l, *r)).map(|r| &rights[r]).collect();
            match (join_type, partners.is_empty()) {
                (Semi, false) | (Anti, true) => results.push(left.to_string()),
                (Semi | Anti, _) => {}
                (Left | Full, true) => results.push(format!("{left} - - -")),
                _ => results.extend(partners.iter().map(|right| format!("{left} {right}"))),
            }
        }
        let alone = (0..rights.len()).filter(|r| !(0..lefts.len()).any(|l| is_match(l, *r)));
        results.extend(
            alone.filter(|_| matches!(join_type, Right | Full)).map(|r| format!("- - - {}", rights[r])),
        );
        results.sort();
        results
    }
}

#[derive(Clone, Copy, Debug)]
struct Row {
    key: Option<u8>,
    value: Option<i64>,
    time: i64,
}

impl std::fmt::Display for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", word("k", self.key), word("", self.value), seconds(self.time))
    }
}

/// Where a run is cut, and its parallelism before and after.
type Cut = (Index, u32, u32);
/// Rows of a side, each with a choice of what to do instead, and then how far the watermark advances.
type Step = (usize, Vec<(Row, Option<Index>)>, i64);

pub(super) fn cuts() -> impl Strategy<Value = Cut> {
    (any::<Index>(), 1u32..4, 1u32..4)
}

fn steps(times: std::ops::Range<i64>) -> impl Strategy<Value = Vec<Step>> {
    let row = (prop::option::weighted(0.9, 0u8..4), prop::option::weighted(0.9, 0i64..3), times);
    let row = (
        row.prop_map(|(key, value, time)| Row { key, value, time }),
        prop::option::weighted(0.35, any::<Index>()),
    );
    let steps = prop::collection::vec((0usize..2, prop::collection::vec(row, 1..7), 0i64..5), 1..10);
    // Fewer keys are larger, and have shelves when they are spilled.
    (steps, 1u8..5).prop_map(|(mut steps, key_count)| {
        let rows = steps.iter_mut().flat_map(|step| &mut step.1);
        rows.for_each(|(row, _)| row.key = row.key.map(|key| key % key_count));
        steps
    })
}

/// Joins of these types with any kind of key, with and without a condition, in small pieces.
fn cases(types: &'static [JoinType]) -> impl Strategy<Value = Case> {
    (select(types), 0..6, any::<bool>(), 1usize..6).prop_map(|(join_type, key, has_condition, batch_rows)| {
        let mut case = Case { batch_rows, ..Case::new(join_type, FOREVER) };
        case.join.condition = has_condition.then(|| "a <= b".to_owned());
        match key {
            0 => case.join.keys = Default::default(),
            1 => case.join.null_equal = vec!["k".to_owned()],
            _ => {}
        }
        case
    })
}

/// A script whose rows are a little ahead of the watermark, or behind it. With it each row by side, with the
/// watermark at its arrival and whether it was chosen. `suffix` ends the line of such a row.
fn timed_script(
    steps: &[Step],
    suffix: impl Fn(usize, bool) -> &'static str,
) -> (Vec<String>, [SideRows; 2]) {
    let (mut script, mut rows, mut watermark) = (vec!["wm 0".to_owned()], [Vec::new(), Vec::new()], 0);
    for (side, batch, advance) in steps {
        let mut lines = Vec::new();
        for (row, choice) in batch {
            let row = Row { time: row.time + watermark, ..*row };
            lines.push(format!("{row}{}", suffix(*side, choice.is_some())));
            rows[*side].push((row, watermark, choice.is_some()));
        }
        script.push(format!("rows@{side} {}", lines.join(" | ")));
        watermark += advance;
        script.extend((*advance > 0).then(|| format!("wm {watermark}us")));
    }
    script.push("wm max".to_owned());
    (script, rows)
}

/// The rows that are left of these changes, sorted. No row is taken back before it came.
pub(super) fn folded(changes: Vec<String>) -> Vec<String> {
    let mut rows: BTreeMap<String, usize> = BTreeMap::new();
    for change in &changes {
        match change.strip_prefix("-D ") {
            Some(row) => *rows.get_mut(row).filter(|count| **count > 0).expect("the row was sent") -= 1,
            None => *rows.entry(change.trim_start_matches("+I ").to_owned()).or_default() += 1,
        }
    }
    rows.into_iter().flat_map(|(row, count)| vec![row; count]).collect()
}

/// No result is behind a watermark that was sent before it.
fn check_watermarks(output: &weir_testkit::Recorder) {
    let mut watermark = i64::MIN;
    for element in output.elements() {
        match element {
            weir_testkit::Recorded::Watermark(sent) => watermark = sent.0,
            weir_testkit::Recorded::Batch(OutputTag::Main, batch) => {
                assert!(
                    batch.event_times().iter().flat_map(|times| times.values()).all(|time| *time > watermark)
                );
            }
            _ => {}
        }
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(100))]

    #[test]
    fn changes_add_up_to_the_join_of_the_rows_that_are_left(
        mut case in cases(&TYPES), is_changing in any::<[bool; 2]>(), steps in steps(0..2), cut in cuts(),
    ) {
        case = [LEFT, RIGHT].into_iter().filter(|side| is_changing[*side]).fold(case, Case::changing);
        let (mut script, mut rows) = (Vec::new(), [Vec::new(), Vec::new()]);
        for (side, batch, _) in steps {
            let (rows, mut lines): (&mut Vec<Row>, Vec<String>) = (&mut rows[side], Vec::new());
            for (row, choice) in batch {
                match choice.filter(|_| is_changing[side] && !rows.is_empty()) {
                    Some(old) => lines.push(format!("{} 1", rows.swap_remove(old.index(rows.len())))),
                    None => {
                        lines.push(format!("{row}{}", if is_changing[side] { " 2" } else { "" }));
                        rows.push(row);
                    }
                }
            }
            script.push(format!("rows@{side} {}", lines.join(" | ")));
        }
        let output = case.run(&script, cut);
        prop_assert_eq!(output.bad_records(), []);
        prop_assert_eq!(folded(output.rows(OutputTag::Main)), case.nested_loops(&rows, |_, _| true));
    }

    #[test]
    fn row_replaces_the_one_with_its_unique_key(
        case in cases(&TYPES), by_value in any::<bool>(), steps in steps(0..3), cut in cuts(),
    ) {
        let mut case = case.changing(LEFT).changing(RIGHT);
        case.join.keys = Case::new(Inner, FOREVER).join.keys;
        case.join.null_equal = vec!["k".to_owned()];
        case.join.condition = Some("a <= b".to_owned());
        let unique = |names: [&str; 2]| Some(names.map(str::to_owned)[..=usize::from(by_value)].to_vec());
        case.join.unique_keys = [["k", "a"], ["rk", "b"]].map(unique);
        let (mut script, mut rows) = (Vec::new(), [Vec::new(), Vec::new()]);
        for (side, batch, _) in steps {
            let (rows, mut lines): (&mut Vec<Row>, Vec<String>) = (&mut rows[side], Vec::new());
            for (row, choice) in batch {
                if let Some(old) = choice.filter(|_| !rows.is_empty()) {
                    lines.push(format!("{} 3", rows.swap_remove(old.index(rows.len()))));
                    continue;
                }
                rows.retain(|old| old.key != row.key || by_value && old.value != row.value);
                lines.push(format!("{row} 0"));
                rows.push(row);
            }
            script.push(format!("rows@{side} {}", lines.join(" | ")));
        }
        let output = case.run(&script, cut);
        prop_assert_eq!(output.bad_records(), []);
        prop_assert_eq!(folded(output.rows(OutputTag::Main)), case.nested_loops(&rows, |_, _| true));
    }

    #[test]
    fn rows_meet_until_the_first_of_them_expires(
        mut case in cases(&TYPES), ttls in [prop::option::of(1i64..9), prop::option::of(1i64..9)],
        steps in steps(-3..4), cut in cuts(),
    ) {
        case.join.timing = JoinTiming::Regular { state_ttls: ttls };
        let (script, rows) = timed_script(&steps, |_, _| "");
        let end = |side: usize, at: usize| {
            let (row, watermark, _) = rows[side][at];
            ttls[side].map_or(i64::MAX, |ttl| row.time.max(watermark) + ttl)
        };
        let meet =
            |l: usize, r: usize| rows[LEFT][l].1.max(rows[RIGHT][r].1) < end(LEFT, l).min(end(RIGHT, r));
        let plain = rows.each_ref().map(|rows| rows.iter().map(|row| row.0).collect());
        let expected = case.nested_loops(&plain, meet);
        prop_assert_eq!(folded(case.run(&script, cut).rows(OutputTag::Main)), expected);
    }

    #[test]
    fn rows_meet_within_their_interval(
        mut case in cases(&TYPES), lower in -6i64..5, length in -1i64..7, side in 0usize..2,
        steps in prop_oneof![steps(1..8), steps(-4..8)], cut in cuts(),
    ) {
        let upper = lower + length;
        let event_time = if case.join.join_type.gives_pairs() { side } else { LEFT };
        case.join.timing = JoinTiming::Interval { lower, upper, event_time };
        let (script, all) = timed_script(&steps, |_, _| "");
        let is_late = |(row, watermark, _): &(Row, i64, bool)| row.time <= *watermark;
        // The rows that take part, each with its step and the watermark at its arrival.
        let taken = [LEFT, RIGHT].map(|side| {
            let of_side = steps.iter().enumerate().filter(|(_, step)| step.0 == side);
            let numbers = of_side.flat_map(|(number, step)| vec![number; step.1.len()]);
            let is_preserved = case.join.join_type != Anti && case.join.join_type.keeps_unmatched(side);
            let takes_part = |(row, _): &(_, usize)| is_preserved || !is_late(row);
            Vec::from_iter(all[side].iter().copied().zip(numbers).filter(takes_part))
        });
        let rows = taken.each_ref().map(|rows| rows.iter().map(|((row, ..), _)| *row).collect());
        let meet = |l: usize, r: usize| {
            let (((left, at_left, _), left_step), ((right, at_right, _), right_step)) =
                (taken[LEFT][l], taken[RIGHT][r]);
            let is_first_kept = match left_step < right_step {
                true => left.time + upper > at_right,
                false => right.time - lower > at_left,
            };
            is_first_kept && (lower..=upper).contains(&(right.time - left.time))
        };
        let output = case.run(&script, cut);
        if !taken.iter().flatten().any(|(row, _)| is_late(row)) {
            check_watermarks(&output);
        }
        prop_assert_eq!(folded(output.rows(OutputTag::Main)), case.nested_loops(&rows, meet));
        let late_count = all.iter().flatten().filter(|row| is_late(row)).count();
        prop_assert_eq!(output.rows(OutputTag::Late).len(), late_count);
    }

    #[test]
    fn rows_meet_the_version_of_their_time(
        mut case in cases(&[Inner, Left]), steps in steps(1..9), cut in cuts(),
    ) {
        case.join.timing = TEMPORAL;
        let case = case.changing(RIGHT);
        let change = |side: usize, is_gone: bool| [["", ""], [" 2", " 3"]][side][usize::from(is_gone)];
        let (script, all) = timed_script(&steps, change);
        let rows: [Vec<Row>; 2] = all.each_ref().map(|rows| rows.iter().map(|row| row.0).collect());
        let meet = |l: usize, r: usize| {
            let (left, versions) = (&rows[LEFT][l], &rows[RIGHT]);
            let of_key = (0..versions.len()).filter(|at| case.is_same_key(left, &versions[*at]));
            let before = of_key.filter(|at| versions[*at].time <= left.time);
            before.max_by_key(|at| (versions[*at].time, *at)) == Some(r) && !all[RIGHT][r].2
        };
        let output = case.run(&script, cut);
        check_watermarks(&output);
        prop_assert_eq!(folded(output.rows(OutputTag::Main)), case.nested_loops(&rows, meet));
    }
}

#[test]
fn hot_key_leaves_in_pieces_and_bad_pairs_and_retractions_are_reported() {
    let mut case = Case { batch_rows: 2, ..Case::new(Left, FOREVER).changing(RIGHT) };
    case.join.condition = Some("10 / a >= b".to_owned());
    let script = "rows x 1 1 | x 2 2 | x 0 3\nrows@1 x 5 1 0\nrows@1 x 5 1 3 | x 6 1 3 | x 1 1 0 | x 1 1 3";
    expect![[r#"
        > rows x 1 1 | x 2 2 | x 0 3
          main (k a t rk b rt)
          main +I x 1 1 - - -
          main +I x 2 2 - - -
          main +I x 0 3 - - -
        > rows@1 x 5 1 0
          main -D x 1 1 - - -
          main +I x 1 1 x 5 1
          main -D x 2 2 - - -
          main +I x 2 2 x 5 1
          (more)
          bad bad-record-expression: division by zero <- {"k":"x","a":0,"t":"1970-01-01T00:00:03Z","rk":"x","b":5,"rt":"1970-01-01T00:00:01Z"}
        > rows@1 x 5 1 3 | x 6 1 3 | x 1 1 0 | x 1 1 3
          bad bad-record-retraction: the right input takes back a row that the join does not have: it never came <- {"rk":"x","b":6,"rt":"1970-01-01T00:00:01Z","__weir_change":3}
          main -D x 1 1 x 5 1
          main +I x 1 1 - - -
          main -D x 2 2 x 5 1
          main +I x 2 2 - - -
          (more)
    "#]].assert_eq(&case.runner().run(script));
}

#[test]
fn halves_of_an_update_meet_each_partner_together_and_in_one_piece() {
    let mut runner = Case { batch_rows: 3, ..Case::new(Inner, FOREVER).changing(RIGHT) }.runner();
    runner.run("rows x 1 1 | x 2 2 | x 3 3\nrows@1 x 5 1 0");
    let transcript = runner.run("rows@1 x 5 1 1 | x 6 1 2");
    let changes = transcript.lines().filter_map(|line| line.strip_prefix("  main "));
    let changes = Vec::from_iter(changes.filter(|line| !line.starts_with('(')));
    let update = |left| [format!("-D x {left} {left} x 5 1"), format!("+I x {left} {left} x 6 1")];
    assert_eq!(changes, [1, 2, 3].map(update).concat());
    assert!(transcript.contains("(more)"), "{transcript}");
    assert!(transcript.contains("-D x 2 2 x 5 1\n  main +I x 2 2 x 6 1"), "{transcript}");
}

#[test]
fn outer_rows_leave_when_no_partner_can_come_and_late_rows_by_their_side() {
    let case = Case::new(Left, JoinTiming::Interval { lower: 0, upper: 5_000_000, event_time: LEFT });
    let script = "rows x 1 10 | y 2 10\nwm 14\nrows@1 x 3 15 | x 4 14\nrows z 5 14\nwm 15\nwm 19";
    expect![[r#"
        > rows x 1 10 | y 2 10
        > wm 14
          wm 9
        > rows@1 x 3 15 | x 4 14
          late (left_row right_row)
          late - {rk: x, b: 4, rt: 1970-01-01T00:00:14Z}
          main (k a t* rk b rt)
          main x 1 10 x 3 15
        > rows z 5 14
          late {k: z, a: 5, t: 1970-01-01T00:00:14Z} -
        > wm 15
          main y 2 10 - - -
          wm 10
        > wm 19
          main z 5 14 - - -
          wm 14
    "#]]
    .assert_eq(&case.runner().run(script));
}

#[test]
fn late_row_of_a_preserved_side_meets_the_rows_that_are_left_or_leaves_alone() {
    let results = |join_type| {
        let timing = JoinTiming::Interval { lower: 0, upper: 5_000_000, event_time: LEFT };
        let mut runner = Case::new(join_type, timing).runner();
        let transcript = runner.run("rows@1 x 1 22 | y 2 3\nwm 20\nrows x 3 18 | y 4 2\nrows@1 z 5 4");
        let rows = transcript.lines().filter_map(|line| line.strip_prefix("  main "));
        Vec::from_iter(rows.filter(|row| !row.starts_with('('))).join(", ")
    };
    assert_eq!(results(Left), "x 3 18 x 1 22, y 4 2 - - -");
    assert_eq!(results(Right), "- - - y 2 3, - - - z 5 4");
    assert_eq!(results(Full), "- - - y 2 3, x 3 18 x 1 22, y 4 2 - - -, - - - z 5 4");
    assert_eq!(results(Anti), "");
    assert_eq!(results(Inner), "");
}

/// At an unaligned checkpoint, a subtask is behind the others by the rows that are in flight to it.
#[test]
fn restore_makes_no_row_late_because_another_subtask_is_ahead() {
    let timing = JoinTiming::Temporal {
        max_wait: Some(5_000_000),
        flag_column: None,
        is_on_arrival: false,
        history: 0,
    };
    let case = Case::new(Inner, timing);
    let [mut tables, ahead] = ["rows@1 x 1 1\nwm 2", "wm 9"].map(|script| {
        let mut runner = case.runner();
        runner.run(script);
        runner.snapshot()
    });
    tables.iter_mut().zip(ahead).for_each(|(table, ahead)| table.batches.extend(ahead.batches));
    let mut runner = case.runner();
    runner.restore(tables, EventTime(2_000_000)).expect("its own state");
    let transcript = runner.run("rows x 1 7\nwm 9");
    assert!(transcript.contains("main x 1 7 x 1 1"), "{transcript}");
}

#[test]
fn row_whose_version_a_faster_subtask_has_dropped_is_late_after_restores() {
    for (max_wait, is_on_arrival) in [(Some(5_000_000), false), (None, true)] {
        let case =
            Case::new(Inner, JoinTiming::Temporal { max_wait, flag_column: None, is_on_arrival, history: 0 });
        let [mut tables, slow] = [("rows@1 x 1 1 | x 2 8", 9), ("", 2)].map(|(script, time)| {
            let mut runner = case.runner();
            runner.run(script);
            runner.input_watermarks(&[EventTime(time * 1_000_000), EventTime(0)]);
            runner.run("clock 6");
            runner.snapshot()
        });
        tables.iter_mut().zip(slow).for_each(|(table, slow)| table.batches.extend(slow.batches));
        let [mut between, mut runner] = [case.runner(), case.runner()];
        between.restore(tables, EventTime(0)).expect("its own state");
        runner.restore(between.snapshot(), EventTime(0)).expect("its own state");
        let transcript = runner.run("rows x 1 7 | x 1 8 | y 1 7\nwm 9");
        assert!(transcript.contains("main x 1 8 x 2 8"), "{transcript}");
        assert_eq!(transcript.matches("late {").count(), 1, "{transcript}");
    }
}

#[test]
fn versions_that_stand_still_are_waited_for_only_so_long() {
    let flag_column = Some("unsure".to_owned());
    let mut runner = Case::new(
        Inner,
        JoinTiming::Temporal { max_wait: Some(5_000_000), flag_column, is_on_arrival: false, history: 0 },
    )
    .runner();
    let mut transcript = runner.run("rows@1 x 1 1\nrows x 1 2 | x 2 6 | x 3 9");
    for (left, right, script) in
        [(7, 2, "wm 2\nclock 4"), (7, 3, "wm 3\nclock 4\nclock 1"), (9, 3, "clock 0")]
    {
        runner.input_watermarks(&[left, right].map(|time| EventTime(time * 1_000_000)));
        transcript += &runner.run(script);
    }
    transcript += &runner.run("rows@1 x 2 4\nrows x 4 8 | x 5 10");
    runner.input_watermarks(&[EventTime::MAX; 2]);
    runner.pass_time(Duration::from_secs(9));
    transcript += &runner.run("wm max");
    expect![[r#"
        > rows@1 x 1 1
        > rows x 1 2 | x 2 6 | x 3 9
        > wm 2
          main (k a t* rk b rt unsure)
          main x 1 2 x 1 1 false
          wm 2
        > clock 4
        > wm 3
          wm 3
        > clock 4
        > clock 1
          main x 2 6 x 1 1 true
          wm 7
        > clock 0
          main x 3 9 x 1 1 true
          wm 9
        > rows@1 x 2 4
          late (left_row right_row)
          late - {rk: x, b: 2, rt: 1970-01-01T00:00:04Z}
        > rows x 4 8 | x 5 10
          late {k: x, a: 4, t: 1970-01-01T00:00:08Z} -
        > wm max
          main x 5 10 x 2 4 false
          wm max
    "#]]
    .assert_eq(&transcript);
}

#[test]
fn late_version_does_not_bring_a_deleted_key_back() {
    let script = "rows@1 x 1 1 0 | x 1 5 3 | y 1 1 0 | y 1 5 3\nwm 9\nrows@1 x 2 3 2 | y 2 7 0\n\
                  rows x 1 10 | y 1 10\nwm max";
    let found = Case::new(Left, TEMPORAL).changing(RIGHT).runner().run(script);
    assert!(found.contains("main x 1 10 - - -\n") && found.contains("main y 1 10 y 2 7\n"), "{found}");
}

/// The first row sets the timer of its key anew while the deletion is still to come.
#[test]
fn row_after_a_deletion_leaves_in_time_when_its_key_was_on_disk() {
    for versions in ["x 1 4 3", "x 1 4 3 | x 2 7 0", "x 1 4 3 | x 2 90000 0"] {
        let script =
            format!("rows@1 {versions}\nrows x 1 2\nwm 3\nrows x 2 5\nwm 5\nrows x 3 86405\nwm 86405");
        let case = Case::new(Left, TEMPORAL).changing(RIGHT);
        case.check(&script, |check, events| check.check_everywhere(events, &[1], &[1]));
    }
}

/// Or a table whose keys come and go, like open orders, would grow for ever.
#[test]
fn deletion_is_forgotten_after_a_day() {
    let mut runner = Case::new(Left, TEMPORAL).changing(RIGHT).runner();
    let mut key_count_after = |script: &str| {
        runner.run(script);
        let tables = runner.snapshot().into_iter().filter(|table| table.name == "rows");
        tables.map(|table| table.num_rows()).sum::<usize>()
    };
    assert_eq!(key_count_after("rows@1 x 1 1 0 | x 1 5 3 | y 1 1 0\nwm 9\nwm 86404"), 2);
    assert_eq!(key_count_after("wm 86405"), 1);
}

#[test]
fn rows_on_arrival_meet_the_version_of_their_time_among_those_that_have_come() {
    let flag_column = Some("unsure".to_owned());
    let timing = JoinTiming::Temporal { max_wait: None, flag_column, is_on_arrival: true, history: 0 };
    let mut case = Case::new(Left, timing).changing(RIGHT);
    case.join.condition = Some("a <= b".to_owned());
    let mut runner = case.runner();
    let mut transcript = runner.run("rows@1 x 1 2 0 | x 2 5 2 | x 2 20 3");
    runner.input_watermarks(&[EventTime(0), EventTime(5_000_000)]);
    transcript += &runner.run("rows x 1 5 | x 1 1 | x 1 4 | y 1 4 | - 1 4 | x 3 6 | x 1 20");
    runner.input_watermarks(&[EventTime(9_000_000), EventTime(5_000_000)]);
    transcript += &runner.run("clock 0\nrows x 1 4 | x 1 8");
    // The left input is idle, so the watermark of the task is that of the versions.
    runner.input_watermarks(&[EventTime(9_000_000), EventTime(30_000_000)]);
    transcript += &runner.run("wm 30\nrows x 1 10");
    runner.input_watermarks(&[EventTime(12_000_000), EventTime(30_000_000)]);
    transcript += &runner.run("clock 0");
    // A drain ends the left input first.
    runner.input_watermarks(&[EventTime::MAX, EventTime(30_000_000)]);
    transcript += &runner.run("clock 0");
    expect![[r#"
        > rows@1 x 1 2 0 | x 2 5 2 | x 2 20 3
        > rows x 1 5 | x 1 1 | x 1 4 | y 1 4 | - 1 4 | x 3 6 | x 1 20
          main (k a t* rk b rt unsure)
          main x 1 5 x 2 5 false
          main x 1 1 - - - false
          main x 1 4 x 1 2 false
          main y 1 4 - - - false
          main - 1 4 - - - false
          main x 3 6 - - - true
          main x 1 20 - - - true
        > clock 0
          wm 9
        > rows x 1 4 | x 1 8
          main x 1 4 - - - true
          main x 1 8 x 2 5 true
        > wm 30
        > rows x 1 10
          main x 1 10 x 2 5 false
        > clock 0
          wm 12
        > clock 0
    "#]]
    .assert_eq(&transcript);
}

#[test]
fn rows_without_time_age_from_the_first_watermark_and_expire_on_disk_too() {
    let mut case = Case::new(Right, JoinTiming::Regular { state_ttls: [Some(10_000_000), None] });
    case.columns[LEFT] = "k STRING".to_owned();
    let (context, clock) = case.context();
    let mut runner =
        Runner::new(super::create(&case.join, &context).expect("it was planned"), &context, clock);
    runner.run("rows x | y\nwm 100");
    runner.operator().spill().expect("the store is there");
    expect![[r#"
        > wm 109
          wm 109
        > rows@1 x 1 1
          main (k rk b rt)
          main +I x x 1 1
        > wm 110
          wm 110
        > rows@1 x 2 2
          main +I - x 2 2
    "#]]
    .assert_eq(&runner.run("wm 109\nrows@1 x 1 1\nwm 110\nrows@1 x 2 2"));
    // The other key was never read again.
    assert_eq!(context.gauges.all().iter().map(|(_, count)| *count).collect::<Vec<_>>(), [1.0]);
}

#[test]
fn rows_come_back_with_wider_and_new_columns() {
    let mut old = Case::new(Inner, FOREVER);
    old.columns[LEFT] = "k STRING, a INT".to_owned();
    let mut runner = old.clone().changing(LEFT).runner();
    runner.run("rows x 256 0 | x 1 0 | y 2 0");
    old.columns[LEFT] = "new STRING, k STRING, a BIGINT".to_owned();
    let mut new = old.changing(LEFT).runner();
    new.restore(runner.snapshot(), EventTime::MIN).expect("the columns fit");
    expect![[r#"
        > rows - x 1 3
        > rows@1 x 7 7
          main (new k a rk b rt)
          main +I - x 256 x 7 7
    "#]]
    .assert_eq(&new.run("rows - x 1 3\nrows@1 x 7 7"));
}

#[test]
fn deletions_come_back_when_versions_have_a_new_column() {
    let mut case = Case::new(Inner, TEMPORAL);
    let mut old = case.clone().changing(RIGHT).runner();
    old.run("rows@1 x 1 1 0 | x 1 5 3");
    case.columns[RIGHT].push_str(", new STRING");
    let mut new = case.changing(RIGHT).runner();
    new.restore(old.snapshot(), EventTime::MIN).expect("the columns fit");
    expect![[r#"
        > rows x 1 3 | x 2 6
        > wm 9
          main (k a t* rk b rt new)
          main x 1 3 x 1 1 -
          wm 9
    "#]]
    .assert_eq(&new.run("rows x 1 3 | x 2 6\nwm 9"));
}

/// Also where nothing is emitted for them, and where the same keys go to disk again and again.
#[test]
fn state_does_not_grow_with_time() {
    let timings = [
        JoinTiming::Regular { state_ttls: [Some(8), Some(8)] },
        JoinTiming::Interval { lower: -4, upper: 4, event_time: LEFT },
        TEMPORAL,
    ];
    for (timing, spills) in timings.into_iter().flat_map(|timing| [(timing.clone(), false), (timing, true)]) {
        let (mut runner, mut sizes) = (Case::new(Inner, timing).runner(), Vec::new());
        for round in 1..60 {
            let time = round * 4;
            let rows = format!("rows x 1 {time}us | a{round} 1 {time}us | b{round} 1 {time}us");
            runner.run(&format!("{rows}\nrows@1 x 1 {time}us\nwm {}us", time - 1));
            if spills {
                runner.operator().spill().expect("the store is there");
            }
            let tables = runner.snapshot();
            let size =
                |batch: &arrow_array::RecordBatch| weir_core::Batch::new(batch.clone(), 0).size_bytes();
            sizes.push(tables.iter().flat_map(|table| &table.batches).map(size).sum::<usize>());
        }
        let most = |sizes: &[usize]| sizes.iter().max().copied().unwrap_or(0);
        assert!(most(&sizes[30..]) <= most(&sizes[..30]) * 3 / 2, "{sizes:?}");
    }
}

/// When all keys went at once, the next batch read the large ones again: q7 took sixty times as long.
#[test]
fn large_key_in_use_goes_to_disk_last() {
    let (mut runner, long) = (Case::new(Left, FOREVER).runner(), "x".repeat(100_000));
    for key in ["a", "b", "c", "d", "hot"] {
        runner.run(&format!("rows {key}{long} 1 1"));
    }
    runner.operator().spill().expect("the store is there");
    let grown = ["hot", "a"].map(|key| {
        let before = runner.operator().state_bytes();
        runner.run(&format!("rows@1 {key}{long} 2 2"));
        runner.operator().state_bytes() - before
    });
    // A key that is read from disk adds its name and its first row to this one.
    assert!(grown[0] < 200_000 && grown[1] > 200_000, "{grown:?}");
}

#[test]
fn update_of_its_partner_does_not_show_a_row_of_an_anti_join() {
    let mut runner = Case::new(Anti, FOREVER).changing(RIGHT).runner();
    runner.run("rows@1 x 1 1 0\nrows x 7 7");
    expect![[r#"
        > rows@1 x 1 1 1 | y 1 1 0 | x 2 2 2
        > rows@1 x 2 2 1 | x 3 3 2 | x 3 3 3
          main (k a t)
          main +I x 7 7
    "#]]
    .assert_eq(&runner.run("rows@1 x 1 1 1 | y 1 1 0 | x 2 2 2\nrows@1 x 2 2 1 | x 3 3 2 | x 3 3 3"));
}

pub(super) const TEN_SECONDS: JoinTiming = JoinTiming::Regular { state_ttls: [Some(10_000_000); 2] };

#[test]
fn row_that_is_sent_again_keeps_the_result_with_its_expired_partner() {
    let pairs = ["x 1 0 x 7 0", "x 1 0 x 7 0"];
    for (join_type, expected) in [(Left, &pairs[..]), (Full, &pairs), (Semi, &["x 1 0"; 2]), (Anti, &[])] {
        for between in [" | ", "\nrows "] {
            let again = ["x 1 0 1", "x 1 0 1", "x 1 0 2", "x 1 0 2"].join(between);
            let again = [6, 12, 18].map(|time| format!("wm {time}\nrows {again}")).join("\n");
            let script = format!("wm 0\nrows@1 x 7 0\nrows x 1 0 0 | x 1 0 0\n{again}");
            let case = Case::new(join_type, TEN_SECONDS).changing(LEFT);
            let output = case.check(&script, |check, events| check.check_everywhere(events, &[1], &[2]));
            assert_eq!(output.bad_records(), []);
            assert_eq!(folded(output.rows(OutputTag::Main)), expected, "{join_type:?}");
        }
    }
}

#[test]
fn tombstone_is_no_row_and_expires() {
    let mut runner = Case::new(Left, TEN_SECONDS).changing(LEFT).runner();
    runner.run("wm 0\nrows@1 x 7 0\nrows x 1 5 0\nwm 12\nrows x 1 5 3");
    let mut restored = Case::new(Left, TEN_SECONDS).changing(LEFT).runner();
    restored.restore(runner.snapshot(), EventTime(12_000_000)).expect("it is the same join");
    assert!(
        restored.snapshot().iter().any(|table| table.name == "tombstones"),
        "older programs must refuse it"
    );
    assert!(!runner.run("rows@1 x 8 12").contains("main"));
    assert!(runner.run("rows x 1 5 3").contains("bad-record-retraction"));
    assert!(runner.run("wm 22\nrows x 1 5 0").contains("+I x 1 5 - - -"));
}

#[test]
fn row_before_a_leap_outlives_a_restore() {
    let mut case = Case::new(Inner, TEN_SECONDS);
    case.columns[LEFT] = "k STRING".to_owned();
    let (mut old, mut new, leap_end) = (case.runner(), case.runner(), EventTime(100_000_000));
    old.run("wm 0\nrows x");
    old.input_watermarks(&[leap_end; 2]);
    old.run("wm 100");
    new.restore(old.snapshot(), leap_end).expect("it is the same join");
    assert!(new.run("wm 109\nrows@1 x 1 109").contains("main x x 1 109"));
    assert!(!new.run("wm 110\nrows@1 x 2 110").contains("main"));
}
