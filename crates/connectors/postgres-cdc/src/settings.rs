//! The settings of `postgres_cdc_source`, and the schema of its rows.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{DataType, Field, Fields, SchemaRef};
use weir_core::{Changes, Inserts, Settings, Value};
use weir_formats::changes::METADATA_NEEDS_KEY;
use weir_formats::schema::read_schema;
use weir_postgres::cdc::options::{KEY_BY_TABLE, check_silence_timeout};
use weir_postgres::cdc::{MetadataColumns, MetadataField};
use weir_postgres::values::RowDecoder;
use weir_postgres::{LocalTimes, Padding, Server, TableName, quote};

use crate::options::SOURCE;
use crate::position::{Lsn, Point};
use crate::shards::{ShardEnds, ShardName};

/// Longest name in PostgreSQL, which cuts longer ones. **Units**: bytes.
const NAME_BYTES_MAX: usize = 63;

/// Where a job without a checkpoint begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// With a snapshot.
    Initial,
    /// With the changes after its submission.
    Latest,
    /// With the changes that an existing slot has not confirmed.
    Committed,
    /// With a snapshot, after which it ends. It needs no slot.
    Snapshot,
}

/// A round of a rebuild.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Round {
    /// It reads up to here, unless its snapshot is later.
    pub end: Point,
    /// The rows of the table by the server's statistics.
    pub estimated_row_count: u64,
}

/// The checked settings.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    pub server: Server,
    pub silence_timeout: Duration,
    /// The names as they are given, or those of one shard.
    pub table: TableName,
    /// The pattern that has selected that shard.
    pub pattern: Option<TableName>,
    pub slot: String,
    /// Whether the reader makes a slot of its own instead, which ends with it.
    pub is_slot_temporary: bool,
    /// Whether standbys are to get the slot.
    pub has_failover: bool,
    pub publication: String,
    /// Whether the job may create the publication, or add the table to one of Weir's.
    pub may_publish: bool,
    pub times: LocalTimes,
    /// The name of their zone.
    pub zone_name: String,
    pub padding: Padding,
    /// The columns that are read from the table.
    pub fields: Fields,
    /// The declared key; may be empty.
    pub key: Vec<String>,
    /// Whether the names of the schema and the table belong to the key, if they are read.
    pub has_key_by_table: bool,
    /// Whether the user promises that no key is in two tables.
    pub has_unique_keys: bool,
    /// The columns after `fields`.
    pub metadata: MetadataColumns,
    pub schema: SchemaRef,
    /// Whether the table must log whole old rows.
    pub needs_old_rows: bool,
    /// Whether updates are emitted without their old rows.
    pub is_upsert: bool,
    pub start: Start,
    pub ignores_truncate: bool,
    /// Whether doubts pass without a comparison.
    pub trusts_migrations: bool,
    pub is_time_ordered: bool,
    pub page_rows: u64,
    pub segment_duration: Duration,
    pub round: Option<Round>,
    pub shard_ends: Arc<ShardEnds>,
}

impl SourceSettings {
    /// Reads and checks them; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let own = SOURCE.on(settings);
        let server = Server::of_source(&SOURCE, settings, crate::options::TLS_NAMES);
        let (slot, publication) = read_names(settings);
        let key: Vec<String> = own.value("key");
        let known = ["database_name", "schema_name", "table_name", "op_ts", "row_kind"];
        let metadata = MetadataColumns::read(settings, &known);
        let start = Start::named(own.value("start"));
        let needs_old_rows = own.value::<&str>("changelog_mode") == "all";
        let varying = metadata.varying_column();
        let is_upsert = start != Start::Snapshot && (!needs_old_rows || varying.is_some());
        match varying {
            _ if !is_upsert || !key.is_empty() => {}
            Some(column) => settings.problem(&format!("metadata.{column}"), METADATA_NEEDS_KEY),
            None => settings.problem("key", "is missing: upserts replace rows by the table's primary key"),
        }
        let silence_timeout = own.value("silence_timeout");
        check_silence_timeout(settings, silence_timeout);
        let (is_slot_temporary, has_failover) = (own.value("temporary_slot"), own.value("slot_failover"));
        let (times, zone_name) = (LocalTimes::read(settings), own.value("time_zone"));
        let padding = Padding::read(settings);
        let declared = read_schema(settings)?;
        // Of a deleted row, an upsert may know only the key.
        let is_nullable = |field: &Field| !key.contains(field.name()) && (is_upsert || field.is_nullable());
        let fields = declared.fields().iter().map(|of| Field::clone(of).with_nullable(is_nullable(of)));
        let fields: Fields = fields.collect();
        if let Err(reason) = RowDecoder::new(&fields) {
            settings.problem("schema", reason);
        }
        metadata.check_names(settings, &fields, &key);
        let has_key_by_table = own.value(KEY_BY_TABLE);
        let table_names = [MetadataField::Schema, MetadataField::Table];
        let keys = metadata.row_keys(&key, if has_key_by_table { &table_names } else { &[] });
        let changes = (start != Start::Snapshot).then_some(match is_upsert {
            true => Changes::Upsert { keys, inserts: Inserts::MayReplace },
            false => Changes::Full { keys },
        });
        Some(SourceSettings {
            schema: metadata.schema(&fields, changes),
            server,
            silence_timeout,
            table: TableName { schema: Some(own.value("schema_name")), name: own.value("table_name") },
            pattern: None,
            slot,
            is_slot_temporary,
            has_failover,
            publication,
            may_publish: own.value::<&str>("create_publication") != "disabled",
            times,
            zone_name,
            padding,
            fields,
            key,
            has_key_by_table,
            has_unique_keys: own.value("unique_keys"),
            metadata,
            needs_old_rows,
            is_upsert,
            start,
            ignores_truncate: own.value::<&str>("truncate") == "ignore",
            trusts_migrations: own.value::<&str>("migrations") == "trust",
            is_time_ordered: own.value("time_ordered"),
            page_rows: own.value("page_rows"),
            segment_duration: own.value("segment_duration"),
            round: Round::read(settings),
            shard_ends: Arc::new(ShardEnds::read(settings)),
        })
    }

    /// The settings for one of the source's tables.
    pub fn of_table(&self, name: Option<&ShardName>) -> SourceSettings {
        let table = name.map_or_else(|| self.table.clone(), ShardName::in_catalog);
        let with_own_end =
            |round: Round| Round { end: self.shard_ends.of(name).unwrap_or(round.end), ..round };
        SourceSettings {
            table,
            pattern: name.map(|_| self.table.clone()),
            round: self.round.map(with_own_end),
            ..self.clone()
        }
    }

    /// Whether it reads a slot that outlives it.
    pub fn keeps_slot(&self) -> bool {
        self.start != Start::Snapshot && !self.is_slot_temporary
    }

    /// Names the role and its database.
    pub fn login(&self) -> String {
        format!("{}@{}", quote(&self.server.user), self.server)
    }

    /// Whether the time zone changes the values of a declared column, which has this type in PostgreSQL.
    pub fn is_shifted(&self, field: &Field, type_name: &str) -> bool {
        let mut declared = field.data_type();
        while let DataType::List(item) = declared {
            declared = item.data_type();
        }
        matches!(declared, DataType::Timestamp(..))
            && self.times.of(field.name()).applies(type_name.ends_with("tz"))
    }
}

impl Round {
    /// The setting that the rebuild adds.
    pub const SETTING: &str = "rebuild.round";

    /// The value of that setting.
    pub fn to_value(self) -> Value {
        Value::Text(format!("{} {} {}", self.end.lsn, self.end.change_count, self.estimated_row_count))
    }

    /// Reads the setting, if it is given.
    pub fn read(settings: &Settings<'_>) -> Option<Round> {
        let parse = |value: &Value| {
            let mut words = value.as_text()?.split(' ');
            let end = Point { lsn: Lsn::parse(words.next()?)?, change_count: words.next()?.parse().ok()? };
            Some(Round { end, estimated_row_count: words.next()?.parse().ok()? })
        };
        let round = parse(settings.internal(Round::SETTING)?);
        if round.is_none() {
            settings.problem(Round::SETTING, "is not one that a rebuild has written");
        }
        round
    }
}

impl Start {
    fn named(name: &str) -> Start {
        match name {
            "latest-offset" => Start::Latest,
            "committed-offset" => Start::Committed,
            "snapshot" => Start::Snapshot,
            _ => Start::Initial,
        }
    }
}

/// The slot and the publication. Replication commands take no parameters, so their names are kept plain.
fn read_names(settings: &Settings<'_>) -> (String, String) {
    let read = |setting: &str, letters: &str, is_allowed: fn(u8) -> bool| {
        let name: String = SOURCE.on(settings).get(setting)?;
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            settings.problem(setting, format!("expected 1 to {NAME_BYTES_MAX} {letters}"));
        }
        Some(name)
    };
    let slot = read("slot_name", "lowercase letters, digits and '_'", |byte| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_'
    });
    let publication = read("publication", "letters, digits, '_' and '-'", |byte| {
        byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
    });
    (slot.clone().unwrap_or_default(), publication.or(slot).unwrap_or_default())
}
