//! Addresses in object stores: `s3://bucket/prefix`, `gs://bucket/prefix` and
//! `abfss://container@account.dfs.core.windows.net/prefix` (pure).

use weir_core::buckets::azure_container;
pub use weir_core::buckets::{Cloud, is_bucket};

use crate::S3Error;

/// The client searches answers for these words to recognize errors, and answers contain the names of objects.
const CLIENT_WORDS: [&str; 2] = ["SlowDown", "InternalError"];

/// Whether a text is an address in S3.
pub fn is_s3(url: &str) -> bool {
    Cloud::of(url) == Some(Cloud::S3)
}

/// A path with Hadoop's schemes `s3a://` and `abfs://` spelled `s3://` and `abfss://`.
pub fn canonical(path: String) -> String {
    Cloud::split(&path).map(|(cloud, rest)| format!("{}://{rest}", cloud.scheme())).unwrap_or(path)
}

/// Splits an address into the bucket and the rest, without the slash between them. In Azure the bucket is a
/// container with the host of its account.
///
/// **Errors**: an invalid bucket name, credentials in the address, words that the client takes for errors.
pub fn split(url: &str) -> Result<(&str, &str), S3Error> {
    parts(url).map(|(_, bucket, rest)| (bucket, rest))
}

/// The address of the whole bucket, with the usual scheme and without a slash at its end.
///
/// **Errors**: as [`split`].
pub fn root(url: &str) -> Result<String, S3Error> {
    parts(url).map(|(cloud, bucket, _)| format!("{}://{bucket}", cloud.scheme()))
}

/// As [`split`], with the cloud.
pub(crate) fn parts(url: &str) -> Result<(Cloud, &str, &str), S3Error> {
    let Some((cloud, rest)) = Cloud::split(url) else {
        return Err(S3Error::new(url, "an address in a bucket begins with s3://, gs:// or abfss://"));
    };
    let (bucket, rest) = rest.split_once('/').unwrap_or((rest, ""));
    // The address may contain a secret, so these errors do not repeat it. Secret keys may contain a slash.
    let hidden = |reason: &str| Err(S3Error::new(&format!("{}://...@...", cloud.scheme()), reason));
    let has_login = bucket.contains('@') || bucket.contains(':') && rest.contains('@');
    let is_name = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    let is_google_name =
        || (3..=222).contains(&bucket.len()) && bucket.bytes().all(|of| is_name(of) || of == b'_');
    match cloud {
        Cloud::Azure if rest.contains("sig=") && rest.contains('?') => {
            hidden("a signature does not belong in an address: set AZURE_STORAGE_SAS_TOKEN")
        }
        Cloud::Azure if azure_container(bucket).is_none() => hidden(
            "an address in Azure is abfss://container@account.dfs.core.windows.net/prefix, in lower case and \
             without credentials",
        ),
        Cloud::S3 | Cloud::Google if has_login => {
            hidden("credentials do not belong in an address: use the environment")
        }
        Cloud::Google if !is_google_name() => Err(S3Error::new(
            url,
            "a bucket has 3 to 222 lower-case letters, digits, '-', '_' or '.': gs://bucket/prefix",
        )),
        Cloud::S3 if !(3..=63).contains(&bucket.len()) || !bucket.bytes().all(is_name) => Err(S3Error::new(
            url,
            "a bucket has 3 to 63 lower-case letters, digits, '-' or '.': s3://bucket/prefix",
        )),
        Cloud::S3 if CLIENT_WORDS.iter().any(|word| rest.contains(word)) => {
            Err(S3Error::new(url, "a prefix must not have the words SlowDown or InternalError in it"))
        }
        _ => Ok((cloud, bucket, rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_and_bad_ones_say_why() {
        assert_eq!(split("s3://bucket"), Ok(("bucket", "")));
        assert_eq!(split("s3a://bucket/a/b.csv"), Ok(("bucket", "a/b.csv")));
        assert_eq!(split("gs://my_bucket/a"), Ok(("my_bucket", "a")));
        let azure = "abfs://data@lake.dfs.core.windows.net/a@b";
        assert_eq!(split(azure), Ok(("data@lake.dfs.core.windows.net", "a@b")));
        assert_eq!(root(azure).as_deref(), Ok("abfss://data@lake.dfs.core.windows.net"));
        let bad = "/a s3:// s3://UP/x s3://b s3://bucket/x/SlowDown s3://my_bucket gs://b abfss://data/x \
                   abfss://data@lake.dfs.example/x abfss://data@a.b.dfs.core.windows.net";
        for bad in bad.split(' ') {
            assert!(split(bad).is_err(), "{bad}");
        }
        for secret in [
            "s3://key:hunter2@bucket/x",
            "s3://key:hunter2/hunter2@bucket/x",
            "gs://key:hunter2@bucket/x",
            "abfss://data:hunter2@lake.dfs.core.windows.net/x",
            "abfss://data@lake.dfs.core.windows.net/x?sv=1&sig=hunter2",
        ] {
            let refused = split(secret).expect_err("it has a secret").to_string();
            assert!(!refused.contains("hunter2"), "{refused}");
        }
    }
}
