//! The sink `redis_sink`: commands for each row, by template. Everything but counters is written at once and
//! may be written again; counters are published with each checkpoint.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `url` | `redis://host:port/database`, `rediss://` for TLS, `unix:///path?db=0` | required |
//! | `user`, `password` | the password is a reference, `${env:NAME}` or `${file:PATH}` | none |
//! | `certificate` | file with the certificate that signed that of the server | those of the system |
//! | `commands` | templates (`command`) | required |
//! | `pipeline` | rows that Redis writes in one step | 500 |
//! | `timeout` | longest wait for a connection or an answer; the sink then tries again | 5 s |

use std::collections::BTreeMap;

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_core::{Settings, Value};
use weir_operator_api::connector::SinkProperties;
use weir_operator_api::division::{Division, Shares};
use weir_operator_api::places::Places;
use weir_operator_api::promotion::{Outlook, PrimarySink, Step};
use weir_operator_api::{CommitContext, Result, SinkCommitter, SinkContext, SinkFactory, SinkWriter};

use crate::counters::CounterWriter;
use crate::publish::{CounterCommitter, NothingToPublish};
use crate::sink_settings::{ConnectionSettings, SinkSettings, counts};
use crate::writer::RedisWriter;

/// Makes sinks that write to Redis.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedisSink;

#[async_trait]
impl SinkFactory for RedisSink {
    fn kind(&self) -> &'static str {
        "redis_sink"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let read = SinkSettings::read(settings, input)?;
        let takes = read.check_input(settings, input);
        let parallelism_max = read.counts().then_some(1);
        Some(SinkProperties { parallelism_max, takes, ..SinkProperties::default() })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(crate::writer::divide(division))
    }

    async fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let settings = SinkSettings::of_checked(&context.settings, &context.input)?;
        Ok(match settings.counts() {
            true => Box::new(CounterWriter::open(settings, &context).await?),
            false => Box::new(RedisWriter::open(settings, &context).await?),
        })
    }

    async fn retire(&self, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        crate::retire::retire(primary, step).await
    }

    /// Counters have one subtask, which adds up millions of rows per second.
    fn slots(&self, settings: &BTreeMap<String, Value>) -> Option<u32> {
        counts(settings).then_some(1)
    }

    async fn committer(&self, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        if context.slot.is_none() {
            return Ok(Box::new(NothingToPublish));
        }
        let ConnectionSettings { address, pipeline } = ConnectionSettings::of_checked(&context.settings);
        Ok(Box::new(CounterCommitter::new(context, address, pipeline)))
    }
}
