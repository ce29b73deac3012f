//! Which records a topic takes, by its own settings. A writer asks when it opens, and sets aside as bad what
//! the brokers would refuse: they refuse whole requests, and with one record its whole checkpoint.

use crate::native::configs::Config;
use crate::sender::OVERHEAD_BYTES;
use crate::sink_settings::SinkSettings;

/// Code of records that lack what the topic demands.
pub const NO_RECORD: &str = "bad-record-kafka";
/// Code of records whose time is too far ahead.
const TOO_EARLY: &str = "bad-record-future";
/// Code of records that are too long.
const TOO_LONG: &str = "bad-record-too-long";
/// Kafka's default of `message.timestamp.after.max.ms`.
const AHEAD_DEFAULT_MS: i64 = 3_600_000;
/// A record gets older until it is published, with its checkpoint or after a restart. So it must be younger
/// than the topic demands by this much, or by half.
const AGEING_MS: i64 = 900_000;

/// The earliest time of a record: librdkafka takes 0 for now. **Units**: milliseconds since 1970.
pub const TIME_MIN_MS: i64 = 1;

/// What a topic demands of each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicLimits {
    /// It keeps the newest record of each key, and takes none without a key.
    pub is_compacted: bool,
    /// Most bytes of key, value and headers.
    pub record_bytes_max: usize,
    /// Its brokers replace the time of each record.
    is_stamped: bool,
    /// How far the time of a record may be ahead of the clock, and behind it. **Units**: milliseconds.
    ahead_max_ms: i64,
    behind_max_ms: i64,
}

impl Default for TopicLimits {
    /// Those of a topic that does not tell.
    fn default() -> Self {
        TopicLimits::of(|_| None)
    }
}

impl TopicLimits {
    /// Those of a topic that tells that it takes every record.
    pub const WIDEST: TopicLimits = TopicLimits {
        is_compacted: false,
        record_bytes_max: usize::MAX - OVERHEAD_BYTES,
        is_stamped: true,
        ahead_max_ms: i64::MAX,
        behind_max_ms: i64::MAX,
    };

    /// The limits in the settings of a topic.
    pub fn of_config(config: &Config) -> TopicLimits {
        TopicLimits::of(|name| config.get(name).map(String::as_str))
    }

    fn of<'a>(value: impl Fn(&str) -> Option<&'a str>) -> TopicLimits {
        let number = |name: &str| value(name).and_then(|value| value.parse::<i64>().ok());
        // Brokers that stamp records themselves do not look at the time that these have.
        let is_stamped = value("message.timestamp.type") == Some("LogAppendTime");
        // Before Kafka 3.6 one setting stood for both sides.
        let either = number("message.timestamp.difference.max.ms");
        let time =
            |name, default| if is_stamped { i64::MAX } else { number(name).or(either).unwrap_or(default) };
        let bytes = number("max.message.bytes").and_then(|bytes| usize::try_from(bytes).ok());
        TopicLimits {
            is_compacted: value("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            record_bytes_max: bytes.map_or(usize::MAX, |bytes| bytes.saturating_sub(OVERHEAD_BYTES)),
            is_stamped,
            ahead_max_ms: time("message.timestamp.after.max.ms", AHEAD_DEFAULT_MS),
            behind_max_ms: time("message.timestamp.before.max.ms", i64::MAX),
        }
    }

    /// Why a record of so many bytes is refused, if it is: a code and a message.
    pub fn refusal_of_size(&self, sink: &SinkSettings, bytes: usize) -> Option<(&'static str, String)> {
        let (topic, is_told) = (&sink.topic, self.record_bytes_max < usize::MAX);
        let own_max = if is_told { sink.record_bytes_max } else { sink.unchecked_bytes_max };
        let (most, setting) = match own_max <= self.record_bytes_max {
            true if own_max < sink.record_bytes_max => {
                (own_max, "max_record_bytes; max_request_bytes needs the right DESCRIBE_CONFIGS")
            }
            true => (own_max, "max_record_bytes"),
            false => (self.record_bytes_max, "max.message.bytes"),
        };
        let message = || format!("the record has {bytes} bytes, and '{topic}' takes {most} ({setting})");
        (bytes > most).then(|| (TOO_LONG, message()))
    }

    /// The same for a record with this time. **Units**: milliseconds since 1970.
    pub fn refusal_of_time(&self, topic: &str, time_ms: i64, now_ms: i64) -> Option<(&'static str, String)> {
        if time_ms < 0 && !self.is_stamped {
            return Some((
                NO_RECORD,
                "its time lies before 1970, which Kafka's records cannot have".to_owned(),
            ));
        }
        let ahead_ms = time_ms.saturating_sub(now_ms);
        let (code, side, setting, most, ageing) = match ahead_ms > 0 {
            true => (TOO_EARLY, "ahead of", "after", self.ahead_max_ms, 0),
            false => (NO_RECORD, "behind", "before", self.behind_max_ms, AGEING_MS),
        };
        (ahead_ms.saturating_abs() > most - ageing.min(most / 2)).then(|| {
            let limit =
                format!("takes {most} ms at most when it arrives (message.timestamp.{setting}.max.ms)");
            // The distance from the clock would give each run another dead letter for the same row.
            (code, format!("its time lies too far {side} the clock: '{topic}' {limit}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_api::checked;

    use super::*;

    fn limits(name: &str, value: &'static str) -> TopicLimits {
        TopicLimits::of(|asked| (asked == name).then_some(value))
    }

    #[test]
    fn request_size_counts_only_where_the_topic_tells_its_limit() {
        let takes = |sizes: &[(&str, i64)]| {
            let sizes = sizes.iter().map(|(name, bytes)| (*name, weir_core::Value::Integer(*bytes)));
            let all = sizes.chain([("brokers", "b:1".into()), ("topic", "t".into())]);
            let sink =
                checked(&all.map(|(name, value)| (name.to_owned(), value)).collect(), SinkSettings::read);
            let sink = sink.expect("they are right");
            let topics = ["9000000", "1048588", "untold"].map(|bytes| limits("max.message.bytes", bytes));
            topics.map(|topic| topic.refusal_of_size(&sink, 2_000_000).is_none())
        };
        let request = ("max_request_bytes", 7_000_000);
        assert_eq!(takes(&[request]), [true, false, false]);
        assert_eq!(takes(&[("max_record_bytes", 7_000_000)]), [true, false, true]);
        assert_eq!(takes(&[request, ("max_record_bytes", 1_500_000)]), [false; 3]);
    }

    #[test]
    fn refusal_of_a_time_is_the_same_in_every_run() {
        let time_ms = 10 * AHEAD_DEFAULT_MS;
        let refusal_at = |now_ms| TopicLimits::default().refusal_of_time("t", time_ms, now_ms);
        assert_eq!(refusal_at(0).map(|(code, _)| code), Some(TOO_EARLY));
        assert_eq!(refusal_at(0), refusal_at(1_000));
    }

    /// Old data in order has records right at the limit. They passed here, and then stopped the publication.
    #[test]
    fn record_that_is_too_old_by_its_publication_is_bad() {
        const DAY_MS: i64 = 86_400_000;
        let now_ms = 9 * DAY_MS;
        let is_bad = |limits: TopicLimits, ahead_ms: i64| {
            limits.refusal_of_time("t", now_ms + ahead_ms, now_ms).is_some()
        };
        let stamped = limits("message.timestamp.type", "LogAppendTime");
        assert!(is_bad(TopicLimits::default(), -now_ms - 1) && !is_bad(stamped, -now_ms - 1));
        let day = limits("message.timestamp.before.max.ms", "86400000");
        assert!(is_bad(day, 1_000 - DAY_MS) && !is_bad(day, AGEING_MS - DAY_MS));
        let minute = limits("message.timestamp.before.max.ms", "60000");
        assert!(is_bad(minute, -30_001) && !is_bad(minute, -30_000));
        let old_broker = limits("message.timestamp.difference.max.ms", "86400000");
        assert!(is_bad(old_broker, -DAY_MS) && !is_bad(old_broker, DAY_MS));
    }
}
