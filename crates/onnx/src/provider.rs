//! The provider `onnx` of the operator `call`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use async_trait::async_trait;
use ort::session::RunOptions;
use weir_connector_api::call::{
    Callee, CalleeContext, CalleeFactory, CalleeProperties, Completion, Returned,
};
use weir_connector_api::places::Places;
use weir_connector_api::{OperatorError, Result};
use weir_core::{Clock, Settings, Value};

use crate::scorer::Scorer;
use crate::settings::{ModelSettings, Resolved, location};
use crate::{content, storage};

/// How long a model may take for the few rows of its trial.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Scores rows with models in ONNX.
#[derive(Clone, Copy, Debug, Default)]
pub struct Onnx;

#[async_trait]
impl CalleeFactory for Onnx {
    fn kind(&self) -> &'static str {
        "onnx"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        // A small model is part of the job. The copy of a large one lies with the checkpoints.
        let origin = ModelSettings::read(settings)?.resolved?.origin;
        Some(
            Places::default()
                .reaching("path", origin.and_then(|path| weir_s3::destination_of(&path, settings))),
        )
    }

    fn complete(
        &self,
        given: &BTreeMap<String, Value>,
        config: &BTreeMap<String, Value>,
    ) -> Result<Completion> {
        let mut resolved = match ModelSettings::of(given)?.resolved {
            Some(resolved) => resolved,
            None => {
                let mut with_store_keys = config.clone();
                with_store_keys.retain(|key, _| weir_s3::options::KEYS.contains(&key.as_str()));
                with_store_keys.extend(given.clone());
                let settings = ModelSettings::of(&with_store_keys)?;
                let bytes = storage::read_original(&settings.path, &settings.s3)?;
                let resolved = content::resolve(&settings, &bytes)?;
                let trial = Scorer::load(&bytes, &settings)?.trial(TRIAL_TIMEOUT);
                trial.map_err(|reason| settings.invalid(&reason))?;
                resolved
            }
        };
        // The coordinator knows the directory best, and comes last.
        let store = config.get("execution.checkpointing.dir").and_then(Value::as_text).map(location);
        if resolved.content.is_none() && store.is_some() && store != resolved.store {
            resolved.earlier_store = std::mem::replace(&mut resolved.store, store);
        }
        let mut settings = given.clone();
        settings.extend(resolved.settings());
        Ok(Completion { settings, signature: None })
    }

    /// A file that has changed is no decision. Another name or path, other columns or a hash are one.
    fn keeps_on_restore(&self, before: &BTreeMap<String, Value>, now: &BTreeMap<String, Value>) -> bool {
        let (Ok(before), Ok(now)) = (ModelSettings::of(before), ModelSettings::of(now)) else { return false };
        let declared = |of: ModelSettings| (of.name, of.path, of.inputs, of.outputs);
        let is_pinned = now.resolved.as_ref().is_some_and(|resolved| resolved.is_pinned);
        before.sha256 != now.sha256 && !is_pinned && declared(before) == declared(now)
    }

    fn describe(&self, settings: &Settings<'_>, given: &Schema) -> Option<CalleeProperties> {
        let ModelSettings { path, inputs, outputs, resolved, .. } = ModelSettings::read(settings)?;
        if resolved.is_none() {
            settings.problem("path", format!("the model '{path}' has not been read: submit the job"));
        }
        let (wanted, count) = (inputs.fields().len(), given.fields().len());
        if wanted != count {
            settings
                .problem("inputs", format!("the model has {wanted} inputs, and {count} arguments are given"));
            return None;
        }
        // Models may draw random numbers, and a job may be upgraded to another one.
        Some(CalleeProperties {
            arguments: inputs,
            results: outputs,
            is_table: false,
            is_deterministic: false,
        })
    }

    fn takes_store_keys(&self, settings: &Settings<'_>) -> bool {
        Resolved::is_in_bucket(settings)
    }

    async fn preflight(&self, settings: &BTreeMap<String, Value>) -> Result<Vec<String>> {
        let settings = ModelSettings::of(settings)?;
        Ok(Vec::from_iter(blocking(move || content::keep_copy(&settings)).await?))
    }

    fn kept_file(&self, settings: &BTreeMap<String, Value>) -> Result<Option<(String, Vec<u8>)>> {
        let settings = ModelSettings::of(settings)?;
        let large = settings.resolved.as_ref().filter(|resolved| resolved.content.is_none());
        large.map(|resolved| Ok((resolved.copy_path(), content::load(&settings)?))).transpose()
    }

    fn open(&self, context: CalleeContext) -> Result<Box<dyn Callee>> {
        let settings = Arc::new(ModelSettings::of(&context.settings)?);
        let (clock, cpu_time) = (context.clock, Duration::ZERO);
        Ok(Box::new(Model { settings, scorer: None, interrupt: None, size_bytes: 0, clock, cpu_time }))
    }
}

/// The model of one subtask. It is loaded by the first call.
struct Model {
    settings: Arc<ModelSettings>,
    /// Away during a call.
    scorer: Option<Scorer>,
    interrupt: Option<Arc<RunOptions>>,
    size_bytes: usize,
    clock: Arc<dyn Clock>,
    cpu_time: Duration,
}

#[async_trait]
impl Callee for Model {
    async fn call(&mut self, arguments: RecordBatch) -> Result<Returned> {
        let mut scorer = match self.scorer.take() {
            Some(scorer) => scorer,
            None => {
                let settings = Arc::clone(&self.settings);
                let scorer = blocking(move || Scorer::load(&content::load(&settings)?, &settings)).await?;
                (self.interrupt, self.size_bytes) = (Some(Arc::clone(&scorer.interrupt)), scorer.size_bytes);
                scorer
            }
        };
        // A model may take any time, and other tasks share the data thread.
        let clock = Arc::clone(&self.clock);
        let scoring = blocking(move || {
            let began = clock.thread_time();
            Ok((scorer.score(&arguments)?, scorer, clock.thread_time().saturating_sub(began)))
        });
        let (returned, scorer, cpu_time) = scoring.await?;
        self.cpu_time += cpu_time;
        self.scorer = Some(scorer);
        Ok(returned)
    }

    fn cpu_time(&self) -> Duration {
        self.cpu_time
    }

    fn size_bytes(&self) -> usize {
        self.size_bytes
    }
}

/// A run that never ends must end with its task.
impl Drop for Model {
    fn drop(&mut self) {
        if let Some(interrupt) = &self.interrupt {
            // It only sets a flag.
            let _ = interrupt.terminate();
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = weir_blocking::spawn(work).await;
    done.map_err(|error| OperatorError::internal("the work on a model broke off").because(error))?
}
