//! The order in which the outbox sends cuts to each sink, and confirms them.

use proptest::prelude::*;
use weir_core::ErrorDomain;

use super::*;

/// An outbox with a master that sends what is owed to one worker.
#[derive(Default)]
struct Driven {
    outbox: Outbox,
    shared_queues: BTreeMap<OperatorUid, OperatorUid>,
    /// The checkpoint and the id of each sink's last order.
    orders: BTreeMap<OperatorUid, (u64, u64)>,
    confirmed: Vec<u64>,
}

impl Driven {
    /// Commits a cut in which each sink has output of the given checkpoint.
    fn commit(&mut self, checkpoint: u64, output: &[(&str, u64)]) {
        let of_sink = |&(sink, checkpoint_id): &(&str, u64)| {
            let committable =
                Committable { operator: sink.to_owned(), checkpoint_id, ..Committable::default() };
            (OperatorUid::from(sink), vec![committable])
        };
        let output = CommittedOutput {
            by_sink: output.iter().map(of_sink).collect(),
            shared_queues: self.shared_queues.clone(),
            with_slots: output.iter().map(|(sink, _)| OperatorUid::from(*sink)).collect(),
            ..CommittedOutput::default()
        };
        self.outbox.push(checkpoint, output);
        self.drain();
    }

    fn drain(&mut self) {
        loop {
            match self.outbox.begin() {
                Err(checkpoint) => self.confirmed.push(checkpoint),
                Ok(owed) => return owed.iter().for_each(|sink| self.send(sink)),
            }
        }
    }

    fn send(&mut self, sink: &OperatorUid) {
        let (checkpoint, _) = self.outbox.owed(sink).expect("an order is owed");
        let order = self.outbox.sent(sink, "w".into());
        self.orders.insert(sink.clone(), (checkpoint, order));
    }

    fn ordered(&self, sink: &str) -> u64 {
        self.orders.get(&sink.into()).map_or(0, |(checkpoint, _)| *checkpoint)
    }

    /// Answers the last order for a sink.
    fn answer(&mut self, sink: &str, failure: Option<ErrorDomain>) -> OutboxStep {
        let sink = OperatorUid::from(sink);
        let (checkpoint, order) = self.orders.get(&sink).copied().unwrap_or_default();
        let failure = failure.map(|domain| Failure { domain: domain.to_string(), ..Failure::default() });
        let step = self.outbox.answered(checkpoint, &sink, (&"w".into(), order), failure);
        match step {
            OutboxStep::Retry(_) => self.send(&sink),
            OutboxStep::Failed(_) => self.outbox.again(),
            OutboxStep::Published | OutboxStep::Wait | OutboxStep::Ignore => {}
        }
        self.drain();
        step
    }
}

#[test]
fn slow_sink_delays_no_other_and_then_gets_only_the_newest_cut() {
    let mut driven = Driven::default();
    for checkpoint in 1..=5 {
        driven.commit(checkpoint, &[("fast", checkpoint), ("slow", checkpoint)]);
        assert_eq!([driven.ordered("fast"), driven.ordered("slow")], [checkpoint, 1]);
        driven.answer("fast", None);
        let progress = SinkProgress { checkpoint, has_output: true };
        assert_eq!(driven.outbox.take_published(), BTreeMap::from([("fast".into(), progress)]));
    }
    assert!(driven.confirmed.is_empty());
    assert_eq!(driven.outbox.unanswered(), ["slow"]);
    driven.answer("slow", None);
    assert_eq!(driven.ordered("slow"), 5);
    driven.answer("slow", None);
    assert_eq!(driven.confirmed, [1, 5]);
    assert!(driven.outbox.is_empty());
}

#[test]
fn idle_cut_advances_a_sink_without_output() {
    let mut driven = Driven::default();
    let by_sink = BTreeMap::from([("idle".into(), Vec::new())]);
    driven.outbox.push(1, CommittedOutput { by_sink, ..CommittedOutput::default() });
    driven.drain();
    driven.answer("idle", None);
    let progress = SinkProgress { checkpoint: 1, has_output: false };
    assert_eq!(driven.outbox.take_published(), BTreeMap::from([("idle".into(), progress)]));
}

#[test]
fn sinks_in_step_publish_each_checkpoint_with_output_together() {
    let shared_queues = BTreeMap::from([("orders".into(), "lines".into())]);
    let mut driven = Driven { shared_queues, ..Driven::default() };
    for (checkpoint, newest_output) in [(1, 1), (2, 2), (3, 2), (4, 4)] {
        driven.commit(checkpoint, &[("lines", newest_output), ("orders", newest_output)]);
    }
    for checkpoint in [1, 3, 4] {
        assert_eq!(driven.answer("orders", None), OutboxStep::Wait);
        assert_eq!([driven.ordered("lines"), driven.ordered("orders")], [checkpoint; 2]);
        driven.answer("lines", None);
    }
    assert_eq!(driven.confirmed, [1, 3, 4]);
}

#[test]
fn fence_comes_before_the_output_of_all_sinks() {
    let mut driven = Driven::default();
    driven.outbox.fence(vec!["slots".into()]);
    driven.commit(7, &[("files", 7), ("slots", 7)]);
    assert_eq!([driven.ordered("files"), driven.ordered("slots")], [0, FENCE]);
    driven.answer("slots", None);
    assert_eq!([driven.ordered("files"), driven.ordered("slots")], [7, 7]);
}

#[test]
fn failure_at_the_end_lets_the_other_sinks_publish_first() {
    let mut driven = Driven::default();
    driven.commit(1, &[("broken", 1), ("slow", 1)]);
    assert!(matches!(driven.answer("broken", Some(ErrorDomain::User)), OutboxStep::Failed(_)));
    driven.answer("broken", None);
    driven.commit(END, &[("broken", 2), ("slow", 2)]);
    assert_eq!(driven.answer("broken", Some(ErrorDomain::User)), OutboxStep::Wait);
    assert_eq!(driven.answer("slow", None), OutboxStep::Published);
    assert!(matches!(driven.answer("slow", None), OutboxStep::Failed(_)));
    assert_eq!(Vec::from_iter(driven.outbox.unpublished().into_keys()), ["broken".into()]);
}

proptest! {
    /// Carries a7 of the failure list: answers that are late, lost or repeated never put a cut before an
    /// earlier one, and never confirm one that a sink has not published.
    #[test]
    fn a7_cuts_are_confirmed_in_order_each_once(
        steps in prop::collection::vec((0..3usize, 0..6u8), 0..120),
        is_in_step in any::<bool>(),
    ) {
        const SINKS: [&str; 3] = ["a", "b", "c"];
        let shared_queues = BTreeMap::from_iter(is_in_step.then(|| ("b".into(), "a".into())));
        let mut driven = Driven { shared_queues, ..Driven::default() };
        let mut committed = 0;
        let mut published = [0; 3];
        let calm = (0..600).map(|number| (number % 3, 5));
        for (sink, step) in steps.into_iter().chain(calm) {
            if step < 2 {
                committed += 1;
                driven.commit(committed, &SINKS.map(|sink| (sink, committed)));
                continue;
            }
            let ordered = driven.ordered(SINKS[sink]);
            let failure = (step == 2).then_some(ErrorDomain::External);
            if driven.answer(SINKS[sink], failure) != OutboxStep::Ignore && failure.is_none() {
                prop_assert!(ordered > published[sink]);
                published[sink] = ordered;
            }
            let confirmed = driven.confirmed.last().copied().unwrap_or(0);
            prop_assert!(published.iter().all(|published| *published >= confirmed));
        }
        prop_assert!(driven.confirmed.is_sorted_by(|one, next| one < next), "{:?}", driven.confirmed);
        prop_assert_eq!(driven.confirmed.last().copied().unwrap_or(0), committed);
    }
}
