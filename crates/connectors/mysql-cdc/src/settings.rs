//! The settings of `mysql_cdc_source`, and the schema of its rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{DataType, Field, Fields, SchemaRef};
use regex::Regex;
use weir_connector_api::Result;
use weir_core::{Changes, Inserts, Settings};
use weir_formats::changes::METADATA_NEEDS_KEY;
use weir_formats::schema::read_schema;
use weir_postgres::cdc::options::{KEY_BY_TABLE, check_silence_timeout};
use weir_postgres::cdc::{MetadataColumns, MetadataField};
use weir_postgres::values::is_readable;
use weir_postgres::{LocalTimes, Server};

use crate::column::is_set_type;
use crate::gtid::GtidSet;
use crate::options::{JSON_GEOMETRIES, SOURCE, STRICT_BOOLEANS, STRICT_BY_DEFAULT};
use crate::position::{self, Position};
use crate::session::not_ready;

/// In a round of a rebuild: the positions at which it ends.
pub const ROUND_END: &str = "rebuild.end";
/// In a round of a job without a snapshot: the positions at which that job began.
pub const ROUND_START: &str = "rebuild.start";
/// How gh-ost and pt-online-schema-change end the names of their copies, which begin with `_`.
const COPY_ENDINGS: [&str; 6] = ["_gho", "_ghc", "_ghk", "_del", "_new", "_old"];

/// The names of the database and the table as regular expressions, if they are some.
pub struct Pattern(Option<(Regex, Regex)>);

impl Pattern {
    fn new(database: &str, table: &str) -> Pattern {
        let whole = |name: &str| Regex::new(&format!("(?i)^(?:{name})$")).ok();
        Pattern(whole(database).zip(whole(table)))
    }

    pub fn matches(&self, database: &str, table: &str) -> bool {
        self.0.as_ref().is_some_and(|(databases, _)| databases.is_match(database))
            && self.matches_table(table)
    }

    pub fn matches_table(&self, table: &str) -> bool {
        let is_copy = table.starts_with('_') && COPY_ENDINGS.iter().any(|ending| table.ends_with(ending));
        !is_copy && self.0.as_ref().is_some_and(|(_, tables)| tables.is_match(table))
    }
}

/// Where a job without a checkpoint begins.
#[derive(PartialEq)]
pub enum Start {
    Initial,
    Latest,
    Earliest,
    After(GtidSet),
    /// A file of the log, and an offset in it.
    At(String, u64),
    /// With the first commit at a time or later. **Units**: milliseconds since 1970.
    Since(u64),
    /// With a snapshot, after which it ends. It needs no log.
    Snapshot,
}

/// The checked settings.
pub struct SourceSettings {
    /// Without a database, since that may be a pattern.
    pub server: Server,
    pub silence_timeout: Duration,
    pub database: String,
    pub table: String,
    pub pattern: Pattern,
    pub times: LocalTimes,
    /// The columns that are read from the table.
    pub fields: Fields,
    /// The declared key; may be empty.
    pub key: Vec<String>,
    /// Whether the names of the database and the table belong to the key, if they are read.
    pub has_key_by_table: bool,
    /// Whether the user promises that no key is in two tables.
    pub has_unique_keys: bool,
    /// The columns after `fields`.
    pub metadata: MetadataColumns,
    /// Whether updates are emitted without their old rows.
    pub is_upsert: bool,
    pub start: Start,
    pub ignores_truncate: bool,
    pub ignores_cascades: bool,
    pub ignores_log_filters: bool,
    pub trusts_migrations: bool,
    pub verify_interval: Duration,
    /// Whether a number other than 0 and 1 does not fit a `BOOLEAN`.
    pub has_strict_booleans: bool,
    /// Whether the job's state may have a geometry in a `STRING` as its bytes, and not as JSON.
    pub may_have_hex_geometries: bool,
    pub is_time_ordered: bool,
    pub page_rows: u64,
    pub segment_duration: Duration,
    pub round_start: Option<Vec<Position>>,
    pub round_end: Option<Vec<Position>>,
}

impl SourceSettings {
    /// Reads and checks them; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let own = SOURCE.on(settings);
        settings.allow(STRICT_BOOLEANS);
        let key: Vec<String> = own.value("key");
        let metadata = MetadataColumns::read(settings, &["database_name", "table_name", "op_ts", "row_kind"]);
        let start = read_start(settings);
        let varying = metadata.varying_column().filter(|_| start != Start::Snapshot);
        if let Some(column) = varying.filter(|_| key.is_empty()) {
            settings.problem(&format!("metadata.{column}"), METADATA_NEEDS_KEY);
        }
        let keyed =
            |of: &Arc<Field>| Field::clone(of).with_nullable(of.is_nullable() && !key.contains(of.name()));
        let mut server = Server::of_source(&SOURCE, settings, weir_postgres::TlsNames::default());
        let table: String = own.value("table_name");
        let positions = |name: &str| {
            let read = position::of_value(settings.internal(name)?);
            read.inspect_err(|error| settings.problem(name, error.message.clone())).ok()
        };
        let read = SourceSettings {
            pattern: Pattern::new(&server.database, &table),
            has_key_by_table: own.value(KEY_BY_TABLE),
            has_unique_keys: own.value("unique_keys"),
            round_start: positions(ROUND_START),
            round_end: positions(ROUND_END),
            database: std::mem::take(&mut server.database),
            server,
            silence_timeout: own.value("silence_timeout"),
            table,
            times: LocalTimes::read(settings),
            is_upsert: varying.is_some(),
            ignores_truncate: own.value::<&str>("truncate") == "ignore",
            ignores_cascades: own.value::<&str>("cascades") == "ignore",
            ignores_log_filters: own.value::<&str>("log_filters") == "ignore",
            trusts_migrations: own.value::<&str>("migrations") == "trust",
            verify_interval: own.value("verify_interval"),
            // The user of a stored job with `false` has accepted the guess.
            has_strict_booleans: own.value::<bool>(STRICT_BY_DEFAULT)
                && settings.boolean(STRICT_BOOLEANS) != Some(false),
            may_have_hex_geometries: settings.boolean(JSON_GEOMETRIES) == Some(false),
            is_time_ordered: own.value("time_ordered"),
            page_rows: own.value("page_rows"),
            segment_duration: own.value("segment_duration"),
            fields: read_schema(settings)?.fields().iter().map(keyed).collect(),
            key,
            metadata,
            start,
        };
        read.check(settings);
        Some(read)
    }

    fn check(&self, settings: &Settings<'_>) {
        check_silence_timeout(settings, self.silence_timeout);
        let has_type =
            |declared: &DataType| is_set_type(declared) || !declared.is_nested() && is_readable(declared);
        for field in self.fields.iter().filter(|field| !has_type(field.data_type())) {
            let name = field.name();
            settings.problem("schema", format!("MySQL lacks the type of '{name}': declare it as STRING"));
        }
        self.metadata.check_names(settings, &self.fields, &self.key);
    }

    /// Checks that the key of the changes tells the rows of these tables apart.
    pub fn check_key(&self, tables: &[Position]) -> Result<()> {
        if self.key.is_empty() || self.has_unique_keys || !self.follows_log() {
            return Ok(());
        }
        let is_in_key = |name| self.has_key_by_table && self.metadata.contains(name);
        let mut seen = BTreeMap::new();
        for position in tables {
            let database = is_in_key(MetadataField::Database).then_some(&position.database);
            let table = is_in_key(MetadataField::Table).then_some(&position.table);
            let Some(other) = seen.insert((database, table), position) else { continue };
            let [one, another] = [other, position].map(|at| format!("{}.{}", at.database, at.table));
            let problem = format!("the key ({}) may repeat in {one} and {another}", self.key.join(", "));
            let fix = "leave out the PRIMARY KEY, or set 'unique-keys' = 'true' if no value is in two tables";
            return Err(not_ready(problem, fix));
        }
        Ok(())
    }

    pub fn follows_log(&self) -> bool {
        self.start != Start::Snapshot
    }

    /// The declared columns, in lower case.
    pub fn field_names(&self) -> Vec<String> {
        self.fields.iter().map(|field| field.name().to_lowercase()).collect()
    }

    pub fn takes_snapshot(&self) -> bool {
        matches!(self.start, Start::Initial | Start::Snapshot)
    }

    /// Whether the job's rows are meant to be exactly those of its tables.
    pub fn is_mirror(&self) -> bool {
        self.takes_snapshot() && !self.ignores_truncate
    }

    /// The advice if the job's rows may differ from the table's.
    pub fn cure(&self) -> &'static str {
        match self.takes_snapshot() {
            true => "read the table again with `weir reread JOB TABLE`",
            false => "set 'scan.startup.mode' = 'initial', and run `weir apply --rebuild`",
        }
    }

    /// The same, if they may just as well be equal.
    pub fn cure_or_trust(&self) -> String {
        format!("{}, or set 'migrations' = 'trust' if its rows are the same", self.cure())
    }

    /// Whether a table is at the end of a round.
    pub fn is_at_round_end(&self, position: &Position) -> bool {
        let end = self.round_end.iter().flatten().find(|end| end.is_same_table(position));
        end.is_some_and(|end| position.doubt.is_none() && position.covers(end))
    }

    /// Whether all tables are.
    pub fn is_round_over(&self, positions: &[Position]) -> bool {
        let has_ended = |end: &Position| {
            positions.iter().any(|position| position.is_same_table(end) && self.is_at_round_end(position))
        };
        self.round_end.as_ref().is_some_and(|ends| ends.iter().all(has_ended))
    }

    /// Whether it keeps a checksum. The others accept changes outside the log.
    pub fn verifies(&self) -> bool {
        self.follows_log() && !self.trusts_migrations && !self.ignores_cascades
    }

    pub fn schema(&self) -> SchemaRef {
        let table_names: &[_] =
            if self.has_key_by_table { &[MetadataField::Database, MetadataField::Table] } else { &[] };
        let keys = self.metadata.row_keys(&self.key, table_names);
        let changes = match self.is_upsert {
            true => Changes::Upsert { keys, inserts: Inserts::MayReplace },
            false => Changes::Full { keys },
        };
        self.metadata.schema(&self.fields, self.follows_log().then_some(changes))
    }
}

fn read_start(settings: &Settings<'_>) -> Start {
    let own = SOURCE.on(settings);
    let gtids = own.get::<String>("start_gtids").and_then(|text| GtidSet::parse(&text));
    let offset = own.value("start_offset");
    let time_unix_ms = own.get::<u64>("start_timestamp");
    let place = own.get("start_file").filter(|_| !settings.has("start_gtids"));
    let place = place.map(|file| Start::At(file, offset));
    match own.value::<&str>("start") {
        "latest-offset" => Start::Latest,
        "earliest-offset" => Start::Earliest,
        "snapshot" => Start::Snapshot,
        "timestamp" => {
            if !settings.has("start_timestamp") {
                settings.problem("start_timestamp", "is missing: expected milliseconds since 1970");
            }
            Start::Since(time_unix_ms.unwrap_or_default())
        }
        "specific-offset" => gtids.map(Start::After).or(place).unwrap_or_else(|| {
            settings
                .problem("start_gtids", "expected a set as SELECT @@gtid_executed prints it, or start_file");
            Start::After(GtidSet::default())
        }),
        _ => Start::Initial,
    }
}
