//! The producer of a sink slot. Both kinds take the same steps, so `publish` has one protocol.

use std::time::Duration;

use weir_connector_api::{CommitContext, Committable, OperatorError, Result, SystemClock};
use weir_core::Clock;

use crate::client::UNREACHABLE;
use crate::direct::{MarkerProducer, Unserved};
use crate::marker::{Marker, MarkerPlace, OutputPosition};
use crate::sender::{Sender, blocking};

/// Has an epoch of its own; cheap to clone.
#[derive(Clone)]
pub enum SlotProducer {
    /// Writes only markers, and opens no connections of its own.
    Direct(MarkerProducer),
    /// That of librdkafka.
    Library(Sender),
}

/// The error of a direct request. Its publication is repeated with librdkafka.
pub fn unserved(reason: Unserved) -> OperatorError {
    OperatorError::external(UNREACHABLE, reason.to_string())
}

impl SlotProducer {
    /// Begins a transaction.
    ///
    /// **Errors**: the producer was shut out, or has failed since its last one.
    pub fn begin(&self) -> Result<()> {
        match self {
            SlotProducer::Direct(_) => Ok(()),
            SlotProducer::Library(sender) => sender.check().and_then(|()| sender.begin()),
        }
    }

    /// As [`Sender::send_all`]. Returns the producer that ends the transaction, and where the rest begins.
    pub async fn send_all(
        &self,
        output: &[Committable],
        from: OutputPosition,
        time_max: Duration,
        context: &CommitContext,
    ) -> Result<(SlotProducer, Option<OutputPosition>)> {
        match self {
            _ if output.is_empty() => Ok((self.clone(), None)),
            SlotProducer::Direct(_) => Err(OperatorError::internal("a producer of markers has got records")),
            SlotProducer::Library(sender) => {
                let sent = sender.send_all(output, from, time_max, context).await;
                let sent = sent.map_err(|error| sender.cause_of(error))?;
                Ok((SlotProducer::Library(sent.sender), sent.rest))
            }
        }
    }

    /// Adds a marker to the transaction.
    ///
    /// **Errors**: the brokers do not answer; the producer was shut out.
    pub async fn write_marker(&self, place: MarkerPlace, marker: Marker) -> Result<()> {
        let sender = match self.clone() {
            SlotProducer::Library(sender) => sender,
            SlotProducer::Direct(producer) => {
                let offset = marker.checkpoint.0.cast_signed();
                return blocking(move || producer.write(&place, offset, marker.text()).map_err(unserved))
                    .await;
            }
        };
        // librdkafka does not keep the timeout of this call: after an outage it can wait for minutes for a
        // broker that it has dropped. A producer that is given up never commits, and the next shuts it out.
        // librdkafka lives on the real clock, and gets the time to tell a reason of its own.
        let clock = SystemClock::default();
        let patience = sender.timeout() * 3 / 2;
        tokio::select! {
            written = blocking(move || place.write(&sender, &marker)) => written,
            () = clock.sleep(patience) => {
                let message = format!("cannot write a marker: there is no answer after {patience:?}");
                tracing::warn!("a producer is given up: {message}");
                Err(OperatorError::external(UNREACHABLE, message))
            }
        }
    }

    /// Commits the transaction.
    ///
    /// **Errors**: it is not known then whether it is committed.
    pub async fn commit(&self) -> Result<()> {
        match self.clone() {
            SlotProducer::Direct(producer) => blocking(move || producer.commit().map_err(unserved)).await,
            SlotProducer::Library(sender) => blocking(move || sender.commit()).await,
        }
    }

    /// The id of the topic, where the brokers have one.
    ///
    /// **Errors**: the brokers do not answer. A direct producer leaves a missing topic to librdkafka.
    pub async fn topic_id(&self) -> Result<Option<String>> {
        match self.clone() {
            SlotProducer::Direct(producer) => {
                blocking(move || producer.topic_id().map(Some).map_err(unserved)).await
            }
            SlotProducer::Library(sender) => sender.topic_id().await,
        }
    }
}
