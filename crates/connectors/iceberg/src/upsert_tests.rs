//! Upserts of `iceberg_sink`, also beside compaction, expiry, rollbacks and other writers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_select::concat::concat_batches;
use futures::FutureExt;
use iceberg::spec::{DataContentType, DataFileBuilder, DataFileFormat};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use weir_connector_api::{CommitContext, CommitControl, MemoryBudget, SinkCommitter, SinkContext};
use weir_core::Value;
use weir_testkit::rules::updating;
use weir_testkit::source_contract::read_target;
use weir_testkit::{IcebergCatalog, TestSink, read_rows, schema, sink_contract};

use crate::columns::Conversion;
use crate::compaction::Compaction;
use crate::data_file;
use crate::error::restore;
use crate::live_files::LiveFiles;
use crate::output::Output;
use crate::session::Call;
use crate::snapshot::{self, NewSnapshot};
use crate::store::{Store, local_path};
use crate::test_table::{Cut, Job, TestTable, assert_fails, list, pyiceberg};

const INPUT: &str = "k BIGINT, p BIGINT, n BIGINT";
const READ: &str = "k BIGINT; p BIGINT; n BIGINT";
const AGE: &str = "history.expire.max-snapshot-age-ms";

fn keyed(catalog: &IcebergCatalog, name: &str) -> TestTable {
    TestTable::new(catalog, name).with("primary_key", list("k"))
}

async fn next_snapshot(table: &TestTable) -> NewSnapshot {
    let loaded = table.load().await;
    let store = Store::open(&loaded, &Default::default(), Some(&table.environment)).await.expect("opens");
    NewSnapshot::begin(Arc::new(loaded), store, CommitControl::default()).await.expect("begins")
}

/// Compacts a table, which changes between the rewrite and its commit. Returns the number of merges.
async fn compact(table: &TestTable, context: &CommitContext, meanwhile: impl Future<Output = ()>) -> usize {
    let (live, skipped) = (&mut LiveFiles::new(&context.memory), &mut BTreeSet::new());
    let (mut round, snapshot) = (Compaction { context, live, key: &[], skipped }, next_snapshot(table).await);
    let merged = round.rewrite(&snapshot, None).await.expect("merges");
    let count = merged.len();
    meanwhile.await;
    round.swap(&table.catalog().await, snapshot, merged).await.expect("commits");
    assert!(skipped.is_empty());
    count
}

/// The data and delete files of all snapshots, and the files in the data directory.
async fn named_and_stored(table: &TestTable) -> [BTreeSet<String>; 2] {
    let (NewSnapshot { table, store, .. }, mut named) = (next_snapshot(table).await, BTreeSet::new());
    for of in table.metadata.snapshots() {
        for listed in snapshot::manifests(&table, &store, of).await.unwrap().expect("is there") {
            let manifest = snapshot::manifest(&store, &listed).await.unwrap().expect("is there");
            named.extend(
                manifest.entries().iter().filter(|of| of.is_alive()).map(|of| of.file_path().to_owned()),
            );
        }
    }
    let directory = table.data_directory();
    let files = std::fs::read_dir(directory.trim_start_matches("file://")).into_iter().flatten();
    [named, files.map(|file| format!("{directory}{}", file.unwrap().file_name().display())).collect()]
}

async fn operations(table: &TestTable) -> String {
    let loaded = table.load().await;
    let mut all = Vec::from_iter(loaded.lineage().map(|of| of.summary().operation.as_str()));
    all.reverse();
    all.join(" ")
}

/// A key, its partition, and the kind of its change.
type Changed = (i64, i64, i8);

/// A job whose committer is kept, and what it has not published.
struct Writer {
    job: Job,
    committer: Box<dyn SinkCommitter>,
    waiting: Vec<Cut>,
    effect: BTreeMap<i64, Option<String>>,
}

impl Writer {
    async fn start(table: &TestTable, incarnation: u128, memory_bytes: usize) -> Writer {
        let job = table.job(incarnation, &updating(INPUT)).await;
        let context = CommitContext { memory: MemoryBudget::new(memory_bytes), ..job.context() };
        let committer = table.sink().committer(context).await.expect("opens");
        Writer { job, committer, waiting: Vec::new(), effect: BTreeMap::new() }
    }

    async fn checkpoint(&mut self, changes: &[Changed], numbers: &mut std::ops::RangeFrom<i64>) {
        for batch in changes.chunks(3) {
            let rows = batch.iter().zip(&mut *numbers).map(|((k, p, kind), n)| {
                self.effect.insert(*k, (kind % 2 == 0).then(|| format!("{k},{p},{n}")));
                format!("{k} {p} {n} {kind}")
            });
            let rows = read_rows(&updating(INPUT), &Vec::from_iter(rows).join(" | "));
            assert_eq!(self.job.write(rows).await, []);
        }
        self.waiting.push(self.job.prepare("").await);
    }

    async fn publish(&mut self, model: &mut BTreeMap<i64, Option<String>>) {
        let cut = self.waiting.last().expect("has one").0;
        let output = self.waiting.drain(..).rev().flat_map(|(_, output)| output).collect();
        self.committer.publish(&cut, output).await.expect("publishes");
        model.append(&mut self.effect);
    }
}

#[test]
fn l6_l7_table_has_the_last_row_of_each_key() {
    let (catalog, case) = (IcebergCatalog::start(), Cell::new(0));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut runner = TestRunner::new(Config { max_shrink_iters: 20, ..weir_testkit::cases(6) });
    let change = (0..16i64, 0..2i64, prop::sample::select(vec![0i8, 0, 1, 2, 2, 2, 3]));
    let steps = vec((0..2usize, vec(change, 1..10), 0..4), 16..24);
    let (layouts, expected) = (["", "p", "bucket(2, k); p"], std::cell::RefCell::new(Vec::new()));
    let outcome = runner.run(&steps, |steps| {
        let number: usize = case.replace(case.get() + 1);
        let mut table = keyed(&catalog, &format!("t{number}"));
        if !layouts[number % 3].is_empty() {
            table = table.with("partition_by", list(layouts[number % 3]));
        }
        runtime.block_on(async {
            let mut writers = [Writer::start(&table, 1, 1 << 30).await, Writer::start(&table, 2, 300).await];
            table.set_properties(json!({ AGE: "-60000", "commit.manifest.min-count-to-merge": "3" })).await;
            let (mut model, mut numbers, mut rows) = (BTreeMap::new(), 0.., Vec::new());
            for (writer, changes, then) in steps {
                let writer = &mut writers[writer];
                writer.checkpoint(&changes, &mut numbers).await;
                match then {
                    0 => continue,
                    1 => _ = compact(&table, &writer.job.context(), writer.publish(&mut model)).await,
                    _ => writer.publish(&mut model).await,
                }
                rows = Vec::from_iter(model.values().flatten().cloned());
                rows.sort();
                assert_eq!(table.rows(READ).await, rows);
            }
            let [named, stored] = named_and_stored(&table).await;
            assert!(named.is_subset(&stored));
            expected.borrow_mut().push(format!("[{}]", rows.join(" ")));
        });
        Ok(())
    });
    outcome.unwrap_or_else(|failure| panic!("{failure}"));
    let read = format!(
        "for number in range({}):
    table = catalog.load_table(f'db.t{{number}}')
    rows = [row for part in ['p = 0', 'p > 0'] for row in table.scan(part).to_arrow().to_pylist()]
    totals = table.current_snapshot().summary
    assert int(totals['total-records']) - int(totals['total-position-deletes']) == len(rows)
    print('[' + ' '.join(sorted(','.join(map(str, row.values())) for row in rows)) + ']')",
        case.get()
    );
    assert_eq!(pyiceberg(&catalog, &json!({}), &read), expected.take().join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn upserts_stay_right_beside_other_writers_expiry_and_rollbacks() {
    let catalog = IcebergCatalog::start();
    let table = |name| keyed(&catalog, name);
    bounds_hide_no_null_key(&TestTable::new(&catalog, "nulls")).await;
    expiry_deletes_what_nothing_needs(&table("expiry")).await;
    let data_path = format!("file://{}/elsewhere", catalog.directory().display());
    let metadata_path = format!("file://{}/manifests", catalog.directory().display());
    let properties = Value::from([
        ("write.data.path", data_path.as_str().into()),
        ("write.metadata.path", metadata_path.as_str().into()),
    ]);
    let relocated = table("relocated").with("table_properties", properties);
    expiry_deletes_what_nothing_needs(&relocated).await;
    let [named, _] = named_and_stored(&relocated).await;
    assert!(named.iter().all(|path| path.starts_with(&data_path)), "{named:?}");
    let metadata = &relocated.load().await.metadata;
    assert!(metadata.snapshots().all(|snapshot| snapshot.manifest_list().starts_with(&metadata_path)));
    let stored = std::fs::read_dir(catalog.directory().join("manifests")).unwrap();
    let lists =
        stored.filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().starts_with("snap-"));
    assert_eq!(lists.count(), metadata.snapshots().len(), "expired lists are deleted");
    old_snapshot_keeps_a_file_that_was_added_again(&catalog, &table("again")).await;
    rollback_brings_files_back_that_expiry_then_keeps(&table("back")).await;
    equality_deletes_stay_in_force(&table("equality")).await;
    flushes_of_one_checkpoint_apply_in_order(&table("flushes")).await;
    racing_writers_leave_one_row(&table("race")).await;
    appends_are_compacted_only_on_request(&table("appends")).await;
    table_of_another_client_gives_its_key(&catalog, &TestTable::new(&catalog, "foreign")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_go_to_the_location_until_the_named_directories_take_them() {
    let catalog = IcebergCatalog::start();
    // Not even root can write below a file.
    let obstacle = catalog.directory().join("closed");
    std::fs::write(&obstacle, "").unwrap();
    let closed = format!("file://{}", obstacle.display());
    let table = keyed(&catalog, "closed");
    let mut job = table.job(1, &updating(INPUT)).await;
    job.commit("1 0 0 0 | 2 0 0 0 | 3 0 0 0").await;
    let properties = json!({
        "write.data.path": format!("{closed}/rows"),
        "write.metadata.path": format!("{closed}/manifests"),
    });
    table.set_properties(properties).await;

    job.restart().await;
    let (cut, output) = job.prepare("1 0 1 2").await;
    let context = job.context();
    table.sink().committer(context.clone()).await.unwrap().publish(&cut, output).await.unwrap();
    let warning = context.control.warning().expect("it says where the manifests go");
    assert!(warning.contains(&format!("cannot write to '{closed}/manifests/'")), "{warning}");
    assert_eq!(table.rows(READ).await, ["1,0,1", "2,0,0", "3,0,0"]);

    std::fs::remove_file(&obstacle).unwrap();
    job.restart().await;
    job.commit("4 0 0 0").await;
    assert_eq!(table.rows(READ).await, ["1,0,1", "2,0,0", "3,0,0", "4,0,0"]);
    let file_count = |directory: &str| std::fs::read_dir(obstacle.join(directory)).unwrap().count();
    assert_eq!([file_count("rows"), file_count("manifests")], [1, 2], "no trial is left");
}

async fn bounds_hide_no_null_key(table: &TestTable) {
    table.with("primary_key", list("k")).job(1, &schema(INPUT)).await.commit("1 0 0 | - 0 0").await;
    table.with("primary_key", list("k")).job(2, &updating(INPUT)).await.commit("9 0 1 0 | - 0 1 2").await;
    assert_eq!(table.rows(READ).await, [",0,1", "1,0,0", "9,0,1"]);
}

async fn expiry_deletes_what_nothing_needs(table: &TestTable) {
    let mut job = table.job(1, &updating(INPUT)).await;
    for rows in ["1 0 0 0 | 2 0 0 0 | 3 0 0 0", "4 0 0 0", "1 0 1 2", "2 - - 3"] {
        job.commit(rows).await;
    }
    compact(table, &job.context(), async {}).await;
    assert_eq!(operations(table).await, "append append overwrite delete replace");
    table.set_properties(json!({ AGE: "-60000" })).await;
    job.commit("5 0 0 0").await;
    job.commit("6 0 0 0").await;
    let [named, stored] = named_and_stored(table).await;
    assert_eq!((named.len(), &named), (5, &stored));
    assert_eq!(table.rows(READ).await, ["1,0,1", "3,0,0", "4,0,0", "5,0,0", "6,0,0"]);
}

async fn old_snapshot_keeps_a_file_that_was_added_again(catalog: &IcebergCatalog, table: &TestTable) {
    const ADD: &str = "table = catalog.load_table('db.again')
[first] = table.scan(snapshot_id=table.history()[0].snapshot_id).plan_files()
with table.transaction() as all, all.update_snapshot().fast_append() as new: new.append_data_file(first.file)
print(table.current_snapshot().snapshot_id)";
    let mut job = table.job(1, &updating(INPUT)).await;
    for rows in ["1 0 0 0", "1 - - 3", "2 0 0 0"] {
        job.commit(rows).await;
    }
    let repaired = Value::Integer(pyiceberg(catalog, &json!({}), ADD).parse().expect("an id"));
    job.commit("3 0 0 0").await;
    let later = table.load().await.metadata.current_snapshot_id().expect("has one");
    table.set_properties(json!({ AGE: "-60000" })).await;
    assert_eq!(table.with("snapshot_id", repaired).rows(READ).await, ["1,0,0", "2,0,0"]);
    job.commit("1 0 1 2").await;
    assert_eq!(table.load().await.metadata.snapshots().len(), 2, "the other client's append has expired");
    assert_eq!(
        table.with("snapshot_id", Value::Integer(later)).rows(READ).await,
        ["1,0,0", "2,0,0", "3,0,0"]
    );
}

async fn rollback_brings_files_back_that_expiry_then_keeps(table: &TestTable) {
    let (mut old, mut new) = (table.job(1, &updating(INPUT)).await, table.job(2, &updating(INPUT)).await);
    old.commit("1 0 0 0 | 2 0 0 0").await;
    let (then, savepoint) =
        (table.load().await.metadata.current_snapshot_id(), old.prepare("1 0 0 3 | 3 0 0 0").await);
    old.publish(&savepoint).await.expect("publishes");
    old.commit("2 0 9 2 | 3 0 9 2").await;
    table.roll_back(then).await;
    new.publish(&savepoint).await.expect("publishes again");
    let restored = table.load().await.metadata.current_snapshot_id().expect("has one");
    table.set_properties(json!({ AGE: "-60000" })).await;
    new.commit("2 0 1 2 | 3 0 1 2").await;
    assert_eq!(table.load().await.metadata.snapshots().len(), 2);
    assert_eq!(table.with("snapshot_id", Value::Integer(restored)).rows(READ).await, ["2,0,0", "3,0,0"]);
}

/// Deletes a key as Flink does.
async fn delete_by_equality(table: &TestTable, key: &str) {
    let mut snapshot = next_snapshot(table).await;
    let loaded = Arc::clone(&snapshot.table);
    let (columns, spec) = (loaded.metadata.current_schema(), loaded.metadata.default_partition_spec());
    let conversion = Conversion::to_table(columns.as_struct());
    let rows = conversion.apply(&read_rows(&schema("k BIGINT"), key)).expect("fits");
    let (file, bytes) =
        data_file::encode((columns, &conversion.schema), &Vec::new(), [Ok(rows)].into_iter()).unwrap();
    let mut entry = DataFileBuilder::default();
    entry.content(DataContentType::EqualityDeletes).equality_ids(Some(vec![1])).record_count(1);
    entry.file_format(DataFileFormat::Parquet).file_size_in_bytes(file.size_bytes);
    let entry = entry.file_path(file.path(&loaded.path("data", ""))).build().expect("is whole");
    snapshot.store.write(entry.file_path(), bytes).await.expect("writes");
    snapshot.add((Arc::clone(columns), Arc::clone(spec)), vec![entry]).await.expect("adds");
    let (requirement, updates) = snapshot.finish(0, ("engine-name", "flink".to_owned())).await.expect("ends");
    table.catalog().await.commit(&loaded, vec![requirement], updates).await.expect("commits");
}

async fn equality_deletes_stay_in_force(table: &TestTable) {
    let mut job = table.job(1, &updating(INPUT)).await;
    job.commit("1 0 0 0 | 2 0 0 0 | 3 0 0 0 | 4 0 0 0 | 5 0 0 0").await;
    delete_by_equality(table, "1").await;
    delete_by_equality(table, "2").await;
    job.commit("2 0 1 0 | 3 0 1 2").await;
    assert_eq!(compact(table, &job.context(), delete_by_equality(table, "4")).await, 1);
    assert!(!operations(table).await.contains("replace"), "the merge has a row that was deleted since");
    compact(table, &job.context(), job.commit("6 0 0 0")).await;
    assert!(operations(table).await.ends_with("append replace"));
    assert_eq!(table.rows(READ).await, ["2,0,1", "3,0,1", "5,0,0", "6,0,0"]);
}

async fn flushes_of_one_checkpoint_apply_in_order(table: &TestTable) {
    let (table, input) = (table.with("partition_by", list("p")), updating(INPUT));
    let (mut job, context) = (table.job(1, &input).await, sink_contract::context(&table.settings, 1));
    let small = SinkContext { memory: MemoryBudget::new(16 << 20), input: Arc::clone(&input), ..context };
    job.writer = table.sink().writer(small).await.expect("opens");
    for rows in ["1 0 0 0 | 2 1 0 0 | 3 1 0 0 | 4 1 0 0", "2 - - 3 | 3 - - 3", "1 1 2 2 | 2 0 2 0"] {
        let rows = read_rows(&input, rows);
        job.write(concat_batches(&input, std::iter::repeat_n(&rows, 10_000)).expect("joins")).await;
    }
    let cut = job.prepare("").await;
    assert_eq!(restore::<Output>(&cut.1[0].description).expect("reads").flushes.len(), 3);
    job.publish(&cut).await.expect("publishes");
    assert_eq!(table.rows(READ).await, ["1,1,2", "2,0,2", "4,1,0"]);
}

async fn racing_writers_leave_one_row(table: &TestTable) {
    let run = async |incarnation: u128| {
        let mut job = table.job(incarnation, &updating(INPUT)).await;
        for round in 0..4 {
            job.commit(&format!("0 0 {round} 2 | {incarnation} 0 {round} 2")).await;
        }
    };
    futures::future::join_all((1..4).map(run)).await;
    assert_eq!(table.rows(READ).await, ["0,0,3", "1,0,3", "2,0,3", "3,0,3"]);
}

async fn appends_are_compacted_only_on_request(table: &TestTable) {
    let (columns, row) = ("k INT; d DECIMAL(5,2); m MAP<STRING, INT>", r#"1 -1.5 [{"key":"a","value":2}]"#);
    let mut job = table.with("partition_by", list("k; d")).job(1, &schema(&columns.replace(';', ","))).await;
    for _ in 0..10 {
        job.commit(row).await;
    }
    assert!(!operations(table).await.contains("replace"));
    table.alter(|columns| columns[0]["type"] = json!("long")).await;
    job.table = table.with("compaction_enabled", true);
    job.commit(row).await;
    let loaded = table.load().await;
    assert_eq!(snapshot::noted(loaded.metadata.current_snapshot().unwrap(), "total-data-files"), Some("1"));
    assert_eq!(table.rows(&columns.replacen("INT", "BIGINT", 1)).await, ["1,-1.50,[{key: a, value: 2}]"; 11]);
}

const FOREIGN: &str = "
from pyiceberg.schema import Schema
columns = [NestedField(1, 'k', IntegerType(), required=True), NestedField(2, 'old', StringType())]
table = catalog.create_table(
    'db.foreign', Schema(*columns, identifier_field_ids=[1]), properties={'write.upsert.enabled': 'true'})
for name, keys in [('a', [1, 2, 3]), ('b', [4, 5, 6, 7, 7, 8, 9])]:
    path = table.location().removeprefix('file://') + name + '.parquet'
    os.makedirs(os.path.dirname(path), exist_ok=True)
    plain = pa.schema([pa.field('k', pa.int32(), False), ('old', pa.string())])
    pq.write_table(pa.table({'k': keys, 'old': [name] * len(keys)}, plain), path)
    table.add_files(['file://' + path])
with table.update_schema() as change: change.rename_column('old', 'v').update_column('k', LongType())
with table.update_spec() as change: change.add_identity('v')";

/// Its files have no field ids, an older partitioning, a narrower key and a key twice.
async fn table_of_another_client_gives_its_key(catalog: &IcebergCatalog, table: &TestTable) {
    let (input, keyless) = (schema("k BIGINT, v STRING"), table.with("upsert_enabled", true));
    assert_fails(
        table.sink().configured(&keyless.settings).preflight(&input).await,
        "iceberg-table",
        "has no key",
    );
    pyiceberg(catalog, &json!({}), FOREIGN);
    let mut submitted = table.clone();
    submitted.settings.extend(table.sink().settings_at_submission(&table.settings).await.expect("loads"));
    let mut job = submitted.job(1, &input).await;
    job.commit("1 x | 7 x | 1 y").await;
    assert_eq!(compact(table, &job.context(), async {}).await, 1);
    job.commit("2 z").await;
    let read = "rows = catalog.load_table('db.foreign').scan().to_arrow().sort_by('k')
print(*rows['v'].to_pylist())";
    assert_eq!(pyiceberg(catalog, &json!({}), read), "y z a b b b x b b");
}

/// Passes requests on to the catalog, and runs `first` just before the first commit.
async fn relay(catalog: &IcebergCatalog, first: impl Future<Output = ()> + Send + 'static) -> String {
    let (listener, address) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), catalog.address());
    let (uri, first) = (format!("http://{}", listener.local_addr().unwrap()), first.boxed().shared());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut answers, mut server) = TcpStream::connect(address).await.unwrap().into_split();
            let ((mut requests, mut client), first) = (client.into_split(), first.clone());
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut client).await });
            tokio::spawn(async move {
                let mut part = [0; 4096];
                while let Ok(size @ 1..) = requests.read(&mut part).await {
                    if part.starts_with(b"POST") {
                        first.clone().await;
                    }
                    server.write_all(&part[..size]).await.unwrap();
                }
            });
        }
    });
    uri
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_that_is_set_during_expiry_comes_back() {
    let catalog = IcebergCatalog::start();
    let table = keyed(&catalog, "t");
    let mut job = table.job(1, &updating(INPUT)).await;
    job.commit("1 0 0 0").await;
    let (id, other) = (table.load().await.metadata.current_snapshot_id(), table.clone());
    job.commit("1 0 1 2").await;
    job.commit("1 0 2 2").await;
    table.set_properties(json!({ AGE: "-60000" })).await;
    let tag = async move {
        let action = "set-snapshot-ref";
        other.update(json!({ "action": action, "ref-name": "x", "type": "tag", "snapshot-id": id })).await;
        // This catalog keeps its versions in memory, where others store them.
        let (url, tagged) = (other.catalog().await.table_url(), other.load().await);
        let session = &tagged.grant.as_ref().unwrap().catalog.session;
        let answer = session.send(&Call { url, ..Call::default() }).await.unwrap().body.unwrap();
        let answer = session.json("load", &answer).unwrap();
        let path = local_path(answer["metadata-location"].as_str().unwrap()).unwrap();
        std::fs::write(path, answer["metadata"].to_string()).unwrap();
    };
    job.table = table.with("uri", &*relay(&catalog, tag).await);
    for rows in ["1 0 3 2", "1 0 4 2", "1 0 5 2"] {
        job.commit(rows).await;
        assert_eq!(table.with("tag", "x").rows(READ).await, ["1,0,0"]);
    }
    let read = "t = catalog.load_table('db.t')
print(*[t.scan().use_ref(name).to_arrow()['n'].to_pylist() for name in ['x', 'main']])";
    assert_eq!(pyiceberg(&catalog, &json!({}), read), "[0] [5]");
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_reads_only_the_keys_of_a_table_with_other_columns() {
    let catalog = IcebergCatalog::start();
    let table = keyed(&catalog, "t").with("upsert_enabled", true);
    let read =
        async |columns| read_target(&table.sink(), &table.source(), &table.settings, &schema(columns)).await;
    assert_eq!(read("k BIGINT").await, [""; 0], "there is no table yet");
    let mut job = table.job(1, &schema(INPUT)).await;
    job.commit("1 2 0").await;
    job.commit("1 2 3").await;
    assert_eq!(read("n BIGINT, k BIGINT").await, ["3,1"]);
    assert_eq!(read("k BIGINT, n BIGINT, new STRING").await, ["1,,"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn primary_key_means_upserts_unless_they_are_turned_off() {
    for (upserts, rows) in [(None, &["1,0,2"][..]), (Some(false), &["1,0,1", "1,0,2"][..])] {
        let (_directory, table) = crate::directory_tests::in_directory();
        let mut table = table.with("primary_key", list("k"));
        if let Some(upserts) = upserts {
            table = table.with("upsert_enabled", upserts);
        }
        let added = table.sink().settings_at_submission(&table.settings).await.expect("loads");
        table.settings.extend(added);
        let mut job = table.job(1, &schema(INPUT)).await;
        job.commit("1 0 1").await;
        job.commit("1 0 2").await;
        assert_eq!(table.rows(READ).await, rows);
    }
}
