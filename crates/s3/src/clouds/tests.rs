//! Which server and which credentials a client gets. Making one connects to nothing.

use std::time::Duration;

use object_store::azure::AzureConfigKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const CONTAINER: &str = "data@lake.dfs.core.windows.net";

/// Reads `NAME=value NAME=value`.
fn environment(variables: &str) -> S3Environment {
    let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
    S3Environment::of(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
}

fn options(endpoint: &str) -> S3Options {
    let keys = [GS_ENDPOINT, AZURE_ENDPOINT].map(|key| (key.to_owned(), endpoint.to_owned()));
    S3Options::from_config(&keys.into()).unwrap()
}

fn server(cloud: Cloud, endpoint: &str, environment: &S3Environment) -> Server {
    Server::of(cloud, CONTAINER, (&options(endpoint), environment)).unwrap().unwrap()
}

fn limits(time: Duration) -> RequestLimits {
    RequestLimits {
        call_deadline: time,
        request_timeout: time,
        connect_timeout: time,
        requests_in_flight_max: 1,
    }
}

fn connected(url: &str, endpoint: &str, variables: &str) -> Result<BucketClient, S3Error> {
    let limits = limits(Duration::from_secs(1));
    connect(url, (&options(endpoint), &environment(variables)), &limits)
}

#[test]
fn only_google_gets_the_credentials_of_google() {
    let key = "GOOGLE_APPLICATION_CREDENTIALS=/key.json";
    for (endpoint, variables, expected) in [
        ("", key, "File(\"/key.json\")"),
        ("https://storage.europe-west3.rep.googleapis.com/", key, "File(\"/key.json\")"),
        ("https://storage.googleapis.com.example", key, "Nowhere"),
        ("http://127.0.0.1:4443", "", "Nowhere"),
        ("", "STORAGE_EMULATOR_HOST=gcs:4443", "Nowhere"),
        ("", "HOME=/nowhere", "Machine"),
        ("", "NO_GCE_CHECK=True", "set GOOGLE_APPLICATION_CREDENTIALS"),
    ] {
        let environment = environment(variables);
        let source = google::source(&server(Cloud::Google, endpoint, &environment), &environment);
        let found = source.map_or_else(|reason| reason, |source| format!("{source:?}"));
        assert!(found.contains(expected), "{endpoint} {variables}: {found}");
    }
    let refused = connected("gs://bucket", "", "GOOGLE_APPLICATION_CREDENTIALS=/nowhere.json").unwrap_err();
    assert!(refused.reason.contains("/nowhere.json"), "{refused}");
}

#[test]
fn azure_credentials_fit_the_account_and_tokens_stay_with_azure() {
    use AzureConfigKey::{AccessKey, ClientSecret, SasKey, UseAzureCli};
    let other = "https://blobs.example";
    let named = "AZURE_STORAGE_CONNECTION_STRING=BlobEndpoint=http://blobs/lake;SharedAccessSignature=sig=s";
    let application = "AZURE_CLIENT_SECRET=s AZURE_CLIENT_ID=c AZURE_TENANT_ID=t";
    for (endpoint, variables, expected) in [
        ("", "AZURE_STORAGE_CONNECTION_STRING=AccountName=lake;AccountKey=a2V5==", Ok(Some(AccessKey))),
        ("", "AZURE_STORAGE_CONNECTION_STRING=AccountName=sea;AccountKey=a2V5", Ok(None)),
        ("", "AZURE_STORAGE_ACCOUNT=sea AZURE_STORAGE_SAS_TOKEN=sig=s", Ok(None)),
        ("", named, Ok(Some(SasKey))),
        ("", application, Ok(Some(ClientSecret))),
        ("", "AZURE_TOKEN_CREDENTIALS=dev", Ok(Some(UseAzureCli))),
        ("", "AZURE_FEDERATED_TOKEN_FILE=/token AZURE_CLIENT_ID=c", Err("needs AZURE_TENANT_ID")),
        ("", "AZURE_CLIENT_CERTIFICATE_PATH=/a.pem", Err("by a certificate")),
        (other, "AZURE_STORAGE_KEY=a2V5", Ok(Some(AccessKey))),
        (other, named, Err("gets no token")),
        (other, application, Err("gets no token")),
        (other, "", Err("gets no token")),
    ] {
        let environment = environment(variables);
        let found = azure::source(CONTAINER, &server(Cloud::Azure, endpoint, &environment), &environment);
        match (found, expected) {
            (Err(reason), Err(part)) => assert!(reason.contains(part), "{variables}: {reason}"),
            (found, expected) => {
                assert_eq!(
                    found.map(|of| of.map(|(key, _)| key)),
                    expected.map_err(String::from),
                    "{variables}"
                );
            }
        }
    }
}

#[test]
fn azure_key_may_end_with_a_line_break() {
    connected(&format!("abfss://{CONTAINER}"), "http://127.0.0.1:1", "AZURE_STORAGE_KEY=a2V5\n").unwrap();
}

#[test]
fn metadata_service_that_is_updated_is_no_refusal() {
    let is_refusal =
        |status| identity::failure(&format!("status code: {status}"), "").contains("status code: ");
    assert_eq!([400, 404, 410].map(is_refusal), [true, false, false]);
}

#[test]
fn unusable_endpoints_are_refused_by_their_key() {
    let azure = format!("abfss://{CONTAINER}/a");
    for (url, key) in [("gs://bucket/a", GS_ENDPOINT), (azure.as_str(), AZURE_ENDPOINT)] {
        assert!(connected(url, "http://127.0.0.1:1", "AZURE_STORAGE_KEY=a2V5").is_ok(), "{url}");
        for endpoint in "store http://store https://me:hunter2@store https://store/a/b https://store?a \
                         https://169.254.0.1"
            .split(' ')
        {
            let refused = connected(url, endpoint, "AZURE_STORAGE_KEY=a2V5").unwrap_err();
            assert!(refused.subject == key && !refused.reason.contains("hunter2"), "{endpoint}: {refused}");
        }
    }
}

#[test]
fn secrets_of_azure_are_never_shown() {
    let variables = "AZURE_STORAGE_SAS_TOKEN=?sv=1&sig=hunter2 AZURE_CLIENT_SECRET=hunter3";
    assert_eq!(environment(variables).without_secrets("sig=hunter2&sv=1 hunter3"), "sig=***&sv=1 ***");
    let client = connected(&format!("abfss://{CONTAINER}"), "", variables).unwrap();
    assert!(!format!("{client:?}").contains("hunter"), "{client:?}");
}

#[test]
fn residency_list_names_a_bucket_with_its_cloud_and_server() {
    let none = environment("");
    let google = server(Cloud::Google, "", &none).destination(Cloud::Google, "data");
    let azure = server(Cloud::Azure, "", &none).destination(Cloud::Azure, CONTAINER);
    let allowed = |list: &str| {
        let list: residency::Residency = list.parse().unwrap();
        [&google, &azure].map(|destination| list.check(destination).is_ok())
    };
    assert_eq!(allowed("gs://da*@storage.googleapis.com"), [true, false]);
    assert_eq!(allowed("abfss://data@lake.blob.core.windows.net"), [false, true]);
    assert_eq!(allowed(&format!("{google},{azure}")), [true, true]);
    assert_eq!(allowed("s3://data@storage.googleapis.com,lake.blob.core.windows.net"), [false, false]);
}

#[tokio::test]
async fn listing_of_a_missing_bucket_is_no_missing_file() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(connection.read_u8().await.unwrap());
            }
            let answer = "HTTP/1.1 404 -\r\nconnection: close\r\ncontent-length: 12\r\n\r\nNoSuchBucket";
            connection.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    let limits = limits(Duration::from_secs(60));
    let options = S3Options { endpoint: Some(endpoint.clone()), path_style: true, ..options(&endpoint) };
    let keys = environment("AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=test AZURE_STORAGE_KEY=a2V5");
    for url in ["s3://bucket".to_owned(), "gs://bucket".to_owned(), format!("abfss://{CONTAINER}")] {
        let client = connect(&url, (&options, &keys), &limits).unwrap();
        let error = client.store.list_with_delimiter(None).await.unwrap_err();
        assert!(matches!(error, Error::Generic { .. }), "{url}: {error}");
        assert!(reason(error).contains("NoSuchBucket"), "{url}");
    }
}
