//! Looks at the latest positions and the counters in Redis while the job runs, as a dashboard does, and says
//! in the end how old the positions were.

use std::collections::BTreeMap;

use anyhow::Context;
use redis::{Connection, pipe};
use weir_demos::system::unix_ms;

use super::truth::Truth;

/// Trucks that are looked at.
const LOOKED_AT: u64 = 200;

/// What was seen of some trucks.
pub struct LatestPositions {
    redis: Connection,
    trucks: Vec<String>,
    /// Per look the time and, for each truck, the event time of its position. **Units**: milliseconds.
    looks: Vec<(i64, Vec<Option<i64>>)>,
}

impl LatestPositions {
    /// Connects to a database and empties it.
    ///
    /// **Errors**: Redis does not answer.
    pub fn new(url: &str, trucks: u64) -> anyhow::Result<LatestPositions> {
        let mut redis = redis::Client::open(url)
            .and_then(|client| client.get_connection())
            .with_context(|| format!("connect to {url}"))?;
        redis::cmd("FLUSHDB").exec(&mut redis)?;
        let numbers = (0..LOOKED_AT.min(trucks)).map(|n| n * trucks / LOOKED_AT.min(trucks));
        let trucks = numbers.map(|number| format!("truck-{number:06}")).collect();
        Ok(LatestPositions { redis, trucks, looks: Vec::new() })
    }

    /// The trucks that are looked at.
    pub fn trucks(&self) -> &[String] {
        &self.trucks
    }

    /// Looks at all of them.
    ///
    /// **Errors**: Redis does not answer.
    pub fn look(&mut self) -> anyhow::Result<()> {
        let mut commands = pipe();
        for truck in &self.trucks {
            commands.hget(format!("truck:{truck}"), "updated");
        }
        let now_ms = unix_ms()?;
        let shown: Vec<Option<i64>> = commands.query(&mut self.redis).context("ask Redis for positions")?;
        self.looks.push((now_ms, shown));
        Ok(())
    }

    /// Reports counted in each region.
    ///
    /// **Errors**: Redis does not answer.
    pub fn counters(&mut self) -> anyhow::Result<BTreeMap<String, i64>> {
        let keys: Vec<String> = redis::cmd("KEYS").arg("region:*").query(&mut self.redis)?;
        let mut counted = BTreeMap::new();
        for key in keys {
            let count: Option<i64> = redis::cmd("HGET").arg(&key).arg("reports").query(&mut self.redis)?;
            counted.insert(key.trim_start_matches("region:").to_owned(), count.unwrap_or(0));
        }
        Ok(counted)
    }

    /// How old the position of each truck was at each look whose time counts: the time since a newer one had
    /// arrived in Kafka. 0 where it was the newest. **Units**: milliseconds, sorted.
    pub fn staleness(&self, truth: &Truth, counts: impl Fn(i64) -> bool) -> Vec<i64> {
        let mut ages = Vec::new();
        for (number, truck) in self.trucks.iter().enumerate() {
            let reports = truth.reports.get(truck).map_or(&[][..], Vec::as_slice);
            for (now_ms, shown) in self.looks.iter().filter(|(now_ms, _)| counts(*now_ms)) {
                let shown = shown[number].unwrap_or(i64::MIN);
                let newer = reports.iter().filter(|report| report.event_ms > shown);
                let since = newer.map(|report| report.arrived_ms).min().filter(|since| since < now_ms);
                // A truck that has not reported yet is not late.
                ages.push(since.map_or(0, |since| now_ms - since));
            }
        }
        ages.sort_unstable();
        ages
    }
}
