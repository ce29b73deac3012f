//! Compiles SQL expressions over an Arrow schema. The planner calls this at submission, for the types, and
//! the operators use the compiled expressions, for the values. It is built on DataFusion's parser, functions,
//! types and coercions. It must not know graphs, operators or the network.
//!
//! [`Functions`] compiles with the functions that it holds; [`Expression::compile`] and its like use the
//! built-in ones. An expression passes these files:
//!
//! ```text
//! text -> parse (depth) -> check (names, refusals) -> compile: coerce, cast, zones, fold, simplify, checked
//!                                                       with registry, functions and sql_functions
//! ```
//!
//! Intended differences to plain DataFusion:
//! - Names of columns are matched as written, including capitals.
//! - A result depends only on its row: there are no clocks and no random numbers, and whether a row fails
//!   does not depend on the other rows of its batch.
//! - Arithmetic that overflows its type fails instead of wrapping around.
//! - `coerce` has the rules for operands of different types, and `cast` those for casts.
//! - A constant gives the same result as a column with its value. It fails at submission only if it fails for
//!   every row.
//! - `TIMESTAMP` is microseconds in UTC, as everywhere in Weir. Results are never views, dictionaries or
//!   unsigned numbers.

mod aggregate;
mod area;
mod error;
mod escape;
mod expression;
mod function;
mod items;
mod predicate;
mod steps;

mod cast;
mod check;
mod checked;
mod coerce;
mod compile;
mod depth;
mod fold;
mod functions;
mod growth;
mod guarded;
mod names;
mod nullability;
mod number_text;
mod parse;
mod precision;
mod registry;
mod result_type;
mod simplify;
mod sql_functions;
mod stack;
mod zones;

#[cfg(test)]
mod both_ways;
mod bounded;

pub use aggregate::{AddedAggregate, AggregateCode, CARRIED_AGGREGATE, UserCall};
pub use area::{Area, Position};
pub use error::{EvaluationError, ExpressionError, constant_failure};
pub use escape::end_escapes;
pub use expression::{Expression, RowResults};
pub use function::{Function, FunctionError, FunctionType, NullHandling};
pub use items::{AggregateCall, SelectItem, aggregate_call, order_item, select_item};
pub use predicate::Predicate;
pub use registry::Functions;
pub use sql_functions::{
    MOMENT_PIECES, is_whole_text_pattern, like_pattern, similar_regex, without_brackets,
};
pub use steps::{filter_rows, project_rows};

/// The size of one expression. A longer text passes if it has no more words and signs than one of this length
/// can have: they are what costs, and the SQL planner adds quotes and casts that the user did not write.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// Deepest nesting of one expression, by parentheses, calls, `CASE`, and operators on results of operators.
pub const DEPTH_MAX: usize = 100;
/// Most `AND`s and `OR`s in one chain. Parentheses, arguments and the branches of a `CASE` have their own.
pub const CONDITIONS_MAX: usize = 1_000;
/// Most parts that an expression may gain by those that are computed twice, beyond a share of its own size.
pub const PARTS_MAX: u64 = 100_000;
/// Most bytes of a constant that is computed while compiling, unless the literals are about as large.
pub const CONSTANT_BYTES_MAX: usize = 64 * 1024;
/// Longest text that `lpad` and `rpad` may produce.
pub const PADDING_MAX: u64 = 1_000;
