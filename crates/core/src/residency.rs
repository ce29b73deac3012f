//! The endpoints and buckets that the data of a cluster may reach. [`crate::address`] protects the machines
//! by what a name resolves to; this list judges the names themselves, and resolves none.
//!
//! A process has one list: that of `--residency`, or else that of the cluster's last leader with one.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use crate::address::{host_of, is_within, network, number};
use crate::buckets::Cloud;
use crate::wildcard::STAR;

/// Ends every refusal, and names its page in `docs/errors`.
const CODE: &str = "residency";
/// Stands for a list, and lifts the one that a cluster has. A forgotten flag must not do that.
const UNRESTRICTED: &str = "unrestricted";

/// A host and a port, in one spelling.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    host: String,
    port: u16,
}

impl Endpoint {
    /// Reads `host`, `host:port`, or a URL without a user. `None` for anything else: a client library could
    /// find another host in it.
    pub fn parse(address: &str, default_port: u16) -> Option<Endpoint> {
        let address = address.trim();
        let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
        let (host, port) = host_and_port(rest.split(['/', '?', '#']).next()?)?;
        scheme.chars().all(is_in_name).then(|| Endpoint { host, port: port.unwrap_or(default_port) })
    }

    /// As [`Endpoint::parse`], for `http://` and `https://`.
    pub fn of_http(url: &str) -> Option<Endpoint> {
        match url.trim().split_once("://")?.0.to_ascii_lowercase().as_str() {
            "http" => Endpoint::parse(url, 80),
            "https" => Endpoint::parse(url, 443),
            _ => None,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

fn is_in_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "._-".contains(letter)
}

fn host_and_port(authority: &str) -> Option<(String, Option<u16>)> {
    let host = host_of(authority);
    let port = match authority.strip_prefix(&format!("[{host}]")).or(authority.strip_prefix(host))? {
        "" => None,
        rest => Some(rest.strip_prefix(':')?.parse().ok()?),
    };
    let is_name = (1..=253).contains(&host.len()) && host.chars().all(is_in_name);
    let host = match if is_name { number(host) } else { Some(host.parse().ok()?) } {
        Some(address) => address.to_string(),
        None => host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase(),
    };
    Some((host, port))
}

/// Something outside of the cluster that a job connects to. It prints as the entry that allows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Destination {
    /// A server.
    Server(Endpoint),
    /// A bucket at the endpoint of its store.
    Bucket(String, Endpoint),
    /// Whatever a connector or function of this kind connects to.
    Kind(String),
    /// An address that is a secret, or that cannot be read. No list allows it.
    Unknown,
    /// A bucket of Google or a container of Azure, at the endpoint of its store.
    CloudBucket(Cloud, String, Endpoint),
}

impl Destination {
    /// A bucket of any cloud.
    pub fn in_cloud(cloud: Cloud, bucket: String, endpoint: Endpoint) -> Destination {
        match cloud {
            Cloud::S3 => Destination::Bucket(bucket, endpoint),
            _ => Destination::CloudBucket(cloud, bucket, endpoint),
        }
    }

    /// The server at an endpoint, if that could be read.
    pub fn server(endpoint: Option<Endpoint>) -> Destination {
        endpoint.map_or(Destination::Unknown, Destination::Server)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Destination::Server(endpoint) => write!(f, "{endpoint}"),
            Destination::Bucket(bucket, endpoint) => write!(f, "s3://{bucket}@{endpoint}"),
            Destination::CloudBucket(cloud, bucket, endpoint) => {
                write!(f, "{}://{bucket}@{endpoint}", cloud.scheme())
            }
            Destination::Kind(kind) => write!(f, "kind={kind}"),
            Destination::Unknown => f.write_str("unknown"),
        }
    }
}

#[derive(Clone, Debug)]
enum Hosts {
    One(String, Option<u16>),
    /// The domain has a dot in front.
    Below(String, Option<u16>),
    Network(IpAddr, u8),
}

impl Hosts {
    fn parse(text: &str) -> Option<Hosts> {
        if text.contains('/') {
            return network(text).map(|(address, length)| Hosts::Network(address, length));
        }
        match text.strip_prefix("*.") {
            Some(domain) => host_and_port(domain)
                .filter(|(domain, _)| number(domain).is_none())
                .map(|(domain, port)| Hosts::Below(format!(".{domain}"), port)),
            None => host_and_port(text).map(|(host, port)| Hosts::One(host, port)),
        }
    }

    fn contains(&self, Endpoint { host, port }: &Endpoint) -> bool {
        let has_port = |listed: &Option<u16>| listed.is_none_or(|listed| listed == *port);
        match self {
            Hosts::One(name, listed) => host == name && has_port(listed),
            Hosts::Below(domain, listed) => host.ends_with(domain) && has_port(listed),
            Hosts::Network(first, length) => number(host).is_some_and(|of| is_within(of, *first, *length)),
        }
    }
}

#[derive(Clone, Debug)]
enum Entry {
    Servers(Hosts),
    /// The name may end with `*`.
    Buckets(Cloud, String, Hosts),
    Kind(String),
}

impl Entry {
    /// **Errors**: what was expected.
    fn parse(text: &str) -> Result<Entry, &'static str> {
        if let Some(kind) = text.strip_prefix("kind=") {
            let is_kind = !kind.is_empty() && kind.chars().all(is_in_name);
            return is_kind.then(|| Entry::Kind(kind.to_owned())).ok_or("one kind, like kind=python");
        }
        let Some((cloud, rest)) = Cloud::split(text) else {
            let expected =
                "HOST, HOST:PORT, *.DOMAIN, a network like 10.1.0.0/16, s3://BUCKET@HOST or kind=KIND";
            return Hosts::parse(text).map(Entry::Servers).ok_or(expected);
        };
        let is_bucket =
            |name: &str| !name.is_empty() && name.strip_suffix('*').unwrap_or(name).chars().all(is_in_name);
        let parts = rest.split_once('@').filter(|(bucket, _)| is_bucket(bucket));
        parts
            .and_then(|(bucket, hosts)| Some(Entry::Buckets(cloud, bucket.to_owned(), Hosts::parse(hosts)?)))
            .ok_or(
                "a whole bucket with its endpoint, like s3://orders@minio:9000, \
             s3://orders@s3.eu-west-1.amazonaws.com or gs://orders@storage.googleapis.com",
            )
    }

    fn allows(&self, destination: &Destination) -> bool {
        match (self, destination) {
            (Entry::Servers(hosts), Destination::Server(endpoint)) => hosts.contains(endpoint),
            (Entry::Buckets(Cloud::S3, listed, hosts), Destination::Bucket(name, endpoint)) => {
                hosts.contains(endpoint) && STAR.matches(listed, name)
            }
            (Entry::Buckets(cloud, listed, hosts), Destination::CloudBucket(its, name, endpoint)) => {
                cloud == its && hosts.contains(endpoint) && STAR.matches(listed, name)
            }
            (Entry::Kind(listed), Destination::Kind(kind)) => listed == kind,
            _ => false,
        }
    }
}

/// A residency list.
#[derive(Clone, Debug)]
pub struct Residency {
    text: String,
    entries: Vec<Entry>,
}

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').flat_map(str::split_whitespace)
}

impl FromStr for Residency {
    type Err = String;

    fn from_str(list: &str) -> Result<Residency, String> {
        // An unset variable of a shell must not switch the check off.
        if words(list).next().is_none() {
            return Err("the list is empty: write 'none' to allow nothing, or leave the flag out".to_owned());
        }
        let read = |word| Entry::parse(word).map_err(|expected| format!("'{word}': expected {expected}"));
        let entries = words(list).filter(|word| *word != "none").map(read).collect::<Result<_, _>>()?;
        Ok(Residency { text: list.to_owned(), entries })
    }
}

impl Residency {
    /// The list that a leader has sent, if any. Entries of a later release allow nothing.
    pub fn of_leader(list: &str) -> Option<Residency> {
        let known = words(list).filter_map(|word| word.parse::<Residency>().ok());
        let entries = known.flat_map(|one| one.entries).collect();
        (!list.is_empty()).then(|| Residency { text: list.to_owned(), entries })
    }

    /// The list as it was given.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// **Errors**: why jobs may not reach the destination, with the fix.
    pub fn check(&self, destination: &Destination) -> Result<(), String> {
        if self.entries.iter().any(|entry| entry.allows(destination)) {
            return Ok(());
        }
        Err(match destination {
            Destination::Unknown => format!(
                "this cluster has a residency list, and cannot tell the host of this address: write scheme, \
                 host and port as plain text, not as a secret [{CODE}]"
            ),
            Destination::Kind(kind) => format!(
                "this cluster has a residency list, and cannot tell what '{kind}' connects to: do without \
                 it, or have an administrator add {destination} to --residency [{CODE}]"
            ),
            _ => format!(
                "{destination} is not on this cluster's residency list: choose an address that is, or have \
                 an administrator add it to --residency [{CODE}]"
            ),
        })
    }
}

static IN_FORCE: RwLock<Option<Arc<Residency>>> = RwLock::new(None);
static GIVEN: OnceLock<Residency> = OnceLock::new();

/// Puts the list of the command line in force.
#[doc(hidden)]
pub fn give(list: Residency) {
    enforce(Some(GIVEN.get_or_init(|| list).clone()));
}

/// The list of the command line.
#[doc(hidden)]
pub fn given() -> Option<&'static Residency> {
    GIVEN.get()
}

/// What a leader tells its workers. It is empty only if the leader knows of no list, not even a lifted one.
#[doc(hidden)]
pub fn announced() -> String {
    let list = IN_FORCE.read().unwrap_or_else(PoisonError::into_inner);
    list.as_ref().map(|list| list.text.clone()).unwrap_or_default()
}

/// Replaces the list of this process.
#[doc(hidden)]
pub fn enforce(list: Option<Residency>) {
    *IN_FORCE.write().unwrap_or_else(PoisonError::into_inner) = list.map(Arc::new);
}

/// The list of this process.
pub fn in_force() -> Option<Arc<Residency>> {
    IN_FORCE.read().unwrap_or_else(PoisonError::into_inner).clone().filter(|list| list.text != UNRESTRICTED)
}

/// Checks a destination against the list of this process. Without one, all are allowed.
///
/// **Errors**: as [`Residency::check`].
pub fn check(destination: &Destination) -> Result<(), String> {
    in_force().map_or(Ok(()), |list| list.check(destination))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(list: &str, destination: &Destination) -> bool {
        list.parse::<Residency>().expect(list).check(destination).is_ok()
    }

    fn server(address: &str) -> Destination {
        Destination::server(Endpoint::parse(address, 9092))
    }

    fn bucket(name: &str, url: &str) -> Destination {
        Destination::Bucket(name.to_owned(), Endpoint::of_http(url).expect(url))
    }

    #[test]
    fn servers_are_allowed_by_name_domain_port_and_network() {
        let list = "Kafka:9092, db\n*.eu.example:443,10.1.0.0/16,[fd00::1]:1";
        for inside in "kafka SSL://KAFKA.:9092/x db:1 a.b.eu.example:443 10.1.2.3 [fd00:0::1]:1".split(' ') {
            assert!(allows(list, &server(inside)), "{inside}");
        }
        let outside = "kafka:1 db2 db.us.example eu.example:443 neu.example:443 a.eu.example:80 10.2.0.1 \
                       010.1.2.3 10.1.2.3.example [fd00::1]:2";
        for outside in outside.split(' ') {
            assert!(!allows(list, &server(outside)), "{outside}");
        }
        assert!(!allows("none", &server("none")));
    }

    #[test]
    fn ambiguous_addresses_have_no_endpoint() {
        let all = "https://db@us.example https://db:1@us.example https://us.example\\.db ${env:URL} db:x \
                   ${env:URL}://db https://db${env:REST} https://db:${env:PORT} a,db [db]x 10.1.2.3%2eus \
                   https:///db db:65536";
        for address in all.split(' ') {
            assert_eq!(server(address), Destination::Unknown, "{address}");
        }
        assert_eq!(Endpoint::of_http("http:80"), None);
    }

    #[test]
    fn bucket_is_allowed_only_at_its_endpoint() {
        let list = "s3://orders@minio:9000, s3://eu-*@store, other";
        assert!(allows(list, &bucket("orders", "http://minio:9000")));
        assert!(allows(list, &bucket("eu-1", "https://store")));
        for outside in [
            bucket("orders", "https://store"),
            bucket("orders", "https://other"),
            bucket("orders2", "http://minio:9000"),
            server("minio:9000"),
        ] {
            assert!(!allows(list, &outside), "{outside}");
        }
    }

    #[test]
    fn refusal_names_the_entry_that_would_allow_it() {
        let none: Residency = "none".parse().unwrap();
        for of in [server("::1"), bucket("b", "https://a"), Destination::Kind("python".to_owned())] {
            assert!(none.check(&of).unwrap_err().contains(&of.to_string()));
            assert!(allows(&of.to_string(), &of), "{of}");
        }
        assert!(!allows("unknown", &Destination::Unknown));
    }

    #[test]
    fn wrong_entry_is_named_and_allows_nothing_on_a_worker() {
        for wrong in
            "s3://b s3://b/prefix@a s3://b@http://a https://a * a*.b *.1 a:b 10.0.0.0/33 kind=".split(' ')
        {
            let list = format!("db,{wrong}");
            assert!(list.parse::<Residency>().unwrap_err().starts_with(&format!("'{wrong}': expected")));
            assert_eq!(Residency::of_leader(&list).unwrap().entries.len(), 1);
        }
        assert!(" , ".parse::<Residency>().is_err() && Residency::of_leader("").is_none());
    }
}
