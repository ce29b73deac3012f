//! Room on the disk of a coordinator, kept for the day when that is full. `weir coordinator` starts it.
//!
//! A coordinator ends when it cannot write its log, and a start writes the log anew. Without room it would
//! stay down, and nobody could cancel the job that fills the disk. So a file holds some, and each start gives
//! up half of what is left: that job may take it first. The file grows again when the disk has room.

#![allow(clippy::disallowed_methods, reason = "it watches the real disk, which no simulation has")]

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use weir_core::random::{Random, SplitMix64};
use weir_worker::disk::free_bytes;

/// Its name in the data directory.
const NAME: &str = "reserve";
/// A log is about a megabyte, so this serves four starts.
const RESERVE_BYTES: u64 = 32 << 20;
/// With less room than this the file does not grow: it would take what it has just given.
const ROOM_BYTES: u64 = 4 * RESERVE_BYTES;
/// Written at once. More than a file system compresses together.
const BLOCK_BYTES: u64 = 1 << 20;
/// Time before each look at the disk, also the first: a start has to be over within the lease.
const PAUSE: Duration = Duration::from_secs(10);

/// Makes room for this start, and looks after the file until the process ends. The directory must be locked.
///
/// **Errors**: no thread can be started.
pub fn start(data_dir: &Path) -> io::Result<()> {
    let (path, data_dir) = (data_dir.join(NAME), data_dir.to_owned());
    if let Err(error) = release(&path) {
        tracing::warn!(%error, "cannot shorten '{}': delete it if the disk is full", path.display());
    }
    let watch = move || {
        let mut was_kept = true;
        loop {
            std::thread::sleep(PAUSE);
            let kept = free_bytes(&data_dir).and_then(|free_bytes| renew(&path, free_bytes));
            if let (true, Err(error)) = (was_kept, &kept) {
                tracing::warn!(%error, "cannot fill '{}': make room on its disk", path.display());
            }
            was_kept = kept.is_ok();
        }
    };
    std::thread::Builder::new().name("weir-reserve".to_owned()).spawn(watch).map(drop)
}

fn release(path: &Path) -> io::Result<()> {
    match File::options().write(true).open(path) {
        Ok(file) => file.set_len(file.metadata()?.len() / 2),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Not synced: a file that a power cut has shortened grows again.
fn renew(path: &Path, free_bytes: u64) -> io::Result<()> {
    let mut file = weir_durable::private_file(path).append(true).open(path)?;
    let length = file.metadata()?.len();
    if length >= RESERVE_BYTES {
        return Ok(());
    }
    if free_bytes < ROOM_BYTES {
        return Err(io::Error::other(format!("less than {} MiB are free", ROOM_BYTES >> 20)));
    }
    // Zeros would take no room where files are compressed.
    let mut random = SplitMix64::new(length);
    let block: Vec<[u8; 8]> = (0..BLOCK_BYTES / 8).map(|_| random.next_u64().to_le_bytes()).collect();
    let mut blocks = 0..(RESERVE_BYTES - length).div_ceil(BLOCK_BYTES);
    let written = blocks.try_for_each(|_| file.write_all(block.as_flattened()));
    // A quota does not show in the free bytes, and the log needs what is left of it.
    written.or_else(|error| file.set_len(length).and(Err(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_gives_room_which_is_taken_back_only_when_there_is_plenty() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(NAME);
        let mebibytes = || path.metadata().expect("it is there").len() >> 20;
        assert!(free_bytes(directory.path()).expect("the system tells") > 0);
        release(&path).expect("the first start has none");
        renew(&path, ROOM_BYTES).expect("there is room");
        for left in [16, 8] {
            release(&path).expect("release");
            renew(&path, RESERVE_BYTES).expect_err("only what it has given is free");
            assert_eq!(mebibytes(), left);
        }
        renew(&path, ROOM_BYTES).expect("there is room again");
        renew(&path, 0).expect("it is whole");
        assert_eq!(mebibytes(), 32);
    }
}
