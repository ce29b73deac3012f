//! The stream of the bank in the order of arrival, and for each transaction what the job must find: the rules
//! and the pattern of `examples/fraud/detection.yaml` once more, by plain loops over the history of a card
//! (pure). Whether a hit is a fraud is another question, which the bank answers.

use crate::bank::{Bank, DAY, HOUR, LIMIT_CENTS, MINUTE, Story, Transaction, Version};
use crate::troubles::Handling;

/// How far the time of a terminal may be from the arrival.
pub const TOLERANCE_MS: i64 = 30_000;
const TINY_CENTS: u32 = 200;

/// What finds fraud.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detector {
    Velocity,
    /// As the job begins.
    StrictTravel,
    /// As in `travel-by-air.yaml`.
    Travel,
    Spend,
    Burst,
    LargeAfterTiny,
    BlockedCard,
    OverLimit,
    /// The pattern, which is in no decision.
    CardTesting,
}

/// Each with its name in the job, and the fraud that it is there for.
pub const DETECTORS: [(Detector, &str, Story); 9] = [
    (Detector::Velocity, "velocity", Story::Spree),
    (Detector::StrictTravel, "impossible_travel", Story::ClonedCard),
    (Detector::Travel, "impossible_travel", Story::ClonedCard),
    (Detector::Spend, "unusual_spend", Story::Drain),
    (Detector::Burst, "merchant_burst", Story::GuessedNumbers),
    (Detector::LargeAfterTiny, "large_after_tiny", Story::CardTesting),
    (Detector::BlockedCard, "blocked_card", Story::UseAfterBlock),
    (Detector::OverLimit, "over_limit", Story::AboveLimit),
    (Detector::CardTesting, "card_testing", Story::CardTesting),
];

/// A set of detectors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hits(u16);

impl Hits {
    pub fn of(detectors: impl IntoIterator<Item = Detector>) -> Hits {
        Hits(detectors.into_iter().fold(0, |bits, detector| bits | 1 << detector as u16))
    }

    pub fn has(self, detector: Detector) -> bool {
        self.0 & 1 << detector as u16 != 0
    }

    pub fn without(self, detectors: impl IntoIterator<Item = Detector>) -> Hits {
        Hits(self.0 & !Hits::of(detectors).0)
    }
}

/// All that is sent, and what must come of it.
pub struct Truth {
    pub bank: Bank,
    /// The id of a transaction is its position.
    pub stream: Vec<(Transaction, Hits)>,
    /// With their cards.
    pub changes: Vec<(u32, Version)>,
}

impl Truth {
    pub fn of(bank: Bank) -> Truth {
        let (mut stream, mut changes) = (Vec::new(), Vec::new());
        for card in 0..bank.cards {
            let history = bank.history(card);
            let counted = as_counted(&history.transactions);
            let mut newest = Vec::new();
            for (at, transaction) in history.transactions.iter().enumerate() {
                newest.push(counted[at].time.max(newest.last().copied().unwrap_or_default()));
                stream.push((*transaction, hits(&counted, &newest, at, history.change)));
            }
            for (tried, count) in history.burst.iter().zip(1..) {
                let is_burst = count >= if Bank::is_risky(tried.merchant) { 5 } else { 8 };
                stream.push((*tried, Hits::of(is_burst.then_some(Detector::Burst))));
            }
            changes.extend(history.change.map(|change| (card, change)));
        }
        stream.sort_unstable_by_key(|(transaction, _)| (transaction.arrival(), transaction.card));
        Truth { bank, stream, changes }
    }

    /// How many transactions have which trouble.
    pub fn troubles_text(&self) -> String {
        let count =
            |has: fn(&Handling) -> bool| self.stream.iter().filter(|(txn, _)| has(&txn.handling)).count();
        format!(
            "{} come from an outage, {} of them twice; {} have a wrong clock, and {} are at 0/0",
            count(|handling| handling.stored > 0),
            count(|handling| handling.is_repeated),
            count(|handling| handling.clock_error_s != 0),
            count(|handling| handling.has_no_fix)
        )
    }

    /// The frauds that were put in, as CSV: a row for each of their transactions.
    pub fn frauds_csv(&self) -> String {
        let row = |(id, (transaction, _)): (usize, &(Transaction, Hits))| {
            let Transaction { card, merchant, time, .. } = *transaction;
            let (story, time) = (transaction.fraud?, crate::bank::time_text(time.into()));
            Some(format!("{story:?},{id},card-{card},shop-{merchant},{time}\n"))
        };
        let rows: String = self.stream.iter().enumerate().filter_map(row).collect();
        format!("kind,txn_id,card_id,merchant_id,event_time\n{rows}")
    }
}

/// Whether the job doubts the time that a terminal states, and with it the place.
fn is_misdated(transaction: &Transaction) -> bool {
    (transaction.stated_time() - i64::from(transaction.arrival())).abs() > TOLERANCE_MS
}

/// The event time of a transaction in the job.
pub fn counted_time(transaction: &Transaction) -> u32 {
    let arrival = transaction.arrival();
    if is_misdated(transaction) { arrival } else { transaction.stated_time().min(arrival.into()) as u32 }
}

/// The transactions of a card as the job takes them: with their counted times, and without doubtful places.
fn as_counted(transactions: &[Transaction]) -> Vec<Transaction> {
    let count = |transaction: &Transaction| {
        let place =
            transaction.place.filter(|_| !is_misdated(transaction) && !transaction.handling.has_no_fix);
        Transaction { time: counted_time(transaction), place, ..*transaction }
    };
    transactions.iter().map(count).collect()
}

/// Whether the pattern ends with a transaction. It sees all those of the card in the order of their times.
fn ends_card_test(now: &Transaction, all: &[Transaction]) -> bool {
    let is_recent = |other: &&Transaction| other.time < now.time && now.time - other.time < 10 * MINUTE;
    let mut recent: Vec<&Transaction> = all.iter().filter(is_recent).collect();
    recent.sort_by_key(|other| other.time);
    recent.iter().rev().take_while(|other| other.cents < TINY_CENTS).count() >= 3
}

/// What fires for the transaction at an index of those of its card. In frames, each has the time in `newest`:
/// the greatest that had arrived with it.
fn hits(all: &[Transaction], newest: &[u32], at: usize, change: Option<Version>) -> Hits {
    let now = &all[at];
    let earlier = &all[..at];
    let last = |span: u32| &earlier[newest[..at].partition_point(|time| newest[at] - time > span)..];
    let is_tiny = |other: &&Transaction| other.cents < TINY_CENTS;
    let is_large = now.cents > 50_000;
    let shop_before = earlier.iter().rfind(|other| other.place.is_some());
    let kmh = shop_before.and_then(|before| {
        let km = before.km_to(now).filter(|km| *km > 100.0)?;
        Some(km / ((f64::from(now.time) - f64::from(before.time)) / f64::from(HOUR)))
    });
    let is_unusual = now.cents >= 30_000 && {
        let week = last(7 * DAY);
        let spent: u32 = week.iter().map(|other| other.cents).sum();
        week.len() >= 10
            && f64::from(now.cents) / 100.0 > 8.0 * (f64::from(spent) / 100.0 / week.len() as f64)
    };
    let version = change.filter(|change| change.time <= now.time);
    let verdicts = [
        (Detector::Velocity, last(5 * MINUTE).len() + 1 >= 6),
        (Detector::StrictTravel, kmh.is_some_and(|kmh| kmh > 500.0)),
        (Detector::Travel, kmh.is_some_and(|kmh| kmh > 900.0)),
        (Detector::Spend, is_unusual),
        (Detector::LargeAfterTiny, is_large && last(10 * MINUTE).iter().filter(is_tiny).count() >= 3),
        (Detector::BlockedCard, version.is_some_and(|version| version.is_blocked)),
        (Detector::OverLimit, now.cents > version.map_or(LIMIT_CENTS, |version| version.limit_cents)),
        (Detector::CardTesting, is_large && ends_card_test(now, all)),
    ];
    Hits::of(verdicts.into_iter().filter(|(_, fires)| *fires).map(|(detector, _)| detector))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::troubles::{Trouble, Troubles};

    fn truth(seed: u64, troubles: &[Trouble]) -> Truth {
        Truth::of(Bank { seed, cards: 2000, days: 10, troubles: Troubles::of(troubles) })
    }

    #[test]
    fn each_trouble_comes_only_on_request() {
        type Symptom = fn(&Handling) -> bool;
        let shows: [(Trouble, Symptom); 5] = [
            (Trouble::Offline, |handling| handling.stored > HOUR),
            (Trouble::FastClocks, |handling| handling.clock_error_s > 0),
            (Trouble::SlowClocks, |handling| (-100_000_000..0).contains(&handling.clock_error_s)),
            (Trouble::RolledOverClocks, |handling| handling.clock_error_s < -100_000_000),
            (Trouble::NoFix, |handling| handling.has_no_fix),
        ];
        for (requested, _) in shows {
            let stream = truth(1, &[requested]).stream;
            for (trouble, shows) in shows {
                assert_eq!(
                    stream.iter().any(|(txn, _)| shows(&txn.handling)),
                    trouble == requested,
                    "{trouble:?}"
                );
            }
        }
    }

    #[test]
    fn the_seed_decides_the_stream_and_every_detector_has_its_fraud() {
        let [truth, again, other] = [7, 7, 8].map(|seed| truth(seed, &[]));
        assert!(truth.stream == again.stream && truth.stream != other.stream);
        for (detector, name, story) in DETECTORS {
            let finds = |(txn, hits): &(Transaction, Hits)| hits.has(detector) && txn.fraud == Some(story);
            assert!(truth.stream.iter().any(finds), "{name} finds no {story:?}");
        }
    }
}
