//! What a query must give: SQLite computes it from the finished input, one table for each step. It must not
//! know how Weir computes anything. Times are milliseconds here.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params};
use weir_core::ChangeKind;

use crate::dialects::Dialect;
use crate::queries::Query;
use crate::tables::{Row, Tables};

/// Joins of joins can grow. A query with a step of more rows is not run.
const STEP_ROWS_MAX: usize = 200;

/// `seq` numbers the arrivals. `marks` has for each of them the watermarks that it met, and `ticks` has all
/// seconds at which a window may begin or end.
const SCHEMA: &str = "
    CREATE TABLE arrivals (k, v, w, s, ts, seq, tab, is_deleted);
    CREATE TABLE marks (seq, tab, mark, PRIMARY KEY (seq, tab));
    CREATE TABLE ticks (t INTEGER PRIMARY KEY);
    WITH RECURSIVE seconds (n) AS (SELECT -60 UNION ALL SELECT n + 1 FROM seconds WHERE n < 120)
        INSERT INTO ticks SELECT n * 1000 FROM seconds;
    CREATE VIEW t0 AS SELECT k, v, w, s, ts, seq FROM arrivals WHERE tab = 0;
    CREATE VIEW t1 AS SELECT k, v, w, s, ts, seq FROM arrivals WHERE tab = 1;
    CREATE VIEW versions AS SELECT * FROM arrivals WHERE tab = 2;
    CREATE VIEW c AS SELECT k, v, w, s, ts FROM versions
        WHERE NOT is_deleted AND seq IN (SELECT MAX(seq) FROM versions GROUP BY k);";

pub struct Reference(Connection);

impl Reference {
    /// `None` if a step has too many rows.
    pub fn compute(query: &Query, tables: &Tables) -> Option<Reference> {
        let database = Connection::open_in_memory().expect("SQLite starts");
        database.execute_batch(SCHEMA).expect("the schema is right");
        load(&database, tables).expect("the rows fit the schema");
        for step in &query.steps {
            let sql = format!("CREATE TABLE {} AS {}", step.name, Dialect::Sqlite.print(&step.text));
            database.execute_batch(&sql).unwrap_or_else(|error| panic!("{error}: {sql}"));
            let count = format!("SELECT COUNT(*) FROM {}", step.name);
            let count: i64 = database.query_row(&count, [], |row| row.get(0)).expect("the table is there");
            if count as usize > STEP_ROWS_MAX {
                return None;
            }
        }
        Some(Reference(database))
    }

    /// A table or a step as JSON: a list of values for each of these columns.
    pub fn json(&self, table: &str, columns: &[&str]) -> serde_json::Value {
        let lists: Vec<String> =
            columns.iter().map(|name| format!("'{name}', json_group_array({name})")).collect();
        let sql = format!("SELECT json_object({}) FROM {table}", lists.join(", "));
        let text: String = self.0.query_row(&sql, [], |row| row.get(0)).expect("the table has these columns");
        serde_json::from_str(&text).expect("SQLite writes JSON")
    }

    /// These columns of a step, sorted, as [`weir_testkit::rows`] prints them.
    pub fn rows(&self, step: &str, columns: &[&str]) -> Vec<String> {
        let sql = format!("SELECT {} FROM {step}", columns.join(", "));
        let mut statement = self.0.prepare(&sql).expect("every step has these columns");
        let print = |row: &rusqlite::Row<'_>| {
            let value = |(index, column): (usize, &&str)| match row.get_ref_unwrap(index) {
                ValueRef::Null => "-".to_owned(),
                ValueRef::Integer(ms) if *column == "ts" => weir_testkit::seconds(ms * 1000),
                ValueRef::Integer(number) => number.to_string(),
                ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
                other => panic!("{step}.{column} is {other:?}"),
            };
            Ok(columns.iter().enumerate().map(value).collect::<Vec<_>>().join(" "))
        };
        let rows = statement.query_map([], print).and_then(Iterator::collect);
        let mut rows: Vec<String> = rows.expect("the rows can be read");
        rows.sort();
        rows
    }
}

fn load(database: &Connection, tables: &Tables) -> rusqlite::Result<()> {
    let mut rows = database.prepare("INSERT INTO arrivals VALUES (?, ?, ?, ?, ?, ?, ?, ?)")?;
    let mut marks = database.prepare("INSERT INTO marks VALUES (?1, 0, ?2), (?1, 1, ?3), (?1, 2, ?4)")?;
    for (seq, arrival) in (0i64..).zip(&tables.arrivals) {
        let Some(Row { kind, numbers: [k, v, w], s, ts }) = &arrival.row else { continue };
        let (table, is_deleted) = (arrival.table as i64, *kind == ChangeKind::Delete);
        rows.execute(params![k, v, w, s, ts * 1000, seq, table, is_deleted])?;
        let [t0, t1, c] = arrival.marks.map(|mark| mark * 1000);
        marks.execute([seq, t0, t1, c])?;
    }
    Ok(())
}
