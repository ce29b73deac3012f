//! State that today's plan of a script would give another meaning, and the key that keeps its steps.

use super::rebuild::table;
use super::*;

/// With six digits its plan is the one that Weir 0.2 made for three.
const FIRSTS: &str = "SET 'execution.checkpointing.interval' = '300 ms';
CREATE TABLE pings (id INT, ts TIMESTAMP(6), seen AS PROCTIME())
WITH ('connector' = 'filesystem', 'path' = 'OUT-in', 'format' = 'csv', 'source.monitor-interval' = '100 ms');
CREATE TABLE ids (id INT) WITH ('connector' = 'filesystem', 'path' = 'OUT', 'format' = 'csv');
INSERT INTO ids SELECT id FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY ts ORDER BY seen) AS n FROM pings) WHERE n = 1;
";
const CUT: (&str, &str) = ("TIMESTAMP(6)", "TIMESTAMP(3)");
/// A new release changes how the source is planned, and leaves the type of a sink's key as it is.
const CUT_SOURCE: (&str, &str) = ("TIMESTAMP(6), seen", "TIMESTAMP(3), seen");
const KEEP: [&str; 2] = ["-D", "execution.state-recovery.keep-steps=true"];
const ADVICE: &str = "set 'execution.state-recovery.keep-steps' to 'true'";

/// Adds a file to the input. It appears whole.
fn send(site: &Site, number: usize, rows: &str) {
    let directory = site.directory.path();
    std::fs::write(directory.join("next"), rows).unwrap();
    std::fs::rename(directory.join("next"), directory.join(format!("out-in/{number}.csv"))).unwrap();
}

/// Sends the next id, and a repetition of the first time that only the state can tell from a new one.
fn passes_next_id_alone(site: &Site, id: usize) {
    send(site, id, &format!("{id},2026-01-01 00:00:00.00000{}\n99,2026-01-01 00:00:00.000001\n", id + 1));
    eventually("the next id", || site.exact_rows() == id + 1);
}

#[test]
fn keys_with_whole_microseconds_are_refused_and_go_on_with_their_steps() {
    let site = Site::new("orders.sql", FIRSTS);
    for name in ["out", "out-in"] {
        std::fs::create_dir(site.directory.path().join(name)).unwrap();
    }
    says(site.apply(&[], &["--probation", "0 s"]), "Revision 1 runs");
    passes_next_id_alone(&site, 0);
    let said = site.run(&format!("savepoint orders {}/saved", site.directory.path().display())).unwrap();
    let savepoint = said.split("Path: ").nth(1).unwrap().lines().next().unwrap().trim();

    refuses(site.apply(&[CUT], &[FROM_NOW_ON]), ADVICE);
    let check = ["sql", "-f", site.file.to_str().unwrap(), "--check", "-s", savepoint];
    refuses(site.user.run(&check), ADVICE);
    says(site.user.run(&[check.as_slice(), &KEEP].concat()), "can start from this savepoint");

    refuses(site.apply(&[CUT, (" ids ", " others ")], &KEEP), "only one of the job and its checkpoint has");
    says(site.apply(&[CUT], &KEEP), "Revision 2 runs");
    passes_next_id_alone(&site, 1);
    says(site.apply(&[CUT], &KEEP), "'orders' is unchanged");
    site.run("suspend orders").unwrap();
    site.run("resume orders").unwrap();
    passes_next_id_alone(&site, 2);
}

/// Revision 1 runs these statements on the table `pings`, with whole microseconds.
fn reading_pings(broker: &KafkaBroker, statements: &str) -> Site {
    let (source, _) = FIRSTS.split_once("CREATE TABLE ids").unwrap();
    let site = super::rebuild::site(broker, &[source, statements].concat());
    std::fs::create_dir(site.directory.path().join("out-in")).unwrap();
    says(site.apply(&[], &["--probation", "0 s"]), "Revision 1 runs");
    site
}

/// Checks that the topic `out` has exactly these ids in this order, and returns their keys.
fn keys_of(broker: &KafkaBroker, ids: &[u64]) -> Vec<String> {
    let records = broker.committed_at_least(ids.len(), "out", 1).into_values().flatten();
    let (keys, rows): (Vec<String>, Vec<String>) = records.unzip();
    let id_of =
        |row: &String| serde_json::from_str::<serde_json::Value>(row).unwrap()["id"].as_u64().unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(id_of)), ids);
    keys
}

#[test]
fn sink_with_a_whole_time_in_its_key_is_refused_and_keeps_its_keys_with_its_steps() {
    let broker = broker(&["out"]);
    let site = reading_pings(
        &broker,
        "CREATE TABLE keyed (id INT, ts TIMESTAMP(6)) WITH ('connector' = 'kafka', 'topic' = 'out',
           'properties.bootstrap.servers' = 'BROKERS',
           'format' = 'json', 'key.format' = 'json', 'key.fields' = 'ts');
         INSERT INTO keyed SELECT id, ts FROM pings;",
    );
    send(&site, 0, "0,2026-01-01 00:00:00.001001\n");
    let whole_key = keys_of(&broker, &[0]).remove(0);
    assert!(whole_key.contains("00:00:00.001001"), "{whole_key}");
    site.run("checkpoint orders").unwrap();

    refuses(site.apply(&[CUT_SOURCE], &[FROM_NOW_ON]), "its key has the time 'ts'");
    says(site.apply(&[CUT_SOURCE], &KEEP), "Revision 2 runs");
    send(&site, 1, "1,2026-01-01 00:00:00.001001\n");
    assert_eq!(keys_of(&broker, &[0, 1])[1], whole_key);

    // The order in which two files are read again is open.
    std::fs::remove_file(site.directory.path().join("out-in/0.csv")).unwrap();
    says(site.apply(&[CUT_SOURCE], &["--fresh"]), "Revision 3 runs");
    let cut_key = keys_of(&broker, &[0, 1, 1]).remove(2);
    assert!(cut_key.contains("00:00:00.001") && cut_key != whole_key, "{cut_key}");
}

/// Waits until the topic `counts` has these counts, in ascending order, and takes a checkpoint.
fn has_counts(site: &Site, broker: &KafkaBroker, wanted: &[u64]) {
    eventually(&format!("the counts {wanted:?}"), || {
        let rows = table(broker, "counts", &["n".to_owned()]);
        let mut counts = Vec::from_iter(rows.values().map(|row| row[0].as_u64().unwrap()));
        counts.sort_unstable();
        counts == wanted
    });
    site.run("checkpoint orders").unwrap();
}

#[test]
#[ignore = "make test-long"]
fn rebuild_replaces_whole_times_in_the_keys_of_a_sink_after_a_refused_apply_or_rollback() {
    let broker = broker(&["counts"]);
    let site = reading_pings(
        &broker,
        "CREATE TABLE counts (ts TIMESTAMP(6) PRIMARY KEY NOT ENFORCED, n BIGINT)
           WITH ('connector' = 'upsert-kafka', 'topic' = 'counts', 'properties.bootstrap.servers' = 'BROKERS',
           'key.format' = 'json', 'value.format' = 'json');
         INSERT INTO counts SELECT ts, COUNT(*) FROM pings GROUP BY ts;",
    );
    let rebuild = ["--rebuild", "--probation", "0 s"];
    send(&site, 0, "0,2026-01-01 00:00:00.001001\n1,2026-01-01 00:00:00.001002\n");
    has_counts(&site, &broker, &[1, 1]);

    refuses(site.apply(&[CUT_SOURCE], &[FROM_NOW_ON]), "its key has the time 'ts'");
    says(site.apply(&[CUT_SOURCE], &rebuild), "Revision 2 runs");
    has_counts(&site, &broker, &[2]);

    // Like one that 0.3 ran on the steps of 0.2, revision 2 now cuts the times that the state has whole.
    says(site.apply(&[], &rebuild), "Revision 3 runs");
    has_counts(&site, &broker, &[1, 1]);
    let refusal = site.run("rollback orders --to 2 --from-now-on").unwrap_err();
    assert!(refusal.contains("roll back with --rebuild") && !refusal.contains(ADVICE), "{refusal}");
    says(site.apply(&[CUT_SOURCE], &[KEEP.as_slice(), &["--probation", "0 s"]].concat()), "Revision 4 runs");
    send(&site, 1, "2,2026-01-01 00:00:00.001002\n");
    has_counts(&site, &broker, &[1, 2]);

    says(site.run("rollback orders --to 2 --rebuild"), "Revision 5 runs");
    send(&site, 2, "3,2026-01-01 00:00:00.001003\n4,2026-01-01 00:00:00.002001\n");
    has_counts(&site, &broker, &[1, 4]);
}
