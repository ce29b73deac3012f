//! The sink `live`, which holds the newest row of each key for people to look at, and the service by which a
//! gateway reads it. `agent` adds the sink to the connectors of its worker, and serves it at the data
//! address.
//!
//! The sink only overwrites rows in a bounded table. Readers look at that table, so none of them can hold the
//! job up (`docs/internals/design/gateway.md`).

mod service;
mod settings;
mod table;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use arrow_schema::Schema;
use async_trait::async_trait;
use parking_lot::Mutex;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::{
    BadRecord, BufferShare, Gauges, OperatorError, PreparedOutput, Result, Sink, SinkContext, SinkCut,
    SinkFactory, SinkWriter,
};
use weir_core::{Batch, Clock, Settings, SinkInput, metric};

pub use self::settings::CONNECTOR;
use self::settings::LiveSettings;
use self::table::LiveTable;

/// Most bytes of one subtask's table, unless an eighth of the worker's memory for state is less.
const TABLE_BYTES_MAX: usize = 256 << 20;

/// The job, the uid of a sink, and the index of its subtask.
type SubtaskName = (String, String, u32);

/// Creates live sinks, and knows their tables. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct LiveSink {
    tables: Arc<Mutex<BTreeMap<SubtaskName, Weak<Mutex<LiveTable>>>>>,
}

impl SinkFactory for LiveSink {
    fn kind(&self) -> &'static str {
        weir_proto::LIVE_SINK
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(self.clone()))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for LiveSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let LiveSettings { key_names: key, has_other_key, .. } = LiveSettings::read(settings, input)?;
        Some(match key.is_empty() {
            // Without a key, a retraction must be the row that it takes back.
            true => SinkProperties {
                parallelism_max: Some(1),
                takes: SinkInput::FullChanges,
                ..Default::default()
            },
            false => {
                let takes = if has_other_key { SinkInput::FullChanges } else { SinkInput::AnyChanges };
                SinkProperties { partition_by: Some(key), takes, ..Default::default() }
            }
        })
    }

    /// With another key, any subtask may own a saved row.
    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        division.has_same_settings.then(|| division.by_key_groups())
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let settings =
            LiveSettings::read(&Settings::new(context.uid.as_str(), &context.settings), &context.input)
                .ok_or_else(|| {
                    OperatorError::internal("the settings of a live sink were accepted and cannot be read")
                })?;
        let mut table =
            LiveTable::new(settings, &context.input, TABLE_BYTES_MAX.min(context.memory.limit() / 8))?;
        let saved = context.restored.iter().flat_map(|state| &state.tables);
        for rows in saved.flat_map(|table| &table.batches) {
            table.restore(rows, context.key_groups, context.key_group_count)?;
        }
        let mut memory = context.memory.buffer();
        memory.set(table.bytes());
        let table = Arc::new(Mutex::new(table));
        let mut tables = self.tables.lock();
        tables.retain(|_, table| table.strong_count() > 0);
        tables.insert((context.job.to_string(), context.uid.0, context.subtask.0), Arc::downgrade(&table));
        Ok(Box::new(LiveWriter { table, memory, gauges: context.gauges, clock: context.clock }))
    }

    async fn retire(self: Box<Self>, _primary: &PrimarySink, _step: Step) -> Result<Outlook> {
        Ok(Outlook::local())
    }
}

struct LiveWriter {
    table: Arc<Mutex<LiveTable>>,
    memory: BufferShare,
    gauges: Gauges,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl SinkWriter for LiveWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let mut table = self.table.lock();
        table.write(&batch, self.clock.wall_unix_us())?;
        self.memory.set(table.bytes());
        self.gauges.set(metric::LIVE_ROWS_EVICTED, &[], table.evicted_count() as f64);
        if table.rows_without_fix() > 0 {
            self.gauges.set(metric::ROWS_WITHOUT_FIX, &[], table.rows_without_fix() as f64);
        }
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput {
            tables: self.table.lock().save()?.into_iter().collect(),
            ..PreparedOutput::default()
        })
    }

    async fn abort(&mut self) {}
}
