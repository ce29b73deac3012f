//! `weir rules backtest`: runs a job up to its rules operator over old events, with the rules to try as
//! shadows. The same operators compute the features and compare the versions, so the numbers are those that a
//! shadow would have had. None of the job's sinks is part of it.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use weir_coordinator::ConnectorCatalog;
use weir_core::{Settings, Value};
use weir_graph::limits::PARALLELISM_MAX;
use weir_graph::rules::{Mode, Rule, RuleBook};
use weir_graph::{Catalog, SubmittedJob, SubmittedOperator};
use weir_proto::v1;

use super::arguments::BacktestOptions;
use super::job::RulesJob;
use super::listing::{self, Figures};
use super::store::{FILE_SOURCE, KAFKA_SOURCE, to_present_end};
use crate::arguments::RestoreOptions;
use crate::embedded::{Cluster, ClusterOptions};
use crate::output::{line, number};
use crate::signals::Signals;

/// `weir rules backtest`.
///
/// **Errors**: there is nothing to try; a source has no end; the job is refused or fails.
pub async fn run(options: &BacktestOptions) -> anyhow::Result<()> {
    let original = RulesJob::find(&options.job).await?;
    let history = original.history().await?;
    let mut book = history.book();
    if let Some(file) = &options.file {
        let tried = history.put(&super::read_file(file)?, Some(Mode::Shadow))?;
        let deciding: Vec<Rule> = book.versions().filter(|rule| rule.mode != Mode::Shadow).cloned().collect();
        book = RuleBook::default();
        for rule in deciding.into_iter().chain(tried) {
            book.add(rule).map_err(anyhow::Error::msg)?;
        }
    }
    if book.versions().all(|rule| rule.mode != Mode::Shadow) {
        bail!("the job has no shadow: name a file with the rules to try");
    }
    let ended = run_here(&derived(&original, &book, options)?).await?;
    crate::run::print_outcome(&ended, None)?;
    line(&listing::rules(&book, Some(&Figures::of(&ended, &original.operator().uid))));
    let (late, bad) = (number(ended.late_records), number(ended.bad_records));
    line(&format!("\nRecords read: {}; late: {late}; bad: {bad}.", number(ended.source_records)));
    Ok(())
}

fn uid_of(input: &str) -> &str {
    input.split('.').next().unwrap_or_default()
}

/// The job that runs: the rules operator with the book, and all that its events come through.
fn derived(original: &RulesJob, book: &RuleBook, options: &BacktestOptions) -> anyhow::Result<SubmittedJob> {
    let find = |input: &String| original.job.operators.iter().find(|operator| operator.uid == uid_of(input));
    // A shadow that is to begin tomorrow is tried on yesterday all the same.
    let for_all_times = |rule: &Rule| Rule {
        valid_from_us: rule.valid_from_us.filter(|_| rule.mode != Mode::Shadow),
        ..rule.clone()
    };
    let mut rules = original.operator_with(book.versions().map(for_all_times).collect::<Vec<_>>().iter());
    rules.inputs.truncate(1);
    let (uid, mut operators, mut seen) = (rules.uid.clone(), vec![rules], BTreeSet::new());
    let mut next = 0;
    while let Some(inputs) = operators.get(next).map(|operator| operator.inputs.clone()) {
        operators.extend(inputs.iter().filter_map(find).filter(|above| seen.insert(&above.uid)).cloned());
        next += 1;
    }
    // Events come by first inputs. Tables that they are joined with are needed from their beginning.
    let firsts = std::iter::successors(Some(original.operator()), |operator| find(operator.inputs.first()?));
    let events = firsts.take(operators.len()).last().map(|source| source.uid.as_str());
    let is_source = |uid: &String| operators.iter().any(|it| it.uid == *uid && it.inputs.is_empty());
    if let Some((unknown, _)) = options.read.iter().find(|(uid, _)| !is_source(uid)) {
        bail!("--read: no source '{unknown}' leads to the events of '{uid}'");
    }
    for source in operators.iter_mut().filter(|operator| operator.inputs.is_empty()) {
        let times = [("start", &options.from), ("end", &options.until)].into_iter();
        let times = times.filter_map(|(field, time)| Some((field, time.as_deref()?)));
        let times: Vec<(&str, &str)> = times.filter(|_| events == Some(source.uid.as_str())).collect();
        let path = options.read.iter().find(|(uid, _)| *uid == source.uid).map(|(_, path)| path.as_str());
        read_history(source, path, &times)?;
    }
    let sink = |name: &str, kind: &str, input: String| SubmittedOperator {
        uid: format!("{uid}-backtest-{name}"),
        kind: kind.to_owned(),
        inputs: vec![input],
        ..SubmittedOperator::default()
    };
    operators.push(sink("decisions", "blackhole", uid.clone()));
    operators.extend(options.output.iter().map(|path| SubmittedOperator {
        settings: [("path".to_owned(), Value::from(path.as_str()))].into(),
        ..sink("shadow", "file_sink", format!("{uid}.shadow"))
    }));
    // No checkpoints, least of all in the directory of the job, and no error budget.
    let mut config = original.job.config.clone();
    config.retain(|key, _| key.starts_with("pipeline.") || key.starts_with("parallelism."));
    Ok(SubmittedJob { name: "backtest".to_owned(), config, operators })
}

/// Makes a source read old records and end: these files, or its own between these times.
fn read_history(
    source: &mut SubmittedOperator,
    path: Option<&str>,
    times: &[(&str, &str)],
) -> anyhow::Result<()> {
    if let Some(path) = path {
        if source.kind != FILE_SOURCE {
            source.settings.retain(|field, _| field == "schema");
            FILE_SOURCE.clone_into(&mut source.kind);
        }
        source.settings.insert("path".to_owned(), path.into());
    }
    to_present_end(source);
    let uid = &source.uid;
    if source.kind != KAFKA_SOURCE && !times.is_empty() {
        bail!("--from and --until choose records of a topic, and '{uid}' is a {}", source.kind);
    }
    source.settings.extend(times.iter().map(|(field, time)| ((*field).to_owned(), Value::from(*time))));
    let catalog = ConnectorCatalog::new(weir_connectors::registry());
    // Problems of its settings are reported when the job is submitted.
    if catalog.source(&source.kind, &Settings::new(uid, &source.settings)).is_some_and(|it| !it.is_bounded) {
        bail!("the source '{uid}' has no end: let files stand for it, with --read {uid}=PATH");
    }
    Ok(())
}

async fn run_here(job: &SubmittedJob) -> anyhow::Result<v1::JobDetails> {
    let signals = Signals::listen()?;
    let data = tempfile::Builder::new().prefix("weir-backtest-").tempdir();
    let data = data.context("make a directory for the cluster")?;
    let options = ClusterOptions { slots: PARALLELISM_MAX, ..ClusterOptions::new(data.path()) };
    let mut cluster = Cluster::start(options).await?;
    let client = cluster.client().await?;
    let restore = RestoreOptions { from_savepoint: None, allow_non_restored_state: false };
    let ended = tokio::select! {
        ended = crate::run::run_in(client, job, &restore, signals) => ended,
        error = cluster.broken() => Err(error),
    };
    let stopped = cluster.stop().await;
    ended.and_then(|ended| stopped.map(|()| ended))
}
