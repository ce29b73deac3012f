//! The HTTP requests of a schema registry. `writers` looks schemas up, sinks register theirs. Schemas are
//! immutable, so whoever asks may keep the answer.
//!
//! **Source**: the API of Confluent's Schema Registry, which Karapace, Apicurio and Redpanda speak too.

use std::collections::BTreeSet;
use std::time::Duration;

use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Certificate, Method, RequestBuilder, StatusCode, Url};
use serde_json::{Value, json};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::guard::{hosts, private};
use weir_connector_kit::retry::StatusClass;
use weir_core::address::Reach;
use weir_core::residency::{self, Destination, Endpoint};
use weir_http::{Builder, GuardedClient, Proxies};

use super::settings::look_up;
use super::{INCOMPATIBLE, REFUSED, RegistrySettings, UNREACHABLE};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(15);
/// Longest answer.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Most schemas that one refers to, directly or not.
const REFERENCES_MAX: usize = 200;

/// The language of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaKind {
    /// Avro
    Avro,
    /// Protocol Buffers
    Protobuf,
    /// Anything else, like JSON Schema
    Other,
}

/// A schema with everything that it refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredSchema {
    /// Its language.
    pub kind: SchemaKind,
    /// Its text.
    pub text: String,
    /// What it refers to; each comes after those that it refers to itself.
    pub references: Vec<ReferencedSchema>,
}

/// A schema that another one refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferencedSchema {
    /// Its name there: the full name of a type, or the path of an import.
    pub name: String,
    /// Its text.
    pub text: String,
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectVersion {
    /// The subject, like `trucks-value`.
    pub subject: String,
    /// The version, from 1.
    pub version: i64,
}

/// A client of a registry.
#[derive(Clone, Debug)]
pub struct Registry {
    client: GuardedClient,
    urls: Vec<String>,
    user: Option<(String, String)>,
    token: Option<String>,
}

impl Registry {
    /// Makes a client. Connects with the first request.
    ///
    /// **Errors**: `schema-registry-refused`: a secret or certificate cannot be read, or an address is not
    /// allowed.
    pub fn new(settings: &RegistrySettings) -> Result<Registry> {
        let file = |path: &String| {
            private::read_key(path).map_err(|error| {
                OperatorError::user(REFUSED, format!("the certificate '{path}' cannot be read"))
                    .because(error)
            })
        };
        let wrong = |path: &String, error: reqwest::Error| {
            OperatorError::user(REFUSED, format!("'{path}' has no certificate in PEM")).because(error)
        };
        let unusable = |reason: String| OperatorError::user(REFUSED, reason);
        let guard = hosts::guard(Reach::Private).map_err(unusable)?;
        for url in settings.urls.iter().filter_map(|url| Url::parse(url).ok()) {
            guard.check_number(url.host_str().unwrap_or_default()).map_err(unusable)?;
            check_residency(&url).map_err(unusable)?;
        }
        let mut builder = Builder::new(Proxies::Standard)
            .map_err(unusable)?
            .follow_redirects(check_residency)
            .tune(|client| client.connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT));
        if let Some(path) = &settings.authority {
            let found = Certificate::from_pem_bundle(&file(path)?).map_err(|error| wrong(path, error))?;
            builder = builder.trust(found);
        }
        if let Some(path) = &settings.certificate {
            builder = builder.identity(&file(path)?).map_err(|error| wrong(path, error))?;
        }
        let client = builder.guarded(guard).map_err(unusable)?;
        let user = match (&settings.user, &settings.password) {
            (Some(user), Some(password)) => Some((user.clone(), look_up(password)?)),
            _ => None,
        };
        let urls = settings.urls.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
        let token = settings.token.as_deref().map(look_up).transpose()?;
        Ok(Registry { client, urls, user, token })
    }

    /// The schema of an id; `None` if there is none.
    ///
    /// **Errors**: `schema-registry-unreachable`, `schema-registry-refused`.
    pub async fn schema(&self, id: u32) -> Result<Option<RegisteredSchema>> {
        match self.get(&format!("/schemas/ids/{id}")).await? {
            Some(found) => self.with_references(&found).await.map(Some),
            None => Ok(None),
        }
    }

    /// The versions that have the schema of an id. None if the registry does not know this request.
    ///
    /// **Errors**: as [`Registry::schema`].
    pub async fn versions(&self, id: u32) -> Result<Vec<SubjectVersion>> {
        let path = format!("/schemas/ids/{id}/versions?deleted=true");
        let (status, answer) = self.request(Method::GET, &path, None).await?;
        let found = match status {
            _ if status.is_success() => Some(answer),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => None,
            _ => return Err(refused(status, &said(&answer))),
        };
        let read = |item: &Value| {
            let subject = item.get("subject")?.as_str()?.to_owned();
            Some(SubjectVersion { subject, version: item.get("version")?.as_i64()? })
        };
        Ok(found.iter().filter_map(Value::as_array).flatten().filter_map(read).collect())
    }

    /// The schema of a version, also of one that was deleted; `None` if there is none.
    ///
    /// **Errors**: as [`Registry::schema`].
    pub async fn version(&self, of: &SubjectVersion) -> Result<Option<RegisteredSchema>> {
        match self.get(&version_path(&of.subject, of.version)).await? {
            Some(found) => self.with_references(&found).await.map(Some),
            None => Ok(None),
        }
    }

    /// The versions of a subject, from the oldest; none if there is no such subject.
    ///
    /// **Errors**: as [`Registry::schema`].
    pub async fn versions_of(&self, subject: &str) -> Result<Vec<SubjectVersion>> {
        let found = self.get(&format!("/subjects/{}/versions", encoded(subject))).await?;
        let numbers = found.iter().filter_map(Value::as_array).flatten().filter_map(Value::as_i64);
        Ok(numbers.map(|version| SubjectVersion { subject: subject.to_owned(), version }).collect())
    }

    /// Whether the registry knows the client, and does not let it read a subject.
    ///
    /// **Errors**: `schema-registry-unreachable`.
    pub async fn forbids_reading(&self, subject: &str) -> Result<bool> {
        let path = format!("/subjects/{}/versions", encoded(subject));
        Ok(self.request(Method::GET, &path, None).await?.0 == StatusCode::FORBIDDEN)
    }

    /// The last version of a subject, also one that was deleted: records may still have it.
    ///
    /// **Errors**: as [`Registry::schema`].
    pub async fn newest_version(&self, subject: &str) -> Result<Option<i64>> {
        let found = self.get(&format!("/subjects/{}/versions?deleted=true", encoded(subject))).await?;
        Ok(found.iter().filter_map(Value::as_array).flatten().filter_map(Value::as_i64).max())
    }

    /// The names of all subjects, also of those that were deleted.
    ///
    /// **Errors**: as [`Registry::schema`].
    pub async fn subjects(&self) -> Result<Vec<String>> {
        let found = self.get("/subjects?deleted=true").await?;
        let names = found.iter().filter_map(Value::as_array).flatten().filter_map(Value::as_str);
        Ok(names.map(str::to_owned).collect())
    }

    /// Registers the schema of a sink, unless it is there already. Returns its id.
    ///
    /// **Errors**: as [`Registry::schema`], and `schema-incompatible`.
    pub async fn register(&self, subject: &str, kind: SchemaKind, schema: &str) -> Result<u32> {
        self.id_of(&format!("/subjects/{}/versions", encoded(subject)), (subject, kind, schema)).await
    }

    /// The id of a schema that was registered by others.
    ///
    /// **Errors**: as [`Registry::schema`], and `schema-incompatible` if the subject does not have it.
    pub async fn find(&self, subject: &str, kind: SchemaKind, schema: &str) -> Result<u32> {
        self.id_of(&format!("/subjects/{}", encoded(subject)), (subject, kind, schema)).await
    }

    /// Deletes a subject for good, if it exists.
    ///
    /// **Errors**: as [`Registry::schema`].
    pub async fn delete(&self, subject: &str) -> Result<()> {
        // Only what is marked as deleted can be removed.
        for query in ["", "?permanent=true"] {
            let path = format!("/subjects/{}{query}", encoded(subject));
            let (status, answer) = self.request(Method::DELETE, &path, None).await?;
            if !status.is_success() && status != StatusCode::NOT_FOUND {
                return Err(refused(status, &format!("delete '{subject}': {}", said(&answer))));
            }
        }
        Ok(())
    }

    async fn id_of(&self, path: &str, (subject, kind, schema): (&str, SchemaKind, &str)) -> Result<u32> {
        let body = match kind {
            SchemaKind::Protobuf => json!({ "schemaType": "PROTOBUF", "schema": schema }),
            _ => json!({ "schema": schema }),
        };
        let (status, answer) = self.request(Method::POST, path, Some(body.to_string())).await?;
        if status.is_success() {
            let id = answer.get("id").and_then(Value::as_u64).and_then(|id| u32::try_from(id).ok());
            return id.ok_or_else(|| {
                OperatorError::external(REFUSED, "the schema registry answered without the id of the schema")
            });
        }
        let reason = said(&answer);
        Err(match status {
            StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY | StatusCode::NOT_FOUND => {
                let message = format!("the registry does not take the schema for '{subject}': {reason}");
                OperatorError::user(INCOMPATIBLE, message)
            }
            _ => refused(status, &reason),
        })
    }

    /// Adds what a schema refers to.
    async fn with_references(&self, found: &Value) -> Result<RegisteredSchema> {
        let kind = match found.get("schemaType").and_then(Value::as_str) {
            None | Some("AVRO") => SchemaKind::Avro,
            Some("PROTOBUF") => SchemaKind::Protobuf,
            Some(_) => SchemaKind::Other,
        };
        let mut references = Vec::new();
        // A schema is looked at twice: first to find what it refers to, then, after all of that, to add it.
        let mut seen = BTreeSet::new();
        let mut open: Vec<(Option<ReferencedSchema>, Vec<Reference>)> = vec![(None, references_of(found))];
        while let Some((_, inner)) = open.last_mut() {
            let Some(next) = inner.pop() else {
                references.extend(open.pop().and_then(|(schema, _)| schema));
                continue;
            };
            if !seen.insert(next.name.clone()) {
                continue;
            }
            if seen.len() > REFERENCES_MAX {
                let message = format!("a schema refers to more than {REFERENCES_MAX} others");
                return Err(OperatorError::external(REFUSED, message));
            }
            let path = version_path(&next.subject, next.version);
            let Some(found) = self.get(&path).await? else {
                let message = format!("a schema refers to '{}', and the registry has no such", next.name);
                return Err(OperatorError::external(REFUSED, message));
            };
            open.push((
                Some(ReferencedSchema { name: next.name, text: text_of(&found) }),
                references_of(&found),
            ));
        }
        Ok(RegisteredSchema { kind, text: text_of(found), references })
    }

    /// Asks for something that may not exist.
    async fn get(&self, path: &str) -> Result<Option<Value>> {
        let (status, answer) = self.request(Method::GET, path, None).await?;
        match status {
            _ if status.is_success() => Ok(Some(answer)),
            // A registry says what it has not found: 40401 and up. Others do not know what a schema is.
            StatusCode::NOT_FOUND if answer.get("error_code").and_then(Value::as_u64) > Some(40_400) => {
                Ok(None)
            }
            StatusCode::NOT_FOUND => {
                let urls = self.urls.join(", ");
                Err(unreachable(&urls, "something else is there, which knows no schemas"))
            }
            _ => Err(refused(status, &said(&answer))),
        }
    }

    /// Asks one address after the other.
    ///
    /// **Errors**: `schema-registry-unreachable`, if none can answer.
    async fn request(&self, method: Method, path: &str, body: Option<String>) -> Result<(StatusCode, Value)> {
        let mut failure = None;
        for url in &self.urls {
            let mut request = self.client.request(method.clone(), format!("{url}{path}"));
            request = request.header(ACCEPT, format!("{MEDIA_TYPE}, application/json"));
            if let Some((user, password)) = &self.user {
                request = request.basic_auth(user, Some(password));
            }
            if let Some(token) = &self.token {
                request = request.bearer_auth(token);
            }
            if let Some(body) = &body {
                request = request.header(CONTENT_TYPE, MEDIA_TYPE).body(body.clone());
            }
            match answer(&self.client, request).await {
                Ok((status, answer)) if !StatusClass::of(status.as_u16()).is_passing() => {
                    return Ok((status, answer));
                }
                Ok((status, answer)) => {
                    failure = Some(unreachable(url, &format!("{status}: {}", said(&answer))));
                }
                Err(reason) => failure = Some(unreachable(url, &reason)),
            }
        }
        Err(failure.unwrap_or_else(|| OperatorError::internal("the schema registry has no address")))
    }
}

fn check_residency(url: &Url) -> std::result::Result<(), String> {
    residency::check(&Destination::server(Endpoint::of_http(url.as_str())))
}

async fn answer(
    client: &GuardedClient,
    request: RequestBuilder,
) -> std::result::Result<(StatusCode, Value), String> {
    let mut response = client.send(request).await?;
    let (status, mut bytes) = (response.status(), Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(weir_http::reason)? {
        if bytes.len() + chunk.len() > ANSWER_BYTES_MAX {
            return Ok((StatusCode::PAYLOAD_TOO_LARGE, Value::Null));
        }
        bytes.extend_from_slice(&chunk);
    }
    // What is no JSON comes from something between us and the registry.
    let text = |_| Value::String(String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned());
    Ok((status, serde_json::from_slice(&bytes).unwrap_or_else(text)))
}

fn unreachable(url: &str, reason: &str) -> OperatorError {
    OperatorError::external(UNREACHABLE, format!("the schema registry {url} does not answer: {reason}"))
}

fn refused(status: StatusCode, reason: &str) -> OperatorError {
    OperatorError::external(REFUSED, format!("the schema registry refuses a request ({status}): {reason}"))
}

fn said(answer: &Value) -> String {
    let message = answer.get("message").or(Some(answer)).and_then(Value::as_str);
    message.unwrap_or("it gives no reason").chars().take(1000).collect()
}

fn text_of(found: &Value) -> String {
    found.get("schema").and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn version_path(subject: &str, version: i64) -> String {
    format!("/subjects/{}/versions/{version}?deleted=true", encoded(subject))
}

/// The name of a subject in a path.
fn encoded(subject: &str) -> String {
    let mut text = String::new();
    for byte in subject.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => text.push(byte.into()),
            _ => text += &format!("%{byte:02X}"),
        }
    }
    text
}

struct Reference {
    name: String,
    subject: String,
    version: i64,
}

fn references_of(found: &Value) -> Vec<Reference> {
    let read = |item: &Value| {
        let text = |field: &str| Some(item.get(field)?.as_str()?.to_owned());
        let version = item.get("version")?.as_i64()?;
        Some(Reference { name: text("name")?, subject: text("subject")?, version })
    };
    let items = found.get("references").and_then(Value::as_array);
    items.into_iter().flatten().filter_map(read).collect()
}
