//! The settings of `kafka_sink`. The factory reads them to check them, writer and publisher to use them.

use std::time::Duration;

use arrow_schema::Schema;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;
use weir_core::{Changes, RowKeys, Settings, SinkInput, Value};
use weir_formats::messages::{RecordPart, WriteFormat};

use crate::client::{Connection, TIMEOUT};
use crate::envelope::EnvelopeSettings;
use crate::ids::IdPrefixes;
use crate::keys::{KEY_FORMAT, KeyFormat, read_own_format};
use crate::limits::TopicLimits;
use crate::options::SINK;
use crate::sender::OVERHEAD_BYTES;

/// When records become visible, and what a failure does to them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// With the checkpoint, once.
    ExactlyOnce,
    /// At once; after a failure some are written again.
    AtLeastOnce,
}

/// What happens to output when nobody can say whether it was published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LostMarker {
    /// The job stops, and a person decides.
    Fail,
    /// It is published, maybe once more.
    Publish,
    /// It is left out.
    Skip,
}

/// Everything a user sets on `kafka_sink`.
#[derive(Clone, Debug)]
pub struct SinkSettings {
    /// How brokers are reached.
    pub connection: Connection,
    /// The topic.
    pub topic: String,
    /// The format of the values.
    pub format: WriteFormat,
    /// The columns of the key; none for records without one.
    pub key: Vec<String>,
    /// `None` where a key is the text of its one column.
    pub key_format: Option<KeyFormat>,
    /// Columns that are left out of the values.
    pub not_in_value: Vec<String>,
    /// Whether upserts by its key reach the sink without a `changelog` before it.
    pub takes_upserts: bool,
    /// Whether each subtask sends its records without key to one partition.
    pub has_fixed_partitions: bool,
    /// What records have beside key and value.
    pub envelope: EnvelopeSettings,
    /// Whether rows are updated by their key.
    pub is_upsert: bool,
    /// When records become visible.
    pub delivery: Delivery,
    /// Sink slots.
    pub slots: u32,
    /// What their names begin with.
    pub id_prefixes: IdPrefixes,
    /// The longest record, key and value together. **Units**: bytes.
    pub record_bytes_max: usize,
    /// The same for a topic that does not tell its limit, where a record that is too long stops the job.
    pub unchecked_bytes_max: usize,
    /// What happens to output of a savepoint whose marker is lost.
    pub lost_marker: LostMarker,
    /// Longest wait for an answer of the brokers.
    pub timeout: Duration,
    /// How long a transaction takes new records. It must deliver them and commit before brokers abort it.
    pub sending_time_max: Duration,
}

impl SinkSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SinkSettings> {
        let connection = Connection::read(settings);
        let topic = settings.required_text("topic");
        let format = WriteFormat::read(settings, &topic, RecordPart::Value);
        let own = SINK.on(settings);
        settings.allow("ignore_refused_updates");
        let delivery = match own.get("delivery") {
            Some("at_least_once") => Delivery::AtLeastOnce,
            _ => Delivery::ExactlyOnce,
        };
        let key = settings.texts("key").unwrap_or_default();
        let is_upsert = own.value::<bool>("upsert");
        if is_upsert && key.is_empty() {
            settings.problem("key", "is missing: rows are updated by it");
        }
        let envelope = EnvelopeSettings::read(settings);
        let has_changes = format.as_ref().is_some_and(WriteFormat::has_changes);
        if is_upsert && has_changes {
            settings.problem("format", "the values of upserts are rows, and not changes: take 'json'");
        }
        if (is_upsert || has_changes) && envelope.partition.is_some() {
            settings
                .problem("partition", "the records of an updated row must stay in the partition of its key");
        }
        // Also where they are not needed, so that a parameter of a job can choose the delivery.
        let (slots, own_max) = (own.value("slots"), own.value::<usize>("max_record_bytes"));
        let requested = own.get("max_request_bytes").filter(|_| settings.get("max_record_bytes").is_none());
        let record_bytes_max = requested.unwrap_or(own_max);
        let lost_marker = match own.get("lost_marker") {
            Some("publish") => LostMarker::Publish,
            Some("skip") => LostMarker::Skip,
            _ => LostMarker::Fail,
        };
        let timeout_ms = connection.properties.get("transaction.timeout.ms").and_then(|ms| ms.parse().ok());
        let transaction_timeout =
            timeout_ms.map_or(crate::sender::TRANSACTION_TIMEOUT, Duration::from_millis);
        Some(SinkSettings {
            sending_time_max: transaction_timeout / 3,
            id_prefixes: IdPrefixes::read(settings),
            key_format: read_key_format(settings, (&topic, &key), format.as_ref()),
            connection,
            topic,
            format: format?,
            key,
            not_in_value: settings.texts("not_in_value").unwrap_or_default(),
            takes_upserts: own.value::<bool>(crate::migrate::TAKES_UPSERTS) && is_upsert,
            has_fixed_partitions: own.value("fixed_partitions"),
            envelope,
            is_upsert,
            delivery,
            slots,
            record_bytes_max,
            unchecked_bytes_max: own_max.min(record_bytes_max),
            lost_marker,
            timeout: TIMEOUT,
        })
    }

    /// Makes records and the batches of producers as small as the topic demands now. Returns whether either
    /// was larger.
    pub fn shrink_to(&mut self, limits: &TopicLimits) -> bool {
        let batch = self.connection.properties.get("batch.size").and_then(|bytes| bytes.parse().ok());
        let in_batch = batch.map_or(0, |bytes: usize| bytes.saturating_sub(OVERHEAD_BYTES));
        let was_larger = limits.record_bytes_max < self.record_bytes_max.max(in_batch);
        if was_larger {
            self.record_bytes_max = self.record_bytes_max.min(limits.record_bytes_max);
            // Batches are then as long as the longest record.
            self.connection.properties.remove("batch.size");
        }
        was_larger
    }

    /// The columns of the values, by their numbers in the input. What only says where a record goes, or what
    /// comes with it, is none of them; a raw value is the one column that has no other use.
    pub fn value_columns(&self, input: &Schema) -> Vec<usize> {
        let mut beside = self.envelope.beside_value();
        beside.extend(self.not_in_value.iter().map(String::as_str));
        if self.format == WriteFormat::Raw {
            beside.extend(self.envelope.timestamp.as_deref());
            beside.extend(self.key.iter().map(String::as_str));
        }
        let is_in_value = |name: &str| name != CHANGE_COLUMN && !beside.contains(name);
        let fields = input.fields().iter().enumerate();
        fields.filter(|(_, field)| is_in_value(field.name())).map(|(number, _)| number).collect()
    }

    /// Records a problem for each column that the settings name and the input does not have.
    pub fn check_columns(&self, settings: &Settings<'_>, input: &Schema) {
        self.envelope.check(settings, input);
        self.format.spelling().into_iter().for_each(|spelling| spelling.check(settings, input));
        if let Some(keys) = &self.key_format {
            let fields = keys.fields(input, &self.key);
            keys.format.refusals(&fields).into_iter().for_each(|reason| settings.problem("key", reason));
            let is_own = settings.get(KEY_FORMAT).and_then(Value::as_map).is_some();
            for name in keys.format.spelling().filter(|_| is_own).iter().flat_map(|own| own.unused(&fields)) {
                settings.problem("key_format.timestamps", format!("keys have no TIMESTAMP '{name}'"));
            }
        }
        for (field, names) in [("key", &self.key), ("not_in_value", &self.not_in_value)] {
            for name in names.iter().filter(|name| input.field_with_name(name).is_err()) {
                let near = nearest(name, input.fields().iter().map(|field| field.name().as_str()));
                settings.problem_near(field, format!("there is no column '{name}'"), near);
            }
        }
    }

    /// Whether rows may be taken back.
    pub fn takes_changes(&self) -> bool {
        self.is_upsert || self.format.has_changes()
    }

    /// Which changes the sink takes. Upserts by its own key need no retractions.
    pub fn takes(&self, input: &Schema) -> SinkInput {
        let is_by_key = |keys: &RowKeys| {
            let fixed = keys.fixed_columns();
            keys.is_unique_by(&self.key) && self.key.iter().all(|column| fixed.contains(column.as_str()))
        };
        match Changes::of(input) {
            _ if !self.takes_changes() => SinkInput::NewRows,
            Changes::Upsert { keys, .. } if self.takes_upserts && is_by_key(&keys) => SinkInput::AnyChanges,
            _ => SinkInput::FullChanges,
        }
    }
}

/// Keys in plain `json` are spelled as the values are.
fn read_key_format(
    settings: &Settings<'_>,
    (topic, key): (&str, &[String]),
    values: Option<&WriteFormat>,
) -> Option<KeyFormat> {
    let own = read_own_format(settings, key, |own, _| {
        let not_null = own.texts("not_null").unwrap_or_default();
        for name in not_null.iter().filter(|name| !key.contains(name)) {
            let near = nearest(name, key.iter().map(String::as_str));
            own.problem_near("not_null", format!("'{name}' is no column of the key"), near);
        }
        Some((WriteFormat::read(own, topic, RecordPart::Key)?, not_null))
    });
    if let Some((read, field_names)) = own {
        return read.map(|(format, not_null)| KeyFormat { format, field_names, not_null });
    }
    let is_json = settings.choice(KEY_FORMAT, &["text", "json"]) == Some("json");
    let spelling = values.filter(|_| is_json).and_then(WriteFormat::spelling).cloned().unwrap_or_default();
    (is_json || key.len() > 1).then(|| KeyFormat {
        format: WriteFormat::Json(spelling),
        field_names: key.to_vec(),
        not_null: Vec::new(),
    })
}
