//! The source `dynamodb_keys`, by which a rebuild finds the items that it has to delete.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use async_trait::async_trait;
use serde_json::{Map, Value as Json, json};
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::{CommitControl, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_connector_kit::target_keys::{self, KeyPages, Page};
use weir_core::Settings;

use crate::publish::DELETED;
use crate::sink::{SinkSettings, link_at_submission, places};
use crate::table::{Link, parse};

/// Its kind.
pub const KEYS: &str = "dynamodb_keys";
const PAGE_ITEMS: usize = if cfg!(test) { 2 } else { 10_000 };

/// Makes sources that read the keys of a table.
#[derive(Clone, Copy, Debug, Default)]
pub struct DynamoDbKeys;

struct TableKeys {
    settings: SinkSettings,
    schema: SchemaRef,
}

impl SourceFactory for DynamoDbKeys {
    fn kind(&self) -> &'static str {
        KEYS
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        let schema = target_keys::read_schema(settings);
        Some(Box::new(TableKeys { settings: SinkSettings::read(settings)?, schema: schema? }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }
}

#[async_trait]
impl Source for TableKeys {
    fn describe(&self) -> SourceProperties {
        target_keys::properties(&self.schema)
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        // Its sink may lack the right to scan.
        Scan::new(link_at_submission(self.settings)?, &self.schema, 1).next_page().await?;
        Ok(target_keys::splits())
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let link = Link::new(self.settings, Arc::clone(&context.clock))?;
        Ok(target_keys::reader(Scan::new(link, &self.schema, PAGE_ITEMS), self.schema, context))
    }
}

struct Scan {
    link: Link,
    names: Vec<String>,
    /// `None` after the last page.
    request: Option<Json>,
}

impl Scan {
    fn new(link: Link, key: &SchemaRef, page_items: usize) -> Scan {
        let names = Vec::from_iter(key.fields().iter().map(|field| field.name().clone()));
        let read = names.iter().map(String::as_str).chain([DELETED]).enumerate();
        let aliases: Map<String, Json> =
            read.map(|(index, name)| (format!("#a{index}"), name.into())).collect();
        let request = json!({
            "TableName": link.settings.table,
            "ConsistentRead": true,
            "Limit": page_items,
            "ProjectionExpression": Vec::from_iter(aliases.keys().map(String::as_str)).join(", "),
            "ExpressionAttributeNames": aliases,
        });
        Scan { link, names, request: Some(request) }
    }
}

#[async_trait]
impl KeyPages for Scan {
    const BAD_RECORD: &'static str = crate::writer::BAD_RECORD;

    async fn next_page(&mut self) -> Result<Option<Page>> {
        let Some(request) = &mut self.request else { return Ok(None) };
        let answer = self.link.ask("Scan", request.to_string(), &CommitControl::default()).await?;
        let answer: Json = parse(&answer.map_err(|error| self.link.failure(error))?)?;
        match &answer["LastEvaluatedKey"] {
            Json::Null => self.request = None,
            last => request["ExclusiveStartKey"] = last.clone(),
        }
        let text = |value: &Json| value["S"].as_str().or(value["N"].as_str()).map(str::to_owned);
        let items = answer["Items"].as_array().into_iter().flatten().filter(|item| item[DELETED].is_null());
        Ok(Some(items.map(|item| self.names.iter().map(|name| text(&item[name])).collect()).collect()))
    }
}
