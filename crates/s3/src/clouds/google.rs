//! The client of a bucket in Google Cloud Storage, with Application Default Credentials.

use std::path::Path;
use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};

use super::store::CloudStore;
use super::{Server, identity, reason};
use crate::{RequestLimits, S3Environment};

pub(super) const URL: &str = "https://storage.googleapis.com";
pub(super) const EMULATOR: &str = "STORAGE_EMULATOR_HOST";
const KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
const GCLOUD_DIRECTORY: &str = "CLOUDSDK_CONFIG";
const NO_METADATA: &str = "NO_GCE_CHECK";
pub(super) const VARIABLES: [&str; 5] = [EMULATOR, KEY_FILE, GCLOUD_DIRECTORY, NO_METADATA, "HOME"];

const CURE: &str = "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account, or run \
                    `gcloud auth application-default login`";

/// The server that the environment names. Google's tools take it with or without a scheme.
pub(super) fn emulator(environment: &S3Environment) -> Option<String> {
    let given = environment.get(EMULATOR)?;
    Some(if given.contains("://") { given.to_owned() } else { format!("http://{given}") })
}

/// Where credentials come from.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The server is not Google's, and gets none.
    Nowhere,
    File(String),
    Machine,
}

/// Decides in the order of Google's tools.
///
/// **Errors**: a sentence with what to set.
pub(super) fn source(server: &Server, environment: &S3Environment) -> Result<Source, String> {
    // Regional endpoints and those of Private Service Connect are in this domain too.
    if !(server.has_tls() && server.host.ends_with(".googleapis.com")) {
        return Ok(Source::Nowhere);
    }
    if let Some(file) = environment.get(KEY_FILE) {
        return Ok(Source::File(file.to_owned()));
    }
    let login = |directory: String| {
        Some(format!("{directory}/application_default_credentials.json")).filter(|of| Path::new(of).exists())
    };
    let in_home = environment.get("HOME").and_then(|home| login(format!("{home}/.config/gcloud")));
    match environment.get(GCLOUD_DIRECTORY).map_or(in_home.clone(), |of| login(of.to_owned())) {
        Some(file) => Ok(Source::File(file)),
        None if environment.get(NO_METADATA).is_some_and(|word| word.eq_ignore_ascii_case("true")) => {
            Err(format!("no credentials, and {NO_METADATA} is true: {CURE}"))
        }
        // The library would take that login in place of the machine's identity.
        None if in_home.is_some() => Err(format!(
            "{GCLOUD_DIRECTORY} has no credentials, but ~/.config/gcloud has: unset it, or {CURE}"
        )),
        None => Ok(Source::Machine),
    }
}

pub(super) fn store(
    bucket: &str,
    server: &Server,
    environment: &S3Environment,
    limits: &RequestLimits,
) -> Result<CloudStore, String> {
    let (transport, connections) = server.transport(limits);
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_base_url(&server.url)
        .with_retry(limits.retries())
        .with_http_connector(transport)
        .with_client_options(connections);
    let client = match source(server, environment)? {
        Source::Nowhere => {
            // The library asks for credentials before a write, even if it is told to sign nothing.
            let none = StaticCredentialProvider::new(GcpCredential { bearer: String::new() });
            builder.with_credentials(Arc::new(none)).with_skip_signature(true).build().map_err(reason)?
        }
        Source::File(file) => builder.with_application_credentials(&file).build().map_err(|error| {
            format!("'{file}' must be of the type service_account or authorized_user: {}", reason(error))
        })?,
        Source::Machine => {
            // The library gives out its provider only as part of a client.
            let (transport, retries) = identity::connection();
            let asking = GoogleCloudStorageBuilder::new().with_bucket_name(bucket).with_retry(retries);
            let asking = asking.with_http_connector(transport).build().map_err(reason)?;
            builder
                .with_credentials(identity::explained(asking.credentials(), CURE))
                .build()
                .map_err(reason)?
        }
    };
    Ok(CloudStore { client: Arc::new(client), deletions: None })
}
