//! What is checked before a request reaches the cluster. A page in another tab must not be able to use a
//! cluster on loopback: `Origin` stops its requests, and `Host` stops a name that was rebound to this
//! machine.

mod proxies;

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use weir_client::connection::Identity;

pub(crate) use self::proxies::PROXIES;
use crate::error::{ApiError, Result};
use crate::{Exposure, GatewayConfig};

const HEADER_BYTES_MAX: usize = 16 << 10;
/// Failed logins per minute from one address.
const LOGINS_MAX: u32 = 10;
/// Addresses whose failures are counted in a minute.
const ADDRESSES_MAX: usize = 10_000;

/// The headers of every answer that has none of its own.
pub(crate) const ANSWER_HEADERS: [(HeaderName, HeaderValue); 3] = [
    (
        header::CONTENT_SECURITY_POLICY,
        // The editor marks problems with inline images, and browsers set styles while they edit.
        HeaderValue::from_static(
            "default-src 'self'; img-src 'self' data:; style-src-attr 'unsafe-inline'; \
             frame-ancestors 'none'; base-uri 'none'; form-action 'self'",
        ),
    ),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
];

/// A header as text; empty if it is none.
pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn forbidden(message: String) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, message)
}

/// Checks where a request comes from.
pub(crate) fn check(headers: &HeaderMap, from: IpAddr, exposure: Exposure, hosts: &[String]) -> Result<()> {
    if headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>() > HEADER_BYTES_MAX
    {
        let message = format!("the headers have more than {HEADER_BYTES_MAX} bytes");
        return Err(ApiError::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message));
    }
    if exposure == Exposure::MetricsOnly && !from.to_canonical().is_loopback() {
        return Err(forbidden(
            "this port has no TLS (--plain-http), so others get only /metrics, /healthz and /readyz: \
             forward the port, or run `weir gateway` with certificates"
                .to_owned(),
        ));
    }
    let host = text(headers, header::HOST).unwrap_or_default();
    let is_listed = |name: &str| hosts.iter().any(|listed| listed.eq_ignore_ascii_case(name));
    let is_own = |name: &str| {
        name.eq_ignore_ascii_case("localhost")
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || is_listed(name)
    };
    if !host.parse::<Authority>().is_ok_and(|authority| is_own(authority.host())) {
        return Err(forbidden(format!("'{host}' is not a name of this gateway: allow it with --allow-host")));
    }
    let Some(origin) = text(headers, header::ORIGIN) else { return Ok(()) };
    let page = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
    // A proxy may have replaced `Host`. Its page then has a listed name, on the default port.
    match page.is_some_and(|page| page.eq_ignore_ascii_case(host) || is_listed(page)) {
        true => Ok(()),
        false => Err(forbidden(format!("a page of '{origin}' may not use this gateway"))),
    }
}

/// Browsers share cookies between the ports of a host, so the name has the port.
fn cookie_name(headers: &HeaderMap) -> String {
    let host = text(headers, header::HOST).and_then(|host| host.parse::<Authority>().ok());
    format!("weir_token_{}", host.and_then(|host| host.port_u16()).unwrap_or_default())
}

/// The header that makes a browser keep a token, or forget it.
pub(crate) fn cookie(headers: &HeaderMap, token: Option<&str>, exposure: Exposure) -> Result<HeaderValue> {
    let is_https =
        exposure == Exposure::Tls || text(headers, header::ORIGIN).is_some_and(|of| of.starts_with("https:"));
    let (secure, end) =
        (if is_https { "; Secure" } else { "" }, if token.is_none() { "; Max-Age=0" } else { "" });
    let (name, token) = (cookie_name(headers), token.unwrap_or_default());
    let is_plain =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\";,\\".contains(&byte));
    // Below the prefix of a proxy, other applications of the host must not get the token.
    let prefix = text(headers, HeaderName::from_static("x-forwarded-prefix"));
    let path = prefix.filter(|path| path.starts_with('/') && is_plain(path)).unwrap_or("/");
    let cookie =
        HeaderValue::try_from(format!("{name}={token}; Path={path}; HttpOnly; SameSite=Strict{secure}{end}"));
    cookie
        .ok()
        .filter(|_| is_plain(token))
        .ok_or_else(|| ApiError::bad_request("the token has letters that no token has"))
}

/// The token of a request: that of its header, or else that of its cookie.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    // Other schemes are meant for a proxy on the way.
    if let Some((scheme, token)) = text(headers, header::AUTHORIZATION).and_then(|of| of.split_once(' '))
        && scheme.eq_ignore_ascii_case("bearer")
    {
        return Some(token);
    }
    let name = cookie_name(headers);
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|header| header.to_str().ok());
    cookies
        .flat_map(|header| header.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix(&name)?.strip_prefix('='))
}

/// The headers with which a caller's requests go to the coordinator.
pub(crate) fn identity(token: Option<&str>, from: IpAddr, config: &GatewayConfig) -> Result<Identity> {
    let mut identity = Identity::default().with(weir_proto::CLIENT_NAME, &format!("HTTP client at {from}"));
    if config.exposure != Exposure::Trusted {
        identity = identity.with(weir_proto::NEEDS_TOKEN, "1");
    }
    token
        .into_iter()
        .try_fold(identity, Identity::with_token)
        .map_err(|error| ApiError::new(StatusCode::UNAUTHORIZED, error))
}

/// Whether a token has the form of those that a cluster draws. Nobody guesses their 256 bits.
pub(crate) fn is_drawn(token: &str) -> bool {
    token
        .strip_prefix("weir_")
        .is_some_and(|rest| rest.len() == 64 && rest.bytes().all(|of| of.is_ascii_hexdigit()))
}

/// The logins of this minute that have not succeeded, by address.
#[derive(Default)]
pub(crate) struct Logins(Mutex<(i64, BTreeMap<IpAddr, u32>)>);

impl Logins {
    /// Counts a login before its outcome is known, so that many at once are counted too.
    pub(crate) fn begin(&self, from: IpAddr, now_unix_ms: i64) -> Result<()> {
        let (minute, counts) = &mut *self.0.lock();
        if std::mem::replace(minute, now_unix_ms / 60_000) != now_unix_ms / 60_000
            || counts.len() >= ADDRESSES_MAX
        {
            counts.clear();
        }
        let count = counts.entry(from).or_default();
        if *count >= LOGINS_MAX {
            return Err(ApiError::too_many(format!(
                "{LOGINS_MAX} logins from {from} have failed: wait a minute"
            )));
        }
        *count += 1;
        Ok(())
    }

    /// Takes a login back that has succeeded.
    pub(crate) fn succeeded(&self, from: IpAddr) {
        if let Some(count) = self.0.lock().1.get_mut(&from) {
            *count = count.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn headers(all: &[(HeaderName, &str)]) -> HeaderMap {
        all.iter().map(|(name, value)| (name.clone(), value.parse().expect("a header"))).collect()
    }

    #[test]
    fn foreign_hosts_and_origins_are_refused() {
        let is_served = |host: &str, origin: Option<&str>| {
            let all: Vec<_> =
                [(header::HOST, host)].into_iter().chain(origin.map(|of| (header::ORIGIN, of))).collect();
            check(&headers(&all), OWN, Exposure::Trusted, &["weir.example".to_owned()]).is_ok()
        };
        for host in ["localhost:8081", "127.0.0.1:8081", "[::1]:8081", "10.0.0.7", "WEIR.example:443"] {
            assert!(is_served(host, None) && is_served(host, Some(&format!("http://{host}"))), "{host}");
        }
        for host in ["", "evil.example", "localhost.evil.example:8081", "weir.example.evil.example"] {
            assert!(!is_served(host, None), "{host}");
        }
        for origin in
            ["null", "", "http://localhost:3000", "http://evil.example", "https://weir.example:8443"]
        {
            assert!(!is_served("localhost:8081", Some(origin)), "{origin}");
        }
        assert!(is_served("10.0.0.7:8081", Some("https://weir.example")));
    }

    #[test]
    fn plain_port_for_metrics_serves_only_this_machine() {
        let served =
            |from| check(&headers(&[(header::HOST, "localhost")]), from, Exposure::MetricsOnly, &[]).is_ok();
        assert!(served(OWN) && !served(IpAddr::from([10, 0, 0, 7])));
        assert!(served(std::net::Ipv4Addr::LOCALHOST.to_ipv6_mapped().into()));
    }

    #[test]
    fn only_a_bearer_token_goes_before_the_cookie() {
        for (authorization, expected) in [("bearer header", "header"), ("Basic cHJveHk=", "own")] {
            let request = [(header::COOKIE, "weir_token_0=own"), (header::AUTHORIZATION, authorization)];
            assert_eq!(token(&headers(&request)), Some(expected));
        }
    }

    #[test]
    fn cookie_belongs_to_its_port_and_takes_no_attributes() {
        let cookies = "a=b; weir_token_80810=other; weir_token_8081=own";
        let request = headers(&[(header::HOST, "localhost:8081"), (header::COOKIE, cookies)]);
        assert_eq!(token(&request), Some("own"));
        let set = cookie(&request, Some("t"), Exposure::Tls).expect("is plain");
        assert_eq!(set, "weir_token_8081=t; Path=/; HttpOnly; SameSite=Strict; Secure");
        assert!(cookie(&request, Some("t;Domain=x"), Exposure::Tls).is_err());
    }

    #[test]
    fn failed_logins_are_limited_per_minute() {
        let logins = Logins::default();
        for _ in 0..2 * LOGINS_MAX {
            logins.begin(OWN, 0).expect("successes do not count");
            logins.succeeded(OWN);
        }
        assert_eq!((0..20).filter(|_| logins.begin(OWN, 1).is_ok()).count(), LOGINS_MAX as usize);
        assert!(logins.begin(OWN, 60_000).is_ok());
    }
}
