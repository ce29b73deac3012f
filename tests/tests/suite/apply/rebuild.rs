//! Changes whose state does not fit: rebuilds and rewinds, between topics that others read.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value as Json;
use weir_core::random::{Random, SplitMix64};
use weir_testkit::{KafkaBroker, PostgresServer, quick_or_long};
use weir_tests::eventually;

use super::{FROM_NOW_ON, Site, broker, refuses, says, values};

pub(super) const ORDERS: &str = "SET 'execution.checkpointing.interval' = '300 ms';
CREATE TABLE orders (id INT, shop INT, amount INT, at AS TO_TIMESTAMP_LTZ(id * 1000, 3),
  WATERMARK FOR at AS at) WITH ('connector' = 'kafka', 'topic' = 'in', 'format' = 'csv',
  'properties.bootstrap.servers' = 'BROKERS', 'scan.startup.mode' = 'earliest-offset');
";
pub(super) const TOTALS: &str = "CREATE TABLE totals (k INT PRIMARY KEY NOT ENFORCED, COLUMNS)
  WITH ('connector' = 'upsert-kafka', 'topic' = 'totals', 'properties.bootstrap.servers' = 'BROKERS',
  'key.format' = 'json', 'value.format' = 'json');
";
pub(super) const WINDOWS: &str = "CREATE TABLE windows (last INT, total INT)
  WITH ('connector' = 'kafka', 'topic' = 'out', 'properties.bootstrap.servers' = 'BROKERS', 'format' = 'csv',
  'sink.delivery-guarantee' = 'exactly-once');
INSERT INTO windows SELECT MAX(id), SUM(1)
  FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(at), INTERVAL '10' SECOND))
  GROUP BY window_start, window_end;
";
pub(super) const SUMS: &str =
    "INSERT INTO totals SELECT shop, SUM(amount) FROM orders WHERE amount >= 0 GROUP BY shop;";

const KEYS: [&str; 3] = ["shop", "MOD(shop, 3)", "MOD(id, 4)"];
const FILTERS: [&str; 3] = ["amount >= 0", "amount > 30", "shop <> 2"];
const HAVINGS: [&str; 3] = ["", "HAVING MIN(amount) < 5", "HAVING MOD(COUNT(*), 2) = 0"];
const TYPES: [&str; 2] = ["amount INT", "amount BIGINT"];
const AGGREGATES: [&str; 5] =
    ["COUNT(*)", "SUM(amount)", "MAX(amount)", "SUM(amount * id)", "COUNT(DISTINCT amount)"];

pub(super) fn site(broker: &KafkaBroker, text: &str) -> Site {
    Site::new("orders.sql", &text.replace("BROKERS", &broker.address().to_string()))
}

pub(super) fn amount(id: usize) -> usize {
    id * 37 % 101
}

pub(super) fn produce(broker: &KafkaBroker, ids: Range<usize>) {
    let rows = Vec::from_iter(ids.map(|id| format!("{id},{},{}", id % 5, amount(id))));
    broker.produce("in", &Vec::from_iter(rows.iter().map(|row| (0, "", Some(row.as_str())))));
}

/// These columns of the last row of each key in a topic of upserts.
pub(super) fn table(broker: &KafkaBroker, topic: &str, columns: &[String]) -> BTreeMap<String, Vec<Json>> {
    let last = BTreeMap::from_iter(broker.committed(topic, 1).into_values().flatten());
    let parsed =
        last.into_iter().filter_map(|(key, row)| Some((key, serde_json::from_str::<Json>(&row).ok()?)));
    parsed.map(|(key, row)| (key, columns.iter().map(|name| row[name].clone()).collect())).collect()
}

/// Waits until each shop has the sum of what `value` gives for its orders, and no other has a row.
pub(super) fn has_sums(broker: &KafkaBroker, ids: Range<usize>, value: impl Fn(usize) -> Option<usize>) {
    let mut sums = BTreeMap::<_, usize>::new();
    for (id, value) in ids.filter_map(|id| Some((id, value(id)?))) {
        *sums.entry(format!("{{\"k\":{}}}", id % 5)).or_default() += value;
    }
    let wanted = BTreeMap::from_iter(sums.into_iter().map(|(key, sum)| (key, vec![Json::from(sum)])));
    eventually(&format!("the totals {wanted:?}"), || {
        table(broker, "totals", &["total".to_owned()]) == wanted
    });
}

#[test]
fn rebuilt_windows_fire_once_and_expired_history_needs_consent() {
    let broker = broker(&["in", "out"]);
    let site = site(&broker, &[ORDERS, WINDOWS].concat());
    produce(&broker, 0..95);
    says(site.apply(&[], &[]), "Revision 1 runs");
    assert_eq!(values(&broker, "out", 9).len(), 9);
    tokio::runtime::Runtime::new().unwrap().block_on(broker.delete_records("in", 0, 20));

    let longer = [("'10' SECOND", "'20' SECOND")];
    let refusal = site.apply(&longer, &[]).unwrap_err();
    assert!(refusal.find("--rebuild").unwrap() < refusal.find("--discard").unwrap(), "{refusal}");
    // The records were written long after their event times, so what is left proves nothing.
    refuses(site.apply(&longer, &["--rebuild"]), "its history has expired");
    says(site.apply(&longer, &["--rebuild", "--since", "earliest"]), "Revision 2 runs");
    produce(&broker, 95..125);
    assert_eq!(values(&broker, "out", 11)[8..], ["89,10", "99,20", "119,20"]);
}

#[test]
#[ignore = "make test-long"]
fn windows_are_rebuilt_although_older_records_have_expired() {
    let broker = broker(&["in", "out"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(broker.configure_topic("in", "message.timestamp.type", "LogAppendTime"));
    let written = "at TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL";
    let script = [ORDERS, WINDOWS].concat().replace("at AS TO_TIMESTAMP_LTZ(id * 1000, 3)", written);
    let site = site(&broker, &script.replace("'10' SECOND", "'1' SECOND"));
    produce(&broker, 0..10);
    says(site.apply(&[], &[]), "Revision 1 runs");
    // The first checkpoint can come before the first records, and these must not expire unread.
    site.cluster.wait_for_records("orders", 10);
    runtime.block_on(broker.delete_records("in", 0, 5));
    let mut count = 10;
    eventually("the watermark is two windows behind the expired records", || {
        produce(&broker, count..count + 1);
        count += 1;
        values(&broker, "out", 0).len() >= 3
    });
    says(site.apply(&[("SUM(1)", "SUM(2) / 2")], &["--rebuild"]), "Revision 2 runs");
    let last = count;
    let counted = || {
        let rows = values(&broker, "out", 0);
        let windows = rows.iter().map(|row| row.split_once(',').unwrap());
        Vec::from_iter(windows.map(|(last, total)| [last, total].map(|text| text.parse::<usize>().unwrap())))
    };
    eventually("the windows of the old revision have closed", || {
        produce(&broker, count..count + 1);
        count += 1;
        counted().last().is_some_and(|[newest, _]| *newest >= last)
    });
    let windows = counted();
    assert_eq!(windows.iter().map(|[_, total]| total).sum::<usize>(), windows.last().unwrap()[0] + 1);

    // Sessions have no bound, so they need the records that the rebuild has passed over.
    let sessions = [("TUMBLE(", "SESSION(")];
    refuses(site.apply(&sessions, &["--rebuild"]), "an earlier rebuild has left its oldest records out");
}

#[test]
#[ignore = "make test-long"]
fn rewind_undoes_a_wrong_filter_and_a_rebuild_deletes_the_rows_that_vanish() {
    let broker = broker(&["in", "totals"]);
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(&broker, 0..100);
    says(site.apply(&[], &[]), "Revision 1 runs");
    refuses(site.run("rollback orders --rewind"), "has not kept that state");
    has_sums(&broker, 0..100, |id| Some(amount(id)));

    says(site.apply(&[("amount >= 0", "shop = 1")], &[FROM_NOW_ON]), "Revision 2 runs");
    produce(&broker, 100..200);
    has_sums(&broker, 0..200, |id| (id < 100 || id % 5 == 1).then(|| amount(id)));
    says(site.run("rollback orders --rewind"), "Revision 3 runs");
    has_sums(&broker, 0..200, |id| Some(amount(id)));

    let other = [("SUM(amount)", "SUM(2 * amount)"), ("amount >= 0", "shop < 2")];
    says(site.apply(&other, &["--rebuild", "--keep-cut", "0 s"]), "Revision 4 runs");
    produce(&broker, 200..300);
    has_sums(&broker, 0..300, |id| (id % 5 < 2).then(|| 2 * amount(id)));
    refuses(site.run("rollback orders --rewind --to 3"), "has not kept that state");
    says(site.run("reread orders orders"), "The reread is done");
    produce(&broker, 300..400);
    has_sums(&broker, 0..400, |id| (id % 5 < 2).then(|| 2 * amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn rebuild_passes_the_stray_bad_records_of_a_stream() {
    let broker = broker(&["in", "totals"]);
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(&broker, 0..20);
    broker.produce("in", &[(0, "", Some("20,0,many"))]);
    produce(&broker, 20..40);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_sums(&broker, 0..40, |id| Some(amount(id)));
    says(site.apply(&[("SUM(amount)", "SUM(2 * amount)")], &["--rebuild"]), "Revision 2 runs");
    has_sums(&broker, 0..40, |id| Some(2 * amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn rebuild_corrects_a_decimal_that_only_loses_digits() {
    let broker = broker(&["in", "totals"]);
    let eighths = SUMS.replace("SUM(amount)", "CAST(SUM(amount) * 0.125 AS DECIMAL(9, 3))");
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total DECIMAL(9, 3)"), &eighths].concat());
    let has_total = |total: f64| {
        let wanted = vec![Json::from(total)];
        eventually("the total", || table(&broker, "totals", &["total".to_owned()]).values().eq([&wanted]));
    };
    produce(&broker, 1..2);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_total(4.625);
    says(site.apply(&[("(9, 3)", "(9, 1)")], &["--rebuild"]), "Revision 2 runs");
    has_total(4.6);
}

#[test]
#[ignore = "make test-long"]
fn rebuild_asks_before_it_deletes_kept_rows_or_leaves_those_of_an_old_key() {
    let broker = broker(&["in", "totals"]);
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(&broker, 0..20);
    says(site.apply(&[], &["--keep-rows", "totals-kafka_sink"]), "Revision 1 runs");
    says(site.apply(&[], &["--rebuild", "--dry-run"]), "loses none");
    let renamed = [("TABLE totals", "TABLE sums"), ("INTO totals", "INTO sums")];
    refuses(site.apply(&renamed, &["--rebuild"]), "an earlier --keep-rows has named 'totals-kafka_sink'");
    let other_key = [("(k INT", "(shop INT")];
    refuses(site.apply(&other_key, &["--rebuild", "--keep-rows", ""]), "its key has changed");
    let text_key = [("(k INT", "(k STRING"), ("SELECT shop", "SELECT CAST(shop AS STRING)")];
    refuses(site.apply(&text_key, &["--rebuild", "--keep-rows", ""]), "its key has changed");
}

#[test]
#[ignore = "make test-long"]
fn rebuild_asks_before_it_narrows_a_key_or_deletes_the_rows_that_a_new_place_had() {
    let broker = broker(&["in", "totals", "shared"]);
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    broker.produce("shared", &[(0, r#"{"k":9}"#, Some(r#"{"k":9,"total":1}"#))]);
    produce(&broker, 0..20);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_sums(&broker, 0..20, |id| Some(amount(id)));
    let narrow = [("(k INT", "(k SMALLINT"), ("SELECT shop", "SELECT CAST(shop AS SMALLINT)")];
    refuses(site.apply(&narrow, &["--rebuild"]), "its key 'k' was INT and is SMALLINT");
    says(site.apply(&narrow, &["--rebuild", "--dry-run", "--keep-rows", ""]), "loses all");

    let moved = [("'topic' = 'totals'", "'topic' = 'shared'")];
    says(site.apply(&moved, &["--rebuild"]), "Revision 2 runs");
    assert_eq!(table(&broker, "shared", &[]).len(), 6);
    refuses(site.apply(&moved, &["--rebuild"]), "has left the rows that it found");
    says(site.apply(&moved, &["--rebuild", "--keep-rows", ""]), "Revision 3 runs");
    assert_eq!(table(&broker, "shared", &[]).len(), 5);
    says(site.apply(&moved, &["--rebuild", "--dry-run"]), "loses all");
}

#[test]
#[ignore = "make test-long"]
fn rebuild_keeps_the_children_of_rows_whose_keys_the_database_respells() {
    let (broker, database) = (broker(&["in"]), PostgresServer::start());
    database.psql(
        "CREATE TABLE totals (k uuid PRIMARY KEY, total int);
         CREATE TABLE notes (k uuid REFERENCES totals ON DELETE CASCADE)",
    );
    let totals = format!(
        "CREATE TABLE totals (k STRING PRIMARY KEY NOT ENFORCED, total INT) WITH ('connector' = 'jdbc',
           'url' = '{}', 'table-name' = 'totals', 'username' = 'postgres', 'password' = '${{env:PASSWORD}}');
         INSERT INTO totals SELECT k, SUM(1) FROM (
           SELECT 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A1' || CAST(shop AS STRING) k FROM orders WHERE shop < 5
         ) GROUP BY k;",
        database.url()
    );
    let text = [ORDERS, &totals].concat().replace("BROKERS", &broker.address().to_string());
    let site = Site::with_password("orders.sql", &text);
    produce(&broker, 0..20);
    says(site.apply(&[], &[]), "Revision 1 runs");
    eventually("all orders are counted", || database.psql("SELECT sum(total) FROM totals") == "20");
    database.psql("INSERT INTO notes SELECT k FROM totals");

    says(site.apply(&[("SUM(1)", "SUM(2)"), ("shop < 5", "shop < 3")], &["--rebuild"]), "Revision 2 runs");
    assert_eq!(database.psql("SELECT sum(total) FROM totals"), "24");
    assert_eq!(database.psql("SELECT count(*) FROM notes"), "3");
}

#[test]
#[ignore = "make test-long"]
fn rewind_does_not_delete_the_rows_that_a_partial_rebuild_has_kept() {
    let broker = broker(&["in", "totals"]);
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(&broker, 0..5);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_sums(&broker, 0..5, |id| Some(amount(id)));
    tokio::runtime::Runtime::new().unwrap().block_on(broker.delete_records("in", 0, 3));
    says(site.apply(&[], &["--rebuild", "--since", "earliest"]), "Revision 2 runs");
    says(site.apply(&[("amount >= 0", "shop = 1")], &[FROM_NOW_ON]), "Revision 3 runs");
    refuses(site.run("rollback orders --rewind"), "so their rows would be deleted");
    says(site.run("rollback orders --rewind --to 1 --dry-run"), "loses all that the query does not give");
    says(site.run("rollback orders --rewind --keep-rows totals-kafka_sink"), "Revision 4 runs");
    has_sums(&broker, 0..5, |id| Some(amount(id)));
}

#[test]
#[ignore = "make test-long"]
fn rewind_does_not_delete_the_rows_from_before_a_fresh_start() {
    let broker = broker(&["in", "totals"]);
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), SUMS].concat());
    produce(&broker, 0..3);
    says(site.apply(&[], &[]), "Revision 1 runs");
    has_sums(&broker, 0..3, |id| Some(amount(id)));
    let latest = ("earliest-offset", "latest-offset");
    says(site.apply(&[latest], &["--fresh"]), "Revision 2 runs");
    says(site.apply(&[latest, ("amount >= 0", "shop = 1")], &[FROM_NOW_ON]), "Revision 3 runs");
    produce(&broker, 3..5);
    refuses(site.run("rollback orders --rewind"), "the rows from before that would be deleted");
    says(site.run("rollback orders --rewind --keep-rows totals-kafka_sink"), "Revision 4 runs");
    has_sums(&broker, 0..5, |id| Some(amount(id)));
}

/// The table `orders` once more, as `extra` on the topic of that name.
fn extra_orders() -> String {
    ORDERS.replace("TABLE orders", "TABLE extra").replace("'in'", "'extra'")
}

#[test]
#[ignore = "make test-long"]
fn quiet_new_source_reopens_no_window_and_another_time_needs_a_new_place() {
    let broker = broker(&["in", "extra", "out", "later"]);
    let view = "CREATE VIEW every AS SELECT * FROM orders;";
    let windows = WINDOWS.replace("TABLE orders", "TABLE every");
    let site = site(&broker, &[ORDERS, &extra_orders(), view, &windows].concat());
    let produce_extra = |row: &str| broker.produce("extra", &[(0, "", Some(row))]);
    produce(&broker, 0..35);
    produce_extra("1,0,0");
    says(site.apply(&[], &[]), "Revision 1 runs");
    assert_eq!(values(&broker, "out", 3).len(), 3);

    let other_time = [
        ("at AS TO_TIMESTAMP_LTZ(id", "due AS TO_TIMESTAMP_LTZ(amount"),
        ("FOR at AS at", "FOR due AS due"),
        ("(at)", "(due)"),
    ];
    refuses(site.apply(&other_time, &["--rebuild"]), "its rows wait for another event time");
    let elsewhere = [other_time.as_slice(), &[("'out'", "'later'")]].concat();
    says(site.apply(&elsewhere, &["--rebuild", "--dry-run"]), "follow the cut");

    let united = ("FROM orders;", "FROM orders UNION ALL SELECT * FROM extra;");
    says(site.apply(&[united], &["--rebuild"]), "Revision 2 runs");
    produce(&broker, 35..45);
    produce_extra("36,0,0");
    produce_extra("44,0,0");
    assert_eq!(values(&broker, "out", 4), ["9,10", "19,10", "29,10", "39,11"]);
}

#[test]
#[ignore = "make test-long"]
fn appending_sink_gets_the_history_of_a_united_source_by_a_revision_of_its_own() {
    let broker = broker(&["in", "extra", "out", "totals"]);
    let copies = "CREATE TABLE ids (id INT) WITH ('connector' = 'kafka', 'topic' = 'out', 'format' = 'csv',
        'properties.bootstrap.servers' = 'BROKERS', 'sink.delivery-guarantee' = 'exactly-once');
        EXECUTE STATEMENT SET BEGIN INSERT INTO ids SELECT id FROM orders;";
    let totals = TOTALS.replace("COLUMNS", "total INT");
    let site = site(&broker, &[ORDERS, &extra_orders(), &totals, copies, SUMS, "END;"].concat());
    produce(&broker, 0..2);
    broker.produce("extra", &[(0, "", Some("7,0,0"))]);
    says(site.apply(&[], &[]), "Revision 1 runs");
    assert_eq!(values(&broker, "out", 2), ["0", "1"]);

    let united = ("id FROM orders;", "id FROM orders UNION ALL SELECT id FROM extra;");
    let summed = ("orders WHERE", "(SELECT * FROM orders UNION ALL SELECT * FROM extra) WHERE");
    let edits = [united, summed, ("SUM(amount)", "SUM(2 * amount)")];
    refuses(site.apply(&edits, &["--rebuild"]), "in a revision of its own, with --from-now-on");
    says(site.apply(&[united, summed], &[FROM_NOW_ON]), "Revision 2 runs");
    says(site.apply(&edits, &["--rebuild"]), "Revision 3 runs");
    produce(&broker, 2..3);
    has_sums(&broker, 0..3, |id| Some(2 * amount(id)));
    assert_eq!(values(&broker, "out", 4), ["0", "1", "7", "2"]);
}

#[test]
#[ignore = "make test-long"]
fn padded_column_decides_nothing_until_its_rows_are_read_again() {
    let broker = broker(&["in", "totals"]);
    let newest = "CREATE VIEW newest AS SELECT * FROM (
          SELECT *, ROW_NUMBER() OVER (PARTITION BY shop ORDER BY id DESC) AS n FROM orders) WHERE n = 1;
        INSERT INTO totals SELECT shop, id AS total FROM newest;";
    let site = site(&broker, &[ORDERS, &TOTALS.replace("COLUMNS", "total INT"), newest].concat());
    let at_once = ["--probation", "0 s", FROM_NOW_ON];
    let mut count = 0;
    let mut runs = |edits: &[(&str, &str)], flags: &[&str]| {
        says(site.apply(edits, flags), " runs");
        produce(&broker, count..count + 5);
        count += 5;
        has_sums(&broker, count - 5..count, Some);
    };
    let carried = [("total INT", "total INT, amount INT"), ("id AS total", "id AS total, amount")];
    let filtered = [carried[0], carried[1], ("FROM newest", "FROM newest WHERE amount >= 0")];
    let lack = "its stored rows lack the column 'amount'";
    runs(&[], &[]);
    runs(&carried, &at_once);
    refuses(site.apply(&filtered, &["--dry-run", FROM_NOW_ON]), lack);
    // A change that pads nothing hands the column on.
    runs(&[carried[0], carried[1], ("'300 ms'", "'200 ms'")], &at_once);
    refuses(site.apply(&filtered, &["--dry-run", FROM_NOW_ON]), lack);
    says(site.run("reread orders orders"), "The reread is done");
    let answer = site.apply(&filtered, &["--dry-run"]).unwrap_or_else(|refusal| refusal);
    assert!(!answer.contains(lack), "{answer}");
    runs(&filtered, &["--rebuild"]);
}

/// A `GROUP BY` whose parts are indexes into the lists above.
#[derive(Clone, Debug, Default)]
struct Query {
    /// The key, the filter, the `HAVING`, and the type of a column.
    choices: [usize; 4],
    aggregates: Vec<usize>,
}

impl Query {
    fn edit(&mut self, random: &mut dyn Random) {
        let mut below = |count: usize| (random.next_u64() % count as u64) as usize;
        match below(7) {
            part @ 0..3 => self.choices[part] = (self.choices[part] + 1 + below(2)) % 3,
            3 => self.choices[3] = 1 - self.choices[3],
            4 if self.aggregates.len() > 1 => self.aggregates.rotate_left(1),
            _ => {
                let aggregate = below(AGGREGATES.len());
                match self.aggregates.iter().position(|own| *own == aggregate) {
                    Some(index) if self.aggregates.len() > 1 => _ = self.aggregates.remove(index),
                    Some(_) => self.aggregates = vec![(aggregate + 1) % AGGREGATES.len()],
                    None => self.aggregates.push(aggregate),
                }
            }
        }
    }

    fn columns(&self) -> Vec<String> {
        self.aggregates.iter().map(|aggregate| format!("c{aggregate}")).collect()
    }

    fn script(&self, broker: &KafkaBroker) -> String {
        let [key, filter, having, column] = self.choices;
        let (key, filter, having) = (KEYS[key], FILTERS[filter], HAVINGS[having]);
        let columns = Vec::from_iter(self.columns().into_iter().map(|name| name + " BIGINT")).join(", ");
        let aggregates = Vec::from_iter(self.aggregates.iter().map(|index| AGGREGATES[*index])).join(", ");
        let tables = ORDERS.replace(TYPES[0], TYPES[column]) + &TOTALS.replace("COLUMNS", &columns);
        let query = format!("SELECT {key}, {aggregates} FROM orders WHERE {filter} GROUP BY {key} {having}");
        format!("{tables}INSERT INTO totals {query};").replace("BROKERS", &broker.address().to_string())
    }
}

fn follow_random_edits(seed: u64, edit_count: usize) {
    let broker = broker(&["in", "totals"]);
    let mut random = SplitMix64::new(seed);
    let mut query = Query { aggregates: vec![0, 1], ..Query::default() };
    let mut site = Site::new("orders.sql", &query.script(&broker));
    produce(&broker, 0..50);
    says(site.apply(&[], &[]), "Revision 1 runs");
    for number in 1..=edit_count {
        query.edit(&mut random);
        site.text = query.script(&broker);
        let answer = site.apply(&[], &[]);
        let text = answer.clone().unwrap_or_else(|refusal| refusal);
        let first_flag = text.split_whitespace().find(|word| word.starts_with("--"));
        if answer.is_err() {
            assert!(first_flag.is_some_and(|flag| flag.starts_with("--rebuild")), "{text}");
            says(site.apply(&[], &["--rebuild"]), " runs");
        }
        produce(&broker, 50 * number..50 * (number + 1));

        let twin = format!("twin-{number}");
        tokio::runtime::Runtime::new().unwrap().block_on(broker.create_topic(&twin, 1));
        let whole = site.text.replace("'in',", "'in', 'scan.bounded.mode' = 'latest-offset',");
        let file = site.directory.path().join("twin.sql");
        std::fs::write(&file, whole.replace("'totals'", &format!("'{twin}'"))).unwrap();
        site.user.run(&["sql", "-f", file.to_str().unwrap()]).unwrap();
        broker.settled(&twin, 1);
        let wanted = table(&broker, &twin, &query.columns());
        let what = format!("seed {seed}, edit {number}, {query:?}: {wanted:?} after {text}");
        eventually(&what, || table(&broker, "totals", &query.columns()) == wanted);
    }
}

#[test]
#[ignore = "make test-long"]
fn random_edits_end_as_the_new_query_run_from_the_start() {
    for seed in 1..=quick_or_long(1, 3) {
        follow_random_edits(seed, quick_or_long(6, 15));
    }
}
