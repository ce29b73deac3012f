//! What a connector adds so that `weir chaos` can run a job beside production: input that is the same in each
//! run, and scratch places that stand in for destinations.

use std::collections::BTreeMap;
use std::path::Path;

use arrow_schema::{FieldRef, Schema};
use async_trait::async_trait;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Value, data_type};

use crate::{Result, SettingsMap, SourceFactory, Split};

/// The request for the input of a source, which it may read with other settings.
#[derive(Clone, Copy)]
pub struct RehearsalRequest<'a> {
    /// The factory of the source.
    pub factory: &'a dyn SourceFactory,
    /// The settings of the real job.
    pub given: &'a SettingsMap,
    /// How many subtasks read.
    pub parallelism: u32,
}

impl RehearsalRequest<'_> {
    /// Asks the source.
    ///
    /// **Errors**: those of [`Source::rehearsal_input`](crate::Source::rehearsal_input).
    pub async fn ask(self) -> Result<RehearsalInput> {
        self.factory.configure_checked(self.given)?.rehearsal_input(self).await
    }

    /// The input that the source has with these settings.
    ///
    /// **Errors**: those of [`Source::enumerate`](crate::Source::enumerate).
    pub async fn input(&self, settings: SettingsMap, reading: Reading) -> Result<RehearsalInput> {
        let splits = self.factory.configure_checked(&settings)?.enumerate(self.parallelism).await?;
        Ok(RehearsalInput { settings, splits, reading, note: None })
    }
}

/// The present input of a source. Reading it must not move, claim or write anything.
#[derive(Clone, Debug)]
pub struct RehearsalInput {
    /// The settings of its readers. Rows that lack the source's column of changes count as inserts.
    pub settings: BTreeMap<String, Value>,
    /// All its splits.
    pub splits: Vec<Split>,
    /// Whether they end, and can be read again.
    pub reading: Reading,
    /// How it differs from what the job would read, as a sentence.
    pub note: Option<&'static str>,
}

/// How the splits of a [`RehearsalInput`] are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reading {
    /// They end, and give the same rows each time. Each run reads them.
    Repeatable,
    /// They end, but may change. They are recorded.
    Once,
    /// They may not end soon. They are recorded for a limited time.
    Open,
}

/// What a sink gets to describe a scratch place.
#[derive(Clone, Copy, Debug)]
pub struct ScratchContext<'a> {
    /// The settings of the real sink, already checked.
    pub settings: &'a BTreeMap<String, Value>,
    /// Schema of its input.
    pub input: &'a Schema,
    /// A name that nothing else has, of at most 50 lowercase letters, digits and `_`.
    pub name: &'a str,
    /// An empty local directory, which the caller creates and removes.
    pub directory: &'a Path,
}

/// A place that stands in for the destination of a sink.
pub struct Scratch {
    /// The settings with which the sink writes there, and nowhere else.
    pub settings: BTreeMap<String, Value>,
    /// The kind of source that reads the rows back.
    pub source: &'static str,
    /// Its settings, with which it must end. Those that it does not know are left out.
    pub source_settings: BTreeMap<String, Value>,
    /// Whether the sink writes at least once.
    pub may_repeat: bool,
    /// What it needs on a server; `None` if all is in [`ScratchContext::directory`].
    pub resource: Option<Box<dyn ScratchResource>>,
}

/// A scratch topic, table or the like.
#[async_trait]
pub trait ScratchResource: Send + Sync {
    /// Names it for a person who has to remove it, like `the topic 'x' on broker:9092`.
    fn describe(&self) -> String;

    /// Creates it, empty.
    async fn create(&mut self) -> Result<()>;

    /// How many rows the sink has set aside on the server, and not as dead letters.
    async fn rejected_rows(&self) -> Result<u64> {
        Ok(0)
    }

    /// Removes it, with all that the sink has kept about it. Also called if `create` has failed or was
    /// dropped.
    async fn remove(&mut self) -> Result<()>;
}

/// These settings, without some and with others.
pub fn changed<const N: usize>(
    settings: &BTreeMap<String, Value>,
    without: &[&str],
    with: [(&str, Value); N],
) -> BTreeMap<String, Value> {
    let mut settings = settings.clone();
    settings.retain(|name, _| !without.contains(&name.as_str()));
    settings.extend(with.map(|(name, value)| (name.to_owned(), value)));
    settings
}

/// The setting `schema` of a source that gives these columns.
pub fn declared<'a>(columns: impl IntoIterator<Item = &'a FieldRef>) -> Value {
    let column = |field: &FieldRef| {
        let of = data_type::name(field.data_type()) + if field.is_nullable() { "" } else { " NOT NULL" };
        Value::from([("name", field.name().as_str().into()), ("type", Value::Text(of))])
    };
    Value::List(columns.into_iter().filter(|field| field.name() != CHANGE_COLUMN).map(column).collect())
}
