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
/// After so long a lost frame is sent again. **Source**: the least timeout of Linux's TCP.
const RESENT_AFTER: Duration = Duration::from_millis(200);

struct Shared {
    links: Mutex<BTreeMap<(u8, u8), Link>>,
    /// The process of each place.
    processes: Mutex<BTreeMap<u8, u32>>,
    random: Mutex<SplitMix64>,
    is_closed: AtomicBool,
}

/// The running proxies. Connections end with the nodes.
pub struct Proxies {
    shared: Arc<Shared>,
    listeners: Vec<(SocketAddr, JoinHandle<()>)>,
}

impl Proxies {
    /// Listens in front of the nodes with these addresses; the first has place 1.
    ///
    /// **Errors**: a port is taken, or the kernel does not say whose a socket is.
    pub fn start(addresses: &[Ipv4Addr], seed: u64) -> anyhow::Result<Proxies> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let probe = TcpStream::connect(listener.local_addr()?)?;
        socket_name(probe.local_addr()?, probe.peer_addr()?)
            .context("the kernel does not say whose a socket is: load its module tcp_diag, or run as root")?;
        let ports = |address: &Ipv4Addr| [PORT, PORTS[0]].map(|port| SocketAddr::from((*address, port)));
        Proxies::between(addresses.iter().map(ports), seed)
    }

    fn between(routes: impl Iterator<Item = [SocketAddr; 2]>, seed: u64) -> anyhow::Result<Proxies> {
        let shared = Arc::new(Shared {
            links: Mutex::default(),
            processes: Mutex::default(),
            random: Mutex::new(SplitMix64::new(seed)),
            is_closed: AtomicBool::new(false),
        });
        let mut proxies = Proxies { shared, listeners: Vec::new() };
        for (place, [front, node]) in (1u8..).zip(routes) {
            let listener = TcpListener::bind(front).with_context(|| format!("listen on {front}"))?;
            let (front, shared) = (listener.local_addr()?, Arc::clone(&proxies.shared));
            let serve = move || {
                let callers = listener.incoming().take_while(|_| !shared.is_closed.load(Relaxed));
                for caller in callers.flatten() {
                    let shared = Arc::clone(&shared);
                    // A node that is down ends the connection, and that is all there is to tell.
                    std::thread::spawn(move || shared.connect(&caller, place, node).is_ok());
                }
            };
            proxies.listeners.push((front, std::thread::spawn(serve)));
        }
        Ok(proxies)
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
        1..self.listeners.len() as u8 + 1
    }

    fn started(&self, place: u8, process: u32) {
        lock(&self.shared.processes).insert(place, process);
    }
}

impl Drop for Proxies {
    /// Frees the ports for the next scenario.
    fn drop(&mut self) {
        self.heal();
        self.shared.is_closed.store(true, Relaxed);
        for (front, listener) in self.listeners.drain(..) {
            if TcpStream::connect(front).is_ok() {
                let _ = listener.join();
            }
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
                let _ = self.deliver(&frames, receiver, link);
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

    fn deliver(
        &self,
        frames: &Receiver<(Instant, Vec<u8>)>,
        mut receiver: &TcpStream,
        ends: (u8, u8),
    ) -> io::Result<()> {
        let link_now = || lock(&self.links).get(&ends).copied().unwrap_or_default();
        for (sent_at, frame) in frames {
            while lock(&self.random).unit() < link_now().loss {
                std::thread::sleep(RESENT_AFTER);
            }
            let link = link_now();
            std::thread::sleep(link.delay.saturating_sub(sent_at.elapsed()));
            if link.speed > 0 {
                std::thread::sleep(Duration::from_secs_f64(frame.len() as f64 / link.speed as f64));
            }
            if link.resets || frame.is_empty() {
                // A reset comes within a frame, so that the receiver has a part of a message.
                return receiver.write_all(&frame[..frame.len() / 2]);
            }
            receiver.write_all(&frame)?;
        }
        Ok(())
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
        let routes = [[any, listener.local_addr().expect("an address")], [any, any]];
        let proxies = Proxies::between(routes.into_iter(), 1).expect("ports");
        if is_node {
            proxies.started(2, std::process::id());
        }
        let mut caller = TcpStream::connect(proxies.listeners[0].0).expect("it listens");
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
    fn observers_get_through() {
        let (proxies, caller, node) = connection(false);
        proxies.places().for_each(|place| proxies.set(place, 1, Link::CUT));
        passes(&caller, &node);
    }
}
