//! The bulk API as far as the sink uses it, with faults. `server_tests.rs` has the real servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, Uri};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

/// A status, and the type of an error.
pub type Fault = Option<(u16, &'static str)>;
type Faults = Option<Box<dyn FnMut(&str) -> Fault + Send>>;

#[derive(Default)]
pub struct State {
    /// By index and id, with their sequence numbers. A deleted one is null.
    pub documents: BTreeMap<(String, String), (u64, Value)>,
    /// The uuid of each.
    pub indexes: BTreeMap<String, u64>,
    /// The index behind each.
    pub aliases: BTreeMap<String, String>,
    /// As for a user without `view_index_metadata`.
    pub hides_settings: bool,
    pub gc_deletes: Option<&'static str>,
    /// The length of a field that is added to the next answer to a bulk request.
    pub padding: usize,
    pub creates_none: bool,
    /// What reads see, if they lag.
    pub replica: Option<BTreeMap<(String, String), (u64, Value)>>,
    pub requests: Vec<String>,
    /// Of requests of all kinds.
    pub paths: Vec<String>,
    /// Asked with the lines of each request. One that fails with 504 is applied.
    pub request_faults: Faults,
    /// Asked with the document of each item.
    pub item_faults: Faults,
    sequence: u64,
}

pub struct Mock {
    pub url: String,
    state: Arc<Mutex<State>>,
}

fn error((status, kind): (u16, &str)) -> Value {
    json!({"status": status, "error": {"type": kind, "reason": null}})
}

impl Mock {
    pub async fn start() -> Mock {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mock = Mock { url: format!("http://{}", listener.local_addr().unwrap()), state: Arc::default() };
        let state = Arc::clone(&mock.state);
        let router = Router::new().fallback(move |uri: Uri, body: String| async move {
            let answer = state.lock().answer(uri.path(), body);
            (
                StatusCode::from_u16(answer["status"].as_u64().unwrap_or(200) as u16).unwrap(),
                answer.to_string(),
            )
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        mock
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Each as `index/id document`, without quotes.
    pub fn documents(&self) -> Vec<String> {
        let state = self.state();
        let live = state.documents.iter().filter(|(_, (_, of))| !of.is_null());
        live.map(|((index, id), (_, of))| format!("{index}/{id} {of}").replace('"', "")).collect()
    }

    /// The sorted values of the field `n`.
    pub fn numbers(&self) -> Vec<i64> {
        let mut all = Vec::from_iter(self.state().documents.values().filter_map(|(_, of)| of["n"].as_i64()));
        all.sort_unstable();
        all
    }
}

impl State {
    fn behind<'a>(&'a self, name: &'a str) -> &'a str {
        self.aliases.get(name).map_or(name, String::as_str)
    }

    fn place(&self, target: &Value) -> (String, String) {
        let [name, id] = ["_index", "_id"].map(|name| target[name].as_str().unwrap());
        (self.behind(name).to_owned(), id.to_owned())
    }

    fn answer(&mut self, path: &str, body: String) -> Value {
        self.paths.push(path.to_owned());
        match Vec::from_iter(path.trim_start_matches("/behind/proxy").split('/')).as_slice() {
            ["", "_cluster", "settings"] => {
                json!({"defaults": {"action": {"auto_create_index": (!self.creates_none).to_string()}}})
            }
            ["", _, "_settings", _] if self.hides_settings => error((403, "security_exception")),
            ["", name, "_settings", _] => match self.indexes.get_key_value(self.behind(name)) {
                Some((index, uuid)) => {
                    let settings =
                        json!({"index.uuid": uuid.to_string(), "index.gc_deletes": self.gc_deletes});
                    json!({index: {"settings": settings}})
                }
                None => error((404, "index_not_found_exception")),
            },
            ["", "t", "_mapping"] => json!({"t": {"mappings": {"properties": {"n": {"type": "long"}}}}}),
            ["", _, "_search"] => json!({}),
            ["", _, "_refresh"] => error((403, "security_exception")),
            ["", "_mget"] => {
                let asked: Value = serde_json::from_str(&body).unwrap();
                let docs = asked["docs"].as_array().unwrap().iter().map(|of| {
                    let place = self.place(of);
                    let found = self.replica.as_ref().unwrap_or(&self.documents).get(&place);
                    let sequence = found.filter(|of| !of.1.is_null()).map(|of| of.0);
                    json!({"_index": place.0, "_seq_no": sequence, "_primary_term": 1})
                });
                json!({"docs": Value::from_iter(docs)})
            }
            ["", "_bulk"] => {
                let fault = self.request_faults.as_mut().and_then(|faults| faults(&body));
                let answer = fault.is_none_or(|(status, _)| status == 504).then(|| self.bulk(&body));
                self.requests.push(body);
                fault.map(error).or(answer).unwrap()
            }
            _ => json!({"status": 404}),
        }
    }

    pub fn bulk(&mut self, body: &str) -> Value {
        let (mut lines, mut items) = (body.lines(), Vec::new());
        while let Some(line) = lines.next() {
            let (verb, target) =
                serde_json::from_str::<BTreeMap<String, Value>>(line).unwrap().pop_first().unwrap();
            let document = if verb == "delete" { "null" } else { lines.next().unwrap() };
            let mut answer = self.item(&verb, &target, document).unwrap_or_else(error);
            answer["_index"] = self.place(&target).0.into();
            items.push(json!({verb: answer}));
        }
        json!({"items": items, "padding": " ".repeat(std::mem::take(&mut self.padding))})
    }

    fn item(&mut self, verb: &str, target: &Value, document: &str) -> Result<Value, (u16, &'static str)> {
        self.item_faults.as_mut().and_then(|faults| faults(document)).map_or(Ok(()), Err)?;
        let (index, id) = self.place(target);
        if self.creates_none && !self.indexes.contains_key(&index) {
            return Err((404, "index_not_found_exception"));
        }
        self.sequence += 1;
        self.indexes.entry(index.clone()).or_insert(self.sequence);
        let mut new: Value = serde_json::from_str(document).map_err(|_| (400, "mapper_parsing_exception"))?;
        let wants_source = new["_source"] == true;
        let known = self.documents.get(&(index.clone(), id.clone()));
        let old = known.filter(|(_, old)| !old.is_null());
        if verb == "update" {
            let mut merged = old.ok_or((404, "document_missing_exception"))?.1.clone();
            merged.as_object_mut().unwrap().append(new["doc"].as_object_mut().unwrap());
            new = merged;
        }
        // Its versions are its sequence numbers.
        if let Some((version, _)) =
            known.filter(|known| target["version"].as_u64().is_some_and(|new| new <= known.0))
        {
            return Ok(json!({"status": 409, "error": {"reason": format!("current version [{version}]")}}));
        }
        if verb == "create" && old.is_some()
            || target["if_seq_no"].as_u64().is_some_and(|wanted| old.is_none_or(|old| old.0 != wanted))
        {
            return Err((409, "version_conflict_engine_exception"));
        }
        let sequence = old.filter(|old| verb == "update" && old.1 == new).map_or(self.sequence, |old| old.0);
        let get = json!({"_source": wants_source.then_some(&new)});
        self.documents.insert((index, id), (sequence, new));
        Ok(json!({"status": 200, "_seq_no": sequence, "_primary_term": 1, "get": get}))
    }
}
