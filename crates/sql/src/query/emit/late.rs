//! Writes `<table>$late`. The columns that it reads travel with the rows of the table, as values that the
//! plan does not know, up to the operators that can find them late. Without that, the late rows of an
//! operator would have only the columns that it needs, and behind a union nobody would know their table.

use std::collections::BTreeMap;

use super::stream::Stream;
use super::{Emitter, Step};
use crate::problem::{Result, SqlProblem};
use crate::query::formula::{all_of, truth};
use crate::query::plan::{Items, LATE_SIGN};
use crate::scalar::{Scalar, null};
use crate::sql_type::SqlType;
use crate::tables;

/// What the names of these values begin with.
pub(super) const LATE: &str = "$late.";

/// The values that a stream carries for the late rows of one table.
#[derive(Clone, Default)]
pub(super) struct LateValues {
    /// The name of the value of each column.
    pub(super) columns: BTreeMap<String, String>,
    /// Where there are other rows too, the name of a value that is true for those of this table.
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

    /// Changes have become rows with this sign. A table of changes shows it among its late rows. Of another
    /// table only the rows that are added are its own: one that is taken back has been judged before.
    pub(super) fn sign_late(&self, stream: &mut Stream, sign: &str) {
        let sign = stream.values[sign].clone();
        for (table, late) in &mut stream.late_of {
            let name = format!("{LATE}[{table}]{LATE_SIGN}");
            let value = if self.plan.catalog.tables.get(table).is_some_and(tables::source_changes) {
                late.columns.entry(LATE_SIGN.to_owned()).or_insert(name.clone());
                sign.clone()
            } else {
                let is_added = Scalar::template("({} > 0)", &[&sign], SqlType::Boolean, false);
                let is_own = late.mark.replace(name.clone()).map(|mark| &stream.values[&mark]);
                all_of(is_own.into_iter().chain([&is_added]))
            };
            stream.values.insert(name, value);
        }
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
        for output in &mut outputs {
            // The late rows of a temporal join have none.
            output.values.entry(LATE_SIGN.to_owned()).or_insert_with(|| null(&SqlType::BigInt));
        }
        Ok(if outputs.len() == 1 { outputs.remove(0) } else { self.union(step, outputs) })
    }
}
