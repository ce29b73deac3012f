//! What requests to a bucket carry: the credentials of the machine's role, and the headers of encryption. One
//! server on loopback plays both the metadata service and the store.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use weir_connector_api::Result;
use weir_core::Value;
use weir_core::error::report;
use weir_s3::{S3Encryption, S3Environment, S3Options};
use weir_testkit::TestSink;
use weir_testkit::s3_server::credentials;

use super::bucket::{Bucket, BucketAccess, RequestFailure};
use super::bucket_kit::{limits, options, settings};
use super::bucket_layout::IF_NEW;
use super::sink::FileSink;

const ROLES: &str = "get /latest/meta-data/iam/security-credentials/";
const CREDENTIALS: &str = r#"{"AccessKeyId": "role-key", "SecretAccessKey": "role-secret",
    "Token": "role-token", "Expiration": "2999-01-01T00:00:00Z"}"#;
const UPLOAD: &str = "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>";

/// The heads of the requests so far, in lower case.
type Requests = Arc<Mutex<Vec<String>>>;

async fn serve(has_role: bool) -> (SocketAddr, Requests) {
    answering(String::new(), move |line| match line {
        "put /latest/api/token" => (200, "session"),
        ROLES if has_role => (200, "worker"),
        ROLES => (404, ""),
        line if line.starts_with(ROLES) => (200, CREDENTIALS),
        line if line.starts_with("post") => (200, UPLOAD),
        line if line.starts_with("get") => (200, "<ListMultipartUploadsResult/>"),
        line if line.starts_with("head") => (404, ""),
        _ => (200, ""),
    })
    .await
}

/// A server that answers by the method and path of a request, and adds `more` headers.
async fn answering(
    more: String,
    answer: impl Fn(&str) -> (u16, &'static str) + Send + 'static,
) -> (SocketAddr, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, requests) = (listener.local_addr().expect("an address"), Requests::default());
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut client, mut head) = (BufReader::new(client), String::new());
            while client.read_line(&mut head).await.expect("reads") > 2 {}
            let head = head.to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            client.read_exact(&mut vec![0; length.unwrap_or(0)]).await.expect("reads");
            let (status, body) = answer(head.split(" http/").next().unwrap_or_default());
            seen.lock().expect("no panic").push(head);
            let headers = format!("etag: \"1\"\r\nconnection: close\r\ncontent-length: {}", body.len());
            let answer = format!("HTTP/1.1 {status} -\r\n{more}{headers}\r\n\r\n{body}");
            client.write_all(answer.as_bytes()).await.expect("writes");
        }
    });
    (address, requests)
}

/// Uploads a piece and aborts the upload, as a machine with a role and no keys.
async fn upload(address: SocketAddr, encryption: Option<S3Encryption>) -> Result<()> {
    let service = ("AWS_EC2_METADATA_SERVICE_ENDPOINT".to_owned(), format!("http://{address}/"));
    let options = S3Options { encryption, ..options(address) };
    let access = BucketAccess { options, environment: S3Environment::of([service]), limits: limits() };
    let uploading = tokio::task::spawn_blocking(move || {
        let (bucket, path) = (Bucket::open("s3://bucket", &access)?, Path::new("s3://bucket/out.csv"));
        let (upload, _) = bucket.begin(path, None)?.finish()?;
        bucket.abort(path, &upload.id)
    });
    uploading.await.expect("no panic")
}

#[tokio::test]
async fn role_of_the_machine_signs_for_an_endpoint() {
    let (address, requests) = serve(true).await;
    upload(address, None).await.expect("uploads");
    let requests = requests.lock().expect("no panic");
    let (of_service, of_store): (Vec<_>, Vec<_>) =
        requests.iter().partition(|head| head.contains(" /latest/"));
    assert_eq!((of_service.len(), of_store.len()), (3, 6), "the credentials are fetched once: {requests:?}");
    for head in of_store {
        assert!(head.contains("credential=role-key/") && head.contains("token: role-token"), "{head}");
        assert!(!head.contains("encryption"), "{head}");
    }
}

#[tokio::test]
async fn machine_without_a_role_is_told_what_to_set() {
    let (address, _) = serve(false).await;
    let report = report(&upload(address, None).await.expect_err("it has no credentials"));
    assert!(report.contains("set AWS_ACCESS_KEY_ID") && report.contains("~/.aws"), "{report}");
}

#[tokio::test]
async fn partitioned_table_is_refused_if_the_coordinator_may_not_list_it() {
    let (address, _) = answering(String::new(), |_| (403, "")).await;
    let sink = FileSink::with(S3Environment::of(credentials("some-key", "some-secret")), limits());
    let partitions = Value::from([("partition_by", Value::from("k"))]);
    let planned = settings(address, "out", &[("format", "csv".into()), (IF_NEW, partitions)]);
    let error = sink.settings_at_submission(&planned).await.expect_err("the store refuses");
    assert!(error.message.contains("or set 'sink.partition-directories'"), "{error}");

    // What SQL plans with that option.
    let chosen = settings(address, "out", &[("format", "csv".into()), ("partition_by", "k".into())]);
    assert!(sink.settings_at_submission(&chosen).await.expect("asks nothing").is_empty());
}

#[tokio::test]
async fn only_requests_that_make_objects_ask_for_encryption() {
    let kms = |key_id: Option<&str>| S3Encryption::Kms { key_id: key_id.map(str::to_owned) };
    for (encryption, expected) in [
        (S3Encryption::S3, vec![": aes256"]),
        (kms(None), vec![": aws:kms"]),
        (kms(Some("alias/weir")), vec!["-aws-kms-key-id: alias/weir", ": aws:kms"]),
    ] {
        let (address, requests) = serve(true).await;
        upload(address, Some(encryption)).await.expect("uploads");
        for head in requests.lock().expect("no panic").iter() {
            let asked = head.lines().filter_map(|line| line.strip_prefix("x-amz-server-side-encryption"));
            let mut asked: Vec<&str> = asked.collect();
            asked.sort_unstable();
            let makes_object = head.starts_with("post") || head.starts_with("put /bucket/.");
            assert_eq!(asked, if makes_object { &expected[..] } else { &[] }, "{head}");
        }
    }
}

/// Whether the failure of a look at an object is a refusal, and its report.
async fn failed_look(options: S3Options) -> (bool, String) {
    let environment = S3Environment::of(credentials("some-key", "some-secret"));
    let access = BucketAccess { options, environment, limits: limits() };
    let look = move || Bucket::open("s3://bucket", &access)?.size(Path::new("s3://bucket/Throttling"));
    let error = tokio::task::spawn_blocking(look).await.expect("no panic").expect_err("it fails");
    (RequestFailure::of(&error).expect("a request has failed").is_refusal, report(&error))
}

#[tokio::test]
async fn answers_that_pass_are_told_from_refusals_although_head_has_no_body() {
    let cases = [
        (403, "<Code>AccessDenied</Code>", true),
        (301, "<Code>PermanentRedirect</Code>", true),
        (403, "<Code>RequestTimeTooSkewed</Code>", false),
        (400, "<Code>ExpiredToken</Code>", false),
        (400, "<Code>TokenRefreshRequired</Code>", false),
        (400, "<Code>Throttling</Code>", false),
        (400, "<Code>IDPCommunicationError</Code>", false),
    ];
    let checks = cases.map(|(status, body, expected)| async move {
        let answer = move |line: &str| (status, if line.starts_with("head") { "" } else { body });
        let (address, _) = answering(String::new(), answer).await;
        let (is_refusal, report) = failed_look(options(address)).await;
        assert_eq!(is_refusal, expected, "{body}: {report}");
    });
    futures::future::join_all(checks).await;
}

#[tokio::test]
async fn redirect_is_a_refusal_and_is_not_followed() {
    let (second, requests) = answering(String::new(), |_| (404, "")).await;
    let (first, _) = answering(format!("location: http://{second}/bucket/a\r\n"), |_| (307, "")).await;
    let (is_refusal, report) = failed_look(options(first)).await;
    assert!(is_refusal, "{report}");
    let environment = S3Environment::of(credentials("some-key", "some-secret"));
    let access = BucketAccess { options: options(first), environment, limits: limits() };
    let list = move || Bucket::open("s3://bucket", &access)?.hidden_files(Path::new("s3://bucket/out"));
    tokio::task::spawn_blocking(list).await.expect("no panic").expect_err("open uploads are not listed");
    assert_eq!(*requests.lock().expect("no panic"), [""; 0]);
}

#[tokio::test]
async fn untrusted_certificate_is_a_refusal_at_once() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../testdata/tls");
    let certificate = CertificateDer::from_pem_file(directory.join("node.pem")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(directory.join("node.key")).expect("a key");
    let config = ServerConfig::builder_with_provider(default_provider().into());
    let config = config.with_safe_default_protocol_versions().expect("the provider has them");
    let config = config.with_no_client_auth().with_single_cert(vec![certificate], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("they match")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            drop(acceptor.accept(client).await);
        }
    });
    let options = S3Options { endpoint: Some(format!("https://{address}")), ..options(address) };
    let (is_refusal, report) = failed_look(options).await;
    assert!(is_refusal && report.contains("certificate") && !report.contains("retries"), "{report}");
}
