//! The certificate, key and authorities of this process: read from their files, checked, and made into what
//! connections need. Everything that can be wrong with the files is found here, where their names are known;
//! the other side of a connection could only say `bad certificate`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chrono::DateTime;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use super::Callers;
use super::certificate::{Authorities, lost_names, validity};

/// The files of a process, in PEM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// Its certificate, and those between it and the authority.
    pub certificate: PathBuf,
    /// The key of the certificate.
    pub key: PathBuf,
    /// The authorities whose certificates are accepted.
    pub authorities: PathBuf,
    /// What the certificates of processes are for that are reached by an IP address. Without it they must
    /// have that address.
    pub server_name: Option<String>,
}

/// Why the files cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read '{}', the file of {flag}: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The argument that names it.
        flag: &'static str,
        /// Why.
        reason: String,
    },
    /// A file has something else than it should.
    #[error("'{}' {problem}", path.display())]
    Wrong {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what to do.
        problem: String,
    },
}

impl TlsError {
    /// Page in `docs/errors`.
    pub fn code(&self) -> &'static str {
        "tls-certificate"
    }
}

/// What the files held.
pub(super) type Contents = [Vec<u8>; 3];

/// Credentials that can be used.
pub(super) struct Credentials {
    /// From these bytes they were made.
    pub(super) contents: Contents,
    /// To connect to others.
    pub(super) client: Arc<ClientConfig>,
    /// For connections of others, who must show a certificate.
    pub(super) server: Arc<ServerConfig>,
    /// The same where a certificate is optional.
    pub(super) lenient: Arc<ServerConfig>,
    /// For `/metrics` and `/healthz`: everybody may see them.
    pub(super) http: Arc<ServerConfig>,
    /// Whether a coordinator or worker may use them.
    pub(super) is_node: bool,
    /// From when until when all certificates are valid, with that of the authority.
    pub(super) validity: (UnixTime, UnixTime),
    /// Who may sign the certificates of others.
    pub(super) authorities: Authorities,
    /// When the first authority has expired that is in the file, and counts no more.
    pub(super) expired: Option<UnixTime>,
    own: CertificateDer<'static>,
}

/// Without the key: all networks can be printed.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Credentials { is_node, validity, .. } = self;
        f.debug_struct("Credentials")
            .field("is_node", is_node)
            .field("validity", validity)
            .finish_non_exhaustive()
    }
}

impl TlsFiles {
    /// Reads the files.
    pub(super) async fn read(&self) -> Result<Contents, TlsError> {
        let read = async |path: &Path, flag| {
            tokio::fs::read(path).await.map_err(|error| TlsError::Unreadable {
                path: path.to_owned(),
                flag,
                reason: error.to_string(),
            })
        };
        Ok([
            read(&self.certificate, "--tls-cert").await?,
            read(&self.key, "--tls-key").await?,
            read(&self.authorities, "--tls-ca").await?,
        ])
    }

    /// Checks what the files hold now, to use it instead of the former credentials.
    ///
    /// **Errors**: with them, a coordinator or worker would no longer be one.
    pub(super) fn renew(
        &self,
        former: &Credentials,
        contents: Contents,
        clock: &Arc<dyn TimeProvider>,
    ) -> Result<Credentials, TlsError> {
        let new = self.check(contents, clock)?;
        if former.is_node && !new.is_node {
            return Err(self.no_node());
        }
        let (name, lost) = (self.certificate.display(), lost_names(&former.own, &new.own));
        if !lost.is_empty() {
            let lost = lost.join(", ");
            tracing::warn!(
                "the new certificate '{name}' is no longer for {lost}: nobody connects by that name"
            );
        }
        Ok(new)
    }

    /// Warns of an authority that counts no more.
    pub(super) fn tell_expired(&self, credentials: &Credentials) {
        if let Some(until) = credentials.expired {
            let (ca, until) = (self.authorities.display(), date(until));
            tracing::warn!(
                "'{ca}' has an authority that has expired on {until}, and counts no more: remove it"
            );
        }
    }

    /// The certificate is one for clients.
    pub(super) fn no_node(&self) -> TlsError {
        let problem = "is a certificate for clients: one of a coordinator or worker has the extended \
                       key usages serverAuth and clientAuth, and each authority between has both or none";
        wrong(&self.certificate, problem.to_owned())
    }

    /// The authorities of the file that are still valid, and when the first of the others has expired.
    fn authorities(
        &self,
        pem: &[u8],
        now: UnixTime,
        provider: &CryptoProvider,
    ) -> Result<(RootCertStore, Authorities, Option<UnixTime>), TlsError> {
        let (mut roots, mut expired) = (RootCertStore::empty(), None::<UnixTime>);
        let algorithms = provider.signature_verification_algorithms;
        let mut authorities = Authorities { algorithms, anchors: Vec::new() };
        for authority in certificates(&self.authorities, pem)? {
            // Very old ones have dates that cannot be read, and count for ever.
            let eternal = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
            let until = validity(&authority).map_or(eternal, |(_, until)| until);
            if until <= now {
                expired = Some(expired.map_or(until, |first| first.min(until)));
                continue;
            }
            roots.add(authority).map_err(|error| {
                wrong(&self.authorities, format!("has an authority that is none: {error}"))
            })?;
            authorities.anchors.extend(roots.roots.last().map(|anchor| (anchor.clone(), until)));
        }
        match expired {
            Some(until) if roots.is_empty() => {
                let problem = format!("has no valid authority: it has expired on {}", date(until));
                Err(wrong(&self.authorities, problem))
            }
            _ => Ok((roots, authorities, expired)),
        }
    }

    /// Checks what the files held.
    pub(super) fn check(
        &self,
        contents: Contents,
        clock: &Arc<dyn TimeProvider>,
    ) -> Result<Credentials, TlsError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let [certificate, key, authorities] = &contents;
        let chain = certificates(&self.certificate, certificate)?;
        let now = clock.current_time().unwrap_or(UnixTime::since_unix_epoch(Duration::ZERO));
        let (roots, authorities, expired) = self.authorities(authorities, now, &provider)?;
        let roots = Arc::new(roots);
        let key = self.key(key)?;
        let own = CertifiedKey::from_der(chain.clone(), key, &provider).map_err(|error| {
            let problem = format!("is not the key of '{}': {error}", self.certificate.display());
            wrong(&self.key, problem)
        })?;
        self.check_own(&chain, &roots, now, &provider)?;
        let unreadable = || wrong(&self.certificate, "has a certificate without dates".to_owned());
        let mut valid = validity(&chain[0]).ok_or_else(unreadable)?;
        for between in &chain[1..] {
            let (from, until) = validity(between).ok_or_else(unreadable)?;
            valid = (valid.0.max(from), valid.1.min(until));
        }
        if let Some(until) = authorities.vouch_for_client(&chain, now) {
            valid.1 = valid.1.min(until);
        }
        let is_node = authorities.is_node(&chain, now);
        let [client, server, lenient, http] = [&provider; 4].map(Arc::clone);
        let own = Arc::new(SingleCertAndKey::from(own));
        let impossible = |error: rustls::Error| wrong(&self.certificate, format!("cannot be used: {error}"));
        Ok(Credentials {
            client: Arc::new(to_others(client, clock, &roots, &own).map_err(impossible)?),
            server: Arc::new(
                from_others(server, clock, (Callers::Certified, &roots), &own).map_err(impossible)?,
            ),
            lenient: Arc::new(
                from_others(lenient, clock, (Callers::Strangers, &roots), &own).map_err(impossible)?,
            ),
            http: Arc::new(from_others(http, clock, (Callers::Http, &roots), &own).map_err(impossible)?),
            is_node,
            validity: valid,
            authorities,
            expired,
            own: chain[0].clone(),
            contents,
        })
    }

    fn key(&self, pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
        PrivateKeyDer::from_pem_slice(pem).map_err(|error| {
            let name = self.key.display();
            let is_encrypted = String::from_utf8_lossy(pem).contains("ENCRYPTED");
            let problem = match is_encrypted {
                true => format!("is encrypted: `openssl pkey -in '{name}' -out plain.key` decrypts it"),
                false => format!("has no private key in PEM: {error}"),
            };
            wrong(&self.key, problem)
        })
    }

    /// Would others of the cluster accept the certificate?
    fn check_own(
        &self,
        chain: &[CertificateDer<'static>],
        roots: &Arc<RootCertStore>,
        now: UnixTime,
        provider: &Arc<CryptoProvider>,
    ) -> Result<(), TlsError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
        let verifier = verifier.build().map_err(|error| {
            wrong(&self.authorities, format!("cannot be used to check certificates: {error}"))
        })?;
        match verifier.verify_client_cert(&chain[0], &chain[1..], now) {
            Ok(_) => Ok(()),
            Err(rustls::Error::InvalidCertificate(problem)) => {
                let ca = self.authorities.display();
                Err(wrong(&self.certificate, words(&problem, &format!("'{ca}', the file of --tls-ca"))))
            }
            Err(error) => Err(wrong(&self.certificate, format!("cannot be used: {error}"))),
        }
    }
}

/// What is wrong with a certificate, as the end of a sentence; `authorities` names those that are accepted.
pub(super) fn words(problem: &CertificateError, authorities: &str) -> String {
    match problem {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("has expired on {}: renew it", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}: look at the clocks of both machines", date(*not_before))
        }
        CertificateError::UnknownIssuer => format!("was not signed by an authority in {authorities}"),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "lacks an extended key usage: clients need clientAuth, coordinators and workers serverAuth too"
                .to_owned()
        }
        other => format!("cannot be used: {other}"),
    }
}

/// A moment, for people.
pub(super) fn date(time: UnixTime) -> String {
    let date = i64::try_from(time.as_secs()).ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    date.map_or_else(|| "some day".to_owned(), |date| date.format("%Y-%m-%d at %H:%M UTC").to_string())
}

fn wrong(path: &Path, problem: String) -> TlsError {
    TlsError::Wrong { path: path.to_owned(), problem }
}

/// The certificates of a file, at least one.
pub(super) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(wrong(path, "has no certificate in PEM (-----BEGIN CERTIFICATE-----)".to_owned())),
        Err(error) => Err(wrong(path, format!("has a certificate that cannot be read: {error}"))),
    }
}

// Both sides are this program, so nothing older than TLS 1.3 is spoken. Sessions are not resumed: connections
// live long, and a resumed one would not look at the certificates again.

fn to_others(
    provider: Arc<CryptoProvider>,
    clock: &Arc<dyn TimeProvider>,
    roots: &Arc<RootCertStore>,
    own: &Arc<SingleCertAndKey>,
) -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_details(provider, Arc::clone(clock));
    let builder = builder.with_protocol_versions(&[&TLS13])?.with_root_certificates(Arc::clone(roots));
    let mut config = builder.with_client_cert_resolver(Arc::<SingleCertAndKey>::clone(own));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn from_others(
    provider: Arc<CryptoProvider>,
    clock: &Arc<dyn TimeProvider>,
    (callers, roots): (Callers, &Arc<RootCertStore>),
    own: &Arc<SingleCertAndKey>,
) -> Result<ServerConfig, rustls::Error> {
    let builder = ServerConfig::builder_with_details(Arc::clone(&provider), Arc::clone(clock));
    let builder = builder.with_protocol_versions(&[&TLS13])?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider);
    let verifier = match callers {
        Callers::Certified => verifier.build(),
        Callers::Strangers => verifier.allow_unauthenticated().build(),
        Callers::Http => Ok(WebPkiClientVerifier::no_client_auth()),
    };
    let builder = builder
        .with_client_cert_verifier(verifier.map_err(|error| rustls::Error::General(error.to_string()))?);
    let mut config = builder.with_cert_resolver(Arc::<SingleCertAndKey>::clone(own));
    config.alpn_protocols =
        vec![if callers != Callers::Http { b"h2".to_vec() } else { b"http/1.1".to_vec() }];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
