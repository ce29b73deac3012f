//! Finds watermarks that an exchange separates from their source, so that they know nothing of its splits.

use std::collections::BTreeSet;

use weir_core::VertexId;

use super::{JobPlan, Vertex};

impl JobPlan {
    /// The vertices with such a watermark of the source at the head of `source`, and all that are downstream.
    pub fn after_detached_watermark(&self, source: &Vertex) -> BTreeSet<VertexId> {
        let has_watermark = |vertex: &Vertex| vertex.operators.iter().any(|of| of.kind == "watermark");
        let mut before = BTreeSet::from_iter((!has_watermark(source)).then_some(source.id));
        let mut after = BTreeSet::new();
        for vertex in &self.vertices {
            let follows =
                |set: &BTreeSet<VertexId>| self.inputs_of(vertex.id).any(|edge| set.contains(&edge.source));
            if follows(&after) || (follows(&before) && has_watermark(vertex)) {
                after.insert(vertex.id);
            } else if follows(&before) {
                before.insert(vertex.id);
            }
        }
        after
    }
}
