//! The advice of refused changes, rebuilds and rewinds, followed until the sinks have the right rows.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use weir_testkit::KafkaBroker;
use weir_tests::eventually;

use super::rebuild::{ORDERS, SUMS, TOTALS, WINDOWS, amount, has_sums, produce, site, table};
use super::{FROM_NOW_ON, SCRIPT, Site, are_first_numbers, broker, refuses, says, values};

const DOUBLED: [(&str, &str); 1] = [("SUM(amount)", "SUM(2 * amount)")];
const REBUILD: [&str; 1] = ["--rebuild"];
const KEEP_ROWS: [&str; 3] = ["--rebuild", "--keep-rows", "totals-kafka_sink"];

/// Revision 1 has summed the first 20 orders.
fn sums(broker: &KafkaBroker, flags: &[&str]) -> Site {
    let site = site(broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(broker, 0..20);
    says(site.apply(&[], flags), "Revision 1 runs");
    has_sums(broker, 0..20, |id| Some(amount(id)));
    site
}

/// The rows of the five shops under this key column, for so many orders.
fn totals(key: &str, order_count: usize, factor: usize) -> BTreeMap<String, Vec<Json>> {
    let total = |shop| factor * (shop..order_count).step_by(5).map(amount).sum::<usize>();
    (0..5).map(|shop| (format!("{{\"{key}\":{shop}}}"), vec![Json::from(total(shop))])).collect()
}

fn has_rows(broker: &KafkaBroker, topic: &str, parts: &[BTreeMap<String, Vec<Json>>]) {
    let wanted = BTreeMap::from_iter(parts.iter().flat_map(BTreeMap::clone));
    eventually(&format!("{wanted:?} in '{topic}'"), || table(broker, topic, &["total".to_owned()]) == wanted);
}

#[test]
#[ignore = "make test-long"]
fn build_without_slots_runs_after_a_suspension_or_with_another_worker() {
    let broker = broker(&["in", "totals"]);
    let mut site = sums(&broker, &["-p", "2"]);
    let (flags, advice) = (["--rebuild", "-p", "2"], "start more workers, or suspend the job first");
    refuses(site.apply(&DOUBLED, &flags), advice);
    says(site.run("suspend orders"), "suspended");
    produce(&broker, 20..40);
    says(site.apply(&DOUBLED, &flags), "Revision 2 runs");
    has_sums(&broker, 0..40, |id| Some(2 * amount(id)));

    refuses(site.run("rollback orders --rewind"), advice);
    site.cluster.add_worker(2);
    says(site.run("rollback orders --rewind"), "Revision 3 runs");
    produce(&broker, 40..60);
    has_sums(&broker, 0..60, |id| Some(amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn job_at_a_savepoint_is_rebuilt_after_its_next_checkpoint() {
    let broker = broker(&["in", "totals"]);
    let site = sums(&broker, &[]);
    let savepoints = site.directory.path().join("savepoints").display().to_string();
    says(site.run(&format!("stop orders --savepointPath {savepoints}")), "Savepoint completed");
    site.until(&savepoints);
    produce(&broker, 20..40);
    refuses(site.apply(&DOUBLED, &REBUILD), "take a checkpoint");
    says(site.run("resume orders"), "Revision 1 runs");
    site.run("checkpoint orders").unwrap();
    says(site.apply(&DOUBLED, &REBUILD), "Revision 2 runs");
    produce(&broker, 40..60);
    has_sums(&broker, 0..60, |id| Some(2 * amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn rows_of_another_job_are_kept_by_a_rebuild_and_a_rewind() {
    let broker = broker(&["in", "totals"]);
    let mut site = sums(&broker, &[]);
    site.cluster.add_worker(1);
    says(site.apply(&[("(k INT", "(other INT")], &["--name", "other"]), "Revision 1 runs");
    has_rows(&broker, "totals", &[totals("k", 20, 1), totals("other", 20, 1)]);
    let advice = "the job 'other' writes there too, and its rows would be deleted: pass --keep-rows totals-";
    refuses(site.apply(&DOUBLED, &REBUILD), advice);
    says(site.apply(&DOUBLED, &KEEP_ROWS), "Revision 2 runs");
    has_rows(&broker, "totals", &[totals("k", 20, 2), totals("other", 20, 1)]);
    says(site.run("rollback orders --rewind"), "Revision 3 runs");
    has_rows(&broker, "totals", &[totals("k", 20, 1), totals("other", 20, 1)]);
}

#[test]
#[ignore = "make test-long"]
fn sink_with_another_key_keeps_its_old_rows_or_moves() {
    let broker = broker(&["in", "totals", "moved"]);
    let site = sums(&broker, &[]);
    let by_shop = [("(k INT", "(shop INT")];
    refuses(site.apply(&by_shop, &REBUILD), "a new place, or leave those rows with --keep-rows totals-");
    says(site.apply(&by_shop, &KEEP_ROWS), "Revision 2 runs");
    produce(&broker, 20..40);
    has_rows(&broker, "totals", &[totals("k", 20, 1), totals("shop", 40, 1)]);

    let (by_store, flags) = (("(k INT", "(store INT"), ["--rebuild", "--keep-rows", ""]);
    refuses(site.apply(&[by_store], &flags), "write to a new place");
    says(site.apply(&[by_store, ("'totals'", "'moved'")], &flags), "Revision 3 runs");
    produce(&broker, 40..60);
    has_rows(&broker, "moved", &[totals("store", 60, 1)]);
    has_rows(&broker, "totals", &[totals("k", 20, 1), totals("shop", 40, 1)]);
}

#[test]
#[ignore = "make test-long"]
fn log_of_changes_has_no_gap_if_the_job_is_resumed_before_its_snapshot() {
    let broker = broker(&["out"]);
    let compacted = broker.create_topic_with("in", 1, &[("cleanup.policy", "compact")]);
    tokio::runtime::Runtime::new().unwrap().block_on(compacted);
    let script = "SET 'execution.checkpointing.interval' = '300 ms';
        CREATE TABLE stock (id INT PRIMARY KEY NOT ENFORCED, amount INT) WITH ('connector' = 'upsert-kafka',
          'topic' = 'in', 'properties.bootstrap.servers' = 'BROKERS', 'key.format' = 'csv',
          'value.format' = 'csv');
        CREATE TABLE log (total INT) WITH ('connector' = 'kafka', 'topic' = 'out', 'format' = 'debezium-json',
          'properties.bootstrap.servers' = 'BROKERS', 'sink.delivery-guarantee' = 'exactly-once');
        INSERT INTO log SELECT SUM(amount) FROM stock;";
    let site = site(&broker, script);
    let log_adds_up_to = |wanted: i64| {
        let difference = |event: &String| {
            let event: Json = serde_json::from_str(event).unwrap();
            event["after"]["total"].as_i64().unwrap_or(0) - event["before"]["total"].as_i64().unwrap_or(0)
        };
        eventually("the sum", || values(&broker, "out", 0).iter().map(difference).sum::<i64>() == wanted);
    };
    broker.produce("in", &[(0, "1", Some("1,1")), (0, "2", Some("2,20"))]);
    says(site.apply(&[], &[]), "Revision 1 runs");
    log_adds_up_to(21);
    says(site.run("suspend orders"), "suspended");
    broker.produce("in", &[(0, "1", None), (0, "3", Some("3,300"))]);
    let edit = [("SUM(amount)", "SUM(ABS(amount))")];
    refuses(site.apply(&edit, &REBUILD), "between the job's stop and the snapshot: resume the job first");
    says(site.run("resume orders"), "Revision 1 runs");
    says(site.apply(&edit, &REBUILD), "Revision 2 runs");
    broker.produce("in", &[(0, "2", Some("2,-4000"))]);
    log_adds_up_to(4300);
}

#[test]
#[ignore = "make test-long"]
fn upserts_are_rebuilt_once_their_topic_keeps_tombstones_for_long_enough() {
    let (broker, runtime) = (broker(&["totals"]), tokio::runtime::Runtime::new().unwrap());
    let config = [("cleanup.policy", "compact"), ("delete.retention.ms", "0")];
    runtime.block_on(broker.create_topic_with("in", 1, &config));
    let orders = "SET 'execution.checkpointing.interval' = '300 ms';
        CREATE TABLE orders (id INT PRIMARY KEY NOT ENFORCED, shop INT, amount INT) WITH ('topic' = 'in',
          'connector' = 'upsert-kafka', 'properties.bootstrap.servers' = 'BROKERS', 'key.format' = 'csv',
          'value.format' = 'csv');";
    let site = site(&broker, &[orders, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    broker.produce("in", &[(0, "0", Some("0,0,7")), (0, "1", Some("1,1,7")), (0, "0", None)]);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_sums(&broker, 1..2, |_| Some(7));
    refuses(site.apply(&DOUBLED, &REBUILD), "raise that setting");
    runtime.block_on(broker.configure_topic("in", "delete.retention.ms", "3600000"));
    says(site.apply(&DOUBLED, &REBUILD), " runs");
    has_sums(&broker, 1..2, |_| Some(14));
}

#[test]
#[ignore = "make test-long"]
fn mean_beside_an_old_sum_has_all_rows_after_a_rebuild() {
    let broker = broker(&["in", "totals"]);
    let site = sums(&broker, &[]);
    let with_mean = [("total INT)", "total INT, mean INT)"), ("SUM(amount)", "SUM(amount), AVG(amount)")];
    refuses(site.apply(&with_mean, &[FROM_NOW_ON]), "may have counted different rows; pass --rebuild");
    says(site.apply(&with_mean, &REBUILD), "Revision 2 runs");
    produce(&broker, 20..40);
    let mean = |shop| (shop..40).step_by(5).map(amount).sum::<usize>() / 8;
    let means = (0..5).map(|shop| (format!("{{\"k\":{shop}}}"), vec![Json::from(mean(shop))]));
    let means = BTreeMap::from_iter(means);
    eventually("the means of all orders", || table(&broker, "totals", &["mean".to_owned()]) == means);
}

#[test]
fn plain_apply_deletes_no_rows_of_another_program() {
    let broker = broker(&["in", "totals"]);
    let site = sums(&broker, &[]);
    broker.produce("totals", &[(0, r#"{"k":9}"#, Some(r#"{"k":9,"total":1}"#))]);
    let refusal = site.apply(&[("amount >= 0", "shop < 2")], &[]).unwrap_err();
    for flag in ["--rebuild", "--keep-rows totals-kafka_sink", FROM_NOW_ON] {
        assert!(refusal.contains(flag), "{refusal}");
    }
    // A rebuild that deletes nothing needs no order.
    says(site.apply(&DOUBLED, &KEEP_ROWS[1..]), "Revision 2 runs");
    let foreign = BTreeMap::from([(r#"{"k":9}"#.to_owned(), vec![Json::from(1)])]);
    has_rows(&broker, "totals", &[totals("k", 20, 2), foreign]);
}

#[test]
#[ignore = "make test-long"]
fn keyed_sink_gets_the_earlier_rows_at_a_new_place() {
    let broker = broker(&["in", "totals", "moved"]);
    let site = sums(&broker, &[]);
    says(site.apply(&[("'totals'", "'moved'")], &[]), "Revision 2 runs");
    has_rows(&broker, "moved", &[totals("k", 20, 1)]);
}

#[test]
fn changed_filter_is_rebuilt_or_holds_from_now_on_once_records_have_expired() {
    let broker = broker(&["in", "totals"]);
    let site = sums(&broker, &[]);
    says(site.apply(&[("amount >= 0", "shop < 2")], &REBUILD), "Revision 2 runs");
    has_sums(&broker, 0..20, |id| (id % 5 < 2).then(|| amount(id)));

    tokio::runtime::Runtime::new().unwrap().block_on(broker.delete_records("in", 0, 3));
    refuses(site.apply(&[], &[]), "or pass --from-now-on");
    says(site.apply(&[], &[FROM_NOW_ON]), "Revision 3 runs");
    produce(&broker, 20..40);
    has_sums(&broker, 0..40, |id| (id >= 20 || id % 5 < 2).then(|| amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn state_from_another_topic_is_rebuilt_or_goes_on_with_the_named_topic_alone() {
    let broker = broker(&["in", "live", "totals"]);
    let site = sums(&broker, &[]);
    broker.produce("live", &[(0, "", Some("0,0,7"))]);
    let live = [("'in'", "'live'")];
    refuses(site.apply(&live, &[]), "it has rows from before the 'topic'");
    says(site.apply(&live, &REBUILD), "Revision 2 runs");
    has_sums(&broker, 0..1, |_| Some(7));

    says(site.apply(&[], &[FROM_NOW_ON]), "Revision 3 runs");
    broker.produce("live", &[(0, "", Some("0,0,1000"))]);
    produce(&broker, 20..25);
    has_sums(&broker, 0..25, |id| Some(amount(id) + if id == 0 { 7 } else { 0 }));
}

#[test]
#[ignore = "make test-long"]
fn fresh_start_and_later_rebuild_begin_where_the_group_first_began() {
    let broker = broker(&["in", "totals"]);
    let orders = ORDERS.replace("'scan.startup.mode' = 'earliest-offset'", "'properties.group.id' = 'shop'");
    let site = site(&broker, &[orders.as_str(), &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(&broker, 0..20);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_sums(&broker, 0..20, |id| Some(amount(id)));
    site.run("checkpoint orders").unwrap();
    says(site.apply(&DOUBLED, &["--fresh"]), "Revision 2 runs");
    has_sums(&broker, 0..20, |id| Some(2 * amount(id)));
    says(site.apply(&[], &REBUILD), "Revision 3 runs");
    has_sums(&broker, 0..20, |id| Some(amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn new_aggregate_may_decide_once_the_windows_before_it_have_closed() {
    let broker = broker(&["in", "out"]);
    let dating = broker.configure_topic("in", "message.timestamp.type", "LogAppendTime");
    tokio::runtime::Runtime::new().unwrap().block_on(dating);
    let written = "at TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL";
    let script = [ORDERS, WINDOWS].concat().replace("at AS TO_TIMESTAMP_LTZ(id * 1000, 3)", written);
    let site = site(&broker, &script.replace("'10' SECOND", "'1' SECOND"));
    produce(&broker, 0..1);
    says(site.apply(&[], &[]), "Revision 1 runs");
    let carried = [("total INT)", "total INT, most INT)"), ("SUM(1)", "SUM(1), MAX(amount)")];
    let deciding = [carried[0], carried[1], ("window_end;", "window_end HAVING MAX(amount) >= 0;")];
    says(site.apply(&carried, &["--probation", "0 s", FROM_NOW_ON]), "Revision 2 runs");
    site.run("checkpoint orders").unwrap();
    refuses(site.apply(&deciding, &[FROM_NOW_ON]), "lacks the earlier rows of the aggregate 'max_amount'");
    let mut count = 1;
    eventually("the window of the first order has closed", || {
        produce(&broker, count..count + 1);
        count += 1;
        site.apply(&deciding, &["--dry-run", FROM_NOW_ON]).is_ok()
    });
    assert!(values(&broker, "out", 1)[0].starts_with("0,1"));
}

/// How many orders the slow job gets.
const BACKLOG: usize = 2000;
/// Makes the step behind the exchange slow, and changes no row.
const SLOW: (&str, &str) = ("note <> 'test'", "SHA256(REPEAT(note, 500000)) <> 'test'");

/// Revision 1 has failed at a checkpoint whose barrier has overtaken rows.
fn failed_with_rows_in_flight(broker: &KafkaBroker) -> Site {
    let settings = "SET 'execution.checkpointing.aligned-checkpoint-timeout' = '1 ms';
        SET 'execution.batch.target-rows' = '16'; SET 'restart-strategy.type' = 'none';
        SET 'parallelism.default' = '2';";
    let mut site = site(broker, &[settings, SCRIPT].concat());
    says(site.apply(&[SLOW], &["--probation", "0 s"]), "Revision 1 runs");
    let run = site.field("JobID");
    super::produce(broker, 0..BACKLOG, "x");
    // From now on, each barrier finds a backlog.
    values(broker, "out", 1);
    site.cluster.workers[0].kill();
    site.cluster.revive_workers(2);
    site.cluster.wait_for(&run, "FAILED");
    site.cluster.add_worker(2);
    site
}

fn has_each_order_once(broker: &KafkaBroker) {
    let count = BACKLOG + 100;
    super::produce(broker, BACKLOG - 100..count, "x");
    assert_eq!(are_first_numbers(values(broker, "out", count).iter().map(String::as_str)), count);
}

#[test]
#[ignore = "make test-long"]
fn job_with_rows_in_flight_is_rebuilt_after_it_has_caught_up() {
    let broker = broker(&["in", "out"]);
    let site = failed_with_rows_in_flight(&broker);
    refuses(site.apply(&[], &REBUILD), "which its sinks would lack: let the job run until it has caught up");
    says(site.run("resume orders"), "Revision 1 runs");
    assert_eq!(values(&broker, "out", BACKLOG).len(), BACKLOG, "the job catches up");
    // The refused rebuild may have been accepted at first, and have used up a number.
    says(site.apply(&[], &REBUILD), "runs on probation");
    has_each_order_once(&broker);
}

#[test]
#[ignore = "make test-long"]
fn cut_with_rows_in_flight_gives_way_to_a_rebuild() {
    let broker = broker(&["in", "out"]);
    let site = failed_with_rows_in_flight(&broker);
    says(site.apply(&[], &[]), "Revision 2 runs");
    let refusal = site.run("rollback orders --rewind --allow-duplicates");
    refuses(refusal, "rows in flight, which its sinks would lack: roll back with --rebuild");
    says(site.run("rollback orders --rebuild"), "Revision 3 runs");
    has_each_order_once(&broker);
}
