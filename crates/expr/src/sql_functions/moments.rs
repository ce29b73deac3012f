//! Variances that keep their digits, from sums alone. The table of `sql_functions` lists the functions.
//!
//! A variance is the small difference of two large numbers, so a rounded sum of squares loses it. Here each
//! value and its square are cut into pieces of 20 bits. Where values lie close together, billions of like
//! pieces add up without rounding, in any order, and can be taken back. The difference is then exact too.
//!
//! **Source**: Ogita, Rump and Oishi, Accurate sum and dot product, 2005.

use arrow_array::ArrayRef;
use arrow_array::types::Float64Type;
use datafusion_common::Result;

use super::Takes::{Double, Long};
use super::call::Call;
use super::{Gives, Kernel, Nulls};

/// How many sums a variance needs: first those of the square, then those of the value.
pub const MOMENT_PIECES: usize = SQUARE_PIECES + VALUE_PIECES;
const SQUARE_PIECES: usize = 4;
const VALUE_PIECES: usize = 3;
/// By this factor the last bit of a piece is less than that of the piece before.
const STEP: f64 = 1.0 / (1u64 << 20) as f64;
/// The share of the sum of squares that rounding in its last piece can reach.
const NOISE: f64 = 1.0 / (1u128 << 110) as f64;

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_moment", &[Double, Long], Gives::Double, Nulls::Strict, moment),
    Kernel(
        "sql_spread",
        &[Double, Double, Double, Double, Double, Double, Double, Long],
        Gives::Double,
        Nulls::Strict,
        |call| {
            let sums: [_; MOMENT_PIECES] = std::array::from_fn(|index| call.double(index));
            let counts = call.long(MOMENT_PIECES);
            call.give::<Float64Type>(|row| Ok(Some(spread(sums.map(|sum| sum.at(row)), counts.at(row)))))
        },
    ),
];

/// `sql_moment(value, index of a piece)`.
fn moment(call: &Call) -> Result<ArrayRef> {
    let values = call.double(0);
    let indexes = call.long(1);
    call.give::<Float64Type>(|row| {
        let index = indexes.at(row);
        piece(values.at(row), index as usize).map(Some).ok_or_else(|| format!("there is no piece {index}"))
    })
}

fn piece(value: f64, index: usize) -> Option<f64> {
    match index.checked_sub(SQUARE_PIECES) {
        None => Some(pieces::<SQUARE_PIECES>(exact_product(value, value))[index]),
        Some(index) => pieces::<VALUE_PIECES>([value, 0.0]).get(index).copied(),
    }
}

/// Pieces that add up to a number and its rounding error. The last has all that is left.
fn pieces<const COUNT: usize>([mut rest, error]: [f64; 2]) -> [f64; COUNT] {
    const EXPONENT_BITS: u64 = 0x7FF << 52;
    let mut unit = f64::from_bits(rest.to_bits() & EXPONENT_BITS) * 2.0;
    let mut pieces = [0.0; COUNT];
    for piece in &mut pieces[..COUNT - 1] {
        unit = (unit * STEP).max(f64::MIN_POSITIVE);
        *piece = ((rest + error) / unit) as i64 as f64 * unit;
        rest -= *piece;
    }
    pieces[COUNT - 1] = rest + error;
    pieces
}

/// The rounded product, and what rounding has lost.
fn exact_product(left: f64, right: f64) -> [f64; 2] {
    let product = left * right;
    [product, left.mul_add(right, -product)]
}

/// The sum of the squared distances from the mean, given the sums of the pieces of so many values.
fn spread(sums: [f64; MOMENT_PIECES], count: i64) -> f64 {
    let count = count as f64;
    let (squares, values) = sums.split_at(SQUARE_PIECES);
    let scaled = squares.iter().map(|square| exact_product(count, *square));
    let level = values.iter().flat_map(|left| values.iter().map(move |right| exact_product(-left, *right)));
    let mut terms = [[0.0; 2]; SQUARE_PIECES + VALUE_PIECES * VALUE_PIECES];
    terms.iter_mut().zip(scaled.chain(level)).for_each(|(term, product)| *term = product);
    let spread = accurate_sum(terms.as_flattened_mut()) / count;
    // Of equal values rounding may leave a little more or less than nothing, and a root makes much of that.
    if spread < squares[0] * NOISE { 0.0 } else { spread }
}

/// The sum as if in three times the precision. Each pass moves it to the last term, and leaves the errors.
fn accurate_sum(terms: &mut [f64]) -> f64 {
    for _ in 0..2 {
        for index in 1..terms.len() {
            let (left, right) = (terms[index - 1], terms[index]);
            let sum = left + right;
            let right_share = sum - left;
            terms[index - 1] = (left - (sum - right_share)) + (right - right_share);
            terms[index] = sum;
        }
    }
    terms.iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With the plainest sums, as a pattern has them.
    fn spread_of(values: &[f64]) -> f64 {
        let sum = |index| values.iter().filter_map(|value| piece(*value, index)).sum();
        spread(std::array::from_fn(sum), values.len() as i64)
    }

    #[test]
    fn spread_does_not_depend_on_a_constant() {
        let distances = Vec::from_iter((0..150i64).map(|index| index * index * 37 % 2000));
        let count = distances.len() as i64;
        let squares: i64 = distances.iter().map(|distance| distance * distance).sum();
        let expected = (count * squares - distances.iter().sum::<i64>().pow(2)) as f64 / count as f64;
        // The values after 2^40 - 1000 have two exponents.
        for constant in [0, 1_772_438_400_000, -1_772_438_400_123_456, (1 << 40) - 1000] {
            for scale in [1.0, 2f64.powi(-200), 2f64.powi(200)] {
                let values = distances.iter().map(|distance| (constant + distance) as f64 * scale);
                let found = spread_of(&Vec::from_iter(values)) / scale / scale;
                assert!((found - expected).abs() <= expected * 1e-12, "{constant} {scale}: {found}");
            }
        }
    }

    #[test]
    fn equal_values_have_no_spread() {
        for value in [500.1, -52.520_008, 1e-30 / 3.0, 1e30 / 7.0] {
            assert_eq!([1, 3, 19, 1000].map(|count| spread_of(&vec![value; count])), [0.0; 4], "{value}");
        }
    }

    #[test]
    fn extreme_values_give_what_doubles_can_hold() {
        assert_eq!(spread_of(&[0.0, 1e-200]), 0.0);
        assert_eq!(spread_of(&[-1e150, 1e150]), 2.0 * 1e150 * 1e150);
        assert!(spread_of(&[1.0, f64::INFINITY]).is_nan() && spread_of(&[1.0, f64::NAN]).is_nan());
    }
}
