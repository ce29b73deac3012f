//! The connector `jdbc`, with all its settings and options.

use weir_connector_kit::split_updates::IGNORE_REFUSED_UPDATES;
use weir_connector_spec::Takes::{Boolean, Choice, Duration, Ignored, Integer, Refused, Text, Texts};
use weir_connector_spec::{Connector, Kind, NEEDED_ROWS, Setting, option, setting};
use weir_formats::options::SCHEMA;
use weir_postgres::{LocalTimes, Padding, SslMode};

use crate::sql::JdbcTables;

/// How a table is reached.
pub(crate) const CONNECTION: &[Setting] = &[
    setting(
        "url",
        Text,
        "`jdbc:postgresql://host:port/database`, `jdbc:mysql://...` or `jdbc:mariadb://...`.",
    )
    .in_sql()
    .required(),
    setting("table", Text, "`name` or `schema.name`.").sql("table-name").required(),
    setting("user", Text, "The user.").sql("username"),
    setting("password", Text, "A reference, such as `${env:DB_PASSWORD}`.").in_sql().secret(),
    setting("ssl_mode", Choice(SslMode::NAMES), "TLS: as in `url`, else `verify-full` (loopback: `prefer`).")
        .in_sql(),
    setting("certificate", Text, "For TLS: a PEM file with the server's authority.").in_sql(),
    setting("timeout", Duration, "The longest wait for a connection, a lock or a silent publisher.")
        .sql("connection.max-retry-timeout")
        .or("30 s"),
];

/// How its values are read.
pub(crate) const READING: &[Setting] = &[setting(
    "strict_types",
    Boolean,
    "A catalog has guessed the types, so a value that would change or does not fit stops the job.",
)
.or("false")
.in_sql()
.internal()];

const WRITING: &[Setting] = &[
    setting("key", Texts, "The columns by which rows are updated. SQL takes the primary key."),
    setting("delivery", Choice(&["exactly_once", "at_least_once"]), "With each checkpoint, or at once.")
        .or("exactly_once"),
    setting("slots", Integer(1, 256), "Exactly once: the most subtasks. Each slot has its own transactions.")
        .sql("sink.slots")
        .or("4"),
    setting("flush_rows", Integer(0, i64::MAX), "At least once: the rows of a transaction; 0 for no limit.")
        .sql("sink.buffer-flush.max-rows")
        .or("5000"),
    setting("flush_interval", Duration, "At least once: the longest wait of a row; 0 for no limit.")
        .sql("sink.buffer-flush.interval")
        .or("1 s"),
    setting("retries", Integer(0, 1000), "How often a transaction is repeated after an error that may pass.")
        .sql("sink.max-retries")
        .or("3"),
    setting("rejects", Boolean, "Whether rows that break a constraint go to the table `weir_rejects`.")
        .sql("sink.rejects")
        .or("false"),
    IGNORE_REFUSED_UPDATES,
    setting("ordered", Boolean, "Whether one subtask writes all changes; by default if the table needs it.")
        .sql("sink.ordered"),
];

const HISTORY: &[Setting] = &[setting(
    "ignore_replacement",
    Boolean,
    "Neither stops nor warns if the table is replaced or truncated.",
)
.or("false")
.in_sql()];

const ANY: weir_connector_spec::Takes = Integer(i64::MIN, i64::MAX);

const SCANNING: &[Setting] = &[
    setting("page_rows", Integer(0, 10_000_000), "The rows of a query; 0 for the default.")
        .sql("scan.fetch-size")
        .or("10000"),
    setting("partition_column", Text, "A column of whole numbers whose ranges are the splits.")
        .sql("scan.partition.column"),
    setting("partitions", Integer(1, 10_000), "The number of ranges.").sql("scan.partition.num"),
    setting("lower_bound", ANY, "The least value that is read.").sql("scan.partition.lower-bound"),
    setting("upper_bound", ANY, "The greatest value that is read.").sql("scan.partition.upper-bound"),
    NEEDED_ROWS,
    setting("filtering", Choice(&["always", "never"]), "Whether the database applies `needed_rows`.")
        .sql("filter.handling.policy")
        .or("always"),
];

const OPTIONS: &[Setting] = &[
    option("sink.delivery-guarantee", Choice(&["exactly-once", "at-least-once", "none"]), "Sets `delivery`."),
    option("driver", Ignored, ""),
    option("scan.auto-commit", Ignored, ""),
    option("compatible-mode", Refused, "only PostgreSQL, MySQL and MariaDB are"),
    option("scan.query", Refused, "create a view in the database, and name it in 'table-name'"),
];

/// `jdbc_source`.
pub const SOURCE: Kind = Kind::new(
    "jdbc_source",
    &[CONNECTION, LocalTimes::SETTINGS, SCHEMA, READING, Padding::SETTINGS, SCANNING, HISTORY],
);
/// `jdbc_sink`.
pub const SINK: Kind =
    Kind::new("jdbc_sink", &[CONNECTION, LocalTimes::SETTINGS, WRITING, HISTORY]).with_pending_output();
/// The lookup table `jdbc`.
pub const LOOKUP: Kind =
    Kind::new("jdbc", &[CONNECTION, LocalTimes::SETTINGS, SCHEMA, READING, Padding::SETTINGS]);

/// Tables of a database.
pub const JDBC: Connector = Connector {
    source: Some(&SOURCE),
    sink: Some(&SINK),
    lookup: Some(&LOOKUP),
    options: &[OPTIONS],
    is_keyed: true,
    tables: Some(&JdbcTables),
    ..Connector::new("jdbc", "A table of PostgreSQL, MySQL or MariaDB.")
};
