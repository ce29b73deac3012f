//! `weir rules backtest`: runs a job up to its rules operator over old events, with the rules to try as
//! shadows. The same operators compute the features and compare the versions, so the numbers are those that a
//! shadow would have had. None of the job's sinks is part of it.

use anyhow::{Context, bail};
use weir_client::rules::{Backtest, Figures, Labelled, backtest_job};
use weir_graph::SubmittedJob;
use weir_graph::call::{FUNCTION, has_function, provider_of};
use weir_graph::limits::PARALLELISM_MAX;
use weir_graph::rules::{Mode, Rule, RuleBook};
use weir_proto::v1;

use super::arguments::BacktestOptions;
use super::listing;
use crate::arguments::RestoreOptions;
use crate::embedded::ClusterOptions;
use crate::output::{line, number, warning};
use crate::signals::Signals;

/// `weir rules backtest`.
///
/// **Errors**: there is nothing to try; a source has no end; the job is refused or fails.
pub async fn run(options: &BacktestOptions) -> anyhow::Result<()> {
    let label = options.label.as_deref();
    let original = super::find_complete(&options.job).await?;
    let history = original.history(warning).await?;
    let mut book = history.book();
    if let Some(file) = &options.file {
        let tried = history.put(&super::read_file(file)?, Some(Mode::Shadow))?;
        let deciding: Vec<Rule> = book.versions().filter(|rule| rule.mode != Mode::Shadow).cloned().collect();
        book = RuleBook::default();
        for rule in deciding.into_iter().chain(tried) {
            book.add(rule).map_err(anyhow::Error::msg)?;
        }
    }
    if label.is_none() && book.versions().all(|rule| rule.mode != Mode::Shadow) {
        bail!("the job has no shadow: name a file with the rules to try");
    }
    let BacktestOptions { from, until, read, output, .. } = options;
    let old =
        Backtest { from: from.clone(), until: until.clone(), read: read.clone(), output: output.clone() };
    let mut job = backtest_job(&original, &book, &old, &crate::engine().catalog())?;
    if super::file_of(&options.job).is_none() {
        refuse_python(&job)?;
    }
    let decisions = crate::scratch::directory("weir-labels-");
    let decisions = decisions.context("make a directory for the decisions")?;
    let add_label =
        |label| Labelled::add_to(&mut job, &book, label, decisions.path(), &crate::engine().catalog());
    let labelled = label.map(add_label).transpose()?;
    let ended = run_here(&job).await?;
    crate::run::print_outcome(&ended, None)?;
    line(&listing::rules(&book, Some(&Figures::of(&ended, &original.operator().uid))));
    if let Some(labelled) = labelled {
        let (active, promoted) = labelled.accuracy()?;
        line(&listing::accuracy(&book, &active, promoted.as_ref()));
    }
    let (late, bad) = (number(ended.late_records), number(ended.bad_records));
    line(&format!("\nRecords read: {}; late: {late}; bad: {bad}.", number(ended.source_records)));
    Ok(())
}

/// The code in a running job is that of whoever has submitted it, and must not run on another's machine.
fn refuse_python(job: &SubmittedJob) -> anyhow::Result<()> {
    for operator in job.operators.iter().filter(|operator| has_function(&operator.kind)) {
        if operator.settings.get(FUNCTION).and_then(|function| function.as_map()).map(provider_of)
            == Some("python")
        {
            let uid = &operator.uid;
            bail!(
                "'{uid}' calls Python, and no code from a cluster runs on this machine: name the job's file"
            );
        }
    }
    Ok(())
}

async fn run_here(job: &SubmittedJob) -> anyhow::Result<v1::JobDetails> {
    let signals = Signals::listen()?;
    let data = crate::scratch::directory("weir-backtest-");
    let data = data.context("make a directory for the cluster")?;
    let options = ClusterOptions { slots: PARALLELISM_MAX, ..ClusterOptions::new(data.path()) };
    let mut cluster = crate::engine().clone().without_exports().start(options).await?;
    let client = cluster.client().await?;
    let restore = RestoreOptions { from_savepoint: None, allow_non_restored_state: false };
    let ended = tokio::select! {
        ended = crate::run::run_in(client, job, &restore, signals) => ended,
        error = cluster.broken() => Err(error),
    };
    let stopped = cluster.stop().await;
    ended.and_then(|ended| stopped.map(|()| ended))
}
