//! Reads one split: its share of the data files of each manifest, without their deleted rows.
//!
//! The reader of the crate `iceberg` is not used, because it takes columns of one type, and the fields of
//! rows, by their order. After a column was moved, it would give the values of another.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow_schema::{FieldRef, Fields, Schema};
use arrow_select::take::take;
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};
use weir_connector_api::{BufferShare, Result};
use weir_core::Value;
use weir_file_store::fit::bad_stored_row;
use weir_file_store::table_reader::{CursorStep, Found, SplitCursor, without_deleted};

use crate::catalog::Table;
use crate::columns::{Conversion, id_of, stored};
use crate::error::{BAD_RECORD, save};
use crate::parquet_file::ParquetFile;
use crate::partition::column_of;
use crate::route::{Increments, Next, Route, Stage};
use crate::scan::{DELETED_PATH_ID, DELETED_ROW_ID, Pin, Scan, Task};

/// Deletes that are decoded at once.
pub const DELETE_ROWS: usize = 8192;
/// The group of files for which the watermark waits, unless a follower reads those that a snapshot adds.
pub const ALL_FILES: u64 = 0;

/// What a split reads. Checkpoints contain it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Share {
    pub pin: Pin,
    /// It has the files for which the numbers of manifest and file add up to this, modulo `count`.
    pub index: usize,
    pub count: usize,
    /// Without them it reads only the pinned snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub increments: Option<Increments>,
}

/// The next row to read. Checkpoints contain it.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct Position {
    /// Absent in the first stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stage: Option<Stage>,
    manifest: usize,
    /// Counts the files of other splits too.
    file: usize,
    /// Counts deleted rows too.
    row: u64,
}

impl Position {
    /// The beginning of a stage.
    pub fn at(stage: Stage) -> Position {
        Position { stage: Some(stage), ..Position::default() }
    }

    /// Its stage, in a split with this share.
    pub fn stage_in(&self, share: &Share) -> Stage {
        self.stage.or(share.increments.as_ref().map(|increments| increments.start)).unwrap_or(Stage::Whole)
    }

    /// The same with its stage, so that it also holds for a split that begins elsewhere.
    pub fn resolved(self, share: &Share) -> Position {
        Position { stage: Some(self.stage_in(share)), ..self }
    }

    /// Whether a split that is here has come to a resolved position. It passes each stage on its way.
    pub fn has_reached(&self, share: &Share, other: &Position) -> bool {
        Some(self.stage_in(share)) == other.stage
            && (self.manifest, self.file, self.row) >= (other.manifest, other.file, other.row)
    }
}

/// Some columns of all rows of a data file, as a [`Conversion`] takes them.
pub struct DataRows {
    pub path: String,
    parquet: ParquetFile,
    /// Columns that the file leaves to its partition, each with one row.
    constants: Vec<(FieldRef, ArrayRef)>,
}

struct OpenFile {
    rows: DataRows,
    deleted: RoaringTreemap,
    /// Rows from the position on that are decoded already.
    decoded: VecDeque<RecordBatch>,
}

/// The reading of a split.
pub struct Cursor {
    position: Position,
    /// Where a round of a rebuild stops.
    pub bound: Option<Position>,
    route: Route,
    share: Share,
    batch_rows: usize,
    memory: BufferShare,
    /// The files of the stage, and those of the manifest of the position, once they are known.
    scan: Option<Arc<Scan>>,
    tasks: Option<Vec<Task>>,
    open: Option<OpenFile>,
}

impl Cursor {
    pub fn new(route: Route, (share, position): (Share, Position), rows: usize) -> Self {
        let (batch_rows, memory) = (rows.max(1), route.memory.buffer());
        Cursor {
            position,
            bound: None,
            route,
            share,
            batch_rows,
            memory,
            scan: None,
            tasks: None,
            open: None,
        }
    }

    /// The table as it was last loaded.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.route.table)
    }

    fn stage(&self) -> Stage {
        self.position.stage.unwrap_or(self.route.start())
    }

    /// Checks that the table has the snapshot of the position, and those after it.
    pub async fn check(self) -> Result<()> {
        let stage = self.stage();
        self.route.scan(stage).await?;
        self.route.unread(self.route.snapshot_of(stage)).map(drop)
    }

    /// Goes on to the next rows or the next stage. The position is then after what it returns.
    async fn step(&mut self) -> Result<Found> {
        let next = match self.stage() {
            _ if self.is_at_bound() => return Ok(Found::AtBound),
            Stage::After(read) => match self.route.after(read).await? {
                Next::Snapshot(id) => Stage::Within(id),
                Next::NotYet => return Ok(Found::Nothing),
                Next::End => return Ok(Found::End),
            },
            stage => {
                let scan = match self.scan.take() {
                    Some(scan) => scan,
                    None => Arc::new(self.route.scan(stage).await?),
                };
                self.scan = Some(Arc::clone(&scan));
                match self.read(&scan).await? {
                    Found::End if self.share.increments.is_some() => {
                        Stage::After(self.route.snapshot_of(stage))
                    }
                    found => return Ok(found),
                }
            }
        };
        (self.position, self.scan) = (Position::at(next), None);
        self.memory.set(0);
        Ok(Found::Progress)
    }

    fn is_at_bound(&self) -> bool {
        self.bound.is_some_and(|bound| self.position.has_reached(&self.share, &bound))
    }

    /// How many more rows of the present file may be read.
    fn rows_left(&self) -> usize {
        let Position { manifest, file, row, .. } = self.position;
        let place = (Some(self.stage()), manifest, file);
        let bound = self.bound.filter(|bound| (bound.stage, bound.manifest, bound.file) == place);
        bound.map_or(usize::MAX, |bound| bound.row.saturating_sub(row) as usize)
    }

    /// Whether the split reads the file at its position. To skip the file in which a round of a rebuild ends
    /// would take it past the serving run.
    fn reads(&self, task: &Task) -> bool {
        let is_own =
            (self.position.manifest + self.position.file) % self.share.count.max(1) == self.share.index;
        is_own && (!task.is_ruled_out || self.rows_left() < usize::MAX)
    }

    /// The next rows of the stage.
    async fn read(&mut self, scan: &Scan) -> Result<Found> {
        loop {
            if self.is_at_bound() {
                return Ok(Found::AtBound);
            }
            let (Position { stage, manifest, file, row }, rows_left) = (self.position, self.rows_left());
            if let Some(open) = &mut self.open {
                if let Some(rows) = open.decoded.pop_front() {
                    // A cursor that cuts rows off has reached its bound with the others.
                    let rows = rows.slice(0, rows.num_rows().min(rows_left));
                    match open.judge(scan, &rows, &mut self.position.row)? {
                        Some(found) => return Ok(found),
                        None => continue,
                    }
                }
                let rows = open.rows.next().await?;
                let listed_bytes = scan.held_bytes() + 256 * self.tasks.as_ref().map_or(0, Vec::len);
                self.memory.set(listed_bytes + open.rows.parquet.held_bytes + open.deleted.serialized_size());
                match rows {
                    Some(rows) => open.decoded.push_back(rows),
                    None => (self.open, self.position.file, self.position.row) = (None, file + 1, 0),
                }
                continue;
            }
            if self.tasks.is_none() {
                self.tasks = scan.tasks(manifest).await?;
            }
            match self.tasks.as_ref().map(|tasks| tasks.get(file)) {
                None => return Ok(Found::End),
                Some(None) => {
                    (self.tasks, self.position) =
                        (None, Position { stage, manifest: manifest + 1, file: 0, row: 0 });
                }
                Some(Some(task)) if self.reads(task) => {
                    let rows = DataRows::open(scan, task, &scan.conversion, (row, self.batch_rows)).await?;
                    let deleted = deleted_rows(scan, task).await?;
                    self.open = Some(OpenFile { rows, deleted, decoded: VecDeque::new() });
                }
                Some(Some(_)) => self.position.file += 1,
            }
        }
    }
}

impl SplitCursor for Cursor {
    type Position = Position;

    fn position(&self) -> Position {
        self.position
    }

    fn save_position(position: &Position) -> Value {
        save(position)
    }

    /// A follower waits for the files of one snapshot, and any other source for all.
    fn open_file_group(&self) -> Option<u64> {
        match self.stage() {
            Stage::After(_) if self.route.settings.is_streaming => None,
            Stage::Within(id) if self.route.settings.is_streaming => Some(id as u64),
            _ => Some(ALL_FILES),
        }
    }

    fn start_step(mut self) -> CursorStep<Cursor> {
        Box::pin(async move {
            let found = self.step().await;
            Ok((self, found))
        })
    }
}

impl DataRows {
    /// `rows` are the first one to read, and how many are read at once.
    pub async fn open(scan: &Scan, task: &Task, conversion: &Conversion, rows: (u64, usize)) -> Result<Self> {
        let (name, path, wanted) = (&scan.store.name, task.file.path.clone(), &conversion.columns);
        let choose = |fields: &Fields| {
            if scan.mapped.is_empty() && fields.iter().all(|field| id_of(field).is_none()) {
                return Err(name.refused(format!(
                    "has the file '{path}' without field ids: set its property 'schema.name-mapping.default'"
                )));
            }
            Ok(wanted.iter().filter_map(|column| column.position(fields)).collect())
        };
        let parquet = ParquetFile::open(&scan.store, &task.file, rows, choose).await?;
        let mut constants = Vec::new();
        for (id, value) in &task.constants {
            let column = wanted.iter().find(|column| column.id == Some(*id));
            let is_lacking = column.is_some_and(|column| column.position(parquet.schema.fields()).is_none());
            if let Some(field) = scan.schema.field_by_id(*id).filter(|_| is_lacking).map(|of| stored(of)) {
                let value = value.as_ref().ok_or_else(|| {
                    name.refused(format!(
                        "leaves the column '{}' of '{path}' to a partition field whose name needs escaping \
                         in manifests: have another engine rewrite the file",
                        field.name()
                    ))
                })?;
                let value =
                    column_of(value, field.data_type()).map_err(|error| name.undecodable(&path, &error))?;
                constants.push((Arc::new(field), value));
            }
        }
        // A file whose types are not those of its table must not become a dead letter for each row.
        if let Err(reason) = conversion.apply(&RecordBatch::new_empty(Arc::clone(&parquet.schema))) {
            return Err(name.refused(format!("has the file '{path}', which does not suit it: {reason}")));
        }
        Ok(DataRows { path, parquet, constants })
    }

    /// Whether the file itself has these columns.
    pub fn has_all(&self, wanted: &Conversion) -> bool {
        wanted.columns.iter().all(|column| column.position(self.parquet.schema.fields()).is_some())
    }

    /// The next rows; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let Some(rows) = self.parquet.next().await? else { return Ok(None) };
        let (mut fields, mut columns) = (rows.schema().fields().to_vec(), rows.columns().to_vec());
        for (field, value) in &self.constants {
            fields.push(Arc::clone(field));
            columns.push(take(value, &UInt32Array::from_value(0, rows.num_rows()), None)?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        Ok(Some(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?))
    }
}

impl OpenFile {
    /// Moves `first` past these rows, or puts their halves back if one of them does not fit.
    fn judge(&mut self, scan: &Scan, rows: &RecordBatch, first: &mut u64) -> Result<Option<Found>> {
        let count = rows.num_rows();
        let live = without_deleted(rows.clone(), *first, &self.deleted)?;
        let found = match scan.conversion.apply(&live) {
            Ok(rows) => (rows.num_rows() > 0).then_some(Found::Rows(rows)),
            Err(reason) if count == 1 => {
                Some(Found::Bad(bad_stored_row(BAD_RECORD, reason, rows, &self.rows.path, *first)))
            }
            Err(_) => {
                self.decoded.push_front(rows.slice(count / 2, count - count / 2));
                self.decoded.push_front(rows.slice(0, count / 2));
                return Ok(None);
            }
        };
        *first += count as u64;
        Ok(found)
    }
}

/// The numbers of the rows of a file that are deleted, by position or by value.
pub async fn deleted_rows(scan: &Scan, task: &Task) -> Result<RoaringTreemap> {
    let mut deleted = RoaringTreemap::new();
    for file in &task.deletes {
        let wrong = || scan.store.name.refused(format!("has '{}', which lists no deleted rows", file.path));
        let find =
            |fields: &Fields, id: i32| fields.iter().position(|of| id_of(of) == Some(id)).ok_or_else(wrong);
        let choose =
            |fields: &Fields| Ok(vec![find(fields, DELETED_PATH_ID)?, find(fields, DELETED_ROW_ID)?]);
        let mut parquet = ParquetFile::open(&scan.store, file, (0, DELETE_ROWS), choose).await?;
        let columns = choose(parquet.schema.fields())?;
        while let Some(rows) = parquet.next().await? {
            let paths = rows.column(columns[0]).as_string_opt::<i32>().ok_or_else(wrong)?;
            let numbers = rows.column(columns[1]).as_primitive_opt::<Int64Type>().ok_or_else(wrong)?;
            let own = paths.iter().zip(numbers).filter(|(path, _)| *path == Some(&task.file.path));
            deleted.extend(own.filter_map(|(_, number)| u64::try_from(number?).ok()));
        }
    }
    if !task.equalities.is_empty() {
        scan.deleted_keys.lock().await.find(scan, task, &mut deleted).await?;
    }
    Ok(deleted)
}
