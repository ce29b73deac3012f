//! Encodes the totals of sinks that only count as state of a checkpoint (pure).

use weir_connector_api::{OperatorError, Result, SinkContext, SinkReport};
use weir_core::Value;

/// Encodes totals for a checkpoint, as text: not every 64-bit number survives as a JSON number.
pub fn to_value(totals: &SinkReport) -> Value {
    Value::Map(totals.iter().map(|(name, total)| (name.clone(), Value::Text(total.to_string()))).collect())
}

/// The totals that a subtask starts with. The first subtask gets the restored totals of all; one that
/// restarts alone gets its own.
///
/// **Errors**: internal, when another sink wrote the state.
pub fn restored(context: &SinkContext) -> Result<SinkReport> {
    let mut totals = SinkReport::new();
    if context.subtask.0 > 0 && context.restarted_within.is_none() {
        return Ok(totals);
    }
    for value in context.restored.iter().flat_map(|state| &state.values) {
        let wrong = || OperatorError::internal(format!("not the totals of a sink: {value}"));
        for (name, total) in value.as_map().ok_or_else(wrong)? {
            let total: u64 = total.as_text().and_then(|text| text.parse().ok()).ok_or_else(wrong)?;
            let sum = totals.entry(name.clone()).or_default();
            *sum = sum.wrapping_add(total);
        }
    }
    Ok(totals)
}
