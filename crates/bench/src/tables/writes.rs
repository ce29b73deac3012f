//! The sink `jdbc`: appends beside `COPY`, and upserts beside Flink. All read the same CSV files, and write
//! to an empty table with as many connections as the other side.

use std::path::Path;

use anyhow::{Context, ensure};

use super::database::{COLUMNS, Database, PASSWORD, keys, orders};
use super::script::{Script, timed};
use super::{Figures, Speed, TableBench, check, empty};
use crate::flink;

const APPENDED_ROWS: u64 = 3_000_000;
/// Each is inserted and then updated, too far apart for a buffer to fold the two.
const UPSERTED_KEYS: u64 = 500_000;
/// Flink is timed right after it has warmed up. Stored rows would leave the server's buffers dirty for that
/// run, while Weir begins after a checkpoint.
const DISCARD: &str = "
    CREATE OR REPLACE FUNCTION discard_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE TRIGGER discard_row BEFORE INSERT ON warm FOR EACH ROW EXECUTE FUNCTION discard_row()";

pub fn appends(bench: &TableBench, directory: &Path) -> anyhow::Result<Figures> {
    let (database, rows, input) = (bench.database()?, bench.rows(APPENDED_ROWS), directory.join("input"));
    let (given, file) = (orders(&keys(1, rows, 0)), input.join("orders.csv"));
    empty(&input)?;
    database.export(&given, &file)?;
    let (expected, script) = (database.fingerprint(&given)?, script(&database, &input, "orders", ""));
    let weir = || Ok(Script::start(&bench.weir, directory, &script, &["-p1"])?.until_end()?.seconds);
    let copy = || {
        let mut psql = database.client("psql");
        psql.args(["-Xqc", "COPY orders FROM STDIN (FORMAT csv)"]).stdin(std::fs::File::open(&file)?);
        timed(|| {
            ensure!(psql.status().context("start psql")?.success(), "psql cannot copy the rows");
            Ok(())
        })
    };
    let (weir, baseline) = bench.rates(
        rows,
        || checked(&database, "", &expected, weir),
        || checked(&database, "", &expected, copy),
    )?;
    let baseline_name = "psql's COPY".to_owned();
    Ok(Figures::Speed(Speed { rows, unit: "second", weir, baseline_name, baseline, targets: [0.5, 0.9] }))
}

pub fn upserts(bench: &TableBench, directory: &Path) -> anyhow::Result<Figures> {
    const KEY: &str = ", PRIMARY KEY (id)";
    let (database, count, input) = (bench.database()?, bench.rows(UPSERTED_KEYS), directory.join("input"));
    empty(&input)?;
    // A file for each subtask, with both versions of its keys. The updates come in no order.
    for first in [1, 2] {
        let keys = format!(
            "generate_series({first}, {count}, 2) id, generate_series(0, 1) version
             ORDER BY version, CASE version WHEN 0 THEN id ELSE hashint8(id) END"
        );
        database.export(&orders(&keys), &input.join(format!("orders-{first}.csv")))?;
    }
    let (rows, expected) = (2 * count, database.fingerprint(&orders(&keys(1, count, 1)))?);
    let into = |table| script(&database, &input, table, &format!("{KEY} NOT ENFORCED"));
    let weir = || {
        let run =
            || Ok(Script::start(&bench.weir, directory, &into("orders"), &["-p2"])?.until_end()?.seconds);
        checked(&database, KEY, &expected, run)
    };
    let (weir, baseline) = if bench.has_flink {
        let [warm, measured] = ["warm", "orders"].map(|table| into(table).replace("${password}", PASSWORD));
        bench.rates(rows, weir, || {
            database.create("warm", KEY)?;
            database.sql(DISCARD)?;
            checked(&database, KEY, &expected, || flink::seconds([&warm, &measured], directory))
        })?
    } else {
        let rates = (0..bench.runs.max(1)).map(|_| Ok(rows as f64 / weir()?));
        (rates.collect::<anyhow::Result<_>>()?, Vec::new())
    };
    let baseline_name = "Flink".to_owned();
    Ok(Figures::Speed(Speed { rows, unit: "second", weir, baseline_name, baseline, targets: [1.0, 3.0] }))
}

/// The seconds of a run that fills the table `orders` as expected.
fn checked(
    database: &Database,
    key: &str,
    expected: &str,
    run: impl FnOnce() -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    database.create("orders", key)?;
    let seconds = run()?;
    check(&database.fingerprint("TABLE orders")?, expected).map(|()| seconds)
}

/// The script of both engines. The size of a batch and its rewriting into few statements are for Flink.
fn script(Database { host, port }: &Database, input: &Path, table: &str, key: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '1 s';
         CREATE TABLE given ({COLUMNS}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         CREATE TABLE orders ({COLUMNS}{key}) WITH (
             'connector' = 'jdbc', 'url' = 'jdbc:postgresql://{host}:{port}/weir?reWriteBatchedInserts=true',
             'table-name' = 'weir_bench.{table}', 'username' = 'weir', 'password' = '${{password}}',
             'sink.buffer-flush.max-rows' = '5000');
         INSERT INTO orders SELECT * FROM given;",
        input.display()
    )
}
