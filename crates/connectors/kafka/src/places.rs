//! The topics of a source or sink, and the servers that it connects to (pure).

use weir_connector_api::places::{DataSet, Destination, Endpoint, Places};
use weir_connector_kit::pattern::is_pattern;
use weir_core::Settings;
use weir_formats::messages::{REGISTRY, registries};

use crate::keys::KEY_FORMAT;
use crate::login;

pub fn of(settings: &Settings<'_>) -> Places {
    let brokers = settings.required_texts("brokers").join(",");
    let brokers = brokers.split([',', ' ']).filter(|broker| !broker.trim().is_empty());
    let brokers = Vec::from_iter(brokers.map(|broker| Endpoint::parse(broker, 9092)));
    // A namespace has one broker. The least one does not depend on their order.
    let (least, regex) = (brokers.iter().flatten().min(), settings.text("topic_regex"));
    let topics = settings.required_texts("topic");
    // No other property names a server: those for brokers are refused, and librdkafka has no HTTP client.
    let issuer = settings.nested("properties").and_then(|properties| properties.text(login::ENDPOINT));
    let issuer = issuer.filter(|url| !url.is_empty() && !url.starts_with("file:"));
    Places::of(topics.iter().map(|name| topic(least, name, regex.as_deref())))
        .reaching("brokers", brokers.iter().cloned().map(Destination::server))
        .reaching(&format!("properties.{}", login::ENDPOINT), issuer.map(http))
        .reaching(REGISTRY, registries(settings))
        .reaching(
            &format!("{KEY_FORMAT}.{REGISTRY}"),
            settings.nested(KEY_FORMAT).iter().flat_map(registries),
        )
}

fn topic(broker: Option<&Endpoint>, name: &str, regex: Option<&str>) -> DataSet {
    let mut topic = DataSet::at("kafka", broker, regex.filter(|_| name == "*").unwrap_or(name));
    if is_pattern(name) {
        topic.patterns.push(regex::escape(name).replace(r"\*", ".*").replace(r"\?", "."));
        topic.patterns.extend(regex.map(str::to_owned));
    }
    topic
}

fn http(url: String) -> Destination {
    Destination::server(Endpoint::of_http(&url))
}
