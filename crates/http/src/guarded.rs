//! A client that reaches only allowed addresses.
//!
//! A direct connection goes to the addresses that its resolver has checked. A proxy resolves names itself,
//! and may get another answer. So all addresses of a name must be allowed, and a plain request names a
//! checked address. With TLS the name stays: another server has no certificate for it.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{HOST, HeaderValue};
use reqwest::{Client, IntoUrl, Method, Request, RequestBuilder, Response, StatusCode};
use tokio::net::lookup_host;
use weir_core::address::{AddressGuard, number};

use crate::hosts::GuardedNames;
use crate::proxy::{PROXY, Proxy, TRUSTED_HOSTS};
use crate::reason;

/// A client for addresses that a job names.
#[derive(Clone)]
pub struct GuardedClient {
    pub(crate) client: Client,
    pub(crate) guard: AddressGuard,
    pub(crate) proxy: Option<Arc<Proxy>>,
}

impl GuardedClient {
    /// Begins a request. Pass it to [`GuardedClient::send`]: its own `send` skips checks.
    pub fn request(&self, method: Method, url: impl IntoUrl) -> RequestBuilder {
        self.client.request(method, url)
    }

    /// Sends a request, if its address is allowed.
    ///
    /// **Errors**: a sentence without the path and the query.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, String> {
        let mut request = request.build().map_err(reason)?;
        let host = request.url().host_str().unwrap_or_default().to_owned();
        self.guard.check_number(&host)?;
        if let (Some(proxy), None) = (&self.proxy, number(&host)) {
            let is_direct = proxy.direct.contains(request.url());
            // The resolver lets the proxy's own name pass.
            let is_unchecked =
                if is_direct { host == proxy.host } else { !proxy.trusted.contains(request.url()) };
            if is_unchecked {
                let found = lookup_host((host.as_str(), 0)).await.into_iter().flatten();
                let address = choose(&self.guard, &host, &Vec::from_iter(found.map(|found| found.ip())))?;
                if !is_direct && request.url().scheme() == "http" {
                    pin(&mut request, address).ok_or_else(|| format!("'{host}' is no valid host"))?;
                }
            }
        }
        let response = self.client.execute(request).await.map_err(reason)?;
        // Taken for the server's refusal, it would make a sink give its rows up.
        if self.proxy.is_some() && response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            return Err(format!("the proxy asks for a login: check the user and password in {PROXY}"));
        }
        Ok(response)
    }
}

impl fmt::Debug for GuardedClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("GuardedClient").field("guard", &self.guard).finish_non_exhaustive()
    }
}

/// One of the addresses of a name, if all are allowed. Not every proxy has IPv6.
pub(crate) fn choose(guard: &AddressGuard, host: &str, found: &[IpAddr]) -> Result<IpAddr, String> {
    if let Some(refused) = found.iter().find(|address| !guard.allows(**address)) {
        return Err(guard.refusal(&format!("{refused} of '{host}'")));
    }
    found.iter().copied().min_by_key(IpAddr::is_ipv6).ok_or_else(|| {
        format!("'{host}' has no address: if only the proxy can resolve it, list it in {TRUSTED_HOSTS}")
    })
}

fn pin(request: &mut Request, address: IpAddr) -> Option<()> {
    let name = HeaderValue::from_str(request.url().authority().rsplit('@').next()?).ok()?;
    request.headers_mut().entry(HOST).or_insert(name);
    request.url_mut().set_ip_host(address).ok()
}

/// Guards all names but the proxy's, which usually has an address that webhooks must not reach.
pub(crate) struct Names {
    pub(crate) guarded: GuardedNames,
    pub(crate) proxy: Option<Arc<Proxy>>,
}

impl Resolve for Names {
    fn resolve(&self, name: Name) -> Resolving {
        if self.proxy.as_ref().is_none_or(|proxy| proxy.host != name.as_str()) {
            return self.guarded.resolve(name);
        }
        Box::pin(async move { Ok(Box::new(lookup_host((name.as_str().to_owned(), 0)).await?) as Addrs) })
    }
}
