//! Tables as other engines leave them, and what their clients do to a table's history.

use serde_json::{Value as Json, json};
use weir_core::{RetryHint, Value};
use weir_testkit::{TestSink, schema};

use crate::damage_tests::clean_up;
use crate::maintenance;
use crate::source_tests::{following, next_row, open, read_all, reading, splits};
use crate::test_table::{Table, assert_fails, texts};
use crate::version::commit_path;

/// Makes a table with a program that writes the log itself.
fn by_hand(program: &str) -> Table {
    const START: &str = "
os.makedirs(path + '/_delta_log')
def column(name, of, id=None):
    mapped = {'delta.columnMapping.id': id, 'delta.columnMapping.physicalName': f'col-{id}'}
    return dict(name=name, type=of, nullable=True, metadata=mapped if id else {})
def row(*columns): return dict(type='struct', fields=columns)
def define(*columns, by=[], features=[], properties={}):
    protocol = dict(minReaderVersion=3, minWriterVersion=7, readerFeatures=features, writerFeatures=features)
    commit(dict(protocol=protocol), dict(metaData=dict(id='t', format=dict(provider='parquet', options={}),
        schemaString=json.dumps(row(*columns)), partitionColumns=by, configuration=properties)))
def append(rows, partition={}, **options):
    name = f'{len(os.listdir(path))}.parquet'
    pq.write_table(rows, f'{path}/{name}', **options)
    size = os.path.getsize(f'{path}/{name}')
    commit(dict(add=dict(path=name, size=size, partitionValues=partition, modificationTime=1, dataChange=True)))
def commit(*actions):
    log = path + '/_delta_log'
    with open(f'{log}/{len(os.listdir(log)):020}.json', 'w') as file:
        for action in actions: print(json.dumps(action), file=file)
";
    let table = Table::new();
    table.python(&format!("{START}{program}"));
    table
}

async fn first_row(source: &Table) -> weir_connector_api::Result<String> {
    next_row(&mut open(source, splits(source, 1).await?).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn savepoint_publishes_again_what_a_restore_removed() {
    for names_version in [true, false] {
        let (table, input) = (Table::new(), schema("n BIGINT"));
        let mut old = table.job(1, &input).await;
        old.commit("0").await;
        let quiet = old.cut().await;
        table.python(
            "write_deltalake(path, pa.table({'n': [9]}), mode='append'); DeltaTable(path).restore(1)",
        );
        let (savepoint, later) = (old.prepare("1").await, old.prepare("2").await);
        old.publish(&savepoint).await.expect("none of its rows was removed");
        old.publish(&later).await.expect("publishes");
        table.python("DeltaTable(path).restore(3)");
        if !names_version {
            let file = table.path().join(commit_path(6));
            let text = std::fs::read_to_string(&file).expect("reads");
            assert!(text.contains(r#""version":"3""#), "{text}");
            std::fs::write(file, text.replace(r#""version":"3""#, r#""version":null"#)).expect("writes");
        }
        let new = table.job(2, &input).await;
        assert_fails(new.publish(&later).await, "sink-marker-lost", "was restored");
        new.publish(&quiet).await.expect("its rows are still there");
        assert_fails(new.publish(&old.cut().await).await, "sink-marker-lost", "was restored");
        let careless = table.clone().with("ignore_rollbacks", true);
        careless.job(3, &input).await.publish(&later).await.expect("goes on");
        for _ in 0..2 {
            new.publish(&savepoint).await.expect("publishes");
            assert_eq!((table.rows().concat().as_str(), table.version().number()), ("01", 9));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_removes_rows_of_an_earlier_job_stops_its_successors() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut first = table.job(1, &input).await;
    first.commit("1").await;
    first.commit("2").await;
    let savepoint = first.cut().await;
    first.commit("3").await;
    let (mut second, mut third) = (table.job(2, &input).await, table.job(3, &input).await);
    second.publish(&savepoint).await.expect("starts");
    let quiet = second.cut().await;
    table.python("DeltaTable(path).restore(2)");
    third.publish(&quiet).await.expect("only rows after the savepoint were removed");
    table.python("DeltaTable(path).restore(1)");
    let (own, fourth) = (third.prepare("4").await, table.job(4, &input).await);
    for (job, cut) in [(&third, &own), (&fourth, &own), (&fourth, &quiet)] {
        assert_fails(job.publish(cut).await, "sink-marker-lost", "was restored");
    }
    table.python("DeltaTable(path).restore(2)");
    third.publish(&own).await.expect("the rows are back");
    assert_eq!(table.python("print(*query('select n from t'))"), "1 2 4");
    for (table, warns) in [(&table, false), (&Table::new(), true)] {
        // A new job, and the next attempt of the job of the cut.
        for (incarnation, cut) in [(5, &quiet), (2, &quiet), (1, &savepoint)] {
            let mut job = table.job(incarnation, &input).await;
            job.restart().await;
            let context = job.context();
            let mut committer = table.sink().committer(context.clone()).await.expect("opens");
            committer.publish(&cut.0, Vec::new()).await.expect("goes on");
            assert_eq!(context.control.warning().is_some(), warns, "{incarnation}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_from_a_released_position_stops_when_the_table_is_replaced() {
    let [table, rebuilt] = [Table::new(), Table::new()];
    for (table, count) in [(&table, 2), (&rebuilt, 4)] {
        let mut job = table.job(1, &schema("n BIGINT")).await;
        for row in 1..=count {
            job.commit(&row.to_string()).await;
        }
    }
    let source = following(&table);
    let mut restored = splits(&source, 1).await.expect("lists");
    let position = r#"{"version":2,"is_whole":false,"file":0,"row":0}"#;
    restored[0].position = Some(Value::from([("format", 1.into()), ("json", position.into())]));
    let mut reader = open(&source, restored).await;
    assert_eq!(next_row(&mut reader).await.expect("reads"), "2");
    std::fs::remove_dir_all(table.path()).expect("removes");
    std::fs::rename(rebuilt.path(), table.path()).expect("moves");
    assert_fails(next_row(&mut reader).await, "delta-version-lost", "replaced");
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_calendar_of_spark_is_converted_and_never_merged() {
    let table = by_hand(
        "dates = dict(type='array', elementType='date', containsNull=True)
define(column('d', dates), column('t', 'timestamp'))
days = pa.array([[-719164, -682945, -141428, -141427]], pa.list_(pa.date32()))
rows = pa.table({'d': days, 't': pa.array([-719164 * 86400 * 10**6 + 1], pa.timestamp('us', 'UTC'))})
def noted(**notes): return rows.replace_schema_metadata({'org.apache.spark.' + of: notes[of] for of in notes})
for _ in range(4):
    append(noted(version='3.5.1', legacyDateTime='', timeZone='UTC'))
    append(noted(version='2.4.8'), use_deprecated_int96_timestamps=True)
append(noted(version='3.5.1'))
append(noted(version='3.5.1', legacyDateTime='', timeZone='Europe/Berlin'))",
    );
    let source = reading(&table, &["d ARRAY<DATE>", "t TIMESTAMP"]);
    let rows = read_all(&source.clone().with("version", 9)).await.0;
    assert!(rows[0].starts_with("[0000-12-30"), "{rows:?}");
    assert_eq!(
        rows[1..],
        ["[0001-01-01, 0100-03-01, 1582-10-04, 1582-10-15],0001-01-01T00:00:00.000001Z"; 8]
    );
    let zoned = source.with("mode", "streaming").with("starting_version", 10);
    assert_fails(first_row(&zoned).await, "delta-table", "CORRECTED");
    let context = table.job(1, &schema("t TIMESTAMP")).await.context();
    assert!(maintenance::rewrite(&table.version(), 1 << 20, &context).expect("looks").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn instant_of_a_partition_without_an_offset_is_in_the_zone_of_the_job() {
    let table = by_hand(
        "define(column('n', 'long'), column('t', 'timestamp'), column('local', 'timestamp_ntz'),
    by=['t', 'local'], features=['timestampNtz'])
for hour in 1, 2: append(pa.table({'n': [hour]}), dict(t=f'1970-01-01 0{hour}:00:00', local='1970-01-01 00:00:00'))",
    );
    let (table, columns) =
        (table.with("time_zone", "Europe/Berlin"), ["n BIGINT", "t TIMESTAMP", "local TIMESTAMP"]);
    let mut job = table.clone().with("overwrite", true).job(1, &schema(&columns.join(", "))).await;
    let end = job.end("3 3600 0").await.expect("prepares");
    job.publish(&end).await.expect("replaces 02:00 in Berlin");
    let expected =
        [(1, 0), (3, 1)].map(|(n, hour)| format!("{n},1970-01-01T0{hour}:00:00Z,1970-01-01T00:00:00Z"));
    assert_eq!(read_all(&reading(&table, &columns)).await.0, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn shredded_variant_is_refused() {
    let table = by_hand(
        "define(column('v', 'variant'), features=['variantType', 'variantShredding-preview'])
parts = pa.struct([('metadata', pa.binary()), ('value', pa.binary()), ('typed_value', pa.int64())])
append(pa.table({'v': pa.array([dict(metadata=bytes([1, 0, 0]), typed_value=42)], parts)}))",
    );
    let source = reading(&table, &["v ROW<value BYTES>"]);
    assert_fails(first_row(&source).await, "delta-table", "shredded variant");
}

#[tokio::test(flavor = "multi_thread")]
async fn mapped_columns_are_read_by_physical_name_or_id() {
    for (mode, prefix) in [("name", "col-"), ("id", "other-")] {
        let program = "
def stored(id, of): return pa.field(f'{prefix}{id}', of, metadata={'PARQUET:field_id': str(id)})
for id, inner in (4, 'old'), (5, 'a'):
    define(column('p', 'string', 1), column('r', row(column(inner, 'long', 3)), 2), column('n', 'long', id),
        by=['p'], features=['columnMapping'],
        properties={'delta.columnMapping.mode': mode, 'delta.columnMapping.maxColumnId': '5'})
    columns = pa.schema([stored(id, pa.int64()), stored(2, pa.struct([stored(3, pa.int64())]))])
    append(pa.table([[id], [(id,)]], schema=columns), {'col-1': 'x'})";
        let table = by_hand(&format!("mode, prefix = '{mode}', '{prefix}'{program}"));
        let source = reading(&table, &["p STRING", "r ROW<a BIGINT>", "n BIGINT"]);
        assert_eq!(read_all(&source).await.0, ["x,{a: 4},", "x,{a: 5},5"]);
        let source = source.with("mode", "streaming").with("starting_version", 0);
        let mut reader = open(&source, splits(&source, 1).await.expect("lists")).await;
        for row in ["x,{a: 4},4", "x,{a: 5},5"] {
            assert_eq!(next_row(&mut reader).await.expect("reads"), row);
        }
        assert_fails(
            table.writer(&table.sink(), &schema("p STRING"), 1).await,
            "delta-table",
            "columnMapping",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_deletion_vector_is_not_tried_again() {
    let table = Table::new().with("upsert_key", texts(&["k"]));
    let mut job = table.job(1, &schema("k INT, n INT")).await;
    job.commit("1 0 | 2 0").await;
    table.wait_days(1);
    job.commit("1 1").await;
    std::fs::remove_dir_all(table.path().join(table.version().mark())).expect("removes");
    let cut = job.prepare("2 1").await;
    for outcome in [first_row(&reading(&table, &["n INT"])).await.map(drop), job.publish(&cut).await] {
        assert_eq!(assert_fails(outcome, "delta-version-lost", ".bin' is gone").retry, RetryHint::GiveUp);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_appends_are_blind() {
    for (table, is_blind) in [(Table::new(), true), (Table::new().with("upsert_key", texts(&["k"])), false)] {
        table.job(1, &schema("k INT")).await.commit("1").await;
        let text = std::fs::read_to_string(table.path().join(commit_path(1))).expect("reads");
        let first: Json = serde_json::from_str(text.lines().next().unwrap()).expect("is JSON");
        assert_eq!(first["commitInfo"]["isBlindAppend"], json!(is_blind));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cleanup_keeps_the_sidecars_of_an_older_checkpoint() {
    let table = by_hand(
        "define(column('n', 'long'), features=['v2Checkpoint'])
append(pa.table({'n': [1]}))
os.chdir(path + '/_delta_log')
os.mkdir('_sidecars')
for name in 'a b', 'c': open(f'_sidecars/{name}.parquet', 'w').close()
pq.write_table(pa.table({'sidecar': [None, {'path': 'a%20b.parquet'}]}), '../older')",
    );
    let (version, log) = (table.version(), table.path().join("_delta_log"));
    version.snapshot.checkpoint(&version.store.engine, None).expect("writes");
    let older = log.join(format!("{:020}.checkpoint.{}.parquet", 0, uuid::Uuid::from_u128(7)));
    std::fs::rename(table.path().join("older"), older).expect("moves");
    let sidecars = ["a b", "c"].map(|name| log.join(format!("_sidecars/{name}.parquet")));
    for sidecar in &sidecars {
        std::fs::File::open(sidecar).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("ages");
    }
    clean_up(&table, &table.version(), &table.job(1, &schema("n BIGINT")).await);
    assert_eq!(sidecars.map(|sidecar| sidecar.exists()), [true, false]);
}
