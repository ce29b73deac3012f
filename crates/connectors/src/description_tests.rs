//! The description of each connector against what its factories read.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::{Connector, Declared, Groups, Kind, Setting, Takes};
use weir_core::{Settings, Value};
use weir_testkit::{TestSink, TestSource};

fn all(groups: Groups) -> impl Iterator<Item = &'static Setting> {
    groups.iter().copied().flatten()
}

/// The names of the settings that a factory reads when it is given a format.
fn read_names(role: &str, kind: &Kind, format: &str) -> BTreeSet<String> {
    let mut given = BTreeMap::from([
        ("?".to_owned(), Value::from("")),
        ("format".to_owned(), format.into()),
        ("upsert".to_owned(), true.into()),
        ("path".to_owned(), "/in/".into()),
        ("schema".to_owned(), Value::List(vec!["id STRING".into()])),
    ]);
    // A message may leave an internal setting out unless it is given.
    let internal = all(kind.settings).filter(|setting| setting.is_internal);
    given.extend(internal.map(|setting| (setting.name.to_owned(), false.into())));
    let (registry, settings) = (crate::registry(), Settings::new("", &given));
    match role {
        "source" => drop(registry.source(kind.name).expect("a source").describe(&settings)),
        "sink" => {
            let input = weir_testkit::schema("id STRING");
            drop(registry.sink(kind.name).expect("a sink").describe(&settings, &input));
        }
        _ => drop(registry.lookups().0[kind.name].describe(&settings, &["id".to_owned()])),
    }
    let unknown = settings.finish().into_iter().find(|problem| problem.field == "?").expect("it is unknown");
    let (_, names) = unknown.reason.split_once("known here:").expect("the list");
    names.split([',', ' ']).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The names that are declared for a kind, with those of all its formats.
fn declared_names(connector: &Connector, role: &str, kind: &Kind) -> BTreeSet<String> {
    let of_formats = connector.formats.iter().map(|of| if role == "sink" { of.written } else { of.read });
    let settings = of_formats.chain([kind.settings]).flat_map(all);
    settings.map(|setting| setting.name.split('.').next().unwrap_or_default().to_owned()).collect()
}

#[test]
#[cfg(feature = "schemas")]
fn factories_read_what_is_declared() {
    let mut differences = Vec::new();
    for connector in crate::registry().connectors().iter() {
        for (role, kind) in connector.kinds() {
            let formats = connector.formats.iter().map(|format| format.word).chain(["json"]);
            let read = formats.flat_map(|format| read_names(role, kind, format));
            let read: BTreeSet<String> =
                read.map(|name| name.split('.').next().unwrap_or_default().into()).collect();
            let mut declared = declared_names(connector, role, kind);
            if kind.has("reload") {
                // These are read only to refuse them with a hint.
                declared.extend(["watch", "rate", "pace"].map(str::to_owned));
            }
            let name = kind.name;
            differences
                .extend(read.difference(&declared).map(|setting| format!("{name} only reads {setting}\n")));
            differences.extend(
                declared.difference(&read).map(|setting| format!("{name} only declares {setting}\n")),
            );
        }
    }
    assert!(differences.is_empty(), "{}", differences.concat());
}

#[test]
fn defaults_are_values_of_their_settings() {
    let nothing = BTreeMap::new();
    let settings = Settings::new("", &nothing);
    for connector in crate::registry().connectors().iter() {
        let of_formats = connector.formats.iter().flat_map(|format| [format.read, format.written]);
        for groups in connector.kinds().map(|(_, kind)| kind.settings).chain(of_formats) {
            let own = Declared::new(groups, &settings);
            for Setting { name, takes, .. } in all(groups).filter(|setting| setting.default.is_some()) {
                let is_read = match takes {
                    Takes::Boolean => own.get::<bool>(name).is_some(),
                    Takes::Integer(..) => own.get::<i64>(name).is_some(),
                    Takes::Number(..) => own.get::<f64>(name).is_some(),
                    Takes::Duration => own.get::<std::time::Duration>(name).is_some(),
                    Takes::Choice(_) => own.get::<&str>(name).is_some(),
                    _ => continue,
                };
                assert!(is_read, "{}: {name}", connector.name);
            }
        }
    }
}
