//! Interprets the answers of an object store. Pure; the only file that knows the errors of `object_store`.

use bytes::Bytes;
use weir_core::error::chain;
use xxhash_rust::xxh3::Xxh3;

use crate::CheckpointError;
use crate::error::Cause;

/// Converts an error of the client. `Unreachable` means that a retry may help.
pub(crate) fn classify(operation: &'static str, place: &str, error: object_store::Error) -> CheckpointError {
    use object_store::Error;
    let place = place.to_owned();
    // Servers use different statuses for the same failure (403 or 404 for an unknown key), so their error
    // code counts too.
    let text = chain(&error).join(": ");
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let code =
        text.split_once("<Code>").and_then(|(_, after)| after.split_once("</Code>")).map(|(code, _)| code);
    let source = |error: Error| -> Cause { Box::new(error) };
    match error {
        error @ (Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => {
            CheckpointError::Permission { place, operation, source: source(error) }
        }
        error if code.is_some_and(is_denial) || says(&["code: AccessDenied"]) => {
            CheckpointError::Permission { place, operation, source: source(error) }
        }
        // The bucket or something else is missing, and not the object.
        error @ Error::NotFound { .. }
            if code.is_some_and(|code| !["NoSuchKey", "NotFound", "BlobNotFound"].contains(&code)) =>
        {
            CheckpointError::Refused { place, operation, source: source(error) }
        }
        Error::NotFound { .. } => CheckpointError::NotFound { place },
        Error::AlreadyExists { .. } | Error::Precondition { .. } if operation == "put" => {
            CheckpointError::AlreadyExists { place }
        }
        // A conflict with another request. The request had no condition, so a retry helps.
        error @ (Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
            CheckpointError::Unreachable { place, operation, source: source(error) }
        }
        error @ Error::Generic { .. } if says(&["non-partial response"]) => {
            CheckpointError::Malformed { place, reason: format!("the store ignores ranges ({error})") }
        }
        // Messages of the client for a Content-Range other than the requested one.
        error @ Error::Generic { .. } if says(&["Requested ", "Content-Range", "CONTENT_RANGE"]) => {
            CheckpointError::Malformed {
                place,
                reason: format!("the store returned another range ({error})"),
            }
        }
        // The request was damaged on the network; a retry helps.
        error if code.is_some_and(|code| DAMAGED_REQUEST.contains(&code)) => {
            CheckpointError::Unreachable { place, operation, source: source(error) }
        }
        error @ Error::Generic { .. } => match refusal(&text) {
            Some(507) => CheckpointError::DiskFull { place, source: source(error) },
            Some(_) => CheckpointError::Refused { place, operation, source: source(error) },
            None => CheckpointError::Unreachable { place, operation, source: source(error) },
        },
        error @ Error::JoinError { .. } => {
            CheckpointError::Unreachable { place, operation, source: source(error) }
        }
        error => CheckpointError::Refused { place, operation, source: source(error) },
    }
}

/// S3's codes for a request whose body is not the one that was signed.
const DAMAGED_REQUEST: &[&str] =
    &["XAmzContentSHA256Mismatch", "BadDigest", "InvalidDigest", "IncompleteBody"];

/// Whether the code of a store means missing permissions or wrong credentials.
fn is_denial(code: &str) -> bool {
    let known =
        ["AccessDenied", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken", "RequestTimeTooSkewed"];
    let is_of_azure =
        code == "AuthenticationFailed" || code.starts_with("Authorization") && !code.contains("Header");
    known.contains(&code) || is_of_azure || code.contains("AccessKey") || code.contains("UserNotFound")
}

/// The status of an answer that a retry will not change: 4xx (except timeout, conflict and too many requests)
/// and 507.
fn refusal(text: &str) -> Option<u16> {
    let (_, after) = text.split_once("status code: ")?;
    let status: u16 = after.get(..3)?.parse().ok()?;
    (matches!(status, 400..=499 | 507) && ![408, 409, 425, 429].contains(&status)).then_some(status)
}

/// Compares a stored object with the bytes to write, chunk by chunk, without keeping it in memory.
pub(crate) struct Comparison {
    ours: Bytes,
    at: usize,
    is_same_so_far: bool,
    hash: Xxh3,
}

/// The result of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoredBytes {
    /// Exactly our bytes.
    Ours,
    /// The start of our bytes: the object or the answer is torn.
    PartOfOurs {
        /// Their number.
        bytes: u64,
    },
    /// Other bytes. The hash distinguishes two such answers.
    Others {
        /// xxh3-128 of the bytes.
        hash: u128,
    },
}

impl Comparison {
    pub(crate) fn new(ours: Bytes) -> Self {
        Comparison { ours, at: 0, is_same_so_far: true, hash: Xxh3::new() }
    }

    /// Compares the next chunk; `false` when the object is longer than ours and need not be read on.
    pub(crate) fn take(&mut self, chunk: &[u8]) -> bool {
        self.hash.update(chunk);
        let expected = self.ours.get(self.at..self.at + chunk.len());
        self.is_same_so_far &= expected == Some(chunk);
        self.at += chunk.len();
        self.at <= self.ours.len()
    }

    pub(crate) fn finish(self) -> StoredBytes {
        match self.is_same_so_far {
            true if self.at == self.ours.len() => StoredBytes::Ours,
            true => StoredBytes::PartOfOurs { bytes: self.at as u64 },
            false => StoredBytes::Others { hash: self.hash.digest128() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(ours: &'static [u8], chunks: &[&[u8]]) -> StoredBytes {
        let mut comparison = Comparison::new(Bytes::from_static(ours));
        for chunk in chunks {
            if !comparison.take(chunk) {
                break;
            }
        }
        comparison.finish()
    }

    #[test]
    fn only_all_of_our_bytes_are_ours() {
        assert_eq!(compare(b"abc", &[b"ab", b"c"]), StoredBytes::Ours);
        assert_eq!(compare(b"", &[]), StoredBytes::Ours);
        assert_eq!(compare(b"abc", &[b"ab"]), StoredBytes::PartOfOurs { bytes: 2 });
        assert_eq!(compare(b"abc", &[]), StoredBytes::PartOfOurs { bytes: 0 });
        for others in [&[&b"abd"[..]][..], &[b"abc", b"d"], &[b"abcd"], &[b"x"], &[b"bc"]] {
            assert!(matches!(compare(b"abc", others), StoredBytes::Others { .. }), "{others:?}");
        }
        assert_ne!(compare(b"abc", &[b"x"]), compare(b"abc", &[b"y"]));
    }

    #[test]
    fn statuses_that_will_not_change_are_refusals() {
        let status = |code: &str| refusal(&format!("Server returned non-2xx status code: {code} Word: body"));
        assert_eq!((status("400"), status("404"), status("507")), (Some(400), Some(404), Some(507)));
        for later in ["408", "409", "429", "500", "503"] {
            assert_eq!(status(later), None, "{later}");
        }
        assert_eq!(refusal("connection refused"), None);
    }
}
