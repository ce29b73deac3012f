//! The sink `blackhole`: drops rows and counts them and their age. It is for measuring the operators before
//! it.
//!
//! It reports `rows` and a histogram of the latency from source to sink: `latency_us_le_<bound>` is the
//! number of rows with a latency of at most `bound` microseconds and more than the previous bound. Bounds are
//! powers of two with four steps each (8, 10, 12, 14, 16, 20, ...). So the counts of all subtasks can be
//! added, and a percentile computed from them is at most a quarter too high. All rows of a batch count with
//! the age of its oldest row. The counts are state, so each row counts exactly once, whatever fails.

use std::sync::Arc;

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::{
    BadRecord, PreparedOutput, Result, Sink, SinkContext, SinkCut, SinkFactory, SinkWriter,
};

use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::sink::SinkReport;
use weir_core::{Batch, Clock, Settings, SinkInput};

use crate::totals;

/// Creates blackhole sinks.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlackholeSink;

impl SinkFactory for BlackholeSink {
    fn kind(&self) -> &'static str {
        "blackhole"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(*self))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for BlackholeSink {
    fn describe(&self, _settings: &Settings<'_>, _input: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties { takes: SinkInput::AnyChanges, ..SinkProperties::default() })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.to_first(None))
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let totals = totals::restored(&context)?;
        let latencies = std::array::from_fn(|bucket| totals.get(&name_of(bucket)).copied().unwrap_or(0));
        let rows = totals.get(ROWS).copied().unwrap_or(0);
        Ok(Box::new(BlackholeWriter { clock: context.clock, rows, latencies }))
    }

    async fn retire(self: Box<Self>, _primary: &PrimarySink, _step: Step) -> Result<Outlook> {
        Ok(Outlook::local())
    }
}

const ROWS: &str = "rows";

/// Number of bounds, up to 2^40 microseconds (twelve days). Older rows count in the last bucket.
const BUCKETS: usize = 4 * 39;

struct BlackholeWriter {
    clock: Arc<dyn Clock>,
    rows: u64,
    latencies: [u64; BUCKETS],
}

/// Index of the least bound that is not below a latency.
fn bucket_of(latency_us: u64) -> usize {
    if latency_us <= 4 {
        return 0;
    }
    // The bound is (4 + step + 1) * 2^(power - 2) for a latency above (4 + step) * 2^(power - 2).
    let below = latency_us - 1;
    let power = below.ilog2();
    let step = (below >> (power - 2)) & 3;
    let index = (power as usize - 2) * 4 + step as usize + 1;
    index.min(BUCKETS - 1)
}

/// The bound of a bucket in microseconds.
fn bound_of(bucket: usize) -> u64 {
    match bucket.checked_sub(1) {
        None => 4,
        Some(index) => (4 + (index as u64 % 4) + 1) << (index / 4),
    }
}

/// The name of a bucket in reports and checkpoints.
fn name_of(bucket: usize) -> String {
    format!("latency_us_le_{}", bound_of(bucket))
}

#[async_trait]
impl SinkWriter for BlackholeWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let rows = batch.num_rows() as u64;
        // The wall clock may jump back. A negative age counts as zero.
        let latency_us = self.clock.wall_unix_us().saturating_sub(batch.origin_us).max(0) as u64;
        self.rows += rows;
        self.latencies[bucket_of(latency_us)] += rows;
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput { values: vec![totals::to_value(&self.report())], ..PreparedOutput::default() })
    }

    fn report(&self) -> SinkReport {
        let counts = self.latencies.iter().enumerate().filter(|(_, count)| **count > 0);
        let latencies = counts.map(|(bucket, count)| (name_of(bucket), *count));
        latencies.chain([(ROWS.to_owned(), self.rows)]).collect()
    }

    async fn abort(&mut self) {}
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bounds_are_powers_of_two_in_four_steps() {
        let bounds: Vec<u64> = (0..12).map(bound_of).collect();
        assert_eq!(bounds, [4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28]);
        assert!(bound_of(BUCKETS - 1) > 1 << 39);
    }

    proptest! {
        #[test]
        fn each_latency_falls_under_its_bound_and_over_the_one_before(latency in 0u64..1 << 39) {
            let bucket = bucket_of(latency);
            prop_assert!(latency <= bound_of(bucket));
            prop_assert!(bucket == 0 || latency > bound_of(bucket - 1));
        }
    }
}
