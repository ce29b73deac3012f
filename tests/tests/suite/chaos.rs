//! `weir chaos` as its user runs it.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rdkafka::producer::Producer;
use serde_json::Value;
use tempfile::TempDir;
use weir_testkit::{KafkaBroker, PostgresServer};
use weir_tests::{TIMEOUT, command, command_of, run};

const ORDERS: usize = 300;
const BETWEEN_SERVERS: &str = "
CREATE TABLE orders (id INT, customer STRING) WITH ('connector' = 'kafka', 'topic' = 'orders',
  'properties.bootstrap.servers' = '${brokers}', 'properties.group.id' = 'production', 'format' = 'json',
  'scan.startup.mode' = 'earliest-offset');
CREATE TABLE copies (id INT) WITH ('connector' = 'kafka', 'topic' = 'copies', 'format' = 'json',
  'properties.bootstrap.servers' = '${brokers}', 'sink.delivery-guarantee' = 'exactly-once');
CREATE TABLE totals (customer STRING, total BIGINT, PRIMARY KEY (customer) NOT ENFORCED) WITH (
  'connector' = 'jdbc', 'url' = '${url}', 'table-name' = 'totals',
  'username' = 'postgres', 'password' = '${env:PASSWORD}');
CREATE TABLE ids (id INT) WITH ('connector' = 'jdbc', 'url' = '${url}', 'table-name' = 'ids',
  'username' = 'postgres', 'password' = '${env:PASSWORD}');
EXECUTE STATEMENT SET BEGIN
  INSERT INTO copies SELECT id FROM orders;
  INSERT INTO totals SELECT customer, COUNT(*) FROM orders GROUP BY customer;
  INSERT INTO ids SELECT id FROM orders;
END;";
/// Makes the scratch table of `ids` lose one row and double another, in the run under faults.
const FAULTY_TABLE: &str = "
CREATE FUNCTION spoil() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  IF to_jsonb(NEW)->>'id' = '290' THEN RETURN NULL; END IF;
  IF to_jsonb(NEW)->>'id' = '295' AND pg_trigger_depth() = 1 THEN
    EXECUTE format('INSERT INTO %s VALUES (295)', TG_RELID::regclass);
  END IF;
  RETURN NEW;
END $$;
CREATE FUNCTION attach() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE made text; BEGIN
  FOR made IN SELECT object_identity FROM pg_event_trigger_ddl_commands()
    WHERE command_tag = 'CREATE TABLE' AND object_identity LIKE '%disturbed%' LOOP
    EXECUTE format('CREATE TRIGGER spoil BEFORE INSERT ON %s FOR EACH ROW EXECUTE FUNCTION spoil()', made);
  END LOOP;
END $$;
CREATE EVENT TRIGGER attach ON ddl_command_end WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION attach();";

/// The command in a directory with this script, on a small and patient cluster.
fn chaos(directory: &TempDir, script: &str, flags: &str) -> Command {
    std::fs::write(directory.path().join("job.sql"), script).expect("the directory is ours");
    let mut chaos = command(&["chaos", "-f", "job.sql", "--coordinators=1", "--workers=2", "--lease=15s"]);
    chaos.arg("--seed=1").args(flags.split(' ')).current_dir(directory.path());
    chaos
}

/// The report of a command that must end with this status.
fn report(chaos: Command, status: i32) -> Value {
    let file = chaos.get_current_dir().expect("a directory").join("chaos-report/report.json");
    let output = run(chaos);
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{said}");
    let suite: Value = serde_json::from_slice(&std::fs::read(file).expect(&said)).expect("JSON");
    suite["scenarios"][0].clone()
}

/// A job on a watched directory with ten rows.
fn between_files(directory: &TempDir, query: &str, flags: &str) -> Command {
    std::fs::create_dir_all(directory.path().join("in")).expect("the directory is ours");
    let rows: String = (0..10).map(|id| format!("{id}\n")).collect();
    std::fs::write(directory.path().join("in/1.csv"), rows).expect("the directory is ours");
    let real = directory.path().join("real").display().to_string();
    let script = format!(
        "SET 'execution.checkpointing.dir' = '{real}'; SET 'execution.checkpointing.savepoint-dir' = '{real}';
         SET 'restart-strategy.type' = 'none';
         CREATE TABLE ids (id INT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv',
           'source.monitor-interval' = '1 s');
         CREATE TABLE tagged (id INT, tag STRING)
         WITH ('connector' = 'filesystem', 'path' = '{real}', 'format' = 'csv');
         INSERT INTO tagged {query};"
    );
    chaos(directory, &script, flags)
}

/// Sends a signal after the first fault, and waits until no process is left in the command's directory.
fn interrupt(mut chaos: Command, signal: Signal) -> Option<i32> {
    let directory = chaos.get_current_dir().expect("a directory").canonicalize().expect("it is there");
    let is_here = |process: &Path| process.join("cwd").read_link().is_ok_and(|its| its == directory);
    let count =
        || std::fs::read_dir("/proc").expect("Linux").flatten().filter(|of| is_here(&of.path())).count();
    let mut child = chaos.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let had_nodes = lines.any(|line| line.contains("recovered after")) && count() > 2;
    kill(Pid::from_raw(child.id() as i32), signal).expect("it is there");
    let (status, begun) = (child.wait().expect("it ends"), Instant::now());
    assert!(had_nodes);
    while count() > 0 {
        assert!(begun.elapsed() < TIMEOUT, "processes are left");
        std::thread::sleep(Duration::from_millis(50));
    }
    status.code()
}

struct Servers {
    broker: KafkaBroker,
    database: PostgresServer,
    directory: TempDir,
}

impl Servers {
    fn start() -> Servers {
        let (broker, database) = (KafkaBroker::start(), PostgresServer::start());
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        ["orders", "copies"].iter().for_each(|topic| runtime.block_on(broker.create_topic(topic, 2)));
        let rows = Vec::from_iter((0..ORDERS).map(|id| format!(r#"{{"id":{id},"customer":"c{}"}}"#, id % 7)));
        let records = (0..).zip(&rows).map(|(id, row)| (id % 2, "", Some(row.as_str())));
        broker.produce("orders", &Vec::from_iter(records));
        broker.set_group_offset("production", "orders", (3, ""));
        database
            .psql("CREATE TABLE totals (customer text PRIMARY KEY, total bigint); CREATE TABLE ids (id int)");
        Servers { broker, database, directory: TempDir::new().expect("a directory") }
    }

    fn chaos(&self, flags: &str) -> Command {
        let flags = format!("{flags} -Dbrokers={} -Durl={}", self.broker.address(), self.database.url());
        let mut chaos = chaos(&self.directory, BETWEEN_SERVERS, &flags);
        chaos.env("PASSWORD", PostgresServer::PASSWORD);
        chaos
    }

    fn assert_untouched(&self) {
        let metadata = self.broker.producer(&[]).client().fetch_metadata(None, TIMEOUT).expect("it answers");
        let mut topics = Vec::from_iter(metadata.topics().iter().map(|topic| topic.name()));
        topics.retain(|name| !name.starts_with("__"));
        topics.sort_unstable();
        assert_eq!(topics, ["copies", "orders"]);
        assert_eq!([0, 1].map(|partition| self.broker.end_of("copies", partition)), [0, 0]);
        assert_eq!(self.broker.group_offset("production", "orders").0, 3);
        let tables = self.database.psql("SELECT relname FROM pg_stat_user_tables ORDER BY 1");
        assert_eq!(tables.trim(), "ids\ntotals");
        assert_eq!(self.database.psql("SELECT 1 FROM ids UNION SELECT 1 FROM totals").trim(), "");
    }
}

#[test]
#[ignore = "make test-long"]
fn ten_rows_outlast_a_kill_and_all_orders_away_from_the_real_cluster() {
    let (directory, collector) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let mut chaos =
        between_files(&directory, "SELECT id, 'a' FROM ids", "--faults=kill-worker,stop,rescale,upgrade");
    let url = format!("http://{}", collector.local_addr().unwrap());
    chaos.env("OPENLINEAGE_URL", &url).env("OTEL_EXPORTER_OTLP_ENDPOINT", &url);
    chaos.env("WEIR_TLS_CA", "missing.pem").env("WEIR_JOB_DEFAULTS", "wrong");
    let report = report(chaos, 0);
    assert_eq!(report["faults"].as_array().map(Vec::len), Some(4));
    assert_eq!(report["records"]["found"], 10);
    assert!(report["restarts"].as_u64() > Some(0));
    assert!(!directory.path().join("real").exists());
    collector.set_nonblocking(true).unwrap();
    assert!(collector.accept().is_err(), "a node has called the collector");
}

#[test]
fn directory_that_is_not_from_a_run_is_kept_and_the_report_has_no_password() {
    let directory = TempDir::new().unwrap();
    let foreign = directory.path().join("chaos-report/job-1/photos");
    std::fs::create_dir_all(&foreign).unwrap();
    let report = report(between_files(&directory, "SELECT id, 'a' FROM ids", "-Dpassword=hunter2"), 2);
    assert!(report["checks"].to_string().contains("pass another --out") && foreign.exists(), "{report}");
    assert!(!report.to_string().contains("hunter2"), "{report}");
}

#[test]
#[ignore = "make test-long"]
fn varying_column_is_named_and_can_be_left_out() {
    let (directory, query) = (TempDir::new().unwrap(), "SELECT id, UUID() FROM ids");
    let varying = report(between_files(&directory, query, "--faults=kill-worker"), 3);
    assert!(varying["reasons"][0].to_string().contains("the column tag"), "{}", varying["reasons"]);
    assert_eq!(varying["sinks"][0]["compared"], "as a multiset; not deterministic in tag");
    report(between_files(&directory, query, "--faults=kill-worker --ignore-column=tag"), 0);
}

#[test]
#[ignore = "make test-long"]
fn run_without_rows_or_without_faults_is_inconclusive() {
    let directory = TempDir::new().unwrap();
    let empty = between_files(&directory, "SELECT id, 'a' FROM ids WHERE id < 0", "--faults=kill-worker");
    assert_eq!(report(empty, 4)["reasons"][0], "No row of a result was compared.");
    let calm = report(between_files(&directory, "SELECT id, 'a' FROM ids", "--faults=kill-broker"), 4);
    assert_eq!(calm["reasons"][0], "No fault hit the job.");
    assert_eq!(calm["skipped"][0]["kind"], "kill-broker");
}

#[test]
#[ignore = "make test-long"]
fn results_that_come_at_the_end_are_inconclusive_unless_they_are_expected_there() {
    let directory = TempDir::new().unwrap();
    let script = "CREATE TABLE ids (id INT, t AS TO_TIMESTAMP_LTZ(id, 0), WATERMARK FOR t AS t) WITH (
          'connector' = 'datagen', 'fields.id.kind' = 'sequence',
          'fields.id.start' = '1', 'fields.id.end' = '99');
        CREATE TABLE counts (n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO counts SELECT COUNT(*) FROM TUMBLE(TABLE ids, DESCRIPTOR(t), INTERVAL '1' DAY)
        GROUP BY window_start, window_end;";
    let reason = report(chaos(&directory, script, "--faults=kill-worker"), 4)["reasons"][0].to_string();
    assert!(reason.contains("before fault 1") && reason.contains("--results-at-end"), "{reason}");
    report(chaos(&directory, script, "--faults=kill-worker --results-at-end"), 0);
}

#[test]
#[ignore = "make test-long"]
fn windows_over_partitions_with_late_rows_fire_between_the_faults_and_are_right() {
    let (directory, broker) = (TempDir::new().unwrap(), KafkaBroker::start());
    tokio::runtime::Runtime::new().unwrap().block_on(broker.create_topic("reports", 6));
    let second = |id: i32| if id % 7 == 0 { id - 90 } else { id };
    let rows = Vec::from_iter((0..6000).map(|id| format!(r#"{{"truck":{},"s":{}}}"#, id % 6, second(id))));
    let records = (0..).zip(&rows).map(|(id, row)| (id % 6, "", Some(row.as_str())));
    broker.produce("reports", &Vec::from_iter(records));
    let script = "CREATE TABLE reports (truck INT, s INT, t AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR t AS t)
        WITH ('connector' = 'kafka', 'topic' = 'reports', 'properties.bootstrap.servers' = '${brokers}',
          'format' = 'json', 'scan.startup.mode' = 'earliest-offset');
        CREATE TABLE counts (truck INT, s INT, n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO counts SELECT truck, MIN(s), COUNT(*)
        FROM TUMBLE(TABLE reports, DESCRIPTOR(t), INTERVAL '1' MINUTE)
        GROUP BY truck, window_start, window_end;";
    let flags = format!("--faults=kill-worker,stop,rescale -Dbrokers={}", broker.address());
    let report = report(chaos(&directory, script, &flags), 0);
    let first_fault_ms = report["faults"][0]["began_ms"].as_u64();
    let samples = report["samples"].as_array().unwrap().iter();
    let mut before = samples.filter(|sample| sample["at_ms"].as_u64() <= first_fault_ms);
    assert!(before.any(|sample| sample["published"].as_u64() > Some(0)));
}

#[test]
#[ignore = "make test-long"]
fn sql_from_kafka_to_kafka_and_postgres_is_right_and_leaves_them_alone() {
    let servers = Servers::start();
    for flags in ["--faults=kill-all,rescale", "--faults=kill-worker,stop,rescale,upgrade --scratch"] {
        assert_eq!(report(servers.chaos(flags), 0)["records"]["found"], 2 * ORDERS + 7);
        servers.assert_untouched();
    }
}

#[test]
#[ignore = "make test-long"]
fn sink_that_loses_one_row_and_doubles_another_is_wrong() {
    let servers = Servers::start();
    servers.database.psql(FAULTY_TABLE);
    let report = report(servers.chaos("--faults=kill-worker --scratch"), 1);
    assert_eq!([&report["records"]["missing"], &report["records"]["doubled"]], [1, 1]);
    let reasons = report["reasons"].to_string();
    assert!(
        ["290", "295", "after fault 1 (kill-worker"].iter().all(|part| reasons.contains(part)),
        "{reasons}"
    );
    servers.assert_untouched();
}

#[test]
#[ignore = "make test-long"]
fn signals_leave_no_process_and_ctrl_c_no_scratch_destination() {
    let servers = Servers::start();
    assert_eq!(interrupt(servers.chaos("--faults=pause --for=2m --scratch"), Signal::SIGINT), Some(130));
    servers.assert_untouched();
    assert_eq!(interrupt(servers.chaos("--faults=pause --for=2m"), Signal::SIGKILL), None);
}

#[test]
#[ignore = "make test-long"]
fn python_function_runs_only_with_the_flag() {
    let directory = TempDir::new().unwrap();
    let module = "from weir import udf\n@udf\ndef twice(n: int) -> int:\n    return 2 * n\n";
    std::fs::write(directory.path().join("own.py"), module).unwrap();
    let python = weir_testkit::python::run("import sys; print(sys.executable, end='')", &[]);
    let script = format!(
        "SET 'python.files' = 'own.py'; SET 'python.executable' = '{python}';
         CREATE FUNCTION twice AS 'own.twice' LANGUAGE PYTHON;
         CREATE TABLE ids (id BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '20',
           'fields.id.min' = '1', 'fields.id.max' = '99');
         CREATE TABLE results (n BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO results SELECT twice(id) FROM ids;"
    );
    let refused = report(chaos(&directory, &script, "--faults=kill-worker"), 2);
    assert!(refused["checks"].to_string().contains("--allow-python"), "{refused}");
    let right = report(chaos(&directory, &script, "--faults=kill-worker,upgrade --allow-python"), 0);
    assert_eq!(right["records"]["found"], 20);
}

#[test]
#[ignore = "make test-long"]
fn own_program_tests_its_function_and_names_itself_for_the_replay() {
    let (directory, program) = (TempDir::new().unwrap(), weir_tests::weir().with_file_name("rust-job"));
    let job = "name: counts\noperators:
- {uid: ids, kind: datagen, schema: [id BIGINT], fields: {id: {kind: sequence, start: 1, end: 40}}}
- {uid: keys, kind: project, input: ids, columns: [id % 3 AS k]}
- {uid: counts, kind: process, input: keys, key: [k], function: count}
- {uid: out, kind: print, input: counts}";
    std::fs::write(directory.path().join("job.yaml"), job).unwrap();
    let mut chaos = command_of(&program, &["chaos", "-f", "job.yaml", "--faults=kill-worker,rescale"]);
    chaos.args(["--coordinators=1", "--workers=2", "--lease=15s"]).current_dir(directory.path());
    let report = report(chaos, 0);
    assert_eq!(report["records"]["found"], 40);
    assert!(report["replay"].to_string().contains("rust-job chaos"), "{}", report["replay"]);
}
