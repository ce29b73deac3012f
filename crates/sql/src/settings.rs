//! What `SET` has said in a session. Statements write it; the planner and the tables read it. It holds only
//! values that were checked, and must not know how a job runs.

mod emission;
mod keys;

use std::collections::BTreeMap;

pub use weir_connector_spec::with_unit;
use weir_core::Value;
use weir_core::settings::parse_duration;
use weir_graph::config::rocksdb;
use weir_graph::time_zone::TimeZone;
use weir_graph::{JobOptions, config};

use crate::problem::{Position, Result, SqlProblem};
pub(crate) use keys::{ALLOW_LATENESS, EARLY_FIRE, IGNORE_UNCLAIMED, PYTHON, RESTORE_PATH};
pub use keys::{DEAD_LETTERS, JOB_NAME};
use keys::{MINI_BATCH, MINI_BATCH_LATENCY, STATE_TTL, TIME_ZONE, Takes};

/// The settings of a session, under the newest names of their keys.
#[derive(Clone, Debug, Default)]
pub struct SessionSettings {
    values: BTreeMap<String, (String, Position)>,
}

impl SessionSettings {
    /// The time zone of the session, by its IANA name or like `GMT+05:30`.
    pub fn time_zone(&self) -> &str {
        self.get(TIME_ZONE).unwrap_or("UTC")
    }

    /// For how long state is kept, if not for ever. **Units**: microseconds of event time.
    pub fn state_ttl_us(&self) -> Option<i64> {
        self.duration_us(STATE_TTL)
    }

    /// For how long updates may be gathered, if mini-batches are asked for. **Units**: microseconds.
    pub fn mini_batch_us(&self) -> Option<i64> {
        self.duration_us(MINI_BATCH_LATENCY).filter(|_| self.get(MINI_BATCH) == Some("true"))
    }

    /// Whether the script asks for every change of its results.
    pub fn has_mini_batches_off(&self) -> bool {
        let has_no_latency =
            self.get(MINI_BATCH_LATENCY).is_some() && self.duration_us(MINI_BATCH_LATENCY).is_none();
        self.get(MINI_BATCH) == Some("false") || has_no_latency
    }

    /// A warning for each key that another one leaves without effect. A script may set them in any order, so
    /// `SET` cannot tell.
    pub(crate) fn overruled_keys(&self) -> Vec<SqlProblem> {
        let dependent = [
            (MINI_BATCH_LATENCY, MINI_BATCH, self.get(MINI_BATCH) == Some("true")),
            (keys::EARLY_FIRE_DELAY, EARLY_FIRE, self.get(EARLY_FIRE) == Some("true")),
            (ALLOW_LATENESS, keys::LATE_FIRE, self.get(keys::LATE_FIRE) != Some("false")),
        ];
        let overruled =
            dependent.into_iter().filter(|(key, _, is_on)| !is_on && self.duration_us(key).is_some());
        let warning = |(key, switch, _): (&str, &str, bool)| {
            let reason = format!("'{key}' has no effect unless '{switch}' is 'true'");
            SqlProblem::new(self.position(key).unwrap_or_default(), reason)
        };
        let is_overruled = self.asks_to_reorder_joins() && !self.is_batch();
        let reorder = self.position(keys::JOIN_REORDER).filter(|_| is_overruled).map(|position| {
            let reason =
                format!("'{}' has no effect unless '{}' is 'batch'", keys::JOIN_REORDER, keys::RUNTIME_MODE);
            SqlProblem::new(position, reason)
        });
        overruled.map(warning).chain(reorder).collect()
    }

    /// After how long without rows a split holds no watermark back. **Units**: microseconds.
    pub fn idle_timeout_us(&self) -> Option<i64> {
        self.duration_us(keys::IDLE_TIMEOUT)
    }

    /// For how long rows wait for versions whose watermark stands still. **Units**: microseconds.
    pub fn temporal_wait_us(&self) -> Option<i64> {
        self.duration_us(keys::TEMPORAL_WAIT)
    }

    /// Whether inputs that end are read as a whole: none of their rows is late, and sinks get final rows.
    pub fn is_batch(&self) -> bool {
        self.get(keys::RUNTIME_MODE) == Some("batch")
    }

    /// Whether the script asks for joins to be reordered, in whichever mode.
    fn asks_to_reorder_joins(&self) -> bool {
        self.get(keys::JOIN_REORDER).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether listed tables may be joined in another order than the written one. A stream keeps that order,
    /// because its time attributes and its state depend on it.
    pub(crate) fn reorders_joins(&self) -> bool {
        self.asks_to_reorder_joins() && self.is_batch()
    }

    /// These settings in the mode `batch`.
    pub(crate) fn in_batch_mode(&self) -> SessionSettings {
        let mut settings = self.clone();
        settings.values.insert(keys::RUNTIME_MODE.to_owned(), ("batch".to_owned(), Position::default()));
        settings
    }

    /// Whether a row with a null for a column that is `NOT NULL` is left out without being a bad record.
    pub fn drops_null_rows(&self) -> bool {
        self.get(keys::NOT_NULL_ENFORCER) == Some("drop")
    }

    /// Whether a sink gets texts and bytes cut or padded to the lengths of their columns.
    pub(crate) fn fits_lengths(&self) -> bool {
        self.get(keys::LENGTH_ENFORCER) == Some("trim_pad")
    }

    /// Whether a row with a value of another length than its column allows is a bad record.
    pub(crate) fn refuses_other_lengths(&self) -> bool {
        self.get(keys::LENGTH_ENFORCER) == Some("error")
    }

    /// The savepoint or checkpoint that an insert starts from. A query never restores.
    pub fn restore_path(&self) -> Option<&str> {
        self.get(RESTORE_PATH).filter(|path| !path.is_empty())
    }

    /// Whether a restore leaves out the state that no operator takes.
    pub fn ignores_unclaimed_state(&self) -> bool {
        self.get(IGNORE_UNCLAIMED) == Some("true")
    }

    fn duration_us(&self, key: &str) -> Option<i64> {
        Some(parse_duration(self.get(key)?).ok()?.as_micros() as i64).filter(|us| *us > 0)
    }

    /// The value of a key, if it was set.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(keys::newest_name(key)).map(|(value, _)| value.as_str())
    }

    /// Where a key was set.
    pub fn position(&self, key: &str) -> Option<Position> {
        self.values.get(key).map(|(_, position)| *position)
    }

    /// All keys that were set, with their values.
    pub fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values.iter().map(|(key, (value, _))| (key.as_str(), value.as_str()))
    }

    /// The keys that are configuration of a job.
    pub fn job_config(&self) -> BTreeMap<String, Value> {
        let of_jobs = self.all().filter(|(key, value)| {
            config::is_key(key) && rocksdb::why_ignored(key).or(rocksdb::why_unusable(key, value)).is_none()
        });
        of_jobs.map(|(key, value)| (key.to_owned(), Value::from(value))).collect()
    }

    /// Whether a name is that of a key, with or without an effect.
    pub fn is_key(name: &str) -> bool {
        keys::takes(keys::newest_name(name)).is_some()
    }

    /// What is wrong with a parameter that is no key, and that none of the scripts has. The problem has a
    /// nearest name if the parameter is a key that is misspelled.
    pub fn unused_parameter(name: &str, scripts: &[&str]) -> Option<SqlProblem> {
        let mark = format!("${{{name}}}");
        let reason = format!("'{name}' is neither a parameter of the script nor a configuration key");
        let problem = SqlProblem::new(Position::default(), reason).near(name, keys::names());
        (!Self::is_key(name) && !scripts.iter().any(|script| script.contains(&mark))).then_some(problem)
    }

    /// Sets a key. Returns a warning if it has no effect.
    pub fn set(&mut self, key: &str, value: &str, at: Position) -> Result<Option<String>> {
        if keys::is_unset(key, value) {
            // The older key for the parallelism defers to the newer one, which stays as it is.
            self.values.remove(key);
            return Ok(None);
        }
        let (key, takes) = known(key, at)?;
        let wrong = |reason: String| SqlProblem::new(at, format!("'{key}': {reason}"));
        let (mut value, mut warning) = (value.trim().to_owned(), None);
        match takes {
            Takes::Job { is_duration } => {
                value = if is_duration { with_unit(&value) } else { value };
                check_job_key(key, &value, at)?;
            }
            Takes::Duration => {
                value = with_unit(&value);
                parse_duration(&value).map_err(wrong)?;
            }
            Takes::Count if value.parse::<u32>().is_ok_and(|count| count > 0) => {}
            Takes::Count => return Err(wrong("expected a whole number above zero".to_owned())),
            Takes::OneOf(words) => {
                value.make_ascii_lowercase();
                if !words.contains(&value.as_str()) {
                    return Err(wrong(format!("expected {}", words.join(" or "))));
                }
            }
            Takes::Zone => value = zone(&value).map_err(wrong)?,
            Takes::Text => {}
            Takes::Tuning => {
                warning =
                    rocksdb::why_unusable(key, &value).map(|why| format!("'{key}' has no effect: {why}"));
            }
            Takes::Ignored(why) => warning = Some(format!("'{key}' has no effect: {why}")),
            Takes::Refused(cure) => return Err(wrong(format!("it is not supported: {cure}"))),
        }
        self.values.insert(key.to_owned(), (value, at));
        Ok(warning)
    }

    /// Gives a key its default again.
    pub fn reset(&mut self, key: &str, at: Position) -> Result<()> {
        self.values.remove(known(key, at)?.0);
        Ok(())
    }
}

/// What a key takes. As in Flink any key can be set, but no slip for one that has an effect: the job would
/// run without the setting that was meant, and could give other rows.
fn known(key: &str, at: Position) -> Result<(&str, Takes)> {
    let key = keys::newest_name(key);
    match (keys::takes(key), keys::misspelled(key)) {
        (Some(takes), _) => Ok((key, takes)),
        (None, None) => Ok((key, Takes::Ignored("there is no such key; docs/sql/tables.md lists them"))),
        (None, nearest) => {
            let reason = format!("there is no key '{key}'; docs/sql/tables.md lists them");
            Err(SqlProblem { position: at, reason, nearest })
        }
    }
}

/// Checks a value by itself. Whether it fits the other keys is seen when a job is planned.
fn check_job_key(key: &str, value: &str, at: Position) -> Result<()> {
    let mut problems = Vec::new();
    JobOptions::read(&BTreeMap::from([(key.to_owned(), Value::from(value))]), &mut problems);
    let is_of_value = |reason: &str| reason.starts_with("expected") || reason.starts_with('\'');
    match problems.into_iter().find(|problem| problem.field == key && is_of_value(&problem.reason)) {
        Some(problem) => {
            let reason = format!("'{key}': {}", problem.reason);
            Err(SqlProblem { position: at, reason, nearest: problem.nearest })
        }
        None => Ok(()),
    }
}

/// The name of a zone, which may be given as Flink's `GMT+08:00`. Whole hours get their IANA name.
fn zone(name: &str) -> std::result::Result<String, String> {
    let offset = name.strip_prefix("GMT").or(name.strip_prefix("UTC")).unwrap_or(name);
    if let [b'+' | b'-', b'0' | b'1', b'0'..=b'9', b':', b'0'..=b'5', b'0'..=b'9'] = offset.as_bytes()
        && !offset.ends_with(":00")
    {
        return Ok(format!("GMT{offset}"));
    }
    let name = match offset.strip_suffix(":00").unwrap_or(offset).parse::<i8>() {
        Ok(0) => "UTC".to_owned(),
        // These names count towards the west.
        Ok(hours) => format!("Etc/GMT{:+}", -i16::from(hours)),
        Err(_) => name.to_owned(),
    };
    if offset.starts_with(['+', '-']) && name.contains(':') || TimeZone::parse(&name).is_none() {
        return Err("expected a zone like 'Europe/Berlin', or an offset like 'GMT+08:00'".to_owned());
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_key_is_refused_with_the_right_one_and_other_keys_of_flink_warn() {
        let (mut settings, at) = (SessionSettings::default(), Position::default());
        let problem = settings.set("table.local-timezone", "Europe/Berlin", at).unwrap_err();
        settings.set(&problem.nearest.unwrap(), "Europe/Berlin", at).unwrap();
        assert_eq!(settings.time_zone(), "Europe/Berlin");
        for key in ["table.exec.mini-batch.size", "pipeline.auto-generate-uids", "table.exec.shuffle-mode"] {
            assert!(settings.set(key, "1", at).unwrap().is_some(), "{key}");
        }
    }

    #[test]
    fn endpoint_of_s3_is_followed_by_its_name_in_hadoop_and_other_file_systems_warn() {
        let (mut settings, at) = (SessionSettings::default(), Position::default());
        assert_eq!(settings.set("fs.s3a.endpoint", "https://store.example", at).unwrap(), None);
        assert_eq!(settings.job_config()["s3.endpoint"], Value::from("https://store.example"));
        for key in ["fs.oss.endpoint", "presto.s3.endpoint"] {
            assert!(settings.set(key, "x", at).unwrap().is_some(), "{key}");
        }
    }

    #[test]
    fn keys_of_rocksdb_take_any_value_and_warn_unless_it_has_an_effect() {
        for (key, value, has_effect) in [
            ("state.backend.rocksdb.thread.num", "4", true),
            ("state.backend.rocksdb.thread.num", "many", false),
            ("state.backend.rocksdb.compaction.style", "FIFO", false),
            ("state.backend.rocksdb.writebuffer.size", "64mb", false),
            ("state.backend.rocksdb.threads.num", "4", false),
            ("state.backed.rocksdb.thread.num", "4", false),
        ] {
            let mut settings = SessionSettings::default();
            let warning = settings.set(key, value, Position::default()).unwrap();
            assert_eq!(warning.is_none(), has_effect, "{key} {value}");
            assert_eq!(settings.job_config().contains_key(key), has_effect, "{key} {value}");
        }
    }
}
