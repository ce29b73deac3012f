//! The connection of a reader whose task has ended. It acknowledges the checkpoint at which the job has
//! stopped, and stays open until the next reader takes the session over: Mosquitto 2.0.11 keeps a whole
//! window for a connected client, but counts it against the queue of an absent one.

use std::convert::Infallible;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use weir_connector_api::{Result, RetiredReader, SplitPosition};

use crate::ledger::Ledger;
use crate::saved;
use crate::session::{Delivery, Outbox};

pub struct Retired {
    pub _session: JoinSet<Result<Infallible>>,
    pub deliveries: mpsc::Receiver<Delivery>,
    pub outbox: Arc<Outbox>,
    pub ledger: Ledger,
}

#[async_trait]
impl RetiredReader for Retired {
    fn checkpoint_completed(&mut self, positions: &[SplitPosition]) {
        let (ids, acknowledged_count) = self.ledger.settle(saved::settled_count(positions));
        self.outbox.acknowledge(ids, acknowledged_count);
    }

    /// The messages that come meanwhile stay unacknowledged, so the next reader gets them again.
    async fn closed(&mut self) {
        while !matches!(self.deliveries.recv().await, None | Some(Delivery::Disconnected)) {}
    }
}
