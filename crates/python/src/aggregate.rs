//! An aggregate function in one subtask. Its operator is synchronous, so a call blocks its thread, after
//! another has taken over the tasks of that one.

use arrow_array::RecordBatch;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use weir_connector_api::call::{AggregateCallee, CalleeContext};
use weir_connector_api::{OperatorError, Result};

use crate::callee::PythonCallee;

pub(crate) struct PythonAggregate {
    callee: Mutex<PythonCallee>,
    runtime: Handle,
}

impl PythonAggregate {
    pub(crate) fn new(context: CalleeContext, is_embedded: bool) -> Result<Self> {
        let runtime = Handle::try_current()
            .map_err(|error| OperatorError::internal("Python is opened outside of a task").because(error))?;
        Ok(PythonAggregate { callee: Mutex::new(PythonCallee::new(context, is_embedded)?), runtime })
    }
}

impl AggregateCallee for PythonAggregate {
    fn call(&self, groups: RecordBatch) -> Result<RecordBatch> {
        tokio::task::block_in_place(|| self.runtime.block_on(self.callee.lock().aggregate(&groups)))
    }
}
