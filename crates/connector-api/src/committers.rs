//! Keeps committers, with their connections, from one order of an attempt to the next.
//!
//! A committer is taken out for an order, and put back only after its success. So whatever fails or is
//! cancelled goes on with a new one, as if nothing had been kept.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{CommitContext, Committable, CommittedCut, Result, SinkCommitter, SinkFactory};

/// How long a committer waits for its next order. A worker is not told when it has had the last.
const UNUSED_MAX: Duration = Duration::from_secs(90);
/// Most committers that wait. Those of Kafka have a thread and a connection per broker.
const KEPT_MAX: usize = 128;

/// The committers of a worker that wait for an order. Cheap to clone.
#[derive(Clone, Default)]
pub struct Committers(Arc<Mutex<Vec<Kept>>>);

struct Kept {
    committer: Box<dyn SinkCommitter>,
    /// That of its last order.
    context: CommitContext,
    /// Its timer hears when it is taken, and closes this when the time is over.
    timer: oneshot::Sender<()>,
}

impl Committers {
    /// Publishes the output of a cut through a sink slot. Without a cut it fences the slot.
    ///
    /// **Errors**: those of the committer.
    pub async fn order(
        &self,
        factory: &dyn SinkFactory,
        context: CommitContext,
        output: Option<(&CommittedCut, Vec<Committable>)>,
    ) -> Result<()> {
        let mut committer = match self.take(&context) {
            Some(committer) => committer,
            None => factory.configure_checked(&context.settings)?.committer(context.clone()).await?,
        };
        match output {
            Some((cut, committables)) => committer.publish(cut, committables).await?,
            None => committer.fence().await?,
        }
        if committer.kept_context().is_some() {
            self.keep(committer, context);
        }
        Ok(())
    }

    /// Drops the committers of all slots of a sink.
    pub fn close(&self, sink: &CommitContext) {
        self.remove(|kept| (kept.context.job, &kept.context.sink) == (sink.job, &sink.sink));
    }

    fn take(&self, next: &CommitContext) -> Option<Box<dyn SinkCommitter>> {
        let of_slot = self.remove(|Kept { context: last, .. }| {
            (last.job, &last.sink, last.slot) == (next.job, &next.sink, next.slot)
        });
        let Kept { mut committer, .. } = of_slot.into_iter().rfind(|Kept { context: last, .. }| {
            (last.incarnation, last.token, &last.settings) == (next.incarnation, next.token, &next.settings)
        })?;
        *committer.kept_context()? = next.clone();
        Some(committer)
    }

    fn keep(&self, committer: Box<dyn SinkCommitter>, context: CommitContext) {
        let (timer, taken) = oneshot::channel();
        let (all, clock) = (Arc::downgrade(&self.0), Arc::clone(&context.clock));
        let end = clock.monotonic() + UNUSED_MAX;
        let mut kept = self.0.lock();
        if kept.len() == KEPT_MAX {
            return;
        }
        kept.push(Kept { committer, context, timer });
        drop(kept);
        tokio::spawn(async move {
            tokio::select! {
                _ = taken => return,
                () = clock.sleep(end.saturating_sub(clock.monotonic())) => {}
            }
            if let Some(all) = all.upgrade() {
                Committers(all).remove(|kept| kept.timer.is_closed());
            }
        });
    }

    /// The caller drops them outside of the lock: a client may take time to close.
    fn remove(&self, matches: impl Fn(&Kept) -> bool) -> Vec<Kept> {
        self.0.lock().extract_if(.., |kept| matches(kept)).collect()
    }
}

#[cfg(test)]
mod tests {
    use weir_core::{AttemptNumber, CheckpointId, FencingToken, Incarnation, JobId, SubtaskIndex};

    use super::*;
    use crate::{CommitControl, MemoryBudget, SystemClock};

    struct Lasting(CommitContext);

    #[async_trait::async_trait]
    impl SinkCommitter for Lasting {
        fn kept_context(&mut self) -> Option<&mut CommitContext> {
            Some(&mut self.0)
        }

        async fn publish(&mut self, _: &CommittedCut, _: Vec<Committable>) -> Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn committer_serves_only_its_own_slot_and_attempt() {
        let first = CommitContext {
            job: JobId(1),
            sink: "out".into(),
            settings: Default::default(),
            incarnation: Incarnation(1),
            token: FencingToken { term: 1, attempt: AttemptNumber(1) },
            slot: Some(SubtaskIndex(0)),
            published: CheckpointId(0),
            control: CommitControl::default(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(SystemClock::default()),
        };
        // What the committer for the next order takes for published, and how many still wait.
        let after = |change: fn(&mut CommitContext)| {
            let (committers, mut next) = (Committers::default(), first.clone());
            committers.keep(Box::new(Lasting(first.clone())), first.clone());
            change(&mut next);
            let published = committers.take(&next).and_then(|mut one| Some(one.kept_context()?.published.0));
            (published, committers.0.lock().len())
        };
        assert_eq!(after(|next| next.published = CheckpointId(7)), (Some(7), 0));
        assert_eq!(after(|next| next.job = JobId(2)), (None, 1));
        assert_eq!(after(|next| next.sink = "other".into()), (None, 1));
        assert_eq!(after(|next| next.slot = Some(SubtaskIndex(1))), (None, 1));
        assert_eq!(after(|next| next.token.attempt = AttemptNumber(2)), (None, 0));
        assert_eq!(after(|next| next.incarnation = Incarnation(2)), (None, 0));
        assert_eq!(after(|next| _ = next.settings.insert("url".to_owned(), "x".into())), (None, 0));
    }
}
