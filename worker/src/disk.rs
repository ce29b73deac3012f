//! How much room a disk has. The binary asks for its reserve, and `agent` who fills it.

use std::io;
use std::path::Path;

/// What this process may still write to the disk of a directory. **Units**: bytes.
///
/// **Errors**: the directory is not there.
#[allow(clippy::useless_conversion, reason = "the types differ between systems")]
pub fn free_bytes(directory: &Path) -> io::Result<u64> {
    let disk = nix::sys::statvfs::statvfs(directory)?;
    Ok(u64::from(disk.blocks_available()).saturating_mul(disk.fragment_size().into()))
}

/// The size of the disk of a directory. **Units**: bytes.
///
/// **Errors**: the directory is not there.
#[allow(clippy::useless_conversion, reason = "the types differ between systems")]
pub(crate) fn size_bytes(directory: &Path) -> io::Result<u64> {
    let disk = nix::sys::statvfs::statvfs(directory)?;
    Ok(u64::from(disk.blocks()).saturating_mul(disk.fragment_size().into()))
}
