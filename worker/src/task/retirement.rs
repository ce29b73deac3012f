//! Keeps what a reader leaves behind after its task, and tells it of output that is published only then.
//! The task itself cannot wait for that: the end of a job is committed when all tasks have finished.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use weir_connector_api::{RetiredReader, SplitPosition};
use weir_core::Clock;

use super::orders::TaskOrder;
use super::source_task::TaskSource;
use super::unconfirmed::Unconfirmed;

/// How long a retired reader is kept.
const KEPT_FOR: Duration = Duration::from_secs(60);

struct Retirement {
    reader: Box<dyn RetiredReader>,
    unconfirmed: Unconfirmed,
    final_positions: Option<Vec<SplitPosition>>,
}

/// Drops the source of a task that has ended. Its retired reader, if it has one, gets the task's orders.
pub(super) fn retire(
    source: TaskSource,
    has_finished: bool,
    orders: mpsc::Receiver<TaskOrder>,
    clock: Arc<dyn Clock>,
) {
    let TaskSource { reader, unconfirmed, stopped_at, .. } = source;
    if !reader.discards_confirmed_input() {
        return;
    }
    let final_positions = if has_finished { stopped_at.or_else(|| reader.positions().ok()) } else { None };
    if let Some(reader) = reader.retire() {
        tokio::spawn(Retirement { reader, unconfirmed, final_positions }.run(orders, clock));
    }
}

impl Retirement {
    async fn run(mut self, mut orders: mpsc::Receiver<TaskOrder>, clock: Arc<dyn Clock>) {
        let mut expiry = std::pin::pin!(clock.sleep(KEPT_FOR));
        loop {
            tokio::select! {
                biased;
                Some(order) = orders.recv() => self.obey(&order),
                () = self.reader.closed() => return,
                () = &mut expiry => return,
            }
        }
    }

    fn obey(&mut self, order: &TaskOrder) {
        let published = match order {
            // A later checkpoint proves nothing: the task's region may have restarted from an earlier one.
            TaskOrder::Completed { checkpoint, copied } => self.unconfirmed.at(copied.unwrap_or(*checkpoint)),
            TaskOrder::EndPublished => self.final_positions.as_deref(),
            _ => None,
        };
        if let Some(positions) = published {
            self.reader.checkpoint_completed(positions);
        }
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use weir_core::{CheckpointId, SplitIndex};

    use super::*;

    struct Listener(std::sync::mpsc::SyncSender<u32>);

    #[async_trait]
    impl RetiredReader for Listener {
        fn checkpoint_completed(&mut self, positions: &[SplitPosition]) {
            self.0.send(positions[0].split.0).unwrap();
        }

        async fn closed(&mut self) {}
    }

    #[test]
    fn reader_hears_only_of_its_own_published_and_copied_positions() {
        let at = |index| vec![SplitPosition { split: SplitIndex(index), position: None, is_finished: false }];
        let (sender, heard) = std::sync::mpsc::sync_channel(1);
        let mut unconfirmed = Unconfirmed::default();
        unconfirmed.push(CheckpointId(1), at(1));
        unconfirmed.push(CheckpointId(2), at(2));
        let reader = Box::new(Listener(sender));
        let mut retirement = Retirement { reader, unconfirmed, final_positions: Some(at(9)) };
        let completed = |checkpoint, copied: Option<u64>| TaskOrder::Completed {
            checkpoint: CheckpointId(checkpoint),
            copied: copied.map(CheckpointId),
        };
        for (order, expected) in [
            (TaskOrder::Aborted(CheckpointId(2)), None),
            (completed(3, None), None),
            (completed(2, Some(0)), None),
            (completed(2, Some(1)), Some(1)),
            (completed(2, None), Some(2)),
            (TaskOrder::EndPublished, Some(9)),
        ] {
            retirement.obey(&order);
            assert_eq!(heard.try_recv().ok(), expected, "{order:?}");
        }
    }
}
