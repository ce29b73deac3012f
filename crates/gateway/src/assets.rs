//! Serves the files of the web UI, which `build.rs` has bundled and compressed.

use std::io::Read;

use axum::body::Bytes;
use axum::http::{HeaderValue, header};
use axum::response::{Html, IntoResponse, Response};

use crate::error::{ApiError, Result};
use crate::guard;
use crate::route::{Call, Nothing, PUBLIC, Route};

/// The name of each file, and its bytes in gzip.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));
const INDEX: &str = "index.html";
const WITHOUT_UI: &str = "<!doctype html><html lang=en><title>Weir</title>\
    <h1>This Weir was built without its web UI</h1><p>Install Node.js, as \
    <code>scripts/setup</code> does, and build it again. Packages have \
    the UI. The <a href=api/openapi.json>REST API</a> works without it.";

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /", PUBLIC, "The web UI.", index),
        Route::new("GET /assets/{name}", PUBLIC, "A file of the web UI.", asset),
    ]
}

async fn index(call: Call, _: Nothing) -> Result<Response> {
    Ok(file(&call, INDEX).unwrap_or_else(|_| Html(WITHOUT_UI).into_response()))
}

async fn asset(call: Call, _: Nothing) -> Result<Response> {
    let mut response = file(&call, call.segment("name"))?;
    // Their names change with their contents.
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("max-age=31536000, immutable"));
    Ok(response)
}

fn file(call: &Call, name: &str) -> Result<Response> {
    let (_, zipped) = FILES.iter().find(|(known, _)| *known == name).ok_or_else(|| {
        ApiError::not_found("the web UI has no such file: reload the page if Weir was upgraded")
    })?;
    let headers = [(header::CONTENT_TYPE, content_type(name)), (header::VARY, "accept-encoding")];
    if guard::text(&call.request.headers, header::ACCEPT_ENCODING).is_some_and(|all| all.contains("gzip")) {
        return Ok(
            (headers, [(header::CONTENT_ENCODING, "gzip")], Bytes::from_static(zipped)).into_response()
        );
    }
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(*zipped).read_to_end(&mut plain).map_err(ApiError::internal)?;
    Ok((headers, plain).into_response())
}

/// The media type of a file, by the end of its name.
pub(crate) fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("json") => "application/json",
        _ => "text/plain; charset=utf-8",
    }
}
