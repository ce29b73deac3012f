//! `weir test`: runs a job on the rows of a test, and compares its sinks with the expected rows.
//!
//! The given rows become a recording, sinks are captured, and tables are compared, all as in a chaos run. The
//! job runs on one thread and no cluster, so a test decides the order of all rows. No connector is opened.

mod clock;
mod difference;
mod file;
mod inputs;
mod lookups;
mod outputs;
mod record;
mod rows;
mod stepper;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use weir_connector_api::Registry;
use weir_core::Value;
use weir_expr::Functions;
use weir_graph::{Catalog, JobPlan, SubmittedJob};
use weir_worker::TaskError;

use self::clock::TestClock;
use self::file::Action;
pub use self::file::{Test, TestFile};
use self::inputs::Inputs;
use self::outputs::Outputs;
pub use self::record::Recorded;
use self::stepper::Stepper;
use crate::order;
use crate::rehearsal::{checked_plan, without_idleness};

/// A table that a script declares and reads.
#[derive(Clone, Debug)]
pub struct DeclaredTable {
    /// Its name in the script.
    pub name: String,
    /// The columns that a test may give, also those that the job does not read.
    pub columns: Vec<String>,
}

/// The job under test.
#[derive(Clone, Debug)]
pub struct TestedJob {
    /// As it would be submitted.
    pub job: SubmittedJob,
    /// For a script, the table of each source and lookup, by uid. `None` for a job file.
    pub tables: Option<BTreeMap<String, DeclaredTable>>,
}

/// The connectors and functions of the program.
#[derive(Clone, Copy)]
pub struct Program<'a> {
    /// Its connectors only describe themselves.
    pub registry: &'a Registry,
    /// What expressions may call.
    pub functions: &'a Functions,
    /// What the planner asks.
    pub catalog: &'a dyn Catalog,
}

/// What a test has shown.
#[derive(Debug, Default)]
pub struct TestResult {
    /// The first step that did not hold, and why.
    pub failure: Option<String>,
    /// What helps to understand the result, as sentences.
    pub notes: Vec<String>,
    /// The rows with which its `expect` steps would hold, for those that do not.
    pub recorded: Vec<Recorded>,
}

/// Runs a test. `directory` is empty, and gets its recordings and captures.
///
/// **Errors**: the job has problems, or the test does not fit it.
pub async fn run(
    test: &Test,
    tested: &TestedJob,
    program: Program<'_>,
    directory: &Path,
) -> anyhow::Result<TestResult> {
    let mut job = tested.job.clone();
    let sink_names = outputs::name_sinks(&mut job, test, tested.tables.is_some(), program.registry)?;
    let plan = plan_with_one_subtask(job, program.catalog)?;
    let clock = Arc::new(TestClock::at(test.clock_us));
    let inputs = Inputs::record(test, (&plan, tested), program.registry, &directory.join("input"), &clock)?;
    let outputs = Outputs::new(&plan, sink_names, program, directory).await?;
    let stepper = Stepper::new(&plan, program, &inputs.lookups(program.registry), clock)?;
    let mut running = RunningTest { inputs, outputs, stepper };
    let mut result = TestResult::default();
    running.inputs.begin(&mut running.stepper).await.context("the job fails at its start")?;
    let mut has_failed_earlier = false;
    for (number, step) in test.steps.iter().enumerate() {
        has_failed_earlier = result.failure.is_some();
        let difference = match running.take(number, &step.action, &mut result.recorded).await {
            Ok(difference) => difference,
            Err(error) => {
                result.failure.get_or_insert(job_failure(error, &step.place)?);
                return Ok(result);
            }
        };
        if let Some(difference) = difference.filter(|_| result.failure.is_none()) {
            result.failure = Some(format!("{}: {difference}", step.place));
            result.notes = running.stepper.remarks();
        }
    }
    // What is open now explains nothing about an earlier step.
    if !has_failed_earlier {
        match running.open_results().await {
            Ok(notes) => result.notes.extend(notes),
            // The job would meet the same rows when its watermark passes them.
            Err(error) => _ = result.failure.get_or_insert(job_failure(error, "at the end of the input")?),
        }
    }
    Ok(result)
}

/// Says how the job has failed at this place of its test.
///
/// **Errors**: the error is one of the test, and not of the job.
fn job_failure(error: anyhow::Error, place: &str) -> anyhow::Result<String> {
    let failure = error.downcast::<TaskError>().with_context(|| place.to_owned())?;
    let operator = failure.operator.as_ref().map(|uid| format!(" in '{uid}'")).unwrap_or_default();
    Ok(format!("{place}: the job fails{operator}: {failure}"))
}

fn plan_with_one_subtask(mut job: SubmittedJob, catalog: &dyn Catalog) -> anyhow::Result<JobPlan> {
    if job.name.is_empty() {
        job.name = "test".to_owned();
    }
    without_idleness(&mut job);
    let all_steps = BTreeSet::from_iter(job.operators.iter().map(|operator| operator.uid.clone()));
    order::fix(&mut job, &all_steps);
    job.config.insert("parallelism.default".to_owned(), Value::Integer(1));
    checked_plan(&job, catalog)
}

struct RunningTest<'p> {
    inputs: Inputs,
    outputs: Outputs,
    stepper: Stepper<'p>,
}

impl RunningTest<'_> {
    /// Takes a step. Returns how the results differ from those that it expects.
    async fn take(
        &mut self,
        number: usize,
        action: &Action,
        recorded: &mut Vec<Recorded>,
    ) -> anyhow::Result<Option<String>> {
        match action {
            Action::Give { .. } => self.inputs.give(number, &mut self.stepper).await?,
            Action::Watermark(times) => {
                for (input, time) in times {
                    let sources = input.as_ref().map(|name| self.inputs.source_uids(name)).transpose()?;
                    let has_moved = self.stepper.advance_watermark(sources.as_deref(), *time).await?;
                    ensure!(has_moved, "there is no watermark to advance: these rows have no event time");
                }
            }
            Action::Wait(duration) => self.stepper.wait(*duration).await?,
            Action::End(names) => self.inputs.end(names, &mut self.stepper).await?,
            Action::Expect(expectation) => {
                let (difference, rows) = self.outputs.compare(expectation)?;
                recorded.extend(difference.is_some().then_some(rows));
                return Ok(difference);
            }
        }
        self.stepper.checkpoint().await?;
        self.outputs.capture(self.stepper.take_written())?;
        Ok(None)
    }

    /// Drains the job after its test, and says which sinks get rows only then.
    async fn open_results(&mut self) -> anyhow::Result<Vec<String>> {
        let before = self.outputs.tables()?;
        self.inputs.end(&[], &mut self.stepper).await?;
        self.outputs.capture(self.stepper.take_written())?;
        let counts = self.outputs.new_row_counts(&before)?;
        let open = Vec::from_iter(counts.iter().map(|(name, count)| format!("{} for {name}", rows(*count))));
        Ok(Vec::from_iter((!open.is_empty()).then(|| format!("Still open: {}.", open.join(", ")))))
    }
}

fn rows(count: usize) -> String {
    if count == 1 { "1 row".to_owned() } else { format!("{count} rows") }
}

/// The end of a message about an unknown name.
fn choices<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known = Vec::from_iter(BTreeSet::from_iter(known));
    match weir_core::settings::nearest(name, known.iter().copied()) {
        Some(near) => format!("did you mean '{near}'?"),
        None => format!("there are: {}", known.join(", ")),
    }
}
