//! For how long a step keeps a row, in event time (pure).

use std::collections::BTreeMap;

use weir_core::Value;

use crate::correction::allowed_lateness;
use crate::descriptor::OperatorKind;
use crate::join::JoinTiming;
use crate::time::TimeOperator;
use crate::window::WindowSpec;

fn window_span(window: WindowSpec) -> Option<i64> {
    match window {
        WindowSpec::Tumble { size, .. }
        | WindowSpec::Hop { size, .. }
        | WindowSpec::Cumulate { size, .. } => Some(size),
        WindowSpec::Same => Some(0),
        WindowSpec::Session { .. } => None,
    }
}

/// How far before the watermark the rows in an operator's state can lie, in microseconds; `None` if that has
/// no bound.
pub fn state_span(kind: &OperatorKind, settings: &BTreeMap<String, Value>) -> Option<i64> {
    use OperatorKind::*;
    let lateness = allowed_lateness(settings);
    match kind {
        Filter(_) | Project(_) | FlatMap(_) | Union => Some(0),
        KeyBy(_) | Watermark(_) | Lookup(_) | Call(_) => Some(0),
        Time(TimeOperator::WindowAssign(window)) => window_span(*window),
        Time(_) => Some(0),
        Window(aggregate) => Some(window_span(aggregate.window)?.saturating_add(lateness)),
        WindowJoin(join) => Some(window_span(join.window)?.saturating_add(lateness).saturating_add(1)),
        WindowTopN(_) => Some(lateness.saturating_add(1)),
        Join(join) => match join.timing {
            JoinTiming::Interval { lower, upper, .. } => {
                Some(lower.saturating_abs().max(upper.saturating_abs()).saturating_add(1))
            }
            _ => None,
        },
        _ => None,
    }
}
