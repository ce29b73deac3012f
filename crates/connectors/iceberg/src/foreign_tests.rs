//! What other clients and the catalog do to a table while jobs use it.

use iceberg::spec::{Manifest, ManifestFile};
use serde_json::{Value as Json, json};
use weir_connector_api::CommittedCut;
use weir_testkit::{Fault, FaultProxy, IcebergCatalog, TestSink, schema};

use crate::store::Store;
use crate::test_table::{TestTable, assert_fails, list, pyiceberg};
use crate::{avro_header, maintenance, marker, snapshot};

const N: &str = "n BIGINT";

#[tokio::test(flavor = "multi_thread")]
async fn changes_by_others_cost_no_row_or_stop_the_job() {
    let catalog = IcebergCatalog::start();
    let table = |name| TestTable::new(&catalog, name);
    savepoint_publishes_again_what_a_rollback_removed(&table("back")).await;
    rollback_of_an_earlier_job_stops_its_successors(&table("chain"), &table("other")).await;
    marker_of_the_earlier_release_is_read(&table("released")).await;
    replaced_columns_keep_their_values(&catalog, &table("replaced")).await;
    table_that_asks_for_upserts_is_refused(&table("upserts")).await;
    new_tag_keeps_its_snapshot(&table("tagged")).await;
    bounds_have_the_zero_of_the_rows(&table("zeros")).await;
    manifest_may_name_a_decimal_type(&table("decimals")).await;
    configuration_of_a_table_counts(&catalog, &table("tagged")).await;
}

async fn current(table: &TestTable) -> Option<i64> {
    table.load().await.metadata.current_snapshot_id()
}

async fn savepoint_publishes_again_what_a_rollback_removed(table: &TestTable) {
    let mut old = table.job(1, &schema(N)).await;
    old.commit("0").await;
    let (then, quiet) = (current(table).await, old.prepare("").await);
    table.job(9, &schema(N)).await.commit("9").await;
    table.roll_back(then).await;
    let (savepoint, later) = (old.prepare("1").await, old.prepare("2").await);
    old.publish(&savepoint).await.expect("none of its rows was removed");
    old.publish(&later).await.expect("publishes");
    table.roll_back(then).await;
    let mut new = table.job(2, &schema(N)).await;
    assert_fails(new.publish(&later).await, "sink-marker-lost", "was rolled back");
    new.publish(&quiet).await.expect("its rows are still there");
    assert_fails(new.publish(&old.prepare("").await).await, "sink-marker-lost", "was rolled back");
    table.with("ignore_rollbacks", true).job(3, &schema(N)).await.publish(&later).await.expect("goes on");
    for _ in 0..2 {
        new.publish(&savepoint).await.expect("publishes");
        assert_eq!(table.rows(N).await, ["0", "1"]);
    }
    table.set_properties(json!({ "history.expire.max-snapshot-age-ms": "-60000" })).await;
    new.commit("2").await;
    assert_eq!(table.load().await.metadata.snapshots().len(), 2, "a rollback does not end the expiry");
    assert_eq!(table.rows(N).await, ["0", "1", "2"]);
}

/// What a job warns of that restarts from this cut without output.
async fn warning(table: &TestTable, incarnation: u128, cut: &CommittedCut) -> String {
    let mut job = table.job(incarnation, &schema(N)).await;
    job.restart().await;
    let context = job.context();
    let mut committer = table.sink().committer(context.clone()).await.expect("opens");
    committer.publish(cut, Vec::new()).await.expect("goes on");
    context.control.warning().unwrap_or_default().to_owned()
}

async fn rollback_of_an_earlier_job_stops_its_successors(table: &TestTable, other: &TestTable) {
    let input = schema(N);
    let mut first = table.job(1, &input).await;
    first.commit("1").await;
    let before = current(table).await;
    first.commit("2").await;
    let (then, savepoint) = (current(table).await, first.prepare("").await);
    first.commit("3").await;
    let (mut second, mut third) = (table.job(2, &input).await, table.job(3, &input).await);
    second.publish(&savepoint).await.expect("starts");
    let quiet = second.prepare("").await;
    table.roll_back(then).await;
    third.publish(&quiet).await.expect("only rows after the savepoint were removed");
    table.roll_back(before).await;
    let (own, fourth) = (third.prepare("4").await, table.job(4, &input).await);
    for (job, cut) in [(&third, &own), (&fourth, &own), (&fourth, &quiet)] {
        assert_fails(job.publish(cut).await, "sink-marker-lost", "was rolled back");
    }
    table.roll_back(then).await;
    third.publish(&own).await.expect("the rows are back");
    assert_eq!(table.rows(N).await, ["1", "2", "4"]);
    for (incarnation, cut) in [(8, &quiet), (2, &quiet), (3, &own)] {
        assert_eq!(warning(table, incarnation, &cut.0).await, "");
        assert!(warning(other, incarnation, &cut.0).await.contains("has no record"));
    }
}

async fn marker_of_the_earlier_release_is_read(table: &TestTable) {
    let mut old = table.job(1, &schema(N)).await;
    old.commit("0").await;
    let (then, savepoint) = (current(table).await, old.prepare("1").await);
    old.publish(&savepoint).await.expect("publishes");
    let loaded = table.load().await.metadata;
    let last = loaded.current_snapshot().expect("has one");
    let without_note = json!({
        "snapshot-id": last.snapshot_id(), "parent-snapshot-id": then, "sequence-number": 3,
        "timestamp-ms": loaded.last_updated_ms(), "manifest-list": last.manifest_list(),
        "summary": { "operation": "append", "engine-name": "weir" },
    });
    table.roll_back(then).await;
    table.expire().await;
    table.update(json!({ "action": "add-snapshot", "snapshot": without_note })).await;
    let key = marker::key(&old.context(), &savepoint.0);
    table.set_properties(json!({ key: r#"{"format":1,"last":[[1,1],2],"reached":{"1.1":[2,0]}}"# })).await;
    let new = table.job(2, &schema(N)).await;
    assert_fails(new.publish(&savepoint).await, "sink-marker-lost", "was rolled back");
    assert!(warning(table, 8, &savepoint.0).await.contains("a rollback has removed"));
    table.roll_back(Some(last.snapshot_id())).await;
    assert_eq!(warning(table, 8, &savepoint.0).await, "");
    new.publish(&savepoint).await.expect("is published");
    old.commit("2").await;
    assert_eq!(table.rows(N).await, ["0", "1", "2"]);
}

async fn replaced_columns_keep_their_values(catalog: &IcebergCatalog, table: &TestTable) {
    let input = schema("n BIGINT, note STRING, r ROW<a INT, b INT>");
    let mut job = table.with("partition_by", list("n")).job(1, &input).await;
    job.commit(r#"1 a {"a":1,"b":1}"#).await;
    let replace = |columns: &mut Json| {
        columns[1]["id"] = json!(20);
        columns[2]["type"]["fields"][0]["name"] = json!("renamed");
        columns[2]["type"]["fields"][1]["id"] = json!(21);
    };
    table.alter(replace).await;
    job.commit(r#"2 b {"a":2,"b":3}"#).await;
    let read =
        "print(catalog.load_table('db.replaced').scan(\"n = 2 and note = 'b'\").to_arrow().to_pylist())";
    assert_eq!(pyiceberg(catalog, &json!({}), read), "[{'n': 2, 'note': 'b', 'r': {'renamed': 2, 'b': 3}}]");
    table.alter(|of| of[1] = json!({ "id": 22, "name": "note", "type": "int", "required": false })).await;
    let cut = job.prepare("3 c -").await;
    assert_fails(job.publish(&cut).await, "iceberg-table", "'note' cannot hold");
}

async fn table_that_asks_for_upserts_is_refused(table: &TestTable) {
    let mut job = table.job(1, &schema(N)).await;
    table.set_properties(json!({ "write.upsert.enabled": "true" })).await;
    let cut = job.prepare("1").await;
    assert_fails(job.publish(&cut).await, "iceberg-table", "asks for upserts");
    assert_fails(table.writer(&schema(N), 2).await, "iceberg-table", "asks for upserts");
    table.with("upsert_enabled", false).job(2, &schema(N)).await.publish(&cut).await.expect("appends");
}

async fn new_tag_keeps_its_snapshot(table: &TestTable) {
    let mut job = table.job(1, &schema(N)).await;
    job.commit("1").await;
    let id = current(table).await;
    job.commit("2").await;
    let (loaded, catalog) = (table.load().await, table.catalog().await);
    let count = async || maintenance::expiry(&catalog, &loaded, i64::MAX).await.expect("loads").len();
    assert_eq!(count().await, 1);
    table
        .update(json!({ "action": "set-snapshot-ref", "ref-name": "t", "type": "tag", "snapshot-id": id }))
        .await;
    assert_eq!(count().await, 0);
}

async fn newest_manifest(table: &TestTable) -> (Store, ManifestFile) {
    let loaded = table.load().await;
    let store = Store::open(&loaded, &Default::default(), Some(&table.environment)).await.expect("opens");
    let listed = snapshot::manifests(&loaded, &store, loaded.metadata.current_snapshot().unwrap()).await;
    (store, listed.expect("reads").expect("is there").remove(0))
}

async fn bounds_have_the_zero_of_the_rows(table: &TestTable) {
    table.job(1, &schema("a DOUBLE, b FLOAT, c DOUBLE")).await.commit("0.0 -0.0 0.0 | 1 -1 -0.0").await;
    let (store, listed) = newest_manifest(table).await;
    let manifest = snapshot::manifest(&store, &listed).await.expect("reads").expect("is there");
    let file = manifest.entries()[0].data_file();
    let bounds = [1, 2, 3].map(|id| format!("{} {}", file.lower_bounds()[&id], file.upper_bounds()[&id]));
    assert_eq!(bounds, ["0 1", "-1 -0", "-0 0"]);
}

async fn manifest_may_name_a_decimal_type(table: &TestTable) {
    let input = schema("a DECIMAL(9,2), b DECIMAL(9,2)");
    table.with("partition_by", list("a; b")).job(1, &input).await.commit("1.5 2.5").await;
    let (_, listed) = newest_manifest(table).await;
    let path = listed.manifest_path.trim_start_matches("file://");
    let as_in_java = avro_header::with_schema(&std::fs::read(path).expect("reads"), |schema| {
        let second = schema.pointer_mut("/fields/4/type/fields/3/type/fields/1/type/1");
        *second.expect("is the type of b") = json!("decimal_9_2");
    });
    let as_in_java = as_in_java.expect("has a schema");
    assert!(Manifest::parse_avro(&as_in_java).is_err(), "the library needs no help any more");
    std::fs::write(path, as_in_java).expect("writes");
    assert_eq!(table.rows("a DECIMAL(9,2); b DECIMAL(9,2)").await, ["1.50,2.50"]);
}

fn answer(body: &Json) -> Fault {
    Fault::Replace { status: 200, body: body.to_string().into() }
}

async fn configuration_of_a_table_counts(catalog: &IcebergCatalog, table: &TestTable) {
    let proxy = FaultProxy::start(catalog.address()).await;
    let config = json!({ "scan-planning-mode": "server" });
    let loaded = json!({ "metadata": table.load().await.metadata, "config": config });
    proxy.next("GET", [Fault::None, answer(&loaded)]);
    let source = table.with("uri", format!("http://{}", proxy.address()).as_str()).with("schema", list(N));
    assert_fails(source.splits(1).await, "iceberg-table", "scan-planning-mode");
}
