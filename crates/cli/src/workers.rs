//! `weir worker list`, `cordon`, `uncordon` and `drain`: which workers there are, and taking them out of
//! service. The coordinator decides and moves tasks; a drain only waits here, so it may be interrupted.

use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_core::settings::parse_duration;
use weir_proto::v1::{self, ClusterDetails, WorkerDetails, WorkerState};

use crate::arguments::Target;
use crate::client::{self, Client, refused};
use crate::output::{line, wall_ms};
use crate::table::{Align, Table};

/// Time between two looks at how far a drain is.
const PAUSE: Duration = Duration::from_millis(200);
/// Digits of a job's id that are shown.
const JOB_DIGITS: usize = 8;

/// Commands of `weir worker`. Without one a worker runs.
#[derive(Subcommand, Debug)]
pub enum WorkerCommand {
    /// Show the workers of a cluster, their slots, and why some get no tasks.
    List(Target),
    /// Place no more tasks on workers. Those that they have run on.
    Cordon(CordonOptions),
    /// Place tasks on workers again.
    Uncordon(UncordonOptions),
    /// Move all tasks away from workers, and wait until they are empty: then they can be stopped.
    Drain(DrainOptions),
}

/// Arguments of `weir worker cordon`.
#[derive(Args, Debug)]
pub struct CordonOptions {
    /// Which workers.
    #[command(flatten)]
    pub workers: UncordonOptions,
    /// Why, for other people.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub reason: String,
}

/// Arguments of `weir worker uncordon`.
#[derive(Args, Debug)]
pub struct UncordonOptions {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// Ids of workers, or enough of their beginnings.
    #[arg(required = true, value_name = "WORKER")]
    pub workers: Vec<String>,
}

/// Arguments of `weir worker drain`.
#[derive(Args, Debug)]
pub struct DrainOptions {
    /// Which workers.
    #[command(flatten)]
    pub cordon: CordonOptions,
    /// How long to wait until they are empty.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10 min")]
    pub timeout: Duration,
    /// Also when there are no slots for their jobs elsewhere: these wait for slots after a checkpoint.
    #[arg(long)]
    pub force: bool,
}

/// Runs a command.
pub async fn run(command: WorkerCommand) -> anyhow::Result<()> {
    match command {
        WorkerCommand::List(target) => {
            let mut client = client::connect(&target.coordinator).await?;
            line(&list(&cluster(&mut client).await?));
        }
        WorkerCommand::Cordon(options) => {
            let (mut client, workers) = find(&options.workers).await?;
            let order =
                v1::CordonWorkersRequest { workers, reason: options.reason, drain: false, force: false };
            let named = order.workers.join(", ");
            client.cordon_workers(order).await.map_err(|status| refused(&status))?;
            line(&format!("No more tasks are placed on {named}."));
        }
        WorkerCommand::Uncordon(options) => {
            let (mut client, workers) = find(&options).await?;
            let named = workers.join(", ");
            let order = v1::UncordonWorkersRequest { workers };
            client.uncordon_workers(order).await.map_err(|status| refused(&status))?;
            line(&format!("Tasks are placed on {named} again."));
        }
        WorkerCommand::Drain(options) => drain(options).await?,
    }
    Ok(())
}

async fn cluster(client: &mut Client) -> anyhow::Result<ClusterDetails> {
    let answer = client.get_cluster(v1::GetClusterRequest {}).await.map_err(|status| refused(&status))?;
    Ok(answer.into_inner())
}

/// Connects, and completes the ids of workers.
async fn find(options: &UncordonOptions) -> anyhow::Result<(Client, Vec<String>)> {
    let mut client = client::connect(&options.target.coordinator).await?;
    let cluster = cluster(&mut client).await?;
    let ids: Vec<&str> =
        cluster.workers.iter().chain(&cluster.absent_workers).map(|worker| worker.worker.as_str()).collect();
    let workers = options.workers.iter().map(|given| complete(given, &ids)).collect::<Result<_, _>>()?;
    Ok((client, workers))
}

/// The id that begins so; `worker-` may be left out.
fn complete(given: &str, ids: &[&str]) -> anyhow::Result<String> {
    let begins = |id: &&&str| id.starts_with(given) || id.trim_start_matches("worker-").starts_with(given);
    match ids.iter().filter(begins).collect::<Vec<_>>()[..] {
        [id] if !given.is_empty() => Ok((*id).to_owned()),
        [] => bail!("there is no worker whose id begins with '{given}'; `weir worker list` shows them"),
        _ => bail!("several workers begin with '{given}'; `weir worker list` shows them"),
    }
}

async fn drain(options: DrainOptions) -> anyhow::Result<()> {
    let (mut client, workers) = find(&options.cordon.workers).await?;
    let (reason, force) = (options.cordon.reason, options.force);
    let order = v1::CordonWorkersRequest { workers: workers.clone(), drain: true, force, reason };
    client.cordon_workers(order).await.map_err(|status| refused(&status))?;
    line(&format!("Moving tasks away from {}.", workers.join(", ")));
    let clock = SystemClock::default();
    let begun_at = clock.monotonic();
    let mut jobs_before = None;
    loop {
        match cluster(&mut client).await {
            Ok(cluster) => {
                let left = left(&workers, &cluster)?;
                if left.is_empty() {
                    line(&format!(
                        "{}: no tasks are left. Stop it, or put it back: weir worker uncordon",
                        workers.join(", ")
                    ));
                    return Ok(());
                }
                let jobs = jobs_of(&left);
                if clock.monotonic() - begun_at >= options.timeout {
                    return Err(not_empty(&left, &jobs));
                }
                if jobs_before.as_ref() != Some(&jobs) {
                    line(&format!("Waiting for {}.", counted(&jobs)));
                    jobs_before = Some(jobs);
                }
            }
            Err(error) if clock.monotonic() - begun_at >= options.timeout => return Err(error),
            // Another coordinator may lead by now. It goes on with the drain.
            Err(_) => {
                if let Ok(connected) = client::connect(&options.cordon.workers.target.coordinator).await {
                    client = connected;
                }
            }
        }
        clock.sleep(PAUSE).await;
    }
}

/// The workers that still have tasks. One that has ended has none.
///
/// **Errors**: one was put back into service.
fn left<'a>(workers: &[String], cluster: &'a ClusterDetails) -> anyhow::Result<Vec<&'a WorkerDetails>> {
    let mut left = Vec::new();
    for worker in cluster.workers.iter().filter(|worker| workers.contains(&worker.worker)) {
        match worker.state() {
            WorkerState::Drained => {}
            WorkerState::Draining => left.push(worker),
            _ => bail!("{} is not drained any more: somebody has changed that", worker.worker),
        }
    }
    Ok(left)
}

fn jobs_of(workers: &[&WorkerDetails]) -> Vec<String> {
    let mut jobs: Vec<String> = workers.iter().flat_map(|worker| worker.job_ids.clone()).collect();
    jobs.sort_unstable();
    jobs.dedup();
    jobs
}

fn counted(jobs: &[String]) -> String {
    match jobs {
        [job] => format!("job {job}"),
        jobs => format!("{} jobs", jobs.len()),
    }
}

fn not_empty(left: &[&WorkerDetails], jobs: &[String]) -> anyhow::Error {
    let workers: Vec<&str> = left.iter().map(|worker| worker.worker.as_str()).collect();
    let blocked = left.iter().map(|worker| worker.blocked_by.as_str()).find(|why| !why.is_empty());
    let why = blocked.map_or_else(
        || "'weir info JOB' shows whether its checkpoints fail".to_owned(),
        |why| format!("{why}: start another worker, or drain with --force"),
    );
    anyhow!(
        "{} still has tasks of {}: {why}. They move as soon as they can; `weir worker uncordon` puts it \
         back into service",
        workers.join(", "),
        counted(jobs)
    )
}

/// The workers as a table.
fn list(cluster: &ClusterDetails) -> String {
    let mut table = Table::new(&[
        ("WORKER", Align::Left),
        ("STATE", Align::Left),
        ("SLOTS", Align::Right),
        ("FREE", Align::Right),
        ("VERSION", Align::Left),
        ("ADDRESS", Align::Left),
        ("JOBS", Align::Left),
        ("WHY", Align::Left),
    ]);
    let absent = cluster.absent_workers.iter().map(|worker| (worker, true));
    for (worker, is_absent) in cluster.workers.iter().map(|worker| (worker, false)).chain(absent) {
        let state = worker.state().as_str_name().trim_start_matches("WORKER_STATE_").to_ascii_lowercase();
        let jobs: Vec<&str> = worker.job_ids.iter().map(|job| &job[..job.len().min(JOB_DIGITS)]).collect();
        let dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        table.row(vec![
            worker.worker.clone(),
            if is_absent { format!("{state}, gone") } else { state },
            worker.slots_total.to_string(),
            worker.slots_available.to_string(),
            dash(worker.version.clone()),
            dash(worker.data_address.clone()),
            dash(jobs.join(" ")),
            why(worker),
        ]);
    }
    format!(
        "{}\n{} slots, {} free for jobs{}",
        table.text().trim_end(),
        cluster.slots_total,
        cluster.slots_available,
        feature_level_line(cluster)
    )
}

/// With its line break before it. A leader of 0.3 tells no level.
fn feature_level_line(cluster: &ClusterDetails) -> String {
    match (cluster.feature_level.as_str(), cluster.feature_level_reason.as_str()) {
        ("", _) => String::new(),
        (level, "") => format!("\nFeature level {level}"),
        (level, reason) => format!("\nFeature level {level} ({reason})"),
    }
}

fn why(worker: &WorkerDetails) -> String {
    let mut parts = vec![worker.reason.clone()];
    if worker.cordoned_until_unix_ms > 0 {
        parts.push(format!("until {} UTC", wall_ms(worker.cordoned_until_unix_ms)));
    }
    if !worker.blocked_by.is_empty() {
        parts.push(format!("cannot be emptied: {}", worker.blocked_by));
    }
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn cluster() -> ClusterDetails {
        let worker = |id: &str, state: WorkerState| WorkerDetails {
            worker: format!("worker-{id}"),
            data_address: "127.0.0.1:7001".to_owned(),
            slots_total: 2,
            slots_available: 1,
            version: "0.1.0".to_owned(),
            state: state.into(),
            ..WorkerDetails::default()
        };
        let job_ids = vec!["0123456789abcdef0123456789abcdef".to_owned()];
        let blocked_by = "job 0123 needs 4 slots, and elsewhere 2 can be had".to_owned();
        let sick = WorkerDetails {
            reason: "lost 3 times within 10 minutes".to_owned(),
            cordoned_until_unix_ms: 1_767_225_600_000,
            ..worker("ab3", WorkerState::Cordoned)
        };
        ClusterDetails {
            workers: vec![
                worker("ab1", WorkerState::Active),
                WorkerDetails { job_ids, blocked_by, ..worker("cd2", WorkerState::Draining) },
                sick,
            ],
            absent_workers: vec![WorkerDetails {
                worker: "worker-ef4".to_owned(),
                state: WorkerState::Cordoned.into(),
                reason: "disk is replaced".to_owned(),
                ..WorkerDetails::default()
            }],
            slots_total: 6,
            slots_available: 1,
            feature_level: "0.3".to_owned(),
            feature_level_reason: "coordinator 2 has version 0.3.0: upgrade it".to_owned(),
            ..ClusterDetails::default()
        }
    }

    #[test]
    fn list_says_who_gets_no_tasks_and_why() {
        expect![[r#"
            WORKER      STATE           SLOTS  FREE  VERSION  ADDRESS         JOBS      WHY
            worker-ab1  active              2     1  0.1.0    127.0.0.1:7001  -
            worker-cd2  draining            2     1  0.1.0    127.0.0.1:7001  01234567  cannot be emptied: job 0123 needs 4 slots, and elsewhere 2 can be had
            worker-ab3  cordoned            2     1  0.1.0    127.0.0.1:7001  -         lost 3 times within 10 minutes; until 2026-01-01 00:00:00 UTC
            worker-ef4  cordoned, gone      0     0  -        -               -         disk is replaced
            6 slots, 1 free for jobs
            Feature level 0.3 (coordinator 2 has version 0.3.0: upgrade it)"#]].assert_eq(&list(&cluster()));
    }

    #[test]
    fn beginning_of_an_id_is_enough() {
        let ids = ["worker-ab1", "worker-ab2", "worker-c"];
        let complete = |given| complete(given, &ids).map_err(|error| error.to_string());
        assert_eq!((complete("ab1"), complete("worker-c")), (Ok("worker-ab1".into()), Ok("worker-c".into())));
        for (wrong, why) in [("", "several"), ("ab", "several"), ("x", "no worker")] {
            assert!(complete(wrong).expect_err("it names none").contains(why), "{wrong}");
        }
    }

    #[test]
    fn drain_waits_for_workers_that_have_tasks() {
        let cluster = cluster();
        let of = |id: &str| left(&[id.to_owned()], &cluster).map(|left| left.len()).map_err(|_| ());
        assert_eq!(
            [of("worker-cd2"), of("worker-that-has-ended"), of("worker-ab1")],
            [Ok(1), Ok(0), Err(())]
        );
        let text = not_empty(&[&cluster.workers[1]], &jobs_of(&[&cluster.workers[1]])).to_string();
        assert!(text.contains("needs 4 slots") && text.contains("--force"), "{text}");
    }
}
