//! The setting `schema_registry` of sources and sinks: an address, or a map.
//!
//! Secrets are references, `${env:NAME}` or `${file:PATH}`, which are looked up where the client is made. So
//! neither job graphs nor their metadata contain them.

use arrow_schema::Schema;
use reqwest::Url;
use weir_connector_api::{OperatorError, Result};
use weir_core::settings::nearest;
use weir_core::{Settings, Value};

use super::REFUSED;
use crate::SchemaVersions;
use crate::messages::RecordPart;

const FIELD: &str = "schema_registry";
/// The last version that a subject can have. It stands for `all`.
pub(super) const VERSION_MAX: i64 = i32::MAX as i64;

/// How the registry is reached, and what may be missing in its schemas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistrySettings {
    /// Its addresses; the next one is asked when one does not answer.
    pub urls: Vec<String>,
    /// For basic authentication.
    pub user: Option<String>,
    /// For basic authentication: a reference.
    pub password: Option<String>,
    /// For bearer authentication: a reference.
    pub token: Option<String>,
    /// File with the certificates of authorities that are trusted as well.
    pub authority: Option<String>,
    /// File with the client's certificate and its key.
    pub certificate: Option<String>,
    /// Columns that writers have removed from their schemas: they are null in such records.
    pub removed_columns: Vec<String>,
    /// Sources: the versions that the job is written for, where the user names them.
    pub accepted_versions: SchemaVersions,
    /// Sources: where the schemas of their records are registered, maybe with `*`. Other subjects can have
    /// the same schema, with another history.
    pub subjects: Vec<String>,
    /// Sources: whether these are the schemas of keys.
    pub is_of_keys: bool,
    /// Sources of Protobuf: whether writers count the entries of maps among nested types, if that is known.
    pub counts_map_entries: Option<bool>,
}

impl RegistrySettings {
    /// Reads the setting of a source with these columns; `None` after recording problems.
    pub fn read(settings: &Settings<'_>, columns: &Schema) -> Option<RegistrySettings> {
        let (mut removed_columns, mut subjects) = (Vec::new(), Vec::new());
        let (mut accepted_versions, mut counts_map_entries) = (SchemaVersions::new(), None);
        let read = RegistrySettings::read_with(settings, |given| {
            accepted_versions = versions(given, "accepted_versions");
            removed_columns = given.texts("removed_columns").unwrap_or_default();
            subjects = given.texts("subject").unwrap_or_default();
            counts_map_entries = given.boolean("counts_map_entries");
            for name in removed_columns.iter().filter(|name| columns.field_with_name(name).is_err()) {
                let near = nearest(name, columns.fields().iter().map(|field| field.name().as_str()));
                given.problem_near("removed_columns", format!("there is no column '{name}'"), near);
            }
        })?;
        Some(RegistrySettings { removed_columns, accepted_versions, subjects, counts_map_entries, ..read })
    }

    /// Fills in the subjects that clients choose for a part of these topics, unless the user names some.
    pub fn of_topics(mut self, topics: &[String], part: RecordPart) -> RegistrySettings {
        self.is_of_keys = part == RecordPart::Key;
        if self.subjects.is_empty() {
            self.subjects = topics.iter().map(|topic| part.subject(topic)).collect();
        }
        self
    }

    /// Reads the setting; `more` reads further fields of the map.
    pub fn read_with(settings: &Settings<'_>, more: impl FnOnce(&Settings<'_>)) -> Option<RegistrySettings> {
        let read = match settings.get(FIELD) {
            None => {
                let forms = "expected its address, like 'https://registry:8081', or a map with its 'url'";
                settings.problem(FIELD, format!("is missing: {forms}"));
                return None;
            }
            Some(Value::Map(_)) => {
                let given = settings.nested(FIELD)?;
                let read = RegistrySettings {
                    urls: given.required_texts("url"),
                    user: given.text("user"),
                    password: secret(&given, "password"),
                    token: secret(&given, "token"),
                    authority: given.text("ca"),
                    certificate: given.text("certificate"),
                    ..RegistrySettings::default()
                };
                if read.user.is_some() != read.password.is_some() {
                    given.problem("user", "'user' and 'password' belong together");
                }
                if read.user.is_some() && read.token.is_some() {
                    given.problem("token", "expected either a token, or a user with a password");
                }
                more(&given);
                settings.absorb(given.finish());
                read
            }
            Some(_) => RegistrySettings { urls: settings.texts(FIELD)?, ..RegistrySettings::default() },
        };
        for url in &read.urls {
            match Url::parse(url) {
                Ok(parsed) if !matches!(parsed.scheme(), "http" | "https") => {
                    settings.problem(FIELD, "expected an address that begins with http:// or https://");
                }
                Ok(parsed) if !parsed.username().is_empty() || parsed.password().is_some() => {
                    let cure = "job graphs are stored and shown: write 'user' and 'password: ${env:NAME}'";
                    settings.problem(FIELD, format!("an address must not contain a password; {cure}"));
                }
                Ok(_) => {}
                // It may have a password, and refusals are written to the audit log.
                Err(error) if url.contains(['@', '?']) => {
                    settings.problem(FIELD, format!("is no address: {error}"))
                }
                Err(error) => settings.problem(FIELD, format!("'{url}' is no address: {error}")),
            }
        }
        Some(read)
    }
}

/// A version for each subject, or `all`.
fn versions(settings: &Settings<'_>, field: &str) -> SchemaVersions {
    let Some(given) = settings.nested(field) else { return SchemaVersions::new() };
    let version = |(subject, value): (&String, &Value)| {
        given.allow(subject);
        let is_all = value.as_text() == Some("all");
        Some((subject.clone(), if is_all { VERSION_MAX } else { given.integer(subject, 1..=VERSION_MAX)? }))
    };
    let read =
        settings.get(field).and_then(Value::as_map).into_iter().flatten().filter_map(version).collect();
    settings.absorb(given.finish());
    read
}

fn secret(settings: &Settings<'_>, field: &str) -> Option<String> {
    let text = settings.text(field)?;
    if !(text.starts_with("${") && text.ends_with('}')) {
        settings.problem(field, "job graphs are stored and shown: write ${env:NAME} or ${file:PATH}");
    }
    Some(text)
}

/// Looks up `${env:NAME}` or `${file:PATH}`.
///
/// **Errors**: `schema-registry-refused`, if it is not there.
pub(super) fn look_up(reference: &str) -> Result<String> {
    let missing = |reason: String| {
        OperatorError::user(REFUSED, format!("the secret '{reference}' cannot be read: {reason}"))
    };
    let name = reference.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')).unwrap_or_default();
    weir_connector_kit::secret::look_up(name).map_err(missing)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn problems(value: Value) -> Vec<String> {
        let map = BTreeMap::from([(FIELD.to_owned(), value)]);
        let settings = Settings::new("in", &map);
        RegistrySettings::read(&settings, &Schema::empty());
        settings.finish().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn secrets_are_references() {
        assert_eq!(problems("http://registry:8081".into()), Vec::<String>::new());
        let found = [
            problems("http://weir:hunter2@registry:8081".into()),
            problems("registry:8081".into()),
            problems(Value::from([
                ("url", "https://registry".into()),
                ("user", "weir".into()),
                ("password", "hunter2".into()),
                ("removed_columns", "lat".into()),
                ("accepted_versions", Value::from([("a-value", "all".into()), ("b-value", "last".into())])),
            ])),
        ];
        expect_test::expect![[r#"
            operator 'in', schema_registry: an address must not contain a password; job graphs are stored and shown: write 'user' and 'password: ${env:NAME}'
            operator 'in', schema_registry: expected an address that begins with http:// or https://
            operator 'in', schema_registry.password: job graphs are stored and shown: write ${env:NAME} or ${file:PATH}
            operator 'in', schema_registry.accepted_versions.b-value: expected a whole number from 1 to 2147483647, found text: "last"
            operator 'in', schema_registry.removed_columns: there is no column 'lat'"#]]
        .assert_eq(&found.concat().join("\n"));
    }
}
