//! Reads statements from a terminal: several lines each, with history and completion. The shell calls it. It
//! must not know what they mean.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Context as _;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::{FileHistory, History};
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use crate::output::warning;

const PROMPT: &str = "weir> ";
/// Statements that are remembered.
const HISTORY_MAX: usize = 1000;

/// Words that end an input without a semicolon.
const COMMANDS: [&str; 4] = ["clear", "exit", "help", "quit"];

const KEYWORDS: &str = "\
    AFTER ALL ALTER AND ARRAY AS ASC BEGIN BETWEEN BIGINT BOOLEAN BY BYTES CASE CAST CREATE CROSS CUBE \
    CUMULATE CURRENT DATE DAY DECIMAL DEFINE DESC DESCRIBE DESCRIPTOR DISTINCT DOUBLE DROP ELSE END \
    ENFORCED EXCEPT EXECUTE EXISTS EXPLAIN FALSE FILTER FLOAT FOR FROM FULL FUNCTIONS GROUP GROUPING \
    HAVING HELP HOP HOUR IN INNER INSERT INT INTERSECT INTERVAL INTO IS JOB JOBS JOIN KEY LEFT LIKE LIMIT \
    MAP MATCH MATCH_RECOGNIZE MEASURES METADATA MINUTE NOT NULL OF ON OR ORDER OUTER OVER PARTITION \
    PATTERN PER PRECEDING PRIMARY QUIT RANGE RESET RIGHT ROLLUP ROW ROWS SECOND SELECT SESSION SET SETS \
    SHOW SKIP STATEMENT STOP STRING SYSTEM_TIME TABLE TABLES TEMPORARY THEN TIME TIMESTAMP TIMESTAMP_LTZ \
    TRUE TUMBLE UNBOUNDED UNION UNNEST VALUES VIEW VIEWS WATERMARK WHEN WHERE WITH WITHIN";

/// What a person has done at the prompt.
pub(super) enum Typed {
    Statements(String),
    /// Ctrl-C.
    Dropped,
    /// Ctrl-D.
    End,
}

/// The prompt and its history.
pub(super) struct Prompt {
    config: Config,
    history: FileHistory,
    file: Option<PathBuf>,
}

impl Prompt {
    pub(super) fn new(file: Option<PathBuf>) -> anyhow::Result<Self> {
        let config = Config::builder().max_history_size(HISTORY_MAX)?.history_ignore_space(true);
        let config = config.completion_type(CompletionType::List).build();
        let mut history = FileHistory::with_config(&config);
        let file = file.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".weir_sql_history")));
        if let Some(file) = file.as_ref().filter(|file| file.exists())
            && let Err(error) = history.load(file)
        {
            warning(&format!("The history in {} cannot be read: {error}", file.display()));
        }
        Ok(Prompt { config, history, file })
    }

    /// Waits for an input. `names` are those of tables, views and columns.
    pub(super) fn read(&mut self, names: Vec<String>) -> anyhow::Result<Typed> {
        // An editor takes SIGINT for as long as it lives, and Ctrl-C has to reach a query.
        let mut editor = Editor::with_history(self.config.clone(), std::mem::take(&mut self.history))?;
        editor.set_helper(Some(Words { names }));
        let read = editor.readline(PROMPT);
        self.history = std::mem::take(editor.history_mut());
        match read {
            Ok(text) => {
                self.remember(&text);
                Ok(Typed::Statements(text))
            }
            Err(ReadlineError::Interrupted) => Ok(Typed::Dropped),
            Err(ReadlineError::Eof) => Ok(Typed::End),
            Err(error) => Err(error).context("read from the terminal"),
        }
    }

    fn remember(&mut self, text: &str) {
        let kept = weir_sql::syntax::without_secrets(text.trim_end(), &mut Default::default());
        let is_new = self.history.add(&kept).unwrap_or(false);
        if let Some(file) = self.file.as_ref().filter(|_| is_new)
            && let Err(error) = self.history.append(file)
        {
            warning(&format!("The history is not kept: {} cannot be written: {error}", file.display()));
            self.file = None;
        }
    }
}

/// Completes words, and says when an input is complete.
struct Words {
    names: Vec<String>,
}

impl Words {
    /// Where the last word of a text begins, and what it may become. Keywords and functions keep its case.
    fn completions(&self, text: &str) -> (usize, Vec<String>) {
        let start = text.trim_end_matches(|c: char| c.is_alphanumeric() || c == '_').len();
        let begun = text[start..].to_lowercase();
        let is_lower = begun == text[start..];
        let functions = weir_sql::scalar::function_names_with(crate::engine().functions());
        let words = KEYWORDS.split_whitespace().chain(functions.into_iter().map(|name| -> &str { name }));
        let words = words.map(|word| if is_lower { word.to_lowercase() } else { word.to_uppercase() });
        // Without a beginning, and after a dot, only names are of use.
        let words = words.filter(|_| !begun.is_empty() && !text[..start].ends_with('.'));
        let all = words.chain(self.names.iter().cloned());
        let found: BTreeSet<String> = all.filter(|word| word.to_lowercase().starts_with(&begun)).collect();
        (start, found.into_iter().collect())
    }
}

impl Completer for Words {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.completions(&line[..at]))
    }
}

impl Validator for Words {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let text = context.input().trim();
        let is_command = text.is_empty() || COMMANDS.iter().any(|word| word.eq_ignore_ascii_case(text));
        Ok(match is_command || weir_sql::syntax::is_complete(text) {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

impl Hinter for Words {
    type Hint = String;
}

impl Highlighter for Words {}

impl Helper for Words {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_functions_and_names_are_completed() {
        let words = Words { names: vec!["seller".to_owned(), "dateTime".to_owned()] };
        assert_eq!(words.completions("SELE"), (0, vec!["SELECT".to_owned()]));
        assert_eq!(words.completions("é, sel"), (4, vec!["select".to_owned(), "seller".to_owned()]));
        assert_eq!(words.completions("b.date").1, ["dateTime"]);
        assert!(words.completions("SELECT COALE").1.contains(&"COALESCE".to_owned()));
    }
}
