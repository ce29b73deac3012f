//! The table of routes. An entry has the role that its route takes, so none can be served without a check,
//! and the OpenAPI document is made from the same entries.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::{ConnectInfo, FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weir_core::JobId;
use weir_proto::net::Origin;
use weir_proto::v1::{self, TokenRole as Role};

use crate::cluster::Cluster;
use crate::error::{ApiError, Result};
use crate::{Gateway, api, assets, flink, guard, manual, push, sql};

/// A job file or script of 4 MiB, and what JSON adds to it.
const BODY_BYTES_MAX: usize = 5 << 20;
/// The same before anybody knows who sends it.
const PUBLIC_BODY_BYTES_MAX: usize = 4 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Who may use a route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    /// `Unspecified` for everybody.
    pub(crate) role: Role,
    verb: &'static str,
    /// Whether the audit log gets a success from here. It gets orders from the coordinator.
    is_recorded: bool,
}

pub(crate) const PUBLIC: Needs = Needs::role(Role::Unspecified, "");
pub(crate) const VIEW: Needs = Needs::role(Role::Viewer, "view");

impl Needs {
    const fn role(role: Role, verb: &'static str) -> Needs {
        Needs { role, verb, is_recorded: false }
    }

    pub(crate) const fn operator(verb: &'static str) -> Needs {
        Needs::role(Role::Operator, verb)
    }

    /// Reading what a job has processed.
    pub(crate) const fn reader(verb: &'static str) -> Needs {
        Needs { is_recorded: true, ..Needs::operator(verb) }
    }

    pub(crate) const fn admin(verb: &'static str) -> Needs {
        Needs::role(Role::Admin, verb)
    }
}

/// A request whose caller was admitted.
pub(crate) struct Call {
    pub(crate) cluster: Cluster,
    /// Empty on a public route.
    pub(crate) caller: v1::Caller,
    /// The client, also behind a trusted proxy.
    pub(crate) from: IpAddr,
    pub(crate) request: Parts,
    pub(crate) body: Bytes,
    segments: BTreeMap<String, String>,
    /// The id of the job that the path has by its name.
    resolved: Option<String>,
}

impl Call {
    pub(crate) fn gateway(&self) -> &Arc<Gateway> {
        &self.cluster.gateway
    }

    /// A named segment of the path.
    pub(crate) fn segment(&self, name: &str) -> &str {
        self.segments.get(name).map_or("", String::as_str)
    }

    pub(crate) fn job_id(&self) -> &str {
        self.resolved.as_deref().unwrap_or(self.segment("jobid"))
    }

    pub(crate) async fn job(&self) -> Result<v1::JobDetails> {
        self.cluster.job(self.job_id()).await
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        read_json(&self.request, &self.body)
    }

    pub(crate) fn query<T: DeserializeOwned>(&self) -> Result<T> {
        serde_urlencoded::from_str(self.request.uri.query().unwrap_or_default())
            .map_err(|error| ApiError::bad_request(format!("the query of the address is wrong: {error}")))
    }
}

/// No parameters, or an empty object.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Nothing {}

/// A body in JSON, with this status.
pub(crate) struct Json<T, const STATUS: u16 = 200>(pub(crate) T);
/// The answer to something that has begun.
pub(crate) type Accepted<T> = Json<T, 202>;

/// What a handler answers.
pub(crate) trait Answer {
    fn into_response(self) -> Response;
    /// The status of a success, and the schema of its body if that is JSON.
    fn describe(schemas: &mut SchemaGenerator) -> (u16, Option<Schema>);
}

impl<T: Serialize + JsonSchema, const STATUS: u16> Answer for Json<T, STATUS> {
    fn into_response(self) -> Response {
        json(StatusCode::from_u16(STATUS).unwrap_or_default(), &self.0)
    }

    fn describe(schemas: &mut SchemaGenerator) -> (u16, Option<Schema>) {
        (STATUS, Some(schemas.subschema_for::<T>()))
    }
}

impl Answer for Response {
    fn into_response(self) -> Response {
        self
    }

    fn describe(_: &mut SchemaGenerator) -> (u16, Option<Schema>) {
        (200, None)
    }
}

pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    match serde_json::to_vec(body) {
        Ok(body) => (status, [(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

type Handler = Box<dyn Fn(Call, Body) -> BoxFuture<'static, Result<Response>> + Send + Sync>;

/// One method of one path.
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) needs: Needs,
    pub(crate) summary: &'static str,
    /// The schema of its body, or of its query if the method has no body.
    pub(crate) input: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) output: fn(&mut SchemaGenerator) -> (u16, Option<Schema>),
    handler: Handler,
}

impl Route {
    /// `line` is the method and the path, as in `GET /jobs`.
    pub(crate) fn new<I, O, F>(
        line: &'static str,
        needs: Needs,
        summary: &'static str,
        handle: fn(Call, I) -> F,
    ) -> Route
    where
        I: DeserializeOwned + JsonSchema + Send + 'static,
        O: Answer + 'static,
        F: Future<Output = Result<O>> + Send + 'static,
    {
        let (method, path) = line.split_once(' ').expect("a route has a method and a path");
        let method: Method = method.parse().expect("the method of a route is one");
        let has_body = has_body(&method);
        let bytes_max = if needs.role == Role::Unspecified { PUBLIC_BODY_BYTES_MAX } else { BODY_BYTES_MAX };
        let handler = move |mut call: Call, body: Body| {
            let served = async move {
                refuse_forms(&call)?;
                call.body = read_body(&call, &mut body.into_data_stream(), bytes_max, |_| Ok(())).await?;
                let input = if has_body { call.json() } else { call.query() };
                handle(call, input?).await.map(Answer::into_response)
            };
            served.boxed()
        };
        Route {
            method,
            path,
            needs,
            summary,
            input: I::json_schema,
            output: O::describe,
            handler: Box::new(handler),
        }
    }

    /// The route that pushes rows. Its input is its query, because its body has the rows.
    pub(crate) fn of_push(path: &'static str, summary: &'static str) -> Route {
        Route {
            method: Method::POST,
            path,
            needs: Needs::role(Role::Push, "push"),
            summary,
            input: push::Options::json_schema,
            output: Json::<push::Pushed>::describe,
            handler: Box::new(|call, body| push::serve(call, body).boxed()),
        }
    }

    async fn serve(&self, gateway: Arc<Gateway>, request: Request) -> Result<Response> {
        let (mut request, body) = request.into_parts();
        // HTTP/2 has the name in the address instead.
        if let Some(Ok(host)) = request.uri.authority().map(|authority| authority.as_str().parse()) {
            request.headers.entry(header::HOST).or_insert(host);
        }
        let from = request
            .extensions
            .get::<ConnectInfo<Origin>>()
            .ok_or_else(|| ApiError::internal("no caller"))?
            .0
            .0;
        guard::check(&request.headers, from, gateway.config.exposure, &gateway.config.hosts).inspect_err(
            |refusal| {
                tracing::debug!(%from, why = refusal.message(), "refuses a request");
            },
        )?;
        let from = guard::PROXIES.client(from, &request.headers);
        let segments = RawPathParams::from_request_parts(&mut request, &()).await;
        let segments = segments.map_err(|_| ApiError::bad_request("the path is not UTF-8"))?;
        let segments = segments.iter().map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        let Needs { role, verb, is_recorded } = self.needs;
        let token = guard::token(&request.headers).filter(|_| role != Role::Unspecified);
        let cluster = Cluster { identity: guard::identity(token, from, &gateway.config)?, gateway };
        let mut call = Call {
            cluster,
            caller: v1::Caller::default(),
            from,
            request,
            body: Bytes::new(),
            segments,
            resolved: None,
        };
        // A push cannot learn where its rows go without being admitted.
        if ![Role::Unspecified, Role::Push].contains(&role) {
            let (role, verb, job_id) = (role.into(), verb.to_owned(), call.job_id().to_owned());
            call.caller =
                call.cluster.authorize(v1::AuthorizeRequest { role, verb, job_id, is_recorded }).await?;
            // Once, so that all steps of a request mean the same job. Workers know only ids.
            if !call.job_id().is_empty() && call.job_id().parse::<JobId>().is_err() {
                call.resolved = call.job().await?.summary.map(|summary| summary.job_id);
            }
        }
        (self.handler)(call, body).await
    }
}

pub(crate) fn has_body(method: &Method) -> bool {
    [Method::POST, Method::PUT].contains(method)
}

/// Only Flink's clients send such a body, and it has a jar or a graph of Java objects.
fn refuse_forms(call: &Call) -> Result<()> {
    if guard::text(&call.request.headers, header::CONTENT_TYPE)
        .is_some_and(|kind| kind.starts_with("multipart/"))
    {
        return Err(ApiError::bad_request(flink::NO_JAVA));
    }
    Ok(())
}

/// `admit` gets the size of each part before that is kept, and may refuse the request.
pub(crate) async fn read_body(
    call: &Call,
    body: &mut BodyDataStream,
    bytes_max: usize,
    mut admit: impl FnMut(usize) -> Result<()>,
) -> Result<Bytes> {
    let too_large =
        || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("a body has at most {bytes_max} bytes here"));
    let announced =
        guard::text(&call.request.headers, header::CONTENT_LENGTH).and_then(|bytes| bytes.parse().ok());
    if announced > Some(bytes_max) {
        return Err(too_large());
    }
    let reading = async {
        let mut bytes = Vec::new();
        while let Some(part) = body.next().await {
            let part = part.map_err(|_| ApiError::bad_request("the body is cut short: send it again"))?;
            if bytes.len() + part.len() > bytes_max {
                return Err(too_large());
            }
            admit(part.len())?;
            bytes.extend_from_slice(&part);
        }
        Ok(Bytes::from(bytes))
    };
    let read = call.gateway().within(BODY_TIMEOUT, reading).await;
    read.ok_or_else(|| ApiError::new(StatusCode::REQUEST_TIMEOUT, "the body has not come within 30 s"))?
}

fn read_json<T: DeserializeOwned>(request: &Parts, body: &[u8]) -> Result<T> {
    let kind = guard::text(&request.headers, header::CONTENT_TYPE).and_then(|kind| kind.split(';').next());
    // A form of another site cannot send this type.
    if !body.is_empty() && !kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json")) {
        let message = "a body must be JSON: send the header 'Content-Type: application/json'";
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let body = if body.is_empty() { b"{}" } else { body.trim_ascii_start() };
    // serde would take the items of a list for the fields.
    if !body.starts_with(b"{") {
        return Err(ApiError::bad_request("the body must be a JSON object"));
    }
    serde_json::from_slice(body).map_err(|error| ApiError::bad_request(format!("the body is wrong: {error}")))
}

/// Routes that belong together.
pub(crate) struct Group {
    /// Their heading in the OpenAPI document.
    pub(crate) name: &'static str,
    /// They answer below each of these.
    prefixes: &'static [&'static str],
    pub(crate) routes: Vec<Route>,
}

pub(crate) fn groups() -> [Group; 5] {
    [
        Group { name: "Web UI", prefixes: &[""], routes: assets::routes() },
        Group { name: "Manual", prefixes: &[""], routes: manual::routes() },
        Group { name: "Weir", prefixes: &[""], routes: api::routes() },
        Group { name: "Flink REST", prefixes: &["", "/v1"], routes: flink::routes() },
        Group { name: "SQL Gateway", prefixes: &["", "/v1", "/v2", "/v3", "/v4"], routes: sql::routes() },
    ]
}

pub(crate) fn router(gateway: &Arc<Gateway>) -> Router {
    // A wrong entry is reported at the start.
    LazyLock::force(&guard::PROXIES);
    let mut router = Router::new();
    for Group { prefixes, routes, .. } in groups() {
        for route in routes.into_iter().map(Arc::new) {
            let filter = MethodFilter::try_from(route.method.clone()).expect("routes have the usual methods");
            let (gateway, path) = (Arc::clone(gateway), route.path);
            let serve = move |request| async move { route.serve(gateway, request).await };
            for prefix in prefixes {
                router = router.route(&format!("{prefix}{path}"), on(filter, serve.clone()));
            }
        }
    }
    let listed = "/api/openapi.json lists the routes";
    router
        .fallback(move || async move { ApiError::not_found(format!("there is no such route; {listed}")) })
        .method_not_allowed_fallback(move || async move {
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, format!("the route has no such method; {listed}"))
        })
        .layer(axum::middleware::map_response(|mut response: Response| async move {
            for (name, value) in guard::ANSWER_HEADERS {
                response.headers_mut().entry(name).or_insert(value);
            }
            response
                .headers_mut()
                .entry(header::CACHE_CONTROL)
                .or_insert(HeaderValue::from_static("no-store"));
            response
        }))
}
