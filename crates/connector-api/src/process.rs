//! The process functions of a binary, by name and version. Users write them against `weir::process`, which
//! implements this contract.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use weir_core::{Settings, Value};

/// One version of a process function. The operator `process` knows its type, and runs it.
pub trait ProcessFactory: Any + Send + Sync {
    /// What the function reads, keeps and emits with this configuration, as the setting `declared` of its
    /// operator. Records wrong values in `config`.
    ///
    /// **Errors**: why the function refuses to open, as a sentence.
    fn declare(&self, config: &Settings<'_>) -> Result<Value, String>;
}

/// The process functions that a binary has.
#[derive(Clone, Default)]
pub struct ProcessFactories(pub BTreeMap<(String, u32), Arc<dyn ProcessFactory>>);

impl ProcessFactories {
    /// Finds a function.
    ///
    /// **Errors**: the end of a sentence whose subject is this process, with the functions that it has.
    pub fn find(&self, name: &str, version: u32) -> Result<&Arc<dyn ProcessFactory>, String> {
        self.0.get(&(name.to_owned(), version)).ok_or_else(|| {
            let known = self.0.keys().map(|(name, version)| format!("'{name}' version {version}"));
            let known = if self.0.is_empty() { "none".to_owned() } else { Vec::from_iter(known).join(", ") };
            format!(
                "lacks version {version} of the process function '{name}' (it has {known}): run all \
                 coordinators and workers from a binary that registers it"
            )
        })
    }
}

impl std::fmt::Debug for ProcessFactories {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}
