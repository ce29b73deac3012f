//! The client of a container in Azure, with credentials from the variables of Azure's tools. It uses the Blob
//! service, which accounts have with and without a hierarchical namespace.

use std::fmt;
use std::sync::Arc;

use object_store::Result;
use object_store::azure::{AzureAuthorizer, AzureConfigKey, AzureCredentialProvider, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;

use super::store::CloudStore;
use super::{Server, failed, identity, reason, send};
use crate::{RequestLimits, S3Environment};

pub(super) const CONNECTION: &str = "AZURE_STORAGE_CONNECTION_STRING";
const ACCOUNT: &str = "AZURE_STORAGE_ACCOUNT";
const KEY: &str = "AZURE_STORAGE_KEY";
const SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
const CLIENT: &str = "AZURE_CLIENT_ID";
const TENANT: &str = "AZURE_TENANT_ID";
const CLIENT_SECRET: &str = "AZURE_CLIENT_SECRET";
const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";
const CERTIFICATE: &str = "AZURE_CLIENT_CERTIFICATE_PATH";
const AUTHORITY: &str = "AZURE_AUTHORITY_HOST";
const CHOICE: &str = "AZURE_TOKEN_CREDENTIALS";
const IDENTITY_ENDPOINT: &str = "IDENTITY_ENDPOINT";
pub(super) const VARIABLES: [&str; 12] = [
    CONNECTION,
    ACCOUNT,
    KEY,
    SAS,
    CLIENT,
    TENANT,
    CLIENT_SECRET,
    TOKEN_FILE,
    CERTIFICATE,
    AUTHORITY,
    CHOICE,
    IDENTITY_ENDPOINT,
];

const CURE: &str = "set AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY, or AZURE_CLIENT_ID, AZURE_TENANT_ID and \
                    AZURE_CLIENT_SECRET, or AZURE_TOKEN_CREDENTIALS=dev for the login of `az`";

/// The container, the account and the cloud's domain in `container@account.dfs.domain`.
fn names(bucket: &str) -> (&str, &str, &str) {
    let (container, host) = bucket.split_once('@').unwrap_or_default();
    let (account, domain) = host.split_once(".dfs.").unwrap_or_default();
    (container, account, domain)
}

/// The Blob service of a container's account.
pub(super) fn url(bucket: &str) -> String {
    let (_, account, domain) = names(bucket);
    format!("https://{account}.blob.{domain}")
}

/// A field of the connection string.
fn field<'a>(environment: &'a S3Environment, name: &str) -> Option<&'a str> {
    let mut fields = environment.get(CONNECTION)?.split(';').filter_map(|field| field.split_once('='));
    let found = fields.find(|(known, _)| known.trim().eq_ignore_ascii_case(name));
    found.map(|(_, value)| value.trim()).filter(|value| !value.is_empty())
}

/// As [`field`], if the string is for this account. One with a signature names it only in its endpoint.
fn field_for<'a>(account: &str, environment: &'a S3Environment, name: &str) -> Option<&'a str> {
    let is_in_endpoint = |url: &str| {
        url.contains(&format!("://{account}.")) || url.trim_end_matches('/').ends_with(&format!("/{account}"))
    };
    let is_its = match field(environment, "AccountName") {
        Some(named) => named == account,
        None => field(environment, "BlobEndpoint").is_some_and(is_in_endpoint),
    };
    field(environment, name).filter(|_| is_its)
}

/// The server that the environment names for a container's account.
pub(super) fn endpoint(bucket: &str, environment: &S3Environment) -> Option<String> {
    field_for(names(bucket).1, environment, "BlobEndpoint").map(str::to_owned)
}

/// The texts that are never shown. A query has the fields of a signature in any order.
pub(super) fn secrets(environment: &S3Environment) -> impl Iterator<Item = &str> {
    let signatures =
        [environment.get(SAS), field(environment, "SharedAccessSignature")].into_iter().flatten();
    let signatures = signatures.flat_map(|of| of.split(['?', '&'])).filter_map(|of| of.strip_prefix("sig="));
    let keys = [environment.get(KEY), environment.get(CLIENT_SECRET), field(environment, "AccountKey")];
    keys.into_iter().flatten().chain(signatures).map(str::trim).filter(|secret| !secret.is_empty())
}

/// Decides in the order of Azure's tools (pure). Returns the library's setting for the credentials; `None`
/// stands for the managed identity of the machine.
///
/// **Errors**: a sentence with what to set.
pub(super) fn source<'a>(
    bucket: &str,
    server: &Server,
    environment: &'a S3Environment,
) -> Result<Option<(AzureConfigKey, &'a str)>, String> {
    let (_, account, domain) = names(bucket);
    let is_account = environment.get(ACCOUNT).is_none_or(|named| named == account);
    let stored = |in_string: &str, variable: &str| {
        field_for(account, environment, in_string).or(environment.get(variable).filter(|_| is_account))
    };
    // A key only signs, and is never sent.
    if let Some(key) = stored("AccountKey", KEY) {
        return Ok(Some((AzureConfigKey::AccessKey, key)));
    }
    if !(server.is_of_process || server.has_tls() && server.host.ends_with(&format!(".blob.{domain}"))) {
        return Err(format!(
            "a server that is not Azure's gets no token: set {KEY} for the account '{account}', or name the \
             server as BlobEndpoint in {CONNECTION}"
        ));
    }
    if let Some(signature) = stored("SharedAccessSignature", SAS) {
        return Ok(Some((AzureConfigKey::SasKey, signature)));
    }
    let applications =
        [(CLIENT_SECRET, AzureConfigKey::ClientSecret), (TOKEN_FILE, AzureConfigKey::FederatedTokenFile)];
    for (name, key) in applications {
        let Some(value) = environment.get(name) else { continue };
        // Without them the library would take the identity of the machine.
        return match [CLIENT, TENANT].into_iter().find(|other| environment.get(other).is_none()) {
            Some(other) => Err(format!("{name} is set, and needs {other} too")),
            None => Ok(Some((key, value))),
        };
    }
    if environment.get(CERTIFICATE).is_some() {
        return Err(format!("{CERTIFICATE} is set, but Weir cannot log in by a certificate: {CURE}"));
    }
    match environment.get(CHOICE).map(str::to_ascii_lowercase).as_deref() {
        Some("dev" | "azureclicredential") => Ok(Some((AzureConfigKey::UseAzureCli, "true"))),
        None | Some("prod" | "managedidentitycredential") => Ok(None),
        Some(_) => Err(format!("no credentials of the kind that {CHOICE} names: {CURE}")),
    }
}

pub(super) fn store(
    bucket: &str,
    server: &Server,
    environment: &S3Environment,
    limits: &RequestLimits,
) -> Result<CloudStore, String> {
    let (container, account, _) = names(bucket);
    let mut named = MicrosoftAzureBuilder::new().with_account(account).with_container_name(container);
    for (name, key) in [
        (CLIENT, AzureConfigKey::ClientId),
        (TENANT, AzureConfigKey::AuthorityId),
        (AUTHORITY, AzureConfigKey::AuthorityHost),
        (IDENTITY_ENDPOINT, AzureConfigKey::MsiEndpoint),
    ] {
        if let Some(value) = environment.get(name) {
            named = named.with_config(key, value.trim_end_matches('/'));
        }
    }
    let builder = match source(bucket, server, environment)? {
        // A secret that was made from a file often ends with a line break.
        Some((key, value)) => named.with_config(key, value.trim()),
        None => {
            // The library gives out its provider only as part of a client.
            let (transport, retries) = identity::connection();
            let asking = named.clone().with_retry(retries).with_http_connector(transport);
            let asking = asking.build().map_err(reason)?;
            named.with_credentials(identity::explained(asking.credentials(), CURE))
        }
    };
    let (transport, connections) = server.transport(limits);
    let http = transport.connect(&connections).map_err(reason)?;
    let builder = builder.with_endpoint(server.url.clone()).with_retry(limits.retries());
    let client = builder.with_http_connector(transport).with_client_options(connections).build();
    let client = client.map_err(reason)?;
    let deletions = Deletions {
        container_url: format!("{}/{container}", server.url),
        account: account.to_owned(),
        credentials: Arc::clone(client.credentials()),
        http,
    };
    Ok(CloudStore { client: Arc::new(client), deletions: Some(Arc::new(deletions)) })
}

/// Deletes blobs by `DELETE`. The library sends even one deletion as a batch.
pub(super) struct Deletions {
    container_url: String,
    account: String,
    credentials: AzureCredentialProvider,
    http: HttpClient,
}

impl fmt::Debug for Deletions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.container_url)
    }
}

impl Deletions {
    /// Sends one request, and does not repeat it.
    pub(super) async fn delete(&self, key: &Path) -> Result<()> {
        let escaped = |part: &str| format!("/{}", utf8_percent_encode(part, NON_ALPHANUMERIC));
        let url =
            format!("{}{}", self.container_url, String::from_iter(key.as_ref().split('/').map(escaped)));
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::DELETE;
        *request.uri_mut() = url.parse().map_err(failed)?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        send(&self.http, request, key).await
    }
}
