//! Sends what the bank has: the versions of its cards, and then its transactions at a steady rate, with
//! copies and broken lines among them.
//!
//! Probes are transactions with negative ids, of cards that are last in the table. They show when the job has
//! read that table, and at the end they move the watermark of every partition.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::bank::{DAY, LIMIT_CENTS, MINUTE, time_text};
use crate::decisions::{FIRST_REVISION, PROBES, Progress};
use crate::surroundings::{CARD_VERSIONS, Surroundings, TRANSACTIONS, Writer};
use crate::troubles::REPEAT_AFTER;
use crate::truth::Truth;

/// Longest wait for the job.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// One of so many transactions comes again, or is followed by a broken line.
const COPY_DISTANCE: usize = 100;
const BROKEN_DISTANCE: usize = 10_000;

/// What was sent besides transactions, and when.
pub struct Sent {
    pub began: Instant,
    pub copies: usize,
    pub broken: usize,
}

pub struct Feed<'r> {
    truth: &'r Truth,
    progress: &'r Progress,
    writer: Box<dyn Writer>,
}

fn version(card: &str, status: &str, limit_cents: u32, time: i64) -> String {
    let (limit, time) = (limit_cents / 100, time_text(time));
    format!(r#"{{"card":"{card}","status":"{status}","limit_amount":{limit},"valid_from":"{time}"}}"#)
}

impl<'r> Feed<'r> {
    /// Sends all versions, and waits until the job has them. So none can come after a transaction that needs
    /// it, however fast the time of the bank passes.
    pub fn begin(
        truth: &'r Truth,
        progress: &'r Progress,
        surroundings: &dyn Surroundings,
    ) -> anyhow::Result<Feed<'r>> {
        let (mut versions, long_ago) = (surroundings.writer(CARD_VERSIONS)?, -1000 * i64::from(DAY));
        for card in 0..truth.bank.cards {
            versions.send(0, &version(&format!("card-{card}"), "active", LIMIT_CENTS, long_ago))?;
        }
        for (card, change) in &truth.changes {
            let (card, status) =
                (format!("card-{card}"), if change.is_blocked { "blocked" } else { "active" });
            versions.send(0, &version(&card, status, change.limit_cents, change.time.into()))?;
        }
        for probe in 0..PROBES {
            versions.send(0, &version(&format!("probe-{probe}"), "active", LIMIT_CENTS, long_ago))?;
        }
        versions.finish()?;
        let mut feed = Feed { truth, progress, writer: surroundings.writer(TRANSACTIONS)? };
        let (began, mut round) = (Instant::now(), 0);
        while progress.known_probes.load(Relaxed).count_ones() < PROBES {
            ensure!(began.elapsed() < PATIENCE, "the job does not decide; see its logs");
            feed.ensure_running()?;
            round += 1;
            feed.probe(round, long_ago + round * i64::from(DAY))?;
            std::thread::sleep(Duration::from_millis(250));
        }
        Ok(feed)
    }

    fn ensure_running(&self) -> anyhow::Result<()> {
        ensure!(!self.progress.has_ended.load(Relaxed), "the run has ended early");
        Ok(())
    }

    fn probe(&mut self, round: i64, time: i64) -> anyhow::Result<()> {
        for probe in 0..PROBES {
            let record = serde_json::json!({
                "txn_id": i64::from(probe) - (round + 1) * i64::from(PROBES),
                "card_id": format!("probe-{probe}"),
                "merchant_id": "shop-0",
                "amount": 10,
                "response": "approved",
                "event_time": time_text(time),
            });
            self.writer.send(probe, &record.to_string())?;
        }
        self.writer.finish()
    }

    /// Sends all transactions, the one with the id n at `n / rate` seconds; with a rate of 0 at once. From
    /// each of the `holds` on, they trickle until a decision shows one more change of the rules.
    pub fn send(mut self, rate: u64, holds: &[usize]) -> anyhow::Result<Sent> {
        let (stream, mut line) = (&self.truth.stream, String::new());
        let (mut sent, mut held) = (Sent { began: Instant::now(), copies: 0, broken: 0 }, Duration::ZERO);
        let mut due = 0;
        let mut repeats = VecDeque::new();
        for (id, (transaction, _)) in stream.iter().enumerate() {
            let changes = holds.iter().filter(|hold| **hold < id).count() as i64;
            if changes > 0 && self.progress.revision.load(Relaxed) < FIRST_REVISION + changes {
                ensure!(held < PATIENCE, "the job does not take the new rule; see its logs");
                held += self.rest(id, Duration::from_millis(200))?;
            }
            while rate > 0 && id >= due {
                self.rest(id, Duration::from_millis(1))?;
                due = (sent.began.elapsed().saturating_sub(held).as_secs_f64() * rate as f64) as usize;
            }
            while let Some((received, id)) = repeats.pop_front_if(|(at, _)| *at <= transaction.arrival()) {
                self.send_one(id, received, &mut line)?;
                sent.copies += 1;
            }
            if transaction.handling.is_repeated {
                repeats.push_back((transaction.arrival() + REPEAT_AFTER, id));
            }
            self.send_one(id, transaction.arrival(), &mut line)?;
            if id % BROKEN_DISTANCE == 0 {
                self.writer.send(transaction.card, &line[..line.len() / 2])?;
                self.progress.sent.store(id, Relaxed);
                sent.broken += 1;
            }
            if id % COPY_DISTANCE == 3 && transaction.arrival() - stream[id - 3].0.arrival() < 10 * MINUTE {
                self.send_one(id - 3, stream[id - 3].0.arrival(), &mut line)?;
                sent.copies += 1;
            }
        }
        self.progress.sent.store(stream.len(), Relaxed);
        self.probe(0, i64::from(self.truth.bank.days + 1) * i64::from(DAY))?;
        Ok(sent)
    }

    /// Sends a transaction, and leaves its record in `line`.
    fn send_one(&mut self, id: usize, received: u32, line: &mut String) -> anyhow::Result<()> {
        let transaction = &self.truth.stream[id].0;
        transaction.write_json(id, self.truth.bank.troubles.any().then_some(received), line)?;
        self.writer.send(transaction.card, line)
    }

    /// Publishes the transactions before this one, and sleeps. Returns for how long.
    fn rest(&mut self, id: usize, time: Duration) -> anyhow::Result<Duration> {
        self.ensure_running()?;
        self.progress.sent.store(id, Relaxed);
        self.writer.publish()?;
        std::thread::sleep(time);
        Ok(time)
    }
}
