//! Tells which kept letters of a run are of records that the job reads again (pure). Letters are no state, so
//! they stay when the job goes back to a checkpoint from before their records.

use weir_proto::v1;

/// A start from a checkpoint of the run.
struct Restart {
    checkpoint: u64,
    /// The attempt that began there; `None` if another run did, or will.
    attempt: Option<u32>,
}

/// The known starts from the checkpoints of one run.
pub(super) struct Restarts(Vec<Restart>);

fn events<'r>(run: &'r v1::JobDetails, kind: &'r str) -> impl Iterator<Item = &'r v1::JobEvent> {
    run.timeline.iter().flat_map(|timeline| &timeline.events).filter(move |event| event.kind == kind)
}

/// The last checkpoint of a run that has failed, or 0 if it has none. The job goes on from there. `None` for
/// other runs, and if it is not known.
fn last_checkpoint_of_failure(run: &v1::JobDetails) -> Option<u64> {
    let has_failed = run.summary.as_ref()?.state() == v1::JobState::Failed && !run.has_unpublished_output;
    let checkpoints = run.checkpoints.as_ref().filter(|_| has_failed)?;
    let completed = checkpoints.latest.iter().filter(|of| of.status() == v1::CheckpointStatus::Completed);
    completed.map(|of| of.checkpoint_id).max().or((checkpoints.completed_count == 0).then_some(0))
}

impl Restarts {
    /// Those of the run `id`, by its own timeline and by those of `namesakes` that went on from it.
    pub(super) fn of(id: &str, run: &v1::JobDetails, namesakes: &[v1::JobDetails]) -> Self {
        let own = events(run, "restored")
            .map(|event| Restart { checkpoint: event.checkpoint_id, attempt: Some(event.attempt) });
        let submissions = namesakes.iter().flat_map(|other| events(other, "submitted"));
        let origins = submissions.filter(|event| event.origin_job_id == id).map(|event| event.checkpoint_id);
        let of_other_runs = origins.chain(last_checkpoint_of_failure(run));
        Restarts(own.chain(of_other_runs.map(|checkpoint| Restart { checkpoint, attempt: None })).collect())
    }

    /// Whether one of them lies before the record of this letter. A region that restarts alone keeps the
    /// number of its attempt, so the letters of the other regions still count.
    pub(super) fn read_again(&self, letter: &serde_json::Value) -> bool {
        let Some(next_checkpoint) = letter["next_checkpoint"].as_u64() else { return false };
        let is_later = |attempt: u32| letter["attempt"].as_u64().is_some_and(|own| own < u64::from(attempt));
        let repeats =
            |restart: &Restart| restart.checkpoint < next_checkpoint && restart.attempt.is_none_or(is_later);
        self.0.iter().any(repeats)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_with(kind: &str, attempt: u32, checkpoint_id: u64, origin: &str) -> v1::JobDetails {
        let event = v1::JobEvent {
            kind: kind.to_owned(),
            attempt,
            checkpoint_id,
            origin_job_id: origin.to_owned(),
            ..Default::default()
        };
        let timeline = v1::JobTimeline { events: vec![event], ..Default::default() };
        v1::JobDetails { timeline: Some(timeline), ..Default::default() }
    }

    fn letter(attempt: u32, next_checkpoint: u64) -> serde_json::Value {
        serde_json::json!({"attempt": attempt, "next_checkpoint": next_checkpoint})
    }

    #[test]
    fn restart_reads_again_what_earlier_attempts_had_read_after_its_checkpoint() {
        let restarts = Restarts::of("a", &run_with("restored", 2, 5, ""), &[]);
        let letters = [letter(1, 5), letter(1, 6), letter(2, 6)];
        assert_eq!(letters.map(|letter| restarts.read_again(&letter)), [false, true, false]);
    }

    #[test]
    fn only_a_run_that_goes_on_from_a_cancelled_one_reads_its_last_records_again() {
        let cancelled = v1::JobDetails::default();
        let later_runs = [run_with("submitted", 0, 5, "a"), run_with("submitted", 0, 1, "b")];
        let restarts = Restarts::of("a", &cancelled, &later_runs);
        assert_eq!([5, 6].map(|next| restarts.read_again(&letter(1, next))), [false, true]);
        assert!(!Restarts::of("a", &cancelled, &[]).read_again(&letter(1, 6)));
    }
}
