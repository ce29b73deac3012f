//! Starts the `weir` binary as a cluster of real processes. It knows what a user knows: commands, files and
//! output. The demos build it with optimisations, so it has few dependencies.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

mod cluster;
pub mod ports;
mod process;

use std::path::{Path, PathBuf};

pub use cluster::{Cluster, Layout, Server};
pub use ports::reserved_address;
pub use process::{Process, TIMEOUT, limit_files, outliving_full_disk, wrapped};

/// All files below a directory.
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    let paths = entries.filter_map(Result::ok).map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}
