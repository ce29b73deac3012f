//! The catalog that a running cluster keeps, as a session of `weir sql` reads and changes it. A cluster in
//! this process has none: what a user means to keep would silently end with the process.

use anyhow::bail;
use tonic::{Code, Status};
use weir_client::catalog;
use weir_client::connection::{connect, refused, signed};
use weir_connector_api::SystemClock;
use weir_sql::session::{CatalogAnswer, CatalogRequest, OutsideChange};
use weir_sql::{ClusterCatalog, Session, Step};

use super::Runner;

/// The catalog of the cluster at this address, or why it cannot be read.
pub(crate) async fn cluster_catalog(address: &str) -> Result<ClusterCatalog, String> {
    let read = catalog::read(connect(address).await.map_err(|error| format!("{error:#}"))?).await?;
    Ok(ClusterCatalog { version: read.version, entries: read.entries.into_iter().collect() })
}

/// Asks an outside catalog from where the jobs will run: the cluster at this address, or else this process.
pub(super) async fn ask_outside(
    cluster: Option<&str>,
    request: CatalogRequest,
) -> Result<CatalogAnswer, String> {
    let Some(address) = cluster else {
        let clock = SystemClock::default();
        return weir_coordinator::ask_catalog(&request, crate::engine().registry(), &clock).await;
    };
    catalog::ask_outside(connect(address).await.map_err(|error| format!("{error:#}"))?, request, signed).await
}

/// A session whose jobs run in the cluster at this address, or else here. It must plan on a blocking thread.
pub(crate) fn new_session(cluster: Option<String>) -> Session {
    let (mut session, runtime) = (crate::engine().local_session(), tokio::runtime::Handle::current());
    session.set_outside_catalogs(move |request| runtime.block_on(ask_outside(cluster.as_deref(), request)));
    session
}

impl Runner {
    /// Makes a change of an outside catalog.
    pub(super) async fn change_outside(&mut self, change: &OutsideChange) -> anyhow::Result<()> {
        let changing = ask_outside(self.options.coordinator.as_deref(), change.request.clone());
        let made = self.signals.unless("the change of a catalog, which may have been made", changing).await?;
        made.map(drop).map_err(|reason| self.transcript.refusal(&[change.problem(&reason)]))
    }

    /// Gives the session the catalog as it is now, if the script may use it.
    pub(super) async fn read_catalog(&mut self, script: &str) -> anyhow::Result<()> {
        let is_needed = self.session.needs_cluster_catalog(script, &self.parameters);
        let Some(address) = self.options.coordinator.as_deref().filter(|_| is_needed) else { return Ok(()) };
        let read = self.signals.unless("planning", cluster_catalog(address)).await?;
        self.session.set_cluster_catalog(read);
        Ok(())
    }

    /// Plans a script. If it has no problems, and `check` has none with its steps, its declarations hold from
    /// now on: in the session, and unless it is only checked in the cluster's catalog.
    pub(super) async fn declare(
        &mut self,
        script: &str,
        check: impl Fn(&[Step]) -> anyhow::Result<()>,
    ) -> anyhow::Result<Vec<Step>> {
        for _ in 0..ClusterCatalog::TRIES_MAX {
            let before = self.session.clone();
            let steps = self.prepare(script.to_owned()).await?;
            check(&steps)?;
            match self.change_catalog().await {
                Ok(true) => return Ok(steps),
                not_changed => {
                    self.session = before;
                    not_changed?;
                }
            }
        }
        bail!(catalog::ALWAYS_OUTDATED)
    }

    /// Sends what the session has changed. Returns false if another change came first.
    async fn change_catalog(&mut self) -> anyhow::Result<bool> {
        let Some(address) = self.options.coordinator.as_deref().filter(|_| !self.options.check) else {
            return Ok(true);
        };
        let Some(ClusterCatalog { version, entries }) = self.session.take_cluster_change() else {
            return Ok(true);
        };
        let send = |change| async move {
            let mut client =
                connect(address).await.map_err(|error| Status::unavailable(format!("{error:#}")))?;
            client.change_catalog(signed(change)).await.map(drop)
        };
        let what = "the change of the cluster's catalog, which may have been made";
        match self.signals.unless(what, catalog::change(version, entries, send)).await? {
            Ok(()) => Ok(true),
            Err(status) if status.code() == Code::Aborted => Ok(false),
            Err(status) => Err(refused(&status)),
        }
    }
}
