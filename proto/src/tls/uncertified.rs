//! The network of a client that has a token and no certificate: it checks the server's certificate, and shows
//! none.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncBufReadExt;
use tokio_rustls::TlsConnector;
use tonic::codegen::BoxFuture;

use super::credentials::{TlsError, certificates};
use crate::net::{Connection, Listener, Network, dial};
use crate::peer::expected_name;

/// Connections with TLS and without a certificate of this process. Cheap to clone.
#[derive(Clone, Debug)]
pub struct UncertifiedTls {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl UncertifiedTls {
    /// Reads the authorities. `server_name` is that of [`TlsFiles`](super::TlsFiles).
    ///
    /// **Errors**: the file cannot be used.
    pub fn open(authorities: &Path, server_name: Option<String>) -> Result<UncertifiedTls, TlsError> {
        let path = authorities.to_owned();
        let pem = std::fs::read(&path).map_err(|error| TlsError::Unreadable {
            path: path.clone(),
            flag: "--tls-ca",
            reason: error.to_string(),
        })?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&path, &pem)?);
        let builder =
            ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let builder = builder.with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(|error| TlsError::Wrong { path, problem: error.to_string() })?;
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(UncertifiedTls { config: Arc::new(config), server_name })
    }
}

impl Network for UncertifiedTls {
    fn listen(&self, _address: SocketAddr) -> BoxFuture<Listener, io::Error> {
        Box::pin(std::future::ready(Err(io::Error::other("a server needs --tls-cert and --tls-key"))))
    }

    fn connect(&self, address: String) -> BoxFuture<Connection, io::Error> {
        let UncertifiedTls { config, server_name } = self.clone();
        Box::pin(async move {
            let name = expected_name(&address, server_name.as_deref()).map_err(io::Error::other)?;
            let mut stream = TlsConnector::from(config).connect(name, dial(&address).await?).await?;
            // A server that demands a certificate says so after the handshake.
            if !stream.fill_buf().await.is_ok_and(|first| !first.is_empty()) {
                return Err(io::Error::other(format!(
                    "{address} demands a certificate: only a coordinator with --allow-token-clients takes a \
                     token in its place"
                )));
            }
            Ok(Connection::new(stream))
        })
    }
}
