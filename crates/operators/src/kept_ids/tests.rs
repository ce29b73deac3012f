//! Tests of the ids of pushed rows and their replies: scripts, restores and spills.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema};
use weir_core::EventTime;
use weir_graph::push::{KeptIds, REPLY_COLUMN};
use weir_testkit::{Runner, context, schema};

const REQUESTS: &str = "id BIGINT, amount BIGINT";
const TTL_US: i64 = 60_000_000;

fn ids() -> Runner {
    let (context, clock) = context(vec![schema(REQUESTS)], schema(REQUESTS));
    let kept = KeptIds { ids: vec!["id".to_owned()], ttl_us: TTL_US };
    Runner::new(super::create(&kept, &context).expect("the id exists"), &context, clock)
}

fn replies() -> Runner {
    let output = [Field::new("of", DataType::Int64, true), Field::new(REPLY_COLUMN, DataType::Utf8, false)];
    let inputs = vec![schema("action STRING, of BIGINT"), schema(REQUESTS)];
    let (context, clock) = context(inputs, Arc::new(Schema::new(output.to_vec())));
    let kept = KeptIds { ids: vec!["of".to_owned(), "id".to_owned()], ttl_us: TTL_US };
    Runner::new(super::create(&kept, &context).expect("the ids exist"), &context, clock)
}

/// The rows that leave, without quotes.
fn emitted(runner: &mut Runner, script: &str) -> Vec<String> {
    let said = runner.run(script).replace(['"', '\\', '\''], "");
    let rows = said.lines().filter_map(|line| line.trim().strip_prefix("main "));
    rows.filter(|row| !row.starts_with('(')).map(str::to_owned).collect()
}

#[test]
fn id_counts_once_until_its_time_is_over() {
    let runner = &mut ids();
    assert_eq!(emitted(runner, "rows 1 10 | 2 20 | 1 11"), ["1 10", "2 20"]);
    assert_eq!(emitted(runner, "clock 59\nrows 1 12 | 3 30"), ["3 30"]);
    assert_eq!(emitted(runner, "clock 2\nrows 1 13 | 3 31"), ["1 13"], "a retry does not renew its id");
    emitted(runner, "clock 61");
    assert_eq!(
        runner.snapshot().iter().flat_map(|table| &table.batches).map(|rows| rows.num_rows()).sum::<usize>(),
        0
    );
}

#[test]
fn retry_gets_the_first_reply_also_from_disk_and_after_a_restore() {
    const FIRST: [&str; 1] = ["1 {action:allow,of:1}"];
    let runner = &mut replies();
    assert!(emitted(runner, "rows@1 1 10 | 1 10 | 2 20").is_empty(), "the replies are still to come");
    runner.operator().spill().expect("it spills");
    assert_eq!(emitted(runner, "rows allow 1 | block 1"), FIRST);
    assert_eq!(emitted(runner, "rows@1 1 10"), FIRST);
    runner.operator().spill().expect("it spills");
    assert_eq!(emitted(runner, "rows block 1\nrows@1 1 10 | 2 20"), FIRST);

    let restored = &mut replies();
    restored.restore(runner.snapshot(), EventTime::MIN).expect("it restores");
    assert_eq!(emitted(restored, "rows block 1\nrows@1 1 10 | 2 20"), FIRST);
    assert_eq!(emitted(restored, "clock 61\nrows@1 1 10\nrows block 1"), ["1 {action:block,of:1}"]);
}
