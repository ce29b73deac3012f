//! The route that pushes rows into a named job, and waits for their checkpoint or for the job's reply.
//!
//! A request is sent to a worker again only where that cannot double a row: when nothing was taken, when it
//! waits for a reply, because its row has an id then, or when the source has stopped: the next one knows the
//! request if it has its rows.

mod links;
mod routes;

use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tonic::{Code, Status};
use weir_proto::v1::push_answer::Outcome;
use weir_proto::v1::push_call::Request;
use weir_proto::{PUSH_BYTES_MAX, v1};

pub(crate) use self::links::WorkerLinks;
pub(crate) use self::routes::PushRoutes;
use self::routes::{RETRY_PAUSE, VALID_FOR};
use crate::error::{ApiError, Result};
use crate::guard;
use crate::route::{Call, json, read_body};

/// Most bytes of the requests that wait in one gateway.
pub(crate) const WAITING_BYTES_MAX: usize = 256 << 20;
/// What a request takes beside its body.
const REQUEST_BYTES: usize = 16 << 10;
const CHECKPOINT_DEADLINE_MS: u64 = 60_000;
const REPLY_DEADLINE_MS: u64 = 1000;
const DEADLINE_MS_MAX: u64 = 600_000;
/// How long the rest of a refused body is read.
const DISCARDED_FOR: Duration = Duration::from_secs(5);
const WRONG_ANSWER: &str = "a worker's answer does not fit its call";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Options {
    /// What the answer waits for: `checkpoint`, the default, or `reply`.
    wait: Option<String>,
    /// How long it waits, up to 600,000 ms: by default 60,000 for a checkpoint, and 1,000 for a reply.
    deadline_ms: Option<u64>,
    /// What stands in for a reply that does not come in time: JSON, or else a text.
    default: Option<String>,
}

/// The answer. It has `row_count` if it has waited for a checkpoint, and the rest if for a reply.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Pushed {
    /// The rows that a checkpoint holds, repeated ones too.
    #[serde(skip_serializing_if = "Option::is_none")]
    row_count: Option<u64>,
    /// The job's row for the id, or the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    reply: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_default: Option<bool>,
    /// Why it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// What a request has come to, for the answer when its deadline passes.
enum Stage {
    /// No worker has its rows, for this reason.
    NotTaken(String),
    Sent,
}

struct Upload {
    body: BodyDataStream,
    /// A client that expects a 100 sends nothing before its body is read.
    is_under_way: bool,
}

struct Push<'a> {
    call: &'a Call,
    wants_reply: bool,
    /// Empty if it waits for a reply.
    request_id: String,
    stage: Stage,
    /// Some try may have given a source the rows.
    has_reached_source: bool,
    /// A source has stopped with the request, so its rows may be kept whatever happens next.
    was_interrupted: bool,
}

/// Serves the route. The leader admits the caller when it says where the rows go, before the body is read.
pub(crate) async fn serve(call: Call, body: Body) -> Result<Response> {
    let is_under_way = !call.request.headers.contains_key(header::EXPECT);
    let mut upload = Upload { body: body.into_data_stream(), is_under_way };
    let answer = answer(&call, &mut upload).await;
    let Upload { mut body, is_under_way } = upload;
    // Many clients read only when they have written all. If the connection broke before, they would never
    // see a refusal, and try again for ever.
    if is_under_way && !axum::body::HttpBody::is_end_stream(&body) {
        tokio::spawn(async move {
            let discarding = async { while let Some(Ok(_)) = body.next().await {} };
            call.gateway().within(DISCARDED_FOR, discarding).await;
        });
    }
    answer
}

async fn answer(call: &Call, upload: &mut Upload) -> Result<Response> {
    let options: Options = call.query()?;
    let (wants_reply, deadline_ms) = options.check()?;
    let stage = Stage::NotTaken("the cluster or the body is slow".to_owned());
    let request_id = if wants_reply { String::new() } else { crate::random_id()? };
    let mut push =
        Push { call, wants_reply, request_id, stage, has_reached_source: false, was_interrupted: false };
    let outcome = call.gateway().within(Duration::from_millis(deadline_ms), push.run(upload)).await;
    let failure = match outcome.unwrap_or_else(|| Err(push.too_late(deadline_ms))) {
        Ok(response) => return Ok(response),
        Err(_) if push.was_interrupted => unknown("the job has stopped, and has not confirmed them since"),
        Err(failure) => failure,
    };
    if !(failure.status.is_server_error() || failure.status == StatusCode::TOO_MANY_REQUESTS) {
        return Err(failure);
    }
    let Some(default) = options.default else {
        return Ok(([(header::RETRY_AFTER, HeaderValue::from_static("1"))], failure).into_response());
    };
    let is_json = serde_json::from_str::<IgnoredAny>(&default).is_ok();
    let reply = if is_json { default } else { Value::String(default).to_string() };
    let reason = Value::String(failure.message());
    Ok(json_text(format!(r#"{{"reply":{reply},"is_default":true,"reason":{reason}}}"#)))
}

/// Replies and defaults pass through no parser, which would round decimals.
fn json_text(body: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

impl Options {
    /// Whether the request waits for a reply, and how many milliseconds.
    fn check(&self) -> Result<(bool, u64)> {
        let wants_reply = match self.wait.as_deref() {
            None | Some("checkpoint") => false,
            Some("reply") => true,
            Some(_) => return Err(ApiError::bad_request("'wait' must be checkpoint or reply")),
        };
        if self.default.is_some() && !wants_reply {
            return Err(ApiError::bad_request("'default' stands in for a reply: add wait=reply"));
        }
        match self.deadline_ms.unwrap_or(if wants_reply { REPLY_DEADLINE_MS } else { CHECKPOINT_DEADLINE_MS })
        {
            deadline_ms @ 1..=DEADLINE_MS_MAX => Ok((wants_reply, deadline_ms)),
            _ => Err(ApiError::bad_request(format!("'deadline_ms' must be from 1 to {DEADLINE_MS_MAX}"))),
        }
    }
}

impl Push<'_> {
    async fn run(&mut self, upload: &mut Upload) -> Result<Response> {
        let call = self.call;
        let mut route = self.locate(VALID_FOR).await?;
        if guard::text(&call.request.headers, header::CONTENT_ENCODING)
            .is_some_and(|kind| !kind.eq_ignore_ascii_case("identity"))
        {
            return Err(ApiError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "send the body without compression",
            ));
        }
        let take_room = |bytes: usize| {
            call.gateway().pushed_bytes.try_acquire_many(bytes as u32).map_err(|_| {
                ApiError::too_many(
                    "too many requests wait in this gateway; no row was taken: try again later",
                )
            })
        };
        // A body counts as it arrives: a slow upload holds memory, and an announced one holds none.
        let mut room = take_room(REQUEST_BYTES)?;
        let admit = |bytes| take_room(bytes).map(|more| room.merge(more));
        upload.is_under_way = true;
        let body = read_body(call, &mut upload.body, PUSH_BYTES_MAX, admit).await?;
        loop {
            self.stage = Stage::Sent;
            let failure = match self.send(&route, body.clone()).await? {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            match failure.code() {
                Code::NotFound if self.has_reached_source => {}
                Code::NotFound => self.stage = Stage::NotTaken("the job's source does not run".to_owned()),
                Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted => {
                    return Err(failure.into());
                }
                _ if self.wants_reply => {}
                Code::Aborted => self.was_interrupted = true,
                _ => {
                    // The next request must not go to a worker that is gone.
                    call.gateway().push_routes.doubt(call);
                    return Err(unknown(&weir_proto::net::reason(&failure)));
                }
            }
            call.gateway().config.clock.sleep(RETRY_PAUSE).await;
            route = self.locate(RETRY_PAUSE).await?;
        }
    }

    /// Waits while the job does not run, as in an upgrade, or no coordinator leads.
    async fn locate(&mut self, mut age_max: Duration) -> Result<v1::PushRoute> {
        let gateway = self.call.gateway();
        loop {
            match gateway.push_routes.find(self.call, age_max).await {
                Ok(route) if self.wants_reply && route.reply_sink.is_empty() => {
                    if age_max > RETRY_PAUSE {
                        // An upgrade may have added the sink since the route was found.
                        age_max = Duration::ZERO;
                        continue;
                    }
                    let table = self.call.segment("table");
                    return Err(ApiError::conflict(format!(
                        "the job has no reply sink for '{table}': add one"
                    )));
                }
                Err(failure) if failure.status == StatusCode::SERVICE_UNAVAILABLE => {
                    if let Stage::NotTaken(reason) = &mut self.stage {
                        *reason = failure.message();
                    }
                }
                found => return found,
            }
            gateway.config.clock.sleep(RETRY_PAUSE).await;
            age_max = RETRY_PAUSE;
        }
    }

    /// The inner error is that of a worker.
    async fn send(&mut self, route: &v1::PushRoute, body: Bytes) -> Result<Result<Response, Status>> {
        let gateway = self.call.gateway();
        let link = |address| gateway.worker_links.to(address, gateway);
        let job_id = route.job_id.clone();
        let source = route.source.clone();
        let request = v1::PushRequest {
            job_id: job_id.clone(),
            source,
            body,
            wants_reply: self.wants_reply,
            request_id: self.request_id.clone(),
        };
        let answer = link(&route.source_address)?.call(Request::Push(request)).await;
        self.has_reached_source |= !answer.as_ref().is_err_and(|failure| failure.code() == Code::NotFound);
        let taken = match answer {
            Ok(Outcome::Taken(taken)) => taken,
            Ok(_) => return Err(ApiError::internal(WRONG_ANSWER)),
            Err(failure) => return Ok(Err(failure)),
        };
        if !self.wants_reply {
            return Ok(Ok(json(
                StatusCode::OK,
                &Pushed { row_count: Some(taken.row_count), ..Pushed::default() },
            )));
        }
        let request = v1::AwaitReplyRequest { job_id, sink: route.reply_sink.clone(), id: taken.id };
        match link(&route.reply_address)?.call(Request::AwaitReply(request)).await {
            Ok(Outcome::Reply(row)) => Ok(Ok(json_text(format!(r#"{{"reply":{row},"is_default":false}}"#)))),
            Ok(_) => Err(ApiError::internal(WRONG_ANSWER)),
            Err(failure) => Ok(Err(failure)),
        }
    }

    fn too_late(&self, deadline_ms: u64) -> ApiError {
        match &self.stage {
            Stage::NotTaken(reason) => {
                ApiError::unavailable(format!("no row was taken within {deadline_ms} ms: {reason}"))
            }
            Stage::Sent if self.wants_reply => ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                format!("no reply has come within {deadline_ms} ms"),
            ),
            Stage::Sent => unknown(&format!("no checkpoint has confirmed them within {deadline_ms} ms")),
        }
    }
}

fn unknown(reason: &str) -> ApiError {
    ApiError::unavailable(format!("it is not known whether the rows are kept, so send them again: {reason}"))
}
