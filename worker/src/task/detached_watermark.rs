//! Stops a task that would drop rows as late because their source cannot hold the watermark (pure).

use weir_connector_api::Registry;
use weir_connector_api::connector::WatermarkHold;
use weir_core::{ErrorDomain, OperatorUid, VertexId};
use weir_graph::JobPlan;

use crate::error::TaskError;

/// The sources upstream of `vertex` that give rows in no order, and whose watermark is in another task.
pub(super) fn sources_of(
    plan: &JobPlan,
    vertex: VertexId,
    registry: &Registry,
    early_sources: &[String],
) -> Vec<OperatorUid> {
    let sources = plan.vertices.iter().filter_map(|upstream| {
        let head = upstream.operators.first()?;
        let holds = match registry.describe_source(&head.kind, &head.settings)?.watermark_hold? {
            WatermarkHold::AnyTime => true,
            // A job that is restored after its snapshot must not stop at a row that is really late.
            WatermarkHold::DuringSnapshot => early_sources.contains(&head.uid.0),
        };
        (holds && plan.after_detached_watermark(upstream).contains(&vertex)).then(|| head.uid.clone())
    });
    sources.collect()
}

/// The failure of an operator that has late rows of such a source.
pub(super) fn late_rows(operator: &OperatorUid, source: &OperatorUid) -> TaskError {
    let what = format!(
        "'{operator}' would drop rows as late: '{source}' reads rows in no order of time, and its watermark \
         runs in another task. Submit the job again, with the watermark right after the source and at \
         the same parallelism. To go on and drop late rows, resume it with 'time-ordered' = 'true' on the \
         source (time_ordered in a job file)"
    );
    TaskError {
        code: "watermark-detached",
        domain: ErrorDomain::User,
        is_final: true,
        chain: vec![what],
        operator: Some(operator.clone()),
        suspects: None,
    }
}
