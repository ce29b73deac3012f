//! The sink against the mock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{Int8Array, RecordBatch};
use proptest::prelude::*;
use weir_connector_api::sink::Lull;
use weir_connector_api::{BadRecord, CommitControl, Gauges, Result, SinkContext, SinkCut, SinkWriter};
use weir_core::changes::{Inserts, RowKeys};
use weir_core::random::SplitMix64;
use weir_core::{Batch, ChangeKind, Changes, Random, RetryHint, Settings, SinkInput};
use weir_testkit::rules::updating;
use weir_testkit::sink_contract::{SinkHarness, context};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, SystemClock, TestSink, read_rows, schema};

use crate::ElasticsearchSink;
use crate::bulk::Sender;
use crate::mock::Mock;
use crate::settings::SinkSettings;

pub const ROWS: &str = "id STRING, n BIGINT";

/// `more` has `name=value`, separated by blanks. Commas make a list.
pub fn settings(hosts: &str, more: &str) -> SettingsMap {
    let value = |text: &str| {
        if text.contains(',') { weir_connector_spec::texts(text.split(',')) } else { text.into() }
    };
    let all = format!("hosts={hosts} index=t backoff_delay=1ms {more}");
    all.split(' ')
        .filter_map(|of| of.split_once('='))
        .map(|(name, of)| (name.to_owned(), value(of)))
        .collect()
}

pub fn parsed(hosts: &str, more: &str) -> SinkSettings {
    SinkSettings::read(&Settings::new("", &settings(hosts, more)))
}

/// Each row begins with its kind.
pub fn changes(columns: &str, rows: &str) -> Batch {
    let kind = |row: &str| (0..4).find(|kind| row.starts_with(ChangeKind::from_i8(*kind).unwrap().symbol()));
    let mut arrays = read_rows(&schema(&format!("kind STRING, {columns}")), rows).columns()[1..].to_vec();
    arrays.push(Arc::new(Int8Array::from_iter(rows.split(" | ").map(kind))));
    Batch::new(RecordBatch::try_new(updating(columns), arrays).unwrap(), 0)
}

/// A writer that sends at once.
pub struct Direct {
    writer: Box<dyn SinkWriter>,
    columns: &'static str,
    gauges: Gauges,
}

impl Direct {
    pub async fn open(hosts: &str, more: &str, columns: &'static str) -> Direct {
        let usual = context(&settings(hosts, &format!("delivery=at_least_once {more}")), 1);
        let (gauges, clock) = (usual.gauges.clone(), Arc::new(SystemClock::default()));
        let writer = ElasticsearchSink.writer(SinkContext { input: updating(columns), clock, ..usual });
        Direct { writer: writer.await.unwrap(), columns, gauges }
    }

    pub async fn send(&mut self, rows: &str) -> Result<Vec<BadRecord>> {
        let mut bad = self.writer.write(changes(self.columns, rows)).await?;
        bad.extend(self.writer.write_held_rows(Lull::NothingInFlight).await?);
        self.writer.prepare(SinkCut::End).await.map(|_| bad)
    }

    fn warnings(&self) -> Vec<&'static str> {
        self.gauges.warnings().into_iter().map(|(code, _)| code).collect()
    }
}

/// The risks of a submission, or its refusal.
pub async fn submit(hosts: &str, more: &str) -> Result<String, String> {
    let input = if more.contains("key=id") { updating(ROWS) } else { schema(ROWS) };
    let checked = ElasticsearchSink.configured(&settings(hosts, more)).preflight(&input).await;
    checked.map(|risks| risks.concat()).map_err(|error| error.message)
}

#[track_caller]
pub fn assert_says(text: impl ToString, part: &str) {
    assert!(text.to_string().contains(part), "'{part}' is not in: {}", text.to_string());
}

#[tokio::test]
async fn ids_and_indexes_are_those_of_flink() {
    let day = "key=a index=t-{a|yyyy.MM.dd} time_zone=+08:00";
    for (columns, more, row, place) in [
        ("a STRING, b INT, c BOOLEAN", "key=b,a,c key_delimiter=$", "x 7 true", "t/7$x$true"),
        ("a TIMESTAMP, b TIMESTAMP", "key=a,b", "0 1.5", "t/1970-01-01T00:00_1970-01-01T00:00:01.500"),
        (
            "a DATE, b TIME",
            "key=a,b index={a|}-{b|HH}-{a}",
            r#""1970-01-03" "10:00:00""#,
            "1970_01_03-10-2/1970-01-03_10:00",
        ),
        ("a DOUBLE, b DOUBLE, c FLOAT", "key=a,b,c", "10000000 0.00012 3", "t/1.0E7_1.2E-4_3.0"),
        ("a DECIMAL(5, 2), b STRING, c INT", "key=a index={b|2}-{c}", "1.5 äöü -", "äö-null/1.50"),
        ("a TIMESTAMP", day, "72000", "t-1970.01.02/1970-01-01T20:00"),
        ("a TIMESTAMP", &format!("{day} local_columns=a"), "72000", "t-1970.01.01/1970-01-01T20:00"),
    ] {
        let mock = Mock::start().await;
        Direct::open(&mock.url, more, columns).await.send(&format!("+I {row}")).await.unwrap();
        assert_eq!(mock.documents()[0].split(' ').next(), Some(place));
    }
}

#[test]
fn clock_names_an_index_in_the_zone_of_the_job() {
    let (map, mut name) = (settings("h", "index=t-{NOW()|dd-HH} time_zone=-02:00"), String::new());
    let pattern = crate::index::IndexPattern::read(&Settings::new("", &map), &schema(ROWS));
    pattern.namer(&read_rows(&schema(ROWS), "a 1"), 3_600_000_000).unwrap()(0, &mut name).unwrap();
    assert_eq!(name, "t-31-23");
}

#[test]
fn settings_are_checked_and_a_row_that_may_move_needs_its_old_values() {
    let upserts = Changes::Upsert { keys: RowKeys::one(&["id".to_owned()]), inserts: Inserts::New };
    let describe = |more: &str| {
        let map = settings("h:1", more);
        let reader = Settings::new("", &map);
        let takes = ElasticsearchSink.describe(&reader, &upserts.annotate(&updating(ROWS))).unwrap().takes;
        (takes, String::from_iter(reader.finish().iter().map(ToString::to_string)))
    };
    assert_eq!(describe("key=id index=t-{id}"), (SinkInput::AnyChanges, String::new()));
    assert_eq!(describe("key=id index=t-{n}"), (SinkInput::FullChanges, String::new()));
    for (more, problem) in [
        ("index={now()|yyyy}", "would miss its document"),
        ("index={now()|HH:mm}", "it has ':'"),
        ("index={n|yyyy}", "needs a DATE"),
        ("index={m}", "no column 'm'"),
        ("index={n", "has no '}'"),
        ("hosts=http://me:secret@h", "without a login"),
        ("user=me password=secret", "${env:NAME}"),
        ("certificate=/ca.pem", "https://"),
        ("bulk_size=much", "such as 2mb"),
    ] {
        assert_says(describe(more).1, problem);
    }
}

#[tokio::test]
async fn row_without_an_id_or_index_is_a_bad_record() {
    let mock = Mock::start().await;
    let mut sink = Direct::open(&mock.url, "key=id index={at}", "id STRING, at STRING").await;
    let rows = format!(
        r#"+I "" t | +I - t | +I {} t | +U a .tasks | +I a "<t>" | -D a t/u | +I a t"#,
        "x".repeat(513)
    );
    assert_eq!(sink.send(&rows).await.unwrap().len(), 5);
    assert_eq!((mock.documents().len(), sink.warnings()), (1, vec!["update-refused"]));
}

#[tokio::test]
async fn second_key_with_an_id_is_refused_and_deletes_nothing() {
    for (columns, delimiter, first, second) in [
        ("a STRING, b STRING, n INT", "_", "x_y z", "x y_z"),
        ("a STRING, b STRING, n INT", "__", "x_ y", "x _y"),
        ("a INT, b INT, n INT", "", "1 23", "12 3"),
    ] {
        let mock = Mock::start().await;
        let mut sink =
            Direct::open(&mock.url, &format!("key=a,b retries=1 key_delimiter={delimiter}"), columns).await;
        for rows in [format!("+I {first} 1"), format!("+U {first} 2"), format!("-D {second} 3")] {
            sink.send(&rows).await.unwrap();
        }
        assert_says(sink.send(&format!("+I {second} 3")).await.unwrap_err(), "the same id");
        assert_eq!(mock.numbers(), [2]);
        sink.send(&format!("-D {first} 2")).await.unwrap();
        assert!(mock.numbers().is_empty());
        assert_says(sink.send(&format!("+I {first} 4 | +I {second} 5")).await.unwrap_err(), "the same id");
    }
}

#[tokio::test]
async fn update_takes_one_action_and_a_lagging_replica_does_no_harm() {
    let mock = Mock::start().await;
    let send = async |rows| Direct::open(&mock.url, "key=id", ROWS).await.send(rows).await.unwrap();
    send("+I a 1").await;
    let old = mock.state().documents.clone();
    send("+U a 2 | +I b 2 | +I c 2").await;
    assert_eq!(mock.state().requests.len(), 2);
    mock.state().replica = Some(old);
    send("+U a 3 | +U b 4 | -D c 2").await;
    assert_eq!(mock.numbers(), [3, 4]);
}

#[tokio::test]
async fn submission_takes_two_requests_and_the_mapping_holds_up_no_other_documents() {
    let mock = Mock::start().await;
    let rows = Vec::from_iter((0..200).map(|id| format!("+U k{id} 1"))).join(" | ");
    let paths = || std::mem::take(&mut mock.state().paths);
    for _ in 0..2 {
        paths();
        Direct::open(&mock.url, "key=id bulk_actions=100 in_flight=1", ROWS).await.send(&rows).await.unwrap();
    }
    let of_documents = String::from_iter(paths().into_iter().filter(|path| !path.starts_with("/t/")));
    assert_eq!(of_documents, "/_mget/_mget/_bulk/_bulk");
    submit(&mock.url, "key=id").await.unwrap();
    assert_eq!(paths().len(), 2);
}

#[test]
fn own_merge_replaces_maps_and_keeps_the_rest() {
    let old = b"{\"m\":{\"x\":1}, \"o\" : [\n1.10],\"r\":{\"x\":1}}";
    let merged = crate::document::merge(old, br#"{"m":{},"r":{"y":2}}"#, br#"["m"]"#);
    assert_eq!(merged, br#"{"m":{},"r":{"y":2,"x":1},"o":[1.10]}"#);
}

#[tokio::test]
async fn update_keeps_other_fields_even_if_a_flush_parts_its_halves() {
    let (mock, clock) = (Mock::start().await, FakeClock::default());
    Direct::open(&mock.url, "key=id", "id STRING, other INT").await.send("+I a 7 | +I b 8").await.unwrap();
    let usual = context(&settings(&mock.url, "key=id delivery=at_least_once"), 1);
    let context = SinkContext { input: updating(ROWS), clock: Arc::new(clock.clone()), ..usual };
    let mut writer = ElasticsearchSink.writer(context).await.unwrap();
    for (rows, seconds) in [("-U a 1 | -D b 1", 1), ("+U a 1 | -D a 1", 1), ("+I a 2", 3)] {
        writer.write(changes(ROWS, rows)).await.unwrap();
        clock.advance(Duration::from_secs(seconds));
        writer.write_held_rows(Lull::Pause).await.unwrap();
        writer.flush().await.unwrap();
    }
    writer.prepare(SinkCut::End).await.unwrap();
    assert_eq!(mock.documents(), ["t/a {id:a,other:7,n:2}"]);
    Direct::open(&mock.url, "key=id merge=false", ROWS).await.send("+U a 3").await.unwrap();
    assert_eq!(mock.documents(), ["t/a {id:a,n:3}"]);
}

proptest! {
    #![proptest_config(weir_testkit::cases(200))]

    #[test]
    fn index_ends_right_under_overload_lost_answers_and_late_requests(seed: u64) {
        weir_testkit::rules::prove(play(seed));
    }
}

/// Rows come, move between indexes and go. In the end every request arrives once more.
async fn play(seed: u64) {
    let (mock, [mut random, mut of_items, mut of_requests]) =
        (Mock::start().await, [0, 1, 2].map(|at| SplitMix64::new(seed ^ at)));
    mock.state().item_faults = Some(Box::new(move |_| (of_items.below(5) == 0).then_some((429, "rejected"))));
    mock.state().request_faults =
        Some(Box::new(move |_| [429, 504].get(of_requests.below(9) as usize).map(|of| (*of, "busy"))));
    let more = "key=id index=t{at} bulk_actions=2 backoff=constant retries=99";
    let (mut sink, mut table) =
        (Direct::open(&mock.url, more, "id INT, at INT, n INT").await, BTreeMap::new());
    for round in 0..8_usize {
        let mut rows = Vec::new();
        for n in 10 * round..10 * round + 6 {
            let id = random.below(6);
            rows.extend(
                table.remove(&id).map(|(at, n)| format!("{} {id} {at} {n}", ["-U", "-D"][round % 2])),
            );
            if rows.is_empty() || random.below(4) > 0 {
                rows.push(format!("+U {id} {} {n}", table.entry(id).or_insert((random.below(2), n)).0));
            }
        }
        sink.send(&rows.join(" | ")).await.unwrap();
    }
    let mut expected =
        Vec::from_iter(table.iter().map(|(id, (at, n))| format!("t{at}/{id} {{id:{id},at:{at},n:{n}}}")));
    expected.sort();
    assert_eq!(mock.documents(), expected);
    let requests = std::mem::take(&mut mock.state().requests);
    requests.iter().rev().for_each(|late| _ = mock.state().bulk(late));
    assert_eq!(mock.documents(), expected);
}

#[tokio::test]
async fn publisher_that_has_lost_its_lease_does_not_go_on_after_a_conflict() {
    let (mock, control) = (Mock::start().await, CommitControl::default());
    Direct::open(&mock.url, "key=id", ROWS).await.send("+I a 2").await.unwrap();
    let lease = control.clone();
    mock.state().replica = Some(BTreeMap::new());
    mock.state().request_faults =
        Some(Box::new(move |lines| lines.contains("update").then(|| lease.cancel()).and(None)));
    let stale = Sender::open(parsed(&mock.url, ""), Arc::new(SystemClock::default()));
    // This is also the stored form, which must stay readable.
    let piece = crate::piece::read(b"u\"a\"\n\"t\"\n{\"n\":1}\n").unwrap();
    stale.await.unwrap().send(piece, &control).await.unwrap_err();
    assert_eq!(mock.numbers(), [2]);
}

#[tokio::test]
async fn large_request_is_halved_and_a_refused_document_stops_or_is_set_aside() {
    let mock = Mock::start().await;
    mock.state().request_faults = Some(Box::new(|lines| (lines.len() > 2000).then_some((413, ""))));
    let rows =
        String::from_iter((0..99).map(|n| format!("+I x {n} | "))) + &format!("+I {} 99", "x".repeat(2000));
    let send = async |more: &str| {
        let mut sink = Direct::open(&mock.url, &format!("key=n {more}"), ROWS).await;
        sink.send(&rows).await.map(|_| sink.warnings())
    };
    assert_says(send("").await.unwrap_err(), r#"refuses the document "99""#);
    for more in ["ignore_refused=true", "rejects_index=r", "rejects_index=r"] {
        assert_eq!(send(more).await.unwrap(), ["search-document"]);
    }
    assert_eq!((mock.numbers(), mock.documents().len()), (Vec::from_iter(0..99), 100));
    assert_says(&mock.documents()[0], "place:/t/99");
    for fault in [(400, "index_closed_exception"), (429, "cluster_block_exception")] {
        mock.state().item_faults = Some(Box::new(move |_| Some(fault)));
        let error = send("ignore_refused=true retries=1").await.unwrap_err();
        assert_eq!((error.code, error.retry), ("search-unavailable", RetryHint::RestartFromCheckpoint));
        assert_says(error, fault.1);
    }
}

#[tokio::test]
async fn other_hosts_stand_in_for_one_that_fails() {
    let (good, bad) = (Mock::start().await, Mock::start().await);
    bad.state().request_faults = Some(Box::new(|_| Some((502, ""))));
    let hosts = format!("{},{},{}/", weir_testkit::reserved_address(), bad.url, good.url);
    let mut sink = Direct::open(&hosts, "retries=0 path_prefix=/behind/proxy/", ROWS).await;
    for _ in 0..6 {
        sink.send("+I a 1").await.unwrap();
    }
    assert_eq!((good.numbers().len(), bad.state().requests.len()), (6, 1));
    good.state().request_faults = Some(Box::new(|_| Some((503, ""))));
    assert_eq!(sink.send("+I a 1").await.unwrap_err().retry, RetryHint::RestartFromCheckpoint);
}

#[tokio::test]
async fn missing_index_is_refused_only_if_the_server_would_not_create_it() {
    let mock = Mock::start().await;
    assert_eq!((submit(&mock.url, "").await, mock.state().indexes.len()), (Ok(String::new()), 0));
    mock.state().creates_none = true;
    assert_says(submit(&mock.url, "key=id").await.unwrap_err(), "create the index");
    assert_says(submit(&mock.url, "index=t-{id}").await.unwrap(), "the job stops");
    assert_says(submit(&mock.url, "path_prefix=wrong").await.unwrap_err(), "prefix of paths");
    assert_says(submit(&weir_testkit::reserved_address().to_string(), "").await.unwrap(), "not checked");
    let allowed = ["a1", "a2", "b"].map(|index| crate::inspect::creates("-a1, +a*", index));
    assert_eq!(allowed, [false, true, false]);
}

#[tokio::test]
async fn output_of_a_savepoint_goes_once_to_the_index_of_the_new_job() {
    let mock = Mock::start().await;
    let mut first = SinkHarness::open(&ElasticsearchSink, settings(&mock.url, ""), 1).await;
    first.write(0, vec![7]).await;
    let savepoint = first.savepoint().await;
    for job in [1, 2] {
        SinkHarness::begin_with(&ElasticsearchSink, settings(&mock.url, "index=trial"), (&savepoint, job))
            .await;
    }
    assert_eq!(mock.numbers(), [7]);
    assert_says(&mock.documents()[0], "trial/");
}
