//! The regions of a plan: the sets of tasks that channels connect (pure). The coordinator restarts their
//! tasks together, and a worker keeps their sources together in event time. It knows no placement.

use std::collections::BTreeMap;

use weir_core::{SubtaskIndex, VertexId};

use super::{JobPlan, Vertex};

impl JobPlan {
    /// For each task, a number that only the tasks of its region have.
    pub fn regions(&self) -> BTreeMap<(VertexId, SubtaskIndex), usize> {
        let subtasks =
            |&Vertex { id, parallelism, .. }| (0..parallelism).map(move |at| (id, SubtaskIndex(at)));
        let tasks: Vec<_> = self.vertices.iter().flat_map(subtasks).collect();
        let mut parents: Vec<usize> = (0..tasks.len()).collect();
        for edge in &self.edges {
            let ends = [edge.source, edge.target];
            let [senders, receivers] = ends.map(|vertex| self.vertices[vertex.index()].parallelism);
            let [first_sender, first_receiver] = ends.map(|end| tasks.partition_point(|task| task.0 < end));
            let mut joined = 0..0;
            for from in 0..senders {
                let targets = edge.receivers(from, senders, receivers);
                // Those of the sender before are one region already. An edge may have a million channels.
                let count = if targets == joined { 1 } else { targets.len() };
                for to in targets.clone().take(count) {
                    let sender = root(&mut parents, first_sender + from as usize);
                    parents[sender] = root(&mut parents, first_receiver + to as usize);
                }
                joined = targets;
            }
        }
        tasks.into_iter().enumerate().map(|(index, task)| (task, root(&mut parents, index))).collect()
    }
}

/// The find of union-find.
fn root(parents: &mut [usize], mut index: usize) -> usize {
    while parents[index] != index {
        parents[index] = parents[parents[index]];
        index = parents[index];
    }
    index
}
