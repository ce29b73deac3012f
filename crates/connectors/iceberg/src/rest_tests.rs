//! Logins, vended keys and pages, which the reference catalog lacks, against a mock catalog and bucket.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use weir_connector_api::catalog::CatalogFactory;
use weir_connector_spec::written_secret::carried;
use weir_core::{Clock, RetryHint, Value};
use weir_s3::S3Environment;
use weir_testkit::FakeClock;

use crate::access::Access;
use crate::catalog::Backend;
use crate::commit_tests::metadata_of;
use crate::definition::check_appends;
use crate::rest::Rest;
use crate::sink_settings::SinkSettings;
use crate::sql_catalog::IcebergCatalogs;
use crate::store::Store;
use crate::test_table::{TestTable, assert_fails};

#[derive(Default)]
pub struct Mock {
    logins: usize,
    /// The statuses of the next requests other than logins, from the end.
    refusals: Vec<u16>,
    table: Json,
    /// The address and the headers of the last of them.
    last: String,
}

type Shared = Arc<Mutex<Mock>>;

async fn answer(
    State(mock): State<Shared>,
    request: Request,
) -> (StatusCode, [(&'static str, &'static str); 1], String) {
    let (head, body) = request.into_parts();
    axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let (mut mock, mut status) = (mock.lock(), 200);
    let body = match (head.uri.path().rsplit('/').next().unwrap(), head.uri.query()) {
        ("tokens", _) => {
            mock.logins += 1;
            json!({ "access_token": format!("token{}", mock.logins), "expires_in": 100 })
        }
        ("config", _) => json!({ "defaults": { "prefix": "default", "s3.path-style-access": "true" } }),
        ("namespaces", None) => json!({ "namespaces": [["a"]], "next-page-token": "x&y" }),
        ("namespaces", Some("pageToken=x%26y")) => json!({ "namespaces": [["b"]] }),
        _ => {
            (status, mock.last) =
                (mock.refusals.pop().unwrap_or(200), format!("{} {:?}", head.uri, head.headers));
            if status == 200 { mock.table.clone() } else { json!({ "error": mock.last }) }
        }
    };
    (StatusCode::from_u16(status).unwrap(), [("etag", "1")], body.to_string())
}

pub async fn start() -> (Shared, String, TestTable) {
    let (mock, listener) = (Shared::default(), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let uri = format!("http://{}", listener.local_addr().unwrap());
    mock.lock().table = json!({ "metadata": metadata_of(1, &json!({})) });
    tokio::spawn(
        axum::serve(listener, axum::Router::new().fallback(answer).with_state(mock.clone())).into_future(),
    );
    let environment = S3Environment::of(weir_testkit::s3_server::credentials("process", "dummy"));
    let table = TestTable { settings: Default::default(), environment }.with("uri", &*uri).with("table", "t");
    (mock, uri, table)
}

async fn connect(table: &TestTable, clock: &FakeClock) -> (Rest, Access) {
    let access = SinkSettings::of(&table.settings).access;
    (Rest::connect(&access, Arc::new(clock.clone())).await.expect("connects"), access)
}

#[track_caller]
fn assert_sent(mock: &Shared, parts: &[&str]) {
    let last = mock.lock().last.clone();
    assert!(parts.iter().all(|part| last.contains(part)), "{last}");
}

#[tokio::test]
async fn token_lasts_until_it_expires_or_is_refused() {
    let ((mock, _, table), clock) = (start().await, FakeClock::default());
    let (rest, access) = connect(&table.with("credential", &*carried("secret", "me:hush")), &clock).await;
    for (seconds, refusal, token) in
        [(0, 200, 1), (80, 200, 1), (15, 200, 2), (0, 401, 3), (0, 419, 4), (0, 403, 5)]
    {
        clock.advance(Duration::from_secs(seconds));
        mock.lock().refusals = vec![refusal];
        rest.load(&access.name).await.expect("loads");
        assert_sent(&mock, &[&format!("Bearer token{token}")]);
    }
    mock.lock().refusals = vec![401; 2];
    assert_fails(rest.load(&access.name).await, "iceberg-catalog", "Bearer ***");
    assert_eq!(rest.namespaces(&[]).await.unwrap(), ["a", "b"]);
}

#[tokio::test]
async fn throttled_request_is_repeated_and_a_forbidden_one_may_pass() {
    let (mock, _, table) = start().await;
    let catalog = table.catalog().await;
    mock.lock().refusals = vec![429; 2];
    let loaded = catalog.load().await.expect("loads").expect("is there");
    mock.lock().refusals = vec![403, 429];
    let error = catalog.commit(&loaded, Vec::new(), Vec::new()).await.unwrap_err();
    assert!(crate::session::is_forbidden(&error), "{error:?}");
    assert_eq!(error.retry, RetryHint::RestartFromCheckpoint);
}

#[tokio::test]
async fn answer_without_metadata_is_told_from_a_later_format() {
    let (mock, _, table) = start().await;
    let catalog = table.catalog().await;
    for (answer, reason) in [
        (json!({ "metadata": null }), "has no metadata"),
        (json!({}), "has no metadata"),
        (json!({ "metadata": { "format-version": 9 } }), "a later format version"),
    ] {
        mock.lock().table = answer;
        assert_fails(catalog.load().await, "iceberg-table", reason);
    }
}

#[tokio::test]
async fn requests_have_the_prefix_and_the_headers_of_the_job() {
    let ((mock, _, table), hush) = (start().await, carried("secret", "hush"));
    let headers = Value::from([("Realm", "north".into()), ("X-Key", Value::Text(format!("key {hush}")))]);
    let table = table.with("headers", headers).with("prefix", "a/b?").with("vended_credentials", true);
    let table = table.with("auth_type", "basic").with("user", "me").with("password", &*hush);
    table.load().await;
    assert_sent(&mock, &["/v1/a/b%3F/name", "north", "key hush", "Basic bWU6aHVzaA==", "vended-credentials"]);
    mock.lock().refusals = vec![401];
    assert_fails(table.catalog().await.load().await, "iceberg-catalog", "key ***");
}

#[tokio::test]
async fn token_of_a_table_follows_a_refusal() {
    let (mock, _, table) = start().await;
    mock.lock().table["config"] = json!({ "token": "lent" });
    let table = table.with("token", &*carried("secret", "own"));
    let (catalog, loaded) = (table.catalog().await, table.load().await);
    for (status, sent) in [(200, "Bearer own"), (403, "Bearer lent")] {
        mock.lock().refusals = vec![status];
        catalog.commit(&loaded, Vec::new(), Vec::new()).await.expect("commits");
        assert_sent(&mock, &[sent]);
    }
}

#[tokio::test]
async fn stored_plan_without_a_key_goes_on_appending() {
    let (mock, _, table) = start().await;
    mock.lock().table["metadata"] = metadata_of(1, &json!({ "write.upsert.enabled": "true" }));
    let loaded = table.load().await;
    let check = |of: &TestTable| check_appends(Some(&loaded), &SinkSettings::of(&of.settings));
    check(&table).expect("appends");
    assert_fails(check(&table.with("primary_key", "k")), "iceberg-table", "asks for upserts");
}

#[tokio::test]
async fn bad_request_is_a_conflict_only_if_the_table_has_changed() {
    let (mock, _, table) = start().await;
    let (catalog, loaded) = (table.catalog().await, table.load().await);
    mock.lock().refusals = vec![400, 200, 400];
    assert_fails(catalog.commit(&loaded, Vec::new(), Vec::new()).await, "iceberg-catalog", "400");
    mock.lock().table["metadata"] = metadata_of(2, &json!({}));
    catalog.commit(&loaded, Vec::new(), Vec::new()).await.expect("is tried again");
}

#[tokio::test]
async fn vended_keys_are_chosen_by_prefix_and_renewed() {
    let ((mock, uri, table), clock) = (start().await, FakeClock::default());
    let vend = |number: u32| {
        let key = |id: &str| {
            json!({
                "s3.access-key-id": format!("{id}{number}"), "s3.secret-access-key": "hush",
                "s3.session-token": "session", "s3.endpoint": uri,
                "s3.session-token-expires-at-ms": (clock.wall_unix_us() / 1000 + 100_000).to_string(),
            })
        };
        let listed = [("s3://lake/t/", "near"), ("s3://lake/", "far")];
        let table = &mut mock.lock().table;
        table["storage-credentials"] =
            json!(listed.map(|(prefix, id)| json!({ "prefix": prefix, "config": key(id) })));
        table["config"] = key("any");
    };
    vend(1);
    let table = table.with("s3.endpoint", &*uri).with("s3.path-style-access", true);
    let open = async |table: TestTable| {
        let (rest, access) = connect(&table, &clock).await;
        let loaded = rest.load(&access.name).await.unwrap().unwrap();
        assert!(!format!("{loaded:?}").contains("hush"));
        Store::open(&loaded, &access.s3, Some(&table.environment)).await.expect("opens")
    };
    let signs = async |store: &Store, path: &str, id: &str| {
        store.write(path, "x".into()).await.expect("writes");
        assert_sent(&mock, &[&format!("Credential={id}/")]);
    };
    let (store, path) = (open(table.with("vended_credentials", true)).await, "s3a://lake/t/x");
    vend(2);
    for (path, id) in [(path, "near1"), ("s3://lake/x", "far1"), ("s3://other/x", "any1")] {
        signs(&store, path, id).await;
        assert_sent(&mock, &["\"session\""]);
    }
    clock.advance(Duration::from_secs(60));
    mock.lock().refusals = vec![503];
    signs(&store, path, "near1").await;
    clock.advance(Duration::from_secs(20));
    signs(&store, path, "near2").await;
    vend(3);
    mock.lock().refusals = vec![400];
    signs(&store, path, "near3").await;
    mock.lock().refusals = vec![403];
    assert_fails(store.write(path, "x".into()).await, "iceberg-io", "***");
    let unasked = open(table.clone()).await;
    signs(&unasked, path, "process").await;
    for id in ["near3", "process"] {
        mock.lock().refusals = vec![403];
        for _ in 0..2 {
            signs(&unasked, path, id).await;
        }
    }
    signs(&open(table.with("vended_credentials", false)).await, path, "process").await;
    mock.lock().table["metadata"]["location"] = json!("s3://lake/t");
    let environment = S3Environment::of([("AWS_EC2_METADATA_DISABLED".to_owned(), "true".to_owned())]);
    signs(&open(TestTable { environment, ..table.clone() }).await, path, "near3").await;
    let own = carried("secret", "own");
    signs(&open(table.with("access_key_id", &*own).with("secret_access_key", &*own)).await, path, "own")
        .await;
}

#[tokio::test]
async fn lent_key_is_first_after_a_fallback_and_in_a_created_catalog() {
    let (mock, uri, table) = start().await;
    mock.lock().table["config"] = json!({ "s3.access-key-id": "lent", "s3.secret-access-key": "dummy" });
    let table = table.with("s3.endpoint", &*uri).with("s3.path-style-access", true);
    for (table, mut refusals) in [(table.clone(), vec![403]), (table.with("vended_first", true), vec![])] {
        let (catalog, s3) = (table.catalog().await, SinkSettings::of(&table.settings).access.s3);
        for _ in 0..2 {
            let loaded = catalog.load().await.unwrap().unwrap();
            assert!(!mock.lock().last.contains("delegation"));
            let store = Store::open(&loaded, &s3, Some(&table.environment)).await.unwrap();
            mock.lock().refusals = std::mem::take(&mut refusals);
            store.write("s3://lake/x", "x".into()).await.expect("writes");
            assert_sent(&mock, &["Credential=lent/"]);
        }
    }
    let catalog = IcebergCatalogs.open(&[("uri".to_owned(), uri)].into()).expect("opens");
    assert_eq!(catalog.table("db", "t").await.unwrap().unwrap().options["vended-first"], "true");
}

/// Opening a store sends it no request.
#[tokio::test]
async fn catalog_names_the_endpoint_only_for_its_own_keys() {
    let (mock, _, table) = start().await;
    mock.lock().table["metadata"]["location"] = json!("s3://lake/t");
    mock.lock().table["config"] = json!({ "s3.endpoint": "wrong", "s3.access-key-id": "lent" });
    let open = async |table: &TestTable| {
        let access = SinkSettings::of(&table.settings).access;
        Store::open(&table.load().await, &access.s3, Some(&table.environment)).await
    };
    let asking = table.with("vended_credentials", true);
    open(&asking).await.expect("ignores it");
    mock.lock().table["config"]["s3.secret-access-key"] = json!("dummy");
    open(&table).await.expect("keeps the endpoint of the job");
    assert_fails(open(&asking).await, "iceberg-table", "s3.endpoint");
}
