//! A stage in one subtask: its settings, and its messages with `python/weir/_stages.py`.
//!
//! A request is a header in JSON and the number of parts that it names, each after its length. A reply has
//! its Arrow IPC streams one after the other: the outputs, the changed keys, and the changes of logs.
//! Before it, the child may ask for logs, each by a header with `read`. The answer is a log after its length.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, UInt64Type};
use arrow_array::{ArrayRef, BinaryArray, RecordBatch};
use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, SchemaRef};
use async_trait::async_trait;
use serde_json::{Value as Json, json};
use weir_connector_api::stage::{KeyState, LogChange, Logs, Stage, StageContext, Step, StepResult, Work};
use weir_connector_api::{OperatorError, Result};
use weir_core::{JobId, Settings, Value};

use crate::child::Reply;
use crate::host::{Answering, FAILED_CODE, Host, Hosts, Launch};
use crate::settings::{LOAD_CODE, Runtime, checked, unsealed};

/// One row may train a model or wait for another system, and a failed request fails the task.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(600);

type LogsByKey = BTreeMap<Vec<u8>, Arc<Logs>>;

/// Whether these are the settings of a stage, and not of a function for `call`.
pub(crate) fn is_stage(settings: &BTreeMap<String, Value>) -> bool {
    settings.contains_key("factory")
}

/// The settings of a stage after they were completed.
pub(crate) struct StageSettings {
    /// `module.function`.
    factory: String,
    /// In base64, or sealed. It may hold passwords, so no message quotes it.
    payload: String,
    python_version: Option<String>,
    code: Option<(String, String)>,
    is_local: bool,
    has_memory_limit: bool,
    runtime: Runtime,
}

impl StageSettings {
    /// **Errors**: all problems of the settings.
    pub(crate) fn of(settings: &BTreeMap<String, Value>) -> Result<StageSettings> {
        checked(settings, |settings| Some(StageSettings::read(settings)))
    }

    fn read(settings: &Settings<'_>) -> StageSettings {
        settings.allow("kind");
        settings.allow("client.executable");
        // The coordinator reads these two.
        settings.allow("outline");
        settings.allow("has_secrets");
        if settings.texts("files").is_some_and(|files| !files.is_empty()) {
            settings.problem("files", "the job does not have them: submit it with `weir run`");
        }
        let mut runtime = Runtime::read(settings);
        if !settings.has("timeout") {
            runtime.timeout = TIMEOUT_DEFAULT;
        }
        StageSettings {
            factory: settings.required_text("factory"),
            payload: settings.text("payload").unwrap_or_default(),
            python_version: settings.text("python_version"),
            code: settings.text("code").zip(settings.text("sha256")),
            is_local: settings.boolean("is_local").unwrap_or(false),
            has_memory_limit: settings.has("memory"),
            runtime,
        }
    }
}

pub(crate) struct PythonStage {
    context: StageContext,
    settings: StageSettings,
    launch: Launch,
    hosts: Arc<Hosts>,
    /// Its child and its number there, while it is open.
    place: Option<(Arc<Host>, u64)>,
}

impl PythonStage {
    pub(crate) fn new(
        context: StageContext,
        hosts: Arc<Hosts>,
        job: Option<JobId>,
        is_embedded: bool,
    ) -> Result<PythonStage> {
        let mut settings = StageSettings::of(&context.settings)?;
        let is_local = is_embedded && settings.is_local;
        let code = match settings.code.take() {
            Some((code, sha256)) => Some((unsealed(code)?, sha256)),
            None => None,
        };
        let launch = Launch {
            job,
            subtask: context.subtask.0,
            executable: settings.runtime.executable.clone(),
            code,
            memory_bytes: (settings.has_memory_limit || !is_local).then_some(settings.runtime.memory_bytes),
            is_local,
        };
        Ok(PythonStage { context, settings, launch, hosts, place: None })
    }

    async fn request(
        &self,
        header: Json,
        parts: &[Vec<u8>],
        logs: LogsByKey,
        timeout: Duration,
    ) -> Result<Reply> {
        let (host, number) =
            self.place.as_ref().ok_or_else(|| OperatorError::internal("the stage is closed"))?;
        let reply = host.exchange(message(*number, header, parts), reading(logs), timeout).await?;
        match (reply.header["error"].as_str(), reply.header["raised"].as_str()) {
            (Some(reason), _) => Err(OperatorError::user(LOAD_CODE, reason)),
            (None, Some(traceback)) => Err(OperatorError::external(FAILED_CODE, traceback)),
            (None, None) => Ok(reply),
        }
    }
}

#[async_trait]
impl Stage for PythonStage {
    async fn open(&mut self) -> Result<()> {
        let host = self.hosts.join(&self.launch, &self.context.clock);
        let number = host.next_stage();
        self.place = Some((host, number));
        let header = json!({
            "do": "open",
            "factory": self.settings.factory,
            "python_version": self.settings.python_version,
            "uid": self.context.uid.as_str(),
            "subtask_index": self.context.subtask.0,
            "parallelism": self.context.parallelism,
        });
        let mut parts = vec![unsealed(std::mem::take(&mut self.settings.payload))?.into_bytes()];
        for schema in &self.context.schemas {
            parts.push(encode(&RecordBatch::new_empty(Arc::clone(schema)))?);
        }
        self.request(header, &parts, LogsByKey::new(), self.settings.runtime.start_timeout()).await.map(drop)
    }

    async fn step(&mut self, step: Step) -> Result<StepResult> {
        let (mut header, rows) = match &step.work {
            Work::Rows(input, rows) => (json!({"do": "process", "input": input}), encode(rows)?),
            Work::Timers { is_event_time, until_ms } => {
                (json!({"do": "fire", "is_event_time": is_event_time, "until_ms": until_ms}), Vec::new())
            }
        };
        header["watermark_ms"] = json!(step.watermark_ms);
        header["processing_time_ms"] = json!(step.processing_time_ms);
        let mut parts = vec![rows, encode_states(&step.states)?];
        parts.extend(step.shared);
        let reply = self.request(header, &parts, step.logs, self.settings.runtime.timeout).await?;
        decode(reply, &self.context.schemas).map_err(|error| {
            OperatorError::user(FAILED_CODE, format!("the stage has returned a wrong result: {error}"))
        })
    }

    async fn close(&mut self) -> Result<()> {
        let closed =
            self.request(json!({"do": "close"}), &[], LogsByKey::new(), self.settings.runtime.timeout).await;
        self.place = None;
        closed.map(drop)
    }
}

impl Drop for PythonStage {
    /// The child may go on with the stages of other tasks.
    fn drop(&mut self) {
        if let Some((host, number)) = &self.place {
            host.post(message(*number, json!({"do": "close"}), &[]), self.settings.runtime.timeout);
        }
    }
}

/// Answers the questions for logs. One that is not there is empty.
fn reading(logs: LogsByKey) -> Answering {
    Box::new(move |header| {
        let (key, number): (Vec<u8>, u64) = serde_json::from_value(header.get("read")?.clone()).ok()?;
        let log = logs.get(&key).and_then(|logs| logs.get(&number)).map_or(&[][..], Vec::as_slice);
        Some([&(log.len() as u64).to_le_bytes(), log].concat())
    })
}

fn message(stage: u64, mut header: Json, parts: &[Vec<u8>]) -> Vec<u8> {
    header["stage"] = json!(stage);
    header["parts"] = json!(parts.len());
    let mut message = Vec::new();
    for part in std::iter::once(&header.to_string().into_bytes()).chain(parts) {
        message.extend_from_slice(&(part.len() as u64).to_le_bytes());
        message.extend_from_slice(part);
    }
    message
}

fn encode(rows: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), rows.schema_ref())?;
    writer.write(rows)?;
    writer.into_inner()
}

/// Nothing for no states.
fn encode_states(states: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u8>, ArrowError> {
    if states.is_empty() {
        return Ok(Vec::new());
    }
    let keys: ArrayRef = Arc::new(BinaryArray::from_iter_values(states.iter().map(|(key, _)| key)));
    let values: ArrayRef = Arc::new(BinaryArray::from_iter_values(states.iter().map(|(_, state)| state)));
    encode(&RecordBatch::try_from_iter([("key", keys), ("state", values)])?)
}

/// Checks everything that the operator relies on, since the user's code shares the child's process.
fn decode(reply: Reply, schemas: &[SchemaRef]) -> Result<StepResult, Box<dyn Error>> {
    let lengths: Vec<usize> = serde_json::from_value(reply.header["lengths"].clone())?;
    let (mut batches, mut rest) = (Vec::new(), reply.rows.as_slice());
    for length in lengths {
        let stream = rest.split_off(..length).ok_or("it is cut short")?;
        batches.push(match stream {
            [] => None,
            _ => StreamReader::try_new(stream, None)?.next().transpose()?,
        });
    }
    let written = batches.pop().flatten();
    let changed = batches.pop().flatten();
    if batches.len() != schemas.len() {
        return Err(format!("it has {} outputs instead of {}", batches.len(), schemas.len()).into());
    }
    let typed = |(rows, schema): (Option<RecordBatch>, &SchemaRef)| {
        rows.map(|rows| RecordBatch::try_new(Arc::clone(schema), rows.columns().to_vec())).transpose()
    };
    Ok(StepResult {
        outputs: batches.into_iter().zip(schemas).map(typed).collect::<Result<_, _>>()?,
        changed: changed
            .map_or(Some(Vec::new()), |rows| changed_keys(&rows))
            .ok_or("its keys are damaged")?,
        log_changes: written
            .map_or(Some(Vec::new()), |rows| log_changes(&rows))
            .ok_or("its logs are damaged")?,
        read_lengths: serde_json::from_value(reply.header["read_lengths"].clone())?,
        late_rows: serde_json::from_value(reply.header["late_rows"].clone())?,
        rows_left: serde_json::from_value(reply.header["rows_left"].clone())?,
        shared: (reply.header["has_shared"] == true).then_some(reply.counts),
        cpu_time: Duration::from_nanos(reply.header["cpu_ns"].as_u64().unwrap_or(0)),
    })
}

fn log_changes(rows: &RecordBatch) -> Option<Vec<LogChange>> {
    let [keys, numbers, appends, contents] = rows.columns() else { return None };
    let places = keys.as_binary_opt::<i32>()?.iter().zip(numbers.as_primitive_opt::<UInt64Type>()?);
    let writes = appends.as_boolean_opt()?.iter().zip(contents.as_binary_opt::<i32>()?);
    let changes = places.zip(writes).map(|((key, number), (is_appended, bytes))| {
        Some(LogChange {
            key: key?.to_vec(),
            number: number?,
            is_appended: is_appended?,
            bytes: bytes?.to_vec(),
        })
    });
    changes.collect()
}

fn changed_keys(rows: &RecordBatch) -> Option<Vec<(Vec<u8>, Option<KeyState>)>> {
    let [keys, states, event_dues, processing_dues] = rows.columns() else { return None };
    let states = keys.as_binary_opt::<i32>()?.iter().zip(states.as_binary_opt::<i32>()?);
    let dues = event_dues.as_primitive_opt::<Int64Type>()?.iter();
    let dues = dues.zip(processing_dues.as_primitive_opt::<Int64Type>()?);
    let changed = states.zip(dues).map(|((key, state), (event_due_ms, processing_due_ms))| {
        let state = state.map(|state| KeyState { state: state.to_vec(), event_due_ms, processing_due_ms });
        Some((key?.to_vec(), state))
    });
    changed.collect()
}
