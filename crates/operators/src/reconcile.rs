//! The rows that a keyed sink ought to have after a rebuild, and their difference from what it has. Built by
//! `create`.
//!
//! In a build it collects the last row of each key. In the reconciling job it restores them, and judges each
//! row of the sink's target as it comes. At the end it emits the deletions, and only then the rows that are
//! missing or differ: two keys may be one for the target, which must be left with the wanted row. A
//! target that [respells keys](RESPELLS_KEYS) is told beforehand which rows were not found under their key.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, BooleanArray, Int8Array, RecordBatch, StructArray, TimestampMicrosecondArray,
    make_array, new_null_array,
};
use arrow_schema::{DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit};
use arrow_select::filter::filter_record_batch;
use weir_core::batch::{change_field, is_changing};
use weir_core::{Batch, ChangeKind, Clock, EventTime};
use weir_graph::join::visible;
use weir_graph::reconcile::{Reconcile, ReconcileStep};
use weir_operator_api::capability::{Request, RowKeeper};
use weir_operator_api::reconcile::RESPELLS_KEYS;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::RestoredTables;
use weir_state::row_codec::RowCodec;
use weir_state::{FrozenTable, StateTable};

use crate::kept_rows::{AllRows, Applied, DiskLookup, KeptRows};

/// The table of the rows that were collected.
const WANTED: &str = "rows";
/// No one spills an operator while it emits, so it spills the keys that it has loaded at this size.
const LOADED_BYTES_MAX: usize = 32 << 20;

/// Builds the operator of one subtask.
pub(crate) fn create(reconcile: &Reconcile, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let Reconcile { key, step } = reconcile;
    match *step {
        ReconcileStep::Collect { is_by_time } => {
            let wanted = KeptRows::new(WANTED, key, context)?;
            Ok(Box::new(Collector { wanted, is_by_time, clock: Arc::clone(&context.clock) }))
        }
        ReconcileStep::Correct { keeps_rows, .. } => Ok(Box::new(Corrector::new(key, keeps_rows, context)?)),
    }
}

fn restore_into<const N: usize>(kept: [&mut KeptRows; N], tables: Vec<StateTable>) -> Result<()> {
    let mut restored = RestoredTables::new(tables);
    for kept in kept {
        for rows in restored.take(kept.state().layout())? {
            kept.restore(&rows)?;
        }
    }
    Ok(restored.finish()?)
}

struct Collector {
    wanted: KeptRows,
    is_by_time: bool,
    clock: Arc<dyn Clock>,
}

impl Operator for Collector {
    fn process(&mut self, _input: usize, batch: Batch, _out: &mut dyn Output) -> Result<Progress> {
        match batch.event_times().filter(|_| self.is_by_time) {
            Some(times) => self.wanted.apply_newest(&batch, times, self.clock.wall_unix_us())?,
            None => self.wanted.apply(&batch, (Applied::Last, DiskLookup::None), |_, _, _| {})?,
        }
        Ok(Progress::Done)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(vec![self.wanted.freeze()?])
    }

    fn spill(&mut self) -> Result<()> {
        self.wanted.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.wanted.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, _watermark: EventTime) -> Result<()> {
        restore_into([&mut self.wanted], tables)
    }

    fn state_bytes(&self) -> usize {
        self.wanted.state().size_bytes()
    }
}

struct Corrector {
    wanted: KeptRows,
    /// The keys of the target, with their verdicts.
    found: KeptRows,
    /// The schema of changes of `found`: the key, whether it is wanted, whether it is right, and the kind of
    /// change.
    verdicts: SchemaRef,
    key: Vec<String>,
    /// The columns of a wanted row.
    rows: SchemaRef,
    /// `None` if the target is not read with all those columns, so that every row is in doubt.
    codec: Option<RowCodec>,
    keeps_rows: bool,
    /// Whether the sink must learn of the rows that were not found, before its first deletion.
    owes_unfound: bool,
    emitting: Emitting,
    /// The last watermark has come. It is passed on after the rows.
    has_last_watermark: bool,
    output: SchemaRef,
    batch_rows: usize,
    started_us: i64,
}

/// What a key of the target needs.
#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    Right,
    Wrong,
    Unwanted,
    /// The same as a key that the target lacks.
    Absent,
}

enum Emitting {
    Nothing,
    Unfound(AllRows),
    Deletions(AllRows),
    Rows(AllRows),
}

impl Corrector {
    fn new(key: &[String], keeps_rows: bool, context: &OperatorContext) -> Result<Self> {
        let rows = Arc::new(Schema::new(visible(&context.output)));
        let mut verdicts = Vec::new();
        for name in key {
            verdicts.push(rows.field_with_name(name)?.clone().with_nullable(true));
        }
        let flag = |name| Field::new(name, DataType::Boolean, false);
        verdicts.extend([flag("__weir_is_wanted"), flag("__weir_is_right"), change_field()]);
        let verdicts = Arc::new(Schema::new(verdicts));
        let table = |name, schema: &SchemaRef| {
            KeptRows::new(name, key, &OperatorContext { inputs: vec![Arc::clone(schema)], ..context.clone() })
        };
        let is_read = |field: &FieldRef| {
            let read = context.inputs.first().and_then(|target| target.field_with_name(field.name()).ok());
            read.is_some_and(|read| read.data_type() == field.data_type())
        };
        Ok(Corrector {
            wanted: table(WANTED, &rows)?,
            found: table("found", &verdicts)?,
            verdicts,
            key: key.to_vec(),
            codec: rows.fields().iter().all(is_read).then(|| RowCodec::new(&rows)).transpose()?,
            rows,
            keeps_rows,
            owes_unfound: context.inputs.iter().any(|target| target.metadata().contains_key(RESPELLS_KEYS)),
            emitting: Emitting::Nothing,
            has_last_watermark: false,
            output: Arc::clone(&context.output),
            batch_rows: context.batch_rows.max(1),
            started_us: context.clock.wall_unix_us(),
        })
    }

    /// For each row of the target, whether an earlier row has its key and is still there. A table that was
    /// appended to, or had another key, can have several. Writing the wanted row replaces them all.
    fn repetitions(&mut self, target: &Batch, keys: &[ArrayRef]) -> Result<Vec<bool>> {
        if self.codec.is_none() || target.changes().is_some() {
            return Ok(vec![false; target.num_rows()]);
        }
        let mut state = self.found.open();
        state.load_keys(keys, target.num_rows())?;
        let mut of_batch = BTreeSet::new();
        let is_repeated = |id: &u32| state.columns.has(*id) || !of_batch.insert(*id);
        let repetitions = state.keys.ids().iter().map(is_repeated).collect();
        state.drop_unused_keys();
        Ok(repetitions)
    }

    fn judge(&mut self, target: &Batch, keys: &[ArrayRef]) -> Result<Vec<Verdict>> {
        let is_repeated = self.repetitions(target, keys)?;
        let names = || self.rows.fields().iter().map(|field| field.name());
        let (mut encoded, mut values) = (None, Vec::new());
        if let Some(codec) = &self.codec {
            encoded = Some(codec.encode_columns(&columns_of(&target.records, names())?)?);
            values = columns_of(&target.records, names().filter(|name| !self.key.contains(name)))?;
        }
        // This is how a source gives a row whose values do not fit their types.
        let is_unread = |row| !values.is_empty() && values.iter().all(|column| column.is_null(row));
        let kinds = target.changes();
        let is_gone = |row| {
            kinds
                .and_then(|kinds| ChangeKind::from_i8(kinds.value(row)))
                .is_some_and(|kind| !kind.is_addition())
        };
        let mut state = self.wanted.open();
        state.load_keys(keys, target.num_rows())?;
        let judge = |(row, id): (usize, &u32)| match state.columns.get(*id) {
            _ if is_gone(row) => Verdict::Absent,
            None if self.keeps_rows => Verdict::Absent,
            None => Verdict::Unwanted,
            Some(wanted) => match &encoded {
                None => Verdict::Absent,
                Some(_) if is_unread(row) || is_repeated[row] => Verdict::Wrong,
                Some(encoded) if encoded.row(row).data() == wanted => Verdict::Right,
                Some(_) => Verdict::Wrong,
            },
        };
        let verdicts = state.keys.ids().iter().enumerate().map(judge).collect();
        state.drop_unused_keys();
        Ok(verdicts)
    }

    /// The deletions among some rows of `found`.
    fn deletions(&self, found: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
        let is_unwanted = BooleanArray::from(!found[self.key.len()].as_boolean().values());
        let column = |field: &FieldRef| match self.key.iter().position(|name| name == field.name()) {
            Some(index) => Ok(arrow_select::filter::filter(&found[index], &is_unwanted)?),
            None => filler(field, is_unwanted.true_count(), self.started_us),
        };
        self.rows.fields().iter().map(column).collect()
    }

    /// Those of some wanted rows whose key was not found, and if `with_wrong`, those that differ there.
    fn lacking(&mut self, wanted: Vec<ArrayRef>, with_wrong: bool) -> Result<Vec<ArrayRef>> {
        if self.codec.is_none() {
            return Ok(wanted);
        }
        let wanted = RecordBatch::try_new(Arc::clone(&self.rows), wanted)?;
        let mut state = self.found.open();
        state.load_keys(&columns_of(&wanted, &self.key)?, wanted.num_rows())?;
        let found = state.columns.decode(state.keys.ids())?;
        let mut are_right = found[self.key.len() + 1].as_boolean().values().iter();
        let is_lacking =
            |id: &u32| Some(!state.columns.has(*id) || are_right.next() != Some(true) && with_wrong);
        let is_lacking: BooleanArray = state.keys.ids().iter().map(is_lacking).collect();
        state.drop_unused_keys();
        drop(state);
        if self.found.state().has_spilled() && self.found.state().size_bytes() > LOADED_BYTES_MAX {
            self.found.spill()?;
        }
        Ok(filter_record_batch(&wanted, &is_lacking)?.columns().to_vec())
    }

    fn emit(&self, mut columns: Vec<ArrayRef>, kind: ChangeKind, out: &mut dyn Output) -> Result<()> {
        let count = columns.first().map_or(0, |column| column.len());
        if count > 0 {
            if is_changing(&self.output) {
                columns.push(Arc::new(Int8Array::from(vec![kind as i8; count])));
            }
            out.emit(Batch::new(RecordBatch::try_new(Arc::clone(&self.output), columns)?, self.started_us));
        }
        Ok(())
    }
}

fn columns_of<'a>(
    records: &RecordBatch,
    names: impl IntoIterator<Item = &'a String>,
) -> Result<Vec<ArrayRef>> {
    let column = |name: &String| Ok(Arc::clone(records.column(records.schema_ref().index_of(name)?)));
    names.into_iter().map(column).collect()
}

/// Values for a column of deletions that is not part of the key. A time is the present one, since a sink may
/// date its tombstones by it.
fn filler(field: &Field, count: usize, now_us: i64) -> Result<ArrayRef> {
    let nulls = new_null_array(field.data_type(), count);
    Ok(match field.data_type() {
        _ if field.is_nullable() => nulls,
        DataType::Timestamp(TimeUnit::Microsecond, zone) => {
            Arc::new(TimestampMicrosecondArray::from_value(now_us, count).with_timezone_opt(zone.clone()))
        }
        DataType::Struct(members) => {
            let columns =
                members.iter().map(|member| filler(member, count, now_us)).collect::<Result<_>>()?;
            Arc::new(StructArray::try_new_with_length(members.clone(), columns, None, count)?)
        }
        _ => make_array(nulls.to_data().into_builder().nulls(None).build()?),
    })
}

impl Operator for Corrector {
    fn process(&mut self, _input: usize, batch: Batch, _out: &mut dyn Output) -> Result<Progress> {
        let mut columns = columns_of(&batch.records, &self.key)?;
        let verdicts = self.judge(&batch, &columns)?;
        let kind = |verdict: &Verdict| match verdict {
            Verdict::Absent => ChangeKind::Delete as i8,
            _ => ChangeKind::Insert as i8,
        };
        let is_wanted = verdicts.iter().map(|verdict| Some(*verdict != Verdict::Unwanted));
        let is_right = verdicts.iter().map(|verdict| Some(*verdict == Verdict::Right));
        columns.push(Arc::new(is_wanted.collect::<BooleanArray>()));
        columns.push(Arc::new(is_right.collect::<BooleanArray>()));
        columns.push(Arc::new(Int8Array::from_iter_values(verdicts.iter().map(kind))));
        let changes = Batch::new(RecordBatch::try_new(Arc::clone(&self.verdicts), columns)?, batch.origin_us);
        self.found.apply(&changes, (Applied::Last, DiskLookup::None), |_, _, _| {})?;
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, _out: &mut dyn Output) -> Result<Progress> {
        self.has_last_watermark |= watermark == EventTime::MAX;
        Ok(Progress::Done)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.emitting = Emitting::Deletions(self.found.read_all()?);
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        match &mut self.emitting {
            Emitting::Nothing => return Ok(Progress::Done),
            Emitting::Unfound(all) => match self.wanted.next_rows(all, self.batch_rows)? {
                Some(wanted) => {
                    let unfound = self.lacking(wanted, false)?;
                    self.emit(unfound, ChangeKind::UpdateBefore, out)?;
                }
                None => self.emitting = Emitting::Deletions(self.found.read_all()?),
            },
            Emitting::Deletions(all) => match self.found.next_rows(all, self.batch_rows)? {
                Some(found) if self.owes_unfound && found[self.key.len()].as_boolean().false_count() > 0 => {
                    self.owes_unfound = false;
                    self.emitting = Emitting::Unfound(self.wanted.read_all()?);
                }
                Some(found) => self.emit(self.deletions(&found)?, ChangeKind::Delete, out)?,
                None => self.emitting = Emitting::Rows(self.wanted.read_all()?),
            },
            Emitting::Rows(all) => match self.wanted.next_rows(all, self.batch_rows)? {
                Some(wanted) => {
                    let lacking = self.lacking(wanted, true)?;
                    self.emit(lacking, ChangeKind::UpdateAfter, out)?;
                }
                None => {
                    self.emitting = Emitting::Nothing;
                    if self.has_last_watermark {
                        out.watermark(EventTime::MAX);
                    }
                    return Ok(Progress::Done);
                }
            },
        }
        Ok(Progress::More)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(vec![self.wanted.freeze()?, self.found.freeze()?])
    }

    fn spill(&mut self) -> Result<()> {
        self.wanted.spill()?;
        self.found.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.wanted.spill_oldest()? || self.found.spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, _watermark: EventTime) -> Result<()> {
        restore_into([&mut self.wanted, &mut self.found], tables)
    }

    fn state_bytes(&self) -> usize {
        self.wanted.state().size_bytes() + self.found.state().size_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::RowKeeper(slot) = request {
            *slot = Some(self);
        }
    }
}

impl RowKeeper for Corrector {
    fn emit_again(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.codec = None;
        self.emitting = Emitting::Rows(self.wanted.read_all()?);
        self.resume(out)
    }
}

#[cfg(test)]
mod tests;
