//! Makes connections to PostgreSQL: a client for statements, or a bare socket for the replication protocol.

use std::io;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use bytes::BytesMut;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_postgres::{Client, Config, config};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::TlsConnector;
use weir_connector_api::{OperatorError, Result};

use crate::failure::is_passing_io;
use crate::{Server, SslMode, failure, refused, tls, unreachable};

/// The pause between probes of a silent connection. Three without an answer end it.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How long a dropped connection may take to say goodbye. The server logs those that do not.
const CLOSING: Duration = Duration::from_secs(1);

/// A client. Dropping it closes its socket soon, also when a request is under way.
#[derive(Debug)]
pub struct Connection {
    client: Client,
    /// The driver hears when it is dropped.
    _in_use: oneshot::Sender<()>,
}

/// A socket, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for T {}

impl Server {
    /// Connects and logs in.
    ///
    /// **Errors**: `database-unreachable`, which may pass, or `database-refused`.
    pub async fn connect(&self) -> Result<Connection> {
        self.in_time(async {
            let mut config = Config::new();
            config.user(&self.user).dbname(&self.database).port(self.port).application_name("weir");
            config.keepalives_idle(KEEPALIVE).keepalives_interval(KEEPALIVE).keepalives_retries(3);
            config.ssl_mode(match self.ssl_mode {
                SslMode::Disable => config::SslMode::Disable,
                SslMode::Prefer => config::SslMode::Prefer,
                _ => config::SslMode::Require,
            });
            if let Some(password) = self.look_up_password()? {
                config.password(password);
            }
            let tls = MakeRustlsConnect::new(tls::config(self)?);
            let mut error = unreachable(format!("{self} has no address"));
            for address in self.addresses().await? {
                match config.clone().host(self.bare_host()).hostaddr(address.ip()).connect(tls.clone()).await
                {
                    Ok((client, mut driver)) => {
                        let (tx, dropped) = oneshot::channel();
                        // The client's next request reports why the driver has ended.
                        tokio::spawn(async move {
                            tokio::select! {
                                _ = &mut driver => {}
                                _ = dropped => drop(tokio::time::timeout(CLOSING, driver).await),
                            }
                        });
                        return Ok(Connection { client, _in_use: tx });
                    }
                    Err(failed) => error = self.connect_failure(failed).await,
                }
                if error.code == crate::REFUSED {
                    break;
                }
            }
            Err(error)
        })
        .await
    }

    /// The client's errors do not tell a failure of TLS from others, so a bare socket finds that out.
    async fn connect_failure(&self, failed: tokio_postgres::Error) -> OperatorError {
        let may_be_tls = self.ssl_mode != SslMode::Disable && failed.as_db_error().is_none();
        let error = failure(format!("connect to {self} as '{}'", self.user), failed);
        if !may_be_tls || error.code != crate::REFUSED {
            return error;
        }
        self.open_socket().await.err().filter(|of_tls| of_tls.code == crate::REFUSED).unwrap_or(error)
    }

    /// Opens a socket and negotiates TLS. The caller sends the startup message.
    ///
    /// **Errors**: as [`Server::connect`].
    pub async fn open_socket(&self) -> Result<Box<dyn Socket>> {
        let failed = |error: io::Error| {
            if is_passing_io(&error) {
                unreachable(format!("cannot connect to {self}")).because(error)
            } else {
                self.unverified(error)
            }
        };
        self.in_time(async {
            let mut socket = TcpStream::connect(&self.addresses().await?[..]).await.map_err(failed)?;
            socket.set_nodelay(true).map_err(failed)?;
            if self.ssl_mode == SslMode::Disable {
                return Ok(Box::new(socket) as Box<dyn Socket>);
            }
            let mut request = BytesMut::new();
            postgres_protocol::message::frontend::ssl_request(&mut request);
            socket.write_all(&request).await.map_err(failed)?;
            match socket.read_u8().await.map_err(failed)? {
                b'S' => {}
                b'N' if self.ssl_mode == SslMode::Prefer => return Ok(Box::new(socket) as _),
                b'N' => return Err(self.lacks_tls()),
                _ => return Err(unreachable(format!("{self} did not answer the request for TLS"))),
            }
            let name = ServerName::try_from(self.bare_host().to_owned())
                .map_err(|_| refused(format!("'{}' is no name that a certificate can have", self.host)))?;
            let connector = TlsConnector::from(std::sync::Arc::new(tls::config(self)?));
            Ok(Box::new(connector.connect(name, socket).await.map_err(failed)?) as _)
        })
        .await
    }
}

impl Deref for Connection {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client
    }
}
