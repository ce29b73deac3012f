//! Real operators write checkpoints in each form, and the source reads them.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use prost::Message;
use tempfile::TempDir;
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{
    CheckpointKind, Manifest, OperatorState, StateObjectWriter, SubtaskState, TableScope, TableState, layout,
};
use weir_core::{
    AttemptNumber, CheckpointId, EventTime, FencingToken, Incarnation, JobId, SubtaskIndex, Value,
};
use weir_state::{FrozenTable, StateScope, StateTable, packed};
use weir_testkit::source_contract::{self, ReadAttempt, SettingsMap};
use weir_testkit::{Runner, TestSource, context, micros};

use crate::source::SavepointSource;
use crate::{NOT_FOUND, StateReader};

#[path = "../../operators/tests/support/mod.rs"]
mod support;

const ROWS: &str = "- {uid: in, kind: rows, columns: 'k STRING, v BIGINT, t TIMESTAMP*'}";
const CHANGES: &str =
    "- {uid: in, kind: rows, columns: 'k STRING, v BIGINT, t TIMESTAMP*, __weir_change TINYINT NOT NULL'}";
const TWO: &str = "- {uid: in, kind: rows, columns: 'k STRING, v BIGINT, t TIMESTAMP*'}\n\
                   - {uid: other, kind: rows, columns: 'id STRING, w BIGINT, u TIMESTAMP*'}";

/// The sources of a job, the settings of its operator `op`, and a script in which `spill` is a command too.
struct Case(&'static str, &'static str, &'static str);

const GROUPS: Case = Case(
    CHANGES,
    "input: in, kind: group_aggregate, key: [k], \
     aggregates: ['avg(v) AS mean', 'count(DISTINCT v) AS kinds']",
    "rows a 1 1 0 | b 2 1 0 | c 3 1 0\nspill\nrows a 3 2 0 | b 2 1 3 | d 4 2 0 | e 5 2 0\nrows d 4 3 0",
);
const JOIN: Case = Case(
    TWO,
    "inputs: [in, other], kind: join, join: left, left_key: [k], right_key: [id], left_state_ttl: 10 s",
    "rows a 1 1 | a 2 2 | a 3 3 | a 4 4 | a 5 5 | a 6 6 | b 1 1 | c 9 9\n\
     rows@1 a 7 1\nspill\nrows a 7 7\nwm 14",
);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Form {
    Memory,
    SpilledRows,
    Native,
}

/// The rows of a table. A numbered piece keeps those that it had at its first barrier.
fn resolve(table: FrozenTable, known: &mut BTreeMap<(String, u64), Vec<RecordBatch>>) -> StateTable {
    let mut batches = Vec::new();
    for piece in &table.pieces {
        let rows = piece.batches().unwrap();
        match piece.number() {
            Some(number) => batches.extend(known.entry((table.name.clone(), number)).or_insert(rows).clone()),
            None => batches.extend(rows),
        }
    }
    StateTable::new(table.name, table.version, table.scope, batches)
}

/// A checkpoint on disk.
struct Written {
    store: TempDir,
    path: String,
}

impl Case {
    fn job(&self) -> String {
        format!(
            "name: j\noperators:\n{}\n- {{uid: op, {}}}\n- {{uid: out, kind: out, input: op}}",
            self.0, self.1
        )
    }

    /// The tables and the watermark after the script. A barrier follows each of its lines.
    fn run(&self, form: Form) -> (Vec<StateTable>, EventTime) {
        let plan = support::planned(&self.job()).unwrap();
        let planned =
            plan.vertices.iter().flat_map(|of| &of.operators).find(|of| of.uid.as_str() == "op").unwrap();
        let (context, clock) = context(planned.inputs.clone(), planned.output.clone());
        let mut runner =
            Runner::new(weir_operators::create(planned, context.clone()).unwrap(), &context, clock);
        let (mut known, mut tables, mut watermark) = (BTreeMap::new(), Vec::new(), EventTime::MIN);
        for line in self.2.lines() {
            if line != "spill" {
                runner.run(line);
            } else if form != Form::Memory {
                runner.operator().spill().unwrap();
            }
            watermark = line.strip_prefix("wm ").map_or(watermark, |time| EventTime(micros(time)));
            let formed =
                |table: FrozenTable| if form == Form::Native { table.into_native(0) } else { vec![table] };
            tables = runner
                .frozen()
                .into_iter()
                .flat_map(formed)
                .map(|table| resolve(table, &mut known))
                .collect();
        }
        (tables, watermark)
    }

    fn write(&self, form: Form) -> Written {
        let (store, (tables, watermark_in)) = (tempfile::tempdir().unwrap(), self.run(form));
        let put = |path: &str, bytes: &[u8]| {
            let file = store.path().join(path);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, bytes).unwrap();
        };
        let (job, incarnation) = (JobId(1), Incarnation(2));
        let mut subtask = SubtaskState { watermark_in, ..SubtaskState::new(SubtaskIndex(0)) };
        for (number, StateTable { name, version, scope, batches, .. }) in tables.into_iter().enumerate() {
            let mut object = StateObjectWriter::new();
            for batch in batches.iter().filter(|batch| batch.num_rows() > 0) {
                let (mut payload, rows) = (Vec::new(), batch.num_rows() as u64);
                packed::write(batch, &mut payload).unwrap();
                let header =
                    SectionHeader { table: name.clone(), rows, first_key_group: 0, last_key_group: 0 };
                object.append(header, &payload).unwrap();
            }
            let path = format!("{}data/1-1/{number}", layout::incarnation_prefix(job, incarnation));
            let (bytes, sections) = object.finish(&path);
            put(&path, &bytes);
            let scope = if scope == StateScope::Keyed { TableScope::Keyed } else { TableScope::Shared };
            subtask.tables.push(TableState { name, version, scope, sections });
        }
        let submitted = weir_graph::document::read(&self.job(), &BTreeMap::new(), "job.yaml").unwrap().job;
        let operator = OperatorState {
            uid: "op".into(),
            kind: "any".to_owned(),
            parallelism: 1,
            subtasks: vec![subtask],
        };
        let manifest = Manifest {
            job,
            job_name: submitted.name.clone(),
            incarnation,
            checkpoint: CheckpointId(3),
            kind: CheckpointKind::Checkpoint,
            attempt: FencingToken { term: 1, attempt: AttemptNumber(1) },
            created_unix_ms: 0,
            key_group_count: weir_core::key_group::KEY_GROUP_COUNT_DEFAULT,
            graph: weir_proto::convert::job_to_proto(&submitted).encode_to_vec().into(),
            packing: None,
            operators: vec![operator],
        };
        put(&manifest.path(), &manifest.encode().unwrap());
        Written { path: store.path().join(manifest.path()).display().to_string(), store }
    }

    /// Each form gives these rows, also to a source that is restored on the way.
    async fn has(&self, table: &str, columns: &str, expected: &[&str]) {
        for form in [Form::Memory, Form::SpilledRows, Form::Native] {
            let (written, source) = (self.write(form), source());
            let settings = written.settings(table, columns);
            let splits = source.configured(&settings).enumerate(1).await.unwrap();
            let attempts = [1, 2].map(|parallelism| ReadAttempt { parallelism, batch_rows: 1, events: 1 });
            let output = source_contract::check(&source, &settings, splits, None, &attempts).await;
            let mut rows: Vec<String> = output.rows.into_values().flatten().collect();
            rows.sort();
            assert_eq!(rows, expected, "{form:?}");
        }
    }
}

impl Written {
    fn settings(&self, table: &str, columns: &str) -> SettingsMap {
        let schema = Value::List(columns.split(", ").map(Value::from).collect());
        let texts = [("path", self.path.as_str()), ("operator", "op"), ("table", table)];
        let all = texts.map(|(name, text)| (name, Value::from(text))).into_iter().chain([("schema", schema)]);
        all.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

fn source() -> SavepointSource {
    SavepointSource(StateReader::new(support::TestCatalog, weir_expr::Functions::default()))
}

#[tokio::test]
async fn memory_wins_over_disk_and_deleted_groups_are_gone() {
    let (tables, _) = GROUPS.run(Form::Native);
    assert!(["groups~files", "groups~layers"].iter().all(|name| tables.iter().any(|of| of.name == *name)));
    let groups = ["a,2.0,2", "c,3.0,1", "d,4.0,1", "e,5.0,1"];
    GROUPS.has("groups", "k STRING, mean DOUBLE, kinds BIGINT", &groups).await;
    GROUPS.has("distinct-0", "k STRING, value BIGINT", &["a,1", "a,3", "c,3", "d,4", "e,5"]).await;
}

#[tokio::test]
async fn distinct_values_go_with_their_group_and_are_not_those_of_the_next() {
    let groups = "input: in, kind: group_aggregate, key: [k], state_ttl: 10 s, \
                  aggregates: ['count(DISTINCT v) AS kinds']";
    // The retractions of the expired rows empty the groups that came after them.
    let script = "rows a 1 1 0 | b 1 1 0\nwm 12\nrows a 2 13 0 | b 2 13 0 | c 2 13 0\n\
                  spill\nrows a 1 13 3 | b 1 13 3\nrows b 3 14 0";
    let case = Case(CHANGES, groups, script);
    case.has("groups", "k STRING, kinds BIGINT", &["b,1", "c,1"]).await;
    case.has("distinct-0", "k STRING, value BIGINT", &["b,3", "c,2"]).await;
    let keyless = "input: in, kind: group_aggregate, aggregates: ['count(DISTINCT v) AS kinds']";
    Case(CHANGES, keyless, script).has("distinct-0", "value BIGINT", &["2", "3"]).await;
}

#[tokio::test]
async fn side_of_a_join_has_its_unexpired_rows_wherever_they_lie() {
    JOIN.has("left", "k STRING, v BIGINT", &["a,5", "a,6", "a,7", "c,9"]).await;
    JOIN.has("right", "id STRING, w BIGINT", &["a,7"]).await;
    let inner =
        "inputs: [in, other], kind: interval_join, left_key: [k], right_key: [id], lower: 0 s, upper: 10 s";
    Case(TWO, inner, JOIN.2).has("left", "k STRING, v BIGINT", &["a,5", "a,6", "a,7", "c,9"]).await;
}

#[tokio::test]
async fn drained_join_has_the_rows_that_a_restore_would_keep() {
    let script = "rows a 1 1 | a 9 9\nrows@1 a 7 1\nspill\nwm 14\nwm max";
    let inner =
        "inputs: [in, other], kind: interval_join, left_key: [k], right_key: [id], lower: 0 s, upper: 10 s";
    for join in [JOIN.1, inner] {
        Case(TWO, join, script).has("left", "k STRING, v BIGINT", &["a,9"]).await;
    }
}

#[tokio::test]
async fn spilled_key_of_a_pattern_is_gone_after_its_match() {
    let pattern = "input: in, kind: pattern, partition: [k], pattern: A B, within: 100 s, \
                   define: {A: 'A.v = 1', B: 'B.v = 2'}, measures: ['B.v AS found']";
    let script = "rows a 1 1 | b 1 1\nwm 1\nspill\nrows a 2 2\nwm 3";
    Case(ROWS, pattern, script).has("pattern-partitions", "k STRING", &["b"]).await;
}

#[tokio::test]
async fn large_partition_has_all_its_rows_and_an_expired_one_has_none() {
    let script = "rows a 1 1 0 | a 2 1 0 | a 3 1 0 | a 4 1 0 | a 5 1 0 | a 6 1 0 | a 7 1 0\n\
                  rows b 1 1 0 | b 2 1 0 | b 3 1 0 | b 4 1 0 | b 5 1 0 | b 6 1 0 | b 7 1 0\n\
                  spill\nwm 9\nrows a 6 1 3 | a 8 10 0\nwm 12";
    let ranking =
        Case(CHANGES, "input: in, kind: top_n, partition: [k], order_by: [v], state_ttl: 10 s", script);
    ranking.has("partitions", "k STRING, v BIGINT", &["a,1", "a,2", "a,3", "a,4", "a,5", "a,7", "a,8"]).await;
}

#[tokio::test]
async fn frames_show_their_results_and_forgotten_keys_are_gone() {
    let script = "rows a 1 1 | b 9 2 | a 4 6\nwm 6\nspill\nrows a 2 13 | a 7 20\nwm 14";
    let over = "input: in, kind: over, partition: [k], \
                calls: [{call: 'sum(v) AS total', range: 10 s}, {call: 'max(v) AS top', range: 10 s}]";
    Case(ROWS, over, script).has("frames", "k STRING, total BIGINT, top BIGINT", &["a,6,4"]).await;
    Case(ROWS, over, script).has("waiting-rows", "k STRING, v BIGINT", &["a,7"]).await;
    let first = "input: in, kind: first_by_key, key: [k], processing_time: true, state_ttl: 10 s";
    Case(ROWS, first, script).has("arrived-keys", "k STRING", &["a"]).await;
}

#[tokio::test]
async fn summary_counts_each_key_once_and_names_the_largest() {
    let written = JOIN.write(Form::Native);
    let snapshot = source().0.open(&written.path, &BTreeMap::new()).await.unwrap();
    let summary = snapshot.summary(None, 1).await.unwrap();
    let left = &summary.operators[0].tables[0];
    assert_eq!((left.name.as_str(), left.keys, left.rows, left.bytes), ("left", 2, 4, 100));
    assert_eq!(
        serde_json::to_string(&left.largest_keys).unwrap(),
        r#"[{"key":{"k":"a"},"rows":3,"bytes":75}]"#
    );
}

#[tokio::test]
async fn declared_tables_have_different_names_and_no_parameters() {
    let written = JOIN.write(Form::Memory);
    let mut snapshot = source().0.open(&written.path, &BTreeMap::new()).await.unwrap();
    let edited = std::sync::Arc::get_mut(&mut snapshot).unwrap();
    edited.path = "/it's/${here}".to_owned();
    edited.manifest.operators.extend_from_within(..);
    let statements = snapshot.create_tables(None).await.unwrap();
    let names: Vec<&str> = statements.iter().filter_map(|text| text.split('`').nth(1)).collect();
    assert_eq!(names, ["op_left", "op_right", "op_left_", "op_right_"]);
    assert!(statements[0].contains("'state.path' = '/it''s/$${here}'"), "{}", statements[0]);
}

#[tokio::test]
async fn refusals_list_what_exists() {
    let written = JOIN.write(Form::Memory);
    let column = |text: &str| Value::List(vec![text.into()]);
    let cases = [
        ("operator", Value::from("po"), "no operator 'po' with keyed state; it has 'op'"),
        ("table", Value::from("rows"), "no table 'rows'; it has 'left', 'right'"),
        ("table", Value::Null, "has the tables 'left', 'right'"),
        ("schema", column("x INT"), "no column 'x'; it has 'k', 'v', 't', 'time'"),
        ("schema", column("v INT"), "is BIGINT, not INT"),
    ];
    for (name, value, expected) in cases {
        let mut settings = written.settings("left", "k STRING");
        settings.insert(name.to_owned(), value);
        let error = source().configured(&settings).enumerate(1).await.unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn source_stops_when_its_state_is_exchanged_or_deleted() {
    let (written, source) = (JOIN.write(Form::Native), source());
    let (left, right) = (written.settings("left", "k STRING"), written.settings("right", "id STRING"));
    let splits = source.configured(&left).enumerate(1).await.unwrap();
    let exchanged = source.reader(source_contract::context(&right, splits.clone(), 1, 1)).await;
    assert!(exchanged.is_err_and(|error| error.message.contains("is given other state")));
    let mut reader = source.reader(source_contract::context(&left, splits, 1, 1)).await.unwrap();
    written.store.close().unwrap();
    let error = reader.next().await.unwrap_err();
    assert!(error.code == NOT_FOUND && error.message.contains("was deleted while it was read"), "{error}");
}

#[tokio::test]
async fn checkpoint_that_loses_any_object_gives_all_rows_or_an_error() {
    let written = JOIN.write(Form::Native);
    let snapshot = source().0.open(&written.path, &BTreeMap::new()).await.unwrap();
    let summary = async || snapshot.summary(None, 9).await.map(|of| serde_json::to_string(&of).unwrap());
    let whole = summary().await.unwrap();
    let mut error_count = 0;
    for object in snapshot.manifest.objects().into_keys() {
        let file = written.store.path().join(object);
        let bytes = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        match summary().await {
            Ok(found) => assert_eq!(found, whole, "without {object}"),
            Err(error) => {
                let advice = format!("`weir savepoint {} DIRECTORY`", JobId(1));
                assert!(error.code == NOT_FOUND && error.message.contains(&advice), "{error}");
                error_count += 1;
            }
        }
        std::fs::write(file, bytes).unwrap();
    }
    assert!(error_count > 1, "rows lie in files and in layers");
}
