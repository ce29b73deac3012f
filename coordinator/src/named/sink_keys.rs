//! Says whether a rebuild still reaches the rows that a sink has written under an earlier key (pure).

use std::collections::BTreeMap;

use arrow_schema::DataType;
use weir_connector_api::Registry;
use weir_core::widening::fits;
use weir_core::{Value, data_type};
use weir_graph::PlannedOperator;

/// The settings of a schema registry that only say how it is reached.
const REGISTRY_ACCESS: [&str; 6] = ["url", "user", "password", "token", "ca", "certificate"];

/// Why old rows may be out of reach.
#[derive(PartialEq, Debug)]
pub(super) enum KeyChange {
    /// The target knows a row by one text, which the sink would spell in another way.
    Respelled,
    /// The new type of a column cannot hold all old values. The clause names it.
    Narrowed(String),
}

/// The settings from which a sink spells the one text that identifies a row in its target. Its deletions
/// reach no row that was written with others. `None` for a target that has the columns of its key.
pub(super) fn spelling(kind: &str, settings: &BTreeMap<String, Value>) -> Option<BTreeMap<String, Value>> {
    let key = match settings.get("key") {
        Some(Value::List(columns)) => columns.clone(),
        single => Vec::from_iter(single.cloned()),
    };
    let mut spelling = BTreeMap::new();
    match (kind, settings.get("key_format")) {
        ("elasticsearch_sink", _) => {
            spelling.extend(settings.get("key_delimiter").map(|text| ("delimiter".to_owned(), text.clone())));
        }
        ("kafka_sink", Some(Value::Map(format))) => spelling.clone_from(format),
        // Such a key is a bare value, without the name of its column.
        ("kafka_sink", word) if key.len() == 1 && word.is_none_or(|word| word.as_text() == Some("text")) => {
            return Some(spelling);
        }
        ("kafka_sink", _) => {}
        _ => return None,
    }
    spelling.entry("format".to_owned()).or_insert_with(|| "json".into());
    if !is_avro(&spelling) {
        spelling.remove("not_null");
    }
    if let Some(Value::Map(registry)) = spelling.remove("schema_registry") {
        spelling.extend(registry.into_iter().filter(|(name, _)| !REGISTRY_ACCESS.contains(&name.as_str())));
    }
    spelling.insert("columns".to_owned(), Value::List(key));
    Some(spelling)
}

/// Such keys begin with the id of their schema, which any other type changes.
fn is_avro(spelling: &BTreeMap<String, Value>) -> bool {
    spelling.get("format").and_then(Value::as_text) == Some("avro")
}

/// What the types of the key of `new` mean for the rows that `old` has written to the same place.
pub(super) fn type_change(
    old: &PlannedOperator,
    new: &PlannedOperator,
    registry: &Registry,
) -> Option<KeyChange> {
    let key_of = |sink: &PlannedOperator| {
        let configured = registry.configured_sink(&sink.kind, &sink.settings).ok()?;
        Some(configured.keyed_target(&sink.settings, &sink.output)?.key)
    };
    let key = key_of(new)?;
    let spelling = spelling(&new.kind, &new.settings);
    let old_key = key_of(old).filter(|_| spelling.is_some()).unwrap_or_else(|| key.clone());
    let changes = old_key.iter().zip(&key).filter_map(|(old_name, name)| {
        let from = old.output.field_with_name(old_name).ok()?.data_type();
        let to = new.output.field_with_name(name).ok()?.data_type();
        column_change(name, (from, to), spelling.as_ref())
    });
    changes.max_by_key(|change| *change == KeyChange::Respelled)
}

fn column_change(
    name: &str,
    (from, to): (&DataType, &DataType),
    spelling: Option<&BTreeMap<String, Value>>,
) -> Option<KeyChange> {
    let has_same_texts = match (from, to) {
        (DataType::Decimal128(_, scale), DataType::Decimal128(_, other)) => scale == other,
        _ => from.is_integer() && to.is_integer(),
    };
    if from != to && spelling.is_some_and(|spelling| is_avro(spelling) || !has_same_texts) {
        return Some(KeyChange::Respelled);
    }
    let [before, after] = [from, to].map(data_type::name);
    (!fits(from, to)).then(|| KeyChange::Narrowed(format!("its key '{name}' was {before} and is {after}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_topic(key_format: Value) -> Option<BTreeMap<String, Value>> {
        spelling(
            "kafka_sink",
            &[("key".to_owned(), "k".into()), ("key_format".to_owned(), key_format)].into(),
        )
    }

    fn avro(url: &str, not_null: &str) -> Option<BTreeMap<String, Value>> {
        let registry = Value::from([("url", url.into())]);
        let format =
            [("format", "avro".into()), ("schema_registry", registry), ("not_null", not_null.into())];
        of_topic(Value::from(format))
    }

    #[test]
    fn only_settings_that_change_the_bytes_of_a_key_count() {
        let json = Value::from([("format", "json".into()), ("not_null", "k".into())]);
        assert_eq!(of_topic("json".into()), of_topic(json));
        assert_ne!(of_topic("json".into()), of_topic("text".into()));
        assert_ne!(of_topic("json".into()), avro("a", "k"));
        assert_eq!(avro("a", "k"), avro("b", "k"));
        assert_ne!(avro("a", "k"), avro("a", ""));
    }

    #[test]
    fn types_respell_or_narrow_a_key() {
        // For a table, for keys in JSON, and for keys in Avro.
        for (from, to, wanted) in [
            ("INT", "INT", "---"),
            ("INT", "BIGINT", "--R"),
            ("BIGINT", "INT", "NNR"),
            ("STRING", "INT", "NRR"),
            ("FLOAT", "DOUBLE", "-RR"),
            ("DECIMAL(9, 2)", "DECIMAL(12, 2)", "--R"),
            ("DECIMAL(9, 2)", "DECIMAL(9, 1)", "NRR"),
        ] {
            let types = [from, to].map(|name| data_type::parse(name).unwrap());
            let letter =
                |spelling: Option<_>| match column_change("k", (&types[0], &types[1]), spelling.as_ref()) {
                    None => '-',
                    Some(KeyChange::Respelled) => 'R',
                    Some(KeyChange::Narrowed(_)) => 'N',
                };
            let found = String::from_iter([None, of_topic("json".into()), avro("a", "k")].map(letter));
            assert_eq!(found, wanted, "{from} to {to}");
        }
    }
}
