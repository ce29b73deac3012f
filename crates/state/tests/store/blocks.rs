//! The blocks on RocksDB: the room that they free, and what follows a failed flush.

#![allow(clippy::disallowed_methods, reason = "RocksDB lives on the real clock")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use weir_state::{StateSpace, StateStores};

const BLOCK_BYTES: usize = 256 << 10;

fn put(space: &StateSpace, number: u8) {
    space.put(vec![(vec![number], vec![number; BLOCK_BYTES])]).expect("it is written");
}

fn assert_has(space: &StateSpace, count: u8) {
    let found = space.range(&[], None, usize::MAX).expect("it is read");
    assert!(found.into_iter().eq((0..count).map(|number| (vec![number], vec![number; BLOCK_BYTES]))));
}

fn eventually(is_so: impl Fn() -> bool) -> bool {
    (0..6000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        is_so()
    })
}

#[test]
fn dropped_space_frees_the_disk_without_further_writes_and_beside_an_older_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
    let (kept, dropped) = (stores.space().expect("it opens"), stores.space().expect("it opens"));
    put(&kept, 0);
    (0..160).for_each(|number| put(&dropped, number));
    assert!(stores.property("rocksdb.total-blob-file-size") > 24 << 20);
    drop(dropped);
    assert!(eventually(|| stores.size_bytes() < 8 << 20), "{} bytes", stores.size_bytes());
    assert_has(&kept, 1);
    drop(kept);
    assert!(eventually(|| !directory.path().join("tables/0").exists()));
}

fn oldest_blob_file(directory: &Path) -> Option<PathBuf> {
    let files = std::fs::read_dir(directory.join("tables/0")).expect("it is there");
    let paths = files.map(|file| file.expect("it is listed").path());
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "blob")).min()
}

#[test]
fn blocks_are_rewritten_only_when_there_is_garbage() {
    let directory = tempfile::tempdir().expect("a directory");
    let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
    let space = stores.space().expect("it opens");
    // In this order the keys of all flushes overlap, so compactions merge them.
    let keys = Vec::from_iter((0..u8::MAX).map(u8::reverse_bits));
    keys[..32].iter().for_each(|key| put(&space, *key));
    assert!(eventually(|| oldest_blob_file(directory.path()).is_some()));
    let oldest = oldest_blob_file(directory.path());
    keys[32..].iter().for_each(|key| put(&space, *key));
    assert!(eventually(|| stores.property("rocksdb.num-files-at-level0") < 4));
    assert_eq!(oldest_blob_file(directory.path()), oldest);

    // Each file keeps some live blocks, so none goes without a rewrite.
    keys.iter().filter(|key| **key >= 32).for_each(|key| put(&space, *key));
    assert!(eventually(|| oldest_blob_file(directory.path()) != oldest));
    assert_has(&space, u8::MAX);
    assert!(!directory.path().join("tables/0/LOG").exists());
}

#[test]
fn unflushed_blocks_outlive_an_error_from_which_rocksdb_does_not_resume() {
    let directory = tempfile::tempdir().expect("a directory");
    let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
    let space = stores.space().expect("it opens");
    put(&space, 0);
    // The first flush cannot create its files.
    std::fs::remove_dir_all(directory.path().join("tables/0")).expect("it is there");
    (1..80).for_each(|number| put(&space, number));
    assert_has(&space, 80);
    assert!(stores.property("rocksdb.total-blob-file-size") > 0);
}
