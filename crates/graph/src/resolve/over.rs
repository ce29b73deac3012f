//! Gives an `over` on arrival its default `date_back_after`, which depends on the watermarks before it.

use std::collections::BTreeSet;

use super::ResolvedOperator;
use crate::descriptor::{DISORDER_UNBOUNDED, OperatorKind};
use crate::notation::duration;
use crate::over::{DEFAULT_LEAD_MIN_US, Frame, OverCall};
use crate::time::TimeOperator;

/// As in SQL, a lead within the longest range or the declared disorder is not taken for a wrong clock.
pub(super) fn choose_lead(operator: &mut ResolvedOperator, before: &[ResolvedOperator]) {
    let OperatorKind::Over(over) = &operator.kind else { return };
    if !over.is_on_arrival || over.date_back_after.is_some() {
        return;
    }
    let length = |call: &OverCall| match call.frame {
        Frame::Range(length_us) => length_us.or((call.gap > 0).then_some(call.gap)),
        Frame::Rows(_) | Frame::Between(_) => None,
    };
    let Some(length_us) = over.calls.iter().filter_map(length).max() else { return };
    let Some(disorder_us) = greatest_disorder_us(operator, before) else { return };
    if disorder_us != DISORDER_UNBOUNDED {
        let lead = duration(length_us.max(disorder_us).max(DEFAULT_LEAD_MIN_US));
        operator.settings.insert("date_back_after".to_owned(), lead.as_str().into());
    }
}

/// The greatest delay of the watermarks that reach an operator; `None` if its time is the wall clock.
fn greatest_disorder_us(operator: &ResolvedOperator, before: &[ResolvedOperator]) -> Option<i64> {
    let mut open = Vec::from_iter(operator.inputs.iter().map(|input| input.from));
    let mut seen = BTreeSet::new();
    let mut greatest = None;
    while let Some(at) = open.pop() {
        match &before[at].kind {
            OperatorKind::Watermark(strategy) => greatest = greatest.max(Some(strategy.max_out_of_orderness)),
            OperatorKind::Time(TimeOperator::Processing(time)) | OperatorKind::ChangeTime(time)
                if time.is_event_time => {}
            _ => {
                let senders = before[at].inputs.iter().map(|input| input.from);
                open.extend(senders.filter(|sender| seen.insert(*sender)));
            }
        }
    }
    greatest
}
