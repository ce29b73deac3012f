//! A source of the keys in a sink's target, for systems that Weir does not read otherwise. Only the job that
//! corrects the sink after a rebuild has one.
//!
//! It has one split, and no position: after a restart all keys come again, which does no harm. Neither does a
//! key that is misread, since every wanted row is written after the deletions.

use std::pin::Pin;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow_schema::{ArrowError, DataType, Field, Fields, Schema, SchemaRef};
use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::reconcile::{KeyedTarget, target_key};
use weir_connector_api::{
    BadRecord, ReaderContext, Result, SettingsMap, SourceEvent, SourceReader, Split, SplitPosition,
};
use weir_core::time_text::read_timestamp_in;
use weir_core::time_zone::{TimeZone, ZoneClock};
use weir_core::{Batch, Clock, Settings, SplitIndex, Value, data_type};

/// For each key the text of each of its columns, if it has one.
pub type Page = Vec<Vec<Option<String>>>;

/// Fetches the keys of a target.
#[async_trait]
pub trait KeyPages: Send + 'static {
    /// The code of a key that does not fit its columns.
    const BAD_RECORD: &'static str;

    /// The next keys, perhaps none; `None` after the last.
    async fn next_page(&mut self) -> Result<Option<Page>>;
}

/// The target of a sink whose keys `source` gives.
pub fn target(key: Vec<String>, source: &'static str, given: &SettingsMap, input: &Schema) -> KeyedTarget {
    let columns: Fields = input.fields().iter().filter(|field| key.contains(field.name())).cloned().collect();
    match columns.iter().find(|field| *field.data_type() == DataType::Binary) {
        Some(field) => KeyedTarget { key, reading: Err(format!("its key '{}' is BYTES", field.name())) },
        None => KeyedTarget::read_as_written(key, source, given, &columns),
    }
}

/// The columns in the settings of [`target`]; `None` after recording a problem.
pub fn read_schema(settings: &Settings<'_>) -> Option<SchemaRef> {
    let column = |column: &Value| {
        let text = |name: &str| column.as_map()?.get(name)?.as_text();
        Some(Field::new(text("name")?, data_type::parse(text("type")?).ok()?, true))
    };
    let fields = match (target_key(settings), settings.get("schema")) {
        (Some(_), Some(Value::List(columns))) => columns.iter().map(column).collect::<Option<Fields>>(),
        _ => None,
    };
    if fields.is_none() {
        settings.problem("kind", "only a rebuild reads the keys of a sink: choose another source");
    }
    Some(Arc::new(Schema::new(fields?)))
}

/// Describes a source of such keys.
pub fn properties(schema: &SchemaRef) -> SourceProperties {
    SourceProperties { ignores_parse_errors: true, ..SourceProperties::new(Arc::clone(schema), true) }
}

/// Its splits.
pub fn splits() -> Vec<Split> {
    vec![Split { index: SplitIndex(0), description: "keys".into(), position: None }]
}

/// Its reader. Only the one with the split asks for pages.
pub fn reader<P: KeyPages>(pages: P, schema: SchemaRef, context: ReaderContext) -> Box<dyn SourceReader> {
    let split = context.splits.first().map(|split| split.index);
    let fetch = split.map(|_| fetch(pages));
    Box::new(Reader { fetch, split, bad: Vec::new(), schema, clock: context.clock })
}

/// It outlives a call of `next` that is dropped.
type Fetch<P> = Pin<Box<dyn Future<Output = (P, Result<Option<Page>>)> + Send>>;

fn fetch<P: KeyPages>(mut pages: P) -> Fetch<P> {
    Box::pin(async move {
        let page = pages.next_page().await;
        (pages, page)
    })
}

struct Reader<P> {
    /// `None` after the last page.
    fetch: Option<Fetch<P>>,
    split: Option<SplitIndex>,
    /// Those of the last page, until they are emitted.
    bad: Vec<BadRecord>,
    schema: SchemaRef,
    clock: Arc<dyn Clock>,
}

impl<P: KeyPages> Reader<P> {
    fn decode(&mut self, page: &Page) -> Result<RecordBatch> {
        let column = |(index, field): (usize, &Arc<Field>)| {
            parsed(&page.iter().map(|key| key[index].as_deref()).collect(), field.data_type())
        };
        let columns = self.schema.fields().iter().enumerate().map(column).collect::<Result<Vec<_>, _>>()?;
        let fits = |row: usize| columns.iter().all(|column| column.is_valid(row));
        for row in (0..page.len()).filter(|row| !fits(*row)) {
            let key = Vec::from_iter(page[row].iter().map(|text| text.as_deref().unwrap_or("null")));
            let message = format!("the key ({}) does not fit the sink's, so its row stays", key.join(", "));
            self.bad.push(BadRecord::of_row((P::BAD_RECORD, message), None, None));
        }
        let fitting: BooleanArray = (0..page.len()).map(|row| Some(fits(row))).collect();
        let keys = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        Ok(arrow_select::filter::filter_record_batch(&keys, &fitting)?)
    }
}

/// A text that is no such value becomes null. A time without an offset is in UTC.
fn parsed(texts: &StringArray, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let DataType::Timestamp(_, zone) = data_type else { return arrow_cast::cast(texts, data_type) };
    let mut utc = ZoneClock::new(TimeZone::UTC);
    let times: TimestampMicrosecondArray =
        texts.iter().map(|text| read_timestamp_in(text?, &mut utc)).collect();
    Ok(Arc::new(times.with_timezone_opt(zone.clone())))
}

#[async_trait]
impl<P: KeyPages> SourceReader for Reader<P> {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            if !self.bad.is_empty() {
                return Ok(SourceEvent::Bad(std::mem::take(&mut self.bad)));
            }
            let (Some(fetching), Some(split)) = (&mut self.fetch, self.split) else {
                return Ok(SourceEvent::EndOfInput);
            };
            let (pages, page) = fetching.await;
            self.fetch = Some(fetch(pages));
            let Some(page) = page? else {
                self.fetch = None;
                return Ok(SourceEvent::SplitFinished(split));
            };
            let keys = self.decode(&page)?;
            if keys.num_rows() > 0 {
                return Ok(SourceEvent::Batch(Batch::of_split(keys, split, self.clock.wall_unix_us())));
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |split| SplitPosition { split, position: None, is_finished: self.fetch.is_none() };
        Ok(self.split.map(position).into_iter().collect())
    }
}
