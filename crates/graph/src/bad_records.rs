//! Decides whether a job may leave bad records out. A job that ends may not, because its success says that
//! its result is complete. A stream makes no such claim, and passes stray bad records. Pure.

use crate::config::ErrorBudget;
use crate::plan::PlannedRole;
use crate::rules::rule_sources;
use crate::{JobPlan, PlannedOperator};

/// The share of the error budget for a job that ends, but replays a part of a stream, and so must pass the
/// same bad records. With 100 %, a source that rejects everything would pass too.
pub const SHARE_OF_REPLAYS: &str = "99 %";

/// Whether a bad record that no sink takes fails the job. `is_bounded` says whether a source ends.
pub fn needs_every_record(plan: &JobPlan, is_bounded: impl Fn(&PlannedOperator) -> bool) -> bool {
    // A job does not wait for the end of its rules.
    let of_rules = rule_sources(plan);
    let vertices = plan.vertices.iter().filter(|vertex| !of_rules.contains(&vertex.id));
    let operators = vertices.flat_map(|vertex| &vertex.operators);
    let mut sources = operators.filter(|operator| operator.role == PlannedRole::Source);
    plan.options.budget.is_none_or(ErrorBudget::allows_no_bad_record) && sources.all(is_bounded)
}
