//! Expressions of Flink's SQL, typed by Flink's rules and written as the expressions of a job graph. The
//! planner and the tables call it. It must not know relations: what a name means is asked of a [`Scope`].
//!
//! Every conversion that may change a value is spelled out in what it writes, so the coercions of `weir-expr`
//! never decide a result. Where DataFusion's functions differ from Flink's, it calls those named `sql_*`.
//!
//! ```text
//! spelling (syntax) -> construct -> literal, arithmetic, compare, function and its tables -> cast, write
//! ```

mod aggregate;
mod arithmetic;
mod cast;
mod collection;
mod compare;
mod construct;
mod function;
mod interval;
mod json;
mod literal;
mod math;
mod parts;
mod printf;
mod random;
mod special;
mod spelling;
mod text;
mod time;
mod variance;
mod write;
mod written_cast;

use std::collections::BTreeSet;

use sqlparser::ast::Expr;
use weir_expr::Functions;

pub use aggregate::{AggregatePart, aggregate, is_aggregate, running_aggregate};
pub(crate) use aggregate::{carried_arguments, is_aggregate_among};
pub use cast::{assign, cast, common_type, null};
pub(crate) use cast::{wall_time, without_hidden_digits};
pub use collection::field;
pub(crate) use compare::text_beside_number;
pub use construct::{condition, lower};
pub(crate) use function::{converted, declared};
pub use function::{function_names, function_names_with};
pub use literal::interval_us;
pub use random::is_random;
pub(crate) use random::{has_seed, places_of_draws};
pub(crate) use spelling::{parse_special, parse_test, unit_as_alias};
pub(crate) use write::probe;
pub use written_cast::Length;

use crate::problem::{Position, Result};
use crate::sql_type::{Column, SqlType};

/// A typed expression in the language of job graphs. Equal expressions are equal values of this type.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Scalar {
    /// Its text, with the columns apart so that the planner can replace them. It needs no parentheses around
    /// it, wherever it is put.
    pub pieces: Vec<Piece>,
    /// The type of its value.
    pub sql_type: SqlType,
    /// Whether its value may be null.
    pub is_nullable: bool,
}

/// A part of the text of a [`Scalar`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Piece {
    /// Text that stands as it is.
    Text(String),
    /// A column of the input, by its name in the job graph.
    Column(String),
}

/// Says what the names in an expression mean.
pub trait Scope {
    /// Is asked for every part of an expression, outermost first. Answers for what only the planner knows:
    /// columns and their fields, aggregates, keys of a group, subqueries, rows of a pattern. `None` leaves
    /// the part to this module.
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>>;

    /// The time zone of the session, by its IANA name or like `GMT+05:30`.
    fn time_zone(&self) -> &str;

    /// The functions that may be called.
    fn functions(&self) -> &Functions {
        Functions::built_in()
    }

    /// The column that the operator `random` has added to the rows, where they can have one.
    fn random_bytes(&self) -> Option<Scalar> {
        None
    }

    /// The places of the calls that read those bytes, if state keeps them for retractions.
    fn kept_draws(&self) -> &[Position] {
        &[]
    }

    /// The column that the operator `row_counter` has added to the rows, where they can have one.
    fn row_counter(&self) -> Option<Scalar> {
        None
    }
}

/// The constant that a name stands for where no column has it: `PI` needs no parentheses.
pub(crate) fn named_constant(name: &sqlparser::ast::Ident) -> Option<Scalar> {
    let is_pi = name.quote_style.is_none() && name.value.eq_ignore_ascii_case("PI");
    is_pi.then(|| Scalar::template("pi()", &[], SqlType::Double, false))
}

impl Scalar {
    /// The value of a column.
    pub fn column(column: &Column) -> Scalar {
        let pieces = vec![Piece::Column(column.name.clone())];
        Scalar { pieces, sql_type: column.sql_type.clone(), is_nullable: column.is_nullable }
    }

    /// Fills each `{}` of a template with the next operand.
    pub fn template(template: &str, operands: &[&Scalar], sql_type: SqlType, is_nullable: bool) -> Scalar {
        let mut pieces = Vec::new();
        for (index, text) in template.splitn(operands.len() + 1, "{}").enumerate() {
            push(&mut pieces, Piece::Text(text.to_owned()));
            let operand = operands.get(index).into_iter().flat_map(|operand| &operand.pieces);
            operand.for_each(|piece| push(&mut pieces, piece.clone()));
        }
        Scalar { pieces, sql_type, is_nullable }
    }

    /// The name of the column, if the expression is nothing else.
    pub fn as_column(&self) -> Option<&str> {
        match self.pieces.as_slice() {
            [Piece::Column(name)] => Some(name),
            _ => None,
        }
    }

    /// The columns that it reads.
    pub fn columns(&self) -> BTreeSet<&str> {
        let names = self.pieces.iter().filter_map(|piece| match piece {
            Piece::Column(name) => Some(name.as_str()),
            Piece::Text(_) => None,
        });
        names.collect()
    }

    /// The same expression with other expressions in the place of some columns.
    pub fn substitute(&self, replacement: impl Fn(&str) -> Option<Scalar>) -> Scalar {
        let mut pieces = Vec::new();
        for piece in &self.pieces {
            let replaced = match piece {
                Piece::Column(name) => replacement(name).map(|scalar| scalar.pieces),
                Piece::Text(_) => None,
            };
            replaced
                .unwrap_or_else(|| vec![piece.clone()])
                .into_iter()
                .for_each(|new| push(&mut pieces, new));
        }
        Scalar { pieces, ..self.clone() }
    }

    /// The text for a job graph.
    pub fn text(&self) -> String {
        let text = |piece: &Piece| match piece {
            Piece::Text(text) => text.clone(),
            Piece::Column(name) => quoted(name),
        };
        self.pieces.iter().map(text).collect()
    }
}

/// Adds a piece, so that no two texts follow each other: equal expressions must have equal pieces.
fn push(pieces: &mut Vec<Piece>, piece: Piece) {
    match (pieces.last_mut(), piece) {
        (_, Piece::Text(text)) if text.is_empty() => {}
        (Some(Piece::Text(last)), Piece::Text(text)) => last.push_str(&text),
        (_, piece) => pieces.push(piece),
    }
}

/// A name of a column as an expression of a job graph has it.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests;
