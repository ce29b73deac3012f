//! Makes decisions of what the rules did for a batch, and compares shadows with the active versions (pure).
//! Few rules fire for few rows, so the work per row follows the hits, not the number of rules.

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::{
    ArrayRef, Float64Array, Int64Array, ListArray, RecordBatch, RecordBatchOptions, StringArray, StructArray,
    TimestampMicrosecondArray, UInt32Array,
};
use arrow_buffer::{BooleanBuffer, OffsetBuffer};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take_arrays;
use weir_core::batch::event_time_type;
use weir_graph::rules::{DIFFERENCES, fired_fields};
use weir_operator_api::{JsonRows, Result};

use super::running::{Outcome, Running};

/// What the rules did for one batch.
pub(super) struct Decisions<'a> {
    events: &'a RecordBatch,
    running: &'a [Running],
    /// One per version that runs.
    outcomes: &'a [Outcome],
    actions: &'a [String],
    /// The active versions that fired, by row, with their positions in `running`.
    hits: Vec<(u32, usize)>,
    /// Where the hits of each row begin, and where the last ones end.
    starts: Vec<i32>,
    /// Some active version counts for the row.
    is_decided: BooleanBuffer,
}

/// An event for which a shadow, or the active version of its rule, has fired.
pub(super) struct Difference {
    row: u32,
    /// The position of the shadow in `running`.
    pub(super) shadow: usize,
    /// Its position in [`DIFFERENCES`].
    pub(super) kind: usize,
}

impl<'a> Decisions<'a> {
    pub(super) fn new(
        events: &'a RecordBatch,
        running: &'a [Running],
        outcomes: &'a [Outcome],
        actions: &'a [String],
    ) -> Self {
        let (mut hits, mut is_decided) = (Vec::new(), BooleanBuffer::new_unset(events.num_rows()));
        let mut starts = vec![0; events.num_rows() + 1];
        for (at, outcome) in outcomes.iter().enumerate().filter(|(at, _)| !running[*at].is_shadow()) {
            hits.extend(outcome.fired.set_indices_u32().map(|row| (row, at)));
            is_decided = &is_decided | &outcome.applies;
        }
        hits.sort_unstable();
        hits.iter().for_each(|(row, _)| starts[*row as usize + 1] += 1);
        (1..starts.len()).for_each(|row| starts[row] += starts[row - 1]);
        Decisions { events, running, outcomes, actions, hits, starts, is_decided }
    }

    /// The active versions that fired for a row.
    fn fired_for(&self, row: usize) -> impl Iterator<Item = &'a Running> {
        let (hits, running) =
            (&self.hits[self.starts[row] as usize..self.starts[row + 1] as usize], self.running);
        hits.iter().map(move |(_, at)| &running[*at])
    }

    /// Of these the one with the most severe action, then the greatest score, then the first id.
    fn deciding(&self, row: usize) -> Option<&'a Running> {
        let weight = |running: &Running| (running.severity, running.rule.score);
        self.fired_for(row).reduce(|best, next| if weight(next) > weight(best) { next } else { best })
    }

    fn action_of(&self, row: usize, deciding: Option<&Running>) -> Option<&'a str> {
        let actions = self.actions;
        self.is_decided.value(row).then(|| actions[deciding.map_or(0, |running| running.severity)].as_str())
    }

    /// One decision per event.
    pub(super) fn records(&self, schema: &SchemaRef, revision: i64) -> Result<RecordBatch> {
        let rows = 0..self.events.num_rows();
        let deciding: Vec<Option<&Running>> = rows.clone().map(|row| self.deciding(row)).collect();
        let score = |row| self.fired_for(row).fold(0.0, |sum, running| sum + running.rule.score);
        let added: [ArrayRef; 7] = [
            Arc::new(StringArray::from_iter(rows.clone().map(|row| self.action_of(row, deciding[row])))),
            Arc::new(Float64Array::from_iter_values(rows.clone().map(score))),
            Arc::new(StringArray::from_iter(deciding.iter().map(|best| best.map(|best| &best.rule.id)))),
            Arc::new(Int64Array::from_iter(deciding.iter().map(|best| best.map(|best| best.rule.version)))),
            self.fired()?,
            Arc::new(self.skipped()),
            Arc::new(Int64Array::from_value(revision, rows.len())),
        ];
        let columns = self.events.columns().iter().cloned().chain(added).collect();
        Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
    }

    fn fired(&self) -> Result<ArrayRef> {
        let fired = || self.hits.iter().map(|(_, at)| &self.running[*at]);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(fired().map(|running| &running.rule.id))),
            Arc::new(Int64Array::from_iter_values(fired().map(|running| running.rule.version))),
            Arc::new(StringArray::from_iter_values(fired().map(|running| &self.actions[running.severity]))),
            Arc::new(Float64Array::from_iter_values(fired().map(|running| running.rule.score))),
            Arc::new(self.values(&self.hits)?),
        ];
        let item = Arc::new(Field::new_list_field(DataType::Struct(fired_fields()), true));
        let hits = Arc::new(StructArray::try_new(fired_fields(), columns, None)?);
        Ok(Arc::new(ListArray::try_new(item, OffsetBuffer::new(self.starts.clone().into()), hits, None)?))
    }

    /// For each pair of a row and a version: the values that the version has read, as a JSON object.
    fn values(&self, pairs: &[(u32, usize)]) -> Result<StringArray> {
        let mut order: Vec<usize> = (0..pairs.len()).collect();
        order.sort_by_key(|pair| pairs[*pair].1);
        let (mut lines, mut places) = (Vec::new(), vec![0..0; pairs.len()]);
        for of_version in order.chunk_by(|a, b| pairs[*a].1 == pairs[*b].1) {
            let rows = UInt32Array::from_iter_values(of_version.iter().map(|pair| pairs[*pair].0));
            let mut start = lines.len();
            let read = self.read_by(pairs[of_version[0]].1, &rows)?;
            JsonRows::new(read.schema_ref()).write(&read, &mut lines)?;
            // Line ends in texts are escaped.
            for (pair, line) in of_version.iter().zip(lines[start..].split(|byte| *byte == b'\n')) {
                places[*pair] = start..start + line.len();
                start += line.len() + 1;
            }
        }
        Ok(StringArray::from_iter_values(
            places.into_iter().map(|place| String::from_utf8_lossy(&lines[place])),
        ))
    }

    /// What a version has read of some rows. A pattern adds where the match began that ends there.
    fn read_by(&self, version: usize, rows: &UInt32Array) -> Result<RecordBatch> {
        let (running, matches) = (&self.running[version], &self.outcomes[version].matches);
        let read =
            self.outcomes[version].widened.as_ref().unwrap_or(self.events).project(running.columns())?;
        let mut fields = read.schema_ref().fields().to_vec();
        let mut columns = take_arrays(read.columns(), rows, None)?;
        if running.rule.pattern.is_some() {
            let at = |row: &u32| Some(matches[matches.binary_search_by_key(row, |(row, _)| *row).ok()?].1);
            let found = || rows.values().iter().map(at);
            let starts = TimestampMicrosecondArray::from_iter(found().map(|found| Some(found?.start)));
            let counts = Int64Array::from_iter(found().map(|found| Some(i64::from(found?.event_count))));
            let starts: ArrayRef = Arc::new(starts.with_data_type(event_time_type()));
            for (name, column) in [("match.start", starts), ("match.events", Arc::new(counts) as ArrayRef)] {
                fields.push(Arc::new(Field::new(name, column.data_type().clone(), true)));
                columns.push(column);
            }
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
    }

    /// For each row the ids of the active rules that should have run and did not.
    fn skipped(&self) -> StringArray {
        let active = self.running.iter().zip(self.outcomes).filter(|(running, _)| !running.is_shadow());
        let skipping: Vec<_> = active.filter(|(_, outcome)| outcome.skipped.count_set_bits() > 0).collect();
        if skipping.is_empty() {
            return StringArray::new_null(self.events.num_rows());
        }
        let (mut column, mut ids) = (StringBuilder::new(), String::new());
        for row in 0..self.events.num_rows() {
            ids.clear();
            for (running, _) in skipping.iter().filter(|(_, outcome)| outcome.skipped.value(row)) {
                ids.push(',');
                ids.push_str(&running.rule.id);
            }
            column.append_option(ids.get(1..));
        }
        column.finish()
    }

    /// The active versions of the rule of a shadow. They stand right before it.
    fn active_versions(&self, shadow: usize) -> impl Iterator<Item = usize> {
        (0..shadow).rev().take_while(move |at| self.running[*at].rule.id == self.running[shadow].rule.id)
    }

    /// The rows of the shadow output.
    pub(super) fn differences(&self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for (shadow, outcome) in
            self.outcomes.iter().enumerate().filter(|(at, _)| self.running[*at].is_shadow())
        {
            let none = BooleanBuffer::new_unset(self.events.num_rows());
            let active = self.active_versions(shadow).fold(none, |any, at| &any | &self.outcomes[at].fired);
            let has_run = &outcome.applies ^ &outcome.skipped;
            let rows = &(&active | &outcome.fired) & &has_run;
            differences.extend(rows.set_indices().map(|row| {
                let kind = match (outcome.fired.value(row), active.value(row)) {
                    (true, true) => 0,
                    (true, false) => 1,
                    (false, _) => 2,
                };
                Difference { row: row as u32, shadow, kind }
            }));
        }
        differences
    }

    pub(super) fn shadow_records(
        &self,
        schema: &SchemaRef,
        differences: &[Difference],
    ) -> Result<RecordBatch> {
        let shadows = || differences.iter().map(|found| &self.running[found.shadow].rule);
        let active_version = |found: &Difference| {
            let applies = |at: &usize| self.outcomes[*at].applies.value(found.row as usize);
            self.active_versions(found.shadow).find(applies).map(|at| self.running[at].rule.version)
        };
        let action =
            |found: &Difference| self.action_of(found.row as usize, self.deciding(found.row as usize));
        let shadow_action = |found: &Difference| {
            let (row, shadow) = (found.row as usize, &self.running[found.shadow]);
            let others = self.fired_for(row).filter(|other| other.rule.id != shadow.rule.id);
            let own = self.outcomes[found.shadow].fired.value(row).then_some(shadow);
            &self.actions[others.chain(own).map(|running| running.severity).max().unwrap_or(0)]
        };
        let pairs: Vec<(u32, usize)> = differences.iter().map(|found| (found.row, found.shadow)).collect();
        let added: [ArrayRef; 7] = [
            Arc::new(StringArray::from_iter_values(shadows().map(|rule| &rule.id))),
            Arc::new(Int64Array::from_iter_values(shadows().map(|rule| rule.version))),
            Arc::new(Int64Array::from_iter(differences.iter().map(active_version))),
            Arc::new(StringArray::from_iter_values(differences.iter().map(|found| DIFFERENCES[found.kind]))),
            Arc::new(StringArray::from_iter(differences.iter().map(action))),
            Arc::new(StringArray::from_iter_values(differences.iter().map(shadow_action))),
            Arc::new(self.values(&pairs)?),
        ];
        let rows = UInt32Array::from_iter_values(pairs.iter().map(|(row, _)| *row));
        let columns = take_arrays(self.events.columns(), &rows, None)?.into_iter().chain(added).collect();
        Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
    }
}
