//! Finds watermarks that an exchange separates from their source, so that they know nothing of its splits.

use std::collections::BTreeSet;

use weir_core::VertexId;

use super::{JobPlan, Vertex};

impl JobPlan {
    /// The vertices with such a watermark of the source at the head of `source`, and all that are downstream.
    pub fn after_detached_watermark(&self, source: &Vertex) -> BTreeSet<VertexId> {
        let has_watermark = |vertex: &Vertex| vertex.operators.iter().any(|of| of.kind == "watermark");
        let (mut before, mut after) = (BTreeSet::from([source.id]), BTreeSet::new());
        for vertex in &self.vertices {
            let follows =
                |set: &BTreeSet<VertexId>| self.inputs_of(vertex.id).any(|edge| set.contains(&edge.source));
            // The results of a window are in the order of time, whatever order its input had.
            let is_unordered = follows(&before) && vertex.operators[0].kind != "window";
            if follows(&after) || (is_unordered && has_watermark(vertex)) {
                after.insert(vertex.id);
            } else if is_unordered {
                before.insert(vertex.id);
            }
        }
        after
    }
}
