//! The sink `redis_sink`: commands for each row, by template. Everything but counters is written at once and
//! may be written again; counters are published with each checkpoint.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `url` | `redis://host:port/database`, `rediss://` for TLS, `unix:///path?db=0` | required |
//! | `user`, `password` | the password is a reference, `${env:NAME}` or `${file:PATH}` | none |
//! | `certificate` | file with the certificate that signed that of the server | those of the system |
//! | `commands` | templates (`command`) | required |
//! | `order` | `event_time` or `arrival`: which row of an entry wins | `event_time` |
//! | `pipeline` | rows that Redis writes in one step | 500 |
//! | `timeout` | longest wait for a connection or an answer; the sink then tries again | 5 s |

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::{
    CommitContext, Result, SettingsMap, Sink, SinkCommitter, SinkContext, SinkFactory, SinkWriter, checked,
};
use weir_core::{Changes, RowKeys, Settings, SinkInput};

use crate::counters::CounterWriter;
use crate::publish::{CounterCommitter, NothingToPublish};
use crate::sink_settings::UnboundSettings;
use crate::writer::RedisWriter;

/// Makes sinks that write to Redis.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedisSink;

impl SinkFactory for RedisSink {
    fn kind(&self) -> &'static str {
        "redis_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(UnboundSettings::read(settings)))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }
}

#[async_trait]
impl Sink for UnboundSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let read = self.bind(settings, input)?;
        let takes = read.check_input(settings, input);
        let parallelism_max = read.counts().then_some(1);
        Some(SinkProperties { parallelism_max, takes, ..SinkProperties::default() })
    }

    /// Counters have one subtask, which adds up millions of rows per second.
    fn slots(&self) -> Option<u32> {
        self.counts().then_some(1)
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(crate::writer::divide(division))
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let settings = checked(&context.settings, |problems| self.bind(problems, &context.input))?;
        Ok(match settings.counts() {
            true => Box::new(CounterWriter::open(settings, &context).await?),
            false => Box::new(RedisWriter::open(settings, &context).await?),
        })
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(*self, primary, step).await
    }

    /// Rows that expire are not written again: they would live for a second time.
    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        let settings = Settings::new("", given);
        let takes = self.bind(&settings, input)?.check_input(&settings, input);
        let SinkInput::NewestRows { place, state_ttl: None } = takes else { return None };
        let key = Changes::of(input).keys().and_then(RowKeys::first).map_or(place, <[String]>::to_vec);
        Some(KeyedTarget {
            key,
            reading: Err("Weir cannot tell which keys in Redis are the sink's".to_owned()),
        })
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        if context.slot.is_none() {
            return Ok(Box::new(NothingToPublish));
        }
        Ok(Box::new(CounterCommitter::new(context, self.address, self.pipeline)))
    }
}
