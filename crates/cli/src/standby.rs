//! `weir standby status` and `weir standby promote`. The leader carries each promotion out, so the command
//! can be interrupted and repeated.

mod arguments;
mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{ArgMatches, Args, FromArgMatches, Subcommand};
use futures::{StreamExt, stream};
use weir_client::named::NamedJobs;
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1::{self, NamedJobPhase as Phase};

use self::arguments::{PromoteOptions, StandbyCommand};
use crate::arguments::Target;
use crate::output::{error_text, line, warning};

pub(crate) const NAME: &str = "standby";
/// Jobs that are checked or promoted at once.
const PROMOTIONS_MAX: usize = 8;
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

type Answers = BTreeMap<String, v1::PromoteJobResponse>;

pub(crate) fn command() -> clap::Command {
    StandbyCommand::augment_subcommands(Target::augment_args(clap::Command::new(NAME)))
        .mut_arg("coordinator", |address| address.global(true))
        .about("Show the copies of named jobs for a second site, or take the jobs over from them")
        .subcommand_required(true)
        .arg_required_else_help(true)
}

pub(crate) async fn run(matches: &ArgMatches) -> anyhow::Result<()> {
    let jobs = NamedJobs::connect(&Target::from_arg_matches(matches)?.coordinator).await?;
    match StandbyCommand::from_arg_matches(matches)? {
        StandbyCommand::Status { wait } => status(jobs, wait).await,
        StandbyCommand::Promote(options) => promote(jobs, &options).await,
    }
}

async fn status(mut jobs: NamedJobs, wait: Option<Duration>) -> anyhow::Result<()> {
    let clock = SystemClock::default();
    // Running jobs need not be current at the same moment.
    let (began, mut caught_up) = (clock.monotonic(), BTreeSet::new());
    loop {
        let status = jobs.standby().await?;
        let own = || status.copies.iter().filter(|copy| copy.behind_count.is_some());
        caught_up.extend(own().filter(|copy| copy.is_current).map(|copy| copy.name.clone()));
        let awaited = own().find(|copy| !caught_up.contains(&copy.name)).zip(wait);
        if awaited.is_some_and(|(_, wait)| clock.monotonic() - began < wait) {
            clock.sleep(WAIT_INTERVAL).await;
            continue;
        }
        line(&listing::status(&status));
        ensure!(status.failure.is_empty(), "the standby bucket cannot be listed: {}", status.failure);
        if let Some((copy, _)) = awaited {
            bail!("the copy of '{}' has not caught up in time", copy.name);
        }
        ensure!(status.copies.iter().all(|copy| copy.failure.is_empty()), "not every job has a working copy");
        return Ok(());
    }
}

async fn promote(mut jobs: NamedJobs, options: &PromoteOptions) -> anyhow::Result<()> {
    let mut request = v1::PromoteJobRequest {
        name: String::new(),
        dry_run: true,
        verify: options.dry_run,
        suspend: options.suspended,
        replacements: options.replace.iter().cloned().collect(),
        allow_duplicates: options.allow_duplicates,
        allow_missing: options.allow_missing,
        allow_unfenced: options.allow_unfenced,
        allow_empty: options.allow_empty,
        resume_by_timestamp: options.resume_by_timestamp,
    };
    ensure!(request.replacements.len() == options.replace.len(), "--replace names the same text twice");
    let status = jobs.standby().await?;
    ensure!(status.failure.is_empty(), "the standby bucket cannot be listed: {}", status.failure);
    let mut names = BTreeSet::from_iter(options.names.iter().cloned());
    if names.is_empty() {
        names.extend(status.copies.into_iter().map(|copy| copy.name));
    }
    ensure!(
        !names.is_empty(),
        "{} has no jobs: check that both sites name it in WEIR_STANDBY",
        status.bucket
    );
    let mut answers = ask(&jobs, names, &request).await;
    check_replacements(options, &answers)?;
    let ready = answers.iter().filter(|(_, answer)| answer.problems.is_empty() && !answer.was_here);
    let ready = BTreeSet::from_iter(ready.map(|(name, _)| name.clone()));
    if options.dry_run {
        line("Nothing was changed.");
    } else if !ready.is_empty() {
        let what = format!("{} of {} jobs to site '{}'", ready.len(), answers.len(), status.site);
        if !options.yes {
            confirm(&what)?;
        }
        line(&format!("\nMoving {what}:"));
        request.dry_run = false;
        answers.extend(ask(&jobs, ready, &request).await);
    }
    let outcomes = answers.iter().map(async |(name, answer)| {
        let is_done = answer.problems.is_empty()
            && (options.dry_run || follow(jobs.clone(), name, answer, options.timeout).await);
        (!is_done).then(|| format!("'{name}'"))
    });
    let failed = Vec::from_iter(futures::future::join_all(outcomes).await.into_iter().flatten());
    ensure!(failed.is_empty(), "refused or not started: {}", failed.join(", "));
    Ok(())
}

/// Sends the request for each job, and prints the answers. One job's failure holds up no other.
async fn ask(jobs: &NamedJobs, names: BTreeSet<String>, request: &v1::PromoteJobRequest) -> Answers {
    let asked = names.into_iter().map(async |name| {
        let answer =
            jobs.clone().promote(v1::PromoteJobRequest { name: name.clone(), ..request.clone() }).await;
        let failed =
            |error| v1::PromoteJobResponse { problems: vec![format!("{error:#}")], ..Default::default() };
        let answer = answer.unwrap_or_else(failed);
        line(&listing::promotion(&name, &answer));
        (name, answer)
    });
    stream::iter(asked).buffer_unordered(PROMOTIONS_MAX).collect().await
}

/// A mistyped replacement would leave a job with the address of the other site.
fn check_replacements(options: &PromoteOptions, answers: &Answers) -> anyhow::Result<()> {
    // A command that is repeated also has those of the jobs that are here by now.
    let has_seen_all = answers.values().all(|answer| answer.copy.is_some());
    for (old, _) in &options.replace {
        if !answers.values().any(|answer| answer.replaced.contains(old)) {
            let text = format!("--replace: no job to promote has '{old}' as a whole name or address");
            ensure!(!has_seen_all, "{text}; nothing was changed");
            warning(&text);
        }
    }
    Ok(())
}

fn confirm(what: &str) -> anyhow::Result<()> {
    ensure!(std::io::stdin().is_terminal(), "nothing was changed: pass --yes to move {what}");
    eprint!("\nMove {what}? The other site cannot go on with them. Type yes: ");
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed)?;
    ensure!(typed.trim() == "yes", "nothing was changed");
    Ok(())
}

/// Waits for the first checkpoint of a job that starts. Returns whether it does what was announced.
async fn follow(mut jobs: NamedJobs, name: &str, answer: &v1::PromoteJobResponse, timeout: Duration) -> bool {
    match jobs.wait(name, timeout, |job| job.phase() != Phase::Starting).await {
        Ok(job) => job.is_none_or(|job| {
            line(&crate::named::listing::status(&job));
            job.phase() != Phase::Failed || answer.phase == "failed"
        }),
        Err(error) => {
            warning(&error_text(&error));
            false
        }
    }
}
