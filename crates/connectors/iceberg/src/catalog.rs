//! The requests for one table to a REST catalog. The only file that knows the HTTP library.
//!
//! It connects only to addresses that jobs may reach, and follows no redirect. Of the catalog's
//! configuration it takes what shapes paths, and no addresses; of a table's, the token and who plans scans.
//! No request is repeated here: only the caller can tell whether a commit has arrived.
//!
//! **Source**: `open-api/rest-catalog-open-api.yaml` of Apache Iceberg.

use std::collections::BTreeMap;
use std::time::Duration;

use iceberg::spec::{SnapshotRef, TableMetadata};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use weir_connector_kit::guard::hosts;
use weir_connector_kit::secret;
use weir_core::address::{AddressGuard, Reach};
use weir_http::{Builder, GuardedClient, Proxies};
use weir_operator_api::{OperatorError, Result};

use crate::error::{CATALOG, TableName, blocking};
use crate::settings::{Access, Login};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A session is not kept for longer, so that a changed secret or configuration is read.
const LIFETIME_MAX: Duration = Duration::from_secs(3600);
/// The metadata of a table with some 100,000 snapshots.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// How much of a refusal is shown.
const SHOWN_CHARS_MAX: usize = 400;
/// Most commits in a row that other writers may win. The engine tries again after a pause.
pub const TRIES_MAX: usize = 32;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A table as the catalog has it at one moment.
#[derive(Debug)]
pub struct Table {
    pub name: TableName,
    pub metadata: TableMetadata,
    /// Its branches and tags, as the catalog writes them.
    pub references: BTreeMap<String, Json>,
    /// Whether only the catalog may say which files a reader gets.
    pub is_planned_by_server: bool,
}

/// What the catalog answers about a table. A tree of its JSON would be one more copy of all snapshots.
#[derive(Deserialize)]
struct Loaded<T> {
    metadata: T,
    #[serde(default)]
    config: Json,
}

/// The part of the metadata that the library does not show.
#[derive(Deserialize)]
struct References {
    refs: Option<BTreeMap<String, Json>>,
}

impl Table {
    /// Also returns the token for its commits, if it has its own.
    fn decode(name: TableName, answer: &[u8]) -> Result<(Table, Option<String>)> {
        let unknown = |error| {
            let reason = "has metadata that Weir cannot read, such as a later format version or a new type";
            name.refused(reason).because(error)
        };
        let Loaded::<TableMetadata> { metadata, config } = serde_json::from_slice(answer).map_err(unknown)?;
        if metadata.properties().contains_key("encryption.key-id") {
            return Err(name.refused("is encrypted, which Weir does not support"));
        }
        let references = serde_json::from_slice::<Loaded<References>>(answer).map_err(unknown)?.metadata;
        let is_planned_by_server =
            config["scan-planning-mode"].as_str().is_some_and(|mode| mode.eq_ignore_ascii_case("server"));
        let table =
            Table { name, metadata, references: references.refs.unwrap_or_default(), is_planned_by_server };
        Ok((table, config["token"].as_str().map(str::to_owned)))
    }

    /// The current snapshot and its ancestors, newest first, as far as they have not expired.
    pub fn lineage(&self) -> impl Iterator<Item = &SnapshotRef> {
        let all = std::iter::successors(self.metadata.current_snapshot(), |of| {
            self.metadata.snapshot_by_id(of.parent_snapshot_id()?)
        });
        all.take(self.metadata.snapshots().len())
    }

    /// The value of a table property.
    pub fn property(&self, key: &str) -> Option<&str> {
        self.metadata.properties().get(key).map(String::as_str)
    }

    /// The path of a file in one of the table's directories.
    pub fn path(&self, directory: &str, file: &str) -> String {
        format!("{}/{directory}/{file}", self.metadata.location().trim_end_matches('/'))
    }
}

/// A session with a catalog.
pub struct Catalog {
    /// How long it may be used after it was made.
    pub lifetime: Duration,
    http: GuardedClient,
    access: Access,
    token: Option<String>,
    /// The token that came with the table when it was last loaded.
    table_token: Mutex<Option<String>>,
    /// What an answer may repeat, and no message may show.
    secrets: Vec<String>,
    namespaces_url: String,
    tables_url: String,
}

impl Catalog {
    /// Logs in, and asks for the configuration.
    pub async fn connect(access: &Access) -> Result<Catalog> {
        let access = access.clone();
        let mut catalog = blocking(move || Catalog::new(access)).await?;
        catalog.log_in().await?;
        let uri = catalog.access.uri.clone();
        let warehouse = Vec::from_iter(catalog.access.warehouse.iter().map(|name| ("warehouse", name)));
        let request = catalog.http.request(Method::GET, format!("{uri}/v1/config")).query(&warehouse);
        let config = catalog.json_of("give its configuration", request).await?;
        let setting = |key: &str| config["overrides"][key].as_str().or(config["defaults"][key].as_str());
        let prefix = setting("prefix").unwrap_or_default().split('/').filter(|part| !part.is_empty());
        catalog.namespaces_url =
            format!("{uri}/v1/{}namespaces", String::from_iter(prefix.map(|part| format!("{part}/"))));
        let levels = Vec::from_iter(catalog.access.name.namespace.iter().map(|level| escaped(level)));
        let namespace = levels.join(setting("namespace-separator").unwrap_or("%1F"));
        catalog.tables_url = format!("{}/{namespace}/tables", catalog.namespaces_url);
        Ok(catalog)
    }

    /// Blocks its thread.
    fn new(access: Access) -> Result<Catalog> {
        let refused = |reason: String| OperatorError::user(CATALOG, reason);
        let guard = hosts::guard(Reach::Private).map_err(refused)?;
        let (reference, server) = match &access.login {
            Login::Anonymous => (None, None),
            Login::Token(token) => (Some(token), None),
            Login::Client { credential, server, .. } => (Some(credential), server.as_ref()),
        };
        let mut has_tls = false;
        for address in [&access.uri].into_iter().chain(server) {
            has_tls |= check(&guard, address).map_err(refused)?.scheme() == "https";
        }
        let look_up = |reference: &String| {
            let unread = |why| refused(format!("the secret '${{{reference}}}' cannot be read: {why}"));
            secret::look_up(reference).map_err(unread)
        };
        let secrets = Vec::from_iter(reference.map(look_up).transpose()?);
        let http = Builder::new(Proxies::Explicit)
            .map_err(refused)?
            .needs_tls(has_tls)
            .tune(|client| client.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT))
            .guarded(guard)
            .map_err(|reason| OperatorError::external(CATALOG, reason))?;
        let (namespaces_url, tables_url) = Default::default();
        Ok(Catalog {
            lifetime: LIFETIME_MAX,
            http,
            access,
            token: None,
            table_token: Mutex::default(),
            secrets,
            namespaces_url,
            tables_url,
        })
    }

    async fn log_in(&mut self) -> Result<()> {
        let Login::Client { server, scope, .. } = &self.access.login else {
            self.token = self.secrets.first().cloned();
            return Ok(());
        };
        let credential = self.secrets[0].clone();
        let (id, secret) = credential.split_once(':').map_or((None, &*credential), |(id, of)| (Some(id), of));
        let mut form =
            vec![("grant_type", "client_credentials"), ("scope", scope), ("client_secret", secret)];
        form.extend(id.map(|id| ("client_id", id)));
        let url = server.clone().unwrap_or_else(|| format!("{}/v1/oauth/tokens", self.access.uri));
        let request = self.http.request(Method::POST, url).form(&form);
        self.secrets.extend([secret.to_owned(), escaped(secret)]);
        let answer = self.json_of("give a token", request).await?;
        let token = answer["access_token"].as_str();
        let token = token.ok_or_else(|| self.failed("give a token", "its answer has none"))?;
        self.secrets.push(token.to_owned());
        self.token = Some(token.to_owned());
        let lifetime = answer["expires_in"].as_u64().map_or(LIFETIME_MAX, Duration::from_secs);
        self.lifetime = (lifetime - lifetime / 10).min(LIFETIME_MAX);
        Ok(())
    }

    /// Makes a new session for the same table.
    pub async fn renewed(&self) -> Result<Catalog> {
        Catalog::connect(&self.access).await
    }

    /// The table as it is now; `None` if there is none.
    pub async fn load(&self) -> Result<Option<Table>> {
        let (what, name) = (format!("load {}", self.access.name), self.access.name.clone());
        *self.table_token.lock() = None;
        match self
            .send(&what, self.http.request(Method::GET, self.table_url()), &[StatusCode::NOT_FOUND])
            .await?
        {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (_, answer) => {
                let (table, token) = blocking(move || Table::decode(name, &answer)).await?;
                *self.table_token.lock() = token;
                Ok(Some(table))
            }
        }
    }

    /// Creates the table, and its namespace if that is missing. Another client may come first.
    pub async fn create(&self, definition: &Json) -> Result<()> {
        let name = &self.access.name;
        let (what, expected) = (format!("create {name}"), [StatusCode::CONFLICT, StatusCode::NOT_FOUND]);
        let request = || self.post(&self.tables_url, definition);
        if self.send(&what, request(), &expected).await?.0 != StatusCode::NOT_FOUND {
            return Ok(());
        }
        for depth in 1..=name.namespace.len() {
            let body = json!({ "namespace": name.namespace[..depth], "properties": {} });
            let request = self.post(&self.namespaces_url, &body);
            self.send(&format!("create the namespace of {name}"), request, &expected[..1]).await?;
        }
        self.send(&what, request(), &expected[..1]).await.map(drop)
    }

    /// Changes this very table, if it meets the requirements. Whether it did shows when it is loaded again,
    /// and after an error it may have changed too.
    pub async fn commit(&self, table: &Table, mut requirements: Vec<Json>, updates: Vec<Json>) -> Result<()> {
        requirements.push(json!({ "type": "assert-table-uuid", "uuid": table.metadata.uuid().to_string() }));
        let identifier = json!({ "namespace": table.name.namespace, "name": table.name.table });
        let body = json!({ "identifier": identifier, "requirements": requirements, "updates": updates });
        let (what, request) = (format!("commit to {}", table.name), self.post(&self.table_url(), &body));
        self.send(&what, request, &[StatusCode::CONFLICT]).await.map(drop)
    }

    /// The error of a writer that never got its turn.
    pub fn contended(&self) -> OperatorError {
        let reason = format!("other writers came first {TRIES_MAX} times");
        self.failed(&format!("commit to {}", self.access.name), &reason)
    }

    pub fn table_url(&self) -> String {
        format!("{}/{}", self.tables_url, escaped(&self.access.name.table))
    }

    fn post(&self, url: &str, body: &Json) -> RequestBuilder {
        self.http.request(Method::POST, url).header(CONTENT_TYPE, "application/json").body(body.to_string())
    }

    async fn json_of(&self, what: &str, request: RequestBuilder) -> Result<Json> {
        let (_, answer) = self.send(what, request, &[]).await?;
        serde_json::from_slice(&answer).map_err(|_| self.failed(what, "its answer is no JSON"))
    }

    /// **Errors**: there is no answer, or one that is neither a success nor `expected`.
    async fn send(
        &self,
        what: &str,
        request: RequestBuilder,
        expected: &[StatusCode],
    ) -> Result<(StatusCode, Vec<u8>)> {
        let token = self.table_token.lock().clone().or_else(|| self.token.clone());
        let request = token.iter().fold(request, RequestBuilder::bearer_auth);
        let broken = |error: reqwest::Error| self.failed(what, &weir_http::reason(error));
        let mut response = self.http.send(request).await.map_err(|reason| self.failed(what, &reason))?;
        let mut answer = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(broken)? {
            answer.extend_from_slice(&chunk);
            if answer.len() > ANSWER_BYTES_MAX {
                return Err(self.failed(what, "its answer is larger than 64 MiB: expire snapshots"));
            }
        }
        let status = response.status();
        if status.is_success() || expected.contains(&status) {
            return Ok((status, answer));
        }
        // Only what the protocol defines is shown: the address may be that of any service.
        let answer: Json = serde_json::from_slice(&answer).unwrap_or_default();
        let said = [&answer["error"]["message"], &answer["error_description"], &answer["error"]];
        let said = said.into_iter().find_map(Json::as_str).map(|said| format!(": {said}"));
        let error = self.failed(what, &format!("it answered {status}{}", said.unwrap_or_default()));
        // A secret that has expired may be renewed, but a missing right needs a person.
        Err(if status == StatusCode::FORBIDDEN { error.permanent() } else { error })
    }

    fn failed(&self, what: &str, reason: &str) -> OperatorError {
        let table_token = self.table_token.lock();
        let secrets = self.secrets.iter().chain(&*table_token).filter(|secret| !secret.is_empty());
        let reason = secrets.fold(reason.to_owned(), |reason, secret| reason.replace(secret, "***"));
        let message = format!("the catalog at {} did not {what}", self.access.uri);
        OperatorError::external(CATALOG, message)
            .because(String::from_iter(reason.chars().take(SHOWN_CHARS_MAX)))
    }
}

/// The resolver is not asked about a host that is a number, and its refusals would be tried again.
fn check(guard: &AddressGuard, address: &str) -> Result<Url, String> {
    let url = Url::parse(address).map_err(|error| error.to_string())?;
    hosts::check(guard, url.host_str().unwrap_or_default()).map(|()| url)
}

fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}
