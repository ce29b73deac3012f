//! Rare orders of events that could lose, double or change a document, against the mock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use serde_json::json;
use weir_connector_api::sink::Lull;
use weir_connector_api::{
    CommitControl, CommitLease, SinkContext, SinkCut, SinkState, StateScope, StateTable,
};
use weir_core::{CheckpointId, KeyGroupRange, SubtaskIndex};
use weir_testkit::rules::updating;
use weir_testkit::sink_contract::{SinkHarness, context};
use weir_testkit::{SystemClock, TestSink};

use crate::bulk::Sender;
use crate::document::{covers, has_wide_number};
use crate::mock::Mock;
use crate::tests::{Direct, ROWS, assert_says, changes, parsed, settings, submit};
use crate::{ElasticsearchSink, piece};

const CUT: SinkCut = SinkCut::Checkpoint(CheckpointId(1));

fn direct(mock: &Mock, more: &str) -> SinkContext {
    let map = settings(&mock.url, &format!("key=id delivery=at_least_once {more}"));
    SinkContext { input: updating(ROWS), ..context(&map, 1) }
}

/// Opens a writer, gives it rows, and returns its state at a cut.
async fn run(context: SinkContext, rows: &str, cut: SinkCut) -> weir_connector_api::Result<Vec<SinkState>> {
    let mut writer = ElasticsearchSink.writer(context).await?;
    writer.write(changes(ROWS, rows)).await?;
    let tables = writer.prepare(cut).await?.tables;
    Ok(vec![SinkState { subtask: SubtaskIndex(0), values: Vec::new(), tables }])
}

async fn sender(mock: &Mock) -> Sender {
    let settings = parsed(&mock.url, "key=id retries=1");
    Sender::open(settings, Arc::new(SystemClock::default())).await.unwrap()
}

fn point_alias(mock: &Mock, index: &str) {
    mock.state().indexes.insert(index.to_owned(), 1);
    mock.state().aliases.insert("t".to_owned(), index.to_owned());
}

#[tokio::test]
async fn rollover_stops_a_keyed_sink_before_it_writes_also_after_a_restore() {
    for (index, hides_settings) in [("index=t", false), ("index={id}", false), ("index={id}", true)] {
        let mock = Mock::start().await;
        mock.state().hides_settings = hides_settings;
        point_alias(&mock, "t-1");
        let mut sink = Direct::open(&mock.url, &format!("key=id {index}"), ROWS).await;
        sink.send("+I t 1").await.unwrap();
        let restored = run(direct(&mock, index), "+U t 2", CUT).await.unwrap();
        point_alias(&mock, "t-2");
        assert_says(sink.send("+U t 3").await.unwrap_err(), r#""t-1" now stands for "t-2""#);
        let again = |more: &str| SinkContext { restored: restored.clone(), ..direct(&mock, more) };
        assert_says(run(again(index), "+U t 3", CUT).await.unwrap_err(), "now stands for");
        assert_eq!(mock.numbers(), [2]);
        run(again(&format!("{index} ignore_replacement=true")), "+U t 3", CUT).await.unwrap();
    }
}

#[tokio::test]
async fn publisher_notices_a_rollover_since_the_checkpoint() {
    let mock = Mock::start().await;
    point_alias(&mock, "t-1");
    let mut job = SinkHarness::open(&ElasticsearchSink, settings(&mock.url, "key=k"), 1).await;
    job.write(0, vec![7]).await;
    let output = job.prepare_end().await;
    point_alias(&mock, "t-2");
    assert_says(job.publish_all(&output).await.unwrap_err(), "now stands for");
    assert!(mock.numbers().is_empty());
}

#[tokio::test]
async fn first_halves_of_the_release_before_go_to_the_owners_of_their_keys() {
    let mock = Mock::start().await;
    Direct::open(&mock.url, "key=id", "id STRING, other INT").await.send("+I a 7 | +I b 8").await.unwrap();
    let texts = |texts: [&str; 2]| Arc::new(StringArray::from(texts.to_vec())) as ArrayRef;
    let halves = RecordBatch::try_from_iter([
        ("id", texts([r#""a""#, r#""b""#])),
        ("index", texts(["t"; 2])),
        ("pattern", texts(["t"; 2])),
        ("key_hash", Arc::new(Int64Array::from(vec![1, 2]))),
    ]);
    let tables = vec![StateTable::new("first-halves", 1, StateScope::Shared, vec![halves.unwrap()])];
    let restored = vec![SinkState { subtask: SubtaskIndex(0), values: Vec::new(), tables }];
    let owner = SinkContext { restored: restored.clone(), ..direct(&mock, "") };
    let other = SinkContext { key_groups: KeyGroupRange { start: 0, end: 0 }, ..owner.clone() };
    for stranger in [other, SinkContext { restored, ..direct(&mock, "index=trial-{id}") }] {
        run(stranger, "-D c 1", SinkCut::End).await.unwrap();
    }
    assert_eq!(mock.documents().len(), 2);
    run(owner, "+U a 2", SinkCut::End).await.unwrap();
    assert_eq!(mock.documents(), ["t/a {id:a,other:7,n:2}"]);
}

#[tokio::test]
async fn outcome_of_a_retraction_and_a_new_row_is_the_same_with_a_restart_between_them() {
    let (old, new) = ("t/a {id:a,other:7}", "t/a {id:a,other:7,n:2}");
    let cases = [
        ("-D a 1", "+I a 2", new),
        ("-D a 1", "+I a 13", ""),
        ("-D a 1", "+U a 13", ""),
        ("-U a 1", "+I a 13", ""),
        ("-U a 1", "+U a 13", old),
        ("-D a 1", "+I a 13 | -U a 13 | +U a 13", ""),
    ];
    for (first, second, expected) in cases {
        for parts in [vec![first, second], vec![&format!("{first} | {second}")]] {
            let (mock, mut restored) = (Mock::start().await, Vec::new());
            Direct::open(&mock.url, "key=id", "id STRING, other INT").await.send("+I a 7").await.unwrap();
            mock.state().request_faults =
                Some(Box::new(|lines| lines.contains(r#""n":13"#).then_some((413, ""))));
            for rows in &parts {
                let context = SinkContext { restored, ..direct(&mock, "ignore_refused=true") };
                restored = run(context, rows, CUT).await.unwrap();
            }
            assert_eq!(mock.documents().concat(), expected, "{parts:?}");
        }
    }
}

#[tokio::test]
async fn mass_delete_leaves_in_pieces_of_the_usual_size() {
    let mock = Mock::start().await;
    let mut writer = ElasticsearchSink.writer(direct(&mock, "delivery=exactly_once")).await.unwrap();
    let rows = Vec::from_iter((0..15_000).map(|id| format!("-D k{id:0499} 1")));
    for batch in rows.chunks(100) {
        writer.write(changes(ROWS, &batch.join(" | "))).await.unwrap();
    }
    let end = writer.prepare(SinkCut::End).await.unwrap();
    assert_eq!(end.items[0].pieces.len(), 2);
}

/// Ends after it was checked once.
#[derive(Debug)]
struct Freezing(AtomicBool);

impl CommitLease for Freezing {
    fn lasts(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

#[tokio::test]
async fn request_is_not_completed_after_the_lease() {
    let (mock, control) = (Mock::start().await, CommitControl::within(Freezing(true.into())));
    let piece = piece::read(b"u\"a\"\n\"t\"\n{\"n\":1}\n").unwrap();
    assert_says(sender(&mock).await.send(piece, &control).await.unwrap_err(), "cancelled");
    assert!(mock.state().requests.is_empty());
}

#[tokio::test]
async fn index_that_forgets_deletions_early_is_refused() {
    let mock = Mock::start().await;
    mock.state().indexes.insert("t".to_owned(), 1);
    for (time, is_taken) in [("0", false), ("59s", false), ("900ms", false), ("60000ms", true), ("1m", true)]
    {
        mock.state().gc_deletes = Some(time);
        assert_eq!(submit(&mock.url, "key=id").await.is_ok(), is_taken, "{time}");
        let dynamic = direct(&mock, "index={id} delivery=exactly_once");
        assert_eq!(run(dynamic, "+I t 1", CUT).await.is_ok(), is_taken, "{time}");
        for more in ["", "key=id delivery=at_least_once"] {
            submit(&mock.url, more).await.unwrap();
        }
    }
}

#[test]
fn numbers_that_a_merge_would_round_are_found() {
    for wide in ["[1.00000000000000000001]", r#"{"\\":-12345678901234567.8}"#, "[12345678901234567891E-2]"] {
        assert!(has_wide_number(wide.as_bytes()), "{wide}");
    }
    let safe =
        br#"[0.30000000000000004,1.500000000000000000,12345678901234567891,"\"1.0000000000000000001"]"#;
    assert!(!has_wide_number(safe));
    let own = json!({"n": {"type": "long"}});
    let mappings = [
        json!({"properties": own}),
        json!({"properties": own, "dynamic": "false"}),
        json!({"properties": {"other": own["n"]}}),
        json!({"properties": {"n": {"properties": own}}}),
    ];
    assert_eq!(mappings.map(|of| covers(br#"{"n":null}"#, &of)), [true, false, false, false]);
}

#[tokio::test]
async fn keys_that_have_an_id_in_turn_can_be_repeated() {
    let (mock, control) = (Mock::start().await, CommitControl::default());
    let change = |action: char, a: &str, b: &str| {
        let (key, document) = (json!({"a": a.len(), "b": b.len()}), json!({"a": a, "b": b}));
        format!("{action}\"x_y_z\"\x1f{key}\n\"t\"\n{document}\n")
    };
    for _ in 0..2 {
        let mut sender = sender(&mock).await;
        for piece in [change('u', "x_y", "z"), change('d', "x_y", "z"), change('u', "x", "y_z")] {
            sender.send(piece::read(piece.as_bytes()).unwrap(), &control).await.unwrap();
        }
        sender.settle(&control).await.unwrap();
        assert_eq!(mock.documents(), ["t/x_y_z {a:x,b:y_z}"]);
    }
}

#[tokio::test]
async fn first_half_makes_way_for_another_key_with_its_id() {
    let (mock, columns) = (Mock::start().await, "a STRING, b STRING");
    let context = SinkContext { input: updating(columns), ..direct(&mock, "key=a,b retries=0") };
    let mut writer = ElasticsearchSink.writer(context).await.unwrap();
    for rows in ["+I x_y z", "-U x_y z | +U x y_z"] {
        writer.write(changes(columns, rows)).await.unwrap();
        writer.write_held_rows(Lull::NothingInFlight).await.unwrap();
        writer.prepare(CUT).await.unwrap();
    }
    assert_eq!(mock.documents(), ["t/x_y_z {a:x,b:y_z}"]);
}

#[tokio::test]
#[ignore = "make test-long"]
async fn long_answer_does_not_shrink_later_requests() {
    let mock = Mock::start().await;
    mock.state().padding = 64 << 20;
    let mut sink = Direct::open(&mock.url, "", ROWS).await;
    for requests in [3, 4] {
        sink.send("+I a 1 | +I b 2").await.unwrap();
        assert_eq!(mock.state().requests.len(), requests);
    }
    assert_eq!(mock.numbers(), [1, 1, 2, 2]);
}
