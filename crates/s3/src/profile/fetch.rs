//! Gets the keys of a profile from its program, or from STS. No setting of a job has a say in that.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use chrono::DateTime;
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest};
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use serde::Deserialize;
use weir_core::error::report;

use super::origin::{FirstKeys, Origin, Role};
use super::pause;
use crate::client::is_loopback;
use crate::credentials::{self, STS_ENDPOINT, checked_keys};
use crate::signed::escape;
use crate::transport::Transport;
use crate::{RequestLimits, S3Environment};

const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of a program's complaint is repeated.
const COMPLAINT_LETTERS_MAX: usize = 400;
const STS_TRIES: u32 = 3;
const LIMITS: RequestLimits = RequestLimits {
    call_deadline: Duration::from_secs(10),
    request_timeout: Duration::from_secs(10),
    connect_timeout: Duration::from_secs(5),
    requests_in_flight_max: 1,
};

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) keys: Arc<AwsCredential>,
    /// `None` if the keys are not known to expire.
    pub(super) expires_unix_s: Option<i64>,
}

/// Keys as programs and STS give them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GivenKeys {
    version: Option<u32>,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl GivenKeys {
    fn into_session(self) -> Result<Session, String> {
        let keys = checked_keys(&self.access_key_id, &self.secret_access_key, self.session_token.as_deref())?;
        // The second form also takes an offset without a colon, as `date +%z` prints it.
        let read = |text: &str| DateTime::parse_from_rfc3339(text).or_else(|_| text.parse());
        let expiration = self.expiration.as_deref().map(read).transpose();
        let expiration = expiration.map_err(|_| "Expiration is not a time like 2027-01-31T12:00:00Z")?;
        Ok(Session { keys: Arc::new(keys), expires_unix_s: expiration.map(|time| time.timestamp()) })
    }
}

/// Follows an origin to its keys. `region` is that of STS.
pub(super) async fn session(
    origin: &Origin,
    environment: &S3Environment,
    region: &str,
) -> Result<Session, String> {
    let lasting = |keys| Session { keys, expires_unix_s: None };
    let mut session = match &origin.first {
        FirstKeys::Written(keys) => lasting(Arc::clone(keys)),
        FirstKeys::Process(command) => run(command).await?,
        FirstKeys::WebIdentity { role, token_file } => {
            let token = tokio::fs::read_to_string(token_file).await;
            let token = token.map_err(|error| format!("'{token_file}' cannot be read: {error}"))?;
            Sts::new(environment, region)?.assume(role, Proof::WebIdentity(token.trim())).await?
        }
        FirstKeys::Variables => lasting(Arc::new(credentials::of_variables(environment)?)),
        FirstKeys::Container | FirstKeys::Machine => {
            let provider = match origin.first {
                FirstKeys::Container => {
                    credentials::of_container(environment, Transport::new(&LIMITS, false))?
                }
                _ => credentials::of_machine(credentials::metadata_service(environment)?)?,
            };
            let keys = provider.get_credential().await;
            lasting(keys.map_err(|error| format!("its credential_source fails: {}", report(&error)))?)
        }
    };
    for role in &origin.roles {
        session = Sts::new(environment, region)?.assume(role, Proof::Keys(&session.keys)).await?;
    }
    Ok(session)
}

/// Errors repeat neither the arguments nor the output, which may hold secrets.
async fn run(command: &[String]) -> Result<Session, String> {
    let (program, arguments) = command.split_first().ok_or("its credential_process is empty")?;
    let failed = |reason: String| format!("its credential_process '{program}' {reason}");
    let mut process = tokio::process::Command::new(program);
    process.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = process.kill_on_drop(true).spawn();
    let child = child.map_err(|error| failed(format!("does not start: {error}")))?;
    let output = tokio::time::timeout(PROCESS_TIMEOUT, child.wait_with_output()).await;
    let output = output.map_err(|_| failed(format!("has not ended after {PROCESS_TIMEOUT:?}")))?;
    let output = output.map_err(|error| failed(format!("cannot be read: {error}")))?;
    if !output.status.success() {
        let complaint = String::from_utf8_lossy(&output.stderr);
        let complaint = String::from_iter(complaint.trim().chars().take(COMPLAINT_LETTERS_MAX));
        return Err(failed(format!("fails with {}: {complaint}", output.status)));
    }
    let given = serde_json::from_slice::<GivenKeys>(&output.stdout).ok();
    let expected = "must print JSON with \"Version\": 1, AccessKeyId and SecretAccessKey";
    let given = given.filter(|given| given.version == Some(1)).ok_or_else(|| failed(expected.to_owned()))?;
    given.into_session().map_err(|reason| failed(format!("prints keys that cannot be used: {reason}")))
}

/// Why STS should give out a role.
#[derive(Clone, Copy)]
enum Proof<'a> {
    Keys(&'a AwsCredential),
    WebIdentity(&'a str),
}

struct Sts<'a> {
    url: Url,
    region: &'a str,
    http: HttpClient,
}

impl<'a> Sts<'a> {
    fn new(environment: &S3Environment, region: &'a str) -> Result<Sts<'a>, String> {
        let is_local = |url: &Url| url.host_str().is_some_and(is_loopback);
        let url = Url::parse(&credentials::sts_url(environment, region)).ok();
        let url = url.filter(|url| url.scheme() == "https" || url.scheme() == "http" && is_local(url));
        let url = url.ok_or_else(|| format!("{STS_ENDPOINT} must be a URL that begins with https://"))?;
        let options = ClientOptions::new().with_allow_http(url.scheme() == "http");
        let http = Transport::new(&LIMITS, !is_local(&url)).connect(&options);
        Ok(Sts { url, region, http: http.map_err(|error| report(&error))? })
    }

    async fn assume(&self, role: &Role, proof: Proof<'_>) -> Result<Session, String> {
        let (action, token) = match proof {
            Proof::Keys(_) => ("AssumeRole", None),
            Proof::WebIdentity(token) => ("AssumeRoleWithWebIdentity", Some(token)),
        };
        let failed = |reason: String| {
            let token = token.filter(|token| !token.is_empty());
            let reason = token.map(|token| reason.replace(token, "***")).unwrap_or(reason);
            format!("sts:{action} fails for {}: {reason}", role.arn)
        };
        let fields = [
            ("RoleArn", Some(role.arn.as_str())),
            ("RoleSessionName", Some(role.session_name.as_str())),
            ("ExternalId", role.external_id.as_deref()),
            ("DurationSeconds", role.duration_seconds.as_deref()),
            ("WebIdentityToken", token),
        ];
        let fields = fields.into_iter().filter_map(|(name, text)| Some(format!("&{name}={}", escape(text?))));
        let form = format!("Action={action}&Version=2011-06-15{}", String::from_iter(fields));
        let mut tries = 1;
        loop {
            let (reason, may_pass) = match self.post(&form, proof).await {
                Ok((status, text)) if status.is_success() => return session_in(&text).map_err(failed),
                Ok((status, text)) => {
                    let is_busy = ["Throttling", "IDPCommunicationError"].iter().any(|is| text.contains(is));
                    // In the words of the client, by which its users tell a refusal from an outage.
                    (format!("status code: {status}: {}", text.trim()), is_busy || status.is_server_error())
                }
                Err(reason) => (reason, true),
            };
            if !may_pass || tries == STS_TRIES {
                return Err(failed(reason));
            }
            pause(tries).await;
            tries += 1;
        }
    }

    async fn post(&self, form: &str, proof: Proof<'_>) -> Result<(StatusCode, String), String> {
        let mut request = HttpRequest::new(form.to_owned().into());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.as_str().parse().map_err(|_| format!("{} is no URL", self.url))?;
        let content_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        request.headers_mut().insert(CONTENT_TYPE, content_type);
        if let Proof::Keys(keys) = proof {
            let signed = AwsAuthorizer::new(keys, "sts", self.region).try_authorize(&mut request, None);
            signed.map_err(|error| format!("the request cannot be signed: {}", report(&error)))?;
        }
        let silent = |error: HttpError| format!("{} does not answer: {}", self.url, report(&error));
        let answer = self.http.execute(request).await.map_err(silent)?;
        let status = answer.status();
        let body = answer.into_body().bytes().await.map_err(silent)?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }
}

fn session_in(answer: &str) -> Result<Session, String> {
    #[derive(Deserialize)]
    struct Within<T> {
        #[serde(rename = "Credentials", alias = "AssumeRoleResult")]
        #[serde(alias = "AssumeRoleWithWebIdentityResult")]
        inner: T,
    }
    let answer = quick_xml::de::from_str::<Within<Within<GivenKeys>>>(answer);
    answer.map_err(|_| "the answer has no keys")?.inner.inner.into_session()
}
