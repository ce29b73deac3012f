//! Finds where a column that restored rows lack would decide future results (pure).
//!
//! Such a column is null in those rows. It may be carried to a sink, where it is null in the results of
//! earlier rows. It must not choose, match or order rows, nor be null in the results of later ones.
//! An aggregate that has not counted the earlier rows is such a column, and so is a measure that reads one.
//! That holds for all later changes too. No plan shows such a column, so the job keeps a list of them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use weir_core::Value;
use weir_core::batch::is_changing;

use super::lineage::{INCIDENTAL, Step, Stream};
use super::meaning::{Lack, names_in};
use super::pattern::{columns_of_matches, read_from_matches};
use super::span::state_span;
use crate::catalog::Catalog;
use crate::descriptor::{JoinType, OperatorKind};
use crate::join::{JoinTiming, RIGHT};

/// Settings that describe something outside the job, so that their words are no columns of the input.
const FOREIGN: [&str; 2] = ["table", "function"];

/// A column that may be null or incomplete in the state of a step only because that state is older than it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PaddedColumn {
    /// The uid of the step.
    pub step: String,
    /// The input whose stored rows have the column; `None` for an aggregate, or a column of open matches.
    pub input: Option<usize>,
    /// Its name there.
    pub name: String,
    /// The state is whole once the step's watermark is so far beyond the newest one at the restore; `None` if
    /// it may never be. **Units**: microseconds.
    pub lifetime_us: Option<i64>,
}

/// Lacks by the names of their columns.
pub(super) type Lacks = BTreeMap<String, Rc<Lack>>;

/// Gives its lack to each column of `inputs` that an earlier change has padded in the step `uid`.
pub(super) fn mark_padded(uid: &str, inputs: &mut [Stream], padded: &[PaddedColumn]) {
    for column in padded.iter().filter(|column| column.step == uid) {
        let input = column.input.and_then(|input| inputs.get_mut(input));
        if let Some(meaning) = input.and_then(|input| input.columns.get_mut(&column.name)) {
            let lack = Lack { uid: uid.to_owned(), column: column.name.clone(), is_aggregate: false };
            meaning.lack.get_or_insert(Rc::new(lack));
        }
    }
}

/// What a step gathers from its rows, by name: its aggregates, or the columns of its open matches.
fn gathered(step: &Step<'_>, catalog: &dyn Catalog) -> BTreeSet<String> {
    match &step.kind {
        OperatorKind::Pattern(pattern) => columns_of_matches(pattern, &step.operator.inputs[0], catalog),
        _ => step.aggregates().into_iter().collect(),
    }
}

/// What a step has gathered without the earlier rows: since it has restored `old`, or as `padded` says.
pub(super) fn gathered_lacks(
    step: &Step<'_>,
    old: Option<&Step<'_>>,
    padded: &[PaddedColumn],
    catalog: &dyn Catalog,
) -> Lacks {
    let uid = step.operator.uid.as_str();
    let had = old.map(|old| gathered(old, catalog));
    let is_lacking = |name: &String| {
        had.as_ref().is_some_and(|had| !had.contains(name))
            || padded
                .iter()
                .any(|column| column.step == uid && column.input.is_none() && column.name == *name)
    };
    let is_aggregate = !matches!(step.kind, OperatorKind::Pattern(_));
    let lack = |column: String| (column.clone(), Rc::new(Lack { uid: uid.to_owned(), column, is_aggregate }));
    gathered(step, catalog).into_iter().filter(is_lacking).map(lack).collect()
}

/// Gives its lack to each aggregate or measure in the output. `inputs` are as the step's state has them.
pub(super) fn mark_results(step: &mut Step<'_>, inputs: &[Stream], gathered: &Lacks) {
    let mut lacks = gathered.clone();
    if let OperatorKind::Pattern(pattern) = &step.kind {
        let lack_of = |column: &String| {
            let of_input = inputs.first().and_then(|input| input.columns.get(column)?.lack.as_ref());
            of_input.or(gathered.get(column)).cloned()
        };
        let of_measure = |sql: &String| {
            let names = names_in(sql);
            let (name, read) = names.split_last()?;
            Some((name.clone(), read.iter().find_map(lack_of)?))
        };
        lacks = pattern.measures.iter().filter_map(of_measure).collect();
    }
    for (name, lack) in lacks {
        if let Some(meaning) = step.output.columns.get_mut(&name) {
            meaning.lack.get_or_insert(lack);
        }
    }
}

/// For how long a step keeps a row; `None` if that has no bound.
fn span(step: &Step<'_>) -> Option<i64> {
    match &step.kind {
        OperatorKind::Watermark(strategy) => Some(strategy.max_out_of_orderness),
        OperatorKind::Pattern(pattern) => {
            // The rows before a match are kept for as long as their key has no others.
            let texts = pattern.conditions.iter().flatten().chain(&pattern.measures);
            let looks_back =
                texts.flat_map(|sql| names_in(sql)).any(|name| name.eq_ignore_ascii_case("prev"));
            pattern.within.filter(|_| !looks_back)
        }
        kind => state_span(kind, &step.operator.settings),
    }
}

/// The spans of a step and of those on the longest way to it. `earlier` has all of those. One without a bound
/// counts nothing: it never forgets its own padded columns, and hands them on at each restore.
pub(super) fn summed_span(step: &Step<'_>, earlier: &[Step<'_>]) -> i64 {
    let senders = step.inputs.iter().filter_map(|input| earlier.get(input.sender?));
    let longest = senders.map(|sender| sender.summed_span).max().unwrap_or(0);
    longest.saturating_add(span(step).unwrap_or(0))
}

/// The padded columns of a step. Those of the steps before it count too: it stores or aggregates their nulls,
/// which stay if those steps lose their state. `inputs` are as its state has them.
pub(super) fn padded_columns(step: &Step<'_>, inputs: &[Stream], gathered: &Lacks) -> Vec<PaddedColumn> {
    let is_lacking =
        |name: &String| step.output.columns.get(name).is_some_and(|result| result.lack.is_some());
    let own = step.aggregates().into_iter().filter(is_lacking).chain(gathered.keys().cloned());
    let mut names = BTreeSet::from_iter(own.map(|name| (None, name)));
    if step.kind != OperatorKind::Sink && step.keeps_rows() {
        for (side, input) in inputs.iter().enumerate() {
            let lacking = input.columns.iter().filter(|(_, meaning)| meaning.lack.is_some());
            names.extend(lacking.map(|(name, _)| (Some(side), name.clone())));
        }
    }
    let lifetime_us = span(step).map(|_| step.summed_span);
    let column =
        |(input, name)| PaddedColumn { step: step.operator.uid.to_string(), input, name, lifetime_us };
    names.into_iter().map(column).collect()
}

/// A padded column that a step's rule reads. `inputs` are as its state has them.
pub(super) fn deciding_lack(
    step: &Step<'_>,
    inputs: &[Stream],
    gathered: &Lacks,
    catalog: &dyn Catalog,
) -> Option<Rc<Lack>> {
    let columns = inputs.iter().flat_map(|input| &input.columns);
    let mut padded = columns.filter_map(|(name, meaning)| Some((name, meaning.lack.as_ref()?)));
    let is_deciding = |name: &str| !INCIDENTAL.contains(&name) && !FOREIGN.contains(&name);
    let is_read = |column: &str| {
        step.operator.settings.iter().any(|(name, value)| is_deciding(name) && mentions(value, column))
    };
    let of_input = padded.find(|(column, _)| step.kind != OperatorKind::Sink && is_read(column));
    let of_matches = || match &step.kind {
        OperatorKind::Pattern(pattern) if !gathered.is_empty() => {
            let read = read_from_matches(pattern, &step.operator.inputs[0], catalog);
            read.iter().find_map(|name| gathered.get(name))
        }
        _ => None,
    };
    of_input.map(|(_, lack)| lack).or_else(of_matches).cloned()
}

/// Goes by words, so that it serves for all settings of all kinds. It may find too much, but misses nothing.
fn mentions(setting: &Value, column: &str) -> bool {
    match setting {
        Value::List(items) => items.iter().any(|item| mentions(item, column)),
        Value::Map(entries) => entries.values().any(|entry| mentions(entry, column)),
        other => other
            .as_text()
            .is_some_and(|text| text == column || names_in(text).iter().any(|name| name == column)),
    }
}

/// Which later results the restored rows of an input take part in.
#[derive(PartialEq, Eq)]
pub(super) enum Reach {
    /// Only their own.
    Own,
    /// Those of the later rows that they meet, as the events of a stream do.
    Partners,
    /// Those of all later rows: the input is a table that the other one is joined with.
    All,
}

/// A plan does not say which side of a `join` is the table. It is taken to be one that updates, and a right
/// one that never expires.
pub(super) fn reach(step: &Step<'_>, side: usize) -> Reach {
    let OperatorKind::Join(join) = &step.kind else { return Reach::Own };
    if side == RIGHT && matches!(join.join_type, JoinType::Semi | JoinType::Anti) {
        return Reach::Own;
    }
    match &join.timing {
        JoinTiming::Temporal { .. } if side == RIGHT => Reach::All,
        JoinTiming::Temporal { .. } => Reach::Own,
        JoinTiming::Regular { .. } if is_changing(&step.operator.inputs[side]) => Reach::All,
        JoinTiming::Regular { state_ttls } if side == RIGHT && state_ttls[side].is_none() => Reach::All,
        JoinTiming::Regular { .. } | JoinTiming::Interval { .. } => Reach::Partners,
    }
}
