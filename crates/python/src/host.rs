//! The child that runs the stages of one job with one subtask index. It must not know what requests mean.
//!
//! A task of its own talks to the child. So a stage that is cancelled during a request leaves no half message
//! behind for the others.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use weir_connector_api::{OperatorError, Result};
use weir_core::{Clock, JobId};

use crate::child::{Broken, Child, Reply};
use crate::modules;
use crate::settings::LOAD_CODE;

/// The error code of a stage that raises an exception, or whose process ends.
pub(crate) const FAILED_CODE: &str = "python-process";
/// The package `pyflink`; empty unless this is a release build.
const EMBEDDED: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/pyflink.rs"));
/// Each stage has at most one request waiting, and one that closes it.
const WAITING_MAX: usize = 2048;
/// Importing a large library from a cold disk takes long.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How a child is started. Stages share a child only if they agree on all of it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Launch {
    pub(crate) job: Option<JobId>,
    pub(crate) subtask: u32,
    pub(crate) executable: String,
    /// The job's files as a zip archive in base64, and its hash.
    pub(crate) code: Option<(String, String)>,
    pub(crate) memory_bytes: Option<u64>,
    /// It gets the environment, the working directory and the output of this process.
    pub(crate) is_local: bool,
}

/// The children that stages use now.
#[derive(Default)]
pub(crate) struct Hosts(Mutex<BTreeMap<Launch, Weak<Host>>>);

impl Hosts {
    /// The child for a stage, which is started unless a working one is there.
    pub(crate) fn join(&self, launch: &Launch, clock: &Arc<dyn Clock>) -> Arc<Host> {
        let mut hosts = self.0.lock();
        hosts.retain(|_, host| host.upgrade().is_some_and(|host| host.failure.get().is_none()));
        hosts.get(launch).and_then(Weak::upgrade).unwrap_or_else(|| {
            let host = Arc::new(Host::start(launch.clone(), Arc::clone(clock)));
            hosts.insert(launch.clone(), Arc::downgrade(&host));
            host
        })
    }
}

/// Gives the answer if a message of the child is a question, and not yet its reply.
pub(crate) type Answering = Box<dyn FnMut(&Json) -> Option<Vec<u8>> + Send>;

struct Request {
    bytes: Vec<u8>,
    answering: Answering,
    timeout: Duration,
    reply: oneshot::Sender<Reply>,
}

/// Why a child is of no more use.
enum Failure {
    /// Another attempt would end the same way.
    Refused(String),
    Broke(String),
}

/// The child ends when the last of its stages drops this.
pub(crate) struct Host {
    requests: mpsc::Sender<Request>,
    /// Is set before a request goes without a reply.
    failure: Arc<OnceLock<Failure>>,
    stage_count: AtomicU64,
    talking: JoinHandle<()>,
}

impl Host {
    fn start(launch: Launch, clock: Arc<dyn Clock>) -> Host {
        let (requests, mut waiting) = mpsc::channel(WAITING_MAX);
        let failure = Arc::new(OnceLock::new());
        let noted = Arc::clone(&failure);
        let talking = async move {
            let mut current = None;
            if let Err(failure) = talk(&launch, &mut waiting, &mut current, &*clock).await {
                noted.get_or_init(|| failure);
            }
        };
        let talking = tokio::spawn(tracing::Instrument::in_current_span(talking));
        Host { requests, failure, stage_count: AtomicU64::new(0), talking }
    }

    /// A number that no other stage of this child has.
    pub(crate) fn next_stage(&self) -> u64 {
        self.stage_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request after those of other stages. The timeout counts from then, and anew from each answer.
    pub(crate) async fn exchange(
        &self,
        bytes: Vec<u8>,
        answering: Answering,
        timeout: Duration,
    ) -> Result<Reply> {
        let (reply, answer) = oneshot::channel();
        // A request that cannot be sent drops `reply`, which the next line notices.
        drop(self.requests.send(Request { bytes, answering, timeout, reply }).await);
        answer.await.map_err(|_| match self.failure.get() {
            Some(Failure::Refused(reason)) => OperatorError::user(LOAD_CODE, reason),
            Some(Failure::Broke(reason)) => OperatorError::external(FAILED_CODE, reason),
            None => OperatorError::external(FAILED_CODE, "the worker is shutting down"),
        })
    }

    /// Sends a request whose reply nobody needs, if the child lives so long.
    pub(crate) fn post(&self, bytes: Vec<u8>, timeout: Duration) {
        let request = Request { bytes, answering: Box::new(|_| None), timeout, reply: oneshot::channel().0 };
        drop(self.requests.try_send(request));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.talking.abort();
    }
}

/// Serves requests until the child breaks. `current` keeps the last one waiting until the reason is noted.
async fn talk(
    launch: &Launch,
    waiting: &mut mpsc::Receiver<Request>,
    current: &mut Option<oneshot::Sender<Reply>>,
    clock: &dyn Clock,
) -> Result<(), Failure> {
    let mut child = begin(launch, clock).await?;
    while let Some(Request { bytes, answering, timeout, reply }) = waiting.recv().await {
        match converse(&mut child, bytes, answering, clock, timeout).await {
            Ok(answer) => drop(reply.send(answer)),
            Err(broken) => {
                *current = Some(reply);
                return Err(explain(child, broken, clock).await);
            }
        }
    }
    Ok(())
}

/// Sends a request, and answers the child's questions until it replies.
async fn converse(
    child: &mut Child,
    mut bytes: Vec<u8>,
    mut answering: Answering,
    clock: &dyn Clock,
    timeout: Duration,
) -> Result<Reply, Broken> {
    loop {
        let reply = child.exchange(&bytes, clock, timeout).await?;
        let Some(answer) = answering(&reply.header) else { return Ok(reply) };
        bytes = answer;
    }
}

async fn begin(launch: &Launch, clock: &dyn Clock) -> Result<Child, Failure> {
    let Launch { executable, subtask, code, memory_bytes, is_local, .. } = launch;
    let modules = pyflink().await?;
    let task = json!({"modules": modules, "files": code, "memory_bytes": memory_bytes, "is_local": is_local});
    let label = format!("stages[{subtask}]");
    let mut child = Child::spawn_as(executable, &label, *is_local).await.map_err(|error| {
        use std::io::ErrorKind::{NotFound, PermissionDenied};
        let reason = format!("the worker cannot run '{executable}' ({error})");
        match error.kind() {
            NotFound | PermissionDenied => Failure::Refused(format!("{reason}: set python.executable")),
            _ => Failure::Broke(reason),
        }
    })?;
    match child.begin(&task, clock, START_TIMEOUT).await {
        Ok(Reply { header, .. }) => match header["error"].as_str() {
            Some(reason) => Err(Failure::Refused(reason.to_owned())),
            None => Ok(child),
        },
        Err(broken) => Err(explain(child, broken, clock).await),
    }
}

async fn explain(child: Child, broken: Broken, clock: &dyn Clock) -> Failure {
    Failure::Broke(format!("the Python process {}", child.explain(broken, clock).await))
}

/// The modules of the package `pyflink`, by path.
async fn pyflink() -> Result<Json, Failure> {
    if let [_, ..] = EMBEDDED {
        return Ok(EMBEDDED.iter().copied().collect());
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(modules::PYFLINK);
    let read = weir_blocking::spawn(move || modules::read(&directory, "pyflink")).await;
    let modules = read.ok().and_then(Result::ok).map(Json::from_iter);
    modules.ok_or_else(|| {
        Failure::Refused("a debug build of Weir needs python/compat/pyflink in its repository".to_owned())
    })
}
