//! Provisional matches: `emit_early`. The operator calls it for the keys that have changed.
//!
//! The provisional matches of a key are those that it would have if its input ended with the rows that have
//! come. They are searched in a copy of its partition and compared with what was announced before. So the
//! changes always add up to the final result, and the final search needs to know nothing of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Int8Array, RecordBatch, StringArray, new_null_array};
use arrow_schema::{Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use weir_core::ChangeKind;
use weir_core::key_hash::hash_columns;
use weir_operator_api::Result;
use weir_state::row_codec::RowCodec;
use weir_state::{KeyIds, KeyedMemory};

use super::matcher::{Context, Ending, Found, Matcher};
use super::partition::{MatchId, Partition};
use super::program::Program;
use super::results::Results;
use super::state::Partitions;

/// The columns at the end of the output that say which match a row is, and what has become of it.
const ADDED_COLUMNS: usize = 3;

/// One row of the output: the key, the match, and the change.
type Change = (u32, MatchId, ChangeKind);

pub(super) struct Early {
    program: Arc<Program>,
    output: SchemaRef,
    /// Encodes the columns between the key and the added ones.
    codec: RowCodec,
}

impl Early {
    pub(super) fn new(program: Arc<Program>, output: &SchemaRef) -> Result<Self> {
        let own = program.pattern.partition.len()..output.fields().len() - ADDED_COLUMNS;
        let codec = RowCodec::new(&Schema::new(output.fields()[own].to_vec()))?;
        Ok(Early { program, output: output.clone(), codec })
    }

    /// The rows of final results. Those that were announced are updates.
    pub(super) fn confirm(
        &self,
        memory: &mut KeyedMemory<Partitions>,
        found: &Found,
        results: Results,
    ) -> Result<RecordBatch> {
        let change = |index: &usize| {
            let finding = &found.findings[*index];
            let partition = &mut memory.columns.partitions[finding.id as usize];
            let first = partition.row(finding.start);
            let id = (first.time, first.tie);
            let was_announced = partition.announced.remove(&id).is_some();
            (finding.id, id, if was_announced { ChangeKind::UpdateAfter } else { ChangeKind::Insert })
        };
        let changes: Vec<Change> = results.findings.iter().map(change).collect();
        self.records(&memory.keys, &changes, results.columns, true)
    }

    /// Brings what was announced of some keys up to date. `emit` gets about `rows_max` changes at a time.
    pub(super) fn announce(
        &self,
        (memory, ids): (&mut KeyedMemory<Partitions>, &[u32]),
        matcher: &mut Matcher,
        rows_max: usize,
        emit: &mut dyn FnMut(RecordBatch),
    ) -> Result<()> {
        let KeyedMemory { keys, columns: Partitions { partitions, values, .. }, .. } = memory;
        let (mut copies, mut added): (Vec<Partition>, _) = (Vec::new(), Vec::new());
        for (index, id) in (0u32..).zip(ids) {
            let mut copy = partitions[*id as usize].rewound();
            added.extend(
                std::mem::take(&mut copy.waiting)
                    .into_iter()
                    .map(|row| (index, copy.push(row, &self.program))),
            );
            partitions[*id as usize].announced.clear();
            copies.push(copy);
        }
        let context = Context { program: &self.program, values, clock: i64::MAX, is_provisional: true };
        // What fails is reported when it is final.
        let (mut found, mut bad) = (Found::default(), Vec::new());
        matcher.judge(&mut copies, &added, &context, &mut bad)?;
        let mut busy: Vec<u32> = (0..ids.len() as u32).collect();
        while !busy.is_empty() {
            found.reset(rows_max, &self.program);
            matcher.search(&mut copies, &mut busy, &context, &mut found)?;
            found.findings.retain(|finding| finding.ending == Ending::Match);
            let results = Results::new(&copies, &found, (&context, i64::MIN), &mut bad)?;
            let (mut changes, mut is_news) = (Vec::new(), Vec::new());
            for (index, hash) in results.findings.iter().zip(self.hashes(&results)?) {
                let finding = &found.findings[*index];
                let (key, copy) = (ids[finding.id as usize], &mut copies[finding.id as usize]);
                let id = (copy.row(finding.start).time, copy.row(finding.start).tie);
                let before = copy.announced.remove(&id);
                partitions[key as usize].announced.insert(id, hash);
                changes.push((
                    key,
                    id,
                    if before.is_some() { ChangeKind::UpdateAfter } else { ChangeKind::Insert },
                ));
                is_news.push(before != Some(hash));
            }
            if is_news.contains(&true) {
                emit(filter_record_batch(
                    &self.records(keys, &changes, results.columns, false)?,
                    &is_news.into(),
                )?);
            }
        }
        let undone = ids.iter().zip(&copies).flat_map(|(key, copy)| withdrawals(*key, &copy.announced));
        for changes in undone.collect::<Vec<Change>>().chunks(rows_max) {
            emit(self.records(keys, changes, self.nothing(changes.len()), false)?);
        }
        Ok(())
    }

    fn hashes(&self, results: &Results) -> Result<Vec<u64>> {
        let mut hashes = Vec::new();
        if !results.columns.is_empty() {
            let rows = self.codec.encode_columns(&results.columns)?.try_into_binary()?;
            hash_columns(&[Arc::new(rows)], &mut hashes)?;
        }
        hashes.resize(results.findings.len(), 0);
        Ok(hashes)
    }

    /// The columns of withdrawn matches.
    fn nothing(&self, len: usize) -> Vec<ArrayRef> {
        let measures = self.output.fields().iter().skip(self.program.pattern.partition.len());
        let nulls =
            measures.take(self.program.measures.len()).map(|field| new_null_array(field.data_type(), len));
        let is_timeout =
            self.program.pattern.emits_timeouts.then(|| Arc::new(BooleanArray::from(vec![false; len])) as _);
        nulls.chain(is_timeout).collect()
    }

    fn records(
        &self,
        keys: &KeyIds,
        changes: &[Change],
        own: Vec<ArrayRef>,
        is_final: bool,
    ) -> Result<RecordBatch> {
        let mut columns = keys.columns_of(&changes.iter().map(|(key, ..)| *key).collect::<Vec<_>>())?;
        let name = |(key, (time, tie), _): &Change| format!("{:016x}-{time}-{tie}", keys.hash_of(*key));
        columns.extend(own);
        columns.push(Arc::new(StringArray::from_iter_values(changes.iter().map(name))));
        columns.push(Arc::new(BooleanArray::from(vec![is_final; changes.len()])));
        columns.push(Arc::new(Int8Array::from_iter_values(changes.iter().map(|(.., kind)| *kind as i8))));
        Ok(RecordBatch::try_new(self.output.clone(), columns)?)
    }
}

fn withdrawals(key: u32, announced: &BTreeMap<MatchId, u64>) -> impl Iterator<Item = Change> {
    announced.keys().map(move |id| (key, *id, ChangeKind::Delete))
}
