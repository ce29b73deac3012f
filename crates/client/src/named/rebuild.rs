//! The times and the progress of rebuilds, rewinds and rereads.

use weir_core::settings::parse_duration;
use weir_core::time_text::read_timestamp_in;
use weir_core::time_zone::{TimeZone, ZoneClock};
use weir_proto::v1;

/// Reads from when on a history is enough: `earliest`, a duration before now, a date, or a time, which is in
/// UTC unless it has an offset. **Units**: milliseconds since 1970-01-01 UTC.
pub fn parse_since(text: &str, now_unix_ms: i64) -> Result<i64, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("earliest") {
        return Ok(0);
    }
    if let Ok(duration) = parse_duration(text) {
        let duration_ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        return Ok(now_unix_ms.saturating_sub(duration_ms).max(0));
    }
    let time = read_timestamp_in(text, &mut ZoneClock::new(TimeZone::UTC)).ok_or_else(|| {
        format!("'{text}' is no time: write 'earliest', a duration like '7 d', or '2026-01-31 12:00:00'")
    })?;
    match time.div_euclid(1_000) {
        unix_ms if unix_ms > now_unix_ms => Err(format!("'{text}' is in the future")),
        unix_ms => Ok(unix_ms.max(0)),
    }
}

/// How much of its history the slowest source has read; `None` if no source knows its total.
pub fn percent_read(sources: &[v1::SourceProgress]) -> Option<u32> {
    let percent = |source: &v1::SourceProgress| {
        (u128::from(source.read.min(source.total)) * 100).checked_div(source.total.into())
    };
    sources.iter().filter_map(percent).min()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn since_is_a_word_a_duration_or_a_time() {
        for (text, expected) in [
            ("earliest", 0),
            ("7 d", 3 * DAY_MS),
            ("50 d", 0),
            ("1970-01-03", 2 * DAY_MS),
            ("1970-01-03 00:01", 2 * DAY_MS + 60_000),
            ("1970-01-03T00:00:01.5", 2 * DAY_MS + 1_500),
            ("1970-01-03T01:00:00+01:00", 2 * DAY_MS),
        ] {
            assert_eq!(parse_since(text, 10 * DAY_MS), Ok(expected), "{text}");
        }
        for wrong in ["", "7", "yesterday", "1970-13-01", "1970-01-12"] {
            assert!(parse_since(wrong, 10 * DAY_MS).is_err(), "{wrong}");
        }
    }

    #[test]
    fn slowest_source_with_a_total_gives_the_percentage() {
        let source = |read, total| v1::SourceProgress { read, total, ..Default::default() };
        assert_eq!(percent_read(&[source(999, 1000), source(7, 0), source(1, 4)]), Some(25));
        assert_eq!(percent_read(&[source(u64::MAX, 5)]), Some(100));
        assert_eq!(percent_read(&[source(7, 0)]), None);
    }
}
