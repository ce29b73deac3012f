//! The audit log of one coordinator: JSON lines in `audit.jsonl` of its data directory, and the same in its
//! log. It is not replicated, because strangers could then fill the replicated log.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use weir_proto::v1::AuditEntry;

/// At this size the file takes the place of `audit.1.jsonl`, and a new one begins.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// How much of the end of the files is read for [`AuditLog::newest`].
const TAIL_BYTES: u64 = 1 << 20;
const LISTED_MAX: usize = 1000;
const FIELD_CHARS_MAX: usize = 300;
/// Different entries per minute about callers without a valid token. More would push the others out.
const STRANGERS_MAX: usize = 30;
/// Different entries per minute about reading and refusals.
const REPEATABLE_MAX: usize = 1000;

/// The log; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct AuditLog {
    /// The file, and the one before it.
    paths: Arc<[PathBuf; 2]>,
    /// Its lock also orders the writers.
    minute: Arc<Mutex<Minute>>,
}

/// What was written in this minute.
#[derive(Debug, Default)]
struct Minute {
    number: i64,
    /// Of callers with a valid token, and of the others.
    seen: [BTreeSet<[String; 4]>; 2],
}

impl AuditLog {
    /// The log in this directory. The file is made at the first entry.
    pub(crate) fn new(data_dir: &Path) -> AuditLog {
        let paths = ["audit.jsonl", "audit.1.jsonl"].map(|name| data_dir.join(name));
        AuditLog { paths: Arc::new(paths), minute: Arc::default() }
    }

    /// Appends an entry. A full disk must not keep anybody from cancelling a job, so that is only logged.
    pub(super) fn write(&self, entry: AuditEntry) {
        let entry = shortened(entry);
        let AuditEntry { principal, verb, object, outcome, .. } = &entry;
        tracing::info!(target: "weir::audit", ?principal, ?verb, ?object, ?outcome, "audit");
        let _writing = self.minute.lock();
        if let Err(error) = self.append(&entry) {
            tracing::warn!("cannot write to {}: {error}", self.paths[0].display());
        }
    }

    /// Appends an entry, unless this minute has the same one.
    pub(super) fn unless_repeated(&self, entry: AuditEntry) {
        self.limited(entry, 0, REPEATABLE_MAX);
    }

    /// The same for a caller without a valid token.
    pub(super) fn of_stranger(&self, entry: AuditEntry) {
        self.limited(entry, 1, STRANGERS_MAX);
    }

    fn limited(&self, entry: AuditEntry, set: usize, count_max: usize) {
        let mut entry = shortened(entry);
        let mut minute = self.minute.lock();
        if minute.number != entry.at_unix_ms / 60_000 {
            *minute = Minute { number: entry.at_unix_ms / 60_000, ..Minute::default() };
        }
        let seen = &mut minute.seen[set];
        let key = [&entry.principal, &entry.verb, &entry.object, &entry.outcome].map(String::clone);
        if seen.len() >= count_max || !seen.insert(key) {
            return;
        }
        if seen.len() == count_max {
            entry.outcome += "; more entries like this are left out for the rest of the minute";
        }
        drop(minute);
        self.write(entry);
    }

    fn append(&self, entry: &AuditEntry) -> io::Result<()> {
        let [path, older] = &*self.paths;
        if path.metadata().is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
            std::fs::rename(path, older)?;
        }
        let line = serde_json::to_string(entry)? + "\n";
        weir_durable::private_file(path).append(true).open(path)?.write_all(line.as_bytes())
    }

    /// The last entries, newest first. Blocks its thread.
    pub(crate) fn newest(&self) -> io::Result<Vec<AuditEntry>> {
        let mut entries = Vec::new();
        for path in &*self.paths {
            let mut file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            let mut tail = Vec::new();
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
            file.read_to_end(&mut tail)?;
            // The first line may be cut, and so may one that met a full disk.
            entries
                .extend(tail.rsplit(|byte| *byte == b'\n').filter_map(read).take(LISTED_MAX - entries.len()));
        }
        Ok(entries)
    }
}

fn shortened(mut entry: AuditEntry) -> AuditEntry {
    for field in [&mut entry.verb, &mut entry.object, &mut entry.outcome] {
        *field = field.chars().take(FIELD_CHARS_MAX).collect();
    }
    entry
}

fn read(line: &[u8]) -> Option<AuditEntry> {
    let fields: serde_json::Value = serde_json::from_slice(line).ok()?;
    let [principal, verb, object, outcome] = ["principal", "verb", "object", "outcome"]
        .map(|name| fields[name].as_str().unwrap_or_default().to_owned());
    Some(AuditEntry { at_unix_ms: fields["at_unix_ms"].as_i64()?, principal, verb, object, outcome })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_file_is_private() {
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().expect("a directory");
        AuditLog::new(directory.path()).write(AuditEntry::default());
        let file = directory.path().join("audit.jsonl").metadata().expect("is there");
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn strangers_cannot_push_orders_out() {
        let directory = tempfile::tempdir().expect("a directory");
        let log = AuditLog::new(directory.path());
        let entry =
            |at_unix_ms, object: &str| AuditEntry { at_unix_ms, object: object.into(), ..Default::default() };
        log.write(entry(0, "an order\nin two lines"));
        (0..2000).for_each(|number| log.of_stranger(entry(1, &number.to_string())));
        [2, 3, 60_000].into_iter().for_each(|at| log.unless_repeated(entry(at, "rows")));
        let entries = log.newest().expect("is read");
        assert_eq!(entries[..2], [entry(60_000, "rows"), entry(2, "rows")]);
        assert!(entries[2].outcome.contains("left out"), "{:?}", entries[2]);
        assert_eq!(entries[2 + STRANGERS_MAX..], [entry(0, "an order\nin two lines")]);
    }
}
