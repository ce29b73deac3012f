//! Columns that a source reads from the keys of records, and topics that are tables of upserts. Keys have a
//! format and a decoder of their own; `reader` has their rows joined with those of the values. It must not
//! know the broker.
//!
//! ```text
//! record            `key_in_value: true`          `key_in_value: false`
//! with a value      all columns from the value    those of `key` from the key, the others from the value
//! without a value   with `upsert`: a deletion, which has only the columns of its key; otherwise no row
//! ```

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array, new_empty_array, new_null_array};
use arrow_schema::{Field, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use arrow_select::interleave::interleave;
use arrow_select::take::take;
use weir_connector_api::reconcile::TARGET_KEY;
use weir_connector_api::{OperatorError, ReaderContext, Result};
use weir_core::Settings;
use weir_core::settings::nearest;
use weir_formats::changes::changelog;
use weir_formats::convert::Conversion;
use weir_formats::messages::{ReadFormat, RecordPart, read_key};
use weir_formats::{Decode, DecodePosition, csv, raw};

use crate::fetched::{FetchedRun, RecordFault};
use crate::keys::{KEY_FORMAT, read_own_format};
use crate::options::SOURCE;
use crate::source_settings::RECORD_BYTES_MAX;

/// Code of records whose key is missing or empty.
const BAD_KEY: &str = "bad-record-kafka";

/// What the keys of records mean.
#[derive(Clone, Debug)]
pub struct KeyColumns {
    /// The columns of the key.
    pub names: Vec<String>,
    /// Whether a record replaces the row of its key, and one without a value deletes it.
    pub is_upsert: bool,
    /// The format of the keys.
    pub format: ReadFormat,
    /// Whether a sink's topic is read to correct it. Each record then gives a row for its own key, whatever
    /// its value is.
    pub is_target: bool,
    /// Whether values have the columns of the key too.
    is_in_value: bool,
    /// Whether the format has no settings of its own.
    is_named_only: bool,
    /// The columns of the key, under the names that keys have for them.
    fields: SchemaRef,
    /// The columns of key and value together.
    columns: SchemaRef,
}

impl KeyColumns {
    /// Reads `upsert`, `key`, `key_format` and `key_in_value`; `None` if keys give no columns, and after
    /// recording problems.
    pub fn read(settings: &Settings<'_>, columns: &SchemaRef, topics: &[String]) -> Option<KeyColumns> {
        let is_upsert = SOURCE.on(settings).value::<bool>("upsert");
        let is_in_value = SOURCE.on(settings).value::<bool>("key_in_value");
        if !is_upsert && is_in_value {
            return None;
        }
        settings.allow(KEY_FORMAT);
        let names = if is_upsert { read_key(settings, columns) } else { settings.required_texts("key") };
        for name in names.iter().filter(|name| !is_upsert && columns.field_with_name(name).is_err()) {
            let near = nearest(name, columns.fields().iter().map(|field| field.name().as_str()));
            settings.problem_near("key", format!("there is no column '{name}'"), near);
        }
        let columns = match is_upsert {
            true => Schema::new(changelog(columns, &names).fields()[..columns.fields().len()].to_vec()),
            false => columns.as_ref().clone(),
        };
        let of_key: Vec<&Field> =
            names.iter().map(|name| columns.field_with_name(name).ok()).collect::<Option<_>>()?;
        let named = |names: &[String]| {
            let fields = of_key.iter().zip(names).map(|(field, name)| (*field).clone().with_name(name));
            Arc::new(Schema::new(fields.collect::<Vec<_>>()))
        };
        let own = read_own_format(settings, &names, |own, names| {
            ReadFormat::read(own, &named(names), (topics, RecordPart::Key), RECORD_BYTES_MAX)
        });
        let is_named_only = own.is_none();
        let (format, fields) = match own {
            Some((format, names)) => (format?, named(&names)),
            None => (named_format(settings, &named(&names)), named(&names)),
        };
        let columns = Arc::new(columns);
        let is_target = is_upsert && settings.internal(TARGET_KEY).is_some();
        Some(KeyColumns { names, is_upsert, is_target, format, is_in_value, is_named_only, fields, columns })
    }

    /// The columns of key and value together. Of upserts only the key is never null.
    pub fn columns(&self) -> &SchemaRef {
        &self.columns
    }

    /// The columns that values have.
    pub fn value_columns(&self) -> SchemaRef {
        let is_in_value = |field: &&Arc<Field>| self.is_in_value || !self.names.contains(field.name());
        Arc::new(Schema::new(self.columns.fields().iter().filter(is_in_value).cloned().collect::<Vec<_>>()))
    }

    /// Checks the format of the values. Keys without settings are converted as values in JSON are.
    pub fn fit_to_values(&mut self, settings: &Settings<'_>, values: &ReadFormat) {
        if values.has_changes() {
            settings.problem("format", "its values are changes with their own key: keys give no columns");
        }
        if let ReadFormat::Json { conversion, zones, .. }
        | ReadFormat::Csv(csv::CsvOptions { conversion, zones, .. }) = &mut self.format
            && let ReadFormat::Json { conversion: of_values, zones: zones_of_values, .. } = values
            && self.is_named_only
        {
            *conversion = *of_values;
            zones.clone_from(zones_of_values);
        }
    }

    /// Whether the key of a record gives columns.
    pub fn reads_key(&self, value: Option<&[u8]>) -> bool {
        if value.is_some() { !self.is_taken_from_value() } else { self.is_upsert }
    }

    fn is_taken_from_value(&self) -> bool {
        self.is_in_value && !self.is_target
    }
}

/// The format that `key_format` names by a word.
fn named_format(settings: &Settings<'_>, fields: &Schema) -> ReadFormat {
    let is_json = settings.choice(KEY_FORMAT, &["text", "json"]) == Some("json");
    let format = if is_json || fields.fields().len() != 1 {
        ReadFormat::Json {
            refuses_unknown: false,
            refuses_missing: false,
            conversion: Conversion::None,
            zones: Default::default(),
        }
    } else if raw::unreadable(fields).is_none() {
        ReadFormat::Raw { replaces_invalid: false }
    } else {
        // The text of a number or a time is a line with one field.
        ReadFormat::Csv(csv::CsvOptions {
            syntax: csv::CsvSyntax::default(),
            null: None,
            conversion: Conversion::None,
            zones: Default::default(),
            quoted_newlines: false,
            line_bytes_max: RECORD_BYTES_MAX,
        })
    };
    format.check(settings, fields);
    format
}

/// Decodes the keys of one reader.
pub struct KeyDecoder {
    keys: Arc<KeyColumns>,
    /// Of the keys alone.
    pub decoder: Box<dyn Decode>,
}

/// The keys of the messages of a run.
pub struct DecodedKeys {
    keys: Arc<KeyColumns>,
    rows: RecordBatch,
    /// For each message that has a key which is read: its number, and its row or why it has none.
    of_messages: Vec<(usize, Result<u32, RecordFault>)>,
}

/// Rows, and the numbers of the messages that gave them.
pub type MessageRows = (Option<RecordBatch>, Vec<usize>);

impl KeyDecoder {
    /// **Errors**: a secret of the registry is missing; internal ones.
    pub fn new(keys: &KeyColumns, context: &ReaderContext) -> Result<KeyDecoder> {
        let mut decoder = keys.format.decoder(&keys.fields, context, RECORD_BYTES_MAX)?;
        decoder.refuse_arrays();
        Ok(KeyDecoder { keys: Arc::new(keys.clone()), decoder })
    }

    /// Decodes all keys of a run, for which the decoder was prepared.
    ///
    /// **Errors**: internal ones.
    pub fn decode(&mut self, run: &FetchedRun) -> Result<DecodedKeys> {
        let (mut at, mut batches, mut bad) = (DecodePosition::default(), Vec::new(), Vec::new());
        while at.at < run.key_lines.len() {
            let mut more = Vec::new();
            self.decoder.decode(&run.key_lines, &mut at, usize::MAX, &mut more)?;
            bad.append(&mut more);
            batches.push(self.decoder.take()?);
        }
        let (mut bad, mut rows) = (bad.into_iter().peekable(), 0..);
        let of_message = |(message, start): &(usize, Option<usize>)| {
            let fault = |code, reason: &str| RecordFault::new(*message, code, reason);
            let row = match bad.next_if(|bad| Some(bad.position.at) == *start) {
                Some(bad) => Err(fault(bad.code, &format!("in the key: {}", bad.message))),
                None if start.is_none() => Err(fault(BAD_KEY, "the key is empty")),
                None => Ok(rows.next().unwrap_or_default()),
            };
            (*message, row)
        };
        let of_messages = run.key_starts.iter().map(of_message).collect();
        let decoded = concat_batches(&self.keys.fields, &batches)?;
        one_row_each(decoded.num_rows(), rows.start as usize)?;
        Ok(DecodedKeys { keys: Arc::clone(&self.keys), rows: decoded, of_messages })
    }
}

/// Keys and values find each other by counting. A decoder that skipped one would give rows their neighbours'
/// keys.
fn one_row_each(row_count: usize, message_count: usize) -> Result<()> {
    let wrong = || OperatorError::internal(format!("{message_count} messages gave {row_count} rows"));
    (row_count == message_count).then_some(()).ok_or_else(wrong)
}

impl DecodedKeys {
    /// The rows of some messages, given those of their values. Messages whose keys give none are added to
    /// `faults`.
    ///
    /// **Errors**: internal ones.
    pub fn join(
        &self,
        (run, messages): (&FetchedRun, Range<usize>),
        (values, with_value): MessageRows,
        faults: &mut Vec<RecordFault>,
    ) -> Result<MessageRows> {
        one_row_each(values.as_ref().map_or(0, RecordBatch::num_rows), with_value.len())?;
        let is_deletion = |message: usize| self.keys.is_upsert && run.messages[message].is_tombstone();
        if self.keys.is_target {
            faults.clear();
        }
        if self.keys.is_taken_from_value() && !messages.clone().any(is_deletion) {
            return Ok((values, with_value));
        }
        let first = self.of_messages.partition_point(|(message, _)| *message < messages.start);
        let mut keys = self.of_messages[first..].iter().peekable();
        let mut value_rows = with_value.iter().zip(0u32..).peekable();
        let needs_key = self.keys.fields.fields().iter().any(|field| !field.is_nullable());
        let (mut joined, mut places) = (Vec::new(), Vec::new());
        for message in messages {
            let key = keys.next_if(|(of, _)| *of == message).map(|(_, key)| key);
            let value = value_rows.next_if(|(of, _)| **of == message).map(|(_, row)| row);
            let key = match key {
                _ if value.is_none() && !is_deletion(message) && !self.keys.is_target => continue,
                Some(Err(fault)) => Err(fault.clone()),
                Some(Ok(row)) => Ok(Some(*row)),
                None if !needs_key || value.is_some() && self.keys.is_taken_from_value() => Ok(None),
                None => Err(RecordFault::new(message, BAD_KEY, "the record has no key")),
            };
            match key {
                Ok(key) => {
                    joined.push(message);
                    places.push((key, value));
                    // The other items of an array.
                    while let Some((_, row)) = value_rows.next_if(|(of, _)| **of == message) {
                        joined.push(message);
                        places.push((key, Some(row)));
                    }
                }
                Err(fault) => {
                    while value_rows.next_if(|(of, _)| **of == message).is_some() {}
                    faults.push(fault);
                }
            }
        }
        let rows = (!places.is_empty()).then(|| self.rows_at(values.as_ref(), &places));
        Ok((rows.transpose()?, joined))
    }

    /// Each row is given by its row among the keys, and its row among the values.
    fn rows_at(
        &self,
        values: Option<&RecordBatch>,
        places: &[(Option<u32>, Option<u32>)],
    ) -> Result<RecordBatch> {
        let key_rows: UInt32Array = places.iter().map(|(key, _)| *key).collect();
        let value_rows: UInt32Array = places.iter().map(|(_, value)| *value).collect();
        let taken = |column: &ArrayRef, rows: &UInt32Array| match rows.null_count() {
            nulls if nulls == rows.len() => Ok(new_null_array(column.data_type(), nulls)),
            0 if rows.values().iter().copied().eq(0..column.len() as u32) => Ok(Arc::clone(column)),
            _ => take(column, rows, None),
        };
        let column = |field: &Arc<Field>| {
            let of_values = values.and_then(|values| values.column_by_name(field.name())).cloned();
            let of_values = of_values.unwrap_or_else(|| new_empty_array(field.data_type()));
            let key = self.keys.names.iter().position(|name| name == field.name());
            match key.map(|key| self.rows.column(key)) {
                None => taken(&of_values, &value_rows),
                Some(of_keys) if !self.keys.is_taken_from_value() => taken(of_keys, &key_rows),
                Some(of_keys) => {
                    let place = |(key, value): &(Option<u32>, Option<u32>)| {
                        value.map_or((0, key.unwrap_or_default() as usize), |row| (1, row as usize))
                    };
                    interleave(&[of_keys, &of_values], &places.iter().map(place).collect::<Vec<_>>())
                }
            }
        };
        let columns = self.keys.columns.fields().iter().map(column).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&self.keys.columns), columns)?)
    }
}
