//! Sends the requests for which the library's client has no function.

use std::sync::Arc;

use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, StatusCode};

use crate::client::resolve_endpoint;
use crate::{RequestLimits, S3Environment, S3Error, S3Options};

/// Signs requests to one bucket with the credentials of its client. It repeats none.
#[derive(Clone, Debug)]
pub struct SignedRequests {
    bucket_url: String,
    region: String,
    store: Arc<AmazonS3>,
    http: HttpClient,
}

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{0}")]
    Unanswered(&'static str, #[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the store answers with status code: {0}: {1}")]
    Refused(StatusCode, String),
}

fn unanswered<E: std::error::Error + Send + Sync + 'static>(
    reason: &'static str,
) -> impl Fn(E) -> RequestError {
    move |error| RequestError::Unanswered(reason, Box::new(error))
}

impl SignedRequests {
    /// For the bucket that `store` connects to. The options must be the same.
    ///
    /// **Errors**: an option that cannot be used.
    pub fn new(
        store: Arc<AmazonS3>,
        bucket: &str,
        (options, environment): (&S3Options, &S3Environment),
        limits: &RequestLimits,
    ) -> Result<SignedRequests, S3Error> {
        let endpoint = resolve_endpoint(bucket, options, environment)?;
        let (transport, connections) = endpoint.transport(store.credentials(), limits);
        let http = transport.connect(&connections);
        let http = http.map_err(|error| S3Error::new(bucket, weir_core::error::report(&error)))?;
        Ok(SignedRequests { bucket_url: endpoint.bucket_url, region: endpoint.region, store, http })
    }

    /// Deletes an object by `DELETE`. The client sends even one deletion in bulk, which some stores lack.
    ///
    /// **Errors**: no answer, or a refusal.
    pub async fn delete(&self, key: &str) -> object_store::Result<()> {
        let path = String::from_iter(key.split('/').map(|segment| format!("/{}", escape(segment))));
        match self.send(Method::DELETE, &path).await {
            Ok(_) => Ok(()),
            Err(error @ RequestError::Refused(StatusCode::NOT_FOUND, _)) => {
                Err(object_store::Error::NotFound { path, source: Box::new(error) })
            }
            Err(error) => Err(object_store::Error::Generic { store: "S3", source: Box::new(error) }),
        }
    }

    /// Sends a request without a body, and returns that of the answer. `target` follows the bucket's URL.
    pub(crate) async fn send(&self, method: Method, target: &str) -> Result<String, RequestError> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method;
        let url = format!("{}{target}", self.bucket_url);
        *request.uri_mut() = url.parse().map_err(unanswered("the address is no URL"))?;
        let credential = self.store.credentials().get_credential().await;
        let credential = credential.map_err(unanswered("there are no credentials"))?;
        let signed = AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None);
        signed.map_err(unanswered("the request cannot be signed"))?;
        let answer = self.http.execute(request).await.map_err(unanswered("no answer"))?;
        let status = answer.status();
        let body = answer.into_body().bytes().await.map_err(unanswered("the answer broke off"))?;
        let text = String::from_utf8_lossy(&body).into_owned();
        if status.is_success() { Ok(text) } else { Err(RequestError::Refused(status, text)) }
    }
}

/// Escapes a text for a query: everything except letters, digits and `-_.~`, as the signature requires.
pub(crate) fn escape(text: &str) -> impl std::fmt::Display + '_ {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, ESCAPED)
}
