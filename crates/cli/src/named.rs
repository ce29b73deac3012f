//! `weir apply`, `history`, `rollback`, `suspend`, `resume` and `delete`. The leader carries each order out;
//! these commands only watch it, and can be interrupted at any time.

mod arguments;
pub(crate) mod declared;
pub(crate) mod listing;

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use clap::{ArgMatches, FromArgMatches, Subcommand};
use weir_client::jobs::absolute_directory;
use weir_client::named::NamedJobs;
use weir_graph::config::REWIND_WATERMARK;
use weir_proto::convert::job_to_proto;
use weir_proto::v1::{self, ApplyOutcome, NamedJobPhase as Phase, RevisionStatus};

use self::arguments::{ApplyOptions, Change, Named, NamedCommand, Wait};
use self::declared::Places;
use crate::output::{duration_ms, line, warning};
use crate::{check, rewind};

pub(crate) fn commands() -> Vec<clap::Command> {
    let all = NamedCommand::augment_subcommands(clap::Command::new("weir"));
    // Their own places in the manual page would mix them with the first of the others.
    all.get_subcommands().map(|command| command.clone().display_order(None)).collect()
}

pub(crate) fn has_command(name: &str) -> bool {
    NamedCommand::has_subcommand(name)
}

pub(crate) async fn run(matches: &ArgMatches) -> anyhow::Result<()> {
    let connect = async |job: &Named| NamedJobs::connect(&job.target.coordinator).await;
    match NamedCommand::from_arg_matches(matches)? {
        NamedCommand::Apply(options) => apply(options, rewind::is_given(matches)).await,
        NamedCommand::History { job, revision } => history(connect(&job).await?, &job.name, revision).await,
        NamedCommand::Rollback { job, to, change } => {
            let request = v1::RollbackJobRequest {
                name: job.name.clone(),
                revision: to.unwrap_or(0),
                dry_run: change.dry_run,
                discard: change.discard.clone(),
                ..Default::default()
            };
            let mut jobs = connect(&job).await?;
            let answer = jobs.rollback(request).await?;
            conclude(&mut jobs, (&job.name, answer), &change, &Places::default()).await
        }
        NamedCommand::Suspend { job, wait } => {
            let mut jobs = connect(&job).await?;
            jobs.suspend(&job.name).await?;
            show_end(&mut jobs, &job.name, &wait, is_settled).await
        }
        NamedCommand::Resume { job, wait } => {
            let mut jobs = connect(&job).await?;
            let revision = jobs.resume(&job.name).await?.target_revision;
            follow(&mut jobs, (&job.name, revision), &wait, is_settled).await
        }
        NamedCommand::Delete { job, purge, wait } => {
            let mut jobs = connect(&job).await?;
            jobs.delete(v1::DeleteJobRequest { name: job.name.clone(), purge, owner: None }).await?;
            let is_done = |phase| is_settled(phase) && !(purge && phase == Phase::Deleted);
            show_end(&mut jobs, &job.name, &wait, is_done).await
        }
    }
}

fn is_settled(phase: Phase) -> bool {
    !matches!(phase, Phase::Checking | Phase::Cutting | Phase::Starting)
}

async fn apply(options: ApplyOptions, rewinds: bool) -> anyhow::Result<()> {
    let (mut job, document, places) = declared::read(&options).await?;
    if rewinds {
        // Not among the parameters of the document, which later revisions are edited from.
        job.config.insert(REWIND_WATERMARK.to_owned(), "true".into());
    }
    let request = v1::ApplyJobRequest {
        name: job.name.clone(),
        document: Some(document),
        job: Some(job_to_proto(&job)),
        dry_run: options.change.dry_run,
        discard: options.change.discard.clone(),
        fresh: options.fresh,
        restore_path: options
            .from_savepoint
            .as_deref()
            .map(absolute_directory)
            .transpose()?
            .unwrap_or_default(),
        retry: options.retry,
        probation_ms: options.probation.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        ..Default::default()
    };
    let mut jobs = NamedJobs::connect(&options.target.coordinator).await?;
    let answer = jobs.apply(request).await?;
    conclude(&mut jobs, (&job.name, answer), &options.change, &places).await
}

/// Prints the answer to an apply or a rollback, and follows its revision.
async fn conclude(
    jobs: &mut NamedJobs,
    (name, answer): (&str, v1::ApplyJobResponse),
    change: &Change,
    places: &Places,
) -> anyhow::Result<()> {
    let place = places.of_operators();
    check::print_verdicts(&answer.verdicts, place.as_ref().map(|place| place as &dyn Fn(&str) -> String));
    answer.warnings.iter().for_each(|found| warning(&format!("Risk: {}", places.show(found))));
    if !answer.one_way.is_empty() {
        warning(&format!("One-way: no rollback after its first checkpoint, since {}.", answer.one_way));
    }
    let number = answer.revision;
    match answer.outcome() {
        ApplyOutcome::Applied if change.dry_run => {
            line(&format!("This would be revision {number} of '{name}'. Nothing was changed."));
        }
        ApplyOutcome::Applied => line(&format!("Revision {number} of '{name}' is accepted.")),
        ApplyOutcome::Unchanged => line(&format!("'{name}' is unchanged.")),
        ApplyOutcome::FailedBefore => {
            let why = answer.job.as_ref().map(|job| cause(job, number)).unwrap_or_default();
            bail!("this is revision {number} of '{name}', which has failed; --retry tries it again: {why}");
        }
        _ => return Err(places.refusal(&answer.problems)),
    }
    if change.dry_run {
        return Ok(());
    }
    let is_done = |phase| is_settled(phase) && !(change.until_stable && phase == Phase::Probation);
    follow(jobs, (name, number), &change.wait, is_done).await
}

fn revision(job: &v1::NamedJob, number: u32) -> v1::Revision {
    job.revisions.iter().find(|revision| revision.number == number).cloned().unwrap_or_default()
}

fn cause(job: &v1::NamedJob, number: u32) -> String {
    Some(revision(job, number).failure).filter(|why| !why.is_empty()).unwrap_or_else(|| job.alarm.clone())
}

/// **Errors**: the revision has failed, or another has taken its place.
async fn follow(
    jobs: &mut NamedJobs,
    (name, number): (&str, u32),
    wait: &Wait,
    is_done: impl Fn(Phase) -> bool,
) -> anyhow::Result<()> {
    if wait.detached {
        return Ok(());
    }
    let mut told = String::new();
    let has_failed = |job: &v1::NamedJob| {
        let is_failed = revision(job, number).status() == RevisionStatus::Failed && !job.alarm.is_empty();
        is_failed || job.phase() == Phase::Failed
    };
    let look = |job: &v1::NamedJob| {
        let is_over = match job.target_revision == number {
            true => is_done(job.phase()) || has_failed(job),
            false => is_settled(job.phase()),
        };
        let text = format!("  revision {}: {}", job.target_revision, listing::phase(job));
        if !is_over && text != told {
            line(&text);
            told = text;
        }
        is_over
    };
    let job = jobs.wait(name, wait.timeout, look).await?.with_context(|| format!("'{name}' was purged"))?;
    if has_failed(&job) {
        bail!("{}", job.alarm);
    } else if job.target_revision != number {
        bail!("revision {} has taken the place of revision {number}", job.target_revision);
    }
    let pause = match revision(&job, number).pause_ms {
        pause_ms @ 1.. if !told.is_empty() => format!(" after a pause of {}", duration_ms(pause_ms)),
        _ => String::new(),
    };
    line(&match job.phase() {
        Phase::Running => format!("Revision {number} runs{pause}, as job {}.", job.job_id),
        Phase::Probation => format!("Revision {number} runs on probation{pause}, as job {}.", job.job_id),
        _ => listing::status(&job),
    });
    Ok(())
}

async fn show_end(
    jobs: &mut NamedJobs,
    name: &str,
    wait: &Wait,
    is_done: impl Fn(Phase) -> bool,
) -> anyhow::Result<()> {
    let job = jobs.wait(name, wait.timeout, |job| wait.detached || is_done(job.phase())).await?;
    line(&job.as_ref().map_or_else(|| format!("'{name}' is removed with its state."), listing::status));
    Ok(())
}

async fn history(mut jobs: NamedJobs, name: &str, revision: Option<u32>) -> anyhow::Result<()> {
    let text = match revision {
        Some(revision) => {
            let v1::JobDocument { text, parameters, .. } = jobs.document(name, revision).await?;
            // Beside the text, which can then go into a file.
            BTreeMap::from_iter(parameters)
                .iter()
                .for_each(|(name, value)| warning(&format!("-D {name}={value}")));
            text
        }
        None => {
            let missing =
                || format!("there is no named job '{name}'; `weir list` shows those that were applied");
            listing::history(&jobs.get(name).await?.with_context(missing)?)
        }
    };
    line(&text);
    Ok(())
}
