//! Finds what a job needs beyond the [feature level](weir_core::feature_level) of its cluster (pure).

use std::collections::BTreeMap;

use weir_connector_spec::{Connector, Connectors, Setting};
use weir_core::{FeatureLevel, Value};

use crate::SubmittedJob;
use crate::config::{ALLOW_DUPLICATES, FROM_NOW_ON, KEEP_STEPS};
use crate::pattern::words;

/// Something in a job that no [`Setting`] declares as new.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature<'a> {
    /// A configuration key.
    ConfigKey(&'a str),
    /// A kind of operator, lookup table or function.
    Kind(&'a str),
    /// A setting of one kind.
    Setting {
        /// The kind.
        kind: &'a str,
        /// The setting.
        name: &'a str,
    },
    /// A value of an older setting.
    Choice {
        /// The kind.
        kind: &'a str,
        /// The setting.
        name: &'a str,
        /// The value, in lower case.
        value: &'a str,
    },
    /// A built-in function of expressions.
    Call(&'a str),
}

/// Features, each with the level that it needs.
pub type FeatureLevels = [(Feature<'static>, FeatureLevel)];

/// That of a PyFlink stage that deals its rows or carries environment variables.
const PYFLINK_FACTORY: &str = "pyflink._job.payloads.create_since_0_4";

/// The features that the release before lacks.
pub const NEW_FEATURES: &FeatureLevels = &[
    // The leader removes these keys before it stores the job, so no other process has to know them.
    (Feature::ConfigKey(KEEP_STEPS), FeatureLevel::V0_3),
    (Feature::ConfigKey(ALLOW_DUPLICATES), FeatureLevel::V0_3),
    (Feature::ConfigKey(FROM_NOW_ON), FeatureLevel::V0_3),
    (Feature::Call("sql_exact_decimal"), FeatureLevel::V0_4),
    (Feature::Setting { kind: "python", name: "argument_types" }, FeatureLevel::V0_4),
    (Feature::Choice { kind: "python", name: "factory", value: PYFLINK_FACTORY }, FeatureLevel::V0_4),
    (Feature::Choice { kind: "mysql_cdc_source", name: "start", value: "timestamp" }, FeatureLevel::V0_4),
];

/// A field of a job that needs a higher level than the cluster has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FieldAboveLevel {
    /// The uid of its operator; empty for a configuration key.
    pub operator: String,
    /// Its path in the operator.
    pub field: String,
    /// The level that it needs.
    pub since: FeatureLevel,
}

/// The fields of a job that a cluster at `level` must refuse.
pub fn fields_above(
    level: FeatureLevel,
    job: &SubmittedJob,
    connectors: &Connectors,
) -> Vec<FieldAboveLevel> {
    LevelCheck { level, features: NEW_FEATURES, connectors, found: Vec::new() }.of_job(job)
}

struct LevelCheck<'a> {
    level: FeatureLevel,
    features: &'a FeatureLevels,
    connectors: &'a Connectors,
    found: Vec<FieldAboveLevel>,
}

impl LevelCheck<'_> {
    fn of_job(mut self, job: &SubmittedJob) -> Vec<FieldAboveLevel> {
        for key in job.config.keys() {
            self.require("", key.clone(), self.since(Feature::ConfigKey(key)));
        }
        for operator in &job.operators {
            self.require(&operator.uid, "kind".to_owned(), self.since(Feature::Kind(&operator.kind)));
            self.check_settings(&operator.uid, "", &operator.kind, &operator.settings);
            for (name, value) in &operator.settings {
                self.require(&operator.uid, name.clone(), self.since_of_calls(value));
            }
        }
        self.found
    }

    /// `prefix` is the path of nested settings, with its last dot.
    fn check_settings(&mut self, uid: &str, prefix: &str, kind: &str, settings: &BTreeMap<String, Value>) {
        let format = settings.get("format").and_then(Value::as_text);
        let declared = declared_settings(self.connectors, kind, format);
        for (name, value) in settings {
            let field = format!("{prefix}{name}");
            // Without a `format`, several formats may declare the name.
            let of_name = declared.iter().filter(|setting| setting.name == name);
            let mut since = of_name.map(|setting| setting.since).min();
            since = since.max(self.since(Feature::Setting { kind, name }));
            if let Some(text) = value.as_text() {
                since = since.max(self.since(Feature::Choice { kind, name, value: &text.to_lowercase() }));
            }
            self.require(uid, field.clone(), since);
            let Some(inner) = value.as_map() else { continue };
            if let Some(inner_kind) = inner.get("kind").and_then(Value::as_text) {
                self.require(uid, format!("{field}.kind"), self.since(Feature::Kind(inner_kind)));
                self.check_settings(uid, &format!("{field}."), inner_kind, inner);
            } else if inner.contains_key("format") {
                self.check_settings(uid, &format!("{field}."), kind, inner);
            }
        }
    }

    /// The highest level among the functions that any text in a value calls.
    fn since_of_calls(&self, value: &Value) -> Option<FeatureLevel> {
        match value {
            Value::Text(text) => {
                let words = words::split(text);
                let calls = words.windows(2).filter(|pair| pair[1].is("("));
                calls.filter_map(|pair| self.since(Feature::Call(&pair[0].text.to_lowercase()))).max()
            }
            Value::List(items) => items.iter().filter_map(|item| self.since_of_calls(item)).max(),
            Value::Map(fields) => fields.values().filter_map(|field| self.since_of_calls(field)).max(),
            _ => None,
        }
    }

    fn since(&self, feature: Feature<'_>) -> Option<FeatureLevel> {
        self.features.iter().find(|(listed, _)| *listed == feature).map(|(_, since)| *since)
    }

    fn require(&mut self, uid: &str, field: String, since: Option<FeatureLevel>) {
        if let Some(since) = since.filter(|since| *since > self.level) {
            self.found.push(FieldAboveLevel { operator: uid.to_owned(), field, since });
        }
    }
}

/// The settings of a connector's kind, with those of its format, or of all its formats if none is named.
fn declared_settings(connectors: &Connectors, kind: &str, format: Option<&str>) -> Vec<&'static Setting> {
    let with_kind = |connector: &'static Connector| {
        let (_, found) = connector.kinds().find(|(_, own)| own.name == kind)?;
        Some((connector, found))
    };
    let Some((connector, kind)) = connectors.iter().find_map(with_kind) else { return Vec::new() };
    let formats = connector.formats.iter();
    let used = formats.filter(|own| format.is_none_or(|word| own.word.eq_ignore_ascii_case(word)));
    let of_formats = used.flat_map(|own| own.read.iter().chain(own.written));
    kind.settings.iter().chain(of_formats).copied().flatten().collect()
}

#[cfg(test)]
mod tests {
    use weir_connector_spec::{Format, Kind, Takes, setting};

    use super::*;
    use crate::SubmittedOperator;

    const NEW: FeatureLevel = FeatureLevel::CURRENT;
    const SETTINGS: &[Setting] =
        &[setting("path", Takes::Text, ""), setting("encoding", Takes::Text, "").since(NEW)];
    const CSV: Format =
        Format { read: &[&[setting("quote", Takes::Text, "").since(NEW)]], ..Format::new("csv", "csv") };
    const RAW: Format = Format { read: &[&[setting("quote", Takes::Text, "")]], ..Format::new("raw", "raw") };
    static FILES: Connector = Connector {
        source: Some(&Kind::new("files", &[SETTINGS])),
        lookup: Some(&Kind::new("file", &[SETTINGS])),
        formats: &[&CSV, &RAW],
        ..Connector::new("files", "")
    };
    const FEATURES: &FeatureLevels = &[
        (Feature::ConfigKey("new.key"), NEW),
        (Feature::Kind("new_kind"), NEW),
        (Feature::Call("new_function"), NEW),
        (Feature::Setting { kind: "join", name: "hint" }, NEW),
        (Feature::Choice { kind: "files", name: "path", value: "stdin" }, NEW),
    ];

    /// The fields that the oldest level refuses. The current one must refuse none.
    fn refused(job: &SubmittedJob) -> Vec<String> {
        let mut connectors = Connectors::default();
        connectors.add(&FILES);
        let check = |level| {
            LevelCheck { level, features: FEATURES, connectors: &connectors, found: Vec::new() }.of_job(job)
        };
        assert_eq!(check(NEW), []);
        check(FeatureLevel::OLDEST).into_iter().map(|found| found.field).collect()
    }

    fn refused_of(kind: &str, settings: &[(&str, Value)]) -> Vec<String> {
        let settings = settings.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let operator = SubmittedOperator { kind: kind.to_owned(), settings, ..Default::default() };
        refused(&SubmittedJob { operators: vec![operator], ..Default::default() })
    }

    #[test]
    fn declared_setting_needs_its_level_also_in_a_format_or_a_lookup_table() {
        assert_eq!(refused_of("files", &[("path", "/in".into()), ("encoding", "x".into())]), ["encoding"]);
        assert!(refused_of("own_source", &[("encoding", "x".into())]).is_empty());
        assert_eq!(refused_of("files", &[("format", "csv".into()), ("quote", "'".into())]), ["quote"]);
        assert!(refused_of("files", &[("format", "raw".into()), ("quote", "'".into())]).is_empty());
        let key_format = Value::from([("format", Value::from("csv")), ("quote", Value::from("'"))]);
        assert_eq!(refused_of("files", &[("key_format", key_format)]), ["key_format.quote"]);
        let table = Value::from([("kind", Value::from("file")), ("encoding", Value::from("x"))]);
        assert_eq!(refused_of("lookup", &[("table", table)]), ["table.encoding"]);
    }

    #[test]
    fn call_of_a_new_function_needs_its_level_at_any_depth() {
        let call = || Value::from("1 < new_function(s)");
        assert_eq!(refused_of("filter", &[("where", call())]), ["where"]);
        let nested = Value::List(vec![Value::from([("left", call())])]);
        assert_eq!(refused_of("join", &[("on", nested)]), ["on"]);
        assert!(refused_of("filter", &[("where", "new_function = 'new_function(s)'".into())]).is_empty());
    }

    #[test]
    fn listed_feature_needs_its_level() {
        let config = ["new.key", "old.key"].map(|key| (key.to_owned(), Value::from("1"))).into();
        assert_eq!(refused(&SubmittedJob { config, ..Default::default() }), ["new.key"]);
        assert_eq!(refused_of("new_kind", &[]), ["kind"]);
        assert_eq!(refused_of("join", &[("hint", "x".into())]), ["hint"]);
        assert!(refused_of("filter", &[("hint", "x".into())]).is_empty());
        assert_eq!(refused_of("files", &[("path", "STDIN".into())]), ["path"]);
    }
}
