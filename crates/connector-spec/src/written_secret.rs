//! Passwords and keys that a script writes out (`docs/internals/design/security.md`). The planner wraps each
//! in a reference that *carries* it. The leader exchanges that for a *sealed* one before it keeps or shows
//! anything. Connectors only see references.
//!
//! Both are spelled as variables of Weir itself. So whatever takes `${env:NAME}` takes them, and a process
//! that does not know them refuses them.

use std::ops::Range;
use std::sync::{PoisonError, RwLock};

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use weir_core::hex;

/// What the name of a carrying reference begins with. The secret follows in hexadecimal digits.
pub const CARRIED: &str = "WEIR_WRITTEN_";
/// What the name of a sealed reference begins with.
pub const SEALED: &str = "WEIR_SEALED_";
/// A key of the configuration of a graph that carries secrets. Leaders that cannot seal them refuse it.
pub const NEEDS_SEALING: &str = "passwords-in-script";
/// What is shown in the place of a secret.
pub const STARS: &str = "******";
/// What to write instead.
pub const CURE: &str = "a reference such as '${env:NAME}' or '${file:/run/secrets/name}'";
/// Why a sealed reference is not taken from a user.
pub const COPIED: &str = "a sealed secret serves only the job that it was submitted with: write the secret \
                          again, or a reference such as '${env:NAME}'";

/// What the keys of options end with whose whole values are credentials, with `-` for `.` and `_`.
const CREDENTIALS: &str = "password passphrase secret secret-key secretkey secret-access-key access-key-id \
                           accesskeyid api-key token credential key-pem keystore-key";
/// What the names of such headers contain.
pub const HEADERS: [&str; 8] =
    ["auth", "cookie", "credential", "key", "password", "secret", "signature", "token"];
/// The headers of a webhook that are known to be no secrets.
const PLAIN_HEADERS: [&str; 3] = ["accept", "content-type", "user-agent"];
/// Secrets are padded to a multiple of this, which hides their lengths.
const BLOCK_BYTES: usize = 32;

/// The keys of the clusters that this process serves.
static KEYS: RwLock<Vec<Vec<u8>>> = RwLock::new(Vec::new());

/// The parts of an option's value that are secrets and written out, in their order.
pub fn written(key: &str, value: &str) -> Vec<Range<usize>> {
    let key = key.to_lowercase().replace(['.', '_'], "-");
    let header = key.strip_prefix("headers-").or(key.strip_prefix("header-")).unwrap_or_default();
    let is_whole = CREDENTIALS.split(' ').any(|end| key.ends_with(end))
        || HEADERS.iter().any(|word| header.contains(word));
    let mut parts = match () {
        () if key.ends_with("jaas-config") => of_jaas(value),
        () if key.ends_with("user-info") => Vec::from_iter(value.find(':').map(|at| at + 1..value.len())),
        () => Vec::from_iter(is_whole.then_some(0..value.len())),
    };
    let refers = |text: &str| text.contains("${env:") || text.contains("${file:");
    parts.retain(|part| !part.is_empty() && !refers(&value[part.clone()]));
    parts
}

/// Cuts the `url` or one of the `headers.*` of a webhook into what may be shown and what may be a secret:
/// the path and the query, or the value of the header. `None` if it has no such part, if [`written`] finds
/// that part, or if the connector must see the value to refuse it.
pub fn split_webhook_option<'v>(key: &str, value: &'v str) -> Option<(&'v str, &'v str)> {
    if value.contains("${") || value.contains(STARS) {
        return None;
    }
    let start = if key == "url" {
        let (scheme, rest) = value.split_once("://")?;
        let is_http = ["http", "https"].iter().any(|known| scheme.trim().eq_ignore_ascii_case(known));
        value.len() - rest.len() + rest.find(['/', '?']).filter(|_| is_http)? + 1
    } else {
        let header = key.strip_prefix("headers.")?.to_lowercase();
        let is_unknown = !PLAIN_HEADERS.contains(&header.as_str()) && written(key, value).is_empty();
        (is_unknown && !value.contains(['\r', '\n'])).then_some(0)?
    };
    Some(value.split_at(start)).filter(|(_, secret)| !secret.is_empty())
}

/// Ends at the first of Java's escapes, which the connector refuses.
fn of_jaas(text: &str) -> Vec<Range<usize>> {
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some((name, after)) = rest.split_once('=') {
        let after = after.trim_start();
        let (from, length) = match after.chars().next() {
            Some(quote @ ('"' | '\'')) => (&after[1..], after[1..].find(quote)),
            _ => (after, after.find(|c: char| c.is_whitespace() || c == ';')),
        };
        let (start, length) = (text.len() - from.len(), length.unwrap_or(from.len()));
        if from[..length].contains('\\') {
            break;
        }
        if ["password", "clientSecret"].iter().any(|field| name.trim_end().ends_with(field)) {
            parts.push(start..start + length);
        }
        rest = &from[length..];
    }
    parts
}

/// The value of an option with a carrying reference for each secret that it writes out.
pub fn carried(key: &str, value: &str) -> String {
    let mut text = value.to_owned();
    for part in written(key, value).into_iter().rev() {
        text.replace_range(part.clone(), &format!("${{env:{CARRIED}{}}}", hex::encode(&value[part])));
    }
    text
}

/// A text in which each name that begins with `mark` is replaced by what `new` makes of its digits.
pub fn replaced(text: &str, mark: &str, mut new: impl FnMut(&str) -> String) -> String {
    let mut pieces = text.split(mark);
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |text, piece| {
        let rest = piece.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        text + &new(&piece[..piece.len() - rest.len()]) + rest
    })
}

/// A text with stars for its carrying references.
pub fn hidden(text: &str) -> String {
    replaced(text, CARRIED, |_| STARS.to_owned()).replace(&format!("${{env:{STARS}}}"), STARS)
}

/// A text with sealed references for its carrying ones. They are equal for equal secrets within one `scope`.
pub fn sealed(text: &str, key: &[u8], scope: &[u8]) -> String {
    replaced(text, CARRIED, |digits| {
        format!("{SEALED}{}", hex::encode(seal(digits, key, scope).unwrap_or_default()))
    })
}

fn seal(digits: &str, key: &[u8], scope: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = hex::decode(digits)?;
    let drawn = derived(derived(derived(key, b"nonce").as_ref(), scope).as_ref(), &bytes);
    let nonce = &drawn.as_ref()[..NONCE_LEN];
    // UTF-8 has no such byte.
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), u8::MAX);
    let once = Nonce::try_assume_unique_for_key(nonce).ok()?;
    cipher(key)?.seal_in_place_append_tag(once, Aad::empty(), &mut bytes).ok()?;
    Some([nonce, &bytes].concat())
}

fn unseal(digits: &str, key: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = hex::decode(digits)?;
    let (nonce, rest) = bytes.split_at_mut_checked(NONCE_LEN)?;
    let once = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let padded = cipher(key)?.open_in_place(once, Aad::empty(), rest).ok()?;
    Some(padded.iter().copied().take_while(|byte| *byte != u8::MAX).collect())
}

/// The secret of a reference like `env:NAME`; `None` unless it is a carrying or a sealed one.
///
/// **Errors**: this process lacks its key.
pub fn open(reference: &str) -> Option<Result<String, String>> {
    let name = reference.strip_prefix("env:")?;
    let bytes = match name.strip_prefix(SEALED) {
        Some(digits) => keys().iter().find_map(|key| unseal(digits, key)),
        None => hex::decode(name.strip_prefix(CARRIED)?),
    };
    Some(bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
        format!(
            "it was written in a script, so only that job can use it, in the cluster that accepted it: \
             submit the script again, best with {CURE}"
        )
    }))
}

/// From now on this process opens what was sealed with this key.
pub fn add_key(key: &[u8]) {
    let mut keys = KEYS.write().unwrap_or_else(PoisonError::into_inner);
    if !keys.iter().any(|known| known == key) {
        keys.push(key.to_vec());
    }
}

/// The keys of this process, for its workers.
pub fn keys() -> Vec<Vec<u8>> {
    KEYS.read().unwrap_or_else(PoisonError::into_inner).clone()
}

fn derived(key: &[u8], purpose: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), purpose)
}

fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, derived(key, b"cipher").as_ref()).ok().map(LessSafeKey::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_secret_and_written_out_is_carried() {
        for (key, value, shown) in [
            ("password", "a}'${b", "******"),
            ("password", "${env:A}", "${env:A}"),
            ("password", "", ""),
            ("username", "me", "me"),
            ("headers.Authorization", "Bearer a", "******"),
            ("avro-confluent.basic-auth.user-info", "me:a:b", "me:******"),
            (
                "sasl.jaas.config",
                "M u='password=a' password = \"b=;\";",
                "M u='password=a' password = \"******\";",
            ),
            ("sasl.jaas.config", "M clientSecret=é;", "M clientSecret=******;"),
        ] {
            assert_eq!(hidden(&carried(key, value)), shown);
        }
    }

    #[test]
    fn webhook_shows_only_its_server_and_known_headers() {
        for (key, value, expected) in [
            ("url", "https://h:1/T1/B2?a=b", Some(("https://h:1/", "T1/B2?a=b"))),
            ("url", "http://h?a=b", Some(("http://h?", "a=b"))),
            ("url", "https://h/", None),
            ("url", "https://h/${env:PATH}", None),
            ("url", "https://h/******", None),
            ("url", "jdbc:postgresql://h/shop", None),
            ("headers.X-Jwt", "a", Some(("", "a"))),
            ("headers.Content-Type", "text/plain", None),
        ] {
            assert_eq!(split_webhook_option(key, value), expected, "{value}");
        }
    }

    /// Clusters have stored such secrets. These digits come from OpenSSL's HMAC and ChaCha20-Poly1305.
    #[test]
    fn sealed_form_stays_what_it_is() {
        let stored = "f67fc4fc7098be9932629c785203d5510c598c0f8e9776dc19b7b5bcb687c19c\
                      2955f20e464b815172cd0d2dbce3a006d301cf151ab38eafb1232699";
        assert_eq!(seal(&hex::encode("sésame"), b"key", b"a"), hex::decode(stored));
        assert_eq!(unseal(stored, b"key").as_deref(), Some("sésame".as_bytes()));
    }

    #[test]
    fn sealed_secret_needs_its_key_and_tells_nothing_in_another_scope() {
        let seal = |secret, scope: &str| sealed(&carried("password", secret), b"key", scope.as_bytes());
        let read = |text: &str| open(&text[2..text.len() - 1]).expect("it is ours");
        let reference = seal("sésame", "a");
        assert_eq!(reference, seal("sésame", "a"));
        assert_ne!(reference, seal("sésame", "b"));
        assert_eq!(reference.len(), seal("x", "a").len());
        add_key(b"other");
        assert!(read(&reference).is_err());
        add_key(b"key");
        assert_eq!(read(&reference).as_deref(), Ok("sésame"));
        assert!(read(&reference.replace('}', "00}")).is_err());
        assert_eq!(open("env:HOME"), None);
    }
}
