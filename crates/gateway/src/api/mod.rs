//! Weir's own routes, below `/api`. Most answers are the messages of the gRPC API, with the same field names.

mod access;
mod catalog;
mod editor;
mod fences;
mod inspect;
mod jobs;
mod letters;
mod live;
mod named;
mod records;

use serde_json::Value;

pub(crate) use self::records::SCANS_MAX;
use crate::error::Result;
use crate::route::{Call, Json, Needs, Nothing, PUBLIC, Route, VIEW};
use crate::{openapi, socket};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    use Route as R;
    let (operator, reader, admin) = (Needs::operator, Needs::reader, Needs::admin);
    vec![
        R::new("GET /api/openapi.json", PUBLIC, "This document.", document),
        R::new("POST /api/login", PUBLIC, "Puts a token into the browser's cookie.", access::login),
        R::new("POST /api/logout", PUBLIC, "Removes the cookie.", access::logout),
        R::new("GET /api/caller", VIEW, "Who the caller is.", access::caller),
        R::new("GET /api/socket", VIEW, "The WebSocket of the web UI.", socket::open),
        R::new("GET /api/workers", VIEW, "The workers and their slots.", jobs::workers),
        R::new("GET /api/coordinators", VIEW, "The coordinators, and which leads.", jobs::coordinators),
        R::new("POST /api/workers/{worker}/cordon", admin("cordon"), "Cordons or drains it.", jobs::cordon),
        R::new("POST /api/workers/{worker}/uncordon", admin("uncordon"), "Gives it tasks.", jobs::uncordon),
        R::new("GET /api/jobs", VIEW, "All jobs with their health, newest first.", jobs::list),
        R::new("POST /api/jobs", operator("submit"), "Submits a job file.", editor::submit),
        R::new("POST /api/check", operator("check"), "Checks and plans a job file.", editor::check),
        R::new("GET /api/jobs/{jobid}", VIEW, "One job in full.", jobs::details),
        R::new("GET /api/jobs/{jobid}/samples", VIEW, "Its last hour.", jobs::samples),
        R::new("POST /api/jobs/{jobid}/cancel", operator("cancel"), "Cancels it.", jobs::cancel),
        R::new("POST /api/jobs/{jobid}/stop", operator("stop"), "Stops it.", jobs::stop),
        R::new("POST /api/jobs/{jobid}/savepoint", operator("savepoint"), "Saves it.", jobs::savepoint),
        R::new("POST /api/jobs/{jobid}/rescale", operator("rescale"), "Rescales it.", jobs::rescale),
        R::new("GET /api/jobs/{jobid}/live/{sink}", reader("read rows"), "Rows of a live sink.", live::rows),
        R::new("GET /api/jobs/{jobid}/dead-letters", reader("read dead letters"), "A page of its letters.",
            letters::list),
        R::new("GET /api/jobs/{jobid}/rules", reader("read rules"), "All versions of its rules.",
            records::rules),
        R::new("GET /api/jobs/{jobid}/fences", reader("read fences"), "Its geofences.", fences::fences),
        R::new("GET /api/jobs/{jobid}/document", operator("read job file"), "Its SQL or job file.",
            inspect::document),
        R::new("GET /api/jobs/{jobid}/logs", reader("read logs"), "Its recent log.", inspect::logs),
        R::new("GET /api/jobs/{jobid}/rows", reader("sample rows"), "A sample of its rows.", inspect::rows),
        R::new("GET /api/jobs/{jobid}/checkpoints/{checkpoint}", VIEW, "A checkpoint by operator.",
            inspect::checkpoint),
        R::new("GET /api/data-sets", operator("read data sets"), "Topics and tables, with their jobs.",
            inspect::data_sets),
        R::new("GET /api/named-jobs", VIEW, "All named jobs, deleted ones too.", named::list),
        R::new("POST /api/named-jobs", operator("apply"), "Applies a script or job file.", named::apply),
        R::new("GET /api/named-jobs/{name}", VIEW, "One with its revisions.", named::details),
        R::new("DELETE /api/named-jobs/{name}", operator("delete"), "Stops and retires it.", named::delete),
        R::new("GET /api/named-jobs/{name}/revisions/{number}", operator("read revision"),
            "The text of a revision.", named::revision),
        R::new("POST /api/named-jobs/{name}/rollback", operator("rollback"),
            "Applies an earlier revision, or rewinds to it.", named::rollback),
        R::new("POST /api/named-jobs/{name}/reread", operator("reread"),
            "Reads one source table again.", named::reread),
        R::new("POST /api/named-jobs/{name}/cancel-rebuild", operator("cancel rebuild"),
            "Gives up its rebuild, rewind or reread.", named::cancel_rebuild),
        R::new("POST /api/named-jobs/{name}/suspend", operator("suspend"), "Suspends it.", named::suspend),
        R::new("POST /api/named-jobs/{name}/resume", operator("resume"), "Starts it again.", named::resume),
        R::of_push("/api/named-jobs/{name}/tables/{table}", "Pushes rows, and may wait for a reply."),
        R::new("GET /api/sql/catalog", operator("read catalog"), "The cluster's catalog.", catalog::list),
        R::new("GET /api/sql/catalog/table", operator("read catalog"), "A table or view.", catalog::table),
        R::new("GET /api/sql/words", operator("check"), "Functions and connectors.", editor::words),
        R::new("POST /api/sql/check", operator("check"), "Checks and plans a script.", editor::check_sql),
        R::new("POST /api/sql/run", operator("submit"), "Runs a script.", editor::run_sql),
        R::new("GET /api/tokens", admin("list tokens"), "All tokens.", access::tokens),
        R::new("POST /api/tokens", admin("create token"), "Makes a token.", access::create),
        R::new("DELETE /api/tokens/{name}", admin("revoke token"), "Revokes a token.", access::revoke),
        R::new("GET /api/audit", admin("read audit log"), "The leader's audit log.", access::audit),
    ]
}

async fn document(_: Call, _: Nothing) -> Result<Json<Value>> {
    Ok(Json(openapi::document()))
}
