//! The manifest: everything that a job needs to restore a checkpoint or savepoint, with references to its
//! state objects.
//!
//! The coordinator writes it after all state objects, create-if-absent, and reads it for a restore. It must
//! not know the content of state objects. A disk format: JSON in an envelope (`envelope.rs`), from version 6
//! on with packed references (`packed.rs`). The golden files in `tests/golden` have all fields. Every change
//! is a new [`FORMAT_VERSION`], and all older versions stay readable.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use weir_core::key_group::KEY_GROUP_COUNT_MAX;
use weir_core::{
    CheckpointId, EventTime, FencingToken, JobId, KeyGroupRange, OperatorUid, SplitIndex, SubtaskIndex, Value,
};

use crate::layout::{self, Incarnation, ObjectName};
use crate::output::{self, OutputState};
use crate::packed::{self, Packable, PackedBody};
use crate::section_index::{Packing, SectionIndex};
use crate::state_object::object_ref;
use crate::{CheckpointError, Result, envelope, json, migrate};

/// The newest version of the format that this program writes and reads.
pub const FORMAT_VERSION: u32 = 6;
/// Largest manifest that is written or read, in bytes.
pub const MANIFEST_BYTES_MAX: usize = 64 << 20;

const MAGIC: &str = "weir-manifest";
/// The version that added [`SubtaskState::ahead`].
const AHEAD_SINCE: u32 = 4;
/// The version that added file tables, and how their names end; as in `weir_state::native`.
const NATIVE_SINCE: u32 = 5;
const FILE_TABLE_SUFFIXES: [&str; 2] = ["~files", "~layers"];
/// No more sections fit into a version before 6, where each takes more than 300 bytes.
const LISTED_SECTIONS_MAX: usize = MANIFEST_BYTES_MAX / 300;

/// One completed checkpoint or savepoint of a job.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Its job.
    #[serde(with = "json::job_id")]
    pub job: JobId,
    /// The job's name, for people.
    pub job_name: String,
    /// The incarnation of the job that wrote it.
    #[serde(with = "json::incarnation")]
    pub incarnation: Incarnation,
    /// Its id. Ids grow over all attempts of a job.
    #[serde(with = "json::checkpoint_id")]
    pub checkpoint: CheckpointId,
    /// Whether it is a checkpoint or a savepoint.
    pub kind: CheckpointKind,
    /// The attempt that wrote it. It makes the bytes of each writer unique, so that an unclear answer of the
    /// store can be resolved by reading.
    #[serde(with = "json::token")]
    pub attempt: FencingToken,
    /// Wall time of the writer, milliseconds since 1970-01-01 UTC.
    pub created_unix_ms: i64,
    /// Number of key groups of the job. A restore keeps it.
    pub key_group_count: u32,
    /// The submitted job graph, in an encoding that only the coordinator knows.
    #[serde(with = "json::hex_bytes")]
    pub graph: Bytes,
    /// The operators in topological order.
    pub operators: Vec<OperatorState>,
    /// Set if it was read from version 6, or is [to be written](Manifest::pack) in it.
    #[serde(skip)]
    pub packing: Option<Packing>,
}

impl Packable for Manifest {
    fn subtasks_mut(&mut self) -> impl Iterator<Item = &mut SubtaskState> {
        self.operators.iter_mut().flat_map(|operator| &mut operator.subtasks)
    }
}

/// The kind of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckpointKind {
    /// Taken by Weir, and deleted when newer ones have replaced it. Paths are relative to the checkpoint
    /// store.
    Checkpoint,
    /// Taken by the user: self-contained and never deleted automatically. Paths are relative to its own
    /// directory.
    Savepoint,
}

/// The state of one operator.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorState {
    /// The stable name that the user gave it.
    #[serde(with = "json::operator_uid")]
    pub uid: OperatorUid,
    /// Its kind, like `window`. A restore into another kind is refused.
    pub kind: String,
    /// The number of its subtasks.
    pub parallelism: u32,
    /// The states of all subtasks, in order.
    pub subtasks: Vec<SubtaskState>,
}

/// The state of one subtask of an operator.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubtaskState {
    /// Index of the subtask.
    #[serde(with = "json::subtask_index")]
    pub subtask_index: SubtaskIndex,
    /// Whether it had processed all its input and emitted its last output.
    pub has_ended: bool,
    /// Input watermark at the barrier, microseconds.
    #[serde(with = "json::event_time")]
    pub watermark_in: EventTime,
    /// Output watermark at the barrier, microseconds.
    #[serde(with = "json::event_time")]
    pub watermark_out: EventTime,
    /// Counters that continue after a restart (late records, bad records, records in and out).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub counters: BTreeMap<String, u64>,
    /// State rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<TableState>,
    /// Positions in the splits of a source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<SplitState>,
    /// What a sink needs to continue, in the format of the connector.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "json::values")]
    pub sink_states: Vec<Value>,
    /// Output that this checkpoint commits. It is published again after a restore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub committables: Vec<OutputState>,
    /// The elements in flight on its channels that the barrier overtook; none after an aligned barrier. Since
    /// version 2.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub channels: Vec<ChannelState>,
    /// Key groups that came from a subtask with a greater watermark, until `watermark_in` has caught up. In
    /// order. Since version 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ahead: Vec<RangeWatermark>,
}

/// The input watermark of neighbouring key groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RangeWatermark {
    /// The first of them.
    pub start: u32,
    /// The first key group after them.
    pub end: u32,
    /// Microseconds.
    #[serde(with = "json::event_time")]
    pub watermark: EventTime,
}

impl SubtaskState {
    /// An empty state.
    pub fn new(subtask_index: SubtaskIndex) -> Self {
        SubtaskState {
            subtask_index,
            has_ended: false,
            watermark_in: EventTime::MIN,
            watermark_out: EventTime::MIN,
            counters: BTreeMap::new(),
            tables: Vec::new(),
            splits: Vec::new(),
            sink_states: Vec::new(),
            committables: Vec::new(),
            channels: Vec::new(),
            ahead: Vec::new(),
        }
    }

    /// The input watermark of one of its key groups.
    pub fn watermark_of(&self, key_group: u32) -> EventTime {
        let ahead = self.ahead.iter().find(|ahead| (ahead.start..ahead.end).contains(&key_group));
        ahead.map_or(self.watermark_in, |ahead| ahead.watermark)
    }

    fn has_file_table(&self) -> bool {
        self.tables.iter().any(|table| FILE_TABLE_SUFFIXES.iter().any(|end| table.name.ends_with(end)))
    }

    /// All sections that it refers to.
    pub fn sections(&self) -> impl Iterator<Item = &SectionRef> {
        let of_tables = self.tables.iter().flat_map(|table| &table.sections);
        let of_channels = self.channels.iter().filter_map(|channel| channel.section.as_ref());
        of_tables.chain(of_channels).chain(self.committables.iter().flat_map(|output| &output.sections))
    }
}

/// The elements in flight on one channel into a subtask that the barrier overtook.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChannelState {
    /// Name of its edge, which is stable over plans.
    pub edge: String,
    /// The sending subtask.
    #[serde(with = "json::subtask_index")]
    pub sender: SubtaskIndex,
    /// Its watermark at the barrier, microseconds.
    #[serde(with = "json::event_time")]
    pub watermark: EventTime,
    /// Its elements, in order; `None` when there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub section: Option<SectionRef>,
}

/// The position of a source in one split.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitState {
    /// Index of the split in the whole source.
    #[serde(with = "json::split_index")]
    pub index: SplitIndex,
    /// Its description, in the format of the connector.
    #[serde(with = "json::value")]
    pub description: Value,
    /// Where to continue, in the format of the connector; `None` when reading has not started.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "json::optional_value")]
    pub position: Option<Value>,
    /// Whether it was read to its end.
    pub is_finished: bool,
}

/// A table of state rows of one subtask.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableState {
    /// Its name, unique in the operator.
    pub name: String,
    /// Version of its columns.
    pub version: u32,
    /// Which subtasks get its rows at a restore.
    pub scope: TableScope,
    /// The sections with its rows; none for an empty table.
    pub sections: Vec<SectionRef>,
}

/// Which subtasks get the rows of a table at a restore; as `weir_state::StateScope`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TableScope {
    /// The subtask that owns the row's key group.
    Keyed,
    /// Every subtask gets all rows.
    Shared,
}

/// A reference to a section of a state object, the unit that is read and verified.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SectionRef {
    /// Its object.
    pub object: ObjectRef,
    /// First byte in the object.
    pub offset: u64,
    /// Length in the object, including the header of the section (see `state_object.rs`).
    pub length: u64,
    /// xxh3-128 of the section.
    #[serde(with = "json::hex128")]
    pub checksum: u128,
    /// Rows in it.
    pub rows: u64,
    /// First key group with rows; 0 in a shared table.
    pub first_key_group: u32,
    /// Last key group with rows; 0 in a shared table.
    pub last_key_group: u32,
    /// Whether these key groups replace those that the section was written for. Readers pass its rows through
    /// `weir_state::native::regrouped`, and several subtasks may name it. Since version 6.
    #[serde(skip)]
    pub is_regrouped: bool,
}

/// Finds the sections that several subtasks name, so that sizes count them once.
#[derive(Debug, Default)]
pub struct SeenSections(BTreeSet<(u128, u128)>);

impl SeenSections {
    /// Notes a reference. Returns whether it is the first to its section.
    pub fn is_new(&mut self, section: &SectionRef) -> bool {
        !section.is_regrouped || self.0.insert((section.checksum, section.object.checksum))
    }
}

impl SectionRef {
    /// From its first key group to its last.
    pub fn key_groups(&self) -> KeyGroupRange {
        KeyGroupRange { start: self.first_key_group, end: self.last_key_group.saturating_add(1) }
    }

    /// A reference to the same bytes for other key groups, of which there must be one. Unless the section is
    /// of a file table, they must be among its present ones: its other rows are outdated.
    #[must_use]
    pub fn regrouped(&self, groups: KeyGroupRange) -> SectionRef {
        SectionRef {
            first_key_group: groups.start,
            last_key_group: groups.end - 1,
            is_regrouped: self.is_regrouped || groups != self.key_groups(),
            ..self.clone()
        }
    }

    /// Whether only version 6 can hold it.
    fn needs_packing(&self) -> bool {
        self.is_regrouped || self.object.is_inline()
    }

    /// Whether the section may hold rows of the key groups `[start, end)`.
    pub fn intersects(&self, start: u32, end: u32) -> bool {
        self.first_key_group < end && start <= self.last_key_group
    }

    /// Moves the section out of the bytes of its object, into an inline one with the new name `path`. It is
    /// alone there, because a restore may send it to every subtask.
    pub fn make_inline(&mut self, object: &[u8], path: &str) {
        let own = Bytes::copy_from_slice(&object[self.offset as usize..][..self.length as usize]);
        self.object = ObjectRef { inline: Some(own.clone()), ..object_ref(path, &own) };
        self.offset = 0;
    }

    /// Whether `next` begins where this section ends, so that one request can read both.
    pub fn is_followed_by(&self, next: &SectionRef) -> bool {
        self.offset.checked_add(self.length) == Some(next.offset) && self.object == next.object
    }
}

/// A reference to an object of a store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObjectRef {
    /// Its path, relative to the store (or to the directory of the savepoint).
    pub path: String,
    /// Its length in bytes.
    pub length: u64,
    /// xxh3-128 of all its bytes.
    #[serde(with = "json::hex128")]
    pub checksum: u128,
    /// Its bytes, if it is one small section that lies in the manifest and not in the store. Its path then
    /// only names it. Since version 6.
    #[serde(skip)]
    pub inline: Option<Bytes>,
}

impl ObjectRef {
    /// Whether it lies in the manifest.
    pub fn is_inline(&self) -> bool {
        self.inline.is_some()
    }
}

impl Manifest {
    /// Encodes the manifest for the store: in version 6 if it has a packing, and otherwise in the oldest
    /// version that holds it.
    ///
    /// **Errors**: `Malformed` when the manifest breaks a rule of the format and could not be read again.
    pub fn encode(&self) -> Result<Bytes> {
        let place = self.path();
        self.validate(&place)?;
        let version = self.packing.as_ref().map_or_else(|| version_for(self.subtasks()), |_| FORMAT_VERSION);
        seal(MAGIC, version, self, self.indexes(), &place)
    }

    /// Decodes a manifest without indexes; `place` is its address, for messages. Those in a store may have
    /// indexes: use [`crate::read_manifest`].
    ///
    /// **Errors**: see [`envelope::open`]; `Malformed` when it is whole and breaks a rule of the format. Use
    /// nothing of a manifest with an error.
    pub fn decode(bytes: &[u8], place: &str) -> Result<Manifest> {
        Manifest::decode_with(bytes, Vec::new(), place)
    }

    /// Decodes a manifest that has indexes, without them and without any section. That is enough to dispose
    /// of it. `None` if it has no indexes.
    ///
    /// **Errors**: as [`Manifest::decode`].
    pub fn decode_without_sections(bytes: &[u8], place: &str) -> Result<Option<Manifest>> {
        let (packed::SINCE_VERSION.., body) = envelope::open(MAGIC, FORMAT_VERSION, bytes, place)? else {
            return Ok(None);
        };
        let body = PackedBody::open(body, place)?;
        if body.index_objects.is_empty() { Ok(None) } else { body.decode_bare().map(Some) }
    }

    /// The objects of the indexes that an encoded manifest refers to.
    pub(crate) fn index_objects(bytes: &[u8], place: &str) -> Result<Vec<ObjectRef>> {
        match envelope::open(MAGIC, FORMAT_VERSION, bytes, place)? {
            (packed::SINCE_VERSION.., body) => Ok(PackedBody::open(body, place)?.index_objects),
            _ => Ok(Vec::new()),
        }
    }

    /// Decodes a manifest with the indexes that those objects hold.
    pub(crate) fn decode_with(bytes: &[u8], indexes: Vec<SectionIndex>, place: &str) -> Result<Manifest> {
        let manifest = match envelope::open(MAGIC, FORMAT_VERSION, bytes, place)? {
            (packed::SINCE_VERSION.., body) => {
                let manifest: Manifest = PackedBody::open(body, place)?.decode(&indexes)?;
                Manifest { packing: Some(Packing { indexes }), ..manifest }
            }
            listed => migrate::from_json(listed, place, |operator| {
                operator.get_mut("subtasks").and_then(Json::as_array_mut).into_iter().flatten().collect()
            })?,
        };
        manifest.validate(place)?;
        Ok(manifest)
    }

    /// The path of this manifest in its store.
    pub fn path(&self) -> String {
        match self.kind {
            CheckpointKind::Checkpoint => {
                layout::checkpoint_manifest(self.job, self.incarnation, self.checkpoint)
            }
            CheckpointKind::Savepoint => layout::MANIFEST.to_owned(),
        }
    }

    /// All objects in the store that it needs, by path: those of its sections, and its indexes.
    pub fn objects(&self) -> BTreeMap<&str, &ObjectRef> {
        let stored = self.named_objects().filter(|object| !object.is_inline());
        stored.map(|object| (object.path.as_str(), object)).collect()
    }

    /// Each object at least once. Neighbours among the sections mostly have the same.
    fn named_objects(&self) -> impl Iterator<Item = &ObjectRef> {
        let mut before = None;
        let of_sections = self.sections().map(|section| &section.object);
        let of_sections = of_sections.filter(move |object| before.replace(*object) != Some(*object));
        of_sections.chain(self.indexes().iter().map(|index| &index.object))
    }

    /// Size of the state that it refers to, in bytes.
    pub fn state_bytes(&self) -> u64 {
        let mut seen = SeenSections::default();
        let distinct = self.sections().filter(|section| seen.is_new(section));
        distinct.fold(0, |sum, section| sum.saturating_add(section.length))
    }

    pub(crate) fn subtasks(&self) -> impl Iterator<Item = &SubtaskState> {
        self.operators.iter().flat_map(|operator| &operator.subtasks)
    }

    pub(crate) fn sections(&self) -> impl Iterator<Item = &SectionRef> {
        self.subtasks().flat_map(SubtaskState::sections)
    }

    /// Whether a barrier overtook elements. Then each task restores its own state, at the same parallelism.
    pub fn is_unaligned(&self) -> bool {
        self.operators
            .iter()
            .flat_map(|operator| &operator.subtasks)
            .any(|subtask| !subtask.channels.is_empty())
    }

    fn validate(&self, place: &str) -> Result<()> {
        let rule = |reason: String| Err(CheckpointError::Malformed { place: place.to_owned(), reason });
        if !(1..=KEY_GROUP_COUNT_MAX).contains(&self.key_group_count) {
            return rule(format!("{} key groups", self.key_group_count));
        }
        let mut uids = BTreeSet::new();
        for operator in &self.operators {
            let uid = &operator.uid;
            if !uids.insert(uid) {
                return rule(format!("operator '{uid}' comes twice"));
            }
            let indexes = operator.subtasks.iter().map(|subtask| subtask.subtask_index.0);
            if operator.parallelism == 0 || !indexes.eq(0..operator.parallelism) {
                let (count, of) = (operator.subtasks.len(), operator.parallelism);
                return rule(format!("operator '{uid}' has not its subtasks in order ({count} of {of})"));
            }
            for subtask in &operator.subtasks {
                check_subtask(subtask).or_else(|reason| rule(format!("operator '{uid}': {reason}")))?;
            }
        }
        let mut objects: BTreeMap<&str, &ObjectRef> = BTreeMap::new();
        for object in self.named_objects() {
            let path = object.path.as_str();
            let is_own = match self.kind {
                CheckpointKind::Checkpoint => {
                    matches!(layout::parse(path), Some(ObjectName::StateObject { .. }))
                }
                CheckpointKind::Savepoint => {
                    path.strip_prefix("data/").is_some_and(|name| !name.contains('/'))
                }
            };
            if !is_own {
                return rule(format!("'{path}' is not a state object of a {:?}", self.kind).to_lowercase());
            }
            if *objects.entry(path).or_insert(object) != object {
                return rule(format!("'{path}' has two lengths or checksums"));
            }
        }
        match self.sections().find(|section| section.last_key_group >= self.key_group_count) {
            Some(SectionRef { object, last_key_group, .. }) => {
                rule(format!("a section of '{}' has key group {last_key_group}", object.path))
            }
            None => Ok(()),
        }
    }
}

/// The oldest version that holds these states. Savepoints have it, since they are the way back to an
/// earlier release.
fn version_for<'a>(subtasks: impl Iterator<Item = &'a SubtaskState>) -> u32 {
    let mut section_count = 0;
    let needed = |subtask: &SubtaskState| {
        section_count += subtask.sections().count();
        let needs_packing = subtask.sections().any(SectionRef::needs_packing);
        match (subtask.has_file_table(), subtask.ahead.is_empty()) {
            _ if needs_packing || section_count > LISTED_SECTIONS_MAX => packed::SINCE_VERSION,
            (true, _) => NATIVE_SINCE,
            (false, false) => AHEAD_SINCE,
            (false, true) => output::SINCE_VERSION,
        }
    };
    subtasks.map(needed).fold(output::SINCE_VERSION, u32::max)
}

/// Encodes a manifest or a task state in this version, or in version 6 if it is too large for an older one.
pub(crate) fn seal(
    magic: &str,
    version: u32,
    content: &impl Packable,
    indexes: &[SectionIndex],
    place: &str,
) -> Result<Bytes> {
    if version < packed::SINCE_VERSION
        && let Ok(body) = to_json(content, place)
    {
        return Ok(envelope::seal(magic, version, &body));
    }
    Ok(envelope::seal(magic, packed::SINCE_VERSION, &packed::encode(content, indexes, place)?))
}

/// Checks the state of one subtask, for manifests and task states. The error is the broken rule.
pub(crate) fn check_subtask(subtask: &SubtaskState) -> Result<(), String> {
    let index = subtask.subtask_index;
    let mut names = BTreeSet::new();
    for table in &subtask.tables {
        if !names.insert(&table.name) {
            return Err(format!("subtask {index} has table '{}' twice", table.name));
        }
        check_sections(&table.sections)
            .map_err(|why| format!("subtask {index}: table '{}': {why}", table.name))?;
    }
    let mut channels = BTreeSet::new();
    for channel in &subtask.channels {
        let (edge, sender) = (&channel.edge, channel.sender);
        if !channels.insert((edge, sender)) {
            return Err(format!("subtask {index} has the channel from subtask {sender} of '{edge}' twice"));
        }
        check_sections(&channel.section)
            .map_err(|why| format!("subtask {index}: channel of '{edge}': {why}"))?;
    }
    for output in &subtask.committables {
        check_sections(&output.sections).map_err(|why| format!("subtask {index}: output: {why}"))?;
        // Orders to publish name their sections in JSON.
        if output.sections.iter().any(|section| section.object.is_inline()) {
            return Err(format!("subtask {index} has output that is not in the store"));
        }
    }
    let mut end = 0;
    for ahead in &subtask.ahead {
        let is_ahead = subtask.watermark_in < ahead.watermark && ahead.watermark < EventTime::MAX;
        if !is_ahead || ahead.start < end || ahead.end <= ahead.start {
            return Err(format!("subtask {index} has key groups that are not ahead of it, or out of order"));
        }
        end = ahead.end;
    }
    let mut splits = BTreeSet::new();
    if let Some(split) = subtask.splits.iter().find(|split| !splits.insert(split.index)) {
        return Err(format!("subtask {index} has split {} twice", split.index));
    }
    let of_splits = subtask.splits.iter().flat_map(|split| split.position.iter().chain([&split.description]));
    let of_output = subtask.committables.iter().map(|output| &output.description);
    let mut values = subtask.sink_states.iter().chain(of_output).chain(of_splits);
    match values.any(|value| value.depth() > json::VALUE_DEPTH_MAX) {
        true => Err(format!("subtask {index} has a value nested deeper than {}", json::VALUE_DEPTH_MAX)),
        false => Ok(()),
    }
}

pub(crate) fn check_sections<'a>(sections: impl IntoIterator<Item = &'a SectionRef>) -> Result<(), String> {
    let mut checked_path = None;
    for section in sections {
        let path = &section.object.path;
        if checked_path.replace(path) != Some(path) {
            layout::check_path(path).map_err(|error| error.to_string())?;
        }
        let end = section.offset.checked_add(section.length);
        if end.is_none_or(|end| end > section.object.length)
            || section.first_key_group > section.last_key_group
        {
            return Err(format!("a section does not fit '{path}'"));
        }
    }
    Ok(())
}

fn to_json(content: &impl Serialize, place: &str) -> Result<Vec<u8>> {
    let malformed = |reason: String| CheckpointError::Malformed { place: place.to_owned(), reason };
    check_size(serde_json::to_vec_pretty(content).map_err(|error| malformed(error.to_string()))?, place)
}

/// Refuses a body that no reader would take.
pub(crate) fn check_size(body: Vec<u8>, place: &str) -> Result<Vec<u8>> {
    if body.len() > MANIFEST_BYTES_MAX {
        let reason = format!("{} bytes; at most {MANIFEST_BYTES_MAX}", body.len());
        return Err(CheckpointError::Malformed { place: place.to_owned(), reason });
    }
    Ok(body)
}
