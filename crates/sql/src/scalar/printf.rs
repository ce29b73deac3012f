//! `PRINTF`, as the concatenation of what its format says. `function` looks it up. It knows the common
//! conversions of Java's `Formatter`, and refuses the others.

use super::function::{Call, apply};
use super::write::{fill, long, refuse, string};
use super::{Scalar, cast};
use crate::problem::Result;
use crate::sql_type::SqlType;

const USAGE: &str = "PRINTF knows %s of texts and exact numbers, %d of integers, %f and %.2f of DOUBLE, \
                     and %%; each may have a width, as in %8s, %-8s or %08d";

pub(super) fn format(call: Call<'_>) -> Result<Scalar> {
    let format = call.arguments[0].as_string().unwrap_or_default();
    let (mut values, mut parts, mut rest) = (call.arguments[1..].iter(), Vec::new(), format.as_str());
    while let Some((before, after)) = rest.split_once('%') {
        let digits = after.find(|c: char| !c.is_ascii_digit() && c != '-' && c != '.').unwrap_or(after.len());
        let Some(letter) = after[digits..].chars().next() else { return refuse(USAGE) };
        parts.push(string(before));
        parts.push(match (digits, letter) {
            (0, '%') => string("%"),
            (0, 'n') => string("\n"),
            _ => match values.next() {
                Some(value) => converted(value, &after[..digits], letter)?,
                None => return refuse("the format of PRINTF has more conversions than there are values"),
            },
        });
        rest = &after[digits + letter.len_utf8()..];
    }
    parts.push(string(rest));
    apply("CONCAT", parts, call.zone)
}

/// The text of one value. `shape` is what stands between `%` and the letter.
fn converted(value: &Scalar, shape: &str, letter: char) -> Result<Scalar> {
    let (width, places) = shape.split_once('.').map_or((shape, None), |(width, rest)| (width, Some(rest)));
    let of = &value.sql_type;
    let shown = match (letter, places.map(str::parse::<u8>)) {
        ('s', None) if *of == SqlType::String || of.exact_digits().is_some() => value.clone(),
        ('d', None) if of.is_integer() => value.clone(),
        ('f', None) if of.is_approximate() => cast::cast(value.clone(), &SqlType::Decimal(38, 6), "UTC")?,
        ('f', Some(Ok(places @ ..=18))) if of.is_approximate() => {
            cast::cast(value.clone(), &SqlType::Decimal(38, places), "UTC")?
        }
        _ => return refuse(USAGE),
    };
    let shown = cast::cast(shown, &SqlType::String, "UTC")?;
    // Java cuts the word for null to the precision.
    let null = string(&"null"[..places.and_then(|places| places.parse().ok()).unwrap_or(4).min(4)]);
    let text = fill("coalesce({}, {})", &[&shown, &null], SqlType::String).never_null();
    if width.is_empty() {
        return Ok(text);
    }
    let Ok(length) = width.strip_prefix('-').unwrap_or(width).parse::<u16>() else { return refuse(USAGE) };
    let length = long(length.into());
    let gap = |mark: &str| {
        let missing = "sql_repeat({}, sql_greatest(0, {} - character_length({})))";
        fill(missing, &[&string(mark), &length, &text], SqlType::String)
    };
    Ok(match width.as_bytes() {
        [b'-', b'1'..=b'9', ..] => fill("sql_concat({}, {})", &[&text, &gap(" ")], SqlType::String),
        [b'1'..=b'9', ..] => fill("sql_concat({}, {})", &[&gap(" "), &text], SqlType::String),
        [b'0', ..] if letter != 's' => {
            // The zeros stand after the sign, and a null has none.
            let template = "sql_concat(CASE WHEN {} IS NULL THEN {} WHEN starts_with({}, '-') \
                            THEN sql_concat('-', {}) ELSE {} END, sql_trim({}, '-', 'LEADING'))";
            let operands = [&shown, &gap(" "), &text, &gap("0"), &gap("0"), &text];
            fill(template, &operands, SqlType::String).never_null()
        }
        _ => return refuse(USAGE),
    })
}
