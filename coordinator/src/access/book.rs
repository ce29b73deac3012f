//! The tokens of a cluster, each kept as the SHA-256 of its secret (pure). A secret has 256 random bits, so a
//! hash without salt or stretching gives nothing away.

use bytes::Bytes;
use prost::Message;
use subtle::ConstantTimeEq;
use tonic::Status;
use weir_checkpoint::{CheckpointError, envelope};
use weir_proto::v1::{self, TokenRole as Role};

/// Version that this program writes, and the newest it reads.
const FORMAT_VERSION: u32 = 1;
const MAGIC: &str = "weir-tokens";
const TOKENS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;
const PATTERN_BYTES_MAX: usize = 200;
/// The name of the token of `--admin-token-file`. No other token can have it.
pub(super) const GIVEN_NAME: &str = "--admin-token-file";

/// The hash of a secret.
#[derive(Clone, Debug)]
pub(super) struct TokenHash(Vec<u8>);

impl TokenHash {
    /// Compares in constant time.
    pub(super) fn is(&self, other: &TokenHash) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

/// Hashes a secret.
pub(super) fn hash(secret: &str) -> TokenHash {
    TokenHash(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, secret.as_bytes()).as_ref().to_vec())
}

/// The stored form too. Numbers of fields are never used again for something else.
#[derive(Clone, PartialEq, Message)]
pub(super) struct TokenBook {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<Entry>,
    /// Stays set when the last token is revoked: that must not open the cluster.
    #[prost(bool, tag = "2")]
    is_in_use: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(message, required, tag = "1")]
    token: v1::Token,
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
}

fn has_expired(token: &v1::Token, now_unix_ms: i64) -> bool {
    token.expires_at_unix_ms != 0 && token.expires_at_unix_ms <= now_unix_ms
}

impl TokenBook {
    /// Whether a token was ever made.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use
    }

    /// All tokens, by name.
    pub(super) fn tokens(&self) -> Vec<v1::Token> {
        self.entries.iter().map(|entry| entry.token.clone()).collect()
    }

    /// Whether a valid token has the role admin.
    pub(super) fn has_admin(&self, now_unix_ms: i64) -> bool {
        self.entries.iter().any(|of| of.token.role() == Role::Admin && !has_expired(&of.token, now_unix_ms))
    }

    /// The valid token with this hash.
    ///
    /// **Errors**: why there is none.
    pub(super) fn find(&self, shown: &TokenHash, now_unix_ms: i64) -> Result<&v1::Token, String> {
        match self.entries.iter().find(|entry| entry.hash.ct_eq(&shown.0).into()).map(|entry| &entry.token) {
            Some(token) if has_expired(token, now_unix_ms) => {
                Err(format!("the token '{}' has expired: ask an admin for a new one", token.name))
            }
            Some(token) => Ok(token),
            None => Err("the token is not one of this cluster, or was revoked".to_owned()),
        }
    }

    /// Adds a token.
    pub(super) fn add(
        &mut self,
        request: v1::CreateTokenRequest,
        hash: TokenHash,
        now_unix_ms: i64,
    ) -> Result<v1::Token, Status> {
        check(&request).map_err(Status::invalid_argument)?;
        let v1::CreateTokenRequest { name, role, jobs, lifetime_ms } = request;
        let Err(at) = self.entries.binary_search_by(|entry| entry.token.name.cmp(&name)) else {
            return Err(Status::already_exists(format!(
                "there is a token '{name}': revoke it, or take another name"
            )));
        };
        if self.entries.len() >= TOKENS_MAX {
            return Err(Status::resource_exhausted(format!("there are {TOKENS_MAX} tokens: revoke some")));
        }
        let expires_at_unix_ms =
            if lifetime_ms == 0 { 0 } else { now_unix_ms.saturating_add_unsigned(lifetime_ms) };
        let token = v1::Token { name, role, jobs, created_at_unix_ms: now_unix_ms, expires_at_unix_ms };
        self.entries.insert(at, Entry { token: token.clone(), hash: hash.0 });
        self.is_in_use = true;
        Ok(token)
    }

    /// Removes a token.
    pub(super) fn remove(&mut self, name: &str) -> Result<(), Status> {
        let at = self.entries.iter().position(|entry| entry.token.name == name);
        let at =
            at.ok_or_else(|| Status::not_found("there is no such token; `weir token list` shows them"))?;
        self.entries.remove(at);
        Ok(())
    }

    /// The tokens as they are kept.
    pub(super) fn encode(&self) -> Bytes {
        envelope::seal(MAGIC, FORMAT_VERSION, &self.encode_to_vec())
    }

    /// Reads what [`TokenBook::encode`] gave.
    ///
    /// **Errors**: it is damaged, or of a newer version.
    pub(super) fn decode(bytes: &[u8]) -> Result<TokenBook, CheckpointError> {
        let place = "the tokens";
        let (_, body) = envelope::open(MAGIC, FORMAT_VERSION, bytes, place)?;
        Message::decode(body).map_err(|error| CheckpointError::Malformed {
            place: place.to_owned(),
            reason: error.to_string(),
        })
    }
}

fn check(request: &v1::CreateTokenRequest) -> Result<(), String> {
    let v1::CreateTokenRequest { name, jobs, .. } = request;
    let is_plain = name.chars().all(|mark| mark.is_ascii_alphanumeric() || "._@-".contains(mark));
    if !is_plain
        || name.len() > NAME_BYTES_MAX
        || !name.starts_with(|mark: char| mark.is_ascii_alphanumeric())
    {
        return Err(format!(
            "the name of a token begins with a letter or digit, and has up to {NAME_BYTES_MAX} of \
             them or of ._@-"
        ));
    }
    match request.role() {
        Role::Unspecified => Err("the role must be push, viewer, operator or admin".to_owned()),
        Role::Admin if !jobs.is_empty() => {
            Err("an admin can make other tokens, so a pattern of jobs would not hold: take operator"
                .to_owned())
        }
        _ if jobs.len() > PATTERN_BYTES_MAX => {
            Err(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str, role: Role, lifetime_ms: u64) -> v1::CreateTokenRequest {
        v1::CreateTokenRequest { name: name.to_owned(), role: role.into(), jobs: String::new(), lifetime_ms }
    }

    #[test]
    fn token_counts_until_it_expires_or_is_revoked() {
        let mut book = TokenBook::default();
        book.add(request("root", Role::Admin, 10), hash("first secret"), 100).expect("is added");
        book.add(request("ci", Role::Viewer, 0), hash("second secret"), 100).expect("is added");
        let stored = book.encode();
        assert!(!String::from_utf8_lossy(&stored).contains("secret"));
        let mut book = TokenBook::decode(&stored).expect("is read");
        assert_eq!(book.find(&hash("first secret"), 109).map(|token| token.role()), Ok(Role::Admin));
        assert!(book.find(&hash("first secret"), 110).is_err_and(|why| why.contains("expired")));
        assert!(book.has_admin(109) && !book.has_admin(110) && book.find(&hash(""), 0).is_err());
        ["root", "ci"].into_iter().for_each(|name| book.remove(name).expect("is there"));
        assert!(book.find(&hash("second secret"), 0).is_err() && book.is_in_use());
    }

    #[test]
    fn wrong_tokens_are_refused() {
        let mut book = TokenBook::default();
        book.add(request("a", Role::Admin, 0), hash("a"), 0).expect("is added");
        let confined = v1::CreateTokenRequest { jobs: "x*".to_owned(), ..request("b", Role::Admin, 0) };
        let names = ["a", "", "a b", GIVEN_NAME, &"n".repeat(65)].map(|name| request(name, Role::Viewer, 0));
        for wrong in names.into_iter().chain([confined, request("b", Role::Unspecified, 0)]) {
            assert!(book.add(wrong.clone(), hash("b"), 0).is_err(), "{wrong:?}");
        }
    }
}
