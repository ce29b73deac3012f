//! One aggregate of a rule, compiled for the columns of the history: what events bring to its windows, and
//! the column that it makes of their totals (pure).

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type};
use arrow_array::{
    Array, ArrayRef, Decimal128Array, Float64Array, Int64Array, RecordBatch, UInt32Array, new_null_array,
};
use arrow_buffer::{BooleanBuffer, i256};
use arrow_cast::cast;
use arrow_row::Rows;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take;
use weir_core::error::report;
use weir_core::{AggregateFunction, data_type};
use weir_expr::{AggregateCall, Expression, Functions, RowResults};
use weir_graph::rules::BoundAggregate;
use weir_operator_api::{OperatorError, Result};
use weir_state::ByteSlices;
use weir_state::row_codec::RowCodec;

use super::window::{Group, Value};
use crate::sorted_rows::one_pattern_per_number;

/// The greatest decimal without its point.
const DECIMAL_MAX: i128 = 10i128.pow(38) - 1;

/// Rows for which something fails, with the reason.
pub(super) type Failures = Vec<(u32, String)>;

/// A compiled aggregate.
pub(super) struct Aggregate {
    pub(super) bound: BoundAggregate,
    call: AggregateCall,
    method: Method,
    /// Absent if its key is the partition.
    key_codec: Option<RowCodec>,
}

enum Method {
    Count,
    /// A sum or a mean of whole numbers, or of decimals of this scale.
    Exact(i8),
    Float,
    /// With the bytes of null.
    Ordered(RowCodec, Vec<u8>),
}

/// What its expressions say of some events.
struct Arguments {
    values: Option<ArrayRef>,
    passes_filter: BooleanBuffer,
    failures: Failures,
}

/// What some events bring to its windows.
pub(super) struct Inputs {
    keys: Option<Rows>,
    values: Values,
    /// The event passes the filter, and has a value.
    enters: BooleanBuffer,
}

enum Values {
    Counted,
    Exact(Decimal128Array),
    Float(Float64Array),
    Ordered(Rows),
}

/// Its values for the events of a batch.
#[derive(Clone)]
pub(super) struct Computed {
    pub(super) column: ArrayRef,
    /// The events for which a sum does not fit its type. It is null there.
    pub(super) overflows: Failures,
}

/// Gathers those values, event by event. Only the vector for the type of the result is used.
pub(super) struct Results<'a> {
    aggregate: &'a Aggregate,
    wholes: Vec<Option<i128>>,
    floats: Vec<Option<f64>>,
    ordered: ByteSlices,
    overflows: Failures,
}

impl Aggregate {
    /// `kept` are the columns of the history.
    ///
    /// **Errors**: a sentence for the author of the rule.
    pub(super) fn compile(
        bound: BoundAggregate,
        kept: &SchemaRef,
        functions: &Functions,
    ) -> Result<Aggregate, String> {
        let call = functions.aggregate_call(&bound.call, kept).and_then(AggregateCall::guarded);
        let call = call.map_err(|error| report(&error))?;
        let key = kept.project(&bound.inner_key).map_err(|error| report(&error))?;
        let key_codec = (!bound.inner_key.is_empty()).then(|| RowCodec::new(&key)).transpose();
        let key_codec = key_codec.map_err(|error| report(&error))?;
        let method = Method::of(&call).map_err(|error| report(&error))?;
        Ok(Aggregate { bound, call, method, key_codec })
    }

    /// The events for which an expression fails. They enter no window. `kept` has the columns of the history.
    pub(super) fn failures(&self, kept: &RecordBatch) -> Failures {
        self.arguments(kept).failures
    }

    fn arguments(&self, kept: &RecordBatch) -> Arguments {
        let mut failures = Vec::new();
        let passes_filter = match &self.call.filter {
            Some(filter) => {
                let truths = filter.evaluate(kept).unwrap_or_else(|_| {
                    let (truths, failed) = filter.evaluate_rows(kept);
                    failures.extend(failed);
                    truths
                });
                truths.into_parts().0
            }
            None => BooleanBuffer::new_set(kept.num_rows()),
        };
        let values = self.call.argument.as_ref().map(|argument| values_of(argument, kept, &mut failures));
        Arguments { values, passes_filter, failures }
    }

    /// `kept` has the columns of the history.
    pub(super) fn inputs(&self, kept: &RecordBatch) -> Result<Inputs> {
        let Arguments { values, passes_filter, .. } = self.arguments(kept);
        let enters = match values.as_ref().and_then(Array::logical_nulls) {
            Some(nulls) => &passes_filter & nulls.inner(),
            None => passes_filter,
        };
        let values = match (&self.method, values) {
            (Method::Count, _) | (_, None) => Values::Counted,
            (Method::Exact(scale), Some(values)) => {
                let decimals = cast(&values, &DataType::Decimal128(38, *scale))?;
                Values::Exact(decimals.as_primitive::<Decimal128Type>().clone())
            }
            (Method::Float, Some(values)) => {
                Values::Float(cast(&values, &DataType::Float64)?.as_primitive::<Float64Type>().clone())
            }
            (Method::Ordered(codec, _), Some(values)) => {
                Values::Ordered(codec.encode_columns(&[one_pattern_per_number(&values)])?)
            }
        };
        let key = self.bound.inner_key.iter().map(|column| one_pattern_per_number(kept.column(*column)));
        let keys = self.key_codec.as_ref().map(|codec| codec.encode_columns(&Vec::from_iter(key)));
        Ok(Inputs { keys: keys.transpose()?, values, enters })
    }

    pub(super) fn results(&self) -> Results<'_> {
        Results {
            aggregate: self,
            wholes: Vec::new(),
            floats: Vec::new(),
            ordered: ByteSlices::default(),
            overflows: Vec::new(),
        }
    }
}

/// The value of each row; null where it fails.
fn values_of(argument: &Expression, kept: &RecordBatch, failures: &mut Failures) -> ArrayRef {
    argument.evaluate(kept).unwrap_or_else(|_| {
        let RowResults { good, values, bad } = argument.evaluate_rows(kept);
        failures.extend(bad);
        let mut places = vec![None; kept.num_rows()];
        (0u32..).zip(good).for_each(|(place, row)| places[row as usize] = Some(place));
        take(&values, &UInt32Array::from(places), None).expect("each good row has a value")
    })
}

impl Method {
    fn of(call: &AggregateCall) -> Result<Method> {
        let argument = call.argument.as_ref().map_or(&DataType::Null, Expression::data_type);
        Ok(match (call.function, argument) {
            (AggregateFunction::Count, _) => Method::Count,
            (AggregateFunction::Sum | AggregateFunction::Avg, number) => match number {
                DataType::Decimal128(_, scale) => Method::Exact(*scale),
                whole if whole.is_integer() => Method::Exact(0),
                _ => Method::Float,
            },
            _ => {
                let codec = RowCodec::new(&Schema::new(vec![Field::new("value", argument.clone(), true)]))?;
                let null = codec.encode_columns(&[new_null_array(argument, 1)])?.row(0).data().to_vec();
                Method::Ordered(codec, null)
            }
        })
    }
}

impl Inputs {
    /// The bytes of the columns of an event's key that the partition lacks.
    pub(super) fn key(&self, row: usize) -> &[u8] {
        self.keys.as_ref().map_or(&[], |keys| keys.row(row).data())
    }

    /// `None` if the event enters no window.
    pub(super) fn value(&self, row: usize) -> Option<Value> {
        self.enters.value(row).then(|| match &self.values {
            Values::Counted => Value::Counted,
            Values::Exact(numbers) => Value::Exact(numbers.value(row)),
            Values::Float(floats) => Value::Float(floats.value(row)),
            Values::Ordered(rows) => Value::Ordered(rows.row(row).data().into()),
        })
    }
}

impl Results<'_> {
    /// Notes the value for the next event, whose key has these events in the window.
    pub(super) fn push(&mut self, group: Option<&Group>) {
        use AggregateFunction::{Avg, CountDistinct, Min};
        let aggregate = self.aggregate;
        match (&aggregate.method, aggregate.call.function) {
            (Method::Count, _) => self.wholes.push(Some(group.map_or(0, |group| group.count).into())),
            (Method::Exact(scale), Avg) => {
                let unit = 10f64.powi((*scale).into());
                self.floats.push(group.map(|group| to_float(group.exact) / (unit * group.count as f64)));
            }
            (Method::Exact(_), _) => {
                let sum = group.and_then(|group| self.fitting(group.exact));
                self.wholes.push(sum);
            }
            (Method::Float, Avg) => {
                self.floats.push(group.map(|group| group.float.total() / group.count as f64))
            }
            (Method::Float, _) => self.floats.push(group.map(|group| group.float.total())),
            (Method::Ordered(..), CountDistinct) => {
                self.wholes.push(Some(group.map_or(0, |group| group.ordered.len()) as i128));
            }
            (Method::Ordered(_, null), function) => {
                let mut values = group.into_iter().flat_map(|group| group.ordered.keys());
                let picked = if function == Min { values.next() } else { values.next_back() };
                self.ordered.push(picked.map_or(null.as_slice(), |value| &value[..]));
            }
        }
    }

    /// The sum for the next event, unless it overflows.
    fn fitting(&mut self, sum: i256) -> Option<i128> {
        let AggregateCall { name, data_type, .. } = &self.aggregate.call;
        let fits = |sum: &i128| match data_type {
            DataType::Int64 => i64::try_from(*sum).is_ok(),
            _ => (-DECIMAL_MAX..=DECIMAL_MAX).contains(sum),
        };
        let sum = sum.to_i128().filter(fits);
        if sum.is_none() {
            let reason = format!("the sum '{name}' does not fit {}", data_type::name(data_type));
            self.overflows.push((self.wholes.len() as u32, reason));
        }
        sum
    }

    pub(super) fn finish(self) -> Result<Computed> {
        let Aggregate { call, method, .. } = self.aggregate;
        let column: ArrayRef = match (method, &call.data_type) {
            (Method::Ordered(codec, _), _) if call.function != AggregateFunction::CountDistinct => {
                let column = codec.decode(self.ordered.iter())?.pop();
                column.ok_or_else(|| OperatorError::internal("values were decoded to no column"))?
            }
            (_, DataType::Float64) => Arc::new(Float64Array::from(self.floats)),
            (_, DataType::Int64) => {
                Arc::new(Int64Array::from_iter(self.wholes.iter().map(|sum| sum.map(|sum| sum as i64))))
            }
            (_, decimal) => Arc::new(Decimal128Array::from(self.wholes).with_data_type(decimal.clone())),
        };
        Ok(Computed { column, overflows: self.overflows })
    }
}

fn to_float(number: i256) -> f64 {
    let (low, high) = number.to_parts();
    number.to_i128().map_or_else(|| high as f64 * 2f64.powi(128) + low as f64, |number| number as f64)
}
