//! A TCP proxy that disturbs the requests which a test knows by their bytes, such as commits. Unlike
//! `fault_proxy` it knows no protocol, so it also stands before databases. The traffic must be without TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

const READ_BYTES: usize = 1 << 16;

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disturbance {
    /// The server gets the request and answers it. Then the connection is closed.
    LostAnswer,
    /// The server never gets the request, and the connection stays open.
    Frozen,
}

/// A proxy that runs as long as the runtime that started it.
#[derive(Debug)]
pub struct RequestProxy {
    address: SocketAddr,
    plan: Arc<Plan>,
}

#[derive(Debug)]
struct Plan {
    is_hit: fn(&[u8]) -> bool,
    disturbance: Disturbance,
    waiting: AtomicUsize,
    disturbed: Notify,
}

impl RequestProxy {
    /// Starts on a free loopback port. `is_hit` gets what one read from a client returns.
    pub async fn start(server: SocketAddr, is_hit: fn(&[u8]) -> bool, disturbance: Disturbance) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let plan = Arc::new(Plan { is_hit, disturbance, waiting: 0.into(), disturbed: Notify::new() });
        let shared = Arc::clone(&plan);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, server, Arc::clone(&shared)));
            }
        });
        RequestProxy { address, plan }
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Disturbs so many of the next requests that are hit.
    pub fn disturb(&self, count: usize) {
        self.plan.waiting.store(count, SeqCst);
    }

    /// How many of those have not come yet.
    pub fn waiting(&self) -> usize {
        self.plan.waiting.load(SeqCst)
    }

    /// Waits until a request was disturbed.
    pub async fn disturbed(&self) {
        self.plan.disturbed.notified().await;
    }
}

async fn serve(mut client: TcpStream, server: SocketAddr, plan: Arc<Plan>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    server.set_nodelay(true).and(client.set_nodelay(true))?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let is_disturbed = AtomicBool::new(false);
    let requests = async {
        let mut request = Vec::with_capacity(READ_BYTES);
        while from_client.read_buf(&mut request).await? > 0 {
            let take = || plan.waiting.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
            if (plan.is_hit)(&request) && take() {
                is_disturbed.store(true, SeqCst);
                plan.disturbed.notify_one();
                if plan.disturbance == Disturbance::Frozen {
                    break;
                }
            }
            to_server.write_all(&request).await?;
            request.clear();
        }
        io::Result::Ok(())
    };
    let answers = async {
        let mut answer = Vec::with_capacity(READ_BYTES);
        while from_server.read_buf(&mut answer).await? > 0 && !is_disturbed.load(SeqCst) {
            to_client.write_all(&answer).await?;
            answer.clear();
        }
        io::Result::Ok(())
    };
    tokio::select! { ended = requests => ended?, ended = answers => ended? }
    if plan.disturbance == Disturbance::Frozen && is_disturbed.load(SeqCst) {
        std::future::pending::<()>().await;
    }
    Ok(())
}
