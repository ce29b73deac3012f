//! Says of each operator with state whether the old state still means what the new plan takes it for (pure).
//!
//! | What has changed before an operator | Verdict |
//! |---|---|
//! | which appended rows reach it | restored: the change holds from now on; a risk if it emits updates |
//! | what a key, an ordering or the event time is | refused |
//! | what another column in state is | refused; a risk in a job file, if no row is taken back by its values |
//! | anything between it and the operator that updates its rows | refused: old rows would not be taken back |
//! | it has a new aggregate | a risk: it counts from now on; refused if it decides or takes back rows |
//! | its rows have a new column | restored: null in earlier rows; refused where that decides results |
//! | nothing, but an earlier change has added either | refused if that begins to decide results |
//! | the operator is new, and its input updates old rows | refused; a risk for a sink |
//!
//! A job file has more freedom because its author names the operators and the columns. SQL numbers them, so
//! there an equal name says nothing.

use std::collections::BTreeMap;

use arrow_schema::Field;
use weir_core::widening::fits;
use weir_core::{Changes, Inserts, Problem, Settings, SinkInput};

use super::call::new_code;
use super::coverage::{UnevenPair, new_uneven_pairs};
use super::derived_ttl::is_relay;
use super::growth::can_count_running_time;
use super::lineage::{Lineage, Step, Stream, family, is_finer};
use super::meaning::{Digest, Meaning, digest};
use super::outdated::{changed_location, outdated, rezoned_time};
use super::padding::{PaddedColumn, Reach, reach};
use super::places::{Unions, rivals};
use super::{notation_of, operator_changes};
use crate::catalog::Catalog;
use crate::descriptor::OperatorKind;
use crate::join::visible;
use crate::plan::{JobPlan, PlannedRole};

/// The advice for state that cannot be used. SQL puts its own in its place.
pub const NEW_UID: &str = "give the operator a new uid";
/// The advice for a new operator that would miss rows. SQL puts its own in its place.
pub const NEW_UIDS_BEFORE: &str = "give new uids to the operators that update its input";
/// Why no operator takes some state. SQL puts its own words in its place.
pub const NO_SUCH_UID: &str = "the job has no such uid;";
const UNDO: &str = "undo the change";
/// Begins the name that SQL gives to a key which is an expression. No script has that name.
const COMPUTED_KEY: &str = "$key";
/// After an earlier edit, the recomputed rows can differ from the kept ones. No plan shows such an edit.
const DROPS_ROWS: &str = "under 'table.exec.state.derived-ttl' it would drop its rows, which could then be \
    retracted with other values ('table.exec.state.changelog-ttl' bounds them without that)";
/// The settings by which connectors say where their data is.
pub const LOCATING: [&str; 14] = [
    "path",
    "brokers",
    "topic",
    "topic_pattern",
    "url",
    "uri",
    "hostname",
    "warehouse",
    "database",
    "database_name",
    "schema_name",
    "table",
    "table_name",
    "query",
];

/// What a restore means for one operator with state. Without any remark, it goes on as if the new job had
/// run from the start.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The uid of the operator.
    pub uid: String,
    /// Its kind.
    pub kind: String,
    /// Whether the old job has no state for it.
    pub is_new: bool,
    /// The aggregates that its state lacks.
    pub new_aggregates: Vec<String>,
    /// The columns that some of its stored rows lack. The next change is judged with them.
    pub padded: Vec<PaddedColumn>,
    /// Why its state, or what a sink has written, is not what the new plan would have made of earlier rows.
    pub outdated: Option<String>,
    /// Harmless changes, which hold from the restore on.
    pub notes: Vec<String>,
    /// What the user must be warned of.
    pub risks: Vec<Problem>,
    /// Why the restore is refused, and what to do.
    pub problems: Vec<Problem>,
}

/// The verdict on each source, sink and operator with state of `new`, if it restores the state of `old`.
pub fn verdicts(old: &JobPlan, new: &JobPlan, catalog: &dyn Catalog) -> Vec<Verdict> {
    verdicts_with_padding(old, &[], new, catalog)
}

/// As [`verdicts`], if the changes that led to `old` have left these [`Verdict::padded`].
pub fn verdicts_with_padding(
    old: &JobPlan,
    padded: &[PaddedColumn],
    new: &JobPlan,
    catalog: &dyn Catalog,
) -> Vec<Verdict> {
    let old = Lineage::with_padding(old, padded, catalog);
    let lineage = Lineage::of(new, Some(&old), catalog);
    let mut verdicts = judged(&old, &lineage, catalog);
    for step in &lineage.steps {
        let Some(cause) = new_code(step, &old) else { continue };
        let changed = Lineage::with_other_results(new, Some(&old), catalog, Some(step.operator.uid.as_str()));
        for (verdict, other) in verdicts.iter_mut().zip(judged(&old, &changed, catalog)) {
            if let (true, Some(problem)) = (verdict.problems.is_empty(), other.problems.into_iter().next()) {
                let advice = problem.reason.rfind(UNDO).map_or("", |start| &problem.reason[start..]);
                let reason = format!("{cause}; otherwise {advice}");
                verdict.problems.push(Problem { reason, ..problem });
            }
        }
    }
    verdicts
}

/// The cause alone, from the reason of one of [`Verdict::problems`].
pub fn without_advice(reason: &str) -> &str {
    reason.split_once(&format!("; {UNDO}")).map_or(reason, |(cause, _)| cause)
}

fn judged(old: &Lineage<'_>, new: &Lineage<'_>, catalog: &dyn Catalog) -> Vec<Verdict> {
    let rivals = rivals(old, new);
    let uneven_pairs = new_uneven_pairs(old, new);
    let judge = |step: &Step<'_>| {
        let (uid, kind) = (step.operator.uid.to_string(), step.operator.kind.clone());
        let verdict = Verdict { uid, kind, padded: step.padded.clone(), ..Verdict::default() };
        let mut judge = Judge { old, new, rivals: &rivals, uneven_pairs: &uneven_pairs, step, verdict };
        match old.restored_by(step.operator) {
            Some(before) => judge.restored(before, catalog),
            None if is_relay(step.operator) => judge.refuse_to_drop_rows(),
            None => judge.added(),
        }
        Verdict { outdated: outdated(step, old, new), ..judge.verdict }
    };
    let gets_results =
        |step: &Step<'_>| old.restored_by(step.operator).is_some_and(|of| of.keeping().is_some());
    let drops_rows = |step: &Step<'_>| {
        is_relay(step.operator) && old.step(step.operator.uid.as_str()).is_some_and(Step::has_state)
    };
    new.steps
        .iter()
        .filter(|step| step.has_state() || gets_results(step) || drops_rows(step))
        .map(judge)
        .collect()
}

/// The operators that [`verdicts`] would judge, by uid and kind.
pub fn operators_with_state(plan: &JobPlan, catalog: &dyn Catalog) -> Vec<(String, String)> {
    let steps = Lineage::of(plan, None, catalog).steps.into_iter().filter(Step::has_state);
    steps.map(|step| (step.operator.uid.to_string(), step.operator.kind.clone())).collect()
}

struct Judge<'a> {
    old: &'a Lineage<'a>,
    new: &'a Lineage<'a>,
    rivals: &'a BTreeMap<&'a str, &'a str>,
    uneven_pairs: &'a [UnevenPair],
    /// Of the new plan.
    step: &'a Step<'a>,
    verdict: Verdict,
}

impl Judge<'_> {
    fn problem(&self, field: &str, reason: String) -> Problem {
        let reason = self.with_key_expressions(reason);
        Problem { operator: self.verdict.uid.clone(), field: field.to_owned(), reason, nearest: None }
    }

    /// Puts the expressions of computed keys in the place of their names.
    fn with_key_expressions(&self, mut text: String) -> String {
        let steps = self.old.restored_by(self.step.operator).into_iter().chain([self.step]);
        let columns = steps.flat_map(|step| &step.inputs).flat_map(|input| input.columns.iter());
        let mut expressions: BTreeMap<&str, &str> = BTreeMap::new();
        for (name, meaning) in columns.filter(|(name, _)| self.is_computed_key(name)) {
            let expression = expressions.entry(name.as_str()).or_insert(&meaning.text);
            if **expression != *meaning.text {
                *expression = "an expression";
            }
        }
        // `$key10` goes before `$key1`.
        for (name, expression) in expressions.into_iter().rev() {
            text = text.replace(name, expression);
        }
        text
    }

    fn is_computed_key(&self, name: &str) -> bool {
        self.new.is_generated && name.starts_with(COMPUTED_KEY)
    }

    fn refuse(&mut self, field: &str, reason: &str) {
        let reason = reason.strip_suffix(NEW_UID).map_or(reason, |rest| rest.trim_end_matches([';', ' ']));
        let advice = match (self.verdict.is_new, self.needs_old_rows()) {
            (true, _) => NEW_UIDS_BEFORE.to_owned(),
            (false, true) => format!("{NEW_UID} and {NEW_UIDS_BEFORE}"),
            (false, false) => NEW_UID.to_owned(),
        };
        let reason =
            format!("{reason}; {UNDO}, or {advice} and pass --allowNonRestoredState [state-incompatible]");
        self.verdict.problems.push(self.problem(field, reason));
    }

    fn refuse_to_drop_rows(&mut self) {
        let reason = format!(
            "{DROPS_ROWS}; {UNDO}, or {NEW_UIDS_BEFORE} and pass --allowNonRestoredState [state-incompatible]"
        );
        self.verdict.problems.push(self.problem("", reason));
    }

    fn has_old_updates(&self) -> bool {
        self.step.inputs.iter().any(|input| input.has_old_updates)
    }

    /// Whether it would be wrong without state, since its input updates rows that it has never seen. A sink,
    /// and what only gives changes another form, would just lack the rows that do not change.
    fn needs_old_rows(&self) -> bool {
        use OperatorKind::*;
        let is_passing = matches!(
            self.step.kind,
            Sink | LastRows(_) | FinalRows(_) | Changelog(_) | NewestRows(_) | UpsertByKey(_)
        );
        let computes_again = matches!(self.step.kind, Call(_) | Lookup(_)) && self.step.keeping().is_some();
        self.has_old_updates() && !is_passing && !computes_again
    }

    fn warn(&mut self, reason: String) {
        self.verdict.risks.push(self.problem("", reason));
    }

    fn note(&mut self, note: String) {
        let note = self.with_key_expressions(note);
        if !self.verdict.notes.contains(&note) {
            self.verdict.notes.push(note);
        }
    }

    fn added(&mut self) {
        use OperatorKind::*;
        self.verdict.is_new = true;
        let gap = "it is new, and of its updating input it gets only the rows that change from now on";
        if self.needs_old_rows() {
            self.refuse("", &format!("{gap}, so its results would be wrong"));
        } else if self.has_old_updates() && matches!(self.step.kind, Sink | LastRows(_) | FinalRows(_)) {
            self.warn(gap.to_owned());
        }
        if self.step.kind == Source {
            self.repeated_rows();
        }
    }

    /// A new source in the place of one that has read the same data.
    fn repeated_rows(&mut self) {
        let source = self.step.operator;
        let is_replaced = |old: &Step<'_>| {
            old.operator.kind == source.kind
                && self.new.step(old.operator.uid.as_str()).is_none()
                && LOCATING.iter().all(|name| old.operator.settings.get(*name) == source.settings.get(*name))
        };
        let reads = |step: &Step<'_>, uid: &str| step.inputs.iter().any(|input| input.sources.contains(uid));
        let gets_rows_again = |step: &&Step<'_>| {
            let Some(before) = self.old.restored_by(step.operator) else { return false };
            let mut replaced = self.old.steps.iter().filter(|old| is_replaced(old));
            reads(step, source.uid.as_str()) && replaced.any(|old| reads(before, old.operator.uid.as_str()))
        };
        if let Some(reader) = self.new.steps.iter().find(gets_rows_again) {
            self.warn(format!(
                "it reads from its configured start, while '{}' keeps its state: rows that were read under \
                 the source's old name count twice. To go on from its positions, keep that name",
                reader.operator.uid
            ));
        }
    }

    fn restored(&mut self, before: &Step<'_>, catalog: &dyn Catalog) {
        let step = self.step;
        if let Some(other) = self.changed_places_with(before) {
            let reason = format!(
                "it has changed places with {other}, and would get the wrong state: such steps are told \
                 apart by their order"
            );
            return self.refuse("", &reason);
        }
        if let Some(other) = self.rivals.get(step.operator.uid.as_str()) {
            let both = match *other == step.operator.uid.as_str() {
                true => "its two inputs".to_owned(),
                false => format!("it and '{other}'"),
            };
            return self.refuse("", &may_have_changed_places(&both));
        }
        if step.operator.role == PlannedRole::Operator {
            let notation = notation_of(self.new.is_generated);
            for problem in operator_changes(before.operator, step.operator, notation, catalog) {
                self.refuse(&problem.field, &problem.reason);
            }
        }
        if before.operator.counts_running_time() && step.has_state() && !can_count_running_time(step) {
            self.refuse("", "its rows are dated by running time, and it now needs event time");
        }
        if step.kind == OperatorKind::Source {
            self.location(before);
            self.zone(before);
        }
        if before.keeping().is_some() {
            return self.kept_results(before);
        }
        for side in 0..step.inputs.len().min(before.inputs.len()) {
            if self.verdict.problems.is_empty() && self.is_same_input(before, side) {
                self.event_time(before, side);
                self.held_columns(before, side);
                self.added_columns(before, side, catalog);
                self.lasting_padding(before, side);
                self.dropped_columns(before, side);
            }
        }
        if step.operator.role == PlannedRole::Operator && before.rule != step.rule {
            self.note("its new settings hold from now on".to_owned());
        }
        self.deciding_columns();
        self.uneven_quotients();
        self.added_results(before);
    }

    /// This step or a later one may choose, match or order rows by a column that its restored rows lack.
    fn deciding_columns(&mut self) {
        // A job that has run with such a decision must still be able to restart.
        let is_as_before = |reader: &Step<'_>| {
            let before = self.old.step(reader.operator.uid.as_str());
            before.is_some_and(|before| before.rule == reader.rule && before.deciding_lack.is_some())
        };
        let readers = self.new.steps.iter().filter(|step| !is_as_before(step));
        let decisions = readers.filter_map(|step| Some((step, step.deciding_lack.as_ref()?)));
        let mut own = decisions.filter(|(_, lack)| lack.uid == self.step.operator.uid.as_str());
        if let Some((reader, lack)) = own.next().filter(|_| self.verdict.problems.is_empty()) {
            let what = match lack.is_aggregate {
                true => format!("its state lacks the earlier rows of the aggregate '{}'", lack.column),
                false => format!("its stored rows lack the column '{}'", lack.column),
            };
            self.refuse(
                "",
                &format!("{what}, on which the results of '{}' would depend", reader.operator.uid),
            );
        }
    }

    /// Two of its aggregates may meet in a quotient for the first time, with different rows behind them.
    fn uneven_quotients(&mut self) {
        let own = self.uneven_pairs.iter().find(|pair| pair.step == self.step.operator.uid.as_str());
        if let Some(pair) = own.filter(|_| self.verdict.problems.is_empty()) {
            let [one, other] = &pair.aggregates;
            let reason = format!(
                "a mean, a variance or another result that divides would read '{one}' and '{other}', which \
                 may have counted different rows"
            );
            self.refuse("", &reason);
        }
    }

    /// Aggregates and other columns that it computes, and did not before.
    fn added_results(&mut self, before: &Step<'_>) {
        use OperatorKind::*;
        let step = self.step;
        if !step.has_totals() {
            let is_computed =
                |name: &&String| !step.inputs.iter().any(|input| input.columns.contains_key(*name));
            let added = step.output.columns.keys().filter(|name| !before.output.columns.contains_key(*name));
            for name in added.filter(is_computed).filter(|_| !step.inputs.is_empty()) {
                self.note(format!("'{name}' is new and starts empty"));
            }
            return;
        }
        let [had, has] = [before, step].map(Step::aggregates);
        for name in has.into_iter().filter(|name| !had.contains(name)) {
            if step.inputs[0].updates.is_some() && !matches!(step.kind, Over(_)) {
                let reason = format!("the new aggregate '{name}' would take back rows that it never counted");
                self.refuse("aggregates", &reason);
            } else if self.verdict.problems.is_empty() {
                self.warn(format!(
                    "the new aggregate '{name}' starts empty, and has only the rows from now on"
                ));
            }
            self.note(format!("'{name}' is new and starts empty"));
            self.verdict.new_aggregates.push(name);
        }
    }

    /// Data may have moved, so another place is no reason to refuse. The values may hold secrets.
    fn location(&mut self, before: &Step<'_>) {
        if let Some(name) = changed_location(before, self.step) {
            self.warn(format!(
                "its '{name}' has changed, and it goes on from the positions that it has there. If this is \
                 other data, the state mixes both: to read it from its start, give the source a new uid (in \
                 SQL, the table a new name)"
            ));
        }
    }

    fn zone(&mut self, before: &Step<'_>) {
        if let Some(path) = rezoned_time(before, self.step) {
            self.warn(format!(
                "it reads '{path}' in another zone than before, if its texts have no offset, and earlier \
                 rows keep their times: name the earlier zone in 'time_zones' (in SQL, \
                 'weir.source.time_zones'), or read all rows again"
            ));
        }
    }

    /// The results that a step has kept must be its own, and be found again.
    fn kept_results(&mut self, before: &Step<'_>) {
        let step = self.step;
        let Some((was, is)) = before.kept_results().zip(step.kept_results()) else {
            return self.refuse("", "it has kept the results of updating rows, and would no longer do so");
        };
        if !self.is_same_input(before, 0) {
            return;
        }
        if before.rule != step.rule {
            return self.refuse("", "its kept results are those of another function, table or argument");
        }
        let are_same = |old: &[String], new: &[String]| {
            let (from, to) = (&before.inputs[0], &step.inputs[0]);
            let is_same = |(old, new): (&String, &String)| {
                let types = [(before, old), (step, new)]
                    .map(|(of, name)| of.operator.inputs[0].field_with_name(name).map(Field::data_type));
                let meanings = from.columns.get(old).zip(to.columns.get(new));
                matches!(types, [Ok(old), Ok(new)] if fits(old, new))
                    && meanings
                        .is_some_and(|(old, new)| !new.is_finer && is_same_column((from, old), (to, new)))
            };
            old.len() == new.len() && old.iter().zip(new).all(is_same)
        };
        if !are_same(&was.key, &is.key) || !are_same(&was.compared, &is.compared) {
            let columns = [was.key, was.compared].concat().join(", ");
            return self.refuse("", &format!("it finds its kept results by [{columns}], which have changed"));
        }
        let [old, new] = [(before, was.row_width), (step, is.row_width)]
            .map(|(of, row_width)| visible(&of.operator.output)[row_width..].to_vec());
        if old.len() != new.len()
            || old.iter().zip(&new).any(|(old, new)| !fits(old.data_type(), new.data_type()))
        {
            self.refuse("", "its kept results have other columns or types than it now gives");
        }
    }

    /// Another step of its family, or its other input, has the rows that it had, or had those that it has.
    /// To each of the two that would look like another filter.
    fn changed_places_with(&self, before: &Step<'_>) -> Option<String> {
        let (was, is) = (subject(before), subject(self.step));
        if was == is {
            return None;
        }
        if let ([old_left, old_right], [left, right]) = (&before.inputs[..], &self.step.inputs[..])
            && (left.rows, right.rows) == (old_right.rows, old_left.rows)
        {
            return Some("its own other input".to_owned());
        }
        let own = family(self.step.operator).filter(|_| self.new.is_generated)?;
        let has_moved = |(from, to): (&Lineage<'_>, &Lineage<'_>), rows: Digest| {
            let is_other = |step: &&Step<'_>| {
                family(step.operator) == Some(own)
                    && subject(step) == rows
                    && to.restored_by(step.operator).is_none_or(|there| subject(there) != rows)
            };
            from.steps.iter().find(is_other).map(|step| format!("'{}'", step.operator.uid))
        };
        has_moved((self.old, self.new), is).or_else(|| has_moved((self.new, self.old), was))
    }

    /// Whether an input goes on with the rows in state, so that their columns are to be compared.
    fn is_same_input(&mut self, before: &Step<'_>, side: usize) -> bool {
        use OperatorKind::*;
        let (was, is) = (&before.inputs[side], &self.step.inputs[side]);
        let is_output = matches!(self.step.kind, Sink | LastRows(_) | NewestRows(_));
        if was.updates != is.updates {
            let may_start_anew = is_output || was.updates.is_none() && !self.new.is_generated;
            if is.has_old_updates || !may_start_anew {
                let reason = "its input updates rows, and now comes from another step or through another \
                              filter, so earlier rows would not be taken back as they were added";
                self.refuse("", reason);
                return false;
            }
            self.warn(
                "its input starts anew, so the rows that it got before are never taken back".to_owned(),
            );
            return !is_output;
        }
        // A source with a new uid takes the place of the old one, as after a topic was created again.
        let is_known = is.sources.iter().any(|source| self.old.step(source).is_some());
        if !is_output && is_known && was.sources.is_disjoint(&is.sources) {
            let [was, is] = [was, is].map(|of| Vec::from_iter(of.sources.iter().cloned()).join(", "));
            self.refuse("", &format!("its state has rows of {was}, and it now reads {is}"));
            return false;
        }
        if (!is_output || is.updates.is_some()) && was.united_count == is.united_count {
            let (old, new) = (Unions::before(was, self.old), Unions::before(is, self.new));
            if let Some(name) = new.exchanged_column(&old) {
                self.refuse(
                    "",
                    &format!("the branches of its input have exchanged their values of '{name}'"),
                );
                return false;
            }
            if new.has_rivals(&old) {
                self.refuse("", &may_have_changed_places("two branches of its input"));
                return false;
            }
        }
        // SQL moves a filter on the result before the step where it can, so the plan does not show which one
        // the script has.
        if was.filters != is.filters && self.step.output.updates.is_some() && !is_output {
            let reason = "a filter before it has changed, and earlier rows stay as the old one chose them: \
                          its results can go on updating rows that the new filter leaves out, and lack \
                          earlier rows that it lets pass";
            self.warn(reason.to_owned());
        }
        let differs = |(name, meaning): (&String, &Meaning)| {
            was.columns.get(name).is_none_or(|old| old.digest != meaning.digest)
        };
        if was.rows != is.rows || self.step.kind == Sink && is.columns.iter().any(differs) {
            self.note("it gets other rows from now on".to_owned());
        }
        true
    }

    /// Under the same name, it is one of the held columns.
    fn event_time(&mut self, before: &Step<'_>, side: usize) {
        let (was, is) = (&before.inputs[side], &self.step.inputs[side]);
        if let Some((from, to)) = before.time_column(side).zip(self.step.time_column(side))
            && from != to
            && let Some((old, new)) = was.columns.get(from).zip(is.columns.get(to))
            && !is_same_column((was, old), (is, new))
        {
            let change = format!("its event time was {} and is now {}", old.text, new.text);
            self.refuse("", &format!("{change}, so what it has kept would get another meaning"));
        }
    }

    fn held_columns(&mut self, before: &Step<'_>, side: usize) {
        let (was, is) = (&before.inputs[side], &self.step.inputs[side]);
        let (changes, held) = (Changes::of(&self.step.operator.inputs[side]), before.held_columns(side));
        let mut keys = before.key_columns(side);
        keys.extend(changes.keys().and_then(|keys| keys.first()).into_iter().flatten().map(String::as_str));
        let is_taken_back = is.updates.is_some() && !matches!(changes, Changes::Upsert { .. });
        let (distinct, schemas) =
            (before.distinct_columns(side), [before, self.step].map(|of| &of.operator.inputs[side]));
        for name in &held {
            let Some((old, new)) = was.columns.get(*name).zip(is.columns.get(*name)) else { continue };
            let is_compared = keys.contains(name) || distinct.contains(name) || is_taken_back;
            if is_compared && (new.is_finer || is_finer(name, schemas[0], schemas[1])) {
                let reason = format!(
                    "'{name}' came from a FLOAT and now comes from a DOUBLE, so a number such as 0.1 would \
                     no longer equal its earlier value"
                );
                self.refuse("", &reason);
                continue;
            }
            if is_same_column((was, old), (is, new)) {
                continue;
            }
            let what = if keys.contains(name) { "key" } else { "column" };
            let subject = match self.is_computed_key(name) {
                true => "a key".to_owned(),
                false => format!("the {what} '{name}'"),
            };
            let change = match old.text == new.text {
                true if old.precision != new.precision => {
                    format!(
                        "{subject} comes from times whose precision was {} and is now {}",
                        old.precision, new.precision
                    )
                }
                true => format!("{subject} ({}) now comes from another step or input", old.text),
                false => format!("{subject} was {} and is now {}", old.text, new.text),
            };
            let is_swapped =
                || held.iter().any(|other| was.columns.get(*other).is_some_and(|of| of.digest == new.digest));
            if self.new.is_generated || keys.contains(name) || is_taken_back || is_swapped() {
                self.refuse("", &format!("{change}, so what it has kept would get another meaning"));
            } else {
                self.warn(format!("{change}; earlier rows keep their old values"));
            }
        }
    }

    /// An input with padded rows must not become a table that all later rows meet, as by losing its TTL.
    fn lasting_padding(&mut self, before: &Step<'_>, side: usize) {
        let step = self.step;
        let becomes_table = reach(step, side) == Reach::All && reach(before, side) != Reach::All;
        let padded = step.padded.iter().find(|column| column.input == Some(side));
        if let Some(column) = padded.filter(|_| becomes_table && self.verdict.problems.is_empty()) {
            let lack = format!("its stored rows lack the column '{}'", column.name);
            self.refuse("", &format!("{lack}, and would stay for all later rows to meet"));
        }
    }

    /// An operator drops a column from all its rows. A sink cannot reach those that it has written.
    fn dropped_columns(&mut self, before: &Step<'_>, side: usize) {
        if self.step.kind != OperatorKind::Sink || !self.step.keeps_rows() {
            return;
        }
        let (was, is) = (&before.inputs[side].columns, &self.step.inputs[side].columns);
        let is_kept = |old: &Meaning| is.values().any(|new| new.digest == old.digest);
        for (name, _) in was.iter().filter(|(name, old)| !is.contains_key(*name) && !is_kept(old)) {
            self.note(format!("earlier rows may keep the column '{name}' until they change"));
        }
    }

    /// A row that is taken back is found by all its values, so it must lack what the stored row lacks.
    fn added_columns(&mut self, before: &Step<'_>, side: usize, catalog: &dyn Catalog) {
        let (was, is) = (&before.inputs[side], &self.step.inputs[side]);
        let is_by_values = matches!(Changes::of(&self.step.operator.inputs[side]), Changes::Full { .. });
        if !self.step.keeps_rows() {
            return;
        }
        for (name, new) in is.columns.iter().filter(|(name, _)| !was.columns.contains_key(*name)) {
            let is_renamed = || was.columns.values().any(|old| old.digest == new.digest);
            if self.step.kind == OperatorKind::Sink && is_renamed() {
                continue;
            }
            if is_by_values && was.updates.is_some() && !new.is_padded {
                if is_keyed_sink(before, catalog) && is_keyed_sink(self.step, catalog) {
                    self.warn(format!("earlier rows get the column '{name}' only when they change"));
                    continue;
                }
                let reason =
                    format!("earlier rows lack the column '{name}', so they could not be taken back");
                self.refuse("", &reason);
                continue;
            }
            let lack = format!("its stored rows lack the column '{name}'");
            match reach(self.step, side) {
                Reach::Own => self.note(format!("'{name}' is null in earlier rows")),
                Reach::Partners => self.warn(format!(
                    "{lack}: it has values from now on, and is null where a later row meets one of the \
                     earlier rows"
                )),
                Reach::All => {
                    let reason = format!("{lack}, so it would be null for the later rows that they meet");
                    self.refuse("", &reason);
                }
            }
        }
    }
}

/// Whether it is a sink that applies retractions by the key of its input, so that upserts would do as well.
fn is_keyed_sink(step: &Step<'_>, catalog: &dyn Catalog) -> bool {
    let (sink, input) = (step.operator, &step.operator.inputs[0]);
    let (PlannedRole::Sink, Changes::Full { keys }) = (sink.role, Changes::of(input)) else { return false };
    let upserts = Changes::Upsert { keys, inserts: Inserts::MayReplace }.annotate(input);
    let settings = Settings::new(sink.uid.as_str(), &sink.settings);
    let takes = [input, &upserts].map(|rows| catalog.sink(&sink.kind, &settings, rows).map(|of| of.takes));
    takes == [Some(SinkInput::FullChanges), Some(SinkInput::AnyChanges)]
}

fn may_have_changed_places(both: &str) -> String {
    format!(
        "{both} have changed in different ways, and may have changed places: keep their order, and change \
         one of them per restore"
    )
}

/// The rows that a step is about.
fn subject(step: &Step<'_>) -> Digest {
    match step.operator.role {
        PlannedRole::Operator => digest(Vec::from_iter(step.inputs.iter().map(|input| input.rows))),
        PlannedRole::Source | PlannedRole::Sink => step.rule,
    }
}

/// A union may gain or lose branches, as a filter may let more or fewer rows pass.
fn is_same_column((was, old): (&Stream, &Meaning), (is, new): (&Stream, &Meaning)) -> bool {
    let (fewer, more) = if was.united_count < is.united_count { (old, new) } else { (new, old) };
    let is_among = |branch: &Digest| more.alternatives().binary_search(branch).is_ok();
    old.digest == new.digest
        || was.united_count != is.united_count && fewer.alternatives().iter().all(is_among)
}
