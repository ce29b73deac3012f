//! The facts of a job's events that programs act on.
//!
//! Releases up to 0.2 have them only in the sentence, and drop the fields when they store an event again. So
//! an event without the field is read by the wording of those releases, which is fixed here.

use crate::v1::JobEvent;

impl JobEvent {
    /// Whether this is the submission of a job that starts from a checkpoint or savepoint of `job_id`.
    pub fn goes_on_from(&self, job_id: &str) -> bool {
        if self.origin_job_id.is_empty() {
            return self.text.contains(&format!("checkpoint {} of job {job_id}", self.checkpoint_id));
        }
        self.origin_job_id == job_id
    }

    /// The same for the oldest releases, which named a checkpoint and its store, but no job.
    pub fn goes_on_from_store(&self, checkpoint_id: u64, store: &str) -> bool {
        self.text.ends_with(&format!("from checkpoint {checkpoint_id} in {store}"))
    }

    /// Where the savepoint is, if this is the event of a completed one.
    pub fn savepoint(&self) -> Option<&str> {
        if self.savepoint_path.is_empty() {
            return self.text.split_once(": ").map(|(_, path)| path);
        }
        Some(&self.savepoint_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(text: &str) -> JobEvent {
        JobEvent { text: text.to_owned(), checkpoint_id: 7, ..JobEvent::default() }
    }

    #[test]
    fn fields_decide_whatever_the_sentence_says() {
        let submitted =
            JobEvent { origin_job_id: "ab".to_owned(), ..told("eve submits 'checkpoint 7 of job cd'") };
        assert!(submitted.goes_on_from("ab") && !submitted.goes_on_from("cd"));
        let completed = JobEvent { savepoint_path: "/saved".to_owned(), ..told("done: it is yours") };
        assert_eq!(completed.savepoint(), Some("/saved"));
    }

    #[test]
    fn events_of_releases_are_read_by_their_sentences() {
        let submitted = told("eve submits 'j', which goes on from checkpoint 7 of job ab in /saved");
        assert!(submitted.goes_on_from("ab") && !submitted.goes_on_from("cd"));
        let oldest = told("eve submits 'j', which goes on from checkpoint 7 in /saved");
        assert!(oldest.goes_on_from_store(7, "/saved") && !oldest.goes_on_from_store(7, "/other"));
        assert_eq!(told("savepoint 7 is complete, and belongs to you: /saved").savepoint(), Some("/saved"));
    }
}
