//! Notes whether a sink has accepted any row. The coordinator fails a job whose sink rejects all, and cannot
//! tell that from the counters: rows that are under way are neither accepted nor bad. Part of the runner.

use std::sync::atomic::Ordering::Relaxed;

use weir_connector_api::OperatorMetrics;

use super::runner::TaskRunner;

impl TaskRunner {
    /// Whether a row has arrived, if the sink learns that only after it has taken the row.
    pub(super) fn has_delivered(&mut self, sink: usize) -> Option<bool> {
        self.sinks[sink].writer.background()?.has_delivered()
    }

    pub(super) fn note_accepted(&self, sink: usize) {
        self.sink_metrics(sink).into_iter().for_each(|metrics| metrics.has_accepted.store(true, Relaxed));
    }

    /// Before the first input: rows in the restored counters that were not bad count as accepted.
    pub(super) fn restore_accepted(&self, sink: usize) {
        let has_good_rows =
            |metrics: &OperatorMetrics| metrics.records_in.load(Relaxed) > metrics.bad_records.load(Relaxed);
        if self.sink_metrics(sink).is_some_and(has_good_rows) {
            self.note_accepted(sink);
        }
    }

    fn sink_metrics(&self, sink: usize) -> Option<&OperatorMetrics> {
        Some(&self.counters.operators.get(self.sinks[sink].node)?.metrics)
    }
}
