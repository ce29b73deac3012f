//! Sends records as they come, for `delivery: at_least_once`. `sink` hands them over, and the task asks until
//! they are delivered: a refusal of the brokers must not wait for the next row or checkpoint to be heard.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weir_core::Clock;
use weir_operator_api::{BackgroundDelivery, BadRecord, MemoryBudget, Reservation, Result, SystemClock};

use crate::kafka::memory::{PRODUCER_BYTES, QueueLimits};
use crate::kafka::sender::Sender;
use crate::kafka::sink_settings::SinkSettings;

/// Pause between two looks at a producer that is waited for.
const PAUSE: Duration = Duration::from_millis(2);

/// The producer of one subtask.
pub struct AtOnce {
    sender: Sender,
    _memory: Reservation,
}

impl AtOnce {
    /// Connects.
    ///
    /// **Errors**: those of [`Sender::new`].
    pub fn new(settings: &SinkSettings, memory: &Arc<MemoryBudget>) -> Result<AtOnce> {
        let memory = memory.reserve(PRODUCER_BYTES);
        let sender = Sender::without_delay(settings, QueueLimits::of_producer(memory.bytes()))?;
        Ok(AtOnce { sender, _memory: memory })
    }

    /// Sends records in the form of `records`. Waits while the queue of the producer is full.
    ///
    /// **Errors**: a record could not be delivered.
    pub async fn send(&self, records: &[u8]) -> Result<()> {
        let mut sent = 0;
        loop {
            sent = self.sender.send_some(records, sent, |_| true)?;
            self.sender.check()?;
            if sent == records.len() {
                return Ok(());
            }
            pause().await;
        }
    }

    /// The producer.
    pub fn sender(&self) -> &Sender {
        &self.sender
    }
}

/// librdkafka lives on the real clock.
async fn pause() {
    SystemClock::default().sleep(PAUSE).await;
}

/// No checkpoint contains records that are under way: `prepare` waits for them. None is refused alone either:
/// brokers refuse whole requests.
#[async_trait]
impl BackgroundDelivery for AtOnce {
    async fn room(&mut self) -> Result<()> {
        Ok(())
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    fn is_under_way(&self) -> bool {
        self.sender.is_under_way()
    }

    async fn settled(&mut self) -> Result<()> {
        loop {
            self.sender.check()?;
            if !self.sender.is_under_way() {
                return Ok(());
            }
            pause().await;
        }
    }

    fn hand_over(&mut self) {}
}
