//! The SQL sessions of a gateway. A session belongs to the token that has opened it. When it is closed or has
//! expired its queries are cancelled, and its inserts run on.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::operation::Operation;
use super::show_warnings::Warnings;
use crate::error::{ApiError, Result};
use crate::route::Call;
use crate::{Gateway, random_id};

const SESSIONS_MAX: usize = 256;
/// Beyond this number, a session forgets its oldest operation that is no running query.
const OPERATIONS_MAX: usize = 64;
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

type SharedOperation = Arc<tokio::sync::Mutex<Operation>>;

pub(super) struct OpenSession {
    /// The token's name and rights, because a name can be given again. `None` for callers without one.
    owner: Option<weir_proto::v1::Caller>,
    idle_timeout: Duration,
    /// What its client has said at the start. Flink's clients send all their configuration, and want it back.
    pub(super) properties: BTreeMap<String, String>,
    /// Held while a statement runs, so that they run one after another.
    pub(super) declared: Arc<tokio::sync::Mutex<weir_sql::Session>>,
    pub(super) warnings: Warnings,
    /// Oldest first.
    operations: Mutex<Vec<(String, SharedOperation)>>,
}

impl OpenSession {
    /// Makes room for another operation, before its statement runs.
    pub(super) fn make_room(&self) -> Result<()> {
        let mut operations = self.operations.lock();
        if operations.len() >= OPERATIONS_MAX {
            let oldest = operations.iter().position(|(_, of)| of.try_lock().is_ok_and(|of| !of.is_running()));
            let full =
                || ApiError::too_many(format!("{OPERATIONS_MAX} queries of the session run: close some"));
            operations.remove(oldest.ok_or_else(full)?);
        }
        Ok(())
    }

    /// Keeps an operation, and returns its handle.
    pub(super) fn add(&self, operation: Operation) -> Result<String> {
        let handle = handle()?;
        self.operations.lock().push((handle.clone(), Arc::new(operation.into())));
        Ok(handle)
    }

    pub(super) fn operation(&self, handle: &str) -> Result<SharedOperation> {
        let found =
            self.operations.lock().iter().find(|(known, _)| known == handle).map(|(_, of)| Arc::clone(of));
        found.ok_or_else(|| ApiError::not_found("the session has no such operation"))
    }

    pub(super) fn remove(&self, handle: &str) {
        self.operations.lock().retain(|(known, _)| known != handle);
    }
}

/// Flink's clients read handles as UUIDs.
fn handle() -> Result<String> {
    let id = random_id()?;
    Ok([&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-"))
}

fn owner(call: &Call) -> Option<weir_proto::v1::Caller> {
    call.caller.has_token.then(|| call.caller.clone())
}

/// All sessions by their handles, each with the time of its last use.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<String, (Arc<OpenSession>, Duration)>>);

impl Sessions {
    pub(super) fn open(
        &self,
        call: &Call,
        (declared, properties): (weir_sql::Session, BTreeMap<String, String>),
        idle_timeout: Duration,
    ) -> Result<(String, Arc<OpenSession>)> {
        let (declared, operations) = (Arc::new(declared.into()), Mutex::default());
        let (owner, warnings) = (owner(call), Warnings::default());
        let session =
            Arc::new(OpenSession { owner, idle_timeout, properties, declared, warnings, operations });
        let (handle, mut sessions) = (handle()?, self.0.lock());
        if sessions.len() >= SESSIONS_MAX {
            return Err(ApiError::too_many(format!(
                "{SESSIONS_MAX} SQL sessions are open: close some, or wait until they expire"
            )));
        }
        sessions.insert(handle.clone(), (Arc::clone(&session), call.gateway().config.clock.monotonic()));
        Ok((handle, session))
    }

    /// The session that the path of a request names.
    pub(super) fn of(&self, call: &Call) -> Result<Arc<OpenSession>> {
        let mut sessions = self.0.lock();
        let found =
            sessions.get_mut(call.segment("session")).filter(|(session, _)| session.owner == owner(call));
        let (session, used_at) = found.ok_or_else(|| {
            ApiError::not_found(
                "there is no such session: it was closed, has expired, or is at another gateway",
            )
        })?;
        *used_at = call.gateway().config.clock.monotonic();
        Ok(Arc::clone(session))
    }

    pub(super) fn close(&self, call: &Call) -> Result<()> {
        self.of(call).map(|_| _ = self.0.lock().remove(call.segment("session")))
    }
}

/// Closes idle sessions, for as long as the gateway exists.
pub(crate) async fn expire_sessions(gateway: Weak<Gateway>) {
    while let Some(gateway) = gateway.upgrade() {
        let clock = Arc::clone(&gateway.config.clock);
        let now = clock.monotonic();
        gateway
            .sessions
            .0
            .lock()
            .retain(|_, (session, used_at)| now.saturating_sub(*used_at) < session.idle_timeout);
        drop(gateway);
        clock.sleep(SWEEP_INTERVAL).await;
    }
}
