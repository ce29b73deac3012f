//! Makes Google send objects as they are stored. It would unpack one that has `Content-Encoding: gzip`, as
//! log shippers and `gcloud storage cp -z` set it, and then ignore the range and tell no length.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderValue};

use crate::transport::Transport;

const STORED_LENGTH: &str = "x-goog-stored-content-length";

/// Wraps a transport, and each client that it makes.
#[derive(Debug)]
pub(super) struct AsStored<T>(pub(super) T);

impl HttpConnector for AsStored<Transport> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(AsStored(self.0.connect(options)?)))
    }
}

#[async_trait]
impl HttpService for AsStored<HttpClient> {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // A listing has a query, and must not come packed.
        let reads_object = [Method::GET, Method::HEAD].contains(request.method())
            && request.uri().query().is_none_or(str::is_empty);
        if !reads_object {
            return self.0.execute(request).await;
        }
        request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        let mut answer = self.0.execute(request).await?;
        // A large one comes in chunks, and the library needs a length. For a range it reads `Content-Range`.
        if let Some(length) = answer.headers().get(STORED_LENGTH).cloned() {
            answer.headers_mut().entry(CONTENT_LENGTH).or_insert(length);
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpRequestBody;

    use super::*;

    /// Answers in chunks with the encoding that was asked for.
    #[derive(Debug)]
    struct Google;

    #[async_trait]
    impl HttpService for Google {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let asked = request.headers().get(ACCEPT_ENCODING).map_or("", |value| value.to_str().unwrap());
            let mut answer = HttpResponse::new(asked.to_owned().into());
            answer.headers_mut().insert(STORED_LENGTH, HeaderValue::from_static("4"));
            Ok(answer)
        }
    }

    #[tokio::test]
    async fn packed_object_comes_packed_and_with_its_length() {
        let client = AsStored(HttpClient::new(Google));
        for (target, encoding, length) in [("/b/a.gz", "gzip", Some("4")), ("/b?list-type=2", "", None)] {
            let mut request = HttpRequest::new(HttpRequestBody::empty());
            *request.uri_mut() = target.parse().unwrap();
            let answer = client.call(request).await.unwrap();
            assert_eq!(answer.headers().get(CONTENT_LENGTH).map(|value| value.to_str().unwrap()), length);
            assert_eq!(answer.into_body().bytes().await.unwrap(), encoding);
        }
    }
}
