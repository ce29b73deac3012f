//! The settings of a model: what its user declares, and what was found when its file was read (pure).

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use weir_connector_api::{OperatorError, Result};
use weir_core::{Settings, Value, data_type};
use weir_formats::schema::read_columns;
use weir_s3::S3Options;
use weir_s3::address::{canonical, is_bucket};

const RESOLVED: &str = "resolved";

/// The settings of a model.
#[derive(Clone, Debug)]
pub(crate) struct ModelSettings {
    /// What plans call the model, if not by its path.
    pub(crate) name: Option<String>,
    /// As the user wrote it, without `file:`.
    pub(crate) path: String,
    /// The hash that the file must have.
    pub(crate) sha256: Option<String>,
    pub(crate) inputs: SchemaRef,
    pub(crate) outputs: SchemaRef,
    pub(crate) s3: S3Options,
    /// `None` until the file was read.
    pub(crate) resolved: Option<Resolved>,
}

/// Which model the path meant when the job was submitted, and where its bytes are.
#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub(crate) sha256: String,
    /// Whether the user has stated the hash.
    pub(crate) is_pinned: bool,
    /// A small model itself: compressed by Zstandard, in base64.
    pub(crate) content: Option<String>,
    /// Of a large model: its file, by an absolute path.
    pub(crate) origin: Option<String>,
    /// Of a large model: the directory of checkpoints, which has a copy.
    pub(crate) store: Option<String>,
    /// The directory before that one. It has the copy of a job that is restored elsewhere.
    pub(crate) earlier_store: Option<String>,
}

impl Resolved {
    fn read(settings: &Settings<'_>, sha256: String) -> Resolved {
        Resolved {
            sha256,
            is_pinned: settings.boolean("pinned").unwrap_or(false),
            content: settings.text("content"),
            origin: settings.text("origin"),
            store: settings.text("store"),
            earlier_store: settings.text("earlier_store"),
        }
    }

    /// The settings that hold it.
    pub(crate) fn settings(&self) -> [(String, Value); 2] {
        let optional = [
            ("content", &self.content),
            ("origin", &self.origin),
            ("store", &self.store),
            ("earlier_store", &self.earlier_store),
        ];
        let given = optional.into_iter().filter_map(|(name, text)| Some((name, Value::Text(text.clone()?))));
        let all = given.chain([("pinned", Value::Bool(self.is_pinned))]);
        let all = Value::Map(all.map(|(name, value)| (name.to_owned(), value)).collect());
        [("sha256".to_owned(), Value::Text(self.sha256.clone())), (RESOLVED.to_owned(), all)]
    }

    /// Whether its bytes are in a bucket, by the settings of a model.
    pub(crate) fn is_in_bucket(settings: &Settings<'_>) -> bool {
        let resolved = settings.get(RESOLVED).and_then(Value::as_map);
        ["origin", "store", "earlier_store"]
            .into_iter()
            .filter_map(|name| resolved?.get(name)?.as_text())
            .any(is_bucket)
    }

    /// The file of its copy in a directory of checkpoints.
    pub(crate) fn copy_in(&self, store: &str) -> String {
        format!("{}/{}", store.trim_end_matches('/'), self.copy_path())
    }

    /// The same, relative to that directory.
    pub(crate) fn copy_path(&self) -> String {
        format!("models/{}.onnx", self.sha256)
    }
}

impl ModelSettings {
    /// Reads settings; `None` or wrong values after recording problems.
    pub(crate) fn read(settings: &Settings<'_>) -> Option<ModelSettings> {
        // Flink's models say with `task` what they are for.
        ["kind", "task"].into_iter().for_each(|name| settings.allow(name));
        let (name, path) = (settings.text("name"), location(&settings.required_text("path")));
        let wrong_path = match is_bucket(&path) {
            true => weir_s3::address::split(&path).err().map(|error| error.reason),
            false => path
                .contains("://")
                .then(|| "expected a path on this machine, s3://, gs:// or abfss://".to_owned()),
        };
        wrong_path.into_iter().for_each(|reason| settings.problem("path", reason));
        let sha256 = settings.text("sha256").map(|text| hash(settings, text));
        let keys = weir_s3::options::KEYS.into_iter();
        let keys = keys.filter_map(|key| Some((key.to_owned(), settings.text(key)?))).collect();
        let s3 = S3Options::from_config(&keys).map_err(|error| settings.problem("", error.to_string()));
        let resolved = settings.nested(RESOLVED).map(|inner| {
            let resolved = Resolved::read(&inner, sha256.clone().unwrap_or_default());
            settings.absorb(inner.finish());
            resolved
        });
        let (inputs, outputs) = (columns(settings, "inputs"), columns(settings, "outputs"));
        Some(ModelSettings { name, path, sha256, inputs: inputs?, outputs: outputs?, s3: s3.ok()?, resolved })
    }

    /// **Errors**: `model-invalid`, with all problems.
    pub(crate) fn of(fields: &BTreeMap<String, Value>) -> Result<ModelSettings> {
        let settings = Settings::new("", fields);
        let read = ModelSettings::read(&settings);
        let problems: Vec<String> = settings.finish().iter().map(ToString::to_string).collect();
        read.filter(|_| problems.is_empty())
            .ok_or_else(|| OperatorError::user("model-invalid", problems.join("; ")))
    }

    /// The error of a file that is no model, or not the one that was declared.
    pub(crate) fn invalid(&self, reason: &str) -> OperatorError {
        OperatorError::user("model-invalid", format!("'{}' {reason}", self.path))
    }
}

/// A path or an address in one spelling.
pub(crate) fn location(text: &str) -> String {
    canonical(text.strip_prefix("file://").or(text.strip_prefix("file:")).unwrap_or(text).to_owned())
}

/// The type of the items of an array, or the type itself.
pub(crate) fn item_type(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::List(item) => item.data_type(),
        other => other,
    }
}

/// Which input or output a column is named after. Case counts only where it tells two apart.
pub(crate) fn place_of(column: &str, names: &[String]) -> Option<usize> {
    let exact = names.iter().position(|name| name == column);
    exact.or_else(|| names.iter().position(|name| name.eq_ignore_ascii_case(column)))
}

/// A column for a message: `'km' FLOAT`.
pub(crate) fn declared(column: &Field) -> String {
    format!("'{}' {}", column.name(), data_type::name(column.data_type()))
}

fn hash(settings: &Settings<'_>, text: String) -> String {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        settings.problem("sha256", "expected 64 hexadecimal digits, as sha256sum prints them");
    }
    text.to_ascii_lowercase()
}

fn columns(settings: &Settings<'_>, setting: &str) -> Option<SchemaRef> {
    let schema = read_columns(settings, setting)?;
    for column in schema.fields() {
        let item = item_type(column.data_type());
        if !item.is_numeric() && !matches!(item, DataType::Boolean | DataType::Utf8) {
            let reason = "a model has numbers, BOOLEAN, STRING, and arrays of them";
            settings.problem(setting, format!("{}: {reason}", declared(column)));
        }
    }
    let nullable = schema.fields().iter().map(|column| Field::clone(column).with_nullable(true));
    Some(Arc::new(Schema::new(nullable.collect::<Vec<_>>())))
}
