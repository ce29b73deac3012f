//! Rewrites a job for another site: replaces addresses, and leaves the old store of checkpoints (pure).

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::Manifest;
use weir_connector_api::Registry;
use weir_connector_spec::Kind;
use weir_core::Value;
use weir_graph::call::{CALL, FUNCTION};
use weir_proto::{convert, v1};

use crate::standby_bucket::Trouble;

pub(super) const DIRECTORY: &str = "execution.checkpointing.dir";
/// The settings in which a bare name is replaced. A table, a key or a folder often has the name of a topic.
const OF_NAMES: [&str; 6] = ["topic", "brokers", "hostname", "port", "region", "s3.region"];
/// Stands for a source or sink that was registered without a description.
static UNDECLARED: Kind = Kind::new("", &[]);

/// The replacements of one promotion.
#[derive(Default)]
pub(super) struct Relocation {
    replacements: BTreeMap<String, String>,
    /// Those that have occurred.
    pub(super) used: BTreeSet<String>,
    /// Where, for a person. The rest of a setting may be secret.
    pub(super) changes: BTreeSet<String>,
}

/// Whether a name goes on from one character to the next: `kafka-1` is not in `kafka-10`.
fn joins(left: Option<char>, right: Option<char>) -> bool {
    [left, right].iter().all(|of| of.is_some_and(|c| c.is_alphanumeric() || "._-".contains(c)))
}

/// Whether the host or the port of a URL follows this text. A bucket is none.
fn precedes_host(text: &str) -> bool {
    text.rsplit_once("://").is_some_and(|(scheme, rest)| {
        let is_bucket = ["s3", "s3a", "gs"].iter().any(|known| scheme.ends_with(known))
            || rest.is_empty() && ["abfs", "abfss"].iter().any(|known| scheme.ends_with(known));
        !is_bucket && (rest.is_empty() || rest.ends_with(['@', ',', ':']) && !rest.contains(['/', ' ']))
    })
}

impl Relocation {
    pub(super) fn new(replacements: impl IntoIterator<Item = (String, String)>) -> Relocation {
        Relocation { replacements: replacements.into_iter().collect(), ..Relocation::default() }
    }

    /// Replaces whole names in the text of a setting, in one pass, the longest first. Returns those found.
    pub(super) fn replace(&self, setting: &str, text: &mut String) -> Vec<String> {
        let (mut result, mut found, mut at) = (String::new(), Vec::new(), 0);
        while let Some(next) = text[at..].chars().next() {
            let (before, rest) = text.split_at(at);
            let is_here = |old: &str| {
                rest.strip_prefix(old)
                    .is_some_and(|after| !joins(old.chars().next_back(), after.chars().next()))
                    && (old.contains([':', '/']) || OF_NAMES.contains(&setting) || precedes_host(before))
            };
            // A path that begins with a slash is not the end of another one.
            let begins = !joins(before.chars().next_back(), Some(if next == '/' { '_' } else { next }));
            match begins.then(|| self.replacements.iter().rfind(|(old, _)| is_here(old))).flatten() {
                Some((old, new)) => {
                    result.push_str(new);
                    found.push(old.clone());
                    at += old.len();
                }
                None => {
                    result.push(next);
                    at += next.len_utf8();
                }
            }
        }
        *text = result;
        found
    }

    /// The same, and notes the changes. Returns whether there are any.
    fn text(&mut self, (owner, setting): (&str, &str), text: &mut String) -> bool {
        let found = self.replace(setting, text);
        for old in &found {
            self.changes.insert(format!("{owner}.{setting}: {old} -> {}", self.replacements[old]));
            self.used.insert(old.clone());
        }
        !found.is_empty()
    }

    fn value(&mut self, place: (&str, &str), value: &mut Value, is_address: fn(&str) -> bool) {
        match value {
            Value::Text(text) if is_address(text) => _ = self.text(place, text),
            Value::Integer(port) if place.1 == "port" => {
                let mut text = port.to_string();
                self.text(place, &mut text);
                *value = text.parse().map_or(Value::Text(text), Value::Integer);
            }
            Value::List(values) => values.iter_mut().for_each(|value| self.value(place, value, is_address)),
            Value::Map(values) => {
                values.iter_mut().for_each(|(name, of)| self.value((place.0, name), of, is_address))
            }
            _ => {}
        }
    }

    /// Replaces `HOST:PORT` where a connector has a setting for each. Returns whether it has both.
    fn host_and_port(&mut self, owner: &str, kind: &Kind, settings: &mut BTreeMap<String, Value>) -> bool {
        let declared = kind.settings.iter().copied().flatten().find(|setting| setting.name == "port");
        let text =
            |name| settings.get(name).map(|of| of.as_text().map_or_else(|| of.to_string(), str::to_owned));
        let port = text("port").or_else(|| declared?.default.map(str::to_owned));
        let (Some(host), Some(port)) = (text("hostname"), port) else { return false };
        let mut address = format!("{host}:{port}");
        self.text((owner, "hostname"), &mut address);
        let (new_host, new_port) = address.rsplit_once(':').unwrap_or((&address, &port));
        settings.insert("hostname".to_owned(), new_host.into());
        if new_port != port {
            settings.insert("port".to_owned(), new_port.parse().map_or(new_port.into(), Value::Integer));
        }
        true
    }

    /// Rewrites the configuration and the connectors, but no expression and no code. The job keeps a
    /// directory of checkpoints only if a replacement names it.
    pub(super) fn graph(&mut self, graph: &mut v1::JobGraph, registry: &Registry) -> Result<(), Trouble> {
        graph.config.retain(|key, value| self.text(("config", key), value) || key != DIRECTORY);
        for operator in &mut graph.operators {
            let given = convert::struct_to_map(operator.settings.clone())
                .map_err(|error| Trouble(error.to_string()))?;
            let (kind, mut settings) = (operator.kind.as_str(), given.clone());
            let is_connector = registry.source(kind).is_some() || registry.sink(kind).is_some();
            let declared = registry.connectors().of_kind(kind).map_or(&UNDECLARED, |(_, kind)| kind);
            let has_address = is_connector && self.host_and_port(&operator.uid, declared, &mut settings);
            for (name, value) in &mut settings {
                if has_address && (name == "hostname" || name == "port") {
                    continue;
                }
                if is_connector || name == "table" {
                    self.value((&operator.uid, name), value, |_| true);
                } else if kind == CALL && name == FUNCTION {
                    self.value((&operator.uid, name), value, weir_core::buckets::is_bucket);
                }
            }
            if settings != given {
                operator.settings = Some(convert::map_to_struct(&settings));
            }
        }
        Ok(())
    }

    /// Rewrites the paths by which sources remember their files, or they would read them all again.
    pub(super) fn splits(&mut self, manifest: &mut Manifest) {
        let subtasks = manifest.operators.iter_mut().flat_map(|operator| &mut operator.subtasks);
        for split in subtasks.flat_map(|subtask| &mut subtask.splits) {
            self.value(("", ""), &mut split.description, |text| text.contains('/'));
        }
    }

    /// Rewrites the text of a revision, so that an edit of it does not go back to the old addresses.
    pub(super) fn document(&self, document: &mut v1::JobDocument) {
        self.replace("", &mut document.text);
        document.parameters.retain(|key, value| !self.replace(key, value).is_empty() || key != DIRECTORY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_moves_whether_its_address_is_one_setting_or_two() {
        for (old, new) in [("5433", "5434"), ("db:5433", "db:5434")] {
            let mut relocation = Relocation::new([(old.to_owned(), new.to_owned())]);
            let mut url = "jdbc:postgresql://db:5433/5433".to_owned();
            relocation.replace("url", &mut url);
            assert_eq!(url, "jdbc:postgresql://db:5434/5433");
            let at = |port| [("hostname".to_owned(), "db".into()), ("port".to_owned(), Value::Integer(port))];
            let mut settings = BTreeMap::from(at(5433));
            assert!(relocation.host_and_port("source", &UNDECLARED, &mut settings));
            assert_eq!(settings, BTreeMap::from(at(5434)));
        }
    }

    #[test]
    fn database_moves_although_its_port_is_left_out() {
        use weir_connector_spec::{Takes, setting};
        const KIND: Kind = Kind::new("cdc", &[&[setting("port", Takes::Integer(1, 65_535), "").or("5432")]]);
        let at = |host: &str| BTreeMap::from([("hostname".to_owned(), Value::from(host))]);
        let mut relocation = Relocation::new([("east:5432".to_owned(), "west:5432".to_owned())]);
        let mut settings = at("east");
        assert!(relocation.host_and_port("source", &KIND, &mut settings));
        assert_eq!(settings, at("west"));
    }

    #[test]
    fn whole_names_are_replaced_once() {
        let pairs = [("k-1", "k-2"), ("k-2", "k-1"), ("k-1:90", "m:91"), ("s3://east", "s3://west")];
        let relocation = Relocation::new(pairs.map(|(old, new)| (old.to_owned(), new.to_owned())));
        for (setting, text, expected) in [
            ("brokers", "k-1:9092,k-2:9092,k-1:90", "k-2:9092,k-1:9092,m:91"),
            ("brokers", "k-10,ök-1,k-1.example", "k-10,ök-1,k-1.example"),
            ("table", "k-1", "k-1"),
            ("path", "s3://k-1/k-1/", "s3://k-1/k-1/"),
            ("path", "gs://k-1 abfss://k-1@lake", "gs://k-1 abfss://k-1@lake"),
            ("url", "jdbc:postgresql://k-1:5432/k-1", "jdbc:postgresql://k-2:5432/k-1"),
            ("path", "s3://east/in s3://east-2/in", "s3://west/in s3://east-2/in"),
        ] {
            let mut text = text.to_owned();
            relocation.replace(setting, &mut text);
            assert_eq!(text, expected);
        }
    }
}
