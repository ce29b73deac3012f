//! What the sources of a job on one server have in common: the log, a connection for short questions, and
//! turns at reading whole tables.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use mysql_async::prelude::Queryable;
use tokio::sync::{Mutex, MutexGuard, OnceCell, OwnedSemaphorePermit, Semaphore};
use weir_connector_api::{OperatorError, Result};
use weir_connector_kit::shared_log::{self, Feed};

use crate::gtid::{GtidSet, Naming};
use crate::layout::CharacterSets;
use crate::log::{Entry, Log, Until};
use crate::session::{Idle, Session};
use crate::settings::SourceSettings;

/// Most snapshots and scans at a time. Each has up to three connections.
const TURNS: usize = 4;

#[derive(Clone)]
pub struct Shared(Arc<Parts>);

struct Parts {
    /// Those of the first source.
    settings: Arc<SourceSettings>,
    idle: Mutex<Option<Idle>>,
    turns: Arc<Semaphore>,
    naming: OnceLock<Naming>,
    character_sets: OnceCell<Arc<CharacterSets>>,
}

/// The shared connection, until this is dropped.
pub struct Lent<'a> {
    session: Option<Session<'a>>,
    idle: MutexGuard<'a, Option<Idle>>,
}

impl Shared {
    pub fn new(settings: Arc<SourceSettings>) -> Shared {
        Shared(Arc::new(Parts {
            settings,
            idle: Mutex::default(),
            turns: Arc::new(Semaphore::new(TURNS)),
            naming: OnceLock::new(),
            character_sets: OnceCell::new(),
        }))
    }

    /// Whether the log can be read for positions of this kind. The first one decides.
    pub fn admits(&self, naming: Naming) -> bool {
        *self.0.naming.get_or_init(|| naming) == naming
    }

    pub async fn session<'a>(&'a self, settings: &'a SourceSettings) -> Result<Lent<'a>> {
        let mut idle = self.0.idle.lock().await;
        if let Some(mut session) = idle.take().map(|idle| idle.wake(settings)) {
            let answer = tokio::time::timeout(settings.server.connect_timeout, session.connection.ping());
            if matches!(answer.await, Ok(Ok(()))) {
                return Ok(Lent { session: Some(session), idle });
            }
        }
        Ok(Lent { session: Some(Session::open(settings).await?), idle })
    }

    pub async fn character_sets(&self, session: &mut Session<'_>) -> Result<Arc<CharacterSets>> {
        if let Some(known) = self.0.character_sets.get() {
            return Ok(Arc::clone(known));
        }
        let sets = Arc::new(session.character_sets().await?);
        Ok(Arc::clone(self.0.character_sets.get_or_init(|| std::future::ready(sets)).await))
    }

    pub async fn turn(&self) -> Result<OwnedSemaphorePermit> {
        let turn = Arc::clone(&self.0.turns).acquire_owned().await;
        turn.map_err(|error| OperatorError::internal("the turns at tables have ended").because(error))
    }

    pub fn free_turn(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.turns).try_acquire_owned().ok()
    }
}

#[async_trait]
impl shared_log::Log for Shared {
    type Position = GtidSet;
    type Chunk = Vec<Entry>;

    async fn read(&self, positions: Vec<GtidSet>, feed: &Feed<Self>) -> Result<()> {
        let session = Session::open(&self.0.settings).await?;
        let mut log = Log::open(session, &GtidSet::common(positions), Until::Dropped).await?;
        loop {
            let (entries, ends_in_transaction) = log.chunk().await?;
            feed.send(entries, ends_in_transaction).await;
        }
    }
}

impl<'a> Deref for Lent<'a> {
    type Target = Session<'a>;

    fn deref(&self) -> &Session<'a> {
        self.session.as_ref().expect("it is lent until it is dropped")
    }
}

impl<'a> DerefMut for Lent<'a> {
    fn deref_mut(&mut self) -> &mut Session<'a> {
        self.session.as_mut().expect("it is lent until it is dropped")
    }
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        *self.idle = self.session.take().map(Session::rest);
    }
}
