//! The address of a service, and signed requests to it.

use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, Request, Url};
use weir_core::address::{Reach, number};
use weir_core::residency::{self, Destination};
use weir_http::{Builder, GuardedClient, Proxies};
use weir_s3::is_region;

use crate::{AwsError, ErrorKind};

/// Well above the 10 MiB of `GetRecords` in Base64, and the 16 MB of `BatchGetItem`.
const ANSWER_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// Its name in signatures.
    pub(crate) service: String,
    pub(crate) region: String,
    url: Url,
    /// Whether the hosts of its service can lead to servers of Amazon's customers.
    pub(crate) is_foreign: bool,
}

impl Endpoint {
    pub(crate) fn new(service: &str, region: &str, given: Option<&str>) -> Result<Self, &'static str> {
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let text = given.map_or_else(|| format!("https://{service}.{region}.{domain}"), str::to_owned);
        let is_bare = |url: &Url| url.as_str() == format!("{}/", url.origin().ascii_serialization());
        let url =
            Url::parse(&text).ok().filter(|url| matches!(url.scheme(), "http" | "https") && is_bare(url));
        let url = url.ok_or("expected https:// or http://, a host and a port, and nothing else")?;
        Ok(Endpoint { service: service.to_owned(), region: region.to_owned(), url, is_foreign: false })
    }

    pub(crate) fn text(&self) -> &str {
        self.url.as_str().trim_end_matches('/')
    }

    fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default()
    }

    fn is_plain(&self) -> bool {
        self.url.scheme() == "http"
    }

    /// Whether the network can read its requests.
    pub(crate) fn is_exposed(&self) -> bool {
        self.is_plain() && !self.is_loopback()
    }

    pub(crate) fn serves(&self, url: &Url) -> bool {
        url.origin() == self.url.origin()
    }

    fn is_loopback(&self) -> bool {
        self.host() == "localhost" || number(self.host()).is_some_and(|address| address.is_loopback())
    }

    pub(crate) fn is_amazon(&self) -> bool {
        let is_of_service = amazon_service(self.host()).is_some_and(|(service, _)| service == self.service);
        is_of_service && !self.is_plain() && !self.is_foreign
    }

    /// The headers of a request that has this body, with its signature.
    pub(crate) fn sign(
        &self,
        keys: &AwsCredential,
        request: &Request,
        body: Bytes,
    ) -> Result<HeaderMap, AwsError> {
        // The signer would not say which value cannot be a header.
        let mut shown = keys.token.iter().chain([&keys.key_id]).flat_map(|text| text.bytes());
        if !shown.all(|byte| byte.is_ascii_graphic()) {
            return Err(AwsError::new(
                ErrorKind::Denied,
                "the key's id or token has a space or a line break",
            ));
        }
        let mut signed = HttpRequest::new(body.into());
        *signed.method_mut() = request.method().clone();
        *signed.uri_mut() = request.url().as_str().parse().map_err(|_| self.unrequestable())?;
        *signed.headers_mut() = request.headers().clone();
        let signer = AwsAuthorizer::new(keys, &self.service, &self.region);
        signer.try_authorize(&mut signed, None).map_err(|_| self.unrequestable())?;
        Ok(signed.into_parts().0.headers)
    }

    fn unrequestable(&self) -> AwsError {
        AwsError::new(ErrorKind::Invalid, format!("no request can be made for {}", self.url))
    }

    pub(crate) fn destination(&self) -> Destination {
        Destination::server(residency::Endpoint::of_http(self.text()))
    }

    /// Sends nothing yet.
    pub(crate) fn link(&self, timeout: Duration) -> Result<Link, String> {
        residency::check(&self.destination())?;
        let guard = weir_http::hosts::guard(Reach::Private)?;
        guard.check_number(self.host())?;
        let proxies = match () {
            () if self.is_loopback() => Proxies::Never,
            () if self.is_amazon() => Proxies::Standard,
            () => Proxies::Explicit,
        };
        let builder = Builder::new(proxies)?.needs_tls(!self.is_plain());
        let http = builder.tune(|client| client.timeout(timeout).http1_only()).guarded(guard)?;
        Ok(Link { endpoint: self.clone(), http })
    }
}

/// The service and the region of one of Amazon's own hosts: regional, FIPS, dual-stack or in a VPC. Other
/// names in these domains belong to Amazon's customers.
pub fn amazon_service(host: &str) -> Option<(&str, &str)> {
    let domains = [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];
    let name = domains.iter().find_map(|domain| host.strip_suffix(domain))?;
    match name.split('.').collect::<Vec<_>>()[..] {
        [service, region] | [.., service, region, "vpce"] if is_region(region) => {
            Some((service.trim_end_matches("-fips"), region))
        }
        _ => None,
    }
}

/// The connections to an endpoint.
#[derive(Debug)]
pub(crate) struct Link {
    endpoint: Endpoint,
    http: GuardedClient,
}

impl Link {
    /// Signs and sends one request, and returns the body of a good answer.
    pub(crate) async fn post(
        &self,
        keys: &AwsCredential,
        headers: &[(&'static str, &str)],
        body: Bytes,
    ) -> Result<Bytes, AwsError> {
        let url = &self.endpoint.url;
        let mut unsigned = Request::new(Method::POST, url.clone());
        for (name, value) in headers {
            let value = HeaderValue::from_str(value).map_err(|_| self.endpoint.unrequestable())?;
            unsigned.headers_mut().insert(*name, value);
        }
        let signed = self.endpoint.sign(keys, &unsigned, body.clone())?;
        let request = self.http.request(Method::POST, url.clone()).headers(signed);
        let silent = |reason: String| AwsError::unanswered(self.endpoint.text(), &reason);
        let mut answer = self.http.send(request.body(body)).await.map_err(silent)?;
        let mut bytes =
            Vec::with_capacity(ANSWER_BYTES_MAX.min(answer.content_length().unwrap_or(0) as usize));
        while let Some(chunk) = answer.chunk().await.map_err(|error| silent(weir_http::reason(error)))? {
            if bytes.len() + chunk.len() > ANSWER_BYTES_MAX {
                return Err(AwsError::new(ErrorKind::Invalid, "the answer has more than 64 MiB"));
            }
            bytes.extend_from_slice(&chunk);
        }
        match answer.status().is_success() {
            true => Ok(bytes.into()),
            false => Err(AwsError::of_answer(answer.status().as_u16(), &bytes, keys)),
        }
    }
}
