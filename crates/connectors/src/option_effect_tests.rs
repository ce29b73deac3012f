//! Changes each declared SQL option in turn. Either that changes what a table is translated to, or the option
//! is on the reviewed list `option_effects/without_effect.txt`. `option_effects/trials.txt` has the tables
//! that some options need in order to show their effect.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use weir_connector_spec::{
    Column, Connector, Connectors, Draft, Groups, Kind, Options, Position, Setting, SqlTable, SqlType, Takes,
};
use weir_core::Value;

/// The options of a table.
type Given = BTreeMap<String, String>;

/// An option of a connector or a format.
struct Declared {
    /// As it is declared, maybe with a `*`.
    name: String,
    /// A key that a table can have for it.
    key: String,
    setting: &'static Setting,
}

impl Declared {
    /// Values to try. Those that a connector refuses prove nothing.
    fn values(&self) -> &'static [&'static str] {
        match self.setting.takes {
            Takes::Choice(words) => words,
            Takes::Boolean => &["true", "false"],
            Takes::Duration => &["1 s", "2 s"],
            _ => &["id", "name", "1", "7000000", "true", "false"],
        }
    }
}

fn declared(prefix: &str, all: impl IntoIterator<Item = Groups>) -> Vec<Declared> {
    let mut found = Vec::<Declared>::new();
    for setting in all.into_iter().flat_map(|groups| groups.iter().copied().flatten()) {
        let Some(name) = setting.sql_name() else { continue };
        if found.iter().all(|earlier| earlier.name != name) {
            let key = format!("{prefix}{}", name.replace('*', "id"));
            found.push(Declared { name: name.into_owned(), key, setting });
        }
    }
    // Such an option accepts only what Weir does anyway, or nothing.
    found.retain(|option| !matches!(option.setting.takes, Takes::Refused | Takes::Choice([_])));
    found
}

/// The lines `OWNER...: TEXT` of a file, as owner and text. An owner is a connector or a format.
fn lines_of(file: &str) -> Vec<(String, String)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/option_effects").join(file);
    let mut lines = Vec::new();
    for line in std::fs::read_to_string(path).expect("reads").lines().filter(|line| !line.starts_with('#')) {
        let (owners, text) = line.split_once(':').unwrap_or_default();
        lines.extend(owners.split_whitespace().map(|owner| (owner.to_owned(), text.to_owned())));
    }
    lines
}

/// A table with the changes `key=value | key=value`. A bare key is removed.
fn changed(table: &Given, changes: &str) -> Given {
    let mut table = table.clone();
    for change in changes.split('|').map(str::trim) {
        match change.split_once('=') {
            Some((key, value)) => table.insert(key.to_owned(), value.to_owned()),
            None => table.remove(change),
        };
    }
    table
}

/// What each role makes of a table; `None` where it refuses the table.
fn translations(connectors: &Connectors, given: &Given) -> Vec<Option<String>> {
    let columns = [("id", SqlType::String), ("name", SqlType::String), ("at", SqlType::Timestamp(3))];
    let columns =
        columns.map(|(name, sql_type)| Column { name: name.to_owned(), sql_type, is_nullable: true });
    let placed = |(key, value): (&String, &String)| (key.clone(), (value.clone(), Position::default()));
    let options: Options = given.iter().map(placed).collect();
    let table = SqlTable {
        name: "t",
        own_name: "t",
        position: Position::default(),
        columns: columns.iter().collect(),
        metadata: Vec::new(),
        primary_key: &["id".to_owned()],
        partitioned_by: &["name".to_owned()],
        options: &options,
        connectors,
        read_yaml: |text| Ok(Value::from(text)),
    };
    let rules = table.rules();
    let translate = |(role, kind): (&str, &Kind)| {
        rules.check(&table).ok()?;
        let mut draft = Draft::new(&table, *kind).ok()?;
        let completed = match role {
            "source" => rules.source(&mut draft, &BTreeSet::from(["id", "at"])),
            "sink" => rules.sink(&mut draft, true),
            _ => rules.lookup(&mut draft),
        };
        completed.ok()?;
        Some(format!("{:?} {:?} {:?}", draft.settings, rules.scan(&table), rules.accepts(&table)))
    };
    table.connector().expect("it is registered").kinds().map(translate).collect()
}

/// Whether another value of an option, or its absence, changes a table.
fn changes(connectors: &Connectors, option: &Declared, table: &Given) -> bool {
    let mut first = translations(connectors, table);
    let values = option.values().iter().map(|value| format!("{}={value}", option.key));
    values.chain([option.key.clone()]).any(|change| {
        let next = translations(connectors, &changed(table, &change));
        let differs = |(first, next): (&mut Option<String>, Option<String>)| {
            next.is_some_and(|next| *first.get_or_insert_with(|| next.clone()) != next)
        };
        first.iter_mut().zip(next).any(differs)
    })
}

/// A table with the options that a connector requires.
fn usual_table(connector: &Connector, options: &[Declared], trials: &[(String, String)]) -> Given {
    let required = options.iter().filter(|option| option.setting.is_required);
    let mut table: Given =
        required.map(|option| (option.key.clone(), option.values()[0].to_owned())).collect();
    table.insert("connector".to_owned(), connector.name.to_owned());
    let usual = format!("{}*", connector.name);
    let of_connector = trials.iter().filter(|(owner, _)| *owner == usual);
    of_connector.fold(table, |table, (_, changes)| changed(&table, changes))
}

#[test]
fn each_option_changes_the_plan_or_is_on_the_reviewed_list() {
    let registry = crate::registry();
    let connectors = registry.connectors();
    let trials = lines_of("trials.txt");
    // By owner and name. That of a format counts if it has an effect with any connector.
    let mut has_effect = BTreeMap::<(String, String), bool>::new();
    let mut try_all = |owner: &str, options: &[Declared], usual: &Given| {
        for option in options {
            let own = trials.iter().filter(|trial| trial.0 == owner && trial.1.contains(&option.key));
            let mut tables = own.map(|(_, changes)| changed(usual, changes)).chain([usual.clone()]);
            let is_shown = has_effect.entry((owner.to_owned(), option.name.clone())).or_default();
            if !*is_shown && option.setting.takes != Takes::Ignored {
                *is_shown = tables.any(|table| changes(connectors, option, &table));
            }
        }
    };
    for connector in connectors.in_sql() {
        let of_kinds = connector.kinds().map(|(_, kind)| kind.settings);
        let options = declared("", [connector.options].into_iter().chain(of_kinds));
        let usual = usual_table(connector, &options, &trials);
        try_all(connector.name, &options, &usual);
        for format in connector.formats.iter().filter(|format| !format.name.is_empty()) {
            let options =
                declared(&format!("{}.", format.name), [format.options, format.read, format.written]);
            try_all(format.name, &options, &changed(&usual, &format!("format={}", format.name)));
        }
    }
    let mut listed = BTreeSet::new();
    for (owner, names) in lines_of("without_effect.txt") {
        listed.extend(names.split_whitespace().map(|name| (owner.clone(), name.to_owned())));
    }
    let unlisted = has_effect.iter().filter(|(option, is_shown)| !**is_shown && !listed.contains(*option));
    let unlisted = Vec::from_iter(unlisted.map(|(option, _)| option));
    assert!(unlisted.is_empty(), "give these an effect or a trial, or review and list them: {unlisted:?}");
    let outdated = Vec::from_iter(listed.iter().filter(|option| has_effect.get(*option) == Some(&true)));
    assert!(outdated.is_empty(), "these have an effect, so take them off the list: {outdated:?}");
}
