//! The search for a bucket's region, against a stand-in for the connections. Nothing is sent.

use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential};
use object_store::client::HttpConnector;
use object_store::{ClientOptions, ObjectStoreExt, StaticCredentialProvider};
use weir_core::error::report;
use weir_core::residency::Residency;
use weir_testkit::python;

use super::*;

/// An S3 with one bucket.
#[derive(Clone, Debug)]
struct Amazon {
    bucket: UnlocatedBucket,
    region: Arc<Mutex<&'static str>>,
    /// Whether it tells the region without a signature.
    tells: bool,
    check_residency: fn(&Destination) -> Result<(), String>,
    requests: Arc<Mutex<Vec<HttpRequest>>>,
}

impl Amazon {
    /// Each test needs its own bucket, since the process remembers regions.
    fn with(bucket: &str, region: &'static str) -> Amazon {
        let keys = AwsCredential { key_id: "id".into(), secret_key: "test".into(), token: Some("t".into()) };
        let bucket = UnlocatedBucket {
            name: bucket.to_owned(),
            assumed_region: REGION_DEFAULT.to_owned(),
            path_style: false,
            credentials: Arc::new(StaticCredentialProvider::new(keys)),
        };
        let region = Arc::new(Mutex::new(region));
        Amazon { bucket, region, tells: true, check_residency: |_| Ok(()), requests: Arc::default() }
    }

    fn client(&self) -> AmazonS3 {
        let builder = AmazonS3Builder::new()
            .with_bucket_name(&self.bucket.name)
            .with_virtual_hosted_style_request(!self.bucket.path_style)
            .with_credentials(Arc::clone(&self.bucket.credentials));
        builder.with_http_connector(self.clone()).build().unwrap()
    }

    /// Writes with a new client.
    async fn put(&self) -> Result<(), String> {
        let client = self.client();
        client.put(&"a b".into(), "rows".into()).await.map(drop).map_err(|error| report(&error))
    }

    fn seen(&self) -> Vec<String> {
        self.requests.lock().iter().map(|request| format!("{} {}", request.method(), request.uri())).collect()
    }
}

impl HttpConnector for Amazon {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let finder = RegionFinder::new(self.bucket.clone(), HttpClient::new(self.clone()));
        Ok(HttpClient::new(RegionFinder { check_residency: self.check_residency, ..finder }))
    }
}

#[async_trait]
impl HttpService for Amazon {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        tokio::task::yield_now().await;
        let region = *self.region.lock();
        let is_signed = request.headers().contains_key("authorization");
        let mut answer = HttpResponse::new(String::new().into());
        answer.headers_mut().insert("etag", "1".parse().unwrap());
        if is_signed || self.tells {
            answer.headers_mut().insert(REGION_HEADER, region.parse().unwrap());
        }
        if !is_signed {
            *answer.status_mut() = StatusCode::FORBIDDEN;
        } else if !request.uri().host().unwrap().contains(region) {
            *answer.status_mut() = StatusCode::MOVED_PERMANENTLY;
        }
        self.requests.lock().push(request);
        Ok(answer)
    }
}

#[tokio::test]
async fn clients_share_one_lookup_and_sign_as_botocore_does() {
    const SIGN: &str = "
import json, sys
from botocore import auth, awsrequest, credentials
headers = json.loads(sys.argv[2])
request = awsrequest.AWSRequest('PUT', sys.argv[1], headers, b'rows')
request.context['timestamp'] = headers['x-amz-date']
signer = auth.S3SigV4Auth(credentials.Credentials('id', 'test'), 's3', 'eu-west-1')
assert signer.payload(request) == headers['x-amz-content-sha256']
text = signer.string_to_sign(request, signer.canonical_request(request))
print('Signature=' + signer.signature(text, request))";
    let amazon = Amazon::with("shared", "eu-west-1");
    tokio::try_join!(amazon.put(), amazon.put()).unwrap();
    amazon.put().await.unwrap();
    let put = "PUT https://shared.s3.eu-west-1.amazonaws.com/a%20b";
    assert_eq!(amazon.seen(), ["HEAD https://shared.s3.us-east-1.amazonaws.com/", put, put, put]);
    let sent = amazon.requests.lock().remove(1);
    // The connection adds the header `host`, from the address.
    let header = |name: &str| match name {
        "host" => sent.uri().host().unwrap(),
        _ => sent.headers()[name].to_str().unwrap(),
    };
    let names = header("authorization").split_once("SignedHeaders=").unwrap().1.split(',').next().unwrap();
    let signed = serde_json::Value::from_iter(names.split(';').map(|name| (name, header(name))));
    assert_eq!(signed["x-amz-security-token"], "t");
    let expected = python::run(SIGN, &[&sent.uri().to_string(), &signed.to_string()]);
    assert!(header("authorization").ends_with(expected.trim_end()), "{sent:?}");
}

#[tokio::test]
async fn refusal_tells_the_region_if_the_lookup_does_not_or_the_bucket_has_moved() {
    let mut amazon = Amazon { tells: false, ..Amazon::with("moving", "us-east-1") };
    amazon.bucket.path_style = true;
    amazon.put().await.unwrap();
    *amazon.region.lock() = "ap-south-1";
    amazon.put().await.unwrap();
    amazon.put().await.unwrap();
    let [old, new] = ["us-east-1", "ap-south-1"]
        .map(|region| format!("PUT https://s3.{region}.amazonaws.com/moving/a%20b"));
    let lookup = "HEAD https://s3.us-east-1.amazonaws.com/moving";
    assert_eq!(amazon.seen(), [lookup, old.as_str(), old.as_str(), new.as_str(), new.as_str()]);
}

#[tokio::test]
async fn nothing_goes_to_a_region_outside_the_residency_list() {
    let mut amazon = Amazon::with("listed", "eu-west-1");
    amazon.check_residency = |to| "s3://listed@s3.us-east-1.amazonaws.com".parse::<Residency>()?.check(to);
    let refusal = amazon.put().await.unwrap_err();
    assert!(refusal.contains("s3://listed@s3.eu-west-1.amazonaws.com:443 is not on"), "{refusal}");
    assert_eq!(amazon.seen(), ["HEAD https://listed.s3.us-east-1.amazonaws.com/"]);
}

#[tokio::test]
async fn header_that_names_no_region_is_not_followed() {
    let amazon = Amazon::with("odd", "store.invalid/");
    amazon.put().await.unwrap_err();
    assert_eq!(amazon.seen()[1..], ["PUT https://odd.s3.us-east-1.amazonaws.com/a%20b"]);
}
