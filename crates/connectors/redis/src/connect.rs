//! Makes connections for sinks and lookups: to addresses that jobs may reach, with secrets and keys as they
//! are now, and to the primary that Sentinels name.
//!
//! **Source**: <https://redis.io/docs/latest/develop/reference/sentinel-clients/>

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use redis::aio::MultiplexedConnection;
use redis::io::AsyncDNSResolver;
use redis::{
    AsyncConnectionConfig, Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, ErrorKind,
    IntoConnectionInfo, RedisError, RedisFuture, TlsCertificates, Value,
};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::hosts::{self, HostError};
use weir_connector_kit::guard::private;
use weir_core::address::{AddressGuard, Reach};

use crate::failure::{Failure, NOT_ALLOWED, REFUSED};
use crate::sink_settings::{Address, shown};

/// Which Sentinel to believe. After a failover some still name the old primary, and so does that itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Believe {
    /// The first that names a primary. For those who ask again later.
    Fastest,
    /// Of all that answer in time, the one with the latest configuration; none during a failover.
    Latest,
}

/// What a Sentinel says.
struct Opinion {
    primary: ConnectionInfo,
    /// Grows with each failover. Only asked for with [`Believe::Latest`], as is the next.
    epoch: u64,
    is_failing_over: bool,
}

/// Connects to the server of an address. `answer_timeout` is the longest wait for each answer after that.
pub async fn connect(
    address: &Address,
    believe: Believe,
    answer_timeout: Option<Duration>,
) -> Result<MultiplexedConnection, Failure> {
    let guard = hosts::guard(Reach::Private).map_err(|reason| OperatorError::user(REFUSED, reason))?;
    Dialer { address, believe, guard, answer_timeout }.connect().await
}

struct Dialer<'a> {
    address: &'a Address,
    believe: Believe,
    guard: AddressGuard,
    answer_timeout: Option<Duration>,
}

impl Dialer<'_> {
    async fn connect(&self) -> Result<MultiplexedConnection, Failure> {
        let Address { url, user, password, sentinels, .. } = self.address;
        let server = with_login(url, user, password)?;
        if sentinels.is_empty() {
            return self.open(shown(url), server, self.answer_timeout).await;
        }
        if self.believe == Believe::Latest {
            return self.open_primary(self.ask_all(&server).await?).await;
        }
        // All at once: a Sentinel that hangs must not use up the time of a lookup.
        let (mut tries, server) = (FuturesUnordered::new(), &server);
        for sentinel in sentinels {
            tries.push(async move { Ok(self.open_primary(self.ask(sentinel, server).await?.primary).await) });
        }
        let mut failure = None;
        while let Some(tried) = tries.next().await {
            match tried {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(refusal @ (Failure::Login(_) | Failure::Lasting(_)))) => return Err(refusal),
                // A Sentinel that is down may know better than one that refuses.
                _ if matches!(failure, Some(Failure::Passing(_))) => {}
                Ok(Err(failed)) | Err(failed) => failure = Some(failed),
            }
        }
        Err(failure.unwrap_or_else(|| OperatorError::internal("no Sentinel was asked").into()))
    }

    /// The primary of the latest configuration.
    async fn ask_all(&self, server: &ConnectionInfo) -> Result<ConnectionInfo, Failure> {
        let questions: Vec<_> = self.address.sentinels.iter().map(|url| self.ask(url, server)).collect();
        let (mut opinions, mut failure) = (Vec::new(), None);
        for answer in join_all(questions).await {
            match answer {
                Ok(opinion) => opinions.push(opinion),
                Err(_) if matches!(failure, Some(Failure::Passing(_))) => {}
                Err(failed) => failure = Some(failed),
            }
        }
        let Some(latest) = opinions.iter().max_by_key(|opinion| opinion.epoch) else {
            return Err(failure.unwrap_or_else(|| OperatorError::internal("no Sentinel was asked").into()));
        };
        let named = latest.primary.addr();
        if opinions.iter().any(|opinion| opinion.is_failing_over) {
            return Err(Failure::Passing((ErrorKind::Io, "a failover is in progress").into()));
        }
        match opinions.iter().find(|other| other.epoch == latest.epoch && other.primary.addr() != named) {
            Some(other) => {
                let both = format!("{named} and {}", other.primary.addr());
                Err(Failure::Passing((ErrorKind::Io, "the Sentinels name different primaries", both).into()))
            }
            None => Ok(latest.primary.clone()),
        }
    }

    /// Asks a Sentinel for the primary whose name is the host of `server`.
    async fn ask(&self, url: &str, server: &ConnectionInfo) -> Result<Opinion, Failure> {
        let (mut addr, address) = (server.addr().clone(), self.address);
        let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) = &mut addr else {
            return Err(OperatorError::internal("the address of a primary was not checked").into());
        };
        let sentinel = with_login(url, &address.sentinel_user, &address.sentinel_password)?;
        let url = shown(url);
        let mut sentinel = self.open(url, sentinel, Some(address.timeout)).await?;
        // Before the address, which a failover that ends in between would leave out of date.
        let mut state = Ok(BTreeMap::<String, String>::new());
        if self.believe == Believe::Latest {
            let question = redis::cmd("SENTINEL").arg("MASTER").arg(&*host).take();
            state = question.query_async(&mut sentinel).await;
        }
        let question = redis::cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&*host).take();
        let named: Option<(String, u16)> =
            question.query_async(&mut sentinel).await.map_err(|error| Failure::of(url, error))?;
        (*host, *port) = named.ok_or_else(|| {
            let message = format!(
                "the Sentinel at {url} knows no primary '{host}': give 'url' the name from 'sentinel \
                 monitor' as its host"
            );
            OperatorError::user(REFUSED, message)
        })?;
        let state = state.map_err(|error| Failure::of(url, error))?;
        Ok(Opinion {
            primary: server.clone().set_addr(addr),
            epoch: state.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            is_failing_over: state.get("flags").is_some_and(|flags| flags.contains("failover_in_progress")),
        })
    }

    async fn open_primary(&self, server: ConnectionInfo) -> Result<MultiplexedConnection, Failure> {
        let name = format!("{} ({})", shown(&self.address.url), server.addr());
        let mut connection = self.open(&name, server, self.answer_timeout).await?;
        // The Sentinel may not have heard of a failover yet.
        let role: Vec<Value> = redis::cmd("ROLE")
            .query_async(&mut connection)
            .await
            .map_err(|error| Failure::of(&name, error))?;
        match role.first() {
            Some(Value::BulkString(role)) if role == b"master" => Ok(connection),
            _ => Err(Failure::Passing((ErrorKind::Io, "a Sentinel names a replica", name).into())),
        }
    }

    async fn open(
        &self,
        name: &str,
        server: ConnectionInfo,
        answer_timeout: Option<Duration>,
    ) -> Result<MultiplexedConnection, Failure> {
        let client = match server.addr() {
            ConnectionAddr::TcpTls { .. } => Client::build_with_tls(server, certificates(self.address)?),
            _ => Client::open(server),
        };
        let client = client.map_err(|error| {
            let message =
                format!("cannot use Redis at {name}: check that certificates and key are PEM files");
            OperatorError::user(REFUSED, message).because(error)
        })?;
        let config = AsyncConnectionConfig::new()
            .set_dns_resolver(GuardedNames(self.guard.clone()))
            .set_connection_timeout(Some(self.address.timeout))
            .set_response_timeout(answer_timeout);
        let connection = client.get_multiplexed_async_connection_with_config(&config).await;
        connection.map_err(|error| Failure::of(name, error))
    }
}

/// Resolves names to the addresses that a guard allows.
struct GuardedNames(AddressGuard);

impl AsyncDNSResolver for GuardedNames {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        host: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(async move {
            match hosts::resolve(&self.0, host, port).await {
                Ok(allowed) => Ok(Box::new(allowed.into_iter()) as Box<dyn Iterator<Item = _> + Send>),
                Err(HostError::Unknown(reason)) => Err(std::io::Error::other(reason).into()),
                Err(HostError::Refused(reason)) => {
                    Err((ErrorKind::InvalidClientConfig, NOT_ALLOWED, reason).into())
                }
            }
        })
    }
}

fn with_login(url: &str, user: &Option<String>, password: &Option<String>) -> Result<ConnectionInfo> {
    let server = url.into_connection_info().map_err(|error: RedisError| {
        OperatorError::user(REFUSED, format!("the address {} cannot be read", shown(url))).because(error)
    })?;
    let mut settings = server.redis_settings().clone();
    if let Some(user) = user {
        settings = settings.set_username(user);
    }
    if let Some(password) = password {
        settings = settings.set_password(secret(password)?);
    }
    Ok(server.set_redis_settings(settings))
}

fn certificates(address: &Address) -> Result<TlsCertificates> {
    let read = |setting: &str, path: &Option<String>| {
        let read = path.as_deref().map(|path| {
            private::read_key(path).map_err(|error| {
                OperatorError::user(REFUSED, format!("the {setting} '{path}' cannot be read")).because(error)
            })
        });
        read.transpose()
    };
    let own = read("client_certificate", &address.client_certificate)?;
    let own = own.zip(read("client_key", &address.client_key)?);
    Ok(TlsCertificates {
        client_tls: own.map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key }),
        root_cert: read("certificate", &address.certificate)?,
    })
}

/// Looks up `${env:NAME}` or `${file:PATH}`.
fn secret(reference: &str) -> Result<String> {
    let missing = |reason: String| {
        OperatorError::user(REFUSED, format!("the secret '{reference}' cannot be read: {reason}"))
    };
    let inner = reference.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')).unwrap_or_default();
    weir_connector_kit::secret::look_up(inner).map_err(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The guard of webhooks stands in, since it refuses the test's own listener.
    #[tokio::test]
    async fn refused_address_gets_no_connection_and_is_not_waited_for() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("listens");
        listener.set_nonblocking(true).expect("sets");
        let url = format!("redis://{}", listener.local_addr().expect("has an address"));
        for sentinels in [Vec::new(), vec![url.clone()]] {
            let timeout = Duration::from_secs(5);
            let address = Address { url: url.clone(), sentinels, timeout, ..Address::default() };
            let guard = AddressGuard::new(Reach::Public, "").expect("no networks");
            let dialer = Dialer { address: &address, believe: Believe::Fastest, guard, answer_timeout: None };
            let failure = dialer.connect().await.err();
            assert!(matches!(failure, Some(Failure::Lasting(error)) if error.message.contains("can allow")));
            assert!(listener.accept().is_err());
        }
    }
}
