//! The properties of Kafka's Java client and of Flink's source that librdkafka spells otherwise, or lacks
//! (pure). Logins are in `jaas.rs`.

use weir_connector_spec::Takes::{Choice, Ignored, Refused, Text};
use weir_connector_spec::{Result, Setting, SqlTable, option};

const TRUSTSTORE: &str = "properties.ssl.truststore.location";
/// Its format, which is JKS unless this is set.
const TRUSTSTORE_TYPE: &str = "properties.ssl.truststore.type";
const TRUSTED_CERTIFICATES: &str = "properties.ssl.truststore.certificates";
const KEYSTORE: &str = "properties.ssl.keystore.location";
const KEYSTORE_TYPE: &str = "properties.ssl.keystore.type";
const CERTIFICATE_CHAIN: &str = "properties.ssl.keystore.certificate.chain";
const PRIVATE_KEY: &str = "properties.ssl.keystore.key";
const NAME_CHECK: &str = "properties.ssl.endpoint.identification.algorithm";
const ENABLED_PROTOCOLS: &str = "properties.ssl.enabled.protocols";
const CLIENT_ID_PREFIX: &str = "properties.client.id.prefix";

/// They come before the option that passes all other properties on.
pub const OPTIONS: &[Setting] = &[
    option(TRUSTSTORE, Text, "Sets the property `ssl.ca.location`. It needs the type `PEM`."),
    option(TRUSTSTORE_TYPE, Choice(&["PEM"]), "JKS and PKCS12 are not read."),
    option(TRUSTED_CERTIFICATES, Text, "Sets the property `ssl.ca.pem`."),
    option("properties.ssl.truststore.*", Refused, "write 'properties.ssl.ca.location', with a file in PEM"),
    option(KEYSTORE, Text, "A file with the client's key and certificate."),
    option(KEYSTORE_TYPE, Choice(&["PKCS12", "PEM"]), "The format of that file.").or("PKCS12"),
    option(CERTIFICATE_CHAIN, Text, "Sets the property `ssl.certificate.pem`."),
    option(PRIVATE_KEY, Text, "Sets the property `ssl.key.pem`.").secret(),
    option(NAME_CHECK, Text, "Empty or `none`: the names in the brokers' certificates are not checked."),
    option(ENABLED_PROTOCOLS, Text, "Must include `TLSv1.2`. The newest version that a broker has is used."),
    option(CLIENT_ID_PREFIX, Text, "Sets the property `client.id`, unless that is given."),
    // They tune the client for Java, or Weir sets them as its guarantees need.
    option("properties.acks", Ignored, ""),
    option("properties.buffer.memory", Ignored, ""),
    option("properties.default.api.timeout.ms", Ignored, ""),
    option("properties.enable.auto.commit", Ignored, ""),
    option("properties.enable.idempotence", Ignored, ""),
    option("properties.fetch.max.wait.ms", Ignored, ""),
    option("properties.flink.*", Ignored, ""),
    option("properties.max.block.ms", Ignored, ""),
    option("properties.max.poll.records", Ignored, ""),
    option("properties.metric.reporters", Ignored, ""),
    option("properties.metrics.*", Ignored, ""),
    option("properties.partition.discovery.interval.ms", Ignored, ""),
    option("properties.receive.buffer.bytes", Ignored, ""),
    option("properties.register.*.metrics", Ignored, ""),
    option("properties.send.buffer.bytes", Ignored, ""),
    option("properties.ssl.protocol", Ignored, ""),
    option("properties.*serializer", Ignored, ""),
];

/// A property of librdkafka that an option stands for.
#[derive(Debug)]
pub struct Translated {
    /// The key of the option.
    pub option: &'static str,
    /// The name in librdkafka.
    pub name: &'static str,
    /// The value there.
    pub value: String,
}

/// The properties that such options of a table stand for.
///
/// **Errors**: an option cannot be followed, or the table has the property under both names.
pub fn translate(table: &SqlTable<'_>) -> Result<Vec<Translated>> {
    if table.option(TRUSTSTORE).is_some() && table.option(TRUSTSTORE_TYPE).is_none() {
        let reason = format!("JKS is not read: name a file in PEM, and set '{TRUSTSTORE_TYPE}' = 'PEM'");
        return Err(table.wrong(TRUSTSTORE, reason));
    }
    if table.option(ENABLED_PROTOCOLS).is_some() && !table.items(ENABLED_PROTOCOLS).contains(&"TLSv1.2") {
        let reason = "the client cannot rule out TLS 1.2: add 'TLSv1.2', and let the brokers demand more";
        return Err(table.wrong(ENABLED_PROTOCOLS, reason));
    }
    let mut names = vec![
        (TRUSTSTORE, "ssl.ca.location"),
        (TRUSTED_CERTIFICATES, "ssl.ca.pem"),
        (CERTIFICATE_CHAIN, "ssl.certificate.pem"),
        (PRIVATE_KEY, "ssl.key.pem"),
        (NAME_CHECK, "ssl.endpoint.identification.algorithm"),
    ];
    match table.option(KEYSTORE_TYPE) {
        Some("PEM") => names.extend([(KEYSTORE, "ssl.certificate.location"), (KEYSTORE, "ssl.key.location")]),
        _ => names.push((KEYSTORE, "ssl.keystore.location")),
    }
    if table.option("properties.client.id").is_none() {
        names.push((CLIENT_ID_PREFIX, "client.id"));
    }
    let mut translated = Vec::new();
    for (option, name) in names {
        let Some(given) = table.option(option) else { continue };
        let direct = format!("properties.{name}");
        if direct != option && table.option(&direct).is_some() {
            return Err(table.wrong(option, format!("leave out either this or '{direct}'")));
        }
        let value = match option {
            NAME_CHECK if given.trim().is_empty() => "none".to_owned(),
            _ => given.to_owned(),
        };
        translated.push(Translated { option, name, value });
    }
    Ok(translated)
}

/// A text in PEM with the line breaks that OpenSSL needs. Java also takes spaces in their place.
pub fn with_line_breaks(pem: &str) -> String {
    const DASHES: &str = "-----";
    // The headers of a key in OpenSSL's older form have spaces of their own. Java does not read that form.
    if !pem.contains(DASHES) || pem.contains("Proc-Type:") {
        return pem.to_owned();
    }
    let mut lines = Vec::new();
    for piece in pem.split(DASHES) {
        match piece.starts_with("BEGIN ") || piece.starts_with("END ") {
            true => lines.push(format!("{DASHES}{piece}{DASHES}")),
            false => lines.extend(piece.split_whitespace().map(str::to_owned)),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_on_one_line_gets_its_line_breaks() {
        let usual = "-----BEGIN CERTIFICATE-----\nTUlJ\nQg==\n-----END CERTIFICATE-----\n".repeat(2);
        assert_eq!(with_line_breaks(&usual.replace('\n', " ")), usual);
        assert_eq!(with_line_breaks(&usual), usual);
    }
}
