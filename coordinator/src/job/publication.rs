//! The publication of one cut, or the removal of uncommitted output: which sinks are done, and which workers
//! have not answered. Pure: the master sends the orders.

use std::collections::BTreeMap;

use weir_core::{ErrorDomain, OperatorUid, WorkerId};
use weir_proto::v1::{Committable, Failure};

/// How often an order for a sink is tried. Only failures of external systems are tried again.
pub const TRIES_MAX: u32 = 3;
/// How often output is tried to be removed: half a minute in all. No later attempt does it again. A disk was
/// full for two seconds, and the hidden files of a canceled job stayed.
const REMOVALS_MAX: u32 = 10;

#[derive(Clone, PartialEq, Debug)]
enum SinkStatus {
    /// To be sent.
    Owed,
    /// Sent to this worker, in the order with this id.
    Sent(WorkerId, u64),
    /// Published or removed.
    Done,
    /// Failed, and not tried again.
    Failed,
}

#[derive(Debug)]
struct SinkOutput {
    /// By subtask, so that they are published in this order.
    committables: BTreeMap<u32, Vec<Committable>>,
    status: SinkStatus,
    tries: u32,
}

/// What the answer of a worker leads to.
#[derive(Clone, PartialEq, Debug)]
pub enum PublicationStep {
    /// Nothing: the answer is stale.
    Ignore,
    /// Other sinks have not answered yet.
    Wait,
    /// Send the order again after a pause; this number of tries has failed.
    Retry(u32),
    /// All sinks have answered; with the first failure, if there was one.
    AllAnswered(Option<Failure>),
}

/// The prepared output of one job.
#[derive(Debug, Default)]
pub struct Publication {
    sinks: BTreeMap<OperatorUid, SinkOutput>,
    failure: Option<Failure>,
    /// Orders sent so far.
    orders: u64,
    /// The output is removed, not published.
    is_removal: bool,
}

impl Publication {
    /// Removes output.
    pub fn removal() -> Self {
        Publication { is_removal: true, ..Publication::default() }
    }

    /// Adds prepared output.
    pub fn add_output(&mut self, committables: Vec<Committable>) {
        for committable in committables {
            let sink = OperatorUid(committable.operator.clone());
            let output = self.sinks.entry(sink).or_insert_with(|| SinkOutput {
                committables: BTreeMap::new(),
                status: SinkStatus::Owed,
                tries: 0,
            });
            output.committables.entry(committable.subtask_index).or_default().push(committable);
        }
    }

    /// Adds a sink that gets an order even if it has prepared nothing.
    pub fn add_sink(&mut self, sink: OperatorUid) {
        let nothing = || SinkOutput { committables: BTreeMap::new(), status: SinkStatus::Owed, tries: 0 };
        self.sinks.entry(sink).or_insert_with(nothing);
    }

    /// Begins to publish or discard: returns the sinks to send, in order. Those that are done are left out.
    pub fn begin(&mut self) -> Vec<OperatorUid> {
        self.failure = None;
        let mut owed = Vec::new();
        for (sink, output) in self.sinks.iter_mut().filter(|(_, output)| output.status != SinkStatus::Done) {
            output.status = SinkStatus::Owed;
            output.tries = 0;
            owed.push(sink.clone());
        }
        owed
    }

    /// Whether a sink takes part.
    pub fn has(&self, sink: &OperatorUid) -> bool {
        self.sinks.contains_key(sink)
    }

    /// The sinks that take part.
    pub fn sinks(&self) -> impl Iterator<Item = &OperatorUid> {
        self.sinks.keys()
    }

    /// How many subtasks of these sinks have output.
    pub fn writer_count(&self) -> usize {
        self.sinks.values().map(|output| output.committables.len()).sum()
    }

    /// Whether the order for a sink is to be sent.
    pub fn is_owed(&self, sink: &OperatorUid) -> bool {
        self.sinks.get(sink).is_some_and(|output| output.status == SinkStatus::Owed)
    }

    /// Whether all sinks have answered.
    pub fn is_answered(&self) -> bool {
        self.sinks.values().all(|output| matches!(output.status, SinkStatus::Done | SinkStatus::Failed))
    }

    /// Sinks that have not answered.
    pub fn unanswered(&self) -> Vec<String> {
        let open = self
            .sinks
            .iter()
            .filter(|(_, output)| matches!(output.status, SinkStatus::Owed | SinkStatus::Sent(..)));
        open.map(|(sink, _)| sink.0.clone()).collect()
    }

    /// The committables of a sink, in the order of subtasks.
    pub fn committables(&self, sink: &OperatorUid) -> Vec<Committable> {
        let output = self.sinks.get(sink);
        output.into_iter().flat_map(|output| output.committables.values().flatten().cloned()).collect()
    }

    /// Output that is not confirmed to be published, by sink.
    pub fn unpublished(&self) -> impl Iterator<Item = (&OperatorUid, Vec<Committable>)> + '_ {
        let open = self.sinks.iter().filter(|(_, output)| output.status != SinkStatus::Done);
        open.map(|(sink, output)| (sink, output.committables.values().flatten().cloned().collect()))
    }

    /// Remembers which worker gets the order for a sink; returns the id of the order. An order that is sent
    /// again gets a new id. The first publication once continued together with the second, and its failure
    /// was taken for that of the second.
    pub fn sent(&mut self, sink: &OperatorUid, worker: WorkerId) -> u64 {
        self.orders += 1;
        if let Some(output) = self.sinks.get_mut(sink) {
            output.status = SinkStatus::Sent(worker, self.orders);
            output.tries += 1;
        }
        self.orders
    }

    /// A worker has answered the order for a sink.
    pub fn answered(
        &mut self,
        sink: &OperatorUid,
        (worker, order): (&WorkerId, u64),
        failure: Option<Failure>,
    ) -> PublicationStep {
        let tries_max = if self.is_removal { REMOVALS_MAX } else { TRIES_MAX };
        let Some(output) = self.sinks.get_mut(sink) else { return PublicationStep::Ignore };
        if output.status != SinkStatus::Sent(worker.clone(), order) {
            return PublicationStep::Ignore;
        }
        match failure {
            None => output.status = SinkStatus::Done,
            Some(failure)
                if failure.domain == ErrorDomain::External.to_string()
                    && !failure.is_final
                    && output.tries < tries_max =>
            {
                output.status = SinkStatus::Owed;
                return PublicationStep::Retry(output.tries);
            }
            Some(failure) => {
                output.status = SinkStatus::Failed;
                self.failure.get_or_insert(failure);
            }
        }
        self.step()
    }

    /// A worker is lost: returns the sinks whose orders must go to another one. Publishing twice changes
    /// nothing.
    pub fn worker_lost(&mut self, worker: &WorkerId) -> Vec<OperatorUid> {
        let mut owed = Vec::new();
        for (sink, output) in &mut self.sinks {
            if matches!(&output.status, SinkStatus::Sent(asked, _) if asked == worker) {
                output.status = SinkStatus::Owed;
                owed.push(sink.clone());
            }
        }
        owed
    }

    fn step(&self) -> PublicationStep {
        if self.is_answered() {
            PublicationStep::AllAnswered(self.failure.clone())
        } else {
            PublicationStep::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn committable(sink: &str, subtask_index: u32) -> Committable {
        Committable { operator: sink.to_owned(), subtask_index, ..Committable::default() }
    }

    fn failure(domain: ErrorDomain) -> Option<Failure> {
        Some(Failure { code: "sink-io".to_owned(), domain: domain.to_string(), ..Failure::default() })
    }

    fn two_sinks() -> Publication {
        let mut publication = Publication::default();
        publication.add_output(vec![committable("b", 1), committable("a", 0)]);
        publication.add_output(vec![committable("b", 0)]);
        publication
    }

    #[test]
    fn output_is_grouped_by_sink_in_the_order_of_subtasks() {
        let mut publication = two_sinks();
        assert_eq!(publication.begin(), ["a".into(), "b".into()]);
        let subtasks: Vec<u32> = publication
            .committables(&"b".into())
            .iter()
            .map(|committable| committable.subtask_index)
            .collect();
        assert_eq!(subtasks, [0, 1]);
    }

    #[test]
    fn external_failure_is_tried_again_then_counts() {
        let mut publication = two_sinks();
        publication.begin();
        let order = publication.sent(&"a".into(), "w".into());
        assert_eq!(publication.answered(&"a".into(), (&"w".into(), order), None), PublicationStep::Wait);
        for tries in 1..TRIES_MAX {
            let order = publication.sent(&"b".into(), "w".into());
            let step =
                publication.answered(&"b".into(), (&"w".into(), order), failure(ErrorDomain::External));
            assert_eq!(step, PublicationStep::Retry(tries));
        }
        let order = publication.sent(&"b".into(), "w".into());
        let step = publication.answered(&"b".into(), (&"w".into(), order), failure(ErrorDomain::External));
        assert_eq!(step, PublicationStep::AllAnswered(failure(ErrorDomain::External)));
        assert_eq!(publication.begin(), ["b".into()], "what is published is not discarded");
    }

    /// Nobody removes later what stays.
    #[test]
    fn removal_is_tried_for_longer() {
        let mut removal = Publication::removal();
        removal.add_output(vec![committable("a", 0)]);
        removal.begin();
        let mut tries = 0;
        loop {
            tries += 1;
            let order = removal.sent(&"a".into(), "w".into());
            let step = removal.answered(&"a".into(), (&"w".into(), order), failure(ErrorDomain::External));
            if step != PublicationStep::Retry(tries) {
                break;
            }
        }
        assert_eq!(tries, REMOVALS_MAX);
    }

    #[test]
    fn failure_of_the_user_counts_at_once() {
        let mut publication = Publication::default();
        publication.add_output(vec![committable("a", 0)]);
        publication.begin();
        let order = publication.sent(&"a".into(), "w".into());
        let step = publication.answered(&"a".into(), (&"w".into(), order), failure(ErrorDomain::User));
        assert_eq!(step, PublicationStep::AllAnswered(failure(ErrorDomain::User)));
    }

    #[test]
    fn lost_worker_passes_its_debt_on() {
        let mut publication = two_sinks();
        for sink in publication.begin() {
            publication.sent(&sink, "w1".into());
        }
        assert_eq!(publication.worker_lost(&"w1".into()), ["a".into(), "b".into()]);
        assert_eq!(publication.answered(&"a".into(), (&"w1".into(), 1), None), PublicationStep::Ignore);
        let order = publication.sent(&"a".into(), "w2".into());
        assert_eq!(publication.answered(&"a".into(), (&"w2".into(), order), None), PublicationStep::Wait);
    }

    /// A publication that took too long continued together with its retry, and its failure was taken for that
    /// of the retry.
    #[test]
    fn answer_to_an_older_order_is_nobodys() {
        let mut publication = Publication::default();
        publication.add_output(vec![committable("a", 0)]);
        publication.begin();
        let first = publication.sent(&"a".into(), "w".into());
        publication.begin();
        let second = publication.sent(&"a".into(), "w".into());
        assert_eq!(
            publication.answered(&"a".into(), (&"w".into(), first), failure(ErrorDomain::User)),
            PublicationStep::Ignore
        );
        assert_eq!(
            publication.answered(&"a".into(), (&"w".into(), second), None),
            PublicationStep::AllAnswered(None)
        );
    }

    proptest! {
        #[test]
        fn settled_means_every_sink_answered(answers in prop::collection::vec((0..3u8, 0..3u8), 0..40)) {
            let mut publication = Publication::default();
            publication.add_output((0..3).map(|sink| committable(&sink.to_string(), 0)).collect());
            let mut orders = BTreeMap::new();
            for sink in publication.begin() {
                let order = publication.sent(&sink, "w".into());
                orders.insert(sink, order);
            }
            for (sink, outcome) in answers {
                let sink = OperatorUid(sink.to_string());
                let outcome = match outcome {
                    0 => None,
                    1 => failure(ErrorDomain::External),
                    _ => failure(ErrorDomain::User),
                };
                match publication.answered(&sink, (&"w".into(), orders[&sink]), outcome) {
                    PublicationStep::Retry(_) => {
                        _ = orders.insert(sink.clone(), publication.sent(&sink, "w".into()))
                    }
                    PublicationStep::AllAnswered(_) => prop_assert!(publication.unanswered().is_empty()),
                    PublicationStep::Wait => prop_assert!(!publication.unanswered().is_empty()),
                    PublicationStep::Ignore => {}
                }
            }
        }
    }
}
