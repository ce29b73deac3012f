//! The source `savepoint`. A split is one subtask of the operator that wrote the state, and its position is
//! the number of rows that were returned.

mod options;

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use futures::TryStreamExt;
use weir_checkpoint::layout::locate;
use weir_checkpoint::store::local_directory;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::{DataSet, Places};
use weir_connector_api::{
    OperatorError, ReaderContext, Reservation, Result, Source, SourceEvent, SourceFactory, SourceReader,
    Split, SplitPosition, SplitStart, job_files,
};
use weir_core::{Batch, Clock, Settings, SplitIndex, Value};
use weir_operators::state_view::View;
use weir_s3::S3Environment;
use weir_s3::address::is_bucket;

pub use self::options::CONNECTOR;
use self::options::{Options, SOURCE};
use crate::scan::{self, Rows};
use crate::{Snapshot, StateReader, columns, mismatch};

/// Memory for the keys of one reader.
const KEY_BYTES: RangeInclusive<usize> = (4 << 20)..=(64 << 20);

/// The factory of the source.
#[derive(Default)]
pub struct SavepointSource(pub StateReader);

/// Checks that jobs may use the place. It blocks.
fn check_access(options: &Options) -> Result<()> {
    // The objects of a checkpoint lie above its own directory.
    for place in [&options.path, &locate(&options.path).store] {
        let Some(directory) = local_directory(place) else { continue };
        job_files::check_value(&Value::from(&*directory.to_string_lossy()))?;
    }
    if is_bucket(&options.path) {
        weir_file_store::check_endpoint(&options.path, (&options.s3, &S3Environment::of_process()))
            .map_err(|error| OperatorError::user("checkpoint-store-url", error.to_string()))?;
    }
    Ok(())
}

/// A table that has the declared columns.
struct Table {
    options: Options,
    snapshot: Arc<Snapshot>,
    view: Arc<View>,
    /// The name in the view of each declared column.
    names: Vec<String>,
    splits: Vec<Split>,
}

struct ConfiguredSavepointSource {
    reader: StateReader,
    options: Options,
}

impl ConfiguredSavepointSource {
    async fn open(self) -> Result<Table> {
        let Self { reader, options } = self;
        let checked = weir_blocking::spawn(move || check_access(&options).map(|()| options)).await;
        let options =
            checked.map_err(|error| OperatorError::internal("a check broke off").because(error))??;
        let snapshot = reader.open(&options.path, &options.s3_keys).await?;
        let operator = snapshot.operator(&options.operator)?;
        let view = Arc::new(snapshot.view(operator, options.table.as_deref()).await?);
        let mut names = Vec::new();
        for field in options.schema.fields() {
            let name = options.state_name(field.name(), &view);
            columns::check(&view, &name, field.data_type())?;
            names.push(name);
        }
        // It has no path, because a savepoint may be moved.
        let (job, id) = (snapshot.manifest.job, snapshot.manifest.checkpoint);
        let split = |subtask: u32| {
            let (table, uid) = (&view.name, &operator.uid);
            let description = Value::Text(format!("{job}/chk-{id}/{uid}/{table}/{subtask}"));
            Split { index: SplitIndex(subtask), description, position: None }
        };
        let splits = (0..operator.parallelism).map(split).collect();
        Ok(Table { options, snapshot, view, names, splits })
    }
}

impl SourceFactory for SavepointSource {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(ConfiguredSavepointSource {
            reader: self.0.clone(),
            options: Options::read(settings)?,
        }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        let path = settings.required_text("path");
        Some(Places::of([DataSet::of_path(&path)]).reaching("path", weir_s3::destination_of(&path, settings)))
    }
}

#[async_trait]
impl Source for ConfiguredSavepointSource {
    fn describe(&self) -> SourceProperties {
        let schema = Arc::clone(&self.options.schema);
        SourceProperties {
            takes_store_keys: is_bucket(&self.options.path),
            ..SourceProperties::new(schema, true)
        }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        Ok(self.open().await?.splits)
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        // A job that has read everything must restart also when the checkpoint is gone.
        if context.splits.is_empty() {
            return Ok(Box::new(Nothing));
        }
        let table = self.open().await?;
        let mut splits = Vec::new();
        for split in &context.splits {
            let is_known =
                table.splits.get(split.index.index()).is_some_and(|of| of.description == split.description);
            splits.push(match split.position {
                None if is_known => (split.index, 0),
                Some(Value::Integer(rows @ 0..)) if is_known => (split.index, rows as usize),
                _ => {
                    return Err(mismatch(format!(
                        "the source has begun to read {}, and is given other state: undo the change, or \
                         start without a savepoint",
                        split.description
                    )));
                }
            });
        }
        let (memory, batch_rows) = (context.memory.reserve(KEY_BYTES), context.batch_rows.max(1));
        let clock = context.clock;
        Ok(Box::new(Reader { table, splits, finished: 0, cursor: None, memory, batch_rows, clock }))
    }
}

struct Reader {
    table: Table,
    /// Each with its position.
    splits: Vec<(SplitIndex, usize)>,
    finished: usize,
    cursor: Option<Cursor>,
    memory: Reservation,
    batch_rows: usize,
    clock: Arc<dyn Clock>,
}

/// The split that is being read.
struct Cursor {
    batches: Rows,
    rows: RecordBatch,
    /// How many rows came before these.
    start: usize,
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        let Some((split, position)) = self.splits.get_mut(self.finished) else {
            return Ok(SourceEvent::EndOfInput);
        };
        let Table { options, snapshot, view, names, .. } = &self.table;
        let (subtask, memory_bytes) =
            (&snapshot.operator(&options.operator)?.subtasks[split.index()], self.memory.bytes());
        let cursor = self.cursor.get_or_insert_with(|| Cursor {
            batches: scan::rows(snapshot, view, subtask, memory_bytes),
            rows: RecordBatch::new_empty(Arc::clone(&options.schema)),
            start: 0,
        });
        while cursor.start + cursor.rows.num_rows() <= *position {
            let Some(rows) = cursor.batches.try_next().await? else {
                (self.cursor, self.finished) = (None, self.finished + 1);
                return Ok(SourceEvent::SplitFinished(*split));
            };
            cursor.start += cursor.rows.num_rows();
            cursor.rows = columns::select(&rows, names, &options.schema)?;
        }
        let offset = *position - cursor.start;
        let rows = cursor.rows.slice(offset, self.batch_rows.min(cursor.rows.num_rows() - offset));
        *position += rows.num_rows();
        Ok(SourceEvent::Batch(Batch::of_split(rows, *split, self.clock.wall_unix_us())))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |(at, (split, rows)): (usize, &(SplitIndex, usize))| SplitPosition {
            split: *split,
            position: Some(Value::Integer(*rows as i64)),
            is_finished: at < self.finished,
        };
        Ok(self.splits.iter().enumerate().map(position).collect())
    }

    fn split_start(&self, _split: &Split) -> SplitStart {
        SplitStart::InTurn
    }
}

/// The reader of a subtask without splits.
struct Nothing;

#[async_trait]
impl SourceReader for Nothing {
    async fn next(&mut self) -> Result<SourceEvent> {
        Ok(SourceEvent::EndOfInput)
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(Vec::new())
    }
}
