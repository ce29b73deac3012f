//! The search for patterns whose conditions do not read the match (pure). The matcher calls it. It sees of a
//! row only which variables it fits.
//!
//! An open start is an ordered list of states. Starts with equal lists fare alike from there on, so they
//! become one group, and only groups take rows: the time per row depends on the pattern, not on the number of
//! open starts. The newest start of a group leads it, and the others point to it, as in union-find. They
//! point forward, so old rows can go.
//!
//! A group knows only where its matches end. Which row is which variable is found afterwards, and only for
//! matches that count, by running the automaton once more over their rows.

use weir_graph::pattern::Variables;
use weir_graph::pattern::automaton::{Automaton, Edge, Label};
use weir_operator_api::Result;

use super::matcher::{Context, Ending, Found, Outcome, Search, settle};
use super::partition::{OPEN, Partition, Position, Sight, Start};
use super::program::Program;

const NONE: u32 = u32::MAX;

/// Memory that the search uses again and again.
#[derive(Default)]
pub(super) struct Groups {
    /// For each state the last step that has reached it.
    reached: Vec<u64>,
    step_count: u64,
    /// The groups after the current row.
    next: Vec<(Position, u32)>,
    /// Where each of them is, and the one before it with the same first state.
    places: Vec<(usize, usize, u32)>,
    /// For each state the last of them that begins with it.
    headed: Vec<u32>,
    chain: Vec<Position>,
    /// The threads of a match that is run once more, row after row, and those after the current row.
    trail: (Vec<Traced>, Vec<Traced>),
}

/// A state, the index of the thread that has led to it, and the label of the row between them.
type Traced = (u32, u32, Option<Label>);

impl Groups {
    /// Searches a partition to its end, or until `found` is full.
    pub(super) fn search(
        &mut self,
        (id, partition): (u32, &mut Partition),
        context: &Context<'_>,
        found: &mut Found,
    ) -> Result<()> {
        let state_count = context.program.automaton.states.len();
        self.reached.resize(state_count, 0);
        self.headed.resize(state_count, NONE);
        loop {
            // Starts for which the next row is too late must leave their groups before it.
            settle(self, (id, partition), context, found)?;
            if found.is_full() || partition.begun == partition.end() {
                return Ok(());
            }
            self.take_row(partition, context.program);
        }
    }

    /// Lets all groups take the next row, and begins a start at it.
    #[inline]
    fn take_row(&mut self, partition: &mut Partition, program: &Program) {
        let position = partition.begun;
        partition.begun += 1;
        let mut groups = std::mem::take(&mut partition.groups);
        let row = partition.row_mut(position);
        let (time, fits) = (row.time, row.fits);
        if program.may_start(fits) {
            let accepts = program.automaton.states[0].accepts;
            row.start.end = if accepts { position } else { 0 };
            if accepts && program.automaton.takes_shortest {
                row.start.decided_at = time;
            } else {
                groups.push((position, 0));
            }
        } else {
            row.start.decided_at = time;
        }
        let front = partition.front;
        for group in groups.chunk_by(|a, b| a.0 == b.0).filter(|group| group[0].0 >= front) {
            let (leader, from) = (group[0].0, self.next.len());
            let states = group.iter().map(|(_, state)| *state);
            let mut next = std::mem::take(&mut self.next);
            let accepted =
                self.step(states, fits, &program.automaton, |_, edge| next.push((leader, edge.target)));
            self.next = next;
            if accepted.is_some() {
                partition.row_mut(leader).start.end = position + 1;
                if program.automaton.takes_shortest {
                    self.next.truncate(from);
                }
            }
            if self.next.len() == from {
                partition.row_mut(leader).start.decided_at = time;
            } else {
                self.join(from, partition);
            }
        }
        self.places.drain(..).for_each(|(from, ..)| self.headed[self.next[from].1 as usize] = NONE);
        groups.clear();
        groups.append(&mut self.next);
        partition.groups = groups;
    }

    /// Moves the threads of one start over a row. `go_on` gets each edge that leads on, with the index of its
    /// thread. Returns the edge that completes a match; threads after it are dropped.
    #[inline]
    fn step<'a>(
        &mut self,
        states: impl Iterator<Item = u32>,
        fits: Variables,
        automaton: &'a Automaton,
        mut go_on: impl FnMut(usize, &'a Edge),
    ) -> Option<(usize, &'a Edge)> {
        self.step_count += 1;
        for (thread, state) in states.enumerate() {
            for edge in automaton.states[state as usize].edges.iter().filter(|edge| edge.takes(fits)) {
                let target = &automaton.states[edge.target as usize];
                let reached = std::mem::replace(&mut self.reached[edge.target as usize], self.step_count);
                if reached != self.step_count && !target.edges.is_empty() {
                    go_on(thread, edge);
                }
                if target.accepts {
                    return Some((thread, edge));
                }
            }
        }
        None
    }

    /// Joins the group whose states begin at `from` with an equal one, if there is one.
    #[inline]
    fn join(&mut self, from: usize, partition: &mut Partition) {
        let (earlier, own) = self.next.split_at_mut(from);
        let (leader, head) = own[0];
        let mut candidate = self.headed[head as usize];
        while let Some(&(begin, end, before)) = self.places.get(candidate as usize) {
            let other = &mut earlier[begin..end];
            if other.iter().map(|(_, state)| state).eq(own.iter().map(|(_, state)| state)) {
                let (older, newer) = (leader.min(other[0].0), leader.max(other[0].0));
                other.iter_mut().for_each(|(leader, _)| *leader = newer);
                let joined_at = partition.begun;
                let start = &mut partition.row_mut(older).start;
                (start.leader, start.joined_at) = (newer, joined_at);
                return self.next.truncate(from);
            }
            candidate = before;
        }
        self.places.push((from, self.next.len(), self.headed[head as usize]));
        self.headed[head as usize] = self.places.len() as u32 - 1;
    }

    /// What is known of the start at the front, with all that its leaders have found since it joined them.
    /// All starts on the way point to the last leader afterwards.
    #[inline]
    fn front_start(&mut self, partition: &mut Partition) -> Start {
        let mut position = partition.front;
        while partition.row(position).start.leader != 0 {
            self.chain.push(position);
            position = partition.row(position).start.leader;
        }
        let last = partition.row(position).start;
        let mut known = last;
        if let Some(next) = self.chain.pop() {
            known = partition.row(next).start;
            while let Some(earlier) = self.chain.pop() {
                let start = &mut partition.row_mut(earlier).start;
                *start = Start { end: end_with(start, &known), ..known };
                known = *start;
            }
            known = Start { end: end_with(&known, &last), ..last };
        }
        known
    }
}

/// The end of the best match of a start, given that of its leader.
#[inline]
fn end_with(start: &Start, leader: &Start) -> Position {
    if leader.end > start.joined_at { leader.end } else { start.end }
}

impl Search for Groups {
    #[inline]
    fn outcome(&mut self, partition: &mut Partition, context: &Context<'_>) -> Option<Outcome> {
        let Start { decided_at, end, .. } = self.front_start(partition);
        let (time, otherwise) = if decided_at != OPEN {
            (decided_at, Ending::Failure)
        } else {
            match partition.sight((partition.front, partition.begun - 1), context.clock, context.program) {
                Sight::Closed(time) => (time, Ending::Timeout),
                Sight::Row(_) | Sight::Unknown => return None,
            }
        };
        let (ending, end) = if end > 0 { (Ending::Match, end) } else { (otherwise, partition.begun) };
        Some(Outcome { ending, end, time })
    }

    fn label(
        &mut self,
        partition: &Partition,
        outcome: &Outcome,
        program: &Program,
        labels: &mut Vec<Label>,
    ) {
        let (mut trail, mut next) = std::mem::take(&mut self.trail);
        trail.clear();
        trail.push((0, NONE, None));
        let (mut from, mut last) = (0, 0);
        for position in partition.front..outcome.end {
            let thread = |index: usize, edge: &Edge| (edge.target, (from + index) as u32, Some(edge.label));
            let (states, fits) =
                (trail[from..].iter().map(|(state, ..)| *state), partition.row(position).fits);
            let accepted =
                self.step(states, fits, &program.automaton, |index, edge| next.push(thread(index, edge)));
            if position + 1 == outcome.end && outcome.ending == Ending::Match {
                next.clear();
                next.extend(accepted.map(|(index, edge)| thread(index, edge)));
            }
            (from, last) = (trail.len(), trail.len());
            trail.append(&mut next);
        }
        let first = labels.len();
        while let Some(&(_, before, Some(label))) = trail.get(last) {
            labels.push(label);
            last = before as usize;
        }
        labels[first..].reverse();
        self.trail = (trail, next);
    }
}
