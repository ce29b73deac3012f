//! What exactly-once sinks have left on a Kafka cluster: the markers of their slots, and transactions that
//! are still open. The command `weir txn` asks, also without a coordinator.
//!
//! librdkafka cannot list transactions. But every sink slot has a marker, in a group with the name of its
//! producer, and a marker that an open transaction may change is marked as such.

use std::collections::BTreeMap;

use rdkafka::consumer::Consumer;
use weir_connector_api::{OperatorError, Result};
use weir_core::{CheckpointId, Value};

use crate::client::{TIMEOUT, explained};
use crate::groups::GroupReader;
pub use crate::ids::owner;
use crate::marker::Marker;
use crate::native::Unstable;
use crate::sender::Sender;
use crate::sink_settings::SinkSettings;

/// A sink slot, as Kafka knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinkSlot {
    /// The transactional id of its producer, and the name of the group with its marker.
    pub id: String,
    /// The incarnation of its job, as hexadecimal digits.
    pub incarnation: String,
    /// uid of the sink.
    pub sink: String,
    /// The topic.
    pub topic: String,
    /// The last checkpoint that was published.
    pub checkpoint: u64,
    /// The last checkpoint with output.
    pub output_checkpoint: Option<u64>,
    /// The attempt that has written the marker.
    pub attempt: Option<u32>,
    /// A transaction is open, or about to end. Readers of committed records wait for it.
    pub has_open_transaction: bool,
}

fn settings(brokers: &str, properties: &BTreeMap<String, String>, topic: &str) -> Result<SinkSettings> {
    let properties = properties.iter().map(|(name, value)| (name.clone(), Value::from(value.as_str())));
    let settings = BTreeMap::from([
        ("brokers".to_owned(), Value::from(brokers)),
        ("topic".to_owned(), Value::from(topic)),
        ("properties".to_owned(), Value::Map(properties.collect())),
    ]);
    let read = weir_core::Settings::new("", &settings);
    let sink = SinkSettings::read(&read);
    match (sink, read.finish().first()) {
        (Some(sink), None) => Ok(sink),
        (_, problem) => {
            let why = problem.map_or_else(String::new, ToString::to_string);
            Err(OperatorError::user("kafka-refused", format!("wrong properties of Kafka: {why}")))
        }
    }
}

/// The sink slots of all jobs, also of those that are gone. Blocks its thread.
///
/// **Errors**: the brokers do not answer, or refuse.
pub fn list(brokers: &str, properties: &BTreeMap<String, String>) -> Result<Vec<SinkSlot>> {
    // Nothing is written to the topic.
    let connection = settings(brokers, properties, "-")?.connection;
    let owned = [("group.id", "weir-txn"), ("enable.auto.commit", "false")];
    let mut reader = GroupReader::new(|| connection.consumer(&[], &owned), TIMEOUT)?;
    let groups = reader.client.fetch_group_list(None, TIMEOUT);
    let groups = groups.map_err(|error| explained(&reader.client, "list consumer groups", error))?;
    let mut names: Vec<&str> = groups.groups().iter().map(|group| group.name()).collect();
    names.sort_unstable();
    let mut slots = Vec::new();
    for name in names {
        let Some((incarnation, sink)) = owner(name) else { continue };
        let purpose = format!("read the marker '{name}'");
        let mut ask = |unstable| reader.offsets(name, unstable, &purpose);
        let has_open_transaction = ask(Unstable::Marked)?.iter().any(|offset| offset.is_unstable);
        for found in ask(Unstable::AsBefore)?.into_iter().filter(|found| found.offset >= 0) {
            let checkpoint = found.offset.cast_unsigned();
            let marker = Marker::read(CheckpointId(checkpoint), &found.text);
            slots.push(SinkSlot {
                id: name.to_owned(),
                incarnation: incarnation.to_owned(),
                sink: sink.to_owned(),
                topic: found.topic,
                checkpoint,
                output_checkpoint: marker.as_ref().and_then(|marker| Some(marker.cut?.checkpoint.0)),
                attempt: marker.map(|marker| marker.newest.attempt.0),
                has_open_transaction,
            });
        }
    }
    Ok(slots)
}

/// Ends the open transaction of a producer, and shuts the producer out. What the transaction has written is
/// never seen. Blocks its thread.
///
/// **Errors**: the brokers do not answer, or refuse.
pub fn abort(brokers: &str, properties: &BTreeMap<String, String>, id: &str) -> Result<()> {
    Sender::new(&settings(brokers, properties, "-")?, Some(id))?.take_over()
}
