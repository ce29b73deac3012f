//! The options of an S3 store, from configuration keys and the environment. Credentials come only from the
//! environment and the profiles that it leads to, and are never printed.

use std::collections::BTreeMap;
use std::fmt;

use weir_core::address::Reach;
use weir_core::buckets::{AZURE_ENDPOINT, GS_ENDPOINT};

use crate::S3Error;
use crate::credentials::{self, CredentialSource};
use crate::profile::Profile;

/// Key of [`S3Options::endpoint`].
pub const S3_ENDPOINT: &str = "s3.endpoint";
/// Key of [`S3Options::region`].
pub const S3_REGION: &str = "s3.region";
/// Key of [`S3Options::path_style`].
pub const S3_PATH_STYLE: &str = "s3.path-style-access";
/// Key of [`S3Options::allow_http`].
pub const S3_ALLOW_HTTP: &str = "s3.allow-http";
/// Key of [`S3Options::encryption`]: `none`, `sse-s3` or `sse-kms`.
pub const S3_SSE_TYPE: &str = "s3.sse.type";
/// Key of the id in [`S3Encryption::Kms`].
pub const S3_KMS_KEY_ID: &str = "s3.sse.kms.key-id";
/// All keys.
pub const KEYS: [&str; 8] = [
    S3_ENDPOINT,
    S3_REGION,
    S3_PATH_STYLE,
    S3_ALLOW_HTTP,
    S3_SSE_TYPE,
    S3_KMS_KEY_ID,
    GS_ENDPOINT,
    AZURE_ENDPOINT,
];

/// How the store is asked to encrypt new objects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum S3Encryption {
    /// With keys of its own (SSE-S3).
    S3,
    /// With a key of its key management service (SSE-KMS).
    Kms {
        /// Id, ARN or alias of the key; the store's default key when absent.
        key_id: Option<String>,
    },
}

/// The options of an S3 store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct S3Options {
    /// Address of a server that is not Amazon's: `http://127.0.0.1:9000`.
    pub endpoint: Option<String>,
    /// Region. When not given, Amazon is asked for it; other stores get that of the process, or `us-east-1`.
    pub region: Option<String>,
    /// `http://endpoint/bucket/...` instead of `http://bucket.endpoint/...`. Most servers need it, except
    /// Amazon's.
    pub path_style: bool,
    /// Allows endpoints without TLS that are not on this machine.
    pub allow_http: bool,
    /// The default of the bucket applies when absent.
    pub encryption: Option<S3Encryption>,
    /// Address of the server for `gs://`, if that is not the usual one.
    pub gs_endpoint: Option<String>,
    /// The same for `abfss://`.
    pub azure_endpoint: Option<String>,
}

impl S3Options {
    /// Reads the [`KEYS`]. Other keys that begin with `s3.` are errors; all others are ignored.
    pub fn from_config(keys: &BTreeMap<String, String>) -> Result<S3Options, S3Error> {
        let mut options = S3Options::default();
        for (key, value) in keys.iter().filter(|(key, _)| key.starts_with("s3.")) {
            let truth = || match value.as_str() {
                "true" => Ok(true),
                "false" => Ok(false),
                _ => Err(S3Error::new(value, format!("{key} is true or false"))),
            };
            match key.as_str() {
                S3_ENDPOINT => options.endpoint = Some(value.clone()).filter(|value| !value.is_empty()),
                S3_REGION => options.region = Some(value.clone()).filter(|value| !value.is_empty()),
                S3_PATH_STYLE => options.path_style = truth()?,
                S3_ALLOW_HTTP => options.allow_http = truth()?,
                S3_SSE_TYPE | S3_KMS_KEY_ID => {}
                _ => return Err(S3Error::new(key, format!("no such key; there are {}", KEYS.join(", ")))),
            }
        }
        let text = |key: &str| keys.get(key).filter(|value: &&String| !value.is_empty());
        options.gs_endpoint = text(GS_ENDPOINT).cloned();
        options.azure_endpoint = text(AZURE_ENDPOINT).cloned();
        options.encryption = match (text(S3_SSE_TYPE).map(String::as_str), text(S3_KMS_KEY_ID)) {
            (Some("sse-kms"), key_id) => Some(S3Encryption::Kms { key_id: key_id.cloned() }),
            (_, Some(_)) => {
                return Err(S3Error::new(S3_KMS_KEY_ID, format!("it needs {S3_SSE_TYPE} sse-kms")));
            }
            (Some("sse-s3"), None) => Some(S3Encryption::S3),
            (Some("none") | None, None) => None,
            (Some(_), None) => return Err(S3Error::new(S3_SSE_TYPE, "it is none, sse-s3 or sse-kms")),
        };
        Ok(options)
    }
}

/// The credentials in the environment. `Debug` prints the names of variables, never their values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct S3Environment(BTreeMap<String, String>);

/// Variables that are used. An endpoint is never taken from the environment; a proxy is, by the client.
fn known_variables() -> impl Iterator<Item = &'static str> {
    credentials::variables()
        .chain(["AWS_REGION", "AWS_DEFAULT_REGION", Reach::Private.variable()])
        .chain(crate::clouds::variables())
}

/// Variables whose values are never shown.
const SECRETS: [&str; 2] = ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

impl S3Environment {
    /// The environment of this process.
    pub fn of_process() -> Self {
        Self::of(known_variables().filter_map(|name| Some((name.to_string(), std::env::var(name).ok()?))))
    }

    /// The known variables among the given ones that are not empty.
    pub fn of(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let is_known =
            |name: &str, value: &str| known_variables().any(|known| known == name) && !value.is_empty();
        S3Environment(variables.into_iter().filter(|(name, value)| is_known(name, value)).collect())
    }

    /// Replaces secrets in a text. A store that refuses a session token repeats it in its answer.
    pub fn without_secrets(&self, text: &str) -> String {
        let secrets = SECRETS.iter().filter_map(|name| self.get(name));
        secrets.fold(crate::clouds::without_secrets(self, text), |text, secret| text.replace(secret, "***"))
    }

    /// The region of the process: that of its variables, or of the profile that they name for credentials.
    /// No other profile counts, since a store that is not Amazon's may insist on the default region.
    pub fn region(&self) -> Option<String> {
        self.region_of_variables().map(str::to_owned).or_else(|| match credentials::source(self) {
            Ok(CredentialSource::Profile) => Profile::of(self).ok()?.region.clone(),
            _ => None,
        })
    }

    /// Why the profile that the variables name for credentials cannot be used.
    pub fn profile_problem(&self) -> Option<String> {
        (credentials::source(self) == Ok(CredentialSource::Profile)).then(|| Profile::of(self).err())?
    }

    pub(crate) fn region_of_variables(&self) -> Option<&str> {
        self.get("AWS_REGION").or_else(|| self.get("AWS_DEFAULT_REGION"))
    }

    /// One variable.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

impl fmt::Debug for S3Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    #[test]
    fn keys_are_read_and_unknown_ones_are_errors() {
        let all = keys(&[
            ("s3.endpoint", "http://h:1"),
            ("s3.path-style-access", "true"),
            ("parallelism.default", "2"),
        ]);
        let options = S3Options::from_config(&all).expect("they are good");
        assert_eq!(
            options,
            S3Options { endpoint: Some("http://h:1".into()), path_style: true, ..S3Options::default() }
        );
        for bad in [("s3.endpont", "x"), ("s3.allow-http", "yes"), (S3_SSE_TYPE, "kms"), (S3_KMS_KEY_ID, "k")]
        {
            let error = S3Options::from_config(&keys(&[bad])).expect_err("it is bad").to_string();
            assert!(error.contains(bad.0), "{error}");
        }
    }

    #[test]
    fn secrets_are_never_printed() {
        let environment = S3Environment::of([("AWS_SECRET_ACCESS_KEY".to_owned(), "hunter2".to_owned())]);
        let shown = format!("{environment:?}");
        assert!(shown.contains("AWS_SECRET_ACCESS_KEY") && !shown.contains("hunter2"), "{shown}");
        let token = S3Environment::of([("AWS_SESSION_TOKEN".to_owned(), "hunter2".to_owned())]);
        let answer = "<Code>InvalidToken</Code><Token-0>hunter2</Token-0>";
        assert_eq!(token.without_secrets(answer), "<Code>InvalidToken</Code><Token-0>***</Token-0>");
    }
}
