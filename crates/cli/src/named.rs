//! `weir apply`, `history`, `rollback`, `reread`, `suspend`, `resume` and `delete`. The leader carries each
//! order out; these commands only watch it, and can be interrupted at any time.

mod arguments;
pub(crate) mod declared;
pub(crate) mod listing;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::{ArgMatches, FromArgMatches, Subcommand};
use weir_client::jobs::absolute_directory;
use weir_client::named::NamedJobs;
use weir_graph::config::REWIND_WATERMARK;
use weir_proto::convert::job_to_proto;
use weir_proto::v1::{self, ApplyOutcome, NamedJobPhase as Phase};

use self::arguments::{ApplyOptions, Change, Named, NamedCommand, RereadOptions, RollbackOptions};
use self::declared::Places;
use self::watch::{cause, follow_reread, follow_revision, is_settled, show_end};
use crate::arguments::JobOptions;
use crate::output::{line, warning};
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
        NamedCommand::Rollback(options) => rollback(connect(&options.job).await?, options).await,
        NamedCommand::Reread(options) => reread(connect(&options.job).await?, options).await,
        NamedCommand::Suspend { job, wait } => {
            let mut jobs = connect(&job).await?;
            jobs.suspend(&job.name).await?;
            show_end(&mut jobs, &job.name, &wait, is_settled).await
        }
        NamedCommand::Resume { job, wait } => {
            let mut jobs = connect(&job).await?;
            let revision = jobs.resume(&job.name).await?.target_revision;
            follow_revision(&mut jobs, (&job.name, revision), &wait, is_settled).await
        }
        NamedCommand::Delete { job, purge, wait } => {
            let mut jobs = connect(&job).await?;
            jobs.delete(v1::DeleteJobRequest { name: job.name.clone(), purge, owner: None }).await?;
            let is_done = |phase| is_settled(phase) && !(purge && phase == Phase::Deleted);
            show_end(&mut jobs, &job.name, &wait, is_done).await
        }
    }
}

/// `weir cancel --rebuild`.
pub(crate) async fn cancel_rebuild(options: &JobOptions) -> anyhow::Result<()> {
    let mut jobs = NamedJobs::connect(&options.target.coordinator).await?;
    let name = &options.job;
    // The leader takes the order in any case, since it may be a repeated one.
    if jobs.get(name).await?.is_some_and(|job| job.rebuild.is_none()) {
        bail!("'{name}' has no rebuild, rewind or reread under way: `weir history {name}` shows what runs");
    }
    let job = jobs.cancel_rebuild(name).await?;
    line(&format!("'{}' goes on as it was, with revision {}.", job.name, job.target_revision));
    Ok(())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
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
        from_now_on: options.change.from_now_on,
        fresh: options.fresh,
        restore_path: options
            .from_savepoint
            .as_deref()
            .map(absolute_directory)
            .transpose()?
            .unwrap_or_default(),
        retry: options.retry,
        probation_ms: options.probation.map(millis),
        rebuild: options.rebuild,
        since_unix_ms: options.replay.since,
        keep_rows: options.replay.keep_rows,
        keep_cut_ms: options.keep_cut.map(millis),
        ..Default::default()
    };
    let mut jobs = NamedJobs::connect(&options.target.coordinator).await?;
    let answer = jobs.apply(request).await?;
    conclude(&mut jobs, (&job.name, answer), &options.change, &places).await
}

async fn rollback(mut jobs: NamedJobs, options: RollbackOptions) -> anyhow::Result<()> {
    let RollbackOptions { job, to, rewind, allow_duplicates, rebuild, replay, change } = options;
    let request = v1::RollbackJobRequest {
        name: job.name.clone(),
        revision: to.unwrap_or(0),
        dry_run: change.dry_run,
        discard: change.discard.clone(),
        from_now_on: change.from_now_on,
        rewind,
        allow_duplicates,
        rebuild,
        since_unix_ms: replay.since,
        keep_rows: replay.keep_rows,
        ..Default::default()
    };
    let mut answer = jobs.rollback(request).await?;
    // Only an apply can start without state.
    answer.ways.retain(|way| way.field != "fresh");
    conclude(&mut jobs, (&job.name, answer), &change, &Places::default()).await
}

async fn reread(mut jobs: NamedJobs, options: RereadOptions) -> anyhow::Result<()> {
    let RereadOptions { job, table, dry_run, replay, wait } = options;
    let subject = format!("Table '{table}' of '{}'", job.name);
    let request = v1::RereadTableRequest {
        name: job.name,
        table,
        dry_run,
        since_unix_ms: replay.since,
        keep_rows: replay.keep_rows,
    };
    let answer = jobs.reread(request).await?;
    print_findings(&answer, &Places::default());
    if !matches!(answer.outcome(), ApplyOutcome::Applied | ApplyOutcome::Unchanged) {
        return Err(refusal(&answer, &Places::default()));
    }
    if dry_run {
        line(&format!("{subject} can be read again. Nothing was changed."));
        return Ok(());
    }
    line(&format!("{subject} is being read again."));
    follow_reread(&mut jobs, &answer.job.context("the coordinator's answer lacks the job")?, &wait).await
}

fn print_findings(answer: &v1::ApplyJobResponse, places: &Places) {
    let place = places.of_operators();
    check::print_verdicts(&answer.verdicts, place.as_ref().map(|place| place as &dyn Fn(&str) -> String));
    answer.warnings.iter().for_each(|found| warning(&format!("Risk: {}", places.show(found))));
    if !answer.one_way.is_empty() {
        warning(&format!("One-way: no rollback after its first checkpoint, since {}.", answer.one_way));
    }
}

fn refusal(answer: &v1::ApplyJobResponse, places: &Places) -> anyhow::Error {
    let problems = places.refusal(&answer.problems);
    if answer.ways.is_empty() { problems } else { anyhow!("{problems}\n\n{}", listing::ways(&answer.ways)) }
}

/// Prints the answer to an apply or a rollback, and follows its revision.
async fn conclude(
    jobs: &mut NamedJobs,
    (name, answer): (&str, v1::ApplyJobResponse),
    change: &Change,
    places: &Places,
) -> anyhow::Result<()> {
    print_findings(&answer, places);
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
        _ => return Err(refusal(&answer, places)),
    }
    if change.dry_run {
        return Ok(());
    }
    let is_done = |phase| is_settled(phase) && !(change.until_stable && phase == Phase::Probation);
    follow_revision(jobs, (name, number), &change.wait, is_done).await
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
