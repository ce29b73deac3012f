//! Turns the address of a bucket in any cloud into a client, after the checks that all clouds share. It sends
//! no requests. `client.rs` knows S3; the modules here know Google and Azure.
//!
//! A job may name the server, and a server can use a token that it is shown. So tokens go only to a cloud's
//! own hosts, and to those that the environment names.

mod azure;
mod google;
mod identity;
mod store;
mod stored;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpRequest};
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::{ClientOptions, Error, ObjectStore};
use reqwest::StatusCode;
use weir_core::Settings;
use weir_core::address::{AddressGuard, Reach, host_of};
use weir_core::buckets::{AZURE_ENDPOINT, GS_ENDPOINT};
use weir_core::residency::{self, Destination, Endpoint};

pub use self::google::ObjectMover;
use self::store::CloudStore;
use crate::address::{Cloud, parts};
use crate::client::is_loopback;
use crate::transport::Transport;
use crate::{RequestLimits, S3Environment, S3Error, S3Options};

type Access<'a> = (&'a S3Options, &'a S3Environment);

/// What the client of every cloud can do.
pub trait BucketStore: ObjectStore + PaginatedListStore + MultipartStore {}

impl<T: ObjectStore + PaginatedListStore + MultipartStore> BucketStore for T {}

/// The client of one bucket; cheap to clone.
#[derive(Clone, Debug)]
pub struct BucketClient {
    /// Sends the requests.
    pub store: Arc<dyn BucketStore>,
    /// The same client if the bucket is in S3, for the requests that only S3 has.
    pub s3: Option<Arc<AmazonS3>>,
    /// Only in Google.
    pub mover: Option<Arc<ObjectMover>>,
}

/// Creates the client for the bucket of an address.
///
/// **Errors**: an address, option or credentials that cannot be used, and what to set instead; a bucket
/// outside the residency list.
pub fn connect(url: &str, access: Access<'_>, limits: &RequestLimits) -> Result<BucketClient, S3Error> {
    let (cloud, bucket, _) = parts(url)?;
    let Some(server) = Server::of(cloud, bucket, access)? else {
        let s3 = Arc::new(crate::client(url, bucket, access, limits)?);
        let store = CloudStore { client: Arc::<AmazonS3>::clone(&s3), deletions: None };
        return Ok(BucketClient { store: Arc::new(store), s3: Some(s3), mover: None });
    };
    residency::check(&server.destination(cloud, bucket)).map_err(|reason| S3Error::new(url, reason))?;
    let checked = guard(access.1)?.check_number(&server.host);
    checked.map_err(|reason| S3Error::new(cloud.endpoint_key(), reason))?;
    let made = match cloud {
        Cloud::Azure => azure::store(bucket, &server, access.1, limits).map(|store| (store, None)),
        _ => google::store(bucket, &server, access.1, limits).map(|(store, mover)| (store, Some(mover))),
    };
    let (store, mover) = made.map_err(|reason| S3Error::new(url, access.1.without_secrets(&reason)))?;
    Ok(BucketClient { store: Arc::new(store), s3: None, mover: mover.map(Arc::new) })
}

/// The host that a job has named for the bucket of an address, and which addresses it may have. `None` if the
/// job has named none.
///
/// **Errors**: an address or option that cannot be used.
pub fn named_host(url: &str, access: Access<'_>) -> Result<Option<(String, AddressGuard)>, S3Error> {
    let (cloud, bucket, _) = parts(url)?;
    if access.0.endpoint_of(cloud).is_none() {
        return Ok(None);
    }
    match Server::of(cloud, bucket, access)? {
        Some(server) => Ok(Some((server.host, guard(access.1)?))),
        None => crate::client::host(bucket, access).map(Some),
    }
}

/// Where a connector with these settings finds a path; `None` if that is in no bucket.
pub fn destination_of(path: &str, settings: &Settings<'_>) -> Option<Destination> {
    if Cloud::of(path)? == Cloud::S3 {
        return crate::client::destination_of(path, settings);
    }
    let [gs_endpoint, azure_endpoint] =
        [GS_ENDPOINT, AZURE_ENDPOINT].map(|key| settings.text(key).filter(|text| !text.is_empty()));
    let options = S3Options { gs_endpoint, azure_endpoint, ..S3Options::default() };
    let found = parts(path).ok().and_then(|(cloud, bucket, _)| {
        let server = Server::of(cloud, bucket, (&options, &S3Environment::of_process())).ok()??;
        Some(server.destination(cloud, bucket))
    });
    Some(found.unwrap_or(Destination::Unknown))
}

impl S3Options {
    /// The server that the job has named for the buckets of a cloud.
    pub fn endpoint_of(&self, cloud: Cloud) -> Option<&str> {
        match cloud {
            Cloud::S3 => self.endpoint.as_deref(),
            Cloud::Google => self.gs_endpoint.as_deref(),
            Cloud::Azure => self.azure_endpoint.as_deref(),
        }
    }
}

/// The variables of the environment that are used for Google and Azure.
pub fn variables() -> impl Iterator<Item = &'static str> {
    google::VARIABLES.into_iter().chain(azure::VARIABLES)
}

/// Replaces the secrets of Azure in a text. Those of Google are in files.
pub(crate) fn without_secrets(environment: &S3Environment, text: &str) -> String {
    azure::secrets(environment).fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
}

fn guard(environment: &S3Environment) -> Result<AddressGuard, S3Error> {
    let variable = Reach::Private.variable();
    let guard = AddressGuard::new(Reach::Private, environment.get(variable).unwrap_or_default());
    guard.map_err(|reason| S3Error::new(variable, reason))
}

/// The server of a bucket in Google or Azure.
#[derive(Debug)]
struct Server {
    /// Without a slash at its end.
    url: String,
    host: String,
    /// Whether the environment names it, and not only a job.
    is_of_process: bool,
}

impl Server {
    /// `None` for S3.
    fn of(cloud: Cloud, bucket: &str, (options, environment): Access<'_>) -> Result<Option<Server>, S3Error> {
        let (own, variable, of_process) = match cloud {
            Cloud::S3 => return Ok(None),
            Cloud::Google => (google::URL.to_owned(), google::EMULATOR, google::emulator(environment)),
            Cloud::Azure => (azure::url(bucket), azure::CONNECTION, azure::endpoint(bucket, environment)),
        };
        let of_process = of_process.as_deref().map(|url| url.trim_end_matches('/'));
        let of_job = options.endpoint_of(cloud).map(|url| url.trim_end_matches('/'));
        let url = of_job.or(of_process).unwrap_or(&own);
        // The value may hold a password, so errors name only where it stands.
        let place = if of_job.is_some() { cloud.endpoint_key() } else { variable };
        let Some(rest) = url.strip_prefix("https://").or(url.strip_prefix("http://")) else {
            return Err(S3Error::new(place, "it begins with https:// or http://"));
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_account = cloud == Cloud::Azure && path.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let is_plain = !authority.contains(['?', '#', ' ']) && Endpoint::of_http(url).is_some();
        if !is_plain || reqwest::Url::parse(url).is_err() || !(path.is_empty() || is_account) {
            return Err(S3Error::new(place, "it is a scheme, a host and a port, in Azure also an account"));
        }
        let host = host_of(authority).to_ascii_lowercase();
        let server = Server { url: url.to_owned(), host, is_of_process: Some(url) == of_process };
        if !server.has_tls() && !is_loopback(&server.host) && !server.is_of_process {
            let reason = format!("it is not encrypted: use https, or name the server in {variable}");
            return Err(S3Error::new(place, reason));
        }
        Ok(Some(server))
    }

    fn has_tls(&self) -> bool {
        self.url.starts_with("https://")
    }

    fn destination(&self, cloud: Cloud, bucket: &str) -> Destination {
        let name = bucket.split('@').next().unwrap_or(bucket).to_owned();
        let endpoint = Endpoint::of_http(&self.url);
        endpoint.map_or(Destination::Unknown, |endpoint| Destination::in_cloud(cloud, name, endpoint))
    }

    /// What makes the connections, and the options to give it.
    fn transport(&self, limits: &RequestLimits) -> (Transport, ClientOptions) {
        let transport = Transport::new(limits, !is_loopback(&self.host));
        (transport, ClientOptions::new().with_allow_http(!self.has_tls()))
    }
}

/// Sends a request about `key` for which the library has no function.
async fn send(http: &HttpClient, request: HttpRequest, key: &Key) -> object_store::Result<()> {
    let answer = http.execute(request).await.map_err(failed)?;
    let status = answer.status();
    let body = answer.into_body().bytes().await.map_err(failed)?;
    let refusal = format!("the store answers with status code: {status}: {}", String::from_utf8_lossy(&body));
    match status {
        _ if status.is_success() => Ok(()),
        StatusCode::NOT_FOUND => Err(Error::NotFound { path: key.to_string(), source: refusal.into() }),
        _ => Err(failed(refusal)),
    }
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: "bucket", source: cause.into() }
}

fn reason(error: Error) -> String {
    weir_core::error::report(&error)
}
