//! Which addresses a job may name (pure). Every connector asks here before it connects, and so does the
//! client of S3. No job may reach the metadata service of a cloud, which hands out the credentials of the
//! machine. A webhook must not reach anything that is only inside: databases, or the worker itself.
//!
//! Whoever runs the processes allows further networks, and not the job: else the check would stop nobody.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// What a kind of connection may reach when no network is allowed expressly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Webhooks, which send whatever request the job likes: public addresses.
    Public,
    /// Brokers, databases, registries and object stores: also private networks and this machine.
    Private,
}

impl Reach {
    /// The environment variable that lists further networks.
    pub const fn variable(self) -> &'static str {
        match self {
            Reach::Public => "WEIR_HTTP_SINK_NETWORKS",
            Reach::Private => "WEIR_CONNECTOR_NETWORKS",
        }
    }
}

/// Decides which addresses a kind of connection may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressGuard {
    reach: Reach,
    allowed: Vec<(IpAddr, u8)>,
}

impl AddressGuard {
    /// A guard that also allows `networks`, like `10.1.0.0/16, 127.0.0.1, fd00::/8`.
    ///
    /// **Errors**: a sentence with the part that is no network.
    pub fn new(reach: Reach, networks: &str) -> Result<AddressGuard, String> {
        let wrong = |part| format!("'{part}' in {} is no network like 10.1.0.0/16", reach.variable());
        let parts = networks.split(',').map(str::trim).filter(|part| !part.is_empty());
        let allowed = parts.map(|part| network(part).ok_or_else(|| wrong(part))).collect::<Result<_, _>>()?;
        Ok(AddressGuard { reach, allowed })
    }

    /// Whether a connection may go to this address.
    pub fn allows(&self, address: IpAddr) -> bool {
        let address = reached(address);
        let is_usual = !is_of_machine(address) && (self.reach == Reach::Private || is_public(address));
        is_usual || self.allowed.iter().any(|(network, length)| is_within(address, *network, *length))
    }

    /// Checks a host that is written as a number. A name passes: it has to be resolved first.
    ///
    /// **Errors**: the [`AddressGuard::refusal`].
    pub fn check_number(&self, host: &str) -> Result<(), String> {
        match number(host) {
            Some(address) if !self.allows(address) => Err(self.refusal(&address.to_string())),
            _ => Ok(()),
        }
    }

    /// Says why an address is not allowed, and the cure.
    pub fn refusal(&self, address: &str) -> String {
        let (why, processes) = match self.reach {
            Reach::Public => ("is not public, and webhooks must not reach what is inside", "workers"),
            Reach::Private => ("is link-local or a metadata service, which jobs must not reach", "processes"),
        };
        let variable = self.reach.variable();
        format!(
            "the address {address} {why}: whoever runs the {processes} can allow its network with {variable}"
        )
    }
}

/// The host of `host`, `host:port` or `[host]:port`.
pub fn host_of(authority: &str) -> &str {
    match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None if authority.parse::<Ipv6Addr>().is_ok() => authority,
        None => authority.rsplit_once(':').map_or(authority, |(host, _)| host),
    }
}

/// The address of a host that is written as a number. **Source**: `inet_aton` and the URL standard, which
/// both take octal and hexadecimal parts, and let the last part fill all bytes that are left.
pub fn number(host: &str) -> Option<IpAddr> {
    let host = host.trim_matches(['[', ']']);
    let without_zone = host.split('%').next().unwrap_or(host);
    if let Ok(address) = without_zone.parse() {
        return Some(address);
    }
    let part = |text: &str| match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some("") => Some(0),
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => u32::from_str_radix(text, if text.starts_with('0') { 8 } else { 10 }).ok(),
    };
    let parts: Vec<u32> =
        host.strip_suffix('.').unwrap_or(host).split('.').map(part).collect::<Option<_>>()?;
    let (last, first) = parts.split_last()?;
    let fits =
        first.len() < 4 && first.iter().all(|part| *part < 256) && *last <= u32::MAX >> (8 * first.len());
    let bits = || first.iter().zip([24, 16, 8]).fold(*last, |bits, (part, shift)| bits | part << shift);
    fits.then(|| Ipv4Addr::from_bits(bits()).into())
}

pub(crate) fn network(text: &str) -> Option<(IpAddr, u8)> {
    let (address, length) =
        text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
    let address: IpAddr = address.parse().ok()?;
    let most = if address.is_ipv4() { 32 } else { 128 };
    let length = length.map_or(Some(most), |length| length.parse().ok())?;
    (length <= most).then_some((address, length))
}

pub(crate) fn is_within(address: IpAddr, network: IpAddr, length: u8) -> bool {
    let same = |one: u128, other: u128, bits: u8| {
        length == 0 || (one ^ other).checked_shr(u32::from(bits - length)).unwrap_or(0) == 0
    };
    match (address, network) {
        (IpAddr::V4(one), IpAddr::V4(other)) => same(one.to_bits().into(), other.to_bits().into(), 32),
        (IpAddr::V6(one), IpAddr::V6(other)) => same(one.to_bits(), other.to_bits(), 128),
        _ => false,
    }
}

/// The address that packets to `address` end at: some IPv6 addresses contain an IPv4 address.
fn reached(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address else { return address };
    let segments = v6.segments();
    let last = Ipv4Addr::from_bits(v6.to_bits() as u32);
    match segments {
        // Mapped, the older compatible form, and NAT64. `::` and `::1` are addresses of their own.
        [0, 0, 0, 0, 0, 0xffff, ..] | [0x64, 0xff9b, 0, 0, 0, 0, ..] => last.into(),
        [0, 0, 0, 0, 0, 0, high, _] if high > 0 => last.into(),
        // 6to4.
        [0x2002, high, low, ..] => Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)).into(),
        _ => address,
    }
}

/// Whether the address is link-local, where most clouds have their metadata service, or is that of Alibaba,
/// Oracle, Azure, Amazon or Google elsewhere.
fn is_of_machine(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            matches!(
                v4.octets(),
                [169, 254, ..] | [100, 100, 100, 200] | [192, 0, 0, 192] | [168, 63, 129, 16]
            )
        }
        IpAddr::V6(v6) => {
            v6.is_unicast_link_local()
                || matches!(v6.segments(), [0xfd00, 0xec2, ..] | [0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254])
        }
    }
}

/// Whether anybody can reach the address. **Source**: IANA's registries of special-purpose addresses.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [a, b, c, _] = v4.octets();
            let is_special = match a {
                0 | 10 | 127 | 224.. => true,
                // Carriers' own, where some clouds have their metadata service.
                100 => (64..128).contains(&b),
                169 => b == 254,
                172 => (16..32).contains(&b),
                192 => b == 168 || (b == 0 && c == 0),
                198 => b == 18 || b == 19,
                _ => false,
            };
            !is_special
        }
        // Only 2000::/3 is given out. Teredo hides an IPv4 address in 2001::/32.
        IpAddr::V6(v6) => is_given_out(v6),
    }
}

fn is_given_out(address: Ipv6Addr) -> bool {
    let [first, second, ..] = address.segments();
    first & 0xe000 == 0x2000 && (first, second) != (0x2001, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(reach: Reach, networks: &str) -> AddressGuard {
        AddressGuard::new(reach, networks).expect("networks")
    }

    #[test]
    fn connectors_reach_private_networks_and_no_metadata_service_in_any_spelling() {
        let usual = guard(Reach::Private, "");
        for host in
            ["127.0.0.1", "10.0.0.1:9092", "192.168.1.1", "100.64.0.1", "[::1]:1", "fd12::1", "kafka:1"]
        {
            assert_eq!(usual.check_number(host_of(host)), Ok(()), "{host}");
        }
        for host in [
            "169.254.169.254:80",
            "169.254.169.254.",
            "2852039166",
            "0xa9fea9fe",
            "0251.0376.0251.0376",
            "169.254.43518",
            "100.100.100.200",
            "168.63.129.16",
            "[fe80::1%eth0]:1",
            "fd00:ec2::254",
            "[::ffff:169.254.169.254]",
        ] {
            let refused = usual.check_number(host_of(host)).expect_err(host);
            assert!(refused.contains("WEIR_CONNECTOR_NETWORKS"), "{refused}");
        }
        let wider = guard(Reach::Private, "169.254.20.0/24");
        assert!(
            wider.check_number("169.254.20.10").is_ok() && wider.check_number("169.254.169.254").is_err()
        );
        for name in ["", "1.2.3.4.5", "256.1", "1.2.3.256", "1.example"] {
            assert_eq!(number(name), None, "{name}");
        }
    }

    #[test]
    fn addresses_inside_are_refused_in_every_spelling() {
        let none = guard(Reach::Public, "");
        for inside in [
            "127.0.0.1",
            "127.9.9.9",
            "0.0.0.0",
            "10.0.0.1",
            "172.16.0.1",
            "172.31.255.255",
            "192.168.1.1",
            "169.254.169.254",
            "100.100.100.200",
            "198.18.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "192.0.0.192",
            "::",
            "::1",
            "fe80::1",
            "fd00:ec2::254",
            "fc00::1",
            "ff02::1",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "::10.0.0.1",
            "64:ff9b::a00:1",
            "2002:7f00:1::",
            "2001:0:1::",
            "64:ff9b:1::1",
        ] {
            assert!(!none.allows(inside.parse().expect(inside)), "{inside}");
        }
        for outside in ["8.8.8.8", "172.32.0.1", "100.128.0.1", "2606:4700::1", "::ffff:8.8.8.8", "192.0.2.1"]
        {
            assert!(none.allows(outside.parse().expect(outside)), "{outside}");
        }
    }

    #[test]
    fn allowed_networks_hold_exactly_their_addresses() {
        let allowed = guard(Reach::Public, "10.1.0.0/16, 127.0.0.1,fd00::/8");
        for (address, is_allowed) in [
            ("10.1.255.255", true),
            ("10.2.0.0", false),
            ("127.0.0.1", true),
            ("::ffff:127.0.0.1", true),
            ("127.0.0.2", false),
            ("fd12::1", true),
            ("fc00::1", false),
        ] {
            assert_eq!(allowed.allows(address.parse().expect(address)), is_allowed, "{address}");
        }
        assert!(guard(Reach::Public, "0.0.0.0/0").allows(Ipv4Addr::LOCALHOST.into()));
        for wrong in ["10.0.0.0/33", "inside", "10.0.0.0/x"] {
            let refused = AddressGuard::new(Reach::Public, &format!("127.0.0.1, {wrong}")).expect_err(wrong);
            assert!(refused.starts_with(&format!("'{wrong}' in WEIR_HTTP_SINK_NETWORKS")), "{refused}");
        }
    }
}
