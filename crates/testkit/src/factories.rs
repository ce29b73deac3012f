//! Short ways for tests to ask a factory, as the engine does in two steps.

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{SinkProperties, SourceProperties};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::{
    CommitContext, ReaderContext, Result, SettingsMap, Sink, SinkCommitter, SinkContext, SinkFactory,
    SinkWriter, Source, SourceFactory, SourceReader,
};
use weir_core::Settings;

/// For every factory of sources.
#[async_trait]
pub trait TestSource: SourceFactory {
    /// The source with these settings, which must be right.
    fn configured(&self, settings: &SettingsMap) -> Box<dyn Source> {
        self.configure_checked(settings).expect("the settings are right")
    }

    /// Checks the settings, as the planner does.
    fn describe(&self, settings: &Settings<'_>) -> Option<SourceProperties> {
        Some(self.configure(settings)?.describe())
    }

    /// Opens a reader with the settings of the context.
    async fn reader(&self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        self.configure_checked(&context.settings)?.reader(context).await
    }

    /// The input of `weir chaos`.
    async fn rehearsal_input(&self, given: &SettingsMap, parallelism: u32) -> Result<RehearsalInput>
    where
        Self: Sized,
    {
        RehearsalRequest { factory: self, given, parallelism }.ask().await
    }
}

impl<F: SourceFactory + ?Sized> TestSource for F {}

/// For every factory of sinks.
#[async_trait]
pub trait TestSink: SinkFactory {
    /// The sink with these settings, which must be right.
    fn configured(&self, settings: &SettingsMap) -> Box<dyn Sink> {
        self.configure_checked(settings).expect("the settings are right")
    }

    /// Checks the settings against an input, as the planner does.
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.configure(settings)?.describe(settings, input)
    }

    /// Opens a writer with the settings of the context.
    async fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        self.configure_checked(&context.settings)?.writer(context).await
    }

    /// Opens a committer with the settings of the context.
    async fn committer(&self, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        self.configure_checked(&context.settings)?.committer(context).await
    }

    /// The settings that a submission adds.
    async fn settings_at_submission(&self, given: &SettingsMap) -> Result<SettingsMap> {
        self.configured(given).settings_at_submission(given).await
    }

    /// The target that a rebuild corrects.
    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        self.configured(given).keyed_target(given, input)
    }
}

impl<F: SinkFactory + ?Sized> TestSink for F {}
