//! Compares what the job gave with the truth, line by line for people.

#![allow(clippy::disallowed_types, reason = "it only judges results, off the data path")]

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;
use weir_demos::kafka::Topics;
use weir_demos::webhook::Alerts;

use super::truth::{self, Truth};
use super::{DEAD_LETTERS, LATE_REPORTS, LATE_SHIPMENTS, RECOVERY_MS, TRAFFIC};

/// Goals for the 99th percentile. **Units**: milliseconds.
const LATEST_P99_MS: i64 = 2_000;
const ALERTS_P99_MS: i64 = 10_000;
/// The goal for the oldest position while the job catches up. **Units**: milliseconds.
const RECOVERING_MAX_MS: i64 = 10_000;

/// What was compared: whether it holds, and the sentence about it.
pub struct Verdict {
    is_timed: bool,
    lines: Vec<(bool, String)>,
}

/// The value below which this share lies.
fn at(sorted: &[i64], share: f64) -> i64 {
    let last = sorted.len().saturating_sub(1);
    sorted.get((last as f64 * share).ceil() as usize).copied().unwrap_or_default()
}

fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

impl Verdict {
    /// Nothing yet. Without `is_timed`, results may come at any time.
    pub fn new(is_timed: bool) -> Verdict {
        Verdict { is_timed, lines: Vec::new() }
    }

    fn add(&mut self, holds: bool, text: String) {
        self.lines.push((holds, text));
    }

    /// How old the latest positions were at each look.
    pub fn latest(&mut self, ages: Vec<i64>) {
        let (p50, p99, most) = (at(&ages, 0.5), at(&ages, 0.99), at(&ages, 1.0));
        self.add(
            !ages.is_empty() && (p99 < LATEST_P99_MS || !self.is_timed),
            format!(
                "latest positions in Redis were {:.2} s old (p50), {:.2} s (p99), {:.2} s (most) in {} \
                 looks; goal: p99 less than 2 s",
                seconds(p50),
                seconds(p99),
                seconds(most),
                ages.len()
            ),
        );
    }

    /// How old they were while the job caught up after the kill, and over the whole run.
    pub fn recovery(&mut self, ages: Vec<i64>, all_ages: Vec<i64>) {
        let most = at(&ages, 1.0);
        self.add(
            (!ages.is_empty() && most < RECOVERING_MAX_MS) || !self.is_timed,
            format!(
                "that leaves out {} s after the kill, in which they were at most {:.2} s old; goal: less \
                 than 10 s. With those the p99 is {:.2} s",
                seconds(RECOVERY_MS),
                seconds(most),
                seconds(at(&all_ages, 0.99))
            ),
        );
    }

    /// Whether the counters are exact.
    pub fn counters(&mut self, truth: &Truth, counted: &BTreeMap<String, i64>) {
        let text = format!("counters in Redis: {} reports in {} regions", truth.count(), truth.regions.len());
        match counted == &truth.regions {
            true => self.add(true, format!("{text}, exactly")),
            false => {
                self.add(false, format!("{text}, but Redis has {counted:?} and not {:?}", truth.regions))
            }
        }
    }

    /// Whether the webhook got an alert for each late shipment, and how soon.
    ///
    /// **Errors**: the fleet's truth cannot be read.
    pub fn alerts(&mut self, truth: &Truth, alerts: &Alerts, fleet: &Path) -> anyhow::Result<()> {
        let known: BTreeSet<&str> = truth.late.keys().map(String::as_str).collect();
        let of_fleet = truth::of_fleet(fleet)?;
        let of_fleet: BTreeSet<&str> = of_fleet.iter().map(String::as_str).collect();
        let came: BTreeSet<&str> = alerts.keys().map(String::as_str).collect();
        let again: usize = alerts.values().map(|(_, count)| count - 1).sum();
        let delay =
            |(shipment, (came_ms, _)): (&String, &(i64, usize))| Some(came_ms - truth.late.get(shipment)?);
        let mut delays: Vec<i64> = alerts.iter().filter_map(delay).collect();
        delays.sort_unstable();
        let p99 = at(&delays, 0.99);
        self.add(
            // The fleet counts only punctual reports, and the job those from dead zones too.
            came == known && known.is_superset(&of_fleet) && !of_fleet.is_empty(),
            format!(
                "alerts: {} shipments, of {} that the fleet knows will be late and {} whose reports say so; \
                 {again} requests came again with the same key",
                came.len(),
                of_fleet.len(),
                known.len()
            ),
        );
        self.add(
            p99 < ALERTS_P99_MS || !self.is_timed,
            format!(
                "alerts came {:.2} s (p50), {:.2} s (p99), {:.2} s (most) after they could be known; \
                 goal: less than 10 s",
                seconds(at(&delays, 0.5)),
                seconds(p99),
                seconds(at(&delays, 1.0))
            ),
        );
        Ok(())
    }

    /// Whether the topics hold what they must, once.
    ///
    /// **Errors**: the broker does not answer; a record is not what the job writes.
    pub fn topics(&mut self, truth: &Truth, topics: &Topics) -> anyhow::Result<()> {
        let (mut windows, mut doubled) = (HashSet::new(), 0);
        let mut regions: BTreeMap<String, i64> = BTreeMap::new();
        let mut add = |region: &Value, count: i64| {
            *regions.entry(region.as_str().unwrap_or_default().to_owned()).or_default() += count;
        };
        each(topics, TRAFFIC, |row| {
            doubled +=
                usize::from(!windows.insert((row["region"].to_string(), row["window_start"].to_string())));
            add(&row["region"], row["reports"].as_i64().unwrap_or_default());
        })?;
        let mut late = 0;
        each(topics, LATE_REPORTS, |row| {
            late += 1;
            add(&row["region"], 1);
        })?;
        self.add(
            doubled == 0 && regions == truth.regions,
            format!(
                "topic {TRAFFIC}: {} windows, {doubled} twice; with {late} late reports they have {} of {} \
                 reports",
                windows.len(),
                regions.values().sum::<i64>(),
                truth.count()
            ),
        );
        let (mut shipments, mut doubled) = (HashSet::new(), 0);
        each(topics, LATE_SHIPMENTS, |row| {
            doubled +=
                usize::from(!shipments.insert(row["shipment_id"].as_str().unwrap_or_default().to_owned()));
        })?;
        let is_right =
            shipments.len() == truth.late.len() && shipments.iter().all(|id| truth.late.contains_key(id));
        self.add(
            is_right && doubled == 0,
            format!("topic {LATE_SHIPMENTS}: {} shipments, {doubled} twice", shipments.len()),
        );
        let (mut letters, mut doubled) = (HashSet::new(), 0);
        each(topics, DEAD_LETTERS, |row| {
            doubled += usize::from(!letters.insert((row["source"].to_string(), row["position"].to_string())));
        })?;
        self.add(
            letters.len() == truth.broken && doubled == 0,
            format!(
                "topic {DEAD_LETTERS}: {} letters for {} broken records, {doubled} twice",
                letters.len(),
                truth.broken
            ),
        );
        Ok(())
    }

    /// Whether all reports are in the archive.
    pub fn archive(&mut self, truth: &Truth, rows: i64) {
        self.add(rows == truth.count(), format!("archive in S3: {rows} of {} reports", truth.count()));
    }

    /// Prints everything.
    ///
    /// **Errors**: something does not hold.
    pub fn print(&self) -> anyhow::Result<()> {
        let mut out = std::io::stdout().lock();
        writeln!(out)?;
        for (holds, text) in &self.lines {
            writeln!(out, "  {}  {text}", if *holds { "ok  " } else { "BAD " })?;
        }
        let bad = self.lines.iter().filter(|(holds, _)| !holds).count();
        ensure!(bad == 0, "{bad} of {} things are not as they must be", self.lines.len());
        writeln!(out, "\n  Everything is as it must be.")?;
        Ok(())
    }
}

fn each(topics: &Topics, topic: &str, mut take: impl FnMut(&Value)) -> anyhow::Result<()> {
    topics.read(topic, |text, _| {
        take(&serde_json::from_str(text).with_context(|| format!("not a row in '{topic}': {text}"))?);
        Ok(())
    })
}
