//! Plans whole jobs with a small catalog: which problems are reported, what is chained and what is exchanged.

mod bad_records;
mod joins;
mod late_rows;
mod over;
mod python_process;
mod quality;
mod sink_keys;
mod stand_ins;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema};
use weir_core::batch::event_time_type;
use weir_core::{
    AggregateFunction, OrderItem, Settings, SinkInput, TypedAggregate, TypedExpression, TypedItem, Value,
};
use weir_graph::catalog::Role;
use weir_graph::plan::{Target, plan};
use weir_graph::{Catalog, JobPlan, SinkDescription, SourceDescription, SubmittedJob, SubmittedOperator};

/// Knows columns, `true`, `count(*) AS n` and one source and sink; expressions are `a`, `f(a)` or `a = b`.
struct FakeCatalog;

impl Catalog for FakeCatalog {
    fn expression(&self, sql: &str, schema: &Schema) -> Result<TypedExpression, String> {
        if let Some((left, _)) = sql.split_once(" = ") {
            return Ok(TypedExpression { data_type: DataType::Boolean, ..self.expression(left, schema)? });
        }
        let sql = sql.strip_suffix(')').and_then(|call| call.split_once('(')).map_or(sql, |(_, only)| only);
        let field = schema.field_with_name(sql).map_err(|_| format!("there is no column '{sql}'"))?;
        Ok(TypedExpression {
            data_type: field.data_type().clone(),
            nullable: field.is_nullable(),
            columns: vec![sql.into()],
        })
    }

    fn select_item(&self, sql: &str, schema: &Schema) -> Result<Vec<TypedItem>, String> {
        let (sql, name) = sql.split_once(" AS ").unwrap_or((sql, sql));
        Ok(vec![TypedItem { name: name.into(), expression: self.expression(sql, schema)? }])
    }

    fn aggregate(&self, sql: &str, _: &Schema) -> Result<TypedAggregate, String> {
        let name = sql.strip_prefix("count(*) AS ").ok_or("only counts here")?.to_owned();
        let function = AggregateFunction::Count;
        Ok(TypedAggregate { name, function, argument: None, filter: None, data_type: DataType::Int64 })
    }

    fn order_item(&self, sql: &str, schema: &Schema) -> Result<OrderItem, String> {
        self.expression(sql, schema)?;
        Ok(OrderItem { column: sql.into(), is_descending: false, nulls_first: None })
    }

    fn connectors(&self) -> Vec<(&'static str, Role)> {
        vec![("numbers", Role::Source), ("out", Role::Sink)]
    }

    fn source(&self, _: &str, settings: &Settings<'_>) -> Option<SourceDescription> {
        settings.integer("rows", 1..=100)?;
        let columns =
            [("a", DataType::Int64), ("b", DataType::Utf8), ("c", DataType::Utf8), ("t", event_time_type())];
        let schema = Arc::new(Schema::new(columns.map(|(name, kind)| Field::new(name, kind, true)).to_vec()));
        Some(SourceDescription {
            schema,
            is_bounded: true,
            can_project: true,
            parallelism_max: None,
            takes_store_keys: settings.has("stored"),
        })
    }

    fn takes_store_keys(&self, _: &str, settings: &Settings<'_>) -> bool {
        settings.has("stored")
    }

    fn sink(&self, _: &str, settings: &Settings<'_>, _: &Schema) -> Option<SinkDescription> {
        let parallelism_max = settings.has("single").then_some(1);
        Some(SinkDescription {
            parallelism_max,
            partition_by: settings.has("key").then(|| settings.required_texts("key")),
            takes_store_keys: settings.has("stored") && settings.text("s3.region").is_some(),
            refuses_deletions: settings.text("cure"),
            takes: match settings.texts("keep") {
                Some(key) => SinkInput::LastRows(key),
                None if settings.has("place") => SinkInput::NewestRows {
                    place: settings.required_texts("place"),
                    state_ttl: settings.duration("ttl"),
                },
                None if settings.has("full") => SinkInput::FullChanges,
                None if settings.has("any") => SinkInput::AnyChanges,
                None => SinkInput::NewRows,
            },
        })
    }
}

fn operator(uid: &str, kind: &str, inputs: &[&str], settings: &[(&str, Value)]) -> SubmittedOperator {
    SubmittedOperator {
        uid: uid.into(),
        kind: kind.into(),
        parallelism: None,
        inputs: inputs.iter().map(ToString::to_string).collect(),
        settings: settings.iter().map(|(name, value)| (name.to_string(), value.clone())).collect(),
    }
}

fn job(parallelism: i64, operators: Vec<SubmittedOperator>) -> SubmittedJob {
    let config = BTreeMap::from([("parallelism.default".to_owned(), Value::Integer(parallelism))]);
    SubmittedJob { name: "test".into(), config, operators }
}

fn source() -> SubmittedOperator {
    operator("src", "numbers", &[], &[("rows", Value::Integer(5))])
}

fn watermark() -> SubmittedOperator {
    operator("wm", "watermark", &["src"], &[("column", "t".into()), ("max_out_of_orderness", "1 s".into())])
}

fn window(uid: &str, input: &str, key: &str) -> SubmittedOperator {
    let window = Value::from([("type", "tumble".into()), ("size", "10 s".into())]);
    operator(
        uid,
        "window",
        &[input],
        &[("key", key.into()), ("window", window), ("aggregates", "count(*) AS n".into())],
    )
}

fn describe(plan: &JobPlan) -> String {
    let mut text = String::new();
    for vertex in &plan.vertices {
        writeln!(text, "{} x{}", vertex.name, vertex.parallelism).expect("write to text");
        for operator in &vertex.operators {
            let columns: Vec<_> =
                operator.output.fields().iter().map(|field| field.name().as_str()).collect();
            let routes: Vec<_> = operator
                .routes
                .iter()
                .map(|route| match route.target {
                    Target::Operator { index, input } => format!("{:?}->[{index}].{input}", route.output),
                    Target::Edge(edge) => {
                        let edge = &plan.edges[edge.index()];
                        format!("{:?}->v{}.{} {:?}", route.output, edge.target, edge.input, edge.partitioning)
                    }
                })
                .collect();
            writeln!(
                text,
                "  {} {:?} ({}) {}",
                operator.uid,
                operator.phase,
                columns.join(", "),
                routes.join("; ")
            )
            .expect("write to text");
        }
    }
    text
}

fn check(job: &SubmittedJob, expected: expect_test::Expect) {
    match plan(job, &FakeCatalog) {
        Ok(plan) => expected.assert_eq(&describe(&plan)),
        Err(problems) => {
            let lines: Vec<String> = problems.iter().map(|problem| format!("{problem}\n")).collect();
            expected.assert_eq(&lines.concat());
        }
    }
}

#[test]
fn windowed_job_has_two_phases_and_reads_only_the_columns_it_needs() {
    let sink = operator("sink", "out", &["win"], &[("single", true.into())]);
    check(
        &job(2, vec![sink, source(), watermark(), window("win", "wm", "a")]),
        expect_test::expect![[r#"
        src -> wm -> win x2
          src Whole (a, t) Main->[1].0
          wm Whole (a, t) Main->[2].0
          win Local (a, slice_start, n) Raw->v1.0 Hash { columns: [0] }; Main->v1.1 Hash { columns: [0] }
        win x2
          win Final (a, window_start, window_end, window_time, n) Main->v2.0 Rescale
        sink x1
          sink Whole (a, window_start, window_end, window_time, n) 
    "#]],
    );
}

#[test]
fn with_parallelism_one_the_job_is_one_chain() {
    let sink = operator("sink", "out", &["win"], &[]);
    check(
        &job(1, vec![source(), watermark(), window("win", "wm", "a"), sink]),
        expect_test::expect![[r#"
        src -> wm -> win -> sink x1
          src Whole (a, t) Main->[1].0
          wm Whole (a, t) Main->[2].0
          win Whole (a, window_start, window_end, window_time, n) Main->[3].0
          sink Whole (a, window_start, window_end, window_time, n) 
    "#]],
    );
}

#[test]
fn side_outputs_and_global_windows_are_routed() {
    let late = operator("late", "out", &["win.late"], &[]);
    let bad = operator("bad", "out", &["win.dead_letter"], &[]);
    let sink = operator("sink", "out", &["win"], &[]);
    let mut global = window("win", "wm", "a");
    global.settings.remove("key");
    check(
        &job(2, vec![source(), watermark(), global, sink, late, bad]),
        expect_test::expect![[r#"
        src -> wm -> win x2
          src Whole (a, b, c, t) Main->[1].0
          wm Whole (a, b, c, t) Main->[2].0
          win Local (slice_start, n) Raw->v1.0 Rescale; Main->v1.1 Rescale; DeadLetter->v4.0 Forward
        win x1
          win Final (window_start, window_end, window_time, n) Main->v2.0 Rebalance; Late->v3.0 Rebalance; DeadLetter->v4.0 Rebalance
        sink x2
          sink Whole (window_start, window_end, window_time, n) 
        late x2
          late Whole (a, b, c, t) 
        bad x2
          bad Whole (code, operator, message, source, position, original, event_time, failed_at, job, job_id) 
    "#]],
    );
}

#[test]
fn consecutive_operators_with_the_same_key_need_one_exchange() {
    let key_by = operator("spread", "key_by", &["wm"], &[("key", "b".into())]);
    let sink = operator("sink", "out", &["win"], &[]);
    check(
        &job(3, vec![source(), watermark(), key_by, window("win", "spread", "b"), sink]),
        expect_test::expect![[r#"
        src -> wm x3
          src Whole (b, t) Main->[1].0
          wm Whole (b, t) Main->v1.0 Hash { columns: [0] }
        spread -> win -> sink x3
          spread Whole (b, t) Main->[1].0
          win Whole (b, window_start, window_end, window_time, n) Main->[2].0
          sink Whole (b, window_start, window_end, window_time, n) 
    "#]],
    );
}

#[test]
fn partitioned_sinks_get_equal_keys_in_one_subtask() {
    let by_other = operator("out_c", "out", &["win"], &[("key", "n".into())]);
    let by_same = operator("out_b", "out", &["win"], &[("key", "a".into())]);
    let single = operator("single", "out", &["win"], &[("key", "a".into()), ("single", true.into())]);
    check(
        &job(2, vec![source(), watermark(), window("win", "wm", "a"), by_other, by_same, single]),
        expect_test::expect![[r#"
            src -> wm -> win x2
              src Whole (a, t) Main->[1].0
              wm Whole (a, t) Main->[2].0
              win Local (a, slice_start, n) Raw->v1.0 Hash { columns: [0] }; Main->v1.1 Hash { columns: [0] }
            win -> out_b x2
              win Final (a, window_start, window_end, window_time, n) Main->v2.0 Hash { columns: [4] }; Main->[1].0; Main->v3.0 Rescale
              out_b Whole (a, window_start, window_end, window_time, n) 
            out_c x2
              out_c Whole (a, window_start, window_end, window_time, n) 
            single x1
              single Whole (a, window_start, window_end, window_time, n) 
        "#]],
    );
}

#[test]
fn connectors_use_the_object_store_keys_of_the_job_as_defaults() {
    let own = operator("own", "out", &["src"], &[("stored", true.into()), ("s3.region", "north".into())]);
    let other = operator("other", "out", &["src"], &[]);
    let mut source = source();
    source.settings.insert("stored".to_owned(), true.into());
    let mut job = job(1, vec![source, own, other]);
    for (key, value) in [("s3.region", "south"), ("s3.endpoint", "http://localhost:1")] {
        job.config.insert(key.to_owned(), value.into());
    }
    let plan = plan(&job, &FakeCatalog).expect("it can be planned");
    let settings = |uid: &str| {
        let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        operators.find(|operator| operator.uid.as_str() == uid).expect("it is planned").settings.clone()
    };
    assert_eq!(settings("own").get("s3.region"), Some(&"north".into()));
    assert_eq!(settings("own").get("s3.endpoint"), Some(&"http://localhost:1".into()));
    assert_eq!(settings("src").get("s3.region"), Some(&"south".into()));
    assert_eq!(settings("other"), BTreeMap::new());
}

#[test]
fn all_problems_are_reported_at_once() {
    let mut bad_window = window("win", "src", "aa");
    bad_window.settings.insert("sise".into(), "1 s".into());
    let operators = vec![
        operator("src", "numbers", &[], &[("rows", Value::Integer(5)), ("row", Value::Integer(1))]),
        operator("src2", "numbrs", &[], &[]),
        bad_window,
        operator("f", "filter", &["src"], &[("predicate", "a".into())]),
        operator("g", "filter", &["nowhere", "src"], &[("predicate", "x = y".into())]),
        operator("loop1", "union", &["loop2", "src"], &[]),
        operator("loop2", "filter", &["loop1"], &[("predicate", "a = a".into())]),
        operator("s", "out", &["f.late"], &[]),
        operator("s", "out", &["s.main"], &[]),
    ];
    check(
        &job(0, operators),
        expect_test::expect![[r#"
            parallelism.default: expected a whole number from 1 to 1024, found a whole number: 0
            operator 's', uid: is used by more than one operator; uids must be unique
            operator 'src2', kind: 'numbrs' is not a kind of operator; known are filter, project, flat_map, union, key_by, watermark, shift_time, processing_time, change_time, current_watermark, random, row_counter, signed_rows, unsigned_rows, window_assign, window, window_join, join, interval_join, temporal_join, lookup, call, window_top_n, last_by_key, group_aggregate, top_n, upsert_by_key, final_rows, append_only, first_by_key, over, rules, absence, pattern, quality, process, python_process, geofence, numbers, out; did you mean 'numbers'?
            operator 'win', sise: unknown field; known here: aggregates, allowed_lateness, functions, key, two_phase, window
            operator 'g', inputs: 'nowhere': there is no operator 'nowhere'
            operator 'g', inputs: needs 1 input, 2 given
            operator 's', inputs: 'f' (filter) has no late output
            operator 's', inputs: 's.main': there is no output 'main'; outputs are late, dead_letter, results, shadow
            operator 'loop2', inputs: the inputs form a cycle: loop2 -> loop1 -> loop2
            operator 'win': nothing reads its output; connect a sink, or remove it
            operator 'f': nothing reads its output; connect a sink, or remove it
            operator 'g': nothing reads its output; connect a sink, or remove it
            operator 'src', row: unknown field; known here: rows, stored; did you mean 'rows'?
            operator 'win', inputs: needs event time: put a watermark operator before it
            operator 'win', key: there is no column 'aa'; the input has a, b, c, t; did you mean 'a'?
            operator 'f', predicate: must be Boolean, but 'a' is Int64
        "#]],
    );
}

#[test]
fn time_to_live_is_longer_than_zero_and_needs_event_time() {
    let first = |ttl: &str| {
        operator("first", "first_by_key", &["wm"], &[("key", "a".into()), ("state_ttl", ttl.into())])
    };
    let by_value = [("key", "a".into()), ("order_by", "b".into()), ("state_ttl", "1 h".into())];
    let last = operator("last", "last_by_key", &["src"], &by_value);
    let sinks = [operator("out", "out", &["first"], &[]), operator("late", "out", &["last.late"], &[])];
    let mut operators = vec![source(), watermark(), first("0 s"), last];
    operators.extend(sinks);
    check(
        &job(1, operators),
        expect_test::expect![[r#"
            operator 'first', state_ttl: must be longer than zero; leave it out to remember keys for ever
            operator 'last': nothing reads its output; connect a sink, or remove it
            operator 'last', inputs: needs event time: put a watermark operator before it
        "#]],
    );
}

/// Watermarks say nothing about the wall clock: windows over such silences would close before or long after
/// them. No row is late by the wall clock.
#[test]
fn silence_by_the_clock_needs_no_event_time_and_gives_none() {
    let by_clock = [("key", "a".into()), ("timeout", "10 s".into()), ("processing_time", Value::from(true))];
    let quiet = || operator("quiet", "absence", &["src"], &by_clock);
    let sink = |input: &str| operator("sink", "out", &[input], &[]);
    check(
        &job(1, vec![source(), quiet(), sink("quiet")]),
        expect_test::expect![[r#"
            src -> quiet -> sink x1
              src Whole (a, b, c, t) Main->[1].0
              quiet Whole (a, b, c, t, silent_until) Main->[2].0
              sink Whole (a, b, c, t, silent_until) 
        "#]],
    );
    let late = operator("late", "out", &["quiet.late"], &[]);
    check(
        &job(1, vec![source(), quiet(), window("win", "quiet", "a"), sink("win")]),
        expect_test::expect![[r#"
            operator 'win', inputs: needs event time, but 'quiet' measures silence by the wall clock: put a watermark operator on 'silent_until' between them
        "#]],
    );
    check(
        &job(1, vec![source(), quiet(), sink("quiet"), late]),
        expect_test::expect![[r#"
            operator 'late', inputs: 'quiet' (absence) has no late output
        "#]],
    );
    let again = operator(
        "again",
        "watermark",
        &["quiet"],
        &[("column", "silent_until".into()), ("max_out_of_orderness", "1 s".into())],
    );
    assert!(
        plan(&job(1, vec![source(), quiet(), again, window("win", "again", "a"), sink("win")]), &FakeCatalog)
            .is_ok()
    );
}

/// The search for event time once followed every path: this job would have kept a coordinator busy for ever.
#[test]
fn job_with_many_paths_is_checked_quickly() {
    let mut operators = vec![source()];
    let mut input = "src".to_owned();
    for level in 0..100 {
        let uid = format!("union{level}");
        operators.push(operator(&uid, "union", &[&input, &input], &[]));
        input = uid;
    }
    operators.extend([window("win", &input, "a"), operator("sink", "out", &["win"], &[])]);
    check(
        &job(1, operators),
        expect_test::expect![[r#"
            operator 'win', inputs: needs event time: put a watermark operator before it
        "#]],
    );
}

#[test]
fn empty_job_is_refused() {
    check(
        &SubmittedJob::default(),
        expect_test::expect![[r#"
        name: a job needs a name of 1 to 200 bytes
        operators: is empty: a job needs at least a source and a sink
    "#]],
    );
}

fn last(key: &str) -> SubmittedOperator {
    operator("last", "last_by_key", &["wm"], &[("key", key.into())])
}

fn project(input: &str, columns: &[&str]) -> SubmittedOperator {
    let columns = columns.iter().map(|column| Value::from(*column)).collect();
    operator("cols", "project", &[input], &[("columns", Value::List(columns))])
}

fn keep(uid: &str, input: &str, key: &[&str]) -> SubmittedOperator {
    operator(
        uid,
        "out",
        &[input],
        &[("keep", Value::List(key.iter().map(|column| Value::from(*column)).collect()))],
    )
}

/// Lists the kinds of changes in the inputs of every operator.
fn describe_changes(job: &SubmittedJob) -> String {
    let plan = match plan(job, &FakeCatalog) {
        Ok(plan) => plan,
        Err(problems) => return problems.iter().map(|problem| format!("{problem}\n")).collect(),
    };
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let line = |operator: &weir_graph::PlannedOperator| {
        let inputs = operator.inputs.iter().map(|schema| match schema.metadata().get("weir.changes") {
            Some(changes) => format!(" <- {changes}"),
            None => " <- append".to_owned(),
        });
        format!("{}{}\n", operator.uid, inputs.collect::<String>())
    };
    operators.map(line).collect()
}

#[test]
fn schemas_name_their_changes_and_missing_operators_are_inserted() {
    let check = |more: Vec<SubmittedOperator>, expected: expect_test::Expect| {
        let operators = [source(), watermark(), last("a")].into_iter().chain(more).collect();
        expected.assert_eq(&describe_changes(&job(2, operators)));
    };
    let filter = || operator("hot", "filter", &["last"], &[("predicate", "b = c".into())]);
    // Upserts are enough here.
    check(
        vec![filter(), project("hot", &["a AS k", "b"]), keep("out", "cols", &["k"])],
        expect_test::expect![[r#"
        src
        wm <- append
        last <- append
        hot <- upsert a
        cols <- upsert a
        out~last_rows <- upsert k
        out <- append
    "#]],
    );
    // The sink's key has more columns: when an update changes them, the row under the old key has to be
    // deleted.
    check(
        vec![filter(), keep("out", "hot", &["a", "b"])],
        expect_test::expect![[r#"
        src
        wm <- append
        last <- append
        hot <- upsert a
        hot~changelog <- upsert a
        out~last_rows <- full a
        out <- append
    "#]],
    );
    // The key is dropped, and no other column tells which row is replaced.
    let full = operator("out", "out", &["cols"], &[("full", true.into())]);
    check(
        vec![project("last", &["b"]), full],
        expect_test::expect![[r#"
        src
        wm <- append
        last <- append
        last~changelog <- upsert a
        cols <- full a
        out <- full
    "#]],
    );
    let shown = operator("out", "out", &["last"], &[("any", true.into())]);
    check(
        vec![shown],
        expect_test::expect![[r#"
        src
        wm <- append
        last <- append
        out <- upsert a
    "#]],
    );
    // One stream has only new rows, the other has updates.
    let all = operator("all", "union", &["last", "wm"], &[]);
    check(
        vec![all, operator("out", "out", &["all"], &[("full", true.into())])],
        expect_test::expect![[r#"
        src
        wm <- append
        last <- append
        last~changelog <- upsert a
        all <- full a <- append
        out <- full
    "#]],
    );
}

/// A sink whose system may lose rows gets them from an operator in its own task.
#[test]
fn newest_rows_are_kept_before_a_sink_that_may_lose_them() {
    let place = |input: &str| operator("out", "out", &[input], &[("place", "b".into())]);
    let all = operator("all", "union", &["last", "wm"], &[]);
    for (parallelism, more, expected) in [
        (
            200,
            vec![place("wm")],
            expect_test::expect![[r#"
            src
            wm <- append
            out~newest_rows <- append
            out <- append
            src -> wm x200
            out~newest_rows -> out x128
        "#]],
        ),
        (
            2,
            vec![last("a"), place("last")],
            expect_test::expect![[r#"
            src
            wm <- append
            last <- append
            out~newest_rows <- upsert a
            out <- full a
            src -> wm x2
            last -> out~newest_rows -> out x2
        "#]],
        ),
        (
            2,
            vec![last("a"), all, place("all")],
            expect_test::expect![[r#"
            operator 'out', inputs: the input updates its rows, and no column identifies them
        "#]],
        ),
    ] {
        let operators: Vec<_> = [source(), watermark()].into_iter().chain(more).collect();
        let job = job(parallelism, operators);
        let vertices = plan(&job, &FakeCatalog).map_or(String::new(), |plan| {
            let names =
                plan.vertices.iter().map(|vertex| format!("{} x{}\n", vertex.name, vertex.parallelism));
            names.collect()
        });
        expected.assert_eq(&(describe_changes(&job) + &vertices));
    }
    let out = operator("out", "out", &["wm"], &[("place", "b".into()), ("ttl", "1 min".into())]);
    let plan = plan(&job(2, vec![source(), watermark(), out]), &FakeCatalog).expect("it is right");
    let operators = || plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let kept = operators().find(|operator| operator.uid.as_str() == "out~newest_rows").expect("it is there");
    assert_eq!(kept.settings["state_ttl"], "60000000 us".into(), "as long as the system behind the sink");
}

#[test]
fn sessions_are_identified_by_their_start_because_late_rows_move_the_end() {
    let mut sessions = window("win", "wm", "a");
    sessions
        .settings
        .insert("window".into(), Value::from([("type", "session".into()), ("gap", "10 s".into())]));
    sessions.settings.insert("allowed_lateness".into(), "1 s".into());
    let changes = describe_changes(&job(
        2,
        vec![source(), watermark(), sessions, keep("out", "win", &["a", "window_start"])],
    ));
    assert!(changes.contains("out~last_rows <- upsert a, window_start\n"), "{changes}");
}

#[test]
fn key_of_a_sink_that_cannot_be_proved_is_accepted_with_a_warning() {
    let mut late = window("win", "wm", "a");
    late.settings.insert("allowed_lateness".into(), "1 s".into());
    let operators = vec![
        source(),
        watermark(),
        last("a"),
        keep("other", "last", &["b"]),
        project("last", &["b"]),
        keep("lost", "cols", &["b"]),
        late,
        keep("windows", "win", &["a"]),
        keep("ends", "win", &["a", "window_end"]),
        keep("appended", "wm", &["b"]),
        operator("bounds", "project", &["win"], &[("columns", "a = window_start AS x".into())]),
        keep("computed", "bounds", &["x"]),
    ];
    let job = job(2, operators);
    let planned = plan(&job, &FakeCatalog).expect("it is accepted");
    let warnings = planned.vertices.iter().flat_map(|vertex| &vertex.operators);
    let warnings = warnings.filter_map(weir_graph::unproved_key).map(|warning| format!("{warning}\n"));
    let changes = describe_changes(&job);
    let inserted = changes.split_inclusive('\n').filter(|line| line.contains('~')).map(str::to_owned);
    expect_test::expect![[r#"
        last~changelog <- upsert a
        other~upsert_by_key <- full a
        other~last_rows <- upsert b
        lost~upsert_by_key <- full
        lost~last_rows <- upsert b
        windows~last_rows <- upsert a, window_start; a, window_end; a, window_time
        ends~last_rows <- upsert a, window_start; a, window_end; a, window_time
        appended~last_rows <- append
        computed~last_rows <- upsert
        operator 'other', upsert_key: the input has one row per (a), so several rows may have the same (b); the sink then keeps the one that came last. If that is not meant, name all columns of the input's key
        operator 'lost', upsert_key: the key of the input was dropped or computed on the way, so several rows may have the same (b); the sink then keeps the one that came last. If that is not meant, keep the key's columns unchanged in every project, and put a union before the operator that updates
        operator 'windows', upsert_key: the input has one row per (a, window_start), so several rows may have the same (a); the sink then keeps the one that came last. If that is not meant, name all columns of the input's key
        operator 'computed', upsert_key: the key of the input was dropped or computed on the way, so several rows may have the same (x); the sink then keeps the one that came last. If that is not meant, keep the key's columns unchanged in every project, and put a union before the operator that updates
    "#]]
    .assert_eq(&inserted.chain(warnings).collect::<String>());
}

#[test]
fn operators_that_cannot_accept_updates_say_what_to_do_instead() {
    let operators = vec![
        source(),
        watermark(),
        last("a"),
        operator("plain", "out", &["last"], &[]),
        operator("first", "first_by_key", &["last"], &[("key", "a".into())]),
        operator("again", "watermark", &["last"], &[("column", "t".into())]),
        operator("first_out", "out", &["first"], &[]),
        operator("again_out", "out", &["again"], &[("any", true.into())]),
    ];
    check(
        &job(2, operators),
        expect_test::expect![[r#"
            operator 'plain', inputs: the input updates its rows, and this sink takes only new ones; a file_sink with an upsert_key (the columns that identify a row) writes the last row of each key; behind a step with allowed_lateness, an append_only chooses the first or the final results
            operator 'first', inputs: 'last' updates its rows, and this operator takes only streams that never do: top_n takes such a stream
            operator 'again', inputs: 'last' updates its rows, and this operator takes only streams that never do: name the event time before the rows are updated
        "#]],
    );
}

/// A job that was accepted could once be too large for the workers, which refused it in every attempt.
#[test]
fn job_with_more_inputs_than_a_plan_can_have_is_refused() {
    let unions = |count: usize| {
        let union = |n: usize| operator(&format!("u{n}"), "union", &["src"; 100], &[]);
        let sink = |n: usize| operator(&format!("o{n}"), "out", &[&format!("u{n}")], &[]);
        job(2, [source()].into_iter().chain((0..count).flat_map(|n| [union(n), sink(n)])).collect())
    };
    assert!(plan(&unions(19), &FakeCatalog).expect("1,919 inputs").edges.len() < 4000);
    let problems = plan(&unions(20), &FakeCatalog).expect_err("2,020 inputs");
    assert_eq!(problems[0].reason, "have 2020 inputs together; at most 2000");
}

/// Each project may add a thousand columns. A job of four megabytes could take the coordinator's memory.
#[test]
fn rows_with_too_many_columns_are_refused() {
    let columns = |count: usize| Value::List((0..count).map(|n| Value::Text(format!("a AS a{n}"))).collect());
    let project = |count: usize| {
        let operators = vec![
            source(),
            operator("wide", "project", &["src"], &[("columns", columns(count))]),
            operator("o", "out", &["wide"], &[]),
        ];
        plan(&job(1, operators), &FakeCatalog)
    };
    assert!(project(1000).is_ok());
    let problems = project(2001).expect_err("too many");
    let reasons: Vec<&str> = problems.iter().map(|problem| problem.reason.as_str()).collect();
    assert_eq!(reasons, ["has 2001 items; at most 1000", "its rows have 2001 columns; at most 2000"]);
}

#[test]
fn edges_have_names_of_their_own() {
    let both = operator("both", "union", &["src", "src"], &[]);
    let plan = plan(&job(2, vec![source(), both, operator("o", "out", &["both"], &[])]), &FakeCatalog);
    let names = plan.expect("it is a job").edge_names();
    assert_eq!(names, ["src Whole Main -> both Whole 0: Forward", "src Whole Main -> both Whole 1: Forward"]);
}
