//! Where a source goes on at a standby site, on the same brokers and in a mirror.

use rdkafka::producer::{BaseRecord, Producer};
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::{Result, Split};
use weir_core::Value;
use weir_testkit::kafka_broker::WAIT;
use weir_testkit::source_contract::{SettingsMap, SourceOutput, context, read, resume};
use weir_testkit::{KafkaBroker, TestSource};

use crate::KafkaSource;
use crate::tests::{source, splits};

/// The timestamp of each id. The copy has read up to 5; 6 and 7 are older than that.
const TIMES: [i64; 10] = [10, 30, 20, 60, 40, 50, 5, 45, 70, 15];

fn produce(broker: &KafkaBroker, topic: &str, ids: impl IntoIterator<Item = usize>) {
    let producer = broker.producer(&[("enable.idempotence", "true")]);
    for id in ids {
        let value = format!("{{\"id\":\n{id}}}");
        let record = BaseRecord::<str, _>::to(topic).partition(0).payload(&value).timestamp(TIMES[id]);
        producer.send(record).expect("there is room");
    }
    producer.flush(WAIT).expect("the broker is there");
}

async fn create(broker: &KafkaBroker, topic: &str, ids: impl IntoIterator<Item = usize>) -> SettingsMap {
    broker.create_topic_with(topic, 2, &[("retention.ms", "-1")]).await;
    produce(broker, topic, ids);
    source(broker, topic, &[])
}

/// The ids up to `last`, and the splits after them.
async fn read_to(map: &SettingsMap, splits: Vec<Split>, last: usize) -> (Vec<usize>, Vec<Split>) {
    let mut reader = KafkaSource.reader(context(map, splits.clone(), 2, 100)).await.expect("opens");
    let mut ids = Vec::new();
    while ids.last() != Some(&last) {
        let mut output = SourceOutput::default();
        tokio::time::timeout(WAIT, read(reader.as_mut(), 1, &mut output)).await.expect("in time").unwrap();
        ids.extend(output.rows.values().flatten().map(|row| row[..1].parse::<usize>().unwrap()));
    }
    (ids, resume(&splits, reader.positions().unwrap()))
}

/// A copy with landmarks at the ids 0 and 5, and a second partition without records.
async fn copy(broker: &KafkaBroker) -> Vec<Split> {
    let map = create(broker, "in", [0]).await;
    let (_, splits) = read_to(&map, splits(&map).await, 0).await;
    produce(broker, "in", 1..6);
    let (_, splits) = read_to(&map, splits, 5).await;
    produce(broker, "in", 6..10);
    splits
}

async fn promote(map: &SettingsMap, copy: &[Split], on_mirror: OnMirror) -> Result<(Outlook, Vec<Split>)> {
    let mut splits = copy.to_vec();
    Ok((KafkaSource.configured(map).resume_at_standby(&mut splits, on_mirror).await?, splits))
}

fn without(field: &str, value: &Value) -> Value {
    let mut fields = value.as_map().unwrap().clone();
    fields.remove(field).unwrap();
    Value::Map(fields)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn standby_loses_no_record() {
    let broker = KafkaBroker::start();
    let copy = copy(&broker).await;
    mirrors_lose_no_record(&broker, &copy).await;
    mirror_is_refused_unless_asked_for(&broker, &copy).await;
    shared_topic_is_exact_until_retention_passes(&broker, &copy).await;
}

async fn mirrors_lose_no_record(broker: &KafkaBroker, copy: &[Split]) {
    let mut released = copy.to_vec();
    released[0].position = released[0].position.as_ref().map(|position| without("landmarks", position));
    // What the mirror has at the promotion, how much of that is deleted, what comes later, what is read.
    let cases = [
        ("resent", copy, "0120123456789", 0, "", "6789", Effect::Repeats),
        ("lagging", copy, "0123", 0, "456789", "123456789", Effect::Repeats),
        ("late", copy, "89", 0, "", "89", Effect::MayLack),
        ("compacted", copy, "026789", 0, "", "26789", Effect::Repeats),
        ("expired", copy, "0123456789", 6, "", "6789", Effect::MayLack),
        ("twin", copy, "5859", 1, "", "859", Effect::Repeats),
        ("released", &released, "0123456789", 0, "", "0123456789", Effect::Repeats),
    ];
    let ids = |digits: &str| Vec::from_iter(digits.bytes().map(|digit| usize::from(digit - b'0')));
    for (alias, copy, held, deleted, later, expected, effect) in cases {
        let topic = format!("{alias}.in");
        let map = create(broker, &topic, ids(held)).await;
        broker.delete_records(&topic, 0, deleted).await;
        let (outlook, splits) = promote(&map, copy, OnMirror::ResumeByTimestamp).await.unwrap();
        assert_eq!(outlook.effect, effect, "{alias}: {outlook:?}");
        produce(broker, &topic, ids(later));
        let known = splits.iter().map(|split| split.description.clone()).collect();
        assert_eq!(KafkaSource.configured(&map).discover(known).await.unwrap(), [], "{alias}");
        assert_eq!(read_to(&map, splits, 9).await.0, ids(expected), "{alias}");
    }
}

async fn mirror_is_refused_unless_asked_for(broker: &KafkaBroker, copy: &[Split]) {
    let refusal = async |topic, copy: &[Split], on_mirror| {
        let error = promote(&source(broker, topic, &[]), copy, on_mirror).await.unwrap_err();
        assert_eq!(error.code, "kafka-mirror", "{error}");
        error.message
    };
    assert!(refusal("resent.in", copy, OnMirror::Refuse).await.contains("--resume-by-timestamp"));
    assert!(refusal("*.in", copy, OnMirror::ResumeByTimestamp).await.contains("one mirror"));
    // A mirror with the name of its original, on brokers with and without topic ids.
    let mut fields = copy[0].description.as_map().unwrap().clone();
    fields.insert("topic".to_owned(), "resent.in".into());
    let namesake = Value::Map(fields);
    for description in [without("topic_id", &namesake), namesake] {
        refusal("resent.in", &[Split { description, ..copy[0].clone() }], OnMirror::Refuse).await;
    }
}

async fn shared_topic_is_exact_until_retention_passes(broker: &KafkaBroker, copy: &[Split]) {
    let map = source(broker, "in", &[]);
    let nameless = [Split { description: without("topic_id", &copy[0].description), ..copy[0].clone() }];
    for copy in [copy, &nameless] {
        let exact = Outlook::new(Effect::Exact, "it replays up to 4 records");
        assert_eq!(promote(&map, copy, OnMirror::ResumeByTimestamp).await.unwrap(), (exact, copy.to_vec()));
    }
    // The same topic has another record where the copy has read its last.
    let regrown = source(broker, "resent.in", &[]);
    let truncated = [Split { position: copy[0].position.clone(), ..splits(&regrown).await.remove(0) }];
    assert!(promote(&regrown, &truncated, OnMirror::Refuse).await.unwrap_err().message.contains("truncated"));
    broker.delete_records("in", 0, 7).await;
    assert_eq!(promote(&map, copy, OnMirror::Refuse).await.unwrap_err().code, "kafka-offsets-lost");
    let skips = source(broker, "in", &[("lost_records", "skip".into())]);
    assert_eq!(promote(&skips, copy, OnMirror::Refuse).await.unwrap().0.effect, Effect::MayLack);
}

#[test]
fn each_topic_finds_its_mirror_by_name() {
    for (known, mirrors) in [
        (["orders", "eu.orders"], ["orders", "eu.orders"]),
        (["orders", "eu.orders"], ["east.orders", "east.eu.orders"]),
        (["orders", "west.orders"], ["east.orders", "orders"]),
    ] {
        let found =
            known.map(|topic| crate::mirror::likeliest(topic, &known.map(String::from).into(), &mirrors));
        assert_eq!(found, mirrors.map(|mirror| vec![mirror]));
    }
}
