//! An invented bank: cards that pay four times a day, and stories among them, of fraud and of honest people
//! who come close to it (pure). Everything follows from the seed. It knows what is fraud, and no rule.

use std::fmt::Write;

use chrono::{DateTime, SecondsFormat};

use crate::troubles::{Handling, Troubles};

/// **Units**: milliseconds.
pub const SECOND: u32 = 1000;
pub const MINUTE: u32 = 60 * SECOND;
pub const HOUR: u32 = 60 * MINUTE;
pub const DAY: u32 = 24 * HOUR;
/// The first time of the bank, 2026-01-01T00:00:00Z. **Units**: milliseconds since 1970.
const BEGIN_MS: i64 = 1_767_225_600_000;
/// The limit of a card, unless a story lowers it.
pub const LIMIT_CENTS: u32 = 500_000;
/// Neighbours in this list are more than 1,000 km apart.
const CITIES: [(f64, f64); 6] =
    [(52.52, 13.40), (40.42, -3.70), (59.33, 18.07), (41.90, 12.50), (53.35, -6.26), (37.98, 23.73)];

/// What happens to a card, or to a merchant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Story {
    /// Seven to nine purchases within minutes.
    Spree,
    /// A copy of the card pays in a far city, within the hour.
    ClonedCard,
    /// Twenty times what the card usually spends.
    Drain,
    /// Three or four tiny amounts, and a large one.
    CardTesting,
    /// The card pays a minute after it was blocked. Its owner did a second before.
    UseAfterBlock,
    /// The same with a limit that was lowered.
    AboveLimit,
    /// Many numbers that the bank does not know are tried at one merchant.
    GuessedNumbers,
    /// Honest, like all that follow: five purchases within minutes.
    Errands,
    /// A journey at 640 to 780 km/h.
    Flight,
    /// Three tiny amounts, an ordinary one, and a large one.
    SnacksAndSofa,
    /// One declined card fewer than a burst.
    BadDay,
}

use Story::*;

const STORIES: [Story; 11] = [
    Spree,
    ClonedCard,
    Drain,
    CardTesting,
    UseAfterBlock,
    AboveLimit,
    GuessedNumbers,
    Errands,
    Flight,
    SnacksAndSofa,
    BadDay,
];

/// One transaction. Millions are in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Transaction {
    /// **Units**: milliseconds since the bank's first.
    pub time: u32,
    pub card: u32,
    pub merchant: u32,
    pub cents: u32,
    /// A city, and thousandths of a degree from its centre. Online there is none.
    pub place: Option<(u8, i8, i8)>,
    pub is_declined: bool,
    /// The story in which it is a fraud.
    pub fraud: Option<Story>,
    pub handling: Handling,
}

/// A card's status and limit from some time on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Version {
    pub time: u32,
    pub is_blocked: bool,
    pub limit_cents: u32,
}

/// The transactions of a card, in the order of their arrival, and the change of its status if it has one.
#[derive(Debug, Default, PartialEq)]
pub struct CardHistory {
    pub transactions: Vec<Transaction>,
    pub change: Option<Version>,
    /// Transactions of other cards at a merchant who has no others.
    pub burst: Vec<Transaction>,
}

/// The size of the bank.
#[derive(Clone, Copy)]
pub struct Bank {
    pub seed: u64,
    pub cards: u32,
    pub days: u32,
    pub troubles: Troubles,
}

/// SplitMix64.
pub struct Random(u64);

impl Random {
    /// The numbers of one subject, such as a card.
    pub fn of(seed: u64, subject: u64) -> Random {
        Random(Random(seed).next() ^ subject)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn between(&mut self, least: u32, most: u32) -> u32 {
        least + (self.next() % u64::from(most - least + 1)) as u32
    }

    /// Above 0, and up to 1.
    fn share(&mut self) -> f64 {
        f64::from(self.between(1, 1_000_000)) / 1e6
    }
}

/// A card while its history is made.
struct Card {
    number: u32,
    home: u8,
    usual_cents: u32,
    merchants: u32,
    random: Random,
}

impl Card {
    /// An ordinary purchase in a shop of this city, or online.
    fn buy(&mut self, time: u32, city: Option<u8>) -> Transaction {
        let random = &mut self.random;
        Transaction {
            time,
            card: self.number,
            merchant: random.between(0, self.merchants - 1),
            cents: random.between(self.usual_cents / 4, self.usual_cents * 7 / 4),
            place: city.map(|city| (city, random.next() as i8, random.next() as i8)),
            is_declined: random.between(1, 100) <= 3,
            fraud: None,
            handling: Handling::default(),
        }
    }

    /// Purchases online, 10 to 25 s apart. An amount of 0 is an ordinary one.
    fn hurry(&mut self, mut time: u32, amounts: &[u32], fraud: Option<Story>) -> Vec<Transaction> {
        let buy = |cents: &u32| {
            time += self.random.between(10 * SECOND, 25 * SECOND);
            let ordinary = self.buy(time, None);
            Transaction { cents: if *cents == 0 { ordinary.cents } else { *cents }, fraud, ..ordinary }
        };
        amounts.iter().map(buy).collect()
    }

    /// A purchase at home, and one in a far city.
    fn travel(&mut self, time: u32, story: Story) -> Vec<Transaction> {
        let far = (self.home + 1) % CITIES.len() as u8;
        let (first, second) = (self.buy(time, Some(self.home)), self.buy(time, Some(far)));
        let km = first.km_to(&second).unwrap_or_default();
        let (pause, fraud) = match story {
            Flight => ((km / f64::from(self.random.between(640, 780)) * f64::from(HOUR)) as u32, None),
            _ => (self.random.between(10 * MINUTE, HOUR), Some(story)),
        };
        vec![first, Transaction { time: time + pause, fraud, ..second }]
    }

    /// A purchase just before a change of the card, and a fraud after it.
    fn around(&mut self, time: u32, story: Story) -> Vec<Transaction> {
        let buy = |(time, fraud)| Transaction { cents: 25_000, fraud, ..self.buy(time, None) };
        [(time - SECOND, None), (time + MINUTE, Some(story))].map(buy).to_vec()
    }
}

impl Bank {
    /// Merchants for everybody. Each story has a further one, whose number follows.
    fn ordinary_merchants(&self) -> u32 {
        (self.cards / 2).min(50_000)
    }

    /// One of so many cards has a story.
    fn story_distance(&self) -> u32 {
        (self.cards / 2000).max(4)
    }

    pub fn merchants(&self) -> u32 {
        self.ordinary_merchants() + self.cards.div_ceil(self.story_distance())
    }

    pub fn is_risky(merchant: u32) -> bool {
        merchant.is_multiple_of(5)
    }

    pub fn history(&self, number: u32) -> CardHistory {
        let mut random = Random::of(self.seed, u64::from(number) << 32);
        let (home, usual_cents) = (random.between(0, 5) as u8, random.between(1_000, 9_000));
        let mut card = Card { number, home, usual_cents, merchants: self.ordinary_merchants(), random };
        let (mut history, mut time) = (CardHistory::default(), 0);
        loop {
            time += 75 * SECOND + (-card.random.share().ln() * f64::from(6 * HOUR)) as u32;
            if time >= self.days * DAY {
                break;
            }
            let city = (card.random.share() > 0.3).then_some(home);
            let purchase = card.buy(time, city);
            if !self.troubles.is_night(time) {
                history.transactions.push(purchase);
            }
        }
        if number.is_multiple_of(self.story_distance()) {
            self.tell(number / self.story_distance(), &mut card, &mut history);
        }
        if self.troubles.any() {
            history.transactions.iter_mut().for_each(|payment| payment.handling = self.handling(payment));
            history.transactions.sort_by_key(Transaction::arrival);
        }
        history
    }

    /// Puts the story with this number into the history of a card.
    fn tell(&self, number: u32, card: &mut Card, history: &mut CardHistory) {
        let (story, end) = (STORIES[number as usize % STORIES.len()], self.days * DAY);
        // What is unusual for a card shows only when it has a past.
        let time = card.random.between(if story == Drain { end / 2 } else { 6 * HOUR }, end - 6 * HOUR);
        let (large, more) = (card.random.between(60_000, 90_000), card.random.between(0, 2) as usize);
        let told = match story {
            Spree => card.hurry(time, &[0; 9][more..], Some(story)),
            Errands => card.hurry(time, &[0; 5], None),
            Drain => card.hurry(time, &[(card.usual_cents * 20).max(40_000)], Some(story)),
            CardTesting => card.hurry(time, &[99, 150, 100, 199, large][more % 2..], Some(story)),
            SnacksAndSofa => card.hurry(time, &[120, 180, 150, 0, large], None),
            ClonedCard | Flight => card.travel(time, story),
            UseAfterBlock | AboveLimit => {
                let (is_blocked, limit_cents) =
                    if story == AboveLimit { (false, 20_000) } else { (true, LIMIT_CENTS) };
                history.change = Some(Version { time, is_blocked, limit_cents });
                card.around(time, story)
            }
            GuessedNumbers | BadDay => {
                let merchant = self.ordinary_merchants() + number;
                let harmless = if Bank::is_risky(merchant) { 4 } else { 7 };
                let (count, fraud) =
                    if story == BadDay { (harmless, None) } else { (harmless + 1 + more, Some(story)) };
                history.burst = card.hurry(time, &[0; 10][..count], fraud);
                for (tried, n) in history.burst.iter_mut().zip(0..) {
                    let card = self.cards + number * 10 + n;
                    *tried = Transaction { card, merchant, is_declined: true, ..*tried };
                }
                return;
            }
        };
        // The owner rests before a story, and for a day after it; for ever if the card is blocked.
        let rest = time - 6 * HOUR..if story == UseAfterBlock { end } else { time + DAY };
        history.transactions.retain(|transaction| !rest.contains(&transaction.time));
        history.transactions.extend(told);
        history.transactions.sort_unstable_by_key(|transaction| transaction.time);
    }
}

/// A time of the bank, or one before its first, as in RFC 3339.
pub fn time_text(time: i64) -> String {
    let time = DateTime::from_timestamp_millis(BEGIN_MS + time).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}

impl Transaction {
    /// When the bank hears of it: up to 29 s after its terminal has sent it. Unless they were stored, those
    /// of one card keep their order.
    pub fn arrival(&self) -> u32 {
        self.time + self.handling.stored + self.card % 30 * SECOND
    }

    /// Its time by the clock of its terminal.
    pub fn stated_time(&self) -> i64 {
        i64::from(self.time) + i64::from(self.handling.clock_error_s) * 1000
    }

    /// Latitude and longitude.
    fn position(&self) -> Option<(f64, f64)> {
        let (city, north, east) = self.place?;
        let (lat, lon) = CITIES[usize::from(city)];
        Some((lat + f64::from(north) / 1000.0, lon + f64::from(east) / 1000.0))
    }

    /// The distance on a great circle, if both have a place.
    pub fn km_to(&self, other: &Transaction) -> Option<f64> {
        let ((lat, lon), (other_lat, other_lon)) = (self.position()?, other.position()?);
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let narrowing = lat.to_radians().cos() * other_lat.to_radians().cos();
        Some(
            2.0 * 6371.0088
                * (haversine(other_lat - lat) + narrowing * haversine(other_lon - lon)).sqrt().asin(),
        )
    }

    /// Replaces `line` by the record of the transaction. Only a bank with troubles notes when it was
    /// `received`.
    pub fn write_json(&self, id: usize, received: Option<u32>, line: &mut String) -> std::fmt::Result {
        let Transaction { card, merchant, cents, .. } = self;
        line.clear();
        write!(line, r#"{{"txn_id":{id},"card_id":"card-{card}","merchant_id":"shop-{merchant}","#)?;
        write!(line, r#""amount":{}.{:02},"#, cents / 100, cents % 100)?;
        if let Some(received) = received {
            write!(line, r#""received_at":"{}","#, time_text(received.into()))?;
        }
        if self.handling.has_no_fix {
            line.push_str(r#""lat":0,"lon":0,"#);
        } else if let Some((lat, lon)) = self.position() {
            write!(line, r#""lat":{},"lon":{},"#, (lat * 1e3).round() / 1e3, (lon * 1e3).round() / 1e3)?;
        }
        let response = if self.is_declined { "declined" } else { "approved" };
        write!(line, r#""response":"{response}","event_time":"{}"}}"#, time_text(self.stated_time()))
    }
}
