//! Tokens of an OIDC provider, by the grant `client_credentials` (RFC 6749, 4.4), and tokens that another
//! program keeps in a file, as Kubernetes does. Only the brokers verify them. No error quotes one.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::header::ACCEPT;
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use serde_json::Value;
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::{hosts, private};
use weir_connector_kit::retry::StatusClass;
use weir_core::address::Reach;
use weir_http::{Builder, GuardedClient, Proxies};

use super::Token;
use crate::client::{REFUSED, TIMEOUT, UNREACHABLE, with_secrets};

/// Longest answer of a provider.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// How long a token is taken to be valid if nobody says. **Units**: milliseconds.
const LIFETIME_DEFAULT_MS: i64 = 600_000;
/// Providers count their tokens, and some charge for them.
const OIDC_RENEWAL_MAX: Duration = Duration::from_secs(3_600);
const FILE_RENEWAL_MAX: Duration = Duration::from_secs(60);

/// A client of an OIDC provider.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OidcClient {
    /// Where tokens are issued.
    pub url: Url,
    /// The id of the client.
    pub id: String,
    /// A reference to its secret.
    pub secret: String,
    /// What the token is asked for.
    pub scope: Option<String>,
    /// A file with authorities that are trusted beside those of the system.
    pub authority: Option<String>,
}

impl OidcClient {
    /// Asks for a token.
    ///
    /// **Errors**: `kafka-refused`, `kafka-unreachable`.
    pub async fn token(&self, now_ms: i64) -> Result<Token> {
        let what = format!("cannot get a token for Kafka from {}", self.url.origin().ascii_serialization());
        let client = self.client().map_err(|why| OperatorError::user(REFUSED, format!("{what}: {why}")))?;
        let secret = with_secrets(&self.secret)?;
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
        let request = client.request(Method::POST, self.url.clone()).basic_auth(&self.id, Some(&secret));
        let (status, answer) = answer(&client, request.form(&form).header(ACCEPT, "application/json"))
            .await
            .map_err(|why| OperatorError::external(UNREACHABLE, format!("{what}: {why}")))?;
        if !status.is_success() {
            let said = ["error", "error_description"].into_iter().filter_map(|field| answer[field].as_str());
            let mut said: String = said.flat_map(|text| [": ", text]).collect();
            if !secret.is_empty() {
                said = said.replace(&secret, "***");
            }
            let is_passing = StatusClass::of(status.as_u16()).is_passing();
            let code = if is_passing { UNREACHABLE } else { REFUSED };
            return Err(OperatorError::external(code, format!("{what}: it answers {status}{said}")));
        }
        let Some(text) = answer["access_token"].as_str().filter(|text| is_token(text)) else {
            return Err(OperatorError::external(REFUSED, format!("{what}: its answer has no access_token")));
        };
        // Some providers write it as a text. It comes first because it does not depend on their clock.
        let seconds = answer["expires_in"].as_i64().or_else(|| answer["expires_in"].as_str()?.parse().ok());
        let expires_ms = seconds.map(|seconds| now_ms.saturating_add(seconds.saturating_mul(1000)));
        token(text, (now_ms, expires_ms), OIDC_RENEWAL_MAX)
            .map_err(|why| OperatorError::external(REFUSED, format!("{what}: {why}")))
    }

    fn client(&self) -> Result<GuardedClient, String> {
        let guard = hosts::guard(Reach::Private)?;
        guard.check_number(self.url.host_str().unwrap_or_default())?;
        let mut builder = Builder::new(Proxies::Standard)?;
        if let Some(path) = &self.authority {
            let pem = private::read_key(path).map_err(|error| format!("'{path}' cannot be read: {error}"))?;
            let authorities = weir_http::certificates(&pem);
            builder =
                builder.trust(authorities.ok_or_else(|| format!("'{path}' has no certificate in PEM"))?);
        }
        builder.tune(|client| client.timeout(TIMEOUT)).guarded(guard)
    }
}

/// The body is null unless it is JSON of a sensible length.
async fn answer(client: &GuardedClient, request: RequestBuilder) -> Result<(StatusCode, Value), String> {
    let (mut response, mut bytes) = (client.send(request).await?, Vec::new());
    while bytes.len() <= ANSWER_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(weir_http::reason)?
    {
        bytes.extend_from_slice(&chunk);
    }
    Ok((response.status(), serde_json::from_slice(&bytes).unwrap_or_default()))
}

/// The token in a file.
///
/// **Errors**: `kafka-refused`.
pub fn of_file(path: &str, now_ms: i64) -> Result<Token> {
    let read = private::read_secret(path).map_err(|error| error.to_string()).and_then(|bytes| {
        let text = std::str::from_utf8(bytes.trim_ascii()).ok().filter(|text| is_token(text));
        token(text.ok_or("the file must have one token and nothing else")?, (now_ms, None), FILE_RENEWAL_MAX)
    });
    let what = format!("cannot use the token for Kafka in '{path}'");
    read.map_err(|why| OperatorError::external(REFUSED, format!("{what}: {why}")))
}

/// librdkafka would quote a token that has other characters.
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn token(
    text: &str,
    (now_ms, expires_ms): (i64, Option<i64>),
    renewal_max: Duration,
) -> Result<Token, String> {
    let expires_ms = expires_ms.or_else(|| expiry_ms(text)).unwrap_or(now_ms + LIFETIME_DEFAULT_MS);
    if expires_ms <= now_ms {
        return Err(format!("the token expired {} s ago", now_ms.saturating_sub(expires_ms) / 1000));
    }
    // librdkafka counts in microseconds.
    Ok(Token { text: text.to_owned(), expires_ms: expires_ms.min(i64::MAX / 2_000), renewal_max })
}

/// The claim `exp`, if the token is a JWT (RFC 7519, 4.1.4).
fn expiry_ms(token: &str) -> Option<i64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    Some((serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_f64()? * 1000.0) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_of_a_file_lasts_as_its_claim_says() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let read = |text: &str| {
            std::fs::write(file.path(), text).expect("writes");
            let token = of_file(&file.path().to_string_lossy(), 60_000);
            token
                .map(|token| token.expires_ms)
                .map_err(|error| error.message.split_once("': ").unwrap().1.to_owned())
        };
        let jwt = |claims: &str| format!("e30.{}.c2ln\n", URL_SAFE_NO_PAD.encode(claims));
        assert_eq!(read(&jwt(r#"{"exp":90.5}"#)), Ok(90_500));
        assert_eq!(read("opaque"), Ok(660_000));
        assert_eq!(read(&jwt(r#"{"exp":20}"#)), Err("the token expired 40 s ago".to_owned()));
        for text in ["", "two\ntokens", "{\"access_token\": \"a\"}"] {
            assert_eq!(read(text), Err("the file must have one token and nothing else".to_owned()));
        }
    }

    #[test]
    fn key_of_the_process_is_no_token() {
        let key = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(key.path(), "key").expect("writes");
        weir_connector_kit::secret::hide(key.path());
        let error = of_file(&key.path().to_string_lossy(), 0).err().expect("it is refused");
        assert!(error.message.contains("the key of Weir itself"), "{error}");
    }

    /// Making the client connects to nothing.
    #[test]
    fn link_local_address_issues_no_tokens() {
        let at = |url: &str| {
            let (url, id, secret) = (url.parse().expect("a URL"), String::new(), String::new());
            OidcClient { url, id, secret, scope: None, authority: None }.client().err()
        };
        assert_eq!(at("http://127.0.0.1:1/token"), None);
        assert!(at("http://169.254.20.1/token").is_some_and(|why| why.contains("WEIR_CONNECTOR_NETWORKS")));
    }
}
