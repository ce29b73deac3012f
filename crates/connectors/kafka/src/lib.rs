//! Apache Kafka: `kafka_source` reads topics, `kafka_sink` writes to one, exactly once if the job takes
//! checkpoints. The only room that knows librdkafka.
//!
//! ```text
//! client      settings of both ends -> a client, and its errors in our words
//! shared      clients and connections that the jobs of a process share
//! login       tokens for OAUTHBEARER and MSK IAM
//! partitions  which partitions there are, and where each begins and ends (coordinator)
//! groups      what consumer groups have committed (coordinator)
//! preflight   does a topic suit a sink, and may it write there? (coordinator)
//! fetched     the messages of one fetch, by partition (worker)
//! density     is it worth waiting for more messages? (worker)
//! turns       which partitions rest, so that others are fetched too? (worker)
//! direct      fetches and markers without librdkafka, while all goes well (worker)
//! fetcher     brokers -> messages of each partition, on a thread of its own (worker)
//! topic_ids   is a topic still the one whose offsets are known? (worker)
//! reports     errors and topic ids in the log of a reader's client (worker)
//! reader      messages -> rows, with an offset per partition (worker)
//! key_columns keys -> columns (worker)
//! change_events records of databases -> any number of rows; tombstones -> deletions (worker)
//! migrate     positions of earlier releases -> today's form (pure)
//! lag         how far a reader is behind (worker)
//! sink        rows -> records, written ahead into the checkpoint (worker)
//! updates     deletions that a refused update must not cause (worker)
//! partition_count  how many partitions the topic of a sink has (worker)
//! envelope    columns -> time, partition and headers of a record (worker)
//! headers     headers <-> columns (worker)
//! keys        columns -> keys (worker)
//! sender      a producer (worker)
//! at_once     records -> the topic, as they come (worker)
//! memory      how much of the worker's memory each client may hold
//! marker      what was published through a sink slot (worker)
//! slot_producer  the producer of a sink slot, direct or of librdkafka (worker)
//! publish     records -> one short transaction per checkpoint, with a marker (worker)
//! retire      fences the slots of a primary site (coordinator)
//! landmarks   records by which a position is found in a mirror (worker)
//! mirror      where a source goes on at a standby site (coordinator)
//! rebuild     where the history of a source begins, and whether it is still there (coordinator)
//! round       how far a round of a rebuild reads each partition
//! arrays      values that give a row for each item (pure)
//! replay      records that are written to their topic again (a command)
//! transactions what the sinks of all jobs have left on a cluster (the command `weir txn`)
//! native      what the crate `rdkafka` does not offer of librdkafka: the only unsafe code
//! ```
//! The engine deals partitions out and keeps their offsets. Consumer groups are never balanced, and committed
//! offsets are read only where a new job is told to start at them: they once moved under a restored job.

mod arrays;
mod at_once;
mod change_events;
mod client;
mod density;
mod direct;
mod envelope;
mod fetched;
mod fetcher;
mod groups;
mod headers;
mod ids;
mod jaas;
mod java_properties;
mod key_columns;
mod keys;
mod lag;
mod landmarks;
mod limits;
mod login;
mod marker;
mod memory;
mod migrate;
mod mirror;
mod native;
pub mod options;
mod partition_count;
mod partitions;
mod places;
mod preflight;
mod publish;
mod reader;
mod rebuild;
mod records;
mod rehearsal;
pub mod replay;
mod reports;
mod retire;
mod round;
mod sender;
mod shared;
mod sink;
mod sink_settings;
mod slot_producer;
mod source;
mod source_settings;
mod table;
mod topic_ids;
pub mod transactions;
mod turns;
mod withheld;
mod writer;

#[cfg(test)]
mod array_tests;
#[cfg(test)]
mod bytes_tests;
#[cfg(all(test, feature = "schemas"))]
mod change_tests;
#[cfg(test)]
mod damage_tests;
#[cfg(all(test, feature = "schemas"))]
mod format_tests;
#[cfg(test)]
mod history_tests;
#[cfg(test)]
mod holes_tests;
#[cfg(test)]
mod kept_tests;
#[cfg(test)]
mod mirror_tests;
#[cfg(test)]
mod outage_tests;
#[cfg(test)]
mod proof;
#[cfg(test)]
mod rebuild_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod schedule_tests;
#[cfg(test)]
mod security_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod tests;

pub use sink::KafkaSink;
pub use source::KafkaSource;
