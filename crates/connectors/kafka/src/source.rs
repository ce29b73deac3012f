//! The source `kafka_source`: records of Kafka topics, each partition a split.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `brokers` | `host:port`, or a list of them | required |
//! | `topic` | name, pattern with `*` and `?`, or a list of these | required |
//! | `topic_regex` | what the topics of a pattern must match too | none |
//! | `schema` | columns of the values as `name TYPE` (optionally `NOT NULL`) | required |
//! | `format` | `json`, `csv` (one line, no header), `debezium-json` or `avro` | `json` |
//! | `metadata` | further columns, as `name: topic`, `partition`, `offset`, `timestamp`, `key` and more | none |
//! | `start` | `earliest`, `latest`, a time, or an offset for each partition | `earliest` |
//! | `end` | as `start`; then the source ends | never |
//! | `isolation` | `read_committed` or `read_uncommitted` | `read_committed` |
//! | `discovery_interval` | how often to look for new partitions | 5 min |
//! | `lost_records` | `fail`, or `skip` to go on when records are gone before they were read | `fail` |
//! | `group` | consumer group that gets the offsets of checkpoints, for people and tools | none |
//! | `properties` | further librdkafka properties, like those for TLS and SASL | none |

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{OnMirror, Outlook};
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::replay::Replay;
use weir_connector_api::{OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_core::{Settings, SplitIndex, Value};

use crate::partitions::{PartitionSplit, commit, discover, list, originals};
use crate::reader::{KafkaReader, group_offset};
use crate::sender::blocking;
use crate::source_settings::SourceSettings;

/// Makes sources that read Kafka.
#[derive(Clone, Copy, Debug, Default)]
pub struct KafkaSource;

impl SourceFactory for KafkaSource {
    fn kind(&self) -> &'static str {
        "kafka_source"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(SourceSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(self)
    }
}

#[async_trait]
impl Source for SourceSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            discovery_interval: self.discovery_interval,
            ignores_parse_errors: self.format.ignores_parse_errors() || self.reads_target,
            confirms_caught_up: true,
            ..SourceProperties::new(self.schema.clone(), self.end.is_some())
        }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        let versions = self.schema_versions().await?;
        let with_versions = |split| PartitionSplit { schema_versions: versions.clone(), ..split };
        let found = match self.round {
            Some(round) => round.0.into_iter().map(|listed| with_versions(listed.split)).collect(),
            None => blocking(move || list(&self, &versions)).await?,
        };
        let split = |(index, found): (u32, &PartitionSplit)| Split {
            index: SplitIndex(index),
            description: found.to_value(),
            position: None,
        };
        Ok((0..).zip(&found).map(split).collect())
    }

    async fn discover(self: Box<Self>, known: Vec<Value>) -> Result<Vec<Value>> {
        if let Some(round) = &self.round {
            return round.discover(&known);
        }
        blocking(move || discover(&self, &known)).await
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        // A source with an end discovers no partitions, so it would read nothing of another topic.
        for description in descriptions.iter().filter(|_| self.discovery_interval.is_none()) {
            let topic = PartitionSplit::of_value(description)?.topic;
            if !self.takes(&topic) && !originals(&topic).any(|original| self.takes(original)) {
                let reason = format!(
                    "it has an end, and has not finished the topic '{topic}': name that topic again, or \
                     start the job without state"
                );
                return Err(OperatorError::user(super::client::TOPIC, reason));
            }
        }
        Ok(())
    }

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        on_mirror: OnMirror,
    ) -> Result<Outlook> {
        crate::mirror::resume(*self, splits, on_mirror).await
    }

    async fn job_finished(self: Box<Self>, splits: Vec<Split>) -> Result<()> {
        let mut last = Vec::new();
        for split in splits {
            if let Some(offset) = split.position.as_ref().and_then(group_offset) {
                last.push((PartitionSplit::of_value(&split.description)?, offset));
            }
        }
        blocking(move || commit(&self, &last)).await
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        crate::rehearsal::input(request).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(blocking(move || KafkaReader::open(*self, context)).await?))
    }
}
