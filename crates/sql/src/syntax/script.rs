//! Cuts a script into its statements, and fills in `${name}` parameters. The session calls it, and the shell
//! asks whether a statement is complete. It must not know more of a statement than where it ends.

use std::collections::BTreeMap;

use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Whitespace};

use super::{tokenize, tokenize_value};
use crate::problem::{Result, SqlProblem};

/// What references to secrets begin with, after the `${`. Connectors look them up where they run.
const SECRETS: [&str; 2] = ["env:", "file:"];

/// Whether a token is more than a blank or a comment.
pub fn is_significant(token: &TokenWithSpan) -> bool {
    !matches!(token.token, Token::Whitespace(_))
}

/// Whether a token is this word, in any case and without quotes.
pub fn is_word(token: &Token, wanted: &str) -> bool {
    let Token::Word(word) = token else { return false };
    word.quote_style.is_none() && word.value.eq_ignore_ascii_case(wanted)
}

/// The statements of a script, without the semicolons after them. A statement set is one statement.
/// `QUIT` and `EXIT` end the script.
pub fn statements(tokens: &[TokenWithSpan]) -> Vec<&[TokenWithSpan]> {
    let (mut ended, rest) = cut(tokens);
    ended.push(rest);
    ended.retain(|statement| statement.iter().any(is_significant));
    ended.into_iter().take_while(|statement| !is_quit(statement)).collect()
}

fn is_quit(statement: &[TokenWithSpan]) -> bool {
    let mut words = statement.iter().filter(|token| is_significant(token)).map(|token| &token.token);
    words.next().is_some_and(|word| is_word(word, "QUIT") || is_word(word, "EXIT")) && words.next().is_none()
}

/// Whether a text ends with the end of a statement, so that a shell need not ask for another line.
pub fn is_complete(text: &str) -> bool {
    match tokenize(text) {
        Ok(tokens) => !cut(&tokens).1.iter().any(is_significant),
        // A quote or a comment is still open. More lines heal no other problem.
        Err(problem) => !["unterminated", "EOF"].iter().any(|sign| problem.reason.contains(sign)),
    }
}

/// The statements that have ended, and what follows the last of them.
fn cut(tokens: &[TokenWithSpan]) -> (Vec<&[TokenWithSpan]>, &[TokenWithSpan]) {
    let (mut ended, mut start, mut at, mut is_in_set) = (Vec::new(), 0, 0, false);
    for piece in tokens.split_inclusive(|token| token.token == Token::SemiColon) {
        at += piece.len();
        let words: Vec<&Token> = piece.iter().filter(|t| is_significant(t)).map(|t| &t.token).collect();
        if words.last() != Some(&&Token::SemiColon) {
            break;
        }
        let has = |wanted: [&str; 3]| {
            words.windows(3).any(|found| found.iter().zip(wanted).all(|(token, word)| is_word(token, word)))
        };
        let opens = has(["BEGIN", "STATEMENT", "SET"]) || has(["STATEMENT", "SET", "BEGIN"]);
        is_in_set = (is_in_set || opens) && !is_word(words[0], "END");
        if !is_in_set {
            ended.push(&tokens[start..at - 1]);
            start = at;
        }
    }
    (ended, &tokens[start..])
}

/// Replaces the parameters of a statement. What takes the place of one has its line and column, and a value
/// that is put into a text cannot end that text.
pub fn fill(tokens: &[TokenWithSpan], values: &BTreeMap<String, String>) -> Result<Vec<TokenWithSpan>> {
    let (mut filled, mut at) = (Vec::new(), 0);
    while let Some(token) = tokens.get(at) {
        let span = token.span;
        if let Some(length) = bare_parameter(&tokens[at..]) {
            let text: String = tokens[at..at + length].iter().map(|token| token.to_string()).collect();
            let new = tokenize_value(&fill_text(&text, span, values)?)
                .map_err(|problem| SqlProblem::new(span, format!("{text}: {}", problem.reason)))?;
            filled.extend(new.into_iter().map(|new| TokenWithSpan { span, ..new }));
            at += length;
            continue;
        }
        let mut token = token.clone();
        match &mut token.token {
            Token::SingleQuotedString(text) => *text = fill_text(text, span, values)?,
            Token::Word(word) if word.quote_style.is_some() => {
                word.value = fill_text(&word.value, span, values)?
            }
            Token::Whitespace(Whitespace::MultiLineComment(hint)) if hint.starts_with('+') => {
                let quoted = values.iter().map(|(name, value)| (name.clone(), value.replace('\'', "''")));
                *hint = fill_text(hint, span, &quoted.collect())?;
            }
            _ => {}
        }
        filled.push(token);
        at += 1;
    }
    Ok(filled)
}

/// How many tokens a parameter outside of quotes takes, with the parts of a name that touch it.
fn bare_parameter(tokens: &[TokenWithSpan]) -> Option<usize> {
    let [dollar, brace, ..] = tokens else { return None };
    if brace.token != Token::LBrace || !dollar.to_string().ends_with('$') {
        return None;
    }
    let length = tokens.iter().position(|token| token.token == Token::RBrace)? + 1;
    let goes_on = tokens.get(length).is_some_and(|next| matches!(next.token, Token::Word(_)));
    Some(length + bare_parameter(&tokens[length..]).unwrap_or(usize::from(goes_on)))
}

fn fill_text(text: &str, at: Span, values: &BTreeMap<String, String>) -> Result<String> {
    let (mut filled, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        let is_name = |name: &str| name.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
        let named = after.split_once('}').filter(|(name, _)| !name.is_empty() && is_name(name));
        let is_secret = SECRETS.iter().any(|kind| after.starts_with(kind));
        let Some((name, after)) = named.filter(|_| !before.ends_with('$') && !is_secret) else {
            filled += before.strip_suffix('$').unwrap_or(before);
            filled += "${";
            rest = after;
            continue;
        };
        let value = values.get(name).ok_or_else(|| {
            let reason = format!("the parameter '{name}' has no value: give it with -D {name}=value");
            SqlProblem::new(at, reason).near(name, values.keys().map(String::as_str))
        })?;
        filled += before;
        filled += value;
        rest = after;
    }
    Ok(filled + rest)
}

/// Tokens as text on one line, without their comments.
pub fn spelled(tokens: &[TokenWithSpan]) -> String {
    let mut text = String::new();
    for token in tokens {
        match &token.token {
            Token::Whitespace(_) if text.is_empty() || text.ends_with(' ') => {}
            Token::Whitespace(_) => text.push(' '),
            Token::SingleQuotedString(value) => text += &format!("'{}'", value.replace('\'', "''")),
            other => text += &other.to_string(),
        }
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_complete_at_a_semicolon_outside_of_quotes_and_sets() {
        let set = "EXECUTE STATEMENT SET BEGIN INSERT INTO a SELECT CASE WHEN x THEN 1 END;";
        for text in ["", "-- nothing", "SELECT 1; -- done", &format!("{set} end;")] {
            assert!(is_complete(text), "{text}");
        }
        let open =
            ["SELECT 1", "SELECT ';", "SELECT `a;", "SELECT 1 /* ;", "SELECT 1 -- ;", "SELECT 1; SELECT"];
        for text in open.into_iter().chain([set, "BEGIN STATEMENT SET;"]) {
            assert!(!is_complete(text), "{text}");
        }
    }

    #[test]
    fn parameters_keep_the_places_of_what_follows_and_cannot_end_a_text() {
        let values = [("n", "1 + 2"), ("p", "it's"), ("t", "day")];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let text = "SELECT ${n}, '${p}/$${p}/${env:KEY}' FROM per_${t}_1 -- ${none}\n x";
        let filled = fill(&tokenize(text).expect("tokens"), &values).expect("all are given");
        assert_eq!(spelled(&filled), "SELECT 1 + 2, 'it''s/${p}/${env:KEY}' FROM per_day_1 x");
        let from = filled.iter().find(|token| is_word(&token.token, "FROM")).expect("it is there");
        assert_eq!(from.span.start.column, 38);
    }
}
