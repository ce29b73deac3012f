//! Writes `<table>$late`. The columns that it reads travel with the rows of the table, as values that the
//! plan does not know, up to the first operator that can find them late. Without that, the late rows of an
//! operator would have only the columns that it needs, and behind a union nobody would know their table.

use std::collections::BTreeMap;

use super::stream::Stream;
use super::{Emitter, Step};
use crate::problem::{Result, SqlProblem};
use crate::query::formula::truth;
use crate::query::plan::Items;
use crate::scalar::null;

/// What the names of these values begin with.
pub(super) const LATE: &str = "$late.";

/// The values that a stream carries for the late rows of one table.
#[derive(Clone, Default)]
pub(super) struct LateValues {
    /// The name of the value of each column.
    pub(super) columns: BTreeMap<String, String>,
    /// Behind a union, the name of a value that is true for the rows of this table.
    pub(super) mark: Option<String>,
}

/// What a union of these streams carries for each table, and these values of each stream.
pub(super) fn united(inputs: &[Stream]) -> (BTreeMap<String, LateValues>, Vec<Items>) {
    let tables = inputs.iter().flat_map(|input| input.late_of.keys().map(move |table| (table, input)));
    let (mut carried, mut items) = (BTreeMap::new(), vec![Items::new(); inputs.len()]);
    for (table, example) in tables.collect::<BTreeMap<_, _>>() {
        // State may keep these names, so they do not depend on other tables.
        let mark = format!("{LATE}[{table}]");
        let (name_of, columns) =
            (|column: &String| format!("{mark}.{column}"), &example.late_of[table].columns);
        for (input, items) in inputs.iter().zip(&mut items) {
            let Some(own) = input.late_of.get(table) else {
                items.push((mark.clone(), null(&truth().sql_type)));
                items.extend(
                    columns.iter().map(|(column, of)| (name_of(column), null(&example.values[of].sql_type))),
                );
                continue;
            };
            items.push((mark.clone(), own.mark.as_ref().map_or_else(truth, |of| input.values[of].clone())));
            items.extend(own.columns.iter().map(|(column, of)| (name_of(column), input.values[of].clone())));
        }
        let columns = columns.keys().map(|column| (column.clone(), name_of(column))).collect();
        carried.insert(table.clone(), LateValues { columns, mark: Some(mark) });
    }
    (carried, items)
}

impl Emitter<'_> {
    /// Remembers that late rows of this input leave an operator, and stops carrying their values.
    pub(super) fn note_late(&mut self, input: &mut Stream, uid: &str) {
        for (table, LateValues { columns, mark }) in &input.late_of {
            let late = Stream {
                uid: format!("{uid}.late"),
                values: columns
                    .iter()
                    .map(|(column, of)| (column.clone(), input.values[of].clone()))
                    .collect(),
                conditions: mark.iter().map(|mark| input.values[mark].clone()).collect(),
                clock: input.clock.clone(),
                ..Stream::default()
            };
            self.late_outputs.push((table.clone(), late));
        }
        input.forget_late();
    }

    /// The rows of a table that operators have found late, once for each that has.
    pub(super) fn late(&mut self, table: &str, step: Step<'_>) -> Result<Stream> {
        let outputs = self.late_outputs.iter().filter(|(of, _)| of == table);
        let mut outputs: Vec<Stream> = outputs.map(|(_, output)| output.clone()).collect();
        if outputs.is_empty() {
            let reason = format!(
                "no operator of this job can find rows of '{table}' late: put this query into one \
                 STATEMENT SET with the query that has windows, deduplication or joins on its event time"
            );
            return Err(SqlProblem::new(self.place.1, reason));
        }
        Ok(if outputs.len() == 1 { outputs.remove(0) } else { self.union(step, outputs) })
    }
}
