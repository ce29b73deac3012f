//! Reads one split of a table: its share of the files of a version, and then, for a follower, the files that
//! each later version adds. Every call blocks.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_array::{Array, RecordBatch, RecordBatchOptions};
use arrow_schema::{Field, FieldRef, Schema, SchemaRef};
use bytes::Bytes;
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};
use weir_connector_api::{BufferShare, OperatorError, Result};
use weir_connector_kit::pruning::{Extent, NeededPartitions};
use weir_core::Value;
use weir_file_store::fit::bad_stored_row;
use weir_file_store::table_reader::{CursorStep, Found, SplitCursor, without_deleted};
use xxhash_rust::xxh3::xxh3_64;

use crate::action::DataFile;
use crate::columns::{self, Access, convert, type_name};
use crate::data_file::{FileReader, deleted_rows, partition_value};
use crate::error::{BAD_RECORD, ROWS_CHANGED, VERSION_LOST, finished, save};
use crate::settings::SourceSettings;
use crate::store::Store;
use crate::version::{Version, actions, commit_path, expired};

/// What a split reads. Checkpoints contain it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Share {
    /// The id of the table.
    pub table: String,
    /// Of `count` files in a row, it has the one at `index`.
    pub index: usize,
    pub count: usize,
    pub follows: bool,
    pub start: Position,
    /// The version after which a follower ends. Only `weir chaos` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<u64>,
}

/// The next row to read. Checkpoints contain it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Position {
    pub version: u64,
    /// Whether all files of the version are read, and not only those that it adds.
    pub is_whole: bool,
    /// Counts the files of the share.
    pub file: usize,
    /// Counts deleted rows too.
    pub row: u64,
    /// The commit that was read last, by which the log is known to be still the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<Seen>,
}

/// The identity of a commit.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Seen {
    version: u64,
    size_bytes: u64,
    hash: u64,
}

impl Seen {
    fn of(version: u64, text: &[u8]) -> Seen {
        Seen { version, size_bytes: text.len() as u64, hash: xxh3_64(text) }
    }

    /// Reads a commit; `None` if there is none.
    pub fn read(store: &Store, version: u64) -> Result<Option<Seen>> {
        Ok(store.read(&commit_path(version))?.map(|text| Seen::of(version, &text)))
    }
}

impl Position {
    pub fn at_appends_of(version: u64) -> Position {
        Position { version, is_whole: false, file: 0, row: 0, seen: None }
    }

    /// Whether a split that is here has read all that one at `other` has.
    pub fn has_reached(&self, other: &Position) -> bool {
        (self.version, self.file, self.row) >= (other.version, other.file, other.row)
    }

    /// The version that is being read, if one is.
    pub fn open_version(&self) -> Option<u64> {
        (self.is_whole || self.file > 0 || self.row > 0).then_some(self.version)
    }
}

/// The declared columns as a version has them. If the table is read to correct it and one of them does not
/// fit, all but the key are null.
///
/// **Errors**: it lacks one, or has another type.
pub fn stored_columns(
    version: &Version,
    declared: &Schema,
    target_key: Option<&[String]>,
) -> Result<Vec<FieldRef>> {
    version.check_readable()?;
    let table = version.schema()?;
    let is_unfit = declared.fields().iter().any(|field| stored_column(&table, field).is_err());
    let columns = declared.fields().iter().map(|field| match target_key {
        // No file has a column without a name.
        Some(key) if is_unfit && !key.contains(field.name()) => Ok(Field::clone(field).with_name("").into()),
        _ => stored_column(&table, field),
    });
    columns.collect::<Result<_, _>>().map_err(|reason| version.store.refused(reason))
}

fn stored_column(table: &Schema, declared: &Field) -> Result<FieldRef, String> {
    let name = declared.name();
    let Some(column) = columns::position(table.fields(), name).map(|index| &table.fields()[index]) else {
        let names = Vec::from_iter(table.fields().iter().map(|field| field.name().as_str())).join(", ");
        return Err(format!("has no column '{name}': it has {names}"));
    };
    if !columns::fits(column.data_type(), declared.data_type(), Access::Read) {
        let (has, declared) = (type_name(column.data_type()), type_name(declared.data_type()));
        return Err(format!("has '{name}' as {has}: declare that, not {declared}"));
    }
    Ok(Arc::clone(column))
}

struct OpenFile {
    reader: FileReader,
    deleted: RoaringTreemap,
    /// Rows from the position on that are decoded already.
    rest: Option<RecordBatch>,
}

/// The reading of a split.
pub struct Cursor {
    position: Position,
    /// Where a round of a rebuild stops.
    pub bound: Option<Position>,
    store: Arc<Store>,
    share: Share,
    schema: SchemaRef,
    target_key: Option<Vec<String>>,
    skips_changes: bool,
    needed: NeededPartitions,
    batch_rows: usize,
    memory: BufferShare,
    is_checked: bool,
    /// The declared columns as the version of the position has them.
    stored: Schema,
    /// The files of the version from the position on, once they are known.
    files: Option<VecDeque<DataFile>>,
    open: Option<OpenFile>,
}

impl Cursor {
    pub fn new(
        store: Arc<Store>,
        (share, position): (Share, Position),
        (settings, batch_rows): (&SourceSettings, usize),
        memory: BufferShare,
    ) -> Cursor {
        Cursor {
            position,
            bound: None,
            store,
            share,
            schema: Arc::clone(&settings.schema),
            target_key: settings.target_key.clone(),
            skips_changes: settings.skips_changes,
            needed: settings.needed.clone(),
            batch_rows,
            memory,
            is_checked: false,
            stored: Schema::empty(),
            files: None,
            open: None,
        }
    }

    /// Goes on a little. The position is then after what it returns.
    fn step(&mut self) -> Result<Found> {
        if self.bound.is_some_and(|bound| self.position.has_reached(&bound)) {
            return Ok(Found::AtBound);
        }
        if self.share.last.is_some_and(|last| self.position.version > last) {
            return Ok(Found::End);
        }
        if self.files.is_none() {
            let all = if self.position.is_whole { Some(self.whole_version()?) } else { self.appended()? };
            let Some(all) = all else { return Ok(Found::Nothing) };
            let own = all.into_iter().skip(self.share.index).step_by(self.share.count.max(1));
            self.files =
                Some(own.skip(self.position.file).map(|of| DataFile { stats: None, ..of }).collect());
        }
        let Some(file) = self.files.as_ref().and_then(VecDeque::front).cloned() else {
            if !self.share.follows {
                return Ok(Found::End);
            }
            let next = Position::at_appends_of(self.position.version + 1);
            (self.position, self.files) = (Position { seen: self.position.seen, ..next }, None);
            return Ok(Found::Progress);
        };
        if self.open.is_none() && self.skips(&file) {
            return Ok(self.next_file());
        }
        self.read(&file)
    }

    /// Whether the file at the position has no needed row. To skip the file in which a round of a rebuild
    /// ends would take the split past the serving run.
    fn skips(&self, file: &DataFile) -> bool {
        let extent = |index: usize| {
            let value = partition_value(&self.store, file, self.stored.field(index)).ok()??;
            Extent::of_first(&convert(&value, self.schema.field(index).data_type()).ok()?)
        };
        self.bound_in_file().is_none()
            && self.needed.rules_out(|index, test| extent(index).is_none_or(|extent| test.may_hold(&extent)))
    }

    fn bound_in_file(&self) -> Option<Position> {
        self.bound.filter(|bound| (bound.version, bound.file) == (self.position.version, self.position.file))
    }

    fn next_file(&mut self) -> Found {
        self.files.as_mut().and_then(VecDeque::pop_front);
        (self.position.file, self.position.row) = (self.position.file + 1, 0);
        self.memory.set(0);
        Found::Progress
    }

    /// The newest version, if the table is still the one that the split is of.
    fn newest(&self) -> Result<Version> {
        let newest =
            Version::newest(&self.store)?.filter(|newest| newest.metadata().id() == self.share.table);
        newest.ok_or_else(|| {
            let message = format!(
                "the Delta table '{}' is not the one that the job began to read: it was deleted or replaced, \
                 or the source had another path",
                self.store.name
            );
            OperatorError::external(VERSION_LOST, message).permanent()
        })
    }

    /// Checks that the log is still the one that led to the position.
    pub fn check_history(&self) -> Result<()> {
        let seen = self.position.seen;
        let found = seen.map(|seen| Seen::read(&self.store, seen.version)).transpose()?.flatten();
        if found.is_some() && found == seen {
            return Ok(());
        }
        // Without the commit, which may have expired, the table's id and its length have to do.
        let reached = self.position.open_version().unwrap_or(self.position.version.saturating_sub(1));
        if self.newest()?.number() >= reached && found.is_none() {
            return Ok(());
        }
        let message = format!(
            "the log of the Delta table '{}' was set back behind version {reached}, which the job has read, \
             so newer rows would be missed: start a new job",
            self.store.name
        );
        Err(OperatorError::external(VERSION_LOST, message).permanent())
    }

    fn whole_version(&mut self) -> Result<Vec<DataFile>> {
        self.check_history()?;
        let version = self.newest()?.back_to(self.position.version)?;
        self.stored = Schema::new(stored_columns(&version, &self.schema, self.target_key.as_deref())?);
        version.files()
    }

    /// A column may have had another name in files when the version of the position was written.
    fn find_columns(&mut self) -> Result<()> {
        let newest = self.newest()?;
        let (mut stored, number) = (stored_columns(&newest, &self.schema, None)?, newest.number());
        let then = match newest.back_to(self.position.version.min(number)) {
            Err(error) if error.code == VERSION_LOST => Schema::empty(),
            version => version?.schema()?,
        };
        for (column, declared) in stored.iter_mut().zip(self.schema.fields()) {
            if let Ok(earlier) = stored_column(&then, declared) {
                *column = earlier;
            }
        }
        (self.stored, self.is_checked) = (Schema::new(stored), true);
        Ok(())
    }

    /// The commit of the position; `None` if it does not exist yet.
    fn commit(&mut self) -> Result<Option<Bytes>> {
        let (store, number) = (&self.store, self.position.version);
        if let Some(text) = store.read(&commit_path(number))? {
            self.check_history()?;
            self.position.seen = Some(Seen::of(number, &text));
            return Ok(Some(text));
        }
        // The log expires from its beginning. Most polls end here, and a size is cheaper than a hash.
        let before = number.checked_sub(1).map(|before| store.size(&commit_path(before))).transpose()?;
        let is_same = |size_bytes| self.position.seen.is_none_or(|seen| seen.size_bytes == size_bytes);
        if before.flatten().is_some_and(is_same) {
            return Ok(None);
        }
        self.check_history()?;
        if self.newest()?.number() >= number && store.size(&commit_path(number))?.is_none() {
            return Err(expired(store, number));
        }
        Ok(None)
    }

    /// The files with the rows that the version of the position adds; `None` if it does not exist yet.
    fn appended(&mut self) -> Result<Option<Vec<DataFile>>> {
        let (store, number) = (Arc::clone(&self.store), self.position.version);
        if !self.is_checked {
            self.find_columns()?;
        }
        let Some(text) = self.commit()? else { return Ok(None) };
        let (mut files, mut is_change) = (Vec::new(), false);
        for action in actions(&store, number, &text) {
            let action = action?;
            is_change |= action.remove.is_some_and(|remove| remove.data_change);
            if action.meta_data.is_some() || action.protocol.is_some() {
                self.find_columns()?;
            }
            files.extend(action.add.filter(|add| add.data_change).map(|add| add.file));
        }
        if !is_change {
            return Ok(Some(files));
        }
        let found = format!("version {number} of the Delta table '{}' deletes or changes rows", store.name);
        if self.skips_changes {
            tracing::warn!("{found}, and is skipped");
            return Ok(Some(Vec::new()));
        }
        let message = format!(
            "{found}, and a source follows only appends: read the table anew, skip that version with a \
             starting version of {}, or all such with skipChangeCommits",
            number + 1
        );
        Err(OperatorError::user(ROWS_CHANGED, message))
    }

    fn read(&mut self, file: &DataFile) -> Result<Found> {
        let first = self.position.row;
        let mut open = match self.open.take() {
            Some(open) => open,
            None => OpenFile {
                reader: FileReader::open(&self.store, file, &self.stored, (first, self.batch_rows))?,
                deleted: deleted_rows(&self.store, file)?,
                rest: None,
            },
        };
        self.memory.set(open.reader.held_bytes);
        let rows = match open.rest.take() {
            Some(rows) => Some(rows),
            None => open.reader.next_rows()?.map(|(_, rows)| rows),
        };
        let Some(rows) = rows else { return Ok(self.next_file()) };
        let null = self.first_forbidden_null(&rows, |row| open.deleted.contains(first + row as u64));
        let count_max = self.bound_in_file().map_or(usize::MAX, |bound| (bound.row - first) as usize);
        let count = null.map_or(rows.num_rows(), |(row, _)| row.max(1)).min(count_max);
        let found = match null {
            Some((0, column)) => {
                let reason = format!("the column '{column}' is declared NOT NULL, and the row has a null");
                Found::Bad(bad_stored_row(BAD_RECORD, reason, &rows.slice(0, 1), &file.path, first))
            }
            _ => match without_deleted(rows.slice(0, count), first, &open.deleted)? {
                live if live.num_rows() == 0 => Found::Progress,
                live => {
                    let options = RecordBatchOptions::new().with_row_count(Some(live.num_rows()));
                    let columns = live.columns().iter().zip(self.schema.fields());
                    let columns = columns.map(|(values, field)| convert(values, field.data_type()));
                    let (schema, columns) = (Arc::clone(&self.schema), columns.collect::<Result<_, _>>()?);
                    Found::Rows(RecordBatch::try_new_with_options(schema, columns, &options)?)
                }
            },
        };
        open.rest = (count < rows.num_rows()).then(|| rows.slice(count, rows.num_rows() - count));
        self.position.row += count as u64;
        self.open = Some(open);
        Ok(found)
    }

    /// The first row with a null in a column that is declared `NOT NULL`, and that column.
    fn first_forbidden_null(
        &self,
        rows: &RecordBatch,
        is_deleted: impl Fn(usize) -> bool,
    ) -> Option<(usize, &str)> {
        let columns = self.schema.fields().iter().zip(rows.columns());
        let columns = columns.filter(|(field, values)| !field.is_nullable() && values.null_count() > 0);
        let nulls = columns.filter_map(|(field, values)| {
            let row = (0..values.len()).find(|row| values.is_null(*row) && !is_deleted(*row))?;
            Some((row, field.name().as_str()))
        });
        nulls.min()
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

    fn open_file_group(&self) -> Option<u64> {
        self.position.open_version()
    }

    fn start_step(mut self) -> CursorStep<Cursor> {
        let step = weir_blocking::spawn(move || {
            let found = self.step();
            Ok((self, found))
        });
        Box::pin(finished(step))
    }
}
