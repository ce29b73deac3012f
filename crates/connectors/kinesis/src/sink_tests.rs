//! The sink against the model of a stream.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use weir_connector_api::{BadRecord, Result, SinkContext, SinkCut};
use weir_core::Batch;
use weir_testkit::sink_contract::{SinkHarness, batch, context, key_of, script};
use weir_testkit::source_contract::{SettingsMap, SleepClock};
use weir_testkit::{TestSink, read_rows, schema};

use crate::KinesisSink;
use crate::model::Model;

const KEYED: [(&str, &str); 2] = [("format", "csv"), ("key", "k")];

async fn write(settings: &SettingsMap, rows: Batch) -> Result<Vec<BadRecord>> {
    let (input, clock) = (rows.records.schema(), Arc::new(SleepClock::default()));
    let mut writer = KinesisSink.writer(SinkContext { input, clock, ..context(settings, 1) }).await?;
    let bad = writer.write(rows).await?;
    writer.prepare(SinkCut::Checkpoint(weir_core::CheckpointId(1))).await.map(|_| bad)
}

fn numbers(model: &Model) -> Vec<i64> {
    model.values().iter().map(|value| value.split_once(',').unwrap().1.parse().unwrap()).collect()
}

#[tokio::test]
async fn keys_stay_in_order_when_requests_fail_in_part() {
    let ((model, mut settings), mut rows) = (Model::start(2, &KEYED).await, Vec::from_iter(0..200));
    model.lock().is_faulty = true;
    write(&settings, batch(&rows)).await.unwrap();
    let mut found = numbers(&model.lock());
    [&mut found, &mut rows].into_iter().for_each(|all| all.sort_by_key(|row| key_of(*row)));
    found.dedup();
    assert_eq!(found, rows);
    settings.insert("fail_on_error".into(), true.into());
    assert_eq!(write(&settings, batch(&rows)).await.unwrap_err().code, crate::stream::UNAVAILABLE);
}

#[tokio::test]
async fn requests_keep_the_limit_of_records_with_each_partitioner() {
    for (partitioner, key_count) in [("random", 1100), ("fixed", 1)] {
        let (model, settings) = Model::start(1, &[("partitioner", partitioner), ("ordered", "false")]).await;
        write(&settings, batch(&Vec::from_iter(0..1100))).await.unwrap();
        let records = &model.lock().records;
        assert_eq!(
            (records.len(), BTreeSet::from_iter(records.iter().map(|of| &of.key)).len()),
            (1100, key_count)
        );
    }
}

#[tokio::test]
async fn requests_keep_the_limits_of_size() {
    let (model, settings) = Model::start(1, &[("format", "raw"), ("key", "k")]).await;
    let rows = ["a", "b", "c", "d", "e", "f", "gg"].map(|key| format!("{key} {}", "x".repeat((1 << 20) - 1)));
    let bad = write(&settings, Batch::new(read_rows(&schema("k STRING, v STRING"), &rows.join("|")), 0))
        .await
        .unwrap();
    assert_eq!((model.lock().records.len(), bad.len()), (6, 1));
    assert!(bad[0].message.contains("1048577 bytes"));
}

#[tokio::test]
async fn every_value_gives_a_partition_key() {
    let long = "🚚".repeat(200);
    for (key, row, expected) in
        [("k; n", "a null", "a|null"), ("k", r#""" 1"#, " "), ("k", &format!("{long} 1"), &long[..512])]
    {
        let (model, settings) = Model::start(1, &[("key", key)]).await;
        write(&settings, Batch::new(read_rows(&schema("k STRING, n INT"), row), 0)).await.unwrap();
        assert_eq!(model.lock().records[0].key, expected);
        model.lock().denied = "PutRecords";
        assert!(
            KinesisSink
                .configured(&settings)
                .preflight(&arrow_schema::Schema::empty())
                .await
                .unwrap_err()
                .message
                .contains("kinesis:PutRecords")
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(weir_testkit::quick_or_long(4, 100)))]

    #[test]
    fn rows_of_a_completed_checkpoint_have_arrived(steps in script(20)) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (model, settings) = Model::start(2, &KEYED).await;
            let look = |sink: &SinkHarness<'_>| {
                let arrived = BTreeSet::from_iter(numbers(&model.lock()));
                assert!(sink.covered.iter().all(|row| arrived.contains(row)));
            };
            let mut sink = SinkHarness::open(&KinesisSink, settings, 2).await;
            sink.run(&steps, look).await;
            sink.end(false).await;
            look(&sink);
        });
    }
}

#[tokio::test]
async fn order_needs_a_stream_that_places_records_by_key() {
    for ordered in ["true", "false"] {
        let (model, settings) = Model::start(1, &[("key", "k"), ("ordered", ordered)]).await;
        model.lock().distribution = "AUTO";
        assert_eq!(
            KinesisSink.configured(&settings).preflight(&arrow_schema::Schema::empty()).await.is_err(),
            ordered == "true"
        );
    }
}

#[tokio::test]
async fn running_sink_stops_when_a_key_changes_its_shard_without_a_reshard() {
    let (model, settings) = Model::start(2, &KEYED).await;
    let mut writer = KinesisSink.writer(context(&settings, 1)).await.unwrap();
    let mut deliver = async || {
        writer.write(batch(&[1; 20])).await?;
        writer.prepare(SinkCut::Checkpoint(weir_core::CheckpointId(1))).await.map(drop)
    };
    deliver().await.unwrap();
    (0..2).for_each(|shard| model.lock().reshard(&[shard]));
    deliver().await.unwrap();
    model.lock().denied = "DescribeStreamSummary";
    deliver().await.expect("nothing is asked while keys stay");
    model.lock().denied = "";
    model.lock().distribution = "AUTO";
    assert!(deliver().await.unwrap_err().message.contains("USER_PARTITION_KEY"));
    let records = &model.lock().records;
    assert_eq!(records[20..].iter().filter(|of| of.shard != records[20].shard).count(), 1);
}
