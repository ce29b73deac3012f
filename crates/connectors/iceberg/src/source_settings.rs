//! The settings of `iceberg_source` (pure).

use std::time::Duration;

use arrow_schema::SchemaRef;
use weir_connector_kit::pruning::NeededPartitions;
use weir_connector_kit::served_splits::ServedSplits;
use weir_connector_spec::Declared;
use weir_core::Settings;

use crate::access::Access;
use crate::options::SOURCE;

pub const TABLE_SCAN: &str = "TABLE_SCAN_THEN_INCREMENTAL";
const LATEST: &str = "INCREMENTAL_FROM_LATEST_SNAPSHOT";
const AFTER_LATEST: &str = "INCREMENTAL_FROM_LATEST_SNAPSHOT_EXCLUSIVE";
const EARLIEST: &str = "INCREMENTAL_FROM_EARLIEST_SNAPSHOT";
const BY_ID: &str = "INCREMENTAL_FROM_SNAPSHOT_ID";
const BY_TIME: &str = "INCREMENTAL_FROM_SNAPSHOT_TIMESTAMP";
pub const STRATEGIES: &[&str] = &[TABLE_SCAN, LATEST, AFTER_LATEST, EARLIEST, BY_ID, BY_TIME];

/// Names a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub enum Choice {
    Current,
    Id(i64),
    AsOfMs(i64),
    Branch(String),
    Tag(String),
}

/// Where a source begins that reads what snapshots append.
#[derive(Clone, Debug, PartialEq)]
pub enum Start {
    WholeTable,
    Latest,
    Earliest,
    With(Choice),
    After(Choice),
    SinceMs(i64),
}

/// Everything a user sets on `iceberg_source`.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    pub access: Access,
    pub schema: SchemaRef,
    /// The only snapshot to read, the last one, or the branch to follow.
    pub choice: Choice,
    pub start: Option<Start>,
    pub is_streaming: bool,
    pub monitor_interval: Duration,
    /// How many polls in a row may fail.
    pub failures_max: u64,
    pub skips_overwrites: bool,
    pub skips_deletes: bool,
    pub is_time_ordered: bool,
    pub needed: NeededPartitions,
    /// The key of the sink, if the table is read to correct it.
    pub target_key: Option<Vec<String>>,
    /// Only in a rebuild.
    pub round: Option<ServedSplits>,
}

impl SourceSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let own = SOURCE.on(settings);
        let choices = [
            ("snapshot_id", own.get("snapshot_id").map(Choice::Id)),
            ("as_of_timestamp_ms", own.get("as_of_timestamp_ms").map(Choice::AsOfMs)),
            ("branch", own.get("branch").map(Choice::Branch)),
            ("tag", own.get("tag").map(Choice::Tag)),
            ("end_snapshot_id", own.get("end_snapshot_id").map(Choice::Id)),
            ("end_tag", own.get("end_tag").map(Choice::Tag)),
        ];
        let one_way = "choose the snapshot in one way: by its id, a time, a branch or a tag";
        let (name, choice) = only(settings, choices, one_way).unwrap_or(("branch", Choice::Current));
        let is_streaming: bool = own.value("streaming");
        if is_streaming && name != "branch" {
            settings.problem(name, "a streaming read has no last snapshot: leave this or 'streaming' out");
        }
        let start = start(settings, own, &choice, is_streaming);
        let access = Access::read(settings, own);
        let schema = weir_formats::schema::read_schema(settings);
        Some(SourceSettings {
            access,
            choice,
            start: start.or(name.starts_with("end_").then_some(Start::Earliest)),
            is_streaming,
            monitor_interval: own.value::<Duration>("monitor_interval").max(Duration::from_millis(10)),
            failures_max: own.value::<i64>("max_allowed_planning_failures").try_into().unwrap_or(u64::MAX),
            skips_overwrites: own.value("skip_overwrites"),
            skips_deletes: own.value("skip_deletes"),
            is_time_ordered: own.value("time_ordered"),
            target_key: weir_connector_api::reconcile::target_key(settings),
            round: ServedSplits::read(settings),
            needed: NeededPartitions::read(settings, schema.as_deref()),
            schema: schema?,
        })
    }

    /// The branch that a streaming read follows.
    pub fn followed(&self) -> Option<String> {
        let branch = if let Choice::Branch(name) = &self.choice { name.as_str() } else { "main" };
        self.is_streaming.then(|| branch.to_owned())
    }
}

/// The one that is given, of settings that exclude each other.
fn only<T>(
    settings: &Settings<'_>,
    all: impl IntoIterator<Item = (&'static str, Option<T>)>,
    cure: &str,
) -> Option<(&'static str, T)> {
    let mut given = all.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let first = given.next();
    given.for_each(|(name, _)| settings.problem(name, cure));
    first
}

fn start(settings: &Settings<'_>, own: Declared<'_, '_>, head: &Choice, is_streaming: bool) -> Option<Start> {
    let starts = [
        ("start_snapshot_id", own.get("start_snapshot_id").map(Choice::Id).map(Start::After)),
        ("start_tag", own.get("start_tag").map(Choice::Tag).map(Start::After)),
        ("start_timestamp_ms", own.get("start_timestamp_ms").map(Start::SinceMs)),
    ];
    let given = only(settings, starts, "choose the start in one way: by a snapshot's id, a tag or a time");
    // As in Flink, a table with a strategy can still be read as a batch.
    let strategy = own.get::<&str>("starting_strategy").filter(|_| is_streaming);
    Some(match (strategy, given.map(|(_, start)| start)) {
        (None, given) => return given.or(is_streaming.then_some(Start::WholeTable)),
        (Some(TABLE_SCAN), None) => Start::WholeTable,
        (Some(LATEST), None) => Start::Latest,
        (Some(AFTER_LATEST), None) => Start::After(head.clone()),
        (Some(EARLIEST), None) => Start::Earliest,
        (Some(BY_ID), Some(Start::After(first))) => Start::With(first),
        (Some(BY_TIME), Some(start @ Start::SinceMs(_))) => start,
        (Some(strategy), _) => {
            let cure = match strategy {
                BY_ID => "needs 'start-snapshot-id'",
                BY_TIME => "needs 'start-snapshot-timestamp'",
                _ => "chooses the start by itself: leave it or the other start out",
            };
            settings.problem("starting_strategy", format!("{strategy} {cure}"));
            return None;
        }
    })
}
