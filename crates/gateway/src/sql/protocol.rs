//! The routes of Flink's SQL Gateway, for its SQL client, drivers and dbt. Versions 3 and 4 only add routes
//! for materialized tables and application clusters, which Weir does not have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;
use weir_graph::time_zone::TimeZone;
use weir_sql::{SessionSettings, Step};

use super::operation::Operation;
use super::query::Query;
use super::rows::RowFormat;
use super::{declare, run, show_warnings};
use crate::error::{ApiError, Result};
use crate::flink::FLINK_VERSION;
use crate::route::{Call, Json, Needs, Nothing, Route, VIEW};

/// As in Flink.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The editor asks for rows all the time, so a silent one has gone.
const EDITOR_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this, a statement is answered as running. Drivers wait 30 s for an answer.
const STATEMENT_WAIT: Duration = Duration::from_secs(15);
const PROPERTY_BYTES_MAX: usize = 256 << 10;
const COMPLETIONS_MAX: usize = 200;

type Answer = Result<Json<Value>>;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    use Route as R;
    let (sql, rows) = (Needs::operator("run SQL"), Needs::reader("read results"));
    vec![
        R::new("GET /api_versions", VIEW, "The versions of the protocol.", versions),
        R::new("GET /info", VIEW, "The product.", info),
        R::new("POST /sessions", sql, "Opens a session.", open),
        R::new("GET /sessions/{session}", sql, "Its configuration.", configuration),
        R::new("DELETE /sessions/{session}", sql, "Closes it, and cancels its queries.", close),
        R::new("POST /sessions/{session}/heartbeat", sql, "Keeps it open.", heartbeat),
        R::new("POST /sessions/{session}/configure-session", sql, "Declares or sets something.", configure),
        R::new("GET /sessions/{session}/complete-statement", sql, "Completes a name.", complete),
        R::new("POST /sessions/{session}/statements", sql, "Runs a statement.", execute),
        R::new("GET /sessions/{session}/operations/{operation}/status", sql, "Its state.", status),
        R::new("POST /sessions/{session}/operations/{operation}/cancel", sql, "Cancels it.", cancel),
        R::new("DELETE /sessions/{session}/operations/{operation}/close", sql, "Forgets it.", forget),
        R::new("GET /sessions/{session}/operations/{operation}/result/{token}", rows, "A page.", fetch),
    ]
}

async fn versions(_: Call, _: Nothing) -> Answer {
    Ok(Json(json!({"versions": ["V1", "V2", "V3", "V4"]})))
}

async fn info(_: Call, _: Nothing) -> Answer {
    Ok(Json(json!({"productName": "Weir", "version": FLINK_VERSION})))
}

#[derive(Deserialize, JsonSchema)]
struct Open {
    /// Those that are keys of `SET` hold in the session.
    properties: Option<BTreeMap<String, String>>,
}

async fn open(call: Call, open: Open) -> Answer {
    let mut properties = open.properties.unwrap_or_default();
    if properties.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > PROPERTY_BYTES_MAX {
        return Err(ApiError::bad_request(format!(
            "the properties have more than {PROPERTY_BYTES_MAX} bytes"
        )));
    }
    let keys: BTreeMap<_, _> = properties.extract_if(.., |key, _| SessionSettings::is_key(key)).collect();
    let config = &call.gateway().config;
    let mut declared = config.session.clone();
    declared.prepare("", &keys, config.catalog.as_ref()).map_err(refusal)?;
    properties.extend(keys);
    let (handle, _) = call.gateway().sessions.open(&call, (declared, properties), IDLE_TIMEOUT)?;
    Ok(Json(json!({"sessionHandle": handle})))
}

fn refusal(problems: Vec<weir_sql::SqlProblem>) -> ApiError {
    ApiError { errors: problems.iter().map(ToString::to_string).collect(), ..ApiError::bad_request("") }
}

/// Puts the query of the web editor into a session of its own. Returns the address of its first page.
pub(crate) fn keep_for_editor(call: &Call, query: Query) -> Result<String> {
    let (handle, session) = call.gateway().sessions.open(call, Default::default(), EDITOR_IDLE_TIMEOUT)?;
    let operation = session.add(Operation::of_query(query))?;
    Ok(format!("/v2/sessions/{handle}/operations/{operation}/result/0?rowFormat=PLAIN_TEXT"))
}

async fn configuration(call: Call, _: Nothing) -> Answer {
    let session = call.gateway().sessions.of(&call)?;
    let mut properties = session.properties.clone();
    let declared = session.declared.lock().await;
    properties.extend(declared.settings().all().map(|(key, value)| (key.to_owned(), value.to_owned())));
    Ok(Json(json!({"properties": properties})))
}

async fn close(call: Call, _: Nothing) -> Answer {
    call.gateway().sessions.close(&call).map(|()| Json(json!({"status": "CLOSED"})))
}

async fn heartbeat(call: Call, _: Nothing) -> Answer {
    call.gateway().sessions.of(&call).map(|_| Json(json!({})))
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Statement {
    statement: String,
    /// Keys of `SET` that hold for this statement alone.
    execution_config: Option<BTreeMap<String, String>>,
}

async fn configure(call: Call, Statement { statement, .. }: Statement) -> Answer {
    let session = call.gateway().sessions.of(&call)?;
    let mut declared = session.declared.lock().await;
    let check = |steps: &[Step]| match steps.iter().all(|step| matches!(step, Step::Done(..))) {
        true => Ok(()),
        false => Err("only CREATE, ALTER, DROP, SET, RESET and USE configure a session"),
    };
    declare(&call, &mut declared, (&statement, &BTreeMap::new()), check).await?.map_err(refusal)?;
    Ok(Json(json!({})))
}

async fn execute(call: Call, Statement { statement, execution_config }: Statement) -> Answer {
    let session = call.gateway().sessions.of(&call)?;
    let mut declared = Arc::clone(&session.declared).lock_owned().await;
    session.make_room()?;
    if show_warnings::is_asked(&statement) {
        let operation = session.warnings.show(&call.cluster).await?;
        return Ok(Json(json!({"operationHandle": session.add(operation)?})));
    }
    let mut keys = execution_config.unwrap_or_default();
    keys.retain(|key, _| SessionSettings::is_key(key));
    let before: BTreeMap<_, _> =
        keys.keys().map(|key| (key.clone(), declared.settings().get(key).map(str::to_owned))).collect();
    let (gateway, own) = (Arc::clone(call.gateway()), Arc::clone(&session));
    let mut running = AbortOnDropHandle::new(tokio::spawn(async move {
        // On a copy, so that the keys do not stay if the client goes away meanwhile.
        let mut next = declared.clone();
        let run = run(&call, &mut next, statement, keys, None).await;
        let zone = TimeZone::parse(next.settings().time_zone());
        next.restore_settings(&before);
        *declared = next;
        let run = run?;
        own.warnings.record(&run);
        zone.map(|zone| Operation::of_run(run, zone)).ok_or_else(|| ApiError::internal("no time zone"))
    }));
    let operation = match gateway.within(STATEMENT_WAIT, &mut running).await {
        Some(done) => done.map_err(ApiError::internal)??,
        None => Operation::pending(running),
    };
    Ok(Json(json!({"operationHandle": session.add(operation)?})))
}

#[derive(Deserialize, JsonSchema)]
struct Unfinished {
    #[serde(default)]
    statement: String,
    /// Characters before the cursor; by default all.
    position: Option<usize>,
}

/// Flink's client sends the statement in the body of a GET.
async fn complete(call: Call, of_query: Unfinished) -> Answer {
    let Unfinished { statement, position } = if call.body.is_empty() { of_query } else { call.json()? };
    let before: String = statement.chars().take(position.unwrap_or(usize::MAX)).collect();
    let word = before
        .rsplit(|mark: char| !mark.is_alphanumeric() && mark != '_')
        .next()
        .unwrap_or_default()
        .to_lowercase();
    let names = call.gateway().sessions.of(&call)?.declared.lock().await.names();
    let candidates =
        names.into_iter().filter(|name| name.to_lowercase().starts_with(&word)).take(COMPLETIONS_MAX);
    Ok(Json(json!({"candidates": Value::from_iter(candidates)})))
}

async fn status(call: Call, _: Nothing) -> Answer {
    let operation = call.gateway().sessions.of(&call)?.operation(call.segment("operation"))?;
    let mut operation = operation.lock().await;
    match operation.follow_job(&call.cluster).await {
        // During a change of the leader, the last known state holds.
        Err(error) if error.status != StatusCode::SERVICE_UNAVAILABLE => Err(error),
        _ => Ok(Json(json!({"status": operation.status()}))),
    }
}

async fn cancel(call: Call, _: Nothing) -> Answer {
    call.gateway().sessions.of(&call)?.operation(call.segment("operation"))?.lock().await.cancel();
    Ok(Json(json!({"status": "CANCELED"})))
}

async fn forget(call: Call, _: Nothing) -> Answer {
    let session = call.gateway().sessions.of(&call)?;
    session.operation(call.segment("operation"))?;
    session.remove(call.segment("operation"));
    Ok(Json(json!({"status": "CLOSED"})))
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Fetch {
    #[serde(default)]
    row_format: RowFormat,
}

async fn fetch(call: Call, Fetch { row_format }: Fetch) -> Answer {
    let token =
        call.segment("token").parse().map_err(|_| ApiError::bad_request("a page has a number, from 0"))?;
    let operation = call.gateway().sessions.of(&call)?.operation(call.segment("operation"))?;
    let (pages, _) = call.request.uri.path().rsplit_once('/').unwrap_or_default();
    let query = call.request.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let uri = |token| format!("{pages}/{token}{query}");
    operation.lock().await.fetch((token, row_format), &call.cluster, uri).await.map(Json)
}
