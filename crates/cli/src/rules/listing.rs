//! The output of `weir rules` (pure). A running job and a back-test are shown by the same gauges, so their
//! numbers mean the same.

use weir_core::metric;
use weir_graph::rules::{DIFFERENCES, IS_RUNNING, IS_SWITCHED_OFF, Mode, Rule, RuleBook, RulePattern};
use weir_proto::v1;

use super::history::History;
use crate::output::number;
use crate::table::Align::{Left, Right};
use crate::table::Table;

/// What the subtasks of a rules operator and its check report.
pub struct Figures {
    gauges: Vec<v1::Gauge>,
    subtask_count: u64,
}

impl Figures {
    /// Those of the operator with this uid.
    pub fn of(job: &v1::JobDetails, uid: &str) -> Figures {
        let (check, mut figures) = (format!("{uid}~check"), Figures { gauges: Vec::new(), subtask_count: 0 });
        for vertex in &job.vertices {
            for operator in vertex.metrics.iter().flat_map(|metrics| &metrics.operators) {
                if operator.operator == uid {
                    figures.subtask_count = vertex.parallelism.into();
                }
                if operator.operator == uid || operator.operator == check {
                    figures.gauges.extend(operator.gauges.iter().cloned());
                }
            }
        }
        figures
    }

    /// The sum over all subtasks.
    fn sum(&self, metric: &str, rule: &Rule, difference: Option<&str>) -> u64 {
        let version = rule.version.to_string();
        let is_meant = |gauge: &&v1::Gauge| {
            let label = |name: &str| gauge.labels.get(name).map(String::as_str);
            let wanted = (Some(rule.id.as_str()), Some(version.as_str()), difference);
            gauge.name == metric && (label("rule"), label("version"), label("difference")) == wanted
        };
        self.gauges.iter().filter(is_meant).map(|gauge| gauge.value as u64).sum()
    }

    /// Whether the check has refused this version, and no other with its number.
    pub fn is_refused(&self, rule: &Rule) -> bool {
        let has_run = [IS_RUNNING, IS_SWITCHED_OFF].iter().any(|metric| self.sum(metric, rule, None) > 0);
        self.sum(metric::RULE_IS_REFUSED, rule, None) > 0 && !has_run
    }

    fn state(&self, rule: &Rule) -> String {
        let all = self.subtask_count;
        match (self.sum(IS_RUNNING, rule, None), self.sum(IS_SWITCHED_OFF, rule, None)) {
            _ if rule.mode == Mode::Off => "-".to_owned(),
            (0, 0) => "not running".to_owned(),
            (running, 0) if running == all => "running".to_owned(),
            (running, 0) => format!("running in {running} of {all}"),
            (_, off) => format!("SWITCHED OFF in {off} of {all}"),
        }
    }
}

fn condition(rule: &Rule) -> String {
    let filled = |sql: &String| rule.filled(sql).unwrap_or_else(|_| sql.clone());
    let mut condition = filled(&rule.when);
    if let Some(RulePattern { text, define, within, .. }) = &rule.pattern {
        let define: String = define.iter().map(|(name, sql)| format!("; {name}: {}", filled(sql))).collect();
        let when = if condition.is_empty() { condition } else { format!("; when {condition}") };
        condition = format!("pattern {text} within {within}{define}{when}");
    }
    let condition = condition.split_whitespace().collect::<Vec<_>>().join(" ");
    match rule.valid_from_text() {
        Some(from) => format!("from {from}: {condition}"),
        None => condition,
    }
}

fn names(rule: &Rule) -> Vec<String> {
    let action = rule.action.clone().unwrap_or_else(|| "-".to_owned());
    vec![rule.id.clone(), rule.version.to_string(), rule.mode.name().to_owned(), action]
}

/// The versions that count, and what their shadows have found.
pub fn rules(book: &RuleBook, figures: Option<&Figures>) -> String {
    let mut columns = vec![("Rule", Left), ("Version", Right), ("Mode", Left), ("Action", Left)];
    let counted = [("State", Left), ("Events", Right), ("Fired", Right), ("Failed", Right)];
    columns.extend(counted.into_iter().filter(|_| figures.is_some()).chain([("When", Left)]));
    let mut table = Table::new(&columns);
    for rule in book.versions() {
        let mut cells = names(rule);
        if let Some(figures) = figures {
            let counts = [metric::RULE_RECORDS, metric::RULE_FIRED_RECORDS, metric::RULE_FAILED_RECORDS];
            cells.push(figures.state(rule));
            cells.extend(counts.map(|metric| number(figures.sum(metric, rule, None))));
        }
        cells.push(condition(rule));
        table.row(cells);
    }
    table.text() + &figures.map(|figures| shadows(book, figures)).unwrap_or_default()
}

/// A table with a blank line before it; empty if there are no shadows.
fn shadows(book: &RuleBook, figures: &Figures) -> String {
    let shadows: Vec<&Rule> = book.versions().filter(|rule| rule.mode == Mode::Shadow).collect();
    let mut table = Table::new(&[
        ("Shadow", Left),
        ("Version", Right),
        ("Events", Right),
        ("Both fired", Right),
        ("Only the shadow", Right),
        ("Only the active version", Right),
    ]);
    for rule in &shadows {
        let mut cells = vec![rule.id.clone(), rule.version.to_string()];
        cells.push(number(figures.sum(metric::RULE_RECORDS, rule, None)));
        cells.extend(
            DIFFERENCES.map(|which| number(figures.sum(metric::RULE_SHADOW_RECORDS, rule, Some(which)))),
        );
        table.row(cells);
    }
    if shadows.is_empty() { String::new() } else { format!("\n{}", table.text()) }
}

/// All versions, of one rule or of all.
pub fn history(history: &History, id: Option<&str>, figures: Option<&Figures>) -> String {
    let columns = [("Rule", Left), ("Version", Right), ("Mode", Left), ("Action", Left), ("State", Left)];
    let mut table = Table::new(&[&columns[..], &[("When", Left), ("Note", Left)]].concat());
    let book = history.book();
    for (rule, is_refused) in history.versions.iter().filter(|(rule, _)| id.is_none_or(|id| rule.id == id)) {
        let state = match (is_refused, book.versions().any(|counting| counting == rule)) {
            (true, _) => "REFUSED".to_owned(),
            (_, false) => "replaced".to_owned(),
            (_, true) => figures.map_or_else(|| "current".to_owned(), |figures| figures.state(rule)),
        };
        table
            .row([names(rule), vec![state, condition(rule), rule.note.clone().unwrap_or_default()]].concat());
    }
    table.text()
}
