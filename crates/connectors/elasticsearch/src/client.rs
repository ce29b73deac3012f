//! Sends a request to one of the hosts, with the login and the certificates.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use weir_connector_api::{CommitControl, OperatorError, Result};
use weir_connector_kit::guard::hosts::{self, HostError};
use weir_connector_kit::guard::private;
use weir_connector_kit::retry::{StatusClass, refused_login};
use weir_connector_kit::secret;
use weir_core::Clock;
use weir_core::address::Reach;
use weir_http::{Builder, GuardedClient, Proxies, body_while};

use crate::document::{fields, has_wide_number, members};
use crate::item::{Answer, Cause};
use crate::piece::Change;
use crate::settings::{Address, reference};

/// Error code of what a person has to mend.
pub const REFUSED: &str = "search-refused";
/// Error code of what may pass.
pub const UNAVAILABLE: &str = "search-unavailable";
/// How long the other hosts are preferred to one that has failed.
const SHUNNED_FOR: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The kind of the 413 that stands for a longer answer.
pub const LONG_ANSWER: &str = "the answer is too long";
/// Queries that leave out most of a bulk answer's bytes. Any filter would change the documents in it.
pub const OUTCOMES: &str = "filter_path=error,items.*.status,items.*.error";
pub const NUMBERS: &str =
    "filter_path=error,items.*.status,items.*.error,items.*._seq_no,items.*._primary_term,items.*._index";
const PEEK: &str =
    "_source=false&filter_path=error,docs.found,docs.error.type,docs._seq_no,docs._primary_term";
const BULK: &[&str] = &["_bulk"];

pub fn refused(message: impl Into<String>) -> OperatorError {
    OperatorError::user(REFUSED, message)
}

/// A client of one cluster.
pub struct Client {
    http: GuardedClient,
    /// In the order of their turns, each with the time until which it is shunned.
    hosts: Mutex<VecDeque<(Url, Duration)>>,
    login: Option<(String, String)>,
    api_key: Option<HeaderValue>,
    pub clock: Arc<dyn Clock>,
}

fn look_up(secret: &str) -> Result<String> {
    let found = secret::look_up(reference(secret).unwrap_or_default());
    found.map_err(|why| refused(format!("the password or API key '{secret}' cannot be read: {why}")))
}

fn builder(address: &Address) -> Result<Builder, String> {
    let read =
        |path: &str| private::read_secret(path).map_err(|why| format!("'{path}' cannot be read: {why}"));
    let has_tls = address.hosts.iter().any(|host| host.scheme() == "https");
    let mut builder = Builder::new(Proxies::Explicit)?.needs_tls(has_tls).tune(|mut client| {
        if !address.connect_timeout.is_zero() {
            client = client.connect_timeout(address.connect_timeout);
        }
        if !address.timeout.is_zero() {
            client = client.timeout(address.timeout);
        }
        client.danger_accept_invalid_certs(address.is_insecure)
    });
    if let Some(path) = &address.certificate {
        let found = weir_http::certificates(&read(path)?);
        builder = builder.trust_only(found.ok_or_else(|| format!("'{path}' has no certificate in PEM"))?);
    }
    let Some(path) = &address.client_certificate else { return Ok(builder) };
    builder.identity(&read(path)?).map_err(|_| format!("'{path}' must have a certificate and its key in PEM"))
}

impl Client {
    /// Reads the secrets and certificates, and checks the addresses. It does not connect.
    pub async fn open(address: &Address, clock: Arc<dyn Clock>) -> Result<Client> {
        let guard = hosts::guard(Reach::Private).map_err(refused)?;
        for host in address.hosts.iter().filter_map(Url::host_str) {
            if let Err(HostError::Refused(reason)) = hosts::resolve(&guard, host, 0).await {
                return Err(refused(reason));
            }
        }
        let login =
            address.login.as_ref().map(|(user, secret)| look_up(secret).map(|found| (user.clone(), found)));
        let api_key = address.api_key.as_deref().map(look_up).transpose()?;
        let api_key = api_key.map(|key| HeaderValue::try_from(format!("ApiKey {key}"))).transpose();
        let mut api_key = api_key.map_err(|_| refused("the API key must be one line of Base64"))?;
        api_key.iter_mut().for_each(|key| key.set_sensitive(true));
        Ok(Client {
            http: builder(address).and_then(|builder| builder.guarded(guard)).map_err(refused)?,
            hosts: Mutex::new(address.hosts.iter().map(|host| (host.clone(), Duration::ZERO)).collect()),
            login: login.transpose()?,
            api_key,
            clock,
        })
    }

    /// Reads a resource.
    pub async fn get(&self, path: &[&str], query: &str) -> Result<serde_json::Value, Answer> {
        Ok(serde_json::from_slice(&self.ask(path, query, None, None).await?).unwrap_or_default())
    }

    /// Sends a body, and reads the answer.
    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &str,
        body: Vec<u8>,
    ) -> Result<T, Answer> {
        serde_json::from_slice(&self.ask(path, query, Some(body.into()), None).await?)
            .map_err(|_| strange_answer())
    }

    /// Reads the sequence numbers of documents. Only a read `in_full` loads them, and tells their index.
    pub async fn peek(&self, changes: &[Change<'_>], in_full: bool) -> Result<Vec<Answer>, Answer> {
        #[derive(Deserialize)]
        struct Answers {
            docs: Vec<Answer>,
        }
        let mut body = b"{\"docs\":[".to_vec();
        for change in changes {
            for part in [b"{\"_index\":", change.index, b",\"_id\":", change.id, b"},"] {
                body.extend_from_slice(part);
            }
        }
        body.pop();
        body.extend_from_slice(b"]}");
        let body = self.ask(&["_mget"], if in_full { "" } else { PEEK }, Some(body.into()), None).await?;
        let Answers { mut docs } = serde_json::from_slice(&body).map_err(|_| strange_answer())?;
        if in_full && has_wide_number(&body) {
            for (answer, json) in
                docs.iter_mut().zip(members(fields(&body).remove("docs").unwrap_or_default()))
            {
                answer.is_wide = has_wide_number(json);
            }
        }
        if docs.len() == changes.len() { Ok(docs) } else { Err(strange_answer()) }
    }

    /// Sends so many items, and returns the answer to each. The last byte leaves only while `lease` lasts.
    pub async fn bulk(
        &self,
        lines: Vec<u8>,
        count: usize,
        query: &str,
        lease: Option<&CommitControl>,
    ) -> Result<Vec<Answer>, Answer> {
        #[derive(Deserialize)]
        struct Answers {
            items: Vec<OfVerb>,
        }
        #[derive(Deserialize)]
        struct OfVerb {
            #[serde(alias = "create", alias = "update", alias = "delete")]
            index: Answer,
        }
        let body = self.ask(BULK, query, Some(lines.into()), lease).await?;
        let read = serde_json::from_slice::<Answers>(&body).ok().filter(|read| read.items.len() == count);
        let mut answers =
            Vec::from_iter(read.ok_or_else(strange_answer)?.items.into_iter().map(|of| of.index));
        if query.is_empty() {
            for (answer, item) in
                answers.iter_mut().zip(members(fields(&body).remove("items").unwrap_or_default()))
            {
                let source = ["update", "get", "_source"]
                    .iter()
                    .try_fold(item, |json, name| fields(json).remove(*name));
                answer.source = source.map(Box::from);
            }
        }
        Ok(answers)
    }

    /// Asks the hosts in turn, until one answers. The caller repeats writes that may have been made.
    async fn ask(
        &self,
        path: &[&str],
        query: &str,
        body: Option<Bytes>,
        lease: Option<&CommitControl>,
    ) -> Result<Vec<u8>, Answer> {
        let mut turns = {
            let mut hosts = self.hosts.lock();
            let turns = Vec::from_iter(hosts.iter().cloned());
            hosts.rotate_left(turns.len().min(1));
            turns
        };
        let (now, mut last) = (self.clock.monotonic(), Answer::default());
        turns.sort_by_key(|(_, until)| now.max(*until));
        for (host, _) in turns {
            let mut url = host.clone();
            _ = url.path_segments_mut().map(|mut segments| _ = segments.pop_if_empty().extend(path));
            url.set_query(Some(query));
            last = match self.send(url, body.clone(), lease.cloned()).await {
                Ok((_, body)) if body.len() > ANSWER_BYTES_MAX => {
                    failure(413, LONG_ANSWER.to_owned(), format!("over {ANSWER_BYTES_MAX} bytes"))
                }
                Ok((200..300, body)) => return Ok(body),
                Ok((status, body)) => match serde_json::from_slice::<Answer>(&body) {
                    Ok(said) if !said.error.kind.is_empty() => Answer { status, ..said },
                    // The page of a proxy may quote the login.
                    _ => failure(status, host.to_string(), format!("status {status}")),
                },
                // The status by which proxies report this.
                Err(reason) if reason.contains("ertificate") => failure(495, host.to_string(), reason),
                Err(reason) => failure(503, host.to_string(), reason),
            };
            if !matches!(last.status, 495 | 502..=504) {
                break;
            }
            let until = self.clock.monotonic() + SHUNNED_FOR;
            self.hosts.lock().iter_mut().filter(|known| known.0 == host).for_each(|known| known.1 = until);
            if path == BULK && last.status != 495 {
                break;
            }
        }
        Err(last)
    }

    async fn send(
        &self,
        url: Url,
        body: Option<Bytes>,
        lease: Option<CommitControl>,
    ) -> Result<(u16, Vec<u8>), String> {
        let media = if url.path().ends_with("/_bulk") { "application/x-ndjson" } else { "application/json" };
        let mut request = match body {
            Some(body) => {
                let request = self.http.request(Method::POST, url).header(CONTENT_TYPE, media);
                match lease {
                    Some(lease) => body_while(request, body, move || lease.advance().is_ok()),
                    None => request.body(body),
                }
            }
            None => self.http.request(Method::GET, url),
        };
        if let Some((user, password)) = &self.login {
            request = request.basic_auth(user, Some(password));
        }
        if let Some(key) = &self.api_key {
            request = request.header(AUTHORIZATION, key);
        }
        let (mut response, mut body) = (self.http.send(request).await?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(weir_http::reason)? {
            body.extend_from_slice(&chunk);
            if body.len() > ANSWER_BYTES_MAX {
                break;
            }
        }
        Ok((response.status().as_u16(), body))
    }
}

fn strange_answer() -> Answer {
    failure(404, "the server".to_owned(), "its answer is not that of a search server".to_owned())
}

/// An error that the server has not worded.
pub fn failure(status: u16, kind: String, reason: String) -> Answer {
    Answer {
        status,
        error: Cause { kind, reason: Some(reason), ..Cause::default() }.into(),
        ..Answer::default()
    }
}

/// The error for a fault of the set-up, with its fix.
pub fn setup_error(index: &str, Answer { status, error, .. }: &Answer) -> OperatorError {
    let fix = match (status, error.kind.as_str()) {
        (200..300, _) => {
            return refused("the server tells no sequence numbers: upgrade it to Elasticsearch 7.17");
        }
        (_, "index_not_found_exception") => "create the index, or allow it in action.auto_create_index",
        (_, "invalid_index_name_exception") => "give 'index' another name",
        (401, _) => "check the user and the password, or the API key",
        (403, _) => "let the user write the index, and create it if it is missing",
        (495, _) => "name the server's authority in 'certificate', and check 'client-certificate'",
        (400, _) if error.to_string().contains("op_type") => "a data stream takes no key: declare none",
        (400, _) => "change the index, or write to another",
        _ => "check 'hosts' and the prefix of paths",
    };
    let message = format!("the index {index} cannot be written ({error}): {fix}");
    // The next try reads the secrets and certificates again, which may have been changed.
    let is_login = StatusClass::of(*status) == StatusClass::Denied || *status == 495;
    if is_login { refused_login(REFUSED, message) } else { refused(message) }
}
