//! Everything that a session was given, so that a problem can be shown with its line and a caret (pure).
//!
//! A problem may lie in a view or table of an earlier input. So the lines of a session are numbered through,
//! and each input is planned behind as many empty lines as came before it.

use std::ops::Range;

use anyhow::anyhow;
use unicode_width::UnicodeWidthChar;
use weir_sql::tables::is_secret_option;
use weir_sql::{Position, SqlProblem, Step};

/// Characters of a line that are shown on each side of a problem.
const CONTEXT_CHARS: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct Transcript {
    /// Without their secrets.
    lines: Vec<String>,
    /// The name of each input, and the number of lines before it.
    inputs: Vec<(String, usize)>,
}

impl Transcript {
    /// Adds an input; what is typed has no name. Returns the text to be planned.
    pub(crate) fn add(&mut self, name: &str, text: &str) -> String {
        let (before, text) = (self.lines.len(), text.strip_prefix('\u{feff}').unwrap_or(text));
        self.inputs.push((name.to_owned(), before));
        self.lines
            .extend(without_secrets(text).split('\n').map(|line| line.trim_end_matches('\r').to_owned()));
        "\n".repeat(before) + text
    }

    /// The error that lists all problems of an input.
    pub(crate) fn refusal(&self, problems: &[SqlProblem]) -> anyhow::Error {
        let shown: Vec<String> = problems.iter().map(|problem| self.show(problem)).collect();
        match &shown[..] {
            [only] => anyhow!("{only}"),
            all => anyhow!("{} problems:\n{}", all.len(), all.join("\n")),
        }
    }

    /// A position as people read it, and the number of its line in its input.
    pub(crate) fn place(&self, Position { line, column }: Position) -> Option<(String, String)> {
        let (name, before) = self.inputs.iter().rfind(|(_, before)| *before < line as usize)?;
        let number = (line as usize - before).to_string();
        let place = match name.as_str() {
            "" => format!("line {number}, column {column}"),
            name => format!("{name}:{number}:{column}"),
        };
        Some((place, number))
    }

    /// A warning as people read it.
    pub(crate) fn warning(&self, problem: &SqlProblem) -> String {
        format!("warning: {}", self.show(problem))
    }

    /// The warnings of a step. A statement without a job, such as `SET`, gets one line for each.
    pub(crate) fn warnings_of(&self, step: &Step) -> Vec<String> {
        let Step::Done(_, warnings) = step else {
            return step.warnings().iter().map(|problem| self.warning(problem)).collect();
        };
        let one_line = |problem: &SqlProblem| {
            let reason = SqlProblem { position: Position::default(), ..problem.clone() };
            match self.place(problem.position) {
                Some((place, _)) => format!("warning: {place}: {reason}"),
                None => format!("warning: {reason}"),
            }
        };
        warnings.iter().map(one_line).collect()
    }

    /// Where a problem is, what it is, and its line with a caret.
    pub(crate) fn show(&self, problem: &SqlProblem) -> String {
        let reason = SqlProblem { position: Default::default(), ..problem.clone() };
        let (line, column) = (problem.position.line as usize, problem.position.column as usize);
        let text = self.lines.get(line.saturating_sub(1));
        let Some(((place, number), text)) = self.place(problem.position).zip(text) else {
            return reason.to_string();
        };
        let characters: Vec<char> = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        let at = column.saturating_sub(1).min(characters.len());
        let from = at.saturating_sub(CONTEXT_CHARS);
        let shown: String = characters[from..characters.len().min(at + CONTEXT_CHARS)].iter().collect();
        let indent: usize = characters[from..at].iter().filter_map(|c| c.width()).sum();
        let (margin, indent) = (" ".repeat(number.len()), " ".repeat(indent));
        format!("{place}: {reason}\n  {number} | {shown}\n  {margin} | {indent}^")
    }
}

/// A text without the white space and the comments at its beginning.
fn after_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let skipped = |(start, end)| Some(text.strip_prefix(start)?.split_once(end)?.1);
        let comments = [("--", "\n"), ("//", "\n"), ("/*", "*/")];
        let Some(rest) = comments.into_iter().find_map(skipped) else { return text };
        text = rest;
    }
}

/// Where the values of options are that are secrets. Any address may be that of a webhook. A script with a
/// problem may lack a quote, so they are not counted from its beginning.
fn secret_options(script: &str) -> Vec<Range<usize>> {
    let value_after = |(at, _): (usize, &str)| {
        let (key, rest) = (script[..at].rsplit('\'').next()?, after_comments(&script[at + 1..]));
        // The problem may be that the `=` is missing. What stands between two texts is no key.
        let rest = rest.strip_prefix('=').or((!key.contains(char::is_whitespace)).then_some(rest))?;
        let rest = after_comments(rest).strip_prefix('\'')?;
        // A quote that is written twice belongs to the value.
        let mut quotes = rest.match_indices('\'').map(|(at, _)| at).peekable();
        let end = loop {
            let at = quotes.next().unwrap_or(rest.len());
            if quotes.next_if_eq(&(at + 1)).is_none() {
                break at;
            }
        };
        let value = &rest[..end];
        let start = script.len() - rest.len();
        is_secret_option(key, value, true).then_some(start..start + value.len())
    };
    script.match_indices('\'').filter_map(value_after).collect()
}

/// A script in which the values of passwords are stars. Errors end up in logs.
fn without_secrets(script: &str) -> String {
    let (lower, mut hidden) = (script.to_ascii_lowercase(), secret_options(script));
    // These are found also within a text, whatever its key is.
    for (at, word) in ["password", "secret", "secret-key"].iter().flat_map(|word| lower.match_indices(word)) {
        let rest = &script[at + word.len()..];
        let Some(value) = rest.trim_start_matches(['\'', ' ']).strip_prefix('=').map(str::trim_start) else {
            continue;
        };
        let Some(quote) = value.chars().next().filter(|quote| matches!(quote, '\'' | '"')) else { continue };
        // In a text of SQL, its quote is written twice.
        let value = value.trim_start_matches(quote);
        let start = script.len() - value.len();
        if !value.starts_with("${") {
            hidden.push(start..start + value.find([quote, '\n']).unwrap_or(value.len()));
        }
    }
    let is_hidden = |at| hidden.iter().any(|value| value.contains(&at));
    let shown = |(at, character)| if character != '\n' && is_hidden(at) { '*' } else { character };
    script.char_indices().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use weir_sql::Position;

    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        for (line, shown) in [
            (
                "'a.password' = 'pä', 'b.password'='${env:P}', secret",
                "= '**', 'b.password'='${env:P}', secret",
            ),
            (r#"  password="hunter2";', 'topic' = 't'"#, r#"password="*******";', 'topic' = 't'"#),
            ("'sasl.jaas.config'='a password=b;', 'x'='y'", "'sasl.jaas.config'='*************', 'x'='y'"),
            (
                "'basic-auth.user-info' = 'me:b', 'token' = '''a''b', 'x' = ''",
                "'****', 'token' = '******', 'x' = ''",
            ),
            ("SET 's3.secret.key' = 'not closed", "= '**********\n"),
            ("'url' = 'redis://me:b@host'", "'*****************'"),
            ("'token '='ab'", "='**'"),
            ("'token' 'ab'", "'token' '**'"),
            ("'token' = -- prod\n/* new */ 'ab'", "*/ '**'"),
            ("WHERE password = ''\nAND n > 3", "AND n > 3"),
            ("'url' = 'https://hook/T/B'", "'****************'"),
            ("'token' =\n'ab', 'x' = 'y'", "2 | '**', 'x' = 'y'"),
            ("'ssl.key.pem' = 'a\nb', 'x' = 'y'", "2 | *', 'x' = 'y'"),
        ] {
            let mut transcript = Transcript::default();
            transcript.add("", line);
            let found = transcript
                .show(&SqlProblem::new(Position { line: line.lines().count() as u32, column: 1 }, "no"));
            assert!(found.contains(shown), "{found}");
        }
    }

    #[test]
    fn warnings_count_the_lines_of_their_own_input() {
        let mut transcript = Transcript::default();
        transcript.add("init.sql", "SET 'a' = '1';\n");
        transcript.add("job.sql", "SET 'b' = '2';");
        let placed = SqlProblem::new(Position { line: 3, column: 5 }, "'b' has no effect: it is unknown");
        let step = Step::Done("'b' is set".to_owned(), vec![placed.clone()]);
        assert_eq!(transcript.warnings_of(&step), ["warning: job.sql:1:5: 'b' has no effect: it is unknown"]);
        assert_eq!(transcript.warning(&placed), format!("warning: {}", transcript.show(&placed)));
    }

    #[test]
    fn problems_are_shown_in_the_input_that_has_them() {
        let mut transcript = Transcript::default();
        transcript.add("init.sql", "CREATE VIEW v AS\r\n\tSELECT '東京', nme FROM t;\n");
        assert_eq!(transcript.add("", "SELECT * FORM v"), "\n\n\nSELECT * FORM v");
        let at = |line, column, reason: &str| SqlProblem::new(Position { line, column }, reason);
        let problems = [
            at(2, 15, "there is no column 'nme'").near("nme", ["name"]),
            at(4, 10, "expected FROM"),
            at(4, 99, "expected more"),
            at(0, 0, "the job is too large"),
        ];
        expect_test::expect![[r#"
            4 problems:
            init.sql:2:15: there is no column 'nme' (did you mean 'name'?)
              2 |  SELECT '東京', nme FROM t;
                |                 ^
            line 1, column 10: expected FROM
              1 | SELECT * FORM v
                |          ^
            line 1, column 99: expected more
              1 | SELECT * FORM v
                |                ^
            the job is too large"#]]
        .assert_eq(&transcript.refusal(&problems).to_string());
    }
}
