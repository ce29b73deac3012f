//! Finds the region of a bucket in Amazon's S3, and sends its requests there. A client is made without a
//! request, so it signs for the region of the process; requests for another one are signed again here.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};
use weir_core::hex;
use weir_core::residency::{self, Destination, Endpoint};

/// The region of a process that names none.
pub(crate) const REGION_DEFAULT: &str = "us-east-1";
pub(crate) const TOKEN_HEADER: &str = "x-amz-security-token";
const REGION_HEADER: &str = "x-amz-bucket-region";

/// The region of a bucket, once it is known. It is locked during the lookup.
type Found = Arc<tokio::sync::Mutex<Option<String>>>;

/// By bucket and assumed region: names are unique only within a partition of AWS.
static FOUND: Mutex<BTreeMap<(String, String), Found>> = Mutex::new(BTreeMap::new());

/// Whether a text looks like `us-gov-west-1`. With `s3` in its place, a host would be somebody's bucket.
pub fn is_region(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
    text.rsplit_once('-').is_some_and(|(words, digits)| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        words.contains('-') && words.split('-').all(is_word) && is_number
    })
}

/// A bucket in Amazon's S3 whose job names no region.
#[derive(Clone, Debug)]
pub(crate) struct UnlocatedBucket {
    pub(crate) name: String,
    /// The region for which its requests come addressed and signed.
    pub(crate) assumed_region: String,
    pub(crate) path_style: bool,
    pub(crate) credentials: AwsCredentialProvider,
}

/// The connections to such a bucket.
#[derive(Debug)]
pub(crate) struct RegionFinder {
    bucket: UnlocatedBucket,
    found: Found,
    http: HttpClient,
    check_residency: fn(&Destination) -> Result<(), String>,
}

impl RegionFinder {
    pub(crate) fn new(bucket: UnlocatedBucket, http: HttpClient) -> RegionFinder {
        let mut all = FOUND.lock();
        // Jobs may name any number of buckets that do not exist.
        all.retain(|_, found| {
            Arc::strong_count(found) > 1 || found.try_lock().is_ok_and(|region| region.is_some())
        });
        let found = Arc::clone(all.entry((bucket.name.clone(), bucket.assumed_region.clone())).or_default());
        RegionFinder { bucket, found, http, check_residency: residency::check }
    }

    fn address(&self, request: &mut HttpRequest, region: &str, target: &str) -> Result<(), HttpError> {
        let url = match self.bucket.path_style {
            true => format!("https://s3.{region}.amazonaws.com{target}"),
            false => format!("https://{}.s3.{region}.amazonaws.com{target}", self.bucket.name),
        };
        *request.uri_mut() = url.parse().map_err(|_| failure(format!("{url} is no URL")))?;
        Ok(())
    }

    /// Asks before the first request, so that no data goes to another region. Amazon also tells the region
    /// with a refusal, so the question needs neither a signature nor a permission.
    async fn region(&self) -> Result<String, HttpError> {
        let UnlocatedBucket { name, assumed_region, path_style, .. } = &self.bucket;
        let mut found = self.found.lock().await;
        if found.is_none() {
            let mut question = HttpRequest::new(HttpRequestBody::empty());
            *question.method_mut() = Method::HEAD;
            let target = if *path_style { format!("/{name}") } else { "/".to_owned() };
            self.address(&mut question, assumed_region, &target)?;
            let answer = self.http.execute(question).await?;
            let status = answer.status();
            let may_change = status.is_server_error() || matches!(status.as_u16(), 404 | 408 | 429);
            *found = region_in(&answer).or_else(|| (!may_change).then(|| assumed_region.clone()));
        }
        Ok(found.as_ref().unwrap_or(assumed_region).clone())
    }

    async fn send(&self, mut request: HttpRequest, region: &str) -> Result<HttpResponse, HttpError> {
        let UnlocatedBucket { name, assumed_region, credentials, .. } = &self.bucket;
        if region == assumed_region {
            return self.http.execute(request).await;
        }
        let endpoint = Endpoint::of_http(&format!("https://s3.{region}.amazonaws.com"));
        let destination = endpoint.map_or(Destination::Unknown, |at| Destination::Bucket(name.clone(), at));
        if let Err(reason) = (self.check_residency)(&destination) {
            // As an answer, since the users of a client take its other errors for an outage.
            let mut refusal = HttpResponse::new(format!("the bucket is in {region}, and {reason}").into());
            *refusal.status_mut() = StatusCode::BAD_REQUEST;
            return Ok(refusal);
        }
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str()).to_owned();
        self.address(&mut request, region, &target)?;
        let keys = credentials.get_credential().await;
        let keys = keys.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        // The keys may have been renewed since the first signature.
        request.headers_mut().remove(TOKEN_HEADER);
        let digest = request.headers().get("x-amz-content-sha256").and_then(hex::decode);
        let signed = AwsAuthorizer::new(&keys, "s3", region).try_authorize(&mut request, digest.as_deref());
        signed.map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error))?;
        self.http.execute(request).await
    }
}

#[async_trait]
impl HttpService for RegionFinder {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let region = self.region().await?;
        let answer = self.send(request.clone(), &region).await?;
        // The lookup may have told nothing, or the bucket was made anew in another region.
        let is_refused = matches!(answer.status().as_u16(), 301 | 307 | 400);
        let Some(other) = region_in(&answer).filter(|other| is_refused && *other != region) else {
            return Ok(answer);
        };
        *self.found.lock().await = Some(other.clone());
        self.send(request, &other).await
    }
}

/// It becomes part of a host, so nothing else is taken.
fn region_in(answer: &HttpResponse) -> Option<String> {
    answer.headers().get(REGION_HEADER)?.to_str().ok().filter(|text| is_region(text)).map(str::to_owned)
}

fn failure(reason: String) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(reason))
}

#[cfg(test)]
mod tests;
