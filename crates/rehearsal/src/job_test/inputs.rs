//! The sources and lookup tables of a job under test. All given rows are checked and recorded before the job
//! starts, and each step replays its part.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use weir_connector_api::lookup::{LookupFactories, LookupFactory, LookupTable};
use weir_connector_api::{Registry, SourceEvent, SourceReader, Split};
use weir_core::{ArrivalTimes, Batch, ChangeKind, OperatorUid, Settings, Value};
use weir_graph::lookup::Lookup;
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, PlannedOperator};

use super::clock::TestClock;
use super::file::{Action, Test};
use super::lookups::{GivenTable, StandInLookup};
use super::rows::{Columns, Row, Rows};
use super::stepper::{SPLIT, Stepper, nodes};
use super::{DeclaredTable, TestedJob, choices};
use crate::input::reader_context;
use crate::recording::{Recorder, Replay};

/// One step that reads an input. A script may read a table in several.
struct Input {
    /// `None` for the source of the single row from which SQL makes `VALUES`.
    name: Option<String>,
    uid: OperatorUid,
    /// All columns of its connector.
    schema: SchemaRef,
    declared: Option<Vec<String>>,
}

impl Input {
    fn new(step: &PlannedOperator, schema: SchemaRef, tested: &TestedJob) -> Input {
        let uid = step.uid.clone();
        match tested.tables.as_ref().map(|tables| tables.get(uid.as_str()).cloned()) {
            None => Input { name: Some(uid.to_string()), uid, schema, declared: None },
            Some(None) => Input { name: None, uid, schema, declared: Some(Vec::new()) },
            Some(Some(DeclaredTable { name, columns })) => {
                Input { name: Some(name), uid, schema, declared: Some(columns) }
            }
        }
    }

    fn is_named(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    /// The rows that each step of a test gives it, by the number of the step.
    fn given(&self, test: &Test, wanted: &SchemaRef) -> anyhow::Result<Vec<(usize, RecordBatch)>> {
        let columns = Columns { known: &self.schema, wanted, declared: self.declared.as_deref() };
        let Some(name) = &self.name else {
            let one_row = Rows { file: None, rows: vec![(1, Row::new())] };
            return Ok(vec![(AT_START, columns.decode(&one_row, None)?)]);
        };
        let mut given = Vec::new();
        for (number, step) in test.steps.iter().enumerate() {
            if let Action::Give { input, rows } = &step.action
                && input == name
            {
                let decoded = columns.decode(rows, test.defaults.get(name));
                given.push((number, decoded.with_context(|| format!("{}, give {name}", step.place))?));
            }
        }
        Ok(given)
    }
}

/// Stands for the number of a step.
const AT_START: usize = usize::MAX;

struct Source {
    input: Input,
    vertex: usize,
    replay: Replay,
    /// How many events of the recording each step gives.
    event_counts: BTreeMap<usize, usize>,
    has_ended: bool,
}

impl Source {
    async fn end(&mut self, stepper: &mut Stepper<'_>) -> anyhow::Result<()> {
        while !self.has_ended {
            let event = self.replay.next().await?;
            self.has_ended = matches!(event, SourceEvent::EndOfInput);
            stepper.read(self.vertex, event).await?;
        }
        Ok(())
    }
}

struct LookedUp {
    input: Input,
    table: Arc<GivenTable>,
    rows_by_step: BTreeMap<usize, RecordBatch>,
}

pub struct Inputs {
    sources: Vec<Source>,
    looked_up: Vec<LookedUp>,
}

impl Inputs {
    pub fn record(
        test: &Test,
        (plan, tested): (&JobPlan, &TestedJob),
        registry: &Registry,
        directory: &Path,
        clock: &Arc<TestClock>,
    ) -> anyhow::Result<Inputs> {
        let mut inputs = Inputs { sources: Vec::new(), looked_up: Vec::new() };
        for (vertex, _, step) in nodes(plan) {
            let undescribed = || format!("the connector of '{}' does not describe it", step.uid);
            if step.role == PlannedRole::Source {
                let described = registry.describe_source(&step.kind, &step.settings);
                let input = Input::new(step, described.with_context(undescribed)?.schema, tested);
                let given = input.given(test, &step.output)?;
                let (replay, event_counts) = record(step, given, &directory.join(vertex.to_string()), clock)?;
                inputs.sources.push(Source { input, vertex, replay, event_counts, has_ended: false });
            } else if let Some(Lookup { table_kind, table, right_key, .. }) = Lookup::of(step) {
                let real = registry.lookups().0.get(table_kind.as_str());
                let described = real.and_then(|real| real.describe(&Settings::new("", &table), &right_key));
                let schema = described.with_context(undescribed)?.schema;
                let table = Arc::new(GivenTable::empty(Arc::clone(&schema), right_key)?);
                let input = Input::new(step, schema, tested);
                let rows_by_step = input.given(test, &table.schema())?.into_iter().collect();
                inputs.looked_up.push(LookedUp { input, table, rows_by_step });
            }
        }
        for step in &test.steps {
            if let Action::Give { input, .. } = &step.action {
                inputs.check_name(input).with_context(|| step.place.clone())?;
            }
        }
        test.defaults.keys().try_for_each(|name| inputs.check_name(name).context("defaults"))?;
        Ok(inputs)
    }

    fn check_name(&self, name: &str) -> anyhow::Result<()> {
        let sources = self.sources.iter().map(|source| &source.input);
        let all = sources.chain(self.looked_up.iter().map(|table| &table.input));
        let names = Vec::from_iter(all.filter_map(|input| input.name.as_deref()));
        ensure!(names.contains(&name), "the job reads no source or table '{name}'; {}", choices(name, names));
        Ok(())
    }

    /// Stand-ins for all kinds of lookup tables, so that no real one can be opened.
    pub fn lookups(&self, registry: &Registry) -> LookupFactories {
        let tables = self.looked_up.iter().map(|asked| (asked.input.uid.clone(), Arc::clone(&asked.table)));
        let tables = BTreeMap::from_iter(tables);
        let stand_ins = registry.lookups().0.iter().map(|(kind, real)| {
            let stand_in = StandInLookup { real: Arc::clone(real), tables: tables.clone() };
            (*kind, Arc::new(stand_in) as Arc<dyn LookupFactory>)
        });
        LookupFactories(stand_ins.collect())
    }

    pub fn source_uids(&self, name: &str) -> anyhow::Result<Vec<OperatorUid>> {
        let sources = self.sources.iter().map(|source| &source.input);
        let named = sources.clone().filter(|input| input.is_named(name));
        let uids = Vec::from_iter(named.map(|input| input.uid.clone()));
        if uids.is_empty() {
            let names = sources.filter_map(|input| input.name.as_deref());
            bail!("the job has no source '{name}'; {}", choices(name, names));
        }
        Ok(uids)
    }

    /// Starts the job, with the rows that are part of its script.
    pub async fn begin(&mut self, stepper: &mut Stepper<'_>) -> anyhow::Result<()> {
        stepper.begin().await?;
        for source in self.sources.iter_mut().filter(|source| source.input.name.is_none()) {
            source.end(stepper).await?;
        }
        Ok(())
    }

    /// Gives the rows of a step, one at a time.
    pub async fn give(&mut self, step: usize, stepper: &mut Stepper<'_>) -> anyhow::Result<()> {
        for asked in &mut self.looked_up {
            if let Some(rows) = asked.rows_by_step.remove(&step) {
                asked.table.replace(rows)?;
            }
        }
        let event_count = self.sources.iter().filter_map(|source| source.event_counts.get(&step)).max();
        for _ in 0..event_count.copied().unwrap_or(0) {
            for source in self.sources.iter_mut().filter(|source| source.event_counts.contains_key(&step)) {
                stepper.read(source.vertex, source.replay.next().await?).await?;
            }
        }
        Ok(())
    }

    /// Ends these sources, or all of them.
    pub async fn end(&mut self, names: &[String], stepper: &mut Stepper<'_>) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| self.source_uids(name).map(drop))?;
        for source in &mut self.sources {
            if names.is_empty() || names.iter().any(|name| source.input.is_named(name)) {
                source.end(stepper).await?;
            }
        }
        Ok(())
    }
}

/// Records each row as an event of its own, but for the two halves of an update. Returns the replay, and the
/// number of events of each step.
fn record(
    source: &PlannedOperator,
    given: Vec<(usize, RecordBatch)>,
    directory: &Path,
    clock: &Arc<TestClock>,
) -> anyhow::Result<(Replay, BTreeMap<usize, usize>)> {
    std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    let mut recorder = Recorder::of_one_split(directory, Arc::clone(&source.output), SPLIT)?;
    let mut event_counts = BTreeMap::new();
    for (step, rows) in given {
        // Each row arrives when it is replayed.
        let batch = Batch::of_split(rows, SPLIT, ArrivalTimes::UNKNOWN);
        let mut first = 0;
        for row in 0..batch.num_rows() {
            let kind = batch.changes().and_then(|kinds| ChangeKind::from_i8(kinds.value(row)));
            if kind != Some(ChangeKind::UpdateBefore) || row + 1 == batch.num_rows() {
                recorder.add(SourceEvent::Batch(batch.slice(first, row + 1 - first)), 0)?;
                *event_counts.entry(step).or_default() += 1;
                first = row + 1;
            }
        }
    }
    let split = Split { index: SPLIT, description: Value::Null, position: None };
    let context = reader_context(&source.uid, (&BTreeMap::new(), &[split]), clock.clone())?;
    Ok((Replay::open(directory, recorder.finish(None)?, context)?, event_counts))
}
