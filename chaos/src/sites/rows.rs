//! The job of two sites, its input, and how often each row may be in its output.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::Value as Json;
use weir_testkit::{KafkaBroker, PostgresServer};

use crate::tally::Tally;

pub const PARTITIONS: i32 = 3;
const KEYS: usize = 30;

/// The id of a record, and its number among those of its key. Only the job's state knows the latter.
pub type Row = (usize, usize);

pub const TABLES: &str = "CREATE TABLE numbered (id bigint, n bigint);
    CREATE TABLE ticks (id bigserial PRIMARY KEY); ALTER TABLE ticks REPLICA IDENTITY FULL;
    CREATE TABLE copied_ticks (id bigint PRIMARY KEY)";

/// Numbers the records of each key, and appends them to a topic and a table. Also follows the table `ticks`.
pub fn job(broker: &KafkaBroker, database: &PostgresServer) -> String {
    let kafka = format!(
        "'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'format' = 'json'",
        broker.address()
    );
    let (server, login) =
        (database.address(), "'username' = 'postgres', 'password' = '${env:POSTGRES_PASSWORD}'");
    let jdbc = format!("'connector' = 'jdbc', 'url' = 'jdbc:postgresql://{server}/postgres', {login}");
    format!(
        "CREATE TABLE source (id BIGINT, k BIGINT, seen AS PROCTIME())
         WITH ({kafka}, 'topic' = 'payments', 'scan.startup.mode' = 'earliest-offset');
         CREATE TABLE to_kafka (id BIGINT, n BIGINT)
         WITH ({kafka}, 'topic' = 'numbered', 'sink.delivery-guarantee' = 'exactly-once');
         CREATE TABLE to_postgres (id BIGINT, n BIGINT) WITH ({jdbc}, 'table-name' = 'numbered');
         CREATE TABLE ticks (id BIGINT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'postgres-cdc', 'hostname' = '{}', 'port' = '{}', {login},
               'database-name' = 'postgres', 'table-name' = 'ticks', 'slot.name' = 'ticks');
         CREATE TABLE copied_ticks (id BIGINT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ({jdbc}, 'table-name' = 'copied_ticks');
         CREATE VIEW counted AS SELECT id, COUNT(*) OVER (PARTITION BY k ORDER BY seen
             ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW) AS n FROM source;
         EXECUTE STATEMENT SET BEGIN
             INSERT INTO to_kafka SELECT * FROM counted;
             INSERT INTO to_postgres SELECT * FROM counted;
             INSERT INTO copied_ticks SELECT * FROM ticks;
         END;",
        server.ip(),
        server.port()
    )
}

/// How often the row of each id may be in the output.
#[derive(Default)]
pub struct Input(Vec<RangeInclusive<u64>>);

impl Input {
    /// Writes more records, whose rows may come so many `times`.
    pub fn feed(&mut self, broker: &KafkaBroker, count: usize, times: RangeInclusive<u64>) {
        let ids = self.0.len()..self.0.len() + count;
        let values = Vec::from_iter(ids.map(|id| (id % KEYS, format!(r#"{{"id":{id},"k":{}}}"#, id % KEYS))));
        let records = values.iter().map(|(key, value)| (*key as i32 % PARTITIONS, "", Some(value.as_str())));
        broker.produce("payments", &Vec::from_iter(records));
        self.0.extend(std::iter::repeat_n(times, count));
    }

    /// How many records there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Compares the rows of a sink. Also returns how many repeat, and may.
    pub fn compare(&self, rows: &[Row]) -> (Tally, u64) {
        let (mut counts, mut tally) = (BTreeMap::<Row, u64>::new(), Tally::default());
        rows.iter().for_each(|row| *counts.entry(*row).or_default() += 1);
        for (id, times) in self.0.iter().enumerate() {
            let found = counts.remove(&right_row(id)).unwrap_or(0);
            tally.add(|| format!("{:?}", right_row(id)), found.clamp(*times.start(), *times.end()), found);
        }
        counts.into_iter().for_each(|(row, found)| tally.add(|| format!("{row:?}"), 0, found));
        let repeated = tally.expected - self.0.len() as u64;
        (tally, repeated)
    }
}

/// The row of a record if each before it has counted once.
pub fn right_row(id: usize) -> Row {
    (id, id / KEYS + 1)
}

/// What a `read_committed` consumer sees.
pub fn in_topic(broker: &KafkaBroker) -> Vec<Row> {
    let records = broker.committed("numbered", PARTITIONS).into_values().flatten();
    records.map(|(_, value)| of_json(&value)).collect()
}

/// What `psql` sees.
pub fn in_table(database: &PostgresServer) -> Vec<Row> {
    database.psql("SELECT to_json(t) FROM numbered t").lines().map(of_json).collect()
}

/// Compares the table `ticks` with its copy.
pub fn ticks(database: &PostgresServer) -> Tally {
    let [source, copy] = ["TABLE ticks", "TABLE copied_ticks"].map(|query| database.psql(query));
    Tally::of(source.lines().map(str::to_owned), copy.lines().map(str::to_owned))
}

/// A text that cannot be read gives a row that nobody expects.
fn of_json(text: &str) -> Row {
    let fields: Json = serde_json::from_str(text).unwrap_or_default();
    let number = |name| fields[name].as_u64().map_or(usize::MAX, |number| number as usize);
    (number("id"), number("n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rows_from_after_the_copy_may_repeat() {
        let input = Input(vec![1..=1, 1..=2, 2..=2]);
        let (tally, repeated) = input.compare(&[0, 1, 1, 2, 2].map(right_row));
        assert_eq!((tally.is_right(), repeated), (true, 2));
        let (tally, _) = input.compare(&[(0, 1), (0, 1), (1, 2), (2, 1)]);
        assert_eq!((tally.doubled, tally.missing, tally.wrong), (1, 2, 1));
    }
}
