//! Chooses the directories of new files. One that a property names is tried first: releases up to 0.2 ignored
//! the properties, so their jobs may have rights only in the table's location. Readers find files anywhere.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use parking_lot::Mutex;
use uuid::Uuid;
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_core::error::report;

use crate::catalog::Table;
use crate::store::Store;

/// Longest wait for a trial. A client without credentials, or without a route, tries for minutes, and
/// three trials must fit well into the time in which a writer has to open.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(5);

/// The directories that were tried, each with the reason if it takes no files. Clones share them.
#[derive(Clone, Default)]
pub struct TriedDirectories(Arc<Mutex<BTreeMap<String, Option<String>>>>);

/// The directory of new data and delete files, with a slash at its end.
pub async fn of_data(table: &Table, store: &Store, warn: impl FnOnce(&str)) -> String {
    choose(store, table.data_directory(), table.path("data", ""), warn).await
}

/// The same for manifests and their lists.
pub async fn of_manifests(table: &Table, store: &Store, warn: impl FnOnce(&str)) -> String {
    choose(store, table.metadata_path(""), table.path("metadata", ""), warn).await
}

async fn choose(store: &Store, named: String, usual: String, warn: impl FnOnce(&str)) -> String {
    if named == usual {
        return usual;
    }
    let known = store.tried.0.lock().get(&named).cloned();
    let refusal = match known {
        Some(refusal) => refusal,
        None if try_writing(store, &named).await.is_ok() => None,
        // An outage is no refusal, and some catalogs fail the commit of files that lie elsewhere.
        None if try_writing(store, &usual).await.is_err() => return named,
        None => try_writing(store, &named).await.err(),
    };
    store.tried.0.lock().insert(named.clone(), refusal.clone());
    let Some(reason) = refusal else { return named };
    warn(&format!(
        "the job cannot write to '{named}', so files go to '{usual}'; to change that, grant the right and \
         restart the job: {reason}"
    ));
    usual
}

/// Writes an empty file, and deletes it.
///
/// **Errors**: why it cannot be written, in words.
async fn try_writing(store: &Store, directory: &str) -> Result<(), String> {
    let path = format!("{directory}_weir-trial-{}", Uuid::new_v4());
    let writing = pin!(store.write(&path, Bytes::new()));
    let timeout = SystemClock::default().sleep(TRIAL_TIME_MAX);
    match select(writing, timeout).await {
        Either::Left((written, _)) => written.map_err(|error| report(&error))?,
        Either::Right(_) => return Err(format!("there is no answer within {TRIAL_TIME_MAX:?}")),
    }
    if let Err(error) = store.delete(&path).await {
        tracing::warn!("an empty file stays as an orphan: {}", report(&error));
    }
    Ok(())
}
