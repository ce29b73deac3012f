//! Converts what a task restores before its operators see it (pure): their tables, and the rows in flight.

use std::collections::BTreeMap;

use arrow_schema::{Field, Schema};
use weir_connector_api::dead_letter::are_letters;
use weir_core::aggregate::OVERFLOWS;
use weir_core::{EventTime, KeyGroupRange, OperatorUid};
use weir_graph::PlannedOperator;
use weir_operators::migrate::TableMigration;
use weir_operators::rewind::Rewind;
use weir_state::StateTable;

use crate::error::TaskError;

/// The columns that the dead letters of 0.1 may lack.
const ADDED_TO_LETTERS: [&str; 4] = ["event_time", "failed_at", "job", "job_id"];

/// What happens to each restored table of a task's operators.
#[derive(Default)]
pub struct TableConversions(BTreeMap<OperatorUid, (TableMigration, Option<Rewind>)>);

impl TableConversions {
    /// For a task that owns `range`. `rewound` has the latest valid time of each operator whose watermark is
    /// rewound in this restore.
    pub fn new(
        planned: &[PlannedOperator],
        range: KeyGroupRange,
        key_group_count: u32,
        rewound: impl Fn(&OperatorUid) -> Option<EventTime>,
    ) -> Self {
        let of_operator = |operator: &PlannedOperator| {
            let migration = TableMigration::new(operator, range, key_group_count);
            let rewind = rewound(&operator.uid).map(|latest| Rewind::new(operator, latest));
            (operator.uid.clone(), (migration, rewind))
        };
        TableConversions(planned.iter().map(of_operator).collect())
    }

    /// Gives a table, or a part of one, today's form, and then rewinds it.
    ///
    /// **Errors**: columns that do not fit the job.
    pub fn apply(&self, uid: &OperatorUid, table: &mut StateTable) -> Result<(), TaskError> {
        let Some((migration, rewind)) = self.0.get(uid) else { return Ok(()) };
        migration.apply(table).map_err(|error| TaskError::of_operator(uid, &error))?;
        if let Some(rewind) = rewind {
            rewind.apply(table).map_err(|error| TaskError::of_operator(uid, &error))?;
        }
        Ok(())
    }
}

/// Whether rows in flight on an edge of this schema may have been stored without the column. It is null then.
/// The partial sums of 0.1 did not count their overflows.
pub(super) fn is_added_to_edge(schema: &Schema, column: &Field) -> bool {
    let name = column.name().as_str();
    name.ends_with(OVERFLOWS) || ADDED_TO_LETTERS.contains(&name) && are_letters(schema)
}
