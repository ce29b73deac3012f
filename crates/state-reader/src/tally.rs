//! Counts rows and bytes by key, for more keys than memory holds.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use weir_connector_api::Result;
use weir_state::row_codec::RowCodec;
use weir_state::{StateSpace, StateStores};

/// What the map takes for a key beside its bytes, about.
const ENTRY_BYTES: usize = 96;
const WRITTEN_AT_ONCE: usize = 4096;

/// What a key has. Its bytes decide the order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    pub(crate) rows: u64,
}

impl Size {
    fn encode(self) -> Vec<u8> {
        [self.bytes, self.rows].map(u64::to_le_bytes).concat()
    }

    fn decode(stored: &[u8]) -> Size {
        let (words, _) = stored.as_chunks::<8>();
        Size { bytes: u64::from_le_bytes(words[0]), rows: u64::from_le_bytes(words[1]) }
    }
}

/// The rows of these key columns as bytes.
pub(crate) fn encode_keys(keys: &RecordBatch) -> Result<Vec<Vec<u8>>> {
    if keys.num_columns() == 0 {
        return Ok(vec![Vec::new(); keys.num_rows()]);
    }
    let encoded = RowCodec::new(keys.schema_ref())?.encode_all(keys)?;
    Ok(encoded.iter().map(|key| key.data().to_vec()).collect())
}

pub(crate) struct Tally {
    memory: BTreeMap<Vec<u8>, Size>,
    bytes: usize,
    bytes_max: usize,
    stores: StateStores,
    disk: Option<StateSpace>,
}

impl Tally {
    pub(crate) fn new(stores: &StateStores, bytes_max: usize) -> Self {
        Tally { memory: BTreeMap::new(), bytes: 0, bytes_max, stores: stores.clone(), disk: None }
    }

    fn on_disk(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Size>>> {
        let Some(disk) = &self.disk else { return Ok(vec![None; keys.len()]) };
        Ok(disk.get(keys)?.iter().map(|stored| stored.as_deref().map(Size::decode)).collect())
    }

    /// The size of each key that has a row.
    pub(crate) fn get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Size>>> {
        let found = keys.iter().zip(self.on_disk(keys)?);
        Ok(found.map(|(key, stored)| self.memory.get(key).copied().or(stored)).collect())
    }

    /// Counts a row for each key, in order. Returns the size of its key after each.
    pub(crate) fn add(&mut self, keys: &[Vec<u8>], bytes_of: impl Fn(usize) -> u64) -> Result<Vec<Size>> {
        if self.bytes > self.bytes_max {
            self.spill()?;
        }
        let mut sizes = Vec::with_capacity(keys.len());
        for (row, (key, stored)) in keys.iter().zip(self.on_disk(keys)?).enumerate() {
            let size = self.memory.entry(key.clone()).or_insert_with(|| {
                self.bytes += ENTRY_BYTES + key.len();
                stored.unwrap_or_default()
            });
            *size = Size { bytes: size.bytes.saturating_add(bytes_of(row)), rows: size.rows + 1 };
            sizes.push(*size);
        }
        Ok(sizes)
    }

    fn spill(&mut self) -> Result<()> {
        let disk = self.disk.take().map_or_else(|| self.stores.space(), Ok)?;
        let mut entries = std::mem::take(&mut self.memory).into_iter();
        while entries.len() != 0 {
            disk.put(
                entries.by_ref().take(WRITTEN_AT_ONCE).map(|(key, size)| (key, size.encode())).collect(),
            )?;
        }
        (self.disk, self.bytes) = (Some(disk), 0);
        Ok(())
    }
}
