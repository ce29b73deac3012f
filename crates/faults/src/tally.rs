//! Compares what readers see with what they should see, as multisets (pure): how many rows were expected,
//! found, are missing, came more than once, and belong to nothing. Called by the workloads.

use std::collections::BTreeMap;

use serde::Serialize;

/// Rows that are named as examples.
const EXAMPLES_MAX: usize = 5;

/// The outcome of a comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Tally {
    /// Rows that should be there.
    pub expected: u64,
    /// Rows that are there.
    pub found: u64,
    /// Expected rows that are not there.
    pub missing: u64,
    /// Rows that are there once too often.
    pub doubled: u64,
    /// Rows that nobody expected.
    pub wrong: u64,
    /// Some of those that differ.
    pub examples: Vec<String>,
}

impl Tally {
    /// The headings of [`Tally::counts`].
    pub const COUNTS: [&str; 5] = ["Expected", "Found", "Missing", "Extra", "Changed"];

    /// Its figures, for a table of sinks.
    pub fn counts(&self) -> [u64; 5] {
        [self.expected, self.found, self.missing, self.doubled, self.wrong]
    }

    /// Whether exactly the expected rows are there.
    pub fn is_right(&self) -> bool {
        self.missing + self.doubled + self.wrong == 0
    }

    /// Counts a row that should be there `expected` times, and is `found` times.
    pub fn add(&mut self, row: impl FnOnce() -> String, expected: u64, found: u64) {
        self.expected += expected;
        self.found += found;
        self.missing += expected.saturating_sub(found);
        let more = found.saturating_sub(expected);
        let (count, what) = match expected {
            0 => (&mut self.wrong, "wrong"),
            _ => (&mut self.doubled, "doubled"),
        };
        *count += more;
        if expected != found && self.examples.len() < EXAMPLES_MAX {
            let what = if more > 0 { what } else { "missing" };
            self.examples.push(format!("{what}: {}", row()));
        }
    }

    /// Adds another comparison of the same run.
    pub fn merge(&mut self, other: Tally) {
        self.expected += other.expected;
        self.found += other.found;
        self.missing += other.missing;
        self.doubled += other.doubled;
        self.wrong += other.wrong;
        let free = EXAMPLES_MAX.saturating_sub(self.examples.len());
        self.examples.extend(other.examples.into_iter().take(free));
    }

    /// Compares rows, in any order.
    pub fn of(expected: impl IntoIterator<Item = String>, found: impl IntoIterator<Item = String>) -> Tally {
        let mut counts: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        expected.into_iter().for_each(|row| counts.entry(row).or_default().0 += 1);
        found.into_iter().for_each(|row| counts.entry(row).or_default().1 += 1);
        let mut tally = Tally::default();
        for (row, (expected, found)) in counts {
            tally.add(|| row, expected, found);
        }
        tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str) -> Vec<String> {
        text.split(' ').filter(|row| !row.is_empty()).map(str::to_owned).collect()
    }

    #[test]
    fn rows_are_missing_doubled_or_wrong() {
        assert!(Tally::of(rows("a b b"), rows("b a b")).is_right());
        let tally = Tally::of(rows("a b b c"), rows("b c c c x"));
        let counts = [tally.expected, tally.found, tally.missing, tally.doubled, tally.wrong];
        assert_eq!(counts, [4, 5, 2, 2, 1]);
        assert_eq!(tally.examples, ["missing: a", "missing: b", "doubled: c", "wrong: x"]);
    }
}
