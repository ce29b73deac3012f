//! Finds the partitions that have no records while others of their topics have some. Only those may cease to
//! hold the watermark: in a topic that is empty as a whole, the first records of one partition would make
//! those of the others late.

use std::collections::BTreeSet;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_core::SplitIndex;

use super::ReadPartition;
use crate::client::{Logged, TIMEOUT};
use crate::native::log_ends::{PartitionEnds, log_ends};

/// The partitions among `known` that are empty in a topic with records. `readable_ends` is in the same order.
/// Asks the brokers only if a partition has had nothing to read. What they do not tell is not empty.
pub(super) fn empty_partitions(
    consumer: &BaseConsumer<Logged>,
    known: &[(SplitIndex, ReadPartition)],
    readable_ends: &[(SplitIndex, Option<i64>)],
) -> BTreeSet<SplitIndex> {
    let unheard = known.iter().zip(readable_ends).filter_map(|(own @ (_, known), (_, end))| {
        let has_nothing = known.time_ms.is_none() && end.is_some_and(|end| known.unread(end) == 0);
        (has_nothing && !known.is_finished()).then_some(own)
    });
    let topics: BTreeSet<&str> = unheard.clone().map(|(_, known)| known.topic.as_str()).collect();
    let empty = topics.into_iter().flat_map(|topic| empty_in_topic(consumer, topic).unwrap_or_default());
    let empty: BTreeSet<(String, i32)> = empty.collect();
    let found = unheard.filter(|(_, known)| empty.contains(&(known.topic.clone(), known.partition)));
    found.map(|(split, _)| *split).collect()
}

/// Covers the partitions of other subtasks too, since a subtask may have only empty ones.
fn empty_in_topic(consumer: &BaseConsumer<Logged>, topic: &str) -> Option<Vec<(String, i32)>> {
    let metadata = consumer.fetch_metadata(Some(topic), TIMEOUT).ok()?;
    let partitions = metadata.topics().first()?.partitions();
    let ask = |offset: Offset| {
        let mut wanted = TopicPartitionList::with_capacity(partitions.len());
        for partition in partitions {
            wanted.add_partition_offset(topic, partition.id(), offset).ok()?;
        }
        log_ends(consumer.client(), &wanted, TIMEOUT).ok()
    };
    // The ends of the logs also count the records of open transactions.
    Some(empty_beside_filled(&ask(Offset::Beginning)?, &ask(Offset::End)?))
}

fn empty_beside_filled(beginnings: &PartitionEnds, ends: &PartitionEnds) -> Vec<(String, i32)> {
    let sizes =
        ends.iter().filter_map(|(partition, end)| Some((partition, end - beginnings.get(partition)?)));
    let has_records = sizes.clone().any(|(_, size)| size > 0);
    sizes.filter(|(_, size)| has_records && *size == 0).map(|(partition, _)| partition.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_is_empty_only_beside_one_with_records_and_if_the_brokers_say_so() {
        let empty = |beginnings: &[i64], ends: &[i64]| {
            let of = |offsets: &[i64]| -> PartitionEnds {
                (0..).zip(offsets).map(|(partition, offset)| (("t".to_owned(), partition), *offset)).collect()
            };
            let found = empty_beside_filled(&of(beginnings), &of(ends));
            found.into_iter().map(|(_, partition)| partition).collect::<Vec<_>>()
        };
        assert_eq!(empty(&[0, 0, 7], &[3, 0, 7]), [1, 2]);
        assert!(empty(&[0, 7], &[0, 7]).is_empty(), "the topic has no records");
        assert!(empty(&[0, 0], &[3]).is_empty(), "a broker is away");
    }
}
