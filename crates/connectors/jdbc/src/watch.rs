//! Notices that the table of a sink has lost its rows. A sink with a key stops, since its table should hold
//! the whole result. One that appends warns, because a `TRUNCATE` may be retention. A rebuild drops the state
//! of a keyed sink, and so passes.
//!
//! The sink's state has `<id of the table> <sample>` as the id of its target.

use std::collections::BTreeSet;
use std::time::Duration;

use weir_connector_api::target::{save, saved_id};
use weir_connector_api::{Result, SinkContext, StateTable};
use weir_core::Changes;

use crate::history::place;
use crate::link::Link;
use crate::sample::{Change, PATIENCE, Sample, TRUNCATED};
use crate::sink::SinkSettings;
use crate::table::Table;

/// The least time between two samples, each of which takes a connection.
pub const INTERVAL: Duration = Duration::from_secs(60);
/// How many written keys stand in for the sample of a table that was empty.
const FIRST_KEYS_MAX: usize = 9;

/// What a subtask knows of the past of its table.
pub struct Watch {
    /// Whether the table has rows of the job to lose.
    pub has_written: bool,
    sample: Sample,
    /// Whether the sink's key is the one that is sampled.
    has_sampled_key: bool,
    /// The first keys that were written; `None` once the sample was offered them. Without them, a truncation
    /// soon after the start would look like a migration.
    first_keys: Option<BTreeSet<Vec<String>>>,
    /// The monotonic time of the next sample.
    pub due: Duration,
}

impl Watch {
    /// Compares the table with that of the checkpoint.
    ///
    /// **Errors**: the table was replaced, or that of a keyed sink truncated.
    pub async fn open(
        link: Link,
        table: &Table,
        settings: &SinkSettings,
        context: &SinkContext,
    ) -> Result<Watch> {
        let saved = saved_id(&context.restored, &place(&settings.address, table));
        let (id, sample) = saved.and_then(|saved| saved.split_once(' ')).unzip();
        settings.history().check(table, id)?;
        let mut watch = Watch {
            has_written: saved.is_some(),
            sample: Sample::read(sample),
            has_sampled_key: settings.key == table.page_key,
            first_keys: Some(BTreeSet::new()),
            due: Duration::ZERO,
        };
        watch.look(Some(link), table, settings, context).await?;
        Ok(watch)
    }

    /// Notes a change of a key, which is given as its encoded line.
    pub fn note(&mut self, key: &[u8], is_addition: bool) {
        let has_room = self.first_keys.as_ref().is_some_and(|keys| keys.len() < FIRST_KEYS_MAX);
        if !self.has_sampled_key || is_addition && !has_room {
            return;
        }
        // A key with escapes is left out, since its line is not its text.
        let Some(line) = std::str::from_utf8(key).ok().filter(|line| !line.contains('\\')) else { return };
        let values: Vec<String> = line.trim_end_matches('\n').split('\t').map(str::to_owned).collect();
        if !is_addition {
            self.sample.forget(&values);
        }
        let Some(keys) = &mut self.first_keys else { return };
        if is_addition {
            keys.insert(values);
        } else {
            keys.remove(&values);
        }
    }

    /// Takes a sample if one is due. After a failure the old one stays, so the next look misses nothing.
    ///
    /// **Errors**: the table of a keyed sink has new storage, and none of the sampled keys.
    pub async fn look(
        &mut self,
        link: Option<Link>,
        table: &Table,
        settings: &SinkSettings,
        context: &SinkContext,
    ) -> Result<()> {
        let (address, now) = (&settings.address, context.clock.monotonic());
        if now < self.due || settings.history().is_ignored {
            return Ok(());
        }
        let renewing = async {
            let mut link = match link {
                Some(link) => link,
                None => Link::open(address).await?,
            };
            let table = link.table(address).await?;
            self.sample.renew_and_close(link, &table).await
        };
        let change = tokio::time::timeout(PATIENCE, renewing).await;
        // Rows wait meanwhile, so samples get at most a hundredth of the time.
        self.due = now + INTERVAL.max(context.clock.monotonic().saturating_sub(now).min(PATIENCE) * 100);
        // A doubt must not stop a job: a harmless rewrite of the table often finds a sampled key deleted.
        let is_emptied = matches!(change, Ok(Ok(Change::Emptied)));
        let what = match change {
            Ok(Ok(Change::Emptied)) => "was replaced or truncated",
            Ok(Ok(Change::Doubtful)) => "was replaced, truncated or rebuilt",
            // With any other input, the sink may have deleted the rows itself.
            Ok(Ok(Change::Deleted)) if Changes::of(&context.input) == Changes::Append => {
                "was truncated, or many of its rows were deleted"
            }
            Ok(Ok(_)) => return Ok(()),
            failure => {
                tracing::info!(?failure, "cannot check whether {} was truncated", address.table);
                return Ok(());
            }
        };
        if self.has_written && is_emptied && !settings.key.is_empty() {
            return settings.history().stop(table, what);
        }
        if self.has_written {
            let text = format!(
                "the table {} {what}, and the sink does not write its earlier rows again: start the job \
                 anew if you miss them, or set 'ignore-replacement' = 'true' (in YAML 'ignore_replacement')",
                address.table
            );
            context.gauges.warn(TRUNCATED, &text);
        }
        Ok(())
    }

    /// The state for a checkpoint.
    pub fn save(&mut self, table: &Table, settings: &SinkSettings) -> Result<Option<StateTable>> {
        if let Some(keys) = self.first_keys.take_if(|keys| !keys.is_empty()) {
            self.sample.fill(keys);
        }
        let sample = if settings.history().is_ignored { String::new() } else { self.sample.text() };
        let id = format!("{} {sample}", table.id);
        self.has_written.then(|| save(&place(&settings.address, table), &id)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_the_sink_deletes_leaves_the_sample() {
        for (has_sampled_key, left) in [(true, r#"[["2"]]"#), (false, r#"[["1"],["2"]]"#)] {
            let mut watch = Watch {
                has_written: true,
                sample: Sample::read(Some(r#"[{},"k",[["1"],["2"]]]"#)),
                has_sampled_key,
                first_keys: None,
                due: Duration::ZERO,
            };
            watch.note(b"1\n", false);
            watch.note(b"2\n", true);
            assert_eq!(watch.sample.text(), format!(r#"[{{}},"k",{left}]"#));
        }
    }
}
