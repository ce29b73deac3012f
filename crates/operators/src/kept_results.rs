//! Keeps the results that `call`, `lookup` or `random` has given each live row of an updating input, so that
//! a retraction takes back exactly those. `create` wraps these operators in it. The rows of `unsigned_rows`
//! bring their results with them, from a step like the temporal join, which needs another partitioning.
//!
//! ```text
//! an addition                     goes to the operator; its results are kept, also if it has none or is bad
//! the retraction of a known row   gets the kept results, and the operator never sees it
//! any other retraction            goes to the operator, with a warning: its row has expired, or came before
//! ```
//! The operator gets its rows with a number in front, by which their results are told apart.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int8Type, Int32Type};
use arrow_array::{Array, ArrayRef, Int32Array, ListArray, RecordBatch, UInt32Array};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{DataType, Field, Schema, SchemaRef, SortOptions};
use arrow_select::concat::{concat, concat_batches};
use arrow_select::take::take_arrays;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::widening::fits;
use weir_core::{Batch, ChangeKind, EventTime};
use weir_graph::OperatorKind;
use weir_graph::call::kept::KeptResults;
use weir_graph::time::TimeOperator;
use weir_operator_api::capability::Request;
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::{ByteSlices, FrozenTable, KeyIds, KeyedMemory, StateTable};

use crate::bad_rows::NUMBER_COLUMN;
use crate::forgotten::Forgotten;
use crate::held_output::HeldOutput;
use crate::join::store::batch as records;
use crate::long_rows::{rows_at_once, widest_row, widest_value};
use crate::mini_batch::signs;
use crate::sorted_rows::{RowFormat, SortedRows, TieOrder};
use crate::time::signed::ChangesOfSigns;
use crate::versioned::{TableKeys, VersionedState};

/// The code of the warning that retractions are computed again.
const NOT_KEPT: &str = "results-not-kept";
const UNKNOWN_ROW: &str = "a row without kept results is retracted, so they are computed again, and the \
    result is wrong if they differ: the row has outlived 'state_ttl' or is older than the kept results; use \
    a longer TTL, or start the job without state";
const OLD_JOB: &str = "the job comes from Weir 0.1, so it calls the function again for retractions, and \
    its result is wrong if the function varies or fails only sometimes: submit it again without state, or, \
    if it does neither, with 'keep_results: false' (in SQL, 'table.exec.keep-results')";

/// The operator that `create` builds, within a keeper of its results if the plan has one.
pub(crate) fn around(
    kind: &OperatorKind,
    context: &OperatorContext,
    create: impl FnOnce(&OperatorContext) -> Result<Box<dyn Operator>>,
) -> Result<Box<dyn Operator>> {
    let (input, output) = (&context.inputs[0], &context.output);
    let Some(kept) = KeptResults::of(kind, input) else {
        // A lookup that keeps nothing reads a table that cannot change.
        if is_changing(input) && matches!(kind, OperatorKind::Call(call) if call.keeping.is_wanted.is_none())
        {
            context.gauges.warn(NOT_KEPT, OLD_JOB);
        }
        return create(context);
    };
    let of_signs = match kind {
        OperatorKind::Time(TimeOperator::Unsigned(unsigned)) => Some(ChangesOfSigns::new(unsigned, context)?),
        _ => None,
    };
    let input = if of_signs.is_some() { output } else { input };
    let passed = if of_signs.is_some() { kept.row_width } else { input.fields().len() - 1 };
    let inner =
        OperatorContext { inputs: vec![numbered(input)], output: numbered(output), ..context.clone() };
    let places =
        |names: &[String]| names.iter().map(|name| input.index_of(name)).collect::<Result<Vec<_>, _>>();
    let (key, compared) = (places(&kept.key)?, places(&kept.compared)?);
    let type_at = |place: &usize| input.field(*place).data_type().clone();
    let key_schema = Arc::new(Schema::new(by_place("key", key.iter().map(type_at))));
    // The results stand between the columns of the input and that of the changes.
    let results = passed + 1..output.fields().len();
    let list = |place: usize| DataType::new_list(inner.output.field(place).data_type().clone(), true);
    let mut entry = by_place("compared", compared.iter().map(type_at));
    entry.push(Field::new("count", DataType::Int32, true));
    entry.extend(by_place("result", results.clone().map(list)));
    let order = Vec::from_iter((0..compared.len()).map(|column| (column, SortOptions::default())));
    // A source that repeats a row of a key takes back only the last.
    let ties = if kept.is_keyed { TieOrder::LastInFront } else { TieOrder::ByRow };
    let format = Arc::new(RowFormat::new(&Schema::new(entry), &order, ties)?);
    let names = Vec::from_iter(key_schema.fields().iter().map(|field| field.name().clone()));
    let (ids, ttl_us) = (KeyIds::new(&names, &key_schema)?, kept.state_ttl);
    let keys = TableKeys { name: "results".to_owned(), ids, schema: &key_schema, ttl_us };
    let collected = Vec::from_iter(std::iter::once(0).chain(results));
    Ok(Box::new(Keeper {
        operator: create(&inner)?,
        state: VersionedState::new(keys, SortedRows::new(Arc::clone(&format)), context)?,
        forgotten: Forgotten::new(TOUCHED, context),
        ttl_us,
        format,
        key,
        key_schema,
        compared,
        change: input.index_of(CHANGE_COLUMN)?,
        passed,
        of_signs,
        splits_updates: matches!(kind, OperatorKind::Lookup(_)),
        numbered: Arc::clone(&inner.inputs[0]),
        collected_schema: Arc::new(inner.output.project(&collected)?),
        collected,
        output: Arc::clone(output),
        batch_rows: context.batch_rows,
        gauges: context.gauges.clone(),
        stage: Stage::Idle,
    }))
}

fn numbered(schema: &Schema) -> SchemaRef {
    let mut fields = schema.fields().to_vec();
    fields.insert(0, Field::new(NUMBER_COLUMN, DataType::Int32, false).into());
    Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
}

/// Columns of the state are named by their places, so that those of the job may be renamed.
fn by_place(stem: &str, types: impl Iterator<Item = DataType>) -> Vec<Field> {
    types.enumerate().map(|(place, of)| Field::new(format!("{stem}-{place}"), of, true)).collect()
}

fn columns_at(batch: &Batch, places: &[usize]) -> Vec<ArrayRef> {
    places.iter().map(|place| Arc::clone(batch.records.column(*place))).collect()
}

/// Gives the entries of a checkpoint the types that the job has, if those are wider. The state does that only
/// for plain columns.
fn widen(rows: &mut RecordBatch, wanted: &Schema) -> Result<()> {
    let parts = |field: &Field| match field.data_type() {
        DataType::List(item) => match item.data_type() {
            DataType::Struct(parts) => Vec::from_iter(parts.iter().map(|part| part.data_type().clone())),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    let (mut fields, mut columns) = (rows.schema_ref().fields().to_vec(), rows.columns().to_vec());
    for (field, column) in fields.iter_mut().zip(&mut columns) {
        let Some((_, new)) = wanted.fields().find(field.name()) else { continue };
        let (from, to) = (parts(field), parts(new));
        if from != to && from.len() == to.len() && from.iter().zip(&to).all(|(from, to)| fits(from, to)) {
            (*field, *column) = (Arc::clone(new), arrow_cast::cast(column, new.data_type())?);
        }
    }
    if fields[..] != rows.schema_ref().fields()[..] {
        *rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?;
    }
    Ok(())
}

struct Keeper {
    operator: Box<dyn Operator>,
    /// An entry has the compared columns of a row, the number of its results, and a list for each of their
    /// columns.
    state: VersionedState<SortedRows>,
    forgotten: Forgotten,
    ttl_us: Option<i64>,
    format: Arc<RowFormat>,
    /// These, `compared` and `change` are places in the input.
    key: Vec<usize>,
    key_schema: SchemaRef,
    compared: Vec<usize>,
    change: usize,
    /// How many columns of the input stand before the results.
    passed: usize,
    of_signs: Option<ChangesOfSigns>,
    /// Whether an update leaves as a deletion and an insertion.
    splits_updates: bool,
    /// The input of the operator.
    numbered: SchemaRef,
    /// The places of the number and the results in the output of the operator.
    collected: Vec<usize>,
    collected_schema: SchemaRef,
    output: SchemaRef,
    batch_rows: usize,
    gauges: Gauges,
    stage: Stage,
}

enum Stage {
    Idle,
    Asking(Question),
    Emitting(Pairs),
    Forgetting(EventTime),
}

/// A batch of which some rows are with the operator. The number of a row is its place.
struct Question {
    batch: Batch,
    ids: Vec<u32>,
    /// For each row, the row whose results it gets. The entries in `taken` count as further rows.
    owners: Vec<usize>,
    taken: ByteSlices,
    /// The additions that the batch does not take back itself.
    staying: Vec<usize>,
    answers: Vec<RecordBatch>,
}

/// The rows of the output: each is a row of the batch and one of the results.
struct Pairs {
    batch: Batch,
    results: Vec<ArrayRef>,
    rows: UInt32Array,
    places: UInt32Array,
    emitted: usize,
    at_once: usize,
}

impl Keeper {
    /// Takes the entries of retractions out of the state.
    fn take_back(&mut self, batch: Batch) -> Result<Question> {
        let mut state = self.state.open();
        state.load(&records(&self.key_schema, columns_at(&batch, &self.key), batch.num_rows())?)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let (ids, orders) = (keys.ids().to_vec(), self.format.orders(&columns_at(&batch, &self.compared))?);
        columns.touch(&ids, columns.newest() + 1, batch.event_times());
        let (mut owners, mut taken) = (Vec::from_iter(0..ids.len()), ByteSlices::default());
        let mut added: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        let mut has_unknown_row = false;
        for (row, sign) in signs(&batch).into_iter().enumerate() {
            let (id, order) = (ids[row], orders.get(row));
            if sign > 0 {
                added.entry((id, order)).or_default().push(row);
            } else if let Some(addition) = added.get_mut(&(id, order)).and_then(Vec::pop) {
                owners[row] = addition;
            } else if let Some(entry) = columns.contents.take_first(id, order) {
                owners[row] = ids.len() + taken.len();
                taken.push(&entry);
            } else {
                has_unknown_row = true;
            }
        }
        if has_unknown_row {
            self.gauges.warn(NOT_KEPT, UNKNOWN_ROW);
        }
        let staying = added.into_values().flatten().collect();
        Ok(Question { batch, ids, owners, taken, staying, answers: Vec::new() })
    }

    /// Lets the operator do one step, and goes on with its results after the last.
    fn ask(
        &mut self,
        mut question: Question,
        out: &mut dyn Output,
        step: impl FnOnce(&mut dyn Operator, &mut dyn Output) -> Result<Progress>,
    ) -> Result<Progress> {
        let mut collector = HeldOutput::new(&mut *out);
        let progress = step(self.operator.as_mut(), &mut collector)?;
        for batch in collector.batches {
            question.answers.push(batch.records.project(&self.collected)?);
        }
        if progress == Progress::More {
            self.stage = Stage::Asking(question);
            return Ok(Progress::More);
        }
        let answers = concat_batches(&self.collected_schema, &std::mem::take(&mut question.answers))?;
        let mut counts = vec![0; question.ids.len()];
        answers
            .column(0)
            .as_primitive::<Int32Type>()
            .values()
            .iter()
            .for_each(|row| counts[*row as usize] += 1);
        self.keep(&question, &counts, &answers.columns()[1..])?;
        let pairs = self.pairs(question, counts, &answers.columns()[1..])?;
        self.emit(pairs, out)
    }

    /// Puts the results of the additions into the state. `counts` says how many each row has.
    fn keep(&mut self, question: &Question, counts: &[usize], results: &[ArrayRef]) -> Result<()> {
        let mut entries = columns_at(&question.batch, &self.compared);
        entries.push(Arc::new(Int32Array::from_iter_values(counts.iter().map(|count| *count as i32))));
        let offsets = OffsetBuffer::<i32>::from_lengths(counts.iter().copied());
        for values in results {
            let item = Arc::new(Field::new_list_field(values.data_type().clone(), true));
            entries.push(Arc::new(ListArray::try_new(item, offsets.clone(), Arc::clone(values), None)?));
        }
        let (orders, encoded) = (self.format.orders(&entries)?, self.format.codec.encode_columns(&entries)?);
        let mut state = self.state.open();
        for row in &question.staying {
            state.columns.contents.add(question.ids[*row], orders.get(*row), encoded.row(*row));
        }
        let mut empty = question.ids.clone();
        empty.retain(|id| state.columns.contents.len(*id) == 0);
        empty.sort_unstable();
        empty.dedup();
        state.remove(&empty)?;
        state.shrink();
        Ok(())
    }

    /// Pairs each row with its results, whether they are new or were kept.
    fn pairs(&self, question: Question, mut counts: Vec<usize>, new: &[ArrayRef]) -> Result<Pairs> {
        let Question { batch, owners, taken, .. } = question;
        let entries = self.format.codec.decode(taken.iter())?.split_off(self.compared.len());
        counts.extend(entries[0].as_primitive::<Int32Type>().values().iter().map(|count| *count as usize));
        let joined =
            |(new, kept): (&ArrayRef, &ArrayRef)| concat(&[new.as_ref(), kept.as_list::<i32>().values()]);
        let results = new.iter().zip(&entries[1..]).map(joined).collect::<Result<Vec<_>, _>>()?;
        let (offsets, mut rows, mut places) =
            (OffsetBuffer::<i64>::from_lengths(counts), Vec::new(), Vec::new());
        for (row, owner) in (0u32..).zip(owners) {
            places.extend(offsets[owner] as u32..offsets[owner + 1] as u32);
            rows.resize(places.len(), row);
        }
        let widest = results.iter().map(|column| widest_value(column.as_ref())).sum::<usize>();
        let at_once = rows_at_once(self.batch_rows, widest + widest_row(&batch.records));
        Ok(Pairs { batch, results, rows: rows.into(), places: places.into(), emitted: 0, at_once })
    }

    /// Emits one piece.
    fn emit(&mut self, mut pairs: Pairs, out: &mut dyn Output) -> Result<Progress> {
        let piece = pairs.emitted..pairs.rows.len().min(pairs.emitted + pairs.at_once);
        pairs.emitted = piece.end;
        if !piece.is_empty() {
            out.emit(self.piece(&pairs, piece)?);
        }
        if pairs.emitted == pairs.rows.len() {
            return Ok(Progress::Done);
        }
        self.stage = Stage::Emitting(pairs);
        Ok(Progress::More)
    }

    fn piece(&self, pairs: &Pairs, piece: Range<usize>) -> Result<Batch> {
        let [rows, places] = [&pairs.rows, &pairs.places].map(|all| all.slice(piece.start, piece.len()));
        let mut columns = take_arrays(pairs.batch.records.columns(), &rows, None)?;
        let mut kinds = columns.remove(self.change);
        columns.truncate(self.passed);
        if self.splits_updates {
            let plain = |kind: i8| match ChangeKind::from_i8(kind).is_none_or(ChangeKind::is_addition) {
                true => ChangeKind::Insert as i8,
                false => ChangeKind::Delete as i8,
            };
            kinds = Arc::new(kinds.as_primitive::<Int8Type>().unary::<_, Int8Type>(plain));
        }
        columns.extend(take_arrays(&pairs.results, &places, None)?);
        columns.push(kinds);
        Ok(pairs.batch.with_records_of(RecordBatch::try_new(Arc::clone(&self.output), columns)?, &rows))
    }
}

impl Operator for Keeper {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let batch = match &self.of_signs {
            Some(of_signs) => of_signs.changes(&batch)?,
            None => batch,
        };
        let mut columns = batch.records.columns().to_vec();
        columns.insert(0, Arc::new(Int32Array::from_iter_values(0..batch.num_rows() as i32)));
        let numbered = batch.with_columns(RecordBatch::try_new(Arc::clone(&self.numbered), columns)?);
        let question = self.take_back(batch)?;
        let is_asked = question.owners.iter().enumerate().map(|(row, owner)| Some(row == *owner));
        let asked = numbered.filter(&is_asked.collect())?;
        self.ask(question, out, |operator, out| match asked.num_rows() {
            0 => Ok(Progress::Done),
            _ => operator.process(0, asked, out),
        })
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.forgotten.pass(watermark, self.ttl_us);
        if self.ttl_us.is_some() && watermark < EventTime::MAX && self.state.forget_some(watermark.0)?.1 {
            self.stage = Stage::Forgetting(watermark);
            return Ok(Progress::More);
        }
        out.watermark(watermark);
        Ok(Progress::Done)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => Ok(Progress::Done),
            Stage::Asking(question) => self.ask(question, out, |operator, out| operator.resume(out)),
            Stage::Emitting(pairs) => self.emit(pairs, out),
            Stage::Forgetting(watermark) => self.on_watermark(watermark, out),
        }
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(std::iter::once(self.state.open().freeze()?).chain(self.forgotten.freeze()?).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.operator.spill()?;
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.operator.spill_oldest()? || self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        let schema = self.state.keyed.layout().schema();
        tables.iter_mut().flat_map(|table| &mut table.batches).try_for_each(|rows| widen(rows, schema))?;
        self.forgotten.pass(watermark, self.ttl_us);
        let mut tables = self.forgotten.sift(tables)?;
        self.state.restore(&mut tables, watermark)?;
        Ok(tables.finish()?)
    }

    fn state_bytes(&self) -> usize {
        let under_way = match &self.stage {
            Stage::Asking(question) => question.answers.iter().map(RecordBatch::get_array_memory_size).sum(),
            Stage::Emitting(pairs) => pairs.results.iter().map(Array::get_array_memory_size).sum(),
            Stage::Idle | Stage::Forgetting(_) => 0,
        };
        self.state.keyed.size_bytes() + self.operator.state_bytes() + under_way
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        self.operator.provide(request);
    }
}

#[cfg(test)]
mod tests;
