//! The clients that sink slots keep between checkpoints, against a real broker: what they save, and that they
//! open no hole of `holes_tests`.

use weir_core::{RetryHint, Value};
use weir_testkit::sink_contract::{SinkHarness, SinkStep};
use weir_testkit::{KafkaBroker, KafkaProxy};

use crate::KafkaSink;
use crate::client::TIMEOUT;
use crate::proof::{Cut, PARTITIONS, Publishing};
use crate::tests::{settings, tokio_run};

#[test]
#[ignore = "make test-long"]
fn checkpoint_opens_connections_only_for_slots_with_output() {
    let proxy = KafkaProxy::start(1);
    let broker = KafkaBroker::start_behind(&proxy);
    tokio_run(async {
        // The first job also has the broker create its internal topics.
        let properties = Value::from([("socket.keepalive.enable", "true".into())]);
        let library = count_connections(&broker, &proxy, "library", &[("properties", properties)]).await;
        // A producer connects to the address that it is given, to the broker, and to its coordinator.
        assert!(library[3..6].iter().all(|count| (1..=3).contains(count)) && library[7] == 0, "{library:?}");
        // So does a reader, but the first checkpoint has those of the fence, in all eight slots.
        assert!((8..8 * 4).contains(&library[1]), "{library:?}");
        // Eight fences share two connections, and the questions of the writer share a client.
        let direct = count_connections(&broker, &proxy, "direct", &[]).await;
        assert!(direct[0] <= 4 && direct[1..5].iter().all(|count| (1..=3).contains(count)), "{direct:?}");
        assert_eq!(direct[6..], [0, 0], "{direct:?}");
        idle_marker_may_be_an_earlier_one(&broker).await;
        kept_producer_is_shut_out_like_any_other(&broker).await;
    });
}

/// The connections that a sink opens at its start, at four checkpoints with output, and at three without.
async fn count_connections(
    broker: &KafkaBroker,
    proxy: &KafkaProxy,
    topic: &str,
    more: &[(&str, Value)],
) -> Vec<usize> {
    broker.create_topic(topic, PARTITIONS).await;
    let mut map = settings(broker, topic, more);
    map.insert("brokers".to_owned(), Value::Text(proxy.addresses()[0].to_string()));
    let before = proxy.connection_count();
    let mut sink = SinkHarness::open(&KafkaSink, map, 1).await;
    let mut opened = vec![proxy.connection_count() - before];
    let steps = [
        SinkStep::Write { subtask: 0, rows: 2 },
        SinkStep::Checkpoint { completes: true },
        SinkStep::Publish { twice: false },
    ];
    for steps in [&steps[..], &steps, &steps, &steps, &steps[1..], &steps[1..], &steps[1..]] {
        let before = proxy.connection_count();
        sink.run(steps, |_| {}).await;
        opened.push(proxy.connection_count() - before);
    }
    sink.end(false).await;
    assert_eq!(broker.committed_at_least(8, topic, PARTITIONS).into_values().flatten().count(), 8);
    opened
}

async fn publish(job: &mut Publishing<'_>, rows: &[(&str, &str)]) -> Cut {
    job.prepare_rows(rows).await;
    let cut = job.complete();
    job.publisher(Some(cut.clone())).await.expect("publishes");
    job.published = cut.0.checkpoint;
    cut
}

async fn job<'b>(broker: &'b KafkaBroker, topic: &str) -> Publishing<'b> {
    let mut job = Publishing::start(broker, topic, 1, TIMEOUT).await;
    // The proxy leaves clients without a name alone, so they need no short timeouts.
    for name in ["client.id", "socket.timeout.ms", "transaction.timeout.ms"] {
        job.settings.connection.properties.remove(name);
    }
    job.publisher(None).await.expect("fences");
    job
}

/// h4: a late request of a kept producer can bring back what it wrote before. h6: nothing else passes.
async fn idle_marker_may_be_an_earlier_one(broker: &KafkaBroker) {
    let mut job = job(broker, "late").await;
    let group = job.group();
    let set = |(offset, text): &(i64, String)| {
        // The answer comes when the last transaction has ended.
        broker.group_offset(&group, "late");
        broker.set_group_offset(&group, "late", (*offset, text));
    };
    publish(&mut job, &[("k", "0")]).await;
    let busy = broker.group_offset(&group, "late");
    publish(&mut job, &[]).await;
    let idle = broker.group_offset(&group, "late");
    publish(&mut job, &[]).await;
    assert_eq!(
        broker.group_offset(&group, "late"),
        (3, idle.1.clone()),
        "older releases demand the last one"
    );
    set(&idle);
    // Two transactions, with a marker between them that is not idle.
    job.prepare_rows(&[("k", "1")]).await;
    let confirmed = publish(&mut job, &[("k", "2")]).await.1;
    job.prepare_rows(&[("k", "3")]).await;
    let (cut, output) = job.complete();
    // The first publisher knows what it has written. The others see only what the cut repeats.
    let repeating = [confirmed, output.clone()].concat();
    for (marker, output) in [(idle.clone(), output.clone()), (idle, repeating), (busy, output)] {
        set(&marker);
        let error = job.publisher(Some((cut, output))).await.expect_err("the marker lacks output");
        assert_eq!((error.code, error.retry), ("sink-marker-lost", RetryHint::GiveUp));
    }
    let values =
        broker.committed_at_least(3, "late", PARTITIONS).into_values().flatten().map(|(_, value)| value);
    assert!(values.eq(["0", "1", "2"]));
}

/// h3: another worker has published since, and the kept producer must not put its own marker over that.
async fn kept_producer_is_shut_out_like_any_other(broker: &KafkaBroker) {
    let mut job = job(broker, "fenced").await;
    publish(&mut job, &[]).await;
    job.prepare_rows(&[]).await;
    let idle = job.complete();
    let frozen = job.publisher(Some(idle));
    // This fence neither takes nor keeps a client.
    job.publisher(None).await.expect("fences");
    let (group, newer) = (job.group(), broker.group_offset(&job.group(), "fenced").1);
    broker.set_group_offset(&group, "fenced", (9, &newer));
    frozen.await.expect("finds nothing to do");
    assert_eq!(broker.group_offset(&group, "fenced"), (9, newer));
}
