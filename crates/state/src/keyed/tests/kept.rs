//! Tests of runs that are kept on a real disk: a later store finds them, and nobody trusts a damaged one.

use std::path::Path;

use super::*;

const KEYS: i64 = 300;

/// Keeps the runs of a table with all keys on disk, and ends like a process. Returns their names.
fn leave_runs(directory: &Path) -> Vec<String> {
    let stores = StateStores::on_disk(directory.to_owned(), 1 << 20);
    let mut state = state_in(stores.clone());
    restore_from_memory(&mut state, &Vec::from_iter(0..KEYS));
    state.open().spill_all().expect("there is room");
    let pieces = state.open().freeze().expect("it can be copied").pieces;
    let kept = stores.kept().expect("this system can keep runs");
    for run in pieces.iter().filter_map(|piece| piece.run()) {
        kept.keep(&format!("{:p}", Arc::as_ptr(run)), run, &[7]).expect("there is room");
    }
    Vec::from_iter(kept.names())
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).expect("it is there");
    change(&mut bytes);
    std::fs::write(path, bytes).expect("it can be written");
}

/// The number of keys with a count.
fn load_all(state: &mut KeyedState<Counts>) -> Result<i64> {
    state.open().load(&batch(&Vec::from_iter(0..2 * KEYS)))?;
    Ok(state.open().columns.counts.iter().sum())
}

#[test]
fn later_stores_take_runs_again_and_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let names = leave_runs(directory.path());
    for _ in 0..2 {
        let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
        let mut state = state_in(stores.clone());
        assert!(names.iter().all(|name| takes(&mut state, &stores.offer(name).expect("it is whole").0)));
        assert_eq!(state.open().columns.newest, 1);
        assert_eq!(load_all(&mut state).expect("it is whole"), KEYS);
        drop(state);
        assert_eq!(stores.filter_bytes().load(Relaxed), 0);
    }
}

#[test]
fn run_with_another_writer_a_changed_index_or_a_short_file_is_not_offered() {
    let directory = tempfile::tempdir().expect("a directory");
    let name = leave_runs(directory.path()).remove(0);
    let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
    let path = |extension: &str| directory.path().join(format!("kept/{name}.{extension}"));
    for at in 0..path("index").metadata().expect("it is there").len() as usize {
        change(&path("index"), |bytes| bytes[at] ^= 1);
        assert!(stores.offer(&name).is_err(), "byte {at}");
        change(&path("index"), |bytes| bytes[at] ^= 1);
    }
    assert_eq!(stores.offer(&name).expect("it is whole").1, [7]);
    change(&path("rows"), Vec::clear);
    assert!(stores.offer(&name).is_err());
}

/// Else each restart would take the damaged run again, and the job would never come back.
#[test]
fn damaged_page_ends_the_trust_in_all_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    let names = leave_runs(directory.path());
    let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
    let mut state = state_in(stores.clone());
    assert!(names.iter().all(|name| takes(&mut state, &stores.offer(name).expect("it is whole").0)));
    change(&directory.path().join(format!("kept/{}.rows", names[0])), |bytes| bytes[30] ^= 1);
    assert!(matches!(load_all(&mut state), Err(StateError::Damaged)));
    assert!(stores.kept().expect("it has a disk").names().is_empty());
}

#[test]
fn store_that_cannot_write_gives_up_its_kept_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    leave_runs(directory.path());
    let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
    let names = || stores.kept().expect("it has a disk").names();
    assert!(stores.file().is_ok() && !names().is_empty());
    std::fs::remove_dir_all(directory.path().join("files")).expect("it is there");
    assert!(stores.file().is_err() && names().is_empty());
}
