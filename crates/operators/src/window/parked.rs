//! Session windows that memory does not hold, in the state store. A watermark finds the sessions that it
//! completes by their end; rows find those that they may touch by key. [`super::parking`] decides which ones
//! are needed when. The end is the next one that matters: that of the session, or that of its lateness if it
//! was emitted before it left memory.
//!
//! ```text
//! part     the sessions that left memory together: (end, id) -> row of the checkpoint's table, never changed
//! taken    per part, in memory: which sessions came back; a checkpoint keeps the part and its marks
//! index    key group, key -> where the sessions of the key are: (part, end, id) each
//! ```
//! A part is deleted when all its sessions are back. The sessions of a key leave and come back together, so
//! an entry of the index is complete as long as it exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt32Type;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{Field, Schema};
use weir_operator_api::{OperatorError, Result};
use weir_state::layout::{BATCH_ROWS, Layout};
use weir_state::row_codec::RowCodec;
use weir_state::state_table::FrozenBatches;
use weir_state::store::Entries;
use weir_state::{FrozenPiece, KeyTable, StateError, StateSpace, StateStores, steps};

use super::groups::GroupShape;
use super::session_store::SessionStore;
use super::state::{self, WindowContext};
use crate::long_rows::{BATCH_BYTES, rows_at_once};

/// Rows that are written or read at once.
pub(super) const CHUNK_ROWS: usize = if cfg!(test) { 2 } else { 8 * 1024 };
/// Sessions that come back at once because they are due.
const DUE_ROWS: usize = if cfg!(test) { 3 } else { 32 * 1024 };
const DUE_BYTES: usize = 4 * BATCH_BYTES;
/// Rows of one piece of a checkpoint.
const PIECE_ROWS: usize = if cfg!(test) { 3 } else { BATCH_ROWS };

/// Key of a session in its part: its end and its id. As bytes these keys sort in this order.
type RowKey = [u8; 12];

fn row_key(end: i64, id: u32) -> RowKey {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&(end as u64 ^ 1 << 63).to_be_bytes());
    key[8..].copy_from_slice(&id.to_be_bytes());
    key
}

fn read_row_key(bytes: &[u8]) -> Result<(RowKey, i64, u32)> {
    let key: RowKey =
        bytes.try_into().map_err(|_| OperatorError::internal("a parked session has a strange key"))?;
    let (end, id) = (u64::from_be_bytes(*key.first_chunk().ok_or(StateError::Lost)?), &key[8..]);
    let id = id.iter().fold(0, |id, byte| id << 8 | u32::from(*byte));
    Ok((key, (end ^ 1 << 63) as i64, id))
}

/// All parked sessions of one subtask. **Units**: microseconds.
pub(super) struct ParkedSessions {
    stores: StateStores,
    layout: Layout,
    rows: Arc<RowCodec>,
    keys: RowCodec,
    key_count: usize,
    index: Option<StateSpace>,
    /// By number, oldest first.
    parts: BTreeMap<u32, ParkedPart>,
    next_part: u32,
    /// Numbers the pieces of checkpoints.
    next_piece: u64,
}

/// Sessions that left memory together.
struct ParkedPart {
    space: StateSpace,
    /// A bit per id: whether it is back in memory.
    taken: Arc<Vec<u64>>,
    /// The first and the last time of all its sessions.
    bounds: (i64, i64),
    /// Bytes of a row on average.
    row_bytes: usize,
    /// Sessions before this key were looked at already.
    cursor: RowKey,
    /// No session of this part ends earlier; `None` when none is left.
    next_end: Option<i64>,
    pieces: Vec<ParkedPiece>,
}

/// A range of sessions of a part, which go into checkpoints together.
struct ParkedPiece {
    first: RowKey,
    /// Sessions that did not come back.
    left: usize,
    number: u64,
    /// Some came back since it got its number.
    has_changed: bool,
}

impl ParkedPart {
    /// Marks a session as back in memory. Whether it had not been before.
    fn take(&mut self, key: &RowKey, id: u32) -> bool {
        let (word, bit) = (id as usize / 64, 1 << (id % 64));
        if self.taken[word] & bit != 0 {
            return false;
        }
        Arc::make_mut(&mut self.taken)[word] |= bit;
        let at = self.pieces.partition_point(|piece| piece.first <= *key) - 1;
        self.pieces[at].left -= 1;
        self.pieces[at].has_changed = true;
        true
    }

    fn is_empty(&self) -> bool {
        self.pieces.iter().all(|piece| piece.left == 0)
    }

    fn is_due(&self, watermark: i64) -> bool {
        self.next_end.is_some_and(|end| end - 1 <= watermark)
    }

    /// Takes up to `count` sessions that end by the watermark.
    fn take_due(&mut self, watermark: i64, count: usize) -> Result<Vec<Vec<u8>>> {
        let to = watermark.checked_add(2).map(|end| row_key(end, 0));
        let found = self.space.range(&self.cursor, to.as_ref().map(|to| &to[..]), count)?;
        let is_all = found.len() < count;
        let mut rows = Vec::with_capacity(found.len());
        for (key, value) in found {
            let (key, end, id) = read_row_key(&key)?;
            (self.cursor, self.next_end) = (row_key(end, id + 1), Some(end));
            if self.take(&key, id) {
                rows.push(value);
            }
        }
        if is_all {
            let next = self.space.range(&self.cursor, None, 1)?.pop();
            self.next_end = next.map(|(key, _)| read_row_key(&key)).transpose()?.map(|(_, end, _)| end);
        }
        Ok(rows)
    }
}

/// Where a session is.
#[derive(Clone, Copy)]
struct SessionRef {
    part: u32,
    end: i64,
    id: u32,
}

impl SessionRef {
    const BYTES: usize = 16;

    fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.part.to_be_bytes());
        into.extend_from_slice(&row_key(self.end, self.id));
    }

    fn read(bytes: &[u8]) -> Result<SessionRef> {
        let (part, key) = bytes.split_at(4);
        let part = part.iter().fold(0, |part, byte| part << 8 | u32::from(*byte));
        let (_, end, id) = read_row_key(key)?;
        Ok(SessionRef { part, end, id })
    }
}

impl ParkedSessions {
    pub(super) fn new(stores: StateStores, shape: &GroupShape) -> Result<Self> {
        let layout = state::sessions(shape);
        let key_fields: Vec<Field> =
            shape.key_types.iter().map(|data_type| Field::new("key", data_type.clone(), true)).collect();
        Ok(ParkedSessions {
            stores,
            rows: Arc::new(RowCodec::new(layout.schema())?),
            keys: RowCodec::new(&Schema::new(key_fields))?,
            key_count: shape.key_types.len(),
            layout,
            index: None,
            parts: BTreeMap::new(),
            next_part: 0,
            next_piece: 0,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Whether a session may be within the gap of these bounds.
    pub(super) fn may_touch(&self, (start, last): (i64, i64), gap: i64) -> bool {
        let touches = |bounds: (i64, i64)| bounds.0 <= last + gap && start <= bounds.1 + gap;
        self.parts.values().any(|part| touches(part.bounds))
    }

    /// Whether there may be a session that a watermark completes.
    pub(super) fn has_due(&self, watermark: i64) -> bool {
        self.parts.values().any(|part| part.is_due(watermark))
    }

    /// Writes all sessions of a store to disk. `rows` gives some of them as rows of the table, at most
    /// `rows_at_once`.
    ///
    /// **Errors**: the state store cannot write; nothing has changed then.
    pub(super) fn park(
        &mut self,
        sessions: &SessionStore,
        (keys, context): (&KeyTable, WindowContext),
        rows_at_once: usize,
        rows: impl Fn(&[u32]) -> Result<RecordBatch>,
    ) -> Result<()> {
        let mut order: Vec<(i64, u32)> =
            sessions.ids().into_iter().map(|id| (sessions.next_end(id), id)).collect();
        order.sort_unstable();
        let Some(first) = order.first() else { return Ok(()) };
        let (space, mut bytes) = (self.stores.space()?, 0);
        for chunk in order.chunks(rows_at_once) {
            let ids: Vec<u32> = chunk.iter().map(|session| session.1).collect();
            let rows = self.rows.encode_all(&rows(&ids)?)?;
            bytes += rows.size();
            let entry = |((end, id), row): (&(i64, u32), arrow_row::Row<'_>)| {
                (row_key(*end, *id).to_vec(), row.data().to_vec())
            };
            space.put(chunk.iter().zip(rows.iter()).map(entry).collect())?;
        }
        let number = self.next_part;
        // A failed attempt may leave entries in the index for a part that does not exist.
        self.next_part += 1;
        let written = self.write_index(number, sessions, (keys, context));
        written.inspect_err(|_| self.drop_empty())?;
        let pieces = order.chunks(PIECE_ROWS).map(|rows| {
            self.next_piece += 1;
            let first = row_key(rows[0].0, rows[0].1);
            ParkedPiece { first, left: rows.len(), number: self.next_piece, has_changed: false }
        });
        let (starts, lasts): (Vec<i64>, Vec<i64>) =
            order.iter().map(|session| sessions.bounds(session.1)).unzip();
        let bounds = starts.iter().min().zip(lasts.iter().max()).map(|(start, last)| (*start, *last));
        let part = ParkedPart {
            space,
            taken: Arc::new(vec![0; sessions.id_bound().div_ceil(64)]),
            bounds: bounds.unwrap_or_default(),
            row_bytes: bytes / order.len(),
            cursor: row_key(first.0, 0),
            next_end: Some(first.0),
            pieces: pieces.collect(),
        };
        self.parts.insert(number, part);
        Ok(())
    }

    /// Adds the sessions of a new part to the index.
    fn write_index(
        &mut self,
        part: u32,
        sessions: &SessionStore,
        (keys, context): (&KeyTable, WindowContext),
    ) -> Result<()> {
        let index = match &self.index {
            Some(index) => index.clone(),
            None => self.index.insert(self.stores.space()?).clone(),
        };
        let ids: Vec<u32> = (0..keys.id_bound() as u32).filter(|key| sessions.has_sessions(*key)).collect();
        // In the order of ids, each flushed file would span the whole index, and be compacted with all of it.
        let mut order: Vec<(u32, u32)> = context.key_groups(keys, &ids).into_iter().zip(ids).collect();
        order.sort_unstable();
        for chunk in order.chunks(CHUNK_ROWS) {
            let (key_groups, ids): (Vec<u32>, Vec<u32>) = chunk.iter().copied().unzip();
            let index_keys = self.index_keys(&key_groups, &keys.columns(&ids)?)?;
            let known = if self.parts.is_empty() { vec![None; ids.len()] } else { index.get(&index_keys)? };
            let known_count = known.iter().flatten().count();
            let mut entries = Entries::with_capacity(ids.len());
            for ((index_key, known), key) in index_keys.into_iter().zip(known).zip(&ids) {
                let mut value = known.unwrap_or_default();
                let new = sessions.of_key(*key).map(|id| SessionRef { part, end: sessions.next_end(id), id });
                new.for_each(|new| new.write(&mut value));
                entries.push((index_key, value));
            }
            entries.sort_unstable();
            index.put_replacing(entries, known_count)?;
        }
        Ok(())
    }

    /// Takes some thousand sessions that end by the watermark, and all others of their keys. Those that left
    /// memory first come first.
    pub(super) fn take_due(&mut self, watermark: i64) -> Result<Vec<RecordBatch>> {
        let (mut rows, mut bytes): (Vec<(u32, Vec<u8>)>, usize) = (Vec::new(), 0);
        for (number, part) in &mut self.parts {
            while part.is_due(watermark) && rows.len() < DUE_ROWS && bytes < DUE_BYTES {
                let count = (DUE_ROWS - rows.len()).min(CHUNK_ROWS);
                let count = count.min((DUE_BYTES - bytes) / part.row_bytes.max(1)).max(1);
                let due = part.take_due(watermark, count)?;
                bytes += due.iter().map(Vec::len).sum::<usize>();
                rows.extend(due.into_iter().map(|row| (*number, row)));
            }
        }
        let mut batches = self.decode(&rows)?;
        let mut others = Vec::new();
        for batch in &batches {
            let key_groups = batch.column(0).as_primitive::<UInt32Type>().values();
            others.extend(self.take_rows(key_groups, &batch.columns()[1..=self.key_count])?);
        }
        if !others.is_empty() {
            rows.extend(others);
            rows.sort_by_key(|row| row.0);
            batches = self.decode(&rows)?;
        }
        self.drop_empty();
        Ok(batches)
    }

    /// Takes all sessions of some keys. Those that left memory first come first.
    pub(super) fn take_keys(&mut self, key_groups: &[u32], keys: &[ArrayRef]) -> Result<Vec<RecordBatch>> {
        let mut rows = self.take_rows(key_groups, keys)?;
        rows.sort_by_key(|row| row.0);
        self.drop_empty();
        self.decode(&rows)
    }

    /// The rows of some keys, each with its part.
    fn take_rows(&mut self, key_groups: &[u32], keys: &[ArrayRef]) -> Result<Vec<(u32, Vec<u8>)>> {
        let mut index_keys = self.index_keys(key_groups, keys)?;
        let Some(index) = &self.index else { return Ok(Vec::new()) };
        let found = index.get(&index_keys)?;
        let mut wanted: BTreeMap<u32, Vec<RowKey>> = BTreeMap::new();
        for bytes in found.iter().flatten().flat_map(|value| value.as_chunks::<{ SessionRef::BYTES }>().0) {
            let SessionRef { part, end, id } = SessionRef::read(bytes)?;
            let key = row_key(end, id);
            if self.parts.get_mut(&part).is_some_and(|part| part.take(&key, id)) {
                wanted.entry(part).or_default().push(key);
            }
        }
        let mut is_known = found.iter().map(Option::is_some);
        index_keys.retain(|_| is_known.next() == Some(true));
        index_keys.sort_unstable();
        index.delete(&index_keys)?;
        let mut rows = Vec::new();
        for (number, mut keys) in wanted {
            keys.sort_unstable();
            let found = self.parts[&number].space.get(&keys)?;
            for row in found {
                rows.push((number, row.ok_or(StateError::Lost)?));
            }
        }
        Ok(rows)
    }

    fn index_keys(&self, key_groups: &[u32], keys: &[ArrayRef]) -> Result<Vec<Vec<u8>>> {
        let groups = key_groups.iter().map(|group| group.to_be_bytes());
        if self.key_count == 0 {
            return Ok(groups.map(|group| group.to_vec()).collect());
        }
        let keys = self.keys.encode_columns(keys)?;
        Ok(groups.zip(keys.iter()).map(|(group, key)| [&group[..], key.data()].concat()).collect())
    }

    fn decode(&self, rows: &[(u32, Vec<u8>)]) -> Result<Vec<RecordBatch>> {
        let decode =
            |rows: &[(u32, Vec<u8>)]| decode(&self.rows, &self.layout, rows.iter().map(|row| &row.1[..]));
        steps(rows, (BATCH_ROWS, BATCH_BYTES), |row| row.1.len()).map(decode).collect()
    }

    fn drop_empty(&mut self) {
        self.parts.retain(|_, part| !part.is_empty());
        if self.parts.is_empty() {
            self.index = None;
        }
    }

    /// All sessions here as pieces of a checkpoint, which are read while the stream goes on.
    pub(super) fn frozen(&mut self) -> Vec<FrozenPiece> {
        let mut pieces = Vec::new();
        for part in self.parts.values_mut() {
            let ends: Vec<Option<RowKey>> =
                part.pieces.iter().skip(1).map(|next| Some(next.first)).chain([None]).collect();
            for (piece, end) in part.pieces.iter_mut().zip(ends).filter(|(piece, _)| piece.left > 0) {
                if piece.has_changed {
                    self.next_piece += 1;
                    (piece.number, piece.has_changed) = (self.next_piece, false);
                }
                let reader = Arc::new(PieceReader {
                    space: part.space.clone(),
                    taken: Arc::clone(&part.taken),
                    range: (piece.first, end),
                    rows: Arc::clone(&self.rows),
                    layout: self.layout.clone(),
                    rows_at_once: rows_at_once(CHUNK_ROWS, part.row_bytes),
                });
                pieces.push(FrozenPiece::NumberedBatches(piece.number, Arc::new(move || reader.batches())));
            }
        }
        pieces
    }

    /// Bytes in memory.
    pub(super) fn size_bytes(&self) -> usize {
        let of_part = |part: &ParkedPart| {
            part.taken.len() * size_of::<u64>() + part.pieces.len() * size_of::<ParkedPiece>()
        };
        self.parts.values().map(of_part).sum()
    }
}

/// Reads a piece as it was at the barrier. The part exists as long as this does, and sessions that came back
/// later are not marked here.
struct PieceReader {
    space: StateSpace,
    taken: Arc<Vec<u64>>,
    range: (RowKey, Option<RowKey>),
    rows: Arc<RowCodec>,
    layout: Layout,
    rows_at_once: usize,
}

impl PieceReader {
    /// Reads batch by batch. Whole pieces, of all tasks at once, were once more than the memory of a worker.
    fn batches(self: &Arc<Self>) -> FrozenBatches {
        let (reader, mut next) = (Arc::clone(self), Some(self.range.0));
        Box::new(std::iter::from_fn(move || {
            while let Some(from) = next.take() {
                match reader.read_some(from) {
                    Ok((batch, rest)) => {
                        next = rest;
                        if batch.num_rows() > 0 {
                            return Some(Ok(batch));
                        }
                    }
                    Err(error) => return Some(Err(error.into())),
                }
            }
            None
        }))
    }

    /// The sessions from a key on that did not come back, and the key after them; `None` at the end.
    fn read_some(&self, from: RowKey) -> Result<(RecordBatch, Option<RowKey>)> {
        let to = self.range.1.as_ref().map(|to| &to[..]);
        let found = self.space.range(&from, to, self.rows_at_once)?;
        let (mut is_last, mut next, mut bytes) = (found.len() < self.rows_at_once, from, 0);
        let mut rows = Vec::with_capacity(found.len());
        for (key, value) in found {
            if bytes >= BATCH_BYTES {
                is_last = false;
                break;
            }
            let (_, end, id) = read_row_key(&key)?;
            next = row_key(end, id + 1);
            if self.taken[id as usize / 64] & 1 << (id % 64) == 0 {
                bytes += value.len();
                rows.push(value);
            }
        }
        let batch = decode(&self.rows, &self.layout, rows.iter().map(|row| &row[..]))?;
        Ok((batch, (!is_last).then_some(next)))
    }
}

fn decode<'a>(
    codec: &RowCodec,
    layout: &Layout,
    rows: impl Iterator<Item = &'a [u8]>,
) -> Result<RecordBatch> {
    Ok(RecordBatch::try_new(layout.schema().clone(), codec.decode(rows)?)?)
}
