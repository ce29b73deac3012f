//! Secrets of a webhook: references `${env:NAME}` and `${file:PATH}`, looked up on the worker when a request
//! is sent. Neither job graphs, checkpoints, dead letters nor logs contain a secret.
//!
//! In the body of a request a reference stands between two bytes that JSON never contains, so that a row with
//! the text `${file:/etc/passwd}` does not become one.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use reqwest::Url;
use weir_connector_api::OperatorError;
use weir_connector_api::json_rows::write_quoted;
use weir_connector_kit::guard::RESTORE_PATH;
use weir_connector_kit::secret;

/// Stands before and after a reference in the body of a request. JSON escapes control characters.
pub const MARK: u8 = 1;
/// Shorter secrets are not looked for in texts: they would be found everywhere.
const HIDDEN_CHARS_MIN: usize = 4;
/// Shorter pieces of an address are taken for words, like `services`.
const KEY_CHARS_MIN: usize = 12;

/// A part of a text of the settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TextPart<'t> {
    /// As it stands.
    Plain(&'t str),
    /// `env:NAME` or `file:PATH`.
    Secret(&'t str),
}

/// Cuts a text at its references.
///
/// **Errors**: what stands in `${..}` and is no reference.
pub fn parts(text: &str) -> Result<Vec<TextPart<'_>>, String> {
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        let (reference, next) = after.split_once('}').unwrap_or((after, ""));
        if !(reference.starts_with("env:") || reference.starts_with("file:")) {
            return Err(format!("'${{{reference}}}' is no secret: write ${{env:NAME}} or ${{file:PATH}}"));
        }
        parts.extend((!before.is_empty()).then_some(TextPart::Plain(before)));
        parts.push(TextPart::Secret(reference));
        rest = next;
    }
    parts.extend((!rest.is_empty()).then_some(TextPart::Plain(rest)));
    Ok(parts)
}

/// An address as people may see it: scheme, host and port, or the references in their place. With Slack and
/// others, the path is the secret.
pub fn origin(url: &str) -> String {
    let mut shown = String::new();
    for part in parts(url).unwrap_or_default() {
        match part {
            TextPart::Secret(reference) if shown.is_empty() => return format!("${{{reference}}}"),
            TextPart::Secret(reference) => shown += &format!("${{{reference}}}"),
            TextPart::Plain(text) => {
                for letter in text.chars() {
                    let is_scheme =
                        letter == '/' && !shown.contains("//") && shown.trim_end_matches('/').ends_with(':');
                    if "/\\?#".contains(letter) && !is_scheme {
                        return shown;
                    }
                    shown.push(letter);
                }
            }
        }
    }
    shown
}

/// The body of a request as people may see it: with references.
pub fn shown(body: &[u8]) -> Vec<u8> {
    let mut shown = Vec::with_capacity(body.len());
    for (index, part) in body.split(|byte| *byte == MARK).enumerate() {
        if index % 2 == 0 {
            shown.extend_from_slice(part);
        } else {
            shown.extend_from_slice(b"${");
            shown.extend_from_slice(part);
            shown.push(b'}');
        }
    }
    shown
}

/// Checks that the body of a restored request refers only to secrets that the `fixed` parts of the template
/// refer to. Whoever writes a savepoint could have any other secret sent.
///
/// **Errors**: `restore-path`.
pub fn check_restored<'t>(body: &[u8], fixed: impl Iterator<Item = &'t [u8]>) -> Result<(), OperatorError> {
    fn references(text: &[u8]) -> impl Iterator<Item = &[u8]> {
        text.split(|byte| *byte == MARK).skip(1).step_by(2)
    }
    let own: Vec<&[u8]> = fixed.flat_map(references).collect();
    let Some(other) = references(body).find(|reference| !own.contains(reference)) else { return Ok(()) };
    let message = format!(
        "a request in the checkpoint refers to the secret '${{{}}}', and the body of the sink does not: keep \
         it in the body until those requests are delivered",
        String::from_utf8_lossy(other)
    );
    Err(OperatorError::user(RESTORE_PATH, message))
}

/// A secret as it stands in a text of JSON, without the quotes around it.
fn quoted(secret: &str) -> String {
    let mut quoted = Vec::new();
    write_quoted(secret, &mut quoted);
    String::from_utf8_lossy(&quoted[1..quoted.len() - 1]).into_owned()
}

/// The secrets that were looked up.
#[derive(Default)]
pub struct Secrets {
    known: Mutex<BTreeMap<String, String>>,
    /// All that were ever sent. Late answers may repeat one that was looked up again since.
    sent: Mutex<BTreeSet<String>>,
}

impl Secrets {
    /// Looks all secrets up again at their next use: the webhook has refused them, so they may have changed.
    pub fn forget(&self) {
        self.known.lock().clear();
    }

    /// Makes secrets of the path and the query of an address. Many servers repeat them in a refusal.
    pub fn add_address(&self, url: &Url) {
        let whole = [url.path(), url.query().unwrap_or_default()];
        let pieces = whole.into_iter().flat_map(|text| text.split(['/', '&', '=']));
        let keys = pieces.filter(|piece| piece.len() >= KEY_CHARS_MIN);
        self.sent.lock().extend(keys.chain(whole).map(str::to_owned));
    }

    /// Replaces the references in a text.
    ///
    /// **Errors**: a secret that is not there.
    pub async fn fill(&self, text: &str) -> Result<String, String> {
        let mut filled = String::with_capacity(text.len());
        for part in parts(text)? {
            match part {
                TextPart::Plain(text) => filled.push_str(text),
                TextPart::Secret(reference) => filled.push_str(&self.look_up(reference).await?),
            }
        }
        Ok(filled)
    }

    /// Replaces the references in the body of a request.
    ///
    /// **Errors**: a secret that is not there.
    pub async fn fill_body(&self, body: &[u8]) -> Result<Vec<u8>, String> {
        let mut filled = Vec::with_capacity(body.len());
        for (index, part) in body.split(|byte| *byte == MARK).enumerate() {
            if index % 2 == 0 {
                filled.extend_from_slice(part);
                continue;
            }
            let secret = self.look_up(&String::from_utf8_lossy(part)).await?;
            filled.extend_from_slice(quoted(&secret).as_bytes());
        }
        Ok(filled)
    }

    /// Replaces secrets in a text that came from outside: some webhooks answer with what they were sent, also
    /// with the body, where secrets are quoted. The longest come first: of one that begins another one, the
    /// rest would stay.
    pub fn hide(&self, text: &str) -> String {
        let sent = self.sent.lock();
        let long = sent.iter().filter(|secret| secret.len() >= HIDDEN_CHARS_MIN);
        // PHP puts a backslash before each slash.
        let forms = |secret: &String| [secret.clone(), quoted(secret), quoted(secret).replace('/', "\\/")];
        let mut hidden: Vec<String> = long.flat_map(forms).collect();
        hidden.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
        hidden.iter().fold(text.to_owned(), |text, secret| text.replace(secret.as_str(), "***"))
    }

    async fn look_up(&self, reference: &str) -> Result<String, String> {
        if let Some(secret) = self.known.lock().get(reference) {
            return Ok(secret.clone());
        }
        let secret = {
            let reference = reference.to_owned();
            // A file may lie on a slow disk.
            tokio::task::spawn_blocking(move || secret::look_up(&reference)).await
        };
        let secret = secret.unwrap_or_else(|error| Err(error.to_string()));
        let secret =
            secret.map_err(|reason| format!("the secret '${{{reference}}}' cannot be read: {reason}"))?;
        self.known.lock().insert(reference.to_owned(), secret.clone());
        self.sent.lock().insert(secret.clone());
        Ok(secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn secrets_are_filled_in_and_never_shown() {
        weir_connector_kit::secret::trust_jobs();
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "pass\"word\n").expect("writes");
        let reference = format!("file:{}", file.path().display());
        let secrets = Secrets::default();
        let text = format!("Bearer ${{{reference}}}!");
        assert_eq!(secrets.fill(&text).await.as_deref(), Ok("Bearer pass\"word!"));
        let body =
            [b"{\"k\":\"", &[MARK][..], reference.as_bytes(), &[MARK], b"\",\"v\":\"${env:HOME}\"}"].concat();
        let filled = secrets.fill_body(&body).await.expect("fills");
        assert_eq!(filled, br#"{"k":"pass\"word","v":"${env:HOME}"}"#, "texts of rows stay as they are");
        assert_eq!(shown(&body), format!(r#"{{"k":"${{{reference}}}","v":"${{env:HOME}}"}}"#).as_bytes());
        assert_eq!(secrets.hide("you sent pass\"word"), "you sent ***");
        assert_eq!(secrets.hide(r#"you sent {"k":"pass\"word"}"#), r#"you sent {"k":"***"}"#);

        std::fs::write(file.path(), "pass\"word-2").expect("writes");
        secrets.forget();
        secrets.fill(&text).await.expect("fills");
        assert_eq!(secrets.hide("you sent pass\"word-2"), "you sent ***", "the older one begins it");
        std::fs::write(file.path(), "newer").expect("writes");
        assert_eq!(secrets.fill(&text).await.as_deref(), Ok("Bearer pass\"word-2!"));
        secrets.forget();
        assert_eq!(secrets.fill(&text).await.as_deref(), Ok("Bearer newer!"), "a secret may be replaced");
        assert_eq!(secrets.hide("you sent pass\"word"), "you sent ***", "an answer may be late");
        let missing = secrets.fill("${env:WEIR_TEST_NO_SUCH_SECRET}").await.expect_err("there is none");
        assert!(missing.contains("WEIR_TEST_NO_SUCH_SECRET"), "{missing}");
        assert!(parts("${secret}").is_err());
    }

    #[test]
    fn address_is_shown_without_path_and_query() {
        for (url, shown) in [
            ("https://example.com:8443/T0/KEY", "https://example.com:8443"),
            ("https://example.com?sig=KEY", "https://example.com"),
            ("https://${file:/run/host}/KEY", "https://${file:/run/host}"),
            ("${env:BASE}KEY", "${env:BASE}"),
        ] {
            assert_eq!(origin(url), shown);
        }
    }

    #[test]
    fn restored_request_gets_only_the_secrets_of_its_sink() {
        let check =
            |body: &[u8]| check_restored(body, [b"{\"k\":\"\x01env:KEY\x01\"".as_slice()].into_iter());
        assert!(check(b"\x01env:KEY\x01 file:/other").is_ok());
        for other in [b"\x01env:KEY\x01\x01file:/other\x01".as_slice(), b"\x01file:/other"] {
            assert_eq!(check(other).expect_err("is refused").code, RESTORE_PATH);
        }
    }
}
