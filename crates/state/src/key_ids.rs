//! Dense numbers for the keys of an operator's rows. They connect key columns with plain vectors of state.

use std::cmp::Ordering;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{DataType, Field, Schema};
use weir_core::key_hash::{hash_columns, mix};

use crate::layout::{Column, group_of};
use crate::{KeyTable, Result};

/// Numbers the keys of one stream from 0 in the order in which they first came.
pub struct KeyIds {
    columns: Vec<usize>,
    table: KeyTable,
    hashes: Vec<u64>,
    ids: Vec<u32>,
    outer: Option<OuterKey>,
}

/// The first columns of a key, if they alone decide its key group.
#[derive(Clone, Copy)]
struct OuterKey {
    column_count: usize,
    key_group_count: u32,
}

impl OuterKey {
    /// Hashes that lie in the key groups of the outer keys, and are spread evenly within these.
    fn hash(self, keys: &[ArrayRef], row_count: usize, hashes: &mut Vec<u64>) -> Result<()> {
        let ((outer, inner), mut inner_hashes) = (keys.split_at(self.column_count), Vec::new());
        hash_columns(outer, hashes)?;
        hashes.resize(row_count, 0);
        hash_columns(inner, &mut inner_hashes)?;
        // Group g begins at g * 2^64 / count, which is at most `count` above g * width.
        let count = u64::from(self.key_group_count);
        let width = u64::MAX / count;
        for (hash, inner) in hashes.iter_mut().zip(inner_hashes) {
            let within = (u128::from(mix(hash.rotate_left(23) ^ inner)) * u128::from(width - count)) >> 64;
            *hash = u64::from(group_of(*hash, self.key_group_count)) * width + count + within as u64;
        }
        Ok(())
    }
}

impl KeyIds {
    /// Numbers by the named columns. Without any, every row has number 0.
    pub fn new(names: &[String], schema: &Schema) -> Result<Self> {
        let columns: Vec<usize> =
            names.iter().map(|name| Ok(schema.index_of(name)?)).collect::<Result<_>>()?;
        let types: Vec<DataType> =
            columns.iter().map(|column| schema.field(*column).data_type().clone()).collect();
        let table = KeyTable::new(&types)?;
        Ok(KeyIds { columns, table, hashes: Vec::new(), ids: Vec::new(), outer: None })
    }

    /// Numbers entries within the keys of a stream: by all columns of `schema`, of which the first
    /// `outer_count` are that key. An entry is in the key group of its key, and else a key like any other. So
    /// the millions of entries of a hot key are copied, written to disk and found one by one.
    pub fn within(outer_count: usize, schema: &Schema, key_group_count: u32) -> Result<Self> {
        let types: Vec<DataType> = schema.fields().iter().map(|field| field.data_type().clone()).collect();
        Ok(KeyIds {
            columns: (0..types.len()).collect(),
            table: KeyTable::keeping_hashes(&types)?,
            hashes: Vec::new(),
            ids: Vec::new(),
            outer: Some(OuterKey { column_count: outer_count, key_group_count }),
        })
    }

    /// The number of each row's key. Null is a key like any other.
    pub fn intern(&mut self, records: &RecordBatch) -> Result<&[u32]> {
        let keys: Vec<ArrayRef> = self.columns.iter().map(|column| records.column(*column).clone()).collect();
        self.intern_keys(&keys, records.num_rows())
    }

    /// The number of each key, given as columns.
    pub fn intern_keys(&mut self, keys: &[ArrayRef], row_count: usize) -> Result<&[u32]> {
        match self.outer {
            Some(outer) => outer.hash(keys, row_count, &mut self.hashes)?,
            None => hash_columns(keys, &mut self.hashes)?,
        }
        // Without key columns there is one key, and its hash is that of its key group.
        self.hashes.resize(row_count, 0);
        self.table.intern(keys, &self.hashes, &mut self.ids)?;
        Ok(&self.ids)
    }

    /// The numbers of the last batch.
    pub fn ids(&self) -> &[u32] {
        &self.ids
    }

    /// The hash of a key.
    #[inline]
    pub fn hash_of(&self, id: u32) -> u64 {
        self.table.hash_of(id)
    }

    /// Some keys as columns.
    pub fn columns_of(&self, ids: &[u32]) -> Result<Vec<ArrayRef>> {
        Ok(self.table.columns(ids)?)
    }

    /// The indexes of the key columns in a row.
    pub fn columns(&self) -> &[usize] {
        &self.columns
    }

    /// All numbers are below this.
    pub fn id_bound(&self) -> usize {
        self.table.id_bound()
    }

    /// The key columns in a table of a checkpoint.
    pub fn state_columns<'a>(&self, schema: &'a Schema) -> impl Iterator<Item = Column> {
        let fields: Vec<&'a Field> = self.columns.iter().map(|column| schema.field(*column)).collect();
        Column::keys(fields.into_iter().map(|field| (field.name().as_str(), field.data_type())))
    }

    /// Some keys as columns, and their key groups.
    pub fn keys(&self, ids: &[u32], key_group_count: u32) -> Result<(Vec<u32>, Vec<ArrayRef>)> {
        let groups = ids.iter().map(|id| group_of(self.table.hash_of(*id), key_group_count)).collect();
        Ok((groups, self.table.columns(ids)?))
    }

    /// Bytes of a key whose columns have no fixed width.
    pub fn bytes_of(&self, id: u32) -> usize {
        self.table.bytes_of(id)
    }

    /// These keys are about to be forgotten.
    pub(crate) fn prefetch(&self, ids: &[u32]) {
        self.table.prefetch(ids);
    }

    /// Forgets a key. Its number will be given to another one.
    pub fn remove(&mut self, id: u32) {
        self.table.remove(id);
    }

    /// Number of keys held.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether most keys were forgotten, so that a new table would need far less memory. With fewer ids than
    /// `least` it is not worth one.
    pub fn is_sparse(&self, least: usize) -> bool {
        self.id_bound() >= least && self.len() < self.id_bound() / 4
    }

    /// Some of the keys, numbered anew in this order.
    pub fn select(&self, ids: &[u32]) -> Self {
        let mut selected = self.new_like();
        selected.table.intern_table(&self.table, ids, &mut selected.ids);
        selected.ids.clear();
        selected
    }

    /// Compares two keys in the order of Arrow's rows: null comes first.
    #[inline]
    pub fn compare(&self, a: u32, b: u32) -> Ordering {
        self.table.compare(a, b)
    }

    /// An empty numbering by the same columns.
    pub fn new_like(&self) -> Self {
        KeyIds {
            columns: self.columns.clone(),
            table: self.table.new_like(),
            outer: self.outer,
            hashes: Vec::new(),
            ids: Vec::new(),
        }
    }

    /// Bytes held, roughly.
    pub fn size_bytes(&self) -> usize {
        self.table.size_bytes()
    }
}
