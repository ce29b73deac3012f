//! The connector `http`, with all its settings and options, and what its SQL tables add to them.

use weir_connector_spec::Takes::{Choice, Duration, Integer, Number, Structure, Text, Texts};
use weir_connector_spec::{
    Connector, Draft, Kind, Result, Setting, TableRules, option, setting, text, texts,
};

const SETTINGS: &[Setting] = &[
    setting("url", Text, "The address; a reference if it is a secret itself.").in_sql().required().secret(),
    setting("method", Choice(&["post", "put", "patch"]), "The method.").in_sql().or("post"),
    setting("headers", Structure, "Names and values. Secret headers must be references.").secret(),
    setting("body", Structure, "A template; by default the row as JSON.").in_sql().secret(),
    setting(
        "idempotency_key",
        Texts,
        "The columns that identify an event; in SQL by default the primary key.",
    )
    .in_sql(),
    setting("idempotency_header", Text, "The header that carries that key.").in_sql().or("Idempotency-Key"),
    setting("order_key", Texts, "Rows with equal values here are sent one at a time, in order.").in_sql(),
    setting("in_flight", Integer(1, 1000), "Concurrent requests per subtask.").in_sql().or("8"),
    setting("rate", Number(0.0, 1e6), "Requests per second over all subtasks. 0 is unlimited.")
        .in_sql()
        .or("0"),
    setting("timeout", Duration, "How long to wait for a response.").in_sql().or("10 s"),
    setting("attempts", Integer(1, 1000), "Gives a request up after so many failures while others succeed.")
        .in_sql()
        .or("5"),
    setting("give_up_after", Duration, "Gives a request up this long after its row arrived.").in_sql(),
    setting(
        "retry_statuses",
        Texts,
        "The 4xx statuses to retry; by default 401, 403, 404, 407, 408, 409, 425, 429.",
    )
    .in_sql(),
    setting("buffer_bytes", Integer(65_536, 1 << 30), "The buffer for waiting requests, per subtask.")
        .in_sql()
        .or("16777216"),
];

const OPTIONS: &[Setting] = &[
    option("format", Choice(&["json"]), "The format of bodies."),
    option("headers.*", Text, "Sets `headers`.").secret(),
];

/// `http_sink`.
pub const SINK: Kind = Kind::new("http_sink", &[SETTINGS]).with_pending_output();

/// Webhooks.
pub const HTTP: Connector = Connector {
    sink: Some(&SINK),
    options: &[OPTIONS],
    tables: Some(&HttpTables),
    ..Connector::new("http", "A webhook, which gets one request for each row.")
};

struct HttpTables;

impl TableRules for HttpTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        let table = draft.table;
        if !table.primary_key.is_empty() {
            draft.settings.entry("idempotency_key".to_owned()).or_insert(texts(table.primary_key));
        }
        for (key, name, value) in table.under("headers.") {
            draft.put(key, &["headers", name], text(value));
        }
        Ok(())
    }
}
