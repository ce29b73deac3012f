//! The log on disk: `snapshot`, the state up to some entry, and `log`, the entries and votes since. A member
//! answers for nothing that is not synced here.
//!
//! Both files are a first line and records with checksums; each write of the log is one record, so its parts
//! are there together or not at all. Only the last record can be torn by a crash, because each is synced
//! before the next one begins, and then a part of it was never written: the file is too short, or a sector of
//! it is still zero. Such a record was never answered for, and is cut off. Any other wrong byte, zeros before
//! a whole record and a missing file are damage to what was promised: the member does not start, and the
//! error names the file. Why these files and not RocksDB: `docs/internals/design/cluster.md`.
//!
//! After an error nothing is written any more: the kernel may have dropped what a failed sync was to store,
//! and a second one would report success.
//!
//! One process writes at a time. `lock` keeps a second one out, but on a network drive two can hold it. So
//! each raises the number in `writer` before it reads, and a write counts only if the number is still its
//! own.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::eraftpb::{Entry, HardState, Snapshot};
use raft_prost::Message;
use weir_core::planted::{self, planted};
use weir_durable::UNFINISHED;
use xxhash_rust::xxh3::xxh3_64;

use crate::record::Record;

/// First lines. The number is the version; a program reads its own and older ones.
const LOG_LINE: &[u8; 16] = b"weir-raft-log 1\n";
const SNAPSHOT_LINE: &[u8; 16] = b"weir-raft-snp 1\n";
/// Length, check of the head, checksum of the body.
const HEAD_BYTES: usize = 16;
/// What a disk writes whole or not at all.
const SECTOR_BYTES: usize = 512;

/// What was on disk.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Kept {
    /// Term, vote and commit.
    pub hard_state: HardState,
    /// The last snapshot; `None` for a member that never was one.
    pub snapshot: Option<Snapshot>,
    /// The entries since.
    pub entries: Vec<Entry>,
}

/// Writes a snapshot beside the present one, in the background. [`Disk::adopt`] puts it in its place.
pub type StageSnapshot = Arc<dyn Fn(&Snapshot) -> io::Result<()> + Send + Sync>;

/// Keeps the log of one member. Blocks its thread.
pub trait Disk: Send + 'static {
    /// Reads everything; called once. It is durable when this returns.
    ///
    /// **Errors**: damage, by file.
    fn load(&mut self) -> io::Result<Kept>;

    /// Appends entries and the new hard state, if it has changed. All is durable when this returns.
    ///
    /// **Errors**: it is unknown what is on disk. The member must end.
    fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry]) -> io::Result<()>;

    /// The function that writes a snapshot.
    fn stage(&self) -> StageSnapshot;

    /// Puts the snapshot that was staged last in the place of everything up to it; `rest` are the entries
    /// since.
    ///
    /// **Errors**: as [`Disk::append`].
    fn adopt(&mut self, hard_state: &HardState, rest: &[Entry]) -> io::Result<()>;

    /// Whether it never waits, as in a simulation. Then it is called without a thread of its own.
    fn is_instant(&self) -> bool {
        false
    }
}

/// The log in a directory.
#[derive(Debug)]
pub struct LogFiles {
    directory: PathBuf,
    /// The open log; `None` before it was loaded, and after an error.
    log: Option<File>,
    /// Held by everybody who writes.
    lock: Arc<File>,
    /// What this process has put into `writer`.
    writer: String,
}

impl LogFiles {
    /// Uses this directory, and locks it; makes it when missing.
    ///
    /// **Errors**: `WouldBlock` if somebody else has it open.
    pub fn open(directory: &Path) -> io::Result<Self> {
        weir_durable::create_private_directory(directory)?;
        let lock = File::create(directory.join("lock"))?;
        lock.try_lock()?;
        Ok(LogFiles {
            directory: directory.to_owned(),
            log: None,
            lock: Arc::new(lock),
            writer: String::new(),
        })
    }

    /// Makes this the first snapshot of a new member, which knows of earlier terms up to `term`.
    ///
    /// **Errors**: what is here is the rest of a member.
    pub fn begin(&self, first: &Snapshot, term: u64) -> io::Result<()> {
        self.read()?;
        let hard_state = HardState { term, ..HardState::default() };
        let record = Record { hard_state: Some(hard_state), entries: Vec::new() };
        let log = [&LOG_LINE[..], &frame(&record.encode_to_vec())].concat();
        weir_durable::replace(&self.path("log"), &log)?;
        // Last: with a snapshot it is a member.
        write_snapshot(&self.path("snapshot"), first)
    }

    /// Where it is.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn damaged(&self, name: &str, why: &str) -> io::Error {
        let path = self.path(name);
        io::Error::new(io::ErrorKind::InvalidData, format!("'{}' is damaged: {why}", path.display()))
    }

    /// The open log, until the caller has succeeded and puts it back.
    fn take_log(&mut self) -> io::Result<File> {
        let log = self.log.take().ok_or_else(|| io::Error::other("the log is closed after an error"))?;
        self.check_writer().map(|()| log)
    }

    /// Ends the writes of whoever had the log before. Not synced: after a power cut nobody has it.
    fn become_writer(&mut self) -> io::Result<()> {
        let last = fs::read_to_string(self.path("writer")).ok().and_then(|last| last.parse::<u64>().ok());
        self.writer = last.map_or(1, |last| last.wrapping_add(1)).to_string();
        fs::write(self.path("writer"), &self.writer)
    }

    fn check_writer(&self) -> io::Result<()> {
        match fs::read(self.path("writer"))? == self.writer.as_bytes() {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "another process has opened '{}' in spite of its lock",
                self.directory.display()
            ))),
        }
    }

    /// Writes a new log in the place of the old one, and opens it.
    fn replace_log(&mut self, hard_state: &HardState, entries: &[Entry]) -> io::Result<()> {
        let record = Record { hard_state: Some(hard_state.clone()), entries: entries.to_vec() };
        let record = frame(&record.encode_to_vec());
        let (path, unfinished) = (self.path("log"), self.path(&format!("log{UNFINISHED}")));
        weir_durable::replace_with(&path, &unfinished, |file| {
            file.write_all(LOG_LINE)?;
            file.write_all(&record)
        })?;
        self.log = Some(OpenOptions::new().append(true).open(path)?);
        Ok(())
    }

    /// What both files hold together. Changes nothing.
    fn read(&self) -> io::Result<Kept> {
        let (snapshot, records) = (self.read_snapshot()?, self.read_log()?);
        if snapshot.is_some() && records.is_empty() {
            // It was there before the first snapshot, and its first record is never written in place.
            return Err(self.damaged("log", "it is missing, or ends in its first record"));
        }
        let mut kept = Kept { snapshot, ..Kept::default() };
        for record in records {
            kept.hard_state = record.hard_state.unwrap_or(kept.hard_state);
            for entry in record.entries {
                let first = kept.entries.first().map_or(entry.index, |first| first.index);
                let place =
                    entry.index.checked_sub(first).filter(|place| *place <= kept.entries.len() as u64);
                kept.entries
                    .truncate(place.ok_or_else(|| self.damaged("log", "an entry is missing"))? as usize);
                kept.entries.push(entry);
            }
        }
        if kept.snapshot.is_none() && (kept.hard_state.commit > 0 || !kept.entries.is_empty()) {
            return Err(self.damaged("snapshot", "it is missing"));
        }
        kept.forget_what_the_snapshot_has().map_err(|why| self.damaged("log", why))?;
        Ok(kept)
    }

    fn read_snapshot(&self) -> io::Result<Option<Snapshot>> {
        let bytes = match fs::read(self.path("snapshot")) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let body = bytes.strip_prefix(SNAPSHOT_LINE).ok_or("its first line is another one".to_owned());
        let body = body.and_then(|_| match read_record(&bytes, SNAPSHOT_LINE.len()) {
            Read::Whole(body) if SNAPSHOT_LINE.len() + HEAD_BYTES + body.len() == bytes.len() => Ok(body),
            _ => Err("its checksum is wrong".to_owned()),
        });
        let snapshot = body.and_then(|body| Snapshot::decode(body).map_err(|error| error.to_string()));
        snapshot.map(Some).map_err(|why| self.damaged("snapshot", &why))
    }

    /// The whole records of the log.
    fn read_log(&self) -> io::Result<Vec<Record>> {
        let bytes = match fs::read(self.path("log")) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        if !bytes.starts_with(LOG_LINE) {
            return Err(self.damaged("log", "its first line is another one"));
        }
        let (mut records, mut at) = (Vec::new(), LOG_LINE.len());
        while at < bytes.len() {
            match read_record(&bytes, at) {
                Read::Whole(body) => {
                    let record =
                        Record::decode(body).map_err(|error| self.damaged("log", &error.to_string()))?;
                    records.push(record);
                    at += HEAD_BYTES + body.len();
                }
                Read::Torn => {
                    tracing::warn!(at, "cuts off the last write of the log, which a crash has interrupted");
                    break;
                }
                Read::Damaged => {
                    return Err(
                        self.damaged("log", &format!("the checksum of the record at byte {at} is wrong"))
                    );
                }
            }
        }
        Ok(records)
    }
}

impl Disk for LogFiles {
    fn load(&mut self) -> io::Result<Kept> {
        self.become_writer()?;
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with(UNFINISHED) || path.ends_with("snapshot.staged") {
                fs::remove_file(path)?;
            }
        }
        let kept = self.read()?;
        // What was read may be in memory only: a process was killed before its sync, or the sync failed. So
        // the name of the snapshot is synced, and the log is written anew. That also removes a torn end, and
        // entries of a history that the snapshot has replaced, which new ones must not follow.
        weir_durable::sync_directory(&self.directory)?;
        self.replace_log(&kept.hard_state, &kept.entries)?;
        Ok(kept)
    }

    fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry]) -> io::Result<()> {
        let mut log = self.take_log()?;
        let record = Record { hard_state: hard_state.cloned(), entries: entries.to_vec() };
        log.write_all(&frame(&record.encode_to_vec()))?;
        if !planted(planted::ACKNOWLEDGED_BEFORE_SYNC) {
            weir_durable::sync_file(&log, &self.path("log"))?;
        }
        // The next writer may have read the log before this record.
        self.check_writer()?;
        self.log = Some(log);
        Ok(())
    }

    fn stage(&self) -> StageSnapshot {
        let (path, lock) = (self.path("snapshot.staged"), Arc::clone(&self.lock));
        Arc::new(move |snapshot| {
            let _held = &lock;
            write_snapshot(&path, snapshot)
        })
    }

    fn adopt(&mut self, hard_state: &HardState, rest: &[Entry]) -> io::Result<()> {
        self.take_log()?;
        // First the snapshot. With the old log beside it, a restart still finds everything.
        fs::rename(self.path("snapshot.staged"), self.path("snapshot"))?;
        weir_durable::sync_directory(&self.directory)?;
        self.replace_log(hard_state, rest)
    }
}

impl Kept {
    /// A crash may have left a new snapshot beside the old log.
    fn forget_what_the_snapshot_has(&mut self) -> Result<(), &'static str> {
        let metadata = self.snapshot.as_ref().map(|snapshot| snapshot.get_metadata().clone());
        let metadata = metadata.unwrap_or_default();
        let first = self.entries.first().map_or(metadata.index + 1, |entry| entry.index);
        if first > metadata.index + 1 {
            return Err("entries between the snapshot and the log are missing");
        }
        if first <= metadata.index {
            let same = |entry: &Entry| (entry.index, entry.term) == (metadata.index, metadata.term);
            match self.entries.iter().position(same) {
                Some(place) => drop(self.entries.drain(..=place)),
                // They are from another history than the leader's.
                None => self.entries.clear(),
            }
        }
        let last = metadata.index + self.entries.len() as u64;
        self.hard_state.commit = self.hard_state.commit.clamp(metadata.index, last);
        self.hard_state.term = self.hard_state.term.max(metadata.term);
        Ok(())
    }
}

fn write_snapshot(path: &Path, snapshot: &Snapshot) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(UNFINISHED);
    let record = frame(&snapshot.encode_to_vec());
    weir_durable::replace_with(path, Path::new(&unfinished), |file| {
        file.write_all(SNAPSHOT_LINE)?;
        file.write_all(&record)
    })
}

/// A record as it is on disk.
fn frame(body: &[u8]) -> Vec<u8> {
    let (length, checksum) = ((body.len() as u32).to_le_bytes(), xxh3_64(body).to_le_bytes());
    [&length[..], &head_check(length, checksum), &checksum, body].concat()
}

fn head_check(length: [u8; 4], checksum: [u8; 8]) -> [u8; 4] {
    let mut both = [0; 12];
    both[..4].copy_from_slice(&length);
    both[4..].copy_from_slice(&checksum);
    let hash = xxh3_64(&both).to_le_bytes();
    [hash[0], hash[1], hash[2], hash[3]]
}

enum Read<'a> {
    Whole(&'a [u8]),
    /// A part of it was never written.
    Torn,
    Damaged,
}

/// Length and checksum of the body, if this is the head of a record.
fn read_head(head: &[u8; HEAD_BYTES]) -> Option<(usize, [u8; 8])> {
    let [l0, l1, l2, l3, c0, c1, c2, c3, checksum @ ..] = *head;
    let length = [l0, l1, l2, l3];
    (head_check(length, checksum) == [c0, c1, c2, c3])
        .then(|| (u32::from_le_bytes(length) as usize, checksum))
}

/// Whether these bytes begin with a whole record.
fn is_record(bytes: &[u8]) -> bool {
    let Some((head, rest)) = bytes.split_first_chunk() else { return false };
    read_head(head).is_some_and(|(length, checksum)| {
        rest.get(..length).is_some_and(|body| xxh3_64(body).to_le_bytes() == checksum)
    })
}

fn read_record(bytes: &[u8], at: usize) -> Read<'_> {
    let Some((head, rest)) = bytes[at..].split_first_chunk() else { return Read::Torn };
    let Some((length, checksum)) = read_head(head) else {
        // Nothing says where it ends. If another record follows anywhere, this one was synced.
        let is_torn = has_unwritten_sector(bytes, at, at + HEAD_BYTES)
            && !(at + HEAD_BYTES..bytes.len()).any(|next| is_record(&bytes[next..]));
        return if is_torn { Read::Torn } else { Read::Damaged };
    };
    let Some(body) = rest.get(..length) else { return Read::Torn };
    if xxh3_64(body).to_le_bytes() == checksum {
        return Read::Whole(body);
    }
    let is_last = rest.len() == length;
    if is_last && has_unwritten_sector(bytes, at, bytes.len()) { Read::Torn } else { Read::Damaged }
}

/// Whether the part of some sector between `from` and `to` is still zero.
fn has_unwritten_sector(bytes: &[u8], from: usize, to: usize) -> bool {
    let mut at = from;
    while at < to {
        let end = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(to);
        if bytes[at..end].iter().all(|byte| *byte == 0) {
            return true;
        }
        at = end;
    }
    false
}

#[cfg(test)]
mod tests;
