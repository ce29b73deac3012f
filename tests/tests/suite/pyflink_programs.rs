//! The programs in `python/compat/tests/programs` write the same on Weir as on `apache-flink`, and a program
//! with state and timers writes the same under faults as without.

use std::fs;
use std::process::Command;

use weir_testkit::python::output_of;
use weir_tests::{command, root, run, weir};

/// Keeps the payments of each card until their time has come, and then writes the card's balance.
const BALANCES: &str = r#"
from pyflink.common import Duration, Encoder, Types, WatermarkStrategy
from pyflink.common.watermark_strategy import TimestampAssigner
from pyflink.datastream import KeyedProcessFunction, StreamExecutionEnvironment
from pyflink.datastream.connectors.file_system import FileSink, FileSource, StreamFormat
from pyflink.datastream.state import MapStateDescriptor, ValueStateDescriptor

class Seconds(TimestampAssigner):
    def extract_timestamp(self, line, previous):
        return int(line.split(",")[1]) * 1000

class Balance(KeyedProcessFunction):
    def open(self, context):
        self.waiting = context.get_map_state(MapStateDescriptor("waiting", Types.LONG(), Types.LONG()))
        self.balance = context.get_state(ValueStateDescriptor("balance", Types.LONG()))

    def process_element(self, line, context):
        self.waiting.put(context.timestamp(), int(line.split(",")[2]))
        context.timer_service().register_event_time_timer(context.timestamp())

    def on_timer(self, time, context):
        self.balance.update((self.balance.value() or 0) + self.waiting.get(time))
        self.waiting.remove(time)
        yield f"{context.get_current_key()} {time} {self.balance.value()}"

env = StreamExecutionEnvironment.get_execution_environment()
source = FileSource.for_record_stream_format(StreamFormat.text_line_format(), "payments.csv").build()
lines = env.from_source(source, WatermarkStrategy.no_watermarks(), "payments")
strategy = WatermarkStrategy.for_bounded_out_of_orderness(Duration.of_seconds(100))
timed = lines.assign_timestamps_and_watermarks(strategy.with_timestamp_assigner(Seconds()))
balances = timed.key_by(lambda line: line.split(",")[0]).process(Balance(), Types.STRING())
balances.sink_to(FileSink.for_row_format("balances", Encoder.simple_string_encoder()).build())
env.execute("balances")
"#;
const PAYMENTS: usize = 6000;

fn script(name: &str, arguments: &[&str]) -> String {
    output_of(Command::new(root().join("scripts").join(name)).args(arguments)).trim_end().to_owned()
}

fn compare(python: &str, action: &str) -> Command {
    let mut command = Command::new(python);
    command.arg("-B").arg(root().join("python/compat/tests/compare.py")).arg(action);
    command
}

/// Fails if a program differs.
fn check_on_weir(names: &[&str]) -> String {
    let mut check = compare(&script("python-readers", &[]), "check");
    let output = check.args(names).env("WEIR_BINARY", weir()).output().expect("it starts");
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{said}{errors}");
    said.into_owned()
}

#[test]
#[ignore = "make test-long"]
fn some_programs_write_what_was_recorded_on_flink() {
    let said = check_on_weir(&["word_count", "timers", "window_session", "convert_changelog"]);
    assert!(said.contains("4 of 4 programs write the same"), "{said}");
}

#[test]
#[ignore = "make test-long"]
fn all_programs_write_what_a_fresh_run_of_flink_writes() {
    let fresh = tempfile::tempdir().expect("a directory");
    let flink = script("install-pyflink", &[]);
    let mut record = compare(&format!("{flink}/bin/python"), "record");
    output_of(record.arg("--outputs").arg(fresh.path()).env_remove("PYTHONPATH"));

    let mut count = 0;
    for entry in fs::read_dir(fresh.path()).expect("it is ours") {
        let name = entry.expect("a file").file_name();
        let paths = [fresh.path().join(&name), root().join("python/compat/tests/programs").join(&name)];
        let [found, recorded] = paths.map(|path| fs::read_to_string(path).expect("an output"));
        assert_eq!(found, recorded, "Flink no longer writes {name:?}");
        count += 1;
    }
    assert!(count >= 25, "Flink has run only {count} programs");
    check_on_weir(&[]);
}

/// Runs a script of `python/compat/tests` that reads the sources of `apache-flink`.
fn check_against_sources(name: &str) {
    let flink = script("install-pyflink", &[]);
    let mut python = Command::new(script("python-readers", &[]));
    python.arg("-B").arg(root().join("python/compat/tests").join(name)).arg(flink);
    output_of(python.env("PYTHONPATH", format!("{0}/python:{0}/python/compat", root().display())));
}

/// `examples.py` names those that cannot be compared, each with its cause.
#[test]
#[ignore = "make test-long"]
fn examples_of_apache_flink_write_what_they_write_on_flink() {
    let outputs = tempfile::tempdir().expect("a directory");
    let flink = script("install-pyflink", &[]);
    let examples = |environment: &str, action: &str| {
        let mut command = Command::new(format!("{environment}/bin/python"));
        command.arg("-B").arg(root().join("python/compat/tests/examples.py")).args([action, flink.as_str()]);
        command.arg("--outputs").arg(outputs.path()).env_remove("PYTHONPATH");
        command
    };
    output_of(&mut examples(&flink, "record"));

    let name = "pandas-3.1.2-pyarrow-27.0.0-cloudpickle-3.1.3";
    let with_pandas =
        script("python-tools", &[name, "pandas==3.1.2", "pyarrow==27.0.0", "cloudpickle==3.1.3"]);
    let output = examples(&with_pandas, "check").env("WEIR_BINARY", weir()).output().expect("it starts");
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success() && said.contains("21 of 21 programs"), "{said}{errors}");
}

#[test]
#[ignore = "make test-long"]
fn every_public_name_of_pyflink_imports_from_its_place() {
    check_against_sources("public_names.py");
}

#[test]
#[ignore = "make test-long"]
fn every_public_signature_is_that_of_pyflink() {
    check_against_sources("public_signatures.py");
}

#[test]
#[ignore = "make test-long"]
fn state_and_timers_give_the_same_rows_under_faults() {
    let directory = tempfile::tempdir().expect("a directory");
    let payments = (0..PAYMENTS).map(|second| format!("card-{},{second},{}\n", second % 20, second % 97));
    fs::write(directory.path().join("payments.csv"), String::from_iter(payments)).expect("it is ours");
    fs::write(directory.path().join("job.py"), BALANCES).expect("it is ours");
    let python = script("python-readers", &[]);
    let packages = format!("{0}/python:{0}/python/compat", root().display());

    let mut chaos = command(&["chaos", "-f", "job.py", "--coordinators=1", "--workers=2", "--lease=15s"]);
    chaos.args(["--seed=1", "--allow-python", "--faults=kill-worker,stop,rescale,upgrade"]);
    chaos
        .arg(format!("-Dpython.executable={python}"))
        .env("PYTHONPATH", packages)
        .current_dir(directory.path());
    let output = run(chaos);
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{said}{errors}");
    let report = fs::read(directory.path().join("chaos-report/report.json")).expect("the report");
    let report: serde_json::Value = serde_json::from_slice(&report).expect("JSON");
    assert_eq!(report["scenarios"][0]["faults"].as_array().map(Vec::len), Some(4), "{said}");
    assert_eq!(report["scenarios"][0]["records"]["found"], PAYMENTS, "{said}");
}
