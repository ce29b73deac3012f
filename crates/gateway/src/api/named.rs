//! Named jobs. The leader plans their documents, checks a token's pattern of names, and audits the orders.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use weir_proto::v1;

use crate::error::{ApiError, Result};
use crate::route::{Call, Json, Nothing, has_body};

fn named(call: &Call) -> v1::NamedJobRequest {
    v1::NamedJobRequest { name: call.segment("name").to_owned() }
}

/// Refuses options where the route does not read them, so that a misplaced `dry_run` changes nothing.
fn check_options(call: &Call) -> Result<()> {
    let (misplaced, place) = match has_body(&call.request.method) {
        true => (call.query::<NoOptions>(), "the JSON body, not in the query"),
        false => (call.json::<NoOptions>(), "the query, not in a body"),
    };
    misplaced.map(drop).map_err(|_| ApiError::bad_request(format!("this route takes its options in {place}")))
}

pub(super) async fn list(call: Call, _: Nothing) -> Result<Json<v1::ListNamedJobsResponse>> {
    Ok(Json(call.cluster.named()?.list_named_jobs(v1::ListNamedJobsRequest {}).await?.into_inner()))
}

pub(super) async fn details(call: Call, _: Nothing) -> Result<Json<v1::NamedJob>> {
    Ok(Json(call.cluster.named()?.get_named_job(named(&call)).await?.into_inner()))
}

pub(super) async fn revision(call: Call, _: Nothing) -> Result<Json<v1::JobDocument>> {
    let wrong = |_| ApiError::bad_request("a revision is a number, or 0 for the one that is to run");
    let revision = call.segment("number").parse().map_err(wrong)?;
    let request = v1::GetRevisionRequest { name: named(&call).name, revision };
    Ok(Json(call.cluster.named()?.get_revision(request).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Declaration {
    /// By default `pipeline.name` of the script, or `name` of the job file.
    #[serde(default)]
    name: String,
    /// `sql`, or `yaml` for a job file in YAML or JSON.
    language: String,
    /// A script with one INSERT or STATEMENT SET, or a job file.
    text: String,
    /// Values for `${name}`, and configuration keys.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    /// Only check, and change nothing.
    #[serde(default)]
    dry_run: bool,
    /// The uids of operators whose state is dropped if they are gone, or if it no longer fits.
    #[serde(default)]
    discard: Vec<String>,
    /// Keep the state although this query would have computed another: the change holds only for later rows.
    #[serde(default)]
    from_now_on: bool,
    /// Start without any state.
    #[serde(default)]
    fresh: bool,
    /// A savepoint or checkpoint to start from, in place of the job's state.
    #[serde(default)]
    restore_path: String,
    /// Try this plan although it has failed before.
    #[serde(default)]
    retry: bool,
    /// Whether the job is to be suspended. By default a changed plan runs, and the same one changes nothing.
    suspend: Option<bool>,
    /// How long after its first checkpoint a failure rolls it back; by default five minutes.
    probation_ms: Option<u64>,
    /// With the same key, `fresh` and `retry` count once if the request is sent again. At most 64 bytes.
    #[serde(default)]
    key: String,
    /// The revision that was edited. The status is 409 if a later one was applied since.
    #[serde(default)]
    base_revision: u32,
    /// Compute the state anew from the sources while the job runs, and correct the keyed sinks.
    #[serde(default)]
    rebuild: bool,
    /// With `rebuild`: accept a history that begins only at this time; 0 for whatever is left.
    since_unix_ms: Option<i64>,
    /// The uids of keyed sinks in which rows stay that the query does not give. The job remembers them for
    /// later rebuilds and rereads; `[""]` clears the list.
    #[serde(default)]
    keep_rows: Vec<String>,
    /// How long the state from before this revision is kept for a rewind; by default a day.
    keep_cut_ms: Option<u64>,
}

pub(super) async fn apply(call: Call, wanted: Declaration) -> Result<Json<v1::ApplyJobResponse>> {
    check_options(&call)?;
    let request = v1::ApplyJobRequest {
        name: wanted.name,
        document: Some(v1::JobDocument {
            language: wanted.language,
            text: wanted.text,
            parameters: wanted.parameters.into_iter().collect(),
        }),
        dry_run: wanted.dry_run,
        discard: wanted.discard,
        from_now_on: wanted.from_now_on,
        fresh: wanted.fresh,
        restore_path: wanted.restore_path,
        retry: wanted.retry,
        suspend: wanted.suspend,
        probation_ms: wanted.probation_ms,
        key: wanted.key,
        base_revision: wanted.base_revision,
        rebuild: wanted.rebuild,
        since_unix_ms: wanted.since_unix_ms,
        keep_rows: wanted.keep_rows,
        keep_cut_ms: wanted.keep_cut_ms,
        ..Default::default()
    };
    Ok(Json(call.cluster.named()?.apply_job(request).await?.into_inner()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Rollback {
    /// By default the one that ran before the present one.
    revision: u32,
    /// Only check, and change nothing.
    dry_run: bool,
    /// The uids of operators whose state is dropped if they are gone, or if it no longer fits.
    discard: Vec<String>,
    /// Keep the state although this query would have computed another: the change holds only for later rows.
    from_now_on: bool,
    /// With the same key, a request that is sent again does not roll the rollback back. At most 64 bytes.
    key: String,
    /// Go back to the state that the revision has left, correct the keyed sinks, and read the input since
    /// then again.
    rewind: bool,
    /// With `rewind`: accept that appending sinks get the rows for that input a second time.
    allow_duplicates: bool,
    /// Compute the state anew from the sources while the job runs, and correct the keyed sinks.
    rebuild: bool,
    /// With `rebuild`: accept a history that begins only at this time; 0 for whatever is left.
    since_unix_ms: Option<i64>,
    /// With `rebuild` or `rewind`: the uids of keyed sinks in which rows stay that the query does not give.
    keep_rows: Vec<String>,
}

pub(super) async fn rollback(call: Call, wanted: Rollback) -> Result<Json<v1::ApplyJobResponse>> {
    check_options(&call)?;
    let request = v1::RollbackJobRequest {
        name: named(&call).name,
        revision: wanted.revision,
        dry_run: wanted.dry_run,
        discard: wanted.discard,
        from_now_on: wanted.from_now_on,
        key: wanted.key,
        rewind: wanted.rewind,
        allow_duplicates: wanted.allow_duplicates,
        rebuild: wanted.rebuild,
        since_unix_ms: wanted.since_unix_ms,
        keep_rows: wanted.keep_rows,
    };
    Ok(Json(call.cluster.named()?.rollback_job(request).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Reread {
    /// The source table as the script names it, or the uid of its source.
    table: String,
    /// Only check, and change nothing.
    #[serde(default)]
    dry_run: bool,
    /// Accept a history that begins only at this time; 0 for whatever is left.
    since_unix_ms: Option<i64>,
    /// The uids of keyed sinks in which rows stay that the query does not give.
    #[serde(default)]
    keep_rows: Vec<String>,
}

pub(super) async fn reread(call: Call, wanted: Reread) -> Result<Json<v1::ApplyJobResponse>> {
    check_options(&call)?;
    let Reread { table, dry_run, since_unix_ms, keep_rows } = wanted;
    let name = named(&call).name;
    let request = v1::RereadTableRequest { name, table, dry_run, since_unix_ms, keep_rows };
    Ok(Json(call.cluster.named()?.reread_table(request).await?.into_inner()))
}

/// Refuses all fields, so that an order with `dry_run` is not carried out.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NoOptions {}

pub(super) async fn cancel_rebuild(call: Call, _: NoOptions) -> Result<Json<v1::NamedJob>> {
    check_options(&call)?;
    Ok(Json(call.cluster.named()?.cancel_rebuild(named(&call)).await?.into_inner()))
}

pub(super) async fn suspend(call: Call, _: NoOptions) -> Result<Json<v1::NamedJob>> {
    check_options(&call)?;
    Ok(Json(call.cluster.named()?.suspend_job(named(&call)).await?.into_inner()))
}

pub(super) async fn resume(call: Call, _: NoOptions) -> Result<Json<v1::NamedJob>> {
    check_options(&call)?;
    Ok(Json(call.cluster.named()?.resume_job(named(&call)).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    /// Also remove its checkpoints and revisions.
    #[serde(default)]
    purge: bool,
}

pub(super) async fn delete(call: Call, Deletion { purge }: Deletion) -> Result<Json<v1::NamedJob>> {
    check_options(&call)?;
    let request = v1::DeleteJobRequest { name: named(&call).name, purge, owner: None };
    Ok(Json(call.cluster.named()?.delete_job(request).await?.into_inner()))
}
