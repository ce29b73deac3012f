//! Reads the keyed state in a checkpoint or savepoint as typed rows, for `weir state` and the source
//! `savepoint`. It writes nothing to the checkpoint store. What the rows of an operator mean is up to
//! [`weir_operators::state_view`].

mod columns;
mod scan;
mod snapshot;
pub mod source;
pub mod summary;
mod tally;

use std::path::PathBuf;
use std::sync::Arc;

use weir_connector_api::OperatorError;
use weir_expr::Functions;
use weir_graph::Catalog;
use weir_state::StateStores;

pub use snapshot::{NOT_FOUND, Snapshot};

/// What the store for downloaded files and spilled keys may hold in memory.
const STORE_BYTES: usize = 16 << 20;

/// What a process needs to read state. Cheap to clone.
#[derive(Clone)]
pub struct StateReader {
    /// Plans the job of a checkpoint, because the types of some packed state follow from its input.
    catalog: Option<Arc<dyn Catalog + Send + Sync>>,
    functions: Functions,
    stores: StateStores,
}

/// One that can plan no job, and has no disk.
impl Default for StateReader {
    fn default() -> Self {
        StateReader { catalog: None, functions: Functions::default(), stores: StateStores::in_memory() }
    }
}

impl StateReader {
    /// One for jobs with these connectors and functions. Without a directory it can only describe tables.
    pub fn new(catalog: impl Catalog + Send + Sync + 'static, functions: Functions) -> Self {
        StateReader { catalog: Some(Arc::new(catalog)), functions, stores: StateStores::in_memory() }
    }

    /// The same with a scratch directory that nothing else uses. It is made when it is needed.
    #[must_use]
    pub fn with_directory(self, directory: PathBuf) -> Self {
        StateReader { stores: StateStores::on_disk(directory, STORE_BYTES), ..self }
    }
}

/// The checkpoint does not have what was asked for.
fn mismatch(message: String) -> OperatorError {
    OperatorError::user("savepoint-table", message)
}

/// Names for a message.
fn listed<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let quoted: Vec<String> = names.into_iter().map(|name| format!("'{name}'")).collect();
    if quoted.is_empty() { "none".to_owned() } else { quoted.join(", ") }
}

#[cfg(test)]
mod tests;
