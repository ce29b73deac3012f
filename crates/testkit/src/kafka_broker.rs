//! Apache Kafka for one test: a broker that is its own controller, with a temporary directory, on free
//! loopback ports. `scripts/services install kafka` installs the program; tests that need it fail without it.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use tempfile::TempDir;
use weir_connector_api::SystemClock;
use weir_core::Clock;

use crate::kafka_proxy::KafkaProxy;

/// As in `scripts/services`.
const VERSION: &str = "4.1.1";
/// How often to try: another process may take the free ports before the broker does.
const STARTS_MAX: usize = 5;
const POLL: Duration = Duration::from_millis(50);
/// How often to look for a new broker before giving up: a minute in all.
const POLLS_MAX: usize = 1200;
/// Started for tests, so it need not become fast. With its heap at hand, it starts without a collection.
const JVM: [&str; 8] = [
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Xms256m",
    "-Xmx512m",
    "-XX:-UsePerfData",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    // The cache of classes also has machine code, which need not fit the processor if the cache was moved.
    "-XX:-AOTAdapterCaching",
];
const CLUSTER_ID: &str = "AAAAAAAAQACAAAAAAAAAAA";

/// Longest wait for the broker.
pub const WAIT: Duration = Duration::from_secs(30);

/// A partition, a key and a value; no value for a tombstone.
pub type Record<'r> = (i32, &'r str, Option<&'r str>);

/// A running broker; dropping it kills the process and removes its directory.
#[derive(Debug)]
pub struct KafkaBroker {
    directory: TempDir,
    address: SocketAddr,
    /// Where the controller of its cluster listens.
    controller: SocketAddr,
    child: Mutex<Option<Child>>,
}

/// A broker among its neighbours.
struct Place<'a> {
    /// Its number. The first is the controller too.
    node: u32,
    /// Where it listens for clients.
    address: SocketAddr,
    /// Where it listens for brokers.
    internal: SocketAddr,
    /// Where the first listens as the controller.
    controller: SocketAddr,
    /// Copies of the topics that Kafka keeps for itself.
    copies: u32,
    /// Further properties.
    more: &'a str,
}

/// Everybody may do everything, except with what [`KafkaBroker::allow_only`] names.
const RIGHTS: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                      allow.everyone.if.no.acl.found=true\n";

impl KafkaBroker {
    /// Starts a broker without topics and waits until it takes connections. Blocks its thread.
    ///
    /// **Panics**: when the program is missing, with the command that installs it.
    pub fn start() -> KafkaBroker {
        KafkaBroker::start_advertising(|own| own, "")
    }

    /// A broker that creates the topics which producers ask for.
    pub fn start_creating_topics() -> KafkaBroker {
        KafkaBroker::start_advertising(|own| own, "auto.create.topics.enable=true\n")
    }

    /// A broker where everybody may do everything, except with what [`KafkaBroker::allow_only`] names.
    pub fn start_with_rights() -> KafkaBroker {
        KafkaBroker::start_advertising(|own| own, RIGHTS)
    }

    /// A broker that also listens with TLS and SASL, at the address that comes with it. `identity` is a file
    /// with its key and its certificate, as PEM. PLAIN and SCRAM know only `weir`, with this password.
    /// OAUTHBEARER takes the tokens of [`crate::kafka_tokens`], and ends a session when its token expires.
    pub fn start_secured(identity: &Path, password: &str) -> (KafkaBroker, SocketAddr) {
        KafkaBroker::start_secured_with(identity, password, "")
    }

    /// As [`KafkaBroker::start_secured`], with further lines of properties. The listener is called `secure`.
    pub fn start_secured_with(identity: &Path, password: &str, more: &str) -> (KafkaBroker, SocketAddr) {
        let users =
            [256, 512].map(|of| format!("--add-scram=SCRAM-SHA-{of}=[name=weir,password={password}]"));
        let scram = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;";
        for _ in 0..STARTS_MAX {
            let [address, internal, controller, secure] = free_addresses();
            // Later lines take the place of earlier ones.
            let more = format!(
                "listeners=CLIENT://{address},INTERNAL://{internal},CONTROLLER://{controller},\
                 SECURE://{secure}\n\
                 advertised.listeners=CLIENT://{address},INTERNAL://{internal},SECURE://{secure}\n\
                 listener.security.protocol.map=CLIENT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT,\
                 SECURE:SASL_SSL\nssl.keystore.type=PEM\nssl.keystore.location={}\n\
                 sasl.enabled.mechanisms=PLAIN,OAUTHBEARER,SCRAM-SHA-256,SCRAM-SHA-512\n\
                 listener.name.secure.scram-sha-256.{scram}\nlistener.name.secure.scram-sha-512.{scram}\n\
                 connections.max.reauth.ms=600000\n\
                 listener.name.secure.oauthbearer.sasl.jaas.config=\
                 org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
                 unsecuredLoginStringClaim_sub=\"broker\" unsecuredValidatorRequiredScope=\"kafka\";\n\
                 listener.name.secure.plain.sasl.jaas.config=\
                 org.apache.kafka.common.security.plain.PlainLoginModule required \
                 user_weir=\"{password}\";\n{more}",
                identity.display()
            );
            let place = Place { node: 1, address, internal, controller, copies: 1, more: &more };
            if let Some(broker) = place.start_with([address, internal], &users) {
                return (broker, secure);
            }
        }
        panic!("Kafka did not start {STARTS_MAX} times on free ports");
    }

    /// As [`KafkaBroker::start`], but its clients, and it itself, are told to connect to a proxy.
    pub fn start_behind(proxy: &KafkaProxy) -> KafkaBroker {
        let lead = |own| {
            proxy.lead_to(own);
            proxy.addresses()
        };
        KafkaBroker::start_advertising(lead, "")
    }

    /// Two brokers with a copy each of every topic. The first is the controller too: only the second can be
    /// missed.
    pub fn start_pair() -> [KafkaBroker; 2] {
        for _ in 0..STARTS_MAX {
            let [address, internal, controller] = free_addresses();
            let first = Place { node: 1, address, internal, controller, copies: 2, more: "" };
            let [address, internal] = free_addresses();
            let second = Place { node: 2, address, internal, controller, copies: 2, more: "" };
            let pair = [first, second].map(|place| place.start([place.address, place.internal]));
            if let [Some(first), Some(second)] = pair {
                return [first, second];
            }
        }
        panic!("Kafka did not start {STARTS_MAX} times on free ports");
    }

    /// Starts one more broker of this cluster, with a number from 2 on. Topics stay where they are.
    pub fn start_neighbour(&self, node: u32) -> KafkaBroker {
        for _ in 0..STARTS_MAX {
            let [address, internal] = free_addresses();
            let place = Place { node, address, internal, controller: self.controller, copies: 1, more: "" };
            if let Some(broker) = place.start([address, internal]) {
                return broker;
            }
        }
        panic!("Kafka did not start {STARTS_MAX} times on free ports");
    }

    fn start_advertising(
        advertise: impl Fn([SocketAddr; 2]) -> [SocketAddr; 2],
        more: &'static str,
    ) -> KafkaBroker {
        for _ in 0..STARTS_MAX {
            let [address, internal, controller] = free_addresses();
            let place = Place { node: 1, address, internal, controller, copies: 1, more };
            if let Some(broker) = place.start(advertise([address, internal])) {
                return broker;
            }
        }
        panic!("Kafka did not start {STARTS_MAX} times on free ports");
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Kills the process; the records stay.
    pub fn kill(&self) {
        if let Some(mut child) = self.child().take() {
            // The process may have ended already; waiting reaps it either way.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts the process again on the same port and records.
    ///
    /// **Panics**: when it does not start.
    pub fn start_again(&self) {
        assert!(self.starts_again(), "Kafka did not start again on {}", self.address);
    }

    /// As [`KafkaBroker::start_again`]; returns whether it started.
    pub fn starts_again(&self) -> bool {
        self.kill();
        self.run()
    }

    /// Freezes the process.
    pub fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Lets a frozen process go on.
    pub fn unfreeze(&self) {
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        let id = self.child().as_ref().map(Child::id).expect("it is running");
        let id = Pid::from_raw(i32::try_from(id).expect("an id of Linux"));
        kill(id, signal).expect("the process is ours");
    }

    fn child(&self) -> MutexGuard<'_, Option<Child>> {
        self.child.lock().expect("no holder of the lock panics")
    }

    fn client(&self, more: &[(&str, &str)]) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.address.to_string());
        // Otherwise each client takes half a second to find its broker.
        config.set("enable.sparse.connections", "false");
        more.iter().for_each(|(name, value)| _ = config.set(*name, *value));
        config
    }

    fn admin(&self) -> (AdminClient<DefaultClientContext>, AdminOptions) {
        let client = self.client(&[]).create().expect("a client");
        (client, AdminOptions::new().operation_timeout(Some(WAIT)))
    }

    /// Creates a topic.
    pub async fn create_topic(&self, topic: &str, partitions: i32) {
        self.create_topic_with(topic, partitions, &[]).await;
    }

    /// Creates a topic with settings of its own.
    pub async fn create_topic_with(&self, topic: &str, partitions: i32, settings: &[(&str, &str)]) {
        // As many copies as there are brokers.
        self.create(NewTopic::new(topic, partitions, TopicReplication::Fixed(-1)), settings).await;
    }

    /// Creates a topic of one partition, with copies on the brokers of these numbers. The first leads.
    pub async fn create_topic_on(&self, topic: &str, nodes: &[i32], settings: &[(&str, &str)]) {
        let partitions = [nodes];
        self.create(NewTopic::new(topic, 1, TopicReplication::Variable(&partitions)), settings).await;
    }

    async fn create<'a>(&self, new: NewTopic<'a>, settings: &[(&'a str, &'a str)]) {
        let (admin, options) = self.admin();
        let (topic, partitions) = (new.name, new.num_partitions);
        let new = settings.iter().fold(new, |new, (name, value)| new.set(name, value));
        for _ in 0..POLLS_MAX {
            let created = admin.create_topics([&new], &options).await.expect("the broker is there");
            // The controller has not heard of a broker yet, or not for a while.
            let early =
                [RDKafkaErrorCode::InvalidReplicationFactor, RDKafkaErrorCode::InvalidReplicaAssignment];
            if early.into_iter().all(|code| created != [Err((topic.to_owned(), code))]) {
                assert_eq!(created, [Ok(topic.to_owned())]);
                return self.until_led(topic, partitions).await;
            }
            SystemClock::default().sleep(POLL).await;
        }
        panic!("the brokers do not find each other");
    }

    /// The controller confirms a topic before its brokers know it. Meanwhile clients hear that it does not
    /// exist.
    async fn until_led(&self, topic: &str, partitions: i32) {
        let consumer: BaseConsumer = self.client(&[]).create().expect("a consumer");
        let is_led = |partition| consumer.fetch_watermarks(topic, partition, WAIT).is_ok();
        for _ in 0..POLLS_MAX {
            let known = consumer.fetch_metadata(Some(topic), WAIT);
            let is_known = known.is_ok_and(|known| known.topics().iter().all(|one| one.error().is_none()));
            if is_known && (0..partitions).all(is_led) {
                return;
            }
            SystemClock::default().sleep(POLL).await;
        }
        panic!("no broker leads the partitions of '{topic}'");
    }

    /// From now on clients may do nothing but this with a resource: `TOPIC`, `GROUP` or `TRANSACTIONAL_ID`.
    /// librdkafka's crate cannot say this, so a small program in Java does.
    pub fn allow_only(&self, resource: &str, name: &str, operations: &[&str]) {
        let file = self.directory.path().join("Allow.java");
        std::fs::write(&file, ALLOW).expect("the directory is ours");
        let mut command = java();
        let ran =
            command.arg(file).args([&self.address.to_string(), resource, name]).args(operations).output();
        let ran = ran.expect("java was there a moment ago");
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    }

    /// Deletes a topic.
    pub async fn delete_topic(&self, topic: &str) {
        let (admin, options) = self.admin();
        admin.delete_topics(&[topic], &options).await.expect("the broker is there");
    }

    /// Deletes the records of a partition before an offset.
    pub async fn delete_records(&self, topic: &str, partition: i32, before: i64) {
        let (admin, options) = self.admin();
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::Offset(before)).expect("an offset");
        admin.delete_records(&list, &options).await.expect("the broker is there");
    }

    /// The broker loses power, and with it the end of a topic of one partition: the first batch of records
    /// that begins at this offset or later, and all behind it. It comes back with a new leader epoch.
    pub async fn lose_records(&self, topic: &str, from: i64) {
        self.kill();
        let path = self.directory.path().join(format!("data/{topic}-0/{:020}.log", 0));
        let (log, mut kept) = (std::fs::read(&path).expect("the partition has a file"), 0);
        // A batch begins with its first offset and the length of the rest.
        while let Some((offset, rest)) = log[kept..].split_first_chunk()
            && i64::from_be_bytes(*offset) < from
        {
            kept += 8 + 4 + u32::from_be_bytes(*rest.first_chunk().expect("a length")) as usize;
        }
        std::fs::write(&path, &log[..kept]).expect("the directory is ours");
        self.start_again();
        self.until_led(topic, 1).await;
    }

    /// Changes the file with the first partition of a topic, as a bad disk does. Its length must stay.
    pub fn damage(&self, topic: &str, change: impl FnOnce(&mut [u8])) {
        let path = self.directory.path().join(format!("data/{topic}-0/{:020}.log", 0));
        let mut log = std::fs::read(&path).expect("the partition has a file");
        change(&mut log);
        let file = File::options().write(true).open(&path).expect("the directory is ours");
        std::os::unix::fs::FileExt::write_all_at(&file, &log, 0).expect("writes");
    }

    /// Gives a topic more partitions.
    pub async fn add_partitions(&self, topic: &str, count: usize) {
        let (admin, options) = self.admin();
        let added = admin.create_partitions(&[NewPartitions::new(topic, count)], &options).await;
        assert_eq!(added.expect("the broker is there"), [Ok(topic.to_owned())]);
        self.until_led(topic, i32::try_from(count).expect("a few")).await;
    }

    /// Changes a setting of a topic, and waits until a broker shows it: the controller confirms it earlier.
    pub async fn configure_topic(&self, topic: &str, name: &str, value: &str) {
        let (admin, options) = self.admin();
        let change = AlterConfig::new(ResourceSpecifier::Topic(topic)).set(name, value);
        let changed = admin.alter_configs(&[change], &options).await.expect("the broker is there");
        changed.into_iter().for_each(|changed| _ = changed.expect("the broker takes it"));
        let resources = [ResourceSpecifier::Topic(topic)];
        for _ in 0..POLLS_MAX {
            let shown = admin.describe_configs(&resources, &options).await.expect("the broker is there");
            let mut entries = shown.iter().flatten().filter_map(|resource| resource.get(name));
            if entries.any(|entry| entry.value.as_deref() == Some(value)) {
                return;
            }
            SystemClock::default().sleep(POLL).await;
        }
        panic!("'{topic}' never has {name}={value}");
    }

    /// Deletes a consumer group with its offsets.
    pub async fn delete_group(&self, group: &str) {
        let (admin, options) = self.admin();
        let deleted = admin.delete_groups(&[group], &options).await.expect("the broker is there");
        assert_eq!(deleted, [Ok(group.to_owned())]);
    }

    /// The offset that a group has committed in the first partition of a topic, with its text.
    pub fn group_offset(&self, group: &str, topic: &str) -> (i64, String) {
        let consumer: BaseConsumer = self.client(&[("group.id", group)]).create().expect("a consumer");
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, 0);
        // A broker that has just made its topic of offsets names itself before it has loaded that.
        let ask = |_| consumer.committed_offsets(list.clone(), WAIT).inspect_err(|_| pause()).ok();
        let found = (0..20).find_map(ask).expect("the broker is there");
        let found = &found.elements()[0];
        (found.offset().to_raw().expect("an offset"), found.metadata().to_owned())
    }

    /// Commits an offset of a group, as any client may.
    pub fn set_group_offset(&self, group: &str, topic: &str, (offset, text): (i64, &str)) {
        let consumer: BaseConsumer = self.client(&[("group.id", group)]).create().expect("a consumer");
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, 0, Offset::Offset(offset)).expect("an offset");
        list.elements().iter_mut().for_each(|element| element.set_metadata(text));
        consumer.commit(&list, CommitMode::Sync).expect("the broker takes it");
    }

    /// The offset after the last record of a partition, also in an open transaction. The end of a transaction
    /// counts as a record.
    pub fn end_of(&self, topic: &str, partition: i32) -> i64 {
        let all = [("isolation.level", "read_uncommitted")];
        let consumer: BaseConsumer = self.client(&all).create().expect("a consumer");
        consumer.fetch_watermarks(topic, partition, WAIT).expect("the broker is there").1
    }

    /// The offset of a partition at which readers of committed records stop.
    pub fn stable_end_of(&self, topic: &str, partition: i32) -> i64 {
        let committed = [("isolation.level", "read_committed")];
        let consumer: BaseConsumer = self.client(&committed).create().expect("a consumer");
        consumer.fetch_watermarks(topic, partition, WAIT).expect("the broker is there").1
    }

    /// The numbers of the brokers that are in sync with the first partition of a topic, in order. Empty if
    /// nobody says so within a second.
    pub fn in_sync(&self, topic: &str) -> Vec<i32> {
        let consumer: BaseConsumer = self.client(&[]).create().expect("a consumer");
        let Ok(known) = consumer.fetch_metadata(Some(topic), Duration::from_secs(1)) else {
            return Vec::new();
        };
        let partition = known.topics().first().and_then(|topic| topic.partitions().first());
        let mut nodes = partition.map(|partition| partition.isr().to_vec()).unwrap_or_default();
        nodes.sort_unstable();
        nodes
    }

    /// A producer with further properties.
    pub fn producer(&self, more: &[(&str, &str)]) -> BaseProducer {
        self.client(more).create().expect("a producer")
    }

    /// Writes records and waits until they are there.
    pub fn produce(&self, topic: &str, records: &[Record<'_>]) {
        self.produce_within(WAIT, topic, records);
    }

    /// As [`KafkaBroker::produce`], for a broker that may be away for so long.
    pub fn produce_within(&self, longest: Duration, topic: &str, records: &[Record<'_>]) {
        // Otherwise a slow broker gets some of them twice, and after five minutes none.
        let producer = self.producer(&[("enable.idempotence", "true"), ("message.timeout.ms", "0")]);
        send(&producer, topic, records);
        producer.flush(longest).expect("the broker is there");
    }

    /// Keys and values that a reader of committed records sees in partitions 0 to `partitions`. A null is
    /// `-`.
    pub fn committed(&self, topic: &str, partitions: i32) -> BTreeMap<i32, Vec<(String, String)>> {
        let more = [
            ("group.id", "test"),
            ("enable.partition.eof", "true"),
            ("isolation.level", "read_committed"),
            // A commit, after five seconds of reading, makes `poll` return nothing, as if its time were over.
            ("enable.auto.commit", "false"),
        ];
        let consumer: BaseConsumer = self.client(&more).create().expect("a consumer");
        let mut list = TopicPartitionList::new();
        for partition in 0..partitions {
            list.add_partition_offset(topic, partition, Offset::Beginning).expect("an offset");
        }
        consumer.assign(&list).expect("assigns");
        let (mut found, mut open) = (BTreeMap::new(), partitions);
        while open > 0 {
            let next = consumer.poll(WAIT);
            let next = next.unwrap_or_else(|| {
                let (positions, ends) = (consumer.position(), (0..partitions).map(|p| self.end_of(topic, p)));
                panic!("the broker is silent at {positions:?}; ends: {:?}", ends.collect::<Vec<_>>())
            });
            match next {
                Err(KafkaError::PartitionEOF(_)) => open -= 1,
                // The other of two brokers is away.
                Err(KafkaError::MessageConsumption(RDKafkaErrorCode::BrokerTransportFailure)) => {}
                Err(error) => panic!("{error}"),
                Ok(message) => {
                    let text =
                        |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
                    let record = (text(message.key()), text(message.payload()));
                    found.entry(message.partition()).or_insert_with(Vec::new).push(record);
                }
            }
        }
        found
    }

    /// As [`KafkaBroker::committed`], when there are at least `count` records or none has come for [`WAIT`].
    /// Brokers confirm a commit before readers see its records.
    pub fn committed_at_least(
        &self,
        count: usize,
        topic: &str,
        partitions: i32,
    ) -> BTreeMap<i32, Vec<(String, String)>> {
        let clock = SystemClock::default();
        let mut until = clock.monotonic() + WAIT;
        let mut most_found = 0;
        loop {
            let found = self.committed(topic, partitions);
            let found_count = found.values().map(Vec::len).sum::<usize>();
            if found_count > most_found {
                most_found = found_count;
                until = clock.monotonic() + WAIT;
            }
            if found_count >= count || clock.monotonic() > until {
                return found;
            }
            pause();
        }
    }

    /// As [`KafkaBroker::committed`], for a topic whose writers have ended: when no transaction holds its
    /// readers back, or [`WAIT`] is over.
    pub fn settled(&self, topic: &str, partitions: i32) -> BTreeMap<i32, Vec<(String, String)>> {
        let clock = SystemClock::default();
        let until = clock.monotonic() + WAIT;
        let is_held = |partition| self.stable_end_of(topic, partition) < self.end_of(topic, partition);
        while (0..partitions).any(is_held) && clock.monotonic() < until {
            pause();
        }
        self.committed(topic, partitions)
    }

    fn properties(&self) -> PathBuf {
        self.directory.path().join("server.properties")
    }

    /// Returns whether it started. It does not when a port is in use.
    fn run(&self) -> bool {
        let log = File::create(self.directory.path().join("log")).expect("the directory is ours");
        let errors = log.try_clone().expect("a file has several handles");
        let child = java()
            .arg("kafka.Kafka")
            .arg(self.properties())
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .spawn();
        *self.child() = Some(child.unwrap_or_else(|error| panic!("cannot run java: {error}. {INSTALL}")));
        // On a busy machine it takes minutes to read its logs again, and a second start would begin anew.
        for _ in 0..10 * POLLS_MAX {
            let ended = self.child().as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
            if ended {
                self.kill();
                return false;
            }
            if TcpStream::connect(self.address).is_ok() {
                return true;
            }
            pause();
        }
        self.kill();
        false
    }
}

impl Place<'_> {
    /// Starts the broker, which says that it is reached at the `advertised` addresses. `None` when another
    /// process has taken a port.
    fn start(&self, advertised: [SocketAddr; 2]) -> Option<KafkaBroker> {
        self.start_with(advertised, &[])
    }

    /// As [`Place::start`], with further arguments for the tool that makes its directory.
    fn start_with(&self, advertised: [SocketAddr; 2], arguments: &[String]) -> Option<KafkaBroker> {
        let directory = TempDir::new().expect("a test may make a temporary directory");
        let (address, controller) = (self.address, self.controller);
        let broker = KafkaBroker { directory, address, controller, child: Mutex::default() };
        let data = broker.directory.path().join("data");
        std::fs::write(broker.properties(), self.properties(advertised, &data))
            .expect("the directory is new");
        if arguments.is_empty() {
            format_by_copy(&data, self.node);
        } else {
            format_by_tool(&broker.properties(), arguments);
        }
        broker.run().then_some(broker)
    }

    fn properties(&self, [client, internal]: [SocketAddr; 2], data: &Path) -> String {
        let Place { node, address, controller, copies, more, .. } = self;
        let (roles, own) = match node {
            1 => ("broker,controller", format!(",CONTROLLER://{controller}")),
            _ => ("broker", String::new()),
        };
        format!(
            "process.roles={roles}\nnode.id={node}\ncontroller.quorum.voters=1@{controller}\n\
             listeners=CLIENT://{address},INTERNAL://{}{own}\n\
             advertised.listeners=CLIENT://{client},INTERNAL://{internal}\n\
             listener.security.protocol.map=CLIENT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
             inter.broker.listener.name=INTERNAL\ncontroller.listener.names=CONTROLLER\n\
             log.dirs={}\nauto.create.topics.enable=false\n\
             offsets.topic.replication.factor={copies}\noffsets.topic.num.partitions=2\n\
             transaction.state.log.replication.factor={copies}\ntransaction.state.log.min.isr=1\n\
             transaction.state.log.num.partitions=2\ndefault.replication.factor={copies}\n\
             group.initial.rebalance.delay.ms=0\n\
             transaction.abort.timed.out.transaction.cleanup.interval.ms=500\n\
             broker.session.timeout.ms=2000\nbroker.heartbeat.interval.ms=200\n\
             log.retention.ms=-1\nlog.cleaner.dedupe.buffer.size=4000000\nmetric.reporters=\n\
             leader.imbalance.check.interval.seconds=1\nleader.imbalance.per.broker.percentage=0\n{more}",
            self.internal,
            data.display()
        )
    }
}

impl Drop for KafkaBroker {
    #[allow(clippy::print_stderr, reason = "the output of a failed test is all that is left of its broker")]
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("the broker's log ends:\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "a real process lives on the real clock")]
fn pause() {
    std::thread::sleep(POLL);
}

/// Hands records to a producer, with the same time for all.
pub fn send(producer: &BaseProducer, topic: &str, records: &[Record<'_>]) {
    for (partition, key, value) in records {
        let mut record: BaseRecord<'_, str, str> = BaseRecord::to(topic).partition(*partition).key(key);
        record.payload = *value;
        record.timestamp = Some(1_700_000_000_000);
        producer.send(record).map_err(|(error, _)| error).expect("there is room");
    }
}

/// Gives rights to all clients, and with them takes the others away.
const ALLOW: &str = r#"
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.resource.*;

public class Allow {
    public static void main(String[] given) throws Exception {
        var resource = new ResourcePattern(ResourceType.valueOf(given[1]), given[2], PatternType.LITERAL);
        var rights = new ArrayList<AclBinding>();
        for (int at = 3; at < given.length; at++) {
            var operation = AclOperation.valueOf(given[at]);
            var who = new AccessControlEntry("User:ANONYMOUS", "*", operation, AclPermissionType.ALLOW);
            rights.add(new AclBinding(resource, who));
        }
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", given[0]))) {
            admin.createAcls(rights).all().get();
        }
    }
}
"#;

const INSTALL: &str = "Run: scripts/services install kafka";

/// Makes a broker's directory as Kafka's format tool does without further arguments, which saves a JVM.
fn format_by_copy(data: &Path, node: u32) {
    std::fs::create_dir(data).expect("the directory is new");
    let bootstrap = installed(".bootstrap");
    std::fs::copy(&bootstrap, data.join("bootstrap.checkpoint"))
        .unwrap_or_else(|error| panic!("cannot copy {}: {error}. {INSTALL}", bootstrap.display()));
    // The broker adds an id for the directory when it first starts.
    let identity = format!("version=1\ncluster.id={CLUSTER_ID}\nnode.id={node}\n");
    std::fs::write(data.join("meta.properties"), identity).expect("the directory is new");
}

fn format_by_tool(properties: &Path, arguments: &[String]) {
    let formatted = java()
        .args(["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c"])
        .arg(properties)
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    let formatted = formatted.unwrap_or_else(|error| panic!("cannot run java: {error}. {INSTALL}"));
    let said = String::from_utf8_lossy(&formatted.stderr);
    assert!(formatted.status.success(), "Kafka cannot make its directory: {said}");
}

/// The directory of Kafka's jars or, with a suffix, a file that `scripts/services` has prepared beside it.
fn installed(suffix: &str) -> PathBuf {
    let tools = std::env::var_os("WEIR_TOOLS").map(PathBuf::from);
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/weir-tools");
    tools.unwrap_or_else(home).join(format!("kafka-{VERSION}{suffix}"))
}

fn java() -> Command {
    let jars = installed("");
    assert!(jars.is_dir(), "Kafka is not in {}. {INSTALL}", jars.display());
    let mut command = Command::new("java");
    // Java ignores a cache that is missing or does not fit. Before Java 25, it may not know the option.
    command.arg("-XX:+IgnoreUnrecognizedVMOptions");
    command.arg(format!("-XX:AOTCache={}", installed(".aot").display()));
    command.args(JVM).arg("-cp").arg(jars.join("*"));
    command
}

fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    [(); N].map(|()| crate::reserved_address())
}
