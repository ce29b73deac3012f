//! The settings of `http_sink`. The factory reads them to check them, the writer to use them.

use std::collections::BTreeMap;
use std::time::Duration;

use arrow_schema::Schema;
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::{Method, Url};
use weir_core::key_hash::is_key_type;
use weir_core::settings::nearest;
use weir_core::{Settings, Value};

use crate::queue::QueueLimits;
use crate::secrets::{TextPart, parts};
use crate::template::{Template, TemplateProblem};

/// Answers that speak of the sender, of the moment or of the webhook, and not of the request.
const RETRIED_DEFAULT: [u16; 8] = [401, 403, 404, 407, 408, 409, 425, 429];
/// Headers that the sink sets itself.
const OWNED: [&str; 5] = ["host", "content-length", "transfer-encoding", "connection", "te"];

/// Everything a user sets on `http_sink`.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpSettings {
    /// The address, with references to secrets.
    pub url: String,
    /// How it is called.
    pub method: Method,
    /// Headers, with references to secrets.
    pub headers: BTreeMap<String, String>,
    /// The template of the body.
    pub body: Option<Value>,
    /// The header of the idempotency key.
    pub key_header: String,
    /// Columns of the idempotency key, if the user names them.
    pub key_columns: Vec<String>,
    /// Columns whose requests stay in order.
    pub order_columns: Vec<String>,
    /// Longest time for one request.
    pub timeout: Duration,
    /// Answers beside 5xx and 3xx after which a request is tried again.
    pub retried: Vec<u16>,
    /// What may wait. **Units**: bytes.
    pub buffer_bytes: usize,
    /// Requests per second over all subtasks; 0 for no limit.
    pub rate: f64,
    /// The limits of a subtask, but for the rate.
    pub limits: QueueLimits,
}

impl HttpSettings {
    /// Reads the settings; `None` after recording problems that leave nothing to go on with.
    pub fn read(settings: &Settings<'_>) -> Option<HttpSettings> {
        let own = crate::options::SINK.on(settings);
        let url: String = own.value("url");
        if let Err(reason) = check_url(&url) {
            settings.problem("url", reason);
        }
        let method = match own.get("method") {
            Some("put") => Method::PUT,
            Some("patch") => Method::PATCH,
            _ => Method::POST,
        };
        let key_header: String = own.value("idempotency_header");
        if HeaderName::from_bytes(key_header.as_bytes()).is_err() {
            settings.problem("idempotency_header", "is not the name of a header");
        }
        let limits = QueueLimits {
            attempts: own.value("attempts"),
            give_up_after: own.get("give_up_after"),
            in_flight: own.value("in_flight"),
            interval: Duration::ZERO,
        };
        let (buffer_bytes, timeout) = (own.value("buffer_bytes"), own.value::<Duration>("timeout"));
        if timeout.is_zero() {
            settings.problem("timeout", "must be longer than zero");
        }
        Some(HttpSettings {
            url,
            method,
            headers: read_headers(settings, &key_header),
            body: settings.get("body").cloned(),
            key_header,
            key_columns: own.value("idempotency_key"),
            order_columns: own.value("order_key"),
            timeout,
            retried: read_statuses(settings),
            buffer_bytes,
            rate: own.value("rate"),
            limits,
        })
    }

    /// Records a problem for everything that the input does not have.
    pub fn check_columns(&self, settings: &Settings<'_>, input: &Schema) {
        for (field, columns) in [("idempotency_key", &self.key_columns), ("order_key", &self.order_columns)] {
            for name in columns.iter().filter(|name| input.field_with_name(name).is_err()) {
                let near = nearest(name, input.fields().iter().map(|field| field.name().as_str()));
                settings.problem_near(field, format!("there is no column '{name}'"), near);
            }
        }
        for name in &self.order_columns {
            if let Ok(field) = input.field_with_name(name)
                && !is_key_type(field.data_type())
            {
                let reason = format!("column '{name}' of type {} cannot be a key", field.data_type());
                settings.problem("order_key", reason);
            }
        }
        if let Err(problems) = Template::read(self.body.as_ref(), input) {
            for TemplateProblem { path, reason, nearest } in problems {
                settings.problem_near(&format!("body{path}"), reason, nearest);
            }
        }
    }

    /// The limits of one of `parallelism` subtasks.
    pub fn limits_of_subtask(&self, parallelism: u32) -> QueueLimits {
        let interval = if self.rate > 0.0 { f64::from(parallelism) / self.rate } else { 0.0 };
        let interval = Duration::try_from_secs_f64(interval).unwrap_or(Duration::MAX / 4);
        QueueLimits { interval, ..self.limits }
    }
}

/// The text with a stand-in for each secret; `None` if one of them is the whole text.
fn plain(text: &str) -> std::result::Result<Option<String>, String> {
    if text.contains(weir_connector_spec::written_secret::STARS) {
        return Err("the stars hide a secret: write it again, or ${env:NAME} or ${file:PATH}".to_owned());
    }
    let parts = parts(text)?;
    if matches!(parts.as_slice(), [TextPart::Secret(_), ..]) {
        return Ok(None);
    }
    let plain = parts.into_iter().map(|part| match part {
        TextPart::Plain(text) => text,
        TextPart::Secret(_) => "x",
    });
    Ok(Some(plain.collect()))
}

fn check_url(text: &str) -> std::result::Result<(), String> {
    const SECRET_URL: &str =
        "a secret stands in it: job graphs are stored and shown: write ${env:NAME} or ${file:PATH}";
    let Some(plain) = plain(text)? else { return Ok(()) };
    if plain.is_empty() {
        // It is missing, which is another problem.
        return Ok(());
    }
    let url = Url::parse(&plain).map_err(|error| format!("is not a URL: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") || url.host_str().is_none() {
        return Err("must begin with https:// or http://".to_owned());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("credentials belong into 'headers', by reference".to_owned());
    }
    let has_secret = url.query_pairs().any(|(name, value)| is_secret(&name) && value != "x");
    if has_secret { Err(SECRET_URL.to_owned()) } else { Ok(()) }
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    weir_connector_spec::written_secret::HEADERS.iter().any(|word| name.contains(word))
}

fn read_headers(settings: &Settings<'_>, key_header: &str) -> BTreeMap<String, String> {
    let mut headers = BTreeMap::new();
    let Some(given) = settings.nested("headers") else { return headers };
    let names = settings.get("headers").and_then(|value| value.as_map());
    for name in names.into_iter().flat_map(|map| map.keys()) {
        let value = given.text(name).unwrap_or_default();
        let lower = name.to_ascii_lowercase();
        match plain(&value) {
            Err(reason) => given.problem(name, reason),
            Ok(_) if HeaderName::from_bytes(name.as_bytes()).is_err() => {
                given.problem(name, "is not the name of a header")
            }
            Ok(_) if OWNED.contains(&lower.as_str()) => given.problem(name, "Weir sets it itself"),
            Ok(_) if lower == key_header.to_ascii_lowercase() => {
                given.problem(name, "is the header of the idempotency key: see 'idempotency_key'")
            }
            Ok(_) if is_secret(&lower) && !value.contains("${") => {
                given.problem(name, "job graphs are stored and shown: write ${env:NAME} or ${file:PATH}")
            }
            Ok(Some(plain)) if HeaderValue::from_str(&plain).is_err() => {
                given.problem(name, "a header has no line ends")
            }
            Ok(_) => {}
        }
        headers.insert(name.clone(), value);
    }
    settings.absorb(given.finish());
    headers
}

fn read_statuses(settings: &Settings<'_>) -> Vec<u16> {
    let Some(texts) = settings.texts("retry_statuses") else { return RETRIED_DEFAULT.to_vec() };
    let statuses = texts.iter().filter_map(|text| {
        let status = text.parse().ok().filter(|status| (400..500).contains(status));
        if status.is_none() {
            settings.problem("retry_statuses", format!("expected statuses from 400 to 499, found {text}"));
        }
        status
    });
    statuses.collect()
}

#[cfg(test)]
mod tests {
    use arrow_schema::{DataType, Field};

    use super::*;

    fn problems(fields: &[(&str, Value)]) -> String {
        let map = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let settings = Settings::new("out", &map);
        let input = Schema::new(vec![Field::new("id", DataType::Int64, true)]);
        HttpSettings::read(&settings).expect("reads").check_columns(&settings, &input);
        settings.finish().iter().map(|problem| format!("{problem}\n")).collect()
    }

    #[test]
    fn all_problems_are_found_at_submission() {
        let found = problems(&[
            ("url", "ftp://host/".into()),
            (
                "headers",
                Value::from([
                    ("Authorization", "Bearer hunter2".into()),
                    ("X-Api-Key", "${env:KEY}".into()),
                    ("Host", "other".into()),
                    ("Accept", "a\nb".into()),
                    ("Idempotency-Key", "1".into()),
                ]),
            ),
            ("body", Value::from([("a", Value::from([("b", "{ix}".into())]))])),
            ("order_key", "ib".into()),
            ("retry_statuses", Value::List(vec![Value::Integer(404), Value::Integer(200)])),
        ]);
        expect_test::expect![[r#"
            operator 'out', url: must begin with https:// or http://
            operator 'out', headers.Accept: a header has no line ends
            operator 'out', headers.Authorization: job graphs are stored and shown: write ${env:NAME} or ${file:PATH}
            operator 'out', headers.Host: Weir sets it itself
            operator 'out', headers.Idempotency-Key: is the header of the idempotency key: see 'idempotency_key'
            operator 'out', retry_statuses: expected statuses from 400 to 499, found 200
            operator 'out', order_key: there is no column 'ib'; did you mean 'id'?
            operator 'out', body.a.b: there is no column 'ix'; write '{{' for a brace; did you mean 'id'?
        "#]]
        .assert_eq(&found);
    }

    #[test]
    fn secrets_in_urls_are_references() {
        for (url, is_right) in [
            ("https://hooks.example.com/a?b=1", true),
            ("${env:SLACK_URL}", true),
            ("https://example.com/${file:/run/path}?token=${env:T}", true),
            ("https://example.com/?api_token=hunter2", false),
            ("https://me:hunter2@example.com/", false),
            ("https://${secret}/", false),
            ("example.com", false),
        ] {
            assert_eq!(problems(&[("url", url.into())]).is_empty(), is_right, "{url}");
        }
    }

    #[test]
    fn rate_is_shared_by_the_subtasks() {
        let fields =
            BTreeMap::from([("url".into(), "https://a".into()), ("rate".into(), Value::Integer(10))]);
        let settings = HttpSettings::read(&Settings::new("", &fields)).expect("right");
        assert_eq!(settings.limits_of_subtask(4).interval, Duration::from_millis(400));
    }
}
