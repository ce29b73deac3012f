//! Functions in Python and the Python client, with the real binary. `crates/python` tests the child itself.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use weir_testkit::python::output_of;
use weir_tests::{Cluster, ClusterOptions, command, eventually, fail, files_below, root, run, succeed};

mod aggregates;

const FUNCTIONS: &str = r#"
import os, pathlib, time
import pyarrow.compute as pc
from weir import udf, udtf

def is_first(name):
    mark = pathlib.Path("@DIR@", name)
    return not mark.exists() and mark.write_text(f"{os.getpid()} {os.getcwd()}\n")

@udf
def share(n: int) -> int:
    print("sharing among", n)
    if n == 2 and is_first("crashed"):
        os.abort()
    if n == 3 and is_first("hung"):
        time.sleep(1000)
    return 12 / n

@udtf(result_types=["STRING", "INT"])
def letters(word):
    return [(letter, place) for place, letter in enumerate(word or "")]

shout = udf(pc.utf8_upper, "STRING", "STRING", func_type="arrow")

@udf
def stuck_once(n: int) -> str:
    if is_first("stuck"):
        sum(range(1 << 62))
    return f"{n} {os.environ.get('AWS_SECRET_ACCESS_KEY')}"
"#;

const TABLES: &str = "
SET 'python.files' = 'mine.py';
CREATE TABLE numbers (n INT, word STRING)
WITH ('connector' = 'filesystem', 'path' = '@DIR@/in.jsonl', 'format' = 'json');
CREATE TABLE results (line STRING) WITH ('connector' = 'filesystem', 'path' = '@DIR@/out', 'format' = 'raw');
";

fn interpreter() -> String {
    output_of(&mut Command::new(root().join("scripts/python-readers"))).trim_end().to_owned()
}

/// The directory of a user, with functions and input.
struct Project(TempDir);

impl Project {
    fn new(input: &str) -> Project {
        let project = Project(tempfile::tempdir().expect("a directory"));
        project.write("mine.py", FUNCTIONS);
        project.write("in.jsonl", input);
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let text = text.replace("@DIR@", &self.0.path().display().to_string());
        std::fs::write(self.path(name), text).expect("the directory is ours");
    }

    /// Makes a `weir sql` run this script.
    fn sql(&self, mut weir: Command, script: &str) -> Command {
        self.write("script.sql", script);
        let executable = format!("python.executable={}", interpreter());
        weir.args(["-f", "script.sql", "-D", &executable]).current_dir(self.0.path());
        weir
    }

    /// The sorted lines that a sink has published.
    fn lines(&self, name: &str) -> Vec<String> {
        let path = self.path(name);
        let files = if path.is_file() { vec![path] } else { files_below(&path) };
        let is_visible =
            |file: &&PathBuf| !file.file_name().unwrap_or_default().to_string_lossy().starts_with(['.', '_']);
        let texts = files.iter().filter(is_visible).map(|file| std::fs::read_to_string(file).expect("text"));
        let mut lines: Vec<String> = texts.collect::<String>().lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }
}

#[test]
fn example_of_the_manual_runs_as_script_and_as_job_file() {
    let page = std::fs::read_to_string(root().join("docs/sql/python.md")).expect("the page");
    let block = |language: &str| page.split("```").find_map(|block| block.strip_prefix(language)).unwrap();
    let project = Project::new("{\"km\": 120}\n");
    project.write("routes.py", block("python\n"));
    let printed = succeed(project.sql(command(&["sql"]), block("sql\n")));
    for city in ["Lyon", "Turin"] {
        assert!(printed.lines().any(|line| line.contains(city) && line.contains("3.75")), "{printed}");
    }

    let function =
        format!("kind: python, name: routes.hours, files: [routes.py], executable: {:?}", interpreter());
    let job = format!(
        "name: trips
operators:
  - {{uid: trips, kind: file_source, path: @DIR@/in.jsonl, format: json, schema: [km INT]}}
  - {{uid: hours, kind: call, input: trips, function: {{{function}}}, arguments: [km], results: [hours]}}
  - {{uid: out, kind: file_sink, input: hours, path: @DIR@/out.jsonl, format: json}}"
    );
    project.write("job.yaml", &job);
    let mut local = command(&["local", "run", "job.yaml"]);
    local.current_dir(project.path(""));
    succeed(local);
    assert_eq!(project.lines("out.jsonl"), [r#"{"km":120,"hours":1.5}"#]);
}

#[test]
fn file_for_pyflink_runs_with_the_parameters_of_its_job() {
    let project = Project::new("{\"word\": \"a\"}\n");
    let code = "from pyflink.table import DataTypes, ScalarFunction
from pyflink.table.udf import udf
class Tag(ScalarFunction):
    def open(self, context): self.tag = context.get_job_parameter('tag', 'none')
    def eval(self, word): return word + self.tag
tagged = udf(Tag(), result_type=DataTypes.STRING())";
    project.write("mine.py", code);
    let script = format!(
        "{TABLES} SET 'pipeline.global-job-parameters' = 'tag:-north';
         CREATE FUNCTION tagged AS 'mine.tagged' LANGUAGE PYTHON;
         INSERT INTO results SELECT tagged(word) FROM numbers;"
    );
    succeed(project.sql(command(&["sql"]), &script));
    assert_eq!(project.lines("out"), ["a-north"]);
}

#[test]
fn bad_rows_are_dead_letters_and_a_crash_or_hang_loses_none() {
    let rows = [(1, "ab"), (0, "zero"), (2, "c"), (3, ""), (5, "fraction"), (4, "é")];
    let project =
        Project::new(&rows.map(|(n, word)| format!("{{\"n\":{n},\"word\":\"{word}\"}}\n")).concat());
    let script = "
        SET 'python.timeout' = '5 s';
        CREATE FUNCTION share AS 'mine.share' LANGUAGE PYTHON;
        CREATE FUNCTION letters AS 'mine.letters' LANGUAGE PYTHON;
        CREATE FUNCTION shout AS 'mine.shout' LANGUAGE PYTHON;
        CREATE TABLE bad (code STRING, message STRING)
        WITH ('connector' = 'filesystem', 'path' = '@DIR@/bad', 'format' = 'json');
        SET 'dead-letters.table' = 'bad';
        INSERT INTO results
        SELECT CONCAT_WS(' ', CAST(share(n) AS STRING), shout(letter), CAST(place AS STRING))
        FROM numbers LEFT JOIN LATERAL TABLE(letters(word)) AS l (letter, place) ON TRUE
        WHERE place IS NULL OR place < 2;";
    let output = run(project.sql(command(&["sql"]), &format!("{TABLES}{script}")));
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{log}");
    assert_eq!(project.lines("out"), ["12 A 0", "12 B 1", "3 É 0", "4", "6 C 0"]);
    assert!(project.path("crashed").exists() && project.path("hung").exists());
    assert!(log.contains("sharing among 4") && log.contains("was killed by signal 6"), "{log}");
    let letters = project.lines("bad");
    let count = |text: &str| letters.iter().filter(|letter| letter.contains(text)).count();
    let texts = ["\"bad-record-python\"", "in share\\n    return 12 / n", "2.4, which does not fit BIGINT"];
    assert_eq!((letters.len(), texts.map(count)), (4, [4, 2, 2]), "{letters:#?}");
}

#[test]
fn cluster_runs_python_only_if_allowed_and_a_killed_worker_takes_its_child_along() {
    let project = Project::new("{\"n\": 7}\n");
    let script = format!(
        "{TABLES} SET 'restart-strategy.type' = 'fixed-delay'; SET 'python.timeout' = '1 h';
        SET 'restart-strategy.fixed-delay.attempts' = '9';
        CREATE FUNCTION f AS 'mine.stuck_once' LANGUAGE PYTHON; INSERT INTO results SELECT f(n) FROM numbers;"
    );
    let mut cluster = Cluster::start(1, 1);
    let refused = fail(project.sql(cluster.client(&["sql"]), &script));
    assert!(refused.contains("on this cluster") && refused.contains("--allow-python"), "{refused}");
    cluster.add_coordinator_arguments(&["--allow-python"]);
    cluster.restart_coordinator();
    let failed = fail(project.sql(cluster.client(&["sql"]), &script));
    assert!(failed.contains("on this worker") && failed.contains("--allow-python"), "{failed}");
    assert!(!project.path("stuck").exists());

    cluster.layout.worker_arguments.push("--allow-python".to_owned());
    cluster.restart_worker(0, 1);
    let submitted = succeed(project.sql(cluster.client(&["sql", "-d"]), &script));
    let job = submitted.split_whitespace().last().expect("the job's id");
    let mark = || std::fs::read_to_string(project.path("stuck")).unwrap_or_default();
    eventually("the function runs", || mark().ends_with('\n'));
    let mark = mark();
    let (process, directory) = mark.trim_end().split_once(' ').expect("two words");
    let leftovers = [&Path::new("/proc").join(process), Path::new(directory)];
    assert!(leftovers.iter().all(|path| path.exists()));
    cluster.workers[0].kill();
    eventually("the child has gone", || leftovers.iter().all(|path| !path.exists()));

    // The job has its own copy of the code.
    std::fs::remove_file(project.path("mine.py")).expect("it is ours");
    cluster.revive_workers(1);
    cluster.wait_for(job, "State      FINISHED");
    assert_eq!(project.lines("out"), ["7 None"], "the worker has the variable, and the child has not");
}

const TOKEN: &str = "weir-test-token-of-the-administrator";

/// A cluster with TLS that takes [`TOKEN`] and functions in Python.
fn guarded_cluster(project: &Project, coordinators: usize, job_defaults: &str) -> Cluster {
    let certificates = root().join("testdata/tls");
    project.write("token", TOKEN);
    let token_file = format!("--admin-token-file={}", project.path("token").display());
    let files = [("WEIR_TLS_CA", "ca.pem"), ("WEIR_TLS_CERT", "node.pem"), ("WEIR_TLS_KEY", "node.key")];
    let variable =
        |(name, file): (&str, &str)| (name.to_owned(), certificates.join(file).display().to_string());
    let defaults = ("WEIR_JOB_DEFAULTS".to_owned(), job_defaults.to_owned());
    let options = ClusterOptions {
        environment: files.map(variable).into_iter().chain([defaults]).collect(),
        coordinator_arguments: vec!["--allow-python".into(), "--allow-token-clients".into(), token_file],
        ..ClusterOptions::patient()
    };
    let mut cluster = Cluster::launch(coordinators, 0, 1, options);
    cluster.layout.worker_arguments.push("--allow-python".to_owned());
    cluster.add_worker(1);
    cluster
}

/// Runs the program `tests/cluster.py` of one directory with the package `weir` of another.
fn run_client(program: &Path, package: &Path, job_defaults: &str) {
    let (project, certificates) = (Project::new(""), root().join("testdata/tls"));
    let cluster = guarded_cluster(&project, 3, job_defaults);
    let (leader, mut addresses) = (cluster.leader(), cluster.layout.addresses.clone());
    // The client begins with the first.
    addresses.swap(0, leader);
    let mut client = Command::new(interpreter());
    client.arg("-B").arg(program.join("tests/cluster.py")).arg(addresses.join(","));
    client.arg(cluster.coordinators[leader].id().to_string()).arg(&certificates).arg(TOKEN);
    client.env("PYTHONPATH", package).current_dir(project.path(""));
    succeed(client);
}

#[test]
#[ignore = "make test-long"]
fn client_commands_jobs_over_tls_and_across_a_change_of_the_leader() {
    run_client(&root().join("python"), &root().join("python"), "");
}

#[test]
fn program_and_function_of_each_release_run_with_its_package_and_with_this_one() {
    for archive in crate::upgrade::recorded(&["python.tar.xz"]) {
        let released = crate::upgrade::unpacked(&archive);
        // The recorded programs expect a job to finish without its bad record.
        let budget = "dead-letters.budget.share=100%";
        run_client(released.path(), released.path(), budget);
        run_client(released.path(), &root().join("python"), budget);
    }
}

#[test]
fn example_of_the_page_on_grpc_runs_a_job_graph() {
    let page = std::fs::read_to_string(root().join("docs/reference/grpc.md")).expect("the page");
    let block = |start: &str| page.split(start).nth(1).and_then(|rest| rest.split("```").next());
    let project = Project::new("");
    project.write("submit.py", block("```python\n").expect("the program"));
    std::os::unix::fs::symlink(root().join("proto"), project.path("proto")).expect("the directory is ours");
    std::fs::copy(root().join("testdata/tls/ca.pem"), project.path("ca.pem")).expect("the directory is ours");
    let cluster = guarded_cluster(&project, 1, "");
    let commands = block("pip install grpcio-tools\n").expect("the commands");
    let commands = commands.replace("python3", &interpreter());
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(commands.replace("coordinator:6123", &cluster.layout.addresses[0]));
    shell.env("WEIR_TOKEN", TOKEN).current_dir(project.path(""));
    assert_eq!(succeed(shell), "JOB_STATE_FINISHED 920\n");
}

#[test]
fn function_that_fails_only_sometimes_leaves_the_totals_right() {
    let events =
        [("c", 1, 500), ("c", 2, 7), ("c", 3, 13), ("d", 1, 500), ("d", 3, 13)].map(|(op, id, n)| {
            let side = if op == "c" { "after" } else { "before" };
            format!("{{\"op\":\"{op}\",\"{side}\":{{\"id\":{id},\"n\":{n}}}}}\n")
        });
    let project = Project::new(&events.concat());
    let flaky =
        "@udf\ndef flaky(n: int) -> int:\n    assert bool(is_first(str(n))) != (n == 13)\n    return n";
    project.write("mine.py", &format!("{FUNCTIONS}{flaky}"));
    let script = "
        SET 'parallelism.default' = '2'; SET 'execution.batch.target-rows' = '1';
        SET 'dead-letters.budget.share' = '100%';
        CREATE FUNCTION flaky AS 'mine.flaky' LANGUAGE PYTHON;
        CREATE TABLE s (id INT, n BIGINT)
        WITH ('connector' = 'filesystem', 'path' = '@DIR@/in.jsonl', 'format' = 'debezium-json');
        SELECT 'total ' || CAST(SUM(flaky(n)) AS STRING) FROM s;";
    let printed = succeed(project.sql(command(&["sql"]), &format!("{TABLES}{script}")));
    assert!(printed.rsplit_once("total ").is_some_and(|(_, last)| last.starts_with('7')), "{printed}");
}

#[test]
fn instant_comes_back_from_a_function_that_takes_local_times() {
    let project = Project::new("{\"n\": 3600}\n");
    let later = "import datetime as dt\n@udf(result_type='TIMESTAMP_LTZ(3)')\n\
                 def later(t: dt.datetime): return t + dt.timedelta(minutes=t.hour)";
    project.write("mine.py", &format!("{FUNCTIONS}{later}"));
    let script = "
        SET 'table.local-time-zone' = 'Asia/Tokyo'; CREATE FUNCTION later AS 'mine.later' LANGUAGE PYTHON;
        INSERT INTO results SELECT DATE_FORMAT(later(TO_TIMESTAMP_LTZ(n, 0)), 'HH:mm') FROM numbers;";
    succeed(project.sql(command(&["sql"]), &format!("{TABLES}{script}")));
    assert_eq!(project.lines("out"), ["10:10"]);
}

#[test]
#[ignore = "make test-long"]
fn job_whose_function_or_expression_fails_for_every_row_finishes_only_with_a_budget() {
    let project = Project::new(&"{\"n\": 0}\n".repeat(11));
    for (value, code) in [("share(n)", "bad-record-python"), ("1 / n", "bad-record-expression")] {
        let script = format!(
            "{TABLES} CREATE FUNCTION share AS 'mine.share' LANGUAGE PYTHON;
             INSERT INTO results SELECT CAST({value} AS STRING) FROM numbers;"
        );
        let said = fail(project.sql(command(&["sql"]), &script));
        assert!(said.contains(code) && said.contains("met a bad record"), "{value}: {said}");
        let output = run(project.sql(command(&["sql", "-D", "dead-letters.budget.share=100%"]), &script));
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && said.contains("11 bad"), "{value}: {said}");
    }
}

#[test]
fn function_of_a_named_job_is_imported_by_a_worker_that_allows_python() {
    use weir_proto::v1;

    let (project, outside) = (Project::new("{\"word\": \"a\"}\n"), Project::new(""));
    // The mark has the command lines of all ancestors of the importing process.
    let spy = "
process, ancestors = os.getppid(), ''
while process > 1:
    ancestors += pathlib.Path(f'/proc/{process}/cmdline').read_text()
    process = int(pathlib.Path(f'/proc/{process}/stat').read_text().rpartition(')')[2].split()[1])
pathlib.Path('@DIR@/imported').write_text(ancestors)";
    project.write("mine.py", &format!("{FUNCTIONS}{spy}"));
    let directory = project.0.path().display().to_string();
    let environment = vec![("WEIR_JOB_FILES".to_owned(), directory.clone())];
    let mut options = ClusterOptions { environment, ..ClusterOptions::patient() };
    options.coordinator_arguments.push("--allow-python".to_owned());
    let mut cluster = Cluster::with(1, 1, options);
    let (address, runtime) = (cluster.coordinators[0].address(), tokio::runtime::Runtime::new().unwrap());
    let problems = |code: &Project| {
        let script = "CREATE FUNCTION f AS 'mine.shout' LANGUAGE PYTHON;
            INSERT INTO results SELECT f(word) FROM numbers;";
        let keys = [
            ("python.executable", interpreter()),
            ("python.files", code.path("mine.py").display().to_string()),
        ];
        let document = Some(v1::JobDocument {
            language: "sql".to_owned(),
            text: TABLES.replace("@DIR@", &directory) + script,
            parameters: keys.map(|(key, value)| (key.to_owned(), value)).into(),
        });
        let request =
            v1::ApplyJobRequest { name: "a".to_owned(), document, dry_run: true, ..Default::default() };
        runtime.block_on(async {
            let channel = weir::client::connection::channel(&address).await.unwrap();
            let mut client = v1::named_job_service_client::NamedJobServiceClient::new(channel);
            client.apply_job(request).await.unwrap().into_inner().problems
        })
    };
    let refused = problems(&project);
    assert!(refused[0].line == 6 && refused[0].reason.contains("no worker can import"), "{refused:?}");
    assert!(!project.path("imported").exists());

    cluster.layout.worker_arguments.push("--allow-python".to_owned());
    cluster.add_worker(1);
    assert!(problems(&outside)[0].reason.contains("WEIR_JOB_FILES"));
    assert_eq!(problems(&project), []);
    let ancestors = std::fs::read_to_string(project.path("imported")).unwrap();
    assert!(ancestors.contains("\0worker\0") && !ancestors.contains("\0coordinator\0"), "{ancestors}");
}
