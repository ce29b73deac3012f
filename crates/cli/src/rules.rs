//! `weir rules`: shows and changes the rules of a job. The topic or directory that the job reads them from is
//! their only store, and it only grows: every change, also a rollback, is a new version written there.
//!
//! ```text
//! job       a job file or a running job -> its rules operator, and whether rules fit it
//! store     the topic or directory: reads all versions, appends new ones
//! history   all versions -> which ones count, and which one a command writes (pure)
//! listing   the output (pure)
//! backtest  runs the job up to its rules over old events, in this process
//! ```

pub mod arguments;
mod backtest;
mod history;
mod job;
mod listing;
mod store;

use std::path::Path;

use anyhow::{Context, anyhow};
use weir_core::Value;
use weir_graph::document;
use weir_graph::rules::{Mode, Rule};

use self::arguments::{JobChoice, RulesCommand};
use self::history::History;
use self::job::RulesJob;
use self::store::Store;
use crate::output::line;

/// `weir rules`.
pub async fn run(command: RulesCommand) -> anyhow::Result<()> {
    match command {
        RulesCommand::List(choice) => {
            let job = RulesJob::find(&choice).await?;
            let history = job.history().await?;
            line(&listing::rules(&history.book(), job.figures.as_ref()));
            for rule in history.refused_newest() {
                line(&format!("The job has REFUSED {rule}; its log and a dead letter say why."));
            }
        }
        RulesCommand::History { job, rule } => {
            let job = RulesJob::find(&job).await?;
            line(&listing::history(&job.history().await?, rule.as_deref(), job.figures.as_ref()));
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

/// Writes the versions that follow from the history, if they fit the job.
async fn change(
    choice: &JobChoice,
    next: impl FnOnce(&History) -> anyhow::Result<Vec<Rule>>,
) -> anyhow::Result<()> {
    let job = RulesJob::find(choice).await?;
    let store = Store::of(&job.job, job.operator())?.with_context(|| {
        format!("'{}' has no second input by which rules could come (docs/jobs/rules.md)", job.operator().uid)
    })?;
    // Before the history is read, so that no other command takes the same version meanwhile.
    let writer = store.writer()?;
    let rules = next(&job.history().await?)?;
    job.check(&rules)?;
    writer.append(&rules)?;
    for rule in &rules {
        let note = rule.note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
        line(&format!("Wrote {rule} ({}{note}) to '{}'.", rule.mode.name(), store.name));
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
