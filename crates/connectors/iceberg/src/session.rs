//! Sends requests to a REST catalog, and keeps the login for them.
//!
//! It connects only to addresses that jobs may reach, and follows no redirect. It repeats a request only if
//! that was throttled or its login was refused: otherwise only the caller can tell whether a commit has
//! arrived.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::lock::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use serde_json::Value as Json;
use weir_aws::Signer;
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::hosts;
use weir_connector_kit::retry::{self, StatusClass};
use weir_connector_kit::secret;
use weir_core::Clock;
use weir_core::address::Reach;
use weir_http::{Builder, GuardedClient, Proxies};
use weir_s3::S3Environment;

use crate::access::{Access, Login};
use crate::error::{CATALOG, blocking};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a throttled request is repeated.
const PATIENCE: Duration = Duration::from_secs(20);
/// A login is not kept for longer, so that a changed secret is read.
const LIFETIME_MAX: Duration = Duration::from_secs(3600);
/// The metadata of a table with some 100,000 snapshots.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// How much of a refusal is shown.
const SHOWN_CHARS_MAX: usize = 400;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A request.
#[derive(Default)]
pub struct Call<'a> {
    /// Continues "the catalog did not".
    pub what: String,
    pub method: Method,
    pub url: String,
    pub query: Vec<(&'a str, &'a str)>,
    pub body: Option<&'a Json>,
    /// A table's own token, which is tried if that of the session is refused.
    pub token: Option<&'a str>,
}

/// The answer to a request.
pub struct Answer {
    pub status: StatusCode,
    /// The body of a success.
    pub body: Result<Vec<u8>>,
}

impl Answer {
    /// The body of a success; `None` for this other status.
    pub fn unless(self, expected: StatusCode) -> Result<Option<Vec<u8>>> {
        (self.status != expected).then_some(self.body).transpose()
    }

    fn is_denied(&self) -> bool {
        StatusClass::of(self.status.as_u16()) == StatusClass::Denied
    }
}

/// The cause of an error whose answer had the status 403.
#[derive(Debug)]
struct Forbidden(String);

impl fmt::Display for Forbidden {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Forbidden {}

/// Whether the catalog has answered that the client lacks a right.
pub fn is_forbidden(error: &OperatorError) -> bool {
    error.source.as_ref().is_some_and(|cause| cause.is::<Forbidden>())
}

/// What a login has given.
#[derive(Clone, Default)]
struct Pass {
    headers: HeaderMap,
    signer: Option<Arc<Signer>>,
    /// What an answer may repeat, and no message may show.
    secrets: Vec<String>,
    /// By the monotonic clock.
    until: Duration,
}

impl Pass {
    async fn look_up(&mut self, reference: &str) -> Result<String> {
        let reference = reference.to_owned();
        let found = blocking(move || {
            let unread = |why| refused(format!("the secret '${{{reference}}}' cannot be read: {why}"));
            secret::look_up(&reference).map_err(unread)
        });
        found.await.inspect(|secret| self.secrets.push(secret.clone()))
    }

    fn set(&mut self, name: HeaderName, text: &str, secret: &str) -> Result<()> {
        let mut value = HeaderValue::from_str(&format!("{text}{secret}"))
            .map_err(|_| refused(format!("the secret for the header '{name}' must be one line of text")))?;
        value.set_sensitive(true);
        self.headers.insert(name, value);
        self.secrets.extend([secret, secret.rsplit(' ').next().unwrap_or_default()].map(str::to_owned));
        Ok(())
    }
}

pub struct Session {
    pub access: Access,
    pub clock: Arc<dyn Clock>,
    http: GuardedClient,
    pass: Mutex<Pass>,
}

impl Session {
    /// Sends nothing yet. Blocks its thread.
    pub fn new(access: Access, clock: Arc<dyn Clock>) -> Result<Session> {
        let guard = hosts::guard(Reach::Private).map_err(refused)?;
        let issuer = if let Login::Client { server, .. } = &access.login { server.as_ref() } else { None };
        let mut has_tls = false;
        for address in [&access.uri].into_iter().chain(issuer) {
            // The resolver is not asked about a host that is a number, and its refusals would be tried again.
            let url = Url::parse(address).map_err(|error| refused(error.to_string()))?;
            hosts::check(&guard, url.host_str().unwrap_or_default()).map_err(refused)?;
            has_tls |= url.scheme() == "https";
        }
        let is_amazon = access.signed.as_ref().is_some_and(|signed| signed.signing.is_amazon());
        let proxies = if is_amazon && issuer.is_none() { Proxies::Standard } else { Proxies::Explicit };
        let http = Builder::new(proxies)
            .map_err(refused)?
            .needs_tls(has_tls)
            .tune(|client| client.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT))
            .guarded(guard)
            .map_err(|reason| OperatorError::external(CATALOG, reason))?;
        Ok(Session { access, clock, http, pass: Mutex::default() })
    }

    /// **Errors**: there is no answer.
    pub async fn send(&self, call: &Call<'_>) -> Result<Answer> {
        let request = |pass: &Pass| {
            let request = self.http.request(call.method.clone(), &call.url).query(&call.query);
            let request = call.body.iter().fold(request, |request, body| {
                request.header(CONTENT_TYPE, "application/json").body(body.to_string())
            });
            request.headers(pass.headers.clone())
        };
        let pass = self.pass(false).await?;
        let answer = self.exchange(&call.what, request(&pass), &pass).await?;
        // The job has not asked for the token of a table, so its own login comes first.
        if let Some(token) = call.token.filter(|_| answer.is_denied()) {
            let mut lent = pass.clone();
            lent.set(AUTHORIZATION, "Bearer ", token)?;
            let second = self.exchange(&call.what, request(&lent), &lent).await?;
            if !second.is_denied() {
                return Ok(second);
            }
        }
        if !answer.is_denied() {
            return Ok(answer);
        }
        let new = self.pass(true).await?;
        let may_differ = new.signer.is_some() || matches!(self.access.login, Login::Client { .. });
        if new.headers == pass.headers && !may_differ {
            return Ok(answer);
        }
        self.exchange(&call.what, request(&new), &new).await
    }

    async fn pass(&self, is_refused: bool) -> Result<Pass> {
        let mut kept = self.pass.lock().await;
        if is_refused || kept.until <= self.clock.monotonic() {
            *kept = self.log_in().await?;
        }
        Ok(kept.clone())
    }

    async fn log_in(&self) -> Result<Pass> {
        let now = self.clock.monotonic();
        let mut pass = Pass { until: now + LIFETIME_MAX, ..Pass::default() };
        if let Some(signed) = self.access.signed.clone() {
            let signer = blocking(move || {
                let signer = Signer::new(&signed.signing, &S3Environment::of_process());
                signer.map_err(|why| refused(format!("requests to the catalog cannot be signed: {why}")))
            });
            pass.signer = Some(Arc::new(signer.await?));
        }
        for header in &self.access.headers {
            let secret = match &header.reference {
                Some(reference) => pass.look_up(reference).await?,
                None => String::new(),
            };
            pass.set(header.name.clone(), &header.text, &secret)?;
        }
        let (scheme, secret) = match &self.access.login {
            Login::Anonymous => return Ok(pass),
            Login::Token(token) => ("Bearer ", pass.look_up(token).await?),
            Login::Basic { user, password } => {
                let password = pass.look_up(password).await?;
                ("Basic ", BASE64_STANDARD.encode(format!("{user}:{password}")))
            }
            Login::Client { credential, server, form } => {
                let (what, both) = ("give a token", pass.look_up(credential).await?);
                let (id, secret) = both.split_once(':').map_or((None, &*both), |(id, of)| (Some(id), of));
                pass.secrets.extend([secret.to_owned(), escaped(secret)]);
                let mut fields = vec![("grant_type", "client_credentials")];
                fields.extend(form.iter().map(|(name, value)| (*name, value.as_str())));
                fields.push(("client_secret", secret));
                fields.extend(id.map(|id| ("client_id", id)));
                let url = server.clone().unwrap_or_else(|| format!("{}/v1/oauth/tokens", self.access.uri));
                let mut headers = pass.headers.clone();
                headers.remove(CONTENT_TYPE);
                let request = self.http.request(Method::POST, url).headers(headers).form(&fields);
                let answer = self.json(what, &self.exchange(what, request, &pass).await?.body?)?;
                let lifetime = answer["expires_in"].as_u64().map_or(LIFETIME_MAX, Duration::from_secs);
                pass.until = now + (lifetime - lifetime / 10).min(LIFETIME_MAX);
                let token = answer["access_token"].as_str();
                ("Bearer ", token.ok_or_else(|| self.failed(what, "its answer has none"))?.to_owned())
            }
        };
        pass.set(AUTHORIZATION, scheme, &secret)?;
        Ok(pass)
    }

    /// Sends a request, and repeats it while the catalog throttles it and patience lasts.
    async fn send_patiently(&self, request: RequestBuilder) -> Result<Response, String> {
        let deadline = self.clock.monotonic() + PATIENCE;
        let mut failures = 0;
        loop {
            let Some(copy) = request.try_clone() else { return self.http.send(request).await };
            let response = self.http.send(copy).await?;
            if StatusClass::of(response.status().as_u16()) != StatusClass::Throttled {
                return Ok(response);
            }
            failures += 1;
            let least_pause = retry::pause(retry::BACKOFF, failures, self.clock.as_ref());
            let pause = asked_pause(&response).unwrap_or_default().max(least_pause);
            if pause > deadline.saturating_sub(self.clock.monotonic()) {
                return Ok(response);
            }
            self.clock.sleep(pause).await;
        }
    }

    async fn exchange(&self, what: &str, request: RequestBuilder, pass: &Pass) -> Result<Answer> {
        let (client, request) = request.build_split();
        let mut request = request.map_err(|error| self.failed(what, &weir_http::reason(error)))?;
        let mut secrets = pass.secrets.clone();
        if let Some(signer) = &pass.signer {
            let signed = signer.sign(&mut request, self.clock.as_ref()).await;
            secrets.extend(signed.map_err(|error| self.failed(what, &error.message))?);
        }
        let request = RequestBuilder::from_parts(client, request);
        let failed = |reason: String| {
            let secrets = secrets.iter().filter(|secret| !secret.is_empty());
            self.failed(what, &secrets.fold(reason, |reason, secret| reason.replace(secret, "***")))
        };
        let mut response = self.send_patiently(request).await.map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(weir_http::reason(error)))? {
            body.extend_from_slice(&chunk);
            if body.len() > ANSWER_BYTES_MAX {
                return Err(self.failed(what, "its answer is larger than 64 MiB: expire snapshots"));
            }
        }
        let status = response.status();
        if status.is_success() {
            return Ok(Answer { status, body: Ok(body) });
        }
        // Only what the protocol defines is shown: the address may be that of any service.
        let body: Json = serde_json::from_slice(&body).unwrap_or_default();
        let said = [&body["error"]["message"], &body["error_description"], &body["error"]];
        // AWS refuses a signature in its own format, before the request reaches the catalog.
        let is_of_aws = response.headers().contains_key("x-amzn-errortype");
        let of_aws = [&body["message"], &body["Message"]].into_iter().filter(|_| is_of_aws);
        let said = said.into_iter().chain(of_aws).find_map(Json::as_str).map(|said| format!(": {said}"));
        let mut error = failed(format!("it answered {status}{}", said.unwrap_or_default()));
        if let Some(cause) = error.source.take_if(|_| status == StatusCode::FORBIDDEN) {
            error = error.because(Forbidden(cause.to_string()));
        }
        Ok(Answer { status, body: Err(error) })
    }

    pub fn json(&self, what: &str, body: &[u8]) -> Result<Json> {
        serde_json::from_slice(body).map_err(|_| self.failed(what, "its answer is no JSON"))
    }

    pub fn failed(&self, what: &str, reason: &str) -> OperatorError {
        OperatorError::external(CATALOG, format!("the catalog at {} did not {what}", self.access.uri))
            .because(String::from_iter(reason.chars().take(SHOWN_CHARS_MAX)))
    }
}

/// The seconds of the header `Retry-After`.
fn asked_pause(response: &Response) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    seconds.trim().parse().ok().map(Duration::from_secs)
}

fn refused(reason: String) -> OperatorError {
    OperatorError::user(CATALOG, reason)
}

/// A name as a part of a URL.
pub fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}
