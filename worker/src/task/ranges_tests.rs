//! A sliding window in ranges of key groups, against subtasks that run on undisturbed.

use weir_core::{OutputTag, Value};
use weir_graph::Phase;
use weir_graph::plan::PlannedRole;
use weir_testkit::{RestoreCheck, RowDistribution, Runner, context, events, micros, print_rows, schema};

use super::*;

/// Twenty keys, each with a row at this second.
fn rows_at(second: u32) -> String {
    format!("rows {}", (0..20).map(|key| format!("{key} {second}")).collect::<Vec<_>>().join(" | "))
}

fn window() -> PlannedOperator {
    let list = |text: &str| Value::List(vec![text.into()]);
    let hop = Value::from([("type", "hop".into()), ("size", "20 s".into()), ("slide", "10 s".into())]);
    let settings = [("key", list("k")), ("window", hop), ("aggregates", list("count(*) AS n"))];
    PlannedOperator {
        uid: "op".into(),
        kind: "window".to_owned(),
        role: PlannedRole::Operator,
        settings: settings.map(|(name, value)| (name.to_owned(), value)).into(),
        phase: Phase::Whole,
        inputs: vec![schema("k BIGINT, t TIMESTAMP*")],
        output: schema(OUTPUT),
        projection: None,
        routes: Vec::new(),
    }
}

const OUTPUT: &str = "k BIGINT, window_start TIMESTAMP NOT NULL, window_end TIMESTAMP NOT NULL, \
                      window_time TIMESTAMP* NOT NULL, n BIGINT NOT NULL";

fn runner(ahead: &[RangeWatermark]) -> Runner {
    let planned = window();
    let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
    let context = OperatorContext { batch_rows: 3, ..context };
    let operator = create(weir_operators::create, &planned, context.clone(), ahead).expect("it is planned");
    Runner::new(operator, &context, clock)
}

/// The results and late rows since the last call, of the keys in some key groups.
fn emitted(runner: &mut Runner, groups: KeyGroupRange) -> Vec<String> {
    let mut lines = Vec::new();
    for tag in [OutputTag::Main, OutputTag::Late] {
        for rows in runner.recorder.batches(tag) {
            let mut hashes = Vec::new();
            hash_columns(&rows.columns()[..1], &mut hashes).expect("numbers have hashes");
            let own = print_rows(&rows).into_iter().zip(hashes);
            lines.extend(
                own.filter(|(_, hash)| groups.contains(KeyGroup::of(*hash, 128))).map(|(row, _)| row),
            );
        }
    }
    runner.recorder.take();
    lines
}

fn play(runner: &mut Runner, script: &str) {
    events(script, &window().inputs).iter().for_each(|event| runner.apply(event));
}

#[test]
fn key_groups_go_on_as_if_their_subtasks_had() {
    let halves = [0, 1].map(|subtask| KeyGroupRange::of_subtask(subtask, 2, 128));
    let (mut old, mut tables) = ([runner(&[]), runner(&[])], Vec::new());
    for ((old, half), second) in old.iter_mut().zip(halves).zip([12, 35]) {
        play(old, &[rows_at(5), rows_at(15), rows_at(25), format!("wm {second}")].join("\n"));
        old.recorder.take();
        tables.push(
            old.snapshot().iter().map(|table| rows_of(table, half).expect("keyed")).collect::<Vec<_>>(),
        );
    }
    for (first, second) in tables.remove(1).into_iter().zip(&mut tables[0]) {
        second.batches.extend(first.batches);
    }
    let (mut tables, mut watermark) = (tables.remove(0), EventTime(micros("12")));
    let ahead = [RangeWatermark { start: 64, end: 128, watermark: EventTime(micros("35")) }];
    for (second, to) in [(6, 22), (17, 33), (26, 35), (28, 41), (45, 90)] {
        let mut new = runner(if watermark < ahead[0].watermark { &ahead } else { &[] });
        new.restore(tables, watermark).expect("its own state");
        let script = format!("{}\nwm {to}", rows_at(second));
        play(&mut new, &script);
        play(&mut old[0], &script);
        play(&mut old[1], &if to >= 35 { script } else { rows_at(second) });
        watermark = EventTime(micros(&to.to_string()));
        assert!(new.recorder.last_watermark().is_none_or(|said| said == watermark));
        assert!(to < 35 || new.recorder.last_watermark().is_some());
        let mut expected = [emitted(&mut old[0], halves[0]), emitted(&mut old[1], halves[1])].concat();
        let mut found = emitted(&mut new, KeyGroupRange { start: 0, end: 128 });
        expected.sort();
        found.sort();
        assert!(to == 35 || !expected.is_empty());
        assert_eq!(found, expected, "up to {to}");
        tables = new.snapshot();
    }
}

#[test]
fn state_of_all_ranges_survives_spills_and_rescales() {
    let planned = window();
    let make = |context: &OperatorContext| {
        let KeyGroupRange { start, end } = context.key_groups;
        let ahead = [RangeWatermark { start: start + 9, end: end - 9, watermark: EventTime(i64::MIN + 1) }];
        create(weir_operators::create, &planned, context.clone(), &ahead).expect("it is planned")
    };
    let script = [rows_at(5), rows_at(15), "wm 12".to_owned(), rows_at(25), rows_at(1), "wm max".to_owned()];
    let (context, _) = context(planned.inputs.clone(), planned.output.clone());
    let check = RestoreCheck { context, distribution: RowDistribution::ByKey(vec![vec![0]]), make: &make };
    check.check_everywhere(&events(&script.join("\n"), &planned.inputs), &[1, 2], &[1, 3]);
}
