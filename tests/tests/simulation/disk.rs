//! The disks of the hosts: real directories, of which a crash may take whatever was not synced. The product
//! tells what it syncs (`weir_durable::watch_syncs_here`).
//!
//! A file keeps the bytes that it had at its last sync, and any beginning of what was appended since. A
//! directory has the names of its last sync, or the present ones. Nothing here is overwritten in place, so a
//! length is all that has to be known of a file. The directory of the job is no host's, and loses nothing.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use weir_core::random::{Random, SplitMix64};

use crate::world::{Host, World};

/// What a name stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Named {
    Directory,
    /// By the number of its inode.
    File(u64),
}

type Names = BTreeMap<PathBuf, Named>;

/// What is durable on the disks of all hosts.
#[derive(Default)]
pub struct Disks {
    /// Has a directory for each host.
    root: PathBuf,
    hosts: Vec<Host>,
    directories: BTreeMap<PathBuf, Names>,
    lengths: BTreeMap<u64, u64>,
}

/// What a power cut leaves of a disk.
struct Remains {
    random: SplitMix64,
    /// Parents first; a directory has no bytes.
    left: Vec<(PathBuf, Option<Vec<u8>>)>,
    has_lost: bool,
}

impl Disks {
    /// Empty disks.
    pub fn new(root: &Path, hosts: Vec<Host>) -> Disks {
        fs::create_dir(root.join("inodes")).expect("make a directory");
        Disks { root: root.to_owned(), hosts, ..Disks::default() }
    }

    /// A file or directory is durable as it is now.
    pub fn synced(&mut self, path: &Path) {
        if !self.hosts.iter().any(|host| path.starts_with(self.root.join(host))) {
            return;
        }
        match self.look_at(path) {
            Named::Directory => drop(self.directories.insert(path.to_owned(), self.names(path))),
            Named::File(inode) => drop(self.lengths.insert(inode, path.metadata().expect("a file").len())),
        }
    }

    /// A host has an empty disk.
    pub fn lose(&mut self, host: Host) {
        let directory = self.root.join(host);
        self.directories.retain(|path, _| !path.starts_with(&directory));
        if directory.exists() {
            fs::remove_dir_all(directory).expect("remove the directory of a host");
        }
    }

    /// Each file gets a second name, under which it can be read when its first one is gone. That also keeps
    /// its number from being used again.
    fn look_at(&self, path: &Path) -> Named {
        let metadata = path.metadata().expect("it is there");
        if metadata.is_dir() {
            return Named::Directory;
        }
        if !self.second_name(metadata.ino()).exists() {
            fs::hard_link(path, self.second_name(metadata.ino())).expect("link a file");
        }
        Named::File(metadata.ino())
    }

    fn second_name(&self, inode: u64) -> PathBuf {
        self.root.join(format!("inodes/{inode}"))
    }

    fn names(&self, directory: &Path) -> Names {
        let paths = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.expect("a name").path());
        paths.map(|path| (path.clone(), self.look_at(&path))).collect()
    }

    fn draw_remains(&self, directory: &Path, remains: &mut Remains) {
        remains.left.push((directory.to_owned(), None));
        let (present, synced) = (self.names(directory), self.directories.get(directory).cloned());
        let names = if remains.random.below(2) == 0 { synced.unwrap_or_default() } else { present.clone() };
        remains.has_lost |= names != present;
        for (path, named) in names {
            let Named::File(inode) = named else {
                self.draw_remains(&path, remains);
                continue;
            };
            let mut bytes = fs::read(self.second_name(inode)).expect("read a file");
            let (all, durable) = (bytes.len() as u64, self.lengths.get(&inode).copied().unwrap_or(0));
            let some = durable + remains.random.below(all.saturating_sub(durable) + 1);
            let length = [durable, some, all][remains.random.below(3) as usize];
            remains.has_lost |= length < all;
            bytes.truncate(length as usize);
            remains.left.push((path, Some(bytes)));
        }
    }

    /// Whether anything was lost.
    fn cut_power(&mut self, host: Host, seed: u64) -> bool {
        let mut remains = Remains { random: SplitMix64::new(seed), left: Vec::new(), has_lost: false };
        self.draw_remains(&self.root.join(host), &mut remains);
        self.lose(host);
        for (path, bytes) in &remains.left {
            let made = bytes.as_ref().map_or_else(|| fs::create_dir(path), |bytes| fs::write(path, bytes));
            made.expect("write what is left");
        }
        remains.left.iter().for_each(|(path, _)| self.synced(path));
        remains.has_lost
    }
}

impl World {
    /// A process has been killed: in three cases of four because its machine has lost power. That is drawn
    /// apart from all else, so that one more file does not shift the rest of a run.
    pub fn cut_power(&mut self, host: Host) {
        let mut random = SplitMix64::new((self.now.as_millis() as u64) << 32 | self.events.len() as u64);
        if random.below(4) != 0 && self.disks.cut_power(host, random.next_u64()) {
            self.count("fault: UnsyncedWritesLost", host);
        }
    }
}

#[test]
fn power_cut_takes_only_what_was_not_synced() {
    let left_by = |seed| {
        let root = tempfile::tempdir().expect("a directory");
        let (mut disks, host) = (Disks::new(root.path(), vec!["host"]), root.path().join("host"));
        fs::create_dir(&host).expect("make");
        fs::write(host.join("log"), "ab").expect("write");
        [host.join("log"), host.clone()].iter().for_each(|path| disks.synced(path));
        fs::write(host.join("log"), "abcd").expect("append");
        fs::write(host.join("new"), "n").expect("write");
        disks.synced(&host.join("new"));
        disks.cut_power("host", seed);
        ["log", "new"].map(|name| fs::read_to_string(host.join(name)).unwrap_or("-".to_owned())).join(" ")
    };
    let left: std::collections::BTreeSet<String> = (0..100).map(left_by).collect();
    assert_eq!(Vec::from_iter(left), ["ab -", "ab n", "abc -", "abc n", "abcd -", "abcd n"]);
}
