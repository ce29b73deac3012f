//! The optional troubles of the merchants' terminals, which change when and how the bank hears of a payment
//! (pure). Merchants with a story have none, since the hits of a burst depend on the order of its cards.

use clap::ValueEnum;

use crate::bank::{Bank, DAY, HOUR, MINUTE, Random, SECOND, Transaction};

/// How long after an upload a terminal without an acknowledgement sends it again.
pub const REPEAT_AFTER: u32 = 5 * MINUTE;
const OUTAGE: u32 = 3 * HOUR;
const NIGHT: u32 = 6 * HOUR;
/// GPS counts weeks in ten bits.
const ROLLOVER_S: i32 = 1_024 * 7 * 86_400;

/// A value of `--troubles`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Trouble {
    /// Each day, one shop in five is offline for three hours, and then uploads its payments.
    Offline,
    /// Half of the shops upload backwards.
    NewestFirst,
    /// A third of the shops send each upload again.
    Repeats,
    /// One terminal in a hundred is ahead, by a minute to two years.
    FastClocks,
    /// One in a hundred is behind by as much.
    SlowClocks,
    /// One in two hundred is 1,024 weeks behind.
    RolledOverClocks,
    /// One place in fifty is 0/0.
    NoFix,
    /// Only the stories go on between midnight and six.
    Nights,
    /// All of these.
    All,
    /// None of them.
    None,
}

/// A set of troubles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Troubles(u16);

/// What its terminal has done to a payment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Handling {
    /// How long it was stored. **Units**: milliseconds.
    pub stored: u32,
    pub clock_error_s: i32,
    pub has_no_fix: bool,
    pub is_repeated: bool,
}

impl Troubles {
    pub fn of(troubles: &[Trouble]) -> Troubles {
        let bits = |trouble: &Trouble| match trouble {
            Trouble::All => u16::MAX,
            Trouble::None => 0,
            one => 1 << *one as u16,
        };
        Troubles(troubles.iter().map(bits).fold(0, |all, bits| all | bits))
    }

    pub fn any(self) -> bool {
        self.0 != 0
    }

    fn has(self, trouble: Trouble) -> bool {
        self.0 & 1 << trouble as u16 != 0
    }

    pub fn is_night(self, time: u32) -> bool {
        self.has(Trouble::Nights) && time % DAY < NIGHT
    }
}

impl Bank {
    /// What the terminal of its merchant does to a payment.
    pub fn handling(&self, payment: &Transaction) -> Handling {
        let troubles = self.troubles;
        let random =
            |purpose: u32| Random::of(!self.seed, u64::from(payment.merchant) << 32 | u64::from(purpose));
        let mut terminal = random(0);
        let error_s = 60 << terminal.between(0, 20);
        let clock_error_s = match terminal.between(0, 199) {
            0..=1 if troubles.has(Trouble::FastClocks) => error_s,
            2..=3 if troubles.has(Trouble::SlowClocks) => -error_s,
            4 if troubles.has(Trouble::RolledOverClocks) => -ROLLOVER_S,
            _ => 0,
        };
        let is_newest_first = terminal.between(1, 2) == 1 && troubles.has(Trouble::NewestFirst);
        let repeats = terminal.between(1, 3) == 1 && troubles.has(Trouble::Repeats);
        let is_in_shop = payment.place.is_some();
        let has_no_fix =
            is_in_shop && troubles.has(Trouble::NoFix) && random(payment.time).between(1, 50) == 1;

        let day = payment.time / DAY;
        let mut today = random(1 + day);
        let start = day * DAY + today.between(0, DAY - OUTAGE);
        let is_offline = is_in_shop && troubles.has(Trouble::Offline) && today.between(1, 5) == 1;
        if !is_offline || !(start..start + OUTAGE).contains(&payment.time) {
            return Handling { stored: 0, clock_error_s, has_no_fix, is_repeated: false };
        }
        // An upload takes a millisecond for each second of the outage.
        let waited = start + OUTAGE - payment.time;
        let turn = if is_newest_first { waited } else { OUTAGE - waited } / SECOND;
        Handling { stored: waited + turn, clock_error_s, has_no_fix, is_repeated: repeats }
    }
}
