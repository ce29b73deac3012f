//! Casts where Arrow differs from SQL, Flink and the sinks of Weir. `compile` calls this once all types are
//! known. Every cast of a tree passes here, written or implied.
//!
//! | from | to | difference |
//! |---|---|---|
//! | text | anything | blanks around it do not matter; decimals may have an exponent (`1e3`) |
//! | `FLOAT`, `DOUBLE` | text | as sinks write them: `Infinity`, `NaN` |
//! | `FLOAT`, `DOUBLE` | decimals | by their shortest text: 0.285 to two digits is 0.29 |
//! | decimals | `FLOAT`, `DOUBLE` | the nearest one, also beyond 2^53 |
//! | `INTERVAL` | a length of time | days have 24 hours; months have no length |
//! | text | timestamps, dates | ISO 8601 as sources read it, and the name of a zone may follow |
//! | timestamps in a named zone | dates, times, text, and back | by the rules of [`zones`] |
//! | anything | timestamps in nanoseconds | stay microseconds, which reach the years 1 to 9999 |

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{
    ArrowPrimitiveType, Date32Type, Decimal128Type, DurationMicrosecondType, Float32Type, Float64Type,
    IntervalMonthDayNanoType, TimestampMicrosecondType,
};
use arrow_array::{Array, ArrayRef, PrimitiveArray, StringArray};
use arrow_cast::parse::Parser;
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{ArrowError, DataType, IntervalUnit, TimeUnit};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::{
    Cast, ColumnarValue, Expr, ExprSchemable, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, TryCast, Volatility,
};
use weir_core::time::DAY;
use weir_core::time_text::read_timestamp_in;
use weir_core::time_zone::{TimeZone, ZoneClock};

use crate::{number_text, zones};

/// Replaces the casts that this file does itself.
pub(crate) fn replace(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let replaced = expr.transform_up(|node| {
        let (from, to, is_try) = match &node {
            Expr::Cast(Cast { expr, field }) => (expr, field, false),
            Expr::TryCast(TryCast { expr, field }) => (expr, field, true),
            _ => return Ok(Transformed::no(node)),
        };
        let found = from.get_type(schema)?;
        let to = in_micros(field_type(to));
        if found == to {
            return Ok(Transformed::yes(from.as_ref().clone()));
        }
        if is_ours(&found, &to) {
            let cast = Arc::new(ScalarUDF::from(CastTo::new(to, is_try)));
            return Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(
                cast,
                vec![*from.clone()],
            ))));
        }
        let from = from.clone();
        Ok(Transformed::yes(if is_try {
            Expr::TryCast(TryCast::new(from, to))
        } else {
            Expr::Cast(Cast::new(from, to))
        }))
    })?;
    Ok(replaced.data)
}

fn field_type(field: &arrow_schema::FieldRef) -> DataType {
    field.data_type().clone()
}

/// DataFusion plans with nanoseconds, which end in 2262.
fn in_micros(data_type: DataType) -> DataType {
    match data_type {
        DataType::Timestamp(TimeUnit::Nanosecond, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone),
        other => other,
    }
}

/// Whether this file does the cast between these types.
pub(crate) fn is_ours(from: &DataType, to: &DataType) -> bool {
    use DataType::{Decimal128, Duration, Interval, Utf8};
    match (from, to) {
        (_, to) if from.is_string() => !to.is_string() && !to.is_binary() && !to.is_nested(),
        (from, Utf8 | Decimal128(..)) if from.is_floating() => true,
        (Decimal128(..), to) => to.is_floating(),
        (Interval(IntervalUnit::MonthDayNano), Duration(TimeUnit::Microsecond)) => true,
        _ => needs_zone_rules(from, to),
    }
}

fn needs_zone_rules(from: &DataType, to: &DataType) -> bool {
    !from.is_nested() && !to.is_nested() && zones::needs_rules(from, to)
}

/// The cast, as a function of one argument.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CastTo {
    to: DataType,
    /// Whether a value that cannot be cast becomes null, and is not an error.
    is_try: bool,
    signature: Signature,
}

impl CastTo {
    pub(crate) fn new(to: DataType, is_try: bool) -> Self {
        CastTo { to, is_try, signature: Signature::any(1, Volatility::Immutable) }
    }

    /// The type cast to.
    pub(crate) fn target(&self) -> &DataType {
        &self.to
    }
}

impl ScalarUDFImpl for CastTo {
    fn name(&self) -> &str {
        if self.is_try { "try_cast" } else { "cast" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(self.to.clone())
    }

    fn return_field_from_args(&self, arguments: ReturnFieldArgs<'_>) -> Result<arrow_schema::FieldRef> {
        let nullable = self.is_try || arguments.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(arrow_schema::Field::new(self.name(), self.to.clone(), nullable)))
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match &arguments.args[0] {
            ColumnarValue::Array(values) => Ok(ColumnarValue::Array(self.cast(values)?)),
            ColumnarValue::Scalar(value) => {
                let result = self.cast(&value.to_array()?)?;
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?))
            }
        }
    }
}

impl CastTo {
    /// Casts an array.
    pub(crate) fn cast(&self, values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        use DataType::{Decimal128, Float32, Float64, Interval, Utf8};
        match (values.data_type(), &self.to) {
            (from, _) if from.is_string() => self.text_cast(values),
            (Float64, Utf8) => Ok(float_texts(values.as_primitive::<Float64Type>())),
            (Float32, Utf8) => Ok(float_texts(values.as_primitive::<Float32Type>())),
            (Float64 | Float32, Decimal128(precision, scale)) => {
                let (precision, scale) = (*precision, *scale);
                match values.data_type() {
                    Float32 => {
                        let floats = values.as_primitive::<Float32Type>();
                        self.float_decimals(floats, number_text::FLOAT_ERROR, precision, scale)
                    }
                    _ => {
                        let floats = values.as_primitive::<Float64Type>();
                        self.float_decimals(floats, number_text::DOUBLE_ERROR, precision, scale)
                    }
                }
            }
            (Decimal128(_, scale), to) => {
                let scale = *scale;
                let floats = values
                    .as_primitive::<Decimal128Type>()
                    .unary::<_, Float64Type>(|v| number_text::float(v, scale));
                self.arrow(&(Arc::new(floats) as ArrayRef), to)
            }
            (Interval(_), _) => {
                let lengths = values.as_primitive::<IntervalMonthDayNanoType>();
                self.each::<DurationMicrosecondType, _>(lengths.iter(), |interval| {
                    let days = i64::from(interval.days) * 86_400_000_000;
                    let micros =
                        days.checked_add(interval.nanoseconds / 1_000).filter(|_| interval.months == 0);
                    micros.ok_or_else(|| {
                        "an interval of months has no fixed length; write it in days".to_owned()
                    })
                })
            }
            (from, to) if needs_zone_rules(from, to) => match zones::has_named_zone(from) {
                true if to.is_string() => self.arrow(&zones::texts(values)?, to),
                true => self.arrow(&zones::wall_times(values)?, to),
                false => zones::instants(values, to),
            },
            (_, to) => self.arrow(values, to),
        }
    }

    fn text_cast(&self, values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let texts = cast_with_options(values, &DataType::Utf8, &CastOptions::default())?;
        let texts = texts.as_string::<i32>();
        match self.to {
            DataType::Decimal128(precision, scale) => return self.decimals(texts, precision, scale),
            DataType::Timestamp(..) => return self.timestamps(texts),
            DataType::Date32 => return self.dates(texts),
            _ => {}
        }
        let has_blanks = texts.iter().flatten().any(|text| text.trim().len() < text.len());
        let texts =
            if has_blanks { texts.iter().map(|text| text.map(str::trim)).collect() } else { texts.clone() };
        self.arrow(&(Arc::new(texts) as ArrayRef), &self.to)
    }

    fn timestamps(&self, texts: &StringArray) -> Result<ArrayRef, ArrowError> {
        let mut clock = ZoneClock::new(zones::zone_of(&self.to)?);
        let times = self.each::<TimestampMicrosecondType, _>(texts.iter(), |text| {
            let time = read_timestamp_in(text.trim(), &mut clock);
            time.ok_or_else(|| format!("Cannot cast string '{text}' to value of TIMESTAMP type"))
        })?;
        zones::with_type(times.as_primitive().clone(), &self.to)
    }

    /// The date of a timestamp is that in UTC.
    fn dates(&self, texts: &StringArray) -> Result<ArrayRef, ArrowError> {
        let mut clock = ZoneClock::new(TimeZone::UTC);
        self.each::<Date32Type, _>(texts.iter(), |text| {
            let text = text.trim();
            let days = match text.contains(':') {
                true => read_timestamp_in(text, &mut clock).map(|time| time.div_euclid(DAY) as i32),
                false => Date32Type::parse(text),
            };
            days.ok_or_else(|| format!("Cannot cast string '{text}' to value of Date32 type"))
        })
    }

    fn float_decimals<T: ArrowPrimitiveType>(
        &self,
        floats: &PrimitiveArray<T>,
        error: f64,
        precision: u8,
        scale: i8,
    ) -> Result<ArrayRef, ArrowError>
    where
        T::Native: ryu::Float + Into<f64>,
    {
        // A plain loop: this crate is built with little optimisation.
        let mut numbers = vec![0_i128; floats.len()];
        let mut has_rest = false;
        for (result, number) in numbers.iter_mut().zip(floats.values()) {
            match number_text::float_decimal((*number).into(), error, precision, scale) {
                Some(value) => *result = value,
                None => has_rest = true,
            }
        }
        let data_type = DataType::Decimal128(precision, scale);
        if !has_rest {
            let numbers = PrimitiveArray::<Decimal128Type>::new(numbers.into(), floats.nulls().cloned());
            return Ok(Arc::new(numbers.with_data_type(data_type)));
        }
        let mut buffer = ryu::Buffer::new();
        let rows = floats.iter().zip(numbers).map(|(number, value)| number.map(|number| (number, value)));
        let numbers = self.each::<Decimal128Type, _>(rows, |(number, value)| match value {
            0 => decimal(number_text::float_text(number, &mut buffer), precision, scale),
            value => Ok(value),
        })?;
        Ok(Arc::new(numbers.as_primitive::<Decimal128Type>().clone().with_data_type(data_type)))
    }

    fn decimals(&self, texts: &StringArray, precision: u8, scale: i8) -> Result<ArrayRef, ArrowError> {
        let numbers = self.each::<Decimal128Type, _>(texts.iter(), |text| decimal(text, precision, scale))?;
        let numbers = numbers.as_primitive::<Decimal128Type>().clone();
        Ok(Arc::new(numbers.with_precision_and_scale(precision, scale)?))
    }

    fn arrow(&self, values: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
        cast_with_options(values, to, &CastOptions { safe: self.is_try, ..CastOptions::default() })
    }

    /// Casts value by value. After a failure the value is null, or the whole cast fails.
    fn each<T: ArrowPrimitiveType, V>(
        &self,
        values: impl Iterator<Item = Option<V>>,
        mut cast: impl FnMut(V) -> Result<T::Native, String>,
    ) -> Result<ArrayRef, ArrowError> {
        let results = values.map(|value| match value.map(&mut cast) {
            Some(Err(_)) if self.is_try => Ok(None),
            Some(Err(message)) => Err(ArrowError::CastError(message)),
            Some(Ok(value)) => Ok(Some(value)),
            None => Ok(None),
        });
        let results: PrimitiveArray<T> = results.collect::<Result<_, _>>()?;
        Ok(Arc::new(results))
    }
}

fn decimal(text: &str, precision: u8, scale: i8) -> Result<i128, String> {
    number_text::decimal(text, precision, scale)
        .ok_or_else(|| format!("Cannot cast string '{text}' to value of DECIMAL({precision},{scale}) type"))
}

fn float_texts<T: ArrowPrimitiveType>(numbers: &PrimitiveArray<T>) -> ArrayRef
where
    T::Native: ryu::Float + Into<f64>,
{
    let mut buffer = ryu::Buffer::new();
    let mut texts = StringBuilder::with_capacity(numbers.len(), 16 * numbers.len());
    for number in numbers {
        match number {
            Some(number) => texts.append_value(number_text::float_text(number, &mut buffer)),
            None => texts.append_null(),
        }
    }
    Arc::new(texts.finish())
}
