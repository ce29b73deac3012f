//! The requests to a REST catalog. Its configuration shapes their paths, and never their server.
//!
//! **Source**: `open-api/rest-catalog-open-api.yaml` of Apache Iceberg.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_trait::async_trait;
use iceberg::spec::TableMetadata;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use weir_connector_api::Result;
use weir_connector_api::catalog::Properties;
use weir_core::Clock;
use weir_s3::address::canonical;

use crate::access::Access;
use crate::aws::SignedCatalog;
use crate::catalog::{Backend, References, Table};
use crate::error::{TableName, blocking};
use crate::session::{Answer, Call, Session, escaped};
use crate::vended::Grant;

/// Ends the listing of a catalog that always has a next page.
const PAGES_MAX: usize = 10_000;

/// What the catalog answers about a table.
#[derive(Deserialize)]
struct Loaded<T> {
    metadata: T,
    #[serde(default)]
    config: Json,
    #[serde(default, rename = "storage-credentials")]
    credentials: Json,
}

/// Clones share their session.
#[derive(Clone)]
pub struct Rest {
    pub session: Arc<Session>,
    /// Whether its keys have taken over from the process. This outlasts a commit, since it can take seconds
    /// to find that a machine has no role.
    pub has_fallen_back: Arc<AtomicBool>,
    config: Arc<Json>,
    namespaces_url: String,
}

impl Rest {
    /// Logs in, and asks for the configuration.
    pub async fn connect(access: &Access, clock: Arc<dyn Clock>) -> Result<Rest> {
        let (own, uri) = (access.clone(), &access.uri);
        let session = Arc::new(blocking(move || Session::new(own, clock)).await?);
        let query = Vec::from_iter(access.warehouse.as_deref().map(|name| ("warehouse", name)));
        let (what, url) = ("give its configuration".to_owned(), format!("{uri}/v1/config"));
        let call = Call { what, url, query, ..Call::default() };
        let config = session.json(&call.what, &session.send(&call).await?.body?)?;
        // A prefix is a part of a URL already, with its own escapes.
        let prefix = config["overrides"]["prefix"].as_str().or(access.prefix.as_deref());
        let prefix = prefix.or(config["defaults"]["prefix"].as_str()).unwrap_or_default();
        let prefix = prefix.replace('?', "%3F").replace('#', "%23");
        let parts = prefix.split('/').filter(|part| !part.is_empty()).map(|part| format!("{part}/"));
        let namespaces_url = format!("{uri}/v1/{}namespaces", String::from_iter(parts));
        Ok(Rest { session, has_fallen_back: Arc::default(), config: Arc::new(config), namespaces_url })
    }

    /// A value of the catalog's configuration.
    pub fn setting(&self, key: &str) -> Option<&str> {
        self.config["overrides"][key].as_str().or(self.config["defaults"][key].as_str())
    }

    fn joined(&self, namespace: &[String]) -> String {
        let levels = Vec::from_iter(namespace.iter().map(|level| escaped(level)));
        levels.join(self.setting("namespace-separator").unwrap_or("%1F"))
    }

    fn namespace_url(&self, namespace: &[String]) -> String {
        format!("{}/{}", self.namespaces_url, self.joined(namespace))
    }

    fn tables_url(&self, namespace: &[String]) -> String {
        self.namespace_url(namespace) + "/tables"
    }

    async fn post(&self, what: String, url: String, body: &Json) -> Result<Answer> {
        self.session
            .send(&Call { what, method: Method::POST, url, body: Some(body), ..Call::default() })
            .await
    }

    async fn delete(&self, what: String, url: String) -> Result<bool> {
        let call = Call { what, method: Method::DELETE, url, ..Call::default() };
        self.session.send(&call).await?.unless(StatusCode::NOT_FOUND).map(|body| body.is_some())
    }

    /// The items of all pages; none if the namespace is missing.
    async fn list(&self, what: &str, url: String, field: &str) -> Result<Vec<Json>> {
        let (mut items, mut next) = (Vec::new(), None::<String>);
        for _ in 0..PAGES_MAX {
            let query = Vec::from_iter(next.as_deref().map(|token| ("pageToken", token)));
            let call = Call { what: what.to_owned(), url: url.clone(), query, ..Call::default() };
            let page = self.session.send(&call).await?.unless(StatusCode::NOT_FOUND)?;
            let page = self.session.json(what, page.as_deref().unwrap_or(b"{}"))?;
            items.extend(page[field].as_array().into_iter().flatten().cloned());
            next = page["next-page-token"].as_str().filter(|token| !token.is_empty()).map(str::to_owned);
            if next.is_none() {
                return Ok(items);
            }
        }
        Err(self.session.failed(what, "its pages have no end"))
    }

    /// The location of a new table in Glue, which chooses none itself and takes only the scheme `s3`.
    async fn location(&self, glue: &SignedCatalog, name: &TableName, definition: &Json) -> Result<String> {
        let location = match definition["location"].as_str() {
            Some(given) => Some(given.to_owned()),
            None => glue.location(name, &self.namespace(&name.namespace).await?.unwrap_or_default()),
        };
        location.map(canonical).ok_or_else(|| {
            name.refused(
                "needs a location in Glue: give its database one, or set 'catalog-type' = 'glue' and \
                 'warehouse' = 's3://bucket/path'",
            )
        })
    }

    fn decode(self, name: TableName, answer: &[u8]) -> Result<Table> {
        let mut grant = Grant { catalog: self, config: Json::Null, credentials: Json::Null };
        let parts = serde_json::from_slice(answer).and_then(|loaded: Loaded<TableMetadata>| {
            (grant.config, grant.credentials) = (loaded.config, loaded.credentials);
            Ok((loaded.metadata, serde_json::from_slice::<Loaded<References>>(answer)?.metadata))
        });
        if parts.is_err() && serde_json::from_slice(answer).is_ok_and(|all: Json| all["metadata"].is_null()) {
            return Err(name.refused(
                "has no metadata in the catalog's answer: check that it is an Iceberg table, and that the \
                 catalog can read its metadata file",
            ));
        }
        let mode = grant.config["scan-planning-mode"].as_str();
        let is_planned_by_server = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("server"));
        Ok(Table { is_planned_by_server, grant: Some(grant), ..Table::decoded(name, parts)? })
    }
}

#[async_trait]
impl Backend for Rest {
    fn table_url(&self, name: &TableName) -> String {
        format!("{}/{}", self.tables_url(&name.namespace), escaped(&name.table))
    }

    async fn load(&self, name: &TableName) -> Result<Option<Table>> {
        let call = Call { what: format!("load {name}"), url: self.table_url(name), ..Call::default() };
        let answer = self.session.send(&call).await?.unless(StatusCode::NOT_FOUND)?;
        let (catalog, name) = (self.clone(), name.clone());
        blocking(move || answer.map(|answer| catalog.decode(name, &answer)).transpose()).await
    }

    async fn create(&self, name: &TableName, definition: &Json) -> Result<bool> {
        let mut definition = definition.clone();
        if let Some(glue) = self.session.access.signed.as_ref().filter(|signed| signed.needs_locations()) {
            definition["location"] = self.location(glue, name, &definition).await?.into();
        }
        let post = || self.post(format!("create {name}"), self.tables_url(&name.namespace), &definition);
        let mut answer = post().await?;
        if answer.status == StatusCode::NOT_FOUND {
            self.create_namespace(&name.namespace, &Properties::new()).await?;
            answer = post().await?;
        }
        answer.unless(StatusCode::CONFLICT).map(|body| body.is_some())
    }

    async fn commit(&self, table: &Table, mut requirements: Vec<Json>, updates: Vec<Json>) -> Result<()> {
        requirements.push(json!({ "type": "assert-table-uuid", "uuid": table.metadata.uuid().to_string() }));
        let identifier = json!({ "namespace": table.name.namespace, "name": table.name.table });
        let body = json!({ "identifier": identifier, "requirements": requirements, "updates": updates });
        let call = Call {
            what: format!("commit to {}", table.name),
            method: Method::POST,
            url: self.table_url(&table.name),
            query: Vec::new(),
            body: Some(&body),
            token: table.grant.as_ref().and_then(|grant| grant.config["token"].as_str()),
        };
        let answer = self.session.send(&call).await?;
        // Some catalogs answer so when another writer has taken the sequence number. Their words differ.
        if answer.status == StatusCode::BAD_REQUEST
            && self.load(&table.name).await?.is_none_or(|now| now.metadata != table.metadata)
        {
            return Ok(());
        }
        answer.unless(StatusCode::CONFLICT).map(drop)
    }

    async fn drop_table(&self, name: &TableName) -> Result<bool> {
        // S3 Tables drops a table only with its files, and Glue only without them.
        let purges = self.session.access.signed.as_ref().is_some_and(SignedCatalog::has_table_bucket);
        self.delete(format!("drop {name}"), format!("{}?purgeRequested={purges}", self.table_url(name))).await
    }

    async fn tables(&self, namespace: &[String]) -> Result<Vec<String>> {
        let what = format!("list the tables of '{}'", namespace.join("."));
        let found = self.list(&what, self.tables_url(namespace), "identifiers").await?;
        Ok(found.iter().filter_map(|table| table["name"].as_str()).map(str::to_owned).collect())
    }

    async fn namespaces(&self, parent: &[String]) -> Result<Vec<String>> {
        let query = if parent.is_empty() { "" } else { "?parent=" };
        let url = format!("{}{query}{}", self.namespaces_url, self.joined(parent));
        let found = self.list("list its namespaces", url, "namespaces").await?;
        Ok(found.iter().filter_map(|levels| levels.as_array()?.last()?.as_str()).map(str::to_owned).collect())
    }

    async fn namespace(&self, namespace: &[String]) -> Result<Option<Properties>> {
        let what = format!("load the namespace '{}'", namespace.join("."));
        let call = Call { what, url: self.namespace_url(namespace), ..Call::default() };
        let Some(body) = self.session.send(&call).await?.unless(StatusCode::NOT_FOUND)? else {
            return Ok(None);
        };
        let answer = self.session.json(&call.what, &body)?;
        Ok(Some(Properties::deserialize(&answer["properties"]).unwrap_or_default()))
    }

    async fn create_namespace(&self, namespace: &[String], properties: &Properties) -> Result<bool> {
        let (what, url) = (format!("create the namespace '{}'", namespace.join(".")), &self.namespaces_url);
        // The answers about those above do not count: a client may have rights only below them.
        for depth in 1..namespace.len() {
            self.post(
                what.clone(),
                url.clone(),
                &json!({ "namespace": namespace[..depth], "properties": {} }),
            )
            .await?;
        }
        let body = json!({ "namespace": namespace, "properties": properties });
        Ok(self.post(what, url.clone(), &body).await?.unless(StatusCode::CONFLICT)?.is_some())
    }

    async fn drop_namespace(&self, namespace: &[String]) -> Result<bool> {
        let url = self.namespace_url(namespace);
        self.delete(format!("drop the namespace '{}'", namespace.join(".")), url).await
    }
}
