//! The settings of `pattern`, which is SQL's `MATCH_RECOGNIZE`. The planner reads them to check and type a
//! job, workers read them again to build the operator. Nothing here knows rows or state (pure).
//!
//! ```text
//! term        the text of a pattern -> a tree
//! automaton   the tree -> states with ordered edges
//! navigation  conditions and measures -> plain expressions over what they read of a match
//! ```

pub mod automaton;
pub mod navigation;
pub mod term;
pub(crate) mod words;

use std::collections::BTreeMap;

use weir_core::Settings;
use weir_core::settings::nearest;

use term::{Term, VARIABLES_MAX};

/// Column that says whether a row stands for a partial match that has run out of time.
pub const IS_TIMEOUT: &str = "is_timeout";
/// Column that identifies a provisional match.
pub const MATCH_ID: &str = "match_id";
/// Column that says whether the watermark has confirmed a match.
pub const IS_FINAL: &str = "is_final";

const OPEN_MATCHES_DEFAULT: i64 = 100_000;
const KEPT_ROWS_DEFAULT: i64 = 1_000_000;

/// A set of variables: bit `n` stands for the variable with the index `n`.
pub type Variables = u64;

/// Settings of `pattern`. **Units**: durations in microseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern {
    /// Key columns; none for one sequence of all rows.
    pub partition: Vec<String>,
    /// How rows of equal event time are ordered; by arrival where this does not decide.
    pub order_by: Vec<String>,
    /// The pattern.
    pub term: Term,
    /// The names of its variables, in the order in which it names them first.
    pub variables: Vec<String>,
    /// Names for sets of variables.
    pub subsets: BTreeMap<String, Variables>,
    /// The condition of each variable; one without takes every row.
    pub conditions: Vec<Option<String>>,
    /// What is computed of a match: `expression AS name`.
    pub measures: Vec<String>,
    /// Which rows a match gives.
    pub rows: RowsPerMatch,
    /// Where the search goes on after a match.
    pub skip: Skip,
    /// The last row of a match is less than this after its first.
    pub within: Option<i64>,
    /// A key that has no row for this long begins anew; `None` is never.
    pub state_ttl: Option<i64>,
    /// Which of several matches with the same first row counts.
    pub preference: Preference,
    /// Whether partial matches that run out of time give rows.
    pub emits_timeouts: bool,
    /// Whether matches leave before the watermark has confirmed them.
    pub emits_early: bool,
    /// Most partial matches of one key.
    pub open_matches_max: usize,
    /// Most rows that are kept of one key.
    pub kept_rows_max: usize,
}

/// Which rows a match gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowsPerMatch {
    /// One.
    One,
    /// Each of its rows; an empty match gives the row at which it was found.
    All,
    /// Each of its rows; an empty match gives none.
    AllOmitEmpty,
    /// As `All`, and the rows that are in no match too.
    AllWithUnmatched,
}

/// Where the search goes on after a match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Skip {
    /// After its last row.
    PastLastRow,
    /// After its first row.
    ToNextRow,
    /// At the first row of these variables.
    ToFirst(Variables),
    /// At the last row of these variables.
    ToLast(Variables),
}

/// Which of several matches with the same first row counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Preference {
    /// The one that backtracking finds first.
    Standard,
    /// The one that is complete first, where a greedy loop keeps every row that it can take.
    Flink,
}

impl Pattern {
    /// Reads the settings. Problems are recorded in them.
    pub fn read(settings: &Settings<'_>) -> Pattern {
        let text = settings.required_text("pattern");
        let parsed = Term::parse(&text);
        if let (Err(error), true) = (&parsed, settings.has("pattern")) {
            settings.problem("pattern", format!("at character {}: {}", error.offset + 1, error.reason));
        }
        let (term, variables) = parsed.unwrap_or((Term::Sequence(Vec::new()), Vec::new()));
        let (within, state_ttl) = (duration(settings, "within"), duration(settings, "state_ttl"));
        let limit = |field: &str, default: i64| settings.integer(field, 1..=1 << 30).unwrap_or(default);
        let mut pattern = Pattern {
            partition: settings.texts("partition").unwrap_or_default(),
            order_by: settings.texts("order_by").unwrap_or_default(),
            term,
            conditions: vec![None; variables.len()],
            variables,
            subsets: BTreeMap::new(),
            measures: settings.texts("measures").unwrap_or_default(),
            rows: match settings.choice("rows", &["one", "all", "all_omit_empty", "all_with_unmatched"]) {
                Some("all") => RowsPerMatch::All,
                Some("all_omit_empty") => RowsPerMatch::AllOmitEmpty,
                Some("all_with_unmatched") => RowsPerMatch::AllWithUnmatched,
                _ => RowsPerMatch::One,
            },
            skip: Skip::PastLastRow,
            within,
            state_ttl: state_ttl.map(|ttl| ttl.max(within.unwrap_or(1))),
            preference: match settings.choice("preference", &["standard", "flink"]) {
                Some("flink") => Preference::Flink,
                _ => Preference::Standard,
            },
            emits_timeouts: settings.boolean("emit_timeout").unwrap_or(false),
            emits_early: settings.boolean("emit_early").unwrap_or(false),
            open_matches_max: limit("max_open_matches", OPEN_MATCHES_DEFAULT) as usize,
            kept_rows_max: limit("max_kept_rows", KEPT_ROWS_DEFAULT) as usize,
        };
        if pattern.variables.is_empty() {
            // What names variables would only repeat the problem of the pattern.
            ["subsets", "define", "after_match_skip"].into_iter().for_each(|field| settings.allow(field));
        } else {
            pattern.read_subsets(settings);
            pattern.read_conditions(settings);
            pattern.read_skip(settings);
        }
        pattern.check_combinations(settings);
        pattern
    }

    /// When a key whose newest row has this time begins anew. Without a TTL that is the end of the input.
    #[inline]
    pub fn expires_at(&self, newest: i64) -> i64 {
        self.state_ttl.map_or(i64::MAX, |ttl| newest.saturating_add(ttl))
    }

    /// Whether time ends all state of a key. `within` does not end what outlasts a match.
    pub(crate) fn has_bounded_state(&self) -> bool {
        let expressions = self.conditions.iter().flatten().chain(&self.measures);
        let mut written = expressions.flat_map(|expression| words::split(expression));
        let outlasts_matches =
            !self.partition.is_empty() && written.any(|word| word.is("prev") || word.is("match_number"));
        self.state_ttl.is_some() || (self.within.is_some() && !outlasts_matches)
    }

    /// All variables.
    pub fn all_variables(&self) -> Variables {
        Variables::MAX.checked_shr((VARIABLES_MAX - self.variables.len()) as u32).unwrap_or(0)
    }

    /// The variables that the name of a variable or of a subset stands for.
    pub fn variables_of(&self, name: &str) -> Option<Variables> {
        self.index_of(name).map(|index| 1 << index).or_else(|| self.subsets.get(name).copied())
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.variables.iter().position(|variable| variable == name)
    }

    fn unknown(&self, settings: &Settings<'_>, field: &str, name: &str) {
        let known = self.variables.join(", ");
        let near = nearest(name, self.variables.iter().map(String::as_str));
        settings.problem_near(field, format!("the pattern has no variable '{name}'; it has {known}"), near);
    }

    fn read_subsets(&mut self, settings: &Settings<'_>) {
        let Some(subsets) = settings.nested("subsets") else { return };
        for name in names_in(settings, "subsets") {
            if self.index_of(name).is_some() {
                subsets.problem(name, "is the name of a variable; a subset needs another one");
            }
            let mut variables = 0;
            for member in subsets.required_texts(name) {
                match self.index_of(&member) {
                    Some(index) => variables |= 1 << index,
                    None => self.unknown(&subsets, name, &member),
                }
            }
            self.subsets.insert(name.clone(), variables);
        }
        settings.absorb(subsets.finish());
    }

    fn read_conditions(&mut self, settings: &Settings<'_>) {
        let Some(define) = settings.nested("define") else { return };
        for name in names_in(settings, "define") {
            let condition = define.required_text(name);
            match self.index_of(name) {
                Some(index) => self.conditions[index] = Some(condition),
                None => self.unknown(&define, name, name),
            }
        }
        settings.absorb(define.finish());
    }

    fn read_skip(&mut self, settings: &Settings<'_>) {
        const FIELD: &str = "after_match_skip";
        let Some(text) = settings.text(FIELD) else { return };
        let words = words::split(&text);
        let begins = |keywords: &[&str], more: usize| {
            words.len() == keywords.len() + more && keywords.iter().zip(&words).all(|(is, word)| word.is(is))
        };
        let target = || {
            let name = words.last().and_then(words::Word::name).unwrap_or_default();
            self.variables_of(&name).unwrap_or_else(|| {
                self.unknown(settings, FIELD, &name);
                0
            })
        };
        self.skip = if begins(&["past", "last", "row"], 0) {
            Skip::PastLastRow
        } else if begins(&["to", "next", "row"], 0) {
            Skip::ToNextRow
        } else if begins(&["to", "first"], 1) {
            Skip::ToFirst(target())
        } else if begins(&["to", "last"], 1) || begins(&["to"], 1) {
            Skip::ToLast(target())
        } else {
            let known = "past last row, to next row, to first VARIABLE, to last VARIABLE";
            return settings.problem(FIELD, format!("'{text}' is not one of {known}"));
        };
    }

    fn check_combinations(&self, settings: &Settings<'_>) {
        if self.emits_timeouts && self.within.is_none() {
            settings.problem("emit_timeout", "needs 'within': the time after which a match has run out");
        }
        if self.emits_early && self.rows != RowsPerMatch::One {
            settings.problem("emit_early", "gives one row per match; leave it out to get all rows");
        }
        if self.emits_early && !self.order_by.is_empty() {
            let reason = "takes rows of equal event time in the order of arrival; leave out 'order_by'";
            settings.problem("emit_early", reason);
        }
        if self.rows == RowsPerMatch::AllWithUnmatched && (self.emits_timeouts || self.term.excludes()) {
            let reason = "unmatched rows go neither with timeouts nor with exclusion; leave one of them out";
            settings.problem("rows", reason);
        }
        if self.rows == RowsPerMatch::One && self.measures.is_empty() && self.partition.is_empty() {
            settings.problem("measures", "a match would have no columns; name at least one measure");
        }
    }
}

fn duration(settings: &Settings<'_>, field: &str) -> Option<i64> {
    settings.has(field).then(|| settings.required_duration(field).as_micros() as i64)
}

fn names_in<'a>(settings: &Settings<'a>, field: &str) -> impl Iterator<Item = &'a String> + use<'a> {
    settings.get(field).and_then(|value| value.as_map()).into_iter().flat_map(BTreeMap::keys)
}
