//! Converts what earlier releases stored to today's form (pure).

use weir_connector_api::sink::REQUESTS_TABLE;
use weir_connector_api::{OperatorError, Result, SinkState};
use weir_core::Value;

use crate::sink_settings::SinkSettings;

/// The position of a reader in today's form.
pub fn position(mut stored: Value) -> Value {
    // Weir 0.1 at first only counted what it had emitted. The counts stay: only the file has their offsets.
    if let Value::Map(fields) = &mut stored
        && fields.contains_key("rows")
        && !fields.contains_key("emitted_bad")
    {
        fields.insert("emitted_until".to_owned(), Value::Integer(0));
        fields.insert("emitted_bad".to_owned(), Value::List(Vec::new()));
    }
    stored
}

/// Weir 0.1 at first kept the last row per key in the sink. The operator before a sink with `upsert_key`
/// restores these rows.
///
/// **Errors**: `sink-state`, if the job has no such operator.
pub fn check_sink_state(restored: &[SinkState], settings: &SinkSettings) -> Result<()> {
    let mut tables = restored.iter().flat_map(|state| &state.tables);
    if settings.upsert_key.is_none() && tables.any(|table| table.name != REQUESTS_TABLE) {
        let message = "the checkpoint holds the last row per key, and the sink has no upsert_key any more";
        return Err(OperatorError::user("sink-state", message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weir_connector_api::Split;
    use weir_core::SplitIndex;

    use super::*;
    use crate::position::FilePosition;

    #[test]
    fn counted_position_keeps_its_counts_and_names_no_record() {
        let stored = Value::from([
            ("bad_until", Value::Integer(10_703)),
            ("check", "c109ccb299d9da4e".into()),
            ("check_bytes", Value::Integer(4096)),
            ("lines", Value::Integer(527)),
            ("offset", Value::Integer(8546)),
            ("rows", Value::Integer(90)),
            ("size", Value::Integer(11_577)),
        ]);
        let split = Split { index: SplitIndex(0), description: Value::Null, position: Some(stored.clone()) };
        let mut read = FilePosition::of_split(&split).expect("it is released");
        assert_eq!((read.resume_point.counted_rows, read.bad_until, read.known_until()), (90, 10_703, 0));
        assert_eq!(position(stored), read.to_value());
        read.emitted_until = 9000;
        assert_eq!(position(read.to_value()), read.to_value(), "today's form stays");
    }
}
