//! `weir apply` and its commands, as a user gives them, between topics and files that others read.

#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

mod advice;
mod feature_level;
mod keep_steps;
mod probation;
mod rebuild;
mod remedies;

use std::ops::Range;
use std::path::PathBuf;

use tempfile::TempDir;
use weir_testkit::{KafkaBroker, MariaDbServer, PostgresServer};
use weir_tests::{Client, Cluster, ClusterOptions, assert_same, eventually, files_below};

const SCRIPT: &str = "SET 'execution.checkpointing.interval' = '300 ms';
CREATE TABLE orders (id INT, note STRING, seen AS PROCTIME()) WITH ('connector' = 'kafka', 'topic' = 'in',
  'properties.bootstrap.servers' = 'BROKERS', 'scan.startup.mode' = 'earliest-offset', 'format' = 'csv');
CREATE TABLE exact (id BIGINT) WITH ('connector' = 'kafka', 'topic' = 'out',
  'properties.bootstrap.servers' = 'BROKERS', 'format' = 'csv', 'sink.delivery-guarantee' = 'exactly-once');
CREATE VIEW firsts AS SELECT id, note FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY id ORDER BY seen) AS n FROM orders) WHERE n = 1;
INSERT INTO exact SELECT id FROM firsts WHERE note <> 'test';
";

const JOB: &str = "
config:
  execution.checkpointing.interval: 300 ms
  restart-strategy.exponential-delay.max-backoff: 1 s
operators:
  - uid: numbers
    kind: datagen
    parallelism: 1
    rate: 300
    schema: [id BIGINT]
    fields: {id: {kind: sequence, start: 0, end: 9999999}}
  - uid: times
    kind: watermark
    input: numbers
    column: time
    time: from_epoch_millis(id)
    max_out_of_orderness: 0 s
  - {uid: keys, kind: project, input: times, columns: [time, id, id AS key]}
  - {uid: firsts, kind: first_by_key, input: keys, key: [key], processing_time: true}
  - {uid: ids, kind: project, input: firsts, columns: [id]}
  - {uid: out, kind: file_sink, input: ids, path: OUT, format: csv, header: false}
";

/// Makes a stream of [`JOB`], whose sequence has an end, so that it passes bad records.
const ENDLESS_BRANCH: &str = "  - {uid: ticks, kind: datagen, parallelism: 1, rate: 1, schema: [n INT]}
  - {uid: unread, kind: blackhole, input: ticks, parallelism: 1}
";

const FROM_NOW_ON: &str = "--from-now-on";

/// A cluster, and the file of the job `orders`.
struct Site {
    cluster: Cluster,
    user: Client,
    directory: TempDir,
    file: PathBuf,
    text: String,
}

impl Site {
    fn new(file: &str, text: &str) -> Site {
        let environment = vec![("WEIR_HTTP_SINK_NETWORKS".to_owned(), "127.0.0.1".to_owned())];
        let options = ClusterOptions { environment, ..ClusterOptions::patient() };
        let (cluster, directory) = (Cluster::with(1, 2, options), TempDir::new().unwrap());
        let text = text.replace("OUT", &format!("{}/out", directory.path().display()));
        Site { user: cluster.user(), cluster, file: directory.path().join(file), directory, text }
    }

    /// A site whose jobs can log in to the databases of the tests.
    fn with_password(file: &str, text: &str) -> Site {
        let environment = [
            ("WEIR_JOB_SECRETS", "env:PASSWORD,env:MYSQL_PASSWORD"),
            ("PASSWORD", PostgresServer::PASSWORD),
            ("MYSQL_PASSWORD", MariaDbServer::PASSWORD),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let options = ClusterOptions { environment, ..ClusterOptions::patient() };
        let (cluster, directory) = (Cluster::with(1, 4, options), TempDir::new().unwrap());
        let file = directory.path().join(file);
        Site { user: cluster.user(), cluster, directory, file, text: text.to_owned() }
    }

    /// Applies the text with these replacements.
    fn apply(&self, edits: &[(&str, &str)], flags: &[&str]) -> Result<String, String> {
        let edit = |text: String, (old, new): &(&str, &str)| {
            assert!(text.contains(old), "{old}");
            text.replace(old, new)
        };
        std::fs::write(&self.file, edits.iter().fold(self.text.clone(), edit)).unwrap();
        self.user.run(&[&["apply", "-f", self.file.to_str().unwrap()], flags].concat())
    }

    fn run(&self, line: &str) -> Result<String, String> {
        self.user.run(&Vec::from_iter(line.split(' ')))
    }

    fn field(&self, name: &str) -> String {
        let info = self.run("info orders").unwrap();
        info.lines().find_map(|line| line.strip_prefix(name)).expect(&info).trim().to_owned()
    }

    fn until(&self, wanted: &str) {
        eventually(wanted, || self.run("history orders").is_ok_and(|history| history.contains(wanted)));
    }

    /// Checks that the files have the first numbers, once each. Returns how many.
    fn exact_rows(&self) -> usize {
        let mut files = files_below(&self.directory.path().join("out"));
        files.retain(|path| !path.file_name().unwrap().to_string_lossy().starts_with('.'));
        let text: String = files.iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
        are_first_numbers(text.lines())
    }
}

fn are_first_numbers<'r>(rows: impl Iterator<Item = &'r str>) -> usize {
    let mut found = Vec::from_iter(rows.map(|row| format!("{:0>9}", row.trim())));
    found.sort();
    assert_same(&found, &Vec::from_iter((0..found.len()).map(|id| format!("{id:09}"))), "the rows");
    found.len()
}

#[track_caller]
fn says(answer: Result<String, String>, wanted: &str) {
    assert!(answer.as_ref().is_ok_and(|text| text.contains(wanted)), "{answer:?}");
}

#[track_caller]
fn refuses(answer: Result<String, String>, wanted: &str) {
    assert!(answer.as_ref().is_err_and(|text| text.contains(wanted)), "{answer:?}");
}

fn broker(topics: &[&str]) -> KafkaBroker {
    let (broker, runtime) = (KafkaBroker::start(), tokio::runtime::Runtime::new().unwrap());
    topics.iter().for_each(|topic| runtime.block_on(broker.create_topic(topic, 1)));
    broker
}

fn produce(broker: &KafkaBroker, ids: Range<usize>, note: &str) {
    let rows = Vec::from_iter(ids.map(|id| format!("{id},{note}")));
    broker.produce("in", &Vec::from_iter(rows.iter().map(|row| (0, "", Some(row.as_str())))));
}

fn values(broker: &KafkaBroker, topic: &str, at_least: usize) -> Vec<String> {
    broker.committed_at_least(at_least, topic, 1).into_values().flatten().map(|(_, value)| value).collect()
}

#[test]
#[ignore = "make test-long"]
fn state_follows_a_renamed_view_and_a_dropped_aggregate_does_not_return_empty() {
    let broker = broker(&["in", "out"]);
    let counts = "CREATE TABLE nowhere (note STRING, n BIGINT) WITH ('connector' = 'blackhole');
        EXECUTE STATEMENT SET BEGIN
        INSERT INTO nowhere SELECT note, COUNT(*) FROM orders GROUP BY note;
        INSERT INTO exact";
    let script = SCRIPT.replace("BROKERS", &broker.address().to_string());
    let script = script.replace("INSERT INTO exact", counts) + "END;";
    let site = Site::new("orders.sql", &script);
    let renamed = ("firsts", "unique_orders");
    let more = [renamed, ("n BIGINT", "n BIGINT, most INT"), ("COUNT(*)", "COUNT(*), MAX(id)")];
    let revisions: [(&[_], &str); 4] = [
        (&[], "Revision 1 runs"),
        (&[renamed], "Revision 2 runs"),
        (&more, "'max_id' is new and starts empty"),
        (&[], "may keep the column 'most'"),
    ];
    for (count, (edits, answer)) in (100..).step_by(100).zip(revisions) {
        says(site.apply(edits, &["--probation", "0 s", FROM_NOW_ON]), answer);
        produce(&broker, 0..count, "1");
        assert_eq!(are_first_numbers(values(&broker, "out", count).iter().map(String::as_str)), count);
    }
    refuses(site.run("rollback orders --from-now-on"), "has dropped the aggregate 'max_id'");
}

#[test]
#[ignore = "make test-long"]
fn script_is_upgraded_and_rolled_back_with_each_row_once() {
    let broker = broker(&["in", "out"]);
    let site = Site::new("orders.sql", &SCRIPT.replace("BROKERS", &broker.address().to_string()));
    let has_rows = |count| {
        assert_eq!(are_first_numbers(values(&broker, "out", count).iter().map(String::as_str)), count);
    };
    produce(&broker, 0..100, "1");
    says(site.apply(&[], &[]), "Revision 1 runs");
    let first_run = site.field("JobID");
    says(site.apply(&[("INSERT INTO", "-- A comment.\ninsert   into")], &[]), "'orders' is unchanged");
    has_rows(100);

    refuses(site.apply(&[("'in'", "'inn'")], &[]), "orders.sql:2:");
    refuses(site.apply(&[("'out'", "'outt'")], &[]), "outt");
    refuses(site.apply(&[("WHERE note", "WHERE nte")], &[]), "orders.sql:8:");
    refuses(site.apply(&[("PARTITION BY id", "PARTITION BY note")], &[FROM_NOW_ON]), "--discard firsts-");
    let bounded = ("'in',", "'in', 'scan.bounded.mode' = 'latest-offset',");
    refuses(site.apply(&[bounded], &[]), "it had no end and now has one");
    refuses(site.apply(&[], &["-p", "3"]), "start more workers");
    says(site.apply(&[("'test'", "'trial'")], &["--dry-run"]), "Nothing was changed");
    let plain = ["sql", "-d", "-D", "pipeline.name=orders", "-f", site.file.to_str().unwrap()];
    refuses(site.user.run(&plain), "is a named job");
    assert_eq!(site.field("JobID"), first_run);
    assert!(!site.run("events orders").unwrap().contains("restarting"));

    let brittle = [("note <> 'test'", "CAST(note AS INT) > 0")];
    let strict = [
        "-Ddead-letters.budget.share=0%",
        "-Ddead-letters.budget.min-bad-records=1",
        "-Ddead-letters.budget.then=fail",
    ];
    says(site.apply(&brittle, &strict), "Revision 2 runs on probation");
    // Only the state of revision 1 knows the first hundred.
    produce(&broker, 0..200, "1");
    has_rows(200);
    produce(&broker, 0..300, "urgent");
    site.until("revision 2 has failed, and is rolled back to revision 1");
    has_rows(300);
    refuses(site.apply(&brittle, &strict), "--retry");
    says(site.apply(&brittle, &[&strict[..], &["--retry"]].concat()), "Revision 3 runs");
    says(site.run("rollback orders"), "Revision 4 runs");
    says(site.apply(&[], &[]), "unchanged");

    says(site.apply(&[brittle[0], ("id INT", "id BIGINT")], &strict), "Revision 5 runs");
    refuses(site.run("rollback orders --from-now-on"), "state-incompatible");
    produce(&broker, 0..400, "urgent");
    site.until("revision 5 has failed, and cannot be rolled back");
    says(site.apply(&[("id INT", "id BIGINT")], &[]), "Revision 6 runs");
    has_rows(400);
}

#[test]
fn revision_that_rejects_every_record_is_rolled_back_before_it_drops_one() {
    let site = Site::new("orders.yaml", &(JOB.replace("300 ms", "1 min") + ENDLESS_BRANCH));
    says(site.apply(&[], &[]), "Revision 1 runs");
    let wrong = ("columns: [id]", "columns: [\"CAST('x' || CAST(id AS STRING) AS BIGINT) AS id\"]");
    refuses(site.apply(&[wrong], &[]), "is rolled back to revision 1: 'ids' rejected");
    says(site.run("suspend orders"), "suspended");
    assert!(site.exact_rows() > 0);
}

#[test]
#[ignore = "make test-long"]
fn sinks_get_no_row_twice_at_least_once_or_at_a_new_place() {
    let broker = broker(&["prompt", "old", "new"]);
    let sink = |topic: &str, delivery: &str| {
        let to =
            format!("brokers: '{}', topic: {topic}, format: csv, delivery: {delivery}", broker.address());
        format!("  - {{uid: {delivery}, kind: kafka_sink, input: ids, {to}}}\n")
    };
    let site = Site::new(
        "orders.yaml",
        &[JOB, &sink("prompt", "at_least_once"), &sink("old", "exactly_once")].concat(),
    );
    says(site.apply(&[], &[]), "Revision 1 runs");
    says(site.apply(&[("topic: old", "topic: new")], &[]), "Revision 2 runs");
    says(site.run("history orders"), "one-way");
    let savepoints = site.directory.path().join("savepoints").display().to_string();
    says(site.run(&format!("stop orders --savepointPath {savepoints}")), "Savepoint completed");
    site.until(&savepoints);
    says(site.run("resume orders"), "Revision 2 runs");
    says(site.run("suspend orders"), "suspended");
    let (count, old) = (site.exact_rows(), values(&broker, "old", 1));
    for rows in [values(&broker, "prompt", count), [values(&broker, "new", count - old.len()), old].concat()]
    {
        assert_eq!(are_first_numbers(rows.iter().map(String::as_str)), count);
    }
}

#[test]
fn new_cluster_does_not_start_a_job_empty_beside_its_checkpoints() {
    let first = Site::new(
        "orders.yaml",
        &JOB.replace("config:", "config:\n  execution.checkpointing.dir: OUT-state"),
    );
    says(first.apply(&[], &[]), "Revision 1 runs");
    first.run("suspend orders").unwrap();
    let (rows, second) = (first.exact_rows(), Site::new("orders.yaml", &first.text));
    says(second.apply(&[], &["--name", "other", "--dry-run"]), "Nothing was changed");
    says(second.apply(&[], &["--fresh", "--dry-run"]), "Nothing was changed");
    let refusal = second.apply(&[], &[]).unwrap_err();
    let path = refusal.split([' ', ',']).find(|word| word.contains("/chk-")).expect(&refusal);
    says(second.apply(&[], &["-s", path]), "Revision 1 runs");
    second.run("suspend orders").unwrap();
    assert!(first.exact_rows() > rows);
}

#[test]
#[ignore = "make test-long"]
fn rollback_does_not_drop_the_waiting_requests_of_an_added_webhook() {
    let site = Site::new("orders.yaml", &[JOB, ENDLESS_BRANCH].concat());
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    says(site.apply(&[], &[]), "Revision 1 runs");
    site.run("suspend orders").unwrap();
    let (hook, first_bad) = (silent.local_addr().unwrap(), site.exact_rows() + 6000);
    let steps = format!(
        "  - {{uid: few, kind: filter, input: ids, predicate: id % 100 = 0}}
  - {{uid: hook, kind: http_sink, input: few, url: 'http://{hook}'}}
  - {{uid: later, kind: filter, input: ids, predicate: id > {first_bad}}}
  - {{uid: bad, kind: project, input: later, columns: [\"CAST('x' || CAST(id AS STRING) AS INT) AS id\"]}}
  - {{uid: none, kind: blackhole, input: bad}}
  - {{uid: out,"
    );
    says(site.apply(&[("  - {uid: out,", &steps)], &[]), "Revision 2 runs");
    site.until("weir rollback --discard hook");
    says(site.run("rollback orders --discard hook --discard none"), "runs");
}

#[test]
fn state_is_kept_until_a_user_gives_it_up() {
    let mut site = Site::new("orders.yaml", JOB);
    says(site.apply(&[], &[]), "Revision 1 runs");
    says(site.run("stop orders"), "Suspending 'orders'");
    site.until("suspended");
    let (before, kept) = (site.exact_rows(), site.field("Kept"));
    refuses(site.run(&format!("savepoint --dispose {kept}")), "the named job 'orders' goes on from it");
    says(site.run("state orders"), "firsts");
    site.cluster.restart_coordinator();

    std::fs::rename(kept.trim_start_matches("file://"), site.directory.path().join("away")).unwrap();
    refuses(site.run("resume orders"), "cannot be read");
    std::fs::rename(site.directory.path().join("away"), kept.trim_start_matches("file://")).unwrap();
    says(site.run("resume orders"), "Revision 1 runs");

    let other_key = [("id AS key", "id + 1 AS key")];
    refuses(site.apply(&[("firsts", "others")], &[]), "pass --discard firsts");
    refuses(site.apply(&other_key, &["--discard", "numbers"]), "--discard firsts");
    says(site.apply(&other_key, &["--discard", "firsts,numbers"]), "discarded");
    says(site.run("history orders"), "one-way");
    says(site.run("delete orders"), "deleted");
    says(site.apply(&other_key, &[]), "Revision 3 runs");
    says(site.run("history orders --revision 1"), "id AS key");
    says(site.run("delete --purge orders"), "removed");
    assert!(site.exact_rows() > before);
    assert_eq!(site.cluster.files_with(weir_checkpoint::layout::MANIFEST), Vec::<PathBuf>::new());
    refuses(site.run("history orders"), "no named job");
}

#[test]
fn job_in_a_restart_loop_is_upgraded_from_its_last_checkpoint_and_keeps_its_parallelism() {
    let mut site = Site::new("orders.yaml", JOB);
    says(site.apply(&[], &["--probation", "0s", "--until-stable"]), "Revision 1 runs");
    says(site.run("rescale orders -p 2"), "Rescaled");
    let (tasks, first_run) = (site.field("Tasks"), site.field("JobID"));
    site.cluster.workers[0].kill();
    site.cluster.wait_for("orders", "RESTARTING");
    says(site.apply(&[("rate: 300", "rate: 400")], &["-d"]), "Revision 2 of 'orders' is accepted");
    eventually("the cut gives up", || {
        site.run(&format!("events {first_run}")).unwrap().contains("at its last")
    });
    site.cluster.revive_workers(2);
    site.until("2 of 'orders': probation");
    assert_eq!(site.field("Tasks"), tasks);
    says(site.run("suspend orders"), "suspended");
    assert!(site.exact_rows() > 0);
}

#[test]
fn watermark_that_ran_away_is_rewound_as_the_diagnosis_advises() {
    let job = JOB
        .replace("from_epoch_millis(id)", "from_epoch_millis(CASE id WHEN 50 THEN 9000000000000 ELSE id END)")
        .replace("orderness: 0 s", "orderness: 0 s\n    max_clock_lead: unbounded")
        .replace(", processing_time: true", "");
    let site = Site::new("orders.yaml", &job);
    says(site.apply(&[], &[]), "Revision 1 runs");
    eventually("the advice", || site.field("Diagnosis").contains("--rewind-watermark"));
    assert!(site.field("Late key").starts_with("key = "));
    site.run("checkpoint orders").unwrap();

    let guard = [("max_clock_lead: unbounded", "max_future_skew: 1 min")];
    refuses(site.apply(&guard, &[]), "[watermark-ahead]");
    says(site.run("suspend orders"), "orders");
    let published = || {
        let files = files_below(&site.directory.path().join("out"));
        let visible =
            files.iter().filter(|path| !path.file_name().unwrap().to_string_lossy().starts_with('.'));
        visible.map(|path| std::fs::read_to_string(path).unwrap().lines().count()).sum::<usize>()
    };
    let before = published();
    says(site.apply(&guard, &["--rewind-watermark"]), "Revision 2 runs");
    eventually("new rows", || published() > before + 100);
    says(site.apply(&guard, &["--rewind-watermark"]), "'orders' is unchanged");
    says(site.apply(&guard, &[]), "'orders' is unchanged");
}

#[test]
fn orders_take_a_role_and_a_matching_name_and_are_audited() {
    let mut site = Site::new("orders.yaml", JOB);
    let holder = |site: &Site, line: &str| {
        let token = site.run(&format!("token create {line}")).unwrap().trim().to_owned();
        site.cluster.user().with(&[("WEIR_TOKEN".to_owned(), token)])
    };
    let admin = holder(&site, "ops --role admin");
    site.user = admin.clone();
    let [viewer, stranger] =
        ["wall --role viewer", "team --role operator --jobs fraud-*"].map(|of| holder(&site, of));
    says(site.apply(&[], &[]), "Revision 1 runs");
    says(viewer.run(&["history", "orders"]), "ops");
    assert!(!stranger.run(&["list"]).unwrap().contains("orders"));
    for (user, why) in [(viewer, "takes the role operator"), (stranger, "only for jobs")] {
        site.user = user;
        refuses(site.apply(&[], &["--dry-run"]), why);
        for order in [
            "suspend",
            "resume",
            "delete",
            "rollback",
            "rollback --rewind",
            "reread orders",
            "history --revision 1",
        ] {
            refuses(site.run(&format!("{order} orders")), why);
        }
    }
    let audit = admin.run(&["audit"]).unwrap();
    assert!(
        audit.lines().any(|line| ["ops", "apply", "orders", "done"].iter().all(|of| line.contains(of))),
        "{audit}"
    );
}
