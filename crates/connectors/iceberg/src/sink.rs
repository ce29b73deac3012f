//! The factory of the sink `iceberg_sink`.

use std::collections::BTreeMap;

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_core::{Settings, SinkInput, Value};
use weir_operator_api::connector::SinkProperties;
use weir_operator_api::places::Places;
use weir_operator_api::promotion::{Outlook, PrimarySink, Step};
use weir_operator_api::{CommitContext, Result, SinkCommitter, SinkContext, SinkFactory, SinkWriter, target};
use weir_s3::S3Environment;

use crate::catalog::Catalog;
use crate::commit::{IcebergCommitter, Sessions};
use crate::options::DEFAULT_DATABASE;
use crate::settings::{SinkSettings, written_fields};
use crate::store::Store;
use crate::writer::IcebergWriter;
use crate::{definition, maintenance, namesake};

/// Makes sinks that append to Iceberg tables.
#[derive(Default)]
pub struct IcebergSink {
    /// Credentials of buckets; those of the process when absent.
    environment: Option<S3Environment>,
    sessions: Sessions,
}

impl IcebergSink {
    /// Uses these credentials, and not those of the process.
    pub fn with(environment: S3Environment) -> IcebergSink {
        IcebergSink { environment: Some(environment), ..IcebergSink::default() }
    }
}

#[async_trait]
impl SinkFactory for IcebergSink {
    fn kind(&self) -> &'static str {
        "iceberg_sink"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        SinkSettings::read(settings).check_input(settings, input);
        // Only the catalog knows whether the table is in a bucket.
        Some(SinkProperties {
            parallelism_max: None,
            takes: SinkInput::NewRows,
            takes_store_keys: true,
            partition_by: None,
        })
    }

    async fn preflight_with_input(
        &self,
        settings: &BTreeMap<String, Value>,
        input: &Schema,
    ) -> Result<Vec<String>> {
        let (settings, input) = (SinkSettings::of(settings), written_fields(input));
        let catalog = Catalog::connect(&settings.access).await?;
        let mut risks = Vec::from_iter(namesake::risk(&settings.access).await?);
        let Some(table) = catalog.load().await? else { return Ok(risks) };
        Store::open(&table, &settings.access.s3, self.environment.as_ref()).await?;
        let added = definition::new_columns(&table, &settings, &input)?;
        risks.extend(definition::risks(&table, &input, &added));
        risks.extend(maintenance::risk(&table));
        Ok(risks)
    }

    async fn settings_at_submission(
        &self,
        settings: &BTreeMap<String, Value>,
    ) -> Result<BTreeMap<String, Value>> {
        let inherited = namesake::inherited(&SinkSettings::of(settings).access).await?;
        Ok(BTreeMap::from_iter(inherited.map(|_| ("database".to_owned(), Value::from(DEFAULT_DATABASE)))))
    }

    async fn retire(&self, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(primary, step, self.environment.as_ref()).await
    }

    fn checks_restored_cut(&self) -> bool {
        true
    }

    async fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let settings = SinkSettings::of(&context.settings);
        let catalog = Catalog::connect(&settings.access).await?;
        if let Some(id) = target::saved_id(&context.restored, &catalog.table_url())
            && !settings.ignores_rollbacks
            && catalog.load().await?.is_none_or(|table| table.metadata.uuid().to_string() != id)
        {
            return Err(target::replaced(&settings.access.name.to_string()));
        }
        let table = definition::establish(&catalog, &settings, &written_fields(&context.input)).await?;
        let store = Store::open(&table, &settings.access.s3, self.environment.as_ref()).await?;
        Ok(Box::new(IcebergWriter::new(catalog, table, store, &context)?))
    }

    async fn committer(&self, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(IcebergCommitter {
            context,
            environment: self.environment.clone(),
            sessions: self.sessions.clone(),
        }))
    }
}
