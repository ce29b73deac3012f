//! Serves the manual: the site that `make docs` builds and packages install. Without the site, the page of an
//! error code is still served, as the plain text that the program has embedded.

use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use axum::http::header;
use axum::response::{Html, IntoResponse, Redirect, Response};

use crate::assets::content_type;
use crate::error::{ApiError, Result};
use crate::route::{Call, Nothing, PUBLIC, Route};

/// The environment variable that names the directory of the site.
const DIRECTORY: &str = "WEIR_MANUAL_DIR";
/// Where packages put the site, seen from the parent of the program's directory.
const INSTALLED: &str = "share/doc/weir/manual";
/// Where the site has the pages of errors.
const ERRORS: &str = "docs/errors/";
const INDEX: &str = "index.html";
const HOW_TO_GET: &str = "This Weir has no copy of the manual. Packages and the image contain one. In a \
    checkout, run `make docs`, and start Weir with WEIR_MANUAL_DIR set to the path of target/docs/site.";
/// As the policy of the web UI, but diagrams bring styles of their own. Inline scripts stay forbidden.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; style-src 'self' 'unsafe-inline'; \
    frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

static ERROR_PAGES: OnceLock<&'static [(&'static str, &'static str)]> = OnceLock::new();

/// Gives the gateways of this process each error code with its page in Markdown. The first call counts.
pub fn set_error_pages(pages: &'static [(&'static str, &'static str)]) {
    let _ = ERROR_PAGES.set(pages);
}

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /manual", PUBLIC, "Leads to the manual.", redirect),
        Route::new("GET /manual/", PUBLIC, "The first page of the manual.", page),
        Route::new("GET /manual/{*path}", PUBLIC, "A file of the manual.", page),
    ]
}

/// The address is relative, since a proxy may have put a prefix before it.
async fn redirect(_: Call, _: Nothing) -> Result<Response> {
    Ok(Redirect::temporary("manual/").into_response())
}

async fn page(call: Call, _: Nothing) -> Result<Response> {
    let mut name = call.segment("path").to_owned();
    if name.is_empty() || name.ends_with('/') {
        name += INDEX;
    }
    let Some(site) = site().await else { return without_site(&name) };
    let bytes = read(&site, &name).await.ok_or_else(|| ApiError::not_found("the manual has no such page"))?;
    let headers = [
        (header::CONTENT_TYPE, content_type(&name)),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        // Every page loads some megabytes for its search and diagrams.
        (header::CACHE_CONTROL, "max-age=600"),
    ];
    Ok((headers, bytes).into_response())
}

/// The real path of the site, if there is one.
async fn site() -> Option<PathBuf> {
    let directory = match std::env::var_os(DIRECTORY).filter(|named| !named.is_empty()) {
        Some(named) => PathBuf::from(named),
        None => std::env::current_exe().ok()?.parent()?.parent()?.join(INSTALLED),
    };
    // A directory that was named by mistake lacks this page, and its files must not become public.
    tokio::fs::metadata(directory.join(ERRORS).join(INDEX)).await.ok()?;
    tokio::fs::canonicalize(directory).await.ok()
}

/// A file within the site. Neither the name nor a symbolic link may lead out of it.
async fn read(site: &Path, name: &str) -> Option<Vec<u8>> {
    if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
        return None;
    }
    let file = tokio::fs::canonicalize(site.join(name)).await.ok()?;
    if !file.starts_with(site) {
        return None;
    }
    tokio::fs::read(file).await.ok()
}

fn without_site(name: &str) -> Result<Response> {
    let code = name.strip_prefix(ERRORS).and_then(|file| file.strip_suffix(".html"));
    let pages = ERROR_PAGES.get().copied().unwrap_or_default();
    let text = match pages.iter().find(|(known, _)| Some(*known) == code) {
        Some((_, markdown)) => markdown.replace('&', "&amp;").replace('<', "&lt;"),
        None if name == INDEX => String::new(),
        None => return Err(ApiError::not_found(HOW_TO_GET)),
    };
    let html = format!(
        "<!doctype html><html lang=en><title>The Weir manual</title>\
         <pre style='white-space: pre-wrap'>{text}</pre><p>{HOW_TO_GET}"
    );
    Ok(Html(html).into_response())
}
