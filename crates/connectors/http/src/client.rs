//! Sends one request and says what the answer means. The only file that knows the HTTP library.

use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Response, StatusCode, Url};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::hosts::{self, HostError};
use weir_core::Clock;
use weir_core::address::AddressGuard;
use weir_http::{Builder, GuardedClient, Proxies};

use crate::queue::{Answer, Request};
use crate::secrets::{Secrets, origin};
use crate::settings::HttpSettings;
use crate::template::Template;

/// The webhook has an address that it must not have.
pub const ADDRESS: &str = "http-address";
/// A secret cannot be read.
const SECRET: &str = "http-secret";
/// Longest time for which a webhook may ask to be left alone.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How much of an answer is read, so that the connection can be used again.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// How much of an answer is shown.
const SHOWN_CHARS_MAX: usize = 300;
/// Longest wait for the rest of an answer whose status is known, and for the name when the sink opens.
const PATIENCE: Duration = Duration::from_secs(2);

/// Calls one webhook.
pub struct Client {
    http: GuardedClient,
    settings: HttpSettings,
    secrets: Secrets,
    guard: AddressGuard,
    clock: Arc<dyn Clock>,
}

impl Client {
    /// A client.
    ///
    /// **Errors**: external, if TLS or the proxy cannot be set up.
    pub fn new(settings: HttpSettings, guard: AddressGuard, clock: Arc<dyn Clock>) -> Result<Client> {
        let failed = |reason| OperatorError::external("http-tls", format!("cannot call a webhook: {reason}"));
        let http = Builder::new(Proxies::Explicit)
            .map_err(failed)?
            .tune(|client| client.pool_max_idle_per_host(settings.limits.in_flight))
            .guarded(guard.clone())
            .map_err(failed)?;
        Ok(Client { http, settings, secrets: Secrets::default(), guard, clock })
    }

    /// Looks for mistakes that no retry heals: a secret that is missing, an address inside. A webhook that
    /// does not answer is none.
    ///
    /// **Errors**: `http-secret`, `http-address`.
    pub async fn check(&self, template: &Template) -> Result<()> {
        let missing = |reason| OperatorError::user(SECRET, reason);
        self.headers("").await.map_err(missing)?;
        for part in template.fixed() {
            self.secrets.fill_body(part).await.map_err(missing)?;
        }
        self.secrets.fill(&self.settings.url).await.map_err(missing)?;
        let inside = |reason| OperatorError::user(ADDRESS, reason);
        let url = self.url().await.map_err(inside)?;
        let host = url.host_str().unwrap_or_default().to_owned();
        let resolved = tokio::select! {
            resolved = hosts::resolve(&self.guard, &host, 0) => resolved,
            () = self.clock.sleep(PATIENCE) => return Ok(()),
        };
        match resolved {
            Err(HostError::Refused(reason)) => Err(inside(reason)),
            Err(HostError::Unknown(_)) | Ok(_) => Ok(()),
        }
    }

    /// Sends a request.
    pub async fn send(&self, request: &Request) -> Answer {
        let timeout = self.settings.timeout;
        let sent = tokio::select! {
            sent = self.begin(request) => sent,
            () = self.clock.sleep(timeout) => Err(format!("no answer within {} ms", timeout.as_millis())),
        };
        match sent {
            Ok(response) => self.judge(response).await,
            Err(reason) => {
                let reason = self.named(&self.secrets.hide(&reason));
                Answer::Failed { reason, retry_after: None, is_throttled: false }
            }
        }
    }

    async fn begin(&self, request: &Request) -> std::result::Result<Response, String> {
        let (url, headers) = (self.url().await?, self.headers(&request.key).await?);
        let body = self.secrets.fill_body(&request.body).await?;
        let sending = self.http.request(self.settings.method.clone(), url).headers(headers).body(body);
        self.http.send(sending).await
    }

    /// The address with its secrets. One that is a number is checked here, since no name is resolved then.
    async fn url(&self) -> std::result::Result<Url, String> {
        // The error may contain the secret.
        let url = self.secrets.fill(&self.settings.url).await?;
        let url = Url::parse(&url).map_err(|error| format!("the secret is not a URL: {error}"))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err("the URL must begin with https:// or http://".to_owned());
        }
        self.guard.check_number(url.host_str().unwrap_or_default()).map(|()| url)
    }

    async fn headers(&self, key: &str) -> std::result::Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        for (name, value) in &self.settings.headers {
            let wrong = || format!("the header '{name}' cannot be sent: does its secret have a line end?");
            let value = self.secrets.fill(value).await?;
            let mut value = HeaderValue::from_str(&value).map_err(|_| wrong())?;
            value.set_sensitive(true);
            headers.insert(HeaderName::from_bytes(name.as_bytes()).map_err(|_| wrong())?, value);
        }
        let name = HeaderName::from_bytes(self.settings.key_header.as_bytes());
        if let (Ok(name), Ok(key)) = (name, HeaderValue::from_str(key)) {
            headers.insert(name, key);
        }
        Ok(headers)
    }

    /// What an answer means.
    async fn judge(&self, response: Response) -> Answer {
        let status = response.status();
        if !status.is_success() {
            self.secrets.add_address(response.url());
        }
        let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_after = retry_after.and_then(|value| pause(value, self.clock.wall_unix_us()));
        let text = tokio::select! {
            text = beginning(response) => text,
            () = self.clock.sleep(PATIENCE) => String::new(),
        };
        if status.is_success() {
            return Answer::Delivered;
        }
        let text: String = self.secrets.hide(&text).chars().take(SHOWN_CHARS_MAX).collect();
        let reason = self.named(format!("answered {status}: {text}").trim_end_matches([':', ' ']));
        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            self.secrets.forget();
        }
        let is_retried = status.is_redirection()
            || status.is_server_error()
            || self.settings.retried.contains(&status.as_u16());
        if is_retried {
            let is_throttled = status == StatusCode::TOO_MANY_REQUESTS || retry_after.is_some();
            Answer::Failed { reason, retry_after, is_throttled }
        } else {
            Answer::Refused(reason)
        }
    }

    /// The host of the webhook, and what it did.
    fn named(&self, what: &str) -> String {
        format!("{} {}: {what}", self.settings.method, origin(&self.settings.url))
    }
}

/// The beginning of an answer.
async fn beginning(mut response: Response) -> String {
    let (mut text, mut bytes) = (Vec::new(), 0);
    while let Ok(Some(chunk)) = response.chunk().await {
        bytes += chunk.len();
        let room = (4 * SHOWN_CHARS_MAX).saturating_sub(text.len());
        text.extend_from_slice(&chunk[..chunk.len().min(room)]);
        if bytes > ANSWER_BYTES_MAX {
            break;
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// How long a `Retry-After` asks to wait: a number of seconds, or a date.
fn pause(value: &str, now_us: i64) -> Option<Duration> {
    let seconds = match value.trim().parse::<u64>() {
        Ok(seconds) => seconds,
        Err(_) => {
            let date = chrono::DateTime::parse_from_rfc2822(value.trim()).ok()?;
            u64::try_from(date.timestamp() - now_us / 1_000_000).unwrap_or(0)
        }
    };
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_has_a_limit() {
        let now_us = 1_704_067_200_000_000;
        for (value, seconds) in [
            ("120", Some(120)),
            ("Mon, 01 Jan 2024 00:01:00 GMT", Some(60)),
            ("Sun, 31 Dec 2023 00:00:00 GMT", Some(0)),
            ("99999999999", Some(3600)),
            ("soon", None),
        ] {
            assert_eq!(pause(value, now_us), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
