//! Follows an accepted order to its end, and says how far it is.

use std::time::Duration;

use anyhow::{Context, bail};
use weir_client::named::NamedJobs;
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1::{self, NamedJobPhase as Phase, RevisionStatus};

use super::arguments::Wait;
use super::listing;
use crate::output::{duration_ms, line};

/// How long a command without `--timeout` waits for a job that does not advance.
const PATIENCE: Duration = Duration::from_secs(30 * 60);
/// Least time between two lines that differ only in their progress.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// That time grows with the wait, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(300);

pub(super) fn is_settled(phase: Phase) -> bool {
    use Phase::{Building, Checking, Cutting, Reconciling, Starting};
    !matches!(phase, Checking | Building | Cutting | Reconciling | Starting)
}

/// Chooses the lines of a waiting command: each phase, and its progress ever more rarely (pure).
#[derive(Default)]
struct Narrator {
    heading: String,
    progress: String,
    /// How long the command had waited at the last line.
    told_after: Duration,
}

impl Narrator {
    fn next_line(&mut self, job: &v1::NamedJob, waited: Duration) -> Option<String> {
        let heading = format!("  revision {}: {}", job.target_revision, listing::phase(job));
        let building = job.rebuild.as_ref().filter(|_| job.phase() == Phase::Building);
        let sources = building.iter().flat_map(|rebuild| &rebuild.sources);
        let progress: String = sources.map(|source| format!("; {}", listing::source(source))).collect();
        let is_due = waited - self.told_after >= (self.told_after / 4).clamp(PAUSE_MIN, PAUSE_MAX);
        let has_news = !progress.is_empty() && progress != self.progress;
        if heading == self.heading && !(is_due && has_news) {
            return None;
        }
        let text = format!("{heading}{progress}");
        *self = Narrator { heading, progress, told_after: waited };
        Some(text)
    }
}

async fn wait_for(
    jobs: &mut NamedJobs,
    name: &str,
    wait: &Wait,
    is_over: impl FnMut(&v1::NamedJob) -> bool,
) -> anyhow::Result<Option<v1::NamedJob>> {
    match wait.timeout {
        Some(timeout) => jobs.wait(name, timeout, is_over).await,
        None => jobs.wait_while_advancing(name, PATIENCE, is_over).await,
    }
}

/// Returns the job once it `is_over`, and whether there was anything to wait for.
async fn narrate(
    jobs: &mut NamedJobs,
    name: &str,
    wait: &Wait,
    is_over: impl Fn(&v1::NamedJob) -> bool,
) -> anyhow::Result<(v1::NamedJob, bool)> {
    let clock = SystemClock::default();
    let began = clock.monotonic();
    let mut narrator = Narrator::default();
    let look = |job: &v1::NamedJob| {
        let is_over = is_over(job);
        if !is_over && let Some(text) = narrator.next_line(job, clock.monotonic() - began) {
            line(&text);
        }
        is_over
    };
    let job = wait_for(jobs, name, wait, look).await?.with_context(|| format!("'{name}' was purged"))?;
    Ok((job, !narrator.heading.is_empty()))
}

fn revision(job: &v1::NamedJob, number: u32) -> v1::Revision {
    job.revisions.iter().find(|revision| revision.number == number).cloned().unwrap_or_default()
}

pub(super) fn cause(job: &v1::NamedJob, number: u32) -> String {
    Some(revision(job, number).failure).filter(|why| !why.is_empty()).unwrap_or_else(|| job.alarm.clone())
}

fn has_failed(job: &v1::NamedJob, number: u32) -> bool {
    let is_failed = revision(job, number).status() == RevisionStatus::Failed && !job.alarm.is_empty();
    is_failed || job.phase() == Phase::Failed
}

/// **Errors**: the revision has failed, was cancelled, or another has taken its place.
fn check_revision(job: &v1::NamedJob, number: u32) -> anyhow::Result<()> {
    let target = job.target_revision;
    if has_failed(job, number) {
        bail!("{}", job.alarm);
    } else if target < number && revision(job, number).status() == RevisionStatus::Skipped {
        bail!("revision {number} was cancelled, and revision {target} goes on");
    } else if target != number {
        bail!("revision {target} has taken the place of revision {number}");
    }
    Ok(())
}

/// Follows a revision until its phase `is_done`.
///
/// **Errors**: as [`check_revision`].
pub(super) async fn follow_revision(
    jobs: &mut NamedJobs,
    (name, number): (&str, u32),
    wait: &Wait,
    is_done: impl Fn(Phase) -> bool,
) -> anyhow::Result<()> {
    if wait.detached {
        return Ok(());
    }
    let is_over = |job: &v1::NamedJob| match job.target_revision == number {
        true => is_done(job.phase()) || has_failed(job, number),
        // The rebuild of a later revision can take hours.
        false => is_settled(job.phase()) || job.phase() == Phase::Building,
    };
    let (job, has_waited) = narrate(jobs, name, wait, is_over).await?;
    check_revision(&job, number)?;
    let pause = match revision(&job, number).pause_ms {
        pause_ms @ 1.. if has_waited => format!(" after a pause of {}", duration_ms(pause_ms)),
        _ => String::new(),
    };
    line(&match job.phase() {
        Phase::Running => format!("Revision {number} runs{pause}, as job {}.", job.job_id),
        Phase::Probation => format!("Revision {number} runs on probation{pause}, as job {}.", job.job_id),
        _ => listing::status(&job),
    });
    Ok(())
}

/// Judges a reread by the job when it was `ordered`, and when it has `ended`.
///
/// **Errors**: it has failed, or was given up.
fn check_reread(ordered: &v1::NamedJob, ended: &v1::NamedJob) -> anyhow::Result<()> {
    let began_at = ordered.rebuild.as_ref().map_or(0, |reread| reread.began_at_unix_ms);
    let has_same_state = ended.rebuilt_by_order_at_unix_ms < began_at;
    let has_new_alarm = !ended.alarm.is_empty() && ended.alarm != ordered.alarm;
    if has_new_alarm || ended.phase() == Phase::Failed {
        bail!("{}", ended.alarm);
    } else if ended.target_revision != ordered.target_revision {
        bail!("revision {} has taken the place of the reread", ended.target_revision);
    } else if has_same_state || ended.phase() == Phase::Deleted {
        bail!("the reread was cancelled, and '{}' is {}", ended.name, listing::phase(ended));
    }
    Ok(())
}

/// Follows the reread that a job was just `ordered` to do.
///
/// **Errors**: as [`check_reread`].
pub(super) async fn follow_reread(
    jobs: &mut NamedJobs,
    ordered: &v1::NamedJob,
    wait: &Wait,
) -> anyhow::Result<()> {
    if wait.detached {
        return Ok(());
    }
    let is_over = |job: &v1::NamedJob| {
        let is_reading = job.rebuild.as_ref().is_some_and(|rebuild| rebuild.can_cancel);
        is_settled(job.phase()) && !is_reading || job.target_revision != ordered.target_revision
    };
    let (job, _) = narrate(jobs, &ordered.name, wait, is_over).await?;
    check_reread(ordered, &job)?;
    line(&match job.phase() {
        Phase::Probation | Phase::Running => {
            format!("The reread is done. The job goes on as {}.", job.job_id)
        }
        _ => listing::status(&job),
    });
    Ok(())
}

/// Prints the job's status once its phase `is_done`.
pub(super) async fn show_end(
    jobs: &mut NamedJobs,
    name: &str,
    wait: &Wait,
    is_done: impl Fn(Phase) -> bool,
) -> anyhow::Result<()> {
    let job = wait_for(jobs, name, wait, |job| wait.detached || is_done(job.phase())).await?;
    line(&job.as_ref().map_or_else(|| format!("'{name}' is removed with its state."), listing::status));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(phase: Phase) -> v1::NamedJob {
        let (name, job_id) = ("orders".to_owned(), "a".to_owned());
        v1::NamedJob { name, job_id, phase: phase.into(), target_revision: 2, ..Default::default() }
    }

    fn building(read: u64) -> v1::NamedJob {
        let source = v1::SourceProgress { operator: "in".into(), read, total: 4000, unit: "records".into() };
        let rebuild = v1::RebuildProgress { sources: vec![source], ..Default::default() };
        v1::NamedJob { rebuild: Some(rebuild), ..job(Phase::Building) }
    }

    #[test]
    fn an_hour_of_building_takes_few_lines_and_a_new_phase_is_told_at_once() {
        let mut narrator = Narrator::default();
        let lines =
            (0..3600).filter_map(|second| narrator.next_line(&building(second), Duration::from_secs(second)));
        let lines = Vec::from_iter(lines);
        assert!((20..50).contains(&lines.len()), "{lines:?}");
        assert_eq!(lines[1], "  revision 2: building; in has read 2 of 4,000 records (0%)");
        let reconciling = job(Phase::Reconciling);
        let told = narrator.next_line(&reconciling, narrator.told_after);
        assert_eq!(told.as_deref(), Some("  revision 2: reconciling"));
        assert_eq!(narrator.next_line(&reconciling, Duration::from_secs(9000)), None);
    }

    #[test]
    fn cancelled_or_failed_revision_is_an_error() {
        let end = |status: RevisionStatus, alarm: &str| {
            let revisions = vec![v1::Revision { number: 3, status: status.into(), ..Default::default() }];
            let ended = v1::NamedJob { revisions, alarm: alarm.to_owned(), ..job(Phase::Running) };
            check_revision(&ended, 3).unwrap_err().to_string()
        };
        assert_eq!(end(RevisionStatus::Skipped, ""), "revision 3 was cancelled, and revision 2 goes on");
        assert_eq!(end(RevisionStatus::Failed, "no history"), "no history");
        check_revision(&job(Phase::Probation), 2).unwrap();
    }

    #[test]
    fn reread_succeeds_only_with_new_state_and_no_new_alarm() {
        let rebuild = Some(v1::RebuildProgress { began_at_unix_ms: 7, ..Default::default() });
        let ordered = v1::NamedJob { alarm: "old".into(), rebuild, ..job(Phase::Building) };
        let end = |rebuilt_by_order_at_unix_ms, alarm: &str| {
            let (job_id, alarm) = ("next".to_owned(), alarm.to_owned());
            let ended = v1::NamedJob { job_id, alarm, rebuilt_by_order_at_unix_ms, ..job(Phase::Running) };
            check_reread(&ordered, &ended).map_err(|error| error.to_string())
        };
        assert_eq!((end(7, ""), end(7, "old")), (Ok(()), Ok(())));
        assert_eq!(end(7, "no slot"), Err("no slot".into()));
        assert_eq!(end(3, "old"), Err("the reread was cancelled, and 'orders' is running".into()));
    }
}
