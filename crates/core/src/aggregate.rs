//! Aggregate functions as data: what they take, what they return, and the form of their partial state. The
//! planner types with them and the window operators compute with them. Both must agree, so this is in one
//! place.

use std::fmt;

use arrow_schema::{DataType, Field};

use crate::batch::event_time_type;

/// Suffix of the column that counts the overflows of a partial sum.
pub const OVERFLOWS: &str = "#overflows";

/// An aggregate over the rows of a group.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum AggregateFunction {
    /// Rows, or values that are not null.
    Count,
    /// Distinct values that are not null.
    CountDistinct,
    /// Total; null over no values.
    Sum,
    /// Total of the distinct values; null over no values.
    SumDistinct,
    /// Arithmetic mean as `DOUBLE`; null over no values.
    Avg,
    /// Least value.
    Min,
    /// Greatest value.
    Max,
    /// Value of the row with the least event time; ties keep the row that came first.
    First,
    /// Value of the row with the greatest event time; ties keep the row that came last.
    Last,
    /// All values as an array, in the order of event time; null over no values.
    Collect,
}

impl AggregateFunction {
    /// All functions by their SQL names.
    pub const NAMES: [(&'static str, AggregateFunction); 8] = [
        ("count", AggregateFunction::Count),
        ("sum", AggregateFunction::Sum),
        ("avg", AggregateFunction::Avg),
        ("min", AggregateFunction::Min),
        ("max", AggregateFunction::Max),
        ("first", AggregateFunction::First),
        ("last", AggregateFunction::Last),
        ("collect", AggregateFunction::Collect),
    ];

    /// Type of the result over an argument of `argument` type (`None` for `count(*)`).
    ///
    /// **Errors**: a sentence when the function does not take that type.
    pub fn output_type(self, argument: Option<&DataType>) -> Result<DataType, String> {
        use AggregateFunction::*;
        let Some(argument) = argument else {
            return if self == Count {
                Ok(DataType::Int64)
            } else {
                Err(format!("{self} needs an argument"))
            };
        };
        match self {
            Count | CountDistinct => Ok(DataType::Int64),
            Sum | SumDistinct => match argument {
                t if t.is_integer() => Ok(DataType::Int64),
                t if t.is_floating() => Ok(DataType::Float64),
                DataType::Decimal128(_, scale) => Ok(DataType::Decimal128(38, *scale)),
                other => Err(format!("sum needs a number, not {other}")),
            },
            Avg if argument.is_numeric() => Ok(DataType::Float64),
            Avg => Err(format!("avg needs a number, not {argument}")),
            Min | Max if argument.is_nested() => {
                Err(format!("{self} cannot compare values of type {argument}"))
            }
            Min | Max | First | Last => Ok(argument.clone()),
            Collect => Ok(DataType::new_list(argument.clone(), true)),
        }
    }

    /// Columns of the partial state that a local phase sends to the final phase. `None` when there is no such
    /// form (distinct sets); the window then runs in one phase.
    ///
    /// Sums of floats carry a compensation term (Neumaier). So the order of rows changes no digit that a user
    /// would look at. Other sums count how often they have overflowed, so that only the final result has to
    /// fit its type.
    pub fn partial_fields(self, name: &str, argument: Option<&DataType>) -> Option<Vec<Field>> {
        use AggregateFunction::*;
        let field =
            |suffix: &str, data_type: DataType| Field::new(format!("{name}{suffix}"), data_type, true);
        let float_sum = || vec![field("", DataType::Float64), field("#compensation", DataType::Float64)];
        Some(match self {
            CountDistinct | SumDistinct => return None,
            Count => vec![field("", DataType::Int64)],
            Sum => match self.output_type(argument).ok()? {
                DataType::Float64 => float_sum(),
                other => vec![field("", other), field(OVERFLOWS, DataType::Int64)],
            },
            Avg => {
                let mut fields = float_sum();
                fields.push(field("#count", DataType::Int64));
                fields
            }
            Min | Max => vec![field("", argument?.clone())],
            First | Last => vec![field("", argument?.clone()), field("#time", event_time_type())],
            Collect => {
                let times = DataType::new_list(DataType::Int64, true);
                vec![field("", self.output_type(argument).ok()?), field("#times", times)]
            }
        })
    }
}

impl fmt::Display for AggregateFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AggregateFunction::Count => "count",
            AggregateFunction::CountDistinct => "count distinct",
            AggregateFunction::Sum => "sum",
            AggregateFunction::SumDistinct => "sum distinct",
            AggregateFunction::Avg => "avg",
            AggregateFunction::Min => "min",
            AggregateFunction::Max => "max",
            AggregateFunction::First => "first",
            AggregateFunction::Last => "last",
            AggregateFunction::Collect => "collect",
        })
    }
}

/// What the expression compiler knows of one expression.
#[derive(Clone, Debug, PartialEq)]
pub struct TypedExpression {
    /// Type of the result.
    pub data_type: DataType,
    /// Whether the result may be null.
    pub nullable: bool,
    /// The columns it reads, each once, in the order of the schema.
    pub columns: Vec<String>,
}

/// A named expression: one item of a select list.
#[derive(Clone, Debug, PartialEq)]
pub struct TypedItem {
    /// Name of the resulting column.
    pub name: String,
    /// The expression.
    pub expression: TypedExpression,
}

/// A named aggregate call.
#[derive(Clone, Debug, PartialEq)]
pub struct TypedAggregate {
    /// Name of the resulting column.
    pub name: String,
    /// The function.
    pub function: AggregateFunction,
    /// Its argument; `None` for `count(*)`.
    pub argument: Option<TypedExpression>,
    /// A condition; only rows for which it is true count.
    pub filter: Option<TypedExpression>,
    /// Type of the result.
    pub data_type: DataType,
}

/// One column to order by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderItem {
    /// The column.
    pub column: String,
    /// Greatest first.
    pub is_descending: bool,
    /// Whether nulls come first, if the ordering says where they go.
    pub nulls_first: Option<bool>,
}

impl OrderItem {
    /// Whether nulls come first. Unless the ordering says otherwise, null is the smallest value.
    pub fn has_nulls_first(&self) -> bool {
        self.nulls_first.unwrap_or(!self.is_descending)
    }
}
