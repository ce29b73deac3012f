//! Warns when the table of a sink has lost its rows. The job goes on, because a `TRUNCATE` may be retention.
//!
//! The sink's state has `<id of the table> <sample>` as the id of its target.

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

/// What a subtask knows of the past of its table.
pub struct Watch {
    /// Whether the table has rows of the job to lose.
    pub has_written: bool,
    sample: Sample,
    /// The monotonic time of the next sample.
    pub due: Duration,
}

impl Watch {
    /// Compares the table with that of the checkpoint.
    ///
    /// **Errors**: the table was replaced.
    pub async fn open(
        link: Link,
        table: &Table,
        settings: &SinkSettings,
        context: &SinkContext,
    ) -> Result<Watch> {
        let saved = saved_id(&context.restored, &place(&settings.address, table));
        let (id, sample) = saved.and_then(|saved| saved.split_once(' ')).unzip();
        settings.history().check(table, id)?;
        let mut watch =
            Watch { has_written: saved.is_some(), sample: Sample::read(sample), due: Duration::ZERO };
        watch.look(Some(link), settings, context).await;
        Ok(watch)
    }

    /// Takes a sample if one is due. After a failure the old one stays, so the next look misses nothing.
    pub async fn look(&mut self, link: Option<Link>, settings: &SinkSettings, context: &SinkContext) {
        let (address, now) = (&settings.address, context.clock.monotonic());
        if now < self.due || settings.history().is_ignored {
            return;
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
        let what = match change {
            Ok(Ok(Change::Emptied)) => "was truncated or replaced",
            Ok(Ok(Change::Doubtful)) => "was truncated, replaced or rebuilt",
            // With any other input, the sink may have deleted the rows itself.
            Ok(Ok(Change::Deleted)) if Changes::of(&context.input) == Changes::Append => {
                "was truncated, or many of its rows were deleted"
            }
            Ok(Ok(_)) => return,
            failure => {
                tracing::info!(?failure, "cannot check whether {} was truncated", address.table);
                return;
            }
        };
        if self.has_written {
            let text = format!(
                "the table {} {what}, and the sink does not write its earlier rows again: start the job \
                 anew if you miss them, or set 'ignore-replacement' = 'true' (in YAML 'ignore_replacement')",
                address.table
            );
            context.gauges.warn(TRUNCATED, &text);
        }
    }

    /// The state for a checkpoint.
    pub fn save(&self, table: &Table, settings: &SinkSettings) -> Result<Option<StateTable>> {
        let sample = if settings.history().is_ignored { String::new() } else { self.sample.text() };
        let id = format!("{} {sample}", table.id);
        self.has_written.then(|| save(&place(&settings.address, table), &id)).transpose()
    }
}
