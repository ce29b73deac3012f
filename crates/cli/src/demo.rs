//! `weir demo`: a coordinator and two workers as processes, trucks on a map, a killed worker, and a verdict.
//! It is an ordinary client of that cluster, and the binary holds its jobs and data.

mod processes;
mod proof;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use weir_client::{documents, jobs, submission};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1;
use weir_sql::Step;

use self::processes::Processes;
use crate::client::{self, Client};
use crate::output::{line, number};
use crate::signals::Signals;

const TRUCK_JOB: &str = include_str!("../../../examples/truck-tracking/live.yaml");
const TRIP_SCRIPT: &str = include_str!("../../../examples/truck-tracking/trips.sql");
/// The event time that the script covers. Its fleet is smaller, so that it has about as many reports.
const TRIP_DRIVE_S: u32 = 20 * 3600;
const TRUCKS_PER_TRIP_TRUCK: u32 = 10;
/// The event time that the checked job covers, and that of the job which follows on a terminal.
const DRIVE_S: u32 = 2 * 3600;
const LONG_DRIVE: &str = "30 d";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the killed worker stays away, so that people see the other one take over.
const WORKER_AWAY: Duration = Duration::from_secs(3);

/// Arguments of `weir demo`.
#[derive(Args, Debug)]
pub struct DemoOptions {
    /// Address for the web UI, on this machine. Default: 127.0.0.1:8081, or a free port if that is taken.
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<SocketAddr>,
    /// How many trucks drive.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    pub trucks: u32,
    /// How long they drive until the verdict, if the machine keeps up.
    #[arg(long, value_name = "N", default_value_t = 40)]
    #[arg(value_parser = clap::value_parser!(u32).range(5..=7200))]
    pub seconds: u32,
    /// Do not open a browser.
    #[arg(long)]
    pub no_browser: bool,
}

/// `weir demo`.
///
/// **Errors**: a result that differs from what it must be, or a signal before the verdict.
pub(crate) async fn run(options: DemoOptions) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    let directory = tempfile::Builder::new().prefix("weir-demo-").tempdir().context("make a directory")?;
    let mut processes = Processes::new(directory.path());
    let shown = signals.unless("the demo", show(&options, &mut processes, directory.path())).await;
    if matches!(shown, Ok(Ok(()))) && std::io::stdout().is_terminal() {
        line(&format!("\nThe trucks drive on at {}. Ctrl-C ends the cluster.", processes.ui));
        signals.next().await;
    }
    processes.end().await;
    match shown? {
        Err(error) => {
            Err(error
                .context(format!("the demo has failed; its files are in {}", directory.keep().display())))
        }
        Ok(()) => Ok(()),
    }
}

fn say(text: &str) {
    line(&format!("\n==> {text}"));
}

async fn show(options: &DemoOptions, processes: &mut Processes, directory: &Path) -> anyhow::Result<()> {
    say("Starting a coordinator and two workers");
    processes.start(options.http).await?;
    let (address, output) = (processes.address.clone(), directory.join("trucks"));
    let drive = |output: &Path, more: (&'static str, String)| {
        let speedup = (f64::from(DRIVE_S) / f64::from(options.seconds)).to_string();
        vec![
            ("output", output.display().to_string()),
            ("trucks", options.trucks.to_string()),
            ("speedup", speedup),
            more,
        ]
    };
    let mut parameters = drive(&output, ("duration", format!("{DRIVE_S} s")));
    parameters.push(("truth", output.join(proof::TRUTH).display().to_string()));
    let job_id = submit(&address, TRUCK_JOB, parameters).await?;
    let page = format!("{}#/jobs/{job_id}/map", processes.ui);
    say(&format!(
        "{} trucks drive for two hours, in {} seconds. Watch them at",
        number(options.trucks.into()),
        options.seconds
    ));
    line(&format!("\n    {page}"));
    let trips_output = directory.join("trips");
    let trips_id = start_trips(options, processes, &trips_output).await?;
    if !options.no_browser {
        open_browser(&page);
    }
    let mut client = client::connect(&address).await?;
    kill_a_worker(&mut client, processes, &job_id, Duration::from_secs(options.seconds.into()) / 3).await?;
    let job = finished(&mut client, &job_id).await?;
    say("What the job went through");
    line(crate::events::last(&job.timeline.clone().unwrap_or_default()).trim());
    ensure!(job.restart_count > 0, "the job has ended before it missed the worker: give more --seconds");
    say("The results, compared with what the generated fleet knows");
    let mut is_right = proof::check_trucks(&output)?;
    finished(&mut client, &trips_id).await?;
    is_right &= proof::check_trips(&trips_output)?;
    if std::io::stdout().is_terminal() {
        submit(
            &address,
            TRUCK_JOB,
            drive(&directory.join("more-trucks"), ("duration", LONG_DRIVE.to_owned())),
        )
        .await?;
    }
    say("Four queries over 139,098 real position reports, compared with results computed elsewhere");
    is_right &= proof::check_positions(&mut client, &address, directory).await?;
    ensure!(is_right, "some results differ from what they must be");
    say("Verdict: trackers failed and a worker was killed; nothing lost, nothing doubled.");
    Ok(())
}

/// Submits the script of trips and mileage, and says where to watch it.
async fn start_trips(options: &DemoOptions, processes: &Processes, output: &Path) -> anyhow::Result<String> {
    let trucks = options.trucks / TRUCKS_PER_TRIP_TRUCK;
    let parameters = [
        ("output", output.display().to_string().replace('\'', "''")),
        ("trucks", trucks.to_string()),
        ("speedup", (f64::from(TRIP_DRIVE_S) / f64::from(options.seconds)).to_string()),
    ];
    let given = with_parallelism(parameters.into());
    let planning = tokio::task::spawn_blocking(move || {
        crate::engine().local_session().prepare(TRIP_SCRIPT, &given, &crate::engine().local_catalog())
    });
    let steps =
        planning.await?.map_err(|problems| anyhow!("the script of trips is refused: {problems:?}"))?;
    let Some(Step::Insert(prepared)) = steps.into_iter().last() else { bail!("the script starts no job") };
    let job_id =
        submission::submit(&processes.address, submission::request(&prepared.job, None)?).await?.1.job_id;
    if let Some(script) = prepared.script() {
        documents::attach(&processes.address, &job_id, documents::of_script(script)).await;
    }
    say(&format!(
        "{} others drive for 20 hours, with outages, wrong clocks and a night. Their trips are at",
        number(trucks.into())
    ));
    line(&format!("\n    {}#/jobs/{job_id}/live/shown_trips", processes.ui));
    Ok(job_id)
}

/// Kills a worker of the job, once that has a checkpoint and has run for a while.
async fn kill_a_worker(
    client: &mut Client,
    processes: &mut Processes,
    job_id: &str,
    after: Duration,
) -> anyhow::Result<()> {
    let clock = SystemClock::default();
    let began = clock.monotonic();
    let worker = loop {
        let job = jobs::details(client, job_id).await?;
        if job.summary.as_ref().is_some_and(|summary| jobs::is_terminal(summary.state())) {
            return Ok(());
        }
        let has_checkpoint = job.checkpoints.is_some_and(|overview| overview.completed_count > 0);
        let subtask = job.vertices.into_iter().flat_map(|vertex| vertex.subtasks).next();
        if let Some(subtask) = subtask.filter(|_| has_checkpoint && clock.monotonic() - began >= after) {
            break subtask.worker;
        }
        clock.sleep(POLL_INTERVAL).await;
    };
    say(&format!("Killing {worker} with SIGKILL. The other one takes over from the last checkpoint"));
    processes.kill_worker(&worker).await?;
    clock.sleep(WORKER_AWAY).await;
    processes.start_worker().await
}

fn with_parallelism(parameters: Vec<(&str, String)>) -> BTreeMap<String, String> {
    let mut given: BTreeMap<_, _> =
        parameters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    given.insert("parallelism.default".to_owned(), "2".to_owned());
    given
}

async fn submit(address: &str, text: &str, parameters: Vec<(&str, String)>) -> anyhow::Result<String> {
    let given = with_parallelism(parameters);
    let job = weir::document::read(text, &given, "the demo")
        .map_err(|problems| submission::RefusedJob { problems })?
        .job;
    let job_id = submission::submit(address, submission::request(&job, None)?).await?.1.job_id;
    let document = documents::of_job_file(text.to_owned(), given);
    documents::attach(address, &job_id, document).await;
    Ok(job_id)
}

async fn finished(client: &mut Client, job_id: &str) -> anyhow::Result<v1::JobDetails> {
    let job = jobs::wait(client, job_id).await?;
    if job.summary.as_ref().is_none_or(|summary| summary.state() != v1::JobState::Finished) {
        bail!("a job has not finished:\n{}", crate::report::info(&job));
    }
    Ok(job)
}

/// Does nothing without a display, or without a program for it: the address is printed.
fn open_browser(page: &str) {
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some_and(|of| !of.is_empty()));
    if has_display {
        let _ = tokio::process::Command::new("xdg-open")
            .arg(page)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
}
