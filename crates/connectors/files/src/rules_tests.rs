//! The rules that every source and sink keeps, for files.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, Decimal128Array, Int32Array, Int64Array};
use arrow_schema::{DataType, Field, Schema};
use tempfile::tempdir;
use weir_connector_api::SinkFactory;
use weir_connector_api::promotion::Effect;
use weir_core::Value;
use weir_testkit::rules::{
    FaultySetup, History, Migration, Outcome, RefusedUpdate, SinkCheck, SourceCheck, Values,
};

use crate::parquet_tests::write;
use crate::sink_contract_tests::{names, settings};
use crate::{AppendSink, FileSink, FileSource};

weir_testkit::source_rules!(file_source {
    values: rounded_decimal,
    migration: wider_file,
    refused_update: unreadable_update,
    faulty_setup: missing_directory,
    history: replaced_input,
});

weir_testkit::sink_rules!(file_sink {
    values: parts_in_a_directory_with_the_name_of_a_file,
    migration: "Files have no definition besides the job's.",
    refused_update: "It takes only new or final rows.",
    equal_keys: "Files compare no keys.",
    faulty_setup: blocked_directory,
    history: taken_parts,
});

weir_testkit::sink_rules!(append_sink {
    values: appended_rows,
    migration: "Files have no definition besides the job's.",
    refused_update: "It takes only new rows.",
    equal_keys: "Files compare no keys.",
    faulty_setup: blocked_log,
    history: emptied_log,
});

const ROWS: [&str; 2] = [r#"{"n":1}"#, r#"{"n":9223372036854775807}"#];

fn source(path: &Path, format: &str, column: &str) -> SourceCheck<'static> {
    let mut more = vec![("format", format.into()), ("schema", Value::List(vec![column.into()]))];
    more.extend(path.is_dir().then(|| ("watch", "1 s".into())));
    SourceCheck::new(&FileSource, settings(path, &more))
}

async fn rounded_decimal() -> Values {
    let directory = tempdir().expect("a directory");
    let amounts = Decimal128Array::from(vec![1235]).with_precision_and_scale(9, 3).expect("a type");
    write(&directory.path().join("a"), vec![("n", Arc::new(amounts))]);
    source(directory.path(), "parquet", "n DECIMAL(5,2)").values(&["1.24"]).await
}

async fn wider_file() -> Migration {
    let directory = tempdir().expect("a directory");
    write(&directory.path().join("a"), vec![("n", Arc::new(Int32Array::from(vec![1])))]);
    let wide: ArrayRef = Arc::new(Int64Array::from(vec![2]));
    let migrate = async || write(&directory.path().join("b"), vec![("new", Arc::clone(&wide)), ("n", wide)]);
    source(directory.path(), "parquet", "n INT").migration(1, migrate, &["2"]).await
}

async fn unreadable_update() -> RefusedUpdate {
    let directory = tempdir().expect("a directory");
    let add = |name: &str, event: &str| fs::write(directory.path().join(name), event).expect("writes");
    add("a", r#"{"op":"c","after":{"n":1.005}}"#);
    let update = async || add("b", r#"{"op":"u","before":{"n":1.005},"after":{"n":1000}}"#);
    source(directory.path(), "debezium-json", "n DECIMAL(3,2)").refused_update(1, update).await
}

async fn missing_directory() -> FaultySetup {
    let directory = tempdir().expect("a directory");
    source(&directory.path().join("in"), "json", "n INT").faulty_setup("does not exist").await
}

async fn replaced_input() -> History {
    let directory = tempdir().expect("a directory");
    let path = directory.path().join("a");
    fs::write(&path, "1\n2\n").expect("writes");
    let replace = async || fs::write(&path, "3\n4\n").expect("writes");
    source(&path, "raw", "line STRING").history(1, replace, Outcome::Stops("has changed")).await
}

/// A sink that writes to a path in a directory, or to that itself.
fn sink<'a>(
    factory: &'a dyn SinkFactory,
    path: &Path,
    directory: &'a Path,
) -> SinkCheck<'a, impl AsyncFn() -> Vec<String> + use<'a>> {
    let input = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
    SinkCheck::new(factory, settings(path, &[("format", "json".into())]), input, async move || {
        let files = fs::read_dir(directory).expect("lists").flatten();
        let visible = files.filter(|file| !file.file_name().to_string_lossy().starts_with('.'));
        let text: String = visible.map(|file| fs::read_to_string(file.path()).expect("reads")).collect();
        text.lines().map(str::to_owned).collect()
    })
}

async fn parts_in_a_directory_with_the_name_of_a_file() -> Values {
    let directory = tempfile::Builder::new().suffix(".txt").tempdir().expect("a directory");
    sink(&FileSink::new(), directory.path(), directory.path()).values("1 | 9223372036854775807", &ROWS).await
}

async fn appended_rows() -> Values {
    let directory = tempdir().expect("a directory");
    let path = directory.path().join("a.json");
    sink(&AppendSink, &path, directory.path()).values("1 | 9223372036854775807", &ROWS).await
}

async fn blocked(factory: &dyn SinkFactory, name: &str) -> FaultySetup {
    let top = tempdir().expect("a directory");
    let directory = top.path().join("blocked");
    let block =
        async || fs::remove_dir_all(&directory).and_then(|()| fs::write(&directory, "")).expect("blocks");
    sink(factory, &directory.join(name), &directory).faulty_setup("1", block, "2", "blocked").await
}

async fn blocked_directory() -> FaultySetup {
    blocked(&FileSink::new(), "").await
}

async fn blocked_log() -> FaultySetup {
    blocked(&AppendSink, "a.json").await
}

async fn taken_parts() -> History {
    let top = tempdir().expect("a directory");
    let directory = top.path();
    let take = async || {
        names(directory).0.iter().for_each(|name| fs::remove_file(directory.join(name)).expect("takes"))
    };
    sink(&FileSink::new(), directory, directory).history("0", take, "1", Outcome::GoesOn(&ROWS[..1])).await
}

async fn emptied_log() -> History {
    let directory = tempdir().expect("a directory");
    let path = directory.path().join("a.json");
    let empty = async || fs::write(&path, "").expect("writes");
    sink(&AppendSink, &path, directory.path()).history("1", empty, "2", Outcome::Stops("a.json")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_retires_the_primary() {
    let sinks: [(&dyn SinkFactory, &str); 2] = [(&FileSink::new(), ""), (&AppendSink, "a.json")];
    for (factory, name) in sinks {
        let (shared, other) = (tempdir().expect("a directory"), tempdir().expect("a directory"));
        let shown = [r#"{"n":1}"#, r#"{"n":2}"#, r#"{"n":4}"#];
        let check = sink(factory, &shared.path().join(name), shared.path());
        check.promotion(["1", "2", "3", "4"], Effect::Exact, &shown).await;
        let lose =
            async || fs::remove_dir_all(&other).and_then(|()| fs::create_dir(&other)).expect("empties");
        sink(factory, &other.path().join(name), other.path()).promotion_on_replica("1", lose).await;
    }
}

/// A publisher that has looked for the note before the promotion does not see it.
#[tokio::test(flavor = "multi_thread")]
async fn promotion_leaves_a_frozen_publisher_nothing_to_show() {
    let top = tempdir().expect("a directory");
    let hide_note = async || {
        let mut files = fs::read_dir(top.path()).expect("lists").flatten().map(|file| file.path());
        let note = files.find(|path| path.extension() == Some("retired".as_ref()));
        fs::remove_file(note.expect("there is a note")).expect("removes");
    };
    sink(&FileSink::new(), top.path(), top.path()).promotion_before_publication(["1", "2"], hide_note).await;
}

crate::bucket_kit::on_each_server!(promotion_retires_the_primary_in_a_bucket);

fn promotion_retires_the_primary_in_a_bucket(store: &crate::bucket_kit::Store) {
    use crate::bucket_kit::{limits, run, settings};
    let factory = FileSink::with(weir_s3::S3Environment::of(store.environment()), limits());
    let read = async || {
        let seen = store.seen("out");
        let parts =
            names(&seen).0.into_iter().map(|name| fs::read_to_string(seen.join(name)).expect("reads"));
        parts.map(|part| part.trim().to_owned()).collect()
    };
    let map = settings(store.address(), "out", &[("format", "raw".into())]);
    let check = SinkCheck::new(&factory, map, weir_testkit::schema("line STRING"), read);
    run(check.promotion(["a", "b", "c", "d"], Effect::Exact, &["a", "b", "d"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_notices_a_replica_behind_an_idle_copy() {
    let sinks: [(&dyn SinkFactory, &str); 2] = [(&FileSink::new(), ""), (&AppendSink, "a.json")];
    for ((factory, name), is_upgraded) in sinks.into_iter().flat_map(|sink| [(sink, false), (sink, true)]) {
        let top = tempdir().expect("a directory");
        let (out, replica) = (top.path().join("out"), top.path().join("replica"));
        fs::create_dir(&out).expect("creates");
        let remember = async || copy_tree(&out, &replica);
        let set_back =
            async |()| fs::remove_dir_all(&out).and_then(|()| fs::rename(&replica, &out)).expect("swaps");
        sink(factory, &out.join(name), &out)
            .promotion_of_idle_copy((["1", "2"], is_upgraded), remember, set_back)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_notices_a_marker_that_came_before_its_lines() {
    let top = tempdir().expect("a directory");
    let path = top.path().join("a.json");
    sink(&AppendSink, &path, top.path())
        .promotion_on_replica("1", async || fs::write(&path, "").expect("empties"))
        .await;
}

fn copy_tree(from: &Path, to: &Path) {
    if from.is_file() {
        fs::copy(from, to).expect("copies");
        return;
    }
    fs::create_dir(to).expect("creates");
    for entry in fs::read_dir(from).expect("lists").flatten() {
        copy_tree(&entry.path(), &to.join(entry.file_name()));
    }
}
