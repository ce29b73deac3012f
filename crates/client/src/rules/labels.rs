//! Compares what rules decide in a backtest with a label of each event: precision and recall.
//!
//! The job writes the decisions that are not plainly true negatives to a file. A second rules operator, in
//! which the shadows decide, does the same, since the shadow output does not say what they do together.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::Value as Json;
use weir_core::{Settings, Value};
use weir_graph::plan::plan;
use weir_graph::rules::{Mode, RULES, Rule, RuleBook};
use weir_graph::{Catalog, OperatorKind, SubmittedJob, SubmittedOperator};

/// What a backtest writes for its labels.
pub struct Labelled {
    label: String,
    /// From the mildest to the most severe.
    actions: Vec<String>,
    /// The decisions of the active versions.
    active_file: PathBuf,
    /// Those with all shadows in the place of their active versions, if there are any.
    promoted_file: Option<PathBuf>,
}

/// The events that a rule or an action has picked, by their labels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hits {
    /// Their label is true.
    pub right: u64,
    /// It is false.
    pub wrong: u64,
    /// They have none, and count neither for precision nor for recall.
    pub unlabelled: u64,
}

/// How well one set of rules has done.
#[derive(Debug, Default)]
pub struct Accuracy {
    /// The events whose label is true.
    pub positives: u64,
    /// By id and version, of those that have fired.
    pub rules: BTreeMap<(String, i64), Hits>,
    /// For each action but the mildest, the events that have got it or a more severe one.
    pub actions: Vec<(String, Hits)>,
}

impl Hits {
    fn count(&mut self, label: Option<bool>) {
        match label {
            Some(true) => self.right += 1,
            Some(false) => self.wrong += 1,
            None => self.unlabelled += 1,
        }
    }

    /// The share of the labelled ones that are right; `None` if there are none.
    pub fn precision(&self) -> Option<f64> {
        share(self.right, self.right + self.wrong)
    }

    /// The share of so many events with a true label that are among them; `None` if there are none.
    pub fn recall(&self, positives: u64) -> Option<f64> {
        share(self.right, positives)
    }
}

fn share(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

impl Labelled {
    /// Lets the job of [`super::backtest_job`] write its decisions with their labels to `directory`. `label`
    /// is the name of a column, optionally followed by its type in the source.
    ///
    /// **Errors**: the label does not reach the rules operator; the job cannot be planned.
    pub fn add_to(
        job: &mut SubmittedJob,
        book: &RuleBook,
        label: &str,
        directory: &Path,
        catalog: &dyn Catalog,
    ) -> anyhow::Result<Labelled> {
        let (name, data_type) = label.trim().split_once(' ').unwrap_or((label.trim(), "STRING"));
        let is_name =
            !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
        ensure!(is_name, "--label: '{label}' is not the name of a column, like is_fraud");
        // Others may stand before it in the stream, but not in the list.
        let rules = job.operators.iter().find(|operator| operator.kind == RULES);
        let rules = rules.context("the backtest has no rules operator")?.clone();
        let actions = match OperatorKind::read_planned(RULES, &rules.uid, &rules.settings) {
            Ok(OperatorKind::Rules(settings)) => settings.actions,
            Ok(_) => Vec::new(),
            Err(problems) => bail!("{problems}"),
        };
        if !has_column(job, &rules.uid, name, catalog)? {
            carry(job, &rules.inputs[0], (name, data_type), catalog);
            let is_carried = has_column(job, &rules.uid, name, catalog);
            ensure!(
                is_carried.with_context(|| format!("--label: add '{name}' to the events"))?,
                "--label: '{name}' does not reach '{}': in a copy of the job, give its events that column",
                rules.uid
            );
        }
        let active_file = directory.join("active.jsonl");
        job.operators.extend(writers(&rules.uid, name, &active_file));
        let has_shadow = book.versions().any(|rule| rule.mode == Mode::Shadow);
        let promoted_file = has_shadow.then(|| directory.join("promoted.jsonl"));
        if let Some(file) = &promoted_file {
            let promoted = promoted(rules, book)?;
            job.operators.extend(writers(&promoted.uid, name, file));
            job.operators.push(promoted);
        }
        Ok(Labelled { label: name.to_owned(), actions, active_file, promoted_file })
    }

    /// After the job has finished: how the active versions have done, and how the rules would have with their
    /// shadows, if they have any.
    ///
    /// **Errors**: a label that is neither true nor false; a file cannot be read.
    pub fn accuracy(&self) -> anyhow::Result<(Accuracy, Option<Accuracy>)> {
        let read = |path: &Path| {
            let file =
                File::open(path).with_context(|| format!("read the decisions in {}", path.display()))?;
            self.count(BufReader::new(file))
        };
        Ok((read(&self.active_file)?, self.promoted_file.as_deref().map(read).transpose()?))
    }

    fn count(&self, decisions: impl BufRead) -> anyhow::Result<Accuracy> {
        let actions = self.actions.iter().skip(1).map(|action| (action.clone(), Hits::default())).collect();
        let mut accuracy = Accuracy { actions, ..Accuracy::default() };
        for line in decisions.lines() {
            let decision: Json = serde_json::from_str(&line?)?;
            let label = self.truth(decision["label"].as_str().unwrap_or_default())?;
            accuracy.positives += u64::from(label == Some(true));
            for fired in decision["fired"].as_array().into_iter().flatten() {
                let (id, version) = fired["rule"].as_str().zip(fired["version"].as_i64()).unwrap_or_default();
                accuracy.rules.entry((id.to_owned(), version)).or_default().count(label);
            }
            let severity = self.actions.iter().position(|action| decision["action"] == action.as_str());
            accuracy.actions[..severity.unwrap_or(0)].iter_mut().for_each(|(_, hits)| hits.count(label));
        }
        Ok(accuracy)
    }

    fn truth(&self, label: &str) -> anyhow::Result<Option<bool>> {
        match label.trim().to_ascii_lowercase().as_str() {
            "" => Ok(None),
            "true" | "1" | "1.0" => Ok(Some(true)),
            "false" | "0" | "0.0" => Ok(Some(false)),
            _ => bail!(
                "--label: an event has '{label}' in '{}', and a label is true, false, 1, 0 or null; in a \
                 copy of the job, let a `project` compute such a column",
                self.label
            ),
        }
    }
}

/// Whether the events of an operator have a column.
fn has_column(job: &SubmittedJob, uid: &str, name: &str, catalog: &dyn Catalog) -> anyhow::Result<bool> {
    let plan = plan(job, catalog).map_err(|problems| {
        anyhow!(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    })?;
    let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    Ok(operators.any(|operator| operator.uid.as_str() == uid && operator.inputs[0].index_of(name).is_ok()))
}

/// Lets the sources of the events in `input` read a column, and projections pass it on. A live job has no use
/// for a label, which is known only later.
fn carry(job: &mut SubmittedJob, input: &str, (name, data_type): (&str, &str), catalog: &dyn Catalog) {
    let (mut inputs, mut seen) = (vec![input.to_owned()], BTreeSet::new());
    while let Some(input) = inputs.pop() {
        let uid = super::backtest::uid_of(&input);
        let Some(operator) = job.operators.iter_mut().find(|operator| operator.uid == uid) else { continue };
        if !seen.insert(uid.to_owned()) {
            continue;
        }
        // Events come by first inputs, and by all of a union.
        let input_count = if operator.kind == "union" { operator.inputs.len() } else { 1 };
        inputs.extend(operator.inputs.iter().take(input_count).cloned());
        let (field, item) = if operator.inputs.is_empty() {
            let source = catalog.source(&operator.kind, &Settings::new(uid, &operator.settings));
            if source.is_some_and(|source| source.schema.index_of(name).is_ok()) {
                continue;
            }
            ("schema", format!("{name} {data_type}"))
        } else if operator.kind == "project" {
            ("columns", format!("\"{name}\""))
        } else {
            continue;
        };
        let passes_it = |item: &Value| item.as_text().is_some_and(|item| ["*", name].contains(&item.trim()));
        if let Some(Value::List(items)) = operator.settings.get_mut(field)
            && !items.iter().any(passes_it)
        {
            items.push(Value::Text(item));
        }
    }
}

/// A copy of the rules operator in which the shadows decide, for all event times.
fn promoted(mut operator: SubmittedOperator, book: &RuleBook) -> anyhow::Result<SubmittedOperator> {
    let mut deciding = RuleBook::default();
    for rule in book.versions() {
        let rule = match rule.mode {
            Mode::Shadow => Rule { mode: Mode::Active, valid_from_us: None, ..rule.clone() },
            Mode::Active | Mode::Off => rule.clone(),
        };
        deciding.add(rule).map_err(anyhow::Error::msg)?;
    }
    operator.uid += "-backtest-promoted";
    operator
        .settings
        .insert("rules".to_owned(), Value::List(deciding.versions().map(Rule::to_value).collect()));
    Ok(operator)
}

/// The operators that write the decisions of a rules operator with their labels.
fn writers(rules: &str, label: &str, file: &Path) -> [SubmittedOperator; 3] {
    let uid = |name: &str| format!("{rules}-backtest-{name}");
    let step = |name: &str, kind: &str, input: String, (field, value): (&str, Value)| SubmittedOperator {
        uid: uid(name),
        kind: kind.to_owned(),
        inputs: vec![input],
        settings: [(field.to_owned(), value)].into(),
        ..SubmittedOperator::default()
    };
    let label = format!("CAST(\"{label}\" AS STRING)");
    let counts = format!("rule IS NOT NULL OR {label} NOT IN ('false', '0')");
    let columns = vec![Value::Text(format!("{label} AS label")), "action".into(), "fired".into()];
    [
        step("counted", "filter", rules.to_owned(), ("predicate", Value::Text(counts))),
        step("labelled", "project", uid("counted"), ("columns", Value::List(columns))),
        step("labels", "file_sink", uid("labelled"), ("path", Value::Text(file.display().to_string()))),
    ]
}
