//! Reads and writes markers without librdkafka, where each producer and each reader of a group needs
//! connections of its own. To brokers, a producer is only an id and an epoch in its requests, so several sink
//! slots share one connection to each coordinator. The requests are those that librdkafka sends.
//!
//! It judges no failure, and repeats no request whose answer is missing. `publish` then begins again with
//! librdkafka, whose producer shuts this one out.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, GroupId, InitProducerIdRequest,
    MetadataRequest, OffsetFetchRequest, ProducerId, TopicName, TransactionalId, TxnOffsetCommitRequest,
};
use parking_lot::Mutex;
use weir_connector_api::SystemClock;

use super::access::Access;
use super::broker::{Address, Broker, Request};
use super::{DirectOptions, Unserved, require, require_no_error};
use crate::marker::MarkerPlace;
use crate::sender::TRANSACTION_TIMEOUT;
use crate::shared::{Shared, SharingKey};
use crate::sink_settings::SinkSettings;

/// How often a coordinator is asked that still ends the last transaction, and the pause between.
const BUSY_TRIES: u32 = 50;
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Stands for the code of a partition that an answer lacks.
const UNKNOWN_ERROR: i16 = -1;

static CONNECTIONS: Shared<Mutex<Connections>> = Shared::new();
/// For lists of bootstrap addresses in which one has failed: that which has answered instead. It outlasts
/// [`CONNECTIONS`], or a silent broker would hold up output at each renewal.
static LAST_ANSWERED: Mutex<BTreeMap<Vec<Address>, Address>> = Mutex::new(BTreeMap::new());
/// By bootstrap addresses, the groups on whose coordinator brokers have disagreed, until they agree.
static DISPUTED_GROUPS: Mutex<BTreeMap<Vec<Address>, BTreeSet<String>>> = Mutex::new(BTreeMap::new());

/// What a coordinator is in charge of, by its number in the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum KeyType {
    Group = 0,
    Transaction = 1,
}

/// Brokers name different coordinators for a group. No client may read its marker then: it could be old.
#[derive(Debug)]
pub struct DisputedCoordinator;

impl fmt::Display for DisputedCoordinator {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the brokers disagree on which of them coordinates the sink's consumer group")
    }
}

impl std::error::Error for DisputedCoordinator {}

/// The way to the coordinators of some slots; cheap to clone. All its calls block their thread.
#[derive(Clone)]
pub struct Coordinators {
    connections: Arc<Mutex<Connections>>,
    topic: TopicName,
    transaction_timeout_ms: i32,
}

struct Connections {
    access: Access,
    bootstrap: Vec<Address>,
    timeout: Duration,
    open: BTreeMap<Address, Broker>,
    coordinators: BTreeMap<(KeyType, String), Address>,
    /// Nothing is asked after a connection has failed, or each slot would wait for a dead broker in turn.
    has_failed: bool,
}

/// A transactional producer that writes nothing but markers; cheap to clone.
#[derive(Clone)]
pub struct MarkerProducer {
    coordinators: Coordinators,
    name: TransactionalId,
    id: ProducerId,
    epoch: i16,
    /// The transaction coordinator that has given it that epoch.
    initialized_by: Address,
}

impl Coordinators {
    /// Shares connections with those who name the same `users`. They take turns, request by request.
    ///
    /// **Errors**: a property is set that only librdkafka follows, or a secret is missing.
    pub fn of(settings: &SinkSettings, users: &str) -> Result<Coordinators, Unserved> {
        let options = DirectOptions::of(&settings.connection, 0).ok_or("a property needs librdkafka")?;
        let transaction_timeout_ms = match settings.connection.properties.get("transaction.timeout.ms") {
            Some(given) => given.parse()?,
            None => TRANSACTION_TIMEOUT.as_millis().try_into()?,
        };
        let key = SharingKey::of(&settings.connection, users).map_err(|error| error.message.clone())?;
        let connections = match CONNECTIONS.get(key) {
            Some(connections) => connections,
            None => CONNECTIONS.insert(key, Mutex::new(Connections::new(options, settings.timeout)?)),
        };
        let topic = TopicName(settings.topic.clone().into());
        Ok(Coordinators { connections, topic, transaction_timeout_ms })
    }

    /// Shuts out all other producers with this transactional id, and ends what they have left in doubt.
    pub fn take_over(&self, name: &str) -> Result<MarkerProducer, Unserved> {
        let name = TransactionalId(name.to_owned().into());
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(name.clone()))
            .with_transaction_timeout_ms(self.transaction_timeout_ms);
        let initialized_by = self.connections.lock().coordinator(KeyType::Transaction, &name)?;
        let answer = self.ask_at(&initialized_by, &request, |answer| answer.error_code)?;
        Ok(MarkerProducer {
            coordinators: self.clone(),
            name,
            id: answer.producer_id,
            epoch: answer.producer_epoch,
            initialized_by,
        })
    }

    /// Has all coordinators looked up again.
    pub fn forget(&self) {
        self.connections.lock().coordinators.clear();
    }

    /// As [`MarkerProducer::committed`], after librdkafka has taken over. That does not tell which broker has
    /// served it, so any other broker must confirm the group's coordinator.
    ///
    /// **Errors**: [`DisputedCoordinator`], among others.
    pub fn committed(&self, place: &MarkerPlace) -> Result<Option<(i64, String)>, Unserved> {
        let coordinator = self.connections.lock().confirmed_coordinator(&place.group)?;
        self.committed_at(&coordinator, place)
    }

    fn committed_at(
        &self,
        coordinator: &Address,
        place: &MarkerPlace,
    ) -> Result<Option<(i64, String)>, Unserved> {
        let topic =
            OffsetFetchRequestTopic::default().with_name(self.topic.clone()).with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(place.group.clone().into()))
            .with_topics(Some(vec![topic]))
            .with_require_stable(true);
        let answer = self.ask_at(coordinator, &request, |answer| {
            let partition = answer.topics.first().and_then(|topic| topic.partitions.first());
            match answer.error_code {
                0 => partition.map_or(UNKNOWN_ERROR, |partition| partition.error_code),
                code => code,
            }
        })?;
        let partition = answer.topics.first().and_then(|topic| topic.partitions.first());
        let partition = partition.ok_or("an answer lacks its partition")?;
        let text = partition.metadata.as_deref().unwrap_or_default().to_owned();
        Ok((partition.committed_offset >= 0).then_some((partition.committed_offset, text)))
    }

    fn ask<R: Request>(
        &self,
        key_type: KeyType,
        key: &str,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, Unserved> {
        let coordinator = self.connections.lock().coordinator(key_type, key)?;
        self.ask_at(&coordinator, request, error_code)
    }

    #[allow(clippy::disallowed_methods, reason = "brokers live on the real clock, and this thread may block")]
    fn ask_at<R: Request>(
        &self,
        coordinator: &Address,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, Unserved> {
        let busy = [ResponseError::ConcurrentTransactions.code(), ResponseError::UnstableOffsetCommit.code()];
        for _ in 0..BUSY_TRIES {
            let mut connections = self.connections.lock();
            let answer = connections.ask(std::slice::from_ref(coordinator), request)?;
            let code = error_code(&answer);
            if !busy.contains(&code) {
                // The coordinator may have moved.
                require_no_error(code).inspect_err(|_| connections.coordinators.clear())?;
                return Ok(answer);
            }
            drop(connections);
            std::thread::sleep(BUSY_PAUSE);
        }
        Err("the last transaction has not ended".into())
    }
}

impl MarkerProducer {
    /// The offset and the text of a marker that no open transaction can change; `None` if there is none.
    ///
    /// A deposed coordinator that is cut off from its cluster still answers, with an old marker. The broker
    /// that has just stored this producer's epoch is not cut off, so it is asked who coordinates the group.
    pub fn committed(&self, place: &MarkerPlace) -> Result<Option<(i64, String)>, Unserved> {
        let mut connections = self.coordinators.connections.lock();
        let coordinator = connections.look_up(Some(&self.initialized_by), KeyType::Group, &place.group)?;
        drop(connections);
        self.coordinators.committed_at(&coordinator, place)
    }

    /// Adds a marker to its transaction, which begins with that.
    pub fn write(&self, place: &MarkerPlace, offset: i64, text: String) -> Result<(), Unserved> {
        let group = GroupId(place.group.clone().into());
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group.clone());
        self.coordinators.ask(KeyType::Transaction, &self.name, &request, |answer| answer.error_code)?;
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(0)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(text.into()));
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(self.coordinators.topic.clone())
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group)
            .with_topics(vec![topic]);
        let written = self.coordinators.ask(KeyType::Group, &place.group, &request, |answer| {
            let partition = answer.topics.first().and_then(|topic| topic.partitions.first());
            partition.map_or(UNKNOWN_ERROR, |partition| partition.error_code)
        });
        written.map(drop)
    }

    /// Commits its transaction.
    pub fn commit(&self) -> Result<(), Unserved> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(true);
        self.coordinators
            .ask(KeyType::Transaction, &self.name, &request, |answer| answer.error_code)
            .map(drop)
    }

    /// The id of the topic, as `native::topic_ids` writes it.
    ///
    /// **Errors**: also if the topic is missing, or has no id.
    pub fn topic_id(&self) -> Result<String, Unserved> {
        let topic = MetadataRequestTopic::default().with_name(Some(self.coordinators.topic.clone()));
        let request =
            MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false);
        let answer = self.coordinators.connections.lock().ask_any(&request)?;
        let topic = answer.topics.first().ok_or("an answer lacks its topic")?;
        require_no_error(topic.error_code)?;
        require(!topic.topic_id.is_nil(), "the topic has no id")?;
        Ok(format!("{:032x}", topic.topic_id.as_u128()))
    }
}

impl Connections {
    fn new(options: DirectOptions, timeout: Duration) -> Result<Connections, Unserved> {
        Ok(Connections {
            access: Access::new(&options, Arc::new(SystemClock::default()))?,
            bootstrap: options.brokers,
            timeout,
            open: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            has_failed: false,
        })
    }

    fn coordinator(&mut self, key_type: KeyType, key: &str) -> Result<Address, Unserved> {
        if let Some(address) = self.coordinators.get(&(key_type, key.to_owned())) {
            return Ok(address.clone());
        }
        self.look_up(None, key_type, key)
    }

    /// The coordinator of a group, if another broker names it now. One that is cut off would name itself.
    fn confirmed_coordinator(&mut self, group: &str) -> Result<Address, Unserved> {
        let known = self.coordinator(KeyType::Group, group);
        let confirmed =
            known.and_then(|known| confirm(known, |candidate| self.named_by_witness(candidate, group)));
        track_dispute(DISPUTED_GROUPS.lock().entry(self.bootstrap.clone()).or_default(), group, confirmed)
    }

    /// The coordinator of a group according to another broker than the `candidate`. The candidate lists the
    /// brokers: if it is the true coordinator, it leaves out those that are cut off.
    fn named_by_witness(&mut self, candidate: &Address, group: &str) -> Result<Address, Unserved> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let cluster = self.ask(std::slice::from_ref(candidate), &request)?;
        let mut brokers: Vec<Address> = Vec::new();
        for broker in &cluster.brokers {
            brokers.push((broker.host.as_str().to_owned(), broker.port.try_into()?));
        }
        // Only a cluster's single broker confirms itself. An open connection is preferred.
        let witness =
            brokers.iter().min_by_key(|broker| (*broker == candidate, !self.open.contains_key(*broker)));
        self.look_up(witness, KeyType::Group, group)
    }

    /// Asks this broker, or any, for a coordinator, and remembers the answer.
    fn look_up(
        &mut self,
        broker: Option<&Address>,
        key_type: KeyType,
        key: &str,
    ) -> Result<Address, Unserved> {
        let request =
            FindCoordinatorRequest::default().with_key_type(key_type as i8).with_key(key.to_owned().into());
        let answer = match broker {
            Some(address) => self.ask(std::slice::from_ref(address), &request)?,
            None => self.ask_any(&request)?,
        };
        require_no_error(answer.error_code)?;
        let address = (answer.host.as_str().to_owned(), answer.port.try_into()?);
        self.coordinators.insert((key_type, key.to_owned()), address.clone());
        Ok(address)
    }

    fn ask_any<R: Request>(&mut self, request: &R) -> Result<R::Response, Unserved> {
        let last_answered = LAST_ANSWERED.lock().get(&self.bootstrap).cloned();
        let mut addresses = Vec::from_iter(self.open.keys().chain(&self.bootstrap).cloned());
        let is_first_connection = self.open.is_empty();
        if is_first_connection {
            addresses.sort_by_key(|address| Some(address) != last_answered.as_ref());
        }
        let answer = self.ask(&addresses, request)?;
        if is_first_connection
            && let Some(answered) = self.open.keys().next()
            && Some(answered) != addresses.first()
        {
            LAST_ANSWERED.lock().insert(self.bootstrap.clone(), answered.clone());
        }
        Ok(answer)
    }

    /// Asks the first of these brokers that it can connect to.
    fn ask<R: Request>(&mut self, addresses: &[Address], request: &R) -> Result<R::Response, Unserved> {
        require(!self.has_failed, "a connection has failed before")?;
        let mut answer = Err("there are no brokers".into());
        for address in addresses {
            // A missing token is no failure of a connection: the next client of librdkafka fetches one.
            if self.open.get(address).is_none_or(|broker| self.access.is_due(broker)) {
                self.access.require_token()?;
            }
            match self.broker(address) {
                Ok(broker) => {
                    answer = broker.ask(request);
                    break;
                }
                Err(error) => answer = Err(error),
            }
        }
        if answer.is_err() {
            self.has_failed = true;
            self.open.clear();
        }
        answer
    }

    fn broker(&mut self, address: &Address) -> Result<&mut Broker, Unserved> {
        let broker = match self.open.entry(address.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(missing) => missing.insert(self.access.connect(address)?),
        };
        self.access.renew(broker)?;
        broker.limit_silence(self.timeout)?;
        Ok(broker)
    }
}

/// The coordinator that a witness agrees with: the `known` one, or the one to which the group has moved.
fn confirm(
    known: Address,
    mut named_by_witness: impl FnMut(&Address) -> Result<Address, Unserved>,
) -> Result<Address, Unserved> {
    let named = named_by_witness(&known)?;
    if named == known || named_by_witness(&named).is_ok_and(|again| again == named) {
        return Ok(named);
    }
    Err(DisputedCoordinator.into())
}

/// Keeps a dispute open through other failures, after which librdkafka would read the marker unconfirmed.
fn track_dispute(
    disputed_groups: &mut BTreeSet<String>,
    group: &str,
    confirmed: Result<Address, Unserved>,
) -> Result<Address, Unserved> {
    let was_disputed = disputed_groups.remove(group);
    if confirmed.as_ref().is_err_and(|reason| was_disputed || reason.is::<DisputedCoordinator>()) {
        disputed_groups.insert(group.to_owned());
        return Err(DisputedCoordinator.into());
    }
    confirmed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The port of the confirmed broker, if that of the known one is 1 and witnesses name these in turn.
    fn confirmed_port(answers: &[u16]) -> Result<u16, Unserved> {
        let mut answers = answers.iter().map(|port| (String::new(), *port));
        let confirmed = confirm((String::new(), 1), |_| answers.next().ok_or("no answer".into()));
        confirmed.map(|(_, port)| port)
    }

    #[test]
    fn coordinator_that_has_moved_is_followed_and_a_disputed_one_is_not() {
        assert_eq!(confirmed_port(&[1]).unwrap(), 1);
        assert_eq!(confirmed_port(&[2, 2]).unwrap(), 2);
        assert!(confirmed_port(&[2, 1]).unwrap_err().is::<DisputedCoordinator>());
        assert!(confirmed_port(&[2]).unwrap_err().is::<DisputedCoordinator>());
        assert!(!confirmed_port(&[]).unwrap_err().is::<DisputedCoordinator>());
    }

    #[test]
    fn dispute_lasts_through_failed_connections_until_brokers_agree() {
        let mut disputed_groups = BTreeSet::new();
        let tries: [&[u16]; 5] = [&[], &[2], &[], &[1], &[]];
        let are_disputed = tries.map(|answers| {
            let confirmed = confirmed_port(answers).map(|port| (String::new(), port));
            let tracked = track_dispute(&mut disputed_groups, "group", confirmed);
            tracked.is_err_and(|reason| reason.is::<DisputedCoordinator>())
        });
        assert_eq!(are_disputed, [false, true, true, false, false]);
    }
}
