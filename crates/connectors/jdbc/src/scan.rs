//! Reads the splits of a subtask. A table with a key is read in pages, in the database's own order of that
//! key, and its last value is the position. Other tables and views are read by one sorted query. After a
//! restore that is run again, and the rows that were read before must come again, which their hash shows.
//!
//! Checkpoints keep these formats:
//! ```text
//! description   {version: 1, table, key: [names], range: [] or [column, first, last], identity, sample}
//! position      the values of the key as texts; without a key "<rows> <hash>" as the only text,
//!               followed by " filtered" if the database has applied conditions
//! ```

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Fields};
use futures::TryStreamExt;
use tokio::sync::mpsc;
use weir_connector_api::{
    BufferShare, Gauges, OperatorError, ReaderContext, Result, SourceEvent, Split, SplitPosition,
};
use weir_connector_spec::texts;
use weir_core::{Batch, SplitIndex, Value};
use weir_postgres::refused;
use weir_postgres::values::RowDecoder;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::address::Address;
use crate::decode::{Decoder, asked_fields};
use crate::dialect::{Dialect, Row, Statement, list};
use crate::filter::Filter;
use crate::history::{IDENTITY, described_id};
use crate::link::{Link, in_time};
use crate::piece::read_texts;
use crate::sample::{Change, Sample, TRUNCATED};
use crate::source::SourceSettings;
use crate::table::{Column, Holds, Table, Target};

const VERSION: i64 = 1;
const SAMPLE: &str = "sample";
const FILTERED: &str = " filtered";
/// A batch ends when its values have this size.
const BATCH_BYTES: usize = 2 << 20;

/// The values of a column from the first to the last.
#[derive(Clone, Debug)]
pub struct Range {
    pub column: String,
    pub first: i64,
    pub last: i64,
}

/// What a split reads.
pub struct Part {
    pub table: String,
    /// The key that it is paged by; none if there is none.
    pub key: Vec<String>,
    pub range: Option<Range>,
}

impl Part {
    /// Its form in checkpoints. The bounds are texts, since a number may pass through a float.
    pub fn description(&self, identity: Value, sample: &Sample) -> Value {
        let range =
            self.range.iter().flat_map(|of| [of.column.clone(), of.first.to_string(), of.last.to_string()]);
        let (table, key) = (self.table.as_str().into(), texts(&self.key));
        Value::from([
            ("version", VERSION.into()),
            ("table", table),
            ("key", key),
            ("range", texts(range)),
            (IDENTITY, identity),
            (SAMPLE, sample.text().as_str().into()),
        ])
    }

    /// Reads a description, which must be of the table of the address.
    pub fn read(description: &Value, address: &Address) -> Result<Part> {
        let read = || {
            let map =
                description.as_map().filter(|map| map.get("version") == Some(&Value::Integer(VERSION)))?;
            let range = match read_texts(map.get("range")?)?.as_slice() {
                [] => None,
                [column, first, last] => Some(Range {
                    column: column.clone(),
                    first: first.parse().ok()?,
                    last: last.parse().ok()?,
                }),
                _ => return None,
            };
            Some(Part {
                table: map.get("table")?.as_text()?.to_owned(),
                key: read_texts(map.get("key")?)?,
                range,
            })
        };
        read().filter(|part| part.table == address.table.to_string()).ok_or_else(foreign)
    }
}

fn foreign() -> OperatorError {
    let message = "the checkpoint is of a scan of another table, or of a newer version of Weir: keep the \
                   table, or give the source another uid";
    OperatorError::user("state-incompatible", message)
}

/// An event, and the position after it.
pub struct Step {
    pub event: SourceEvent,
    pub position: SplitPosition,
}

/// The queries of a split.
struct Pages {
    target: Target,
    key: Vec<Column>,
    /// The column of the range, and its bounds as far as the column has such values.
    range: Option<(Column, i128, i128)>,
    filters: Vec<Filter>,
    /// Without a key: the indexes of the columns whose casts to text are hashed, and not what is printed.
    cast: Vec<usize>,
}

/// How many rows of a query without a key have come, and their hash.
#[derive(Default)]
struct Count(u64, u64);

impl Count {
    /// Returns the position after a row of [`Pages::query`].
    fn add(&mut self, row: &Row, pages: &Pages) -> String {
        let (printed, casts) = row.split_at(pages.target.columns.len());
        for (index, value) in printed.iter().enumerate() {
            let value = pages.cast.binary_search(&index).map_or(value, |place| &casts[place]);
            // No text has the byte 0xff.
            self.1 = xxh3_64_with_seed(value.as_ref().map_or(&[0xff][..], String::as_bytes), self.1);
        }
        self.0 += 1;
        format!("{} {:x}{}", self.0, self.1, if pages.filters.is_empty() { "" } else { FILTERED })
    }
}

/// Reads splits, one after the other.
pub struct Scanner {
    settings: SourceSettings,
    context: ReaderContext,
    tx: mpsc::Sender<Step>,
    memory: BufferShare,
}

impl Scanner {
    /// It sends what it reads to `tx`.
    pub fn new(settings: SourceSettings, context: ReaderContext, tx: mpsc::Sender<Step>) -> Scanner {
        Scanner { settings, memory: context.memory.buffer(), context, tx }
    }

    /// Reads everything.
    pub async fn run(mut self) -> Result<()> {
        if self.context.splits.is_empty() {
            return Ok(());
        }
        let mut link = Link::open(&self.settings.address).await?;
        let table = link.table(&self.settings.address).await?;
        let splits = std::mem::take(&mut self.context.splits);
        // All splits have the same key and identity. The hash of a scan without a key says more than that.
        let first = &splits[0].description;
        let is_watched =
            !Part::read(first, &self.settings.address)?.key.is_empty() && !self.settings.history().is_ignored;
        let known = described_id(first, &self.settings.address, &table);
        let mut sample = Sample::read(known.and_then(|_| first.as_map()?.get(SAMPLE)?.as_text()));
        if is_watched {
            check(&mut link, &self.settings, &self.context.gauges, known, &mut sample).await?;
        }
        for (index, split) in splits.iter().enumerate() {
            self.read(&mut link, &table, split).await?;
            // Each page names the table anew.
            if is_watched && index + 1 == splits.len() {
                check(&mut link, &self.settings, &self.context.gauges, known, &mut sample).await?;
            }
            let position = SplitPosition { split: split.index, position: None, is_finished: true };
            self.send(SourceEvent::SplitFinished(split.index), position).await?;
        }
        Ok(())
    }

    async fn read(&mut self, link: &mut Link, table: &Table, split: &Split) -> Result<()> {
        let (schema, page_rows) = (Arc::clone(&self.settings.schema), self.settings.page_rows);
        let (fields, part) = (schema.fields(), Part::read(&split.description, &self.settings.address)?);
        let mut pages = Pages::new(table, &self.settings, &part)?;
        let mut last = split.position.as_ref().map_or(Some(Vec::new()), read_texts).ok_or_else(foreign)?;
        if !last.is_empty() && last.len() != pages.key.len().max(1) {
            return Err(foreign());
        }
        let (mut count, mut repeats_until) =
            (Count::default(), last.first().filter(|_| pages.key.is_empty()).cloned());
        if repeats_until.as_ref().is_some_and(|position| !position.ends_with(FILTERED)) {
            pages.filters.clear();
        }
        let mut decoder = Decoder::new(&self.settings.address, fields, &pages.target)?;
        let asked = asked_fields(&self.settings.address, fields, &pages.target);
        loop {
            let (after, dialect, mut row_count) = (last.clone(), link.dialect, 0);
            let query = pages.query(dialect, &asked, &after, page_rows);
            let mut rows = in_time(link.session.select_checked(query)).await?;
            while let Some((mut row, invalid)) = in_time(rows.try_next()).await? {
                // With a replacement character in the position, the next page would begin elsewhere.
                if invalid.iter().any(|index| *index >= fields.len()) {
                    return Err(refused(format!("a key of {} is not valid UTF-8: correct it", table.quoted)));
                }
                row_count += 1;
                let here: Vec<String> = match pages.key.is_empty() {
                    true => vec![count.add(&row, &pages)],
                    false => row.drain(fields.len()..).flatten().collect(),
                };
                if pages.key.iter().zip(&here).any(|(column, text)| column.is_ascii() && !text.is_ascii()) {
                    return Err(refused(format!("a key of {} is not valid ASCII: correct it", table.quoted)));
                }
                if repeats_until.is_some() {
                    repeats_until.take_if(|position| *position == here[0]);
                    continue;
                }
                if let Some(bad) = decoder.push((row, invalid))? {
                    self.send_rows(&mut decoder.rows, split.index, &last).await?;
                    self.send(SourceEvent::Bad(vec![*bad]), position(split.index, &here)).await?;
                } else if decoder.rows.row_count() >= self.context.batch_rows
                    || decoder.rows.text_bytes() >= BATCH_BYTES
                {
                    self.send_rows(&mut decoder.rows, split.index, &here).await?;
                }
                last = here;
            }
            if pages.key.is_empty() || row_count < page_rows {
                break;
            }
        }
        if repeats_until.is_some() {
            return Err(refused(format!(
                "{}, or the condition on it, has changed since the checkpoint, and without a key its scan \
                 cannot go on: give it a primary key, and start the job anew",
                table.quoted
            )));
        }
        self.send_rows(&mut decoder.rows, split.index, &last).await
    }

    async fn send_rows(
        &mut self,
        decoder: &mut RowDecoder,
        split: SplitIndex,
        last: &[String],
    ) -> Result<()> {
        if decoder.row_count() == 0 {
            return Ok(());
        }
        let rows = RecordBatch::try_new(Arc::clone(&self.settings.schema), decoder.finish())?;
        // One batch waits in the channel while the next is made.
        self.memory.set(2 * rows.get_array_memory_size());
        let batch = Batch::of_split(rows, split, self.context.clock.wall_unix_us());
        self.send(SourceEvent::Batch(batch), position(split, last)).await
    }

    async fn send(&self, event: SourceEvent, position: SplitPosition) -> Result<()> {
        self.tx
            .send(Step { event, position })
            .await
            .map_err(|_| OperatorError::internal("the reader is gone"))
    }
}

/// Stops at a table that was replaced or emptied. One that was refilled with the same keys looks like one
/// that was rebuilt, so both give a warning.
async fn check(
    link: &mut Link,
    settings: &SourceSettings,
    gauges: &Gauges,
    known: Option<&str>,
    sample: &mut Sample,
) -> Result<()> {
    let table = link.table(&settings.address).await?;
    settings.history().check(&table, known)?;
    let what = match sample.renew(link, &table).await? {
        Change::None => return Ok(()),
        Change::Emptied => return settings.history().stop(&table, "was truncated or replaced"),
        Change::Deleted => "has lost many rows",
        Change::Rebuilt | Change::Doubtful => "was rewritten",
    };
    let text = format!(
        "{} {what} during its scan: if it was truncated or replaced, the result may lack rows or mix old \
         and new ones, so run the job again",
        table.quoted
    );
    gauges.warn(TRUNCATED, &text);
    Ok(())
}

fn position(split: SplitIndex, last: &[String]) -> SplitPosition {
    SplitPosition { split, position: Some(texts(last)), is_finished: false }
}

impl Pages {
    fn new(table: &Table, settings: &SourceSettings, part: &Part) -> Result<Pages> {
        if !part.key.is_empty() && part.key != table.page_key && !table.keys.contains(&part.key) {
            let (quoted, key) = (&table.quoted, part.key.join(", "));
            return Err(refused(format!(
                "{quoted} has lost the key ({key}) of its scan: start the job anew"
            )));
        }
        let mut range = None;
        if let Some(Range { column, first, last }) = &part.range {
            let column = table.column(column)?;
            let Holds::Integer(min, max) = column.holds else { return Err(foreign()) };
            range = Some((column.clone(), min.max((*first).into()), max.min((*last).into())));
        }
        let (fields, times) = (settings.schema.fields(), &settings.address.times);
        let target = settings.address.scanned(table, fields)?;
        let key = table.target(&part.key, &[])?.columns;
        let filters = settings
            .needed_rows
            .iter()
            .filter_map(|item| Filter::read(item, fields, &target, times))
            .collect();
        let cast = (0..fields.len()).filter(|index| target.columns[*index].has_own_text).collect();
        Ok(Pages { target, key, range, filters, cast })
    }

    /// Its rows have the declared columns, and then the key or the casts.
    fn query<'a>(
        &'a self,
        dialect: &dyn Dialect,
        fields: &Fields,
        after: &'a [String],
        rows: usize,
    ) -> Statement<'a> {
        let (mut values, mut conditions) = (Vec::new(), vec!["TRUE".to_owned()]);
        let name = |column: &Column| format!("t.{}", dialect.quote(&column.name));
        match &self.range {
            Some((_, first, last)) if first > last => conditions.push("FALSE".to_owned()),
            Some((column, first, last)) => {
                let [first, last] =
                    [first, last].map(|end| dialect.bind(&mut values, column, end.to_string().into()));
                conditions.push(format!("{} BETWEEN {first} AND {last}", name(column)));
            }
            None => {}
        }
        conditions.extend(self.filters.iter().map(|filter| filter.sql(dialect, &mut values)));
        let mut columns = printed(dialect, &self.target.columns, fields);
        let order = if self.key.is_empty() {
            columns.extend(
                self.cast
                    .iter()
                    .map(|index| format!(", CAST({} AS text)", name(&self.target.columns[*index]))),
            );
            list(&self.target.columns, ", ", |column| dialect.any_order(column))
        } else {
            columns.extend(
                self.key.iter().map(|of| format!(", {}", dialect.printed_for_check(of, &DataType::Utf8))),
            );
            conditions.extend((!after.is_empty()).then(|| dialect.after(&mut values, &self.key, after)));
            format!("{} LIMIT {rows}", list(&self.key, ", ", name))
        };
        let (table, conditions) = (&self.target.table.quoted, conditions.join(" AND "));
        Statement {
            sql: format!("SELECT {columns} FROM {table} t WHERE {conditions} ORDER BY {order}"),
            values,
        }
    }
}

/// The expressions that print the columns of fields.
pub fn printed(dialect: &dyn Dialect, columns: &[Column], fields: &Fields) -> String {
    list(columns.iter().zip(fields), ", ", |(of, field)| dialect.printed_for_check(of, field.data_type()))
}

/// The memory that a row takes.
pub fn size_bytes(row: &Row) -> usize {
    row.iter().map(|value| size_of_val(value) + value.as_ref().map_or(0, String::len)).sum()
}
