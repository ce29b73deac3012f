//! Notices a table that was truncated, or on MySQL replaced. Catalogs show only that its storage is new, as
//! it also is after `VACUUM FULL` or a migration. Those keep the rows, so a sample of keys tells them apart.
//!
//! Checkpoints keep a sample as JSON: `[{part: storage id}, "key columns", [[values of a key]]]`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arrow_schema::DataType;
use weir_connector_api::Result;
use weir_postgres::UNREACHABLE;

use crate::dialect::{Statement, list};
use crate::link::{Link, in_time};
use crate::table::{Column, Holds, Table, Target};

/// The code of the warning.
pub const TRUNCATED: &str = "table-truncated";
/// How long a submission or a sink waits for a sample. A migration may lock the table for hours.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// The server's limit for each of their queries, which would else outlive the caller. They read the whole
/// table if its index has another order, or row security hides most rows.
const QUERY_SECONDS: u32 = 2;
/// How many keys are taken from each end. Retention deletes the lowest, so those are the minority.
const ENDS: [(&str, usize); 2] = [("ASC", 4), ("DESC", 5)];

/// A table at one time. The default knows nothing, so no table differs from it.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    storage: BTreeMap<String, String>,
    key_columns: String,
    /// None if the table has no key or no row, or the user may not read it.
    keys: BTreeSet<Vec<String>>,
}

/// What has happened to a table since a sample.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    None,
    /// Most keys are gone, and the database hides its storage from the user.
    Deleted,
    /// Its storage is new, and has all the keys.
    Rebuilt,
    /// Its storage is new, and lacks some keys, or there are none to look for.
    Doubtful,
    /// Its storage is new, and has none of the keys.
    Emptied,
}

impl Sample {
    /// Reads what [`Sample::text`] gave. Checkpoints of 0.1 have none.
    pub fn read(text: Option<&str>) -> Sample {
        let (storage, key_columns, keys) =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        Sample { storage, key_columns, keys }
    }

    /// Takes keys that a sink has written, if the table had none to sample.
    pub fn fill(&mut self, written: BTreeSet<Vec<String>>) {
        if self.keys.is_empty() {
            self.keys = written;
        }
    }

    /// Drops a key that the sink deletes itself, whose absence thus shows nothing.
    pub fn forget(&mut self, key: &[String]) {
        self.keys.remove(key);
    }

    /// Its form in checkpoints.
    pub fn text(&self) -> String {
        serde_json::json!([self.storage, self.key_columns, self.keys]).to_string()
    }

    /// As [`Sample::renew`], for a caller that may give up. If the keys cannot be read in time, it compares
    /// only the storage. It leaves short timeouts in a session of MySQL, so the connection is used up.
    pub async fn renew_and_close(&mut self, mut link: Link, table: &Table) -> Result<Change> {
        if let Ok(change) = self.renew_briefly(&mut link, table).await {
            return Ok(change);
        }
        let mut keyless = Sample { storage: self.storage.clone(), ..Sample::default() };
        let table = Table { page_key: Vec::new(), ..table.clone() };
        let change = keyless.renew_briefly(&mut link, &table).await?;
        self.storage = keyless.storage;
        Ok(change)
    }

    async fn renew_briefly(&mut self, link: &mut Link, table: &Table) -> Result<Change> {
        let (limit, mut renewed) = (link.dialect.query_limit(QUERY_SECONDS), self.clone());
        link.begin().await?;
        link.run(&limit).await?;
        let change = renewed.renew(link, table).await;
        link.run("ROLLBACK").await?;
        // Only after the last wait, or a caller that gives up would never learn of the change.
        *self = renewed;
        change
    }

    /// Compares the table with this sample, and replaces the sample. **Cancel safety**: changes nothing.
    pub async fn renew(&mut self, link: &mut Link, table: &Table) -> Result<Change> {
        let key = table.target(&table.page_key, &[])?;
        let is_readable = !key.columns.is_empty()
            && in_time(link.session.missing_grants(&key, &["SELECT"])).await?.is_empty();
        // In this order, a TRUNCATE between two queries shows now or at the next look.
        let keys = if is_readable { outer_keys(link, &key).await? } else { BTreeSet::new() };
        let mut storage = in_time(link.session.storage(table)).await?;
        let key_columns = list(&key.columns, ", ", |column| match column.holds {
            Holds::Integer(..) => column.name.clone(),
            _ => format!("{} {}", column.name, column.printed_as),
        });
        let is_comparable = is_readable && key_columns == self.key_columns && !self.keys.is_empty();
        let left = if is_comparable { self.count_left(link, &key).await? } else { None };

        let is_hidden = storage.is_empty();
        let differs = |part: &str, id: &str| self.storage.get(part).map(|old| old != id);
        // Partitions come and go without harm. The id comes last: on MySQL, a new column changes it.
        let of_parts = storage.iter().filter_map(|(part, id)| differs(part, id)).max();
        let is_new = of_parts.or(differs("", &table.id)) == Some(true);
        storage.insert(String::new(), table.id.clone());
        let change = match (is_new, left) {
            (true, Some(0)) => Change::Emptied,
            (true, Some(left)) if left >= self.keys.len() => Change::Rebuilt,
            (true, _) => Change::Doubtful,
            (false, Some(left)) if is_hidden && 2 * left < self.keys.len() => Change::Deleted,
            (false, _) => Change::None,
        };
        *self = Sample { storage, key_columns, keys };
        Ok(change)
    }

    /// `None` if the database refuses a key, as after the renaming of an enum's label.
    async fn count_left(&self, link: &mut Link, key: &Target) -> Result<Option<usize>> {
        let (dialect, mut values) = (link.dialect, Vec::new());
        let any = list(&self.keys, " OR ", |known| {
            list(key.columns.iter().zip(known), " AND ", |(column, value)| {
                let bound = dialect.bind(&mut values, column, value.as_str().into());
                format!("t.{} = {bound}", dialect.quote(&column.name))
            })
        });
        let sql = format!("SELECT 'row' FROM {} t WHERE {any}", key.table.quoted);
        match link.rows(Statement { sql, values }).await {
            Err(error) if error.code == UNREACHABLE => Err(error),
            rows => Ok(rows.ok().map(|rows| rows.len())),
        }
    }
}

async fn outer_keys(link: &mut Link, key: &Target) -> Result<BTreeSet<Vec<String>>> {
    let (dialect, mut keys) = (link.dialect, BTreeSet::new());
    let printed = list(&key.columns, ", ", |column| dialect.printed(column, &DataType::Utf8));
    for (direction, count) in ENDS {
        let order =
            list(&key.columns, ", ", |of: &Column| format!("t.{} {direction}", dialect.quote(&of.name)));
        let sql = format!("SELECT {printed} FROM {} t ORDER BY {order} LIMIT {count}", key.table.quoted);
        let rows = link.rows(Statement { sql, values: Vec::new() }).await?;
        keys.extend(rows.into_iter().map(|row| row.into_iter().flatten().collect::<Vec<_>>()));
    }
    Ok(keys)
}
