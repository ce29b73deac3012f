//! Logins with a token: OAUTHBEARER by OIDC or from a file, and IAM of Amazon MSK. `client` takes their
//! properties out of those for librdkafka, whose own OIDC client would need curl and would pass by the guards
//! of addresses and secrets.
//!
//! ```text
//! mod      properties -> a login (pure)
//! bearer   tokens of an OIDC provider, or of a file
//! msk      tokens that are signed with credentials of AWS
//! renewal  one token for all clients with the same login, renewed by a timer
//! salted   one hash of a password for all logins by SCRAM
//! ```

mod bearer;
mod msk;
pub mod renewal;
pub mod salted;

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Url;
use weir_connector_api::Result;

use self::bearer::OidcClient;
use self::msk::{AwsKeys, MskLogin};

/// The first name of the property that chooses the mechanism.
pub const MECHANISM: &str = "sasl.mechanisms";
const PROTOCOL: &str = "security.protocol";
const METHOD: &str = "sasl.oauthbearer.method";
/// The property with the address where tokens come from.
pub const ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
const CLIENT_ID: &str = "sasl.oauthbearer.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.secret";
const SCOPE: &str = "sasl.oauthbearer.scope";
const EXTENSIONS: &str = "sasl.oauthbearer.extensions";
const AUTHORITY: &str = "https.ca.location";
const REGION: &str = "sasl.aws.region";
const KEY_ID: &str = "sasl.aws.access.key.id";
const SECRET_KEY: &str = "sasl.aws.secret.access.key";
const SESSION_TOKEN: &str = "sasl.aws.session.token";

/// Properties that are read here, and that librdkafka does not get.
pub const PROPERTIES: [&str; 11] = [
    METHOD,
    ENDPOINT,
    CLIENT_ID,
    CLIENT_SECRET,
    SCOPE,
    EXTENSIONS,
    AUTHORITY,
    REGION,
    KEY_ID,
    SECRET_KEY,
    SESSION_TOKEN,
];

/// Where tokens come from. Its secrets are references, which are looked up for each token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Login {
    issuer: Issuer,
    /// Names and values that brokers get with each token (RFC 7628, 3.1).
    pub extensions: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Issuer {
    Oidc(OidcClient),
    File(String),
    Msk(MskLogin),
}

/// A property that makes no login.
#[derive(Debug, PartialEq, Eq)]
pub struct LoginProblem {
    /// Its name.
    pub property: &'static str,
    /// Why, and the cure. It has no value of a property.
    pub reason: String,
}

fn problem(property: &'static str, reason: &str) -> LoginProblem {
    LoginProblem { property, reason: reason.to_owned() }
}

/// What a client shows the brokers. It has no `Debug`, so that it enters no log.
#[derive(Clone)]
pub struct Token {
    /// The token itself.
    pub text: String,
    /// When it expires. **Units**: milliseconds since 1970.
    pub expires_ms: i64,
    /// Longest time until the next one is fetched, however long this one is valid.
    renewal_max: Duration,
}

impl Login {
    /// The login that properties describe, by their first names; `None` if librdkafka needs no help with it.
    ///
    /// **Errors**: a property is missing or wrong, or the mechanism is Kerberos.
    pub fn of(properties: &BTreeMap<&str, String>, brokers: &[&str]) -> Result<Option<Login>, LoginProblem> {
        let get = |name: &str| properties.get(name).map(String::as_str).filter(|value| !value.is_empty());
        let protocol = get(PROTOCOL).unwrap_or_default().to_ascii_lowercase();
        let mechanism = get(MECHANISM).filter(|_| protocol.starts_with("sasl_"));
        let issuer = match mechanism {
            Some("AWS_MSK_IAM") if protocol != "sasl_ssl" => {
                return Err(problem(PROTOCOL, "MSK takes IAM only over TLS: write sasl_ssl"));
            }
            Some("AWS_MSK_IAM") => Issuer::Msk(msk_login(&get, brokers)?),
            Some("OAUTHBEARER") if get("enable.sasl.oauthbearer.unsecure.jwt").is_some_and(is_true) => {
                match get(ENDPOINT) {
                    None => return Ok(None),
                    Some(_) => bearer_issuer(&get)?,
                }
            }
            Some("OAUTHBEARER") => bearer_issuer(&get)?,
            // Kerberos is the default of all clients.
            Some("GSSAPI") | None if protocol.starts_with("sasl_") => {
                let reason = "Kerberos (GSSAPI, the default mechanism) is not supported: write PLAIN, \
                              SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM, or log in with a \
                              client certificate";
                return Err(problem("sasl.mechanism", reason));
            }
            _ => {
                let reason = "it needs security.protocol sasl_ssl, and sasl.mechanism OAUTHBEARER or \
                              AWS_MSK_IAM";
                let unused = [ENDPOINT, KEY_ID, REGION].into_iter().find(|name| get(name).is_some());
                return unused.map_or(Ok(None), |name| Err(problem(name, reason)));
            }
        };
        Ok(Some(Login { issuer, extensions: extensions(get(EXTENSIONS).unwrap_or_default())? }))
    }

    /// A new token. **Units**: `now_ms` is milliseconds since 1970.
    ///
    /// **Errors**: `kafka-refused`; `kafka-unreachable` if whoever issues tokens does not answer.
    async fn token(&self, now_ms: i64) -> Result<Token> {
        match &self.issuer {
            Issuer::Oidc(client) => client.token(now_ms).await,
            Issuer::File(path) => bearer::of_file(path, now_ms),
            Issuer::Msk(login) => login.token(now_ms).await,
        }
    }
}

/// As librdkafka reads a boolean.
fn is_true(value: &str) -> bool {
    ["true", "t", "1"].iter().any(|word| word.eq_ignore_ascii_case(value))
}

fn bearer_issuer<'p>(get: &impl Fn(&str) -> Option<&'p str>) -> Result<Issuer, LoginProblem> {
    if get(METHOD).is_some_and(|method| !["oidc", "default"].contains(&&*method.to_ascii_lowercase())) {
        return Err(problem(METHOD, "expected oidc"));
    }
    let expected =
        "expected the https:// URL where an OIDC provider issues tokens, or file:///PATH of a token";
    let url = get(ENDPOINT).ok_or_else(|| problem(ENDPOINT, &format!("is missing: {expected}")))?;
    let url = Url::parse(url).map_err(|_| problem(ENDPOINT, expected))?;
    if url.scheme() == "file" {
        let path = url.to_file_path().map_err(|()| problem(ENDPOINT, expected))?;
        return Ok(Issuer::File(path.to_string_lossy().into_owned()));
    }
    if !["https", "http"].contains(&url.scheme()) {
        return Err(problem(ENDPOINT, expected));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(problem(
            ENDPOINT,
            &format!("it has a user: set {CLIENT_ID} and {CLIENT_SECRET} instead"),
        ));
    }
    let required =
        |name| get(name).map(str::to_owned).ok_or_else(|| problem(name, "is missing: OIDC needs it"));
    Ok(Issuer::Oidc(OidcClient {
        url,
        id: required(CLIENT_ID)?,
        secret: required(CLIENT_SECRET)?,
        scope: get(SCOPE).map(str::to_owned),
        authority: get(AUTHORITY).filter(|path| *path != "probe").map(str::to_owned),
    }))
}

fn msk_login<'p>(get: &impl Fn(&str) -> Option<&'p str>, brokers: &[&str]) -> Result<MskLogin, LoginProblem> {
    let owned = |name| get(name).map(str::to_owned);
    let keys = match (owned(KEY_ID), owned(SECRET_KEY), owned(SESSION_TOKEN)) {
        (Some(id), Some(secret), session) => Some(AwsKeys { id, secret, session }),
        (None, None, None) => None,
        (None, ..) => return Err(problem(KEY_ID, "is missing: the other credentials need it")),
        (Some(_), None, _) => return Err(problem(SECRET_KEY, "is missing: the key's id needs it")),
    };
    // A token is good for every cluster of its region, so a job must not have it sent to a host of its own.
    if keys.is_none() && brokers.iter().any(|host| msk::region_of(host).is_none()) {
        let reason = "is missing: the credentials of Weir itself are used only for brokers with names of MSK \
                      (*.kafka.REGION.amazonaws.com)";
        return Err(problem(KEY_ID, reason));
    }
    let region = owned(REGION).or_else(|| brokers.iter().find_map(|host| msk::region_of(host)));
    let region =
        region.ok_or_else(|| problem(REGION, "is missing: the names of the brokers have no region"))?;
    if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(problem(REGION, "it has only letters, digits and '-', like eu-west-1"));
    }
    Ok(MskLogin { region, keys })
}

/// Reads `name=value,name=value`.
fn extensions(list: &str) -> Result<Vec<(String, String)>, LoginProblem> {
    let read = |item: &str| {
        let (name, value) = item.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let is_name =
            !name.is_empty() && name != "auth" && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        is_name.then(|| (name.to_owned(), value.to_owned()))
    };
    let items = list.split(',').filter(|item| !item.trim().is_empty());
    let expected = "expected name=value, separated by commas; a name has only letters, and is not 'auth'";
    items.map(read).collect::<Option<_>>().ok_or_else(|| problem(EXTENSIONS, expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MSK: &str = "b-1.shop.ab12cd.c2.kafka.eu-west-1.amazonaws.com";

    /// Reading a login connects to nothing.
    fn read(broker: &str, properties: &str) -> String {
        let given = properties.split_whitespace().filter_map(|property| property.split_once(':'));
        let given = [(PROTOCOL, "SASL_SSL")].into_iter().chain(given);
        match Login::of(&given.map(|(name, value)| (name, value.to_owned())).collect(), &[broker]) {
            Ok(None) => "librdkafka's".to_owned(),
            Ok(Some(Login { issuer: Issuer::Oidc(client), extensions })) => {
                format!("{} at {} with {extensions:?}", client.id, client.url)
            }
            Ok(Some(login)) => format!("{:?}", login.issuer),
            Err(LoginProblem { property, reason }) => format!("{property}: {reason}"),
        }
    }

    #[test]
    fn properties_make_a_login_or_name_what_is_wrong() {
        let (bearer, iam) = (format!("{MECHANISM}:OAUTHBEARER"), format!("{MECHANISM}:AWS_MSK_IAM"));
        let oidc = format!("{bearer} {ENDPOINT}:https://id.test/token {CLIENT_ID}:weir");
        let keys = format!("{iam} {KEY_ID}:id {SECRET_KEY}:${{env:KEY}}");
        let found = [
            ("a", format!("{MECHANISM}:PLAIN")),
            ("a", format!("{PROTOCOL}:ssl")),
            ("a", format!("{bearer} enable.sasl.oauthbearer.unsecure.jwt:true")),
            ("a", format!("{oidc} {CLIENT_SECRET}:s {EXTENSIONS}:logicalCluster=lkc-1,pool=a=b")),
            ("a", format!("{bearer} {ENDPOINT}:file:///run/secrets/a%20token")),
            (MSK, iam.clone()),
            ("boot-x.c1.kafka-serverless.us-east-2.amazonaws.com", iam.clone()),
            ("a", format!("{keys} {REGION}:eu-north-1")),
            ("a", String::new()),
            ("a", format!("{MECHANISM}:GSSAPI")),
            ("a", bearer.clone()),
            ("a", oidc.clone()),
            ("a", format!("{oidc} {PROTOCOL}:ssl")),
            ("a", format!("{oidc} {CLIENT_SECRET}:s {EXTENSIONS}:logical_cluster=1")),
            ("a", format!("{bearer} {ENDPOINT}:https://me:hunter2@id.test")),
            ("a", keys),
            (MSK, format!("{iam} {PROTOCOL}:sasl_plaintext")),
            ("b.kafka.eu-west-1.amazonaws.com.evil.test", format!("{iam} {REGION}:eu-west-1")),
        ];
        expect_test::expect![[r#"
            librdkafka's
            librdkafka's
            librdkafka's
            weir at https://id.test/token with [("logicalCluster", "lkc-1"), ("pool", "a=b")]
            File("/run/secrets/a token")
            Msk(MskLogin { region: "eu-west-1", keys: None })
            Msk(MskLogin { region: "us-east-2", keys: None })
            Msk(MskLogin { region: "eu-north-1", keys: Some(AwsKeys { id: "id", secret: "${env:KEY}", session: None }) })
            sasl.mechanism: Kerberos (GSSAPI, the default mechanism) is not supported: write PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM, or log in with a client certificate
            sasl.mechanism: Kerberos (GSSAPI, the default mechanism) is not supported: write PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM, or log in with a client certificate
            sasl.oauthbearer.token.endpoint.url: is missing: expected the https:// URL where an OIDC provider issues tokens, or file:///PATH of a token
            sasl.oauthbearer.client.secret: is missing: OIDC needs it
            sasl.oauthbearer.token.endpoint.url: it needs security.protocol sasl_ssl, and sasl.mechanism OAUTHBEARER or AWS_MSK_IAM
            sasl.oauthbearer.extensions: expected name=value, separated by commas; a name has only letters, and is not 'auth'
            sasl.oauthbearer.token.endpoint.url: it has a user: set sasl.oauthbearer.client.id and sasl.oauthbearer.client.secret instead
            sasl.aws.region: is missing: the names of the brokers have no region
            security.protocol: MSK takes IAM only over TLS: write sasl_ssl
            sasl.aws.access.key.id: is missing: the credentials of Weir itself are used only for brokers with names of MSK (*.kafka.REGION.amazonaws.com)"#]]
            .assert_eq(&found.map(|(broker, properties)| read(broker, &properties)).join("\n"));
    }
}
