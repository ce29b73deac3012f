//! Runs the real operator of a process function in a test, as one subtask with a clock that the test moves.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, new_empty_array};
use arrow::compute::{concat, concat_batches, take_arrays};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use arrow::json::ReaderBuilder;
use arrow::row::{RowConverter, SortField};
use weir_connector_api::process::ProcessFactory;
use weir_core::batch::{event_time_index, event_time_type, with_event_time};
use weir_core::key_group::KEY_GROUP_COUNT_DEFAULT;
use weir_core::{Batch, Clock, EventTime, KeyGroupRange, OutputTag, Settings, SubtaskIndex, data_type};
use weir_graph::process::{BROADCAST_STATE, Process, SECOND_INPUT, declare};
use weir_operator_api::{
    BadRecord, Operator, OperatorContext, Output, Progress, SplitEvent, StateStores, StateTable,
};
use weir_operators::process::{FunctionFactory, decode_entries, entries_table};

use super::{ProcessFunction, Setup, Timestamp};
use crate::client::submission::RefusedJob;
use crate::job::{IntoValue, Value};

/// The operator's uid and the function's name, in messages.
const NAME: &str = "test";
const BATCH_ROWS: usize = 1024;

/// Describes the inputs and the settings of a [`Harness`].
#[derive(Clone)]
pub struct HarnessBuilder {
    factory: Arc<FunctionFactory>,
    first: InputDescription,
    second: InputDescription,
    has_broadcast: bool,
    state_ttl: Option<Duration>,
    config: BTreeMap<String, Value>,
}

#[derive(Clone, Default)]
struct InputDescription {
    columns: Vec<String>,
    key: Vec<String>,
    event_time: Option<String>,
}

/// A process function under test. A panic of the function is a panic of the test.
pub struct Harness {
    operator: Box<dyn Operator>,
    process: Process,
    inputs: Vec<SchemaRef>,
    clock: Arc<ManualClock>,
    watermark: EventTime,
    emitted: Emitted,
}

/// A checkpoint of a [`Harness`], with its watermark and its clock.
#[derive(Clone, Debug)]
pub struct Snapshot {
    tables: Vec<StateTable>,
    declared: Vec<Field>,
    watermark: EventTime,
    now_us: i64,
}

/// Rows of an output, or of the state.
#[derive(Clone, Debug, PartialEq)]
pub struct Rows(pub RecordBatch);

impl Rows {
    /// Each row as a JSON object.
    pub fn json(&self) -> Vec<String> {
        let texts = weir_operators::row_texts(&self.0).expect("every column type of Weir has a text form");
        texts.iter().map(|text| String::from_utf8_lossy(text).into_owned()).collect()
    }
}

fn owned(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

impl HarnessBuilder {
    /// The columns of the input, each as `name TYPE`.
    #[must_use]
    pub fn columns(mut self, columns: &[&str]) -> Self {
        self.first.columns = owned(columns);
        self
    }

    /// The key columns.
    #[must_use]
    pub fn key(mut self, key: &[&str]) -> Self {
        self.first.key = owned(key);
        self
    }

    /// The `TIMESTAMP` column that is the event time.
    #[must_use]
    pub fn event_time(mut self, column: &str) -> Self {
        self.first.event_time = Some(column.to_owned());
        self
    }

    /// The columns and the key of a second input that shares the state of the first.
    #[must_use]
    pub fn connect(mut self, columns: &[&str], key: &[&str]) -> Self {
        self.second.columns = owned(columns);
        self.second.key = owned(key);
        self
    }

    /// The columns of a second input that is a broadcast.
    #[must_use]
    pub fn broadcast(mut self, columns: &[&str]) -> Self {
        self.second.columns = owned(columns);
        self.has_broadcast = true;
        self
    }

    /// The `TIMESTAMP` column that is the event time of the second input.
    #[must_use]
    pub fn second_event_time(mut self, column: &str) -> Self {
        self.second.event_time = Some(column.to_owned());
        self
    }

    /// The operator's setting `state_ttl`.
    #[must_use]
    pub fn state_ttl(self, ttl: Duration) -> Self {
        HarnessBuilder { state_ttl: Some(ttl), ..self }
    }

    /// Sets a field of the function's `config`.
    #[must_use]
    pub fn config(mut self, field: &str, value: impl IntoValue) -> Self {
        self.config.insert(field.to_owned(), value.into_value());
        self
    }

    /// Opens the function without state. Its clock is at the beginning of 1970.
    ///
    /// **Errors**: its configuration or declarations are wrong, or do not fit the input.
    pub fn start(&self) -> Result<Harness> {
        let mut inputs = vec![self.first.schema()?];
        if !self.second.columns.is_empty() {
            inputs.push(self.second.schema()?);
        }
        let mut settings = BTreeMap::from([
            ("function".to_owned(), NAME.into_value()),
            ("key".to_owned(), self.first.key.clone().into_value()),
            ("broadcast".to_owned(), self.has_broadcast.into_value()),
            ("config".to_owned(), Value::Map(self.config.clone())),
        ]);
        if !self.second.key.is_empty() {
            settings.insert("second_key".to_owned(), self.second.key.clone().into_value());
        }
        if let Some(ttl) = self.state_ttl {
            settings.insert("state_ttl".to_owned(), Value::Text(format!("{} us", ttl.as_micros())));
        }
        let mut problems = declare(NAME, &mut settings, |_, _, config| self.factory.declare(config));
        let reader = Settings::new(NAME, &settings);
        let process = Process::read(&reader);
        process.mismatches(&inputs).into_iter().for_each(|(setting, reason)| reader.problem(setting, reason));
        for (index, schema) in inputs.iter().enumerate() {
            let Some(key) = process.key_of(index) else { continue };
            let prefix = if index == SECOND_INPUT { "second_" } else { "" };
            for missing in key.iter().filter(|name| schema.index_of(name).is_err()) {
                reader.problem(&format!("{prefix}key"), format!("there is no column '{missing}'"));
            }
            if process.needs_event_time() && event_time_index(schema).is_none() {
                reader.problem(
                    "function",
                    format!("needs event time: name its column with `{prefix}event_time`"),
                );
            }
        }
        problems.extend(reader.finish());
        if !problems.is_empty() {
            return Err(RefusedJob { problems }.into());
        }
        let clock = Arc::new(ManualClock::default());
        let context = OperatorContext {
            uid: NAME.into(),
            subtask: SubtaskIndex(0),
            parallelism: 1,
            key_group_count: KEY_GROUP_COUNT_DEFAULT,
            key_groups: KeyGroupRange::of_subtask(0, 1, KEY_GROUP_COUNT_DEFAULT),
            inputs: inputs.clone(),
            output: process.output_schema(&inputs[0], OutputTag::Main),
            may_emit_late: false,
            batch_rows: BATCH_ROWS,
            clock: clock.clone(),
            stores: StateStores::tiny(),
            gauges: Default::default(),
            lookups: Default::default(),
            callees: Default::default(),
            processes: Default::default(),
            functions: None,
        };
        let operator = self.factory.create(&settings, &context)?;
        Ok(Harness {
            operator,
            process,
            inputs,
            clock,
            watermark: EventTime::MIN,
            emitted: Emitted::default(),
        })
    }

    /// Opens the function with the state of a snapshot, which may be of an older version.
    ///
    /// **Errors**: as [`HarnessBuilder::start`]; state that the function cannot take.
    pub fn restore(&self, snapshot: &Snapshot) -> Result<Harness> {
        let mut harness = self.start()?;
        // In a job the planner checks this.
        for old in snapshot.declared.iter().filter(|old| entries_table(old.name()).is_some()) {
            let (name, of) = (old.name(), data_type::name(old.data_type()));
            ensure!(
                harness.declared().any(|new| new == old),
                "state has '{name}' as {of}, which the function must declare with the same types"
            );
        }
        harness.clock.0.store(snapshot.now_us, Relaxed);
        harness.operator.restore(snapshot.tables.clone(), snapshot.watermark)?;
        if snapshot.watermark < EventTime::MAX {
            harness.watermark = snapshot.watermark;
        }
        Ok(harness)
    }
}

impl InputDescription {
    fn schema(&self) -> Result<SchemaRef> {
        let field = |column: &String| {
            let parts = column.trim().split_once(char::is_whitespace);
            let (name, of) = parts.with_context(|| format!("'{column}' is not of the form 'name TYPE'"))?;
            let of = data_type::parse(of).map_err(|reason| anyhow!("column '{name}': {reason}"))?;
            Ok(Field::new(name, of, self.event_time.as_deref() != Some(name)))
        };
        let schema = Schema::new(self.columns.iter().map(field).collect::<Result<Vec<_>>>()?);
        if let Some(name) = &self.event_time {
            let is_time = schema.field_with_name(name).is_ok_and(|of| *of.data_type() == event_time_type());
            ensure!(is_time, "the event time '{name}' is not a TIMESTAMP column");
        }
        Ok(with_event_time(&schema, self.event_time.as_deref()))
    }
}

impl Harness {
    /// Begins with the function that `open` makes, as it is registered with an engine.
    pub fn of<F: ProcessFunction>(
        open: impl Fn(&mut Setup<'_>) -> super::Result<F> + Send + Sync + 'static,
    ) -> HarnessBuilder {
        HarnessBuilder {
            factory: weir_operators::process::factory(open),
            first: InputDescription::default(),
            second: InputDescription::default(),
            has_broadcast: false,
            state_ttl: None,
            config: BTreeMap::new(),
        }
    }

    /// Feeds rows, given as JSON objects one after the other. A time is RFC 3339 text, or microseconds.
    pub fn rows(&mut self, json: &str) -> Result<()> {
        self.feed_json(0, json)
    }

    /// Feeds rows that have the input's columns, in its order.
    pub fn batch(&mut self, records: &RecordBatch) -> Result<()> {
        self.feed(0, records)
    }

    /// As [`Harness::rows`], for the second input, whether that is keyed or a broadcast.
    pub fn second_rows(&mut self, json: &str) -> Result<()> {
        self.feed_json(SECOND_INPUT, json)
    }

    /// As [`Harness::batch`], for the second input.
    pub fn second_batch(&mut self, records: &RecordBatch) -> Result<()> {
        self.feed(SECOND_INPUT, records)
    }

    fn schema_of(&self, input: usize) -> Result<SchemaRef> {
        let schema = self.inputs.get(input).cloned();
        schema.context("there is no second input: describe it with `connect` or `broadcast`")
    }

    fn feed_json(&mut self, input: usize, json: &str) -> Result<()> {
        let reader = ReaderBuilder::new(self.schema_of(input)?).with_strict_mode(true);
        let batches: Result<Vec<_>, _> = reader.build(json.as_bytes())?.collect();
        batches.context("read the rows")?.iter().try_for_each(|records| self.feed(input, records))
    }

    fn feed(&mut self, input: usize, records: &RecordBatch) -> Result<()> {
        self.ensure_open()?;
        let records = RecordBatch::try_new(self.schema_of(input)?, records.columns().to_vec())?;
        let batch = Batch::new(records, self.clock.wall_unix_us());
        let progress = self.operator.process(input, batch, &mut self.emitted)?;
        self.finish(progress)
    }

    /// Raises the watermark, and fires the event-time timers that it reaches. [`Timestamp::MAX`] ends the
    /// input. As in a job, a watermark that does not rise has no effect. It holds for both inputs.
    pub fn watermark(&mut self, watermark: Timestamp) -> Result<()> {
        if watermark.0 <= self.watermark.0 {
            return Ok(());
        }
        self.watermark = EventTime(watermark.0);
        let progress = self.operator.on_watermark(self.watermark, &mut self.emitted)?;
        self.finish(progress)
    }

    /// Lets time pass, and fires each processing-time timer at its time.
    pub fn advance_clock(&mut self, duration: Duration) -> Result<()> {
        self.ensure_open()?;
        let end = Timestamp(self.clock.wall_unix_us()) + duration;
        let wake_at = |operator: &dyn Operator| operator.wake_at().map(|since| Timestamp(0) + since);
        while let Some(time) = wake_at(self.operator.as_ref()).filter(|time| *time <= end) {
            self.clock.0.fetch_max(time.0, Relaxed);
            let progress = self.operator.on_wake(&mut self.emitted)?;
            self.finish(progress)?;
        }
        self.clock.0.store(end.0, Relaxed);
        Ok(())
    }

    /// Takes the rows of the main output.
    pub fn output(&mut self) -> Rows {
        self.take(OutputTag::Main)
    }

    /// Takes the rows of a side output.
    ///
    /// **Errors**: the function has none of this name.
    pub fn side_output(&mut self, name: &str) -> Result<Rows> {
        match self.process.side_output(name) {
            Ok(tag) => Ok(self.take(tag)),
            Err(known) => bail!("there is no side output '{name}'; the function has [{}]", known.join(", ")),
        }
    }

    /// Takes the rows and timers for which the function has returned an error.
    pub fn dead_letters(&mut self) -> Vec<BadRecord> {
        std::mem::take(&mut self.emitted.bad)
    }

    /// A row for each key with state or timers, sorted by key. Its columns are those of a checkpoint:
    /// `key.NAME`, `value.NAME`, `list.NAME`, `map.NAME`, `timers.event_time` and `timers.processing_time`.
    /// See [`Harness::entries`] for large maps and lists, and [`Harness::broadcast_state`].
    pub fn state(&mut self) -> Result<Rows> {
        let is_of_keys = |name: &str| entries_table(name).is_none() && !name.starts_with(BROADCAST_STATE);
        let state = self.declared().filter(|state| is_of_keys(state.name())).cloned();
        let fields = Vec::from_iter(self.key_fields().chain(state));
        let columns = self.newest("keys", &fields, self.process.key.len(), |_, _| true)?;
        Ok(Rows(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?))
    }

    /// A row for each entry of the state `large_map.NAME` or `large_list.NAME`, in order. Its columns are
    /// `key.NAME`, then `map_key` or `position`, and `value`.
    ///
    /// **Errors**: the function declares no such state.
    pub fn entries(&mut self, state: &str) -> Result<Rows> {
        let table = entries_table(state).filter(|_| self.declared().any(|own| own.name() == state));
        let table =
            table.with_context(|| format!("'{state}' is no declared large_map.NAME or large_list.NAME"))?;
        let (mut fields, count) = (Vec::from_iter(self.key_fields()), self.process.key.len());
        fields.extend(["entry", "value"].map(|name| Field::new(name, DataType::Binary, true)));
        let stored = self.newest(&table, &fields, count + 1, |all, row| all[count + 1].is_valid(row))?;
        let own = decode_entries(&self.process, &table, stored[count].as_ref(), stored[count + 1].as_ref())?;
        let fields = self.key_fields().map(Arc::new).chain(own.schema_ref().fields().iter().cloned());
        let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
        Ok(Rows(RecordBatch::try_new(schema, [&stored[..count], own.columns()].concat())?))
    }

    /// A row for each entry of the broadcast state with this name, in order. Its columns are `map_key` and
    /// `value`.
    ///
    /// **Errors**: the function declares no such state.
    pub fn broadcast_state(&mut self, name: &str) -> Result<Rows> {
        let tables = self.snapshot()?.tables;
        let mut batches = tables.iter().flat_map(|table| &table.batches);
        let column = batches.find_map(|rows| rows.column_by_name(&format!("{BROADCAST_STATE}{name}")));
        let column = column.with_context(|| format!("the function declares no broadcast state '{name}'"))?;
        let pairs = column.as_list::<i32>().value(0);
        let columns = ["map_key", "value"].into_iter().zip(pairs.as_struct().columns().iter().cloned());
        Ok(Rows(RecordBatch::try_from_iter(columns)?))
    }

    fn declared(&self) -> impl Iterator<Item = &Field> {
        self.process.declared.iter().flat_map(|declared| &declared.state)
    }

    fn key_fields(&self) -> impl Iterator<Item = Field> {
        let fields = self.process.key_fields(&self.inputs[0]).into_iter();
        fields.map(|field| field.clone().with_name(format!("key.{}", field.name())))
    }

    /// Some columns of a table of a checkpoint, sorted by the first ones, which are its key. A key may have
    /// older rows there, and a negative version is a deletion.
    fn newest(
        &mut self,
        table: &str,
        fields: &[Field],
        key_count: usize,
        is_live: impl Fn(&[ArrayRef], usize) -> bool,
    ) -> Result<Vec<ArrayRef>> {
        let tables = self.snapshot()?.tables.into_iter().filter(|of| of.name == table);
        let batches = Vec::from_iter(tables.flat_map(|of| of.batches));
        if batches.is_empty() {
            return Ok(fields.iter().map(|field| new_empty_array(field.data_type())).collect());
        }
        let column = |name: &str| {
            let parts: Vec<&dyn Array> = batches.iter().map(|rows| rows[name].as_ref()).collect();
            concat(&parts)
        };
        let columns = fields.iter().map(|field| column(field.name())).collect::<Result<Vec<_>, _>>()?;
        let (keys, versions) = (&columns[..key_count], column("version")?);
        let sorting = keys.iter().map(|key| SortField::new(key.data_type().clone())).collect();
        let sortable = RowConverter::new(sorting)?.convert_columns(keys)?;
        let versions = versions.as_primitive::<Int64Type>();
        let mut rows = Vec::from_iter(0..versions.len());
        rows.sort_by_key(|row| (sortable.row(*row), -versions.value(*row).abs()));
        rows.dedup_by_key(|row| sortable.row(*row));
        rows.retain(|row| versions.value(*row) > 0 && is_live(&columns, *row));
        let rows = UInt32Array::from_iter_values(rows.into_iter().map(|row| row as u32));
        Ok(take_arrays(&columns, &rows, None)?)
    }

    /// Takes a checkpoint, for [`HarnessBuilder::restore`].
    pub fn snapshot(&mut self) -> Result<Snapshot> {
        let resolved = self.operator.freeze()?.into_iter().map(|table| table.resolve());
        let tables = resolved.collect::<Result<Vec<_>, _>>().map_err(|error| anyhow!(error))?;
        let declared = self.declared().cloned().collect();
        Ok(Snapshot { tables, declared, watermark: self.watermark, now_us: self.clock.wall_unix_us() })
    }

    /// Moves the state out of the operator's memory, as a worker does when its memory is used up.
    pub fn spill(&mut self) -> Result<()> {
        Ok(self.operator.spill()?)
    }

    fn ensure_open(&self) -> Result<()> {
        ensure!(self.watermark < EventTime::MAX, "the input has ended");
        Ok(())
    }

    fn finish(&mut self, mut progress: Progress) -> Result<()> {
        while progress == Progress::More {
            progress = self.operator.resume(&mut self.emitted)?;
        }
        Ok(())
    }

    fn take(&mut self, tag: OutputTag) -> Rows {
        let batches = self.emitted.rows.remove(&tag).unwrap_or_default();
        let schema = self.process.output_schema(&self.inputs[0], tag);
        Rows(concat_batches(&schema, &batches).expect("the batches of an output have its schema"))
    }
}

#[derive(Default)]
struct Emitted {
    rows: BTreeMap<OutputTag, Vec<RecordBatch>>,
    bad: Vec<BadRecord>,
}

impl Output for Emitted {
    fn emit_to(&mut self, tag: OutputTag, batch: Batch) {
        self.rows.entry(tag).or_default().push(batch.records);
    }

    fn bad(&mut self, bad: Vec<BadRecord>) {
        self.bad.extend(bad);
    }

    fn is_connected(&self, _tag: OutputTag) -> bool {
        true
    }

    fn watermark(&mut self, _watermark: EventTime) {}

    fn idle(&mut self, _is_idle: bool) {}

    fn split(&mut self, _event: SplitEvent) {}
}

/// Both clocks in one. **Units**: microseconds since 1970.
#[derive(Debug, Default)]
struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn wall_unix_us(&self) -> i64 {
        self.0.load(Relaxed)
    }

    fn monotonic(&self) -> Duration {
        Timestamp(self.wall_unix_us()).since(Timestamp(0))
    }

    /// The operator never sleeps: it asks to be woken.
    fn sleep(&self, _duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::pending())
    }
}
