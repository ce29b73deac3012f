//! What a job needs of Kafka, asked when it is submitted. What would stop the job later refuses it now; what
//! can lose records is said to the person who submits it. The coordinator asks.
//!
//! The rights of a sink with transactions are tried: a producer and a group whose names begin like those of
//! the job do what those will do, and take it back. Kafka has no request that tells them.
//!
//! A dry run asks too, so a missing topic is left to the job: its first producer has the brokers create it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::metadata::Metadata;
use weir_connector_api::{OperatorError, Result};
use weir_core::RetryHint;

use crate::client::{Logged, REFUSED, TIMEOUT, TOPIC, explained, failed};
use crate::limits::TopicLimits;
use crate::marker::{Marker, MarkerGroup, MarkerPlace};
use crate::native::configs::{self, Config, Resource};
use crate::native::{self, TopicRight};
use crate::options::USUAL_RECORD_BYTES;
use crate::sender::{OVERHEAD_BYTES, Sender, blocking};
use crate::shared;
use crate::sink_settings::{Delivery, SinkSettings};

/// Longest wait for the settings of a topic.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(5);
/// How many transactions this process has tried.
static TRIED: AtomicU32 = AtomicU32::new(0);
/// The topics in which Kafka keeps transactions and offsets, and with these the markers.
const INTERNAL: [&str; 2] = ["__transaction_state", "__consumer_offsets"];
/// Names of topics by which MirrorMaker can be known.
const MIRRORED: [&str; 2] = ["mm2-offset-syncs.", ".checkpoints.internal"];

/// Checks the topic of a sink and the rights to write to it. Returns risks, as sentences.
///
/// **Errors**: what would stop the job: a missing topic or right, records that the topic would refuse.
pub async fn sink(settings: &SinkSettings) -> Result<Vec<String>> {
    let asked = settings.clone();
    let found = blocking(move || {
        let found = topic(&asked)?;
        if found.missing.is_some() || asked.delivery == Delivery::AtLeastOnce {
            return Ok(found);
        }
        try_transaction(&asked, &found).map_err(with_other_delivery)?;
        // The first transaction of a cluster makes the topics in which Kafka keeps them.
        if found.replicas.has_internal { Ok(found) } else { topic(&asked) }
    })
    .await?;
    let mut risks = Vec::from_iter(check_creation(settings, &found).await?);
    let replicas = found.replicas;
    risks.extend(replicas.risks(settings));
    if let Some(least) = replicas.least {
        match topic_config(settings, &settings.topic).await.and_then(told) {
            Ok(config) => {
                risks.extend(check_config(settings, &config)?);
                risks.extend(risks_of_loss(&settings.topic, &config, least));
            }
            Err(reason) => risks.push(format!(
                "the settings of '{}' cannot be read ({reason}): nobody has checked min.insync.replicas, \
                 max.message.bytes and unclean elections",
                settings.topic
            )),
        }
    }
    if let Some(least) = replicas.least_internal.filter(|_| settings.delivery == Delivery::ExactlyOnce) {
        for topic in INTERNAL {
            // Few clients may read these settings, so it is no risk of its own that this one may not.
            if let Ok(config) = topic_config(settings, topic).await {
                risks.extend(risks_of_loss(topic, &config, least));
            }
        }
    }
    Ok(risks)
}

/// Adds the way out to a refusal that only an exactly-once sink meets. Its user may not have asked for one.
fn with_other_delivery(mut error: OperatorError) -> OperatorError {
    if error.code == REFUSED {
        error.message += "; a sink that may repeat rows does without: set 'delivery: at_least_once' (in SQL \
                          'sink.delivery-guarantee' = 'at-least-once')";
    }
    error
}

/// The warning for a topic that the brokers will create.
///
/// **Errors**: they are not known to create topics, or refuse transactions.
async fn check_creation(settings: &SinkSettings, found: &FoundTopic) -> Result<Option<String>> {
    let Some(missing) = &found.missing else { return Ok(None) };
    let topic = &settings.topic;
    let near = missing.near.as_ref().map_or(String::new(), |near| format!("; did you mean '{near}'?"));
    let config = config_of(settings, Resource::Broker(missing.broker)).await.unwrap_or_default();
    let creates = config.get("auto.create.topics.enable").map(String::as_str);
    let allows = settings.connection.properties.get("allow.auto.create.topics");
    if creates != Some("true") || allows.is_some_and(|word| word.eq_ignore_ascii_case("false")) {
        return Err(OperatorError::user(
            TOPIC,
            format!("there is no topic '{topic}': create it first{near}"),
        ));
    }
    if settings.delivery == Delivery::ExactlyOnce {
        let asked = settings.clone();
        let found = found.clone();
        blocking(move || try_transaction(&asked, &found)).await.map_err(with_other_delivery)?;
    }
    Ok(Some(format!(
        "there is no topic '{topic}', so the brokers will create it with their defaults for partitions, \
         replicas and retention{near}"
    )))
}

/// Checks the rights on some topics.
///
/// **Errors**: the first that is missing.
pub fn check_rights(client: &BaseConsumer<Logged>, topics: &[&str], needed: &[TopicRight]) -> Result<()> {
    let rights = native::topic_rights(client.client(), topics, TIMEOUT);
    let rights =
        rights.map_err(|error| failed("ask for the rights on topics", KafkaError::AdminOp(error)))?;
    for (topic, rights) in rights {
        if let Some(missing) = needed.iter().find(|right| !rights.contains(right)) {
            let message = format!("the right {missing} on the topic '{topic}' is missing");
            return Err(OperatorError::external(REFUSED, message));
        }
    }
    Ok(())
}

/// What the brokers say of the topic of a sink.
#[derive(Clone)]
struct FoundTopic {
    missing: Option<MissingTopic>,
    replicas: Replicas,
}

#[derive(Clone)]
struct MissingTopic {
    /// A topic with a similar name.
    near: Option<String>,
    /// The id of a broker.
    broker: i32,
}

/// How often records are kept, and what else the names of topics tell.
#[derive(Clone)]
struct Replicas {
    /// Of the partition that has the fewest, if the topic exists.
    least: Option<usize>,
    /// The same of the topics in which Kafka keeps transactions and offsets.
    least_internal: Option<usize>,
    /// Whether both of those exist.
    has_internal: bool,
    is_mirrored: bool,
}

fn topic(settings: &SinkSettings) -> Result<FoundTopic> {
    shared::ask(&settings.connection, |client| find_topic(client, settings))
}

fn find_topic(client: &BaseConsumer<Logged>, settings: &SinkSettings) -> Result<FoundTopic> {
    let name = &settings.topic;
    let metadata = client.fetch_metadata(None, TIMEOUT);
    let metadata =
        metadata.map_err(|error| explained(client, &format!("look for the topic '{name}'"), error))?;
    let least = |metadata: &Metadata, name: &str| {
        let topic = metadata.topics().iter().find(|topic| topic.name() == name)?;
        topic.partitions().iter().map(|partition| partition.replicas().len()).min()
    };
    let is_mirrored = |topic: &str| MIRRORED.iter().any(|part| topic.contains(part));
    let replicas = Replicas {
        least: least(&metadata, name),
        least_internal: INTERNAL.iter().filter_map(|name| least(&metadata, name)).min(),
        has_internal: INTERNAL.iter().all(|name| least(&metadata, name).is_some()),
        is_mirrored: metadata.topics().iter().any(|topic| is_mirrored(topic.name())),
    };
    if replicas.least.is_none() {
        let names = metadata.topics().iter().map(|topic| topic.name());
        let near = weir_core::settings::nearest(name, names);
        let broker = metadata.brokers().first().map_or(0, |broker| broker.id());
        return Ok(FoundTopic { missing: Some(MissingTopic { near, broker }), replicas });
    }
    check_rights(client, &[name], &[TopicRight::Write])?;
    // Markers belong to the topic, and Kafka takes them only from those who may read it.
    if settings.delivery == Delivery::ExactlyOnce {
        check_rights(client, &[name], &[TopicRight::Read]).map_err(with_other_delivery)?;
    }
    Ok(FoundTopic { missing: None, replicas })
}

impl Replicas {
    fn risks(&self, settings: &SinkSettings) -> Vec<String> {
        let (mut risks, topic) = (Vec::new(), &settings.topic);
        if self.least.is_some_and(|least| least < 2) {
            risks.push(format!(
                "a partition of '{topic}' has 1 replica: what was written is gone with its broker; three are \
                 usual"
            ));
        }
        if settings.delivery == Delivery::AtLeastOnce {
            return risks;
        }
        if self.least_internal.is_some_and(|least| least < 2) {
            risks.push(
                "Kafka keeps transactions or offsets with 1 replica: if its broker is lost, nobody can say \
                 what was published (transaction.state.log.replication.factor, \
                 offsets.topic.replication.factor)"
                    .to_owned(),
            );
        }
        if self.is_mirrored {
            risks.push(format!(
                "MirrorMaker seems to copy this cluster: exclude groups that begin with '{}' \
                 (groups.exclude), because markers mean nothing on another cluster",
                settings.id_prefixes.beginning()
            ));
        }
        risks
    }
}

/// Does what a publication does, without a record, and takes it back.
fn try_transaction(settings: &SinkSettings, topic: &FoundTopic) -> Result<()> {
    let beginning = settings.id_prefixes.beginning();
    let group = format!("{beginning}preflight");
    // Two that use one name at a time would shut each other out.
    let name = format!("{group}-{}-{}", std::process::id(), TRIED.fetch_add(1, Relaxed));
    let transact = || {
        let sender = Sender::new(settings, Some(&name))?;
        sender.take_over()?;
        // No marker can be written for a missing topic. Reading one needs a right on the group too.
        if topic.missing.is_some() {
            return MarkerGroup::open(settings, &group)?.read(settings.timeout).map(drop);
        }
        // A new cluster needs a while to make the topic of its groups. A producer asks three times for the
        // broker of its group, and then waits for ever; a reader goes on asking.
        if !topic.replicas.has_internal {
            MarkerGroup::open(settings, &group)?.wait_for_broker(settings.timeout * 3);
        }
        sender.begin()?;
        MarkerPlace::new(settings, &group).write(&sender, &Marker::default())?;
        sender.abort()
    };
    transact().map_err(|mut error| {
        // A refusal that is permanent is about a setting, and names it.
        if error.code == REFUSED && error.retry != RetryHint::GiveUp {
            error.message += &format!(
                "; the sink needs WRITE on transactional ids and READ on groups that begin with \
                 '{beginning}', or another 'transactional_id_prefix' ('sink.transactional-id-prefix'); \
                 without a prefix they begin with 'weir-'"
            );
        }
        error
    })
}

async fn topic_config(settings: &SinkSettings, topic: &str) -> Result<Config, String> {
    config_of(settings, Resource::Topic(topic.to_owned())).await
}

/// The settings of a topic or a broker, as far as the brokers tell them.
///
/// **Errors**: why there is no answer, in words.
async fn config_of(settings: &SinkSettings, resource: Resource) -> Result<Config, String> {
    let connection = settings.connection.clone();
    let describe = move |client: &BaseConsumer<Logged>| {
        let config = configs::describe(client.client(), &resource, CONFIG_TIMEOUT);
        config.map_err(|code| failed("ask for settings", KafkaError::Global(code)))
    };
    blocking(move || shared::ask(&connection, describe)).await.map_err(|error| error.message.clone())
}

fn told(config: Config) -> Result<Config, String> {
    match config.is_empty() {
        true => Err("the brokers tell none; is the right DESCRIBE_CONFIGS missing?".to_owned()),
        false => Ok(config),
    }
}

/// What a topic demands of its records now. One that does not tell was checked when the job was submitted.
/// `None` if the brokers do not answer. Then nobody knows whether a refusal is for good.
pub async fn answered_limits(settings: &SinkSettings) -> Option<TopicLimits> {
    let answer = topic_config(settings, &settings.topic).await;
    let is_answered = answer.is_ok();
    match answer.and_then(told) {
        Ok(config) => Some(TopicLimits::of_config(&config)),
        Err(reason) => {
            tracing::warn!("'{}' does not tell which records it takes: {reason}", settings.topic);
            is_answered.then(TopicLimits::default)
        }
    }
}

/// **Errors**: records that the topic would refuse, and with them every checkpoint.
fn check_config(settings: &SinkSettings, config: &Config) -> Result<Vec<String>> {
    let (topic, mut risks) = (&settings.topic, Vec::new());
    let value = |name: &str| config.get(name).map(String::as_str);
    let number = |name: &str| value(name).and_then(|value| value.parse::<usize>().ok());
    let wrong = |message: String| Err(OperatorError::user(REFUSED, message));
    if let Some(most) = number("max.message.bytes")
        && settings.record_bytes_max + OVERHEAD_BYTES > most
    {
        let fits = most.saturating_sub(OVERHEAD_BYTES);
        let takes = format!("'{topic}' takes records of {most} bytes (max.message.bytes)");
        let fix = format!("set max_record_bytes to {fits}, or let the topic take more");
        // Batches of small records grow to the usual size.
        if fits < USUAL_RECORD_BYTES {
            return wrong(format!("{takes}, and a longer one would stop the job: {fix}"));
        }
        risks.push(format!("{takes}, so longer ones are bad records: {fix}"));
    }
    let is_compacted = TopicLimits::of_config(config).is_compacted;
    if is_compacted && settings.key.is_empty() {
        return wrong(format!(
            "'{topic}' is compacted and takes no record without a key: name its columns (key)"
        ));
    }
    risks.extend((settings.is_upsert && !is_compacted).then(|| {
        format!(
            "'{topic}' is not compacted (cleanup.policy), so the newest records of its keys expire like \
             all others"
        )
    }));
    Ok(risks)
}

/// How a topic with so many replicas can lose what its brokers have acknowledged.
fn risks_of_loss(topic: &str, config: &Config, replicas: usize) -> Vec<String> {
    let value = |name: &str| config.get(name).map(String::as_str);
    let in_sync = value("min.insync.replicas").and_then(|value| value.parse::<usize>().ok());
    let mut risks = Vec::new();
    if let Some(in_sync) = in_sync.filter(|in_sync| *in_sync < 2 && replicas > 1) {
        risks.push(format!(
            "'{topic}' has min.insync.replicas={in_sync}: a record that one broker has alone counts as \
             written; 2 is safe"
        ));
    }
    if value("unclean.leader.election.enable") == Some("true") {
        risks.push(format!(
            "'{topic}' allows unclean elections (unclean.leader.election.enable): records that were written \
             can disappear"
        ));
    }
    risks
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rdkafka::mocking::MockCluster;
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
    use weir_connector_api::checked;
    use weir_core::Value;

    use super::*;

    #[test]
    fn trial_waits_until_a_new_cluster_has_a_broker_for_groups() {
        let cluster = MockCluster::new(1).expect("it starts");
        cluster.create_topic("out", 1, 1).expect("it is new");
        // The first question is that for the broker of the transaction.
        let mut answers = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE; 4];
        answers[0] = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;
        cluster.request_errors(RDKafkaApiKey::FindCoordinator, &answers);
        let given = BTreeMap::from([
            ("brokers".to_owned(), Value::from(cluster.bootstrap_servers().as_str())),
            ("topic".to_owned(), Value::from("out")),
        ]);
        let settings = checked(&given, SinkSettings::read).expect("they are right");
        let replicas =
            Replicas { least: Some(1), least_internal: None, has_internal: false, is_mirrored: false };
        try_transaction(&settings, &FoundTopic { missing: None, replicas }).expect("the brokers get ready");
    }
}
