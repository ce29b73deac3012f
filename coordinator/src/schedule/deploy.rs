//! Builds the deployment order of each worker from a placement. Pure.

use std::collections::BTreeMap;

use prost::Message;
use weir_core::{OperatorUid, WorkerId};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;
use weir_proto::v1;

use crate::recovery::poison::SuspectRows;
use crate::splits::source::SourceSplits;
use crate::states::TaskKey;
use crate::wire;

/// Largest order to deploy. Workers read messages of up to 64 MiB, and the envelope needs a few bytes.
const ORDER_BYTES_MAX: usize = (64 << 20) - 1024;

/// What is deployed, independent of the placement.
pub(crate) struct Deployment<'a> {
    /// The plan.
    pub(crate) plan: &'a JobPlan,
    /// The plan as it is sent to workers.
    pub(crate) wire_plan: &'a v1::JobPlan,
    /// Splits of every source, with their start positions.
    pub(crate) splits: &'a BTreeMap<OperatorUid, SourceSplits>,
    /// The attempt.
    pub(crate) token: &'a v1::FencingToken,
    /// The checkpoint store and related options.
    pub(crate) setup: &'a v1::CheckpointSetup,
    /// State of the tasks that restore some.
    pub(crate) restores: &'a BTreeMap<TaskKey, v1::TaskRestore>,
    /// Rows that may be poison records.
    pub(crate) suspect_rows: &'a [SuspectRows],
}

/// The order for each worker that has a task.
pub(crate) fn orders(
    deployable: &Deployment<'_>,
    placement: &BTreeMap<TaskKey, WorkerId>,
    data_addresses: &BTreeMap<WorkerId, String>,
) -> BTreeMap<WorkerId, v1::Deploy> {
    let location = |(task, worker): (&TaskKey, &WorkerId)| v1::TaskLocation {
        task: Some((*task).into()),
        worker: worker.0.clone(),
        data_address: data_addresses.get(worker).cloned().unwrap_or_default(),
    };
    let locations: Vec<v1::TaskLocation> = placement.iter().map(location).collect();
    let early = deployable.splits.iter().filter(|(_, splits)| splits.finished.is_empty());
    let early_sources: Vec<String> = early.map(|(uid, _)| uid.0.clone()).collect();
    let mut orders = BTreeMap::new();
    for (task, worker) in placement {
        let order = orders.entry(worker.clone()).or_insert_with(|| v1::Deploy {
            token: Some(deployable.token.clone()),
            plan: Some(deployable.wire_plan.clone()),
            locations: locations.clone(),
            tasks: Vec::new(),
            splits: Vec::new(),
            checkpoints: Some(deployable.setup.clone()),
            restores: Vec::new(),
            careful: deployable.suspect_rows.iter().map(careful).collect(),
            early_sources: early_sources.clone(),
            releases_held_sources: true,
        });
        order.tasks.push((*task).into());
        order.restores.extend(deployable.restores.get(task).cloned());
    }
    for (task, assignment) in assignments(deployable) {
        if let Some(order) = placement.get(&task).and_then(|worker| orders.get_mut(worker)) {
            order.splits.push(assignment);
        }
    }
    orders
}

/// Checks that workers can read these orders. One that cannot would break its stream at the order again and
/// again, and get no order of any other job.
///
/// **Errors**: which is too large, and what helps.
pub(crate) fn check_sizes(orders: &BTreeMap<WorkerId, v1::Deploy>) -> Result<(), String> {
    match orders.iter().find(|(_, order)| order.encoded_len() > ORDER_BYTES_MAX) {
        None => Ok(()),
        Some((worker, order)) => Err(format!(
            "the order to deploy {} tasks on {worker} has {} bytes, and {ORDER_BYTES_MAX} are allowed: \
             spread the job over more workers, or lower its parallelism",
            order.tasks.len(),
            order.encoded_len()
        )),
    }
}

fn careful(rows: &SuspectRows) -> v1::CarefulOperator {
    let row = |(row, set_aside): &(u64, u32)| v1::SuspectRow { row: *row, set_aside: *set_aside };
    v1::CarefulOperator {
        vertex_id: rows.place.0,
        operator_index: rows.place.1,
        rows: rows.rows.iter().map(row).collect(),
        cause: rows.cause.clone(),
    }
}

fn assignments(deployable: &Deployment<'_>) -> Vec<(TaskKey, v1::SplitAssignment)> {
    let mut assignments = Vec::new();
    for vertex in &deployable.plan.vertices {
        for source in vertex.operators.iter().filter(|operator| operator.role == PlannedRole::Source) {
            let splits = deployable.splits.get(&source.uid).cloned().unwrap_or_default();
            for (subtask, share) in (0..).zip(splits.shares(vertex.parallelism)) {
                let task = TaskKey::new(vertex.id.0, subtask);
                let assignment = v1::SplitAssignment {
                    task: Some(task.into()),
                    operator: source.uid.0.clone(),
                    split_count: (splits.open.len() + splits.finished.len()) as u32,
                    splits: share.iter().map(wire::split).collect(),
                };
                assignments.push((task, assignment));
            }
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_that_no_worker_can_read_is_refused() {
        let check = |bytes: usize| {
            let restores = vec![v1::TaskRestore { state: vec![0; bytes], ..v1::TaskRestore::default() }];
            check_sizes(&[("w".into(), v1::Deploy { restores, ..v1::Deploy::default() })].into())
        };
        assert_eq!(check(63 << 20), Ok(()));
        assert!(check(64 << 20).is_err_and(|why| why.contains("on w has 67108874 bytes")));
    }
}
