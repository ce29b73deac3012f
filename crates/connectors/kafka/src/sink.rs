//! The sink `kafka_sink`: each row a record of a topic. Records are written ahead into the checkpoint,
//! and published by `publish.rs` when it is complete; or sent at once, with `delivery: at_least_once`.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `brokers`, `properties` | as for `kafka_source` | |
//! | `topic` | the topic, which must exist unless the brokers create topics | required |
//! | `format` | `json`, `debezium-json` (changes), `raw` (one column as it is), or `avro` with a `schema_registry` | `json` |
//! | `key` | columns of the key: one as its text, several as a JSON object | no key |
//! | `timestamp`, `partition` | columns with the time and the partition of the record | when its row came; by the key |
//! | `headers` | a column for each header, as `name: column`, or a column with all of them | none |
//! | `delivery` | `exactly_once` or `at_least_once` | the first, with checkpoints or `slots` |
//! | `upsert` | whether rows are updated: a row that is gone becomes a record without value | false |
//! | `key_format`, `not_in_value`, `fold_updates` | see `docs/connectors/kafka.md` | |
//! | `slots` | most subtasks of an exactly-once sink; each costs a transaction per checkpoint | 8 |
//! | `max_record_bytes` | longest record; longer ones are bad records | 1,000,000 |
//! | `max_request_bytes` | replaces that default, if the topic tells its own limit | none |
//! | `lost_marker` | `fail`, or what to do with unpublished output of a savepoint when nobody can say whether it was published: `publish` or `skip` | `fail` |

use arrow_schema::{DataType, Field, FieldRef, Schema};
use async_trait::async_trait;
use weir_connector_kit::configured::{ConfiguredSink, SettingsMap, SinkKind, default_to_at_least_once};
use weir_connector_spec::texts;
use weir_core::Settings;
use weir_formats::messages::WriteFormat;
use weir_operator_api::connector::SinkProperties;
use weir_operator_api::promotion::{Outlook, PrimarySink, Step};
use weir_operator_api::reconcile::{KeyedTarget, TARGET_KEY, TargetReading};
use weir_operator_api::rehearsal::{Scratch, ScratchContext, changed};
use weir_operator_api::{
    CommitContext, OperatorError, Result, SinkCommitter, SinkContext, SinkState, SinkWriter,
};

use crate::ids;
use crate::options::SOURCE;
use crate::preflight;
use crate::publish::{KafkaCommitter, PlainCommitter};
use crate::sink_settings::{Delivery, SinkSettings};
use crate::writer::KafkaWriter;

/// Makes sinks that write to Kafka.
#[derive(Clone, Copy, Debug, Default)]
pub struct KafkaSink;

/// Exactly once, nothing would be seen before the job ends. Who names `slots` has asked for that.
fn add_defaults_without_checkpoints(settings: &mut SettingsMap) {
    if !settings.contains_key("slots") {
        default_to_at_least_once(settings);
    }
}

fn slots(sink: &SinkSettings) -> Option<u32> {
    (sink.delivery == Delivery::ExactlyOnce).then_some(sink.slots)
}

weir_connector_kit::sink_factory!(KafkaSink, SinkSettings);

#[async_trait]
impl ConfiguredSink for SinkSettings {
    type Factory = KafkaSink;

    const KIND: SinkKind<Self> = SinkKind {
        add_defaults_without_checkpoints,
        divide_state: |division| Some(division.by_key_groups()),
        slots: Some(slots),
        markers_expire: true,
        restarts_by_subtask: true,
        ..SinkKind::new("kafka_sink", |settings| Some(crate::places::of(settings)))
    };

    fn configure(_: &KafkaSink, settings: &Settings<'_>) -> Option<Self> {
        Self::read(settings)
    }

    fn describe(self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.check_columns(settings, input);
        let refusals = self.format.refusals(&input.project(&self.value_columns(input)).ok()?);
        refusals.into_iter().for_each(|reason| settings.problem("format", reason));
        Some(SinkProperties {
            parallelism_max: slots(&self),
            takes: self.takes(input),
            // The changes of a row stay in order.
            partition_by: (self.takes_changes() && !self.key.is_empty()).then(|| self.key.clone()),
            ..SinkProperties::default()
        })
    }

    async fn preflight(self) -> Result<Vec<String>> {
        preflight::sink(&self).await
    }

    /// Repeats what a restore has set, because a named job keeps only what is returned here.
    async fn settings_at_submission(self, given: &SettingsMap) -> Result<SettingsMap> {
        let kept = given.get_key_value(ids::IGNORE_PREFIX);
        Ok(SettingsMap::from_iter(kept.map(|(name, value)| (name.clone(), value.clone()))))
    }

    async fn writer(self, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        KafkaWriter::open(self, context).await?.buffered()
    }

    /// As the default, with the cures of this sink: one that sent at once can have had any parallelism.
    fn check_restore(self, _input: &Schema, restored: &[SinkState]) -> Result<()> {
        let subtasks = restored.iter().map(|state| state.subtask.0 + 1).max().unwrap_or(0);
        let Some(slots) = slots(&self).filter(|slots| subtasks > *slots) else { return Ok(()) };
        let message = format!(
            "the sink had {subtasks} subtasks, and has {slots} slots to write exactly once, which is the \
             default with checkpoints: set 'slots: {subtasks}', or 'delivery: at_least_once'"
        );
        Err(OperatorError::user("sink-state", message))
    }

    async fn retire(self, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(self, primary, step).await
    }

    fn keyed_target(self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        // A row whose record retention deletes meanwhile is written again.
        let own = [(TARGET_KEY, texts(&self.key)), ("lost_records", "skip".into())];
        let settings =
            changed(&crate::rehearsal::reading_back(&self, given, &compared(&self, input)), &[], own);
        let reading = Ok(TargetReading { source: SOURCE.name, settings });
        self.is_upsert.then_some(KeyedTarget { key: self.key, reading })
    }

    fn scratch(self, context: ScratchContext<'_>) -> Result<Scratch, String> {
        crate::rehearsal::scratch(self, context)
    }

    async fn committer(self, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(match context.slot {
            Some(slot) => Box::new(KafkaCommitter { context, settings: self, slot, kept: None }),
            None => Box::new(PlainCommitter { context, settings: self }),
        })
    }
}

/// The types in which a rebuild reads the sink's topic. Decimals in text are rounded as they are read, so a
/// record with more digits would pass for right. With another type, every row is written again.
fn compared(sink: &SinkSettings, input: &Schema) -> Schema {
    let is_text = matches!(sink.format, WriteFormat::Json(_) | WriteFormat::Csv(_));
    let read = |field: &FieldRef| {
        let is_rounded = is_text && !sink.key.contains(field.name()) && has_decimal(field.data_type());
        if is_rounded { Field::new(field.name(), DataType::Float64, true) } else { Field::clone(field) }
    };
    Schema::new(Vec::from_iter(input.fields().iter().map(read)))
}

fn has_decimal(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_decimal(item.data_type()),
        DataType::Struct(members) => members.iter().any(|member| has_decimal(member.data_type())),
        plain => matches!(plain, DataType::Decimal128(..)),
    }
}
