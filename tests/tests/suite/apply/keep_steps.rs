//! State that today's plan of a script would give another meaning, and the key that keeps its steps.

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
const KEEP: [&str; 2] = ["-D", "execution.state-recovery.keep-steps=true"];
const ADVICE: &str = "set 'execution.state-recovery.keep-steps' to 'true'";

/// Sends the next id, and a repetition of the first time that only the state can tell from a new one.
fn passes_next_id_alone(site: &Site, id: usize) {
    let directory = site.directory.path();
    let rows = format!("{id},2026-01-01 00:00:00.00000{}\n99,2026-01-01 00:00:00.000001\n", id + 1);
    std::fs::write(directory.join("next"), rows).unwrap();
    std::fs::rename(directory.join("next"), directory.join(format!("out-in/{id}.csv"))).unwrap();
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

    refuses(site.apply(&[CUT], &[]), ADVICE);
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

#[test]
fn sink_with_a_whole_time_in_its_key_is_refused() {
    let broker = broker(&["out"]);
    let sink = format!(
        "CREATE TABLE keyed (id INT, ts TIMESTAMP(6)) WITH ('connector' = 'kafka', 'topic' = 'out',
           'properties.bootstrap.servers' = '{}',
           'format' = 'json', 'key.format' = 'json', 'key.fields' = 'ts');
         INSERT INTO keyed SELECT id, ts FROM pings;",
        broker.address()
    );
    let (source, _) = FIRSTS.split_once("CREATE TABLE ids").unwrap();
    let site = Site::new("orders.sql", &format!("{source}{sink}"));
    std::fs::create_dir(site.directory.path().join("out-in")).unwrap();
    says(site.apply(&[], &["--probation", "0 s"]), "Revision 1 runs");
    site.run("checkpoint orders").unwrap();

    refuses(site.apply(&[CUT], &[]), "its key has the time 'ts'");
    says(site.apply(&[CUT], &KEEP), "Revision 2 runs");
}
