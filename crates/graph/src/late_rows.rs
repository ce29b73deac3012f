//! Decides which watermarks wait for the end of their input, so that an input that ends has no late rows,
//! whatever their order. Pure.
//!
//! Such a watermark gets the lowest [ceiling](crate::rebuild::Ceiling). It tracks its splits as usual, so its
//! checkpoints also fit a stream, but it neither moves nor becomes idle before the end.

use std::borrow::Cow;

use weir_core::{EventTime, OperatorUid, Value};

use crate::plan::PlannedRole;
use crate::rebuild::CEILING;
use crate::{JobPlan, OperatorKind, PlannedOperator};

/// Whether `uid` is a watermark that waits for the end of its input. `is_finite` says whether a source ends,
/// and is not replayed as a stream.
pub fn waits_for_end(
    plan: &JobPlan,
    uid: &OperatorUid,
    is_finite: impl Fn(&PlannedOperator) -> bool,
) -> bool {
    let own = plan.operators_in(PlannedRole::Operator).find(|operator| operator.uid == *uid);
    let Some(OperatorKind::Watermark(strategy)) = own.and_then(PlannedOperator::read_kind) else {
        return false;
    };
    let feeds =
        |source: &&PlannedOperator| plan.downstream_of(&source.uid).iter().any(|(step, _)| step.uid == *uid);
    // Where no step goes by event time, a watermark only lets state expire, and harms no row.
    !strategy.per_row
        && strategy.ceiling.is_none()
        && plan.downstream_of(uid).iter().any(|(step, _)| goes_by_event_time(step))
        && plan.operators_in(PlannedRole::Source).filter(feeds).all(is_finite)
}

/// The operator as a worker creates it. The ceiling is kept out of the plan, where it would mean a rebuild.
pub fn with_watermark_held<'p>(
    plan: &JobPlan,
    planned: &'p PlannedOperator,
    is_finite: impl Fn(&PlannedOperator) -> bool,
) -> Cow<'p, PlannedOperator> {
    if !waits_for_end(plan, &planned.uid, is_finite) {
        return Cow::Borrowed(planned);
    }
    let mut watermark = planned.clone();
    watermark.settings.insert(CEILING.to_owned(), Value::Text(EventTime::MIN.0.to_string()));
    Cow::Owned(watermark)
}

fn goes_by_event_time(step: &PlannedOperator) -> bool {
    match step.read_kind() {
        // The plan does not show the windows and timers of a PyFlink program.
        Some(OperatorKind::PythonProcess(_)) => true,
        Some(kind) => kind.needs_event_time() || kind.has_late_output(),
        None => false,
    }
}
