//! Reads a file of tests. It does not know the job, so names and columns are checked when a test runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use weir_connector_api::text::{read_timestamp, timestamp_from_millis};
use weir_core::settings::parse_duration;
use weir_core::{EventTime, Value};
use weir_graph::document::read_value;

use super::choices;
use super::rows::{Row, Rows, read_text, row_of};

const FILE_FIELDS: [&str; 6] = ["job", "parameters", "clock", "defaults", "setup", "tests"];
const TEST_FIELDS: [&str; 5] = ["name", "parameters", "clock", "defaults", "steps"];
const STEP_KINDS: [&str; 5] = ["give", "watermark", "wait", "end", "expect"];
/// 2100-01-01. No row of a usual test lies in its future, where it would not move the watermark.
const CLOCK_DEFAULT_US: i64 = 4_102_444_800_000_000;
/// The clock stops at every timer on its way, which takes time.
const WAIT_MAX: Duration = Duration::from_secs(31 * 86_400);

type Fields = BTreeMap<String, Value>;

/// The tests of one job.
#[derive(Debug)]
pub struct TestFile {
    /// The files whose texts, one after the other, are the job.
    pub job: Vec<PathBuf>,
    /// In the order of the file.
    pub tests: Vec<Test>,
    pub(super) path: PathBuf,
    pub(super) text: String,
    pub(super) expect_count: usize,
}

/// One test, with what its file says of all tests.
#[derive(Clone, Debug, Default)]
pub struct Test {
    /// Unique in its file.
    pub name: String,
    /// What `-D` would give the job.
    pub parameters: BTreeMap<String, String>,
    pub(super) clock_us: i64,
    /// By input, the values of columns that a given row leaves out.
    pub(super) defaults: BTreeMap<String, Row>,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    /// What messages call it.
    pub place: String,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Give {
        input: String,
        rows: Rows,
    },
    /// Each for one source, or for all.
    Watermark(Vec<(Option<String>, EventTime)>),
    Wait(Duration),
    /// Of these sources, or of all.
    End(Vec<String>),
    Expect(Expectation),
}

#[derive(Clone, Debug)]
pub(super) struct Expectation {
    /// Its place among the `expect` steps of the file.
    pub number: usize,
    /// Empty if the rows of all sinks are still to be recorded.
    pub outputs: BTreeMap<String, Expected>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    pub file: Option<String>,
    /// `None` until they are recorded.
    pub rows: Option<Rows>,
}

impl TestFile {
    /// Reads the file, and the files of rows that it names.
    ///
    /// **Errors**: the first problem, with its place.
    pub fn read(path: &Path) -> anyhow::Result<TestFile> {
        TestFile::parse(path, read_text(path)?)
    }

    pub(super) fn parse(path: &Path, text: String) -> anyhow::Result<TestFile> {
        let root = read_value(&text, &path.display().to_string()).map_err(|problems| {
            anyhow!(Vec::from_iter(problems.iter().map(ToString::to_string)).join("\n"))
        })?;
        let fields = fields_of(&root, &FILE_FIELDS)?;
        let mut file =
            TestFile { job: Vec::new(), tests: Vec::new(), path: path.to_owned(), text, expect_count: 0 };
        let job = names_of(field(fields, "job")).context("job")?;
        ensure!(!job.is_empty(), "job: is missing: name the job file or script, relative to this file");
        file.job = job.iter().map(|name| file.directory().join(name)).collect();
        let mut shared = Test { clock_us: CLOCK_DEFAULT_US, ..Test::default() };
        shared.read_options(fields)?;
        file.read_steps(list_of(field(fields, "setup")).context("setup")?, "setup step", &mut shared)?;
        ensure!(file.expect_count == 0, "setup: an expect step belongs into a test");
        for (value, number) in list_of(field(fields, "tests")).context("tests")?.iter().zip(1..) {
            let name = value.as_map().and_then(|fields| fields.get("name")).and_then(scalar_text);
            let place =
                name.as_ref().map_or_else(|| format!("test {number}"), |name| format!("test '{name}'"));
            let test = file.read_test(value, name, shared.clone()).context(place)?;
            file.tests.push(test);
        }
        ensure!(!file.tests.is_empty(), "tests: is missing: list tests, each with a name and steps");
        Ok(file)
    }

    pub(super) fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new(""))
    }

    fn read_test(&mut self, value: &Value, name: Option<String>, mut test: Test) -> anyhow::Result<Test> {
        let fields = fields_of(value, &TEST_FIELDS)?;
        test.name = name.context("name: is missing")?;
        ensure!(self.tests.iter().all(|other| other.name != test.name), "another test has this name");
        test.read_options(fields)?;
        let earlier_count = self.expect_count;
        self.read_steps(list_of(field(fields, "steps")).context("steps")?, "step", &mut test)?;
        ensure!(self.expect_count > earlier_count, "it has no expect step, so it would prove nothing");
        Ok(test)
    }

    fn read_steps(&mut self, values: &[Value], noun: &str, test: &mut Test) -> anyhow::Result<()> {
        for (value, number) in values.iter().zip(1..) {
            let place = format!("{noun} {number}");
            let action = self.read_action(value).with_context(|| place.clone())?;
            if let Action::Give { input, .. } = &action {
                let ends_it = |step: &&Step| match &step.action {
                    Action::End(names) => names.is_empty() || names.contains(input),
                    _ => false,
                };
                if let Some(end) = test.steps.iter().find(ends_it) {
                    bail!("{place}: '{input}' has ended in {}, and takes no more rows", end.place);
                }
            }
            test.steps.push(Step { place, action });
        }
        Ok(())
    }

    fn read_action(&mut self, step: &Value) -> anyhow::Result<Action> {
        let (kind, value) = match step {
            Value::Text(kind) => (kind, &Value::Null),
            _ => only_field(step).with_context(|| {
                format!("a step is one of {}; begin each with a dash of its own", STEP_KINDS.join(", "))
            })?,
        };
        Ok(match kind.as_str() {
            "give" => {
                let (input, rows) = only_field(value)
                    .context("give names one source or table, so that the order of all rows is clear")?;
                let rows = self.read_rows(rows).with_context(|| format!("give {input}"))?;
                Action::Give { input: input.clone(), rows }
            }
            "watermark" => Action::Watermark(match value {
                Value::Map(times) => {
                    let times = times.iter().map(|(name, time)| Ok((Some(name.clone()), time_of(time)?)));
                    times.collect::<anyhow::Result<_>>()?
                }
                time => vec![(None, time_of(time)?)],
            }),
            "wait" => {
                let text = value.as_text().context("wait takes a duration with its unit, like 10 s")?;
                let duration = parse_duration(text).map_err(anyhow::Error::msg)?;
                ensure!(duration <= WAIT_MAX, "a step waits for at most 31 d");
                Action::Wait(duration)
            }
            "end" => Action::End(names_of(value).context("end")?),
            "expect" => Action::Expect(self.read_expectation(value)?),
            other => bail!("'{other}' is no kind of step; {}", choices(other, STEP_KINDS)),
        })
    }

    fn read_expectation(&mut self, value: &Value) -> anyhow::Result<Expectation> {
        let mut outputs = BTreeMap::new();
        for (name, rows) in entries_of(value).context("expect names sinks, each with its rows")? {
            let file = rows.as_text().map(str::to_owned);
            let is_missing = file.as_ref().is_some_and(|file| !self.directory().join(file).exists());
            let rows = (*rows != Value::Null && !is_missing).then(|| self.read_rows(rows)).transpose();
            let rows = rows.with_context(|| format!("expect {name}"))?;
            outputs.insert(name.clone(), Expected { file, rows });
        }
        self.expect_count += 1;
        Ok(Expectation { number: self.expect_count - 1, outputs })
    }

    fn read_rows(&self, value: &Value) -> anyhow::Result<Rows> {
        match value {
            Value::List(rows) => Rows::of_list(rows),
            Value::Text(file) => Rows::of_file(self.directory(), file),
            other => bail!("expected a list of rows or the name of a file, and found {}", other.kind()),
        }
    }
}

impl Test {
    /// Reads what a file and a test can both say. The test wins.
    fn read_options(&mut self, fields: &Fields) -> anyhow::Result<()> {
        for (name, value) in entries_of(field(fields, "parameters")).context("parameters")? {
            let text = scalar_text(value).with_context(|| format!("parameters: '{name}' needs one value"))?;
            self.parameters.insert(name.clone(), text);
        }
        if let Some(clock) = fields.get("clock") {
            self.clock_us = time_of(clock).context("clock")?.0;
        }
        for (input, row) in entries_of(field(fields, "defaults")).context("defaults")? {
            let row = row_of(row).with_context(|| format!("defaults of {input}"))?;
            self.defaults.entry(input.clone()).or_default().extend(row);
        }
        Ok(())
    }
}

fn field<'v>(fields: &'v Fields, name: &str) -> &'v Value {
    fields.get(name).unwrap_or(&Value::Null)
}

fn fields_of<'v>(value: &'v Value, known: &[&str]) -> anyhow::Result<&'v Fields> {
    let fields = value.as_map();
    let fields =
        fields.with_context(|| format!("expected {}, and found {}", known.join(", "), value.kind()))?;
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => bail!("there is no field '{name}'; {}", choices(name, known.iter().copied())),
        None => Ok(fields),
    }
}

fn only_field(value: &Value) -> Option<(&String, &Value)> {
    value.as_map().filter(|fields| fields.len() == 1)?.first_key_value()
}

fn entries_of(value: &Value) -> anyhow::Result<Vec<(&String, &Value)>> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Map(fields) => Ok(fields.iter().collect()),
        other => bail!("expected names with their values, and found {}", other.kind()),
    }
}

fn list_of(value: &Value) -> anyhow::Result<&[Value]> {
    match value {
        Value::Null => Ok(&[]),
        Value::List(items) => Ok(items),
        other => bail!("expected a list, and found {}", other.kind()),
    }
}

/// One name, or a list of them.
fn names_of(value: &Value) -> anyhow::Result<Vec<String>> {
    let items = list_of(value).unwrap_or(std::slice::from_ref(value));
    let names = items.iter().map(|item| item.as_text().map(str::to_owned));
    names.collect::<Option<_>>().context("expected a name, or a list of names")
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        Value::Bool(truth) => Some(truth.to_string()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(format!("{number:?}")),
        Value::Null | Value::List(_) | Value::Map(_) => None,
    }
}

fn time_of(value: &Value) -> anyhow::Result<EventTime> {
    let time = match value {
        Value::Text(text) => read_timestamp(text.as_bytes()),
        Value::Integer(millis) => timestamp_from_millis(*millis),
        _ => None,
    };
    time.map(EventTime)
        .with_context(|| format!("expected a time like 2025-01-31T09:00:00Z, and found {value}"))
}
