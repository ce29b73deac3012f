//! Converts what earlier releases stored to today's form (pure).

use weir_core::{Settings, Value};

/// The setting by which Weir 0.3 let a sink go without the prefix that it asked for.
pub const IGNORE_PREFIX: &str = "ignore_id_prefix";

/// The prefix under which a sink has its transactions and markers. An empty one is none.
pub fn id_prefix(asked: String, settings: &Settings<'_>) -> String {
    if settings.boolean(IGNORE_PREFIX) == Some(true) { String::new() } else { asked }
}

/// The setting of a sink that was planned without a `changelog` before it. A stored job must keep its plan,
/// and a worker of 0.3 writes a tombstone for each update unless it is set.
pub const TAKES_UPSERTS: &str = "fold_updates";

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
