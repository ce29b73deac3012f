//! Finds the shards that are created while a job runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use tokio_postgres::Client;
use weir_connector_api::Result;

use crate::inspect::{CHANGED, REBUILD, SETUP, inspect, not_ready};
use crate::log::{WATCH_INTERVAL, lock};
use crate::shards::{self, ShardName};
use crate::wire::Dialer;

/// How long a new table may lack its key, replica identity or rights, which further statements give it.
const PATIENCE: Duration = Duration::from_secs(60);

/// Looks for the tables of a pattern.
pub struct Discovery<'a> {
    /// Has the pattern.
    pub dialer: &'a Dialer,
    pub client: &'a Client,
    /// The shards that the source reads; none if it names one table.
    pub known: BTreeSet<ShardName>,
    /// Those that are ready to join.
    pub found: Mutex<Vec<ShardName>>,
}

impl Discovery<'_> {
    /// Checks that the pattern and the key fit the shards that the job has read.
    ///
    /// **Errors**: `postgres-cdc-setup`.
    pub async fn check_known(&self) -> Result<()> {
        if self.known.is_empty() {
            return Ok(());
        }
        let settings = &*self.dialer.settings;
        let matching = self.matching().await?;
        if let Some(name) = self.known.difference(&matching).next() {
            return Err(not_ready(
                format!(
                    "the job has rows of {}, which {} does not select, or only through a parent",
                    name.in_catalog(),
                    settings.table
                ),
                format!("keep the pattern and the partitions, or {REBUILD}"),
            ));
        }
        shards::check_key(settings, &self.known)
    }

    /// Whether some wait to join.
    pub fn has_found(&self) -> bool {
        !lock(&self.found).is_empty()
    }

    /// Runs until it fails. A round of a rebuild is told its shards instead.
    ///
    /// **Errors**: `postgres-cdc-setup` for a table that cannot join.
    pub async fn watch(&self) -> Result<()> {
        let (settings, clock) = (&*self.dialer.settings, &self.dialer.clock);
        if self.known.is_empty() || settings.round.is_some() {
            return std::future::pending().await;
        }
        let mut deadlines: BTreeMap<ShardName, Duration> = BTreeMap::new();
        loop {
            let (matching, mut ready) = (self.matching().await?, Vec::new());
            deadlines.retain(|name, _| matching.contains(name));
            shards::check_key(settings, &matching)?;
            for name in matching.difference(&self.known) {
                let deadline = *deadlines.entry(name.clone()).or_insert(clock.monotonic() + PATIENCE);
                match self.dialer.in_time(self.check_ready(name)).await {
                    Ok(()) => ready.push(name.clone()),
                    Err(error) if [SETUP, CHANGED].contains(&error.code) && clock.monotonic() < deadline => {
                        tracing::warn!("the new table {} is not read yet: {error}", name.in_catalog());
                    }
                    Err(error) => return Err(error),
                }
            }
            if let Some(name) = ready.first().filter(|_| settings.is_slot_temporary) {
                let problem = format!("the new table {} cannot join a temporary slot", name.in_catalog());
                return Err(not_ready(problem, "run the query again"));
            }
            *lock(&self.found) = ready;
            clock.sleep(WATCH_INTERVAL).await;
        }
    }

    async fn matching(&self) -> Result<BTreeSet<ShardName>> {
        let names = self.dialer.in_time(shards::matching(self.client, &self.dialer.settings)).await?;
        Ok(names.into_iter().collect())
    }

    async fn check_ready(&self, name: &ShardName) -> Result<()> {
        let settings = self.dialer.settings.of_table(Some(name));
        let followed = inspect(self.client, &settings).await?;
        followed.publication.check_allowed(self.client, &settings, &followed.table).await
    }
}
