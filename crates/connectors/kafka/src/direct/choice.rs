//! Which readers fetch directly, and when one that had to stop tries again (pure).

use std::time::Duration;

use crate::client::Connection;

/// The pause after the first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The longest pause. After so long without a failure, pauses are short again.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// What direct fetches understand of the properties of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectOptions {
    /// As `host:port`.
    pub brokers: Vec<String>,
    /// Brokers apply quotas by it, so its default is librdkafka's.
    pub client_id: String,
    /// Whether checksums are verified.
    pub checks_sums: bool,
    /// A broker answers when it has so many bytes.
    pub bytes_min: i32,
    /// Or after so long.
    pub wait_ms: i32,
}

impl DirectOptions {
    /// `None` if a property is set that only librdkafka follows. So no connection that should be encrypted or
    /// logged in is ever made here.
    pub fn of(connection: &Connection, wait_ms: i32) -> Option<DirectOptions> {
        let brokers = connection.brokers.split([',', ' ']).filter(|broker| !broker.is_empty());
        let mut options = DirectOptions {
            brokers: brokers.map(str::to_owned).collect(),
            client_id: "rdkafka".to_owned(),
            checks_sums: true,
            bytes_min: 1,
            wait_ms,
        };
        for (name, value) in &connection.properties {
            match name.as_str() {
                "security.protocol" if value.eq_ignore_ascii_case("plaintext") => {}
                "client.id" if !value.contains("${") => options.client_id.clone_from(value),
                "check.crcs" => options.checks_sums = value.parse().ok()?,
                "fetch.min.bytes" => options.bytes_min = value.parse().ok()?,
                "fetch.wait.max.ms" => options.wait_ms = value.parse().ok()?,
                _ => return None,
            }
        }
        // librdkafka takes a protocol before a name, and has a default port.
        let is_plain = |broker: &String| {
            !broker.contains('/')
                && broker.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        };
        options.brokers.iter().all(is_plain).then_some(options)
    }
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
    fn only_plain_connections_with_known_properties_are_direct() {
        let known = [("security.protocol", "PLAINTEXT"), ("check.crcs", "false"), ("client.id", "fraud")];
        let found = options("a:1, [::1]:2", &known).expect("all are known");
        assert_eq!((found.brokers.len(), found.checks_sums, &*found.client_id), (2, false, "fraud"));
        assert!(options("a:1", &[]).expect("it is plain").checks_sums);
        for property in [
            ("security.protocol", "ssl"),
            ("security.protocol", "sasl_plaintext"),
            ("security.protocol", "${env:PROTOCOL}"),
            ("client.id", "${env:NAME}"),
            ("client.rack", "a"),
            ("check.crcs", "0"),
        ] {
            assert_eq!(options("a:1", &[property]), None, "{property:?}");
        }
        assert_eq!(["a:1,SSL://b:2", "a"].map(|brokers| options(brokers, &[])), [None, None]);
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
