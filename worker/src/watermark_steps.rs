//! Finds the watermarks that rows must not pass (pure). Writers and gates ask, which otherwise delay
//! watermarks to make larger batches. It does not know channels.
//!
//! A row without event time is as old as the watermark at its arrival. In a replay some milliseconds are
//! hours of event time: rows that passed those were forgotten at once, and a join doubled its results.

use weir_core::EventTime;
use weir_core::settings::parse_duration;
use weir_graph::JobPlan;

/// A writer and a gate each make a row older by less than one of these.
const STEPS_PER_TTL: i64 = 32;

/// Event time in steps of one length, and how far one stream has come. By default there are no steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatermarkSteps {
    length_us: Option<i64>,
    reached: Option<i64>,
}

impl WatermarkSteps {
    /// For the shortest time to live of a job.
    pub fn of_job(plan: &JobPlan) -> Self {
        let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        let settings = operators.flat_map(|operator| &operator.settings);
        let ttls = settings.filter(|(name, _)| name.ends_with("state_ttl"));
        let shortest = ttls.filter_map(|(_, ttl)| parse_duration(ttl.as_text()?).ok()).min();
        shortest.map(|ttl| Self::of_length(ttl.as_micros() as i64 / STEPS_PER_TTL)).unwrap_or_default()
    }

    pub(crate) fn of_length(length_us: i64) -> Self {
        WatermarkSteps { length_us: Some(length_us.max(1)), reached: None }
    }

    /// Whether a watermark is in another step than the one that was asked about before.
    pub(crate) fn begins_step(&mut self, watermark: EventTime) -> bool {
        let step = self.length_us.map(|length_us| watermark.0.div_euclid(length_us));
        std::mem::replace(&mut self.reached, step) != step
    }
}
