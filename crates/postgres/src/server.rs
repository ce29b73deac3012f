//! The settings by which a database server is reached, and the guards on its host and its secrets.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weir_connector_api::places::{DataSet, Destination, Endpoint, Places};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::hosts::{self, HostError};
use weir_connector_kit::guard::private;
use weir_connector_kit::secret;
use weir_connector_spec::Kind;
use weir_core::Settings;
use weir_core::address::Reach;

use crate::{TableName, refused, unreachable};

/// Whether a connection is encrypted, and what is checked. The modes are those of libpq.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS if the server offers it. The certificate is checked only against a given root certificate.
    Prefer,
    /// TLS. The certificate is checked only against a given root certificate.
    Require,
    /// TLS, with a certificate that the authority has signed.
    VerifyCa,
    /// TLS, with a certificate that the authority has signed for this host.
    #[default]
    VerifyFull,
}

impl SslMode {
    /// The names of all modes.
    pub const NAMES: &[&str] = &["disable", "prefer", "require", "verify-ca", "verify-full"];

    /// The mode of a name, in any case.
    pub fn parse(name: &str) -> Option<SslMode> {
        let all = [Self::Disable, Self::Prefer, Self::Require, Self::VerifyCa, Self::VerifyFull];
        Self::NAMES.iter().position(|known| known.eq_ignore_ascii_case(name)).map(|index| all[index])
    }

    /// The mode if none is given. Only the host's spelling counts: whoever can forge the server can also
    /// forge what its name resolves to.
    pub fn default_for(host: &str) -> SslMode {
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || address.is_ok_and(|address| address.to_canonical().is_loopback());
        if is_loopback { SslMode::Prefer } else { SslMode::VerifyFull }
    }
}

/// What a connector calls its settings for TLS, so that an error can name them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TlsNames {
    /// The setting for the authority.
    pub certificate: &'static str,
    /// That setting in SQL.
    pub sql_certificate: &'static str,
    /// The setting `ssl_mode` in SQL.
    pub sql_mode: &'static str,
}

impl Default for TlsNames {
    fn default() -> Self {
        TlsNames { certificate: "certificate", sql_certificate: "certificate", sql_mode: "ssl-mode" }
    }
}

/// A database and the way to it. It holds no secret.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Server {
    /// A name or an address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The database.
    pub database: String,
    /// The user.
    pub user: String,
    /// A reference to the password; see [`is_reference`].
    pub password: Option<String>,
    /// Whether and how TLS is used.
    pub ssl_mode: SslMode,
    /// A PEM file with the server's authority; by default those of the system.
    pub root_certificate: Option<String>,
    /// The names of the settings for TLS.
    pub tls_names: TlsNames,
    /// The longest wait for a connection, with its login.
    pub connect_timeout: Duration,
}

/// Whether a text is `${env:NAME}` or `${file:PATH}`, and so no secret itself.
pub fn is_reference(text: &str) -> bool {
    (text.starts_with("${env:") || text.starts_with("${file:")) && text.ends_with('}')
}

impl Server {
    /// Reads the settings of a CDC source, and records their problems.
    pub fn of_source(kind: &Kind, settings: &Settings<'_>, tls_names: TlsNames) -> Server {
        let own = kind.on(settings);
        let password: Option<String> = own.get("password");
        if password.as_deref().is_some_and(|password| !is_reference(password)) {
            let reason = "would be stored with the job: write a reference, ${env:NAME} or ${file:PATH}";
            settings.problem("password", reason);
        }
        let host: String = own.value("hostname");
        let ssl_mode = own.get::<&str>("ssl_mode").and_then(SslMode::parse);
        Server {
            ssl_mode: ssl_mode.unwrap_or(SslMode::default_for(&host)),
            host,
            port: own.value::<u32>("port") as u16,
            database: own.value("database_name"),
            user: own.value("username"),
            password,
            root_certificate: own.get(tls_names.certificate),
            tls_names,
            connect_timeout: own.value("connect_timeout"),
        }
    }

    /// The password as it is now.
    ///
    /// **Errors**: permanent; it is missing, or jobs may not use it.
    pub fn look_up_password(&self) -> Result<Option<String>> {
        let Some(reference) = &self.password else { return Ok(None) };
        if !is_reference(reference) {
            return Err(refused("the password is no reference: write ${env:NAME} or ${file:PATH}"));
        }
        let found = secret::look_up(&reference[2..reference.len() - 1]);
        found.map(Some).map_err(|why| refused(format!("the secret '{reference}' cannot be read: {why}")))
    }

    /// The addresses of the host that jobs may reach. Connections go to these, and not to the name again.
    ///
    /// **Errors**: the host has none, which may pass; or all are refused, which is permanent.
    pub async fn addresses(&self) -> Result<Vec<SocketAddr>> {
        let guard = hosts::guard(Reach::Private).map_err(refused)?;
        hosts::resolve(&guard, &self.host, self.port).await.map_err(|error| match error {
            HostError::Unknown(reason) => unreachable(reason),
            HostError::Refused(reason) => refused(reason),
        })
    }

    /// The content of the file with the root certificate.
    ///
    /// **Errors**: permanent; it is missing, or jobs may not read it.
    pub fn read_root_certificate(&self) -> Result<Option<Vec<u8>>> {
        let read = |path: &str| {
            let failed =
                |error| refused(format!("the root certificate '{path}' cannot be read")).because(error);
            private::read_key(path).map_err(failed)
        };
        self.root_certificate.as_deref().map(read).transpose()
    }

    /// The error for a server without TLS.
    pub fn lacks_tls(&self) -> OperatorError {
        refused(format!(
            "{self} offers no TLS: turn it on there, or set '{}' ('ssl_mode' in a job file) to 'disable', \
             which sends everything in the clear",
            self.tls_names.sql_mode
        ))
    }

    /// The error for a server that has not proved who it is.
    pub fn unverified(&self, reason: impl fmt::Display) -> OperatorError {
        let TlsNames { certificate, sql_certificate, sql_mode } = self.tls_names;
        refused(format!(
            "cannot verify {self} ({reason}): use a host name that its certificate has, and name a PEM file \
             with its authority in '{sql_certificate}' ('{certificate}' in a job file); or set '{sql_mode}' \
             ('ssl_mode') to 'require' and name no file, which encrypts but accepts any server"
        ))
    }

    /// A table of this server as a data set. `setting` names the server.
    pub fn places(&self, setting: &str, (scheme, name): (&str, String)) -> Places {
        // In brackets, a port or a path within the host is not taken for one.
        let endpoint = Endpoint::parse(&format!("[{}]", self.bare_host()), self.port);
        Places::of([DataSet::at(scheme, endpoint.as_ref(), name)])
            .reaching(setting, [Destination::server(endpoint)])
    }

    /// The scheme and the name of a table of PostgreSQL. Jobs may spell one table in either case.
    pub fn data_set_name(&self, table: &TableName) -> (&'static str, String) {
        let table = format!("{}.{}", table.schema.as_deref().unwrap_or("public"), table.name);
        ("postgres", format!("{}.{}", self.database, table.to_ascii_lowercase()))
    }

    /// The host without the brackets of an IPv6 address.
    pub fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    /// Limits the making of a connection to [`Server::connect_timeout`].
    pub async fn in_time<T>(&self, connecting: impl Future<Output = Result<T>>) -> Result<T> {
        let limit = self.connect_timeout;
        let late = |_| unreachable(format!("cannot connect to {self}: no answer within {limit:?}"));
        tokio::time::timeout(limit, connecting).await.map_err(late)?
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.host, self.port, self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_but_loopback_is_verified_by_default() {
        for host in ["localhost", "LOCALHOST", "127.0.0.1", "127.8.0.2", "::1", "[::1]", "[::ffff:7f00:1]"] {
            assert_eq!(SslMode::default_for(host), SslMode::Prefer, "{host}");
        }
        for host in ["db", "localhost.invalid", "127.0.0.1.invalid", "192.0.2.1", "[2001:db8::1]", ""] {
            assert_eq!(SslMode::default_for(host), SslMode::VerifyFull, "{host}");
        }
    }
}
