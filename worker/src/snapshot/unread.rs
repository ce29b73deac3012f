//! The keyed rows that a task has not read yet of the checkpoint that it goes on from. `task` takes them one
//! section after the other: before it runs or, where its operator allows that, while it runs. `upload` makes
//! what is still unread at a barrier part of the new checkpoint.
//!
//! ```text
//! checkpoint 7   a b c d e      the task reads a, and runs
//! checkpoint 8   f c d e        it has read b too; f is what it holds now. a and b are deleted
//! checkpoint 9   g e
//! ```
//! A section that is unread now was unread at every barrier before. So the newest completed checkpoint always
//! names it, and retention never deletes it.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt};
use tokio_util::task::AbortOnDropHandle;
use weir_checkpoint::state_object::SectionHeader;
use weir_checkpoint::{CheckpointStore, SectionRef, TaskState};
use weir_core::{CheckpointId, KeyGroupRange, OperatorUid};

use super::encode::of_store;
use super::layers::TableLayers;
use super::lost_objects::StoreListings;
use super::objects::{SectionPosition, StateObjects};
use super::restore::{FETCHES, FetchedSection, KeyedSection, SectionReader};
use crate::error::TaskError;

/// Sections whose rows no operator has got yet; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct UnreadSections {
    all: Arc<[KeyedSection]>,
    read_count: usize,
    /// Where the task reads them: its local copies, then the store. `None` if it reads none.
    store: Option<Arc<dyn CheckpointStore>>,
}

/// Reads sections of keyed rows, in order.
pub struct KeyedRestore {
    unread: UnreadSections,
    reader: SectionReader,
    /// The rows of the unread sections, of which a few are fetched ahead.
    fetching: Option<BoxStream<'static, Result<FetchedSection, TaskError>>>,
}

impl KeyedRestore {
    /// Fetches nothing before the first rows are asked for.
    pub fn new(sections: Vec<KeyedSection>, reader: SectionReader) -> Self {
        let store = Some(Arc::clone(&reader.store));
        let unread = UnreadSections { all: sections.into(), read_count: 0, store };
        KeyedRestore { unread, reader, fetching: None }
    }

    /// Takes out the sections of one operator that later checkpoints can name as they are.
    pub fn take_nameable(&mut self, operator: &OperatorUid) -> Self {
        let range = self.reader.range;
        self.take(|keyed| keyed.operator == *operator && can_be_named(keyed, range))
    }

    /// Whether later checkpoints can name all its sections as they are.
    pub fn is_nameable(&self) -> bool {
        self.unread.sections().iter().all(|keyed| can_be_named(keyed, self.reader.range))
    }

    /// The key groups that it reads.
    pub fn range(&self) -> KeyGroupRange {
        self.reader.range
    }

    /// Takes out the sections whose objects the store does not list with their length; all if it lists
    /// nothing. Local copies may still have them, but no checkpoint may name them again.
    pub async fn take_missing(&mut self) -> Self {
        let objects = self.unread.sections().iter().map(|keyed| keyed.section.object.clone()).collect();
        let store = Arc::clone(&self.reader.store);
        let listing =
            async move { StoreListings::default().lost(store.as_ref(), CheckpointId(0), objects).await };
        let lost = match AbortOnDropHandle::new(self.reader.control.spawn(listing)).await {
            Ok(lost) => lost.map_err(|error| weir_core::error::report(&error)),
            Err(error) => Err(error.to_string()),
        };
        let lost =
            lost.inspect_err(|error| tracing::warn!("all state is restored before the task runs: {error}"));
        self.take(|keyed| lost.as_ref().ok().is_none_or(|lost| lost.contains(&keyed.section.object.path)))
    }

    /// The sections of this table give only the rows that are `live`.
    pub fn sift(&mut self, operator: &OperatorUid, table: &str, live: &Arc<TableLayers>) {
        let mut sections = self.unread.sections().to_vec();
        for keyed in sections.iter_mut().filter(|keyed| keyed.operator == *operator && keyed.table == table) {
            keyed.live = Some(Arc::clone(live));
        }
        *self = KeyedRestore::new(sections, self.reader.clone());
    }

    /// Takes out the sections that pass.
    pub fn take(&mut self, is_taken: impl FnMut(&KeyedSection) -> bool) -> Self {
        let (taken, kept): (Vec<_>, Vec<_>) = self.unread.sections().iter().cloned().partition(is_taken);
        *self = KeyedRestore::new(kept, self.reader.clone());
        KeyedRestore::new(taken, self.reader.clone())
    }

    /// Drops what was fetched ahead: rows, which take memory, and errors, which may be over when their
    /// section is needed.
    pub fn forget_fetched(&mut self) {
        self.fetching = None;
    }

    /// The rows of the next section. After an error that section is still the next one.
    ///
    /// **Errors**: an object that is missing, damaged or unreadable, by name.
    /// **Cancel safety**: loses nothing.
    pub async fn next(&mut self) -> Result<Option<FetchedSection>, TaskError> {
        let KeyedRestore { unread, reader, fetching } = self;
        let rows = fetching.get_or_insert_with(|| reader.clone().keyed_rows(unread.sections()).boxed());
        let next = rows.next().await.transpose().inspect_err(|_| *fetching = None)?;
        unread.read_count += usize::from(next.is_some());
        Ok(next)
    }

    /// What [`KeyedRestore::next`] has not returned yet.
    pub fn unread(&self) -> UnreadSections {
        self.unread.clone()
    }
}

/// A section with rows of other subtasks would be restored twice. Rows of layers mean nothing without their
/// list.
fn can_be_named(keyed: &KeyedSection, range: KeyGroupRange) -> bool {
    let section = &keyed.section;
    keyed.live.is_none() && range.start <= section.first_key_group && section.last_key_group < range.end
}

impl UnreadSections {
    /// In the order in which they are read.
    pub fn sections(&self) -> &[KeyedSection] {
        &self.all[self.read_count..]
    }

    /// Their size in the store. **Units**: bytes.
    pub fn size_bytes(&self) -> u64 {
        self.sections().iter().map(|keyed| keyed.section.length).sum()
    }

    /// Copies the sections to new objects, and returns their positions: a savepoint refers to nothing outside
    /// of it. They are read as the task would, so a local copy serves when the store has lost its object.
    ///
    /// **Errors**: a section that is missing, damaged or unreadable; the uploader has stopped.
    pub async fn copy_to(&self, mut objects: StateObjects) -> Result<Vec<SectionPosition>, TaskError> {
        let Some(store) = self.store.clone() else { return Ok(Vec::new()) };
        let fetch = move |keyed: KeyedSection| {
            let store = Arc::clone(&store);
            async move { (store.get_section(&keyed.section).await, keyed) }
        };
        let mut fetched = stream::iter(self.sections().to_vec()).map(fetch).buffered(FETCHES).boxed();
        let mut positions = Vec::new();
        while let Some((payload, KeyedSection { table, section, .. })) = fetched.next().await {
            let payload = payload.map_err(|error| of_store(&error))?;
            let SectionRef { rows, first_key_group, last_key_group, .. } = section;
            let header = SectionHeader { table, rows, first_key_group, last_key_group };
            let appending = weir_blocking::spawn(move || {
                let position = objects.append(header, payload.len(), |buffer| {
                    buffer.extend_from_slice(&payload);
                    Ok(())
                });
                position.map(|position| (objects, position))
            });
            let position;
            (objects, position) = appending.await.map_err(broke)??;
            positions.push(position);
        }
        weir_blocking::spawn(move || objects.finish()).await.map_err(broke)??;
        Ok(positions)
    }

    /// The same rows in the copies that [`UnreadSections::copy_to`] has made, in its order.
    pub fn in_copies(&self, copies: Vec<SectionRef>) -> UnreadSections {
        let all = self.sections().iter().zip(copies);
        let all = all.map(|(keyed, section)| KeyedSection { section, ..keyed.clone() });
        UnreadSections { all: all.collect(), read_count: 0, store: None }
    }

    /// Adds the sections to their tables in a new checkpoint.
    ///
    /// **Errors**: the operator no longer writes their table. Without them the checkpoint would lose rows.
    pub fn add_to(&self, state: &mut TaskState) -> Result<(), TaskError> {
        for KeyedSection { operator, table: name, version, section, .. } in self.sections() {
            let own = state.operators.iter_mut().filter(|own| own.uid == *operator);
            let mut tables = own.flat_map(|own| &mut own.state.tables);
            let table = tables.find(|table| table.name == *name && table.version == *version);
            let missing = || format!("'{operator}' has unread rows of '{name}', and writes no such table");
            table.ok_or_else(|| TaskError::internal("internal", missing()))?.sections.push(section.clone());
        }
        Ok(())
    }
}

fn broke(error: tokio::task::JoinError) -> TaskError {
    TaskError::internal("internal", format!("copying unread state broke: {error}"))
}
