//! The provider with real interpreters, and the tests of the package.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, RecordBatchOptions};
use tempfile::TempDir;
use weir_connector_api::SystemClock;
use weir_connector_api::call::Returned;
use weir_core::{Clock, SubtaskIndex};

use super::*;

mod stages;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{command:?}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

fn interpreter() -> String {
    output_of(&mut Command::new(root().join("scripts/python-readers")))
}

/// A request times out when the function has made this file, however long it takes otherwise.
#[derive(Debug)]
struct HangClock(PathBuf);

const TIMEOUT: Duration = Duration::from_secs(99);

impl Clock for HangClock {
    fn wall_unix_us(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mark = self.0.clone();
        match duration {
            TIMEOUT => Box::pin(until(move || std::fs::remove_file(&mark).is_ok())),
            _ => SystemClock::default().sleep(duration),
        }
    }
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        SystemClock::default().sleep(Duration::from_millis(10)).await;
    }
}

/// The function `mine.f`, which can leave files in `MARKS`.
struct Fixture {
    directory: TempDir,
    settings: BTreeMap<String, Value>,
    provider: Python,
}

impl Fixture {
    fn new(source: &str) -> Fixture {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("mine.py").display().to_string();
        let settings = [
            ("kind", "python"),
            ("name", "mine.f"),
            ("files", &file),
            ("executable", &interpreter()),
            ("timeout", "99 s"),
            ("memory", "512 MiB"),
        ];
        let settings = settings.into_iter().map(|(name, text)| (name.to_owned(), text.into())).collect();
        let fixture = Fixture { directory, settings, provider: Python::allowed() };
        fixture.write(source);
        fixture
    }

    fn write(&self, source: &str) {
        let (path, imports) = (self.directory.path(), "import os, pathlib, sys, time\nfrom weir import *");
        let source = format!("{imports}\nMARKS = pathlib.Path({path:?})\n{source}");
        std::fs::write(path.join("mine.py"), source).expect("the directory is ours");
    }

    fn complete(&self) -> Result<BTreeMap<String, Value>> {
        Ok(self.provider.complete(&self.settings, &BTreeMap::new())?.settings)
    }

    fn context(&self, settings: BTreeMap<String, Value>) -> CalleeContext {
        CalleeContext {
            uid: "call".into(),
            settings,
            arguments: numbers(0).schema(),
            subtask: SubtaskIndex(3),
            clock: Arc::new(HangClock(self.directory.path().join("hangs"))),
        }
    }

    fn open(&self) -> Box<dyn Callee> {
        self.provider.open(self.context(self.complete().expect("it loads"))).expect("it opens")
    }
}

fn numbers(count: i64) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..count));
    RecordBatch::try_from_iter([("n", column)]).expect("a batch")
}

fn integers(returned: &Returned) -> Vec<i64> {
    returned.rows.column(0).as_primitive::<Int64Type>().values().to_vec()
}

const UNIT_TESTS: [&str; 3] = ["test_functions", "test_pyflink", "test_aggregates"];

fn run_unit_tests(python: &str, module: &str) {
    let mut command = Command::new(python);
    output_of(
        command
            .args(["-B", "-m", "unittest", module])
            .env("PYTHONPATH", "tests")
            .current_dir(root().join("python")),
    );
}

/// A Python of this version with one library. The other tests use the version in `.python-version`.
fn interpreter_with(library: &str, version: &str) -> String {
    let python = output_of(Command::new(root().join("scripts/python-interpreter")).arg(version));
    let mut install = Command::new(root().join("scripts/python-tools"));
    install.env("TOOLS_PYTHON", python).args([&format!("{library}-on-{version}"), library]);
    format!("{}/bin/python", output_of(&mut install))
}

fn run_unit_tests_on(version: &str) {
    let python = interpreter_with("pyarrow", version);
    for module in UNIT_TESTS {
        run_unit_tests(&python, module);
    }
}

#[test]
fn package_passes_its_tests() {
    for module in UNIT_TESTS {
        run_unit_tests(&interpreter(), module);
    }
}

#[test]
fn package_passes_its_tests_on_the_newest_python() {
    run_unit_tests_on("3.15");
}

#[test]
fn programs_are_pickled_on_the_newest_python() {
    let mut python = Command::new(interpreter_with("cloudpickle", "3.15"));
    output_of(python.arg("-B").arg(root().join("python/compat/tests/test_code_pickler.py")));
}

#[test]
#[ignore = "make test-long"]
fn package_passes_its_tests_on_the_oldest_python() {
    run_unit_tests_on("3.10");
}

#[test]
#[ignore = "make test-long"]
fn package_passes_its_tests_with_pandas() {
    let mut install = Command::new(root().join("scripts/python-tools"));
    let environment = output_of(install.args(["pandas-3.1.2", "pandas==3.1.2", "pyarrow==27.0.0"]));
    run_unit_tests(&format!("{environment}/bin/python"), "test_pandas");
}

#[test]
fn binary_has_the_whole_package_of_its_version() {
    let files = std::fs::read_dir(root().join("python/weir")).expect("the package");
    let mut names: Vec<String> = files.map(|file| file.unwrap().file_name().display().to_string()).collect();
    names.retain(|name| name.ends_with(".py"));
    names.sort();
    assert_eq!(names, Vec::from_iter(child::PACKAGE.iter().map(|(name, _)| *name)));
    let version = concat!("\nversion = \"", env!("CARGO_PKG_VERSION"), "\"\n");
    assert!(include_str!("../../../python/pyproject.toml").contains(version));
}

#[tokio::test]
async fn results_of_every_type_have_the_columns_of_sql() {
    let fixture = Fixture::new(
        "
TYPES = '''BOOLEAN; TINYINT; SMALLINT; INT; BIGINT; FLOAT; DOUBLE; DECIMAL(9, 2); STRING; BYTES; DATE; TIME
    ; TIMESTAMP(3); TIMESTAMP_LTZ; ARRAY<ARRAY<INT>>; MAP<STRING, INT>; MAP<INT, DATE>; ROW<`a b` INT>'''
f = udtf(lambda n: [(None,) * 18] * n, result_types=TYPES.split(';'))",
    );
    let returned = fixture.open().call(numbers(20)).await.expect("it answers");
    assert_eq!((returned.rows.num_columns(), returned.rows.num_rows()), (18, 190));
    assert_eq!(returned.counts, Some(Vec::from_iter(0..20)));
}

#[tokio::test]
async fn large_results_come_in_pieces_also_after_a_crash() {
    let fixture = Fixture::new(
        "
@udtf(result_types=['BIGINT', 'STRING'])
def f(n):
    if n == 20 and not (MARKS / 'crashed').exists():
        (MARKS / 'crashed').touch()
        os._exit(1)
    return [(n, 'x' * 100_000)] * 10",
    );
    let (mut callee, mut rest, mut seen) = (fixture.open(), numbers(60), Vec::new());
    while rest.num_rows() > 0 {
        let returned = callee.call(rest.clone()).await.expect("it answers");
        let answered = rest.num_rows() - returned.postponed;
        assert!(answered <= 17 && returned.counts == Some(vec![10; answered]), "{:?}", returned.counts);
        seen.extend(integers(&returned));
        rest = rest.slice(answered, returned.postponed);
    }
    assert_eq!(seen, Vec::from_iter((0..60).flat_map(|n| [n; 10])));
}

#[tokio::test]
async fn hang_or_crash_costs_only_the_row_that_always_causes_it() {
    let fixture = Fixture::new(
        "
@udf
def f(n: int) -> int:
    if n in (3, 50) and not (MARKS / str(n)).exists():
        (MARKS / str(n)).touch()
        n = {3: 20, 50: 22}[n]
    if n == 20:
        os.kill(os.getpid(), 9)
    if n == 21:
        bytearray(600 << 20)
    if n == 22:
        (MARKS / 'hangs').touch()
        # Holds the interpreter's lock.
        sum(range(1 << 62))
    return 1 // 0 if n == 23 else n",
    );
    let returned = fixture.open().call(numbers(60)).await.expect("it answers");
    assert_eq!(integers(&returned), Vec::from_iter((0..20).chain(24..60)));
    let expected = [
        (20, "bad-record-python-crash", "was killed by signal 9"),
        (21, "bad-record-python-crash", "python.memory allows 512 MiB"),
        (22, "bad-record-python-crash", "did not answer within 1 min 39 s"),
        (23, "bad-record-python", "File \"mine.py\", line 18, in f"),
    ];
    assert_eq!(returned.failed.len(), expected.len());
    for (failed, (row, code, text)) in returned.failed.iter().zip(expected) {
        assert!((failed.row, failed.code) == (row, code) && failed.message.contains(text), "{failed:?}");
    }
}

#[tokio::test]
#[ignore = "make test-long"]
async fn function_that_only_crashes_fails_the_task() {
    let fixture = Fixture::new("f = udf(lambda n: os._exit(7), result_type='INT')");
    let error = fixture.open().call(numbers(1000)).await.expect_err("no row is answered");
    assert!(error.code == "python-crashes" && error.message.contains("status 7"), "{error}");
}

#[tokio::test]
async fn child_gets_no_secrets_cannot_disturb_the_protocol_and_leaves_nothing() {
    let fixture = Fixture::new(
        "
import subprocess
print('at import')
class Noisy(ScalarFunction):
    def open(self, context):
        self.index = context.subtask_index
        self.helper = subprocess.Popen(['sleep', '1000'])
    def eval(self) -> list[str]:
        os.write(1, b'\\xff' * 200_000)
        assert sys.stdin.read() == '' and self.index == 3
        return [os.getcwd(), f'/proc/{os.getpid()}/cwd', f'/proc/{self.helper.pid}/cwd', *os.environ]
f = udf(Noisy())",
    );
    let (mut callee, two) = (fixture.open(), RecordBatchOptions::new().with_row_count(Some(2)));
    let rows = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &two).unwrap();
    let returned = callee.call(rows).await.expect("it answers");
    assert_eq!(returned.failed, []);
    let texts = returned.rows.column(0).as_list::<i32>().value(1);
    let texts: Vec<&str> = texts.as_string::<i32>().iter().flatten().collect();
    let (paths, variables) = texts.split_at(3);
    assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
    assert!(variables.contains(&"PATH") && !variables.contains(&"CARGO_MANIFEST_DIR"), "{variables:?}");
    assert!(paths.iter().all(|path| Path::new(path).exists()), "{paths:?}");
    drop(callee);
    until(|| paths.iter().all(|path| !Path::new(path).exists() && std::fs::read_link(path).is_err())).await;
}

#[tokio::test]
async fn completed_function_keeps_its_code_when_the_file_changes() {
    let counted = "open(MARKS / 'imports', 'a').write('x')\n";
    let fixture = Fixture::new(&format!("{counted}f = udf(lambda n: n + 1, result_type='BIGINT')"));
    let first = fixture.complete().expect("it loads");
    assert_eq!(fixture.complete().expect("it loads"), first);
    assert_eq!(std::fs::read_to_string(fixture.directory.path().join("imports")).unwrap(), "x");
    fixture.write("f = udf(lambda n: n + 2, result_type='BIGINT')");
    let second = fixture.complete().expect("it loads");
    assert_ne!(second["sha256"], first["sha256"]);

    assert!(!fixture.provider.runs_users_code(&first));
    assert_eq!(fixture.provider.complete(&first, &BTreeMap::new()).expect("is complete").settings, first);
    let mut callee = fixture.provider.open(fixture.context(first.clone())).expect("it opens");
    assert_eq!(integers(&callee.call(numbers(2)).await.expect("it answers")), [1, 2]);

    let mut mixed = first;
    mixed.insert("code".to_owned(), second["code"].clone());
    let mut callee = fixture.provider.open(fixture.context(mixed)).expect("it opens");
    let error = callee.call(numbers(1)).await.expect_err("the hash is wrong");
    assert!(error.message.contains("does not have the hash"), "{error}");
}

#[test]
fn mistakes_are_refused_with_their_fix() {
    let mut fixture = Fixture::new("def f(n): return n\ng = udf(f, result_type='INT')");
    let right = fixture.settings.clone();
    for (setting, value, text) in [
        ("name", "mine.f", "needs the decorator"),
        ("name", "mine.h", "its functions are: g"),
        ("name", "yours.f", "name its file or directory in python.files"),
        ("executable", "/nowhere/python", "set python.executable"),
        ("executable", "false", "exited with status 1"),
        ("memory", "1 MiB", "256 MiB or more"),
        ("bundle", "{}", "has not sent it"),
    ] {
        fixture.settings = right.clone();
        fixture.settings.insert(setting.to_owned(), value.into());
        let error = fixture.complete().expect_err("is wrong");
        assert!(error.message.contains(text), "{error}");
    }
}

#[tokio::test]
async fn default_provider_neither_accepts_nor_runs_a_job() {
    let fixture = Fixture::new("");
    let accepted = Python::default().preflight(&fixture.settings).await.expect_err("it is off");
    let opened = Python::default().open(fixture.context(BTreeMap::new())).err().expect("it is off");
    assert!([accepted, opened].iter().all(|error| error.message.contains("--allow-python")));
}

#[tokio::test]
async fn import_that_fails_within_a_function_fails_the_task() {
    let fixture = Fixture::new("@udf\ndef f(n: int) -> int:\n    import not_installed");
    let error = fixture.open().call(numbers(3)).await.expect_err("no row is at fault");
    assert!(error.code == "python-load" && error.message.contains("'not_installed'"), "{error}");
}
