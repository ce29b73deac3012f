//! Timestamps in a named zone, as `AT TIME ZONE` gives them. Arrow and DataFusion would apply the zone rules
//! that are compiled into them. So whatever needs the rules is done here, or gets wall times from here.
//!
//! | of such a timestamp | how |
//! |---|---|
//! | casts from and to dates, times and text | `cast` calls [`wall_times`], [`instants`] and [`texts`] |
//! | `date_part`, `to_date`, `to_time`, `to_local_time` | [`replace`] gives them wall times |
//! | plus or minus an interval | months and days pass on the wall clock, and the rest as a length of time |
//! | text of whole arrays and rows, and DataFusion's own casts | refused |

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{IntervalMonthDayNano, IntervalMonthDayNanoType, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, StringArray, TimestampMicrosecondArray};
use arrow_cast::cast;
use arrow_schema::{ArrowError, DataType, Field, FieldRef, IntervalUnit, TimeUnit};
use chrono::{DateTime, FixedOffset, Months, SecondsFormat};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion_expr::expr::{BinaryExpr, ScalarFunction};
use datafusion_expr::planner::{ExprPlanner, PlannerResult};
use datafusion_expr::{
    Cast, ColumnarValue, Expr, ExprSchemable, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TryCast, Volatility,
};
use weir_core::time::{DAY, SECOND};
use weir_core::time_zone::{TimeZone, ZoneClock};

use crate::cast::CastTo;
use crate::functions::on_arrays;

/// Plans `AT TIME ZONE` as a cast, which keeps the instant of a timestamp that has a zone. DataFusion's own
/// planner calls its function `timezone`, which makes a wall time of it, by the rules that are compiled in.
#[derive(Debug)]
pub(crate) struct AtTimeZonePlanner;

impl ExprPlanner for AtTimeZonePlanner {
    fn plan_at_time_zone(&self, arguments: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        let Ok([Expr::Literal(ScalarValue::Utf8(Some(zone)), _), time]) = <[Expr; 2]>::try_from(arguments)
        else {
            return plan_err!("AT TIME ZONE takes the name of a zone in quotes");
        };
        let to = DataType::Timestamp(TimeUnit::Nanosecond, Some(zone.into()));
        Ok(PlannerResult::Planned(Expr::Cast(Cast::new(Box::new(time), to))))
    }
}

/// Whether it is a type of timestamps whose zone is neither UTC nor an offset.
pub(crate) fn has_named_zone(data_type: &DataType) -> bool {
    let DataType::Timestamp(_, Some(zone)) = data_type else { return false };
    zone.as_ref() != "UTC" && !zone.starts_with(['+', '-'])
}

/// The zone of a type of timestamps.
pub(crate) fn zone_of(data_type: &DataType) -> Result<TimeZone, ArrowError> {
    match data_type {
        DataType::Timestamp(_, Some(name)) => named(name).map_err(ArrowError::ComputeError),
        _ => Ok(TimeZone::UTC),
    }
}

/// The zone of a name.
pub(crate) fn named(name: &str) -> Result<TimeZone, String> {
    TimeZone::parse(name).ok_or_else(|| unknown(name))
}

/// Says that a name is no zone.
pub(crate) fn unknown(name: &str) -> String {
    format!("'{name}' is no time zone; write one like Europe/Berlin")
}

/// What the clocks of their zone show at these instants, as timestamps without a zone.
pub(crate) fn wall_times(instants: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let mut clock = ZoneClock::new(zone_of(instants.data_type())?);
    Ok(Arc::new(map(&micros(instants)?, |instant| clock.wall_time(instant))))
}

/// Reads dates, or timestamps without a zone, as wall times of the zone of `to`.
pub(crate) fn instants(wall_times: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    let mut clock = ZoneClock::new(zone_of(to)?);
    with_type(map(&micros(wall_times)?, |wall_time| clock.instant(wall_time)), to)
}

/// Instants as RFC 3339, with the offsets of their zone.
pub(crate) fn texts(instants: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let zone = zone_of(instants.data_type())?;
    let text = |instant| {
        let time = in_zone(instant, zone).ok_or_else(|| beyond_calendar(instant));
        time.map(|time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
    };
    let instants = micros(instants)?;
    let texts = instants.iter().map(|instant| instant.map(text).transpose());
    Ok(Arc::new(texts.collect::<Result<StringArray, _>>()?))
}

/// An instant with the offset that a zone has then.
pub(crate) fn in_zone(instant: i64, zone: TimeZone) -> Option<DateTime<FixedOffset>> {
    let offset = FixedOffset::east_opt((zone.offset(instant) / SECOND) as i32)?;
    Some(DateTime::from_timestamp_micros(instant)?.with_timezone(&offset))
}

/// Gives instants a type of timestamps. Arrow leaves the values of one zone alone when it casts to another.
pub(crate) fn with_type(instants: TimestampMicrosecondArray, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast(&instants.with_timezone("UTC"), to)
}

/// Says that a time is too early or too late.
pub(crate) fn beyond_calendar(time: i64) -> ArrowError {
    ArrowError::ComputeError(format!("{time} microseconds since 1970 are beyond the calendar"))
}

fn micros(times: &ArrayRef) -> Result<TimestampMicrosecondArray, ArrowError> {
    Ok(cast(times, &DataType::Timestamp(TimeUnit::Microsecond, None))?.as_primitive().clone())
}

fn map(times: &TimestampMicrosecondArray, convert: impl FnMut(i64) -> i64) -> TimestampMicrosecondArray {
    TimestampMicrosecondArray::new(
        times.values().iter().copied().map(convert).collect(),
        times.nulls().cloned(),
    )
}

/// Replaces or refuses the parts of a typed tree that would apply the rules of a zone. `cast` has replaced
/// the casts of single values before.
pub(crate) fn replace(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let replaced = expr.transform_up(|node| match node {
        Expr::ScalarFunction(call) => function(call, schema).map(Transformed::yes),
        Expr::BinaryExpr(sum) if matches!(sum.op, Operator::Plus | Operator::Minus) => {
            with_interval(sum, schema).map(Transformed::yes)
        }
        Expr::Cast(Cast { ref expr, ref field }) | Expr::TryCast(TryCast { ref expr, ref field })
            if needs_rules(&expr.get_type(schema)?, field.data_type()) =>
        {
            plan_err!("an array or row with the times of a zone cannot be cast as a whole; cast its items")
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(replaced?.data)
}

/// Whether a cast between these types, or between their parts, applies the rules of a zone.
pub(crate) fn needs_rules(from: &DataType, to: &DataType) -> bool {
    use DataType::{Date32, Date64, Struct, Time32, Time64, Timestamp};
    match (from, to) {
        (Struct(from), Struct(to)) => {
            from.iter().zip(to).any(|(from, to)| needs_rules(from.data_type(), to.data_type()))
        }
        _ if item(from).is_some() || item(to).is_some() => {
            needs_rules(item(from).unwrap_or(from), item(to).unwrap_or(to))
        }
        (Struct(from), _) => from.iter().any(|from| needs_rules(from.data_type(), to)),
        (Date32 | Date64 | Timestamp(_, None), _) => has_named_zone(to),
        (_, Date32 | Date64 | Time32(_) | Time64(_)) => has_named_zone(from),
        _ => from.is_string() && has_named_zone(to) || to.is_string() && has_named_zone(from),
    }
}

fn item(data_type: &DataType) -> Option<&DataType> {
    match data_type {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Some(item.data_type())
        }
        DataType::Map(entries, _) => Some(entries.data_type()),
        _ => None,
    }
}

fn function(mut call: ScalarFunction, schema: &DFSchema) -> Result<Expr> {
    let function = Arc::clone(&call.func);
    match (function.name(), call.args.as_mut_slice()) {
        ("date_part", [part, _])
            if literal_text(part).is_some_and(|part| part.to_lowercase().contains("epoch")) => {}
        ("date_part", [part, time])
            if literal_text(part).is_some_and(|part| part.to_lowercase().contains("timezone"))
                && has_named_zone(&time.get_type(schema)?) =>
        {
            return plan_err!("date_part cannot give the offset of a named zone; write to_char(x, '%:z')");
        }
        ("date_part", [_, time]) | ("to_date" | "to_time" | "to_local_time", [time])
            if has_named_zone(&time.get_type(schema)?) =>
        {
            *time = InZone::call(Operation::WallTime, vec![std::mem::take(time)]);
        }
        // A text may end in the name of a zone.
        ("to_date", [text]) if text.get_type(schema)?.is_string() => {
            call.func = Arc::new(ScalarUDF::from(CastTo::new(DataType::Date32, false)));
        }
        ("to_date", [_, patterns @ ..]) if patterns.iter().any(reads_zone_name) => {
            return plan_err!("to_date cannot read the name of a zone by %Z; write CAST(x AS DATE)");
        }
        ("array_to_string", [array, ..]) if needs_rules(&array.get_type(schema)?, &DataType::Utf8) => {
            return plan_err!("array_to_string cannot write the times of a zone; put texts into the array");
        }
        ("arrow_cast" | "arrow_try_cast" | "cast_to_type" | "try_cast_to_type", [value, ..]) => {
            let from = value.get_type(schema)?;
            if needs_rules(&from, &Expr::ScalarFunction(call.clone()).get_type(schema)?) {
                return plan_err!("{} cannot apply a time zone; write CAST or AT TIME ZONE", function.name());
            }
        }
        _ => {}
    }
    Ok(Expr::ScalarFunction(call))
}

fn reads_zone_name(pattern: &Expr) -> bool {
    literal_text(pattern).is_some_and(|pattern| pattern.contains("%Z"))
}

fn literal_text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

fn with_interval(sum: BinaryExpr, schema: &DFSchema) -> Result<Expr> {
    let operation = if sum.op == Operator::Plus { Operation::Add } else { Operation::Subtract };
    Ok(match (sum.left.get_type(schema)?, sum.right.get_type(schema)?) {
        (time, DataType::Interval(_)) if has_named_zone(&time) => {
            InZone::call(operation, vec![*sum.left, *sum.right])
        }
        (DataType::Interval(_), time) if has_named_zone(&time) && operation == Operation::Add => {
            InZone::call(operation, vec![*sum.right, *sum.left])
        }
        _ => Expr::BinaryExpr(sum),
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    WallTime,
    Add,
    Subtract,
}

/// An operation on a timestamp, as a function. To add or subtract, it also takes an interval.
#[derive(Debug, PartialEq, Eq, Hash)]
struct InZone {
    operation: Operation,
    signature: Signature,
}

impl InZone {
    fn call(operation: Operation, arguments: Vec<Expr>) -> Expr {
        let function = InZone { operation, signature: Signature::variadic_any(Volatility::Immutable) };
        Expr::ScalarFunction(ScalarFunction::new_udf(Arc::new(ScalarUDF::from(function)), arguments))
    }
}

impl ScalarUDFImpl for InZone {
    fn name(&self) -> &str {
        match self.operation {
            Operation::WallTime => "wall_time",
            Operation::Add => "add_interval",
            Operation::Subtract => "subtract_interval",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(match (self.operation, &arguments[0]) {
            (Operation::WallTime, DataType::Timestamp(unit, _)) => DataType::Timestamp(*unit, None),
            (_, same) => same.clone(),
        })
    }

    fn return_field_from_args(&self, arguments: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let data_type = self.return_type(std::slice::from_ref(arguments.arg_fields[0].data_type()))?;
        let is_nullable = arguments.arg_fields.iter().any(|field| field.is_nullable());
        Ok(Arc::new(Field::new(self.name(), data_type, is_nullable)))
    }

    fn invoke_with_args(&self, arguments: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = arguments.return_type().clone();
        on_arrays(arguments, |arrays| {
            Ok(match self.operation {
                Operation::WallTime => cast(&wall_times(&arrays[0])?, &to)?,
                Operation::Add => add_intervals(&arrays[0], &arrays[1], 1)?,
                Operation::Subtract => add_intervals(&arrays[0], &arrays[1], -1)?,
            })
        })
    }
}

fn add_intervals(times: &ArrayRef, intervals: &ArrayRef, sign: i64) -> Result<ArrayRef, ArrowError> {
    let zone = zone_of(times.data_type())?;
    let intervals = cast(intervals, &DataType::Interval(IntervalUnit::MonthDayNano))?;
    let sums = arrow::compute::try_binary::<_, _, _, TimestampMicrosecondType>(
        &micros(times)?,
        intervals.as_primitive::<IntervalMonthDayNanoType>(),
        |time, interval| add_interval(time, interval, sign, zone).ok_or_else(|| beyond_calendar(time)),
    )?;
    with_type(sums, times.data_type())
}

fn add_interval(time: i64, interval: IntervalMonthDayNano, sign: i64, zone: TimeZone) -> Option<i64> {
    let micros = (interval.nanoseconds.checked_mul(sign)?).div_euclid(1_000);
    if interval.months == 0 && interval.days == 0 {
        return time.checked_add(micros);
    }
    let wall_time = DateTime::from_timestamp_micros(time.checked_add(zone.offset(time))?)?;
    let months = Months::new(interval.months.unsigned_abs());
    let moved = match i64::from(interval.months) * sign {
        ..0 => wall_time.checked_sub_months(months),
        _ => wall_time.checked_add_months(months),
    };
    let moved = moved?.timestamp_micros().checked_add((i64::from(interval.days) * sign).checked_mul(DAY)?)?;
    zone.rule_at(moved).instant(moved).checked_add(micros)
}
