//! Builds the HTTP clients for outside services: their proxy, authorities, identity and address guard.

mod body;
mod guarded;
pub mod hosts;
mod proxy;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Url};
use weir_core::address::AddressGuard;
use weir_core::error::report;

pub use crate::body::body_while;
pub use crate::guarded::GuardedClient;
use crate::guarded::Names;
use crate::proxy::Proxy;

const CA_FILE: &str = "WEIR_HTTP_CA_FILE";

/// Which proxy a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxies {
    /// None.
    Never,
    /// That of `WEIR_HTTP_PROXY`.
    Explicit,
    /// That of `WEIR_HTTP_PROXY`, or else those of `HTTPS_PROXY` and its like, which get names unchecked.
    Standard,
}

/// Says why a redirect is not followed.
pub type RedirectCheck = fn(&Url) -> Result<(), String>;

/// Builds a client. By default it follows no redirect, which would carry secrets to another host.
#[must_use]
pub struct Builder {
    client: ClientBuilder,
    proxy: Option<Proxy>,
    authorities: Vec<Certificate>,
    trusts_system: bool,
    redirects: Option<RedirectCheck>,
}

impl Builder {
    /// Begins with the settings in the environment of this process.
    ///
    /// **Errors**: a sentence with the variable that is wrong.
    pub fn new(proxies: Proxies) -> Result<Builder, String> {
        Builder::with_variables(proxies, &|name| std::env::var(name).ok())
    }

    fn with_variables(proxies: Proxies, get: &dyn Fn(&str) -> Option<String>) -> Result<Builder, String> {
        let get = |name: &str| get(name).filter(|value| !value.trim().is_empty());
        let proxy = if proxies == Proxies::Never { None } else { Proxy::read(&get)? };
        let client = Client::builder()
            .redirect(Policy::none())
            .user_agent(concat!("weir/", env!("CARGO_PKG_VERSION")));
        let client = match &proxy {
            Some(proxy) => client.proxy(proxy.route.clone()),
            None if proxies == Proxies::Standard => client,
            None => client.no_proxy(),
        };
        let read = |path: String| {
            let pem = std::fs::read(&path)
                .map_err(|error| format!("'{path}' of {CA_FILE} cannot be read: {error}"))?;
            certificates(&pem).ok_or_else(|| format!("'{path}' of {CA_FILE} has no certificate in PEM"))
        };
        let authorities = get(CA_FILE).map(read).transpose()?.unwrap_or_default();
        Ok(Builder { client, proxy, authorities, trusts_system: true, redirects: None })
    }

    /// Also trusts these authorities.
    pub fn trust(mut self, authorities: Vec<Certificate>) -> Builder {
        self.authorities.extend(authorities);
        self
    }

    /// Trusts no other authorities.
    pub fn trust_only(self, authorities: Vec<Certificate>) -> Builder {
        Builder { authorities, trusts_system: false, ..self }
    }

    /// Whether any of its servers has TLS. Reading the system's authorities takes a while.
    pub fn needs_tls(mut self, is_needed: bool) -> Builder {
        self.trusts_system &= is_needed || self.proxy.as_ref().is_some_and(|proxy| proxy.has_tls);
        self
    }

    /// Presents the certificate in `pem`, which also has its key.
    ///
    /// **Errors**: it lacks one of them.
    pub fn identity(self, pem: &[u8]) -> reqwest::Result<Builder> {
        Identity::from_pem(pem).map(|identity| self.tune(|client| client.identity(identity)))
    }

    /// Lets a guarded client follow the redirects that both the guard and `check` allow. Behind
    /// `WEIR_HTTP_PROXY` it follows none, since their names would go unchecked.
    pub fn follow_redirects(self, check: RedirectCheck) -> Builder {
        Builder { redirects: Some(check), ..self }
    }

    /// Sets timeouts, pools, headers and versions of HTTP.
    pub fn tune(self, change: impl FnOnce(ClientBuilder) -> ClientBuilder) -> Builder {
        Builder { client: change(self.client), ..self }
    }

    /// A client for addresses that a job names.
    ///
    /// **Errors**: a sentence; TLS cannot be set up.
    pub fn guarded(mut self, guard: AddressGuard) -> Result<GuardedClient, String> {
        let proxy = self.proxy.take().map(Arc::new);
        if let (Some(check), None) = (self.redirects, &proxy) {
            let guard = guard.clone();
            self.client = self.client.redirect(Policy::custom(move |attempt| {
                let url = attempt.url();
                match guard.check_number(url.host_str().unwrap_or_default()).and_then(|()| check(url)) {
                    Ok(()) => Policy::default().redirect(attempt),
                    Err(reason) => attempt.error(reason),
                }
            }));
        }
        let names = Names { guarded: hosts::GuardedNames(guard.clone()), proxy: proxy.clone() };
        let client = self.tune(|client| client.dns_resolver(Arc::new(names))).unguarded()?;
        Ok(GuardedClient { client, guard, proxy })
    }

    /// A client for addresses that the administrator names, or that the caller checks.
    ///
    /// **Errors**: a sentence; TLS cannot be set up.
    pub fn unguarded(self) -> Result<Client, String> {
        // The library refuses to merge two empty lists, though plain HTTP needs no authority.
        let client = match self.trusts_system && (!self.authorities.is_empty() || system_has_authorities()) {
            true => self.client.tls_certs_merge(self.authorities),
            false => self.client.tls_certs_only(self.authorities),
        };
        client.build().map_err(|error| format!("TLS cannot be set up: {}", report(&error)))
    }
}

/// Only a client can tell: its verifier skips damaged certificates, and on macOS it reads no files.
/// Only a yes is remembered, so that certificates which are installed later need no restart.
fn system_has_authorities() -> bool {
    static FOUND: OnceLock<()> = OnceLock::new();
    if FOUND.get().is_none() && Client::builder().no_proxy().build().is_ok() {
        FOUND.get_or_init(|| ());
    }
    FOUND.get().is_some()
}

/// The certificates in `pem`; `None` if it has none, or a damaged one.
pub fn certificates(pem: &[u8]) -> Option<Vec<Certificate>> {
    Certificate::from_pem_bundle(pem).ok().filter(|all| !all.is_empty())
}

/// Why a request has failed, without its URL, which may hold a secret.
pub fn reason(error: reqwest::Error) -> String {
    report(&error.without_url())
}
