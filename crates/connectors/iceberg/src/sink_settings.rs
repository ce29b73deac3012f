//! The settings of `iceberg_sink` (pure).

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::{DataType, Fields, Schema};
use weir_connector_kit::split_updates::IGNORE_REFUSED_UPDATES;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::key_hash::is_key_type;
use weir_core::settings::nearest;
use weir_core::{Changes, Settings, Value, data_type};
use weir_formats::parquet::TableTypes;

use crate::access::Access;
use crate::catalog::METADATA_PATH_KEY;
use crate::definition::{UPSERTS_KEY, is_on};
use crate::options::SINK;
use crate::{columns, partition};

/// Everything a user sets on `iceberg_sink`.
#[derive(Clone, Debug)]
pub struct SinkSettings {
    pub access: Access,
    /// Columns, and transforms of them.
    pub partition_by: Vec<String>,
    pub primary_key: Vec<String>,
    /// Those of a table that the sink creates.
    pub properties: BTreeMap<String, String>,
    pub types: TableTypes,
    /// Whether a new row replaces that of its key; `None` leaves that to the submission.
    pub upserts: Option<bool>,
    pub ignores_rollbacks: bool,
    pub maintains: bool,
    /// `None` for only with upserts.
    pub compacts: Option<bool>,
    pub target_file_bytes: Option<u64>,
}

impl SinkSettings {
    /// Reads the settings, and records their problems.
    pub fn read(settings: &Settings<'_>) -> SinkSettings {
        let own = SINK.on(settings);
        settings.allow(IGNORE_REFUSED_UPDATES.name);
        let properties = properties(settings);
        let asks = is_on(properties.get(UPSERTS_KEY).map(String::as_str));
        SinkSettings {
            access: Access::read(settings, own),
            partition_by: own.value("partition_by"),
            primary_key: own.value("primary_key"),
            properties,
            types: TableTypes::read(&own),
            upserts: own.get("upsert_enabled").or(asks.then_some(true)),
            ignores_rollbacks: own.value("ignore_rollbacks"),
            maintains: own.value("maintenance"),
            compacts: own.get("compaction_enabled"),
            target_file_bytes: own.get::<i64>("target_file_bytes").map(|bytes| bytes as u64),
        }
    }

    /// Reads settings that are checked already.
    pub fn of(settings: &BTreeMap<String, Value>) -> SinkSettings {
        SinkSettings::read(&Settings::new("", settings))
    }

    /// Java's clients refuse to commit to a table of a directory catalog that has a metadata path.
    pub fn has_unused_metadata_path(&self) -> bool {
        self.access.is_directory && self.properties.contains_key(METADATA_PATH_KEY)
    }

    /// The columns by which rows replace others; none for appends. A submission turns upserts on for a
    /// primary key. A stored plan without them does not send each key to one subtask, so it appends.
    pub fn key(&self, input: &Schema) -> &[String] {
        let appends = self.upserts != Some(true) && matches!(Changes::of(input), Changes::Append);
        if appends { &[] } else { &self.primary_key }
    }

    /// Records the problems that they have with this input.
    pub fn check_input(&self, settings: &Settings<'_>, input: &Schema) {
        let fields = written_fields(input);
        if let Err(reason) = columns::declared(&fields, &mut 0) {
            settings.problem("table", reason);
        }
        self.types.check(settings, &fields);
        let check = |setting: &str, name: &str, takes: &dyn Fn(&DataType) -> bool| {
            let Some((_, field)) = fields.find(name) else {
                let near = nearest(name, fields.iter().map(|field| field.name().as_str()));
                return settings.problem_near(setting, format!("the input has no column '{name}'"), near);
            };
            if !takes(field.data_type()) {
                let of = data_type::name(field.data_type());
                settings.problem(setting, format!("'{name}' is {of}: choose a column of another type"));
            }
        };
        let mut seen = BTreeSet::new();
        for item in &self.partition_by {
            match partition::declared(item, &fields) {
                Ok((transform, name)) => {
                    check("partition_by", name, &|of| partition::suits(transform, of));
                    if !seen.insert((transform.dedup_name(), name)) {
                        settings.problem("partition_by", format!("'{name}' is named twice"));
                    }
                }
                Err(reason) => settings.problem("partition_by", reason),
            }
        }
        let appends = self.key(input).is_empty();
        for (index, name) in self.primary_key.iter().enumerate() {
            check("primary_key", name, &|of| appends || is_key_type(of) && !of.is_nested());
            if self.primary_key[..index].contains(name) {
                settings.problem("primary_key", format!("'{name}' is named twice"));
            }
        }
    }
}

fn properties(settings: &Settings<'_>) -> BTreeMap<String, String> {
    let property = |(key, value): (&String, &Value)| match value {
        Value::Text(text) => Some((key.clone(), text.clone())),
        Value::Bool(_) | Value::Integer(_) => Some((key.clone(), value.to_string())),
        _ => None,
    };
    let Some(given) = settings.get("table_properties") else { return BTreeMap::new() };
    given.as_map().and_then(|given| given.iter().map(property).collect()).unwrap_or_else(|| {
        settings.problem("table_properties", "expected a map like {gc.enabled: 'false'}");
        BTreeMap::new()
    })
}

/// The columns of an input, without the hidden one of changes.
pub fn written_fields(input: &Schema) -> Fields {
    input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN).cloned().collect()
}
