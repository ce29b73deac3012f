//! The position of a reader in a split of a file, and a check that the file is still the same (pure). The
//! reader updates it, and `blocks.rs` checks it when it opens the file again.
//!
//! A position names the start of the current batch, and which records after it were emitted. Bad records are
//! emitted before the rows around them, so each of them is named.
//! ```text
//! lines         r1 r2 x3 r4 | r5 ...     a batch of three rows; x3 is bad and was emitted first
//! resume point  ^                        emitted: x3, r1, r2  =>  resume at r1; emitted: up to x3, and x3
//! ```
//! Records are known by their offsets, and never counted: a job that goes on with another schema judges them
//! anew, and once lost those that had become bad, and doubled those that had become rows.
//!
//! An older release did count: `rows` rows after the resume point were emitted, and the bad records before
//! `bad_until`. A position keeps both until the reader has passed them, since a checkpoint may come first.

use std::collections::{BTreeMap, BTreeSet};

use encoding_rs::Encoding;
use weir_connector_api::{OperatorError, Result, Split};
use weir_core::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::migrate;

/// Bytes of a file that are hashed to recognize it.
pub const CHECK_BYTES: usize = 4096;

/// The hash of some bytes of a file, to recognize it after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentCheck {
    /// How many bytes.
    pub len: u64,
    hash: u64,
}

impl ContentCheck {
    /// Hashes bytes; `None` if there are none.
    pub fn of(bytes: &[u8]) -> Option<ContentCheck> {
        (!bytes.is_empty()).then(|| ContentCheck { len: bytes.len() as u64, hash: xxh3_64(bytes) })
    }

    /// Whether these are the same bytes.
    pub fn holds(&self, bytes: &[u8]) -> bool {
        bytes.len() as u64 == self.len && xxh3_64(bytes) == self.hash
    }
}

/// A position between two batches, where a restored reader can start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResumePoint {
    /// Offset of the next record in the (decompressed, transcoded) file; `None` before the first batch.
    pub offset: Option<u64>,
    /// Number of lines before it in the split.
    pub lines: u64,
    /// Size of the file when it was opened, as it is on disk.
    pub size_bytes: u64,
    /// The encoding from which the file is transcoded. In another one, offsets would mean other records.
    pub encoding: Option<&'static Encoding>,
    /// Hash of the bytes before `offset`, or of the first bytes of the split if there is no offset.
    pub check: Option<ContentCheck>,
    /// How many of the rows after it an older release has emitted.
    pub counted_rows: u64,
}

/// The position of a reader in one split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilePosition {
    /// Where the current batch began.
    pub resume_point: ResumePoint,
    /// All records that end by this offset were emitted.
    pub emitted_until: u64,
    /// Where later records start that were emitted as bad.
    pub emitted_bad: BTreeSet<u64>,
    /// An older release has emitted the bad records that start before this offset.
    pub bad_until: u64,
    /// Newest event time that was emitted, if event time limits the speed. **Units**: microseconds.
    pub newest_us: Option<i64>,
    /// The version of a watched file that was read to its end.
    pub version: Option<String>,
}

impl FilePosition {
    /// Whether a record that starts and ends in this range was emitted.
    pub fn has(&self, start: u64, end: u64) -> bool {
        end <= self.emitted_until || self.emitted_bad.range(start..end).next().is_some()
    }

    /// Whether a bad record that starts here was emitted.
    pub fn has_bad(&self, start: u64) -> bool {
        start < self.bad_until || self.has(start, start + 1)
    }

    /// The offset after which [`FilePosition::has`] no record.
    pub fn known_until(&self) -> u64 {
        self.emitted_bad.last().map_or(0, |start| start + 1).max(self.emitted_until)
    }

    /// The offset up to which all records were emitted, and after which no row was.
    pub fn reached(&self) -> u64 {
        self.resume_point.offset.unwrap_or_default().max(self.emitted_until)
    }

    /// Takes a later resume point, before which everything was emitted.
    pub fn resume_at(&mut self, resume_point: ResumePoint) {
        if let Some(offset) = resume_point.offset {
            self.emitted_bad = self.emitted_bad.split_off(&offset);
            if self.emitted_until <= offset {
                self.emitted_until = 0;
            }
            if self.bad_until <= offset {
                self.bad_until = 0;
            }
        }
        self.resume_point = resume_point;
    }

    /// Encodes it for a checkpoint.
    pub fn to_value(&self) -> Value {
        let number = |number: u64| Value::Integer(number as i64);
        let mut map = BTreeMap::from([
            ("lines".to_owned(), number(self.resume_point.lines)),
            ("size".to_owned(), number(self.resume_point.size_bytes)),
            ("emitted_until".to_owned(), number(self.emitted_until)),
            (
                "emitted_bad".to_owned(),
                Value::List(self.emitted_bad.iter().map(|start| number(*start)).collect()),
            ),
        ]);
        if let Some(offset) = self.resume_point.offset {
            map.insert("offset".to_owned(), number(offset));
        }
        for (name, count) in [("rows", self.resume_point.counted_rows), ("bad_until", self.bad_until)] {
            map.extend((count > 0).then(|| (name.to_owned(), number(count))));
        }
        if let Some(encoding) = self.resume_point.encoding {
            map.insert("encoding".to_owned(), Value::from(encoding.name()));
        }
        if let Some(check) = self.resume_point.check {
            map.insert("check_bytes".to_owned(), number(check.len));
            map.insert("check".to_owned(), Value::Text(format!("{:016x}", check.hash)));
        }
        if let Some(newest_us) = self.newest_us {
            // As text: not every 64-bit number survives as a JSON number.
            map.insert("newest_us".to_owned(), Value::Text(newest_us.to_string()));
        }
        map.extend(self.version.clone().map(|version| ("version".to_owned(), Value::Text(version))));
        Value::Map(map)
    }

    /// Decodes the position of a split; the default at its beginning.
    ///
    /// **Errors**: internal, when another source wrote it.
    pub fn of_split(split: &Split) -> Result<FilePosition> {
        let Some(value) = &split.position else { return Ok(FilePosition::default()) };
        FilePosition::of_value(&migrate::position(value.clone())).ok_or_else(|| {
            OperatorError::internal(format!("not a position in a split of a file source: {value}"))
        })
    }

    fn of_value(value: &Value) -> Option<FilePosition> {
        let map = value.as_map()?;
        let of_number = |value: &Value| match value {
            Value::Integer(number) => u64::try_from(*number).ok(),
            _ => None,
        };
        let number = |name: &str| map.get(name).and_then(of_number);
        let Some(Value::List(emitted_bad)) = map.get("emitted_bad") else { return None };
        let text = |name: &str| map.get(name).and_then(Value::as_text);
        let check = match (number("check_bytes"), text("check")) {
            (Some(len), Some(hash)) => Some(ContentCheck { len, hash: u64::from_str_radix(hash, 16).ok()? }),
            (None, None) => None,
            _ => return None,
        };
        let encoding = match text("encoding") {
            Some(name) => Some(Encoding::for_label(name.as_bytes())?),
            None => None,
        };
        Some(FilePosition {
            resume_point: ResumePoint {
                offset: number("offset"),
                lines: number("lines")?,
                size_bytes: number("size")?,
                encoding,
                check,
                counted_rows: number("rows").unwrap_or_default(),
            },
            emitted_until: number("emitted_until")?,
            emitted_bad: emitted_bad.iter().map(of_number).collect::<Option<_>>()?,
            bad_until: number("bad_until").unwrap_or_default(),
            newest_us: text("newest_us").map(str::parse).transpose().ok()?,
            version: text("version").map(str::to_owned),
        })
    }
}

/// The error for a file that has changed since it was listed or read.
pub fn file_changed(path: &str, how: &str) -> OperatorError {
    let message = format!("'{path}' has changed since the job began to read it: {how}");
    OperatorError::user("file-changed", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_core::SplitIndex;

    #[test]
    fn positions_survive_encoding() {
        let whole = FilePosition {
            resume_point: ResumePoint {
                offset: Some(7),
                lines: 2,
                size_bytes: 1 << 40,
                encoding: Some(encoding_rs::UTF_16BE),
                check: ContentCheck::of(b"abc"),
                counted_rows: 3,
            },
            emitted_until: 9,
            emitted_bad: BTreeSet::from([12, 20]),
            bad_until: 11,
            newest_us: Some(i64::MIN),
            version: Some("tag".to_owned()),
        };
        for position in [whole, FilePosition::default()] {
            let split = |position| Split { index: SplitIndex(0), description: Value::Null, position };
            assert_eq!(FilePosition::of_split(&split(Some(position.to_value()))).expect("ours"), position);
            assert!(FilePosition::of_split(&split(Some(Value::Integer(1)))).is_err());
            assert_eq!(FilePosition::of_split(&split(None)).expect("the beginning"), FilePosition::default());
        }
    }
}
