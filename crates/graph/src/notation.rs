//! Durations and windows for messages, as a job file or a SQL script writes them (pure).
//!
//! A plan has only microseconds, so `'60' SECOND` comes back as `'1' MINUTE`. These texts are never stored,
//! and may be reworded.

use crate::window::WindowSpec;

const SECOND_US: i64 = 1_000_000;
/// The microseconds of each unit, and its names in a setting and in SQL; largest first.
const UNITS: [(i64, &str, &str); 3] =
    [(86_400 * SECOND_US, "d", "DAY"), (3_600 * SECOND_US, "h", "HOUR"), (60 * SECOND_US, "min", "MINUTE")];

/// A duration as the value of a setting, in the largest unit that says it exactly: `90 s`.
pub fn duration(micros: i64) -> String {
    match unit_above_seconds(micros) {
        Some((size, name, _)) => format!("{} {name}", micros / size),
        None if micros % SECOND_US == 0 => format!("{} s", micros / SECOND_US),
        None if micros % 1_000 == 0 => format!("{} ms", micros / 1_000),
        None => format!("{micros} us"),
    }
}

fn unit_above_seconds(micros: i64) -> Option<(i64, &'static str, &'static str)> {
    UNITS.into_iter().find(|(size, ..)| micros != 0 && micros % size == 0)
}

fn sql_interval(micros: i64) -> String {
    if let Some((size, _, name)) = unit_above_seconds(micros) {
        return format!("INTERVAL '{}' {name}", micros / size);
    }
    let sign = if micros < 0 { "-" } else { "" };
    let seconds = format!("{}.{:06}", (micros / SECOND_US).abs(), (micros % SECOND_US).abs());
    format!("INTERVAL '{sign}{}' SECOND", seconds.trim_end_matches('0').trim_end_matches('.'))
}

/// The language in which a job was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Notation {
    JobFile,
    Sql,
}

impl Notation {
    /// A length of time that SQL writes in the query, and not in a `SET`.
    pub(crate) fn interval(self, micros: i64) -> String {
        match self {
            Notation::JobFile => duration(micros),
            Notation::Sql => sql_interval(micros),
        }
    }

    pub(crate) fn window(self, window: WindowSpec) -> String {
        // In the order of the arguments in SQL.
        let (kind, mut lengths, offset) = match window {
            WindowSpec::Tumble { size, offset } => ("tumble", vec![("size", size)], offset),
            WindowSpec::Hop { size, slide, offset } => {
                ("hop", vec![("slide", slide), ("size", size)], offset)
            }
            WindowSpec::Cumulate { size, step, offset } => {
                ("cumulate", vec![("step", step), ("size", size)], offset)
            }
            WindowSpec::Session { gap } => ("session", vec![("gap", gap)], 0),
            WindowSpec::Same => return "the windows of its input".to_owned(),
        };
        if offset != 0 {
            lengths.push(("offset", offset));
        }
        match self {
            Notation::JobFile => {
                let fields = lengths.iter().map(|(name, micros)| format!("{name}: {}", duration(*micros)));
                format!("{{type: {kind}, {}}}", Vec::from_iter(fields).join(", "))
            }
            Notation::Sql => {
                let arguments = lengths.iter().map(|(_, micros)| sql_interval(*micros));
                format!("{}({})", kind.to_uppercase(), Vec::from_iter(arguments).join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_exact_in_the_largest_unit() {
        for (micros, setting, interval) in [
            (0, "0 s", "INTERVAL '0' SECOND"),
            (10 * SECOND_US, "10 s", "INTERVAL '10' SECOND"),
            (60 * SECOND_US, "1 min", "INTERVAL '1' MINUTE"),
            (90 * SECOND_US, "90 s", "INTERVAL '90' SECOND"),
            (-7_200 * SECOND_US, "-2 h", "INTERVAL '-2' HOUR"),
            (86_400 * SECOND_US, "1 d", "INTERVAL '1' DAY"),
            (-500_000, "-500 ms", "INTERVAL '-0.5' SECOND"),
            (59_999_999, "59999999 us", "INTERVAL '59.999999' SECOND"),
        ] {
            assert_eq!(Notation::JobFile.interval(micros), setting);
            assert_eq!(Notation::Sql.interval(micros), interval);
        }
    }

    #[test]
    fn windows_are_written_in_the_language_of_the_job() {
        let tumble = WindowSpec::Tumble { size: 60 * SECOND_US, offset: 0 };
        assert_eq!(Notation::JobFile.window(tumble), "{type: tumble, size: 1 min}");
        assert_eq!(Notation::Sql.window(tumble), "TUMBLE(INTERVAL '1' MINUTE)");
        let hop = WindowSpec::Hop { size: 60 * SECOND_US, slide: 5 * SECOND_US, offset: SECOND_US };
        assert_eq!(Notation::JobFile.window(hop), "{type: hop, slide: 5 s, size: 1 min, offset: 1 s}");
        assert_eq!(
            Notation::Sql.window(hop),
            "HOP(INTERVAL '5' SECOND, INTERVAL '1' MINUTE, INTERVAL '1' SECOND)"
        );
    }
}
