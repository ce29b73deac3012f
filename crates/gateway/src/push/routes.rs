//! Remembers what the leader has said of a token and a push table, so that most requests do not ask it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_proto::v1;

use crate::cluster::Cluster;
use crate::error::Result;
use crate::guard;
use crate::route::Call;

/// How long a route is used, and so how long a revoked token may still push.
pub(super) const VALID_FOR: Duration = Duration::from_secs(5);
/// An older route is renewed in the background, so that no request of a steady stream waits for the leader.
const RENEWED_AFTER: Duration = Duration::from_secs(1);
/// How long a failure is remembered, and the pause before a request tries again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
const ROUTES_MAX: usize = 2000;

/// A token if the request has one, a named job, and a table.
type Key = (Option<String>, String, String);

/// The routes of one gateway.
#[derive(Default)]
pub(crate) struct PushRoutes(Mutex<BTreeMap<Key, Arc<Entry>>>);

#[derive(Default)]
struct Entry {
    /// The last answer, and when it was asked for.
    known: Mutex<Option<(Duration, Result<v1::PushRoute>)>>,
    /// Held while the leader is asked, so that all who wait share one request.
    asking: Arc<tokio::sync::Mutex<()>>,
}

impl PushRoutes {
    /// Where the rows of a request go, if its caller may push them, as of at most `age_max` ago.
    pub(super) async fn find(&self, call: &Call, age_max: Duration) -> Result<v1::PushRoute> {
        let entry = self.entry(call);
        let now = call.gateway().config.clock.monotonic();
        if let Some(answer) = entry.answer(now, age_max) {
            if entry.answer(now, RENEWED_AFTER).is_none()
                && let Ok(turn) = Arc::clone(&entry.asking).try_lock_owned()
            {
                tokio::spawn(entry.ask(call.cluster.clone(), request_of(call), turn));
            }
            return answer;
        }
        let turn = Arc::clone(&entry.asking).lock_owned().await;
        if let Some(answer) = entry.answer(now, age_max) {
            return answer;
        }
        // In a task of its own: with short deadlines, no request might stay until the answer.
        let asked = tokio::spawn(entry.ask(call.cluster.clone(), request_of(call), turn)).await;
        asked.map_err(crate::error::ApiError::internal)?
    }

    /// Makes the next request ask the leader.
    pub(super) fn doubt(&self, call: &Call) {
        *self.entry(call).known.lock() = None;
    }

    fn entry(&self, call: &Call) -> Arc<Entry> {
        let v1::LocatePushRequest { job_name, table } = request_of(call);
        let key = (guard::token(&call.request.headers).map(str::to_owned), job_name, table);
        let mut entries = self.0.lock();
        if entries.len() >= ROUTES_MAX {
            // Wrong tokens and names go first.
            entries.retain(|_, entry| matches!(*entry.known.lock(), Some((_, Ok(_)))));
            if entries.len() >= ROUTES_MAX / 2 {
                entries.clear();
            }
        }
        Arc::clone(entries.entry(key).or_default())
    }
}

impl Entry {
    fn answer(&self, now: Duration, age_max: Duration) -> Option<Result<v1::PushRoute>> {
        let known = self.known.lock();
        let (asked_at, answer) = known.as_ref()?;
        let age_max = if answer.is_ok() { age_max } else { RETRY_PAUSE };
        (now < *asked_at + age_max).then(|| answer.clone())
    }

    async fn ask(
        self: Arc<Self>,
        cluster: Cluster,
        request: v1::LocatePushRequest,
        _turn: tokio::sync::OwnedMutexGuard<()>,
    ) -> Result<v1::PushRoute> {
        let asked_at = cluster.gateway.config.clock.monotonic();
        let answer = cluster.locate_push(request).await;
        // Jobs run on while coordinators elect a leader.
        let keeps_route = answer.as_ref().is_err_and(|failure| failure.status.is_server_error())
            && self.answer(asked_at, VALID_FOR).is_some_and(|known| known.is_ok());
        if !keeps_route {
            *self.known.lock() = Some((asked_at, answer.clone()));
        }
        answer
    }
}

fn request_of(call: &Call) -> v1::LocatePushRequest {
    v1::LocatePushRequest {
        job_name: call.segment("name").to_owned(),
        table: call.segment("table").to_owned(),
    }
}
