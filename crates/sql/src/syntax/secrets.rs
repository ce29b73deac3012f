//! Takes the passwords and keys out of a script that is kept or shown. It goes by the names of options, so it
//! finds them in any statement.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Whitespace, Word};
use weir_connector_spec::written_secret::{STARS, carried, hidden, split_webhook_option};

use super::script::{fill, is_significant};
use super::tokenize;
use crate::tables::{has_secret_parameter, writes_secret};

/// A script with stars for its secrets. The parameters that fill them become stars too.
pub fn without_secrets(script: &str, parameters: &mut BTreeMap<String, String>) -> String {
    let Ok(tokens) = tokenize(script) else { return of_prose(script) };
    let filled = tokens.split_inclusive(|of| of.token == Token::SemiColon);
    let filled = filled.flat_map(|part| fill(part, parameters).unwrap_or_else(|_| part.to_vec()));
    let mut new = of_options(&Vec::from_iter(filled), true);
    let (mut shown, mut secret_names) = (String::new(), BTreeSet::new());
    let (mut rest, mut at) = (script.chars(), Location::new(1, 1));
    for token in &tokens {
        let from = rest.as_str();
        while at < token.span.end
            && let Some(next) = rest.next()
        {
            at = if next == '\n' {
                Location::new(at.line + 1, 1)
            } else {
                Location::new(at.line, at.column + 1)
            };
        }
        let written = &from[..from.len() - rest.as_str().len()];
        match new.remove(&token.span.start) {
            // A parameter outside of quotes.
            Some(_) if written.ends_with('$') && rest.as_str().starts_with('{') => {
                secret_names.extend(parameter_names(from).next());
                shown += written;
            }
            Some(text) => {
                secret_names.extend(parameter_names(written));
                shown += &text;
            }
            None => shown += written,
        }
    }
    for (name, value) in parameters {
        if secret_names.contains(name.as_str()) || has_secret_parameter(name, value) {
            STARS.clone_into(value);
        }
    }
    shown
}

fn starred(key: &str, value: &str) -> String {
    if has_secret_parameter(key, value) {
        return STARS.to_owned();
    }
    if let Some((clear, _)) = split_webhook_option(key.trim_start_matches("weir."), value) {
        return format!("{clear}{STARS}");
    }
    if writes_secret(key, value) { hidden(&carried(key, value)) } else { value.to_owned() }
}

fn parameter_names(text: &str) -> impl Iterator<Item = &str> {
    text.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0))
}

/// The new texts of the tokens that have secrets, by their places.
fn of_options(tokens: &[TokenWithSpan], is_statement: bool) -> BTreeMap<Location, String> {
    let significant = Vec::from_iter(tokens.iter().filter(|of| is_significant(of)));
    let statements = significant.split(|of| of.token == Token::SemiColon);
    let mut new: BTreeMap<_, _> = statements.filter_map(of_set).flatten().collect();
    for three in significant.windows(3) {
        let [key, value] = [three[0], three[2]].map(|of| match &of.token {
            Token::SingleQuotedString(text) => text.as_str(),
            // A hint needs no quotes. In a statement, this would be a column.
            Token::Word(Word { value: text, .. }) | Token::Number(text, _) if !is_statement => text.as_str(),
            _ => "",
        });
        if three[1].token == Token::Eq
            && let shown = starred(key, value)
            && shown != value
        {
            new.insert(three[2].span.start, quoted(&shown));
        }
    }
    for of in tokens.iter().filter(|_| is_statement) {
        let shown = match &of.token {
            Token::Whitespace(Whitespace::MultiLineComment(text)) => {
                of_comment(text).map(|text| format!("/*{text}*/"))
            }
            Token::Whitespace(Whitespace::SingleLineComment { prefix, comment }) => {
                of_comment(comment).map(|text| format!("{prefix}{text}"))
            }
            _ => None,
        };
        new.extend(shown.map(|text| (of.span.start, text)));
    }
    new
}

/// The same for a `SET`, whose key and value need no quotes.
fn of_set(statement: &[&TokenWithSpan]) -> Option<BTreeMap<Location, String>> {
    let (_, rest) =
        statement.split_first().filter(|(of, _)| of.token.to_string().eq_ignore_ascii_case("set"))?;
    let (key, value) = rest.split_at(rest.iter().position(|of| of.token == Token::Eq)?);
    let text = |of: &&TokenWithSpan| match &of.token {
        Token::SingleQuotedString(text) => text.clone(),
        other => other.to_string(),
    };
    let [key, written] = [key, &value[1..]].map(|part| String::from_iter(part.iter().map(text)));
    let shown = Some(starred(&key, &written)).filter(|shown| *shown != written)?;
    let mut new = BTreeMap::from_iter(value[1..].iter().map(|of| (of.span.start, String::new())));
    new.insert(value.get(1)?.span.start, quoted(&shown));
    Some(new)
}

/// A hint, or options that are commented out; `None` if it has no secret.
fn of_comment(text: &str) -> Option<String> {
    Some(of_prose(of_hint(text).as_deref().unwrap_or(text))).filter(|shown| shown != text)
}

/// Finds `'key' = 'value'` where tokens do not: after a lone apostrophe, or in a comment within a comment.
fn of_prose(mut rest: &str) -> String {
    let mut shown = String::new();
    while let Some((key, after)) = rest.split_once('\'') {
        shown.extend([key, "'"]);
        rest = after;
        let value = after.trim_start().strip_prefix('=').and_then(|of| of.trim_start().strip_prefix('\''));
        let Some(value) = value else { continue };
        let mut end = 0;
        while end < value.len() {
            end += match value.as_bytes()[end..] {
                [b'\'', b'\'', ..] => 2,
                [b'\'', ..] => break,
                _ => 1,
            };
        }
        let stars = starred(key, &value[..end].replace("''", "'")).replace('\'', "''");
        shown.extend([&after[..after.len() - value.len()], stars.as_str()]);
        rest = &value[end..];
    }
    shown + rest
}

fn of_hint(text: &str) -> Option<String> {
    let tokens = tokenize(text).ok()?;
    let mut new = Some(of_options(&tokens, false)).filter(|new| !new.is_empty())?;
    let shown = |of: &TokenWithSpan| match (new.remove(&of.span.start), &of.token) {
        (Some(text), _) => text,
        (None, Token::SingleQuotedString(text)) => quoted(text),
        (None, other) => other.to_string(),
    };
    Some(tokens.iter().map(shown).collect())
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_become_stars_however_they_are_written() {
        let same = "WHERE token = 'é' -- it's\r\n'password' = '${env:A}', 'user' = '${p}' ";
        for (script, shown, is_secret) in [
            ("('é' = '', 'password' /**/ =\n'a''b')", "('é' = '', 'password' /**/ =\n'******')", false),
            ("'token' = U&'\\0041';", "'token' = '******';", false),
            ("'${key}' = 'x${p}'", "'${key}' = '******'", true),
            ("'password' = ${p})", "'password' = ${p})", true),
            ("t /*+ OPTIONS(password='${p}') */", "t /*+ OPTIONS(password='******') */", true),
            ("-- 'password' = 'old',\n1", "-- 'password' = '******',\n1", false),
            ("-- 'password' = 'é''b', Ann's", "-- 'password' = '******', Ann's", false),
            ("/* 'a' = '', -- 'token'='b' */", "/* 'a' = '', -- 'token'='******' */", false),
            ("'password' = 'a', 'user' = 'open", "'password' = '******', 'user' = 'open", false),
            ("set s3.secret-key = a/b; SET a=b", "set s3.secret-key = '******'; SET a=b", false),
            ("'url' = 'https://h/${p}'", "'url' = 'https://h/******'", true),
            ("'headers.X-Jwt' = 'a'", "'headers.X-Jwt' = '******'", false),
            (same, same, false),
        ] {
            let mut given =
                [("key", "password"), ("p", "'a'")].map(|(a, b)| (a.to_owned(), b.to_owned())).into();
            assert_eq!(without_secrets(script, &mut given), shown);
            assert_eq!(given["p"] == STARS, is_secret, "{script}");
        }
    }
}
