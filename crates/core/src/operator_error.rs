//! The error type of operators, sources and sinks. It ends the task and tells a person what to do.

use std::error::Error as StdError;
use std::fmt;

use crate::{ErrorDomain, RetryHint};

/// Why an operator, source or sink failed.
///
/// A bad **record** is not an error: it goes to the dead-letter output as a `BadRecord`.
#[derive(Debug)]
pub struct OperatorError {
    /// Page in `docs/errors`, like `sink-io`.
    pub code: &'static str,
    /// Where the cause is, and so who can fix it.
    pub domain: ErrorDomain,
    /// Whether a retry or restart can help.
    pub retry: RetryHint,
    /// What failed, with names; lowercase, no full stop, without the text of the cause.
    pub message: String,
    /// The cause.
    pub source: Option<Box<dyn StdError + Send + Sync>>,
}

impl OperatorError {
    /// The job or its data is wrong. Only the user can fix it.
    pub fn user(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(code, ErrorDomain::User, RetryHint::GiveUp, message)
    }

    /// An outside system failed. A restart may help.
    pub fn external(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(code, ErrorDomain::External, RetryHint::RestartFromCheckpoint, message)
    }

    /// An invariant of Weir is broken.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new("internal", ErrorDomain::Internal, RetryHint::RestartFromCheckpoint, message)
    }

    fn new(code: &'static str, domain: ErrorDomain, retry: RetryHint, message: impl Into<String>) -> Self {
        OperatorError { code, domain, retry, message: message.into(), source: None }
    }

    /// Makes the error permanent: something is lost or damaged, and no restart helps.
    pub fn permanent(mut self) -> Self {
        self.retry = RetryHint::GiveUp;
        self
    }

    /// Adds the cause.
    pub fn because(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }
}

impl fmt::Display for OperatorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for OperatorError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}

/// Arrow kernels fail only on broken invariants where operators call them on checked schemas.
impl From<arrow_schema::ArrowError> for OperatorError {
    fn from(error: arrow_schema::ArrowError) -> Self {
        OperatorError::internal("a columnar computation failed").because(error)
    }
}

impl From<crate::key_hash::NotAKey> for OperatorError {
    fn from(error: crate::key_hash::NotAKey) -> Self {
        OperatorError::internal("a key column has no hash").because(error)
    }
}
