//! Follows the tutorial and the README's job: runs the `sh` blocks of a page in their order, and compares
//! their output with the `text` block that follows. In such a block, `...` stands for any text.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use weir_testkit::KafkaBroker;
use weir_tests::client::output_of;
use weir_tests::{Process, TIMEOUT, root, succeed, weir};

/// The broker's address on the pages.
const BROKER: &str = "127.0.0.1:9092";
/// How the pages name the cluster.
const CLUSTER_OPTION: &str = " -m 127.0.0.1:6123";
/// On a busy machine a process may get no processor for longer than the default lease.
const COORDINATOR_OPTIONS: &str = "--listen 127.0.0.1:0 --http 127.0.0.1:0 --lease '20 s'";
/// Placeholders on the pages, each with the output that precedes its value.
const PLACEHOLDERS: [(&str, &str); 2] =
    [("JOB", "submitted with JobID "), ("SAVEPOINT", "Savepoint completed. Path: ")];
/// Parts of the commands that only read, and are repeated until a running job has the expected result.
const REPEATABLE: [&str; 3] = ["sort running-totals/", "weir info ", "scan.bounded.mode"];
const HERE_DOCUMENT: &str = "<<'EOF'";

/// A block of commands, and the output that the page shows for it.
struct Step {
    commands: String,
    output: Option<String>,
}

fn steps(page: &str) -> Vec<Step> {
    let text = std::fs::read_to_string(root().join(page)).expect("the page");
    let mut steps: Vec<Step> = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("sh", commands)) => steps.push(Step { commands: commands.to_owned(), output: None }),
            Some(("text", output)) => {
                steps.last_mut().expect("output follows commands").output = Some(output.to_owned());
            }
            _ => panic!("{page} has a block that is neither commands nor output:\n{block}"),
        }
    }
    assert!(steps.iter().any(|step| step.output.is_some()), "{page} shows no output");
    steps
}

/// Whether `found` equals `expected`, in which `...` stands for any text.
fn is_match(found: &str, expected: &str) -> bool {
    let Some((start, more)) = expected.split_once("...") else { return found == expected };
    let Some(rest) = found.strip_prefix(start) else { return false };
    (0..=rest.len()).filter_map(|skipped| rest.get(skipped..)).any(|end| is_match(end, more))
}

/// A reader's terminal. The fields are dropped in this order, so processes end before their files go.
struct Terminal {
    background: Vec<Process>,
    broker: Option<KafkaBroker>,
    /// The address of the coordinator, once the page has started one.
    coordinator: Option<String>,
    /// What the reader types in place of some words of the page.
    values: BTreeMap<&'static str, String>,
    directory: tempfile::TempDir,
}

impl Terminal {
    fn new() -> Terminal {
        let directory = tempfile::tempdir().expect("a directory");
        Terminal { background: vec![], broker: None, coordinator: None, values: BTreeMap::new(), directory }
    }

    fn follow(mut self, page: &str) {
        for step in steps(page) {
            if step.commands.starts_with("kafka-topics.sh ") {
                self.create_topics(&step.commands);
            } else if step.commands.ends_with(" &\n") {
                step.commands.lines().for_each(|line| self.start(line));
            } else {
                self.run(&step);
            }
        }
    }

    /// A shell for commands of a page, in which `weir` is the binary under test and talks to our cluster.
    fn shell(&self, commands: &str) -> Command {
        let commands = commands.replace(CLUSTER_OPTION, "");
        let commands = self.values.iter().fold(commands, |text, (name, value)| text.replace(name, value));
        let cluster = self.coordinator.as_ref().map(|address| format!("-m {address}")).unwrap_or_default();
        // The harness would end only the shell of a command that hangs.
        let seconds = TIMEOUT.as_secs();
        let function =
            format!("weir() {{ timeout --foreground -s KILL {seconds} weir \"$@\" {cluster}; }}\n");
        let programs = weir().parent().map(Path::to_owned).expect("a program lies in a directory");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a PATH"));
        let mut shell = Command::new("bash");
        shell.arg("-ec").arg(function + &commands).current_dir(self.directory.path()).stdin(Stdio::null());
        // A process that is killed leaves its temporary files.
        shell.env("PATH", path).env("TMPDIR", self.directory.path()).env_remove("RUST_LOG");
        shell
    }

    /// Starts a broker, which stands in for the reader's. The testkit has no `kafka-topics.sh`.
    fn create_topics(&mut self, commands: &str) {
        let broker = KafkaBroker::start();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        for line in commands.lines() {
            let (_, topic) = line.split_once(" --create --partitions 1 --topic ").expect("a new topic");
            runtime.block_on(broker.create_topic(topic, 1));
        }
        self.values.insert(BROKER, broker.address().to_string());
        self.broker = Some(broker);
    }

    /// Starts a command in the background. `exec` calls no function, and leaves no shell around the process.
    fn start(&mut self, line: &str) {
        let line = line.strip_suffix(" &").expect("all commands of the block run in the background");
        let process = if line.starts_with("weir coordinator ") {
            let coordinator = Process::start(self.shell(&format!("exec {line} {COORDINATOR_OPTIONS}")));
            self.coordinator = Some(coordinator.address());
            coordinator
        } else if let Some(address) = &self.coordinator {
            Process::start(self.shell(&format!("exec {line} -m {address}")))
        } else {
            Process::spawn(self.shell(&format!("exec {line}")))
        };
        self.values.insert("PID", process.id().to_string());
        self.background.push(process);
    }

    fn run(&mut self, step: &Step) {
        let found = match &step.output {
            Some(expected) => self.expect_output(&step.commands, expected),
            None => succeed(self.shell(&step.commands)),
        };
        for (name, before) in PLACEHOLDERS {
            if let Some(value) = found.lines().find_map(|line| Some(line.split_once(before)?.1)) {
                self.values.insert(name, value.to_owned());
            }
        }
    }

    fn expect_output(&self, commands: &str, expected: &str) -> String {
        let is_repeatable = REPEATABLE.iter().any(|part| commands.contains(part));
        let started = Instant::now();
        loop {
            match output_of(self.shell(commands)) {
                Ok(found) if is_match(found.trim_end(), expected.trim_end()) => return found,
                Ok(found) | Err(found) => assert!(
                    is_repeatable && started.elapsed() < TIMEOUT,
                    "{commands}\nprints\n{found}\nbut the page shows\n{expected}"
                ),
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

#[test]
fn readme_job_prints_what_the_readme_shows() {
    let mut terminal = Terminal::new();
    terminal.values.insert("target/demo/weir", "weir".to_owned());
    let testdata = terminal.directory.path().join("testdata");
    std::os::unix::fs::symlink(root().join("testdata"), testdata).expect("the directory is ours");
    // The commands without output build and test Weir.
    for step in steps("README.md").iter().filter(|step| step.output.is_some()) {
        terminal.run(step);
    }
}

/// Other pages write their files and scripts in the shell too. Their remaining commands only show a usage.
#[test]
fn examples_in_the_shell_print_what_their_pages_show() {
    let mut search = Command::new("grep");
    search.current_dir(root()).args(["-rlF", HERE_DOCUMENT]);
    search.args(["docs/concepts", "docs/connectors", "docs/errors", "docs/jobs", "docs/sql"]);
    for page in succeed(search).lines() {
        let text = std::fs::read_to_string(root().join(page)).expect("the page");
        let blocks = Vec::from_iter(text.split("```").skip(1).step_by(2));
        let mut terminal = Terminal::new();
        for (index, block) in blocks.iter().enumerate() {
            let Some(commands) = block.strip_prefix("sh\n") else { continue };
            let output = blocks.get(index + 1).and_then(|next| next.strip_prefix("text\n"));
            if output.is_some() || commands.contains(HERE_DOCUMENT) {
                terminal.run(&Step { commands: commands.to_owned(), output: output.map(str::to_owned) });
            }
        }
    }
}

#[test]
fn first_query() {
    Terminal::new().follow("docs/tutorial/1-first-query.md");
}

#[test]
fn event_time_and_windows() {
    Terminal::new().follow("docs/tutorial/2-event-time.md");
}

#[test]
fn from_kafka_to_kafka() {
    Terminal::new().follow("docs/tutorial/3-kafka.md");
}

#[test]
fn recovery_and_rescaling() {
    Terminal::new().follow("docs/tutorial/4-recovery.md");
}

#[test]
fn job_in_yaml() {
    Terminal::new().follow("docs/tutorial/5-yaml-job.md");
}

#[test]
#[ignore = "make test-long"]
fn prove_your_job() {
    let mut terminal = Terminal::new();
    terminal.values.insert("weir chaos", "weir chaos --lease '10 s'".to_owned());
    terminal.follow("docs/tutorial/6-chaos.md");
}

#[test]
fn only_dots_match_other_text() {
    assert!(is_match("job 7 is done", "job ... is ..."));
    assert!(!is_match("job 7 has failed", "job ... is ..."));
    assert!(!is_match("ada,10\nada,10", "ada,10"));
}
