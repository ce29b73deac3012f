//! The connector `dynamodb`, with all its settings and options.

use weir_aws::options::CONNECTION;
use weir_connector_kit::split_updates::IGNORE_REFUSED_UPDATES;
use weir_connector_spec::Takes::{Boolean, Choice, Duration, Ignored, Integer, Text, Texts};
use weir_connector_spec::{
    Accepts, Connector, Draft, Kind, Result, Setting, SqlTable, SqlType, TableRules, option, setting, text,
    texts,
};

const WRITING: &[Setting] = &[
    setting("table", Text, "The name or ARN of the table.").sql("table-name").required(),
    setting("key", Texts, "The columns of the table's key. SQL takes the primary key."),
    setting("table_key", Texts, "Set at submission if there is no `key`: the key that the table has."),
    setting("delivery", Choice(&["exactly_once", "at_least_once"]), "With each checkpoint, or at once.")
        .or("exactly_once"),
    setting("ignore_nulls", Boolean, "Leaves out the columns that are null.")
        .sql("sink.ignore-nulls")
        .or("false"),
    setting("requests", Integer(1, 10_000), "The most requests of a subtask at one time.")
        .sql("sink.requests.max-inflight")
        .or("50"),
    setting("fail_on_error", Boolean, "Fails after 5 s without DynamoDB, instead of 5 min.")
        .sql("sink.fail-on-error")
        .or("false"),
    setting(
        "tombstones",
        Boolean,
        "Exactly once: marks items with `_weir_deleted` instead of deleting them. A query that may delete \
         must set it.",
    )
    .sql("sink.tombstones")
    .or("false"),
    setting(
        "skip_refused_items",
        Boolean,
        "Exactly once: goes on with a warning if DynamoDB refuses an item.",
    )
    .sql("sink.skip-refused-items")
    .or("false"),
    setting("batch_items", Integer(1, 25), "At least once: the items of a request.")
        .sql("sink.batch.max-size")
        .or("25"),
    setting("flush_items", Integer(1, i64::MAX), "At least once: the most keys that wait.")
        .sql("sink.requests.max-buffered")
        .or("10000"),
    setting("flush_interval", Duration, "At least once: the longest wait of a row.")
        .sql("sink.flush-buffer.timeout")
        .or("1 s"),
    setting("ignore_rollbacks", Boolean, "Goes on if the table was replaced.").in_sql().or("false"),
    IGNORE_REFUSED_UPDATES,
    setting("local_times", Texts, "The timestamps without a `Z`, like `a.b`. SQL takes each `TIMESTAMP`."),
    setting("maps", Texts, "The arrays of keys and values that are maps. SQL takes each `MAP`."),
];

const OPTIONS: &[Setting] = &[
    option("sink.delivery-guarantee", Choice(&["exactly-once", "at-least-once"]), "Sets `delivery`."),
    option("sink.flush-buffer.size", Ignored, ""),
];

/// `dynamodb_sink`.
pub const SINK: Kind = Kind::new("dynamodb_sink", &[WRITING, CONNECTION]).with_pending_output();

/// Tables of DynamoDB.
pub const DYNAMODB: Connector = Connector {
    sink: Some(&SINK),
    options: &[OPTIONS, weir_aws::options::OPTIONS],
    is_keyed: true,
    tables: Some(&DynamoDbTables),
    ..Connector::new("dynamodb", "A table of Amazon DynamoDB.")
};

struct DynamoDbTables;

impl TableRules for DynamoDbTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    /// It asks that a request has only the last row of a key, which always holds.
    fn is_partitioned(&self, _table: &SqlTable<'_>) -> bool {
        true
    }

    fn accepts(&self, _table: &SqlTable<'_>) -> Accepts {
        Accepts::Upserts
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        let table = draft.table;
        if let Some(guarantee) = table.option("sink.delivery-guarantee") {
            draft.put("sink.delivery-guarantee", &["delivery"], text(guarantee.replace('-', "_")));
        }
        let paths_where = |is: fn(&SqlType) -> bool| {
            table.columns.iter().flat_map(|column| paths(&column.name, &column.sql_type, is)).collect()
        };
        for (setting, names) in [
            ("key", table.primary_key.to_vec()),
            ("local_times", paths_where(|of| matches!(of, SqlType::Timestamp(_)))),
            ("maps", paths_where(|of| of.entry().is_some())),
        ] {
            if !names.is_empty() {
                draft.set(setting, texts(names));
            }
        }
        Ok(())
    }
}

/// The parts of a type for which `is` holds. The items of an array have the array's path.
fn paths(path: &str, of: &SqlType, is: fn(&SqlType) -> bool) -> Vec<String> {
    let mut found = match (of, of.entry()) {
        (_, Some((key, value))) => paths(path, &SqlType::entries(key, value), is),
        (SqlType::Array(item), _) => paths(path, item, is),
        (SqlType::Row(fields) | SqlType::Structured(_, fields), _) => {
            fields.iter().flat_map(|(name, of)| paths(&format!("{path}.{name}"), of, is)).collect()
        }
        _ => Vec::new(),
    };
    found.extend(is(of).then(|| path.to_owned()));
    found
}
