//! What a workload is: a job that runs while faults come, and knows what must come out.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

pub use weir_faults::subject::Outcome;
use weir_faults::subject::Stage;
use weir_testkit::KafkaBroker;
use weir_tests::client::output_of;
use weir_tests::{Client, defining};

use crate::database::Database;
use crate::tally::Tally;

/// Pause between two tries of a command.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often to look whether faults are over, while a job runs.
const PATIENCE: Duration = Duration::from_secs(1);
/// When so many checkpoints bring nothing new, what is missing will never come.
const LAST_CHECKPOINTS: usize = 15;
/// Pause between two looks at the output.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// Where a workload plays.
pub struct Site<'a> {
    /// Runs commands against the cluster.
    pub user: Client,
    /// The cluster.
    pub stage: &'a Stage<'a>,
    /// The broker that it shares with the faults.
    pub broker: Option<Arc<KafkaBroker>>,
    /// The system with its tables, which it shares with the faults too.
    pub database: Option<Arc<Database>>,
    /// The server with its indexes.
    pub search: Option<&'a weir_testkit::SearchServer>,
}

impl<'a> Deref for Site<'a> {
    type Target = Stage<'a>;

    fn deref(&self) -> &Stage<'a> {
        self.stage
    }
}

/// A job, or several, with their truth.
pub trait Workload: Send {
    /// Plays until the site is quiet, ends the job, and compares.
    ///
    /// **Errors**: the job failed, or did not settle in time.
    fn play(&mut self, site: &Site<'_>) -> Result<Outcome, String>;
}

impl Site<'_> {
    /// The system with the tables.
    ///
    /// **Errors**: the scenario has none.
    pub fn database(&self) -> Result<&Database, String> {
        self.database.as_deref().ok_or_else(|| "no database was started".to_owned())
    }

    /// As [`Site::submit`], with the text of a job file.
    pub fn submit_text(&self, job: &str) -> Result<String, String> {
        self.submit(&self.job_file(job)?, &[])
    }

    /// As [`Site::submit_text`], for a named job. Returns when it has published its first checkpoint.
    pub fn apply_text(&self, job: &str) -> Result<(), String> {
        self.hand_in(&["apply"], &self.job_file(job)?, &[]).map(drop)
    }

    fn job_file(&self, job: &str) -> Result<PathBuf, String> {
        let file = self.directory.join("job.yaml");
        std::fs::write(&file, job).map_err(|error| format!("write the job: {error}"))?;
        Ok(file)
    }

    /// Submits a job; its id. Tries again while nobody leads, or while a fault may keep the job's tables from
    /// being checked.
    ///
    /// **Errors**: the job is refused.
    pub fn submit(&self, file: &Path, definitions: &[(String, String)]) -> Result<String, String> {
        let said = self.hand_in(&["run", "-d"], file, definitions)?;
        Ok(said.trim().rsplit(' ').next().unwrap_or_default().to_owned())
    }

    /// Repeats a command that takes a job until it succeeds; what it prints.
    fn hand_in(
        &self,
        verb: &[&str],
        file: &Path,
        definitions: &[(String, String)],
    ) -> Result<String, String> {
        let (file, parallelism) = (file.display().to_string(), self.parallelism.to_string());
        let all: Vec<(&str, &str)> =
            self.settings.iter().chain(definitions).map(|(name, value)| (&**name, &**value)).collect();
        let begun = Instant::now();
        loop {
            let command = self.user.command(&[verb, &[&file, "-p", &parallelism]].concat());
            let mut command = defining(command, &all);
            command.current_dir(std::env::current_dir().map_err(|error| error.to_string())?);
            let is_final = self.database.is_none() || !self.has_job.load(Relaxed);
            match output_of(command) {
                Ok(said) => {
                    self.has_job.store(true, Relaxed);
                    return Ok(said);
                }
                Err(why)
                    if (is_final && why.contains("was refused")) || begun.elapsed() > self.settles_within =>
                {
                    return Err(format!("the job is not accepted: {why}"));
                }
                Err(_) => std::thread::sleep(RETRY_PAUSE),
            }
        }
    }

    /// Waits for the end of a job: as long as faults come, and then as long as it completes checkpoints.
    ///
    /// **Errors**: the job failed, or stands still.
    pub fn until_finished(&self, job: &str, is_over: impl Fn(&str) -> bool) -> Result<String, String> {
        loop {
            let (was_quiet, known) = (self.is_quiet(), self.watch.seen().completed.len());
            let deadline = Instant::now() + if was_quiet { self.settles_within } else { PATIENCE };
            let answer = self.user.until(job, deadline, &is_over);
            let goes_on = !was_quiet || self.watch.seen().completed.len() > known;
            if answer.is_ok() || Instant::now() < deadline || !goes_on {
                return answer;
            }
        }
    }

    /// After the last fault: looks at the output until nothing is missing, or no more comes. Returns a note
    /// that says which.
    ///
    /// **Errors**: those of `look`.
    pub fn until_complete(
        &self,
        job: &str,
        look: impl Fn() -> Result<Tally, String>,
    ) -> Result<String, String> {
        let quiet = Instant::now();
        let (mut last, mut since, mut grew) = (0, self.watch.seen().completed.len(), quiet);
        loop {
            let tally = look()?;
            if tally.missing == 0 {
                let took = quiet.elapsed().as_secs_f64();
                return Ok(format!("the output was complete {took:.1} s after the last fault"));
            }
            let completed = self.watch.seen().completed.len();
            if tally.found != last {
                (last, since, grew) = (tally.found, completed, Instant::now());
            }
            if completed - since >= LAST_CHECKPOINTS || grew.elapsed() > self.settles_within {
                let info = self.user.run(&["info", job]).unwrap_or_else(|why| why);
                // Checkpoints that wait for their publication may have the rest.
                if !info.contains("its output has been late") || grew.elapsed() > self.settles_within {
                    return Ok(format!("the output does not become complete; weir info says:\n{info}"));
                }
                since = completed;
            }
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Gives an order to a job until it is taken, or the job has ended; then waits for its end.
    ///
    /// **Errors**: the job failed, or the time is over.
    pub fn end(&self, job: &str, order: &[&str]) -> Result<(), String> {
        let deadline = Instant::now() + self.settles_within;
        let is_over = |info: &str| is_in(info, "FINISHED") || is_in(info, "CANCELED");
        loop {
            match self.user.run(order) {
                Ok(_) => break,
                Err(_) if self.user.run(&["info", job]).is_ok_and(|info| is_over(&info)) => break,
                Err(why) if Instant::now() > deadline => return Err(format!("{order:?} fails: {why}")),
                Err(_) => std::thread::sleep(RETRY_PAUSE),
            }
        }
        self.user.until(job, deadline, is_over).map(drop)
    }
}

/// Whether `weir info` says that the job is in this state.
pub fn is_in(info: &str, state: &str) -> bool {
    info.lines().any(|line| line.strip_prefix("State      ").is_some_and(|line| line.starts_with(state)))
}
