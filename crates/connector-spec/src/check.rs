//! Checks the options of a table against what its connector and formats declare. The values of options that
//! are settings are left to the connector, which judges them when a job is planned.

use weir_core::settings::nearest;
use weir_core::wildcard::STAR;

use crate::Takes::{Boolean, Choice, Duration, Ignored, Refused, Text};
use crate::{
    Connector, Format, Groups, Options, PartitionTransform, RecordPart, Result, Setting, SqlProblem,
    SqlTable, option, setting,
};

const ALL: &[Setting] = &[
    option("connector", Text, "The connector."),
    option("weir.*", Text, "Any setting of the source or sink, or with `weir.watermark.` of the watermark."),
];
/// The options of every table that can be read which are settings of its `watermark`.
pub const WATERMARK: &[Setting] = &[
    setting("idle_timeout", Duration, "When a silent split is idle.").sql("scan.watermark.idle-timeout"),
    setting("alignment_group", Text, "Sources to align.").sql("scan.watermark.alignment.group"),
    setting("max_drift", Duration, "How far they may differ.").sql("scan.watermark.alignment.max-drift"),
];
const READ: &[Setting] = &[
    option("scan.parallelism", Text, "The number of subtasks."),
    option("scan.watermark.emit.strategy", Choice(&["on-periodic", "on-event"]), "After a batch, or a row."),
    option("scan.watermark.alignment.update-interval", Ignored, ""),
];
const WRITTEN: &[Setting] = &[
    option("sink.parallelism", Text, "The number of subtasks."),
    option("sink.on-conflict", Choice(&["error", "first", "newest"]), "Which row of a key is written."),
];
const LOOKUP: &[Setting] = &[option("lookup.*", Text, "The options of the operator `lookup`.")];

/// The names that older versions of Flink had for options.
const OLDER: [(&str, &str); 4] = [
    ("connector.type", "connector"),
    ("connector.path", "path"),
    ("format.type", "format"),
    ("sink.semantic", "sink.delivery-guarantee"),
];

/// Why an option cannot change an [internal](Setting::internal) setting.
pub const SET_BY_WEIR: &str = "Weir sets this by itself: remove the option";

/// An option under its whole key.
type Known = (String, &'static Setting);

/// Gives options their newest names.
pub fn rename_older(options: &mut Options) {
    for (older, newest) in OLDER {
        if !options.contains_key(newest)
            && let Some(value) = options.remove(older)
        {
            options.insert(newest.to_owned(), value);
        }
    }
}

/// The options of a table, with choices in the case in which they are declared.
pub fn in_declared_case(table: &SqlTable<'_>) -> Options {
    // What is wrong with the connector or the format is reported by `check`.
    let (mut options, known) = (table.options.clone(), known(table).unwrap_or_default());
    for (key, (value, _)) in &mut options {
        let words = find(&known, key).and_then(words).unwrap_or_default();
        if let Some(word) = words.iter().find(|word| word.eq_ignore_ascii_case(value)) {
            *value = (*word).to_owned();
        }
    }
    options
}

/// The words that an option of SQL alone can be.
fn words(setting: &Setting) -> Option<&'static [&'static str]> {
    match setting.takes {
        Choice(words) if setting.name.is_empty() => Some(words),
        Boolean if setting.name.is_empty() || setting.default.is_some() => Some(&["true", "false"]),
        _ => None,
    }
}

/// Checks the options of a table. Returns the problems, and warnings of options without an effect.
pub fn check(table: &SqlTable<'_>) -> (Vec<SqlProblem>, Vec<SqlProblem>) {
    let known = match known(table) {
        Ok(known) => known,
        Err(problem) => return (vec![problem], Vec::new()),
    };
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for (key, (value, _)) in table.options {
        let Some(setting) = find(&known, key) else {
            problems.push(unknown(table, key, &known));
            continue;
        };
        if let Some(words) = words(setting).filter(|words| !words.contains(&value.as_str())) {
            let mut reason = format!("'{value}' is not supported; expected '{}'", words.join("' or '"));
            // Where there is no choice, the help says why, or what to write instead.
            if words.len() == 1 && !setting.help.is_empty() {
                reason += &format!(". {}", setting.help.trim_end_matches('.'));
            }
            problems.push(table.wrong(key, reason).near(value, words.iter().copied()));
        }
        match setting.takes {
            Refused => problems.push(table.wrong(key, format!("it is not supported: {}", setting.help))),
            Ignored if setting.help.is_empty() => warnings.push(table.wrong(key, "it has no effect")),
            Ignored => {
                let instead = setting.help.trim_end_matches('.');
                warnings.push(table.wrong(key, format!("it has no effect. {instead}")));
            }
            _ => {}
        }
    }
    for (name, _) in known.iter().filter(|(_, setting)| setting.is_required) {
        let is_misspelled = problems.iter().any(|problem| problem.nearest.as_ref() == Some(name));
        if table.option(name).is_none() && !is_misspelled {
            problems.push(table.wrong(name, "the option is missing"));
        }
    }
    problems.extend(table.columns.iter().filter(|column| column.sql_type.is_opaque()).map(|column| {
        table.refused(format!(
            "the column '{}' is {}, which only queries and views can have; store a BITMAP as \
             BITMAP_TO_BYTES, and a VARIANT as JSON_STRING",
            column.name, column.sql_type
        ))
    }));
    problems.extend(table.rules().check(table).err());
    warnings.extend(table.rules().warnings(table));
    let is_column = |name: &str| table.columns.iter().any(|column| column.name == name);
    let transform = table.partitioned_by.iter().find_map(|of| PartitionTransform::parse(of, is_column));
    if let Some(transform) = transform.filter(|_| !table.rules().has_partition_transforms()) {
        let name = table.connector_name();
        problems.push(table.refused(format!("'{name}' cannot partition by {transform}: make that a column")));
    }
    if !table.partitioned_by.is_empty() && !table.rules().is_partitioned(table) {
        let reason = "PARTITIONED BY has no effect on writing: for directories, use 'filesystem' with \
                      'sink.partition-directories' = 'true'";
        warnings.push(table.refused(reason));
    }
    problems.sort_by_key(|problem| problem.position);
    (problems, warnings)
}

/// What is declared for an option of a table.
pub fn declared(table: &SqlTable<'_>, key: &str) -> Option<&'static Setting> {
    find(&known(table).ok()?, key)
}

/// Whether an option is declared as a secret, or gives a secret setting as `weir.<setting>`.
pub fn is_secret(table: &SqlTable<'_>, key: &str) -> bool {
    let Some(own) = key.strip_prefix("weir.") else {
        return declared(table, key).is_some_and(|of| of.is_secret);
    };
    let name = own.strip_prefix("source.").or(own.strip_prefix("sink.")).unwrap_or(own);
    let kinds = table.connector().into_iter().flat_map(Connector::kinds);
    kinds
        .flat_map(|(_, kind)| kind.settings.iter().copied().flatten())
        .any(|of| of.name == name && of.is_secret)
}

/// A whole name wins over a pattern, and of patterns the first.
fn find(known: &[Known], key: &str) -> Option<&'static Setting> {
    let whole = known.iter().find(|(name, _)| name == key);
    whole.or_else(|| known.iter().find(|(name, _)| matches(name, key))).map(|(_, setting)| *setting)
}

/// The options of a connector, without those of its formats.
fn of_connector(connector: &Connector) -> impl Iterator<Item = Groups> {
    let by_role: [(_, Groups); 3] =
        [(connector.source, &[READ, WATERMARK]), (connector.sink, &[WRITTEN]), (connector.lookup, &[LOOKUP])];
    let of_kinds = by_role.into_iter().filter_map(|(kind, common)| Some([common, kind?.settings])).flatten();
    [&[ALL], connector.options].into_iter().chain(of_kinds)
}

/// All options that this table can have, each once.
fn known(table: &SqlTable<'_>) -> Result<Vec<Known>> {
    let (connector, mut known) = (table.connector()?, Vec::<Known>::new());
    let mut add = |prefix: &str, groups: Groups| {
        for setting in groups.iter().copied().flatten() {
            let name = setting.sql_name().map(|name| format!("{prefix}{name}"));
            let is_new = |name: &String| known.iter().all(|(other, _)| other != name);
            let new = name.filter(is_new).map(|name| (name, setting));
            known.extend(new);
        }
    };
    of_connector(connector).for_each(|groups| add("", groups));
    let mut add_format = |prefix: &str, format: &Format| {
        for groups in [format.options, format.read, format.written] {
            add(&format!("{prefix}{}.", format.name), groups);
        }
    };
    if let Some(format) = table.format(RecordPart::Value)? {
        add_format("", format);
        add_format("value.", format);
    }
    let of_keys = table.format_name(RecordPart::Key);
    let is_of_keys = |format: &&&Format| !of_keys.is_empty() && format.name.eq_ignore_ascii_case(of_keys);
    connector.formats.iter().filter(is_of_keys).for_each(|format| add_format("key.", format));
    let has_keys = known.iter().any(|(name, _)| name == "key.format");
    known.retain(|(name, _)| !name.starts_with("key.") || has_keys && !name.ends_with("removed-columns"));
    Ok(known)
}

/// Whether a key is a name, in which a `*` stands for any text.
pub fn matches(name: &str, key: &str) -> bool {
    STAR.matches(name, key)
}

fn unknown(table: &SqlTable<'_>, key: &str, known: &[Known]) -> SqlProblem {
    let is_usable = |setting: &Setting| setting.takes != Refused && !setting.is_internal;
    let usable = || known.iter().filter(|(_, setting)| is_usable(setting)).map(|(name, _)| name);
    let mut names: Vec<String> = usable().filter(|name| !name.contains('*')).cloned().collect();
    for name in usable().filter(|name| name.contains(".*.")) {
        names.extend(table.columns.iter().map(|column| name.replace('*', &column.name)));
    }
    let connector = table.connector_name();
    let reason = format!("the connector '{connector}' has no such option; `weir connectors` lists them");
    let mut problem = table.wrong(key, reason).near(key, names.iter().map(String::as_str));
    // Which names a family has is not known here, so only the family is suggested.
    let families = usable().filter_map(|name| name.strip_suffix(".*"));
    let family = key.split_once('.').and_then(|(first, _)| nearest(first, families));
    problem.nearest = problem.nearest.or(family.map(|family| format!("{family}.*")));
    problem
}
