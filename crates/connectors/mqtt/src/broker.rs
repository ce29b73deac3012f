//! The way to a broker: an address that jobs may reach, TLS, and a login with secrets as they are now.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rumqttc::v5::mqttbytes::v5::Login;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::Url;
use weir_connector_api::places::Endpoint;
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::hosts::{self, HostError};
use weir_connector_kit::guard::private;
use weir_connector_kit::secret;
use weir_core::Settings;
use weir_core::address::Reach;

use crate::options::SOURCE;
use crate::{SETUP, UNAVAILABLE};

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// It holds no secret.
#[derive(Clone, Debug)]
pub struct Broker {
    host: String,
    port: u16,
    has_tls: bool,
    user: Option<String>,
    password: Option<String>,
    certificate: Option<String>,
    client_certificate: Option<String>,
    client_key: Option<String>,
    pub keep_alive: Duration,
}

impl fmt::Display for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The host, the port, and whether it has TLS.
fn parse_url(url: &str) -> Option<(String, u16, bool)> {
    let url = Url::parse(url).ok()?;
    let (default_port, has_tls) = match url.scheme() {
        "mqtt" | "tcp" => (1883, false),
        "mqtts" | "ssl" => (8883, true),
        _ => return None,
    };
    let has_login = !url.username().is_empty() || url.password().is_some();
    let has_more = url.path().len() > 1 || url.query().is_some() || url.fragment().is_some();
    let host = url.host_str().filter(|_| !has_login && !has_more)?;
    Some((host.to_owned(), url.port().unwrap_or(default_port), has_tls))
}

fn refused(message: String) -> OperatorError {
    OperatorError::user(SETUP, message)
}

impl Broker {
    /// `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<Broker> {
        let refuse = |field: &str, is_wrong: bool, reason: &str| {
            if is_wrong && settings.has(field) {
                settings.problem(field, reason);
            }
        };
        let url = parse_url(&settings.required_text("url"));
        refuse("url", url.is_none(), "expected mqtt://HOST:PORT or mqtts://HOST:PORT, without login or path");
        let (host, port, has_tls) = url?;
        let broker = Broker {
            host,
            port,
            has_tls,
            user: settings.text("user"),
            password: settings.text("password"),
            certificate: settings.text("certificate"),
            client_certificate: settings.text("client_certificate"),
            client_key: settings.text("client_key"),
            keep_alive: SOURCE.on(settings).value("keep_alive"),
        };
        let is_plain = broker.password.as_ref().is_some_and(|password| !password.starts_with("${"));
        refuse("password", is_plain, "job graphs are stored and shown: write ${env:NAME} or ${file:PATH}");
        refuse("certificate", !has_tls, "is for mqtts://");
        refuse("client_certificate", !has_tls, "is for mqtts://");
        refuse("client_certificate", broker.client_key.is_none(), "needs 'client_key'");
        refuse("client_key", broker.client_certificate.is_none(), "needs 'client_certificate'");
        let is_in_range = (1..=u16::MAX.into()).contains(&broker.keep_alive.as_secs());
        refuse("keep_alive", !is_in_range, "expected 1 s to 18 h");
        Some(broker)
    }

    pub fn endpoint(&self) -> Option<Endpoint> {
        Endpoint::parse(&self.host, self.port)
    }

    /// The error of a connection that another try may cure.
    pub fn unavailable(&self, reason: impl fmt::Display) -> OperatorError {
        OperatorError::external(UNAVAILABLE, format!("no connection to the broker at {self}: {reason}"))
    }

    pub fn login(&self) -> Result<Option<Login>> {
        let look_up = |reference: &str| {
            let inner = reference.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
            secret::look_up(inner.unwrap_or_default())
                .map_err(|reason| refused(format!("the secret '{reference}' cannot be read: {reason}")))
        };
        let password = self.password.as_deref().map(look_up).transpose()?.unwrap_or_default();
        let user = self.user.clone().unwrap_or_default();
        if user.len().max(password.len()) > u16::MAX.into() {
            return Err(refused("'user' and 'password' may have at most 65,535 bytes".to_owned()));
        }
        Ok((!user.is_empty() || !password.is_empty()).then(|| Login::new(user, password)))
    }

    pub async fn dial(&self) -> Result<Box<dyn Stream>> {
        let tls = self.has_tls.then(|| self.tls()).transpose()?;
        let guard = hosts::guard(Reach::Private).map_err(refused)?;
        let addresses = hosts::resolve(&guard, &self.host, self.port).await.map_err(|error| match error {
            HostError::Unknown(reason) => self.unavailable(reason),
            HostError::Refused(reason) => refused(format!("the broker at {self} is not allowed: {reason}")),
        })?;
        let stream = TcpStream::connect(&addresses[..]).await.map_err(|error| self.unavailable(error))?;
        stream.set_nodelay(true).map_err(|error| self.unavailable(error))?;
        let Some(tls) = tls else { return Ok(Box::new(stream)) };
        let name = ServerName::try_from(self.host.trim_matches(['[', ']']).to_owned())
            .map_err(|_| refused(format!("no certificate can have the name '{}'", self.host)))?;
        let secured = TlsConnector::from(Arc::new(tls)).connect(name, stream).await;
        Ok(Box::new(secured.map_err(|error| self.unavailable(format!("TLS has failed: {error}")))?))
    }

    fn tls(&self) -> Result<ClientConfig> {
        let read = |path: &String| {
            private::read_key(path).map_err(|error| refused(format!("'{path}' cannot be read: {error}")))
        };
        let certificates = |pem: Vec<u8>| Vec::from_iter(CertificateDer::pem_slice_iter(&pem).flatten());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.certificate {
            Some(path) => certificates(read(path)?),
            None => rustls_native_certs::load_native_certs().certs,
        });
        if roots.is_empty() {
            return Err(refused(format!("no authority is known for {self}: give 'certificate' a PEM file")));
        }
        let builder =
            ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()
                .map_err(|error| OperatorError::internal("TLS has no versions").because(error))?
                .with_root_certificates(roots);
        let (Some(certificate), Some(key)) = (&self.client_certificate, &self.client_key) else {
            return Ok(builder.with_no_client_auth());
        };
        let private_key = PrivateKeyDer::from_pem_slice(&read(key)?)
            .map_err(|_| refused(format!("'{key}' has no private key in PEM without a passphrase")))?;
        builder
            .with_client_auth_cert(certificates(read(certificate)?), private_key)
            .map_err(|error| refused(format!("'{certificate}' and '{key}' are no pair: {error}")))
    }
}
