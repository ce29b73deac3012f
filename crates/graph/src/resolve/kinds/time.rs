//! Types the operators that add columns of time.

use weir_core::batch::EVENT_TIME_KEY;

use super::{Context, TypedOperator};
use crate::time::TimeOperator;

impl Context<'_> {
    pub(super) fn time(&self, time: &TimeOperator) -> Option<TypedOperator> {
        let schema = self.schema();
        let output = time.output_schema(schema).map_err(|reason| self.settings.problem("column", reason));
        if matches!(time, TimeOperator::Signed(_)) {
            return output.ok().map(TypedOperator::new);
        }
        let reads = schema.metadata().get(EVENT_TIME_KEY).filter(|_| time.needs_event_time());
        Some(TypedOperator::new(output.ok()?).reading(reads.cloned()))
    }
}
