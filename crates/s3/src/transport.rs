//! The HTTP connections to a store. Those of the library follow redirects, and no option turns that off. A
//! job chooses the store, so a redirect would lead past the check of its address.

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use weir_core::error::report;
use weir_http::{Builder, Proxies};

use crate::RequestLimits;
use crate::region::{RegionFinder, TOKEN_HEADER, UnlocatedBucket};

/// Whether a request has failed because the server's certificate is not accepted. Rustls tells it through
/// the layers above only by its text.
pub fn is_untrusted(error: &dyn std::error::Error) -> bool {
    report(error).contains("invalid peer certificate")
}

/// Makes the connections to a store, and to the services that give out its credentials.
#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) limits: RequestLimits,
    /// Whether a proxy that the environment names is used.
    uses_proxy: bool,
    /// The bucket of all requests, if its region is to be found.
    pub(crate) unlocated: Option<UnlocatedBucket>,
}

impl Transport {
    pub(crate) fn new(limits: &RequestLimits, uses_proxy: bool) -> Transport {
        Transport { limits: limits.clone(), uses_proxy, unlocated: None }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The library decides it for each service.
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let tuned = |client: reqwest::ClientBuilder| {
            let client = client
                .https_only(!allows_http)
                .user_agent("weir")
                .timeout(self.limits.request_timeout)
                .connect_timeout(self.limits.connect_timeout)
                .pool_max_idle_per_host(self.limits.requests_in_flight_max)
                .http1_only();
            // The length of an answer is the size of its object.
            client.no_gzip().no_brotli().no_zstd().no_deflate()
        };
        let proxies = if self.uses_proxy { Proxies::Standard } else { Proxies::Never };
        // The services for credentials are link-local, so callers check the store's host.
        let client = Builder::new(proxies).and_then(|builder| builder.tune(tuned).unguarded());
        let failed = |reason: String| object_store::Error::Generic { store: "S3", source: reason.into() };
        let http = HttpClient::new(Connections(client.map_err(failed)?));
        Ok(match &self.unlocated {
            Some(bucket) => HttpClient::new(RegionFinder::new(bucket.clone(), http)),
            None => http,
        })
    }
}

#[derive(Debug)]
struct Connections(reqwest::Client);

#[async_trait]
impl HttpService for Connections {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let token = request.headers().get(TOKEN_HEADER).cloned();
        // The library would repeat it until the deadline, like every failure to connect.
        let answer =
            HttpService::call(&self.0, request).await.map_err(|error| match is_untrusted(&error) {
                true => HttpError::new(HttpErrorKind::Unknown, error),
                false => error,
            })?;
        // A store that refuses a session token repeats it, and errors repeat the store.
        let token = token.filter(|_| matches!(answer.status().as_u16(), 400 | 403));
        let Some(token) = token else { return Ok(answer) };
        let (head, body) = answer.into_parts();
        // The status tells enough if the text breaks off.
        let body = body.bytes().await.unwrap_or_default();
        let text = String::from_utf8_lossy(&body).replace(&*String::from_utf8_lossy(token.as_bytes()), "***");
        Ok(HttpResponse::from_parts(head, text.into()))
    }
}
