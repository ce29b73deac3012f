//! Finds watermarks that go back within one attempt of a task (pure). `watch.rs` feeds it from the metrics
//! of workers. A new attempt begins at its checkpoint, so its watermark may be earlier.
//!
//! The gauges of attempt and watermark are not read in one instant. So a watermark counts for an attempt
//! only if the looks before and after it show that attempt too: otherwise restarts would be false findings.

use std::collections::BTreeMap;

/// Most findings that are kept.
const FINDINGS_MAX: usize = 5;

/// The watermarks of all operators.
#[derive(Clone, Debug, Default)]
pub struct Watermarks {
    /// How often one was seen to advance.
    pub advances: u64,
    /// Those that went back.
    pub going_back: Vec<String>,
    /// The last looks at each, all of one attempt.
    looks: BTreeMap<String, (u64, Vec<i64>)>,
}

impl Watermarks {
    /// Adds one look at the watermark with this name.
    pub fn add(&mut self, name: &str, attempt: u64, watermark_ms: i64) {
        let (known, looks) = self.looks.entry(name.to_owned()).or_default();
        if std::mem::replace(known, attempt) != attempt {
            looks.clear();
        }
        looks.push(watermark_ms);
        let [_, earlier, later, _] = looks[..] else { return };
        looks.remove(0);
        self.advances += u64::from(later > earlier);
        if later < earlier && self.going_back.len() < FINDINGS_MAX {
            self.going_back.push(format!("{later} after {earlier} in attempt {attempt} of {name}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(looks: &[(u64, i64)]) -> Vec<String> {
        let mut watermarks = Watermarks::default();
        looks.iter().for_each(|(attempt, watermark)| watermarks.add("w", *attempt, *watermark));
        watermarks.going_back
    }

    #[test]
    fn only_a_new_attempt_may_go_back() {
        assert_eq!(findings(&[(1, 5), (1, 7), (1, 6), (1, 8)]), ["6 after 7 in attempt 1 of w"]);
        for torn in [(1, 2), (2, 7)] {
            assert!(findings(&[(1, 5), (1, 6), (1, 7), torn, (2, 3), (2, 4), (2, 5)]).is_empty());
        }
    }
}
