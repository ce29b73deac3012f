//! Flink's aggregates as expressions over the few that operators compute. The planner calls it for groups,
//! windows, `OVER` and patterns. It must not know how their operators work.

use super::variance::{is_rounded, is_variance};
use super::write::{self, fill, long, refuse};
use super::{Scalar, arithmetic, cast, collection, compare, json};
use crate::problem::Result;
use crate::sql_type::SqlType;

/// The aggregates that can be computed.
pub(super) const NAMES: &str = "$SUM0 APPROX_COUNT_DISTINCT ARRAY_AGG AVG BITMAP_AND_AGG \
                                BITMAP_AND_CARDINALITY_AGG BITMAP_BUILD_AGG BITMAP_BUILD_CARDINALITY_AGG \
                                BITMAP_OR_AGG BITMAP_OR_CARDINALITY_AGG BITMAP_XOR_AGG \
                                BITMAP_XOR_CARDINALITY_AGG COLLECT COUNT FIRST_VALUE \
                                JSON_ARRAYAGG JSON_OBJECTAGG LAST_VALUE LISTAGG MAX MIN PERCENTILE \
                                SINGLE_VALUE STDDEV STDDEV_POP STDDEV_SAMP SUM VARIANCE VAR_POP VAR_SAMP";

/// An aggregate that an operator computes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AggregatePart {
    /// `count`, `sum`, `min`, `max`, `first`, `last` or `collect`.
    pub function: &'static str,
    /// Whether each value counts once.
    pub is_distinct: bool,
    /// What it is computed over; `None` for `count(*)`.
    pub argument: Option<Scalar>,
    /// The type of its result.
    pub sql_type: SqlType,
    /// Whether its result may be null.
    pub is_nullable: bool,
}

/// Whether a name, in any case, is that of an aggregate.
pub fn is_aggregate(name: &str) -> bool {
    NAMES.split(' ').any(|other| other.eq_ignore_ascii_case(name))
}

/// As [`is_aggregate`], unless a program has added a function of that name.
pub(crate) fn is_aggregate_among(name: &str, functions: &weir_expr::Functions) -> bool {
    is_aggregate(name) && functions.get(name).is_none() && !functions.aggregates().contains_key(name)
}

/// The arguments of [`weir_expr::CARRIED_AGGREGATE`] for a call with these values.
pub(crate) fn carried_arguments(values: Vec<Scalar>, name: &str, result: &SqlType) -> Result<Vec<Scalar>> {
    // A row needs a field.
    let row = if values.is_empty() { long(0) } else { collection::row(values)? };
    Ok(vec![row, write::string(name), cast::null(result)])
}

/// The result of an aggregate. `part` is asked for each aggregate of an operator that it needs, and answers
/// with the scalar of that result. `COUNT(*)` has no arguments.
pub fn aggregate(
    name: &str,
    is_distinct: bool,
    arguments: Vec<Scalar>,
    part: &mut dyn FnMut(AggregatePart) -> Scalar,
) -> Result<Scalar> {
    let name = name.to_uppercase();
    let mut parts = Parts { is_distinct, part };
    match name.as_str() {
        "COUNT" => return Ok(parts.count(counted(arguments, is_distinct)?)),
        "APPROX_COUNT_DISTINCT" if !arguments.is_empty() => {
            return aggregate("COUNT", true, arguments, parts.part);
        }
        "LISTAGG" => return parts.joined(&arguments),
        "PERCENTILE" => return parts.percentile(&arguments),
        "JSON_ARRAYAGG" | "JSON_OBJECTAGG" => return parts.json(&name, &arguments),
        _ => {}
    }
    let [value] = arguments.as_slice() else { return refuse(format!("{name} takes one argument")) };
    let of = &value.sql_type;
    match name.as_str() {
        _ if *of == SqlType::Null => {
            refuse(format!("{name} needs a value with a type; write CAST(NULL AS INT)"))
        }
        "MIN" | "MAX" if of.is_nested() => refuse(format!("{name} cannot compare values of type {of}")),
        "MIN" => Ok(parts.one_of("min", value)),
        "MAX" => Ok(parts.one_of("max", value)),
        "FIRST_VALUE" => Ok(parts.one_of("first", value)),
        "LAST_VALUE" => Ok(parts.one_of("last", value)),
        _ if name.starts_with("BITMAP_") => parts.bitmap(&name, value),
        "SINGLE_VALUE" => Ok(parts.single(value)),
        "ARRAY_AGG" => parts.with_nulls(value),
        "COLLECT" => {
            let multiset = SqlType::Multiset(Box::new(of.clone()));
            Ok(write::call("sql_multiset", &[&parts.all(value)], multiset).never_null())
        }
        _ if !of.is_numeric() => refuse(format!("{name} takes a number, not {of}")),
        "SUM" if matches!(of, SqlType::Decimal(..)) => Ok(parts.sum(value)),
        "SUM" => cast::cast(parts.sum(value), of, "UTC"),
        "$SUM0" => {
            let sum = aggregate("SUM", is_distinct, arguments.clone(), parts.part)?;
            let zero = cast::cast(long(0), &sum.sql_type, "UTC")?;
            Ok(write::call("coalesce", &[&sum, &zero], sum.sql_type.clone()).never_null())
        }
        "AVG" => parts.mean(value),
        _ if is_distinct => {
            refuse(format!("{name} takes no DISTINCT; select the distinct rows in a subquery"))
        }
        _ => parts.variance(&name, value),
    }
}

/// As [`aggregate`], for `OVER` and patterns. There Flink computes the variance of exact numbers in their own
/// type, and so rounds at each step.
pub fn running_aggregate(
    name: &str,
    is_distinct: bool,
    arguments: Vec<Scalar>,
    part: &mut dyn FnMut(AggregatePart) -> Scalar,
) -> Result<Scalar> {
    let name = name.to_uppercase();
    match arguments.as_slice() {
        [value] if !is_distinct && is_variance(&name) && is_rounded(&value.sql_type) => {
            Parts { is_distinct, part }.rounded_variance(&name, value)
        }
        _ => aggregate(&name, is_distinct, arguments, part),
    }
}

/// Whether a type is, or has in it, a map or a multiset.
fn has_entries(of: &SqlType) -> bool {
    matches!(of, SqlType::Map(..) | SqlType::Multiset(_)) || of.parts().into_iter().any(has_entries)
}

/// What `COUNT` counts. Several values count if none of them is null; a row counts also with nulls in it.
fn counted(mut values: Vec<Scalar>, is_distinct: bool) -> Result<Option<Scalar>> {
    if let Some(value) = values.iter().find(|value| is_distinct && has_entries(&value.sql_type)) {
        return refuse(format!(
            "COUNT(DISTINCT ...) cannot compare values of type {}, whose entries have no order; \
             count a part of it",
            value.sql_type
        ));
    }
    match values.as_slice() {
        [value] if !is_distinct && !value.is_nullable && value.columns().is_empty() => Ok(None),
        [value] if value.sql_type == SqlType::Null => Ok(Some(cast::null(&SqlType::Int))),
        [] => Ok(None),
        [value] if !(is_distinct && value.sql_type.is_nested()) => Ok(values.pop()),
        _ => {
            let all: Vec<_> = values.iter().collect();
            let are_there = write::list(["(", " IS NOT NULL AND ", " IS NOT NULL)"], &all, SqlType::Boolean);
            // Bytes stand for the row: equal rows have the same bytes, and no others.
            let row = collection::row(values)?;
            let key = write::call("sql_row_key", &[&row], SqlType::Bytes);
            compare::case(None, vec![are_there], vec![key, cast::null(&SqlType::Null)], "UTC").map(Some)
        }
    }
}

/// Asks for the aggregates of operators that one of SQL needs.
pub(super) struct Parts<'a> {
    pub(super) is_distinct: bool,
    pub(super) part: &'a mut dyn FnMut(AggregatePart) -> Scalar,
}

impl Parts<'_> {
    pub(super) fn count(&mut self, argument: Option<Scalar>) -> Scalar {
        let (is_distinct, sql_type) = (self.is_distinct && argument.is_some(), SqlType::BigInt);
        (self.part)(AggregatePart { function: "count", is_distinct, argument, sql_type, is_nullable: false })
    }

    pub(super) fn sum(&mut self, value: &Scalar) -> Scalar {
        let sql_type = match value.sql_type {
            SqlType::Decimal(_, scale) => SqlType::Decimal(38, scale),
            SqlType::Float | SqlType::Double => SqlType::Double,
            _ => SqlType::BigInt,
        };
        let (is_distinct, argument) = (self.is_distinct, Some(value.clone()));
        (self.part)(AggregatePart { function: "sum", is_distinct, argument, sql_type, is_nullable: true })
    }

    /// An aggregate that picks one of its values, for which `DISTINCT` makes no difference.
    fn one_of(&mut self, function: &'static str, value: &Scalar) -> Scalar {
        let (argument, sql_type) = (Some(value.clone()), value.sql_type.clone());
        (self.part)(AggregatePart { function, is_distinct: false, argument, sql_type, is_nullable: true })
    }

    /// The value of the only row. A group with more is a bad record.
    fn single(&mut self, value: &Scalar) -> Scalar {
        let any = match value.sql_type.is_nested() {
            true => write::call("sql_only_item", &[&self.all(value)], value.sql_type.clone()),
            false => self.one_of("max", value),
        };
        let template = "CASE WHEN sql_fail(CASE WHEN {} > 1 THEN 'SINGLE_VALUE has more than one row' END) \
                        IS NULL THEN {} END";
        fill(template, &[&self.count(None), &any], value.sql_type.clone()).or_null()
    }

    /// A bitmap of integers or of other bitmaps, or how many numbers it has. Without values it is null.
    fn bitmap(&mut self, name: &str, value: &Scalar) -> Result<Scalar> {
        let (operation, is_counted) =
            (name.split('_').nth(1).unwrap_or_default(), name.contains("CARDINALITY"));
        let bitmap = match (operation, &value.sql_type) {
            ("BUILD", SqlType::TinyInt | SqlType::SmallInt | SqlType::Int) if is_counted => {
                let count = aggregate("COUNT", true, vec![value.clone()], self.part)?;
                return Ok(fill("nullif({}, 0)", &[&count], SqlType::BigInt).or_null());
            }
            ("BUILD", SqlType::TinyInt | SqlType::SmallInt | SqlType::Int) => {
                let all = self.all(&cast::cast(value.clone(), &SqlType::Int, "UTC")?);
                write::call("sql_bitmap_build", &[&all], SqlType::Bitmap)
            }
            ("BUILD", of) => return refuse(format!("{name} takes an INT, not {of}; write a CAST")),
            (_, SqlType::Bitmap) => write::call(
                "sql_bitmap_fold",
                &[&self.all(value), &write::string(operation)],
                SqlType::Bitmap,
            ),
            (_, of) => return refuse(format!("{name} takes a BITMAP, not {of}; write BITMAP_BUILD")),
        };
        Ok(if is_counted {
            write::call("sql_bitmap_cardinality", &[&bitmap], SqlType::BigInt)
        } else {
            bitmap
        })
    }

    /// The values that are not null, as an array.
    fn all(&mut self, value: &Scalar) -> Scalar {
        let (argument, of) = (Some(value.clone()), SqlType::Array(Box::new(value.sql_type.clone())));
        let (function, sql_type) = ("collect", of.clone());
        let all = (self.part)(AggregatePart {
            function,
            is_distinct: false,
            argument,
            sql_type,
            is_nullable: true,
        });
        if self.is_distinct { write::call("sql_array_distinct", &[&all], of) } else { all }
    }

    /// All values as an array. Operators skip nulls, so each value goes there as the field of a row.
    fn with_nulls(&mut self, value: &Scalar) -> Result<Scalar> {
        let (rows, of) = (self.all(&collection::row(vec![value.clone()])?), value.sql_type.clone());
        let of = SqlType::Array(Box::new(of));
        Ok(write::call("sql_map_part", &[&rows, &long(0), &write::type_name(&of)], of))
    }

    fn joined(&mut self, arguments: &[Scalar]) -> Result<Scalar> {
        let comma = write::string(",");
        let (value, separator) = match arguments {
            [value] => (value, &comma),
            [value, separator] if separator.as_string().is_some() => (value, separator),
            _ => return refuse("write LISTAGG(text), or LISTAGG(text, 'separator')"),
        };
        if value.sql_type != SqlType::String {
            return refuse(format!("LISTAGG takes a STRING, not {}; write a CAST", value.sql_type));
        }
        Ok(fill("sql_array_join({}, {}, NULL)", &[&self.all(value), separator], SqlType::String))
    }

    /// One percentile, or an array of them.
    fn percentile(&mut self, arguments: &[Scalar]) -> Result<Scalar> {
        let usage = "write PERCENTILE(number, share [, frequency]): the share is a constant from 0 to 1 or \
                     an ARRAY of such, and the frequency an integer";
        let (value, shares, frequency) = match arguments {
            [value, shares] => (value, shares, None),
            [value, shares, frequency] if frequency.sql_type.is_integer() => (value, shares, Some(frequency)),
            _ => return refuse(usage),
        };
        let is_array = matches!(shares.sql_type, SqlType::Array(_));
        let of = if is_array { shares.sql_type.parts()[0] } else { &shares.sql_type };
        if !value.sql_type.is_numeric() || !of.is_numeric() || !shares.columns().is_empty() {
            return refuse(usage);
        }
        let value = cast::cast(value.clone(), &SqlType::Double, "UTC")?;
        let doubles = SqlType::Array(Box::new(SqlType::Double));
        let of = if is_array { doubles.clone() } else { SqlType::Double };
        let shares = cast::cast(shares.clone(), &of, "UTC")?;
        let function = if is_array { "sql_percentiles" } else { "sql_percentile" };
        write::probe(&fill(&format!("{function}(sql_array(pi()), {{}})"), &[&shares], of.clone()))?;
        let Some(frequency) = frequency else {
            return Ok(write::call(function, &[&self.all(&value), &shares], of));
        };
        let frequency = cast::cast(frequency.clone(), &SqlType::BigInt, "UTC")?;
        let all = self.all(&collection::row(vec![value, frequency])?);
        let template = match is_array {
            true => "sql_weighted_percentiles({}, {}, {})",
            false => "sql_only_item(sql_weighted_percentiles({}, sql_array({}), {}))",
        };
        Ok(fill(template, &[&all, &shares, &write::type_name(&doubles)], of).or_null())
    }

    /// The first argument says what becomes of nulls. The members of an object are sorted by their keys.
    fn json(&mut self, name: &str, arguments: &[Scalar]) -> Result<Scalar> {
        let item = |on_null: &Scalar, value: &Scalar| match on_null.as_string().as_deref() {
            Some("NULL") => fill("coalesce({}, 'null')", &[&json::as_part(value)], SqlType::String),
            _ => json::as_part(value),
        };
        let (function, all) = match (name, arguments) {
            ("JSON_ARRAYAGG", [on_null, value]) => ("sql_json_items", self.all(&item(on_null, value))),
            ("JSON_OBJECTAGG", [on_null, key, value]) if key.sql_type == SqlType::String => {
                ("sql_json_members", self.all(&collection::row(vec![key.clone(), item(on_null, value)])?))
            }
            _ => return refuse("write JSON_ARRAYAGG(value), or JSON_OBJECTAGG(KEY text VALUE value)"),
        };
        Ok(write::call(function, &[&all], SqlType::String).never_null())
    }

    /// The mean of integers is cut to their type.
    fn mean(&mut self, value: &Scalar) -> Result<Scalar> {
        let (sum, count) = (self.sum(value), self.count(Some(value.clone())));
        match mean_type(&value.sql_type) {
            SqlType::Decimal(precision, scale) => {
                Ok(arithmetic::decimals(&sum, '/', &count, (precision, scale)))
            }
            of => cast::cast(arithmetic::binary(sum, '/', count)?, &of, "UTC"),
        }
    }
}

pub(super) fn mean_type(of: &SqlType) -> SqlType {
    match of {
        SqlType::Decimal(_, scale) => SqlType::Decimal(38, (*scale).max(6)),
        other => other.clone(),
    }
}
