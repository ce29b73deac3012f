//! Completes the settings of a function from a bundle: its code and signature, as `python/weir/_bundle.py`
//! describes them. A user's client has a child make the bundle. A coordinator only takes one that is given.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use weir_connector_api::call::Completion;
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_core::{Settings, Value};

use crate::child::Child;
use crate::settings::{Function, INSTALLED, LOAD_CODE, Runtime, checked};
use crate::stage::{StageSettings, is_stage};

/// The settings that a completed function keeps.
const KEPT: [&str; 7] = ["job_parameters", "kind", "name", "executable", "timeout", "memory", "time_zone"];
/// Most bundles that are remembered.
const REMEMBERED_MAX: usize = 64;

/// Whether completing these settings starts an interpreter.
pub(crate) fn needs_interpreter(settings: &BTreeMap<String, Value>) -> bool {
    if is_stage(settings) {
        return Settings::new("", settings).texts("files").is_some_and(|files| !files.is_empty());
    }
    !settings.contains_key("code") && !settings.contains_key("bundle")
}

/// The bundles that were made, by executable and function. Code that has not changed is not imported again.
#[derive(Default)]
pub(crate) struct Bundles(Mutex<BTreeMap<(String, String), Arc<Json>>>);

impl Bundles {
    /// Blocks while an interpreter runs.
    pub(crate) fn complete(&self, given: &BTreeMap<String, Value>) -> Result<Completion> {
        if is_stage(given) {
            let settings = if needs_interpreter(given) { self.with_files(given)? } else { given.clone() };
            StageSettings::of(&settings)?;
            return Ok(Completion { settings, signature: None });
        }
        let settings = if given.contains_key("code") { given.clone() } else { self.with_code(given)? };
        let signature = Some(Function::of(&settings)?.signature);
        Ok(Completion { settings, signature })
    }

    /// The settings of a stage, with the contents of its files in the place of their paths.
    fn with_files(&self, given: &BTreeMap<String, Value>) -> Result<BTreeMap<String, Value>> {
        let settings = Settings::new("", given);
        let mut runtime = Runtime::read(&settings);
        runtime.executable = settings.text("client.executable").unwrap_or(runtime.executable);
        let refuse =
            |reason: &str| OperatorError::user(LOAD_CODE, format!("cannot pack the files: {reason}"));
        // No function has the empty name, so nothing is imported.
        let bundle = self.make("", &settings.texts("files").unwrap_or_default(), &runtime);
        let bundle = bundle.map_err(|reason| refuse(&reason))?;
        if let Some(reason) = bundle["error"].as_str() {
            return Err(refuse(reason));
        }
        let mut completed = given.clone();
        completed.remove("files");
        completed.extend(["code", "sha256"].map(|field| (field.to_owned(), from_json(&bundle[field]))));
        Ok(completed)
    }

    fn with_code(&self, given: &BTreeMap<String, Value>) -> Result<BTreeMap<String, Value>> {
        let (name, files, runtime, sent) = checked(given, |settings| {
            settings.allow("kind");
            let mut runtime = Runtime::read(settings);
            runtime.executable = settings.text("client.executable").unwrap_or(runtime.executable);
            let files = settings.texts("files").unwrap_or_default();
            Some((settings.required_text("name"), files, runtime, settings.text("bundle")))
        })?;
        let refuse = |reason: &str| OperatorError::user(LOAD_CODE, format!("cannot load '{name}': {reason}"));
        let bundle = match needs_interpreter(given) {
            true => self.make(&name, &files, &runtime).map_err(|reason| refuse(&reason))?,
            false => Arc::new(serde_json::from_str(&sent.unwrap_or_default()).unwrap_or_default()),
        };
        let function = &bundle["functions"][&name];
        if function["signature"].is_null() {
            let reason = bundle["error"].as_str().or(function["error"].as_str());
            return Err(refuse(reason.unwrap_or("the client has not sent it in python.bundle")));
        }
        let kept = KEPT.iter().filter_map(|field| Some((*field, given.get(*field)?.clone())));
        let added =
            [("code", &bundle["code"]), ("sha256", &bundle["sha256"]), ("signature", &function["signature"])];
        let installed = function[INSTALLED].as_str().map(|hash| (INSTALLED, hash.into()));
        let all = kept.chain(added.map(|(field, json)| (field, from_json(json)))).chain(installed);
        Ok(all.map(|(field, value)| (field.to_owned(), value)).collect())
    }

    fn make(&self, name: &str, files: &[String], runtime: &Runtime) -> Result<Arc<Json>, String> {
        let key = (runtime.executable.clone(), name.to_owned());
        let known = self.0.lock().get(&key).cloned();
        let files: Vec<&str> = files.iter().map(|file| file.trim().trim_start_matches("file://")).collect();
        let task = json!({"name": name, "files": files, "known": known.as_ref().map(|of| &of["sha256"])});
        let ask = || {
            let driver = tokio::runtime::Builder::new_current_thread().enable_all().build();
            driver.map_err(|error| error.to_string())?.block_on(describe(name, &task, runtime))
        };
        // The caller's thread may belong to a runtime, in which no other can run.
        let answer = std::thread::scope(|scope| scope.spawn(ask).join());
        let bundle = Arc::new(answer.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        if let Some(known) = known.filter(|known| known["sha256"] == bundle["sha256"]) {
            return Ok(known);
        }
        let function = &bundle["functions"][name];
        if !function["signature"].is_null() && function[INSTALLED].is_null() {
            let mut remembered = self.0.lock();
            if remembered.len() >= REMEMBERED_MAX {
                remembered.clear();
            }
            remembered.insert(key, Arc::clone(&bundle));
        }
        Ok(bundle)
    }
}

async fn describe(name: &str, task: &Json, runtime: &Runtime) -> Result<Json, String> {
    let (executable, clock) = (&runtime.executable, SystemClock::default());
    let mut child = Child::spawn(executable, name).await.map_err(|error| {
        format!(
            "cannot run '{executable}' ({error}): set python.executable, or python.client.executable if this \
             machine has its Python elsewhere than the workers"
        )
    })?;
    match child.begin(task, &clock, runtime.start_timeout()).await {
        Ok(reply) => {
            child.end(&clock).await;
            Ok(reply.header)
        }
        Err(broken) => Err(format!("'{executable}' {}", child.explain(broken, &clock).await)),
    }
}

fn from_json(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => number.as_f64().map_or(Value::Null, Value::from_f64),
        Json::String(text) => Value::Text(text.clone()),
        Json::Array(items) => Value::List(items.iter().map(from_json).collect()),
        Json::Object(fields) => {
            Value::Map(fields.iter().map(|(name, of)| (name.clone(), from_json(of))).collect())
        }
    }
}

/// As `weir_graph::value_as_json`, which is in a layer that this crate may not use.
pub(crate) fn to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(truth) => json!(truth),
        Value::Integer(number) => json!(number),
        Value::Float(number) => json!(number),
        Value::Text(text) => json!(text),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(fields) => fields.iter().map(|(name, of)| (name, to_json(of))).collect(),
    }
}
