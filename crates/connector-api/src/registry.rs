//! The connectors and functions of a process. The wiring of each process fills it.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::Schema;
use weir_connector_spec::{Connector, Connectors};
use weir_core::Settings;

use crate::call::{CalleeFactories, CalleeFactory};
use crate::catalog::CatalogFactory;
use crate::connector::{
    CommitRules, SettingsMap, Sink, SinkFactory, SinkProperties, Source, SourceFactory, SourceProperties,
};
use crate::lookup::{LookupFactories, LookupFactory};
use crate::process::{ProcessFactories, ProcessFactory};
use crate::{OperatorError, Result};

/// The connectors of a process, by kind.
#[derive(Clone, Default)]
pub struct Registry {
    sources: BTreeMap<&'static str, Arc<dyn SourceFactory>>,
    sinks: BTreeMap<&'static str, Arc<dyn SinkFactory>>,
    lookups: LookupFactories,
    callees: CalleeFactories,
    processes: ProcessFactories,
    catalogs: BTreeMap<&'static str, Arc<dyn CatalogFactory>>,
    connectors: Connectors,
}

impl Registry {
    /// Adds the description of a connector, by which SQL and the reference know its sources and sinks.
    pub fn with_connector(mut self, connector: &'static Connector) -> Self {
        self.connectors.add(connector);
        self
    }

    /// The descriptions of all connectors.
    pub fn connectors(&self) -> &Connectors {
        &self.connectors
    }

    /// Adds a kind of source.
    pub fn with_source(mut self, factory: impl SourceFactory + 'static) -> Self {
        self.sources.insert(factory.kind(), Arc::new(factory));
        self
    }

    /// Adds a kind of sink.
    pub fn with_sink(mut self, factory: impl SinkFactory + 'static) -> Self {
        self.sinks.insert(factory.kind(), Arc::new(factory));
        self
    }

    /// Adds a kind of lookup table.
    pub fn with_lookup(mut self, factory: impl LookupFactory + 'static) -> Self {
        self.lookups.0.insert(factory.kind(), Arc::new(factory));
        self
    }

    /// All kinds of lookup tables.
    pub fn lookups(&self) -> &LookupFactories {
        &self.lookups
    }

    /// Adds a provider of functions for the operator `call`, or replaces that of its name.
    pub fn with_callee(mut self, factory: impl CalleeFactory + 'static) -> Self {
        self.callees.0.insert(factory.kind(), Arc::new(factory));
        self
    }

    /// All providers of such functions.
    pub fn callees(&self) -> &CalleeFactories {
        &self.callees
    }

    /// Adds a version of a process function, or replaces it.
    pub fn with_process(mut self, name: &str, version: u32, factory: Arc<dyn ProcessFactory>) -> Self {
        self.processes.0.insert((name.to_owned(), version), factory);
        self
    }

    /// All process functions.
    pub fn processes(&self) -> &ProcessFactories {
        &self.processes
    }

    /// Adds a type of catalog for `CREATE CATALOG`, or replaces that of its name.
    pub fn with_catalog(mut self, factory: impl CatalogFactory + 'static) -> Self {
        self.catalogs.insert(factory.kind(), Arc::new(factory));
        self
    }

    /// All types of catalogs.
    pub fn catalogs(&self) -> &BTreeMap<&'static str, Arc<dyn CatalogFactory>> {
        &self.catalogs
    }

    /// Finds a kind of source.
    pub fn source(&self, kind: &str) -> Option<&Arc<dyn SourceFactory>> {
        self.sources.get(kind)
    }

    /// Finds a kind of sink.
    pub fn sink(&self, kind: &str) -> Option<&Arc<dyn SinkFactory>> {
        self.sinks.get(kind)
    }

    /// The source of a planned job.
    ///
    /// **Errors**: internal, if this process lacks the kind or cannot parse the settings.
    pub fn configured_source(&self, kind: &str, settings: &SettingsMap) -> Result<Box<dyn Source>> {
        let unknown = || OperatorError::internal(format!("there is no source '{kind}'"));
        self.source(kind).ok_or_else(unknown)?.configure_checked(settings)
    }

    /// The sink of a planned job.
    ///
    /// **Errors**: internal, if this process lacks the kind or cannot parse the settings.
    pub fn configured_sink(&self, kind: &str, settings: &SettingsMap) -> Result<Box<dyn Sink>> {
        let unknown = || OperatorError::internal(format!("there is no sink '{kind}'"));
        self.sink(kind).ok_or_else(unknown)?.configure_checked(settings)
    }

    /// The properties of a source; `None` for another kind of operator, or for wrong settings.
    pub fn describe_source(&self, kind: &str, settings: &SettingsMap) -> Option<SourceProperties> {
        Some(self.source(kind)?.configure(&Settings::new("", settings))?.describe())
    }

    /// Whether the operator is a source that ends by itself.
    pub fn is_source_bounded(&self, kind: &str, settings: &SettingsMap) -> bool {
        self.describe_source(kind, settings).is_some_and(|source| source.is_bounded)
    }

    /// Whether the operator is a source that ends by itself, and is not replayed as a stream.
    pub fn is_source_finite(&self, kind: &str, settings: &SettingsMap) -> bool {
        self.describe_source(kind, settings).is_some_and(|source| source.is_bounded && !source.is_replay)
    }

    /// The properties of a sink; `None` for another kind of operator, or for wrong settings.
    pub fn describe_sink(
        &self,
        kind: &str,
        settings: &SettingsMap,
        input: &Schema,
    ) -> Option<SinkProperties> {
        let settings = Settings::new("", settings);
        self.sink(kind)?.configure(&settings)?.describe(&settings, input)
    }

    /// The rules of a kind of sink. Other kinds of operators have the defaults.
    pub fn commit_rules(&self, kind: &str) -> CommitRules {
        self.sink(kind).map(|sink| sink.commit_rules()).unwrap_or_default()
    }

    /// All kinds of sources.
    pub fn source_kinds(&self) -> Vec<&'static str> {
        self.sources.keys().copied().collect()
    }

    /// All kinds of sinks.
    pub fn sink_kinds(&self) -> Vec<&'static str> {
        self.sinks.keys().copied().collect()
    }
}
