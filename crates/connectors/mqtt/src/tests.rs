//! Readers against Mosquitto, with paho-mqtt as the publisher.

use std::ops::Range;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;
use weir_connector_api::{Gauges, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition};
use weir_core::{CheckpointId, Clock, RetryHint, Settings, Value};
use weir_testkit::python::output_of;
use weir_testkit::source_contract::{SettingsMap, context, lines, resume};
use weir_testkit::{MqttBroker, SystemClock, TestSource};

use crate::reader::SPLIT;
use crate::saved::{self, Origin};
use crate::settings::SourceSettings;
use crate::wire::MESSAGE_BYTES_MAX;
use crate::{LOST, MqttSource, TAKEN_OVER, WINDOW_FULL};

const QUIET: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(60);

fn settings_at(url: &str, more: &[(&str, &str)]) -> SettingsMap {
    let usual = [("url", url), ("topic", "trucks/+"), ("schema", "n INT")];
    let value = |name: &str, text: &str| match name {
        "schema" | "topic" => Value::List(text.split(';').map(Value::from).collect()),
        "metadata" => Value::from([(text, "topic".into())]),
        _ => text.into(),
    };
    usual.iter().chain(more).map(|(name, text)| ((*name).to_owned(), value(name, text))).collect()
}

pub fn settings(broker: &MqttBroker, more: &[(&str, &str)]) -> SettingsMap {
    settings_at(&broker.url(), more)
}

/// Makes the session that `client_id` names.
pub async fn make_session(settings: &SettingsMap) {
    let source = SourceSettings::read(&Settings::new("in", settings)).unwrap();
    source.subscriber(source.client_id.clone()).unwrap().subscribe().await.unwrap();
}

fn publish(broker: &MqttBroker, numbers: Range<u32>) {
    broker.publish(&Vec::from_iter(numbers.map(|number| ("trucks/1", format!("{{\"n\":{number}}}")))));
}

fn texts(numbers: Range<u32>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

/// Since the broker's last start. It needs `log_type all`.
fn acknowledgement_count(broker: &MqttBroker) -> usize {
    broker.log().matches("Received PUBACK").count()
}

/// One attempt of a job.
struct Attempt {
    splits: Vec<Split>,
    reader: Box<dyn SourceReader>,
    gauges: Gauges,
}

impl Attempt {
    async fn submit(settings: &SettingsMap) -> Attempt {
        Attempt::restore(settings, MqttSource.configured(settings).enumerate(1).await.unwrap()).await
    }

    async fn restore(settings: &SettingsMap, splits: Vec<Split>) -> Attempt {
        let clock = Arc::new(SystemClock::default());
        let context =
            ReaderContext { clock, notes_provenance: true, ..context(settings, splits.clone(), 1, 7) };
        Attempt { splits, gauges: context.gauges.clone(), reader: MqttSource.reader(context).await.unwrap() }
    }

    /// At least so many rows and reasons of dead letters, and all that follow closely.
    async fn try_read(&mut self, count: usize) -> Result<Vec<String>> {
        let mut found = Vec::new();
        while let Ok(event) =
            timeout(if found.len() < count { PATIENCE } else { QUIET }, self.reader.next()).await
        {
            match event? {
                SourceEvent::Batch(batch) => found.extend(lines(&batch.records)),
                SourceEvent::Bad(bad) => found.extend(bad.into_iter().map(|bad| bad.message)),
                event => panic!("{event:?}"),
            }
        }
        Ok(found)
    }

    async fn read(&mut self, count: usize) -> Vec<String> {
        self.try_read(count).await.unwrap()
    }

    /// All rows and reasons of dead letters that come until something is so.
    async fn read_until(&mut self, is_so: impl Fn() -> bool) -> Vec<String> {
        let reading = async {
            let mut found = self.read(0).await;
            while !is_so() {
                found.extend(self.read(0).await);
            }
            found
        };
        timeout(PATIENCE, reading).await.expect("it comes to that")
    }

    /// The split is backlogged until the session has connected, and that subscribes at once.
    async fn read_until_connected(&mut self) -> Vec<String> {
        let stall = self.reader.stall();
        self.read_until(|| stall.passed_over().is_empty()).await
    }

    fn barrier(&self) -> Vec<SplitPosition> {
        self.reader.positions().unwrap()
    }

    fn checkpoint(&mut self) -> Vec<Split> {
        let positions = self.barrier();
        self.reader.checkpoint_completed(CheckpointId(1), &positions);
        resume(&self.splits, positions)
    }

    /// Ends at a checkpoint, and waits until the broker has so many acknowledgements in all.
    async fn finish(self, broker: &MqttBroker, acknowledged_count: usize) -> Vec<Split> {
        let positions = self.barrier();
        let mut retired = self.reader.retire().expect("it is connected");
        retired.checkpoint_completed(&positions);
        let acknowledged = async {
            while acknowledgement_count(broker) < acknowledged_count {
                assert!(timeout(QUIET, retired.closed()).await.is_err());
            }
        };
        timeout(PATIENCE, acknowledged).await.unwrap();
        resume(&self.splits, positions)
    }

    /// Ends at a checkpoint, of whose completion the reader does not hear.
    fn stop(self) -> Vec<Split> {
        resume(&self.splits, self.barrier())
    }

    fn warnings(&self) -> Vec<&'static str> {
        self.gauges.warnings().into_iter().map(|(code, _)| code).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_loses_nothing_and_stop_repeats_nothing() {
    let mut broker = MqttBroker::start_with("log_type all");
    let settings = settings(&broker, &[]);
    let submitted = MqttSource.configured(&settings).enumerate(1).await.unwrap();
    publish(&broker, 0..100);
    let mut first = Attempt::restore(&settings, submitted).await;
    assert_eq!(first.read(100).await, texts(0..100));
    let barrier = first.barrier();
    // More than Mosquitto queues by default.
    publish(&broker, 100..3000);
    assert_eq!(first.read(2900).await, texts(100..3000));
    first.reader.checkpoint_completed(CheckpointId(1), &barrier);
    assert_eq!(first.read(0).await, texts(0..0));
    let checkpoint = resume(&first.splits, barrier);
    drop(first);

    let mut second = Attempt::restore(&settings, checkpoint).await;
    assert_eq!(second.read(2900).await, texts(100..3000));
    let savepoint = second.finish(&broker, 2999).await;
    // The client is surely absent then.
    broker.start_again();
    publish(&broker, 3000..3010);
    let mut third = Attempt::restore(&settings, savepoint).await;
    assert_eq!(third.read(10).await, texts(3000..3010));
    third.checkpoint();
    // The old anchor, and all new messages but the last.
    let further = third.read_until(|| acknowledgement_count(&broker) >= 10).await;
    assert_eq!((further, third.warnings()), (vec![], vec![]));
    let without_state = third.splits.iter().map(|split| Split { position: None, ..split.clone() }).collect();
    drop(third);
    assert_eq!(Attempt::restore(&settings, without_state).await.read(1).await, ["3009"], "only the anchor");
}

#[tokio::test(flavor = "multi_thread")]
async fn retired_reader_keeps_messages_beyond_the_queue_until_the_next_takes_over() {
    let broker = MqttBroker::start();
    let settings = settings(&broker, &[]);
    let mut first = Attempt::submit(&settings).await;
    let checkpoint = first.checkpoint();
    first.read(0).await;
    publish(&broker, 0..5);
    first.read(5).await;
    let mut retired = first.reader.retire().unwrap();
    publish(&broker, 5..1500);
    let mut second = Attempt::restore(&settings, checkpoint).await;
    assert_eq!(second.read(1500).await, texts(0..1500));
    timeout(PATIENCE, retired.closed()).await.unwrap();
    assert_eq!(broker.log().matches("already connected").count(), 1, "{}", broker.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_the_broker_drops_after_a_kill_get_a_warning() {
    let mut broker = MqttBroker::start_with("max_queued_messages 10");
    let settings = settings(&broker, &[]);
    let mut first = Attempt::submit(&settings).await;
    publish(&broker, 0..8);
    first.read(8).await;
    let checkpoint = first.stop();
    broker.start_again();
    publish(&broker, 8..25);
    let mut second = Attempt::restore(&settings, checkpoint).await;
    // Mosquitto 2.0.11 keeps two of them, and 2.0.20 ten.
    let kept = second.read(2).await;
    let first_dropped = 8 + kept.len() as u32;
    assert_eq!((kept, second.warnings()), (texts(8..first_dropped), vec![]));
    publish(&broker, 25..26);
    assert_eq!((second.read(1).await, second.warnings()), (texts(25..26), vec![LOST]));
    assert!(second.gauges.warnings()[0].1.contains(&format!("at least {} messages", 25 - first_dropped)));
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_a_small_window_gets_a_warning_and_its_retries_count_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mqtt://{}", listener.local_addr().unwrap());
    let settings = settings_at(&url, &[]);
    let origin = Origin {
        broker_hash: 0,
        client_id: Some("fleet".to_owned()),
        topics: Vec::new(),
        schema_versions: Default::default(),
    };
    let splits = vec![Split { index: SPLIT, description: saved::store(&origin), position: None }];
    let message = |flags: u8, id: u8| {
        let body = [b"\0\x08trucks/1\0", &[id, 0][..], format!("{{\"n\":{id}}}").as_bytes()].concat();
        [vec![0x32 | flags, body.len() as u8], body].concat()
    };
    // It has a window of 20, and sends each message twice.
    let broker = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut messages = (1..=200).map(|id| [message(0, id), message(0b1000, id)].concat());
        while let Ok(kind) = stream.read_u8().await {
            let mut body = vec![0; stream.read_u8().await.unwrap().into()];
            stream.read_exact(&mut body).await.unwrap();
            let answer = match kind {
                0x10 => [0x20, 3, 0, 0, 0].into_iter().chain(messages.by_ref().take(20).flatten()).collect(),
                0x40 => messages.next().unwrap_or_default(),
                0xC0 => vec![0xD0, 0],
                _ => Vec::new(),
            };
            stream.write_all(&answer).await.unwrap();
        }
    });
    let mut attempt = Attempt::restore(&settings, splits).await;
    let mut rows = attempt.read(20).await;
    assert_eq!(attempt.warnings(), [""; 0]);
    for _ in 0..5 {
        attempt.checkpoint();
        rows.extend(attempt.read(19).await);
    }
    broker.abort();
    assert_eq!((rows, attempt.warnings()), (texts(1..116), vec![WINDOW_FULL]));
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_of_the_broker_repeats_nothing_and_acknowledges_nothing_new() {
    let mut broker = MqttBroker::start();
    let settings = settings(&broker, &[]);
    let mut attempt = Attempt::submit(&settings).await;
    publish(&broker, 0..50);
    assert_eq!(attempt.read(50).await, texts(0..50));
    let barrier = attempt.barrier();
    broker.start_again();
    publish(&broker, 50..60);
    assert_eq!(attempt.read(10).await, texts(50..60));
    attempt.reader.checkpoint_completed(CheckpointId(1), &barrier);
    assert_eq!((attempt.read(0).await, attempt.warnings()), (vec![], vec![]));
    let checkpoint = resume(&attempt.splits, barrier);
    drop(attempt);
    assert_eq!(Attempt::restore(&settings, checkpoint).await.read(10).await, texts(50..60));
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_session_fails_every_attempt_until_the_loss_is_accepted() {
    let mut broker = MqttBroker::start();
    let strict = settings(&broker, &[]);
    let splits = Attempt::submit(&strict).await.stop();
    broker.start_empty();
    for _ in 0..2 {
        let error = Attempt::restore(&strict, splits.clone()).await.try_read(1).await.unwrap_err();
        assert_eq!((error.code, error.retry), (LOST, RetryHint::GiveUp));
    }
    let mut attempt = Attempt::restore(&settings(&broker, &[("lost_session", "continue")]), splits).await;
    attempt.read_until_connected().await;
    publish(&broker, 0..1);
    assert_eq!((attempt.read(1).await, attempt.warnings()), (texts(0..1), vec![LOST]));
}

#[tokio::test(flavor = "multi_thread")]
async fn savepoint_that_is_older_than_the_session_gets_a_warning() {
    let broker = MqttBroker::start_with("log_type all");
    let settings = settings(&broker, &[]);
    let mut attempt = Attempt::submit(&settings).await;
    let mut checkpoints = Vec::new();
    for numbers in [0..5, 5..10] {
        publish(&broker, numbers);
        attempt.read(5).await;
        checkpoints.push(attempt.checkpoint());
    }
    attempt.read_until(|| acknowledgement_count(&broker) >= 9).await;
    drop(attempt);
    publish(&broker, 10..11);
    let mut attempt = Attempt::restore(&settings, checkpoints.remove(0)).await;
    assert_eq!((attempt.read(2).await, attempt.warnings()), (texts(9..11), vec![LOST]));
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_topics_leave_no_subscription_behind() {
    let broker = MqttBroker::start();
    let splits = Attempt::submit(&settings(&broker, &[])).await.stop();
    publish(&broker, 0..3);
    let changed = settings(&broker, &[("topic", "vans/#;cars"), ("metadata", "device")]);
    let mut attempt = Attempt::restore(&changed, splits).await;
    assert_eq!(attempt.read_until_connected().await, texts(0..0));
    attempt.checkpoint();
    attempt.read(0).await;
    let mut attempt = Attempt::restore(&changed, attempt.stop()).await;
    broker.publish(&[("trucks/1", "{}"), ("vans/ü/1", r#"{"n":1}"#), ("cars", r#"{"n":2}"#)]);
    assert_eq!(attempt.read(2).await, ["1,vans/ü/1", "2,cars"]);
    assert!(attempt.warnings().is_empty(), "no message of another topic has come");
}

#[tokio::test(flavor = "multi_thread")]
async fn revision_that_fails_before_a_checkpoint_leaves_the_old_topics_whole() {
    let broker = MqttBroker::start();
    let original = settings(&broker, &[]);
    let splits = Attempt::submit(&original).await.stop();
    let mut failing = Attempt::restore(&settings(&broker, &[("topic", "trucks/2")]), splits.clone()).await;
    failing.read(0).await;
    drop(failing);
    broker.publish(&[("trucks/1", r#"{"n":0}"#), ("trucks/2", r#"{"n":1}"#)]);
    assert_eq!(Attempt::restore(&original, splits).await.read(2).await, texts(0..2));
}

#[tokio::test(flavor = "multi_thread")]
async fn odd_messages_are_skipped_read_or_dead_letters() {
    let broker = MqttBroker::start();
    broker.publish_with(&["--retain"], &[("trucks/1", r#"{"n":0}"#)]);
    let mut attempt = Attempt::submit(&settings(&broker, &[])).await;
    assert_eq!(attempt.read_until_connected().await, texts(0..0));
    for (number, options) in [&["--retain"][..], &["--qos", "0"], &["--qos", "2"]].into_iter().enumerate() {
        broker.publish_with(options, &[("trucks/1", format!("{{\"n\":{number}}}"))]);
    }
    assert_eq!(attempt.read(3).await, texts(0..3));
    let long = format!("{}{{\"n\":3}}", " ".repeat(1 << 20));
    let too_long = " ".repeat(MESSAGE_BYTES_MAX);
    broker.publish(&[&long, "", &too_long, r#"{"n":4}"#].map(|payload| ("trucks/1", payload)));
    let refusal = "the message has 16777229 bytes; the limit is 16777216";
    assert_eq!(attempt.read(4).await, ["3", "the message is empty", refusal, "4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_array_with_a_long_topic_is_a_dead_letter() {
    let broker = MqttBroker::start();
    let mut attempt = Attempt::submit(&settings(&broker, &[("metadata", "device")])).await;
    let topic = format!("trucks/{}", "7".repeat(60_000));
    let array = format!("[{}{{}}]", "{},".repeat(40_000));
    broker.publish(&[(topic.as_str(), array.as_str()), ("trucks/1", r#"{"n":1}"#)]);
    let refusal = "the array's objects times the topic's bytes exceed 268435456";
    assert_eq!(attempt.read(2).await, [refusal, "1,trucks/1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_and_rehearsals_take_no_share_of_a_group() {
    let broker = MqttBroker::start_with("log_type all");
    let settings = settings(&broker, &[("client_id", "job"), ("topic", "$share/fleet/trucks/+")]);
    MqttSource.configured(&settings).check_input().await.unwrap();
    let input = MqttSource.rehearsal_input(&settings, 1).await.unwrap();
    let mut rehearsal = Attempt::restore(&input.settings, input.splits).await;
    rehearsal.read_until_connected().await;
    assert!(!broker.log().contains("$share"), "{}", broker.log());
    make_session(&settings).await;
    let mut job = Attempt::submit(&settings).await;
    publish(&broker, 0..6);
    assert_eq!([job.read(6).await, rehearsal.read(6).await], [texts(0..6), texts(0..6)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn array_with_a_bad_item_loses_no_row_at_any_barrier() {
    let broker = MqttBroker::start();
    let settings = settings(&broker, &[("metadata", "device")]);
    let mut attempt = Attempt::submit(&settings).await;
    broker.publish(&[("trucks/1", r#"[{"n":1},{"n":"x"},{"n":2}]"#), ("trucks/2", r#"[{"n":3},{"n":4}]"#)]);
    let Ok(SourceEvent::Bad(bad)) = attempt.reader.next().await else { panic!("the fault comes first") };
    let letters = Vec::from_iter(bad.iter().map(|bad| (bad.source.as_deref(), bad.original.as_deref())));
    assert_eq!(letters, [(Some("trucks/1"), Some(r#"{"n":"x"}"#))]);
    let rows = Attempt::restore(&settings, attempt.stop()).await.read(5).await;
    assert_eq!(rows[1..], ["1,trucks/1", "2,trucks/1", "3,trucks/2", "4,trucks/2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_and_rehearsals_leave_the_session_of_a_job_alone() {
    let broker = MqttBroker::start();
    let settings = settings(&broker, &[("client_id", "job")]);
    let mut job = Attempt::submit(&settings).await;
    job.read_until_connected().await;
    MqttSource.configured(&settings).check_input().await.unwrap();
    let input = MqttSource.rehearsal_input(&settings, 1).await.unwrap();
    let mut rehearsal = Attempt::restore(&input.settings, input.splits).await;
    rehearsal.read_until_connected().await;
    publish(&broker, 0..5);
    assert_eq!([job.read(5).await, rehearsal.read(5).await], [texts(0..5), texts(0..5)]);
    assert_eq!(broker.log().matches(" as job (").count(), 1, "{}", broker.log());

    let descriptions = [job.splits[0].description.clone()];
    let renamed = self::settings(&broker, &[("client_id", "other")]);
    let fits = |settings| MqttSource.configured(settings).check_restore(&descriptions).is_ok();
    assert_eq!([&settings, &renamed, &input.settings].map(fits), [true, false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_jobs_with_one_id_are_reported() {
    let broker = MqttBroker::start();
    let settings = settings(&broker, &[("client_id", "job")]);
    let mut jobs = [Attempt::submit(&settings).await, Attempt::submit(&settings).await];
    let is_reported = async {
        loop {
            let [one, other] = &mut jobs;
            let (one, other) = tokio::join!(one.try_read(0), other.try_read(0));
            let errors = [one, other].into_iter().filter_map(|read| Some(read.err()?.code));
            if errors.chain(jobs.iter().flat_map(Attempt::warnings)).any(|code| code == TAKEN_OVER) {
                break;
            }
        }
    };
    assert!(timeout(PATIENCE, is_reported).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn backpressure_outlasts_the_keep_alive() {
    let broker = MqttBroker::start();
    let settings = settings(&broker, &[("client_id", "job"), ("keep_alive", "2 s")]);
    let mut attempt = Attempt::submit(&settings).await;
    attempt.read_until_connected().await;
    publish(&broker, 0..500);
    let clock = SystemClock::default();
    // A ping that is answered before the first message rightly finds the source caught up.
    let published_unix_us = Some(clock.wall_unix_us());
    clock.sleep(Duration::from_secs(5)).await;
    assert_eq!(attempt.read(500).await, texts(0..500));
    assert_eq!(broker.log().matches(" as job (").count(), 1, "{}", broker.log());
    let stall = attempt.reader.stall();
    assert!(stall.caught_up() < published_unix_us, "the broker may wait for acknowledgements");
    attempt.checkpoint();
    while stall.caught_up() < published_unix_us {
        attempt.read(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn backlog_is_read_by_windows_and_once_across_a_stop() {
    const COUNT: u32 = 400_000;
    let broker = MqttBroker::start_with("max_queued_messages 0");
    let settings = settings(&broker, &[]);
    let splits = MqttSource.configured(&settings).enumerate(1).await.unwrap();
    publish(&broker, 0..COUNT);
    let mut attempt = Attempt::restore(&settings, splits).await;
    let mut rows = attempt.read(65_535).await;
    assert_eq!((rows.len(), attempt.warnings()), (65_535, vec![WINDOW_FULL]));
    let mut stops = vec![300_000, 100_000];
    while rows.last() != Some(&(COUNT - 1).to_string()) {
        attempt.checkpoint();
        // Without a pause, in which the broker would catch up with the acknowledgements.
        while let Ok(event) = timeout(QUIET / 10, attempt.reader.next()).await {
            let Ok(SourceEvent::Batch(batch)) = event else { panic!("{event:?}") };
            rows.extend(lines(&batch.records));
        }
        if stops.pop_if(|count| rows.len() >= *count).is_some() {
            attempt = Attempt::restore(&settings, attempt.stop()).await;
        }
    }
    assert!(!attempt.warnings().contains(&LOST));
    assert!(rows == texts(0..COUNT), "{} rows", rows.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_checks_the_broker_and_shows_a_certificate_and_a_password() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let script = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=weir \
                  -addext subjectAltName=IP:$0 -addext basicConstraints=CA:FALSE -keyout key -out cert \
                  && mosquitto_passwd -c -b passwords weir secret && echo secret >right && echo other >wrong";
    let address = weir_testkit::reserved_address();
    output_of(Command::new("sh").args(["-c", script, &address.ip().to_string()]).current_dir(&directory));
    let [certificate, key, passwords] = ["cert", "key", "passwords"].map(path);
    let _broker = MqttBroker::start_with(&format!(
        "password_file {passwords}\nlistener {} {}\ncafile {certificate}\ncertfile {certificate}\n\
         keyfile {key}\nrequire_certificate true",
        address.port(),
        address.ip()
    ));
    weir_connector_kit::secret::trust_jobs();
    let check = async |password: &str, files: &[(&str, &str)]| {
        let password = format!("${{file:{}}}", path(password));
        let more = [&[("user", "weir"), ("password", &password)], files].concat();
        let settings = settings_at(&format!("mqtts://{address}"), &more);
        MqttSource.configured(&settings).check_input().await.map_err(|error| error.message)
    };
    let files = [("certificate", &*certificate), ("client_certificate", &certificate), ("client_key", &key)];
    assert_eq!(check("right", &files).await, Ok(()));
    assert!(check("wrong", &files).await.unwrap_err().contains("refuses the login"));
    assert!(check("right", &files[..1]).await.is_err());
    assert!(check("right", &files[1..]).await.unwrap_err().contains("UnknownIssuer"));
}

#[tokio::test]
async fn brokers_that_cannot_keep_messages_are_refused() {
    for (answers, reason) in [
        (&b"\x20\x02\x00\x01"[..], "does not speak MQTT 5"),
        (b"\x20\x08\x00\x00\x05\x11\x00\x00\x00\x00", "keeps no sessions"),
        (b"\x20\x03\x00\x00\x00\x90\x04\x00\x01\x00\x00", "grants only QoS 0"),
        (b"\x20\x03\x00\x00\x00\x90\x04\x00\x01\x00\x87", "refuses the subscription to 'trucks/+'"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = settings_at(&format!("mqtt://{}", listener.local_addr().unwrap()), &[]);
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(answers).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await
        });
        let error = MqttSource.configured(&settings).enumerate(1).await.unwrap_err();
        assert!(error.message.contains(reason), "{error:?}");
    }
}

#[test]
fn wrong_settings_are_named() {
    for (name, value) in [
        ("url", "ws://broker"),
        ("url", "mqtt://weir:secret@broker"),
        ("topic", "trucks/#/speed"),
        ("topic", "trucks/+;+/7"),
        ("topic", "$share/fleet/trucks/+"),
        ("password", "secret"),
        ("certificate", "ca.pem"),
        ("client_id", ""),
        ("keep_alive", "0 s"),
        ("session_expiry", "0 s"),
    ] {
        let given = settings_at("mqtt://broker", &[(name, value)]);
        let settings = Settings::new("in", &given);
        MqttSource.describe(&settings);
        assert_eq!(Vec::from_iter(settings.finish().into_iter().map(|problem| problem.field)), [name]);
    }
}
