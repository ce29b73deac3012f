//! What SQL and the engine add to `delta` and `iceberg`: types, namespaces, watermarks and restores.

use weir_testkit::{IcebergCatalog, python};
use weir_tests::client::output_of;
use weir_tests::{Cluster, ClusterOptions, command, eventually, fail, query_delta, succeed};

fn sql(script: &str) -> String {
    succeed(command(&["sql", "-p", "1", "-e", script]))
}

/// The options of a Delta table beside a catalog, and those of a table in it.
fn options(catalog: &IcebergCatalog) -> [String; 2] {
    [
        format!("'connector' = 'delta', 'table-path' = '{}/delta'", catalog.directory().display()),
        format!("'connector' = 'iceberg', 'uri' = '{}'", catalog.uri()),
    ]
}

/// Stops a job after a checkpoint, and returns its savepoint.
fn stop(cluster: &Cluster, catalog: &IcebergCatalog, job: &str) -> String {
    let savepoints = catalog.directory().join(job);
    cluster.wait_for_checkpoint(job);
    succeed(cluster.client(&["stop", job, "--savepointPath", &savepoints.display().to_string()]));
    let savepoint = std::fs::read_dir(savepoints).expect("lists").next().expect("has one");
    savepoint.expect("reads").path().display().to_string()
}

#[test]
fn unread_files_of_a_version_hold_the_watermark() {
    let catalog = IcebergCatalog::start();
    let table = |options: &str| {
        format!(
            "CREATE TABLE t (shop INT, ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts)
               PARTITIONED BY (shop) WITH ({options});"
        )
    };
    let insert = |minute: u32| {
        format!(
            "INSERT INTO t SELECT n % 2, TO_TIMESTAMP_LTZ(({minute} + n / 2) * 60, 0)
             FROM (VALUES (0), (1), (2), (3)) AS v (n);"
        )
    };
    let counts = "SELECT COUNT(*) AS n FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
                  GROUP BY window_start, window_end";
    let total = format!("SELECT 'counted ' || CAST(SUM(n) AS STRING) FROM ({counts})");
    for options in options(&catalog) {
        let options = format!("{options}, 'scan.watermark.emit.strategy' = 'on-event'");
        let said = sql(&format!("{} {} {total}", table(&options), insert(0)));
        assert!(said.contains("counted 4"), "{said}");
        let said = sql(&(table(&format!("{options}, 'time-ordered' = 'true'")) + &total));
        assert!(said.contains("counted 3"), "{said}");
    }

    let ([delta, _], out) = (options(&catalog), catalog.directory().join("out"));
    let follower = format!(
        "SET 'execution.checkpointing.interval' = '200 ms'; {}
         CREATE TABLE o WITH ('connector' = 'delta', 'table-path' = '{}') AS {counts}",
        table(&format!("{delta}, 'mode' = 'streaming'")),
        out.display()
    );
    let cluster = Cluster::with(1, 4, ClusterOptions::patient());
    let said = succeed(cluster.client(&["sql", "-d", "-e", &follower]));
    cluster.wait_for_checkpoint(said.split_whitespace().last().expect("the job's id"));
    sql(&(table(&delta) + &insert(2)));
    eventually("three windows have closed", || query_delta(&out, "SELECT n FROM t") == "2\n2\n2");
}

#[test]
fn follower_in_a_parallel_job_makes_no_row_of_a_version_late() {
    let directory = tempfile::tempdir().expect("a directory");
    let table = |more: &str| {
        format!(
            "CREATE TABLE t (shop INT, ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts) PARTITIONED BY (shop)
               WITH ('connector' = 'delta', 'table-path' = '{}/t'{more});",
            directory.path().display()
        )
    };
    let insert = "CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10000000',
                    'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '159999');
                  INSERT INTO t SELECT n % 16, TO_TIMESTAMP_LTZ((n / 16 % 2) * 60, 0) FROM g;";
    sql(&(table("") + insert));
    let first = "SELECT 'counted ' || CAST(COUNT(*) AS STRING)
                 FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
                 GROUP BY window_start, window_end LIMIT 1";
    let said = succeed(command(&["sql", "-p", "2", "-e", &(table(", 'mode' = 'streaming'") + first)]));
    assert!(said.contains("counted 80000"), "{said}");

    // Behind an exchange the rows of a replay are late, and the job must not drop them.
    let detached = r#"
name: detached
parameters: {directory: null}
operators:
  - {uid: t, kind: delta_source, parallelism: 1, table_path: "${directory}/t", schema: [ts TIMESTAMP(3)]}
  - {uid: near, kind: watermark, input: t, parallelism: 1, column: ts, per_row: true}
  - {uid: times, kind: watermark, input: near, parallelism: 2, column: ts, per_row: true}
  - {uid: counts, kind: window, input: times, window: {type: tumble, size: 1 min},
     aggregates: [count(*) AS n]}
  - {uid: out, kind: file_sink, input: counts, path: "${directory}/out", format: csv}
"#;
    let file = directory.path().join("job.yaml");
    std::fs::write(&file, detached).expect("writes");
    let cluster = Cluster::with(1, 2, ClusterOptions::patient());
    let parameter = format!("-Ddirectory={}", directory.path().display());
    let said = fail(cluster.client(&["run", "-p", "2", &parameter, &file.display().to_string()]));
    assert!(said.contains("'counts' would drop rows as late"), "{said}");
}

#[test]
#[ignore = "make test-long"]
fn tables_get_the_maps_and_times_that_sql_declares() {
    let catalog = IcebergCatalog::start();
    let [delta, iceberg] = options(&catalog);
    for options in [format!("{delta}, 'timestamp-ntz' = 'true'"), iceberg] {
        let said = sql(&format!(
            "CREATE TABLE t (m ARRAY<MAP<INT, STRING>>, r ROW<a TIMESTAMP(3), b TIMESTAMP_LTZ(3)>)
               WITH ({options});
             INSERT INTO t (m) SELECT ARRAY[MAP[7, 'seven']];
             SELECT m[1][7] FROM t"
        ));
        assert!(said.contains("seven"), "{said}");
    }
    let read = "
import os, sys, deltalake
from pyiceberg.catalog.rest import RestCatalog
iceberg = RestCatalog('test', uri=sys.argv[1]).load_table('default_database.t').scan().to_arrow()
for rows in iceberg, deltalake.DeltaTable(sys.argv[2]).to_pyarrow_table():
    print(rows['m'].to_pylist(), [field.type.tz for field in rows['r'].type], flush=True)
os._exit(0)";
    let read = python::run(read, &[&catalog.uri(), &catalog.directory().join("delta")]);
    assert_eq!(read, "[[[(7, 'seven')]]] [None, 'UTC']\n".repeat(2));
}

#[test]
fn sql_declares_upserts_partition_transforms_and_properties_of_iceberg() {
    let catalog = IcebergCatalog::start();
    let [delta, iceberg] = options(&catalog);
    let table = "CREATE TABLE t (k INT, n BIGINT, old DATE, PRIMARY KEY (k) NOT ENFORCED)
                 PARTITIONED BY (DAYS(old), bucket(k, 4))";
    let said = sql(&format!(
        "{table} WITH ({iceberg}, 'write.upsert.enabled' = 'true', 'write-parallelism' = '2');
         ALTER TABLE t RENAME old TO d; SHOW CREATE TABLE t;
         INSERT INTO t SELECT k, COUNT(*), DATE '2024-01-01' FROM (VALUES (1), (1), (2)) AS v (k) GROUP BY k;
         CREATE TABLE keyless (k INT, n BIGINT, d DATE) WITH ({iceberg}, 'catalog-table' = 't');
         INSERT INTO keyless VALUES (2, 7, DATE '2024-01-02')"
    ));
    assert!(said.contains("PARTITIONED BY (days(`d`), bucket(4, `k`))"), "{said}");
    let read = "
import os, sys
from pyiceberg.catalog.rest import RestCatalog
table = RestCatalog('test', uri=sys.argv[1]).load_table('default_database.t')
rows = table.scan().to_arrow().sort_by('k')
print(rows['n'].to_pylist(), *(field.transform for field in table.spec().fields), flush=True)
os._exit(0)";
    assert_eq!(python::run(read, &[&catalog.uri()]), "[2, 7] day bucket[4]\n");
    let said = fail(command(&["sql", "-e", &format!("{table} WITH ({delta}); SELECT * FROM t")]));
    assert!(said.contains("'delta' cannot partition by days(old)"), "{said}");
}

#[test]
#[ignore = "make test-long"]
fn namespace_is_the_database_unless_the_restored_job_had_none() {
    let (catalog, cluster) = (IcebergCatalog::start(), Cluster::with(1, 4, ClusterOptions::patient()));
    let [_, iceberg] = options(&catalog);
    let run = |table: &str, more: &[&str]| {
        let script = format!(
            "SET 'execution.checkpointing.interval' = '200 ms'; CREATE DATABASE north;
             CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '20');
             CREATE TABLE {table} (n INT) WITH ({iceberg}, 'catalog-table' = '{}');
             INSERT INTO {table} SELECT * FROM g",
            &table["north.".len()..]
        );
        let said = succeed(cluster.client(&[&["sql", "-d", "-e", &script], more].concat()));
        stop(&cluster, &catalog, said.split_whitespace().last().expect("its id"))
    };
    // Its sink has the uid of `north.users` and no namespace, as that had in an earlier release.
    let savepoint = run("north_users", &[]);
    run("north.users", &["-s", &savepoint]);
    let north = format!("CREATE DATABASE north; USE north; CREATE TABLE users (n INT) WITH ({iceberg});");
    let said = fail(command(&["sql", "-e", &format!("{north} SELECT * FROM users")]));
    assert!(said.contains("'north.users' does not exist: correct its name or namespace"), "{said}");
    let count = "SELECT 'counted ' || CAST(COUNT(*) AS STRING) || '.' FROM users";
    assert!(sql(&format!("{north} INSERT INTO users VALUES (1); {count}")).contains("counted 1."));

    let create = "
import sys, pyarrow as pa
from pyiceberg.catalog.rest import RestCatalog
RestCatalog('test', uri=sys.argv[1]).create_table('default_database.old', pa.schema([('n', pa.int32())]))";
    python::run(create, &[&catalog.uri()]);
    let append = format!(
        "CREATE DATABASE north; USE north;
         CREATE TABLE users (n INT) WITH ({iceberg}, 'catalog-table' = 'old');
         INSERT INTO users VALUES (1); {count}"
    );
    let said = fail(command(&["sql", "-e", &append]));
    assert!(said.contains("'catalog-database' = 'north' or 'default_database'"), "{said}");
    for (database, count) in [("default_database", 1), ("default_database", 2), ("north", 1)] {
        let said = sql(&append.replace("'old'", &format!("'old', 'catalog-database' = '{database}'")));
        assert!(said.contains(&format!("counted {count}.")), "{database}: {said}");
    }

    let savepoint = run("north.later", &[]);
    python::run(&create.replace(".old", ".later"), &[&catalog.uri()]);
    run("north.later", &["-s", &savepoint]);
}

#[test]
fn start_behind_the_published_rows_of_a_table_needs_consent() {
    let cluster = Cluster::with(1, 1, ClusterOptions::patient());
    let place = cluster.layout.directory.display();
    let script = format!(
        "CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
         CREATE TABLE t (n INT) WITH ('connector' = 'delta', 'table-path' = '{place}/t');
         INSERT INTO t SELECT * FROM g"
    );
    let client = |more: &[&str]| cluster.client(&[&["sql", "-p", "1", "-e", &script], more].concat());
    let said = succeed(client(&["-d"]));
    let job = said.split_whitespace().last().expect("its id");
    cluster.wait_for_records(job, 1);
    let taken = succeed(cluster.client(&["savepoint", job, &format!("{place}/savepoints")]));
    let savepoint = taken.split_whitespace().find(|word| word.starts_with("file://")).expect("its path");
    eventually("later rows are published", || {
        succeed(cluster.client(&["checkpoint", job]));
        output_of(client(&["--check", "-s", savepoint])).is_err()
    });
    succeed(client(&["--check", "-s", savepoint, "--allow-duplicates"]));
    succeed(cluster.client(&["cancel", job]));
    cluster.wait_for(job, "CANCELED");

    let refusal = fail(client(&["-d", "-s", savepoint]));
    assert!(refusal.contains("--allow-duplicates"), "{refusal}");
    succeed(client(&["-d", "-s", savepoint, "--allow-duplicates"]));
}

#[test]
#[ignore = "make test-long"]
fn savepoint_without_output_notices_a_rollback_and_a_dropped_table() {
    const CHANGE: &str = "
import os, shutil, sys, deltalake
from pyiceberg.catalog.rest import RestCatalog
uri, path, step = sys.argv[1:]
catalog, name = RestCatalog('test', uri=uri), 'default_database.t'
if step == 'was restored': deltalake.DeltaTable(path).restore(0)
elif step == 'was rolled back':
    table = catalog.load_table(name)
    table.manage_snapshots().rollback_to_snapshot(table.history()[0].snapshot_id).commit()
elif os.path.exists(path): shutil.rmtree(path)
else: catalog.drop_table(name)
os._exit(0)";
    let (catalog, cluster) = (IcebergCatalog::start(), Cluster::with(1, 4, ClusterOptions::patient()));
    let source = format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE s (n INT) WITH ('connector' = 'delta', 'table-path' = '{}/s', 'mode' = 'streaming');",
        catalog.directory().display()
    );
    sql(&format!("{source} INSERT INTO s VALUES (41)"));
    for (options, undone) in options(&catalog).into_iter().zip(["was restored", "was rolled back"]) {
        let table = format!("CREATE TABLE t (n INT) WITH ({options});");
        sql(&format!("{table} INSERT INTO t VALUES (0)"));
        let script = format!("{source} {table} INSERT INTO t SELECT * FROM s");
        let said = succeed(cluster.client(&["sql", "-d", "-e", &script]));
        let job = said.split_whitespace().last().expect("its id");
        let read = format!("{table} SELECT 'has ' || CAST(n AS STRING) FROM t");
        eventually("the row is published", || sql(&read).contains("has 41"));
        let savepoint = stop(&cluster, &catalog, job);
        for step in [undone, "was dropped or replaced"] {
            python::run(CHANGE, &[&catalog.uri(), &catalog.directory().join("delta"), &step]);
            let said = fail(cluster.client(&["sql", "-p", "2", "-s", &savepoint, "-e", &script]));
            assert!(said.contains(step), "{said}");
            // The committer warns just before the writer ends the job.
            assert_eq!(said.contains("has no record of the rows"), step != undone, "{said}");
        }
    }
}
