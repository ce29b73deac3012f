//! The lookup table `redis`: each row is stored under a key that a template makes.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `url`, and how to log in | as for `redis_sink` | |
//! | `timeout` | longest wait for a connection | 5 s |
//! | `key` | template with the columns by which rows are looked up: `merchant:{id}` | required |
//! | `field` | template of the field or member that has the value | |
//! | `value` | see [`Stored`] | `hash` |
//! | `missing` | see [`Missing`] | `no_row` |
//! | `schema` | the columns, also those of the key | required |
//!
//! The commands of a request are sent together, on one connection for all requests.

use std::sync::{Arc, Once};
use std::time::Duration;

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take;
use async_trait::async_trait;
use parking_lot::Mutex;
use redis::Value;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use weir_connector_api::lookup::{FoundRows, LookupContext, LookupFactory, LookupProperties, LookupTable};
use weir_connector_api::places::Places;
use weir_connector_api::{BadRecord, OperatorError, Result};
use weir_core::{Clock, Settings};
use weir_formats::schema::read_schema;
use weir_formats::{Decode, DecodePosition, json, unreadable_columns};

use crate::composite::{Composite, OWNER};
use crate::connect::{Believe, connect};
use crate::failure::Failure;
use crate::java;
use crate::sink_settings::{Address, read_address, shown};
use crate::template::{Part, RowTexts, TemplateError, Word, read_words};

/// What Redis has under a key is no row of the table.
const BAD_VALUE: &str = "bad-record-lookup";
/// Longest value.
const VALUE_BYTES_MAX: usize = 1 << 20;
/// How often the Sentinels are asked while requests come. A primary that they have lost still answers.
const ASK_AGAIN: Duration = Duration::from_secs(10);
/// The waits of a new connection: for a Sentinel, for its two answers, for the primary, for its role.
const CONNECT_WAITS: u32 = 5;

/// Creates lookup tables in Redis.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedisLookup;

impl LookupFactory for RedisLookup {
    fn kind(&self) -> &'static str {
        "redis"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn describe(&self, settings: &Settings<'_>, key: &[String]) -> Option<LookupProperties> {
        Some(LookupProperties { schema: RedisTable::read(settings, key)?.schema, is_constant: false })
    }

    fn open(&self, context: LookupContext) -> Result<Arc<dyn LookupTable>> {
        match RedisTable::read(&Settings::new("", &context.settings), &context.key) {
            Some(mut table) => {
                if !table.address.sentinels.is_empty() {
                    let asked = Mutex::new(context.clock.monotonic());
                    table.watch = Some(PrimaryWatch { clock: context.clock, asked });
                }
                Ok(Arc::new(table))
            }
            None => Err(OperatorError::internal("the settings of a Redis table were not checked")),
        }
    }
}

/// How a row is stored.
#[derive(Clone, Copy, PartialEq)]
enum Stored {
    /// A field for each column.
    Hash,
    /// A string with an object.
    Json,
    /// The text of the one column that is not in the key, as Flink's connectors store it.
    Text,
    /// Such texts of all columns, with separators between them.
    Joined,
    /// The score of a member of a sorted set.
    Score,
}

/// What a key gives that has no entry.
#[derive(Clone, Copy, PartialEq)]
enum Missing {
    NoRow,
    Nulls,
    /// A row that has the key, and nulls in the other columns.
    Key,
}

struct RedisTable {
    address: Address,
    schema: SchemaRef,
    /// Over the columns of requests.
    template: Word,
    /// The template of the field or the member, also over those columns.
    field: Option<Word>,
    /// The template, if different keys can fill it in alike.
    composite: Option<Composite>,
    /// For the warning that owners cannot be read.
    warning: Once,
    key: Vec<String>,
    /// The columns that are not in the key.
    values: SchemaRef,
    stored: Stored,
    missing: Missing,
    connection: Arc<Mutex<Option<MultiplexedConnection>>>,
    /// Of an open table with Sentinels.
    watch: Option<PrimaryWatch>,
}

/// Says when to ask the Sentinels again.
struct PrimaryWatch {
    clock: Arc<dyn Clock>,
    /// **Units**: monotonic time.
    asked: Mutex<Duration>,
}

/// Forgets the connection unless a request comes to its end. One that was dropped for taking too long may
/// have been waiting on a connection that is dead.
struct Suspicion<'t>(Option<&'t RedisTable>);

impl Drop for Suspicion<'_> {
    fn drop(&mut self) {
        if let Some(table) = self.0 {
            *table.connection.lock() = None;
        }
    }
}

fn one_word(text: &str, schema: &Schema) -> Result<Word, TemplateError> {
    match <[Word; 1]>::try_from(read_words(text, schema)?) {
        Ok([word]) if !word.0.contains(&Part::Row) => Ok(word),
        _ => Err(TemplateError::from("expected one word with the columns of the key, like 'merchant:{id}'")),
    }
}

/// Reads the templates of keys and of fields, over the columns `key` in this order.
fn read_templates(
    text: &str,
    field: Option<&str>,
    schema: &Schema,
    key: &[String],
) -> Result<(Word, Option<Word>), TemplateError> {
    let mut named: Vec<&str> = Vec::new();
    for template in std::iter::once(text).chain(field) {
        named.extend(one_word(template, schema)?.columns().map(|at| schema.field(at).name().as_str()));
    }
    let is_same = named.iter().all(|name| key.iter().any(|column| column == name))
        && key.iter().all(|column| named.contains(&column.as_str()));
    if !is_same {
        let (named, key) = (named.join(", "), key.join(", "));
        return Err(format!(
            "has the columns ({named}), but rows are looked up by ({key}): they must be the same"
        )
        .into());
    }
    let of_keys = key_schema(schema, key);
    Ok((one_word(text, &of_keys)?, field.map(|field| one_word(field, &of_keys)).transpose()?))
}

fn key_schema(schema: &Schema, key: &[String]) -> Schema {
    Schema::new(key.iter().filter_map(|name| schema.field_with_name(name).ok().cloned()).collect::<Vec<_>>())
}

impl RedisTable {
    /// Reads the settings; `None` after recording problems.
    fn read(settings: &Settings<'_>, key: &[String]) -> Option<RedisTable> {
        let (address, text) = (read_address(settings), settings.required_text("key"));
        let stored = match crate::options::LOOKUP.on(settings).value::<&str>("value") {
            "json" => Stored::Json,
            "text" => Stored::Text,
            "joined" => Stored::Joined,
            "score" => Stored::Score,
            _ => Stored::Hash,
        };
        let missing = match crate::options::LOOKUP.on(settings).value::<&str>("missing") {
            "nulls" => Missing::Nulls,
            "key" => Missing::Key,
            _ => Missing::NoRow,
        };
        let field = settings.text("field");
        match (stored, &field) {
            (Stored::Hash, Some(_)) => settings.problem("field", "a field holds no hash: set 'value'"),
            (Stored::Score, None) => settings.problem("field", "is missing: expected the member"),
            _ => {}
        }
        let schema = read_schema(settings).filter(|_| !text.is_empty())?;
        let values = schema.fields().iter().filter(|field| !key.contains(field.name())).cloned();
        let values = Arc::new(Schema::new(values.collect::<Vec<_>>()));
        for (column, reason) in unreadable_columns(&values) {
            settings.problem(&format!("schema.{column}"), reason);
        }
        let (template, field) = read_templates(&text, field.as_deref(), &schema, key)
            .map_err(|TemplateError(reason, near)| settings.problem_near("key", reason, near))
            .ok()?;
        if matches!(stored, Stored::Text | Stored::Score) && values.fields().len() != 1 {
            settings.problem("value", "it is one column, so the schema must have just one besides the key");
        }
        let nulled = if missing == Missing::Key { values.fields() } else { schema.fields() };
        if missing != Missing::NoRow
            && let Some(required) = nulled.iter().find(|field| !field.is_nullable())
        {
            settings.problem("missing", format!("gives a null, but '{}' is NOT NULL", required.name()));
        }
        Some(RedisTable {
            composite: Composite::of(&template, &key_schema(&schema, key)),
            warning: Once::new(),
            address,
            schema,
            template,
            field,
            key: key.to_vec(),
            values,
            stored,
            missing,
            connection: Arc::default(),
            watch: None,
        })
    }

    /// Now and then moves to the primary that the Sentinels name. No request waits for that, and while they
    /// do not answer the connection stays.
    fn follow_primary(&self) {
        let Some(PrimaryWatch { clock, asked }) = &self.watch else { return };
        let (now, mut asked) = (clock.monotonic(), asked.lock());
        if now < *asked + ASK_AGAIN {
            return;
        }
        *asked = now;
        let (address, connection) = (self.address.clone(), Arc::clone(&self.connection));
        let too_late = clock.sleep(address.timeout * CONNECT_WAITS);
        tokio::spawn(async move {
            tokio::select! {
                Ok(latest) = connect(&address, Believe::Latest, None) => *connection.lock() = Some(latest),
                () = too_late => {}
            }
        });
    }

    /// What Redis has under each name, then under each of `owners`. An error about one is among the values.
    async fn get(
        &self,
        texts: &RowTexts,
        names: &[Vec<u8>],
        owners: &[Vec<u8>],
    ) -> Result<Vec<Value>, Failure> {
        self.follow_primary();
        let known = self.connection.lock().clone();
        let mut suspicion = Suspicion(Some(self));
        let mut connection = match known {
            Some(connection) => connection,
            None => {
                let connection = connect(&self.address, Believe::Fastest, None).await?;
                self.connection.lock().get_or_insert(connection).clone()
            }
        };
        let mut commands = redis::Pipeline::with_capacity(names.len());
        let command = match self.stored {
            Stored::Hash => "HGETALL",
            Stored::Score => "ZSCORE",
            _ if self.field.is_some() => "HGET",
            _ => "GET",
        };
        for (row, name) in names.iter().enumerate() {
            commands.cmd(command).arg(name.as_slice());
            if let Some(field) = &self.field {
                commands.arg(field.to_bytes(texts, row).as_slice());
            }
        }
        owners.iter().for_each(|owner| _ = commands.cmd("GET").arg(owner.as_slice()));
        let values = connection.req_packed_commands(&commands, 0, commands.len()).await;
        let values = values.map_err(|error| Failure::of(&self.address.url, error))?;
        for (at, value) in values.iter().enumerate() {
            let Value::ServerError(error) = value else { continue };
            match error.code() {
                "WRONGTYPE" => {}
                // A table of hashes has needed no such right before keys had owners.
                "NOPERM" if at >= names.len() => self.warning.call_once(|| {
                    let url = shown(&self.address.url);
                    tracing::warn!(
                        "a lookup in {url} may find the row of another key: let it GET '*{OWNER}'"
                    );
                }),
                _ => return Err(Failure::of(&self.address.url, error.clone().into())),
            }
        }
        suspicion.0 = None;
        Ok(values)
    }

    /// The value of each key: nil if what is under its name belongs to another key.
    async fn values_of(&self, texts: &RowTexts, names: &[Vec<u8>]) -> Result<Vec<Value>> {
        let split = |row| Some((row, self.composite.as_ref()?.split(texts, row)?));
        let splits: Vec<(usize, String)> = (0..names.len()).filter_map(split).collect();
        let owners: Vec<_> =
            splits.iter().map(|(row, _)| [&names[*row], OWNER.as_bytes()].concat()).collect();
        let mut values = self.get(texts, names, &owners).await.map_err(|failure| match failure {
            // The password may be in rotation, and each connection reads it again.
            Failure::Login(error) => OperatorError::external(error.code, error.message),
            Failure::Lasting(error) => error,
            Failure::Passing(error) => {
                let message = format!("Redis at {} does not answer", shown(&self.address.url));
                OperatorError::external("lookup-unavailable", message).because(error)
            }
        })?;
        let owners = values.split_off(names.len());
        for ((row, split), owner) in splits.into_iter().zip(owners) {
            // Other programs write no owners, but often the columns of the key.
            let stored = |column: usize| text_of(&values[row], &self.key[column]);
            let is_own = self.composite.as_ref().and_then(|key| key.has_values((texts, row), stored));
            // A template with another number of columns splits the key in another way.
            let has_other_owner = matches!(&owner, Value::BulkString(owner) if owner != split.as_bytes()
                && owner.split(|byte| *byte == b',').count() == split.split(',').count());
            if is_own.map_or(has_other_owner, |is_own| !is_own) {
                values[row] = Value::Nil;
            }
        }
        Ok(values)
    }

    /// A value as one line of JSON; `None` if the key has none.
    fn line_of(&self, value: Value) -> Result<Option<Vec<u8>>, String> {
        let mut line = match value {
            Value::Nil => return Ok(None),
            Value::BulkString(text) if self.stored == Stored::Json => text,
            Value::BulkString(text) => self.object_of_java(&text)?,
            Value::Double(score) => self.object_of_java(score.to_string().as_bytes())?,
            Value::Array(words) if words.is_empty() => return Ok(None),
            Value::Map(fields) if fields.is_empty() => return Ok(None),
            Value::Array(words) => {
                self.object_of(words.as_chunks::<2>().0.iter().map(|[name, value]| (name, value)))?
            }
            Value::Map(fields) => self.object_of(fields.iter().map(|(name, value)| (name, value)))?,
            _ if self.stored == Stored::Score => return Err("it is no sorted set".to_owned()),
            _ if self.stored == Stored::Hash || self.field.is_some() => {
                return Err("it is no hash".to_owned());
            }
            _ => return Err("it is no string".to_owned()),
        };
        // Between the parts of a JSON value a line end is white space like any other.
        line.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
        line.push(b'\n');
        Ok(Some(line))
    }

    /// The fields of a hash as a JSON object. They are read as `redis_sink` writes them.
    fn object_of<'v>(&self, fields: impl Iterator<Item = (&'v Value, &'v Value)>) -> Result<Vec<u8>, String> {
        let mut members = Vec::new();
        for pair in fields {
            let (Value::BulkString(name), Value::BulkString(text)) = pair else { continue };
            let Some(field) = self.values.fields().iter().find(|field| field.name().as_bytes() == name)
            else {
                continue;
            };
            let text =
                str::from_utf8(text).map_err(|_| format!("the field '{}' is not UTF-8", field.name()))?;
            members.push(member(field, text));
        }
        Ok(format!("{{{}}}", members.join(",")).into_bytes())
    }

    /// A value that Flink's connectors would store, as a JSON object.
    fn object_of_java(&self, value: &[u8]) -> Result<Vec<u8>, String> {
        let text = str::from_utf8(value).map_err(|_| "it is not UTF-8")?;
        // As in Java's `split`, empty texts at the end count as missing.
        let (fields, texts) = match self.stored {
            Stored::Joined => (
                self.schema.fields(),
                text.trim_end_matches(java::SEPARATOR).split(java::SEPARATOR).collect(),
            ),
            _ => (self.values.fields(), vec![text]),
        };
        let values = fields.iter().zip(texts).filter(|(field, _)| !self.key.contains(field.name()));
        let members = values.filter_map(|(field, text)| {
            Some(member(field, &java::in_own_notation(text, field.data_type())?))
        });
        Ok(format!("{{{}}}", Vec::from_iter(members).join(",")).into_bytes())
    }

    /// Adds the row of a value to the decoder. Returns whether there is one, or why the value is bad.
    fn decode(
        &self,
        name: &[u8],
        value: Value,
        decoder: &mut json::Decoder,
    ) -> Result<Result<bool, BadRecord>> {
        let bad = |reason: String, line: Option<&[u8]>| BadRecord {
            code: BAD_VALUE,
            message: format!("the key '{}' has no row of the table: {reason}", String::from_utf8_lossy(name)),
            source: Some(shown(&self.address.url).to_owned()),
            position: None,
            original: line.map(|line| BadRecord::original_text(line.trim_ascii_end())),
            refused: None,
        };
        let line = match self.line_of(value) {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(Ok(false)),
            Err(reason) => return Ok(Err(bad(reason, None))),
        };
        let (before, mut faults) = (decoder.rows(), Vec::new());
        decoder.decode(&line, &mut DecodePosition::default(), usize::MAX, &mut faults)?;
        let reason = faults.pop().map_or_else(|| "it is empty".to_owned(), |fault| fault.message);
        Ok(if decoder.rows() > before { Ok(true) } else { Err(bad(reason, Some(&line))) })
    }
}

/// The text of a column as a member of a JSON object.
fn member(field: &Field, text: &str) -> String {
    let is_json =
        *field.data_type() != DataType::Utf8 && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    format!("{}:{}", quoted(field.name()), if is_json { text.to_owned() } else { quoted(text) })
}

/// A field of a hash or of a JSON object, as a template would have it.
fn text_of(value: &Value, field: &str) -> Option<Vec<u8>> {
    if let Value::BulkString(json) = value {
        let object: serde_json::Value = serde_json::from_slice(json).ok()?;
        let found = object.get(field)?;
        return Some(found.as_str().map_or_else(|| found.to_string(), str::to_owned).into_bytes());
    }
    value.as_map_iter()?.find_map(|pair| match pair {
        (Value::BulkString(name), Value::BulkString(text)) if name == field.as_bytes() => Some(text.clone()),
        _ => None,
    })
}

#[async_trait]
impl LookupTable for RedisTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        let texts = RowTexts::new(keys, &Vec::from_iter(0..self.key.len()), Vec::new())?;
        let mut names = vec![Vec::new(); keys.num_rows()];
        names.iter_mut().enumerate().for_each(|(row, name)| self.template.write(&texts, row, name));
        let values = self.values_of(&texts, &names).await?;
        let mut decoder = json::Decoder::new(Arc::clone(&self.values), VALUE_BYTES_MAX)?;
        decoder.refuse_arrays();
        let (mut parts, mut counts, mut bad) = (Vec::new(), Vec::with_capacity(names.len()), Vec::new());
        // For each row of the answer, where its key and its values are.
        let (mut key_rows, mut value_rows) = (Vec::new(), Vec::new());
        let mut value_count = 0;
        for (row, (name, value)) in (0..).zip(names.iter().zip(values)) {
            let count_before = key_rows.len();
            match self.decode(name, value, &mut decoder)? {
                Ok(true) => {
                    key_rows.push(Some(row));
                    value_rows.push(Some(value_count));
                    value_count += 1;
                }
                Ok(false) if self.missing == Missing::NoRow => {}
                Ok(false) => {
                    key_rows.push((self.missing == Missing::Key).then_some(row));
                    value_rows.push(None);
                }
                Err(record) => bad.push(record),
            }
            counts.push(u32::from(key_rows.len() > count_before));
            if decoder.is_large() {
                parts.push(decoder.take()?);
            }
        }
        parts.push(decoder.take()?);
        let values = arrow_select::concat::concat_batches(&self.values, &parts)?;
        let key_rows = UInt32Array::from(key_rows);
        let value_rows = UInt32Array::from(value_rows);
        let column = |name: &String| -> Result<ArrayRef> {
            Ok(match self.key.iter().position(|column| column == name) {
                Some(at) => take(keys.column(at), &key_rows, None)?,
                None => take(values.column(self.values.index_of(name)?), &value_rows, None)?,
            })
        };
        let columns = self.schema.fields().iter().map(|field| column(field.name())).collect::<Result<_>>()?;
        Ok(FoundRows { rows: RecordBatch::try_new(self.schema(), columns)?, counts, bad })
    }
}
