//! Which runs of keyed state stay on the worker's disk, and which sections of a checkpoint each stands for.
//! `upload` keeps them, and a task that restores looks for them.
//!
//! ```text
//! JOB_PLAN_FIRST_COUNT_ALL    hashes of the plan, of the first section, and of all COUNT of them
//! ```
//! Objects get their names once. So a run with the name of some sections has their rows, in whichever
//! checkpoint they are, and nothing else has to be remembered over a crash. A job may go on with another
//! plan, whose rows have other bytes or live longer: it finds no run. Calls wait for the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::FieldRef;
use parking_lot::Mutex;
use weir_checkpoint::SectionRef;
use weir_core::{CheckpointId, JobId};
use weir_graph::{JobPlan, PlannedOperator};
use weir_state::{KeptRuns, WholeRun};
use xxhash_rust::xxh3::Xxh3;

use crate::disk::free_bytes;

/// Runs go when their job had no task on the worker at two looks in a row, which are so far apart.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(5 * 60);

/// A run of a checkpoint.
pub struct WrittenRun {
    /// As it is on disk.
    pub run: Arc<WholeRun>,
    /// The number of each of its pieces, and the sections that have its rows.
    pub pieces: Vec<(u64, Vec<SectionRef>)>,
}

impl WrittenRun {
    fn sections(&self) -> Vec<&SectionRef> {
        self.pieces.iter().flat_map(|(_, sections)| sections).collect()
    }

    /// For each piece its number, and how many sections it has.
    fn note(&self) -> Vec<u64> {
        self.pieces.iter().flat_map(|(number, sections)| [*number, sections.len() as u64]).collect()
    }
}

/// The pieces of a kept run, from its note and its sections. `None` if these do not go together.
pub fn pieces_of(note: &[u64], mut sections: &[&SectionRef]) -> Option<Vec<(u64, Vec<SectionRef>)>> {
    let piece = |[number, count]: &[u64; 2]| {
        let own = sections.split_off(..usize::try_from(*count).ok()?)?;
        Some((*number, own.iter().copied().cloned().collect()))
    };
    let pieces: Option<Vec<_>> = note.as_chunks().0.iter().map(piece).collect();
    pieces.filter(|_| sections.is_empty())
}

/// The kept runs of a job, as one attempt sees them.
#[derive(Debug)]
pub struct JobRuns {
    kept: KeptRuns,
    job: JobId,
    /// See [`plan_hash`].
    plan: u64,
    /// Those of each checkpoint of the attempt that may still be restored.
    written: Mutex<BTreeMap<CheckpointId, BTreeSet<String>>>,
    /// Those that its tasks have taken from the checkpoint that they restored.
    taken: Mutex<BTreeSet<String>>,
}

fn hash(sections: &[&SectionRef]) -> u64 {
    let mut hash = Xxh3::new();
    for SectionRef { object, offset, length, checksum, .. } in sections {
        hash.update(object.path.as_bytes());
        [offset, length].iter().for_each(|word| hash.update(&word.to_le_bytes()));
        hash.update(&checksum.to_le_bytes());
    }
    hash.digest()
}

/// A hash of all that decides what operators keep, and for how long. It is the same in every process.
pub fn plan_hash(plan: &JobPlan) -> u64 {
    let mut hash = Xxh3::with_seed(plan.options.key_group_count.into());
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    for PlannedOperator { uid, kind, settings, phase, inputs, .. } in operators {
        hash.update(format!("{uid:?} {kind:?} {settings:?} {phase:?}").as_bytes());
        for input in inputs {
            let column =
                |field: &FieldRef| format!("{} {} {}", field.name(), field.data_type(), field.is_nullable());
            let columns = Vec::from_iter(input.fields().iter().map(column));
            hash.update(format!("{columns:?} {:?}", BTreeMap::from_iter(input.metadata())).as_bytes());
        }
    }
    hash.digest()
}

fn job_of(name: &str) -> &str {
    name.split('_').next().unwrap_or_default()
}

impl JobRuns {
    /// Before the first checkpoint of an attempt.
    pub fn new(kept: KeptRuns, job: JobId, plan: u64) -> Self {
        JobRuns { kept, job, plan, written: Mutex::default(), taken: Mutex::default() }
    }

    /// How the names of runs begin that have this section first.
    fn prefix(&self, first: &SectionRef) -> String {
        format!("{}_{:016x}_{:016x}_", self.job, self.plan, hash(&[first]))
    }

    fn name(&self, sections: &[&SectionRef]) -> Option<String> {
        Some(format!("{}{}_{:016x}", self.prefix(sections.first()?), sections.len(), hash(sections)))
    }

    /// A task begins to write a checkpoint. It does not wait for the disk.
    pub fn begin(&self, checkpoint: CheckpointId) {
        self.written.lock().entry(checkpoint).or_default();
    }

    /// Keeps the runs that a task has written to a checkpoint, unless that was given up meanwhile. `base` is
    /// the newest completed one: the worker only hears of it when its output is published, which may take
    /// hours. A failure is logged and costs a slower restore.
    pub fn keep(&self, (checkpoint, base): (CheckpointId, CheckpointId), runs: &[WrittenRun]) {
        self.completed(base);
        let named = runs.iter().filter_map(|run| Some((self.name(&run.sections())?, run)));
        let named: BTreeMap<String, _> = named.collect();
        self.written.lock().entry(checkpoint).and_modify(|names| names.extend(named.keys().cloned()));
        let known = self.kept.names();
        let mut new = named.iter().filter(|(name, _)| !known.contains(*name) && self.is_written(name));
        if let Err(error) = new.try_for_each(|(name, run)| self.kept.keep(name, &run.run, &run.note())) {
            tracing::warn!("state on this worker's disk is not kept for a restore: {error}");
        }
    }

    /// The names of runs that stand for some of these sections, and for which.
    pub fn find(&self, sections: &[&SectionRef]) -> Vec<(String, Range<usize>)> {
        let names = self.kept.names();
        let of_first = |first: usize| {
            let prefix = self.prefix(sections[first]);
            let mut rests =
                names.range(prefix.clone()..).map_while(|name| Some((name, name.strip_prefix(&prefix)?)));
            rests.find_map(|(name, rest)| {
                let range = first..first.checked_add(rest.split('_').next()?.parse().ok()?)?;
                (self.name(sections.get(range.clone())?)? == *name).then(|| (name.clone(), range))
            })
        };
        if names.is_empty() { Vec::new() } else { (0..sections.len()).filter_map(of_first).collect() }
    }

    /// A task has taken a run. Its next checkpoint has it under the same name, and may be given up.
    pub fn taken(&self, name: String) {
        self.taken.lock().insert(name);
    }

    /// Removes a run that its task cannot use: its rows need the room.
    pub fn remove(&self, name: &str) {
        self.kept.remove(name);
    }

    /// Removes the runs of all jobs unless the disk has so much room. **Units**: bytes.
    pub fn make_room(&self, bytes: u64) {
        if free_bytes(self.kept.directory()).is_ok_and(|free| free < bytes) {
            self.kept.clear();
        }
    }

    /// A checkpoint is completed: removes the runs that only older ones have, also those of earlier attempts.
    /// Nothing is known of the runs of one that the attempt has not written, such as the one it has restored.
    pub fn completed(&self, checkpoint: CheckpointId) {
        {
            let mut written = self.written.lock();
            *written = written.split_off(&checkpoint);
            if !written.contains_key(&checkpoint) {
                return;
            }
        }
        let job = self.job.to_string();
        self.kept.retain(|name| job_of(name) != job || self.is_written(name));
    }

    /// A checkpoint is given up: removes the runs that only it has.
    pub fn aborted(&self, checkpoint: CheckpointId) {
        let names = self.written.lock().remove(&checkpoint).unwrap_or_default();
        let is_its_own = |name: &&String| !self.is_written(name) && !self.taken.lock().contains(*name);
        names.iter().filter(is_its_own).for_each(|name| self.kept.remove(name));
    }

    fn is_written(&self, name: &str) -> bool {
        self.written.lock().values().any(|names| names.contains(name))
    }
}

/// Removes the runs of jobs that have ended or moved away. Nobody tells a worker that.
#[derive(Debug, Default)]
pub struct AbandonedRuns {
    /// Jobs that had runs and no task at the last look.
    absent: BTreeSet<String>,
}

impl AbandonedRuns {
    /// `live` are the jobs that have tasks on the worker.
    pub fn look(&mut self, kept: &KeptRuns, live: &[JobId]) {
        let live: BTreeSet<String> = live.iter().map(JobId::to_string).collect();
        let absent_before = std::mem::take(&mut self.absent);
        kept.retain(|name| {
            let job = job_of(name);
            self.absent.extend((!live.contains(job)).then(|| job.to_owned()));
            live.contains(job) || !absent_before.contains(job)
        });
    }
}

#[cfg(all(test, feature = "rocksdb"))]
mod tests;
