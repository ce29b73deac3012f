//! What else can make a sink lose or repeat records, one case after the other against a real broker.
//! `docs/internals/protocols/kafka-sink.md` lists all cases; `schedule_tests` has those of the network.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use weir_connector_api::{CommitContext, OperatorError, OutputPiece, Result, SinkCommitter, SystemClock};
use weir_core::{Clock, RetryHint, Value};
use weir_testkit::KafkaBroker;
use weir_testkit::sink_contract::{SinkHarness, SinkStep};

use super::KafkaSink;
use super::client::{REFUSED, TIMEOUT, TOPIC};
use super::proof::{Cut, PARTITIONS, Publishing};
use super::publish::PlainCommitter;
use super::records::partition_of;
use super::sink_settings::LostMarker;
use super::tests::{read_all, settings, tokio_run};

/// A key of the first partition.
const KEY: &str = "k2";
/// How often an order is given before it must have failed for good.
const ORDERS_MAX: usize = 5;
const POLL: Duration = Duration::from_millis(20);

/// A piece that is read in the middle of a transaction, after something has happened.
struct Late {
    piece: Arc<dyn OutputPiece>,
    /// Happens once.
    before: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl fmt::Debug for Late {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.piece.fmt(f)
    }
}

#[async_trait]
impl OutputPiece for Late {
    async fn read(&self) -> Result<Bytes> {
        if let Some(happens) = self.before.lock().await.take() {
            happens.await;
        }
        self.piece.read().await
    }
}

/// A piece whose store fails after the first read.
#[derive(Debug)]
struct ReadOnce {
    piece: Arc<dyn OutputPiece>,
    is_read: AtomicBool,
}

#[async_trait]
impl OutputPiece for ReadOnce {
    async fn read(&self) -> Result<Bytes> {
        if self.is_read.swap(true, Ordering::Relaxed) {
            return Err(OperatorError::external("sink-log", "the store is away"));
        }
        self.piece.read().await
    }
}

/// Lets something happen after the first record of a cut was sent, and before the second is.
fn meanwhile(cut: &mut Cut, happens: impl Future<Output = ()> + Send + 'static) {
    let pieces = &mut cut.1[0].pieces;
    let again = Arc::clone(&pieces[0]);
    pieces.push(Arc::new(Late { piece: again, before: Mutex::new(Some(Box::pin(happens))) }));
}

async fn job<'b>(broker: &'b KafkaBroker, topic: &str) -> Publishing<'b> {
    let job = Publishing::start(broker, topic, 1, TIMEOUT).await;
    job.publisher(None).await.expect("fences");
    job
}

async fn cut_of(job: &mut Publishing<'_>, value: &str) -> Cut {
    job.prepare_rows(&[(KEY, value)]).await;
    job.complete()
}

/// The values that a reader sees.
fn values(broker: &KafkaBroker, topic: &str) -> Vec<String> {
    broker.committed(topic, PARTITIONS).into_values().flatten().map(|(_, value)| value).collect()
}

fn code(published: Result<()>) -> (&'static str, RetryHint) {
    let error: OperatorError = published.expect_err("it is refused");
    (error.code, error.retry)
}

/// Each transaction sends one burst. The publisher dies in the second piece, and another goes on: of the same
/// job, or of two jobs in turn that start from its checkpoint.
#[test]
#[ignore = "make test-long"]
fn h18_output_that_outlasts_a_transaction_is_divided_and_sent_once() {
    let broker = KafkaBroker::start();
    let padded = Vec::from_iter((0..24).map(|number| format!("{number}{}", " ".repeat(100_000))));
    let rows = Vec::from_iter(padded.iter().map(|value| (KEY, value.as_str())));
    tokio_run(async {
        for (topic, successors) in [("divided", 0), ("resumed", 2)] {
            let seen = |least| {
                let records = broker.committed_at_least(least, topic, PARTITIONS).into_values().flatten();
                Vec::from_iter(records.map(|(_, value)| value.trim().to_owned()))
            };
            let mut job = job(&broker, topic).await;
            job.settings.sending_time_max = Duration::ZERO;
            job.prepare_pieces(&[&rows[..12], &rows[12..]]).await;
            let cut = job.complete();
            let mut dying = cut.clone();
            let piece = Arc::clone(&cut.1[0].pieces[1]);
            dying.1[0].pieces[1] = Arc::new(ReadOnce { piece, is_read: AtomicBool::new(false) });
            job.publisher(Some(dying)).await.expect_err("the store is away");
            let published = seen(13);
            assert!((13..24).contains(&published.len()), "{published:?}");
            for _ in 0..successors {
                job.next_job();
                job.publisher(None).await.expect("fences");
                job.publisher(Some(cut.clone())).await.expect("publishes");
            }
            job.publisher(Some(cut)).await.expect("publishes");
            assert_eq!(seen(24), Vec::from_iter((0..24).map(|number| number.to_string())));
        }
    });
}

#[test]
fn h2_two_jobs_from_one_savepoint_do_not_disturb_each_other() {
    let broker = KafkaBroker::start();
    tokio_run(async {
        broker.create_topic("forks", PARTITIONS).await;
        let map = settings(&broker, "forks", &[("key", "k".into()), ("slots", Value::Integer(1))]);
        let steps = [SinkStep::Write { subtask: 0, rows: 4 }, SinkStep::Checkpoint { completes: true }];
        let mut old = SinkHarness::open(&KafkaSink, map.clone(), 1).await;
        old.run(&steps, |_| {}).await;
        old.run(&steps[..1], |_| {}).await;
        let savepoint = old.savepoint().await;
        let mut left = SinkHarness::begin_with(&KafkaSink, map.clone(), (&savepoint, 0xdd)).await;
        let mut right = SinkHarness::begin_with(&KafkaSink, map, (&savepoint, 0xde)).await;
        let count =
            |least| broker.committed_at_least(least, "forks", PARTITIONS).into_values().flatten().count();
        assert_eq!(count(savepoint.rows.len()), savepoint.rows.len(), "its output is there once");
        for job in [&mut old, &mut left, &mut right] {
            job.run(&steps, |_| {}).await;
            job.end(false).await;
        }
        let all = savepoint.rows.len() + 3 * 4;
        assert_eq!(count(all), all, "and that of each job");
    });
}

#[test]
#[ignore = "make test-long"]
fn h6_h7_h9_h11_h12_h13_h15_h16_what_happens_around_a_transaction() {
    let broker = Arc::new(KafkaBroker::start());
    tokio_run(async {
        marker_is_deleted(&broker).await;
        marker_of_a_savepoint_has_expired(&broker).await;
        next_job_sends_at_once(&broker).await;
        marker_comes_from_other_brokers(&broker).await;
        partitions_are_added(&broker).await;
        checkpoint_store_is_away(&broker).await;
        publisher_dies(&broker).await;
        readers_of_uncommitted_records_see_the_aborted_one_too(&broker).await;
        record_is_refused(&broker).await;
        topic_is_deleted(&broker).await;
    });
}

async fn delete_marker(broker: &KafkaBroker, job: &Publishing<'_>, topic: &str) {
    // The answer comes when the transaction that wrote it has ended.
    broker.group_offset(&job.group(), topic);
    broker.delete_group(&job.group()).await;
}

/// h6: somebody tidies up groups without members, or a job without output rested for a week.
async fn marker_is_deleted(broker: &KafkaBroker) {
    for is_confirmed in [true, false] {
        let topic = format!("h6-{is_confirmed}");
        let mut job = job(broker, &topic).await;
        let cut = cut_of(&mut job, "0").await;
        job.publisher(Some(cut.clone())).await.expect("publishes");
        if is_confirmed {
            job.published = cut.0.checkpoint;
        }
        delete_marker(broker, &job, &topic).await;
        let again = job.publisher(Some(cut)).await;
        assert_eq!(code(again), ("sink-marker-lost", RetryHint::GiveUp), "confirmed: {is_confirmed}");
        assert_eq!(values(broker, &topic), ["0"]);
    }
}

/// h6: nobody can say whether the output of a savepoint was published. The user does.
async fn marker_of_a_savepoint_has_expired(broker: &KafkaBroker) {
    for lost_marker in [LostMarker::Fail, LostMarker::Publish, LostMarker::Skip] {
        let topic = format!("h6-{lost_marker:?}");
        let mut job = job(broker, &topic).await;
        job.settings.lost_marker = lost_marker;
        job.prepare_rows(&[(KEY, "0")]).await;
        let savepoint = cut_of(&mut job, "1").await;
        delete_marker(broker, &job, &topic).await;
        job.next_job();
        job.publisher(None).await.expect("fences");
        let seen: &[&str] = match lost_marker {
            LostMarker::Fail => {
                let refused = job.publisher(Some(savepoint)).await;
                assert_eq!(code(refused), ("sink-marker-lost", RetryHint::GiveUp));
                &[]
            }
            _ => {
                for _ in 0..2 {
                    job.publisher(Some(savepoint.clone())).await.expect("publishes, and again");
                }
                if lost_marker == LostMarker::Publish { &["0", "1"] } else { &[] }
            }
        };
        assert_eq!(values(broker, &topic), seen, "{lost_marker:?}");
    }
}

/// h2: the next job takes no checkpoints, and once sent again what the savepoint's job had published.
async fn next_job_sends_at_once(broker: &KafkaBroker) {
    for is_published in [true, false] {
        let topic = format!("h2-{is_published}");
        let mut job = job(broker, &topic).await;
        let savepoint = cut_of(&mut job, "0").await;
        if is_published {
            job.publisher(Some(savepoint.clone())).await.expect("publishes");
        }
        job.next_job();
        for _ in 0..2 {
            let context = CommitContext { slot: None, ..job.context() };
            let mut committer = PlainCommitter { context, settings: job.settings.clone() };
            committer.publish(&savepoint.0, savepoint.1.clone()).await.expect("publishes, and again");
        }
        assert_eq!(values(broker, &topic), ["0"], "published before: {is_published}");
    }
}

/// h7: MirrorMaker copies the text of an offset, and puts another number beside it.
async fn marker_comes_from_other_brokers(broker: &KafkaBroker) {
    let mut job = job(broker, "h7").await;
    let cut = cut_of(&mut job, "0").await;
    job.publisher(Some(cut)).await.expect("publishes");
    let (offset, text) = broker.group_offset(&job.group(), "h7");
    let mut words: Vec<&str> = text.split(' ').collect();
    words[4] = "0123456789abcdef0123456789abcdef";
    broker.set_group_offset(&job.group(), "h7", (offset + 1000, &words.join(" ")));
    let cut = cut_of(&mut job, "1").await;
    assert_eq!(code(job.publisher(Some(cut)).await), (TOPIC, RetryHint::GiveUp));
    broker.set_group_offset(&job.group(), "h7", (offset + 1000, "something else"));
    let cut = cut_of(&mut job, "1").await;
    assert_eq!(code(job.publisher(Some(cut)).await), ("sink-marker-lost", RetryHint::GiveUp));
}

/// h9: the records of a key stay where they were, so that they stay in order.
async fn partitions_are_added(broker: &KafkaBroker) {
    let mut job = job(broker, "h9").await;
    let keys: Vec<String> = (0..20).map(|key| format!("k{key}")).collect();
    let rows: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "0")).collect();
    job.prepare_rows(&rows).await;
    let cut = job.complete();
    broker.add_partitions("h9", 7).await;
    job.publisher(Some(cut)).await.expect("publishes");
    for (partition, records) in broker.committed("h9", 7) {
        let moved = records.iter().find(|(key, _)| partition_of(key.as_bytes(), PARTITIONS) != partition);
        assert_eq!(moved, None);
    }
}

/// h11: the output cannot be read for longer than a transaction may last.
async fn checkpoint_store_is_away(broker: &Arc<KafkaBroker>) {
    let mut job = job(broker, "h11").await;
    job.settings.connection.properties.insert("transaction.timeout.ms".to_owned(), "1000".to_owned());
    job.settings.connection.properties.insert("socket.timeout.ms".to_owned(), "1000".to_owned());
    let mut cut = cut_of(&mut job, "0").await;
    let asked = Arc::clone(broker);
    meanwhile(&mut cut, async move {
        // The broker writes the end of the transaction into the partition.
        while asked.end_of("h11", 0) < 2 {
            SystemClock::default().sleep(POLL).await;
        }
    });
    assert_eq!(code(job.publisher(Some(cut.clone())).await).1, RetryHint::RestartFromCheckpoint);
    assert_eq!(values(broker, "h11"), [""; 0]);
    job.publisher(Some(cut)).await.expect("publishes");
    assert_eq!(values(broker, "h11"), ["0", "0"]);
}

/// h12: readers wait for a transaction whose publisher has died, until the next one begins.
async fn publisher_dies(broker: &Arc<KafkaBroker>) {
    let mut job = job(broker, "h12").await;
    // Longer than a reader of this test waits.
    job.settings.connection.properties.remove("transaction.timeout.ms");
    let mut cut = cut_of(&mut job, "0").await;
    let (sent, is_sent) = tokio::sync::oneshot::channel();
    let asked = Arc::clone(broker);
    meanwhile(&mut cut, async move {
        while asked.end_of("h12", 0) < 1 {
            SystemClock::default().sleep(POLL).await;
        }
        sent.send(()).expect("the test waits");
        std::future::pending().await
    });
    let publisher = tokio::spawn(job.publisher(Some(cut.clone())));
    is_sent.await.expect("the first record is there");
    publisher.abort();
    broker.produce("h12", &[(0, KEY, Some("of another program"))]);
    let reader = Arc::clone(broker);
    let reader = tokio::task::spawn_blocking(move || values(&reader, "h12"));
    job.publisher(None).await.expect("fences");
    assert_eq!(reader.await.expect("it reads on"), ["of another program"]);
    cut.1[0].pieces.truncate(1);
    job.publisher(Some(cut)).await.expect("publishes");
    assert_eq!(values(broker, "h12"), ["of another program", "0"]);
}

/// h15: no writer can close this one. The topic is that in which a publisher has died.
async fn readers_of_uncommitted_records_see_the_aborted_one_too(broker: &KafkaBroker) {
    let read = async |more: &[(&str, Value)]| {
        let schema = Value::List(vec!["value STRING".into()]);
        let all = [("format", "raw".into()), ("schema", schema), ("end", "latest".into())];
        let output = read_all(&settings(broker, "h12", &[&all, more].concat())).await;
        output.rows.into_values().flatten().collect::<Vec<_>>()
    };
    assert_eq!(read(&[("isolation", "read_uncommitted".into())]).await, ["0", "of another program", "0"]);
    assert_eq!(read(&[]).await, ["of another program", "0"], "Weir's own source does not, unless it is told");
}

/// h13: what a topic does not take fails the job at once, and is published when the topic takes it.
async fn record_is_refused(broker: &KafkaBroker) {
    let mut job = job(broker, "h13").await;
    broker.configure_topic("h13", "max.message.bytes", "1000").await;
    let long = "long ".repeat(1000);
    // Those that wait behind it are dropped, which once was taken for the reason.
    let rows = [vec![(KEY, long.as_str())], vec![(KEY, "short"); 5_000]].concat();
    job.settings.record_bytes_max = 10_000;
    job.prepare_rows(&rows).await;
    let cut = job.complete();
    assert_eq!(code(job.publisher(Some(cut.clone())).await), (REFUSED, RetryHint::GiveUp));
    // Enough for each record, and too little for the batches that the sink was set to make.
    broker.configure_topic("h13", "max.message.bytes", "7000").await;
    job.publisher(Some(cut)).await.expect("publishes");
    assert!(values(broker, "h13").iter().eq(rows.iter().map(|(_, value)| value)));
    // Only the batches are too long.
    job.settings.record_bytes_max = 1_000;
    job.settings.connection.properties.insert("batch.size".to_owned(), "500000".to_owned());
    job.prepare_rows(&rows[1..]).await;
    let cut = job.complete();
    job.publisher(Some(cut)).await.expect("publishes");
    assert_eq!(values(broker, "h13").len(), 2 * rows.len() - 1);
}

/// h16: the commit succeeds, and what it committed is gone.
async fn topic_is_deleted(broker: &Arc<KafkaBroker>) {
    for is_created_again in [true, false] {
        let topic = format!("h16-{is_created_again}");
        let mut job = job(broker, &topic).await;
        let mut cut = cut_of(&mut job, "0").await;
        let asked = Arc::clone(broker);
        meanwhile(&mut cut, async move {
            while asked.end_of(&topic, 0) < 1 {
                SystemClock::default().sleep(POLL).await;
            }
            asked.delete_topic(&topic).await;
            if is_created_again {
                asked.create_topic(&topic, PARTITIONS).await;
            }
        });
        // The first order can also fail in the middle. Then the next one finds that the marker went with the
        // topic.
        let mut found = ("", RetryHint::RestartFromCheckpoint);
        for _ in 0..ORDERS_MAX {
            if found.1 == RetryHint::RestartFromCheckpoint {
                found = code(job.publisher(Some(cut.clone())).await);
            }
        }
        assert_eq!(found.1, RetryHint::GiveUp, "created again: {is_created_again}");
        assert!([TOPIC, "sink-marker-lost"].contains(&found.0), "{found:?}");
    }
}
