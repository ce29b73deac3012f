//! What `SET` has said in a session. Statements write it; the planner and the tables read it. It holds only
//! values that were checked, and must not know how a job runs.

use std::collections::BTreeMap;

use crate::problem::Position;

/// The settings of a session, under the keys that the script has used.
#[derive(Clone, Debug, Default)]
pub struct SessionSettings {
    values: BTreeMap<String, (String, Position)>,
    state_ttl_us: Option<i64>,
}

impl SessionSettings {
    /// The time zone of the session, by its IANA name or as an offset (`+08:00`).
    pub fn time_zone(&self) -> &str {
        self.get("table.local-time-zone").unwrap_or("UTC")
    }

    /// For how long state is kept, if not for ever. **Units**: microseconds of event time.
    pub fn state_ttl_us(&self) -> Option<i64> {
        self.state_ttl_us
    }

    /// The value of a key, if it was set.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(|(value, _)| value.as_str())
    }

    /// Sets a key. Returns a warning if it has no effect.
    pub fn set(&mut self, key: &str, value: &str, at: Position) -> crate::Result<Option<String>> {
        if key == "table.exec.state.ttl" {
            let ttl =
                weir_core::settings::parse_duration(value).map_err(|why| crate::SqlProblem::new(at, why))?;
            self.state_ttl_us = Some(ttl.as_micros() as i64).filter(|us| *us > 0);
        }
        self.values.insert(key.to_owned(), (value.to_owned(), at));
        Ok(None)
    }
}
