//! The position of a reader in a split of the fleet, as it is saved in a checkpoint (pure).
//!
//! Reports come in the order of their arrival, and those of one millisecond in a fixed order. So the arrival
//! time of the last emitted report and the number of reports with that time identify a position.

use std::collections::BTreeMap;

use weir_connector_api::{OperatorError, Result, Split};
use weir_core::Value;

use super::columns::Report;

/// A position between two reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ArrivalPosition {
    /// Arrival time of the last emitted report. **Units**: milliseconds since the start of the stream.
    pub(super) received_ms: i64,
    /// How many reports with that time were emitted; 0 at the beginning of the split.
    pub(super) count: u64,
}

impl ArrivalPosition {
    /// The position after some more reports.
    pub(super) fn after(self, reports: &[Report]) -> ArrivalPosition {
        let Some(last) = reports.last() else { return self };
        let same =
            reports.iter().rev().take_while(|report| report.received_ms == last.received_ms).count() as u64;
        // Earlier reports count too if all of these have the same time.
        let before = if last.received_ms == self.received_ms { self.count } else { 0 };
        ArrivalPosition { received_ms: last.received_ms, count: before + same }
    }
}

/// The position of a reader in one split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FleetPosition {
    pub(super) arrival: ArrivalPosition,
    /// Reports after that position whose valid ones were emitted and malformed ones were not.
    pub(super) without_bad: u64,
}

impl FleetPosition {
    /// Encodes it for a checkpoint; `None` at the beginning of the split.
    pub(super) fn to_value(self) -> Option<Value> {
        (self != FleetPosition::default()).then(|| {
            Value::from([
                ("received_ms", Value::Integer(self.arrival.received_ms)),
                ("count", Value::Integer(self.arrival.count as i64)),
                ("without_bad", Value::Integer(self.without_bad as i64)),
            ])
        })
    }

    /// Decodes the position of a split.
    ///
    /// **Errors**: internal, when another source wrote it.
    pub(super) fn of_split(split: &Split) -> Result<FleetPosition> {
        let Some(value) = &split.position else { return Ok(FleetPosition::default()) };
        let position = value.as_map().and_then(FleetPosition::of_map);
        position.ok_or_else(|| {
            OperatorError::internal(format!("split {} has a position not of fleet: {value}", split.index))
        })
    }

    fn of_map(map: &BTreeMap<String, Value>) -> Option<FleetPosition> {
        let number = |name: &str| match map.get(name) {
            Some(Value::Integer(number)) if *number >= 0 => Some(*number),
            _ => None,
        };
        let (received_ms, count) = (number("received_ms")?, number("count")? as u64);
        Some(FleetPosition {
            arrival: ArrivalPosition { received_ms, count },
            without_bad: number("without_bad")? as u64,
        })
    }
}
