//! The checkpoint that tasks restore, and each task's share of it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::{CheckpointError, Manifest, TaskState as KeptState};
use weir_core::{CheckpointId, FencingToken, JobId, Problem};
use weir_graph::JobPlan;
use weir_proto::v1;

use super::discovery::Splits;
use super::plans::Plans;
use super::state::TaskKey;
use super::submit::{RestorePoint, forget_foreign_watermarks};
use crate::meta::JobMeta;
use crate::recovery::plan::{restore, restore_alone};
use crate::splits::restored::forget_unnamed;

pub(super) struct Restore {
    /// The last checkpoint, or the one that the job was started from, if it was read.
    point: Option<RestorePoint>,
    tasks: BTreeMap<TaskKey, KeptState>,
}

impl Restore {
    pub(super) fn new(point: Option<RestorePoint>) -> Self {
        Restore { point, tasks: BTreeMap::new() }
    }

    /// Later restores begin from here.
    pub(super) fn set_point(&mut self, point: Option<RestorePoint>) {
        self.point = point;
    }

    pub(super) fn point(&self) -> Option<&RestorePoint> {
        self.point.as_ref()
    }

    pub(super) fn manifest(&self) -> Option<&Manifest> {
        self.point.as_ref().map(|point| &*point.manifest)
    }

    /// The manifest, if this job has written it.
    pub(super) fn manifest_of(&self, job: JobId) -> Option<&Manifest> {
        self.manifest().filter(|manifest| manifest.job == job)
    }

    /// The id of the checkpoint; 0 if there is none.
    pub(super) fn checkpoint(&self) -> CheckpointId {
        self.manifest().map_or(CheckpointId(0), |manifest| manifest.checkpoint)
    }

    /// Whether this is what the metadata says to restore.
    pub(super) fn is_read(&self, meta: &JobMeta) -> bool {
        self.point.as_ref().is_some_and(|point| match meta.latest() {
            Some(latest) => point.manifest.checkpoint == latest.checkpoint && point.store.is_empty(),
            None => true,
        })
    }

    /// The store of this checkpoint, if that is not the job's own. A savepoint has its own.
    pub(super) fn foreign_store(&self, checkpoint: u64) -> Option<&str> {
        let point = self.point.as_ref().filter(|point| point.manifest.checkpoint.0 == checkpoint)?;
        Some(point.store.as_str()).filter(|store| !store.is_empty())
    }

    /// Assigns the state to all tasks of the job, and returns the splits of its sources.
    pub(super) fn assign(&mut self, job: &Plans) -> Result<Splits, Vec<Problem>> {
        self.tasks.clear();
        let Some(point) = &self.point else { return Ok(Splits::new()) };
        let divided = job.divide_sinks(&point.manifest);
        let mut restored = restore(&point.manifest, &job.plan, point.unclaimed, &divided)?;
        forget_unnamed(&mut restored.splits, &point.manifest, &job.plan, job.registry());
        for (uid, own) in &restored.splits {
            let open = BTreeSet::from_iter(own.open.iter().map(|split| split.index));
            let operators = restored.tasks.values_mut().flat_map(|task| &mut task.operators);
            for source in operators.filter(|operator| operator.uid == *uid) {
                source.state.splits.retain(|split| split.is_finished || open.contains(&split.index));
            }
        }
        self.tasks = restored.tasks;
        forget_foreign_watermarks(&mut self.tasks, &point.manifest, job);
        Ok(restored.splits)
    }

    /// Assigns their state to the tasks of restarting regions, and resets their splits.
    pub(super) fn assign_regions(
        &mut self,
        (plan, attempt): (&JobPlan, FencingToken),
        tasks: &BTreeSet<TaskKey>,
        splits: &mut Splits,
    ) {
        let manifest = self.manifest().filter(|manifest| manifest.attempt == attempt);
        let manifest = manifest.expect("regions restart only after a checkpoint of their attempt");
        self.tasks = restore_alone(manifest, plan, tasks, splits);
    }

    /// The state of the tasks that were assigned theirs last.
    pub(super) fn tasks(&self) -> &BTreeMap<TaskKey, KeptState> {
        &self.tasks
    }

    pub(super) fn to_wire(&self) -> Result<BTreeMap<TaskKey, v1::TaskRestore>, CheckpointError> {
        let Some(point) = &self.point else { return Ok(BTreeMap::new()) };
        let wire = |(task, state): (&TaskKey, &KeptState)| {
            let restore = v1::TaskRestore {
                task: Some((*task).into()),
                checkpoint_id: point.manifest.checkpoint.0,
                state: state.encode()?.to_vec(),
                store: point.store.clone(),
                rewound: point.rewound.clone().into_iter().collect(),
                inherits_objects: point.inherits_objects,
            };
            Ok((*task, restore))
        };
        self.tasks.iter().map(wire).collect()
    }
}
