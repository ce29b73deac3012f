//! Finds the rows of a data file that equality deletes remove.
//!
//! A table that Flink upserts has a delete file per checkpoint, which applies to all older data files. So
//! the keys are kept from one data file to the next, each with its newest deletion. Keys that exceed their
//! memory are applied in parts, each of which costs a pass over the key columns of the data file.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{Field, Schema};
use hashbrown::HashTable;
use iceberg::spec::{SchemaRef, Struct, StructType, Type};
use roaring::RoaringTreemap;
use weir_connector_api::{Reservation, Result};
use xxhash_rust::xxh3::xxh3_64;

use crate::columns::{Conversion, MappedNames, stored};
use crate::cursor::{DELETE_ROWS, DataRows};
use crate::scan::{Scan, StoredFile, Task};

const KEPT_BYTES: RangeInclusive<usize> = 1 << 20..=1 << 30;
/// What a key takes besides its bytes, roughly.
const ENTRY_BYTES: usize = 64;

/// The delete files of one partition that have the same columns.
#[derive(Clone, Debug)]
pub struct Equalities {
    /// Its place among those of the scan.
    pub index: usize,
    /// Without one they apply to the whole table.
    pub partition: Option<(i32, Struct)>,
    pub ids: Vec<i32>,
    pub columns: Arc<Conversion>,
    /// Each with its sequence number.
    pub files: Vec<(StoredFile, i64)>,
}

impl Equalities {
    pub fn apply_to(&self, partition: &(i32, Struct), sequence: i64) -> bool {
        self.partition.as_ref().is_none_or(|own| own == partition)
            && self.files.iter().rev().any(|(_, own)| sequence < *own)
    }
}

/// Gives the fields with these ids. `schemas` are newest first, since a field may be widened or dropped.
///
/// **Errors**: continues a sentence about the table.
pub fn key_columns(ids: &[i32], schemas: &[SchemaRef], mapped: &MappedNames) -> Result<Conversion, String> {
    let mut columns = Vec::new();
    for id in ids {
        let found = schemas.iter().find_map(|of| Some((of.as_struct(), only(of.as_struct(), *id)?)));
        let (all, field) = found.ok_or_else(|| format!("has equality deletes by the unknown field {id}"))?;
        columns.extend(Conversion::from_table(all, &Arc::new(Schema::new(vec![field])), mapped)?.columns);
    }
    if columns.is_empty() {
        return Err("has equality deletes that name no columns".to_owned());
    }
    let fields = Vec::from_iter(columns.iter().map(|column| Arc::clone(&column.field)));
    Ok(Conversion { schema: Arc::new(Schema::new(fields)), columns })
}

/// The column that is or contains this field, without its other fields.
fn only(all: &StructType, id: i32) -> Option<Field> {
    all.fields().iter().find_map(|field| match &*field.field_type {
        _ if field.id == id => Some(stored(field).with_nullable(true)),
        Type::Struct(inner) => Some(Field::new_struct(&field.name, vec![only(inner, id)?], true)),
        _ => None,
    })
}

/// The keys that a scan has read.
#[derive(Default)]
pub struct DeletedKeys {
    by_index: BTreeMap<usize, Keys>,
    held_bytes: usize,
    room: Option<Reservation>,
}

#[derive(Default)]
struct Keys {
    /// Each with the sequence number of its newest deletion.
    newest: HashTable<(Box<[u8]>, i64)>,
    /// The files whose keys are all here.
    whole: RoaringTreemap,
}

impl DeletedKeys {
    /// Adds the numbers of the deleted rows of a file.
    pub async fn find(&mut self, scan: &Scan, task: &Task, deleted: &mut RoaringTreemap) -> Result<()> {
        for group in &task.equalities {
            let bytes_max = self.room.get_or_insert_with(|| scan.memory.reserve(KEPT_BYTES)).bytes();
            for (number, (file, sequence)) in (0..).zip(&group.files) {
                if *sequence <= task.sequence || self.of(group).whole.contains(number) {
                    continue;
                }
                let mut file = KeyFile::open(scan, &Task::of(file.clone()), group).await?;
                if !file.rows.has_all(&group.columns) {
                    let reason = format!("has '{}', which lacks a column that it deletes by", file.rows.path);
                    return Err(scan.store.name.refused(reason));
                }
                let mut is_whole = true;
                while let Some(keys) = file.next().await? {
                    if self.held_bytes > bytes_max {
                        self.of(group).apply(scan, task, group, deleted).await?;
                        (self.by_index, self.held_bytes, is_whole) = (BTreeMap::new(), 0, false);
                    }
                    self.held_bytes += self.of(group).add(&keys, *sequence);
                }
                self.of(group).whole.extend(is_whole.then_some(number));
            }
            self.of(group).apply(scan, task, group, deleted).await?;
        }
        Ok(())
    }

    fn of(&mut self, group: &Equalities) -> &mut Keys {
        self.by_index.entry(group.index).or_default()
    }
}

impl Keys {
    /// Returns by how many bytes it has grown.
    fn add(&mut self, keys: &Rows, sequence: i64) -> usize {
        let mut grown_bytes = 0;
        for key in keys.iter().map(|key| key.data()) {
            let entry = self.newest.entry(xxh3_64(key), |(of, _)| **of == *key, |(of, _)| xxh3_64(of));
            let new = || {
                grown_bytes += ENTRY_BYTES + key.len();
                (key.into(), sequence)
            };
            let (_, newest) = entry.or_insert_with(new).into_mut();
            *newest = sequence.max(*newest);
        }
        grown_bytes
    }

    async fn apply(
        &self,
        scan: &Scan,
        task: &Task,
        group: &Equalities,
        deleted: &mut RoaringTreemap,
    ) -> Result<()> {
        let (mut file, mut row) = (KeyFile::open(scan, task, group).await?, 0);
        while let Some(keys) = file.next().await? {
            for key in keys.iter().map(|key| key.data()) {
                let found = self.newest.find(xxh3_64(key), |(of, _)| **of == *key);
                if found.is_some_and(|(_, newest)| task.sequence < *newest) {
                    deleted.insert(row);
                }
                row += 1;
            }
        }
        Ok(())
    }
}

/// The keys in a data file or a delete file, as bytes that are equal if the keys are, also with nulls.
struct KeyFile<'a> {
    rows: DataRows,
    scan: &'a Scan,
    columns: &'a Conversion,
    converter: RowConverter,
}

impl<'a> KeyFile<'a> {
    async fn open(scan: &'a Scan, task: &Task, group: &'a Equalities) -> Result<KeyFile<'a>> {
        let columns = &*group.columns;
        let rows = DataRows::open(scan, task, columns, (0, DELETE_ROWS)).await?;
        let fields = columns.schema.fields().iter().map(|field| SortField::new(field.data_type().clone()));
        Ok(KeyFile { rows, scan, columns, converter: RowConverter::new(fields.collect())? })
    }

    async fn next(&mut self) -> Result<Option<Rows>> {
        let Some(rows) = self.rows.next().await? else { return Ok(None) };
        let keys = self.columns.apply(&rows).map_err(|reason| {
            self.scan.store.name.refused(format!("has an invalid key in '{}': {reason}", self.rows.path))
        })?;
        Ok(Some(self.converter.convert_columns(keys.columns())?))
    }
}
