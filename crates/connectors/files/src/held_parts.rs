//! Lets parts of text outlast checkpoints, until their rolling policy ends them (pure).
//!
//! An object in a bucket cannot be continued, and a savepoint cannot rely on a file that its job goes on
//! writing. So such a part is no file yet: its text is state of the sink, compressed.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BinaryArray, StringArray};
use async_trait::async_trait;
use weir_connector_api::sink::REQUESTS_TABLE;
use weir_connector_api::{BackgroundDelivery, BadRecord, OperatorError, Result, SinkState, StateTable};
use weir_connector_kit::guard::RESTORE_PATH;
use weir_connector_spec::{Setting, Takes, setting};
use weir_core::Settings;

use crate::options::SINK;

const ROLL_AT_CHECKPOINTS: &str = "roll_at_checkpoints";
/// The setting for parts that get no more rows.
const ROLL_IDLE: &str = "roll_idle";
/// The formats whose parts can be held.
const FORMATS: [&str; 3] = ["json", "csv", "raw"];

pub const SETTINGS: &[Setting] = &[
    setting(ROLL_AT_CHECKPOINTS, Takes::Boolean, "JSON, CSV, raw: `false` lets parts outlast checkpoints."),
    setting(
        ROLL_IDLE,
        Takes::Duration,
        "Ends such a part at a checkpoint if it has had no row for this long.",
    )
    .sql("sink.rolling-policy.inactivity-interval")
    .or("30 min"),
];

/// The age at which a held part ends, unless `roll_interval` is set.
const USUAL_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// Most bytes that a subtask holds. Each checkpoint stores them again.
const HELD_BYTES_MAX: usize = 8 << 20;
/// Bytes of text that are compressed at once.
const FRAME_BYTES: usize = 32 << 10;
/// Roughly what a part takes besides its text.
const PART_BYTES: usize = 256;

/// The warning for a sink that holds parts or has a rolling interval.
pub fn risk(settings: &Settings<'_>, policy: Option<RollingPolicy>) -> Option<&'static str> {
    if policy.is_some() {
        Some(
            "rows stay in the job's checkpoints until the rolling policy ends their part, and 'weir cancel' \
             does not publish them: end the job with 'weir stop'",
        )
    } else if settings.has("roll_interval") || settings.has(ROLL_IDLE) {
        Some(
            "each checkpoint also ends the open parts, so a rolling interval does not make them larger: for \
             fewer files, take checkpoints less often, or for json, csv and raw set 'roll_at_checkpoints' \
             (SQL: 'weir.sink.roll_at_checkpoints') to false",
        )
    } else {
        None
    }
}

/// When a held part ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollingPolicy {
    interval: Duration,
    idle: Duration,
}

impl RollingPolicy {
    /// `None` if each checkpoint ends all parts. Records problems.
    pub fn read(settings: &Settings<'_>, format: &str, is_single_file: bool) -> Option<RollingPolicy> {
        let declared = SINK.on(settings);
        let idle = declared.value(ROLL_IDLE);
        if declared.get(ROLL_AT_CHECKPOINTS).unwrap_or(true) {
            return None;
        }
        if is_single_file || !FORMATS.contains(&format) {
            let reason = "only a directory of json, csv or raw has parts that outlast checkpoints";
            settings.problem(ROLL_AT_CHECKPOINTS, reason);
        }
        Some(RollingPolicy { interval: declared.get("roll_interval").unwrap_or(USUAL_INTERVAL), idle })
    }
}

/// The beginning of a part, with its header.
#[derive(Default)]
pub struct HeldPart {
    /// Frames of Zstandard.
    packed: Vec<u8>,
    /// The text after them.
    tail: Vec<u8>,
    text_bytes: u64,
    first_row_at: Duration,
    last_row_at: Duration,
}

impl HeldPart {
    fn size_bytes(&self) -> usize {
        PART_BYTES + self.packed.len() + self.tail.len()
    }

    fn pack(&mut self) -> Result<()> {
        let tail = std::mem::take(&mut self.tail);
        if !tail.is_empty() {
            self.packed.extend(zstd::bulk::compress(&tail, 1).map_err(damaged)?);
        }
        Ok(())
    }

    /// Its text, in pieces of at most so many bytes.
    pub fn into_text(mut self, piece_bytes: usize) -> Result<impl Iterator<Item = Result<Vec<u8>>>> {
        self.pack()?;
        let mut text = zstd::Decoder::new(io::Cursor::new(self.packed)).map_err(damaged)?;
        Ok(std::iter::from_fn(move || {
            let mut piece = Vec::new();
            let copied = io::copy(&mut io::Read::take(&mut text, piece_bytes as u64), &mut piece);
            copied.map(|bytes| (bytes > 0).then_some(piece)).map_err(damaged).transpose()
        }))
    }
}

fn damaged(error: io::Error) -> OperatorError {
    OperatorError::internal("the text of an unfinished part cannot be compressed or read").because(error)
}

/// The held parts of a subtask.
#[derive(Default)]
pub struct HeldParts {
    /// By the directory of their partition, which is empty if there are none.
    parts: BTreeMap<String, HeldPart>,
    size_bytes: usize,
    /// Whether no rows follow, so that the next cut ends all parts.
    is_ending: bool,
}

impl HeldParts {
    /// The partitions that have a part.
    pub fn partitions(&self) -> impl Iterator<Item = &String> {
        self.parts.keys()
    }

    pub fn has(&self, partition: &str) -> bool {
        self.parts.contains_key(partition)
    }

    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Adds to the part of a partition, and returns the size of its text.
    pub fn add(&mut self, partition: &str, text: &[u8], now: Duration) -> Result<u64> {
        let mut part = self.take(partition).unwrap_or(HeldPart { first_row_at: now, ..HeldPart::default() });
        part.tail.extend_from_slice(text);
        part.text_bytes += text.len() as u64;
        part.last_row_at = now;
        if part.tail.len() >= FRAME_BYTES {
            part.pack()?;
        }
        let text_bytes = part.text_bytes;
        self.size_bytes += part.size_bytes();
        self.parts.insert(partition.to_owned(), part);
        Ok(text_bytes)
    }

    pub fn take(&mut self, partition: &str) -> Option<HeldPart> {
        let part = self.parts.remove(partition)?;
        self.size_bytes -= part.size_bytes();
        Some(part)
    }

    /// The partition of the largest part, if all together are too large.
    pub fn excess(&self) -> Option<String> {
        if self.size_bytes <= HELD_BYTES_MAX {
            return None;
        }
        self.parts.iter().max_by_key(|(_, part)| part.size_bytes()).map(|(partition, _)| partition.clone())
    }

    /// Whether a partition has a part that takes no more rows.
    pub fn is_due(&self, partition: &str, policy: RollingPolicy, now: Duration) -> bool {
        self.parts.get(partition).is_some_and(|part| {
            now.saturating_sub(part.first_row_at) >= policy.interval
                || now.saturating_sub(part.last_row_at) >= policy.idle
        })
    }

    /// Whether this cut is the last of its job. Asked once for each cut.
    pub fn take_ending(&mut self) -> bool {
        std::mem::take(&mut self.is_ending)
    }

    /// The state of a cut; `None` without parts.
    pub fn save(&mut self) -> Result<Option<StateTable>> {
        if self.parts.is_empty() {
            return Ok(None);
        }
        self.parts.values_mut().try_for_each(HeldPart::pack)?;
        self.size_bytes = self.parts.values().map(HeldPart::size_bytes).sum();
        let partitions: ArrayRef = Arc::new(StringArray::from_iter_values(self.parts.keys()));
        let texts: ArrayRef =
            Arc::new(BinaryArray::from_iter_values(self.parts.values().map(|part| &part.packed)));
        Ok(Some(StateTable::shared(REQUESTS_TABLE, 1, vec![("partition", partitions), ("text", texts)])?))
    }
}

/// The parts in some states, each with its partition.
///
/// **Errors**: `restore-path` for a partition outside the sink's directory.
pub fn restored(states: &[SinkState]) -> Result<Vec<(String, HeldPart)>> {
    let tables = states.iter().flat_map(|state| &state.tables).filter(|table| table.name == REQUESTS_TABLE);
    let mut parts = Vec::new();
    for rows in tables.flat_map(|table| &table.batches) {
        let partitions = rows.column_by_name("partition").and_then(|column| column.as_string_opt::<i32>());
        let texts = rows.column_by_name("text").and_then(|column| column.as_binary_opt::<i32>());
        let (Some(partitions), Some(texts)) = (partitions, texts) else {
            return Err(OperatorError::internal("the state of a file sink has other columns"));
        };
        for (partition, packed) in partitions.iter().flatten().zip(texts.iter().flatten()) {
            if !Path::new(partition).components().all(|step| matches!(step, Component::Normal(_))) {
                let message =
                    format!("the checkpoint names '{partition}', which is no partition of the sink");
                return Err(OperatorError::user(RESTORE_PATH, message));
            }
            parts.push((partition.to_owned(), HeldPart { packed: packed.to_vec(), ..HeldPart::default() }));
        }
    }
    Ok(parts)
}

/// Held rows count as under way, so that the task says when a savepoint stops the job.
#[async_trait]
impl BackgroundDelivery for HeldParts {
    async fn room(&mut self) -> Result<()> {
        Ok(())
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    fn is_under_way(&self) -> bool {
        !self.parts.is_empty() && !self.is_ending
    }

    async fn settled(&mut self) -> Result<()> {
        self.is_ending = true;
        Ok(())
    }

    fn hand_over(&mut self) {
        *self = HeldParts::default();
    }
}
