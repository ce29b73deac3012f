//! PyFlink programs with the real binary: the tests of `python/compat`, and the commands that take a program.

mod detector;
mod kafka;

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use weir::process::Harness;
use weir_testkit::python::output_of;
use weir_tests::{Cluster, ClusterOptions, command, eventually, fail, root, run, succeed, weir};

use crate::process::published;

/// Numbers the lines `KEY,SECOND` of each key, and reports each line again 15 seconds later.
const COUNTER: &str = r#"
import sys
from pyflink.common import Duration, Encoder, Types, WatermarkStrategy
from pyflink.common.watermark_strategy import TimestampAssigner
from pyflink.datastream import KeyedProcessFunction, StreamExecutionEnvironment
from pyflink.datastream.connectors.file_system import FileSink, FileSource, StreamFormat
from pyflink.datastream.state import ValueStateDescriptor

PASSWORD = "sesame"
KEYS = {"a", "b", "c", "d"}

class Seconds(TimestampAssigner):
    def extract_timestamp(self, line, previous):
        return int(line.split(",")[1]) * 1000

class Count(KeyedProcessFunction):
    def open(self, context):
        self.count = context.get_state(ValueStateDescriptor("count", Types.LONG()))

    def process_element(self, line, context):
        assert PASSWORD and context.get_current_key() in KEYS
        self.count.update((self.count.value() or 0) + 1)
        context.timer_service().register_event_time_timer(context.timestamp() + 15000)
        yield f"first {context.get_current_key()} count {self.count.value()}"

    def on_timer(self, time, context):
        yield f"first {context.get_current_key()} timer {time // 1000}"

directory, mode = sys.argv[1:]
env = StreamExecutionEnvironment.get_execution_environment()
env.set_parallelism(1)
env.enable_checkpointing(200)
source = FileSource.for_record_stream_format(StreamFormat.text_line_format(), f"{directory}/in")
if mode == "endless":
    source = source.monitor_continuously(Duration.of_millis(100))
lines = env.from_source(source.build(), WatermarkStrategy.no_watermarks(), "lines").uid("lines")
strategy = WatermarkStrategy.for_monotonous_timestamps().with_timestamp_assigner(Seconds())
keyed = lines.assign_timestamps_and_watermarks(strategy).key_by(lambda line: line.split(",")[0])
counts = keyed.process(Count(), Types.STRING()).set_parallelism(2)
sink = FileSink.for_row_format(f"{directory}/out", Encoder.simple_string_encoder()).build()
counts.sink_to(sink).uid("out")
env.execute("counter")
"#;
/// Sums the tripled lengths of lines, with a scalar function, an aggregate function and a module of its own.
const WITH_TABLES: &str = r#"
import rates
from pyflink.common import Duration, Encoder, RowKind, Types, WatermarkStrategy
from pyflink.datastream import StreamExecutionEnvironment
from pyflink.datastream.connectors.file_system import FileSink, FileSource, StreamFormat
from pyflink.table import AggregateFunction, StreamTableEnvironment
from pyflink.table.udf import udaf, udf

class Sum(AggregateFunction):
    def create_accumulator(self): return [0]
    def accumulate(self, total, value): total[0] += value
    def get_value(self, total): return total[0]

env = StreamExecutionEnvironment.get_execution_environment()
env.enable_checkpointing(200)
tables = StreamTableEnvironment.create(env)
tables.create_temporary_function("tripled", udf(lambda line: len(line) * rates.FACTOR, result_type="INT"))
tables.create_temporary_function("total", udaf(Sum(), result_type="INT"))
source = FileSource.for_record_stream_format(StreamFormat.text_line_format(), "in")
source = source.monitor_continuously(Duration.of_millis(100)).build()
tables.create_temporary_view("lines", env.from_source(source, WatermarkStrategy.no_watermarks(), "lines"))
totals = tables.to_changelog_stream(tables.sql_query("SELECT total(tripled(f0)) FROM lines"))
totals = totals.filter(lambda row: row.get_row_kind() != RowKind.UPDATE_BEFORE)
sink = FileSink.for_row_format("out", Encoder.simple_string_encoder()).build()
totals.map(lambda row: str(row[0]), Types.STRING()).sink_to(sink)
env.execute("totals")
"#;
/// Counts the lines of each key in SQL. Further queries go in the place of `# MORE`.
const QUERIES: &str = r#"
import os
from pyflink.common import Encoder, RowKind, Types
from pyflink.datastream import StreamExecutionEnvironment
from pyflink.datastream.connectors.file_system import FileSink
from pyflink.table import StreamTableEnvironment

env = StreamExecutionEnvironment.get_execution_environment()
env.enable_checkpointing(200)
tables = StreamTableEnvironment.create(env)
tables.execute_sql(f"""CREATE TABLE lines (k STRING, n INT) WITH ('connector' = 'filesystem',
    'path' = '{os.getcwd()}/in', 'format' = 'csv', 'source.monitor-interval' = '100 ms')""")

def count(version, directory):
    query = tables.sql_query(f"SELECT '{version}', k, COUNT(*) FROM lines GROUP BY k")
    changes = tables.to_changelog_stream(query)
    counts = changes.filter(lambda row: row.get_row_kind() != RowKind.UPDATE_BEFORE)
    texts = counts.map(lambda row: "{} {} count {}".format(*row), Types.STRING())
    texts.sink_to(FileSink.for_row_format(directory, Encoder.simple_string_encoder()).build())
    return changes

# MORE
count("first", "out")
env.execute("counts")
"#;
/// How a zip archive begins in base64.
const PLAIN_ARCHIVE: &str = "UEsDBB";
/// How a payload begins in base64.
const PLAIN_PAYLOAD: &str = "ZGVmbGF0ZWQg";
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// The directory of a user, with a virtual environment that has this checkout's modules.
struct Project(TempDir);

impl Project {
    fn new() -> Project {
        let project = Project(tempfile::tempdir().expect("a directory"));
        let readers = output_of(&mut Command::new(root().join("scripts/python-readers")));
        let readers = readers.trim_end();
        output_of(Command::new(readers).args(["-m", "venv", "--without-pip"]).arg(project.path("venv")));
        let paths = [packages_of(readers), root().join("python"), root().join("python/compat")];
        let paths = paths.map(|path| format!("{}\n", path.display())).concat();
        std::fs::write(packages_of(&project.python()).join("weir.pth"), paths).expect("it is ours");
        std::fs::create_dir(project.path("in")).expect("it is ours");
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn python(&self) -> String {
        self.path("venv/bin/python").display().to_string()
    }

    /// The file appears whole.
    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("partial"), text).expect("it is ours");
        std::fs::rename(self.path("partial"), self.path(name)).expect("it is ours");
    }

    /// Makes a command run here, with this project's interpreter.
    fn here(&self, mut weir: Command) -> Command {
        weir.arg(format!("-Dpython.executable={}", self.python())).current_dir(self.0.path());
        weir
    }

    /// As [`Project::here`], with the arguments of [`COUNTER`].
    fn counter(&self, weir: Command, mode: &str) -> Command {
        let mut weir = self.here(weir);
        weir.arg(format!("-Dpython.arguments='{}' {mode}", self.0.path().display()));
        weir
    }

    /// Adds a line for each key and second.
    fn give(&self, first: u32, last: u32) {
        let lines = (first..=last).flat_map(|second| KEYS.map(|key| format!("{key},{second}\n")));
        self.write(&format!("in/{first}"), &String::from_iter(lines));
    }

    fn wait_for_lines(&self, expected: &[String]) {
        let out = self.path("out");
        eventually("the lines are published", || out.exists() && published(&out).len() >= expected.len());
        let mut expected = expected.to_vec();
        expected.sort();
        assert_eq!(published(&out), expected);
    }
}

fn packages_of(python: &str) -> PathBuf {
    let asking = ["-c", "import sysconfig; print(sysconfig.get_path('purelib'))"];
    PathBuf::from(output_of(Command::new(python).args(asking)).trim_end())
}

/// The lines of [`COUNTER`] that begin with `version` and end with each of `numbers`.
fn lines(version: &str, kind: &str, numbers: impl Iterator<Item = u32>) -> Vec<String> {
    numbers.flat_map(|number| KEYS.map(|key| format!("{version} {key} {kind} {number}"))).collect()
}

fn add_python_worker(cluster: &mut Cluster) {
    cluster.layout.worker_arguments.push("--allow-python".to_owned());
    cluster.add_worker(2);
}

fn is_stored(cluster: &Cluster, text: &str) -> bool {
    let files = weir_launcher::files_below(&cluster.layout.directory);
    // A checkpoint can go away meanwhile.
    files.iter().flat_map(std::fs::read).any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

/// The first block of a page in this language.
fn block(page: &str, language: &str) -> String {
    let page = std::fs::read_to_string(root().join(page)).expect("the page");
    let start = format!("{language}\n");
    page.split("```").find_map(|block| block.strip_prefix(&start)).expect("the block").to_owned()
}

#[test]
fn tests_of_the_package_pass() {
    let project = Project::new();
    let mut python = Command::new(project.python());
    python.args(["-B", "-m", "unittest", "discover", "--start-directory"]);
    python.arg(root().join("python/compat/tests")).current_dir(project.path("")).env("WEIR_BINARY", weir());
    let paths = std::env::join_paths([root().join("python"), root().join("python/compat")]).unwrap();
    let output = python.env("PYTHONPATH", paths).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("Ran 0 tests"), "{said}");
}

#[test]
fn program_that_gives_no_job_is_explained() {
    let project = Project::new();
    let validate = || fail(project.here(command(&["validate", "job.py"])));
    assert!(validate().contains("read the file 'job.py'"));

    project.write("job.py", "import pyflink");
    assert!(validate().contains("has ended without executing a job"));
    project.write("job.py", "\nraise KeyError('mine')");
    let raised = validate();
    assert!(raised.contains("job.py\", line 2") && raised.contains("KeyError: 'mine'"), "{raised}");
    let lost = fail(project.here(command(&["validate", "job.py", "-Dpython.client.executable=./none"])));
    assert!(lost.contains("run 'job.py' with './none'"), "{lost}");

    project.write("job.py", "open('started', 'w')");
    let packages = packages_of(&project.python());
    std::fs::remove_file(packages.join("weir.pth")).unwrap();
    assert!(validate().contains("Install the wheel weir-pyflink"));
    std::fs::create_dir(packages.join("pyflink")).unwrap();
    for name in ["__init__.py", "pyflink_gateway_server.py"] {
        std::fs::write(packages.join("pyflink").join(name), "").unwrap();
    }
    assert!(validate().contains("is that of apache-flink"));
    assert!(!project.path("started").exists());
}

#[test]
fn cluster_runs_a_program_only_if_python_is_allowed() {
    let project = Project::new();
    project.write("job.py", COUNTER);
    project.give(1, 2);
    let mut cluster = Cluster::with(0, 2, ClusterOptions::patient());
    let refused = fail(project.counter(cluster.client(&["run", "job.py"]), "bounded"));
    assert!(refused.contains("--allow-python"), "{refused}");

    cluster.add_coordinator_arguments(&["--allow-python"]);
    cluster.restart_coordinator();
    add_python_worker(&mut cluster);
    succeed(project.counter(cluster.client(&["run", "job.py"]), "bounded"));
    project.wait_for_lines(&[lines("first", "count", 1..=2), lines("first", "timer", 16..=17)].concat());
}

#[test]
fn state_and_timers_outlive_a_killed_worker_and_an_edit() {
    let project = Project::new();
    project.write("job.py", COUNTER);
    let mut options = ClusterOptions::patient();
    options.coordinator_arguments.push("--allow-python".to_owned());
    let mut cluster = Cluster::with(0, 2, options);
    add_python_worker(&mut cluster);
    let apply = |cluster: &Cluster| {
        succeed(project.counter(cluster.client(&["apply", "job.py", "--probation", "0 s"]), "endless"))
    };

    project.give(1, 10);
    apply(&cluster);
    let mut expected = lines("first", "count", 1..=10);
    project.wait_for_lines(&expected);
    assert!(apply(&cluster).contains("'counter' is unchanged"));
    let kept = run(cluster.client(&["history", "counter", "--revision", "1"]));
    let note =
        "# The PyFlink program \"job.py\" made this job. Its text is not kept: submit the program again.";
    assert_eq!(String::from_utf8_lossy(&[kept.stdout, kept.stderr].concat()).trim_end(), note);
    let stored = ["WEIR_SEALED_", PLAIN_PAYLOAD, "WEIR_WRITTEN_"].map(|text| is_stored(&cluster, text));
    assert_eq!(stored, [true, false, false]);

    project.give(11, 20);
    cluster.workers[0].kill();
    cluster.revive_workers(2);
    expected.extend(lines("first", "count", 11..=20));
    expected.extend(lines("first", "timer", 16..=19));
    project.wait_for_lines(&expected);

    project.write("job.py", &COUNTER.replace("first", "second"));
    assert!(apply(&cluster).contains("Revision 2"));
    project.give(21, 30);
    expected.extend(lines("second", "count", 21..=30));
    expected.extend(lines("second", "timer", 20..=29));
    project.wait_for_lines(&expected);
}

#[test]
#[ignore = "make test-long"]
fn functions_of_tables_and_carried_modules_are_sealed() {
    let project = Project::new();
    project.write("rates.py", "FACTOR = 3");
    project.write("job.py", WITH_TABLES);
    project.give(1, 2);
    let mut options = ClusterOptions::patient();
    options.coordinator_arguments.push("--allow-python".to_owned());
    let mut cluster = Cluster::with(0, 2, options);
    add_python_worker(&mut cluster);
    let apply = || succeed(project.here(cluster.client(&["apply", "job.py", "--probation", "0 s"])));
    apply();
    project.wait_for_lines(&[1, 2, 3, 4, 5, 6, 7, 8].map(|count| (count * 9).to_string()));
    assert!(apply().contains("is unchanged"));
    assert!(is_stored(&cluster, "WEIR_SEALED_") && !is_stored(&cluster, PLAIN_ARCHIVE));
}

#[test]
fn query_keeps_its_state_beside_a_new_one_that_has_a_uid() {
    let project = Project::new();
    let mut options = ClusterOptions::patient();
    options.coordinator_arguments.push("--allow-python".to_owned());
    let mut cluster = Cluster::with(0, 2, options);
    add_python_worker(&mut cluster);
    let apply_with = |more: &str| {
        project.write("job.py", &QUERIES.replace("# MORE", more));
        project.here(cluster.client(&["apply", "job.py", "--probation", "0 s"]))
    };
    project.give(1, 2);
    succeed(apply_with(""));
    project.wait_for_lines(&lines("first", "count", 1..=2));

    let refused = run(apply_with("count('second', 'more')"));
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("give the new query's stream a `uid()`"));
    succeed(apply_with("count('second', 'more').uid('second')"));
    project.give(3, 3);
    project.wait_for_lines(&lines("first", "count", 1..=3));
    let more = project.path("more");
    eventually("the new query has read all", || more.exists() && published(&more).len() >= 3 * KEYS.len());
    let mut expected = lines("second", "count", 1..=3);
    expected.sort();
    assert_eq!(published(&more), expected);
}

#[test]
fn model_that_is_too_large_for_a_job_goes_through_a_directory() {
    let project = Project::new();
    let model = "import random\nMODEL = random.Random(1).randbytes(5 << 20)";
    project.write(
        "job.py",
        &COUNTER
            .replace("import sys", &format!("import sys\n{model}"))
            .replace("assert ", "assert MODEL and "),
    );
    project.give(1, 1);
    let run = || project.counter(command(&["local", "run", "job.py"]), "bounded");
    let refused = fail(run());
    assert!(
        refused.contains("process(Count)") && refused.contains("-D python.pickle-directory="),
        "{refused}"
    );

    let mut advised = run();
    advised.arg("-Dpython.pickle-directory=pickles");
    succeed(advised);
    project.wait_for_lines(&[lines("first", "count", 1..=1), lines("first", "timer", 16..=16)].concat());
}

#[test]
fn program_has_tests_as_any_job() {
    let project = Project::new();
    project.write("job.py", COUNTER);
    let tests = "
job: job.py
parameters: {python.arguments: /nowhere endless}
tests:
  - name: a timer follows its line
    steps:
      - give: {lines: [{value: 'a,1'}, {value: 'a,17'}]}
      - expect: {out: [{value: first a count 1}, {value: first a count 2}, {value: first a timer 16}]}";
    project.write("job.test.yaml", tests);
    assert!(succeed(project.here(command(&["test"]))).contains("1 passed, 0 failed"));
}

#[test]
fn detector_of_the_manual_finds_the_same_fraud_in_each_language() -> weir::process::Result {
    const PAGE: &str = "docs/jobs/porting-a-detector.md";
    let project = Project::new();
    let payments = block(PAGE, "json");
    project.write("payments.jsonl", &payments);
    project.write("detector.sql", &block(PAGE, "sql"));
    project.write("detector.py", &block(PAGE, "python"));
    let printed = succeed(project.here(command(&["local", "run", "detector.py"])));
    assert_eq!(printed, "ada 740.0\n");
    let printed = succeed(project.here(command(&["sql", "detector.sql"])));
    assert!(printed.contains("ada") && printed.contains("740") && printed.contains("1 row"), "{printed}");

    assert!(include_str!("pyflink/detector.rs").ends_with(&block(PAGE, "rust")));
    let columns = ["account STRING", "amount DOUBLE", "paid_at TIMESTAMP"];
    let input = Harness::of(detector::Detector::open).columns(&columns);
    let mut harness = input.key(&["account"]).event_time("paid_at").start()?;
    harness.rows(&payments)?;
    let alert = r#"{"account":"ada","amount":740.0,"paid_at":"2025-01-01T09:00:30Z"}"#;
    assert_eq!(harness.output().json(), [alert]);
    Ok(())
}
