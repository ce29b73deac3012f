//! The network of this process: with certificates when arguments or environment name them. Every command
//! that talks to a cluster takes it from here. `weir local` never calls [`configure`]: its cluster is this
//! process.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::bail;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use weir::gateway::Exposure;
pub use weir_client::connection::network as of_process;
use weir_client::connection::{self, tls};
use weir_proto::net::{Network, Tcp, TrustedTcp};
use weir_proto::tls::{TlsFiles, UncertifiedTls};

use crate::arguments::{ListenOptions, TlsOptions};

/// Most HTTP connections of a process that runs jobs or coordinates them. Strangers may open them.
pub(crate) const HTTP_CONNECTIONS_MAX: u64 = 1024;
/// The same for `weir gateway`, which does nothing else.
pub(crate) const GATEWAY_CONNECTIONS_MAX: u64 = 8192;

/// Takes the files from the arguments, and what is missing there from the environment. A client with a token
/// needs no certificate of its own.
///
/// **Errors**: some are named, and others not.
pub(crate) fn configure(options: &TlsOptions, token: Option<&str>) -> anyhow::Result<()> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    token.map(connection::use_token).transpose()?;
    match (completed(options, variable), token) {
        (TlsOptions { tls_cert: None, tls_key: None, tls_ca: Some(ca), tls_server_name }, Some(_)) => {
            connection::use_uncertified_tls(UncertifiedTls::open(&ca, tls_server_name)?);
        }
        _ => files(options, variable)?.into_iter().for_each(connection::use_tls),
    }
    Ok(())
}

/// The arguments, with what is missing there from the environment.
fn completed(options: &TlsOptions, variable: impl Fn(&str) -> Option<PathBuf>) -> TlsOptions {
    let TlsOptions { tls_cert, tls_key, tls_ca, tls_server_name } = options.clone();
    TlsOptions {
        tls_cert: tls_cert.or_else(|| variable("WEIR_TLS_CERT")),
        tls_key: tls_key.or_else(|| variable("WEIR_TLS_KEY")),
        tls_ca: tls_ca.or_else(|| variable("WEIR_TLS_CA")),
        tls_server_name: tls_server_name
            .or_else(|| variable("WEIR_TLS_SERVER_NAME").map(|name| name.to_string_lossy().into_owned())),
    }
}

fn files(
    options: &TlsOptions,
    variable: impl Fn(&str) -> Option<PathBuf>,
) -> anyhow::Result<Option<TlsFiles>> {
    let TlsOptions { tls_cert: certificate, tls_key: key, tls_ca: authorities, tls_server_name } =
        completed(options, variable);
    let is_named = [("--tls-cert", &certificate), ("--tls-key", &key), ("--tls-ca", &authorities)];
    let missing: Vec<&str> =
        is_named.iter().filter(|(_, file)| file.is_none()).map(|(flag, _)| *flag).collect();
    match (certificate, key, authorities) {
        (Some(certificate), Some(key), Some(authorities)) => {
            Ok(Some(TlsFiles { certificate, key, authorities, server_name: tls_server_name }))
        }
        (None, None, None) => Ok(None),
        _ => {
            bail!("TLS needs a certificate, its key and the authorities: give {} too", missing.join(" and "))
        }
    }
}

/// The networks of a coordinator or worker.
#[derive(Debug)]
pub struct ServerNetworks {
    /// To its cluster.
    pub cluster: Arc<dyn Network>,
    /// For `/metrics` and `/healthz`.
    pub http: Arc<dyn Network>,
    /// How addresses of those begin.
    pub scheme: &'static str,
    /// Who may use the web UI and REST there.
    pub exposure: Exposure,
}

/// The networks of a coordinator or worker. From now on its certificate is watched.
///
/// **Errors**: files that cannot be used, or arguments that contradict each other.
pub async fn of_server(options: ListenOptions) -> anyhow::Result<ServerNetworks> {
    allow_connections(HTTP_CONNECTIONS_MAX);
    let trusted = |is_trusted| match is_trusted {
        true => Arc::new(TrustedTcp) as Arc<dyn Network>,
        false => Arc::new(Tcp),
    };
    let ListenOptions { insecure_network, plain_http } = options;
    let Some(tls) = tls().await? else {
        let (cluster, http) = (trusted(insecure_network), trusted(insecure_network || plain_http));
        let exposure =
            if plain_http && !insecure_network { Exposure::MetricsOnly } else { Exposure::Trusted };
        return Ok(ServerNetworks { cluster, http, scheme: "http", exposure });
    };
    if insecure_network {
        bail!(
            "--insecure-network is for networks without TLS, and there are certificates: leave one of \
             them out"
        );
    }
    tls.check_node()?;
    // Shows when the certificate expires.
    weir_worker::install_recorder();
    tokio::spawn(tls.watch());
    let cluster = Arc::new(tls.clone());
    Ok(match plain_http {
        true => {
            ServerNetworks { cluster, http: trusted(true), scheme: "http", exposure: Exposure::MetricsOnly }
        }
        false => ServerNetworks {
            cluster,
            http: Arc::new(tls.for_http()),
            scheme: "https",
            exposure: Exposure::Tls,
        },
    })
}

/// Lets this process have so many HTTP connections, as far as a quarter of its files suffice. Each request
/// that pushes rows holds one while it waits.
pub(crate) fn allow_connections(wanted: u64) {
    allow_files();
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(files, _)| files);
    weir_proto::net::allow_http_connections(wanted.min(files / 4) as usize);
}

/// Lets this process open as many files as the system permits. Many shells give 1024, as many as strangers
/// may have connections, and a coordinator that cannot open its log ends.
fn allow_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::warn!("keeps its limit of open files: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_win_over_the_environment() {
        let environment = |name: &str| (name != "WEIR_TLS_CERT").then(|| PathBuf::from(name));
        let certificate = |tls_cert: Option<&str>| {
            let options = TlsOptions { tls_cert: tls_cert.map(PathBuf::from), ..TlsOptions::default() };
            files(&options, environment).map(|files| files.expect("there are some"))
        };
        let read = certificate(Some("own.pem")).expect("is complete");
        assert_eq!(read.certificate, PathBuf::from("own.pem"));
        assert_eq!(read.server_name.as_deref(), Some("WEIR_TLS_SERVER_NAME"));
        let error = certificate(None).expect_err("is incomplete").to_string();
        assert!(error.ends_with("give --tls-cert too"), "{error}");
        assert_eq!(files(&TlsOptions::default(), |_| None).expect("is complete"), None);
    }
}
