//! The factory of `datagen`, which the registry contains, and the rows that its reader emits.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use weir_core::{OperatorUid, Settings, Value};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::places::Places;
use weir_operator_api::{OperatorError, ReaderContext, Result, SourceFactory, SourceReader, Split};

use super::settings::DatagenSettings;
use crate::numbered::{self, Made, RowMaker, begin_column};

/// Creates `datagen` sources.
#[derive(Clone, Copy, Debug, Default)]
pub struct DatagenSource;

#[async_trait]
impl SourceFactory for DatagenSource {
    fn kind(&self) -> &'static str {
        "datagen"
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn describe(&self, settings: &Settings<'_>) -> Option<SourceProperties> {
        let read = DatagenSettings::read(settings)?;
        let is_bounded = read.numbering.rows.is_some();
        Some(SourceProperties { schema: read.schema, is_bounded, can_project: false, parallelism_max: None })
    }

    async fn enumerate(
        &self,
        _uid: &OperatorUid,
        _settings: &BTreeMap<String, Value>,
        parallelism: u32,
    ) -> Result<Vec<Split>> {
        Ok(numbered::splits(parallelism))
    }

    async fn reader(&self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let settings = DatagenSettings::read(&Settings::new(context.uid.as_str(), &context.settings))
            .ok_or_else(|| OperatorError::internal("the settings of datagen were not checked"))?;
        Ok(Box::new(settings.numbering.clone().reader(Box::new(settings), context)?))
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
