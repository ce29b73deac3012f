//! A network device whose packets this process reads and writes, and a network for it. Called by
//! `network.rs`.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;

/// Where such devices are made. Needs the rights of a network administrator in the own namespace.
pub const PATH: &str = "/dev/net/tun";

/// `struct ifreq` as far as the call reads it.
#[repr(C)]
struct Request {
    name: [u8; 16],
    flags: libc::c_short,
    rest: [u8; 22],
}

/// Makes a device with this name. It goes when the file is closed, wherever it was moved.
///
/// **Errors**: no rights, or a kernel without such devices.
#[allow(unsafe_code, reason = "the kernel takes the request by its address")]
pub fn open(name: &str) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).open(PATH)?;
    let mut request =
        Request { name: [0; 16], flags: (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short, rest: [0; 22] };
    // One byte is left for the end of the text.
    request.name.iter_mut().take(15).zip(name.bytes()).for_each(|(to, byte)| *to = byte);
    // SAFETY: the request outlives the call, and is as long as the kernel's.
    let answer = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF as _, &raw mut request) };
    let _ = request.rest;
    if answer == 0 { Ok(file) } else { Err(io::Error::last_os_error()) }
}

/// Moves this thread into a new, empty network. Threads and processes that it starts are there too.
///
/// **Errors**: no rights.
#[allow(unsafe_code, reason = "the standard library has no such call")]
pub fn enter_new_network() -> io::Result<()> {
    // SAFETY: the call takes no memory, and open files stay valid.
    let answer = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    if answer == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
