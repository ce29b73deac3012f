//! Sleeps until much of an answer has arrived. A reader that is faster than its broker would otherwise be
//! woken for each packet. Neither `nix` nor `socket2` has the option for that.

use std::ffi::c_int;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc::{IPPROTO_TCP, SO_RCVLOWAT, SOL_SOCKET, TCP_QUICKACK, setsockopt, socklen_t};
use nix::poll::{PollFd, PollFlags, poll};

/// Waits until so many bytes can be read. It may return sooner, and the reads after it tell what has failed.
///
/// **Errors**: the socket would go on waiting for so many.
pub fn wait_for_bytes(socket: &TcpStream, bytes: usize, wait_ms: u16) -> io::Result<()> {
    if set(socket, (SOL_SOCKET, SO_RCVLOWAT), c_int::try_from(bytes).unwrap_or(c_int::MAX)).is_err() {
        return Ok(());
    }
    // Linux puts off acknowledging unread bytes, and a broker with a full buffer sends no more without that.
    if set(socket, (IPPROTO_TCP, TCP_QUICKACK), 1).is_ok() {
        _ = poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], wait_ms);
    }
    Ok(set(socket, (SOL_SOCKET, SO_RCVLOWAT), 1)?)
}

fn set(socket: &TcpStream, (level, option): (c_int, c_int), number: c_int) -> nix::Result<()> {
    let (value, length) = ((&raw const number).cast(), size_of::<c_int>() as socklen_t);
    // SAFETY: the socket is open, and the option is a number that is read during the call.
    Errno::result(unsafe { setsockopt(socket.as_raw_fd(), level, option, value, length) }).map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn wait_ends_with_all_bytes_and_afterwards_one_byte_wakes_a_reader() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = listener.accept().unwrap().0;
        sender.write_all(b"a").unwrap();
        wait_for_bytes(&socket, 100, 1).unwrap();
        assert_eq!(poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], 10_000_u16), Ok(1));
        std::thread::scope(|scope| {
            scope.spawn(|| (1..100).for_each(|_| sender.write_all(b"a").unwrap()));
            wait_for_bytes(&socket, 100, u16::MAX).unwrap();
            assert_eq!(socket.peek(&mut [0; 200]).unwrap(), 100);
        });
    }
}
