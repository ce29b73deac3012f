//! The administrator's proxy. No error quotes its URL, which may hold a password.

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{NoProxy, Url};

pub(crate) const PROXY: &str = "WEIR_HTTP_PROXY";
pub(crate) const TRUSTED_HOSTS: &str = "WEIR_HTTP_PROXY_TRUSTED_HOSTS";

pub(crate) struct Proxy {
    pub(crate) route: reqwest::Proxy,
    pub(crate) host: String,
    pub(crate) has_tls: bool,
    /// Reached without the proxy.
    pub(crate) direct: Hosts,
    /// Left to the proxy to resolve.
    pub(crate) trusted: Hosts,
}

impl Proxy {
    pub(crate) fn read(get: &dyn Fn(&str) -> Option<String>) -> Result<Option<Proxy>, String> {
        let Some(address) = get(PROXY) else { return Ok(None) };
        let wrong = || format!("{PROXY} must be a URL like http://user:password@proxy:3128");
        // The library ignores a proxy that it cannot parse.
        let is_usable = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && intercepts(&Matcher::builder().all(url.as_str()).build_lossy(), url) == Some(true)
        };
        let url = Url::parse(&address).ok().filter(is_usable).ok_or_else(wrong)?;
        let direct = get("NO_PROXY").or_else(|| get("no_proxy")).unwrap_or_default();
        let route = reqwest::Proxy::all(url.as_str()).map_err(|_| wrong())?;
        let hosts = |list: &str| Hosts(Matcher::builder().all(url.as_str()).no(list).build_lossy());
        Ok(Some(Proxy {
            route: route.no_proxy(NoProxy::from_string(&direct)),
            host: url.host_str().unwrap_or_default().to_owned(),
            has_tls: url.scheme() == "https",
            direct: hosts(&direct),
            trusted: hosts(&get(TRUSTED_HOSTS).unwrap_or_default()),
        }))
    }
}

/// A list like `NO_PROXY`, read by the same code that routes requests, so that the two cannot disagree.
pub(crate) struct Hosts(Matcher);

impl Hosts {
    pub(crate) fn contains(&self, url: &Url) -> bool {
        intercepts(&self.0, url) == Some(false)
    }
}

fn intercepts(matcher: &Matcher, url: &Url) -> Option<bool> {
    Some(matcher.intercept(&url.as_str().parse().ok()?).is_some())
}
