//! Makes the ties of one file, and the late rows of its replay, depend on nothing but its order, at any
//! parallelism (pure). It must not know queries, only the operators that they have become.
//!
//! A row is late by the watermark that an operator has when the row arrives. That is the watermark of the
//! row before it only if the file is one split, and if no other channel holds the watermark back.

use weir_connector_spec::Connectors;
use weir_core::Value;
use weir_graph::geofence::GEOFENCE;
use weir_graph::{Properties, SubmittedOperator};

/// Gives one subtask to the way from a file to each operator that can find its rows late.
pub fn follow_order_of_files(operators: &mut [SubmittedOperator], connectors: &Connectors) {
    let judges = (0..operators.len()).filter(|index| {
        Properties::of(&operators[*index].kind, &operators[*index].settings).depends_on_lateness
    });
    let ways: Vec<_> =
        judges.filter_map(|judge| Some((judge, way_from_file(operators, judge, connectors)?))).collect();
    for (judge, way) in ways {
        for operator in way {
            let operator = &mut operators[operator];
            operator.parallelism = Some(1);
            if let Some((name, value)) =
                connectors.rules_of_kind(&operator.kind).as_one_split(&operator.settings)
            {
                operator.settings.entry(name.to_owned()).or_insert(value);
            }
        }
        if operators[judge].kind == "window" {
            // A final phase hears each watermark on two inputs, and a late row can come between the two.
            operators[judge].settings.insert("two_phase".to_owned(), Value::Bool(false));
        }
    }
}

/// The operators before one, if they only pass on the rows of one file with a watermark, and the table
/// asks neither for a number of subtasks nor for periodic watermarks.
fn way_from_file(
    operators: &[SubmittedOperator],
    mut at: usize,
    connectors: &Connectors,
) -> Option<Vec<usize>> {
    let mut way = Vec::new();
    let mut keeps_order = false;
    loop {
        let input = match operators[at].inputs.as_slice() {
            [input] => input,
            // Fences have no say in which positions are late.
            [positions, _] if operators[at].kind == GEOFENCE => positions,
            _ => return None,
        };
        at = operators.iter().position(|operator| operator.uid == *input)?;
        way.push(at);
        let SubmittedOperator { kind, settings, parallelism, .. } = &operators[at];
        keeps_order |= kind == "watermark"
            && settings.get("per_row") != Some(&Value::Bool(false))
            && settings.get("max_out_of_orderness").and_then(Value::as_text) != Some("unbounded");
        if kind == "processing_time" && settings.get("event_time") != Some(&Value::Bool(false)) {
            // From here on the wall clock makes the watermarks, and the order of the file decides nothing.
            return None;
        }
        if !Properties::of(kind, settings).keeps_order {
            let is_one_file = connectors.rules_of_kind(kind).as_one_split(settings).is_some();
            return (is_one_file && keeps_order && parallelism.is_none()).then_some(way);
        }
    }
}
