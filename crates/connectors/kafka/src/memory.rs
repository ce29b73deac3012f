//! How much the clients of librdkafka may hold (pure). The library does not tell what it holds, and takes its
//! limits when a client is made. So each client reserves a part of the worker's memory, and gets limits that
//! keep it within that. `fetcher`, `at_once`, `sender` and `sink` ask here.
//!
//! The library's limits in bytes count only values. What it keeps beside each record is often more, so the
//! number of records is limited too.

use std::ops::RangeInclusive;

/// What a reader reserves. The least is for answers of a megabyte, the largest batch of most topics.
/// **Units**: bytes.
pub const READER_BYTES: RangeInclusive<usize> = 8 << 20..=16 << 20;
/// What a producer reserves. **Units**: bytes.
pub const PRODUCER_BYTES: RangeInclusive<usize> = 4 << 20..=16 << 20;
/// What a publisher reserves for each partition. **Units**: bytes.
const PARTITION_BYTES: usize = 128 << 10;
/// What librdkafka keeps beside a record, about. **Units**: bytes.
const BESIDE_RECORD_BYTES: usize = 320;

/// The most that waits in a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLimits {
    /// Records.
    pub record_count: usize,
    /// Their size.
    pub bytes: usize,
}

impl QueueLimits {
    /// For a reader that has reserved so many bytes. Values are in four places: in the answer of a broker,
    /// which librdkafka makes as large as the queue; in the queue; in what `fetcher` collects; in what
    /// `reader` decodes. Each gets an eighth, and the other half is for what is beside the records of the
    /// first two.
    pub fn of_reader(reserved: usize) -> QueueLimits {
        QueueLimits { record_count: reserved / 4 / BESIDE_RECORD_BYTES, bytes: reserved / 8 }
    }

    /// For a producer that has reserved so many bytes. A quarter is for the records in the queue, a quarter
    /// for those that are being put into it, and half for what is beside them.
    pub fn of_producer(reserved: usize) -> QueueLimits {
        QueueLimits { record_count: reserved / 2 / BESIDE_RECORD_BYTES, bytes: reserved / 4 }
    }

    /// The two limits as values of properties: records, and kilobytes.
    pub fn as_properties(self) -> [String; 2] {
        [self.record_count.to_string(), self.bytes.div_ceil(1024).to_string()]
    }
}

/// What a publisher reserves that writes to so many partitions. Each burst costs a request per partition, and
/// a broker answers them one by one: in small bursts a large checkpoint would outlast its transaction, again
/// and again. So this does not yield to a small worker.
pub fn publisher_bytes(partition_count: usize) -> RangeInclusive<usize> {
    let (least, most) = PRODUCER_BYTES.into_inner();
    partition_count.saturating_mul(PARTITION_BYTES).clamp(least, most)..=most
}

/// Bytes of records that are written ahead at once, on a worker with this limit for its state: about the
/// quarter of a producer's reservation that will hold them.
pub fn piece_bytes(limit: usize) -> usize {
    (limit / 64).clamp(PRODUCER_BYTES.start() / 4, PRODUCER_BYTES.end() / 4)
}

#[cfg(test)]
mod tests {
    use weir_connector_api::MemoryBudget;

    use super::*;

    #[test]
    fn bursts_to_many_partitions_are_as_large_on_a_small_worker_as_on_a_large_one() {
        let burst_mib = |limit, partition_count| {
            let memory = MemoryBudget::new(limit).reserve(publisher_bytes(partition_count));
            QueueLimits::of_producer(memory.bytes()).bytes >> 20
        };
        assert_eq!([8, 64, 200].map(|count| burst_mib(32 << 20, count)), [1, 2, 4]);
        assert_eq!([8, 64, 200].map(|count| burst_mib(4 << 30, count)), [4, 4, 4]);
    }
}
