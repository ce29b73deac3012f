//! The settings of `iceberg_source` and `iceberg_sink` (pure).

use std::collections::BTreeMap;

use arrow_schema::{Fields, Schema, SchemaRef};
use reqwest::Url;
use weir_connector_spec::Declared;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;
use weir_core::{Settings, Value, data_type};
use weir_formats::parquet::TableTypes;
use weir_operator_api::{OperatorError, Result};
use weir_s3::S3Options;
use weir_s3::options::{KEYS, S3_ALLOW_HTTP, S3_ENDPOINT, S3_PATH_STYLE};

use crate::error::TableName;
use crate::options::{IMPLIED_DATABASE, SINK, SOURCE};
use crate::{columns, partition};

/// How a job proves itself to the catalog. Its secrets are references like `env:NAME`.
#[derive(Clone, Debug)]
pub enum Login {
    Anonymous,
    Token(String),
    Client { credential: String, server: Option<String>, scope: String },
}

/// How a table is reached.
#[derive(Clone, Debug)]
pub struct Access {
    /// Without a slash at its end.
    pub uri: String,
    pub warehouse: Option<String>,
    pub login: Login,
    pub name: TableName,
    /// Whether the namespace is the database in SQL.
    pub is_namespace_implied: bool,
    pub s3: BucketAccess,
}

/// How the buckets of a table are reached.
#[derive(Clone, Debug, Default)]
pub struct BucketAccess {
    pub options: S3Options,
    /// References to the id and the secret of the table's own key.
    pub key: Option<(String, String)>,
}

impl Access {
    pub fn read(settings: &Settings<'_>, own: Declared<'_, '_>) -> Access {
        let address = |name: &str| {
            let given: String = own.get(name)?;
            let is_plain = |url: Url| {
                let has_more = url.query().or(url.fragment()).or(url.password()).is_some();
                matches!(url.scheme(), "http" | "https") && url.username().is_empty() && !has_more
            };
            if !Url::parse(&given).is_ok_and(is_plain) {
                let expected = "expected the address of a REST service, like https://example.com/api, \
                                without a user or a query";
                settings.problem(name, expected);
            }
            Some(given)
        };
        let reference = |name: &str| {
            let given: String = own.get(name)?;
            let inner = given.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
            let inner = inner.filter(|inner| inner.starts_with("env:") || inner.starts_with("file:"));
            if inner.is_none() {
                settings.problem(name, "a secret must be a reference: write ${env:NAME} or ${file:PATH}");
            }
            inner.map(str::to_owned)
        };
        let (server, scope) = (address("oauth2_server_uri"), own.value("scope"));
        let login = match (reference("token"), reference("credential")) {
            (None, None) => Login::Anonymous,
            (None, Some(credential)) => Login::Client { credential, server, scope },
            (Some(token), credential) => {
                credential
                    .into_iter()
                    .for_each(|_| settings.problem("token", "leave it or the credential out"));
                Login::Token(token)
            }
        };
        let uri = address("uri").unwrap_or_default().trim_end_matches('/').to_owned();
        let (id, secret) = (reference("access_key_id"), reference("secret_access_key"));
        if id.is_some() != secret.is_some() {
            let given = if id.is_some() { "access_key_id" } else { "secret_access_key" };
            settings.problem(given, "a key for S3 needs both its id and its secret");
        }
        let name = table_name(settings, own);
        let s3 = BucketAccess { options: s3_options(settings), key: id.zip(secret) };
        Access {
            uri,
            warehouse: own.get("warehouse"),
            login,
            name,
            is_namespace_implied: own.value(IMPLIED_DATABASE),
            s3,
        }
    }
}

fn table_name(settings: &Settings<'_>, own: Declared<'_, '_>) -> TableName {
    let namespace = Vec::from_iter(own.value::<String>("database").split('.').map(str::to_owned));
    if namespace.iter().any(String::is_empty) {
        settings.problem("database", "expected a name, or names with single dots between them");
    }
    let table: String = own.value("table");
    if matches!(table.as_str(), "" | "." | "..") {
        settings.problem("table", "expected the name of a table in the catalog");
    }
    TableName { namespace, table }
}

fn s3_options(settings: &Settings<'_>) -> S3Options {
    let mut keys = BTreeMap::new();
    for key in KEYS {
        let is_switch = [S3_PATH_STYLE, S3_ALLOW_HTTP].contains(&key);
        let given =
            if is_switch { settings.boolean(key).map(|is| is.to_string()) } else { settings.text(key) };
        keys.extend(given.map(|value| (key.to_owned(), value)));
    }
    S3Options::from_config(&keys).unwrap_or_else(|error| {
        let key = KEYS.into_iter().find(|key| *key == error.subject);
        settings.problem(key.unwrap_or(S3_ENDPOINT), error.reason);
        S3Options::default()
    })
}

/// Everything a user sets on `iceberg_sink`.
#[derive(Clone, Debug)]
pub struct SinkSettings {
    pub access: Access,
    pub partition_by: Vec<String>,
    pub types: TableTypes,
    /// Whether it appends also to a table that asks for upserts.
    pub always_appends: bool,
    pub ignores_rollbacks: bool,
    pub maintains: bool,
}

impl SinkSettings {
    /// Reads the settings, and records their problems.
    pub fn read(settings: &Settings<'_>) -> SinkSettings {
        let own = SINK.on(settings);
        let upserts = own.get::<bool>("upsert_enabled");
        if upserts == Some(true) {
            settings.problem("upsert_enabled", "the sink appends: for upserts, use delta_sink");
        }
        SinkSettings {
            access: Access::read(settings, own),
            partition_by: own.value("partition_by"),
            types: TableTypes::read(&own),
            always_appends: upserts == Some(false),
            ignores_rollbacks: own.value("ignore_rollbacks"),
            maintains: own.value("maintenance"),
        }
    }

    /// Reads settings that are checked already.
    pub fn of(settings: &BTreeMap<String, Value>) -> SinkSettings {
        SinkSettings::read(&Settings::new("", settings))
    }

    /// Records the problems that they have with this input.
    pub fn check_input(&self, settings: &Settings<'_>, input: &Schema) {
        let fields = written_fields(input);
        if let Err(reason) = columns::declared(&fields, &mut 0) {
            settings.problem("table", reason);
        }
        self.types.check(settings, &fields);
        let (setting, names) = ("partition_by", &self.partition_by);
        for (index, name) in names.iter().enumerate() {
            match fields.find(name).map(|(_, field)| field.data_type()) {
                None => {
                    let near = nearest(name, fields.iter().map(|field| field.name().as_str()));
                    settings.problem_near(setting, format!("the input has no column '{name}'"), near);
                }
                Some(_) if names[..index].contains(name) => {
                    settings.problem(setting, format!("'{name}' is named twice"));
                }
                Some(of) if !partition::takes(of) => {
                    let of = data_type::name(of);
                    settings.problem(setting, format!("'{name}' is {of}: choose a column of another type"));
                }
                Some(_) => {}
            }
        }
    }
}

/// The columns of an input, without the hidden one of changes.
pub fn written_fields(input: &Schema) -> Fields {
    input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN).cloned().collect()
}

/// Which snapshot a source reads.
#[derive(Clone, Debug)]
pub enum Choice {
    Current,
    Id(i64),
    AsOfMs(i64),
    Branch(String),
    Tag(String),
}

/// Everything a user sets on `iceberg_source`.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    pub access: Access,
    pub schema: SchemaRef,
    pub choice: Choice,
    pub is_time_ordered: bool,
}

impl SourceSettings {
    /// Reads the settings; `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<SourceSettings> {
        let own = SOURCE.on(settings);
        let choices = [
            ("snapshot_id", own.get("snapshot_id").map(Choice::Id)),
            ("as_of_timestamp_ms", own.get("as_of_timestamp_ms").map(Choice::AsOfMs)),
            ("branch", own.get("branch").map(Choice::Branch)),
            ("tag", own.get("tag").map(Choice::Tag)),
        ];
        let mut given = choices.into_iter().filter_map(|(name, choice)| Some((name, choice?)));
        let choice = given.next().map_or(Choice::Current, |(_, choice)| choice);
        for (name, _) in given {
            settings.problem(name, "choose the snapshot in one way: by its id, a time, a branch or a tag");
        }
        let access = Access::read(settings, own);
        Some(SourceSettings {
            access,
            schema: weir_formats::schema::read_schema(settings)?,
            choice,
            is_time_ordered: own.value("time_ordered"),
        })
    }

    /// Reads settings that are checked already.
    pub fn of(settings: &BTreeMap<String, Value>) -> Result<SourceSettings> {
        SourceSettings::read(&Settings::new("", settings))
            .ok_or_else(|| OperatorError::internal("the settings of an Iceberg source were not checked"))
    }
}
