//! Publishers that die or freeze between their steps, beside a reader that takes each part away.

use std::io::Write;

use weir_testkit::CloudEmulator;
use weir_testkit::cloud_emulator::Cloud;

use super::*;
use crate::cloud_tests::open;

type Part = (PathBuf, FinishedUpload);

fn stage(bucket: &Bucket, path: PathBuf) -> Part {
    let mut upload = bucket.begin(&path, None).unwrap();
    upload.write_all(b"row\n").unwrap();
    (path, upload.finish().unwrap().0)
}

fn take(bucket: &Bucket, path: &Path) {
    assert_eq!(bucket.read_note(path).unwrap().as_deref(), Some(&b"row\n"[..]), "{path:?}");
    bucket.delete(path).unwrap();
}

/// The committer knows by its record that such a part is not lost.
fn assert_not_shown_again(bucket: &Bucket, (path, upload): &Part) {
    assert_eq!(bucket.complete(path, upload).unwrap_err().code, "sink-part-lost", "{path:?}");
    assert_eq!(bucket.size(path).unwrap(), None, "{path:?}");
    // As the sweep does.
    bucket.remove(path).unwrap();
}

#[test]
#[ignore = "make test-long"]
fn part_that_a_reader_has_taken_is_not_shown_again() {
    for server in CloudEmulator::each() {
        let (bucket, runtime) = open(&server);
        let _entered = runtime.enter();
        let directory = PathBuf::from(server.url("out ä+%20"));
        let part = stage(&bucket, directory.join("dies-after-showing.csv"));
        bucket.show_staged(&part.0, &part.1).unwrap();
        take(&bucket, &part.0);
        assert_not_shown_again(&bucket, &part);
        if server.cloud() == Cloud::Azure {
            blocks_are_committed_once(&bucket, &directory);
            blocks_that_may_have_expired_are_made_again(&bucket, &directory);
        }
        assert!(bucket.hidden_files(&directory).unwrap().is_empty());
    }
}

fn blocks_are_committed_once(bucket: &Bucket, directory: &Path) {
    let (path, upload) = &stage(bucket, directory.join("freezes-after-its-note.csv"));
    let noted = bucket.note_blocks(path, upload, &bucket.put_blocks(path, upload).unwrap()).unwrap();
    let slower = bucket.put_blocks(path, upload).unwrap();
    assert_eq!(bucket.note_blocks(path, upload, &slower).unwrap().ids, noted.ids);
    bucket.show_staged(path, upload).unwrap();
    take(bucket, path);
    assert!(!bucket.commit_blocks(path, upload, &noted).unwrap());
    bucket.complete(path, upload).unwrap_err();
    bucket.require_staged(path, upload).expect("it stays, in case the blocks were discarded");
    assert_not_shown_again(bucket, &(path.clone(), upload.clone()));

    let (path, upload) = &stage(bucket, directory.join("freezes-before-its-note.csv"));
    bucket.show_staged(path, upload).unwrap();
    take(bucket, path);
    let late = bucket.put_blocks(path, upload).unwrap();
    assert_not_shown_again(bucket, &(path.clone(), upload.clone()));
    assert_eq!(bucket.note_blocks(path, upload, &late).unwrap().ids, late.ids);
    assert_not_shown_again(bucket, &(path.clone(), upload.clone()));
}

fn blocks_that_may_have_expired_are_made_again(bucket: &Bucket, directory: &Path) {
    let (path, upload) = &stage(bucket, directory.join("dies-for-a-week.csv"));
    let begun_unix_us = bucket.inner.clock.wall_unix_us() - BLOCKS_LAST_US - 1;
    bucket.note_blocks(path, upload, &Blocks { ids: vec!["0".repeat(32)], begun_unix_us }).unwrap();
    bucket.complete(path, upload).unwrap();
    take(bucket, path);
}
