//! `lookup`: adds to each row the rows that a table outside of the job has for its key. Built by `create`. It
//! knows the table only by its contract.
//!
//! One batch is under way at a time. Its distinct keys that the [`cache`] does not have are asked for in
//! [`requests`], and the task waits for them without holding its thread. So rows keep their order, nothing
//! overtakes them, and at a barrier there are none to remember.

use std::sync::Arc;
use std::task::{Context, Poll};

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::take;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::{Batch, ChangeKind, Clock, metric};
use weir_graph::descriptor::JoinType;
use weir_graph::join::{pair_schema, visible};
use weir_operator_api::capability::{AsyncResume, Request};
use weir_operator_api::lookup::{LookupContext, LookupTable, PINNED};
use weir_operator_api::{Gauges, Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::KeyIds;

use crate::functions::functions;
use crate::join::codec::Codec;
use crate::join::condition::Condition;
use crate::long_rows::{BATCH_BYTES, widest_row};

mod cache;
mod requests;

use cache::Cache;
use requests::Requests;

/// Builds the operator of one subtask.
pub fn create(lookup: &weir_graph::lookup::Lookup, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let kind = &lookup.table_kind;
    let factory = context.lookups.0.get(kind.as_str());
    let factory =
        factory.ok_or_else(|| OperatorError::internal(format!("this worker has no table '{kind}'")))?;
    let mut settings = lookup.table.clone();
    if kind == "file" && is_changing(&context.inputs[0]) && lookup.keeping.is_wanted != Some(true) {
        settings.insert(PINNED.to_owned(), weir_core::Value::Bool(true));
    }
    let table = factory.open(LookupContext {
        uid: context.uid.clone(),
        settings,
        key: lookup.right_key.clone(),
        subtask: context.subtask,
        clock: Arc::clone(&context.clock),
    })?;
    let (input, schema) = (&context.inputs[0], table.schema());
    let (added, fields) = lookup.added_columns(&schema).map_err(OperatorError::internal)?;
    let key: Vec<usize> =
        lookup.right_key.iter().map(|name| Ok(schema.index_of(name)?)).collect::<Result<_>>()?;
    let compile =
        |sql: &String| Condition::compile(sql, pair_schema(&visible(input), &fields), functions(context));
    Ok(Box::new(Lookup {
        condition: lookup.condition.as_ref().map(compile).transpose()?,
        requests: Requests::new(Arc::clone(&table), lookup.requests, Arc::clone(&context.clock)),
        table,
        key_schema: Arc::new(schema.project(&key)?),
        request_keys: lookup.requests.keys,
        cache: Cache::new(KeyIds::new(&lookup.left_key, input)?, lookup.cache),
        codec: Codec::new(fields)?,
        added,
        passed: (0..input.fields().len()).filter(|at| input.field(*at).name() != CHANGE_COLUMN).collect(),
        keeps_unmatched: lookup.join_type == JoinType::Left,
        current: None,
        counts: [0; 2],
        output: Arc::clone(&context.output),
        batch_rows: context.batch_rows.max(1),
        clock: Arc::clone(&context.clock),
        gauges: context.gauges.clone(),
    }))
}

struct Lookup {
    table: Arc<dyn LookupTable>,
    requests: Requests,
    key_schema: SchemaRef,
    request_keys: usize,
    cache: Cache,
    /// The columns of the table that results get, and their codec.
    added: Vec<usize>,
    codec: Codec,
    /// The columns of the input, without that of changes.
    passed: Vec<usize>,
    condition: Option<Condition>,
    keeps_unmatched: bool,
    current: Option<CurrentBatch>,
    /// Rows that came, and keys that were asked for, since the task began.
    counts: [usize; 2],
    output: SchemaRef,
    batch_rows: usize,
    clock: Arc<dyn Clock>,
    gauges: Gauges,
}

/// The batch that is under way.
struct CurrentBatch {
    batch: Batch,
    /// The key of each row.
    keys: Vec<u32>,
    /// Bytes of the longest row.
    widest: usize,
    /// The next row, where its next candidate is among the rows of its key, and whether one has matched.
    row: usize,
    offset: usize,
    has_partner: bool,
}

/// A row of the input with a row of its key, if there is one.
struct Candidate<'c> {
    row: u32,
    partner: Option<&'c [u8]>,
    /// The row has no further candidates.
    is_last: bool,
}

impl CurrentBatch {
    fn next_candidates<'c>(&mut self, cache: &'c Cache, limit: usize) -> Vec<Candidate<'c>> {
        let (mut candidates, mut bytes) = (Vec::new(), 0);
        while self.row < self.keys.len() && candidates.len() < limit && bytes < BATCH_BYTES {
            let (partner, next) = cache.row_at(self.keys[self.row], self.offset);
            candidates.push(Candidate { row: self.row as u32, partner, is_last: next.is_none() });
            bytes += self.widest + partner.map_or(0, <[u8]>::len);
            (self.row, self.offset) = next.map_or((self.row + 1, 0), |next| (self.row, next));
        }
        candidates
    }
}

impl Lookup {
    /// One column of pairs: of the input, or of the table.
    fn column(
        &self,
        index: usize,
        batch: &Batch,
        rows: &UInt32Array,
        partners: &[&[u8]],
    ) -> Result<ArrayRef> {
        Ok(match self.passed.get(index) {
            Some(column) => gather(batch.records.column(*column), rows)?,
            None => {
                self.codec.column(index - self.passed.len(), partners, &self.codec.never_null(partners))?
            }
        })
    }

    /// For each candidate with a partner, whether the two match.
    fn matches(
        &self,
        batch: &Batch,
        candidates: &[Candidate<'_>],
        out: &mut dyn Output,
    ) -> Result<Vec<bool>> {
        let Some(condition) = &self.condition else { return Ok(vec![true; candidates.len()]) };
        let pairs = candidates.iter().filter_map(|candidate| Some((candidate.row, candidate.partner?)));
        let (rows, partners): (Vec<u32>, Vec<&[u8]>) = pairs.unzip();
        let (rows, kinds) = (UInt32Array::from(rows), batch.changes());
        let kind_of = |pair: usize| ChangeKind::from_i8(kinds?.value(rows.value(pair) as usize));
        let is_new = |pair: usize| kind_of(pair).is_none_or(ChangeKind::is_addition);
        let column = |index: usize| self.column(index, batch, &rows, &partners);
        Ok(condition.matches(rows.len(), column, is_new, out)?.iter().collect())
    }

    /// Emits the results of one piece of the batch.
    fn emit(&self, current: &mut CurrentBatch, out: &mut dyn Output) -> Result<()> {
        let candidates = current.next_candidates(&self.cache, self.batch_rows);
        let mut matches = self.matches(&current.batch, &candidates, out)?.into_iter();
        let (mut rows, mut partners) = (Vec::new(), Vec::new());
        for Candidate { row, partner, is_last } in candidates {
            if let Some(partner) = partner.filter(|_| matches.next() == Some(true)) {
                current.has_partner = true;
                partners.push(partner);
            }
            if is_last && !std::mem::take(&mut current.has_partner) && self.keeps_unmatched {
                partners.push(self.codec.null_row());
            }
            rows.resize(partners.len(), row);
        }
        if rows.is_empty() {
            return Ok(());
        }
        let (batch, rows) = (&current.batch, UInt32Array::from(rows));
        let columns =
            (0..self.passed.len() + self.added.len()).map(|at| self.column(at, batch, &rows, &partners));
        let mut columns: Vec<ArrayRef> = columns.collect::<Result<_>>()?;
        if let Some(kinds) = batch.changes() {
            // One half of an update may have a partner and the other none.
            let is_addition = |row: &u32| {
                ChangeKind::from_i8(kinds.value(*row as usize)).is_none_or(ChangeKind::is_addition)
            };
            let kind =
                |row: &u32| if is_addition(row) { ChangeKind::Insert } else { ChangeKind::Delete } as i8;
            columns.push(Arc::new(arrow_array::Int8Array::from_iter_values(rows.values().iter().map(kind))));
        }
        out.emit(batch.with_records_of(RecordBatch::try_new(Arc::clone(&self.output), columns)?, &rows));
        Ok(())
    }
}

/// Some rows of a column. Mostly they are all of them, each once: then nothing is copied.
fn gather(column: &ArrayRef, rows: &UInt32Array) -> Result<ArrayRef> {
    let is_whole = rows.values().iter().copied().eq(0..column.len() as u32);
    Ok(if is_whole { Arc::clone(column) } else { take(column, rows, None)? })
}

impl Operator for Lookup {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let (keys, missing) = self.cache.look_up(&batch.records, self.clock.monotonic())?;
        for ids in missing.chunks(self.request_keys) {
            let keys = RecordBatch::try_new(Arc::clone(&self.key_schema), self.cache.columns_of(ids)?)?;
            self.requests.push(ids.to_vec(), keys);
        }
        self.counts = [self.counts[0] + keys.len(), self.counts[1] + missing.len()];
        self.gauges.set(metric::LOOKUP_ROWS, &[], self.counts[0] as f64);
        self.gauges.set(metric::LOOKUP_KEYS_ASKED, &[], self.counts[1] as f64);
        let widest = widest_row(&batch.records);
        self.current = Some(CurrentBatch { batch, keys, widest, row: 0, offset: 0, has_partner: false });
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        while let Some(answer) = self.requests.take_answer() {
            let (ids, found) = answer?;
            let rows = found.rows.project(&self.added)?;
            self.cache.put(&ids, &found.counts, &self.codec.pack(rows.columns(), rows.num_rows())?);
            if !found.bad.is_empty() {
                out.bad(found.bad);
            }
        }
        if !self.requests.is_empty() {
            return Ok(Progress::More);
        }
        let Some(mut current) = self.current.take() else { return Ok(Progress::Done) };
        self.emit(&mut current, out)?;
        if current.row < current.keys.len() {
            self.current = Some(current);
            return Ok(Progress::More);
        }
        self.cache.trim();
        Ok(Progress::Done)
    }

    fn spill(&mut self) -> Result<()> {
        self.cache.clear();
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.cache.size_bytes() + self.table.size_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::AsyncResume(slot) = request {
            *slot = Some(self);
        }
    }
}

impl AsyncResume for Lookup {
    fn poll_resumable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.requests.poll(context)
    }
}

#[cfg(test)]
mod tests;
