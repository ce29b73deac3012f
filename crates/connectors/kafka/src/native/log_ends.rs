//! Asks where partitions end, open transactions included. The calls of a consumer that reads committed
//! records answer with the offset before the first open transaction instead.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::bindings as native;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::topic_partition_list::TopicPartitionList;

use super::{ask, forget, text};

/// Offsets by topic and partition.
pub type PartitionEnds = BTreeMap<(String, i32), i64>;

/// The ends of the `wanted` partitions, which are listed with `Offset::End`, or their beginnings with
/// `Offset::Beginning`. Those of which the brokers do not tell are left out.
///
/// **Errors**: the brokers do not answer in time.
pub fn log_ends(
    client: &Client<impl ClientContext>,
    wanted: &TopicPartitionList,
    timeout: Duration,
) -> Result<PartitionEnds, RDKafkaErrorCode> {
    let kind = native::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTOFFSETS;
    let isolation = native::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED;
    // SAFETY: librdkafka copies the list, and the event is the answer to this request.
    unsafe {
        let send = |handle, options, queue| {
            forget(native::rd_kafka_AdminOptions_set_isolation_level(options, isolation));
            native::rd_kafka_ListOffsets(handle, wanted.ptr(), options, queue);
        };
        ask(client, (kind, timeout), send, |event| read_log_ends(event))
    }
}

/// # Safety
/// The event must be the answer to a request to list offsets.
unsafe fn read_log_ends(event: *mut native::rd_kafka_event_t) -> Result<PartitionEnds, RDKafkaErrorCode> {
    // SAFETY: everything that is read here belongs to the event.
    unsafe {
        let error = RDKafkaErrorCode::from(native::rd_kafka_event_error(event));
        let result = native::rd_kafka_event_ListOffsets_result(event);
        if error != RDKafkaErrorCode::NoError || result.is_null() {
            return Err(error);
        }
        let mut count = 0;
        let answers = native::rd_kafka_ListOffsets_result_infos(result, &mut count);
        let mut ends = PartitionEnds::new();
        for index in 0..count {
            let answer = &*native::rd_kafka_ListOffsetsResultInfo_topic_partition(*answers.add(index));
            if RDKafkaErrorCode::from(answer.err) == RDKafkaErrorCode::NoError && answer.offset >= 0 {
                ends.insert((text(answer.topic), answer.partition), answer.offset);
            }
        }
        Ok(ends)
    }
}
