//! Orders of a user to a job while a fault is injected, and their expected outcomes. A job that starts from a
//! savepoint must give the whole result, a stopped job must continue where it ended, and a cancelled one must
//! leave nothing uncommitted. An order that fails or gets no answer is given again.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::Run;
use super::job::leftovers;
use crate::client::{Client, output_of};
use crate::{defining, files_below};

/// Time between two tries.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long hidden files may remain: a paused worker removes its files when it continues.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// An order of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// Changes the parallelism of the job.
    Rescale(u64),
    /// Takes two savepoints, disposes of the first, and starts another job from the second, at this
    /// parallelism; it writes elsewhere and runs at the same time. In the end nobody needs that savepoint
    /// either.
    Savepoint(u64),
    /// Stops the job with a savepoint, and starts it again from there, at this parallelism.
    Stop(u64),
    /// Cancels the job; and starts it again from its last checkpoint, at this parallelism, if there is one.
    Cancel(Option<u64>),
}

impl Order {
    /// What the table calls it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Order::Rescale(_) => "rescaled",
            Order::Savepoint(_) => "savepoints taken, restored, disposed of",
            Order::Stop(_) => "stopped with a savepoint, restored",
            Order::Cancel(Some(_)) => "cancelled, restored",
            Order::Cancel(None) => "cancelled",
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self {
            Order::Rescale(to) | Order::Savepoint(to) | Order::Stop(to) | Order::Cancel(Some(to)) => {
                write!(f, " at parallelism {to}")
            }
            Order::Cancel(None) => Ok(()),
        }
    }
}

/// The outcome of an order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum OrderOutcome {
    /// The job runs or has finished.
    Job,
    /// The same, and there is a savepoint.
    Savepoint(String),
    /// The job has ended with this savepoint.
    Stopped(String),
    /// The job is CANCELED.
    Canceled,
}

/// The user of one run.
pub(super) struct RunUser<'a> {
    /// Runs the commands.
    pub(super) client: Client,
    /// The run.
    pub(super) run: &'a Run,
    /// Where the run may write.
    pub(super) scratch: &'a Path,
    /// Settings of its jobs, results aside.
    pub(super) settings: Vec<(String, String)>,
    /// When the run must be over.
    pub(super) deadline: Instant,
    /// Whether an order has failed, maybe half done, and was given again.
    pub(super) has_retried: AtomicBool,
}

/// Output directories: of the job of the run, and of another one that starts from its savepoint.
const FIRST: &str = "first";
const SECOND: &str = "second";

impl RunUser<'_> {
    /// Starts the job of the run; its id.
    pub(super) fn submit(&self) -> Result<String, String> {
        self.start(FIRST, self.run.parallelism, None)
    }

    fn place(&self, name: &str) -> PathBuf {
        self.scratch.join(name)
    }

    fn start(&self, name: &str, parallelism: u64, savepoint: Option<&str>) -> Result<String, String> {
        let (job, parallelism) = (self.run.job.file(self.scratch)?, parallelism.to_string());
        let mut definitions = self.run.job.definitions(&self.place(name));
        definitions.extend(self.settings.clone());
        let mut arguments = vec!["run", "-d", &job, "-p", &parallelism];
        arguments.extend(savepoint.iter().flat_map(|savepoint| ["-s", savepoint]));
        let submitted = output_of(defining(self.client.command(&arguments), &borrowed(&definitions)))
            .map_err(|why| format!("the job is not accepted, from {savepoint:?}: {why}"))?;
        Ok(submitted.trim().rsplit(' ').next().unwrap_or_default().to_owned())
    }

    fn savepoints(&self) -> String {
        self.scratch.join("savepoints").display().to_string()
    }

    /// Gives the order of the run.
    pub(super) fn give_order(&self, job: &str) -> Result<OrderOutcome, String> {
        let Some((order, _)) = self.run.order else { return Ok(OrderOutcome::Job) };
        let directory = self.savepoints();
        match order {
            Order::Rescale(to) => {
                self.run_until_success(job, &["rescale", job, "-p", &to.to_string()])?;
                Ok(OrderOutcome::Job)
            }
            Order::Savepoint(_) => {
                let Some(first) = self.run_until_success(job, &["savepoint", job, &directory])? else {
                    return Ok(OrderOutcome::Job);
                };
                let first = path_of(&first)?;
                let Some(second) = self.run_until_success(job, &["savepoint", job, &directory])? else {
                    return Ok(OrderOutcome::Savepoint(first));
                };
                self.dispose(&first)?;
                Ok(OrderOutcome::Savepoint(path_of(&second)?))
            }
            Order::Stop(_) => {
                match self.run_until_success(job, &["stop", "--savepointPath", &directory, job])? {
                    Some(answer) => Ok(OrderOutcome::Stopped(path_of(&answer)?)),
                    None => self.outcome_without_answer(job),
                }
            }
            Order::Cancel(_) => match self.run_until_success(job, &["cancel", job])? {
                Some(_) => {
                    let over = |info: &str| is_in(info, "CANCELED") || is_in(info, "FINISHED");
                    let info = self.client.until(job, self.deadline, over)?;
                    if is_in(&info, "CANCELED") {
                        Ok(OrderOutcome::Canceled)
                    } else {
                        Err("an accepted cancel was lost".into())
                    }
                }
                None => self.outcome_without_answer(job),
            },
        }
    }

    /// Runs a command until it succeeds; returns its output. `None` if the job ends before that.
    fn run_until_success(&self, job: &str, arguments: &[&str]) -> Result<Option<String>, String> {
        loop {
            let why = match self.client.run(arguments) {
                Ok(answer) => return Ok(Some(answer)),
                Err(why) => why,
            };
            self.has_retried.store(true, Relaxed);
            match self.client.run(&["info", job]) {
                Ok(info) if is_in(&info, "FINISHED") || is_in(&info, "CANCELED") => return Ok(None),
                Ok(info) if is_in(&info, "FAILED") => return Err(format!("the job failed:\n{info}")),
                _ if Instant::now() > self.deadline => {
                    return Err(format!("{arguments:?} does not succeed: {why}"));
                }
                _ => std::thread::sleep(RETRY_PAUSE),
            }
        }
    }

    /// The job has ended, and the order that may have ended it got no answer, because the coordinator died.
    /// The files that are left tell what happened.
    fn outcome_without_answer(&self, job: &str) -> Result<OrderOutcome, String> {
        let info = self.client.until(job, self.deadline, |_| true)?;
        if is_in(&info, "CANCELED") {
            return Ok(OrderOutcome::Canceled);
        }
        let has_all = self.run.job.compare(&self.place(FIRST), &info);
        match (has_all, self.kept_savepoints().pop()) {
            (Err(_), Some(savepoint)) => Ok(OrderOutcome::Stopped(savepoint)),
            _ => Ok(OrderOutcome::Job),
        }
    }

    /// Savepoints that are complete, oldest first.
    fn kept_savepoints(&self) -> Vec<String> {
        let manifests =
            files_below(self.savepoints().as_ref()).into_iter().filter(|path| path.ends_with("manifest"));
        let written_at =
            |path: &PathBuf| std::fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        let mut manifests: Vec<PathBuf> = manifests.collect();
        manifests.sort_by_key(written_at);
        manifests.iter().filter_map(|path| Some(path.parent()?.display().to_string())).collect()
    }

    /// Disposes of a savepoint or checkpoint; one that is gone after a try without an answer is disposed of.
    fn dispose(&self, path: &str) -> Result<(), String> {
        let keys = self.settings.iter().filter(|(name, _)| name.starts_with("s3."));
        let keys: Vec<(String, String)> = keys.cloned().collect();
        let mut is_first = true;
        loop {
            let command = self.client.command(&["savepoint", "--dispose", path]);
            match output_of(defining(command, &borrowed(&keys))) {
                Ok(_) => return Ok(()),
                Err(why) if !is_first && why.contains("checkpoint-not-found") => return Ok(()),
                Err(why) if Instant::now() > self.deadline => {
                    return Err(format!("'{path}' is not disposed of: {why}"));
                }
                Err(_) => std::thread::sleep(RETRY_PAUSE),
            }
            is_first = false;
        }
    }

    fn finished(&self, job: &str) -> Result<String, String> {
        self.client.until(job, self.deadline, |info| is_in(info, "FINISHED"))
    }

    /// Waits until all jobs have ended, and checks their results. Returns the output of `weir info` for the
    /// last one.
    pub(super) fn check_outcome(&self, job: &str, left: OrderOutcome) -> Result<String, String> {
        let (first, second) = (self.place(FIRST), self.place(SECOND));
        let info = match left {
            OrderOutcome::Job => self.finishes_with_whole_result(job)?,
            OrderOutcome::Savepoint(path) => {
                // Hidden parts that a savepoint names are published where they lie: in the directory of the
                // first job, which may have gone back behind the savepoint and written their rows anew. So
                // its result is looked at before.
                let ended = (!self.run.job.takes_all_with_it())
                    .then(|| self.finishes_with_whole_result(job))
                    .transpose()?;
                let other = self.start(SECOND, self.restored_at(), Some(&path))?;
                let info = ended.map_or_else(|| self.finishes_with_whole_result(job), Ok)?;
                let other_info = self.finished(&other)?;
                let restored = match self.run.job.takes_all_with_it() {
                    true => self.run.job.compare(&second, &other_info),
                    false => self.run.job.compare_part(&second),
                };
                restored.map_err(|reason| format!("the job from the savepoint: {reason}"))?;
                info
            }
            OrderOutcome::Stopped(path) => {
                self.finishes_with_whole_result(&self.start(FIRST, self.restored_at(), Some(&path))?)?
            }
            OrderOutcome::Canceled => self.after_cancel(job, &first)?,
        };
        for savepoint in self.kept_savepoints() {
            self.dispose(&savepoint)?;
        }
        self.nothing_left(&[first, second])?;
        Ok(info)
    }

    fn finishes_with_whole_result(&self, job: &str) -> Result<String, String> {
        let info = self.finished(job)?;
        self.run.job.compare(&self.place(FIRST), &info)?;
        Ok(info)
    }

    /// The parallelism of the job that is started after the order.
    fn restored_at(&self) -> u64 {
        match self.run.order {
            Some((Order::Savepoint(to) | Order::Stop(to) | Order::Cancel(Some(to)), _)) => to,
            _ => self.run.parallelism,
        }
    }

    fn after_cancel(&self, job: &str, first: &Path) -> Result<String, String> {
        self.run.job.compare_part(first)?;
        let info = self.client.until(job, self.deadline, |_| true)?;
        let checkpoint = info.split("; the newest at ").nth(1).and_then(|rest| rest.lines().next());
        if checkpoint.is_none() && count(&info, "Checkpoints") > 0 {
            return Err(format!("the job does not say where its last checkpoint is:\n{info}"));
        }
        let goes_on = matches!(self.run.order, Some((Order::Cancel(Some(_)), _)));
        // Without a checkpoint it starts from the beginning, and must not be disturbed by files of the first
        // try.
        let info = if goes_on {
            self.finishes_with_whole_result(&self.start(FIRST, self.restored_at(), checkpoint)?)?
        } else {
            info.clone()
        };
        if let Some(checkpoint) = checkpoint {
            self.dispose(checkpoint)?;
        }
        Ok(info)
    }

    /// Nothing is left but results. A savepoint that a dying coordinator did not complete may have pinned
    /// output that nobody disposes of: safe, and some bytes too many.
    fn nothing_left(&self, places: &[PathBuf]) -> Result<(), String> {
        let may_be_pinned = self.has_retried.load(Relaxed) && self.run.kills_coordinator_at_savepoint();
        let since = Instant::now();
        loop {
            let left: Vec<PathBuf> = places.iter().flat_map(|place| leftovers(place)).collect();
            let has_pin =
                left.iter().any(|path| path.extension().is_some_and(|extension| extension == "pin"));
            if left.is_empty() || (may_be_pinned && has_pin) {
                return Ok(());
            }
            if since.elapsed() > LEFTOVER_TIMEOUT {
                return Err(format!("more than the result is left: {left:?}"));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}

/// Whether the job says that it is in this state.
pub(crate) fn is_in(info: &str, state: &str) -> bool {
    info.lines().any(|line| line.strip_prefix("State      ").is_some_and(|line| line.starts_with(state)))
}

/// The number that follows a word at the beginning of a line; 0 when there is none.
pub fn count(info: &str, word: &str) -> u64 {
    let line = info.lines().find_map(|line| line.strip_prefix(word)).unwrap_or_default();
    let digits = line.trim_start().split(|letter: char| letter != ',' && !letter.is_ascii_digit()).next();
    digits.unwrap_or_default().replace(',', "").parse().unwrap_or(0)
}

pub(crate) fn path_of(answer: &str) -> Result<String, String> {
    let path = answer.lines().find_map(|line| line.strip_prefix("Savepoint completed. Path: "));
    path.map(str::to_owned).ok_or_else(|| format!("no path in:\n{answer}"))
}

fn borrowed(definitions: &[(String, String)]) -> Vec<(&str, &str)> {
    definitions.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}
