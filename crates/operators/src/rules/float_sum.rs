//! A sum of floats from which each can be taken again (pure).
//!
//! The sum depends only on which floats it has, not on their order or on those that have left. So a window
//! that is built anew from the history has the same bits as one that has slid there. Floats of similar
//! magnitude share a bin, in which their mantissas are added as whole numbers.

/// The exponents that share a bin. Its 128 bits then have room for 2^42 floats.
const BIN_EXPONENTS: u64 = 32;
const MANTISSA_BITS: u32 = 52;
/// The bins after those of finite floats. They only count.
const INFINITY_BIN: u8 = 64;
const NEGATIVE_INFINITY_BIN: u8 = 65;
const NAN_BIN: u8 = 66;

/// The bins that are not zero, in order.
#[derive(Default)]
pub(super) struct FloatSum(Vec<(u8, i128)>);

impl FloatSum {
    /// Adds a float if `sign` is 1, and takes it away if that is -1.
    pub(super) fn change(&mut self, float: f64, sign: i64) {
        let (bin, amount) = split(float);
        let at = self.0.binary_search_by_key(&bin, |(bin, _)| *bin).unwrap_or_else(|at| {
            self.0.insert(at, (bin, 0));
            at
        });
        self.0[at].1 += amount * i128::from(sign);
        if self.0[at].1 == 0 {
            self.0.remove(at);
        }
    }

    pub(super) fn total(&self) -> f64 {
        self.0.iter().fold(0.0, |total, (bin, amount)| total + join(*bin, *amount))
    }
}

/// The bin of a float, and the float in the unit of that bin.
fn split(float: f64) -> (u8, i128) {
    if float.is_nan() {
        return (NAN_BIN, 1);
    }
    if float.is_infinite() {
        return (if float > 0.0 { INFINITY_BIN } else { NEGATIVE_INFINITY_BIN }, 1);
    }
    let bits = float.abs().to_bits();
    let exponent = bits >> MANTISSA_BITS;
    // The smallest floats have no leading one, and the unit of those with the exponent 1.
    let mantissa = (bits % (1 << MANTISSA_BITS)) | (u64::from(exponent > 0) << MANTISSA_BITS);
    let exponent = exponent.max(1);
    let amount = i128::from(mantissa) << (exponent % BIN_EXPONENTS);
    ((exponent / BIN_EXPONENTS) as u8, if float < 0.0 { -amount } else { amount })
}

fn join(bin: u8, amount: i128) -> f64 {
    match bin {
        INFINITY_BIN => f64::INFINITY,
        NEGATIVE_INFINITY_BIN => f64::NEG_INFINITY,
        NAN_BIN => f64::NAN,
        _ => {
            // The unit is 2^(32 bin - 1075). For the first bin that is no float, so it comes in two factors.
            let half = u64::from(bin) * BIN_EXPONENTS / 2;
            let factor = |lowered: u64| f64::from_bits((1023 + half - lowered) << MANTISSA_BITS);
            amount as f64 * factor(537) * factor(538)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sum_of(floats: impl IntoIterator<Item = f64>) -> FloatSum {
        let mut sum = FloatSum::default();
        floats.into_iter().for_each(|float| sum.change(float, 1));
        sum
    }

    #[test]
    fn single_floats_come_back_and_small_ones_are_not_lost() {
        for float in [0.0, 0.1, -2.5, 5e-324, f64::MIN_POSITIVE, f64::MAX, f64::MIN, f64::NEG_INFINITY] {
            assert_eq!(sum_of([float]).total(), float);
        }
        assert_eq!(sum_of([0.1; 10]).total(), 1.0);
        assert_eq!(sum_of([1e300, 1.5, -1e300]).total(), 1.5);
        assert!(sum_of([f64::INFINITY, 1.0, f64::NEG_INFINITY]).total().is_nan());
    }

    proptest! {
        #![proptest_config(weir_testkit::cases(200))]
        #[test]
        fn floats_that_have_left_leave_no_trace(
            staying in prop::collection::vec(-1e9..1e9f64, 0..8),
            leaving in prop::collection::vec(prop::num::f64::ANY, 0..8),
        ) {
            let mut sum = sum_of(leaving.iter().chain(staying.iter().rev()).copied());
            leaving.iter().for_each(|float| sum.change(*float, -1));
            prop_assert!((sum.total() - staying.iter().sum::<f64>()).abs() < 1e-5);
            prop_assert_eq!(sum.total().to_bits(), sum_of(staying).total().to_bits());
        }
    }
}
