//! Credit of one channel, in bytes. The sending task takes credit, and the receiving side returns it when its
//! task has consumed the elements. An element of any size may be sent while there is any credit, so that no
//! channel can block for ever.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use tokio::sync::Notify;
use weir_core::StreamElement;

use crate::error::TaskError;

/// Credit that an element takes in addition to its rows. It bounds elements without rows too.
pub const ELEMENT_BYTES: usize = 64;

/// The credit that an element takes within a worker.
pub fn cost(element: &StreamElement) -> usize {
    match element {
        StreamElement::Batch(batch) => batch.carried_bytes() + ELEMENT_BYTES,
        _ => ELEMENT_BYTES,
    }
}

/// The credit of one channel, as the sender sees it.
#[derive(Debug)]
pub struct Credits {
    available: AtomicI64,
    /// Wakes the sending task: there is credit again, everything is delivered, or the channel broke.
    room: Notify,
    broken: OnceLock<TaskError>,
    is_delivered: AtomicBool,
}

impl Credits {
    /// Starts with `bytes` of credit, at least one.
    pub fn new(bytes: usize) -> Self {
        let bytes = i64::try_from(bytes.max(1)).unwrap_or(i64::MAX);
        Credits {
            available: AtomicI64::new(bytes),
            room: Notify::new(),
            broken: OnceLock::new(),
            is_delivered: AtomicBool::new(false),
        }
    }

    /// Whether an element may be sent now.
    pub fn has_room(&self) -> bool {
        self.available.load(Ordering::Acquire) > 0
    }

    /// Waits until an element may be sent. Only the sending task may wait.
    ///
    /// **Errors**: the channel broke. **Cancel safety**: nothing is taken.
    pub async fn wait_for_room(&self) -> Result<(), TaskError> {
        loop {
            if let Some(error) = self.broken.get() {
                return Err(error.clone());
            }
            if self.has_room() {
                return Ok(());
            }
            self.room.notified().await;
        }
    }

    /// Takes credit for one element. It may go below zero by that element.
    pub fn take(&self, bytes: usize) {
        self.available.fetch_sub(bytes as i64, Ordering::AcqRel);
    }

    /// Returns credit.
    pub fn release(&self, bytes: usize) {
        let before = self.available.fetch_add(bytes as i64, Ordering::AcqRel);
        if before <= 0 && before + bytes as i64 > 0 {
            self.room.notify_one();
        }
    }

    /// The receiving worker has the end of the channel and everything before it.
    pub fn delivered(&self) {
        self.is_delivered.store(true, Ordering::Release);
        self.room.notify_one();
    }

    /// Waits until everything is delivered, after the end of the channel was sent. Only the sending task may
    /// wait.
    ///
    /// **Errors**: the channel broke before. **Cancel safety**: loses nothing.
    pub async fn wait_for_delivery(&self) -> Result<(), TaskError> {
        while !self.is_delivered.load(Ordering::Acquire) {
            if let Some(error) = self.broken.get() {
                return Err(error.clone());
            }
            self.room.notified().await;
        }
        Ok(())
    }

    /// The channel is broken: a sender that waits gets this error.
    pub fn fail(&self, error: TaskError) {
        // The first error is kept; later ones follow from it.
        let _ = self.broken.set(error);
        self.room.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_element_always_passes_and_the_next_waits_for_credit() {
        let credits = Credits::new(1);
        assert!(credits.has_room());
        credits.take(1000);
        assert!(!credits.has_room());
        credits.release(999);
        assert!(!credits.has_room(), "999 of 1000 bytes do not suffice");
        credits.release(1);
        credits.wait_for_room().await.expect("credit came back");
    }

    #[tokio::test]
    async fn connection_that_breaks_after_the_delivery_is_no_failure() {
        let credits = Credits::new(1);
        let error = TaskError::external(crate::error::EXCHANGE_LOST, "gone");
        let (result, ()) = tokio::join!(credits.wait_for_delivery(), async { credits.delivered() });
        assert_eq!(result, Ok(()));
        credits.fail(error.clone());
        assert_eq!(credits.wait_for_delivery().await, Ok(()));
        let credits = Credits::new(1);
        let (result, ()) = tokio::join!(credits.wait_for_delivery(), async { credits.fail(error.clone()) });
        assert_eq!(result, Err(error));
    }

    #[tokio::test]
    async fn broken_channel_wakes_its_sender() {
        let credits = Credits::new(1);
        credits.take(10);
        let error = TaskError::external(crate::error::EXCHANGE_LOST, "gone");
        let (result, ()) = tokio::join!(credits.wait_for_room(), async { credits.fail(error.clone()) });
        assert_eq!(result, Err(error));
    }
}
