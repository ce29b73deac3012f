//! Resolves the hosts that a job names to the addresses that it may reach; `weir_core::address` decides
//! which.
//!
//! Where a client library takes a resolver, it connects to the addresses that were checked, so a name that
//! changes its address between check and use gains nothing. Those of Kafka and S3 take none: [`check`] looks
//! at their hosts beforehand.

use std::net::{SocketAddr, ToSocketAddrs};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use weir_core::address::{AddressGuard, Reach, number};

/// Why a host has no address to connect to.
#[derive(Debug)]
pub enum HostError {
    /// It has no address, or nobody can say which.
    Unknown(String),
    /// None of its addresses is allowed.
    Refused(String),
}

/// The guard with the networks that the environment of this process allows.
///
/// **Errors**: a sentence; the variable is no list of networks.
pub fn guard(reach: Reach) -> Result<AddressGuard, String> {
    AddressGuard::new(reach, &std::env::var(reach.variable()).unwrap_or_default())
}

/// The allowed addresses of a host.
pub async fn resolve(guard: &AddressGuard, host: &str, port: u16) -> Result<Vec<SocketAddr>, HostError> {
    let host = host.trim_matches(['[', ']']);
    allowed(guard, host, tokio::net::lookup_host((host, port)).await)
}

/// Checks that a host has an allowed address, if it has any. Blocks its thread.
///
/// **Errors**: a sentence with the cure.
pub fn check(guard: &AddressGuard, host: &str) -> Result<(), String> {
    if number(host).is_some() {
        return guard.check_number(host);
    }
    match allowed(guard, host, (host, 0).to_socket_addrs()) {
        Err(HostError::Refused(reason)) => Err(reason),
        Err(HostError::Unknown(_)) | Ok(_) => Ok(()),
    }
}

fn allowed(
    guard: &AddressGuard,
    host: &str,
    found: std::io::Result<impl Iterator<Item = SocketAddr>>,
) -> Result<Vec<SocketAddr>, HostError> {
    let found = found.map_err(|error| HostError::Unknown(format!("'{host}' has no address: {error}")))?;
    let (allowed, refused): (Vec<_>, Vec<_>) = found.partition(|address| guard.allows(address.ip()));
    match (allowed.is_empty(), refused.first()) {
        (true, Some(first)) => Err(HostError::Refused(guard.refusal(&format!("{} of '{host}'", first.ip())))),
        (true, None) => Err(HostError::Unknown(format!("'{host}' has no address"))),
        (false, _) => Ok(allowed),
    }
}

/// The resolver of client libraries. That of HTTP does not ask it about a host that is a number.
pub struct GuardedNames(pub AddressGuard);

impl Resolve for GuardedNames {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.0.clone();
        Box::pin(async move {
            match resolve(&guard, name.as_str(), 0).await {
                Ok(allowed) => Ok(Box::new(allowed.into_iter()) as Addrs),
                Err(HostError::Refused(reason) | HostError::Unknown(reason)) => Err(reason.into()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_keeps_only_its_allowed_addresses() {
        let guard = AddressGuard::new(Reach::Private, "").expect("no networks");
        let [inner, metadata] = ["10.0.0.1:1", "169.254.169.254:1"].map(|text| text.parse().expect(text));
        let both = allowed(&guard, "name", Ok([metadata, inner].into_iter()));
        assert_eq!(both.expect("one is allowed"), [inner]);
        let only = allowed(&guard, "name", Ok([metadata].into_iter()));
        assert!(matches!(only, Err(HostError::Refused(reason)) if reason.contains("254 of 'name'")));
    }
}
