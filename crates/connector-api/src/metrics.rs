//! Counters of one operator in one subtask. The worker creates and reads them. The chain counts rows, late
//! records and bad records at the outputs, so no operator can forget to.
//! Connectors and operators add figures that only they know.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use weir_core::metric;

use crate::BadRecord;

/// Name of the figure that the chain keeps of each operator: bad records of this attempt, with the label
/// `code`. The coordinator judges the error budget of a job by it.
pub const BAD_BY_CODE: &str = metric::BAD_RECORDS_BY_CODE;

/// Name of the figure that carries a [warning](Gauges::warn) to the coordinator. Its one label has the code
/// as its name and the text as its value. It is not exported as a metric.
pub const WARNING: &str = "warning";
/// Longest text of a warning: it is part of every heartbeat. **Units**: characters.
const WARNING_MAX: usize = 600;

/// Longest message of a [`BadReason`]: it is part of every heartbeat. **Units**: characters.
const MESSAGE_MAX: usize = 300;

/// Counters of one operator instance. Within an attempt they never decrease, and the watermarks neither.
#[derive(Debug)]
pub struct OperatorMetrics {
    /// Rows in.
    pub records_in: AtomicU64,
    /// Bytes in.
    pub bytes_in: AtomicU64,
    /// Rows out through the main output.
    pub records_out: AtomicU64,
    /// Bytes out through the main output.
    pub bytes_out: AtomicU64,
    /// Batches out through the main output.
    pub batches_out: AtomicU64,
    /// Rows that arrived after their window had closed.
    pub late_records: AtomicU64,
    /// Records that could not be processed.
    pub bad_records: AtomicU64,
    /// Event time of the last watermark that went in, microseconds; `i64::MIN` before the first.
    pub watermark_in: AtomicI64,
    /// Event time of the last watermark that went out, microseconds; `i64::MIN` before the first.
    pub watermark_out: AtomicI64,
    /// Time in which it worked or its task waited for it, without that of later operators; microseconds.
    pub spent_us: AtomicU64,
    /// Figures of the connector or operator.
    pub gauges: Gauges,
    /// Whether a sink has accepted a row for good.
    pub has_accepted: AtomicBool,
    bad_reasons: Mutex<Vec<BadReason>>,
}

/// The bad records of one operator instance that have the same code, in this attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadReason {
    /// The code.
    pub code: &'static str,
    /// How many have it.
    pub count: u64,
    /// What is wrong with the first of them, and where it came from.
    pub first_message: String,
}

/// Names a figure of a connector or operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GaugeName {
    /// Its name as a metric; it ends in its unit, like `recordsLag` or `recordsLagMs`.
    pub metric: &'static str,
    /// What it belongs to, like a topic and partition.
    pub labels: Vec<(&'static str, String)>,
}

/// Figures that go up and down and that only a connector or operator knows. Cheap to clone. Each keeps its
/// last value.
#[derive(Clone, Debug, Default)]
pub struct Gauges {
    values: Arc<Mutex<BTreeMap<GaugeName, f64>>>,
}

impl Gauges {
    /// Sets a figure. Takes a lock, so not for each record.
    ///
    /// **Panics**: in debug builds, when [`weir_core::metric`] does not declare it with these labels.
    pub fn set(&self, metric: &'static str, labels: &[(&'static str, &str)], value: f64) {
        debug_assert!(
            metric == WARNING || metric::is_operator_gauge(metric, labels),
            "undeclared gauge {metric} {labels:?}"
        );
        let labels = labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        self.values.lock().insert(GaugeName { metric, labels }, value);
    }

    /// Puts a warning into the events and the health of the job, which goes on. Only the first text of a code
    /// counts. Viewers read it, so it quotes no row and no secret. Takes a lock.
    pub fn warn(&self, code: &'static str, text: &str) {
        if self.warnings().iter().all(|(known, _)| *known != code) {
            let text: String = text.chars().take(WARNING_MAX).collect();
            self.set(WARNING, &[(code, text.as_str())], 1.0);
        }
    }

    /// The code and the text of each warning.
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        let values = self.values.lock();
        values.keys().filter(|name| name.metric == WARNING).flat_map(|name| name.labels.clone()).collect()
    }

    /// Removes all figures that have these labels: what they belong to is gone.
    pub fn remove(&self, labels: &[(&'static str, &str)]) {
        let has = |name: &GaugeName, label: &(&str, &str)| {
            name.labels.iter().any(|(key, value)| (*key, value.as_str()) == *label)
        };
        self.values.lock().retain(|name, _| !labels.iter().all(|label| has(name, label)));
    }

    /// All figures, by name.
    pub fn all(&self) -> Vec<(GaugeName, f64)> {
        self.values.lock().iter().map(|(name, value)| (name.clone(), *value)).collect()
    }
}

impl Default for OperatorMetrics {
    fn default() -> Self {
        OperatorMetrics {
            records_in: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            records_out: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            batches_out: AtomicU64::new(0),
            late_records: AtomicU64::new(0),
            bad_records: AtomicU64::new(0),
            watermark_in: AtomicI64::new(i64::MIN),
            watermark_out: AtomicI64::new(i64::MIN),
            spent_us: AtomicU64::new(0),
            gauges: Gauges::default(),
            has_accepted: AtomicBool::new(false),
            bad_reasons: Mutex::default(),
        }
    }
}

impl OperatorMetrics {
    /// Adds to a counter. One writer per counter at a time, so relaxed order is enough.
    pub fn add(counter: &AtomicU64, amount: usize) {
        counter.fetch_add(amount as u64, Relaxed);
    }

    /// Counts bad records, in all and by code.
    pub fn count_bad(&self, bad: &[BadRecord]) {
        let mut reasons = self.bad_reasons.lock();
        for record in bad {
            match reasons.iter_mut().find(|reason| reason.code == record.code) {
                Some(reason) => reason.count += 1,
                None => reasons.push(BadReason { code: record.code, count: 1, first_message: told(record) }),
            }
        }
        for reason in reasons.iter() {
            self.gauges.set(BAD_BY_CODE, &[("code", reason.code)], reason.count as f64);
        }
        OperatorMetrics::add(&self.bad_records, bad.len());
    }

    /// The reasons of the bad records of this attempt, in the order in which they first came.
    pub fn bad_reasons(&self) -> Vec<BadReason> {
        self.bad_reasons.lock().clone()
    }

    /// Whether there were bad records, and no row was emitted or accepted; also before a restore.
    pub fn has_rejected_all(&self) -> bool {
        let has_good_rows = self.records_out.load(Relaxed) > 0 || self.has_accepted.load(Relaxed);
        self.bad_records.load(Relaxed) > 0 && !has_good_rows
    }
}

/// The message of a bad record with its origin, as one line for a terminal.
fn told(record: &BadRecord) -> String {
    let origin = match (&record.source, record.position) {
        (Some(source), Some(position)) => format!(" ({source}:{position})"),
        (Some(source), None) => format!(" ({source})"),
        (None, _) => String::new(),
    };
    let end = if record.message.chars().nth(MESSAGE_MAX).is_some() { "..." } else { "" };
    let all = record.message.chars().take(MESSAGE_MAX).chain(end.chars()).chain(origin.chars());
    all.map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}
