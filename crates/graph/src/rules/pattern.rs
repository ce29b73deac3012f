//! The pattern of a rule: its fields, and its automaton and conditions for the columns of a job (pure). The
//! syntax is that of the operator `pattern`, whose planning it uses.

use std::collections::BTreeMap;

use arrow_schema::Schema;
use weir_core::{Settings, Value};

use super::rule::sentence;
use super::{Rule, Rules};
use crate::pattern::Pattern;
use crate::pattern::automaton::Automaton;
use crate::pattern::navigation::{Condition, Formulas, TypeOf};

/// A key keeps at most one partial match per state, and an event tries each edge at most once. So these bound
/// the memory and the time that a rule can take.
const STATES_MAX: usize = 256;
const EDGES_MAX: usize = 2048;

/// The fields of a rule that is a pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct RulePattern {
    /// The pattern.
    pub text: String,
    /// The conditions of its variables, in which `:name` stands for a parameter.
    pub define: BTreeMap<String, String>,
    /// The last event of a match is less than this after its first: as it was written.
    pub within: String,
    /// The same. **Units**: microseconds.
    pub within_us: i64,
}

/// The pattern of a rule for the columns of a job.
#[derive(Clone, Debug)]
pub struct BoundPattern {
    /// Its states.
    pub automaton: Automaton,
    /// Each variable with its condition over one event; one without takes every event.
    pub variables: Vec<(String, Option<String>)>,
    /// As [`RulePattern::within_us`].
    pub within_us: i64,
}

impl RulePattern {
    /// Reads the fields, if the rule has a pattern. Problems are recorded in `settings`.
    pub(super) fn read(settings: &Settings<'_>) -> Option<RulePattern> {
        let Some(text) = settings.text("pattern") else {
            for field in ["define", "within"].into_iter().filter(|field| settings.get(field).is_some()) {
                settings.problem(field, "belongs to a 'pattern', and the rule has none");
            }
            return None;
        };
        let mut define = BTreeMap::new();
        if let Some(nested) = settings.nested("define") {
            let names = settings.get("define").and_then(Value::as_map).into_iter().flat_map(BTreeMap::keys);
            define.extend(names.map(|name| (name.clone(), nested.required_text(name))));
            settings.absorb(nested.finish());
        }
        let within_us = settings.required_duration("within").as_micros() as i64;
        let within = settings.get("within").and_then(Value::as_text).unwrap_or_default().to_owned();
        Some(RulePattern { text, define, within, within_us })
    }

    /// Its fields, with these conditions.
    pub(super) fn fields(&self, define: BTreeMap<String, String>) -> [(String, Value); 3] {
        let define = define.into_iter().map(|(name, sql)| (name, Value::Text(sql))).collect();
        let (text, within) = (self.text.as_str().into(), self.within.as_str().into());
        [("pattern", text), ("define", Value::Map(define)), ("within", within)]
            .map(|(name, value)| (name.to_owned(), value))
    }
}

impl Rules {
    /// The pattern of a rule for these events; `None` if it has none.
    ///
    /// **Errors**: a sentence for the author of the rule.
    pub fn pattern_of(
        &self,
        rule: &Rule,
        events: &Schema,
        type_of: TypeOf<'_>,
    ) -> Result<Option<BoundPattern>, String> {
        let Some(written) = &rule.pattern else { return Ok(None) };
        if self.partition.is_empty() {
            return Err("a pattern needs a key: give the rules operator a 'partition'".to_owned());
        }
        if weir_core::batch::event_time_index(events).is_none() {
            return Err("a pattern needs event time: put a watermark operator before the rules".to_owned());
        }
        let filled = written.define.iter().map(|(name, sql)| Ok((name.clone(), rule.filled(sql)?)));
        let mut fields = BTreeMap::from(written.fields(filled.collect::<Result<_, String>>()?));
        let partition = self.partition.iter().cloned().map(Value::Text).collect();
        fields.insert("partition".to_owned(), Value::List(partition));
        let settings = Settings::new("", &fields);
        let pattern = Pattern::read(&settings);
        let problems = settings.finish();
        if !problems.is_empty() {
            return Err(sentence(&problems));
        }
        let automaton = Automaton::new(&pattern.term, pattern.preference).ok().filter(is_small);
        let automaton = automaton.ok_or_else(|| {
            format!(
                "the pattern has more than {STATES_MAX} states or {EDGES_MAX} steps when it is written out; \
                 use smaller bounds, or a count of an `over` operator in a condition"
            )
        })?;
        let formulas = Formulas::new(&pattern, events, type_of).map_err(|problems| {
            problems.iter().map(|(field, reason)| format!("{field}: {reason}")).collect::<Vec<_>>().join("; ")
        })?;
        let variables = pattern.variables.into_iter().zip(formulas.conditions).map(of_one_event);
        let variables = variables.collect::<Result<_, _>>()?;
        Ok(Some(BoundPattern { automaton, variables, within_us: written.within_us }))
    }
}

fn is_small(automaton: &Automaton) -> bool {
    let edge_count: usize = automaton.states.iter().map(|state| state.edges.len()).sum();
    automaton.states.len() <= STATES_MAX && edge_count <= EDGES_MAX
}

fn of_one_event((name, condition): (String, Condition)) -> Result<(String, Option<String>), String> {
    match condition {
        Condition::Any => Ok((name, None)),
        Condition::Row(sql) => Ok((name, Some(sql))),
        _ => Err(format!(
            "define.{name}: a condition of a rule reads only the event that is tried; let an `over` operator \
             add what it needs of earlier ones, like lag(amount)"
        )),
    }
}
