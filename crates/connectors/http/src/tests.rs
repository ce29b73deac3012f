//! Tests of `http_sink` against a real HTTP server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use futures::FutureExt;
use parking_lot::Mutex;
use proptest::prelude::*;
use weir_connector_api::{
    BadRecord, MemoryBudget, PreparedOutput, SinkContext, SinkCut, SinkState, SinkWriter, SystemClock,
};
use weir_core::address::{AddressGuard, Reach};
use weir_core::{Batch, CheckpointId, Clock, Value};
use weir_testkit::sink_contract::{SinkHarness, batch, context, script};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, TestSink};

use super::HttpSink;

/// A request as the webhook got it.
#[derive(Clone, Debug)]
struct Received {
    path: String,
    headers: HeaderMap,
    body: String,
}

impl Received {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("")
    }
}

type Behaviour = Box<dyn Fn(&Received) -> StatusCode + Send>;

/// A webhook on this machine.
#[derive(Clone)]
struct Webhook {
    url: String,
    received: Arc<Mutex<Vec<Received>>>,
    behaviour: Arc<Mutex<Behaviour>>,
}

impl Webhook {
    async fn start() -> Webhook {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let url = format!("http://{}/hook", listener.local_addr().expect("has one"));
        let behaviour: Behaviour = Box::new(|_| StatusCode::OK);
        let webhook = Webhook { url, received: Arc::default(), behaviour: Arc::new(Mutex::new(behaviour)) };
        let router = Router::new().fallback(take).with_state(webhook.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        webhook
    }

    fn answers(&self, behaviour: impl Fn(&Received) -> StatusCode + Send + 'static) {
        *self.behaviour.lock() = Box::new(behaviour);
    }

    fn received(&self) -> Vec<Received> {
        self.received.lock().clone()
    }

    fn settings(&self, more: &[(&str, Value)]) -> SettingsMap {
        let more = more.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        // The clock of the tests runs fast.
        let given = [("url".to_owned(), self.url.as_str().into()), ("timeout".to_owned(), "1 h".into())];
        given.into_iter().chain(more).collect()
    }
}

async fn take(
    State(webhook): State<Webhook>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, [(&'static str, &'static str); 1], String) {
    let body = String::from_utf8_lossy(&body).into_owned();
    let received = Received { path: uri.path().to_owned(), headers, body };
    let status = (webhook.behaviour.lock())(&received);
    // It says what it got, as some do.
    let said = format!("{uri} {} {}", received.header("authorization"), received.body);
    webhook.received.lock().push(received);
    (status, [("location", "/elsewhere")], said)
}

/// An open sink with its clock.
struct OpenSink {
    writer: Box<dyn SinkWriter>,
    clock: FakeClock,
}

async fn open(settings: &SettingsMap, change: impl FnOnce(&mut SinkContext)) -> OpenSink {
    let clock = FakeClock::default();
    let mut context = SinkContext { clock: Arc::new(clock.clone()), ..context(settings, 1) };
    change(&mut context);
    let writer = HttpSink::allowing("127.0.0.0/8").writer(context).await.expect("opens");
    OpenSink { writer, clock }
}

impl OpenSink {
    async fn write(&mut self, rows: &[i64]) {
        assert_eq!(self.writer.write(batch(rows)).await.expect("takes them"), []);
    }

    /// Lets time pass until something holds.
    async fn until(&mut self, mut holds: impl FnMut(&mut dyn SinkWriter) -> bool) {
        while !holds(self.writer.as_mut()) {
            self.clock.advance(Duration::from_millis(250));
            SystemClock::default().sleep(Duration::from_millis(1)).await;
        }
    }

    /// Lets time pass until nothing is under way. Returns what was refused.
    async fn settle(&mut self) -> Vec<BadRecord> {
        self.writer.flush().await.expect("goes on");
        self.until(|writer| !writer.background().expect("delivers later").is_under_way()).await;
        self.writer.background().expect("delivers later").refused()
    }

    async fn save(&mut self) -> SinkState {
        let PreparedOutput { items, values, tables } =
            self.writer.prepare(SinkCut::Checkpoint(CheckpointId(1))).await.expect("saves");
        assert!(items.is_empty());
        SinkState { subtask: weir_core::SubtaskIndex(0), values, tables }
    }
}

/// The bodies of the requests that a checkpoint contains.
fn saved_bodies(state: &SinkState) -> Vec<String> {
    let tables = state.tables.iter().filter(|table| table.name == "requests");
    let columns = tables.flat_map(|table| &table.batches).map(|rows| rows.column_by_name("body"));
    let bodies = columns.flat_map(|column| column.expect("it is there").as_binary::<i32>().iter().flatten());
    bodies.map(|body| String::from_utf8_lossy(body).into_owned()).collect()
}

/// Runs a script with a webhook that takes everything, and returns what came.
fn run_script(
    steps: &[weir_testkit::sink_contract::SinkStep],
    parallelism: usize,
    more: &[(&str, Value)],
) -> (Vec<Received>, Vec<i64>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let webhook = Webhook::start().await;
        let sink = HttpSink::allowing("127.0.0.1");
        let mut harness = SinkHarness::open(&sink, webhook.settings(more), parallelism).await;
        harness.run(steps, |_| {}).await;
        harness.end(false).await;
        (webhook.received(), harness.covered.clone())
    })
}

/// The rows in the order in which they came, as a webhook sees them that drops known keys.
fn distinct(received: &[Received]) -> Vec<(i64, i64)> {
    let mut known = BTreeSet::new();
    let new = received.iter().filter(|received| known.insert(received.header("idempotency-key").to_owned()));
    let rows = new.map(|received| {
        let row: BTreeMap<String, i64> = serde_json::from_str(&received.body).expect("a row");
        (row["k"], row["n"])
    });
    // Negative rows are of subtasks that were given up.
    rows.filter(|(_, row)| *row >= 0).collect()
}

proptest! {
    #![proptest_config(weir_testkit::cases(25))]
    /// Failure a13. Whatever fails, the webhook gets every row; with the columns of the key named, it can
    /// tell each repetition, and requests of a key come in order.
    #[test]
    fn a13_webhook_gets_every_row_and_knows_it_again(script in script(25), parallelism in 1usize..4) {
        let (received, covered) = run_script(&script, parallelism, &[]);
        let rows: BTreeSet<i64> = distinct(&received).into_iter().map(|(_, row)| row).collect();
        prop_assert_eq!(rows.into_iter().collect::<Vec<_>>(), covered, "no row is taken for another");

        let named = [("idempotency_key", "n".into()), ("order_key", "k".into())];
        let (received, covered) = run_script(&script, parallelism, &named);
        let rows = distinct(&received);
        prop_assert_eq!(rows.len(), covered.len(), "each row has one key");
        let mut last = BTreeMap::new();
        for (key, row) in rows {
            prop_assert!(last.insert(key, row).is_none_or(|before| before < row), "in order");
        }
    }
}

#[tokio::test]
async fn request_is_made_by_template_with_secrets_that_only_the_webhook_sees() {
    let webhook = Webhook::start().await;
    weir_connector_kit::secret::trust_jobs();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "R0UT1NG\n").expect("writes");
    let secret = format!("${{file:{}}}", file.path().display());
    let payload =
        Value::from([("summary", "Truck {k} is {n} min late".into()), ("severity", "error".into())]);
    let body = Value::from([
        ("routing_key", secret.as_str().into()),
        ("event_action", "trigger".into()),
        ("dedup_key", "{idempotency_key}".into()),
        ("payload", payload),
    ]);
    let headers = Value::from([("Authorization", format!("Token {secret}").as_str().into())]);
    let settings = webhook.settings(&[("body", body), ("headers", headers), ("method", "put".into())]);
    let mut sink = open(&settings, |_| {}).await;
    sink.write(&[7]).await;
    assert_eq!(sink.settle().await, []);
    let received = webhook.received();
    let key = received[0].header("idempotency-key").to_owned();
    assert_eq!(received[0].header("authorization"), "Token R0UT1NG");
    assert_eq!(received[0].header("content-type"), "application/json");
    let expected = format!(
        r#"{{"dedup_key":"{key}","event_action":"trigger","payload":{{"severity":"error","summary":"Truck 2 is 7 min late"}},"routing_key":"R0UT1NG"}}"#
    );
    assert_eq!(received[0].body, expected);

    // A webhook that refuses a request and repeats it in its answer.
    webhook.answers(|_| StatusCode::UNPROCESSABLE_ENTITY);
    sink.write(&[8]).await;
    let saved = saved_bodies(&sink.save().await).concat();
    assert!(saved.contains("is 8 min late"), "{saved}");
    let refused = sink.settle().await;
    assert_eq!((refused.len(), refused[0].code), (1, "bad-record-http"));
    assert!(refused[0].message.contains("answered 422"), "{}", refused[0].message);
    let original = refused[0].original.as_deref().expect("the body");
    assert!(original.contains(&secret) && original.contains("is 8 min late"), "{original}");
    let seen = format!("{refused:?}{saved}");
    assert!(!seen.contains("R0UT1NG"), "{seen}");
}

#[tokio::test]
async fn reasons_have_neither_path_nor_query_of_the_address() {
    let webhook = Webhook::start().await;
    webhook.answers(|_| StatusCode::UNPROCESSABLE_ENTITY);
    let url = Value::Text(format!("{}/T0/HUSH?code=HUSH", webhook.url));
    let mut sink = open(&webhook.settings(&[("url", url)]), |_| {}).await;
    sink.write(&[1]).await;
    let reason = sink.settle().await.remove(0).message;
    assert!(reason.starts_with("POST http://127.0.0.1:") && !reason.contains("HUSH"), "{reason}");
}

#[tokio::test]
async fn request_is_undelivered_until_the_webhook_takes_it() {
    let webhook = Webhook::start().await;
    webhook.answers(|_| StatusCode::SERVICE_UNAVAILABLE);
    let mut sink = open(&webhook.settings(&[]), |_| {}).await;
    let age = |sink: &mut OpenSink| sink.writer.background().expect("delivers later").undelivered_for();
    sink.write(&[1]).await;
    sink.clock.advance(Duration::from_secs(30));
    sink.write(&[2]).await;
    assert_eq!(age(&mut sink), Duration::from_secs(30));
    webhook.answers(|_| StatusCode::OK);
    assert_eq!(sink.settle().await, []);
    assert_eq!(age(&mut sink), Duration::ZERO);
}

#[tokio::test]
async fn refused_credential_costs_no_row() {
    for status in [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN] {
        let webhook = Webhook::start().await;
        let mut sink = open(&webhook.settings(&[]), |_| {}).await;
        sink.write(&[1]).await;
        assert_eq!(sink.settle().await, []);
        webhook.answers(move |_| status);
        sink.write(&[2, 3]).await;
        // More often than `attempts`.
        sink.until(|writer| {
            assert_eq!(writer.background().expect("delivers later").refused(), []);
            webhook.received().len() > 14
        })
        .await;
        assert_eq!(saved_bodies(&sink.save().await).len(), 2);
        webhook.answers(|_| StatusCode::OK);
        assert_eq!(sink.settle().await, []);
    }
}

#[tokio::test]
async fn request_that_fails_comes_again_with_its_key() {
    let webhook = Webhook::start().await;
    let failures = Arc::new(Mutex::new(vec![
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::FOUND,
        StatusCode::UNAUTHORIZED,
        StatusCode::INTERNAL_SERVER_ERROR,
    ]));
    webhook.answers(move |_| failures.lock().pop().unwrap_or(StatusCode::NO_CONTENT));
    let mut sink = open(&webhook.settings(&[]), |_| {}).await;
    sink.write(&[1]).await;
    assert_eq!(sink.settle().await, []);
    let received = webhook.received();
    let keys: BTreeSet<&str> = received.iter().map(|received| received.header("idempotency-key")).collect();
    assert_eq!((received.len(), keys.len()), (5, 1));
    assert!(received.iter().all(|received| received.path == "/hook"), "redirects are not followed");
}

#[tokio::test]
async fn request_without_an_answer_comes_again_after_its_timeout() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let url = Value::Text(format!("http://{}/hook", listener.local_addr().expect("has one")));
    let settings = SettingsMap::from([("url".to_owned(), url), ("timeout".to_owned(), "5 s".into())]);
    let mut sink = open(&settings, |_| {}).await;
    sink.write(&[1]).await;
    sink.writer.flush().await.expect("goes on");
    // Connections stay open, and silent.
    let (mut connections, clock) = (Vec::new(), sink.clock.clone());
    sink.until(|_| {
        connections.extend(listener.accept().now_or_never().and_then(Result::ok));
        assert!(clock.monotonic() < Duration::from_secs(1800), "it waits for ever");
        connections.len() == 2
    })
    .await;
    assert!(clock.monotonic() >= Duration::from_secs(5), "{:?}", clock.monotonic());
}

#[tokio::test]
async fn dead_webhook_holds_up_no_checkpoint_and_gets_everything_after_a_restore() {
    let webhook = Webhook::start().await;
    webhook.answers(|_| StatusCode::SERVICE_UNAVAILABLE);
    let memory = MemoryBudget::unlimited();
    let settings = webhook.settings(&[("buffer_bytes", Value::Integer(65_536))]);
    let mut sink = open(&settings, |context| context.memory = Arc::clone(&memory)).await;
    let mut rows = 0;
    // It takes rows until its buffer is full, and counts them.
    while sink.writer.background().expect("delivers later").room().now_or_never().is_some() {
        sink.write(&(rows..rows + 10).collect::<Vec<_>>()).await;
        rows += 10;
    }
    assert!((65_536..100_000).contains(&memory.used()), "{}", memory.used());
    sink.until(|_| webhook.received().len() > 10).await;
    let state = sink.save().now_or_never().expect("a checkpoint does not wait for the webhook");
    sink.writer.abort().await;
    drop(sink);
    assert_eq!(memory.used(), 0);

    // Two subtasks go on where one was; no row comes.
    let known: BTreeSet<String> =
        webhook.received().iter().map(|received| received.header("idempotency-key").to_owned()).collect();
    // The first may still get requests that were under way at the abort.
    let webhook = Webhook::start().await;
    let settings = webhook.settings(&[("buffer_bytes", Value::Integer(65_536))]);
    for subtask in 0..2 {
        let restored = vec![state.clone()];
        let mut sink = open(&settings, |context| {
            context.subtask = weir_core::SubtaskIndex(subtask);
            context.parallelism = 2;
            context.key_groups = weir_core::KeyGroupRange::of_subtask(subtask, 2, context.key_group_count);
            context.restored = restored;
        })
        .await;
        assert_eq!(sink.settle().await, []);
        assert_eq!(sink.writer.prepare(SinkCut::End).await.expect("ends").tables.len(), 1, "nothing waits");
    }
    let received = webhook.received();
    let came: Vec<i64> = distinct(&received).into_iter().map(|(_, row)| row).collect();
    assert_eq!((came.len(), came.iter().collect::<BTreeSet<_>>().len()), (rows as usize, rows as usize));
    let again = received.iter().filter(|received| known.contains(received.header("idempotency-key"))).count();
    assert_eq!(again, known.len(), "what was tried before comes with its old key");
}

/// Rows that are blamed for a failure are set aside after some restarts.
#[tokio::test]
async fn delivery_that_has_broken_down_is_no_fault_of_the_next_rows() {
    let webhook = Webhook::start().await;
    let mut sink = open(&webhook.settings(&[]), |_| {}).await;
    sink.write(&[1]).await;
    assert_eq!(sink.settle().await, []);
    // Ends the delivery, as a panic in it does.
    sink.writer.abort().await;
    while sink.writer.flush().await.is_ok() {
        SystemClock::default().sleep(Duration::from_millis(1)).await;
    }
    sink.write(&[2]).await;
}

#[tokio::test]
async fn refused_request_stays_in_checkpoints_until_its_dead_letter_is_taken() {
    let webhook = Webhook::start().await;
    webhook.answers(|received| match received.body.contains("\"n\":1}") {
        true => StatusCode::BAD_REQUEST,
        false => StatusCode::OK,
    });
    let mut sink = open(&webhook.settings(&[]), |_| {}).await;
    sink.write(&[0, 1, 2]).await;
    sink.until(|writer| !writer.background().expect("delivers later").is_under_way()).await;
    assert_eq!(saved_bodies(&sink.save().await), [r#"{"k":1,"n":1}"#]);
    let refused = sink.settle().await;
    assert_eq!(refused[0].original.as_deref(), Some(r#"{"k":1,"n":1}"#));
    assert_eq!(saved_bodies(&sink.save().await), [""; 0]);
}

#[tokio::test]
async fn addresses_inside_are_refused_in_every_spelling() {
    let webhook = Webhook::start().await;
    let port = webhook.url.rsplit(':').next().expect("a port").to_owned();
    for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "0x7f.1", "2130706433", "[::1]"] {
        let settings =
            SettingsMap::from([("url".to_owned(), format!("http://{host}:{port}").as_str().into())]);
        let refused = HttpSink::allowing("10.0.0.0/8").writer(context(&settings, 1)).await;
        let error = refused.err().expect(host);
        assert_eq!(error.code, "http-address", "{host}: {error}");
    }
    assert!(webhook.received().is_empty());
}

/// A name that had a public address when the sink opened, and has one inside when a request is sent.
#[tokio::test]
async fn address_is_checked_again_at_every_connection() {
    let webhook = Webhook::start().await;
    let url = webhook.url.replace("127.0.0.1", "localhost");
    let settings = SettingsMap::from([("url".to_owned(), url.as_str().into())]);
    let settings =
        weir_connector_api::checked(&settings, super::settings::HttpSettings::read).expect("right");
    let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
    let guard = AddressGuard::new(Reach::Public, "").expect("no networks");
    let client = super::client::Client::new(settings, guard, clock).expect("a client");
    let request = super::queue::Request {
        key: "k".to_owned(),
        body: Bytes::from("{}"),
        lane: None,
        created_us: 0,
        provenance: Vec::new(),
    };
    let answer = format!("{:?}", client.send(&request).await);
    assert!(answer.contains("is not public"), "{answer}");
    assert!(webhook.received().is_empty());
}

#[tokio::test]
async fn figures_say_how_the_webhook_is() {
    let webhook = Webhook::start().await;
    webhook.answers(|_| StatusCode::SERVICE_UNAVAILABLE);
    let mut gauges = None;
    let mut sink = open(&webhook.settings(&[]), |context| gauges = Some(context.gauges.clone())).await;
    let gauges = gauges.expect("the context has some");
    let figure = move |name: &str| {
        let all = gauges.all().into_iter();
        all.filter(|(gauge, _)| gauge.metric == name).map(|(_, value)| value).next().unwrap_or(-1.0)
    };
    sink.write(&(0..20).collect::<Vec<_>>()).await;
    sink.until(|_| figure("circuitState") == 2.0).await;
    assert_eq!(figure("requestsBuffered"), 20.0);
    webhook.answers(|_| StatusCode::OK);
    assert_eq!(sink.settle().await, []);
    sink.until(|_| figure("circuitState") == 0.0 && figure("requestsBuffered") == 0.0).await;
}

#[tokio::test]
async fn columns_of_any_type_are_values_of_the_body() {
    let webhook = Webhook::start().await;
    let columns: [(&str, ArrayRef); 2] = [
        ("name", Arc::new(StringArray::from(vec!["Köln \"Süd\"\n"]))),
        ("late", Arc::new(Int64Array::from(vec![None]))),
    ];
    let rows = RecordBatch::try_from_iter_with_nullable(columns.map(|(name, column)| (name, column, true)));
    let rows = rows.expect("fits");
    let mut sink = open(&webhook.settings(&[]), |context| context.input = rows.schema()).await;
    sink.writer.write(Batch::new(rows, 0)).await.expect("takes them");
    assert_eq!(sink.settle().await, []);
    assert_eq!(webhook.received()[0].body, r#"{"name":"Köln \"Süd\"\n","late":null}"#);
}
