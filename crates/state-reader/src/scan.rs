//! The rows that one subtask had in one table at the barrier.
//!
//! A key may be stored several times. Every release lists sections from the oldest rows on disk to those in
//! memory, and a generation is older than all of them. So they are read backwards, and the first row of a key
//! counts. The order of the result depends on the checkpoint alone: positions of the source count rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use weir_checkpoint::{SectionRef, SubtaskState, TableScope};
use weir_connector_api::{OperatorError, Result};
use weir_core::KeyGroupRange;
use weir_operators::state_view::{Barrier, Owners, View};
use weir_state::native::{FILES_SUFFIX, IncomingFiles, IncomingLayers, LAYERS_SUFFIX, LiveRows};
use weir_state::state_table::FrozenBatches;

use crate::columns::conform;
use crate::snapshot::Snapshot;
use crate::tally::{Tally, encode_keys};

/// Batches in the schema of a table. Some are empty. Waiting for the next is cancel safe.
pub(crate) type Rows = BoxStream<'static, Result<RecordBatch>>;

/// Reads a table of a subtask, with about `memory_bytes` for keys.
pub(crate) fn rows(
    snapshot: &Arc<Snapshot>,
    view: &Arc<View>,
    subtask: &SubtaskState,
    memory_bytes: usize,
) -> Rows {
    let (snapshot, view, subtask) = (Arc::clone(snapshot), Arc::clone(view), subtask.clone());
    let memory_bytes = if view.owners.is_some() { memory_bytes / 2 } else { memory_bytes };
    let scan =
        Scan { snapshot, view, subtask, memory_bytes, barrier: None, births: None, part: 0, stored: None };
    stream::try_unfold(scan, Scan::step).boxed()
}

fn sections<'s>(subtask: &'s SubtaskState, table: &str, suffix: &str) -> &'s [SectionRef] {
    match subtask.tables.iter().find(|of| of.name.strip_suffix(suffix) == Some(table)) {
        Some(table) => &table.sections,
        None => &[],
    }
}

async fn read_barrier(snapshot: &Snapshot, subtask: &SubtaskState) -> Result<Barrier> {
    let mut shared = BTreeMap::<String, Vec<RecordBatch>>::new();
    for table in &subtask.tables {
        if table.scope == TableScope::Shared {
            for section in &table.sections {
                let rows = snapshot.rows(section).await?;
                shared.entry(table.name.clone()).or_default().extend(rows);
            }
        }
    }
    Ok(Barrier::new(subtask.watermark_in, shared))
}

struct Scan {
    snapshot: Arc<Snapshot>,
    view: Arc<View>,
    subtask: SubtaskState,
    memory_bytes: usize,
    barrier: Option<Barrier>,
    births: Option<Births>,
    /// The part of the view that `stored` reads.
    part: usize,
    stored: Option<StoredRows>,
}

impl Scan {
    async fn step(mut self) -> Result<Option<(RecordBatch, Scan)>> {
        // Rows of a generation never wait, and the task has barriers to see to.
        tokio::task::yield_now().await;
        let (snapshot, view) = (Arc::clone(&self.snapshot), Arc::clone(&self.view));
        let mut barrier = match self.barrier.take() {
            Some(barrier) => barrier,
            None => read_barrier(&snapshot, &self.subtask).await?,
        };
        while let Some(part) = view.parts.get(self.part) {
            let mut stored = match self.stored.take() {
                Some(stored) => stored,
                None => {
                    let (subtask, bytes) = (&self.subtask, self.memory_bytes);
                    if let Some(owners) = &view.owners {
                        self.births = Some(Births::read(&snapshot, subtask, owners, &barrier, bytes).await?);
                    }
                    StoredRows::open(&snapshot, subtask, &part.table, &part.identity, bytes).await?
                }
            };
            if let Some(mut rows) = stored.next(&snapshot).await? {
                if let Some(births) = &self.births {
                    rows = births.owned(&rows)?;
                }
                let rows = conform(&part.decode(&rows, &mut barrier)?, &view.schema)?;
                (self.barrier, self.stored) = (Some(barrier), Some(stored));
                return Ok(Some((rows, self)));
            }
            self.part += 1;
        }
        Ok(None)
    }
}

/// The live [`Owners`] of a subtask. The tally has the version of each one's birth in the place of bytes.
struct Births(Tally);

impl Births {
    async fn read(
        snapshot: &Snapshot,
        subtask: &SubtaskState,
        owners: &Owners,
        barrier: &Barrier,
        memory_bytes: usize,
    ) -> Result<Self> {
        let mut births = Tally::new(&snapshot.reader.stores, memory_bytes);
        let mut stored =
            StoredRows::open(snapshot, subtask, owners.table, &owners.identity, memory_bytes).await?;
        while let Some(rows) = stored.next(snapshot).await? {
            let (keys, born) = owners.births(&rows, barrier)?;
            births.add(&encode_keys(&keys)?, |row| born.value(row).unsigned_abs())?;
            tokio::task::yield_now().await;
        }
        Ok(Births(births))
    }

    /// Those of these stored rows that have an owner.
    fn owned(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let (keys, versions) = Owners::of_values(rows)?;
        let found = self.0.get(&encode_keys(&keys)?)?.into_iter().zip(versions.values());
        let is_owned: Vec<bool> = found
            .map(|(born, version)| born.is_some_and(|born| born.bytes <= version.unsigned_abs()))
            .collect();
        Ok(filter_record_batch(rows, &BooleanArray::from(is_owned))?)
    }
}

/// The newest rows of one stored table, with deletions.
struct StoredRows {
    unread: Vec<SectionRef>,
    layers: LiveRows,
    generations: FrozenBatches,
    /// See [`weir_operators::state_view::Part::identity`].
    identity: Vec<usize>,
    seen: Tally,
}

impl StoredRows {
    async fn open(
        snapshot: &Snapshot,
        subtask: &SubtaskState,
        table: &str,
        identity: &[usize],
        memory_bytes: usize,
    ) -> Result<Self> {
        let (stores, all) =
            (&snapshot.reader.stores, KeyGroupRange { start: 0, end: snapshot.manifest.key_group_count });
        let (mut layers, mut files) = (IncomingLayers::default(), IncomingFiles::new(stores.clone(), all));
        for section in sections(subtask, table, LAYERS_SUFFIX) {
            let Some(rows) = snapshot.rows(section).await? else { continue };
            layers.add(&rows)?;
        }
        for section in sections(subtask, table, FILES_SUFFIX) {
            let Some(rows) = snapshot.rows(section).await? else { continue };
            files.add(&rows)?;
        }
        Ok(StoredRows {
            unread: sections(subtask, table, "").to_vec(),
            layers: layers.finish(),
            generations: Box::new(files.finish()?.into_iter().flat_map(|of| of.rows(of.key_groups()))),
            identity: identity.to_vec(),
            seen: Tally::new(stores, memory_bytes),
        })
    }

    async fn next(&mut self, snapshot: &Snapshot) -> Result<Option<RecordBatch>> {
        while let Some(section) = self.unread.pop() {
            let Some(rows) = snapshot.rows(&section).await? else { continue };
            let rows = self.layers.of(rows)?;
            if self.identity.is_empty() {
                return Ok(Some(rows));
            }
            let mut keys = encode_keys(&rows.project(&self.identity)?)?;
            keys.reverse();
            let sizes = self.seen.add(&keys, |_| 0)?;
            let is_newest: Vec<bool> = sizes.iter().rev().map(|size| size.rows == 1).collect();
            return Ok(Some(filter_record_batch(&rows, &BooleanArray::from(is_newest))?));
        }
        let Some(rows) = self.generations.next() else { return Ok(None) };
        let rows = rows.map_err(|error| {
            let message = format!("the spilled state in '{}' cannot be read", snapshot.path);
            OperatorError::external("state-store", message).because(error)
        })?;
        let seen = self.seen.get(&encode_keys(&rows.project(&self.identity)?)?)?;
        let is_newest: Vec<bool> = seen.iter().map(Option::is_none).collect();
        Ok(Some(filter_record_batch(&rows, &BooleanArray::from(is_newest))?))
    }
}
