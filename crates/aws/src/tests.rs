//! Settings, and the client against mocks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value as Json, json};
use weir_core::{Settings, Value};
use weir_s3::S3Environment;
use weir_testkit::aws_emulator::{Request, SECRET_KEY, mock, refusal};
use weir_testkit::{FakeClock, SystemClock, python};

use crate::credentials::Credentials;
use crate::endpoint::Endpoint;
use crate::{Access, Client, ErrorKind, KINESIS};

/// Reads settings like `a=b c=d`.
fn read(text: &str) -> Result<Access, String> {
    read_in(&S3Environment::default(), text)
}

fn read_in(environment: &S3Environment, text: &str) -> Result<Access, String> {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    let map = BTreeMap::from_iter(pairs.map(|(name, value)| (name.to_owned(), Value::from(value))));
    let settings = Settings::new("", &map);
    let access = Access::read_in(environment, KINESIS, &settings, None);
    settings.finish().first().map_or_else(|| Ok(access.unwrap()), |problem| Err(problem.to_string()))
}

/// A server that gives these answers in turn, and its requests.
async fn answering(answers: Vec<(u16, Json)>) -> (String, Arc<Mutex<Vec<Request>>>) {
    let requests = Arc::<Mutex<Vec<Request>>>::default();
    let seen = Arc::clone(&requests);
    let url = mock(move |request| {
        let mut seen = seen.lock().unwrap();
        seen.push(request);
        answers[(seen.len() - 1) % answers.len()].clone()
    });
    (url.await, requests)
}

fn client(url: &str) -> Client {
    let access = read(&format!("region=eu-west-1 endpoint={url} access_key_id=id secret_key={SECRET_KEY}"));
    Client::new(&access.unwrap(), Arc::new(SystemClock::default())).unwrap()
}

#[test]
fn wrong_settings_are_named() {
    assert_eq!(read("region=cn-north-1").unwrap().endpoint(), "https://kinesis.cn-north-1.amazonaws.com.cn");
    read("region=local endpoint=http://stack.invalid access_key_id=a secret_key=${env:B}").unwrap();
    for (settings, problem) in [
        ("", "region: is missing"),
        ("region=s3-us-west-2", "region: expected"),
        ("region=a endpoint=http://stack.invalid", "endpoint: it is not encrypted"),
        ("region=a endpoint=https://me@stack.invalid", "endpoint: expected"),
        ("region=eu-west-1 access_key_id=a", "secret_key: is missing"),
        ("region=eu-west-1 access_key_id=a secret_key=b", "secret_key: a job must not"),
        ("region=eu-west-1 credentials=ASSUME_ROLE", "role_arn: is missing"),
        ("region=eu-west-1 credentials=PROFILE", "credentials: 'PROFILE' is not"),
    ] {
        let found = read(settings).unwrap_err();
        assert!(found.starts_with(problem), "{settings}: {found}");
    }
}

#[tokio::test]
async fn profile_gives_keys_and_the_region_that_a_job_lacks() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let profile = "[default]\naws_access_key_id = of-file\naws_secret_access_key = s\nregion = eu-west-3";
    std::fs::write(&file, profile).unwrap();
    let variable = ("AWS_SHARED_CREDENTIALS_FILE".to_owned(), file.path().display().to_string());
    let environment = S3Environment::of([variable]);
    assert_eq!(read_in(&environment, "region=eu-west-1").unwrap().region(), "eu-west-1");
    let access = read_in(&environment, "endpoint=http://127.0.0.1:0").unwrap();
    assert_eq!(access.settings_at_submission()["region"], Value::from("eu-west-3"));
    assert!(read("region=eu-west-1").unwrap().settings_at_submission().is_empty());
    let credentials = Credentials::new(&access, &environment).unwrap();
    assert_eq!(credentials.keys(&FakeClock::default()).await.unwrap().key_id, "of-file");
}

#[test]
fn hosts_of_amazon_are_told_from_those_of_its_customers() {
    for (expected, url) in [
        (true, "https://kinesis-fips.us-gov-west-1.amazonaws.com"),
        (true, "https://vpce-1a-2b.kinesis.eu-west-1.vpce.amazonaws.com"),
        (false, "http://kinesis.eu-west-1.amazonaws.com"),
        (false, "https://kinesis.s3.amazonaws.com"),
        (false, "https://kinesis.eu-west-1.elb.amazonaws.com"),
        (false, "https://kinesis.eu-west-1.amazonaws.com.invalid"),
    ] {
        assert_eq!(Endpoint::new("kinesis", "", Some(url)).unwrap().is_amazon(), expected, "{url}");
    }
}

/// Choosing credentials sends nothing.
#[test]
fn job_gets_neither_the_role_of_the_machine_for_its_own_server_nor_another_identity() {
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
    let identity = ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"];
    for (more, variables, reason) in [
        ("", &keys[..], None),
        ("", &[], Some("no credentials")),
        ("credentials=ENV_VAR", &identity, Some("it is not set")),
        ("credentials=ENV_VAR", &[keys[0], keys[1], "WEIR_AWS_PROFILE"], Some("PROFILE comes first")),
        ("credentials=WEB_IDENTITY_TOKEN role_arn=other", &identity, Some("another role")),
    ] {
        let access = read(&format!("region=a endpoint=http://127.0.0.1:0 {more}")).unwrap();
        let environment = S3Environment::of(variables.iter().map(|name| (name.to_string(), "x".to_owned())));
        match Credentials::new(&access, &environment) {
            Ok(_) => assert_eq!(reason, None),
            Err(error) => assert!(reason.is_some_and(|reason| error.contains(reason)), "{error}"),
        }
    }
}

#[tokio::test]
async fn only_transient_errors_are_repeated() {
    let stale = json!({"__type": "InvalidSignatureException", "message": "Signature expired: 20260301T"});
    let answers = vec![
        refusal("ThrottlingException"),
        (503, "<html>".into()),
        (400, stale),
        refusal("ResourceInUseException"),
        refusal("ExpiredIteratorException"),
    ];
    let client = client(&answering(answers).await.0);
    let error = client.call::<Json>("GetRecords", &json!({}), Duration::MAX).await.unwrap_err();
    assert_eq!((error.kind, error.code.as_str()), (ErrorKind::Invalid, "ExpiredIteratorException"));
    let error = client.call::<Json>("GetRecords", &json!({}), Duration::ZERO).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Throttled);
}

/// The emulators check no signature.
#[tokio::test]
async fn signature_is_that_of_botocore() {
    const SIGN: &str = "
import json, sys
from botocore import auth, awsrequest, credentials
headers = json.loads(sys.argv[2])
request = awsrequest.AWSRequest('POST', sys.argv[1], headers, b'{}')
request.context['timestamp'] = headers['x-amz-date']
signer = auth.SigV4Auth(credentials.Credentials('id', 'test'), 'kinesis', 'eu-west-1')
assert signer.payload(request) == headers['x-amz-content-sha256']
text = signer.string_to_sign(request, signer.canonical_request(request))
print('Signature=' + signer.signature(text, request))";
    let (url, requests) = answering(vec![(200, "".into())]).await;
    client(&url).call::<Json>("ListShards", &json!({}), Duration::ZERO).await.unwrap();
    let sent = requests.lock().unwrap().remove(0).headers;
    let names = ["content-type", "host", "x-amz-content-sha256", "x-amz-date", "x-amz-target"];
    let signed = Json::from_iter(names.map(|name| (name, sent[name].to_str().unwrap())));
    let expected = python::run(SIGN, &[&url, &signed.to_string()]);
    assert!(sent["authorization"].to_str().unwrap().ends_with(expected.trim_end()), "{sent:?}");
}

#[tokio::test]
async fn role_is_assumed_again_in_time_and_its_token_is_never_shown() {
    let session = "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>role</AccessKeyId>\
                   <SecretAccessKey>s</SecretAccessKey><SessionToken>token-of-the-role</SessionToken>\
                   </Credentials></AssumeRoleResult><ResponseMetadata/></AssumeRoleResponse>";
    let denial =
        "<ErrorResponse><Error><Code>AccessDenied</Code><Message>no</Message></Error></ErrorResponse>";
    let (sts, assumed) = answering(vec![(200, session.into()), (403, denial.into())]).await;
    let echo = json!({"__type": "InvalidSignatureException", "message": "of token-of-the-role"});
    let (url, requests) = answering(vec![(400, echo)]).await;
    let access = read(&format!(
        "region=a endpoint={url} credentials=ASSUME_ROLE role_arn=r role_external_id=a&b \
         role_sts_endpoint={sts} role_access_key_id=id role_secret_key={SECRET_KEY}"
    ));
    let clock = FakeClock::default();
    let client = Client::new(&access.unwrap(), Arc::new(clock.clone())).unwrap();
    for told in ["of ***: the job needs", "of ***", "sts:AssumeRole fails for r: no (AccessDenied)"] {
        let error = client.send("ListShards", "{}".into()).await.unwrap_err();
        assert!(error.kind == ErrorKind::Denied && error.message.starts_with(told), "{error}");
        clock.advance(Duration::from_secs(25 * 60));
    }
    assert_eq!(requests.lock().unwrap()[0].headers["x-amz-security-token"], "token-of-the-role");
    assert!(assumed.lock().unwrap()[0].body.as_str().unwrap().ends_with("ExternalId=a%26b"));
}
