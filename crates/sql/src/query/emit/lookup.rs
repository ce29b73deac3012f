//! Writes a lookup: its table, and its settings from the options `lookup.*`, which have Flink's names.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::Value;
use weir_core::settings::parse_duration;

use super::stream::{Stream, Wanted};
use super::{Emitter, Step};
use crate::catalog::Table;
use crate::job::{duration, text, texts};
use crate::problem::{Result, SqlProblem};
use crate::query::formula::all_of;
use crate::query::plan::{JoinKind, Lookup};
use crate::scalar::{self, Scalar, quoted};
use crate::settings::with_unit;
use crate::tables::{self, LookupTable};

/// Where the value of an option goes.
#[derive(Clone, Copy)]
enum Target {
    Operator(&'static str),
    Cache(&'static str),
    /// `reload` of a table of files.
    Reload,
    /// It is checked, and read elsewhere or without effect.
    Nowhere,
}

/// What an option takes.
#[derive(Clone, Copy)]
enum Takes {
    Number,
    Duration,
    Boolean,
    OneOf(&'static [&'static str]),
}

/// Which rows are cached.
const CACHE: &str = "lookup.cache";

const OPTIONS: &[(&str, Takes, Target)] = &[
    (CACHE, Takes::OneOf(&["NONE", "PARTIAL", "FULL"]), Target::Nowhere),
    ("lookup.partial-cache.max-rows", Takes::Number, Target::Cache("rows")),
    ("lookup.partial-cache.expire-after-write", Takes::Duration, Target::Cache("ttl")),
    ("lookup.partial-cache.expire-after-access", Takes::Duration, Target::Cache("ttl")),
    ("lookup.partial-cache.cache-missing-key", Takes::Boolean, Target::Cache("misses")),
    ("lookup.cache.max-rows", Takes::Number, Target::Cache("rows")),
    ("lookup.cache.ttl", Takes::Duration, Target::Cache("ttl")),
    ("lookup.cache.caching-missing-key", Takes::Boolean, Target::Cache("misses")),
    ("lookup.full-cache.reload-strategy", Takes::OneOf(&["PERIODIC"]), Target::Nowhere),
    ("lookup.full-cache.periodic-reload.schedule-mode", Takes::OneOf(&["FIXED_DELAY"]), Target::Nowhere),
    ("lookup.full-cache.periodic-reload.interval", Takes::Duration, Target::Reload),
    ("lookup.join.cache.ttl", Takes::Duration, Target::Reload),
    ("lookup.async", Takes::Boolean, Target::Nowhere),
    ("lookup.max-retries", Takes::Number, Target::Operator("retries")),
    ("lookup.timeout", Takes::Duration, Target::Operator("timeout")),
    ("lookup.in-flight", Takes::Number, Target::Operator("in_flight")),
    ("lookup.request-keys", Takes::Number, Target::Operator("request_keys")),
];

impl Emitter<'_> {
    pub(super) fn lookup(&mut self, step: Step<'_>, lookup: &Lookup, mut input: Stream) -> Result<Stream> {
        let facts = self.input_facts(step, 0);
        let condition = (!lookup.conditions.is_empty()).then(|| all_of(&lookup.conditions));
        let read: BTreeSet<&str> = condition.iter().flat_map(Scalar::columns).collect();
        let wanted = Wanted {
            passed: self.passed(step, 0, &input),
            keys: lookup.key.iter().map(|(_, value)| value.clone()).collect(),
            computed: read.iter().filter_map(|name| facts.value(name)).collect(),
            keeps_clock: true,
            // No row is late here, but an operator further on may find it so.
            carries_late: true,
            ..Wanted::default()
        };
        let left_key = self.prepare(&mut input, wanted);
        let whole = self.whole_times.get(&lookup.table).cloned().unwrap_or_default();
        let mut columns = Vec::new();
        for (stored, column) in &lookup.columns {
            if step.needed.contains(&column.name) || read.contains(column.name.as_str()) {
                columns.push(format!("{} AS {}", quoted(stored), quoted(&input.add_column(column))));
                if !whole.contains(stored) {
                    let value = scalar::without_hidden_digits(input.lower(&Scalar::column(column)));
                    input.values.insert(column.name.clone(), value);
                }
            }
        }
        let table = self.plan.table(&lookup.table, &lookup.options)?;
        let (mut settings, is_constant) = table_settings(&table, lookup, self.settings.time_zone())?;
        if facts.is_updating && !is_constant {
            // A row that is taken back must get what it found, so the operator keeps that.
            let ttl_us = self.settings.state_ttl_us();
            self.warn_of_growth(step, ttl_us, "this lookup keeps what it has found for each row");
            settings.extend(ttl_us.map(|ttl_us| ("state_ttl", duration(ttl_us))));
        }
        settings.extend(self.without_kept_results(step).filter(|_| is_constant));
        settings.extend([
            ("join", text(lookup.kind.name())),
            ("left_key", texts(left_key)),
            ("right_key", texts(lookup.key.iter().map(|(column, _)| column))),
            ("columns", texts(columns)),
        ]);
        settings.extend(condition.map(|condition| ("condition", text(input.lower(&condition).text()))));
        input.uid = self.job.add((&self.place.0, self.place.1), "lookup", &[&input.uid], settings);
        self.job.note_read(&input.uid, &table);
        input.keys.clear();
        Ok(input)
    }
}

/// The settings of the operator that follow from the options of its table, and whether the table gives the
/// same rows for as long as the job runs.
fn table_settings(
    declared: &Table,
    lookup: &Lookup,
    zone: &str,
) -> Result<(Vec<(&'static str, Value)>, bool)> {
    let LookupTable { kind, settings: mut table, options, is_whole: is_file } =
        tables::lookup(declared, &lookup.options, zone)?;
    // A left join has nulls for a missing entry anyway, and queries tell such a row by its null key.
    if lookup.kind == JoinKind::Left {
        table.remove("missing");
    }
    table.insert("kind".to_owned(), text(kind));
    let (mut settings, mut cache) = (Vec::new(), BTreeMap::new());
    let mode = options.get(CACHE).map(|mode| mode.to_ascii_uppercase());
    for (key, given) in &options {
        let at = declared.options.get(key).map_or(declared.position, |(_, at)| *at);
        let wrong =
            |reason: &str| SqlProblem::new(at, format!("table '{}', '{key}': {reason}", declared.name));
        let Some((_, takes, target)) = OPTIONS.iter().find(|(known, ..)| known == key) else {
            return Err(wrong("there is no such option").near(key, OPTIONS.iter().map(|(known, ..)| *known)));
        };
        let value = read(*takes, given).map_err(|reason| wrong(&reason))?;
        let is_whole = matches!(target, Target::Reload) || key == CACHE && mode.as_deref() == Some("FULL");
        match target {
            _ if is_whole && !is_file => {
                return Err(wrong("only files are read as a whole; use a PARTIAL cache"));
            }
            Target::Operator(field) => settings.push((*field, value)),
            // Of two times to live that after writing counts, which comes later.
            Target::Cache(field) => _ = cache.insert((*field).to_owned(), value),
            Target::Reload => _ = table.insert("reload".to_owned(), value),
            Target::Nowhere => {}
        }
    }
    // Flink's older options need no mode. Files are in memory anyway.
    let has_old_options = options.keys().any(|key| key.starts_with("lookup.cache."));
    let is_cached = !is_file && mode.map_or(has_old_options, |mode| mode == "PARTIAL");
    settings.extend(is_cached.then_some(("cache", Value::Map(cache))));
    let is_constant = is_file && !table.contains_key("reload");
    settings.push(("table", Value::Map(table)));
    Ok((settings, is_constant))
}

fn read(takes: Takes, given: &str) -> std::result::Result<Value, String> {
    let expected = |what: &str| format!("expected {what}, found '{given}'");
    match takes {
        Takes::Number => given.parse().map(Value::Integer).map_err(|_| expected("a whole number")),
        Takes::Duration => parse_duration(&with_unit(given)).map(|time| duration(time.as_micros() as i64)),
        Takes::Boolean => {
            given.to_ascii_lowercase().parse().map(Value::Bool).map_err(|_| expected("true or false"))
        }
        Takes::OneOf(words) if words.iter().any(|word| word.eq_ignore_ascii_case(given)) => Ok(text(given)),
        Takes::OneOf(words) => Err(expected(&words.join(" or "))),
    }
}
