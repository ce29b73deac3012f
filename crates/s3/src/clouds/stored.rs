//! Makes Google send objects as they are stored. It would unpack one that has `Content-Encoding: gzip`, as
//! log shippers and `gcloud storage cp -z` set it, and then ignore the range and tell no length.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, HeaderValue};

use crate::transport::Transport;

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
        if reads_object {
            request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        self.0.execute(request).await
    }
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpRequestBody;

    use super::*;

    /// Answers with the encoding that was asked for.
    #[derive(Debug)]
    struct Google;

    #[async_trait]
    impl HttpService for Google {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let asked = request.headers().get(ACCEPT_ENCODING).map_or("", |value| value.to_str().unwrap());
            Ok(HttpResponse::new(asked.to_owned().into()))
        }
    }

    #[tokio::test]
    async fn packed_object_comes_packed_and_a_listing_does_not() {
        let client = AsStored(HttpClient::new(Google));
        for (target, encoding) in [("/b/a.gz", "gzip"), ("/b?list-type=2", "")] {
            let mut request = HttpRequest::new(HttpRequestBody::empty());
            *request.uri_mut() = target.parse().unwrap();
            let answer = client.call(request).await.unwrap();
            assert_eq!(answer.into_body().bytes().await.unwrap(), encoding);
        }
    }
}
