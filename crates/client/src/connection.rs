//! Connects to the leading coordinator, through the network of this process.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{anyhow, bail};
use tokio::sync::OnceCell;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::net::{Network, Tcp};
use weir_proto::tls::{Tls, TlsFiles, UncertifiedTls};
use weir_proto::v1::job_service_client::JobServiceClient;
use weir_proto::{leader, net};

/// A connection to a coordinator.
pub type Client = JobServiceClient<Authorized>;
/// A channel whose requests say who sends them.
pub type Authorized = InterceptedService<Channel, Identity>;

/// The headers that say who sends a request.
#[derive(Clone, Debug, Default)]
pub struct Identity(Vec<(&'static str, AsciiMetadataValue)>);

impl Identity {
    /// Adds a token.
    ///
    /// **Errors**: it has letters that no token has.
    pub fn with_token(mut self, token: &str) -> anyhow::Result<Identity> {
        let header = format!("Bearer {}", token.trim())
            .parse::<AsciiMetadataValue>()
            .ok()
            .filter(|_| token.is_ascii());
        let mut header = header.ok_or_else(|| anyhow!("the token has letters that no token has"))?;
        header.set_sensitive(true);
        self.0.push(("authorization", header));
        Ok(self)
    }

    /// Adds another header. One with letters that a header cannot have is left out.
    pub fn with(mut self, name: &'static str, value: &str) -> Identity {
        self.0.extend(value.parse().ok().map(|value| (name, value)));
        self
    }

    /// A channel that sends these headers.
    pub fn on(&self, channel: Channel) -> Authorized {
        InterceptedService::new(channel, self.clone())
    }
}

impl Interceptor for Identity {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        let headers: &mut MetadataMap = request.metadata_mut();
        self.0.iter().for_each(|(name, value)| _ = headers.insert(*name, value.clone()));
        Ok(request)
    }
}

/// Longest time to wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection is broken when nothing answers for this long, while an answer is awaited. Without it a
/// command would wait for ever for a machine that is gone.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// How long several coordinators may take to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before it is looked for again.
const LEADER_PAUSE: Duration = Duration::from_millis(100);
/// Most bytes of an answer. A large job has counters for every subtask.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

static FILES: OnceLock<TlsFiles> = OnceLock::new();
/// The files are read when somebody connects or listens: `weir validate` needs none.
static OPENED: OnceCell<Tls> = OnceCell::const_new();

static UNCERTIFIED: OnceLock<UncertifiedTls> = OnceLock::new();
static IDENTITY: OnceLock<Identity> = OnceLock::new();

/// Makes this process show a token to coordinators.
///
/// **Errors**: it has letters that no token has.
pub fn use_token(token: &str) -> anyhow::Result<()> {
    let _ = IDENTITY.set(Identity::default().with_token(token)?);
    Ok(())
}

/// Makes this process use TLS without a certificate of its own. It then needs a token.
pub fn use_uncertified_tls(tls: UncertifiedTls) {
    let _ = UNCERTIFIED.set(tls);
}

/// A channel to a coordinator that shows the token of this process, if it has one.
pub fn authorized(channel: Channel) -> Authorized {
    IDENTITY.get().cloned().unwrap_or_default().on(channel)
}

/// Makes this process use TLS with these files. Jobs can then no longer read the key.
pub fn use_tls(files: TlsFiles) {
    weir_connectors::secret::hide(&files.key);
    let _ = FILES.set(files);
}

/// The TLS of this process, if it has any.
///
/// **Errors**: files that cannot be used.
pub async fn tls() -> anyhow::Result<Option<&'static Tls>> {
    let Some(files) = FILES.get() else { return Ok(None) };
    let opened = OPENED.get_or_try_init(|| Tls::open(files.clone(), Arc::new(SystemClock::default())));
    Ok(Some(opened.await?))
}

/// The network to a cluster.
///
/// **Errors**: files that cannot be used.
pub async fn network() -> anyhow::Result<Arc<dyn Network>> {
    if let Some(tls) = UNCERTIFIED.get() {
        return Ok(Arc::new(tls.clone()));
    }
    Ok(tls().await?.map_or_else(|| Arc::new(Tcp) as Arc<dyn Network>, |tls| Arc::new(tls.clone())))
}

/// Connects to the coordinator at `address`, `host:port`; of several, separated by commas, to the one that
/// leads.
///
/// **Errors**: no coordinator there, and what to do.
pub async fn connect(address: &str) -> anyhow::Result<Client> {
    Ok(JobServiceClient::new(leader_channel(address).await?).max_decoding_message_size(ANSWER_BYTES_MAX))
}

pub(crate) async fn leader_channel(address: &str) -> anyhow::Result<Authorized> {
    let several = leader::addresses(address);
    if several.len() < 2 {
        return connect_to(address).await;
    }
    let (network, clock) = (self::network().await?, SystemClock::default());
    let began = clock.monotonic();
    loop {
        let reason = match leader::find_leader(&several, &network, &clock).await {
            Ok(leader) => return connect_to(&leader).await,
            Err(reason) => reason,
        };
        let mut unreachable = None;
        for one in &several {
            unreachable = connect_to(one).await.err();
            if unreachable.is_none() {
                break;
            }
        }
        match unreachable {
            Some(error) => return Err(error),
            None if clock.monotonic() - began > LEADER_TIMEOUT => {
                bail!(
                    "no coordinator leads: a majority of them must run; `weir coordinators` shows them \
                     ({reason})"
                )
            }
            None => clock.sleep(LEADER_PAUSE).await,
        }
    }
}

async fn connect_to(address: &str) -> anyhow::Result<Authorized> {
    channel(address).await.map(authorized)
}

/// Opens a channel to one coordinator.
///
/// **Errors**: as [`connect`].
pub async fn channel(address: &str) -> anyhow::Result<Channel> {
    channel_kept_alive(address, KEEP_ALIVE).await
}

/// A channel over a network that connects when it is used, and again after it has broken.
///
/// **Errors**: the address is none.
pub fn lazy_channel(address: &str, network: &Arc<dyn Network>) -> anyhow::Result<Channel> {
    Ok(net::connect_lazily(&endpoint(address, KEEP_ALIVE)?, network))
}

fn endpoint(address: &str, keep_alive: Duration) -> anyhow::Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| anyhow!("'{address}' is not an address; expected host:port"))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(keep_alive)
        .keep_alive_timeout(keep_alive))
}

async fn channel_kept_alive(address: &str, keep_alive: Duration) -> anyhow::Result<Channel> {
    let address = address.strip_prefix("http://").unwrap_or(address).trim_end_matches('/');
    if !address.contains(':') {
        bail!("'{address}' is not an address; expected host:port, such as 127.0.0.1:6123");
    }
    let channel = net::connect(&endpoint(address, keep_alive)?, &network().await?).await;
    channel.map_err(|error| {
        anyhow!(error).context(format!(
            "cannot reach the coordinator at {address}: start one with `weir coordinator`, \
             or name another with -m"
        ))
    })
}

/// A request that says who orders, as `user@machine`: the events of the job name it. Nobody checks it.
pub fn signed<T>(request: T) -> tonic::Request<T> {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let user = user.as_deref().filter(|user| !user.is_empty()).unwrap_or("somebody");
    let name = machine.map_or_else(|| user.to_owned(), |machine| format!("{user}@{}", machine.trim()));
    let mut request = tonic::Request::new(request);
    // Names with letters that a header cannot have are left out.
    if let Ok(name) = name.parse() {
        request.metadata_mut().insert(weir_proto::CLIENT_NAME, name);
    }
    request
}

/// The error for a request that the coordinator refused.
pub fn refused(status: &tonic::Status) -> anyhow::Error {
    match net::reason(status) {
        message if message.is_empty() => anyhow!("the coordinator answers {}", status.code()),
        message => anyhow!("{message}"),
    }
}

#[cfg(test)]
mod tests {
    use weir_proto::v1;

    use super::*;

    #[tokio::test]
    async fn host_or_port_alone_is_no_address() {
        for address in ["localhost", "6123"] {
            let error = channel(address).await.expect_err("a part is missing");
            assert!(error.to_string().contains("expected host:port"), "{error}");
        }
    }

    /// `weir worker drain --timeout` once waited until TCP gave up: about 15 minutes.
    #[tokio::test]
    async fn coordinator_that_is_silent_is_noticed() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = silent.local_addr().expect("an address").to_string();
        let channel = channel_kept_alive(&address, Duration::from_millis(50)).await.expect("connect");
        let _accepted = silent.accept().await.expect("a connection");
        let asked = JobServiceClient::new(channel).get_cluster(v1::GetClusterRequest {}).await;
        asked.expect_err("nobody answers");
    }
}
