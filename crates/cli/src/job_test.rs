//! `weir test`: finds files of tests, plans their jobs, has `weir_rehearsal` run them, and reports.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_graph::document::read_declaration;
use weir_rehearsal::job_test::{self, DeclaredTable, Program, Test, TestFile, TestResult, TestedJob};
use weir_rehearsal::junit::{self, Case, Ending, Suite, printable};

use crate::arguments::definition;
use crate::job_file::{self, JobText, Language};
use crate::output::{RefusedJob, error_text, line, warning};
use crate::sql::{self, Transcript};
use crate::{EXIT_TROUBLE, engine, exit};

pub(crate) const NAME: &str = "test";
/// How the files end that are found in a directory.
const SUFFIXES: [&str; 2] = [".test.yaml", ".test.yml"];
/// Directories of build tools, which are large and have copies.
const SKIPPED_DIRECTORIES: [&str; 2] = ["node_modules", "target"];

type Parameters = BTreeMap<String, String>;

/// Run a job on the rows of its tests, without servers, and compare with the expected rows.
///
/// It opens none of the job's sources, tables and sinks (docs/jobs/testing.md). The exit code is 0 if all
/// tests pass, 1 if one fails, and 2 if one could not run.
#[derive(Parser, Debug)]
#[command(name = NAME)]
struct TestOptions {
    /// Files of tests, or directories that are searched for *.test.yaml.
    #[arg(value_name = "PATH", default_value = ".")]
    paths: Vec<PathBuf>,
    /// Run only the tests whose names contain this text.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Fills ${name} in the job, or sets a configuration key. It replaces a parameter of the tests.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition)]
    definitions: Vec<(String, String)>,
    /// Write the rows that the job gives into each expect step that does not hold.
    #[arg(long)]
    record: bool,
    /// Write the results as JUnit XML too.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// The command.
pub(crate) fn command() -> clap::Command {
    TestOptions::command()
}

/// Runs the command, and ends the process with its status.
pub(crate) async fn run(own: &ArgMatches) -> anyhow::Result<()> {
    let options = TestOptions::from_arg_matches(own)?;
    // Operators call each other, and need the stack of a worker's thread.
    let runtime = tokio::runtime::Handle::current();
    let thread = std::thread::Builder::new().stack_size(weir_worker::task::STACK_BYTES);
    let testing = thread.spawn(move || runtime.block_on(test_all(&options)))?;
    let status = tokio::task::block_in_place(|| testing.join());
    exit::now(status.unwrap_or(Ok(EXIT_TROUBLE)).unwrap_or_else(|error| {
        warning(&error_text(&error));
        EXIT_TROUBLE
    }))
}

async fn test_all(options: &TestOptions) -> anyhow::Result<i32> {
    // An earlier report must not pass for this one.
    write_junit(options, &[])?;
    let given = job_file::definitions(&options.definitions, None)?;
    let mut paths = Vec::new();
    for path in &options.paths {
        let count = paths.len();
        find_files(path, &mut paths).with_context(|| format!("search {}", path.display()))?;
        ensure!(
            paths.len() > count,
            "{} has no file *{} (docs/jobs/testing.md)",
            path.display(),
            SUFFIXES[0]
        );
    }
    let mut suites = Vec::new();
    for path in &paths {
        let suite = test_file(path, options, &given).await;
        print(&suite);
        suites.push(suite);
    }
    let [passed, failed, errors] = [Ending::Passed, Ending::Failed, Ending::Error]
        .map(|ending| suites.iter().map(|suite| suite.count(ending)).sum::<usize>());
    ensure!(passed + failed + errors > 0, "no test has a name that contains the text of --only");
    write_junit(options, &suites)?;
    let not_run = if errors > 0 { format!(", {errors} could not run") } else { String::new() };
    line(&format!("{passed} passed, {failed} failed{not_run}"));
    Ok(if errors > 0 { EXIT_TROUBLE } else { i32::from(failed > 0) })
}

fn write_junit(options: &TestOptions, suites: &[Suite]) -> anyhow::Result<()> {
    let Some(path) = &options.junit else { return Ok(()) };
    let written = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = written.and_then(|()| std::fs::write(path, junit::page(suites)));
    written.with_context(|| format!("write {}", path.display()))
}

/// Adds a file, or the files of tests below a directory, by name. Links to directories are not followed.
fn find_files(path: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if !path.metadata()?.is_dir() {
        found.push(path.strip_prefix(".").unwrap_or(path).to_owned());
        return Ok(());
    }
    let mut entries = path.read_dir()?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_wanted = match entry.file_type()?.is_dir() {
            true => !SKIPPED_DIRECTORIES.contains(&name.as_str()),
            false => SUFFIXES.iter().any(|suffix| name.ends_with(suffix)),
        };
        if is_wanted && !name.starts_with('.') {
            find_files(&entry.path(), found)?;
        }
    }
    Ok(())
}

async fn test_file(path: &Path, options: &TestOptions, given: &Parameters) -> Suite {
    let clock = SystemClock::default();
    let mut runner = FileRunner { options, given, jobs: BTreeMap::new() };
    let cases = runner.cases(path).await.unwrap_or_else(|error| {
        let name = "the file".to_owned();
        vec![Case { name, time_ms: 0, ending: Ending::Error, text: format!("{error:#}") }]
    });
    let time_ms = clock.monotonic().as_millis() as u64;
    Suite { name: path.display().to_string(), time_ms, properties: Vec::new(), cases }
}

struct FileRunner<'a> {
    options: &'a TestOptions,
    given: &'a Parameters,
    /// The job of the file with each set of parameters.
    jobs: BTreeMap<Parameters, TestedJob>,
}

impl FileRunner<'_> {
    async fn cases(&mut self, path: &Path) -> anyhow::Result<Vec<Case>> {
        if self.options.record {
            self.record(&TestFile::read(path)?).await?;
        }
        // What was recorded is tested too, which shows a result that changes from run to run.
        let file = TestFile::read(path)?;
        let mut cases = Vec::new();
        for test in self.chosen(&file) {
            let clock = SystemClock::default();
            let (ending, lines) = match self.run(&file, test).await {
                Ok(TestResult { failure: None, notes, .. }) => (Ending::Passed, notes),
                Ok(TestResult { failure: Some(failure), notes, .. }) => {
                    (Ending::Failed, [vec![failure], notes].concat())
                }
                Err(error) => (Ending::Error, vec![format!("{error:#}")]),
            };
            let time_ms = clock.monotonic().as_millis() as u64;
            cases.push(Case { name: test.name.clone(), time_ms, ending, text: lines.join("\n") });
        }
        Ok(cases)
    }

    fn chosen<'f>(&self, file: &'f TestFile) -> Vec<&'f Test> {
        let only = self.options.only.as_deref().unwrap_or_default();
        file.tests.iter().filter(|test| test.name.contains(only)).collect()
    }

    async fn record(&mut self, file: &TestFile) -> anyhow::Result<()> {
        let mut recorded = Vec::new();
        for test in self.chosen(file) {
            // The run that follows reports a test that cannot run.
            if let Ok(result) = self.run(file, test).await {
                recorded.extend(result.recorded);
            }
        }
        for path in file.record(&recorded)? {
            line(&format!("Recorded {}", path.display()));
        }
        Ok(())
    }

    async fn run(&mut self, file: &TestFile, test: &Test) -> anyhow::Result<TestResult> {
        let mut parameters = test.parameters.clone();
        parameters.extend(self.given.clone());
        let tested = match self.jobs.entry(parameters.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let files = file.job.clone();
                unknown.insert(tokio::task::spawn_blocking(move || read_job(&files, &parameters)).await??)
            }
        };
        let engine = engine().clone().allowing_python();
        let program = Program {
            registry: engine.registry(),
            functions: engine.functions(),
            catalog: &engine.catalog(),
        };
        let directory = crate::scratch::directory("weir-test-");
        job_test::run(test, tested, program, directory.context("make a scratch directory")?.path()).await
    }
}

/// The job as `weir apply` reads it, but without a cluster's catalog or an outside one.
fn read_job(files: &[PathBuf], parameters: &Parameters) -> anyhow::Result<TestedJob> {
    let definitions = Vec::from_iter(parameters.clone());
    let parts = files.iter().map(|file| JobText::of_job(file, Language::Sql, &definitions));
    let parts = parts.collect::<anyhow::Result<Vec<_>>>()?;
    let has_program = parts.iter().any(|part| part.is_of_program);
    ensure!(parts.len() == 1 || !has_program, "a Python program is a whole job: name no other file in `job`");
    if parts.first().is_some_and(|part| part.language == Language::Yaml) {
        let name = Vec::from_iter(parts.iter().map(|part| part.name.as_str())).join(" + ");
        let text = Vec::from_iter(parts.iter().map(|part| part.text.trim_start_matches('\u{feff}')));
        let document = read_declaration(&text.join("\n"), parameters, &name);
        let mut job = document.map_err(|problems| RefusedJob { problems })?.job;
        engine().complete(&mut job)?;
        return Ok(TestedJob { job, tables: None });
    }
    let mut transcript = Transcript::default();
    let mut script = String::new();
    for part in &parts {
        // The transcript puts blank lines in the place of the earlier parts.
        let placed = transcript.add(&part.name, &part.text);
        script += &placed[script.matches('\n').count()..];
    }
    sql::check_definitions(&definitions, None, Some(&(String::new(), script.clone())))?;
    let prepared =
        engine().local_session().prepare_declaration(&script, parameters, &engine().local_catalog());
    let prepared = prepared.map_err(|problems| transcript.refusal(&problems))?;
    prepared.warnings.iter().for_each(|found| warning(&transcript.warning(found)));
    let tables = prepared.read_tables.into_iter();
    let tables = tables.map(|(uid, table)| (uid, DeclaredTable { name: table.name, columns: table.columns }));
    Ok(TestedJob { job: prepared.job, tables: Some(tables.collect()) })
}

fn print(suite: &Suite) {
    if suite.cases.is_empty() {
        return;
    }
    line(&printable(&suite.name));
    for case in &suite.cases {
        let word = match case.ending {
            Ending::Passed => "ok",
            Ending::Failed => "FAILED",
            Ending::Error | Ending::Skipped => "ERROR",
        };
        line(&printable(&format!("  {word:6}  {}", case.name)));
        case.text.lines().for_each(|text| line(&printable(&format!("          {text}"))));
    }
}
