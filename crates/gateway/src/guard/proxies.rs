//! The address of a client behind the proxies of `WEIR_TRUSTED_PROXIES`.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use axum::http::HeaderMap;
use ipnet::IpNet;

const VARIABLE: &str = "WEIR_TRUSTED_PROXIES";

pub(crate) static PROXIES: LazyLock<Proxies> =
    LazyLock::new(|| Proxies::read(&std::env::var(VARIABLE).unwrap_or_default()));

pub(crate) struct Proxies(Vec<IpNet>);

impl Proxies {
    fn read(list: &str) -> Proxies {
        let network = |entry: &str| {
            let read = entry.parse().ok().or_else(|| entry.parse::<IpAddr>().ok().map(IpNet::from));
            if read.is_none() {
                tracing::error!("{VARIABLE}: '{entry}' is ignored; expected 10.0.0.7 or 10.0.0.0/8");
            }
            read
        };
        Proxies(
            list.split(',').map(str::trim).filter(|entry| !entry.is_empty()).filter_map(network).collect(),
        )
    }

    /// Each proxy appends its peer to `X-Forwarded-For`. So the last address that is no proxy is the client,
    /// and all before it is what that client claims.
    pub(crate) fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let lines = headers.get_all("x-forwarded-for").iter().rev();
        let mut hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')).map_while(address);
        let mut client = peer;
        while self.0.iter().any(|network| network.contains(&client.to_canonical()))
            && let Some(hop) = hops.next()
        {
            client = hop;
        }
        client
    }
}

/// Some proxies add the port.
fn address(hop: &[u8]) -> Option<IpAddr> {
    let hop = std::str::from_utf8(hop).ok()?.trim();
    hop.parse().ok().or_else(|| hop.parse::<SocketAddr>().ok().map(|of| of.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_the_last_address_that_is_no_trusted_proxy() {
        let proxies = Proxies::read("10.0.0.0/8, ::1,nginx,");
        for (peer, lines, client) in [
            ("192.0.2.1", &["192.0.2.9"][..], "192.0.2.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("::ffff:10.0.0.1", &["192.0.2.9, 192.0.2.1:5000, 10.0.0.2"], "192.0.2.1"),
            ("::1", &["192.0.2.9", "[2001:db8::1]:80"], "2001:db8::1"),
            ("10.0.0.1", &["192.0.2.9, unknown"], "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            lines.iter().for_each(|line| _ = headers.append("x-forwarded-for", line.parse().unwrap()));
            assert_eq!(proxies.client(peer.parse().unwrap(), &headers).to_string(), client, "{lines:?}");
        }
    }
}
