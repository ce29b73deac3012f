//! A model that is loaded and bound to its columns. Everything here computes on the thread of its caller.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ort::environment::Environment;
use ort::session::builder::AutoDevicePolicy;
use ort::session::{RunOptions, Session, SessionInputValue};
use ort::value::DynValue;
use weir_connector_api::call::{FailedRow, Returned};
use weir_connector_api::{OperatorError, Result};

use crate::inputs::{self, Feed};
use crate::outputs::{self, Matrix};
use crate::settings::ModelSettings;
use crate::{external_data, runtime};

/// Most rows of one run. The memory of a run grows with them, and its speed no longer does.
const SLICE_ROWS_MAX: usize = 4096;
/// Most input values of one run, unless one row has more.
const SLICE_VALUES_MAX: usize = 256 * 1024;
/// Rows of the trial. Not one, which a wrong shape would survive.
const TRIAL_ROWS: usize = 7;
/// What a session holds, in sizes of its file. Trees take more than weights.
const BYTES_PER_FILE_BYTE: usize = 4;
/// Larger models are loaded one at a time, since a forest takes twelve times its size meanwhile.
const LARGE_BYTES: usize = 1 << 20;
/// How the names of the operators begin that take a scale from all rows. A probe can miss them, since a label
/// changes only for some rows.
const DYNAMIC_QUANTIZATION: &[u8] = b"DynamicQuantize";

pub(crate) struct Scorer {
    session: Session,
    feeds: Vec<Feed>,
    output_names: Vec<String>,
    results: SchemaRef,
    slice_rows: usize,
    is_probed: bool,
    /// Ends the current run and all later ones from another thread.
    pub(crate) interrupt: Arc<RunOptions>,
    /// An estimate of its memory.
    pub(crate) size_bytes: usize,
}

impl Scorer {
    /// **Errors**: `model-runtime`, `model-invalid`.
    pub(crate) fn load(bytes: &[u8], settings: &ModelSettings) -> Result<Scorer> {
        external_data::check(bytes).map_err(|reason| settings.invalid(&reason))?;
        let environment = runtime::environment()?;
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = (bytes.len() > LARGE_BYTES).then(|| TURN.lock());
        // `ort` panics at types that it does not know.
        let session = catch_unwind(AssertUnwindSafe(|| session(&environment, bytes)))
            .map_err(|_| settings.invalid("has an input or an output of a type that is not supported"))?
            .map_err(|error| settings.invalid(&format!("is refused by ONNX Runtime: {}", said(&error))))?;
        let feeds = inputs::bind(session.inputs(), &settings.inputs)
            .map_err(|reason| settings.invalid(&format!("does not fit: {reason}")))?;
        let width: usize = feeds.iter().map(Feed::width).sum();
        let is_quantized = bytes.windows(DYNAMIC_QUANTIZATION.len()).any(|name| name == DYNAMIC_QUANTIZATION);
        let slice_rows = match is_quantized || feeds.iter().any(|feed| feed.takes_one_row) {
            true => 1,
            false => (SLICE_VALUES_MAX / width.max(1)).clamp(1, SLICE_ROWS_MAX),
        };
        let interrupt = RunOptions::new().map_err(|error| OperatorError::internal(said(&error)))?;
        Ok(Scorer {
            output_names: session.outputs().iter().map(|output| output.name().to_owned()).collect(),
            session,
            feeds,
            results: Arc::clone(&settings.outputs),
            slice_rows,
            is_probed: slice_rows == 1,
            interrupt: Arc::new(interrupt),
            size_bytes: bytes.len() * BYTES_PER_FILE_BYTE,
        })
    }

    /// Scores rows of zeros, to see whether the outputs fit their columns.
    ///
    /// **Errors**: what is wrong with the model, to follow its name.
    pub(crate) fn trial(mut self, patience: Duration) -> Result<(), String> {
        let (rows, interrupt) = (TRIAL_ROWS.min(self.slice_rows), Arc::clone(&self.interrupt));
        let zeros = self
            .feeds
            .iter()
            .map(|feed| feed.filled(&[0; TRIAL_ROWS][..rows]))
            .collect::<Result<Vec<_>, _>>()?;
        let (ended_tx, ended_rx) = sync_channel::<()>(0);
        let (outcome, is_late) = std::thread::scope(|scope| {
            let watch = scope.spawn(move || {
                ended_rx.recv_timeout(patience) == Err(RecvTimeoutError::Timeout)
                    && interrupt.terminate().is_ok()
            });
            let outcome = self.run(zeros, rows);
            drop(ended_tx);
            (outcome, watch.join().unwrap_or(false))
        });
        let misfit = |reason| format!("does not fit: {reason}");
        match outcome {
            Ok(columns) => columns.map(drop).map_err(misfit),
            Err(_) if is_late => Err(format!("has not scored {rows} rows within {} s", patience.as_secs())),
            Err(reason) if self.feeds.iter().any(|feed| feed.declared_width().is_none()) => {
                Err(format!("fails for these input columns: {reason}"))
            }
            // Zero may be a category that it does not know. Then its declarations are all that there is.
            Err(_) => self.check_declared_outputs().map_err(misfit),
        }
    }

    fn check_declared_outputs(&self) -> Result<(), String> {
        let is_open = std::cell::Cell::new(false);
        let checked = outputs::columns(&self.results, &self.output_names, |index| {
            let declared = Matrix::declared(&self.session.outputs()[index]);
            is_open.set(declared.is_none());
            declared.ok_or_else(String::new)
        });
        if is_open.get() { Ok(()) } else { checked.map(drop) }
    }

    /// Whether the result of a row changes with its neighbours. The runs have one size, so they round alike.
    fn mixes_rows(&mut self) -> bool {
        let [first, again, among_others] = [[1, 1, 1], [1, 1, 1], [1000, 1, -300]].map(|rows| {
            let tensors = self.feeds.iter().map(|feed| feed.filled(&rows).ok()).collect::<Option<_>>()?;
            let columns = self.run(tensors, rows.len()).ok()?.ok()?;
            Some(Vec::from_iter(columns.iter().map(|column| column.slice(1, 1))))
        });
        // A model that draws random numbers differs from itself.
        first == again && first.zip(among_others).is_some_and(|(first, other)| first != other)
    }

    /// The results of all rows. Those that fail are found by halving their slice.
    pub(crate) fn score(&mut self, rows: &RecordBatch) -> Result<Returned> {
        // Only now can a run be interrupted.
        if !std::mem::replace(&mut self.is_probed, true) && self.mixes_rows() {
            self.slice_rows = 1;
        }
        let (count, mut done, mut failed) = (rows.num_rows(), Vec::new(), Vec::new());
        let starts = (0..count).step_by(self.slice_rows).rev();
        let mut slices: Vec<_> = starts.map(|start| (start, self.slice_rows.min(count - start))).collect();
        while let Some((start, length)) = slices.pop() {
            match self.slice(&rows.slice(start, length)) {
                Ok(columns) => done.push(RecordBatch::try_new(Arc::clone(&self.results), columns)?),
                Err(reason) if length == 1 => {
                    let message = format!("the model cannot score the row: {reason}");
                    failed.push(FailedRow { row: start, code: "bad-record-model", message });
                }
                Err(_) => slices.extend([(start + length / 2, length - length / 2), (start, length / 2)]),
            }
        }
        let rows = arrow_select::concat::concat_batches(&self.results, &done)?;
        Ok(Returned { rows, counts: None, failed, postponed: 0 })
    }

    fn slice(&mut self, rows: &RecordBatch) -> Result<Vec<ArrayRef>, String> {
        let tensors = self.feeds.iter().map(|feed| feed.tensor(rows)).collect::<Result<_, _>>()?;
        self.run(tensors, rows.num_rows())?
    }

    /// The outer error is the runtime's. The inner one says why the outputs do not fit their columns.
    fn run(&mut self, tensors: Vec<DynValue>, rows: usize) -> Result<Result<Vec<ArrayRef>, String>, String> {
        let tensors: Vec<SessionInputValue<'_>> = tensors.into_iter().map(Into::into).collect();
        let values = self.session.run_with_options(tensors.as_slice(), &*self.interrupt);
        let values = values.map_err(|error| said(&error))?;
        Ok(outputs::columns(&self.results, &self.output_names, |index| Matrix::of(&values[index], rows)))
    }
}

/// A session without threads of its own, so nothing spins: subtasks are the parallelism.
fn session(environment: &Environment, bytes: &[u8]) -> ort::Result<Session> {
    Session::builder(environment)?
        .with_auto_device(AutoDevicePolicy::PreferCPU)?
        .with_intra_threads(1)?
        .with_inter_threads(1)?
        // It would keep a plan of memory for each number of rows.
        .with_memory_pattern(false)?
        .with_log_level(ort::logging::LogLevel::Fatal)?
        // Only this format was checked for external data.
        .with_config_entry("session.load_model_format", "ONNX")?
        .commit_from_memory(bytes)
}

/// A message of the runtime on one line.
fn said(error: &ort::Error) -> String {
    error.message().split_whitespace().collect::<Vec<_>>().join(" ")
}
