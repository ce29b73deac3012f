//! Runs a script by `weir sql`: straight, with processes killed under it, or stopped and restored at another
//! parallelism. `tests/sql.rs` says which scripts, and compares what they give. Failures are returned as
//! errors.

pub mod rows;

use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::client::output_of;
use crate::crash::{count, is_in, path_of};
use crate::{Client, Cluster, TIMEOUT, command, defining};

/// How long the input of a disturbed job takes. If the job ends before it is disturbed, on a busy machine, it
/// runs again with the next one.
const DURATIONS: [Duration; 3] = [Duration::from_secs(3), Duration::from_secs(10), Duration::from_secs(40)];
/// Slots of each of the two workers, so that a job with three subtasks needs both.
const SLOTS: u32 = 2;
/// Settings of a disturbed job: many checkpoints in a short run.
const SETTINGS: [(&str, &str); 2] = [
    ("execution.checkpointing.interval", "300 ms"),
    ("restart-strategy.exponential-delay.initial-backoff", "50 ms"),
];

/// What happens to a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disturbance {
    /// Nothing; it runs on the cluster within `weir sql`.
    None,
    /// Its workers are killed after a checkpoint, and later the coordinator with them.
    Kills,
    /// It is stopped with a savepoint, and goes on from there at the other parallelism.
    Restore,
}

/// How a script is run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mode {
    /// What happens to its job.
    pub disturbance: Disturbance,
    /// The parallelism that it begins with: 1 or 3.
    pub parallelism: u32,
}

impl Mode {
    /// All six.
    pub const ALL: [Mode; 6] = [
        Mode { disturbance: Disturbance::None, parallelism: 1 },
        Mode { disturbance: Disturbance::Kills, parallelism: 3 },
        Mode { disturbance: Disturbance::Restore, parallelism: 1 },
        Mode { disturbance: Disturbance::None, parallelism: 3 },
        Mode { disturbance: Disturbance::Kills, parallelism: 1 },
        Mode { disturbance: Disturbance::Restore, parallelism: 3 },
    ];

    /// The mode of a script that runs only once. Only each third one is disturbed, since that costs about
    /// four times as much.
    pub fn of_number(number: usize) -> Mode {
        let disturbed: Vec<Mode> =
            Mode::ALL.into_iter().filter(|mode| mode.disturbance != Disturbance::None).collect();
        match number % 3 {
            0 => Mode::straight(1),
            1 => Mode::straight(3),
            _ => disturbed[number / 3 % disturbed.len()],
        }
    }

    /// Undisturbed.
    pub fn straight(parallelism: u32) -> Mode {
        Mode { disturbance: Disturbance::None, parallelism }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.disturbance {
            Disturbance::None => "straight",
            Disturbance::Kills => "kills",
            Disturbance::Restore => "restore",
        };
        write!(f, "{name}-{}", self.parallelism)
    }
}

/// A script with one job.
#[derive(Clone, Debug, Default)]
pub struct Script {
    /// Its statements.
    pub text: String,
    /// Values for `-D`. If it has `${output}`, that is a file in the directory of the run.
    pub definitions: Vec<(&'static str, String)>,
    /// How its sources are slowed down.
    pub paces: Vec<Pace>,
    /// The records of its largest source.
    pub records: u64,
}

/// How one source is slowed down.
#[derive(Clone, Debug)]
pub struct Pace {
    /// An option of its table, as the script spells it.
    pub beside: String,
    /// The option that takes a number per second.
    pub option: &'static str,
    /// What that number has to add up to.
    pub total: u64,
}

/// What a run has left.
#[derive(Debug)]
pub struct Outcome {
    /// Rows inserted, rows taken back and the hash, if its sink is `hash`.
    pub totals: Option<[u64; 3]>,
    /// Its output file, if it has one.
    pub output: Option<String>,
}

impl Script {
    /// Runs it to its end.
    ///
    /// **Errors**: it was refused, did not finish, or could not be disturbed.
    pub fn run(&self, mode: Mode) -> Result<Outcome, String> {
        for duration in DURATIONS {
            let scratch = tempfile::tempdir().map_err(|error| format!("a directory for the run: {error}"))?;
            let run = Run { script: self, mode, scratch: scratch.path(), deadline: Instant::now() + TIMEOUT };
            let totals = match mode.disturbance {
                Disturbance::None => run.straight()?,
                _ => match run.disturbed(duration)? {
                    Some(info) => totals_of_info(&info),
                    None => continue,
                },
            };
            return Ok(Outcome { totals, output: std::fs::read_to_string(run.path(OUTPUT)).ok() });
        }
        Err("the job ends before it can be disturbed".to_owned())
    }

    /// Its statements, with sources that take this long.
    fn paced(&self, duration: Duration) -> String {
        self.paces.iter().fold(self.text.clone(), |text, Pace { beside, option, total }| {
            let per_second = total.div_ceil(duration.as_secs());
            text.replace(beside, &format!("{beside}, '{option}' = '{per_second}'"))
        })
    }
}

const SCRIPT: &str = "script.sql";
const OUTPUT: &str = "output.csv";

struct Run<'a> {
    script: &'a Script,
    mode: Mode,
    scratch: &'a Path,
    deadline: Instant,
}

impl Run<'_> {
    fn path(&self, name: &str) -> String {
        self.scratch.join(name).display().to_string()
    }

    fn write_script(&self, text: &str) -> Result<(), String> {
        std::fs::write(self.path(SCRIPT), text).map_err(|error| format!("write the script: {error}"))
    }

    /// Runs `weir sql` with the script; its standard output.
    fn sql(&self, mut sql: std::process::Command, parallelism: u32) -> Result<String, String> {
        sql.args(["-f", &self.path(SCRIPT), "-p", &parallelism.to_string()]);
        let output = self.script.text.contains("${output}").then(|| ("output", self.path(OUTPUT)));
        let definitions = self.script.definitions.iter().chain(&output);
        output_of(defining(
            sql,
            &definitions.map(|(name, value)| (*name, value.as_str())).collect::<Vec<_>>(),
        ))
    }

    fn straight(&self) -> Result<Option<[u64; 3]>, String> {
        self.write_script(&self.script.text)?;
        Ok(totals_of_line(&self.sql(command(&["sql"]), self.mode.parallelism)?))
    }

    /// What `weir info` says of the job at its end; `None` if that came too early.
    fn disturbed(&self, duration: Duration) -> Result<Option<String>, String> {
        self.write_script(&self.script.paced(duration))?;
        let mut cluster = Cluster::start(2, SLOTS);
        let user = cluster.user();
        let job = self.submit(&user, self.mode.parallelism, &[])?;
        if !self.wait_for_checkpoint(&user, &job, self.script.records / 4)? {
            return Ok(None);
        }
        if self.mode.disturbance == Disturbance::Restore {
            return self.restore(&user, &job);
        }
        kill_workers(&mut cluster);
        cluster.revive_workers(SLOTS);
        let has_restarted = |info: &str| count(info, "Restarts") > 0;
        user.until(&job, self.deadline, |info| has_restarted(info) || is_in(info, "FINISHED"))?;
        if self.wait_for_checkpoint(&user, &job, self.script.records / 2)? {
            cluster.without_coordinator(kill_workers);
            cluster.revive_workers(SLOTS);
        }
        Ok(Some(self.finished(&user, &job)?).filter(|info| has_restarted(info)))
    }

    fn restore(&self, user: &Client, job: &str) -> Result<Option<String>, String> {
        let stopped = user.run(&["stop", "--savepointPath", &self.path("savepoints"), job]);
        let info = self.finished(user, job).map_err(|error| format!("{stopped:?}\n{error}"))?;
        let savepoint = match stopped {
            Ok(answer) => path_of(&answer)?,
            Err(_) if count(&info, "Records") >= self.script.records => return Ok(None),
            Err(error) => return Err(error),
        };
        let parallelism = if self.mode.parallelism == 1 { 3 } else { 1 };
        self.finished(user, &self.submit(user, parallelism, &["-s", &savepoint])?).map(Some)
    }

    fn submit(&self, user: &Client, parallelism: u32, more: &[&str]) -> Result<String, String> {
        let sql = defining(user.command(&[&["sql", "-d"], more].concat()), &SETTINGS);
        let answer = self.sql(sql, parallelism)?;
        Ok(answer.split_whitespace().last().unwrap_or_default().to_owned())
    }

    /// Waits for a checkpoint after so many records. Returns whether the job still runs.
    fn wait_for_checkpoint(&self, user: &Client, job: &str, records: u64) -> Result<bool, String> {
        let until = |is_wanted: &dyn Fn(&str) -> bool| {
            let is_reached =
                |info: &str| is_in(info, "FINISHED") || is_in(info, "RUNNING") && is_wanted(info);
            user.until(job, self.deadline, is_reached)
        };
        let checkpoints = count(&until(&|info| count(info, "Records") >= records)?, "Checkpoints");
        Ok(is_in(&until(&|info| count(info, "Checkpoints") > checkpoints)?, "RUNNING"))
    }

    fn finished(&self, user: &Client, job: &str) -> Result<String, String> {
        user.until(job, self.deadline, |info| is_in(info, "FINISHED"))
    }
}

fn kill_workers(cluster: &mut Cluster) {
    cluster.workers.iter().for_each(|worker| worker.signal(Signal::SIGKILL));
    for worker in &mut cluster.workers {
        worker.wait();
    }
}

/// Reads a line as `weir sql` prints it for a `hash` sink, and as the golden files of NEXMark have it.
pub fn totals_of_line(line: &str) -> Option<[u64; 3]> {
    let [.., inserts, retracts, hash] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    Some([inserts.parse().ok()?, retracts.parse().ok()?, u64::from_str_radix(hash, 16).ok()?])
}

fn totals_of_info(info: &str) -> Option<[u64; 3]> {
    let total = |name: &str| info.split_once(name)?.1.split([',', '\n']).next()?.trim().parse().ok();
    Some([total("hash_inserts")?, total("hash_retracts")?, total("hash_value")?])
}
