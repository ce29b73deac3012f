//! What the job must find, computed from the records that the trucks sent, without Weir.

#![allow(clippy::disallowed_types, reason = "it only judges results, off the data path")]

use std::collections::{BTreeMap, HashMap};

use anyhow::Context;
use serde::Deserialize;
use weir_demos::kafka::Topics;

/// A shipment is late when it will arrive this much after the plan.
const LATE_AFTER_MS: i64 = 900_000;

/// A record of the input, as far as it matters here.
#[derive(Deserialize)]
struct Report<'a> {
    truck_id: &'a str,
    shipment_id: &'a str,
    region: &'a str,
    status: &'a str,
    remaining_m: i64,
    cruise_kmh: i64,
    planned_arrival: i64,
    event_time: i64,
    received_at: i64,
}

impl Report<'_> {
    /// Whether it says that its shipment will be late.
    fn tells_a_delay(&self) -> bool {
        let driving_ms = self.remaining_m * 36 / (self.cruise_kmh * 10) * 1000;
        self.status != "delivered"
            && self.event_time.min(self.received_at) + driving_ms - self.planned_arrival > LATE_AFTER_MS
    }
}

/// A report of a truck that is looked at. **Units**: milliseconds since 1970.
pub struct SeenReport {
    /// When it arrived in Kafka.
    pub arrived_ms: i64,
    /// When it was measured.
    pub event_ms: i64,
}

/// What must be found.
#[derive(Default)]
pub struct Truth {
    /// Reports per region.
    pub regions: BTreeMap<String, i64>,
    /// Records that are no reports.
    pub broken: usize,
    /// All reports of the trucks that are looked at.
    pub reports: HashMap<String, Vec<SeenReport>>,
    /// When it could be known that a shipment will be late: the arrival of the first report that says so.
    pub late: HashMap<String, i64>,
}

impl Truth {
    /// Reads the whole input.
    ///
    /// **Errors**: the broker does not answer.
    pub fn read(topics: &Topics, trucks: &[String]) -> anyhow::Result<Truth> {
        let mut truth = Truth::default();
        truth.reports.extend(trucks.iter().map(|truck| (truck.clone(), Vec::new())));
        topics.read(super::INPUT, |text, arrived_ms| {
            let Ok(report) = serde_json::from_str::<Report<'_>>(text) else {
                truth.broken += 1;
                return Ok(());
            };
            match truth.regions.get_mut(report.region) {
                Some(count) => *count += 1,
                None => _ = truth.regions.insert(report.region.to_owned(), 1),
            }
            if let Some(seen) = truth.reports.get_mut(report.truck_id) {
                seen.push(SeenReport { arrived_ms, event_ms: report.event_time });
            }
            if report.tells_a_delay() {
                let known = truth.late.entry(report.shipment_id.to_owned()).or_insert(arrived_ms);
                *known = arrived_ms.min(*known);
            }
            Ok(())
        })?;
        anyhow::ensure!(!truth.regions.is_empty(), "the trucks sent nothing");
        Ok(truth)
    }

    /// Reports in all regions.
    pub fn count(&self) -> i64 {
        self.regions.values().sum()
    }
}

/// The shipments that the fleet itself says will be late.
///
/// **Errors**: the file cannot be read.
pub fn of_fleet(path: &std::path::Path) -> anyhow::Result<Vec<String>> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    Ok(text.lines().skip(1).filter_map(|line| Some(line.split(',').next()?.to_owned())).collect())
}
