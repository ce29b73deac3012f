//! The crash matrix: a job runs, a fault is injected at one moment, and its user gives an order at another.
//! The result must be that of an undisturbed run. `tests/crash.rs` tests the product like this, and
//! `tests/planted.rs` shows that planted bugs are found. Everything in a run follows from its number.
//! Differences are returned as errors.

mod fault;
mod job;
mod order;
mod store;
mod summary;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

pub use fault::Fault;
pub use job::{Job, Query, totals};
pub use order::Order;
pub use store::BrokenStore;
pub use summary::Summary;
pub use weir_launcher::limit_files;

pub use order::count;
use order::{OrderOutcome, RunUser};
pub(crate) use order::{is_in, path_of};
use weir_core::Random;
use weir_core::random::SplitMix64;

use crate::{Cluster, ClusterOptions};

/// Longest time a run may take.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(150);

/// Settings of every job of the matrix: many checkpoints in a short run.
const SETTINGS: [(&str, &str); 2] = [
    ("execution.checkpointing.interval", "200 ms"),
    ("restart-strategy.exponential-delay.initial-backoff", "50 ms"),
];

/// One run of the matrix.
#[derive(Clone, Debug)]
pub struct Run {
    /// The number that everything else follows from.
    pub number: u64,
    /// The job.
    pub job: Job,
    /// The fault.
    pub fault: Fault,
    /// Parallelism of the job.
    pub parallelism: u64,
    /// The order of the user, and when, after the submission.
    pub order: Option<(Order, Duration)>,
    /// When the fault is injected, after the submission.
    pub moment: Duration,
    /// More settings of the job.
    pub settings: Vec<(&'static str, &'static str)>,
    /// A bug that is planted in all processes.
    pub bug: Option<&'static str>,
    /// How long it may take.
    pub timeout: Duration,
}

impl Run {
    /// The run with this number. Any 81 numbers in a row contain each pair of fault and job. The rest is
    /// random.
    pub fn draw(number: u64) -> Run {
        let mut random = SplitMix64::new(number);
        let (faults, jobs) = (Fault::ALL.len() as u64, Job::ALL.len() as u64);
        let job = Job::ALL[((number + number / faults) % jobs) as usize];
        let job = if random.below(2) == 0 { job } else { job.in_parts() };
        let parallelism = 1 + random.below(4);
        let moment = |random: &mut SplitMix64| Duration::from_millis(300 + random.below(2500));
        let then = 1 + random.below(4);
        let order = match random.below(6) {
            0 => None,
            1 => Some(Order::Rescale(then)),
            2 => Some(Order::Savepoint(then)),
            3 => Some(Order::Stop(then)),
            4 => Some(Order::Cancel(Some(then))),
            _ => Some(Order::Cancel(None)),
        };
        Run {
            number,
            job,
            fault: Fault::ALL[(number % faults) as usize],
            parallelism,
            order: order.map(|order| (order, moment(&mut random))),
            moment: moment(&mut random),
            settings: Vec::new(),
            bug: None,
            timeout: RUN_TIMEOUT,
        }
    }

    /// Whether a savepoint may be in progress when the coordinator is killed.
    fn kills_coordinator_at_savepoint(&self) -> bool {
        let takes_savepoint = matches!(self.order, Some((Order::Savepoint(_) | Order::Stop(_), _)));
        let faults = [Fault::KillCoordinator, Fault::RestartCoordinatorLoseWorker, Fault::KillEverything];
        takes_savepoint && faults.contains(&self.fault)
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Run { number, job, fault, parallelism, moment, .. } = self;
        write!(
            f,
            "run {number}: {job} at parallelism {parallelism}, {fault} after {} ms",
            moment.as_millis()
        )?;
        match self.order {
            Some((order, at)) => write!(f, ", {order} after {} ms", at.as_millis()),
            None => Ok(()),
        }
    }
}

/// Plays a run to its end. Returns what the job shows about its checkpoints and restarts.
///
/// **Errors**: how the result differs from that of an undisturbed run, or that the job did not finish, and
/// its output.
pub fn play(played: &Run) -> Result<String, String> {
    let scratch = tempfile::tempdir().map_err(|error| format!("a directory for the run: {error}"))?;
    let store = (played.fault == Fault::CutStore).then(BrokenStore::start);
    let environment = played.bug.map(|bug| (weir_core::planted::VARIABLE.to_owned(), bug.to_owned()));
    let options = ClusterOptions {
        environment: environment.into_iter().collect(),
        outlives_full_disk: played.fault == Fault::FullDisk,
        memory: played.job.memory(),
        lease: played.fault.lease(),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::with(2, 2, options);
    let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    let settings = SETTINGS.iter().chain(&played.settings).map(owned);
    let user = RunUser {
        client: cluster.user(),
        run: played,
        scratch: scratch.path(),
        settings: settings.chain(store.iter().flat_map(BrokenStore::settings)).collect(),
        deadline: Instant::now() + played.timeout,
        has_retried: AtomicBool::new(false),
    };
    let job = user.submit()?;
    let left = inject_and_order(&user, &job, (&mut cluster, store.as_ref()))?;
    let info = user.check_outcome(&job, left)?;
    let lines = info.lines().filter(|line| line.starts_with("Checkpoints") || line.starts_with("Restarts"));
    let words = lines.map(|line| line.split(';').next().unwrap_or(line));
    let words = words.flat_map(str::split_whitespace).collect::<Vec<_>>();
    Ok(words.join(" "))
}

/// Injects the fault while the user gives the order.
fn inject_and_order(
    user: &RunUser<'_>,
    job: &str,
    (cluster, store): (&mut Cluster, Option<&BrokenStore>),
) -> Result<OrderOutcome, String> {
    let (run, mut random) = (user.run, SplitMix64::new(!user.run.number));
    let order_at = run.order.map_or(Duration::ZERO, |(_, at)| at);
    if run.fault == Fault::RestartCoordinator {
        // First the fault: an order of the user would change the tasks that are checked.
        std::thread::sleep(run.moment);
        check_unnoticed(user, job, || run.fault.inject(cluster, store, &mut random))?;
        return user.give_order(job);
    }
    std::thread::scope(|scope| {
        let ordering = scope.spawn(|| {
            std::thread::sleep(order_at);
            user.give_order(job)
        });
        std::thread::sleep(run.moment);
        run.fault.inject(cluster, store, &mut random);
        ordering.join().unwrap_or_else(|_| Err("the user panicked".to_owned()))
    })
}

/// Checks that no task notices the fault: the job does not restart, nothing is restored, and the next
/// checkpoint completes.
fn check_unnoticed(user: &RunUser<'_>, job: &str, fault: impl FnOnce()) -> Result<(), String> {
    let is_over = |info: &str| is_in(info, "FINISHED");
    let has_checkpoint = |info: &str| is_in(info, "RUNNING") && count(info, "Checkpoints") > 0;
    let before = user.client.until(job, user.deadline, |info| is_over(info) || has_checkpoint(info))?;
    fault();
    if is_over(&before) {
        return Ok(());
    }
    let goes_on =
        |info: &str| is_in(info, "RUNNING") && count(info, "Checkpoints") > count(&before, "Checkpoints");
    let after = user.client.until(job, user.deadline, |info| is_over(info) || goes_on(info))?;
    let attempt = |info: &str| [count(info, "Restarts"), count(info, "Restored   from checkpoint")];
    if attempt(&after) == attempt(&before) {
        Ok(())
    } else {
        Err(format!("tasks have restarted:\n{before}\n{after}"))
    }
}
