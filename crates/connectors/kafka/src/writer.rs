//! Makes records of the rows of a subtask. Exactly once they are written ahead; otherwise they are sent.

use std::sync::Arc;

use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::{Schema, SchemaRef};
use async_trait::async_trait;
use weir_connector_api::{
    BackgroundDelivery, BadRecord, BufferShare, OperatorError, OutputPiece, PreparedItem, PreparedOutput,
    Result, SinkContext, SinkCut, SinkWriter,
};
use weir_connector_kit::change_buffer::{ChangeBuffer, ChangeWriter, Refusal, TargetKind};
use weir_connector_kit::split_updates::SplitUpdates;
use weir_core::Batch;
use weir_core::batch::{CHANGE_COLUMN, ChangeKind};
use weir_core::key_hash::hash_columns;
use weir_formats::messages::{EncodeMessages, Messages};
use weir_formats::{Encode, json};

use crate::at_once::AtOnce;
use crate::client::UNREACHABLE;
use crate::keys::KeyEncoder;
use crate::limits::{NO_RECORD, TIME_MIN_MS, TopicLimits};
use crate::memory::piece_bytes;
use crate::partition_count::{self, PartitionCount};
use crate::preflight;
use crate::publish::description;
use crate::records::{self, HEAD_BYTES, OutputRecord, partition_of};
use crate::sender::blocking;
use crate::sink_settings::{Delivery, SinkSettings};
use crate::withheld::WithheldDeletions;

/// Records without key go on to the next partition after so many bytes, and after each batch. So a burst of
/// `sender` fills the requests to several partitions.
const RUN_BYTES: usize = 128 << 10;

/// Rows as keys and values.
struct RowEncoder {
    schema: SchemaRef,
    visible: Vec<usize>,
    values: Box<dyn EncodeMessages>,
    keys: KeyEncoder,
}

impl RowEncoder {
    async fn new(input: &SchemaRef, settings: &SinkSettings) -> Result<RowEncoder> {
        let visible = settings.value_columns(input);
        let keys = KeyEncoder::new(input, &settings.key, settings.key_format.as_ref()).await?;
        // Without the metadata of the stream, which no encoder knows.
        let schema: SchemaRef = Arc::new(Schema::new(input.project(&visible)?.fields().clone()));
        let values = settings.format.encoder(&schema).await?;
        Ok(RowEncoder { values, schema, visible, keys })
    }

    /// One value per row.
    fn values(&mut self, records: &RecordBatch) -> Result<Messages> {
        self.values.messages(&selected((&self.schema, &self.visible), records)?)
    }
}

/// A row that makes no value, as JSON.
fn as_json(records: &RecordBatch, row: usize) -> Result<Vec<u8>> {
    let columns = records.schema_ref().fields().iter().enumerate();
    let shown = columns.filter(|(_, field)| field.name() != CHANGE_COLUMN).map(|(index, _)| index);
    let (row, mut line) = (records.slice(row, 1).project(&shown.collect::<Vec<_>>())?, Vec::new());
    json::Encoder::new(row.schema_ref()).rows(&row, &mut line)?;
    Ok(line)
}

fn selected((schema, columns): (&SchemaRef, &[usize]), records: &RecordBatch) -> Result<RecordBatch> {
    let columns = columns.iter().map(|index| Arc::clone(records.column(*index))).collect();
    // All columns may be in the key.
    let options = RecordBatchOptions::new().with_row_count(Some(records.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
}

/// Writes the rows of one subtask.
pub struct KafkaWriter {
    context: SinkContext,
    /// Whether the topic refuses records without a key, and with them their checkpoint.
    needs_key: bool,
    limits: TopicLimits,
    /// Whether the brokers have answered the question for `limits`, if only with a refusal.
    is_answered: bool,
    settings: SinkSettings,
    rows: RowEncoder,
    partitions: PartitionCount,
    /// For the batch at hand.
    partition_count: i32,
    /// The partition of the next records without key.
    next_partition: i32,
    /// Records that are not in the write-ahead log yet.
    buffer: Vec<u8>,
    /// The memory of `buffer` and `withheld`.
    memory: BufferShare,
    pieces: Vec<Arc<dyn OutputPiece>>,
    /// Sends at once; `None` when records are written ahead.
    at_once: Option<AtOnce>,
    /// Within a batch: a piece with the deletion of the row before, if the next row of its key decides on it.
    deletion: Vec<u8>,
    withheld: WithheldDeletions,
}

impl KafkaWriter {
    pub async fn open(settings: SinkSettings, context: SinkContext) -> Result<KafkaWriter> {
        // A topic that stays missing is an error now, and not at the first checkpoint.
        let is_first = context.token.attempt.0 <= 1 || context.restored.is_empty();
        let partition_count = partition_count::at_start(&settings, is_first).await?;
        let answered = preflight::answered_limits(&settings).await;
        let limits = answered.unwrap_or_default();
        let at_once = match settings.delivery {
            Delivery::ExactlyOnce => None,
            Delivery::AtLeastOnce => {
                let (settings, memory) = (settings.clone(), Arc::clone(&context.memory));
                Some(blocking(move || AtOnce::new(&settings, limits, &memory)).await?)
            }
        };
        let (producer, clock) = (at_once.as_ref().map(AtOnce::sender), Arc::clone(&context.clock));
        Ok(KafkaWriter {
            needs_key: settings.is_upsert || limits.is_compacted && !settings.key.is_empty(),
            limits,
            is_answered: answered.is_some(),
            rows: RowEncoder::new(&context.input, &settings).await?,
            memory: context.memory.buffer(),
            partitions: PartitionCount::new(partition_count, &settings, producer, clock),
            deletion: Vec::new(),
            withheld: WithheldDeletions::restore(&context, &settings.key)?,
            context,
            settings,
            partition_count,
            next_partition: 0,
            buffer: Vec::new(),
            pieces: Vec::new(),
            at_once,
        })
    }

    /// The writer as the engine takes it.
    pub fn buffered(self) -> Result<Box<dyn SinkWriter>> {
        Ok(ChangeBuffer::partitioned(&self.context, &self.settings.key, TargetKind::Log)?.before(self))
    }

    async fn write_ahead(&mut self) -> Result<()> {
        let records = std::mem::take(&mut self.buffer);
        self.pieces.push(self.context.log.append(records.into()).await?);
        // From now on the log counts the memory.
        self.memory.set(self.withheld.size_bytes);
        Ok(())
    }

    /// The partition of the next records without key.
    fn partition_of_next_run(&mut self) -> i32 {
        if self.settings.has_fixed_partitions {
            return self.context.subtask.0 as i32 % self.partition_count;
        }
        let partition = self.next_partition;
        self.next_partition = (partition + 1) % self.partition_count;
        partition
    }

    /// Makes room for so many bytes at once: growing copies the buffer.
    fn make_room(&mut self, bytes: usize) {
        // A stream that has filled a piece fills the next one too.
        if self.buffer.is_empty() && !self.pieces.is_empty() {
            self.buffer.reserve_exact(piece_bytes(self.context.memory.limit()) * 3 / 2);
        }
        self.buffer.reserve(bytes);
    }

    /// **Errors**: only a missing answer stands against the record, and the next attempt asks again.
    fn sure_refusal(&self, record: OutputRecord<'_>, now_ms: i64) -> Result<Option<(&'static str, String)>> {
        let refusal = self.refusal(&self.limits, record, now_ms);
        if refusal.is_none() || self.is_answered {
            return Ok(refusal);
        }
        self.refusal(&TopicLimits::WIDEST, record, now_ms).map(Some).ok_or_else(|| {
            let (topic, bytes, time_ms) = (&self.settings.topic, record.size_bytes(), record.time_ms);
            let message = format!(
                "the brokers have not answered whether '{topic}' takes a record of {bytes} bytes with the \
                 time {time_ms} ms; if they never do, filter such rows out, or for long ones set \
                 max_record_bytes ('weir.sink.max_record_bytes') 1024 below the topic's max.message.bytes"
            );
            OperatorError::external(UNREACHABLE, message)
        })
    }

    /// Adds the records of a batch to the buffer. Returns those that the topic would not take.
    fn add(&mut self, batch: &Batch) -> Result<Vec<Refusal>> {
        let encoded = self.rows.values(&batch.records)?;
        self.make_room(encoded.bytes.len() + batch.num_rows() * HEAD_BYTES);
        let all_keys = self.rows.keys.keys(&batch.records)?;
        let mut keys = all_keys.iter().peekable();
        let mut envelopes = self.settings.envelope.of(&batch.records)?;
        let mut values = encoded.iter();
        let (changes, now_ms) = (batch.changes(), self.context.clock.wall_unix_us() / 1000);
        let kind_of = |row| ChangeKind::from_i8(changes?.value(row));
        let has_changes = self.settings.format.has_changes();
        let (mut without_key, mut run_end) = (0, 0);
        let (mut bad, mut event) = (Vec::new(), Vec::new());
        for row in 0..batch.num_rows() {
            // Changes must stay in order.
            if self.buffer.len() >= run_end && !has_changes {
                without_key = self.partition_of_next_run();
                run_end = self.buffer.len() + RUN_BYTES;
            }
            let (plain, key) = (values.next().unwrap_or_default(), keys.next().flatten());
            let kind = kind_of(row).unwrap_or(ChangeKind::Insert);
            let (mut value, is_gone) = (plain, !kind.is_addition());
            let is_followed = key.is_some() && keys.peek() == Some(&key);
            if self.settings.is_upsert && is_followed && kind == ChangeKind::UpdateBefore {
                continue;
            }
            let mut time_ms = envelopes.time_ms(row);
            if has_changes {
                event.clear();
                self.settings.format.write_event(kind, value, &mut event);
                value = &event;
                // A topic may no longer take the time that the row had when it came.
                time_ms = time_ms.filter(|_| !is_gone);
            }
            let asked = envelopes.partition(row);
            let by_key = key.map_or(without_key, |key| partition_of(key, self.partition_count));
            let headers = envelopes.headers(row);
            let record = OutputRecord {
                partition: asked.map_or(by_key, |asked| i32::try_from(asked).unwrap_or(-1)),
                time_ms: time_ms.unwrap_or(batch.origin_us / 1000),
                key,
                value: (has_changes || !is_gone).then_some(value),
                headers: &headers,
            };
            let refused = encoded.refused.get(&row).filter(|_| !is_gone).or(all_keys.refusal(row));
            let refusal = match refused {
                Some(reason) => Some((NO_RECORD, reason.clone())),
                None => self.sure_refusal(record, now_ms)?,
            };
            let time_ms = time_ms.map_or(record.time_ms, |time| time.max(TIME_MIN_MS));
            let record = OutputRecord { time_ms, ..record };
            if !is_gone {
                self.settle_deletion(batch, row, plain, refusal.as_ref().map(|(_, reason)| reason.as_str()))?;
            } else if self.retract(record, plain, kind, is_followed, refusal.is_some())? {
                continue;
            }
            let Some(refusal) = refusal else {
                records::write(record, &mut self.buffer);
                continue;
            };
            let json = refused.map(|_| as_json(&batch.records, row)).transpose()?;
            let text = json.as_deref().map_or(value, <[u8]>::trim_ascii_end);
            let record = BadRecord::of_row(refusal, Some(text), batch.source_record(row));
            bad.push(Refusal { row, record });
        }
        Ok(bad)
    }

    fn write_deletion(&mut self) {
        records::append(&self.deletion, &mut self.buffer);
        self.deletion.clear();
    }

    /// Takes a `-U` or `-D` of `plain`. Returns whether it needs no dead letter.
    fn retract(
        &mut self,
        record: OutputRecord<'_>,
        plain: &[u8],
        kind: ChangeKind,
        is_followed: bool,
        is_refused: bool,
    ) -> Result<bool> {
        // Where each key has one row, a `-D` is a change by itself. Only joins update with it.
        let folds = is_followed && self.settings.is_upsert && !self.withheld.is_unique;
        match (folds, is_refused) {
            (true, true) => return Ok(true),
            (true, false) => self.deletion.clear(),
            (false, _) => self.write_deletion(),
        }
        let waits = folds || is_followed && kind == ChangeKind::UpdateBefore;
        let out = if waits { &mut self.deletion } else { &mut self.buffer };
        self.withheld.retract(record, plain, is_refused, out)
    }

    /// Decides on the deletion before a `+I` or `+U`. A refused update deletes nothing, and a new value makes
    /// a folded tombstone needless.
    fn settle_deletion(
        &mut self,
        batch: &Batch,
        row: usize,
        plain: &[u8],
        refusal: Option<&str>,
    ) -> Result<()> {
        // Most rows follow no deletion, and need not look for the column of changes.
        if self.deletion.is_empty() {
            return Ok(());
        }
        let Some(kinds) = batch.changes() else { return Ok(()) };
        // A sink of upserts keeps no record of a `-U`.
        let is_of_update = !self.settings.is_upsert && kinds.value(row - 1) == ChangeKind::UpdateBefore as i8;
        match (is_of_update, refusal) {
            (true, None) | (false, Some(_)) => self.write_deletion(),
            (true, Some(reason)) if self.settings.format.has_changes() => {
                let key_hash = self.key_hash(batch, row)?;
                if !self.withheld.withhold(&self.deletion, key_hash, plain)? {
                    // Without room for its deletion, the update is split.
                    self.write_deletion();
                    let mut split = SplitUpdates::new(&self.context);
                    split.passed_on(plain);
                    split.refused(plain, reason)?;
                }
            }
            _ => {}
        }
        self.deletion.clear();
        Ok(())
    }

    /// The hash by which a row has come to this subtask.
    fn key_hash(&self, batch: &Batch, row: usize) -> Result<u64> {
        let columns = self.settings.key.iter().filter_map(|name| batch.records.column_by_name(name));
        let mut hashes = Vec::new();
        hash_columns(&Vec::from_iter(columns.map(|column| column.slice(row, 1))), &mut hashes)?;
        Ok(hashes[0])
    }

    fn count_memory(&mut self) {
        self.memory.set(self.buffer.capacity() + self.withheld.size_bytes);
    }

    /// Why the brokers would not take a record, and with it its whole checkpoint. The tombstone of a row
    /// that was too long passes: the topic may still have a shorter version of it.
    fn refusal(
        &self,
        limits: &TopicLimits,
        record: OutputRecord<'_>,
        now_ms: i64,
    ) -> Option<(&'static str, String)> {
        let topic = &self.settings.topic;
        if let Some(refusal) = limits.refusal_of_size(&self.settings, record.size_bytes()) {
            return Some(refusal);
        }
        if self.needs_key && record.key.is_none() {
            let key = self.settings.key.join(", ");
            return Some((NO_RECORD, format!("the key ({key}) is null: it names the row to update")));
        }
        if !(0..self.partition_count).contains(&record.partition) {
            let count = self.partition_count;
            return Some((
                NO_RECORD,
                format!("'{topic}' has {count} partitions, and not the one of this row"),
            ));
        }
        // Other times are those of clocks, and a clock that has jumped must not make records bad.
        self.settings.envelope.timestamp.as_ref()?;
        limits.refusal_of_time(topic, record.time_ms, now_ms)
    }
}

#[async_trait]
impl ChangeWriter for KafkaWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        let named = self.settings.envelope.last_partition(&batch.records);
        self.partition_count = self.partitions.for_batch(named).await;
        let bad = self.add(&batch)?;
        if let Some(at_once) = &self.at_once {
            let records = std::mem::take(&mut self.buffer);
            at_once.send(records).await?;
        }
        self.count_memory();
        if self.buffer.len() >= piece_bytes(self.context.memory.limit()) {
            self.write_ahead().await?;
        }
        Ok(bad)
    }

    async fn flush(&mut self) -> Result<()> {
        let Some(at_once) = &self.at_once else { return Ok(()) };
        at_once.check().await
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        self.at_once.as_mut().map(|at_once| at_once as &mut dyn BackgroundDelivery)
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        let tables = self.withheld.save()?;
        self.flush().await?;
        if let Some(at_once) = &mut self.at_once {
            at_once.settled().await?;
            return Ok(PreparedOutput { tables, ..PreparedOutput::default() });
        }
        // The log counts only the bytes of a piece, and not the room that was reserved for it.
        self.buffer.shrink_to_fit();
        self.count_memory();
        if !self.buffer.is_empty() {
            self.write_ahead().await?;
        }
        let pieces = std::mem::take(&mut self.pieces);
        let item = PreparedItem { description: description(&self.settings.topic), pieces };
        let items = if item.pieces.is_empty() { Vec::new() } else { vec![item] };
        Ok(PreparedOutput { items, tables, ..PreparedOutput::default() })
    }

    async fn abort(&mut self) {
        // No checkpoint names these pieces, so a sweep of the checkpoint store removes them.
        self.pieces.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use arrow_array::{ArrayRef, TimestampMicrosecondArray};
    use weir_connector_api::checked;
    use weir_core::Value;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "make test-long"]
    async fn record_is_not_bad_because_the_brokers_did_not_answer_once() {
        let broker = weir_testkit::KafkaBroker::start();
        broker.create_topic_with("t", 1, &[("max.message.bytes", "3000000")]).await;
        let more = [("max_request_bytes", Value::Integer(7_000_000)), ("delivery", "at_least_once".into())];
        let texts = arrow_array::StringArray::from_iter_values([2, 4].map(|mb| "x".repeat(mb << 20)));
        let rows = RecordBatch::try_from_iter([("v", Arc::new(texts) as ArrayRef)]).expect("one column");
        let context = weir_testkit::sink_contract::context(&crate::tests::settings(&broker, "t", &more), 1);
        let context = SinkContext { input: rows.schema(), ..context };
        let parsed = checked(&context.settings, SinkSettings::read).expect("they are right");
        let opened = KafkaWriter::open(parsed.clone(), context.clone()).await.expect("opens");
        let mut unanswered = KafkaWriter { limits: TopicLimits::default(), is_answered: false, ..opened };
        let error = unanswered.write(Batch::new(rows.clone(), 0)).await.expect_err("it does not guess");
        assert_eq!(error.retry, weir_core::RetryHint::RestartFromCheckpoint);
        unanswered.settings.envelope.timestamp = Some("at".to_owned());
        let at = |time_ms| OutputRecord { partition: 0, time_ms, key: None, value: None, headers: &[] };
        assert_eq!([1, 1 << 40].map(|ms| unanswered.sure_refusal(at(ms), 0).is_ok()), [true, false]);
        let homeless = unanswered.sure_refusal(OutputRecord { partition: 9, ..at(1 << 40) }, 0);
        assert!(matches!(homeless, Ok(Some((NO_RECORD, _)))), "no answer would save it");
        let mut writer = KafkaWriter::open(parsed, context).await.expect("opens");
        let bad = writer.write(Batch::new(rows, 0)).await.expect("goes on");
        writer.prepare(SinkCut::End).await.expect("delivers");
        assert_eq!((bad.len(), broker.end_of("t", 0)), (1, 1));
    }

    #[test]
    fn rows_whose_columns_are_all_in_the_key_have_empty_values() {
        let times = Arc::new(TimestampMicrosecondArray::from(vec![0, 1]).with_timezone("UTC"));
        let rows = RecordBatch::try_from_iter([("at", times as ArrayRef)]).expect("one column");
        for (format, empty) in [("json", "{}"), ("csv", "")] {
            let texts = [
                ("brokers", "b:1"),
                ("topic", "t"),
                ("key", "at"),
                ("not_in_value", "at"),
                ("format", format),
            ];
            let mut map: BTreeMap<_, _> = texts.map(|(name, text)| (name.to_owned(), text.into())).into();
            map.insert("timestamps".to_owned(), Value::from([("at", "yyyy-MM-dd HH:mm:ss".into())]));
            let settings = checked(&map, SinkSettings::read).expect("they are right");
            let encoder = crate::tests::tokio_run(RowEncoder::new(rows.schema_ref(), &settings));
            let values = encoder.expect("no registry").values(&rows).expect("encodes");
            assert_eq!(values.iter().collect::<Vec<_>>(), [empty.as_bytes(); 2]);
        }
    }
}
