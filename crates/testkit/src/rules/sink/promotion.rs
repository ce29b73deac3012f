//! Checks what a sink promises when a standby site is promoted.

use std::sync::Arc;

use weir_connector_api::promotion::{Effect, LastOutput, Outlook, PrimarySink, Step};
use weir_connector_api::{Committable, CommittedCut, PinnedOutput, Result, SinkCut};
use weir_core::{CheckpointId, JobId};

use super::{Job, SinkCheck, read_changes};
use crate::TestSink;
use crate::rules::{assert_rows, assert_stops};

const RETIRED: &str = "a standby site was promoted";

impl<Read: AsyncFn() -> Vec<String>> SinkCheck<'_, Read> {
    /// The primary publishes the first rows before the copy, the second after it, and tries the third after
    /// the promotion. The standby publishes the fourth. `at_copy` is the effect before the second rows.
    /// Returns the outlook of the promotion.
    pub async fn promotion(mut self, rows: [&str; 4], at_copy: Effect, shown: &[&str]) -> Outlook {
        let ([copied, later, refused, of_standby], job) = (rows, &mut self.job);
        let ((cut, primary), mut standby) = (job.run_to_copy(copied).await, job.successor(1));
        assert_eq!(job.retire(&primary, Step::Preview).await.effect, at_copy);
        job.commit_next(later).await.expect("a preview does not disturb the primary");
        let (preview, before) = (job.retire(&primary, Step::Preview).await, (self.read)().await);
        assert_eq!((preview.effect, preview.is_unfenced), (Effect::Repeats, false), "{preview:?}");

        let mut upgrade = job.successor(2);
        job.retire(&PrimarySink::new(upgrade.commit_context(None), None), Step::Fence).await;
        for _ in 0..2 {
            assert_eq!(job.retire(&primary, Step::Fence).await, preview);
        }
        assert_stops(job.commit_next(refused).await, RETIRED);
        assert_stops(job.restart_with(refused).await, RETIRED);
        assert_stops(upgrade.restart_with(refused).await, RETIRED);
        assert_rows((self.read)().await, &before);

        standby.start().await.expect("the standby starts");
        standby.publish(cut, &[]).await.expect("the copy is published already");
        // The primary has published a checkpoint with the same id.
        standby.commit_next(of_standby).await.expect("the standby publishes");
        assert_stops(job.restart_with(refused).await, RETIRED);
        assert_rows((self.read)().await, shown);
        preview
    }

    /// The second rows are committed before the promotion, and their publisher goes on after `wake`.
    pub async fn promotion_before_publication(mut self, rows: [&str; 2], wake: impl AsyncFnOnce()) {
        let (_, primary) = self.job.run_to_copy(rows[0]).await;
        let before = (self.read)().await;
        let (cut, output) = self.job.checkpoint(rows[1]).await.expect("writes");
        assert_eq!(self.job.retire(&primary, Step::Fence).await.effect, Effect::Exact);
        wake().await;
        self.job.publish(cut, &output).await.expect_err("the primary is retired");
        assert_rows((self.read)().await, &before);
    }

    /// The standby finds a target that lacks published rows, as a replica that lags does.
    pub async fn promotion_on_replica(mut self, rows: &str, lose: impl AsyncFnOnce()) {
        let job = &mut self.job;
        let (_, primary) = job.run_to_copy(rows).await;
        lose().await;
        for step in [Step::Preview, Step::Fence, Step::Fence] {
            assert_eq!(job.retire(&primary, step).await.effect, Effect::MayLack, "{step:?}");
        }
    }

    /// The copy has no output, and `set_back` takes the target to what `remember` saw between the two rows.
    /// With `is_upgraded`, the copy is of a later run.
    pub async fn promotion_of_idle_copy<Seen>(
        self,
        (rows, is_upgraded): ([&str; 2], bool),
        remember: impl AsyncFnOnce() -> Seen,
        set_back: impl AsyncFnOnce(Seen),
    ) {
        let mut job = self.job;
        job.run_to_copy(rows[0]).await;
        job.copy_next(LastOutput::Unknown).await;
        let seen = remember().await;
        job.commit_next(rows[1]).await.expect("publishes");
        let last = LastOutput::At(job.incarnation(), CheckpointId(job.published));
        if is_upgraded {
            let published = job.published;
            job = job.successor(1);
            job.start().await.expect("the upgrade starts");
            let cut = CommittedCut {
                checkpoint: CheckpointId(published),
                ..job.prepare(job.next_cut()).await.expect("cuts").0
            };
            job.publish(cut, &[]).await.expect("publishes");
        }
        let (_, primary) = job.copy_next(last).await;
        let whole = job.retire(&primary, Step::Preview).await;
        assert!(whole.effect < Effect::MayLack, "{whole:?}");
        set_back(seen).await;
        for step in [Step::Preview, Step::Fence, Step::Fence] {
            assert_eq!(job.retire(&primary, step).await.effect, Effect::MayLack, "{step:?}");
        }
    }
}

impl Job<'_> {
    fn next_cut(&self) -> SinkCut {
        SinkCut::Checkpoint(CheckpointId(self.published + 1))
    }

    async fn checkpoint(&mut self, rows: &str) -> Result<(CommittedCut, Vec<Committable>)> {
        self.write(&read_changes(&self.input, rows)).await?;
        self.prepare(self.next_cut()).await
    }

    async fn commit_next(&mut self, rows: &str) -> Result<()> {
        self.commit(rows, self.next_cut()).await
    }

    async fn restart_with(&mut self, rows: &str) -> Result<()> {
        self.start().await?;
        self.commit_next(rows).await
    }

    /// Another job that starts from the last cut.
    fn successor(&self, number: u128) -> Self {
        let id = JobId(self.id.0 + number);
        let new = Job::new(id, self.factory, self.settings.clone(), Arc::clone(&self.input));
        Job { key: self.key.clone(), states: self.states.clone(), ..new }
    }

    /// Starts the job, and copies its first checkpoint once that is published.
    async fn run_to_copy(&mut self, rows: &str) -> (CommittedCut, PrimarySink) {
        self.submit().await.expect("the primary starts");
        self.write(&read_changes(&self.input, rows)).await.expect("writes");
        self.copy_next(LastOutput::At(self.incarnation(), CheckpointId(1))).await
    }

    async fn copy_next(&mut self, last_output: LastOutput) -> (CommittedCut, PrimarySink) {
        let (cut, committables) = self.prepare(self.next_cut()).await.expect("cuts");
        self.publish(cut, &committables).await.expect("publishes");
        let context = self.commit_context(None);
        let (sink, states) = (context.sink.clone(), self.states.clone());
        let copy = PinnedOutput { job: self.id, sink, checkpoint: cut.checkpoint, committables, states };
        let mut primary = PrimarySink::new(context, Some(copy));
        primary.last_output = last_output;
        (cut, primary)
    }

    async fn retire(&self, primary: &PrimarySink, step: Step) -> Outlook {
        self.factory
            .configured(&primary.context.settings)
            .retire(primary, step)
            .await
            .expect("the target answers")
    }
}
