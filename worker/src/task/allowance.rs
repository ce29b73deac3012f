//! The rows that a sink may take while its output is published more slowly than it is written (pure). The
//! coordinator renews the allowance; one that is not renewed ends, and leaves no limit.

use std::time::Duration;

/// The limit of one sink subtask.
#[derive(Clone, Copy, Debug, Default)]
pub struct SinkAllowance {
    rows: u64,
    ends_at: Duration,
}

impl SinkAllowance {
    /// So many more rows, until this monotonic time.
    pub fn new(rows: u64, ends_at: Duration) -> Self {
        SinkAllowance { rows, ends_at }
    }

    /// The sink has taken rows. Its last batch may exceed the allowance.
    pub fn spend(&mut self, rows: usize) {
        self.rows = self.rows.saturating_sub(rows as u64);
    }

    /// Until when the sink takes no input, unless a new allowance comes. It may be in the past.
    pub fn closed_until(&self) -> Duration {
        if self.rows == 0 { self.ends_at } else { Duration::ZERO }
    }
}
