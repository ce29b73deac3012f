//! A sum of doubles without any rounding (pure). `sums` uses it: a rounded sum drifts when values are added
//! and taken back for ever, and never recovers from a huge value or a NaN.
//!
//! Every double is a whole multiple of 2^-1074. The sum is such a multiple too, written in digits of 64 bits.
//! A digit has 128 bits of room, so carries wait until the sum is read. Only the digits that were touched are
//! kept: two or three for values of like size.
//!
//! **Source**: Kulisch's long accumulator; R. Neal, "Fast exact summation using small and large
//! superaccumulators" (2015).

/// Doubles touch the digits below this one.
const DIGITS: usize = 33;
/// The places after the digits count values that are no numbers.
const NANS: usize = DIGITS;
const INFINITIES: usize = DIGITS + 1;
const NEGATIVE_INFINITIES: usize = DIGITS + 2;

#[derive(Clone, Default, Debug)]
pub(super) struct ExactFloat {
    /// The place of the first digit that is kept.
    first: usize,
    digits: Vec<i128>,
}

impl ExactFloat {
    /// Adds a value `sign` times: 1, 0 or -1.
    #[inline]
    pub(super) fn add(&mut self, value: f64, sign: i8) {
        if !value.is_finite() {
            let infinities = if value > 0.0 { INFINITIES } else { NEGATIVE_INFINITIES };
            return self.add_at(if value.is_nan() { NANS } else { infinities }, sign.into());
        }
        if value == 0.0 {
            return;
        }
        let (exponent, fraction) =
            ((value.to_bits() >> 52) as usize & 0x7FF, value.to_bits() & ((1 << 52) - 1));
        // The value is mantissa * 2^(shift - 1074).
        let (mantissa, shift) =
            if exponent == 0 { (fraction, 0) } else { (fraction | (1 << 52), exponent - 1) };
        let sign = i128::from(if value < 0.0 { -sign } else { sign });
        let wide = u128::from(mantissa) << (shift % 64);
        self.add_at(shift / 64, sign * i128::from(wide as u64));
        self.add_at(shift / 64 + 1, sign * (wide >> 64) as i128);
    }

    #[inline]
    fn add_at(&mut self, place: usize, amount: i128) {
        if self.digits.is_empty() {
            self.first = place;
        } else if place < self.first {
            self.digits.splice(0..0, std::iter::repeat_n(0, self.first - place));
            self.first = place;
        }
        if place - self.first >= self.digits.len() {
            self.digits.resize(place - self.first + 1, 0);
        }
        self.digits[place - self.first] += amount;
    }

    fn at(&self, place: usize) -> i128 {
        place.checked_sub(self.first).and_then(|index| self.digits.get(index)).copied().unwrap_or(0)
    }

    /// The double that is nearest to the sum.
    pub(super) fn total(&self) -> f64 {
        match [NANS, INFINITIES, NEGATIVE_INFINITIES].map(|place| self.at(place) > 0) {
            [true, ..] | [_, true, true] => f64::NAN,
            [_, true, _] => f64::INFINITY,
            [_, _, true] => f64::NEG_INFINITY,
            _ => self.magnitude(1).or_else(|| self.magnitude(-1).map(|magnitude| -magnitude)).unwrap_or(0.0),
        }
    }

    /// The sum times `sign`, unless that is negative.
    fn magnitude(&self, sign: i128) -> Option<f64> {
        // One place in front stays zero, and two at the end take the carries.
        let (mut carried, mut carry) = ([0u64; DIGITS + 3], 0i128);
        let end = (self.first + self.digits.len()).min(DIGITS);
        for place in self.first..end + 2 {
            let sum = carry + if place < end { sign * self.at(place) } else { 0 };
            (carried[place + 1], carry) = (sum as u64, sum >> 64);
        }
        if carry < 0 {
            return None;
        }
        let Some(top) = carried.iter().rposition(|digit| *digit != 0) else { return Some(0.0) };
        // The two top digits have more than 64 bits. Of all others, rounding only asks whether one is set.
        let has_more = carried[..top - 1].iter().any(|digit| *digit != 0);
        let wide = (u128::from(carried[top]) << 64) | u128::from(carried[top - 1]) | u128::from(has_more);
        // The whole power may be no double; its halves are.
        let half = 32 * (top as i64 - 2) - 537;
        let half = f64::from_bits(((1023 + half) as u64) << 52);
        Some(wide as f64 * half * half)
    }

    /// Bytes of memory held beyond its own.
    #[inline]
    pub(super) fn long_bytes(&self) -> usize {
        self.digits.capacity() * size_of::<i128>()
    }

    /// The place of the first digit in one byte, then the digits, each with its least byte first.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        std::iter::once(self.first as u8)
            .chain(self.digits.iter().flat_map(|digit| digit.to_le_bytes()))
            .collect()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let Some((first, digits)) = bytes.split_first() else { return ExactFloat::default() };
        let digits = digits.as_chunks::<16>().0.iter().map(|digit| i128::from_le_bytes(*digit)).collect();
        ExactFloat { first: usize::from(*first), digits }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The processor adds two doubles with one rounding, whatever else came and went.
        #[test]
        fn what_was_taken_back_leaves_no_trace(
            one in prop::num::f64::ANY,
            other in prop::num::f64::ANY,
            factor in prop::option::of(-2.0..2.0f64),
            gone in prop::collection::vec(prop::num::f64::ANY, 0..6),
        ) {
            let other = factor.map_or(other, |factor| one * factor);
            let mut sum = ExactFloat::default();
            gone.iter().chain([&one, &other]).for_each(|value| sum.add(*value, 1));
            let mut sum = ExactFloat::from_bytes(&sum.to_bytes());
            gone.iter().for_each(|value| sum.add(*value, -1));
            let (found, expected) = (sum.total(), one + other);
            prop_assert!(found == expected || (found.is_nan() && expected.is_nan()), "{found} {expected}");
        }
    }

    #[test]
    fn far_digits_decide_a_tie_of_rounding() {
        let mut sum = ExactFloat::default();
        [1.0, f64::EPSILON / 2.0, 1e-300].into_iter().for_each(|value| sum.add(value, 1));
        assert_eq!(sum.total(), 1.0 + f64::EPSILON);
    }
}
