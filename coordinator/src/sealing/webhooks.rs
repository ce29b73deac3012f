//! The addresses and headers of webhooks, which may be secrets whatever their names are.

use std::collections::BTreeMap;

use weir_connector_spec::written_secret::{STARS, carried, split_webhook_option};
use weir_core::Value;
use weir_graph::document;
use weir_proto::{convert, v1};

const HTTP_SINK: &str = "http_sink";
const URL: &str = "url";
const HEADERS: &str = "headers";
/// A shorter text may stand in a job file for other reasons too.
const UNIQUE_BYTES_MIN: usize = 12;
const WITHHELD: &str = "# The text is not kept: the address or a header of a webhook could not be hidden.\n";

/// The texts that may have secrets, with the keys that they have in SQL.
fn options(settings: &mut BTreeMap<String, Value>) -> Vec<(String, &mut String)> {
    let mut options = Vec::new();
    for (name, value) in settings {
        match (name.as_str(), value) {
            (URL, Value::Text(url)) => options.push((URL.to_owned(), url)),
            (HEADERS, Value::Map(headers)) => {
                for (header, value) in headers {
                    if let Value::Text(text) = value {
                        options.push((format!("{HEADERS}.{header}"), text));
                    }
                }
            }
            _ => {}
        }
    }
    options
}

/// The settings of an operator if it is a webhook.
fn webhook_settings(operator: &v1::Operator) -> Option<BTreeMap<String, Value>> {
    if operator.kind != HTTP_SINK {
        return None;
    }
    convert::struct_to_map(operator.settings.clone()).ok()
}

/// Makes the path, the query and the headers of a webhook written secrets.
pub(super) fn carry(operator: &mut v1::Operator) {
    let Some(mut settings) = webhook_settings(operator) else { return };
    let mut has_carried = false;
    for (key, text) in options(&mut settings) {
        if let Some((clear, secret)) = split_webhook_option(&key, text) {
            *text = format!("{clear}{}", carried("secret", secret));
            has_carried = true;
        }
    }
    if has_carried {
        operator.settings = Some(convert::map_to_struct(&settings));
    }
}

/// Whether a webhook writes out a secret that none of the `stored` operators has in the clear. Weir 0.3
/// stored them so, and to store the same again reveals nothing.
pub(super) fn has_new_secret(operator: &v1::Operator, stored: &[v1::Operator]) -> bool {
    let known = Vec::from_iter(stored.iter().flat_map(clear_secrets));
    clear_secrets(operator).iter().any(|secret| !known.contains(secret))
}

/// The parts of a webhook that [`carry`] would take.
fn clear_secrets(operator: &v1::Operator) -> Vec<String> {
    let mut settings = webhook_settings(operator).unwrap_or_default();
    let mut secrets = Vec::new();
    for (key, text) in options(&mut settings) {
        secrets.extend(split_webhook_option(&key, text).map(|(_, secret)| secret.to_owned()));
    }
    secrets
}

/// The secrets of the webhooks in a job file, each after what precedes it in its line.
fn written_in(text: &str, parameters: &BTreeMap<String, String>) -> Vec<(String, String)> {
    let Ok(read) = document::read_declaration(text, parameters, "") else { return Vec::new() };
    let mut secrets = Vec::new();
    for mut operator in read.job.operators.into_iter().filter(|operator| operator.kind == HTTP_SINK) {
        for (key, value) in options(&mut operator.settings) {
            if let Some((clear, secret)) = split_webhook_option(&key, value) {
                let before = key.split_once('.').map_or(clear, |(_, header)| header);
                secrets.push((before.to_owned(), secret.to_owned()));
            }
        }
    }
    secrets
}

/// A job file with stars for the secrets of its webhooks. The parameters that fill them become stars too.
pub(super) fn without_secrets(text: &str, parameters: &mut BTreeMap<String, String>) -> String {
    let mut shown = text.to_owned();
    if !text.contains(HTTP_SINK) {
        return shown;
    }
    // In YAML, a value that begins with a star is an alias.
    let mask = format!("hidden-{STARS}");
    for (before, secret) in written_in(text, parameters) {
        let is_unique = secret.len() >= UNIQUE_BYTES_MIN;
        let hide = |line: &str| match line.split_once(&before) {
            _ if is_unique => line.replace(&secret, &mask),
            Some((start, rest)) => format!("{start}{before}{}", rest.replacen(&secret, &mask, 1)),
            None => line.to_owned(),
        };
        shown = shown.split_inclusive('\n').map(hide).collect();
        for value in parameters.values_mut() {
            let is_part = value.len() >= UNIQUE_BYTES_MIN && secret.contains(value.as_str());
            *value = if is_part || *value == secret { mask.clone() } else { hide(value) };
        }
    }
    // Escapes, anchors and short parameters can spell a secret in a way that no search finds.
    if written_in(&shown, parameters).is_empty() {
        return shown;
    }
    parameters.values_mut().for_each(|value| STARS.clone_into(value));
    WITHHELD.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_file_loses_the_secrets_of_its_webhooks() {
        let file = |settings: &str| {
            format!("name: a\noperators:\n  - {{uid: hook, kind: http_sink, input: rows, {settings}}}\n")
        };
        let hide = |settings: &str| without_secrets(&file(settings), &mut BTreeMap::new());
        assert_eq!(
            hide("url: 'https://h/hook', headers: {X-Jwt: a, Accept: b}"),
            file("url: 'https://h/hidden-******', headers: {X-Jwt: hidden-******, Accept: b}")
        );
        assert_eq!(hide("url: '${env:HOOK}'"), file("url: '${env:HOOK}'"));
        assert_eq!(hide(r#"url: "https://h/\x61b""#), WITHHELD);

        let mut given = BTreeMap::from([("hook".to_owned(), "https://h/T1".to_owned())]);
        let text = format!("parameters: {{hook: none}}\n{}", file("url: '${hook}'"));
        assert_eq!(without_secrets(&text, &mut given), text);
        assert_eq!(given["hook"], "https://h/hidden-******");
    }
}
