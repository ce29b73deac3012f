//! `weir rules`: shows and changes the rules of a job, and tries them on old events in this process.

pub mod arguments;
mod backtest;
mod listing;

use std::path::Path;

use anyhow::{Context, anyhow};
use weir_client::rules::{History, RulesJob};
use weir_client::{connection, jobs};
use weir_core::Value;
use weir_graph::document;
use weir_graph::rules::{Mode, Rule};

use self::arguments::{JobChoice, RulesCommand};
use crate::arguments::JobFile;
use crate::job_file;
use crate::output::{line, warning};

/// `weir rules`.
pub async fn run(command: RulesCommand) -> anyhow::Result<()> {
    match command {
        RulesCommand::List(choice) => {
            let job = find(&choice).await?;
            let history = job.history(warning).await?;
            line(&listing::rules(&history.book(), job.figures.as_ref()));
            for rule in history.refused_newest() {
                line(&format!("The job has REFUSED {rule}; its log and a dead letter say why."));
            }
        }
        RulesCommand::History { job, rule } => {
            let job = find(&job).await?;
            line(&listing::history(&job.history(warning).await?, rule.as_deref(), job.figures.as_ref()));
        }
        RulesCommand::Put { job, file, shadow } => {
            let mode = shadow.then_some(Mode::Shadow);
            change(&job, |history| history.put(&read_file(&file)?, mode)).await?;
        }
        RulesCommand::Promote { job, rule } => change(&job, |history| history.promote(&rule)).await?,
        RulesCommand::Rollback { job, rule, to } => {
            change(&job, |history| history.rollback(&rule, to)).await?
        }
        RulesCommand::Off { job, rule } => change(&job, |history| history.off(&rule)).await?,
        RulesCommand::Backtest(options) => backtest::run(&options).await?,
    }
    Ok(())
}

/// The job file, unless a running job is meant.
fn file_of(choice: &JobChoice) -> Option<JobFile> {
    let (file, definitions) = (choice.job.clone().into(), choice.definitions.clone());
    Path::new(&choice.job).is_file().then_some(JobFile { file, parallelism: None, definitions })
}

/// As [`find`], with the code and the models of its functions, without which it cannot be planned.
async fn find_complete(choice: &JobChoice) -> anyhow::Result<RulesJob> {
    let Some(file) = file_of(choice) else { return find(choice).await };
    RulesJob::of(job_file::complete(&file).await?, None, choice.operator.as_deref())
}

/// The rules operator of a job file, or of a running job.
async fn find(choice: &JobChoice) -> anyhow::Result<RulesJob> {
    if let Some(file) = file_of(choice) {
        return RulesJob::of(job_file::read(&file)?, None, choice.operator.as_deref());
    }
    let running = async {
        let mut client = connection::connect(&choice.target.coordinator).await?;
        let id = jobs::find(&mut client, &choice.job).await?;
        anyhow::Ok((jobs::graph(&mut client, &id).await?, jobs::details(&mut client, &id).await?))
    };
    let (job, details) =
        running.await.with_context(|| format!("find the job '{}', which is no file", choice.job))?;
    RulesJob::of(job, Some(&details), choice.operator.as_deref())
}

/// Writes the versions that follow from the history, if they fit the job.
async fn change(
    choice: &JobChoice,
    next: impl FnOnce(&History) -> anyhow::Result<Vec<Rule>>,
) -> anyhow::Result<()> {
    let job = find_complete(choice).await?;
    let (rules, store) = job.change(&crate::engine().catalog(), warning, next).await?;
    for rule in &rules {
        let note = rule.note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
        line(&format!("Wrote {rule} ({}{note}) to '{store}'.", rule.mode.name()));
    }
    line("The job tries it on recent events first; `weir rules list` shows whether it runs.");
    Ok(())
}

/// The rules of a YAML or JSON file: one, or a list.
fn read_file(file: &Path) -> anyhow::Result<Vec<Value>> {
    let name = file.display().to_string();
    let text = std::fs::read_to_string(file).with_context(|| format!("read the rule file '{name}'"))?;
    match document::read_value(&text, &name) {
        Ok(Value::List(rules)) if rules.is_empty() => Err(anyhow!("'{name}' has no rule")),
        Ok(Value::List(rules)) => Ok(rules),
        Ok(rule) => Ok(vec![rule]),
        Err(problems) => {
            Err(anyhow!(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")))
        }
    }
}
