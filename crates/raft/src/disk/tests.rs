//! What a crash, a full disk and a wrong byte do to the log of a member.

use std::cell::RefCell;

use super::*;

fn entry(index: u64, term: u64) -> Entry {
    let data = format!("entry {index} of term {term}").into_bytes();
    Entry { index, term, data, ..Entry::default() }
}

fn hard_state(term: u64, commit: u64) -> HardState {
    HardState { term, vote: 2, commit }
}

fn snapshot(index: u64, term: u64) -> Snapshot {
    let mut snapshot = Snapshot { data: vec![7; 30], ..Snapshot::default() };
    snapshot.mut_metadata().index = index;
    snapshot.mut_metadata().term = term;
    snapshot.mut_metadata().mut_conf_state().voters = vec![1, 2, 3];
    snapshot
}

/// A member with a snapshot up to 1, and the entries 2 to 4.
fn member() -> (tempfile::TempDir, Kept) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut files = LogFiles::open(directory.path()).expect("open");
    files.begin(&snapshot(1, 1), 0).expect("begin");
    assert_eq!(files.load().expect("load").entries, []);
    files.append(Some(&hard_state(3, 1)), &[entry(2, 2), entry(3, 2)]).expect("append");
    files.append(None, &[entry(3, 3), entry(4, 3)]).expect("replace one, and append");
    let entries = vec![entry(2, 2), entry(3, 3), entry(4, 3)];
    (directory, Kept { hard_state: hard_state(3, 1), snapshot: Some(snapshot(1, 1)), entries })
}

fn load(directory: &Path) -> io::Result<Kept> {
    LogFiles::open(directory)?.load()
}

#[test]
fn log_outlives_the_process() {
    let (directory, kept) = member();
    assert_eq!(load(directory.path()).expect("load"), kept);
    let mut files = LogFiles::open(directory.path()).expect("open");
    files.load().expect("load");
    files.stage()(&snapshot(3, 3)).expect("stage");
    drop(files);
    let mut files = LogFiles::open(directory.path()).expect("open");
    assert_eq!(files.load().expect("load"), kept, "it is not adopted yet");
    files.stage()(&snapshot(3, 3)).expect("stage");
    files.adopt(&hard_state(4, 4), &[entry(4, 3)]).expect("adopt");
    files.append(None, &[entry(5, 4)]).expect("append");
    drop(files);
    let entries = vec![entry(4, 3), entry(5, 4)];
    let next = Kept { hard_state: hard_state(4, 4), snapshot: Some(snapshot(3, 3)), entries };
    assert_eq!(load(directory.path()).expect("load"), next);
}

/// Carries e7 of the failure list: a crash between the two files of a snapshot.
#[test]
fn e7_new_snapshot_beside_the_old_log() {
    let load_with = |at: Snapshot| {
        let (directory, _) = member();
        write_snapshot(&directory.path().join("snapshot"), &at).expect("write");
        load(directory.path()).expect("load")
    };
    assert_eq!(load_with(snapshot(3, 3)).entries, [entry(4, 3)], "the same history");
    let kept = load_with(snapshot(3, 9));
    assert_eq!((kept.entries, kept.hard_state.commit), (vec![], 3), "another history");
    assert_eq!(load_with(snapshot(9, 9)).entries, []);
}

/// Carries e7 of the failure list: what is appended after such a crash is there at the next start, too.
#[test]
fn e7_entries_after_a_new_snapshot_beside_the_old_log_are_kept() {
    for at in [snapshot(3, 3), snapshot(3, 9), snapshot(9, 9)] {
        let entries = vec![entry(at.get_metadata().index + 1, 9)];
        let (directory, _) = member();
        write_snapshot(&directory.path().join("snapshot"), &at).expect("write");
        let mut files = LogFiles::open(directory.path()).expect("open");
        files.load().expect("load");
        files.append(Some(&hard_state(9, 3)), &entries).expect("append");
        drop(files);
        assert_eq!(load(directory.path()).expect("load").entries, entries, "{:?}", at.get_metadata());
    }
}

/// Loads the log, and appends entries of these sizes, each by one write. The bytes of the file, and where
/// each record ends.
fn with_writes(directory: &Path, sizes: &[usize]) -> (Vec<u8>, Vec<usize>) {
    let mut files = LogFiles::open(directory).expect("open");
    let first = files.load().expect("load").entries.last().expect("there are entries").index + 1;
    let read = || fs::read(directory.join("log")).expect("read");
    let mut ends = vec![read().len()];
    for (index, size) in (first..).zip(sizes) {
        files.append(None, &[Entry { data: vec![b'x'; *size], ..entry(index, 3) }]).expect("append");
        ends.push(read().len());
    }
    (read(), ends)
}

/// Replaces a file. One that is overwritten is also written to the disk by some file systems, at once.
fn put(path: &Path, bytes: &[u8]) {
    fs::remove_file(path).and_then(|()| fs::write(path, bytes)).expect("replace");
}

/// How many entries are read from a log with these bytes. Nothing is synced for it.
fn entries_in(files: &LogFiles, bytes: &[u8]) -> io::Result<usize> {
    put(&files.path("log"), bytes);
    files.read().map(|kept| kept.entries.len())
}

/// A write that a crash interrupts was never answered for. Everything before it was. The first record is
/// renamed into its place, so no crash tears it.
#[test]
fn torn_tail_is_cut_off_at_every_byte() {
    let (directory, kept) = member();
    let (bytes, ends) = with_writes(directory.path(), &[20, 700]);
    let mut files = LogFiles::open(directory.path()).expect("open");
    for length in 0..=bytes.len() {
        let whole = ends.iter().filter(|end| **end <= length).count();
        let expected = whole.checked_sub(1).map(|appended| kept.entries.len() + appended);
        assert_eq!(entries_in(&files, &bytes[..length]).ok(), expected, "cut at {length}");
    }
    fs::write(files.path("log"), &bytes[..ends[1] - 1]).expect("tear");
    assert_eq!(files.load().expect("load"), kept);
    files.append(None, &[entry(5, 3)]).expect("it can be continued");
    assert_eq!(files.read().expect("read").entries.last(), Some(&entry(5, 3)));
}

/// The sectors of a write reach the disk in any order.
#[test]
fn last_write_is_cut_off_whichever_of_its_sectors_are_missing() {
    let (directory, kept) = member();
    let (bytes, ends) = with_writes(directory.path(), &[3 * SECTOR_BYTES]);
    let files = LogFiles::open(directory.path()).expect("open");
    for missing in 1..1 << bytes.len().div_ceil(SECTOR_BYTES) {
        let is_missing = |at: usize| at >= ends[0] && missing & (1 << (at / SECTOR_BYTES)) != 0;
        let torn: Vec<u8> = (0..bytes.len()).map(|at| if is_missing(at) { 0 } else { bytes[at] }).collect();
        assert_eq!(entries_in(&files, &torn).expect("it is torn"), kept.entries.len(), "{missing:b}");
    }
}

/// A lost sector was taken for the torn end of the log, and all that was answered for after it was cut off.
#[test]
fn zeros_before_a_whole_record_are_damage() {
    let (directory, _) = member();
    let (bytes, ends) = with_writes(directory.path(), &[200; 12]);
    let files = LogFiles::open(directory.path()).expect("open");
    let last = ends[ends.len() - 2];
    let sectors = (1..last / SECTOR_BYTES).map(|sector| (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES));
    let records = ends.windows(2).map(|ends| (ends[0], ends[1])).filter(|(_, end)| *end <= last);
    for (from, to) in sectors.chain(records) {
        let mut damaged = bytes.clone();
        damaged[from..to].fill(0);
        let error = entries_in(&files, &damaged).expect_err("records follow").to_string();
        assert!(error.contains("is damaged"), "{from} to {to}: {error}");
    }
}

/// The member went on with what the other file had, or began anew.
#[test]
fn missing_file_stops_the_member() {
    for name in ["log", "snapshot"] {
        let (directory, _) = member();
        let mut files = LogFiles::open(directory.path()).expect("open");
        files.load().expect("load");
        files.stage()(&snapshot(4, 3)).expect("stage");
        files.adopt(&hard_state(3, 4), &[]).expect("adopt");
        fs::remove_file(files.path(name)).expect("remove");
        for refused in [files.load().map(drop), files.begin(&snapshot(1, 1), 0)] {
            let error = refused.expect_err("it has promised more").to_string();
            assert!(error.contains(&format!("{name}' is damaged")), "{error}");
        }
    }
}

/// A process that is killed between a write and its sync leaves the write in memory, where the next one reads
/// it. That one answered for it, and a power cut could still take it.
#[test]
fn what_is_loaded_is_durable() {
    thread_local! {
        static SYNCED: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
    }
    let (directory, _) = member();
    weir_durable::watch_syncs_here(|path| SYNCED.with_borrow_mut(|synced| synced.push(path.to_owned())));
    load(directory.path()).expect("load");
    let names = directory.path().to_owned();
    assert_eq!(SYNCED.take(), [names.clone(), names.join("log.tmp"), names]);
}

#[test]
fn log_is_locked_for_as_long_as_anybody_can_write() {
    let (directory, _) = member();
    let stage = LogFiles::open(directory.path()).expect("open").stage();
    let error = LogFiles::open(directory.path()).expect_err("a snapshot may still be written");
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    drop(stage);
    LogFiles::open(directory.path()).expect("it is free");
}

/// Carries e11 of the failure list: a lock excludes nobody.
#[test]
fn e11_member_whose_log_another_has_opened_answers_for_nothing_more() {
    let (directory, kept) = member();
    let mut old = LogFiles::open(directory.path()).expect("open");
    old.load().expect("load");
    old.lock.unlock().expect("the drive has forgotten the lock");
    assert_eq!(load(directory.path()).expect("load"), kept);
    let error = old.append(None, &[entry(5, 3)]).expect_err("nobody would read it");
    assert!(error.to_string().contains("another process"), "{error}");
}

/// Carries e14 of the failure list: a disk that returns wrong bytes is not believed, and never repaired by
/// forgetting what was promised.
#[test]
fn e14_wrong_bit_stops_the_member() {
    let (directory, kept) = member();
    let files = LogFiles::open(directory.path()).expect("open");
    for name in ["log", "snapshot"] {
        let bytes = fs::read(files.path(name)).expect("read");
        let flipped = (0..bytes.len() * 8).map(|bit| {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            damaged
        });
        // Only the log is appended to.
        let cut = (0..bytes.len()).filter(|_| name == "snapshot").map(|length| bytes[..length].to_vec());
        for damaged in flipped.chain(cut) {
            put(&files.path(name), &damaged);
            let error = files.read().expect_err("it is damaged").to_string();
            assert!(error.contains(&format!("{name}' is damaged")), "{error}");
        }
        fs::write(files.path(name), bytes).expect("mend");
    }
    assert_eq!(files.read().expect("read"), kept);
}

/// Carries e8 and e14 of the failure list: nothing is written after an error.
#[test]
fn e8_log_is_closed_after_an_error() {
    let (directory, _) = member();
    let mut files = LogFiles::open(directory.path()).expect("open");
    files.load().expect("load");
    files.log = Some(File::open(directory.path().join("log")).expect("open for reading only"));
    files.append(None, &[entry(5, 3)]).expect_err("it cannot be written");
    let error = files.append(None, &[entry(5, 3)]).expect_err("it is closed");
    assert!(error.to_string().contains("after an error"), "{error}");
}

/// A disk format: these bytes never change.
#[test]
fn golden_bytes() {
    let (directory, _) = member();
    let log = fs::read(directory.path().join("log")).expect("read");
    let text = log.escape_ascii().to_string();
    assert!(text.starts_with("weir-raft-log 1\\n"), "{text}");
    let first =
        "\\n\\x06\\x08\\x03\\x10\\x02\\x18\\x01\\x12\\x17\\x10\\x02\\x18\\x02\\\"\\x11entry 2 of term 2";
    assert!(text.contains(first), "{text}");
}
