//! A connector and a function that are defined here, outside of the product, in job files and in SQL.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch, StringArray};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use weir::api::connector::SourceProperties;
use weir::api::{
    ReaderContext, Result, Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir::client::{jobs, submission};
use weir::embedded::ClusterOptions;
use weir::spec::{Connector, Kind, Scan, Setting, SqlTable, TableRules, Takes, setting};
use weir::{Engine, Function, SubmittedJob};
use weir_core::{Batch, Settings, SplitIndex, Value};
use weir_proto::v1;
use weir_sql::Step;

const SETTINGS: &[Setting] = &[
    setting("text", Takes::Text, "The word of each row.").sql("echo.text").required(),
    setting("row_count", Takes::Integer(1, 9), "How often it comes.").in_sql().or("2"),
    setting("pin", Takes::Text, "Is not shown.").in_sql().secret(),
];
const SOURCE: Kind = Kind::new("echo_source", &[SETTINGS]);
const ECHO: Connector =
    Connector { source: Some(&SOURCE), tables: Some(&Echo), ..Connector::new("echo", "Repeats a word.") };

struct Echo;

impl TableRules for Echo {
    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        Scan { is_bounded: true, ..Scan::default() }
    }
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("word", DataType::Utf8, true)]))
}

fn words(settings: &Settings<'_>) -> Vec<String> {
    let own = SOURCE.on(settings);
    own.get::<String>("pin");
    vec![own.value("text"); own.value("row_count")]
}

impl SourceFactory for Echo {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(EchoWords(words(settings))))
    }
}

struct EchoWords(Vec<String>);

#[async_trait]
impl Source for EchoWords {
    fn describe(&self) -> SourceProperties {
        SourceProperties { parallelism_max: Some(1), ..SourceProperties::new(schema(), true) }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>> {
        Ok(vec![Split { index: SplitIndex(0), description: Value::Null, position: None }])
    }

    async fn reader(self: Box<Self>, _: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let words = StringArray::from(self.0);
        let batch = Batch::of_split(RecordBatch::try_new(schema(), vec![Arc::new(words)])?, SplitIndex(0), 0);
        Ok(Box::new(EchoReader(vec![SourceEvent::SplitFinished(SplitIndex(0)), SourceEvent::Batch(batch)])))
    }
}

struct EchoReader(Vec<SourceEvent>);

#[async_trait]
impl SourceReader for EchoReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        Ok(self.0.pop().unwrap_or(SourceEvent::EndOfInput))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(vec![SplitPosition { split: SplitIndex(0), position: None, is_finished: self.0.len() < 2 }])
    }
}

fn engine() -> Engine {
    let shout = Function::new("SHOUT", &[("text", "STRING")], "STRING", |arguments| {
        let texts = arguments[0].as_string::<i32>().iter();
        Ok(Arc::new(texts.map(|text| Some(format!("{}!", text?))).collect::<StringArray>()) as ArrayRef)
    });
    let shout = shout.expect("its types exist").with_help("Adds an exclamation mark.");
    Engine::builder().connector(&ECHO).source(Echo).function(shout).build().expect("all is there")
}

fn prepare(script: &str) -> std::result::Result<Vec<Step>, String> {
    let steps = engine().session().prepare(script, &BTreeMap::new(), &engine().catalog());
    steps.map_err(|problems| problems.iter().map(ToString::to_string).collect())
}

async fn run(job: &SubmittedJob) {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = engine().start(ClusterOptions::new(directory.path())).await.expect("it starts");
    let request = submission::request(job, None).expect("a request");
    let (mut client, accepted) =
        submission::submit(&cluster.address.to_string(), request).await.expect("accepted");
    let ended = jobs::wait(&mut client, &accepted.job_id).await.expect("it ends");
    assert_eq!(
        ended.summary.map(|summary| summary.state()),
        Some(v1::JobState::Finished),
        "{:?}",
        ended.failure
    );
    cluster.stop().await.expect("it stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn added_connector_and_function_run_from_a_job_file_and_from_sql() {
    let directory = tempfile::tempdir().expect("a directory");
    let (of_yaml, of_sql) = (directory.path().join("yaml.csv"), directory.path().join("sql.csv"));
    let yaml = format!(
        "name: echo
operators:
  - {{uid: words, kind: echo_source, text: hey}}
  - {{uid: loud, kind: project, input: words, columns: [shout(word) AS loud]}}
  - {{uid: out, kind: file_sink, input: loud, path: {of_yaml:?}}}"
    );
    run(&weir::document::read(&yaml, &BTreeMap::new(), "job.yaml").expect("a job").job).await;
    assert_eq!(std::fs::read_to_string(of_yaml).expect("written"), "loud\nhey!\nhey!\n");

    let steps = prepare(&format!(
        "CREATE TABLE words (word STRING) WITH ('connector' = 'echo', 'echo.text' = 'ho', 'row-count' = '3');
         CREATE TABLE loud (loud STRING) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         INSERT INTO loud SELECT SHOUT(word) FROM words;",
        of_sql.display()
    ));
    let Some(Step::Insert(prepared)) = steps.expect("it is right").pop() else { panic!("no job") };
    run(&prepared.job).await;
    assert_eq!(std::fs::read_to_string(of_sql).expect("written"), "ho!\nho!\nho!\n");
}

#[test]
fn sql_checks_and_hides_the_options_of_an_added_connector() {
    let table =
        |options: &str| format!("CREATE TABLE t (word STRING) WITH ('connector' = 'echo', {options});");
    let problem = prepare(&(table("'echo.test' = 'a'") + "TABLE t;")).expect_err("misspelled");
    assert!(problem.ends_with("(did you mean 'echo.text'?)"), "{problem}");
    let problem =
        prepare(&(table("'echo.text' = 'a', 'row-count' = '10'") + "SELECT * FROM t;")).expect_err("many");
    assert!(problem.contains("table 't', 'row-count': expected a whole number from 1 to 9"), "{problem}");
    let shown =
        format!("{:?}", prepare(&(table("'echo.text' = 'a', 'pin' = '4711'") + "SHOW CREATE TABLE t;")));
    assert!(shown.contains("'pin' = '******'"), "{shown}");
}

#[test]
fn reference_has_what_was_added() {
    let reference = engine().reference();
    for line in [
        "| `row_count` | `row-count` | a whole number from 1 to 9 | `2` | How often it comes. |",
        "- `SHOUT(text STRING) RETURNS STRING`: Adds an exclamation mark.",
    ] {
        assert!(reference.contains(line), "{reference}");
    }
    let error = Engine::builder().connector(&ECHO).build().err().expect("no factory").to_string();
    assert_eq!(error, "the source 'echo_source' has no factory: add it with `source()`");
}
