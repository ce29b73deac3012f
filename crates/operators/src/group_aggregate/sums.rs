//! `count`, `sum` and `avg` of rows that may be taken back (pure). All are exact, so a row that is taken back
//! leaves no trace, and no result depends on the order of rows. `aggregate` makes them.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type};
use arrow_array::{ArrayRef, BinaryArray, Decimal128Array, Float64Array, Int64Array};
use arrow_cast::cast;
use arrow_schema::DataType;
use weir_core::AggregateFunction;
use weir_operator_api::{OperatorError, Result};
use weir_state::keyed::CopiedColumns;

use super::aggregate::{Aggregate, argument_of, for_each_counted, selected};
use super::exact_float::ExactFloat;
use crate::window::accumulator::Input;

/// `DECIMAL(38)` holds a little less than 128 bits do.
const DECIMAL_END: u128 = 10u128.pow(38);

/// The values of each group.
#[derive(Default)]
pub(super) struct Counts(Vec<i64>);

impl Aggregate for Counts {
    fn resize(&mut self, bound: usize) {
        self.0.resize(bound, 0);
    }

    fn update(&mut self, ids: &[u32], input: &Input, signs: &[i8]) -> Result<()> {
        for_each_counted(ids.len(), input, |row| self.0[ids[row] as usize] += i64::from(signs[row]));
        Ok(())
    }

    fn evaluate(&self, ids: &[u32]) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(selected(&self.0, ids))))
    }

    fn clear(&mut self, id: u32) {
        self.0[id as usize] = 0;
    }

    fn select(&self, ids: &[u32]) -> Box<dyn Aggregate> {
        Box::new(Counts(selected(&self.0, ids)))
    }

    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns> {
        let counts = self.evaluate(ids)?;
        Ok(Box::new(move || Ok(vec![counts])))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()> {
        let counts = columns[0].as_primitive::<Int64Type>().values();
        ids.iter().zip(counts).for_each(|(id, count)| self.0[*id as usize] = *count);
        Ok(())
    }

    fn size_bytes(&self) -> usize {
        self.0.capacity() * size_of::<i64>()
    }
}

/// The sum is `total + overflows * 2^128`.
#[derive(Clone, Copy, Default)]
struct ExactSum {
    total: i128,
    overflows: i64,
    count: i64,
}

impl ExactSum {
    /// No value has more than 38 digits, so it can be negated.
    #[inline]
    fn add(&mut self, value: i128, sign: i8) {
        let value = value.wrapping_mul(i128::from(sign));
        let (total, is_over) = self.total.overflowing_add(value);
        self.total = total;
        self.overflows += if is_over { value.signum() as i64 } else { 0 };
        self.count += i64::from(sign);
    }
}

/// Sums of whole numbers or decimals.
pub(super) struct ExactSums {
    sums: Vec<ExactSum>,
    name: String,
    output: DataType,
}

impl ExactSums {
    pub(super) fn new(name: &str, output: DataType) -> Self {
        ExactSums { sums: Vec::new(), name: name.to_owned(), output }
    }

    /// The totals of some groups in the type of the result; null for groups without values.
    fn totals<T>(&self, ids: &[u32], fit: impl Fn(i128) -> Option<T>) -> Result<Vec<Option<T>>> {
        let total = |id: &u32| match self.sums[*id as usize] {
            ExactSum { count: ..=0, .. } => Some(None),
            ExactSum { total, overflows: 0, .. } => fit(total).map(Some),
            _ => None,
        };
        ids.iter().map(total).collect::<Option<_>>().ok_or_else(|| {
            let (name, output) = (&self.name, weir_core::data_type::name(&self.output));
            OperatorError::user(
                "sum-overflow",
                format!("the sum '{name}' of one group does not fit {output}"),
            )
        })
    }
}

impl Aggregate for ExactSums {
    fn resize(&mut self, bound: usize) {
        self.sums.resize(bound, ExactSum::default());
    }

    fn update(&mut self, ids: &[u32], input: &Input, signs: &[i8]) -> Result<()> {
        let (column, sums) = (argument_of(input)?, &mut self.sums);
        if let Some(decimals) = column.as_primitive_opt::<Decimal128Type>() {
            for_each_counted(ids.len(), input, |row| {
                sums[ids[row] as usize].add(decimals.value(row), signs[row])
            });
        } else {
            let numbers = cast(column, &DataType::Int64)?;
            let numbers = numbers.as_primitive::<Int64Type>().values();
            for_each_counted(ids.len(), input, |row| {
                sums[ids[row] as usize].add(numbers[row].into(), signs[row])
            });
        }
        Ok(())
    }

    fn evaluate(&self, ids: &[u32]) -> Result<ArrayRef> {
        if self.output == DataType::Int64 {
            return Ok(Arc::new(Int64Array::from(self.totals(ids, |total| i64::try_from(total).ok())?)));
        }
        let totals = self.totals(ids, |total| (total.unsigned_abs() < DECIMAL_END).then_some(total))?;
        Ok(Arc::new(Decimal128Array::from(totals).with_data_type(self.output.clone())))
    }

    fn clear(&mut self, id: u32) {
        self.sums[id as usize] = ExactSum::default();
    }

    fn select(&self, ids: &[u32]) -> Box<dyn Aggregate> {
        Box::new(ExactSums {
            sums: selected(&self.sums, ids),
            ..ExactSums::new(&self.name, self.output.clone())
        })
    }

    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns> {
        let sums = selected(&self.sums, ids);
        Ok(Box::new(move || {
            let totals = Decimal128Array::from_iter_values(sums.iter().map(|sum| sum.total));
            Ok(vec![
                Arc::new(totals.with_data_type(DataType::Decimal128(38, 0))) as ArrayRef,
                Arc::new(Int64Array::from_iter_values(sums.iter().map(|sum| sum.overflows))),
                Arc::new(Int64Array::from_iter_values(sums.iter().map(|sum| sum.count))),
            ])
        }))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()> {
        let totals = columns[0].as_primitive::<Decimal128Type>();
        let [overflows, counts] = [1, 2].map(|column: usize| columns[column].as_primitive::<Int64Type>());
        for (row, id) in ids.iter().enumerate() {
            let (total, overflows, count) = (totals.value(row), overflows.value(row), counts.value(row));
            self.sums[*id as usize] = ExactSum { total, overflows, count };
        }
        Ok(())
    }

    fn size_bytes(&self) -> usize {
        self.sums.capacity() * size_of::<ExactSum>()
    }
}

/// Sums of floats, or averages of any numbers.
pub(super) struct FloatSums {
    function: AggregateFunction,
    counts: Counts,
    sums: Vec<ExactFloat>,
    /// What all sums hold beyond their fixed width.
    long_bytes: usize,
}

impl FloatSums {
    pub(super) fn new(function: AggregateFunction) -> Self {
        FloatSums { function, counts: Counts::default(), sums: Vec::new(), long_bytes: 0 }
    }

    #[inline]
    fn change(&mut self, id: u32, change: impl FnOnce(&mut ExactFloat)) {
        let sum = &mut self.sums[id as usize];
        self.long_bytes -= sum.long_bytes();
        change(sum);
        self.long_bytes += sum.long_bytes();
    }
}

impl Aggregate for FloatSums {
    fn resize(&mut self, bound: usize) {
        self.counts.resize(bound);
        self.sums.resize(bound, ExactFloat::default());
    }

    fn update(&mut self, ids: &[u32], input: &Input, signs: &[i8]) -> Result<()> {
        let values = cast(argument_of(input)?, &DataType::Float64)?;
        let values = values.as_primitive::<Float64Type>().values();
        for_each_counted(ids.len(), input, |row| {
            self.change(ids[row], |sum| sum.add(values[row], signs[row]))
        });
        self.counts.update(ids, input, signs)
    }

    fn evaluate(&self, ids: &[u32]) -> Result<ArrayRef> {
        let result = |id: &u32| {
            let count = Some(self.counts.0[*id as usize]).filter(|count| *count > 0)?;
            let total = self.sums[*id as usize].total();
            Some(if self.function == AggregateFunction::Avg { total / count as f64 } else { total })
        };
        Ok(Arc::new(ids.iter().map(result).collect::<Float64Array>()))
    }

    fn clear(&mut self, id: u32) {
        self.counts.clear(id);
        self.change(id, |sum| *sum = ExactFloat::default());
    }

    fn select(&self, ids: &[u32]) -> Box<dyn Aggregate> {
        let (counts, sums) = (Counts(selected(&self.counts.0, ids)), selected(&self.sums, ids));
        let long_bytes = sums.iter().map(ExactFloat::long_bytes).sum();
        Box::new(FloatSums { function: self.function, counts, sums, long_bytes })
    }

    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns> {
        let sums = BinaryArray::from_iter_values(ids.iter().map(|id| self.sums[*id as usize].to_bytes()));
        let columns = vec![self.counts.evaluate(ids)?, Arc::new(sums)];
        Ok(Box::new(move || Ok(columns)))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()> {
        let sums = columns[1].as_binary::<i32>();
        for (row, id) in ids.iter().enumerate() {
            self.change(*id, |sum| *sum = ExactFloat::from_bytes(sums.value(row)));
        }
        self.counts.restore(ids, columns)
    }

    fn size_bytes(&self) -> usize {
        self.counts.size_bytes() + self.sums.capacity() * size_of::<ExactFloat>() + self.long_bytes
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.sums[id as usize].long_bytes()
    }
}
