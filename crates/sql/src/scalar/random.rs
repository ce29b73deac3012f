//! `RAND`, `RAND_INTEGER` and `UUID`, as functions of the random bytes of a row. `function` calls it.

use sqlparser::ast::{Function, Spanned};

use super::write::{call, fill, long, refuse};
use super::{Scalar, cast};
use crate::problem::Result;
use crate::sql_type::SqlType;

pub(super) const NAMES: [&str; 3] = ["RAND", "RAND_INTEGER", "UUID"];

/// Whether a name in capitals is that of a function which draws its value.
pub fn is_random(name: &str) -> bool {
    NAMES.contains(&name)
}

/// Calls that read the same bytes differ by their places in the script.
pub(super) fn draw(name: &str, written: &Function, arguments: &[Scalar], bytes: &Scalar) -> Result<Scalar> {
    let at = written.name.span().start;
    let place = long((at.line << 32 | at.column) as i64);
    let number = call("sql_random", &[bytes, &place], SqlType::Double);
    match (name, arguments) {
        ("UUID", []) => Ok(call("sql_uuid", &[bytes, &place], SqlType::String)),
        ("RAND", []) => Ok(number),
        ("RAND_INTEGER", [bound]) if bound.sql_type.is_integer() => {
            if bound.as_integer().is_some_and(|bound| bound < 1) {
                return refuse("the bound of RAND_INTEGER must be more than zero");
            }
            let bound = cast::cast(bound.clone(), &SqlType::Double, "UTC")?;
            cast::cast(fill("({} * {})", &[&number, &bound], SqlType::Double), &SqlType::Int, "UTC")
        }
        _ => refuse(
            "write RAND(), RAND_INTEGER(bound) or UUID(). There is no seed: for values that are the same in \
             every run derive them from the row, such as MD5 of its key or MOD of its id",
        ),
    }
}
