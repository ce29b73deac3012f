//! What a result lacks: the late and bad records of its job. Pages say so in a field of their own. Flink's
//! clients show no such field, so their bounded queries fail where Flink's would (pure).

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use weir_graph::config::BUDGET_KEYS;
use weir_proto::v1;
use weir_sql::PreparedJob;

use crate::error::{ApiError, Result};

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

/// The operators whose bad records fail a query. The default has none.
#[derive(Default)]
pub(super) struct StrictOperators(BTreeSet<String>);

impl StrictOperators {
    /// All but those for which the user has allowed bad records. An unbounded query has none: it never
    /// claims to be complete, and goes on like any other job.
    pub(super) fn of(prepared: &PreparedJob) -> StrictOperators {
        let job = &prepared.job;
        let has_budget = job.config.contains_key(&format!("{BUDGET_KEYS}share"));
        let strict = job.operators.iter().filter(|operator| {
            let conversion = operator.settings.get("convert").and_then(|value| value.as_text());
            prepared.is_bounded && !has_budget && conversion != Some("flink_or_null")
        });
        StrictOperators(strict.map(|operator| operator.uid.clone()).collect())
    }

    /// **Errors**: one of them has bad records that no sink has taken.
    pub(super) fn check(&self, job: &v1::JobDetails) -> Result<()> {
        let mut all = job.vertices.iter().flat_map(|vertex| &vertex.metrics).flat_map(|of| &of.operators);
        // What the planner inserts has the uid of its owner before a `~`.
        let is_strict = |uid: &str| self.0.contains(uid.split('~').next().unwrap_or(uid));
        if job.dropped_records == 0 || !all.any(|of| of.bad_records > 0 && is_strict(&of.operator)) {
            return Ok(());
        }
        Err(ApiError::conflict(format!(
            "the result is incomplete, because bad records were left out: {}. `weir dlq list {}` shows \
             them. To accept such a result, SET '{BUDGET_KEYS}share' = '100%'",
            job.dropped_reason,
            job.summary.as_ref().map_or("", |summary| &summary.job_id)
        )))
    }
}
