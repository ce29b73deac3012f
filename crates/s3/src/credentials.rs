//! Decides where the credentials of a client come from, and refuses an environment that asks for a way which
//! it cannot go. Left to itself, the client would take the role of the machine then: another identity than
//! the one that was meant.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, RetryConfig, StaticCredentialProvider};
use parking_lot::Mutex;
use weir_core::error::report;

use crate::profile::{self, CREDENTIALS_FILE, OWN_PROFILE, PROFILE, Profile};
use crate::region::{REGION_DEFAULT, is_region};
use crate::transport::Transport;
use crate::{RequestLimits, S3Environment};

const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
pub(crate) const STS_ENDPOINT: &str = "AWS_ENDPOINT_URL_STS";
const IDENTITY_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE: &str = "AWS_ROLE_ARN";
const CONTAINER_PATH: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const CONTAINER_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const CONTAINER_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const METADATA_ENDPOINT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";

/// The variables of a web identity, and the client's keys for them.
const IDENTITY_KEYS: [(&str, AmazonS3ConfigKey); 3] = [
    (IDENTITY_FILE, AmazonS3ConfigKey::WebIdentityTokenFile),
    (ROLE, AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
];
/// Those of a container's role.
const CONTAINER_KEYS: [(&str, AmazonS3ConfigKey); 3] = [
    (CONTAINER_PATH, AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    (CONTAINER_URL, AmazonS3ConfigKey::ContainerCredentialsFullUri),
    (CONTAINER_TOKEN_FILE, AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

/// The metadata service of an EC2 instance.
const METADATA_DEFAULT: &str = "http://169.254.169.254";
/// The service is on the machine itself, so one that stays silent for this long is not there.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

const SET_KEYS: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment";
const NAME_PROFILE: &str = "name a profile of ~/.aws in AWS_PROFILE, even 'default'";

/// Whether the machine's role is in use, or else the default profile. The first answer stands, so that no
/// outage of the metadata service changes who a process is.
static USES_ROLE: Mutex<BTreeMap<S3Environment, bool>> = Mutex::new(BTreeMap::new());

/// All variables that the decision needs.
pub(crate) fn variables() -> impl Iterator<Item = &'static str> {
    let of_client = IDENTITY_KEYS.into_iter().chain(CONTAINER_KEYS).map(|(name, _)| name);
    let others = [ACCESS_KEY, SECRET_KEY, SESSION_TOKEN, STS_ENDPOINT, METADATA_ENDPOINT, METADATA_DISABLED];
    of_client.chain(others).chain(profile::VARIABLES)
}

/// Where credentials come from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CredentialSource {
    Variables,
    WebIdentity,
    Container,
    /// A profile that a variable asks for.
    Profile,
    /// Nothing is asked for: the role of the machine, or else the default profile.
    Machine,
}

/// Decides by the variables alone (pure). AWS's tools put a profile before a container's role, and the
/// default profile before the machine's role. Here that would change who a deployment is with an upgrade.
///
/// **Errors**: a sentence with what to set.
pub(crate) fn source(environment: &S3Environment) -> Result<CredentialSource, String> {
    let has = |name: &str| environment.get(name).is_some();
    let with = |name: &str, other: &str, source| match has(other) {
        true => Ok(source),
        false => Err(format!("{name} is set, and needs {other} too")),
    };
    match () {
        () if has(OWN_PROFILE) => Ok(CredentialSource::Profile),
        () if has(ACCESS_KEY) => with(ACCESS_KEY, SECRET_KEY, CredentialSource::Variables),
        () if has(SECRET_KEY) => with(SECRET_KEY, ACCESS_KEY, CredentialSource::Variables),
        () if has(IDENTITY_FILE) && has(ROLE) => Ok(CredentialSource::WebIdentity),
        () if has(CONTAINER_PATH) => Ok(CredentialSource::Container),
        () if has(CONTAINER_URL) => with(CONTAINER_URL, CONTAINER_TOKEN_FILE, CredentialSource::Container),
        () if has(IDENTITY_FILE) => with(IDENTITY_FILE, ROLE, CredentialSource::WebIdentity),
        () if has(PROFILE) || has(CREDENTIALS_FILE) => Ok(CredentialSource::Profile),
        () => Ok(CredentialSource::Machine),
    }
}

/// The credentials for a store in `region`. Sends no request yet. Jobs choose the store, and it sees the
/// session token, so one that is not Amazon's gets only what a variable names.
///
/// **Errors**: a sentence with what to set.
pub(crate) fn provider(
    environment: &S3Environment,
    is_amazon: bool,
    region: &str,
    transport: Transport,
) -> Result<AwsCredentialProvider, String> {
    let source = source(environment)?;
    if source != CredentialSource::Profile && environment.get(PROFILE).is_some() {
        static TOLD: Once = Once::new();
        let message = "AWS_PROFILE is not used, since other variables name credentials; WEIR_AWS_PROFILE \
                       would come before them";
        TOLD.call_once(|| tracing::warn!(?source, "{message}"));
    }
    match source {
        CredentialSource::Variables => {
            Ok(Arc::new(StaticCredentialProvider::new(of_variables(environment)?)))
        }
        CredentialSource::WebIdentity => {
            let builder = AmazonS3Builder::new();
            let builder = builder.with_config(AmazonS3ConfigKey::StsEndpoint, sts_url(environment, region));
            of_client(builder, &IDENTITY_KEYS, environment, transport)
        }
        CredentialSource::Container => of_container(environment, transport),
        CredentialSource::Profile => Ok(Profile::of(environment)?),
        CredentialSource::Machine => match metadata_service(environment) {
            Err(reason) if is_amazon => match Profile::of(environment) {
                Ok(profile) => Ok(profile),
                Err(lack) => Err(format!("no credentials, and {reason}: {SET_KEYS}; {lack}")),
            },
            Err(reason) => Err(format!("no credentials, and {reason}: {SET_KEYS}, or {NAME_PROFILE}")),
            Ok(_) if !is_amazon && environment.get(METADATA_ENDPOINT).is_none() => Err(format!(
                "no credentials: {SET_KEYS}, or {NAME_PROFILE}, or set {METADATA_ENDPOINT} to use the role \
                 of this machine"
            )),
            Ok(address) => {
                let role = of_machine(address)?;
                Ok(Arc::new(MachineCredentials { role, environment: environment.clone(), is_amazon }))
            }
        },
    }
}

/// The URL of STS. A job may name the region, so nothing else becomes part of the host.
pub(crate) fn sts_url(environment: &S3Environment, region: &str) -> String {
    let region = if is_region(region) { region } else { REGION_DEFAULT };
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    environment.get(STS_ENDPOINT).map_or_else(|| format!("https://sts.{region}.{domain}"), str::to_owned)
}

/// Refuses keys that cannot be part of a header, with a better reason than the signer gives.
pub(crate) fn checked_keys(id: &str, secret: &str, token: Option<&str>) -> Result<AwsCredential, String> {
    if id.is_empty() || secret.is_empty() {
        return Err("the key's id or secret is empty".to_owned());
    }
    if token.into_iter().chain([id]).any(|text| text.contains(char::is_control)) {
        return Err("the key's id or token has a line break or another control character".to_owned());
    }
    let token = token.filter(|token| !token.is_empty()).map(str::to_owned);
    Ok(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token })
}

/// The keys in the environment.
pub(crate) fn of_variables(environment: &S3Environment) -> Result<AwsCredential, String> {
    let [id, secret] = [ACCESS_KEY, SECRET_KEY].map(|name| environment.get(name).unwrap_or_default());
    let keys = checked_keys(id, secret, environment.get(SESSION_TOKEN));
    keys.map_err(|reason| format!("{ACCESS_KEY} and {SECRET_KEY} cannot be used: {reason}"))
}

/// The credentials of the container's role. Sends no request yet.
pub(crate) fn of_container(
    environment: &S3Environment,
    transport: Transport,
) -> Result<AwsCredentialProvider, String> {
    let has = |name: &str| environment.get(name).is_some();
    match has(CONTAINER_PATH) || has(CONTAINER_URL) && has(CONTAINER_TOKEN_FILE) {
        true => of_client(AmazonS3Builder::new(), &CONTAINER_KEYS, environment, transport),
        false => Err(format!("a container sets {CONTAINER_PATH}, or {CONTAINER_URL} and its token file")),
    }
}

/// The library gives out its providers only as part of a client.
fn of_client(
    builder: AmazonS3Builder,
    keys: &[(&str, AmazonS3ConfigKey)],
    environment: &S3Environment,
    transport: Transport,
) -> Result<AwsCredentialProvider, String> {
    let given = keys.iter().filter_map(|(name, key)| Some((*key, environment.get(name)?)));
    let builder = given.fold(builder, |builder, (key, value)| builder.with_config(key, value));
    let builder = builder.with_bucket_name("unused").with_retry(transport.limits.retries());
    let client = builder.with_http_connector(transport).build().map_err(|error| report(&error))?;
    Ok(Arc::clone(client.credentials()))
}

/// The address of the metadata service, unless it is turned off.
pub(crate) fn metadata_service(environment: &S3Environment) -> Result<&str, String> {
    match environment.get(METADATA_DISABLED) {
        Some(word) if word.eq_ignore_ascii_case("true") => Err(format!("{METADATA_DISABLED} is true")),
        _ => Ok(environment.get(METADATA_ENDPOINT).unwrap_or(METADATA_DEFAULT).trim_end_matches('/')),
    }
}

/// The credentials of the machine's role. Sends no request yet.
pub(crate) fn of_machine(address: &str) -> Result<AwsCredentialProvider, String> {
    // With the limits of a bucket's client, a machine without the service would be asked for minutes.
    let limits = RequestLimits {
        call_deadline: METADATA_TIMEOUT,
        request_timeout: METADATA_TIMEOUT,
        connect_timeout: Duration::from_secs(1),
        requests_in_flight_max: 1,
    };
    let client = AmazonS3Builder::new()
        .with_bucket_name("unused")
        .with_metadata_endpoint(address)
        .with_retry(RetryConfig { max_retries: 2, retry_timeout: METADATA_TIMEOUT, ..RetryConfig::default() })
        // A proxy would answer with its own role.
        .with_http_connector(Transport::new(&limits, false))
        .build();
    Ok(Arc::clone(client.map_err(|error| report(&error))?.credentials()))
}

/// The error of a provider that has no keys for this reason.
pub(crate) fn unavailable(reason: String) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: reason.into() }
}

/// The role of the machine. If it has none, Amazon's hosts get the default profile.
#[derive(Debug)]
struct MachineCredentials {
    role: AwsCredentialProvider,
    environment: S3Environment,
    is_amazon: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("no credentials, and this machine has no role: {SET_KEYS}, or {NAME_PROFILE}{0}")]
struct NoRole(String, #[source] object_store::Error);

/// Whether a failure of the metadata service means that there is no role, and not that it is busy.
fn has_no_role(failure: &str, is_ec2: bool) -> bool {
    match failure.split_once("status code: ") {
        Some((_, status)) => status.starts_with('4') && !status.starts_with("429"),
        None => !is_ec2,
    }
}

/// Whether the firmware or the hypervisor says that this machine is an instance of EC2.
fn is_ec2() -> bool {
    let says =
        |(path, start): (&str, &str)| std::fs::read_to_string(path).is_ok_and(|is| is.starts_with(start));
    [("/sys/class/dmi/id/sys_vendor", "Amazon EC2"), ("/sys/hypervisor/uuid", "ec2")].into_iter().any(says)
}

impl MachineCredentials {
    /// Returns the choice that stands, and logs the first one if there was a profile to choose.
    fn choose(&self, uses_role: bool) -> bool {
        let mut choices = USES_ROLE.lock();
        if let Some(earlier) = choices.get(&self.environment) {
            return *earlier;
        }
        choices.insert(self.environment.clone(), uses_role);
        drop(choices);
        if let Ok(profile) = Profile::of(&self.environment) {
            let profile = profile.name.as_str();
            match uses_role {
                true => tracing::warn!(profile, "AWS gets this machine's role; AWS_PROFILE names a profile"),
                false => tracing::warn!(profile, "this machine has no role, so AWS gets a profile's keys"),
            }
        }
        uses_role
    }

    async fn of_profile(&self) -> object_store::Result<Arc<AwsCredential>> {
        Profile::of(&self.environment).map_err(unavailable)?.get_credential().await
    }
}

#[async_trait]
impl CredentialProvider for MachineCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        if self.is_amazon && USES_ROLE.lock().get(&self.environment) == Some(&false) {
            return self.of_profile().await;
        }
        let error = match self.role.get_credential().await {
            Ok(keys) if !self.is_amazon || self.choose(true) => return Ok(keys),
            Ok(_) => return self.of_profile().await,
            Err(error) => error,
        };
        let may_replace = self.is_amazon && has_no_role(&report(&error), is_ec2());
        let lack = match may_replace.then(|| Profile::of(&self.environment)) {
            Some(Ok(_)) if !self.choose(false) => return self.of_profile().await,
            Some(Err(lack)) => format!("; {lack}"),
            _ => String::new(),
        };
        Err(object_store::Error::Generic { store: "S3", source: Box::new(NoRole(lack, error)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_choose_one_source_and_half_of_one_is_refused() {
        let cases: [(&[&str], &str); 14] = [
            (&[ACCESS_KEY, SECRET_KEY, PROFILE], "Variables"),
            (&[ACCESS_KEY, SECRET_KEY, OWN_PROFILE], "Profile"),
            (&[IDENTITY_FILE, ROLE, PROFILE], "WebIdentity"),
            (&[CONTAINER_PATH, CONTAINER_URL, PROFILE], "Container"),
            (&[CONTAINER_URL, CONTAINER_TOKEN_FILE], "Container"),
            (&[ACCESS_KEY], "needs AWS_SECRET_ACCESS_KEY"),
            (&[SECRET_KEY], "needs AWS_ACCESS_KEY_ID"),
            (&[IDENTITY_FILE], "needs AWS_ROLE_ARN"),
            (&[CONTAINER_URL], "needs AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
            (&[PROFILE], "Profile"),
            (&[CREDENTIALS_FILE], "Profile"),
            (&["AWS_CONFIG_FILE", "AWS_DEFAULT_PROFILE", "HOME"], "Machine"),
            (&[METADATA_ENDPOINT], "Machine"),
            (&[], "Machine"),
        ];
        for (names, expected) in cases {
            let environment = S3Environment::of(names.iter().map(|name| (name.to_string(), "x".to_owned())));
            let found = source(&environment).map_or_else(|reason| reason, |source| format!("{source:?}"));
            assert!(found.contains(expected), "{names:?}: {found}");
        }
    }

    #[test]
    fn silence_of_the_metadata_service_means_no_role_only_outside_ec2() {
        let failures = ["timed out", "status code: 404", "status code: 429", "status code: 503"];
        assert_eq!(failures.map(|failure| has_no_role(failure, true)), [false, true, false, false]);
        assert_eq!(failures.map(|failure| has_no_role(failure, false)), [true, true, false, false]);
    }

    #[test]
    fn region_of_a_job_leads_only_to_amazons_sts() {
        for (region, expected) in [
            ("eu-west-1", "https://sts.eu-west-1.amazonaws.com"),
            ("cn-north-1", "https://sts.cn-north-1.amazonaws.com.cn"),
            ("store.invalid/", "https://sts.us-east-1.amazonaws.com"),
            ("s3", "https://sts.us-east-1.amazonaws.com"),
        ] {
            assert_eq!(sts_url(&S3Environment::default(), region), expected);
        }
    }
}
