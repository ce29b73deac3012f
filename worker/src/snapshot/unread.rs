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

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt};
use weir_checkpoint::layout::{self, ObjectName};
use weir_checkpoint::retention::ObjectOwner;
use weir_checkpoint::{CheckpointError, CheckpointStore, ObjectRef, TaskState};
use weir_core::{KeyGroupRange, OperatorUid};
use weir_state::StateTable;

use super::restore::{KeyedSection, SectionReader};
use crate::error::TaskError;

/// Sections whose rows no operator has got yet; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct UnreadSections {
    all: Arc<[KeyedSection]>,
    read_count: usize,
}

/// Reads sections of keyed rows, in order.
pub struct KeyedRestore {
    unread: UnreadSections,
    reader: SectionReader,
    /// The rows of the unread sections, of which a few are fetched ahead.
    fetching: Option<BoxStream<'static, Result<(OperatorUid, StateTable), TaskError>>>,
}

impl KeyedRestore {
    /// Fetches nothing before the first rows are asked for.
    pub fn new(sections: Vec<KeyedSection>, reader: SectionReader) -> Self {
        KeyedRestore {
            unread: UnreadSections { all: sections.into(), read_count: 0 },
            reader,
            fetching: None,
        }
    }

    /// Takes out the sections of one operator that later checkpoints of `owner` can name as they are, all but
    /// their first `read_bytes`. `None` if there are none.
    pub fn leave(&mut self, operator: &OperatorUid, owner: ObjectOwner, read_bytes: u64) -> Option<Self> {
        let (range, mut bytes) = (self.reader.range, 0);
        let (left, read): (Vec<_>, Vec<_>) = self.unread.sections().iter().cloned().partition(|keyed| {
            if keyed.operator != *operator {
                return false;
            }
            let is_beyond = bytes >= read_bytes;
            bytes += keyed.section.length;
            is_beyond && can_be_named(keyed, owner, range)
        });
        *self = KeyedRestore::new(read, self.reader.clone());
        (!left.is_empty()).then(|| KeyedRestore::new(left, self.reader.clone()))
    }

    /// The rows of the next section. After an error that section is still the next one.
    ///
    /// **Errors**: an object that is missing, damaged or unreadable, by name.
    /// **Cancel safety**: loses nothing.
    pub async fn next(&mut self) -> Result<Option<(OperatorUid, StateTable)>, TaskError> {
        let KeyedRestore { unread, reader, fetching } = self;
        let rows =
            fetching.get_or_insert_with(|| reader.clone().keyed_rows(unread.sections().to_vec()).boxed());
        let next = rows.next().await.transpose().inspect_err(|_| *fetching = None)?;
        unread.read_count += usize::from(next.is_some());
        Ok(next)
    }

    /// What [`KeyedRestore::next`] has not returned yet.
    pub fn unread(&self) -> UnreadSections {
        self.unread.clone()
    }
}

/// A section with rows of other subtasks would be restored twice, and objects of a savepoint or of another
/// job are deleted without regard to this one.
fn can_be_named(keyed: &KeyedSection, owner: ObjectOwner, range: KeyGroupRange) -> bool {
    let section = &keyed.section;
    let is_own = matches!(
        layout::parse(&section.object.path),
        Some(ObjectName::StateObject { job, incarnation, .. }) if owner == ObjectOwner { job, incarnation }
    );
    is_own && range.start <= section.first_key_group && section.last_key_group < range.end
}

impl UnreadSections {
    fn sections(&self) -> &[KeyedSection] {
        &self.all[self.read_count..]
    }

    /// Their size in the store. **Units**: bytes.
    pub fn size_bytes(&self) -> u64 {
        self.sections().iter().map(|keyed| keyed.section.length).sum()
    }

    /// The same sections in copies of their objects, one object at a time: a savepoint refers to nothing
    /// outside of it. `new_path` names each copy.
    ///
    /// **Errors**: those of the stores.
    pub async fn copied(
        &self,
        (from, to): (&dyn CheckpointStore, &dyn CheckpointStore),
        new_path: impl Fn() -> String,
    ) -> Result<UnreadSections, CheckpointError> {
        let mut copies: BTreeMap<String, ObjectRef> = BTreeMap::new();
        let mut all = self.sections().to_vec();
        for keyed in &mut all {
            let object = &mut keyed.section.object;
            if !copies.contains_key(&object.path) {
                let bytes = from.get(object).await?;
                copies.insert(object.path.clone(), to.put_new(&new_path(), bytes).await?);
            }
            *object = copies[&object.path].clone();
        }
        Ok(UnreadSections { all: all.into(), read_count: 0 })
    }

    /// Adds the sections to their tables in a new checkpoint.
    ///
    /// **Errors**: the operator no longer writes their table. Without them the checkpoint would lose rows.
    pub fn add_to(&self, state: &mut TaskState) -> Result<(), TaskError> {
        for KeyedSection { operator, table: name, version, section } in self.sections() {
            let own = state.operators.iter_mut().filter(|own| own.uid == *operator);
            let mut tables = own.flat_map(|own| &mut own.state.tables);
            let table = tables.find(|table| table.name == *name && table.version == *version);
            let missing = || format!("'{operator}' has unread rows of '{name}', and writes no such table");
            table.ok_or_else(|| TaskError::internal("internal", missing()))?.sections.push(section.clone());
        }
        Ok(())
    }
}
