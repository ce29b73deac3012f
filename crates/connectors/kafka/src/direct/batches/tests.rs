//! Batches that `kafka-protocol` has written. Those of real producers and brokers are in `direct/tests.rs`.

use std::io::Write;

use kafka_protocol::records::{self, Compression, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use lz4_flex::frame::{BlockSize, FrameInfo};
use proptest::prelude::*;

use super::*;

fn plain(offset: i64) -> records::Record {
    records::Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 3,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: offset as i32,
        timestamp: 1_700_000_000_000,
        key: None,
        value: Some(offset.to_string().into()),
        headers: Default::default(),
    }
}

fn encoded(records: &[records::Record]) -> Vec<u8> {
    let (mut bytes, options) =
        (Vec::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
    RecordBatchEncoder::encode(&mut bytes, records, &options).expect("they can be written");
    bytes
}

type Seen = (i64, Option<i64>, Option<Vec<u8>>, Option<Vec<u8>>, MessageHeaders);

/// The records from an offset on, and the next offset.
fn read(bytes: &[u8], next: i64, aborted: &[(i64, i64)], checks: bool) -> Result<(Vec<Seen>, i64), Unserved> {
    let mut batches = Batches::new(Bytes::copy_from_slice(bytes), aborted.to_vec());
    let (mut reader, mut position) = (BatchReader::new(checks), FetchPosition { next, epoch: -1 });
    let mut seen = Vec::new();
    while batches.has_more() {
        batches.read_next(&mut reader, &mut position, |of| {
            let [key, value] = [of.key(), of.payload()].map(|bytes| bytes.map(<[u8]>::to_vec));
            seen.push((of.offset(), of.timestamp_ms(), key, value, of.headers()));
        })?;
    }
    Ok((seen, position.next))
}

fn expected(record: &records::Record) -> Seen {
    let copy = |bytes: &Option<Bytes>| bytes.as_deref().map(<[u8]>::to_vec);
    let headers = record.headers.iter().map(|(name, value)| (name.to_string(), copy(value))).collect();
    let time = (record.timestamp >= 0).then_some(record.timestamp);
    (record.offset, time, copy(&record.key), copy(&record.value), headers)
}

/// Records with gaps between their offsets, as compaction leaves them.
fn some_records() -> impl Strategy<Value = Vec<records::Record>> {
    let bytes = || prop::option::of(prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from));
    let headers = prop::collection::vec(("[a-zé]{0,3}", bytes()), 0..3);
    let one = (1..90_i64, -1..1_000_000_i64, bytes(), bytes(), headers);
    prop::collection::vec(one, 2..12).prop_map(|drawn| {
        let mut offset = 0;
        let record = |(gap, timestamp, key, value, headers): (i64, _, _, _, Vec<(String, _)>)| {
            offset += gap;
            let headers = headers.into_iter().map(|(name, value)| (name.into(), value)).collect();
            records::Record { timestamp, key, value, headers, ..plain(offset) }
        };
        drawn.into_iter().map(record).collect()
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(128))]

    #[test]
    fn whole_batches_give_their_records_from_the_position_on(
        records in some_records(),
        (from, cut) in any::<(prop::sample::Index, prop::sample::Index)>(),
    ) {
        let (first, second) = records.split_at(records.len() / 2);
        let (whole, bytes) = (encoded(first).len(), [encoded(first), encoded(second)].concat());
        let from = from.index(first.len());
        let cut = whole + cut.index(bytes.len() - whole);
        for (length, until) in [(cut, first.len()), (bytes.len(), records.len())] {
            let found = read(&bytes[..length], first[from].offset, &[], true).expect("they are right");
            let wanted = records[from..until].iter().map(expected).collect::<Vec<_>>();
            prop_assert_eq!(found, (wanted, records[until - 1].offset + 1));
        }
    }

    #[test]
    fn changed_byte_is_noticed_and_without_checksums_does_no_harm(
        records in some_records(),
        (at, flip) in (any::<prop::sample::Index>(), 1..=255_u8),
    ) {
        let mut bytes = encoded(&records);
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        // The checksum leaves out the offset, the length and the epoch.
        prop_assert!(at < 16 || read(&bytes, 0, &[], true).is_err());
        if let Ok((seen, next)) = read(&bytes, 0, &[], false) {
            prop_assert!(seen.iter().map(|of| of.0).chain([next]).is_sorted_by(|one, later| one < later));
        }
    }
}

#[test]
fn only_records_between_the_start_of_an_aborted_transaction_and_its_marker_are_left_out() {
    // By offset: the producer, and a record or the end of its transaction.
    let log = [(7, "in"), (8, "in"), (7, "abort"), (7, "in"), (8, "in"), (-1, "in"), (7, "commit")];
    let log = log.into_iter().chain([(8, "commit"), (7, "in"), (8, "in"), (7, "in"), (7, "abort")]);
    let batch = |(offset, (producer_id, what)): (i64, (i64, &str))| {
        let key = Some(Bytes::from(vec![0, 0, 0, u8::from(what == "commit")]));
        let (transactional, control) = (producer_id >= 0, what != "in");
        encoded(&[records::Record { producer_id, transactional, control, key, ..plain(offset) }])
    };
    let batches: Vec<Vec<u8>> = (0..).zip(log).map(batch).collect();
    let offsets = |from: usize, aborted: &[(i64, i64)]| {
        let (seen, next) =
            read(&batches[from..].concat(), from as i64, aborted, true).expect("they are right");
        (seen.iter().map(|of| of.0).collect::<Vec<_>>(), next)
    };
    assert_eq!(offsets(0, &[(8, 7), (0, 7)]), (vec![1, 3, 4, 5, 9], 12));
    assert_eq!(offsets(9, &[(8, 7)]), (vec![9], 12), "it began before the answer");
    assert_eq!(offsets(0, &[]), (vec![0, 1, 3, 4, 5, 8, 9, 10], 12));
}

/// Compaction keeps the last offset of a batch, and at times a batch without records.
#[test]
fn position_passes_records_that_compaction_has_removed() {
    let mut bytes = encoded(&[plain(5), plain(9)]);
    bytes.truncate(HEADER_BYTES);
    bytes[8..PREFIX_BYTES].copy_from_slice(&((HEADER_BYTES - PREFIX_BYTES) as u32).to_be_bytes());
    bytes[HEADER_BYTES - 4..].fill(0);
    assert_eq!(read(&bytes, 6, &[], false).expect("it is right"), (vec![], 10));
    assert!(read(&bytes, 10, &[], false).is_err(), "it would be fetched for ever");
}

#[test]
fn batch_that_decompresses_beyond_the_limit_is_not_served() {
    for length in [DECOMPRESSED_MAX, DECOMPRESSED_MAX + 1] {
        let zeros = vec![0; length];
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        gzip.write_all(&zeros).and(lz4.write_all(&zeros)).expect("in memory");
        let compressed = [
            gzip.finish().expect("in memory"),
            snap::raw::Encoder::new().compress_vec(&zeros).expect("in memory"),
            lz4.finish().expect("in memory"),
            zstd::encode_all(&zeros[..], 1).expect("in memory"),
        ];
        for (codec, bytes) in (1..).zip(compressed) {
            let found = BatchReader::new(true).decompress(codec, &bytes).map(<[u8]>::len).ok();
            assert_eq!(found, (length <= DECOMPRESSED_MAX).then_some(length), "codec {codec}");
        }
    }
}

#[test]
fn usual_frames_of_lz4_are_read_whole_or_not_at_all() {
    check_frames(&FrameInfo::new().block_size(BlockSize::Max64KB), LZ4_BLOCKS);
    check_frames(&FrameInfo::new().block_size(BlockSize::Max4MB).content_checksum(true), LZ4_LARGE_BLOCKS);
}

fn check_frames(info: &FrameInfo, start: &[u8]) {
    let framed = |bytes: &[u8]| {
        let mut lz4 = lz4_flex::frame::FrameEncoder::with_frame_info(info.clone(), Vec::new());
        lz4.write_all(bytes).expect("in memory");
        // Otherwise a frame of one block would state its size, which Kafka's producers leave out.
        lz4.flush().expect("in memory");
        lz4.finish().expect("in memory")
    };
    // Blocks of noise are stored as they are.
    let noise = (0..70_000_u32).map(|at| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()) as u8);
    let bytes: Vec<u8> = noise.chain(b"row".repeat(30_000)).collect();
    let mut reader = BatchReader::new(true);
    for part in [&bytes[..70_000], &bytes[..], &bytes[5..9], &bytes[69_000..]] {
        let frame = framed(part);
        assert!(frame.starts_with(start) && reader.decompress(3, &frame).expect("it is whole") == part);
        for wrong in [&frame[..frame.len() - 4], &frame[..frame.len() - 5], &frame.repeat(2)] {
            assert!(reader.decompress(3, wrong).is_err());
        }
    }
    // A match at no distance, or before the block, would show bytes of an earlier batch.
    for distance in [0, 1, 2] {
        let frame = [LZ4_BLOCKS, &[10, 0, 0, 0, 0x14, b'a', distance, 0, 0x50], b"bcdef", &[0; 4]].concat();
        assert_eq!(reader.decompress(3, &frame).is_ok(), distance == 1);
    }
    assert!(reader.decompress(3, &framed(&vec![0; DECOMPRESSED_MAX + 1])).is_err());
}
