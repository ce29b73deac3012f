//! A version of a rule in words, for the command line and the web UI (pure).

use weir_graph::rules::{Rule, RuleBook, RulePattern};

use super::Figures;

/// When it fires, on one line, with its parameters filled in.
pub fn condition(rule: &Rule) -> String {
    let filled = |sql: &String| rule.filled(sql).unwrap_or_else(|_| sql.clone());
    let mut condition = filled(&rule.when);
    if let Some(RulePattern { text, define, within, .. }) = &rule.pattern {
        let define: String = define.iter().map(|(name, sql)| format!("; {name}: {}", filled(sql))).collect();
        let when = if condition.is_empty() { condition } else { format!("; when {condition}") };
        condition = format!("pattern {text} within {within}{define}{when}");
    }
    for (index, aggregate) in rule.aggregates.iter().enumerate() {
        let key = if aggregate.key.is_empty() {
            String::new()
        } else {
            format!(" by {}", aggregate.key.join(", "))
        };
        let start = if index == 0 { "; with" } else { ";" };
        condition += &format!("{start} {}{key} over {}", filled(&aggregate.call), aggregate.window);
    }
    let condition = condition.split_whitespace().collect::<Vec<_>>().join(" ");
    match rule.valid_from_text() {
        Some(from) => format!("from {from}: {condition}"),
        None => condition,
    }
}

/// Whether it counts, and whether it runs. `book` has the versions that count.
pub fn state((rule, is_refused): (&Rule, bool), book: &RuleBook, figures: Option<&Figures>) -> String {
    match (is_refused, book.versions().any(|counting| counting == rule)) {
        (true, _) => "REFUSED".to_owned(),
        (_, false) => "replaced".to_owned(),
        (_, true) => figures.map_or_else(|| "current".to_owned(), |figures| figures.state(rule)),
    }
}
