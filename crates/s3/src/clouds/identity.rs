//! What asking for the identity of the machine has in common in Google and Azure.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::{CredentialProvider, RetryConfig};

use crate::RequestLimits;
use crate::transport::Transport;

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// With the limits of a bucket's client, a machine without the service would be asked for minutes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The connections to the metadata service, and how often it is asked. A proxy would answer with its own
/// identity.
pub(super) fn connection() -> (Transport, RetryConfig) {
    let limits = RequestLimits {
        call_deadline: TIMEOUT,
        request_timeout: TIMEOUT,
        connect_timeout: Duration::from_secs(2),
        requests_in_flight_max: 1,
    };
    let retries = RetryConfig { max_retries: 2, retry_timeout: TIMEOUT, ..RetryConfig::default() };
    (Transport::new(&limits, false), retries)
}

/// Adds the `cure` to the errors of a machine without an identity.
pub(super) fn explained<T: Debug + Send + Sync + 'static>(
    provider: &Provider<T>,
    cure: &'static str,
) -> Provider<T> {
    Arc::new(Explained(Arc::clone(provider), cure))
}

#[derive(Debug)]
struct Explained<T>(Provider<T>, &'static str);

#[async_trait]
impl<T: Debug + Send + Sync + 'static> CredentialProvider for Explained<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        self.0.get_credential().await.map_err(|error| object_store::Error::Generic {
            store: "credentials",
            source: failure(&weir_core::error::report(&error), self.1).into(),
        })
    }
}

/// Callers take "status code: 4.." for a final refusal. A metadata service also answers 404 and 410 while it
/// is updated.
pub(super) fn failure(cause: &str, cure: &str) -> String {
    let cause = cause.replace("status code: 404", "404").replace("status code: 410", "410");
    format!("no credentials, and this machine gives no identity: {cure}: {cause}")
}
