//! Fixes the input of a source once for all runs: as its splits, or as a recording.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest};
use weir_connector_api::{
    Gauges, MemoryBudget, ReaderContext, Registry, SourceEvent, SourceFactory, SourceReader, Split,
    SystemClock,
};
use weir_core::{Clock, OperatorUid, SplitIndex, SubtaskIndex, Value};
use weir_graph::PlannedOperator;

use crate::recording::{Recorder, Recording};
use crate::turns::Turns;
use crate::{Options, SourceSummary, merged};

const MANIFEST: &str = "input.json";
const BATCH_ROWS: usize = 1024;
/// Longest wait for a source that has an end.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// What the processes of a run read for a source.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    settings: BTreeMap<String, StoredValue>,
    splits: Vec<(u32, StoredValue)>,
    /// `None` if the real connector reads the splits.
    pub recording: Option<Recording>,
    /// The order of the splits that the real connector reads, unless it chooses one itself.
    pub turns: Option<Turns>,
}

/// A file holds it, because the wire format of settings rounds large integers.
#[derive(Serialize, Deserialize)]
enum StoredValue {
    Null,
    Bool(bool),
    Integer(i64),
    Float(u64),
    Text(String),
    List(Vec<StoredValue>),
    Map(BTreeMap<String, StoredValue>),
}

fn converted<'a, A, B: From<&'a A>>(map: &'a BTreeMap<String, A>) -> BTreeMap<String, B> {
    map.iter().map(|(name, value)| (name.clone(), value.into())).collect()
}

impl From<&Value> for StoredValue {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(truth) => Self::Bool(*truth),
            Value::Integer(number) => Self::Integer(*number),
            Value::Float(number) => Self::Float(number.to_bits()),
            Value::Text(text) => Self::Text(text.clone()),
            Value::List(items) => Self::List(items.iter().map(Self::from).collect()),
            Value::Map(map) => Self::Map(converted(map)),
        }
    }
}

impl From<&StoredValue> for Value {
    fn from(value: &StoredValue) -> Self {
        match value {
            StoredValue::Null => Self::Null,
            StoredValue::Bool(truth) => Self::Bool(*truth),
            StoredValue::Integer(number) => Self::Integer(*number),
            StoredValue::Float(bits) => Self::Float(f64::from_bits(*bits)),
            StoredValue::Text(text) => Self::Text(text.clone()),
            StoredValue::List(items) => Self::List(items.iter().map(Self::from).collect()),
            StoredValue::Map(map) => Self::Map(converted(map)),
        }
    }
}

impl Manifest {
    pub fn read(directory: &Path) -> anyhow::Result<Manifest> {
        Ok(serde_json::from_slice(&fs::read(directory.join(MANIFEST))?)?)
    }

    pub fn settings(&self) -> BTreeMap<String, Value> {
        converted(&self.settings)
    }

    pub fn splits(&self) -> Vec<Split> {
        let split = |(index, description): &(u32, StoredValue)| Split {
            index: SplitIndex(*index),
            description: description.into(),
            position: None,
        };
        self.splits.iter().map(split).collect()
    }
}

/// The context of a reader that has all splits.
pub fn reader_context(
    uid: &OperatorUid,
    (settings, splits): (&BTreeMap<String, Value>, &[Split]),
    clock: Arc<dyn Clock>,
) -> anyhow::Result<ReaderContext> {
    Ok(ReaderContext {
        uid: uid.clone(),
        settings: settings.clone(),
        subtask: SubtaskIndex(0),
        parallelism: 1,
        split_count: u32::try_from(splits.len())?,
        splits: splits.to_vec(),
        projection: None,
        batch_rows: BATCH_ROWS,
        notes_provenance: false,
        flush_interval: Duration::from_millis(20),
        memory: MemoryBudget::unlimited(),
        clock,
        gauges: Gauges::default(),
        log_seat: None,
    })
}

/// Reads all splits of a source in this process. The source hears of no checkpoint.
pub struct Scan {
    reader: Box<dyn SourceReader>,
    clock: Arc<dyn Clock>,
    deadline: Option<Duration>,
    /// Rows and bad records so far.
    pub records: u64,
    has_ended: bool,
}

impl Scan {
    pub async fn open(
        factory: &dyn SourceFactory,
        uid: &OperatorUid,
        (settings, splits): (&BTreeMap<String, Value>, &[Split]),
    ) -> anyhow::Result<Scan> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let context = reader_context(uid, (settings, splits), Arc::clone(&clock))?;
        let reader = factory.configure_checked(settings)?.reader(context).await?;
        Ok(Scan { reader, clock, deadline: None, records: 0, has_ended: false })
    }

    /// `None` at the end, and at the deadline.
    pub async fn next(&mut self) -> anyhow::Result<Option<SourceEvent>> {
        // A reader that never waits must not keep Ctrl-C from being noticed.
        tokio::task::yield_now().await;
        let wait = self.deadline.map_or(SILENCE_MAX, |at| at.saturating_sub(self.clock.monotonic()));
        if wait.is_zero() {
            return Ok(None);
        }
        let event = tokio::select! {
            event = self.reader.next() => event?,
            () = self.clock.sleep(wait) => match self.deadline {
                Some(_) => return Ok(None),
                None => bail!("it has given nothing for {SILENCE_MAX:?}"),
            },
        };
        match &event {
            SourceEvent::Batch(batch) => self.records += batch.num_rows() as u64,
            SourceEvent::Bad(bad) => self.records += bad.len() as u64,
            SourceEvent::SplitFinished(_) => {}
            SourceEvent::EndOfInput => self.has_ended = true,
        }
        Ok((!self.has_ended).then_some(event))
    }

    /// Records up to `rows_max` records, from the beginning of all splits alike. Returns their checksum if
    /// they can be read again.
    async fn record(
        &mut self,
        recorder: &mut Recorder,
        reading: Reading,
        rows_max: u64,
    ) -> anyhow::Result<u64> {
        let mut sum = 0;
        while let Some(event) = self.next().await? {
            if reading == Reading::Repeatable {
                sum = checksum(sum, &event)?;
            }
            let beyond = self.records.saturating_sub(rows_max);
            recorder.add(event, beyond as usize)?;
            if beyond > 0 {
                break;
            }
            // An open split may stay silent, and the others would wait for it.
            if reading != Reading::Open && self.reader.can_hold_back() {
                self.reader.hold_back(&recorder.splits_ahead(rows_max));
            }
        }
        Ok(sum)
    }
}

/// A source whose input is fixed.
pub struct FixedSource {
    pub summary: SourceSummary,
    pub directory: PathBuf,
    pub input: RehearsalInput,
    pub is_endless: bool,
    /// The connector and the checksum of its rows, if each run reads them with it.
    rereads: Option<(Arc<dyn SourceFactory>, u64)>,
    /// Its settings may carry the passwords of a script.
    _manifest: Option<PrivateFile>,
}

/// A file that only this user reads, and that is removed with this value.
#[derive(Debug)]
struct PrivateFile(PathBuf);

impl PrivateFile {
    fn write(path: PathBuf, bytes: &[u8]) -> std::io::Result<Self> {
        // That of an earlier run would keep its mode.
        _ = fs::remove_file(&path);
        let file = PrivateFile(path);
        fs::File::options().write(true).create_new(true).mode(0o600).open(&file.0)?.write_all(bytes)?;
        Ok(file)
    }
}

impl Drop for PrivateFile {
    fn drop(&mut self) {
        _ = fs::remove_file(&self.0);
    }
}

impl FixedSource {
    /// Reads the source once, which also counts its records for pacing. With `takes_turns`, splits that are
    /// read side by side get a fixed order.
    pub async fn fix(
        (source, parallelism): (&PlannedOperator, u32),
        registry: &Registry,
        directory: PathBuf,
        takes_turns: bool,
        options: &Options,
    ) -> anyhow::Result<FixedSource> {
        let factory = Arc::clone(registry.source(&source.kind).context("its kind is unknown")?);
        let described = registry.describe_source(&source.kind, &source.settings).context("wrong settings")?;
        let input = if options.is_as_written {
            let settings = source.settings.clone();
            RehearsalInput { settings, splits: Vec::new(), reading: Reading::Open, note: None }
        } else {
            RehearsalRequest { factory: factory.as_ref(), given: &source.settings, parallelism }.ask().await?
        };
        let (uid, kind) = (source.uid.to_string(), source.kind.clone());
        if !options.is_paced() {
            let is_endless = !described.is_bounded;
            let summary =
                SourceSummary { uid, kind, rows: 0, treatment: "read as it is, uncounted".to_owned() };
            return Ok(FixedSource { summary, directory, input, is_endless, rereads: None, _manifest: None });
        }
        let mut scan = Scan::open(factory.as_ref(), &source.uid, (&input.settings, &input.splits)).await?;
        if input.reading == Reading::Open {
            scan.deadline = Some(scan.clock.monotonic() + options.record_for);
        }
        fs::create_dir_all(&directory)?;
        let mut recorder = Recorder::new(&directory, described.schema, scan.reader.as_ref(), &input.splits)?;
        let rows_max = options.rows_max;
        let sum = scan.record(&mut recorder, input.reading, rows_max).await?;
        let turns = recorder.turns().filter(|_| takes_turns);
        let cannot_merge = turns.is_some() && input.splits.len() > merged::SPLITS_MAX;
        let is_repeatable = input.reading == Reading::Repeatable && !options.records_all && !cannot_merge;
        let is_recorded = !(scan.has_ended && is_repeatable);
        let treatment = match (is_recorded, scan.has_ended) {
            (false, _) => "read up to its present end".to_owned(),
            (true, true) => "recorded whole, so the recovery of its connector is not tested".to_owned(),
            _ if scan.records > rows_max => "only its beginning is recorded (--max-rows)".to_owned(),
            _ => format!("recorded for {:?} (--record-for)", options.record_for),
        };
        let manifest = Manifest {
            settings: converted(&input.settings),
            splits: input.splits.iter().map(|split| (split.index.0, (&split.description).into())).collect(),
            recording: if is_recorded {
                Some(recorder.finish(turns.as_ref())?)
            } else {
                recorder.discard().map(|()| None)?
            },
            turns: turns.filter(|_| !is_recorded),
        };
        let _manifest = Some(PrivateFile::write(directory.join(MANIFEST), &serde_json::to_vec(&manifest)?)?);
        let summary = SourceSummary { uid, kind, rows: scan.records.min(rows_max), treatment };
        Ok(FixedSource {
            summary,
            directory,
            input,
            is_endless: false,
            rereads: (!is_recorded).then_some((factory, sum)),
            _manifest,
        })
    }

    /// Compaction, or a file that grows, must not be taken for a failure of recovery.
    pub async fn check_unchanged(&self) -> anyhow::Result<()> {
        let Some((factory, expected)) = &self.rereads else { return Ok(()) };
        let (SourceSummary { uid, rows, .. }, input) = (&self.summary, &self.input);
        let name = OperatorUid::from(uid.as_str());
        let mut scan = Scan::open(factory.as_ref(), &name, (&input.settings, &input.splits)).await?;
        let mut sum = 0;
        while let Some(event) = scan.next().await? {
            sum = checksum(sum, &event)?;
        }
        anyhow::ensure!(scan.records == *rows, "it had {rows} records, and now has {}", scan.records);
        anyhow::ensure!(sum == *expected, "its records have other values now");
        Ok(())
    }
}

/// Adds the rows of an event. Their order does not matter.
fn checksum(sum: u64, event: &SourceEvent) -> anyhow::Result<u64> {
    let SourceEvent::Batch(batch) = event else { return Ok(sum) };
    let mut values = Vec::new();
    batch.records.columns().iter().try_for_each(|column| crate::table::digest(column, &mut values))?;
    Ok(values.into_iter().fold(sum, u64::wrapping_add))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn manifest_is_private_and_does_not_stay() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(MANIFEST);
        fs::write(&path, "earlier").unwrap();
        let file = PrivateFile::write(path.clone(), b"secret").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
        drop(file);
        assert!(!path.exists());
    }
}
