//! Restores the file tables of a [native](weir_state::native) checkpoint. `build` calls it before any keyed
//! rows are read.
//!
//! ```text
//! layers        become the filter of their table's sections; the table is offered to go on with them
//! generations   are still on this worker, or are downloaded; each table is offered one
//! the rest      generations that were not taken come as rows; each further one is downloaded in its turn
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use parking_lot::Mutex;
use weir_checkpoint::SectionRef;
use weir_core::{CheckpointId, KeyGroupRange, OperatorUid};
use weir_state::native::{FILES_SUFFIX, IncomingFiles, IncomingLayers, LAYERS_SUFFIX, piece_of, renumbered};
use weir_state::{Generation, Offer, StateError, StateScope, StateStores, StateTable};

use super::counters::TaskActivity;
use super::runner::TaskRunner;
use crate::error::TaskError;
use crate::snapshot::copies::RestoredBytes;
use crate::snapshot::layers::TableLayers;
use crate::snapshot::pieces::unreadable;
use crate::snapshot::plan_hash::OperatorHashes;
use crate::snapshot::reuse::{CheckpointHistory, WrittenPieces};
use crate::snapshot::rollback::KeptState;
use crate::snapshot::unread::KeyedRestore;

/// Where a task notes what it has restored.
#[derive(Clone, Debug, Default)]
pub struct RestoreRecord {
    /// The checkpoint that it restores.
    pub checkpoint: CheckpointId,
    /// By uid, the latest time that each rewound operator keeps. **Units**: microseconds since 1970.
    pub rewound: BTreeMap<String, i64>,
    /// Whether the objects of other jobs in it stay for as long as checkpoints refer to them.
    pub inherits_objects: bool,
    /// For the coordinator.
    pub bytes: Arc<RestoredBytes>,
    /// For its later checkpoints.
    pub history: Arc<Mutex<CheckpointHistory>>,
}

/// What a task needs to restore file tables.
pub(super) struct NativeRestore {
    pub(super) stores: StateStores,
    pub(super) plans: Arc<OperatorHashes>,
    /// Whether later checkpoints can name the objects that it restores.
    pub(super) can_name_objects: bool,
    pub(super) record: RestoreRecord,
}

/// A generation on the local disk, with its operator and its table without rows.
type Untaken = (OperatorUid, StateTable, Generation);

/// One file table of one operator, from all its old subtasks.
struct FileTable {
    operator: OperatorUid,
    name: String,
    /// The table that it belongs to, without rows.
    of: StateTable,
    sections: KeyedRestore,
    /// Its numbered pieces so far.
    pieces: WrittenPieces,
}

impl FileTable {
    /// Takes the next one whose name ends so out of `rows`.
    fn take(rows: &mut KeyedRestore, suffix: &str) -> Option<FileTable> {
        let unread = rows.unread();
        let (first, of) =
            unread.sections().iter().find_map(|it| Some((it, it.table.strip_suffix(suffix)?)))?;
        Some(FileTable {
            operator: first.operator.clone(),
            name: first.table.clone(),
            of: StateTable::new(of, first.version, StateScope::Keyed, Vec::new()),
            sections: rows.take(|keyed| keyed.operator == first.operator && keyed.table == first.table),
            pieces: WrittenPieces::new(),
        })
    }

    /// Takes out all generations but the one with the most of the task's key groups. After an earlier
    /// scale-up each may be as large as the whole old table, so the disk must not need to hold all at once.
    fn take_other_generations(&mut self) -> Vec<FileTable> {
        let wanted = self.sections.range();
        let unread = self.sections.unread();
        let mut ranges = Vec::from_iter(unread.sections().iter().map(|keyed| keyed.section.key_groups()));
        ranges.sort_by_key(|groups| {
            let overlap = groups.end.min(wanted.end).saturating_sub(groups.start.max(wanted.start));
            (Reverse(overlap), groups.start)
        });
        ranges.dedup();
        let other = |groups| FileTable {
            operator: self.operator.clone(),
            name: self.name.clone(),
            of: self.of.clone(),
            sections: self.sections.take(|keyed| keyed.section.key_groups() == groups),
            pieces: WrittenPieces::new(),
        };
        ranges.into_iter().skip(1).map(other).collect()
    }

    /// The rows of the next section.
    async fn read(&mut self, runner: &mut TaskRunner) -> Result<Option<Vec<RecordBatch>>, TaskError> {
        // Tasks share threads; others get their turn.
        tokio::task::yield_now().await;
        let fetched = runner.counters.watch(TaskActivity::BackPressured, self.sections.next()).await?;
        let Some(fetched) = fetched else { return Ok(None) };
        let (section, (operator, table)) = (fetched.section().clone(), fetched.unpack()?);
        if let Some(number) = table.batches.first().and_then(piece_of) {
            self.pieces.entry((operator, table.name, number)).or_default().push(section);
        }
        Ok(Some(table.batches))
    }
}

/// The pieces of a generation as the table that has taken it names them; none if no table has.
fn taken_pieces(generation: &Generation, read: &WrittenPieces) -> WrittenPieces {
    let mut taken = WrittenPieces::new();
    let Some(groups) = generation.taken_for() else { return taken };
    for ((operator, table, number), sections) in read {
        let key = (operator.clone(), table.clone(), renumbered(*number, groups));
        taken.insert(key, sections.iter().map(|section| section.regrouped(groups)).collect());
    }
    taken
}

/// Gives an operator the rows of a generation that its `table` has not taken.
async fn restore_as_rows(
    runner: &mut TaskRunner,
    (operator, table, generation): Untaken,
    range: KeyGroupRange,
) -> Result<(), TaskError> {
    tracing::info!(%operator, table = %table.name, "state that was on disk is restored row by row");
    for batch in generation.rows(range) {
        let batches = vec![batch.map_err(|error| unreadable(&operator, error))?];
        runner.wait_for_disk().await?;
        runner.restore_rows(&operator, StateTable { batches, ..table.clone() })?;
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn failed(operator: &OperatorUid, error: StateError) -> TaskError {
    TaskError::of_operator(operator, &error.into())
}

impl NativeRestore {
    /// Takes the file tables out of `rows`. `left` are the generations that the worker has kept. Returns
    /// the layers for [`NativeRestore::finish`].
    /// **Cancel safety**: the task can only be aborted afterwards.
    pub(super) async fn restore(
        &self,
        runner: &mut TaskRunner,
        rows: &mut KeyedRestore,
        left: Vec<KeptState>,
    ) -> Result<Vec<Arc<TableLayers>>, TaskError> {
        let mut all_layers = Vec::new();
        while let Some(mut table) = FileTable::take(rows, LAYERS_SUFFIX) {
            let mut layers = IncomingLayers::default();
            while let Some(batches) = table.read(runner).await? {
                let added = batches.iter().try_for_each(|rows| layers.add(rows));
                added.map_err(|error| failed(&table.operator, error))?;
            }
            let live = match self.plans.get(&table.operator).filter(|_| self.can_name_objects) {
                Some(plan) => layers.finish_for(rows.range(), *plan),
                None => layers.finish(),
            };
            let layers = Arc::new(TableLayers::new(live));
            rows.sift(&table.operator, &table.of.name, &layers);
            all_layers.push(layers);
        }
        let (declined, others) = self.offer_all(runner, rows, left).await?;
        for untaken in declined {
            restore_as_rows(runner, untaken, rows.range()).await?;
        }
        for mut table in others {
            for generation in self.download(runner, &mut table).await? {
                let untaken = (table.operator.clone(), table.of.clone(), generation);
                restore_as_rows(runner, untaken, rows.range()).await?;
            }
        }
        Ok(all_layers)
    }

    /// All rows of these layers are restored: later checkpoints may name those that their tables have taken.
    pub(super) fn finish(&self, layers: &[Arc<TableLayers>]) {
        let pieces = layers.iter().flat_map(|layers| layers.taken_pieces()).collect();
        self.record.history.lock().restored(self.record.checkpoint, pieces);
    }

    /// Returns the generations that their tables have declined, and those that were not downloaded.
    async fn offer_all(
        &self,
        runner: &mut TaskRunner,
        rows: &mut KeyedRestore,
        mut left: Vec<KeptState>,
    ) -> Result<(Vec<Untaken>, Vec<FileTable>), TaskError> {
        let (mut whole, mut untaken) = (Vec::new(), Vec::new());
        let mut reusable = WrittenPieces::new();
        let mut others = Vec::new();
        while let Some(mut table) = FileTable::take(rows, FILES_SUFFIX) {
            let all = table.sections.unread();
            let is_nameable = self.can_name_objects && table.sections.is_nameable();
            let own = left.extract_if(.., |kept| kept.stands_for(all.sections())).next();
            others.extend(table.take_other_generations());
            let generations = match self.offer_kept(runner, &mut table, own)? {
                Some(kept) => vec![kept],
                None => self.offer_stored(runner, &mut table).await?,
            };
            let FileTable { operator, name, of, pieces, .. } = table;
            let rest = generations.iter().filter(|generation| !generation.is_taken());
            untaken.extend(rest.map(|generation| (operator.clone(), of.clone(), generation.clone())));
            let first = generations.first().filter(|_| self.can_name_objects);
            let pieces = first.map(|first| taken_pieces(first, &pieces)).unwrap_or_default();
            reusable.extend(pieces.clone());
            if let [only] = generations.as_slice()
                && only.is_taken_whole()
                && is_nameable
            {
                let sections: Vec<SectionRef> = all.sections().iter().map(|it| it.section.clone()).collect();
                let offer = Offer::Generation(only.of_plan(only.plan()));
                whole.push(KeptState { operator, table: name, sections, pieces, offer });
            }
        }
        let RestoreRecord { checkpoint, history, .. } = &self.record;
        history.lock().restored(*checkpoint, reusable);
        // The task may fail again before its first checkpoint.
        runner.points.written((*checkpoint, *checkpoint), whole);
        Ok((untaken, others))
    }

    /// Offers the generation that the worker has kept. `None` if there is none, or it proves damaged.
    fn offer_kept(
        &self,
        runner: &mut TaskRunner,
        table: &mut FileTable,
        kept: Option<KeptState>,
    ) -> Result<Option<Generation>, TaskError> {
        let Some(KeptState { offer: Offer::Generation(generation), pieces, .. }) = kept else {
            return Ok(None);
        };
        self.offer(runner, table, &generation)?;
        if generation.is_damaged() && !generation.is_taken() {
            return Ok(None);
        }
        let kept_bytes = table.sections.unread().size_bytes() as usize;
        tracing::info!(kept_bytes, "state that is still on this worker's disk is not read");
        self.record.bytes.count_copied(kept_bytes);
        table.pieces = pieces;
        Ok(Some(generation))
    }

    /// Downloads the generation of a table, and offers it.
    async fn offer_stored(
        &self,
        runner: &mut TaskRunner,
        table: &mut FileTable,
    ) -> Result<Vec<Generation>, TaskError> {
        let generations = self.download(runner, table).await?;
        if let Some(first) = generations.first() {
            self.offer(runner, table, first)?;
        }
        Ok(generations)
    }

    async fn download(
        &self,
        runner: &mut TaskRunner,
        table: &mut FileTable,
    ) -> Result<Vec<Generation>, TaskError> {
        let mut files = IncomingFiles::new(self.stores.clone(), table.sections.range());
        let operator = table.operator.clone();
        while let Some(batches) = table.read(runner).await? {
            for rows in batches {
                runner.write_patiently(|| files.add(&rows).map_err(|error| failed(&operator, error))).await?;
            }
        }
        files.finish().map_err(|error| failed(&operator, error))
    }

    fn offer(
        &self,
        runner: &mut TaskRunner,
        table: &FileTable,
        generation: &Generation,
    ) -> Result<(), TaskError> {
        let FileTable { operator, of, .. } = table;
        if self.plans.get(operator) == Some(&generation.plan()) {
            let offered = Some(Offer::Generation(generation.clone()));
            runner.restore_rows(operator, StateTable { offered, ..of.clone() })?;
            tracing::debug!(%operator, is_taken = generation.is_taken(), "a table was offered its files");
        }
        Ok(())
    }
}
