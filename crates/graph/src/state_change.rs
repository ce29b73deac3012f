//! Checks whether a new plan can use the state of an old one. The coordinator calls it at submission, before
//! anything is deployed (pure).
//!
//! The columns of an operator's state follow from its settings and its input, and are matched by name.
//! Allowed changes are: aggregates and columns of stored rows that come, go or change places, a wider number
//! type ([`weir_core::widening`]), and settings that the state does not depend on. Anything else is a problem
//! with the operator, the setting or column, and the reason.
//!
//! That is the form of the state, which [`state_changes`] compares. [`verdicts`] also compares what it means:
//! where its columns come from, and by which way rows are taken back.
//!
//! Operators check the state again when they read it. They accept whatever was accepted here, except rows
//! with nulls in columns that must not be null.

use std::collections::BTreeMap;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_core::batch::{CHANGE_COLUMN, event_time_index};
use weir_core::data_type;
use weir_core::widening::{fits, row_changes};
use weir_core::{OperatorUid, Problem};

use crate::catalog::Catalog;
use crate::correction::Results;
use crate::descriptor::{OperatorKind, WindowAggregate, WindowTopN};
use crate::join::is_hidden;
use crate::notation::{self, Notation};
use crate::plan::{JobPlan, Phase, PlannedOperator, PlannedRole};
use crate::rules::Rules;
use crate::window::WindowSpec;

mod aggregates;
mod call;
mod correction;
mod coverage;
mod derived_ttl;
mod growth;
mod join;
mod keeping;
mod lifetimes;
mod lineage;
mod meaning;
mod moved;
mod outdated;
mod over;
mod padding;
mod pattern;
mod places;
mod process;
mod rewired;
mod span;
mod updating;
mod verdict;

pub(crate) use derived_ttl::{follow_feeders, is_from_feeder, requested_ttls};
pub use growth::{Growth, StateBounds, TtlInput, unbounded_state};
pub use keeping::{KeepingDefaults, keeping_defaults};
pub use lifetimes::short_lifetimes;
pub use lineage::family_of;
pub use moved::moved_step;
pub use padding::PaddedColumn;
pub use rewired::rewired;
pub use span::state_span;
pub use verdict::{
    LOCATING, NEW_UID, NEW_UIDS_BEFORE, NO_SUCH_UID, Verdict, operators_with_state, verdicts,
    verdicts_with_padding, without_advice,
};

/// Every reason why operators of `new` cannot use the state of the operators with the same uid in `old`.
///
/// Operators whose kind has changed are skipped: their whole state is rejected elsewhere.
pub fn state_changes(old: &JobPlan, new: &JobPlan, catalog: &dyn Catalog) -> Vec<Problem> {
    let before = stateful_operators(old);
    let notation = notation_of(lineage::is_generated(new));
    let mut problems = Vec::new();
    for (uid, new) in stateful_operators(new) {
        if let Some(old) = before.get(uid).filter(|old| old.kind == new.kind) {
            problems.extend(operator_changes(old, new, notation, catalog));
        }
    }
    problems
}

/// The built-in operators that may have state. A local phase has none.
fn stateful_operators(plan: &JobPlan) -> BTreeMap<&OperatorUid, &PlannedOperator> {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let stateful =
        operators.filter(|operator| operator.role == PlannedRole::Operator && operator.phase != Phase::Local);
    stateful.map(|operator| (&operator.uid, operator)).collect()
}

fn notation_of(is_generated: bool) -> Notation {
    if is_generated { Notation::Sql } else { Notation::JobFile }
}

fn operator_changes(
    old: &PlannedOperator,
    new: &PlannedOperator,
    notation: Notation,
    catalog: &dyn Catalog,
) -> Vec<Problem> {
    let uid = new.uid.as_str();
    let mut found = Changes { uid, notation, problems: Vec::new() };
    let read =
        |operator: &PlannedOperator| OperatorKind::read_planned(&operator.kind, uid, &operator.settings);
    match (read(old), read(new)) {
        (Ok(was), Ok(is)) => found.compare((&was, &old.inputs), (&is, &new.inputs), catalog),
        (Err(reason), _) | (_, Err(reason)) => {
            found.add("", format!("its settings cannot be read: {reason}"))
        }
    }
    found.corrections(old, new);
    found.problems
}

struct Changes<'a> {
    uid: &'a str,
    notation: Notation,
    problems: Vec<Problem>,
}

impl Changes<'_> {
    fn add(&mut self, field: &str, reason: String) {
        let (operator, field) = (self.uid.to_owned(), field.to_owned());
        self.problems.push(Problem { operator, field, reason, nearest: None });
    }

    /// A setting that the meaning of the state depends on.
    fn same<T: PartialEq>(&mut self, field: &str, was: &T, is: &T, spell: impl Fn(&T) -> String) {
        if was != is {
            self.differs(field, &spell(was), &spell(is));
        }
    }

    fn differs(&mut self, field: &str, was: &str, is: &str) {
        self.add(field, format!("the state was kept with {was}, the job has {is}; {NEW_UID}"));
    }

    fn duration(&mut self, field: &str, was: i64, is: i64) {
        self.same(field, &was, &is, |micros| notation::duration(*micros));
    }

    /// A duration that SQL writes as an `INTERVAL`.
    fn interval(&mut self, field: &str, was: i64, is: i64) {
        let notation = self.notation;
        self.same(field, &was, &is, |micros| notation.interval(*micros));
    }

    fn same_window(&mut self, was: WindowSpec, is: WindowSpec) {
        let notation = self.notation;
        self.same("window", &was, &is, |window| notation.window(*window));
    }

    fn compare(
        &mut self,
        (was, old): (&OperatorKind, &[SchemaRef]),
        (is, new): (&OperatorKind, &[SchemaRef]),
        catalog: &dyn Catalog,
    ) {
        use OperatorKind::*;
        let schemas = |input: usize| Some((old.get(input)?.as_ref(), new.get(input)?.as_ref()));
        let Some(first) = schemas(0) else { return };
        match (was, is) {
            (Window(was), Window(is)) => self.window((was, first.0), (is, first.1), catalog),
            (WindowJoin(was), WindowJoin(is)) => {
                self.same_window(was.window, is.window);
                self.same("join", &was.join_type, &is.join_type, |join| format!("{join:?}").to_lowercase());
                let keys =
                    [("left_key", &was.left_key, &is.left_key), ("right_key", &was.right_key, &is.right_key)];
                for (input, (field, was, is)) in keys.into_iter().enumerate() {
                    let Some(schemas) = schemas(input) else { continue };
                    self.keys(field, (was, is), schemas);
                    self.rows(schemas);
                }
            }
            (Join(was), Join(is)) => self.join((was, old), (is, new)),
            (WindowTopN(was), WindowTopN(is)) => {
                self.top_n(was, is);
                self.orders((&was.order_by, &is.order_by), first, catalog);
                self.rows(first);
            }
            (LastByKey(was), LastByKey(is)) => {
                self.keys("key", (&was.key, &is.key), first);
                self.orders((&was.order_by, &is.order_by), first, catalog);
            }
            (GroupAggregate(was), GroupAggregate(is)) => self.group_aggregate((was, is), first, catalog),
            (TopN(was), TopN(is)) => self.running_top_n((was, is), first, catalog),
            (UpsertByKey(was), UpsertByKey(is)) => self.upsert_by_key((was, is), first),
            (FinalRows(was), FinalRows(is)) => self.final_rows((was, is), first),
            (ChangeTime(was), ChangeTime(is)) => self.change_time((was, is), first),
            (FirstByKey(was), FirstByKey(is)) => {
                self.same("processing_time", &was.processing_time, &is.processing_time, bool::to_string);
                self.keys("key", (&was.key, &is.key), first);
                self.rows(first);
            }
            (Absence(was), Absence(is)) => {
                self.interval("timeout", was.timeout, is.timeout);
                self.same("processing_time", &was.processing_time, &is.processing_time, bool::to_string);
                self.keys("key", (&was.key, &is.key), first);
                self.rows(first);
            }
            (Over(was), Over(is)) => self.over((was, is), first, catalog),
            (Pattern(was), Pattern(is)) => self.pattern((was, is), first, catalog),
            (Rules(was), Rules(is)) if !was.partition.is_empty() => self.rules((was, is), first),
            (Geofence(was), Geofence(is)) => self.keys("key", (&was.key, &is.key), first),
            (Process(was), Process(is)) => self.process((was, is), first),
            (PythonProcess(was), PythonProcess(is)) if !was.key.is_empty() => {
                self.keys("key", (&was.key, &is.key), first);
                self.key_selector(&was.key_versions(), &is.key_versions());
            }
            (Quality(was), Quality(is)) => {
                if let (Some((was, _)), Some((is, _))) = (was.unique(), is.unique()) {
                    self.keys("rules.unique.key", (was, is), first);
                }
            }
            (QualityResults(was), QualityResults(is)) => self.same_window(was.window, is.window),
            (AppendOnly(was), AppendOnly(is)) => {
                let spell = |results: &Results| format!("{results:?}").to_lowercase();
                self.same("results", &was.results, &is.results, spell);
                self.duration("allowed_lateness", was.allowed_lateness, is.allowed_lateness);
                self.rows_by_key((&was.key, &is.key), first);
            }
            (KeptIds(was), KeptIds(is)) => self.keys("id", (&was.key(0), &is.key(0)), first),
            (LastRows(was), LastRows(is)) => self.rows_by_key((&was.key, &is.key), first),
            (Changelog(was), Changelog(is)) => self.rows_by_key((&was.key, &is.key), first),
            (NewestRows(was), NewestRows(is)) => self.rows_by_key((&was.key, &is.key), first),
            _ => {}
        }
    }

    /// No plan shows what a function in Python returns, so other code counts as another key.
    fn key_selector(&mut self, was: &[&str], is: &[&str]) {
        if let (Some(old), Some(new)) = (was.first(), is.first())
            // The declaration of the later program also holds for the way back.
            && !is.contains(old)
            && !was.contains(new)
        {
            let reason = format!(
                "its key function has changed, so rows could meet the state of other keys (if the keys are \
                 the same, set 'python.same-keys-as' to '{old}' in the program's configuration); {NEW_UID}"
            );
            self.add("key", reason);
        }
    }

    /// Columns of the history may come and go. Those that stay must hold what is kept.
    fn rules(&mut self, (was, is): (&Rules, &Rules), (old, new): (&Schema, &Schema)) {
        self.keys("partition", (&was.partition, &is.partition), (old, new));
        let (Some(was), Some(is)) = (&was.history, &is.history) else { return };
        let (old, new) = (was.schema(old), is.schema(new));
        new.fields().iter().for_each(|field| self.column("history_columns", field.name(), (&old, &new)));
    }

    fn rows_by_key(&mut self, keys: (&[String], &[String]), schemas: (&Schema, &Schema)) {
        self.keys("key", keys, schemas);
        self.rows(schemas);
    }

    fn top_n(&mut self, was: &WindowTopN, is: &WindowTopN) {
        self.same("partition", &was.partition, &is.partition, |columns| list(columns));
        self.same("limit", &was.limit, &is.limit, i64::to_string);
        self.same("rank", &was.rank, &is.rank, |rank| rank.name().to_owned());
    }

    /// The columns by which rows are partitioned and looked up: the same in the same order, with the same or
    /// wider types.
    fn keys(&mut self, field: &str, (was, is): (&[String], &[String]), (old, new): (&Schema, &Schema)) {
        if was != is {
            return self.same(field, &list(was), &list(is), String::clone);
        }
        is.iter().for_each(|name| self.column(field, name, (old, new)));
    }

    /// One column whose values are in state.
    fn column(&mut self, field: &str, name: &str, (old, new): (&Schema, &Schema)) {
        let type_in =
            |schema: &Schema| schema.field_with_name(name).ok().map(|column| column.data_type().clone());
        if let (Some(was), Some(is)) = (type_in(old), type_in(new)) {
            self.wider(field, &format!("the column '{name}'"), &was, &is);
        }
    }

    fn wider(&mut self, field: &str, what: &str, was: &DataType, is: &DataType) {
        if !fits(was, is) {
            let (was, is) = (data_type::name(was), data_type::name(is));
            self.add(
                field,
                format!("{what} is {was} in state and {is} in the job, which is neither the same nor wider"),
            );
        }
    }

    /// The columns by which rows are ordered; event time when none is given.
    fn orders(
        &mut self,
        (was, is): (&[String], &[String]),
        (old, new): (&Schema, &Schema),
        catalog: &dyn Catalog,
    ) {
        let read = |orders: &[String], schema: &Schema| -> Vec<(String, bool, Option<bool>)> {
            let event_time = event_time_index(schema).filter(|_| orders.is_empty());
            let event_time = event_time.map(|column| (schema.field(column).name().clone(), false, None));
            let item = |sql: &String| match catalog.order_item(sql, schema) {
                Ok(item) => (item.column, item.is_descending, item.nulls_first),
                Err(_) => (sql.clone(), false, None),
            };
            orders.iter().map(item).chain(event_time).collect()
        };
        let (was, is) = (read(was, old), read(is, new));
        let spell = |orders: &Vec<(String, bool, Option<bool>)>| {
            let item = |(column, descends, nulls_first): &(String, bool, Option<bool>)| {
                let nulls =
                    nulls_first.map_or("", |first| if first { " NULLS FIRST" } else { " NULLS LAST" });
                format!("{column}{}{nulls}", if *descends { " DESC" } else { "" })
            };
            list(&orders.iter().map(item).collect::<Vec<_>>())
        };
        self.same("order_by", &was, &is, spell);
        if was == is {
            is.iter().for_each(|(name, ..)| self.column("order_by", name, (old, new)));
        }
    }

    /// Whole rows in state.
    fn rows(&mut self, (old, new): (&Schema, &Schema)) {
        fn fields(schema: &Schema) -> impl Iterator<Item = &Field> + Clone {
            schema.fields().iter().map(AsRef::as_ref).filter(|field| !is_hidden(field.name()))
        }
        for (column, reason) in row_changes(fields(old), fields(new)) {
            self.add(&column, reason);
        }
        let names =
            |schema: &Schema| Vec::from_iter(schema.fields().iter().map(|field| field.name().clone()));
        self.none_replaced("inputs", "column", (&names(old), &names(new)));
    }

    /// What comes while another goes may be the same under a new name, or take its place in the result. It
    /// would start without values where there were some.
    fn none_replaced(&mut self, field: &str, what: &str, (was, is): (&[String], &[String])) {
        let only_in = |these: &[String], others: &[String]| {
            these.iter().find(|name| *name != CHANGE_COLUMN && !others.contains(name)).cloned()
        };
        if let Some((gone, added)) = only_in(was, is).zip(only_in(is, was)) {
            let reason = format!(
                "the {what} '{added}' would start empty in the place of '{gone}': if they have nothing to do \
                 with each other, add one and remove the other in separate changes"
            );
            self.add(field, reason);
        }
    }

    fn window(
        &mut self,
        (was, old): (&WindowAggregate, &Schema),
        (is, new): (&WindowAggregate, &Schema),
        catalog: &dyn Catalog,
    ) {
        self.same_window(was.window, is.window);
        self.duration("allowed_lateness", was.allowed_lateness, is.allowed_lateness);
        self.keys("key", (&was.key, &is.key), (old, new));
        self.aggregates((&was.aggregates, &is.aggregates), (old, new), catalog);
    }
}

fn list(columns: &[String]) -> String {
    format!("[{}]", columns.join(", "))
}

/// SQL in a normal form: without needless spaces, and in lower case outside of quotes.
fn normalized(sql: &str) -> String {
    let mut quote = None;
    let mut normalized = String::with_capacity(sql.len());
    let mut was_word = false;
    let mut has_gap = false;
    for character in sql.chars() {
        match quote {
            Some(end) => {
                normalized.push(character);
                quote = quote.filter(|_| character != end);
                was_word = false;
            }
            None if character.is_whitespace() => has_gap = true,
            None => {
                let is_word = character.is_alphanumeric() || character == '_';
                // A gap between two words keeps them apart.
                if has_gap && was_word && is_word {
                    normalized.push(' ');
                }
                quote = Some(character).filter(|character| matches!(character, '\'' | '"' | '`'));
                normalized.extend(character.to_lowercase());
                was_word = is_word;
                has_gap = false;
            }
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::normalized;

    #[test]
    fn spaces_and_case_do_not_matter_outside_of_quotes() {
        assert_eq!(normalized("SUM( price )  AS total"), normalized("sum(price) as\ttotal"));
        assert_ne!(normalized("sum(price) AS total"), normalized("sum(cost) AS total"));
        assert_ne!(
            normalized("count(*) FILTER (WHERE a = 'X y') AS n"),
            normalized("count(*) FILTER (WHERE a = 'x y') AS n")
        );
        assert_ne!(normalized("max(a b)"), normalized("max(ab)"));
    }
}
