//! Sizes the batches of a source by the time that the functions in its chain take. No barrier passes a batch,
//! and a full one takes minutes at 20 ms a row.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use weir_connector_api::OperatorMetrics;
use weir_graph::JobOptions;

use super::counters::TaskCounters;

/// A function may take long however few rows it gets. A batch may take this many times as long as the
/// quickest one, so that small batches cost a tenth of the throughput at most.
const OVERHEAD_FACTOR: u64 = 10;
const GROWTH_MAX: u64 = 4;

pub(super) struct BatchLimit {
    source: Arc<OperatorMetrics>,
    calls: Vec<Arc<OperatorMetrics>>,
    /// Rows read, rows given to functions, and their microseconds, at the last look.
    seen: Option<[u64; 3]>,
    has_called: bool,
    quickest_us: u64,
    rows: u64,
    rows_max: u64,
    /// How long the calls of one batch should take.
    target_us: u64,
}

impl BatchLimit {
    /// `None` if the task calls no function, or the job has no target time.
    pub(super) fn of_task(options: &JobOptions, counters: &TaskCounters) -> Option<Self> {
        let calls =
            counters.operators.iter().filter(|operator| weir_graph::call::has_function(&operator.kind));
        let calls: Vec<_> = calls.map(|call| Arc::clone(&call.metrics)).collect();
        let source = Arc::clone(&counters.operators.first()?.metrics);
        let (target_us, rows_max) = (options.batch_time?.as_micros() as u64, options.batch_rows as u64);
        (!calls.is_empty()).then(|| BatchLimit::new(source, calls, target_us, rows_max))
    }

    fn new(
        source: Arc<OperatorMetrics>,
        calls: Vec<Arc<OperatorMetrics>>,
        target_us: u64,
        rows_max: u64,
    ) -> Self {
        BatchLimit {
            source,
            calls,
            seen: None,
            has_called: false,
            quickest_us: u64::MAX,
            rows: 1,
            rows_max,
            target_us,
        }
    }

    /// The most rows that the next batch should have, after what became of the last.
    pub(super) fn next_rows(&mut self) -> usize {
        let now = [
            self.source.records_out.load(Relaxed),
            self.calls.iter().map(|call| call.records_in.load(Relaxed)).sum(),
            self.calls.iter().map(|call| call.spent_us.load(Relaxed)).sum(),
        ];
        let before = self.seen.replace(now).unwrap_or(now);
        let [read, called, took_us] = [0, 1, 2].map(|index| now[index].saturating_sub(before[index]));
        // The first call also starts the function.
        let is_first = called > 0 && !std::mem::replace(&mut self.has_called, true);
        if read > 0 && !is_first {
            if called > 0 {
                // A single row shows the overhead anew, which may have grown.
                self.quickest_us = if read == 1 { took_us } else { self.quickest_us.min(took_us) };
            }
            let target_us = self.target_us.max(self.quickest_us.saturating_mul(OVERHEAD_FACTOR));
            let rows_max = self.rows.max(read * GROWTH_MAX).min(self.rows_max);
            self.rows = (read.saturating_mul(target_us) / took_us.max(1)).clamp(1, rows_max);
        }
        self.rows as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size that batches reach under backlog, for each of these costs per call and per row in turn.
    fn sizes<const N: usize>(costs_us: [(u64, u64); N]) -> [usize; N] {
        let mut limit = BatchLimit::new(Arc::default(), vec![Arc::default()], 500_000, 8192);
        costs_us.map(|(per_call, per_row)| {
            for _ in 0..30 {
                let rows = limit.next_rows() as u64;
                limit.source.records_out.fetch_add(rows, Relaxed);
                limit.calls[0].records_in.fetch_add(rows, Relaxed);
                limit.calls[0].spent_us.fetch_add(per_call + rows * per_row, Relaxed);
            }
            limit.next_rows()
        })
    }

    #[test]
    fn batches_take_half_a_second_unless_fewer_rows_are_no_quicker() {
        assert_eq!(sizes([(0, 20_000), (100, 1), (0, 20_000), (2_000_000, 1)]), [25, 8192, 25, 8192]);
    }
}
