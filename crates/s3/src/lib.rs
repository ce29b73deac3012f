//! Connects to an object store, in S3, Google or Azure: addresses, options, credentials, the client, and a
//! list of open uploads.
//!
//! The checkpoint store and the connectors use it, so that configuration keys and environment variables mean
//! the same for both. It must not know what they store.

pub mod address;
pub mod client;
pub mod clouds;
mod credentials;
pub mod options;
mod profile;
mod region;
mod signed;
mod transport;
pub mod uploads;

pub use client::{BACKOFF, RequestLimits, client};
pub use clouds::{BucketClient, BucketStore, connect, destination_of};
pub use options::{S3Encryption, S3Environment, S3Options};
pub use profile::OWN_PROFILE;
pub use region::is_region;
pub use signed::SignedRequests;
pub use transport::is_untrusted;
pub use uploads::{OpenUpload, OpenUploadLister};

/// An address, an option or credentials that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot use '{subject}': {reason}")]
pub struct S3Error {
    /// The address or option; never a secret.
    pub subject: String,
    /// Why, and what to write instead.
    pub reason: String,
}

impl S3Error {
    /// `subject` cannot be used for this `reason`.
    pub fn new(subject: &str, reason: impl Into<String>) -> Self {
        S3Error { subject: subject.to_owned(), reason: reason.into() }
    }
}
