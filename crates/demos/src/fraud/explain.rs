//! Why a transaction got its decision. It knows nothing of the generator: the decision has the versions of
//! its rules and the values that they read, `weir rules history` has their conditions, and the inputs of the
//! job have the events. Only which events are behind a value is written here, as in `detection.yaml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::Context;
use chrono::DateTime;
use serde_json::{Map, Value};

use crate::bank::{DAY, MINUTE};
use crate::surroundings::{CARD_VERSIONS, DECISIONS, JobFile, Surroundings, TRANSACTIONS};
use crate::truth::TOLERANCE_MS;

/// Which transactions a value is made of.
struct Frame {
    value: &'static str,
    /// The column that they share with the decided one.
    key: &'static str,
    range_ms: u32,
    counts: fn(&Value) -> bool,
    /// Only so many of the last ones.
    rows: usize,
}

const ALL: usize = usize::MAX;
const FRAMES: [Frame; 5] = [
    Frame { value: "txns_5m", key: "card_id", range_ms: 5 * MINUTE, counts: |_| true, rows: ALL },
    Frame { value: "tiny_amounts_10m", key: "card_id", range_ms: 10 * MINUTE, counts: is_tiny, rows: ALL },
    Frame { value: "usual_amount", key: "card_id", range_ms: 7 * DAY, counts: |_| true, rows: ALL },
    Frame { value: "km", key: "card_id", range_ms: DAY, counts: |row| !row["lat"].is_null(), rows: 2 },
    Frame {
        value: "declined_cards_10m",
        key: "merchant_id",
        range_ms: 10 * MINUTE,
        counts: is_declined,
        rows: ALL,
    },
];

fn is_tiny(row: &Value) -> bool {
    row["amount"].as_f64().is_some_and(|amount| amount < 2.0)
}

fn is_declined(row: &Value) -> bool {
    row["response"] == "declined"
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn millis(time: &Value) -> Option<i64> {
    Some(DateTime::parse_from_rfc3339(time.as_str()?).ok()?.timestamp_millis())
}

/// The records of a log in which one of these columns has its value.
fn search(
    surroundings: &dyn Surroundings,
    log: &str,
    wanted: &[(&str, &Value)],
) -> anyhow::Result<Vec<Value>> {
    let (needles, mut found): (Vec<_>, _) =
        (wanted.iter().map(|(_, it)| it.to_string()).collect(), Vec::new());
    surroundings.read(log, &mut |record| {
        if needles.iter().any(|needle| record.contains(needle)) {
            // A broken line was a dead letter, and is behind no value.
            let row = serde_json::from_str::<Value>(record).ok();
            found.extend(row.filter(|row| wanted.iter().any(|(column, value)| row[*column] == **value)));
        }
        Ok(())
    })?;
    Ok(found)
}

/// Gives a record the time and the place with which the job counts it.
fn drop_doubtful_values(row: &mut Value) {
    let lead_ms =
        millis(&row["event_time"]).zip(millis(&row["received_at"])).map_or(0, |(at, came)| at - came);
    let is_misdated = lead_ms.abs() > TOLERANCE_MS;
    if is_misdated || lead_ms > 0 {
        row["event_time"] = row["received_at"].clone();
    }
    if is_misdated || row["lat"] == 0.0 && row["lon"] == 0.0 {
        row["lat"] = Value::Null;
    }
}

fn event(row: &Value) -> String {
    let [time, id, card, merchant, response] =
        ["event_time", "txn_id", "card_id", "merchant_id", "response"].map(|column| text(&row[column]));
    let place =
        if row["lat"].is_null() { "no place".to_owned() } else { format!("{}, {}", row["lat"], row["lon"]) };
    let amount = row["amount"].as_f64().unwrap_or(f64::NAN);
    format!("{time}  {id:>9}  {card}  {merchant:<10}  {amount:>8.2}  {response}  {place}")
}

impl Frame {
    /// Its transactions in the order of time, each once.
    fn events<'v>(&self, decision: &Value, related: &'v [Value]) -> Vec<&'v Value> {
        let now = millis(&decision["event_time"]).unwrap_or_default();
        let within = related.iter().filter(|row| row[self.key] == decision[self.key] && (self.counts)(row));
        let timed =
            within.filter_map(|row| Some(((millis(&row["event_time"])?, row["txn_id"].as_i64()), row)));
        let range = now - i64::from(self.range_ms)..=now;
        let rows: BTreeMap<_, _> = timed.filter(|((time, _), _)| range.contains(time)).collect();
        rows.values().skip(rows.len().saturating_sub(self.rows)).copied().collect()
    }
}

/// The explanation, as lines.
///
/// **Errors**: there is no such decision, or the logs cannot be read.
pub fn explain(job: &JobFile, id: i64) -> anyhow::Result<String> {
    let surroundings = &*job.surroundings()?;
    let decision = search(surroundings, DECISIONS, &[("txn_id", &id.into())])?.pop();
    let decision = decision.with_context(|| format!("the transaction {id} has no decision"))?;
    let keys = ["card_id", "merchant_id"].map(|key| (key, &decision[key]));
    let mut related = search(surroundings, TRANSACTIONS, &keys)?;
    let mut seen = BTreeSet::new();
    related.retain(|row| seen.insert(row["txn_id"].as_i64()));
    related.iter_mut().for_each(drop_doubtful_values);
    let [action, score, revision] = ["action", "score", "revision"].map(|column| text(&decision[column]));
    let mut out =
        format!("Transaction {id}: {action}, with the score {score}, by revision {revision} of the rules\n");
    if let Some(own) = related.iter().find(|row| row["txn_id"] == id) {
        writeln!(out, "    {}", event(own))?;
    }
    let versions = search(surroundings, CARD_VERSIONS, &[("card", &decision["card_id"])])?;
    match versions.iter().rfind(|row| millis(&row["valid_from"]) == millis(&decision["status_since"])) {
        Some(row) => {
            let [status, limit, since] =
                ["status", "limit_amount", "valid_from"].map(|column| text(&row[column]));
            writeln!(out, "  The card was {status}, with a limit of {limit}, since {since}.")?;
        }
        None => writeln!(out, "  The card was not known.")?,
    }
    let fired = decision["fired"].as_array().map_or(&[][..], Vec::as_slice);
    if fired.is_empty() {
        writeln!(out, "  No rule fired.")?;
    }
    for rule in fired {
        let [name, version, action] = ["rule", "version", "action"].map(|column| text(&rule[column]));
        writeln!(out, "  {name}, version {version}, says {action}")?;
        let history = job.rules("history", &[&name])?;
        let is_version = |line: &&str| line.split_whitespace().take(2).eq([name.as_str(), version.as_str()]);
        // Its columns are the rule, the version, the mode, the action, the state, and then the condition.
        let when = history.lines().next().and_then(|header| header.find("When"));
        let condition = history.lines().find(is_version).zip(when).and_then(|(line, when)| line.get(when..));
        let condition = condition.with_context(|| format!("the history lacks this version:\n{history}"))?;
        writeln!(out, "    when    {}", condition.split("  ").next().unwrap_or_default())?;
        let values: Map<String, Value> = serde_json::from_str(&text(&rule["values"]))?;
        let listed: Vec<String> = values.iter().map(|(name, value)| format!("{name} = {value}")).collect();
        writeln!(out, "    values  {}", listed.join(", "))?;
        for frame in FRAMES.iter().filter(|frame| values.contains_key(frame.value)) {
            writeln!(out, "    events  behind {}:", frame.value)?;
            frame
                .events(&decision, &related)
                .iter()
                .try_for_each(|row| writeln!(out, "      {}", event(row)))?;
        }
    }
    Ok(out)
}
