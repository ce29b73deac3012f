//! What `weir chaos` makes of the sources and sinks of a job, on a cluster in this process.

#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

mod order;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use weir::embedded::{Cluster, ClusterOptions};
use weir::{Engine, SubmittedJob};
use weir_rehearsal::{Options, Rehearsal, Run, SinkComparison};
use weir_testkit::{KafkaBroker, MariaDbServer, PostgresServer, RegistryServer, TestSource};

const ROWS: &str = "{uid: rows, kind: file_source, path: 'DIR/in', format: json, watch: 1 s, \
                    schema: [id BIGINT, k STRING, x DOUBLE, at TIMESTAMP]}";
const SUMS: &str = "{uid: sums, kind: group_aggregate, input: rows, key: [k], aggregates: [sum(x) AS x]}";

struct Stage {
    engine: Engine,
    cluster: Option<Cluster>,
    directory: TempDir,
}

fn lines(ids: std::ops::Range<u32>) -> String {
    let row = |id| format!(r#"{{"id":{id},"k":"k{}","x":0.{id}1,"at":"2026-01-01T00:00:{id:02}Z"}}"#, id % 3);
    ids.map(|id| row(id) + "\n").collect()
}

impl Stage {
    /// [`ROWS`] has 20 rows in two files, and a bad record.
    async fn new() -> Stage {
        let directory = TempDir::new().unwrap();
        let engine =
            Engine::default().map_registry(order::with_partitions).map_registry(weir_rehearsal::with_kinds);
        let mut options = ClusterOptions::new(directory.path().join("data"));
        options.slots = 3;
        let cluster = engine.start(options).await.unwrap();
        let stage = Stage { engine, cluster: Some(cluster), directory };
        fs::create_dir(stage.path("in")).unwrap();
        fs::write(stage.path("in/1"), lines(0..10)).unwrap();
        fs::write(stage.path("in/2"), lines(10..20) + "broken\n").unwrap();
        stage
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn job(&self, operators: &[&str]) -> SubmittedJob {
        let config = "config: {execution.checkpointing.interval: 100 ms}";
        let text = format!("name: test\n{config}\noperators: [{}]", operators.join(", "));
        let text = text.replace("DIR", self.directory.path().to_str().unwrap());
        weir::document::read(&text, &[].into(), "job.yaml").unwrap().job
    }

    async fn prepare(&self, operators: &[&str], set: impl FnOnce(&mut Options)) -> Result<Rehearsal, String> {
        let engine = Engine::default().map_registry(order::with_partitions);
        let mut options = Options::new(self.path("rehearsal"));
        set(&mut options);
        let prepared =
            Rehearsal::prepare(&self.job(operators), engine.registry(), &engine.catalog(), options).await;
        prepared.map_err(|error| format!("{error:#}"))
    }

    async fn run(&self, rehearsal: &mut Rehearsal, run: Run) {
        let lasting = (run != Run::Reference).then_some(Duration::from_secs(3600));
        let job = rehearsal.job(run, lasting).await.unwrap();
        rehearsal.release(run).unwrap();
        self.finish(&job).await;
    }

    async fn finish(&self, job: &SubmittedJob) {
        self.cluster.as_ref().unwrap().run(job).await.unwrap();
    }

    /// Runs it twice, and cleans up.
    async fn verdicts(&self, mut rehearsal: Rehearsal) -> String {
        self.run(&mut rehearsal, Run::Reference).await;
        self.run(&mut rehearsal, Run::Disturbed).await;
        let comparisons = rehearsal.compare().await.unwrap();
        rehearsal.clean_up().await.unwrap();
        short(&comparisons)
    }

    async fn in_scratch_places(&self, operators: &[&str]) -> String {
        let rehearsal = self.prepare(operators, |options| options.scratch = true).await.unwrap();
        rehearsal.sinks().iter().for_each(|sink| assert!(sink.treatment.starts_with("written"), "{sink:?}"));
        self.verdicts(rehearsal).await
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let stopped = self.cluster.take().unwrap().stop();
        _ = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(stopped));
    }
}

fn short(comparisons: &[SinkComparison]) -> String {
    let mut all = Vec::from_iter(
        comparisons.iter().map(|of| format!("{} {:?} {}", of.sink, of.outcome, of.found_rows)),
    );
    all.sort();
    all.join(", ")
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_job_keeps_its_plan_and_its_input_and_writes_nothing_real() {
    let stage = Stage::new().await;
    let operators = [
        ROWS,
        SUMS,
        "{uid: totals, kind: file_sink, input: sums, path: 'DIR/real/totals.csv', upsert_key: [k]}",
        "{uid: lake, kind: delta_sink, input: sums, table_path: 'DIR/real/lake', upsert_key: [k]}",
        "{uid: letters, kind: file_sink, input: '*.dead_letter', path: 'DIR/real/letters.json'}",
        "{uid: fleet, kind: fleet, trucks: 10, duration: 1 h, truth_path: 'DIR/real'}",
        "{uid: trucks, kind: blackhole, input: fleet}",
    ];
    let mut rehearsal = stage.prepare(&operators, |options| options.rows_max = 21).await.unwrap();
    let shape = |job: &SubmittedJob| {
        let plan = weir_graph::plan::plan(job, &stage.engine.catalog()).unwrap();
        (plan.edge_names(), Vec::from_iter(plan.vertices.into_iter().map(|vertex| vertex.name)))
    };
    let job = rehearsal.job(Run::Reference, None).await.unwrap();
    assert_eq!(shape(&job), shape(&stage.job(&operators)));
    assert!(weir_graph::plan::plan(&job, &Engine::default().catalog()).is_err());
    fs::write(stage.path("in/3"), lines(20..30) + "broken\n").unwrap();
    assert_eq!(stage.verdicts(rehearsal).await, "lake Same 3, letters Same 1, totals Same 3, trucks Same 21");
    assert!(!stage.path("real").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn recording_resumes_at_each_position() {
    use weir_testkit::source_contract::{ReadAttempt, check};
    let stage = Stage::new().await;
    let operators = [ROWS, "{uid: out, kind: blackhole, input: rows}"];
    let mut rehearsal = stage.prepare(&operators, |options| options.records_all = true).await.unwrap();
    fs::remove_dir_all(stage.path("in")).unwrap();
    let source = rehearsal.job(Run::Reference, None).await.unwrap().operators.remove(0);
    let factory = stage.engine.registry().source(&source.kind).unwrap();
    let splits = factory.configured(&source.settings).enumerate(1).await.unwrap();
    for events in 0..12 {
        let attempts = [1, 2].map(|parallelism| ReadAttempt { parallelism, batch_rows: 3, events });
        let all = check(factory.as_ref(), &source.settings, splits.clone(), None, &attempts).await;
        assert_eq!((all.rows.values().flatten().count(), all.bad.len()), (20, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn input_that_changes_is_no_failure_of_recovery() {
    let stage = Stage::new().await;
    let mut rehearsal = stage.prepare(&[ROWS, "{uid: out, kind: print, input: rows}"], |_| {}).await.unwrap();
    stage.run(&mut rehearsal, Run::Reference).await;
    fs::write(stage.path("in/1"), lines(0..5)).unwrap();
    stage.run(&mut rehearsal, Run::Disturbed).await;
    let error = format!("{:#}", rehearsal.compare().await.unwrap_err());
    assert!(error.contains("'rows' has changed") && error.contains("21 records, and now has 16"), "{error}");
    fs::write(stage.path("in/1"), lines(30..40)).unwrap();
    assert!(format!("{:#}", rehearsal.check_input().await.unwrap_err()).contains("other values"));
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_is_named_and_hides_no_row_that_a_sink_loses() {
    let stage = Stage::new().await;
    let operators = [
        ROWS,
        "{uid: now, kind: processing_time, input: rows, column: t}",
        "{uid: seen, kind: project, input: now, columns: [id, t AS seen_at]}",
        "{uid: out, kind: file_sink, input: seen, path: 'DIR/out.json'}",
    ];
    let misspelled = stage.prepare(&operators, |of| of.ignored_columns.push("out.seenat".to_owned())).await;
    assert!(misspelled.err().unwrap().contains("did you mean 'out.seen_at'"));
    for (kept, verdict) in [(20, "out NotDeterministic 20"), (19, "out Differs 19")] {
        let mut rehearsal = stage.prepare(&operators, |options| options.scratch = true).await.unwrap();
        for run in [Run::Reference, Run::Disturbed, Run::Control] {
            stage.run(&mut rehearsal, run).await;
        }
        for run in ["reference", "disturbed", "control"] {
            let file = stage.path(&format!("rehearsal/{run}/0/scratch/out.json"));
            let text = fs::read_to_string(&file).unwrap();
            fs::write(file, String::from_iter(text.split_inclusive('\n').take(kept))).unwrap();
        }
        let comparisons = rehearsal.compare().await.unwrap();
        assert_eq!(short(&comparisons), verdict);
        let SinkComparison { causes, samples, .. } = &comparisons[0];
        match kept {
            20 => assert!(causes[0].step == "now" && causes[0].columns == ["seen_at"], "{causes:?}"),
            _ => assert!(samples.len() == 1 && samples[0].at_unix_us.is_some(), "{samples:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_of_a_table_ends_at_its_present_version() {
    let stage = Stage::new().await;
    let sink = "{uid: out, kind: delta_sink, input: rows, table_path: 'DIR/lake'}";
    let mut append = stage.job(&[&ROWS.replace("watch: 1 s,", ""), sink]);
    append.config.insert("dead-letters.budget.share".to_owned(), "100%".into());
    stage.finish(&append).await;
    for (start, verdict) in [("0", "out Same 20"), ("latest", "out Same 40")] {
        let source = format!(
            "{{uid: rows, kind: delta_source, table_path: 'DIR/lake', mode: streaming, \
             starting_version: {start}, schema: [id BIGINT]}}"
        );
        let rehearsal = stage.prepare(&[&source, sink], |options| options.scratch = true).await.unwrap();
        stage.finish(&append).await;
        assert_eq!(stage.verdicts(rehearsal).await, verdict);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scratch_files_are_read_back_also_when_empty() {
    let stage = Stage::new().await;
    let operators = [
        ROWS,
        "{uid: a, kind: file_sink, input: rows, path: 'DIR/real/a.csv.gz', delimiter: ';', header: false}",
        "{uid: b, kind: file_sink, input: rows, path: 'DIR/real/b', format: parquet, partition_by: [k]}",
        "{uid: c, kind: append_sink, input: rows, path: 'DIR/real/c', format: csv, files: 2}",
        "{uid: none, kind: filter, input: rows, predicate: id < 0}",
        "{uid: d, kind: file_sink, input: none, path: 'DIR/real/d', format: json}",
        "{uid: e, kind: delta_sink, input: none, table_path: 'DIR/real/e'}",
    ];
    assert_eq!(
        stage.in_scratch_places(&operators).await,
        "a Same 20, b Same 20, c Same 20, d Same 0, e Same 0"
    );
    assert!(!stage.path("real").exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn topics_end_where_they_ended_and_their_group_stays() {
    let (stage, broker) = (Stage::new().await, KafkaBroker::start());
    let produce = |topic: &str| broker.produce(topic, &[(0, "", Some(r#"{"id":1}"#)), (1, "", Some("{}"))]);
    for topic in ["in-a", "in-b"] {
        broker.create_topic(topic, 3).await;
        produce(topic);
    }
    broker.set_group_offset("live", "in-a", (1, ""));
    for (start, rows) in [("group", 4), ("latest", 6), ("'2020-01-01T00:00:00Z'", 8), ("earliest", 9)] {
        let expire = async |before| {
            if start == "earliest" {
                broker.delete_records("in-a", 0, before).await
            }
        };
        expire(1).await;
        let source = format!(
            "{{uid: rows, kind: kafka_source, brokers: '{}', topic: 'in-*', group: live, start: {start}, \
             discovery_interval: 1 s, schema: [id INT]}}",
            broker.address()
        );
        let rehearsal = stage.prepare(&[&source, "{uid: out, kind: print, input: rows}"], |_| {}).await;
        produce("in-a");
        expire(2).await;
        assert_eq!(stage.verdicts(rehearsal.unwrap()).await, format!("out Same {rows}"));
    }
    assert_eq!(broker.group_offset("live", "in-a").0, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn scratch_topics_are_read_back_in_each_format_and_leave_no_subject() {
    let (stage, broker, registry) = (Stage::new().await, KafkaBroker::start(), RegistryServer::start());
    let known = format!("schema_registry: {{url: '{}', subject: real, register: false}}", registry.url());
    let sinks = [
        "uid: a, input: rows, key: [k, id], not_in_value: [k, id], timestamp: at".to_owned(),
        "uid: b, input: rows, format: csv, delivery: at_least_once".to_owned(),
        format!("uid: c, input: rows, format: protobuf, {known}"),
        "uid: d, input: sums, format: debezium-json".to_owned(),
        format!(
            "uid: e, input: sums, upsert: true, key: k, format: avro, {known}, \
             key_format: {{format: avro, {known}}}"
        ),
    ];
    let sinks = sinks.map(|of| {
        format!("{{kind: kafka_sink, brokers: '{}', topic: real, slots: 1, {of}}}", broker.address())
    });
    let operators = Vec::from_iter([ROWS, SUMS].into_iter().chain(sinks.iter().map(String::as_str)));
    assert_eq!(
        stage.in_scratch_places(&operators).await,
        "a Same 20, b Same 20, c Same 20, d Same 3, e Same 3"
    );
    use weir_connectors::format::registry::{Registry, RegistrySettings};
    let client = Registry::new(&RegistrySettings { urls: vec![registry.url()], ..Default::default() });
    assert_eq!(client.unwrap().subjects().await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn databases_keep_their_slots_sequences_and_tables() {
    weir_connectors::secret::trust_jobs();
    let (stage, postgres, maria) = (Stage::new().await, PostgresServer::start(), MariaDbServer::start());
    postgres.psql(
        "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1), (2), (3);
         CREATE TABLE copies (number serial, id int PRIMARY KEY CHECK (id < 3))",
    );
    maria.sql("CREATE TABLE copies (id int PRIMARY KEY)");
    let source = format!(
        "{{uid: rows, kind: postgres_cdc_source, hostname: 127.0.0.1, port: {}, database_name: postgres, \
         username: postgres, password: '{}', table_name: orders, slot_name: live, key: id, \
         schema: [id INT]}}",
        postgres.address().port(),
        postgres.password_reference()
    );
    let sink = |user: &str, url: String, password: String| {
        format!(
            "{{uid: {user}, kind: jdbc_sink, input: rows, url: '{url}', user: {user}, \
             password: '{password}', table: copies, key: id, rejects: true}}"
        )
    };
    let one = sink(PostgresServer::USER, postgres.url(), postgres.password_reference());
    let other = sink(MariaDbServer::USER, maria.url(), maria.password_reference());
    assert_eq!(stage.in_scratch_places(&[&source, &one, &other]).await, "postgres Same 2, weir Same 3");
    let left = postgres.psql(
        "SELECT relname::text FROM pg_stat_user_tables UNION SELECT slot_name FROM pg_replication_slots
         UNION SELECT pubname FROM pg_publication UNION SELECT nextval('copies_number_seq')::text ORDER BY 1",
    );
    assert_eq!(left.trim(), "1\ncopies\norders\nweir_rejects");
    assert_eq!(maria.sql("SHOW TABLES").trim(), "copies\nweir_rejects");
    assert_eq!(postgres.psql("TABLE weir_rejects").trim(), "");

    postgres.psql("CREATE PUBLICATION replica FOR ALL TABLES");
    let mut rehearsal = stage.prepare(&[&source, &one], |options| options.scratch = true).await.unwrap();
    let refusal = format!("{:#}", rehearsal.job(Run::Reference, None).await.unwrap_err());
    assert!(refusal.contains("the publication 'replica'"), "{refusal}");
    assert_eq!(postgres.psql("SELECT 1 FROM pg_class WHERE relname LIKE 'weir_chaos%'").trim(), "");
}
