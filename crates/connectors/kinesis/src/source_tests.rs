//! The source against the model of a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use weir_connector_api::source::FIRST_LANE;
use weir_connector_api::{ReaderContext, Result, SourceEvent, SourceReader, Split, SplitEvent};
use weir_core::random::SplitMix64;
use weir_core::{Clock, Random, RetryHint, SplitIndex, Value, metric};
use weir_testkit::source_contract::{ReadAttempt, SettingsMap, SleepClock, check, context, lines, resume};
use weir_testkit::{TestSource, quick_or_long};

use crate::KinesisSource;
use crate::aggregate::pack;
use crate::model::{Model, now_ms};
use crate::stream::{HOUR_MS, LOST, SETUP, time_text};

const CSV: [(&str, &str); 4] =
    [("format", "csv"), ("schema", "k STRING; n INT"), ("max_records", "7"), ("poll_interval", "0 ms")];

async fn enumerate(settings: &SettingsMap) -> Vec<Split> {
    KinesisSource.configured(settings).enumerate(1).await.unwrap()
}

/// A context whose clock is so many hours ahead, and does not wait.
async fn later(settings: &SettingsMap, splits: &[Split], hours: i64) -> ReaderContext {
    let clock = SleepClock::default();
    clock.sleep(Duration::from_millis((now_ms() + hours * HOUR_MS) as u64)).await;
    ReaderContext { clock: Arc::new(clock), ..context(settings, splits.to_vec(), splits.len(), 1) }
}

async fn open(settings: &SettingsMap, splits: &[Split], hours: i64) -> Box<dyn SourceReader> {
    KinesisSource.reader(later(settings, splits, hours).await).await.unwrap()
}

fn shown(event: SourceEvent) -> Vec<String> {
    match event {
        SourceEvent::Batch(batch) => lines(&batch.records),
        SourceEvent::Bad(bad) => bad.into_iter().filter_map(|bad| bad.original).collect(),
        other => panic!("{other:?}"),
    }
}

async fn row(reader: &mut Box<dyn SourceReader>) -> Result<String> {
    let event = tokio::time::timeout(Duration::from_secs(60), reader.next()).await.expect("a row comes");
    Ok(shown(event?).concat())
}

/// Puts plain and aggregated messages, some of them bad, and returns them in order.
fn produce(model: &mut Model, first: usize) -> Vec<String> {
    let mut all = Vec::new();
    for _ in 0..20 {
        let key = format!("k{}", model.random.below(8));
        let message = |n| (key.clone(), format!("{key},{n}{}", if n % 11 < 2 { "x" } else { "" }));
        let messages =
            Vec::from_iter((first + all.len()..).take(1 + model.random.below(3) as usize).map(message));
        model.put(&key, if messages.len() == 1 { messages[0].1.clone().into() } else { pack(&messages) });
        all.extend(messages.into_iter().map(|(_, value)| value));
    }
    all
}

#[tokio::test]
async fn keys_come_once_and_in_order_through_reshards_faults_and_rescales() {
    for seed in quick_or_long(0..3, 0..30) {
        let ((model, mut settings), mut random) = (Model::start(4, &CSV).await, SplitMix64::new(seed));
        settings.insert("max_records".into(), Value::Integer(if seed % 3 == 2 { 1 } else { 7 }));
        let (mut splits, mut written, mut read) = (enumerate(&settings).await, Vec::new(), Vec::new());
        model.lock().is_faulty = true;
        model.lock().random = SplitMix64::new(seed);
        for round in (0..6).rev() {
            for _ in 0..2 {
                model.lock().reshard_somehow();
                written.extend(produce(&mut model.lock(), written.len()));
            }
            let (parallelism, mut readers) = (1 + random.below(4) as usize, Vec::new());
            if random.below(3) > 0 {
                let split =
                    |(index, description)| Split { index: SplitIndex(index), description, position: None };
                splits = (0..)
                    .zip(KinesisSource.configured(&settings).redivide(&splits, parallelism as u32).unwrap())
                    .map(split)
                    .collect();
            }
            for subtask in 0..parallelism {
                let own = splits.iter().skip(subtask).step_by(parallelism).cloned().collect();
                readers.push(KinesisSource.reader(context(&settings, own, splits.len(), 2)).await.unwrap());
            }
            let wanted = written.len() - if round == 0 { 0 } else { random.below(40) as usize };
            let mut misses = 0;
            while read.len() < wanted && misses < 30_000 {
                let reader = &mut readers[random.below(parallelism as u64) as usize];
                match tokio::time::timeout(Duration::from_millis(1), reader.next()).await {
                    Ok(event) => read.extend(shown(event.unwrap())),
                    Err(_) => misses += 1,
                }
            }
            splits = resume(&splits, readers.iter().flat_map(|reader| reader.positions().unwrap()).collect());
        }
        for lines in [&mut read, &mut written] {
            lines.sort_by_key(|line| line.split(',').next().map(str::to_owned));
        }
        assert!(
            read == written,
            "seed {seed}: {:?}",
            read.iter().zip(&written).find(|(one, two)| one != two)
        );
    }
}

#[tokio::test]
async fn source_keeps_the_contract() {
    let (model, settings) = Model::start(2, &[&CSV[..], &[("end", "latest")]].concat()).await;
    let mut count = 0;
    for shard in 0..3 {
        count += produce(&mut model.lock(), count).len();
        model.lock().reshard(&[shard]);
    }
    let splits = enumerate(&settings).await;
    model.lock().age_ms = -5;
    model.lock().put("a", "after the end,1");
    model.lock().is_faulty = true;
    let attempts =
        [2, 3, 1, 2].map(|parallelism| ReadAttempt { parallelism, batch_rows: parallelism, events: 5 });
    let output = check(&KinesisSource, &settings, splits, None, &attempts).await;
    assert_eq!(output.rows.values().flatten().count() + output.bad.len(), count);
}

#[tokio::test]
async fn items_of_arrays_come_once_wherever_a_job_is_restored() {
    let json =
        [("format", "json"), ("schema", "k STRING; n INT"), ("poll_interval", "0 ms"), ("end", "latest")];
    let (model, settings) = Model::start(1, &json).await;
    let mixed = r#"[{"n":"x"},{"n":3},{"n":4},7,{"n":5}]"#;
    for value in [r#"[{"n":1}, {"n":2}]"#, "[]", mixed, "[", r#"[{"n":6},{"n":"y"}]"#, r#"{"n":7}"#] {
        model.lock().put("a", value);
    }
    let splits = enumerate(&settings).await;
    let attempts =
        [3, 1, 2, 1, 1, 3, 1].map(|batch_rows| ReadAttempt { parallelism: 1, batch_rows, events: 1 });
    let output = check(&KinesisSource, &settings, splits, None, &attempts).await;
    assert_eq!(
        Vec::from_iter(output.rows.into_values().flatten()),
        [",1", ",2", ",3", ",4", ",5", ",6", ",7"]
    );
    let bad = BTreeSet::from_iter(output.bad.iter().filter_map(|bad| bad.original.as_deref()));
    assert_eq!(bad, BTreeSet::from([r#"{"n":"x"}"#, "7", "[", r#"{"n":"y"}"#]));
    let fourth = output.records.into_values().flatten().nth(3).flatten();
    assert_eq!(fourth, Some((0, Some(br#"{"n":4}"#.to_vec()))));
}

#[tokio::test]
async fn parents_hold_the_watermark_until_their_child_does() {
    let (model, settings) = Model::start(2, &CSV).await;
    (0..20).for_each(|n| model.lock().put("b", format!("b,{n}")));
    model.lock().reshard(&[0, 1]);
    model.lock().put("a", "a,20");
    let mut reader = open(&settings, &enumerate(&settings).await, 0).await;
    let (stall, [empty, busy, child]) =
        (reader.stall(), [0, 1, 2].map(|shard| SplitIndex(FIRST_LANE.0 + shard)));
    assert_eq!(stall.lane_events(), [empty, busy].map(SplitEvent::Added));
    // It is ahead of a shard that has ended, and waits for it.
    reader.hold_back(&BTreeSet::from([busy]));
    for n in 0..20 {
        assert_eq!((row(&mut reader).await.unwrap(), stall.lane_events()), (format!("b,{n}"), Vec::new()));
        assert!(stall.passed_over().contains(&empty));
    }
    assert_eq!(row(&mut reader).await.unwrap(), "a,20");
    assert_eq!(
        stall.lane_events(),
        [SplitEvent::Added(child), SplitEvent::Finished(empty), SplitEvent::Finished(busy)]
    );
}

#[tokio::test]
async fn start_is_fixed_at_submission() {
    for start in ["latest", &time_text(now_ms() - 1000)] {
        let (model, settings) = Model::start(1, &[&CSV[..], &[("start", start)]].concat()).await;
        model.lock().age_ms = HOUR_MS;
        model.lock().put("a", "old,1");
        let splits = enumerate(&settings).await;
        model.lock().age_ms = 0;
        model.lock().put("a", "new,2");
        assert_eq!(row(&mut open(&settings, &splits, 1).await).await.unwrap(), "new,2");
    }
}

#[tokio::test]
async fn expired_records_stop_the_job_unless_they_may_be_skipped() {
    for (is_split, retention_hours) in [(false, 24), (true, 24), (false, 168)] {
        let (model, mut settings) = Model::start(1, &CSV).await;
        ["a,1", "a,2"].into_iter().for_each(|value| model.lock().put("a", value));
        let splits = enumerate(&settings).await;
        let mut reader = open(&settings, &splits, 0).await;
        row(&mut reader).await.unwrap();
        let splits = resume(&splits, reader.positions().unwrap());
        if is_split {
            model.lock().reshard(&[0]);
        }
        model.lock().empty_pages = 3;
        assert_eq!(
            row(&mut open(&settings, &splits, 30).await).await.unwrap(),
            "a,2",
            "they are only overdue"
        );
        {
            let model = &mut *model.lock();
            (model.age_ms, model.expired_ms, model.retention_hours) =
                (-29 * HOUR_MS, now_ms() + 1, retention_hours);
            model.put("a", "a,3");
        }
        let error = row(&mut open(&settings, &splits, 30).await).await.unwrap_err();
        assert_eq!((error.code, error.retry), (LOST, RetryHint::GiveUp));
        assert!(error.message.contains("shardId-000000000000 in 's', after number 0 of"), "{error}");
        settings.insert("lost_records".to_owned(), "skip".into());
        assert_eq!(row(&mut open(&settings, &splits, 30).await).await.unwrap(), "a,3");
    }
}

#[tokio::test]
async fn quiet_shard_outlives_its_last_record_and_shows_its_lag() {
    let (model, settings) = Model::start(1, &CSV).await;
    model.lock().age_ms = 20 * HOUR_MS;
    (0..8).for_each(|n| model.lock().put("a", format!("a,{n}")));
    let splits = enumerate(&settings).await;
    let context = later(&settings, &splits, 0).await;
    let (gauges, mut reader) = (context.gauges.clone(), KinesisSource.reader(context).await.unwrap());
    row(&mut reader).await.unwrap();
    let lag = gauges.all().into_iter().find(|(name, _)| name.metric == metric::RECORDS_LAG_MS);
    assert_eq!(lag.unwrap().1 as i64 / HOUR_MS, 20);
    let splits = loop {
        _ = tokio::time::timeout(Duration::from_millis(5), reader.next()).await;
        let splits = resume(&splits, reader.positions().unwrap());
        if crate::frontier::join(&splits).unwrap().1.0[&0].least().caught_up_ms > 0 {
            break splits;
        }
    };
    model.lock().expired_ms = now_ms() - 14 * HOUR_MS;
    model.lock().age_ms = 0;
    model.lock().put("a", "a,8");
    assert_eq!(row(&mut open(&settings, &splits, 10).await).await.unwrap(), "a,8");
}

#[tokio::test]
async fn reader_is_caught_up_only_to_its_request_if_it_takes_the_answer_later() {
    let (model, settings) = Model::start(1, &CSV).await;
    model.lock().put("a", "a,1");
    let context = later(&settings, &enumerate(&settings).await, 0).await;
    let clock = Arc::clone(&context.clock);
    let mut reader = KinesisSource.reader(context).await.unwrap();
    row(&mut reader).await.unwrap();
    // The next request starts, and then the task waits an hour for its sink. No further request follows.
    tokio::task::yield_now().await;
    let blocked_at_us = clock.wall_unix_us();
    clock.sleep(Duration::from_secs(3600)).await;
    reader.hold_back(&BTreeSet::from([FIRST_LANE]));
    let caught_up_us = loop {
        _ = tokio::time::timeout(Duration::from_millis(5), reader.next()).await;
        if let Some(caught_up_us) = reader.stall().caught_up() {
            break caught_up_us;
        }
    };
    assert!((blocked_at_us - 60_000_000..=blocked_at_us).contains(&caught_up_us), "{caught_up_us}");
}

#[tokio::test]
async fn aggregate_of_amazons_library_gives_rows_with_metadata() {
    // By `aws-kinesis-agg`. Its second message has a hash key in the upper half.
    let record = "84mawgoBYQoBYhInMTcwMTQxMTgzNDYwNDY5MjMxNzMxNjg3MzAzNzE1ODg0MTA1NzMzGgcIABoDYSwxGgkIARAA\
                  GgNiLDIaBwgAGgNhLDOhi77ADZJ+AnLhGYTePJNN";
    let mut record = base64::prelude::BASE64_STANDARD.decode(record).unwrap();
    let (model, mut settings) = Model::start(2, &CSV).await;
    model.lock().put("a", record.clone());
    let names = ["partition-key", "sequence-number", "shard-id", "subsequence-number"];
    settings
        .insert("metadata".into(), Value::Map(BTreeMap::from(names.map(|name| (name.into(), name.into())))));
    for (misplaced, second) in
        [("read", "b,2,b,0,shardId-000000000000,1"), ("skip", "a,3,a,0,shardId-000000000000,2")]
    {
        settings.insert("misplaced_records".into(), misplaced.into());
        let mut reader = open(&settings, &enumerate(&settings).await, 0).await;
        row(&mut reader).await.unwrap();
        assert_eq!(row(&mut reader).await.unwrap(), second);
    }
    record[6] = b'c';
    assert!(crate::aggregate::unpack(&record.into()).is_none());
}

#[tokio::test]
async fn missing_right_or_stream_is_refused_at_submission() {
    let (model, mut settings) = Model::start(1, &CSV).await;
    let description = enumerate(&settings).await.remove(0).description;
    for cause in ["DescribeStreamSummary", "ListShards", "GetShardIterator", "GetRecords", "create it"] {
        model.lock().denied = cause;
        model.lock().created_s = i64::from(cause != "create it");
        let error = KinesisSource.configured(&settings).check_input().await.unwrap_err();
        assert!(error.code == SETUP && error.message.contains(cause), "{error}");
    }
    settings.insert("stream".into(), "other".into());
    assert!(KinesisSource.configured(&settings).check_restore(&[description]).is_err());
}

/// Records that expire in so many minutes, in the second of two shards.
async fn expiring_in(minutes: [i64; 4]) -> (Arc<parking_lot::Mutex<Model>>, SettingsMap) {
    let (model, settings) = Model::start(2, &CSV).await;
    for n in minutes {
        model.lock().age_ms = 24 * HOUR_MS - n * 60_000;
        model.lock().put("b", format!("b,{n}"));
    }
    (model, settings)
}

#[tokio::test]
async fn all_attempts_on_a_full_stream_begin_alike_and_say_where() {
    let (model, mut settings) = expiring_in([0, 3, 6, 600]).await;
    let splits = enumerate(&settings).await;
    for _ in 0..2 {
        let context = later(&settings, &splits, 0).await;
        let (gauges, mut reader) = (context.gauges.clone(), KinesisSource.reader(context).await.unwrap());
        assert!(format!("{gauges:?}").contains("leaves out any records of 's' before"));
        for wanted in ["b,6", "b,600"] {
            assert_eq!(row(&mut reader).await.unwrap(), wanted);
        }
        model.lock().expired_ms = now_ms() - 24 * HOUR_MS + 1;
    }
    settings.insert("lost_records".into(), "skip".into());
    assert_eq!(row(&mut open(&settings, &enumerate(&settings).await, 0).await).await.unwrap(), "b,3");
}

#[tokio::test]
async fn restart_without_a_checkpoint_stops_once_the_start_has_expired() {
    for (minutes, hours_left) in [([0, 90, 100, 600], 0), ([90, 95, 100, 600], 1)] {
        let (model, mut settings) = expiring_in(minutes).await;
        let splits = enumerate(&settings).await;
        assert_eq!(row(&mut open(&settings, &splits, hours_left).await).await.unwrap(), "b,90");
        model.lock().expired_ms = now_ms() - 22 * HOUR_MS;
        let error = row(&mut open(&settings, &splits, 2).await).await.unwrap_err();
        assert_eq!((error.code, error.retry), (LOST, RetryHint::GiveUp));
        assert!(error.message.contains("in 's', from 2"), "{error}");
        settings.insert("lost_records".into(), "skip".into());
        assert_eq!(row(&mut open(&settings, &splits, 2).await).await.unwrap(), "b,600");
    }
}

#[tokio::test]
async fn empty_pages_hide_no_old_record_at_submission() {
    let (model, settings) = expiring_in([90, 95, 100, 600]).await;
    model.lock().empty_pages = 12;
    let splits = enumerate(&settings).await;
    model.lock().expired_ms = now_ms() - 22 * HOUR_MS;
    assert_eq!(row(&mut open(&settings, &splits, 2).await).await.unwrap_err().code, LOST);
}

#[tokio::test]
async fn parent_that_ended_before_the_start_may_expire() {
    let (model, settings) = expiring_in([0; 4]).await;
    model.lock().reshard(&[0, 1]);
    model.lock().age_ms = 0;
    model.lock().put("b", "b,1");
    let splits = enumerate(&settings).await;
    model.lock().expired_ms = now_ms() - 24 * HOUR_MS + 1;
    assert_eq!(row(&mut open(&settings, &splits, 0).await).await.unwrap(), "b,1");
}

#[tokio::test]
async fn misplaced_messages_come_once_from_a_shard_with_two_readers() {
    let (model, settings) = Model::start(4, &[&CSV[..], &[("end", "latest")]].concat()).await;
    let messages = Vec::from_iter((10..50).map(|n| (n.to_string(), format!("a,{n}"))));
    model.lock().reshard(&[1, 2]);
    model.lock().put("b", pack(&messages));
    assert_eq!(model.lock().records[0].shard, 4);
    let mut read = Vec::new();
    for split in enumerate(&settings).await.chunks(1) {
        let mut reader = open(&settings, split, 0).await;
        while let SourceEvent::Batch(batch) = reader.next().await.unwrap() {
            read.extend(lines(&batch.records));
        }
    }
    read.sort();
    assert_eq!(read, Vec::from_iter(messages.into_iter().map(|(_, value)| value)));
}

#[tokio::test]
async fn stream_that_ignores_keys_is_refused_where_they_matter() {
    for more in [("misplaced_records", "skip"), ("format", "debezium-json")] {
        let (model, settings) = Model::start(1, &[&CSV[..], &[more]].concat()).await;
        let splits = enumerate(&settings).await;
        model.lock().distribution = "AUTO";
        let refused = KinesisSource.configured(&settings).check_input().await.unwrap_err();
        for error in [refused, row(&mut open(&settings, &splits, 0).await).await.unwrap_err()] {
            assert!(error.message.contains("USER_PARTITION_KEY"), "{error}");
        }
    }
}

#[tokio::test]
async fn records_without_keys_reach_both_readers_of_a_shard() {
    let (model, settings) = Model::start(2, &[&CSV[..], &[("end", "latest")]].concat()).await;
    model.lock().distribution = "AUTO";
    model.lock().reshard(&[0, 1]);
    (0..20).for_each(|n| model.lock().put("", format!("a,{n}")));
    let mut counts = [0; 2];
    for (split, count) in enumerate(&settings).await.chunks(1).zip(&mut counts) {
        let mut reader = open(&settings, split, 0).await;
        while let SourceEvent::Batch(batch) = reader.next().await.unwrap() {
            *count += batch.num_rows();
        }
    }
    assert!(!counts.contains(&0) && counts[0] + counts[1] == 20, "{counts:?}");
}

#[tokio::test]
async fn expired_start_is_refused_only_for_a_new_job_that_misses_records() {
    let (model, settings) = Model::start(1, &[&CSV[..], &[("start", "2020-03-01T06:00:00Z")]].concat()).await;
    assert_eq!(KinesisSource.configured(&settings).enumerate(1).await.unwrap_err().code, LOST);
    KinesisSource.configured(&settings).check_input().await.unwrap();
    model.lock().created_s = now_ms() / 1000;
    enumerate(&settings).await;
}

#[tokio::test]
async fn raised_retention_hides_no_gap_before_the_first_record() {
    for start in ["earliest", "latest"] {
        let (model, settings) = Model::start(2, &[&CSV[..], &[("start", start)]].concat()).await;
        model.lock().age_ms = HOUR_MS;
        model.lock().put("b", "b,0");
        let splits = &enumerate(&settings).await[..1];
        for hours in [1, 29] {
            model.lock().age_ms = -hours * HOUR_MS;
            model.lock().put("a", format!("a,{hours}"));
        }
        model.lock().retention_hours = 168;
        assert_eq!(row(&mut open(&settings, splits, 30).await).await.unwrap(), "a,1", "raised in time");
        model.lock().expired_ms = now_ms() + 6 * HOUR_MS;
        assert_eq!(row(&mut open(&settings, splits, 30).await).await.unwrap_err().code, LOST);
    }
}

#[tokio::test]
async fn quiet_shard_relies_on_the_retention_that_it_last_saw() {
    for (count, seen_hours) in [(0, 48), (1, 48), (1, 24), (0, 24)] {
        let (model, settings) = Model::start(1, &CSV).await;
        model.lock().age_ms = 20 * HOUR_MS;
        (0..count).for_each(|_| model.lock().put("a", "a,0"));
        let mut splits = enumerate(&settings).await;
        model.lock().retention_hours = seen_hours;
        let mut reader = open(&settings, &splits, 0).await;
        while crate::frontier::join(&splits).unwrap().1.0[&0].least().caught_up_ms == 0 {
            _ = tokio::time::timeout(Duration::from_millis(5), reader.next()).await;
            splits = resume(&splits, reader.positions().unwrap());
        }
        model.lock().expired_ms = now_ms() + (30 - seen_hours) * HOUR_MS;
        model.lock().retention_hours = 48;
        model.lock().age_ms = -29 * HOUR_MS;
        model.lock().put("a", "a,1");
        let next = row(&mut open(&settings, &splits, 30).await).await;
        assert_eq!(next.is_err_and(|error| error.code == LOST), seen_hours == 24, "after {count} records");
    }
}

#[tokio::test]
async fn stream_that_is_named_by_its_arn_lists_several_pages_of_shards() {
    let arn = [("stream", "arn:aws:kinesis:us-east-1:000000000000:stream/s")];
    let (_model, by_arn) = Model::start(20, &[&CSV[..], &arn].concat()).await;
    let (_model, by_name) = Model::start(20, &CSV).await;
    assert_eq!(enumerate(&by_arn).await.len(), enumerate(&by_name).await.len());
}
