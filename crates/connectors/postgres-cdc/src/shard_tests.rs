//! Sources whose names are patterns.

use weir_connector_api::SplitEvent;
use weir_core::Value;
use weir_postgres::cdc::options::KEY_BY_TABLE;
use weir_testkit::PostgresServer;
use weir_testkit::source_contract::SettingsMap;

use crate::inspect::SETUP;
use crate::rebuild_tests::Build;
use crate::shared_tests::{Group, table};
use crate::tests::{Job, assert_changed, create, server, settings, with};

fn shard(database: &PostgresServer, name: &str, row_count: u32) {
    create(database, name, "n int");
    database.psql(&format!("INSERT INTO {name} SELECT generate_series(1, {row_count}), 0"));
}

/// Reads `t_1`, `t_2` and so on, with their names in the key.
fn pattern(database: &PostgresServer) -> SettingsMap {
    let plain = settings(database, "shop", &["id INT", "n INT"], 1);
    let mut given = with(&plain, &[("schema_name", "public|eu"), ("table_name", r"t_\d+")]);
    let names = Value::from([("schema", "schema_name".into()), ("table", "table_name".into())]);
    given.extend([("metadata".to_owned(), names), (KEY_BY_TABLE.to_owned(), Value::Bool(true))]);
    given
}

fn assert_shards(job: &Job, database: &PostgresServer, names: &[&str]) {
    let select = |name: &&str| {
        let (schema, table) = name.split_once('.').unwrap_or(("public", name));
        format!("SELECT id, n, '{schema}', '{table}' FROM {name}")
    };
    job.assert_rows(database, &Vec::from_iter(names.iter().map(select)).join(" UNION ALL "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_and_later_ones_survive_restarts_beside_another_source() {
    let database = server(&[]);
    database.psql("CREATE SCHEMA eu");
    ["t_1", "eu.t_1", "t_1_old"].into_iter().for_each(|name| shard(&database, name, 6));
    let mut group = Group::submit(&[pattern(&database), table(&database, "other")]).await;
    group.jobs[0].batch_rows = 1;
    for row_count in [3, 8, 15] {
        if row_count == 15 {
            group.catch_up(&database).await;
            shard(&database, "t_2", 20);
        }
        group.read_until(|jobs| jobs[0].seen.rows.len() >= row_count).await;
        let is_held = matches!(group.jobs[0].stall().hold_events()[..], [SplitEvent::Queued(_)]);
        assert_eq!(is_held, row_count == 15);
        let saved = group.checkpoint().await;
        group.complete(&saved);
        database.psql(&format!(
            "UPDATE t_1 SET n = n + 1; UPDATE eu.t_1 SET n = n + 2; INSERT INTO other VALUES ({row_count}, 0)"
        ));
        group = group.restore(&saved, []);
    }
    database.psql("UPDATE t_2 SET n = 7; DELETE FROM t_1 WHERE id = 2");
    group.catch_up(&database).await;
    database.psql("ALTER TABLE t_1 ALTER n TYPE int2; UPDATE t_1 SET n = 9; UPDATE t_2 SET n = 8");
    group.catch_up(&database).await;
    assert_shards(&group.jobs[0], &database, &["t_1", "eu.t_1", "t_2"]);
    group.jobs[1].assert_rows(&database, "SELECT * FROM other");
    assert!(!group.jobs[0].stall().is_on());
    assert_eq!(database.psql("SELECT count(*) FROM pg_replication_slots"), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_shard_is_awaited_and_gets_a_snapshot_in_a_job_without_one() {
    let database = server(&[]);
    ["t_1", "t_2"].into_iter().for_each(|name| shard(&database, name, 1));
    let mut job = Job::submit(&with(&pattern(&database), &[("start", "latest-offset")])).await.unwrap();
    database.psql("CREATE TABLE t_3 (id int PRIMARY KEY, n int); INSERT INTO t_3 VALUES (1, 1)");
    database.psql("INSERT INTO t_2 VALUES (2, 2)");
    job.catch_up(&database).await;
    database.psql("ALTER TABLE t_3 REPLICA IDENTITY FULL");
    job.read_until(|job| job.seen.rows.len() == 2).await;
    database.psql("DELETE FROM t_3");
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 2,2,public,t_2", "+I 1,1,public,t_3", "-D 1,1,public,t_3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exact_names_partitions_and_sources_without_a_slot() {
    let database = server(&[]);
    ["t_1", "t_2", "\"t.1\""].into_iter().for_each(|name| shard(&database, name, 2));
    database.psql(
        "CREATE TABLE t_3 (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
        CREATE TABLE t_31 PARTITION OF t_3 DEFAULT; INSERT INTO t_3 VALUES (1, 1);
        ALTER TABLE t_3 REPLICA IDENTITY FULL; ALTER TABLE t_31 REPLICA IDENTITY FULL",
    );
    let (mut given, all) = (pattern(&database), ["t_1", "t_2", "t_3"]);
    let mut once = Job::submit(&with(&given, &[("start", "snapshot")])).await.unwrap();
    once.read_until(|job| job.seen.has_ended).await;
    assert_shards(&once, &database, &all);

    let exact = with(&given, &[("schema_name", "public"), ("table_name", "t.1"), ("publication", "one")]);
    assert_eq!(
        Job::started(&database, &exact).await.seen.changes,
        ["+I 1,0,public,t.1", "+I 2,0,public,t.1"]
    );

    given.insert("temporary_slot".to_owned(), Value::Bool(true));
    let mut select = Job::started(&database, &given).await;
    database.psql("UPDATE t_2 SET n = 5; DELETE FROM t_3");
    select.catch_up(&database).await;
    assert_shards(&select, &database, &all);
    shard(&database, "t_4", 1);
    assert!(select.failure().await.message.contains("run the query again"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_may_repeat_and_wrong_patterns_are_refused() {
    let database = server(&[]);
    shard(&database, "t_1", 1);
    let mut given = pattern(&database);
    for (name, reason) in [("t_(", "correct the name, or the pattern"), ("u.*", "no table that matches")] {
        let error = Job::submit(&with(&given, &[("table_name", name)])).await.err().unwrap();
        assert!(error.code == SETUP && error.message.contains(reason), "{error}");
    }
    given.remove(KEY_BY_TABLE);
    let mut job = Job::started(&database, &given).await;
    let saved = job.checkpoint();
    shard(&database, "t_2", 0);
    for error in [job.failure().await, Job::submit(&given).await.err().unwrap()] {
        assert!(error.code == SETUP && error.message.contains("may repeat"), "{error}");
    }
    job.restore(&saved);
    job.settings.insert("unique_keys".to_owned(), Value::Bool(true));
    database.psql("INSERT INTO t_2 VALUES (2, 2)");
    job.read_until(|job| job.seen.rows.len() == 2).await;
    job.restore(&saved);
    job.settings = with(&job.settings, &[("table_name", "t_[2-9]")]);
    assert!(job.failure().await.message.contains("does not select"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_follows_each_shard_of_the_serving_run_and_cures_a_dropped_one() {
    let database = server(&[]);
    ["t_1", "t_2"].into_iter().for_each(|name| shard(&database, name, 2));
    let given = pattern(&database);
    let (mut serving, mut build) = (Job::started(&database, &given).await, Build::of(&given));
    let first = serving.checkpoint();
    shard(&database, "t_3", 2);
    let built = build.round(Some(&first)).await;
    assert!(build.is_ahead(&built) && built.seen.rows.len() == 4);
    serving.read_until(|job| job.seen.rows.len() == 6).await;
    build.round(Some(&serving.checkpoint())).await;
    database.psql("UPDATE t_1 SET n = 1; UPDATE t_3 SET n = 3");
    serving.catch_up(&database).await;
    let cut = serving.checkpoint();
    serving.restore(&cut);
    database.psql("UPDATE t_2 SET n = 2; DELETE FROM t_3 WHERE id = 1");
    let built = build.round(Some(&cut)).await;
    assert!(!build.is_ahead(&built));
    assert_eq!(built.seen.rows, cut.seen.rows);
    let mut next = build.take_over(built).await;
    next.catch_up(&database).await;
    assert_shards(&next, &database, &["t_1", "t_2", "t_3"]);

    let last = next.checkpoint();
    database.psql("DROP TABLE t_1");
    assert_changed(&mut next, "was dropped").await;
    next.restore(&last);
    let mut reread = Build::of(&given);
    let built = reread.round(Some(&last)).await;
    let mut cured = reread.take_over(built).await;
    database.psql("UPDATE t_3 SET n = 4");
    cured.catch_up(&database).await;
    assert_shards(&cured, &database, &["t_2", "t_3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_come_under_a_new_name_stop_the_job_before_they_are_read_twice() {
    let database = server(&[]);
    ["renamed_1", "attached_1", "detached_1"].into_iter().for_each(|name| shard(&database, name, 2));
    let adopt = |prefix: &str| {
        format!(
            "CREATE TABLE {prefix}_2 (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
            ALTER TABLE {prefix}_2 REPLICA IDENTITY FULL;
            ALTER TABLE {prefix}_2 ATTACH PARTITION {prefix}_1 DEFAULT"
        )
    };
    database.psql(&adopt("detached"));
    let changes = [
        ("renamed", "ALTER TABLE renamed_1 RENAME TO renamed_2".to_owned(), "was dropped or renamed"),
        ("attached", adopt("attached"), "only through a parent"),
        ("detached", "ALTER TABLE detached_2 DETACH PARTITION detached_1".to_owned(), "as a new table"),
    ];
    let mut jobs = Vec::new();
    for (prefix, ..) in &changes {
        let names = format!("{prefix}_.");
        let own = [("table_name", &*names), ("slot_name", prefix), ("truncate", "ignore")];
        jobs.push(Job::started(&database, &with(&pattern(&database), &own)).await);
    }
    changes.iter().for_each(|(_, sql, _)| drop(database.psql(sql)));
    for (job, (.., reason)) in jobs.iter_mut().zip(changes) {
        let error = job.try_read_until(|job| job.seen.changes.len() > 2).await.unwrap_err();
        assert!(error.message.contains(reason) && error.message.contains("weir "), "{error}");
    }
}
