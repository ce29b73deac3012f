//! The factory of the sink `iceberg_sink`.

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::{
    CommitContext, Result, SettingsMap, Sink, SinkCommitter, SinkContext, SinkFactory, SinkWriter, target,
};
use weir_connector_spec::texts;
use weir_core::{Settings, Value};
use weir_file_store::changes::needed_changes;
use weir_s3::S3Environment;
use weir_s3::address::Cloud;

use crate::catalog::{Catalog, DIRECTORY_KEYS, METADATA_PATH_KEY, UNUSED_METADATA_PATH, directory_risk};
use crate::commit::IcebergCommitter;
use crate::definition::UPSERTS_KEY;
use crate::error::IO;
use crate::options::SOURCE;
use crate::sink_settings::{SinkSettings, written_fields};
use crate::store::Store;
use crate::writer::IcebergWriter;
use crate::{definition, file_directories, maintenance, migrate};

/// Makes sinks that write Iceberg tables.
#[derive(Default)]
pub struct IcebergSink {
    /// Credentials of buckets; those of the process when absent.
    environment: Option<S3Environment>,
}

impl IcebergSink {
    /// Uses these credentials, and not those of the process.
    pub fn with(environment: S3Environment) -> IcebergSink {
        IcebergSink { environment: Some(environment) }
    }
}

struct ConfiguredIcebergSink {
    settings: SinkSettings,
    environment: Option<S3Environment>,
}

impl SinkFactory for IcebergSink {
    fn kind(&self) -> &'static str {
        "iceberg_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        let settings = SinkSettings::read(settings);
        Some(Box::new(ConfiguredIcebergSink { settings, environment: self.environment.clone() }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { checks_restored_cut: true, adds_versions: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for ConfiguredIcebergSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.settings.check_input(settings, input);
        let key = self.settings.key(input);
        // Only the catalog knows whether the table is in a bucket.
        Some(SinkProperties {
            takes: needed_changes(input, key),
            takes_store_keys: true,
            partition_by: (!key.is_empty()).then(|| key.to_vec()),
            ..SinkProperties::default()
        })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.by_key_groups())
    }

    async fn preflight(self: Box<Self>, input: &Schema) -> Result<Vec<String>> {
        let settings = self.settings;
        let (key, input) = (settings.key(input), written_fields(input));
        let catalog = Catalog::connect(&settings.access).await?;
        let mut risks = Vec::new();
        let table = catalog.load().await?;
        if key.is_empty() {
            definition::check_appends(table.as_ref(), &settings)?;
        }
        let name = &settings.access.name;
        let Some(table) = table else {
            migrate::check_creation(&settings.access).await?;
            for property in DIRECTORY_KEYS {
                if property == METADATA_PATH_KEY && settings.has_unused_metadata_path() {
                    risks.push(format!("{property}: {UNUSED_METADATA_PATH}"));
                    continue;
                }
                let asked = settings.properties.get(property).map(String::as_str);
                let cloud = Cloud::of(&settings.access.uri).filter(|cloud| *cloud != Cloud::S3);
                risks.extend(directory_risk(name, property, asked, cloud));
            }
            return Ok(risks);
        };
        let cloud = Cloud::of(table.metadata.location());
        for property in DIRECTORY_KEYS {
            risks.extend(directory_risk(name, property, table.property(property), cloud));
        }
        Store::open(&table, &settings.access.s3, self.environment.as_ref()).await?;
        let added = definition::new_columns(&table, &settings, &input)?;
        risks.extend(definition::risks(&table, &input, &added));
        risks.extend(definition::differences(&table, &settings, key));
        risks.extend(maintenance::risk(&table));
        Ok(risks)
    }

    async fn settings_at_submission(self: Box<Self>, _given: &SettingsMap) -> Result<SettingsMap> {
        let settings = self.settings;
        let mut added = SettingsMap::new();
        // All workers must write to one catalog, whatever their own regions.
        if let Some(signed) = settings.access.signed.as_ref().filter(|signed| signed.lacks_region) {
            added.insert(crate::aws::REGION.to_owned(), Value::from(signed.signing.region()));
        }
        let table = Catalog::connect(&settings.access).await?.load().await?;
        // The plan must know the key, to send each to one subtask.
        let asks = definition::is_on(table.as_ref().and_then(|table| table.property(UPSERTS_KEY)));
        if settings.upserts.is_none() && (asks || !settings.primary_key.is_empty()) {
            added.insert("upsert_enabled".to_owned(), Value::Bool(true));
        }
        let key = table.as_ref().map(definition::identifiers).unwrap_or_default();
        if settings.upserts.unwrap_or(asks) && settings.primary_key.is_empty() && !key.is_empty() {
            added.insert("primary_key".to_owned(), texts(key));
        }
        Ok(added)
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(&self.settings, primary, step, self.environment.as_ref()).await
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let mut settings = self.settings;
        // Appends create only optional columns, because other jobs may write nulls to the table.
        settings.primary_key = settings.key(&context.input).to_vec();
        let catalog = Catalog::connect(&settings.access).await?;
        if let Some(id) = target::saved_id(&context.restored, &catalog.table_url())
            && !settings.ignores_rollbacks
            && catalog.load().await?.is_none_or(|table| table.metadata.uuid().to_string() != id)
        {
            return Err(target::replaced(&settings.access.name.to_string()));
        }
        let table = definition::establish(&catalog, &settings, &written_fields(&context.input)).await?;
        let store = Store::open(&table, &settings.access.s3, self.environment.as_ref()).await?;
        let key = settings.key(&context.input);
        if key.is_empty() {
            definition::check_appends(Some(&table), &settings)?;
        }
        let directory = file_directories::of_data(&table, &store, |text| context.gauges.warn(IO, text)).await;
        IcebergWriter::open(catalog, table, store, directory, key, &context)
    }

    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        let key = self.settings.key(input).to_vec();
        (!key.is_empty()).then(|| KeyedTarget::read_as_written(key, SOURCE.name, given, input.fields()))
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(IcebergCommitter::new(self.settings, context, self.environment)))
    }
}
