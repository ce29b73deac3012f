//! The settings that both ends of Kafka share, and the errors of librdkafka in words that tell what to do.
//! `source_settings` and `sink_settings` read them; every client is made here.
//!
//! Secrets are references, `${env:NAME}` or `${file:PATH}`, which are looked up where the client is made. So
//! neither job graphs nor their metadata contain them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::ClientConfig;
use rdkafka::client::ClientContext;
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::{hosts, private};
use weir_core::Settings;
use weir_core::address::{AddressGuard, Reach, host_of};

use crate::java_properties::with_line_breaks;
use crate::login::{self, Login, renewal};
use crate::native::{self, NativeClient};

/// The brokers cannot be reached, or do not answer.
pub const UNREACHABLE: &str = "kafka-unreachable";
/// The brokers refuse the client, or what it wants to do.
pub const REFUSED: &str = "kafka-refused";
/// A topic does not exist, or was deleted or created again.
pub const TOPIC: &str = "kafka-topic";
/// Most events of a client that are served at once. Errors come behind all lines of its log.
const EVENTS_MAX: usize = 10_000;
/// Where most systems keep the authorities that they trust.
const AUTHORITIES: &str = "/etc/ssl/certs";
/// Longest wait for an answer.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Properties that would break what Weir promises, that have a setting of their own, or that load code into
/// the process as soon as they are set.
const OWNED: [&str; 20] = [
    "acks",
    "auto.offset.reset",
    "bootstrap.servers",
    "delivery.report.only.error",
    "enable.auto.commit",
    "enable.auto.offset.store",
    "enable.idempotence",
    "enable.partition.eof",
    "group.id",
    "group.instance.id",
    "isolation.level",
    "message.max.bytes",
    "metadata.broker.list",
    "partition.assignment.strategy",
    "partitioner",
    "plugin.library.paths",
    "request.required.acks",
    "ssl.engine.location",
    "ssl.providers",
    "transactional.id",
];
/// Properties that must be references to secrets.
const SECRET: [&str; 9] = [
    "sasl.aws.secret.access.key",
    "sasl.aws.session.token",
    "sasl.oauthbearer.assertion.private.key.passphrase",
    "sasl.oauthbearer.assertion.private.key.pem",
    "sasl.oauthbearer.client.secret",
    "sasl.password",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.keystore.password",
];

/// Second names of properties, and their first. librdkafka gets properties in no order, so that of two names
/// either could win.
const ALIASES: [(&str, &str); 9] = [
    ("compression.type", "compression.codec"),
    ("delivery.timeout.ms", "message.timeout.ms"),
    ("linger.ms", "queue.buffering.max.ms"),
    ("max.in.flight", "max.in.flight.requests.per.connection"),
    ("max.partition.fetch.bytes", "fetch.message.max.bytes"),
    ("retries", "message.send.max.retries"),
    ("sasl.mechanism", "sasl.mechanisms"),
    ("sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.id"),
    ("sasl.oauthbearer.client.credentials.client.secret", "sasl.oauthbearer.client.secret"),
];

/// The first name of a property.
pub fn first_name(name: &str) -> &str {
    ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, first)| first)
}

/// How brokers are reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// As `host:port`, separated by commas.
    pub brokers: String,
    /// Further properties by their librdkafka names, with references to secrets.
    pub properties: BTreeMap<String, String>,
}

impl Connection {
    /// Reads `brokers` and `properties`, after recording problems.
    pub fn read(settings: &Settings<'_>) -> Connection {
        let brokers = settings.texts("brokers").unwrap_or_default();
        if brokers.is_empty() {
            settings.problem("brokers", "is missing: expected brokers as 'host:port'");
        }
        let mut properties = BTreeMap::new();
        if let Some(given) = settings.nested("properties") {
            let names = settings.get("properties").and_then(|value| value.as_map());
            for name in names.into_iter().flat_map(|map| map.keys()) {
                let value = given.text(name).unwrap_or_default();
                if OWNED.contains(&name.as_str()) {
                    given.problem(name, "Weir sets it itself, or does not allow it");
                } else if SECRET.contains(&first_name(name)) && !value.starts_with("${") {
                    let cure = "job graphs are stored and shown: write ${env:NAME} or ${file:PATH}";
                    given.problem(name, cure);
                } else if !login::PROPERTIES.contains(&first_name(name))
                    && ClientConfig::new().set(name, plain(&value)).create_native_config().is_err()
                {
                    given.problem(name, "librdkafka does not know it, or refuses its value");
                }
                properties.insert(name.clone(), value);
            }
            settings.absorb(given.finish());
        }
        let connection = Connection { brokers: brokers.join(","), properties };
        // What a reference stands for is known only where a client is made.
        let is_open = |(name, value): (&String, &String)| {
            let decides = [login::MECHANISM, "security.protocol"].contains(&first_name(name))
                || login::PROPERTIES.contains(&first_name(name)) && !SECRET.contains(&first_name(name));
            decides && value.contains("${")
        };
        if !connection.properties.iter().any(is_open) {
            let properties =
                connection.properties.iter().map(|(name, value)| (first_name(name), value.clone()));
            if let Err(problem) = Login::of(&properties.collect(), &connection.hosts()) {
                settings.problem(&format!("properties.{}", problem.property), problem.reason);
            }
        }
        connection
    }

    /// A client that has logged in, if it needs a token. Blocks its thread then.
    ///
    /// **Errors**: those of [`Connection::config`]; librdkafka refuses a property; no token is issued.
    pub fn client<C: ClientContext, T: FromClientConfigAndContext<C> + NativeClient>(
        &self,
        context: C,
        defaults: &[(&str, &str)],
        owned: &[(&str, &str)],
    ) -> Result<Arc<T>> {
        let (mut config, login) = (self.config(defaults, owned)?, self.login()?);
        if login.is_some() {
            config.set(login::MECHANISM, "OAUTHBEARER");
        }
        let client =
            config.create_with_context(context).map_err(|error| failed("make a Kafka client", error))?;
        let client = Arc::new(client);
        login.map_or(Ok(()), |login| renewal::log_in(&login, &client))?;
        Ok(client)
    }

    /// A [`Connection::client`] that reads or asks.
    pub fn consumer(
        &self,
        defaults: &[(&str, &str)],
        owned: &[(&str, &str)],
    ) -> Result<Arc<BaseConsumer<Logged>>> {
        self.client(Logged::default(), defaults, owned)
    }

    /// Where its tokens come from, if it needs some.
    pub fn login(&self) -> Result<Option<Login>> {
        let mut properties = BTreeMap::new();
        for (name, value) in &self.properties {
            // A secret may change while the client lives.
            let is_secret = SECRET.contains(&first_name(name));
            properties.insert(first_name(name), if is_secret { value.clone() } else { with_secrets(value)? });
        }
        Login::of(&properties, &self.hosts()).map_err(|login::LoginProblem { property, reason }| {
            OperatorError::user(REFUSED, format!("the property {property}: {reason}"))
        })
    }

    /// A configuration with secrets looked up. Users may change the `defaults`, but not the `owned`
    /// properties.
    ///
    /// **Errors**: `kafka-refused` for a secret that is not there, and for a file or the number of a broker
    /// that jobs must not use.
    pub fn config(&self, defaults: &[(&str, &str)], owned: &[(&str, &str)]) -> Result<ClientConfig> {
        self.check_brokers(AddressGuard::check_number)?;
        let mut config = ClientConfig::new();
        defaults.iter().for_each(|(name, value)| _ = config.set(first_name(name), *value));
        config.set("bootstrap.servers", &self.brokers);
        // Without it a client asks every broker first, which takes half a second.
        config.set("enable.sparse.connections", "false");
        config.set_log_level(RDKafkaLogLevel::Warning);
        for (name, value) in &self.properties {
            if login::PROPERTIES.contains(&first_name(name)) {
                continue;
            }
            let filled = with_secrets(value)?;
            check_file(name, &filled)?;
            let filled = if name.ends_with(".pem") { with_line_breaks(&filled) } else { filled };
            config.set(first_name(name), filled);
        }
        // OpenSSL reads these variables itself. Without them it looks where it was built to be installed.
        let is_chosen = ["ssl.ca.location", "ssl.ca.pem"].iter().any(|name| config.get(name).is_some())
            || ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().any(|name| std::env::var_os(name).is_some());
        let protocol = config.get("security.protocol").unwrap_or_default().to_ascii_lowercase();
        if protocol.ends_with("ssl") && !is_chosen {
            config.set("ssl.ca.location", system_authorities(AUTHORITIES));
        }
        owned.iter().for_each(|(name, value)| _ = config.set(first_name(name), *value));
        Ok(config)
    }

    /// Checks what the names of the brokers resolve to. Blocks its thread.
    ///
    /// **Errors**: `kafka-refused`.
    pub fn check_names(&self) -> Result<()> {
        self.check_brokers(hosts::check)
    }

    fn check_brokers(&self, check: fn(&AddressGuard, &str) -> Result<(), String>) -> Result<()> {
        let checked = hosts::guard(Reach::Private)
            .and_then(|guard| self.hosts().into_iter().try_for_each(|host| check(&guard, host)))
            .and_then(|()| self.brokers.split([',', ' ']).try_for_each(check_form));
        checked.map_err(|reason| OperatorError::user(REFUSED, format!("cannot use the brokers: {reason}")))
    }

    fn hosts(&self) -> Vec<&str> {
        // librdkafka also takes spaces between brokers, and `protocol://host:port/anything`.
        let brokers = self.brokers.split([',', ' ']).filter(|broker| !broker.is_empty());
        let brokers = brokers.map(|broker| broker.split_once("://").map_or(broker, |(_, rest)| rest));
        brokers.filter_map(|broker| broker.split('/').next()).map(host_of).collect()
    }
}

/// Refuses a broker in which librdkafka might find another host than the guards do: it cuts names at a `]`,
/// and at 255 bytes.
fn check_form(broker: &str) -> Result<(), String> {
    let address = broker.split_once("://").map_or(broker, |(_, rest)| rest.split('/').next().unwrap_or(rest));
    let address = address.trim_end().trim_end_matches('/');
    let is_number = |host: &str| {
        let (number, zone) = host.split_once('%').filter(|_| host.contains(':')).unwrap_or((host, ""));
        number.parse::<std::net::IpAddr>().is_ok() && zone.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
    let is_name =
        host.len() <= 253 && host.chars().all(|of| of.is_ascii_alphanumeric() || "._-".contains(of));
    let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_host = is_name || is_number(in_brackets.unwrap_or(host));
    match is_number(address) || is_host && port.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Ok(()),
        false => Err(format!("'{broker}' is not 'host:port'")),
    }
}

/// The `ssl.ca.location` for the authorities of the system. From a directory with hashed names OpenSSL reads
/// the one that it needs. With `probe`, each new client parses a bundle of all.
fn system_authorities(directory: &str) -> &str {
    let is_hashed =
        |file: std::fs::DirEntry| Path::new(&file.file_name()).extension().is_some_and(|end| end == "0");
    let has_hashed = std::fs::read_dir(directory).is_ok_and(|files| files.flatten().any(is_hashed));
    if has_hashed { directory } else { "probe" }
}

/// Checks the file of a property that names one, before librdkafka opens it. That reports what is missing,
/// and reads only certificates from a directory.
fn check_file(name: &str, path: &str) -> Result<()> {
    let names_file = [".location", ".file", ".keytab"].iter().any(|ending| name.ends_with(ending));
    if !names_file || !std::fs::metadata(path).is_ok_and(|metadata| !metadata.is_dir()) {
        return Ok(());
    }
    let unreadable =
        |error| OperatorError::user(REFUSED, format!("the file of '{name}' cannot be read: {error}"));
    // The file of an OAuth assertion is sent as it is.
    let is_sent = name.ends_with(".file") && !name.ends_with(".key.file");
    let read = if is_sent { private::read_secret } else { private::read_key };
    read(path).map(drop).map_err(unreadable)
}

/// The value with a stand-in for each secret, to check its name and form.
fn plain(value: &str) -> String {
    if value.contains("${") { "0".to_owned() } else { value.to_owned() }
}

/// Replaces `${env:NAME}` and `${file:PATH}`.
pub fn with_secrets(text: &str) -> Result<String> {
    let (mut filled, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        let Some((reference, next)) = after.split_once('}') else { break };
        filled += before;
        filled += &secret(reference)?;
        rest = next;
    }
    Ok(filled + rest)
}

fn secret(reference: &str) -> Result<String> {
    let missing = |reason: String| {
        OperatorError::user(REFUSED, format!("the secret '${{{reference}}}' cannot be read: {reason}"))
    };
    weir_connector_kit::secret::look_up(reference).map_err(missing)
}

/// Passes the log of librdkafka on, and remembers the last error of a connection. A call with a wrong
/// password only times out; the reason comes as an event.
#[derive(Clone, Debug, Default)]
pub struct Logged {
    heard: Arc<Mutex<HeardErrors>>,
}

#[derive(Debug, Default)]
struct HeardErrors {
    last: Option<(KafkaError, String)>,
    /// Their codes since events were last served. A refused client tries some ten times a second.
    codes: Vec<Option<Code>>,
}

impl Logged {
    /// Hears the events that wait in a client. Its `poll` serves one.
    pub fn serve(&self, client: &rdkafka::client::Client<impl ClientContext>, mut poll: impl FnMut()) {
        self.heard.lock().codes.clear();
        (0..native::event_count(client).min(EVENTS_MAX)).for_each(|_| poll());
    }

    /// Why a call has failed: the last error of a connection, or else that of the call.
    pub fn failed(&self, what: &str, error: KafkaError) -> OperatorError {
        match self.heard.lock().last.take() {
            Some((cause, reason)) if is_timeout(&error) => {
                let code = cause.rdkafka_error_code();
                of_code(code, format!("cannot {what}: {}: {reason}", said(&error)))
            }
            _ => failed(what, error),
        }
    }
}

/// A client that ends on a thread which may block: that can take seconds, and others would have to wait.
pub struct EndsElsewhere<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> EndsElsewhere<T> {
    /// Takes a client.
    pub fn new(client: T) -> Self {
        EndsElsewhere(Some(client))
    }
}

impl<T: Send + 'static> Deref for EndsElsewhere<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("it is taken out only at the end")
    }
}

impl<T: Send + 'static> Drop for EndsElsewhere<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(move || drop(client))),
            Err(_) => drop(client),
        }
    }
}

/// An error of a blocking call. Looks for the reason among the errors of connections, which nobody has read
/// yet.
pub fn explained(client: &BaseConsumer<Logged>, what: &str, error: KafkaError) -> OperatorError {
    client.context().serve(client.client(), || drop(client.poll(Duration::ZERO)));
    client.context().failed(what, error)
}

/// Whether a call has waited in vain, for a reason that it does not know.
fn is_timeout(error: &KafkaError) -> bool {
    let code = match error {
        KafkaError::Transaction(error) => Some(error.code()),
        other => other.rdkafka_error_code(),
    };
    let codes = [Code::OperationTimedOut, Code::BrokerTransportFailure, Code::AllBrokersDown];
    code.is_some_and(|code| codes.contains(&code))
}

impl ClientContext for Logged {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        // A sink makes new clients for each checkpoint, and each would complain of the same properties.
        static COMPLAINTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
        if facility == "CONFWARN" && !COMPLAINTS.lock().insert(message.to_owned()) {
            return;
        }
        match level {
            // The same text comes as an error.
            RDKafkaLogLevel::Error if facility == "FAIL" => tracing::debug!(facility, "Kafka: {message}"),
            RDKafkaLogLevel::Emerg
            | RDKafkaLogLevel::Alert
            | RDKafkaLogLevel::Critical
            | RDKafkaLogLevel::Error => tracing::error!(facility, "Kafka: {message}"),
            RDKafkaLogLevel::Warning => tracing::warn!(facility, "Kafka: {message}"),
            _ => tracing::debug!(facility, "Kafka: {message}"),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let (mut heard, code) = (self.heard.lock(), error.rdkafka_error_code());
        if code == Some(Code::Authentication) {
            renewal::note_refusal();
        }
        // That all brokers are down follows from the error before it, which says why. And a refusal says more
        // than that another address of the broker is closed.
        let says_less = heard.last.is_some() && code == Some(Code::AllBrokersDown)
            || !is_refusal(code) && heard.codes.iter().copied().any(is_refusal);
        if !heard.codes.contains(&code) {
            tracing::warn!(error = said(&error), "Kafka: {reason}");
            heard.codes.push(code);
        }
        if !says_less {
            heard.last = Some((error, reason.to_owned()));
        }
    }
}

impl ConsumerContext for Logged {}

/// What an error says, without the names of the library's types, and without the values of properties.
pub fn said(error: &KafkaError) -> String {
    match error {
        KafkaError::ClientConfig(_, _, name, _) => format!("the value of '{name}' is not allowed"),
        KafkaError::ClientCreation(text) => text.clone(),
        KafkaError::Transaction(error) => error.string(),
        other => other.rdkafka_error_code().map_or_else(|| other.to_string(), |code| code.to_string()),
    }
}

/// An error of a client. `what` says what it was doing, like `list the partitions of 'trucks'`.
pub fn failed(what: &str, error: KafkaError) -> OperatorError {
    let code = match &error {
        KafkaError::Transaction(error) => Some(error.code()),
        other => other.rdkafka_error_code(),
    };
    let message = format!("cannot {what}: {}", said(&error));
    match &error {
        // Their text has the values of properties.
        KafkaError::ClientConfig(..) | KafkaError::ClientCreation(_) => OperatorError::user(REFUSED, message),
        _ => of_code(code, message).because(error),
    }
}

/// Whether the brokers do not accept the client, or the client not the brokers.
fn is_refusal(code: Option<Code>) -> bool {
    matches!(
        code,
        Some(
            Code::TopicAuthorizationFailed
                | Code::GroupAuthorizationFailed
                | Code::ClusterAuthorizationFailed
                | Code::TransactionalIdAuthorizationFailed
                | Code::SaslAuthenticationFailed
                | Code::Authentication
                | Code::SSL
        )
    )
}

/// An error with a code of Kafka: which page explains it, and whether a restart can help.
pub fn of_code(code: Option<Code>, message: String) -> OperatorError {
    match code {
        _ if is_refusal(code) => OperatorError::external(REFUSED, message),
        // The same record would be refused again and again.
        Some(Code::MessageSizeTooLarge | Code::InvalidRecord | Code::InvalidTimestamp) => {
            OperatorError::external(REFUSED, message).permanent()
        }
        Some(Code::InvalidTransactionTimeout) => {
            let cure =
                "the brokers allow less (transaction.max.timeout.ms): set properties, transaction.timeout.ms";
            OperatorError::external(REFUSED, format!("{message}; {cure}")).permanent()
        }
        Some(
            Code::UnknownTopic
            | Code::UnknownPartition
            | Code::UnknownTopicOrPartition
            | Code::UnknownTopicId,
        ) => OperatorError::external(TOPIC, message).permanent(),
        _ => OperatorError::external(UNREACHABLE, message),
    }
}

#[cfg(test)]
mod tests {
    use weir_core::Value;

    use super::*;

    fn read(properties: &[(&str, &str)]) -> (Connection, Vec<String>) {
        let properties = properties.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
        let map = BTreeMap::from([
            ("brokers".to_owned(), Value::from("a:9092")),
            ("properties".to_owned(), Value::Map(properties.collect())),
        ]);
        let settings = Settings::new("in", &map);
        let read = Connection::read(&settings);
        (read, settings.finish().iter().map(ToString::to_string).collect())
    }

    #[test]
    fn properties_that_weir_or_librdkafka_do_not_take_are_refused() {
        let (_, problems) = read(&[
            ("group.id", "g"),
            ("sasl.mechanism", "PLAIN"),
            ("fetch.min.byte", "1"),
            ("plugin.library.paths", "/tmp/x.so"),
            ("sasl.password", "hunter2"),
        ]);
        expect_test::expect![[r#"
            operator 'in', properties.fetch.min.byte: librdkafka does not know it, or refuses its value
            operator 'in', properties.group.id: Weir sets it itself, or does not allow it
            operator 'in', properties.plugin.library.paths: Weir sets it itself, or does not allow it
            operator 'in', properties.sasl.password: job graphs are stored and shown: write ${env:NAME} or ${file:PATH}"#]]
        .assert_eq(&problems.join("\n"));
    }

    /// Records have their partition before librdkafka sees them, so its partitioner would do nothing.
    #[test]
    fn keys_in_plain_text_and_partitioners_are_refused() {
        let key = "sasl.oauthbearer.assertion.private.key";
        for name in [format!("{key}.passphrase"), format!("{key}.pem")] {
            assert!(read(&[(&name, "hunter2")]).1.concat().contains("write ${env:NAME}"), "{name}");
        }
        assert!(read(&[("partitioner", "consistent")]).1.concat().contains("Weir sets it itself"));
    }

    #[test]
    fn second_name_of_a_property_counts_as_its_first() {
        let (connection, _) = read(&[("linger.ms", "7")]);
        let config = connection.config(&[("queue.buffering.max.ms", "100")], &[]).expect("no secrets");
        assert_eq!((config.get("queue.buffering.max.ms"), config.get("linger.ms")), (Some("7"), None));
        let (_, problems) = read(&[("sasl.oauthbearer.client.credentials.client.secret", "hunter2")]);
        assert!(problems.concat().contains("write ${env:NAME}"), "{problems:?}");
    }

    #[test]
    fn secrets_are_looked_up_when_a_client_is_made() {
        weir_connector_kit::secret::trust_jobs();
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "pass word\n").expect("writes");
        let reference = format!("${{file:{}}}y", file.path().display());
        let (connection, problems) = read(&[("sasl.password", &reference)]);
        assert_eq!((problems, connection.properties["sasl.password"].as_str()), (vec![], reference.as_str()));
        let config = connection.config(&[], &[]).expect("the secret is there");
        assert_eq!(config.get("sasl.password"), Some("pass wordy"));
        let (connection, _) = read(&[("sasl.password", "${env:WEIR_TEST_NO_SUCH_SECRET}")]);
        let error = connection.config(&[], &[]).expect_err("there is none");
        assert_eq!((error.code, error.message.contains("WEIR_TEST_NO_SUCH_SECRET")), (REFUSED, true));
    }

    #[test]
    fn tls_trusts_the_authorities_of_the_system_unless_others_are_named() {
        let trusted = |more: &[(&str, &str)]| {
            let config = read(&[&[("security.protocol", "SSL")], more].concat()).0.config(&[], &[]);
            config.expect("no secrets").get("ssl.ca.location").map(str::to_owned)
        };
        let is_in_environment =
            ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().any(|name| std::env::var_os(name).is_some());
        assert_eq!(trusted(&[]).as_deref(), (!is_in_environment).then(|| system_authorities(AUTHORITIES)));
        assert_eq!(trusted(&[("ssl.ca.location", "/own")]).as_deref(), Some("/own"));
        assert_eq!(trusted(&[("ssl.ca.pem", "own")]), None);
        let scratch = tempfile::tempdir().expect("a directory");
        let directory = scratch.path().to_str().expect("a text");
        std::fs::write(scratch.path().join("ca-bundle.crt"), "").expect("writes");
        assert_eq!(system_authorities(directory), "probe");
        std::fs::write(scratch.path().join("002c0b4f.0"), "").expect("writes");
        assert_eq!(system_authorities(directory), directory);
    }

    #[test]
    fn login_is_checked_at_submission_unless_a_reference_hides_it() {
        let problems =
            |mechanism| read(&[("security.protocol", "sasl_ssl"), ("sasl.mechanism", mechanism)]).1;
        let said = problems("GSSAPI").concat();
        assert!(said.starts_with("operator 'in', properties.sasl.mechanism: Kerberos"), "{said}");
        assert_eq!(problems("${env:MECHANISM}"), [""; 0]);
        assert!(read(&[("sasl.aws.secret.access.key", "hunter2")]).1.concat().contains("write ${env:NAME}"));
    }

    /// A configuration connects to nothing.
    #[test]
    fn broker_names_only_one_host() {
        for broker in ["", "k_1.example", "k:9092", "[::1]:9092", "[::1]", "::1", "SSL://10.0.0.5:9093/path"]
        {
            assert_eq!(check_form(broker), Ok(()), "{broker}");
        }
        assert_eq!(["k:9092/", "k:9092\n", "[fe80::1%eth0]:9092"].map(check_form), [Ok(()), Ok(()), Ok(())]);
        let long = format!("{}.example:1", "a".repeat(250));
        for broker in ["10.0.0.5]x:.example:9098", "[10.0.0.5]x.example:1", "k/x.example:1", "k:1x", &long] {
            assert!(check_form(broker).is_err(), "{broker}");
        }
    }

    #[test]
    fn metadata_service_is_no_broker() {
        for (is_allowed, brokers) in [
            (true, "127.0.0.1:9092,10.0.0.1:9092,[::1]:9092"),
            (false, "10.0.0.1:9092,169.254.169.254:80"),
            (false, "10.0.0.1:9092 plaintext://169.254.169.254/x"),
        ] {
            let connection = Connection { brokers: brokers.to_owned(), properties: BTreeMap::new() };
            assert_eq!(connection.config(&[], &[]).is_ok(), is_allowed, "{brokers}");
        }
    }
}
