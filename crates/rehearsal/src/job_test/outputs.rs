//! The sinks of a job under test: their names, their captured rows, and the comparison with a step.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use arrow_array::RecordBatch;
use arrow_schema::Schema;
use weir_connector_api::Registry;
use weir_core::OperatorUid;
use weir_core::batch::CHANGE_COLUMN;
use weir_graph::plan::PlannedRole;
use weir_graph::push::REPLY_SINK;
use weir_graph::{JobPlan, SubmittedJob, SubmittedOperator};

use super::file::{Action, Expectation, Expected, Test};
use super::record::{Recorded, RecordedOutput};
use super::rows::{Columns, Rows};
use super::{Program, choices, difference};
use crate::diff::Method;
use crate::sinks::{Side, Sink};
use crate::suspects::{self, RANDOM};
use crate::table::Table;
use crate::{Options, Run, capture};

/// Begins the uids of the sinks that a test adds for the outputs of other steps.
const ADDED: &str = "test-output-";

/// The uid of each sink by its name in a test. An output of another step that the test expects gets a sink.
pub fn name_sinks(
    job: &mut SubmittedJob,
    test: &Test,
    is_script: bool,
    registry: &Registry,
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut uids = BTreeMap::new();
    let mut added = Vec::new();
    for sink in job.operators.iter().filter(|operator| registry.sink(&operator.kind).is_some()) {
        let table = sink.uid.strip_suffix(&format!("-{}", sink.kind)).filter(|_| is_script);
        let mut uid = sink.uid.clone();
        // The planner gives this sink encoded replies, and a test expects their columns.
        if sink.kind == REPLY_SINK {
            uid = format!("test-replies-{}", uids.len());
            added.push(discarding_sink(&uid, sink.inputs.clone()));
        }
        uids.insert(table.unwrap_or(&sink.uid).to_owned(), uid);
    }
    for step in &test.steps {
        let Action::Expect(expectation) = &step.action else { continue };
        for name in expectation.outputs.keys() {
            if uids.contains_key(name) {
                continue;
            }
            let sender = name.split('.').next().unwrap_or_default();
            if job.operators.iter().all(|operator| operator.uid != sender) {
                let hint = choices(name, uids.keys().map(String::as_str));
                bail!("{}: the job has no sink or step '{name}'; {hint}", step.place);
            }
            let uid = format!("{ADDED}{}", uids.len());
            added.push(discarding_sink(&uid, vec![name.clone()]));
            uids.insert(name.clone(), uid);
        }
    }
    job.operators.append(&mut added);
    Ok(uids)
}

fn discarding_sink(uid: &str, inputs: Vec<String>) -> SubmittedOperator {
    SubmittedOperator {
        uid: uid.to_owned(),
        kind: "blackhole".to_owned(),
        inputs,
        ..SubmittedOperator::default()
    }
}

struct Output {
    sink: Sink,
    writer: capture::Writer,
}

impl Output {
    fn table(&self) -> anyhow::Result<Table> {
        Ok(self.sink.table(Run::Reference, Side::Captured)?.0)
    }

    /// The columns that the rows name. Without rows, all that are the same in every run.
    fn compared_columns(&self, expected: Option<&Rows>) -> Vec<String> {
        let analysis = &self.sink.analysis;
        let random = analysis.suspects.iter().filter(|suspect| suspect.cause.reason == RANDOM);
        let random = BTreeSet::from_iter(random.flat_map(|suspect| &suspect.cause.columns));
        let is_compared = |name: &&String| match expected.filter(|expected| !expected.rows.is_empty()) {
            Some(expected) => expected.rows.iter().any(|(_, row)| row.contains_key(*name)),
            None => !analysis.ignored.contains(*name) && !random.contains(name),
        };
        let names = self.sink.planned.output.fields().iter().map(|field| field.name());
        names.filter(|name| *name != CHANGE_COLUMN).filter(is_compared).cloned().collect()
    }

    fn expected_table(&self, rows: &Rows, columns: &[String], directory: &Path) -> anyhow::Result<Table> {
        let known = &self.sink.planned.output;
        let fields = known.fields().iter().filter(|field| columns.contains(field.name()));
        let fields = Vec::from_iter(fields.map(|field| field.as_ref().clone().with_nullable(true)));
        let wanted = &Arc::new(Schema::new(fields));
        let decoded = Columns { known, wanted, declared: None }.decode(rows, None)?;
        std::fs::create_dir_all(directory)?;
        let mut writer = capture::Writer::new(directory.to_owned());
        writer.add(&decoded)?;
        writer.publish()?;
        Table::read(capture::published(directory)?, wanted, None)
    }
}

/// Floating-point numbers need only be close, because their last digits differ between machines.
fn method(columns: &[String]) -> Method {
    let columns = BTreeSet::from_iter(columns.iter().cloned());
    Method { inexact: columns.clone(), columns, ..Method::default() }
}

pub struct Outputs {
    by_name: BTreeMap<String, Output>,
    directory: PathBuf,
    comparison_count: usize,
}

impl Outputs {
    pub async fn new(
        plan: &JobPlan,
        uids: BTreeMap<String, String>,
        program: Program<'_>,
        directory: &Path,
    ) -> anyhow::Result<Outputs> {
        let mut analyses = suspects::analyse(plan, program.catalog);
        let options = Options::new(directory);
        let mut by_name = BTreeMap::new();
        for (name, uid) in uids {
            let planned = plan.operators_in(PlannedRole::Sink).find(|sink| sink.uid.as_str() == uid);
            let planned = planned.with_context(|| format!("the plan has no sink '{uid}'"))?;
            let analysis = analyses.remove(&uid).unwrap_or_default();
            let mut sink = Sink::new((planned, true), analysis, program.registry, &options);
            let own_directory = directory.join(format!("output/{}", by_name.len()));
            sink.begin(Run::Reference, (&uid, own_directory.clone()), program.registry).await?;
            by_name.insert(name, Output { sink, writer: capture::Writer::new(own_directory) });
        }
        Ok(Outputs { by_name, directory: directory.to_owned(), comparison_count: 0 })
    }

    pub fn capture(&mut self, written: Vec<(&OperatorUid, RecordBatch)>) -> anyhow::Result<()> {
        for Output { sink, writer } in self.by_name.values_mut() {
            let mut own = written.iter().filter(|(uid, _)| **uid == sink.planned.uid);
            own.try_for_each(|(_, rows)| writer.add(rows))?;
            writer.publish()?;
        }
        Ok(())
    }

    /// Returns the differences, if there are any, and the rows that the step should expect.
    pub fn compare(&mut self, expectation: &Expectation) -> anyhow::Result<(Option<String>, Recorded)> {
        let mut expected_outputs = expectation.outputs.clone();
        if expected_outputs.is_empty() {
            let own_sinks = self.by_name.iter().filter(|(_, output)| !output.sink.uid().starts_with(ADDED));
            expected_outputs.extend(own_sinks.map(|(name, _)| (name.clone(), Expected::default())));
        }
        let mut differences = Vec::new();
        let mut recorded = Recorded { number: expectation.number, outputs: Vec::new() };
        for (name, Expected { file, rows }) in expected_outputs {
            let output = self.by_name.get(&name).with_context(|| format!("'{name}' is not captured"))?;
            let columns = output.compared_columns(rows.as_ref());
            self.comparison_count += 1;
            let directory = self.directory.join(format!("expected/{}", self.comparison_count));
            let no_rows = Rows::default();
            let expected = output.expected_table(rows.as_ref().unwrap_or(&no_rows), &columns, &directory);
            let expected = expected.with_context(|| format!("expect {name}"))?;
            let found = output.table()?;
            let diff = method(&columns).diff(&expected, &found);
            let found_cells = found.cells(&columns)?;
            let differs = rows.is_none() || !diff.is_empty();
            if differs {
                let counts = format!("{name} has {}", super::rows(diff.matched.len() + diff.extra.len()));
                let headline = match &rows {
                    Some(rows) => {
                        format!("{counts}, {} as expected of {}", diff.matched.len(), rows.rows.len())
                    }
                    None => format!("{counts}, and none are written down: --record does that"),
                };
                let table = difference::table(&columns, (&expected.cells(&columns)?, &found_cells), &diff);
                differences.push(format!("{headline}\n{table}").trim_end().to_owned());
            }
            let mut numbers = diff.extra;
            numbers.extend(diff.matched.iter().map(|(_, found)| *found));
            numbers.sort_unstable();
            let rows = numbers.into_iter().map(|row| found_cells[row as usize].clone()).collect();
            recorded.outputs.push(RecordedOutput { name, file, differs, columns, rows });
        }
        Ok(((!differences.is_empty()).then(|| differences.join("\n")), recorded))
    }

    pub fn tables(&self) -> anyhow::Result<Vec<Table>> {
        self.by_name.values().map(Output::table).collect()
    }

    /// The sinks that have rows which their earlier [`Outputs::tables`] lack, with the number of those.
    pub fn new_row_counts(&self, earlier: &[Table]) -> anyhow::Result<Vec<(&str, usize)>> {
        let mut counts = Vec::new();
        for ((name, output), earlier) in self.by_name.iter().zip(earlier) {
            let count = method(&output.compared_columns(None)).diff(earlier, &output.table()?).extra.len();
            counts.extend((count > 0).then_some((name.as_str(), count)));
        }
        Ok(counts)
    }
}
