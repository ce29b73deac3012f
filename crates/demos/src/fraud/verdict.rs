//! Compares what the job gave with the truth, line by line for people, and counts precision and recall.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use weir_demos::webhook::Alerts;

use crate::bank::{HOUR, Story, Transaction};
use crate::decisions::{Decided, FIRST_REVISION, PROMOTED_REVISION, SHADOW_REVISION};
use crate::play::Run;
use crate::surroundings::{DEAD_LETTERS, LATE, SHADOW, Surroundings};
use crate::truth::Detector::{self, Burst, CardTesting, StrictTravel, Travel};
use crate::truth::{DETECTORS, Hits, counted_time};

/// Goals for the 99th percentile. **Units**: milliseconds.
const EXACTLY_ONCE_P99_MS: f64 = 1_600.0;
const AT_LEAST_ONCE_P99_MS: f64 = 50.0;
/// The transactions of so many seconds, or of the first fifth, meet cold caches and a cold broker.
const WARM_UP_S: u64 = 10;
/// The goal for up to a million cards.
const MEMORY_MB: f64 = 1_500.0;

/// Whether something holds, and the sentence about it.
type Line = (bool, String);

pub struct Verdict {
    /// About the decisions.
    decisions: Vec<Line>,
    /// About all other results, as they were read last.
    results: Vec<Line>,
    scores: Vec<String>,
    /// A transaction that is worth explaining.
    pub example: Option<usize>,
}

/// A transaction with its id, what must be found, and what was decided.
type Row<'r> = (usize, &'r Transaction, Hits, &'r Decided);

fn rows<'r>(run: &'r Run<'_>) -> impl Iterator<Item = Row<'r>> {
    let rows = run.truth.stream.iter().zip(&run.decided).enumerate();
    rows.map(|(id, ((transaction, hits), decided))| (id, transaction, *hits, decided))
}

/// Those that are a fraud or have a hit: few.
fn notable<'r>(run: &'r Run<'_>) -> Vec<Row<'r>> {
    let none = Hits::default();
    rows(run).filter(|(_, txn, hits, got)| txn.fraud.is_some() || *hits != none || got.hits != none).collect()
}

/// The version of the rule of travel that did not run.
fn other_version(decided: &Decided) -> Detector {
    if i64::from(decided.revision) >= PROMOTED_REVISION { StrictTravel } else { Travel }
}

/// Whether what goes to Kafka may be there twice.
fn may_double(run: &Run<'_>) -> bool {
    run.killed_after.is_some() && run.options.delivery == "at_least_once"
}

fn one_each(run: &Run<'_>) -> Line {
    let missing = run.decided.iter().filter(|decided| decided.count == 0).count();
    let doubled = run.decided.iter().filter(|decided| decided.count > 1).count();
    let (count, copies) = (run.decided.len(), run.sent.copies);
    let text = format!("one decision each for {count} transactions, of which {copies} were sent twice");
    (
        missing == 0 && (doubled == 0 || may_double(run)),
        format!("{text}: {missing} missing, {doubled} doubled"),
    )
}

/// The cards of a burst are in different partitions, so the order of their arrival says which of them are
/// hit; and a card that overtakes others counts them as of its own time. It is never fewer.
fn same_hits(run: &Run<'_>) -> Line {
    let (mut wrong, mut bursts) = (Vec::new(), BTreeMap::<u32, (usize, usize)>::new());
    for (id, transaction, hits, decided) in notable(run).into_iter().filter(|row| row.3.count > 0) {
        if hits.without([Burst, CardTesting, other_version(decided)]) != decided.hits.without([Burst])
            || decided.hits.has(Burst) && transaction.fraud != Some(Story::GuessedNumbers)
        {
            wrong.push(id.to_string());
        }
        let (expected, found) = bursts.entry(transaction.merchant).or_default();
        *expected += usize::from(hits.has(Burst));
        *found += usize::from(decided.hits.has(Burst));
    }
    let missed = bursts.iter().filter(|(_, (expected, found))| found < expected);
    wrong.extend(missed.map(|(merchant, _)| format!("shop-{merchant}")));
    let text = format!("rules fired where plain loops over the bank say they must: {} wrong", wrong.len());
    let first = wrong.iter().take(5).map(|id| format!(", {id}"));
    (wrong.is_empty(), std::iter::once(text).chain(first).collect())
}

fn rule_change(run: &Run<'_>) -> Line {
    let [before, shadow, after] = [FIRST_REVISION, SHADOW_REVISION, PROMOTED_REVISION]
        .map(|revision| run.decided.iter().filter(|decided| i64::from(decided.revision) == revision).count());
    let text = format!("{before} decisions before it, {shadow} with its shadow, {after} after its promotion");
    (before > 0 && shadow > 0 && after > 0, format!("a rule changed while the job ran: {text}"))
}

/// The 50th and the 99th percentile of the latencies of some transactions, and the longest. They count from
/// the time at which a transaction was due, so that a feed that falls behind hides nothing.
///
/// **Units**: milliseconds.
fn percentiles(run: &Run<'_>, ids: Range<usize>) -> [f64; 3] {
    let due_us = |id: usize| run.lead_time.as_micros() as u64 + id as u64 * 1_000_000 / run.options.rate;
    let mut waits: Vec<u64> = ids.map(|id| run.decided[id].seen_us.saturating_sub(due_us(id))).collect();
    waits.sort_unstable();
    [0.5, 0.99, 1.0].map(|share| {
        let at = (waits.len().saturating_sub(1) as f64 * share).ceil() as usize;
        waits.get(at).map_or(f64::NAN, |wait| *wait as f64 / 1000.0)
    })
}

/// How much of the processors was idle, and how much their host took away, while some transactions were due.
///
/// **Units**: percent; NaN where the system does not tell.
fn idle_and_stolen(run: &Run<'_>, ids: Range<usize>) -> [f64; 2] {
    let reading_after = |id: usize| {
        let due = run.lead_time + Duration::from_secs_f64(id as f64 / run.options.rate as f64);
        run.readings.partition_point(|(at, _)| *at <= due)
    };
    let last = reading_after(ids.end).min(run.readings.len().saturating_sub(1));
    match run.readings.get(reading_after(ids.start).saturating_sub(1)..=last) {
        Some([(_, earlier), .., (_, later)]) => later.idle_and_stolen_since(*earlier),
        _ => [f64::NAN; 2],
    }
}

/// The latencies of each tenth of a second. They show whether slow decisions come with checkpoints, or with a
/// machine that has no time.
pub fn latencies_csv(run: &Run<'_>) -> String {
    let (rate, count) = (run.options.rate as usize, run.decided.len());
    let step = rate.div_ceil(10);
    let rows = (0..count).step_by(step).map(|first| {
        let (ids, second) = (first..count.min(first + step), first as f64 / rate as f64);
        let ([p50, p99, most], [idle, stolen]) = (percentiles(run, ids.clone()), idle_and_stolen(run, ids));
        format!("{second:.1},{p50:.1},{p99:.1},{most:.1},{idle:.0},{stolen:.0}\n")
    });
    let header = "second,p50_ms,p99_ms,most_ms,idle_percent,stolen_percent\n".to_owned();
    std::iter::once(header).chain(rows).collect()
}

fn latencies(run: &Run<'_>) -> Vec<Line> {
    let (rate, count) = (run.options.rate, run.decided.len());
    let first = (count / 5).min((WARM_UP_S * rate) as usize);
    let figures = |ids: Range<usize>| {
        let [p50, p99, most] = percentiles(run, ids);
        (p99, format!("p50 {p50:.1} ms, p99 {p99:.1} ms, most {most:.1} ms"))
    };
    let delivery = &run.options.delivery;
    let goal = if delivery == "at_least_once" { AT_LEAST_ONCE_P99_MS } else { EXACTLY_ONCE_P99_MS };
    // Those just before the kill are published by the next attempt.
    let calm = run.killed_after.map_or(count, |decided| decided.saturating_sub(rate as usize).max(first));
    let (p99, text) = figures(first..calm);
    let wanted = if run.options.untimed { "not judged".into() } else { format!("goal: p99 below {goal} ms") };
    let text = format!("Kafka to Kafka at {rate} per second, {delivery}: {text}; {wanted}");
    let [idle, stolen] = idle_and_stolen(run, first..calm);
    let machine =
        format!("meanwhile the processors were {idle:.0} % idle, and their host took {stolen:.1} %");
    let mut lines = vec![(p99 < goal || run.options.untimed, text), (true, machine)];
    lines.extend(run.killed_after.map(|_| (true, format!("from the kill on: {}", figures(calm..count).1))));
    lines
}

/// A hit is right if its transaction is a fraud of any kind. A fraud is found if the detector that is there
/// for it hits one of its transactions.
fn scores(run: &Run<'_>, patterns: &BTreeSet<usize>) -> Vec<String> {
    let mut lines = vec![format!(
        "{:<30} {:>6} {:>7} {:>9}   {:<15} {:>6} {:>6} {:>7}",
        "", "hits", "honest", "precision", "fraud", "put in", "found", "recall"
    )];
    let (notable, percent) = (notable(run), |part: usize, all: usize| 100.0 * part as f64 / all as f64);
    for (detector, name, story) in DETECTORS {
        let (mut hits, mut honest, mut frauds) = (0, 0, BTreeMap::<u32, bool>::new());
        for (id, transaction, _, decided) in notable.iter().filter(|row| other_version(row.3) != detector) {
            let is_hit =
                if detector == CardTesting { patterns.contains(id) } else { decided.hits.has(detector) };
            hits += usize::from(is_hit);
            honest += usize::from(is_hit && transaction.fraud.is_none());
            if transaction.fraud == Some(story) {
                let subject = if detector == Burst { transaction.merchant } else { transaction.card };
                *frauds.entry(subject).or_default() |= is_hit;
            }
        }
        let name = match detector {
            StrictTravel => format!("{name}, 500 km/h"),
            Travel if run.options.steady => continue,
            Travel => format!("{name}, 900 km/h"),
            CardTesting => format!("{name} (the pattern)"),
            _ => name.to_owned(),
        };
        let (story, all, found) =
            (format!("{story:?}"), frauds.len(), frauds.values().filter(|it| **it).count());
        let (precision, recall) = (percent(hits - honest, hits), percent(found, all));
        let left = format!("{name:<30} {hits:>6} {honest:>7} {precision:>7.1} %");
        lines.push(format!("{left}   {story:<15} {all:>6} {found:>6} {recall:>5.1} %"));
    }
    lines
}

/// The alerts must be the first hits after an hour of silence. Which hit of a burst is its first can change
/// with a replay, so there only the merchant counts.
fn alerts(notable: &[Row<'_>], alerts: &Alerts) -> Line {
    let mut hits = BTreeSet::new();
    for (id, transaction, expected, decided) in notable {
        for detector in decided.rule.into_iter().chain(expected.has(CardTesting).then_some(CardTesting)) {
            let subject = match detector {
                Burst => format!("shop-{}", transaction.merchant),
                _ => format!("card-{}", transaction.card),
            };
            hits.insert((
                format!("{} {subject}", DETECTORS[detector as usize].1),
                counted_time(transaction),
                *id,
            ));
        }
    }
    let comparable = |key: &str| match key.rsplit_once(' ') {
        Some((about, _)) if key.starts_with("merchant_burst") => about.to_owned(),
        _ => key.to_owned(),
    };
    let (mut expected, mut before) = (BTreeSet::new(), None::<(&String, u32)>);
    for (about, time, id) in &hits {
        if before.is_none_or(|(other, since)| other != about || time - since > HOUR) {
            expected.insert(comparable(&format!("{about} {id}")));
        }
        before = Some((about, *time));
    }
    let came = alerts.keys().map(|key| comparable(key)).collect();
    same(&format!("alerts at the webhook, for {} hits", hits.len()), &expected, &came)
}

fn same(what: &str, expected: &BTreeSet<String>, found: &BTreeSet<String>) -> Line {
    let (missing, wrong) = (expected.difference(found).count(), found.difference(expected).count());
    let first = expected.symmetric_difference(found).next().map(|first| format!(", like {first}"));
    let text =
        format!("{} {what}: {missing} missing, {wrong} wrong{}", found.len(), first.unwrap_or_default());
    (expected == found, text)
}

/// `may_repeat`: a killed attempt may have left the row of a transaction that was then decided under other
/// rules.
fn shadow(notable: &[Row<'_>], may_repeat: bool, surroundings: &dyn Surroundings) -> anyhow::Result<Line> {
    let difference = |(id, _, hits, _): &Row<'_>| {
        let word = if hits.has(Travel) { "both" } else { "active_only" };
        hits.has(StrictTravel).then(|| format!("{id} {word}"))
    };
    let mut found = BTreeSet::new();
    surroundings.read(SHADOW, &mut |text| {
        let row: serde_json::Value = serde_json::from_str(text)?;
        found.insert(format!("{} {}", row["txn_id"], row["difference"].as_str().unwrap_or_default()));
        Ok(())
    })?;
    let (due, others): (Vec<&Row<'_>>, Vec<_>) =
        notable.iter().partition(|(.., decided)| i64::from(decided.revision) == SHADOW_REVISION);
    if may_repeat {
        others.into_iter().filter_map(difference).for_each(|row| _ = found.remove(&row));
    }
    let spared = found.iter().filter(|row| row.ends_with("active_only")).count();
    let what = format!("rows of the shadow, which would have spared {spared} cards");
    Ok(same(&what, &due.into_iter().filter_map(difference).collect(), &found))
}

fn dead_and_late(run: &Run<'_>, surroundings: &dyn Surroundings) -> anyhow::Result<Line> {
    let (mut places, mut doubled, mut late) = (BTreeSet::new(), 0, 0);
    surroundings.read(DEAD_LETTERS, &mut |text| {
        let letter: serde_json::Value = serde_json::from_str(text)?;
        doubled += usize::from(!places.insert(format!("{} {}", letter["source"], letter["position"])));
        Ok(())
    })?;
    surroundings.read(LATE, &mut |_| {
        late += 1;
        Ok(())
    })?;
    let (dead, broken) = (places.len(), run.sent.broken);
    let text = format!("{dead} dead letters for {broken} broken lines, {doubled} doubled; {late} late");
    Ok((dead == broken && (doubled == 0 || may_double(run)) && late == 0, text))
}

impl Verdict {
    /// Judges the decisions.
    pub fn of(run: &Run<'_>, peak_mb: f64) -> Verdict {
        let (options, mut decisions) = (run.options, vec![one_each(run), same_hits(run)]);
        decisions.extend((!options.steady).then(|| rule_change(run)));
        if options.kafka.is_some() && options.rate > 0 {
            decisions.extend(latencies(run));
        }
        if options.steady {
            let text =
                format!("{peak_mb:.0} MB at most for {} cards in {} days", options.cards, options.days);
            let holds = peak_mb < MEMORY_MB || options.cards > 1_000_000;
            decisions.push((holds, format!("memory: {text}; goal: {MEMORY_MB} MB for a million")));
        }
        let example = rows(run).find(|(.., decided)| decided.hits.has(Travel)).map(|(id, ..)| id);
        Verdict { decisions, results: Vec::new(), scores: Vec::new(), example }
    }

    /// Judges all other results. Returns whether they are as they must be.
    ///
    /// **Errors**: they cannot be read.
    pub fn read_results(
        &mut self,
        run: &Run<'_>,
        surroundings: &dyn Surroundings,
        came: &Alerts,
    ) -> anyhow::Result<bool> {
        let notable = notable(run);
        let blocking =
            notable.iter().filter(|(_, _, hits, decided)| decided.is_block || hits.has(CardTesting));
        let blocked = blocking.map(|(_, transaction, ..)| format!("card-{}", transaction.card)).collect();
        self.results = vec![
            alerts(&notable, came),
            same("blocked cards", &blocked, &surroundings.blocked_cards()?),
            dead_and_late(run, surroundings)?,
        ];
        if !run.options.steady {
            self.results.push(shadow(&notable, may_double(run), surroundings)?);
        }
        let patterns = came.keys().filter(|key| key.starts_with("card_testing"));
        self.scores = scores(run, &patterns.filter_map(|key| key.rsplit(' ').next()?.parse().ok()).collect());
        Ok(self.results.iter().all(|(holds, _)| *holds))
    }

    /// Prints everything.
    ///
    /// **Errors**: something does not hold.
    pub fn print(&self) -> anyhow::Result<()> {
        let mut out = std::io::stdout().lock();
        writeln!(out, "\n  {}\n", self.scores.join("\n  "))?;
        let lines = || self.decisions.iter().chain(&self.results);
        for (holds, text) in lines() {
            writeln!(out, "  {}  {text}", if *holds { "ok  " } else { "BAD " })?;
        }
        let bad = lines().filter(|(holds, _)| !holds).count();
        ensure!(bad == 0, "{bad} of {} things are not as they must be", lines().count());
        writeln!(out, "\n  Everything is as it must be.")?;
        Ok(())
    }
}
