//! The source `elasticsearch_keys`, by which a rebuild finds the documents that it has to delete.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use async_trait::async_trait;
use serde_json::{Value as Json, json};
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::{
    OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split, SystemClock,
};
use weir_connector_kit::target_keys::{self, KeyPages, Page};
use weir_core::Settings;

use crate::client::{Client, UNAVAILABLE, refused};
use crate::item::Answer;
use crate::settings::SinkSettings;

/// Its kind.
pub const KEYS: &str = "elasticsearch_keys";
const PAGE_DOCUMENTS: usize = 5000;
/// How long the server keeps a scroll between two pages.
const KEEP_ALIVE: &str = "2m";

/// Makes sources that read the keys of an index.
#[derive(Clone, Copy, Debug, Default)]
pub struct ElasticsearchKeys;

struct IndexKeys {
    settings: SinkSettings,
    schema: SchemaRef,
}

impl SourceFactory for ElasticsearchKeys {
    fn kind(&self) -> &'static str {
        KEYS
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        let sink = SinkSettings::read(settings);
        Some(Box::new(IndexKeys { settings: sink, schema: target_keys::read_schema(settings)? }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        crate::sink::places(settings)
    }
}

#[async_trait]
impl Source for IndexKeys {
    fn describe(&self) -> SourceProperties {
        target_keys::properties(&self.schema)
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        let SinkSettings { address, index, .. } = &self.settings;
        let client = Client::open(address, Arc::new(SystemClock::default())).await?;
        let tried = client.get(&[index, "_search"], "size=0&ignore_unavailable=true").await;
        tried.map_err(|answer| unread(index, &answer))?;
        refresh(&client, index).await?;
        Ok(target_keys::splits())
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let client = Client::open(&self.settings.address, Arc::clone(&context.clock)).await?;
        let names = self.schema.fields().iter().map(|field| field.name().clone()).collect();
        let scroll = Scroll { client, index: self.settings.index, names, id: None };
        Ok(target_keys::reader(scroll, self.schema, context))
    }
}

fn unread(index: &str, Answer { status, error, .. }: &Answer) -> OperatorError {
    let message = format!("the keys of the index {index} cannot be read ({error})");
    match status {
        401 | 403 => refused(format!("{message}: let the user read it")),
        _ => OperatorError::external(UNAVAILABLE, message),
    }
}

/// Makes searches find all documents. No wait can replace that: an index may refresh itself seldom, or never.
async fn refresh(client: &Client, index: &str) -> Result<()> {
    let failure = format!("the index {index} cannot be refreshed");
    match client.post::<Json>(&[index, "_refresh"], "ignore_unavailable=true", Vec::new()).await {
        Ok(answer) if !has_failed_shard(&answer) => Ok(()),
        Ok(_) => Err(OperatorError::external(UNAVAILABLE, format!("{failure}: a shard has failed"))),
        Err(Answer { status: 400..429, error, .. }) => Err(refused(format!(
            "{failure} ({error}), so its newest documents would be missed: give the user the privilege \
             'maintenance', or leave old documents there with --keep-rows"
        ))),
        Err(answer) => Err(unread(index, &answer)),
    }
}

fn has_failed_shard(answer: &Json) -> bool {
    answer["_shards"]["failed"].as_u64().is_some_and(|count| count > 0)
}

struct Scroll {
    client: Client,
    index: String,
    names: Vec<String>,
    /// `None` before the first page.
    id: Option<Json>,
}

impl Scroll {
    async fn ask(&self) -> Result<Json, Answer> {
        let Scroll { client, index, names, id } = self;
        if let Some(id) = id {
            let body = json!({"scroll": KEEP_ALIVE, "scroll_id": id});
            return client.post(&["_search", "scroll"], "", body.to_string().into()).await;
        }
        let query = format!("scroll={KEEP_ALIVE}&ignore_unavailable=true&allow_partial_search_results=false");
        let body = json!({"size": PAGE_DOCUMENTS, "sort": ["_doc"], "_source": names});
        client.post(&[index, "_search"], &query, body.to_string().into()).await
    }
}

#[async_trait]
impl KeyPages for Scroll {
    const BAD_RECORD: &'static str = crate::writer::BAD_RECORD;

    async fn next_page(&mut self) -> Result<Option<Page>> {
        if self.id.is_none() {
            refresh(&self.client, &self.index).await?;
        }
        let mut answer = self.ask().await.map_err(|answer| unread(&self.index, &answer))?;
        if has_failed_shard(&answer) {
            let message = format!("the keys of the index {} cannot be read: a shard has failed", self.index);
            return Err(OperatorError::external(UNAVAILABLE, message));
        }
        self.id = answer.get_mut("_scroll_id").map(Json::take);
        let text = |value: &Json| match value {
            Json::Null => None,
            Json::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        };
        let key = |hit: &Json| self.names.iter().map(|name| text(&hit["_source"][name])).collect();
        let page: Page = answer["hits"]["hits"].as_array().into_iter().flatten().map(key).collect();
        Ok(Some(page).filter(|page| !page.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use weir_testkit::{TestSink, TestSource};

    use super::*;
    use crate::mock::Mock;
    use crate::tests::{assert_says, settings};

    #[tokio::test]
    async fn user_who_may_not_refresh_is_refused_beforehand() {
        let mock = Mock::start().await;
        let input = weir_testkit::schema("id STRING");
        let target = crate::ElasticsearchSink.keyed_target(&settings(&mock.url, "key=id"), &input);
        let reading = target.expect("it is keyed").reading.expect("it can be read").settings;
        let checked = ElasticsearchKeys.configured(&reading).check_input().await;
        assert_says(checked.unwrap_err(), "the privilege 'maintenance'");
    }
}
