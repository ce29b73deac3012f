//! The settings of `delta_source` and `delta_sink` (pure).

use std::collections::BTreeMap;
use std::time::Duration;

use arrow_schema::{DataType, Schema, SchemaRef};
use weir_connector_api::places::{DataSet, Places};
use weir_connector_kit::pruning::NeededPartitions;
use weir_connector_kit::served_splits::ServedSplits;
use weir_connector_spec::time_zone::TimeZone;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;
use weir_core::{Settings, Value, data_type};
use weir_file_store::{has_unusable_part, read_bucket_options};
use weir_formats::parquet::TableTypes;
use weir_s3::S3Options;
use weir_s3::address::{canonical, is_bucket, split};

use crate::action::PartitionValues;
use crate::columns;
use crate::options::{SINK, SOURCE};

/// Files that wait for their commit look like leftovers, and must outlast any checkpoint.
const RETENTION_MIN: Duration = Duration::from_secs(3600);

/// Where a table is.
#[derive(Clone, Debug)]
pub struct Location {
    pub path: String,
    pub s3: S3Options,
    /// The zone of the partition values that have none.
    pub zone: TimeZone,
}

impl Location {
    /// Reads it, and records problems.
    pub fn read(settings: &Settings<'_>) -> Location {
        let path = canonical(settings.required_text("table_path"));
        let problem = match split(path.trim_end_matches('/')) {
            Ok((_, rest)) if !rest.is_empty() && has_unusable_part(rest) => {
                Some("it has a part between slashes that is empty, '.' or '..'".to_owned())
            }
            Err(error) if is_bucket(&path) => Some(error.to_string()),
            Err(_) if path.contains("://") || path.starts_with("file:") => {
                Some("expected a path like /data/orders, or one in s3://, gs:// or abfss://".to_owned())
            }
            _ => None,
        };
        problem.into_iter().for_each(|reason| settings.problem("table_path", reason));
        let s3 = read_bucket_options(settings, BTreeMap::new());
        Location { path, s3, zone: TimeZone::read(settings) }
    }
}

/// The table of a source or sink, and its bucket.
pub fn places(settings: &Settings<'_>) -> Option<Places> {
    let path = settings.required_text("table_path");
    let bucket = weir_s3::destination_of(&path, settings);
    Some(Places::of([DataSet::of_path(&path)]).reaching("table_path", bucket))
}

/// The setting that [`OverwriteSettings::since`] comes from.
pub const UNCHANGED_SINCE: &str = "unchanged_since_version";

/// What a user says of the rows that a sink replaces.
#[derive(Clone, Debug)]
pub struct OverwriteSettings {
    /// As the user has spelled them.
    pub partition: PartitionValues,
    /// Only absent before the job is submitted.
    pub since: Option<i64>,
}

impl OverwriteSettings {
    fn read(settings: &Settings<'_>) -> Option<OverwriteSettings> {
        const PARTITION: &str = "overwrite_partition";
        let own = SINK.on(settings);
        let (since, given) = (own.get(UNCHANGED_SINCE), settings.get(PARTITION));
        if !own.value::<bool>("overwrite") {
            for setting in [PARTITION, UNCHANGED_SINCE].into_iter().filter(|setting| settings.has(setting)) {
                settings.problem(setting, "is only for a sink that overwrites");
            }
            return None;
        }
        let value = |(name, value): (&String, &Value)| match value {
            Value::Null => Some((name.clone(), None)),
            Value::Text(text) => Some((name.clone(), Some(text.clone()))),
            Value::Bool(_) | Value::Integer(_) => Some((name.clone(), Some(value.to_string()))),
            _ => None,
        };
        let partition =
            given.map_or(Some(BTreeMap::new()), |given| given.as_map()?.iter().map(value).collect());
        if partition.is_none() {
            let reason = "expected a map like {day: '2026-03-01'}, with fractions in quotes";
            settings.problem(PARTITION, reason);
        }
        Some(OverwriteSettings { partition: partition.unwrap_or_default(), since })
    }
}

/// Everything a user sets on `delta_sink`.
#[derive(Clone, Debug)]
pub struct SinkSettings {
    pub location: Location,
    pub partition_by: Vec<String>,
    /// Empty for a sink that appends.
    pub key: Vec<String>,
    pub overwrite: Option<OverwriteSettings>,
    pub types: TableTypes,
    pub ignores_rollbacks: bool,
    pub maintains: bool,
    pub target_file_bytes: u64,
    pub retention: Option<Duration>,
}

impl SinkSettings {
    /// Reads the settings, and records their problems.
    pub fn read(settings: &Settings<'_>) -> SinkSettings {
        let own = SINK.on(settings);
        settings.allow("ignore_refused_updates");
        let retention = own.get("retention");
        if retention.is_some_and(|retention| retention < RETENTION_MIN) {
            settings.problem("retention", "expected at least 1 h: files that are in use would be deleted");
        }
        SinkSettings {
            location: Location::read(settings),
            partition_by: own.value("partition_by"),
            key: own.value("upsert_key"),
            overwrite: OverwriteSettings::read(settings),
            types: TableTypes::read(&own),
            ignores_rollbacks: own.value("ignore_rollbacks"),
            maintains: own.value("maintenance"),
            target_file_bytes: own.value("target_file_bytes"),
            retention,
        }
    }

    /// Records the problems that they have with this input.
    pub fn check_input(&self, settings: &Settings<'_>, input: &Schema) {
        let input = visible(input);
        let fields = input.fields();
        self.types.check(settings, fields);
        columns::refusal(fields).into_iter().for_each(|reason| settings.problem("table_path", reason));
        let is_key: fn(&DataType) -> bool = |of| weir_core::key_hash::is_key_type(of) && !of.is_nested();
        let lists = [
            ("partition_by", &self.partition_by, columns::can_partition as _),
            ("upsert_key", &self.key, is_key),
        ];
        for (setting, names, is_allowed) in lists {
            for (index, name) in names.iter().enumerate() {
                let Some((_, field)) = fields.find(name) else {
                    let near = nearest(name, fields.iter().map(|field| field.name().as_str()));
                    settings.problem_near(setting, format!("the input has no column '{name}'"), near);
                    continue;
                };
                if names[..index].contains(name) {
                    settings.problem(setting, format!("'{name}' is named twice"));
                } else if !is_allowed(field.data_type()) {
                    let of = data_type::name(field.data_type());
                    settings.problem(setting, format!("'{name}' is {of}: choose a column of another type"));
                }
            }
        }
        if !fields.is_empty() && fields.iter().all(|field| self.partition_by.contains(field.name())) {
            settings.problem("partition_by", "names all columns: one must be left for the files");
        }
    }
}

/// The schema without the hidden column of changes.
pub fn visible(input: &Schema) -> Schema {
    Schema::new(Vec::from_iter(input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN).cloned()))
}

/// What a source reads first.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// All rows of this version, or of the newest.
    Rows(Option<u64>),
    /// The rows that this version adds, or the next one.
    Appends(Option<u64>),
}

/// Everything a user sets on `delta_source`.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    pub location: Location,
    pub schema: SchemaRef,
    pub start: Start,
    pub follows: bool,
    pub skips_changes: bool,
    pub is_time_ordered: bool,
    pub needed: NeededPartitions,
    pub poll_interval: Duration,
    /// The key of the sink, if the table is read to correct it.
    pub target_key: Option<Vec<String>>,
    /// Only in a rebuild.
    pub round: Option<ServedSplits>,
}

impl SourceSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let own = SOURCE.on(settings);
        let follows = own.value::<&str>("mode") == "streaming";
        let version = own.get::<u64>("version");
        let first = settings.get("starting_version");
        let first = first.map(|value| value.as_text().map_or_else(|| value.to_string(), str::to_owned));
        if follows && version.is_some() {
            settings.problem("version", "is for the mode batch: a follower takes a starting version");
        }
        if !follows && first.is_some() {
            settings.problem("starting_version", "needs the mode streaming");
        }
        let start = match first {
            None => Start::Rows(version),
            Some(first) if first.eq_ignore_ascii_case("latest") => Start::Appends(None),
            Some(first) => {
                let first = first.parse::<i64>().ok().and_then(|first| u64::try_from(first).ok());
                if first.is_none() {
                    settings.problem("starting_version", "expected the number of a version, or latest");
                }
                Start::Appends(first)
            }
        };
        let poll_interval = own.value::<Duration>("poll_interval").max(Duration::from_millis(10));
        let (location, skips_changes) = (Location::read(settings), own.value("skip_change_commits"));
        let schema = weir_formats::schema::read_schema(settings);
        let needed = NeededPartitions::read(settings, schema.as_deref());
        let schema = schema?;
        let is_time_ordered = own.value("time_ordered");
        Some(SourceSettings {
            location,
            schema,
            start,
            follows,
            skips_changes,
            is_time_ordered,
            needed,
            poll_interval,
            target_key: weir_connector_api::reconcile::target_key(settings),
            round: ServedSplits::read(settings),
        })
    }
}
