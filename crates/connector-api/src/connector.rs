//! The contract of connectors, as the coordinator and the workers call it.
//!
//! A **factory** stands for a kind of source or sink in the [`Registry`](crate::Registry). It parses settings
//! into a [`Source`] or a [`Sink`], which answers everything else.
//!
//! A factory serves all jobs of its process, so nothing is cached: the engine parses the settings for each
//! request. A method that looks at the outside system therefore owns its connector, and can move it to
//! another thread. Secrets stay references until a connection is made.

mod sink;
mod source;

use std::collections::BTreeMap;

use weir_core::{Settings, Value};

pub use self::sink::{CommitRules, OutputLocation, Sink, SinkFactory, SinkProperties};
pub use self::source::{Source, SourceFactory, SourceProperties, WatermarkHold};
use crate::{OperatorError, Result};

/// Settings as a job stores them.
pub type SettingsMap = BTreeMap<String, Value>;

/// Parses settings that were checked when their job was planned.
///
/// **Errors**: internal, if `read` gives nothing nevertheless.
pub fn checked<T>(settings: &SettingsMap, read: impl FnOnce(&Settings<'_>) -> Option<T>) -> Result<T> {
    read(&Settings::new("", settings)).ok_or_else(|| OperatorError::internal("settings were not checked"))
}

/// The default `delivery` of a job without checkpoints, whose output would otherwise wait for its end.
pub fn default_to_at_least_once(settings: &mut SettingsMap) {
    settings.entry("delivery".to_owned()).or_insert_with(|| "at_least_once".into());
}
