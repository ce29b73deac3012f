//! The source `jdbc_source`: its settings, its splits and its reader. A task of the reader runs the queries
//! (`scan`), so that a barrier may come at any time.

use std::time::Duration;

use arrow_schema::{Schema, SchemaRef};
use async_trait::async_trait;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::reconcile::{RESPELLS_KEYS, TARGET_KEY, target_key};
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest};
use weir_connector_api::{
    OperatorError, ReaderContext, Result, Source, SourceEvent, SourceFactory, SourceReader, Split,
    SplitPosition, SplitStart, Stall,
};
use weir_connector_spec::NEEDED_ROWS;
use weir_core::{Settings, SplitIndex, Value};
use weir_postgres::refused;
use weir_postgres::values::RowDecoder;

use crate::address::Address;
use crate::decode::check_padding;
use crate::dialect::Statement;
use crate::history::{History, identity};
use crate::link::Link;
use crate::options::SOURCE;
use crate::sample::{PATIENCE, Sample};
use crate::scan::{Part, Range, Scanner, Step};
use crate::table::Holds;

/// Stands for a `page_rows` of 0, with which Flink leaves the size to the driver.
const PAGE_ROWS: usize = 10_000;
/// How long a submission looks for rows outside of the ranges. Without an index that reads the table.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything a user sets on `jdbc_source`.
pub struct SourceSettings {
    pub address: Address,
    pub schema: SchemaRef,
    pub page_rows: usize,
    /// The conditions that the database may apply.
    pub needed_rows: Vec<Value>,
    /// The range of each split; none if the table is one split.
    ranges: Vec<Range>,
    ignores_replacement: bool,
    /// Whether it reads the target of a sink for a rebuild.
    reads_target: bool,
}

impl SourceSettings {
    /// The check that the table is still the same.
    pub fn history(&self) -> History {
        let loss = "the scan would mix old and new rows";
        History { is_ignored: self.ignores_replacement, loss, remedy: "Start the job anew" }
    }

    fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let (own, address, schema) =
            (SOURCE.on(settings), Address::of_reader(settings), read_schema(settings));
        let page_rows = Some(own.value("page_rows")).filter(|rows| *rows > 0).unwrap_or(PAGE_ROWS);
        let needed_rows = match (settings.get(NEEDED_ROWS.name), own.value::<&str>("filtering")) {
            (Some(Value::List(conditions)), "always") => conditions.clone(),
            _ => Vec::new(),
        };
        let (column, count) = (own.get::<String>("partition_column"), own.get::<i64>("partitions"));
        let ranges = match (column, count, own.get::<i64>("lower_bound"), own.get::<i64>("upper_bound")) {
            (None, None, None, None) => Vec::new(),
            (Some(column), Some(count), Some(lower), Some(upper)) if lower <= upper => {
                let values = i128::from(upper) - i128::from(lower) + 1;
                let count = values.min(count.into());
                let start = |index: i128| i128::from(lower) + values * index / count;
                let range = |index| Range {
                    column: column.clone(),
                    first: start(index) as i64,
                    last: (start(index + 1) - 1) as i64,
                };
                (0..count).map(range).collect()
            }
            _ => {
                let reason = "partitions need a column, their number, a lower bound, and an upper bound that \
                              is not less";
                settings.problem("partition_column", reason);
                return None;
            }
        };
        let ignores_replacement = own.value("ignore_replacement");
        Some(SourceSettings {
            address: address?,
            schema: with_respelling(schema?, &target_key(settings).unwrap_or_default()),
            page_rows,
            needed_rows,
            ranges,
            ignores_replacement,
            reads_target: settings.internal(TARGET_KEY).is_some(),
        })
    }
}

/// Marks the columns of a sink's target, unless its key has only whole numbers, which have one spelling.
fn with_respelling(schema: SchemaRef, key: &[String]) -> SchemaRef {
    if schema.fields().iter().all(|field| !key.contains(field.name()) || field.data_type().is_integer()) {
        return schema;
    }
    let mut marked = Schema::clone(&schema);
    marked.metadata.insert(RESPELLS_KEYS.to_owned(), String::new());
    marked.into()
}

/// Reads the declared columns, which a database must be able to give.
pub fn read_schema(settings: &Settings<'_>) -> Option<SchemaRef> {
    let schema = weir_formats::schema::read_schema(settings)?;
    RowDecoder::new(schema.fields()).map_err(|reason| settings.problem("schema", reason)).ok()?;
    Some(schema)
}

async fn has_rows_outside(address: &Address, column: &str, first: i64, last: i64) -> Result<bool> {
    let mut link = Link::open(address).await?;
    let table = link.table(address).await?;
    let (name, quoted) = (link.dialect.quote(&table.column(column)?.name), &table.quoted);
    let outside = format!("{name} IS NULL OR {name} < {first} OR {name} > {last}");
    let sql = format!("SELECT 'row' FROM {quoted} WHERE {outside} LIMIT 1");
    Ok(!link.rows(Statement { sql, values: Vec::new() }).await?.is_empty())
}

/// Jobs that share a table by their bounds would each get the nulls, so no range has them.
async fn risk_of_ranges(SourceSettings { address, ranges, .. }: &SourceSettings) -> Option<String> {
    let Range { column, first, .. } = ranges.first()?;
    let last = ranges.last()?.last;
    let search = has_rows_outside(address, column, *first, last);
    let has = match tokio::time::timeout(SEARCH_TIMEOUT, search).await {
        Ok(Ok(false)) => return None,
        Ok(Ok(true)) => "has",
        _ => "may have",
    };
    Some(format!(
        "{} {has} rows that the scan does not read, since their '{column}' is null or not between {first} \
         and {last}. To read all rows, partition by a column without nulls, with wider bounds",
        address.table
    ))
}

/// Makes sources that read a table of a database once.
#[derive(Clone, Copy, Debug, Default)]
pub struct JdbcSource;

impl SourceFactory for JdbcSource {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(SourceSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(Address::read(settings)?.places())
    }
}

#[async_trait]
impl Source for SourceSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            ignores_parse_errors: self.reads_target,
            ..SourceProperties::new(self.schema.clone(), true)
        }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        let SourceSettings { address, schema, ranges, .. } = *self;
        let mut link = Link::open(&address).await?;
        let table = link.table(&address).await?;
        let mut target = address.scanned(&table, schema.fields())?;
        check_padding(&address, schema.fields(), &target)?;
        target.columns.extend(table.target(&table.page_key, &[])?.columns);
        if let Some(range) = ranges.first() {
            let column = table.column(&range.column)?;
            if !matches!(column.holds, Holds::Integer(..)) {
                let (name, of) = (&column.name, &column.type_name);
                return Err(refused(format!(
                    "partitions need a column of whole numbers, and '{name}' is {of}"
                )));
            }
            target.columns.push(column.clone());
        }
        link.check_rights(&target, &["SELECT"]).await?;
        let mut sample = Sample::default();
        if !table.page_key.is_empty() {
            // Without it, the reader takes the first sample.
            _ = tokio::time::timeout(PATIENCE, sample.renew_and_close(link, &table)).await;
        }
        let ranges = if ranges.is_empty() { vec![None] } else { ranges.into_iter().map(Some).collect() };
        let split = |(index, range)| {
            let part = Part { table: address.table.to_string(), key: table.page_key.clone(), range };
            Split {
                index: SplitIndex(index),
                description: part.description(identity(&address, &table), &sample),
                position: None,
            }
        };
        Ok((0..).zip(ranges).map(split).collect())
    }

    async fn input_warnings(self: Box<Self>) -> Vec<String> {
        Vec::from_iter(risk_of_ranges(&self).await)
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        descriptions.iter().try_for_each(|description| Part::read(description, &self.address).map(drop))
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        request.input(request.given.clone(), Reading::Once).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let unread = |split: &Split| SplitPosition {
            split: split.index,
            position: split.position.clone(),
            is_finished: false,
        };
        let positions = context.splits.iter().map(unread).collect();
        let (tx, rx) = mpsc::channel(1);
        let (mut task, stall) = (JoinSet::new(), Stall::default());
        // The rows are there, however long a query takes, so no split is idle.
        stall.set(true);
        task.spawn(Scanner::new(*self, context, tx).run());
        Ok(Box::new(Reader { rx, task, positions, stall }))
    }
}

struct Reader {
    rx: mpsc::Receiver<Step>,
    /// Dropping it ends the task.
    task: JoinSet<Result<()>>,
    positions: Vec<SplitPosition>,
    stall: Stall,
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        if let Some(Step { event, position }) = self.rx.recv().await {
            if let Some(own) = self.positions.iter_mut().find(|own| own.split == position.split) {
                *own = position;
            }
            return Ok(event);
        }
        if let Some(ended) = self.task.join_next().await {
            ended.map_err(|error| OperatorError::internal("a scan has broken off").because(error))??;
        }
        Ok(SourceEvent::EndOfInput)
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(self.positions.clone())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, _split: &Split) -> SplitStart {
        SplitStart::InTurn
    }
}
