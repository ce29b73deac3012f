//! Derives the job that tries rules on old events. None of the original's sinks is part of it.

use std::collections::BTreeSet;

use anyhow::bail;
use weir_core::{Settings, Value};
use weir_graph::bad_records::SHARE_OF_REPLAYS;
use weir_graph::config::BUDGET_SHARE;
use weir_graph::rules::{Mode, Rule, RuleBook};
use weir_graph::{Catalog, SubmittedJob, SubmittedOperator};

use super::job::RulesJob;
use super::store::{FILE_SOURCE, KAFKA_SOURCE, to_present_end};

/// The old events, and what is kept of the result.
#[derive(Clone, Debug, Default)]
pub struct Backtest {
    /// The time from which the topic of the events is read.
    pub from: Option<String>,
    /// The time until which it is read.
    pub until: Option<String>,
    /// Files that stand for sources: uid and path.
    pub read: Vec<(String, String)>,
    /// A file for what the shadows decide.
    pub output: Option<String>,
}

pub(super) fn uid_of(input: &str) -> &str {
    input.split('.').next().unwrap_or_default()
}

/// The job that runs: the rules operator with the book, and all that its events come through.
pub fn backtest_job(
    original: &RulesJob,
    book: &RuleBook,
    options: &Backtest,
    catalog: &dyn Catalog,
) -> anyhow::Result<SubmittedJob> {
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
        read_history(source, path, &times, catalog)?;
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
    // No checkpoints, least of all in the directory of the job, and not its error budget.
    let mut config = original.job.config.clone();
    config.retain(|key, _| key.starts_with("pipeline.") || key.starts_with("parallelism."));
    // The history has the bad records that the job has passed, and the report counts them.
    config.insert(BUDGET_SHARE.to_owned(), SHARE_OF_REPLAYS.into());
    Ok(SubmittedJob { name: "backtest".to_owned(), config, operators })
}

/// Makes a source read old records and end: these files, or its own between these times.
fn read_history(
    source: &mut SubmittedOperator,
    path: Option<&str>,
    times: &[(&str, &str)],
    catalog: &dyn Catalog,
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
    // Problems of its settings are reported when the job is submitted.
    if catalog.source(&source.kind, &Settings::new(uid, &source.settings)).is_some_and(|it| !it.is_bounded) {
        bail!("the source '{uid}' has no end: let files stand for it, with --read {uid}=PATH");
    }
    Ok(())
}
