//! Tests of bodies, and of when a request is answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use weir_connector_api::{SourceEvent, SourceReader, SystemClock};
use weir_core::{CheckpointId, JobId, Settings, Value};
use weir_graph::push::PUSH_SOURCE;
use weir_proto::v1;
use weir_proto::v1::push_answer::Outcome;
use weir_proto::v1::push_call::Request;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{context, lines};

use super::service::PushDoor;
use super::settings::PushSettings;
use super::source::QUEUED_REQUESTS_MAX;
use super::{PushSource, ReplySink, body, with_job};

fn settings() -> BTreeMap<String, Value> {
    let schema = Value::List(vec!["id BIGINT".into(), "note STRING".into()]);
    BTreeMap::from([("schema".to_owned(), schema), ("id".to_owned(), "id".into())])
}

fn read() -> PushSettings {
    PushSettings::read(&Settings::new("in", &settings())).expect("they are right")
}

#[test]
fn object_array_and_lines_give_the_same_rows() {
    let settings = &mut read();
    let (first, second) = (r#"{"id": 1, "note": "a}\\\",{"}"#, "{\"id\": 2, \"more\": {\"x\": [{}]}}");
    let spread = second.replace(' ', "\n");
    let expected = lines(&body::decode(settings, format!("{first}\n{second}").as_bytes()).unwrap());
    assert_eq!(expected.len(), 2);
    for text in [
        format!("{first}\r\n\r\n{second}\r\n"),
        format!("[{first},{second}]"),
        format!("\u{feff}[{first},{second}]"),
        format!(" [\n{first} ,\n{spread}\n]\n"),
        format!("{first}\n{spread}"),
    ] {
        assert_eq!(lines(&body::decode(settings, text.as_bytes()).expect(&text)), expected, "{text}");
    }
    assert_eq!(body::decode(settings, b"[ ]").unwrap().num_rows(), 0);
}

#[test]
fn bad_body_names_its_row_and_leaves_nothing_behind() {
    let settings = &mut read();
    for (text, expected) in [
        ("", "the body is empty"),
        (r#"[{"id":1}"#, "does not end with ']'"),
        (r#"[{"id":1},]"#, "row 2: expected a JSON object"),
        (r#"[{"id":1} {"id":2}]"#, "row 2: expected a comma"),
        (r#"[{"id":1},7]"#, "row 2: expected a JSON object"),
        ("{\"id\":1}\n{\"id\":2", "row 2: the object does not end"),
        ("{\"id\":1}\n\n{\"id\":\"x\"}", "row 2: column 'id' (BIGINT)"),
        (r#"[{"id":1},{"id":2},{"note":"x"}]"#, "row 3: column 'id' is the id"),
        ("{\"id\":1,\"note\":\"a\nb\"}", "row 1: "),
    ] {
        let refusal = body::decode(settings, text.as_bytes()).expect_err(text);
        assert!(refusal.message().contains(expected), "{text}: {refusal}");
        assert_eq!(refusal.code(), Code::InvalidArgument);
        assert_eq!(body::decode(settings, br#"{"id":9}"#).unwrap().num_rows(), 1, "after {text}");
    }
    let many = |count| "{\"id\":1}\n".repeat(count).into_bytes();
    assert_eq!(body::decode(settings, &many(body::ROWS_MAX + 1)).unwrap_err().code(), Code::OutOfRange);
    assert_eq!(body::decode(settings, &many(body::ROWS_MAX)).unwrap().num_rows(), body::ROWS_MAX);
}

async fn open(source: &PushSource) -> Box<dyn SourceReader> {
    let settings = with_job(PUSH_SOURCE, settings(), JobId(1));
    source.reader(context(&settings, Vec::new(), 1, 1000)).await.expect("it opens")
}

type Pushing = BoxFuture<'static, Result<v1::PushResponse, Status>>;

fn request(source: &PushSource, body: &str, wants_reply: bool) -> Pushing {
    let (job_id, body) = (JobId(1).to_string(), body.to_owned().into());
    let request =
        v1::PushRequest { job_id, source: "source".to_owned(), body, wants_reply, ..Default::default() };
    let source = source.clone();
    async move { source.push(request).await }.boxed()
}

fn answer(pushing: &mut Pushing) -> Option<Result<v1::PushResponse, Code>> {
    pushing.now_or_never().map(|answer| answer.map_err(|status| status.code()))
}

fn queued(source: &PushSource, body: &str, wants_reply: bool) -> Pushing {
    let mut pushing = request(source, body, wants_reply);
    assert_eq!(answer(&mut pushing), None);
    pushing
}

async fn next_rows(reader: &mut dyn SourceReader) -> usize {
    let next = tokio::time::timeout(Duration::from_secs(5), reader.next()).await;
    let Ok(Ok(SourceEvent::Batch(batch))) = next else { panic!("{next:?}") };
    batch.num_rows()
}

#[tokio::test]
async fn request_succeeds_only_with_a_checkpoint_that_holds_it() {
    let source = PushSource::default();
    let mut reader = open(&source).await;
    let mut first = queued(&source, r#"[{"id":1},{"id":2}]"#, false);
    let mut bad = queued(&source, r#"[{"id":3},{}]"#, false);
    let before = reader.positions().unwrap();
    assert_eq!(next_rows(reader.as_mut()).await, 2);
    assert_eq!(answer(&mut bad), Some(Err(Code::InvalidArgument)));
    let between = reader.positions().unwrap();
    let mut second = queued(&source, r#"{"id":4}"#, false);
    let mut asking = queued(&source, r#"{"id":5}"#, true);
    assert_eq!(next_rows(reader.as_mut()).await, 2);
    assert_eq!(answer(&mut asking), Some(Ok(v1::PushResponse { row_count: 1, id: "5".to_owned() })));

    reader.checkpoint_completed(CheckpointId(1), &before);
    assert_eq!(answer(&mut first), None);
    reader.checkpoint_completed(CheckpointId(2), &between);
    assert_eq!(answer(&mut first), Some(Ok(v1::PushResponse { row_count: 2, id: String::new() })));
    assert_eq!(answer(&mut second), None);
    drop(reader);
    assert_eq!(answer(&mut second), Some(Err(Code::Aborted)));
    assert_eq!(answer(&mut request(&source, "[]", false)), Some(Err(Code::NotFound)));
}

#[tokio::test]
async fn full_queue_refuses_requests_until_the_task_reads() {
    let source = PushSource::default();
    let mut reader = open(&source).await;
    let large = format!(r#"{{"id":1,"note":"{}"}}"#, "x".repeat(3 << 20));
    for (body, fitting) in [(r#"{"id":1}"#, QUEUED_REQUESTS_MAX), (&large, 5)] {
        let waiting: Vec<Pushing> = (0..fitting).map(|_| queued(&source, body, false)).collect();
        assert_eq!(answer(&mut request(&source, body, false)), Some(Err(Code::ResourceExhausted)));
        let mut rows = 0;
        while rows < waiting.len() {
            rows += next_rows(reader.as_mut()).await;
        }
    }
}

#[tokio::test]
async fn stream_answers_out_of_order_leaves_out_abandoned_calls_and_ends_with_the_worker() {
    let source = PushSource::default();
    let mut reader = open(&source).await;
    let call = |number, body: &'static str, abandoned| {
        let job_id = JobId(1).to_string();
        let push =
            v1::PushRequest { job_id, source: "source".into(), body: body.into(), ..Default::default() };
        v1::PushCall { number, request: Some(Request::Push(push)), abandoned }
    };
    let calls = [call(1, r#"{"id":1}"#, vec![]), call(2, r#"{"id":2}"#, vec![]), call(3, "{}", vec![1])];
    let closed = CancellationToken::new();
    let clock = Arc::new(SystemClock::default());
    let door = PushDoor { source, sink: ReplySink::default(), clock, closed: closed.clone() };
    let mut answers =
        door.answers(futures::stream::iter(calls.map(Ok)).chain(futures::stream::pending())).boxed();
    assert!(answers.next().now_or_never().is_none());
    assert_eq!(next_rows(reader.as_mut()).await, 2, "the abandoned row counts");

    let refused = answers.next().await.unwrap().unwrap();
    assert!(
        matches!(refused, v1::PushAnswer { number: 3, outcome: Some(Outcome::Refusal(_)) }),
        "{refused:?}"
    );
    reader.checkpoint_completed(CheckpointId(1), &reader.positions().unwrap());
    closed.cancel();
    assert_eq!(answers.map(|answer| answer.unwrap().number).collect::<Vec<_>>().await, [2]);
}

#[tokio::test]
async fn overlong_id_is_refused_before_its_row_is_taken() {
    let source = PushSource::default();
    let mut by_note = settings();
    by_note.insert("id".to_owned(), "note".into());
    let mut reader =
        source.reader(context(&with_job(PUSH_SOURCE, by_note, JobId(1)), Vec::new(), 1, 1000)).await.unwrap();
    let mut asking = queued(&source, &format!(r#"{{"note":"{}"}}"#, "x".repeat(64 << 10)), true);
    assert!(reader.next().now_or_never().is_none());
    assert_eq!(answer(&mut asking), Some(Err(Code::InvalidArgument)));
}
