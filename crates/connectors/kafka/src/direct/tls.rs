//! TLS with the OpenSSL that librdkafka uses, and from the configuration that it gets. So both judge a
//! certificate by the same code, the same authorities and the same policy of the system.
//!
//! **Source**: librdkafka 2.16, `rdkafka_ssl.c`, for what each property means and which of two wins.

use std::io::{Read, Write};
use std::net::IpAddr;
use std::path::Path;

use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslOptions, SslStream, SslVerifyMode};
use openssl::x509::X509;
use rdkafka::ClientConfig;
use weir_connector_kit::guard::private;

use super::{Unserved, require};

/// The properties that are followed here.
pub const PROPERTIES: [&str; 11] = [
    "enable.ssl.certificate.verification",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.key.pem",
    "ssl.keystore.location",
    "ssl.keystore.password",
];
/// Where librdkafka probes first: the bundle of Red Hat and Amazon Linux. Other places are left to it.
const PROBED_FIRST: &str = "/etc/pki/tls/certs/ca-bundle.crt";

/// Whom a reader trusts, and which certificate it shows.
pub struct Tls {
    context: SslContext,
    checks_names: bool,
}

impl Tls {
    /// Reads the files that a configuration names.
    pub fn of(config: &ClientConfig) -> Result<Tls, Unserved> {
        // The crate would panic.
        let mut values = PROPERTIES.iter().filter_map(|name| config.get(name));
        require(!values.any(|value| value.contains('\0')), "a property of TLS has a zero byte")?;
        let is = |name, word| config.get(name).is_some_and(|value| value.eq_ignore_ascii_case(word));
        // Not `SslConnector`, which would trust the authorities of the system too.
        let mut context = SslContext::builder(SslMethod::tls_client())?;
        context.set_options(SslOptions::NO_SSLV3);
        let trusts_all = is("enable.ssl.certificate.verification", "false");
        context.set_verify(if trusts_all { SslVerifyMode::NONE } else { SslVerifyMode::PEER });
        set_authorities(&mut context, config)?;
        set_identity(&mut context, config)?;
        let checks_names = !is("ssl.endpoint.identification.algorithm", "none");
        Ok(Tls { context: context.build(), checks_names })
    }

    /// Shakes hands with the broker of this name.
    pub fn connect<S: Read + Write>(&self, host: &str, socket: S) -> Result<SslStream<S>, Unserved> {
        let (mut session, host) = (Ssl::new(&self.context)?, host.strip_suffix('.').unwrap_or(host));
        // For OpenSSL, an empty name is one that need not be checked.
        require(!host.is_empty() && !host.contains('\0'), "a broker has no name")?;
        let number = host.parse::<IpAddr>().ok();
        if number.is_none() {
            session.set_hostname(host)?;
        }
        match number {
            _ if !self.checks_names => {}
            Some(number) => session.param_mut().set_ip(number)?,
            None => session.param_mut().set_host(host)?,
        }
        let mut stream = SslStream::new(session, socket)?;
        stream.connect().map_err(|error| format!("no TLS with {host}: {error}"))?;
        // A system may allow ciphers without certificates, and these pass the verification.
        require(stream.ssl().peer_certificate().is_some(), "a broker shows no certificate")?;
        Ok(stream)
    }
}

fn set_authorities(context: &mut SslContextBuilder, config: &ClientConfig) -> Result<(), Unserved> {
    let pem = config.get("ssl.ca.pem");
    match config.get("ssl.ca.location") {
        None | Some("probe") if pem.is_some() => {}
        // Those of SSL_CERT_FILE and SSL_CERT_DIR: without these, `client` names a location.
        None => context.set_default_verify_paths()?,
        Some("probe") => context.set_ca_file(PROBED_FIRST)?,
        Some(path) if Path::new(path).is_dir() => context.load_verify_locations(None, Some(path.as_ref()))?,
        Some(path) => context.set_ca_file(path)?,
    }
    for authority in pem.map_or(Ok(Vec::new()), |pem| X509::stack_from_pem(pem.as_bytes()))? {
        context.cert_store_mut().add_cert(authority)?;
    }
    Ok(())
}

fn set_identity(context: &mut SslContextBuilder, config: &ClientConfig) -> Result<(), Unserved> {
    let file = |name: &str| config.get(&format!("{name}.location")).map(private::read_key).transpose();
    let pem = |name: &str| {
        config.get(&format!("{name}.pem")).map_or_else(|| file(name), |pem| Ok(Some(pem.as_bytes().to_vec())))
    };
    // Without any, OpenSSL would ask for one at the terminal.
    let password = |name| config.get(name).unwrap_or_default();
    let (chain, key) = match (file("ssl.keystore")?, pem("ssl.certificate")?, pem("ssl.key")?) {
        (None, None, None) => return Ok(()),
        (Some(store), None, None) => {
            let store = Pkcs12::from_der(&store)?.parse2(password("ssl.keystore.password"))?;
            let chain = store.cert.into_iter().chain(store.ca.into_iter().flatten());
            (chain.collect(), store.pkey.ok_or("the keystore has no key")?)
        }
        (None, Some(chain), Some(key)) => {
            let key = PKey::private_key_from_pem_passphrase(&key, password("ssl.key.password").as_bytes())?;
            (X509::stack_from_pem(&chain)?, key)
        }
        _ => return Err("expected either a keystore, or a certificate and its key".into()),
    };
    let mut chain = chain.into_iter();
    let own = chain.next().ok_or("the client has a key and no certificate")?;
    context.set_certificate(&own)?;
    chain.try_for_each(|issuer| context.add_extra_chain_cert(issuer))?;
    context.set_private_key(&key)?;
    Ok(context.check_private_key()?)
}
