//! Success files, by which readers learn that a partition can be read. A writer decides at each cut which
//! partitions are due. The committer writes their files after it has published the parts of that cut.
//!
//! A subtask knows only its own rows and watermark. So where a file has to wait, all rows of a partition go
//! to one subtask, whose watermark is then the least of all its senders.
//!
//! **Source**: the options `sink.partition-commit.*` of Flink's file system connector.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use weir_connector_api::text::read_timestamp;
use weir_connector_api::{Gauges, Result};
use weir_connector_spec::Setting;
use weir_connector_spec::Takes::{self, Choice, Text, Texts};
use weir_connector_spec::setting;
use weir_connector_spec::time_zone::TimeZone;
use weir_core::{EventTime, Settings};
use weir_formats::notation::time_by_pattern;

use crate::options::SINK;
use crate::part::{sink_io, sync_directory};
use crate::partitions::values_in;
use crate::storage::OutputStorage;

/// The setting that asks for success files.
pub const POLICIES: &str = "commit_policies";
/// The one policy that is followed.
const SUCCESS_FILE: &str = "success-file";
/// The code of the warning of a partition whose time cannot be read.
const NO_TIME: &str = "partition-time";

/// The settings of `file_sink` for them.
pub const SETTINGS: &[Setting] = &[
    setting(POLICIES, Texts, "`success-file` writes an empty file into each partition that is due.")
        .sql("sink.partition-commit.policy.kind"),
    setting("success_file", Text, "The name of that file.")
        .sql("sink.partition-commit.success-file.name")
        .or("_SUCCESS"),
    setting(
        "commit_trigger",
        Choice(&["process-time", "partition-time"]),
        "A partition is due by the clock after its first row, or by the watermark after its own time.",
    )
    .sql("sink.partition-commit.trigger")
    .or("process-time"),
    setting("commit_delay", Takes::Duration, "How long after.").sql("sink.partition-commit.delay").or("0 s"),
    setting(
        "partition_time",
        Text,
        "The time of a partition, as in `$day $hour:00:00`; by default the value of its first column.",
    )
    .sql("partition.time-extractor.timestamp-pattern"),
    setting(
        "partition_time_format",
        Text,
        "The pattern that reads it; by default `yyyy-MM-dd`, with or without `HH:mm:ss`.",
    )
    .sql("partition.time-extractor.timestamp-formatter"),
    setting("partition_time_zone", Text, "The zone of that time.")
        .sql("sink.partition-commit.watermark-time-zone")
        .or("UTC"),
];

/// The partitions that have rows and no success file for them yet, like `day=1/hour=2/`. Each has the time of
/// the cut after its first such row, in microseconds since 1970.
pub type WaitingPartitions = BTreeMap<String, i64>;

/// When a sink writes success files.
#[derive(Clone, Debug, PartialEq)]
pub struct SuccessFiles {
    /// Their name.
    pub name: String,
    delay: Duration,
    /// `None` where the clock decides.
    partition_time: Option<PartitionTime>,
}

/// How the time of a partition follows from its values.
#[derive(Clone, Debug, PartialEq)]
struct PartitionTime {
    template: Option<String>,
    format: Option<String>,
    zone: TimeZone,
}

/// The warnings of policies that have no effect.
pub fn risks(policies: &[String], is_partitioned: bool) -> Vec<String> {
    let risk = |policy: &String| match policy.eq_ignore_ascii_case(SUCCESS_FILE) {
        true if is_partitioned => None,
        true => Some("no success file is written, because the sink has no partition directories".to_owned()),
        false => Some(format!("the commit policy '{policy}' has no effect: only '{SUCCESS_FILE}' has one")),
    };
    policies.iter().filter_map(risk).collect()
}

impl SuccessFiles {
    /// `None` for a sink that writes none. Records problems.
    pub fn read(settings: &Settings<'_>, policies: &[String]) -> Option<SuccessFiles> {
        let declared = SINK.on(settings);
        let name = declared.value::<String>("success_file");
        if matches!(name.as_str(), "" | "." | "..") || name.contains('/') || name.starts_with("part-") {
            settings.problem("success_file", "expected the name of a file that is no part, like _SUCCESS");
        }
        let zone = TimeZone::parse(&declared.value::<String>("partition_time_zone")).unwrap_or_else(|| {
            settings.problem("partition_time_zone", "expected a zone such as Europe/Berlin or +08:00");
            TimeZone::UTC
        });
        let template = declared.get("partition_time");
        let format = declared.get("partition_time_format");
        let is_by_watermark = declared.value::<&str>("commit_trigger") == "partition-time";
        let partition_time = is_by_watermark.then_some(PartitionTime { template, format, zone });
        let delay = declared.value("commit_delay");
        let is_wanted = policies.iter().any(|policy| policy.eq_ignore_ascii_case(SUCCESS_FILE));
        is_wanted.then_some(SuccessFiles { name, delay, partition_time })
    }

    /// Whether a file may come later than the first part of its partition.
    pub fn waits(&self) -> bool {
        self.partition_time.is_some() || !self.delay.is_zero()
    }

    /// Whether the clock decides, so that subtasks may differ on when a partition is due.
    pub fn is_by_clock(&self) -> bool {
        self.partition_time.is_none()
    }

    /// Takes out the partitions that are due at a cut. All are, once the input is complete.
    pub fn take_due(
        &self,
        waiting: &mut WaitingPartitions,
        watermark: EventTime,
        now_us: i64,
        gauges: &Gauges,
    ) -> Vec<String> {
        let delay_us = i64::try_from(self.delay.as_micros()).unwrap_or(i64::MAX);
        let is_due = |partition: &str, since_us: i64| match &self.partition_time {
            _ if watermark == EventTime::MAX || !self.waits() => true,
            None => now_us >= since_us.saturating_add(delay_us),
            Some(rule) => match rule.time_of(partition) {
                Some(time_us) => watermark.0 > time_us.saturating_add(delay_us),
                None => {
                    let text = "the time of a partition cannot be read, so it gets its success file only at \
                                the end of the input: check 'partition_time' and 'partition_time_format' \
                                ('partition.time-extractor.*')";
                    gauges.warn(NO_TIME, text);
                    false
                }
            },
        };
        let due = waiting.extract_if(.., |partition, since_us| is_due(partition, *since_us));
        due.map(|(partition, _)| partition).collect()
    }

    /// Writes the file of a partition. Blocks its thread.
    ///
    /// **Errors**: `sink-io`.
    pub fn write(&self, storage: &OutputStorage, partition: &Path) -> Result<()> {
        write_empty_file(storage, partition, &self.name)
    }
}

/// Makes sure that a directory has a file of this name, unless the directory is gone. Blocks its thread.
///
/// **Errors**: `sink-io`.
pub(crate) fn write_empty_file(storage: &OutputStorage, directory: &Path, name: &str) -> Result<()> {
    let path = directory.join(name);
    if matches!(storage, OutputStorage::Bucket(_)) {
        return storage.write_note(&path, &[]);
    }
    match File::create_new(&path) {
        // Its reader has taken the whole directory away.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(sink_io("create", &path, error)),
        _ => sync_directory(directory),
    }
}

impl PartitionTime {
    /// In microseconds since 1970.
    fn time_of(&self, partition: &str) -> Option<i64> {
        let mut values = values_in(partition);
        let text = match &self.template {
            None => values.into_iter().next()?.1,
            Some(template) => {
                // `$day` must not replace the beginning of `$daytime`.
                values.sort_by_key(|(column, _)| std::cmp::Reverse(column.len()));
                let fill = |text: String, (column, value): &(String, String)| {
                    text.replace(&format!("${column}"), value)
                };
                values.iter().fold(template.clone(), fill)
            }
        };
        let wall_time = match &self.format {
            Some(format) => read_time(&text, format)?,
            None => {
                let mut formats = ["yyyy-MM-dd HH:mm:ss", "yyyy-MM-dd"].into_iter();
                read_timestamp(text.as_bytes())
                    .or_else(|| formats.find_map(|format| read_time(&text, format)))?
            }
        };
        Some(self.zone.rule_at(wall_time).instant(wall_time))
    }
}

/// Reads the beginning of the year, month, day or hour that a text names.
fn read_time(text: &str, format: &str) -> Option<i64> {
    let mut text = text.to_owned();
    let mut format = format.to_owned();
    for (letters, first) in [("MM", "01"), ("dd", "01"), ("HH", "00"), ("mm", "00")] {
        if !format.contains(&letters[..1]) {
            text += &format!(" {first}");
            format += &format!(" {letters}");
        }
    }
    Some(time_by_pattern(&text, &format)?.timestamp_micros())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_a_partition_follows_template_format_and_zone() {
        for (partition, template, format, zone, expected) in [
            ("d=2026-03-01/h=7/", None, None, "UTC", Some("2026-03-01T00:00:00")),
            ("d=2026-03-01/dh=7/", Some("$d $dh:00:00"), None, "UTC", Some("2026-03-01T07:00:00")),
            ("t=2026-03-01T07%3A30%3A00Z/", None, None, "UTC", Some("2026-03-01T07:30:00")),
            ("t=2026030107/", None, Some("yyyyMMddHH"), "Asia/Tokyo", Some("2026-02-28T22:00:00")),
            ("y=2026/m=03/", Some("$y-$m"), Some("yyyy-MM"), "UTC", Some("2026-03-01T00:00:00")),
            ("d=__DEFAULT_PARTITION__/", None, None, "UTC", None),
        ] {
            let rule = PartitionTime {
                template: template.map(str::to_owned),
                format: format.map(str::to_owned),
                zone: TimeZone::parse(zone).expect("a zone"),
            };
            let expected = expected.map(|time| read_timestamp(time.as_bytes()).expect("a time"));
            assert_eq!(rule.time_of(partition), expected, "{partition}");
        }
    }
}
