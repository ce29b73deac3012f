//! Gathers the operators of the job that a script becomes. Tables and the planner add to it. It gives each
//! operator a uid that depends on names in the script, so that state is found again after a change.

use std::collections::{BTreeMap, BTreeSet};

pub use weir_connector_spec::{text, texts};
use weir_core::Value;
use weir_graph::SubmittedOperator;
use weir_graph::limits::OPERATORS_MAX;

use crate::catalog::{Origin, Table};
use crate::limits::too_many_operators;
use crate::problem::{Position, Result, SqlProblem};

/// What the uid of a source is followed by in that of the step which cuts its times.
pub const PRECISION_SUFFIX: &str = "-precision-project";

/// Most bytes of a uid that a name of the script may take.
const STEM_BYTES_MAX: usize = 120;

/// A declared table that a job reads.
#[derive(Clone, Debug)]
pub struct ReadTable {
    /// Its name.
    pub name: String,
    /// Its physical and metadata columns, also those that the job does not read.
    pub columns: Vec<String>,
}

/// The operators of a job so far.
#[derive(Clone, Debug, Default)]
pub struct JobBuilder {
    /// The operators, each after its inputs.
    pub operators: Vec<SubmittedOperator>,
    /// Which place of the script each operator stands for, by uid.
    pub positions: BTreeMap<String, Position>,
    /// Which option of a table a setting comes from, by uid and path of the setting: the words that begin a
    /// problem with it, and its place. The empty path stands for all other settings.
    pub origins: BTreeMap<(String, String), (String, Position)>,
    /// The operators whose rows are sorted. Who reads only such rows has one subtask, and keeps their order.
    pub sorted: BTreeSet<String>,
    /// The aggregates and rankings of its queries whose results update.
    pub summaries: BTreeSet<String>,
    /// By the uid of a source or lookup, the table that it reads.
    pub read_tables: BTreeMap<String, ReadTable>,
    /// Options of its tables that do not do what they do in Flink.
    pub warnings: Vec<SqlProblem>,
}

impl JobBuilder {
    /// Adds an operator and returns its uid: `<owner>-<kind>`, with a number from the second one on. The
    /// owner is the table or view that it belongs to.
    pub fn add<'a>(
        &mut self,
        (owner, position): (&str, Position),
        kind: &str,
        inputs: &[&str],
        settings: impl IntoIterator<Item = (&'a str, Value)>,
    ) -> String {
        let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let stem: String = owner.chars().map(plain).take(STEM_BYTES_MAX).collect();
        let numbered =
            |number| if number == 1 { format!("{stem}-{kind}") } else { format!("{stem}-{kind}-{number}") };
        // Numbers are given without gaps, so bisection finds the first free one.
        let (mut taken, mut free) = (0_usize, self.positions.len() + 1);
        while taken + 1 < free {
            let middle = taken.midpoint(free);
            *(if self.positions.contains_key(&numbered(middle)) { &mut taken } else { &mut free }) = middle;
        }
        let uid = numbered(free);
        self.positions.insert(uid.clone(), position);
        let is_sorted = matches!(inputs, [only] if self.sorted.contains(*only));
        self.sorted.extend(is_sorted.then(|| uid.clone()));
        self.operators.push(SubmittedOperator {
            uid: uid.clone(),
            kind: kind.to_owned(),
            parallelism: is_sorted.then_some(1),
            inputs: inputs.iter().map(|input| (*input).to_owned()).collect(),
            settings: settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        });
        uid
    }

    /// Adds the project that cuts the times of a source to their precision, and returns its uid. That has a
    /// form of its own, so that no other step changes its number with a precision.
    pub(crate) fn add_precision(&mut self, source: &str, position: Position, items: Vec<String>) -> String {
        let uid = format!("{source}{PRECISION_SUFFIX}");
        self.positions.insert(uid.clone(), position);
        self.operators.push(SubmittedOperator {
            uid: uid.clone(),
            kind: "project".to_owned(),
            parallelism: None,
            inputs: vec![source.to_owned()],
            settings: [("columns".to_owned(), texts(items))].into(),
        });
        uid
    }

    /// Notes which table a source or lookup reads.
    pub(crate) fn note_read(&mut self, uid: &str, table: &Table) {
        let is_stored = |origin: &Origin| matches!(origin, Origin::Physical | Origin::Metadata { .. });
        let stored = table.columns.iter().filter(|declared| is_stored(&declared.origin));
        let columns = stored.map(|declared| declared.column.name.clone()).collect();
        self.read_tables.insert(uid.to_owned(), ReadTable { name: table.name.clone(), columns });
    }

    /// Adds a warning, unless the job has it: a table may be read several times.
    pub(crate) fn warn(&mut self, warning: SqlProblem) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Refuses the job at the place of its first operator that is one too many.
    pub(crate) fn check_size(&self) -> Result<()> {
        let Some(operator) = self.operators.get(OPERATORS_MAX) else { return Ok(()) };
        let position = self.positions.get(&operator.uid).copied().unwrap_or_default();
        Err(too_many_operators(position, "they are used up here"))
    }
}

/// A setting that is a duration, in the largest unit that says it exactly.
pub fn duration(us: i64) -> Value {
    let units =
        [("d", 86_400_000_000), ("h", 3_600_000_000), ("min", 60_000_000), ("s", 1_000_000), ("ms", 1_000)];
    let (unit, size) = units.into_iter().find(|(_, size)| us % size == 0).unwrap_or(("us", 1));
    Value::Text(format!("{} {unit}", us / size))
}
