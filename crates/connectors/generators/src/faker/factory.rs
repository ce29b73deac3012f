//! The factories of `faker`, which the registry contains, and its lookup table.

use std::sync::Arc;

use arrow_array::{BooleanArray, RecordBatch};
use arrow_schema::SchemaRef;
use arrow_select::filter::filter_record_batch;
use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::lookup::{FoundRows, LookupContext, LookupFactory, LookupProperties, LookupTable};
use weir_connector_api::places::Places;
use weir_connector_api::replay::Replay;
use weir_connector_api::{ReaderContext, Result, Source, SourceFactory, SourceReader, Split, checked};
use weir_core::{Clock, Settings};
use weir_formats::text::{TextColumn, TimeStyle};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::columns::Columns;
use crate::numbered::{self, Numbering};
use crate::options::{FAKER, FAKER_LOOKUP};
use crate::rebuild::GeneratorReplay;

/// Creates `faker` sources.
#[derive(Clone, Copy, Debug, Default)]
pub struct FakerSource;

/// Creates `faker` lookup tables, which have one row for any key.
#[derive(Clone, Copy, Debug, Default)]
pub struct FakerLookup;

struct FakerSettings {
    numbering: Numbering,
    columns: Columns,
}

impl SourceFactory for FakerSource {
    fn kind(&self) -> &'static str {
        FAKER.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        let numbering = Numbering::read(&FAKER, settings);
        Some(Box::new(FakerSettings { numbering, columns: Columns::read(settings, &[])? }))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(&GeneratorReplay {
            rows_before: numbered::rows_before,
            is_bounded: |settings| Numbering::read(&FAKER, settings).rows.is_some(),
        })
    }
}

#[async_trait]
impl Source for FakerSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            is_replay: true,
            ..SourceProperties::new(Arc::clone(&self.columns.schema), self.numbering.rows.is_some())
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        Ok(self.numbering.splits(parallelism))
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(self.numbering.reader(Box::new(self.columns), context)?))
    }
}

#[async_trait]
impl LookupFactory for FakerLookup {
    fn kind(&self) -> &'static str {
        FAKER_LOOKUP.name
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn describe(&self, settings: &Settings<'_>, key: &[String]) -> Option<LookupProperties> {
        FAKER_LOOKUP.on(settings).value::<u64>("seed");
        // Its times follow the clock.
        Some(LookupProperties { schema: Columns::read(settings, key)?.schema, is_constant: false })
    }

    fn open(&self, context: LookupContext) -> Result<Arc<dyn LookupTable>> {
        let settings = Settings::new(context.uid.as_str(), &context.settings);
        let columns = checked(&context.settings, |settings| Columns::read(settings, &context.key))?;
        let seed = FAKER_LOOKUP.on(&settings).value("seed");
        Ok(Arc::new(FakerTable { columns, seed, key: context.key, clock: context.clock }))
    }
}

struct FakerTable {
    columns: Columns,
    seed: u64,
    key: Vec<String>,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl LookupTable for FakerTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.columns.schema)
    }

    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        let parts = keys.columns().iter().map(TextColumn::new).collect::<Result<Vec<_>, _>>()?;
        let (mut rows, now_us) = (self.columns.begin(self.seed)?, self.clock.wall_unix_us());
        let (mut counts, mut bad, mut text) = (Vec::new(), Vec::new(), Vec::new());
        for row in 0..keys.num_rows() {
            let number = parts.iter().fold(0, |hash, part| {
                text.clear();
                part.write(row, TimeStyle::Rfc3339, &mut text);
                xxh3_64_with_seed(&text, hash)
            });
            let made = rows.push(number, now_us);
            counts.push(u32::from(made.is_ok()));
            bad.extend(made.err().map(|record| *record));
        }
        let are_found = BooleanArray::from_iter(counts.iter().map(|count| Some(*count == 1)));
        let mut columns = rows.finish()?;
        for (name, values) in self.key.iter().zip(filter_record_batch(keys, &are_found)?.columns()) {
            columns[self.columns.schema.index_of(name)?] = Arc::clone(values);
        }
        Ok(FoundRows { rows: RecordBatch::try_new(self.schema(), columns)?, counts, bad })
    }
}
