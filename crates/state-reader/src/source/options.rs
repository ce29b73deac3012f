//! The settings and SQL options of the source `savepoint` (pure).

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::SchemaRef;
use weir_connector_spec::Takes::{Ignored, Refused, Structure, Text, Texts};
use weir_connector_spec::{
    Connector, Draft, Kind, Scan, Setting, SqlTable, TableRules, option, setting, text, texts,
};
use weir_core::Settings;
use weir_operators::state_view::View;
use weir_s3::S3Options;

const SETTINGS: &[Setting] = &[
    // It is not marked as a path, since it may be a `file:` URL. The source checks the directory itself.
    setting("path", Text, "The directory or URL of a savepoint or checkpoint.").sql("state.path").required(),
    setting("operator", Text, "The uid of the operator.").sql("operator.uid").required(),
    setting("table", Text, "Which of its tables, if it has several.").sql("state.table"),
    setting("state_names", Structure, "A map from columns to their names in the state, where these differ."),
    setting("key", Texts, "Other names for the columns of the key, in order. SQL takes the primary key."),
    setting("s3.*", Text, "How a bucket is reached; by default as the job's keys say."),
    setting("gs.storage.root.url", Text, "Another server for `gs://`; by default as the job's key says."),
    setting("azure.endpoint", Text, "Another server for `abfss://`; by default as the job's key says."),
];

const OPTIONS: &[Setting] = &[
    option("fields.*.state-name", Text, "The name of a column in the state."),
    option("operator.uid.hash", Refused, "name the operator by 'operator.uid'"),
    option("state.backend.type", Ignored, ""),
    option("fields.*.state-type", Ignored, ""),
    option("fields.*.key-class", Ignored, ""),
    option("fields.*.key-type-factory", Ignored, ""),
    option("fields.*.value-class", Ignored, ""),
    option("fields.*.value-type-factory", Ignored, ""),
];

pub(super) const SOURCE: Kind = Kind::new("savepoint", &[weir_formats::options::SCHEMA, SETTINGS]);

/// The description of the connector.
pub static CONNECTOR: Connector = Connector {
    source: Some(&SOURCE),
    options: &[OPTIONS],
    tables: Some(&Rules),
    ..Connector::new("savepoint", "The state of an operator in a savepoint or checkpoint.")
};

struct Rules;

impl TableRules for Rules {
    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        Scan { is_bounded: true, ..Scan::default() }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> weir_connector_spec::Result<()> {
        let table = draft.table;
        draft.set_schema(table.columns_to_read(|name| read.contains(name), &[]));
        if !table.primary_key.is_empty() {
            draft.set("key", texts(table.primary_key));
        }
        for (key, rest, name) in table.under("fields.") {
            let Some(column) = rest.strip_suffix(".state-name") else { continue };
            table.check_column(key, column)?;
            draft.put(key, &["state_names", column], text(name));
        }
        Ok(())
    }
}

pub(super) struct Options {
    pub(super) path: String,
    pub(super) operator: String,
    pub(super) table: Option<String>,
    pub(super) schema: SchemaRef,
    pub(super) s3_keys: BTreeMap<String, String>,
    pub(super) s3: S3Options,
    state_names: BTreeMap<String, String>,
    key: Vec<String>,
}

impl Options {
    /// `None` after recording problems.
    pub(super) fn read(settings: &Settings<'_>) -> Option<Options> {
        let own = SOURCE.on(settings);
        let (path, operator, table, key) =
            (own.value("path"), own.value("operator"), own.get("table"), own.value("key"));
        let mut state_names = BTreeMap::new();
        if let Some(names) = settings.nested("state_names") {
            for column in settings.get("state_names")?.as_map()?.keys() {
                state_names.insert(column.clone(), names.required_text(column));
            }
            settings.absorb(names.finish());
        }
        let given = |key: &str| Some((key.to_owned(), settings.text(key)?));
        let s3_keys: BTreeMap<String, String> =
            weir_s3::options::KEYS.into_iter().filter_map(given).collect();
        let schema = weir_formats::schema::read_schema(settings)?;
        let s3 =
            S3Options::from_config(&s3_keys).map_err(|error| settings.problem("", error.to_string())).ok()?;
        Some(Options { path, operator, table, schema, s3_keys, s3, state_names, key })
    }

    /// The name that a declared column has in a table. As in Flink, the primary key may have any.
    pub(super) fn state_name(&self, column: &str, view: &View) -> String {
        let may_be_key = self.key.len() == view.key.len() && view.schema.fields().find(column).is_none();
        let place = self.key.iter().position(|key| key == column).filter(|_| may_be_key);
        let of_key = place.map(|place| view.schema.field(view.key[place]).name());
        self.state_names.get(column).or(of_key).map_or(column, String::as_str).to_owned()
    }
}
