//! Tests of the watermark operator with wrong clocks, and without rows.

use proptest::prelude::*;
use proptest::sample::select;
use weir_core::{ArrivalTimes, Batch, Clock, EventTime, SplitIndex, metric};
use weir_graph::descriptor::WatermarkStrategy;
use weir_operator_api::Gauges;
use weir_testkit::{Event, Recorded, Runner, context, events, schema};

use super::tests::strategy;

const INPUT: &str = "t TIMESTAMP, received TIMESTAMP";
const SECOND: i64 = 1_000_000;
/// Where the fake clock starts.
const NOW: i64 = 1_704_067_200;

/// One subtask. The delay is 5 s, and a row may be 2.5 s ahead.
struct Subtask {
    runner: Runner,
    gauges: Gauges,
    clock: std::sync::Arc<dyn Clock>,
    /// How far time has come by the last watermark, in seconds.
    reached: Option<i64>,
    /// For each row: the watermark that it is behind, if it is late.
    lateness: Vec<Option<i64>>,
}

impl Subtask {
    fn new(strategy: &WatermarkStrategy) -> Self {
        let output = schema("t TIMESTAMP* NOT NULL, received TIMESTAMP");
        let (context, clock) = context(vec![schema(INPUT)], output);
        let operator = super::create(strategy, &context).expect("the strategy was planned");
        Subtask {
            runner: Runner::new(operator, &context, clock),
            gauges: context.gauges,
            clock: context.clock,
            reached: None,
            lateness: Vec::new(),
        }
    }

    /// Runs a script, and returns how far time has come.
    fn run(&mut self, script: &str) -> Option<i64> {
        events(script, &[schema(INPUT)]).iter().for_each(|event| self.runner.apply(event));
        self.take_output()
    }

    /// Passes rows of split 0, each with its event time and the arrival time that its source has noted.
    fn read(&mut self, rows: &[(i64, i64)]) -> Option<i64> {
        let text: Vec<String> = rows.iter().map(|(time, _)| format!("{time} -")).collect();
        let event = events(&format!("rows {}", text.join(" | ")), &[schema(INPUT)]).remove(0);
        let Event::Rows(_, batch) = event else { panic!("the script has rows") };
        let arrivals = ArrivalTimes::Each(rows.iter().map(|(_, arrival)| arrival * SECOND).collect());
        self.runner.batch(0, Batch { split: Some(SplitIndex(0)), ..batch }.with_arrival_times(arrivals));
        self.take_output()
    }

    fn take_output(&mut self) -> Option<i64> {
        for element in self.runner.recorder.take() {
            match element {
                Recorded::Watermark(time) => self.reached = Some((time.0 + 1) / SECOND + 5),
                Recorded::Batch(_, batch) => {
                    assert!(batch.provenance.is_none(), "arrival times end here");
                    let times = batch.event_times().expect("it has an event time").values().iter();
                    let behind = |time: &i64| self.reached.filter(|reached| time / SECOND + 5 < *reached);
                    self.lateness.extend(times.map(behind));
                }
                _ => {}
            }
        }
        self.reached
    }

    fn gauge(&self, name: &str) -> Option<i64> {
        self.gauges.all().into_iter().find(|(gauge, _)| gauge.metric == name).map(|(_, value)| value as i64)
    }

    /// The source confirms that it has read everything, and goes on waiting.
    fn catch_up(&mut self) -> Option<i64> {
        let tracker = self.runner.operator().as_split_tracker().expect("it follows splits");
        tracker.on_caught_up(self.clock.wall_unix_us());
        self.run("split wait 1")
    }

    /// The coordinator tells since when all subtasks are quiet.
    fn hear_of_others(&mut self, since: i64) -> Option<i64> {
        let coordinated = self.runner.operator().as_coordinated().expect("it takes notices");
        coordinated.on_notice(&(since * 1000).to_string());
        self.run("split none 1")
    }
}

#[test]
fn early_row_is_kept_and_counted_and_does_not_move_the_watermark() {
    let rows = [(220, 100), (100, 100), (112, 110), (NOW + 60, NOW + 60), (111, 111)];
    let mut guarded = Subtask::new(&strategy());
    assert_eq!(guarded.read(&rows), Some(112));
    assert_eq!((guarded.lateness.len(), guarded.gauge(metric::EARLY_RECORDS)), (5, Some(2)));
    let mut unguarded = Subtask::new(&WatermarkStrategy { max_clock_lead: None, ..strategy() });
    assert_eq!(unguarded.read(&rows), Some(NOW + 60));
}

#[test]
fn constant_timestamp_of_a_producer_is_no_arrival_time() {
    let mut subtask = Subtask::new(&strategy());
    assert_eq!(subtask.read(&[(NOW - 900, 0)]), Some(NOW - 900));
    assert_eq!(subtask.read(&[(NOW - 100, 0), (NOW + 900, 0)]), Some(NOW - 100));
    assert_eq!(subtask.gauge(metric::EARLY_RECORDS), Some(1));
}

#[test]
fn wrong_first_row_does_not_discredit_the_timestamps_of_a_replay() {
    let rows = [(30 * 86_400, 100), (100, 100), (110, 110)];
    assert_eq!(Subtask::new(&strategy()).read(&rows), Some(110));
}

#[test]
fn buffer_of_one_fast_sender_moves_the_watermark_only_without_a_sender_key() {
    let reached_with = |sender_key: Vec<String>| {
        let mut subtask = Subtask::new(&WatermarkStrategy { sender_key, ..strategy() });
        subtask.run(&format!("rows {NOW} 1 | {NOW} 2"));
        let buffer: Vec<String> = (1..=100).map(|report| format!("{} 2", NOW + 10 * report)).collect();
        subtask.run(&format!("rows {}\nclock 5", buffer.join(" | ")))
    };
    assert_eq!(reached_with(vec!["received".to_owned()]), Some(NOW));
    assert_eq!(reached_with(Vec::new()), Some(NOW + 970));
}

#[test]
fn arrival_time_is_that_of_the_column_or_else_the_wall_clock() {
    let named = WatermarkStrategy { arrival_time: Some("received".to_owned()), ..strategy() };
    let mut subtask = Subtask::new(&named);
    assert_eq!(subtask.run("rows 100 100 | 220 101"), Some(100));
    assert_eq!(subtask.run(&format!("rows 130 - | {} -", NOW + 60)), Some(130));
}

#[test]
fn only_a_named_arrival_time_makes_dead_letters_of_rows_in_the_past() {
    let skewed = WatermarkStrategy { max_future_skew: Some(60 * SECOND), ..strategy() };
    let mut subtask = Subtask::new(&skewed);
    subtask.read(&[(100, 100), (101, 0), (102, 102)]);
    assert_eq!(subtask.lateness.len(), 3, "a producer's odd timestamp costs no row");
    let mut subtask =
        Subtask::new(&WatermarkStrategy { arrival_time: Some("received".to_owned()), ..skewed });
    let transcript = subtask.runner.run("rows 160 100 | 161 100 | 162 -");
    assert_eq!(transcript.matches("bad-record-future").count(), 1, "{transcript}");
    assert!(transcript.contains("61000 ms ahead of its arrival"), "{transcript}");
}

#[test]
fn clock_that_is_a_year_ahead_and_reports_first_makes_no_row_late() {
    let mut subtask = Subtask::new(&strategy());
    let start = NOW - 86_400;
    subtask
        .read(&Vec::from_iter((0..30).map(|minute| start + 60 * minute).map(|at| (at + 365 * 86_400, at))));
    assert_eq!(subtask.read(&[(start + 1800, start + 1800)]), Some(start + 1800));
    assert!(subtask.lateness.iter().all(Option::is_none));
}

#[test]
fn rows_of_a_fast_clock_stay_early_in_the_next_file_and_after_a_restore() {
    let stray = vec![format!("{} -", NOW + 9000); 20].join(" | ");
    let punctual = vec!["100 -"; 20].join(" | ");
    for (ending, split) in [("", 0), ("split finish 0", 1)] {
        let mut before = Subtask::new(&strategy());
        before.run(&format!("split add 0\nrows#0 {punctual}\n{ending}"));
        let mut restored = Subtask::new(&strategy());
        restored.runner.restore(before.runner.snapshot(), EventTime::MIN).expect("the state fits");
        for mut subtask in [before, restored] {
            let script = format!("split add {split}\nrows#{split} {stray}\nclock 5\nrows#{split} 110 -");
            assert_eq!(subtask.run(&script), Some(110));
        }
    }
}

/// Reads the rows of the `day`, restarts twice, and reads those of the `night`, in the same split and in the
/// next. A punctual row must then set the watermark.
#[track_caller]
fn assert_night_is_not_followed(day: &str, night: &str) {
    let keyed = WatermarkStrategy { sender_key: vec!["received".to_owned()], ..strategy() };
    for (ending, split) in [("", 0), ("split finish 0", 1)] {
        let mut subtask = Subtask::new(&keyed);
        subtask.run(&format!("split add 0\nrows#0 {day}\n{ending}"));
        // The second restart comes before any row.
        for _ in 0..2 {
            let tables = subtask.runner.snapshot();
            subtask = Subtask::new(&keyed);
            subtask.runner.restore(tables, EventTime::MIN).expect("the state fits");
            subtask.run(&format!("split add {split}"));
        }
        let script = format!("rows#{split} {night}\nclock 5\nrows#{split} {} 1", NOW + 1);
        assert_eq!(subtask.run(&script), Some(NOW + 1), "split {split}");
    }
}

#[test]
fn fast_clock_that_reports_alone_after_restarts_is_not_followed() {
    let night = vec![format!("{} 2", NOW + 9000); 300].join(" | ");
    assert_night_is_not_followed(&format!("{NOW} 1 | {NOW} 2"), &night);
    assert_night_is_not_followed(&format!("{NOW} 2 | {NOW} 2"), &night);
}

#[test]
fn two_fast_clocks_that_report_alone_after_restarts_are_not_followed_in_a_split_that_was_punctual() {
    let day = vec![format!("{NOW} 1"); 600].join(" | ");
    let night = vec![format!("{0} 2 | {0} 3", NOW + 9000); 300].join(" | ");
    assert_night_is_not_followed(&day, &night);
}

fn advancing() -> Subtask {
    Subtask::new(&WatermarkStrategy { advance_when_idle: Some(60 * SECOND), ..strategy() })
}

#[test]
fn time_passes_without_rows_as_far_as_the_source_and_all_other_subtasks_confirm() {
    let mut subtask = advancing();
    subtask.run(&format!("split add 0\nsplit add 1\nrows#0 {NOW} -\nrows#1 {NOW} -\nclock 59"));
    subtask.catch_up();
    subtask.run("clock 41\nsplit wait 100");
    assert_eq!(subtask.gauge(metric::QUIET_SINCE), Some(0), "the source has not confirmed 60 s");
    assert_eq!(subtask.catch_up(), Some(NOW), "the others may have rows");
    assert_eq!(subtask.gauge(metric::QUIET_SINCE), Some((NOW + 40) * 1000));
    assert_eq!(subtask.hear_of_others(NOW + 30), Some(NOW + 30));
    subtask.run("clock 100");
    assert_eq!(subtask.hear_of_others(NOW + 140), Some(NOW + 40), "its own source is cut off");
    assert_eq!(subtask.catch_up(), Some(NOW + 140));
    subtask.run(&format!("rows#0 {} -\nclock 30", NOW + 150));
    subtask.catch_up();
    assert_eq!(subtask.hear_of_others(NOW + 170), Some(NOW + 150), "rows set the time again");
    assert_eq!(subtask.gauge(metric::QUIET_SINCE), Some(0));
}

#[test]
fn time_passes_in_a_subtask_without_splits() {
    let mut subtask = advancing();
    subtask.run("split add 0\nrows#0 100 -\nsplit finish 0\nclock 100");
    subtask.catch_up();
    assert_eq!(subtask.hear_of_others(NOW + 40), Some(NOW + 40));
}

proptest! {
    #![proptest_config(weir_testkit::cases(64))]
    #[test]
    fn early_and_late_rows_do_not_depend_on_batches(
        stretches in prop::collection::vec((select(vec![0i64, 0, -20, 4, 9, 500]), 1usize..12), 1..16),
        batch_rows in 2usize..40,
    ) {
        let leads = stretches.iter().flat_map(|(lead, count)| std::iter::repeat_n(*lead, *count));
        let rows = Vec::from_iter(leads.zip(100i64..).map(|(lead, arrival)| (arrival + lead, arrival)));
        let [expected, found] = [1, batch_rows].map(|batch_rows| {
            let mut subtask = Subtask::new(&WatermarkStrategy { per_row: true, ..strategy() });
            rows.chunks(batch_rows).for_each(|batch| _ = subtask.read(batch));
            (subtask.gauge(metric::EARLY_RECORDS), subtask.reached, subtask.lateness)
        });
        prop_assert_eq!(found, expected);
    }
}
