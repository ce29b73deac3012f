//! Finds state that fits the new plan, but is not what that plan would have computed from the start (pure).

use std::collections::BTreeMap;

use weir_connector_spec::time_zone::COLUMN_ZONES;
use weir_core::Value;

use super::lineage::{Lineage, Step};
use super::verdict::LOCATING;
use crate::descriptor::OperatorKind;

/// Why the state of a step is that of another query, if it is. That of a sink is what it has written.
pub(super) fn outdated(step: &Step<'_>, old: &Lineage<'_>, new: &Lineage<'_>) -> Option<String> {
    if step.inputs.is_empty() || only_passes_rows(step) {
        return None;
    }
    let mut sources = step.inputs.iter().flat_map(|input| input.sources.iter());
    let Some(before) = old.restored_by(step.operator) else {
        let source = sources.find(|uid| old.step(uid).is_some())?;
        return Some(format!("it is new, and would lack the records that '{source}' has read"));
    };
    if let Some(name) = changed_location(before, step).filter(|_| step.kind == OperatorKind::Sink) {
        return Some(format!("its '{name}' has changed, and the new place would lack the earlier rows"));
    }
    let moved = |uid: &String| {
        if let Some(path) = rezoned_time(old.step(uid)?, new.step(uid)?) {
            return Some(format!(
                "it has rows for which '{uid}' read '{path}' in another zone, if its texts have no offset"
            ));
        }
        let name = changed_location(old.step(uid)?, new.step(uid)?)?;
        Some(format!("it has rows from before the '{name}' of '{uid}' was changed"))
    };
    if let Some(cause) = sources.find_map(moved) {
        return Some(cause);
    }
    let had = before.aggregates();
    if let Some(name) = step.aggregates().into_iter().find(|name| !had.contains(name)) {
        return Some(format!("the new aggregate '{name}' would lack the earlier rows"));
    }
    (0..step.inputs.len().min(before.inputs.len())).find_map(|side| changed_input(before, step, side))
}

/// A setting by which a source or sink may have other data than before.
pub(super) fn changed_location(before: &Step<'_>, step: &Step<'_>) -> Option<&'static str> {
    let (was, is) = (&before.operator.settings, &step.operator.settings);
    // A session of MQTT follows its topics, and a new uid would lose the messages that wait in it.
    let is_locating = |name: &&str| *name != "topic" || step.operator.kind != "mqtt_source";
    let names = LOCATING.into_iter().chain(["table_path", "topic_regex", "index"]);
    names.filter(is_locating).find(|name| was.get(*name) != is.get(*name))
}

/// The path of a timestamp whose texts without an offset a source reads in another zone than before.
pub(super) fn rezoned_time(before: &Step<'_>, source: &Step<'_>) -> Option<String> {
    let (was, is) = (before.operator, source.operator);
    let is_read = |name: &str| [was, is].iter().all(|of| of.output.field_with_name(name).is_ok());
    changed_zone(&was.settings, &is.settings, is_read)
}

/// As [`rezoned_time`]. `is_read` says whether both versions of the source have a column.
fn changed_zone(
    was: &BTreeMap<String, Value>,
    is: &BTreeMap<String, Value>,
    is_read: impl Fn(&str) -> bool,
) -> Option<String> {
    let [was, is] = [was, is].map(|settings| match settings.get(COLUMN_ZONES.name) {
        Some(Value::Map(zones)) => zones.clone(),
        _ => BTreeMap::new(),
    });
    // A timestamp without a zone is read in UTC.
    let utc = Value::from("UTC");
    let differs = |path: &&String| was.get(*path).unwrap_or(&utc) != is.get(*path).unwrap_or(&utc);
    let mut changed = was.keys().chain(is.keys()).filter(differs);
    changed.find(|path| is_read(path) || path.split('.').next().is_some_and(&is_read)).cloned()
}

/// What it keeps only serves to pass later rows on. The steps behind it are judged by themselves.
fn only_passes_rows(step: &Step<'_>) -> bool {
    use OperatorKind::*;
    matches!(step.kind, LastRows(_) | FinalRows(_) | Changelog(_) | NewestRows(_) | UpsertByKey(_))
        || matches!(step.kind, KeptIds(_) | Call(_) | Lookup(_) | Time(_) | ChangeTime(_))
}

fn changed_input(before: &Step<'_>, step: &Step<'_>, side: usize) -> Option<String> {
    let (was, is) = (&before.inputs[side], &step.inputs[side]);
    if was.rows != is.rows {
        return Some(
            "it gets other rows, and the earlier ones would stay as the old query chose them".into(),
        );
    }
    let is_sink = step.kind == OperatorKind::Sink;
    let held = match is_sink {
        true => is.columns.keys().map(String::as_str).collect(),
        false => step.held_columns(side),
    };
    held.into_iter().find_map(|name| {
        let new = is.columns.get(name)?;
        match was.columns.get(name) {
            Some(old) if old.digest == new.digest => None,
            Some(_) => Some(format!("earlier rows would keep their old values of '{name}'")),
            None if is_sink || step.keeps_rows() => Some(format!("earlier rows would lack '{name}'")),
            None => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_is_changed_only_for_a_column_that_was_read() {
        let zones = Value::from([("paid.at", Value::from("Europe/Berlin"))]);
        let (utc, local) = (BTreeMap::new(), BTreeMap::from([(COLUMN_ZONES.name.to_owned(), zones)]));
        assert_eq!(changed_zone(&utc, &local, |name| name == "paid").as_deref(), Some("paid.at"));
        assert_eq!(changed_zone(&local, &utc, |name| name == "paid").as_deref(), Some("paid.at"));
        assert_eq!(changed_zone(&local, &local, |name| name == "paid"), None);
        assert_eq!(changed_zone(&utc, &local, |name| name == "id"), None);
    }
}
