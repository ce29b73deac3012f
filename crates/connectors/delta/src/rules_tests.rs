//! The rules of all connectors, for `delta_sink` and `delta_source`.

use serde_json::{Value as Json, json};
use weir_connector_api::promotion::{Effect, OnMirror};
use weir_core::ChangeKind;
use weir_testkit::rules::{
    EqualKeys, FaultySetup, History, Migration, Outcome, RefusedUpdate, SinkCheck, SourceCheck, Values,
    updating,
};
use weir_testkit::{TestSource, schema};

use crate::DeltaSource;
use crate::damage_tests::alter;
use crate::source_tests::{following, reading};
use crate::test_table::{Table, assert_fails, texts};
use crate::version::{self, commit_path};

weir_testkit::sink_rules!(delta_sink {
    values: repeated_key_of_a_map,
    migration: columns_take_more,
    refused_update: update_to_null,
    equal_keys: key_of_a_wider_type,
    faulty_setup: append_only,
    history: restored,
});

weir_testkit::source_rules!(delta_source {
    values: wider_declaration,
    migration: field_is_added,
    refused_update: "It gives no updates.",
    faulty_setup: no_table,
    history: log_is_set_back,
});

fn alter_columns(table: &Table, edit: impl FnOnce(&mut Json)) {
    alter(table, |metadata| {
        let mut schema: Json = serde_json::from_str(metadata["schemaString"].as_str().unwrap()).unwrap();
        edit(&mut schema["fields"]);
        metadata["schemaString"] = json!(schema.to_string());
    });
}

fn add_field(row: &mut Json) {
    let field = json!({ "name": "b", "type": "long", "nullable": true, "metadata": {} });
    row["type"]["fields"].as_array_mut().expect("is a row").insert(0, field);
}

fn keyed() -> Table {
    Table::new().with("upsert_key", texts(&["k"]))
}

async fn repeated_key_of_a_map() -> Values {
    let table = Table::new();
    let read = async || vec![table.python("print(*query('select m from t'))")];
    SinkCheck::new(&table.sink(), table.settings.clone(), schema("m MAP<STRING, INT>"), read)
        .values(r#"[{"key":"k","value":1},{"key":"k","value":2}]"#, &["[('k', 2)]"])
        .await
}

async fn columns_take_more() -> Migration {
    let (table, input) = (Table::new(), schema("n INT, r ROW<a INT>"));
    table.job(1, &input).await;
    alter_columns(&table, |columns| columns[0]["nullable"] = json!(false));
    let migrate = async || {
        let protocol = json!({ "protocol": { "minReaderVersion": 3, "minWriterVersion": 7,
            "readerFeatures": ["typeWidening"], "writerFeatures": ["typeWidening", "invariants"] } });
        assert!(version::commit(&table.store(), 3, ("ALTER", 0), &[protocol]).expect("commits"));
        alter_columns(&table, |columns| {
            let widened = json!({ "delta.typeChanges": [{ "fromType": "integer", "toType": "long" }] });
            columns[0] = json!({ "name": "n", "type": "long", "nullable": true, "metadata": widened });
            add_field(&mut columns[1]);
        });
    };
    SinkCheck::new(&table.sink(), table.settings.clone(), input, async || table.rows())
        .migration("1 -", migrate, r#"- {"a":2}"#, &["1,", ",{b: , a: 2}"])
        .await
}

async fn update_to_null() -> RefusedUpdate {
    let (table, input) = (keyed(), updating("k INT, n INT"));
    table.job(1, &input).await;
    alter_columns(&table, |columns| columns[1]["nullable"] = json!(false));
    SinkCheck::new(&table.sink(), table.settings.clone(), input, async || table.rows())
        .refused_update("+I 1 1 | +I 2 2", "-U 1 1 | -U 2 2 | +U 1 - | +U 2 - | -U 1 - | +U 1 -")
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn update_stays_whole_across_an_overtaking_barrier() {
    let table = keyed();
    let input = updating("k INT, n INT");
    table.job(1, &input).await;
    alter_columns(&table, |columns| columns[1]["nullable"] = json!(false));
    SinkCheck::new(&table.sink(), table.settings.clone(), input, async || table.rows())
        .parted_update("+I 1 1", "-U 1 1", "+U 1 -")
        .await
}

async fn key_of_a_wider_type() -> EqualKeys {
    let table = keyed();
    table.job(1, &schema("k DECIMAL(9,2), n INT")).await.commit("1.50 0 | 2.00 0").await;
    SinkCheck::new(&table.sink(), table.settings.clone(), updating("k DECIMAL(2,1), n INT"), async || {
        table.rows()
    })
    .equal_keys("+U 1.5 1", "-D 2.0 0", &["1.50,1"])
    .await
}

async fn append_only() -> FaultySetup {
    let table = keyed();
    let forbid = async || alter(&table, |of| of["configuration"]["delta.appendOnly"] = json!("true"));
    SinkCheck::new(&table.sink(), table.settings.clone(), schema("k INT, n INT"), async || table.rows())
        .faulty_setup("1 1", forbid, "1 2", "delta.appendOnly")
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn update_that_a_checkpoint_splits_stops_the_job_if_it_is_refused() {
    let (table, input) = (keyed(), updating("k INT, n INT"));
    table.job(1, &input).await;
    alter_columns(&table, |columns| columns[1]["nullable"] = json!(false));
    let mut job = table.job(2, &input).await;
    let (before, after) = (ChangeKind::UpdateBefore as i8, ChangeKind::UpdateAfter as i8);
    job.commit(&format!("1 1 {before} | 2 2 {before}")).await;
    let rows = weir_testkit::read_rows(&input, &format!("1 5 {after} | 1 5 {before} | 1 - {after}"));
    assert_eq!(job.write(rows).await.len(), 1);
    job.commit(&format!("3 3 {before}")).await;
    assert_eq!(table.rows(), ["1,5"]);
    job.restart().await;
    assert_fails(job.end(&format!("3 - {after}")).await, "update-refused", "NOT NULL");
}

async fn restored() -> History {
    for (ignores, outcome) in [(false, Outcome::Stops("or replaced")), (true, Outcome::GoesOn(&["2"]))] {
        let table = Table::new().with("ignore_rollbacks", ignores);
        let remove = async || std::fs::remove_dir_all(table.path()).expect("removes");
        SinkCheck::new(&table.sink(), table.settings.clone(), schema("n INT"), async || table.rows())
            .history("1", remove, "2", outcome)
            .await;
    }
    let table = Table::new();
    let restore = async || drop(table.python("DeltaTable(path).restore(0)"));
    SinkCheck::new(&table.sink(), table.settings.clone(), schema("n INT"), async || table.rows())
        .history("1", restore, "2", Outcome::Stops("was restored"))
        .await
}

async fn wider_declaration() -> Values {
    let table = Table::new();
    table.job(1, &schema("n INT, d DECIMAL(3,1)")).await.commit("-2147483648 99.9").await;
    let settings = reading(&table, &["n BIGINT", "d DECIMAL(9,2)"]).settings;
    SourceCheck::new(&DeltaSource::default(), settings).values(&["-2147483648,99.90"]).await
}

async fn field_is_added() -> Migration {
    let (table, columns) = (Table::new(), "r ROW<a INT>");
    table.job(1, &schema(columns)).await.commit(r#"{"a":1}"#).await;
    let migrate = async || {
        alter_columns(&table, |columns| add_field(&mut columns[0]));
        table.job(2, &schema(columns)).await.commit(r#"{"a":2}"#).await;
    };
    SourceCheck::new(&DeltaSource::default(), reading(&following(&table), &[columns]).settings)
        .migration(1, migrate, &["{a: 2}"])
        .await
}

async fn no_table() -> FaultySetup {
    let table = following(&Table::new());
    SourceCheck::new(&DeltaSource::default(), table.settings.clone()).faulty_setup("does not exist").await
}

async fn log_is_set_back() -> History {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    table.job(1, &input).await.commit("1").await;
    let set_back = async || {
        std::fs::remove_file(table.path().join(commit_path(1))).expect("removes");
        let mut job = table.job(2, &input).await;
        job.commit("2").await;
        job.commit("3").await;
    };
    SourceCheck::new(&DeltaSource::default(), following(&table).settings)
        .history(1, set_back, Outcome::Stops("was set back"))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_retires_the_primary() {
    let (table, replica) = (Table::new(), Table::new());
    let outlook =
        SinkCheck::new(&table.sink(), table.settings.clone(), schema("n INT"), async || table.rows())
            .promotion(["1", "2", "3", "4"], Effect::Exact, &["1", "2", "4"])
            .await;
    assert!(outlook.text.ends_with("already has the output of checkpoint 2"), "{outlook:?}");
    assert_eq!(table.python("print(*query('select sum(n) from t'))"), "7");
    let last = std::path::Path::new(&replica.path()).join(version::commit_path(1));
    SinkCheck::new(&replica.sink(), replica.settings.clone(), schema("n INT"), async || replica.rows())
        .promotion_on_replica("1", async || std::fs::remove_file(last).expect("removes"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_notices_a_replica_behind_an_idle_copy() {
    for (is_upgraded, lacks_version) in [(false, true), (true, true), (false, false)] {
        let table = Table::new();
        let set_back = async |()| {
            let commit = table.path().join(commit_path(2));
            let text = std::fs::read_to_string(&commit).expect("reads");
            let added = |line| {
                Some(table.path().join(serde_json::from_str::<Json>(line).ok()?["add"]["path"].as_str()?))
            };
            let file = text.lines().find_map(added).expect("it adds a file");
            std::fs::remove_file(if lacks_version { commit } else { file }).expect("removes");
        };
        SinkCheck::new(&table.sink(), table.settings.clone(), schema("n INT"), async || table.rows())
            .promotion_of_idle_copy((["1", "2"], is_upgraded), async || (), set_back)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_refuses_a_source_that_lags() {
    let (table, source) = (Table::new(), DeltaSource::default());
    table.job(1, &schema("n BIGINT")).await.commit("1").await;
    let settings = following(&table).settings;
    let mut splits = source.configured(&settings).enumerate(1).await.expect("lists");
    let mut ask =
        async || source.configured(&settings).resume_at_standby(&mut splits, OnMirror::Refuse).await;
    assert_eq!(ask().await.expect("it has the version").effect, Effect::Exact);
    std::fs::remove_file(table.path().join(commit_path(1))).expect("removes");
    assert_eq!(ask().await.expect_err("it lags").code, crate::error::VERSION_LOST);
}
