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
//! | `delivery` | `exactly_once` or `at_least_once` | the first, with checkpoints |
//! | `upsert` | whether rows are updated: a row that is gone becomes a record without value | false |
//! | `key_format`, `not_in_value` | see `docs/connectors/kafka.md` | |
//! | `slots` | most subtasks of an exactly-once sink; each costs a transaction per checkpoint | 8 |
//! | `max_record_bytes` | longest record; longer ones are bad records | 1,000,000 |
//! | `max_request_bytes` | replaces that default, if the topic tells its own limit | none |
//! | `lost_marker` | `fail`, or what to do with unpublished output of a savepoint when nobody can say whether it was published: `publish` or `skip` | `fail` |

use arrow_schema::{DataType, Field, FieldRef, Schema};
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties, default_to_at_least_once};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::reconcile::{KeyedTarget, TARGET_KEY, TargetReading};
use weir_connector_api::rehearsal::{Scratch, ScratchContext, changed};
use weir_connector_api::{
    CommitContext, OperatorError, Result, SettingsMap, Sink, SinkCommitter, SinkContext, SinkFactory,
    SinkState, SinkWriter,
};
use weir_connector_spec::texts;
use weir_core::Settings;
use weir_formats::messages::WriteFormat;

use crate::options::SOURCE;
use crate::preflight;
use crate::publish::{KafkaCommitter, PlainCommitter};
use crate::sink_settings::{Delivery, SinkSettings};
use crate::writer::KafkaWriter;

/// Makes sinks that write to Kafka.
#[derive(Clone, Copy, Debug, Default)]
pub struct KafkaSink;

impl SinkFactory for KafkaSink {
    fn kind(&self) -> &'static str {
        "kafka_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(SinkSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { markers_expire: true, restarts_by_subtask: true, ..CommitRules::default() }
    }

    /// Exactly once, nothing would be seen before the job ends.
    fn add_defaults_without_checkpoints(&self, settings: &mut SettingsMap) {
        default_to_at_least_once(settings);
    }
}

#[async_trait]
impl Sink for SinkSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.check_columns(settings, input);
        let refusals = self.format.refusals(&input.project(&self.value_columns(input)).ok()?);
        refusals.into_iter().for_each(|reason| settings.problem("format", reason));
        Some(SinkProperties {
            parallelism_max: self.slots(),
            takes: self.takes(input),
            // The changes of a row stay in order.
            partition_by: (self.takes_changes() && !self.key.is_empty()).then(|| self.key.clone()),
            order_key: self.key.clone(),
            ..SinkProperties::default()
        })
    }

    fn slots(&self) -> Option<u32> {
        (self.delivery == Delivery::ExactlyOnce).then_some(self.slots)
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.by_key_groups())
    }

    async fn preflight(self: Box<Self>, _input: &Schema) -> Result<Vec<String>> {
        preflight::sink(&self).await
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        KafkaWriter::open(*self, context).await?.buffered()
    }

    /// As the default, with the cures of this sink: one that sent at once can have had any parallelism.
    fn check_restore(&self, _input: &Schema, restored: &[SinkState]) -> Result<()> {
        let subtasks = restored.iter().map(|state| state.subtask.0 + 1).max().unwrap_or(0);
        let Some(slots) = self.slots().filter(|slots| subtasks > *slots) else { return Ok(()) };
        let message = format!(
            "the sink had {subtasks} subtasks, and has {slots} slots to write exactly once, which is the \
             default with checkpoints: set 'slots: {subtasks}', or 'delivery: at_least_once' (in SQL \
             'weir.sink.slots' or 'sink.delivery-guarantee')"
        );
        Err(OperatorError::user("sink-state", message))
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(*self, primary, step).await
    }

    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        // A row whose record retention deletes meanwhile is written again.
        let own = [(TARGET_KEY, texts(&self.key)), ("lost_records", "skip".into())];
        let settings =
            changed(&crate::rehearsal::reading_back(self, given, &compared(self, input)), &[], own);
        let reading = Ok(TargetReading { source: SOURCE.name, settings });
        self.is_upsert.then(|| KeyedTarget { key: self.key.clone(), reading })
    }

    fn scratch(self: Box<Self>, context: ScratchContext<'_>) -> Result<Scratch, String> {
        crate::rehearsal::scratch(*self, context)
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(match context.slot {
            Some(slot) => Box::new(KafkaCommitter { context, settings: *self, slot, kept: None }),
            None => Box::new(PlainCommitter { context, settings: *self }),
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
