//! Random patterns over random streams, against the plainest backtracking over the finished input.

use std::collections::BTreeMap;

use proptest::prelude::*;
use weir_core::{EventTime, OutputTag};
use weir_graph::pattern::automaton::orders;
use weir_graph::pattern::term::{Quantifier, Term};
use weir_graph::pattern::{Pattern, RowsPerMatch, Skip, Variables};
use weir_testkit::{Recorded, RestoreCheck, RowDistribution, context, events, print_rows};

use super::Case;
use crate::cut_runs::{KEY_GROUP_COUNT, word};

const INPUT: &str = "k STRING, id BIGINT, v BIGINT, t TIMESTAMP*";
const MEASURES: &str =
    "FIRST(id) AS a; classifier() AS b; sum(A.id) AS c; FINAL count(*) AS d; LAST(A.id, 1) AS e";
/// Measures that make the operator keep more, or wait longer.
const EXTRAS: [&str; 5] =
    ["id AS f", "match_number() AS f", "PREV(FIRST(id)) AS f", "LAST(U.id, 1) AS f", "NEXT(id) AS f"];

#[derive(Clone, Copy, Debug)]
struct Event {
    key: u8,
    id: i64,
    value: Option<i64>,
    time: i64,
}

/// The rows of a key between two pauses, and a match in them up to one of its rows.
struct Attempt<'a> {
    rows: &'a [Event],
    start: usize,
    /// The first row that is too late for it.
    limit: usize,
    /// The variable of each row, and whether it is excluded.
    labels: Vec<(&'a str, bool)>,
}

impl Attempt<'_> {
    /// The rows of a variable, of all, or of the subset `U`, which has all variables but `C`.
    fn of(&self, variable: &str) -> Vec<Event> {
        let labelled = self.rows[self.start..].iter().zip(&self.labels);
        labelled
            .filter(|(_, (name, _))| {
                variable.is_empty() || *name == variable || (variable == "U" && *name != "C")
            })
            .map(|(row, _)| *row)
            .collect()
    }

    /// The row that is so many after the current one.
    fn row(&self, shift: isize) -> Option<Event> {
        let current = self.start + self.labels.len().checked_sub(1)?;
        self.rows[..self.limit].get(current.checked_add_signed(shift)?).copied()
    }

    fn value(&self, shift: isize) -> Option<i64> {
        self.row(shift)?.value
    }
}

type Condition = (&'static str, fn(&Attempt<'_>) -> Option<bool>);

/// The first [`PLAIN`] do not read the match.
const PLAIN: usize = 5;
const CONDITIONS: [Condition; 12] = [
    ("TRUE", |_| Some(true)),
    ("v < 2", |is| Some(is.value(0)? < 2)),
    ("v > 0", |is| Some(is.value(0)? > 0)),
    ("v <> 2", |is| Some(is.value(0)? != 2)),
    ("v >= PREV(v)", |is| Some(is.value(0)? >= is.value(-1)?)),
    ("v >= A.v", |is| Some(is.value(0)? >= is.of("A").last()?.value?)),
    ("sum(v) < 5", |is| Some(is.of("").iter().filter_map(|row| row.value).reduce(|a, b| a + b)? < 5)),
    ("count(A.v) <> 2", |is| Some(is.of("A").iter().filter_map(|row| row.value).count() != 2)),
    ("NEXT(v) IS NULL OR NEXT(v) <> v", |is| {
        is.value(1).map_or(Some(true), |next| Some(next != is.value(0)?))
    }),
    ("v <> FIRST(A.v, 1)", |is| Some(is.value(0)? != is.of("A").get(1)?.value?)),
    ("PREV(classifier()) <> 'A'", |is| Some(is.labels.iter().rev().nth(1)?.0 != "A")),
    ("max(U.v) <> 3", |is| Some(is.of("U").iter().filter_map(|row| row.value).max()? != 3)),
];

/// Loops within loops can take backtracking minutes. After so many steps from one start it gives a stream up.
const STEPS_MAX: usize = 100_000;

struct Backtracker<'a> {
    pattern: &'a Pattern,
    attempt: Attempt<'a>,
    /// The first way that has taken all rows and wanted another.
    partial: Option<Vec<(&'a str, bool)>>,
    step_count: usize,
}

type Rest<'r, 'a> = &'r dyn Fn(&mut Backtracker<'a>) -> bool;

impl<'a> Backtracker<'a> {
    fn term(&mut self, term: &Term, is_excluded: bool, rest: Rest<'_, 'a>) -> bool {
        self.step_count += 1;
        match term {
            _ if self.step_count > STEPS_MAX => true,
            Term::Variable(variable) => {
                if self.attempt.start + self.attempt.labels.len() == self.attempt.limit {
                    self.partial.get_or_insert(self.attempt.labels.clone());
                    return false;
                }
                self.attempt.labels.push((&self.pattern.variables[*variable as usize], is_excluded));
                let sql = self.pattern.conditions[*variable as usize].as_deref().expect("all are defined");
                let (_, holds) = CONDITIONS.iter().find(|(known, _)| *known == sql).expect("a known one");
                let is_match = holds(&self.attempt) == Some(true) && rest(self);
                self.attempt.labels.truncate(self.attempt.labels.len() - usize::from(!is_match));
                is_match
            }
            Term::Sequence(terms) => self.sequence(terms, is_excluded, rest),
            Term::Alternatives(terms) => terms.iter().any(|term| self.term(term, is_excluded, rest)),
            Term::Permutation(terms) => orders(&(0..terms.len()).collect::<Vec<_>>()).iter().any(|order| {
                self.sequence(
                    &order.iter().map(|at| terms[*at].clone()).collect::<Vec<_>>(),
                    is_excluded,
                    rest,
                )
            }),
            Term::Excluded(term) => self.term(term, true, rest),
            Term::Repeated(term, quantifier) => self.repeat((term, *quantifier), 0, is_excluded, rest),
        }
    }

    fn sequence(&mut self, terms: &[Term], is_excluded: bool, rest: Rest<'_, 'a>) -> bool {
        let Some((first, others)) = terms.split_first() else { return rest(self) };
        self.term(first, is_excluded, &|next| next.sequence(others, is_excluded, rest))
    }

    fn repeat(
        &mut self,
        repeated: (&Term, Quantifier),
        count: u32,
        is_excluded: bool,
        rest: Rest<'_, 'a>,
    ) -> bool {
        let ((term, Quantifier { min, max, is_greedy }), before) = (repeated, self.attempt.labels.len());
        let again = |from: &mut Self| {
            max != Some(count)
                && from.term(term, is_excluded, &|next| match count >= min
                    && next.attempt.labels.len() == before
                {
                    true => rest(next),
                    false => next.repeat(repeated, count + 1, is_excluded, rest),
                })
        };
        match (count < min, is_greedy) {
            (true, _) => again(self),
            (_, true) => again(self) || rest(self),
            (_, false) => rest(self) || again(self),
        }
    }
}

/// The measures at one row of a match of `len` rows.
fn measures(at: &Attempt<'_>, len: usize, number: Option<i64>, pattern: &Pattern) -> String {
    let ids: Vec<i64> = at.of("A").iter().map(|row| row.id).collect();
    let first = at.of("").first().map(|row| row.id);
    let extra = match EXTRAS.iter().position(|extra| pattern.measures.iter().any(|sql| sql == extra)) {
        Some(0) => at.row(0).map(|row| row.id),
        Some(1) => number,
        Some(2) => first.and(at.start.checked_sub(1)).map(|before| at.rows[before].id),
        Some(3) => at.of("U").iter().rev().nth(1).map(|row| row.id),
        _ => at.row(1).map(|row| row.id),
    };
    let [first, sum, before_last, extra] =
        [first, ids.iter().copied().reduce(|a, b| a + b), ids.iter().rev().nth(1).copied(), extra]
            .map(|is| word("", is));
    format!("{first} {} {sum} {len} {before_last} {extra}", word("", at.labels.last().map(|label| label.0)))
}

/// The rows that a match or a timeout gives.
fn lines(whole: &Attempt<'_>, number: Option<i64>, pattern: &Pattern) -> Vec<String> {
    let len = whole.labels.len();
    let shown: Vec<usize> = match pattern.rows {
        RowsPerMatch::One => vec![len],
        RowsPerMatch::All | RowsPerMatch::AllWithUnmatched if len == 0 => vec![0],
        _ => (1..=len).filter(|count| !whole.labels[count - 1].1).collect(),
    };
    let line = |count: usize| {
        let at = Attempt { labels: whole.labels[..count].to_vec(), ..*whole };
        let row = whole.rows[whole.start + count.max(1) - 1];
        let head = if pattern.rows == RowsPerMatch::One { format!("k{}", row.key) } else { printed(&row) };
        let tail = if pattern.emits_timeouts { format!(" {}", number.is_none()) } else { String::new() };
        format!("{head} {}{tail}", measures(&at, len, number, pattern))
    };
    shown.into_iter().map(line).collect()
}

fn printed(row: &Event) -> String {
    format!("k{} {} {} {}", row.key, row.id, word("", row.value), row.time)
}

/// The result for the rows of one key between two pauses; `None` if a skip is impossible, or it is given up.
fn search(rows: &[Event], pattern: &Pattern) -> Option<Vec<String>> {
    let (mut found, mut start, mut number, mut matched_until) = (Vec::new(), 0, 0, 0);
    while start < rows.len() {
        let is_within =
            |row: &Event| pattern.within.is_none_or(|us| (row.time - rows[start].time) * 1_000_000 < us);
        let attempt = Attempt { rows, start, limit: rows.partition_point(is_within), labels: Vec::new() };
        let mut backtracker = Backtracker { pattern, attempt, partial: None, step_count: 0 };
        let is_match = backtracker.term(&pattern.term, false, &|_| true);
        let Backtracker { attempt, partial, step_count, .. } = backtracker;
        if step_count > STEPS_MAX {
            return None;
        }
        if !is_match {
            if let Some(labels) = partial.filter(|_| pattern.emits_timeouts) {
                found.extend(lines(&Attempt { labels, ..attempt }, None, pattern));
            } else if pattern.rows == RowsPerMatch::AllWithUnmatched && start >= matched_until {
                found.push(format!("{} - - - - - -", printed(&rows[start])));
            }
            start += 1;
            continue;
        }
        number += 1;
        found.extend(lines(&attempt, Some(number), pattern));
        matched_until = matched_until.max(start + attempt.labels.len());
        let is_of = |variables: Variables| {
            move |(name, _): &(&str, bool)| {
                pattern.variables_of(name).is_some_and(|own| own & variables == own)
            }
        };
        start += match pattern.skip {
            _ if attempt.labels.is_empty() => 1,
            Skip::PastLastRow => attempt.labels.len(),
            Skip::ToNextRow => 1,
            Skip::ToFirst(variables) => {
                attempt.labels.iter().position(is_of(variables)).filter(|at| *at > 0)?
            }
            Skip::ToLast(variables) => {
                attempt.labels.iter().rposition(is_of(variables)).filter(|at| *at > 0)?
            }
        };
    }
    Some(found)
}

fn expected(stream: &[Event], pattern: &Pattern) -> Option<Vec<String>> {
    let mut rows = stream.to_vec();
    rows.sort_by_key(|row| (row.key, row.time));
    let goes_on =
        |a: &Event, b: &Event| a.key == b.key && b.time * 1_000_000 < pattern.expires_at(a.time * 1_000_000);
    let mut lines =
        rows.chunk_by(goes_on).map(|rows| search(rows, pattern)).collect::<Option<Vec<_>>>()?.concat();
    lines.sort();
    Some(lines)
}

/// What the changes of a run add up to, without the match times, and with them.
fn found(case: &Case, script: &str, batch_rows: usize) -> [Vec<String>; 2] {
    let (mut runner, mut lines, mut watermark) = (case.runner(batch_rows), Vec::new(), EventTime::MIN);
    events(script, std::slice::from_ref(&case.input)).iter().for_each(|event| runner.apply(event));
    for element in runner.recorder.take() {
        match element {
            Recorded::Batch(OutputTag::Main, batch) => {
                assert!(batch.num_rows() <= batch_rows);
                assert!(
                    batch.event_times().is_none_or(|times| times.values().iter().all(|at| *at > watermark.0))
                );
                lines.extend(print_rows(&batch.records));
            }
            Recorded::Watermark(time) => watermark = time,
            Recorded::Batch(..) | Recorded::Bad(_) => panic!("no row is late or bad"),
            _ => {}
        }
    }
    if case.program.pattern.emits_early {
        let mut table: BTreeMap<String, (String, bool)> = BTreeMap::new();
        for line in &lines {
            let [kind, row @ .., id, is_final] = &line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{line}")
            };
            let before = table.remove(*id);
            assert_eq!(
                before.map(|(_, was_final)| was_final),
                (*kind != "+I").then_some(false),
                "{lines:#?}"
            );
            table.extend((*kind != "-D").then(|| ((*id).to_owned(), (row.join(" "), *is_final == "true"))));
        }
        assert!(table.values().all(|(_, is_final)| *is_final), "{lines:#?}");
        lines = table.into_values().map(|(row, _)| row).collect();
    }
    let time_column = case.output.index_of("at").expect("it is a measure");
    let without_time = |line: &String| {
        let mut words: Vec<&str> = line.split(' ').collect();
        words.remove(time_column);
        words.join(" ")
    };
    [lines.iter().map(without_time).collect(), lines].map(|mut lines: Vec<String>| {
        lines.sort();
        lines
    })
}

fn terms() -> impl Strategy<Value = String> {
    let quantifiers = ["", "", "", "", "+", "*", "?", "+?", "*?", "??", "{2}", "{1,2}", "{2,}", "{,2}?"];
    let quantifier = move || prop::sample::select(quantifiers.to_vec());
    let variable = (prop::sample::select(vec!["A", "B", "C"]), quantifier());
    let term =
        variable.prop_map(|(name, times)| format!("{name}{times}")).prop_recursive(2, 4, 2, move |inner| {
            (inner.clone(), inner, 0..8, quantifier()).prop_map(|(a, b, kind, times)| match kind {
                0..3 => format!("({a} {b}){times}"),
                3..6 => format!("({a} | {b}){times}"),
                6 => format!("PERMUTE({a}, {b})"),
                _ => format!("{{- {a} -}}{times}"),
            })
        });
    let terms = prop::collection::vec(term, 1..4).prop_map(|terms| terms.join(" "));
    terms.prop_map(|text| if text.contains('A') { text } else { format!("A {text}") })
}

fn settings() -> impl Strategy<Value = String> {
    let conditions = prop_oneof![Just(PLAIN), Just(CONDITIONS.len())];
    let conditions = conditions.prop_flat_map(|count| [0..count, 0..count, 0..count]);
    let pick = |choices: &[&'static str]| prop::sample::select(choices.to_vec());
    let skips = pick(&[
        "past last row",
        "past last row",
        "to next row",
        "to next row",
        "to first B",
        "to last A",
        "to last U",
    ]);
    let within = pick(&["", "within: 4 s", "within: 7 s", "within: 5 s\nemit_timeout: true"]);
    let shapes =
        pick(&["", "", "emit_early: true", "rows: all", "rows: all_omit_empty", "rows: all_with_unmatched"]);
    (terms(), conditions, skips, within, shapes, pick(&EXTRAS)).prop_map(
        |(term, conditions, skip, within, shape, extra)| {
            let skip = if skip.ends_with('B') && !term.contains('B') { "to next row" } else { skip };
            let is_refused =
                shape.ends_with("unmatched") && (term.contains('-') || within.contains("timeout"));
            let defined = ["A", "B", "C"].into_iter().zip(conditions).filter(|(name, _)| term.contains(name));
            let define: String =
                defined.map(|(name, at)| format!("define.{name}: {}\n", CONDITIONS[at].0)).collect();
            let subset = if term.contains('B') { "A; B" } else { "A" };
            format!(
                "pattern: {term}\n{define}after_match_skip: {skip}\n{within}\n{}\nstate_ttl: 7 s
            subsets.U: {subset}
            measures: {MEASURES}; {extra}; match_rowtime() AS at",
                if is_refused { "" } else { shape }
            )
        },
    )
}

/// Rows in the order of arrival, and a script of them with watermarks that are true.
fn streams(len: std::ops::Range<usize>) -> impl Strategy<Value = (Vec<Event>, String)> {
    let step = prop_oneof![9 => 0i64..2, 2 => 2i64..4, 1 => 4i64..9];
    let row = (
        prop_oneof![3 => Just(0u8), 1 => 1u8..4],
        prop::option::weighted(0.95, 0i64..4),
        step,
        0i64..3,
        0..4,
    );
    prop::collection::vec(row, len).prop_map(|rows| {
        let (mut stream, mut now, mut script) = (Vec::new(), 10, "rows ".to_owned());
        for (id, (key, value, step, delay, cut)) in (1..).zip(rows) {
            now += step;
            match cut {
                _ if id == 1 => {}
                0 => script.push_str(&format!("\nwm {}.999999\nrows ", now - 3)),
                1 => script.push_str("\nrows "),
                _ => script.push('|'),
            }
            stream.push(Event { key, id, value, time: now - delay });
            script.extend(stream.last().map(printed));
        }
        (stream, script + "\nwm max\nend")
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(100))]
    #[test]
    fn matches_are_those_of_backtracking(
        settings in settings(),
        streams in prop::collection::vec(streams(4..14), 1..8),
        (batch_rows, place, from, to) in (1usize..6, any::<prop::sample::Index>(), 1u32..3, 1u32..3),
    ) {
        let (case, mut is_cut) = (Case::new(INPUT, &settings), false);
        for (stream, script) in &streams {
            let Some(expected) = expected(stream, &case.program.pattern) else { continue };
            let [plain, timed] = found(&case, script, batch_rows);
            prop_assert_eq!(plain, expected);
            let at_once: Vec<String> = stream.iter().map(printed).collect();
            prop_assert_eq!(timed, &found(&case, &format!("rows {}\nwm max", at_once.join("|")), 100)[1][..]);
            if !std::mem::replace(&mut is_cut, true) {
                let (mut context, _) = context(vec![case.input.clone()], case.output.clone());
                (context.batch_rows, context.key_group_count) = (batch_rows, KEY_GROUP_COUNT);
                let make = |context: &_| super::operator_of(&case.program, context).expect("it was checked");
                let distribution = RowDistribution::ByKey(vec![vec![0]]);
                let cuts = RestoreCheck { context, distribution, make: &make };
                let events = events(script, std::slice::from_ref(&case.input));
                cuts.check_at(&events, place.index(events.len() + 1), (from, to));
            }
        }
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(64))]
    /// Short streams seldom stay in a loop for long enough that a run guesses.
    #[test]
    fn long_loops_are_those_of_backtracking(
        term in prop::sample::select(vec!["A B* C", "A B*? C", "A B+ C?", "A (C | B)+ A", "A B{0,3} C B"]),
        skip in prop::sample::select(vec!["to next row", "past last row"]),
        (stays, ends) in (prop::sample::select(vec![5, 5, 7, 11]), 0..CONDITIONS.len()),
        (stream, _) in streams(60..90),
    ) {
        let settings = format!(
            "pattern: {term}\ndefine.A: v < 2\ndefine.B: {}\ndefine.C: {}\nafter_match_skip: {skip}
            within: 12 s\nsubsets.U: A; B\nmeasures: {MEASURES}; id AS f; match_rowtime() AS at",
            CONDITIONS[stays].0, CONDITIONS[ends].0
        );
        let (case, rows) = (Case::new(INPUT, &settings), stream.iter().map(printed).collect::<Vec<_>>());
        let [plain, _] = found(&case, &format!("rows {}\nwm max", rows.join("|")), 100);
        prop_assert_eq!(Some(plain), expected(&stream, &case.program.pattern));
    }
}
