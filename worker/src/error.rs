//! The errors of a worker and of its tasks. `agent` reports task errors to the coordinator.

use std::error::Error as StdError;
use std::fmt;
use std::net::SocketAddr;

use weir_core::{ErrorDomain, OperatorUid, RetryHint};
use weir_operator_api::OperatorError;
use weir_proto::net::InsecureListener;

use crate::task_key::SuspectRows;

/// Why a worker process ends by itself.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// A port could not be opened.
    #[error("cannot listen on {address}; choose another address or free the port")]
    Listen {
        /// Its address.
        address: SocketAddr,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// An address that others can reach, without TLS.
    #[error(transparent)]
    InsecureListener(#[from] InsecureListener),
    /// It listens on all addresses of its machine, and nobody knows which of them others reach.
    #[error("{address} is no address that other workers reach: say how they do with --advertise HOST")]
    NotReachable {
        /// What it listens on.
        address: SocketAddr,
    },
    /// The coordinator's address cannot be used.
    #[error("'{address}' is not an address of a coordinator; expected host:port")]
    CoordinatorAddress {
        /// The configured address.
        address: String,
    },
    /// The coordinator refused this worker.
    #[error("the coordinator refused this worker: {reason}")]
    Refused {
        /// Its reason.
        reason: String,
    },
}

impl WorkerError {
    /// The error of a network that does not listen on `address`.
    pub(crate) fn listen(address: SocketAddr, source: std::io::Error) -> Self {
        match InsecureListener::of(&source) {
            Some(insecure) => WorkerError::InsecureListener(insecure),
            None => WorkerError::Listen { address, source },
        }
    }
}

/// Why a task failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskError {
    /// Page in `docs/errors`.
    pub code: &'static str,
    /// Who has to fix it.
    pub domain: ErrorDomain,
    /// Whether a restart cannot help, because a person has to change something.
    pub is_final: bool,
    /// The messages of the error and its causes, outermost first.
    pub chain: Vec<String>,
    /// The operator that failed, if one did.
    pub operator: Option<OperatorUid>,
    /// Rows that may be the cause.
    pub suspects: Option<Box<SuspectRows>>,
}

/// Code of a connection between workers that broke.
pub const EXCHANGE_LOST: &str = "exchange-lost";
/// Code of data from another worker that cannot be read.
pub const EXCHANGE_FRAME: &str = "exchange-frame";
/// Code of a panic in a task.
pub const TASK_PANIC: &str = "task-panic";
/// Code of a source or sink that did not open in time.
pub const OPEN_TIMEOUT: &str = "open-timeout";
/// Code of work that stopped because worker and coordinator lost contact.
pub const WORKER_LOST: &str = "worker-lost";
/// Code of a source whose queue of orders is full.
pub const SOURCE_BUSY: &str = "checkpoint-source-busy";
/// Code of a deploy order that this worker cannot carry out.
pub const DEPLOY_INVALID: &str = "deploy-invalid";
/// Code of a job that would have its worker killed for its memory.
pub const STATE_MEMORY: &str = "state-memory";
/// Code of a job whose state keeps a full disk from other jobs.
pub const STATE_DISK: &str = "state-disk";
/// Code of a job for which the system has no threads.
pub const WORKER_THREADS: &str = "worker-threads";
/// Code of a full or damaged disk under spilled state.
pub const STATE_STORE: &str = "state-store";

impl TaskError {
    /// An internal error: a broken invariant.
    pub fn internal(code: &'static str, message: impl Into<String>) -> Self {
        TaskError::new(code, ErrorDomain::Internal, message.into())
    }

    /// An external error: another system failed.
    pub fn external(code: &'static str, message: impl Into<String>) -> Self {
        TaskError::new(code, ErrorDomain::External, message.into())
    }

    fn new(code: &'static str, domain: ErrorDomain, message: String) -> Self {
        TaskError { code, domain, is_final: false, chain: vec![message], operator: None, suspects: None }
    }

    /// An error of an operator, source or sink.
    pub fn of_operator(operator: &OperatorUid, error: &OperatorError) -> Self {
        TaskError {
            code: error.code,
            domain: error.domain,
            is_final: error.retry == RetryHint::GiveUp,
            chain: weir_core::error::chain(error),
            operator: Some(operator.clone()),
            suspects: None,
        }
    }

    /// A panic, with its message.
    pub fn panic(payload: &(dyn std::any::Any + Send)) -> Self {
        let message = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let message = message.or_else(|| payload.downcast_ref::<String>().cloned());
        let mut error = Self::internal(TASK_PANIC, "the task panicked");
        error.chain.extend(message);
        error
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.chain.join(": "))
    }
}

impl StdError for TaskError {}
