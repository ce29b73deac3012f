//! The client of one service.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use weir_connector_kit::retry;
use weir_core::Clock;
use weir_s3::S3Environment;

use crate::credentials::Credentials;
use crate::endpoint::Link;
use crate::{Access, AwsError, ErrorKind, Service};

/// The client of one service. Its clones share connections and credentials.
#[derive(Clone, Debug)]
pub struct Client {
    service: Service,
    link: Arc<Link>,
    credentials: Arc<Credentials>,
    clock: Arc<dyn Clock>,
}

impl Client {
    /// Looks up secrets and reads the system's authorities. Sends nothing.
    ///
    /// **Errors**: [`ErrorKind::Denied`], with the cure.
    pub fn new(access: &Access, clock: Arc<dyn Clock>) -> Result<Client, AwsError> {
        let denied = |reason: String| AwsError::new(ErrorKind::Denied, reason);
        let link = Arc::new(access.endpoint.link(access.timeout).map_err(denied)?);
        let credentials = Arc::new(Credentials::new(access, &S3Environment::of_process()).map_err(denied)?);
        Ok(Client { service: access.service, link, credentials, clock })
    }

    /// Sends JSON once, and returns the JSON of the answer.
    pub async fn send(&self, action: &str, body: Bytes) -> Result<Bytes, AwsError> {
        let keys = self.credentials.keys(&*self.clock).await?;
        let target = format!("{}.{action}", self.service.target);
        let headers = [("content-type", self.service.content_type), ("x-amz-target", target.as_str())];
        self.link.post(&keys, &headers, body).await.map_err(|mut error| {
            if error.kind == ErrorKind::Denied && !error.code.is_empty() {
                let (told, service) = (error.message.trim_end_matches('.'), self.service.name);
                error.message =
                    format!("{told}: the job needs valid credentials that allow {service}:{action}");
            }
            error
        })
    }

    /// Sends a request that may safely be repeated, and repeats it after transient errors for `patience`.
    pub async fn call<T: DeserializeOwned>(
        &self,
        action: &str,
        request: &serde_json::Value,
        patience: Duration,
    ) -> Result<T, AwsError> {
        let (body, start, mut failures) = (Bytes::from(request.to_string()), self.clock.monotonic(), 0);
        let answer = loop {
            match self.send(action, body.clone()).await {
                Err(error) if error.is_transient() && self.clock.monotonic() - start < patience => {
                    failures += 1
                }
                other => break other?,
            }
            self.back_off(failures).await;
        };
        // Actions without a result answer with no body.
        let json: &[u8] = if answer.is_empty() { b"{}" } else { &answer };
        serde_json::from_slice(json).map_err(|error| {
            AwsError::new(ErrorKind::Invalid, format!("the answer to {action} cannot be read: {error}"))
        })
    }

    /// Waits after this many failures in a row: from 50 ms to 5 s, with jitter.
    pub async fn back_off(&self, failures: u32) {
        self.clock.sleep(retry::pause(retry::BACKOFF, failures, self.clock.as_ref())).await;
    }
}
