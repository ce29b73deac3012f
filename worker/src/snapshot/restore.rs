//! Fetches the state that a task restores, on the control threads, where the store verifies it. Rows of other
//! key groups are dropped. `task/build.rs` calls it. A missing or damaged object fails the task with the name
//! of the object; nothing is skipped.
//!
//! Keyed rows of operators are restored one section after the other, so that state may be larger than memory.
//! Neighbours among these sections are fetched with one request. They wait packed, and the task unpacks each
//! when it takes it: rows that were unpacked ahead had left the processor's cache by then.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use weir_checkpoint::{
    ChannelState, CheckpointStore, RangeWatermark, SectionRef, SubtaskState, TableScope, TaskState,
};
use weir_connector_api::SinkState;
use weir_core::{EventTime, KeyGroupRange, OperatorUid, SubtaskIndex};
use weir_state::native::regrouped;
use weir_state::packed::PackedRows;
use weir_state::{StateScope, StateTable};

use super::layers::TableLayers;
use super::{encode, in_flight};
use crate::error::{DEPLOY_INVALID, TaskError};
use crate::input::in_flight::RestoredChannel;

/// Requests of one task that are under way at once.
pub(super) const FETCHES: usize = 4;
/// For so much memory of its own, a task makes one more request for keyed rows ahead. **Units**: bytes.
const BUDGET_PER_FETCH: usize = 32 << 20;
/// A request takes further sections up to one part in this many of the memory of its task.
const REQUEST_PART: usize = 64;
/// Largest request for several sections; the stores read into buffers of this size. **Units**: bytes.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// How far a task fetches keyed rows ahead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetches {
    /// Requests that are under way, or whose rows wait.
    pub count: usize,
    /// Most bytes of one that has several sections.
    pub bytes: usize,
}

/// The fetches of each task of a job. With few, the processor and the disk wait for each other. No budget
/// counts them, and all tasks may be on one worker. So together they take at most an eighth of the budget,
/// which is less than the buffers of checkpoints, or else a few sections each.
pub fn fetches_for(budget_bytes: usize, task_count: usize) -> Fetches {
    let own_bytes = budget_bytes / task_count.max(1);
    Fetches {
        count: (FETCHES + own_bytes / BUDGET_PER_FETCH).min(2 * FETCHES),
        bytes: (own_bytes / REQUEST_PART).min(REQUEST_BYTES_MAX),
    }
}

/// The state that one operator restores at once.
#[derive(Clone, Debug)]
pub struct RestoredOperator {
    /// Input watermark.
    pub watermark_in: EventTime,
    /// Output watermark.
    pub watermark_out: EventTime,
    /// Key groups whose watermark is greater than `watermark_in`.
    pub ahead: Vec<RangeWatermark>,
    /// Counters to continue from.
    pub counters: BTreeMap<String, u64>,
    /// State rows, one table per name.
    pub tables: Vec<StateTable>,
    /// For sinks: the state of each old subtask.
    pub sinks: Vec<SinkState>,
    /// For the head of a chain: the elements in flight on the task's channels.
    pub in_flight: Vec<RestoredChannel>,
}

/// Schema of the rows of each edge that feeds the task, by name.
pub type EdgeSchemas = BTreeMap<String, SchemaRef>;

/// The state that the operators of one task restore at once, by uid.
pub type RestoredTask = BTreeMap<OperatorUid, RestoredOperator>;

/// How the keyed rows of an operator are restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyedRows {
    /// One section after the other, after all other state.
    Follow,
    /// Together with all other state.
    AtOnce,
    /// Not at all: they belong to another operator.
    NotHere,
}

/// A section of keyed rows that is restored later.
#[derive(Clone, Debug)]
pub struct KeyedSection {
    /// Whose rows they are.
    pub operator: OperatorUid,
    /// The name of their table.
    pub table: String,
    /// The version of their table.
    pub version: u32,
    /// Where they are.
    pub section: SectionRef,
    /// Which of them count, if their table has layers.
    pub live: Option<Arc<TableLayers>>,
}

/// The rows of such a section, as they wait for their operator.
pub struct FetchedSection {
    keyed: KeyedSection,
    rows: Option<PackedRows>,
    range: KeyGroupRange,
}

impl FetchedSection {
    /// The rows of the task's key groups, and whose they are.
    ///
    /// **Errors**: rows that were not packed by Weir, or whose layer is unknown.
    pub fn unpack(self) -> Result<(OperatorUid, StateTable), TaskError> {
        let KeyedSection { operator, table, version, live, section } = &self.keyed;
        let rows = encode::unpack(table, self.rows, StateScope::Keyed, self.range);
        let rows = rows.and_then(|rows| as_named(table, rows, section));
        let rows = rows.map_err(|error| TaskError { operator: Some(operator.clone()), ..error })?;
        let layers = live.clone().unwrap_or_default();
        let sifted = rows.map(|rows| layers.sift(&self.keyed, rows, self.range)).transpose();
        let (rows, offered) =
            sifted.map_err(|error| TaskError::of_operator(operator, &error.into()))?.unzip();
        let table = StateTable::new(table.as_str(), *version, StateScope::Keyed, rows.into_iter().collect());
        Ok((operator.clone(), StateTable { offered: offered.flatten(), ..table }))
    }

    /// Where the rows were.
    pub fn section(&self) -> &SectionRef {
        &self.keyed.section
    }
}

/// The rows that a reference stands for, of those that its section has.
fn as_named(
    table: &str,
    rows: Option<RecordBatch>,
    section: &SectionRef,
) -> Result<Option<RecordBatch>, TaskError> {
    match rows {
        Some(rows) if section.is_regrouped => {
            let rows =
                regrouped(&rows, section.key_groups()).map_err(|error| encode::encoding(table, &error))?;
            Ok(Some(rows).filter(|rows| rows.num_rows() > 0))
        }
        rows => Ok(rows),
    }
}

/// Where a task reads its sections.
#[derive(Clone)]
pub struct SectionReader {
    /// The store of the checkpoint.
    pub store: Arc<dyn CheckpointStore>,
    /// The key groups of the task.
    pub range: KeyGroupRange,
    /// The threads that fetch and check.
    pub control: Handle,
    /// How far it reads ahead.
    pub fetches: Fetches,
}

/// Fetches the state that is restored at once, and lists the sections of keyed rows that follow.
///
/// **Errors**: an object that is missing, damaged or unreadable, by name.
pub async fn begin(
    state: TaskState,
    store: Arc<dyn CheckpointStore>,
    range: KeyGroupRange,
    (keyed_rows, edges): (BTreeMap<OperatorUid, KeyedRows>, EdgeSchemas),
) -> Result<(RestoredTask, Vec<KeyedSection>), TaskError> {
    let mut by_operator: BTreeMap<OperatorUid, Vec<SubtaskState>> = BTreeMap::new();
    for operator in state.operators {
        by_operator.entry(operator.uid).or_default().push(operator.state);
    }
    let (mut restored, mut follow) = (RestoredTask::new(), Vec::new());
    for (id, mut old_subtasks) in by_operator {
        let how = keyed_rows.get(&id).copied().unwrap_or(KeyedRows::AtOnce);
        if how != KeyedRows::AtOnce {
            for table in old_subtasks.iter_mut().flat_map(|subtask| &mut subtask.tables) {
                if table.scope == TableScope::Keyed {
                    let sections = std::mem::take(&mut table.sections).into_iter();
                    let own = sections.filter(|section| section.intersects(range.start, range.end));
                    let (operator, name, version) = (&id, &table.name, table.version);
                    follow.extend(own.filter(|_| how == KeyedRows::Follow).map(|section| KeyedSection {
                        operator: operator.clone(),
                        table: name.clone(),
                        version,
                        section,
                        live: None,
                    }));
                }
            }
        }
        let operator = fetch_operator(old_subtasks, &store, range, &edges).await;
        let operator = operator.map_err(|error| TaskError { operator: Some(id.clone()), ..error })?;
        restored.insert(id, operator);
    }
    Ok((restored, follow))
}

impl SectionReader {
    /// Streams the keyed rows, section by section. Some sections are fetched ahead.
    ///
    /// **Errors**: one may stand for several sections, so the stream is of no use after it.
    /// **Cancel safety**: dropping the stream ends the fetches.
    pub fn keyed_rows(
        self,
        sections: &[KeyedSection],
    ) -> impl Stream<Item = Result<FetchedSection, TaskError>> + use<> {
        let SectionReader { store, range, control, fetches } = self;
        let fetched = stream::iter(requests(sections, fetches.bytes)).map(move |request| {
            let operator = request[0].operator.clone();
            let fetching = control.spawn(fetch_request(Arc::clone(&store), request, range));
            let fetching = AbortOnDropHandle::new(fetching);
            async move {
                let rows = fetching.await.unwrap_or_else(|error| match error.try_into_panic() {
                    Ok(payload) => Err(TaskError::panic(payload.as_ref())),
                    Err(_) => {
                        Err(TaskError::external(crate::error::OPEN_TIMEOUT, "the worker is shutting down"))
                    }
                });
                let rows = rows.map_err(|error| TaskError { operator: Some(operator), ..error })?;
                Ok::<_, TaskError>(stream::iter(rows).map(Ok))
            }
        });
        fetched.buffered(fetches.count).try_flatten()
    }
}

/// Cuts sections into those of one request: neighbours of one table with at most so many bytes, or one alone.
fn requests(sections: &[KeyedSection], bytes_max: usize) -> Vec<Vec<KeyedSection>> {
    let mut requests: Vec<Vec<KeyedSection>> = Vec::new();
    for next in sections {
        let takes_next = |request: &&mut Vec<KeyedSection>| {
            let (first, last) = (&request[0], &request[request.len() - 1]);
            last.section.is_followed_by(&next.section)
                && (&last.operator, &last.table) == (&next.operator, &next.table)
                && (next.section.offset - first.section.offset).saturating_add(next.section.length)
                    <= bytes_max as u64
        };
        match requests.last_mut().filter(takes_next) {
            Some(request) => request.push(next.clone()),
            None => requests.push(vec![next.clone()]),
        }
    }
    requests
}

async fn fetch_request(
    store: Arc<dyn CheckpointStore>,
    request: Vec<KeyedSection>,
    range: KeyGroupRange,
) -> Result<Vec<FetchedSection>, TaskError> {
    let sections: Vec<SectionRef> = request.iter().map(|keyed| keyed.section.clone()).collect();
    let payloads = store.get_sections(&sections).await.map_err(|error| encode::of_store(&error))?;
    assert_eq!(payloads.len(), sections.len(), "a store gives a payload for each section");
    let read = |(keyed, payload): (KeyedSection, _)| {
        encode::read_packed(&keyed.table, &payload).map(|rows| FetchedSection { keyed, rows, range })
    };
    request.into_iter().zip(payloads).map(read).collect()
}

async fn fetch_operator(
    old_subtasks: Vec<SubtaskState>,
    store: &Arc<dyn CheckpointStore>,
    range: KeyGroupRange,
    edges: &EdgeSchemas,
) -> Result<RestoredOperator, TaskError> {
    let least =
        |of: fn(&SubtaskState) -> EventTime| old_subtasks.iter().map(of).min().unwrap_or(EventTime::MIN);
    let mut operator = RestoredOperator {
        watermark_in: least(|subtask| subtask.watermark_in),
        watermark_out: least(|subtask| subtask.watermark_out),
        ahead: old_subtasks.iter().flat_map(|subtask| &subtask.ahead).copied().collect(),
        counters: BTreeMap::new(),
        tables: Vec::new(),
        sinks: Vec::new(),
        in_flight: Vec::new(),
    };
    for subtask in old_subtasks {
        for (name, count) in subtask.counters {
            *operator.counters.entry(name).or_default() += count;
        }
        for channel in subtask.channels {
            operator.in_flight.push(fetch_channel(channel, store, edges).await?);
        }
        let mut own = Vec::new();
        for table in subtask.tables {
            let scope = match table.scope {
                TableScope::Keyed => StateScope::Keyed,
                TableScope::Shared => StateScope::Shared,
            };
            let wanted = table.sections.into_iter();
            let wanted = wanted
                .filter(|section| scope == StateScope::Shared || section.intersects(range.start, range.end));
            let name = table.name.clone();
            let batches: Vec<_> = stream::iter(wanted)
                .map(|section| {
                    let (store, name) = (Arc::clone(store), name.clone());
                    async move {
                        let payload =
                            store.get_section(&section).await.map_err(|error| encode::of_store(&error))?;
                        as_named(&name, encode::read(&name, &payload, scope, range)?, &section)
                    }
                })
                .buffered(FETCHES)
                .try_collect()
                .await?;
            let batches = batches.into_iter().flatten().collect();
            own.push(StateTable::new(table.name, table.version, scope, batches));
        }
        if subtask.sink_states.is_empty() {
            own.clone().into_iter().for_each(|table| merge(&mut operator.tables, table));
        }
        operator.sinks.push(sink_state(subtask.subtask_index, subtask.sink_states, own));
    }
    Ok(operator)
}

async fn fetch_channel(
    channel: ChannelState,
    store: &Arc<dyn CheckpointStore>,
    edges: &EdgeSchemas,
) -> Result<RestoredChannel, TaskError> {
    let ChannelState { edge, sender, watermark, section } = channel;
    let elements = match section {
        None => Vec::new(),
        Some(section) => {
            let schema = edges.get(&edge).ok_or_else(|| {
                let message =
                    format!("the checkpoint has rows in flight on '{edge}', which does not feed this task");
                TaskError::internal(DEPLOY_INVALID, message)
            })?;
            let payload = store.get_section(&section).await.map_err(|error| encode::of_store(&error))?;
            in_flight::decode(payload, schema)?
        }
    };
    Ok(RestoredChannel { edge, sender, watermark, elements })
}

fn sink_state(subtask: SubtaskIndex, values: Vec<weir_core::Value>, tables: Vec<StateTable>) -> SinkState {
    SinkState { subtask, values, tables: tables.into_iter().map(StateTable::without_offer).collect() }
}

/// Adds rows to the table of the same name. Leaves out tables without rows.
fn merge(tables: &mut Vec<StateTable>, table: StateTable) {
    let known = tables.iter_mut().find(|known| known.name == table.name && known.version == table.version);
    match known {
        Some(known) => known.batches.extend(table.batches),
        None if table.batches.is_empty() => {}
        None => tables.push(table),
    }
}

#[cfg(test)]
mod tests;
