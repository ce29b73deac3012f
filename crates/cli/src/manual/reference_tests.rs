//! Generates the pages of `docs/reference` on commands, configuration keys and metrics from their
//! declarations, and fails when a page differs. What a page has above [`MARK`] is written by hand.

use std::path::Path;

use clap::{Arg, ArgAction, Command};
use expect_test::expect_file;
use weir_core::metric::{GROUPS, Kind};
use weir_graph::config::KEYS;

use crate::command_line;

const MARK: &str = "<!-- The rest is generated: UPDATE_EXPECT=1 cargo test -p weir-cli reference -->\n";

/// The headings of configuration keys. A key stands under the last one with a prefix of its name.
const KEY_SECTIONS: &[(&str, &[&str])] = &[
    ("Execution", &[""]),
    ("Checkpoints", &["execution.checkpointing."]),
    ("S3", &["s3."]),
    ("Google and Azure", &["gs.", "azure."]),
    ("Restarts", &["restart-strategy.", "jobmanager."]),
    ("Dead letters", &["dead-letters."]),
    ("Autoscaler", &["job.autoscaler."]),
    ("RocksDB", &["state.backend.rocksdb."]),
];

#[test]
fn page_of_the_command_line_is_current() {
    let mut weir = command_line::definition();
    weir.build();
    let mut text = format!("\n## Commands\n{}", subcommands(&weir, "weir"));
    text += &format!("\n## Options of all commands\n{}", arguments(weir.get_arguments()));
    for command in children(&weir) {
        text += &command_sections(command, "weir");
    }
    assert_page("command-line.md", &text);
}

#[test]
fn page_of_the_configuration_is_current() {
    let section_of = |name: &str| {
        KEY_SECTIONS.iter().rposition(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(*prefix)))
    };
    let mut text = String::new();
    for (index, (title, _)) in KEY_SECTIONS.iter().enumerate() {
        let keys = KEYS.iter().filter(|key| section_of(key.name) == Some(index));
        let rows = keys.map(|key| [code([key.name]), code([key.default]), key.doc.to_owned()]);
        text += &format!("\n## {title}\n{}", table(["Key", "Default", "Description"], rows));
    }
    assert_page("configuration.md", &text);
}

#[test]
fn page_of_the_metrics_is_current() {
    let mut text = String::new();
    for group in GROUPS {
        text += &format!("\n## {}\n", group.title);
        if !group.labels.is_empty() {
            text += &format!("\nLabels of all these metrics: {}.\n", code(group.labels));
        }
        let rows = group.metrics.iter().map(|metric| {
            let kind = match metric.kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
            };
            let name = format!("`{}{}`", group.prefix, metric.name);
            [name, kind.to_owned(), code(metric.labels), metric.doc.to_owned()]
        });
        text += &table(["Metric", "Type", "Own labels", "Description"], rows);
    }
    assert_page("metrics.md", &text);
}

#[test]
fn page_of_the_connectors_is_current() {
    assert_page("connectors.md", &crate::engine().reference());
}

/// Compares what follows the mark in a page, or replaces it under `UPDATE_EXPECT=1`.
fn assert_page(name: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(name);
    let page = std::fs::read_to_string(&path).expect("the page");
    let (by_hand, _) = page.split_once(MARK).expect("the page has the mark");
    expect_file![path].assert_eq(&format!("{by_hand}{MARK}{generated}"));
}

fn children(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|child| child.get_name() != "help" && !child.is_hide_set())
}

/// The section of a command, and those of the commands below it.
fn command_sections(command: &Command, parent: &str) -> String {
    let name = format!("{parent} {}", command.get_name());
    let about = sentence(command.get_long_about().or(command.get_about()));
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").trim().lines().map(str::trim).collect();
    let mut text = format!("\n## {name}\n\n{about}\n\n```text\n{}\n```\n", usage.join("\n"));
    text += &arguments(command.get_arguments().filter(|argument| !argument.is_global_set()));
    text += &subcommands(command, &name);
    for child in children(command) {
        text += &command_sections(child, &name);
    }
    text
}

fn subcommands(command: &Command, name: &str) -> String {
    let rows = children(command).map(|child| {
        let name = format!("{name} {}", child.get_name());
        [format!("[`{name}`](#{})", name.replace(' ', "-")), sentence(child.get_about())]
    });
    table(["Command", "Description"], rows)
}

fn arguments<'a>(all: impl Iterator<Item = &'a Arg>) -> String {
    let shown = all.filter(|argument| {
        !argument.is_hide_set() && !matches!(argument.get_action(), ArgAction::Help | ArgAction::Version)
    });
    table(["Argument", "Default", "Description"], shown.map(argument_row))
}

fn argument_row(argument: &Arg) -> [String; 3] {
    let short = argument.get_long().and(argument.get_short()).map(|short| format!("-{short}"));
    let names = code(short.into_iter().chain([argument.to_string()]));
    let mut description = sentence(argument.get_long_help().or(argument.get_help()));
    if !argument.get_action().takes_values() {
        return [names, String::new(), description];
    }
    let values = argument.get_possible_values();
    if !values.is_empty() {
        description += &format!(" One of {}.", code(values.iter().map(|value| value.get_name())));
    }
    let default = code(argument.get_default_values().iter().map(|value| value.to_string_lossy()));
    [names, default, description]
}

/// A help text as Markdown on one line, with the full stop that clap removes.
fn sentence(help: Option<&clap::builder::StyledStr>) -> String {
    let help = help.expect("every command and argument has a help text").to_string();
    let mut text = String::new();
    let mut is_code = false;
    for character in help.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '<' | '*' | '$' | '~') {
            text.push('\\');
        }
        text.push(character);
    }
    if !text.ends_with('.') {
        text.push('.');
    }
    text
}

/// The words that are not empty, each as code.
fn code(words: impl IntoIterator<Item = impl ToString>) -> String {
    let words = words.into_iter().map(|word| word.to_string()).filter(|word| !word.is_empty());
    words.map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

/// A table after an empty line; nothing if there are no rows.
fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut body = String::new();
    for row in rows {
        body += &format!("| {} |\n", row.map(|cell| cell.trim().replace('|', "\\|")).join(" | "));
    }
    if body.is_empty() { body } else { format!("\n| {} |\n|{}\n{body}", head.join(" | "), "---|".repeat(N)) }
}
