//! Which readers fetch directly, and when one that had to stop tries again (pure).

use std::time::Duration;

use super::broker::Address;
use super::{sasl, tls};
use crate::client::{Connection, first_name};
use crate::fetched::FETCH_BYTES;
use crate::login;

/// Properties that say nothing of what is fetched, from where, or whom to trust. Tables that are also written
/// have those of producers; the rest is for groups, and for the recovery that librdkafka does.
const UNRELATED: [&str; 31] = [
    "allow.auto.create.topics",
    "auto.commit.interval.ms",
    "batch.num.messages",
    "batch.size",
    "compression.codec",
    "compression.level",
    "connections.max.idle.ms",
    "enable.metrics.push",
    "fetch.error.backoff.ms",
    "heartbeat.interval.ms",
    "log.connection.close",
    "max.in.flight.requests.per.connection",
    "max.poll.interval.ms",
    "message.send.max.retries",
    "message.timeout.ms",
    "metadata.max.age.ms",
    "metadata.recovery.strategy",
    "queue.buffering.max.kbytes",
    "queue.buffering.max.messages",
    "queue.buffering.max.ms",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "request.timeout.ms",
    "retry.backoff.max.ms",
    "retry.backoff.ms",
    "session.timeout.ms",
    "socket.connection.setup.timeout.ms",
    "socket.timeout.ms",
    "statistics.interval.ms",
    "topic.metadata.refresh.interval.ms",
    "transaction.timeout.ms",
];

/// The pause after the first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The longest pause. After so long without a failure, pauses are short again.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// What direct fetches understand of the properties of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectOptions {
    /// Those that are asked first.
    pub brokers: Vec<Address>,
    /// All properties. Those of TLS and logins are read when connections are made.
    pub connection: Connection,
    /// Most bytes of an answer, however much memory there is.
    pub answer_bytes_max: usize,
    /// Most bytes of one partition in it.
    pub partition_bytes: i32,
    /// Whether checksums are verified.
    pub checks_sums: bool,
    /// A broker answers when it has so many bytes.
    pub bytes_min: i32,
    /// Or after so long.
    pub wait_ms: i32,
}

impl DirectOptions {
    /// `None` if a property is set that only librdkafka follows, so that no restriction is passed over.
    pub fn of(connection: &Connection, wait_ms: i32) -> Option<DirectOptions> {
        let protocol = connection.properties.get("security.protocol").map_or("plaintext", String::as_str);
        let brokers = connection.brokers.split([',', ' ']).filter(|broker| !broker.is_empty());
        let mut options = DirectOptions {
            brokers: brokers.map(|broker| address(broker, protocol)).collect::<Option<_>>()?,
            connection: connection.clone(),
            answer_bytes_max: usize::MAX,
            partition_bytes: FETCH_BYTES as i32,
            checks_sums: true,
            bytes_min: 1,
            wait_ms,
        };
        let others: [&[&str]; 4] = [&tls::PROPERTIES, &sasl::PROPERTIES, &login::PROPERTIES, &UNRELATED];
        for (name, value) in &connection.properties {
            // With less, brokers would wait in vain for the answers of a dense stream to fill.
            let bytes = || value.parse::<i32>().ok().filter(|bytes| *bytes >= FETCH_BYTES as i32);
            match first_name(name) {
                "security.protocol" | "client.id" => {}
                "client.dns.lookup" if value == "use_all_dns_ips" => {}
                "check.crcs" => options.checks_sums = value.parse().ok()?,
                "fetch.max.bytes" => options.answer_bytes_max = bytes()? as usize,
                "fetch.message.max.bytes" => options.partition_bytes = bytes()?,
                "fetch.min.bytes" => options.bytes_min = value.parse().ok()?,
                "fetch.wait.max.ms" => options.wait_ms = value.parse().ok()?,
                name if others.iter().any(|names| names.contains(&name)) => {}
                _ => return None,
            }
        }
        Some(options)
    }
}

/// Reads `host:port`, also behind the protocol of the connection. librdkafka takes more forms.
fn address(broker: &str, protocol: &str) -> Option<Address> {
    let (named, rest) = broker.split_once("://").unwrap_or((protocol, broker));
    let (host, port) = rest.rsplit_once(':').filter(|_| named.eq_ignore_ascii_case(protocol))?;
    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = in_brackets.or((!host.contains([':', '/'])).then_some(host))?;
    Some((host.to_owned(), port.parse().ok()?))
}

/// When direct fetches are tried. The pauses grow, so that librdkafka gets the time to recover or to report.
#[derive(Debug, Default)]
pub struct Attempts {
    pause: Duration,
    due_at: Duration,
}

impl Attempts {
    /// Whether to try.
    pub fn is_due(&self, now: Duration) -> bool {
        now >= self.due_at
    }

    /// An attempt has failed, at once or after a while.
    pub fn on_failure(&mut self, now: Duration) {
        let has_lasted = now.saturating_sub(self.due_at) >= PAUSE_MAX;
        self.pause = if has_lasted { PAUSE_MIN } else { (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX) };
        self.due_at = now + self.pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(brokers: &str, properties: &[(&str, &str)]) -> Option<DirectOptions> {
        let properties = properties.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        DirectOptions::of(&Connection { brokers: brokers.to_owned(), properties: properties.collect() }, 100)
    }

    #[test]
    fn only_connections_with_known_properties_are_direct() {
        let known = [
            ("security.protocol", "sasl_ssl"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("check.crcs", "false"),
            ("linger.ms", "50"),
            ("max.partition.fetch.bytes", "5000000"),
        ];
        let found = options("SASL_SSL://a:1, [::1]:2", &known).expect("all are known");
        assert_eq!(found.brokers, [("a".to_owned(), 1), ("::1".to_owned(), 2)]);
        assert_eq!((found.checks_sums, found.partition_bytes), (false, 5_000_000));
        assert!(options("a:1", &[]).expect("it is plain").checks_sums);
        for property in [
            ("ssl.crl.location", "/revoked.pem"),
            ("ssl.cipher.suites", "AES256"),
            ("enable.sasl.oauthbearer.unsecure.jwt", "true"),
            ("broker.address.family", "v4"),
            ("fetch.max.bytes", "1000"),
            ("client.rack", "a"),
            ("check.crcs", "0"),
        ] {
            assert_eq!(options("a:1", &[property]), None, "{property:?}");
        }
        assert_eq!(
            ["a:1,SSL://b:2", "a", "fd00::1:2"].map(|brokers| options(brokers, &[])),
            [None, None, None]
        );
    }

    #[test]
    fn pauses_grow_until_an_attempt_lasts() {
        let (mut attempts, mut now) = (Attempts::default(), Duration::ZERO);
        let mut pause_after = |lasted_s| {
            now += Duration::from_secs(lasted_s);
            attempts.on_failure(now);
            let pause = (0..).find(|s| attempts.is_due(now + Duration::from_secs(*s))).expect("it ends");
            now += Duration::from_secs(pause);
            pause
        };
        assert_eq!(
            [0, 5, 0, 0, 0, 0, 0, 3, 600].map(&mut pause_after),
            [10, 20, 40, 80, 160, 320, 600, 600, 10]
        );
    }
}
