//! One request to a collector or a lineage server, and what its answer means.
//!
//! The one call of gRPC is framed here, so that all protocols share a client with its TLS and compression.
//! **Source**: the OTLP specification, for the answers that allow a retry.

use std::io::Write;
use std::pin::Pin;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, RETRY_AFTER, TE};
use reqwest::{Client, Response, Url};
use tonic::Code;
use tonic::codegen::Body;
use weir_core::error::report;

use super::queue::{NotSent, Receiver};

/// More of an answer is not read.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// A flag for compression, and the length.
const GRPC_PREFIX_BYTES: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    OpenLineage,
    OtlpHttp,
    OtlpGrpc,
}

/// A receiver, and how it is reached.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) client: Client,
    pub(super) url: Url,
    pub(super) protocol: Protocol,
    pub(super) is_compressed: bool,
}

impl Receiver for Endpoint {
    async fn send(&self, mut body: Vec<u8>) -> Result<u64, NotSent> {
        let mut request = self.client.post(self.url.clone());
        if self.is_compressed {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            body = encoder.write_all(&body).and_then(|()| encoder.finish()).expect("it writes to memory");
            let is_grpc = self.protocol == Protocol::OtlpGrpc;
            request = if is_grpc {
                request.header("grpc-encoding", "gzip")
            } else {
                request.header(CONTENT_ENCODING, "gzip")
            };
        }
        let request = match self.protocol {
            Protocol::OpenLineage => request.header(CONTENT_TYPE, "application/json").body(body),
            Protocol::OtlpHttp => request.header(CONTENT_TYPE, "application/x-protobuf").body(body),
            Protocol::OtlpGrpc => {
                let length = (body.len() as u32).to_be_bytes();
                let framed = [&[u8::from(self.is_compressed)][..], &length, &body].concat();
                request.header(CONTENT_TYPE, "application/grpc").header(TE, "trailers").body(framed)
            }
        };
        let response = request.send().await.map_err(broken)?;
        let status = response.status().as_u16();
        let (headers, body) = read(response).await.map_err(broken)?;
        self.protocol.judge(status, &headers, &body)
    }
}

/// The URL is left out, because it may have a token.
fn broken(error: reqwest::Error) -> NotSent {
    NotSent { cause: report(&error.without_url()), retry_after: Some(Duration::ZERO), may_be_content: false }
}

/// The headers of an answer with its trailers, and its body.
async fn read(response: Response) -> reqwest::Result<(HeaderMap, Vec<u8>)> {
    let (mut headers, mut bytes) = (response.headers().clone(), Vec::new());
    let mut body = reqwest::Body::from(response);
    while bytes.len() < ANSWER_BYTES_MAX
        && let Some(frame) = std::future::poll_fn(|ctx| Pin::new(&mut body).poll_frame(ctx)).await
    {
        match frame?.into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => headers.extend(frame.into_trailers().unwrap_or_default()),
        }
    }
    Ok((headers, bytes))
}

impl Protocol {
    fn judge(self, status: u16, headers: &HeaderMap, mut body: &[u8]) -> Result<u64, NotSent> {
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let failed = |answer: String, may_retry: bool| NotSent {
            cause: format!("the receiver answers with {answer}"),
            retry_after: may_retry.then(|| Duration::from_secs(seconds.unwrap_or(0))),
            may_be_content: status == 500,
        };
        if !(200..300).contains(&status) {
            let may_retry = match self {
                // A wrong key or path can be mended, and must not cost a run its end.
                Protocol::OpenLineage => !matches!(status, 400 | 409 | 413 | 422),
                Protocol::OtlpHttp | Protocol::OtlpGrpc => matches!(status, 429 | 502..=504),
            };
            return Err(failed(format!("HTTP status {status}"), may_retry));
        }
        match self {
            Protocol::OpenLineage => return Ok(0),
            Protocol::OtlpHttp => {}
            Protocol::OtlpGrpc => {
                use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, Unavailable};
                let code =
                    headers.get("grpc-status").map_or(Code::Unknown, |of| Code::from_bytes(of.as_bytes()));
                // A receiver that is only busy adds details, which say when to come back.
                let may_retry = matches!(
                    code,
                    Aborted | Cancelled | DataLoss | DeadlineExceeded | OutOfRange | Unavailable
                ) || code == Code::ResourceExhausted
                    && headers.contains_key("grpc-status-details-bin");
                if code != Code::Ok {
                    return Err(failed(format!("gRPC status {code:?}"), may_retry));
                }
                body = body.get(GRPC_PREFIX_BYTES..).unwrap_or_default();
            }
        }
        // The status counts, even if a proxy has put something else into the body.
        let partial = ExportTraceServiceResponse::decode(body).ok().and_then(|answer| answer.partial_success);
        Ok(partial.map_or(0, |partial| partial.rejected_spans.max(0) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::Protocol::*;
    use super::*;

    #[test]
    fn answers_say_what_is_rejected_and_what_is_tried_again() {
        let judge = |protocol: Protocol, status, (name, value): (&'static str, &str), body: &[u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            let answer = protocol.judge(status, &headers, body);
            answer.map_err(|failure| failure.retry_after.map(|pause| pause.as_secs()))
        };
        let (other, rejects_three) = (("server", "x"), [0, 0, 0, 0, 4, 0x0a, 2, 0x08, 3]);
        assert_eq!(judge(OtlpHttp, 200, other, &rejects_three[5..]), Ok(3));
        assert_eq!(judge(OtlpHttp, 429, ("retry-after", "7"), b""), Err(Some(7)));
        assert_eq!(judge(OtlpHttp, 401, other, b""), Err(None));
        assert_eq!(judge(OtlpGrpc, 200, ("grpc-status", "0"), &rejects_three), Ok(3));
        assert_eq!(judge(OtlpGrpc, 200, ("grpc-status", "14"), b""), Err(Some(0)));
        assert_eq!(judge(OtlpGrpc, 200, ("grpc-status", "8"), b""), Err(None));
        assert_eq!(judge(OtlpGrpc, 200, other, b"<html>"), Err(None));
        assert_eq!(judge(OpenLineage, 201, other, b""), Ok(0));
        assert_eq!(judge(OpenLineage, 401, other, b""), Err(Some(0)));
        assert_eq!(judge(OpenLineage, 422, other, b""), Err(None));
    }
}
