//! Decides from the ids of topics which of them are gone (pure). Offsets mean nothing in another topic of the
//! same name, so `fetcher` asks before it assigns a partition, and then at intervals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_connector_api::OperatorError;

use crate::client::TOPIC;
use crate::fetched::PartitionStart;

/// How often the ids are compared.
const INTERVAL: Duration = Duration::from_secs(10);
/// Brokers that start or lag do not know all topics. So an id must be missing so often, with such pauses.
const MISSING_MAX: u32 = 3;
const MISSING_PAUSE: Duration = Duration::from_secs(1);

/// The setting that lets a source go on without records that are gone.
pub const SKIP: &str = "'lost_records: skip' (in SQL, 'scan.lost-records' = 'skip')";

/// The id of each topic, by its name.
pub type TopicIds = BTreeMap<String, String>;

/// Counts the answers in a row that lack the id of a topic.
#[derive(Debug, Default)]
pub struct MissingIds {
    due_at: Duration,
    counts: BTreeMap<String, u32>,
}

impl MissingIds {
    /// Whether to ask the brokers.
    pub fn is_due(&self, now: Duration) -> bool {
        now >= self.due_at
    }

    /// There is a sign that a topic is gone.
    pub fn suspect(&mut self) {
        if self.counts.is_empty() {
            self.due_at = Duration::ZERO;
        }
    }

    /// The brokers have not answered.
    pub fn postpone(&mut self, now: Duration) {
        self.due_at = now + INTERVAL;
    }

    /// Takes an answer about the topics of these partitions. Returns the ids that are gone.
    pub fn on_answer(&mut self, of: &[PartitionStart], found: &TopicIds, now: Duration) -> BTreeSet<String> {
        let missing = of.iter().filter(|known| found.get(&known.topic) != known.topic_id.as_ref());
        let missing: BTreeSet<&String> = missing.filter_map(|known| known.topic_id.as_ref()).collect();
        self.counts.retain(|id, _| missing.contains(id));
        if self.counts.is_empty() || self.is_due(now) {
            self.due_at = now + if missing.is_empty() { INTERVAL } else { MISSING_PAUSE };
            missing.into_iter().for_each(|id| *self.counts.entry(id.clone()).or_default() += 1);
        }
        self.counts.iter().filter(|(_, count)| **count >= MISSING_MAX).map(|(id, _)| id.clone()).collect()
    }
}

/// Whether the topic of a partition has another id by now.
pub fn is_replaced(start: &PartitionStart, ids: &TopicIds) -> bool {
    start.topic_id.as_ref().zip(ids.get(&start.topic)).is_some_and(|(before, now)| before != now)
}

/// Says what is lost with the topic of one partition. Nobody can ask any more where its partitions ended.
pub fn loss(of: &PartitionStart, all: &[PartitionStart], found: &TopicIds) -> String {
    let of_topic = all.iter().filter(|known| known.topic_id == of.topic_id);
    let places: Vec<String> =
        of_topic.map(|known| format!("partition {} from {} on", known.partition, known.next)).collect();
    let how = if is_replaced(of, found) { "and created again" } else { "while the job read it" };
    let (topic, places) = (&of.topic, places.join(", "));
    format!("the topic '{topic}' was deleted {how}: its records are lost, if there were any, in {places}")
}

/// Stops a job for a [`loss`].
pub fn stop_for(loss: &str) -> OperatorError {
    OperatorError::external(TOPIC, format!("{loss}; set {SKIP} to go on without them")).permanent()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_gone_after_three_answers_in_a_row_with_pauses_between() {
        let known = [PartitionStart { topic: "t".into(), topic_id: Some("a".into()), ..Default::default() }];
        let mut missing = MissingIds::default();
        let answers =
            [(0, None), (1, None), (2, Some("a")), (3, None), (3, None), (4, Some("b")), (5, Some("b"))];
        let gone = answers.map(|(seconds, id)| {
            let found = id.map(|id| ("t".to_owned(), id.to_owned())).into_iter().collect();
            missing.suspect();
            missing.on_answer(&known, &found, Duration::from_secs(seconds)).len()
        });
        assert_eq!(gone, [0, 0, 0, 0, 0, 0, 1]);
    }
}
