//! What DynamoDB says of a table, and requests that wait while it is throttled or unavailable.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::Schema;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use weir_aws::{AwsError, Client, ErrorKind};
use weir_connector_api::{CommitControl, OperatorError, Result, target};
use weir_core::Clock;

use crate::sink::SinkSettings;
use crate::value::{NULL, scalar_type};

/// Error code: waiting would not help.
pub const REFUSED: &str = "dynamodb-refused";
/// Error code: DynamoDB does not answer, or takes too little.
pub const UNREACHABLE: &str = "dynamodb-unavailable";
/// DynamoDB's code for a request that breaks its rules.
pub const INVALID: &str = "ValidationException";
/// Tries of one request before a warning; about ten seconds.
const QUIET_TRIES: u32 = 9;

/// A table, as far as it limits its items.
#[derive(PartialEq, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Table {
    table_id: Option<String>,
    #[serde(default)]
    creation_date_time: f64,
    key_schema: Vec<KeyPart>,
    /// The keys of the table and of its indexes.
    attribute_definitions: Vec<Definition>,
    #[serde(default)]
    global_secondary_indexes: Vec<Index>,
    #[serde(default)]
    local_secondary_indexes: Vec<Index>,
}

#[derive(PartialEq, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyPart {
    attribute_name: String,
    key_type: String,
}

#[derive(PartialEq, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Definition {
    attribute_name: String,
    attribute_type: String,
}

#[derive(PartialEq, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Index {
    key_schema: Vec<KeyPart>,
}

impl Table {
    /// Tells it from an earlier table of its name.
    pub fn id(&self) -> String {
        self.table_id.clone().unwrap_or_else(|| self.creation_date_time.to_string())
    }

    /// The partition key, and any sort key.
    pub fn key(&self) -> Vec<&str> {
        self.key_schema.iter().map(|part| part.attribute_name.as_str()).collect()
    }

    fn index_keys(&self) -> impl Iterator<Item = &KeyPart> {
        let indexes = self.global_secondary_indexes.iter().chain(&self.local_secondary_indexes);
        indexes.flat_map(|index| &index.key_schema)
    }

    pub fn has_indexes(&self) -> bool {
        self.index_keys().next().is_some()
    }

    /// The limit of an attribute that is a key of the table or of an index.
    pub fn key_bytes_max(&self, name: &str) -> Option<usize> {
        let parts =
            self.key_schema.iter().chain(self.index_keys()).filter(|part| part.attribute_name == name);
        parts.map(|part| if part.key_type == "HASH" { 2048 } else { 1024 }).min()
    }

    /// Checks that it can take such rows.
    pub fn check(&self, settings: &SinkSettings, input: &Schema) -> Result<()> {
        if BTreeSet::from_iter(self.key()) != settings.key.iter().map(String::as_str).collect() {
            let (own, given) = (self.key().join(", "), settings.key.join(", "));
            let cure = "correct the PRIMARY KEY, or in YAML 'key'";
            return Err(refused(settings, format!("its key is ({own}), and not ({given}): {cure}")));
        }
        for Definition { attribute_name: name, attribute_type: of } in &self.attribute_definitions {
            if input.field_with_name(name).is_ok_and(|field| scalar_type(field.data_type()) != Some(of)) {
                let wanted = match of.as_str() {
                    "S" => "STRING",
                    "N" => "a number",
                    _ => "BYTES",
                };
                let reason = format!("'{name}' is a key of type {of} there: cast the column to {wanted}");
                return Err(refused(settings, reason));
            }
        }
        Ok(())
    }

    /// Checks that it is the table that has the earlier rows.
    pub fn check_id(&self, settings: &SinkSettings, known: Option<&str>) -> Result<()> {
        match known.is_none_or(|id| id == self.id()) || settings.ignores_rollbacks {
            true => Ok(()),
            false => Err(target::replaced(&format!("the DynamoDB table '{}'", settings.table))),
        }
    }

    /// The key of an index may be absent, but not null. The index may be newer than the item.
    pub fn without_null_keys<'a>(&self, item: &'a str) -> Result<Cow<'a, str>> {
        let names = || self.index_keys().map(|part| part.attribute_name.as_str());
        if !names().any(|name| item.contains(&format!("{}:{NULL}", Value::from(name)))) {
            return Ok(item.into());
        }
        let mut item: Map<String, Value> = parse(item.as_bytes())?;
        item.retain(|name, value| value.get("NULL").is_none() || names().all(|key| key != name));
        Ok(Value::Object(item).to_string().into())
    }
}

/// Reads DynamoDB's JSON.
pub fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    let unreadable = OperatorError::external(UNREACHABLE, "this is not the JSON of DynamoDB");
    serde_json::from_slice(json).map_err(|error| unreadable.because(error))
}

/// An error that no restart cures.
pub fn refused(settings: &SinkSettings, reason: impl Display) -> OperatorError {
    OperatorError::external(REFUSED, format!("the DynamoDB table '{}': {reason}", settings.table)).permanent()
}

/// The way to the table of a sink.
pub struct Link {
    pub settings: SinkSettings,
    /// The table's name in JSON.
    pub name: String,
    client: Client,
    clock: Arc<dyn Clock>,
}

impl Link {
    /// Sends nothing yet.
    pub fn new(settings: SinkSettings, clock: Arc<dyn Clock>) -> Result<Link> {
        let client = Client::new(&settings.access, Arc::clone(&clock));
        let client = client.map_err(|error| refused(&settings, error))?;
        Ok(Link { name: json!(settings.table).to_string(), settings, client, clock })
    }

    /// The answer to a request, or DynamoDB's refusal of it. Throttling is backpressure, and has no limit.
    pub async fn ask(
        &self,
        action: &str,
        body: String,
        control: &CommitControl,
    ) -> Result<Result<Bytes, AwsError>> {
        let (body, mut answered_at, mut tries) = (Bytes::from(body), self.clock.monotonic(), 0);
        loop {
            control.advance()?;
            let error = match self.client.send(action, body.clone()).await {
                Err(error) if error.is_transient() => error,
                answer => return Ok(answer),
            };
            if error.kind == ErrorKind::Throttled {
                answered_at = self.clock.monotonic();
            } else if self.clock.monotonic() - answered_at >= self.settings.patience {
                return Err(self.failure(error));
            }
            tries += 1;
            self.wait(tries, &error.to_string(), control).await;
        }
    }

    /// Pauses after so many tries in a row.
    pub async fn wait(&self, tries: u32, reason: &str, control: &CommitControl) {
        if tries == QUIET_TRIES && control.warning().is_none() {
            let text =
                format!("writes to the DynamoDB table '{}' have to wait: {reason}", self.settings.table);
            tracing::warn!("{text}");
            control.warn(&text);
        }
        self.client.back_off(tries).await;
    }

    /// The error of the job. After a denial it restarts, which reads secrets anew.
    pub fn failure(&self, error: AwsError) -> OperatorError {
        let SinkSettings { table, access, .. } = &self.settings;
        if error.kind == ErrorKind::NotFound {
            let cure = "create it, or correct its name or region";
            return refused(&self.settings, format!("it does not exist at {}: {cure}", access.endpoint()));
        }
        let code = if error.is_transient() { UNREACHABLE } else { REFUSED };
        OperatorError::external(code, format!("the DynamoDB table '{table}': {error}"))
    }

    /// The table as it is now.
    pub async fn describe(&self, control: &CommitControl) -> Result<Table> {
        #[derive(Deserialize)]
        struct Answer {
            #[serde(rename = "Table")]
            table: Table,
        }
        let answer = self.ask("DescribeTable", format!(r#"{{"TableName":{}}}"#, self.name), control).await?;
        Ok(parse::<Answer>(&answer.map_err(|error| self.failure(error))?)?.table)
    }

    /// Tries each action with an item that lacks the key, and so cannot be written.
    pub async fn check_rights(&self, deletes: bool) -> Result<()> {
        let (table, item) = (self.settings.table.as_str(), json!({crate::publish::VERSION: {"S": "probe"}}));
        let SinkSettings { writes_ahead, has_tombstones, .. } = self.settings;
        let batch = json!({"RequestItems": {table: [{"PutRequest": {"Item": item}}]}});
        for (is_needed, action, request) in [
            (!writes_ahead, "BatchWriteItem", batch),
            (writes_ahead, "PutItem", json!({"TableName": table, "Item": item})),
            (
                writes_ahead && deletes && !has_tombstones,
                "DeleteItem",
                json!({"TableName": table, "Key": item}),
            ),
        ] {
            if is_needed
                && let Err(error) = self.client.call::<Value>(action, &request, Duration::ZERO).await
                && error.kind == ErrorKind::Denied
            {
                return Err(self.failure(error));
            }
        }
        Ok(())
    }
}
