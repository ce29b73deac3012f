//! Writes the rows that a test has found into its file. Only the lines of an `expect` step that did not hold
//! are replaced, so the rest keeps its layout and its comments.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use weir_core::Value;
use weir_graph::document::read_value;

use super::file::TestFile;

/// The rows with which an `expect` step holds.
#[derive(Debug)]
pub struct Recorded {
    /// The place of the step among the `expect` steps of its file.
    pub(super) number: usize,
    pub(super) outputs: Vec<RecordedOutput>,
}

#[derive(Debug)]
pub(super) struct RecordedOutput {
    pub name: String,
    /// The file that has its rows, as the test names it.
    pub file: Option<String>,
    pub differs: bool,
    pub columns: Vec<String>,
    /// Their values as JSON.
    pub rows: Vec<Vec<String>>,
}

impl RecordedOutput {
    fn lines(&self, value: fn(&str) -> String) -> impl Iterator<Item = String> {
        self.rows.iter().map(move |row| {
            let fields = self.columns.iter().zip(row);
            let fields = fields.map(|(name, json)| format!("{}: {}", value(&quoted(name)), value(json)));
            format!("{{{}}}", Vec::from_iter(fields).join(", "))
        })
    }

    fn yaml(&self, indent: &str) -> Vec<String> {
        let key = format!("{indent}{}:", yaml_value(&quoted(&self.name)));
        match &self.file {
            Some(file) => vec![format!("{key} {}", yaml_value(&quoted(file)))],
            None if self.rows.is_empty() => vec![format!("{key} []")],
            None => [key]
                .into_iter()
                .chain(self.lines(yaml_value).map(|row| format!("{indent}  - {row}")))
                .collect(),
        }
    }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// A value of JSON as YAML reads it back, without quotes where it needs none.
pub(super) fn yaml_value(json: &str) -> String {
    let Some(text) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return escaped(json);
    };
    let is_word = text.starts_with(char::is_alphabetic);
    let is_date = text.starts_with(|letter: char| letter.is_ascii_digit()) && text.contains('-');
    let is_plain = (is_word || is_date)
        && text.chars().all(|letter| letter.is_alphanumeric() || "_-.:/ ".contains(letter))
        && read_value(&format!("[{text}]"), "").is_ok_and(|read| read == Value::List(vec![text.into()]));
    if is_plain { text.to_owned() } else { escaped(json) }
}

/// YAML refuses some characters that JSON allows, and takes others for line breaks.
fn escaped(json: &str) -> String {
    let is_odd =
        |letter: char| letter.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(letter);
    let escape =
        |letter| if is_odd(letter) { format!("\\u{:04x}", letter as u32) } else { letter.to_string() };
    json.chars().map(escape).collect()
}

fn indent_of(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#')
}

/// The lines of each step that begins with `- expect`.
fn expect_steps(lines: &[String]) -> Vec<Range<usize>> {
    let mut steps = Vec::new();
    for (first, line) in lines.iter().enumerate() {
        let key = line.trim_start().strip_prefix("- ").and_then(|step| step.split([':', '#']).next());
        if key.map(str::trim) != Some("expect") {
            continue;
        }
        let content = lines.iter().enumerate().skip(first + 1);
        let content = content.filter(|(_, next)| !next.trim().is_empty() && !is_comment(next));
        let last = content.take_while(|(_, next)| indent_of(next) > indent_of(line)).last();
        steps.push(first..last.map_or(first, |(number, _)| number) + 1);
    }
    steps
}

fn rewritten(old: &[String], recorded: &Recorded) -> Vec<String> {
    let dash = " ".repeat(indent_of(&old[0]));
    let indent = format!("{dash}    ");
    let after_key = old[0].split_once("expect").map_or("", |(_, rest)| rest.trim_start_matches(':'));
    let mut lines = vec![format!("{dash}- expect:{}", if is_comment(after_key) { after_key } else { "" })];
    lines.extend(old.iter().filter(|line| is_comment(line)).map(|line| format!("{indent}{}", line.trim())));
    lines.extend(recorded.outputs.iter().flat_map(|output| output.yaml(&indent)));
    lines
}

/// A kill must not leave half of a file that a person has written.
fn replace_file(path: &Path, text: &str) -> std::io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let unfinished = path.with_added_extension("recording");
    path.parent().map(std::fs::create_dir_all).transpose()?;
    std::fs::write(&unfinished, text)?;
    if let Ok(old) = std::fs::metadata(&path) {
        std::fs::set_permissions(&unfinished, old.permissions())?;
    }
    std::fs::rename(unfinished, path)
}

impl TestFile {
    /// Writes rows into this file, and into the files of rows that it names. Returns the changed files.
    ///
    /// **Errors**: the steps cannot be found in the text; a file cannot be written.
    pub fn record(&self, all: &[Recorded]) -> anyhow::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for output in all.iter().flat_map(|recorded| &recorded.outputs).filter(|output| output.differs) {
            let Some(file) = &output.file else { continue };
            let text: String = output.lines(str::to_owned).map(|line| line + "\n").collect();
            files.push((self.directory().join(file), text));
        }
        let is_inline = |output: &RecordedOutput| output.differs && output.file.is_none();
        let inline = Vec::from_iter(all.iter().filter(|recorded| recorded.outputs.iter().any(is_inline)));
        if !inline.is_empty() {
            files.push((self.path.clone(), self.text_with(&inline)?));
        }
        for (path, text) in &files {
            replace_file(path, text).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(files.into_iter().map(|(path, _)| path).collect())
    }

    fn text_with(&self, all: &[&Recorded]) -> anyhow::Result<String> {
        const LAYOUT: &str = "--record needs each expect step at the start of a line, as `- expect:`";
        let mut lines = Vec::from_iter(self.text.lines().map(str::to_owned));
        let steps = expect_steps(&lines);
        ensure!(steps.len() == self.expect_count, "{LAYOUT}");
        // From the end, so that the lines of the others stay where they are.
        for recorded in all.iter().rev() {
            let old = steps[recorded.number].clone();
            let new = rewritten(&lines[old.clone()], recorded);
            lines.splice(old, new);
        }
        let line_end = if self.text.contains("\r\n") { "\r\n" } else { "\n" };
        let text = lines.join(line_end) + line_end;
        TestFile::parse(&self.path, text.clone()).with_context(|| format!("{LAYOUT}, without anchors"))?;
        Ok(text)
    }
}
