//! Records that are written ahead, as bytes, and the partition of a key. `sink` writes them, and `publish`
//! reads them on any worker, maybe after an upgrade. So this is a disk format.
//!
//! ```text
//! version   1 byte: 2
//! record    partition i32, timestamp i64, length of the key i32, of the value i32, of the headers i32, key,
//!           value, headers
//! header    length of the name i32, of the value i32, name, value
//! ```
//! Numbers are little-endian; a length of -1 is null.
//!
//! The partition is chosen before the record is written: a topic that got more partitions in between would
//! otherwise change the order of a key's records.

use weir_connector_api::{OperatorError, Result};

const VERSION: u8 = 2;
/// The bytes of a record before its key.
pub const HEAD_BYTES: usize = 24;

/// A record for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputRecord<'r> {
    /// Its partition.
    pub partition: i32,
    /// **Units**: milliseconds since 1970.
    pub time_ms: i64,
    /// The key.
    pub key: Option<&'r [u8]>,
    /// The value; `None` says that the key is gone.
    pub value: Option<&'r [u8]>,
    /// The headers, each written by [`write_header`].
    pub headers: &'r [u8],
}

impl OutputRecord<'_> {
    /// Key, value and headers together.
    pub fn size_bytes(self) -> usize {
        self.key.unwrap_or_default().len() + self.value.unwrap_or_default().len() + self.headers.len()
    }
}

/// Name and value of a header.
pub type WrittenHeader<'r> = (&'r str, Option<&'r [u8]>);

fn length(bytes: Option<&[u8]>) -> [u8; 4] {
    bytes.map_or(-1, |bytes| bytes.len() as i32).to_le_bytes()
}

/// Appends a header to those of a record.
pub fn write_header(name: &str, value: Option<&[u8]>, headers: &mut Vec<u8>) {
    headers.extend_from_slice(&length(Some(name.as_bytes())));
    headers.extend_from_slice(&length(value));
    headers.extend_from_slice(name.as_bytes());
    headers.extend_from_slice(value.unwrap_or_default());
}

/// The headers of a record, in order.
///
/// **Errors**: they are damaged.
pub fn read_headers(mut headers: &[u8]) -> Result<Vec<WrittenHeader<'_>>> {
    let mut found = Vec::new();
    while !headers.is_empty() {
        let lengths = [take_length(&mut headers)?, take_length(&mut headers)?];
        let name = take_bytes(&mut headers, lengths[0])?.unwrap_or_default();
        let name = std::str::from_utf8(name).map_err(|_| damaged())?;
        found.push((name, take_bytes(&mut headers, lengths[1])?));
    }
    Ok(found)
}

fn damaged() -> OperatorError {
    OperatorError::external("sink-log", "written-ahead records are damaged").permanent()
}

/// Numbers that are no lengths have this form too.
fn take_length(from: &mut &[u8]) -> Result<i32> {
    let length = from.split_off(..4).and_then(|bytes| bytes.try_into().ok());
    length.map(i32::from_le_bytes).ok_or_else(damaged)
}

fn take_bytes<'r>(from: &mut &'r [u8], length: i32) -> Result<Option<&'r [u8]>> {
    if length == -1 {
        return Ok(None);
    }
    let length = usize::try_from(length).map_err(|_| damaged())?;
    from.split_off(..length).map(Some).ok_or_else(damaged)
}

/// Appends a record to a piece. An empty piece gets its version first.
pub fn write(record: OutputRecord<'_>, piece: &mut Vec<u8>) {
    if piece.is_empty() {
        piece.push(VERSION);
    }
    piece.extend_from_slice(&record.partition.to_le_bytes());
    piece.extend_from_slice(&record.time_ms.to_le_bytes());
    piece.extend_from_slice(&length(record.key));
    piece.extend_from_slice(&length(record.value));
    piece.extend_from_slice(&length(Some(record.headers)));
    piece.extend_from_slice(record.key.unwrap_or_default());
    piece.extend_from_slice(record.value.unwrap_or_default());
    piece.extend_from_slice(record.headers);
}

/// Appends the records of one piece to another. Both are made by [`write()`], or empty.
pub fn append(more: &[u8], piece: &mut Vec<u8>) {
    let start = usize::from(!piece.is_empty());
    piece.extend_from_slice(more.get(start..).unwrap_or_default());
}

/// Calls `take` with each record of a piece, from an offset on that an earlier call gave (or 0), until it
/// says that it does not take one. Returns where that one begins, or the length of the piece.
///
/// **Errors**: those of `take`; a piece that is damaged, or of a newer version.
pub fn read(
    whole: &[u8],
    from: usize,
    mut take: impl FnMut(OutputRecord<'_>) -> Result<bool>,
) -> Result<usize> {
    let mut piece = whole;
    if let Some(version) = piece.split_off_first().filter(|version| **version != VERSION) {
        let message = format!("written-ahead records have version {version}: use a newer Weir");
        return Err(OperatorError::user("sink-log", message));
    }
    if from > 0 {
        piece = whole.get(from..).ok_or_else(damaged)?;
    }
    while !piece.is_empty() {
        let begin = whole.len() - piece.len();
        let partition = take_length(&mut piece)?;
        let time = piece.split_off(..8).ok_or_else(damaged)?;
        let time_ms = i64::from_le_bytes(time.try_into().map_err(|_| damaged())?);
        let lengths = [take_length(&mut piece)?, take_length(&mut piece)?];
        let headers = take_length(&mut piece)?;
        let key = take_bytes(&mut piece, lengths[0])?;
        let value = take_bytes(&mut piece, lengths[1])?;
        let headers = take_bytes(&mut piece, headers)?.unwrap_or_default();
        if !take(OutputRecord { partition, time_ms, key, value, headers })? {
            return Ok(begin);
        }
    }
    Ok(whole.len())
}

/// The partition of a key, as Kafka's own clients choose it: records of other programs with the same key go
/// to the same partition.
///
/// **Source**: Kafka's `BuiltInPartitioner`, which takes 32-bit MurmurHash2 with the seed 0x9747b28c.
pub fn partition_of(key: &[u8], partition_count: i32) -> i32 {
    (murmur2(key) & 0x7fff_ffff) as i32 % partition_count.max(1)
}

/// A hash that is the same in every version.
pub fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ data.len() as u32;
    let (words, rest) = data.as_chunks::<4>();
    for word in words {
        let mixed = u32::from_le_bytes(*word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (mixed ^ mixed >> 24).wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (at, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * at);
        }
        hash = hash.wrapping_mul(M);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(M);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_come_back_as_they_were(
            records in prop::collection::vec(
                (
                    any::<i32>(),
                    any::<i64>(),
                    prop::option::of(prop::collection::vec(any::<u8>(), 0..20)),
                    prop::option::of(prop::collection::vec(any::<u8>(), 0..50)),
                    prop::collection::vec(any::<u8>(), 0..20),
                ),
                0..10,
            ),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut piece = Vec::new();
            for (partition, time_ms, key, value, headers) in &records {
                let (key, value) = (key.as_deref(), value.as_deref());
                let (partition, time_ms) = (*partition, *time_ms);
                write(OutputRecord { partition, time_ms, key, value, headers }, &mut piece);
            }
            // A reader that stops now and then goes on where it was.
            let (mut found, mut from, mut is_full) = (Vec::new(), 0, false);
            while from < piece.len() {
                from = read(&piece, from, |record| {
                    is_full = !is_full && found.len() % 3 == 2;
                    if !is_full {
                        let bytes = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
                        let (key, value) = (bytes(record.key), bytes(record.value));
                        found.push((record.partition, record.time_ms, key, value, record.headers.to_vec()));
                    }
                    Ok(!is_full)
                })
                .expect("it is whole");
            }
            prop_assert_eq!(&found, &records);
            // A cut piece is an error, or has fewer records.
            let (cut, mut count) = (cut.index(piece.len().max(1)), 0);
            let read = read(&piece[..cut], 0, |_| {
                count += 1;
                Ok(true)
            });
            prop_assert!(read.is_err() || count < records.len() || records.is_empty());
        }
    }

    /// Disk formats: these bytes never change.
    #[test]
    fn golden_bytes() {
        let mut headers = Vec::new();
        write_header("h", Some(b"x"), &mut headers);
        write_header("", None, &mut headers);
        let records = |headers| {
            let first =
                OutputRecord { partition: 3, time_ms: 258, key: Some(b"k"), value: Some(b"vw"), headers };
            [first, OutputRecord { partition: 0, time_ms: -1, key: None, value: None, headers: &[] }]
        };
        let mut piece = Vec::new();
        records(&headers).into_iter().for_each(|record| write(record, &mut piece));
        let golden = b"\x02\x03\0\0\0\x02\x01\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\x12\0\0\0kvw\
            \x01\0\0\0\x01\0\0\0hx\0\0\0\0\xff\xff\xff\xff\
            \0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0";
        assert_eq!(piece, golden);
        let mut expected = records(&headers).into_iter();
        read(golden, 0, |record| {
            assert_eq!(Some(record), expected.next());
            Ok(true)
        })
        .expect("it is whole");
        assert_eq!(expected.next(), None);
        let found = read_headers(&headers).expect("they are whole");
        assert_eq!(found, [("h", Some(b"x".as_slice())), ("", None)]);
        assert!(read_headers(&headers[..headers.len() - 1]).is_err());
    }

    /// From the tests of Kafka's Java client.
    #[test]
    fn keys_go_where_other_clients_send_them() {
        for (key, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
        }
    }
}
