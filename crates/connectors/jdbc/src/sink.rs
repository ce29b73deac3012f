//! The sink `jdbc_sink`: its settings and its factory.

use std::time::Duration;

use arrow_schema::{FieldRef, Fields, Schema};
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties, default_to_at_least_once};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::rehearsal::{Scratch, ScratchContext, changed};
use weir_connector_api::{
    CommitContext, Result, SettingsMap, Sink, SinkCommitter, SinkContext, SinkFactory, SinkWriter,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;
use weir_core::{Changes, Settings, SinkInput, Value};
use weir_postgres::values::is_readable;

use crate::address::Address;
use crate::history::History;
use crate::options::{SINK, SOURCE};
use crate::preflight;
use crate::publish::{NothingToPublish, Publisher};
use crate::table::{Holds, names};
use crate::writer::Writer;

/// Everything a user sets on `jdbc_sink`.
#[derive(Clone)]
pub struct SinkSettings {
    pub address: Address,
    /// None for a sink that appends.
    pub key: Vec<String>,
    /// `None` for a sink that writes at once.
    pub slots: Option<u32>,
    pub flush_rows: usize,
    pub flush_interval: Duration,
    pub retries: u32,
    pub rejects: bool,
    /// Whether one subtask writes all changes; `None` if nobody has asked for that.
    pub is_ordered: Option<bool>,
    ignores_replacement: bool,
}

impl SinkSettings {
    /// The check that the table is still the same.
    pub fn history(&self) -> History {
        let loss = "the rows that were written before may be missing";
        let remedy = match self.key.is_empty() {
            true => "Start the job without state",
            false => "Rebuild a named job ('weir apply --rebuild'), start the job without state",
        };
        History { is_ignored: self.ignores_replacement, loss, remedy }
    }

    fn read(settings: &Settings<'_>) -> Option<SinkSettings> {
        let (own, address) = (SINK.on(settings), Address::read(settings));
        settings.allow("ignore_refused_updates");
        let slots = (own.value::<&str>("delivery") == "exactly_once").then_some(own.value("slots"));
        let (flush_rows, flush_interval) = (own.value("flush_rows"), own.value("flush_interval"));
        let (key, retries, rejects) = (own.value("key"), own.value("retries"), own.value("rejects"));
        let (is_ordered, ignores_replacement) = (own.get("ordered"), own.value("ignore_replacement"));
        Some(SinkSettings {
            address: address?,
            key,
            slots,
            flush_rows,
            flush_interval,
            retries,
            rejects,
            is_ordered,
            ignores_replacement,
        })
    }
}

/// The columns of an input that are written.
pub fn written(input: &Schema) -> Fields {
    input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN).cloned().collect()
}

/// Makes sinks that write to a table of a database.
#[derive(Default)]
pub struct JdbcSink {}

impl SinkFactory for JdbcSink {
    fn kind(&self) -> &'static str {
        SINK.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(SinkSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(Address::read(settings)?.places())
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { publishes_in_step: true, ..CommitRules::default() }
    }

    fn add_defaults_without_checkpoints(&self, settings: &mut SettingsMap) {
        default_to_at_least_once(settings);
    }
}

#[async_trait]
impl Sink for SinkSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let SinkSettings { ref key, slots, is_ordered, .. } = *self;
        let (fields, mut seen) = (written(input), Vec::new());
        for name in key {
            if fields.find(name).is_none() {
                let near = nearest(name, names(&fields).iter().map(String::as_str));
                settings.problem_near("key", format!("the input has no column '{name}'"), near);
            } else if seen.contains(&name) {
                settings.problem("key", format!("'{name}' is named twice"));
            }
            seen.push(name);
        }
        for field in fields.iter().filter(|field| !Holds::any_takes(field.data_type())) {
            let reason = format!("no table can hold the column '{}': make a STRING of it", field.name());
            settings.problem("table", reason);
        }
        let is_key =
            |known: &Vec<String>| known.len() == key.len() && known.iter().all(|name| key.contains(name));
        let takes = match Changes::of(input) {
            _ if key.is_empty() => SinkInput::NewRows,
            Changes::Upsert { keys, .. } if keys.0.iter().any(is_key) => SinkInput::AnyChanges,
            _ => SinkInput::FullChanges,
        };
        // All rows have the same empty key.
        let partition_by =
            if is_ordered == Some(true) { Some(Vec::new()) } else { (!key.is_empty()).then(|| key.clone()) };
        Some(SinkProperties { parallelism_max: slots, takes, partition_by, ..SinkProperties::default() })
    }

    fn slots(&self) -> Option<u32> {
        self.slots
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.by_key_groups())
    }

    async fn preflight(self: Box<Self>, input: &Schema) -> Result<Vec<String>> {
        preflight::or_risk(preflight::check_sink(&self, input).await)
    }

    async fn settings_at_submission(self: Box<Self>, _given: &SettingsMap) -> Result<SettingsMap> {
        let is_open = self.is_ordered.is_none() && !self.key.is_empty();
        let is_ordered = is_open && preflight::needs_order(&self).await;
        Ok(is_ordered.then(|| ("ordered".to_owned(), Value::Bool(true))).into_iter().collect())
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Writer::open(*self, context).await
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(*self, primary, step).await
    }

    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        let is_read = |field: &&FieldRef| self.key.contains(field.name()) || is_readable(field.data_type());
        let columns: Fields = written(input).iter().filter(is_read).cloned().collect();
        // Workers of 0.3 trim only on request.
        let given =
            changed(given, &[], [("char_padding", "trim".into()), ("ignore_replacement", true.into())]);
        (!self.key.is_empty())
            .then(|| KeyedTarget::read_as_written(self.key.clone(), SOURCE.name, &given, &columns))
    }

    fn scratch(self: Box<Self>, context: ScratchContext<'_>) -> Result<Scratch, String> {
        Ok(crate::rehearsal::scratch(context, *self))
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        let Some(slot) = context.slot else { return Ok(Box::new(NothingToPublish)) };
        Ok(Box::new(Publisher { settings: *self, context, slot, idle: None.into() }))
    }
}
