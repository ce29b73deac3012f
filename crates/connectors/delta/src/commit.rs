//! Publishes the output of a cut as one version of the table. Every call blocks.
//!
//! A version is a file that only one writer can create, and it has the marker of what it publishes. Each try
//! reads the newest version, leaves out what the marker covers, and creates the next one. So a lost answer, a
//! frozen publisher and another writer all come to the same: read again. Nothing needs fencing, and nothing
//! is deleted after an error.
//!
//! Markers are `txn` actions whose ids begin with the incarnation and the sink. Each attempt has its own,
//! because a savepoint may hold output that its job dropped when it went back to an earlier checkpoint. Two
//! more say which cut came last, to notice a coordinator that has forgotten it.
//!
//! A job from a savepoint also records its *base*: the last version with rows of the jobs before it. Until it
//! has rows of its own, which a restore would remove first, only the base shows that a restore has cost rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use weir_connector_api::{CommitContext, Committable, CommittedCut, OperatorError, Result, target};
use weir_connector_kit::guard::RESTORE_PATH;
use weir_core::{AttemptNumber, CheckpointId, FencingToken};
use weir_file_store::key_index::KeyIndex;

use crate::action::{APPEND, DataFile, Effect, transaction};
use crate::columns::extends;
use crate::error::{IO, restore};
use crate::history::{History, rolled_back};
use crate::overwrite::Overwrite;
use crate::retire;
use crate::store::Store;
use crate::upsert;
use crate::version::{self, Version};

/// Most versions in a row that other writers may take. The engine tries again after a pause.
pub const TRIES_MAX: usize = 32;
/// A position has its checkpoint above so many bits of its subtask.
const SUBTASK_BITS: u32 = 20;

/// What one subtask has stored for one cut. Checkpoints contain it.
#[derive(Serialize, Deserialize)]
pub struct Output {
    /// The id of the table.
    pub table: String,
    /// The schema that the table had when the files were written, as in the log.
    pub schema: String,
    /// The attempt that wrote it, by [`attempt_number`].
    pub attempt: i64,
    /// The last checkpoint for which the same writer had output. Cuts without output move no marker.
    pub previous: Option<u64>,
    /// The columns by which its rows replace others; none for appends.
    pub key: Vec<String>,
    /// Oldest first.
    pub flushes: Vec<Flush>,
    /// What it replaces. Such output is all that its sink ever publishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwrite: Option<Overwrite>,
}

/// Files that were written at once. No key is in them twice.
#[derive(Serialize, Deserialize)]
pub struct Flush {
    pub files: Vec<DataFile>,
    /// A file of keys whose rows are deleted. It never becomes part of the table.
    pub removed_keys: Option<DataFile>,
}

impl Flush {
    pub fn all_files(&self) -> impl Iterator<Item = &DataFile> {
        self.files.iter().chain(&self.removed_keys)
    }
}

/// A token as one number with the same order.
pub fn attempt_number(token: FencingToken) -> i64 {
    (token.term << 32 | u64::from(token.attempt.0)) as i64
}

/// The error of a writer that never got its turn.
pub fn contended(store: &Store) -> OperatorError {
    let message = format!("other writers of the Delta table '{}' came first {TRIES_MAX} times", store.name);
    OperatorError::external(IO, message)
}

/// Another client can redefine a table under the same id, and files of before would then damage it.
pub fn check_layout(version: &Version, output: &Output) -> Result<()> {
    let (schema, partition_by) = (version.metadata().schema_string(), version.metadata().partition_columns());
    let parsed = |text: &str| serde_json::from_str::<Json>(text).ok();
    let has_columns = *schema == output.schema
        || parsed(schema)
            .zip(parsed(&output.schema))
            .is_some_and(|(now, before)| extends(&now, &before, &Json::Null));
    let is_placed = |file: &DataFile| {
        file.partition_values.len() == partition_by.len()
            && partition_by.iter().all(|column| file.partition_values.contains_key(column))
    };
    if has_columns && output.flushes.iter().flat_map(|flush| &flush.files).all(is_placed) {
        return Ok(());
    }
    Err(version.store.refused(
        "has other columns or partitions than the checkpoint's output was written for: undo that change, or \
         start the job without that checkpoint",
    ))
}

/// Output, and where it comes among that of its attempt.
struct Placed {
    checkpoint: u64,
    subtask: u32,
    output: Output,
}

impl Placed {
    fn position_at(&self, checkpoint: u64) -> i64 {
        (checkpoint << SUBTASK_BITS | u64::from(self.subtask)) as i64
    }
}

/// The publication of one cut.
pub struct Publication<'a> {
    pub store: &'a Arc<Store>,
    pub context: &'a CommitContext,
    pub cut: CommittedCut,
    /// Absent for a sink that ignores rollbacks.
    pub history: Option<History>,
}

impl Publication<'_> {
    /// What the ids of the cut's markers begin with.
    fn name(&self) -> String {
        format!("weir/{}/{}", self.cut.incarnation, self.context.sink)
    }

    /// Checks that a restore has removed no rows from before a savepoint, except for those that it holds.
    pub fn check_savepoint(&mut self, committables: &[Committable]) -> Result<()> {
        let id = format!("{}/checkpoint", self.name());
        if self.cut.incarnation != self.context.incarnation
            && let Some(history) = &mut self.history
            && let Some(version) = Version::newest(self.store)?
        {
            if let Some(undone) = history.first_undone(&version, &id, &self.context.control)?
                && self.cut.misses(undone as u64, committables.iter().map(|of| of.checkpoint.0))
            {
                return Err(rolled_back(self.store));
            }
            self.check_base(&version)?;
        }
        Ok(())
    }

    /// Checks that the table has the rows of the jobs before that of the cut.
    fn check_base(&mut self, version: &Version) -> Result<()> {
        match self.base(version)? {
            None | Some(0) => Ok(()),
            Some(base) => self.last_published(version, base).map(drop),
        }
    }

    fn base(&self, version: &Version) -> Result<Option<u64>> {
        Ok(version.transaction(&format!("{}/base", self.name()))?.map(|base| base as u64))
    }

    /// The last version with output of the cut's job up to the cut, or else its base.
    fn last_published(&mut self, version: &Version, base: u64) -> Result<u64> {
        let (prefix, checkpoint) = (format!("{}/", self.name()), self.cut.checkpoint.0);
        let Some(history) = &mut self.history else { return Ok(base) };
        let is_meant = |id: &str, position: i64| {
            let is_of_attempt = id.strip_prefix(prefix.as_str()).is_some_and(|rest| rest.contains('.'));
            is_of_attempt && (position as u64 >> SUBTASK_BITS) <= checkpoint
        };
        history.last_since(version, base, is_meant, &self.context.control)
    }

    /// Records the base of a job that starts from this cut, once its output is published. Warns if the table
    /// has no marker of a restored cut, also of the job's own.
    pub fn record_base(&mut self, has_output: bool) -> Result<()> {
        let context = self.context;
        let is_own = self.cut.incarnation == context.incarnation;
        if is_own && has_output || self.history.is_none() {
            return Ok(());
        }
        let id = format!("weir/{}/{}/base", context.incarnation, context.sink);
        let (last, table) =
            (format!("{}/checkpoint", self.name()), format!("the Delta table '{}'", self.store.name));
        for _ in 0..TRIES_MAX {
            context.control.advance()?;
            let version = match Version::newest(self.store)? {
                Some(of) if has_output || of.transaction(&last)?.is_some() || self.base(&of)?.is_some() => of,
                _ => {
                    context.control.warn(&target::unmarked(&table));
                    return Ok(());
                }
            };
            if is_own {
                return Ok(());
            }
            let earlier = self.base(&version)?.unwrap_or(0);
            let base = self.last_published(&version, earlier)? as i64;
            if version.transaction(&id)? == Some(base) {
                return Ok(());
            }
            version.check_writable()?;
            let (now_ms, actions) = (context.clock.wall_unix_us() / 1000, [transaction(&id, base)]);
            if version::commit(self.store, version.number() + 1, (APPEND, now_ms), &actions)? {
                return Ok(());
            }
        }
        Err(contended(self.store))
    }

    /// Publishes what is not published yet. Returns when the oldest file of the cut was written.
    pub fn run(&mut self, committables: &[Committable], index: &mut KeyIndex) -> Result<i64> {
        let place = |of: &Committable| {
            Ok(Placed {
                checkpoint: of.checkpoint.0,
                subtask: of.subtask.0,
                output: restore(&of.description)?,
            })
        };
        let mut all = committables.iter().map(place).collect::<Result<Vec<Placed>>>()?;
        all.sort_by_key(|placed| (placed.output.attempt, placed.checkpoint, placed.subtask));
        let files = all.iter().flat_map(|placed| &placed.output.flushes).flat_map(Flush::all_files);
        let written_ms = files.map(|file| file.modification_time).min().unwrap_or(i64::MAX);
        let mut overwrite = all.iter().find_map(|placed| placed.output.overwrite.clone());
        if overwrite.is_some() && all.len() > 1 {
            return Err(OperatorError::internal("an overwrite is not the only output of its cut").permanent());
        }
        for _ in 0..TRIES_MAX {
            self.context.control.advance()?;
            let version = Version::required(self.store)?;
            let (outputs, mut actions) = self.unpublished(&version, &all)?;
            if outputs.is_empty() {
                // The publisher that created this version may have died before it was on the disk.
                return self.store.sync(&version::commit_path(version.number())).map(|()| written_ms);
            }
            version.check_writable()?;
            outputs.iter().try_for_each(|output| check_layout(&version, output))?;
            let flushes = Vec::from_iter(outputs.iter().flat_map(|output| &output.flushes));
            let mut files = flushes.iter().flat_map(|flush| flush.all_files());
            files.try_for_each(|file| self.check_file(&version, file))?;
            let (key, now_ms) = (&outputs[0].key, self.context.clock.wall_unix_us() / 1000);
            let operation = if let Some(overwrite) = &mut overwrite {
                actions.extend(overwrite.actions(&version, outputs[0], index, self.context)?);
                "WRITE"
            } else if key.is_empty() {
                actions.extend(flushes.iter().flat_map(|of| &of.files).map(|of| of.add(Effect::ChangesRows)));
                APPEND
            } else {
                actions
                    .extend(upsert::resolve(&version, (key, &flushes), index, self.context)?.actions(now_ms));
                "MERGE"
            };
            self.context.control.advance()?;
            if version::commit(self.store, version.number() + 1, (operation, now_ms), &actions)? {
                return Ok(written_ms);
            }
        }
        Err(contended(self.store))
    }

    /// The output that this version lacks, and the actions that mark it as published.
    fn unpublished<'p>(
        &mut self,
        version: &Version,
        all: &'p [Placed],
    ) -> Result<(Vec<&'p Output>, Vec<Json>)> {
        let name = self.name();
        let is_own = self.cut.incarnation == self.context.incarnation;
        let (mut outputs, mut markers, mut moved) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for placed in all {
            let output = &placed.output;
            if output.table != version.metadata().id() {
                return Err(self.store.refused(
                    "is not the one that the checkpoint has output for: it was replaced, or the sink had \
                     another path. Start the job without that checkpoint, or with the path that it had",
                ));
            }
            let id = format!("{name}/{}.{}", output.attempt >> 32, output.attempt as u32);
            let (marker, is_undone) = match markers.get(&id) {
                Some(marker) => *marker,
                None => self.marker(version, &id)?,
            };
            markers.insert(id.clone(), (marker, is_undone));
            let position = placed.position_at(placed.checkpoint);
            if marker >= Some(position) {
                continue;
            }
            let lacks_previous =
                output.previous.filter(|previous| marker < Some(placed.position_at(*previous)));
            let was_published = is_own && placed.checkpoint <= self.context.published.0;
            if let Some(checkpoint) = lacks_previous.or(was_published.then_some(placed.checkpoint)) {
                return Err(if is_undone { rolled_back(self.store) } else { self.marker_lost(checkpoint) });
            }
            markers.insert(id.clone(), (Some(position), is_undone));
            moved.insert(id, position);
            outputs.push(output);
        }
        let attempt = if outputs.is_empty() { None } else { retire::last_attempt(version, self.context)? };
        if is_own && !outputs.is_empty() {
            let ids = [format!("{name}/attempt"), format!("{name}/checkpoint")];
            // Output names only what its own attempt wrote before it.
            let (checkpoint, false) = self.marker(version, &ids[1])? else {
                return Err(rolled_back(self.store));
            };
            if checkpoint.is_none() {
                self.check_base(version)?;
            }
            let last = attempt.zip(checkpoint).map(|(attempt, checkpoint)| CommittedCut {
                attempt: FencingToken { term: attempt as u64 >> 32, attempt: AttemptNumber(attempt as u32) },
                checkpoint: CheckpointId(checkpoint as u64),
                ..self.cut
            });
            self.context.check_order(&self.cut, last.as_ref())?;
            moved.extend(
                ids.into_iter().zip([attempt_number(self.cut.attempt), self.cut.checkpoint.0 as i64]),
            );
        }
        Ok((outputs, moved.iter().map(|(id, version)| transaction(id, *version)).collect()))
    }

    /// What a marker says of the rows that the table has, and whether a restore has set that back.
    fn marker(&mut self, version: &Version, id: &str) -> Result<(Option<i64>, bool)> {
        let recorded = version.transaction(id)?;
        let Some(history) = self.history.as_mut().filter(|_| recorded.is_some()) else {
            return Ok((recorded, false));
        };
        let deciding = history.deciding(version, id, &self.context.control)?;
        let marker =
            if deciding.number() == version.number() { recorded } else { deciding.transaction(id)? };
        Ok((marker, marker != recorded))
    }

    fn marker_lost(&self, checkpoint: u64) -> OperatorError {
        let message = format!(
            "the Delta table '{}' no longer says that checkpoint {checkpoint} was published: its log was \
             set back, or its transaction ids have expired",
            self.store.name
        );
        OperatorError::external("sink-marker-lost", message).permanent()
    }

    /// A savepoint can name any file, and its own may have been cleaned up since.
    fn check_file(&self, version: &Version, file: &DataFile) -> Result<()> {
        self.context.control.advance()?;
        let (path, table) = (&file.path, &self.store.name);
        let is_plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains([':', '%', '\\']);
        if !path.split('/').all(is_plain) || !path.contains(&version.mark()) || file.deletion_vector.is_some()
        {
            let message =
                format!("the checkpoint names '{path}', which is no output for the table '{table}'");
            return Err(OperatorError::user(RESTORE_PATH, message));
        }
        if self.store.size(path)? != Some(file.size) {
            let message = format!(
                "'{path}' was removed from the Delta table '{table}' or changed before it was published: \
                 its rows would be missed"
            );
            return Err(OperatorError::external("sink-part-lost", message).permanent());
        }
        Ok(())
    }
}
