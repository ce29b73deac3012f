//! Glue and S3 Tables, against a mock that botocore checks the signatures of.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use weir_connector_api::catalog::{CatalogFactory, CatalogTable, Properties, TableCatalog};
use weir_connector_api::{Result, SystemClock};
use weir_connector_spec::written_secret::carried;
use weir_s3::S3Environment;

use crate::catalog::{Backend, Table};
use crate::commit_tests::metadata_of;
use crate::maintenance;
use crate::rest::Rest;
use crate::sink_settings::SinkSettings;
use crate::sql_catalog::IcebergCatalogs;
use crate::store::Store;
use crate::test_table::{TestTable, assert_fails};

const ARN: &str = "arn:aws:s3tables:eu-west-1:123456789012:bucket/lake";
const PREFIX: &str = "arn%3Aaws%3As3tables%3Aeu-west-1%3A123456789012%3Abucket%2Flake";
const TOKEN: &str = "token-of-the-session";
const GLUE: (&str, &str) = ("catalog-impl", "org.apache.iceberg.aws.glue.GlueCatalog");
const S3_TABLES: (&str, &str) = ("catalog-impl", "software.amazon.s3tables.iceberg.S3TablesCatalog");

#[derive(Default)]
struct Mock {
    /// The method, the target, the headers and the body of each request.
    requests: Vec<Json>,
    properties: Json,
}

type Shared = Arc<Mutex<Mock>>;

async fn answer(
    State(mock): State<Shared>,
    request: Request,
) -> (StatusCode, [(&'static str, &'static str); 1], String) {
    let (head, body) = request.into_parts();
    let body = String::from_utf8(axum::body::to_bytes(body, usize::MAX).await.unwrap().to_vec()).unwrap();
    let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
    let mut mock = mock.lock();
    mock.requests.push(json!([head.method.as_str(), head.uri.to_string(), Json::from_iter(headers), body]));
    let mut metadata = metadata_of(3, &mock.properties);
    metadata["location"] = json!("s3://a1--table-s3");
    let (status, body) = match head.uri.path().rsplit('/').next().unwrap() {
        "config" => (200, json!({ "defaults": { "prefix": PREFIX }, "overrides": {} })),
        "placed" => (200, json!({ "properties": { "location": "s3a://own/place/" } })),
        "bare" => (404, json!({})),
        "denied" => (403, json!({ "message": format!("the signature of {TOKEN} is wrong") })),
        _ => (200, json!({ "metadata": metadata })),
    };
    (StatusCode::from_u16(status).unwrap(), [("x-amzn-errortype", "Any")], body.to_string())
}

async fn start() -> (Shared, String) {
    let mock = Arc::new(Mutex::new(Mock { requests: Vec::new(), properties: json!({}) }));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let router = axum::Router::new().fallback(answer).with_state(mock.clone());
    tokio::spawn(axum::serve(listener, router).into_future());
    (mock, server)
}

/// A catalog with a key of its own.
fn open(options: &[(&str, &str)]) -> Result<Box<dyn TableCatalog>> {
    let key =
        [("rest.access-key-id", "id"), ("rest.secret-access-key", "hush"), ("rest.session-token", TOKEN)];
    let all = key.iter().chain(options).map(|(key, value)| ((*key).to_owned(), carried(key, value)));
    IcebergCatalogs.open(&Properties::from_iter(all))
}

fn last(mock: &Shared) -> Json {
    mock.lock().requests.last().unwrap().clone()
}

#[tokio::test]
async fn signatures_for_s3_tables_are_those_of_botocore() {
    const VERIFY: &str = "
import json, sys, urllib.parse
from botocore import auth, awsrequest, credentials
signer = auth.SigV4Auth(credentials.Credentials('id', 'hush'), 's3tables', 'eu-west-1')
for method, target, headers, body in json.loads(sys.argv[2]):
    names = headers['authorization'].split('SignedHeaders=')[1].split(',')[0].split(';')
    signed = {name: headers[name] for name in names if name != 'x-amz-content-sha256'}
    path, _, query = target.partition('?')
    request = awsrequest.AWSRequest(method, sys.argv[1] + path, signed, body.encode(), dict(urllib.parse.parse_qsl(query)))
    request.headers['x-amz-content-sha256'] = signer.payload(request)
    request.context['timestamp'] = headers['x-amz-date']
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    print(method, headers['authorization'].endswith(signature) and 'x-amz-security-token' in names)";
    let (mock, server) = start().await;
    let options = [S3_TABLES, ("warehouse", ARN), ("s3tables.endpoint", &server), ("token", "own")];
    let catalog = open(&options).unwrap();
    catalog.create_table("nörd db", "t", &CatalogTable::default()).await.unwrap();
    assert!(!last(&mock)[3].as_str().unwrap().contains("location"));
    assert_eq!(last(&mock)[2]["original-authorization"], "Bearer own");
    catalog.drop_table("db", "t").await.unwrap();
    assert_eq!(last(&mock)[1], format!("/iceberg/v1/{PREFIX}/namespaces/db/tables/t?purgeRequested=true"));
    let requests = json!(mock.lock().requests).to_string();
    let verdicts = weir_testkit::python::run(VERIFY, &[&server, &requests]);
    assert_eq!(verdicts, "GET True\nPOST True\nGET True\nDELETE True\n");
    assert_fails(catalog.table("db", "denied").await, "iceberg-catalog", "the signature of *** is wrong");
}

#[tokio::test]
async fn user_and_password_go_with_a_signature() {
    let (mock, server) = start().await;
    let signed = [("uri", &*server), ("rest.sigv4-enabled", "true"), ("client.region", "a")];
    let login =
        [("rest.auth.type", "basic"), ("rest.auth.basic.username", "u"), ("rest.auth.basic.password", "p")];
    open(&[signed, login].concat()).unwrap().databases().await.unwrap();
    assert_eq!(last(&mock)[2]["original-authorization"], "Basic dTpw");
    assert!(last(&mock)[2]["authorization"].as_str().unwrap().starts_with("AWS4-HMAC-SHA256"));
}

#[tokio::test]
async fn glue_gets_the_location_of_a_new_table() {
    let (mock, server) = start().await;
    let glue = [GLUE, ("glue.endpoint", &server), ("client.region", "eu-north-1")];
    let with_root =
        open(&[&glue[..], &[("warehouse", "s3://root/lake/"), ("glue.id", "42")]].concat()).unwrap();
    let table = CatalogTable::default();
    for (database, location) in [("placed", "s3://own/place/t"), ("bare", "s3://root/lake/bare.db/t")] {
        with_root.create_table(database, "t", &table).await.unwrap();
        assert_eq!(
            serde_json::from_str::<Json>(last(&mock)[3].as_str().unwrap()).unwrap()["location"],
            location
        );
    }
    assert_eq!(mock.lock().requests[0][1], "/iceberg/v1/config?warehouse=42");
    assert!(last(&mock)[2]["authorization"].as_str().unwrap().contains("/eu-north-1/glue/aws4_request"));
    with_root.drop_table("db", "t").await.unwrap();
    assert!(last(&mock)[1].as_str().unwrap().ends_with("purgeRequested=false"));
    let without_root = open(&glue).unwrap();
    assert_fails(without_root.create_table("bare", "t", &table).await, "iceberg-table", "needs a location");
}

/// Reading settings sends nothing.
#[test]
fn service_and_region_follow_from_the_address() {
    let table = TestTable { settings: Default::default(), environment: S3Environment::default() };
    let described = |table: TestTable| {
        let access = SinkSettings::of(&table.settings).access;
        let signing = access.signed.unwrap().signing;
        format!("{} {} {} {}", access.uri, signing.service(), signing.region(), signing.is_amazon())
    };
    let of_bucket = table.with("catalog_type", "s3tables").with("warehouse", ARN);
    assert_eq!(
        described(of_bucket),
        "https://s3tables.eu-west-1.amazonaws.com/iceberg s3tables eu-west-1 true"
    );
    let signed = table.with("auth_type", "sigv4");
    let glue = "https://glue.us-east-2.amazonaws.com/iceberg";
    assert_eq!(described(signed.with("uri", glue)), format!("{glue} glue us-east-2 true"));
    let other = signed.with("uri", "https://glue.example.invalid").with("signing_region", "a");
    assert_eq!(described(other), "https://glue.example.invalid execute-api a false");
    for (host, service) in [("vpce-1.execute-api.eu-west-1.vpce", "execute-api"), ("ec2.eu-west-1", "ec2")] {
        let uri = format!("https://{host}.amazonaws.com");
        assert_eq!(described(signed.with("uri", &*uri)), format!("{uri} {service} eu-west-1 false"));
    }
}

/// Opening a catalog sends nothing.
#[test]
fn wrong_options_are_refused_with_the_cure() {
    let plain = [("uri", "http://catalog.invalid"), ("rest.sigv4-enabled", "true"), ("client.region", "a")];
    open(&plain).expect("a key of its own may sign without TLS");
    let mut of_process = Properties::from_iter(plain.map(|(key, value)| (key.to_owned(), value.to_owned())));
    assert_fails(IcebergCatalogs.open(&of_process), "iceberg-catalog", "it is not encrypted");
    of_process.insert("aws.allow-http".to_owned(), "true".to_owned());
    IcebergCatalogs.open(&of_process).expect("is allowed");
    for (options, words) in [
        (&plain[..1], "is for signed requests"),
        (&[S3_TABLES, ("warehouse", "s3://lake")], "the ARN of a table bucket"),
        (&[GLUE, ("warehouse", "42"), ("client.region", "a")], "'glue.id'"),
        (&[GLUE, ("client.region", "a.invalid/")], "letters, digits and dashes"),
    ] {
        assert_fails(open(options), "iceberg-catalog", words);
    }
}

#[tokio::test]
async fn table_bucket_is_left_to_its_service() {
    let (mock, server) = start().await;
    let environment = S3Environment::of(weir_testkit::s3_server::credentials("process", "dummy"));
    let table =
        TestTable { settings: Default::default(), environment }.with("uri", &*server).with("table", "t");
    let access =
        SinkSettings::of(&table.with("s3.endpoint", &*server).with("s3.path-style-access", true).settings)
            .access;
    let rest = Rest::connect(&access, Arc::new(SystemClock::default())).await.unwrap();
    let load = async || -> Table { rest.load(&access.name).await.unwrap().unwrap() };
    assert_eq!(maintenance::risk(&load().await), None);
    mock.lock().properties = json!({ "history.expire.max-snapshot-age-ms": "1" });
    let loaded = load().await;
    assert!(maintenance::expired(&loaded, i64::MAX).is_none());
    assert!(maintenance::risk(&loaded).unwrap().contains("remove the property 'history.expire.max-snapshot"));
    let store = Store::open(&loaded, &access.s3, Some(&table.environment)).await.unwrap();
    store.delete(&loaded.path("data", "unused.parquet")).await.unwrap();
    assert_eq!(last(&mock)[0], "GET");
}
