//! Parses the addresses of stores for `open`. Pure.

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

use super::store_url_error;
use crate::{Result, layout};

/// The parsed address of a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Address {
    /// An absolute directory.
    Local(PathBuf),
    /// A bucket, and a prefix without slashes at its ends (may be empty).
    Bucket {
        /// The address of the whole bucket.
        root: String,
        /// Prefix in the bucket.
        prefix: String,
    },
}

pub(crate) fn parse(url: &str) -> Result<Address> {
    let bad = |reason: &str| Err(store_url_error(url, reason));
    if weir_s3::address::is_bucket(url) {
        return parse_bucket(url);
    }
    let path = match url.strip_prefix("file:") {
        Some(rest) => {
            let path = rest.strip_prefix("//localhost").or_else(|| rest.strip_prefix("//")).unwrap_or(rest);
            if !path.starts_with('/') {
                return bad("a file URL has three slashes: file:///directory");
            }
            match percent_decode(path) {
                Some(path) => path,
                None => {
                    return bad(
                        "a '%' is not followed by two hexadecimal digits, or the bytes are not UTF-8",
                    );
                }
            }
        }
        None if url.contains("://") => {
            // It may have a password or a signature, and refusals are written to the audit log.
            let scheme = url.split_once("://").filter(|_| url.contains(['@', '?']));
            let shown = scheme.map_or_else(|| url.to_owned(), |(scheme, _)| format!("{scheme}://..."));
            return Err(store_url_error(
                &shown,
                "use file:///directory, a plain directory, s3://bucket/prefix, gs://bucket/prefix or \
                 abfss://container@account.dfs.core.windows.net/prefix",
            ));
        }
        None if url.trim().is_empty() => return bad("it is empty"),
        None => url.to_owned(),
    };
    match std::path::absolute(&path) {
        Ok(path) if path.to_str().is_some() => Ok(Address::Local(path)),
        _ => bad("it is not a path in UTF-8"),
    }
}

fn parse_bucket(url: &str) -> Result<Address> {
    let bad = |reason: &str| Err(store_url_error(url, reason));
    let prefix = weir_s3::address::split(url)?.1.trim_matches('/');
    if prefix.len() > 256 || !prefix.is_empty() && layout::check_path(prefix).is_err() {
        return bad("a prefix has at most 256 letters, digits, '-', '_', '.' and single '/'");
    }
    Ok(Address::Bucket { root: weir_s3::address::root(url)?, prefix: prefix.to_owned() })
}

/// The URL of a local directory, which [`parse`] reads back.
pub(crate) fn file_url(root: &Path) -> String {
    format!("file://{}", root.display().to_string().replace('%', "%25"))
}

/// `None` for bytes that are not UTF-8, and for a '%' without two hexadecimal digits. The library accepts the
/// latter as it is, and a mistyped URL would then create a directory.
fn percent_decode(text: &str) -> Option<String> {
    let is_escape =
        |after: &str| after.len() >= 2 && after.bytes().take(2).all(|byte| byte.is_ascii_hexdigit());
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read() {
        let local = |path: &str| Address::Local(PathBuf::from(path));
        let bucket =
            |root: &str, prefix: &str| Address::Bucket { root: root.to_owned(), prefix: prefix.to_owned() };
        let cases = [
            ("/data/chk", local("/data/chk")),
            ("file:///data/chk", local("/data/chk")),
            ("file:/data", local("/data")),
            ("file://localhost/data", local("/data")),
            ("file:///a%20b%25", local("/a b%")),
            ("s3://bucket", bucket("s3://bucket", "")),
            ("s3a://bucket/a/b/", bucket("s3://bucket", "a/b")),
            ("gs://bucket/a", bucket("gs://bucket", "a")),
            ("abfs://box@lake.dfs.core.windows.net/a", bucket("abfss://box@lake.dfs.core.windows.net", "a")),
        ];
        for (url, expected) in cases {
            assert_eq!(parse(url).expect("it is good"), expected, "{url}");
        }
        assert_eq!(parse(&file_url(Path::new("/a b%20"))).expect("it is good"), local("/a b%20"));
        assert!(
            matches!(parse("relative/dir").expect("it is good"), Address::Local(path) if path.is_absolute())
        );
    }

    #[test]
    fn bad_addresses_say_what_to_write() {
        for url in [
            "",
            " ",
            "file://host/x",
            "file:x",
            "file:///a%2",
            "hdfs://host/x",
            "s3://",
            "s3://UP/x",
            "s3://b",
        ] {
            assert_eq!(parse(url).expect_err("it is bad").code(), "checkpoint-store-url", "{url:?}");
        }
        for prefix in ["a//b", "a/../b", "a b", "SlowDown/x", "x/InternalError"] {
            assert!(parse(&format!("s3://bucket/{prefix}")).is_err(), "{prefix}");
        }
        for url in ["s3://key:hunter2@bucket/x", "ftp://me:hunter2@host/x", "https://host/x?sig=hunter2"] {
            let secret = parse(url).expect_err("it has a secret").to_string();
            assert!(!secret.contains("hunter2"), "{secret}");
        }
    }
}
