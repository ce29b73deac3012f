//! Converts the positions that earlier releases stored to today's form (pure).

use weir_core::Value;

/// A position in today's form.
pub fn position(mut stored: Value) -> Value {
    // Weir 0.1 did not store how far it had passed the ends of transactions.
    if let Value::Map(fields) = &mut stored
        && let Some(next) = fields.get("next").cloned()
    {
        fields.entry("seen".to_owned()).or_insert(next);
    }
    stored
}
