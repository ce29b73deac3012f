//! Hands the records of a piece to a producer, with one lookup of the topic and no copy of a value.
//! `rd_kafka_produce_batch` is of no use here: it takes no headers, and stamps records with the present time.

use std::ffi::{CString, c_int};
use std::ptr;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rdkafka::bindings::{self as native, rd_kafka_vtype_t as Field};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::TopicPartitionList;
use weir_connector_api::Result;

use super::{millis, text};
use crate::records::{self, OutputRecord};

/// The pieces that the records of one producer point into. They are part of its context, which outlives its
/// threads.
#[derive(Debug, Default)]
pub struct LentPieces(Mutex<Vec<Bytes>>);

/// Queues the records of a piece from an offset on, as long as `takes` and the producer take them. Returns
/// the offset of the first that is left, and the producer's refusal of it.
///
/// **Errors**: the piece is damaged.
pub fn queue(
    client: &Client<impl ClientContext + AsRef<LentPieces>>,
    topic: &str,
    (piece, from): (&Bytes, usize),
    mut takes: impl FnMut(OutputRecord<'_>) -> bool,
) -> Result<(usize, Option<Code>)> {
    let Ok(name) = CString::new(topic) else { return Ok((from, Some(Code::InvalidTopic))) };
    // Locked to the end, so that `release` sees the piece only together with its records.
    let mut lent = (**client.context()).as_ref().0.lock();
    lent.push(piece.clone());
    let (piece, producer, mut code) = (&lent[lent.len() - 1], client.native_ptr(), Code::NoError);
    // SAFETY: the client is alive, and its topic until it is destroyed here. The piece is lent.
    unsafe {
        let topic = native::rd_kafka_topic_new(producer, name.as_ptr(), ptr::null_mut());
        if topic.is_null() {
            return Ok((from, Some(native::rd_kafka_last_error().into())));
        }
        let end = records::read(piece, from, |record| {
            if !takes(record) {
                return Ok(false);
            }
            code = queue_one(producer, topic, record)?;
            Ok(code == Code::NoError)
        });
        native::rd_kafka_topic_destroy(topic);
        Ok((end?, (code != Code::NoError).then_some(code)))
    }
}

/// Frees the pieces, if the producer holds no record.
pub fn release(client: &Client<impl ClientContext + AsRef<LentPieces>>) {
    let mut lent = (**client.context()).as_ref().0.lock();
    // SAFETY: the client is alive. A record counts until it is destroyed, also in the report of a failure.
    if Code::from(unsafe { native::rd_kafka_flush(client.native_ptr(), 0) }) == Code::NoError {
        lent.clear();
    }
}

/// Adds offsets of a group without members to the transaction. The crate `rdkafka` would need a consumer of
/// that group, with its connections.
///
/// **Errors**: a code, and what librdkafka says about it.
pub fn send_offsets(
    client: &Client<impl ClientContext>,
    offsets: &TopicPartitionList,
    group: &str,
    timeout: Duration,
) -> Result<(), (Code, String)> {
    let name = CString::new(group).map_err(|error| (Code::InvalidGroupId, error.to_string()))?;
    // SAFETY: the client and the list are alive. The call copies the group, and gives us its error.
    unsafe {
        let group = native::rd_kafka_consumer_group_metadata_new(name.as_ptr());
        let producer = client.native_ptr();
        let error =
            native::rd_kafka_send_offsets_to_transaction(producer, offsets.ptr(), group, millis(timeout));
        native::rd_kafka_consumer_group_metadata_destroy(group);
        if error.is_null() {
            return Ok(());
        }
        let failure = (native::rd_kafka_error_code(error).into(), text(native::rd_kafka_error_string(error)));
        native::rd_kafka_error_destroy(error);
        Err(failure)
    }
}

/// # Safety
/// The producer and its topic are alive, and the value stays as long as the producer holds the record.
unsafe fn queue_one(
    producer: *mut native::rd_kafka_t,
    topic: *mut native::rd_kafka_topic_t,
    record: OutputRecord<'_>,
) -> Result<Code> {
    const NO_COPY: c_int = 0;
    let parts = |bytes: Option<&[u8]>| bytes.map_or((ptr::null(), 0), |bytes| (bytes.as_ptr(), bytes.len()));
    let (key, value, mut headers) = (parts(record.key), parts(record.value), ptr::null_mut());
    // SAFETY: each field has the types that librdkafka reads for it. It copies keys and headers, and owns the
    // list of these unless it refuses the record.
    unsafe {
        if !record.headers.is_empty() {
            let written = records::read_headers(record.headers)?;
            headers = native::rd_kafka_headers_new(written.len());
            for (name, value) in written {
                let (name, name_length) = (name.as_ptr().cast(), name.len().cast_signed());
                let (value, length) = parts(value);
                native::rd_kafka_header_add(headers, name, name_length, value.cast(), length.cast_signed());
            }
        }
        let code = Code::from(native::rd_kafka_producev(
            producer,
            Field::RD_KAFKA_VTYPE_RKT,
            topic,
            Field::RD_KAFKA_VTYPE_PARTITION,
            record.partition,
            Field::RD_KAFKA_VTYPE_MSGFLAGS,
            NO_COPY,
            Field::RD_KAFKA_VTYPE_KEY,
            key.0,
            key.1,
            Field::RD_KAFKA_VTYPE_VALUE,
            value.0,
            value.1,
            Field::RD_KAFKA_VTYPE_TIMESTAMP,
            // 0 stands for now.
            record.time_ms.max(0),
            Field::RD_KAFKA_VTYPE_HEADERS,
            headers,
            Field::RD_KAFKA_VTYPE_END,
        ));
        if code != Code::NoError && !headers.is_null() {
            native::rd_kafka_headers_destroy(headers);
        }
        Ok(code)
    }
}
