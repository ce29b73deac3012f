//! The options that each connector and each format knows, and the check of a table against them. The session
//! calls it when a table is declared. It must not know what an option becomes.

use Takes::{Any, Ignored, OneOf, Refused, Required};
use weir_core::settings::nearest;

use super::{connector, directory_columns, formats, jaas, option, physical, refused, wrong};
use crate::catalog::Table;
use crate::problem::SqlProblem;

/// What an option takes.
#[derive(Clone, Copy)]
enum Takes {
    /// What the connector accepts when a job is planned.
    Any,
    /// The same, and it must be given.
    Required,
    OneOf(&'static [&'static str]),
    /// Anything: it tunes a part of Flink that Weir does not have.
    Ignored,
    /// Nothing, because to ignore it would give other results. With the cure.
    Refused(&'static str),
}

/// Names of options, in which a `*` stands for any text. The first one that matches counts.
type Options = &'static [(&'static str, Takes)];

const BOOLEAN: Takes = OneOf(&["true", "false"]);
const FALSE: Takes = OneOf(&["false"]);
const KEY_FORMATS: &[&str] = &["json", "csv", "avro-confluent", "raw"];

const CONNECTORS: [(&str, &[Options]); 11] = [
    ("blackhole", &[WRITTEN]),
    ("datagen", &[READ, DATAGEN]),
    ("filesystem", &[READ, WRITTEN, LOOKUP, FILESYSTEM]),
    ("fleet", &[READ, FLEET]),
    ("hash", &[WRITTEN]),
    ("http", &[WRITTEN, HTTP]),
    ("kafka", &[READ, WRITTEN, KAFKA]),
    ("nexmark", &[READ, NEXMARK]),
    ("print", &[WRITTEN, &[("print-identifier", Any), ("standard-error", FALSE)]]),
    ("redis", &[WRITTEN, LOOKUP, REDIS]),
    (
        "upsert-kafka",
        &[
            READ,
            WRITTEN,
            &[("key.fields", Refused("the key is the PRIMARY KEY"))],
            KAFKA,
            // After `KAFKA`, which says what it may be.
            &[("key.format", Required)],
        ],
    ),
];

const ALL: Options = &[("connector", Any), ("weir.*", Any)];
const READ: Options = &[
    ("scan.parallelism", Any),
    ("scan.watermark.idle-timeout", Any),
    ("scan.watermark.emit.strategy", OneOf(&["on-periodic", "on-event"])),
    ("scan.watermark.alignment.group", Any),
    ("scan.watermark.alignment.max-drift", Any),
    ("scan.watermark.alignment.update-interval", Ignored),
];
const WRITTEN: Options =
    &[("sink.parallelism", Any), ("sink.on-conflict", OneOf(&["error", "first", "newest"]))];
const LOOKUP: Options = &[("lookup.*", Any)];
const FILESYSTEM: Options = &[
    ("path", Required),
    ("format", Required),
    ("source.monitor-interval", Any),
    ("sink.rolling-policy.file-size", Any),
    ("sink.rolling-policy.rollover-interval", Any),
    ("sink.rolling-policy.check-interval", Ignored),
    ("sink.rolling-policy.inactivity-interval", Ignored),
    ("sink.partition-commit.*", Ignored),
    ("sink.shuffle-by-partition.enable", Ignored),
    ("source.report-statistics", Ignored),
    ("partition.*", Ignored),
    ("auto-compaction", Ignored),
    ("compaction.*", Ignored),
];
const KAFKA: Options = &[
    ("topic", Any),
    ("topic-pattern", Any),
    ("format", Any),
    ("value.format", Any),
    ("value.fields-include", OneOf(&["ALL", "EXCEPT_KEY"])),
    ("key.format", OneOf(KEY_FORMATS)),
    ("key.fields", Any),
    ("key.fields-prefix", Any),
    ("properties.bootstrap.servers", Required),
    ("properties.group.id", Any),
    ("properties.auto.offset.reset", OneOf(&["earliest", "latest", "none"])),
    ("properties.enable.auto.commit", Ignored),
    (jaas::KEY, Any),
    ("properties.ssl.truststore.*", Refused("write 'properties.ssl.ca.location', with a file in PEM")),
    // Only the client for Java has these, or Weir sets them as its guarantees need.
    ("properties.acks", Ignored),
    ("properties.buffer.memory", Ignored),
    ("properties.enable.idempotence", Ignored),
    ("properties.fetch.max.wait.ms", Ignored),
    ("properties.flink.*", Ignored),
    ("properties.max.block.ms", Ignored),
    ("properties.max.poll.records", Ignored),
    ("properties.max.request.size", Ignored),
    ("properties.partition.discovery.interval.ms", Ignored),
    ("properties.*serializer", Ignored),
    ("properties.*", Any),
    (
        "scan.startup.mode",
        OneOf(&["group-offsets", "earliest-offset", "latest-offset", "timestamp", "specific-offsets"]),
    ),
    ("scan.startup.specific-offsets", Any),
    ("scan.startup.timestamp-millis", Any),
    ("scan.bounded.mode", OneOf(&["unbounded", "latest-offset", "timestamp", "specific-offsets"])),
    ("scan.bounded.specific-offsets", Any),
    ("scan.bounded.timestamp-millis", Any),
    ("scan.topic-partition-discovery.interval", Any),
    ("sink.delivery-guarantee", OneOf(&["at-least-once", "exactly-once", "none"])),
    ("sink.partitioner", Ignored),
    ("sink.transactional-id-prefix", Ignored),
    ("sink.transaction-naming-strategy", Ignored),
    ("sink.buffer-flush.*", Ignored),
];
const DATAGEN: Options = &[
    ("rows-per-second", Any),
    ("number-of-rows", Any),
    ("seed", Any),
    ("start", Any),
    ("fields.*.kind", OneOf(&["random", "sequence"])),
    ("fields.*.min", Any),
    ("fields.*.max", Any),
    ("fields.*.max-past", Any),
    ("fields.*.length", Any),
    ("fields.*.var-len", BOOLEAN),
    ("fields.*.start", Any),
    ("fields.*.end", Any),
    ("fields.*.null-rate", Any),
];
const NEXMARK: Options = &[
    ("table", OneOf(&["person", "auction", "bid"])),
    ("events", Required),
    ("rate", Any),
    ("pace", Any),
    ("live-since-ms", Any),
];
const FLEET: Options = &[
    ("seed", Any),
    ("trucks", Any),
    ("regions", Any),
    ("duration", Any),
    ("reports", Any),
    ("start", Any),
    ("report-interval", Any),
    ("disorder-max", Any),
    ("duplicates", Any),
    ("stored-and-forwarded", Any),
    ("malformed", Any),
    ("silent", Any),
    ("delayed", Any),
    ("speedup", Any),
    ("pace", Any),
    ("truth-path", Any),
];
const REDIS: Options = &[
    ("url", Required),
    ("user", Any),
    ("password", Any),
    ("certificate", Any),
    ("timeout", Any),
    ("pipeline", Any),
    ("key-prefix", Any),
    ("format", OneOf(&["hash", "json"])),
    ("ttl", Any),
    ("commands", Any),
];
const HTTP: Options = &[
    ("url", Required),
    ("method", Any),
    ("format", OneOf(&["json"])),
    ("headers.*", Any),
    ("body", Any),
    ("idempotency-key", Any),
    ("idempotency-header", Any),
    ("order-key", Any),
    ("in-flight", Any),
    ("rate", Any),
    ("timeout", Any),
    ("attempts", Any),
    ("give-up-after", Any),
    ("retry-statuses", Any),
    ("buffer-bytes", Any),
];

const JSON: Options = &[
    ("ignore-parse-errors", BOOLEAN),
    ("timestamp-format.standard", OneOf(&["SQL", "ISO-8601"])),
    ("fail-on-missing-field", FALSE),
    ("encode.ignore-null-fields", FALSE),
    ("encode.decimal-as-plain-number", Ignored),
    ("decode.json-parser.enabled", Ignored),
    ("map-null-key.*", Ignored),
];
const CSV: Options = &[
    ("field-delimiter", Any),
    ("null-literal", Any),
    ("ignore-parse-errors", BOOLEAN),
    ("array-element-delimiter", Any),
    ("quote-character", Any),
    ("disable-quote-character", BOOLEAN),
    ("allow-comments", BOOLEAN),
    ("escape-character", Any),
    ("write-bigdecimal-in-scientific-notation", Ignored),
];
const REGISTRY: Options = &[
    ("url", Any),
    ("schema-registry.url", Any),
    ("subject", Any),
    ("removed-columns", Any),
    ("accepted-versions", Any),
    ("basic-auth.credentials-source", OneOf(&["USER_INFO"])),
    ("basic-auth.user-info", Any),
    ("bearer-auth.credentials-source", OneOf(&["STATIC_TOKEN"])),
    ("bearer-auth.token", Any),
];

/// The names that older versions of Flink had for options.
const OLDER: [(&str, &str); 4] = [
    ("connector.type", "connector"),
    ("connector.path", "path"),
    ("format.type", "format"),
    ("sink.semantic", "sink.delivery-guarantee"),
];

/// The table with the newest names of its options, and with choices in the case in which they are listed.
pub fn in_usual_spelling(mut table: Table) -> Table {
    for (older, newest) in OLDER {
        if !table.options.contains_key(newest)
            && let Some(value) = table.options.remove(older)
        {
            table.options.insert(newest.to_owned(), value);
        }
    }
    // What is wrong with the connector or the format is reported by `check`.
    let Ok(known) = known(&table) else { return table };
    for (key, (value, _)) in &mut table.options {
        if let Some((_, OneOf(words))) = known.iter().find(|(name, _)| matches(name, key))
            && let Some(word) = words.iter().find(|word| word.eq_ignore_ascii_case(value))
        {
            *value = (*word).to_owned();
        }
    }
    table
}

/// The options of a format, without its name before them.
fn of_format(format: &str) -> &'static [Options] {
    match format {
        "json" => &[JSON],
        "debezium-json" => &[JSON, &[("schema-include", BOOLEAN)]],
        "debezium-avro" => &[],
        "csv" => &[CSV],
        "raw" => &[&[("charset", OneOf(&["UTF-8"]))]],
        "avro" => &[&[("codec", OneOf(&["null", "deflate", "zstandard"]))]],
        "parquet" => &[&[("utc-timezone", OneOf(&["true"])), ("compression", Ignored)]],
        _ => &[REGISTRY],
    }
}

/// Checks the options of a table. Returns the problems, and warnings of options without an effect.
pub fn check(table: &Table) -> (Vec<SqlProblem>, Vec<SqlProblem>) {
    let known = match known(table) {
        Ok(known) => known,
        Err(problem) => return (vec![problem], Vec::new()),
    };
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for (key, (value, _)) in &table.options {
        match known.iter().find(|(name, _)| matches(name, key)).map(|(_, takes)| *takes) {
            None => problems.push(unknown(table, key, &known)),
            Some(OneOf(words)) if !words.contains(&value.as_str()) => {
                let reason = format!("'{value}' is not supported; expected '{}'", words.join("' or '"));
                problems.push(wrong(table, key, reason).near(value, words.iter().copied()));
            }
            Some(Refused(cure)) => problems.push(wrong(table, key, format!("it is not supported: {cure}"))),
            Some(Ignored) => warnings.push(wrong(table, key, "it has no effect")),
            Some(_) => {}
        }
    }
    for (name, _) in known.iter().filter(|(_, takes)| matches!(takes, Required)) {
        let is_misspelled = problems.iter().any(|problem| problem.nearest.as_ref() == Some(name));
        if option(table, name).is_none() && !is_misspelled {
            problems.push(wrong(table, name, "the option is missing"));
        }
    }
    if matches!(connector(table), "kafka" | "upsert-kafka") {
        problems.extend(jaas::properties(table).err());
    }
    if directory_columns(table).len() < table.partitioned_by.len() {
        let reason = "PARTITIONED BY has no effect: only files on a file system are put into directories";
        warnings.push(refused(table, reason));
    }
    problems.sort_by_key(|problem| problem.position);
    (problems, warnings)
}

/// Whether an option has no effect.
pub(super) fn is_ignored(table: &Table, key: &str) -> bool {
    let takes = |known: Vec<(String, Takes)>| known.into_iter().find(|(name, _)| matches(name, key));
    matches!(known(table).map(takes), Ok(Some((_, Ignored))))
}

/// All options that this table can have.
fn known(table: &Table) -> Result<Vec<(String, Takes)>, SqlProblem> {
    let Some((_, lists)) = CONNECTORS.iter().find(|(name, _)| *name == connector(table)) else {
        let names = CONNECTORS.map(|(name, _)| name);
        let reason = format!("expected one of {}", names.join(", "));
        return Err(wrong(table, "connector", reason).near(connector(table), names));
    };
    let named = |prefix: &str, lists: &[Options]| -> Vec<(String, Takes)> {
        lists.iter().flat_map(|list| *list).map(|(name, takes)| (format!("{prefix}{name}"), *takes)).collect()
    };
    let mut known = [named("", &[ALL]), named("", lists)].concat();
    if let Some(format) = formats::checked_name(table)? {
        known.extend(named(&format!("{format}."), of_format(format)));
        known.extend(named(&format!("value.{format}."), of_format(format)));
    }
    if let Some(format) = option(table, "key.format").filter(|_| connector(table).ends_with("kafka")) {
        let format = format.to_lowercase();
        let of_keys = named(&format!("key.{format}."), of_format(&format)).into_iter();
        known.extend(of_keys.filter(|(name, _)| !name.ends_with("removed-columns")));
    }
    Ok(known)
}

fn matches(name: &str, key: &str) -> bool {
    match name.split_once('*') {
        Some((before, after)) => key.strip_prefix(before).is_some_and(|rest| rest.ends_with(after)),
        None => name == key,
    }
}

fn unknown(table: &Table, key: &str, known: &[(String, Takes)]) -> SqlProblem {
    let usable = || known.iter().filter(|(_, takes)| !matches!(takes, Refused(_))).map(|(name, _)| name);
    let mut names: Vec<String> = usable().filter(|name| !name.contains('*')).cloned().collect();
    for name in usable().filter(|name| name.contains(".*.")) {
        names.extend(physical(table).map(|column| name.replace('*', &column.name)));
    }
    let reason =
        format!("the connector '{}' has no such option; docs/connectors lists them", connector(table));
    let mut problem = wrong(table, key, reason).near(key, names.iter().map(String::as_str));
    // Which names a family has is not known here, so only the family is suggested.
    let families = usable().filter_map(|name| name.strip_suffix(".*"));
    let family = key.split_once('.').and_then(|(first, _)| nearest(first, families));
    problem.nearest = problem.nearest.or(family.map(|family| format!("{family}.*")));
    problem
}

/// Whether the value of an option must not be shown. A reference to a secret is none itself.
pub fn is_secret(table: &Table, key: &str) -> bool {
    is_secret_option(key, option(table, key).unwrap_or_default(), connector(table) == "http")
}

/// As [`is_secret`], without a table. The address of a webhook is a secret, whatever it looks like.
pub fn is_secret_option(key: &str, value: &str, is_webhook: bool) -> bool {
    const SIGNS: [&str; 11] = [
        "password",
        "passphrase",
        "secret",
        "token",
        "user-info",
        "jaas",
        ".pem",
        "credentials",
        "headers",
        "body",
        "api",
    ];
    let name = key.to_lowercase();
    let is_reference = value.starts_with("${") && value.find('}') == Some(value.len() - 1);
    let is_address = name.ends_with("url") && (value.contains(['@', '?']) || is_webhook);
    let has_sign = |text: &str| SIGNS.iter().any(|sign| text.contains(sign));
    let is_map_with_sign = value.starts_with('{') && has_sign(&value.to_lowercase());
    !is_reference && (is_address || has_sign(&name) || is_map_with_sign)
}
