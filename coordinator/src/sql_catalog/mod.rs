//! The catalog `cluster` of SQL sessions, as the leader of one term keeps it: one value of the metadata.
//! Sessions read all of it, plan a script, and send back what that has changed.

mod book;
mod outside;

use std::sync::Arc;

use tonic::Status;
use weir_connector_api::Registry;
use weir_connector_spec::catalog::{CatalogAnswer, CatalogRequest, TYPE};
use weir_core::Clock;
use weir_core::error::report;
use weir_proto::v1::{self, TokenRole as Role};
use weir_sql::ClusterCatalog;

use self::book::CatalogBook;
pub use self::outside::ask_catalog;
use crate::access::{Access, Action, Credentials};
use crate::meta::{ClusterValue, MetaLog};

/// Reads and changes the catalog. Clones share their turns.
#[derive(Clone)]
pub(crate) struct CatalogStore {
    meta: Arc<dyn MetaLog>,
    access: Arc<Access>,
    /// Held from reading the book until its change is durable.
    changing: Arc<tokio::sync::Mutex<()>>,
}

fn check_unconfined(caller: &v1::Caller, why: &str) -> Result<(), Status> {
    if caller.jobs.is_empty() {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "the token '{}' is only for jobs whose names match '{}', and {why}",
        caller.name, caller.jobs
    )))
}

impl CatalogStore {
    /// The catalog in this metadata. A term must have only one.
    pub(crate) fn new(meta: Arc<dyn MetaLog>, access: Arc<Access>) -> CatalogStore {
        CatalogStore { meta, access, changing: Arc::default() }
    }

    async fn book(&self) -> Result<CatalogBook, Status> {
        let kept = self.meta.load_value(ClusterValue::Catalog).await;
        let kept = kept.map_err(|error| Status::internal(report(&error)))?;
        let book = kept.map(|bytes| CatalogBook::open(&bytes)).transpose();
        Ok(book.map_err(|error| Status::internal(report(&error)))?.unwrap_or_default())
    }

    /// The catalog. If the change with the key `before` was made, as it was until then.
    pub(crate) async fn read(&self, before: Option<&str>) -> Result<ClusterCatalog, Status> {
        Ok(self.book().await?.before(before))
    }

    /// Makes a change durable if its sender may make it, and records that in the audit log.
    ///
    /// **Errors**: those of `ChangeCatalog`.
    pub(crate) async fn change(
        &self,
        change: v1::ChangeCatalogRequest,
        by: Credentials,
    ) -> Result<(), Status> {
        let named = |(name, definition): (&String, &String)| match definition.is_empty() {
            true => format!("{name} (dropped)"),
            false => name.clone(),
        };
        let mut names: Vec<String> = change.entries.iter().map(named).collect();
        names.sort();
        let (store, action) = (self.clone(), Action::new(Role::Operator, "change catalog", names.join(", ")));
        // In a task of its own: if the client disconnects, the next change must still wait for this write.
        let changing = tokio::spawn(async move {
            store.access.carry_out((&by, &action), |caller| store.write(change, caller), |_| None).await
        });
        changing.await.map_err(|error| Status::unknown(report(&error)))?
    }

    /// Asks an outside catalog for an operator, whose jobs could reach it too. A change is audited.
    ///
    /// **Errors**: those of `AskCatalog`.
    pub(crate) async fn ask_outside(
        &self,
        request: &CatalogRequest,
        by: &Credentials,
        (registry, clock): (&Registry, &dyn Clock),
    ) -> Result<CatalogAnswer, Status> {
        let kind = request.options.get(TYPE).map_or("", String::as_str);
        let object = format!("{kind}: {}.{}", request.database, request.table);
        let action = Action::new(Role::Operator, request.verb.name(), object.trim_end_matches('.'));
        let ask = async { ask_catalog(request, registry, clock).await.map_err(Status::failed_precondition) };
        if !request.verb.is_change() {
            return ask.await;
        }
        let change = |caller: v1::Caller| async move {
            // Its jobs can create tables too, but drop none.
            if request.verb.is_drop() {
                check_unconfined(&caller, "other jobs may use this: drop it with a token for all jobs")?;
            }
            ask.await
        };
        self.access.carry_out((by, &action), change, |_| None).await
    }

    async fn write(&self, change: v1::ChangeCatalogRequest, caller: v1::Caller) -> Result<(), Status> {
        let why = "the cluster's catalog serves all jobs: declare this in default_catalog, or as TEMPORARY";
        check_unconfined(&caller, why)?;
        let _changing = self.changing.lock().await;
        let next = self.book().await?.changed(change)?;
        let kept = self.meta.keep_value(ClusterValue::Catalog, next.seal()).await;
        kept.map_err(|error| Status::unknown(format!("it is not known whether the change holds: {error}")))
    }
}
