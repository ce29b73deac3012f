//! The factory of `datagen`, which the registry contains, and the rows that its reader emits.

use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::replay::Replay;
use weir_connector_api::{ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_core::Settings;

use super::settings::DatagenSettings;
use crate::numbered::{self, Made, RowMaker, begin_column};
use crate::rebuild::GeneratorReplay;

/// Creates `datagen` sources.
#[derive(Clone, Copy, Debug, Default)]
pub struct DatagenSource;

impl SourceFactory for DatagenSource {
    fn kind(&self) -> &'static str {
        "datagen"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(DatagenSettings::read(settings)?))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(&GeneratorReplay {
            rows_before: numbered::rows_before,
            is_bounded: |settings| {
                DatagenSettings::read(settings).is_some_and(|source| source.numbering.rows.is_some())
            },
        })
    }
}

#[async_trait]
impl Source for DatagenSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            is_replay: true,
            ..SourceProperties::new(Arc::clone(&self.schema), self.numbering.rows.is_some())
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        Ok(self.numbering.splits(parallelism))
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(self.numbering.clone().reader(self, context)?))
    }
}

impl RowMaker for DatagenSettings {
    fn make(&self, seed: u64, rows: &[(u64, i64)]) -> Result<Made> {
        let mut columns = Vec::new();
        for (field, rule) in self.schema.fields().iter().zip(&self.rules) {
            let (mut column, seed) = begin_column(field, seed)?;
            rows.iter().for_each(|row| rule.push(&mut column, seed, *row));
            columns.push(column.finish()?);
        }
        Ok(Made::Rows(RecordBatch::try_new(Arc::clone(&self.schema), columns)?))
    }
}
