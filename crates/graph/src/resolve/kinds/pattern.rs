//! Types the conditions and measures of a pattern operator.

use arrow_schema::Schema;
use weir_core::batch::event_time_index;

use super::{Context, TypedOperator};
use crate::pattern::Pattern;
use crate::pattern::automaton::Automaton;
use crate::pattern::navigation::Formulas;

impl Context<'_> {
    pub(super) fn pattern(&self, pattern: &Pattern) -> Option<TypedOperator> {
        let schema = self.schema();
        // The problem of a pattern that cannot be read was recorded with its settings.
        if pattern.variables.is_empty() {
            return None;
        }
        if let Err(reason) = Automaton::new(&pattern.term, pattern.preference) {
            self.settings.problem("pattern", reason);
        }
        let keys = self.keys("partition", &pattern.partition, 0);
        let orders = pattern.order_by.iter().filter_map(|item| self.order_item("order_by", item));
        let mut reads: Vec<String> = orders.map(|item| item.column).collect();
        let type_of = |sql: &str, schema: &Schema| Ok(self.catalog.expression(sql, schema)?.data_type);
        let report = |(field, reason): (String, String)| self.settings.problem(&field, reason);
        let formulas = Formulas::new(pattern, schema, &type_of)
            .map_err(|problems| problems.into_iter().for_each(report))
            .ok()?;
        reads.extend(keys?.iter().map(|key| key.name().clone()));
        reads.extend(event_time_index(schema).map(|index| schema.field(index).name().clone()));
        let mut typed = self.known(formulas.output_schema(pattern, schema))?;
        typed.parallelism_max = pattern.partition.is_empty().then_some(1);
        Some(typed.reading(reads.into_iter().chain(formulas.reads)))
    }
}
