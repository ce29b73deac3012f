//! What a result lacks: the late and bad records of its job. Pages say so in a field of their own (pure).

use std::fmt;

use serde::Serialize;
use weir_proto::v1;

/// The field `leftOut` of a page.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LeftOut {
    late_records: u64,
    bad_records: u64,
    /// The most frequent reason of the bad records that no sink has taken.
    reason: String,
}

impl LeftOut {
    /// `None` if nothing is missing.
    pub(super) fn of(job: &v1::JobDetails) -> Option<LeftOut> {
        let v1::JobDetails { late_records, bad_records, .. } = *job;
        let reason = job.dropped_reason.clone();
        (late_records > 0 || bad_records > 0).then_some(LeftOut { late_records, bad_records, reason })
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LeftOut { late_records, bad_records, reason } = self;
        write!(f, "{bad_records} bad and {late_records} late records were left out")?;
        if reason.is_empty() { Ok(()) } else { write!(f, ", most often {reason}") }
    }
}
