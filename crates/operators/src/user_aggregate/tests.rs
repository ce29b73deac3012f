//! Users' functions against the built-in aggregates that compute the same.

use std::marker::PhantomData;

use proptest::prelude::*;
use weir_core::{Batch, EventTime, Value as Setting};
use weir_expr::Functions;
use weir_graph::PlannedOperator;
use weir_operator_api::{Operator, OperatorContext};
use weir_testkit::{Recorder, Runner, context, read_rows};

use super::*;
use crate::cut_runs::{KeyedCase, RandomRun, runs};
use crate::process::Result;
use crate::updating_runs::{APPENDING, UPDATING, operator, print_appending, print_updating};

/// A sum, times a factor. It fails for 13, and panics for 14.
struct Sum<const MERGES: bool>(i64);

impl<const MERGES: bool> AggregateFunction for Sum<MERGES> {
    type Input = i64;
    type Accumulator = (i64, i64);
    type Output = Option<i64>;
    const RETRACTS: bool = true;
    const MERGES: bool = MERGES;

    fn accumulate(&self, state: &mut (i64, i64), value: i64) -> Result {
        assert!(value != 14, "fourteen");
        *state = (state.0 + value, state.1 + 1);
        if value == 13 { Err("unlucky".into()) } else { Ok(()) }
    }

    fn retract(&self, state: &mut (i64, i64), value: i64) -> Result {
        *state = (state.0 - value, state.1 - 1);
        Ok(())
    }

    fn merge(&self, state: &mut (i64, i64), other: (i64, i64)) -> Result {
        assert!(MERGES);
        *state = (state.0 + other.0, state.1 + other.1);
        Ok(())
    }

    fn value(&self, state: &(i64, i64)) -> Result<Option<i64>> {
        Ok((state.1 > 0).then_some(state.0 * self.0))
    }
}

/// Keeps its inputs, and counts them. It has no value without any.
struct Count<T>(PhantomData<T>);

impl<T: Value + Sync> AggregateFunction for Count<T> {
    type Input = T;
    type Accumulator = Vec<T>;
    type Output = i64;
    const RETRACTS: bool = true;
    const MERGES: bool = true;

    fn accumulate(&self, all: &mut Vec<T>, input: T) -> Result {
        self.merge(all, vec![input])
    }

    fn retract(&self, all: &mut Vec<T>, _: T) -> Result {
        Ok(all.pop().map(drop).ok_or("it is empty")?)
    }

    fn merge(&self, all: &mut Vec<T>, other: Vec<T>) -> Result {
        all.extend(other);
        Ok(())
    }

    fn value(&self, all: &Vec<T>) -> Result<i64> {
        if all.is_empty() { Err("it is empty".into()) } else { Ok(all.len() as i64) }
    }
}

/// Has users' functions in place of `sum` and `count(*)`.
fn own(planned: &PlannedOperator, context: &OperatorContext, factor: i64) -> Box<dyn Operator> {
    fn rename(setting: &mut Setting) {
        match setting {
            Setting::Text(sql) => {
                *sql =
                    sql.replace("sum(", "total(").replace("SUM(", "lone(").replace("count(*", "tally(k, v");
            }
            Setting::List(items) => items.iter_mut().for_each(rename),
            Setting::Map(fields) => fields.values_mut().for_each(rename),
            _ => {}
        }
    }
    let functions = register(Functions::default(), "total", Sum::<true>(factor))
        .and_then(|all| register(all, "lone", Sum::<false>(factor)))
        .and_then(|all| register(all, "tally", Count::<(Option<String>, Option<i64>)>(PhantomData)));
    let context = OperatorContext { functions: Some(Arc::new(functions.unwrap())), ..context.clone() };
    let mut planned = planned.clone();
    planned.settings.values_mut().for_each(rename);
    crate::create(&planned, context).unwrap()
}

fn runner(planned: &PlannedOperator, factor: i64) -> Runner {
    let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
    Runner::new(own(planned, &context, factor), &context, clock)
}

/// Both emit the same, also if the run spills, and goes on from a checkpoint at another parallelism.
fn compare(columns: &str, settings: &str, run: &RandomRun) {
    let planned = operator(columns, settings);
    // They may pause after different numbers of rows.
    let emitted = |mut runner: Runner| runner.run(&run.script).replace("  (more)\n", "");
    let built_in = emitted(crate::updating_runs::runner(&planned, 8192));
    assert_eq!(emitted(runner(&planned, 1)), built_in, "{settings}");
    let (inputs, output) = (planned.inputs.clone(), planned.output.clone());
    let make = |context: &OperatorContext| Ok(own(&planned, context, 1));
    KeyedCase { inputs, output, keys: vec![vec![0]], make: &make }.check_at(run);
}

const GROUPS: &str = "kind: group_aggregate, flush_interval: 0 s, changes: full, key: [k]";
const CALLS: &str = "aggregates: ['count(*) AS n', 'sum(v) AS s', 'last(v) AS l', 'SUM(v) AS alone', \
                     'sum(v) FILTER (WHERE v > 0) AS f', 'sum(DISTINCT v) FILTER (WHERE v < 3) AS d']";

proptest! {
    #![proptest_config(weir_testkit::cases(12))]

    #[test]
    fn groups_equal_those_of_built_ins(new in runs(1, print_appending), changes in runs(1, print_updating)) {
        compare(APPENDING, &format!("{GROUPS}, {CALLS}, state_ttl: 9 us"), &new);
        // Random retractions may have other values than their rows, which only these calls can ignore.
        let calls = "['count(*) AS n', 'sum(3) FILTER (WHERE k = ''k1'') AS s', 'sum(DISTINCT v) AS d']";
        compare(UPDATING, &format!("{GROUPS}, aggregates: {calls}"), &changes);
    }

    #[test]
    fn windows_equal_those_of_built_ins(run in runs(1, print_appending), lateness in 0..2) {
        let sliced = ["tumble, size: 40 us", "hop, size: 30 us, slide: 10 us"];
        for window in sliced.iter().chain(&["cumulate, size: 60 us, step: 20 us", "session, gap: 15 us"]) {
            let window = format!("window: {{type: {window}}}, allowed_lateness: {} us", lateness * 20);
            compare(APPENDING, &format!("kind: window, key: [k], {window}, {CALLS}"), &run);
        }
    }

    #[test]
    fn frames_equal_those_of_built_ins(run in runs(1, print_appending)) {
        let calls =
            "{call: 'SUM(v) FILTER (WHERE v > 0) AS s', rows: 2}, {call: 'count(*) AS n', range: 9 us}";
        compare(APPENDING, &format!("kind: over, partition: [k], calls: [{calls}]"), &run);
    }
}

#[test]
fn session_that_has_absorbed_others_is_absorbed_with_them() {
    let window = "kind: window, window: {type: session, gap: 3 s}, aggregates: ['sum(v) AS s']";
    let script = "rows a 1 0 | a 2 6 | a 4 12 | a 8 18\nrows a 0 3 | a 0 9 | a 0 15\nwm max";
    let emitted = runner(&operator(APPENDING, window), 1).run(script);
    assert!(emitted.contains("main 0 21 20.999999 15"), "{emitted}");
}

#[test]
fn new_code_retracts_the_result_of_the_old() {
    let planned = operator(APPENDING, &format!("{GROUPS}, aggregates: ['sum(v) AS s']"));
    let (mut old, mut new) = (runner(&planned, 1), runner(&planned, 10));
    old.run("rows a 1 1");
    new.restore(old.snapshot(), EventTime::MIN).unwrap();
    let emitted = new.run("rows a 2 1");
    assert!(emitted.contains("-U a 1\n") && emitted.contains("+U a 30\n"), "{emitted}");
}

#[test]
fn state_of_another_form_is_refused() {
    let window = "kind: window, window: {type: tumble, size: 9 s}";
    for (settings, calls) in [(GROUPS, ["sum(v)", "count(*)"]), (window, ["SUM(v)", "sum(v)"])] {
        let plan = |call| operator(APPENDING, &format!("{settings}, aggregates: ['{call} AS s']"));
        let [mut old, mut new] = calls.map(|call| runner(&plan(call), 1));
        old.run("rows a 1 1");
        assert_eq!(new.restore(old.snapshot(), EventTime::MIN).unwrap_err().code, "state-incompatible");
    }
}

#[test]
fn error_and_panic_name_the_function_and_its_method() {
    let planned = operator(APPENDING, &format!("{GROUPS}, aggregates: ['sum(v) AS s']"));
    let messages = ["a 13 1", "a 14 1"].map(|row| {
        let batch = Batch::new(read_rows(&planned.inputs[0], row), 0);
        runner(&planned, 1).operator().process(0, batch, &mut Recorder::default()).unwrap_err().message
    });
    let expected = ["'TOTAL' failed in `accumulate`: unlucky", "'TOTAL' panicked in `accumulate`: fourteen"];
    assert_eq!(messages, expected);
}

#[test]
fn taken_names_and_wrong_arguments_are_refused() {
    let functions = register(Functions::default(), "median", Sum::<true>(1)).unwrap();
    for name in ["Median", "sum", "listagg", "upper"] {
        assert!(register(functions.clone(), name, Sum::<true>(1)).is_err(), "{name}");
    }
    let refused = functions.aggregate_call("median(k) AS m", &weir_testkit::schema(APPENDING)).unwrap_err();
    assert!(refused.to_string().contains("MEDIAN takes (f0 BIGINT), not (STRING)"), "{refused}");
}
