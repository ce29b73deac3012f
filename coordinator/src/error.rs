//! Why a coordinator cannot start or continue. Failures of jobs are data (`job/failure.rs`).

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use weir_core::{ErrorDomain, RetryHint};
use weir_proto::net::InsecureListener;

/// Why a coordinator cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    /// An address that others can reach, without TLS.
    #[error(transparent)]
    InsecureListener(#[from] InsecureListener),
    /// The address cannot be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address asked for.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// Another process uses the data directory.
    #[error(
        "data directory '{}' is in use by another coordinator; give each its own --data-dir",
        path.display()
    )]
    DataDirInUse {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory cannot be read or written.
    #[error("cannot use '{}' in the data directory", path.display())]
    DataDir {
        /// The file or directory.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The metadata file of a job is damaged.
    #[error("'{}' cannot be used", path.display())]
    JobFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: weir_checkpoint::CheckpointError,
    },
    /// The replicated metadata cannot be read, because another coordinator leads.
    #[error("cannot read the metadata of the jobs")]
    Replicated {
        /// Why.
        source: weir_raft::NotChanged,
    },
    /// The coordinators of a cluster do not fit together.
    #[error("cannot take part in the cluster: {reason}")]
    Peers {
        /// Why.
        reason: String,
    },
    /// This coordinator began alone, and is still started so.
    #[error("others have joined this coordinator: start it with {options}")]
    NeedsPeers {
        /// What its command lacks.
        options: String,
    },
    /// This coordinator cannot take part in the replicated log any more.
    #[error("this coordinator leaves its cluster")]
    Member(#[source] weir_raft::NodeError),
    /// The operating system gave no random seed.
    #[error("cannot read a random seed from the operating system")]
    Seed(#[source] io::Error),
    /// The gRPC server ended by itself.
    #[error("the gRPC server ended")]
    Serve(#[source] tonic::transport::Error),
    /// The HTTP server ended by itself.
    #[error("the HTTP server ended")]
    ServeHttp(#[source] io::Error),
    /// Server reflection could not be built from the published descriptors.
    #[error("cannot serve reflection")]
    Reflection(#[source] tonic_reflection::server::Error),
}

impl CoordinatorError {
    /// The error of a network that does not listen on `address`.
    pub(crate) fn listen(address: SocketAddr, source: io::Error) -> Self {
        match InsecureListener::of(&source) {
            Some(insecure) => CoordinatorError::InsecureListener(insecure),
            None => CoordinatorError::Listen { address, source },
        }
    }

    /// Whether this coordinator was removed from its cluster: then it fails at each start.
    pub fn is_removed(&self) -> bool {
        matches!(self, CoordinatorError::Member(weir_raft::NodeError::Removed))
    }

    /// Page in `docs/errors`.
    pub fn code(&self) -> &'static str {
        match self {
            CoordinatorError::InsecureListener(_) => "insecure-listener",
            CoordinatorError::Listen { .. } => "listen-failed",
            CoordinatorError::DataDirInUse { .. } => "data-dir-in-use",
            CoordinatorError::DataDir { .. } => "data-dir-io",
            CoordinatorError::JobFile { .. } => "job-file-damaged",
            CoordinatorError::Peers { .. } | CoordinatorError::NeedsPeers { .. } => "coordinator-peers",
            CoordinatorError::Member(_) => "coordinator-leaves",
            _ => "internal",
        }
    }

    /// Whose fault it is.
    pub fn domain(&self) -> ErrorDomain {
        match self {
            CoordinatorError::InsecureListener(_)
            | CoordinatorError::DataDirInUse { .. }
            | CoordinatorError::NeedsPeers { .. }
            | CoordinatorError::Peers { .. } => ErrorDomain::User,
            CoordinatorError::Reflection(_) => ErrorDomain::Internal,
            _ => ErrorDomain::External,
        }
    }

    /// What to do now.
    pub fn retry(&self) -> RetryHint {
        match self.domain() {
            _ if matches!(self, CoordinatorError::JobFile { .. }) => RetryHint::GiveUp,
            ErrorDomain::External => RetryHint::RetryWithBackoff,
            _ => RetryHint::GiveUp,
        }
    }
}
