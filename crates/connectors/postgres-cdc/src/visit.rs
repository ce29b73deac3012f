//! The coordinator's connections. It asks about all sources of a job at once, so those of one slot share
//! them: a server has ten senders and a hundred connections by default.

use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_postgres::{Connection, REFUSED, Server, quote};

use crate::inspect::not_ready;
use crate::log::lock;
use crate::settings::SourceSettings;
use crate::wire::{Dialer, Mode};

/// Most visits to one slot at a time.
const VISITS_MAX: u32 = 16;

static VISITED: Mutex<Vec<Weak<VisitedSlot>>> = Mutex::new(Vec::new());

/// What the visits to a slot share, for as long as there are any.
struct VisitedSlot {
    server: Server,
    /// `None` for sources that keep no slot.
    name: Option<String>,
    turns: Arc<Semaphore>,
    client: OnceCell<Arc<Connection>>,
    may_replicate: OnceCell<()>,
}

/// What a visit does to its slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Look,
    /// It may create or drop it, and so has it to itself.
    Change,
}

/// One source's turn on a connection.
pub struct Visit {
    pub client: Arc<Connection>,
    pub dialer: Dialer,
    slot: Arc<VisitedSlot>,
    _turn: OwnedSemaphorePermit,
}

impl VisitedSlot {
    fn of(settings: &SourceSettings) -> Arc<VisitedSlot> {
        let name = settings.keeps_slot().then(|| settings.slot.clone());
        let mut visited = lock(&VISITED);
        visited.retain(|slot| slot.strong_count() > 0);
        let is_own = |slot: &Arc<VisitedSlot>| slot.server == settings.server && slot.name == name;
        if let Some(slot) = visited.iter().filter_map(Weak::upgrade).find(is_own) {
            return slot;
        }
        let slot = Arc::new(VisitedSlot {
            server: settings.server.clone(),
            name,
            turns: Arc::new(Semaphore::new(VISITS_MAX as usize)),
            client: OnceCell::new(),
            may_replicate: OnceCell::new(),
        });
        visited.push(Arc::downgrade(&slot));
        slot
    }
}

impl Visit {
    /// Waits for a turn, and connects.
    pub async fn begin(settings: SourceSettings, purpose: Purpose) -> Result<Visit> {
        let slot = VisitedSlot::of(&settings);
        let turn_count = if purpose == Purpose::Change { VISITS_MAX } else { 1 };
        let turn = Arc::clone(&slot.turns).acquire_many_owned(turn_count).await;
        let turn = turn.map_err(|_| OperatorError::internal("the turns of a slot were closed"))?;
        let connect = async || settings.server.connect().await.map(Arc::new);
        let client = Arc::clone(slot.client.get_or_try_init(connect).await?);
        let clock = Arc::new(SystemClock::default());
        let dialer = Dialer { settings: Arc::new(settings), application: "weir-cdc".to_owned(), clock };
        Ok(Visit { client, dialer, slot, _turn: turn })
    }

    /// Hosted servers grant replication in ways of their own, so it is tried.
    ///
    /// **Errors**: `postgres-cdc-setup`, with the fix; those of the connection.
    pub async fn check_replication(&self) -> Result<()> {
        let open = async || self.dialer.open(Mode::Replication).await.map(drop);
        let user = quote(&self.slot.server.user);
        self.slot.may_replicate.get_or_try_init(open).await.copied().map_err(|error| match error.code {
            REFUSED => not_ready(error, format!("run: ALTER ROLE {user} REPLICATION")),
            _ => error,
        })
    }

    /// The slots on its server that are visited now, as by the other sources of its job.
    pub fn visited_slots(&self) -> Vec<String> {
        let own = &self.slot.server;
        let is_near = |slot: &Arc<VisitedSlot>| slot.server.host == own.host && slot.server.port == own.port;
        let visited = lock(&VISITED);
        visited
            .iter()
            .filter_map(Weak::upgrade)
            .filter(is_near)
            .filter_map(|slot| slot.name.clone())
            .collect()
    }
}
