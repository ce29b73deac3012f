//! Moves the partial matches of one key over its next event, for one version of a rule (pure).
//!
//! A rule asks only whether some match ends at an event, and its conditions read only that event. So of all
//! partial matches in one state of the automaton the one with the latest deadline is enough. No event is
//! kept, and the time per event does not depend on how many matches are open.

use std::cmp::Reverse;

use weir_core::key_hash::mix;
use weir_graph::pattern::Variables;
use weir_graph::pattern::automaton::Automaton;
use weir_graph::rules::BoundPattern;

/// The state of a partial match that only says: this version has seen the key, and has none.
pub(super) const NO_STATE: u32 = u32::MAX;

/// The pattern of one version.
pub(super) struct Matcher {
    automaton: Automaton,
    within_us: i64,
    /// Stands for the rule and its automaton. Versions of one family can go on with each other's matches.
    pub(super) family: u64,
    /// Stands for its conditions and its duration.
    definition: u64,
}

/// Events of a key that may become a match, or are one. **Units**: microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Partial {
    pub(super) family: u64,
    pub(super) definition: u64,
    pub(super) state: u32,
    pub(super) event_count: u32,
    /// The time of the first event.
    pub(super) start: i64,
    /// The first time that is too late for a further one.
    pub(super) deadline: i64,
}

impl Partial {
    fn rank(&self) -> (i64, i64, Reverse<u32>) {
        (self.deadline, self.start, Reverse(self.event_count))
    }
}

/// The partial matches of a key after an event, by family.
#[derive(Default)]
pub(super) struct Successors {
    pub(super) partials: Vec<Partial>,
    /// For each state where its partial match is among these, if it has one. Never cleared.
    places: Vec<usize>,
}

impl Successors {
    /// Keeps the best one per state, among those from `first` on.
    fn add(&mut self, partial: Partial, first: usize) {
        let place = &mut self.places[partial.state as usize];
        match self.partials.get_mut(*place).filter(|known| *place >= first && known.state == partial.state) {
            Some(known) if known.rank() < partial.rank() => *known = partial,
            Some(_) => {}
            None => {
                *place = self.partials.len();
                self.partials.push(partial);
            }
        }
    }
}

/// Checkpoints hold these numbers, so the way to them never changes.
fn fingerprint<'t>(texts: impl Iterator<Item = &'t str>, numbers: impl Iterator<Item = u64>) -> u64 {
    let bytes = texts.flat_map(|text| text.bytes().map(u64::from).chain([u64::MAX]));
    bytes.chain(numbers).fold(1, |hash, number| mix(hash ^ number).wrapping_add(1))
}

impl Matcher {
    pub(super) fn new(rule: &str, pattern: BoundPattern) -> Matcher {
        let BoundPattern { automaton, variables, within_us } = pattern;
        let states = automaton.states.iter().flat_map(|state| {
            let edges = state.edges.iter().flat_map(|edge| [edge.label.variable.into(), edge.target.into()]);
            [state.accepts.into(), state.edges.len() as u64].into_iter().chain(edges)
        });
        let names = std::iter::once(rule).chain(variables.iter().map(|(name, _)| name.as_str()));
        let conditions = variables.iter().map(|(_, sql)| sql.as_deref().unwrap_or_default());
        let family = fingerprint(names, states);
        let definition = fingerprint(conditions, std::iter::once(within_us as u64));
        Matcher { automaton, within_us, family, definition }
    }

    /// Whether a match may begin at an event that fits these variables.
    #[inline]
    pub(super) fn may_start(&self, fits: Variables) -> bool {
        self.automaton.states[0].variables & fits != 0
    }

    /// Adds what becomes of the partial matches of a key, which are sorted by family, and of one that begins
    /// here. Returns the match that ends here; of several the one that began last.
    ///
    /// A version that has not seen the key goes on from the first of its family that has. So a changed
    /// constant keeps partial matches, and a shadow begins with those of the active version.
    pub(super) fn step(
        &self,
        before: &[Partial],
        (fits, time): (Variables, i64),
        after: &mut Successors,
    ) -> Option<Partial> {
        let Matcher { family, definition, within_us, .. } = *self;
        let states = &self.automaton.states;
        let kin = &before[before.partition_point(|partial| partial.family < family)..];
        let kin = &kin[..kin.partition_point(|partial| partial.family == family)];
        let own = kin.iter().find(|partial| partial.definition == definition).or(kin.first());
        let open = kin.iter().filter(|partial| own.is_some_and(|own| own.definition == partial.definition));
        let new = Partial { family, definition, state: 0, event_count: 0, start: time, deadline: i64::MAX };
        let (first, mut found) = (after.partials.len(), None::<Partial>);
        if after.places.len() < states.len() {
            after.places.resize(states.len(), 0);
        }
        for partial in open.chain([&new]) {
            let deadline = partial.deadline.min(partial.start.saturating_add(within_us));
            let Some(state) = states.get(partial.state as usize).filter(|_| time < deadline) else {
                continue;
            };
            for edge in state.edges.iter().filter(|edge| edge.takes(fits)) {
                let event_count = partial.event_count.saturating_add(1);
                let next = Partial { definition, state: edge.target, event_count, deadline, ..*partial };
                let target = &states[edge.target as usize];
                if target.accepts && found.is_none_or(|found| found.rank() < next.rank()) {
                    found = Some(next);
                }
                if !target.edges.is_empty() {
                    after.add(next, first);
                }
            }
        }
        if after.partials.len() == first {
            after.partials.push(Partial { state: NO_STATE, deadline: i64::MIN, ..new });
        }
        found
    }
}
