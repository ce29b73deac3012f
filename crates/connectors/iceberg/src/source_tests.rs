//! `iceberg_source`: its contract, and tables that PyIceberg has written.

use serde_json::json;
use weir_connector_api::MemoryBudget;
use weir_core::{RetryHint, Value};
use weir_testkit::source_contract::{self, ReadAttempt};
use weir_testkit::{IcebergCatalog, TestSource, schema};

use crate::test_table::{TestTable, assert_fails, list, pyiceberg};

/// PyIceberg deletes by rewriting files, so `add_deletes` commits delete files through its inner parts.
const WRITE: &str = "
from pyiceberg.io.pyarrow import _dataframe_to_data_files
from pyiceberg.manifest import *
from pyiceberg.typedef import Record
def described(path, content, partition, count, **more):
    return DataFile.from_args(content=content, file_path=path, file_format=FileFormat.PARQUET,
        partition=partition, record_count=count, file_size_in_bytes=os.path.getsize(path), **more)
def create(name, rows, **properties):
    properties['write.parquet.row-group-limit'] = '2'
    return catalog.create_table(('db', name), rows.schema, properties=properties)

rows = pa.table({'n': pa.array(range(10, 16), pa.int32()), 'p': [None, 'a b/%ü'] * 3, 'a': ['a'] * 6,
    'b': ['b'] * 6, 'r': [{'x': 1, 'y': 2}] * 6, 'gone': [0] * 6})
table = create('evolved', rows)
with table.update_spec() as spec: spec.add_identity('p')
table.append(rows)
first = table.current_snapshot()
table.manage_snapshots().create_tag(first.snapshot_id, 'first').commit()
table.manage_snapshots().create_branch(first.snapshot_id, 'side').commit()
table.delete('n > 11')
with table.update_schema() as change:
    change.update_column('n', LongType()).rename_column('a', 'c').move_first('b').delete_column('gone')
    change.move_first('r.y').add_column(('r', 'z'), LongType())
with table.update_schema() as change: change.add_column('gone', LongType())
with table.update_spec() as spec: spec.remove_field('p')
table.append(pa.Table.from_pylist([{'n': 1 << 40, 'c': 'c', 'r': {'x': 3, 'y': 4, 'z': 5}, 'gone': 6}],
    table.schema().as_arrow()))

rows = pa.table({'n': [1, 2], 'p': [7, 7]})
table = create('imported', rows, **{'format-version': '1'})
with table.update_spec() as spec: spec.add_identity('p')
path = table.location().removeprefix('file://') + '.parquet'
os.makedirs(os.path.dirname(path), exist_ok=True)
pq.write_table(rows, path)
table.add_files([path])
pq.write_table(rows.select(['n']), path + '2')
with table.transaction() as change, change.update_snapshot().fast_append() as append:
    append.append_data_file(described(path + '2', DataFileContent.DATA, Record(8), 2))
create('empty', rows)
table = create('escaped', rows.rename_columns(['n', 'p q']))
with table.update_spec() as spec: spec.add_identity('p q')
with table.transaction() as change:
    change.set_properties({'schema.name-mapping.default': table.schema().name_mapping.model_dump_json()})
    with change.update_snapshot().fast_append() as append:
        append.append_data_file(described(path + '2', DataFileContent.DATA, Record(8), 2))

class DeleteManifest(ManifestWriterV2):
    def content(self): return ManifestContent.DELETES
    _meta = property(lambda self: {**ManifestWriterV2._meta.fget(self), 'content': 'deletes'})
def add_deletes(table, content, positions):
    data = list(table.scan().plan_files())[0].file.file_path
    path = table.location().removeprefix('file://') + '/deletes.parquet'
    fields = [pa.field(name, of, False, {'PARQUET:field_id': id}) for name, of, id in
        [('file_path', pa.string(), '2147483546'), ('pos', pa.int64(), '2147483545')]]
    columns = [['another'] + [data] * len(positions), [1] + positions]
    pq.write_table(pa.table(columns, pa.schema(fields)), path)
    commit(table, described(path, content, Record(), len(positions) + 1))
def commit(table, deletes, rows=None, spec=None):
    with table.transaction() as change, change.update_snapshot().fast_append() as append:
        id, spec = append.snapshot_id, spec or table.spec()
        with DeleteManifest(spec, table.schema(), append.new_manifest_output(), id, 'null') as writer:
            writer.add(ManifestEntry.from_args(status=ManifestEntryStatus.ADDED, data_file=deletes))
        for file in _dataframe_to_data_files(table.metadata, rows, table.io) if rows else []:
            append.append_data_file(file)
        manifests = [writer.to_manifest_file()] + append._manifests()
        append._manifests = lambda: manifests
def delete_keys(table, names, keys, partition, rows=None):
    path, schema = table.location().removeprefix('file://') + f'/{len(table.history())}', table.schema()
    pq.write_table(pa.Table.from_pylist(keys, schema.select(*names).as_arrow()), path)
    ids = [schema.find_field(name).field_id for name in names]
    file = described(path, DataFileContent.EQUALITY_DELETES, Record(*partition), len(keys), equality_ids=ids)
    commit(table, file, rows, table.specs()[len(partition)])

schema = pa.schema({'k': pa.int32(), 'p': pa.int32(), 'v': pa.string(), 'r': pa.struct({'x': pa.string()})})
made = lambda *all: pa.Table.from_pylist([dict(k=k, p=p, v=v, r={'x': v}) for k, p, v in all], schema)
table = create('upserted', made())
with table.update_spec() as spec: spec.add_identity('p')
table.append(made((1, 0, 'old'), (1, 1, 'apart'), (None, 0, 'null'), (2, 1, 'global'), (3, 0, 'nested')))
delete_keys(table, ['k', 'p'], [dict(k=3, p=1)], [])
delete_keys(table, ['k'], [{'k': 1}, {'k': None}, {'k': 4}], [0], made((1, 0, 'same'), (4, 0, 'twice')))
with table.update_schema() as change: change.update_column('k', LongType())
delete_keys(table, ['k'], [{'k': 4}], [0])
delete_keys(table, ['k'], [{'k': 2}], [])
delete_keys(table, ['r.x'], [{'r': {'x': 'nested'}}], [0])
table.append(made((2, 1, 'later')))
with table.update_schema() as change: change.delete_column('r')
table = create('many', made())
for _ in range(2): table.append(made((0, 0, 'first'), (-1, 0, 'kept'), (29999, 0, 'last')))
delete_keys(table, ['k'], [{'k': k} for k in range(30000)], [])
rows = pa.table({'k': [1, 1], 'p q': [0, 1], 'v': ['deleted', 'kept']})
for name, key in [('within_escaped', {'k': 1}),
    ('by_escaped', {'k': 1, 'p q': 0}), ('rewritten', {'k': 1})]:
    table = create(name, rows)
    with table.update_spec() as spec: spec.add_identity('p q')
    table.append(rows)
    delete_keys(table, list(key), [key], [0])
# As after a compaction by another engine, the last table has only a file with its live row.
with table.transaction() as change, change.update_snapshot().fast_append() as append:
    for file in _dataframe_to_data_files(table.metadata, rows.slice(1), table.io):
        append.append_data_file(file)
    manifests = [listed for listed in append._manifests() if listed.added_snapshot_id == append.snapshot_id]
    append._manifests = lambda: manifests

rows = pa.table({'n': [0, 1, None, 3, 4, None, 6]})
for name, content in [('positions', DataFileContent.POSITION_DELETES),
    ('equality', DataFileContent.EQUALITY_DELETES)]:
    table = create(name, rows)
    table.append(rows)
    add_deletes(table, content, [0, 2, 3, 6])
assert catalog.load_table('db.positions').scan().to_arrow()['n'].to_pylist() == [1, 4, None]
print(first.snapshot_id, first.timestamp_ms)
";

/// Reads with restores at many places. Returns the sorted rows, and how many were bad.
async fn read_all(table: &TestTable, columns: &str) -> (Vec<String>, usize) {
    let attempts = [(2, 1, 1), (1, 2, 1), (3, 3, 1), (1, 1, 2)];
    let attempts =
        attempts.map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
    let table = table.with("schema", list(columns));
    let splits = table.splits(2).await.expect("lists");
    let output = source_contract::check(&table.source(), &table.settings, splits, None, &attempts).await;
    let mut rows = Vec::from_iter(output.rows.into_values().flatten());
    rows.sort();
    (rows, output.bad.len())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn l8_reads_one_snapshot_of_what_pyiceberg_wrote_across_restores() {
    let catalog = IcebergCatalog::start();
    let table = |name| TestTable::new(&catalog, name);
    let printed = pyiceberg(&catalog, &json!({}), WRITE);
    let first = Vec::from_iter(printed.split(' ').map(|number| number.parse::<i64>().expect("a number")));
    let evolved = table("evolved");
    let columns = "n BIGINT; p STRING; b STRING; c STRING; r ROW<z BIGINT, y BIGINT, x BIGINT>; gone BIGINT";
    let expected = [
        "10,,b,a,{z: , y: 2, x: 1},",
        "1099511627776,,,c,{z: 5, y: 4, x: 3},6",
        "11,a b/%ü,b,a,{z: , y: 2, x: 1},",
    ];
    assert_eq!(read_all(&evolved, columns).await.0, expected);
    assert_eq!(evolved.rows("gone BIGINT").await, ["", "", "6"], "old files have none of the columns");
    let then = Vec::from_iter((10..16).map(|n| format!("{n},a")));
    assert_eq!(read_all(&evolved.with("snapshot_id", first[0]), "n INT; a STRING").await.0, then);
    assert_eq!(evolved.with("as_of_timestamp_ms", first[1]).rows("n INT; a STRING").await, then);
    assert_eq!(evolved.with("tag", "first").rows("n INT; a STRING").await, then);
    assert_eq!(evolved.with("branch", "side").rows("n BIGINT; c STRING").await, then);
    assert_eq!(table("imported").rows("p BIGINT; n BIGINT").await, ["7,1", "7,2", "8,1", "8,2"]);
    assert_eq!(table("empty").rows("n BIGINT").await, [""; 0]);
    assert_eq!(read_all(&table("positions"), "n BIGINT NOT NULL").await, (vec!["1".into(), "4".into()], 1));

    for (source, columns, words) in [
        (table("equality"), "n BIGINT", "equality deletes that name no columns"),
        (table("within_escaped"), "k BIGINT", "equality deletes within the partition field 'p q'"),
        (table("missing"), "n BIGINT", "does not exist"),
        (evolved.clone(), "n INT", "has 'n' as long"),
        (evolved.clone(), "a STRING", "has no column 'a'"),
        (evolved.with("snapshot_id", 1), "n BIGINT", "has no snapshot 1"),
        (evolved.with("as_of_timestamp_ms", 1), "n BIGINT", "has no snapshot as of"),
        (evolved.with("tag", "side"), "n BIGINT", "has no tag 'side'"),
    ] {
        assert_fails(source.with("schema", list(columns)).splits(1).await, "iceberg-table", words);
    }
    let escaped = table("escaped").with("schema", Value::List(vec![Value::from([("p q", "BIGINT".into())])]));
    assert_eq!(escaped.rows("n BIGINT").await, ["1", "2"]);
    let outcome = escaped.read(escaped.splits(1).await.expect("lists")).await;
    assert_fails(outcome, "iceberg-table", "needs escaping");
    assert_eq!(table("by_escaped").rows("v STRING").await, ["kept"]);
    assert_eq!(table("rewritten").rows("v STRING").await, ["kept"], "the advice of the refusal");
    assert_eq!(read_all(&table("upserted"), "v STRING").await.0, ["apart", "later", "same"]);
    let needed = evolved.needing("IS NOT NULL; p").rows("n BIGINT; p STRING").await;
    assert_eq!(needed, ["1099511627776,", "11,a b/%ü"], "a file of a spec without the column is read");
    assert_eq!(
        read_all(&table("upserted").needing("=; p; 1"), "v STRING; p INT").await.0,
        ["apart,1", "later,1"]
    );
    deleted_keys_may_exceed_the_memory(&table("many").with("schema", list("v STRING"))).await;
    huge_list_of_manifests_is_not_read(&table("huge")).await;
    deletes_outlast_merged_manifests(&table("positions")).await;
    snapshot_is_pinned_until_it_expires(&table("pinned").with("schema", list("n BIGINT"))).await;
}

async fn deleted_keys_may_exceed_the_memory(table: &TestTable) {
    let mut context = source_contract::context(&table.settings, table.splits(1).await.expect("lists"), 1, 9);
    context.memory = MemoryBudget::new(1 << 20);
    let (mut reader, mut read) = (table.source().reader(context).await.expect("opens"), Default::default());
    source_contract::read(reader.as_mut(), usize::MAX, &mut read).await.expect("reads");
    assert_eq!(Vec::from_iter(read.rows.into_values().flatten()), ["kept", "kept"]);
}

async fn deletes_outlast_merged_manifests(table: &TestTable) {
    table.set_properties(json!({ "commit.manifest.min-count-to-merge": "2" })).await;
    let mut job = table.job(1, &schema("n BIGINT")).await;
    for row in ["7", "8", "9"] {
        job.commit(row).await;
    }
    assert_eq!(table.rows("n BIGINT").await, ["", "1", "4", "7", "8", "9"]);
}

async fn snapshot_is_pinned_until_it_expires(table: &TestTable) {
    let mut job = table.job(1, &schema("n BIGINT")).await;
    job.commit("1").await;
    let splits = table.splits(1).await.expect("lists");
    job.commit("2").await;
    assert_eq!(table.read(splits.clone()).await.expect("reads"), ["1"]);
    let data = table.load().await.path("data", "");
    std::fs::remove_dir_all(data.trim_start_matches("file://")).expect("removes");
    assert_fails(table.read(splits.clone()).await, "iceberg-snapshot-lost", "no longer has the file");
    table.expire().await;
    let error = assert_fails(table.read(splits.clone()).await, "iceberg-snapshot-lost", "would be missed");
    assert_eq!(error.retry, RetryHint::GiveUp);
    assert_fails(table.with("table", "empty").read(splits).await, "iceberg-snapshot-lost", "replaced");
}

async fn huge_list_of_manifests_is_not_read(table: &TestTable) {
    table.job(1, &schema("n BIGINT")).await.commit("1").await;
    let metadata = table.load().await.metadata;
    let path = metadata.current_snapshot().expect("has one").manifest_list().trim_start_matches("file://");
    std::fs::File::create(path).and_then(|file| file.set_len(129 << 20)).expect("grows");
    assert_fails(table.with("schema", list("n BIGINT")).splits(1).await, "iceberg-io", "larger than 128 MiB");
}
