//! Checks that each configuration key and setting of a connector which the release before lacks names its
//! feature level. The settings of that release are in `testdata/upgrade`, whose README says how to add them.

use std::collections::BTreeSet;
use std::path::Path;

use weir::spec::{Connectors, Groups, Setting};
use weir_core::FeatureLevel;
use weir_graph::feature_level::{Feature, NEW_FEATURES};

const RELEASE_BEFORE: &str = "87fd1cb7";

/// The settings on a generated page of the manual, as `kind name` and `kind name=value`.
fn documented(page: &str) -> BTreeSet<String> {
    let (mut kind, mut all) = ("config", BTreeSet::new());
    for line in page.lines() {
        let quoted: Vec<&str> = line.split('`').skip(1).step_by(2).collect();
        let Some(&name) = quoted.first() else { continue };
        if line.starts_with("### ") {
            kind = name;
        } else if line.starts_with("As above") {
            // Names with a dash are options of SQL, which no worker gets.
            let settings = quoted.iter().filter(|name| !name.contains('-'));
            all.extend(settings.map(|name| format!("{kind} {name}")));
        } else if line.starts_with("| `") {
            all.insert(format!("{kind} {name}"));
            let choices = line.split(" | ").filter_map(|cell| cell.strip_prefix("one of "));
            all.extend(choices.flat_map(|of| of.split(", ")).map(|of| format!("{kind} {name}={of}")));
        }
    }
    all
}

/// The chosen settings, as `kind name`. A format counts as a kind.
fn declared_settings(connectors: &Connectors, is_chosen: fn(&Setting) -> bool) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut add = |kind: &str, groups: Groups| {
        let chosen = groups.iter().copied().flatten().filter(|setting| is_chosen(setting));
        found.extend(chosen.map(|setting| format!("{kind} {}", setting.name)));
    };
    for connector in connectors.iter() {
        for (_, kind) in connector.kinds() {
            add(kind.name, kind.settings);
        }
        for format in connector.formats {
            add(format.word, format.read);
            add(format.word, format.written);
        }
    }
    found
}

fn names_its_level(entry: &str, declared: &BTreeSet<String>) -> bool {
    let (kind, setting) = entry.split_once(' ').expect("an entry has a kind");
    let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
    let features = match kind {
        "config" => vec![Feature::ConfigKey(name)],
        _ => {
            vec![Feature::Kind(kind), Feature::Setting { kind, name }, Feature::Choice { kind, name, value }]
        }
    };
    declared.contains(&format!("{kind} {name}"))
        || NEW_FEATURES.iter().any(|(listed, _)| features.contains(listed))
}

#[test]
fn each_setting_is_known_to_the_release_before_or_names_its_level() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let record = |release: &str| root.join("testdata/upgrade").join(release).join("settings.txt");
    let engine = crate::engine();
    let mut now = documented(&engine.reference());
    assert!(now.contains("delta_source mode=batch"), "the page has another layout");
    let connectors = engine.registry().connectors();
    now.extend(declared_settings(connectors, |setting| setting.is_internal));
    now.extend(weir_graph::config::KEYS.iter().map(|key| format!("config {}", key.name)));
    if let Ok(release) = std::env::var("WEIR_RECORD_RELEASE") {
        std::fs::write(record(&release), Vec::from_iter(now.clone()).join("\n") + "\n").expect("write");
    }
    let before = std::fs::read_to_string(record(RELEASE_BEFORE)).expect("the settings of the release before");
    let before: BTreeSet<String> = before.lines().map(str::to_owned).collect();
    let declared = declared_settings(connectors, |setting| setting.since > FeatureLevel::OLDEST);
    let unmarked = Vec::from_iter(now.difference(&before).filter(|entry| !names_its_level(entry, &declared)));
    assert!(unmarked.is_empty(), "give these a `since`, or add them to NEW_FEATURES: {unmarked:#?}");
    let old = Vec::from_iter(declared.intersection(&before));
    assert!(old.is_empty(), "the release before has these, so its jobs must not be refused: {old:#?}");
}
