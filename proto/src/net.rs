//! The network of coordinators, workers and clients. [`Tcp`] is that of the operating system,
//! [`Tls`](crate::tls::Tls) the same with certificates; a simulation has its own. All connections must use
//! it: any other would survive the network failures of a simulation, and be open to strangers in a real
//! cluster.

use std::fmt::Debug;
use std::future::Future;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tonic::codegen::http::Uri;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};

use crate::peer::Peer;
use crate::places::{Place, Places};

/// Connects processes.
pub trait Network: Send + Sync + Debug {
    /// Takes an address; port 0 takes any free one.
    fn listen(&self, address: SocketAddr) -> BoxFuture<Listener, io::Error>;

    /// Connects to `host:port`.
    ///
    /// **Errors**: `ConnectionRefused` when the machine is there and nobody listens. **Cancel safety**: safe.
    fn connect(&self, address: String) -> BoxFuture<Connection, io::Error>;
}

/// A bound address.
pub struct Listener {
    /// The address.
    pub address: SocketAddr,
    /// Incoming connections. An error concerns only one of them.
    pub incoming: Pin<Box<dyn Stream<Item = io::Result<Connection>> + Send>>,
}

/// Connections to the HTTP servers of this process. Everybody may open some, and a process that has no
/// files left cannot write its log.
static HTTP_PLACES: LazyLock<Places> = LazyLock::new(|| Places::new(HTTP_CONNECTIONS_MAX.load(Relaxed)));
static HTTP_CONNECTIONS_MAX: AtomicUsize = AtomicUsize::new(128);

/// Lets the HTTP servers of this process have so many connections, if that is more. Call it before any of
/// them accepts one.
pub fn allow_http_connections(count: usize) {
    HTTP_CONNECTIONS_MAX.fetch_max(count, Relaxed);
}

/// A connection that breaks when others need its place.
pub struct Held {
    connection: Connection,
    place: Place,
}

impl Held {
    /// **Errors**: the place is lost.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match Pin::new(&mut self.place).poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Held {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.connection).poll_read(cx, bytes)
    }
}

impl AsyncWrite for Held {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

/// For the HTTP server.
impl axum::serve::Listener for Listener {
    type Io = Held;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Held, SocketAddr) {
        loop {
            match self.incoming.next().await {
                Some(Ok(connection)) => {
                    let (place, from) = (HTTP_PLACES.take(connection.from), connection.from);
                    return (Held { connection, place }, SocketAddr::new(from, 0));
                }
                // That connection is gone.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// The machine that has opened an HTTP connection, as axum's `ConnectInfo`.
#[derive(Clone, Copy, Debug)]
pub struct Origin(pub IpAddr);

impl axum::extract::connect_info::Connected<axum::serve::IncomingStream<'_, Listener>> for Origin {
    fn connect_info(stream: axum::serve::IncomingStream<'_, Listener>) -> Origin {
        Origin(stream.remote_addr().ip().to_canonical())
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

/// A stream of bytes in both directions.
pub struct Connection {
    stream: Pin<Box<dyn Duplex>>,
    peer: Peer,
    from: IpAddr,
}

impl Connection {
    /// Wraps the stream of some network that needs no certificates.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Connection::of(Peer::TRUSTED, stream)
    }

    /// Wraps the stream of somebody who is known.
    pub(crate) fn of(peer: Peer, stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Connection { stream: Box::pin(stream), peer, from: Ipv4Addr::UNSPECIFIED.into() }
    }

    /// Says which machine has opened it.
    pub(crate) fn from(self, from: IpAddr) -> Self {
        Connection { from, ..self }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_read(cx, bytes)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

/// Opens a channel over a network.
///
/// **Errors**: as [`Endpoint::connect`].
pub async fn connect(
    endpoint: &Endpoint,
    network: &Arc<dyn Network>,
) -> Result<Channel, tonic::transport::Error> {
    endpoint.connect_with_connector(NetworkConnector(Arc::clone(network))).await
}

/// What a program without TLS is told at a port that speaks it.
pub(crate) const SPEAKS_TLS: &str = "this port speaks TLS: give --tls-cert, --tls-key and --tls-ca";

/// What tonic writes before the HTTP status of an answer that is no gRPC. It has that status in no field.
const BEFORE_HTTP_STATUS: [&str; 2] =
    ["while receiving response with status: ", "mapped from HTTP status code "];

/// Why a request failed. When its connection broke, the message alone would be `http2 error`.
pub fn reason(status: &tonic::Status) -> String {
    let message = status.message();
    if let Some((_, answer)) = BEFORE_HTTP_STATUS.iter().find_map(|before| message.split_once(*before)) {
        return format!(
            "this port answers with HTTP status {answer}, and not with gRPC. If it is the port of the web \
             UI, name the coordinator's --listen address instead, whose port is 6123 by default"
        );
    }
    let causes = std::error::Error::source(status).map(weir_core::error::chain).unwrap_or_default();
    match causes.last() {
        Some(cause) if cause.contains(SPEAKS_TLS) => SPEAKS_TLS.to_owned(),
        // rustls explains this to programmers.
        Some(cause) if cause.contains("close_notify") => format!("{message}: the connection is broken"),
        Some(cause) if !message.contains(cause) => format!("{message}: {cause}"),
        _ => message.to_owned(),
    }
}

/// A channel that connects when it is used, and again after it has broken.
pub fn connect_lazily(endpoint: &Endpoint, network: &Arc<dyn Network>) -> Channel {
    endpoint.connect_with_connector_lazy(NetworkConnector(Arc::clone(network)))
}

struct NetworkConnector(Arc<dyn Network>);

impl Service<Uri> for NetworkConnector {
    type Response = TokioIo<Connection>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Connection>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = uri.authority().map(|authority| authority.as_str().to_owned()).unwrap_or_default();
        let connecting = self.0.connect(address);
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}

/// TCP of the operating system, without Nagle's delay. It listens on loopback only, because whoever reaches a
/// port may do everything there.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

/// [`Tcp`] that listens on any address: the user has said that the network keeps others out.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrustedTcp;

/// A port that others could reach, without TLS.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "refusing to listen on {0}, where others could reach this process, without TLS: give --tls-cert, \
     --tls-key and --tls-ca, or --insecure-network if the network itself keeps others out"
)]
pub struct InsecureListener(pub SocketAddr);

impl InsecureListener {
    /// The refusal, if it was the cause of an error.
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref().and_then(|cause| cause.downcast_ref()).copied()
    }
}

impl Network for Tcp {
    fn listen(&self, address: SocketAddr) -> BoxFuture<Listener, io::Error> {
        match address.ip().is_loopback() {
            true => TrustedTcp.listen(address),
            false => Box::pin(std::future::ready(Err(io::Error::other(InsecureListener(address))))),
        }
    }

    fn connect(&self, address: String) -> BoxFuture<Connection, io::Error> {
        TrustedTcp.connect(address)
    }
}

impl Network for TrustedTcp {
    fn listen(&self, address: SocketAddr) -> BoxFuture<Listener, io::Error> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            let incoming = accepted(listener).map(|stream| Ok(without_delay(stream)));
            Ok(Listener { address, incoming: Box::pin(incoming) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<Connection, io::Error> {
        Box::pin(async move { Ok(without_delay(dial(&address).await?)) })
    }
}

/// For so long a further try to connect waits for its answer.
const REDIAL_AFTER: Duration = Duration::from_millis(200);

/// Opens a TCP connection as soon as the network lets it. The kernel repeats a lost request only after a
/// second or more, so a worker's lease could end though the network was back in time.
pub(crate) async fn dial(address: &str) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = tokio::net::lookup_host(address).await?.collect();
    first_answer(|| TcpStream::connect(&addresses[..])).await
}

/// Makes one try that may take any time, for slow networks, and beside it one short try after the other.
/// Those end it only with an answer of the other machine: this one may just lack a socket for them.
#[allow(clippy::disallowed_methods, reason = "the network of the operating system has no other clock")]
async fn first_answer<T, F: Future<Output = io::Result<T>>>(try_once: impl Fn() -> F) -> io::Result<T> {
    let answered = || async {
        match try_once().await {
            Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => std::future::pending().await,
            answer => answer,
        }
    };
    let further = async {
        tokio::time::sleep(REDIAL_AFTER).await;
        loop {
            if let Ok(answer) = tokio::time::timeout(REDIAL_AFTER, answered()).await {
                return answer;
            }
        }
    };
    tokio::select! {
        biased;
        answer = try_once() => answer,
        answer = further => answer,
    }
}

/// The connections of a listener, for ever.
pub(crate) fn accepted(listener: TcpListener) -> impl Stream<Item = TcpStream> + Send {
    futures::stream::unfold(listener, |listener| async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => return Some((stream, listener)),
                // That connection is gone.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::error!("cannot take connections at the moment: {error}");
                    wait_for_files().await;
                }
            }
        }
    })
}

/// Waits until other connections may have ended: a process has only so many open files. To end the server, as
/// it would do by itself, helps nobody.
#[allow(clippy::disallowed_methods, reason = "the network of the operating system has no other clock")]
async fn wait_for_files() {
    tokio::time::sleep(Duration::from_secs(1)).await;
}

fn without_delay(stream: TcpStream) -> Connection {
    // If the stream is broken already, reading it gives the error.
    let _ = stream.set_nodelay(true);
    let from = stream.peer_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
    Connection::new(stream).from(from)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tokio's clock is paused")]
mod tests {
    use std::io::ErrorKind::{AddrNotAvailable, ConnectionRefused, TimedOut};

    use tokio::time::{Instant, sleep};

    use super::*;

    type Outcome = Result<(), io::ErrorKind>;
    const LOST: (u64, Outcome) = (60_000, Err(TimedOut));

    /// When and how it ends, if `network` says for the moment of a try how long it takes and how it ends.
    /// **Units**: milliseconds.
    async fn dialed(network: impl Fn(u128) -> (u64, Outcome)) -> (u128, Outcome) {
        let began = Instant::now();
        let try_once = || async {
            let (takes, outcome) = network(began.elapsed().as_millis());
            sleep(Duration::from_millis(takes)).await;
            outcome.map_err(io::Error::from)
        };
        let outcome = first_answer(try_once).await.map_err(|error| error.kind());
        (began.elapsed().as_millis(), outcome)
    }

    #[tokio::test]
    async fn port_of_a_web_server_is_named_as_the_mistake() {
        for body in ["", r#"{"message": "there is no such route"}"#] {
            let listener = Tcp.listen((Ipv4Addr::LOCALHOST, 0).into()).await.expect("a free port");
            let endpoint = Endpoint::from_shared(format!("http://{}", listener.address)).expect("an address");
            let not_found = move || async move { (axum::http::StatusCode::NOT_FOUND, body) };
            let router: axum::Router = axum::Router::new().fallback(not_found);
            let server = tokio::spawn(axum::serve(listener, router).into_future());
            let network: Arc<dyn Network> = Arc::new(Tcp);
            let channel = connect(&endpoint, &network).await.expect("a connection");
            let mut client = crate::v1::job_service_client::JobServiceClient::new(channel);
            let status =
                client.get_cluster(crate::v1::GetClusterRequest {}).await.expect_err("it is no gRPC");
            assert!(reason(&status).starts_with("this port answers with HTTP status 404"), "{status}");
            server.abort();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answer_is_there_soon_after_the_network() {
        for answer in [Ok(()), Err(ConnectionRefused)] {
            assert_eq!(dialed(|_| (10, answer)).await, (10, answer));
            assert_eq!(dialed(|at| if at < 1100 { LOST } else { (10, answer) }).await, (1210, answer));
        }
        assert_eq!(dialed(|_| LOST).await, (60_000, Err(TimedOut)));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_network_answers_the_first_try_whatever_becomes_of_the_others() {
        assert_eq!(dialed(|_| (900, Ok(()))).await, (900, Ok(())));
        let without_sockets = |at| if at == 0 { (900, Ok(())) } else { (0, Err(AddrNotAvailable)) };
        assert_eq!(dialed(without_sockets).await, (900, Ok(())));
    }
}
