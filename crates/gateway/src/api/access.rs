//! Logging in, tokens and the audit log. The cookie holds the token itself, so any gateway can serve a
//! browser.

use axum::http::{StatusCode, header};
use axum::response::Response;
use schemars::JsonSchema;
use serde::Deserialize;
use weir_proto::v1::{self, TokenRole as Role};

use crate::cluster::Cluster;
use crate::error::{ApiError, Result};
use crate::guard;
use crate::route::{Call, Json, Nothing, json};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Login {
    token: String,
}

pub(super) async fn login(call: Call, Login { token }: Login) -> Result<Response> {
    let gateway = call.gateway();
    // Users behind a proxy may share an address. The limit guards the tokens that a person has chosen.
    let over_limit = match gateway.logins.begin(call.from, gateway.now_unix_ms()) {
        Err(refusal) if !guard::is_drawn(token.trim()) => return Err(refusal),
        counted => counted.err(),
    };
    let cookie = guard::cookie(&call.request.headers, Some(token.trim()), gateway.config.exposure)?;
    let cluster = Cluster {
        identity: guard::identity(Some(&token), call.from, &gateway.config)?,
        ..call.cluster.clone()
    };
    let request = v1::AuthorizeRequest { verb: "log in".to_owned(), is_recorded: true, ..Default::default() };
    let caller = cluster.authorize(request).await.map_err(|error| over_limit.clone().unwrap_or(error))?;
    if over_limit.is_none() {
        gateway.logins.succeeded(call.from);
    }
    let mut response = json(StatusCode::OK, &caller);
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    Ok(response)
}

pub(super) async fn logout(call: Call, nothing: Nothing) -> Result<Response> {
    let cookie = guard::cookie(&call.request.headers, None, call.gateway().config.exposure)?;
    let mut response = json(StatusCode::OK, &nothing);
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    Ok(response)
}

pub(super) async fn caller(call: Call, _: Nothing) -> Result<Json<v1::Caller>> {
    Ok(Json(call.caller))
}

pub(super) async fn tokens(call: Call, _: Nothing) -> Result<Json<v1::ListTokensResponse>> {
    Ok(Json(call.cluster.access()?.list_tokens(v1::ListTokensRequest {}).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    name: String,
    /// PUSH, VIEWER, OPERATOR or ADMIN.
    role: String,
    /// The names of the jobs that it may touch, with `*` for any text; by default all.
    #[serde(default)]
    jobs: String,
    /// By default it does not expire.
    #[serde(default)]
    lifetime_ms: u64,
}

pub(super) async fn create(call: Call, new: NewToken) -> Result<Json<v1::CreateTokenResponse>> {
    let NewToken { name, role, jobs, lifetime_ms } = new;
    let role = Role::from_str_name(&format!("TOKEN_ROLE_{}", role.to_uppercase()));
    let role = role.ok_or_else(|| ApiError::bad_request("'role' must be PUSH, VIEWER, OPERATOR or ADMIN"))?;
    let request = v1::CreateTokenRequest { name, role: role.into(), jobs, lifetime_ms };
    Ok(Json(call.cluster.access()?.create_token(request).await?.into_inner()))
}

pub(super) async fn revoke(call: Call, nothing: Nothing) -> Result<Json<Nothing>> {
    call.cluster
        .access()?
        .revoke_token(v1::RevokeTokenRequest { name: call.segment("name").to_owned() })
        .await?;
    Ok(Json(nothing))
}

pub(super) async fn audit(call: Call, _: Nothing) -> Result<Json<v1::ListAuditResponse>> {
    Ok(Json(call.cluster.access()?.list_audit(v1::ListAuditRequest {}).await?.into_inner()))
}
