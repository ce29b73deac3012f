//! The machine under a simulated process: its clock and its network. Its files are in `disk.rs`.
//!
//! Turmoil cannot pause a host. But a process acts only when its clock, a socket or an outside system wakes
//! it, and none of these does while it is paused.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tonic::codegen::BoxFuture;
use turmoil::net::{TcpListener, TcpStream};
use weir_core::Clock;
use weir_proto::net::{Connection, Listener, Network};

use crate::meter;
use crate::scenario::host_at;
use crate::world::{Host, World, world};

/// When every simulation begins: 2026-01-01.
pub const EPOCH_UNIX_US: i64 = 1_767_225_600_000_000;
/// Pause before TCP tries to connect again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

fn poll_unless(cx: &Context<'_>, is_blocked: impl FnOnce(&World) -> bool) -> Poll<()> {
    world(|world| {
        if is_blocked(world) {
            world.waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    })
}

fn poll_awake(host: Host, cx: &Context<'_>) -> Poll<()> {
    poll_unless(cx, |world| world.paused.contains(host))
}

/// Waits while the process of a host is paused.
pub async fn awake(host: Host) {
    poll_fn(|cx| poll_awake(host, cx)).await;
}

/// The clock of one process from its start. It does not advance while the process computes.
#[derive(Debug)]
pub struct HostClock {
    host: Host,
    started: Instant,
    /// Time of the simulation then.
    since_epoch: Duration,
}

impl HostClock {
    /// To be called by the process as it starts.
    pub fn start(host: Host) -> Self {
        HostClock { host, started: Instant::now(), since_epoch: world(|world| world.now) }
    }
}

impl Clock for HostClock {
    fn wall_unix_us(&self) -> i64 {
        EPOCH_UNIX_US + (self.since_epoch + self.started.elapsed()).as_micros() as i64
    }

    fn monotonic(&self) -> Duration {
        self.started.elapsed()
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let (host, sleep) = (self.host, tokio::time::sleep(duration));
        Box::pin(async move {
            sleep.await;
            awake(host).await;
        })
    }
}

/// The clock of outside systems.
#[derive(Debug)]
pub struct ExternalClock;

impl Clock for ExternalClock {
    fn wall_unix_us(&self) -> i64 {
        EPOCH_UNIX_US + self.monotonic().as_micros() as i64
    }

    fn monotonic(&self) -> Duration {
        world(|world| world.now)
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// The network as one host sees it. A process that listens on loopback is reached from everywhere: the
/// product takes no other address without TLS.
#[derive(Debug)]
pub struct SimulatedNetwork(pub Host);

impl Network for SimulatedNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<Listener, io::Error> {
        let host = self.0;
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
            let address = listener.local_addr()?;
            let incoming = futures::stream::unfold(listener, move |listener| async move {
                let accepted = listener.accept().await.map(|(stream, from)| {
                    let peer = turmoil::reverse_lookup(from.ip()).expect("every host has a name");
                    Connection::new(Socket::new(stream, host, host_at(&peer)))
                });
                Some((accepted, listener))
            });
            Ok(Listener { address, incoming: Box::pin(incoming) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<Connection, io::Error> {
        let (host, peer) = (self.0, host_at(&address));
        let is_parted = move |world: &mut World| {
            [(host, peer), (peer, host)].iter().any(|way| world.cut.contains(way) || world.held.contains(way))
        };
        Box::pin(async move {
            loop {
                awake(host).await;
                if !world(is_parted) {
                    let connected = TcpStream::connect(address.as_str()).await;
                    let connected = connected.map(|stream| Socket::new(stream, host, peer));
                    // Turmoil refuses connections whose packets are lost. The product would take that for a
                    // process that has ended.
                    if connected.is_ok() || !world(is_parted) {
                        awake(host).await;
                        return connected.map(Connection::new);
                    }
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        })
    }
}

thread_local! {
    static SOCKET_COUNT: Cell<u64> = const { Cell::new(0) };
    /// The sockets of the process that is being killed, by their numbers.
    static LEFT_OPEN: RefCell<BTreeMap<u64, TcpStream>> = RefCell::default();
}

/// Closes the sockets of a killed process, oldest first, when it is dropped after the tasks of that process.
/// Tokio drops those in an order that follows from their ids, which all runs of a program draw from one
/// counter.
pub struct Kernel;

impl Drop for Kernel {
    fn drop(&mut self) {
        LEFT_OPEN.take();
    }
}

/// One end of a connection.
struct Socket {
    /// Taken when this is dropped.
    stream: Option<TcpStream>,
    number: u64,
    host: Host,
    peer: Host,
}

impl Socket {
    fn new(stream: TcpStream, host: Host, peer: Host) -> Self {
        Socket { stream: Some(stream), number: SOCKET_COUNT.replace(SOCKET_COUNT.get() + 1), host, peer }
    }

    fn poll_stream(&mut self, cx: &Context<'_>) -> Poll<Pin<&mut TcpStream>> {
        ready!(poll_awake(self.host, cx));
        Poll::Ready(Pin::new(self.stream.as_mut().expect("it is open")))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let Some(stream) = self.stream.take() else { return };
        if !world(|world| world.up.contains(self.host)) {
            LEFT_OPEN.with_borrow_mut(|left| left.insert(self.number, stream));
        } else if world(|world| world.paused.contains(self.host)) {
            // HTTP/2 has timers of its own. The peer must not learn of them before the pause is over.
            let socket = Socket { stream: Some(stream), ..*self };
            tokio::spawn(async move {
                awake(socket.host).await;
                drop(socket);
            });
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(poll_unless(cx, |world| world.held.contains(&(self.peer, self.host))));
        ready!(self.poll_stream(cx)).poll_read(cx, bytes)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(ready!(self.poll_stream(cx)).poll_write(cx, bytes))?;
        meter::sent(self.host, self.peer, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx)).poll_shutdown(cx)
    }
}
