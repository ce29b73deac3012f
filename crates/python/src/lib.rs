//! Runs functions that are written in Python, for the operator `call`. Each subtask has a child process, with
//! which it exchanges Arrow batches; the child's side is the package in `python/`.
//!
//! The stages of `python_process` run in such children too. Those of a job with one subtask index share one.
//!
//! An embedded interpreter would tie the binary to one libpython, share one lock among all subtasks, and let
//! a crashing library kill the worker.

mod aggregate;
mod bundle;
mod callee;
mod child;
mod host;
mod modules;
mod settings;
mod stage;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::call::{
    AggregateCallee, Callee, CalleeContext, CalleeFactory, CalleeProperties, Completion,
};
use weir_connector_api::stage::{Stage, StageContext};
use weir_connector_api::{OperatorError, Result};
use weir_core::{JobId, Settings, Value};

use crate::bundle::Bundles;
use crate::callee::PythonCallee;
use crate::host::Hosts;
use crate::settings::Function;
use crate::stage::{PythonStage, StageSettings, is_stage};

/// The provider `python`. The default one plans jobs, but neither accepts nor runs them.
#[derive(Clone, Default)]
pub struct Python {
    is_allowed: bool,
    is_embedded: bool,
    bundles: Arc<Bundles>,
    hosts: Arc<Hosts>,
    /// The job whose operators it opens.
    job: Option<JobId>,
}

impl Python {
    /// A provider that accepts and runs jobs. Whoever may submit one can then run any program.
    pub fn allowed() -> Python {
        Python { is_allowed: true, ..Python::default() }
    }

    /// As [`Python::allowed`], for a cluster within the user's own process. A function with `is_local` gets
    /// the environment, the working directory and the output of that process.
    pub fn embedded() -> Python {
        Python { is_embedded: true, ..Python::allowed() }
    }

    fn check_allowed(&self, process: &str) -> Result<()> {
        if self.is_allowed {
            return Ok(());
        }
        let message = format!(
            "Python is switched off on this {process}: start all coordinators and workers, or `weir local`, \
             with --allow-python"
        );
        Err(OperatorError::user("python-not-allowed", message))
    }
}

#[async_trait]
impl CalleeFactory for Python {
    fn kind(&self) -> &'static str {
        "python"
    }

    fn runs_users_code(&self, settings: &BTreeMap<String, Value>) -> bool {
        bundle::needs_interpreter(settings)
    }

    fn complete(
        &self,
        settings: &BTreeMap<String, Value>,
        _config: &BTreeMap<String, Value>,
    ) -> Result<Completion> {
        self.bundles.complete(settings)
    }

    fn describe(&self, settings: &Settings<'_>, given: &Schema) -> Option<CalleeProperties> {
        let function = Function::read(settings)?;
        Some(CalleeProperties {
            arguments: function.arguments(given).map_err(|reason| settings.problem("", reason)).ok()?,
            results: function.results(),
            is_table: function.signature.is_table,
            is_deterministic: function.signature.is_deterministic,
        })
    }

    async fn preflight(&self, settings: &BTreeMap<String, Value>) -> Result<Vec<String>> {
        self.check_allowed("cluster")?;
        if is_stage(settings) {
            StageSettings::of(settings)?;
        }
        Ok(Vec::new())
    }

    fn open(&self, context: CalleeContext) -> Result<Box<dyn Callee>> {
        self.check_allowed("worker")?;
        Ok(Box::new(PythonCallee::new(context, self.is_embedded)?))
    }

    fn open_aggregate(&self, context: CalleeContext) -> Result<Box<dyn AggregateCallee>> {
        self.check_allowed("worker")?;
        Ok(Box::new(aggregate::PythonAggregate::new(context, self.is_embedded)?))
    }

    fn open_stage(&self, context: StageContext) -> Result<Box<dyn Stage>> {
        self.check_allowed("worker")?;
        Ok(Box::new(PythonStage::new(context, Arc::clone(&self.hosts), self.job, self.is_embedded)?))
    }

    fn of_job(&self, job: JobId) -> Option<Arc<dyn CalleeFactory>> {
        Some(Arc::new(Python { job: Some(job), ..self.clone() }))
    }
}

#[cfg(test)]
mod tests;
