//! The output of `weir rules` (pure). A running job and a back-test are shown by the same gauges, so their
//! numbers mean the same.

use weir_client::rules::{Accuracy, Figures, History, Hits, condition, state};
use weir_core::metric;
use weir_graph::rules::{DIFFERENCES, Mode, Rule, RuleBook};

use crate::output::number;
use crate::table::Align::{Left, Right};
use crate::table::Table;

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

/// Precision and recall of each version, and of the decisions. `promoted` is with the shadows deciding.
pub fn accuracy(book: &RuleBook, active: &Accuracy, promoted: Option<&Accuracy>) -> String {
    let figures = ["Right", "Wrong", "Missed", "Unlabelled", "Precision", "Recall"].map(|name| (name, Right));
    let mut rules =
        Table::new(&[&[("Rule", Left), ("Version", Right), ("Mode", Left)], &figures[..]].concat());
    for rule in book.versions().filter(|rule| rule.mode != Mode::Off) {
        let accuracy = promoted.filter(|_| rule.mode == Mode::Shadow).unwrap_or(active);
        let hits = accuracy.rules.get(&(rule.id.clone(), rule.version)).copied().unwrap_or_default();
        rules.row([&names(rule)[..3], &hit_cells(hits, accuracy.positives)].concat());
    }
    let mut decisions = Table::new(&[&[("Decisions", Left), ("At least", Left)], &figures[..]].concat());
    let sets = [("active", active)].into_iter().chain(promoted.map(|promoted| ("with shadows", promoted)));
    for (name, accuracy) in sets {
        for (action, hits) in &accuracy.actions {
            decisions.row(
                [&[name.to_owned(), action.clone()], &hit_cells(*hits, accuracy.positives)[..]].concat(),
            );
        }
    }
    let warning = if active.positives == 0 { " Do the events have that column?" } else { "" };
    let positives = number(active.positives);
    format!(
        "\nEvents whose label is true: {positives}.{warning}\n\n{}\n{}",
        rules.text(),
        decisions.text().trim_end()
    )
}

fn hit_cells(hits: Hits, positives: u64) -> Vec<String> {
    let counts = [hits.right, hits.wrong, positives - hits.right, hits.unlabelled].map(number);
    let percent = |share: Option<f64>| share.map_or("-".to_owned(), |share| format!("{:.1}%", 100.0 * share));
    counts.into_iter().chain([hits.precision(), hits.recall(positives)].map(percent)).collect()
}

/// All versions, of one rule or of all.
pub fn history(history: &History, id: Option<&str>, figures: Option<&Figures>) -> String {
    let columns = [("Rule", Left), ("Version", Right), ("Mode", Left), ("Action", Left), ("State", Left)];
    let mut table = Table::new(&[&columns[..], &[("When", Left), ("Note", Left)]].concat());
    let book = history.book();
    for (rule, is_refused) in history.versions.iter().filter(|(rule, _)| id.is_none_or(|id| rule.id == id)) {
        let state = state((rule, *is_refused), &book, figures);
        table
            .row([names(rule), vec![state, condition(rule), rule.note.clone().unwrap_or_default()]].concat());
    }
    table.text()
}
