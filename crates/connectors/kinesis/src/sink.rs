//! The sink `kinesis_sink`: each row a record, at least once. A checkpoint waits until all have arrived.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use async_trait::async_trait;
use serde::de::IgnoredAny;
use serde_json::json;
use weir_aws::ErrorKind;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::places::Places;
use weir_connector_api::text::{TextColumn, TimeStyle, can_write};
use weir_connector_api::{
    BackgroundDelivery, BadRecord, OperatorError, PreparedOutput, Result, SettingsMap, Sink, SinkContext,
    SinkCut, SinkFactory, SinkWriter, SystemClock,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::key_hash::is_key_type;
use weir_core::settings::nearest;
use weir_core::{Batch, ChangeKind, Settings, SinkInput};
use weir_formats::messages::{EncodeMessages, RecordPart, WriteFormat};

use crate::courier::{Courier, Outgoing, Policy, look};
use crate::options::SINK;
use crate::page::BAD_RECORD;
use crate::stream::{Address, Stream, places};

/// **Units**: UTF-16 code units, as Flink cuts keys.
const KEY_LENGTH_MAX: usize = 256;

struct SinkSettings {
    address: Address,
    format: WriteFormat,
    key: Vec<String>,
    delimiter: String,
    is_fixed: bool,
    policy: Policy,
}

impl SinkSettings {
    fn read(settings: &Settings<'_>) -> Option<SinkSettings> {
        let (own, address) = (SINK.on(settings), Address::read(settings));
        let name = address.as_ref().map_or("", |address| &address.name);
        let format = WriteFormat::read(settings, name, RecordPart::Value);
        let has_changes = format.as_ref().is_some_and(WriteFormat::has_changes);
        let (key, partitioner) = (own.value::<Vec<String>>("key"), own.get::<&str>("partitioner"));
        if partitioner.is_some() && !key.is_empty() {
            settings.problem("partitioner", "columns give the partition key already: leave it out");
        }
        let is_fixed = partitioner.map_or(has_changes, |word| word == "fixed");
        let policy = Policy {
            is_ordered: own.value::<bool>("ordered") && (is_fixed || !key.is_empty()),
            fails_on_error: own.value("fail_on_error"),
            request_records: own.value("batch_records"),
            request_bytes: own.value("batch_bytes"),
            requests: own.value("max_in_flight"),
            buffered_records: own.value("max_buffered"),
        };
        if has_changes && !policy.is_ordered {
            settings.problem(
                "format",
                "changes must stay in order: leave out 'ordered' and the random partitioner",
            );
        }
        let delimiter = own.value("key_delimiter");
        Some(SinkSettings { address: address?, format: format?, key, delimiter, is_fixed, policy })
    }

    /// The columns of the values. A raw value may have its key beside it.
    fn values(&self, input: &Schema) -> Schema {
        let mut fields = input.fields().to_vec();
        fields.retain(|field| field.name() != CHANGE_COLUMN);
        if self.format == WriteFormat::Raw && fields.len() > 1 {
            fields.retain(|field| !self.key.contains(field.name()));
        }
        Schema::new(fields)
    }
}

/// Makes sinks that write to Kinesis.
#[derive(Clone, Copy, Debug, Default)]
pub struct KinesisSink;

impl SinkFactory for KinesisSink {
    fn kind(&self) -> &'static str {
        SINK.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(SinkSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for SinkSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        self.format
            .refusals(&self.values(input))
            .into_iter()
            .for_each(|reason| settings.problem("format", reason));
        self.format.spelling().into_iter().for_each(|spelling| spelling.check(settings, input));
        for name in &self.key {
            match input.field_with_name(name).map(|field| field.data_type()) {
                Ok(of) if is_key_type(of) && can_write(of) => {}
                Ok(_) => settings.problem("key", format!("'{name}' cannot be a key: cast it to STRING")),
                Err(_) => {
                    let near = nearest(name, input.fields().iter().map(|field| field.name().as_str()));
                    settings.problem_near("key", format!("there is no column '{name}'"), near);
                }
            }
        }
        let (has_changes, has_key) = (self.format.has_changes(), !self.key.is_empty());
        Some(SinkProperties {
            parallelism_max: (has_changes && !has_key).then_some(1),
            takes: if has_changes { SinkInput::FullChanges } else { SinkInput::NewRows },
            partition_by: (self.policy.is_ordered && has_key).then(|| self.key.clone()),
            ..SinkProperties::default()
        })
    }

    async fn settings_at_submission(self: Box<Self>, _given: &SettingsMap) -> Result<SettingsMap> {
        Ok(self.address.access.settings_at_submission())
    }

    async fn preflight(self: Box<Self>, _input: &Schema) -> Result<Vec<String>> {
        let stream = Stream::new(&self.address, Arc::new(SystemClock::default()))?;
        look(&stream, self.policy).await?;
        // A request without records is refused either way, and the reason may be a missing right.
        match stream.call::<IgnoredAny>("PutRecords", json!({"Records": []}), Duration::ZERO).await {
            Err(error) if error.kind == ErrorKind::Denied => Err(stream.address.failed(&error)),
            _ => Ok(Vec::new()),
        }
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let stream = Arc::new(Stream::new(&self.address, Arc::clone(&context.clock))?);
        let values = Arc::new(self.values(&context.input));
        Ok(Box::new(Writer {
            encoder: self.format.encoder(&values).await?,
            record_bytes_max: look(&stream, self.policy).await?.record_bytes_max(),
            courier: Courier::start(Arc::clone(&stream), self.policy, &context),
            subtask: context.subtask.0,
            serial: context.clock.wall_unix_us(),
            settings: *self,
            stream,
            values,
        }))
    }
}

struct Writer {
    settings: SinkSettings,
    stream: Arc<Stream>,
    values: SchemaRef,
    encoder: Box<dyn EncodeMessages>,
    record_bytes_max: usize,
    courier: Courier,
    subtask: u32,
    /// Kinesis hashes keys, so a counter spreads records as chance would.
    serial: i64,
}

impl Writer {
    fn key(&mut self, columns: &[TextColumn], row: usize) -> String {
        if columns.is_empty() {
            self.serial += 1;
            let Writer { subtask, serial, .. } = *self;
            return if self.settings.is_fixed {
                subtask.to_string()
            } else {
                format!("{subtask}-{serial:x}")
            };
        }
        let mut text = Vec::new();
        for column in columns {
            match column.is_null(row) {
                true => text.extend_from_slice(b"null"),
                false => column.write(row, TimeStyle::Rfc3339, &mut text),
            }
            text.extend_from_slice(self.settings.delimiter.as_bytes());
        }
        text.truncate(text.len() - self.settings.delimiter.len());
        let mut length = 0;
        let fits = |letter: &char| {
            length += letter.len_utf16();
            length <= KEY_LENGTH_MAX
        };
        // Kinesis refuses an empty key, and with it the whole request.
        if text.is_empty() {
            " ".to_owned()
        } else {
            String::from_utf8_lossy(&text).chars().take_while(fits).collect()
        }
    }

    /// The records, each with its row. Rows that the format has no form for are added to `bad`.
    fn encode(&mut self, batch: &Batch, bad: &mut Vec<BadRecord>) -> Result<Vec<(usize, Outgoing)>> {
        let column = |name: &String| &batch.records[name.as_str()];
        let columns = self.values.fields().iter().map(|field| Arc::clone(column(field.name()))).collect();
        let rows = RecordBatch::try_new(Arc::clone(&self.values), columns)?;
        let keys =
            self.settings.key.iter().map(column).map(TextColumn::new).collect::<Result<Vec<_>, _>>()?;
        let (messages, changes) = (self.encoder.messages(&rows)?, batch.changes());
        let (values, refused) = messages.split(&rows, BAD_RECORD)?;
        bad.extend(refused.into_iter().map(|(row, record)| record.made_of(batch.source_record(row))));
        let record = |(row, plain): (usize, &[u8])| {
            let (kind, mut value) = (changes.and_then(|of| ChangeKind::from_i8(of.value(row))), Vec::new());
            match self.settings.format.has_changes() {
                true => {
                    self.settings.format.write_event(kind.unwrap_or(ChangeKind::Insert), plain, &mut value)
                }
                false => value.extend_from_slice(plain),
            }
            (row, Outgoing { key: self.key(&keys, row), value })
        };
        Ok((0..batch.num_rows())
            .filter(|row| !messages.refused.contains_key(row))
            .zip(values)
            .map(record)
            .collect())
    }
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let mut bad = Vec::new();
        let mut records = self.encode(&batch, &mut bad)?;
        if records.iter().any(|(_, record)| record.bytes() > self.record_bytes_max) {
            // It may have been raised.
            self.record_bytes_max = look(&self.stream, self.settings.policy).await?.record_bytes_max();
        }
        let (name, most) = (&self.stream.address.name, self.record_bytes_max);
        for (row, record) in records.extract_if(.., |(_, record)| record.bytes() > most) {
            let reason = format!(
                "the record has {} bytes with its key, and '{name}' takes {most}: raise its maximum \
                 record size",
                record.bytes()
            );
            // Without this half of an update, readers would delete the row.
            if batch.changes().is_some() {
                return Err(OperatorError::user(
                    BAD_RECORD,
                    format!("a change cannot be left out, but {reason}"),
                ));
            }
            bad.push(BadRecord::of_row((BAD_RECORD, reason), Some(&record.value), batch.source_record(row)));
        }
        self.courier.send(records.into_iter().map(|(_, record)| record).collect()).await?;
        Ok(bad)
    }

    async fn flush(&mut self) -> Result<()> {
        self.courier.check().await
    }

    fn idle_flush_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(1))
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        Some(&mut self.courier)
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        self.courier.settled().await.map(|()| PreparedOutput::default())
    }

    async fn abort(&mut self) {
        self.courier.stop();
    }
}
