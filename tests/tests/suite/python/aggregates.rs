//! The aggregates of the manual and of `examples/rust-job`, beside the built-in ones that compute the same.

use std::collections::BTreeMap;

use weir_tests::Client;

use super::*;
use crate::rust_job::{coordinator, rust_job, wait, wait_for_rows};

const FOR_PYFLINK: &str = "
import os, pathlib
from pyflink.common import Row
from pyflink.table import AggregateFunction, DataTypes, ListView
from pyflink.table.udf import udaf
class Shares(AggregateFunction):
    def create_accumulator(self): return Row(ListView())
    def accumulate(self, state, n):
        if n == 3 and not (mark := pathlib.Path('@DIR@/crashed')).exists():
            mark.touch()
            os.abort()
        state[0].add(12 // n)
    def get_value(self, state): return sum(state[0].get())
shares = udaf(Shares(), result_type=DataTypes.INT())";

const LEGS: &str = "
SET 'python.files' = 'means.py';
CREATE FUNCTION weighted AS 'means.weighted' LANGUAGE PYTHON;
CREATE TABLE legs (n INT, k AS MOD(n, 5), v AS CAST(NULLIF(MOD(n * n, 13), 0) AS DOUBLE), w AS MOD(n, 3) + 1,
  t AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR t AS t - INTERVAL '1' HOUR)
WITH ('connector' = 'filesystem', 'path' = '@DIR@/in', 'format' = 'csv', 'source.monitor-interval' = '1 s');
CREATE TABLE results (kind STRING, n BIGINT, built_in DOUBLE, python DOUBLE, rust DOUBLE)
WITH ('connector' = 'print', 'standard-error' = 'true');";

fn block(language: &str) -> String {
    let page = std::fs::read_to_string(root().join("docs/sql/aggregates.md")).expect("the page");
    page.split("```").find_map(|block| block.strip_prefix(language)).expect("an example").to_owned()
}

/// Each kind of query counts its rows, and computes one mean in three ways.
fn comparison() -> String {
    let means = "SUM(v * w) # / SUM(w + 0 * v) #, weighted(v, w) #, weighted_mean(v, w) #";
    let plain = means.replace('#', "");
    let window = |kind: &str, table: &str, seconds: &[u32]| {
        let lengths = Vec::from_iter(seconds.iter().map(|of| format!("INTERVAL '{of}' SECOND"))).join(", ");
        format!(
            "SELECT '{kind}', COUNT(*), {plain} FROM TABLE({kind}(TABLE {table}, DESCRIPTOR(t), {lengths}))
             GROUP BY k, window_start, window_end"
        )
    };
    let queries = [
        window("hop", "legs", &[30, 60]),
        window("session", "legs PARTITION BY k", &[6]),
        format!(
            "SELECT 'changes', SUM(w), {} FROM (SELECT MAX(v) AS v, COUNT(*) AS w FROM legs GROUP BY n / 7)
             GROUP BY MOD(w, 2)",
            means.replace('#', "FILTER (WHERE v > 3)")
        ),
        "SELECT 'distinct', COUNT(*), AVG(DISTINCT v), weighted(DISTINCT v, 1), weighted_mean(DISTINCT v, 1)
         FROM legs GROUP BY k"
            .to_owned(),
    ];
    format!("{LEGS} INSERT INTO results {};", queries.join(" UNION ALL "))
}

#[test]
#[ignore = "make test-long"]
fn accumulators_survive_a_rescale_and_a_killed_worker() {
    let project = Project::new("");
    project.write("means.py", &block("python\n"));
    std::fs::create_dir(project.path("in")).expect("a directory");
    // Each third has rows of all groups, and joins the sessions of those before it.
    let write = |third: usize| {
        project.write("next", &Vec::from_iter((third..300).step_by(3).map(|n| format!("{n}\n"))).concat());
        std::fs::rename(project.path("next"), project.path(&format!("in/{third}.csv"))).expect("it is ours");
    };
    let (mut cluster, address) = coordinator(project.0.path());
    cluster.start_worker(0, 2).expect("it starts");
    let user = Client::new(address.clone());
    let submit = |settings: &str| {
        let script = format!("SET 'execution.checkpointing.interval' = '1 s'; {settings} {}", comparison());
        let answer = succeed(project.sql(rust_job(&["sql", "-d", "-m", &address]), &script));
        answer.split_whitespace().last().expect("the job's id").to_owned()
    };
    let stop = |job: &str, arguments: &[&str]| {
        let answer = succeed(user.command(&[&["stop", job], arguments].concat()));
        wait(&user, job, |info| info.contains("State      FINISHED"));
        answer
    };
    write(0);
    let job = submit("SET 'parallelism.default' = '2';");
    wait_for_rows(&user, &job, 100);
    let answer = stop(&job, &["-p", &project.path("savepoints").display().to_string()]);
    let path = answer.lines().find_map(|line| line.strip_prefix("Savepoint completed. Path: ")).unwrap();

    write(1);
    let job = submit(&format!("SET 'parallelism.default' = '1'; SET 'execution.savepoint.path' = '{path}';"));
    wait_for_rows(&user, &job, 200);
    succeed(user.command(&["checkpoint", &job]));
    cluster.workers[0].kill();
    write(2);
    cluster.start_worker(1, 2).expect("it starts");
    wait_for_rows(&user, &job, 300);
    stop(&job, &["--drain"]);

    let log = |name: &str| std::fs::read_to_string(project.path(name)).expect("a worker has a log");
    let (printed, mut largest) = (log("worker-1.log") + &log("worker-2.log"), BTreeMap::<&str, u32>::new());
    for row in printed.lines().filter_map(|line| line.split_once('[')?.1.strip_suffix(']')) {
        let [kind, count, built_in, python, rust] = Vec::from_iter(row.split(", "))[..] else { continue };
        assert!(python == built_in && rust == built_in, "{row}");
        let most = largest.entry(kind).or_default();
        *most = count.parse::<u32>().expect("a count").max(*most);
    }
    assert_eq!(format!("{largest:?}"), r#"{"changes": 294, "distinct": 60, "hop": 12, "session": 60}"#);
}

/// Inserts the results of a query that may call `shares`, which neither retracts nor merges.
fn with_shares(project: &Project, weir: Command, query: &str) -> Command {
    project.write("mine.py", FOR_PYFLINK);
    let script = format!(
        "{TABLES} CREATE FUNCTION shares AS 'mine.shares' LANGUAGE PYTHON;
         CREATE TABLE timed (t AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR t AS t) LIKE numbers;
         INSERT INTO results SELECT CAST(x AS STRING) FROM ({query}) AS q (x);"
    );
    project.sql(weir, &script)
}

#[test]
fn aggregate_for_pyflink_outlives_a_crash_and_its_exception_fails_the_job() {
    let project = Project::new("{\"n\": 1}\n{\"n\": 2}\n{\"n\": 3}\n");
    let query = "SELECT shares(n) FROM timed GROUP BY TUMBLE(t, INTERVAL '1' HOUR)
                 UNION ALL SELECT shares(n) OVER (ORDER BY t ROWS 1 PRECEDING) FROM timed
                 UNION ALL SELECT shares(n) FROM timed WHERE n > 9
                 UNION ALL SELECT shares(n) FROM (SELECT SUM(n) AS n FROM numbers GROUP BY MOD(n, 2))";
    succeed(with_shares(&project, command(&["sql", "-D", "execution.runtime-mode=batch"]), query));
    assert_eq!(project.lines("out"), ["0", "10", "12", "18", "22", "9"]);
    assert!(project.path("crashed").exists());
    let project = Project::new("{\"n\": 0}\n");
    let said = fail(with_shares(&project, command(&["sql"]), "SELECT shares(n) FROM numbers"));
    assert!(said.contains("'mine.shares' raised ZeroDivision") && said.contains("12 // n"), "{said}");
    assert!(project.lines("out").is_empty());
}

#[test]
fn query_that_needs_more_than_a_function_or_a_cluster_can_do_is_refused() {
    let (project, cluster) = (Project::new(""), Cluster::start(0, 1));
    for (rest, reason) in [
        ("FROM (SELECT COUNT(*) AS n FROM numbers GROUP BY word)", "define `retract`"),
        ("FROM timed GROUP BY SESSION(t, INTERVAL '1' HOUR)", "define `merge`"),
        ("OVER (ORDER BY t) FROM timed", "give it a frame"),
        ("FROM numbers", "--allow-python"),
    ] {
        let said = fail(with_shares(&project, cluster.client(&["sql"]), &format!("SELECT shares(n) {rest}")));
        assert!(said.contains(reason), "{said}");
    }
}
