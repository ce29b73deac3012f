//! Kafka in `weir chaos`: topics up to their present end, and scratch topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{Field, Schema};
use async_trait::async_trait;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication, TopicResult};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use weir_connector_api::rehearsal::{
    Reading, RehearsalInput, RehearsalRequest, Scratch, ScratchContext, ScratchResource, changed, declared,
};
use weir_connector_api::{Result, SourceFactory, SystemClock, checked};
use weir_core::{Clock, Value};
#[cfg(feature = "schemas")]
use weir_formats::{messages::WriteFormat, registry::Registry};

use crate::client::{EndsElsewhere, Logged, TIMEOUT, TOPIC, failed};
use crate::keys::KEY_FORMAT;
use crate::partition_count;
use crate::partitions::PartitionSplit;
use crate::sender::{OVERHEAD_BYTES, blocking};
use crate::sink_settings::{Delivery, SinkSettings};
use crate::source::KafkaSource;
use crate::source_settings::{Bound, SourceSettings};

/// Partitions of a scratch topic whose real one does not exist yet.
const PARTITIONS_DEFAULT: i32 = 3;
const EXPIRING: &str = "It is recorded from its earliest records, which retention is deleting. To read the \
                        topic in each run, let it start at a time.";
const FROM_THE_BEGINNING: &str =
    "It starts at the earliest records, since the latest or a group's offsets leave little to read.";

pub async fn input(request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
    let given = request.given;
    let mut settings = changed(given, &["group", "offset_reset", "discovery_interval"], []);
    let is_at_end = matches!(given.get("start").and_then(Value::as_text), Some("latest" | "group"));
    if is_at_end {
        settings.remove("start");
    }
    if given.get("end").is_none_or(|end| *end == Value::Null) {
        settings.insert("end".to_owned(), "latest".into());
    }
    let input = request.input(settings, Reading::Repeatable).await?;
    // Where retention has deleted records, the earliest ones are the next to go.
    let is_expiring = checked(&input.settings, SourceSettings::read)?.start == Bound::Earliest
        && input
            .splits
            .iter()
            .any(|split| PartitionSplit::of_value(&split.description).is_ok_and(|of| of.start > 0));
    let reading = if is_expiring { Reading::Once } else { Reading::Repeatable };
    let note = is_expiring.then_some(EXPIRING).or(is_at_end.then_some(FROM_THE_BEGINNING));
    Ok(RehearsalInput { reading, note, ..input })
}

/// Transactional ids and markers need no change: they are named after the job's incarnation.
pub fn scratch(real: SinkSettings, context: ScratchContext<'_>) -> Result<Scratch, String> {
    let topic = Value::Text(context.name.replace('_', "-"));
    let mut settings = changed(context.settings, &[], [("topic", topic)]);
    use_own_subject(&mut settings);
    if let Some(Value::Map(of_keys)) = settings.get_mut(KEY_FORMAT) {
        use_own_subject(of_keys);
    }
    let sink = checked(&settings, SinkSettings::read).map_err(|error| error.message)?;
    let may_repeat = sink.delivery == Delivery::AtLeastOnce;
    if may_repeat && sink.takes_changes() && sink.key.is_empty() {
        return Err("repeated changes without a key cannot be applied".to_owned());
    }
    Ok(Scratch {
        source: KafkaSource.kind(),
        source_settings: reading_back(&sink, &settings, context.input),
        settings,
        may_repeat,
        resource: Some(Box::new(ScratchTopic { real, sink, may_exist: false })),
    })
}

/// The settings of a source that reads what a sink with these `settings` has written so far.
pub fn reading_back(
    sink: &SinkSettings,
    settings: &BTreeMap<String, Value>,
    input: &Schema,
) -> BTreeMap<String, Value> {
    let (in_value, mut columns, mut is_key_in_value) = (sink.value_columns(input), Vec::new(), true);
    for (index, field) in input.fields().iter().enumerate() {
        let is_key = sink.key.contains(field.name());
        is_key_in_value &= !is_key || in_value.contains(&index);
        if is_key || in_value.contains(&index) {
            let is_nullable = field.is_nullable() || !is_key && sink.takes_changes();
            columns.push(Arc::new(Field::clone(field).with_nullable(is_nullable)));
        }
    }
    let reading =
        [("schema", declared(&columns)), ("end", "latest".into()), ("key_in_value", is_key_in_value.into())];
    changed(settings, &[], reading)
}

/// By default a sink registers its schema under the name of its topic.
fn use_own_subject(settings: &mut BTreeMap<String, Value>) {
    if let Some(Value::Map(registry)) = settings.get_mut("schema_registry") {
        *registry = changed(registry, &["subject", "register"], []);
    }
}

struct ScratchTopic {
    real: SinkSettings,
    sink: SinkSettings,
    may_exist: bool,
}

impl ScratchTopic {
    async fn admin(&self) -> Result<(EndsElsewhere<Arc<AdminClient<Logged>>>, AdminOptions)> {
        let connection = self.sink.connection.clone();
        let client = blocking(move || connection.client(Logged::default(), &[], &[])).await?;
        let options = AdminOptions::new().request_timeout(Some(2 * TIMEOUT)).operation_timeout(Some(TIMEOUT));
        Ok((EndsElsewhere::new(client), options))
    }
}

/// `None` if the topic does not exist.
async fn partitions(settings: &SinkSettings) -> Result<Option<i32>> {
    let settings = settings.clone();
    match blocking(move || partition_count::ask(&settings)).await {
        Err(error) if error.code == TOPIC => Ok(None),
        count => count.map(Some),
    }
}

fn refusal(what: &str, answer: KafkaResult<Vec<TopicResult>>) -> Result<Option<Code>> {
    let topics = answer.map_err(|error| failed(what, error))?;
    Ok(topics.into_iter().find_map(|topic| Some(topic.err()?.1)))
}

#[async_trait]
impl ScratchResource for ScratchTopic {
    fn describe(&self) -> String {
        format!("the topic '{}' on {}", self.sink.topic, self.sink.connection.brokers)
    }

    async fn create(&mut self) -> Result<()> {
        const WHAT: &str = "create a topic";
        let count = partitions(&self.real).await?.unwrap_or(PARTITIONS_DEFAULT);
        let bytes_max = (self.sink.record_bytes_max + OVERHEAD_BYTES).to_string();
        // Records with old timestamps must stay until they are read back.
        let topic = NewTopic::new(&self.sink.topic, count, TopicReplication::Fixed(-1))
            .set("cleanup.policy", "delete")
            .set("retention.ms", "-1")
            .set("retention.bytes", "-1")
            .set("max.message.bytes", &bytes_max);
        let (admin, options) = self.admin().await?;
        self.may_exist = true;
        if let Some(code) = refusal(WHAT, admin.create_topics([&topic], &options).await)? {
            self.may_exist = code == Code::RequestTimedOut;
            return Err(failed(WHAT, KafkaError::AdminOp(code)));
        }
        // Brokers learn of a topic after their controller.
        let clock = SystemClock::default();
        while partitions(&self.sink).await?.is_none() && clock.monotonic() < TIMEOUT {
            clock.sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Markers are offsets of the topic, and go with it.
    async fn remove(&mut self) -> Result<()> {
        const WHAT: &str = "delete a topic";
        if !self.may_exist {
            return Ok(());
        }
        let (admin, options) = self.admin().await?;
        match refusal(WHAT, admin.delete_topics(&[&self.sink.topic], &options).await)? {
            None | Some(Code::UnknownTopicOrPartition) => {}
            Some(code) => return Err(failed(WHAT, KafkaError::AdminOp(code))),
        }
        #[cfg(feature = "schemas")]
        for format in [Some(&self.sink.format), self.sink.key_format.as_ref().map(|keys| &keys.format)] {
            if let Some(WriteFormat::Avro(_, Some(schema)) | WriteFormat::Protobuf(schema)) = format {
                Registry::new(&schema.registry)?.delete(&schema.subject).await?;
            }
        }
        Ok(())
    }
}
