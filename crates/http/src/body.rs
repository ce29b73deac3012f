//! A request that a process does not complete when it wakes from a freeze.

use bytes::Bytes;
use futures::{StreamExt, stream};
use reqwest::header::CONTENT_LENGTH;
use reqwest::{Body, RequestBuilder};

/// Sets a body whose last byte leaves only if `is_wanted` then says so. Otherwise the request fails, and the
/// server drops what it has of it. Connecting and sending take far longer than the step after this check.
pub fn body_while(
    request: RequestBuilder,
    body: impl Into<Bytes>,
    is_wanted: impl FnOnce() -> bool + Send + 'static,
) -> RequestBuilder {
    let mut body: Bytes = body.into();
    let request = request.header(CONTENT_LENGTH, body.len());
    let last = body.split_off(body.len().saturating_sub(1));
    let last = stream::once(async move {
        // The connection writes what it has buffered once its body keeps it waiting.
        tokio::task::yield_now().await;
        if is_wanted() { Ok(last) } else { Err(std::io::Error::other("the request is too late")) }
    });
    request.body(Body::wrap_stream(stream::iter([Ok(body)]).chain(last)))
}
