//! The automaton of a row pattern (pure). The planner builds it to see that it is not too large, the operator
//! runs it. It knows variables by their numbers only.
//!
//! Every edge takes one row. The edges of a state are in the order in which backtracking would try them, and
//! end where backtracking would accept. So a matcher that keeps its threads in order, and drops those after
//! one that accepts, finds the preferred match without going back.
//!
//! **Source**: Pike's machine, with the steps that take no row done beforehand. As in the standard, a
//! repetition that matches no row ends its loop.

use std::collections::{BTreeMap, BTreeSet};

use super::term::{Quantifier, Term};
use super::{Preference, Variables};

/// Most steps that building an automaton may take. It bounds the time of planning, and the edges.
const WORK_MAX: usize = 300_000;

/// The states of a pattern. A match begins in the first.
#[derive(Clone, Debug)]
pub struct Automaton {
    /// The states.
    pub states: Vec<State>,
    /// Whether the match that is complete first wins over preferred ones that may still come.
    pub takes_shortest: bool,
}

/// A place in a pattern, between two rows.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// How it goes on; the earlier is preferred, and all are preferred to accepting.
    pub edges: Vec<Edge>,
    /// The variables whose conditions decide about the edges.
    pub variables: Variables,
    /// Whether the rows so far are a match.
    pub accepts: bool,
}

/// One way to take a row.
#[derive(Clone, Copy, Debug)]
pub struct Edge {
    /// What the row is in the match.
    pub label: Label,
    /// The row must fit none of these: a greedy loop of Flink's would keep it.
    pub unless: Variables,
    /// The state after the row.
    pub target: u32,
}

/// What a row is in a match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label {
    /// The index of its variable.
    pub variable: u8,
    /// Whether it is left out of the output.
    pub is_excluded: bool,
}

impl Edge {
    /// Whether it takes a row that meets the conditions of these variables.
    #[inline]
    pub fn takes(&self, fits: Variables) -> bool {
        (fits >> self.label.variable) & 1 == 1 && fits & self.unless == 0
    }
}

impl Automaton {
    /// Builds the automaton of a pattern.
    ///
    /// **Errors**: a sentence, if it would be too large.
    pub fn new(term: &Term, preference: Preference) -> Result<Automaton, String> {
        let is_flink = preference == Preference::Flink;
        // Flink refuses a greedy loop at the end. It would be of no use if it always stopped at once.
        let takes_shortest = is_flink && !ends_with_greedy_loop(term);
        let mut builder =
            Builder { nodes: vec![Node::Accept], work: 0, is_flink, takes_shortest, is_excluded: false };
        let states = builder.add(term, 0).and_then(|entry| builder.states(entry));
        let states = states.ok_or(
            "is too large when its quantifiers and permutations are written out; use smaller bounds, or \
             count() in a condition",
        )?;
        Ok(Automaton { states, takes_shortest })
    }
}

/// A step of the pattern, with the indexes of the steps that follow.
#[derive(Clone, Copy)]
enum Node {
    Accept,
    Row(Label, usize),
    /// The first way is preferred. The second is closed to rows that fit the variables.
    Choice(usize, usize, Variables),
    /// The way is closed to rows that fit the variables.
    Unless(Variables, usize),
    /// A repetition beyond the least number begins.
    Begin(usize),
    /// It ends. It leaves by `exit` if it has taken no row.
    End {
        again: usize,
        exit: usize,
    },
}

/// Its methods give `None` when the work is too much.
struct Builder {
    nodes: Vec<Node>,
    work: usize,
    is_flink: bool,
    takes_shortest: bool,
    is_excluded: bool,
}

impl Builder {
    fn work(&mut self) -> Option<()> {
        self.work += 1;
        (self.work <= WORK_MAX).then_some(())
    }

    fn push(&mut self, node: Node) -> usize {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Adds the steps of a term that `next` follows. Returns the first of them.
    fn add(&mut self, term: &Term, next: usize) -> Option<usize> {
        self.work()?;
        match term {
            Term::Variable(variable) => {
                let label = Label { variable: *variable, is_excluded: self.is_excluded };
                Some(self.push(Node::Row(label, next)))
            }
            Term::Sequence(terms) => terms.iter().rev().try_fold(next, |next, term| self.add(term, next)),
            Term::Alternatives(terms) => {
                let entries = terms.iter().map(|term| self.add(term, next)).collect::<Option<_>>()?;
                self.choice(entries)
            }
            Term::Permutation(terms) => {
                let mut entries = Vec::new();
                for order in orders(&(0..terms.len()).collect::<Vec<_>>()) {
                    entries.push(order.iter().rev().try_fold(next, |next, at| self.add(&terms[*at], next))?);
                }
                self.choice(entries)
            }
            Term::Excluded(term) => {
                let was_excluded = std::mem::replace(&mut self.is_excluded, true);
                let entry = self.add(term, next);
                self.is_excluded = was_excluded;
                entry
            }
            Term::Repeated(term, quantifier) => self.repeat(term, *quantifier, next),
        }
    }

    fn choice(&mut self, entries: Vec<usize>) -> Option<usize> {
        entries.into_iter().rev().reduce(|second, first| self.push(Node::Choice(first, second, 0)))
    }

    fn repeat(&mut self, term: &Term, quantifier: Quantifier, exit: usize) -> Option<usize> {
        let Quantifier { min, max, is_greedy } = quantifier;
        let kept = if self.is_flink && max != Some(1) { first_variables(term).0 } else { 0 };
        let mut next = exit;
        // In Flink a greedy loop closes what follows to its rows also when it has no room for them.
        if is_greedy && kept != 0 && max.is_some_and(|max| max > min) {
            next = self.push(Node::Unless(kept, exit));
        }
        for _ in 0..max.map_or(1, |max| max - min) {
            let choice = self.push(Node::Accept);
            let end = self.push(Node::End { again: if max.is_some() { next } else { choice }, exit });
            let body = self.add(term, end)?;
            let begin = self.push(Node::Begin(body));
            self.nodes[choice] = match (is_greedy, self.takes_shortest) {
                (true, _) => Node::Choice(begin, exit, kept),
                // The order only decides between matches of one length. Flink's has more rows in this loop.
                (false, true) => Node::Choice(begin, exit, 0),
                (false, false) => Node::Choice(exit, begin, 0),
            };
            next = choice;
        }
        (0..min).try_fold(next, |next, _| self.add(term, next))
    }

    fn states(&mut self, entry: usize) -> Option<Vec<State>> {
        let (mut entries, mut numbers) = (vec![entry], BTreeMap::from([(entry, 0)]));
        let mut states = Vec::new();
        while let Some(&entry) = entries.get(states.len()) {
            let mut number_of = |node: usize| {
                *numbers.entry(node).or_insert_with(|| {
                    entries.push(node);
                    entries.len() as u32 - 1
                })
            };
            states.push(self.state(entry, &mut number_of)?);
        }
        Some(states)
    }

    /// Follows all steps from `entry` that take no row, in the order of backtracking.
    fn state(&mut self, entry: usize, number_of: &mut dyn FnMut(usize) -> u32) -> Option<State> {
        let (mut state, mut seen) = (State::default(), BTreeSet::new());
        // A step, how many repetitions around it have begun without a row, and what the row must not fit.
        let mut ways: Vec<(usize, u32, Variables)> = vec![(entry, 0, 0)];
        while let Some(way @ (node, begun, unless)) = ways.pop() {
            if !seen.insert(way) {
                continue;
            }
            self.work()?;
            match self.nodes[node] {
                Node::Accept => return Some(State { accepts: true, ..state }),
                Node::Row(label, next) => {
                    state.variables |= (1 << label.variable) | unless;
                    state.edges.push(Edge { label, unless, target: number_of(next) });
                }
                Node::Choice(first, second, kept) => {
                    ways.extend([(second, begun, unless | kept), (first, begun, unless)]);
                }
                Node::Unless(kept, next) => ways.push((next, begun, unless | kept)),
                Node::Begin(body) => ways.push((body, begun + 1, unless)),
                Node::End { again, .. } if begun == 0 => ways.push((again, 0, unless)),
                Node::End { exit, .. } => ways.push((exit, begun - 1, unless)),
            }
        }
        Some(state)
    }
}

/// All orders of some numbers, as a dictionary sorts them.
pub fn orders(numbers: &[usize]) -> Vec<Vec<usize>> {
    if numbers.is_empty() {
        return vec![Vec::new()];
    }
    let beginning_with = |first: &usize| {
        let (first, mut others) = (*first, numbers.to_vec());
        others.retain(|other| *other != first);
        orders(&others).into_iter().map(move |rest| [vec![first], rest].concat())
    };
    numbers.iter().flat_map(beginning_with).collect()
}

/// The variables that the first row of a term may have, and whether it may have no row.
fn first_variables(term: &Term) -> (Variables, bool) {
    match term {
        Term::Variable(variable) => (1 << variable, false),
        Term::Excluded(term) => first_variables(term),
        Term::Repeated(term, quantifier) => {
            let (variables, may_be_empty) = first_variables(term);
            (variables, may_be_empty || quantifier.min == 0)
        }
        Term::Sequence(terms) => terms
            .iter()
            .map(first_variables)
            .fold((0, true), |before, next| if before.1 { (before.0 | next.0, next.1) } else { before }),
        Term::Alternatives(terms) => {
            terms.iter().map(first_variables).fold((0, false), |a, b| (a.0 | b.0, a.1 || b.1))
        }
        Term::Permutation(terms) => {
            terms.iter().map(first_variables).fold((0, true), |a, b| (a.0 | b.0, a.1 && b.1))
        }
    }
}

fn ends_with_greedy_loop(term: &Term) -> bool {
    match term {
        Term::Variable(_) => false,
        Term::Excluded(term) => ends_with_greedy_loop(term),
        Term::Repeated(term, Quantifier { min, max, is_greedy }) => {
            (*is_greedy && max.is_none_or(|max| max > 1 && max > *min)) || ends_with_greedy_loop(term)
        }
        Term::Sequence(terms) => terms.last().is_some_and(ends_with_greedy_loop),
        Term::Alternatives(terms) | Term::Permutation(terms) => terms.iter().any(ends_with_greedy_loop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_bounded() {
        let is_built = |text: &str| {
            Automaton::new(&Term::parse(text).expect("a pattern").0, Preference::Standard).is_ok()
        };
        assert!(is_built("A{10000}") && is_built("PERMUTE(A, B, C, D, E, F)"));
        assert!(!is_built("((A (){10000}){10000}){10000}"));
    }
}
