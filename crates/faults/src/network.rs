//! The network between the nodes of a run. Each node has a namespace of its own with one device, and this
//! process carries every packet from one to the other: later, slowly, not at all, or not in one direction.
//! So connections break as they do between machines, and the product knows nothing of it.
//!
//! `cluster.rs` makes the namespaces, `inject.rs` sets what happens to a link. Place 0 is this process with
//! the stores and brokers. Whatever it asks the nodes itself always gets through: it only observes.

use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use weir_core::Random;
use weir_core::random::SplitMix64;

use crate::{device, packet};

/// Where every node listens for the others, and for those who look at its metrics.
pub const PORTS: [u16; 2] = [6100, 6200];
/// Packets that are under way at most; more are lost, as in a full queue.
const LATE_MAX: usize = 20_000;
/// How long a slow link lets packets wait before it loses them.
const QUEUE_MAX: Duration = Duration::from_secs(1);

/// The place of this process.
pub const OUTSIDE: u8 = 0;

/// What happens to packets in one direction.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Link {
    /// Share of the packets that are lost; 1 for all.
    pub loss: f64,
    /// How much later they arrive.
    pub delay: Duration,
    /// Bytes per second; 0 for no limit.
    pub speed: u64,
    /// Connections over this link end with a reset.
    pub resets: bool,
}

impl Link {
    /// Nothing arrives.
    pub const CUT: Link = Link { loss: 1.0, delay: Duration::ZERO, speed: 0, resets: false };
}

/// What carries the traffic between nodes: a [`Network`], or proxies where there can be none.
pub trait Links: Send {
    /// Sets what happens on the way from one place to another.
    fn set(&self, from: u8, to: u8, link: Link);

    /// All links are as they were in the beginning.
    fn heal(&self);

    /// The places whose links can be broken.
    fn places(&self) -> std::ops::Range<u8>;

    /// The node of a place is this process from now on.
    ///
    /// **Errors**: a port is taken.
    fn started(&mut self, _place: u8, _process: u32) -> anyhow::Result<()> {
        Ok(())
    }

    /// The node of a place has no process any more.
    fn ended(&mut self, _place: u8) {}
}

struct Rules {
    links: BTreeMap<(u8, u8), Link>,
    /// When a slow link has sent all it was given.
    free_at: BTreeMap<(u8, u8), Instant>,
    random: SplitMix64,
}

/// A packet that arrives later. The earliest is the greatest.
struct Late {
    due: Instant,
    number: u64,
    to: u8,
    packet: Vec<u8>,
}

impl PartialEq for Late {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for Late {}
impl PartialOrd for Late {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Late {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.due, other.number).cmp(&(self.due, self.number))
    }
}

#[derive(Default)]
struct Queue {
    late: BinaryHeap<Late>,
    count: u64,
}

struct Shared {
    rules: Mutex<Rules>,
    queue: Mutex<Queue>,
    arrived: Condvar,
    is_closed: AtomicBool,
    devices: Vec<File>,
}

/// The running network. Those of the nodes end with their namespaces.
pub struct Network {
    shared: Arc<Shared>,
}

/// The address of a node.
pub fn address(place: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, place)
}

/// Locks, also after a panic of another thread.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Runs a few lines of shell.
fn shell(lines: &str, namespace_of: Option<u32>) -> anyhow::Result<()> {
    let mut command = match namespace_of {
        None => Command::new("sh"),
        Some(process) => {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/proc/{process}/ns/net")).args(["--", "sh"]);
            command
        }
    };
    let ran = command.args(["-ec", lines]).output().context("run a shell")?;
    if !ran.status.success() {
        bail!("set up the network of the run: {}", String::from_utf8_lossy(&ran.stderr).trim());
    }
    Ok(())
}

impl Network {
    /// Connects this process and the nodes that live in the namespaces of these processes.
    ///
    /// **Errors**: a right or a tool is missing.
    pub fn start(namespaces: &[u32], seed: u64) -> anyhow::Result<Network> {
        // Scenarios that are played at the same time have the same addresses.
        device::enter_new_network().context("make a network")?;
        let mut devices = vec![device::open("outside").context("make a network device")?];
        // Weir listens on loopback addresses only, so these are made to travel. Names and addresses are only
        // looked up where there is another address than 127.0.0.1.
        shell(
            "ip link set lo up\n\
             ip addr del 127.0.0.1/8 dev lo 2>/dev/null || true\n\
             ip addr replace 127.0.0.1/24 dev lo\n\
             ip addr replace 127.0.0.2/32 dev lo\n\
             ip link set outside mtu 65000 up\n\
             echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet\n\
             ip route add 127.0.1.0/24 dev outside src 127.0.0.1",
            None,
        )?;
        for (place, process) in (1u8..).zip(namespaces) {
            let name = format!("node{place}");
            devices.push(device::open(&name).context("make a network device")?);
            shell(&format!("ip link set {name} netns {process} name net0"), None)?;
            let own = address(place);
            let lines = format!(
                "ip link set lo up\n\
                 ip addr del 127.0.0.1/8 dev lo 2>/dev/null || true\n\
                 ip addr add {own}/32 dev lo\n\
                 ip link set net0 mtu 65000 up\n\
                 echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet\n\
                 ip route add 127.0.0.0/8 dev net0 src {own}"
            );
            shell(&lines, Some(*process))?;
        }
        let rules = Rules { links: BTreeMap::new(), free_at: BTreeMap::new(), random: SplitMix64::new(seed) };
        let shared = Arc::new(Shared {
            rules: Mutex::new(rules),
            queue: Mutex::default(),
            arrived: Condvar::new(),
            is_closed: AtomicBool::new(false),
            devices,
        });
        for place in 0..shared.devices.len() {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || shared.carry_from(place as u8));
        }
        let late = Arc::clone(&shared);
        std::thread::spawn(move || late.deliver_late());
        Ok(Network { shared })
    }
}

impl Links for Network {
    fn set(&self, from: u8, to: u8, link: Link) {
        lock(&self.shared.rules).links.insert((from, to), link);
    }

    fn heal(&self) {
        let mut rules = lock(&self.shared.rules);
        rules.links.clear();
        rules.free_at.clear();
    }

    /// This process and the nodes.
    fn places(&self) -> std::ops::Range<u8> {
        0..self.shared.devices.len() as u8
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Relaxed);
        self.shared.arrived.notify_one();
        // Whoever reads from a device that is gone stops. If it stays, the next network says so.
        let _ = shell("ip link del outside", None);
    }
}

/// Whether this packet belongs to a question of this process to a node.
fn is_observation(from: u8, to: u8, segment: &packet::Segment) -> bool {
    (from == OUTSIDE && PORTS.contains(&segment.target_port))
        || (to == OUTSIDE && PORTS.contains(&segment.source_port))
}

impl Shared {
    /// Takes the packets that one place sends, until its device is gone.
    fn carry_from(&self, from: u8) {
        let mut buffer = vec![0; packet::BYTES_MAX + 1000];
        let Some(mut device) = self.devices.get(usize::from(from)) else { return };
        while let Ok(length) = device.read(&mut buffer) {
            let packet = &buffer[..length];
            let Some(target) = packet::target(packet) else { continue };
            let to = if target[..3] == [127, 0, 1] { target[3] } else { OUTSIDE };
            self.carry(from, to, packet);
        }
    }

    fn carry(&self, from: u8, to: u8, packet: &[u8]) {
        let now = now();
        let mut rules = lock(&self.rules);
        let Some(link) = rules.links.get(&(from, to)).copied() else {
            drop(rules);
            return self.write(to, packet);
        };
        let segment = packet::segment(packet);
        if segment.is_some_and(|segment| is_observation(from, to, &segment)) {
            drop(rules);
            return self.write(to, packet);
        }
        if link.loss > 0.0 && rules.random.unit() < link.loss {
            return;
        }
        let mut due = now + link.delay;
        if link.speed > 0 {
            let free_at = rules.free_at.entry((from, to)).or_insert(now);
            if *free_at > now + QUEUE_MAX {
                return;
            }
            *free_at = (*free_at).max(now) + Duration::from_secs_f64(packet.len() as f64 / link.speed as f64);
            due = due.max(*free_at);
        }
        drop(rules);
        match segment.filter(|_| link.resets).and_then(|segment| segment.resets()) {
            Some([to_receiver, to_sender]) => {
                self.write(to, &to_receiver);
                self.write(from, &to_sender);
            }
            None if due > now => self.write_later(due, to, packet),
            None => self.write(to, packet),
        }
    }

    /// A packet that a device does not take is lost, as on any network.
    fn write(&self, to: u8, packet: &[u8]) {
        if let Some(mut device) = self.devices.get(usize::from(to)) {
            let _ = device.write(packet);
        }
    }

    fn write_later(&self, due: Instant, to: u8, packet: &[u8]) {
        let mut queue = lock(&self.queue);
        if queue.late.len() < LATE_MAX {
            queue.count += 1;
            let number = queue.count;
            queue.late.push(Late { due, number, to, packet: packet.to_vec() });
            self.arrived.notify_one();
        }
    }

    /// Writes packets when their time has come.
    fn deliver_late(&self) {
        let mut queue = lock(&self.queue);
        while !self.is_closed.load(Relaxed) {
            let now = now();
            let pause = queue.late.peek().map(|late| late.due.saturating_duration_since(now));
            match pause {
                Some(Duration::ZERO) => {
                    let Some(late) = queue.late.pop() else { continue };
                    drop(queue);
                    self.write(late.to, &late.packet);
                    queue = lock(&self.queue);
                }
                pause => {
                    let pause = pause.unwrap_or(Duration::from_secs(1));
                    let woken = self.arrived.wait_timeout(queue, pause);
                    queue = woken.unwrap_or_else(std::sync::PoisonError::into_inner).0;
                }
            }
        }
    }
}

fn now() -> Instant {
    Instant::now()
}
