//! Comparisons, `IN`, `BETWEEN`, `LIKE` and `CASE`. `construct` calls it with the lowered operands.

use weir_expr::{like_pattern, similar_regex};

use super::cast::{self, common_type};
use super::write::{self, fill, list, refuse, string};
use super::{Scalar, literal};
use crate::problem::Result;
use crate::sql_type::SqlType;

/// Brings values into forms that can be compared with each other without a loss.
pub(super) fn alike(values: Vec<Scalar>, zone: &str) -> Result<Vec<Scalar>> {
    let is_other = |value: &&Scalar| !matches!(value.sql_type, SqlType::String | SqlType::Null);
    let others = || values.iter().filter(is_other).map(|value| value.sql_type.clone());
    let other = others().next();
    // A text that is compared with several numbers must fit them all.
    let widest =
        others().reduce(|one, next| common_type(&one, &next).filter(SqlType::is_numeric).unwrap_or(one));
    let values = match &widest {
        Some(other) => values.into_iter().map(|value| text_as(value, other, zone)).collect::<Result<_>>()?,
        None => values,
    };
    if values.iter().all(|value| value.sql_type.exact_digits().is_some()) {
        // `weir-expr` compares exact numbers exactly. A literal takes the type of a column, which saves a
        // cast.
        let column = values.iter().find(|value| value.as_number().is_none()).map(|value| &value.sql_type);
        let decimal = column.filter(|of| !of.is_integer());
        let retyped = |value: &Scalar| literal::exact_as(value.as_number()?, decimal?);
        return Ok(values.iter().map(|value| retyped(value).unwrap_or_else(|| value.bare())).collect());
    }
    let misfit =
        |value: &&Scalar| other.as_ref().is_some_and(|of| common_type(of, &value.sql_type).is_none());
    if let (Some(value), Some(other)) = (values.iter().find(misfit), &other) {
        return refuse(format!("{other} cannot be compared with {}; write a CAST", value.sql_type));
    }
    let (values, common) = cast::unite(values, "values that are compared", zone)?;
    Ok(if common == SqlType::Null { vec![cast::null(&SqlType::Boolean); values.len()] } else { values })
}

/// A computed text as a number that can be compared with one of this type, which can be cast to the type of
/// the result. Beside an exact number the text keeps its value, or its row is a bad record.
pub(crate) fn text_beside_number(text: Scalar, number: &SqlType, zone: &str) -> Result<Scalar> {
    /// The places that leave room for any `BIGINT`.
    const PLACES: u8 = 18;
    let Some((precision, scale)) = number.exact_digits() else {
        return cast::cast(text, &common_type(number, &SqlType::BigInt).unwrap_or(SqlType::Double), zone);
    };
    let to = SqlType::Decimal(38, PLACES.clamp(scale, scale + (38 - precision)));
    let name = write::type_name(&to);
    Ok(write::call("sql_exact_decimal", &[&text, &name], to))
}

/// A text beside a time or a number is one. A text in quotes beside a truth is one.
fn text_as(value: Scalar, other: &SqlType, zone: &str) -> Result<Scalar> {
    let to = match (other, value.as_string()) {
        _ if value.sql_type != SqlType::String => return Ok(value),
        (SqlType::Time(_), _) => SqlType::Time(6),
        (SqlType::Timestamp(_), _) => SqlType::Timestamp(6),
        (SqlType::TimestampLtz(_), _) => SqlType::TimestampLtz(6),
        (SqlType::Date, _) | (SqlType::Boolean, Some(_)) => other.clone(),
        (_, Some(text)) if other.is_numeric() => {
            return literal::number(text.trim())
                .or_else(|_| refuse(format!("'{text}' is compared with a number")));
        }
        (_, None) if other.is_numeric() => return text_beside_number(value, other, zone),
        _ => return Ok(value),
    };
    let is_literal = value.as_string().is_some();
    let value = cast::cast(value, &to, zone)?;
    if is_literal {
        write::probe(&value)?;
    }
    Ok(value)
}

/// `left operator right`.
pub(super) fn comparison(left: Scalar, operator: &str, right: Scalar, zone: &str) -> Result<Scalar> {
    let sides = alike(vec![left, right], zone)?;
    let result = fill(&format!("({{}} {operator} {{}})"), &[&sides[0], &sides[1]], SqlType::Boolean);
    Ok(if operator.starts_with("IS") { result.never_null() } else { result })
}

/// The first value `IN` the others. `not` is empty or `NOT `.
pub(super) fn within(values: Vec<Scalar>, not: &str, zone: &str) -> Result<Scalar> {
    let values = alike(values, zone)?;
    let others = list(["", ", ", ""], &values[1..].iter().collect::<Vec<_>>(), SqlType::Null);
    Ok(fill(&format!("({{}} {not}IN ({{}}))"), &[&values[0], &others], SqlType::Boolean))
}

/// The first value `BETWEEN` the two others.
pub(super) fn between(values: Vec<Scalar>, not: &str, zone: &str) -> Result<Scalar> {
    let values = alike(values, zone)?;
    Ok(fill(
        &format!("({{}} {not}BETWEEN {{}} AND {{}})"),
        &values.iter().collect::<Vec<_>>(),
        SqlType::Boolean,
    ))
}

/// Demands a truth. `what` names its place in a refusal.
pub(super) fn truth(value: Scalar, what: &str) -> Result<Scalar> {
    match &value.sql_type {
        SqlType::Boolean => Ok(value),
        SqlType::Null => Ok(cast::null(&SqlType::Boolean)),
        other => refuse(format!("{what} must be BOOLEAN, not {other}")),
    }
}

/// `CASE`, over the `tested` value if there is one. `results` has one value per condition, and the last
/// `ELSE`.
pub(super) fn case(
    tested: Option<Scalar>,
    whens: Vec<Scalar>,
    results: Vec<Scalar>,
    zone: &str,
) -> Result<Scalar> {
    let has_else = results.last().is_some_and(|last| last.sql_type != SqlType::Null);
    let (results, sql_type) = cast::unite(results, "the results of CASE", zone)?;
    if sql_type == SqlType::Null {
        return Ok(cast::null(&sql_type));
    }
    let (mut template, mut operands) = ("CASE".to_owned(), Vec::new());
    let whens = match tested {
        Some(tested) => alike(std::iter::once(tested).chain(whens).collect(), zone)?,
        None => whens,
    };
    let (tested, whens) = whens.split_at(whens.len() + 1 - results.len());
    if let [tested] = tested {
        template.push_str(" {}");
        operands.push(tested);
    }
    for (when, then) in whens.iter().zip(&results) {
        template.push_str(" WHEN {} THEN {}");
        operands.extend([when, then]);
    }
    if has_else {
        template.push_str(" ELSE {}");
        operands.extend(results.last());
    }
    let is_nullable = results.iter().any(|result| result.is_nullable);
    Ok(Scalar::template(&(template + " END"), &operands, sql_type, is_nullable))
}

/// `text LIKE pattern`, or with `operator` `ILIKE` or `SIMILAR TO`.
pub(super) fn matches(text: Scalar, operator: &str, pattern: Scalar, escape: Option<&str>) -> Result<Scalar> {
    for side in [&text, &pattern] {
        if !matches!(side.sql_type, SqlType::String | SqlType::Null) {
            return refuse(format!(
                "{operator} needs texts, not {}; write CAST(... AS STRING)",
                side.sql_type
            ));
        }
    }
    let text = cast::cast(text, &SqlType::String, "UTC")?;
    let mut letters = escape.unwrap_or_default().chars();
    let (escape, None) = (letters.next(), letters.next()) else {
        return refuse("ESCAPE takes one character");
    };
    let computed = |function: &str| -> Result<Scalar> {
        let pattern = cast::cast(pattern.clone(), &SqlType::String, "UTC")?;
        Ok(write::call(function, &[&pattern, &string(&String::from_iter(escape))], SqlType::String))
    };
    if operator == "SIMILAR TO" {
        let regex = match pattern.as_string() {
            Some(written) => string(&similar_regex(&written, escape).or_else(refuse)?),
            None => computed("sql_similar_regex")?,
        };
        write::probe_if_constant(&fill("sql_regexp('', {})", &[&regex], SqlType::Boolean))?;
        return Ok(write::call("sql_regexp", &[&text, &regex], SqlType::Boolean));
    }
    let pattern = match (pattern.as_string(), escape) {
        (Some(written), _) => string(&like_pattern(&written, escape).or_else(refuse)?),
        (None, None) => fill(r"replace({}, '\', '\\')", &[&pattern], SqlType::String),
        (None, Some('\\')) => pattern.clone(),
        (None, Some(_)) => computed("sql_like_pattern")?,
    };
    Ok(fill(&format!("({{}} {operator} {{}})"), &[&text, &pattern], SqlType::Boolean))
}
