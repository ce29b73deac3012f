//! The rules of all connectors, for `iceberg_sink` and `iceberg_source`.

use serde_json::json;
use weir_connector_api::promotion::Effect;
use weir_testkit::rules::{
    EqualKeys, FaultySetup, History, Migration, Outcome, RefusedUpdate, SinkCheck, SourceCheck, Values,
    updating,
};
use weir_testkit::{Fault, FaultProxy, IcebergCatalog, schema};

use crate::IcebergSink;
use crate::follow_tests::column_is_dropped_and_added_again;
use crate::test_table::{TestTable, list};

weir_testkit::sink_rules!(iceberg_sink {
    values: repeated_key_of_a_map,
    migration: column_becomes_optional_and_wider,
    refused_update: update_to_null,
    equal_keys: key_of_a_wider_type,
    faulty_setup: no_right_to_commit,
    history: rolled_back,
});

weir_testkit::source_rules!(iceberg_source {
    values: wider_declaration,
    migration: column_is_dropped_and_added_again,
    refused_update: "It gives no updates.",
    faulty_setup: no_right_to_load,
    history: expired,
});

const N: &str = "n BIGINT";
const FORBIDDEN: Fault = Fault::Status { code: 403, applied: false };

fn start() -> (IcebergCatalog, TestTable, IcebergSink) {
    let catalog = IcebergCatalog::start();
    let table = TestTable::new(&catalog, "t");
    let sink = table.sink();
    (catalog, table, sink)
}

async fn repeated_key_of_a_map() -> Values {
    let ((_catalog, table, sink), columns) = (start(), "m MAP<STRING, INT>");
    SinkCheck::new(&sink, table.settings.clone(), schema(columns), async || table.rows(columns).await)
        .values(r#"[{"key":"k","value":1},{"key":"k","value":2}]"#, &["[{key: k, value: 2}]"])
        .await
}

async fn column_becomes_optional_and_wider() -> Migration {
    let (_catalog, table, sink) = start();
    table.job(1, &schema("n INT")).await;
    table.alter(|columns| columns[0]["required"] = json!(true)).await;
    let relaxed = json!({ "id": 1, "name": "n", "type": "long", "required": false });
    SinkCheck::new(&sink, table.settings.clone(), schema("n INT"), async || table.rows(N).await)
        .migration("1", async || table.alter(|columns| columns[0] = relaxed).await, "- | 2", &["", "1", "2"])
        .await
}

async fn update_to_null() -> RefusedUpdate {
    let ((_catalog, table, sink), input) = (start(), updating("k INT, n INT"));
    let table = table.with("primary_key", list("k"));
    table.job(1, &input).await;
    table.alter(|columns| columns[1]["required"] = json!(true)).await;
    SinkCheck::new(&sink, table.settings.clone(), input, async || table.rows("k INT; n INT").await)
        .refused_update("+I 1 1 | +I 2 2", "-U 1 1 | -U 2 2 | +U 1 - | +U 2 - | -U 1 - | +U 1 -")
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn refused_insert_undoes_no_deletion_and_a_restart_hides_no_split_update() {
    for case in ["whole", "split", "parted"] {
        let ((_catalog, table, sink), input) = (start(), updating("k INT, n INT"));
        let table = table.with("primary_key", list("k"));
        table.job(1, &input).await;
        table.alter(|columns| columns[1]["required"] = json!(true)).await;
        let check =
            SinkCheck::new(&sink, table.settings.clone(), input, async || table.rows("k INT; n INT").await);
        if case == "parted" {
            check.parted_update("+I 1 1", "-U 1 1", "+U 1 -").await;
        } else if case == "split" {
            check.history("+I 1 1 | -U 1 1", async || (), "+U 1 -", Outcome::Stops("its old row")).await;
        } else {
            check.refused_update("+I 1 1", "+I 2 2 | -D 2 2 | +I 2 - | +I 3 3 | -U 3 3 | +I 3 -").await;
        }
    }
}

async fn key_of_a_wider_type() -> EqualKeys {
    let (_catalog, table, sink) = start();
    table.job(1, &schema("k DECIMAL(9,2), n INT")).await.commit("1.50 0 | 2.00 0 | - 0").await;
    let settings = table.with("primary_key", list("k")).settings;
    let read = async || table.rows("k DECIMAL(9,2); n INT").await;
    SinkCheck::new(&sink, settings, updating("k DECIMAL(2,1), n INT"), read)
        .equal_keys("+U 1.5 1 | -D 2.0 0", "-D - 0 | -D 9.0 0", &["1.50,1"])
        .await
}

async fn no_right_to_commit() -> FaultySetup {
    let (catalog, table, sink) = start();
    let proxy = FaultProxy::start(catalog.address()).await;
    let settings = table.with("uri", format!("http://{}", proxy.address()).as_str()).settings;
    SinkCheck::new(&sink, settings, schema(N), async || table.rows(N).await)
        .faulty_setup("1", async || proxy.always("POST", FORBIDDEN), "2", "403")
        .await
}

async fn rolled_back() -> History {
    let (_catalog, table, sink) = start();
    table.job(1, &schema(N)).await.commit("0").await;
    let first = table.load().await.metadata.current_snapshot_id();
    SinkCheck::new(&sink, table.settings.clone(), schema(N), async || table.rows(N).await)
        .history("1", async || table.roll_back(first).await, "2", Outcome::Stops("was rolled back"))
        .await
}

async fn wider_declaration() -> Values {
    let (_catalog, table, _) = start();
    table.job(1, &schema("n INT, d DECIMAL(3,1)")).await.commit("-2147483648 99.9").await;
    let settings = table.with("schema", list("n BIGINT; d DECIMAL(9,2)")).settings;
    SourceCheck::new(&table.source(), settings).values(&["-2147483648,99.90"]).await
}

async fn no_right_to_load() -> FaultySetup {
    let (catalog, table, _) = start();
    let proxy = FaultProxy::start(catalog.address()).await;
    proxy.next("GET", [Fault::None, FORBIDDEN]);
    let table = table.with("uri", format!("http://{}", proxy.address()).as_str());
    SourceCheck::new(&table.source(), table.with("schema", list(N)).settings).faulty_setup("403").await
}

async fn expired() -> History {
    let (_catalog, table, _) = start();
    let mut job = table.job(1, &schema(N)).await;
    job.commit("1 | 2").await;
    let expire = async || {
        job.commit("3").await;
        table.expire().await;
    };
    SourceCheck::new(&table.source(), table.with("schema", list(N)).settings)
        .history(1, expire, Outcome::Stops("no longer has the snapshot"))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_retires_the_primary() {
    let (catalog, table, sink) = start();
    SinkCheck::new(&sink, table.settings.clone(), schema(N), async || table.rows(N).await)
        .promotion(["1", "2", "3", "4"], Effect::Exact, &["1", "2", "4"])
        .await;
    // Each fence moves `main`, which refuses a commit that is under way.
    let program = "t = catalog.load_table('db.t')
print(sorted(t.scan().to_arrow()['n'].to_pylist()), len(t.history()))";
    assert_eq!(crate::test_table::pyiceberg(&catalog, &json!({}), program), "[1, 2, 4] 5");
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_notices_a_replica_behind_an_idle_copy() {
    for is_upgraded in [false, true] {
        let (_catalog, table, sink) = start();
        let remember = async || json!(table.load().await.metadata.properties());
        SinkCheck::new(&sink, table.settings.clone(), schema(N), async || table.rows(N).await)
            .promotion_of_idle_copy((["1", "2"], is_upgraded), remember, async |seen| {
                table.set_properties(seen).await
            })
            .await;
    }
}
