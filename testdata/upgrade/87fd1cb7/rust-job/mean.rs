//! An aggregate function: `SELECT weighted_mean(speed, seconds) FROM ... GROUP BY vehicle`.

use weir::AggregateFunction;
use weir::process::Result;

/// The mean of values with weights.
pub struct WeightedMean;

impl AggregateFunction for WeightedMean {
    /// A value and its weight.
    type Input = (f64, i64);
    /// The sums of the weighted values, and of the weights.
    type Accumulator = (f64, i64);
    type Output = Option<f64>;

    const RETRACTS: bool = true;
    const MERGES: bool = true;

    fn accumulate(&self, sums: &mut (f64, i64), (value, weight): (f64, i64)) -> Result {
        self.merge(sums, (value * weight as f64, weight))
    }

    fn retract(&self, sums: &mut (f64, i64), (value, weight): (f64, i64)) -> Result {
        self.accumulate(sums, (value, -weight))
    }

    fn merge(&self, sums: &mut (f64, i64), other: (f64, i64)) -> Result {
        *sums = (sums.0 + other.0, sums.1 + other.1);
        Ok(())
    }

    fn value(&self, &(total, weight): &(f64, i64)) -> Result<Option<f64>> {
        Ok((weight != 0).then(|| total / weight as f64))
    }
}
