//! Finds values that YAML has cut at a comma. In `[id BIGINT, total DECIMAL(12,2)]` it sees three items, and
//! the problems of the pieces would not tell a user that quotes are missing.

use weir_core::{Problem, Value};

use super::problem;

/// How many values are looked up, since each costs a pass over the document.
const PIECES_MAX: usize = 20;
/// The words after which `<` opens the parameters of a type. Elsewhere it compares.
const GENERIC_TYPES: [&str; 3] = ["ARRAY", "MAP", "ROW"];
/// The lists whose items are SQL. An item of another list, such as a path, may leave a bracket open.
const SQL_LISTS: [&str; 7] =
    ["aggregates", "arguments", "calls", "columns", "measures", "partition_by", "schema"];

/// A problem for each value of `root` that is only the first piece of what `source` has there.
pub(super) fn split_values(root: &Value, source: &str) -> Vec<Problem> {
    let mut pieces = Vec::new();
    collect_unclosed(root, "", &mut pieces);
    let explained = pieces.into_iter().filter_map(|(path, piece)| {
        let whole = whole_value(piece, source)?;
        let reason =
            format!("inside [ ] or {{ }}, YAML ends a value at each comma: put it in quotes, as {whole:?}");
        Some(problem(&path, reason))
    });
    explained.collect()
}

/// Collects the texts that leave a bracket open, each with its path.
fn collect_unclosed<'a>(value: &'a Value, path: &str, pieces: &mut Vec<(String, &'a str)>) {
    match value {
        Value::Text(text) if pieces.len() < PIECES_MAX && first_value(text).is_none() => {
            pieces.push((path.to_owned(), text.as_str()));
        }
        Value::List(items) => {
            let has_sql = path.rsplit('.').next().is_some_and(|name| SQL_LISTS.contains(&name));
            for (index, item) in items.iter().enumerate() {
                if has_sql || item.as_text().is_none() {
                    collect_unclosed(item, &format!("{path}[{index}]"), pieces);
                }
            }
        }
        Value::Map(fields) => {
            for (name, field) in fields {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                collect_unclosed(field, &path, pieces);
            }
        }
        _ => {}
    }
}

/// What the user meant, if `piece` stands in the source without quotes and before a comma, and its bracket is
/// closed on that line before another key begins.
fn whole_value<'a>(piece: &str, source: &'a str) -> Option<&'a str> {
    let start = source.match_indices(piece).map(|(start, _)| start).find(|&start| {
        source[..start].trim_end().ends_with(['[', ',', ':'])
            && source[start + piece.len()..].trim_start().starts_with(',')
    })?;
    first_value(source[start..].lines().next()?).filter(|whole| !whole.contains(": "))
}

/// A text up to its first `,`, `]` or `}` outside of brackets and SQL's quotes; `None` if a bracket stays
/// open.
fn first_value(text: &str) -> Option<&str> {
    let mut parentheses = 0usize;
    let mut angles = 0usize;
    let mut open_quote: Option<char> = None;
    for (at, letter) in text.char_indices() {
        match letter {
            _ if open_quote == Some(letter) => open_quote = None,
            _ if open_quote.is_some() => {}
            '\'' | '"' | '`' => open_quote = Some(letter),
            '(' => parentheses += 1,
            ')' => parentheses = parentheses.saturating_sub(1),
            '<' if ends_with_generic_type(&text[..at]) => angles += 1,
            '>' => angles = angles.saturating_sub(1),
            ',' | ']' | '}' if parentheses + angles == 0 => return Some(text[..at].trim_end()),
            _ => {}
        }
    }
    (parentheses + angles == 0).then_some(text)
}

fn ends_with_generic_type(text: &str) -> bool {
    let word = text.rsplit(|letter: char| !letter.is_alphanumeric() && letter != '_').next();
    word.is_some_and(|word| GENERIC_TYPES.iter().any(|name| name.eq_ignore_ascii_case(word)))
}
