//! The client of a bucket in Google Cloud Storage, with Application Default Credentials.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::gcp::{GcpCredential, GcpCredentialProvider, GoogleCloudStorageBuilder};
use object_store::path::Path as Key;
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderValue};

use super::store::CloudStore;
use super::stored::AsStored;
use super::{Server, failed, identity, reason, send};
use crate::signed::escape;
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
) -> Result<(CloudStore, ObjectMover), String> {
    let (transport, connections) = server.transport(limits);
    let http = transport.connect(&connections).map_err(reason)?;
    let builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_base_url(&server.url)
        .with_retry(limits.retries())
        // The library would send even one deletion as a batch, which not every server knows.
        .with_disable_bulk_delete(true)
        .with_http_connector(AsStored(transport))
        .with_client_options(connections);
    let client = match source(server, environment)? {
        Source::Nowhere => {
            // The mover asks the client's provider, which would otherwise be that of the machine.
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
    let mover = ObjectMover {
        objects_url: format!("{}/storage/v1/b/{}/o", server.url, escape(bucket)),
        credentials: Arc::clone(client.credentials()),
        http,
    };
    Ok((CloudStore { client: Arc::new(client), deletions: None }, mover))
}

/// Renames objects in one step, which only Google's JSON API can. The library copies and then deletes.
pub struct ObjectMover {
    objects_url: String,
    credentials: GcpCredentialProvider,
    http: HttpClient,
}

impl fmt::Debug for ObjectMover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.objects_url)
    }
}

impl ObjectMover {
    /// Sends one request, and does not repeat it. An object with the new name is replaced.
    ///
    /// **Errors**: `NotFound` if `from` does not exist; no answer, or a refusal.
    pub async fn rename(&self, from: &Key, to: &Key) -> object_store::Result<()> {
        let url = format!("{}/{}/moveTo/o/{}", self.objects_url, escape(from.as_ref()), escape(to.as_ref()));
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = url.parse().map_err(failed)?;
        // Google refuses a POST without a length.
        request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        let credential = self.credentials.get_credential().await?;
        if !credential.bearer.is_empty() {
            let mut token =
                HeaderValue::from_str(&format!("Bearer {}", credential.bearer)).map_err(failed)?;
            token.set_sensitive(true);
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        send(&self.http, request, from).await
    }
}
