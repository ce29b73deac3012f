//! Finds the rules operator of a job file or of a running job, and checks rules against it with the planner.

use std::path::Path;

use anyhow::{Context, anyhow, bail};
use weir_coordinator::ConnectorCatalog;
use weir_core::Value;
use weir_graph::plan::plan;
use weir_graph::rules::{RULES, Rule};
use weir_graph::{OperatorKind, SubmittedJob, SubmittedOperator};
use weir_proto::convert::job_from_proto;
use weir_proto::v1;

use super::arguments::JobChoice;
use super::history::History;
use super::listing::Figures;
use super::store::Store;
use crate::arguments::JobFile;
use crate::output::warning;
use crate::{client, job_file};

/// A job with its rules operator.
pub struct RulesJob {
    /// The job as it was submitted.
    pub job: SubmittedJob,
    /// What the operator reports, if the job runs.
    pub figures: Option<Figures>,
    /// The index of the operator.
    index: usize,
}

impl RulesJob {
    /// **Errors**: no such job; it has no rules operator, or several and none is named.
    pub async fn find(choice: &JobChoice) -> anyhow::Result<RulesJob> {
        let (job, details) = if Path::new(&choice.job).is_file() {
            let (file, definitions) = (choice.job.clone().into(), choice.definitions.clone());
            (job_file::read(&JobFile { file, parallelism: None, definitions })?, None)
        } else {
            let running = running(choice).await;
            let (job, details) =
                running.with_context(|| format!("find the job '{}', which is no file", choice.job))?;
            (job, Some(details))
        };
        let is_named = |uid: &String| choice.operator.as_ref().is_none_or(|named| named == uid);
        let is_meant = |operator: &SubmittedOperator| operator.kind == RULES && is_named(&operator.uid);
        let index =
            match (0..job.operators.len()).filter(|at| is_meant(&job.operators[*at])).collect::<Vec<_>>()[..]
            {
                [index] => index,
                [] => bail!("job '{}' has no such operator of kind '{RULES}' (docs/jobs/rules.md)", job.name),
                _ => bail!("job '{}' has several rules operators: name one with --operator", job.name),
            };
        let figures = details.map(|details| Figures::of(&details, &job.operators[index].uid));
        Ok(RulesJob { job, figures, index })
    }

    /// The rules operator.
    pub fn operator(&self) -> &SubmittedOperator {
        &self.job.operators[self.index]
    }

    /// The rules operator with these initial rules in the place of its own.
    pub fn operator_with<'r>(&self, rules: impl Iterator<Item = &'r Rule>) -> SubmittedOperator {
        let mut operator = self.operator().clone();
        operator.settings.insert("rules".to_owned(), Value::List(rules.map(Rule::to_value).collect()));
        operator
    }

    /// The versions in its settings and in its store.
    ///
    /// **Errors**: wrong settings; the store cannot be read.
    pub async fn history(&self) -> anyhow::Result<History> {
        let operator = self.operator();
        let mut versions = match OperatorKind::read_planned(RULES, &operator.uid, &operator.settings) {
            Ok(OperatorKind::Rules(rules)) => rules.initial,
            Ok(_) => Vec::new(),
            Err(problems) => bail!("{problems}"),
        };
        if let Some(store) = Store::of(&self.job, operator)? {
            for text in store.texts().await? {
                match Rule::parse(&text) {
                    Ok(rule) => versions.push(rule),
                    Err(reason) => warning(&format!("A record in '{}' is no rule: {reason}", store.name)),
                }
            }
        }
        let is_refused = |rule: &Rule| self.figures.as_ref().is_some_and(|figures| figures.is_refused(rule));
        Ok(History::new(versions, is_refused))
    }

    /// Plans the job as if these rules stood in its settings.
    ///
    /// **Errors**: all problems.
    pub fn check(&self, rules: &[Rule]) -> anyhow::Result<()> {
        for rule in rules {
            rule.check_text()
                .map_err(|reason| anyhow!("nothing was written, because of {rule}: {reason}"))?;
        }
        let mut job = self.job.clone();
        job.operators[self.index] = self.operator_with(rules.iter());
        let Err(problems) = plan(&job, &ConnectorCatalog::new(weir_connectors::registry())) else {
            return Ok(());
        };
        let lines: Vec<String> = problems.iter().map(|problem| format!("\n  {problem}")).collect();
        bail!("nothing was written, because the rules do not fit the job:{}", lines.concat())
    }
}

async fn running(choice: &JobChoice) -> anyhow::Result<(SubmittedJob, v1::JobDetails)> {
    let mut client = client::connect(&choice.target.coordinator).await?;
    let request = v1::GetJobRequest { job_id: client::find_job(&mut client, &choice.job).await? };
    let graph = client.get_job_graph(request.clone()).await.map_err(|status| client::refused(&status))?;
    let details = client.get_job(request).await.map_err(|status| client::refused(&status))?;
    Ok((job_from_proto(graph.into_inner()).map_err(|error| anyhow!("{error}"))?, details.into_inner()))
}
