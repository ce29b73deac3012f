//! The sink against dynalite, behind a mock that adds what the emulator omits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use arrow_schema::SchemaRef;
use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::{Value as Json, json};
use weir_connector_api::SinkContext;
use weir_connector_spec::texts;
use weir_core::{Batch, Settings, Value};
use weir_testkit::aws_emulator::{self, Request, mock, refusal};
use weir_testkit::rules::{Outcome, SinkCheck, updating};
use weir_testkit::sink_contract::{SinkHarness, SinkStep, context, key_of, script};
use weir_testkit::source_contract::read_target;
use weir_testkit::{AwsEmulator, TestSink, read_rows, schema};

use crate::DynamoDbSink;
use crate::publish::{DELETED, VERSION};

pub const DELIVERIES: [&str; 2] = ["exactly_once", "at_least_once"];
type Answer = (u16, Json);
type Fault = Box<dyn Fn(&AwsEmulator, &Request) -> Option<Answer> + Send>;

/// A table, and the settings of its sink.
pub struct Site {
    pub server: Arc<AwsEmulator>,
    pub settings: BTreeMap<String, Value>,
    fault: Arc<Mutex<Option<Fault>>>,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Site {
    pub async fn new(key: &[(&str, &str)], delivery: &str) -> Site {
        let mut site = Site {
            server: Arc::new(AwsEmulator::dynamodb()),
            settings: [("key".to_owned(), texts(key.iter().map(|part| part.0)))].into(),
            fault: Arc::default(),
            requests: Arc::default(),
        };
        site.server.create_table("items", key);
        let (server, fault, requests) = (site.server.clone(), site.fault.clone(), site.requests.clone());
        let front = mock(move |request| {
            requests.lock().push(request.clone());
            let faulty = fault.lock().as_ref().and_then(|fault| fault(&server, &request));
            faulty.unwrap_or_else(|| server.try_call(&request.action, &request.body))
        });
        let access = aws_emulator::settings(&front.await);
        site.settings.extend(access.map(|(name, value)| (name.to_owned(), Value::Text(value))));
        site.with("table", "items").with("delivery", delivery)
    }

    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Site {
        self.settings.insert(name.to_owned(), value.into());
        self
    }

    pub fn disturb(&self, fault: impl Fn(&AwsEmulator, &Request) -> Option<Answer> + Send + 'static) {
        *self.fault.lock() = Some(Box::new(fault));
    }

    /// Lets the table claim an index on the text `v`.
    pub fn add_index(&self) {
        self.disturb(|server, request| {
            let mut told =
                (request.action == "DescribeTable").then(|| server.call("DescribeTable", &request.body))?;
            told["Table"]["GlobalSecondaryIndexes"] =
                json!([{"KeySchema": [{"AttributeName": "v", "KeyType": "HASH"}]}]);
            Some((200, told))
        });
    }

    /// The values of each item, sorted.
    pub fn rows(&self) -> Vec<String> {
        let row = |item: &Json| {
            let own = item.as_object().unwrap().iter().filter(|(name, _)| *name != VERSION);
            let values = own.map(|(_, value)| value["S"].as_str().or(value["N"].as_str()).unwrap_or("-"));
            Vec::from_iter(values).join(" ")
        };
        let items = self.server.items(self.settings["table"].as_text().unwrap());
        let mut rows = Vec::from_iter(items.iter().filter(|item| item[DELETED].is_null()).map(row));
        rows.sort();
        rows
    }

    pub fn check(&self, input: SchemaRef) -> SinkCheck<'_, impl AsyncFn() -> Vec<String>> {
        SinkCheck::new(&DynamoDbSink, self.settings.clone(), input, async || self.rows())
    }
}

fn last_of_each_key(rows: &[i64]) -> Vec<String> {
    let last = BTreeMap::from_iter(rows.iter().map(|row| (key_of(*row), row)));
    last.iter().map(|(key, row)| format!("{key} {row}")).collect()
}

#[test]
fn table_shows_exactly_the_published_rows_whatever_fails() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (site, cases) =
        (Mutex::new(runtime.block_on(Site::new(&[("k", "N")], DELIVERIES[0]))), AtomicUsize::new(0));
    let config = ProptestConfig {
        max_shrink_iters: 20,
        ..ProptestConfig::with_cases(weir_testkit::quick_or_long(12, 200))
    };
    let checked = TestRunner::new(config).run(&(script(50), any::<bool>()), |(steps, ends_twice)| {
        let (mut site, table) = (site.lock(), format!("case-{}", cases.fetch_add(1, SeqCst)));
        site.server.create_table(&table, &[("k", "N")]);
        site.settings.insert("table".to_owned(), Value::Text(table));
        runtime.block_on(async {
            let mut sink = SinkHarness::open(&DynamoDbSink, site.settings.clone(), 2).await;
            let look = |sink: &SinkHarness<'_>| {
                assert_eq!(site.rows(), last_of_each_key(&sink.covered[..sink.published_rows]));
            };
            sink.run(&steps, look).await;
            sink.end(ends_twice).await;
            assert_eq!(site.rows(), last_of_each_key(&sink.covered));
        });
        Ok(())
    });
    checked.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn late_requests_set_nothing_back_and_other_jobs_write_on() {
    let site = Site::new(&[("k", "N")], DELIVERIES[0]).await;
    let mut sink = SinkHarness::open(&DynamoDbSink, site.settings.clone(), 1).await;
    sink.write(0, vec![100]).await;
    let savepoint = sink.savepoint().await;
    let round = [
        SinkStep::Write { subtask: 0, rows: 1 },
        SinkStep::Checkpoint { completes: true },
        SinkStep::Publish { twice: false },
    ];
    // The number of the checkpoint gets a second digit.
    sink.run(&Vec::from_iter(round.into_iter().cycle().take(60)), |_| ()).await;
    repeat_backwards(&site);
    assert_eq!(site.rows(), ["0 15", "1 16", "2 17", "3 18", "4 19"]);
    for job in 1..6 {
        let mut next = SinkHarness::begin_with(&DynamoDbSink, site.settings.clone(), (&savepoint, job)).await;
        assert_eq!(site.rows()[0], "0 100");
        next.write(0, vec![200]).await;
        next.end(false).await;
        repeat_backwards(&site);
        assert_eq!(site.rows()[0], "0 200");
    }
}

fn repeat_backwards(site: &Site) {
    for request in site.requests.lock().drain(..).rev() {
        site.server.try_call(&request.action, &request.body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_delete_removes_no_newer_item_and_late_put_does_not_pass_a_tombstone() {
    for (tombstones, before) in [(false, "-D 1 a"), (true, "-D 1 a | +I 2 a")] {
        let site = Site::new(&[("k", "N")], DELIVERIES[0]).await.with("tombstones", tombstones);
        let check = site.check(updating("k INT, v STRING"));
        check.migration(before, async || (), "+I 1 b | -D 2 a", &["1 b"]).await;
        repeat_backwards(&site);
        assert_eq!(site.rows(), ["1 b"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_update_brings_no_deleted_item_back() {
    let (site, input) = (Site::new(&[("k", "N")], DELIVERIES[0]).await, updating("k INT, v STRING"));
    site.check(input.clone()).values("+I 1 a", &["1 a"]).await;
    site.requests.lock().clear();
    site.check(input).migration("-U 1 a | +U 1 b | +U 2 b", async || (), "-D 1 b", &["2 b"]).await;
    repeat_backwards(&site);
    assert_eq!(site.rows(), ["2 b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_are_refused_until_the_user_has_chosen() {
    let site = Site::new(&[("k", "N")], DELIVERIES[0]).await;
    let refuses = |name: &str, value: Value| {
        let mut settings = site.settings.clone();
        settings.insert(name.to_owned(), value);
        let described =
            DynamoDbSink.describe(&Settings::new("out", &settings), &weir_testkit::schema("k STRING"));
        described.unwrap().refuses_deletions.is_some()
    };
    assert_eq!(DELIVERIES.map(|delivery| refuses("delivery", delivery.into())), [true, false]);
    assert_eq!([true, false].map(|choice| refuses("tombstones", choice.into())), [false; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn update_that_a_checkpoint_and_a_restart_split_arrives_or_stops_the_job() {
    for delivery in DELIVERIES {
        let site = Site::new(&[("k", "N")], delivery).await;
        let check = || site.check(updating("k INT, x DOUBLE"));
        let (before, stop) = ("+I 1 2 | -U 1 2", Outcome::Stops("already passed on"));
        check().history(before, async || (), "+U 1 3", Outcome::GoesOn(&["1 3"])).await;
        if delivery == DELIVERIES[0] {
            repeat_backwards(&site);
            assert_eq!(site.rows(), ["1 3"]);
        }
        check().history(before, async || (), "+U 1 NaN", stop).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_unanswered_and_unprocessed_items_arrive() {
    for delivery in DELIVERIES {
        let (site, count) = (Site::new(&[("k", "N")], delivery).await, AtomicUsize::new(0));
        let fault = move |server: &AwsEmulator, Request { action, body, .. }: &Request| match (action
            != "DescribeTable")
            .then(|| count.fetch_add(1, SeqCst))?
        {
            0 => Some(refusal("ProvisionedThroughputExceededException")),
            1 => Some((500, server.call(action, body))),
            _ => {
                let all = body["RequestItems"]["items"].as_array()?;
                assert!(all.len() <= 25);
                let (taken, left) = all.split_at_checked(10)?;
                server.call(action, &json!({"RequestItems": {"items": taken}}));
                Some((200, json!({"UnprocessedItems": {"items": left}})))
            }
        };
        let rows = Vec::from_iter((0..120).map(|row| format!("{} {row}", row % 60)));
        let shown = Vec::from_iter(rows[60..].iter().map(String::as_str));
        let check = site.check(schema("k INT, n INT"));
        check.migration("0 0", async || site.disturb(fault), &rows.join("|"), &shown).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_bad_records_exactly_beyond_the_limits() {
    let site = Site::new(&[("k", "S"), ("s", "S")], DELIVERIES[1]).await.with("ignore_nulls", true);
    let input = schema("k STRING, s STRING, x ARRAY<DOUBLE>, v STRING");
    let opening = DynamoDbSink.writer(SinkContext { input: input.clone(), ..context(&site.settings, 1) });
    let mut writer = opening.await.unwrap();
    let large = |bytes| format!("a b [-1.5,1200,0] {}", "x".repeat(bytes));
    for (row, reason) in [
        (format!("{} {} [2e-130,-9.9e125] -", "é".repeat(1024), "x".repeat(1024)), None),
        (format!("{}x b - -", "é".repeat(1024)), Some("'k' has 2049 bytes")),
        (format!("a {} - -", "x".repeat(1025)), Some("'s' has 1025 bytes")),
        (r#""" b - -"#.to_owned(), Some("'k' has 0 bytes")),
        ("a - - -".to_owned(), Some("the key 's' is null")),
        ("a b [1e126] -".to_owned(), Some("'x' has a number")),
        ("a b [9e-131] -".to_owned(), Some("'x' has a number")),
        (r#"a b ["NaN"] -"#.to_owned(), Some("'x' has a number")),
        (large(409_581), None),
        (large(409_582), Some("the item has 409601 bytes")),
    ] {
        let bad = writer.write(Batch::new(read_rows(&input, &row), 0)).await.unwrap();
        assert_eq!(bad.len(), usize::from(reason.is_some()), "{row:.30}");
        assert!(reason.is_none_or(|reason| format!("{bad:?}").contains(reason)), "{reason:?}");
        writer.flush().await.unwrap();
    }
    let mut items = site.server.items("items");
    items.retain(|item| !item["v"].is_null());
    items[0]["s"] = json!({"S": "bb"});
    let one_byte_more = json!({"TableName": "items", "Item": items[0]});
    assert_eq!((items.len(), site.server.try_call("PutItem", &one_byte_more).0), (1, 400));
}

#[tokio::test(flavor = "multi_thread")]
async fn submission_names_a_wrong_table_key_type_or_right() {
    let mut site = Site::new(&[("k", "N"), ("s", "S")], DELIVERIES[0]).await;
    site.disturb(|_, request| (request.action == "DeleteItem").then(|| refusal("AccessDeniedException")));
    let columns = "k INT, s DATE";
    for (setting, input, told) in [
        (Some(("table", "other")), schema(columns), "does not exist"),
        (Some(("key", "k")), schema(columns), "its key is (k, s), and not (k)"),
        (None, schema("k STRING, s DATE"), "cast the column to a number"),
        (None, updating(columns), "allow dynamodb:DeleteItem"),
    ] {
        let mut settings = site.settings.clone();
        settings.extend(setting.map(|(name, value)| (name.to_owned(), value.into())));
        let error = DynamoDbSink.configured(&settings).preflight(&input).await.unwrap_err();
        assert!(error.message.contains(told), "{error}");
    }
    site.settings.remove("key");
    site.check(schema(columns)).values("1 2026-01-02", &["1 2026-01-02"]).await;
    site.settings.extend(DynamoDbSink.settings_at_submission(&site.settings).await.unwrap());
    let settings = Settings::new("out", &site.settings);
    DynamoDbSink.describe(&settings, &updating(columns));
    assert!(settings.finish()[0].to_string().contains("declare PRIMARY KEY (k, s)"));
}

#[tokio::test(flavor = "multi_thread")]
async fn item_that_only_the_server_refuses_stops_the_job_unless_it_may_be_skipped() {
    let site = Site::new(&[("k", "N")], DELIVERIES[0]).await;
    site.disturb(|_, request| {
        (request.body["Item"]["k"]["N"] == "2").then(|| refusal("ValidationException"))
    });
    site.check(schema("k INT")).faulty_from_start("2", "sink.skip-refused-items").await;
    site.with("skip_refused_items", true).check(schema("k INT")).values("1 | 2 | 3", &["1", "3"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_reads_the_keys_of_items_that_are_not_deleted() {
    let site = Site::new(&[("at", "S"), ("n", "N")], "exactly_once").await;
    let item = |at: &str, n: &str| json!({"at": {"S": at}, "n": {"N": n}, "v": {"S": "x"}});
    let mut tombstone = item("2026-03-01T06:00", "9");
    tombstone[DELETED] = json!({"N": "1"});
    let times = ["2026-03-01T06:00", "2026-03-01T06:00:01.500Z", "noon"];
    for item in times.map(|at| item(at, "1")).into_iter().chain([item(times[0], "-2"), tombstone]) {
        site.server.call("PutItem", &json!({"TableName": "items", "Item": item}));
    }
    let input = schema("n BIGINT, v STRING, at TIMESTAMP");
    let keys = read_target(&DynamoDbSink, &crate::DynamoDbKeys, &site.settings, &input).await;
    let bad = "the key (1, noon) does not fit the sink's, so its row stays";
    assert_eq!(
        keys,
        ["-2,2026-03-01T06:00:00Z", "1,2026-03-01T06:00:00Z", "1,2026-03-01T06:00:01.500Z", bad]
    );
}
