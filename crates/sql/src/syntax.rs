//! Reads the text of Flink's SQL as tokens, and makes parsers over them. Statements, queries and expressions
//! all start here, so that each token keeps its line and column. It must not know what a name means.

pub mod alter;
mod client;
pub mod container;
mod dialect;
mod escapes;
pub mod function;
pub mod model;
mod reader;
pub mod script;
mod secrets;
mod slashes;
pub mod statement;
pub(crate) mod stored;
pub mod table;

use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};

pub use dialect::FlinkDialect;
pub use reader::{Name, Path};
pub use script::is_complete;
pub use secrets::without_secrets;

use crate::problem::{NESTING_MAX, Position, Result, SqlProblem, in_plain_words};

/// The tokens of a text, with its blanks and comments: hints are comments.
pub fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>> {
    let dashed = slashes::as_dashes(text);
    tokenize_at(&dashed, &slashes::places_in(text, &dashed))
}

/// As [`tokenize`], for the value of a parameter. It may be an address, so `//` begins no comment.
fn tokenize_value(text: &str) -> Result<Vec<TokenWithSpan>> {
    tokenize_at(text, &|place| place)
}

/// `written_at` gives the place that the user sees for one in the text.
fn tokenize_at(text: &str, written_at: &dyn Fn(Location) -> Location) -> Result<Vec<TokenWithSpan>> {
    let mut tokens = Tokenizer::new(&FlinkDialect, text).tokenize_with_location().map_err(|error| {
        let place = written_at(error.location);
        let position = Position { line: place.line as u32, column: place.column as u32 };
        SqlProblem::new(position, in_plain_words(&error.message))
    })?;
    for TokenWithSpan { token, span } in &mut tokens {
        (span.start, span.end) = (written_at(span.start), written_at(span.end));
        // The one name that begins like a parameter.
        if matches!(token, Token::Placeholder(name) if name.eq_ignore_ascii_case("$SUM0")) {
            *token = Token::make_word("$SUM0", None);
        }
    }
    escapes::resolve(tokens)
}

/// A parser over tokens.
pub fn parser(tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    Parser::new(&FlinkDialect).with_recursion_limit(NESTING_MAX).with_tokens_with_locations(tokens)
}

/// An error of the parser as a problem. One at the end of the tokens has no place: give it one by `or_at`.
pub fn problem(error: ParserError) -> SqlProblem {
    error.into()
}
