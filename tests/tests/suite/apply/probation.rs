//! Revisions that fail on probation, between a topic and tables of PostgreSQL.

use std::ops::Range;

use tempfile::TempDir;
use weir_testkit::{KafkaBroker, PostgresServer};
use weir_tests::{Cluster, ClusterOptions, eventually};

use super::{Site, broker, produce, says};

const TABLES: &str = "CREATE TABLE paid (id int, net int CHECK (net >= 0)); CREATE TABLE large (id int)";

const SCRIPT: &str = "SET 'execution.checkpointing.interval' = '300 ms';
CREATE TABLE orders (id INT, note STRING) WITH ('connector' = 'kafka', 'topic' = 'in',
  'properties.bootstrap.servers' = '{brokers}', 'scan.startup.mode' = 'earliest-offset', 'format' = 'csv');
CREATE TABLE paid (id INT, net INT) WITH ({database}, 'table-name' = 'paid');
CREATE TABLE large (id INT) WITH ({database}, 'table-name' = 'large');
EXECUTE STATEMENT SET BEGIN
  INSERT INTO paid SELECT id, CHAR_LENGTH(note) FROM orders;
  INSERT INTO large SELECT id FROM orders WHERE id >= 1000;
END;
";

const NEGATIVE: (&str, &str) = ("CHAR_LENGTH(note)", "CASE note WHEN 'rebate' THEN -1 ELSE 1 END");
const WRONG_CAST: (&str, &str) = ("CHAR_LENGTH(note)", "CAST(note AS INT)");

struct Shop {
    site: Site,
    broker: KafkaBroker,
    database: PostgresServer,
}

impl Shop {
    /// Revision 1 has copied the first ten orders.
    fn open() -> Shop {
        let (broker, database) = (broker(&["in"]), PostgresServer::start());
        database.psql(TABLES);
        let environment =
            [("WEIR_JOB_SECRETS", "env:SHOP_PASSWORD"), ("SHOP_PASSWORD", PostgresServer::PASSWORD)];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
        let login = "'username' = 'postgres', 'password' = '${env:SHOP_PASSWORD}'";
        let text = SCRIPT
            .replace("{database}", &format!("'connector' = 'jdbc', 'url' = '{}', {login}", database.url()))
            .replace("{brokers}", &broker.address().to_string());
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("orders.sql");
        let site = Site { user: cluster.user(), cluster, directory, file, text };
        let shop = Shop { site, broker, database };
        shop.order(0..10, "plain");
        says(shop.site.apply(&[], &["--probation", "0s", "--until-stable"]), "Revision 1 runs");
        shop.until_paid_once(10);
        shop
    }

    fn order(&self, ids: Range<usize>, note: &str) {
        produce(&self.broker, ids, note);
    }

    fn until_paid_once(&self, count: usize) {
        let counted = |what: &str| self.database.psql(&format!("SELECT count({what}) FROM paid"));
        eventually(&format!("{count} orders are paid"), || counted("DISTINCT id") == count.to_string());
        assert_eq!(counted("id"), count.to_string());
    }

    fn until_held(&self) {
        eventually("checkpoints wait", || self.site.field("Diagnosis").contains("checkpoints wait"));
    }
}

#[test]
#[ignore = "make test-long"]
fn revision_that_breaks_a_constraint_is_rolled_back_unless_a_part_is_visible() {
    let mut shop = Shop::open();
    says(shop.site.apply(&[NEGATIVE], &[]), "Revision 2 runs");
    shop.site.cluster.restart_coordinator();
    shop.order(10..20, "plain");
    shop.until_paid_once(20);
    shop.order(20..30, "rebate");
    shop.until_paid_once(30);
    shop.site.until("revision 2 has failed, and is rolled back to revision 1");

    // The first checkpoint of a revision is refused.
    says(shop.site.run("suspend orders"), "suspended");
    shop.order(30..40, "rebate");
    says(shop.site.apply(&[NEGATIVE, ("300 ms", "5 s")], &["-d"]), "Revision 3");
    shop.site.until("revision 3 has failed, and is rolled back to revision 1");
    shop.until_paid_once(40);

    // The other sink publishes its part.
    says(shop.site.apply(&[NEGATIVE], &["--retry"]), "Revision 4 runs");
    shop.order(1000..1001, "rebate");
    shop.site.until("'orders': failed");
    let history = shop.site.run("history orders").unwrap();
    let alarm = history.lines().find(|line| line.starts_with("Alarm")).expect(&history);
    assert!(alarm.contains("the output of revision 4 cannot be published"), "{history}");
    assert!(alarm.contains("`weir rollback --rewind orders`"), "{history}");
    assert_eq!(shop.database.psql("SELECT id FROM large"), "1000");
}

#[test]
#[ignore = "make test-long"]
fn rebuild_fences_the_run_whose_stuck_output_it_drops() {
    let shop = Shop::open();
    shop.database.psql("ALTER TABLE paid ADD PRIMARY KEY (id)");
    let keyed = ("paid (id INT", "paid (id INT PRIMARY KEY NOT ENFORCED");
    let at_once = ["--rebuild", "--probation", "0s", "--until-stable"];
    says(shop.site.apply(&[keyed, NEGATIVE], &at_once), "Revision 2 runs");
    shop.order(10..11, "rebate");
    shop.site.until("'orders': failed");
    let retired = format!("SELECT count(*) FROM weir_commits WHERE marker LIKE '% {}%'", u64::MAX);
    assert_eq!(shop.database.psql(&retired), "0");
    says(shop.site.apply(&[keyed], &at_once), "Revision 3 runs");
    assert_ne!(shop.database.psql(&retired), "0");
    shop.order(11..20, "plain");
    shop.until_paid_once(20);
}

#[test]
#[ignore = "make test-long"]
fn few_rejected_records_reach_the_revision_before_or_a_correction() {
    let shop = Shop::open();
    says(shop.site.apply(&[WRONG_CAST], &[]), "Revision 2 runs");
    shop.order(10..14, "plain");
    shop.until_held();
    shop.order(14..30, "plain");
    shop.until_paid_once(30);
    shop.site.until("revision 2 has failed, and is rolled back to revision 1");

    says(shop.site.apply(&[WRONG_CAST], &["--retry"]), "Revision 3 runs");
    shop.order(30..31, "plain");
    shop.until_held();
    says(shop.site.apply(&[NEGATIVE], &[]), "Revision 4 runs");
    shop.until_paid_once(31);
}
