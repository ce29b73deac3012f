//! Converts the tables that earlier releases stored to those that operators restore today (pure).
//!
//! A large table comes in parts, so a step sees some batches at a time. A step that changes a keyed table
//! must clear [`StateTable::offered`]: what an operator takes whole is not converted, and its rows follow.

use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Int64Array, RecordBatch};
use arrow_schema::{DataType, FieldRef, SchemaRef};
use arrow_select::filter::filter_record_batch;
use weir_core::KeyGroupRange;
use weir_graph::descriptor::{LAST_ROWS, RowsByKey};
use weir_graph::{OperatorKind, PlannedOperator};
use weir_operator_api::{OperatorError, Result};
use weir_state::layout::{Column, Layout, key_groups};
use weir_state::{StateScope, StateTable};

/// The table in which the file sink of 0.1 kept the last row of each key.
const SINK_TABLE: &str = "last-rows";

/// The conversions for one subtask of an operator.
pub struct TableMigration {
    sink_rows: Option<SinkRows>,
}

impl TableMigration {
    /// For the subtask that owns `range`.
    pub fn new(planned: &PlannedOperator, range: KeyGroupRange, key_group_count: u32) -> Self {
        let sink_rows = match (planned.kind == LAST_ROWS).then(|| planned.read_kind()).flatten() {
            Some(OperatorKind::LastRows(RowsByKey { key })) => {
                Some(SinkRows { key, schema: planned.output.clone(), range, key_group_count })
            }
            _ => None,
        };
        TableMigration { sink_rows }
    }

    /// Converts a table, or a part of one. One in today's form stays as it is.
    ///
    /// **Errors**: its columns do not fit the job.
    pub fn apply(&self, table: &mut StateTable) -> Result<()> {
        if let Some(sink_rows) = &self.sink_rows
            && (table.name.as_str(), table.version, table.scope) == (SINK_TABLE, 1, StateScope::Shared)
        {
            *table = sink_rows.keyed(table)?;
        }
        Ok(())
    }
}

/// Turns the plain rows of [`SINK_TABLE`], of which each subtask gets all, into the table of `last_rows`.
struct SinkRows {
    key: Vec<String>,
    schema: SchemaRef,
    range: KeyGroupRange,
    key_group_count: u32,
}

impl SinkRows {
    fn keyed(&self, table: &StateTable) -> Result<StateTable> {
        let key = self.key.iter().map(|name| self.schema.index_of(name)).collect::<Result<Vec<_>, _>>()?;
        let key_fields = key.iter().map(|column| self.schema.field(*column));
        let key_columns = Column::keys(key_fields.map(|field| (field.name().as_str(), field.data_type())));
        let own = [Column::new("version", DataType::Int64), Column::new("is-gone", DataType::Boolean)];
        let columns = key_columns.chain(own).chain(Column::rows(&self.schema));
        let layout = Layout::keyed(crate::last_rows::TABLE, columns.collect());
        let mut batches = Vec::new();
        for stored in &table.batches {
            let rows = self.in_columns_of_job(stored)?;
            let row_count = rows.num_rows();
            let mut columns = rows.project(&key)?.columns().to_vec();
            let groups = key_groups(&columns, row_count, self.key_group_count)?;
            let is_own = |group: &u32| Some((self.range.start..self.range.end).contains(group));
            let own_rows: BooleanArray = groups.iter().map(is_own).collect();
            columns.push(Arc::new(Int64Array::from_value(1, row_count)) as ArrayRef);
            columns.push(Arc::new(BooleanArray::from(vec![false; row_count])));
            columns.extend_from_slice(rows.columns());
            batches.push(filter_record_batch(&layout.keyed_batch(groups, columns)?, &own_rows)?);
        }
        Ok(layout.table(batches))
    }

    /// Matches the columns by their names.
    fn in_columns_of_job(&self, stored: &RecordBatch) -> Result<RecordBatch> {
        let column = |field: &FieldRef| {
            let name = field.name().clone();
            match field.is_nullable() && !self.key.contains(&name) {
                true => Column::optional(name, field.data_type().clone()),
                false => Column::new(name, field.data_type().clone()),
            }
        };
        let layout = Layout::shared(SINK_TABLE, self.schema.fields().iter().map(column).collect());
        let read = layout.read(stored);
        read.and_then(|read| Ok(RecordBatch::try_new(self.schema.clone(), read.columns)?)).map_err(|error| {
            let spell = |field: &FieldRef| {
                format!("{} {}", field.name(), weir_core::data_type::name(field.data_type()))
            };
            let found = Vec::from_iter(stored.schema_ref().fields().iter().map(spell)).join(", ");
            let message = format!(
                "the last row per key cannot be restored: table '{SINK_TABLE}' has the columns ({found})"
            );
            OperatorError::user("sink-state", message).because(error)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use weir_core::{EventTime, OutputTag, Value};
    use weir_graph::Phase;
    use weir_graph::plan::PlannedRole;
    use weir_testkit::{Runner, context, read_rows, schema};

    use super::*;

    const INPUT: &str = "k STRING, v BIGINT, __weir_change TINYINT NOT NULL";
    const OUTPUT: &str = "k STRING, v BIGINT";

    /// The result of `last_rows` in one of `parallelism` subtasks, after the sink's rows and a script.
    fn result(stored: RecordBatch, subtask: u32, parallelism: u32, script: &str) -> Result<Vec<String>> {
        let planned = PlannedOperator {
            uid: "out~last_rows".into(),
            kind: LAST_ROWS.to_owned(),
            role: PlannedRole::Operator,
            settings: BTreeMap::from([("key".to_owned(), Value::List(vec!["k".into()]))]),
            phase: Phase::Whole,
            inputs: vec![schema(INPUT)],
            output: schema(OUTPUT),
            projection: None,
            routes: Vec::new(),
        };
        let (mut context, clock) = context(vec![schema(INPUT)], schema(OUTPUT));
        context.key_groups = KeyGroupRange::of_subtask(subtask, parallelism, context.key_group_count);
        let mut table = StateTable::new("last-rows", 1, StateScope::Shared, vec![stored]);
        TableMigration::new(&planned, context.key_groups, context.key_group_count).apply(&mut table)?;
        let operator = crate::last_rows::create(&RowsByKey { key: vec!["k".to_owned()] }, &context)?;
        let mut runner = Runner::new(operator, &context, clock);
        runner.restore(vec![table], EventTime::MIN)?;
        if !script.is_empty() {
            runner.run(script);
        }
        runner.end();
        Ok(runner.recorder.rows(OutputTag::Main))
    }

    #[test]
    fn rows_that_the_sink_kept_are_taken_over() {
        let rows = read_rows(&schema(OUTPUT), "b 1\na 2\nc 3");
        assert_eq!(result(rows, 0, 1, "rows c 4 2").expect("the state fits"), ["a 2", "b 1", "c 4"]);
        let moved = read_rows(&schema("v BIGINT, k STRING"), "1 b\n2 a");
        assert_eq!(result(moved, 0, 1, "").expect("columns are known by their names"), ["a 2", "b 1"]);
        let other = read_rows(&schema("k STRING, w STRING"), "b x");
        let refused = result(other, 0, 1, "").expect_err("another column");
        assert_eq!(refused.code, "sink-state");
        assert!(refused.message.contains("has the columns (k STRING, w STRING)"), "{}", refused.message);
    }

    #[test]
    fn each_row_of_the_sink_goes_to_one_subtask() {
        let lines = Vec::from_iter((10..50).map(|number| format!("k{number} {number}")));
        let rows = read_rows(&schema(OUTPUT), &lines.join("\n"));
        let shares = [0, 1].map(|subtask| result(rows.clone(), subtask, 2, "").expect("the state fits"));
        assert!(shares.iter().all(|share| !share.is_empty()));
        let mut all = shares.concat();
        all.sort();
        assert_eq!(all, lines);
    }
}
