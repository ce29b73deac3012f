//! The network between the nodes where they cannot have namespaces: each node is known to the others by a
//! port of this process, which carries their connections one HTTP/2 frame at a time. It needs no rights.
//!
//! `cluster.rs` starts it and says which process is which node; `inject.rs` sets what happens to a link. It
//! does not know what frames mean. A stream cannot lose bytes, so what would be lost is held back, as TCP
//! would send it again. Callers that are no nodes only observe, and always get through.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use socket2::{Socket, Type};
use weir_core::Random;
use weir_core::random::SplitMix64;

use crate::network::{Link, Links, OUTSIDE, PORTS, lock};

/// Where the other nodes call a node.
pub const PORT: u16 = 6300;
/// What a client of HTTP/2 sends before its first frame. **Source**: RFC 9113, section 3.4.
const PREFACE_BYTES: usize = 24;
/// The first three are the length of what follows. **Source**: RFC 9113, section 4.1.
const HEADER_BYTES: usize = 9;
/// Frames under way in one direction at most; then the sender waits.
const FRAMES_MAX: usize = 256;
/// A slow link sends so much at a time, so that a long frame does not make it outlast its fault.
const PIECE_BYTES: usize = 16 * 1024;
/// After so long a lost frame is sent again. **Source**: the least timeout of Linux's TCP.
const RESENT_AFTER: Duration = Duration::from_millis(200);

struct Shared {
    links: Mutex<BTreeMap<(u8, u8), Link>>,
    /// The process of each place.
    processes: Mutex<BTreeMap<u8, u32>>,
    random: Mutex<SplitMix64>,
}

/// The running proxies. Connections end with the nodes.
pub struct Proxies {
    shared: Arc<Shared>,
    /// Where each node is called, and where it listens; the first has place 1.
    routes: Vec<[SocketAddr; 2]>,
    /// Only nodes that run have one: others tell a dead process from a silent one by the refused call.
    listeners: BTreeMap<u8, Listener>,
}

/// Takes calls for a node until it is dropped.
struct Listener {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Proxies {
    /// Proxies for the nodes with these addresses; the first has place 1.
    ///
    /// **Errors**: the kernel does not say whose a socket is.
    pub fn start(addresses: &[Ipv4Addr], seed: u64) -> anyhow::Result<Proxies> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let probe = TcpStream::connect(listener.local_addr()?)?;
        socket_name(probe.local_addr()?, probe.peer_addr()?)
            .context("the kernel does not say whose a socket is: load its module tcp_diag, or run as root")?;
        let ports = |address: &Ipv4Addr| [PORT, PORTS[0]].map(|port| SocketAddr::from((*address, port)));
        Ok(Proxies::between(addresses.iter().map(ports).collect(), seed))
    }

    fn between(routes: Vec<[SocketAddr; 2]>, seed: u64) -> Proxies {
        let random = Mutex::new(SplitMix64::new(seed));
        let shared = Arc::new(Shared { links: Mutex::default(), processes: Mutex::default(), random });
        Proxies { shared, routes, listeners: BTreeMap::new() }
    }
}

impl Links for Proxies {
    fn set(&self, from: u8, to: u8, link: Link) {
        lock(&self.shared.links).insert((from, to), link);
    }

    fn heal(&self) {
        lock(&self.shared.links).clear();
    }

    /// Stores and brokers are not behind proxies.
    fn places(&self) -> Range<u8> {
        1..self.routes.len() as u8 + 1
    }

    fn started(&mut self, place: u8, process: u32) -> anyhow::Result<()> {
        self.ended(place);
        lock(&self.shared.processes).insert(place, process);
        let [front, node] = self.routes[usize::from(place) - 1];
        let listener = TcpListener::bind(front).with_context(|| format!("listen on {front}"))?;
        let (address, is_closed) = (listener.local_addr()?, Arc::new(AtomicBool::new(false)));
        let (shared, is_over) = (Arc::clone(&self.shared), Arc::clone(&is_closed));
        let serve = move || {
            for caller in listener.incoming().take_while(|_| !is_over.load(Relaxed)) {
                let shared = Arc::clone(&shared);
                match caller {
                    // A node that does not listen yet ends the connection, and that is all there is to tell.
                    Ok(caller) => drop(std::thread::spawn(move || shared.connect(&caller, place, node))),
                    // A long cut may have used up the files of this process.
                    Err(_) => std::thread::sleep(RESENT_AFTER),
                }
            }
        };
        self.listeners
            .insert(place, Listener { address, is_closed, thread: Some(std::thread::spawn(serve)) });
        Ok(())
    }

    fn ended(&mut self, place: u8) {
        self.listeners.remove(&place);
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        self.heal();
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.is_closed.store(true, Relaxed);
        // The call wakes the thread.
        if let (Ok(_), Some(thread)) = (TcpStream::connect(self.address), self.thread.take()) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Carries one connection until it ends.
    fn connect(&self, caller: &TcpStream, place: u8, node: SocketAddr) -> io::Result<()> {
        let from = self.place_of(caller).unwrap_or(OUTSIDE);
        let node = TcpStream::connect(node)?;
        caller.set_nodelay(true)?;
        node.set_nodelay(true)?;
        std::thread::scope(|scope| {
            scope.spawn(|| self.carry([&node, caller], (place, from), 0));
            self.carry([caller, &node], (from, place), PREFACE_BYTES);
        });
        Ok(())
    }

    /// The node that calls. All come from the same address, so the kernel is asked whose socket it is.
    fn place_of(&self, caller: &TcpStream) -> Option<u8> {
        let socket = socket_name(caller.peer_addr().ok()?, caller.local_addr().ok()?)?;
        let has_it = |process: u32| {
            let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
            files.filter_map(|file| std::fs::read_link(file.path()).ok()).any(|to| to.as_os_str() == &*socket)
        };
        let processes = lock(&self.processes).clone();
        processes.into_iter().find(|(_, process)| has_it(*process)).map(|(place, _)| place)
    }

    /// Carries one direction. Its end is that of the connection, and it too must get through the link.
    fn carry(&self, [sender, receiver]: [&TcpStream; 2], link: (u8, u8), preface_bytes: usize) {
        let (under_way, frames) = sync_channel(FRAMES_MAX);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                self.deliver(&frames, receiver, link);
                for end in [sender, receiver] {
                    let _ = end.shutdown(Shutdown::Both);
                }
            });
            let (mut sender, mut preface) = (BufReader::new(sender), vec![0; preface_bytes]);
            let mut next = sender.read_exact(&mut preface).map(|()| preface);
            // No bytes stand for the end.
            while let Ok(frame) = next {
                if !frame.is_empty() && under_way.send((Instant::now(), frame)).is_err() {
                    return;
                }
                next = read_frame(&mut sender);
            }
            let _ = under_way.send((Instant::now(), Vec::new()));
        });
    }

    /// Returns at the end of the connection. That the receiver has gone is for the other direction to tell.
    fn deliver(&self, frames: &Receiver<(Instant, Vec<u8>)>, mut receiver: &TcpStream, ends: (u8, u8)) {
        let link_now = || lock(&self.links).get(&ends).copied().unwrap_or_default();
        for (sent_at, frame) in frames {
            while lock(&self.random).unit() < link_now().loss {
                std::thread::sleep(RESENT_AFTER);
            }
            std::thread::sleep(link_now().delay.saturating_sub(sent_at.elapsed()));
            if link_now().resets || frame.is_empty() {
                // A reset comes within a frame, so that the receiver has a part of a message.
                let _ = receiver.write_all(&frame[..frame.len() / 2]);
                return;
            }
            for piece in frame.chunks(PIECE_BYTES) {
                let micros = (piece.len() as u64 * 1_000_000).checked_div(link_now().speed);
                std::thread::sleep(Duration::from_micros(micros.unwrap_or(0)));
                let _ = receiver.write_all(piece);
            }
        }
    }
}

fn read_frame(sender: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; HEADER_BYTES];
    sender.read_exact(&mut frame)?;
    frame.resize(HEADER_BYTES + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    sender.read_exact(&mut frame[HEADER_BYTES..])?;
    Ok(frame)
}

/// The socket with these ends, as the files of its process name it.
fn socket_name(own: SocketAddr, other: SocketAddr) -> Option<String> {
    let (SocketAddr::V4(own), SocketAddr::V4(other)) = (own, other) else { return None };
    Some(format!("socket:[{}]", asked_inode(own, other).or_else(|| listed_inode(own, other))?))
}

/// For kernels without `tcp_diag`. It walks through all sockets of the machine, which takes milliseconds:
/// on a busy machine, callers give up meanwhile.
fn listed_inode(own: SocketAddrV4, other: SocketAddrV4) -> Option<u32> {
    let written =
        |end: SocketAddrV4| format!("{:08X}:{:04X}", u32::from_ne_bytes(end.ip().octets()), end.port());
    let ends = format!(" {} {} ", written(own), written(other));
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find(|line| line.contains(&ends))?.split_whitespace().nth(9)?.parse().ok()
}

/// **Source**: sock_diag(7).
fn asked_inode(own: SocketAddrV4, other: SocketAddrV4) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const QUESTION_BYTES: u32 = 72;
    const INODE_AT: usize = 84;
    let question: [&[u8]; 13] = [
        &QUESTION_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        &[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0],
        // In any state.
        &[0xff; 4],
        &own.port().to_be_bytes(),
        &other.port().to_be_bytes(),
        &own.ip().octets(),
        &[0; 12],
        &other.ip().octets(),
        &[0; 16],
        // With any cookie.
        &[0xff; 8],
    ];
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let (mut kernel, mut answer) =
        (Socket::new(libc::AF_NETLINK.into(), Type::DGRAM, protocol).ok()?, [0; 256]);
    kernel.write_all(&question.concat()).ok()?;
    let is_found = kernel.read(&mut answer).ok()? > INODE_AT && answer[4..6] == *question[1];
    let inode = u32::from_ne_bytes(*answer[INODE_AT..].first_chunk()?);
    is_found.then_some(inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: [u8; 12] = [0, 0, 3, 0, 0, 0, 0, 0, 1, b'a', b'b', b'c'];

    /// A connection to the node at place 1, from this process, which is the node at place 2 if `is_node`.
    fn connection(is_node: bool) -> (Proxies, TcpStream, TcpStream) {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = TcpListener::bind(any).expect("a port");
        let routes = vec![[any, listener.local_addr().expect("an address")], [any, any]];
        let mut proxies = Proxies::between(routes, 1);
        proxies.started(1, u32::MAX).expect("a port");
        if is_node {
            proxies.started(2, std::process::id()).expect("a port");
        }
        let mut caller = TcpStream::connect(proxies.listeners[&1].address).expect("it listens");
        caller.write_all(&[0; PREFACE_BYTES]).expect("write");
        let mut node = listener.accept().expect("a call").0;
        node.read_exact(&mut [0; PREFACE_BYTES]).expect("the preface");
        (proxies, caller, node)
    }

    fn passes(mut from: &TcpStream, mut to: &TcpStream) {
        from.write_all(&FRAME).expect("write");
        assert_eq!(read_frame(&mut to).expect("a frame"), FRAME);
    }

    #[test]
    fn cut_link_holds_one_direction_and_its_end_back_until_it_is_healed() {
        let (proxies, mut caller, mut node) = connection(true);
        proxies.set(2, 1, Link::CUT);
        caller.write_all(&FRAME).expect("write");
        passes(&node, &caller);
        drop(caller);
        for _ in 0..3 {
            node.write_all(&FRAME).expect("nothing tells that the caller has gone");
            std::thread::sleep(RESENT_AFTER / 10);
        }
        node.set_read_timeout(Some(2 * RESENT_AFTER)).expect("a timeout");
        assert!(node.read(&mut [0]).is_err(), "neither the frame nor the end has come");
        proxies.heal();
        node.set_read_timeout(None).expect("no timeout");
        let mut rest = Vec::new();
        node.read_to_end(&mut rest).expect("read");
        assert_eq!(rest, FRAME);
    }

    #[test]
    fn reset_tears_a_frame() {
        let (proxies, mut caller, mut node) = connection(true);
        proxies.set(1, 2, Link { resets: true, ..Link::default() });
        node.write_all(&FRAME).expect("write");
        let mut rest = Vec::new();
        caller.read_to_end(&mut rest).expect("read");
        assert_eq!(rest, FRAME[..6]);
    }

    #[test]
    fn node_that_has_ended_refuses_calls() {
        let (mut proxies, ..) = connection(true);
        let address = proxies.listeners[&1].address;
        proxies.ended(1);
        let refusal = TcpStream::connect(address).expect_err("nobody listens");
        assert_eq!(refusal.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn observers_get_through() {
        let (proxies, caller, node) = connection(false);
        proxies.places().for_each(|place| proxies.set(place, 1, Link::CUT));
        passes(&caller, &node);
    }
}
