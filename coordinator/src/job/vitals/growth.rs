//! Finds state that grows without a bound (pure): a TTL that stands still, or a step that has none.

use std::collections::VecDeque;

use weir_core::quantity;
use weir_graph::state_change::{Growth, StateBounds};
use weir_proto::v1::JobFinding;

use super::finding::{Kind, span};

const PERIOD_MS: i64 = 600_000;
/// An hour of periods.
const SIZES_MAX: usize = 7;
/// Compactions make sizes go up and down, so all of the last few must exceed all of the first few.
const COMPARED: usize = 3;
/// Less growth fills no disk, and a table of known keys that fills up slowly should raise no alarm.
const GROWTH_BYTES_MIN: u64 = 16 << 20;

/// What the plan of a job says of its state, and how large that was.
#[derive(Debug, Default)]
pub(in crate::job) struct StateGrowth {
    /// A step whose TTL could count running time, and does not.
    stalled: Option<String>,
    /// The steps that nothing bounds.
    unbounded: Vec<(String, Growth)>,
    /// Times and bytes, oldest first.
    sizes: VecDeque<(i64, u64)>,
}

impl StateGrowth {
    pub(in crate::job) fn new(bounds: &StateBounds) -> Self {
        let unbounded = Vec::from_iter(bounds.unbounded.clone());
        let timeless = bounds.timeless_steps();
        let stalled = unbounded
            .iter()
            .find(|(uid, why)| *why == Growth::NoEventTime && timeless.contains(uid.as_str()));
        StateGrowth { stalled: stalled.map(|(uid, _)| uid.clone()), unbounded, sizes: VecDeque::new() }
    }

    /// Notes the size of the job's state, if that is due.
    pub(in crate::job) fn measure(&mut self, bytes: u64, now_unix_ms: i64) {
        if self.sizes.back().is_none_or(|(at_unix_ms, _)| now_unix_ms - at_unix_ms >= PERIOD_MS) {
            if self.sizes.len() == SIZES_MAX {
                self.sizes.pop_front();
            }
            self.sizes.push_back((now_unix_ms, bytes));
        }
    }

    pub(super) fn look(&self) -> Option<JobFinding> {
        let stalled = self.stalled.as_ref().map(|uid| {
            format!(
                "the TTL of `{uid}` expires nothing, since it gets no watermark; stop the job and restore \
                 it, so that it counts running time"
            )
        });
        stalled.or_else(|| self.of_sizes()).map(|text| Kind::GrowingState.found(text))
    }

    fn of_sizes(&self) -> Option<String> {
        let ((uid, why), others) = self.unbounded.split_first().filter(|_| self.sizes.len() == SIZES_MAX)?;
        let bytes = || self.sizes.iter().map(|(_, bytes)| *bytes);
        let early = bytes().take(COMPARED).max()?;
        let late = bytes().rev().take(COMPARED).min()?;
        let (first, last) = self.sizes.front().zip(self.sizes.back())?;
        if late <= early || last.1 - first.1 < GROWTH_BYTES_MIN {
            return None;
        }
        let more = if others.is_empty() { String::new() } else { format!(", nor {} more", others.len()) };
        Some(format!(
            "its state has grown from {} to {} in {}, and nothing bounds `{uid}` ({}){more}",
            quantity::bytes(first.1),
            quantity::bytes(last.1),
            span(last.0 - first.0),
            why.cause(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use weir_graph::state_change::TtlInput;

    use super::*;

    fn found(why: Option<Growth>, input: TtlInput, mebibytes: &[u64]) -> Option<String> {
        let unbounded = why.map(|why| ("pairs".to_owned(), why)).into_iter().collect();
        let ttl_inputs = [("pairs".to_owned(), input)].into();
        let mut growth = StateGrowth::new(&StateBounds { unbounded, ttl_inputs, ..StateBounds::default() });
        for (period, size) in (0..).zip(mebibytes) {
            growth.measure(size << 20, period * PERIOD_MS);
            growth.measure(0, period * PERIOD_MS + 1);
        }
        growth.look().map(|finding| finding.text)
    }

    #[test]
    fn ttl_that_stands_still_is_found_at_once() {
        let text = found(Some(Growth::NoEventTime), TtlInput::Timeless, &[]).expect("it expires nothing");
        assert!(text.contains("`pairs`") && text.contains("running time"), "{text}");
        assert_eq!(found(None, TtlInput::Timeless, &[]), None, "it counts running time");
    }

    #[test]
    fn growth_is_found_after_an_hour_if_a_step_has_no_bound() {
        let rising = [10, 30, 25, 40, 60, 50, 70];
        let text = found(Some(Growth::NoTtl), TtlInput::NoTtl, &rising).expect("it grows");
        assert!(text.contains("in 60 min, and nothing bounds `pairs` (no TTL)"), "{text}");
        assert_eq!(found(None, TtlInput::Timed, &rising), None);
        for calm in [
            &rising[..6],
            &[10, 90, 50, 90, 50, 90, 70],
            &[1, 2, 3, 4, 5, 6, 7],
            &[1, 50, 70, 70, 70, 70, 70],
        ] {
            assert_eq!(found(Some(Growth::NoTtl), TtlInput::NoTtl, calm), None, "{calm:?}");
        }
    }
}
