//! Temporary directories for state, rows and secrets.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::TempDir;

/// Creates one in the system's directory for temporary files.
pub(crate) fn directory(prefix: &str) -> io::Result<TempDir> {
    directory_in(&std::env::temp_dir(), prefix)
}

/// Creates one that only this user can enter. Those of `tempfile` follow the umask by default.
pub(crate) fn directory_in(parent: &Path, prefix: &str) -> io::Result<TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)
}
